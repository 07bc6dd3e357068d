//! Work queues: consumer groups whose members acknowledge each message.

use crate::client::consumer::{ConsumerConfig, GroupMembership};
use crate::client::subscription::Subscription;
use crate::client::{Client, Start, parse_patterns};
use crate::error::Error;
use hubbub_shared::protocol::event::Message;
use serde::de::IgnoredAny;
use serde_json::json;
use std::time::Duration;

impl Client {
    /// Subscribes as a member of a consumer group with acknowledgments.
    ///
    /// The hub treats each message as a *job*, and redelivers it until a member calls
    /// [`Client::ack`] or its attempts are exhausted. A job may therefore be received more than
    /// once. The group continues to exist while it has no members.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use futures::StreamExt;
    /// use hubbub_client::{Client, ConsumerConfig, Delivery};
    /// use std::time::Duration;
    ///
    /// # async_std::task::block_on(async {
    /// # let addr = "127.0.0.1:7411";
    /// # fn resize(_: &str) -> bool { true }
    /// let client = Client::connect(addr).await?;
    /// let config = ConsumerConfig::default();
    /// let mut jobs = client.subscribe_jobs("workers", ["images.*"], config).await?;
    /// while let Some(delivery) = jobs.next().await {
    ///     let Delivery::Message(message) = delivery else { continue };
    ///     if resize(message.data.get()) {
    ///         client.ack(&message).await?;
    ///     } else {
    ///         client.nack(&message, Duration::from_secs(10)).await?;
    ///     }
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// See [`Self::subscribe_group`].
    pub async fn subscribe_jobs<P>(
        &self,
        group: &str,
        patterns: P,
        config: ConsumerConfig,
    ) -> Result<Subscription, Error>
    where
        P: IntoIterator,
        P::Item: AsRef<str>,
    {
        let membership = GroupMembership {
            group: group.to_owned(),
            config: Some(config),
        };
        self.subscribe_inner(parse_patterns(patterns)?, Some(membership), Start::Now)
            .await
    }

    /// Acknowledges that a job has been processed.
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the ack timeout has expired or the connection was lost since the
    ///   delivery. The job is then redelivered.
    /// - [`Error::BadArgument`] if the message did not come from [`Self::subscribe_jobs`].
    pub async fn ack(&self, message: &Message) -> Result<(), Error> {
        self.send_job_command("ack", message, json!({})).await
    }

    /// Returns a job to its group, for redelivery after `delay`.
    ///
    /// # Errors
    /// See [`Self::ack`].
    pub async fn nack(&self, message: &Message, delay: Duration) -> Result<(), Error> {
        let delay = format!("{}ms", delay.as_millis());
        self.send_job_command("nack", message, json!({ "delay": delay }))
            .await
    }

    /// Reports that a job is still being processed, which restarts its ack timeout.
    ///
    /// # Errors
    /// See [`Self::ack`].
    pub async fn in_progress(&self, message: &Message) -> Result<(), Error> {
        self.send_job_command("working", message, json!({})).await
    }

    async fn send_job_command(
        &self,
        op: &str,
        message: &Message,
        mut args: serde_json::Value,
    ) -> Result<(), Error> {
        let Some(delivery) = &message.delivery else {
            let reason = "message has no delivery ID: subscribe with subscribe_jobs";
            return Err(Error::BadArgument(reason.into()));
        };
        args["delivery"] = json!(delivery);
        let _: IgnoredAny = self.command(op, args).await?;
        Ok(())
    }
}
