//! Backfills: copies stored messages into a consumer group's queue. The messages are either history
//! that was requested with `since`, or dead letters that are being retried.
//!
//! Each page is committed with a compare-and-swap on the backfill's cursor. Any server can
//! therefore resume the copy, and no page is enqueued twice.

use super::group_job::{Failure, GroupJob};
use crate::{Engine, HistoryEntry, Seek};
use hubbub_cluster::peers::hints::Hint;
use hubbub_hub::PrivateChannels;
use hubbub_hub::groups::ConsumerGroup;
use hubbub_shared::clock;
use hubbub_shared::message::amendment::SOURCE_ID;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::repository::groups::{self, Backfill};
use std::sync::Arc;

/// Maximum number of messages copied in one transaction, which then takes a few milliseconds.
const PAGE_SIZE: usize = 1_000;

impl Engine {
    /// Copies the next page of a backfill.
    pub async fn advance_backfill(
        &self,
        backfill: Backfill,
        private: &PrivateChannels,
        tenant: u64,
    ) -> Result<(), ProtocolError> {
        let Backfill {
            queue,
            after,
            until,
            ..
        } = backfill;
        let pattern = Pattern::parse(&backfill.pattern)?;
        let (entries, next) = self
            .read(pattern.clone(), Seek::after_hlc(after), PAGE_SIZE, tenant)
            .await?;
        let next = match next {
            Some(Seek::After(cursor)) if cursor.id.hlc < until => Some(cursor.id.hlc),
            _ => None,
        };

        let mut jobs = Vec::new();
        let now_ms = clock::unix_ms();
        for HistoryEntry {
            channel,
            envelope,
            message,
        } in entries
        {
            if envelope.id.hlc <= until && private.matches(&pattern, &channel) {
                let mut job = GroupJob::encode(&channel, &envelope, message.item());
                // Backdate the job so that history is delivered before messages published after the
                // group was created.
                job.due_ms = Some(envelope.at_ms.min(now_ms));
                jobs.push(job);
            }
        }

        let write = self.store.transact_without_fsync(move |sql| {
            if groups::advance_backfill(sql, &backfill, next)? {
                GroupJob::enqueue(sql, &[queue], &jobs)?;
            }
            Ok(())
        });
        write.await?;
        // Wake the group's consumers on all servers.
        self.hints.broadcast(Hint::Queue(queue));
        Ok(())
    }

    /// Re-enqueues a group's dead letters that have not been retried yet, and returns their count.
    /// They remain in the history of `$dead.GROUP`.
    pub async fn retry_dead_letters(
        &self,
        group: Arc<ConsumerGroup>,
        private: &PrivateChannels,
        tenant: u64,
    ) -> Result<usize, ProtocolError> {
        let id = group.id;
        let channel = Pattern::parse(&format!("$dead.{}", group.key.1))?;
        // Find the newest dead letter first, and stop there. Otherwise jobs that fail again would
        // be retried in an endless loop.
        let (newest, _) = self.read(channel.clone(), Seek::NEWEST, 1, tenant).await?;
        let until = newest.first().map_or(0, |letter| letter.envelope.id.hlc);
        let mut retried = 0;

        while let Some(after) = self
            .store
            .query(tenant, move |sql| groups::retried_hlc(sql, id))
            .await?
        {
            let (mut letters, _) = self
                .read(channel.clone(), Seek::after_hlc(after), PAGE_SIZE, tenant)
                .await?;
            letters.retain(|letter| letter.envelope.id.hlc <= until);
            let Some(last) = letters.last().map(|letter| letter.envelope.id.hlc) else {
                break;
            };
            let jobs: Vec<_> = letters
                .into_iter()
                .filter_map(|letter| dead_letter_to_job(letter, &group.key.0, private))
                .collect();

            let write = self.store.transact(move |sql| {
                if !groups::advance_retried_hlc(sql, id, after, last)? {
                    return Ok(0);
                }
                GroupJob::enqueue(sql, &[id], &jobs).map(|()| jobs.len())
            });
            retried += write.await?;
            self.hints.broadcast(Hint::Queue(id));
        }
        Ok(retried)
    }
}

/// Converts a dead letter back to a job. Returns `None` if its original channel does not match
/// `pattern`, which is possible because groups with the same name share a dead-letter channel.
fn dead_letter_to_job(
    HistoryEntry {
        mut envelope,
        mut message,
        ..
    }: HistoryEntry,
    pattern: &Pattern,
    private: &PrivateChannels,
) -> Option<GroupJob> {
    let (channel, headers) = Failure::remove_headers(&message.headers)
        .filter(|(channel, _)| private.matches(pattern, channel))?;
    // With the id of its message, the job can be edited and deleted like a new one.
    let source_id = message.headers.get(SOURCE_ID);
    envelope.id = source_id
        .and_then(|id| id.parse().ok())
        .unwrap_or(envelope.id);
    message.headers = headers;
    Some(GroupJob::encode(&channel, &envelope, message.item()))
}
