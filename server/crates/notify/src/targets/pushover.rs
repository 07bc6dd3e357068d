//! Pushover, through the hub's application.
//!
//! An *emergency message* rings again and again, until somebody acknowledges it in the app, it is
//! canceled by its tag, or it expires. Its *receipt* tells whether it has been acknowledged.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::PostUrl;
use crate::http::{FORM_HEADER, PostRequest, PostResponse, encode_form};
use crate::notification::truncate;
use crate::provider::{Api, is_token};
use crate::sender::SendAttempt;
use crate::{Invalid, Link, Network, Providers, SendOutcome, Sender};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long an emergency message rings. Pushover repeats it at most 50 times.
pub const EMERGENCY_DURATION: Duration = Duration::from_secs(50 * RETRY_S);
/// The interval at which an emergency message rings, in seconds.
const RETRY_S: u64 = 60;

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
            (Some(link), _) => ("Acknowledge".to_owned(), link),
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
        let receipt = response.json_field("/receipt");
        let receipt = receipt.as_ref().and_then(|value| value.as_str());
        Ok(SendOutcome {
            receipt: receipt.filter(|it| is_token(it)).map(str::to_owned),
            ..response.outcome()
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
        let response = self.request(&endpoint, None, self.http.deadline())?;
        Ok(response.json_field("/acknowledged") == Some(1.into()))
    }

    /// Stops the emergency messages with this [tag](crate::Emergency::tag). Blocks like
    /// [`Sender::send`], and fails with the outcome of the request.
    pub fn cancel_emergency(&self, providers: &Providers, tag: &str) -> Result<(), SendOutcome> {
        self.cancel_until(providers.api("pushover")?, tag, self.http.deadline())
    }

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

    /// Posts a form, or sends a GET request if there is none. Fails unless the service accepts it.
    fn request(
        &self,
        endpoint: &PostUrl,
        form: Option<&str>,
        deadline: Instant,
    ) -> Result<PostResponse, SendOutcome> {
        self.check_may_send()?;
        let response = self.http.post(&PostRequest {
            endpoint,
            headers: &[FORM_HEADER],
            body: form.map(str::as_bytes),
            network: Network::Any,
            hops: 1,
            deadline,
        })?;
        if response.status.is_success() {
            Ok(response)
        } else {
            Err(response.outcome())
        }
    }
}
