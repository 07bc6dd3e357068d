//! The subscribers of one channel or pattern. All that get the same bytes form a lane, so a fan-out is one encoding
//! and one loop per lane. The members of a group share the messages.

use crate::client::{Client, Handler, Subscription};
use crate::format::Format;
use crate::groups::group::ConsumerGroup;
use crate::remote::Share;
use indexmap::IndexMap;
use smallvec::SmallVec;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;

/// Clients by key: add, remove and find take constant time, and iteration is as fast as over an array.
pub type Clients = IndexMap<u64, Arc<Client>, foldhash::fast::RandomState>;

/// A subscription that is in no lane: it is in a group, or has a handler.
pub struct Member {
    /// The subscriber.
    pub client: Arc<Client>,
    /// Its own number for the subscription.
    pub number: u64,
    /// Sees the messages first.
    pub handler: Option<Arc<dyn Handler>>,
}

/// Members by their client's key and their number.
type Members = IndexMap<(u64, u64), Member, foldhash::fast::RandomState>;

/// Subscribers that get the same bytes.
pub struct Lane {
    /// Their format.
    pub format: &'static Format,
    /// Their own number for the subscription, if their protocol has such numbers.
    pub number: u64,
    /// The subscribers.
    pub clients: Clients,
}

/// The subscribers of one channel or pattern.
#[derive(Default)]
pub struct Subscribers {
    /// Usually one: most clients of a channel use the same protocol.
    lanes: SmallVec<[Lane; 1]>,
    /// Those with a handler, outside of groups.
    handled: Option<Box<Members>>,
    groups: Vec<Group>,
}

/// Clients that share messages. Each message goes to one of them.
pub struct Group {
    /// Its name.
    pub name: Arc<str>,
    /// Set if its members acknowledge the messages. Such a group stays when its members leave.
    pub durable: Option<Arc<ConsumerGroup>>,
    members: Members,
    next: AtomicUsize,
}

impl Subscribers {
    /// Adds a client, plainly or to a group.
    pub fn add(&mut self, client: &Arc<Client>, subscription: &Subscription) {
        let number = subscription.number;
        let member = || Member { client: client.clone(), number, handler: subscription.handler.clone() };
        if let Some(name) = &subscription.group {
            let found = self.find(name, subscription.terms.is_some());
            if found.is_none() && subscription.terms.is_some() {
                // Another thread has just deleted the group.
                return;
            }
            let at = found.unwrap_or_else(|| {
                self.groups.push(Group::new(name, None));
                self.groups.len() - 1
            });
            let group = &mut self.groups[at];
            if let Some(handler) = &subscription.handler {
                handler.set_group(name);
            }
            group.members.insert((client.key, number), member());
            if let (Some(durable), Some(terms)) = (&group.durable, subscription.terms) {
                durable.join(client, terms);
            }
            return;
        }
        if subscription.handler.is_some() {
            self.handled.get_or_insert_default().insert((client.key, number), member());
            return;
        }
        let format = client.format();
        let is_same = |lane: &Lane| lane.number == number && lane.format == format;
        let at = self.lanes.iter().position(is_same).unwrap_or_else(|| {
            self.lanes.push(Lane { format, number, clients: Clients::default() });
            self.lanes.len() - 1
        });
        self.lanes[at].clients.insert(client.key, client.clone());
    }

    /// How many subscribers are in no group.
    pub fn plain(&self) -> usize {
        self.lanes.iter().map(|lane| lane.clients.len()).sum::<usize>() + self.handled().len()
    }

