//! The subscribers of one channel or pattern.
//!
//! Subscribers that receive identical bytes form an [`EncodingGroup`], so that a batch is encoded
//! only once for all of them. In a [`QueueGroup`], by contrast, each message goes to a single
//! member.

use crate::client::{Client, ClientSubscription, Handler};
use crate::groups::group::ConsumerGroup;
use crate::outbox::format::Format;
use crate::routing::remote::Interest;
use indexmap::IndexMap;
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Clients by key, with constant-time updates and lookups, and array-like iteration.
pub(crate) type Clients = IndexMap<u64, Arc<Client>, foldhash::fast::RandomState>;

/// A subscription whose messages are encoded separately from those of other subscribers.
///
/// This applies to the members of a [`QueueGroup`], and to subscriptions that have a handler.
pub struct SubscriberEntry {
    pub client: Arc<Client>,
    /// The client-assigned subscription number.
    pub number: u64,
    pub handler: Option<Arc<dyn Handler>>,
}

/// Members by client key and subscription number.
type SubscriberMap = IndexMap<(u64, u64), SubscriberEntry, foldhash::fast::RandomState>;

/// Subscribers that receive identical bytes.
pub struct EncodingGroup {
    pub format: &'static Format,
    /// The client-assigned subscription number, for protocols that have one.
    pub number: u64,
    pub clients: Clients,
}

/// The subscribers of one channel or pattern.
#[derive(Default)]
pub struct Subscribers {
    /// There is usually just one, because a channel's clients tend to use the same protocol.
    encoding_groups: SmallVec<[EncodingGroup; 1]>,
    /// Ungrouped subscriptions that have a handler.
    with_handler: Option<Box<SubscriberMap>>,
    groups: Vec<QueueGroup>,
}

/// A queue group: a set of subscribers in which each message goes to only one member.
pub struct QueueGroup {
    pub name: Arc<str>,
    /// Set if this is a consumer group, whose members acknowledge messages. Such a group continues
    /// to exist when it has no members.
    pub consumer_group: Option<Arc<ConsumerGroup>>,
    members: SubscriberMap,
    next: AtomicUsize,
}

impl Subscribers {
    pub fn add(&mut self, client: &Arc<Client>, subscription: &ClientSubscription) {
        let number = subscription.number;
        let member = || SubscriberEntry {
            client: client.clone(),
            number,
            handler: subscription.handler.clone(),
        };
        if let Some(name) = &subscription.group {
            let found = self.find_group(name, subscription.consumer_config.is_some());
            if found.is_none() && subscription.consumer_config.is_some() {
                // The consumer group was deleted concurrently.
                return;
            }
            let index = found.unwrap_or_else(|| {
                self.groups.push(QueueGroup::new(name, None));
                self.groups.len() - 1
            });
            let group = &mut self.groups[index];
            if let Some(handler) = &subscription.handler {
                handler.set_group(name);
            }
            group.members.insert((client.key, number), member());
            if let (Some(consumer_group), Some(config)) =
                (&group.consumer_group, subscription.consumer_config)
            {
                consumer_group.join(client, config);
            }
            return;
        }

        if subscription.handler.is_some() {
            self.with_handler
                .get_or_insert_default()
                .insert((client.key, number), member());
            return;
        }

        let format = client.format();
        let mut groups = self.encoding_groups.iter_mut();
        match groups.find(|group| group.number == number && group.format == format) {
            Some(group) => drop(group.clients.insert(client.key, client.clone())),
            None => self.encoding_groups.push(EncodingGroup {
                format,
                number,
                clients: Clients::from_iter([(client.key, client.clone())]),
            }),
        }
    }

    pub fn ungrouped_count(&self) -> usize {
        let sizes = self.encoding_groups.iter().map(|group| group.clients.len());
        sizes.sum::<usize>() + self.with_handler().len()
    }

    /// Removes a subscription that was previously passed to [`Subscribers::add`].
    pub fn remove(&mut self, client: &Client, subscription: &ClientSubscription) {
        let key = (client.key, subscription.number);
        if let Some(name) = &subscription.group {
            let Some(index) = self.find_group(name, subscription.consumer_config.is_some()) else {
                return;
            };
            let group = &mut self.groups[index];
            group.members.swap_remove(&key);
            if let Some(consumer_group) = &group.consumer_group {
                consumer_group.leave(client);
            } else if group.members.is_empty() {
                self.groups.swap_remove(index);
            }
        } else if subscription.handler.is_none() {
            self.remove_from_encoding_group(client);
        } else if let Some(members) = &mut self.with_handler {
            members.swap_remove(&key);
            if members.is_empty() {
                self.with_handler = None;
            }
        }
    }

