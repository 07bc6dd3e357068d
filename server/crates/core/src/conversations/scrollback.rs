//! `history CHANNEL before=…`, which pages backward through all stored messages.

use crate::channels::parse_since;
use crate::context::{Call, Outcome, Result, spawn_then};
use hubbub_engine::{HistoryEntry, Seek};
use hubbub_hub::{Since, Timestamp, is_server_local};
use hubbub_services::message_bytes;
use hubbub_shared::encoding::MessageRef;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::reply::{HistoryReply, Reply};
use hubbub_store::Reader;
use hubbub_store::repository::history;

/// An id that follows those of all messages.
const END: MessageId = MessageId::durable(u64::MAX);

/// Replies with the last `limit` messages of a channel before a given id or time.
pub(crate) fn page_before(call: Call<'_>, channel: String, limit: usize) -> Result<Outcome> {
    let server = call.server;
    let before = parse_before(&call)?;
    let engine = server.engine()?.clone();
    let sync = server.conversations.clone();
    let pattern = Pattern::parse(&channel)?;
    let tenant = server.tenant_of(call.caller).id;
    let name = channel.clone();
    let page = async move {
        let flushed = sync.flush_channels(&engine, vec![name.clone()]).await;
        // Older pages remain readable while the database cannot be written.
        if before == END {
            flushed?;
        }

        let limit = limit.clamp(1, MAX_LIST_ROWS);
        let (entries, next) = engine
            .read(pattern, Seek::Before(before), limit, tenant)
            .await?;
        let mut has_expired = false;
        if next.is_none() {
            let end = entries
                .last()
                .map_or(before, |oldest| oldest.envelope.id)
                .hlc;
            let had_older =
                move |sql: &mut dyn Reader| history::had_messages_before(sql, &name, end);
            has_expired = engine.store.query(tenant, had_older).await?;
        }
        Ok((entries, next.is_some(), has_expired))
    };

    spawn_then(call.into_context(), page, move |ctx, page: Result<_>| {
        let (entries, has_more, has_expired): (Vec<HistoryEntry>, _, _) = page?;
        let hub = &ctx.server.hub;
        let access = &ctx.server.access;
        (ctx.caller).authorize(Permission::Read, SubjectKind::Channel, &channel, access)?;

        // The entries are newest first, so a reply that is too large loses its oldest messages.
        let mut messages = Vec::new();
        let mut bytes = 0;
        let mut taken = 0;
        let max_bytes = ctx.caller.client()?.outbox.reply_capacity();
        for entry in entries.iter().take(limit.max(1)) {
            // Each server stores its own copy of the events about its peers.
            let is_peer_copy = is_server_local(&channel)
                && entry.envelope.id.server != hub.channels.history.id(0).server;
            let message = to_message(entry).filter(|_| !is_peer_copy);
            bytes += message.as_ref().map_or(0, message_bytes);
            if bytes > max_bytes && taken > 0 {
                break;
            }
            messages.extend(message);
            taken += 1;
        }
        ctx.turn.consume_budget(bytes);
        messages.reverse();

        let is_complete = !has_more && taken == entries.len();
        let oldest = entries[..taken].last().map(|entry| entry.envelope.id);
        Ok(Outcome::Reply(Reply::History(HistoryReply {
            messages,
            older: oldest.filter(|_| !is_complete),
            expired: is_complete && has_expired,
            ..HistoryReply::default()
        })))
    })
}

fn parse_before(call: &Call<'_>) -> Result<MessageId> {
    let command = call.command;
    if command.has("after") || command.has("since") {
        let message = "before cannot be combined with after or since";
        return Err(ProtocolError::bad_argument(message));
    }
    if command.text("before").ok().flatten().as_deref() == Some("now") {
        return Ok(END);
    }
    match parse_since(command, "before", call.turn.now.unix_ms)? {
        Since::Start => Ok(END),
        Since::AfterId(id) => Ok(id),
        Since::Time(at_ms) => Ok(MessageId::durable(MessageId::hlc_at(at_ms))),
        Since::AfterSeq(_) => Err(ProtocolError::bad_argument(
            "before must be now, a message id, a time or an age, because seq differs between servers",
        )),
    }
}

fn to_message(entry: &HistoryEntry) -> Option<Message> {
    let envelope = &entry.envelope;
    let item = entry.message.item();
    Message::from_ref(&MessageRef {
        channel: &entry.channel,
        from: &envelope.from,
        seq: envelope.seq,
        id: Some(envelope.id),
        origin: &envelope.origin,
        at: Timestamp::from_unix_ms(envelope.at_ms).as_str(),
        payload: item.payload,
        via: None,
        headers: item.headers,
        reply: item.reply.as_deref(),
    })
}
