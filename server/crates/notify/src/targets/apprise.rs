//! The Apprise API, a gateway to many other services.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::PostUrl;
use crate::escape::{self, ZERO_WIDTH_SPACE};
use crate::sender::SendAttempt;
use crate::{Invalid, Link, OutboundMessage, SendOutcome, Verdict};
use hubbub_shared::message::notification::URGENT_PRIORITY;
use hubbub_shared::protocol::delivery::DeliveryReason;
use serde_json::json;
use std::sync::Arc;

/// A bound on the request. Apprise applies the limit of each service itself.
const MAX_BODY_BYTES: usize = 16 << 10;

struct Apprise(PostUrl);

pub(super) fn parse(_scheme: &str, url: &str) -> Parsed {
    let endpoint = PostUrl::parse(url)?;
    if endpoint.url().path() == "/" {
        return Err(Invalid::new("the URL must include the path /notify/KEY"));
    }
    Ok(Arc::new(Apprise(endpoint)))
}

impl Notifier for Apprise {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        let notification = attempt.notification;
        let text = escape_for_chats(&notification.body().fit(MAX_BODY_BYTES));
        // The field `attach` would make the gateway request the publisher's URL.
        let links = escape_for_chats(&notification.link_lines(MAX_BODY_BYTES, Link::to_text));
        let link = notification.link(attempt.sender.hub_url());
        let body = json!({
            "title": escape_for_chats(&notification.decorated_title()),
            "body": format!("{text}{links}\n{link}").trim_start(),
            "type": notification_type(notification),
            "format": "text",
        });

        let response = attempt.post_json(&self.0, &body)?;
        Ok(match response.status.as_u16() {
            204 => response.explained(
                Verdict::Rejected,
                "Apprise has no configuration for this key, and sent nothing",
            ),
            // At least one of the configured services failed.
            424 => response.with_verdict(Verdict::Retry(response.retry_after)),
            _ => response.outcome(),
        })
    }

    fn masked(&self) -> String {
        format!("apprise:{}", self.0.masked())
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        Some(&self.0)
    }
}

/// Breaks up mentions and disguised links, which Apprise passes on to chat services even in plain
/// text. The final service is unknown, so visible escapes cannot be used.
fn escape_for_chats(text: &str) -> String {
    escape::mentions(text)
        .replace('<', &format!("<{ZERO_WIDTH_SPACE}"))
        .replace("](", &format!("]{ZERO_WIDTH_SPACE}("))
}

fn notification_type(notification: &OutboundMessage) -> &'static str {
    match notification.alert().map(|alert| alert.reason) {
        Some(DeliveryReason::Resolved) => "success",
        Some(DeliveryReason::Acked) => "info",
        Some(_) => "failure",
        None if notification.priority() >= URGENT_PRIORITY => "warning",
        None => "info",
    }
}
