//! The bytes on their way to the hub: one bounded buffer. Every handle appends whole lines, and the connection's
//! writer takes all of them at once.
//!
//! It is also a gate: users' lines pass only while there is a connection with everything restored, and never after
//! the client is closed.
//!
//! If the client reconnects, it also keeps the lines that get no reply until the hub is known to have them, so that
//! they can be repeated. For that, one ping is under way whenever there are any.

use crate::error::Error;
use event_listener::Event;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};

/// How many bytes may wait for the writer. A guess: a few writes (a loopback socket accepts some 200 KiB at once).
/// Beyond that, senders wait. One more line may exceed it.
const MAX_WAITING: usize = 256 << 10;
/// How many bytes without a reply are kept for the next connection. A guess: what a hub takes in some milliseconds, and
/// 10 MB a second over a line that answers within 100 ms. Beyond that, senders wait. One more line may exceed it.
const MAX_UNANSWERED: usize = 1 << 20;
/// A buffer that a long line has enlarged beyond this is released after it is written.
const MAX_KEPT: usize = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    state: Mutex<State>,
    /// Wakes the writer when there are bytes.
    work: Event,
    /// Wakes senders when there is room and a connection.
    room: Event,
    /// Wakes the connection's retry loop.
    pub(crate) refused: Event,
    /// Wakes everything that must end with the client.
    over: Event,
    /// The longest line, from the hub's reply to `hello`. It is outside the lock because every line is checked.
    max_line: AtomicUsize,
}

#[derive(Debug, Default)]
struct State {
    bytes: Vec<u8>,
    gate: Gate,
    /// How many lines without acknowledgement were sent, and how many of them the hub is known to have processed.
    forgotten: u64,
    confirmed: u64,
    /// Some of these lines were lost with a connection, and the user does not know yet.
    lost: Option<String>,
    /// Whether such lines are kept for the next connection instead.
    keeps: bool,
    /// Those lines, in parts. A ping ends each part.
    kept: VecDeque<Kept>,
    kept_bytes: usize,
    /// Bytes of such lines that the session has adopted to retry them.
    adopted_bytes: usize,
    /// Whether a ping is under way that will confirm some of them.
    is_asking: bool,
}

/// Consecutive lines without acknowledgement.
#[derive(Debug)]
pub(crate) struct Kept {
    /// How many were sent before them.
    before: u64,
    /// How many were sent up to the last of them.
    last: u64,
    lines: Vec<u8>,
}

/// A change of the kept lines that the session retries. They count against the limit until they are released.
#[derive(Debug, Default)]
pub(crate) struct Adoption {
    /// Whether it has adopted all kept lines.
    pub(crate) takes_kept: bool,
    /// Bytes of adopted lines that have been accepted or have failed.
    pub(crate) released: usize,
}

impl Kept {
    #[cfg(test)]
    pub(crate) fn new(before: u64, line: &[u8]) -> Self {
        Kept { before, last: before + 1, lines: line.to_owned() }
    }

    /// Each line, with how many were sent up to it.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (u64, &[u8])> {
        (self.before + 1..).zip(self.lines.split_inclusive(|byte| *byte == b'\n'))
    }
}

impl State {
    fn keep(&mut self, line: &[u8]) {
        if self.kept.is_empty() {
            let before = self.forgotten - 1;
            self.kept.push_back(Kept { before, last: before, lines: Vec::new() });
        }
        if let Some(kept) = self.kept.back_mut() {
            kept.lines.extend_from_slice(line);
            kept.last = self.forgotten;
        }
        self.kept_bytes += line.len();
        if !self.is_asking {
            self.ask();
        }
    }

