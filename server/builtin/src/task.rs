//! What the functions of this crate are given, and how they read a payload. Every other file uses this one;
//! it uses none of them.

use hubbub_shared::encoding::scan::Scanner;
use hubbub_shared::encoding::{json, Payload};
use hubbub_shared::limits::Limits;
use hubbub_shared::refusal::{Code, ProtocolError};
use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

/// A request for a builtin service.
#[derive(Debug)]
pub struct Task<'a> {
    /// The request's data.
    pub payload: Payload<'a>,
    /// Some services refuse what is beyond a limit.
    pub limits: &'a Limits,
    /// Long work looks at it from time to time.
    pub cancellation: &'a CancellationFlag,
}

/// What it takes to answer a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cost {
    /// Some 20 µs at most: less than a hand-over to another thread and back.
    Inline,
    /// A few milliseconds at most.
    Short,
    /// Up to some hundred milliseconds.
    Long,
}

/// Set when nobody waits for an answer any more.
#[derive(Debug, Default)]
pub struct CancellationFlag(AtomicBool);

impl CancellationFlag {
    /// Not cancelled.
    pub const fn new() -> Self {
        CancellationFlag(AtomicBool::new(false))
    }

    /// Cancels.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether it is cancelled.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Ends work that is cancelled, with an error that nobody will see.
    pub fn check(&self) -> Result<(), ProtocolError> {
        if self.is_set() {
            return Err(ProtocolError::new(Code::Timeout, "nobody waits for the answer any more"));
        }
        Ok(())
    }
}

impl<'a> Task<'a> {
    /// A task that is never cancelled.
    pub fn new(payload: Payload<'a>, limits: &'a Limits) -> Self {
        static NEVER: CancellationFlag = CancellationFlag::new();
        Task { payload, limits, cancellation: &NEVER }
    }

    pub(crate) fn inline_up_to(&self, bytes: usize) -> Cost {
        if self.payload.len() <= bytes {
            Cost::Inline
        } else {
            Cost::Short
        }
    }

    /// The text of a payload that is one, or a JSON string.
    pub(crate) fn text(&self) -> Option<Cow<'a, str>> {
        match self.payload {
            Payload::Text(text) => Some(text.into()),
            Payload::Json(raw) => json::parse_string(raw),
            Payload::Bytes(_) => None,
        }
    }

    /// The JSON object of a payload that is one, or a text that holds one: text clients and `hubbub request`
    /// cannot send anything else.
    pub(crate) fn object(&self) -> Option<Cow<'a, str>> {
        if let Payload::Json(raw) = self.payload {
            if raw.starts_with('{') {
                return Some(raw.into());
            }
        }
        let is_object = |text: &str| {
            text.trim_start().starts_with('{') && Scanner::new(text).object(|_, _| Ok(())).is_ok()
        };
        self.text().filter(|text| is_object(text))
    }

    /// The digits of a whole number, given as JSON or as a text, without leading zeros. `expected` is the
    /// error message for anything else.
    pub(crate) fn digits(&self, usage: &'static str) -> Result<&'a str, ProtocolError> {
        let digits = match self.payload {
            Payload::Text(text) => text.trim(),
            Payload::Bytes(_) => "",
            // `hubbub request` sends a string, which has no escapes if it holds digits.
            Payload::Json(raw) => match raw.strip_prefix('"').and_then(|raw| raw.strip_suffix('"')) {
                Some(text) => text.trim(),
                None => raw,
            },
        };
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(ProtocolError::bad_argument(usage));
        }
        let significant = digits.trim_start_matches('0');
        Ok(if significant.is_empty() { "0" } else { significant })
    }
}

/// A payload as JSON on one line; a text becomes a string.
pub(crate) fn to_json(payload: Payload<'_>) -> String {
    let mut out = Vec::new();
    json::push_payload(payload, &mut out);
    String::from_utf8_lossy(&out).into_owned()
}
