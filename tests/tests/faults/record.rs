//! What clients sent and received, and what was done to the servers, in the order in which it happened. The checks
//! read it. It judges nothing, except whether a fault can explain a loss.

use serde_json::Value;
use std::collections::HashMap;
use std::time::Duration;

/// Time since the start of the run.
pub type Time = Duration;

/// A message was under way for less than this when a fault struck. A guess, generous for slow machines.
const MAX_IN_FLIGHT: Duration = Duration::from_secs(5);
/// A link survives a silence of 5 s (docs/guides/high-availability.md), and heartbeats may have been late before a pause began.
const SHORT_PAUSE: Duration = Duration::from_millis(3500);
/// docs/guides/high-availability.md: "Ten seconds after it heals, all servers agree again."
pub const CONVERGENCE_TIME: Duration = Duration::from_secs(10);

/// What can be done to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL, and later a new start.
    Kill,
    /// SIGTERM, and later a new start.
    Drain,
    /// SIGSTOP for less time than the others wait.
    Pause,
    /// SIGSTOP for longer than the others wait.
    Hang,
    /// It receives nothing from some of the others.
    OneWayPartition,
    /// It and some of the others receive nothing from each other.
    Partition,
    /// It loses some of the packets that it is sent.
    PacketLoss,
    /// The machine is so busy that the test itself had no processor time, and perhaps no server had any.
    CpuStarvation,
}

/// One thing that happened.
#[derive(Debug, Clone)]
pub enum Entry {
    /// A server accepts clients.
    Started { server: usize, addr: String, origin: String },
    /// A fault begins. It concerns the connections of a server with these others.
    Fault { fault: Fault, server: usize, peers: Vec<usize> },
    /// A server that was killed or drained has ended.
    Exited { server: usize },
    /// The fault of a server is over. After a kill or a drain, the server accepts clients again.
    Healed { server: usize },
    /// All servers agree, and from now on nobody comes, goes or subscribes.
    Converged,
    /// A client has a connection.
    Opened { conn: usize, server: usize },
    /// It sends a command.
    Sent { conn: usize, command: Value },
    /// It receives an answer or event.
    Received { conn: usize, object: Value },
    /// Its connection has ended.
    Closed { conn: usize, by_client: bool },
}

/// A connection. Each one is another client to the hub.
#[derive(Debug)]
pub struct Conn {
    pub server: usize,
    pub opened: Time,
    /// Both from the answer to `hello`.
    pub client_id: Option<String>,
    pub origin: String,
    /// When `closing` came, and what it said.
    pub closing: Option<(Time, Value)>,
    pub closed: Option<Time>,
}

/// A fault, from its beginning until all servers agree again.
#[derive(Debug)]
struct Incident {
    fault: Fault,
    server: usize,
    peers: Vec<usize>,
    started: Time,
    exited: Option<Time>,
    healed: Option<Time>,
}

/// A server's present run.
#[derive(Debug)]
pub struct Incarnation {
    pub addr: String,
    pub origin: String,
}

/// What all checks need to know of the past.
#[derive(Debug, Default)]
pub struct History {
    pub conns: HashMap<usize, Conn>,
    pub servers: HashMap<usize, Incarnation>,
    pub converged_at: Option<Time>,
    /// By origin: when each run started, of this and earlier servers.
    start_times: HashMap<String, Time>,
    incidents: Vec<Incident>,
}

impl History {
    pub fn observe(&mut self, at: Time, entry: &Entry) {
        match entry {
            Entry::Started { server, addr, origin } => {
                self.start_times.entry(origin.clone()).or_insert(at);
                self.servers.insert(*server, Incarnation { addr: addr.clone(), origin: origin.clone() });
            }
            Entry::Fault { fault, server, peers } => {
                self.converged_at = None;
                let (fault, server, peers) = (*fault, *server, peers.clone());
                self.incidents.push(Incident { fault, server, peers, started: at, exited: None, healed: None });
            }
            Entry::Exited { server } => {
                let open = |incident: &&mut Incident| incident.server == *server && incident.healed.is_none();
                self.incidents.iter_mut().filter(open).for_each(|incident| incident.exited = Some(at));
            }
            Entry::Healed { server } => {
                let open = |incident: &&mut Incident| incident.server == *server && incident.healed.is_none();
                self.incidents.iter_mut().filter(open).for_each(|incident| incident.healed = Some(at));
            }
            Entry::Converged => self.converged_at = Some(at),
            Entry::Opened { conn, server } => {
                let (server, opened) = (*server, at);
                let new = Conn {
                    server,
                    opened,
                    client_id: None,
                    origin: String::new(),
                    closing: None,
                    closed: None,
                };
                self.conns.insert(*conn, new);
            }
            Entry::Sent { .. } => {}
            Entry::Received { conn, object } => {
                let Some(conn) = self.conns.get_mut(conn) else { return };
                if let Some(id) = object["ok"]["client_id"].as_str() {
                    conn.client_id = Some(id.to_owned());
                    conn.origin = object["ok"]["origin"].as_str().unwrap_or_default().to_owned();
                }
                if object["event"] == "closing" && conn.closing.is_none() {
                    conn.closing = Some((at, object.clone()));
                }
            }
            Entry::Closed { conn, .. } => {
                if let Some(conn) = self.conns.get_mut(conn) {
                    conn.closed = Some(at);
                }
            }
        }
    }

