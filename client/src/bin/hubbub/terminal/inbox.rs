//! What arrives in a session as one stream: messages of its subscriptions, requests to its services, and
//! events of the connection. It only reads.

use crate::exit::{Exit, Failure};
use futures::StreamExt;
use hubbub_client::{
    Client, Delivery, Event, Events, Gap, IncomingRequest, Message, Notice, Requests, Subscription,
};
use hubbub_shared::encoding::escape::shown;
use hubbub_shared::names::Pattern;
use serde_json::value::RawValue;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};

/// Requests to this session's services that wait for `/respond`. A guess. Beyond it the oldest are dropped,
/// and their callers get an error.
const MAX_OPEN_REQUESTS: usize = 1_000;
/// Messages taken from one subscription in a row while others wait. A guess.
const MAX_RUN: usize = 256;

/// One thing that arrived.
#[derive(Debug)]
pub enum Arrival {
    /// A message of a channel. It comes once, even if several subscriptions match.
    Message(Message),
    /// Lost messages of a channel.
    Gap(Gap),
    /// An event of the connection.
    Event(Event),
    /// A request to a service of this session.
    Asked(Asked),
    /// The hub refused a subscription after a reconnect: the pattern is no longer joined.
    Parted(Pattern),
    /// The connection has ended for good; nothing follows.
    Ended,
}

/// A request as it is shown. `/respond` answers it by its id.
#[derive(Debug)]
pub struct Asked {
    /// The id for `/respond`.
    pub request_id: String,
    /// The service.
    pub service: String,
    /// The caller's name.
    pub from: String,
    /// What is asked.
    pub data: Box<RawValue>,
}

/// What arrives, and from where.
pub struct Inbox {
    events: Events,
    rooms: Vec<Room>,
    /// The room being read, and how many messages it gave in a row.
    turn: (usize, usize),
    services: Vec<(String, Requests)>,
    requests: VecDeque<IncomingRequest>,
    /// The connection is back. That is told after what was missed, which some rooms still have.
    back: Option<(Event, usize)>,
    ended: bool,
    /// What the hub refused last, if nothing happened since: the reason if the connection ends now.
    refused: Option<String>,
}

/// One pattern that is subscribed to.
struct Room {
    pattern: Pattern,
    subscription: Subscription,
}

impl Inbox {
    /// The inbox of a connection.
    pub fn new(client: &Client) -> Self {
        Inbox {
            events: client.events(),
            rooms: Vec::new(),
            turn: (0, 0),
            services: Vec::new(),
            requests: VecDeque::new(),
            back: None,
            ended: false,
            refused: None,
        }
    }

    /// Whether the connection is gone for good.
    pub fn is_ended(&self) -> bool {
        self.ended
    }

    /// Says that the connection is gone for good, and why.
    pub fn farewell(&self) -> Failure {
        let why = self.refused.iter().map(|why| format!(": {why}")).collect::<String>();
        Failure::new(Exit::NoConnection, format!("the connection ended{why}"))
    }

    /// Whether a pattern is subscribed to.
    pub fn is_joined(&self, pattern: &str) -> bool {
        self.joined().any(|joined| joined.as_str() == pattern)
    }

    /// The patterns that are subscribed to, the oldest first.
    pub fn joined(&self) -> impl DoubleEndedIterator<Item = &Pattern> {
        self.rooms.iter().map(|room| &room.pattern)
    }

    /// Adds a subscription.
    pub fn join(&mut self, pattern: Pattern, subscription: Subscription) {
        self.rooms.push(Room { pattern, subscription });
    }

    /// Removes a subscription.
    pub fn leave(&mut self, pattern: &Pattern) -> Option<Subscription> {
        let at = self.rooms.iter().position(|room| room.pattern == *pattern)?;
        Some(self.rooms.remove(at).subscription)
    }

    /// Adds a service.
    pub fn serve(&mut self, service: String, requests: Requests) {
        self.services.push((service, requests));
    }

    /// Removes a service.
    pub fn unserve(&mut self, service: &str) -> Option<Requests> {
        let at = self.services.iter().position(|(name, _)| name == service)?;
        Some(self.services.remove(at).1)
    }

    /// Takes a request that was shown and has no answer yet.
    pub fn take_request(&mut self, request_id: &str) -> Option<IncomingRequest> {
        let at = self.requests.iter().position(|request| request.request_id == request_id)?;
        self.requests.remove(at)
    }

