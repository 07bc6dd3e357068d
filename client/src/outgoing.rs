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
const MAX_BUFFERED: usize = 256 << 10;
/// How many bytes without a reply are kept for the next connection. A guess: what a hub takes in some milliseconds, and
/// 10 MB a second over a line that answers within 100 ms. Beyond that, senders wait. One more line may exceed it.
const MAX_UNCONFIRMED: usize = 1 << 20;
/// A buffer that a long line has enlarged beyond this is released after it is written.
const MAX_IDLE_CAPACITY: usize = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct SendBuffer {
    state: Mutex<State>,
    /// Wakes the writer when there are bytes.
    data_ready: Event,
    /// Wakes senders when there is room and a connection.
    space_ready: Event,
    /// Wakes the connection's retry loop.
    pub(crate) retry_needed: Event,
    /// Wakes everything that must end with the client.
    close_event: Event,
    /// The longest line, from the hub's reply to `hello`. It is outside the lock because every line is checked.
    max_line: AtomicUsize,
}

#[derive(Debug, Default)]
struct State {
    bytes: Vec<u8>,
    gate: Gate,
    /// How many lines without acknowledgement were sent, and how many of them the hub is known to have processed.
    unacked_sent: u64,
    unacked_confirmed: u64,
    /// Some of these lines were lost with a connection, and the user does not know yet.
    loss_reason: Option<String>,
    /// Whether such lines are kept for the next connection instead.
    resends: bool,
    /// Those lines, in parts. A ping ends each part.
    unconfirmed: VecDeque<UnackedSegment>,
    unconfirmed_bytes: usize,
    /// Bytes of such lines that the session has adopted to retry them.
    adopted_bytes: usize,
    /// Whether a ping is under way that will confirm some of them.
    checkpoint_in_flight: bool,
}

/// Consecutive lines without acknowledgement.
#[derive(Debug)]
pub(crate) struct UnackedSegment {
    /// How many were sent before them.
    start: u64,
    /// How many were sent up to the last of them.
    end: u64,
    lines: Vec<u8>,
}

/// A change of the kept lines that the session retries. They count against the limit until they are released.
#[derive(Debug, Default)]
pub(crate) struct Adoption {
    /// Whether it has adopted all kept lines.
    pub(crate) adopts_all: bool,
    /// Bytes of adopted lines that have been accepted or have failed.
    pub(crate) released_bytes: usize,
}

impl UnackedSegment {
    #[cfg(test)]
    pub(crate) fn new(start: u64, line: &[u8]) -> Self {
        UnackedSegment { start, end: start + 1, lines: line.to_owned() }
    }

    /// Each line, with how many were sent up to it.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (u64, &[u8])> {
        (self.start + 1..).zip(self.lines.split_inclusive(|byte| *byte == b'\n'))
    }
}

impl State {
    fn store_unacked(&mut self, line: &[u8]) {
        if self.unconfirmed.is_empty() {
            let start = self.unacked_sent - 1;
            self.unconfirmed.push_back(UnackedSegment { start, end: start, lines: Vec::new() });
        }
        if let Some(segment) = self.unconfirmed.back_mut() {
            segment.lines.extend_from_slice(line);
            segment.end = self.unacked_sent;
        }
        self.unconfirmed_bytes += line.len();
        if !self.checkpoint_in_flight {
            self.send_checkpoint();
        }
    }

    /// Sends a ping whose answer shows that the hub has everything that was sent before. The next line starts a new part.
    fn send_checkpoint(&mut self) {
        self.checkpoint_in_flight = true;
        writeln!(self.bytes, r#"{{"op":"ping","id":"{CHECKPOINT_PREFIX}{}"}}"#, self.unacked_sent)
            .expect("a vector takes all");
        let start = self.unacked_sent;
        self.unconfirmed.push_back(UnackedSegment { start, end: start, lines: Vec::new() });
    }
}

/// The ids of these pings start with this.
const CHECKPOINT_PREFIX: &str = "sent-";

/// How many lines without acknowledgement the hub has, if this is the `re` of a reply that tells that.
pub(crate) fn parse_checkpoint(re: &str) -> Option<u64> {
    re.strip_prefix('"')?.strip_prefix(CHECKPOINT_PREFIX)?.strip_suffix('"')?.parse().ok()
}

#[derive(Debug, Default)]
enum Gate {
    /// There is no connection.
    #[default]
    Disconnected,
    /// There is a connection, but the hub has not confirmed all subscriptions yet.
    Restoring,
    Open,
    /// Closed for good, and why.
    Closed(String),
}

impl SendBuffer {
    /// An empty buffer without a connection. `keeps` says whether lines without acknowledgement are kept for the next
    /// connection if one is lost.
    pub(crate) fn new(resends: bool) -> Self {
        SendBuffer { state: Mutex::new(State { resends, ..State::default() }), ..SendBuffer::default() }
    }

