//! An immutable snapshot of the paging configuration, indexed for lookups: the destinations, the
//! escalation policies, the rotations, the silences, the providers and the signing keys.
//!
//! A new snapshot reads only the destinations that have changed, and shares the others with the
//! previous one.

use super::db::destinations::{self, DestinationId, StoredDestination};
use super::db::providers;
use super::destination::{Destination, Purpose, is_hidden};
use crate::paging::alerts::db::Alert;
use crate::paging::oncall::policy::{Policies, Policy, Recipient};
use crate::paging::oncall::rotation::Rotation;
use crate::paging::silences::db::Silence;
use crate::paging::time::Zone;
use crate::paging::{oncall, silences};
use hubbub_auth::AccessControl;
use hubbub_auth::records::{Account, Role};
use hubbub_broker::{AccountId, PatternTree, PrivateChannels};
use hubbub_notify::{LinkKey, Provider, Providers, VapidKey};
use hubbub_shared::Timestamp;
use hubbub_shared::names::{Pattern, fold_case};
use hubbub_store::{Error, HubLock, Sql};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The names under which the signing keys are stored.
const VAPID_KEY: &str = "vapid";
const LINK_KEY: &str = "link";

/// The paging configuration at one version of the database.
#[derive(Clone, Default)]
pub struct DeliveryTable {
    /// The value of [`destinations::version`] at which the table was read. `None` until the first
    /// read.
    pub version: Option<i64>,
    /// The hub's identity for Web Push, once [`SigningKeys::store`] has run.
    pub vapid_key: Option<Arc<VapidKey>>,
    /// The key that signs acknowledgment links, once [`SigningKeys::store`] has run.
    pub link_key: Option<Arc<LinkKey>>,
    pub providers: Providers,
    pub policies: Policies,
    /// The rotations, by case-folded name.
    pub rotations: BTreeMap<Box<str>, Rotation>,
    by_id: BTreeMap<DestinationId, Arc<Destination>>,
    /// The enabled destinations, by each of their [`Destination::subscriptions`].
    by_pattern: Index,
    /// The enabled contact methods, by the case-folded name of their account.
    by_person: Index,
    /// The enabled contact methods that are private topics, by their secret names.
    by_topic: Index,
    /// The keys of `by_pattern` that have wildcards.
    wildcards: Arc<PatternTree<Pattern>>,
    silences: Vec<(Pattern, Silence)>,
    /// The channels that a silence with wildcards does not cover. Not part of the snapshot.
    private: Arc<PrivateChannels>,
}

/// Lists of destinations, each sorted by delay and then by age. No list is empty.
type Index = HashMap<Arc<str>, Arc<Vec<Arc<Destination>>>>;

/// New signing keys, for a hub that has none yet.
pub struct SigningKeys {
    vapid: String,
    link: String,
}

impl SigningKeys {
    /// Generates keys. The first call in a process gathers entropy, which takes about 60 ms of CPU
    /// time, so call it neither on the executor nor in a transaction.
    pub fn generate() -> SigningKeys {
        SigningKeys {
            vapid: VapidKey::generate(),
            link: LinkKey::generate(),
        }
    }

    /// Stores the keys, unless the hub already has some.
    pub fn store(&self, sql: &mut dyn HubLock) -> Result<(), Error> {
        destinations::ensure_signing_key(sql, VAPID_KEY, &self.vapid)?;
        destinations::ensure_signing_key(sql, LINK_KEY, &self.link)
    }
}

impl DeliveryTable {
    /// Creates a table that has not been read yet.
    pub(super) fn empty(private: Arc<PrivateChannels>) -> DeliveryTable {
        DeliveryTable {
            private,
            ..DeliveryTable::default()
        }
    }

