//! Pushover, through the hub's application.
//!
//! An *emergency message* rings again and again, until somebody acknowledges it in the app, it is
//! canceled by its tag, or it expires. Its *receipt* tells whether it has been acknowledged.
//!
//! See "Response Format", "Limits" and "Being Friendly" in <https://pushover.net/api>.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::PostUrl;
use crate::http::{PostResponse, encode_form};
use crate::notification::truncate;
use crate::provider::{Api, is_token};
use crate::quota::Permit;
use crate::sender::SendAttempt;
use crate::{Invalid, Link, Providers, QuotaReport, SendOutcome, Sender, ServiceQuota, Verdict};
use hubbub_shared::protocol::error::FaultySetting;
use hubbub_shared::{Timestamp, clock};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long an emergency message rings. Pushover repeats it at most 50 times.
pub const EMERGENCY_DURATION: Duration = Duration::from_secs(50 * RETRY_S);
/// The interval at which an emergency message rings, in seconds.
const RETRY_S: u64 = 60;

/// The messages that an account may send in a month, unless a response says otherwise.
const MONTHLY_LIMIT: i64 = 10_000;
const MONTH: Duration = Duration::from_hours(31 * 24);
/// One in this many messages is reserved for pages.
const RESERVE_DIVISOR: i64 = 20;

/// Pushover accepts this many characters.
const MAX_TITLE_BYTES: usize = 250;
const MAX_TEXT_BYTES: usize = 1024;
const MAX_URL_BYTES: usize = 512;
const MAX_URL_TITLE_BYTES: usize = 100;
const USER_KEY_BYTES: usize = 30;

/// The key of a user or a group.
struct Pushover(String);

pub(super) fn parse(_scheme: &str, key: &str) -> Parsed {
    if key.len() != USER_KEY_BYTES || !is_token(key) {
        return Err(Invalid::new("a user key has 30 letters and digits"));
    }
    Ok(Arc::new(Pushover(key.to_owned())))
}

impl Notifier for Pushover {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        let sender = attempt.sender;
        let pushover = attempt.context.providers.api("pushover")?;
        let notification = attempt.notification;
        let emergency = notification.alert().and_then(|it| it.emergency.as_ref());

        let title = notification.decorated_title();
        let title = truncate(&title, MAX_TITLE_BYTES);
        let links = notification.link_lines(MAX_TEXT_BYTES / 2, Link::to_text);
        let text = notification.body().fit(MAX_TEXT_BYTES - links.len()) + &links;
        let text = text.trim_start();
        let click = notification
            .click()
            .filter(|it| it.url().len() <= MAX_URL_BYTES);
        let (url_title, url) = match (notification.ack_link(sender.hub_url()), click) {
            (Some(link), _) => (notification.ack_label().to_owned(), link),
            (None, Some(click)) => (format!("Open {}", click.place()), click.url().to_owned()),
            (None, None) => (
                "Open in Hubbub".to_owned(),
                notification.link(sender.hub_url()),
            ),
        };
        let url_title = truncate(&url_title, MAX_URL_TITLE_BYTES);
        let priority = match notification.priority() {
            _ if emergency.is_some() => "2",
            ..3 => "-1",
            3 => "0",
            _ => "1",
        };
        let mut form = vec![
            ("token", pushover.sender.as_str()),
            ("user", &self.0),
            ("title", &title),
            ("message", if text.is_empty() { &title } else { text }),
            ("priority", priority),
        ];
        if url.len() <= MAX_URL_BYTES {
            form.extend([("url", url.as_str()), ("url_title", &url_title)]);
        }

        let _permit = sender.pushover_permit(attempt.deadline)?;
        let retry = RETRY_S.to_string();
        let expire = EMERGENCY_DURATION.as_secs().to_string();
        if let Some(emergency) = emergency {
            form.extend([
                ("retry", retry.as_str()),
                ("expire", &expire),
                ("tags", &emergency.tag),
            ]);
            if emergency.is_ringing {
                // If this fails, two messages ring until the tag is canceled.
                let _ = sender.cancel_until(pushover, &emergency.tag, attempt.deadline);
            }
        }

