//! The effects of a durable batch besides storing its messages: changes to alerts, the signals of a
//! monitor, and deliveries on routes. All are written in the batch's transaction.

use super::submission::Submission;
use crate::accounts::db::acl;
use crate::channels::durable::make_persistent;
use crate::channels::sync::ChannelSync;
use crate::chat::db::conversations;
use crate::paging::alerts::db::Alert;
use crate::paging::alerts::escalation::Pager;
use crate::paging::alerts::key::Sender;
use crate::paging::alerts::question::{self, QuestionStep};
use crate::paging::alerts::responders::unseen_alert;
use crate::paging::alerts::transition::{self, AlertMessage};
use crate::paging::alerts::{self, quota};
use crate::paging::delivery::{
    DeliveryService, Wakeups, ack_denial, enqueue_messages, enqueue_stored_direct,
};
use crate::paging::monitors;
use crate::paging::monitors::cache::MonitorCache;
use crate::paging::monitors::record::Source;
use crate::queues::job::Envelope;
use hubbub_auth::AccessControl;
use hubbub_broker::quota::{Quotas, Tenant};
use hubbub_broker::{Broker, Item, Principal, RecordBuffer};
use hubbub_cluster::ClusterView;
use hubbub_net::logging::audit::Actor;
use hubbub_shared::clock;
use hubbub_shared::message::alert::{ACK_FOR, AlertState};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::direct::is_direct_channel;
use hubbub_shared::names::{is_system_alert_channel, is_system_channel};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::messages::channels::StoredChannel;
use hubbub_store::{Error, HubLock, Transaction, Urgency};
use std::sync::Arc;

/// A check that runs in the transaction of an alert's message. If it returns `false`, nothing is
/// published.
pub(crate) type Precondition = Arc<dyn Fn(&mut dyn HubLock) -> Result<bool, Error> + Send + Sync>;

/// On whose behalf a batch changes alerts.
#[derive(Clone)]
pub(crate) struct AlertAuthor {
    /// The tenant that the changes are charged to, or `None` if a timer has caused them.
    pub tenant: Option<Tenant>,
    /// The author that alerts and the audit log record, or `None` for the hub itself.
    pub actor: Option<Actor>,
    pub precondition: Option<Precondition>,
    pub question: Option<QuestionStep>,
}

impl AlertAuthor {
    /// Returns the author for an ordinary publish by `tenant`.
    pub(crate) fn publisher(tenant: Tenant, actor: Option<Actor>) -> AlertAuthor {
        AlertAuthor {
            tenant: Some(tenant),
            actor,
            precondition: None,
            question: None,
        }
    }
}

/// The components of a server that the effects of a batch involve.
pub struct EffectContext {
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) delivery: Arc<DeliveryService>,
    pub(crate) channel_sync: Arc<ChannelSync>,
    pub(crate) monitors: Arc<MonitorCache>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) default_channels: Vec<String>,
}

impl EffectContext {
    /// Refuses an `item` that exceeds its author's quota of alerts, or changes an alert without the
    /// permission.
    fn admit_message(
        &self,
        sql: &mut dyn HubLock,
        channel: &str,
        item: &Item<'_>,
        author: &AlertAuthor,
    ) -> Result<(), Error> {
        let principal = author.actor.as_ref().map(|actor| &actor.principal);
        let sender = Sender::new(author.tenant, principal, item);
        let key = &sender.select_key(sql, &self.access, channel, item)?;
        if let Some(tenant) = author.tenant {
            quota::check(sql, channel, key, item, tenant, &sender.token)?;
        }
        if author.tenant.is_none() && principal.is_none() {
            return Ok(());
        }
        let Some(alert) = alerts::db::unresolved(sql, channel, key)? else {
            return Ok(());
        };

        if author.tenant.is_some()
            && author.question.is_none()
            && let Some(denial) = question::change_denial(&alert, &Headers::trusted(item.headers))
        {
            return Err(denial.into());
        }
        let Some(principal) = principal else {
            return Ok(());
        };
        if self.is_revoked_ack(sql, &alert, item, principal)? {
            let message = format!("you may no longer acknowledge the alerts of {channel}");
            return Err(ProtocolError::new(Code::NotAllowed, message).into());
        }
        if let Some(tenant) = author.tenant
            && self.is_unseen_change(&alert, item, principal, tenant)
        {
            return Err(unseen_alert(channel).into());
        }
        Ok(())
    }

