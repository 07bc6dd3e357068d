//! The subscribers of one channel or pattern. All that get the same bytes form a lane, so a fan-out is one encoding
//! and one loop per lane. The members of a group share the messages.

use crate::client::{Client, Handler, Subscription};
use crate::format::Format;
use crate::groups::group::ConsumerGroup;
use crate::remote::Interest;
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
pub struct EncodingGroup {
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
    encoding_groups: SmallVec<[EncodingGroup; 1]>,
    /// Those with a handler, outside of groups.
    with_handler: Option<Box<Members>>,
    groups: Vec<Group>,
}

/// Clients that share messages. Each message goes to one of them.
pub struct Group {
    /// Its name.
    pub name: Arc<str>,
    /// Set if its members acknowledge the messages. Such a group stays when its members leave.
    pub consumer_group: Option<Arc<ConsumerGroup>>,
    members: Members,
    next: AtomicUsize,
}

impl Subscribers {
    /// Adds a client, plainly or to a group.
    pub fn add(&mut self, client: &Arc<Client>, subscription: &Subscription) {
        let number = subscription.number;
        let member = || Member { client: client.clone(), number, handler: subscription.handler.clone() };
        if let Some(name) = &subscription.group {
            let found = self.find_group(name, subscription.consumer_config.is_some());
            if found.is_none() && subscription.consumer_config.is_some() {
                // Another thread has just deleted the group.
                return;
            }
            let index = found.unwrap_or_else(|| {
                self.groups.push(Group::new(name, None));
                self.groups.len() - 1
            });
            let group = &mut self.groups[index];
            if let Some(handler) = &subscription.handler {
                handler.set_group(name);
            }
            group.members.insert((client.key, number), member());
            if let (Some(consumer_group), Some(config)) = (&group.consumer_group, subscription.consumer_config) {
                consumer_group.join(client, config);
            }
            return;
        }
        if subscription.handler.is_some() {
            self.with_handler.get_or_insert_default().insert((client.key, number), member());
            return;
        }
        let format = client.format();
        let is_same = |group: &EncodingGroup| group.number == number && group.format == format;
        let index = self.encoding_groups.iter().position(is_same).unwrap_or_else(|| {
            self.encoding_groups.push(EncodingGroup { format, number, clients: Clients::default() });
            self.encoding_groups.len() - 1
        });
        self.encoding_groups[index].clients.insert(client.key, client.clone());
    }

    /// How many subscribers are in no group.
    pub fn ungrouped_count(&self) -> usize {
        self.encoding_groups.iter().map(|group| group.clients.len()).sum::<usize>() + self.with_handler().len()
    }

    /// Removes a client that was added with the same subscription.
    pub fn remove(&mut self, client: &Client, subscription: &Subscription) {
        let Some(name) = &subscription.group else {
            if subscription.handler.is_some() {
                self.with_handler.take_if(|members| {
                    members.swap_remove(&(client.key, subscription.number));
                    members.is_empty()
                });
            } else if let Some(index) = self.encoding_groups.iter().position(|group| group.clients.contains_key(&client.key))
            {
                let clients = &mut self.encoding_groups[index].clients;
                clients.swap_remove(&client.key);
                if clients.is_empty() {
                    self.encoding_groups.swap_remove(index);
                } else if clients.capacity() > 64 && clients.len() < clients.capacity() / 4 {
                    // Many clients have left.
                    clients.shrink_to(clients.len() * 2);
                }
            }
            return;
        };
        if let Some(index) = self.find_group(name, subscription.consumer_config.is_some()) {
            let Group { members, consumer_group, .. } = &mut self.groups[index];
            members.swap_remove(&(client.key, subscription.number));
            if let Some(consumer_group) = consumer_group {
                consumer_group.leave(client);
            } else if members.is_empty() {
                self.groups.swap_remove(index);
            }
        }
    }

    fn find_group(&self, group: &str, is_durable: bool) -> Option<usize> {
        self.groups.iter().position(|existing| *existing.name == *group && existing.consumer_group.is_some() == is_durable)
    }

    /// Adds a consumer group.
    pub fn attach_group(&mut self, consumer_group: &Arc<ConsumerGroup>) {
        self.groups.push(Group::new(&consumer_group.key.1, Some(consumer_group.clone())));
    }

    /// Removes a consumer group.
    pub fn detach_group(&mut self, consumer_group: &ConsumerGroup) {
        self.groups.retain(|group| group.consumer_group.as_ref().is_none_or(|existing| existing.key != consumer_group.key));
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
        self.groups.is_empty() && self.encoding_groups.is_empty() && self.with_handler.is_none()
    }

    /// The subscribers outside of groups.
    #[inline]
    pub fn encoding_groups(&self) -> &[EncodingGroup] {
        &self.encoding_groups
    }

    /// The subscriptions with a handler, outside of groups.
    #[inline]
    pub fn with_handler(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.with_handler.as_deref().map(Members::values).unwrap_or_default()
    }

    /// Whether a client is in a lane.
    pub fn contains(&self, client: &Client) -> bool {
        self.encoding_groups.iter().any(|group| group.clients.contains_key(&client.key))
    }

    /// The groups.
    pub fn groups(&self) -> &[Group] {
        &self.groups
    }

    /// The counts that other servers get.
    pub fn interest(&self) -> Interest {
        Interest {
            ungrouped: self.ungrouped_count() as u32,
            // Every server knows the consumer groups from the database.
            groups: self
                .groups
                .iter()
                .filter(|group| group.consumer_group.is_none())
                .map(|group| (group.name.to_string(), group.members.len() as u32))
                .collect(),
        }
    }

    /// How many there are, including the members of groups.
    pub fn len(&self) -> usize {
        self.ungrouped_count() + self.groups.iter().map(|group| group.members.len()).sum::<usize>()
    }

    /// All subscribers, including the members of groups.
    pub fn clients(&self) -> impl Iterator<Item = &Arc<Client>> {
        let members = self
            .groups
            .iter()
            .flat_map(|g| g.members.values())
            .chain(self.with_handler())
            .map(|member| &member.client);
        self.encoding_groups.iter().flat_map(|group| group.clients.values()).chain(members)
    }
}

impl Group {
    fn new(name: &Arc<str>, consumer_group: Option<Arc<ConsumerGroup>>) -> Group {
        Group { name: name.clone(), consumer_group, members: IndexMap::default(), next: AtomicUsize::new(0) }
    }
}

/// Chooses the next member among groups with the same name. Those for which `skip` returns true are left out.
pub fn select_member<'a>(groups: &[&'a Group], mut skip: impl FnMut(&Member) -> bool) -> Option<&'a Member> {
    let start = groups.first()?.next.fetch_add(1, Ordering::Relaxed);
    let count: usize = groups.iter().map(|group| group.members.len()).sum();
    let member = |mut n: usize| {
        groups.iter().find_map(|group| {
            let member = group.members.get_index(n);
            n = n.wrapping_sub(group.members.len());
            member.map(|(_, member)| member)
        })
    };
    (0..count).filter_map(|n| member(start.wrapping_add(n) % count)).find(|member| !skip(member))
}
