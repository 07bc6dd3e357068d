//! Closed-loop durable publishing: each client waits for its acknowledgment before the next
//! publish.
//!
//! Throughput therefore depends on how well the server batches its commits.

use super::latency::percentile;
use super::{Bench, Measurement, PAYLOAD_LEN, Sample, TIMEOUT, filler};
use crate::count::{STAMP_LEN, write_stamp};
use crate::peers::{DURABLE_PREFIX, DurablePublish, PersistentSession, SESSION_NAME};
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

/// The number of channels, which are published to round-robin.
const CHANNELS: usize = 100;

/// The prefix of the channels to which the persistent session subscribes. They are not durable.
const LIVE_PREFIX: &str = "live.";

/// The maximum number of messages per run, which limits disk use to a few hundred megabytes.
const MAX_MESSAGES: usize = 1_000_000;

/// Publishes in flight and latencies measured so far.
#[derive(Default)]
struct Progress<'a> {
    /// The send time of each client's unacknowledged message.
    in_flight: Vec<Option<Instant>>,
    /// The acknowledgment latency of each message, in microseconds.
    latencies_us: Vec<f64>,
    /// Messages sent since the server started.
    sent: usize,
    /// The persistent session that receives the messages, if any.
    session: Option<&'a dyn PersistentSession>,
    /// The number of messages that the session has acknowledged.
    delivered: usize,
}

impl Progress<'_> {
    /// Returns how many messages the session has yet to receive.
    fn backlog(&self) -> usize {
        self.session.map_or(0, |_| self.sent - self.delivered)
    }
}

impl Bench<'_> {
    /// Returns the throughput, and the median and 99th percentile of the acknowledgment latency.
    pub(super) fn durable(
        mut self,
        durable_publish: &dyn DurablePublish,
        clients: usize,
    ) -> Result<Vec<Sample>> {
        ensure!(
            !self.deployment.first().is_on_tmpfs()?,
            "the temporary directory is on tmpfs; set TMPDIR to a directory on disk"
        );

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
        self.publish_for(
            durable_publish,
            &mut progress,
            Duration::from_secs_f64(self.seconds),
        )?;
        let Progress {
            mut latencies_us,
            sent,
            ..
        } = progress;
        let (wall, sample) = measurement.finish(self.deployment, latencies_us.len() as u64)?;

        let (bytes, min_bytes) = (
            self.deployment.first().bytes_on_disk()?,
            (sent * PAYLOAD_LEN) as u64,
        );
        ensure!(
            bytes >= min_bytes,
            "{sent} messages were acknowledged, but only {bytes} bytes are on disk"
        );
        let values = [
            latencies_us.len() as f64 / wall,
            percentile(&mut latencies_us, 0.5),
            percentile(&mut latencies_us, 0.99),
        ];
        Ok(values.map(|value| Sample { value, ..sample }).to_vec())
    }

    /// Returns the throughput of messages that are acknowledged twice: by the server to the
    /// publisher, and by a persistent session to the server.
    pub(super) fn session(
        mut self,
        persistent_session: &dyn PersistentSession,
        clients: usize,
    ) -> Result<Sample> {
        self.connect(
            self.publisher_addr(),
            clients,
            clients,
            |n| format!("w{n:03}"),
            |_, _| {},
        )?;
        self.connect(
            self.subscriber_addr(),
            1,
            1,
            |_| SESSION_NAME.into(),
            |_, out| persistent_session.subscribe_prefix(LIVE_PREFIX, out),
        )?;
        let mut progress = Progress {
            in_flight: vec![None; clients],
            session: Some(persistent_session),
            ..Progress::default()
        };
        self.publish_for(
            persistent_session,
            &mut progress,
            Duration::from_secs_f64(self.seconds / 5.0),
        )?;

        let measurement = Measurement::start(self.deployment)?;
        let before = progress.sent;
        self.publish_for(
            persistent_session,
            &mut progress,
            Duration::from_secs_f64(self.seconds),
        )?;
        let messages = progress.sent - before;
        let (wall, sample) = measurement.finish(self.deployment, messages as u64)?;
        Ok(Sample {
            value: messages as f64 / wall,
            ..sample
        })
    }

    /// Publishes from all clients for `duration`, then waits for the remaining acknowledgments and
    /// deliveries.
    fn publish_for(
        &mut self,
        durable_publish: &dyn DurablePublish,
        progress: &mut Progress<'_>,
        duration: Duration,
    ) -> Result<()> {
        let protocol = self.protocol;
        let mut payload = [&[0; STAMP_LEN][..], &filler(PAYLOAD_LEN)].concat();
        let mut publish = Vec::new();
        let mut unexpected = String::new();
        let prefix = if progress.session.is_some() {
            LIVE_PREFIX
        } else {
            DURABLE_PREFIX
        };
        let start = Instant::now();
        let mut idle: Vec<usize> = (0..progress.in_flight.len())
            .filter(|n| progress.in_flight[*n].is_none())
            .collect();
        let mut waiting = progress.in_flight.len() - idle.len();

        loop {
            let elapsed = start.elapsed();
            if elapsed < duration && progress.sent < MAX_MESSAGES {
                // Limit the session's backlog, because a server would drop messages if the session
                // fell far behind.
                let capacity = (2 * progress.in_flight.len()).saturating_sub(progress.backlog());
                for client in idle.drain(..capacity.min(idle.len())) {
                    let stamp = payload
                        .first_chunk_mut()
                        .expect("payload is shorter than its stamp");
                    write_stamp(stamp, client, progress.sent as u64);
                    let channel = format!("{prefix}{:03}", progress.sent % CHANNELS);
                    publish.clear();
                    durable_publish.store(client, &channel, &payload, &mut publish);
                    progress.in_flight[client] = Some(Instant::now());
                    self.net.conns[client].send_all(&publish)?;
                    progress.sent += 1;
                    waiting += 1;
                }
            } else if waiting == 0 && progress.backlog() == 0 {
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
                    let mut acks = Vec::new();
                    super::for_each_packet(protocol, conn, data, |_, packet| {
                        if progress
                            .session
                            .is_some_and(|session| session.acknowledge(packet, &mut acks))
                        {
                            progress.delivered += 1;
                            ensure!(
                                progress.delivered <= progress.sent,
                                "a message was delivered twice"
                            );
                            return Ok(());
                        }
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
                    })?;
                    if !acks.is_empty() {
                        conn.send_all(&acks)?;
                    }
                    Ok(())
                })?;
        }
    }
}