    /// Sends a ping whose answer shows that the hub has everything that was sent before. The next line starts a new part.
    fn ask(&mut self) {
        self.is_asking = true;
        writeln!(self.bytes, r#"{{"op":"ping","id":"{CHECKPOINT}{}"}}"#, self.forgotten)
            .expect("a vector takes all");
        let before = self.forgotten;
        self.kept.push_back(Kept { before, last: before, lines: Vec::new() });
    }
}

/// The ids of these pings start with this.
const CHECKPOINT: &str = "sent-";

/// How many lines without acknowledgement the hub has, if this is the `re` of a reply that tells that.
pub(crate) fn checkpoint(re: &str) -> Option<u64> {
    re.strip_prefix('"')?.strip_prefix(CHECKPOINT)?.strip_suffix('"')?.parse().ok()
}

#[derive(Debug, Default)]
enum Gate {
    /// There is no connection.
    #[default]
    Shut,
    /// There is a connection, but the hub has not confirmed all subscriptions yet.
    Restoring,
    Open,
    /// Closed for good, and why.
    Closed(String),
}

impl Outgoing {
    /// An empty buffer without a connection. `keeps` says whether lines without acknowledgement are kept for the next
    /// connection if one is lost.
    pub(crate) fn new(keeps: bool) -> Self {
        Outgoing { state: Mutex::new(State { keeps, ..State::default() }), ..Outgoing::default() }
    }

    /// Appends a line as soon as there is a connection and room. `on_append` runs at that moment, before the reply
    /// can arrive, so what it records belongs to this connection. It gets the number of lines without acknowledgement
    /// that were sent before.
    pub(crate) async fn send(
        &self,
        line: &[u8],
        forget: bool,
        mut on_append: impl FnMut(u64),
    ) -> Result<(), Error> {
        let mut attempt = || {
            let mut state = self.state.lock();
            match &state.gate {
                Gate::Closed(why) => return Some(Err(Error::disconnected(why.clone()))),
                Gate::Open if state.bytes.len() >= MAX_WAITING => return None,
                Gate::Open if forget && state.kept_bytes + state.adopted_bytes >= MAX_UNANSWERED => {
                    return None
                }
                Gate::Open => {}
                _ => return None,
            }
            on_append(state.forgotten);
            let idle = state.bytes.is_empty();
            state.bytes.extend_from_slice(line);
            if forget {
                state.forgotten += 1;
                if state.keeps {
                    state.keep(line);
                }
            }
            drop(state);
            if idle {
                self.work.notify(1);
            }
            Some(Ok(()))
        };
        loop {
            if let Some(done) = attempt() {
                return done;
            }
            let change = self.room.listen();
            if let Some(done) = attempt() {
                return done;
            }
            change.await;
        }
    }

    /// Appends the lines that `write` creates, without waiting and beyond the limit. The session uses it for its
    /// few short lines. `write` always runs, in order with everything that is sent; without a connection its lines
    /// are dropped.
    pub(crate) fn send_now(&self, write: impl FnOnce(&mut Vec<u8>)) {
        self.update(|lines, _| {
            write(lines);
            Adoption::default()
        });
    }

    /// Like [`Self::send_now`]. `write` also gets the kept lines, and may adopt them.
    pub(crate) fn update(&self, write: impl FnOnce(&mut Vec<u8>, &VecDeque<Kept>) -> Adoption) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let (queued, mut dropped) = (state.bytes.len(), Vec::new());
        let is_attached = matches!(state.gate, Gate::Restoring | Gate::Open);
        let adoption = write(if is_attached { &mut state.bytes } else { &mut dropped }, &state.kept);
        if adoption.takes_kept {
            state.kept.clear();
            state.adopted_bytes += std::mem::take(&mut state.kept_bytes);
        }
        state.adopted_bytes -= adoption.released;
        let has_work = state.bytes.len() > queued;
        drop(guard);

        if has_work {
            self.work.notify(1);
        }
        if adoption.released > 0 {
            self.room.notify(usize::MAX);
        }
    }

    /// Waits until all adopted lines have been accepted or have failed.
    pub(crate) async fn retried(&self) -> Result<(), Error> {
        loop {
            let change = self.room.listen();
            match &*self.state.lock() {
                State { adopted_bytes: 0, .. } => return Ok(()),
                State { gate: Gate::Closed(why), .. } => return Err(Error::disconnected(why.clone())),
                _ => {}
            }
            change.await;
        }
    }

    /// There is a new connection. The lines that restore the client's state come first. `write` also repeats the lines
    /// that were kept.
    pub(crate) fn attach(&self, max_line: usize, write: impl FnOnce(&mut Vec<u8>, &VecDeque<Kept>)) {
        let state = &mut *self.state.lock();
        if matches!(state.gate, Gate::Shut) {
            self.max_line.store(max_line, Ordering::Relaxed);
            state.gate = Gate::Restoring;
            write(&mut state.bytes, &state.kept);
            if state.kept_bytes > 0 {
                state.ask();
            }
        }
    }

