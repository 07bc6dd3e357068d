//! Message streams: JSON lines, server-sent events, raw text and WebSocket.
//!
//! Each stream is an ordinary subscriber, so a message is encoded once for all streams of the same
//! kind.
//!
//! In ntfy's terms, a *topic* is a channel, and a *poll* (`?poll=1`) is a stream that ends after
//! the stored messages.

use super::filter::{FilterHandle, matches_filter};
use super::message::{JsonEvent, push_message};
use crate::error::HttpError;
use crate::request::HttpRequest;
use hubbub_app::replay;
use hubbub_app::{
    Call, Caller, CommandSlot, Outcome, PrivateTopic, ReplayMode, ReplayStart, Server,
    confirm_subscriptions, replay_latest,
};
use hubbub_broker::quota::QuotaPermit;
use hubbub_broker::{Broker, Client, ClientSubscription, CloseReason, Format, TurnContext};
use hubbub_net::connection_handler::{CLOSED_BY_CLIENT, Input, Protocol};
use hubbub_net::rt;
use hubbub_net::websocket::{self, WsDecoded};
use hubbub_shared::Rfc3339;
use hubbub_shared::encoding::{MessageRef, Outgoing, Payload};
use hubbub_shared::message::id::{LENGTH, MessageId};
use hubbub_shared::message::update::control_event;
use hubbub_shared::message::{Headers, Seq};
use hubbub_shared::names::Pattern;
use hubbub_shared::names::direct::is_private_topic;
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::reply::{Reply, SchedulesReply};
use hubbub_shared::{Op, Timestamp, clock, duration};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The keepalive interval of an idle stream. ntfy's Android app times out after 77 seconds.
const KEEPALIVE: Duration = Duration::from_secs(45);
/// How long a stream waits for the database to record that a private topic is being read.
const TAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size in bytes of an incoming message on a subscriber's WebSocket.
const MAX_INCOMING_MESSAGE: usize = 4 << 10;

