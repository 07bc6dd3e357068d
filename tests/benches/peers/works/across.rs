//! Two servers that behave as one: waiting until they do. Called by the works after their clients have
//! connected, before anything is measured.

use super::{Bench, TIMEOUT};
use anyhow::{ensure, Result};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How often a message tries to cross. A guess, far below the seconds that a link may take.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);

/// The channels that are tried, one for each direction.
const PROBE_CHANNELS: [&str; 2] = ["probe-there", "probe-back"];

impl Bench<'_> {
    /// With two servers: waits until a message has crossed to a subscriber who came last, so that what
    /// those before are subscribed to is known too; servers tell it in order. `both` ways, or only to
    /// where subscribers are.
    pub fn wait_linked(&mut self, bidirectional: bool) -> Result<()> {
        if !self.deployment.is_pair() {
            return Ok(());
        }
        let (publisher_addr, subscriber_addr) = (self.publisher_addr(), self.subscriber_addr());
        self.probe_link(PROBE_CHANNELS[0], publisher_addr, subscriber_addr)?;
        if bidirectional {
            self.probe_link(PROBE_CHANNELS[1], subscriber_addr, publisher_addr)?;
        }
        Ok(())
    }

    fn probe_link(&mut self, channel: &str, from: SocketAddr, to: SocketAddr) -> Result<()> {
        let protocol = self.protocol;
        let receiver = self.net.conns.len();
        self.connect(to, 1, 1, super::subscriber_name, |_, out| protocol.subscribe(&[channel.to_owned()], out))?;
        self.connect(from, 1, 1, |_| "p999".into(), |_, _| {})?;
        let mut probe = Vec::new();
        protocol.publish(channel, b"across", &mut probe);
        let start = Instant::now();
        let mut arrived = false;
        while !arrived {
            ensure!(start.elapsed() < TIMEOUT, "the servers have not met after {} s", TIMEOUT.as_secs());
            self.net.conns[receiver + 1].send_all(&probe)?;
            std::thread::sleep(PROBE_INTERVAL);
            self.net.wait(Some(Duration::ZERO))?;
            self.net.read_ready(&mut self.buffer, |index, conn, data| {
                super::for_each_unit(protocol, conn, data, |_, unit| {
                    arrived |= index == receiver && protocol.payload(unit).is_some();
                    Ok(())
                })
            })?;
        }
        self.net.close(receiver)?;
        self.net.close(receiver + 1)?;
        Ok(())
    }
}
