//! Replay for `subscribe … since=…`: sends a client the messages that it has missed, and then
//! switches to live delivery.
//!
//! A replay has three phases:
//!
//! 1. It reads pages from the database and from the memory of all servers until it has caught up.
//! 2. It subscribes with a [`ReplayBuffer`], which holds back live messages, and reads once more.
//!    Every message is now in a page, in the buffer, or in both.
//! 3. It sends the buffered messages and removes the buffer from the subscription.
//!
//! With [`ReplayMode::Poll`], the replay stops after the first phase.
//!
//! Durable messages are read by *position*, their place in the global order that the database
//! assigns. A replay sends them only up to the last position that this server has delivered live.
//! Non-durable messages are read by id, and ids are only approximately ordered across servers.

pub(crate) mod latest;
mod memory_pages;

use self::memory_pages::MemoryPages;
use super::page::{HistoryPage, message_bytes, resume_hlc};
use super::reader::{self, DATABASE_SOURCE};
use super::stored::ForwardRead;
use crate::channels::subscribe_reply;
use crate::context::{OwnedCall, Result, Server};
use hubbub_broker::quota::memory;
use hubbub_broker::{
    Broker, Client, ClientSubscription, Handler, HandlerAction, Rfc3339, TurnContext,
};
use hubbub_net::rt;
use hubbub_shared::encoding::{MessageRef, Outgoing};
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::event::{Message, Notice};
use hubbub_shared::protocol::limits::MAX_REPLAYED_PATTERNS;
use hubbub_shared::protocol::reply::Reply;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::messages::unclean_stop;
use hubbub_store::{READ_TIMEOUT, read_error};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The maximum difference between the clocks from which connected servers generate message ids.
/// These clocks are synchronized by each heartbeat, once a second.
const MAX_SKEW: Duration = Duration::from_secs(5);
/// Number of attempts to read a page before the database is considered unavailable.
const MAX_ATTEMPTS: usize = 4;

/// Where a replay starts.
#[derive(Debug, Clone, Copy)]
pub enum ReplayStart {
    /// After the last message that a client received. The client may have received it from another
    /// server, so the replay allows for clock skew.
    AfterClientCursor(Cursor),
    /// After a cursor that this server has just created. No allowance for clock skew is needed.
    AfterLocalCursor(Cursor),
    /// At a time.
    At(Timestamp),
}

impl ReplayStart {
    /// Returns the id after which the replay starts.
    pub fn id(self) -> MessageId {
        self.cursor().id
    }

    fn cursor(self) -> Cursor {
        match self {
            ReplayStart::AfterClientCursor(cursor) | ReplayStart::AfterLocalCursor(cursor) => {
                cursor
            }
            ReplayStart::At(at) => Cursor {
                id: MessageId::last_before(at),
                position: None,
            },
        }
    }

    /// Returns the cursor that the client has sent, or `None` for any other start.
    fn client_cursor(self) -> Option<Cursor> {
        match self {
            ReplayStart::AfterClientCursor(cursor) => Some(cursor),
            _ => None,
        }
    }

    /// Returns the HLC value after which a new consumer group is backfilled with history.
    pub(crate) fn backfill_after(self) -> Hlc {
        let Cursor { id, position } = self.cursor();
        position.map_or(id.hlc, |position| id.hlc.min(position.hlc()))
    }
}

/// Whether a replay continues as a live subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplayMode {
    /// After the replay, confirm the subscription and deliver live messages.
    Follow,
    /// Send the stored messages and then stop, without subscribing.
    Poll,
}

/// Sends the caller the messages since `start` that match `subscriptions`. Existing subscriptions to
/// the same patterns are replaced, unless the replay fails. Returns the reply to `subscribe`.
///
/// # Errors
/// `too-many` if more than [`MAX_REPLAYED_PATTERNS`] patterns have wildcards, `not-allowed` if the
/// caller may not read all channels, and `storage` if durable messages cannot be read.
pub async fn replay(
    call: Arc<OwnedCall>,
    subscriptions: Vec<ClientSubscription>,
    start: ReplayStart,
    mode: ReplayMode,
) -> Result<Reply> {
    call.begin_bulk_read().await?;
    catch_up(&call, subscriptions, start, mode).await
}

