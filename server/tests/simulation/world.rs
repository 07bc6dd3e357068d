//! The simulation's clock and event queue.
//!
//! Events for a suspended process are deferred until it resumes, and events for a dead process are
//! dropped.

use crate::checks::Checks;
use crate::clients::SimClient;
use crate::connections::{Connection, DialAttempt};
use crate::host::{Host, Process};
use hubbub_app::Server;
use hubbub_broker::{Now, TurnContext};
use hubbub_cluster::link::arbiter::DialError;
use hubbub_shared::{RunId, Timestamp, clock};
use hubbub_testkit::network::{Conditions, Network};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// Simulated time, in microseconds.
pub(crate) type Time = u64;
pub(crate) const MS: Time = 1_000;
pub(crate) const SEC: Time = 1_000_000;

/// The wall-clock start time of every simulation.
pub(crate) const EPOCH: Timestamp = Timestamp::from_unix_ms(1_777_627_800_000);

/// The server process that an event belongs to, as `(host index, incarnation)`, or `None` for
/// network events. Every start of a server gets a new incarnation number.
type Owner = Option<(usize, u64)>;

/// A scheduled event. Connection events carry the connection ID and, where needed, the side: 0 for
/// the dialing server and 1 for the accepting server.
#[derive(Debug)]
pub(crate) enum Event {
    /// A server's heartbeat timer fires.
    Heartbeat,
    /// A server contacts a seed address, and retries after the given number of milliseconds.
    ContactSeed(SocketAddr, u64),
    /// A connection attempt failed.
    DialFailed(RunId, DialError),
    /// The dialing side receives the handshake response.
    Accepted(u64),
    /// A server reads from a connection.
    Read(u64, usize),
    /// A server's reader notices that the server itself has closed the connection.
    ReaderClosed(u64, usize),
    /// The client with the given index sends protocol lines.
    ClientInput(usize, String),
    /// A draining server stops waiting for its links to close.
    DrainTimeout,
    /// A connection attempt reaches the target host.
    Dial(Box<DialAttempt>),
    /// A segment arrives at one side of a connection.
    SegmentArrival(u64, usize),
    /// The accepting side's handshake timer fires.
    HandshakeTimeout(u64),
    /// A suspended process resumes.
    Resume,
}

/// A running FNV-1a hash of all trace lines, which are also printed if `verbose` is set.
pub(crate) struct Trace {
    hash: u64,
    verbose: bool,
    line: String,
}

impl Trace {
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(crate) fn record(&mut self, time: Time, message: std::fmt::Arguments<'_>) {
        self.line.clear();
        let _ = write!(self.line, "{:>10.6} {message}", time as f64 / SEC as f64);
        for byte in self.line.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        if self.verbose {
            println!("{}", self.line);
        }
    }
}

/// The state of a simulation.
pub(crate) struct World {
    pub rng: fastrand::Rng,
    pub time: Time,
    pub network: Network,
    pub hosts: Vec<Host>,
    pub connections: BTreeMap<u64, Connection>,
    pub last_connection_id: u64,
    pub clients: Vec<SimClient>,
    pub checks: Checks,
    pub trace: Trace,
    /// Whether the fault injection phase is over.
    pub is_healed: bool,
    /// The number of server processes started so far.
    pub incarnations: u64,
    base: Instant,
    queue: BTreeMap<(Time, u64), (Owner, Event)>,
    last_event_id: u64,
}

/// Records a line in the trace.
macro_rules! trace {
    ($world:expr, $($arg:tt)*) => {{
        let time = $world.time;
        $world.trace.record(time, format_args!($($arg)*));
    }};
}
pub(crate) use trace;

impl World {
    pub(crate) fn new(seed: u64, verbose: bool) -> World {
        // The hub generates random client names from the thread-local RNG.
        fastrand::seed(seed);
        World {
            rng: fastrand::Rng::with_seed(seed),
            time: 0,
            network: Network::new(seed, Conditions::default()),
            hosts: Vec::new(),
            connections: BTreeMap::new(),
            last_connection_id: 0,
            clients: Vec::new(),
            checks: Checks::default(),
            trace: Trace {
                hash: 0xcbf2_9ce4_8422_2325,
                verbose,
                line: String::new(),
            },
            is_healed: false,
            incarnations: 0,
            base: clock::now(),
            queue: BTreeMap::new(),
            last_event_id: 0,
        }
    }

    /// Returns the monotonic and wall-clock time on `host`.
    pub(crate) fn now(&self, host: usize) -> Now {
        let skew = self.hosts[host].clock_skew_ms;
        Now {
            instant: self.instant(self.time),
            wall: EPOCH.add_ms((self.time / MS) as i64 + skew),
        }
    }

    /// Begins a turn on `host`, and sets the current thread's clocks to those of that host.
    pub(crate) fn begin_turn(&self, host: usize) -> TurnContext {
        let now = self.now(host);
        clock::set(clock::Reading {
            monotonic: now.instant,
            wall: UNIX_EPOCH + Duration::from_millis(now.wall.unix_ms() as u64),
        });
        TurnContext::new(now)
    }

