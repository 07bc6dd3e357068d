//! The chronological history of client traffic and injected faults.
//!
//! The checkers query it to decide whether a fault can explain an anomaly.

use serde_json::Value;
use std::collections::HashMap;
use std::time::Duration;

/// Time since the start of the test.
pub(crate) type Time = Duration;

/// Generous upper bound on how long a message can have been in flight when a fault starts.
const MAX_IN_FLIGHT: Duration = Duration::from_secs(5);
/// The connection (link) between two servers survives a pause shorter than this. A link times out
/// after 5 s (docs/reference/server.md), but heartbeats may already have been late when the
/// pause began.
const SHORT_PAUSE: Duration = Duration::from_millis(3500);
/// Time within which all servers converge after a fault heals (docs/reference/server.md).
pub(crate) const CONVERGENCE_TIME: Duration = Duration::from_secs(10);

/// A kind of fault affecting one server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// SIGKILL, followed by a restart.
    Kill,
    /// SIGTERM, followed by a restart.
    Drain,
    /// SIGSTOP for less than the link timeout.
    Pause,
    /// SIGSTOP for longer than the link timeout.
    Hang,
    /// The server receives no packets from some peers.
    OneWayPartition,
    /// The server and some peers receive no packets from each other.
    Partition,
    /// Some of the server's incoming packets are dropped.
    PacketLoss,
    /// The machine was so busy that the test, and possibly the servers, got no CPU time.
    CpuStarvation,
}

/// An event in the history.
#[derive(Debug, Clone)]
pub(crate) enum Entry {
    /// A server started accepting clients. `origin` identifies this process and changes on every
    /// restart.
    Started {
        server: usize,
        addr: String,
        origin: String,
    },
    /// A fault started, affecting the links between `server` and `peers`.
    Fault {
        fault: Fault,
        server: usize,
        peers: Vec<usize>,
    },
    /// A killed or drained server exited.
    Exited { server: usize },
    /// A server's fault ended. After a kill or drain, the server accepts clients again.
    Healed { server: usize },
    /// All servers converged. For the rest of the round, no client connects, disconnects or
    /// subscribes.
    Converged,
    /// A client connected.
    Opened { conn: usize, server: usize },
    /// A client sent a command.
    Sent { conn: usize, command: Value },
    /// A client received a reply or event.
    Received { conn: usize, object: Value },
    /// A connection closed.
    Closed { conn: usize, by_client: bool },
}

/// A connection. The hub treats each one as a separate client.
#[derive(Debug)]
pub(crate) struct Conn {
    pub server: usize,
    pub opened: Time,
    /// The ID from the reply to `hello`.
    pub client_id: Option<String>,
    /// The origin of the server process, from the reply to `hello`.
    pub origin: String,
    /// The `closing` event and its arrival time.
    pub closing: Option<(Time, Value)>,
    pub closed: Option<Time>,
}

/// A fault and its timeline. Its effects may last after it has healed, until the servers converge.
#[derive(Debug)]
struct Incident {
    fault: Fault,
    server: usize,
    peers: Vec<usize>,
    started: Time,
    exited: Option<Time>,
    healed: Option<Time>,
}

/// The running process of a server.
#[derive(Debug)]
pub(crate) struct ServerProcess {
    pub addr: String,
    pub origin: String,
}

/// The state shared by all checkers.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub conns: HashMap<usize, Conn>,
    pub servers: HashMap<usize, ServerProcess>,
    pub converged_at: Option<Time>,
    /// The start time of every server process so far, keyed by origin.
    start_times: HashMap<String, Time>,
    incidents: Vec<Incident>,
}

