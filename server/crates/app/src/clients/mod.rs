//! Commands for client names and client lists.

pub(crate) mod list;
pub(crate) mod state;
pub(crate) mod watch;

use self::list::client_bytes;
use super::context::{Call, Caller, Outcome, OwnedCall, Result, Server, short_text, text_reply};
use crate::accounts::set_server_welcome;
use futures::TryFutureExt;
use hubbub_auth::{resembles_label, skeleton};
use hubbub_broker::{Broker, Client, CloseReason, ENTRY_COST, TurnContext, seconds};
use hubbub_cluster::rpc::{Procedure, Responses, Targets};
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::names::{ClientName, is_system_channel, quote, validate_client_name};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::reply::{
    ClientInfo, ConnectedReply, IpReply, NameReply, Reply, TextReply,
};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of clients that are notified of a rename, so that one command cannot cause a
/// flood.
const MAX_NOTIFIED: usize = 1_000;
/// Maximum number of subscribers that are scanned to find the clients to notify, which takes
/// roughly half a millisecond. The scan needs a limit because a client may subscribe to a thousand
/// channels, and many patterns may match each of them.
const MAX_SCANNED: usize = 10_000;

/// Looks up a client of a peer by its name.
const WHOIS: Procedure<String, ClientInfo> = Procedure::bulk("whois");
/// Disconnects clients of a peer, and returns their number.
const KICK: Procedure<Kick, usize> = Procedure::new("kick");

/// Registers the procedures that peers call.
pub(crate) fn serve_procedures(server: &Arc<Server>) {
    list::serve_procedures(server);
    server.serve_procedure(&WHOIS, |server, name| async move {
        let clients = server.broker.clients.find(&name);
        describe(&server, &clients).ok_or_else(|| not_connected_here(&server.broker, &name))
    });
    server.serve_procedure(&KICK, |server, kick| async move {
        Ok(kick.close(&kick.find(&server.broker), &server))
    });
}

pub(super) fn name(call: Call<'_>) -> Result<Outcome> {
    if let Some(name) = call.command.text("name")? {
        let server = call.server;
        let login = call.caller.login.as_deref();
        server.access.require_any_permission(login)?;
        server.rename(call.caller, ClientName::parse(&name)?, call.turn)?;
    }
    Ok(Outcome::Reply(Reply::Name(NameReply {
        name: call.caller.name.to_string(),
    })))
}

impl Server {
    /// Renames a client. The rename is announced to the subscribers of each channel that the client
    /// both subscribes to and may write to.
    pub fn rename(
        &self,
        caller: &mut Caller,
        name: ClientName,
        turn: &mut TurnContext,
    ) -> Result<()> {
        let broker = &self.broker;
        let client = caller.client()?.clone();
        if name == caller.name {
            return Ok(());
        }
        let login = client.login();
        let is_reserved = self.access.check_name(&name, login.as_deref())?;
        if !is_reserved && self.access.has_accounts() {
            self.check_not_impersonating(&client, name.as_str())?;
        }
        broker.clients.rename(&client, name.clone(), is_reserved)?;
        let old = std::mem::replace(&mut caller.name, name);

        let mut recipients: BTreeMap<u64, Arc<Client>> = BTreeMap::new();
        let mut scan_budget = MAX_SCANNED;
        for subscription in client.subscriptions() {
            turn.consume_budget(ENTRY_COST);
            let channel = subscription.pattern.as_str();
            // A notice reaches the channel's subscribers, so it requires write access.
            if subscription.pattern.has_wildcards()
                || is_system_channel(channel)
                || !self
                    .access
                    .may(login.as_deref(), Permission::Write, channel)
            {
                continue;
            }
            for set in broker.channels.subscriber_sets(channel).unwrap_or_default() {
                let clients = set.clients(scan_budget);
                scan_budget = scan_budget.saturating_sub(1 + clients.len());
                recipients.extend(clients.into_iter().map(|client| (client.key, client)));
            }
            if scan_budget == 0 {
                break;
            }
        }
        turn.consume_budget(ENTRY_COST * (MAX_SCANNED - scan_budget));

        recipients.remove(&client.key);
        let notice = format!("{old} is now {}", caller.name);
        for recipient in recipients.values().take(MAX_NOTIFIED) {
            broker.send(recipient, &Outgoing::Notice("rename", &notice), 0, turn);
        }
        broker.publish_rename_event(&client, old.as_str(), turn);
        Ok(())
    }