        let endpoint = pushover.endpoint.join("1/messages.json");
        let response = attempt.post_form(&endpoint.with_secret(&self.0), &form)?;
        Ok(SendOutcome {
            receipt: response.json_text("/receipt").filter(|text| is_token(text)),
            quota: quota_report(&response),
            ..classify(&response)
        })
    }

    fn masked(&self) -> String {
        format!("pushover:{}…", &self.0[..4])
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        None
    }

    fn identity(&self) -> String {
        self.0.clone()
    }

    fn recipient(&self) -> Option<String> {
        Some(self.masked())
    }

    fn quotas(&self, _providers: &Providers) -> Vec<ServiceQuota> {
        vec![ServiceQuota {
            name: "pushover".to_owned(),
            share: MONTHLY_LIMIT - MONTHLY_LIMIT / RESERVE_DIVISOR,
            window: MONTH,
        }]
    }
}

fn classify(response: &PostResponse) -> SendOutcome {
    let is_invalid =
        |field| response.status.is_client_error() && response.json_field(field).is_some();
    let info = response.json_text("/info").unwrap_or_default();
    if is_invalid("/token") {
        response.refusal(FaultySetting::Secret)
    } else if is_invalid("/user") || info.starts_with("no active devices") {
        // The latter has the status 200, although nobody gets the message.
        response.refusal(FaultySetting::To)
    } else if response.status.is_success() && response.json_field("/status") == Some(0.into()) {
        response.with_verdict(Verdict::Rejected)
    } else {
        response.service_outcome()
    }
}

fn quota_report(response: &PostResponse) -> Option<QuotaReport> {
    let number = |name| -> Option<u32> { response.headers.get(name)?.to_str().ok()?.parse().ok() };
    let limit = number("x-limit-app-limit").map_or(MONTHLY_LIMIT, i64::from);
    let resets_at = Timestamp::from_unix_ms(i64::from(number("x-limit-app-reset")?) * 1000);
    Some(QuotaReport {
        spare: i64::from(number("x-limit-app-remaining")?) - limit / RESERVE_DIVISOR,
        resets_in: resets_at.since(clock::timestamp()).min(MONTH),
    })
}

impl Sender {
    /// Asks whether the emergency message with this [receipt](SendOutcome::receipt) has been
    /// acknowledged. Blocks like [`Sender::send`], and fails with the outcome of the request.
    pub fn is_acknowledged(
        &self,
        providers: &Providers,
        receipt: &str,
    ) -> Result<bool, SendOutcome> {
        let pushover = providers.api("pushover")?;
        let endpoint = pushover
            .endpoint
            .join(&format!("1/receipts/{receipt}.json"));
        let endpoint = endpoint.with_query("token", &pushover.sender);
        let deadline = self.http.deadline();
        let _permit = self.pushover_permit(deadline)?;
        let response = self.request(&endpoint, None, deadline)?;
        Ok(response.json_field("/acknowledged") == Some(1.into()))
    }

    /// Stops the emergency messages with this [tag](crate::Emergency::tag). Blocks like
    /// [`Sender::send`], and fails with the outcome of the request.
    pub fn cancel_emergency(&self, providers: &Providers, tag: &str) -> Result<(), SendOutcome> {
        let deadline = self.http.deadline();
        let _permit = self.pushover_permit(deadline)?;
        self.cancel_until(providers.api("pushover")?, tag, deadline)
    }

    fn pushover_permit(&self, deadline: Instant) -> Result<Permit<'_>, SendOutcome> {
        let permit = self.pushover_connections.acquire(deadline);
        permit.ok_or_else(|| SendOutcome::retry("all connections to Pushover are busy"))
    }

    /// The caller must hold a [permit](Sender::pushover_permit).
    fn cancel_until(
        &self,
        pushover: &Api,
        tag: &str,
        deadline: Instant,
    ) -> Result<(), SendOutcome> {
        let path = format!("1/receipts/cancel_by_tag/{tag}.json");
        let form = encode_form(&[("token", &pushover.sender)]);
        self.request(&pushover.endpoint.join(&path), Some(&form), deadline)?;
        Ok(())
    }
}