/// Like [`replay`], for a command that has begun its bulk read.
async fn catch_up(
    call: &OwnedCall,
    subscriptions: Vec<ClientSubscription>,
    start: ReplayStart,
    mode: ReplayMode,
) -> Result<Reply> {
    let wildcards = subscriptions.iter().filter(|it| it.pattern.has_wildcards());
    if wildcards.count() > MAX_REPLAYED_PATTERNS {
        let message = format!(
            "since supports at most {MAX_REPLAYED_PATTERNS} wildcard patterns at a time; \
             subscribe to the others separately"
        );
        return Err(ProtocolError::new(Code::TooMany, message));
    }

    let OwnedCall { server, client, .. } = call;
    let channels = &server.broker.channels;
    let mut replaced = Vec::new();
    for subscription in &subscriptions {
        if let Some(mut old) = client.replaced_by(subscription) {
            old.permits = Default::default();
            replaced.push(old);
        }
        channels.unsubscribe(client, &subscription.pattern);
    }

    let replay = Replay::new(call, &subscriptions, start);
    if let Err(error) = call.until_closed(replay.run(mode)).await? {
        if !replaced.is_empty() {
            call.send_notice("gap", "live messages were interrupted by the failed replay");
        }
        server.roll_back(client, &subscriptions, &replaced, &mut server.writer.turn());
        return Err(error);
    }
    Ok(subscribe_reply(call, &subscriptions))
}

/// A subscription that is catching up.
struct Replay<'a> {
    call: &'a OwnedCall,
    broker: &'a Broker,
    client: &'a Arc<Client>,
    subscriptions: &'a [ClientSubscription],
    start: ReplayStart,
    /// The last message that the client has received. It is used to detect that retention has
    /// deleted later messages before they could be sent. Cleared once such a gap is reported or
    /// buffering starts.
    gap_cursor: Option<Cursor>,
    /// Whether clock skew must be allowed for. If so, the client may have missed messages from
    /// peers whose ids are slightly lower than the starting id.
    allows_for_skew: bool,
    /// The position up to which this replay has sent durable messages.
    sent_position: Position,
    /// How far this server's live delivery had advanced when the current page was requested, as a
    /// position. Messages in the page that lie beyond it are not sent.
    live_position: Position,
    /// The last position in the database at the first read. The replay does not finish until
    /// `live_position` has reached it.
    database_position: Option<Position>,
    /// The id after which the next page of non-durable messages starts.
    page_start: MessageId,
    /// The ids of the non-durable messages that were already sent. A later page or the buffer may
    /// contain them again.
    sent_ids: BTreeSet<MessageId>,
    /// The lowest value to which `page_start` may be rewound. Lower ids have been pruned from
    /// `sent_ids`, so their messages would be sent twice.
    rewind_limit: MessageId,
    /// The source of this server's in-memory messages.
    memory_pages: MemoryPages,
    buffer: Option<Arc<ReplayBuffer>>,
    /// The names of the servers, and possibly the database, that did not respond.
    missing: BTreeSet<String>,
    /// Whether the replay has given up on an unavailable database. If so, the durable messages
    /// after `sent_position` have not been sent.
    database_skipped: bool,
}

