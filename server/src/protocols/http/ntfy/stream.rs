//! Streams of messages: lines of JSON, server-sent events, plain lines, or a WebSocket. Each is a subscriber like any other:
//! a message is encoded once for all streams of a kind.

use super::super::problem::Problem;
use super::super::request::Request;
use super::filter::{passes, Filtered};
use super::message::{control_event, push_message, Event};
use crate::net::connection::{Input, Protocol, CLOSED_BY_CLIENT};
use crate::net::websocket::{self, Received};
use crate::operations::{replay, replay_latest, Asker, Caller, Ongoing, Outcome, ReplayMode, Server, Start};
use hubbub_hub::{Batch, Client, Farewell, Format, Hub, Now, Subscription};
use hubbub_shared::duration;
use hubbub_shared::encoding::{MessageRef, Out, Payload};
use hubbub_shared::message::Headers;
use hubbub_shared::message_id::{MessageId, LENGTH};
use hubbub_shared::names::Pattern;
use hubbub_shared::reply::{Reply, SchedulesReply};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often a silent stream shows that it is alive. The Android app gives up after 77 seconds.
const KEEPALIVE: Duration = Duration::from_secs(45);
/// The longest message that a client may send on a WebSocket that only listens.
const MAX_FRAME: usize = 4 << 10;

/// One kind of stream.
pub struct Kind {
    /// The last part of its path.
    pub name: &'static str,
    /// The `Content-Type` of the response.
    pub media_type: &'static str,
    format: Format,
    /// Appends an event that is not a message.
    event: fn(Event<'_>, &mut Vec<u8>),
}

macro_rules! stream_format {
    ($name:literal, $message:expr, $event:expr) => {
        Format {
            name: $name,
            message: |message, number, out| {
                if passes(number, message) {
                    $message(message, out);
                }
            },
            push: |what, out| match what {
                // The subscription is known on all servers.
                Out::Ok(Some(_), Reply::Subscribed(reply)) => {
                    $event(Event::at(reply.id.unwrap_or_default(), "open", &reply.channels.join(",")), out);
                }
                Out::Notice("gap", text) => $event(Event::warning("gap", text), out),
                Out::Error(_, refusal) => $event(Event::warning("error", &refusal.message), out),
                _ => {}
            },
            run: None,
            verbatim: None,
            filter: Some(passes),
            takes_messages: false,
            has_ids: true,
            with_ids: None,
        }
    };
}

/// All kinds.
pub static KINDS: [Kind; 4] = [
    Kind {
        name: "json",
        media_type: "application/x-ndjson; charset=utf-8",
        format: stream_format!("json-stream", push_line, line_event),
        event: line_event,
    },
    Kind {
        name: "sse",
        media_type: "text/event-stream; charset=utf-8",
        format: stream_format!("event-stream", push_sse, sse_event),
        event: sse_event,
    },
    Kind {
        name: "raw",
        media_type: "text/plain; charset=utf-8",
        format: stream_format!("text-stream", push_raw, raw_event),
        event: raw_event,
    },
    Kind {
        name: "ws",
        media_type: "",
        format: stream_format!("websocket", push_frame, frame_event),
        event: frame_event,
    },
];

fn push_line(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    push_message(message, out);
    out.push(b'\n');
}

fn line_event(event: Event<'_>, out: &mut Vec<u8>) {
    event.push(out);
    out.push(b'\n');
}

/// The id lets a browser go on after a broken connection.
fn push_sse(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(b"id: ");
    out.extend_from_slice(&message.id.unwrap_or_default().to_text());
    out.extend_from_slice(b"\ndata: ");
    push_message(message, out);
    out.extend_from_slice(b"\n\n");
}

/// Without the field `id`, a browser keeps its cursor.
fn sse_event(event: Event<'_>, out: &mut Vec<u8>) {
    if let Some(cursor) = event.cursor {
        out.extend_from_slice(format!("id: {cursor}\n").as_bytes());
    }
    out.extend_from_slice(format!("event: {}\ndata: ", event.name).as_bytes());
    event.push(out);
    out.extend_from_slice(b"\n\n");
}

fn push_raw(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    if control_event(&Headers::trusted(message.headers)).is_none() {
        let text = message.payload.to_text();
        out.extend(text.bytes().map(|byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { byte }));
    }
    out.push(b'\n');
}

/// Omits warnings, because any text would pass for a message.
fn raw_event(event: Event<'_>, out: &mut Vec<u8>) {
    if event.warning.is_none() {
        out.push(b'\n');
    }
}

fn push_frame(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    websocket::push_text(out, |out| push_message(message, out));
}

fn frame_event(event: Event<'_>, out: &mut Vec<u8>) {
    match event.name {
        "keepalive" => websocket::push_ping(out),
        _ => websocket::push_text(out, |out| event.push(out)),
    }
}

/// A client that receives a stream.
pub struct Stream {
    server: Arc<Server>,
    client: Arc<Client>,
    caller: Caller,
    ongoing: Ongoing,
    kind: &'static Kind,
    topics: String,
    _filter: Filtered,
    /// Whether it ends when the client has what was published before.
    is_poll: bool,
    decoder: websocket::Decoder,
    /// When something was sent or, over a WebSocket, received last.
    last_sign: Instant,
    awaits_pong: bool,
    is_over: bool,
    /// See [`Subscribe::add_scheduled`].
    scheduled: Vec<u8>,
}

/// A request for a stream that is valid and permitted.
pub struct Subscribe {
    kind: &'static Kind,
    topics: String,
    subscriptions: Vec<Subscription>,
    filter: Filtered,
    is_poll: bool,
    since: Since,
    /// The encoded scheduled messages, which follow the history.
    scheduled: Vec<u8>,
}

impl Subscribe {
    /// Reads and authorizes a request for the messages of `topics`, which are separated by commas.
    pub fn read(
        server: &Server,
        client: &Arc<Client>,
        kind: &'static Kind,
        topics: &str,
        request: &Request<'_>,
    ) -> Result<Subscribe, Problem> {
        let filter = Filtered::read(request, client)?;
        let subscribe = |name: &str| {
            let to = Subscription::to(Pattern::parse(name)?);
            Ok(Subscription { number: filter.number, ..to })
        };
        let subscriptions: Vec<Subscription> =
            topics.split(',').map(subscribe).collect::<Result<_, hubbub_shared::Refusal>>()?;
        server.may_subscribe(client, &subscriptions)?;
        let is_poll = request.is_on(&["x-poll", "poll", "po"]);
        let since = since(request, is_poll, Now::read().unix_ms, &server.hub)?;
        Ok(Subscribe {
            kind,
            topics: topics.to_owned(),
            subscriptions,
            filter,
            is_poll,
            since,
            scheduled: Vec::new(),
        })
    }

