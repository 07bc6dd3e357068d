//! Channels that move: reads a channel's whole history in pages (`history CHANNEL after=…`), and takes messages of an
//! earlier time (`import`). `hubbub history --export` and `hubbub import` use them.

use super::channels::since;
use super::context::{ask, in_parts, later, no_such_channel, Asker, Call, Outcome, Result};
use super::metadata::ChannelUpdate;
use crate::cluster::lists;
use crate::cluster::questions::Question;
use crate::services::{Asked, LookUp, Page};
use crate::store;
use futures::future::try_join_all;
use hubbub_hub::check_size;
use hubbub_hub::{is_servers_own, Since, Stamp};
use hubbub_shared::command::Value;
use hubbub_shared::event::Message;
use hubbub_shared::message::Headers;
use hubbub_shared::message_id::MessageId;
use hubbub_shared::names::{channel_str, client_str, quote, respell, Pattern};
use hubbub_shared::refusal::Refusal;
use hubbub_shared::reply::{HistoryReply, ImportReply, Reply};
use std::collections::BTreeSet;

/// Bytes of an origin. A guess: a server's name and a number have 40.
const MAX_ORIGIN: usize = 64;

/// The first messages of a channel after an id or a time, at most `limit`, from all servers. If there are more, the reply
/// says after which id to go on.
pub(super) fn page(call: Call<'_>, channel: String, limit: usize) -> Result<Outcome> {
    let since = since(call.command, "after", call.batch.now.unix_ms)?;
    // Ids may be ahead of the clock, so for a time they only give a lower bound.
    let not_before = Stamp::of(if let Since::Time(at_ms) = since { at_ms } else { 0 });
    let after = match since {
        Since::AfterId(id) => id,
        Since::Time(at_ms) => MessageId::before(at_ms),
        Since::Start | Since::AfterSeq(0) => MessageId::default(),
        Since::AfterSeq(_) => {
            let message = "after must be a message's id, a time or an age; each server counts its own seq";
            return Err(Refusal::bad_argument(message));
        }
    };
    let patterns = vec![Pattern::parse(&channel)?];
    let is_about_all = !is_servers_own(&channel) && !super::durable::is_shared(&channel, &call.server.hub);
    let mut here = None;
    in_parts(call, move |asker| {
        let (server, client) = (asker.server, asker.caller.client.clone());
        let place = lists::place_after(after, &server.hub);
        let here = here.get_or_insert_with(|| lists::after(patterns.clone(), place));
        let here = here(&server.hub, &server.services, asker.batch)?.unwrap_or_default();
        let look_up =
            LookUp::After { patterns: patterns.clone(), place, position: after.place, finds_evicted: false };
        let to = if is_about_all { server.cluster.everyone() } else { Asked::default() };
        let to = Asked { look_up: Some(look_up), ..to };
        let question = Question::After { patterns: vec![channel.clone()], id: after };
        let channel = channel.clone();
        Some(ask(asker, &question, to, move |from| {
            let missing = from.missing.clone();
            let mut page = lists::whole_page(here, from)?;
            if page.messages.is_empty() && missing.is_empty() && !page.is_known && page.until.is_none() {
                return Err(no_such_channel(&channel));
            }
            // The database may have the message of that id itself, from another server.
            page.messages.retain(|message| message.id > Some(after) && *message.at >= *not_before.as_str());
            page.cut(limit, client.map_or(usize::MAX, |client| client.outbox.room()));
            let Page { messages, until, .. } = page;
            Ok(Reply::History(HistoryReply { messages, until, truncated: false, missing }))
        }))
    })
}

pub(super) fn import(call: Call<'_>) -> Result<Outcome> {
    let Call { server, caller, command, batch } = call;
    caller.client()?;
    let Some(Value::Json(raw)) = command.value("messages") else { return Err(command.missing("messages")) };
    let mut messages: Vec<Message> = serde_json::from_str(raw).map_err(|error| {
        Refusal::bad_argument(format!("messages must be an array of messages as history has them: {error}"))
    })?;
    // The export may come from an earlier version.
    for message in &mut messages {
        message.channel = respell(&message.channel).into_owned();
        message.reply = message.reply.as_deref().map(|reply| respell(reply).into_owned());
    }
    let (engine, hub) = (server.engine()?.clone(), server.hub.clone());
    batch.worked(raw.len());
    let latest = MessageId::place_at(server.hub.channels.history.clock_ms(batch.now.unix_ms) + 1);
    messages.iter().try_for_each(|message| check(message, latest))?;
    for message in &messages {
        check_size(message.to_ref().payload, message.headers.as_json(), &server.hub.limits)?;
    }

    // A channel that is not permanent could be evicted, together with its stored messages.
    let channels: BTreeSet<String> = messages.iter().map(|message| message.channel.clone()).collect();
    let create =
        |name: &String| server.update_channel(Some(caller), name, ChannelUpdate::default(), batch.now);
    let new = channels.iter().filter(|name| !server.hub.channels.metadata.is_permanent(name));
    let created = try_join_all(new.map(create).collect::<Result<Vec<_>>>()?);
    let added = async move {
        created.await?;
        let names = channels.iter().cloned().collect();
        engine.store.transact_channels(names, move |sql| store::import(sql, &channels, &messages, &hub)).await
    };
    later(Asker { server, caller, id: command.id, batch }, added, |_, added| {
        Ok(Outcome::Reply(Reply::Import(ImportReply { added: added? })))
    })
}

/// Whether this server could have accepted a message before now.
fn check(message: &Message, latest: u64) -> Result<()> {
    let wrong = |what: &str, text: &str| {
        Err(Refusal::bad_argument(format!("{what} of an imported message is wrong: {}", quote(text))))
    };
    channel_str(&message.channel)?;
    if message.channel.starts_with('$') || message.channel.starts_with('#') {
        return wrong("the channel", &message.channel);
    }
    client_str(&message.from)?;
    message.reply.as_deref().map(channel_str).transpose()?;
    let origin = &message.origin;
    if origin.is_empty() || origin.len() > MAX_ORIGIN || !origin.bytes().all(|byte| byte.is_ascii_graphic()) {
        return wrong("the origin", origin);
    }
    message.headers.as_json().map(Headers::parse).transpose()?;
    match store::time_and_place(message) {
        None => wrong("the time", &message.at),
        // The ids of new messages would have to be later still.
        Some((_, place)) if place >= latest => wrong("the time, which is in the future,", &message.at),
        Some(_) if message.seq > i64::MAX as u64 => wrong("the seq", &message.seq.to_string()),
        Some(_) => Ok(()),
    }
}
