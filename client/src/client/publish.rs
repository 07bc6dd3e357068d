//! Publishing with per-message options.

use crate::client::Client;
use crate::connection::line::CommandLine;
use crate::error::Error;
use hubbub_shared::names::validate_channel_name;
use hubbub_shared::protocol::reply::PublishedReply;
use serde::Serialize;
use std::collections::BTreeMap;

/// A builder for publishing one message, returned by [`Client::publish_with`].
///
/// ```no_run
/// use hubbub_client::Client;
/// use serde_json::json;
///
/// # async_std::task::block_on(async {
/// # let addr = "127.0.0.1:7411";
/// let client = Client::connect(addr).await?;
/// let message = client.publish_with("builds", json!({"number": 512, "passed": false}));
/// let published = message.header("kind", "ci").reply_to("builds.replies").send().await?;
/// println!("sequence number {} from {}", published.seq, published.origin);
///
/// // For throughput, skip the individual acknowledgments and flush once.
/// for number in 513..1000 {
///     client.publish_with("builds", json!({"number": number})).send_unacked().await?;
/// }
/// client.flush().await?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug)]
#[must_use = "the message is not published until `send` or `send_unacked` is called"]
pub struct PublishBuilder<'a> {
    client: &'a Client,
    /// The partially built command, or the first error encountered.
    line: Result<CommandLine, Error>,
    headers: BTreeMap<String, String>,
}

impl<'a> PublishBuilder<'a> {
    pub(crate) fn new(client: &'a Client, channel: &str, data: impl Serialize) -> Self {
        let line = validate_channel_name(channel)
            .map_err(Error::Rejected)
            .and_then(|channel| CommandLine::publish(channel, client.next_key(channel), data));
        PublishBuilder {
            client,
            line,
            headers: BTreeMap::new(),
        }
    }

    /// Sets a header, replacing any previous value for `key`.
    pub fn header(mut self, key: &str, value: &str) -> Self {
        self.headers.insert(key.to_owned(), value.to_owned());
        self
    }

    /// Sets the channel to which subscribers should publish their replies.
    pub fn reply_to(mut self, channel: &str) -> Self {
        self.line = self
            .line
            .and_then(|line| Ok(line.text("reply", validate_channel_name(channel)?)));
        self
    }

    /// Publishes the message and waits for the hub's acknowledgment.
    ///
    /// The reply contains the message's sequence number and the number of subscribers.
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the hub rejects the message. A `storage` error is first retried
    ///   until the command timeout. Subscribers may have received the message nevertheless, and
    ///   another call would repeat it.
    /// - [`Error::Timeout`] or [`Error::Disconnected`], in which case the message may or may not
    ///   have been published.
    pub async fn send(self) -> Result<PublishedReply, Error> {
        let (client, line) = self.finish()?;
        client.call("publish", line).await
    }

    /// Publishes the message without requesting an acknowledgment, waiting only for space in the
    /// send buffer.
    ///
    /// A rejection is reported as [`Event::Rejected`](crate::Event::Rejected) and by the next
    /// [`Client::flush`]. After a reconnect, messages that the hub may not have received are
    /// resent. With reconnection disabled, `flush` reports the possible loss instead.
    ///
    /// # Errors
    /// - [`Error::Timeout`] if there is no connection or no buffer space within the command
    ///   timeout.
    /// - [`Error::Rejected`] if the message is invalid or too large.
    pub async fn send_unacked(self) -> Result<(), Error> {
        let (client, line) = self.finish()?;
        client.send_unacked(line.finish(None)).await
    }

    fn finish(self) -> Result<(&'a Client, CommandLine), Error> {
        let mut line = self.line?;
        if !self.headers.is_empty() {
            line = line.value("headers", &self.headers)?;
        }
        Ok((self.client, line))
    }
}
