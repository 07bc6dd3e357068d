//! A client after its `CONNECT`: runs its packets, and answers them in order. The answers wait until what they promise is
//! true: on disk, and known to the other servers.

mod publish;

use super::buffer::Write;
use super::filter::{Filter, KEEPS_RETAIN, NO_LOCAL};
use super::index::filter_bytes;
use super::packet::reason::*;
use super::packet::*;
use super::read::{self, Connect, Packet, Version};
use super::scan::{Scan, Step};
use super::session::Session;
use super::sessions::Mqtt;
use super::write::Wire;
use crate::net::connection::{Input, Protocol, LONG_UNIT};
use crate::operations::{Caller, Run, Server};
use hubbub_hub::{Batch, Client, CommitReceipt, Farewell, PendingCommand, MAX_WORK};
use hubbub_shared::limits::{MAX_OPEN_QUESTIONS, MAX_SESSION_EXPIRY_S};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::sessions::Change;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Topic aliases of one client. A guess; mosquitto allows 10.
pub const MAX_ALIASES: u8 = 64;

/// Reads while answers wait for the disk. A `DISCONNECT` must not stay unread, and the answers must not wait for ever. A guess.
const READS_AHEAD: u8 = 8;
/// The pause between two parts of the retained messages, in which the client is read.
const SCAN_PAUSE: Duration = Duration::from_millis(1);

/// One client.
pub struct Connection {
    mqtt: Arc<Mqtt>,
    client: Arc<Client>,
    caller: Caller,
    session: Arc<Session>,
    wire: Wire,
    version: Version,
    /// Options that all its subscriptions have.
    options: u8,
    keep_alive_s: u16,
    last_sign: Instant,
    aliases: BTreeMap<u32, Box<str>>,
    scans: VecDeque<Scan>,
    next_scan: Instant,
    /// Answers that are not sent yet.
    answers: Vec<Answer>,
    /// The packet ids whose `PUBREC` or `PUBCOMP` is not sent yet.
    unanswered: BTreeSet<u16>,
    /// Set while answers wait until nothing is pending: how often packets may still be read meanwhile.
    reads_left: Option<u8>,
    /// The changes of a persistent session that are not submitted yet.
    changes: Vec<Change>,
    /// The bytes that the index will charge for the subscriptions that are not acknowledged yet.
    unsaved_bytes: usize,
    /// The packet whose filters are being applied. No other is read meanwhile.
    request: Option<Box<FilterRequest>>,
    /// Whether there are new subscriptions that the other servers have not been asked to confirm.
    has_subscribed: bool,
    /// Whether the cache of retained messages must catch up, once the new subscriptions count on all servers.
    needs_catch_up: bool,
    /// Whether the unread packets have waited for a refresh of the index of sessions.
    has_awaited_index: bool,
    sends_long_units: bool,
    /// Whether it has sent `DISCONNECT`.
    has_left: bool,
}

/// A `SUBSCRIBE` or `UNSUBSCRIBE`. It may have thousands of filters, so it can take several batches.
struct FilterRequest {
    /// `SUBACK` or `UNSUBACK`.
    answer: u8,
    packet: u16,
    /// The filters that are not applied yet.
    filters: std::vec::IntoIter<Filter>,
    /// The reason codes of the others.
    codes: Vec<u8>,
}

enum Answer {
    /// The packet type, its id, and its reason code.
    Ack(u8, u16, u8),
    /// The same for a message that was accepted. The code applies unless the receipt has a failure.
    Accepted(u8, u16, u8, CommitReceipt),
    /// To `SUBSCRIBE` or `UNSUBSCRIBE`, with a reason code for each filter.
    Filters(u8, u16, Box<[u8]>),
    Pong,
}

/// Ends a connection with these last words.
pub fn close(
    mqtt: &Mqtt,
    client: &Arc<Client>,
    Failure(reason, why): Failure,
    words: Vec<u8>,
    batch: &mut Batch,
) {
    let code = match reason {
        NOT_AUTHORIZED => Code::NotAllowed,
        TOO_LARGE => Code::TooLarge,
        QUOTA_EXCEEDED => Code::TooMany,
        UNSPECIFIED => Code::Storage,
        _ => Code::BadCommand,
    };
    client.set_last_words(words.into());
    mqtt.server.hub.close(client, Farewell::Sent(Refusal::new(code, why)), batch);
}

/// Consecutive messages to one topic, and the answers that they want.
struct Messages<'b> {
    run: Run<'b>,
    acks: Vec<(u8, u16)>,
    /// The outcome of the run. `None` if no message wants an answer.
    receipt: Option<CommitReceipt>,
}

