//! Sends notifications to [`Destination`]s: routes, contact methods and the outside targets of
//! escalation policies.
//!
//! Every server caches them in a [`DeliveryTable`]. The transaction that accepts a message also adds
//! a job to the queue of each destination that it is for. The [`dispatcher`] of any server then claims
//! the job and sends it.

pub(crate) mod commands;
pub mod db;
pub(crate) mod destination;
pub(crate) mod dispatcher;
pub(crate) mod emergency;
mod emergency_timers;
pub(crate) mod enqueue;
pub(crate) mod job;
pub(crate) mod metrics;
mod quota;
mod receipt_timers;
pub(crate) mod receipts;
pub(crate) mod security;
mod send;
mod table;
pub(crate) mod topics;
mod updates;
pub(crate) mod wakeups;

pub use super::alerts::responders::{Skip, ack_denial, respond_permission};
pub use destination::{Destination, Purpose};
pub(crate) use enqueue::{
    DirectMessage, Notice, direct_content, enqueue_direct, enqueue_messages, enqueue_stored_direct,
    fit_payload,
};
pub(crate) use security::{RemovalNotice, SecurityNotice};
pub use table::{DeliveryTable, SigningKeys};
pub use wakeups::Wakeups;

use crate::paging::health::liveness::Liveness;
use db::destinations;
use hubbub_auth::records::Account;
use hubbub_auth::{AccessControl, changes_channel};
use hubbub_broker::quota::{Tenant, WindowQuota};
use hubbub_broker::{Broker, Channel, Item};
use hubbub_cluster::ClusterView;
use hubbub_cluster::follower::Follower;
use hubbub_net::supervisor;
use hubbub_net::writer::SocketWriter;
use hubbub_notify::{Context, OutboundMessage, SendOutcome, Sender, SenderConfig, VapidKey};
use hubbub_shared::duration::DAY;
use hubbub_shared::message::{Headers, mentions, update};
use hubbub_shared::protocol::conversation::PageEvent;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::MAX_PAID_NOTICES_PER_DAY;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::Store;
use hubbub_store::{Error, Sql};
use parking_lot::RwLock;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};

/// The number of pages that may wait to be shown in open clients. Further ones are not shown.
const MAX_PENDING_PAGES: usize = 10_000;

type Pipe<T> = (async_channel::Sender<T>, async_channel::Receiver<T>);

/// A server's cache of the destinations, and its means of sending.
pub struct DeliveryService {
    pub access: Arc<AccessControl>,
    broker: Arc<Broker>,
    cluster: Arc<ClusterView>,
    table: RwLock<Arc<DeliveryTable>>,
    /// Changes whenever `table` is replaced. It is 0 until the hub has had a destination.
    generation: AtomicU32,
    /// Whether anybody has a contact method, so that mentions must be looked for.
    has_people: AtomicBool,
    /// Since when this server has run and reached the database, in milliseconds since the Unix epoch.
    /// It is `i64::MAX` while it does not.
    pub available_since_ms: AtomicI64,
    pub(crate) liveness: Liveness,
    pub sender: Sender,
    /// Limits the security notices to each phone number.
    paid_notice_quota: WindowQuota,
    removals: security::Removals,
    store: Arc<Store>,
    follower: Follower,
    /// Carries the destinations that have new jobs to the dispatcher.
    wakeups: Pipe<Wakeups>,
    /// Carries the pages for open clients, each with the name of its account.
    pages: Pipe<(Box<str>, PageEvent)>,
}

/// A summary of the destinations from a channel. Each channel caches it in
/// [`Channel::route_summary`], so that a publish needs no lookup.
#[derive(Clone, Copy)]
struct RouteSummary {
    /// The sum of [`DeliveryService::generation`] and the version of the ACLs for which the summary
    /// is valid.
    version: u32,
    /// The number of targets.
    targets: u16,
    /// The lowest priority at which any of the targets receives an ordinary message.
    min_priority: u8,
}

impl RouteSummary {
    fn pack(self) -> u64 {
        u64::from(self.version) << 32 | u64::from(self.targets) << 16 | u64::from(self.min_priority)
    }