    /// Waits for bytes and takes all of them; the empty `buffer` replaces them. Returns false when the client is
    /// closed and nothing is left.
    pub(crate) async fn take(&self, buffer: &mut Vec<u8>) -> bool {
        buffer.clear();
        if buffer.capacity() > MAX_KEPT {
            *buffer = Vec::new();
        }
        loop {
            let work = {
                let mut state = self.state.lock();
                if !state.bytes.is_empty() {
                    std::mem::swap(&mut state.bytes, buffer);
                    drop(state);
                    self.room.notify(usize::MAX);
                    return true;
                }
                if matches!(state.gate, Gate::Closed(_)) {
                    return false;
                }
                self.work.listen()
            };
            work.await;
        }
    }

    /// Everything is restored. Lets users' lines pass.
    pub(crate) fn open(&self) {
        let mut state = self.state.lock();
        if matches!(state.gate, Gate::Restoring) {
            state.gate = Gate::Open;
        }
        drop(state);
        self.room.notify(usize::MAX);
    }

    /// The connection is lost. Drops the unwritten bytes, and makes users wait.
    pub(crate) fn shut(&self, why: &str) {
        let mut state = self.state.lock();
        state.bytes = Vec::new();
        state.is_asking = false;
        if !state.keeps && state.forgotten > state.confirmed {
            state.lost = Some(why.to_owned());
            state.confirmed = state.forgotten;
        }
        if !matches!(state.gate, Gate::Closed(_)) {
            state.gate = Gate::Shut;
        }
    }

    /// Closes the gate for good. What is in the buffer is still written.
    pub(crate) fn close(&self, why: &str) {
        let mut state = self.state.lock();
        if !matches!(state.gate, Gate::Closed(_)) {
            state.gate = Gate::Closed(why.to_owned());
        }
        drop(state);
        for event in [&self.work, &self.room, &self.over] {
            event.notify(usize::MAX);
        }
    }

    /// Waits until the client is closed.
    pub(crate) async fn closed(&self) {
        let over = self.over.listen();
        if !self.is_closed() {
            over.await;
        }
    }