    /// Reads a table. Only the destinations that have changed since `previous` are read, if that is
    /// known.
    pub(super) fn load(sql: &mut dyn Sql, previous: &DeliveryTable) -> Result<Self, Error> {
        // Read the version first. If the rows are newer, the next refresh reads them again.
        let version = destinations::version(sql)?;
        let mut table = DeliveryTable {
            version: Some(version),
            vapid_key: destinations::signing_key(sql, VAPID_KEY)?
                .and_then(|key| VapidKey::parse(&key).ok())
                .map(Arc::new),
            link_key: destinations::signing_key(sql, LINK_KEY)?
                .and_then(|key| LinkKey::parse(&key).ok())
                .map(Arc::new),
            silences: silences::db::current(sql)?
                .into_iter()
                .filter_map(|silence| Some((Pattern::parse(&silence.pattern).ok()?, silence)))
                .collect(),
            ..DeliveryTable::empty(previous.private.clone())
        };

        for stored in providers::all(sql)? {
            match Provider::parse(&stored.kind, &stored.url, stored.sender.as_deref()) {
                Ok(provider) => drop(table.providers.0.insert(stored.kind, provider)),
                Err(error) => log::error!(
                    "cannot load the provider {}: {}",
                    stored.kind,
                    error.message
                ),
            }
        }
        for policy in parse_all(oncall::db::policies(sql)?) {
            table.policies.insert(policy);
        }
        for mut rotation in parse_all::<Rotation>(oncall::db::rotations(sql)?) {
            rotation.upgrade();
            table.rotations.insert(fold_case(&rotation.name), rotation);
        }

        // A key caches the tokens that it has signed, and push services want those reused.
        let public_key =
            |table: &DeliveryTable| table.vapid_key.as_deref().map(VapidKey::public_key);
        if public_key(&table) == public_key(previous) {
            table.vapid_key = previous.vapid_key.clone();
        }

        let changed = match previous.version {
            Some(since) => destinations::changed_between(sql, since, version)?,
            None => None,
        };
        let Some(changed) = changed else {
            table.insert_all(destinations::all(sql)?);
            table.index_wildcards();
            return Ok(table);
        };

        table.by_id = previous.by_id.clone();
        table.by_pattern = previous.by_pattern.clone();
        table.by_person = previous.by_person.clone();
        table.by_topic = previous.by_topic.clone();
        table.wildcards = previous.wildcards.clone();
        for id in &changed {
            table.remove(*id);
        }
        table.insert_all(destinations::load(sql, &changed)?);

        let has_wildcards = |id: &DestinationId| {
            let versions = table.get(*id).into_iter().chain(previous.get(*id));
            versions
                .flat_map(|it| it.subscriptions())
                .any(Pattern::has_wildcards)
        };
        if changed.iter().any(has_wildcards) {
            table.index_wildcards();
        }
        Ok(table)
    }

    fn insert_all(&mut self, rows: Vec<StoredDestination>) {
        for stored in rows {
            let id = stored.id;
            match Destination::parse(stored) {
                Ok(destination) => self.insert(destination),
                Err(error) => {
                    log::error!(destination = id; "cannot load a destination: {}", error.message)
                }
            }
        }
    }

    /// Adds or replaces a destination. Its subscriptions with wildcards apply only to a table that is
    /// loaded from the database.
    pub fn insert(&mut self, destination: Destination) {
        self.remove(destination.id);
        let destination = Arc::new(destination);
        let order = |it: &Destination| (it.definition.after_s, it.id);
        if destination.is_enabled() {
            self.update_indexes(&destination, |list| {
                let at = list.partition_point(|other| order(other) < order(&destination));
                list.insert(at, destination.clone());
            });
        }
        self.by_id.insert(destination.id, destination);
    }

    /// Removes a destination, if it exists.
    pub fn remove(&mut self, id: DestinationId) {
        if let Some(destination) = self.by_id.remove(&id) {
            self.update_indexes(&destination, |list| list.retain(|other| other.id != id));
        }
    }

