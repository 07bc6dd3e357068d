//! The monitors of patterns, and their effect on the channels that they cover.
//!
//! A covered channel has a row in `monitor` like any other: its own monitor's, or one of
//! [`MonitorSource::Covered`], which is created once a pattern has something to check there. A row
//! becomes a monitor only through [`PatternMonitors::complete`], so changing a pattern need not
//! rewrite the rows. It only makes the timers of its devices due.

use super::blind;
use super::db::{self, MonitorRow};
use super::definition::{MonitorDefinition, MonitorSource};
use super::monitor::{Monitor, Verdicts};
use super::rules::Rule;
use crate::context::usage::{self, StoredResource, StoredUsage};
use crate::paging::alerts;
use hubbub_broker::{PatternTree, PrivateChannels};
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::HEARTBEAT_KEY;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::limits::{
    MAX_DEVICES_PER_TENANT, MAX_MONITORS, MAX_MONITORS_PER_TENANT,
};
use hubbub_shared::tenant::{Tenant, Tier};
use hubbub_store::{Error, HubLock, Sql};
use sha2::{Digest, Sha256};
use std::cmp::Reverse;
use std::sync::Arc;

/// The monitors of all patterns.
#[derive(Clone)]
pub(crate) struct PatternMonitors {
    tree: PatternTree<PatternMonitor>,
    private: Arc<PrivateChannels>,
}

#[derive(Clone)]
struct PatternMonitor {
    pattern: Pattern,
    definition: MonitorDefinition,
}

impl AsRef<Pattern> for PatternMonitor {
    fn as_ref(&self) -> &Pattern {
        &self.pattern
    }
}

impl PatternMonitors {
    pub(crate) fn new(private: Arc<PrivateChannels>) -> PatternMonitors {
        PatternMonitors {
            tree: PatternTree::default(),
            private,
        }
    }

    /// Adds the monitor of a pattern, in place of any previous one.
    pub(super) fn insert(&mut self, definition: MonitorDefinition) {
        if let Ok(pattern) = Pattern::parse(&definition.channel) {
            self.tree.remove(&pattern);
            self.tree.insert(PatternMonitor {
                pattern,
                definition,
            });
        }
    }

    pub(super) fn remove(&mut self, pattern: &Pattern) {
        self.tree.remove(pattern);
    }

    pub(super) fn get(&self, pattern: &Pattern) -> Option<MonitorDefinition> {
        Some(self.tree.find(pattern)?.definition.clone())
    }

    /// Returns the monitors with `changed` in place of that of the same pattern.
    pub(super) fn with(&self, changed: &MonitorDefinition) -> PatternMonitors {
        let mut monitors = self.clone();
        monitors.insert(changed.clone());
        monitors
    }

    /// Returns the monitors as if there were only `monitor`.
    pub(super) fn only(&self, monitor: &MonitorDefinition) -> PatternMonitors {
        PatternMonitors::new(self.private.clone()).with(monitor)
    }

    /// Returns the monitors in no particular order.
    pub(super) fn all(&self) -> Vec<&MonitorDefinition> {
        let mut all = Vec::new();
        self.tree.for_each(&mut |node| all.push(&node.definition));
        all
    }

    /// Returns the monitors that cover a channel, the most specific first.
    pub(crate) fn covering(&self, channel: &str) -> Vec<&MonitorDefinition> {
        let mut covering = Vec::new();
        (self.tree).for_each_match(channel, &mut |node| covering.push(&node.definition));
        covering.retain(|monitor| self.covers(monitor, channel));
        covering.sort_by_key(|&monitor| {
            let text = monitor.channel.as_str();
            let literals = text.split('.').filter(|token| !matches!(*token, "*" | ">"));
            (Reverse(literals.count()), text.ends_with('>'), text)
        });
        covering
    }

    /// Returns `true` if the monitor of a pattern covers a channel that the pattern matches.
    pub(crate) fn covers(&self, monitor: &MonitorDefinition, channel: &str) -> bool {
        let mut exclusions = monitor.source.exclusions().iter();
        !self.private.contains(channel) && !exclusions.any(|it| it.matches(channel))
    }

