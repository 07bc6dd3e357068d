//! An immutable snapshot of the destinations, the silences and the signing keys, indexed for lookups.
//!
//! A new snapshot reads only the destinations that have changed, and shares the others with the previous
//! one.

use super::destination::{Destination, Path, RouteSource, RouteTarget};
use hubbub_auth::AccessControl;
use hubbub_hub::{PatternTree, PrivateChannels};
use hubbub_notify::{LinkKey, VapidKey};
use hubbub_shared::names::{HUB_ALERTS, Pattern};
use hubbub_store::repository::destinations::{self, DestinationId, StoredDestination};
use hubbub_store::repository::silences::{self, Silence};
use hubbub_store::{Error, Sql};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

/// The names under which the signing keys are stored.
const VAPID_KEY: &str = "vapid";
const LINK_KEY: &str = "link";

/// The destinations and silences of one version of the database.
#[derive(Default)]
pub struct DeliveryTable {
    /// The value of [`destinations::version`] at which the table was read. `None` until the first read.
    pub version: Option<i64>,
    /// The hub's identity for Web Push, once [`SigningKeys::store`] has run.
    pub vapid_key: Option<Arc<VapidKey>>,
    /// The key that signs acknowledgment links, once [`SigningKeys::store`] has run.
    pub link_key: Option<Arc<LinkKey>>,
    by_id: BTreeMap<DestinationId, Arc<Destination>>,
    /// The destinations from channels, by pattern. Like `by_person`, this omits ended destinations.
    by_pattern: RoutesBySource,
    by_person: RoutesBySource,
    /// The keys of `by_pattern` that have wildcards.
    wildcards: Arc<PatternTree<Wildcard>>,
    silences: Vec<(Pattern, Silence)>,
    /// The channels that a silence with wildcards does not cover. Not part of the snapshot.
    private: Arc<PrivateChannels>,
}

/// The destinations of each source, oldest first. No list is empty.
type RoutesBySource = HashMap<Arc<str>, Arc<Vec<Arc<Destination>>>>;

struct Wildcard(Pattern);