    /// Applies `change` to each list that `destination` belongs in.
    fn update_indexes(
        &mut self,
        destination: &Destination,
        change: impl Fn(&mut Vec<Arc<Destination>>),
    ) {
        let update = |index: &mut Index, key: &str| {
            let list = Arc::make_mut(index.entry(key.into()).or_default());
            change(list);
            if list.is_empty() {
                index.remove(key);
            }
        };
        if let Some(person) = destination.person() {
            update(&mut self.by_person, person);
        }
        if let Some(topic) = destination.target.private_topic() {
            update(&mut self.by_topic, topic);
        }
        for pattern in destination.subscriptions() {
            update(&mut self.by_pattern, pattern.as_str());
        }
    }

    fn index_wildcards(&mut self) {
        let mut tree = PatternTree::default();
        let patterns = self.by_pattern.keys().filter(|it| it.contains(['*', '>']));
        for pattern in patterns.flat_map(|key| Pattern::parse(key)) {
            tree.insert(pattern);
        }
        self.wildcards = Arc::new(tree);
    }

    /// Returns `true` if there are no destinations.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns `true` if anybody has a contact method.
    pub(crate) fn has_people(&self) -> bool {
        !self.by_person.is_empty()
    }

    pub fn get(&self, id: DestinationId) -> Option<&Arc<Destination>> {
        self.by_id.get(&id)
    }

    /// Iterates over all destinations, oldest first.
    pub fn destinations(&self) -> impl Iterator<Item = &Arc<Destination>> {
        self.by_id.values()
    }

    /// Returns the enabled contact methods of the account with this case-folded name, by delay.
    pub fn contacts_of(&self, name: &str) -> &[Arc<Destination>] {
        self.by_person.get(name).map_or(&[], |contacts| contacts)
    }

    /// Returns the contact method that has the private topic with this name.
    pub(super) fn with_topic(&self, name: &str) -> Option<&Arc<Destination>> {
        self.by_topic.get(name)?.first()
    }

    /// Returns the time zone of the first contact method of this person that has hours.
    pub fn zone_of(&self, name: &str) -> Option<&Zone> {
        let mut contacts = self.contacts_of(&fold_case(name)).iter();
        contacts.find_map(|contact| contact.filter.zone())
    }

    /// Returns `true` if an account is a program's: it has the role `user`, and no password, single
    /// sign-on or enabled contact method. Every other account is a person's.
    pub fn is_program(&self, account: &Account) -> bool {
        account.role == Role::User
            && !account.can_log_in()
            && self.contacts_of(&fold_case(&account.name)).is_empty()
    }

    /// Returns the enabled destinations that subscribe to exactly this pattern.
    pub(crate) fn subscribed_to(&self, pattern: &str) -> &[Arc<Destination>] {
        self.by_pattern.get(pattern).map_or(&[], |list| list)
    }

    /// Returns the rotation with this name, ignoring case.
    pub fn rotation(&self, name: &str) -> Option<&Rotation> {
        self.rotations.get(&fold_case(name))
    }

    /// Returns the policy that `alert` follows at `at`; see [`Policies::select`].
    pub fn policy_of(&self, alert: &Alert, at: Timestamp) -> Option<&Policy> {
        self.policies.select(&alert.channel, alert.priority, at)
    }

