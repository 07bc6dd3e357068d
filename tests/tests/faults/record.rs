//! What clients sent and received, and what was done to the servers, in the order in which it happened. The checks
//! read it. It judges nothing, except whether a fault can explain a loss.

use serde_json::Value;
use std::collections::HashMap;
use std::time::Duration;

/// Time since the start of the run.
pub type Time = Duration;

/// A message was under way for less than this when a fault struck. A guess, generous for slow machines.
const UNDER_WAY: Duration = Duration::from_secs(5);
/// A link survives a silence of 5 s (docs/guides/high-availability.md), and heartbeats may have been late before a pause began.
const SHORT: Duration = Duration::from_millis(3500);
/// docs/guides/high-availability.md: "Ten seconds after it heals, all servers agree again."
pub const AGREED: Duration = Duration::from_secs(10);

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
    Deaf,
    /// It and some of the others receive nothing from each other.
    Apart,
    /// It loses some of the packets that it is sent.
    Loss,
    /// The machine is so busy that the test itself had no processor time, and perhaps no server had any.
    Busy,
}

/// One thing that happened.
#[derive(Debug, Clone)]
pub enum Entry {
    /// A server accepts clients.
    Started { server: usize, addr: String, origin: String },
    /// A fault begins. It concerns the connections of a server with these others.
    Fault { fault: Fault, server: usize, others: Vec<usize> },
    /// A server that was killed or drained has ended.
    Gone { server: usize },
    /// The fault of a server is over. After a kill or a drain, the server accepts clients again.
    Healed { server: usize },
    /// All servers agree, and from now on nobody comes, goes or subscribes.
    Calm,
    /// A client has a connection.
    Opened { conn: usize, server: usize },
    /// It sends a command.
    Sent { conn: usize, command: Value },
    /// It receives an answer or event.
    Got { conn: usize, object: Value },
    /// Its connection has ended.
    Ended { conn: usize, by_client: bool },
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
    pub ended: Option<Time>,
}

/// A fault, from its beginning until all servers agree again.
#[derive(Debug)]
struct Trouble {
    fault: Fault,
    server: usize,
    others: Vec<usize>,
    from: Time,
    gone: Option<Time>,
    healed: Option<Time>,
}

/// A server's present run.
#[derive(Debug)]
pub struct Run {
    pub addr: String,
    pub origin: String,
}

/// What all checks need to know of the past.
#[derive(Debug, Default)]
pub struct Record {
    pub conns: HashMap<usize, Conn>,
    pub servers: HashMap<usize, Run>,
    pub calm: Option<Time>,
    /// By origin: when each run started, of this and earlier servers.
    runs: HashMap<String, Time>,
    troubles: Vec<Trouble>,
}

impl Record {
    pub fn note(&mut self, at: Time, entry: &Entry) {
        match entry {
            Entry::Started { server, addr, origin } => {
                self.runs.entry(origin.clone()).or_insert(at);
                self.servers.insert(*server, Run { addr: addr.clone(), origin: origin.clone() });
            }
            Entry::Fault { fault, server, others } => {
                self.calm = None;
                let (fault, server, others) = (*fault, *server, others.clone());
                self.troubles.push(Trouble { fault, server, others, from: at, gone: None, healed: None });
            }
            Entry::Gone { server } => {
                let open = |t: &&mut Trouble| t.server == *server && t.healed.is_none();
                self.troubles.iter_mut().filter(open).for_each(|trouble| trouble.gone = Some(at));
            }
            Entry::Healed { server } => {
                let open = |t: &&mut Trouble| t.server == *server && t.healed.is_none();
                self.troubles.iter_mut().filter(open).for_each(|trouble| trouble.healed = Some(at));
            }
            Entry::Calm => self.calm = Some(at),
            Entry::Opened { conn, server } => {
                let (server, opened) = (*server, at);
                let new = Conn {
                    server,
                    opened,
                    client_id: None,
                    origin: String::new(),
                    closing: None,
                    ended: None,
                };
                self.conns.insert(*conn, new);
            }
            Entry::Sent { .. } => {}
            Entry::Got { conn, object } => {
                let Some(conn) = self.conns.get_mut(conn) else { return };
                if let Some(id) = object["ok"]["client_id"].as_str() {
                    conn.client_id = Some(id.to_owned());
                    conn.origin = object["ok"]["origin"].as_str().unwrap_or_default().to_owned();
                }
                if object["event"] == "closing" && conn.closing.is_none() {
                    conn.closing = Some((at, object.clone()));
                }
            }
            Entry::Ended { conn, .. } => {
                if let Some(conn) = self.conns.get_mut(conn) {
                    conn.ended = Some(at);
                }
            }
        }
    }