impl<'a> Replay<'a> {
    fn new(
        call: &'a OwnedCall,
        subscriptions: &'a [ClientSubscription],
        start: ReplayStart,
    ) -> Self {
        let server = &call.server;
        let broker = &server.broker;
        let Cursor { id, position } = start.cursor();
        let client_cursor = start.client_cursor();
        let is_peer_id = id.position().is_none() && id.server != broker.channels.history.server();
        let may_be_from_peer =
            client_cursor.is_some() && (is_peer_id || server.cluster.peers.has_links());
        let allows_for_skew = may_be_from_peer
            && !subscriptions
                .iter()
                .all(|subscription| is_durable(&subscription.pattern, server));

        let position = match position {
            Some(position) => position,
            None if client_cursor.is_some() && id.position().is_none() => {
                let estimate = Position::from_hlc(rewind(id).hlc);
                match broker.channels.tail.lock().position_at(id.hlc) {
                    Some(recorded) if may_be_from_peer => recorded.min(estimate),
                    recorded => recorded.unwrap_or(estimate),
                }
            }
            None => Position::from_hlc(id.hlc),
        };
        Replay {
            call,
            broker,
            client: &call.client,
            subscriptions,
            start,
            gap_cursor: client_cursor,
            allows_for_skew,
            sent_position: position,
            live_position: Position::ZERO,
            database_position: None,
            page_start: if allows_for_skew { rewind(id) } else { id },
            sent_ids: BTreeSet::new(),
            rewind_limit: if allows_for_skew { rewind(id) } else { id },
            memory_pages: MemoryPages::default(),
            buffer: None,
            missing: BTreeSet::new(),
            database_skipped: false,
        }
    }

    async fn run(mut self, mode: ReplayMode) -> Result<()> {
        let mut unchecked_cursor = self.start.client_cursor();
        loop {
            let page = self.read_page().await?;
            if let Some(cursor) = unchecked_cursor.take()
                && page.head.is_some()
            {
                self.report_unclean_stop(cursor).await?;
            }
            let until = self.send_page(page).await?;

            // If this server is behind the database, make it catch up first. Otherwise, a page
            // without `until` is the last one and ends the current phase.
            let is_behind = Some(self.live_position) < self.database_position;
            if is_behind && !self.database_skipped {
                self.broker.channels.tail.request_catch_up();
            } else if until.is_none() && self.end_phase(mode)? {
                return Ok(());
            }
            if let Some(until) = until {
                self.page_start = self.page_start.max(until);
                self.prune_sent();
                rt::acquire_time_slice().await;
            }
        }
    }

    /// Moves on after the last page of a phase. Returns `true` if the replay is complete.
    fn end_phase(&mut self, mode: ReplayMode) -> Result<bool> {
        let turn = &mut self.call.server.writer.turn();
        if mode == ReplayMode::Poll {
            self.report_missing(turn);
            return Ok(true);
        }
        match self.buffer.clone() {
            Some(buffer) => Ok(self.switch_to_live(&buffer, turn)),
            None => self.start_buffering(turn).map(|()| false),
        }
    }

    /// Fails with `not-allowed` unless the client may still read all channels. Call this after each
    /// wait.
    async fn authorize(&self) -> Result<()> {
        let server = &self.call.server;
        server.writer.input_gate.wait().await;
        server.authorize_subscribe(self.client, self.subscriptions)
    }

    /// Waits until the client has read enough of its output.
    async fn wait_for_outbox(&self) -> Result<()> {
        self.call.until(|client| !client.is_backlogged()).await?;
        self.authorize().await
    }

    /// Reads the page after `page_start`. If the database fails repeatedly, continues without it.
    async fn read_page(&mut self) -> Result<HistoryPage> {
        let patterns = self.patterns();
        let mut attempts = 0;
        loop {
            self.wait_for_outbox().await?;
            let hlc = resume_hlc(self.page_start, self.broker);
            let cached = self.read_cache(&patterns, hlc).await;
            self.live_position = self.broker.channels.tail.lock().position();
            let stored = (!self.database_skipped).then(|| ForwardRead {
                patterns: patterns.clone(),
                hlc,
                position: self.sent_position,
                end: None,
                finds_gaps: self.gap_cursor.is_some(),
            });
            let merged =
                reader::read_after(self.call, &patterns, self.page_start, cached, stored).await;
            self.authorize().await?;

            attempts += 1;
            if merged.has_failed {
                if attempts < MAX_ATTEMPTS {
                    continue;
                }
                self.skip_database()?;
                // This server cannot catch up without the database, so stop waiting for it to do so.
                self.database_position = None;
                self.missing.insert(DATABASE_SOURCE.to_owned());
            }
            self.missing.extend(merged.missing);
            self.database_position = self.database_position.or(merged.page.head);
            return Ok(merged.page);
        }
    }

