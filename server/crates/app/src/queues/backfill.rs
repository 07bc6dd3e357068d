//! Backfills: copies stored messages into a consumer group's queue. The messages are either history
//! that was requested with `since`, or dead letters that are being retried.
//!
//! Each page is committed with a compare-and-swap on the backfill's cursor. Any server can
//! therefore resume the copy, and no page is enqueued twice.

use super::db::{self, Backfill};
use super::job::{Envelope, GroupJob, JobFailure};
use crate::history::stored::ForwardRead;
use hubbub_broker::PrivateChannels;
use hubbub_broker::groups::ConsumerGroup;
use hubbub_shared::clock;
use hubbub_shared::message::amendment::SOURCE_ID;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::hints::Hint;
use hubbub_store::messages::history;
use hubbub_store::{HlcRange, Page, Record};
use hubbub_store::{Pending, Store};
use std::sync::Arc;

/// Copies the next page of a backfill.
pub(crate) async fn advance(
    store: &Store,
    backfill: Backfill,
    private: &PrivateChannels,
    tenant: u64,
) -> Result<(), ProtocolError> {
    let queue = backfill.queue;
    let until = backfill.until;
    let pattern = Pattern::parse(&backfill.pattern)?;
    let page = read_after(store, &pattern, backfill.after, tenant).await?;
    let next = page.resume_after().filter(|hlc| *hlc < until);

    let mut jobs = Vec::new();
    let now = clock::timestamp();
    for (channel, record) in page.iter() {
        let envelope = Envelope::new(&record);
        if envelope.id.hlc <= until && private.matches(&pattern, channel) {
            let mut job = GroupJob::encode(channel, &envelope, record.item());
            // Backdate the job so that history is delivered before messages published after the
            // group was created.
            job.due_at = Some(envelope.at.min(now));
            jobs.push(job);
        }
    }

    let write = store.transact_without_fsync(move |sql| {
        if db::advance_backfill(sql, &backfill, next)? {
            GroupJob::enqueue(sql, &[queue], &jobs)?;
        }
        Ok(())
    });
    write.await?;
    // Wake the group's consumers on all servers.
    store.hints.broadcast(Hint::Queue(queue));
    Ok(())
}

/// Re-enqueues a group's dead letters that have not been retried yet, and returns their count.
/// They remain in the history of `$dead.GROUP`.
pub(crate) async fn retry_dead_letters(
    store: &Store,
    group: Arc<ConsumerGroup>,
    private: &PrivateChannels,
    tenant: u64,
) -> Result<usize, ProtocolError> {
    let id = group.id;
    let channel = Pattern::parse(&format!("$dead.{}", group.key.1))?;
    // Find the newest dead letter first, and stop there. Otherwise jobs that fail again would
    // be retried in an endless loop.
    let name = channel.to_string();
    let newest = store.query(tenant, move |sql| {
        history::newest(sql, &name, HlcRange::ALL, 1, 0)
    });
    let newest = newest.await?;
    let until = newest
        .iter()
        .next()
        .map_or(Hlc::ZERO, |(_, letter)| letter.hlc);
    let mut retried = 0;

    while let Some(after) = store
        .query(tenant, move |sql| db::retried_hlc(sql, id))
        .await?
    {
        let page = read_after(store, &channel, after, tenant).await?;
        let mut letters: Vec<_> = page.iter().map(|(_, letter)| letter).collect();
        letters.retain(|letter| letter.hlc <= until);
        let Some(last) = letters.last().map(|letter| letter.hlc) else {
            break;
        };
        let jobs: Vec<_> = letters
            .iter()
            .filter_map(|letter| dead_letter_to_job(letter, &group.key.0, private))
            .collect();

        let write = store.transact(move |sql| {
            if !db::advance_retried_hlc(sql, id, after, last)? {
                return Ok(0);
            }
            GroupJob::enqueue(sql, &[id], &jobs).map(|()| jobs.len())
        });
        retried += write.await?;
        store.hints.broadcast(Hint::Queue(id));
    }
    Ok(retried)
}

/// Reads the next page of the messages that match `pattern`. The query is charged to `tenant`.
fn read_after(store: &Store, pattern: &Pattern, after: Hlc, tenant: u64) -> Pending<Page> {
    let read = ForwardRead::new(pattern.clone(), after);
    store.scan(tenant, move |sql| read.records(sql))
}

/// Converts a dead letter back to a job. Returns `None` if it has failed in a group on another
/// pattern, because groups with the same name share a dead-letter channel.
fn dead_letter_to_job(
    letter: &Record<'_>,
    pattern: &Pattern,
    private: &PrivateChannels,
) -> Option<GroupJob> {
    let mut envelope = Envelope::new(letter);
    let mut message = letter.item().to_message();
    let (channel, headers) = JobFailure::remove_headers(&message.headers, &pattern.to_string())
        .filter(|(channel, _)| private.matches(pattern, channel))?;
    // With the id of its message, the job can be edited and deleted like a new one.
    if let Some(Ok(id)) = message.headers.get(SOURCE_ID).map(|id| id.parse()) {
        envelope.id = id;
    }
    message.headers = headers;
    Some(GroupJob::encode(&channel, &envelope, message.item()))
}
