//! An immutable snapshot of the routes, the silences and the signing keys, indexed for lookups.

use super::route::{Endpoint, Path, Route, Source};
use crate::auth::AccessControl;
use hubbub_hub::{PatternTree, PrivateChannels};
use hubbub_notify::{LinkKey, VapidKey};
use hubbub_shared::names::Pattern;
use hubbub_store::repository::routes::{self, RouteId};
use hubbub_store::repository::silences::{self, Silence};
use hubbub_store::{Error, Sql};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

/// The names under which the signing keys are stored.
const VAPID_KEY: &str = "vapid";
const LINK_KEY: &str = "link";

/// The routes and silences of one version of the database.
#[derive(Default)]
pub(crate) struct RouteTable {
    /// The value of [`routes::version`] at which the table was read. `None` until the first read,
    /// because a database that was copied has routes at version 0.
    pub version: Option<i64>,
    /// The hub's identity for Web Push, once [`SigningKeys::store`] has run.
    pub vapid_key: Option<Arc<VapidKey>>,
    /// The key that signs acknowledgment links, once [`SigningKeys::store`] has run.
    pub link_key: Option<Arc<LinkKey>>,
    by_id: BTreeMap<RouteId, Arc<Route>>,
    /// The routes from channels. Like `by_person`, this omits ended routes.
    by_channel: PatternTree<PatternRoutes>,
    by_person: HashMap<Box<str>, Vec<Arc<Route>>>,
    silences: Vec<(Pattern, Silence)>,
    /// The channels that a silence with wildcards does not cover. Not part of the snapshot.
    private: Arc<PrivateChannels>,
}

/// The routes whose source is one pattern.
struct PatternRoutes {
    pattern: Pattern,
    routes: Vec<Arc<Route>>,
}

impl AsRef<Pattern> for PatternRoutes {
    fn as_ref(&self) -> &Pattern {
        &self.pattern
    }
}

/// New signing keys, for a hub that has none yet.
pub(crate) struct SigningKeys {
    vapid: String,
    link: String,
}

impl SigningKeys {
    /// Generates keys. The first call in a process gathers entropy, which takes about 60 ms of CPU
    /// time, so call it neither on the executor nor in a transaction.
    pub(crate) fn generate() -> SigningKeys {
        SigningKeys {
            vapid: VapidKey::generate(),
            link: LinkKey::generate(),
        }
    }

    /// Stores the keys, unless the hub already has some. Requires the hub lock.
    pub(crate) fn store(&self, sql: &mut dyn Sql) -> Result<(), Error> {
        routes::ensure_signing_key(sql, VAPID_KEY, &self.vapid)?;
        routes::ensure_signing_key(sql, LINK_KEY, &self.link)
    }
}

impl RouteTable {
    /// Creates a table that has not been read yet.
    pub(super) fn empty(private: Arc<PrivateChannels>) -> RouteTable {
        RouteTable {
            private,
            ..RouteTable::default()
        }
    }

    /// Reads a table. Routes that are unchanged in `previous` are not parsed again.
    pub(super) fn load(sql: &mut dyn Sql, previous: &RouteTable) -> Result<RouteTable, Error> {
        // Read the version first. If the rows are newer, the next refresh reads them again.
        let mut table = RouteTable {
            version: Some(routes::version(sql)?),
            vapid_key: routes::signing_key(sql, VAPID_KEY)?
                .and_then(|key| VapidKey::parse(&key).ok())
                .map(Arc::new),
            link_key: routes::signing_key(sql, LINK_KEY)?
                .and_then(|key| LinkKey::parse(&key).ok())
                .map(Arc::new),
            silences: silences::current(sql)?
                .into_iter()
                .filter_map(|silence| Some((Pattern::parse(&silence.pattern).ok()?, silence)))
                .collect(),
            ..RouteTable::empty(previous.private.clone())
        };

        // A key caches the tokens that it has signed, and push services want those reused.
        let public_key = |table: &RouteTable| table.vapid_key.as_deref().map(VapidKey::public_key);
        if public_key(&table) == public_key(previous) {
            table.vapid_key = previous.vapid_key.clone();
        }

        for stored in routes::all(sql)? {
            let id = stored.id;
            let route = match previous.get(id) {
                Some(route) if route.definition == stored.definition => Ok(route.clone()),
                _ => Route::parse(stored).map(Arc::new),
            };
            match route {
                Ok(route) => drop(table.by_id.insert(id, route)),
                Err(error) => log::error!(route = id; "cannot load a route: {}", error.message),
            }
        }
        table.build_indexes();
        Ok(table)
    }

