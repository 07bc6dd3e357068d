//! Closed-loop HTTP publishing: each client waits for a response before its next request, with or
//! without keep-alive.

use super::{
    Bench, CONNECT_CONCURRENCY, Measurement, PAYLOAD_LEN, Sample, TIMEOUT, channel_name, filler,
    publisher_name,
};
use crate::count::{STAMP_LEN, write_stamp};
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

impl Bench<'_> {
    pub(super) fn posts(mut self, clients: usize, keep_alive: bool) -> Result<Sample> {
        self.connect(
            self.publisher_addr(),
            clients,
            CONNECT_CONCURRENCY,
            publisher_name,
            |_, _| {},
        )?;
        // Warm up.
        self.post_for(
            clients,
            keep_alive,
            Duration::from_secs_f64(self.seconds / 5.0),
        )?;
        let measurement = Measurement::start(self.deployment)?;
        let completed =
            self.post_for(clients, keep_alive, Duration::from_secs_f64(self.seconds))?;
        measurement.rate(self.deployment, completed)
    }

    /// Publishes for `duration`, waits for the remaining responses, and returns the number of
    /// completed requests.
    fn post_for(&mut self, clients: usize, keep_alive: bool, duration: Duration) -> Result<u64> {
        let protocol = self.protocol;
        let addr = self.publisher_addr();
        let mut payload = [&[0; STAMP_LEN][..], &filler(PAYLOAD_LEN)].concat();
        let mut idle: Vec<usize> = (0..clients).collect();
        let mut publish = Vec::new();
        let mut sent = 0;
        let mut completed = 0;
        let start = Instant::now();

        loop {
            if start.elapsed() < duration {
                for client in idle.drain(..) {
                    write_stamp(
                        payload
                            .first_chunk_mut()
                            .expect("payload is shorter than its stamp"),
                        client,
                        sent,
                    );
                    publish.clear();
                    protocol.publish(&channel_name(0), &payload, &mut publish);
                    if !keep_alive {
                        self.net.redial(client, addr)?;
                    }
                    self.net.conns[client].send_all(&publish)?;
                    sent += 1;
                }
            } else if sent == completed {
                return Ok(completed);
            }
            ensure!(
                start.elapsed() < duration + TIMEOUT,
                "timed out with {completed} of {sent} responses"
            );

            self.net.wait(Some(Duration::from_millis(50)))?;
            self.net
                .read_ready(&mut self.buffer, |client, conn, data| {
                    super::for_each_packet(protocol, conn, data, |_, packet| {
                        let text = String::from_utf8_lossy(packet);
                        ensure!(text.starts_with("HTTP/1.1 20"), "publish failed: {text:?}");
                        completed += 1;
                        idle.push(client);
                        Ok(())
                    })
                })?;
        }
    }
}
