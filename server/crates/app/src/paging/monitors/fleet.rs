//! An index of each pattern's devices, so that a list of monitors need not load them all.
//!
//! A server builds a pattern's [`Fleet`] when it is first read. Each later read loads only the devices
//! whose rows have a later [version](db::version), and those whose state the time may have changed.
//! The rare changes that can affect any device are in the [`Basis`], and discard all fleets.

use super::cache::MonitorCache;
use super::db::{self, MonitorRow};
use super::definition::MonitorDefinition;
use super::history::{self, StateChange};
use super::monitor::Monitor;
use super::patterns::PatternMonitors;
use super::rules::RuleState;
use super::uptime::{Deltas, Timeline, UptimePeriod};
use super::{state, status};
use crate::paging::health::liveness;
use hubbub_auth::AccessControl;
use hubbub_shared::Timestamp;
use hubbub_shared::duration::DAY;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::delivery::MonitorState;
use hubbub_shared::protocol::limits::MAX_UPTIME_SPAN;
use hubbub_shared::protocol::uptime::{PublicState, Uptime};
use hubbub_store::{Error, Reader, Sql, feed};
use parking_lot::Mutex;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The memory for all fleets, in bytes (approximate). One that does not fit is built for each read.
const MAX_CACHE_BYTES: usize = 64 << 20;
/// The memory that a device takes, and that each of its changes of state does.
const DEVICE_BYTES: usize = 400;
const CHANGE_BYTES: usize = 72;

/// The fleets that a server has built on one basis.
pub(super) struct FleetCache {
    basis: Basis,
    /// The latest [`Reader::generation`] so far. A later connection may follow a failover.
    generation: u64,
    by_pattern: Mutex<HashMap<String, Arc<Mutex<Option<Fleet>>>>>,
    bytes: AtomicUsize,
}

/// What the fleets depend on, apart from the rows of their devices and the time.
#[derive(PartialEq)]
struct Basis {
    definitions_etag: i64,
    deletions_etag: i64,
    private_version: u64,
    /// Includes the period of every uptime that can be asked for today.
    period: UptimePeriod,
}

/// Reads fleets for one request.
pub(super) struct Fleets<'a> {
    monitors: &'a MonitorCache,
    access: &'a AccessControl,
    now: Timestamp,
    /// Set by the first read.
    updater: Option<Updater<'a>>,
}

impl<'a> Fleets<'a> {
    pub(super) fn new(
        monitors: &'a MonitorCache,
        access: &'a AccessControl,
        now: Timestamp,
    ) -> Fleets<'a> {
        Fleets {
            monitors,
            access,
            now,
            updater: None,
        }
    }

    /// Brings the fleet of a pattern up to date, and passes it to `read`.
    pub(super) fn read<T>(
        &mut self,
        sql: &mut dyn Reader,
        pattern: &str,
        read: impl FnOnce(&Fleet) -> T,
    ) -> Result<T, Error> {
        let updater = match &mut self.updater {
            Some(updater) => updater,
            none => none.insert(Updater::new(sql, self.monitors, self.access, self.now)?),
        };
        let cache = updater.cache.clone();
        let slot = (cache
            .by_pattern
            .lock()
            .entry(pattern.to_owned())
            .or_default())
        .clone();
        let mut slot = slot.lock();
        let old_bytes = slot.as_ref().map_or(0, |fleet| fleet.bytes);
        let fleet = updater.update(sql, &Pattern::parse(pattern)?, &mut slot)?;
        let result = read(fleet);

        cache.bytes.fetch_sub(old_bytes, Ordering::Relaxed);
        let total = cache.bytes.fetch_add(fleet.bytes, Ordering::Relaxed) + fleet.bytes;
        if total > MAX_CACHE_BYTES {
            cache.bytes.fetch_sub(fleet.bytes, Ordering::Relaxed);
            *slot = None;
        }
        Ok(result)
    }
}

/// Brings fleets up to one version of the database.
struct Updater<'a> {
    access: &'a AccessControl,
    now: Timestamp,
    cache: Arc<FleetCache>,
    patterns: Arc<PatternMonitors>,
    outages: Vec<Range<Timestamp>>,
    version: i64,
    /// The channels that have changed since some earlier versions.
    changed: HashMap<i64, Vec<String>>,
}

