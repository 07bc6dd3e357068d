//! MQTT scenarios: QoS 1 and 2 from publisher to subscriber, and wildcard subscriptions to
//! retained messages.

use super::{Bench, Measurement, Sample, TIMEOUT, for_each_packet, publisher_name, stamped};
use crate::count::{STAMP_LEN, read_stamp};
use crate::peers::mqtt::{self, Packet};
use crate::report::quantile;
use anyhow::{Context, Result, bail, ensure};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The number of topics, which are published to round-robin.
const TOPICS: u64 = 100;

/// The parameters of a scenario whose messages are acknowledged by the server and the subscriber.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Qos {
    /// The QoS of the publishes and of the subscription: 1 or 2.
    pub level: u8,
    pub publishers: usize,
    /// The limit on unacknowledged messages per publisher.
    pub window: usize,
    /// Whether the subscriber's session outlives its connection.
    pub is_persistent: bool,
}

/// The progress of a QoS run.
struct Progress {
    /// The unused packet identifiers of each publisher.
    free_ids: Vec<Vec<u16>>,
    /// The lowest acceptable sequence number, by publisher and topic.
    next_seq: Vec<[u64; TOPICS as usize]>,
    sent: u64,
    /// The number of messages whose exchange with the publisher is complete.
    acknowledged: u64,
    /// The number of messages whose exchange with the subscriber is complete.
    delivered: u64,
}

impl Bench<'_> {
    pub(super) fn qos(mut self, config: &Qos) -> Result<Sample> {
        let addr = self.publisher_addr();
        let publishers = config.publishers;
        self.connect(addr, publishers, publishers, publisher_name, |_, _| {})?;
        let name = if config.is_persistent {
            mqtt::PERSISTENT_CLIENT
        } else {
            "subs"
        };
        let subscribe = |_, out: &mut _| mqtt::subscribe(&["live/#".into()], config.level, out);
        self.connect(addr, 1, 1, |_| name.into(), subscribe)?;

        let mut progress = Progress {
            free_ids: vec![(1..=config.window as u16).collect(); publishers],
            next_seq: vec![[0; TOPICS as usize]; publishers],
            sent: 0,
            acknowledged: 0,
            delivered: 0,
        };
        self.exchange(config, &mut progress, self.seconds / 5.0)?;

        let measurement = Measurement::start(self.deployment)?;
        let before = progress.sent;
        self.exchange(config, &mut progress, self.seconds)?;
        let messages = progress.sent - before;
        let mut sample = measurement.rate(self.deployment, messages)?;
        self.add_deferred_work(&mut sample, messages)?;
        Ok(sample)
    }

    /// Publishes for `seconds`, then waits for the remaining acknowledgments and deliveries.
    fn exchange(&mut self, config: &Qos, progress: &mut Progress, seconds: f64) -> Result<()> {
        let protocol = self.protocol;
        let end = Instant::now() + Duration::from_secs_f64(seconds);
        // A server would drop messages if the subscriber fell far behind.
        let max_backlog = (2 * config.window * config.publishers) as u64;
        let mut out = Vec::new();

        loop {
            if Instant::now() < end {
                for (client, free_ids) in progress.free_ids.iter_mut().enumerate() {
                    out.clear();
                    while progress.sent - progress.delivered < max_backlog {
                        let Some(id) = free_ids.pop() else { break };
                        let topic = format!("live/{:03}", progress.sent % TOPICS);
                        let payload = stamped(client, progress.sent);
                        mqtt::publish(config.level, id, &topic, &payload, &mut out);
                        progress.sent += 1;
                    }
                    self.net.conns[client].send_all(&out)?;
                }
            } else if progress.acknowledged.min(progress.delivered) == progress.sent {
                return Ok(());
            }
            ensure!(
                Instant::now() < end + TIMEOUT,
                "timed out with {} of {} messages acknowledged and {} delivered",
                progress.acknowledged,
                progress.sent,
                progress.delivered
            );

            self.net.wait(Some(Duration::from_millis(50)))?;
            self.net.read_ready(&mut self.buffer, |index, conn, data| {
                out.clear();
                for_each_packet(protocol, conn, data, |_, packet| {
                    progress.on_packet(config, index, packet, &mut out)
                })?;
                Ok(conn.send_all(&out)?)
            })?;
        }
    }

    /// Returns the median time for which a subscription to `filters` wildcard filters, none of
    /// which matches, delays the retained message of the next filter.
    pub(super) fn retained(mut self, topics: u16, filters: usize) -> Result<Sample> {
        self.connect(self.publisher_addr(), 1, 1, publisher_name, |_, _| {})?;
        let topic = |n| format!("r/{n:04}/config");
        let mut publishes = Vec::new();
        for id in 1..=topics {
            mqtt::retain(id, &topic(id), &stamped(0, id.into()), &mut publishes);
        }
        self.request(&publishes, topics.into(), |p| {
            matches!(p, Packet::PubAck(_))
        })?;

        let mut filters: Vec<_> = (0..filters).map(|n| format!("+/+/ble/{n}")).collect();
        filters.push(topic(1));
        let mut subscribe = Vec::new();
        let mut unsubscribe = Vec::new();
        mqtt::subscribe(&filters, 0, &mut subscribe);
        mqtt::unsubscribe(&filters, &mut unsubscribe);

        let mut times_us = Vec::new();
        let end = Instant::now() + Duration::from_secs_f64(self.seconds);
        while times_us.is_empty() || Instant::now() < end {
            let start = Instant::now();
            self.request(&subscribe, 2, |p| {
                matches!(p, Packet::SubAck | Packet::Publish { .. })
            })?;
            times_us.push(start.elapsed().as_secs_f64() * 1e6);
            self.request(&unsubscribe, 1, |p| matches!(p, Packet::UnsubAck))?;
        }
        Ok(Sample::of(quantile(&mut times_us, 0.5)))
    }

    /// Sends `bytes` on the first connection, and waits for `count` responses, which must all be
    /// expected.
    fn request(
        &mut self,
        bytes: &[u8],
        count: usize,
        is_expected: fn(&Packet<'_>) -> bool,
    ) -> Result<()> {
        let protocol = self.protocol;
        let received = Cell::new(0);
        self.net.conns[0].send_all(bytes)?;
        self.net.run_until(
            "waiting for MQTT responses",
            TIMEOUT,
            &mut self.buffer,
            |_, conn, data| {
                for_each_packet(protocol, conn, data, |_, packet| {
                    let is_expected = mqtt::parse(packet).as_ref().is_some_and(is_expected);
                    ensure!(is_expected, "unexpected packet: {packet:02x?}");
                    received.set(received.get() + 1);
                    Ok(())
                })
            },
            |_| Ok(received.get() >= count),
        )
    }
}

