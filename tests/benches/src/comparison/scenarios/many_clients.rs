//! Many subscribers on one channel: the time to connect them all, the memory per connection, and
//! the fan-out of one message at a time.

use super::{
    Bench, CONNECT_CONCURRENCY, Measurement, Sample, TIMEOUT, channel_name, publisher_name,
    stamped, subscriber_name,
};
use anyhow::{Result, ensure};
use std::time::Instant;

/// The number of connection attempts in flight, which simulates a reconnect storm after a restart.
/// It far exceeds the listen backlog of some servers.
const CONCURRENT_CONNECTS: usize = 1000;

/// The number of fan-outs timed. The median is reported.
const MESSAGES: u64 = 7;

impl Bench<'_> {
    pub(super) fn many_clients(mut self, clients: usize) -> Result<Vec<Sample>> {
        self.connect(self.publisher_addr(), 1, 1, publisher_name, |_, _| {})?;
        let idle_rss = self.deployment.first().rss()?;
        let measurement = Measurement::start(self.deployment)?;
        self.subscribe_all(clients, CONCURRENT_CONNECTS)?;
        let (wall, connect) = measurement.finish(self.deployment, clients as u64)?;
        let connect = Sample {
            value: wall * 1e3,
            ..connect
        };
        let growth_kib = self.deployment.first().rss()?.saturating_sub(idle_rss) as f64 / 1024.0;
        let memory = Sample::of(growth_kib / clients as f64);

        let measurement = Measurement::start(self.deployment)?;
        let mut millis = Vec::new();
        for n in 0..MESSAGES {
            millis.push(self.time_fan_out(clients, n)?);
        }
        let (_, fan_out) = measurement.finish(self.deployment, MESSAGES * clients as u64)?;
        millis.sort_unstable_by(f64::total_cmp);
        let fan_out = Sample {
            value: millis[millis.len() / 2],
            ..fan_out
        };
        Ok(vec![connect, memory, fan_out])
    }

    /// Returns the deliveries per second if the publisher waits until each message has reached all
    /// clients. The server cannot combine several messages into one write.
    pub(super) fn broadcast(mut self, clients: usize) -> Result<Sample> {
        self.connect(self.publisher_addr(), 1, 1, publisher_name, |_, _| {})?;
        self.subscribe_all(clients, CONNECT_CONCURRENCY)?;
        // Warm up.
        for n in 0..MESSAGES {
            self.time_fan_out(clients, n)?;
        }

        let measurement = Measurement::start(self.deployment)?;
        let start = Instant::now();
        let mut sent = 0;
        while start.elapsed().as_secs_f64() < self.seconds {
            self.time_fan_out(clients, MESSAGES + sent)?;
            sent += 1;
        }
        measurement.rate(self.deployment, sent * clients as u64)
    }

    /// Connects `clients` subscribers to the first channel.
    fn subscribe_all(&mut self, clients: usize, concurrency: usize) -> Result<()> {
        let protocol = self.protocol;
        let channels = [channel_name(0)];
        let subscribe = |_, out: &mut _| protocol.subscribe(&channels, out);
        self.connect(
            self.subscriber_addr(),
            clients,
            concurrency,
            subscriber_name,
            subscribe,
        )
    }

    /// Publishes message `n` and returns the milliseconds until all clients have received it.
    fn time_fan_out(&mut self, clients: usize, n: u64) -> Result<f64> {
        let protocol = self.protocol;
        let payload = stamped(0, n);
        let mut bytes = Vec::new();
        protocol.publish(&channel_name(0), &payload, &mut bytes);

        let arrived = std::cell::Cell::new(0);
        let start = Instant::now();
        self.net.conns[0].send_all(&bytes)?;
        self.net.run_until(
            "fan-out to all clients",
            TIMEOUT,
            &mut self.buffer,
            |_, conn, data| {
                super::for_each_packet(protocol, conn, data, |_, packet| {
                    let Some(received) = protocol.payload(packet) else {
                        return Ok(());
                    };
                    ensure!(received == payload, "payload mismatch");
                    arrived.set(arrived.get() + 1);
                    Ok(())
                })
            },
            |_| Ok(arrived.get() == clients),
        )?;
        Ok(start.elapsed().as_secs_f64() * 1e3)
    }
}
