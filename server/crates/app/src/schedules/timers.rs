//! Stores scheduled messages as durable timers and enforces their quotas.
//!
//! Authorization and the publishing of due messages are the caller's responsibility.

use super::db;
use crate::context::usage::{self, StoredResource};
use hubbub_broker::Principal;
use hubbub_broker::quota::{Tenant, exceeded, memory, network};
use hubbub_shared::Timestamp;
use hubbub_shared::message::ItemBuf;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_SCHEDULED_BYTES, MAX_SCHEDULED_BYTES_PER_TENANT};
use hubbub_store::Store;
use hubbub_store::queue::consumer::Queue;
use hubbub_store::queue::{self, Job, NewJob, QueueId, envelope};
use hubbub_store::{Error, HubLock, Sql, Transaction};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of rows that one listing query scans, which takes 1–2 ms.
const PAGE_SIZE: usize = 1_000;

/// A scheduled message. It is stored as a timer: a job with a key and a due time.
#[derive(Debug, Clone, PartialEq)]
pub struct Schedule {
    /// The [`scoped_key`]. Storing a schedule replaces the one with the same key.
    pub key: String,
    /// The account or address that the schedule is charged to. For an account this is its
    /// `Principal::namespace`, and deleting the account deletes the schedule.
    pub owner: Option<String>,
    /// The channel to publish to. Deleting it deletes the schedule.
    pub channel: String,
    /// Due time by the database clock. Once a server has claimed the timer, this is the time at
    /// which that claim expires.
    pub due_at: Timestamp,
    pub value: ScheduleEnvelope,
    pub message: ItemBuf<'static>,
}

/// The metadata of a scheduled message.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ScheduleEnvelope {
    /// The schedule's ID. The message receives a new ID when it is published.
    pub id: MessageId,
    /// The key chosen by the sender, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Requested publish time. Unlike the timer's due time, it does not change when publishing is
    /// attempted or retried.
    #[serde(rename = "at_ms")]
    pub at: Timestamp,
    #[serde(rename = "created_ms")]
    pub created_at: Timestamp,
    /// The sender's display name.
    pub from: String,
    pub sender: ScheduleSender,
}

/// The identity under which a scheduled message is authorized.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ScheduleSender {
    /// An anonymous client, identified by its address. Address bans affect only this variant.
    Address(IpAddr),
    Principal(Principal),
}

impl ScheduleSender {
    /// Returns the principal whose permissions apply to the message.
    pub fn principal(&self) -> Principal {
        match self {
            Self::Address(_) => Principal::Anonymous,
            Self::Principal(principal) => principal.clone(),
        }
    }

    /// Returns the owner to which this sender's schedules are charged.
    pub fn owner(&self) -> Option<String> {
        match self {
            Self::Address(ip) => Some(format!("@{}", network(*ip))),
            Self::Principal(Principal::Anonymous) => None,
            Self::Principal(principal) => Some(principal.namespace()),
        }
    }

    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a sender serializes to JSON")
    }
}

impl Schedule {
    /// Creates a schedule. `scope` separates the sender's keys from those of other senders. If the
    /// envelope has no key, its ID serves as the key.
    pub fn new(
        scope: &str,
        channel: &str,
        envelope: ScheduleEnvelope,
        message: ItemBuf<'_>,
    ) -> Schedule {
        let key = envelope
            .key
            .clone()
            .unwrap_or_else(|| envelope.id.to_string());
        Schedule {
            key: scoped_key(scope, channel, &key),
            owner: envelope.sender.owner(),
            channel: channel.to_owned(),
            due_at: envelope.at,
            value: envelope,
            message: message.into_owned(),
        }
    }

    /// Decodes a stored job. Fails like [`envelope::decode`].
    pub fn from_job(job: Job) -> Result<Schedule, Error> {
        let (value, message) = envelope::decode(&job)?;
        Ok(Schedule {
            message: message.into_owned(),
            value,
            key: job.key.unwrap_or_default(),
            owner: job.owner,
            channel: job.channel.unwrap_or_default(),
            due_at: job.due_at,
        })
    }

    /// Writes the schedule without checking quotas, replacing any with the same key.
    pub fn write(&self, sql: &mut dyn Sql, queue: QueueId) -> Result<(), Error> {
        let id = self.value.id.to_string();
        let sender = self.value.sender.to_json();
        self.with_job(|job| db::put(sql, queue, &id, &sender, job))
    }

