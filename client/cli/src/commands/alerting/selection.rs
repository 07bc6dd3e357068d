//! Finds the alerts that the arguments of `hubbub ack` and its relatives name.

use super::alerts::text_cell;
use crate::channel_args::translate_late;
use crate::commands::runner::Runner;
use clap::Args;
use hubbub_client::delivery::{AlertInfo, AlertsReply};
use hubbub_client::{AlertFilter, Client};
use hubbub_console::exit::Failure;
use hubbub_console::output::print_notice;
use hubbub_shared::Op;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::text::delivery::alerts_scope;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::names::{Pattern, display_name, quote, validate_channel_name};
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashSet};

#[derive(Debug, Default, Args)]
pub(super) struct Selection {
    /// A channel and the keys of its alerts, or the IDs of alerts. If only one alert fits, you can
    /// omit its key, and to acknowledge it, also its channel
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// Select all your alerts, or those in the channels and patterns that you name. An alert is
    /// yours if its escalation policy can page you
    #[arg(long, short = 'a')]
    pub all: bool,
    /// With --all, also select the alerts of other people's policies
    #[arg(long, requires = "all")]
    pub include_others: bool,
    /// Also add this note to the timeline
    #[arg(long, value_name = "TEXT")]
    pub note: Option<String>,
}

impl Selection {
    /// Returns the arguments by which the `alert` command finds each selected alert.
    pub(super) async fn find(
        &self,
        runner: &Runner<'_>,
        is_ack: bool,
    ) -> Result<Vec<Value>, Failure> {
        let filter = if is_ack {
            AlertFilter::Open
        } else {
            AlertFilter::Unresolved
        };
        if self.all {
            self.all_matching(runner, filter).await
        } else if let Some((first, keys)) = self.names.split_first() {
            self.named(runner, first, keys, is_ack).await
        } else {
            Ok(vec![only_own(&runner.client, filter).await?])
        }
    }

    /// Selects the alerts of `--all`.
    async fn all_matching(
        &self,
        runner: &Runner<'_>,
        filter: AlertFilter,
    ) -> Result<Vec<Value>, Failure> {
        let mut patterns = Vec::new();
        for name in &self.names {
            let name = translate_late(runner.globals, name).await?;
            patterns.push(Some(Pattern::parse(&name)?));
        }
        if patterns.is_empty() {
            patterns.push(None);
        }

        let mut alerts = Vec::new();
        let mut scope = "";
        for pattern in &patterns {
            let name = pattern.as_ref().map(Pattern::as_str);
            let list = runner.client.alerts(name, filter).await?;
            if list.restricted {
                if let Some(channel) = pattern
                    && !channel.has_wildcards()
                {
                    return Err(unreadable(channel.as_str()));
                }
                scope = alerts_scope(&list);
            }
            alerts.extend(list.alerts);
        }

        // Patterns may overlap.
        let mut seen = HashSet::new();
        alerts.retain(|alert| seen.insert(alert.id));
        // An acknowledgment would stop the escalation of a question that still needs its answer.
        alerts.retain(|alert| alert.question.is_none() || filter != AlertFilter::Open);
        if !self.include_others {
            let others: Vec<_> = alerts.extract_if(.., |alert| !alert.mine).collect();
            print_left(&others);
        }
        if alerts.is_empty() {
            print_notice(&format!("nothing changed{scope}"));
        }
        Ok(alerts.iter().map(occurrence).collect())
    }

