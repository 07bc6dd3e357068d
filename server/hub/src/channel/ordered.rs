//! A durable channel whose messages all servers number together: see [`crate::order`].

use super::{Channel, Dead, State, PUBLISHED};
use crate::batch::Batch;
use crate::client::Client;
use crate::fan_out::FanOut;
use crate::matcher::{Matcher, PatternNode};
use crate::message::{Published, Publisher, Reach, Run, Wanted};
use crate::order::{End, Order};
use crate::remote;
use hubbub_shared::message_id::MessageId;
use smallvec::SmallVec;
use std::sync::Arc;

/// What this server knows of the order.
pub(super) struct Ordered {
    /// Everything up to here was delivered to the subscribers here, or there were none.
    end: End,
    /// How many messages were accepted here.
    accepted: u64,
    reading: Reading,
    /// Publishers that want no echo of messages that are not delivered yet, and the first and last ids of those.
    no_echo: Vec<(MessageId, MessageId, Arc<Client>)>,
}

/// Whether the channel is read from the database.
#[derive(Clone, Copy, PartialEq)]
enum Reading {
    No,
    Yes,
    /// And there was something new since that began.
    Again,
}

/// When a run may be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// Now, from its n-th message on.
    Now(usize),
    /// Others come first.
    Later,
    /// It was delivered.
    Over,
}

impl Ordered {
    fn forget_delivered(&mut self) {
        self.no_echo.retain(|(_, last, _)| last.place > self.end.place);
    }

    fn turn(&self, first_seq: u64, messages: usize) -> Turn {
        let next = self.end.seq + 1;
        if first_seq + messages as u64 <= next {
            Turn::Over
        } else if first_seq <= next {
            Turn::Now((next - first_seq) as usize)
        } else {
            Turn::Later
        }
    }
}

/// The end of a run.
fn end(run: &Run<'_>) -> End {
    let last = run.items.len().saturating_sub(1);
    End { seq: run.first_seq + last as u64, place: run.first_id.after(last).place }
}

/// The run without its first messages.
fn rest<'a>(run: &Run<'a>, skipped: usize) -> Run<'a> {
    Run {
        first_seq: run.first_seq + skipped as u64,
        first_id: run.first_id.after(skipped),
        items: &run.items[skipped..],
        once: &[],
        ..*run
    }
}

/// All subscribers but groups, which the server that accepted a message serves.
const PLAIN: Wanted<'static> = Wanted { plain: true, groups: &[] };

impl Channel {
    /// Where this server is.
    pub fn end(&self) -> End {
        self.ordered(&mut self.state.lock()).end
    }

    /// The same if anything is known of its order.
    pub(crate) fn known_end(&self) -> Option<End> {
        self.state.lock().ordered.as_ref().map(|ordered| ordered.end)
    }

    /// The database has this much of the channel, and nobody here wants to hear it again.
    pub fn begin_at(&self, end: End) {
        self.ordered(&mut self.state.lock()).end = end;
    }

    /// A publisher wants no echo of these messages. Call it before the commit: they may be read before its answer comes.
    pub fn expect_no_echo(&self, first: MessageId, last: MessageId, client: &Arc<Client>) {
        self.ordered(&mut self.state.lock()).no_echo.push((first, last, client.clone()));
    }

    /// The messages from this one on were refused.
    pub fn forget_no_echo(&self, first: MessageId) {
        self.ordered(&mut self.state.lock()).no_echo.retain(|(id, ..)| *id != first);
    }