    pub(crate) fn instant(&self, time: Time) -> Instant {
        self.base + Duration::from_micros(time)
    }

    /// Converts an instant to simulated time, rounding up.
    pub(crate) fn time_of(&self, instant: Instant) -> Time {
        instant
            .saturating_duration_since(self.base)
            .as_nanos()
            .div_ceil(1_000) as Time
    }

    /// Schedules an event for the process that is currently running on `host`.
    pub(crate) fn schedule(&mut self, host: usize, delay: Time, event: Event) {
        let incarnation = self.hosts[host]
            .process
            .as_ref()
            .map(|process| process.incarnation);
        if let Some(incarnation) = incarnation {
            self.enqueue(delay, Some((host, incarnation)), event);
        }
    }

    /// Schedules an event with an explicit owner.
    pub(crate) fn enqueue(&mut self, delay: Time, owner: Option<(usize, u64)>, event: Event) {
        self.last_event_id += 1;
        self.queue
            .insert((self.time + delay, self.last_event_id), (owner, event));
    }

    pub(crate) fn process(&self, host: usize) -> Option<&Process> {
        self.hosts[host].process.as_ref()
    }

    pub(crate) fn process_mut(&mut self, host: usize) -> Option<&mut Process> {
        self.hosts[host].process.as_mut()
    }

    pub(crate) fn server(&self, host: usize) -> Option<Arc<Server>> {
        self.process(host).map(|process| process.server.clone())
    }

    /// Returns the hosts whose server is running and not draining.
    pub(crate) fn active_hosts(&self) -> Vec<usize> {
        let is_active = |host: &usize| self.process(*host).is_some_and(|process| !process.leaving);
        (0..self.hosts.len()).filter(is_active).collect()
    }

    /// Advances the simulation by `duration`.
    pub(crate) fn run_for(&mut self, duration: Time) {
        let end = self.time + duration;
        let mut last = self.time;
        let mut steps_at_same_time = 0;
        loop {
            let queued = self.queue.keys().next().map(|(at, _)| *at);
            let packet = self.network.next_arrival().map(|at| self.time_of(at));
            let timer = self
                .hosts
                .iter()
                .enumerate()
                .filter_map(|(index, host)| Some((host.deadline()?, index)));
            let timer = timer.min();
            let next = [queued, packet, timer.map(|(at, _)| at)]
                .into_iter()
                .flatten()
                .min();
            let Some(next) = next.filter(|next| *next <= end) else {
                break;
            };

            self.time = self.time.max(next);
            steps_at_same_time = if self.time == last {
                steps_at_same_time + 1
            } else {
                0
            };
            last = self.time;
            assert!(
                steps_at_same_time < 20_000,
                "livelock: simulated time is not advancing"
            );

            if packet.is_some_and(|at| at <= self.time) {
                if let Some(delivery) = self.network.pop_arrived(self.instant(self.time)) {
                    self.deliver_packet(delivery.from, delivery.to, delivery.packet);
                }
            } else if let Some((_, host)) = timer.filter(|(at, _)| *at <= self.time) {
                self.run_timers(host);
            } else if let Some((_, (owner, event))) = self.queue.pop_first() {
                self.dispatch(owner, event);
            }
        }
        self.time = end;
    }

    /// Advances the simulation until `condition` succeeds, and returns the elapsed time. On
    /// timeout, returns the condition's last error.
    pub(crate) fn run_until(
        &mut self,
        timeout: Time,
        condition: impl Fn(&World) -> Result<(), String>,
    ) -> Result<Time, String> {
        let start = self.time;
        loop {
            match condition(self) {
                Ok(()) => return Ok(self.time - start),
                Err(error) if self.time - start >= timeout => return Err(error),
                Err(_) => self.run_for(100 * MS),
            }
        }
    }

    fn dispatch(&mut self, owner: Owner, event: Event) {
        if let Some((host, incarnation)) = owner {
            let Some(process) = self
                .process_mut(host)
                .filter(|process| process.incarnation == incarnation)
            else {
                return;
            };
            if process.suspended && !matches!(event, Event::Resume) {
                return process.deferred.push(event);
            }
        }
        let host = owner.map_or(0, |(host, _)| host);
        match event {
            Event::Heartbeat => self.heartbeat(host),
            Event::ContactSeed(addr, backoff_ms) => self.contact_seed(host, addr, backoff_ms),
            Event::DialFailed(peer, failure) => {
                self.with_node(host, |node, now| node.on_dial_failed(now, peer, failure));
            }
            Event::Accepted(conn) => self.handle_accepted(conn),
            Event::Read(conn, side) => self.read(conn, side),
            Event::ReaderClosed(conn, side) => self.handle_eof(conn, side),
            Event::ClientInput(client_idx, line) => self.send_lines(client_idx, &line),
            Event::DrainTimeout => self.finish_drain(host),
            Event::Dial(attempt) => self.handle_dial(*attempt),
            Event::SegmentArrival(conn, side) => self.deliver_segment(conn, side),
            Event::HandshakeTimeout(conn) => self.handle_handshake_timeout(conn),
            Event::Resume => self.resume(host),
        }
    }
}