    fn unpack(bits: u64) -> Self {
        Self {
            version: (bits >> 32) as u32,
            targets: (bits >> 16) as u16,
            min_priority: bits as u8,
        }
    }
}

impl DeliveryService {
    /// Creates an empty cache. [`DeliveryService::start`] fills it.
    pub fn new(
        cluster: &Arc<ClusterView>,
        store: Arc<Store>,
        writer: &Arc<SocketWriter>,
        settings: SenderConfig,
    ) -> DeliveryService {
        DeliveryService {
            broker: writer.broker.clone(),
            cluster: cluster.clone(),
            store,
            follower: Follower::new("destinations", cluster, writer),
            access: cluster.access.clone(),
            table: RwLock::new(DeliveryTable::empty(cluster.access.private.clone()).into()),
            generation: AtomicU32::new(0),
            has_people: AtomicBool::new(false),
            available_since_ms: AtomicI64::new(i64::MAX),
            liveness: Liveness::default(),
            sender: Sender::new(settings),
            paid_notice_quota: WindowQuota::new(MAX_PAID_NOTICES_PER_DAY, DAY),
            removals: security::Removals::new(),
            wakeups: async_channel::unbounded(),
            pages: async_channel::bounded(MAX_PENDING_PAGES),
        }
    }

    /// Loads the destinations, and starts applying the changes that other servers make. Must be called
    /// before the first peer connects and before anything is published.
    ///
    /// # Errors
    /// `storage` if the destinations cannot be read.
    pub async fn start(self: &Arc<Self>) -> Result<(), ProtocolError> {
        self.follower.start(self, |this, _| this.refresh());
        self.refresh().await
    }

    /// Returns the cached destinations and silences.
    pub fn table(&self) -> Arc<DeliveryTable> {
        self.table.read().clone()
    }

    /// Returns the destinations and silences as `sql` sees them, which is the cached table unless
    /// that is out of date.
    pub fn current_table(&self, sql: &mut dyn Sql) -> Result<Arc<DeliveryTable>, Error> {
        let cached = self.table();
        if Some(destinations::version(sql)?) == cached.version {
            return Ok(cached);
        }
        DeliveryTable::load(sql, &cached).map(Arc::new)
    }

    /// Updates the cache from the database. Fails with `storage` if it cannot be read.
    pub fn refresh(
        self: &Arc<Self>,
    ) -> impl Future<Output = Result<(), ProtocolError>> + Send + use<> {
        let this = self.clone();
        // The reader thread runs one query at a time, so an older table never replaces a newer one.
        self.store.query(Tenant::default().id, move |sql| {
            let table = this.current_table(sql)?;
            let previous = std::mem::replace(&mut *this.table.write(), table.clone());
            let has_routes = !previous.is_empty() || !table.is_empty();
            if has_routes && !Arc::ptr_eq(&previous, &table) {
                this.has_people.store(table.has_people(), Ordering::Relaxed);
                this.generation.fetch_add(1, Ordering::Release);
            }
            Ok(())
        })
    }

    /// Waits until all servers have applied a committed change to the destinations or silences.
    pub async fn propagate(self: &Arc<Self>) {
        // If this server cannot read the change now, its next poll applies it.
        let _ = self.follower.propagate(self.refresh()).await;
    }

    /// Returns the number of targets that may receive a channel's messages or alerts.
    #[inline]
    pub fn target_count(&self, channel: &Channel) -> usize {
        self.summary(channel)
            .map_or(0, |summary| summary.targets.into())
    }

    /// Returns an upper estimate of the number of jobs that each of `items` causes. If it is 0,
    /// publishing them needs no transaction.
    #[inline]
    pub fn jobs_per_message(&self, channel: &Channel, items: &[Item<'_>]) -> usize {
        let Some(summary) = self.summary(channel) else {
            return 0;
        };

        // An update of any priority may replace a notification.
        let is_sent = |item: &Item<'_>| {
            enqueue::routed_priority(item).is_some_and(|priority| {
                priority >= summary.min_priority || update::has_key(&Headers::trusted(item.headers))
            })
        };
        if summary.targets > 0 && items.iter().any(is_sent) {
            return summary.targets.into();
        }
        let has_people = self.has_people.load(Ordering::Relaxed);
        usize::from(has_people && self.mentions_anyone(&channel.name, items))
    }

