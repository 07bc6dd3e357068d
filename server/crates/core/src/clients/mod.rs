//! Commands for client names and client lists.

pub(crate) mod direct;
mod offline;

use super::auth::set_server_welcome;
use super::context::{
    Call, Caller, Outcome, Result, Server, gather_list, scatter_gather, validate_short_text,
};

use futures::TryFutureExt;
use hubbub_auth::{Visibility, resembles_label, skeleton};
use hubbub_cluster::rpc::lists::{self, ENTRY_COST, client_bytes};
use hubbub_cluster::rpc::{self, Kick, PeerRequest};
use hubbub_cluster::view::into_remote_servers;
use hubbub_hub::{Client, Timestamp, TurnContext, seconds};
use hubbub_services::{GatherTargets, GatheredResponses};
use hubbub_shared::encoding::Outgoing;
use hubbub_shared::names::{ClientName, is_system_channel, quote};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{DEFAULT_LIST_ROWS, MAX_LIST_ROWS, MAX_NAME_PATTERN_BYTES};
use hubbub_shared::protocol::reply::{
    ClientInfo, ConnectedReply, Done, IpReply, NameReply, Reply, TextReply,
};
use serde::de::DeserializeOwned;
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

pub(super) fn name(call: Call<'_>) -> Result<Outcome> {
    if let Some(name) = call.command.text("name")? {
        call.server
            .access
            .require_any_permission(call.caller.login.as_deref())?;
        call.server
            .rename(call.caller, ClientName::parse(&name)?, call.turn)?;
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
        let hub = &self.hub;
        let client = caller.client()?.clone();
        if name == caller.name {
            return Ok(());
        }
        let is_reserved = self.access.check_name(&name, client.login().as_deref())?;
        if !is_reserved && self.access.has_accounts() {
            self.check_not_impersonating(&client, name.as_str())?;
        }
        hub.clients.rename(&client, name.clone(), is_reserved)?;
        let old = std::mem::replace(&mut caller.name, name);

        let mut recipients: BTreeMap<u64, Arc<Client>> = BTreeMap::new();
        let mut scan_budget = MAX_SCANNED;
        for subscription in client.subscriptions() {
            // A notice reaches the channel's subscribers, so it requires write access.
            let can_notify = |name: &str| {
                !is_system_channel(name)
                    && self.access.allows(
                        client.login().as_deref(),
                        Permission::Write,
                        SubjectKind::Channel,
                        name,
                    )
            };
            let channel = subscription
                .pattern
                .to_channel()
                .filter(|name| can_notify(name.as_str()));
            turn.consume_budget(ENTRY_COST);
            let subscriber_sets =
                channel.and_then(|name| hub.channels.subscriber_sets(name.as_str()));
            for set in subscriber_sets.unwrap_or_default() {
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
            hub.send(recipient, &Outgoing::Notice("rename", &notice), 0, turn);
        }
        hub.publish_rename_event(&client, old.as_str(), turn);
        Ok(())
    }

    /// Fails with `name-taken` if `name` looks like that of a server, or like a label such as
    /// `the operator`.
    pub(super) fn check_not_system_name(&self, name: &str) -> Result<()> {
        let wanted = skeleton(name);
        let peers = self.cluster.peer_names();
        if resembles_label(name)
            || skeleton(&self.hub.name) == wanted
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
    let info = call
        .caller
        .client()?
        .info(&call.server.hub.name, call.turn.now);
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
        connected_at: Timestamp::from_unix_ms(since.unix_ms).to_string(),
        duration_s: seconds(call.turn.now.since(since)),
    })))
}

/// The connections that a name resolves to, all of which belong to the same user.
struct UserConnections {
    /// The name without the `@server` suffix.
    name: String,
    /// The connections on this server, newest first.
    local: Vec<Arc<Client>>,
    /// The peers that have further connections.
    remote: GatherTargets,
}