    fn bytes(&self) -> usize {
        self.with_job(|job| job.bytes())
    }

    /// Calls `work` with the schedule encoded as a job.
    fn with_job<R>(&self, work: impl FnOnce(NewJob<'_>) -> R) -> R {
        work(NewJob {
            key: Some(&self.key),
            owner: self.owner.as_deref(),
            channel: Some(&self.channel),
            due_at: Some(self.due_at),
            priority: 0,
            metadata: &envelope::encode(&self.value, self.message.item()),
            payload: self.message.payload.get().as_bytes(),
        })
    }
}

/// Combines a sender-chosen `key` with its scope and channel into a timer key. The parts are
/// separated by tabs, which neither a scope nor a channel can contain.
pub fn scoped_key(scope: &str, channel: &str, key: &str) -> String {
    format!("{scope}\t{channel}\t{key}")
}

/// The hub's scheduled messages. All methods fail with `storage` if the database is unavailable.
#[derive(Clone)]
pub struct Schedules {
    /// The queue that holds the schedules.
    pub timers: Queue,
    store: Arc<Store>,
}

impl Schedules {
    /// Creates a handle to the schedules in `store`.
    pub fn new(store: &Arc<Store>) -> Schedules {
        Schedules {
            timers: store.queue(db::QUEUE),
            store: store.clone(),
        }
    }

    /// Commits a schedule and returns its ID and due time. A schedule that replaces one with the
    /// same key inherits its ID.
    ///
    /// If set, `delay` overrides the due time. It is relative to the database clock, which may
    /// differ from this server's. `lock_hub` takes the hub lock, and may refuse the sender.
    ///
    /// # Errors
    ///
    /// Fails with `too-many` if the schedule exceeds the quota of `tenant` or the hub's capacity.
    pub(super) async fn put(
        &self,
        mut new_schedule: Schedule,
        delay: Option<Duration>,
        tenant: Tenant,
        lock_hub: impl Fn(&mut dyn Transaction) -> Result<&mut dyn HubLock, Error> + Send + 'static,
    ) -> Result<(MessageId, Timestamp), ProtocolError> {
        let payload = new_schedule.message.payload.get();
        if !self.store.has_capacity(payload.len()) {
            return Err(memory::exhausted_error());
        }
        let transaction = self.timers.transact(move |sql, queue| {
            let sql = lock_hub(sql)?;
            if let Some(delay) = delay {
                new_schedule.due_at = hubbub_store::now(sql)? + delay;
                new_schedule.value.at = new_schedule.due_at;
            }

            let owner = new_schedule.owner.as_deref();
            let used = usage::get(sql, StoredResource::Schedules(owner.unwrap_or_default()))?;
            let mut total_bytes = used.total;
            let mut tenant_bytes = owner.map_or(0, |_| used.own);
            if let Some(old) = queue::get(sql, queue, &new_schedule.key)?
                .and_then(|job| Schedule::from_job(job).ok())
            {
                new_schedule.value.id = old.value.id;
                total_bytes = total_bytes.saturating_sub(old.bytes());
                if old.owner == new_schedule.owner {
                    tenant_bytes = tenant_bytes.saturating_sub(old.bytes());
                }
            }
            let bytes = new_schedule.bytes();
            check_quota(bytes, tenant_bytes, total_bytes, tenant)?;

            new_schedule.write(sql, queue)?;
            Ok((new_schedule.value.id, new_schedule.due_at))
        });
        transaction.await
    }

    /// Looks up a schedule by ID.
    pub async fn by_id(
        &self,
        id: MessageId,
        tenant: Tenant,
    ) -> Result<Option<Schedule>, ProtocolError> {
        let find = move |sql: &mut dyn Sql, _| {
            db::get(sql, &id.to_string())?
                .map(Schedule::from_job)
                .transpose()
        };
        Ok(self.timers.query(tenant.id, find).await?.flatten())
    }

    /// Looks up a schedule by its [`scoped_key`].
    pub async fn by_key(
        &self,
        key: String,
        tenant: Tenant,
    ) -> Result<Option<Schedule>, ProtocolError> {
        let find = move |sql: &mut dyn Sql, queue| {
            queue::get(sql, queue, &key)?
                .map(Schedule::from_job)
                .transpose()
        };
        Ok(self.timers.query(tenant.id, find).await?.flatten())
    }

    /// Deletes a schedule. Returns `false` if it no longer exists or is already being published.
    pub async fn cancel(&self, schedule: &Schedule) -> Result<bool, ProtocolError> {
        let key = schedule.key.clone();
        self.timers
            .transact(move |sql, queue| queue::cancel_unleased(sql, queue, &key))
            .await
    }

