//! What all scenarios share: connecting clients, naming them, and measuring time.

use super::Sample;
use crate::count::{STAMP_LEN, write_stamp};
use crate::net::{Conn, Net};
use crate::peers::Protocol;
use crate::server::{Deployment, cpu_seconds};
use crate::text;
use anyhow::Result;
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// The default payload size in bytes.
pub(super) const PAYLOAD_LEN: usize = 128;

/// The time without progress after which a run fails. Also the limit for setting up 10,000
/// connections.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// The number of concurrent connection attempts, unless connecting is being measured.
pub(super) const CONNECT_CONCURRENCY: usize = 100;

/// The texts that follow the stamps in [`stamped`] payloads. They repeat after about a megabyte.
/// Their number is prime, so that each channel receives all of them.
pub(super) static SENTENCES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut rng = fastrand::Rng::with_seed(1);
    (0..10_007)
        .map(|_| text::sentence(&mut rng, PAYLOAD_LEN - STAMP_LEN))
        .collect()
});

/// The state of one scenario run against one deployment.
pub(super) struct Bench<'a> {
    pub deployment: &'a Deployment,
    pub protocol: &'a dyn Protocol,
    pub seconds: f64,
    /// How long the server must be idle before its deferred work counts as done, or `None` if the
    /// scenario does not measure that work.
    pub min_idle: Option<Duration>,
    pub net: Net,
    pub buffer: Vec<u8>,
}

impl Bench<'_> {
    /// Returns the address that publishers and callers connect to.
    pub(super) fn publisher_addr(&self) -> SocketAddr {
        self.deployment.first().addr
    }

    /// Returns the address that subscribers and services connect to.
    pub(super) fn subscriber_addr(&self) -> SocketAddr {
        self.deployment.last().addr
    }

    /// Waits for the work that the server has deferred, if the scenario measures it, and adds its CPU
    /// time to a sample of `operations`. Returns the time that this work took, without its pauses.
    pub(super) fn add_deferred_work(
        &self,
        sample: &mut Sample,
        operations: u64,
    ) -> Result<Duration> {
        let (Some(min_idle), Some(cpu_us)) = (self.min_idle, &mut sample.cpu_us) else {
            return Ok(Duration::ZERO);
        };
        let [before, _] = self.deployment.cpu()?;
        let busy = self.deployment.first().finish_deferred_work(min_idle)?;
        let [after, _] = self.deployment.cpu()?;
        *cpu_us += (after - before) * 1e6 / operations as f64;
        Ok(busy)
    }

    /// Connects `count` clients, which get consecutive indices, and waits until the server has
    /// processed their setup.
    ///
    /// `encode_setup` appends the commands that each client sends after its greeting.
    pub(super) fn connect(
        &mut self,
        addr: SocketAddr,
        count: usize,
        concurrency: usize,
        name: impl Fn(usize) -> String,
        encode_setup: impl Fn(usize, &mut Vec<u8>),
    ) -> Result<()> {
        let protocol = self.protocol;
        let first = self.net.conns.len();
        let ready = Cell::new(0);
        let mut dialed = 0;
        // The setup that each client sends once its handshake is complete.
        let deferred_setup = RefCell::new(Vec::<Option<Vec<u8>>>::new());

        self.net.run_until(
            "setting up connections",
            TIMEOUT * count.div_ceil(10_000) as u32,
            &mut self.buffer,
            |index, conn, data| {
                for_each_packet(protocol, conn, data, |conn, packet| {
                    ready.set(ready.get() + usize::from(protocol.is_barrier(packet)));
                    let setup = index
                        .checked_sub(first)
                        .and_then(|n| deferred_setup.borrow_mut().get_mut(n)?.take());
                    Ok(conn.send_all(&setup.unwrap_or_default())?)
                })
            },
            |net| {
                // Dial in small batches, so that responses are read in between.
                let limit = count
                    .min(ready.get() + concurrency)
                    .min(dialed + CONNECT_CONCURRENCY);
                while dialed < limit {
                    let index = net.dial(addr)?;
                    let mut handshake = Vec::new();
                    let mut setup = Vec::new();
                    protocol.handshake(&name(dialed), &mut handshake);
                    protocol.hello(&name(dialed), &mut setup);
                    encode_setup(dialed, &mut setup);
                    protocol.barrier(&mut setup);
                    net.conns[index].send_all(if handshake.is_empty() {
                        &setup
                    } else {
                        &handshake
                    })?;
                    deferred_setup
                        .borrow_mut()
                        .push((!handshake.is_empty()).then_some(setup));
                    dialed += 1;
                }
                Ok(ready.get() == count)
            },
        )
    }
}

