//! Closed-loop durable publishing: each client waits for its acknowledgment before the next
//! publish.
//!
//! Throughput therefore depends on how well the server batches its commits.

use super::{Bench, Measurement, PAYLOAD_LEN, Sample, TIMEOUT, stamped};
use crate::count::write_stamp;
use crate::peers::{DURABLE_PREFIX, DurablePublish};
use crate::report::quantile;
use crate::server;
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

/// The number of channels, which are published to round-robin.
pub(super) const CHANNELS: usize = 100;

/// The duration of a durable or latency run relative to other runs. It must be long enough to include
/// periodic work, such as flushes, SQLite's checkpoints and the rewrites of Redis's log.
pub(super) const DURATION_FACTOR: f64 = 6.0;

/// The maximum number of messages per run, which limits disk use to about a gigabyte.
pub(super) const MAX_MESSAGES: usize = 3_000_000;

/// How long a server must be idle before its deferred work counts as done. The hub pauses its
/// background work, such as search indexing, for up to 5 s.
const MIN_IDLE: Duration = Duration::from_secs(6);

/// Publishes in flight and latencies measured so far.
#[derive(Default)]
struct Progress {
    /// The send time of each client's unacknowledged message.
    in_flight: Vec<Option<Instant>>,
    /// The acknowledgment latency of each message, in microseconds.
    latencies_us: Vec<f64>,
    /// Messages sent since the server started.
    sent: usize,
}

impl Bench<'_> {
    /// Returns the throughput, and the 99th percentile of the acknowledgment latency.
    ///
    /// The throughput and the CPU time include the work that the server defers until after the last
    /// acknowledgment.
    pub(super) fn durable(
        mut self,
        durable_publish: &dyn DurablePublish,
        clients: usize,
    ) -> Result<Vec<Sample>> {
        server::require_disk()?;

        let name = |n| format!("w{n:03}");
        self.connect(self.publisher_addr(), clients, clients, name, |n, out| {
            durable_publish.prepare(n, out)
        })?;
        let mut progress = Progress {
            in_flight: vec![None; clients],
            ..Progress::default()
        };
        let mut create = Vec::new();
        durable_publish.create(&mut create);
        if !create.is_empty() {
            self.net.conns[0].send_all(&create)?;
            progress.in_flight[0] = Some(Instant::now());
            self.publish_for(durable_publish, &mut progress, Duration::ZERO)?;
        }

        // Warm up.
        self.publish_for(
            durable_publish,
            &mut progress,
            Duration::from_secs_f64(self.seconds / 5.0),
        )?;
        progress.latencies_us.clear();
        let measurement = Measurement::start(self.deployment)?;
        let start = Instant::now();
        let duration = Duration::from_secs_f64(self.seconds * DURATION_FACTOR);
        self.publish_for(durable_publish, &mut progress, duration)?;
        let elapsed = start.elapsed() + self.deployment.first().finish_deferred_work(MIN_IDLE)?;
        let Progress {
            mut latencies_us,
            sent,
            ..
        } = progress;
        let (wall, mut sample) = measurement.finish(self.deployment, latencies_us.len() as u64)?;
        // The utilizations must not include the idle time either.
        sample.generator_utilization *= wall / elapsed.as_secs_f64();
        sample.server_utilization *= wall / elapsed.as_secs_f64();

        let bytes = self.deployment.first().bytes_on_disk()?;
        let min_bytes = (sent * PAYLOAD_LEN) as u64;
        ensure!(
            bytes >= min_bytes,
            "{sent} messages were acknowledged, but only {bytes} bytes are on disk"
        );
        let value = latencies_us.len() as f64 / elapsed.as_secs_f64();
        Ok(vec![
            Sample { value, ..sample },
            Sample::of(quantile(&mut latencies_us, 0.99)),
        ])
    }

    /// Publishes from all clients for `duration`, then waits for the remaining acknowledgments.
    fn publish_for(
        &mut self,
        durable_publish: &dyn DurablePublish,
        progress: &mut Progress,
        duration: Duration,
    ) -> Result<()> {
        let protocol = self.protocol;
        let mut payload = stamped(0, 0);
        let mut publish = Vec::new();
        let mut unexpected = String::new();
        let start = Instant::now();
        let mut idle: Vec<usize> = (0..progress.in_flight.len())
            .filter(|n| progress.in_flight[*n].is_none())
            .collect();
        let mut waiting = progress.in_flight.len() - idle.len();

        loop {
            let elapsed = start.elapsed();
            if elapsed < duration && progress.sent < MAX_MESSAGES {
                for client in idle.drain(..) {
                    let stamp = payload
                        .first_chunk_mut()
                        .expect("payload is shorter than its stamp");
                    write_stamp(stamp, client, progress.sent as u64);
                    let channel = format!("{DURABLE_PREFIX}{:03}", progress.sent % CHANNELS);
                    publish.clear();
                    durable_publish.store(client, &channel, &payload, &mut publish);
                    progress.in_flight[client] = Some(Instant::now());
                    self.net.conns[client].send_all(&publish)?;
                    progress.sent += 1;
                    waiting += 1;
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
                    super::for_each_packet(protocol, conn, data, |_, packet| {
                        if !durable_publish.is_stored(packet) {
                            unexpected = String::from_utf8_lossy(packet).trim_end().to_owned();
                            return Ok(());
                        }
                        let Some(sent_at) = progress.in_flight[client].take() else {
                            anyhow::bail!(
                                "unexpected acknowledgment: {:?}",
                                String::from_utf8_lossy(packet)
                            );
                        };
                        progress
                            .latencies_us
                            .push(sent_at.elapsed().as_secs_f64() * 1e6);
                        idle.push(client);
                        waiting -= 1;
                        Ok(())
                    })
                })?;
        }
    }
}
