//! Reads earlier messages: history, replay and search. This file has the `history` command.

mod backward;
mod cache_scan;
pub(crate) mod page;
pub(crate) mod partitions;
pub(crate) mod reader;
pub(crate) mod recovery;
pub(crate) mod replay;
pub(crate) mod search;
pub mod stored;
pub mod tail;

use self::reader::MergedPage;
use crate::context::lists::truncate_rows;
use crate::context::{OwnedCall, Result, Server, no_such_channel};
use backward::latest_matching;
use cache_scan::{CacheScan, PAGE_CHANNELS};
use hubbub_broker::{ReadStart, Rfc3339};
use hubbub_cluster::rpc::Procedure;
use hubbub_net::rt;
use hubbub_shared::datetime::{Tense, When};
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_shared::names::{Pattern, is_inbox};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::reply::{HistoryReply, Reply};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::read_error;
use page::{HistoryPage, latest_cached, message_bytes, resume_hlc};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use stored::{ForwardRead, read_before};

/// An id that follows those of all messages.
const END: MessageId = MessageId::durable(Position::MAX);

/// Returns the latest messages that a peer has accepted on a channel, and still has in its cache.
pub(crate) const LATEST: Procedure<LatestQuery, HistoryPage> = Procedure::bulk("history-latest");
/// Returns the next page of the messages that a peer has accepted, and still has in its cache.
const AFTER: Procedure<AfterQuery, HistoryPage> = Procedure::bulk("history-after");

#[derive(Serialize, Deserialize)]
pub(crate) struct LatestQuery {
    pub channel: String,
    /// The maximum number of messages.
    pub limit: usize,
    pub since: ReadStart,
}

#[derive(Serialize, Deserialize)]
struct AfterQuery {
    patterns: Vec<String>,
    id: MessageId,
    /// See [`ForwardRead::end`].
    end: Option<Hlc>,
}

/// Registers the procedures that peers call.
pub(crate) fn serve_procedures(server: &Arc<Server>) {
    server.serve_procedure(&LATEST, |server, query| async move {
        let turn = &mut server.writer.turn();
        Ok(latest_cached(
            &server.broker,
            &query.channel,
            query.limit,
            query.since,
            turn,
        )
        .0)
    });
    server.serve_procedure(&AFTER, |server, query| async move {
        let patterns = query.patterns.iter().map(|text| Pattern::parse(text));
        let patterns = patterns.collect::<Result<_>>()?;
        Ok(cached_after(&server, patterns, query.id, query.end).await)
    });
}

pub(super) async fn history(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let limit = command
        .number("limit")?
        .map_or(usize::MAX, |n| usize::try_from(n).unwrap_or(usize::MAX));
    let since = parse_since(&call, "since")?;
    let name = command.required("channel")?;
    if is_inbox(&name) {
        let message = "inboxes have no history";
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }
    let pattern = Pattern::parse(&name)?;
    let has_before = command.has("before");
    let has_after = command.value("after").is_some();
    if (has_before || has_after) && limit == 0 {
        // An empty page has no message to continue from.
        let message = "limit must be at least 1 with after or before";
        return Err(ProtocolError::bad_argument(message));
    }

    let page = if has_before && pattern.has_wildcards() {
        let before = parse_before(&call)?;
        let scan = latest_matching(&call, &pattern, since, before, limit.min(MAX_LIST_ROWS));
        call.until_closed(scan).await??
    } else if has_before {
        page_before(&call, pattern.to_string(), limit).await?
    } else if has_after {
        let after = parse_since(&call, "after")?;
        let read = page_between(&call, &pattern, after, END, limit);
        call.pipelined(read).await??
    } else if pattern.has_wildcards() {
        let scan = latest_matching(&call, &pattern, since, END, limit);
        HistoryReply {
            older: None,
            ..call.until_closed(scan).await??
        }
    } else {
        let page = latest(&call, &pattern, since, limit).await?;
        if let (ReadStart::AfterSeq(seq), []) = (since, &page.messages[..]) {
            check_reached(&call, &pattern, seq).await?;
        }
        page
    };
    Ok(Reply::History(page))
}

/// Returns the last `limit` messages of the channels that match `pattern` and that the caller may
/// read, oldest first. Fails with `storage`.
pub(crate) async fn recent(
    call: &OwnedCall,
    pattern: &Pattern,
    limit: usize,
) -> Result<Vec<Message>> {
    let since = ReadStart::Start;
    if pattern.has_wildcards() {
        let scan = latest_matching(call, pattern, since, END, limit);
        return Ok(call.wait(scan).await??.messages);
    }
    let merged = call.wait(reader::read_last(call, pattern, since, limit));
    Ok(merged.await?.page.messages)
}