    /// Returns whether the response ends after the older messages.
    pub fn is_poll(&self) -> bool {
        self.is_poll
    }

    /// Returns whether the response consists of history alone.
    pub fn reads_history_only(&self) -> bool {
        self.is_poll && !matches!(self.since, Since::Now)
    }

    /// Returns the channels whose scheduled messages `request` asks for. As in ntfy, only a replay includes them.
    pub fn wants_scheduled(&self, request: &Request<'_>) -> Option<Vec<Pattern>> {
        let is_wanted =
            !matches!(self.since, Since::Now) && request.is_on(&["x-scheduled", "scheduled", "sched"]);
        is_wanted
            .then(|| self.subscriptions.iter().map(|subscription| subscription.pattern.clone()).collect())
    }

    /// Adds scheduled messages to the end of the replay, each with its due time.
    pub fn add_scheduled(&mut self, list: &SchedulesReply) {
        let format = &self.kind.format;
        for schedule in &list.schedules {
            let message = MessageRef {
                channel: &schedule.channel,
                from: &schedule.from,
                seq: 0,
                id: Some(schedule.id),
                origin: "",
                at: &schedule.at,
                payload: Payload::Json(schedule.data.get()),
                via: None,
                headers: schedule.headers.as_json(),
                reply: None,
            };
            (format.message)(&message, self.filter.number, &mut self.scheduled);
        }
        if list.truncated {
            (format.push)(
                &Out::Notice("gap", "more messages are scheduled than fit into one response"),
                &mut self.scheduled,
            );
        }
    }

