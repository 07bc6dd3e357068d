//! Discord's webhooks.
//!
//! See <https://discord.com/developers/docs/resources/webhook#execute-webhook>, and "Invalid Request
//! Limit" in <https://discord.com/developers/docs/topics/rate-limits>.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::PostUrl;
use crate::sender::{ChatSyntax, SendAttempt};
use crate::{Link, SendOutcome, Verdict, escape};
use serde_json::{Map, json};
use std::sync::Arc;

/// Discord accepts 2,000 characters.
const MAX_CONTENT_BYTES: usize = 2000;

/// The message flag that turns off link previews, but also pictures.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

/// The error code for a deleted webhook. Discord restricts senders that use it again.
const UNKNOWN_WEBHOOK: u32 = 10_015;

const SYNTAX: ChatSyntax = ChatSyntax {
    escape: |text| escape::markdown(text, &[]),
    link: |link| escape::markdown_link(link, |text| escape::markdown(text, &[])),
};

struct Discord(PostUrl);

pub(super) fn parse(_scheme: &str, url: &str) -> Parsed {
    Ok(Arc::new(Discord(PostUrl::parse(url)?)))
}

impl Notifier for Discord {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        let body = json!({
            "content": attempt.chat_text(MAX_CONTENT_BYTES, &SYNTAX),
            // Otherwise a publisher could mention everybody.
            "allowed_mentions": { "parse": [] },
            "flags": SUPPRESS_EMBEDS,
        });
        let content = attempt.notification.content();
        let mut embed = Map::new();
        for (name, link) in [
            ("image", content.picture()),
            ("thumbnail", content.icon.as_ref()),
        ] {
            if let Some(url) = link.and_then(Link::public_url) {
                embed.insert(name.to_owned(), json!({ "url": url }));
            }
        }
        let mut pictures = Vec::new();
        if !embed.is_empty() {
            pictures = vec![("embeds", json!([embed])), ("flags", json!(0))];
        }

        // Without `wait`, Discord reports success even if it does not save the message.
        let endpoint = self.0.clone().with_query("wait", "true");
        let mut response = attempt.post_with_pictures(&endpoint, &body, pictures)?;
        if response.status.is_success() {
            // The body repeats the message.
            return Ok(response.explained(Verdict::Accepted, ""));
        }
        if response.json_field("/code") == Some(UNKNOWN_WEBHOOK.into()) {
            return Ok(response.with_verdict(Verdict::Gone));
        }
        response.read_retry_after("/retry_after");
        Ok(response.service_outcome())
    }

    fn masked(&self) -> String {
        format!("discord:{}", self.0.masked())
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        Some(&self.0)
    }
}
