//! A client for Hubbub hubs: connect, publish, subscribe, call services and offer them.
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
//!     assert_eq!(message.data.get(), r#""512 failed""#); // the payload is JSON, as it was written
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # }).unwrap();
//! ```
//!
//! A [`Client`] is a cheap handle to one connection. If the connection is lost, the library reconnects with
//! growing, jittered delays ([`Backoff`]). It tries all addresses that it knows, including those of other servers
//! that the hub sent. It then logs in and takes its name again, restores subscriptions and services, and reports that
//! ([`Event::Reconnected`], [`Delivery::Reconnected`]). It repeats nothing that may already have happened: a
//! pending command fails with [`Error::Disconnected`], and a new one waits for the connection until its timeout. It
//! does not restore welcome texts. If the hub refuses its login, it gives up ([`Event::Refused`]).
//!
//! While the hub's database is unavailable, publishes, direct messages and idempotent commands are retried until their timeout.
//! Messages to durable channels keep their order, and are stored once.
//!
//! Subscriptions go on after the last message that they got, on whichever server. Losses are always reported: every origin
//! numbers the messages of each channel, and a missing number is a [`Gap`]. A message comes twice only if its publisher
//! repeats it after its server was killed. In a group with acknowledgement ([`Client::subscribe_jobs`]), every message is
//! done at least once.
//!
//! It runs on async-std's global executor, and its streams and futures can be awaited on any.

mod addresses;
mod backoff;
mod client;
mod connection;
mod error;
mod events;
mod gaps;
mod http;
mod jobs;
mod keeper;
mod line;
mod login;
mod options;
mod outgoing;
pub mod persistent;
mod publish;
mod queue;
mod race;
mod routes;
mod rt;
mod service;
mod session;
mod since;
mod subscription;
mod terms;
mod tls;
mod websocket;

pub use backoff::Backoff;
pub use client::Client;
pub use error::Error;
pub use events::{Delivery, Event, Events, Gap};
pub use hubbub_shared::cursor::Cursor;
pub use hubbub_shared::event::{Closing, Direct, Message, Notice};
pub use hubbub_shared::message::Headers;
pub use hubbub_shared::message_id::MessageId;
pub use hubbub_shared::{notification, reply, Code, Fingerprint, ProtocolError};
pub use options::Options;
pub use publish::PublishBuilder;
pub use service::{IncomingRequest, Requests};
pub use since::Since;
pub use subscription::Subscription;
pub use terms::ConsumerConfig;
