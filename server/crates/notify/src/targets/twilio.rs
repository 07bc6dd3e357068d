//! Text messages and calls, through the hub's Twilio account.
//!
//! Twilio accepts a request before it knows whether the phone can be reached. The statuses are those of
//! <https://www.twilio.com/docs/messaging/api/message-resource> and
//! <https://www.twilio.com/docs/voice/api/call-resource>.

use super::notifier::{Notifier, Parsed};
use crate::endpoint::PostUrl;
use crate::http::PostResponse;
use crate::provider::is_token;
use crate::sender::SendAttempt;
use crate::{Invalid, OutboundKind, OutboundMessage, Providers, SendOutcome, Sender, Verdict};
use hubbub_shared::encoding::escape::escape_html;
use hubbub_shared::message::notification::shorten;
use std::sync::Arc;

/// With a link, a title of this size fits into two segments, each of which is billed.
const MAX_SMS_TITLE_BYTES: usize = 140;
/// The URL of an attachment may cost one more segment.
const MAX_SMS_URL_BYTES: usize = 140;
/// How long a text message may wait in Twilio's queue, in seconds. The default is ten hours.
const VALIDITY_PERIOD_S: &str = "300";
/// The longest that a call lasts, in seconds.
const TIME_LIMIT_S: &str = "120";

pub(super) const NEEDS_BASE_URL: &str = "calls are not set up; a key press needs the server option \
                              --base-url, set to a URL that Twilio can reach";

/// How far a call or a text message has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PhoneStatus {
    /// Twilio still has it.
    Queued,
    /// The carrier has the text message, or the phone is ringing. Some carriers report nothing more.
    Sent,
    /// The phone has the text message, or the call was answered, possibly by a mailbox.
    Delivered,
    /// The phone has rung or was busy.
    Unanswered,
    /// It did not reach the phone, for this reason.
    Failed(String),
}

impl PhoneStatus {
    fn read(response: &PostResponse) -> Option<PhoneStatus> {
        let status = response.json_text("/status")?;
        Some(match status.as_str() {
            "accepted" | "scheduled" | "queued" | "sending" | "initiated" => PhoneStatus::Queued,
            "sent" | "ringing" => PhoneStatus::Sent,
            "delivered" | "read" | "in-progress" | "completed" => PhoneStatus::Delivered,
            "no-answer" | "busy" => PhoneStatus::Unanswered,
            "failed" | "undelivered" | "canceled" => {
                let mut reason = format!("Twilio reports it as {status}");
                if let Some(code) = response
                    .json_field("/error_code")
                    .and_then(|code| code.as_u64())
                {
                    reason += &format!("; see https://www.twilio.com/docs/api/errors/{code}");
                }
                PhoneStatus::Failed(reason)
            }
            _ => return None,
        })
    }
}

impl Sender {
    /// Asks for the status of the call or the text message with this [receipt](SendOutcome::receipt).
    /// Blocks like [`Sender::send`], and fails with the outcome of the request.
    pub fn phone_status(
        &self,
        providers: &Providers,
        receipt: &str,
    ) -> Result<PhoneStatus, SendOutcome> {
        let twilio = providers.api("twilio")?;
        let endpoint = twilio.endpoint.join(&format!("{receipt}.json"));
        let response = self.request(&endpoint, None, self.http.deadline())?;
        PhoneStatus::read(&response)
            .ok_or_else(|| response.explained(Verdict::Rejected, "no known status"))
    }
}

struct Phone {
    /// In the format of E.164.
    number: String,
    is_call: bool,
}

pub(super) fn parse(scheme: &str, text: &str) -> Parsed {
    Ok(Arc::new(Phone {
        number: parse_number(text)?,
        is_call: scheme == "call",
    }))
}

/// Converts an international phone number to the format of E.164, such as `+12025550142`.
pub(crate) fn parse_number(text: &str) -> Result<String, Invalid> {
    // The trunk prefix in `+44 (0)20 …` is not dialed from abroad.
    let number = text.replace("(0)", "").replace(['-', '.', '(', ')'], "");
    let Some(digits) = number.strip_prefix('+').filter(|it| !it.starts_with('0')) else {
        return Err(Invalid::new(
            "start with the country code, such as +1 202 555 0187",
        ));
    };
    if !(7..=15).contains(&digits.len()) || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Invalid::new("a phone number has 7 to 15 digits"));
    }
    Ok(number)
}

