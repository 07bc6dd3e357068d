//! Group commits, and their priority over background work.
//!
//! Background work yields to commits after each of its transactions. While synchronous commits are
//! frequent, those transactions are small.

use super::history_writer::DatabaseWriter;
use super::{Callback, StoreShared, WriteOp, health};
use crate::{BatchSize, Durability, Error, ErrorKind, Urgency, WriteIntent};
use hubbub_net::files::data_dir::Marker;
use hubbub_shared::clock;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::token_bucket::{Rate, TokenBucket};
use std::time::{Duration, Instant};

/// Background work uses small batches while synchronous commits have used more than half of a token
/// bucket with this rate. Small batches write several times as much, so on SQLite, where a large one
/// is brief, that takes more commits than people cause.
const SQLITE_COMMIT_RATE: Rate = Rate {
    burst: 100,
    interval: Duration::from_millis(20),
};
const POSTGRES_COMMIT_RATE: Rate = Rate {
    burst: 20,
    interval: Duration::from_millis(200),
};
/// The time after which a flush stops using small batches. Slow commits between them would otherwise
/// keep the callers of [`super::Store::flush`] waiting until they time out.
const MAX_SMALL_BATCH_TIME: Duration = Duration::from_millis(200);

impl StoreShared {
    /// Returns how much the next transaction of background work may do.
    pub(super) fn batch_size(&self) -> BatchSize {
        let commits = *self.commits.lock();
        let rate = self.commit_rate();
        if commits.is_some_and(|it| it.used(rate, clock::now()) > rate.burst / 2) {
            BatchSize::Small
        } else {
            BatchSize::Large
        }
    }

    /// Counts a synchronous commit.
    fn record_commit(&self) {
        let now = clock::now();
        let mut commits = self.commits.lock();
        let bucket = commits.get_or_insert(TokenBucket::new(now));
        bucket.saturating_take(self.commit_rate(), now);
    }

    fn commit_rate(&self) -> Rate {
        if self.is_postgres {
            POSTGRES_COMMIT_RATE
        } else {
            SQLITE_COMMIT_RATE
        }
    }
}

impl DatabaseWriter {
    /// Like [`StoreShared::batch_size`], but large after [`MAX_SMALL_BATCH_TIME`].
    pub(super) fn batch_size(&self) -> BatchSize {
        if clock::since(self.background_started) > MAX_SMALL_BATCH_TIME {
            BatchSize::Large
        } else {
            self.shared.batch_size()
        }
    }

    /// Commits one group of the queued operations, if there are any. Background work calls this
    /// between its transactions.
    pub(super) fn yield_to_commits(&mut self) {
        let is_congested = self.journal.is_congested();
        let ops = self.shared.queue.lock().take_group(is_congested);
        if !ops.is_empty() {
            let started = clock::now();
            self.commit(ops);
            self.yielded += clock::since(started);
        }
    }

    /// Returns the current time, minus the total time spent in [`DatabaseWriter::yield_to_commits`].
    pub(super) fn background_time(&self) -> Instant {
        clock::now() - self.yielded
    }

    /// Returns `true` while the database is unreachable or a commit is in doubt. The writer then
    /// retries even without new operations.
    pub(super) fn is_recovering(&self) -> bool {
        !self.in_doubt.is_empty()
            || matches!(
                self.last_error,
                Some(ErrorKind::Unavailable | ErrorKind::InDoubt)
            )
    }