    /// Fails with `name-taken` if `name` looks like that of a server, or like a label such as
    /// `the operator`.
    pub(super) fn check_not_system_name(&self, name: &str) -> Result<()> {
        let wanted = skeleton(name);
        let peers = self.cluster.peer_names();
        if resembles_label(name)
            || skeleton(&self.broker.name) == wanted
            || peers.iter().any(|peer| skeleton(peer) == wanted)
        {
            let message = format!(
                "{} is reserved for the hub or a server; choose another name",
                quote(name)
            );
            return Err(ProtocolError::new(Code::NameTaken, message));
        }
        Ok(())
    }

    /// Fails with `name-taken` if `name` is a system name, or looks like the display name of
    /// another account. This applies only when a name is chosen, so that nobody can take a
    /// connection's name away by changing their profile.
    fn check_not_impersonating(&self, client: &Client, name: &str) -> Result<()> {
        self.check_not_system_name(name)?;
        let own = client.account();
        self.access
            .cache()
            .check_not_confusable(name, own.as_deref())
    }
}

pub(super) fn whoami(call: Call<'_>) -> Result<Outcome> {
    let client = call.caller.client()?;
    let info = client.info(&call.server.broker.name, call.turn.now);
    call.turn.consume_budget(client_bytes(&info));
    Ok(Outcome::Reply(Reply::Whoami(Box::new(info))))
}

pub(super) fn ip(call: Call<'_>) -> Result<Outcome> {
    Ok(Outcome::Reply(Reply::Ip(IpReply {
        ip: call.caller.client()?.ip().to_string(),
    })))
}

pub(super) fn connected(call: Call<'_>) -> Result<Outcome> {
    let since = call.caller.client()?.connected;
    Ok(Outcome::Reply(Reply::Connected(ConnectedReply {
        connected_at: since.wall,
        duration_s: seconds(call.turn.now.since(since)),
    })))
}

/// The connections that a name resolves to, all of which belong to the same user.
pub(crate) struct UserConnections {
    /// The name without the `@server` suffix.
    pub name: String,
    /// The connections on this server, newest first.
    pub local: Vec<Arc<Client>>,
    /// The peers that have further connections.
    pub remote: Targets,
}

/// Returns the peer called `name` as the target of a request. Fails if it is not connected.
fn peer_by_name(server: &Server, name: &str) -> Result<Targets> {
    server.cluster.target_by_name(name).ok_or_else(|| {
        let message = format!(
            "server {} is not connected; the servers command lists them",
            quote(name)
        );
        ProtocolError::new(Code::NoSuchClient, message)
    })
}

fn not_connected(name: &str) -> ProtocolError {
    let message = format!("no client named {name} is connected; the clients command lists them");
    ProtocolError::new(Code::NoSuchClient, message)
}

pub(crate) fn not_connected_here(broker: &Broker, name: &str) -> ProtocolError {
    let message = format!("no client named {name} is connected to {}", broker.name);
    ProtocolError::new(Code::NoSuchClient, message)
}

/// Splits `NAME` or `NAME@SERVER` into its parts. Fails with `bad-name` if `NAME` is invalid.
fn split_server(text: &str) -> Result<(&str, Option<&str>)> {
    let (name, server) = text.split_once('@').unzip();
    Ok((validate_client_name(name.unwrap_or(text))?, server))
}