/// Returns the filler for a payload of `payload` bytes. It follows the stamp, which holds the
/// publisher's index and the sequence number.
pub(super) fn filler(payload: usize) -> Vec<u8> {
    (b'a'..=b'z').cycle().take(payload - STAMP_LEN).collect()
}

/// Returns a payload of the default size, stamped with a publisher's index and a sequence number.
/// Its words differ from message to message.
pub(super) fn stamped(publisher: usize, seq: u64) -> Vec<u8> {
    let mut stamp = [0; STAMP_LEN];
    write_stamp(&mut stamp, publisher, seq);
    [&stamp, SENTENCES[seq as usize % SENTENCES.len()].as_bytes()].concat()
}

pub(super) fn channel_name(number: usize) -> String {
    format!("c{number:06}")
}

/// Returns a four-byte name. Protocols recognize publishers by the `p` prefix.
pub(super) fn publisher_name(number: usize) -> String {
    format!("p{number:03}")
}

pub(super) fn subscriber_name(_: usize) -> String {
    "subs".into()
}

/// The wall clock and CPU times at the start of a measurement.
pub(super) struct Measurement {
    started: Instant,
    server_cpu: [f64; 2],
    load_cpu: f64,
}

impl Measurement {
    pub(super) fn start(deployment: &Deployment) -> Result<Measurement> {
        Ok(Measurement {
            server_cpu: deployment.cpu()?,
            load_cpu: cpu_seconds("self")?,
            started: Instant::now(),
        })
    }

    /// Returns a sample whose value is the number of operations per second.
    pub(super) fn rate(self, deployment: &Deployment, operations: u64) -> Result<Sample> {
        let (wall, sample) = self.finish(deployment, operations)?;
        Ok(Sample {
            value: operations as f64 / wall,
            ..sample
        })
    }

    /// Returns the elapsed seconds, and a sample whose `value` the caller must set.
    pub(super) fn finish(self, deployment: &Deployment, operations: u64) -> Result<(f64, Sample)> {
        let wall = self.started.elapsed().as_secs_f64();
        let now = deployment.cpu()?;
        let load = cpu_seconds("self")? - self.load_cpu;
        let cpu_per_server = [now[0] - self.server_cpu[0], now[1] - self.server_cpu[1]];
        let server = cpu_per_server[0] + cpu_per_server[1];
        let cpu_us = Some(server * 1e6 / operations as f64);
        let cpu_us_per_server = deployment
            .is_cluster()
            .then(|| cpu_per_server.map(|seconds| seconds * 1e6 / operations as f64));
        Ok((
            wall,
            Sample {
                value: 0.0,
                cpu_us,
                cpu_us_per_server,
                generator_utilization: load / wall,
                server_utilization: server / wall,
            },
        ))
    }
}

/// Passes each complete packet (message, reply or control traffic) received on `conn` to
/// `on_packet`.
pub(super) fn for_each_packet(
    protocol: &dyn Protocol,
    conn: &mut Conn,
    data: &[u8],
    on_packet: impl FnMut(&mut Conn, &[u8]) -> Result<()>,
) -> Result<()> {
    conn.for_each_packet(data, |unread| protocol.packet_len(unread), on_packet)
}
