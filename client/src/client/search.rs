//! Full-text search of stored messages.

use crate::client::Client;
use crate::client::since::Since;
use crate::error::Error;
use hubbub_shared::protocol::reply::SearchReply;
use serde_json::{Value, json};

/// A builder for a search, returned by [`Client::search`].
///
/// ```no_run
/// # async_std::task::block_on(async {
/// # let client = hubbub_client::Client::connect("127.0.0.1:7411").await?;
/// let mut search = client.search("cert expired").channel("ops.>");
/// loop {
///     let page = search.fetch().await?;
///     for message in &page.messages {
///         println!("{} {}", message.at, message.data);
///     }
///     let Some(next) = page.next else { break };
///     search = search.before(next);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug, Clone)]
#[must_use = "nothing is searched until `fetch` is called"]
pub struct SearchBuilder<'a> {
    client: &'a Client,
    args: Value,
}

impl Client {
    /// Returns a builder for finding the messages that contain all words of `text`, in any case, in
    /// their text, title or file name. The search covers the channels that the client may read, and
    /// its account's direct conversations. `text` can have `"quoted phrases"` and `prefixes*`.
    pub fn search(&self, text: &str) -> SearchBuilder<'_> {
        SearchBuilder {
            client: self,
            args: json!({ "text": text }),
        }
    }
}

impl SearchBuilder<'_> {
    /// Searches only the channels that match `pattern`.
    pub fn channel(self, pattern: &str) -> Self {
        self.set("channel", pattern)
    }

    /// Finds only the messages that `name` has sent.
    pub fn from(self, name: &str) -> Self {
        self.set("from", name)
    }

    /// Finds only the messages after a message or a time.
    pub fn since(self, since: impl Into<Since>) -> Self {
        self.set("since", since.into().to_boundary())
    }

    /// Finds only the messages before a message or a time. To get the next page, pass
    /// [`SearchReply::next`].
    pub fn before(self, before: impl Into<Since>) -> Self {
        self.set("before", before.into().to_boundary())
    }

    /// Sets the maximum number of messages in a page. The hub lowers it to its own maximum.
    pub fn limit(self, limit: usize) -> Self {
        self.set("limit", limit)
    }

    /// Returns one page of matches, newest first. The hub limits its work for each page, so even an
    /// empty one can have a next.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if an argument is invalid or the database is unavailable.
    pub async fn fetch(&self) -> Result<SearchReply, Error> {
        self.client.command("search", &self.args).await
    }

    fn set(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.args[key] = value.into();
        self
    }
}
