//! Merges a session's subscriptions, service requests and connection events into one stream.

use crate::account::AccountFeeds;
use futures::StreamExt;
use hubbub_client::conversation::ConversationChange;
use hubbub_client::direct::is_direct_channel;
use hubbub_client::{
    Client, Delivery, Event, Events, Gap, IncomingRequest, Message, MessageId, Notice, Requests,
    Subscription,
};
use hubbub_console::exit::Failure;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::event::Request;
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};

/// Maximum number of requests awaiting `/respond`. Beyond it, the oldest is dropped and its caller
/// receives an error.
const MAX_OPEN_REQUESTS: usize = 1_000;
/// Maximum number of consecutive messages read from one subscription before polling the next.
const MAX_BURST: usize = 256;
/// Maximum number of amendments that wait for the subscriptions' queues to drain.
const MAX_HELD_AMENDMENTS: usize = 64;
/// The number of recent direct messages whose ids are remembered, to drop their second copies.
const MAX_DIRECT_IDS: usize = 256;

/// An item yielded by the [`SessionStream`].
#[derive(Debug)]
pub(crate) enum StreamItem {
    /// A channel message, yielded once even if several subscriptions match it.
    Message(Message),
    /// Messages of a channel were lost.
    Gap(Gap),
    /// A connection event, a direct message, or an amendment. An amendment follows the message
    /// that it changes.
    Event(Event),
    /// A change to the conversations that the hub stores for the account.
    Change(ConversationChange),
    /// A request to a service that this session provides.
    Request(Request),
    /// The subscription to this pattern has ended, because the hub rejected it after a reconnect.
    Unsubscribed(Pattern),
    /// The connection is permanently closed. Always the last item.
    Closed,
}

/// A merged stream of everything that a session receives.
pub(crate) struct SessionStream {
    events: Events,
    subscriptions: Vec<JoinedPattern>,
    /// The index of the subscription being read, and the number of consecutive messages read from
    /// it.
    round_robin: (usize, usize),
    services: Vec<(String, Requests)>,
    /// The requests that are awaiting `/respond`, oldest first.
    requests: VecDeque<IncomingRequest>,
    /// A `Reconnected` event, and the number of subscriptions that are still replaying missed
    /// messages. The event is held back until those messages have been yielded.
    pending_reconnect: Option<(Event, usize)>,
    /// The amendments whose original messages may still be in a subscription's queue.
    amendments: VecDeque<Event>,
    /// The ids of the most recent stored direct messages.
    direct_ids: VecDeque<MessageId>,
    /// The ids of the alerts that pages have named or counted, until `/ack all` acknowledges them.
    pub paged: Rc<RefCell<BTreeSet<u64>>>,
    closed: bool,
    /// The error that the hub sent, if that was the most recent event. If the connection closes
    /// next, this error is reported as the reason.
    last_error: Option<String>,
}

struct JoinedPattern {
    pattern: Pattern,
    subscription: Subscription,
    /// Whether this is one of the account's channels, rather than one that the user has joined.
    is_feed: bool,
}

impl SessionStream {
    pub(crate) fn new(client: &Client) -> Self {
        SessionStream {
            events: client.events(),
            subscriptions: Vec::new(),
            round_robin: (0, 0),
            services: Vec::new(),
            requests: VecDeque::new(),
            pending_reconnect: None,
            amendments: VecDeque::new(),
            direct_ids: VecDeque::new(),
            paged: Rc::default(),
            closed: false,
            last_error: None,
        }
    }

    /// Returns `true` if the connection is permanently closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Returns the error to report once the connection has closed.
    pub(crate) fn close_error(&self) -> Failure {
        Failure::no_connection(match &self.last_error {
            Some(error) => format!("connection closed: {error}"),
            None => "connection closed".to_owned(),
        })
    }

    /// Returns `true` if the session is subscribed to exactly this pattern.
    pub(crate) fn is_joined(&self, pattern: &str) -> bool {
        self.joined().any(|joined| joined.as_str() == pattern)
    }

    /// Returns the subscribed patterns, oldest first.
    pub(crate) fn joined(&self) -> impl DoubleEndedIterator<Item = &Pattern> {
        let joined = self.subscriptions.iter().filter(|joined| !joined.is_feed);
        joined.map(|joined| &joined.pattern)
    }