    /// Removes a client that was added with the same subscription.
    pub fn remove(&mut self, client: &Client, subscription: &Subscription) {
        let Some(name) = &subscription.group else {
            if subscription.handler.is_some() {
                self.handled.take_if(|handled| {
                    handled.swap_remove(&(client.key, subscription.number));
                    handled.is_empty()
                });
            } else if let Some(at) = self.lanes.iter().position(|lane| lane.clients.contains_key(&client.key))
            {
                let clients = &mut self.lanes[at].clients;
                clients.swap_remove(&client.key);
                if clients.is_empty() {
                    self.lanes.swap_remove(at);
                } else if clients.capacity() > 64 && clients.len() < clients.capacity() / 4 {
                    // Many clients have left.
                    clients.shrink_to(clients.len() * 2);
                }
            }
            return;
        };
        if let Some(at) = self.find(name, subscription.terms.is_some()) {
            let Group { members, durable, .. } = &mut self.groups[at];
            members.swap_remove(&(client.key, subscription.number));
            if let Some(durable) = durable {
                durable.leave(client);
            } else if members.is_empty() {
                self.groups.swap_remove(at);
            }
        }
    }

    fn find(&self, group: &str, is_durable: bool) -> Option<usize> {
        self.groups.iter().position(|known| *known.name == *group && known.durable.is_some() == is_durable)
    }

    /// Adds a consumer group.
    pub fn attach(&mut self, durable: &Arc<ConsumerGroup>) {
        self.groups.push(Group::new(&durable.key.1, Some(durable.clone())));
    }

    /// Removes a consumer group.
    pub fn detach(&mut self, durable: &ConsumerGroup) {
        self.groups.retain(|group| group.durable.as_ref().is_none_or(|own| own.key != durable.key));
    }

    /// Calls `flush`, and then moves a subscription with a handler into a lane.
    pub fn remove_handler(
        &mut self,
        client: &Arc<Client>,
        subscription: &Subscription,
        flush: impl FnOnce(),
    ) {
        flush();
        self.remove(client, subscription);
        self.add(client, &Subscription { handler: None, ..subscription.clone() });
    }

    /// Whether there are no subscribers.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.lanes.is_empty() && self.handled.is_none()
    }

    /// The subscribers outside of groups.
    #[inline]
    pub fn lanes(&self) -> &[Lane] {
        &self.lanes
    }

    /// The subscriptions with a handler, outside of groups.
    #[inline]
    pub fn handled(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.handled.as_deref().map(Members::values).unwrap_or_default()
    }

    /// Whether a client is in a lane.
    pub fn has(&self, client: &Client) -> bool {
        self.lanes.iter().any(|lane| lane.clients.contains_key(&client.key))
    }

    /// The groups.
    pub fn groups(&self) -> &[Group] {
        &self.groups
    }

    /// The counts that other servers get.
    pub fn share(&self) -> Share {
        Share {
            plain: self.plain() as u32,
            // Every server knows the consumer groups from the database.
            groups: self
                .groups
                .iter()
                .filter(|group| group.durable.is_none())
                .map(|group| (group.name.to_string(), group.members.len() as u32))
                .collect(),
        }
    }

    /// How many there are, including the members of groups.
    pub fn len(&self) -> usize {
        self.plain() + self.groups.iter().map(|group| group.members.len()).sum::<usize>()
    }

    /// All subscribers, including the members of groups.
    pub fn everyone(&self) -> impl Iterator<Item = &Arc<Client>> {
        let members = self
            .groups
            .iter()
            .flat_map(|g| g.members.values())
            .chain(self.handled())
            .map(|member| &member.client);
        self.lanes.iter().flat_map(|lane| lane.clients.values()).chain(members)
    }
}

impl Group {
    fn new(name: &Arc<str>, durable: Option<Arc<ConsumerGroup>>) -> Group {
        Group { name: name.clone(), durable, members: IndexMap::default(), next: AtomicUsize::new(0) }
    }
}

/// Chooses the next member among groups with the same name. Those for which `skip` returns true are left out.
pub fn pick<'a>(groups: &[&'a Group], mut skip: impl FnMut(&Member) -> bool) -> Option<&'a Member> {
    let turn = groups.first()?.next.fetch_add(1, Ordering::Relaxed);
    let count: usize = groups.iter().map(|group| group.members.len()).sum();
    let member = |mut n: usize| {
        groups.iter().find_map(|group| {
            let member = group.members.get_index(n);
            n = n.wrapping_sub(group.members.len());
            member.map(|(_, member)| member)
        })
    };
    (0..count).filter_map(|n| member(turn.wrapping_add(n) % count)).find(|member| !skip(member))
}
