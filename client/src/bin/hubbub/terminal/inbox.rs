//! What arrives in a session as one stream: messages of its subscriptions, requests to its services, and
//! events of the connection. It only reads.

use crate::exit::{Exit, Failure};
use futures::StreamExt;
use hubbub_client::{
    Client, Delivery, Event, Events, Gap, IncomingRequest, Message, Notice, Requests, Subscription,
};
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::names::Pattern;
use serde_json::value::RawValue;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};

/// Requests to this session's services that wait for `/respond`. A guess. Beyond it the oldest are dropped,
/// and their callers get an error.
const MAX_OPEN_REQUESTS: usize = 1_000;
/// Messages taken from one subscription in a row while others wait. A guess.
const MAX_BURST: usize = 256;

/// One thing that arrived.
#[derive(Debug)]
pub enum Incoming {
    /// A message of a channel. It comes once, even if several subscriptions match.
    Message(Message),
    /// Lost messages of a channel.
    Gap(Gap),
    /// An event of the connection.
    Event(Event),
    /// A request to a service of this session.
    Request(ServiceRequest),
    /// The hub refused a subscription after a reconnect: the pattern is no longer joined.
    Unsubscribed(Pattern),
    /// The connection has ended for good; nothing follows.
    Closed,
}

/// A request as it is shown. `/respond` answers it by its id.
#[derive(Debug)]
pub struct ServiceRequest {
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
    subscriptions: Vec<JoinedPattern>,
    /// The room being read, and how many messages it gave in a row.
    round_robin: (usize, usize),
    services: Vec<(String, Requests)>,
    requests: VecDeque<IncomingRequest>,
    /// The connection is back. That is told after what was missed, which some rooms still have.
    pending_reconnect: Option<(Event, usize)>,
    closed: bool,
    /// What the hub refused last, if nothing happened since: the reason if the connection ends now.
    last_error: Option<String>,
}

/// One pattern that is subscribed to.
struct JoinedPattern {
    pattern: Pattern,
    subscription: Subscription,
}

impl Inbox {
    /// The inbox of a connection.
    pub fn new(client: &Client) -> Self {
        Inbox {
            events: client.events(),
            subscriptions: Vec::new(),
            round_robin: (0, 0),
            services: Vec::new(),
            requests: VecDeque::new(),
            pending_reconnect: None,
            closed: false,
            last_error: None,
        }
    }

    /// Whether the connection is gone for good.
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// Says that the connection is gone for good, and why.
    pub fn close_error(&self) -> Failure {
        let why = self.last_error.iter().map(|why| format!(": {why}")).collect::<String>();
        Failure::new(Exit::NoConnection, format!("the connection ended{why}"))
    }

    /// Whether a pattern is subscribed to.
    pub fn is_joined(&self, pattern: &str) -> bool {
        self.joined().any(|joined| joined.as_str() == pattern)
    }

    /// The patterns that are subscribed to, the oldest first.
    pub fn joined(&self) -> impl DoubleEndedIterator<Item = &Pattern> {
        self.subscriptions.iter().map(|joined| &joined.pattern)
    }

    /// Adds a subscription.
    pub fn join(&mut self, pattern: Pattern, subscription: Subscription) {
        self.subscriptions.push(JoinedPattern { pattern, subscription });
    }

    /// Removes a subscription.
    pub fn leave(&mut self, pattern: &Pattern) -> Option<Subscription> {
        let index = self.subscriptions.iter().position(|joined| joined.pattern == *pattern)?;
        Some(self.subscriptions.remove(index).subscription)
    }

    /// Adds a service.
    pub fn serve(&mut self, service: String, requests: Requests) {
        self.services.push((service, requests));
    }

    /// Removes a service.
    pub fn unserve(&mut self, service: &str) -> Option<Requests> {
        let index = self.services.iter().position(|(name, _)| name == service)?;
        Some(self.services.remove(index).1)
    }

    /// Takes a request that was shown and has no answer yet.
    pub fn take_request(&mut self, request_id: &str) -> Option<IncomingRequest> {
        let index = self.requests.iter().position(|request| request.request_id == request_id)?;
        self.requests.remove(index)
    }

    /// Waits for the next thing to arrive. Never ready again once the connection has ended.
    pub async fn next(&mut self) -> Incoming {
        poll_fn(|cx| self.poll(cx)).await
    }

