//! HTTP errors and their JSON representation, which has the keys that ntfy clients expect.

use hubbub_shared::protocol::error::{Code, DenialReason, LOGIN_ADVICE, ProtocolError};
use schemars::JsonSchema;
use serde::Serialize;
use std::borrow::Cow;

/// The code of a database failure.
const STORAGE: u32 = 50701;

/// The body of an error response. Home Assistant's client rejects any further key.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Error")]
pub(crate) struct ErrorBody<'a> {
    /// The HTTP status followed by two digits, such as 40301, as in ntfy's API.
    code: u32,
    /// The HTTP status.
    http: u32,
    /// A human-readable explanation.
    error: &'a str,
}

/// An error that is returned to the client as an HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HttpError {
    /// The ntfy-style error code: the HTTP status followed by two digits, such as 40301.
    pub code: u32,
    /// A human-readable explanation.
    pub message: Cow<'static, str>,
    /// The value of the `Retry-After` header in seconds, if any.
    pub retry_after_s: Option<u64>,
    /// The cause of a denial, if there is one.
    pub reason: Option<DenialReason>,
}

impl HttpError {
    pub(crate) fn new(code: u32, message: impl Into<Cow<'static, str>>) -> HttpError {
        HttpError {
            code,
            message: message.into(),
            retry_after_s: None,
            reason: None,
        }
    }

    /// Creates an error with status 400, for which ntfy has no more specific code.
    pub(crate) fn bad_request(message: impl Into<Cow<'static, str>>) -> HttpError {
        HttpError::new(40000, message)
    }

    /// Returns the error for a path that nothing serves.
    pub(crate) fn not_found() -> HttpError {
        HttpError::new(40401, "page not found")
    }

    /// Returns the error for a body that cannot be parsed as JSON.
    pub(crate) fn not_json(error: serde_json::Error) -> HttpError {
        HttpError::new(40024, format!("the body is not JSON: {error}"))
    }

    /// Returns the HTTP status code.
    pub(crate) fn status(&self) -> u16 {
        match self.code {
            // Senders such as curl do not retry after 507.
            STORAGE => 503,
            code => (code / 100) as u16,
        }
    }

    /// Returns the message, unless it may quote an action's credentials for another service.
    pub(crate) fn log_message(&self) -> &str {
        match self.code {
            40018 => "the actions are invalid",
            _ => &self.message,
        }
    }

    /// Returns the body of the response.
    pub(crate) fn body(&self) -> ErrorBody<'_> {
        ErrorBody {
            code: self.code,
            http: self.status().into(),
            error: &self.message,
        }
    }

    /// Turns the status 429 into 503, because Alertmanager retries only after a 5xx status.
    pub(crate) fn retryable(mut self) -> HttpError {
        if self.status() == 429 {
            self.code = 50301;
        }
        self
    }
}

impl From<ProtocolError> for HttpError {
    fn from(error: ProtocolError) -> HttpError {
        let code = match error.code {
            Code::BadArgument | Code::BadName | Code::NotSubscribed | Code::SlowConsumer => 40000,
            Code::BadChannel => 40009,
            Code::NotUtf8 => 40011,
            Code::BadJson | Code::TooDeep => 40024,
            Code::NotAllowed => 40301,
            Code::BadCommand | Code::NoSuchClient | Code::NoSuchChannel | Code::NoSuchService => {
                40401
            }
            Code::NameTaken | Code::Ambiguous => 40901,
            Code::TooLarge => 41301,
            Code::TooMany => 42903,
            Code::RateLimited => 42901,
            Code::Internal => 50001,
            Code::NoResponders | Code::Draining => 50301,
            Code::Timeout => 50401,
            Code::Storage => STORAGE,
        };
        let retry_after_s = error.retry_ms.map(|ms| ms.div_ceil(1000));
        // A script has no login, so tell it what to send instead.
        let message = match error.message.strip_suffix(LOGIN_ADVICE) {
            Some(denial) => format!("{denial}send the header 'Authorization: Bearer TOKEN'").into(),
            None => error.message,
        };
        HttpError {
            code,
            message,
            retry_after_s,
            reason: error.reason,
        }
    }
}