impl Connection {
    /// A client that has its session.
    pub fn new(
        mqtt: &Arc<Mqtt>,
        client: &Arc<Client>,
        session: Arc<Session>,
        wire: Wire,
        connect: &Connect<'_>,
        now: Instant,
    ) -> Connection {
        let scans: VecDeque<_> = session.state.lock().filters.iter().cloned().filter_map(Scan::new).collect();
        Connection {
            mqtt: mqtt.clone(),
            client: client.clone(),
            caller: Caller::new(client.clone()),
            session,
            wire,
            version: connect.version,
            options: if connect.is_bridge { NO_LOCAL | KEEPS_RETAIN } else { 0 },
            keep_alive_s: connect.keep_alive_s,
            last_sign: now,
            aliases: BTreeMap::new(),
            scans,
            next_scan: now,
            answers: Vec::new(),
            unanswered: BTreeSet::new(),
            reads_left: None,
            changes: Vec::new(),
            unsaved_bytes: 0,
            request: None,
            has_subscribed: false,
            needs_catch_up: false,
            has_awaited_index: false,
            sends_long_units: false,
            has_left: false,
        }
    }

    /// Runs packets. Returns true if it has stopped so that they are answered first.
    #[inline]
    fn read<'b>(
        &mut self,
        unread: &mut &'b [u8],
        messages: &mut Messages<'b>,
        server: &Server,
        batch: &mut Batch,
    ) -> Result<bool, Failure> {
        let mut is_index_current = std::mem::take(&mut self.has_awaited_index);
        while !batch.is_long() && !self.has_left {
            if let Some(request) = self.request.take() {
                // Consecutive `SUBSCRIBE` packets share their commit and their round trips to other servers.
                if self.apply_filters(request, batch) && unread.first() != Some(&SUBSCRIBE) {
                    return Ok(true);
                }
                continue;
            }
            if self.client.pending_commands() >= MAX_OPEN_QUESTIONS {
                return Ok(true);
            }
            let Some((packet, length)) = read::read(unread, self.version, server.hub.limits.max_packet)?
            else {
                break;
            };
            if !is_index_current && matches!(&packet, Packet::Publish(message, _) if message.qos > 0) {
                self.has_awaited_index = self.mqtt.await_index(&self.client);
                if self.has_awaited_index {
                    return Ok(true);
                }
                is_index_current = true;
            }
            let exchange = match &packet {
                Packet::Publish(message, packet) if message.qos == 2 => Some(*packet),
                Packet::Ack(PUBREL, packet, _) => Some(*packet),
                _ => None,
            };
            // The steps of one QoS 2 exchange commit on different paths, so each waits for the outcome of the one before.
            if exchange.is_some_and(|packet| !self.unanswered.insert(packet)) {
                return Ok(true);
            }
            *unread = &unread[length..];
            self.sends_long_units = length >= LONG_UNIT;
            if let Packet::Publish(message, packet) = &packet {
                self.publish(message, *packet, messages, server, batch)?;
                continue;
            }
            self.flush(messages, server, batch)?;
            self.run(packet, batch)?;
            batch.ran_command();
        }
        Ok(false)
    }

    fn run(&mut self, packet: Packet<'_>, batch: &mut Batch) -> Result<(), Failure> {
        let answer = match packet {
            Packet::Connect(_) | Packet::Publish(..) => {
                return ensure(false, PROTOCOL_ERROR, "CONNECT may come only once")
            }
            Packet::Ping => Answer::Pong,
            Packet::Ack(PUBREL, packet, _) => {
                if self.forget(packet) {
                    self.change(|| Change::Release(packet));
                }
                Answer::Ack(PUBCOMP, packet, SUCCESS)
            }
            Packet::Ack(kind, packet, code) => {
                let is_expected = self.session.ack(kind, packet, code, batch);
                ensure(
                    is_expected,
                    PROTOCOL_ERROR,
                    "the acknowledgement does not fit the QoS of its message",
                )?;
                if kind != PUBREC || code >= UNSPECIFIED {
                    return Ok(());
                }
                Answer::Ack(PUBREL, packet, SUCCESS)
            }
            Packet::Subscribe(packet, id, filters) => {
                let common = self.options;
                let filters =
                    filters.into_iter().map(|(text, options)| Filter::new(text, options | common, id));
                self.begin_request(SUBACK, packet, filters.collect());
                return Ok(());
            }
            Packet::Unsubscribe(packet, filters) => {
                self.begin_request(
                    UNSUBACK,
                    packet,
                    filters.into_iter().map(|text| Filter::new(text, 0, 0)).collect(),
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
                state.will.take_if(|_| code == SUCCESS);
                (state.expiry_s, self.has_left) = (expiry_s, true);
                return Ok(());
            }
        };
        self.answers.push(answer);
        Ok(())
    }

    fn begin_request(&mut self, answer: u8, packet: u16, filters: Vec<Filter>) {
        self.request =
            Some(Box::new(FilterRequest { answer, packet, filters: filters.into_iter(), codes: Vec::new() }));
    }

    /// Applies filters until the batch is long. Returns true if that completes a `SUBSCRIBE`.
    fn apply_filters(&mut self, mut request: Box<FilterRequest>, batch: &mut Batch) -> bool {
        let subscribes = request.answer == SUBACK;
        while let Some(filter) = request.filters.next() {
            let code = if subscribes {
                self.subscribe(filter, batch)
            } else {
                self.unsubscribe(&filter.text, batch)
            };
            request.codes.extend((subscribes || self.wire.is_v5).then_some(code));
            batch.ran_command();
            if batch.is_long() && request.filters.len() > 0 {
                self.request = Some(request);
                return false;
            }
        }

        self.has_subscribed |= subscribes;
        self.answers.push(Answer::Filters(request.answer, request.packet, request.codes.into()));
        subscribes
    }

    /// Returns the reason code.
    fn unsubscribe(&mut self, text: &str, batch: &mut Batch) -> u8 {
        let Some(number) = self.session.unsubscribe(text, batch) else { return NO_SUBSCRIPTION };
        self.scans.retain(|scan| scan.filter.number != number);
        self.change(|| Change::Unsubscribe(number));
        SUCCESS
    }

    /// Returns the reason code.
    fn subscribe(&mut self, filter: Filter, batch: &mut Batch) -> u8 {
        // The index does not have the unacknowledged filters yet.
        let bytes = self.unsaved_bytes + filter_bytes(&filter.text);
        let admit =
            || self.session.fence.map_or(Ok(()), |_| self.mqtt.check_growth(self.client.tenant(), bytes));
        match self.session.subscribe(filter, admit, batch) {
            Ok(filter) => {
                let qos = filter.qos();
                self.unsaved_bytes = bytes;
                self.change(|| Change::Subscribe((&filter).into()));
                if filter.lacks_retained {
                    self.scans.retain(|scan| scan.filter.number != filter.number);
                    self.scans.extend(Scan::new(filter));
                }
                qos
            }
            Err(refusal) => {
                self.mqtt.log(self.caller.name.as_str(), &refusal, batch);
                match refusal.code {
                    _ if !self.wire.is_v5 => UNSPECIFIED,
                    Code::BadChannel => BAD_FILTER,
                    code => reason_of(code),
                }
            }
        }
    }

    /// Makes this connection take the next QoS 2 message with this packet id for a new one. Returns whether the id was in use.
    fn forget(&self, packet: u16) -> bool {
        self.session.state.lock().received.remove(&packet)
    }

    /// Notes a change of the session, if that is persistent.
    fn change(&mut self, change: impl FnOnce() -> Change) {
        self.changes.extend(self.session.fence.map(|_| change()));
    }

    /// Submits the changes of the session. The answers wait until they are committed.
    fn save(&mut self, batch: &Batch) {
        if self.request.is_some() && self.answers.is_empty() {
            // Each commit costs an fsync and a refresh on every server, so a packet's filters are saved together.
            return;
        }
        if let Some(fence) = self.session.fence.filter(|_| !self.changes.is_empty()) {
            let (changes, hold) = (std::mem::take(&mut self.changes), PendingCommand::new(&self.client));
            self.session
                .buffer
                .push(Write::Change(self.session.key, fence, changes, Some(hold)), batch.now.instant);
        }
    }

    /// Sends the answers, unless they must wait, and then retained messages.
    fn answer(&mut self, batch: &mut Batch) -> Result<(), Failure> {
        if std::mem::take(&mut self.has_subscribed) {
            self.mqtt.server.await_servers(&self.caller, batch);
            self.needs_catch_up = !self.scans.is_empty();
        }
        // Not earlier: an update that another server accepts in between would come neither live nor as a retained message.
        if self.needs_catch_up && !self.client.is_waiting() {
            self.needs_catch_up = false;
            self.mqtt.catch_up(&self.client);
        }
        let is_waiting = self.needs_catch_up || self.client.is_waiting();
        self.reads_left = is_waiting.then(|| self.reads_left.unwrap_or(READS_AHEAD));
        if self.reads_left.is_some() {
            return Ok(());
        }
        let (wire, mut packets, mut is_cut) = (self.wire, Vec::new(), false);
        for answer in std::mem::take(&mut self.answers) {
            match answer {
                Answer::Accepted(kind, packet, _, receipt) if receipt.failure().is_some() => {
                    if kind == PUBREC {
                        self.forget(packet);
                    }
                    // Older versions cannot say no. Their clients send again after a reconnect.
                    is_cut = !wire.is_v5;
                    if wire.is_v5 {
                        wire.push_ack(kind, packet, UNSPECIFIED, &mut packets);
                    }
                }
                _ if is_cut => {}
                Answer::Ack(kind, packet, code) | Answer::Accepted(kind, packet, code, _) => {
                    wire.push_ack(kind, packet, code, &mut packets)
                }
                Answer::Filters(kind, packet, codes) => {
                    wire.push_packet(kind, &packet.to_be_bytes(), &[], &codes, &mut packets)
                }
                Answer::Pong => packets.extend([PINGRESP, 0]),
            }
        }
        self.unanswered.clear();
        if self.request.is_none() {
            self.unsaved_bytes = 0;
        }
        if !packets.is_empty() {
            batch.write(&self.client, 0, |out| wire.push(out, |out| out.extend(packets)));
        }
        ensure(!is_cut, UNSPECIFIED, "the database could not store a message")?;
        self.scan(batch);
        Ok(())
    }

    /// Sends some retained messages, and after them the deferred live ones. It stops before the batch is long: the client
    /// would not be read then.
    fn scan(&mut self, batch: &mut Batch) {
        while self.may_scan() && batch.work() < MAX_WORK / 2 {
            let Some(scan) = self.scans.front_mut() else {
                self.scans.shrink_to_fit();
                self.session.resume_live(batch);
                continue;
            };
            match scan.step(&self.mqtt.retained, &self.session, batch) {
                Step::More => {}
                Step::Unsettled => {
                    self.mqtt.catch_up(&self.client);
                    self.reads_left = Some(READS_AHEAD);
                }
                Step::Done => drop(self.scans.pop_front()),
            }
        }
        if self.session.is_deferring.load(Ordering::Relaxed) {
            self.next_scan = Instant::now() + SCAN_PAUSE;
        }
    }

    /// Whether there are retained or deferred messages to send, and room for them.
    fn may_scan(&self) -> bool {
        self.session.is_deferring.load(Ordering::Relaxed)
            && self.request.is_none()
            && self.reads_left.is_none()
            && !self.session.is_backed_up()
            && (self.client.has_read_all() || !self.client.outbox.is_filling())
    }

    fn go_on<'b>(
        &mut self,
        unread: &mut &'b [u8],
        input: Input<'b>,
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        let server = self.mqtt.server.clone();
        let mut messages = Messages { run: Run::new(input.received()), acks: Vec::new(), receipt: None };
        self.answer(batch)?;
        while self.reads_left != Some(0) {
            let read = self.read(unread, &mut messages, &server, batch);
            let flushed = self.flush(&mut messages, &server, batch);
            self.save(batch);
            let has_stopped = flushed.and(self.answer(batch)).and(read)?;
            self.reads_left =
                self.reads_left.map(|left| if has_stopped || self.has_left { 0 } else { left - 1 });
            if !has_stopped {
                break;
            }
        }
        Ok(())
    }
}

