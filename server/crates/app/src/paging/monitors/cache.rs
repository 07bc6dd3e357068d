//! This server's copy of the monitors that judge readings: those with conditions, probes and
//! patterns. It follows their change feed whenever the cache of channels follows its own.

use super::condition::Condition;
use super::db::{self, FEED};
use super::definition::MonitorDefinition;
use super::patterns::PatternMonitors;
use event_listener::Event;
use hubbub_broker::{Broker, PrivateChannels};
use hubbub_store::{Error, Sql, feed};
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The definitions of monitors.
pub(crate) struct MonitorCache {
    entries: RwLock<Entries>,
    private: Arc<PrivateChannels>,
    /// Notified after each update.
    pub changed: Event,
}

struct Entries {
    /// The [`feed::etag`] of the latest change that is included.
    etag: i64,
    /// The monitors of single channels that have conditions or a probe.
    channels: BTreeMap<String, Arc<MonitorDefinition>>,
    patterns: Arc<PatternMonitors>,
    /// The channels and patterns whose monitors are on the status page.
    public: BTreeSet<String>,
    /// The needs of the channels and patterns whose monitors have any.
    needs: BTreeMap<String, Vec<String>>,
}

impl MonitorCache {
    pub(crate) fn new(private: Arc<PrivateChannels>) -> MonitorCache {
        MonitorCache {
            entries: RwLock::new(Entries {
                etag: 0,
                channels: BTreeMap::new(),
                public: BTreeSet::new(),
                needs: BTreeMap::new(),
                patterns: Arc::new(PatternMonitors::new(Vec::new(), private.clone())),
            }),
            private,
            changed: Event::new(),
        }
    }

    /// Returns a value that changes with every update.
    pub(crate) fn etag(&self) -> i64 {
        self.entries.read().etag
    }

    /// Reads the changes since the last update. Calls must not overlap.
    pub(crate) fn update(&self, sql: &mut dyn Sql, broker: &Broker) -> Result<(), Error> {
        let etag = feed::etag(sql, FEED)?;
        if etag == self.etag() {
            return Ok(());
        }
        let changed = feed::keys_between::<String>(sql, FEED, self.etag(), etag)?;
        let monitors = match &changed {
            Some(channels) => {
                let rows = db::load(sql, channels)?;
                rows.into_iter().map(|row| row.definition).collect()
            }
            None => db::with_criteria(sql)?,
        };
        let patterns = self.load_patterns(sql)?;

        let mut entries = self.entries.write();
        let is_kept = |name: &String| changed.as_ref().is_some_and(|names| !names.contains(name));
        entries.channels.retain(|name, _| is_kept(name));
        entries.public.retain(is_kept);
        entries.needs.retain(|name, _| is_kept(name));
        for monitor in monitors {
            if !monitor.needs.is_empty() {
                (entries.needs).insert(monitor.channel.clone(), monitor.needs.clone());
            }
            if monitor.listing.is_some() {
                entries.public.insert(monitor.channel.clone());
            }
            if monitor.source.is_channel() && !monitor.rules().is_empty() {
                let name = monitor.channel.clone();
                entries.channels.insert(name, Arc::new(monitor));
            }
        }
        entries.patterns = patterns.clone();
        entries.etag = etag;
        drop(entries);

        broker.channels.set_monitored_patterns(patterns.patterns());
        self.changed.notify(usize::MAX);
        Ok(())
    }

    /// Returns the monitors of patterns that `sql` sees: the cached ones, unless they are out of date.
    pub(crate) fn current_patterns(
        &self,
        sql: &mut dyn Sql,
    ) -> Result<Arc<PatternMonitors>, Error> {
        let etag = feed::etag(sql, FEED)?;
        let entries = self.entries.read();
        if entries.etag == etag {
            return Ok(entries.patterns.clone());
        }
        drop(entries);
        self.load_patterns(sql)
    }

    fn load_patterns(&self, sql: &mut dyn Sql) -> Result<Arc<PatternMonitors>, Error> {
        let patterns = PatternMonitors::new(db::patterns(sql)?, self.private.clone());
        Ok(Arc::new(patterns))
    }

    /// Returns the monitors that have a probe, sorted by channel.
    pub(crate) fn probes(&self) -> Vec<Arc<MonitorDefinition>> {
        let entries = self.entries.read();
        let probes = entries.channels.values().filter(|it| it.is_probe());
        probes.cloned().collect()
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
