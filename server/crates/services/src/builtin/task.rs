//! The input of a built-in service, and helpers for parsing its payload.

use hubbub_shared::encoding::scan::Scanner;
use hubbub_shared::encoding::{Payload, json};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::Limits;
use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

/// A request to a built-in service.
#[derive(Debug)]
pub struct Task<'a> {
    /// The request's payload.
    pub payload: Payload<'a>,
    /// The server's limits, which bound the input of some services.
    pub limits: &'a Limits,
    /// The flag that long computations check periodically.
    pub cancellation: &'a CancellationFlag,
}

/// The estimated CPU time needed to handle a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cost {
    /// At most about 20 µs. The request is handled on the calling thread, because a round trip to a
    /// worker thread would take longer.
    Inline,
    /// At most a few milliseconds.
    Short,
    /// Up to a few hundred milliseconds.
    Long,
}

/// A flag that is set when a request's response is no longer needed.
#[derive(Debug, Default)]
pub struct CancellationFlag(AtomicBool);

impl CancellationFlag {
    /// Creates an unset flag.
    pub const fn new() -> Self {
        CancellationFlag(AtomicBool::new(false))
    }

    /// Requests cancellation.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns `true` if cancellation was requested.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns an error if cancellation was requested. The error only aborts the computation and
    /// never reaches a client.
    pub fn check(&self) -> Result<(), ProtocolError> {
        if self.is_set() {
            return Err(ProtocolError::new(Code::Timeout, "request canceled"));
        }
        Ok(())
    }
}

impl<'a> Task<'a> {
    /// Creates a task that cannot be canceled.
    pub fn new(payload: Payload<'a>, limits: &'a Limits) -> Self {
        static NEVER: CancellationFlag = CancellationFlag::new();
        Task {
            payload,
            limits,
            cancellation: &NEVER,
        }
    }

    /// Returns [`Cost::Inline`] for a payload of at most `max_inline_len` bytes, and
    /// [`Cost::Short`] otherwise.
    pub(crate) fn cost_by_size(&self, max_inline_len: usize) -> Cost {
        if self.payload.len() <= max_inline_len {
            Cost::Inline
        } else {
            Cost::Short
        }
    }

    /// Returns the payload as a string, if it is text or a JSON string.
    pub(crate) fn text(&self) -> Option<Cow<'a, str>> {
        match self.payload {
            Payload::Text(text) => Some(text.into()),
            Payload::Json(raw) => json::parse_string(raw),
            Payload::Bytes(_) => None,
        }
    }

    /// Returns the payload as a raw JSON object. Also accepts a string that contains an object,
    /// because text clients and `hubbub request` can send only strings.
    pub(crate) fn object(&self) -> Option<Cow<'a, str>> {
        if let Payload::Json(raw) = self.payload
            && raw.starts_with('{')
        {
            return Some(raw.into());
        }
        let is_object = |text: &str| {
            text.trim_start().starts_with('{') && Scanner::new(text).object(|_, _| {}).is_ok()
        };
        self.text().filter(|text| is_object(text))
    }

    /// Returns the digits of a non-negative integer given as JSON or text, without leading zeros.
    /// Any other payload fails with `usage` as the message.
    pub(crate) fn digits(&self, usage: &'static str) -> Result<&'a str, ProtocolError> {
        let digits = match self.payload {
            Payload::Text(text) => text.trim(),
            Payload::Bytes(_) => "",
            // `hubbub request` sends a JSON string. Digits need no unescaping.
            Payload::Json(raw) => match raw.strip_prefix('"').and_then(|raw| raw.strip_suffix('"'))
            {
                Some(text) => text.trim(),
                None => raw,
            },
        };
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(ProtocolError::bad_argument(usage));
        }
        let significant = digits.trim_start_matches('0');
        Ok(if significant.is_empty() {
            "0"
        } else {
            significant
        })
    }
}

/// Encodes a payload as single-line JSON. Text becomes a JSON string.
pub(crate) fn to_json(payload: Payload<'_>) -> String {
    let mut out = Vec::new();
    json::push_payload(payload, &mut out);
    String::from_utf8_lossy_owned(out)
}