impl Notifier for Phone {
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome> {
        let settings = &attempt.sender.settings;
        let twilio = attempt.context.providers.api("twilio")?;

        let (resource, content, limit) = if self.is_call {
            let twiml = twiml(attempt.notification, settings.base_url.as_deref());
            ("Calls", ("Twiml", twiml), ("TimeLimit", TIME_LIMIT_S))
        } else {
            let body = sms_text(attempt.notification, attempt.sender.hub_url());
            let limit = ("ValidityPeriod", VALIDITY_PERIOD_S);
            ("Messages", ("Body", body), limit)
        };
        let form = [
            ("To", self.number.as_str()),
            ("From", &twilio.sender),
            (content.0, &content.1),
            limit,
        ];
        let endpoint = twilio.endpoint.join(&format!("{resource}.json"));
        let response = attempt.post_form(&endpoint, &form)?;
        if !response.status.is_success() {
            return Ok(response.service_outcome());
        }
        if let Some(PhoneStatus::Failed(reason)) = PhoneStatus::read(&response) {
            return Ok(response.explained(Verdict::Rejected, &reason));
        }
        let sid = response.json_text("/sid").filter(|sid| is_token(sid));
        Ok(SendOutcome {
            receipt: sid.map(|sid| format!("{resource}/{sid}")),
            ..response.explained(Verdict::Accepted, "")
        })
    }

    fn masked(&self) -> String {
        let scheme = if self.is_call { "call" } else { "sms" };
        format!("{scheme}:{}", self.number)
    }

    fn endpoint(&self) -> Option<&PostUrl> {
        None
    }

    fn recipient(&self) -> Option<String> {
        // All readers of the alert see this name, so it has only the last digits.
        let last_digits = &self.number[self.number.len() - 4..];
        Some(format!("phone …{last_digits}"))
    }
}

fn sms_text(notification: &OutboundMessage, hub_url: &str) -> String {
    // One character outside the GSM alphabet would halve the size of each segment.
    let mut title = shorten(&notification.title(), MAX_SMS_TITLE_BYTES)
        .replace("[…]", "...")
        .replace('…', "...");
    if let Some(file) = notification.attachment()
        && file.url.len() <= MAX_SMS_URL_BYTES
    {
        title += &format!("\nAttachment: {}", file.url);
    }
    match notification.ack_link(hub_url) {
        Some(link) => format!("{title}\n{}: {link}", notification.ack_label()),
        None => format!("{title}\n{}", notification.link(hub_url)),
    }
}

/// Returns the script of a call. Without a `base_url`, it cannot ask for a key press.
fn twiml(notification: &OutboundMessage, base_url: Option<&str>) -> String {
    let text = match &notification.kind {
        OutboundKind::Verification { code, .. } => {
            let digits: Vec<_> = code.chars().map(String::from).collect();
            format!("Your Hubbub verification code is {}", digits.join(", "))
        }
        // XML cannot represent these two characters, and a title has no control characters.
        _ => escape_html(&notification.title().replace(['\u{fffe}', '\u{ffff}'], "")),
    };
    if !notification.choices().is_empty() {
        return format!(r#"<Response><Say loop="2">{text}. Answer it in Hubbub.</Say></Response>"#);
    }
    let Some(link) = base_url.and_then(|url| notification.ack_link(url)) else {
        return format!(r#"<Response><Say loop="2">{text}.</Say></Response>"#);
    };

    let which = if notification.more > 0 {
        "them all"
    } else {
        "it"
    };
    format!(
        "<Response><Gather numDigits=\"1\" timeout=\"10\" action=\"{}/call\">\
         <Say loop=\"3\">This is Hubbub. {text}. Press 1 to acknowledge {which}.</Say></Gather>\
         <Say>The alert is not acknowledged.</Say></Response>",
        escape_html(&link)
    )
}
