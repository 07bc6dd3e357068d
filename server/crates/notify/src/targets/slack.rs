//! Incoming webhooks of Slack, and of compatible services such as Mattermost.

use super::notifier::{Notifier, Parsed};
use crate::SendOutcome;
use crate::endpoint::PostUrl;
use crate::sender::SendAttempt;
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
        let body =
            json!({ "text": escape(&attempt.chat_text(MAX_TEXT_BYTES)), "unfurl_links": false });
        Ok(attempt.post_json(&self.0, &body)?.outcome())
    }

    fn masked(&self) -> String {
        format!("slack:{}", self.0.masked())
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        Some(&self.0)
    }
}

/// Escapes Slack's control characters, with which a publisher could mention everybody. Mattermost
/// needs none for that, so a zero-width space also breaks up words such as `@channel`.
fn escape(text: &str) -> String {
    let mut text = text
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;");

    let lowercase = text.to_ascii_lowercase();
    for (index, _) in lowercase.rmatch_indices('@') {
        let name = &lowercase[index + 1..];
        if ["all", "channel", "everyone", "here"]
            .iter()
            .any(|group| name.starts_with(group))
        {
            text.insert(index + 1, '\u{200b}');
        }
    }
    text
}
