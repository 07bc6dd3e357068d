//! The bounded buffer of lines waiting to be written to the hub.
//!
//! Client handles append whole lines, and the connection's writer takes them all at once. User
//! commands are admitted only while the client is connected and its session is fully restored.
//!
//! An *unacked* line is a publish without a command ID, to which the hub does not reply on success.
//! With reconnection enabled, the buffer stores unacked lines so that it can resend them. They
//! remain *unconfirmed* until the hub replies to a later ping, called a *checkpoint*. As long as
//! there are unconfirmed lines, exactly one checkpoint is in flight.
//!
//! If an unacked line fails with a `storage` error, the session *adopts* all unconfirmed lines: it
//! takes them over from this buffer, and retries them as commands with IDs.

use crate::error::Error;
use event_listener::Event;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Senders wait once this many bytes are buffered. The last line that is admitted may exceed the
/// limit. For comparison, a loopback socket accepts about 200 KiB per write.
const MAX_BUFFERED: usize = 256 << 10;
/// Senders of unacked lines wait once this many bytes are unconfirmed. The last line that is
/// admitted may exceed the limit. This value allows 10 MB/s at a round-trip time of 100 ms.
const MAX_UNCONFIRMED: usize = 1 << 20;
/// A write buffer that has grown beyond this many bytes is freed instead of reused.
const MAX_IDLE_CAPACITY: usize = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct SendBuffer {
    state: Mutex<SendBufferState>,
    /// Wakes the writer when there is data.
    data_ready: Event,
    /// Wakes senders when buffer space or a connection becomes available.
    space_ready: Event,
    /// Wakes the connection's retry loop.
    pub(crate) retry_needed: Event,
    /// Notified when the client is closed.
    close_event: Event,
    /// The hub's maximum line length in bytes. Stored outside the lock because every send reads it.
    max_line: AtomicUsize,
}

#[derive(Debug, Default)]
struct SendBufferState {
    bytes: Vec<u8>,
    connection: ConnectionState,
    /// The number of unacked lines sent.
    unacked_sent: u64,
    /// The number of unacked lines that the hub has confirmed.
    unacked_confirmed: u64,
    /// The reason for a disconnect in which unacked lines may have been lost. Cleared once the loss
    /// has been reported.
    loss_reason: Option<String>,
    /// Whether unacked lines are stored for resending.
    resends_unacked: bool,
    /// The unacked lines that are stored for resending, split into segments at each checkpoint.
    unconfirmed: VecDeque<UnackedSegment>,
    unconfirmed_bytes: usize,
    /// The total size of the unacked lines that the session has adopted for retrying.
    adopted_bytes: usize,
    /// Whether a checkpoint is awaiting its reply.
    checkpoint_in_flight: bool,
}

/// Consecutive unacked lines between two checkpoints.
#[derive(Debug)]
pub(crate) struct UnackedSegment {
    /// The number of unacked lines sent before this segment.
    start: u64,
    /// The number of unacked lines sent up to the end of this segment.
    end: u64,
    lines: Vec<u8>,
}

/// A change in the lines that the session has adopted for retrying. Adopted lines count against
/// [`MAX_UNCONFIRMED`] until they succeed or fail permanently.
#[derive(Debug, Default)]
pub(crate) struct AdoptionChange {
    /// Whether the session has adopted all unconfirmed lines.
    pub(crate) adopts_all: bool,
    /// The total size of the adopted lines that have since succeeded or failed.
    pub(crate) released_bytes: usize,
}

impl UnackedSegment {
    #[cfg(test)]
    pub(crate) fn new(start: u64, line: &[u8]) -> Self {
        UnackedSegment {
            start,
            end: start + 1,
            lines: line.to_owned(),
        }
    }

    /// Returns each line with its one-based index among all unacked lines.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (u64, &[u8])> {
        (self.start + 1..).zip(self.lines.split_inclusive(|byte| *byte == b'\n'))
    }
}