    /// Adds a subscription, unless there already is one for `pattern`.
    pub(crate) fn join(&mut self, pattern: Pattern, subscription: Subscription) {
        if !self.is_joined(pattern.as_str()) {
            self.subscriptions.push(JoinedPattern {
                pattern,
                subscription,
                is_feed: false,
            });
        }
    }

    /// Replaces the subscriptions to the account's channels.
    pub(crate) fn set_feeds(&mut self, feeds: AccountFeeds) {
        self.subscriptions.retain(|joined| !joined.is_feed);
        let feeds = feeds
            .into_iter()
            .map(|(pattern, subscription)| JoinedPattern {
                pattern,
                subscription,
                is_feed: true,
            });
        self.subscriptions.splice(..0, feeds);
    }

    /// Returns `true` if the session is subscribed to its account's channels.
    pub(crate) fn has_feeds(&self) -> bool {
        self.subscriptions.iter().any(|joined| joined.is_feed)
    }

    /// Removes a subscription.
    pub(crate) fn leave(&mut self, pattern: &Pattern) -> Option<Subscription> {
        let index = self.position(pattern)?;
        Some(self.subscriptions.remove(index).subscription)
    }

    /// Returns the index of the subscription with which the user has joined `pattern`.
    fn position(&self, pattern: &Pattern) -> Option<usize> {
        let mut all = self.subscriptions.iter();
        all.position(|joined| !joined.is_feed && joined.pattern == *pattern)
    }

    /// Adds a service.
    pub(crate) fn serve(&mut self, service: String, requests: Requests) {
        self.services.push((service, requests));
    }

    /// Removes a service.
    pub(crate) fn unserve(&mut self, service: &str) -> Option<Requests> {
        let index = self.services.iter().position(|(name, _)| name == service)?;
        Some(self.services.remove(index).1)
    }

    /// Removes and returns an unanswered request.
    pub(crate) fn take_request(&mut self, request_id: &str) -> Option<IncomingRequest> {
        let index = self
            .requests
            .iter()
            .position(|request| request.request_id == request_id)?;
        self.requests.remove(index)
    }

    /// Waits for the next item. Stays pending forever after yielding [`StreamItem::Closed`].
    pub(crate) async fn next(&mut self) -> StreamItem {
        poll_fn(|cx| self.poll(cx)).await
    }

    /// Polls for the next item.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<StreamItem> {
        if self.closed {
            return Poll::Pending;
        }

