//! Worst-case workloads for each protocol.
//!
//! While a workload runs, uninvolved *bystander* clients ping the hub, to measure how much the
//! workload delays other clients. The `latency` benchmark and the `hostile` suite use these
//! workloads. Their names give the sizes in an optimized build; see [`crate::load::scaled`].

mod http;
mod mqtt;
mod native;
mod nats;

use crate::client::brokers::{Connect, Nats};
use crate::{Hub, Socket, process, wait};
use std::io::{ErrorKind, Read};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// The latency limit documented in `docs/internals/component-benchmarks.md`.
const LATENCY_LIMIT: Duration = Duration::from_millis(100);
/// The latency limit during a fan-out of maximum-size messages.
const BULK_LATENCY_LIMIT: Duration = Duration::from_millis(300);
const PING_INTERVAL: Duration = Duration::from_millis(5);

/// A callback that a workload calls after its setup, passing the operation to be measured.
type Measure<'a> = &'a mut dyn FnMut(&mut dyn FnMut());

/// The protocol of a workload or a bystander.
#[derive(Debug, Clone, Copy)]
pub enum Protocol {
    /// Hubbub's own text and JSON encodings.
    Native,
    /// HTTP/1.1, with the ntfy API.
    Http,
    /// MQTT 5.
    Mqtt,
    /// Core NATS.
    Nats,
}

/// The clock that times a ping.
#[derive(Debug, Clone, Copy)]
pub enum Clock {
    /// Elapsed time. Meaningful only on an idle machine.
    Wall,
    /// The hub's CPU time; see [`process::Process::measure_stall`].
    HubCpu,
}

/// An expensive operation and its setup.
pub struct Workload {
    /// A description for reports.
    pub name: &'static str,
    /// The highest acceptable ping latency, for a release build on an idle machine.
    pub limit: Duration,
    run: fn(&Hub, Measure<'_>),
}

impl Protocol {
    /// All protocols, in the order of the results of [`Workload::measure`].
    pub const ALL: [Protocol; 4] = [
        Protocol::Native,
        Protocol::Http,
        Protocol::Mqtt,
        Protocol::Nats,
    ];

    /// Returns the name in lower case.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the workloads that use this protocol.
    pub fn workloads(self) -> &'static [Workload] {
        match self {
            Protocol::Native => native::WORKLOADS,
            Protocol::Http => http::WORKLOADS,
            Protocol::Mqtt => mqtt::WORKLOADS,
            Protocol::Nats => nats::WORKLOADS,
        }
    }

    /// Connects a bystander and returns a function that performs one round trip.
    fn connect_bystander(self, hub: &Hub) -> Box<dyn FnMut() + Send> {
        match self {
            Protocol::Native => {
                let mut socket = hub.socket();
                Box::new(move || {
                    socket.send("ping\n");
                    while socket.expect_line() != "ok pong" {}
                })
            }
            Protocol::Http => {
                let mut socket = hub.socket();
                Box::new(move || {
                    drop(
                        crate::client::http::request_on(&mut socket, "GET /v1/health", &[], "")
                            .ok(),
                    )
                })
            }
            Protocol::Mqtt => {
                let mut client = Connect::default().connect(hub);
                Box::new(move || client.assert_no_packets())
            }
            Protocol::Nats => {
                let mut client = Nats::connect(hub, "");
                Box::new(move || nats::flush(&mut client))
            }
        }
    }
}

impl Workload {
    /// Runs the workload on a new hub, with one bystander per protocol. Returns each bystander's
    /// slowest ping, in the order of [`Protocol::ALL`].
    pub fn measure(&self, clock: Clock) -> [Duration; 4] {
        process::raise_descriptor_limit();
        wait::allow_long_operations();
        let hub = Hub::with(["--max-clients", "6000", "--nats", "127.0.0.1:0"]);
        let mut worst = None;
        (self.run)(&hub, &mut |operation| {
            worst = Some(ping_during(&hub, clock, operation))
        });
        worst.expect("workload did not call `measure`")
    }
}

fn ping_during(hub: &Hub, clock: Clock, operation: &mut dyn FnMut()) -> [Duration; 4] {
    let time = |ping: &mut dyn FnMut()| match clock {
        Clock::HubCpu => hub.process().measure_stall(ping),
        Clock::Wall => {
            let started = Instant::now();
            ping();
            started.elapsed()
        }
    };

    thread::scope(|scope| {
        let bystanders = Protocol::ALL.map(|protocol| {
            let mut ping = protocol.connect_bystander(hub);
            ping();
            // Dropping the sender stops the thread, even if the operation panics.
            let (stop_sender, stop_receiver) = mpsc::channel::<()>();
            let thread = scope.spawn(move || {
                let mut worst = time(&mut ping);
                while stop_receiver.recv_timeout(PING_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    worst = worst.max(time(&mut ping));
                }
                worst
            });
            (stop_sender, thread)
        });

        operation();
        bystanders.map(|(stop_sender, thread)| {
            drop(stop_sender);
            thread.join().expect("bystander failed")
        })
    })
}

/// Reads and discards everything that `sockets` receive, on a background thread, until all are
/// closed.
fn drain(mut sockets: Vec<Socket>) {
    for socket in &sockets {
        socket
            .stream()
            .set_nonblocking(true)
            .expect("failed to set non-blocking mode");
    }
    thread::spawn(move || {
        let mut buffer = vec![0; 4 << 20];
        while !sockets.is_empty() {
            sockets.retain(|socket| match socket.stream().read(&mut buffer) {
                Ok(count) => count > 0,
                Err(error) => error.kind() == ErrorKind::WouldBlock,
            });
            thread::sleep(Duration::from_millis(1));
        }
    });
}