    fn remove_from_encoding_group(&mut self, client: &Client) {
        let mut groups = self.encoding_groups.iter();
        let Some(index) = groups.position(|group| group.clients.contains_key(&client.key)) else {
            return;
        };
        let clients = &mut self.encoding_groups[index].clients;
        clients.swap_remove(&client.key);
        if clients.is_empty() {
            self.encoding_groups.swap_remove(index);
        } else if clients.capacity() > 64 && clients.len() < clients.capacity() / 4 {
            // Release memory after a mass unsubscribe.
            clients.shrink_to(clients.len() * 2);
        }
    }

    fn find_group(&self, group: &str, is_consumer_group: bool) -> Option<usize> {
        self.groups.iter().position(|existing| {
            *existing.name == *group && existing.consumer_group.is_some() == is_consumer_group
        })
    }

    pub fn attach_group(&mut self, consumer_group: &Arc<ConsumerGroup>) {
        let group = QueueGroup::new(consumer_group.name(), Some(consumer_group.clone()));
        self.groups.push(group);
    }

    pub fn detach_group(&mut self, consumer_group: &ConsumerGroup) {
        self.groups.retain(|group| {
            group
                .consumer_group
                .as_ref()
                .is_none_or(|existing| existing.key != consumer_group.key)
        });
    }

    /// Calls `flush`, then removes the subscription's handler. The subscription thereby moves into
    /// an encoding group.
    pub fn remove_handler(
        &mut self,
        client: &Arc<Client>,
        subscription: &ClientSubscription,
        flush: impl FnOnce(),
    ) {
        flush();
        self.remove(client, subscription);
        let mut subscription = subscription.clone();
        subscription.handler = None;
        self.add(client, &subscription);
    }

    pub fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.encoding_groups.is_empty() && self.with_handler.is_none()
    }

    #[inline]
    pub fn encoding_groups(&self) -> &[EncodingGroup] {
        &self.encoding_groups
    }

    /// Returns the ungrouped subscriptions that have a handler.
    #[inline]
    pub fn with_handler(&self) -> impl ExactSizeIterator<Item = &SubscriberEntry> {
        self.with_handler
            .as_deref()
            .map(SubscriberMap::values)
            .unwrap_or_default()
    }

    /// Returns `true` if the client is in an encoding group.
    pub fn is_in_encoding_group(&self, client: &Client) -> bool {
        self.encoding_groups
            .iter()
            .any(|group| group.clients.contains_key(&client.key))
    }

    pub fn groups(&self) -> &[QueueGroup] {
        &self.groups
    }

    /// Returns the subscriber counts to advertise to peers.
    pub fn interest(&self) -> Interest {
        Interest {
            ungrouped: self.ungrouped_count() as u32,
            // Consumer groups are omitted, because every server loads them from the database.
            groups: self
                .groups
                .iter()
                .filter(|group| group.consumer_group.is_none())
                .map(|group| (group.name.to_string(), group.members.len() as u32))
                .collect(),
        }
    }

    /// Returns the number of subscribers, including group members.
    pub fn len(&self) -> usize {
        let members = self.groups.iter().map(|group| group.members.len());
        self.ungrouped_count() + members.sum::<usize>()
    }

    /// Returns up to `limit` subscribers, including group members.
    pub fn clients(&self, limit: usize) -> Vec<Arc<Client>> {
        let plain = self
            .encoding_groups
            .iter()
            .flat_map(|group| group.clients.values());
        let members = self.groups.iter().flat_map(|group| group.members.values());
        let others = members
            .chain(self.with_handler())
            .map(|member| &member.client);
        plain.chain(others).take(limit).cloned().collect()
    }
}

impl QueueGroup {
    fn new(name: &Arc<str>, consumer_group: Option<Arc<ConsumerGroup>>) -> Self {
        Self {
            name: name.clone(),
            consumer_group,
            members: IndexMap::default(),
            next: AtomicUsize::new(0),
        }
    }
}

/// Selects the next member by round-robin across `groups`, which share a name. Ignores members for
/// which `skip` returns `true`. If it skips all, none loses its turn.
pub(crate) fn select_member<'a>(
    groups: &[&'a QueueGroup],
    mut skip: impl FnMut(&SubscriberEntry) -> bool,
) -> Option<&'a SubscriberEntry> {
    let next = &groups.first()?.next;
    let start = next.fetch_add(1, Ordering::Relaxed);
    let count: usize = groups.iter().map(|group| group.members.len()).sum();
    let member = |mut n: usize| {
        groups.iter().find_map(|group| {
            let member = group.members.get_index(n);
            n = n.wrapping_sub(group.members.len());
            member.map(|(_, member)| member)
        })
    };
    let selected = (0..count)
        .filter_map(|n| member(start.wrapping_add(n) % count))
        .find(|member| !skip(member));
    if selected.is_none() {
        next.fetch_sub(1, Ordering::Relaxed);
    }
    selected
}
