//! An established MQTT connection.
//!
//! Packets are processed and acknowledged in order. An acknowledgment is withheld until the
//! packet's effect has been committed to the database and applied by the other servers (peers).
//! Each such wait counts as a *pending command* of the client.

pub(crate) mod handshake;
mod publish;

use super::codec::decode::{self, Connect, MqttVersion, Packet};
use super::codec::encode::WireFormat;
use super::codec::packet::reason::*;
use super::codec::packet::*;
use super::filter::{NO_LOCAL, RETAIN_AS_PUBLISHED, TopicFilter};
use super::retained::scan::{RetainedScan, ScanStep};
use super::session::LiveSession;
use super::sessions::Mqtt;
use super::sessions::buffer::SessionWrite;
use super::sessions::index::filter_bytes;
use hubbub_core::{Caller, PublishBatch, Server};
use hubbub_hub::{Client, CloseReason, CommitReceipt, MAX_WORK, PendingCommand, TurnContext};
use hubbub_net::connection_handler::{CLOSED_BY_CLIENT, Input, LARGE_FRAME_THRESHOLD, Protocol};
use hubbub_shared::clock;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_PENDING_COMMANDS, MAX_SESSION_EXPIRY_S};
use hubbub_store::repository::mqtt::sessions::Mutation;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The maximum number of topic aliases per client. Mosquitto allows 10.
pub(super) const MAX_TOPIC_ALIASES: u8 = 64;

/// The number of socket reads allowed while responses wait for a commit. Reading ahead lets the
/// server notice a `DISCONNECT`. The limit exists because each new packet may delay the responses
/// further.
const MAX_READ_AHEAD: u8 = 8;
/// The pause between chunks of retained messages, during which the client's packets are read.
const SCAN_PAUSE: Duration = Duration::from_millis(1);

/// The protocol state of a connection after its `CONNACK`.
pub(super) struct ActiveConnection {
    mqtt: Arc<Mqtt>,
    client: Arc<Client>,
    caller: Caller,
    session: Arc<LiveSession>,
    wire: WireFormat,
    version: MqttVersion,
    /// Subscription options that are added to every filter.
    implied_options: u8,
    keep_alive_s: u16,
    last_activity: Instant,
    aliases: BTreeMap<u32, Box<str>>,
    /// One scan for each new subscription whose retained messages are still being sent.
    scans: VecDeque<RetainedScan>,
    next_scan: Instant,
    /// Responses that have not been sent yet, in order.
    responses: Vec<QueuedResponse>,
    /// The packet IDs whose `PUBREC` or `PUBCOMP` has not been sent yet.
    pending_qos2_ids: BTreeSet<u16>,
    /// How many more socket reads are allowed before the responses must be sent (see
    /// `MAX_READ_AHEAD`). `None` unless responses are waiting for pending commands.
    reads_left: Option<u8>,
    /// Changes to the persistent session that have not been submitted to the write buffer.
    changes: Vec<Mutation>,
    /// The total size of the topic filters whose `SUBACK` has not been sent. The tenant's quota
    /// does not include them yet.
    pending_filter_bytes: usize,
    /// The partially applied `SUBSCRIBE` or `UNSUBSCRIBE`, which blocks later packets.
    filter_request: Option<Box<FilterRequest>>,
    /// Whether there are new subscriptions that the peers have yet to confirm.
    needs_subscription_sync: bool,
    /// While the peers are confirming new subscriptions, the number that follows theirs.
    confirming_until: Option<u64>,
    /// Whether the next packet has already waited for the server to refresh its index of persistent
    /// sessions. A packet waits at most once.
    has_awaited_index: bool,
    last_frame_was_large: bool,
    /// Set after a `DISCONNECT` or a fatal error.
    is_closing: bool,
}

/// A `SUBSCRIBE` or `UNSUBSCRIBE` in progress. It may have thousands of filters, so it can span
/// several turns.
struct FilterRequest {
    /// `SUBACK` or `UNSUBACK`.
    ack_type: u8,
    packet_id: u16,
    /// The filters that have yet to be applied.
    filters: std::vec::IntoIter<TopicFilter>,
    /// The reason codes of the filters applied so far.
    codes: Vec<u8>,
}

enum QueuedResponse {
    /// The packet type, the packet ID and the reason code.
    Ack(u8, u16, u8),
    /// The acknowledgment of an accepted message: the fields of `Ack`, and the receipt of the
    /// message's commit. If the commit fails, an error is sent instead.
    Accepted(u8, u16, u8, CommitReceipt),
    /// A `SUBACK` or `UNSUBACK`, with one reason code per filter.
    FilterAck(u8, u16, Box<[u8]>),
    PingResp,
}