        // Do not read further events while `Reconnected` is held back. If the event stream has
        // ended, `Closed` is yielded only after all buffered messages and requests.
        let event = if self.pending_reconnect.is_none() {
            self.poll_events(cx)
        } else {
            Poll::Pending
        };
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
                if let Event::Notice(notice) = &event {
                    self.remove_revoked(notice);
                }
                return Poll::Ready(StreamItem::Event(event));
            }
            Poll::Ready(None) | Poll::Pending => {}
        }

        if let Poll::Ready(request) = self.poll_services(cx) {
            return Poll::Ready(StreamItem::Request(request));
        }
        if let Poll::Ready(incoming) = self.poll_subscriptions(cx, closed) {
            return Poll::Ready(incoming);
        }
        if let Some(event) = self.amendments.pop_front() {
            return Poll::Ready(StreamItem::Event(event));
        }
        if let Some((event, _)) = self.pending_reconnect.take() {
            return Poll::Ready(StreamItem::Event(event));
        }

        self.closed = closed;
        if closed {
            Poll::Ready(StreamItem::Closed)
        } else {
            Poll::Pending
        }
    }

    /// Removes the subscription or service that `notice` revokes, if any. Yields no item for it,
    /// because the notice already gives the user the reason.
    fn remove_revoked(&mut self, notice: &Notice) {
        if let Some(channel) = &notice.channel {
            self.subscriptions
                .retain(|joined| joined.pattern.as_str() != channel);
        }
        if let Some(service) = &notice.service {
            self.unserve(service);
        }
    }

    /// Polls the event stream. Holds back amendments, and drops the direct messages that a
    /// subscription delivers too.
    fn poll_events(&mut self, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        loop {
            match self.events.poll_next_unpin(cx) {
                Poll::Ready(Some(event @ Event::Amended(_))) => {
                    self.amendments.push_back(event);
                    if self.amendments.len() > MAX_HELD_AMENDMENTS {
                        return Poll::Ready(self.amendments.pop_front());
                    }
                }
                Poll::Ready(Some(Event::Direct(direct))) if direct.id.is_some() => {
                    if !self.has_feeds() && self.is_first_copy(direct.id) {
                        return Poll::Ready(Some(Event::Direct(direct)));
                    }
                }
                other => return other,
            }
        }
    }

    /// Records the id of a stored direct message. Returns `false` if it was recorded before.
    fn is_first_copy(&mut self, id: Option<MessageId>) -> bool {
        let Some(id) = id else {
            return true;
        };
        if self.direct_ids.contains(&id) {
            return false;
        }
        if self.direct_ids.len() == MAX_DIRECT_IDS {
            self.direct_ids.pop_front();
        }
        self.direct_ids.push_back(id);
        true
    }

    fn poll_services(&mut self, cx: &mut Context<'_>) -> Poll<Request> {
        for (_, requests) in &mut self.services {
            if let Poll::Ready(Some(request)) = requests.poll_next_unpin(cx) {
                let summary = Request {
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

    /// Polls the subscriptions round-robin, reading up to [`MAX_BURST`] messages from each.
    /// `closed` is `true` if the connection has closed, in which case all subscriptions are
    /// expected to end.
    fn poll_subscriptions(&mut self, cx: &mut Context<'_>, closed: bool) -> Poll<StreamItem> {
        let mut empty_polls = 0;
        while empty_polls < self.subscriptions.len() {
            let index = self.round_robin.0 % self.subscriptions.len();
            let burst = self.round_robin.1;
            match self.subscriptions[index].subscription.poll_next_unpin(cx) {
                Poll::Ready(Some(delivery)) => {
                    empty_polls = 0;
                    self.round_robin = if burst + 1 < MAX_BURST {
                        (index, burst + 1)
                    } else {
                        (index + 1, 0)
                    };
                    if let Some(incoming) = self.filter_delivery(index, delivery) {
                        return Poll::Ready(incoming);
                    }
                }
                Poll::Ready(None) if !closed => {
                    let ended = self.subscriptions.remove(index);
                    if !ended.is_feed {
                        return Poll::Ready(StreamItem::Unsubscribed(ended.pattern));
                    }
                    empty_polls = 0;
                }
                Poll::Ready(None) | Poll::Pending => {
                    empty_polls += 1;
                    self.round_robin = (index + 1, 0);
                }
            }
        }
        Poll::Pending
    }

    /// Returns `true` if the subscription at `index` is the first one that matches `channel`,
    /// or if none matches.
    fn is_first_match(&self, index: usize, channel: &str) -> bool {
        self.subscriptions
            .iter()
            .position(|joined| joined.pattern.matches(channel))
            .is_none_or(|first| first == index)
    }

    /// Converts a delivery from the subscription at `index`. Returns `None` if it should not be
    /// yielded.
    fn filter_delivery(&mut self, index: usize, delivery: Delivery) -> Option<StreamItem> {
        let is_feed = self.subscriptions[index].is_feed;
        match delivery {
            Delivery::Message(message) if is_feed && is_direct_channel(&message.channel) => self
                .is_first_copy(message.id)
                .then_some(StreamItem::Message(message)),
            // A change of a kind that this version does not know is ignored.
            Delivery::Message(message) if is_feed => {
                let change = serde_json::from_str(message.data.get()).ok()?;
                if let ConversationChange::Paged(page) = &change
                    && page.choices.is_empty()
                {
                    let mut paged = self.paged.borrow_mut();
                    paged.insert(page.alert_id);
                    paged.extend(&page.more_ids);
                }
                Some(StreamItem::Change(change))
            }
            // The library delivers a message or gap to every matching subscription, so keep only
            // the first subscription's copy. A gap that summarizes several channels matches no
            // subscription and is always kept.
            Delivery::Message(message) => self
                .is_first_match(index, &message.channel)
                .then_some(StreamItem::Message(message)),
            Delivery::Gap(gap) => self
                .is_first_match(index, &gap.channel)
                .then_some(StreamItem::Gap(gap)),
            // Already reported by the event stream.
            Delivery::Disconnected => None,
            Delivery::Reconnected => {
                let (event, remaining) = self.pending_reconnect.take()?;
                if remaining > 1 {
                    self.pending_reconnect = Some((event, remaining - 1));
                    return None;
                }
                Some(StreamItem::Event(event))
            }
        }
    }
}