    fn ordered<'a>(&self, state: &'a mut State) -> &'a mut Ordered {
        // What is older was published before anybody here could ask for it.
        state.ordered.get_or_insert_with(|| {
            let end = End::before(self.created_ms);
            Box::new(Ordered { end, accepted: 0, reading: Reading::No, no_echo: Vec::new() })
        })
    }

    /// Delivers a run that this server has committed: to the groups at once, and to others when it is their turn.
    pub(crate) fn publish_in_order(
        self: &Arc<Self>,
        publisher: &Publisher<'_>,
        run: &Run<'_>,
        matcher: &Matcher,
        order: &Order,
        batch: &mut Batch,
    ) -> Result<Published, Dead> {
        let mut state = self.state.lock();
        if state.dead {
            return Err(Dead);
        }
        state.touched = true;
        batch.worked(PUBLISHED);
        let looked_up = state.refresh_matched(&self.name, matcher, batch);
        let listeners = state.listeners(looked_up.as_deref());
        let (last, messages) = (end(run), run.items.len());
        let ordered = self.ordered(&mut state);
        ordered.accepted += messages as u64;
        let turn = if listeners == 0 { Turn::Over } else { ordered.turn(run.first_seq, messages) };
        match turn {
            Turn::Now(_) => ordered.end = last,
            Turn::Over => ordered.end = ordered.end.max(last),
            Turn::Later => {}
        }
        ordered.forget_delivered();
        let state = &mut *state;
        let nodes: &[Arc<PatternNode>] = looked_up.as_deref().unwrap_or(&state.matched);
        let exact = state.subscribers.as_deref();
        if let Turn::Now(skipped @ 1..) = turn {
            FanOut::new(&rest(run, skipped), publisher, Some(PLAIN), batch).local(exact, nodes);
        }
        let mut fan_out = FanOut::new(run, publisher, None, batch);
        if turn != Turn::Now(0) {
            fan_out.only_groups();
            fan_out.receivers = listeners as u64;
        }
        let served = fan_out.local(exact, nodes);
        let mut receivers = fan_out.receivers;
        if publisher.reach == Reach::Cluster {
            let exact = state.remote.iter().flat_map(|shares| shares.iter());
            let wild: SmallVec<[_; 4]> = nodes.iter().map(|node| node.remote.read()).collect();
            let shares = exact.chain(wild.iter().flat_map(|shares| shares.iter()));
            let is_served = |group: &str| served.as_ref().is_some_and(|served| served.contains(group));
            receivers += remote::send(run, shares, is_served, batch);
        }
        if turn == Turn::Later {
            self.read_on(state, order);
        }
        order.committed(&self.name, last);
        Ok(Published { first_seq: run.first_seq, first_id: run.first_id, receivers })
    }

    /// Delivers a run that another server has committed.
    pub(crate) fn deliver_in_order(
        self: &Arc<Self>,
        run: &Run<'_>,
        wanted: Wanted<'_>,
        matcher: &Matcher,
        order: &Order,
        batch: &mut Batch,
    ) -> Result<u64, Dead> {
        let mut state = self.state.lock();
        if state.dead {
            return Err(Dead);
        }
        state.touched = true;
        let looked_up = state.refresh_matched(&self.name, matcher, batch);
        let has_listeners = state.listeners(looked_up.as_deref()) > 0;
        let ordered = self.ordered(&mut state);
        let turn = if has_listeners { ordered.turn(run.first_seq, run.items.len()) } else { Turn::Over };
        if turn != Turn::Later {
            ordered.end = ordered.end.max(end(run));
        } else {
            self.read_on(&mut state, order);
        }
        let nodes: &[Arc<PatternNode>] = looked_up.as_deref().unwrap_or(&state.matched);
        let exact = state.subscribers.as_deref();
        let publisher = Publisher::named(run.from, Reach::Server);
        let mut receivers = 0;
        let mut deliver = |run: &Run<'_>, wanted| {
            let mut fan_out = FanOut::new(run, &publisher, Some(wanted), batch);
            fan_out.local(exact, nodes);
            receivers += fan_out.receivers;
        };
        if let Turn::Now(skipped) = turn {
            deliver(&rest(run, skipped), PLAIN);
        }
        if !wanted.groups.is_empty() {
            deliver(run, Wanted { plain: false, ..wanted });
        }
        Ok(receivers)
    }

    /// Somebody says how far the channel is.
    pub(crate) fn hear_of(self: &Arc<Self>, last: End, matcher: &Matcher, order: &Order, batch: &mut Batch) {
        let mut state = self.state.lock();
        if state.dead || last.seq <= self.ordered(&mut state).end.seq {
            return;
        }
        let looked_up = state.refresh_matched(&self.name, matcher, batch);
        if state.listeners(looked_up.as_deref()) == 0 {
            self.ordered(&mut state).end = last;
        } else {
            self.read_on(&mut state, order);
        }
    }

    /// Delivers a run that was read from the database, in its order. There is nothing before it that is not delivered.
    pub(crate) fn catch_up(&self, run: &Run<'_>, matcher: &Matcher, batch: &mut Batch) -> u64 {
        let mut state = self.state.lock();
        if state.dead {
            // The next look at the database brings it back.
            return 0;
        }
        let ordered = self.ordered(&mut state);
        let skipped = match ordered.turn(run.first_seq, run.items.len()) {
            Turn::Over => return 0,
            Turn::Now(skipped) => skipped,
            // What was in between is deleted.
            Turn::Later => 0,
        };
        let run = rest(run, skipped);
        ordered.end = end(&run);
        let is_of = |(first, last, _): &&(MessageId, MessageId, Arc<Client>)| {
            first.server == run.first_id.server && (*first..=*last).contains(&run.first_id)
        };
        let silent = ordered.no_echo.iter().find(is_of).map(|(.., client)| client.clone());
        ordered.forget_delivered();
        let looked_up = state.refresh_matched(&self.name, matcher, batch);
        let nodes: &[Arc<PatternNode>] = looked_up.as_deref().unwrap_or(&state.matched);
        let publisher = Publisher {
            client: silent.as_ref(),
            echo: silent.is_none(),
            ..Publisher::named(run.from, Reach::Server)
        };
        let mut fan_out = FanOut::new(&run, &publisher, Some(PLAIN), batch);
        fan_out.local(state.subscribers.as_deref(), nodes);
        fan_out.receivers * run.items.len() as u64
    }

    /// What the database had was delivered. If that was not all, the channel is read again.
    pub fn was_read(self: &Arc<Self>, has_more: bool, order: &Order) {
        let mut state = self.state.lock();
        let ordered = self.ordered(&mut state);
        let is_again = std::mem::replace(&mut ordered.reading, Reading::No) == Reading::Again;
        if (is_again || has_more) && !state.dead {
            self.read_on(&mut state, order);
        }
    }

    /// Has the channel read from the database, from where this server is.
    fn read_on(self: &Arc<Self>, state: &mut State, order: &Order) {
        let ordered = self.ordered(state);
        if std::mem::replace(&mut ordered.reading, Reading::Again) == Reading::No {
            ordered.reading = Reading::Yes;
            order.note_behind(self);
        }
    }
}

impl State {
    /// How many messages were accepted here that the database has numbered.
    pub(super) fn accepted(&self) -> u64 {
        self.ordered.as_ref().map_or(0, |ordered| ordered.accepted)
    }

    /// How many clients here get every message, counted once for each of their subscriptions.
    fn listeners(&self, looked_up: Option<&[Arc<PatternNode>]>) -> usize {
        let nodes: &[Arc<PatternNode>] = looked_up.unwrap_or(&self.matched);
        let exact = self.subscribers.as_deref().map_or(0, |subscribers| subscribers.plain());
        exact + nodes.iter().map(|node| node.subscribers.read().plain()).sum::<usize>()
    }
}

impl End {
    fn max(self, other: End) -> End {
        if other.seq > self.seq {
            other
        } else {
            self
        }
    }
}
