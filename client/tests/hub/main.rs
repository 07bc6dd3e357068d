//! Integration tests of the client library against an in-process server.
//!
//! Tests wait for conditions under a deadline instead of sleeping for a fixed time.

#![allow(clippy::unwrap_used)]

mod client;
mod cluster;
mod login;
mod persistent;
mod replay;
mod timeouts;
mod validation;

use futures::{Stream, StreamExt};
use hubbub_client::{Client, Delivery, Options};
use hubbub_test_server::{HELLO, Hub, run};
use std::time::Duration;

async fn connect(hub: &Hub, name: &str) -> Client {
    Options::new(hub.addr()).name(name).connect().await.unwrap()
}

/// Returns the next `count` deliveries as strings, such as `ops: "text"` for a message, `gap ops 2`
/// for two missed messages, `disconnected` and `reconnected`.
async fn next_deliveries(
    stream: &mut (impl Stream<Item = Delivery> + Unpin),
    count: usize,
) -> Vec<String> {
    let deliveries = stream.take(count).map(|delivery| match delivery {
        Delivery::Message(m) => format!("{}: {}", m.channel, m.data),
        Delivery::Gap(gap) => format!("gap {} {}", gap.channel, gap.missed),
        Delivery::Disconnected => "disconnected".into(),
        Delivery::Reconnected => "reconnected".into(),
    });
    deliveries.collect().await
}

/// Polls until `condition` returns `true`.
async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        async_std::task::sleep(Duration::from_millis(1)).await;
    }
}
