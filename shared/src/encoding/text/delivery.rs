//! The text form of the replies about routes, alerts, silences and monitors.
//!
//! Each private function writes the rows of one reply and returns the summary for its `ok` line.

use super::rows::{RowWriter, field, list_summary, pluralize, quoted, remark};
use crate::duration::format_seconds;
use crate::encoding::terminal;
use crate::message::alert::{AlertState, CHOICES, ID, KEY};
use crate::message::headers::Headers;
use crate::protocol::delivery::{
    AlertInfo, AlertReply, AlertsReply, Conditions, DeliveryInfo, MonitorInfo, MonitorReply,
    MonitorsReply, ProvidersReply, RouteReply, RoutesReply, SilencesReply, TargetStatus, TestReply,
};

/// Formats conditions as the options of a command, such as `priority=4 hours=08:00-22:00 tz=UTC`.
/// Returns an empty string if there are none.
pub fn format_conditions(conditions: &Conditions) -> String {
    let options = [
        field("priority", conditions.priority),
        field("hours", conditions.hours.as_deref().map(quoted)),
        field("tz", conditions.tz.as_ref()),
    ];
    options.concat().trim_start().to_owned()
}

/// Formats the end of the row of a route or a contact method.
pub(super) fn status_fields(
    conditions: &Conditions,
    status: &TargetStatus,
    rows: &RowWriter<'_>,
) -> String {
    let conditions = format!(" {}", format_conditions(conditions));
    format!(
        "{} waiting={}{}{}{}",
        conditions.trim_end(),
        status.waiting,
        rows.time_field("success", status.last_success_at),
        rows.time_field("error", status.last_error_at),
        remark(status.last_error.as_deref().unwrap_or_default())
    )
}

/// Formats the duration of a run, such as `250ms` or `1m30s`.
pub fn format_millis(millis: u64) -> String {
    match millis {
        0..1000 => format!("{millis}ms"),
        _ => format_seconds(millis / 1000),
    }
}

/// Returns the label that precedes the text of an alert's message, such as `[alert db1 open] `, or
/// `None` for any other message. The result is not escaped.
pub fn alert_label(headers: &Headers<'_>) -> Option<String> {
    let state = AlertState::from_headers(headers.as_json())?;
    if let Some((id, choices)) = headers.get(ID).zip(headers.get(CHOICES)) {
        return Some(match state {
            AlertState::Resolved => format!("[question {id}] "),
            _ => format!("[question {id}: {}] ", choices.replace(',', " | ")),
        });
    }
    Some(match headers.get(KEY) {
        Some(key) => format!("[alert {} {state}] ", quoted(&key)),
        None => format!("[alert {state}] "),
    })
}

/// Returns an alert's title and text as `TITLE: TEXT`, or whichever of them it has. The result is
/// not escaped.
pub fn alert_summary(alert: &AlertInfo) -> String {
    let text = terminal::render(&alert.text);
    match alert.title.as_deref().map(terminal::render) {
        Some(title) if text.is_empty() => title.into_owned(),
        Some(title) => format!("{title}: {text}"),
        None => text.into_owned(),
    }
}

pub(super) fn route(reply: &RouteReply, rows: &mut RowWriter<'_>) -> String {
    if let Some(secret) = &reply.secret {
        rows.row(&format!("secret: {secret} (shown only once)"));
    }
    rows.feedback(&reply.feedback)
}

pub(super) fn routes(list: &RoutesReply, rows: &mut RowWriter<'_>) -> String {
    for route in &list.routes {
        rows.row(&format!(
            "{} {} -> {} {}{}{}",
            route.id,
            quoted(&route.source),
            route.target,
            route.status.state,
            field("added_by", route.added_by.as_ref()),
            status_fields(&route.conditions, &route.status, rows)
        ));
    }
    list_summary(&list.routes, "route", list.truncated, &[])
}