    /// Returns the monitor of a row, with the rules of all patterns that cover it. If it has no
    /// schedule of its own, it gets that of the most specific pattern with one.
    pub(crate) fn complete(&self, row: MonitorRow, now: Timestamp) -> Monitor {
        let MonitorRow {
            mut definition,
            mut state,
        } = row;
        let covering = match definition.source {
            MonitorSource::Pattern { .. } | MonitorSource::Forgotten => Vec::new(),
            _ => self.covering(&definition.channel),
        };
        let mut schedulers = covering.clone();
        schedulers.retain(|pattern| is_scheduled_by(pattern, &state.verdicts));
        state.verdicts.patterns = (schedulers.iter())
            .filter(|pattern| pattern.has_conditions())
            .map(|pattern| pattern.channel.clone())
            .collect();
        let scheduler = match definition.schedule {
            Some(_) => None,
            None => schedulers.first().copied(),
        };
        state.set_schedule(scheduler.unwrap_or(&definition).schedule.as_ref(), now);
        if definition.source == MonitorSource::Covered {
            if covering.is_empty() {
                definition.source = MonitorSource::Forgotten;
            } else if let Some(scheduler) = scheduler {
                definition.priority = scheduler.priority;
            }
        }

        let is_covered = definition.source == MonitorSource::Covered;
        let followed = scheduler.or(covering.first().copied().filter(|_| is_covered));
        let inherited = followed.into_iter().flat_map(|pattern| &pattern.needs);
        let mut needs = Vec::from_iter(definition.needs.iter().chain(inherited).cloned());
        // The pattern of a bridge's devices may also match the bridge.
        needs.retain(|cause| *cause != definition.channel);

        let mut rules = definition.rules();
        for pattern in covering {
            for rule in pattern.rules() {
                let rule = Rule {
                    pattern: Some(pattern.channel.clone()),
                    check_lifetime_ms: definition.check_lifetime_ms(),
                    is_scheduled: scheduler.is_some_and(|other| other.channel == pattern.channel),
                    ..rule
                };
                add_rule(&mut rules, rule);
            }
        }
        let states = &mut state.verdicts.rules;
        states.retain(|key, state| state.is_open || rules.iter().any(|rule| rule.key() == key));
        state.verdicts.blind.retain(|key, _| {
            let rule = rules.iter().find(|rule| rule.key() == key);
            rule.is_some_and(|rule| rule.pattern.is_none() || states.contains_key(key))
        });
        let mut monitor = Monitor {
            definition,
            state,
            rules,
            needs,
        };
        blind::mark_vacuous(&mut monitor, now);
        monitor
    }

    /// Stores the row of a new device, if any pattern that covers it has room. Returns `false`
    /// otherwise.
    pub(crate) fn add_device(
        &self,
        sql: &mut dyn HubLock,
        device: &mut Monitor,
    ) -> Result<bool, Error> {
        let Monitor {
            definition, state, ..
        } = device;
        let covering = self.covering(&definition.channel);
        for pattern in &covering {
            definition.tenant = device_tenant(&pattern.channel, pattern.tenant);
            if has_room(sql, &pattern.channel, pattern.tenant)? {
                // The device takes over the alert of a deleted monitor, so that a monitor resolves it.
                state.is_down = state.schedule.is_some()
                    && alerts::db::unresolved(sql, &definition.channel, HEARTBEAT_KEY)?.is_some();
                db::create(sql, definition)?;
                db::update(sql, definition, state)?;
                db::clear_left_out(sql, &pattern.channel)?;
                return Ok(true);
            }
        }
        for pattern in covering {
            db::set_left_out(sql, &pattern.channel, &definition.channel)?;
        }
        Ok(false)
    }
}

/// Returns `true` if a pattern has a schedule for the channel with these `verdicts`. One with
/// conditions leaves out the channels that have never had a value for any, such as a bridge's own.
fn is_scheduled_by(pattern: &MonitorDefinition, verdicts: &Verdicts) -> bool {
    let mut conditions = pattern.conditions();
    let is_device = !pattern.has_conditions()
        || verdicts.patterns.contains(&pattern.channel)
        || conditions.any(|condition| verdicts.rules.contains_key(&*condition.key));
    is_device && pattern.schedule.is_some()
}

/// Adds a rule. If one with the same condition exists, they share its alert, and the stricter
/// options apply.
fn add_rule(rules: &mut Vec<Rule>, new: Rule) {
    let Some(rule) = rules.iter_mut().find(|rule| rule.key() == new.key()) else {
        return rules.push(new);
    };
    rule.priority = rule.priority.max(new.priority);
    rule.is_warning &= new.is_warning;
    rule.is_scheduled |= new.is_scheduled;
    rule.for_s = rule.for_s.min(new.for_s);
}

/// Returns the tenant that the devices of a pattern are charged to. Any publisher can add devices, so
/// each pattern of an admin is a limited tenant of its own, and cannot crowd out the others.
fn device_tenant(pattern: &str, owner: Tenant) -> Tenant {
    if owner.is_limited() {
        return owner;
    }
    let hash = Sha256::digest(pattern);
    Tenant {
        id: hash.iter().fold(0, |id, byte| id << 8 | u64::from(*byte)),
        tier: Tier::Account,
    }
}

/// Returns `true` if a pattern of `owner` may cover another device.
fn has_room(sql: &mut dyn Sql, pattern: &str, owner: Tenant) -> Result<bool, Error> {
    let tenant = device_tenant(pattern, owner);
    let StoredUsage { total, own } = usage::get(sql, StoredResource::Monitors(tenant))?;
    let max_own = if owner.is_limited() {
        MAX_DEVICES_PER_TENANT
    } else {
        MAX_MONITORS_PER_TENANT
    };
    Ok(tenant.may_add(own, max_own, total, MAX_MONITORS))
}

/// Returns each pattern that has had to leave out a device and still has no room, with that device.
pub(crate) fn overflowing(sql: &mut dyn Sql) -> Result<Vec<(String, String)>, Error> {
    let mut overflowing = Vec::new();
    for (pattern, tenant, device) in db::left_out(sql)? {
        if !has_room(sql, &pattern, tenant)? {
            overflowing.push((pattern, device));
        }
    }
    Ok(overflowing)
}