    /// Subscribes. From now on the client's output is the stream, even if this fails.
    pub fn start(
        self,
        server: &Arc<Server>,
        client: &Arc<Client>,
        batch: &mut Batch,
    ) -> Result<Stream, Problem> {
        let Subscribe { kind, topics, subscriptions, filter, is_poll, since, scheduled } = self;
        let start = match since {
            Since::Replay(start) => Some(start),
            Since::Now => None,
            Since::Latest => Some(Start::At(batch.now.unix_ms)),
        };
        client.begin_stream(&kind.format);
        if let Some(start) = start.filter(|_| !is_poll) {
            // A browser that is cut off before it has a message begins there again.
            batch.write(client, 0, |out| (kind.event)(Event::at(start.id(), "open", &topics), out));
        }

        // The reply to a subscription without older messages is the event `open`.
        let id = start.is_none().then_some("open");
        let (caller, mut ongoing) = (Caller::new(client.clone()), Ongoing::default());
        let mode = if is_poll { ReplayMode::Poll } else { ReplayMode::Follow };
        let asker = Asker { server, caller: &caller, id, batch };
        let outcome = match since {
            Since::Now if is_poll => Outcome::Later,
            Since::Now => server.follow(&caller, id, subscriptions, None, batch)?,
            Since::Replay(start) => replay(asker, subscriptions, start, mode)?,
            Since::Latest => replay_latest(asker, subscriptions, mode)?,
        };
        ongoing.settle(client, id, outcome, server, batch);
        let mut stream = Stream {
            server: server.clone(),
            client: client.clone(),
            caller,
            is_over: is_poll && ongoing.is_none(),
            ongoing,
            kind,
            topics,
            _filter: filter,
            is_poll,
            decoder: websocket::Decoder::default(),
            last_sign: batch.now.instant,
            awaits_pong: false,
            scheduled,
        };
        stream.send_scheduled(batch);
        Ok(stream)
    }
}

impl Stream {
    /// Sends the scheduled messages once the replay has ended.
    fn send_scheduled(&mut self, batch: &mut Batch) {
        if self.ongoing.is_none() && !self.scheduled.is_empty() {
            let scheduled = std::mem::take(&mut self.scheduled);
            batch.write(&self.client, 0, |out| out.extend(scheduled));
        }
    }
}

/// Where a stream begins.
#[derive(Clone, Copy)]
enum Since {
    /// With what is published from now on.
    Now,
    /// After a message, or at a time.
    Replay(Start),
    /// With the last message of each channel.
    Latest,
}

/// Where a stream begins, as the request says: a poll that does not say begins with everything.
fn since(request: &Request<'_>, is_poll: bool, now_ms: i64, hub: &Hub) -> Result<Since, Problem> {
    let everything = Since::Replay(Start::At(0));
    let text = request.parameter(&["x-since", "since", "si", "last-event-id"]);
    let Some(text) = text else { return Ok(if is_poll { everything } else { Since::Now }) };
    let at = |ms: i64| Since::Replay(Start::At(ms));
    Ok(match &*text {
        "none" => Since::Now,
        "latest" => Since::Latest,
        "all" => everything,
        // A number is a time, although an id could look like that too.
        text if text.bytes().all(|byte| byte.is_ascii_digit()) && text.len() < 12 => {
            at(text.parse::<i64>().unwrap_or_default().saturating_mul(1000))
        }
        text => match (text.parse::<MessageId>(), duration::parse(text)) {
            // Those of another server, before a move to this one, may name a time to come.
            (Ok(id), _) if id.unix_ms() > hub.channels.history.clock_ms(now_ms) + 60_000 => everything,
            (Ok(id), _) => Since::Replay(Start::After(id.into())),
            // ntfy's are random.
            _ if text.len() == LENGTH && text.bytes().all(|byte| byte.is_ascii_alphanumeric()) => everything,
            (_, Ok(age)) => at(now_ms.saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX))),
            _ => {
                let message = "since must be all, none, the id of a message, a time in Unix seconds, or an age such as 10m";
                return Err(Problem::new(40008, message));
            }
        },
    })
}

impl Protocol for Stream {
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        let server = self.server.clone();
        if !self.ongoing.is_none() {
            self.ongoing.go_on(&mut self.caller, &server, batch);
            self.send_scheduled(batch);
            // A replay that has failed leaves no subscription.
            self.is_over |= self.ongoing.is_none() && (self.is_poll || self.client.subscription_count() == 0);
        }
        let unread = input.unread();
        if self.kind.name != "ws" {
            return unread.len();
        }
        let mut used = 0;
        while let Some((received, length)) = self.decoder.next(&unread[used..], MAX_FRAME) {
            used += length;
            self.last_sign = batch.now.instant;
            self.awaits_pong = false;
            match received {
                Received::Nothing | Received::Message(..) => {}
                Received::Ping(payload) => {
                    batch.write(&self.client, 0, |out| websocket::push_pong(&payload, out));
                }
                Received::Close(close) => {
                    close.send_last(&self.client);
                    self.is_over = true;
                    break;
                }
            }
        }
        used
    }

    /// A slow client gets all of a poll.
    fn is_finished(&self) -> bool {
        self.is_over && (!self.is_poll || self.client.has_read_all())
    }

    fn is_blocked(&self) -> bool {
        self.ongoing.is_blocked(&self.client) || self.is_over && !self.is_finished()
    }

    fn has_work(&self) -> bool {
        !self.ongoing.is_none()
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.last_sign + KEEPALIVE)
    }

    fn on_deadline(&mut self, batch: &mut Batch) {
        // An admin has closed all its channels to it: the client learns why when it asks again.
        let has_nothing = self.ongoing.is_none() && self.client.subscription_count() == 0;
        if has_nothing || self.awaits_pong {
            self.is_over = true;
            return;
        }
        self.awaits_pong = self.kind.name == "ws";
        let id = self.server.hub.channels.history.next_id(batch.now.unix_ms, 1);
        batch.write(&self.client, 0, |out| (self.kind.event)(Event::at(id, "keepalive", &self.topics), out));
        self.last_sign = batch.now.instant;
    }

    fn on_disconnect(&mut self, reason: &'static str, batch: &mut Batch) {
        // Only a finished poll gets a close frame unasked: ntfy's Android app does not reconnect after one.
        if self.kind.name == "ws" && self.is_poll && self.is_over && !self.decoder.is_closed() {
            websocket::Close::NORMAL.send_last(&self.client);
        }
        let reason = if self.is_over { CLOSED_BY_CLIENT } else { reason };
        self.server.hub.close(&self.client, Farewell::Left(reason), batch);
    }
}