/// Returns the peer called `name` as the target of a request. Fails if it is not connected.
fn peer_by_name(server: &Server, name: &str) -> Result<GatherTargets> {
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

/// Resolves a client name to all connections of its user.
///
/// `bob@alpha` is the user named `bob` on the server `alpha`. A bare `bob` is the user on this
/// server if there is one, and must otherwise be unique in the cluster.
fn resolve_name(local_server: &Server, name: &str) -> Result<UserConnections> {
    let Server { hub, cluster, .. } = local_server;
    let (bare_name, server) = match name.split_once('@') {
        Some((bare_name, server)) => (bare_name, Some(server)),
        None => (name, None),
    };
    ClientName::parse(bare_name)?;
    let mut local = hub.clients.find(bare_name);
    let mut remote = cluster.locate_client(bare_name);
    let local_owner = local.first().map(|client| cluster.owner(client));
    let is_local = server.is_none_or(|server| server.eq_ignore_ascii_case(&hub.name));
    let owner = match (server, &local_owner) {
        (_, Some(owner)) if is_local => owner.clone(),
        (Some(_), _) if is_local => return Err(not_connected(bare_name)),
        (Some(server), _) => {
            let targets = peer_by_name(local_server, server)?;
            match remote
                .iter()
                .find(|location| location.server.eq_ignore_ascii_case(server))
            {
                Some(location) => location.owner.clone(),
                // The peer may not have announced the client yet.
                None => {
                    return Ok(UserConnections {
                        name: bare_name.to_owned(),
                        local: Vec::new(),
                        remote: targets,
                    });
                }
            }
        }
        (None, _) => {
            let first = remote
                .first()
                .ok_or_else(|| not_connected(bare_name))?
                .owner
                .clone();
            if remote.iter().any(|location| location.owner != first) {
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
            first
        }
    };

    if local_owner.is_some_and(|other| other != owner) {
        local.clear();
    }
    remote.retain(|location| location.owner == owner);
    let servers = into_remote_servers(
        remote
            .iter()
            .filter_map(|location| location.peer.clone())
            .collect(),
    );
    if let (true, true, Some(location)) = (local.is_empty(), servers.is_empty(), remote.first()) {
        let message = format!(
            "{bare_name} is on {}, which is currently unreachable",
            location.server
        );
        return Err(ProtocolError::new(Code::Timeout, message));
    }
    Ok(UserConnections {
        name: bare_name.to_owned(),
        local,
        remote: GatherTargets {
            servers,
            ..GatherTargets::default()
        },
    })
}

/// Combines the local result with the responses of peers. Fails unless at least one of them
/// succeeded.
fn collect_successes<T: DeserializeOwned>(
    local: Option<Result<T>>,
    gathered: &mut GatheredResponses<'_>,
) -> Result<Vec<T>> {
    let parse = |response: Result<String>| {
        serde_json::from_str(&response?)
            .map_err(|e| ProtocolError::new(Code::Internal, format!("unexpected response: {e}")))
    };
    let mut successes = Vec::new();
    let mut last_error = None;
    for response in local
        .into_iter()
        .chain(gathered.responses.drain(..).map(parse))
    {
        match response {
            Ok(response) => successes.push(response),
            Err(error) => last_error = Some(error),
        }
    }

    if successes.is_empty() {
        let timed_out = || {
            let message = format!("{} did not respond in time", gathered.missing.join(", "));
            ProtocolError::new(Code::Timeout, message)
        };
        return Err(last_error.unwrap_or_else(timed_out));
    }
    Ok(successes)
}

pub(super) fn whois(call: Call<'_>) -> Result<Outcome> {
    let qualified_name = call.command.required("name")?;
    let UserConnections {
        name,
        local,
        remote,
    } = resolve_name(call.server, &qualified_name)?;
    let server = qualified_name
        .split_once('@')
        .map(|(_, server)| server.to_owned());
    let local = rpc::whois(&local, &call.server.hub, call.turn).map(Ok);
    let visibility = Visibility::new(&call.server.access, call.caller.login.clone());
    let not_found = not_connected(&name);

    scatter_gather(
        call.into_context(),
        &PeerRequest::Whois { name },
        remote,
        move |mut gathered| {
            let mut rows: Vec<ClientInfo> = collect_successes(local, &mut gathered)?;
            rows.retain_mut(|row| visibility.filter_client(row));
            if rows.is_empty() {
                return Err(not_found);
            }

            let connections = rows.iter().filter_map(|row| row.connections).sum();
            // Prefer the connection on the requested server, and then the newest one.
            let rank = |row: &ClientInfo| {
                let is_requested = server
                    .as_ref()
                    .is_some_and(|server| server.eq_ignore_ascii_case(&row.server));
                Reverse((is_requested, row.connected_at.clone()))
            };
            rows.sort_by_cached_key(rank);

            let mut latest = rows.swap_remove(0);
            latest.connections = Some(connections).filter(|connections| *connections > 1);
            Ok(Reply::Whoami(Box::new(latest)))
        },
    )
}

/// Closes the connections of an account or a client on all servers, or, for `NAME@SERVER`, on that
/// server only.
pub(super) fn kick(call: Call<'_>) -> Result<Outcome> {
    let server = call.server;
    let qualified_name = call.command.required("name")?;
    let reason = call.command.text("reason")?.unwrap_or_default();
    let mut reason = validate_short_text(&reason, "a reason")?;
    if reason.is_empty() {
        reason = "an admin closed your connection".to_owned();
    }

    let (name, server_name) = match qualified_name.split_once('@') {
        Some((name, server_name)) => (name, Some(server_name)),
        None => (&*qualified_name, None),
    };
    ClientName::parse(name)?;
    let kick = Kick {
        name: name.to_owned(),
        is_account: server.access.is_account(name),
        reason,
    };
    let (local, remote) = match server_name {
        Some(server_name) if server_name.eq_ignore_ascii_case(&server.hub.name) => {
            (kick.find(&server.hub), GatherTargets::default())
        }
        Some(server_name) => (Vec::new(), peer_by_name(server, server_name)?),
        None if kick.is_account => (kick.find(&server.hub), server.cluster.all_targets()),
        None => {
            let UserConnections { local, remote, .. } = resolve_name(call.server, name)?;
            let missing = server.cluster.all_targets().missing;
            (local, GatherTargets { missing, ..remote })
        }
    };
    let closed_locally = kick.close(&local, &server.hub, call.turn);
    // A peer closes the connections even if its response is lost.
    if closed_locally > 0 || !remote.servers.is_empty() {
        call.caller.actor().log(&format!("client/{name}"), "kicked");
    }

    let name = kick.name.clone();
    let finish = move |mut gathered: GatheredResponses<'_>| {
        let counts = collect_successes(Some(Ok(closed_locally)), &mut gathered)?;
        let was_connected = counts.iter().any(|closed| *closed > 0);
        if !gathered.missing.is_empty() {
            let missing = gathered.missing.join(", ");
            let message =
                format!("{name} may still be connected to {missing}, which did not confirm");
            return Err(ProtocolError::new(Code::Timeout, message));
        }
        if !was_connected {
            return Err(not_connected(&name));
        }
        Ok(Reply::Done(Done::new(format!("kicked {name}"))))
    };
    scatter_gather(
        call.into_context(),
        &PeerRequest::Kick(kick),
        remote,
        finish,
    )
}

pub(super) fn clients(call: Call<'_>) -> Result<Outcome> {
    let command = call.command;
    let state = command
        .choice("state", &["open", "closed", "all"])?
        .unwrap_or("open");
    let scope = command.choice("scope", &["server", "cluster"])?;
    let matching = command.text("match")?.map(|pattern| pattern.into_owned());
    if matching
        .as_ref()
        .is_some_and(|pattern| pattern.len() > MAX_NAME_PATTERN_BYTES)
    {
        let message = format!("a name pattern must be at most {MAX_NAME_PATTERN_BYTES} bytes");
        return Err(ProtocolError::new(Code::TooLarge, message));
    }
    let limit = command
        .number("limit")?
        .map_or(DEFAULT_LIST_ROWS, |n| n.min(MAX_LIST_ROWS as u64) as usize);

    let request = PeerRequest::Clients {
        state: state.to_owned(),
        matching: matching.clone(),
        limit,
    };
    gather_list(
        call,
        request,
        |visibility| lists::clients(state, matching, limit, visibility),
        scope != Some("server"),
    )
}

pub(super) fn welcome(call: Call<'_>) -> Result<Outcome> {
    let Call {
        server, command, ..
    } = call;
    let scope = command.choice("scope", &["me", "server"])?.unwrap_or("me");
    let text = command
        .text("text")?
        .map(|t| validate_short_text(&t, "a welcome message"))
        .transpose()?;
    let uses_text_protocol = call.caller.uses_text_protocol();
    let reply = |text: String| {
        if text.is_empty() && uses_text_protocol {
            return Reply::Done(Done::new("no welcome message is set".to_owned()));
        }
        Reply::Text(TextReply { text })
    };
    let text = match (scope, text) {
        ("me", None) => call.caller.client()?.welcome().unwrap_or_default(),
        ("me", Some(text)) => {
            call.caller.client()?.set_welcome(&text);
            text
        }
        (_, None) => server.access.welcome(),
        (_, Some(text)) => {
            let reply = reply(text.clone());
            return call.spawn(|call| set_server_welcome(call, text).map_ok(|()| reply));
        }
    };
    Ok(Outcome::Reply(reply(text)))
}
