//! JSON webhooks, signed according to the Standard Webhooks specification.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::PostUrl;
use crate::keys::sign_webhook;
use crate::sender::SendAttempt;
use crate::{OutboundMessage, SendOutcome, Verdict};
use hubbub_shared::clock;
use hubbub_shared::message::Headers;
use hubbub_shared::protocol::question::QuestionInfo;
use serde::Serialize;
use serde_json::value::RawValue;
use std::sync::Arc;

struct Webhook(PostUrl);

pub(super) fn parse(scheme: &str, rest: &str) -> Parsed {
    Ok(Arc::new(Webhook(PostUrl::parse(&format!(
        "{scheme}:{rest}"
    ))?)))
}

impl Notifier for Webhook {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        let notification = attempt.notification;
        let body = serde_json::to_vec(&WebhookBody::new(notification, attempt.sender.hub_url()))
            .map_err(|_| SendOutcome::rejected("the message's headers are not valid JSON"))?;

        let now = clock::timestamp().unix_ms() / 1000;
        let signature = attempt
            .context
            .signing_secret
            .and_then(|secret| sign_webhook(secret, &notification.id, now, &body))
            .ok_or_else(|| SendOutcome::rejected("the route has no valid signing secret"))?;

        let headers = [
            ("content-type", "application/json"),
            ("webhook-id", &notification.id),
            ("webhook-timestamp", &now.to_string()),
            ("webhook-signature", &signature),
        ];
        let response = attempt.post(&self.0, &headers, &body)?;
        Ok(match response.status.as_u16() {
            // A gateway answers like this while the receiver restarts, or its secret is replaced.
            401 | 403 | 404 => SendOutcome {
                is_outage: false,
                ..response.with_verdict(Verdict::Retry(None))
            },
            _ => response.outcome(),
        })
    }

    fn masked(&self) -> String {
        self.0.masked()
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        Some(&self.0)
    }
}

/// The request body.
#[derive(Serialize)]
struct WebhookBody<'a> {
    #[serde(rename = "type")]
    event_type: String,
    id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    channel: Option<&'a str>,
    from: &'a str,
    at: String,
    data: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Headers::is_none")]
    headers: &'a Headers<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    more: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    alert: Option<EventAlert<'a>>,
    url: String,
}

#[derive(Serialize)]
struct EventAlert<'a> {
    id: u64,
    key: &'a str,
    count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    question: Option<&'a QuestionInfo>,
}

impl<'a> WebhookBody<'a> {
    fn new(notification: &'a OutboundMessage, hub_url: &str) -> WebhookBody<'a> {
        let at = jiff::Timestamp::from_millisecond(notification.at.unix_ms()).unwrap_or_default();
        WebhookBody {
            event_type: match notification.alert() {
                Some(alert) => format!("alert.{}", alert.reason),
                None => notification.kind.name().to_owned(),
            },
            id: &notification.id,
            message_id: notification.message_id.as_deref(),
            channel: notification.channel.as_deref(),
            from: &notification.from,
            at: format!("{at:.3}"),
            data: notification.message.payload.get().to_json(),
            headers: &notification.message.headers,
            more: Some(notification.more).filter(|more| *more > 0),
            alert: notification.alert().map(|alert| EventAlert {
                id: alert.id,
                key: &alert.key,
                count: alert.count,
                by: alert.by.as_deref(),
                question: alert.question.as_ref(),
            }),
            url: notification.link(hub_url),
        }
    }
}