    /// Makes one attempt to send a notification. Blocks for up to [`hubbub_notify::SEND_TIMEOUT`].
    fn send(
        &self,
        vapid: Option<&VapidKey>,
        destination: &Destination,
        notification: &OutboundMessage,
    ) -> SendOutcome {
        let table = self.table();
        let context = Context {
            network: destination.network(),
            signing_secret: destination.definition.secret.as_deref(),
            vapid,
            providers: &table.providers,
        };

        let started = clock::now();
        let target = &destination.target;
        let outcome = supervisor::isolate(|| self.sender.send(target, notification, context))
            .unwrap_or_else(|| SendOutcome::rejected("internal error; see the server's log"));
        metrics::record(target.kind(), outcome.verdict, clock::since(started));
        outcome
    }

    /// Returns `true` unless this server's latest attempt to write to the database has failed.
    pub(crate) fn is_available(&self) -> bool {
        self.available_since_ms.load(Ordering::Relaxed) != i64::MAX
    }

    /// Wakes the tasks for which a transaction has created work. Call it after the commit.
    pub fn wake(&self, mut wakeups: Wakeups) {
        for hint in std::mem::take(&mut wakeups.hints) {
            self.store.hints.broadcast(hint);
        }
        for (person, page) in std::mem::take(&mut wakeups.pages) {
            if self.is_present(&person) {
                let _ = self.pages.0.try_send((person, page));
            }
        }
        if !wakeups.destinations.is_empty() {
            let _ = self.wakeups.0.try_send(wakeups);
        }
    }

    /// Returns the stream of the pages that this server has created for people who have a client
    /// open, each with the name of the account.
    pub fn pages(&self) -> async_channel::Receiver<(Box<str>, PageEvent)> {
        self.pages.1.clone()
    }

    /// Returns `true` if the person with this name has a client open, on any server, that keeps
    /// their read markers up to date.
    pub(crate) fn is_present(&self, person: &str) -> bool {
        let account = self.access.cache().account(person).map(Account::id);
        account.is_some_and(|id| self.broker.channels.is_subscribed(&changes_channel(&id)))
    }

    fn mentions_anyone(&self, channel: &str, items: &[Item<'_>]) -> bool {
        items.iter().any(|item| {
            let names = mentions::candidates(item.payload);
            if names.is_empty() {
                return false;
            }
            let table = self.table();
            let now = clock::timestamp();
            table.silenced_until(channel, now).is_none()
                && !enqueue::mentioned_contacts(&table, &self.access, channel, &names, now)
                    .is_empty()
        })
    }

    /// Returns `None` if the hub has never had a destination.
    #[inline]
    fn summary(&self, channel: &Channel) -> Option<RouteSummary> {
        let generation = self.generation.load(Ordering::Acquire);
        if generation == 0 {
            return None;
        }

        let version = generation.wrapping_add(self.access.rules_version());
        let cached = RouteSummary::unpack(channel.route_summary.load(Ordering::Relaxed));
        if cached.version == version {
            return Some(cached);
        }
        Some(self.summarize(channel, version))
    }

    #[cold]
    fn summarize(&self, channel: &Channel, version: u32) -> RouteSummary {
        // Somebody who may not read the channel must not slow down its publishers. A ban can expire
        // without a new version, so only permanent ones count here.
        let table = self.table();
        let subscribers = table.subscribers(&channel.name, &self.access, Timestamp::MAX);
        let priorities = subscribers.iter().map(|it| it.min_priority(&channel.name));

        let summary = RouteSummary {
            version,
            targets: subscribers.len().try_into().unwrap_or(u16::MAX),
            min_priority: priorities.min().unwrap_or(u8::MAX),
        };
        let cache = &channel.route_summary;
        cache.store(summary.pack(), Ordering::Relaxed);
        summary
    }
}
