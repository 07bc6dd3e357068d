//! Integration tests of the client library and the `hubbub` command against an in-process server.
//!
//! Tests wait for conditions under a deadline instead of sleeping for a fixed time.

#![allow(clippy::unwrap_used)]

mod bench;
mod validation;
mod client;
mod cluster;
mod login;
mod replay;
mod persistent;
mod cli_cluster;
mod timeouts;
mod support;

use futures::{Stream, StreamExt};
use hubbub_client::{Client, Delivery, Options};
use std::future::Future;
use std::time::Duration;
use support::Hub;

const TEST_TIMEOUT: Duration = Duration::from_secs(90);
/// A reply to `hello` for mock servers.
const HELLO: &str = concat!(
    r#"{"re":0,"ok":{"client_id":"c","name":"alice","server":"odd","origin":"odd-1","version":"9","limits":{}}}"#,
    "\n"
);

/// Runs an async test, panicking if it exceeds [`TEST_TIMEOUT`].
fn run(test: impl Future<Output = ()>) {
    async_std::task::block_on(async_std::future::timeout(TEST_TIMEOUT, test)).expect("the test timed out");
}

async fn connect(hub: &Hub, name: &str) -> Client {
    Options::new(hub.addr()).name(name).connect().await.unwrap()
}

/// Returns the next `count` deliveries as strings such as `ops: "text"`, `gap ops 2`, `off` and
/// `on`.
async fn next_deliveries(stream: &mut (impl Stream<Item = Delivery> + Unpin), count: usize) -> Vec<String> {
    let deliveries = stream.take(count).map(|delivery| match delivery {
        Delivery::Message(m) => format!("{}: {}", m.channel, m.data),
        Delivery::Gap(gap) => format!("gap {} {}", gap.channel, gap.missed),
        Delivery::Disconnected => "off".into(),
        Delivery::Reconnected => "on".into(),
    });
    deliveries.collect().await
}

/// Polls until `condition` returns `true`.
async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        async_std::task::sleep(Duration::from_millis(1)).await;
    }
}
