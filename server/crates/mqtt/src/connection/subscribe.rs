//! Handles `SUBSCRIBE` and `UNSUBSCRIBE` packets.
//!
//! A new subscription passes through four steps: its filter is applied, the peers confirm it, its
//! `SUBACK` is sent, and a *scan* sends its retained messages.

use super::ActiveConnection;
use super::responses::{ReadState, Response};
use crate::codec::packet::reason::*;
use crate::codec::packet::{SUBACK, UNSUBACK, reason_code};
use crate::filter::{NO_LOCAL, RETAIN_AS_PUBLISHED, TopicFilter};
use crate::retained::scan::{RetainedScan, ScanStep};
use crate::session::LiveSession;
use crate::sessions::index::filter_bytes;
use hubbub_app::mqtt::db::sessions::Mutation;
use hubbub_broker::{MAX_WORK, TurnContext};
use hubbub_shared::clock;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The pause between chunks of retained messages, during which the client's packets are read.
const SCAN_PAUSE: Duration = Duration::from_millis(1);

/// A connection's unfinished work on subscriptions. The subscriptions belong to its session.
pub(super) struct Subscriptions {
    /// Subscription options that are added to every filter.
    implied_options: u8,
    /// The partially applied packet, which blocks later ones.
    request: Option<Box<FilterRequest>>,
    /// The total size of the topic filters whose `SUBACK` has not been sent. The tenant's quota
    /// does not include them yet.
    unacknowledged_bytes: usize,
    peer_sync: PeerSync,
    /// One scan for each new subscription whose retained messages are still being sent.
    scans: VecDeque<RetainedScan>,
    next_scan: Instant,
}

/// A `SUBSCRIBE` or `UNSUBSCRIBE` in progress. It may have thousands of filters, so it can span
/// several turns.
struct FilterRequest {
    /// `SUBACK` or `UNSUBACK`.
    ack_kind: u8,
    packet_id: u16,
    /// The filters that have yet to be applied.
    filters: std::vec::IntoIter<TopicFilter>,
    /// The reason codes of the filters applied so far.
    codes: Vec<u8>,
}

/// Whether the peers know a connection's subscriptions.
#[derive(Clone, Copy)]
enum PeerSync {
    Confirmed,
    /// There are new subscriptions that the peers have not been asked to confirm.
    Needed,
    /// The peers are confirming the subscriptions whose numbers are below `end`.
    Confirming {
        end: u64,
    },
}

impl Subscriptions {
    /// Creates the state for a new connection, and resumes the scans that `session` has pending.
    pub(super) fn new(session: &LiveSession, is_bridge: bool, now: Instant) -> Subscriptions {
        let filters = &session.state.lock().filters;
        Subscriptions {
            implied_options: if is_bridge {
                NO_LOCAL | RETAIN_AS_PUBLISHED
            } else {
                0
            },
            request: None,
            unacknowledged_bytes: 0,
            peer_sync: PeerSync::Confirmed,
            scans: filters
                .iter()
                .cloned()
                .filter_map(RetainedScan::new)
                .collect(),
            next_scan: now,
        }
    }

    /// Returns `true` if a packet has filters that have yet to be applied.
    pub(super) fn has_request(&self) -> bool {
        self.request.is_some()
    }

    /// Begins a `SUBSCRIBE`. Each filter comes with its subscription options.
    pub(super) fn begin_subscribe(&mut self, packet_id: u16, id: u32, filters: Vec<(&str, u8)>) {
        let filters = filters
            .into_iter()
            .map(|(text, options)| TopicFilter::new(text, options | self.implied_options, id));
        self.begin(SUBACK, packet_id, filters.collect());
    }

    pub(super) fn begin_unsubscribe(&mut self, packet_id: u16, filters: Vec<&str>) {
        let filters = filters.into_iter().map(|text| TopicFilter::new(text, 0, 0));
        self.begin(UNSUBACK, packet_id, filters.collect());
    }

    /// Records that all completed requests have been acknowledged.
    pub(super) fn on_acknowledged(&mut self) {
        if self.request.is_none() {
            self.unacknowledged_bytes = 0;
        }
    }

    fn begin(&mut self, ack_kind: u8, packet_id: u16, filters: Vec<TopicFilter>) {
        self.request = Some(Box::new(FilterRequest {
            ack_kind,
            packet_id,
            filters: filters.into_iter(),
            codes: Vec::new(),
        }));
    }

    fn cancel_scan(&mut self, number: u64) {
        self.scans.retain(|scan| scan.filter.number != number);
    }
}

