//! The `history` command.

pub(crate) mod reader;

use self::reader::MergedPage;
use crate::channels::parse_since;
use crate::context::{
    Call, Outcome, OwnedCall, RequestContext, Result, no_such_channel, run_incrementally,
};
use hubbub_cluster::rpc::PeerRequest;
use hubbub_cluster::rpc::cache_scan::CacheScan;
use hubbub_cluster::rpc::history::{latest_cached, message_bytes, resume_hlc};
use hubbub_cluster::rpc::lists::truncate_rows;
use hubbub_engine::history::{ForwardRead, read_before, read_latest};
use hubbub_hub::{Client, ReadStart, Timestamp};
use hubbub_persistence::read_error;
use hubbub_shared::clock;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{MessageId, Position};
use hubbub_shared::names::{Pattern, is_inbox, validate_channel_name};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::reply::{HistoryReply, Reply};
use hubbub_store::Reader;
use std::sync::Arc;

/// An id that follows those of all messages.
const END: MessageId = MessageId::durable(Position::MAX);

pub(super) fn history(call: Call<'_>) -> Result<Outcome> {
    let limit = call
        .command
        .number("limit")?
        .map_or(usize::MAX, |n| usize::try_from(n).unwrap_or(usize::MAX));
    let since = parse_since(call.command, "since", call.turn.now.unix_ms)?;
    let name = call.command.required("channel")?;
    if is_inbox(&name) {
        return Err(ProtocolError::new(
            Code::NotAllowed,
            "inboxes have no history",
        ));
    }
    let channel = validate_channel_name(&name)?.to_owned();
    let has_before = call.command.has("before");
    let has_after = call.command.value("after").is_some();
    if (has_before || has_after) && limit == 0 {
        // An empty page has no message to continue from.
        let message = "limit must be at least 1 with after or before";
        return Err(ProtocolError::bad_argument(message));
    }

    if has_before {
        call.spawn(|call| page_before(call, channel, limit))
    } else if has_after {
        page_after(call, channel, limit)
    } else {
        latest(call.into_context(), channel, since, limit)
    }
}

/// Replies with the last `limit` messages of a channel.
fn latest(
    ctx: RequestContext<'_>,
    channel: String,
    since: ReadStart,
    limit: usize,
) -> Result<Outcome> {
    let patterns = [Pattern::parse(&channel)?];
    let (cached, window) = latest_cached(&ctx.server.hub, &channel, limit, since, ctx.turn);
    let request = PeerRequest::History {
        channel: channel.clone(),
        limit,
        since,
    };
    let name = channel.clone();
    let stored =
        move |sql: &mut dyn Reader, server| read_latest(sql, &name, since, limit, window, server);

    let check = checker(&ctx, channel);
    let finish = move |merged: MergedPage, client: &Client| {
        check(&merged)?;
        let mut messages = merged.page.messages;
        let expected = messages.len().min(limit);
        let newest = messages.last().map_or(0, message_bytes);
        let min_bytes = newest.min(client.outbox.max_reply_size());
        let max_bytes = client.outbox.reply_capacity().max(min_bytes);
        keep_last(&mut messages, limit, max_bytes);
        Ok(Some(Reply::History(HistoryReply {
            truncated: merged.page.truncated || messages.len() < expected,
            messages,
            missing: merged.missing,
            ..HistoryReply::default()
        })))
    };
    reader::read(ctx, &patterns, &request, cached, Some(stored), finish)
}