    /// Forgets connections that have ended and faults that are over. Call it when everything was checked.
    pub fn finish_round(&mut self) {
        self.conns.retain(|_, conn| conn.closed.is_none());
        self.incidents.retain(|incident| incident.healed.is_none());
        self.converged_at = None;
    }

    /// When a run started.
    pub fn start_time(&self, origin: &str) -> Option<Time> {
        self.start_times.get(origin).copied()
    }

    /// Whether a message may be lost that was sent at this time on one server, to a subscriber on another that was
    /// subscribed since then. Even then, the subscriber must learn of it.
    pub fn may_lose(&self, from: usize, to: usize, sent: Time, since: Time) -> bool {
        let is_cause = |incident: &Incident| {
            let has_started = match incident.fault {
                // It delivers everything before it stops. The next run has to find the others first.
                Fault::Drain => incident.exited.is_some_and(|exited| exited <= sent),
                // docs/guides/high-availability.md replaces a link after 5 s of silence, so a shorter one costs nothing. Only a
                // subscription may be confirmed before this server knows of it.
                Fault::Pause if incident.healed.is_none_or(|healed| healed - incident.started < SHORT_PAUSE) => {
                    incident.started <= since + MAX_IN_FLIGHT && incident.started <= sent + MAX_IN_FLIGHT
                }
                _ => incident.started <= sent + MAX_IN_FLIGHT,
            };
            has_started && incident.affects(from, to) && self.in_effect(incident, sent)
        };
        from != to && self.incidents.iter().any(is_cause)
    }

    /// Whether anything was wrong anywhere since this time.
    pub fn any_fault_since(&self, time: Time) -> bool {
        self.incidents.iter().any(|incident| self.in_effect(incident, time))
    }

    /// Whether a fault of one of these kinds has troubled a server since this time.
    pub fn had_fault(&self, server: usize, faults: &[Fault], since: Time) -> bool {
        let is_relevant = |incident: &&Incident| incident.fault == Fault::CpuStarvation || incident.server == server && faults.contains(&incident.fault);
        self.incidents.iter().filter(is_relevant).any(|incident| self.in_effect(incident, since))
    }

    /// When the kill or drain began that ended a client's server.
    pub fn terminated_by(&self, fault: Fault, client: &Conn) -> Option<Time> {
        let mut incidents = self.incidents.iter().filter(|incident| incident.server == client.server && incident.fault == fault);
        incidents
            .find(|incident| incident.exited.is_none_or(|exited| client.opened <= exited))
            .map(|incident| incident.started)
    }

    /// Whether a fault of any kind has troubled a server, or two, since this time.
    pub fn was_disrupted(&self, server: usize, peer: usize, since: Time) -> bool {
        self.incidents.iter().any(|incident| incident.affects(server, peer) && self.in_effect(incident, since))
    }

    /// Whether a server should know that another one can be reached: nothing has been wrong between them for long
    /// enough. That the first one is stopping itself does not matter.
    pub fn should_reach(&self, server: usize, peer: usize, at: Time) -> bool {
        let is_own_drain = |incident: &Incident| incident.server == server && incident.fault == Fault::Drain && incident.healed.is_none();
        let mut incidents = self.incidents.iter().filter(|incident| !is_own_drain(incident));
        !incidents.any(|incident| incident.affects(server, peer) && self.in_effect(incident, at))
    }

    /// Whether a server has not been running for so long that all others must know it.
    pub fn is_known_dead(&self, server: usize, at: Time) -> bool {
        let is_down = |incident: &Incident| matches!(incident.fault, Fault::Kill | Fault::Drain) && incident.healed.is_none();
        self.incidents.iter().any(|incident| incident.server == server && is_down(incident) && incident.started + CONVERGENCE_TIME * 2 < at)
    }

    /// Whether a trouble was not over at this time.
    fn in_effect(&self, incident: &Incident, time: Time) -> bool {
        let end = incident.healed.map(|healed| self.converged_at.unwrap_or(Time::MAX).min(healed + CONVERGENCE_TIME));
        end.is_none_or(|end| time < end)
    }
}

impl Incident {
    fn affects(&self, server: usize, peer: usize) -> bool {
        if self.fault == Fault::CpuStarvation {
            return true;
        }
        if server == peer {
            // A server that cannot reach others still serves its own clients.
            return self.server == server && !matches!(self.fault, Fault::OneWayPartition | Fault::Partition | Fault::PacketLoss);
        }
        let affects_link = |a, b| self.server == a && self.peers.contains(&b);
        affects_link(server, peer) || affects_link(peer, server)
    }
}
