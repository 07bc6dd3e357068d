//! Poll requests that wake ntfy's iOS app through an upstream ntfy server.
//!
//! The request contains only a hash of the channel's URL and the message's id. The app then fetches
//! the message from the hub.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::{PostUrl, percent_decode};
use crate::keys::sha256_hex;
use crate::sender::SendAttempt;
use crate::{Invalid, OutboundKind, SendOutcome};
use std::sync::Arc;
use std::time::Duration;
use url::Url;

const DEFAULT_UPSTREAM: &str = "https://ntfy.sh";

/// The delay after a 429 response that does not specify one. The quota of ntfy.sh is daily, and it
/// bans addresses that keep exceeding it.
const RATE_LIMIT_DELAY: Duration = Duration::from_secs(3600);

/// The id in a test. The app finds no such message, and shows a placeholder.
const TEST_POLL_ID: &str = "hubbubtest00";

pub(super) const NEEDS_BASE_URL: &str = "ntfy-ios needs the server option --base-url, set to the URL that the \
                              app uses, such as https://hub.example.org";

/// An upstream server.
pub(super) struct NtfyIos(PostUrl);

pub(super) fn parse(_scheme: &str, text: &str) -> Parsed {
    Ok(Arc::new(parse_upstream(text)?))
}

/// Parses the URL of an upstream server. An empty text stands for ntfy.sh.
pub(super) fn parse_upstream(text: &str) -> Result<NtfyIos, Invalid> {
    let text = if text.is_empty() {
        DEFAULT_UPSTREAM
    } else {
        text
    };
    let mut upstream = PostUrl::parse(text)?;

    // A user name without a password is an access token.
    if let Ok(url) = Url::parse(text)
        && !url.username().is_empty()
        && url.password().is_none()
    {
        upstream = upstream.with_authorization("Bearer", &percent_decode(url.username()));
    }
    Ok(NtfyIos(upstream))
}

impl NtfyIos {
    /// Asks the apps that subscribe to `topic` to fetch the message with the id `poll_id`.
    pub(super) fn wake(
        &self,
        attempt: &SendAttempt<'_>,
        topic: &str,
        poll_id: &str,
    ) -> Result<SendOutcome, SendOutcome> {
        let Some(base_url) = &attempt.sender.settings.base_url else {
            return Err(SendOutcome::retry(NEEDS_BASE_URL));
        };
        let endpoint = self.0.join(&sha256_hex(&format!("{base_url}/{topic}")));
        let mut response = attempt.post(&endpoint, &[("x-poll-id", poll_id)], &[])?;
        if response.status == 429 {
            response.retry_after.get_or_insert(RATE_LIMIT_DELAY);
        }
        Ok(response.outcome())
    }
}

impl Notifier for NtfyIos {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        let notification = attempt.notification;
        let poll_id = match notification.kind {
            OutboundKind::Test => Some(TEST_POLL_ID),
            _ => notification.message_id.as_deref(),
        };
        let (Some(channel), Some(poll_id)) = (&notification.channel, poll_id) else {
            return Err(SendOutcome::rejected(
                "ntfy's app can only fetch messages that are stored in a channel",
            ));
        };
        self.wake(attempt, channel, poll_id)
    }

    fn masked(&self) -> String {
        match self.0.masked() {
            upstream if upstream == DEFAULT_UPSTREAM => "ntfy-ios".to_owned(),
            upstream => format!("ntfy-ios:{upstream}"),
        }
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        Some(&self.0)
    }

    fn identity(&self) -> String {
        self.0.url().to_string()
    }
}