impl SendBufferState {
    fn store_unacked(&mut self, line: &[u8]) {
        if self.unconfirmed.is_empty() {
            self.start_segment(self.unacked_sent - 1);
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

    /// Queues a checkpoint, whose reply confirms all preceding lines, and starts a new segment.
    fn send_checkpoint(&mut self) {
        self.checkpoint_in_flight = true;
        writeln!(
            self.bytes,
            r#"{{"op":"ping","id":"{CHECKPOINT_PREFIX}{}"}}"#,
            self.unacked_sent
        )
        .expect("writing to a Vec cannot fail");
        self.start_segment(self.unacked_sent);
    }

    /// Appends an empty segment that follows the first `start` unacked lines.
    fn start_segment(&mut self, start: u64) {
        self.unconfirmed.push_back(UnackedSegment {
            start,
            end: start,
            lines: Vec::new(),
        });
    }

    /// Returns `true` if there is a connection, even if its session is still being restored.
    fn is_attached(&self) -> bool {
        matches!(
            self.connection,
            ConnectionState::Restoring | ConnectionState::Open
        )
    }
}

/// The prefix of a checkpoint's command ID. The rest of the ID is the number of unacked lines sent
/// so far.
const CHECKPOINT_PREFIX: &str = "sent-";

/// Returns the number of confirmed lines if `re`, the raw command ID in a reply, identifies a
/// checkpoint.
pub(crate) fn parse_checkpoint(re: &str) -> Option<u64> {
    re.strip_prefix('"')?
        .strip_prefix(CHECKPOINT_PREFIX)?
        .strip_suffix('"')?
        .parse()
        .ok()
}

/// The connection state, which determines whether lines are admitted.
#[derive(Debug, Default)]
enum ConnectionState {
    #[default]
    Disconnected,
    /// Connected, but the hub has not yet confirmed all subscriptions.
    Restoring,
    Open,
    /// Closed permanently, for the given reason.
    Closed(String),
}

impl SendBuffer {
    /// Creates an empty, disconnected buffer. If `resends_unacked` is set, unacked lines are stored
    /// for resending after a reconnect.
    pub(crate) fn new(resends_unacked: bool) -> Self {
        SendBuffer {
            state: Mutex::new(SendBufferState {
                resends_unacked,
                ..SendBufferState::default()
            }),
            ..SendBuffer::default()
        }
    }

    /// Appends a line once the client is connected and the buffer has space.
    ///
    /// `on_append` receives the number of unacked lines sent so far. It runs under the lock, before
    /// a reply can arrive, so any state it records belongs to the current connection.
    pub(crate) async fn send(
        &self,
        line: &[u8],
        is_unacked: bool,
        mut on_append: impl FnMut(u64),
    ) -> Result<(), Error> {
        let mut try_append = || {
            let mut state = self.state.lock();
            match &state.connection {
                ConnectionState::Closed(reason) => {
                    return Some(Err(Error::disconnected(reason.clone())));
                }
                ConnectionState::Open if state.bytes.len() >= MAX_BUFFERED => return None,
                ConnectionState::Open
                    if is_unacked
                        && state.unconfirmed_bytes + state.adopted_bytes >= MAX_UNCONFIRMED =>
                {
                    return None;
                }
                ConnectionState::Open => {}
                _ => return None,
            }

            on_append(state.unacked_sent);
            let was_empty = state.bytes.is_empty();
            state.bytes.extend_from_slice(line);
            if is_unacked {
                state.unacked_sent += 1;
                if state.resends_unacked {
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

    /// Appends the output of `write` immediately, ignoring the size limit. Intended for short
    /// control lines.
    ///
    /// `write` is always called, under the buffer's lock, so its output is ordered with all other
    /// sends. The output is discarded if there is no connection.
    pub(crate) fn send_now(&self, write: impl FnOnce(&mut Vec<u8>)) {
        self.send_now_or_adopt(|lines, _| {
            write(lines);
            AdoptionChange::default()
        });
    }

    /// Like [`Self::send_now`], but `write` also receives the unconfirmed lines and may adopt them.
    pub(crate) fn send_now_or_adopt(
        &self,
        write: impl FnOnce(&mut Vec<u8>, &VecDeque<UnackedSegment>) -> AdoptionChange,
    ) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let queued = state.bytes.len();
        let mut discarded = Vec::new();
        let lines = if state.is_attached() {
            &mut state.bytes
        } else {
            &mut discarded
        };
        let adoption = write(lines, &state.unconfirmed);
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

    /// Waits until all adopted lines have succeeded or failed.
    pub(crate) async fn wait_for_retries(&self) -> Result<(), Error> {
        loop {
            let listener = self.space_ready.listen();
            match &*self.state.lock() {
                state if state.adopted_bytes == 0 => return Ok(()),
                SendBufferState {
                    connection: ConnectionState::Closed(reason),
                    ..
                } => return Err(Error::disconnected(reason.clone())),
                _ => {}
            }
            listener.await;
        }
    }

    /// Starts buffering for a new connection. `write` must append the commands that restore the
    /// session, followed by the unconfirmed lines.
    pub(crate) fn attach(
        &self,
        max_line: usize,
        write: impl FnOnce(&mut Vec<u8>, &VecDeque<UnackedSegment>),
    ) {
        let state = &mut *self.state.lock();
        if matches!(state.connection, ConnectionState::Disconnected) {
            self.max_line.store(max_line, Ordering::Relaxed);
            state.connection = ConnectionState::Restoring;
            write(&mut state.bytes, &state.unconfirmed);
            if state.unconfirmed_bytes > 0 {
                state.send_checkpoint();
            }
        }
    }

    /// Waits for data and swaps it into `buffer`. Returns `false` once the client is closed and no
    /// data remains.
    pub(crate) async fn take_queued(&self, buffer: &mut Vec<u8>) -> bool {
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
                if matches!(state.connection, ConnectionState::Closed(_)) {
                    return false;
                }
                self.data_ready.listen()
            };
            listener.await;
        }
    }

    /// Starts admitting user commands after the session has been restored.
    pub(crate) fn open(&self) {
        let mut state = self.state.lock();
        if matches!(state.connection, ConnectionState::Restoring) {
            state.connection = ConnectionState::Open;
        }
        drop(state);
        self.space_ready.notify(usize::MAX);
    }

    /// Discards unwritten data after a disconnect. Senders wait until the next connection is open.
    pub(crate) fn detach(&self, reason: &str) {
        let mut state = self.state.lock();
        state.bytes = Vec::new();
        state.checkpoint_in_flight = false;
        if !state.resends_unacked && state.unacked_sent > state.unacked_confirmed {
            state.loss_reason = Some(reason.to_owned());
            state.unacked_confirmed = state.unacked_sent;
        }
        if !matches!(state.connection, ConnectionState::Closed(_)) {
            state.connection = ConnectionState::Disconnected;
        }
    }

    /// Rejects all further lines. Data that is already buffered is still written.
    pub(crate) fn close(&self, reason: &str) {
        let mut state = self.state.lock();
        if !matches!(state.connection, ConnectionState::Closed(_)) {
            state.connection = ConnectionState::Closed(reason.to_owned());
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

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.state.lock().connection, ConnectionState::Closed(_))
    }

    /// Returns `true` if the client is connected and its session is restored.
    pub(crate) fn is_connected(&self) -> bool {
        matches!(self.state.lock().connection, ConnectionState::Open)
    }

    /// Returns the maximum line length in bytes, excluding the newline.
    pub(crate) fn max_line(&self) -> usize {
        self.max_line.load(Ordering::Relaxed)
    }

    /// Returns the number of unacked lines sent, for passing to [`Self::confirm`].
    pub(crate) fn unacked_sent(&self) -> u64 {
        self.state.lock().unacked_sent
    }

    /// Confirms the first `count` unacked lines. If lines may have been lost in a disconnect since
    /// the previous call, returns the reason for that disconnect.
    pub(crate) fn confirm(&self, count: u64) -> Option<String> {
        let state = &mut *self.state.lock();
        state.unacked_confirmed = state.unacked_confirmed.max(count);
        while let Some(segment) = state
            .unconfirmed
            .pop_front_if(|segment| segment.end <= count)
        {
            state.unconfirmed_bytes -= segment.lines.len();
        }
        state.loss_reason.take()
    }

    /// Handles the reply to a checkpoint, and sends the next one if unconfirmed lines remain.
    pub(crate) fn on_checkpoint(&self, count: u64) {
        self.confirm(count);
        let mut state = self.state.lock();
        state.checkpoint_in_flight = false;
        if state.unconfirmed_bytes > 0 && state.is_attached() {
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
        send_buffer
            .take_queued(&mut buffer)
            .now_or_never()
            .map(|_| buffer)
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
        assert!(
            send_buffer
                .send(&long, false, |_| ())
                .now_or_never()
                .unwrap()
                .is_ok()
        );
        let mut late = Box::pin(send_buffer.send(b"late\n", false, |_| ()));
        assert!(late.as_mut().now_or_never().is_none(), "the buffer is full");
        assert_eq!(
            try_take(&send_buffer).unwrap().len(),
            MAX_BUFFERED + "early\n".len()
        );
        assert!(late.now_or_never().unwrap().is_ok());
    }

    #[test]
    fn disconnect_discards_buffer_and_reports_loss_once() {
        let send_buffer = connected();
        assert!(
            send_buffer
                .send(b"a\n", true, |_| ())
                .now_or_never()
                .unwrap()
                .is_ok()
        );
        assert_eq!(send_buffer.confirm(send_buffer.unacked_sent()), None);
        send_buffer.detach("no reason");
        assert_eq!(
            send_buffer.confirm(send_buffer.unacked_sent()),
            None,
            "everything was confirmed before"
        );
        send_buffer.attach(1 << 20, |_, _| ());
        send_buffer.open();
        assert!(
            send_buffer
                .send(b"b\n", true, |_| ())
                .now_or_never()
                .unwrap()
                .is_ok()
        );
        send_buffer.detach("reset");
        assert!(try_take(&send_buffer).is_none());
        assert_eq!(
            send_buffer.confirm(send_buffer.unacked_sent()).as_deref(),
            Some("reset")
        );
        assert_eq!(send_buffer.confirm(send_buffer.unacked_sent()), None);
    }

    #[test]
    fn unconfirmed_lines_are_resent_after_reconnect() {
        let send_buffer = SendBuffer::new(true);
        let reconnect = || {
            let mut lines = Vec::new();
            let collect_lines = |unconfirmed: &VecDeque<UnackedSegment>| {
                unconfirmed
                    .iter()
                    .flat_map(UnackedSegment::lines)
                    .map(|(n, l)| (n, l.to_vec()))
                    .collect()
            };
            send_buffer.attach(1 << 20, |_, unconfirmed| lines = collect_lines(unconfirmed));
            send_buffer.open();
            lines
        };
        let send = |line: &str| {
            send_buffer
                .send(line.as_bytes(), true, |_| ())
                .now_or_never()
                .unwrap()
                .unwrap()
        };
        assert!(reconnect().is_empty());
        send("a\n");
        send("b\n");
        // Only one checkpoint is in flight at a time.
        assert_eq!(
            try_take(&send_buffer).unwrap(),
            b"a\n{\"op\":\"ping\",\"id\":\"sent-1\"}\nb\n"
        );
        assert_eq!(parse_checkpoint("\"sent-1\""), Some(1));
        send_buffer.on_checkpoint(1);
        assert_eq!(
            try_take(&send_buffer).unwrap(),
            b"{\"op\":\"ping\",\"id\":\"sent-2\"}\n"
        );
        send("c\n");
        send_buffer.detach("reset");
        assert_eq!(reconnect(), [(2, b"b\n".to_vec()), (3, b"c\n".to_vec())]);
        assert_eq!(
            try_take(&send_buffer).unwrap(),
            b"{\"op\":\"ping\",\"id\":\"sent-3\"}\n"
        );
        send_buffer.on_checkpoint(3);
        send_buffer.detach("reset");
        assert!(reconnect().is_empty() && try_take(&send_buffer).is_none());
        assert_eq!(send_buffer.confirm(3), None, "nothing was lost");
        let long = "x".repeat(MAX_UNCONFIRMED) + "\n";
        send(&long);
        // The long line is followed by a checkpoint of 28 bytes.
        assert_eq!(try_take(&send_buffer).unwrap().len(), long.len() + 28);
        let mut late = Box::pin(send_buffer.send(b"late\n", true, |_| ()));
        assert!(
            late.as_mut().now_or_never().is_none(),
            "too much data is unconfirmed"
        );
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
        let result = send_buffer
            .send(b"x\n", false, |_| ())
            .now_or_never()
            .unwrap();
        assert!(matches!(result, Err(Error::Disconnected { reason }) if reason == "done"));
        assert_eq!(try_take(&send_buffer).unwrap(), b"last\n");
        assert!(
            !send_buffer
                .take_queued(&mut Vec::new())
                .now_or_never()
                .unwrap()
        );
    }
}