    /// Waits for the next thing to arrive. Never ready again once the connection has ended.
    pub async fn next(&mut self) -> Arrival {
        poll_fn(|cx| self.poll(cx)).await
    }

    /// The next thing, if it is there.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Arrival> {
        if self.ended {
            return Poll::Pending;
        }
        // When a connection has ended, what the library still holds comes first.
        let event = if self.back.is_none() { self.events.poll_next_unpin(cx) } else { Poll::Pending };
        let ended = matches!(event, Poll::Ready(None));
        match event {
            Poll::Ready(Some(event @ Event::Reconnected { .. })) => {
                self.back = Some((event, self.rooms.len()))
            }
            Poll::Ready(Some(event)) => {
                self.refused = match &event {
                    Event::Refused(refusal) => Some(shown(&refusal.to_string())),
                    _ => None,
                };
                if let Event::Notice(Notice { channel: Some(closed), .. }) = &event {
                    // The notice says why.
                    self.rooms.retain(|room| room.pattern.as_str() != closed);
                }
                if let Event::Notice(Notice { service: Some(revoked), .. }) = &event {
                    self.unserve(revoked);
                }
                return Poll::Ready(Arrival::Event(event));
            }
            Poll::Ready(None) | Poll::Pending => {}
        }
        if let Poll::Ready(asked) = self.poll_services(cx) {
            return Poll::Ready(Arrival::Asked(asked));
        }
        if let Poll::Ready(arrival) = self.poll_rooms(cx, ended) {
            return Poll::Ready(arrival);
        }
        if let Some((event, _)) = self.back.take() {
            return Poll::Ready(Arrival::Event(event));
        }
        self.ended = ended;
        match ended {
            true => Poll::Ready(Arrival::Ended),
            false => Poll::Pending,
        }
    }

    fn poll_services(&mut self, cx: &mut Context<'_>) -> Poll<Asked> {
        for (_, requests) in &mut self.services {
            if let Poll::Ready(Some(request)) = requests.poll_next_unpin(cx) {
                let asked = Asked {
                    request_id: request.request_id.clone(),
                    service: request.service.clone(),
                    from: request.from.clone(),
                    data: request.data.clone(),
                };
                self.requests.push_back(request);
                if self.requests.len() > MAX_OPEN_REQUESTS {
                    self.requests.pop_front();
                }
                return Poll::Ready(asked);
            }
        }
        Poll::Pending
    }

    /// Reads the rooms in turn, each until it is empty or has given its share.
    fn poll_rooms(&mut self, cx: &mut Context<'_>, ended: bool) -> Poll<Arrival> {
        let mut silent = 0;
        while silent < self.rooms.len() {
            let (at, taken) = (self.turn.0 % self.rooms.len(), self.turn.1);
            match self.rooms[at].subscription.poll_next_unpin(cx) {
                Poll::Ready(Some(delivery)) => {
                    silent = 0;
                    self.turn = if taken + 1 < MAX_RUN { (at, taken + 1) } else { (at + 1, 0) };
                    if let Some(arrival) = self.read(at, delivery) {
                        return Poll::Ready(arrival);
                    }
                }
                Poll::Ready(None) if !ended => {
                    return Poll::Ready(Arrival::Parted(self.rooms.remove(at).pattern));
                }
                Poll::Ready(None) | Poll::Pending => {
                    silent += 1;
                    self.turn = (at + 1, 0);
                }
            }
        }
        Poll::Pending
    }

    /// Whether a room is the first that matches a channel.
    fn is_first(&self, at: usize, channel: &str) -> bool {
        self.joined().position(|pattern| pattern.matches(channel)).is_none_or(|first| first == at)
    }

    fn read(&mut self, at: usize, delivery: Delivery) -> Option<Arrival> {
        match delivery {
            // The library delivers a message to every subscription that matches; it is shown once. The same
            // goes for gaps, except those that sum up several channels.
            Delivery::Message(message) => {
                self.is_first(at, &message.channel).then_some(Arrival::Message(message))
            }
            Delivery::Gap(gap) => self.is_first(at, &gap.channel).then_some(Arrival::Gap(gap)),
            // The events say why.
            Delivery::Disconnected => None,
            Delivery::Reconnected => {
                let (event, rooms) = self.back.take()?;
                if rooms > 1 {
                    self.back = Some((event, rooms - 1));
                    return None;
                }
                Some(Arrival::Event(event))
            }
        }
    }
}
