//! The description of an alert in replies.

use super::clock::elapsed_ms;
use super::db::{self, Alert, AlertId, DeliveryRecord};
use super::ownership::Ownership;
use super::{timeline, transition};
use crate::context::{OwnedCall, SqlResult};
use crate::paging::delivery::{DeliveryTable, Skip};
use hubbub_notify::displayed_headers;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::delivery::{AlertInfo, DeliveryInfo, PagingStatus, SkipInfo};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::Sql;
use std::collections::HashMap;
use std::iter::zip;

/// The number of notifications that the timeline of an alert shows.
const TIMELINE_ROWS: usize = 200;

/// Describes alerts with their timelines. If the caller may only publish to an alert's channel, the
/// content and the recipients are omitted.
pub(super) fn describe_fully(
    sql: &mut dyn Sql,
    call: &OwnedCall,
    alerts: &[Alert],
) -> SqlResult<Vec<AlertInfo>> {
    let ids = Vec::from_iter(alerts.iter().map(|alert| alert.id));
    let retries = db::next_retries(sql, &ids)?;
    let events = timeline::events(sql, &ids)?;
    let deliveries = db::deliveries(sql, &ids, TIMELINE_ROWS)?;
    let table = call.server.delivery.table();
    let principal = call.caller.principal();
    let ownership = Ownership::new(&table, &call.server.access, principal, clock::timestamp());

    let mut infos = Vec::new();
    for (alert, (events, deliveries)) in zip(alerts, zip(events, deliveries)) {
        let mut info = describe(alert, &table, &retries, usize::MAX);
        info.mine = ownership.owns(sql, alert)?;
        info.successor_id = db::successor(sql, alert)?.map(|next| next.id as u64);
        if call.may(Permission::Read, &alert.channel) {
            info.events = events;
            info.skipped = Skip::all(alert).into_iter().map(describe_skip).collect();
            for delivery in deliveries.into_iter().rev() {
                info.deliveries.push(describe_delivery(call, delivery));
            }
        } else {
            (info.title, info.text) = (None, String::new());
            info.headers = Headers::default();
        }
        infos.push(info);
    }
    Ok(infos)
}

fn describe_skip(skip: Skip) -> SkipInfo {
    SkipInfo {
        recipient: skip.recipient,
        obstacle: skip.obstacle,
        at: skip.at,
    }
}

/// Only an admin and the recipient see why a notification has failed.
fn describe_delivery(call: &OwnedCall, delivery: DeliveryRecord) -> DeliveryInfo {
    let details = delivery.details;
    let person = details.person.as_deref();
    let shows_error = call.is_admin() || person.is_some_and(|name| call.is_own_account(name));
    DeliveryInfo {
        destination: details.destination as u64,
        policy: details.policy,
        kind: details.kind,
        reason: details.reason,
        state: delivery.state,
        queued_at: delivery.queued_at,
        updated_at: delivery.updated_at,
        attempts: delivery.attempts,
        error: if shows_error { delivery.error } else { None },
        person: details.person,
    }
}

/// Describes an alert without its timeline, as the reader's own. The text is shortened to `max_text_bytes`.
pub(super) fn describe(
    alert: &Alert,
    table: &DeliveryTable,
    retries: &HashMap<AlertId, Timestamp>,
    max_text_bytes: usize,
) -> AlertInfo {
    let text = alert.payload().to_text();
    let end = text.floor_char_boundary(max_text_bytes);
    let ellipsis = if end < text.len() { "…" } else { "" };
    let now = clock::timestamp();
    let silence = match alert.resolved_at {
        Some(_) => None,
        None => table.silence(&alert.channel, now),
    };
    let silenced_until = silence.map(|silence| silence.period(now).end);
    // A new silence applies before the alert's timer has noticed it.
    let paging = alert.paging.map(|paging| match silenced_until {
        Some(until) => (PagingStatus::Silenced, until),
        None => paging,
    });
    let news_at = transition::deferred_news_at(alert);
    let next_page_at = match paging {
        Some((PagingStatus::Active, at)) => {
            let retry_at = retries.get(&alert.id).copied();
            [Some(at), news_at, retry_at].into_iter().flatten().min()
        }
        Some((status, at)) if status.has_next_page() => Some(at),
        _ => None,
    };
    let reopening_at = match alert.state() {
        AlertState::Acked => alert.acked_until.into_iter().chain(news_at).min(),
        _ => None,
    };
    let policy = table.policy_of(alert, now);
    let last_step = policy.and_then(|it| it.steps.last());
    let last_step_ms = last_step.map(|it| it.after_s as i64 * 1000);
    let can_escalate = alert.is_unresolved()
        && silence.is_none()
        && last_step_ms > Some(elapsed_ms(alert, now).unwrap_or(0));
    let mut headers = displayed_headers(&alert.headers());
    AlertInfo {
        id: alert.id as u64,
        channel: alert.channel.clone(),
        key: alert.key.clone(),
        state: alert.state(),
        title: headers.remove("title"),
        text: format!("{}{ellipsis}", &text[..end]),
        headers,
        question: alert
            .question
            .as_ref()
            .map(|question| question.info.clone()),
        priority: alert.priority,
        count: alert.open_count,
        opened_by: alert.opened_by.clone(),
        opened_at: alert.opened_at,
        escalated_by: alert.escalated_by.clone(),
        escalated_at: alert.escalated_at,
        acked_by: alert.acked_by.clone(),
        acked_at: alert.acked_at,
        acked_until: reopening_at,
        resolved_by: alert.resolved_by.clone(),
        resolved_at: alert.resolved_at,
        silenced_until,
        silenced_by: silence.map(|silence| silence.author.clone()),
        paging: paging.map(|(status, _)| status),
        next_page_at,
        can_escalate,
        mine: true,
        policy: paging.and(policy).map(|policy| policy.name.clone()),
        successor_id: None,
        events: Vec::new(),
        deliveries: Vec::new(),
        skipped: Vec::new(),
    }
}
