//! What a channel or pattern knows of a group with acknowledgement: where to put its messages, and who its members are.
//! Publishing calls this under the channel's lock, so it does no more than that. [`crate::queues`] goes on with it at the
//! end of the batch.

use crate::client::{Client, Terms};
use hubbub_shared::event::Message;
use hubbub_shared::names::Pattern;
use indexmap::IndexMap;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

/// Which group: the channel or pattern, and the name.
pub type Key = (Pattern, Arc<str>);

/// Feeds the queue of one group.
pub struct Feed {
    /// Which group.
    pub key: Key,
    state: Mutex<State>,
    bell: Arc<Bell>,
}

#[derive(Default)]
struct State {
    new: Vec<Message>,
    members: IndexMap<u64, (Arc<Client>, Terms)>,
    /// Whose turn it is.
    turn: usize,
    has_rung: bool,
}

/// Tells which groups have something to do.
#[derive(Default)]
pub struct Bell {
    any: AtomicBool,
    due: Mutex<Vec<Arc<Feed>>>,
}

impl Bell {
    /// The next group that has something to do.
    pub fn next(&self) -> Option<Arc<Feed>> {
        if !self.any.load(Ordering::Acquire) {
            return None;
        }
        let mut due = self.due.lock();
        let next = due.pop();
        self.any.store(!due.is_empty(), Ordering::Release);
        if let Some(feed) = &next {
            feed.state.lock().has_rung = false;
        }
        next
    }
}

impl Feed {
    /// A feed without members.
    pub fn new(key: Key, bell: &Arc<Bell>) -> Arc<Feed> {
        Arc::new(Feed { key, state: Mutex::default(), bell: bell.clone() })
    }

    /// Adds a new message.
    pub fn push(self: &Arc<Self>, message: Message) {
        self.state.lock().new.push(message);
        self.ring();
    }

    /// The group has something to do.
    pub fn ring(self: &Arc<Self>) {
        if !std::mem::replace(&mut self.state.lock().has_rung, true) {
            let mut due = self.bell.due.lock();
            due.push(self.clone());
            self.bell.any.store(true, Ordering::Release);
        }
    }

    /// Takes the new messages.
    pub fn take(&self) -> Vec<Message> {
        std::mem::take(&mut self.state.lock().new)
    }

    /// Adds a member, or changes its terms.
    pub fn join(self: &Arc<Self>, client: &Arc<Client>, terms: Terms) {
        self.state.lock().members.insert(client.key, (client.clone(), terms));
        self.ring();
    }

    /// Removes a member. Others may take what it could not.
    pub fn leave(self: &Arc<Self>, client: &Client) {
        self.state.lock().members.swap_remove(&client.key);
        self.ring();
    }

    /// How many members there are.
    pub fn members(&self) -> usize {
        self.state.lock().members.len()
    }

    /// Returns how many more jobs the members can take together. `capacity` returns that for one member.
    pub fn free(&self, mut capacity: impl FnMut(&Client, &Terms) -> usize) -> usize {
        self.state.lock().members.values().map(|(client, terms)| capacity(client, terms)).sum()
    }

    /// Returns the next member, round-robin, whose `capacity` is at least one job.
    pub fn next_member(
        &self,
        mut capacity: impl FnMut(&Client, &Terms) -> usize,
    ) -> Option<(Arc<Client>, Terms)> {
        let mut state = self.state.lock();
        let State { members, turn, .. } = &mut *state;
        let is_free = |at: &usize| {
            members.get_index(*at).is_some_and(|(_, (client, terms))| capacity(client, terms) > 0)
        };
        let at = (0..members.len()).map(|n| (*turn + n) % members.len()).find(is_free)?;
        *turn = at + 1;
        members.get_index(at).map(|(_, member)| member.clone())
    }
}