pub(super) fn providers(list: &ProvidersReply, rows: &mut RowWriter<'_>) -> String {
    for provider in &list.providers {
        rows.row(&format!(
            "{} {} {} targets={}{}{}{}{}",
            provider.kind,
            provider.url,
            provider.state,
            provider.targets,
            field("user", provider.user.as_deref().map(quoted)),
            field("from", provider.from.as_deref().map(quoted)),
            rows.time_field("checked", provider.checked_at),
            remark(provider.last_error.as_deref().unwrap_or_default())
        ));
    }
    pluralize(list.providers.len(), "provider")
}

pub(super) fn test(reply: &TestReply, rows: &mut RowWriter<'_>) -> String {
    for result in &reply.results {
        let outcome = if result.accepted {
            "accepted"
        } else {
            "failed"
        };
        rows.row(&format!(
            "{} {} {outcome}{}",
            result.id,
            result.target,
            remark(&result.response)
        ));
    }
    let accepted = reply.results.iter().filter(|result| result.accepted);
    format!(
        "accepted by {} of {}",
        accepted.count(),
        pluralize(reply.results.len(), "target")
    )
}

pub(super) fn alert(reply: &AlertReply, rows: &mut RowWriter<'_>) -> String {
    let alert = &reply.alert;
    rows.row(&format!(
        "{} {} {} id={} count={}{}",
        quoted(&alert.channel),
        quoted(&alert.key),
        alert.state,
        alert.id,
        alert.count,
        rows.time_field("until", alert.acked_until)
    ));
    rows.feedback(&reply.feedback)
}

pub(super) fn alerts(list: &AlertsReply, rows: &mut RowWriter<'_>) -> String {
    for alert in &list.alerts {
        let question = alert.question.as_ref();
        let choices = question.map(|question| question.choices.join(","));
        let answer = question.and_then(|question| question.answer.as_deref());
        let details = [
            field("count", Some(alert.count).filter(|count| *count > 1)),
            field("choices", choices.as_deref().map(quoted)),
            field("answer", answer.map(quoted)),
            field("mine", (!alert.mine).then_some("no")),
            field("acked_by", alert.acked_by.as_ref()),
            rows.time_field("acked_until", alert.acked_until),
            field("resolved_by", alert.resolved_by.as_ref()),
            rows.time_field("silenced_until", alert.silenced_until),
            field("silenced_by", alert.silenced_by.as_ref()),
            field("paging", alert.paging),
            field("policy", alert.policy.as_ref()),
            rows.time_field("next_page", alert.next_page_at),
        ];
        rows.row(&format!(
            "{} {} {} id={} priority={} opened={}{}{}",
            quoted(&alert.channel),
            quoted(&alert.key),
            alert.state,
            alert.id,
            alert.priority,
            rows.time(alert.opened_at),
            details.concat(),
            remark(&alert_summary(alert))
        ));
        for event in &alert.events {
            rows.row(&format!(
                "  {} {} by={}{}{}",
                rows.time(event.at),
                event.kind,
                event.by,
                rows.time_field("until", event.until),
                remark(event.note.as_deref().unwrap_or_default())
            ));
        }
        for skip in &alert.skipped {
            let reason = skip.obstacle.predicate(&skip.recipient);
            rows.row(&format!(
                "  {} {}: {} {reason}",
                rows.time(skip.at),
                skip.label(),
                skip.recipient
            ));
        }
        for delivery in &alert.deliveries {
            rows.row(&delivery_row(delivery, rows));
        }
    }

    let mut summary = pluralize(list.total, "alert") + alerts_scope(list);
    if (list.alerts.len() as u64) < list.total {
        summary = format!("{} of {summary}", list.alerts.len());
    }
    if let Some(next) = &list.next {
        summary += &format!("; for the next, add after={next}");
    }
    summary
}

/// Returns the words that qualify a statement about `list`, such as "no alerts", if the caller
/// cannot see all channels. Otherwise returns an empty string.
pub fn alerts_scope(list: &AlertsReply) -> &'static str {
    if list.restricted {
        " in the channels that you may read"
    } else {
        ""
    }
}

