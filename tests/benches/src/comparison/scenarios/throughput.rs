//! Measures throughput, with publishers that send as fast as the server allows.
//!
//! Each publisher loops over a pre-encoded sequence of publishes; one pass is a *lap*. Every
//! delivery is counted, each subscriber's total is checked, and a sample of the payloads is
//! verified.

use super::{
    Bench, CONNECT_CONCURRENCY, MAX_SUBSCRIPTIONS, Measurement, Sample, TIMEOUT, Throughput,
    channel_name, filler, publisher_name, subscriber_name,
};
use crate::comparison::script::Script;
use crate::count::{Counter, STAMP_LEN};
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

/// Bytes in flight per publisher, equal to two 64 KiB server reads.
const WINDOW: usize = 128 << 10;

/// The limit on deliveries in flight. The slowest server needs ten seconds for this many. Only the
/// fan-out to 10,000 subscribers approaches the limit.
const MAX_DELIVERIES: usize = 1 << 20;
/// The limit on payload bytes in flight.
const MAX_BYTES: usize = 256 << 20;

/// The extra warm-up time allowed for completing the first lap.
const MAX_EXTRA_WARM_UP: Duration = Duration::from_secs(15);

/// The minimum window per publisher, in messages.
const MIN_MESSAGES: usize = 4;

/// The assumed protocol overhead per message, for converting the window from bytes to messages.
const OVERHEAD: usize = 64;

/// The number of messages that a publisher sends before the event loop runs again.
const MESSAGES_PER_POLL: u64 = 4096;

/// The number of subscribers that consecutive publishes rotate through. It is constant, so that
/// scenarios differ only in the number of channels.
const GROUP_SIZE: usize = 10;

/// The progress of a throughput run.
struct State {
    scripts: Vec<Script>,
    counters: Vec<Counter>,
    filler: Vec<u8>,
    /// Deliveries per publish.
    fan_out: u64,
    /// The limit on deliveries in flight.
    max_in_flight: u64,
    received: u64,
    /// The number of publish acknowledgments received.
    acks: u64,
    /// The number of responses to barriers, which are pings that confirm all earlier input.
    barriers: u64,
    /// The last unexpected input to a publisher, for error messages.
    unexpected: String,
}

impl Throughput {
    pub(crate) fn channels_per_subscriber(&self) -> usize {
        self.channels.checked_div(self.subscribers).unwrap_or(0)
    }

    /// Returns the channel and the subscriber of the `k`th publish of a lap.
    ///
    /// A lap covers all channels of one group of subscribers before it moves to the next group.
    pub(crate) fn target(&self, k: usize) -> (usize, usize) {
        if self.subscribers == 0 || self.channels == 1 {
            return (k, 0);
        }
        let per_subscriber = self.channels_per_subscriber();
        let group = k / (GROUP_SIZE * per_subscriber);
        let rest = k % (GROUP_SIZE * per_subscriber);
        let subscriber = group * GROUP_SIZE + rest % GROUP_SIZE;
        (subscriber * per_subscriber + rest / GROUP_SIZE, subscriber)
    }
}

