//! Connection churn: clients connect and disconnect at a fixed rate while messages flow.
//!
//! Measures the CPU time per client, the time to subscribe, and the message latency. The load is
//! open-loop.

use super::latency::MESSAGE_INTERVAL;
use super::{Bench, CHURN_DURATION_FACTOR, Measurement, Sample, channel_name, subscriber_name};
use crate::net::Net;
use crate::peers::Protocol;
use crate::report::quantile;
use anyhow::Result;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How long a client stays connected after subscribing.
const CLIENT_LIFETIME: Duration = Duration::from_secs(1);

/// The percentile reported for both latencies.
const PERCENTILE: f64 = 0.99;

/// The schedule and state of the short-lived clients.
pub(super) struct Arrivals {
    start: Instant,
    interval: Duration,
    /// The connection index of the first client.
    first: usize,
    total: usize,
    dialed: usize,
    closed: usize,
    /// When each client's subscription was confirmed.
    subscribed_at: Vec<Option<Instant>>,
    subscribed: usize,
}

impl Arrivals {
    fn new(first: usize, total: usize, interval: Duration) -> Self {
        let start = Instant::now();
        Arrivals {
            start,
            interval,
            first,
            total,
            dialed: 0,
            closed: 0,
            subscribed_at: vec![None; total],
            subscribed: 0,
        }
    }

    fn due(&self, n: usize) -> Instant {
        self.start + self.interval * n as u32
    }

    /// Returns `true` if connection `index` belongs to a short-lived client.
    pub(super) fn contains(&self, index: usize) -> bool {
        index >= self.first
    }

    /// Returns the number of clients that are not subscribed yet.
    pub(super) fn pending(&self) -> usize {
        self.total - self.subscribed
    }

    /// Handles a response received by connection `index`. Each client sends a barrier (a ping)
    /// after subscribing, so the barrier's response confirms the subscription.
    pub(super) fn on_packet(&mut self, index: usize, is_barrier: bool, now: Instant) {
        let subscribed_at = &mut self.subscribed_at[index - self.first];
        if is_barrier && subscribed_at.is_none() {
            *subscribed_at = Some(now);
            self.subscribed += 1;
        }
    }

    /// Connects the clients that are due, and closes the ones whose lifetime has ended.
    pub(super) fn advance(
        &mut self,
        net: &mut Net,
        server: SocketAddr,
        protocol: &dyn Protocol,
        now: Instant,
    ) -> Result<()> {
        while self.dialed < self.total && now >= self.due(self.dialed) {
            let index = net.dial(server)?;
            let mut bytes = Vec::new();
            protocol.hello(&subscriber_name(self.dialed), &mut bytes);
            protocol.subscribe(&[channel_name(1)], &mut bytes);
            protocol.barrier(&mut bytes);
            net.conns[index].send_all(&bytes)?;
            self.dialed += 1;
        }
        while self.closed < self.dialed
            && self.subscribed_at[self.closed]
                .is_some_and(|subscribed_at| now >= subscribed_at + CLIENT_LIFETIME)
        {
            net.close(self.first + self.closed)?;
            self.closed += 1;
        }
        Ok(())
    }
}

impl Bench<'_> {
    pub(super) fn churn(mut self, per_second: u32) -> Result<Vec<Sample>> {
        let protocol = self.protocol;
        let first_seq = self.warm_up(protocol)?;
        let seconds = self.seconds * CHURN_DURATION_FACTOR;
        let clients = (seconds * f64::from(per_second)) as usize;
        let mut arrivals = Arrivals::new(
            self.net.conns.len(),
            clients,
            Duration::from_secs(1) / per_second,
        );

        let measurement = Measurement::start(self.deployment)?;
        let count = (seconds / MESSAGE_INTERVAL.as_secs_f64()) as u64;
        let mut latencies = self.send_paced(count, first_seq, Some(&mut arrivals))?;
        let (_, sample) = measurement.finish(self.deployment, clients as u64)?;

        let subscribed_at = arrivals.subscribed_at.iter().enumerate();
        let waits = subscribed_at.map(|(n, subscribed_at)| {
            subscribed_at.map_or(f64::MAX, |at| (at - arrivals.due(n)).as_secs_f64())
        });
        let mut waits: Vec<f64> = waits.map(|seconds| seconds * 1e6).collect();
        Ok(vec![
            Sample::of(sample.cpu_us.unwrap_or_default()),
            Sample::of(quantile(&mut waits, PERCENTILE)),
            Sample::of(quantile(&mut latencies, PERCENTILE)),
        ])
    }
}