fn delivery_row(delivery: &DeliveryInfo, rows: &RowWriter<'_>) -> String {
    format!(
        "  {} {} {} destination={}{} {} attempts={}{}",
        rows.time(delivery.queued_at),
        delivery.reason,
        delivery.kind,
        delivery.destination,
        field("person", delivery.person.as_ref()),
        delivery.state,
        delivery.attempts,
        remark(delivery.error.as_deref().unwrap_or_default())
    )
}

pub(super) fn silences(list: &SilencesReply, rows: &mut RowWriter<'_>) -> String {
    for silence in &list.silences {
        rows.row(&format!(
            "{} since={} until={}{}{}{} by={}{}",
            quoted(&silence.channel),
            rows.time(silence.since),
            rows.time(silence.until),
            field("hours", silence.hours.as_deref().map(quoted)),
            field("tz", silence.tz.as_ref()),
            rows.time_field("recurs_until", silence.recurs_until),
            silence.by,
            remark(&silence.reason)
        ));
    }
    let count = list_summary(&list.silences, "silence", list.truncated, &[]);
    rows.feedback_or(&list.feedback, count)
}

pub(super) fn monitor(reply: &MonitorReply, rows: &mut RowWriter<'_>) -> String {
    if !reply.ping_url.is_empty() {
        rows.row(&format!("ping URL: {}", reply.ping_url));
    }
    if let Some(reading) = &reply.reading {
        rows.row(&format!("latest reading: {}", reading.data));
    }
    rows.row(&monitor_row(&reply.monitor, rows));
    rows.feedback(&reply.feedback)
}

pub(super) fn monitors(list: &MonitorsReply, rows: &mut RowWriter<'_>) -> String {
    for monitor in &list.monitors {
        rows.row(&monitor_row(monitor, rows));
        for device in &monitor.devices {
            rows.row(&format!("device {}", monitor_row(device, rows)));
        }
        for run in &monitor.runs {
            let duration = field("duration", run.duration_ms.map(format_millis));
            let at = rows.time(run.at);
            rows.row(&format!("run {at} {}{duration}", run.status));
        }
    }
    list_summary(&list.monitors, "monitor", list.truncated, &[])
}

fn monitor_row(monitor: &MonitorInfo, rows: &RowWriter<'_>) -> String {
    let needs = monitor
        .spec
        .as_ref()
        .map_or_default(|spec| spec.needs.join(","));
    let percent = monitor.uptime.as_ref().and_then(|uptime| uptime.percent);
    let details = [
        field("every", monitor.every_s.map(format_seconds)),
        field("cron", monitor.cron.as_deref().map(quoted)),
        field("tz", monitor.tz.as_ref()),
        field(
            "grace",
            (monitor.grace_s > 0).then(|| format_seconds(monitor.grace_s)),
        ),
        field("kind", Some(monitor.kind)),
        field(
            "probe",
            monitor.probe.as_ref().map(|probe| quoted(&probe.address)),
        ),
        conditions_field(monitor, "expect", false),
        conditions_field(monitor, "warn", true),
        field("for", monitor.for_s.map(format_seconds)),
        field("needs", (!needs.is_empty()).then(|| quoted(&needs))),
        field("devices", monitor.device_count),
        field("uptime", percent.map(|percent| format!("{percent}%"))),
        field("held_by", monitor.held_by.as_deref().map(quoted)),
        rows.time_field("maintenance_until", monitor.maintenance_until),
        rows.time_field("success", monitor.last_success_at),
        rows.time_field("deadline", monitor.deadline),
        field("problem", monitor.problem.as_deref().map(quoted)),
    ];
    format!(
        "{} {}{}",
        quoted(&monitor.channel),
        monitor.state,
        details.concat()
    )
}

fn conditions_field(monitor: &MonitorInfo, name: &str, is_warning: bool) -> String {
    let conditions = monitor.conditions.iter();
    let conditions = conditions.filter(|it| it.is_warning == is_warning);
    let text = Vec::from_iter(conditions.map(|it| it.condition.as_str())).join(" and ");
    field(name, (!text.is_empty()).then(|| quoted(&text)))
}