    /// Whether the client is closed.
    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.state.lock().gate, Gate::Closed(_))
    }

    /// Whether there is a connection.
    pub(crate) fn is_connected(&self) -> bool {
        matches!(self.state.lock().gate, Gate::Open)
    }

    /// The longest line, in bytes, without its end.
    pub(crate) fn max_line(&self) -> usize {
        self.max_line.load(Ordering::Relaxed)
    }

    /// How many lines without acknowledgement were sent, for [`Self::confirm`].
    pub(crate) fn forgotten(&self) -> u64 {
        self.state.lock().forgotten
    }

    /// The hub has processed all lines up to this count. If any were lost with a connection since the last call,
    /// returns the reason.
    pub(crate) fn confirm(&self, forgotten: u64) -> Option<String> {
        let state = &mut *self.state.lock();
        state.confirmed = state.confirmed.max(forgotten);
        while let Some(kept) = state.kept.pop_front_if(|kept| kept.last <= forgotten) {
            state.kept_bytes -= kept.lines.len();
        }
        state.lost.take()
    }

    /// The answer to a ping has come: the hub has all lines up to this count. Asks again if there are more.
    pub(crate) fn passed(&self, forgotten: u64) {
        self.confirm(forgotten);
        let mut state = self.state.lock();
        state.is_asking = false;
        if state.kept_bytes > 0 && matches!(state.gate, Gate::Restoring | Gate::Open) {
            state.ask();
            self.work.notify(1);
        }
        drop(state);
        self.room.notify(usize::MAX);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use futures::FutureExt;

    fn connected() -> Outgoing {
        let out = Outgoing::default();
        out.attach(1 << 20, |_, _| ());
        out.open();
        out
    }

    fn taken(out: &Outgoing) -> Option<Vec<u8>> {
        let mut buffer = Vec::new();
        out.take(&mut buffer).now_or_never().map(|_| buffer)
    }

    #[test]
    fn lines_wait_for_the_gate_and_for_room() {
        let out = Outgoing::default();
        out.open();
        out.send_now(|bytes| bytes.extend(b"nowhere\n"));
        let mut early = Box::pin(out.send(b"early\n", false, |_| ()));
        assert!(early.as_mut().now_or_never().is_none());
        out.attach(1 << 20, |bytes, _| bytes.extend(b"restore\n"));
        out.send_now(|bytes| bytes.extend(b"more\n"));
        assert!(early.as_mut().now_or_never().is_none());
        assert_eq!(taken(&out).unwrap(), b"restore\nmore\n");
        out.open();
        assert!(early.now_or_never().unwrap().is_ok());
        let long = vec![b'x'; MAX_WAITING];
        assert!(out.send(&long, false, |_| ()).now_or_never().unwrap().is_ok());
        let mut late = Box::pin(out.send(b"late\n", false, |_| ()));
        assert!(late.as_mut().now_or_never().is_none(), "the buffer is full");
        assert_eq!(taken(&out).unwrap().len(), MAX_WAITING + 6);
        assert!(late.now_or_never().unwrap().is_ok());
    }

    #[test]
    fn a_lost_connection_drops_the_buffer_and_reports_it_once() {
        let out = connected();
        assert!(out.send(b"a\n", true, |_| ()).now_or_never().unwrap().is_ok());
        assert_eq!(out.confirm(out.forgotten()), None);
        out.shut("no reason");
        assert_eq!(out.confirm(out.forgotten()), None, "everything was confirmed before");
        out.attach(1 << 20, |_, _| ());
        out.open();
        assert!(out.send(b"b\n", true, |_| ()).now_or_never().unwrap().is_ok());
        out.shut("reset");
        assert!(taken(&out).is_none());
        assert_eq!(out.confirm(out.forgotten()).as_deref(), Some("reset"));
        assert_eq!(out.confirm(out.forgotten()), None);
    }

    #[test]
    fn what_the_hub_may_not_have_is_kept_for_the_next_connection() {
        let out = Outgoing::new(true);
        let repeated = || {
            let mut lines = Vec::new();
            let each = |kept: &VecDeque<Kept>| {
                kept.iter().flat_map(Kept::lines).map(|(n, l)| (n, l.to_vec())).collect()
            };
            out.attach(1 << 20, |_, kept| lines = each(kept));
            out.open();
            lines
        };
        let send = |line: &str| out.send(line.as_bytes(), true, |_| ()).now_or_never().unwrap().unwrap();
        assert!(repeated().is_empty());
        send("a\n");
        send("b\n");
        // One ping is under way at a time.
        assert_eq!(taken(&out).unwrap(), b"a\n{\"op\":\"ping\",\"id\":\"sent-1\"}\nb\n");
        assert_eq!(checkpoint("\"sent-1\""), Some(1));
        out.passed(1);
        assert_eq!(taken(&out).unwrap(), b"{\"op\":\"ping\",\"id\":\"sent-2\"}\n");
        send("c\n");
        out.shut("reset");
        assert_eq!(repeated(), [(2, b"b\n".to_vec()), (3, b"c\n".to_vec())]);
        assert_eq!(taken(&out).unwrap(), b"{\"op\":\"ping\",\"id\":\"sent-3\"}\n");
        out.passed(3);
        out.shut("reset");
        assert!(repeated().is_empty() && taken(&out).is_none());
        assert_eq!(out.confirm(3), None, "nothing was lost");
        let long = "x".repeat(MAX_UNANSWERED) + "\n";
        send(&long);
        assert_eq!(taken(&out).unwrap().len(), long.len() + 28);
        let mut late = Box::pin(out.send(b"late\n", true, |_| ()));
        assert!(late.as_mut().now_or_never().is_none(), "too much is unanswered");
        out.passed(4);
        assert!(late.now_or_never().unwrap().is_ok());
    }

    #[test]
    fn after_closing_the_buffer_is_written_and_accepts_nothing() {
        let out = connected();
        out.send_now(|bytes| bytes.extend(b"last\n"));
        out.close("done");
        out.attach(1 << 20, |_, _| ());
        out.open();
        let refused = out.send(b"x\n", false, |_| ()).now_or_never().unwrap();
        assert!(matches!(refused, Err(Error::Disconnected { why }) if why == "done"));
        assert_eq!(taken(&out).unwrap(), b"last\n");
        assert!(!out.take(&mut Vec::new()).now_or_never().unwrap());
    }
}