/// Returns the last `limit` messages of a channel.
async fn latest(
    call: &OwnedCall,
    channel: &Pattern,
    since: ReadStart,
    limit: usize,
) -> Result<HistoryReply> {
    let read = reader::read_last(call, channel, since, limit);
    let merged = call.pipelined(read).await?;
    check(call, channel, &merged)?;

    let outbox = &call.client.outbox;
    let mut messages = merged.page.messages;
    let expected = messages.len().min(limit);
    let newest = messages.last().map_or(0, message_bytes);
    let max_bytes = outbox
        .reply_capacity()
        .max(newest.min(outbox.max_reply_size()));
    keep_last(&mut messages, limit, max_bytes);
    Ok(HistoryReply {
        truncated: merged.page.truncated || messages.len() < expected,
        messages,
        missing: merged.missing,
        ..HistoryReply::default()
    })
}

/// Fails with `bad-argument` if all messages of a channel precede `seq`. The caller has then
/// probably meant seconds, or has the number from before a restart.
async fn check_reached(call: &OwnedCall, channel: &Pattern, seq: Seq) -> Result<()> {
    let previous = ReadStart::AfterSeq(Seq::new(seq.get().saturating_sub(1)));
    if !latest(call, channel, previous, 1)
        .await?
        .messages
        .is_empty()
    {
        return Ok(());
    }
    let newest = latest(call, channel, ReadStart::Start, 1).await?.messages;
    // A message may have arrived meanwhile.
    if newest.iter().all(|message| message.seq >= seq) {
        return Ok(());
    }
    Err(ProtocolError::bad_argument(format!(
        "{channel} has no message with the sequence number {seq}; an age needs its unit, as in {seq}s"
    )))
}

/// Returns the id after which a read of several channels starts.
fn start_id(since: ReadStart) -> Result<MessageId> {
    match since {
        ReadStart::AfterId(id) => Ok(id),
        ReadStart::Time(at) => Ok(MessageId::last_before(at)),
        ReadStart::Start | ReadStart::AfterSeq(Seq::ZERO) => Ok(MessageId::default()),
        ReadStart::AfterSeq(_) => Err(unexpected_seq("after, or since with wildcards,")),
    }
}

/// Returns the first `limit` messages of a channel or pattern after a given id or time, as if the
/// history ended before the id `before`.
async fn page_between(
    call: &OwnedCall,
    pattern: &Pattern,
    since: ReadStart,
    before: MessageId,
    limit: usize,
) -> Result<HistoryReply> {
    // The time within a message id can be ahead of the wall clock, so also filter by the message's
    // timestamp.
    let not_before = match since {
        ReadStart::Time(at) => Rfc3339::new(at),
        _ => Rfc3339::new(Timestamp::EPOCH),
    };
    let merged = read_visible(call, pattern, start_id(since)?, before, limit).await?;
    let mut page = merged.page;
    page.messages
        .retain(|message| *message.at >= *not_before.as_str());
    page.truncate(limit, call.client.outbox.reply_capacity());
    Ok(HistoryReply {
        messages: page.messages,
        until: page.until,
        partition_start: page.partition_start.map(MessageId::last_with),
        missing: merged.missing,
        ..HistoryReply::default()
    })
}

/// Reads the first page between two ids, without the private channels that a wildcard matches. Fails
/// like [`check`].
///
/// With wildcards, the page exceeds `limit` or the client's capacity unless it is the last one. Where
/// it is truncated thus reveals nothing about hidden messages.
async fn read_visible(
    call: &OwnedCall,
    pattern: &Pattern,
    mut after: MessageId,
    before: MessageId,
    limit: usize,
) -> Result<MergedPage> {
    let server = &call.server;
    let patterns = std::slice::from_ref(pattern);
    let mut visible = Vec::new();
    let mut missing = BTreeSet::new();
    let mut partition_start = None;
    let end = (before < END).then_some(before.hlc);
    loop {
        let cached = cached_after(server, patterns.to_vec(), after, end).await;
        let stored = ForwardRead {
            position: Position::from_hlc(after.hlc),
            end,
            ..ForwardRead::new(pattern.clone(), resume_hlc(after, &server.broker))
        };
        let mut merged = reader::read_after(call, patterns, after, cached, Some(stored)).await;
        server.writer.input_gate.wait().await;
        check(call, pattern, &merged)?;

        // The database may return the message with id `after` itself, if a peer stored it.
        let page = &mut merged.page;
        page.messages
            .retain(|message| Some(after) < message.id && message.id < Some(before));
        page.until = page.until.filter(|until| *until < before);
        if !pattern.has_wildcards() {
            return Ok(merged);
        }

        visible.append(&mut page.messages);
        visible.retain(|message| !server.access.is_private(&message.channel));
        missing.extend(merged.missing);
        partition_start = partition_start.or(page.partition_start);
        let bytes: usize = visible.iter().map(message_bytes).sum();
        let is_full = visible.len() > limit || bytes > call.client.outbox.reply_capacity();
        match page.until {
            Some(until) if !is_full => after = until,
            until => {
                page.until = until.and(visible.last().and_then(|last| last.id));
                page.messages = visible;
                page.partition_start = partition_start;
                merged.missing = Vec::from_iter(missing);
                return Ok(merged);
            }
        }
        rt::acquire_time_slice().await;
    }
}

