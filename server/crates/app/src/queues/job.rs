//! Encodes channel messages as consumer group jobs, keyed by message ID.

use hubbub_shared::Timestamp;
use hubbub_shared::message::amendment::SOURCE_ID;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::{Headers, Item, Seq};
use hubbub_shared::names::is_dead_letter_channel;
use hubbub_store::queue::{NewJob, QueueId, envelope};
use hubbub_store::{Error, Record, Transaction};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The metadata that the hub assigns to an accepted message, stored as the [`envelope`] of its
/// jobs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Envelope {
    pub id: MessageId,
    /// The server or database that assigned `seq`.
    pub origin: String,
    /// The sequence number, which is consecutive for each channel and `origin`.
    pub seq: Seq,
    /// Publish time.
    #[serde(rename = "at_ms")]
    pub at: Timestamp,
    /// The publisher's name.
    pub from: String,
    /// Set when the job is dead-lettered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<JobFailure>,
}

/// The reason that a job was dead-lettered.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JobFailure {
    pub group: String,
    /// The group's channel or pattern, which distinguishes groups with the same name. For a route,
    /// its source.
    pub pattern: String,
    /// Why the last attempt failed.
    pub reason: String,
    pub attempts: u32,
}

/// The headers added to a dead letter. If the job already has such a header, that header is renamed
/// with [`ORIGINAL_PREFIX`].
const FAILURE_HEADERS: [&str; 5] = ["attempts", "channel", "pattern", "reason", SOURCE_ID];
const ORIGINAL_PREFIX: &str = "original-";

impl JobFailure {
    /// Returns the dead-letter headers for the job of the message `id` in `channel`.
    pub fn add_headers(
        &self,
        channel: &str,
        id: MessageId,
        job_headers: &Headers<'_>,
    ) -> Headers<'static> {
        let mut dead_letter_headers = Headers::default();
        job_headers.for_each(|name, value| {
            if is_reserved(name) {
                dead_letter_headers.append(&format!("{ORIGINAL_PREFIX}{name}"), &value);
            } else {
                dead_letter_headers.append(name, &value);
            }
        });
        let values = [
            &self.attempts.to_string(),
            channel,
            &self.pattern,
            &self.reason,
            &id.to_string(),
        ];
        for (name, value) in FAILURE_HEADERS.into_iter().zip(values) {
            dead_letter_headers.append(name, value);
        }
        dead_letter_headers
    }

    /// Returns `true` if this group has already dead-lettered the job.
    ///
    /// Each time a job is dead-lettered, its previous `channel` header gains another `original-`
    /// prefix. These headers therefore list the channels that the job has passed through, newest
    /// first. The search stops at the first channel that is not a dead-letter channel, because any
    /// older headers were set by the publisher.
    pub fn is_cycle(&self, channel: &str, job_headers: &Headers<'_>) -> bool {
        let earlier = (0..).map_while(|depth| {
            job_headers.get(&format!("{}channel", ORIGINAL_PREFIX.repeat(depth)))
        });
        let mut path = std::iter::once(Cow::from(channel))
            .chain(earlier)
            .take_while(|channel| is_dead_letter_channel(channel));
        path.any(|channel| channel.strip_prefix("$dead.") == Some(self.group.as_str()))
    }

    /// Returns the id of the message in `source` that a message in `channel` is a dead letter of,
    /// directly or through other dead letters. Ignores the headers that its publisher has set.
    pub fn source_in(source: &str, channel: &str, headers: &Headers<'_>) -> Option<MessageId> {
        let mut channel = Cow::from(channel);
        let mut prefix = String::new();
        while is_dead_letter_channel(&channel) {
            channel = headers.get(&format!("{prefix}channel"))?;
            if channel == source {
                return headers.get(&format!("{prefix}{SOURCE_ID}"))?.parse().ok();
            }
            prefix += ORIGINAL_PREFIX;
        }
        None
    }

    /// Reverses [`JobFailure::add_headers`], returning the job's original channel and headers.
    /// Returns `None` unless the job has failed in the group on `pattern`.
    pub fn remove_headers(
        dead_letter_headers: &Headers<'_>,
        pattern: &str,
    ) -> Option<(String, Headers<'static>)> {
        if dead_letter_headers.get("pattern")? != pattern {
            return None;
        }
        let mut job_headers = Headers::default();
        dead_letter_headers.for_each(|name, value| {
            if !is_reserved(name) {
                job_headers.append(name, &value);
            } else if let Some(name) = name.strip_prefix(ORIGINAL_PREFIX) {
                job_headers.append(name, &value);
            }
        });
        let channel = dead_letter_headers.get("channel")?.into_owned();
        Some((channel, job_headers))
    }
}

fn is_reserved(header: &str) -> bool {
    FAILURE_HEADERS.contains(&header.trim_start_matches(ORIGINAL_PREFIX))
}

impl Envelope {
    /// Builds the envelope of a stored message. Panics like [`Record::id`].
    pub fn new(record: &Record<'_>) -> Envelope {
        Envelope {
            id: record.id(),
            origin: record.origin.to_owned(),
            seq: record.seq,
            at: record.at,
            from: record.from.to_owned(),
            failure: None,
        }
    }

    /// Creates an envelope for a notification, which needs no origin or sequence number.
    pub fn unsequenced(id: MessageId, at: Timestamp, from: &str) -> Envelope {
        Envelope {
            id,
            origin: String::new(),
            seq: Seq::ZERO,
            at,
            from: from.to_owned(),
            failure: None,
        }
    }
}

/// An encoded message that can be enqueued for any number of groups.
pub struct GroupJob {
    key: String,
    channel: String,
    metadata: String,
    payload: Vec<u8>,
    /// See [`NewJob::due_at`].
    pub due_at: Option<Timestamp>,
}

impl GroupJob {
    /// Encodes a stored message. Panics like [`Record::id`].
    pub fn new(channel: &str, record: &Record<'_>) -> GroupJob {
        GroupJob::encode(channel, &Envelope::new(record), record.item())
    }

    /// Encodes a message with an explicit envelope.
    pub fn encode(channel: &str, envelope: &Envelope, item: Item<'_>) -> GroupJob {
        GroupJob {
            key: envelope.id.to_string(),
            channel: channel.to_owned(),
            payload: item.payload.as_bytes().into(),
            metadata: envelope::encode(envelope, item),
            due_at: None,
        }
    }

    /// Enqueues `jobs` in each of `group_queues`, skipping jobs that are already there.
    pub fn enqueue(
        transaction: &mut dyn Transaction,
        group_queues: &[QueueId],
        jobs: &[GroupJob],
    ) -> Result<(), Error> {
        let rows: Vec<_> = jobs.iter().map(GroupJob::to_row).collect();
        transaction.enqueue_for_groups(group_queues, &rows)
    }

    fn to_row(&self) -> NewJob<'_> {
        NewJob {
            key: Some(&self.key),
            owner: None,
            channel: Some(&self.channel),
            due_at: self.due_at,
            priority: 0,
            metadata: &self.metadata,
            payload: &self.payload,
        }
    }
}