impl History {
    pub(crate) fn observe(&mut self, at: Time, entry: &Entry) {
        match entry {
            Entry::Started {
                server,
                addr,
                origin,
            } => {
                self.start_times.entry(origin.clone()).or_insert(at);
                self.servers.insert(
                    *server,
                    ServerProcess {
                        addr: addr.clone(),
                        origin: origin.clone(),
                    },
                );
            }
            Entry::Fault {
                fault,
                server,
                peers,
            } => {
                self.converged_at = None;
                let fault = *fault;
                let server = *server;
                let peers = peers.clone();
                self.incidents.push(Incident {
                    fault,
                    server,
                    peers,
                    started: at,
                    exited: None,
                    healed: None,
                });
            }
            Entry::Exited { server } => {
                for incident in self
                    .incidents
                    .iter_mut()
                    .filter(|i| i.server == *server && i.healed.is_none())
                {
                    incident.exited = Some(at);
                }
            }
            Entry::Healed { server } => {
                for incident in self
                    .incidents
                    .iter_mut()
                    .filter(|i| i.server == *server && i.healed.is_none())
                {
                    incident.healed = Some(at);
                }
            }
            Entry::Converged => self.converged_at = Some(at),
            Entry::Opened { conn, server } => {
                let server = *server;
                let opened = at;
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
                let Some(conn) = self.conns.get_mut(conn) else {
                    return;
                };
                if let Some(id) = object["ok"]["client_id"].as_str() {
                    conn.client_id = Some(id.to_owned());
                    conn.origin = object["ok"]["origin"]
                        .as_str()
                        .unwrap_or_default()
                        .to_owned();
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

    /// Discards closed connections and healed faults. Call it after the end-of-round checks.
    pub(crate) fn finish_round(&mut self) {
        self.conns.retain(|_, conn| conn.closed.is_none());
        self.incidents.retain(|incident| incident.healed.is_none());
        self.converged_at = None;
    }

    /// Returns the start time of the server process with this origin.
    pub(crate) fn start_time(&self, origin: &str) -> Option<Time> {
        self.start_times.get(origin).copied()
    }

    /// Returns `true` if a fault can explain the loss of a message.
    ///
    /// The message was published on server `from` at time `sent`. The subscriber is on server `to`,
    /// and its subscription was confirmed at time `since`.
    pub(crate) fn can_explain_loss(&self, from: usize, to: usize, sent: Time, since: Time) -> bool {
        let is_cause = |incident: &Incident| {
            let has_started = match incident.fault {
                // A draining server delivers everything before it exits. Messages can be lost only
                // after the restart, while the new process is still discovering its peers.
                Fault::Drain => incident.exited.is_some_and(|exited| exited <= sent),
                // The link survives a short pause. A message can then be lost only if its
                // subscription was confirmed before the paused server had registered it.
                Fault::Pause
                    if incident
                        .healed
                        .is_none_or(|healed| healed - incident.started < SHORT_PAUSE) =>
                {
                    incident.started <= since + MAX_IN_FLIGHT
                        && incident.started <= sent + MAX_IN_FLIGHT
                }
                _ => incident.started <= sent + MAX_IN_FLIGHT,
            };
            has_started && incident.affects(from, to) && self.in_effect(incident, sent)
        };
        from != to && self.incidents.iter().any(is_cause)
    }

    /// Returns `true` if any fault has been in effect since `time`.
    pub(crate) fn any_fault_since(&self, time: Time) -> bool {
        self.incidents
            .iter()
            .any(|incident| self.in_effect(incident, time))
    }

    /// Returns `true` if one of `faults`, or CPU starvation, has affected `server` since the given
    /// time.
    pub(crate) fn had_fault(&self, server: usize, faults: &[Fault], since: Time) -> bool {
        let is_relevant = |incident: &&Incident| {
            incident.fault == Fault::CpuStarvation
                || incident.server == server && faults.contains(&incident.fault)
        };
        self.incidents
            .iter()
            .filter(is_relevant)
            .any(|incident| self.in_effect(incident, since))
    }

    /// Returns when the given `fault` (a kill or a drain) began on the client's server, or `None`
    /// if no such fault terminated that server.
    pub(crate) fn termination_time(&self, fault: Fault, client: &Conn) -> Option<Time> {
        let mut incidents = self
            .incidents
            .iter()
            .filter(|incident| incident.server == client.server && incident.fault == fault);
        incidents
            .find(|incident| incident.exited.is_none_or(|exited| client.opened <= exited))
            .map(|incident| incident.started)
    }

    /// Returns `true` if any fault has affected traffic between `server` and `peer` since the given
    /// time. If the two are equal, checks the server's local traffic.
    pub(crate) fn was_disrupted(&self, server: usize, peer: usize, since: Time) -> bool {
        self.incidents
            .iter()
            .any(|incident| incident.affects(server, peer) && self.in_effect(incident, since))
    }

    /// Returns `true` if `server` should consider `peer` reachable, because no recent fault affects
    /// their link. An ongoing drain of `server` itself is ignored.
    pub(crate) fn should_reach(&self, server: usize, peer: usize, at: Time) -> bool {
        let is_own_drain = |incident: &Incident| {
            incident.server == server && incident.fault == Fault::Drain && incident.healed.is_none()
        };
        let mut incidents = self
            .incidents
            .iter()
            .filter(|incident| !is_own_drain(incident));
        !incidents.any(|incident| incident.affects(server, peer) && self.in_effect(incident, at))
    }

    /// Returns `true` if `server` has been down long enough for all peers to have detected it.
    pub(crate) fn is_known_dead(&self, server: usize, at: Time) -> bool {
        let is_down = |incident: &Incident| {
            matches!(incident.fault, Fault::Kill | Fault::Drain) && incident.healed.is_none()
        };
        self.incidents.iter().any(|incident| {
            incident.server == server
                && is_down(incident)
                && incident.started + CONVERGENCE_TIME * 2 < at
        })
    }

    /// Returns `true` if `incident` could still have effects at `time`.
    fn in_effect(&self, incident: &Incident, time: Time) -> bool {
        let end = incident.healed.map(|healed| {
            self.converged_at
                .unwrap_or(Time::MAX)
                .min(healed + CONVERGENCE_TIME)
        });
        end.is_none_or(|end| time < end)
    }
}

impl Incident {
    fn affects(&self, server: usize, peer: usize) -> bool {
        if self.fault == Fault::CpuStarvation {
            return true;
        }
        if server == peer {
            // A partitioned server still serves its own clients.
            return self.server == server
                && !matches!(
                    self.fault,
                    Fault::OneWayPartition | Fault::Partition | Fault::PacketLoss
                );
        }
        let affects_link = |a, b| self.server == a && self.peers.contains(&b);
        affects_link(server, peer) || affects_link(peer, server)
    }
}