/// Returns the first page of the messages after `id`, up to `end`, in this server's cache.
async fn cached_after(
    server: &Server,
    patterns: Vec<Pattern>,
    id: MessageId,
    end: Option<Hlc>,
) -> HistoryPage {
    let broker = &server.broker;
    let hlc = resume_hlc(id, broker);
    let mut turn = server.writer.turn();
    let mut scan = CacheScan::new(patterns, hlc, PAGE_CHANNELS, broker, &turn);
    scan.end_at(end.unwrap_or(Hlc::MAX));
    loop {
        if let Some(mut page) = scan.next_page(hlc, broker, &mut turn) {
            page.partition_start = server.cluster.peers.partitions.start_of(id.hlc);
            return page;
        }
        turn.yield_if_needed().await;
    }
}

/// Returns the last `limit` messages of a channel before a given id or time.
///
/// The channel is flushed instead of merged, because whether an old message is within its retention
/// depends on all newer ones.
async fn page_before(call: &Arc<OwnedCall>, channel: String, limit: usize) -> Result<HistoryReply> {
    let server = &call.server;
    let before = parse_before(call)?;
    server.require_shared_database()?;
    let sync = &server.chat.conversations;
    let flushed = sync.flush_channels(vec![channel.clone()]).await;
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
    let max_bytes = call.client.outbox.reply_capacity().max(newest);
    if keep_last(&mut page.messages, limit, max_bytes) {
        page.older = page.messages[0].id;
        page.expired = false;
    }
    Ok(page)
}

/// Parses an optional argument that is a time in the past, a sequence number or a message id.
pub(crate) fn parse_since(call: &OwnedCall, name: &str) -> Result<ReadStart> {
    let Some(text) = call.command().word(name)? else {
        return Ok(ReadStart::Start);
    };
    // Times come first, because an age such as `2592000000ms` also has the form of an id.
    match (text.parse::<When>(), text.parse(), text.parse()) {
        (Ok(when), ..) => {
            let at = when.resolve(clock::timestamp(), Tense::Past, || call.caller.zone.rules());
            at.map(ReadStart::Time)
        }
        (_, Ok(seq), _) => Ok(ReadStart::AfterSeq(Seq::new(seq))),
        (_, _, Ok(id)) => Ok(ReadStart::AfterId(id)),
        (Err(error), ..) => Err(ProtocolError::bad_argument(format!(
            "{name} is not a message id; {}",
            error.message
        ))),
    }
}

/// Returns the error for a number in the argument `name`, where it cannot be a sequence number,
/// because those differ between channels and servers.
pub(crate) fn unexpected_seq(name: &str) -> ProtocolError {
    ProtocolError::bad_argument(format!(
        "{name} must be a message id, a time, or an age with its unit, such as 90s"
    ))
}

fn parse_before(call: &OwnedCall) -> Result<MessageId> {
    let command = &call.command();
    if command.has("after") || command.has("since") {
        let message = "before cannot be combined with after or since";
        return Err(ProtocolError::bad_argument(message));
    }
    if command.text("before").ok().flatten().as_deref() == Some("now") {
        return Ok(END);
    }
    match parse_since(call, "before")? {
        ReadStart::Start => Ok(END),
        ReadStart::AfterId(id) => Ok(id),
        ReadStart::Time(at) => Ok(MessageId::first_at(at)),
        ReadStart::AfterSeq(_) => Err(unexpected_seq("before")),
    }
}

/// Checks a page that the caller has waited for.
///
/// Fails with `not-allowed` if the caller has lost access meanwhile, with `storage` if stored
/// messages may be missing, and with `no-such-channel` if `pattern` names one channel, which no
/// source knows.
fn check(call: &OwnedCall, pattern: &Pattern, merged: &MergedPage) -> Result<()> {
    call.authorize(Permission::Read, pattern.as_str())?;
    if merged.has_failed {
        return Err(read_error());
    }
    let page = &merged.page;
    let has_messages = !page.messages.is_empty() || page.until.is_some() || page.truncated;
    let may_exist = page.is_known || has_messages || !merged.missing.is_empty();
    if !may_exist && !pattern.has_wildcards() {
        return Err(no_such_channel(pattern.as_str()));
    }
    Ok(())
}

/// Removes the oldest messages until the rest are within both limits. Returns `true` if it removed
/// any.
fn keep_last(messages: &mut Vec<Message>, limit: usize, max_bytes: usize) -> bool {
    messages.reverse();
    let is_truncated = truncate_rows(messages, limit, max_bytes, message_bytes);
    messages.reverse();
    is_truncated
}