impl Bench<'_> {
    pub(super) fn throughput(mut self, config: &Throughput) -> Result<Sample> {
        let mut state = self.set_up(config)?;
        // Warm up for at least one lap, so that the server has created every channel.
        let lap = state.scripts[0].lap_len() as u64;
        let warm_up = Duration::from_secs_f64(self.seconds / 5.0);
        self.publish_and_receive(
            config,
            &mut state,
            warm_up,
            if config.channels > 1 { lap } else { 0 },
        )?;

        let received_before = state.received;
        let issued_before = state.issued();
        let measurement = Measurement::start(self.deployment)?;
        self.publish_and_receive(config, &mut state, Duration::from_secs_f64(self.seconds), 0)?;
        let operations = match state.fan_out {
            0 => state.issued() - issued_before,
            _ => state.received - received_before,
        };
        // In a cluster, CPU time is reported per message instead of per delivery.
        let (wall, mut sample) = measurement.finish(
            self.deployment,
            if self.deployment.is_cluster() {
                state.issued() - issued_before
            } else {
                operations
            },
        )?;
        state.verify_counts(config)?;
        self.add_deferred_work(&mut sample, operations)?;
        Ok(Sample {
            value: operations as f64 / wall,
            ..sample
        })
    }

    fn set_up(&mut self, config: &Throughput) -> Result<State> {
        let protocol = self.protocol;
        self.connect(
            self.publisher_addr(),
            config.publishers,
            CONNECT_CONCURRENCY,
            publisher_name,
            |_, _| {},
        )?;
        let per_subscriber = config.channels_per_subscriber();
        let is_single_channel = config.channels == 1;
        self.connect(
            self.subscriber_addr(),
            config.subscribers,
            CONNECT_CONCURRENCY,
            subscriber_name,
            |n, out| {
                let channels = if is_single_channel {
                    0..1
                } else {
                    n * per_subscriber..(n + 1) * per_subscriber
                };
                protocol.subscribe(&channels.map(channel_name).collect::<Vec<_>>(), out);
            },
        )?;
        self.connect(
            self.subscriber_addr(),
            config.wildcards / MAX_SUBSCRIPTIONS,
            CONNECT_CONCURRENCY,
            subscriber_name,
            |n, out| {
                protocol
                    .subscribe_wildcards(n * MAX_SUBSCRIPTIONS..(n + 1) * MAX_SUBSCRIPTIONS, out);
            },
        )?;
        self.wait_linked(/* bidirectional */ false)?;

        let mut filler = filler(config.payload);
        if config.is_binary {
            for byte in &mut filler {
                *byte |= 0x80;
            }
        }
        let script = |n| {
            Script::new(
                protocol,
                n,
                &filler,
                (0..config.channels).map(|k| channel_name(config.target(k).0)),
            )
        };
        let framing = protocol.framing(&channel_name(0), config.payload);
        let counter = |_| Counter::new(framing, config.publishers);
        let fan_out = if is_single_channel || config.subscribers == 0 {
            config.subscribers as u64
        } else {
            1
        };
        let window = (WINDOW / (config.payload + OVERHEAD)).max(MIN_MESSAGES) * config.publishers;
        let max_in_flight = (window as u64 * fan_out)
            .min(MAX_DELIVERIES.min(MAX_BYTES / config.payload) as u64)
            .max(fan_out);
        Ok(State {
            scripts: (0..config.publishers).map(script).collect(),
            counters: (0..config.subscribers).map(counter).collect(),
            fan_out,
            max_in_flight,
            filler,
            received: 0,
            acks: 0,
            barriers: 0,
            unexpected: String::new(),
        })
    }

    /// Publishes for `duration` and at least `min_messages` messages, then waits for all
    /// deliveries.
    fn publish_and_receive(
        &mut self,
        config: &Throughput,
        state: &mut State,
        duration: Duration,
        min_messages: u64,
    ) -> Result<()> {
        let protocol = self.protocol;
        let start = Instant::now();
        let min_issued = state.issued() + min_messages;
        let mut barrier_sent = false;
        state.barriers = 0;
        let mut last_progress_at = Instant::now();
        let mut last_total = 0;

        loop {
            let elapsed = start.elapsed();
            let is_publishing = elapsed < duration
                || (state.issued() < min_issued && elapsed < duration + MAX_EXTRA_WARM_UP);
            let can_send_more = state.publish(&mut self.net, is_publishing)?;
            if !is_publishing && state.scripts.iter().all(Script::is_sent) {
                // Without subscribers, only a barrier shows that the server has finished.
                if state.fan_out == 0 && !barrier_sent {
                    barrier_sent = true;
                    let mut barrier = Vec::new();
                    protocol.barrier(&mut barrier);
                    for conn in &mut self.net.conns[..config.publishers] {
                        conn.send_all(&barrier)?;
                    }
                }
                let all_acked = !protocol.acks_publish() || state.acks == state.issued();
                let barriers_done = state.fan_out > 0 || state.barriers == config.publishers as u64;
                if state.received == state.issued() * state.fan_out && all_acked && barriers_done {
                    return Ok(());
                }
            }

            let total = state.received + state.acks + state.issued();
            if total > last_total {
                last_progress_at = Instant::now();
                last_total = total;
            }
            ensure!(
                last_progress_at.elapsed() < TIMEOUT,
                "received {} of {} deliveries, then no progress for {} s; last unexpected input: \
                 {:?}",
                state.received,
                state.issued() * state.fan_out,
                TIMEOUT.as_secs(),
                state.unexpected
            );

            self.net.wait(Some(if can_send_more {
                Duration::ZERO
            } else {
                Duration::from_millis(50)
            }))?;
            self.net.read_ready(&mut self.buffer, |index, conn, data| {
                match index.checked_sub(config.publishers) {
                    Some(subscriber) => {
                        // Wildcard subscribers receive only an occasional PING.
                        let Some(counter) = state.counters.get_mut(subscriber) else {
                            return Ok(());
                        };
                        let completed = counter.feed(
                            data,
                            |input| protocol.packet_len(input),
                            |input| protocol.payload(input),
                            &state.filler,
                        )?;
                        state.received += completed;
                        Ok(())
                    }
                    None => super::for_each_packet(protocol, conn, data, |_, packet| {
                        if protocol.is_barrier(packet) {
                            state.barriers += 1;
                        } else if protocol.acks_publish() {
                            state.acks += 1;
                        } else {
                            state.unexpected =
                                String::from_utf8_lossy(packet).trim_end().to_owned();
                        }
                        Ok(())
                    }),
                }
            })?;
        }
    }
}