    async fn read_cache(&mut self, patterns: &[Pattern], hlc: Hlc) -> HistoryPage {
        let mut turn = self.call.server.writer.command_turn();
        loop {
            let pages = &mut self.memory_pages;
            if let Some(page) = pages.page_after(patterns, hlc, self.broker, &mut turn) {
                return page;
            }
            turn.yield_if_needed().await;
        }
    }

    /// Sends a page as fast as the client reads it. Returns the id at which the page has ended, or
    /// `None` if no messages follow.
    async fn send_page(&mut self, mut page: HistoryPage) -> Result<Option<MessageId>> {
        self.report_evicted(&page);
        while let Some(count) = self.send_until_backlogged(&page.messages) {
            // Keep as much of the remainder as memory allows, because those messages may be evicted
            // from the history before they could be read again.
            page.messages.drain(..count);
            page.truncate(usize::MAX, memory::fair_share() / 2);
            page.messages.shrink_to_fit();
            self.wait_for_outbox().await?;
        }

        if !self.database_skipped {
            let end = page
                .until
                .map_or(Position::MAX, |until| Position::from_hlc(until.hlc));
            self.sent_position = self.sent_position.max(end.min(self.live_position));
        }
        Ok(page.until)
    }

    /// Sends a `gap` notice if retention has deleted messages after `gap_cursor`.
    fn report_evicted(&mut self, page: &HistoryPage) {
        let Some(cursor) = self.gap_cursor else {
            return;
        };
        let channels: BTreeSet<&str> = page
            .evicted
            .iter()
            .filter(|(channel, id)| cursor.precedes(*id) && !self.is_hidden(channel))
            .map(|(channel, _)| channel.as_str())
            .collect();
        if self.report_gap(channels, "they are outside the retention limits") {
            self.gap_cursor = None;
        }
    }

    /// Sends a `gap` notice if a crash may have lost write-behind messages after `cursor`.
    async fn report_unclean_stop(&self, cursor: Cursor) -> Result<()> {
        let patterns = self.patterns();
        let tenant = self.client.tenant().id;
        let query = self.call.server.store.scan(tenant, move |sql| {
            unclean_stop::suspects(sql, &patterns, cursor.id.hlc)
        });
        let suspects = reader::with_deadline(clock::now() + READ_TIMEOUT, query).await;
        self.authorize().await?;

        // If the database has just failed, the next page reports that.
        let suspects = suspects.unwrap_or_default();
        let names = suspects.iter().map(String::as_str);
        let channels = names.filter(|name| !self.is_hidden(name)).collect();
        self.report_gap(channels, Notice::CRASH_CAUSE);
        Ok(())
    }

    /// Sends a `gap` notice about `channels`. Returns `false` if there are none.
    fn report_gap(&self, channels: BTreeSet<&str>, cause: &str) -> bool {
        let Some(first) = channels.first() else {
            return false;
        };

        let suffix = match channels.len() - 1 {
            0 => String::new(),
            others => format!(" and {others} other channels"),
        };
        let notice = format!("messages of {first}{suffix} may be missing: {cause}");
        self.call.send_notice("gap", &notice);
        true
    }

    fn patterns(&self) -> Vec<Pattern> {
        let subscriptions = self.subscriptions.iter();
        Vec::from_iter(subscriptions.map(|subscription| subscription.pattern.clone()))
    }

    /// Returns `true` if a channel is private, and no subscription has its exact name.
    fn is_hidden(&self, channel: &str) -> bool {
        let is_exact = |subscription: &ClientSubscription| subscription.pattern.as_str() == channel;
        self.broker.channels.matcher.is_private(channel) && !self.subscriptions.iter().any(is_exact)
    }

