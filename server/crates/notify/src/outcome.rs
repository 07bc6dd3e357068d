//! The result of an attempt, and the redaction of secrets from it.

use crate::endpoint::percent_decode;
use crate::notification::{single_line, truncate};
use crate::{Invalid, QuotaReport};
use hubbub_shared::protocol::error::FaultySetting;
use std::collections::BTreeSet;
use std::time::Duration;

const MAX_RESPONSE_BYTES: usize = 500;

/// The length from which a part of a secret is redacted by itself. Shorter parts, such as `api` in
/// a path, would match ordinary words.
pub(crate) const MIN_SECRET_PART_BYTES: usize = 6;

/// The interval at which a target that [refuses everything](Verdict::Refused) is tried again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(60);

const REDACTED: &str = "***";

/// The result of one attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SendOutcome {
    pub verdict: Verdict,
    /// The status and the start of the response, or the reason that there was none. It is one line
    /// of at most 500 bytes, and contains no secret.
    pub response: String,
    /// The text of a target that replaces this one, if the service reported that it has moved.
    /// It contains the target's secrets.
    pub moved_to: Option<String>,
    /// Identifies an [`Emergency`](crate::Emergency) message, or a call or a text message whose
    /// [`PhoneStatus`](crate::PhoneStatus) is not known yet.
    pub receipt: Option<String>,
    /// Whether a gateway has accepted the notification, but only some of its services have it.
    pub is_partial: bool,
    pub quota: Option<QuotaReport>,
    /// Whether the failure is a temporary outage of the service, and not specific to this recipient
    /// or message.
    pub is_outage: bool,
    /// The likely cause of a failure, if it is known.
    pub setting: Option<FaultySetting>,
}

/// The classification of an attempt, which decides whether it is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The service accepted the notification.
    Accepted,
    /// The failure may be temporary. If a delay is given, the service asked to receive no requests
    /// for that long.
    Retry(Option<Duration>),
    /// The service rejected this notification, but may accept others.
    Rejected,
    /// The service takes nothing for this target until somebody mends it. Services block senders
    /// that keep trying, so the target should be paused.
    Refused,
    /// The target no longer exists.
    Gone,
}

impl Verdict {
    /// Returns for how long the target should get no requests, if at all.
    pub fn pause(self) -> Option<Duration> {
        match self {
            Verdict::Retry(pause) => pause,
            Verdict::Refused => Some(REFUSAL_PAUSE),
            _ => None,
        }
    }
}

impl SendOutcome {
    /// Creates an outcome from a response whose secrets have already been redacted.
    pub fn new(verdict: Verdict, response: &str) -> Self {
        let response = truncate(&single_line(response), MAX_RESPONSE_BYTES).into_owned();
        Self {
            verdict,
            response,
            moved_to: None,
            receipt: None,
            is_partial: false,
            quota: None,
            setting: None,
            is_outage: matches!(verdict, Verdict::Retry(_)),
        }
    }

    /// Creates the outcome of a failure that may be temporary.
    pub(crate) fn retry(reason: &str) -> Self {
        Self::new(Verdict::Retry(None), reason)
    }

    /// Creates the outcome of a notification that cannot be sent.
    pub fn rejected(reason: &str) -> Self {
        Self::new(Verdict::Rejected, reason)
    }
}

impl From<Invalid> for SendOutcome {
    /// Returns the outcome of an attempt that lacks a setting. It is retried, because an admin can
    /// supply that.
    fn from(Invalid(reason): Invalid) -> SendOutcome {
        SendOutcome::retry(&reason)
    }
}

/// Removes `secrets` from text that another server sent, even if it has escaped them.
pub(crate) fn redact(text: &str, secrets: &[String]) -> String {
    if text.is_empty() {
        return String::new();
    }

    let secrets: BTreeSet<String> = secrets
        .iter()
        .map(|secret| unescape(secret))
        // Form encoding writes a space as a plus sign.
        .flat_map(|secret| [secret.replace(' ', "+"), secret.replace('+', " "), secret])
        .filter(|secret| !secret.is_empty())
        .collect();

    // Only the original text is searched. A member chooses the secrets of a target, and those that
    // match a replacement would make the text grow exponentially.
    let text = unescape(text);
    let mut is_secret = vec![false; text.len()];
    for secret in &secrets {
        for (start, _) in text.match_indices(secret) {
            is_secret[start..start + secret.len()].fill(true);
        }
    }

    // A truncated response can end in the middle of a secret.
    let partial = secrets
        .iter()
        .flat_map(|secret| {
            (MIN_SECRET_PART_BYTES..secret.len()).filter_map(|end| secret.get(..end))
        })
        .filter(|prefix| text.ends_with(prefix))
        .map(str::len)
        .max();
    if let Some(length) = partial {
        is_secret[text.len() - length..].fill(true);
    }

    let mut redacted = String::new();
    for (at, c) in text.char_indices() {
        if !is_secret[at] {
            redacted.push(c);
        } else if at == 0 || !is_secret[at - 1] {
            redacted.push_str(REDACTED);
        }
    }
    redacted
}

/// Reverses the escapes that URLs acquire in JSON, in HTML and within other URLs.
fn unescape(text: &str) -> String {
    let mut text = text
        .replace("\\/", "/")
        .replace("\\u0026", "&")
        .replace("&#x2F;", "/")
        .replace("&amp;", "&");
    for _ in 0..3 {
        text = percent_decode(&text);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_and_truncated_secrets_are_redacted() {
        let secrets = ["/a/b%20c&d=efgh".to_owned()];
        for echo in [
            "/a/b%20c&d=efgh",
            "/a/b+c&amp;d=efgh",
            r"\/a\/b c\u0026d=efgh",
            "%2fa%2Fb%2520c%26d%3Defgh",
            "/a/b c&d=ef",
        ] {
            assert_eq!(redact(&format!("no {echo}"), &secrets), "no ***");
        }
    }

    #[test]
    fn replacements_are_not_redacted_again() {
        let secrets = ["%252565", "%25252A", "%25252a", "**"].map(str::to_owned);
        assert_eq!(redact("für everybody", &secrets), "für ***v***rybody");
    }

    #[test]
    fn response_is_one_bounded_line() {
        let outcome = SendOutcome::new(Verdict::Rejected, &"é\r\n\x1b".repeat(500));
        assert!(outcome.response.starts_with("é é "));
        assert!(outcome.response.len() <= MAX_RESPONSE_BYTES);
    }
}
