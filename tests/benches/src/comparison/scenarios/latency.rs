//! Open-loop latency at a fixed message rate.
//!
//! Latency is measured from the time a message was due, not from when it was sent, which avoids
//! coordinated omission. The generator busy-polls to minimize its own contribution.

use super::churn::Arrivals;
use super::durable::DURATION_FACTOR;
use super::{
    Bench, PAYLOAD_LEN, Sample, TIMEOUT, channel_name, filler, publisher_name, subscriber_name,
};
use crate::count::{STAMP_LEN, read_stamp, write_stamp};
use crate::peers::Protocol;
use crate::report::quantile;
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};

pub(super) const MESSAGE_INTERVAL: Duration = Duration::from_micros(500);

impl Bench<'_> {
    pub(super) fn latency(mut self) -> Result<Vec<Sample>> {
        let protocol = self.protocol;
        let first_seq = self.warm_up(protocol)?;
        let count = (self.seconds * DURATION_FACTOR / MESSAGE_INTERVAL.as_secs_f64()) as u64;
        let mut latencies_us = self.send_paced(count, first_seq, None)?;
        Ok([0.50, 0.99]
            .map(|fraction| Sample::of(quantile(&mut latencies_us, fraction)))
            .to_vec())
    }

    /// Connects a publisher and a subscriber, sends warm-up messages, and returns how many it sent.
    pub(super) fn warm_up(&mut self, protocol: &dyn Protocol) -> Result<u64> {
        self.connect(self.publisher_addr(), 1, 1, publisher_name, |_, _| {})?;
        self.connect(self.subscriber_addr(), 1, 1, subscriber_name, |_, out| {
            protocol.subscribe(&[channel_name(0)], out)
        })?;
        self.wait_linked(/* bidirectional */ false)?;
        let count = (self.seconds * 200.0) as u64;
        self.send_paced(count, 0, None)?;
        Ok(count)
    }

    /// Sends `count` messages on schedule. If `arrivals` is given, also connects and closes its
    /// short-lived clients. Returns each message's latency in microseconds.
    pub(super) fn send_paced(
        &mut self,
        count: u64,
        first_seq: u64,
        mut arrivals: Option<&mut Arrivals>,
    ) -> Result<Vec<f64>> {
        let protocol = self.protocol;
        let mut payload = [&[0; STAMP_LEN][..], &filler(PAYLOAD_LEN)].concat();
        let mut latencies_us = Vec::with_capacity(count as usize);
        let mut bytes = Vec::new();
        let start = Instant::now();
        let due = |n: u64| start + MESSAGE_INTERVAL * (n as u32);
        let mut sent = 0;

        while (latencies_us.len() as u64) < count
            || arrivals.as_ref().is_some_and(|a| a.pending() > 0)
        {
            let now = Instant::now();
            if let Some(arrivals) = &mut arrivals {
                arrivals.advance(&mut self.net, self.deployment.first().addr, protocol, now)?;
            }
            if sent < count && now >= due(sent) {
                let stamp = payload
                    .first_chunk_mut()
                    .expect("payload is shorter than its stamp");
                write_stamp(stamp, 0, first_seq + sent);
                bytes.clear();
                protocol.publish(&channel_name(0), &payload, &mut bytes);
                self.net.conns[0].send_all(&bytes)?;
                sent += 1;
            }

            let pending = arrivals.as_ref().map_or(0, |a| a.pending());
            ensure!(
                now < due(count) + TIMEOUT,
                "timed out with {} of {count} messages received and {pending} clients not \
                 subscribed",
                latencies_us.len()
            );

            self.net.wait(Some(Duration::ZERO))?;
            self.net.read_ready(&mut self.buffer, |index, conn, data| {
                let now = Instant::now();
                super::for_each_packet(protocol, conn, data, |_, packet| {
                    if let Some(arrivals) = arrivals.as_mut().filter(|a| a.contains(index)) {
                        arrivals.on_packet(index, protocol.is_barrier(packet), now);
                        return Ok(());
                    }
                    let Some(payload) = protocol.payload(packet) else {
                        return Ok(());
                    };
                    let stamp = payload.first_chunk().and_then(read_stamp);
                    let (_, seq) = stamp.context("message has no stamp")?;
                    ensure!(
                        seq == first_seq + latencies_us.len() as u64,
                        "message {seq} is out of sequence"
                    );
                    latencies_us.push((now - due(seq - first_seq)).as_secs_f64() * 1e6);
                    Ok(())
                })
            })?;
        }
        Ok(latencies_us)
    }
}
