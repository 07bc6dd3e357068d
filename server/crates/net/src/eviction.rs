//! Keeps the [provisional connections](hubbub_broker::quota::ProvisionalConnections) within their
//! share of the memory, and makes room for new clients.

use super::writer::SocketWriter;
use hubbub_broker::quota::memory;
use hubbub_broker::{Client, CloseReason};
use hubbub_shared::clock;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// An upper bound of the memory of a connection without buffers, in bytes.
const CONNECTION_BYTES: usize = 4 << 10;

impl SocketWriter {
    /// Charges a connection's memory to its tenant. If that fails, registers the connection as
    /// provisional, and evicts provisional connections that exceed their share. Call this after
    /// each of its turns. `input_bytes` is the size of its incomplete input.
    pub fn charge(self: &Arc<Self>, client: &Arc<Client>, input_bytes: usize) {
        // Legacy protocols subscribe a client before it sends a command.
        let has_request =
            client.has_request.load(Ordering::Relaxed) || client.subscription_count() > 0;
        if has_request && client.admission.lock().try_confirm() {
            return;
        }

        let stream_bytes = client.stream().map_or(0, |stream| stream.memory_size());
        let bytes = CONNECTION_BYTES + stream_bytes + input_bytes + client.outbox.queued();
        let addr = client.ip();
        let mut admission = client.admission.lock();
        let bytes = bytes + admission.http_bytes;
        let may_stay = admission
            .provisional
            .get_or_insert_with(|| self.broker.provisional.register(client, addr, clock::now()))
            .resize(bytes, memory::provisional_share());
        drop(admission);
        // A connection without buffers is not evicted at once, so that it can log in.
        if !may_stay && bytes > CONNECTION_BYTES {
            self.evict(client);
        }
        self.trim_provisional();
    }

    /// Evicts provisional connections until they fit their share of the memory.
    pub fn trim_provisional(self: &Arc<Self>) {
        let provisional = &self.broker.provisional;
        while provisional.bytes() > memory::provisional_share()
            && let Some(victim) = provisional.pop_victim(clock::now())
        {
            self.evict(&victim);
        }
    }

    /// Closes a provisional connection. The error is sent only if that does not block.
    pub(crate) fn evict(self: &Arc<Self>, client: &Arc<Client>) {
        let message = "this server is full; log in right after connecting";
        let reason = CloseReason::Error(ProtocolError::new(Code::TooMany, message));
        let mut turn = self.turn();
        self.broker.close(client, reason, &mut turn);
        if turn.take_dirty(client) {
            self.flush(client);
        }
        drop(turn);
        // Otherwise the connection would linger, and keep its socket and its memory.
        if let Some(stream) = client.stream() {
            stream.shutdown(Shutdown::Both);
        }
    }
}