    /// The next thing, if it is there.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Incoming> {
        if self.closed {
            return Poll::Pending;
        }
        // When a connection has ended, what the library still holds comes first.
        let event = if self.pending_reconnect.is_none() { self.events.poll_next_unpin(cx) } else { Poll::Pending };
        let closed = matches!(event, Poll::Ready(None));
        match event {
            Poll::Ready(Some(event @ Event::Reconnected { .. })) => {
                self.pending_reconnect = Some((event, self.subscriptions.len()))
            }
            Poll::Ready(Some(event)) => {
                self.last_error = match &event {
                    Event::Rejected(error) => Some(escape_text(&error.to_string())),
                    _ => None,
                };
                if let Event::Notice(Notice { channel: Some(channel), .. }) = &event {
                    // The notice says why.
                    self.subscriptions.retain(|joined| joined.pattern.as_str() != channel);
                }
                if let Event::Notice(Notice { service: Some(service), .. }) = &event {
                    self.unserve(service);
                }
                return Poll::Ready(Incoming::Event(event));
            }
            Poll::Ready(None) | Poll::Pending => {}
        }
        if let Poll::Ready(summary) = self.poll_services(cx) {
            return Poll::Ready(Incoming::Request(summary));
        }
        if let Poll::Ready(incoming) = self.poll_subscriptions(cx, closed) {
            return Poll::Ready(incoming);
        }
        if let Some((event, _)) = self.pending_reconnect.take() {
            return Poll::Ready(Incoming::Event(event));
        }
        self.closed = closed;
        match closed {
            true => Poll::Ready(Incoming::Closed),
            false => Poll::Pending,
        }
    }

    fn poll_services(&mut self, cx: &mut Context<'_>) -> Poll<ServiceRequest> {
        for (_, requests) in &mut self.services {
            if let Poll::Ready(Some(request)) = requests.poll_next_unpin(cx) {
                let summary = ServiceRequest {
                    request_id: request.request_id.clone(),
                    service: request.service.clone(),
                    from: request.from.clone(),
                    data: request.data.clone(),
                };
                self.requests.push_back(request);
                if self.requests.len() > MAX_OPEN_REQUESTS {
                    self.requests.pop_front();
                }
                return Poll::Ready(summary);
            }
        }
        Poll::Pending
    }

    /// Reads the rooms in turn, each until it is empty or has given its share.
    fn poll_subscriptions(&mut self, cx: &mut Context<'_>, closed: bool) -> Poll<Incoming> {
        let mut idle = 0;
        while idle < self.subscriptions.len() {
            let (index, burst) = (self.round_robin.0 % self.subscriptions.len(), self.round_robin.1);
            match self.subscriptions[index].subscription.poll_next_unpin(cx) {
                Poll::Ready(Some(delivery)) => {
                    idle = 0;
                    self.round_robin = if burst + 1 < MAX_BURST { (index, burst + 1) } else { (index + 1, 0) };
                    if let Some(incoming) = self.filter_delivery(index, delivery) {
                        return Poll::Ready(incoming);
                    }
                }
                Poll::Ready(None) if !closed => {
                    return Poll::Ready(Incoming::Unsubscribed(self.subscriptions.remove(index).pattern));
                }
                Poll::Ready(None) | Poll::Pending => {
                    idle += 1;
                    self.round_robin = (index + 1, 0);
                }
            }
        }
        Poll::Pending
    }

    /// Whether a room is the first that matches a channel.
    fn is_first_match(&self, index: usize, channel: &str) -> bool {
        self.joined().position(|pattern| pattern.matches(channel)).is_none_or(|first| first == index)
    }

    fn filter_delivery(&mut self, index: usize, delivery: Delivery) -> Option<Incoming> {
        match delivery {
            // The library delivers a message to every subscription that matches; it is shown once. The same
            // goes for gaps, except those that sum up several channels.
            Delivery::Message(message) => {
                self.is_first_match(index, &message.channel).then_some(Incoming::Message(message))
            }
            Delivery::Gap(gap) => self.is_first_match(index, &gap.channel).then_some(Incoming::Gap(gap)),
            // The events say why.
            Delivery::Disconnected => None,
            Delivery::Reconnected => {
                let (event, remaining) = self.pending_reconnect.take()?;
                if remaining > 1 {
                    self.pending_reconnect = Some((event, remaining - 1));
                    return None;
                }
                Some(Incoming::Event(event))
            }
        }
    }
}