    fn build_indexes(&mut self) {
        let mut by_pattern = BTreeMap::<Pattern, Vec<Arc<Route>>>::new();
        for route in self.by_id.values() {
            if route.definition.is_ended {
                continue;
            }
            let routes = match &route.source {
                Source::Channels(pattern) => by_pattern.entry(pattern.clone()).or_default(),
                Source::Person(name) => self.by_person.entry(name.clone()).or_default(),
            };
            routes.push(route.clone());
        }
        for (pattern, routes) in by_pattern {
            self.by_channel.insert(PatternRoutes { pattern, routes });
        }
    }

    /// Returns `true` if there are no routes.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns `true` if there is a route from any person.
    pub(crate) fn has_people(&self) -> bool {
        !self.by_person.is_empty()
    }

    pub(crate) fn get(&self, id: RouteId) -> Option<&Arc<Route>> {
        self.by_id.get(&id)
    }

    /// Iterates over all routes, oldest first.
    pub(crate) fn routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.by_id.values()
    }

    /// Returns the routes from the account with this case-folded name.
    pub(crate) fn routes_of(&self, name: &str) -> &[Arc<Route>] {
        self.by_person.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the paths out of the hub that begin with `first`.
    pub(crate) fn paths_through<'a>(&'a self, first: &'a Route) -> Vec<Path<'a>> {
        match &first.endpoint {
            Endpoint::External(_) => vec![Path::direct(first)],
            Endpoint::Person(name) => {
                let routes = self.routes_of(name).iter();
                routes.map(|last| Path { first, last }).collect()
            }
        }
    }

    /// Returns the paths from a channel to targets outside the hub, regardless of their conditions
    /// and permissions. Paths to a person come first, so that they prevail over another path to the
    /// same destination.
    pub(crate) fn paths(&self, channel: &str) -> Vec<Path<'_>> {
        let mut ids = Vec::new();
        self.by_channel.for_each_match(channel, &mut |source| {
            ids.extend(source.routes.iter().map(|route| route.id));
        });

        let mut paths: Vec<_> = ids
            .iter()
            .flat_map(|id| self.paths_through(&self.by_id[id]))
            .collect();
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
    /// escalation.
    pub(crate) fn alert_target_count(
        &self,
        channel: &str,
        priority: u8,
        access: &AccessControl,
        now_ms: i64,
    ) -> u64 {
        let paths = self.authorized_paths(channel, access, now_ms);
        let destinations: HashSet<_> = paths
            .iter()
            .filter(|path| priority >= path.min_priority())
            .map(|path| &path.last.definition.fingerprint)
            .collect();
        destinations.len() as u64
    }

    /// Iterates over the silences that are in effect at `now_ms`.
    pub(crate) fn silences(&self, now_ms: i64) -> impl Iterator<Item = &(Pattern, Silence)> {
        self.silences
            .iter()
            .filter(move |(_, silence)| silence.until_ms > now_ms)
    }

    /// Returns when the last silence that covers `channel` at `now_ms` ends, in milliseconds since
    /// the Unix epoch.
    pub(crate) fn silenced_until(&self, channel: &str, now_ms: i64) -> Option<i64> {
        self.silences(now_ms)
            .filter(|(pattern, _)| self.private.matches(pattern, channel))
            .map(|(_, silence)| silence.until_ms)
            .max()
    }
}
