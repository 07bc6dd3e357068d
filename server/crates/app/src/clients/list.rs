//! The `clients` and `who` commands.

use crate::context::lists::{self, BoundedRows, ListRequest, truncate_rows};
use crate::context::{OwnedCall, Result, Server, no_such_channel};
use hubbub_auth::{AUTHORIZATION_COST, Visibility};
use hubbub_broker::ENTRY_COST;
use hubbub_cluster::rpc::{Procedure, Targets};
use hubbub_net::writer::Turn;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{DEFAULT_LIST_ROWS, MAX_LIST_ROWS, MAX_NAME_PATTERN_BYTES};
use hubbub_shared::protocol::reply::{ClientInfo, ClientsReply, Reply};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Lists the clients of a peer.
const CLIENTS: Procedure<ListRequest<ClientQuery>, ClientsReply> = Procedure::bulk("list-clients");
/// Lists the clients of a peer that receive a channel. Returns `None` if it has no such channel.
const WHO: Procedure<ListRequest<String>, Option<ClientsReply>> = Procedure::bulk("who");

/// The arguments of `clients`.
#[derive(Serialize, Deserialize)]
struct ClientQuery {
    includes_open: bool,
    includes_closed: bool,
    /// A pattern for the clients' names; see [`glob`].
    pattern: Option<String>,
    /// The maximum number of rows.
    limit: usize,
}

impl ClientQuery {
    fn matches(&self, name: &str) -> bool {
        self.pattern
            .as_ref()
            .is_none_or(|pattern| glob(pattern, name))
    }
}

pub(super) fn serve_procedures(server: &Arc<Server>) {
    server.serve_procedure(&CLIENTS, |server, request| async move {
        Ok(local_clients(&server, &request.query, &request.visibility(&server)).await)
    });
    server.serve_procedure(&WHO, |server, request| async move {
        Ok(local_receivers(&server, &request.query, &request.visibility(&server)).await)
    });
}

pub(crate) async fn clients(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = call.command();
    let state = command.choice("state", &["open", "closed", "all"])?;
    let targets = match command.choice("scope", &["server", "cluster"])? {
        Some("server") => Targets::default(),
        _ => call.server.cluster.all_targets(),
    };
    let pattern = command.text("match")?.map(|pattern| pattern.into_owned());
    if pattern.as_ref().map_or(0, String::len) > MAX_NAME_PATTERN_BYTES {
        let message = format!("a name pattern must be at most {MAX_NAME_PATTERN_BYTES} bytes");
        return Err(ProtocolError::new(Code::TooLarge, message));
    }
    let limit = command
        .number("limit")?
        .map_or(DEFAULT_LIST_ROWS, |n| n.min(MAX_LIST_ROWS as u64) as usize);
    let query = ClientQuery {
        includes_open: state != Some("closed"),
        includes_closed: matches!(state, Some("closed" | "all")),
        pattern,
        limit,
    };

    let visibility = call.visibility();
    let local = call
        .until_closed(local_clients(&call.server, &query, &visibility))
        .await?;
    let remote = lists::gather(&call, &CLIENTS, query, targets).await?;
    let lists = [local].into_iter().chain(remote.results);
    Ok(merge(&call, lists, limit, remote.missing))
}

pub(crate) async fn who(call: Arc<OwnedCall>) -> Result<Reply> {
    let channel = &call.channel()?;
    let visibility = call.visibility();
    let local = call
        .until_closed(local_receivers(&call.server, channel, &visibility))
        .await?;
    let targets = call.server.cluster.all_targets();
    let remote = lists::gather(&call, &WHO, channel.to_owned(), targets).await?;

    let mut lists = Vec::from_iter(local);
    lists.extend(remote.results.into_iter().flatten());
    if lists.is_empty() && remote.missing.is_empty() {
        return Err(no_such_channel(channel));
    }
    Ok(merge(&call, lists, MAX_LIST_ROWS, remote.missing))
}

/// Combines the lists of several servers. Open clients come first, oldest first, and then closed
/// ones, most recently closed first.
fn merge(
    call: &OwnedCall,
    lists: impl IntoIterator<Item = ClientsReply>,
    limit: usize,
    missing: Vec<String>,
) -> Reply {
    let mut clients = Vec::new();
    let mut truncated = false;
    for list in lists {
        clients.extend(list.clients);
        truncated |= list.truncated;
    }

    let visibility = call.visibility();
    clients.retain_mut(|client| visibility.filter_client(client));
    clients.sort_by(|a, b| match (&a.closed_at, &b.closed_at) {
        (None, None) => a.connected_at.cmp(&b.connected_at),
        (a, b) => a.is_some().cmp(&b.is_some()).then_with(|| b.cmp(a)),
    });
    let max_bytes = call.client.outbox.reply_capacity();
    truncated |= truncate_rows(&mut clients, limit, max_bytes, client_bytes);
    Reply::Clients(ClientsReply {
        clients,
        truncated,
        missing,
    })
}