impl Progress {
    /// Handles a packet that connection `index` received, and appends the response to `out`.
    fn on_packet(
        &mut self,
        config: &Qos,
        index: usize,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let packet = mqtt::parse(bytes).with_context(|| format!("unknown packet: {bytes:02x?}"))?;
        packet.respond(out);
        match packet {
            Packet::Publish { qos, payload, .. } => {
                ensure!(
                    qos == config.level,
                    "a message was delivered with QoS {qos}"
                );
                self.verify(payload)?;
                self.delivered += u64::from(qos == 1);
            }
            Packet::PubRel(_) => self.delivered += 1,
            Packet::PubAck(id) | Packet::PubComp(id) => {
                let free_ids = self.free_ids.get_mut(index);
                free_ids
                    .context("the subscriber received an acknowledgment")?
                    .push(id);
                self.acknowledged += 1;
            }
            Packet::PubRec(_) | Packet::SubAck => {}
            Packet::UnsubAck => bail!("unexpected UNSUBACK"),
        }
        Ok(())
    }

    /// Checks that a delivery is intact, in order and not a duplicate.
    fn verify(&mut self, payload: &[u8]) -> Result<()> {
        let stamp = payload.first_chunk::<STAMP_LEN>().and_then(read_stamp);
        let (publisher, seq) = stamp.context("message has no stamp")?;
        ensure!(payload == stamped(publisher, seq), "payload mismatch");

        let by_topic = self
            .next_seq
            .get_mut(publisher)
            .context("no such publisher")?;
        let next_seq = &mut by_topic[(seq % TOPICS) as usize];
        ensure!(
            seq >= *next_seq,
            "message {seq} is a duplicate or out of order"
        );
        *next_seq = seq + 1;
        Ok(())
    }
}
