//! Durable timers: jobs of the durable queue with a key and a due time, which fire on any one server.

use hubbub_store::repository::queue::{Job, NewJob};
use hubbub_store::{Error, Kind};
use serde::de::DeserializeOwned;
use serde::Serialize;

/// A timer that carries a value of type `T`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Timer<T> {
    /// Identifies the timer within its [`Queue`](super::Queue). Setting a timer replaces the one with the same key.
    pub key: String,
    /// The tenant that it is charged to. Deleting an account deletes the timers owned by its `Principal::namespace`.
    pub owner: Option<String>,
    /// The channel whose deletion deletes it.
    pub channel: Option<String>,
    /// When it fires by the database clock, in milliseconds since the Unix epoch. For a timer that has fired, this is when
    /// its lease expires.
    pub due_ms: i64,
    /// Stored as JSON.
    pub value: T,
    /// Stored verbatim.
    pub payload: Vec<u8>,
}

impl<T: Serialize + DeserializeOwned> Timer<T> {
    /// Calls `work` with the timer's job, for use inside a transaction.
    pub fn with_job<R>(&self, work: impl FnOnce(NewJob<'_>) -> R) -> R {
        let metadata = serde_json::to_string(&self.value).expect("the value of a timer serializes to JSON");
        work(NewJob {
            key: Some(&self.key),
            owner: self.owner.as_deref(),
            channel: self.channel.as_deref(),
            due_ms: Some(self.due_ms),
            attempts: 0,
            metadata: &metadata,
            payload: &self.payload,
        })
    }

    /// Decodes a stored job. Fails with [`Kind::Damaged`] if it does not hold a `T`.
    pub fn from_job(job: Job) -> Result<Timer<T>, Error> {
        let value = serde_json::from_str(&job.metadata)
            .map_err(|error| Error::new(Kind::Damaged, format!("a timer is unreadable: {error}")))?;
        let Job { key, owner, channel, due_ms, payload, .. } = job;
        Ok(Timer { key: key.unwrap_or_default(), owner, channel, due_ms, value, payload })
    }
}
