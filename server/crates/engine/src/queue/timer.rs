//! Durable timers: queue jobs with a key and a due time. Each fires on one server.

use hubbub_shared::message::ItemBuf;
use hubbub_store::Error;
use hubbub_store::repository::envelope;
use hubbub_store::repository::queue::{Job, NewJob};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A timer that carries a message and metadata of type `T`. Both are stored in the job's
/// [`envelope`].
#[derive(Debug, Clone, PartialEq)]
pub struct Timer<T> {
    /// Identifies the timer within its [`Queue`](crate::Queue). Setting a timer replaces
    /// the one with the same key.
    pub key: String,
    /// The account or address that the timer is charged to. For an account this is its
    /// `Principal::namespace`, and deleting the account deletes the timer.
    pub owner: Option<String>,
    /// The associated channel. Deleting the channel deletes the timer.
    pub channel: Option<String>,
    /// Due time by the database clock, in Unix milliseconds. Once a server has claimed the timer,
    /// this is the time at which that claim expires.
    pub due_ms: i64,
    /// The metadata stored in the envelope.
    pub value: T,
    pub message: ItemBuf<'static>,
}

impl<T: Serialize + DeserializeOwned> Timer<T> {
    /// Calls `work` with the timer encoded as a queue job, for use inside a transaction.
    pub fn with_job<R>(&self, work: impl FnOnce(NewJob<'_>) -> R) -> R {
        work(NewJob {
            key: Some(&self.key),
            owner: self.owner.as_deref(),
            channel: self.channel.as_deref(),
            due_ms: Some(self.due_ms),
            priority: 0,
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
