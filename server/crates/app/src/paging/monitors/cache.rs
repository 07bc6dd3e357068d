//! This server's copy of the monitors that judge readings: those with conditions, probes and
//! patterns. It follows their change feed whenever the cache of channels follows its own.

use super::condition::Condition;
use super::db::{self, FEED};
use super::definition::MonitorDefinition;
use super::fleet::FleetCache;
use super::patterns::PatternMonitors;
use event_listener::Event;
use hubbub_broker::{Broker, PrivateChannels};
use hubbub_shared::names::Pattern;
use hubbub_store::{Error, Sql, feed};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The definitions of monitors.
pub(crate) struct MonitorCache {
    entries: RwLock<Entries>,
    private: Arc<PrivateChannels>,
    /// The devices of the patterns that have been listed.
    pub(super) fleets: Mutex<Option<Arc<FleetCache>>>,
    /// Notified after each update.
    pub changed: Event,
}

struct Entries {
    /// The [`feed::etag`] of the latest change that is included.
    etag: i64,
    /// The same for the latest change to a probe.
    probes_etag: i64,
    /// The monitors of single channels that have conditions or a probe.
    channels: BTreeMap<String, Arc<MonitorDefinition>>,
    patterns: Arc<PatternMonitors>,
    /// The channels and patterns whose monitors are on the status page.
    public: BTreeSet<String>,
    /// The needs of the channels and patterns whose monitors have any.
    needs: BTreeMap<String, Vec<String>>,
}

impl Entries {
    /// Returns the channels and patterns that have any entry. Some may occur more than once.
    fn names(&self) -> Vec<String> {
        let patterns = self.patterns.all().into_iter();
        (patterns.map(|pattern| &pattern.channel))
            .chain(self.channels.keys())
            .chain(&self.public)
            .chain(self.needs.keys())
            .cloned()
            .collect()
    }
}

impl MonitorCache {
    pub(crate) fn new(private: Arc<PrivateChannels>) -> MonitorCache {
        MonitorCache {
            entries: RwLock::new(Entries {
                etag: 0,
                probes_etag: 0,
                channels: BTreeMap::new(),
                public: BTreeSet::new(),
                needs: BTreeMap::new(),
                patterns: Arc::new(PatternMonitors::new(private.clone())),
            }),
            private,
            fleets: Mutex::default(),
            changed: Event::new(),
        }
    }

    /// Returns a value that changes with every update.
    pub(crate) fn etag(&self) -> i64 {
        self.entries.read().etag
    }

    /// Returns a value that changes with [`MonitorCache::probes`].
    pub(crate) fn probes_etag(&self) -> i64 {
        self.entries.read().probes_etag
    }

    /// Reads the changes since the last update. Calls must not overlap.
    pub(crate) fn update(&self, sql: &mut dyn Sql, broker: &Broker) -> Result<(), Error> {
        let etag = feed::etag(sql, FEED)?;
        if etag == self.etag() {
            return Ok(());
        }
        let changed = feed::keys_between::<String>(sql, FEED, self.etag(), etag)?;
        let (changed, monitors) = match changed {
            Some(names) => {
                let monitors = db::definitions(sql, &names)?;
                (names, monitors)
            }
            None => {
                let mut monitors = db::with_criteria(sql)?;
                monitors.extend(db::patterns(sql)?);
                let mut names = self.entries.read().names();
                names.extend(monitors.iter().map(|monitor| monitor.channel.clone()));
                (names, monitors)
            }
        };
        let changed_patterns = wildcards(&changed);

        let mut entries = self.entries.write();
        for name in &changed {
            let old = entries.channels.remove(name);
            if old.is_some_and(|old| old.is_probe()) {
                entries.probes_etag = etag;
            }
            entries.public.remove(name);
            entries.needs.remove(name);
        }
        for pattern in &changed_patterns {
            Arc::make_mut(&mut entries.patterns).remove(pattern);
        }
        for monitor in monitors {
            if !monitor.needs.is_empty() {
                (entries.needs).insert(monitor.channel.clone(), monitor.needs.clone());
            }
            if monitor.is_probe() {
                entries.probes_etag = etag;
            }
            if monitor.listing.is_some() {
                entries.public.insert(monitor.channel.clone());
            }
            if monitor.source.is_pattern() {
                Arc::make_mut(&mut entries.patterns).insert(monitor);
            } else if monitor.source.is_channel() && !monitor.rules().is_empty() {
                let name = monitor.channel.clone();
                entries.channels.insert(name, Arc::new(monitor));
            }
        }
        entries.etag = etag;
        let patterns = entries.patterns.clone();
        drop(entries);

        let monitored = changed_patterns.into_iter().map(|pattern| {
            let is_monitored = patterns.get(&pattern).is_some();
            (pattern, is_monitored)
        });
        broker.channels.set_monitored_patterns(monitored.collect());
        self.changed.notify(usize::MAX);
        Ok(())
    }

