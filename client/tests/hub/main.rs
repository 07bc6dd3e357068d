//! The library and the command `hubbub` against a real hub in this process: what users can rely on, the bad days
//! included. Nothing here sleeps: it waits for what must come, within a time limit.

#![allow(clippy::unwrap_used)] // a test that unwraps what is not there fails, as it should

mod bench;
mod checked;
mod client;
mod cluster;
mod login;
mod past;
mod persistent;
mod several;
mod silent;
mod support;

use futures::{Stream, StreamExt};
use hubbub_client::{Client, Delivery, Options};
use std::future::Future;
use std::time::Duration;
use support::Hub;

const TEST_TIMEOUT: Duration = Duration::from_secs(90);
/// The answer to `hello`, for scripts.
const HELLO: &str = concat!(
    r#"{"re":0,"ok":{"client_id":"c","name":"alice","server":"odd","origin":"odd-1","version":"9","limits":{}}}"#,
    "\n"
);

/// Runs a test, which must end within the time limit.
fn run(test: impl Future<Output = ()>) {
    async_std::task::block_on(async_std::future::timeout(TEST_TIMEOUT, test)).expect("the test took too long");
}

async fn connect(hub: &Hub, name: &str) -> Client {
    Options::new(hub.addr()).name(name).connect().await.unwrap()
}

/// The next deliveries in words, such as `ops: "text"`, `gap ops 2`, `off`, `on`.
async fn next_deliveries(stream: &mut (impl Stream<Item = Delivery> + Unpin), count: usize) -> Vec<String> {
    let deliveries = stream.take(count).map(|delivery| match delivery {
        Delivery::Message(m) => format!("{}: {}", m.channel, m.data),
        Delivery::Gap(gap) => format!("gap {} {}", gap.channel, gap.missed),
        Delivery::Disconnected => "off".into(),
        Delivery::Reconnected => "on".into(),
    });
    deliveries.collect().await
}

/// Waits until it is so.
async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        async_std::task::sleep(Duration::from_millis(1)).await;
    }
}
