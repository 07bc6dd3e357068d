//! Passes the messages that this server accepts to the persistent sessions that they match.

use super::super::buffer::{Run, Write};
use super::super::filter::NO_LOCAL;
use super::super::hold::{Hold, Waiter};
use super::super::index::{Index, Stored, Target};
use super::super::message::Terms;
use super::super::packet_ids::PacketIds;
use super::super::queue::{Entry, Group};
use super::super::quota;
use super::super::record::Key;
use super::super::session::{is_live_only, STORED};
use super::commit::commit;
use super::Mqtt;
use crate::engine::{CommitHook, Hint, Job};
use hubbub_hub::{
    memory, Accepted, Batch, Client, Handler, Item, Now, PendingCommand, PublishHook, Subscription, Take,
    Wanted,
};
use hubbub_shared::access::Kind;
use hubbub_shared::encoding::MessageRef;
use hubbub_shared::message_id::MessageId;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::sessions;
use hubbub_store::{Error, Transaction};
use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

/// How long messages for absent clients are buffered if no publisher waits for them. A guess.
const LINGER: Duration = Duration::from_millis(20);

impl PublishHook for Mqtt {
    #[inline]
    fn accepted(&self, run: &Accepted<'_>, batch: &mut Batch) -> u64 {
        if !self.has_targets.load(Ordering::Acquire) {
            return 0;
        }
        let mut targets = self.select_accepted(run.channel, true, batch);

        // The transaction of a durable run has queued it already, except for groups, whose member is chosen only now.
        let (is_durable, mut absent) = (run.first_id.position().is_some(), 0);
        let mut has_holder = false;
        for Target { session, .. } in
            targets.extract_if(.., |target| is_durable && target.route().group.is_none())
        {
            let is_here = self.connection_of(session.key, session.fence.session).is_some();
            absent += u64::from(!is_here && !self.is_elsewhere(&session));
            has_holder |= is_here || session.holder.is_some();
        }
        if has_holder {
            self.runtime().engine.hints.announce(Hint::Sessions);
        }
        absent + self.dispatch(run, targets, None, batch)
    }

    fn forwarded(&self, run: &hubbub_hub::Run<'_>, Wanted { plain, groups }: Wanted<'_>, batch: &mut Batch) {
        // Without a shared database, the other server does not know the sessions here.
        let plain = plain && !self.is_shared;
        if !self.has_targets.load(Ordering::Acquire) || !plain && groups.is_empty() {
            return;
        }
        let hubbub_hub::Run { channel, first_seq, first_id, items, .. } = *run;
        if items.first().is_some_and(|item| Terms::of(item.headers).is_transient(first_seq)) {
            return;
        }

        // The last member here may have left while the run was on its way.
        let is_served = |target: &Target, group: &str| {
            !groups.contains(&group)
                || self.server.hub.channels.share(&target.route().pattern).groups.contains_key(group)
        };
        let run = Accepted { channel, first_id, items, publisher: None, receipt: None };
        self.dispatch(&run, self.select(channel, plain, is_served, batch), None, batch);
    }
}

impl CommitHook for Mqtt {
    fn write(&self, transaction: &mut dyn Transaction, jobs: &[Box<dyn Job>]) -> Result<(), Error> {
        if !jobs.iter().any(|job| has_runs(&**job)) {
            return Ok(());
        }
        let (mut writes, mut batch) = (Vec::new(), Batch::new(Now::read()));
        let unindexed = self.read_unindexed(transaction, &mut batch)?;
        if !unindexed.has_targets() && !self.has_targets.load(Ordering::Acquire) {
            return Ok(());
        }

        let mut collect = |run: &Accepted<'_>| {
            let mut targets = self.select(run.channel, true, |_, _| true, &mut batch);
            if !is_live_only(run.channel) {
                unindexed.overlay(run.channel, &mut targets);
            }
            targets.retain(|target| self.may_receive(target, run.channel) && !self.is_own(run, target));
            if !targets.is_empty() {
                writes.push(Write::Enqueue(Run::new(run.channel, &messages(run), targets, None)));
            }
        };
        jobs.iter().for_each(|job| job.each_run(&mut collect));
        commit(transaction, &writes, &self.server.hub.limits).map(drop)
    }
}