/// Resolves a client name to all connections of its user.
///
/// `bob@alpha` is the user named `bob` on the server `alpha`. A bare `bob` is the user on this
/// server if there is one, and must otherwise be unique in the cluster.
pub(crate) fn resolve_name(local_server: &Server, name: &str) -> Result<UserConnections> {
    let Server {
        broker, cluster, ..
    } = local_server;
    let (bare_name, server) = split_server(name)?;
    let mut local = broker.clients.find(bare_name);
    let mut remote = cluster.locate_client(bare_name);
    let local_owner = local.first().map(|client| cluster.owner(client));
    let is_local = server.is_none_or(|server| server.eq_ignore_ascii_case(&broker.name));
    let owner = match (server, &local_owner) {
        (_, Some(owner)) if is_local => owner.clone(),
        (Some(_), _) if is_local => return Err(not_connected(bare_name)),
        (Some(server), _) => {
            let targets = peer_by_name(local_server, server)?;
            let mut locations = remote.iter();
            let Some(location) =
                locations.find(|location| location.server.eq_ignore_ascii_case(server))
            else {
                // The peer may not have announced the client yet.
                return Ok(UserConnections {
                    name: bare_name.to_owned(),
                    local: Vec::new(),
                    remote: targets,
                });
            };
            location.owner.clone()
        }
        (None, _) => {
            let first = remote.first().ok_or_else(|| not_connected(bare_name))?;
            if remote.iter().any(|location| location.owner != first.owner) {
                let names: Vec<String> = remote
                    .iter()
                    .map(|location| format!("{bare_name}@{}", location.server))
                    .collect();
                let message = format!(
                    "several servers have a client named {bare_name}; specify {}",
                    names.join(" or ")
                );
                return Err(ProtocolError::new(Code::Ambiguous, message));
            }
            first.owner.clone()
        }
    };

    if local_owner.is_some_and(|other| other != owner) {
        local.clear();
    }
    remote.retain(|location| location.owner == owner);
    let peers: Vec<_> = remote
        .iter()
        .filter_map(|location| location.peer.clone())
        .collect();
    if local.is_empty()
        && peers.is_empty()
        && let Some(location) = remote.first()
    {
        let message = format!(
            "{bare_name} is on {}, which is currently unreachable",
            location.server
        );
        return Err(ProtocolError::new(Code::Timeout, message));
    }
    Ok(UserConnections {
        name: bare_name.to_owned(),
        local,
        remote: peers.into(),
    })
}

/// Combines the local result with those of peers. Fails unless at least one server has succeeded.
pub(crate) fn successes<T>(local: Option<Result<T>>, mut remote: Responses<T>) -> Result<Vec<T>> {
    match local {
        Some(Ok(result)) => remote.results.insert(0, result),
        Some(Err(error)) => remote.error = remote.error.or(Some(error)),
        None => {}
    }
    if remote.results.is_empty() {
        let message = format!("{} did not respond in time", remote.missing.join(", "));
        let timeout = ProtocolError::new(Code::Timeout, message);
        return Err(remote.error.unwrap_or(timeout));
    }
    Ok(remote.results)
}

pub(super) async fn whois(call: Arc<OwnedCall>) -> Result<Reply> {
    let qualified_name = call.command().required("name")?;
    let user = resolve_name(&call.server, &qualified_name)?;
    let local = describe(&call.server, &user.local);
    let remote = call.ask(&WHOIS, &user.name, user.remote).await?;
    let mut rows = successes(local.map(Ok), remote)?;
    let visibility = call.visibility();
    rows.retain_mut(|row| visibility.filter_client(row));

    // Prefer the connection on the requested server, and then the newest one.
    let requested = qualified_name.split_once('@').map(|(_, server)| server);
    let connections = rows.iter().filter_map(|row| row.connections).sum();
    let preferred = rows.into_iter().min_by_key(|row| {
        let is_requested = requested.is_some_and(|name| name.eq_ignore_ascii_case(&row.server));
        Reverse((is_requested, row.connected_at))
    });
    let mut row = preferred.ok_or_else(|| not_connected(&user.name))?;
    row.connections = (connections > 1).then_some(connections);
    Ok(Reply::Whoami(Box::new(row)))
}

/// Returns the `whois` row for the local connections that share a name: the details of the newest,
/// and their number.
fn describe(server: &Server, clients: &[Arc<Client>]) -> Option<ClientInfo> {
    let mut turn = server.writer.turn();
    let mut info = clients.first()?.info(&server.broker.name, turn.now);
    info.connections = Some(clients.len() as u64);
    turn.consume_budget(client_bytes(&info));
    Some(info)
}