/// Closes a connection with an error, sending `close_frame` as its final bytes.
pub(super) fn close(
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
    mqtt.server.hub.close(
        client,
        CloseReason::Error(ProtocolError::new(code, message)),
        turn,
    );
}

/// Consecutive messages to one topic, and the acknowledgments that they require.
struct PendingPublishes<'b> {
    batch: PublishBatch<'b>,
    /// `(packet type, packet ID)` for each message with QoS 1 or 2.
    acks: Vec<(u8, u16)>,
    /// Records whether the batch's commit fails. `None` if no message requires an acknowledgment.
    receipt: Option<CommitReceipt>,
}

impl ActiveConnection {
    /// Creates the connection for a client whose session is open.
    pub(super) fn new(
        mqtt: &Arc<Mqtt>,
        client: &Arc<Client>,
        session: Arc<LiveSession>,
        wire: WireFormat,
        connect: &Connect<'_>,
        now: Instant,
    ) -> Self {
        let scans: VecDeque<_> = session
            .state
            .lock()
            .filters
            .iter()
            .cloned()
            .filter_map(RetainedScan::new)
            .collect();
        Self {
            mqtt: mqtt.clone(),
            client: client.clone(),
            caller: Caller::new(client.clone()),
            session,
            wire,
            version: connect.version,
            implied_options: if connect.is_bridge {
                NO_LOCAL | RETAIN_AS_PUBLISHED
            } else {
                0
            },
            keep_alive_s: connect.keep_alive_s,
            last_activity: now,
            aliases: BTreeMap::new(),
            scans,
            next_scan: now,
            responses: Vec::new(),
            pending_qos2_ids: BTreeSet::new(),
            reads_left: None,
            changes: Vec::new(),
            pending_filter_bytes: 0,
            filter_request: None,
            needs_subscription_sync: false,
            confirming_until: None,
            has_awaited_index: false,
            last_frame_was_large: false,
            is_closing: false,
        }
    }