impl AsRef<Pattern> for Wildcard {
    fn as_ref(&self) -> &Pattern {
        &self.0
    }
}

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

    /// Stores the keys, unless the hub already has some. Requires the hub lock.
    pub fn store(&self, sql: &mut dyn Sql) -> Result<(), Error> {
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

    /// Reads a table. Only the destinations that have changed since `previous` are read, if that is known.
    pub(super) fn load(
        sql: &mut dyn Sql,
        previous: &DeliveryTable,
    ) -> Result<DeliveryTable, Error> {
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
            silences: silences::current(sql)?
                .into_iter()
                .filter_map(|silence| Some((Pattern::parse(&silence.pattern).ok()?, silence)))
                .collect(),
            ..DeliveryTable::empty(previous.private.clone())
        };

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
            table.insert_all(destinations::all(sql)?, previous);
            table.index_wildcards();
            return Ok(table);
        };

        table.by_id = previous.by_id.clone();
        table.by_pattern = previous.by_pattern.clone();
        table.by_person = previous.by_person.clone();
        table.wildcards = previous.wildcards.clone();
        for id in &changed {
            table.remove(*id);
        }
        table.insert_all(destinations::load(sql, &changed)?, previous);

        let has_wildcards = |id: &DestinationId| {
            let destination = table.get(*id).or(previous.get(*id));
            destination.is_some_and(|destination| wildcard_source(destination).is_some())
        };
        if changed.iter().any(has_wildcards) {
            table.index_wildcards();
        }
        Ok(table)
    }

    /// Adds destinations. Those that are unchanged in `previous` are not parsed again.
    fn insert_all(&mut self, rows: Vec<StoredDestination>, previous: &DeliveryTable) {
        for stored in rows {
            let id = stored.id;
            let destination = match previous.get(id) {
                Some(destination) if destination.definition == stored.definition => {
                    Ok(destination.clone())
                }
                _ => Destination::parse(stored).map(Arc::new),
            };
            match destination {
                Ok(destination) => self.insert(destination),
                Err(error) => {
                    log::error!(destination = id; "cannot load a destination: {}", error.message)
                }
            }
        }
    }

    fn insert(&mut self, destination: Arc<Destination>) {
        if !destination.definition.is_ended {
            let (index, key) = self.index_of(&destination.source);
            let destinations = Arc::make_mut(index.entry(key.into()).or_default());
            let at = destinations.partition_point(|other| other.id < destination.id);
            destinations.insert(at, destination.clone());
        }
        self.by_id.insert(destination.id, destination);
    }

    fn remove(&mut self, id: DestinationId) {
        let Some(destination) = self.by_id.remove(&id) else {
            return;
        };
        let (index, key) = self.index_of(&destination.source);
        if let Some(destinations) = index.get_mut(key) {
            Arc::make_mut(destinations).retain(|other| other.id != id);
            if destinations.is_empty() {
                index.remove(key);
            }
        }
    }

    /// Returns the index that lists the destinations from `source`, and their key in it.
    fn index_of<'a>(&mut self, source: &'a RouteSource) -> (&mut RoutesBySource, &'a str) {
        match source {
            RouteSource::Channels(pattern) => (&mut self.by_pattern, pattern.as_str()),
            RouteSource::Person(name) => (&mut self.by_person, name),
        }
    }

    fn index_wildcards(&mut self) {
        let mut tree = PatternTree::default();
        let patterns = self
            .by_pattern
            .values()
            .filter_map(|destinations| wildcard_source(&destinations[0]));
        for pattern in patterns {
            tree.insert(Wildcard(pattern.clone()));
        }
        self.wildcards = Arc::new(tree);
    }

    /// Returns `true` if there are no destinations.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns `true` if there is a destination from any person.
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

    /// Returns the destinations from the account with this case-folded name.
    pub fn routes_of(&self, name: &str) -> &[Arc<Destination>] {
        self.by_person
            .get(name)
            .map_or(&[], |destinations| destinations)
    }

    /// Returns the paths out of the hub that begin with `first`.
    pub fn paths_through<'a>(&'a self, first: &'a Destination) -> Vec<Path<'a>> {
        match &first.endpoint {
            RouteTarget::External(_) => vec![Path::direct(first)],
            RouteTarget::Person(name) => {
                let destinations = self.routes_of(name).iter();
                destinations.map(|last| Path { first, last }).collect()
            }
        }
    }

    /// Checks that a destination is permitted at `now_ms`, and leads out of the hub. The error explains
    /// why it sends nothing.
    pub fn check_route(
        &self,
        destination: &Destination,
        access: &AccessControl,
        now_ms: i64,
    ) -> Result<(), String> {
        destination.authorize_source(access, now_ms)?;
        let is_permitted = |last: &Arc<Destination>| last.authorize_source(access, now_ms).is_ok();
        match &destination.endpoint {
            RouteTarget::Person(name) if !self.routes_of(name).iter().any(is_permitted) => {
                Err(format!("{name} has no usable device or address"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the paths from a channel to targets outside the hub, regardless of their conditions
    /// and permissions. Paths to a person come first, so that they prevail over another path to the
    /// same destination. The hub's own alerts also take the destinations from people.
    pub(crate) fn paths(&self, channel: &str) -> Vec<Path<'_>> {
        let mut sources = Vec::from_iter(self.by_pattern.get(channel));
        self.wildcards.for_each_match(channel, &mut |wildcard| {
            sources.extend(self.by_pattern.get(wildcard.0.as_str()));
        });

        let mut paths: Vec<_> = sources
            .into_iter()
            .flat_map(|destinations| destinations.iter())
            .flat_map(|destination| self.paths_through(destination))
            .collect();
        if channel == HUB_ALERTS {
            // Only admins may read this channel, so only their destinations are authorized.
            let personal = self
                .by_person
                .values()
                .flat_map(|destinations| destinations.iter());
            paths.extend(personal.map(|destination| Path::direct(destination)));
        }
        paths.sort_by_key(|path| (path.last.person().is_none(), path.first.id));
        paths
    }

    /// Returns the paths from a channel that the ACLs permit at `now_ms`, regardless of their
    /// conditions.
    pub(crate) fn authorized_paths(
        &self,
        channel: &str,
        access: &AccessControl,
        now_ms: i64,
    ) -> Vec<Path<'_>> {
        let mut paths = self.paths(channel);
        paths.retain(|path| path.authorize(Some(channel), access, now_ms).is_ok());
        paths
    }

    /// Returns the number of destinations that an alert with this priority reaches, at once or by
    /// escalation, on the paths that pass `accept`.
    pub fn alert_target_count(
        &self,
        channel: &str,
        priority: u8,
        access: &AccessControl,
        now_ms: i64,
        accept: impl Fn(&Path<'_>) -> bool,
    ) -> u64 {
        let paths = self.authorized_paths(channel, access, now_ms);
        let destinations: HashSet<_> = paths
            .iter()
            .filter(|path| priority >= path.min_priority() && accept(path))
            .map(|path| &path.last.definition.fingerprint)
            .collect();
        destinations.len() as u64
    }

    /// Iterates over the silences that are in effect at `now_ms`.
    pub fn silences(&self, now_ms: i64) -> impl Iterator<Item = &(Pattern, Silence)> {
        self.silences
            .iter()
            .filter(move |(_, silence)| silence.until_ms > now_ms)
    }

    /// Returns the silence that ends last among those that cover `channel` at `now_ms`.
    pub fn silence(&self, channel: &str, now_ms: i64) -> Option<&Silence> {
        self.silences(now_ms)
            .filter(|(pattern, _)| self.private.matches(pattern, channel))
            .map(|(_, silence)| silence)
            .max_by_key(|silence| silence.until_ms)
    }

    /// Returns when that [silence](Self::silence) ends, in milliseconds since the Unix epoch.
    pub fn silenced_until(&self, channel: &str, now_ms: i64) -> Option<i64> {
        Some(self.silence(channel, now_ms)?.until_ms)
    }
}

/// Returns a destination's source if that is a pattern with wildcards.
fn wildcard_source(destination: &Destination) -> Option<&Pattern> {
    match &destination.source {
        RouteSource::Channels(pattern) if pattern.has_wildcards() => Some(pattern),
        _ => None,
    }
}
