//! Durable timers: queue jobs with a key and a due time. Each fires on one server.

use hubbub_shared::message::Message;
use hubbub_store::Error;
use hubbub_store::repository::envelope;
use hubbub_store::repository::queue::{Job, NewJob};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A timer that carries a message in an [`envelope`] of type `T`.
#[derive(Debug, Clone, PartialEq)]
pub struct Timer<T> {
    /// Identifies the timer within its [`Queue`](crate::engine::Queue). Setting a timer replaces
    /// the one with the same key.
    pub key: String,
    /// The tenant charged for the timer. Deleting an account deletes the timers owned by its
    /// `Principal::namespace`.
    pub owner: Option<String>,
    /// The associated channel. Deleting the channel deletes the timer.
    pub channel: Option<String>,
    /// Due time by the database clock, in Unix milliseconds. After the timer fires, this is the
    /// expiry of its lease.
    pub due_ms: i64,
    /// The metadata stored in the envelope.
    pub value: T,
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
        let Job {
            key,
            owner,
            channel,
            due_ms,
            ..
        } = job;
        Ok(Timer {
            key: key.unwrap_or_default(),
            owner,
            channel,
            due_ms,
            value,
            message,
        })
    }
}