    /// Appends a line as soon as there is a connection and room. `on_append` runs at that moment, before the reply
    /// can arrive, so what it records belongs to this connection. It gets the number of lines without acknowledgement
    /// that were sent before.
    pub(crate) async fn send(
        &self,
        line: &[u8],
        is_unacked: bool,
        mut on_append: impl FnMut(u64),
    ) -> Result<(), Error> {
        let mut try_append = || {
            let mut state = self.state.lock();
            match &state.gate {
                Gate::Closed(reason) => return Some(Err(Error::disconnected(reason.clone()))),
                Gate::Open if state.bytes.len() >= MAX_BUFFERED => return None,
                Gate::Open if is_unacked && state.unconfirmed_bytes + state.adopted_bytes >= MAX_UNCONFIRMED => {
                    return None
                }
                Gate::Open => {}
                _ => return None,
            }
            on_append(state.unacked_sent);
            let was_empty = state.bytes.is_empty();
            state.bytes.extend_from_slice(line);
            if is_unacked {
                state.unacked_sent += 1;
                if state.resends {
                    state.store_unacked(line);
                }
            }
            drop(state);
            if was_empty {
                self.data_ready.notify(1);
            }
            Some(Ok(()))
        };
        loop {
            if let Some(result) = try_append() {
                return result;
            }
            let listener = self.space_ready.listen();
            if let Some(result) = try_append() {
                return result;
            }
            listener.await;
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
    pub(crate) fn update(&self, write: impl FnOnce(&mut Vec<u8>, &VecDeque<UnackedSegment>) -> Adoption) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let (queued, mut discarded) = (state.bytes.len(), Vec::new());
        let is_attached = matches!(state.gate, Gate::Restoring | Gate::Open);
        let adoption = write(if is_attached { &mut state.bytes } else { &mut discarded }, &state.unconfirmed);
        if adoption.adopts_all {
            state.unconfirmed.clear();
            state.adopted_bytes += std::mem::take(&mut state.unconfirmed_bytes);
        }
        state.adopted_bytes -= adoption.released_bytes;
        let has_new_data = state.bytes.len() > queued;
        drop(guard);

        if has_new_data {
            self.data_ready.notify(1);
        }
        if adoption.released_bytes > 0 {
            self.space_ready.notify(usize::MAX);
        }
    }

    /// Waits until all adopted lines have been accepted or have failed.
    pub(crate) async fn wait_for_retries(&self) -> Result<(), Error> {
        loop {
            let listener = self.space_ready.listen();
            match &*self.state.lock() {
                State { adopted_bytes: 0, .. } => return Ok(()),
                State { gate: Gate::Closed(reason), .. } => return Err(Error::disconnected(reason.clone())),
                _ => {}
            }
            listener.await;
        }
    }

    /// There is a new connection. The lines that restore the client's state come first. `write` also repeats the lines
    /// that were kept.
    pub(crate) fn attach(&self, max_line: usize, write: impl FnOnce(&mut Vec<u8>, &VecDeque<UnackedSegment>)) {
        let state = &mut *self.state.lock();
        if matches!(state.gate, Gate::Disconnected) {
            self.max_line.store(max_line, Ordering::Relaxed);
            state.gate = Gate::Restoring;
            write(&mut state.bytes, &state.unconfirmed);
            if state.unconfirmed_bytes > 0 {
                state.send_checkpoint();
            }
        }
    }

    /// Waits for bytes and takes all of them; the empty `buffer` replaces them. Returns false when the client is
    /// closed and nothing is left.
    pub(crate) async fn take(&self, buffer: &mut Vec<u8>) -> bool {
        buffer.clear();
        if buffer.capacity() > MAX_IDLE_CAPACITY {
            *buffer = Vec::new();
        }
        loop {
            let listener = {
                let mut state = self.state.lock();
                if !state.bytes.is_empty() {
                    std::mem::swap(&mut state.bytes, buffer);
                    drop(state);
                    self.space_ready.notify(usize::MAX);
                    return true;
                }
                if matches!(state.gate, Gate::Closed(_)) {
                    return false;
                }
                self.data_ready.listen()
            };
            listener.await;
        }
    }

    /// Everything is restored. Lets users' lines pass.
    pub(crate) fn open(&self) {
        let mut state = self.state.lock();
        if matches!(state.gate, Gate::Restoring) {
            state.gate = Gate::Open;
        }
        drop(state);
        self.space_ready.notify(usize::MAX);
    }

    /// The connection is lost. Drops the unwritten bytes, and makes users wait.
    pub(crate) fn detach(&self, reason: &str) {
        let mut state = self.state.lock();
        state.bytes = Vec::new();
        state.checkpoint_in_flight = false;
        if !state.resends && state.unacked_sent > state.unacked_confirmed {
            state.loss_reason = Some(reason.to_owned());
            state.unacked_confirmed = state.unacked_sent;
        }
        if !matches!(state.gate, Gate::Closed(_)) {
            state.gate = Gate::Disconnected;
        }
    }

    /// Closes the gate for good. What is in the buffer is still written.
    pub(crate) fn close(&self, reason: &str) {
        let mut state = self.state.lock();
        if !matches!(state.gate, Gate::Closed(_)) {
            state.gate = Gate::Closed(reason.to_owned());
        }
        drop(state);
        for event in [&self.data_ready, &self.space_ready, &self.close_event] {
            event.notify(usize::MAX);
        }
    }

    /// Waits until the client is closed.
    pub(crate) async fn closed(&self) {
        let listener = self.close_event.listen();
        if !self.is_closed() {
            listener.await;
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
    pub(crate) fn unacked_sent(&self) -> u64 {
        self.state.lock().unacked_sent
    }

    /// The hub has processed all lines up to this count. If any were lost with a connection since the last call,
    /// returns the reason.
    pub(crate) fn confirm(&self, count: u64) -> Option<String> {
        let state = &mut *self.state.lock();
        state.unacked_confirmed = state.unacked_confirmed.max(count);
        while let Some(segment) = state.unconfirmed.pop_front_if(|segment| segment.end <= count) {
            state.unconfirmed_bytes -= segment.lines.len();
        }
        state.loss_reason.take()
    }

    /// The answer to a ping has come: the hub has all lines up to this count. Asks again if there are more.
    pub(crate) fn on_checkpoint(&self, count: u64) {
        self.confirm(count);
        let mut state = self.state.lock();
        state.checkpoint_in_flight = false;
        if state.unconfirmed_bytes > 0 && matches!(state.gate, Gate::Restoring | Gate::Open) {
            state.send_checkpoint();
            self.data_ready.notify(1);
        }
        drop(state);
        self.space_ready.notify(usize::MAX);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use futures::FutureExt;

    fn connected() -> SendBuffer {
        let send_buffer = SendBuffer::default();
        send_buffer.attach(1 << 20, |_, _| ());
        send_buffer.open();
        send_buffer
    }

    fn try_take(send_buffer: &SendBuffer) -> Option<Vec<u8>> {
        let mut buffer = Vec::new();
        send_buffer.take(&mut buffer).now_or_never().map(|_| buffer)
    }

    #[test]
    fn send_waits_for_connection_and_buffer_space() {
        let send_buffer = SendBuffer::default();
        send_buffer.open();
        send_buffer.send_now(|bytes| bytes.extend(b"nowhere\n"));
        let mut early = Box::pin(send_buffer.send(b"early\n", false, |_| ()));
        assert!(early.as_mut().now_or_never().is_none());
        send_buffer.attach(1 << 20, |bytes, _| bytes.extend(b"restore\n"));
        send_buffer.send_now(|bytes| bytes.extend(b"more\n"));
        assert!(early.as_mut().now_or_never().is_none());
        assert_eq!(try_take(&send_buffer).unwrap(), b"restore\nmore\n");
        send_buffer.open();
        assert!(early.now_or_never().unwrap().is_ok());
        let long = vec![b'x'; MAX_BUFFERED];
        assert!(send_buffer.send(&long, false, |_| ()).now_or_never().unwrap().is_ok());
        let mut late = Box::pin(send_buffer.send(b"late\n", false, |_| ()));
        assert!(late.as_mut().now_or_never().is_none(), "the buffer is full");
        assert_eq!(try_take(&send_buffer).unwrap().len(), MAX_BUFFERED + 6);
        assert!(late.now_or_never().unwrap().is_ok());
    }

    #[test]
    fn disconnect_discards_buffer_and_reports_loss_once() {
        let send_buffer = connected();
        assert!(send_buffer.send(b"a\n", true, |_| ()).now_or_never().unwrap().is_ok());
        assert_eq!(send_buffer.confirm(send_buffer.unacked_sent()), None);
        send_buffer.detach("no reason");
        assert_eq!(send_buffer.confirm(send_buffer.unacked_sent()), None, "everything was confirmed before");
        send_buffer.attach(1 << 20, |_, _| ());
        send_buffer.open();
        assert!(send_buffer.send(b"b\n", true, |_| ()).now_or_never().unwrap().is_ok());
        send_buffer.detach("reset");
        assert!(try_take(&send_buffer).is_none());
        assert_eq!(send_buffer.confirm(send_buffer.unacked_sent()).as_deref(), Some("reset"));
        assert_eq!(send_buffer.confirm(send_buffer.unacked_sent()), None);
    }

    #[test]
    fn unconfirmed_lines_are_resent_after_reconnect() {
        let send_buffer = SendBuffer::new(true);
        let reconnect = || {
            let mut lines = Vec::new();
            let collect_lines = |unconfirmed: &VecDeque<UnackedSegment>| {
                unconfirmed.iter().flat_map(UnackedSegment::lines).map(|(n, l)| (n, l.to_vec())).collect()
            };
            send_buffer.attach(1 << 20, |_, unconfirmed| lines = collect_lines(unconfirmed));
            send_buffer.open();
            lines
        };
        let send = |line: &str| send_buffer.send(line.as_bytes(), true, |_| ()).now_or_never().unwrap().unwrap();
        assert!(reconnect().is_empty());
        send("a\n");
        send("b\n");
        // One ping is under way at a time.
        assert_eq!(try_take(&send_buffer).unwrap(), b"a\n{\"op\":\"ping\",\"id\":\"sent-1\"}\nb\n");
        assert_eq!(parse_checkpoint("\"sent-1\""), Some(1));
        send_buffer.on_checkpoint(1);
        assert_eq!(try_take(&send_buffer).unwrap(), b"{\"op\":\"ping\",\"id\":\"sent-2\"}\n");
        send("c\n");
        send_buffer.detach("reset");
        assert_eq!(reconnect(), [(2, b"b\n".to_vec()), (3, b"c\n".to_vec())]);
        assert_eq!(try_take(&send_buffer).unwrap(), b"{\"op\":\"ping\",\"id\":\"sent-3\"}\n");
        send_buffer.on_checkpoint(3);
        send_buffer.detach("reset");
        assert!(reconnect().is_empty() && try_take(&send_buffer).is_none());
        assert_eq!(send_buffer.confirm(3), None, "nothing was lost");
        let long = "x".repeat(MAX_UNCONFIRMED) + "\n";
        send(&long);
        assert_eq!(try_take(&send_buffer).unwrap().len(), long.len() + 28);
        let mut late = Box::pin(send_buffer.send(b"late\n", true, |_| ()));
        assert!(late.as_mut().now_or_never().is_none(), "too much is unanswered");
        send_buffer.on_checkpoint(4);
        assert!(late.now_or_never().unwrap().is_ok());
    }

    #[test]
    fn closed_buffer_drains_and_rejects_new_lines() {
        let send_buffer = connected();
        send_buffer.send_now(|bytes| bytes.extend(b"last\n"));
        send_buffer.close("done");
        send_buffer.attach(1 << 20, |_, _| ());
        send_buffer.open();
        let result = send_buffer.send(b"x\n", false, |_| ()).now_or_never().unwrap();
        assert!(matches!(result, Err(Error::Disconnected { reason }) if reason == "done"));
        assert_eq!(try_take(&send_buffer).unwrap(), b"last\n");
        assert!(!send_buffer.take(&mut Vec::new()).now_or_never().unwrap());
    }
}