impl<'a> Updater<'a> {
    fn new(
        sql: &mut dyn Reader,
        monitors: &MonitorCache,
        access: &'a AccessControl,
        now: Timestamp,
    ) -> Result<Updater<'a>, Error> {
        // The basis is read first, so that it differs next time if a change overtakes this request.
        let today = now.sub_ms(now.unix_ms() % DAY.as_millis() as i64);
        let basis = Basis {
            definitions_etag: feed::etag(sql, db::FEED)?,
            deletions_etag: feed::etag(sql, db::DELETIONS)?,
            private_version: access.private.version(),
            period: UptimePeriod::load(sql, today - MAX_UPTIME_SPAN..today + DAY)?,
        };
        let mut current = monitors.fleets.lock();
        let known_generation = current.as_ref().map_or(0, |cache| cache.generation);
        let generation = known_generation.max(sql.generation());
        let outdated =
            current.take_if(|cache| cache.basis != basis || cache.generation < generation);
        let cache = Arc::clone(current.get_or_insert_with(|| {
            Arc::new(FleetCache {
                basis,
                generation,
                by_pattern: Mutex::default(),
                bytes: AtomicUsize::new(0),
            })
        }));
        drop((current, outdated));

        Ok(Updater {
            access,
            now,
            cache,
            patterns: monitors.current_patterns(sql)?,
            outages: liveness::outages(sql)?,
            version: db::version(sql)?,
            changed: HashMap::new(),
        })
    }

    /// Builds or updates the fleet in `slot`. A failure leaves it as it was.
    fn update<'s>(
        &mut self,
        sql: &mut dyn Sql,
        pattern: &Pattern,
        slot: &'s mut Option<Fleet>,
    ) -> Result<&'s Fleet, Error> {
        let Some(definition) = self.patterns.get(pattern) else {
            return Ok(slot.get_or_insert_default());
        };
        let mut channels = match slot {
            Some(fleet) => self.outdated(sql, pattern, fleet)?,
            None => db::matching(sql, pattern)?,
        };
        channels.retain(|channel| self.patterns.covers(&definition, channel));
        let rows = db::load(sql, &channels)?;
        let mut changes = history::load(sql, &channels)?;

        let fleet = slot.get_or_insert_default();
        let (period, access) = (&self.cache.basis.period, self.access);
        let mut deltas = Deltas::new();
        for row in rows {
            let channel = Arc::<str>::from(row.definition.channel.as_str());
            let changes = changes.remove(&*channel).unwrap_or_default();
            let old_changes = fleet.remove(&channel).map_or_default(|old| old.changes);
            if changes != old_changes {
                period.sweep(access, &channel, &old_changes, -1, &mut deltas);
                period.sweep(access, &channel, &changes, 1, &mut deltas);
            }
            fleet.insert(channel, self.assess(&definition, row, changes));
        }
        fleet.timeline.apply(deltas);
        // Another request may have seen a later version. Its changes are then loaded once more.
        fleet.version = self.version;
        Ok(fleet)
    }

    /// Returns the channels that match `pattern`, and may no longer be as `fleet` has them.
    fn outdated(
        &mut self,
        sql: &mut dyn Sql,
        pattern: &Pattern,
        fleet: &Fleet,
    ) -> Result<Vec<String>, Error> {
        let changed = match self.changed.entry(fleet.version) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(db::changed_since(sql, fleet.version)?),
        };
        let changed = changed.iter().filter(|channel| pattern.matches(channel));
        let expired = fleet.expiries.iter().take_while(|(at, _)| *at <= self.now);
        let expired = expired.map(|(_, channel)| channel.to_string());
        Ok(changed.cloned().chain(expired).collect())
    }

    fn assess(
        &self,
        pattern: &MonitorDefinition,
        row: MonitorRow,
        changes: Vec<StateChange>,
    ) -> Device {
        let mut monitor = self.patterns.complete(row, self.now);
        let is_obsolete = monitor.is_obsolete();
        // These times precede what is anticipated, because a reading may end an excuse.
        let (due_at, ages_at) = (due_at(&monitor), ages_at(&monitor));
        status::anticipate(&mut monitor, &self.outages, self.now);
        let (state, _) = status::status(&monitor, self.now);
        let is_down = state == MonitorState::Down;

        let rules = &monitor.state.verdicts.rules;
        let verdicts = pattern.conditions().filter_map(|condition| {
            let holds = rules.get(&*condition.key)?.fault().is_none();
            Some((condition.key.clone(), holds))
        });
        Device {
            rank: (!is_obsolete).then_some((state, is_down && status::held_by(&monitor).is_some())),
            public_state: status::public_state(&monitor, self.now),
            verdicts: verdicts.filter(|_| !is_obsolete).collect(),
            // No time ends an outage, and a reading that does changes the version.
            expires_at: if is_down {
                ages_at
            } else {
                ages_at.min(due_at)
            },
            changes,
        }
    }
}