impl Mqtt {
    /// Reads the sessions that have changed since the index was refreshed. It takes no statement if there are none.
    fn read_unindexed(&self, transaction: &mut dyn Transaction, batch: &mut Batch) -> Result<Index, Error> {
        let (stored, indexed) = (transaction.sessions_version()?, self.index.read().version());
        let mut unindexed = Index::default();
        if stored == indexed {
            return Ok(unindexed);
        }
        // The index may be ahead because it has just been refreshed, or because the database has lost commits.
        for row in sessions::changed_after(transaction, indexed.min(stored))? {
            let Some(key) = Key::parse(&row.identity.key) else { continue };
            unindexed.put(key, Some(Arc::new(self.decode(key, row, batch))));
        }
        Ok(unindexed)
    }

    /// Returns the subscriptions that get a channel's messages: the unshared ones if `plain`, and the member that has left
    /// last of each group that is not served by a connected one.
    fn select(
        &self,
        channel: &str,
        plain: bool,
        is_served: impl Fn(&Target, &str) -> bool,
        batch: &mut Batch,
    ) -> Vec<Target> {
        if is_live_only(channel) {
            return Vec::new();
        }
        let matching = self.index.read().matching(channel);
        batch.worked(STORED / 4 * matching.len());

        let (mut targets, mut groups) = (Vec::new(), HashMap::<Arc<str>, Option<Target>>::new());
        for mut target in matching.into_iter().filter(|target| self.may_receive(target, channel)) {
            let route = target.route();
            let Some(name) = &route.group else {
                targets.extend(plain.then_some(target));
                continue;
            };
            let group = self.server.queue_group(Some(&target.session.login), &route.pattern, name);
            target.group =
                Some(Box::new(Group { name: Box::from(&*group), filter: route.filter.text.clone() }));
            let chosen = groups.entry(group.clone()).or_insert_with(|| Some(target.clone()));
            let rank = |it: &Target| (it.session.left_ms.unwrap_or(i64::MAX), it.session.fence.token);
            if let Some(best) = chosen {
                *chosen =
                    (!is_served(&target, &group)).then(|| std::cmp::max_by_key(best.clone(), target, rank));
            }
        }
        targets.extend(groups.into_values().flatten());
        targets
    }

    /// Like [`Mqtt::select`], for a message that this server accepts: a member on any server serves its group.
    fn select_accepted(&self, channel: &str, plain: bool, batch: &mut Batch) -> Vec<Target> {
        let channels = &self.server.hub.channels;
        self.select(
            channel,
            plain,
            |target, group| channels.members(&target.route().pattern, group) > 0,
            batch,
        )
    }

    /// Queues a run for the member of `group` that has left last, if there is one. The receiver is closed when the copy is
    /// committed or acknowledged, and gets an item if it was dropped instead.
    pub(super) fn dispatch_to_absent(
        &self,
        run: &Accepted<'_>,
        group: &str,
        batch: &mut Batch,
    ) -> Option<async_channel::Receiver<()>> {
        let targets = self.select(run.channel, false, |_, other| other != group, batch);
        if targets.is_empty() {
            return None;
        }
        let (sender, refusals) = async_channel::bounded(1);
        self.dispatch(run, targets, Some(Waiter::Task(sender)), batch);
        Some(refusals)
    }

    /// Returns whether a channel has a shared subscription whose members are all away. Its copy of a durable message is queued
    /// after the message's commit.
    pub(in super::super) fn has_absent_group(&self, channel: &str, batch: &mut Batch) -> bool {
        !self.select_accepted(channel, false, batch).is_empty()
    }

    /// Returns whether a target may read a channel.
    fn may_receive(&self, target: &Target, channel: &str) -> bool {
        self.server.access.may_see(Some(&target.session.login), Kind::Channel, channel)
    }

    /// Returns whether a target has published a run, and does not want its own messages.
    fn is_own(&self, run: &Accepted<'_>, target: &Target) -> bool {
        let publisher = run.publisher.filter(|_| target.route().filter.has(NO_LOCAL));
        publisher.is_some_and(|client| {
            self.session(target.session.key).is_some_and(|it| it.client.key == client.key)
        })
    }