    /// Returns `true` if `item` acknowledges or resolves an `alert` that `author` can neither read nor
    /// has reported, on behalf of `tenant`.
    fn is_unseen_change(
        &self,
        alert: &Alert,
        item: &Item<'_>,
        author: &Principal,
        tenant: Tenant,
    ) -> bool {
        let channel = &alert.channel;
        let login = self.access.login(author.clone());
        !matches!(alert_state(channel, item), None | Some(AlertState::Open))
            && !self.access.may(Some(&login), Permission::Read, channel)
            && !transition::has_reported(alert, tenant)
    }

    /// Returns `true` for a public default channel. See [`make_persistent`].
    pub(crate) fn is_team_channel(&self, name: &str) -> bool {
        self.default_channels.iter().any(|channel| channel == name)
            && self.access.has_accounts()
            && self.access.cache().private_channel(name).is_none()
    }

    /// Returns `true` if `item` acknowledges an alert, and `author` has lost the permission for
    /// that since the publish was authorized. The revocation has already committed, so it would not
    /// reopen the alert.
    fn is_revoked_ack(
        &self,
        sql: &mut dyn HubLock,
        alert: &Alert,
        item: &Item<'_>,
        author: &Principal,
    ) -> Result<bool, Error> {
        // Loading the ACLs can be slow, so skip an acknowledgment that changes nothing.
        if alert_state(&alert.channel, item) != Some(AlertState::Acked)
            || !transition::is_changed_by_ack(alert, &Headers::trusted(item.headers))
        {
            return Ok(false);
        }
        let access = acl::current(sql, &self.access)?;
        let login = access.login(author.clone());
        let now = hubbub_store::now(sql)?;
        Ok(access.check_not_revoked(author, now).is_err()
            || ack_denial(sql, &access, Some(&login), alert)?.is_some())
    }
}

/// Returns the state that a message requests for an alert. Messages on system channels, such as
/// dead letters and replies, change no alert, unless the channel [has alerts](is_system_alert_channel).
#[inline]
pub(super) fn alert_state(channel: &str, item: &Item<'_>) -> Option<AlertState> {
    match AlertState::from_headers(item.headers) {
        Some(_) if is_system_channel(channel) && !is_system_alert_channel(channel) => None,
        state => state,
    }
}

/// Returns how much of a full disk's reserve a message may use.
fn urgency(item: &Item<'_>, author: &AlertAuthor) -> Urgency {
    let priority = transition::requested_priority(&Headers::trusted(item.headers));
    match AlertState::from_headers(item.headers) {
        None => Urgency::Ordinary,
        Some(AlertState::Open) if author.tenant.is_some() && priority < 5 => Urgency::Alert,
        Some(_) => Urgency::Critical,
    }
}

/// The effects of one batch.
#[derive(Clone)]
pub(super) struct BatchEffects {
    pub context: Arc<EffectContext>,
    source: Source,
    /// Whether a route may take one of the ordinary messages.
    is_routed: bool,
    /// The number of messages that change an alert.
    alert_count: usize,
    /// Set if the batch changes alerts. It holds the messages as they were published, because the
    /// transaction changes their headers and may run again.
    alerts: Option<Box<(RecordBuffer, AlertAuthor)>>,
    wakeups: Wakeups,
    /// The objects and changes to write to the audit log after the commit.
    audit_entries: Vec<(String, String)>,
    /// The channel's settings, if the transaction has made it durable.
    new_settings: Option<Box<StoredChannel>>,
    /// The number of temporary acknowledgments. For each, the hub later publishes the alert again.
    snoozes: usize,
    /// The bytes of those later messages, and of what the hub has added to the batch.
    added_bytes: usize,
}

