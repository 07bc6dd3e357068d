//! Sends notifications to services outside the hub: webhooks, mail relays, chat services and push
//! services. The module [`probe`] checks whether other services are up.
//!
//! The API is blocking. [`Sender::send`] makes one attempt and classifies its result. Queuing,
//! retries and concurrency limits are the caller's responsibility.

mod address;
mod content;
mod endpoint;
mod escape;
mod http;
mod jwt_cache;
mod keys;
mod markdown;
mod notification;
mod outcome;
pub mod probe;
mod provider;
mod proxy;
mod quota;
mod sender;
mod smtp;
mod targets;
#[cfg(test)]
mod tests;
mod tls;
mod transport;

pub use address::Network;
pub use content::{Content, Link, displayed_headers};
pub use http::{HttpOverride, http_agent, retry_after};
pub use keys::{LinkKey, VapidKey, new_signing_secret};
pub use markdown::plain_text;
pub use notification::{
    AlertDetails, Emergency, OutboundKind, OutboundMessage, answer_link, first_line,
};
pub use outcome::{SendOutcome, Verdict};
pub use provider::{Provider, Providers};
pub use proxy::OutboundProxy;
pub use quota::{QuotaReport, ServiceQuota};
pub use sender::{Context, SEND_TIMEOUT, Sender, SenderConfig, is_timeout};
pub use targets::{EMERGENCY_DURATION, PhoneStatus, TOPIC_HEADER, Target, erase_topic_headers};

/// The error for a target or a setting that cannot be used. The message gives an example of a valid
/// one, and contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

impl Invalid {
    fn new(message: impl Into<String>) -> Invalid {
        Invalid(message.into())
    }
}