    /// Delivers a run to the targets that are connected here, and buffers it for the others. Returns how many of those the
    /// hub has not counted as subscribers. `waiter` takes the place of the publisher.
    fn dispatch(
        &self,
        run: &Accepted<'_>,
        mut targets: Vec<Target>,
        waiter: Option<Waiter>,
        batch: &mut Batch,
    ) -> u64 {
        if targets.is_empty() {
            return 0;
        }
        let messages = messages(run);
        // Other protocols promise nothing about sessions, so only MQTT publishers have a receipt.
        let publisher = run.publisher.filter(|_| !messages.is_empty() && run.receipt.is_some());
        let pending = publisher.map(|client| PendingCommand::with_receipt(client, run.receipt));
        let waiter = waiter.or(pending.map(Waiter::Publisher)).map(Arc::new);
        let deadline = batch.now.instant + self.timeout();
        let hold = || waiter.as_ref().map(|waiter| Hold::new(waiter, deadline));

        // The history of a durable channel and the jobs of groups have transactions of their own.
        let is_only_write = run.first_id.position().is_none() && batch.matched_groups == 0;
        let packet_ids = || PacketIds::of(run.receipt).filter(|_| is_only_write);
        let mut connected = Vec::new();

        targets.retain(|target| {
            let (stored, filter) = (&target.session, &target.route().filter);
            let Some(session) = self.connection_of(stored.key, stored.fence.session) else { return true };
            let (is_own, mut state) = (self.is_own(run, target), session.state.lock());
            if state.link.is_none() {
                return true;
            }
            if state.has_filter(filter) && !is_own {
                for (id, terms, item) in &messages {
                    let entry = Entry::new((*id, filter.number), filter.delivery(terms));
                    let entry = Entry { hold: hold(), group: target.group.clone(), ..entry };
                    session.deliver(&mut state, entry, run.channel, item, batch);
                }
                connected.extend(packet_ids().map(|_| session.clone()));
            }
            false
        });
        let absent = targets.iter().filter(|target| !self.is_elsewhere(&target.session)).count();
        // Copies that were sent at once are usually acknowledged before they are stored.
        let must_store = !targets.is_empty() || connected.iter().any(|session| session.is_backed_up());
        if !must_store || messages.is_empty() {
            return absent as u64;
        }

        let hold = hold();
        let (buffered, capacity) = (self.buffer.bytes(), quota::capacity(&self.server.hub.limits));
        batch.pressed |= buffered > capacity / 16;
        if buffered > capacity / 2 || !memory::may_hold(buffered) {
            let refusal =
                Refusal::new(Code::Storage, "the database does not keep up with persistent sessions");
            self.log(targets.first().map_or("", |target| &target.session.name), &refusal, batch);
            return 0;
        }

        batch.worked(messages.iter().map(|(.., item)| STORED / 4 + item.payload.len()).sum());
        let is_urgent = hold.is_some() || absent < targets.len();
        // A resent message is dropped once its id is stored, so the copies in memory must not be committed later than that.
        connected.iter().for_each(|session| session.save_all(batch));
        let packet_ids = packet_ids().map(PacketIds::claim);
        let write = Write::Enqueue(Run { packet_ids, ..Run::new(run.channel, &messages, targets, hold) });
        self.buffer.push(write, batch.now.instant + if is_urgent { Duration::ZERO } else { LINGER });
        absent as u64
    }

    /// Returns whether a session is connected to a linked server.
    pub(super) fn is_elsewhere(&self, session: &Stored) -> bool {
        session.holder.as_ref().is_some_and(|holder| self.server.cluster.peers.is_linked(holder))
    }

    /// Subscribes a session's proxy, so that servers without a shared database forward their messages to this one.
    pub(super) fn announce_interest(
        &self,
        proxy: &Arc<Client>,
        targets: impl IntoIterator<Item = Target>,
        batch: &mut Batch,
    ) {
        for target in targets.into_iter().filter(|target| target.route().group.is_none()) {
            batch.worked(STORED);
            let (number, pattern) = (target.route().filter.number, target.route().pattern.clone());
            let subscription =
                Subscription { number, handler: Some(Arc::new(Discard)), ..Subscription::to(pattern) };
            let _ = self.server.hub.channels.subscribe(proxy, subscription, usize::MAX, batch.now);
        }
    }
}

/// Returns whether a job has added durable messages.
fn has_runs(job: &dyn Job) -> bool {
    let mut has_runs = false;
    job.each_run(&mut |_| has_runs = true);
    has_runs
}

/// Returns the messages of a run that sessions queue: those with QoS 1 or 2.
fn messages<'a>(run: &Accepted<'a>) -> Vec<(MessageId, Terms, &'a Item<'a>)> {
    let all =
        run.items.iter().enumerate().map(|(n, item)| (run.first_id.after(n), Terms::of(item.headers), item));
    all.filter(|(_, terms, _)| terms.qos > 0).collect()
}

/// Takes no messages. Those for a proxy's session come through [`PublishHook::forwarded`].
struct Discard;

impl Handler for Discard {
    fn take<'a>(
        &self,
        _: &mut dyn ExactSizeIterator<Item = MessageRef<'a>>,
        _: Option<u64>,
        _: &mut Batch,
    ) -> Take {
        Take::First(0, 0)
    }
}