async fn local_clients(
    server: &Server,
    query: &ClientQuery,
    visibility: &Visibility,
) -> ClientsReply {
    let broker = &server.broker;
    let mut list = ClientList::new(server, visibility, query.limit);
    let mut open = Vec::new();
    if query.includes_open {
        open = broker.clients.all();
    }
    let mut closed = Vec::new();
    if query.includes_closed {
        closed = broker.clients.closed();
    }
    list.turn.consume_budget(ENTRY_COST * open.len());

    for client in open {
        if !list.has_room().await {
            break;
        }
        if !client.is_idle_http() && query.matches(client.name().as_str()) {
            list.push(client.info(&broker.name, list.turn.now));
        }
    }
    for info in closed {
        if !list.has_room().await {
            break;
        }
        if query.matches(&info.name) {
            list.push(ClientInfo::clone(&info));
        }
    }
    list.finish()
}

/// Lists the local clients that receive a channel's messages. Returns `None` if the channel does
/// not exist on this server.
async fn local_receivers(
    server: &Server,
    channel: &str,
    visibility: &Visibility,
) -> Option<ClientsReply> {
    let broker = &server.broker;
    let mut list = ClientList::new(server, visibility, MAX_LIST_ROWS);
    let subscriber_sets = broker.channels.subscriber_sets(channel)?;
    list.turn.consume_budget(ENTRY_COST * subscriber_sets.len());

    let mut by_key = BTreeMap::new();
    for set in subscriber_sets {
        list.turn.yield_if_needed().await;
        let clients = set.clients(usize::MAX);
        list.turn.consume_budget(ENTRY_COST * (1 + clients.len()));
        by_key.extend(clients.into_iter().map(|client| (client.key, client)));
    }
    for client in by_key.into_values() {
        if !list.has_room().await {
            break;
        }
        list.push(client.info(&broker.name, list.turn.now));
    }
    Some(list.finish())
}

/// The rows of this server that one caller may see.
struct ClientList<'a> {
    server: &'a Server,
    visibility: &'a Visibility,
    turn: Turn<'a>,
    clients: BoundedRows<ClientInfo>,
}

impl<'a> ClientList<'a> {
    fn new(server: &'a Server, visibility: &'a Visibility, limit: usize) -> Self {
        ClientList {
            server,
            visibility,
            turn: server.writer.command_turn(),
            clients: BoundedRows::new(limit.min(MAX_LIST_ROWS)),
        }
    }

    /// Charges the visit of one client, which may wait for the next turn. Returns `false` if the
    /// list is full.
    async fn has_room(&mut self) -> bool {
        self.turn.consume_budget(ENTRY_COST);
        self.turn.yield_if_needed().await;
        !self.clients.truncated
    }

    fn push(&mut self, mut row: ClientInfo) {
        self.turn
            .consume_budget(AUTHORIZATION_COST + ENTRY_COST * row.channels.len());
        if self.visibility.filter_client(&mut row) {
            let bytes = client_bytes(&row);
            self.clients
                .push(row, bytes, &self.server.broker.limits, &mut self.turn);
        }
    }

    fn finish(self) -> ClientsReply {
        ClientsReply {
            clients: self.clients.rows,
            truncated: self.clients.truncated,
            missing: Vec::new(),
        }
    }
}

/// Returns the approximate encoded size of a client's row.
pub(super) fn client_bytes(info: &ClientInfo) -> usize {
    let channels: usize = info.channels.iter().map(|c| c.len() + 3).sum();
    400 + channels
        + 2 * info.welcome.as_deref().map_or(0, str::len)
        + info.client.as_deref().map_or(0, str::len)
}

/// Matches a name against a pattern in which `*` stands for any characters. Ignores case.
fn glob(pattern: &str, name: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let name = name.to_ascii_lowercase();
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = name.strip_prefix(first) else {
        return false;
    };
    let Some(last) = parts.next_back() else {
        return rest.is_empty();
    };
    for part in parts {
        let Some(index) = rest.find(part) else {
            return false;
        };
        rest = &rest[index + part.len()..];
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stars_match_any_characters() {
        for (pattern, name) in [
            ("bob", "BOB"),
            ("*", "x"),
            ("b*", "bob"),
            ("*b", "bob"),
            ("b*o*b", "boob"),
            ("**", "a"),
        ] {
            assert!(glob(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [
            ("bob", "bobby"),
            ("b*z", "bob"),
            ("a*a", "a"),
            ("", "x"),
            ("ab*ba", "aba"),
        ] {
            assert!(!glob(pattern, name), "{pattern} {name}");
        }
    }
}