    /// Continues without the database.
    ///
    /// # Errors
    /// Fails with `storage` if durable messages may be missing and the client's cursor has no
    /// position. Such a client could not request them later, because newer messages would move its
    /// cursor past them.
    fn skip_database(&mut self) -> Result<()> {
        let server = &self.call.server;
        let may_be_durable = |subscription: &ClientSubscription| {
            subscription.pattern.has_wildcards() || is_durable(&subscription.pattern, server)
        };
        if self.sent_position >= self.live_position
            || !self.subscriptions.iter().any(may_be_durable)
        {
            return Ok(());
        }
        let client_cursor = self.start.client_cursor();
        if client_cursor.is_none_or(|cursor| cursor.position.is_none()) {
            return Err(read_error());
        }
        self.database_skipped = true;
        Ok(())
    }

    /// Removes the entries of `sent_ids` that no later page can contain. Does nothing while the
    /// buffer is collecting messages, because it may hold the same ones.
    fn prune_sent(&mut self) {
        if self.buffer.as_ref().is_none_or(|it| it.has_overflowed()) {
            self.rewind_limit = self.rewind_limit.max(rewind(self.page_start));
            self.sent_ids = self.sent_ids.split_off(&self.rewind_limit);
        }
    }

    /// Sends `messages`. If the client's outbox fills up, stops and returns the number consumed.
    fn send_until_backlogged(&mut self, messages: &[Message]) -> Option<usize> {
        let turn = &mut self.call.server.writer.turn();
        for (index, message) in messages.iter().enumerate() {
            let is_live = message.id.and_then(MessageId::position) <= Some(self.live_position);
            if is_live && self.send(message, turn) && self.client.outbox.is_backlogged() {
                return Some(index + 1);
            }
        }
        None
    }

    /// Subscribes the client with a buffer for live messages. Also rewinds the next page, so that
    /// it covers the messages that were published just before the subscription.
    fn start_buffering(&mut self, turn: &mut TurnContext) -> Result<()> {
        let OwnedCall { server, client, .. } = self.call;
        // If the buffer overflows, the replay reads again instead of disconnecting the client.
        let buffer = Arc::new(ReplayBuffer {
            max_bytes: client.outbox.max() / 4,
            state: Mutex::default(),
        });
        let mut buffered = self.subscriptions.to_vec();
        for subscription in &mut buffered {
            subscription.handler = Some(buffer.clone());
        }
        server.subscribe(client, &buffered, turn)?;
        server.cluster.peers.replicate_changes(&server.broker, turn);
        self.buffer = Some(buffer);
        self.gap_cursor = None;
        self.page_start = rewind(self.page_start).max(self.rewind_limit);
        Ok(())
    }

    /// Flushes the buffer and switches to live delivery. Returns `false` if the buffer overflowed,
    /// in which case more pages must be read.
    fn switch_to_live(&mut self, buffer: &ReplayBuffer, turn: &mut TurnContext) -> bool {
        let Replay { broker, client, .. } = *self;
        // Holding this lock pauses the delivery of durable messages, so that all patterns switch at
        // the same position.
        let mut tail = broker.channels.tail.lock();
        if !buffer.begin_flush() {
            self.page_start = rewind(self.page_start).max(self.rewind_limit);
            return false;
        }

        if self.database_skipped {
            tail.add_lagging(client, self.sent_position);
            broker.channels.tail.request_catch_up();
        }
        for subscription in self.subscriptions {
            let flush = || {
                for message in buffer.take_messages() {
                    self.send(&message, turn);
                }
            };
            broker
                .channels
                .remove_handler(client, &subscription.pattern, flush);
        }
        self.report_missing(turn);
        true
    }

    /// Sends a `gap` notice if a peer or the database did not respond.
    fn report_missing(&self, turn: &mut TurnContext) {
        if !self.missing.is_empty() {
            let missing = Vec::from_iter(self.missing.clone()).join(", ");
            let notice = format!("no response from {missing}; earlier messages may be missing");
            self.broker
                .send(self.client, &Outgoing::Notice("gap", &notice), 0, turn);
        }
    }

