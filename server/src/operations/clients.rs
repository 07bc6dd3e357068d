//! Commands about clients: names, lists, and messages from one client to another.

use super::access::set_server_welcome;
use super::context::{ask, ask_then, gather, payload, short_text, Call, Caller, Outcome, Result, Server};
use super::offline;
use crate::cluster::lists::{self, row_bytes, LOOK};
use crate::cluster::questions::{self, Delivered, DirectFrom, Question};
use crate::cluster::server_manager::as_servers;
use crate::services::{Answers, Asked};
use hubbub_hub::check_size;
use hubbub_hub::{seconds, Batch, Client, Stamp};
use hubbub_shared::access::{Kind as About, Right};
use hubbub_shared::encoding::{Direct, Out};
use hubbub_shared::limits::{DEFAULT_LIST_ROWS, MAX_LIST_ROWS, MAX_NAME_PATTERN};
use hubbub_shared::names::{fold, is_hubs_own, quote, ClientName};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{
    ClientInfo, ConnectedReply, Done, IpReply, MsgReply, NameReply, Reply, TextReply,
};
use serde::de::DeserializeOwned;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::Arc;

/// How many clients are notified of a rename. It keeps one command from becoming a flood. A guess.
const MAX_NOTIFIED: usize = 1_000;
/// How many subscribers of its channels are looked at to find them. A guess at half a millisecond: a client may be in
/// a thousand channels, each covered by many patterns.
const MAX_LOOKS: usize = 10_000;

pub(super) fn name(call: Call<'_>) -> Result<Outcome> {
    if let Some(name) = call.command.text("name")? {
        call.server.access.check_any_right(call.caller.login.as_deref())?;
        call.server.rename(call.caller, ClientName::parse(&name)?, call.batch)?;
    }
    Ok(Outcome::Reply(Reply::Name(NameReply { name: call.caller.name.to_string() })))
}

impl Server {
    /// Renames a client, and notifies the subscribers of its channels, as far as it may write to them.
    pub fn rename(&self, caller: &mut Caller, name: ClientName, batch: &mut Batch) -> Result<()> {
        let (hub, client) = (&self.hub, caller.client()?.clone());
        if name == caller.name {
            return Ok(());
        }
        let is_reserved = self.access.check_name(&name, client.login().as_deref())?;
        hub.clients.rename(&client, name.clone(), is_reserved)?;
        let old = std::mem::replace(&mut caller.name, name);
        let mut others: BTreeMap<u64, Arc<Client>> = BTreeMap::new();
        let mut looks = MAX_LOOKS;
        for subscription in client.subscriptions() {
            // A notice is a message to the channel's subscribers, which a reader may not send.
            let may_notify = |name: &str| {
                !is_hubs_own(name)
                    && self.access.allows(client.login().as_deref(), Right::Write, About::Channel, name)
            };
            let channel = subscription.pattern.to_channel().filter(|name| may_notify(name.as_str()));
            batch.worked(LOOK);
            let sources = channel.and_then(|name| hub.channels.sources(name.as_str()));
            for source in sources.unwrap_or_default() {
                let clients = source.clients(looks);
                looks = looks.saturating_sub(1 + clients.len());
                others.extend(clients.into_iter().map(|client| (client.key, client)));
            }
            if looks == 0 {
                break;
            }
        }
        batch.worked(LOOK * (MAX_LOOKS - looks));
        others.remove(&client.key);
        let notice = format!("{old} is now {}", caller.name);
        for other in others.values().take(MAX_NOTIFIED) {
            hub.tell(other, &Out::Notice("rename", &notice), 0, batch);
        }
        hub.renamed(&client, old.as_str(), batch);
        Ok(())
    }
}

pub(super) fn whoami(call: Call<'_>) -> Result<Outcome> {
    let info = call.caller.client()?.info(&call.server.hub.name, call.batch.now);
    call.batch.worked(row_bytes(&info));
    Ok(Outcome::Reply(Reply::Whoami(Box::new(info))))
}

pub(super) fn ip(call: Call<'_>) -> Result<Outcome> {
    Ok(Outcome::Reply(Reply::Ip(IpReply { ip: call.caller.client()?.ip().to_string() })))
}

pub(super) fn connected(call: Call<'_>) -> Result<Outcome> {
    let since = call.caller.client()?.connected;
    Ok(Outcome::Reply(Reply::Connected(ConnectedReply {
        connected_at: Stamp::of(since.unix_ms).to_string(),
        duration_s: seconds(call.batch.now.since(since)),
    })))
}

/// The connections that a name refers to. All belong to one person.
struct Found {
    /// The name, without a server.
    name: String,
    /// Those on this server, the latest first.
    here: Vec<Arc<Client>>,
    /// The other servers that have some.
    there: Asked,
}

