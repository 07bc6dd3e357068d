//! Durable timers: jobs of the durable queue with a key and a due time, which fire on any one server.

use hubbub_shared::message::Message;
use hubbub_store::repository::envelope;
use hubbub_store::repository::queue::{Job, NewJob};
use hubbub_store::Error;
use serde::de::DeserializeOwned;
use serde::Serialize;

/// A timer that carries a message in an [`envelope`] of type `T`.
#[derive(Debug, Clone, PartialEq)]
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
    /// The envelope.
    pub value: T,
    /// The message.
    pub message: Message<'static>,
}

impl<T: Serialize + DeserializeOwned> Timer<T> {
    /// Calls `work` with the timer's job, for use inside a transaction.
    pub fn with_job<R>(&self, work: impl FnOnce(NewJob<'_>) -> R) -> R {
        work(NewJob {
            key: Some(&self.key),
            owner: self.owner.as_deref(),
            channel: self.channel.as_deref(),
            due_ms: Some(self.due_ms),
            attempts: 0,
            metadata: &envelope::encode(&self.value, self.message.item()),
            payload: self.message.payload.get().as_bytes(),
        })
    }

    /// Decodes a stored job. Fails like [`envelope::decode`].
    pub fn from_job(job: Job) -> Result<Timer<T>, Error> {
        let (value, message) = envelope::decode(&job)?;
        let message = message.into_owned();
        let Job { key, owner, channel, due_ms, .. } = job;
        Ok(Timer { key: key.unwrap_or_default(), owner, channel, due_ms, value, message })
    }
}
