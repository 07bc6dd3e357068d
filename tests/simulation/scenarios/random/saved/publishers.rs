//! Publishers in each protocol that has acknowledgments. Each attempt goes to a random server.

use super::ledger::Ledger;
use crate::random::client::Connection;
use crate::random::{Run, mqtt, up_to};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_simulation::SECOND;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

/// How long a publisher waits for a server. Freezes may be longer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Half the time for which the hub remembers an idempotency key.
const RETRY_WINDOW_MS: u64 = 60_000;
const MAX_PIPELINED: u64 = 4;

/// A way to publish. Only those with idempotency keys retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Publisher {
    Native,
    NativeWithKey,
    Http,
    HttpWithKey,
    Mqtt,
}

impl Publisher {
    pub(super) const ALL: [Publisher; 5] = [
        Publisher::Native,
        Publisher::NativeWithKey,
        Publisher::Http,
        Publisher::HttpWithKey,
        Publisher::Mqtt,
    ];

    /// Publishes the messages of one step. Returns `None` unless all are acknowledged.
    pub(super) async fn publish(
        self,
        run: &Run,
        ledger: &Ledger,
        channel: &'static str,
        name: &str,
        step: u32,
    ) -> Option<()> {
        let count = match self {
            Publisher::Native | Publisher::NativeWithKey => fastrand::u64(1..=MAX_PIPELINED),
            Publisher::Http | Publisher::HttpWithKey | Publisher::Mqtt => 1,
        };
        let first = u64::from(step) * MAX_PIPELINED;
        let numbers = first..first + count;
        let mut batch = Batch {
            run,
            ledger,
            channel,
            has_keys: matches!(self, Publisher::NativeWithKey | Publisher::HttpWithKey),
            is_retry: false,
            pending: BTreeMap::from_iter(numbers.map(|n| (n, format!("{name}-{n}")))),
        };
        for data in batch.pending.values() {
            ledger.send(channel, data, self == Publisher::Mqtt);
        }

        let started_at = clock::timestamp();
        while clock::timestamp().ms_since(started_at).unsigned_abs() < RETRY_WINDOW_MS {
            let attempt = async {
                match self {
                    Publisher::Native | Publisher::NativeWithKey => batch.send_native().await,
                    Publisher::Http | Publisher::HttpWithKey => batch.send_http().await,
                    Publisher::Mqtt => batch.send_mqtt().await,
                }
            };
            rt::timeout_at(clock::now() + TIMEOUT, attempt).await;
            if batch.pending.is_empty() || !batch.has_keys {
                break;
            }
            rt::sleep(up_to(2 * SECOND)).await;
            batch.is_retry = true;
            log::info!("retrying {:?}", batch.pending.values());
        }
        batch.pending.is_empty().then_some(())
    }
}

/// The messages of one step. The text of a message is also its idempotency key.
struct Batch<'a> {
    run: &'a Run,
    ledger: &'a Ledger,
    channel: &'static str,
    has_keys: bool,
    is_retry: bool,
    /// The texts of the unacknowledged messages, by number.
    pending: BTreeMap<u64, String>,
}

impl Batch<'_> {
    async fn send_native(&mut self) -> Option<()> {
        let mut connection = Connection::open(self.run).await?;
        for (number, data) in &self.pending {
            let mut command =
                json!({"op": "publish", "channel": self.channel, "data": data, "id": number});
            if self.has_keys {
                command["once"] = data.as_str().into();
                command["repeat"] = self.is_retry.into();
            }
            connection.send(&command)?;
        }

        for _ in 0..self.pending.len() {
            let (number, has_succeeded) = connection.outcome().await?;
            if has_succeeded {
                self.acknowledge(number);
            }
        }
        Some(())
    }

    async fn send_http(&mut self) -> Option<()> {
        let (&number, data) = self.pending.first_key_value()?;
        let mut request = format!(
            "POST /{} HTTP/1.1\r\nHost: localhost:7411\r\nAuthorization: Bearer {}\r\n",
            self.channel, self.run.token
        );
        if self.has_keys {
            request += &format!("Idempotency-Key: {data}\r\n");
        }
        request += &format!("Content-Length: {}\r\n\r\n{data}", data.len());
        let mut pipe = self.run.connect()?;
        pipe.write_all(request.as_bytes()).ok()?;

        let mut response = Vec::new();
        while !response.contains(&b'\n') {
            pipe.receive(&mut response).await?;
        }
        let response = String::from_utf8_lossy(&response);
        assert!(!response.starts_with("HTTP/1.1 4"), "{response}");
        if response.starts_with("HTTP/1.1 200") {
            self.acknowledge(number);
        }
        Some(())
    }

    async fn send_mqtt(&mut self) -> Option<()> {
        let (&number, data) = self.pending.first_key_value()?;
        mqtt::publish(self.run, self.channel, data, /* retain */ false).await?;
        self.acknowledge(number);
        Some(())
    }

    fn acknowledge(&mut self, number: u64) {
        let data = self.pending.remove(&number).unwrap();
        self.ledger.acknowledge(self.run, &data);
    }
}
