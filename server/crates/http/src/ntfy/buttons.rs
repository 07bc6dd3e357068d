//! Makes buttons of the links in a webhook.

use super::json;
use hubbub_shared::message::actions::is_missing;
use hubbub_shared::message::notification::{MAX_ACTIONS, is_url, shorten};
use serde_json::{Value, json};

/// The maximum length in bytes of a link from a webhook. A longer one would crowd out the text.
pub(crate) const MAX_URL_BYTES: usize = 2048;
/// The maximum length in bytes of a webhook's buttons. With its link and tags, they must fit into
/// the 4 KiB of headers that an alert stores.
const MAX_BUTTONS_BYTES: usize = 1200;
/// The maximum length in bytes of a button's label, as in Discord.
const MAX_LABEL_BYTES: usize = 80;

/// The `view` actions for the links of a webhook.
#[derive(Debug, Default, Clone)]
pub(crate) struct Buttons(Vec<Value>);

impl Buttons {
    /// Reads the result of [`Buttons::to_header`].
    pub(crate) fn from_header(header: &str) -> Self {
        let list = json::parse(header.as_bytes()).and_then(serde_json::from_value);
        Buttons(list.unwrap_or_default())
    }

    /// Adds a button, unless one opens `url` already. Returns `false` if there is no room for it, or
    /// if `url` is not a [link](is_link).
    pub(crate) fn add(&mut self, label: &str, url: &str) -> bool {
        if self.0.iter().any(|button| button["url"] == url) {
            return true;
        }
        if !is_link(url)
            || self.0.len() == MAX_ACTIONS
            || self.to_header().len() + url.len() > MAX_BUTTONS_BYTES
        {
            return false;
        }
        let id = (self.0.len() + 1).to_string();
        let label = shorten(
            if label.is_empty() { "Open" } else { label },
            MAX_LABEL_BYTES,
        );
        self.0
            .push(json!({"id": id, "action": "view", "label": label, "url": url}));
        true
    }

    /// Returns the label of the first button, or `""` if there is none.
    pub(crate) fn first_label(&self) -> &str {
        self.0
            .first()
            .and_then(|it| it["label"].as_str())
            .unwrap_or_default()
    }

    /// Returns the value of the `actions` header, or `""` if there are no buttons.
    pub(crate) fn to_header(&self) -> String {
        if self.0.is_empty() {
            return String::new();
        }
        json!(self.0).to_string()
    }
}

/// Returns `true` for an HTTP or HTTPS URL of at most [`MAX_URL_BYTES`].
pub(crate) fn is_link(url: &str) -> bool {
    let is_web = url.starts_with("http://") || url.starts_with("https://");
    is_web && url.len() <= MAX_URL_BYTES && is_url(url) && !is_missing(url)
}
