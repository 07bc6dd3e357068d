//! Closed-loop publishing of messages that are acknowledged once stored: each client has a fixed
//! number in flight.
//!
//! Throughput therefore depends on how well the server batches its commits.

use super::{Bench, Measurement, PAYLOAD_LEN, Sample, TIMEOUT, channel_name, stamped};
use crate::peers::{DURABLE_PREFIX, DurablePublish};
use crate::report::quantile;
use anyhow::{Result, ensure};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The number of durable channels.
pub(super) const CHANNELS: usize = 100;

/// The duration of a durable or latency run relative to other runs. It must be long enough to include
/// periodic work, such as flushes, SQLite's checkpoints and the rewrites of Redis's log.
pub(super) const DURATION_FACTOR: f64 = 6.0;

/// The maximum number of messages per run, which limits disk use to about a gigabyte.
pub(super) const MAX_MESSAGES: usize = 3_000_000;

/// The number of messages that an ordinary channel keeps: the default of `--history-messages`.
const HISTORY_MESSAGES: usize = 10_000;

/// The size at which a client writes its pending publishes, so that the server need not wait until
/// a whole window has been encoded. Redis reads this much at a time.
const WRITE_BYTES: usize = 16 << 10;

/// The parameters of a scenario whose messages are acknowledged once stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Durable {
    pub clients: usize,
    /// The limit on unacknowledged messages per client.
    pub window: usize,
    /// The number of channels, which are published to round-robin.
    pub channels: usize,
    /// Whether the hub's channels are ordinary ones instead of durable ones.
    pub is_ordinary: bool,
}

/// Publishes in flight and latencies measured so far.
#[derive(Default)]
struct Progress {
    /// The send times of each client's unacknowledged messages, oldest first.
    in_flight: Vec<VecDeque<Instant>>,
    /// The acknowledgment latency of each message, in microseconds.
    latencies_us: Vec<f64>,
    /// Messages sent since the server started.
    sent: usize,
}

impl Durable {
    fn channel(&self, number: usize) -> String {
        if self.is_ordinary {
            channel_name(number)
        } else {
            format!("{DURABLE_PREFIX}{number:03}")
        }
    }
}

impl Bench<'_> {
    /// Returns the throughput, and the 99th percentile of the acknowledgment latency.
    ///
    /// The CPU time includes the work that the server defers until after the last acknowledgment.
    /// On durable channels, so does the throughput.
    pub(super) fn durable(
        mut self,
        durable_publish: &dyn DurablePublish,
        config: &Durable,
    ) -> Result<Vec<Sample>> {
        let clients = config.clients;
        let name = |n| format!("w{n:03}");
        self.connect(self.publisher_addr(), clients, clients, name, |n, out| {
            durable_publish.prepare(n, out)
        })?;
        let mut progress = Progress {
            in_flight: vec![VecDeque::new(); clients],
            ..Progress::default()
        };
        let mut create = Vec::new();
        durable_publish.create(&mut create);
        if !create.is_empty() {
            self.net.conns[0].send_all(&create)?;
            progress.in_flight[0].push_back(Instant::now());
            self.publish_for(durable_publish, config, &mut progress, Duration::ZERO)?;
        }

        let warm_up = Duration::from_secs_f64(self.seconds / 5.0);
        self.publish_for(durable_publish, config, &mut progress, warm_up)?;
        progress.latencies_us.clear();

        let factor = if config.is_ordinary {
            1.0
        } else {
            DURATION_FACTOR
        };
        let duration = Duration::from_secs_f64(self.seconds * factor);
        let measurement = Measurement::start(self.deployment)?;
        self.publish_for(durable_publish, config, &mut progress, duration)?;
        let Progress {
            mut latencies_us,
            sent,
            ..
        } = progress;
        let messages = latencies_us.len() as u64;
        let (mut elapsed, mut sample) = measurement.finish(self.deployment, messages)?;
        let deferred = self.add_deferred_work(&mut sample, messages)?;

        let mut retained = sent;
        if config.is_ordinary {
            retained = sent.min(config.channels * HISTORY_MESSAGES);
        } else {
            elapsed += deferred.as_secs_f64();
        }
        let bytes = self.deployment.first().bytes_on_disk()?;
        let min_bytes = (retained * PAYLOAD_LEN) as u64;
        ensure!(
            bytes >= min_bytes,
            "{sent} messages were acknowledged, but only {bytes} bytes are on disk"
        );
        let value = messages as f64 / elapsed;
        Ok(vec![
            Sample { value, ..sample },
            Sample::of(quantile(&mut latencies_us, 0.99)),
        ])
    }

    /// Publishes from all clients for `duration`, then waits for the remaining acknowledgments.
    fn publish_for(
        &mut self,
        durable_publish: &dyn DurablePublish,
        config: &Durable,
        progress: &mut Progress,
        duration: Duration,
    ) -> Result<()> {
        let protocol = self.protocol;
        let channels: Vec<_> = (0..config.channels).map(|n| config.channel(n)).collect();
        let mut publish = Vec::new();
        let mut unexpected = String::new();
        let start = Instant::now();
        // The clients that may have room in their window.
        let mut ready: Vec<usize> = (0..config.clients).collect();
        let mut waiting: usize = progress.in_flight.iter().map(VecDeque::len).sum();

        loop {
            let elapsed = start.elapsed();
            if elapsed < duration && progress.sent < MAX_MESSAGES {
                for client in ready.drain(..) {
                    let in_flight = &mut progress.in_flight[client];
                    while in_flight.len() < config.window {
                        let now = Instant::now();
                        publish.clear();
                        while in_flight.len() < config.window && publish.len() < WRITE_BYTES {
                            let channel = &channels[progress.sent % channels.len()];
                            let payload = stamped(client, progress.sent as u64);
                            durable_publish.store(client, channel, &payload, &mut publish);
                            in_flight.push_back(now);
                            progress.sent += 1;
                            waiting += 1;
                        }
                        self.net.conns[client].send_all(&publish)?;
                    }
                }
            } else if waiting == 0 {
                return Ok(());
            }
            ensure!(
                elapsed < duration + TIMEOUT,
                "timed out with {waiting} of {} messages unacknowledged; last unexpected input: \
                 {unexpected:?}",
                progress.sent
            );

            self.net.wait(Some(Duration::from_millis(50)))?;
            self.net
                .read_ready(&mut self.buffer, |client, conn, data| {
                    let now = Instant::now();
                    ready.push(client);
                    super::for_each_packet(protocol, conn, data, |_, packet| {
                        if !durable_publish.is_stored(packet) {
                            unexpected = String::from_utf8_lossy(packet).trim_end().to_owned();
                            return Ok(());
                        }
                        let Some(sent_at) = progress.in_flight[client].pop_front() else {
                            anyhow::bail!(
                                "unexpected acknowledgment: {:?}",
                                String::from_utf8_lossy(packet)
                            );
                        };
                        progress
                            .latencies_us
                            .push((now - sent_at).as_secs_f64() * 1e6);
                        waiting -= 1;
                        Ok(())
                    })
                })?;
        }
    }
}
