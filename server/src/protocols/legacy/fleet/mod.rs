//! The fleet system: coordinates test clients that write files and report on themselves. Five run at once, the
//! others wait in line, and a report follows when all have left. This file is one client's connection: it splits
//! the lines and watches for silence. `coordinator` decides.

mod archive;
mod coordinator;
mod line;
mod shared;

pub use shared::Fleet;

use crate::net::connection::{Input, Protocol};
use coordinator::Verdict;
use hubbub_hub::{Batch, Client, Farewell, Format};
use hubbub_shared::refusal::{Code, Refusal};
use line::Line;
use shared::Seat;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The coordinator writes all messages itself. The clients understand no others.
pub static FORMAT: Format = Format::replies_only("fleet", |_, _| {});

/// The cost of a line in addition to its direct effects: an event is created, published and stored.
const LINE: usize = 4 << 10;

/// The connection of one test client.
pub struct Tester {
    fleet: Arc<Fleet>,
    seat: Arc<Seat>,
    /// When its last line arrived, or when it got its id.
    last_sign: Option<Instant>,
    /// Whether this connection has noticed that the client has its id.
    knows_id: bool,
    /// Whether it has sent a line while waiting.
    has_more: bool,
    over: bool,
}

impl Tester {
    /// A new connection.
    pub fn new(fleet: &Arc<Fleet>, client: &Arc<Client>) -> Tester {
        let seat = Arc::new(Seat::new(client.clone()));
        Tester { fleet: fleet.clone(), seat, last_sign: None, knows_id: false, has_more: false, over: false }
    }

    fn line(&mut self, line: &[u8], batch: &mut Batch) {
        batch.worked(LINE);
        self.last_sign = Some(batch.now.instant);
        if let Err(refusal) = self.fleet.authorize(&self.seat) {
            return self.end(Farewell::Sent(refusal), "it may not publish reports", batch);
        }
        let verdict = match Line::parse(line) {
            Ok(line) => self.fleet.said(&self.seat, line, batch),
            Err(why) => Verdict::Nonsense(why),
        };
        match verdict {
            Verdict::Taken => {}
            Verdict::Full => self.end(Farewell::Left("the line is full"), "the line is full", batch),
            Verdict::Done => self.end(Farewell::Left("done"), "done", batch),
            Verdict::Nonsense(why) => self.fleet.nonsense(&self.seat, line, why, batch),
        }
    }

    fn idle_timeout(&self) -> Duration {
        Duration::from_secs(self.fleet.server.hub.limits.idle_timeout_s)
    }

    /// Notices an id that the client got while it waited in line. The idle timeout starts now.
    fn look_for_id(&mut self, now: Instant) {
        if !self.knows_id && self.seat.has_id() {
            self.knows_id = true;
            self.last_sign = Some(now);
        }
    }

    fn end(&mut self, farewell: Farewell, reason: &str, batch: &mut Batch) {
        if !std::mem::replace(&mut self.over, true) {
            self.fleet.gone(&self.seat, reason, batch);
            self.fleet.server.hub.close(&self.seat.client, farewell, batch);
        }
    }
}

impl Protocol for Tester {
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        let unread = input.unread();
        let max = self.fleet.server.hub.limits.max_line;
        let mut used = 0;
        self.has_more = false;
        while !self.over && !batch.is_long() {
            let rest = &unread[used..];
            match memchr::memchr(b'\n', rest) {
                Some(_) if self.seat.is_in_line() => {
                    self.has_more = true;
                    break;
                }
                Some(end) if end <= max => {
                    used += end + 1;
                    self.line(&rest[..end], batch);
                }
                None if rest.len() <= max => break,
                _ => {
                    let message = format!("a line may have at most {max} bytes");
                    self.fleet.nonsense(&self.seat, rest, &message, batch);
                    let refusal = Refusal::new(Code::TooLarge, message);
                    self.end(Farewell::Sent(refusal), "it sent a line without an end", batch);
                }
            }
        }
        self.look_for_id(batch.now.instant);
        // Ignore everything after the last line.
        if self.over {
            unread.len()
        } else {
            used
        }
    }

    fn is_finished(&self) -> bool {
        self.over
    }

    /// A waiting client is read until it sends a line, which is kept until it has its id.
    fn is_blocked(&self) -> bool {
        self.has_more && self.seat.is_in_line()
    }

    fn has_work(&self) -> bool {
        !self.knows_id && self.seat.has_id()
    }

    /// A client that closes its side without `done` has left.
    fn half_close_timeout(&self) -> Duration {
        Duration::ZERO
    }

    fn deadline(&self) -> Option<Instant> {
        let waits = self.over || self.seat.is_in_line();
        let since = self.last_sign.unwrap_or(self.seat.client.connected.instant);
        (!waits).then(|| since + self.idle_timeout())
    }

    fn on_deadline(&mut self, batch: &mut Batch) {
        let message = format!("no line came within {} s", self.idle_timeout().as_secs());
        let reason = message.clone();
        self.end(Farewell::Sent(Refusal::new(Code::Timeout, message)), &reason, batch);
    }

    fn on_eof(&mut self, unread: &[u8], batch: &mut Batch) {
        if !self.over && !unread.trim_ascii().is_empty() {
            self.fleet.nonsense(&self.seat, unread, "it has no end", batch);
        }
    }

    fn on_disconnect(&mut self, reason: &'static str, batch: &mut Batch) {
        let reason = if self.fleet.server.hub.is_draining() { "the server stopped" } else { reason };
        self.end(Farewell::Left(reason), reason, batch);
    }
}
