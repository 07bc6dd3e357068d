//! Poll requests that wake ntfy's iOS app through an upstream ntfy server.
//!
//! The request contains only a hash of the channel's URL and the message's id. The app then fetches
//! the message from the hub.
//!
//! The limits are those of ntfy.sh for one address: <https://docs.ntfy.sh/publish/#limitations>.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::{PostUrl, percent_decode};
use crate::http::{PostResponse, bounded_delay};
use crate::keys::sha256_hex;
use crate::sender::SendAttempt;
use crate::{Invalid, OutboundKind, Providers, QuotaReport, SendOutcome, ServiceQuota};
use std::sync::Arc;
use std::time::Duration;
use url::Url;

const DEFAULT_UPSTREAM: &str = "https://ntfy.sh";

/// The wake-ups that an address gets in a day, unless a response says otherwise.
const DAILY_LIMIT: i64 = 250;
/// The number of them that are reserved for pages.
const DAILY_RESERVE: i64 = 100;
/// An address may make 60 requests at once, and regains one every 5 seconds. Ten are reserved for pages.
const BURST_SHARE: i64 = 50;
const BURST_WINDOW: Duration = Duration::from_secs(5 * BURST_SHARE as u64);

/// The error code for too many requests at once, which passes within seconds.
const BURST_ERROR: u32 = 42_901;
/// The delay after any other 429 response that does not specify one. ntfy.sh bans addresses that keep
/// exceeding their daily quota.
const RATE_LIMIT_DELAY: Duration = Duration::from_secs(3600);

/// The id in a test. The app finds no such message, and shows a placeholder.
const TEST_POLL_ID: &str = "hubbubtest00";

pub(super) const NEEDS_BASE_URL: &str = "ntfy-ios needs the server option --base-url, set to the URL that the \
                              app uses, such as https://hub.example.org";

/// An upstream server.
pub(super) struct NtfyIos(PostUrl);

pub(super) fn parse(_scheme: &str, text: &str) -> Parsed {
    Ok(Arc::new(parse_upstream(text)?))
}

/// Parses the URL of an upstream server. An empty text stands for ntfy.sh.
pub(super) fn parse_upstream(text: &str) -> Result<NtfyIos, Invalid> {
    let text = if text.is_empty() {
        DEFAULT_UPSTREAM
    } else {
        text
    };
    let mut upstream = PostUrl::parse(text)?;

    // A user name without a password is an access token.
    if let Ok(url) = Url::parse(text)
        && !url.username().is_empty()
        && url.password().is_none()
    {
        upstream = upstream.with_authorization("Bearer", &percent_decode(url.username()));
    }
    Ok(NtfyIos(upstream))
}

impl NtfyIos {
    /// Asks the apps that subscribe to `topic` to fetch the message with the id `poll_id`.
    pub(super) fn wake(
        &self,
        attempt: &SendAttempt<'_>,
        topic: &str,
        poll_id: &str,
    ) -> Result<SendOutcome, SendOutcome> {
        let Some(base_url) = &attempt.sender.settings.base_url else {
            return Err(SendOutcome::retry(NEEDS_BASE_URL));
        };
        let endpoint = self.0.join(&sha256_hex(&format!("{base_url}/{topic}")));
        let mut response = attempt.post(&endpoint, &[("x-poll-id", poll_id)], &[])?;
        let mut quota = quota_report(&response);
        if response.status == 429 && response.json_field("/code") != Some(BURST_ERROR.into()) {
            quota.get_or_insert(QuotaReport {
                spare: -DAILY_RESERVE,
                resets_in: *response.retry_after.get_or_insert(RATE_LIMIT_DELAY),
            });
        }
        Ok(SendOutcome {
            quota,
            ..response.outcome()
        })
    }
}

/// Reads a header such as `RateLimit: "messages";r=249;t=3600`, which ntfy sends from version 2.37.
fn quota_report(response: &PostResponse) -> Option<QuotaReport> {
    let parameter = |header: &str, prefix: &str| -> Option<u32> {
        let lines = response.headers.get_all(header).iter();
        let mut policies = lines
            .flat_map(|line| line.to_str())
            .flat_map(|line| line.split(','));
        let daily = policies.find(|policy| policy.trim().starts_with("\"messages\""))?;
        let value = daily
            .split(';')
            .find_map(|pair| pair.trim().strip_prefix(prefix))?;
        value.parse().ok()
    };
    let limit = parameter("ratelimit-policy", "q=").map_or(DAILY_LIMIT, i64::from);
    let reserve = DAILY_RESERVE.min(limit * DAILY_RESERVE / DAILY_LIMIT);
    Some(QuotaReport {
        spare: i64::from(parameter("ratelimit", "r=")?) - reserve,
        resets_in: bounded_delay(parameter("ratelimit", "t=")?.into()),
    })
}

impl Notifier for NtfyIos {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        let notification = attempt.notification;
        let poll_id = match notification.kind {
            OutboundKind::Test => Some(TEST_POLL_ID),
            _ => notification.message_id.as_deref(),
        };
        let (Some(channel), Some(poll_id)) = (&notification.channel, poll_id) else {
            return Err(SendOutcome::rejected(
                "ntfy's app can only fetch messages that are stored in a channel",
            ));
        };
        self.wake(attempt, channel, poll_id)
    }

    fn masked(&self) -> String {
        match self.0.masked() {
            upstream if upstream == DEFAULT_UPSTREAM => "ntfy-ios".to_owned(),
            upstream => format!("ntfy-ios:{upstream}"),
        }
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        Some(&self.0)
    }

    fn identity(&self) -> String {
        self.0.url().to_string()
    }

    fn quotas(&self, _providers: &Providers) -> Vec<ServiceQuota> {
        // A token may belong to a paid plan, which has a quota of its own and allows larger bursts.
        let token = self.0.authorization();
        let sender = sha256_hex(&format!("{} {token:?}", self.0.origin()));
        let mut quotas = vec![ServiceQuota {
            name: format!("ntfy day {sender}"),
            share: DAILY_LIMIT - DAILY_RESERVE,
            window: Duration::from_hours(24),
        }];
        if token.is_none() {
            quotas.push(ServiceQuota {
                name: format!("ntfy burst {sender}"),
                share: BURST_SHARE,
                window: BURST_WINDOW,
            });
        }
        quotas
    }
}