impl Protocol for Connection {
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        self.caller.refresh();
        let mut unread = input.unread();
        self.last_sign = batch.now.instant;
        if let Err(failure) = self.go_on(&mut unread, input, batch) {
            let mut words = Vec::new();
            self.wire.push(&mut words, |out| self.wire.push_disconnect(failure.0, &failure.1, &[], out));
            close(&self.mqtt, &self.client, failure, words, batch);
            (self.has_left, self.reads_left) = (true, None);
        }
        input.unread().len() - unread.len()
    }

    fn is_finished(&self) -> bool {
        self.has_left && self.reads_left.is_none()
    }

    fn is_blocked(&self) -> bool {
        self.reads_left == Some(0) && self.client.is_waiting()
    }

    fn has_work(&self) -> bool {
        self.request.is_some() || self.reads_left.is_some() && !self.client.is_waiting()
    }

    fn sends_long_units(&self) -> bool {
        self.sends_long_units
    }

    fn deadline(&self) -> Option<Instant> {
        if self.may_scan() {
            return Some(self.next_scan);
        }
        (self.keep_alive_s > 0)
            .then(|| self.last_sign + Duration::from_millis(1500 * u64::from(self.keep_alive_s)))
    }

    fn on_deadline(&mut self, batch: &mut Batch) {
        if self.may_scan() || self.deadline().is_none_or(|end| end > batch.now.instant) {
            return self.scan(batch);
        }
        let refusal = Refusal::new(
            Code::Timeout,
            format!("nothing came within the keep-alive of {} s", self.keep_alive_s),
        );
        self.mqtt.server.hub.close(&self.client, Farewell::Sent(refusal), batch);
    }

    fn on_disconnect(&mut self, reason: &'static str, batch: &mut Batch) {
        // First, so that it does not get its own will.
        self.mqtt.server.hub.close(
            &self.client,
            Farewell::Left(if self.has_left { "closed by client" } else { reason }),
            batch,
        );
        self.mqtt.disconnect(self.session.key, &self.client, batch);
    }
}