    /// Processes packets from `unread`. Returns `true` if it stopped because the queued responses
    /// must be sent first.
    #[inline]
    fn process_packets<'b>(
        &mut self,
        unread: &mut &'b [u8],
        pending: &mut PendingPublishes<'b>,
        server: &Server,
        turn: &mut TurnContext,
    ) -> Result<bool, MqttError> {
        let mut is_index_current = std::mem::take(&mut self.has_awaited_index);
        while !turn.should_yield() && !self.is_closing {
            if let Some(request) = self.filter_request.take() {
                // Consecutive `SUBSCRIBE` packets share one commit and one round trip to the peers.
                if self.apply_filters(request, turn) && unread.first() != Some(&SUBSCRIBE) {
                    return Ok(true);
                }
                continue;
            }
            if self.client.pending_commands() >= MAX_PENDING_COMMANDS {
                return Ok(true);
            }

            let Some((packet, length)) =
                decode::decode(unread, self.version, server.hub.limits.max_packet)?
            else {
                break;
            };
            if !is_index_current
                && matches!(&packet, Packet::Publish(message, _) if message.qos > 0)
            {
                self.has_awaited_index = self.mqtt.await_index(&self.client);
                if self.has_awaited_index {
                    return Ok(true);
                }
                is_index_current = true;
            }

            let qos2_packet_id = match &packet {
                Packet::Publish(message, packet_id) if message.qos == 2 => Some(*packet_id),
                Packet::Ack(PUBREL, packet_id, _) => Some(*packet_id),
                _ => None,
            };
            // The `PUBLISH` and `PUBREL` of one packet ID are committed by different tasks. To keep
            // them in order, respond to the first packet before processing the second.
            if qos2_packet_id.is_some_and(|packet_id| !self.pending_qos2_ids.insert(packet_id)) {
                return Ok(true);
            }

            *unread = &unread[length..];
            self.last_frame_was_large = length >= LARGE_FRAME_THRESHOLD;
            if let Packet::Publish(message, packet_id) = &packet {
                self.publish(message, *packet_id, pending, server, turn)?;
                continue;
            }
            self.flush(pending, server, turn)?;
            self.handle_packet(packet, turn)?;
            turn.record_command();
        }
        Ok(false)
    }

    fn handle_packet(
        &mut self,
        packet: Packet<'_>,
        turn: &mut TurnContext,
    ) -> Result<(), MqttError> {
        let response = match packet {
            Packet::Connect(_) | Packet::Publish(..) => {
                return ensure(false, PROTOCOL_ERROR, "CONNECT may be sent only once");
            }
            Packet::Ping => QueuedResponse::PingResp,
            Packet::Ack(PUBREL, packet_id, _) => {
                if self.release_packet_id(packet_id) {
                    self.record_change(|| Mutation::Release(packet_id));
                }
                QueuedResponse::Ack(PUBCOMP, packet_id, SUCCESS)
            }
            Packet::Ack(kind, packet_id, code) => {
                let is_expected = self.session.ack(kind, packet_id, code, turn);
                ensure(
                    is_expected,
                    PROTOCOL_ERROR,
                    "the acknowledgment does not match the QoS of its message",
                )?;
                if kind != PUBREC || code >= UNSPECIFIED {
                    return Ok(());
                }
                QueuedResponse::Ack(PUBREL, packet_id, SUCCESS)
            }
            Packet::Subscribe(packet_id, subscription_id, filters) => {
                let implied_options = self.implied_options;
                let filters = filters.into_iter().map(|(text, options)| {
                    TopicFilter::new(text, options | implied_options, subscription_id)
                });
                self.begin_filter_request(SUBACK, packet_id, filters.collect());
                return Ok(());
            }
            Packet::Unsubscribe(packet_id, filters) => {
                self.begin_filter_request(
                    UNSUBACK,
                    packet_id,
                    filters
                        .into_iter()
                        .map(|text| TopicFilter::new(text, 0, 0))
                        .collect(),
                );
                return Ok(());
            }
            Packet::Disconnect(code, expiry_s) => {
                let state = &mut self.session.state.lock();
                let expiry_s = expiry_s.unwrap_or(state.expiry_s).min(MAX_SESSION_EXPIRY_S);
                ensure(
                    state.expiry_s > 0 || expiry_s == 0,
                    PROTOCOL_ERROR,
                    "only CONNECT can make a session persistent",
                )?;
                // A normal disconnect discards the will.
                state.will.take_if(|_| code == SUCCESS);
                state.expiry_s = expiry_s;
                self.is_closing = true;
                return Ok(());
            }
        };

        self.responses.push(response);
        Ok(())
    }

    fn begin_filter_request(&mut self, ack_type: u8, packet_id: u16, filters: Vec<TopicFilter>) {
        self.filter_request = Some(Box::new(FilterRequest {
            ack_type,
            packet_id,
            filters: filters.into_iter(),
            codes: Vec::new(),
        }));
    }

    /// Applies filters until none remain or the connection must yield. Returns `true` if a
    /// `SUBSCRIBE` was completed.
    fn apply_filters(&mut self, mut request: Box<FilterRequest>, turn: &mut TurnContext) -> bool {
        let is_subscribe = request.ack_type == SUBACK;
        while let Some(filter) = request.filters.next() {
            let code = if is_subscribe {
                self.subscribe(filter, turn)
            } else {
                self.unsubscribe(&filter.text, turn)
            };
            if is_subscribe || self.wire.is_v5 {
                request.codes.push(code);
            }
            turn.record_command();
            if turn.should_yield() && request.filters.len() > 0 {
                self.filter_request = Some(request);
                return false;
            }
        }

        self.needs_subscription_sync |= is_subscribe;
        self.responses.push(QueuedResponse::FilterAck(
            request.ack_type,
            request.packet_id,
            request.codes.into(),
        ));
        is_subscribe
    }

    /// Removes a subscription and returns its `UNSUBACK` reason code.
    fn unsubscribe(&mut self, text: &str, turn: &mut TurnContext) -> u8 {
        let Some(number) = self.session.unsubscribe(text, turn) else {
            return NO_SUBSCRIPTION;
        };
        self.scans.retain(|scan| scan.filter.number != number);
        self.record_change(|| Mutation::Unsubscribe(number));
        SUCCESS
    }

    /// Adds a subscription and returns its `SUBACK` reason code.
    fn subscribe(&mut self, filter: TopicFilter, turn: &mut TurnContext) -> u8 {
        // Include the filters that await their `SUBACK`, because the quota does not count them yet.
        let bytes = self.pending_filter_bytes + filter_bytes(&filter.text);
        let check_quota = || {
            if self.session.is_persistent() {
                self.mqtt.check_session_quota(self.client.tenant(), bytes)
            } else {
                Ok(())
            }
        };
        match self.session.subscribe(filter, check_quota, turn) {
            Ok(filter) => {
                let qos = filter.qos();
                self.pending_filter_bytes = bytes;
                self.record_change(|| Mutation::Subscribe((&filter).into()));
                if filter.retained_pending {
                    self.scans
                        .retain(|scan| scan.filter.number != filter.number);
                    self.scans.extend(RetainedScan::new(filter));
                }
                qos
            }
            Err(error) => {
                self.mqtt.log_rejection(&self.client, &error, turn);
                match error.code {
                    _ if !self.wire.is_v5 => UNSPECIFIED,
                    Code::BadChannel => BAD_FILTER,
                    code => reason_code(code),
                }
            }
        }
    }

    /// Releases a QoS 2 packet ID, so that its next use is treated as a new message. Returns `true`
    /// if it was in use.
    fn release_packet_id(&self, packet_id: u16) -> bool {
        self.session
            .state
            .lock()
            .unreleased_packet_ids
            .remove(&packet_id)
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
        if self.filter_request.is_some() && self.responses.is_empty() {
            // Wait until all of the packet's filters are applied, and save them together. Each
            // commit costs an fsync and an index refresh on every server.
            return;
        }
        if let Some(fence) = self.session.fence
            && !self.changes.is_empty()
        {
            let changes = std::mem::take(&mut self.changes);
            let pending = PendingCommand::new(&self.client);
            self.session.buffer.push(
                SessionWrite::Change(self.session.key, fence, changes, Some(pending)),
                turn.now.instant,
            );
        }
    }

    /// Sends the queued responses and then any retained messages. Sends nothing while the client
    /// has pending commands.
    fn send_responses(&mut self, turn: &mut TurnContext) -> Result<(), MqttError> {
        if std::mem::take(&mut self.needs_subscription_sync) {
            self.mqtt.server.sync_subscriptions(&self.caller, turn);
            self.confirming_until = Some(self.session.state.lock().next_number());
        }
        // Refresh the retained messages only after the peers have confirmed the subscriptions.
        // Otherwise, an update that a peer accepts between the two steps would arrive neither live
        // nor as a retained message.
        if let Some(end) = self.confirming_until.take_if(|_| !self.client.is_waiting()) {
            self.session.confirm_subscriptions(end);
            if !self.scans.is_empty() {
                self.mqtt.catch_up_retained(&self.client);
            }
        }

        let is_waiting = self.confirming_until.is_some() || self.client.is_waiting();
        self.reads_left = is_waiting.then(|| self.reads_left.unwrap_or(MAX_READ_AHEAD));
        if self.reads_left.is_some() {
            return Ok(());
        }

        let wire = self.wire;
        let mut packets = Vec::new();
        let mut must_disconnect = false;
        for response in std::mem::take(&mut self.responses) {
            match response {
                QueuedResponse::Accepted(kind, packet_id, _, receipt)
                    if receipt.failure().is_some() =>
                {
                    if kind == PUBREC {
                        self.release_packet_id(packet_id);
                    }
                    // There are no negative acknowledgments before MQTT 5, so disconnect to make
                    // the client retransmit.
                    must_disconnect = !wire.is_v5;
                    if wire.is_v5 {
                        wire.push_ack(kind, packet_id, UNSPECIFIED, &mut packets);
                    }
                }
                _ if must_disconnect => {}
                QueuedResponse::Ack(kind, packet_id, code)
                | QueuedResponse::Accepted(kind, packet_id, code, _) => {
                    wire.push_ack(kind, packet_id, code, &mut packets)
                }
                QueuedResponse::FilterAck(kind, packet_id, codes) => {
                    wire.push_packet(kind, &packet_id.to_be_bytes(), &[], &codes, &mut packets)
                }
                QueuedResponse::PingResp => packets.extend([PINGRESP, 0]),
            }
        }

        self.pending_qos2_ids.clear();
        if self.filter_request.is_none() {
            self.pending_filter_bytes = 0;
        }
        if !packets.is_empty() {
            turn.write(&self.client, 0, |out| {
                wire.push_framed(out, |out| out.extend(packets))
            });
        }

        ensure(
            !must_disconnect,
            UNSPECIFIED,
            "the database could not store a message",
        )?;
        self.advance_scans(turn);
        Ok(())
    }

    /// Sends retained messages, then the live messages that were deferred in the meantime.
    ///
    /// Uses at most half of the turn's work budget, so that the client's packets are still read.
    fn advance_scans(&mut self, turn: &mut TurnContext) {
        while self.can_scan() && turn.work() < MAX_WORK / 2 {
            let Some(scan) = self.scans.front_mut() else {
                self.scans.shrink_to_fit();
                self.session.resume_live(turn);
                continue;
            };
            match scan.step(&self.mqtt.retained, &self.session, turn) {
                ScanStep::More => {}
                ScanStep::NeedsCatchUp => {
                    self.mqtt.catch_up_retained(&self.client);
                    self.reads_left = Some(MAX_READ_AHEAD);
                }
                ScanStep::Done => drop(self.scans.pop_front()),
            }
        }
        if self.session.is_deferring.load(Ordering::Relaxed) {
            self.next_scan = clock::now() + SCAN_PAUSE;
        }
    }

    /// Returns `true` if there are retained or deferred messages to send and the client can accept
    /// them.
    fn can_scan(&self) -> bool {
        self.session.is_deferring.load(Ordering::Relaxed)
            && self.filter_request.is_none()
            && self.reads_left.is_none()
            && !self.session.has_send_backlog()
            && (self.client.is_drained() || !self.client.outbox.is_backlogged())
    }

    fn process_input<'b>(
        &mut self,
        unread: &mut &'b [u8],
        input: Input<'b>,
        turn: &mut TurnContext,
    ) -> Result<(), MqttError> {
        let server = self.mqtt.server.clone();
        let mut pending = PendingPublishes {
            batch: PublishBatch::new(input.receive_buffer()),
            acks: Vec::new(),
            receipt: None,
        };
        self.send_responses(turn)?;
        while self.reads_left != Some(0) {
            let processed = self.process_packets(unread, &mut pending, &server, turn);
            let flushed = self.flush(&mut pending, &server, turn);
            self.submit_changes(turn);
            let must_respond = flushed.and(self.send_responses(turn)).and(processed)?;
            self.reads_left = self.reads_left.map(|reads| {
                if must_respond || self.is_closing {
                    0
                } else {
                    reads - 1
                }
            });
            if !must_respond {
                break;
            }
        }
        Ok(())
    }
}