/// Finds somebody by name, with all connections. `bob@alpha` is whoever has the name on that server. `bob` is the one on
/// this server, otherwise the only one elsewhere.
fn find(call: &Call<'_>, name: &str) -> Result<Found> {
    let (hub, cluster) = (&call.server.hub, &call.server.cluster);
    let (bare, server) = match name.split_once('@') {
        Some((bare, server)) => (bare, Some(server)),
        None => (name, None),
    };
    ClientName::parse(bare)?;
    let nobody = || {
        let message = format!("no client called {bare} is connected; the command clients lists all");
        Refusal::new(Code::NoSuchClient, message)
    };
    let (mut here, mut there) = (hub.clients.find(bare), cluster.elsewhere(bare));
    let owner_here = here.first().map(|client| cluster.owner(client));
    let is_here = server.is_none_or(|server| server.eq_ignore_ascii_case(&hub.name));
    let owner = match (server, &owner_here) {
        (_, Some(owner)) if is_here => owner.clone(),
        (Some(_), _) if is_here => return Err(nobody()),
        (Some(server), _) => {
            let Some(to) = cluster.linked(server) else {
                let message =
                    format!("no server {} is connected; servers lists those that are", quote(server));
                return Err(Refusal::new(Code::NoSuchClient, message));
            };
            match there.iter().find(|place| place.server.eq_ignore_ascii_case(server)) {
                Some(place) => place.owner.clone(),
                // The server may not have told of it yet.
                None => return Ok(Found { name: bare.to_owned(), here: Vec::new(), there: to }),
            }
        }
        (None, _) => {
            let first = there.first().ok_or_else(nobody)?.owner.clone();
            if there.iter().any(|place| place.owner != first) {
                let names: Vec<String> =
                    there.iter().map(|place| format!("{bare}@{}", place.server)).collect();
                let message =
                    format!("several servers have a client called {bare}: say {}", names.join(" or "));
                return Err(Refusal::new(Code::Ambiguous, message));
            }
            first
        }
    };
    if owner_here.is_some_and(|other| other != owner) {
        here.clear();
    }
    there.retain(|place| place.owner == owner);
    let servers = as_servers(there.iter().filter_map(|place| place.peer.clone()).collect());
    if let (true, true, Some(place)) = (here.is_empty(), servers.is_empty(), there.first()) {
        let message = format!("{bare} is on {}, which cannot be reached at the moment", place.server);
        return Err(Refusal::new(Code::Timeout, message));
    }
    Ok(Found { name: bare.to_owned(), here, there: Asked { servers, ..Asked::default() } })
}

/// What several servers answered about somebody: at least one answer, or why there is none.
fn heard<T: DeserializeOwned>(here: Option<Result<T>>, from: &mut Answers<'_>) -> Result<Vec<T>> {
    let read = |answer: Result<String>| {
        serde_json::from_str(&answer?)
            .map_err(|e| Refusal::new(Code::Internal, format!("unexpected response: {e}")))
    };
    let (mut heard, mut refused) = (Vec::new(), None);
    for answer in here.into_iter().chain(from.answers.drain(..).map(read)) {
        match answer {
            Ok(answer) => heard.push(answer),
            Err(refusal) => refused = Some(refusal),
        }
    }
    if heard.is_empty() {
        let missing = || {
            let message = format!("{} did not answer in time", from.missing.join(", "));
            Refusal::new(Code::Timeout, message)
        };
        return Err(refused.unwrap_or_else(missing));
    }
    Ok(heard)
}

pub(super) fn whois(call: Call<'_>) -> Result<Outcome> {
    let asked = call.command.required("name")?;
    let Found { name, here, there } = find(&call, &asked)?;
    let server = asked.split_once('@').map(|(_, server)| server.to_owned());
    let here = questions::person(&here, &call.server.hub, call.batch).map(Ok);
    let (access, login) = (call.server.access.clone(), call.caller.login.clone());
    ask(call.asker(), &Question::Whois { name }, there, move |mut from| {
        let mut rows: Vec<ClientInfo> = heard(here, &mut from)?;
        let connections = rows.iter().filter_map(|row| row.connections).sum();
        // That of the server that was asked for comes first.
        let rank = |row: &ClientInfo| {
            let is_there = server.as_ref().is_some_and(|server| server.eq_ignore_ascii_case(&row.server));
            Reverse((is_there, row.connected_at.clone()))
        };
        rows.sort_by_cached_key(rank);
        let mut latest = rows.swap_remove(0);
        latest.channels.retain(|name| access.may_see(login.as_deref(), About::Channel, name));
        latest.connections = Some(connections).filter(|connections| *connections > 1);
        Ok(Reply::Whoami(Box::new(latest)))
    })
}

