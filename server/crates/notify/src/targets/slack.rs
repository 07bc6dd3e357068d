//! Incoming webhooks of Slack, and of compatible services such as Mattermost.
//!
//! See "Handling errors" in <https://docs.slack.dev/messaging/sending-messages-using-incoming-webhooks>.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::PostUrl;
use crate::sender::{ChatSyntax, SendAttempt};
use crate::{Link, SendOutcome, escape};
use hubbub_shared::protocol::error::FaultySetting;
use percent_encoding::utf8_percent_encode;
use serde_json::json;
use std::sync::Arc;

/// Slack recommends at most 4,000 characters.
const MAX_TEXT_BYTES: usize = 4000;

const SLACK: ChatSyntax = ChatSyntax {
    escape: escape_for_slack,
    link: link_for_slack,
};
const MATTERMOST: ChatSyntax = ChatSyntax {
    escape: escape_for_mattermost,
    link: |link| escape::markdown_link(link, escape_for_mattermost),
};

struct Slack(PostUrl);

pub(super) fn parse(_scheme: &str, url: &str) -> Parsed {
    Ok(Arc::new(Slack(PostUrl::parse(url)?)))
}

impl Notifier for Slack {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        // Mattermost and Rocket.Chat have their webhooks below `/hooks/`. They always render
        // Markdown, whose escapes Slack would show.
        let syntax = if self.0.url().path().contains("/hooks/") {
            &MATTERMOST
        } else {
            &SLACK
        };
        let body = json!({
            "text": attempt.chat_text(MAX_TEXT_BYTES, syntax),
            "mrkdwn": false,
            "unfurl_links": false,
        });
        let content = attempt.notification.content();
        let mut pictures = Vec::new();
        if let Some(url) = content.picture().and_then(Link::public_url) {
            let attachment = json!({ "fallback": "Picture", "image_url": url });
            pictures.push(("attachments", json!([attachment])));
        }
        if let Some(url) = content.icon.as_ref().and_then(Link::public_url) {
            pictures.push(("icon_url", json!(url)));
        }
        let response = attempt.post_with_pictures(&self.0, &body, pictures)?;
        // The webhook of a deactivated user gets this with the status 400.
        if response.has_body("invalid_token") {
            return Ok(response.refusal(FaultySetting::Secret));
        }
        Ok(response.service_outcome())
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

fn link_for_slack(link: &Link) -> String {
    let url = utf8_percent_encode(link.url(), escape::LINK_DELIMITERS).to_string();
    format!(
        "<{}|{}>",
        url.replace('&', "&amp;"),
        escape_for_slack(&link.caption())
    )
}

/// Escapes Markdown. Mattermost translates Slack's `<!channel>` even after a backslash.
fn escape_for_mattermost(text: &str) -> String {
    escape::markdown(&escape::mentions(text), &[('&', "&amp;"), ('<', "&lt;")])
}
