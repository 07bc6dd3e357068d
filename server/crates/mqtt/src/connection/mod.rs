//! An established MQTT connection.
//!
//! Packets are processed and answered in order. A response is withheld until the packet's effect
//! has been committed to the database and applied by the other servers (peers). Each such wait
//! counts as a *pending command* of the client.
//!
//! This module reads and dispatches packets. [`publish`] and [`subscribe`] handle them, and
//! [`responses`] answers them.

pub(crate) mod handshake;
mod publish;
mod responses;
mod subscribe;

use self::publish::PendingPublishes;
use self::responses::{ReadState, Response};
use self::subscribe::Subscriptions;
use crate::codec::decode::{self, Connect, MqttVersion, Packet};
use crate::codec::encode::WireFormat;
use crate::codec::packet::reason::*;
use crate::codec::packet::*;
use crate::session::LiveSession;
use crate::sessions::Mqtt;
use crate::sessions::buffer::SessionWrite;
use hubbub_app::Caller;
use hubbub_app::mqtt::db::sessions::Mutation;
use hubbub_broker::{Client, PendingCommand, TurnContext};
use hubbub_net::connection_handler::{CLOSED_BY_CLIENT, Input, LARGE_FRAME_THRESHOLD, Protocol};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_SESSION_EXPIRY_S;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of topic aliases per client. Mosquitto allows 10.
const MAX_TOPIC_ALIASES: u8 = 64;

/// The protocol state of a connection after its `CONNACK`.
struct ActiveConnection {
    mqtt: Arc<Mqtt>,
    client: Arc<Client>,
    caller: Caller,
    session: Arc<LiveSession>,
    wire: WireFormat,
    version: MqttVersion,
    keep_alive_s: u16,
    last_activity: Instant,
    aliases: BTreeMap<u32, Box<str>>,
    subscriptions: Subscriptions,
    /// Responses that have not been sent yet, in order.
    responses: Vec<Response>,
    /// The packet IDs whose `PUBREC` or `PUBCOMP` has not been sent yet.
    unanswered_qos2_ids: BTreeSet<u16>,
    /// Changes to the persistent session that have not been submitted to the write buffer.
    changes: Vec<Mutation>,
    read_state: ReadState,
    index_state: IndexState,
    last_frame_was_large: bool,
    /// Set after a `DISCONNECT` or a fatal error.
    is_closing: bool,
}

/// A connection's view of its server's index of persistent sessions, which must be current
/// before a message with QoS 1 or 2 is published.
#[derive(Clone, Copy, PartialEq)]
enum IndexState {
    Unchecked,
    /// The next packet waits for a refresh. It does so at most once.
    Refreshing,
    /// The index needs no further check until the connection pauses.
    Current,
}

/// Why [`ActiveConnection::process_packets`] has stopped.
enum Pause {
    /// The input or the turn's budget is used up, or the client has disconnected.
    EndOfTurn,
    /// The queued responses must be sent before the next packet is processed.
    ForResponses,
}

impl ActiveConnection {
    /// Creates the connection for a client whose session is open.
    fn new(
        mqtt: &Arc<Mqtt>,
        session: Arc<LiveSession>,
        wire: WireFormat,
        connect: &Connect<'_>,
        now: Instant,
    ) -> Self {
        Self {
            mqtt: mqtt.clone(),
            client: session.client.clone(),
            caller: Caller::new(session.client.clone()),
            subscriptions: Subscriptions::new(&session, connect.is_bridge, now),
            session,
            wire,
            version: connect.version,
            keep_alive_s: connect.keep_alive_s,
            last_activity: now,
            aliases: BTreeMap::new(),
            responses: Vec::new(),
            unanswered_qos2_ids: BTreeSet::new(),
            changes: Vec::new(),
            read_state: ReadState::Free,
            index_state: IndexState::Unchecked,
            last_frame_was_large: false,
            is_closing: false,
        }
    }