    /// Returns the monitors of patterns that `sql` sees: the cached ones, with any later changes.
    pub(crate) fn current_patterns(
        &self,
        sql: &mut dyn Sql,
    ) -> Result<Arc<PatternMonitors>, Error> {
        let etag = feed::etag(sql, FEED)?;
        let entries = self.entries.read();
        let (cached_etag, mut patterns) = (entries.etag, entries.patterns.clone());
        drop(entries);
        if cached_etag == etag {
            return Ok(patterns);
        }

        let monitors = match feed::keys_between::<String>(sql, FEED, cached_etag, etag)? {
            Some(names) => {
                let mut changed = Vec::new();
                for pattern in wildcards(&names) {
                    Arc::make_mut(&mut patterns).remove(&pattern);
                    changed.push(pattern.to_string());
                }
                db::definitions(sql, &changed)?
            }
            None => {
                patterns = Arc::new(PatternMonitors::new(self.private.clone()));
                db::patterns(sql)?
            }
        };
        for monitor in monitors {
            Arc::make_mut(&mut patterns).insert(monitor);
        }
        Ok(patterns)
    }

    /// Returns the monitors that have a probe, sorted by channel.
    pub(crate) fn probes(&self) -> Vec<Arc<MonitorDefinition>> {
        let entries = self.entries.read();
        let probes = entries.channels.values().filter(|it| it.is_probe());
        probes.cloned().collect()
    }

    pub(crate) fn probe_count(&self) -> usize {
        let entries = self.entries.read();
        let monitors = entries.channels.values();
        monitors.filter(|monitor| monitor.is_probe()).count()
    }

    /// Returns the channels and patterns whose monitors are on the status page.
    pub(crate) fn public(&self) -> Vec<String> {
        self.entries.read().public.iter().cloned().collect()
    }

    /// Returns `true` if any monitor needs that of a channel.
    pub(crate) fn is_needed(&self, channel: &str) -> bool {
        let entries = self.entries.read();
        entries.needs.values().flatten().any(|it| it == channel)
    }

    /// Returns `true` if a channel's monitor is a probe.
    pub(crate) fn is_probe(&self, channel: &str) -> bool {
        let entries = self.entries.read();
        entries
            .channels
            .get(channel)
            .is_some_and(|it| it.is_probe())
    }

    /// Returns the definitions that apply to a channel.
    pub(crate) fn get(&self, channel: &str) -> Definitions {
        let entries = self.entries.read();
        Definitions {
            own: entries.channels.get(channel).cloned(),
            patterns: entries.patterns.clone(),
        }
    }
}

/// Returns those of `names` that are patterns, as opposed to channels.
fn wildcards(names: &[String]) -> Vec<Pattern> {
    let patterns = names.iter().filter_map(|name| Pattern::parse(name).ok());
    patterns.filter(Pattern::has_wildcards).collect()
}

/// A channel's own monitor, if it judges readings, and the patterns that may cover the channel.
pub(crate) struct Definitions {
    pub own: Option<Arc<MonitorDefinition>>,
    pub patterns: Arc<PatternMonitors>,
}

impl Definitions {
    /// Returns the conditions that judge the messages on `channel`. A probe's channel has none.
    pub(crate) fn conditions(&self, channel: &str) -> Vec<&Condition> {
        if self.own.as_ref().is_some_and(|own| own.is_probe()) {
            return Vec::new();
        }
        let own = self.own.iter().flat_map(|own| own.conditions());
        own.chain(self.inherited(channel)).collect()
    }

    /// Returns the conditions of the patterns that cover `channel`.
    pub(crate) fn inherited(&self, channel: &str) -> impl Iterator<Item = &Condition> {
        let covering = self.patterns.covering(channel);
        covering.into_iter().flat_map(MonitorDefinition::conditions)
    }
}