pub(super) fn clients(call: Call<'_>) -> Result<Outcome> {
    let command = call.command;
    let state = command.choice("state", &["open", "closed", "all"])?.unwrap_or("open");
    let scope = command.choice("scope", &["server", "cluster"])?;
    let matching = command.text("match")?.map(|pattern| pattern.into_owned());
    if matching.as_ref().is_some_and(|pattern| pattern.len() > MAX_NAME_PATTERN) {
        let message = format!("a pattern for names may have at most {MAX_NAME_PATTERN} bytes");
        return Err(Refusal::new(Code::TooLarge, message));
    }
    let limit = command.number("limit")?.map_or(DEFAULT_LIST_ROWS, |n| n.min(MAX_LIST_ROWS as u64) as usize);
    let question = Question::Clients { state: state.to_owned(), matching: matching.clone(), limit };
    gather(call, question, |view| lists::clients(state, matching, limit, view), scope != Some("server"), None)
}

pub(super) fn msg(call: Call<'_>) -> Result<Outcome> {
    let to = call.command.required("to")?;
    let payload = payload(call.command, "data").ok_or_else(|| call.command.missing("data"))?;
    check_size(payload, None, &call.server.hub.limits)?;
    let is_away = |found: &Result<Found>| match found {
        Err(refusal) => refusal.code == Code::NoSuchClient,
        // Neither a phone's stream nor a script shows them.
        Ok(Found { here, there, .. }) => {
            there.is_nobody() && !here.iter().any(|client| client.takes_direct())
        }
    };
    let found = find(&call, &to);
    // Accounts are the same on all servers: where somebody was last does not matter.
    let account = to.split('@').next().unwrap_or_default();
    let once = call.server.scoped_key(call.caller, &fold(account), call.command.text("once")?)?;
    let is_nowhere = || account == to || is_away(&find(&call, account));
    if is_away(&found) && call.server.access.is_account(account) && is_nowhere() {
        return offline::store(call.asker(), account, payload, once);
    }
    let Found { name, here, there } = found?;
    let (hub, client) = (&call.server.hub, call.caller.client()?.clone());
    hub.counters.messages_in.add(1);
    client.messages_in.fetch_add(1, Ordering::Relaxed);
    let from = call.caller.name.as_str();
    let here = (!here.is_empty()).then(|| {
        let stamp = call.batch.stamp;
        let direct = Direct { from, origin: &hub.origin, at: stamp.as_str(), payload };
        questions::deliver(&here, direct, once.as_deref(), |to| client.meets(to.key), hub, call.batch)
    });
    if there.is_nobody() {
        let mut nobody = Answers { hub, answers: Vec::new(), missing: Vec::new(), batch: call.batch };
        return sent(here, &mut nobody, &client).map(Outcome::Reply);
    }
    let fallback =
        call.server.access.is_account(account).then(|| (account.to_owned(), payload.to_buf(), once.clone()));
    let question = Question::Direct(DirectFrom {
        to: name,
        from: from.to_owned(),
        from_id: client.id.to_string(),
        at_ms: call.batch.now.unix_ms,
        payload: payload.to_buf(),
        once,
    });
    let collect = move |mut from: Answers<'_>| sent(here, &mut from, &client);
    let Some((account, payload, once)) = fallback else {
        return ask(call.asker(), &question, there, collect);
    };
    let within = question.deadline(call.server.cluster.peer_timeout);
    ask_then(call.asker(), &question, there, within, collect, move |asker, sent| match sent {
        // The account's connections on other servers have gone, or none of them receives direct messages.
        Err(refusal) if matches!(refusal.code, Code::NotAllowed | Code::NoSuchClient) => {
            offline::store(asker, &account, payload.get(), once)
        }
        sent => sent.map(Outcome::Reply),
    })
}

/// The reply to a direct message. A connection or server that cannot take it is no failure if another one can.
fn sent(here: Option<Result<Delivered>>, from: &mut Answers<'_>, client: &Arc<Client>) -> Result<Reply> {
    let all = heard(here, from)?;
    if let Some((name, welcome)) = all.iter().find_map(|one| Some((&one.name, one.welcome.as_ref()?))) {
        let notice = format!("welcome from {name}: {welcome}");
        from.hub.tell(client, &Out::Notice("welcome", &notice), 0, from.batch);
    }
    let to = all.first().map(|one| one.name.clone()).unwrap_or_default();
    let delivered_to = all.into_iter().flat_map(|one| one.delivered_to).collect();
    Ok(Reply::Msg(MsgReply { delivered_to, to }))
}

pub(super) fn welcome(call: Call<'_>) -> Result<Outcome> {
    let Call { server, command, .. } = call;
    let scope = command.choice("scope", &["me", "server"])?.unwrap_or("me");
    let text = command.text("text")?.map(|t| short_text(&t, "a welcome")).transpose()?;
    let speaks_text = call.caller.speaks_text();
    let reply = |text: String| {
        if text.is_empty() && speaks_text {
            return Reply::Done(Done { said: "no welcome is set".to_owned() });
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
        (_, Some(text)) => return set_server_welcome(call, text.clone(), reply(text)),
    };
    Ok(Outcome::Reply(reply(text)))
}