    /// Alternates between processing packets and answering them, and advances `unread`.
    fn process_input<'b>(
        &mut self,
        unread: &mut &'b [u8],
        input: Input<'b>,
        turn: &mut TurnContext,
    ) -> Result<(), MqttError> {
        let mut pending = PendingPublishes::new(input.receive_buffer());
        self.respond(turn)?;
        while self.read_state != ReadState::Blocked {
            // The packets that precede an error still take effect, and are answered.
            let pause = self.process_packets(unread, &mut pending, turn);
            let flushed = self.flush(&mut pending, turn);
            self.submit_changes(turn);
            let responded = self.respond(turn);
            flushed?;
            responded?;

            match pause? {
                Pause::ForResponses => self.read_state.stop_reading_ahead(),
                Pause::EndOfTurn if self.is_closing => {
                    self.read_state.stop_reading_ahead();
                    break;
                }
                Pause::EndOfTurn => {
                    self.read_state.count_read();
                    break;
                }
            }
        }
        Ok(())
    }

    /// Processes packets from `unread` until the connection has to pause.
    #[inline]
    fn process_packets<'b>(
        &mut self,
        unread: &mut &'b [u8],
        pending: &mut PendingPublishes<'b>,
        turn: &mut TurnContext,
    ) -> Result<Pause, MqttError> {
        self.index_state = match self.index_state {
            IndexState::Refreshing => IndexState::Current,
            IndexState::Unchecked | IndexState::Current => IndexState::Unchecked,
        };

        while !turn.should_yield() && !self.is_closing {
            if self.subscriptions.has_request() {
                // Consecutive `SUBSCRIBE` packets share one commit and one round trip to the peers.
                let has_subscribed = self.apply_filters(turn) == Some(SUBACK);
                if has_subscribed && unread.first() != Some(&SUBSCRIBE) {
                    return Ok(Pause::ForResponses);
                }
                continue;
            }
            if self.client.is_pipeline_full() {
                return Ok(Pause::ForResponses);
            }

            let max_packet = self.mqtt.server.broker.limits.max_packet;
            let Some((packet, length)) = decode::decode(unread, self.version, max_packet)? else {
                break;
            };
            if !self.try_admit(&packet) {
                return Ok(Pause::ForResponses);
            }
            *unread = &unread[length..];
            self.last_frame_was_large = length >= LARGE_FRAME_THRESHOLD;

            if let Packet::Publish(message, packet_id) = &packet {
                self.publish(message, *packet_id, pending, turn)?;
            } else {
                self.flush(pending, turn)?;
                self.handle_packet(packet, turn)?;
                turn.record_command();
            }
        }
        Ok(Pause::EndOfTurn)
    }

    /// Admits the next packet, or returns `false` if it must wait for the pending commands.
    ///
    /// The `PUBLISH` and the `PUBREL` of one packet ID are committed by different tasks. To keep
    /// them in order, the second waits until the first is answered.
    #[inline]
    fn try_admit(&mut self, packet: &Packet<'_>) -> bool {
        match packet {
            Packet::Publish(message, _) if message.qos == 1 => self.ensure_current_index(),
            Packet::Publish(message, packet_id) if message.qos == 2 => {
                self.ensure_current_index() && self.unanswered_qos2_ids.insert(*packet_id)
            }
            Packet::Ack(PUBREL, packet_id, _) => self.unanswered_qos2_ids.insert(*packet_id),
            _ => true,
        }
    }

    /// Returns `true` if the index of persistent sessions is current. Otherwise, the client has a
    /// pending command until it is.
    #[inline]
    fn ensure_current_index(&mut self) -> bool {
        if self.index_state == IndexState::Unchecked {
            self.index_state = if self.mqtt.await_index(&self.client) {
                IndexState::Refreshing
            } else {
                IndexState::Current
            };
        }
        self.index_state == IndexState::Current
    }

    /// Handles any packet but a `PUBLISH`.
    fn handle_packet(
        &mut self,
        packet: Packet<'_>,
        turn: &mut TurnContext,
    ) -> Result<(), MqttError> {
        match packet {
            Packet::Connect(_) | Packet::Publish(..) => {
                return protocol_error("CONNECT may be sent only once");
            }
            Packet::Ping => self.responses.push(Response::Ping),
            Packet::Ack(PUBREL, packet_id, _) => self.handle_release(packet_id),
            Packet::Ack(kind, packet_id, code) => self.handle_ack(kind, packet_id, code, turn)?,
            Packet::Subscribe(packet_id, subscription_id, filters) => {
                self.subscriptions
                    .begin_subscribe(packet_id, subscription_id, filters);
            }
            Packet::Unsubscribe(packet_id, filters) => {
                self.subscriptions.begin_unsubscribe(packet_id, filters);
            }
            Packet::Disconnect(code, expiry_s) => self.handle_disconnect(code, expiry_s)?,
        }
        Ok(())
    }

    /// Handles the `PUBREL` for a QoS 2 message from the client.
    fn handle_release(&mut self, packet_id: u16) {
        if self.session.release_packet_id(packet_id) {
            self.record_change(|| Mutation::Release(packet_id));
        }
        self.responses
            .push(Response::ack(PUBCOMP, packet_id, SUCCESS));
    }

    /// Handles the `PUBACK`, `PUBREC` or `PUBCOMP` for a message to the client.
    fn handle_ack(
        &mut self,
        kind: u8,
        packet_id: u16,
        code: u8,
        turn: &mut TurnContext,
    ) -> Result<(), MqttError> {
        if !self.session.ack(kind, packet_id, code, turn) {
            return protocol_error("the acknowledgment does not match the QoS of its message");
        }
        if kind == PUBREC && code < UNSPECIFIED {
            self.responses
                .push(Response::ack(PUBREL, packet_id, SUCCESS));
        }
        Ok(())
    }

    /// Handles a `DISCONNECT`, which may change the session's expiry interval.
    fn handle_disconnect(&mut self, code: u8, expiry_s: Option<u32>) -> Result<(), MqttError> {
        let mut state = self.session.state.lock();
        let expiry_s = expiry_s.unwrap_or(state.expiry_s).min(MAX_SESSION_EXPIRY_S);
        if state.expiry_s == 0 && expiry_s > 0 {
            return protocol_error("only CONNECT can make a session persistent");
        }

        state.expiry_s = expiry_s;
        // A normal disconnect discards the will.
        if let Some(will) = state.will.take_if(|_| code == SUCCESS) {
            self.mqtt
                .will_store
                .touch(&will.channel, will.job.is_some());
        }
        self.is_closing = true;
        Ok(())
    }

    /// Records a change for the database if the session is persistent.
    fn record_change(&mut self, change: impl FnOnce() -> Mutation) {
        if self.session.is_persistent() {
            self.changes.push(change());
        }
    }

    /// Submits the recorded changes to the write buffer. Responses are withheld until they are
    /// committed.
    fn submit_changes(&mut self, turn: &TurnContext) {
        if self.subscriptions.has_request() && self.responses.is_empty() {
            // Wait until all of the packet's filters are applied, and save them together. Each
            // commit costs an fsync and an index refresh on every server.
            return;
        }
        if let Some(fence) = self.session.fence
            && !self.changes.is_empty()
        {
            let changes = std::mem::take(&mut self.changes);
            let pending = PendingCommand::new(&self.client);
            let write = SessionWrite::Change(self.session.key, fence, changes, Some(pending));
            self.session.buffer.push(write, turn.now.instant);
        }
    }

    /// Returns when a silent client is disconnected: after one and a half keep-alive intervals
    /// (MQTT 5.0, section 3.1.2.10).
    fn keep_alive_deadline(&self) -> Option<Instant> {
        let timeout = Duration::from_millis(1500 * u64::from(self.keep_alive_s));
        (self.keep_alive_s > 0).then(|| self.last_activity + timeout)
    }

    /// Closes the connection with a `DISCONNECT` that reports `error`.
    fn fail(&mut self, error: MqttError, turn: &mut TurnContext) {
        let mut close_frame = Vec::new();
        self.wire.push_framed(&mut close_frame, |out| {
            self.wire.push_disconnect(error.0, &error.1, &[], out)
        });
        close(&self.mqtt, &self.client, error, close_frame, turn);
        self.is_closing = true;
        self.read_state = ReadState::Free;
    }
}