/// Replies with the first `limit` messages of a channel after a given id or time.
fn page_after(call: Call<'_>, channel: String, limit: usize) -> Result<Outcome> {
    let since = parse_since(call.command, "after", call.turn.now.unix_ms)?;
    // The time within a message id can be ahead of the wall clock, so also filter by the message's
    // timestamp.
    let not_before = Timestamp::from_unix_ms(if let ReadStart::Time(at_ms) = since {
        at_ms
    } else {
        0
    });
    let after = match since {
        ReadStart::AfterId(id) => id,
        ReadStart::Time(at_ms) => MessageId::last_before(at_ms),
        ReadStart::Start | ReadStart::AfterSeq(Seq::ZERO) => MessageId::default(),
        ReadStart::AfterSeq(_) => {
            let message =
                "after must be a message id, a time or an age, because seq differs between servers";
            return Err(ProtocolError::bad_argument(message));
        }
    };

    let patterns = [Pattern::parse(&channel)?];
    let hlc = resume_hlc(after, &call.server.hub);
    let mut scan = CacheScan::new(patterns.to_vec(), hlc, 1, &call.server.hub, call.turn);
    let reply = move |ctx: RequestContext<'_>, cached| {
        let stored = ForwardRead {
            position: Position::from_hlc(after.hlc),
            ..ForwardRead::new(patterns[0].clone(), hlc)
        };
        let check = checker(&ctx, channel.clone());
        let finish = move |merged: MergedPage, client: &Client| {
            check(&merged)?;
            let mut page = merged.page;
            // The database may return the message with id `after` itself, if a peer stored it.
            page.messages
                .retain(|message| message.id > Some(after) && *message.at >= *not_before.as_str());
            page.truncate(limit, client.outbox.reply_capacity());
            Ok(Some(Reply::History(HistoryReply {
                messages: page.messages,
                until: page.until,
                missing: merged.missing,
                ..HistoryReply::default()
            })))
        };
        reader::read_after(ctx, &patterns, after, cached, Some(stored), finish)
    };
    run_incrementally(call, move |ctx| {
        let cached = scan.next_page(hlc, &ctx.server.hub, ctx.turn)?;
        Some(reply(ctx, cached))
    })
}

/// Replies with the last `limit` messages of a channel before a given id or time.
///
/// The channel is flushed instead of merged, because whether an old message is within its retention
/// depends on all newer ones.
async fn page_before(call: Arc<OwnedCall>, channel: String, limit: usize) -> Result<Reply> {
    let server = &call.server;
    let before = parse_before(&call.command(), clock::unix_ms())?;
    server.require_shared_database()?;
    let flushed = server
        .conversations
        .flush_channels(vec![channel.clone()])
        .await;
    // Older pages remain readable while the database cannot be written.
    if before == END {
        flushed?;
    }

    let limit = limit.min(MAX_LIST_ROWS);
    let read = call.query(move |sql, call| {
        read_before(sql, &channel, before, limit, call.server.store.server)
    });
    let mut page = read.await?;
    let newest = page.messages.last().map_or(0, message_bytes);
    let max_bytes = call.caller.client()?.outbox.reply_capacity().max(newest);
    if keep_last(&mut page.messages, limit, max_bytes) {
        page.older = page.messages[0].id;
        page.expired = false;
    }
    Ok(Reply::History(page))
}

fn parse_before(command: &Command<'_>, now_ms: i64) -> Result<MessageId> {
    if command.has("after") || command.has("since") {
        let message = "before cannot be combined with after or since";
        return Err(ProtocolError::bad_argument(message));
    }
    if command.text("before").ok().flatten().as_deref() == Some("now") {
        return Ok(END);
    }
    match parse_since(command, "before", now_ms)? {
        ReadStart::Start => Ok(END),
        ReadStart::AfterId(id) => Ok(id),
        ReadStart::Time(at_ms) => Ok(MessageId::first_at(at_ms)),
        ReadStart::AfterSeq(_) => Err(ProtocolError::bad_argument(
            "before must be now, a message id, a time or an age, because seq differs between servers",
        )),
    }
}

/// Returns the check of a page that the caller has waited for.
///
/// It fails with `not-allowed` if the caller has lost access meanwhile, with `storage` if stored
/// messages may be missing, and with `no-such-channel` if no source knows the channel.
fn checker(
    ctx: &RequestContext<'_>,
    channel: String,
) -> impl Fn(&MergedPage) -> Result<()> + use<> {
    let caller = ctx.caller.clone();
    let access = ctx.server.access.clone();
    move |merged| {
        caller.authorize(Permission::Read, SubjectKind::Channel, &channel, &access)?;
        if merged.has_failed {
            return Err(read_error());
        }
        let page = &merged.page;
        let has_messages = !page.messages.is_empty() || page.until.is_some() || page.truncated;
        if !page.is_known && !has_messages && merged.missing.is_empty() {
            return Err(no_such_channel(&channel));
        }
        Ok(())
    }
}

/// Removes the oldest messages until the rest are within both limits. Returns `true` if it removed any.
fn keep_last(messages: &mut Vec<Message>, limit: usize, max_bytes: usize) -> bool {
    messages.reverse();
    let is_truncated = truncate_rows(messages, limit, max_bytes, message_bytes);
    messages.reverse();
    is_truncated
}
