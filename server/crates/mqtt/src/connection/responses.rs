//! Withholds a connection's responses while it has pending commands, and then sends them in order.

use super::ActiveConnection;
use crate::codec::packet::reason::UNSPECIFIED;
use crate::codec::packet::{MqttError, PINGRESP, PUBREC};
use hubbub_broker::{CommitStatus, TurnContext};

/// The number of socket reads allowed while responses wait for a commit. Reading ahead lets the
/// server notice a `DISCONNECT`. The limit exists because each new packet may delay the responses
/// further.
const MAX_READ_AHEAD: u8 = 8;

/// A packet that answers one of the client's. `kind` is its packet type.
pub(super) enum Response {
    /// A `PUBACK`, `PUBREC`, `PUBREL` or `PUBCOMP`.
    Ack {
        kind: u8,
        packet_id: u16,
        code: u8,
        /// The commit of the acknowledged message. If it fails, an error is sent instead.
        commit: Option<CommitStatus>,
    },
    /// A `SUBACK` or `UNSUBACK`, with one reason code per filter.
    FilterAck {
        kind: u8,
        packet_id: u16,
        codes: Box<[u8]>,
    },
    Ping,
}

impl Response {
    /// Creates an acknowledgment that depends on no message's commit.
    pub(super) fn ack(kind: u8, packet_id: u16, code: u8) -> Response {
        Response::Ack {
            kind,
            packet_id,
            code,
            commit: None,
        }
    }
}

/// Whether a connection may process more input.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ReadState {
    /// Nothing waits for pending commands.
    Free,
    /// The responses wait for pending commands. This many more reads are allowed, at least one.
    ReadingAhead(u8),
    /// The responses must be sent before any more input is processed.
    Blocked,
}

impl ReadState {
    /// Records that the connection waits for pending commands.
    pub(super) fn begin_wait(&mut self) {
        if *self == ReadState::Free {
            *self = ReadState::ReadingAhead(MAX_READ_AHEAD);
        }
    }

    pub(super) fn count_read(&mut self) {
        match self {
            ReadState::ReadingAhead(1) => *self = ReadState::Blocked,
            ReadState::ReadingAhead(reads_left) => *reads_left -= 1,
            ReadState::Free | ReadState::Blocked => {}
        }
    }

    pub(super) fn stop_reading_ahead(&mut self) {
        if *self != ReadState::Free {
            *self = ReadState::Blocked;
        }
    }
}

impl ActiveConnection {
    /// Sends the queued responses and then any retained messages. Sends nothing while the client
    /// has pending commands.
    pub(super) fn respond(&mut self, turn: &mut TurnContext) -> Result<(), MqttError> {
        let is_confirmed = self.sync_subscriptions();
        if !is_confirmed || self.client.is_waiting() {
            self.read_state.begin_wait();
            return Ok(());
        }

        self.read_state = ReadState::Free;
        self.unanswered_qos2_ids.clear();
        self.subscriptions.on_acknowledged();
        self.send_responses(turn)?;
        self.advance_scans(turn);
        Ok(())
    }

    /// Writes the queued responses in one frame.
    ///
    /// There are no negative acknowledgments before MQTT 5. If a commit has failed, such a client
    /// gets only the earlier responses, and the error disconnects it to make it retransmit.
    fn send_responses(&mut self, turn: &mut TurnContext) -> Result<(), MqttError> {
        let wire = self.wire;
        let mut packets = Vec::new();
        let mut must_disconnect = false;
        for mut response in std::mem::take(&mut self.responses) {
            must_disconnect |= self.apply_commit_failure(&mut response) && !wire.is_v5;
            match response {
                _ if must_disconnect => {}
                Response::Ack {
                    kind,
                    packet_id,
                    code,
                    ..
                } => wire.push_ack(kind, packet_id, code, &mut packets),
                Response::FilterAck {
                    kind,
                    packet_id,
                    codes,
                } => wire.push_packet(kind, &packet_id.to_be_bytes(), &[], &codes, &mut packets),
                Response::Ping => packets.extend([PINGRESP, 0]),
            }
        }

        if !packets.is_empty() {
            turn.write(&self.client, 0, |out| {
                wire.push_framed(out, |out| out.extend(packets))
            });
        }
        if must_disconnect {
            let message = "the database could not store a message";
            return Err(MqttError(UNSPECIFIED, message.into()));
        }
        Ok(())
    }

    /// If `response` acknowledges a message whose commit has failed, makes it negative, releases
    /// its packet ID and returns `true`.
    #[inline]
    fn apply_commit_failure(&self, response: &mut Response) -> bool {
        if let Response::Ack {
            kind,
            packet_id,
            code,
            commit: Some(commit),
        } = response
            && commit.failure().is_some()
        {
            *code = UNSPECIFIED;
            if *kind == PUBREC {
                self.session.release_packet_id(*packet_id);
            }
            return true;
        }
        false
    }
}
