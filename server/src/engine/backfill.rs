//! Copies stored messages into the queue of a consumer group: history for `since`, and dead letters for a retry.
//!
//! Each page is committed with a compare-and-swap of its cursor, so any server can resume a copy, and none repeats a page.

use super::group_job::GroupJob;
use super::Engine;
use crate::cluster::hints::Hint;
use hubbub_hub::groups::ConsumerGroup;
use hubbub_hub::Now;
use hubbub_shared::names::Pattern;
use hubbub_shared::refusal::Refusal;
use hubbub_store::repository::groups::{self, Backfill};
use hubbub_store::repository::history::{self, Query};
use hubbub_store::{Error, Page, Range, Reader, Record};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Messages per transaction, and their bytes. A guess at a few milliseconds.
const PAGE: usize = 1_000;
const PAGE_BYTES: usize = 2 << 20;

impl Engine {
    /// Copies the next page of a backfill. `server` is the number of this server.
    pub async fn advance_backfill(
        &self,
        backfill: Backfill,
        server: u16,
        tenant: u64,
    ) -> Result<(), Refusal> {
        let Backfill { queue, after, until, server: only, .. } = backfill;
        let pattern = Pattern::parse(&backfill.pattern)?;
        let read = self.store.query(tenant, move |reader| {
            let page = read_page(reader, &pattern, after)?;

            let (mut jobs, now_ms) = (Vec::new(), Now::read().unix_ms);
            for (channel, record) in page.iter() {
                if record.place <= until && only.is_none_or(|only| only == record.server.unwrap_or(server)) {
                    let mut job = GroupJob::new(channel, &record, server);
                    // History precedes the jobs that were published after the group was created.
                    job.due_ms = Some(record.at_ms.min(now_ms));
                    jobs.push(job);
                }
            }
            Ok((jobs, page.resume_after().filter(|last| *last < until)))
        });
        let (jobs, next) = read.await?;

        let write = self.store.transact_relaxed(move |sql| {
            if groups::advance_backfill(sql, &backfill, next)? {
                GroupJob::enqueue(sql, &[queue], &jobs)?;
            }
            Ok(())
        });
        write.await?;
        self.hints.announce(Hint::Queue(queue));
        Ok(())
    }

    /// Enqueues the dead letters of a group that were not retried before, and returns their number. They also remain in
    /// the history of `$dead.GROUP`. `server` is the number of this server.
    pub async fn retry_dead_letters(
        &self,
        group: Arc<ConsumerGroup>,
        server: u16,
        tenant: u64,
    ) -> Result<usize, Refusal> {
        let (id, channel) = (group.id, Pattern::parse(&format!("$dead.{}", group.key.1))?);
        // Jobs that fail again in the meantime must not prolong the loop.
        let name = channel.clone();
        let newest = self.store.query(tenant, move |reader| {
            let page = history::newest(reader, name.as_str(), Range::ALL, 1, 1)?;
            Ok(page.iter().map(|(_, record)| record.place).max().unwrap_or(0))
        });
        let (until, mut retried) = (newest.await?, 0);

        loop {
            let (pattern, channel) = (group.key.0.clone(), channel.clone());
            let read = self.store.query(tenant, move |reader| {
                let Some(after) = groups::retried_place(reader, id)? else { return Ok(None) };
                let page = read_page(reader, &channel, after)?;
                let letters = || page.iter().map(|(_, record)| record).filter(|record| record.place <= until);
                let jobs: Vec<_> = letters().filter_map(|letter| revive(&letter, &pattern, server)).collect();
                Ok(letters().map(|letter| letter.place).max().map(|last| (after, last, jobs)))
            });
            let Some((after, last, jobs)) = read.await? else { return Ok(retried) };

            let write = self.store.transact(move |sql| {
                if !groups::advance_retried_place(sql, id, after, last)? {
                    return Ok(0);
                }
                GroupJob::enqueue(sql, &[id], &jobs).map(|()| jobs.len())
            });
            retried += write.await?;
            self.hints.announce(Hint::Queue(id));
        }
    }
}

fn read_page(reader: &mut dyn Reader, pattern: &Pattern, after: u64) -> Result<Page, Error> {
    let name = [pattern.as_str()];
    let names = (!pattern.is_wild()).then_some(name.as_slice());
    let accept = &|name: &str| pattern.matches(name);
    history::read(
        reader,
        &Query { after: Some(after), position: after, names, accept, most: PAGE, bytes: PAGE_BYTES },
    )
}

/// Converts a dead letter back to a job. Returns `None` if its channel is outside of `pattern`: groups with the same name
/// share one channel of dead letters.
fn revive(letter: &Record<'_>, pattern: &Pattern, server: u16) -> Option<GroupJob> {
    let mut headers: BTreeMap<String, String> = serde_json::from_str(letter.headers?).ok()?;
    let channel = headers.remove("channel").filter(|channel| pattern.matches(channel))?;
    headers.remove("reason");
    headers.remove("attempts");

    let headers = if headers.is_empty() { None } else { serde_json::to_string(&headers).ok() };
    Some(GroupJob::new(&channel, &Record { headers: headers.as_deref(), ..*letter }, server))
}