impl State {
    fn issued(&self) -> u64 {
        self.scripts.iter().map(|s| s.issued).sum()
    }

    /// Sends as many messages as the window allows. Returns `true` if more could be sent
    /// immediately.
    fn publish(&mut self, net: &mut crate::net::Net, is_publishing: bool) -> Result<bool> {
        let in_flight = self.issued() * self.fan_out - self.received;
        // Wait until half of the window is free, so that writes stay large.
        let budget = match self.fan_out {
            _ if !is_publishing => 0,
            0 => MESSAGES_PER_POLL,
            fan_out if in_flight <= self.max_in_flight / 2 => {
                ((self.max_in_flight - in_flight) / fan_out / self.scripts.len() as u64).max(1)
            }
            _ => 0,
        };

        let mut can_send_more = false;
        for (script, conn) in self.scripts.iter_mut().zip(&mut net.conns) {
            script.send(conn, budget)?;
            can_send_more |= self.fan_out == 0 && is_publishing && conn.writable;
        }
        Ok(can_send_more)
    }

    /// Checks each subscriber's count against the number of messages published to its channels.
    fn verify_counts(&self, config: &Throughput) -> Result<()> {
        let mut expected = vec![0; config.subscribers];
        for script in &self.scripts {
            if config.channels == 1 || config.subscribers == 0 {
                for count in &mut expected {
                    *count += script.issued;
                }
                continue;
            }
            let laps = script.issued / config.channels as u64;
            for count in &mut expected {
                *count += laps * config.channels_per_subscriber() as u64;
            }
            for k in 0..(script.issued % config.channels as u64) as usize {
                expected[config.target(k).1] += 1;
            }
        }

        for (n, (counter, expected)) in self.counters.iter().zip(&expected).enumerate() {
            ensure!(
                counter.count == *expected,
                "subscriber {n} received {} of {expected} messages",
                counter.count
            );
            ensure!(
                counter.samples > 0 || *expected < 100,
                "no message of subscriber {n} could be sampled"
            );
        }
        debug_assert!(self.filler.len() + STAMP_LEN == config.payload);
        Ok(())
    }
}
