//! Incoming webhooks of Slack, and of compatible services such as Mattermost.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::PostUrl;
use crate::sender::SendAttempt;
use crate::{SendOutcome, escape};
use serde_json::json;
use std::sync::Arc;

/// Slack recommends at most 4,000 characters.
const MAX_TEXT_BYTES: usize = 4000;

struct Slack(PostUrl);

pub(super) fn parse(_scheme: &str, url: &str) -> Parsed {
    Ok(Arc::new(Slack(PostUrl::parse(url)?)))
}

impl Notifier for Slack {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        // Mattermost and Rocket.Chat have their webhooks below `/hooks/`. They always render
        // Markdown, whose escapes Slack would show.
        let escape = if self.0.url().path().contains("/hooks/") {
            escape_for_mattermost
        } else {
            escape_for_slack
        };
        let body = json!({
            "text": attempt.chat_text(MAX_TEXT_BYTES, escape),
            "mrkdwn": false,
            "unfurl_links": false,
        });
        Ok(attempt.post_json(&self.0, &body)?.outcome())
    }

    fn masked(&self) -> String {
        format!("slack:{}", self.0.masked())
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        Some(&self.0)
    }
}

/// Escapes Slack's control characters, which start mentions and links even without `mrkdwn`.
fn escape_for_slack(text: &str) -> String {
    escape::mentions(text)
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

/// Escapes Markdown. Mattermost translates Slack's `<!channel>` even after a backslash.
fn escape_for_mattermost(text: &str) -> String {
    escape::markdown(&escape::mentions(text), &[('&', "&amp;"), ('<', "&lt;")])
}