/// Returns when a monitor is late or down, unless it gets a reading. One that only postpones this
/// does not change the version of the row.
fn due_at(monitor: &Monitor) -> Timestamp {
    let times = [state::expected_at(&monitor.state), state::deadline(monitor)];
    times.into_iter().flatten().min().unwrap_or(Timestamp::MAX)
}

/// Returns when the age of a value first reverses a verdict.
fn ages_at(monitor: &Monitor) -> Timestamp {
    let rules = monitor.state.verdicts.rules.values();
    let times = rules.filter_map(RuleState::expires_at);
    times.min().unwrap_or(Timestamp::MAX)
}

/// A device's state, and whether its alert is held. The worst is the least.
type Rank = (MonitorState, bool);
/// The key of one of the pattern's conditions, and `false` if a device breaks it.
type Verdict = (Arc<str>, bool);

struct Device {
    /// `None` if the monitor is obsolete.
    rank: Option<Rank>,
    public_state: PublicState,
    verdicts: Vec<Verdict>,
    /// When the time may change any of the above.
    expires_at: Timestamp,
    changes: Vec<StateChange>,
}

/// The devices of a pattern.
#[derive(Default)]
pub(super) struct Fleet {
    /// The [`db::version`] that is included.
    version: i64,
    devices: HashMap<Arc<str>, Device>,
    ranks: BTreeSet<(Rank, Arc<str>)>,
    verdicts: BTreeMap<Verdict, BTreeSet<Arc<str>>>,
    expiries: BTreeSet<(Timestamp, Arc<str>)>,
    timeline: Timeline,
    bytes: usize,
}

impl Fleet {
    pub(super) fn device_count(&self) -> usize {
        self.devices.len()
    }

    pub(super) fn down_count(&self) -> usize {
        let is_down = |((state, _), _): &&(Rank, _)| *state == MonitorState::Down;
        self.ranks.iter().take_while(is_down).count()
    }

    /// Returns the average uptime of the devices.
    pub(super) fn uptime(&self, period: &UptimePeriod) -> Uptime {
        period.average(&self.timeline, self.devices.len())
    }

    pub(super) fn public_states(&self) -> impl Iterator<Item = (&str, PublicState)> {
        (self.devices.iter()).map(|(channel, device)| (&**channel, device.public_state))
    }

    /// Returns the devices that decide what the pattern's row shows: the worst `limit` whose state is
    /// no better than `best`, the worst of all, and one for each verdict on each condition. A silenced
    /// device is better than any other. Some may occur more than once.
    pub(super) fn sample(
        &self,
        limit: usize,
        best: MonitorState,
        is_silenced: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let worst_first = |best: MonitorState| {
            let ranks = (self.ranks.iter()).take_while(move |((state, _), _)| *state <= best);
            let channels = ranks.map(|(_, channel)| channel);
            let silenced = channels.clone().filter(|channel| is_silenced(channel));
            (channels.filter(|channel| !is_silenced(channel))).chain(silenced)
        };
        (worst_first(best).take(limit))
            .chain(worst_first(MonitorState::Up).next())
            .chain(self.verdicts.values().filter_map(BTreeSet::first))
            .map(|channel| channel.to_string())
            .collect()
    }

    fn insert(&mut self, channel: Arc<str>, device: Device) {
        self.ranks
            .extend(device.rank.map(|rank| (rank, channel.clone())));
        for verdict in &device.verdicts {
            let channels = self.verdicts.entry(verdict.clone()).or_default();
            channels.insert(channel.clone());
        }
        self.expiries.insert((device.expires_at, channel.clone()));
        self.bytes += DEVICE_BYTES + CHANGE_BYTES * device.changes.len();
        self.devices.insert(channel, device);
    }

    fn remove(&mut self, channel: &Arc<str>) -> Option<Device> {
        let device = self.devices.remove(channel)?;
        if let Some(rank) = device.rank {
            self.ranks.remove(&(rank, channel.clone()));
        }
        for channels in self.verdicts.values_mut() {
            channels.remove(channel);
        }
        self.expiries.remove(&(device.expires_at, channel.clone()));
        self.bytes -= DEVICE_BYTES + CHANGE_BYTES * device.changes.len();
        Some(device)
    }
}