    /// Returns the people whom a policy names, directly or in a rotation. A substitute counts if their
    /// override overlaps `period`.
    pub(crate) fn people_of<'a>(
        &'a self,
        policy: &'a Policy,
        period: RangeInclusive<Timestamp>,
    ) -> HashSet<&'a AccountId> {
        let mut people = HashSet::new();
        for recipient in policy.recipients() {
            if let Recipient::Person(account) = recipient {
                people.insert(account);
            } else if let Some(rotation) = recipient.rotation().and_then(|name| self.rotation(name))
            {
                people.extend(rotation.participants(*period.start()));
                let overrides = rotation.overrides(*period.start());
                let begun = overrides.filter(|it| it.period.start <= *period.end());
                people.extend(begun.map(|it| &it.person));
            }
        }
        people
    }

    /// Returns the first time after `at` at which the alerts of `channel` may change their policy,
    /// or a rotation of `policy` hands over. Returns `Timestamp::MAX` if there is none.
    pub(crate) fn next_change(
        &self,
        policy: Option<&Policy>,
        channel: &str,
        at: Timestamp,
    ) -> Timestamp {
        let policies = self.policies.iter();
        let hours = policies
            .filter(|other| other.filter.has_hours() && other.matching_pattern(channel).is_some())
            .map(|other| other.filter.is_open(at).1);
        let recipients = policy.into_iter().flat_map(Policy::recipients);
        let hand_overs = recipients
            .filter_map(|recipient| self.rotation(recipient.rotation()?))
            .map(|rotation| rotation.next_change(at));
        hours.chain(hand_overs).min().unwrap_or(Timestamp::MAX)
    }

    /// Returns the destinations that may forward a channel's messages at `now`, regardless of their
    /// conditions. Routes come first, because a contact method with the same address skips what its
    /// person has read.
    pub(crate) fn subscribers(
        &self,
        channel: &str,
        access: &AccessControl,
        now: Timestamp,
    ) -> Vec<&Destination> {
        let mut lists = vec![self.subscribed_to(channel)];
        self.wildcards.for_each_match(channel, &mut |pattern| {
            if !is_hidden(pattern, channel, access) {
                lists.push(self.subscribed_to(pattern.as_str()));
            }
        });

        let mut subscribers: Vec<_> = lists.into_iter().flatten().map(|it| &**it).collect();
        subscribers.sort_by_key(|it| (it.person().is_some(), it.id));
        subscribers.dedup_by_key(|it| it.id);
        subscribers.retain(|it| it.authorize(Some(channel), access, now).is_ok());
        subscribers
    }

    /// Returns `true` if `destination` must not learn anything about the alerts of `channel`, except
    /// that they exist: it is an outside target, and none of its policies names the private channel.
    pub fn withholds(
        &self,
        destination: &Destination,
        channel: &str,
        access: &AccessControl,
    ) -> bool {
        let names_both = |policy: &Policy| {
            policy.uses_target(destination.id)
                && policy.channels.iter().any(|it| it.as_str() == channel)
        };
        destination.purpose == Purpose::PolicyTarget
            && access.is_private(channel)
            && !self.policies.iter().any(names_both)
    }

    /// Iterates over the silences that are in effect at `now`, or planned for later.
    pub fn silences(&self, now: Timestamp) -> impl Iterator<Item = &(Pattern, Silence)> {
        self.silences
            .iter()
            .filter(move |(_, silence)| silence.until > now)
    }

    /// Returns the silence that ends last among those that cover `channel` at `now`.
    pub fn silence(&self, channel: &str, now: Timestamp) -> Option<&Silence> {
        self.silences_of(channel, now)
            .filter(|silence| silence.has_begun(now))
            .max_by_key(|silence| silence.period(now).end)
    }

    /// Returns when the next planned silence of `channel` begins after `now`.
    pub(crate) fn next_silence(&self, channel: &str, now: Timestamp) -> Option<Timestamp> {
        let all = self.silences_of(channel, now);
        let planned = all.filter(|silence| !silence.has_begun(now));
        planned.map(|silence| silence.period(now).start).min()
    }

    /// Iterates over the current and planned silences that cover `channel`.
    fn silences_of<'a>(
        &'a self,
        channel: &str,
        now: Timestamp,
    ) -> impl Iterator<Item = &'a Silence> {
        self.silences(now)
            .filter(move |(pattern, _)| self.private.matches(pattern, channel))
            .map(|(_, silence)| silence)
    }

    /// Returns when that [silence](Self::silence) ends.
    pub fn silenced_until(&self, channel: &str, now: Timestamp) -> Option<Timestamp> {
        Some(self.silence(channel, now)?.period(now).end)
    }
}

/// Parses the stored definitions of policies or rotations.
fn parse_all<T: DeserializeOwned>(definitions: Vec<String>) -> impl Iterator<Item = T> {
    definitions.into_iter().filter_map(|json| {
        let log = |error: &_| log::error!("cannot load a policy or a rotation: {error}");
        serde_json::from_str(&json).inspect_err(log).ok()
    })
}