    /// Forgets connections that have ended and faults that are over. Call it when everything was checked.
    pub fn settle(&mut self) {
        self.conns.retain(|_, conn| conn.ended.is_none());
        self.troubles.retain(|trouble| trouble.healed.is_none());
        self.calm = None;
    }

    /// When a run started.
    pub fn started(&self, origin: &str) -> Option<Time> {
        self.runs.get(origin).copied()
    }

    /// Whether a message may be lost that was sent at this time on one server, to a subscriber on another that was
    /// subscribed since then. Even then, the subscriber must learn of it.
    pub fn may_lose(&self, from: usize, to: usize, sent: Time, since: Time) -> bool {
        let is_cause = |trouble: &Trouble| {
            let begun = match trouble.fault {
                // It delivers everything before it stops. The next run has to find the others first.
                Fault::Drain => trouble.gone.is_some_and(|gone| gone <= sent),
                // docs/guides/high-availability.md replaces a link after 5 s of silence, so a shorter one costs nothing. Only a
                // subscription may be confirmed before this server knows of it.
                Fault::Pause if trouble.healed.is_none_or(|healed| healed - trouble.from < SHORT) => {
                    trouble.from <= since + UNDER_WAY && trouble.from <= sent + UNDER_WAY
                }
                _ => trouble.from <= sent + UNDER_WAY,
            };
            begun && trouble.concerns(from, to) && self.lasts(trouble, sent)
        };
        from != to && self.troubles.iter().any(is_cause)
    }

    /// Whether anything was wrong anywhere since this time.
    pub fn any_trouble_since(&self, time: Time) -> bool {
        self.troubles.iter().any(|trouble| self.lasts(trouble, time))
    }

    /// Whether a fault of one of these kinds has troubled a server since this time.
    pub fn suffered(&self, server: usize, faults: &[Fault], since: Time) -> bool {
        let of_it = |t: &&Trouble| t.fault == Fault::Busy || t.server == server && faults.contains(&t.fault);
        self.troubles.iter().filter(of_it).any(|trouble| self.lasts(trouble, since))
    }

    /// When the kill or drain began that ended a client's server.
    pub fn ended_by(&self, fault: Fault, client: &Conn) -> Option<Time> {
        let mut of_it = self.troubles.iter().filter(|t| t.server == client.server && t.fault == fault);
        of_it
            .find(|trouble| trouble.gone.is_none_or(|gone| client.opened <= gone))
            .map(|trouble| trouble.from)
    }

    /// Whether a fault of any kind has troubled a server, or two, since this time.
    pub fn troubled(&self, one: usize, other: usize, since: Time) -> bool {
        self.troubles.iter().any(|trouble| trouble.concerns(one, other) && self.lasts(trouble, since))
    }

    /// Whether a server should know that another one can be reached: nothing has been wrong between them for long
    /// enough. That the first one is stopping itself does not matter.
    pub fn should_know(&self, one: usize, other: usize, at: Time) -> bool {
        let stops = |t: &Trouble| t.server == one && t.fault == Fault::Drain && t.healed.is_none();
        let mut troubles = self.troubles.iter().filter(|trouble| !stops(trouble));
        !troubles.any(|trouble| trouble.concerns(one, other) && self.lasts(trouble, at))
    }

    /// Whether a server has not been running for so long that all others must know it.
    pub fn is_long_gone(&self, server: usize, at: Time) -> bool {
        let is_gone = |t: &Trouble| matches!(t.fault, Fault::Kill | Fault::Drain) && t.healed.is_none();
        self.troubles.iter().any(|t| t.server == server && is_gone(t) && t.from + AGREED * 2 < at)
    }

    /// Whether a trouble was not over at this time.
    fn lasts(&self, trouble: &Trouble, time: Time) -> bool {
        let over = trouble.healed.map(|healed| self.calm.unwrap_or(Time::MAX).min(healed + AGREED));
        over.is_none_or(|over| time < over)
    }
}

impl Trouble {
    fn concerns(&self, one: usize, other: usize) -> bool {
        if self.fault == Fault::Busy {
            return true;
        }
        if one == other {
            // A server that cannot reach others still serves its own clients.
            return self.server == one && !matches!(self.fault, Fault::Deaf | Fault::Apart | Fault::Loss);
        }
        let links = |a, b| self.server == a && self.others.contains(&b);
        links(one, other) || links(other, one)
    }
}