impl Protocol for ActiveConnection {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        self.caller.refresh();
        let mut unread = input.unread();
        self.last_activity = turn.now.instant;
        if let Err(error) = self.process_input(&mut unread, input, turn) {
            let mut close_frame = Vec::new();
            self.wire.push_framed(&mut close_frame, |out| {
                self.wire.push_disconnect(error.0, &error.1, &[], out)
            });
            close(&self.mqtt, &self.client, error, close_frame, turn);
            self.is_closing = true;
            self.reads_left = None;
        }
        input.unread().len() - unread.len()
    }

    fn is_finished(&self) -> bool {
        self.is_closing && self.reads_left.is_none()
    }

    fn is_blocked(&self) -> bool {
        self.reads_left == Some(0) && self.client.is_waiting()
    }

    fn has_work(&self) -> bool {
        self.filter_request.is_some() || self.reads_left.is_some() && !self.client.is_waiting()
    }

    fn last_frame_was_large(&self) -> bool {
        self.last_frame_was_large
    }

    fn deadline(&self) -> Option<Instant> {
        if self.can_scan() {
            return Some(self.next_scan);
        }
        // Clients get one and a half keep-alive intervals (MQTT 5.0, section 3.1.2.10).
        (self.keep_alive_s > 0).then(|| {
            self.last_activity + Duration::from_millis(1500 * u64::from(self.keep_alive_s))
        })
    }

    fn on_deadline(&mut self, turn: &mut TurnContext) {
        if self.can_scan()
            || self
                .deadline()
                .is_none_or(|deadline| deadline > turn.now.instant)
        {
            return self.advance_scans(turn);
        }
        let error = ProtocolError::new(
            Code::Timeout,
            format!(
                "no packet received within the keep-alive interval of {} s",
                self.keep_alive_s
            ),
        );
        self.mqtt
            .server
            .hub
            .close(&self.client, CloseReason::Error(error), turn);
    }

    fn on_disconnect(&mut self, reason: &'static str, turn: &mut TurnContext) {
        // Close first, so that the client does not receive its own will.
        self.mqtt.server.hub.close(
            &self.client,
            CloseReason::Silent(if self.is_closing {
                CLOSED_BY_CLIENT
            } else {
                reason
            }),
            turn,
        );
        self.mqtt.disconnect(self.session.key, &self.client, turn);
    }
}