impl ActiveConnection {
    /// Applies the filters of the current request until the connection must yield. If none remain,
    /// queues the request's acknowledgment and returns its packet type.
    pub(super) fn apply_filters(&mut self, turn: &mut TurnContext) -> Option<u8> {
        let mut request = self.subscriptions.request.take()?;
        while let Some(filter) = request.filters.next() {
            if request.ack_kind == SUBACK {
                request.codes.push(self.subscribe(filter, turn));
            } else {
                let code = self.unsubscribe(&filter.text, turn);
                if self.wire.is_v5 {
                    request.codes.push(code);
                }
            }

            turn.record_command();
            if turn.should_yield() && request.filters.len() > 0 {
                self.subscriptions.request = Some(request);
                return None;
            }
        }

        if request.ack_kind == SUBACK {
            self.subscriptions.peer_sync = PeerSync::Needed;
        }
        self.responses.push(Response::FilterAck {
            kind: request.ack_kind,
            packet_id: request.packet_id,
            codes: request.codes.into(),
        });
        Some(request.ack_kind)
    }

    /// Adds a subscription and returns its `SUBACK` reason code.
    fn subscribe(&mut self, filter: TopicFilter, turn: &mut TurnContext) -> u8 {
        let bytes = self.subscriptions.unacknowledged_bytes + filter_bytes(&filter.text);
        let filter = match self
            .session
            .subscribe(filter, || self.check_quota(bytes), turn)
        {
            Ok(filter) => filter,
            Err(error) => {
                self.mqtt.log_rejection(&self.client, &error, turn);
                return match error.code {
                    _ if !self.wire.is_v5 => UNSPECIFIED,
                    Code::BadChannel => BAD_FILTER,
                    code => reason_code(code),
                };
            }
        };

        let qos = filter.qos();
        self.subscriptions.unacknowledged_bytes = bytes;
        self.record_change(|| Mutation::Subscribe((&filter).into()));
        if filter.retained_pending {
            self.subscriptions.cancel_scan(filter.number);
            self.subscriptions.scans.extend(RetainedScan::new(filter));
        }
        qos
    }

    /// Removes a subscription and returns its `UNSUBACK` reason code.
    fn unsubscribe(&mut self, text: &str, turn: &mut TurnContext) -> u8 {
        let Some(number) = self.session.unsubscribe(text, turn) else {
            return NO_SUBSCRIPTION;
        };
        self.subscriptions.cancel_scan(number);
        self.record_change(|| Mutation::Unsubscribe(number));
        SUCCESS
    }

    /// Fails if the session is persistent, and its tenant may not store `bytes` more.
    pub(super) fn check_quota(&self, bytes: usize) -> Result<(), ProtocolError> {
        if !self.session.is_persistent() {
            return Ok(());
        }
        self.mqtt.check_session_quota(self.client.tenant(), bytes)
    }

    /// Asks the peers to confirm any new subscriptions. Returns `true` once they have.
    pub(super) fn sync_subscriptions(&mut self) -> bool {
        let end = match self.subscriptions.peer_sync {
            PeerSync::Confirmed => return true,
            PeerSync::Confirming { end } => end,
            PeerSync::Needed => {
                self.mqtt.server.sync_subscriptions(&self.client);
                self.session.state.lock().next_number()
            }
        };
        if self.client.is_waiting() {
            self.subscriptions.peer_sync = PeerSync::Confirming { end };
            return false;
        }

        self.subscriptions.peer_sync = PeerSync::Confirmed;
        self.session.confirm_subscriptions(end);
        // Refresh the retained messages only now. Otherwise, an update that a peer accepts between
        // the two steps would arrive neither live nor as a retained message.
        if !self.subscriptions.scans.is_empty() {
            self.mqtt.catch_up_retained(&self.client);
        }
        true
    }

    /// Sends retained messages, then the live messages that were deferred in the meantime.
    ///
    /// Uses at most half of the turn's work budget, so that the client's packets are still read.
    pub(super) fn advance_scans(&mut self, turn: &mut TurnContext) {
        while self.can_scan() && turn.work() < MAX_WORK / 2 {
            let scans = &mut self.subscriptions.scans;
            let Some(scan) = scans.front_mut() else {
                scans.shrink_to_fit();
                self.session.resume_live(turn);
                continue;
            };
            match scan.step(&self.mqtt.retained, &self.session, turn) {
                ScanStep::More => {}
                ScanStep::NeedsCatchUp => {
                    self.mqtt.catch_up_retained(&self.client);
                    self.read_state.begin_wait();
                }
                ScanStep::Done => drop(scans.pop_front()),
            }
        }
        if self.session.is_deferring.load(Ordering::Relaxed) {
            self.subscriptions.next_scan = clock::now() + SCAN_PAUSE;
        }
    }

    /// Returns when to call [`Self::advance_scans`] again, unless it has nothing to do.
    pub(super) fn scan_deadline(&self) -> Option<Instant> {
        self.can_scan().then_some(self.subscriptions.next_scan)
    }

    /// Returns `true` if there are retained or deferred messages to send and the client can accept
    /// them.
    pub(super) fn can_scan(&self) -> bool {
        self.session.is_deferring.load(Ordering::Relaxed)
            && !self.subscriptions.has_request()
            && self.read_state == ReadState::Free
            && !self.session.has_send_backlog()
            && (self.client.is_drained() || !self.client.outbox.is_backlogged())
    }
}
