//! Builds one message: its payload, headers and reply channel, and whether to wait for the hub's reply.

use crate::client::Client;
use crate::error::Error;
use crate::line::Line;
use hubbub_shared::names::validate_channel_name;
use hubbub_shared::reply::PublishedReply;
use serde::Serialize;
use std::collections::BTreeMap;

/// A message under construction. See [`Client::publish_with`].
///
/// ```no_run
/// use hubbub_client::Client;
/// use serde_json::json;
///
/// # async_std::task::block_on(async {
/// # let addr = "127.0.0.1:7411";
/// let client = Client::connect(addr).await?;
/// let message = client.publish_with("builds", json!({"number": 512, "passed": false}));
/// let published = message.header("kind", "ci").reply("builds.answers").send().await?;
/// println!("message {} of {}", published.seq, published.origin);
///
/// // Many messages at full speed: no answer each, one for all at the end.
/// for number in 513..1000 {
///     client.publish_with("builds", json!({"number": number})).forget().await?;
/// }
/// client.flush().await?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug)]
#[must_use = "nothing is published before send or forget"]
pub struct PublishBuilder<'a> {
    client: &'a Client,
    /// The command so far, or the first error.
    line: Result<Line, Error>,
    headers: BTreeMap<String, String>,
}

impl<'a> PublishBuilder<'a> {
    pub(crate) fn new(client: &'a Client, channel: &str, data: impl Serialize) -> Self {
        let line = validate_channel_name(channel)
            .map_err(Error::Rejected)
            .and_then(|channel| Line::publish(channel, client.next_key(channel), data));
        PublishBuilder { client, line, headers: BTreeMap::new() }
    }

    /// Adds a header. The same key replaces the earlier value.
    pub fn header(mut self, key: &str, value: &str) -> Self {
        self.headers.insert(key.to_owned(), value.to_owned());
        self
    }

    /// Names the channel for replies.
    pub fn reply_to(mut self, channel: &str) -> Self {
        self.line = self.line.and_then(|line| Ok(line.text("reply", validate_channel_name(channel)?)));
        self
    }

    /// Publishes, and waits for the hub's reply: the message's `seq`, and the number of subscribers.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the hub refuses the message; `storage` is retried until the command timeout. After [`Error::Timeout`] and [`Error::Disconnected`] it
    /// may have been published or not.
    pub async fn send(self) -> Result<PublishedReply, Error> {
        let (client, line) = self.finish()?;
        client.call("publish", line).await
    }

    /// Publishes without waiting for the hub's reply, only for room in the write buffer. A refusal arrives as
    /// [`crate::Event::Rejected`] and is returned by the next [`Client::flush`]. If the connection is lost, the next one
    /// repeats what the hub may not have. A client that does not reconnect learns from `flush` that messages may be lost.
    ///
    /// # Errors
    /// [`Error::Timeout`] if there is no connection or no room within the command timeout; [`Error::Rejected`] if
    /// the message is invalid or too long.
    pub async fn send_unacked(self) -> Result<(), Error> {
        let (client, line) = self.finish()?;
        client.send_unacked(line.finish(None)).await
    }

    fn finish(self) -> Result<(&'a Client, Line), Error> {
        let line = match self.headers.is_empty() {
            true => self.line?,
            false => self.line?.value("headers", &self.headers)?,
        };
        Ok((self.client, line))
    }
}
