//! Encodes channel messages as the jobs of consumer groups. A job's key is the id of its message.

use hubbub_shared::encoding::{Payload, PayloadKind};
use hubbub_shared::message_id::MessageId;
use hubbub_store::repository::queue::{Job, NewJob, QueueId};
use hubbub_store::{Error, Record, Transaction};
use serde::{Deserialize, Serialize};

/// The metadata of a job: its message without the channel and the payload.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Envelope {
    /// The id of the message.
    pub id: MessageId,
    /// The origin that numbered it.
    pub origin: String,
    /// Its sequence number.
    pub seq: u64,
    /// When it was published, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// The name of its publisher.
    pub from: String,
    /// How to read the payload.
    pub kind: PayloadKind,
    /// Its headers, as a JSON object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headers: Option<String>,
    /// The channel to reply to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply: Option<String>,
    /// Set once the job is out of attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
}

/// The cause of a dead letter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Failure {
    /// The name of the group.
    pub group: String,
    /// Why the last attempt failed.
    pub reason: String,
    /// The number of attempts.
    pub attempts: u32,
}

impl Envelope {
    /// Decodes a job into its envelope, channel and payload. Returns `None` if the row is damaged.
    pub fn decode(job: &Job) -> Option<(Envelope, &str, Payload<'_>)> {
        let envelope: Envelope = serde_json::from_str(&job.metadata).ok()?;
        let payload = Payload::new(envelope.kind, &job.payload)?;
        Some((envelope, job.channel.as_deref()?, payload))
    }

    /// Encodes it as the metadata of a job.
    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("an envelope serializes to JSON")
    }
}

/// A message that is ready to be enqueued for any number of groups.
pub struct GroupJob {
    key: String,
    channel: String,
    metadata: String,
    payload: Vec<u8>,
    /// See [`NewJob::due_ms`].
    pub due_ms: Option<i64>,
    /// See [`NewJob::attempts`].
    pub attempts: u32,
}

impl GroupJob {
    /// Encodes a message. `server` completes its id, unless the record names another server.
    pub fn new(channel: &str, record: &Record<'_>, server: u16) -> GroupJob {
        let envelope = Envelope {
            id: MessageId { place: record.place, server: record.server.unwrap_or(server) },
            origin: record.origin.to_owned(),
            seq: record.seq,
            at_ms: record.at_ms,
            from: record.from.to_owned(),
            kind: record.payload.kind(),
            headers: record.headers.map(str::to_owned),
            reply: record.reply.map(str::to_owned),
            failure: None,
        };
        GroupJob {
            key: envelope.id.to_string(),
            channel: channel.to_owned(),
            metadata: envelope.encode(),
            payload: record.payload.as_bytes().into(),
            due_ms: None,
            attempts: 0,
        }
    }

    /// Enqueues the jobs for each of the groups, except for those that a group still has.
    pub fn enqueue(
        transaction: &mut dyn Transaction,
        groups: &[QueueId],
        jobs: &[GroupJob],
    ) -> Result<(), Error> {
        transaction.enqueue_for_groups(groups, &jobs.iter().map(GroupJob::row).collect::<Vec<_>>())
    }

    fn row(&self) -> NewJob<'_> {
        NewJob {
            key: Some(&self.key),
            owner: None,
            channel: Some(&self.channel),
            due_ms: self.due_ms,
            attempts: self.attempts,
            metadata: &self.metadata,
            payload: &self.payload,
        }
    }
}
