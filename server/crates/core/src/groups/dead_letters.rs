//! Dead letters: consumer group jobs that have exhausted their delivery attempts.
//!
//! A failed job is handled in two transactions. The first charges it to the dead-letter quotas and
//! moves it to a staging queue. The second, on any server, publishes it to `$dead.GROUP` and
//! deletes it from that queue. A crash can therefore neither lose nor duplicate a dead letter.

use crate::context::{Result, Server};
use crate::publish::single::SingleMessage;
use crate::publish::submission::PublishFuture;
use hubbub_engine::{Envelope, JobFailure};
use hubbub_hub::groups::ConsumerGroup;
use hubbub_hub::{Principal, TurnContext};
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_READER_DEAD_LETTER_BYTES;
use hubbub_store::repository::queue::{self, Job, Lease};
use hubbub_store::repository::{envelope, groups};
use hubbub_store::{Error, Sql};
use std::collections::HashSet;

/// The quotas on a group's dead letters. Each entry is the name of a usage counter and its limit,
/// in bytes per 30 days.
#[derive(Clone, Default)]
pub(crate) struct DeadLetterQuotas(Vec<(String, u64)>);

/// The result of [`DeadLetterQuotas::stage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StageOutcome {
    /// The job is queued for publishing.
    Queued,
    /// The job exceeded a quota, and was deleted.
    Discarded,
    /// This server's lease (its time-limited claim on the job) was no longer valid, so nothing
    /// changed.
    LeaseLost,
}

impl DeadLetterQuotas {
    /// Moves a leased job to the staging queue, if it fits the quotas.
    pub(crate) fn stage(
        &self,
        sql: &mut dyn Sql,
        lease: Lease,
        failure: &JobFailure,
    ) -> std::result::Result<StageOutcome, Error> {
        let Some((metadata, bytes)) = groups::lock_job(sql, lease)? else {
            return Ok(StageOutcome::LeaseLost);
        };
        let mut fits = true;
        for (scope, limit) in &self.0 {
            fits = fits && groups::charge_dead_letter(sql, scope, bytes, *limit)?;
        }

        match envelope::update(&metadata, |envelope: &mut Envelope| {
            envelope.failure = Some(failure.clone())
        }) {
            Some(metadata) if fits => {
                groups::dead_letter(sql, lease.job, &metadata).map(|()| StageOutcome::Queued)
            }
            _ => queue::ack(sql, &[lease]).map(|_| StageOutcome::Discarded),
        }
    }
}

impl Server {
    /// Returns the owner that a group's usage is charged to, or `None` if the group has no owner or
    /// belongs to an admin.
    pub(crate) fn charged_owner(&self, group: &ConsumerGroup) -> Option<Principal> {
        group.owner().filter(|owner| {
            !self
                .access
                .is_admin(Some(&self.access.login(owner.clone())))
        })
    }

    /// Returns the quotas on a group's dead letters. Up to three apply:
    ///
    /// - If the owner cannot write to the group's channels, the group shares one small quota with
    ///   that owner's other read-only groups.
    /// - All groups of one owner share a quota of `--history-disk-bytes`, because each new group name
    ///   creates another durable channel.
    /// - Groups with the same name share a dead-letter channel. Each owner is limited to a share of
    ///   that channel's retention, so that it cannot evict the dead letters of the other owners.
    pub(crate) fn dead_letter_quotas(&self, group: &ConsumerGroup) -> DeadLetterQuotas {
        let (pattern, name) = &group.key;
        let Some(owner) = self.charged_owner(group) else {
            return DeadLetterQuotas::default();
        };

        let mut quotas = Vec::new();
        if !self.can_write(&owner, pattern) {
            quotas.push((owner.namespace(), MAX_READER_DEAD_LETTER_BYTES));
        }
        let disk_bytes = self.hub.limits.history_disk_bytes as u64;
        quotas.push((format!("{}/", owner.namespace()), disk_bytes));
        let same_name = self
            .hub
            .groups
            .all()
            .into_iter()
            .filter(|other| other.key.1 == *name);
        let owner_count = same_name
            .map(|other| other.owner())
            .collect::<HashSet<_>>()
            .len() as u64;
        let retention = self.hub.channels.retention(&format!("$dead.{name}"));
        if let Some(bytes) = retention.and_then(|retention| retention.bytes)
            && owner_count > 1
        {
            // The share is halved, because the channel can hold dead letters from two consecutive
            // quota periods.
            quotas.push((
                format!("{}/{name}", owner.namespace()),
                bytes / owner_count / 2,
            ));
        }
        DeadLetterQuotas(quotas)
    }

    /// Publishes a job from the staging queue, and deletes it in the same transaction.
    ///
    /// # Errors
    /// `internal` if the job is corrupt. Other errors are temporary.
    pub(crate) fn publish_dead_letter(
        &self,
        job: &Job,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture> {
        let (
            Ok((
                Envelope {
                    id,
                    from,
                    failure: Some(failure),
                    ..
                },
                mut message,
            )),
            Some(source),
        ) = (envelope::decode(job), &job.channel)
        else {
            return Err(ProtocolError::new(
                Code::Internal,
                "the job's database row is corrupt",
            ));
        };
        if failure.is_cycle(source, &message.headers) {
            // The message has already passed through this group's dead-letter channel. Publishing
            // it there again would create a loop.
            return Ok(self.ack_job(None, Some(job.lease)));
        }
        if self.access.is_private(source) {
            // Others may be able to read the dead letters. The channel's history has the message.
            log::warn!(channel:% = source; "discarded a dead letter of a private channel");
            return Ok(self.ack_job(None, Some(job.lease)));
        }
        message.headers = failure.add_headers(source, id, &message.headers);

        let channel = self
            .hub
            .channels
            .open(&format!("$dead.{}", failure.group), turn.now)?;
        let from = ClientName::parse(&from).unwrap_or_else(|_| ClientName::relay());
        turn.consume_budget(job.payload.len());
        turn.record_command();
        let mut dead_letter = SingleMessage::new(channel, &from, message.item());
        dead_letter.job = Some(job.lease);
        self.publish_message(dead_letter, turn)
    }
}
