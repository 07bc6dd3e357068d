//! The monitors of patterns, and their effect on the channels that they cover.
//!
//! A covered channel has a row in `monitor` like any other: its own monitor's, or one of
//! [`Scope::Device`], which its first reading creates. Whoever loads a row calls
//! [`PatternMonitors::apply`], so changing a pattern need not rewrite them.

use super::db::{self, Monitor, Scope};
use super::rules::Rule;
use crate::context::usage::{self, StoredResource, StoredUsage};
use crate::paging::alerts;
use hubbub_broker::PrivateChannels;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::HEARTBEAT_KEY;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::limits::{MAX_MONITORS, MAX_MONITORS_PER_TENANT};
use hubbub_shared::tenant::Tenant;
use hubbub_store::{Error, HubLock, Sql};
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

        monitor.rules = monitor.own_rules();
        for pattern in &covering {
            for rule in pattern.own_rules() {
                let rule = Rule {
                    pattern: Some(pattern.channel.clone()),
                    ..rule
                };
                add_rule(&mut monitor.rules, rule);
            }
        }
        let rules = &monitor.rules;
        let states = &mut monitor.verdicts.rules;
        states.retain(|key, state| state.is_open || rules.iter().any(|rule| rule.key() == key));

        if monitor.inherits_schedule {
            let none = Monitor::default();
            let source = covering.into_iter().find(|it| it.has_schedule());
            let source = source.unwrap_or(&none);
            monitor.set_schedule(source, now);
            if monitor.scope != Scope::Channel && source.has_schedule() {
                monitor.priority = source.priority;
            }
        }
    }

    /// Stores a row for a channel that has sent its first reading, if a pattern covers it and its
    /// owner has room.
    pub(crate) fn add_device(
        &self,
        sql: &mut dyn HubLock,
        channel: &str,
        now: Timestamp,
    ) -> Result<Option<Monitor>, Error> {
        let covering = self.covering(channel);
        for pattern in &covering {
            if !has_room(sql, pattern.tenant)? {
                continue;
            }
            let device = Monitor {
                channel: channel.to_owned(),
                scope: Scope::Device,
                tenant: pattern.tenant,
                counts_activity: true,
                inherits_schedule: true,
                priority: pattern.priority,
                created_at: now,
                armed_at: now,
                is_down: alerts::db::unresolved(sql, channel, HEARTBEAT_KEY)?.is_some(),
                ..Monitor::default()
            };
            db::create(sql, &device)?;
            db::set_left_out(sql, &pattern.channel, None)?;
            return Ok(Some(device));
        }
        for pattern in covering {
            db::set_left_out(sql, &pattern.channel, Some(channel))?;
        }
        Ok(None)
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
    rule.for_s = rule.for_s.min(new.for_s);
}

/// Returns `true` if a pattern of `tenant` may cover another device. Any publisher can add devices,
/// so the limit also applies to admins.
fn has_room(sql: &mut dyn Sql, tenant: Tenant) -> Result<bool, Error> {
    let StoredUsage { total, own } = usage::get(sql, StoredResource::Monitors(tenant))?;
    Ok(own < MAX_MONITORS_PER_TENANT
        && tenant.may_add(own, MAX_MONITORS_PER_TENANT, total, MAX_MONITORS))
}

/// Returns each pattern that has had to leave out a device and still has no room, with that device.
pub(crate) fn overflowing(sql: &mut dyn Sql) -> Result<Vec<(String, String)>, Error> {
    let mut overflowing = Vec::new();
    for (pattern, tenant, device) in db::left_out(sql)? {
        if !has_room(sql, tenant)? {
            overflowing.push((pattern, device));
        }
    }
    Ok(overflowing)
}