    /// Commits `ops` in one transaction and reports their results.
    pub(super) fn commit(&mut self, mut ops: Vec<Box<dyn WriteOp>>) {
        let rejected: Vec<_> = ops
            .extract_if(.., |op| earlier_failure(&**op).is_some())
            .collect();
        if !rejected.is_empty() {
            self.finish(rejected, |op| earlier_failure(op).map_or(Ok(()), Err));
            if ops.is_empty() {
                return;
            }
        }

        let broker = self.broker.clone();
        let shared = self.shared.clone();
        let in_doubt_count = self.in_doubt.len();
        ops.splice(..0, self.in_doubt.drain(..));
        let intents: Vec<WriteIntent> = ops.iter().flat_map(|op| op.write_intents()).collect();
        let is_relaxed =
            !ops.is_empty() && ops.iter().all(|op| op.durability() == Durability::Relaxed);
        let durability = if is_relaxed {
            Durability::Relaxed
        } else {
            Durability::Sync
        };
        let commit_result = if !is_relaxed && shared.is_replica_down() {
            // The commit would block indefinitely while holding its channel locks.
            Err(Error::unavailable("the replica is unavailable"))
        } else {
            let journal_row = self.prepare_journal_row(&ops);
            if is_relaxed && journal_row.is_some() {
                self.schedule_sync();
            }
            self.transact(durability, &intents, |transaction| {
                if let Some(row) = &journal_row {
                    row.apply(transaction, &broker.origin)?;
                }
                for op in &mut ops {
                    // No operation inherits the urgency of the previous one.
                    transaction.set_urgency(Urgency::Ordinary)?;
                    op.write(transaction, &broker)?;
                }
                let hook = shared.commit_hook.get();
                hook.map_or(Ok(()), |hook| hook.write(transaction, &ops))
            })
        };

        if let Err(error) = &commit_result {
            self.journal.record_failure();
            self.in_doubt.extend(ops.drain(..in_doubt_count));
            let may_be_one_op = matches!(
                error.kind,
                ErrorKind::Other | ErrorKind::Full | ErrorKind::Refused
            );
            if may_be_one_op && ops.len() > 1 {
                // Bisect, so that one faulty, oversized or refused operation does not fail the rest.
                let second_half = ops.split_off(ops.len() / 2);
                self.commit(ops);
                return self.commit(second_half);
            }
            if error.kind == ErrorKind::InDoubt {
                self.in_doubt
                    .extend(ops.iter().filter_map(|op| op.in_doubt_check()));
            }
        }

        if !ops.is_empty() && !is_relaxed {
            shared.record_commit();
        }
        if commit_result.is_ok() && !intents.is_empty() {
            let rows = || {
                // Cleanup also has to delete the idempotency keys.
                let mut rows = intents.iter().map(|intent| intent.keys.len()).sum();
                for op in &ops {
                    op.for_each_batch(&mut |batch| rows += batch.items.len());
                }
                rows
            };
            self.record_growth(rows, ops.iter().map(|op| op.bytes()).sum());
        }
        if commit_result.is_ok() && ops.iter().any(|op| op.writes_acl()) {
            // SQLite silently ignores a lost or corrupt write-ahead log. Checkpoint now, so that
            // such a loss cannot undo a revocation.
            if let Err(error) = self.database.checkpoint() {
                log::warn!("cannot checkpoint the database: {error}");
            }
            if let Some(Err(error)) = self.marker.as_ref().map(Marker::set_has_acl) {
                log::warn!(
                    "cannot record in the data directory that the hub has accounts: {error}"
                );
            }
        }

        self.scrub();

        let result = commit_result.map_err(|error| health::client_error(&error));
        if let Err(error) = &result {
            for commit_status in ops.iter().filter_map(|op| op.pipeline_status()) {
                commit_status.fail(error);
            }
        }
        self.finish(ops, |_| result.clone());
    }

    /// Fails the queued [best-effort](WriteOp::is_best_effort) operations, each of whose commits would
    /// wait for a timeout of its own.
    pub(super) fn abandon_best_effort(&self, error: &Error) {
        let ops = self.shared.queue.lock().take(|op| op.is_best_effort());
        if !ops.is_empty() {
            self.finish(ops, |_| Err(health::client_error(error)));
        }
    }

    /// Sends the operations and their results to the executor.
    fn finish(
        &self,
        ops: Vec<Box<dyn WriteOp>>,
        result: impl Fn(&dyn WriteOp) -> Result<(), ProtocolError>,
    ) {
        let mut callbacks = Vec::<Callback>::with_capacity(ops.len());
        for op in ops {
            let result = result(&*op);
            callbacks.push(Box::new(move |broker, turn| {
                op.finish(result, broker, turn)
            }));
        }
        let _ = self.callbacks.send_blocking(callbacks);
    }
}

/// Returns the error of an earlier operation that the same client has pipelined.
fn earlier_failure(op: &dyn WriteOp) -> Option<ProtocolError> {
    op.pipeline_status()?.failure().cloned()
}