/// A stream encoding and the endpoint that serves it.
pub(crate) struct StreamKind {
    /// The last segment of the endpoint's path.
    pub name: &'static str,
    /// The `Content-Type` of the response.
    pub media_type: &'static str,
    format: Format,
    /// Appends an event that is not a message.
    push_event: fn(JsonEvent<'_>, &mut Vec<u8>),
}

macro_rules! stream_format {
    ($name:literal, $message:expr, $event:expr) => {
        Format {
            encode_message: |message, filter_id, out| {
                if matches_filter(filter_id, message) {
                    $message(message, out);
                }
            },
            filter: Some(matches_filter),
            has_ids: true,
            ..Format::replies_only($name, |output, out| {
                push_output(output, $message, $event, out)
            })
        }
    };
}

pub(crate) static STREAM_KINDS: [StreamKind; 4] = [
    StreamKind {
        name: "json",
        media_type: "application/x-ndjson; charset=utf-8",
        format: stream_format!("json-stream", push_line, push_line_event),
        push_event: push_line_event,
    },
    StreamKind {
        name: "sse",
        media_type: "text/event-stream; charset=utf-8",
        format: stream_format!("event-stream", push_sse, push_sse_event),
        push_event: push_sse_event,
    },
    StreamKind {
        name: "raw",
        media_type: "text/plain; charset=utf-8",
        format: stream_format!("text-stream", push_raw, push_raw_event),
        push_event: push_raw_event,
    },
    StreamKind {
        name: "ws",
        media_type: "",
        format: stream_format!("websocket", push_frame, push_frame_event),
        push_event: push_frame_event,
    },
];

/// Appends the event that corresponds to a reply or a notice, if there is one.
fn push_output(
    output: &Outgoing<'_>,
    push_message: fn(&MessageRef<'_>, &mut Vec<u8>),
    push_event: fn(JsonEvent<'_>, &mut Vec<u8>),
    out: &mut Vec<u8>,
) {
    match output {
        // This reply is sent once all servers have confirmed the subscription.
        Outgoing::Ok(Some(_), Reply::Subscribed(reply)) => {
            let cursor = reply.id.unwrap_or_default();
            let topics = reply.channels.join(",");
            push_event(JsonEvent::with_cursor(cursor, "open", &topics), out);
        }
        // ntfy has an event for a deleted message, but none for an edit, which would notify again.
        Outgoing::Amended(message) if message.deleted_by().is_some() => {
            push_message(&message.to_ref(), out);
        }
        Outgoing::Notice("gap", text) => push_event(JsonEvent::warning("gap", text), out),
        Outgoing::Error(_, error) => push_event(JsonEvent::warning("error", &error.message), out),
        _ => {}
    }
}

fn push_line(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    push_message(message, out);
    out.push(b'\n');
}

fn push_line_event(event: JsonEvent<'_>, out: &mut Vec<u8>) {
    event.push(out);
    out.push(b'\n');
}

/// Appends a message as a server-sent event. The `id` field lets a browser resume after
/// reconnecting.
fn push_sse(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(b"id: ");
    out.extend_from_slice(&message.id.unwrap_or_default().to_text());
    out.extend_from_slice(b"\ndata: ");
    push_message(message, out);
    out.extend_from_slice(b"\n\n");
}

/// Appends a server-sent event that is not a message. If the event has no cursor, the `id` field is
/// omitted and the browser keeps its previous cursor.
fn push_sse_event(event: JsonEvent<'_>, out: &mut Vec<u8>) {
    if let Some(cursor) = event.cursor() {
        out.extend_from_slice(format!("id: {cursor}\n").as_bytes());
    }
    out.extend_from_slice(format!("event: {}\ndata: ", event.name()).as_bytes());
    event.push(out);
    out.extend_from_slice(b"\n\n");
}

fn push_raw(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    if control_event(&Headers::trusted(message.headers)).is_none() {
        let text = message.payload.to_text();
        out.extend(text.bytes().map(|byte| match byte {
            b'\n' | b'\r' => b' ',
            _ => byte,
        }));
    }
    out.push(b'\n');
}

/// Appends an empty line for an event. Warnings are omitted, because any text would be mistaken for
/// a message.
fn push_raw_event(event: JsonEvent<'_>, out: &mut Vec<u8>) {
    if event.cursor().is_some() {
        out.push(b'\n');
    }
}

fn push_frame(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    websocket::push_text(out, |out| push_message(message, out));
}

fn push_frame_event(event: JsonEvent<'_>, out: &mut Vec<u8>) {
    match event.name() {
        "keepalive" => websocket::push_ping(out),
        _ => websocket::push_text(out, |out| event.push(out)),
    }
}

/// The [`Protocol`] of a client that receives a message stream.
struct NtfyStream {
    server: Arc<Server>,
    client: Arc<Client>,
    caller: Caller,
    /// The subscribe or replay command, while it is in progress.
    command_slot: CommandSlot,
    request: StreamRequest,
    decoder: websocket::WsDecoder,
    /// The time of the last keepalive sent or WebSocket frame received.
    last_activity: Instant,
    awaits_pong: bool,
    is_done: bool,
    /// The charge for the request's scheduled messages against the tenant's memory quota.
    scheduled_permit: QuotaPermit,
}

/// A validated and authorized subscription request.
pub(crate) struct StreamRequest {
    kind: &'static StreamKind,
    topics: String,
    subscriptions: Vec<ClientSubscription>,
    /// Those of `topics` that are people's private topics.
    private_topics: Vec<PrivateTopic>,
    filter: FilterHandle,
    /// Whether the stream ends after the stored messages.
    is_poll: bool,
    since: NtfySince,
    /// The encoded scheduled messages that are still to be sent after the history.
    scheduled: Vec<u8>,
}

impl StreamRequest {
    /// Parses and authorizes a subscription to the comma-separated `topics`.
    pub(crate) fn parse(
        server: &Server,
        client: &Arc<Client>,
        kind: &'static StreamKind,
        topics: &str,
        request: &HttpRequest<'_>,
    ) -> Result<StreamRequest, HttpError> {
        let filter = FilterHandle::from_request(request, client)?;
        let is_poll = request.is_enabled(&["x-poll", "poll", "po"]);
        let mut subscriptions = Vec::new();
        let mut private_topics = Vec::new();
        for name in topics.split(',') {
            let subscription = if is_private_topic(name) {
                let topic = find_private_topic(server, name)?;
                private_topics.push(topic);
                topic.subscription()
            } else {
                ClientSubscription::new(Pattern::parse(name)?)
            };
            subscriptions.push(ClientSubscription {
                number: filter.filter_id,
                ..subscription
            });
        }
        server.authorize_subscribe(client, &subscriptions)?;
        if filter.is_requested && !is_poll && !private_topics.is_empty() {
            let message =
                "a stream of a private topic cannot have a filter, which could hide a page";
            return Err(HttpError::bad_request(message));
        }
        let since = parse_since(request, is_poll, clock::timestamp(), &server.broker)?;
        Ok(StreamRequest {
            kind,
            topics: topics.to_owned(),
            subscriptions,
            private_topics,
            filter,
            is_poll,
            since,
            scheduled: Vec::new(),
        })
    }

    pub(crate) fn has_private_topics(&self) -> bool {
        !self.private_topics.is_empty()
    }

    /// Records that an app reads the request's private topics. Even if it has asked for no history,
    /// the stream starts with the pages that are waiting there, and with all that is published from
    /// now on, because those count as taken.
    pub(crate) async fn take_private_topics(&mut self, server: &Server, request: &HttpRequest<'_>) {
        // The app on iOS asks for the message that has woken it. Other filters may exclude any page.
        let only = request
            .parameter(&["x-id", "id"])
            .and_then(|id| id.parse().ok());
        if only.is_none() && self.filter.is_requested {
            return;
        }

        let mut start = clock::timestamp();
        for &topic in &self.private_topics {
            // While the database is down, the app must still get the notice about that.
            let taken = rt::timeout_at(clock::now() + TAKE_TIMEOUT, server.take_topic(topic, only));
            if let Some(Ok(Some(since))) = taken.await {
                start = start.min(since);
            }
        }
        if matches!(self.since, NtfySince::Now) {
            self.since = NtfySince::Replay(ReplayStart::At(start));
        }
    }

    /// Returns `true` if the response ends after the stored messages.
    pub(crate) fn is_poll(&self) -> bool {
        self.is_poll
    }

    /// Returns `true` if the response consists only of history.
    pub(crate) fn reads_history_only(&self) -> bool {
        self.is_poll && !matches!(self.since, NtfySince::Now)
    }

    /// Returns the subscribed patterns if the request asks for scheduled messages. As in ntfy,
    /// scheduled messages are included only if history is replayed.
    pub(crate) fn scheduled_patterns(&self, request: &HttpRequest<'_>) -> Option<Vec<Pattern>> {
        let is_requested = !matches!(self.since, NtfySince::Now)
            && request.is_enabled(&["x-scheduled", "scheduled", "sched"]);
        let patterns = self.subscriptions.iter().map(|sub| sub.pattern.clone());
        is_requested.then(|| patterns.collect())
    }

    /// Adds scheduled messages to the end of the replay, each with its due time.
    pub(crate) fn add_scheduled(&mut self, list: &SchedulesReply) {
        let format = &self.kind.format;
        for schedule in &list.schedules {
            let at = Rfc3339::new(schedule.at);
            let message = MessageRef {
                channel: &schedule.channel,
                from: &schedule.from,
                seq: Seq::ZERO,
                id: Some(schedule.id),
                origin: "",
                at: at.as_str(),
                payload: Payload::Json(schedule.data.get()),
                via: None,
                headers: schedule.headers.as_json(),
                reply: None,
            };
            (format.encode_message)(&message, self.filter.filter_id, &mut self.scheduled);
        }
        if list.truncated {
            (format.encode_output)(
                &Outgoing::Notice("gap", "too many scheduled messages for one response"),
                &mut self.scheduled,
            );
        }
    }

    /// Starts the subscription. The client's output switches to the stream format even if this
    /// fails.
    pub(crate) fn start(
        mut self,
        server: &Arc<Server>,
        client: &Arc<Client>,
        turn: &mut TurnContext,
    ) -> Result<Box<dyn Protocol>, HttpError> {
        let start = match self.since {
            NtfySince::Replay(start) => Some(start),
            NtfySince::Now => None,
            NtfySince::Latest => Some(ReplayStart::At(turn.now.wall)),
        };
        client.begin_stream(&self.kind.format);
        let scheduled_permit = client.reserve_memory(self.scheduled.capacity())?;
        if let Some(start) = start
            && !self.is_poll
        {
            // A browser that disconnects before the first message resumes from this cursor.
            let event = JsonEvent::with_cursor(start.id(), "open", &self.topics);
            turn.write(client, 0, |out| (self.kind.push_event)(event, out));
        }

        // Without a replay, the reply to the subscribe command is encoded as the `open` event. That
        // happens only if the command has an id.
        let id = start.is_none().then_some("open");
        let mut caller = Caller::new(client.clone());
        let mut command_slot = CommandSlot::default();
        let mode = if self.is_poll {
            ReplayMode::Poll
        } else {
            ReplayMode::Follow
        };
        let call = Call {
            server,
            caller: &mut caller,
            command: &Command {
                id,
                ..Command::new(Op::Subscribe)
            },
            turn,
        };
        let subscriptions = std::mem::take(&mut self.subscriptions);
        let outcome = match self.since {
            NtfySince::Now if self.is_poll => Outcome::Deferred,
            NtfySince::Now => {
                server.subscribe(client, &subscriptions, call.turn)?;
                call.spawn(|call| confirm_subscriptions(call, subscriptions))?
            }
            NtfySince::Replay(start) => {
                call.spawn(|call| replay(call, subscriptions, start, mode))?
            }
            NtfySince::Latest => call.spawn(|call| replay_latest(call, subscriptions, mode))?,
        };
        command_slot.handle_outcome(client, id, outcome, server, turn);

        let mut stream = NtfyStream {
            server: server.clone(),
            client: client.clone(),
            caller,
            is_done: self.is_poll && command_slot.is_empty(),
            command_slot,
            request: self,
            decoder: websocket::WsDecoder::default(),
            last_activity: turn.now.instant,
            awaits_pong: false,
            scheduled_permit,
        };
        stream.send_scheduled(turn);
        Ok(Box::new(stream))
    }
}

/// Returns the private topic with this secret name. Fails with 403 if there is none.
pub(crate) fn find_private_topic(server: &Server, name: &str) -> Result<PrivateTopic, HttpError> {
    server.find_topic(name).ok_or_else(|| {
        let message = "this private topic is no longer valid; in Hubbub, add the ntfy app again \
                       under \"How I am reached\"";
        HttpError::new(40301, message)
    })
}

impl NtfyStream {
    /// Sends the scheduled messages once the replay has ended.
    fn send_scheduled(&mut self, turn: &mut TurnContext) {
        if self.command_slot.is_empty() && !self.request.scheduled.is_empty() {
            let scheduled = std::mem::take(&mut self.request.scheduled);
            self.scheduled_permit = QuotaPermit::default();
            turn.write(&self.client, 0, |out| out.extend(scheduled));
        }
    }
}

/// The starting point of a stream.
#[derive(Clone, Copy)]
enum NtfySince {
    /// Only messages published from now on.
    Now,
    /// All messages after an id or a time.
    Replay(ReplayStart),
    /// The latest message of each channel.
    Latest,
}

/// Parses the `since` parameter. It defaults to all messages for a poll, and to none otherwise.
fn parse_since(
    request: &HttpRequest<'_>,
    is_poll: bool,
    now: Timestamp,
    broker: &Broker,
) -> Result<NtfySince, HttpError> {
    let everything = NtfySince::Replay(ReplayStart::At(Timestamp::EPOCH));
    let text = request.parameter(&["x-since", "since", "si", "last-event-id"]);
    let Some(text) = text else {
        return Ok(if is_poll { everything } else { NtfySince::Now });
    };
    let at = |time: Timestamp| NtfySince::Replay(ReplayStart::At(time));
    Ok(match &*text {
        "none" => NtfySince::Now,
        "latest" => NtfySince::Latest,
        "all" => everything,
        // A short number is a Unix time. The length check is needed because a message id could also
        // consist only of digits.
        text if text.bytes().all(|byte| byte.is_ascii_digit()) && text.len() < 12 => {
            let seconds = text.parse::<i64>().unwrap_or_default();
            at(Timestamp::from_unix_ms(seconds.saturating_mul(1000)))
        }
        text => match (text.parse::<MessageId>(), duration::parse(text)) {
            // An id more than a minute in the future was not issued by this hub. It probably comes
            // from a server that the client used before, so replay everything.
            (Ok(id), _)
                if id.timestamp() > broker.channels.history.clock_at(now).add_ms(60_000) =>
            {
                everything
            }
            (Ok(id), _) => NtfySince::Replay(ReplayStart::AfterClientCursor(id.into())),
            // Ids issued by ntfy are random and cannot be used as a cursor.
            _ if text.len() == LENGTH && text.bytes().all(|byte| byte.is_ascii_alphanumeric()) => {
                everything
            }
            (_, Ok(age)) => at(now - age),
            _ => {
                let message = "since must be all, none, a message id, a Unix time in seconds, or a \
                               duration such as 10m";
                return Err(HttpError::new(40008, message));
            }
        },
    })
}

impl Protocol for NtfyStream {
    fn on_data(&mut self, turn: &mut TurnContext, input: Input<'_>) -> usize {
        if !self.command_slot.is_empty() {
            self.command_slot.release(&mut self.caller);
            self.send_scheduled(turn);
            // A failed replay leaves no subscription.
            self.is_done |= self.command_slot.is_empty()
                && (self.request.is_poll || self.client.subscription_count() == 0);
        }

        let unread = input.unread();
        if self.request.kind.name != "ws" {
            return unread.len();
        }

        let mut used = 0;
        while let Some((decoded, length)) = self.decoder.next(&unread[used..], MAX_INCOMING_MESSAGE)
        {
            used += length;
            self.last_activity = turn.now.instant;
            self.awaits_pong = false;
            match decoded {
                WsDecoded::Pending | WsDecoded::Message(..) => {}
                WsDecoded::Ping(payload) => {
                    turn.write(&self.client, 0, |out| websocket::push_pong(&payload, out));
                }
                WsDecoded::Close(close) => {
                    close.send_on_close(&self.client);
                    self.is_done = true;
                    break;
                }
            }
        }
        used
    }

    /// A poll is finished only once its entire response has been sent.
    fn is_finished(&self) -> bool {
        self.is_done && (!self.request.is_poll || self.client.is_drained())
    }

    fn is_blocked(&self) -> bool {
        self.command_slot.is_blocked(&self.client) || self.is_done && !self.is_finished()
    }

    fn has_work(&self) -> bool {
        !self.command_slot.is_empty()
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.last_activity + KEEPALIVE)
    }

    fn on_deadline(&mut self, turn: &mut TurnContext) {
        // If no subscriptions remain, the client has lost access to all its channels. End the
        // stream, so that the client reconnects and receives a permission error.
        let has_no_subscriptions =
            self.command_slot.is_empty() && self.client.subscription_count() == 0;
        let mut private_topics = self
            .request
            .topics
            .split(',')
            .filter(|it| is_private_topic(it));
        let is_revoked = private_topics.any(|name| self.server.find_topic(name).is_none());
        if has_no_subscriptions || is_revoked || self.awaits_pong {
            self.is_done = true;
            return;
        }

        self.awaits_pong = self.request.kind.name == "ws";
        let id = self
            .server
            .broker
            .channels
            .history
            .next_id(turn.now.wall, 1);
        let StreamRequest { kind, topics, .. } = &self.request;
        let event = JsonEvent::with_cursor(id, "keepalive", topics);
        turn.write(&self.client, 0, |out| (kind.push_event)(event, out));
        self.last_activity = turn.now.instant;
    }

    fn on_disconnect(&mut self, reason: &'static str, turn: &mut TurnContext) {
        // Initiate a close handshake only after a completed poll, because ntfy's Android app does
        // not reconnect after a close frame.
        if self.request.kind.name == "ws"
            && self.request.is_poll
            && self.is_done
            && !self.decoder.is_closed()
        {
            websocket::Close::NORMAL.send_on_close(&self.client);
        }
        let reason = if self.is_done {
            CLOSED_BY_CLIENT
        } else {
            reason
        };
        self.server
            .broker
            .close(&self.client, CloseReason::Silent(reason), turn);
    }
}