    /// Returns a page of schedules after `cursor` whose channels pass `filter`, ordered by due
    /// time, and the next cursor if more may follow.
    ///
    /// The page may be empty. It ends with the first schedule that brings its size above
    /// `max_bytes`. `channel` is the only one that can pass the filter, if that is known.
    pub async fn page(
        &self,
        cursor: (Timestamp, i64),
        channel: Option<String>,
        filter: impl Fn(&str) -> bool + Send + 'static,
        max_bytes: usize,
        tenant: Tenant,
    ) -> Result<(Vec<Schedule>, Option<(Timestamp, i64)>), ProtocolError> {
        let scan = self.store.scan(tenant.id, move |sql| {
            let Some(queue) = queue::find(sql, db::QUEUE)? else {
                return Ok((Vec::new(), None));
            };
            let summaries = db::summaries(sql, queue, channel.as_deref(), cursor, PAGE_SIZE)?;
            let mut next = summaries.get(PAGE_SIZE - 1).map(|last| last.cursor);
            let mut ids = Vec::new();
            let mut bytes = 0;
            for summary in summaries.iter().filter(|summary| filter(&summary.channel)) {
                ids.push(summary.cursor.1);
                bytes += summary.bytes;
                if bytes > max_bytes {
                    next = Some(summary.cursor);
                    break;
                }
            }
            // A corrupt schedule must not hide the others. It is reported when it is due.
            let schedules = queue::load(sql, &ids)?
                .into_iter()
                .filter_map(|job| Schedule::from_job(job).ok())
                .collect();
            Ok((schedules, next))
        });
        scan.await
    }

    /// Returns the distinct senders of all schedules.
    pub async fn senders(&self) -> Result<Vec<ScheduleSender>, ProtocolError> {
        let read = self.store.query(Tenant::default().id, |sql| {
            Ok(db::senders(sql)?
                .iter()
                .filter_map(|json| serde_json::from_str(json).ok())
                .collect())
        });
        read.await
    }

    /// Deletes all schedules of `senders` and returns how many were deleted.
    pub async fn delete_by_senders(
        &self,
        senders: &[ScheduleSender],
    ) -> Result<u64, ProtocolError> {
        let senders: Vec<String> = senders.iter().map(ScheduleSender::to_json).collect();
        self.store
            .transact(move |sql| db::delete_by_senders(sql, &senders))
            .await
    }
}

/// Checks that a tenant may schedule another `bytes`. The tenant already uses `tenant_bytes`, and
/// the whole hub uses `total_bytes`.
fn check_quota(
    bytes: usize,
    tenant_bytes: usize,
    total_bytes: usize,
    tenant: Tenant,
) -> Result<(), ProtocolError> {
    let too_many = |message: String| Err(ProtocolError::new(Code::TooMany, message));
    if tenant_bytes + bytes > MAX_SCHEDULED_BYTES_PER_TENANT {
        return too_many(format!(
            "scheduled messages are limited to {} MiB per account or address; cancel some or wait",
            MAX_SCHEDULED_BYTES_PER_TENANT >> 20
        ));
    }
    if total_bytes + bytes > MAX_SCHEDULED_BYTES {
        return too_many(format!(
            "the hub's schedule storage is full (limit: {} MiB)",
            MAX_SCHEDULED_BYTES >> 20
        ));
    }
    if !tenant.may_hold(tenant_bytes + bytes, total_bytes, MAX_SCHEDULED_BYTES) {
        return Err(exceeded("schedules"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_broker::quota::Tier;

    #[test]
    fn anonymous_tenants_cannot_exhaust_account_quota() {
        let bytes = 1 << 20;
        let mut total = 0;
        for id in 1..100 {
            let mut tenant_bytes = 0;
            while check_quota(
                bytes,
                tenant_bytes,
                total,
                Tenant {
                    id,
                    tier: Tier::Anonymous,
                },
            )
            .is_ok()
            {
                (tenant_bytes, total) = (tenant_bytes + bytes, total + bytes);
            }
            assert!(tenant_bytes <= MAX_SCHEDULED_BYTES_PER_TENANT);
        }
        assert!(
            check_quota(
                bytes,
                0,
                total,
                Tenant {
                    id: 100,
                    tier: Tier::Account
                }
            )
            .is_ok()
        );
    }
}