    /// Selects alerts by their channel and keys, or else each by its key or ID.
    async fn named(
        &self,
        runner: &Runner<'_>,
        first: &str,
        keys: &[String],
        is_ack: bool,
    ) -> Result<Vec<Value>, Failure> {
        let Runner { globals, client } = runner;

        // If the first name can be a channel or a key, prefer the channel. Only `ack` accepts a key
        // without a channel, so that `resolve CHANNEL` never resolves an alert whose key is that name.
        let has_alerts = has_alerts(runner, first).await?;
        let mut open = Vec::new();
        if is_ack && !has_alerts {
            open = client.alerts(None, AlertFilter::Open).await?.alerts;
        }
        let is_key = open.iter().any(|alert| alert.key == first);
        if has_alerts || !is_key && first.parse::<u64>().is_err() {
            let channel = translate_late(globals, first).await?;
            if keys.is_empty() {
                return Ok(vec![json!({ "channel": channel })]);
            }
            let by_key = |key| json!({ "channel": channel, "key": key });
            return Ok(keys.iter().map(by_key).collect());
        }

        let mut selected = Vec::new();
        for name in &self.names {
            let found = Vec::from_iter(open.iter().filter(|alert| alert.key == *name).cloned());
            if !found.is_empty() {
                selected.push(only_one(&found)?);
            } else if let Ok(id) = name.parse()
                && let Some(alert) = client.alert_by_id(id).await?
            {
                selected.push(occurrence(&alert));
            } else {
                let message = format!("found no alert {}; see hubbub alerts", quote(name));
                return Err(Failure::rejected(message));
            }
        }
        Ok(selected)
    }
}

/// Returns the error for a channel whose alerts the user may not list.
pub(super) fn unreadable(channel: &str) -> Failure {
    let message = format!("you may not read {channel}, so its alerts are hidden from you");
    Failure::rejected(escape_text(&message))
}

/// Returns `true` if `name` is a readable channel with unresolved alerts.
async fn has_alerts(runner: &Runner<'_>, name: &str) -> Result<bool, Failure> {
    let Ok(channel) = validate_channel_name(name) else {
        return Ok(false);
    };
    let args = json!({ "match": channel, "limit": 1 });
    let list: AlertsReply = runner.call(Op::Alerts, args).await?;
    Ok(!list.alerts.is_empty())
}

/// Selects the user's only alert.
async fn only_own(client: &Client, filter: AlertFilter) -> Result<Value, Failure> {
    let list = client.alerts(None, filter).await?;
    let scope = alerts_scope(&list);
    let (own, others): (Vec<_>, Vec<_>) = list.alerts.into_iter().partition(|alert| alert.mine);
    if !own.is_empty() {
        return only_one(&own);
    }
    let problem = if others.is_empty() {
        &format!("no alert is waiting for an acknowledgment{scope}")
    } else {
        "no alert of yours is open; to take another, use hubbub ack CHANNEL KEY"
    };
    Err(rejection(problem, &others))
}

fn occurrence(alert: &AlertInfo) -> Value {
    json!({ "channel": alert.channel, "alert_id": alert.id })
}

/// Selects the only one of the `open` alerts. If there are several, the error lists them.
fn only_one(open: &[AlertInfo]) -> Result<Value, Failure> {
    if let [alert] = open {
        return Ok(occurrence(alert));
    }
    let problem = "several alerts are open; use hubbub ack CHANNEL KEY, or hubbub ack --all";
    Err(rejection(problem, open))
}

/// Returns an error that lists the first of the alerts among which the user may choose.
fn rejection(problem: &str, alerts: &[AlertInfo]) -> Failure {
    const MAX_ROWS: usize = 20;
    let mut message = problem.to_owned();
    for alert in alerts.iter().take(MAX_ROWS) {
        let row = format!("{} {}: {}", alert.channel, alert.key, text_cell(alert));
        message += &format!("\n  {}", escape_text(&row));
    }
    if alerts.len() > MAX_ROWS {
        message += &format!(
            "\n  and {} more; see hubbub alerts",
            alerts.len() - MAX_ROWS
        );
    }
    Failure::rejected(message)
}

/// Says which alerts `--all` leaves alone, because they are not the user's.
fn print_left(others: &[AlertInfo]) {
    const MAX_CHANNELS: usize = 5;
    if others.is_empty() {
        return;
    }
    let channels = BTreeSet::from_iter(others.iter().map(|alert| display_name(&alert.channel)));
    let mut channels = Vec::from_iter(channels);
    if channels.len() > MAX_CHANNELS {
        channels.splice(MAX_CHANNELS.., ["…"]);
    }
    print_notice(&format!(
        "left {} of other people's policies alone, in {}; --include-others selects those too",
        pluralize(others.len(), "alert"),
        channels.join(", ")
    ));
}