    /// Sends a message unless the client has already received it. Returns `true` if it was sent.
    fn send(&mut self, message: &Message, turn: &mut TurnContext) -> bool {
        let Some(id) = message.id else {
            return false;
        };
        match id.position() {
            Some(position) if self.database_skipped || position <= self.sent_position => {
                return false;
            }
            Some(position) => self.sent_position = position,
            None => {
                let start = self.start.id();
                // Ids from the same server are totally ordered.
                let was_received =
                    id <= start && (!self.allows_for_skew || id.server == start.server);
                if was_received || !self.sent_ids.insert(id) {
                    return false;
                }
            }
        }
        // The time within a message id can be ahead of the wall clock, so also filter by the
        // message's timestamp.
        if let ReplayStart::At(at) = self.start
            && *message.at < *Rfc3339::new(at).as_str()
        {
            return false;
        }

        if self.is_hidden(&message.channel) {
            return false;
        }
        if let Some(cursor) = &mut self.gap_cursor {
            *cursor = Cursor::advance(Some(*cursor), id);
        }
        let subscriptions = self.subscriptions.iter();
        let matching = subscriptions.filter(|it| it.pattern.matches(&message.channel));
        // Prefer a subscription to the channel itself to one with wildcards.
        let (via, number) = match matching.min_by_key(|it| it.pattern.has_wildcards()) {
            Some(exact) if !exact.pattern.has_wildcards() => (None, exact.number),
            Some(wildcard) => (Some(wildcard.pattern.as_str()), wildcard.number),
            None => (None, 0),
        };
        queue_replayed(message, via, number, self.call, turn);
        true
    }
}

/// Buffers the live messages of a subscription until the replayed ones have been sent.
struct ReplayBuffer {
    max_bytes: usize,
    state: Mutex<BufferState>,
}

#[derive(Default)]
struct BufferState {
    messages: Vec<Message>,
    /// The size of all messages that have arrived, including dropped ones.
    bytes: usize,
    /// Whether the buffer is being flushed, during which no message may be dropped.
    is_flushing: bool,
}

impl ReplayBuffer {
    fn has_overflowed(&self) -> bool {
        self.state.lock().bytes > self.max_bytes
    }

    /// Prepares the buffer for flushing. If it has overflowed, resets it and returns `false`
    /// instead.
    fn begin_flush(&self) -> bool {
        let mut state = self.state.lock();
        state.is_flushing = state.bytes <= self.max_bytes;
        if !state.is_flushing {
            *state = BufferState::default();
        }
        state.is_flushing
    }

    fn take_messages(&self) -> Vec<Message> {
        std::mem::take(&mut self.state.lock().messages)
    }
}

impl Handler for ReplayBuffer {
    fn on_messages<'a>(
        &self,
        messages: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        _: Option<u64>,
        turn: &mut TurnContext,
    ) -> HandlerAction {
        let mut state = self.state.lock();
        for message in messages {
            if state.bytes > self.max_bytes && !state.is_flushing {
                state.messages = Vec::new();
                break;
            }
            let Some(message) = Message::from_ref(&message) else {
                continue;
            };
            let bytes = message_bytes(&message);
            turn.consume_budget(bytes);
            state.bytes += bytes;
            state.messages.push(message);
        }
        HandlerAction::Handled
    }
}

/// Returns whether a pattern is the name of a durable channel.
fn is_durable(pattern: &Pattern, server: &Server) -> bool {
    !pattern.has_wildcards() && server.channel_sync.is_durable(pattern.as_str())
}

/// Moves `id` back by the maximum clock skew. The result precedes every id that a peer may have
/// assigned at the same moment.
fn rewind(id: MessageId) -> MessageId {
    MessageId::last_before(id.timestamp() - MAX_SKEW)
}

/// Queues a replayed message for a client. `number` identifies the client's subscription, and `via`
/// is the wildcard pattern that matched, if any.
pub(crate) fn queue_replayed(
    message: &Message,
    via: Option<&str>,
    number: u64,
    call: &OwnedCall,
    turn: &mut TurnContext,
) {
    let format = call.client.format();
    let message = MessageRef {
        id: if format.has_ids { message.id } else { None },
        via,
        ..message.to_ref()
    };
    if turn.write(&call.client, 1, |out| {
        (format.encode_message)(&message, number, out)
    }) {
        call.server.broker.counters.messages_out.add(1);
    }
}
