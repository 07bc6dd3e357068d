//! Reads the last messages of several channels.
//!
//! Only a single channel can be read backward, so this finds where the page starts, and reads forward
//! from there.

use super::reader::with_deadline;
use super::{keep_last, page_between, start_id};
use crate::context::{OwnedCall, Result};
use hubbub_broker::ReadStart;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::message::id::{MessageId, Position};
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::reply::HistoryReply;
use hubbub_store::READ_TIMEOUT;
use hubbub_store::messages::history::HistoryQuery;
use hubbub_store::messages::page_start;

/// Returns the last `limit` messages between `since` and `before` of the channels that match a
/// pattern.
pub(super) async fn latest_matching(
    call: &OwnedCall,
    pattern: &Pattern,
    since: ReadStart,
    before: MessageId,
    limit: usize,
) -> Result<HistoryReply> {
    let first = start_id(since)?;
    if let Some(start) = estimate_start(call, pattern, before, limit).await?
        && start > first
    {
        let reply = read_last(call, pattern, ReadStart::AfterId(start), before, limit).await?;
        // Otherwise, the estimate has counted messages that the caller does not get.
        if reply.older.is_some() {
            return Ok(reply);
        }
    }
    read_last(call, pattern, since, before, limit).await
}

/// Asks the database for an id that is followed by more than `limit` messages up to `before`.
async fn estimate_start(
    call: &OwnedCall,
    pattern: &Pattern,
    before: MessageId,
    limit: usize,
) -> Result<Option<MessageId>> {
    if !call.server.has_shared_database() || !(1..=MAX_LIST_ROWS).contains(&limit) {
        return Ok(None);
    }
    let (pattern, access) = (pattern.clone(), call.server.access.clone());
    let scan = call.server.store.scan(call.tenant().id, move |sql| {
        let query = HistoryQuery {
            after: None,
            position: Position::ZERO,
            names: None,
            prefixes: &[pattern.literal_prefix()],
            accept: &|channel| pattern.matches(channel) && !access.is_private(channel),
            max_messages: limit,
            max_bytes: usize::MAX,
        };
        page_start::estimate(sql, &query, before.hlc)
    });
    let start = with_deadline(clock::now() + READ_TIMEOUT, scan).await?;
    Ok(start.map(MessageId::last_with))
}

/// Like [`latest_matching`], without an estimate.
async fn read_last(
    call: &OwnedCall,
    pattern: &Pattern,
    since: ReadStart,
    before: MessageId,
    limit: usize,
) -> Result<HistoryReply> {
    let mut page = page_between(call, pattern, since, before, usize::MAX).await?;
    let mut has_older = false;
    if page.until.is_some() {
        let start = skip_older(call, pattern, since, before, limit).await?;
        has_older = start != since;
        if has_older {
            page = page_between(call, pattern, start, before, usize::MAX).await?;
        }
    }

    let mut reply = HistoryReply::default();
    loop {
        reply.messages.extend(page.messages);
        reply.missing.extend(page.missing);
        reply.missing.sort();
        reply.missing.dedup();

        let expected = reply.messages.len().min(limit);
        let max_bytes = call.client.outbox.reply_capacity();
        has_older |= keep_last(&mut reply.messages, limit, max_bytes);
        reply.truncated |= reply.messages.len() < expected;
        let Some(until) = page.until else {
            if has_older {
                reply.older = reply.messages.first().and_then(|first| first.id);
            }
            return Ok(reply);
        };
        rt::acquire_time_slice().await;
        page = page_between(call, pattern, ReadStart::AfterId(until), before, usize::MAX).await?;
    }
}

/// Advances `start` until only about two pages of `limit` messages lie between it and `before`.
///
/// This is a binary search by time, which also finds the messages that only the caches have.
async fn skip_older(
    call: &OwnedCall,
    pattern: &Pattern,
    mut start: ReadStart,
    before: MessageId,
    limit: usize,
) -> Result<ReadStart> {
    // One page leads from `start` to `page_end`, and the messages after `end` fit on another.
    let page = page_between(call, pattern, start, before, limit).await?;
    let Some(mut page_end) = page.until else {
        return Ok(start);
    };
    let mut end = clock::timestamp().min(before.timestamp());
    while let gap_ms @ 2.. = end.ms_since(page_end.timestamp()) {
        let middle = end.sub_ms(gap_ms / 2);
        let candidate = ReadStart::AfterId(MessageId::last_before(middle));
        let page = page_between(call, pattern, candidate, before, limit).await?;
        match page.until {
            Some(until) => (start, page_end) = (candidate, until),
            None => end = middle,
        }
    }
    Ok(start)
}
