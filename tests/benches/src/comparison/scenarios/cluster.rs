//! Waits until the two servers of a cluster are connected and have exchanged their subscriptions,
//! before a measurement starts.

use super::{Bench, TIMEOUT};
use anyhow::{Result, ensure};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The interval between probe messages. It is short compared with the seconds that the servers may
/// take to connect.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);

/// One probe channel for each direction.
const PROBE_CHANNELS: [&str; 2] = ["probe-forward", "probe-reverse"];

impl Bench<'_> {
    /// Waits until a probe reaches a new subscriber on the other server. Does nothing for a single
    /// server.
    ///
    /// Subscriptions propagate in order, so all earlier subscriptions are then active too. If
    /// `bidirectional` is set, also probes the opposite direction.
    pub(super) fn wait_linked(&mut self, bidirectional: bool) -> Result<()> {
        if !self.deployment.is_cluster() {
            return Ok(());
        }
        let publisher_addr = self.publisher_addr();
        let subscriber_addr = self.subscriber_addr();
        self.probe_link(PROBE_CHANNELS[0], publisher_addr, subscriber_addr)?;
        if bidirectional {
            self.probe_link(PROBE_CHANNELS[1], subscriber_addr, publisher_addr)?;
        }
        Ok(())
    }

    fn probe_link(&mut self, channel: &str, from: SocketAddr, to: SocketAddr) -> Result<()> {
        let protocol = self.protocol;
        let receiver = self.net.conns.len();
        self.connect(to, 1, 1, super::subscriber_name, |_, out| {
            protocol.subscribe(&[channel.to_owned()], out)
        })?;
        // The `p` prefix marks the client as a publisher.
        self.connect(from, 1, 1, |_| "p999".into(), |_, _| {})?;

        let mut probe = Vec::new();
        protocol.publish(channel, b"across", &mut probe);
        let start = Instant::now();
        let mut arrived = false;
        while !arrived {
            ensure!(
                start.elapsed() < TIMEOUT,
                "servers are not linked after {} s",
                TIMEOUT.as_secs()
            );
            self.net.conns[receiver + 1].send_all(&probe)?;
            std::thread::sleep(PROBE_INTERVAL);
            self.net.wait(Some(Duration::ZERO))?;
            self.net.read_ready(&mut self.buffer, |index, conn, data| {
                super::for_each_packet(protocol, conn, data, |_, packet| {
                    arrived |= index == receiver && protocol.payload(packet).is_some();
                    Ok(())
                })
            })?;
        }

        self.net.close(receiver)?;
        self.net.close(receiver + 1)?;
        Ok(())
    }
}