impl BatchEffects {
    /// Determines the effects of `batch`, which is a copy of `items`. `author` is called only if
    /// the batch changes alerts.
    pub(super) fn new(
        context: &Arc<EffectContext>,
        batch: &Submission,
        items: &[Item<'_>],
        source: Source,
        author: impl FnOnce() -> AlertAuthor,
    ) -> Self {
        let channel = &batch.channel;
        let alert_count = items
            .iter()
            .filter(|item| alert_state(&channel.name, item).is_some())
            .count();
        Self {
            context: context.clone(),
            source: source.of_batch(channel, items),
            is_routed: is_direct_channel(&channel.name)
                || context.delivery.jobs_per_message(channel, items) > 0,
            alert_count,
            alerts: (alert_count > 0).then(|| Box::new((batch.messages.clone(), author()))),
            wakeups: Wakeups::default(),
            audit_entries: Vec::new(),
            new_settings: None,
            snoozes: 0,
            added_bytes: 0,
        }
    }

    /// Returns the number of bytes of messages that take about as long to write as the effects.
    /// This keeps a transaction with many alerts short.
    pub(super) fn weight(&self) -> usize {
        self.alert_count * (16 << 10)
    }

    /// Returns `true` if the batch changes an alert or is a ping.
    pub(super) fn is_paging(&self) -> bool {
        self.alert_count > 0 || self.source == Source::Ping
    }

    /// Makes the batch's channel durable if it changes alerts and has no monitor. Returns `false` if
    /// the batch must be skipped, because its precondition does not hold. Must be the first step of
    /// its transaction.
    ///
    /// A refusal, with `too-many` or `not-allowed`, precedes any write, so it needs no savepoint.
    pub(super) fn admit(
        &mut self,
        transaction: &mut dyn Transaction,
        broker: &Broker,
        channel: &str,
    ) -> Result<bool, Error> {
        (self.wakeups, self.new_settings) = Default::default();
        self.snoozes = 0;
        self.added_bytes = 0;
        if self.source == Source::Ping {
            // Otherwise a full disk would hide failures, and make every healthy job look dead.
            transaction.set_urgency(Urgency::Alert)?;
        }
        let Some((messages, author)) = self.alerts.as_deref() else {
            return Ok(true);
        };

        let urgencies = messages
            .iter()
            .map(|(_, record)| urgency(&record.item, author));
        transaction.set_urgency(urgencies.max().unwrap_or(Urgency::Ordinary))?;
        let transaction = transaction.lock_hub()?;
        for (_, record) in messages.iter() {
            self.context
                .admit_message(transaction, channel, &record.item, author)?;
        }
        if let Some(precondition) = &author.precondition
            && !precondition(transaction)?
        {
            return Ok(false);
        }

        // A monitor has decided whether its channel is durable. A pattern leaves that as it is.
        let state = transaction.channel_state(channel)?;
        if state.is_monitored
            || state.is_durable
            || monitors::db::find(transaction, channel)?.is_some()
        {
            return Ok(true);
        }
        let tenant = author.tenant.unwrap_or_default();
        let is_team = self.context.is_team_channel(channel);
        self.new_settings =
            make_persistent(transaction, broker, channel, tenant, is_team, true)?.map(Box::new);
        Ok(true)
    }

    /// Applies the batch's messages to their alerts, except for those whose index `is_duplicate`.
    /// Returns the messages as they are published, or `None` if the batch changes no alert.
    pub(super) fn change_alerts(
        &mut self,
        transaction: &mut dyn Transaction,
        channel: &str,
        first_id: MessageId,
        is_duplicate: impl Fn(usize) -> bool,
    ) -> Result<Option<RecordBuffer>, Error> {
        let Some((messages, author)) = self.alerts.as_deref() else {
            return Ok(None);
        };
        let records: Vec<_> = messages.iter().map(|(_, record)| record).collect();
        let Some(first) = records.first() else {
            return Ok(None);
        };

        // `admit` has taken the lock, so this sends no statement.
        let transaction = transaction.lock_hub()?;
        let delivery = &self.context.delivery;
        let table = delivery.current_table(transaction)?;
        let mut pager = Pager::new(transaction, delivery, &table, &mut self.wakeups)?;
        let mut published = Vec::new();
        for (index, record) in records.iter().enumerate() {
            let state = alert_state(channel, &record.item);
            let Some(state) = state.filter(|_| !is_duplicate(index)) else {
                published.push(None);
                continue;
            };
            let actor = author.actor.as_ref();
            let message = AlertMessage {
                channel,
                id: first_id.offset_by(index),
                sender: record.from,
                author: actor.map_or(record.from, |actor| &actor.name),
                principal: actor.map(|actor| &actor.principal),
                tenant: author.tenant,
                state,
                question: author.question.as_ref(),
                item: &record.item,
            };
            let new = transition::apply(&mut pager, &message)?;
            let old_len = record.item.payload.len() + record.item.headers.map_or(0, str::len);
            self.added_bytes += new.byte_len().saturating_sub(old_len);
            if new.headers.get(ACK_FOR).is_some()
                && let key = transition::key_of(&new.item())
                && let Some(alert) = alerts::db::latest(pager.sql, channel, &key)?
            {
                self.snoozes += 1;
                self.added_bytes += transition::message_bytes(&alert);
            }
            published.push(Some(new));
        }

        self.audit_entries = published
            .iter()
            .flatten()
            .filter_map(|new| transition::audit_entry(channel, &new.headers))
            .collect();

        let items: Vec<_> = std::iter::zip(&records, &published)
            .map(|(record, new)| new.as_ref().map_or(record.item.clone(), ItemBuf::item))
            .collect();
        let packed = RecordBuffer::pack(first.from, &items, first_id, first.at);
        Ok(Some(packed))
    }

    /// Returns `true` if a route may take one of the batch's ordinary messages.
    pub(super) fn is_routed(&self) -> bool {
        self.is_routed
    }

    /// Passes the batch's new ordinary messages to the channel's routes and to its monitor, or to
    /// the participants of a direct conversation.
    pub(super) fn forward(
        &mut self,
        transaction: &mut dyn Transaction,
        channel: &str,
        is_monitored: bool,
        messages: &[(Envelope, Item<'_>)],
    ) -> Result<(), Error> {
        if messages.is_empty() {
            return Ok(());
        }
        if is_monitored {
            monitors::record::messages(
                transaction,
                &self.context.monitors,
                &self.context.delivery.liveness,
                channel,
                self.source,
                messages,
                &mut self.wakeups,
            )?;
        }
        let delivery = &self.context.delivery;
        if is_direct_channel(channel) {
            conversations::open_direct(transaction, channel)?;
            let table = delivery.table();
            let wakeups = &mut self.wakeups;
            enqueue_stored_direct(transaction, &table, channel, messages, wakeups)?;
        } else if self.is_routed {
            enqueue_messages(transaction, delivery, channel, messages, &mut self.wakeups)?;
        }
        Ok(())
    }

    /// Returns the number of routes on which the transaction has queued a notification.
    pub(super) fn route_count(&self) -> u64 {
        self.wakeups.destination_count()
    }

    /// Writes the audit log, charges the author, updates the caches and wakes the tasks. Call it
    /// after the commit.
    pub(super) fn finish(&self) {
        if let Some((_, author)) = self.alerts.as_deref()
            && let Some(actor) = &author.actor
        {
            for (object, change) in &self.audit_entries {
                actor.log(object, change);
            }
        }
        if let Some(tenant) = self.alerts.as_deref().and_then(|(_, author)| author.tenant) {
            let quotas = &self.context.quotas;
            quotas.charge(tenant, self.snoozes, self.added_bytes, clock::now());
        }
        if let Some(settings) = &self.new_settings {
            self.context.channel_sync.announce((**settings).clone());
        }
        self.context.delivery.wake(self.wakeups.clone());
    }
}