impl Protocol for ActiveConnection {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        self.caller.refresh();
        self.last_activity = turn.now.instant;
        let mut unread = input.unread();
        if let Err(error) = self.process_input(&mut unread, input, turn) {
            self.fail(error, turn);
        }
        input.unread().len() - unread.len()
    }

    fn is_finished(&self) -> bool {
        self.is_closing && self.read_state == ReadState::Free
    }

    fn is_blocked(&self) -> bool {
        self.read_state == ReadState::Blocked && self.client.is_waiting()
    }

    fn has_work(&self) -> bool {
        self.subscriptions.has_request()
            || self.read_state != ReadState::Free && !self.client.is_waiting()
    }

    fn last_frame_was_large(&self) -> bool {
        self.last_frame_was_large
    }

    fn deadline(&self) -> Option<Instant> {
        self.scan_deadline().or_else(|| self.keep_alive_deadline())
    }

    fn on_deadline(&mut self, turn: &mut TurnContext) {
        let is_silent = self
            .keep_alive_deadline()
            .is_some_and(|at| at <= turn.now.instant);
        if !is_silent || self.can_scan() {
            return self.advance_scans(turn);
        }
        let seconds = self.keep_alive_s;
        let message = format!("no packet received within the keep-alive interval of {seconds} s");
        let error = ProtocolError::new(Code::Timeout, message);
        self.mqtt.close(&self.client, error, turn);
    }

    fn on_disconnect(&mut self, mut reason: &'static str, turn: &mut TurnContext) {
        if self.is_closing {
            reason = CLOSED_BY_CLIENT;
        }
        self.mqtt
            .disconnect(self.session.key, &self.client, reason, turn);
    }
}

/// Closes a connection with an error, sending `close_frame` as its final bytes.
fn close(
    mqtt: &Mqtt,
    client: &Arc<Client>,
    MqttError(reason, message): MqttError,
    close_frame: Vec<u8>,
    turn: &mut TurnContext,
) {
    let code = match reason {
        NOT_AUTHORIZED => Code::NotAllowed,
        TOO_LARGE => Code::TooLarge,
        QUOTA_EXCEEDED => Code::TooMany,
        UNSPECIFIED => Code::Storage,
        _ => Code::BadCommand,
    };
    client.set_close_frame(close_frame.into());
    mqtt.close(client, ProtocolError::new(code, message), turn);
}
