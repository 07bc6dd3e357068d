//! Discord's webhooks.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::PostUrl;
use crate::sender::SendAttempt;
use crate::{SendOutcome, escape};
use serde_json::json;
use std::sync::Arc;

/// Discord accepts 2,000 characters.
const MAX_CONTENT_BYTES: usize = 2000;

/// The message flag that turns off link previews.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

struct Discord(PostUrl);

pub(super) fn parse(_scheme: &str, url: &str) -> Parsed {
    Ok(Arc::new(Discord(PostUrl::parse(url)?)))
}

impl Notifier for Discord {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        let body = json!({
            "content": attempt.chat_text(MAX_CONTENT_BYTES, |text| escape::markdown(text, &[])),
            // Otherwise a publisher could mention everybody.
            "allowed_mentions": { "parse": [] },
            "flags": SUPPRESS_EMBEDS,
        });

        let mut response = attempt.post_json(&self.0, &body)?;
        response.read_retry_after("/retry_after");
        Ok(response.outcome())
    }

    fn masked(&self) -> String {
        format!("discord:{}", self.0.masked())
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        Some(&self.0)
    }
}
