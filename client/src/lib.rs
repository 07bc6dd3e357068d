//! An asynchronous client for the Hubbub pub/sub hub.
//!
//! A [`Client`] publishes messages, subscribes to channels, and calls or provides services.
//!
//! ```no_run
//! use futures::StreamExt;
//! use hubbub_client::{Client, Delivery};
//!
//! # async_std::task::block_on(async {
//! # let addr = "127.0.0.1:7411";
//! let client = Client::connect(addr).await?;
//! let mut builds = client.subscribe(["builds.>"]).await?;
//!
//! let published = client.publish("builds.main", "512 failed").await?;
//! assert_eq!(published.subscribers, 1);
//!
//! if let Some(Delivery::Message(message)) = builds.next().await {
//!     assert_eq!(message.channel, "builds.main");
//!     assert_eq!(message.data.get(), r#""512 failed""#); // the payload is raw JSON
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # }).unwrap();
//! ```
//!
//! # Reconnection
//!
//! A [`Client`] is a cheaply cloneable handle to one connection. If the connection is lost, the
//! client reconnects with exponential backoff and jitter ([`Backoff`]), trying both the configured
//! addresses and those advertised by the cluster. It then logs in again, reclaims its name,
//! restores its welcome text, subscriptions and services, and emits [`Event::Reconnected`] and
//! [`Delivery::Reconnected`]. If the hub rejects the login, the client emits [`Event::Rejected`]
//! and closes.
//!
//! Publishes, direct messages and requests that were in flight are resent with idempotency keys, so
//! that the hub can discard duplicates. Other in-flight commands fail with [`Error::Disconnected`].
//! New commands wait for the connection until they time out.
//!
//! # Delivery guarantees
//!
//! After a reconnect, each subscription resumes after the last message it received, even on a
//! different server. The messages that a server accepts on a channel have consecutive sequence
//! numbers, so the client detects missing messages. It fetches them from the history, as it does when
//! the hub warns of a loss between its servers, and reports only the rest as a [`Gap`].
//!
//! For at-least-once processing, use a consumer group with acknowledgments
//! ([`Client::subscribe_jobs`]).
//!
//! While the hub's database is unavailable, publishes, direct messages and idempotent commands are
//! retried until they time out. Retried messages keep their order and are stored once.
//!
//! # Runtime
//!
//! Background tasks run on async-std's global executor. The returned futures and streams can be
//! polled from any executor.

#![warn(missing_docs)]

mod client;
mod connection;
mod error;
mod events;
pub mod legacy;
mod options;
mod queue;
mod rt;
mod session;
mod transport;

pub use client::Client;
pub use client::alerts::{AlertBuilder, AlertFilter};
pub use client::consumer::ConsumerConfig;
pub use client::progress::Progress;
pub use client::publish::PublishBuilder;
pub use client::questions::NewQuestion;
pub use client::search::SearchBuilder;
pub use client::service::{IncomingRequest, Requests};
pub use client::since::Since;
pub use client::subscription::Subscription;
pub use connection::backoff::Backoff;
pub use error::Error;
pub use events::{Delivery, Event, Events, Gap};
pub use hubbub_shared::message::alert::AlertState;
pub use hubbub_shared::message::cursor::Cursor;
pub use hubbub_shared::message::id::{Hlc, MessageId, Position};
pub use hubbub_shared::message::{Headers, Seq, amendment, notification};
pub use hubbub_shared::names::direct;
pub use hubbub_shared::protocol::event::{Closing, Direct, Message, Notice};
pub use hubbub_shared::protocol::{
    conversation, delivery, feedback, oncall, people, question, reply, report,
};
pub use hubbub_shared::{Code, DenialReason, Fingerprint, ProtocolError};
pub use options::Options;

/// Compiles the examples in the reference documentation.
#[cfg(doctest)]
mod reference {
    #[doc = include_str!("../../docs/reference/rust-client.md")]
    struct RustClient;

    #[doc = include_str!("../../docs/reference/legacy-protocols.md")]
    struct LegacyProtocols;
}
