//! Describes what a second `monitor add` does to a monitor.

use super::db::{self, MonitorRow};
use super::definition::{MonitorDefinition, MonitorSource};
use super::monitor::Monitor;
use super::patterns::PatternMonitors;
use super::state;
use crate::context::SqlResult;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::feedback::{Warning, WarningCode};
use hubbub_shared::protocol::spec::{MonitorSpec, Spec};
use hubbub_store::Sql;

/// Returns the clauses of a summary: what `command` changes, and which options it keeps.
pub(super) fn describe(
    old: &MonitorDefinition,
    new: &MonitorDefinition,
    command: &Command<'_>,
) -> Vec<String> {
    // A spec has no kind if other options imply it, so the kinds themselves are compared.
    let changes_kind = old.source.kind() != new.source.kind();
    let [before, after] = [old, new].map(|definition| MonitorSpec {
        kind: (changes_kind || definition.is_kind_pinned).then(|| definition.source.kind()),
        probe: definition.source.probe().map(|it| it.public_address()),
        ..definition.spec()
    });
    let mut clauses = after.changes_from(&before);

    let probes = old.source.probe().zip(new.source.probe());
    if old.ping_key != new.ping_key && old.source.takes_pings() {
        clauses.push("the old ping URL no longer works".to_owned());
    } else if clauses.is_empty() || probes.is_some_and(|(old, new)| old.differs_secretly(new)) {
        clauses.push("changed a secret".to_owned());
    }
    clauses.extend(after.kept_from(&before, command));

    let [old_times, new_times] = [old, new].map(|it| it.schedule.as_ref().map(|it| &it.times));
    if old_times != new_times && new.source.is_job() {
        let channel = &new.channel;
        clauses.push(format!(
            "another job needs its own, such as {channel}.second"
        ));
    }
    clauses
}

/// Returns the effects of a change that its `command` does not name.
pub(super) fn side_effects(
    sql: &mut dyn Sql,
    patterns: &PatternMonitors,
    old: Option<&MonitorRow>,
    new: &Monitor,
    command: &Command<'_>,
) -> SqlResult<Vec<Warning>> {
    let Some(old) = old else {
        return Ok(Vec::new());
    };
    let mut messages = Vec::new();
    let is_device = new.definition.source == MonitorSource::Device;
    if old.definition.source.is_job() && is_device && !command.has("kind") {
        messages.push(format!(
            "every message of a program in {} now counts as a sign of life, and not only a ping",
            new.definition.channel
        ));
    }
    if old.state.is_down && !state::may_be_down(new) {
        messages.push("this resolves the alert for the missing report".to_owned());
    }
    for rule in old.definition.rules() {
        let key = rule.key();
        if new.retires(key) {
            let subject = match rule.condition() {
                Some(condition) => format!("the former condition on {}", condition.subject()),
                None => format!("the {key}"),
            };
            messages.push(format!("this resolves the alert of {subject}"));
        }
    }
    if new.definition.source.is_pattern() && old.definition != new.definition {
        let count = count_retired(
            sql,
            &patterns.with(&new.definition),
            &new.definition.channel,
        )?;
        if count > 0 {
            let alerts = pluralize(count, "alert");
            messages.push(format!("this resolves {alerts} of the pattern's devices"));
        }
    }
    let warn = |message| WarningCode::SideEffect.saying(message);
    Ok(messages.into_iter().map(warn).collect())
}

/// Returns the number of alerts in the channels of `pattern` that would not apply with `patterns`.
fn count_retired(sql: &mut dyn Sql, patterns: &PatternMonitors, pattern: &str) -> SqlResult<usize> {
    let now = hubbub_store::now(sql)?;
    let mut count = 0;
    for row in db::alerting(sql, &Pattern::parse(pattern)?)? {
        let device = patterns.complete(row, now);
        let keys = device.state.verdicts.rules.keys();
        count += keys.filter(|key| device.retires(key)).count();
        count += usize::from(device.state.is_down && !state::may_be_down(&device));
    }
    Ok(count)
}
