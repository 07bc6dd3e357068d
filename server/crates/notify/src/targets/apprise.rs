//! The Apprise API, a gateway to many other services.
//!
//! Its response has one status for all services of a key, and its log. See `apprise_api/api/views.py`
//! in <https://github.com/caronc/apprise-api>.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::PostUrl;
use crate::escape::{self, ZERO_WIDTH_SPACE};
use crate::http::PostResponse;
use crate::outcome::redact;
use crate::sender::SendAttempt;
use crate::{Invalid, Link, OutboundMessage, SendOutcome, Verdict};
use hubbub_shared::message::notification::URGENT_PRIORITY;
use hubbub_shared::protocol::delivery::DeliveryReason;
use serde_json::json;
use std::sync::Arc;

/// A bound on the request. Apprise applies the limit of each service itself.
const MAX_BODY_BYTES: usize = 16 << 10;

/// A success is logged at the level `info`. The level `debug` would show passwords.
const HEADERS: [(&str, &str); 3] = [
    ("content-type", "application/json"),
    ("accept", "application/json"),
    ("x-apprise-log-level", "info"),
];

struct Apprise(PostUrl);

/// A line of the gateway's log.
struct LogLine {
    level: String,
    text: String,
}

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

        let response = attempt.post(&self.0, &HEADERS, body.to_string().as_bytes())?;
        let log = LogLine::read_all(&response);
        let has_success = log.iter().any(LogLine::is_success);
        let optional_failures = log.iter().filter(|line| line.is_optional_failure()).count();
        Ok(match response.status.as_u16() {
            // Versions from 2.0.1 answer 404 instead.
            204 => response.explained(
                Verdict::Refused,
                "Apprise has no configuration for this key, and sent nothing",
            ),
            424 => self.failure(&response, &log, has_success),
            200 if optional_failures > 0 => {
                // The status shows that all other services have it.
                let service_count = log.iter().find_map(LogLine::service_count);
                let is_partial = has_success || service_count > Some(optional_failures);
                self.failure(&response, &log, is_partial)
            }
            _ => response.service_outcome(),
        })
    }

    fn masked(&self) -> String {
        format!("apprise:{}", self.0.masked())
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        Some(&self.0)
    }
}

impl Apprise {
    /// Classifies a response by which at least one service has failed. A retry goes to all of them
    /// again, so there is none if another has the notification.
    fn failure(&self, response: &PostResponse, log: &[LogLine], is_partial: bool) -> SendOutcome {
        let (verdict, summary) = if is_partial {
            (Verdict::Accepted, "only some of its services have it")
        } else {
            (
                Verdict::Retry(response.retry_after),
                "none of its services has it",
            )
        };
        let mut explanation = summary.to_owned();
        for line in log.iter().filter(|line| line.level != "INFO") {
            explanation += &format!("; {}", line.text);
        }
        SendOutcome {
            is_partial,
            ..response.explained(verdict, &redact(&explanation, self.0.secrets()))
        }
    }
}

impl LogLine {
    fn read_all(response: &PostResponse) -> Vec<LogLine> {
        let details = response.json_field("/details").unwrap_or_default();
        let rows: Vec<[String; 3]> = serde_json::from_value(details).unwrap_or_default();
        let to_line = |[level, _time, text]: [String; 3]| LogLine { level, text };
        rows.into_iter().map(to_line).collect()
    }

    /// Nearly all of Apprise's plugins use one of these wordings.
    fn is_success(&self) -> bool {
        self.level == "INFO"
            && (self.text.starts_with("Sent ") || self.text.ends_with(" sent successfully."))
    }

    /// Reads the number in `Notifying 2 service(s).`
    fn service_count(&self) -> Option<usize> {
        let (count, _) = self.text.strip_prefix("Notifying ")?.split_once(' ')?;
        count.parse().ok()
    }

    /// The failure of a service with `optional=yes` does not change the status.
    fn is_optional_failure(&self) -> bool {
        self.text.starts_with("Optional service ")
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