/// An admin's request to disconnect an account or a client.
#[derive(Serialize, Deserialize)]
struct Kick {
    name: String,
    /// Whether `name` is an account name rather than a display name.
    is_account: bool,
    /// The error message that the clients receive.
    reason: String,
}

impl Kick {
    /// Returns the matching connections on this server.
    fn find(&self, broker: &Broker) -> Vec<Arc<Client>> {
        if !self.is_account {
            return broker.clients.find(&self.name);
        }
        // An account's connections may use other display names.
        let mut clients = broker.clients.all();
        clients.retain(|client| {
            client
                .account()
                .is_some_and(|account| account.eq_ignore_ascii_case(&self.name))
        });
        clients
    }

    /// Closes `clients` with the error `not-allowed`, and returns their number.
    fn close(&self, clients: &[Arc<Client>], server: &Server) -> usize {
        let mut turn = server.writer.turn();
        for client in clients {
            let error = ProtocolError::new(Code::NotAllowed, self.reason.clone());
            server
                .broker
                .close(client, CloseReason::Error(error), &mut turn);
        }
        clients.len()
    }
}

/// Closes the connections of an account or a client on all servers, or, for `NAME@SERVER`, on that
/// server only.
pub(super) async fn kick(call: Arc<OwnedCall>) -> Result<Reply> {
    let server = &call.server;
    let command = call.command();
    let qualified_name = command.required("name")?;
    let mut reason = short_text(&command, "reason", "a reason")?.unwrap_or_default();
    if reason.is_empty() {
        reason = "an admin closed your connection".to_owned();
    }

    let (name, server_name) = split_server(&qualified_name)?;
    let kick = Kick {
        name: name.to_owned(),
        is_account: server.access.is_account(name),
        reason,
    };
    let (local, remote) = match server_name {
        Some(server_name) if server_name.eq_ignore_ascii_case(&server.broker.name) => {
            (kick.find(&server.broker), Targets::default())
        }
        Some(server_name) => (Vec::new(), peer_by_name(server, server_name)?),
        None if kick.is_account => (kick.find(&server.broker), server.cluster.all_targets()),
        None => {
            let UserConnections { local, remote, .. } = resolve_name(server, name)?;
            let missing = server.cluster.all_targets().missing;
            (local, Targets { missing, ..remote })
        }
    };
    let closed_locally = kick.close(&local, server);
    // A peer closes the connections even if its response is lost.
    if closed_locally > 0 || !remote.peers.is_empty() {
        call.audit(&format!("client/{name}"), "kicked");
    }

    let remote = call.ask(&KICK, &kick, remote).await?;
    if !remote.missing.is_empty() {
        let missing = remote.missing.join(", ");
        let message = format!("{name} may still be connected to {missing}, which did not confirm");
        return Err(ProtocolError::new(Code::Timeout, message));
    }
    if closed_locally + remote.results.iter().sum::<usize>() == 0 {
        return Err(not_connected(name));
    }
    Ok(text_reply(format!("kicked {name}")))
}

pub(super) fn welcome(call: Call<'_>) -> Result<Outcome> {
    let scope = call.command.choice("scope", &["me", "server"])?;
    let text = short_text(call.command, "text", "a welcome message")?;
    let uses_text_protocol = call.caller.uses_text_protocol();
    let reply = |text: String| {
        if text.is_empty() && uses_text_protocol {
            return text_reply("no welcome message is set");
        }
        Reply::Text(TextReply { text })
    };
    let text = match (scope.unwrap_or("me"), text) {
        ("me", None) => call.caller.client()?.welcome().unwrap_or_default(),
        ("me", Some(text)) => {
            let client = call.caller.client()?;
            client.set_welcome(&text);
            call.server.broker.clients.record_change(client);
            text
        }
        (_, None) => call.server.access.welcome(),
        (_, Some(text)) => {
            let reply = reply(text.clone());
            return call.spawn(|call| set_server_welcome(call, text).map_ok(|()| reply));
        }
    };
    Ok(Outcome::Reply(reply(text)))
}
