//! The monitors of patterns, and their effect on the channels that they cover.
//!
//! A covered channel has a row in `monitor` like any other: its own monitor's, or one of
//! [`Scope::Device`], which is created once a pattern has something to check there. Each load of a row
//! is followed by [`PatternMonitors::apply`], so changing a pattern need not rewrite the rows.

use super::db::{self, Monitor, Scope};
use super::rules::Rule;
use crate::context::usage::{self, StoredResource, StoredUsage};
use crate::paging::alerts;
use hubbub_broker::PrivateChannels;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::{DEFAULT_ALERT_PRIORITY, HEARTBEAT_KEY};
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
pub(crate) struct PatternMonitors {
    /// The most specific come first.
    monitors: Vec<(Pattern, Monitor)>,
    private: Arc<PrivateChannels>,
}

impl PatternMonitors {
    pub(crate) fn new(monitors: Vec<Monitor>, private: Arc<PrivateChannels>) -> PatternMonitors {
        let mut monitors: Vec<_> = monitors
            .into_iter()
            .filter_map(|monitor| Some((Pattern::parse(&monitor.channel).ok()?, monitor)))
            .collect();
        monitors.sort_by_cached_key(|(pattern, _)| {
            let text = pattern.as_str();
            let literals = text.split('.').filter(|it| !matches!(*it, "*" | ">"));
            (
                Reverse(literals.count()),
                text.ends_with('>'),
                text.to_owned(),
            )
        });
        PatternMonitors { monitors, private }
    }

    pub(crate) fn patterns(&self) -> impl Iterator<Item = Pattern> {
        self.monitors.iter().map(|(pattern, _)| pattern.clone())
    }

    /// Returns the monitors that cover a channel, the most specific first.
    pub(crate) fn covering(&self, channel: &str) -> Vec<&Monitor> {
        let covering = (self.monitors.iter())
            .filter(|(pattern, monitor)| pattern.matches(channel) && self.covers(monitor, channel));
        covering.map(|(_, monitor)| monitor).collect()
    }

    /// Returns `true` if the monitor of a pattern covers a channel that the pattern matches.
    pub(crate) fn covers(&self, monitor: &Monitor, channel: &str) -> bool {
        let mut exclusions = monitor.criteria.exclusions.iter();
        !self.private.contains(channel) && !exclusions.any(|it| it.matches(channel))
    }

    /// Sets the rules of a channel's monitor: its own, and those of all patterns that cover it. If
    /// it has no schedule of its own, it gets that of the most specific pattern with one.
    pub(crate) fn apply(&self, monitor: &mut Monitor, now: Timestamp) {
        let covering = match monitor.scope {
            Scope::Channel | Scope::Device => self.covering(&monitor.channel),
            Scope::Pattern | Scope::Forgotten => Vec::new(),
        };
        if monitor.scope == Scope::Device && covering.is_empty() {
            monitor.scope = Scope::Forgotten;
        }

        let mut scheduler = None;
        if monitor.inherits_schedule {
            scheduler = covering.iter().copied().find(|it| it.has_schedule());
            monitor.set_schedule(scheduler.unwrap_or(&Monitor::default()), now);
        }
        if let Some(scheduler) = scheduler
            && monitor.scope == Scope::Device
        {
            monitor.priority = scheduler.priority;
        }

        monitor.rules = monitor.own_rules();
        for pattern in covering {
            for rule in pattern.own_rules() {
                let rule = Rule {
                    pattern: Some(pattern.channel.clone()),
                    is_probed: monitor.is_probe(),
                    is_scheduled: scheduler.is_some_and(|it| it.channel == pattern.channel),
                    ..rule
                };
                add_rule(&mut monitor.rules, rule);
            }
        }
        let rules = &monitor.rules;
        let states = &mut monitor.verdicts.rules;
        states.retain(|key, state| state.is_open || rules.iter().any(|rule| rule.key() == key));
    }

    /// Stores the row of a new device, if any pattern that covers it has room. Returns `false`
    /// otherwise.
    pub(crate) fn add_device(
        &self,
        sql: &mut dyn HubLock,
        device: &mut Monitor,
    ) -> Result<bool, Error> {
        let covering = self.covering(&device.channel);
        for pattern in &covering {
            device.tenant = device_tenant(&pattern.channel, pattern.tenant);
            if has_room(sql, &pattern.channel, pattern.tenant)? {
                // The device takes over the alert of a deleted monitor, so that a monitor resolves it.
                device.is_down = device.has_schedule()
                    && alerts::db::unresolved(sql, &device.channel, HEARTBEAT_KEY)?.is_some();
                db::create(sql, device)?;
                db::clear_left_out(sql, &pattern.channel)?;
                return Ok(true);
            }
        }
        for pattern in covering {
            db::set_left_out(sql, &pattern.channel, &device.channel)?;
        }
        Ok(false)
    }
}

/// Returns the row of a channel that has no monitor of its own, before its first reading.
pub(crate) fn new_device(channel: &str, now: Timestamp) -> Monitor {
    Monitor {
        channel: channel.to_owned(),
        scope: Scope::Device,
        counts_activity: true,
        inherits_schedule: true,
        priority: DEFAULT_ALERT_PRIORITY,
        created_at: now,
        armed_at: now,
        ..Monitor::default()
    }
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
