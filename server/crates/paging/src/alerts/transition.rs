//! The state machine of an alert: open, acknowledged, resolved.

use super::escalation::Pager;
use super::monitor;
use crate::delivery::job;
use hubbub_auth::digest;
use hubbub_hub::quota::{Tenant, Tier};
use hubbub_hub::{Item, Principal};
use hubbub_shared::duration;
use hubbub_shared::encoding::{Payload, PayloadKind};
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{self as header, AlertState, DEFAULT_ALERT_PRIORITY};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::notification::parse_priority;
use hubbub_shared::protocol::delivery::DeliveryReason;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{
    MAX_ALERT_TIME, MAX_ALERTS, MAX_ALERTS_PER_TENANT, MAX_RESOLVED_ALERTS_PER_TENANT,
    MAX_SHORT_TEXT_BYTES, RESERVED_ALERTS_PER_PRIORITY,
};
use hubbub_store::repository::alerts::{self, Alert};
use hubbub_store::repository::usage::{self, StoredResource, StoredUsage};
use hubbub_store::{Error, Sql};
use std::borrow::Cow;
use std::collections::HashSet;
use std::time::Duration;

/// The text of an alert or a notification that must still be sent after its message was deleted.
pub const DELETED_TEXT: &str = "(deleted)";
/// The longest key that is used as it is, in bytes. It equals the limit of ntfy's sequence ids.
const MAX_KEY_BYTES: usize = 64;
/// The longest payload, and the longest headers, that an alert's row stores. The message in the
/// channel is complete.
pub const MAX_STORED_BYTES: usize = 4 << 10;
/// The longest list of group members that an alert's row stores.
const MAX_MEMBERS_BYTES: usize = 16 << 10;
/// The value that is stored as the tenant of alerts that the hub opens itself. The quota of
/// monitors bounds them.
const HUB_TENANT: &str = "hub";

/// A message with the `alert` header.
pub struct AlertMessage<'a> {
    pub channel: &'a str,
    pub id: MessageId,
    pub sender: &'a str,
    /// The name that the alert records as the author of the change.
    pub author: &'a str,
    /// The author's principal, or `None` for the hub itself.
    pub principal: Option<&'a Principal>,
    /// The publisher's tenant, or `None` if the hub itself is the publisher.
    pub tenant: Option<Tenant>,
    pub state: AlertState,
    pub item: &'a Item<'a>,
}

/// Returns the form in which a key is stored: the key itself if it is one short word, and otherwise
/// its hash.
pub fn normalize_key(key: &str) -> Cow<'_, str> {
    let is_word = !key.contains(|c: char| c.is_whitespace() || c.is_control());
    if is_word && key.len() <= MAX_KEY_BYTES {
        key.into()
    } else {
        digest(&[key]).into()
    }
}

/// Returns the key of the alert that a message is about.
pub fn key_of(item: &Item<'_>) -> String {
    let headers = Headers::trusted(item.headers);
    match headers
        .get(header::KEY)
        .filter(|key| !key.trim().is_empty())
    {
        Some(key) => normalize_key(&key).into_owned(),
        None => {
            let title = headers.get("title").unwrap_or_default();
            digest(&[&title, &item.payload.to_text()])[..12].to_owned()
        }
    }
}

/// Checks that the alert that `item` opens, if any, fits the quota of `tenant`. Requires the hub
/// lock.
pub fn check_quota(
    sql: &mut dyn Sql,
    channel: &str,
    item: &Item<'_>,
    tenant: Tenant,
) -> Result<Result<(), ProtocolError>, Error> {
    if AlertState::from_headers(item.headers) != Some(AlertState::Open)
        || unresolved(sql, channel, &key_of(item))?.is_some()
    {
        return Ok(Ok(()));
    }

    let StoredUsage { total, own } = usage::get(sql, StoredResource::Alerts, &tenant.to_string())?;
    // The hub's own alerts are exempt.
    let total = total.saturating_sub(usage::get(sql, StoredResource::Alerts, HUB_TENANT)?.own);
    let message = if total >= MAX_ALERTS {
        format!(
            "the hub has reached its limit of {MAX_ALERTS} unresolved alerts; resolve some first"
        )
    } else if tenant.is_limited() && own >= MAX_ALERTS_PER_TENANT
        || !tenant.may_hold(own + 1, total, MAX_ALERTS)
    {
        format!("you have {own} unresolved alerts, and may not open more; resolve some first")
    } else {
        return Ok(Ok(()));
    };

    // Many senders together could otherwise exceed the hub's limit without bound.
    let has_reserve = tenant.may_hold(own + 1, total, 2 * MAX_ALERTS) && total < 2 * MAX_ALERTS;
    let priority = Headers::trusted(item.headers)
        .get("priority")
        .and_then(|text| parse_priority(&text));
    let urgent = alerts::count_urgent(
        sql,
        &tenant.to_string(),
        priority.unwrap_or(DEFAULT_ALERT_PRIORITY),
    )?;
    if has_reserve && urgent < RESERVED_ALERTS_PER_PRIORITY {
        return Ok(Ok(()));
    }
    Ok(Err(ProtocolError::new(Code::TooMany, message)))
}

/// Applies a message to its alert. Returns the headers with which the message is published.
pub fn apply(pager: &mut Pager<'_>, message: &AlertMessage<'_>) -> Result<Headers<'static>, Error> {
    let mut headers = Headers::trusted(message.item.headers).into_owned();
    let members = headers.remove(header::MEMBERS);
    for name in [header::ID, header::COUNT, header::DUPLICATE] {
        headers.remove(name);
    }
    let key = key_of(message.item);
    headers.set(header::STATE, message.state.as_str());
    headers.set(header::KEY, &key);

    let existing = unresolved(pager.sql, message.channel, &key)?;
    let (alert, has_changed) = match (message.state, existing) {
        (AlertState::Open, existing) => {
            let mut alert = existing.unwrap_or_else(|| new_alert(message, key, pager.now_ms));
            let has_changed = open(pager, &mut alert, message, &mut headers, members.as_deref())?;
            (Some(alert), has_changed)
        }
        (AlertState::Acked, Some(mut alert)) => {
            let has_changed = acknowledge(pager, &mut alert, message, &headers)?;
            (Some(alert), has_changed)
        }
        (AlertState::Resolved, Some(mut alert)) => {
            resolve(pager, &mut alert, message)?;
            (Some(alert), true)
        }
        (_, None) => (None, false),
    };

    if let Some(alert) = alert {
        // In clients, the message replaces the one that opened the alert.
        let title = Headers::trusted(alert.headers.as_deref()).remove("title");
        if let Some(title) = title
            && headers.get("title").is_none()
        {
            headers.set("title", &title);
        }
        headers.set(header::ID, &alert.id.to_string());
        headers.set(header::COUNT, &alert.open_count.to_string());
    }
    if !has_changed {
        headers.set(header::DUPLICATE, "true");
    }
    Ok(headers)
}

/// Returns the object and the change for the audit log, if a message has acknowledged or resolved
/// an alert. `headers` is the result of [`apply`].
pub fn audit_entry(channel: &str, headers: &Headers<'_>) -> Option<(String, String)> {
    let id = headers.get(header::ID)?;
    let change = match (
        AlertState::from_headers(headers.as_json())?,
        ack_duration(headers),
    ) {
        (AlertState::Acked, Some(time)) => format!("acked for {}s", time.as_secs()),
        (AlertState::Acked, None) if headers.get(header::DUPLICATE).is_none() => "acked".to_owned(),
        (AlertState::Resolved, _) => "resolved".to_owned(),
        _ => return None,
    };
    Some((format!("alert/{channel}/{id}"), change))
}

/// Returns the payload that an alert's row stores.
pub fn payload(alert: &Alert) -> Payload<'_> {
    if alert.is_json {
        Payload::Json(&alert.payload)
    } else {
        Payload::Text(&alert.payload)
    }
}

/// Returns the approximate size in bytes of a message in which the hub repeats an alert.
pub fn message_bytes(alert: &Alert) -> usize {
    /// An allowance for the sender's name and the headers that the hub adds.
    const OVERHEAD_BYTES: usize = 128;
    alert.payload.len() + alert.headers.as_ref().map_or(0, String::len) + OVERHEAD_BYTES
}

/// Returns the start of the text that the hub writes when somebody acknowledges or resolves an alert.
pub fn change_prefix(state: AlertState) -> &'static str {
    if state == AlertState::Acked {
        "Acknowledged by "
    } else {
        "Resolved by "
    }
}

/// Returns a function that reads an alert again, before a message that repeats its text is stored.
/// It returns `None` if the alert or that text has been deleted meanwhile.
pub fn reloader(alert: &Alert) -> impl Fn(&mut dyn Sql) -> Result<Option<Alert>, Error> + use<> {
    let id = alert.id;
    let was_deleted = alert.payload == DELETED_TEXT;
    move |sql| Ok(alerts::get(sql, id)?.filter(|alert| was_deleted || alert.payload != DELETED_TEXT))
}

/// Returns `true` if an alert is acknowledged, but the acknowledgment has expired.
pub fn is_ack_expired(alert: &Alert, now_ms: i64) -> bool {
    alert.state() == AlertState::Acked && alert.acked_until_ms.is_some_and(|at_ms| at_ms <= now_ms)
}

fn unresolved(sql: &mut dyn Sql, channel: &str, key: &str) -> Result<Option<Alert>, Error> {
    Ok(alerts::latest(sql, channel, key)?.filter(|alert| alert.resolved_ms.is_none()))
}

fn new_alert(message: &AlertMessage<'_>, key: String, now_ms: i64) -> Alert {
    Alert {
        channel: message.channel.to_owned(),
        key,
        tenant: message
            .tenant
            .map_or_else(|| HUB_TENANT.to_owned(), |tenant| tenant.to_string()),
        opened_by: message.author.to_owned(),
        opened_ms: now_ms,
        ..Alert::default()
    }
}

/// Opens, reopens or updates an alert. Returns `false` for an update, which notifies only the routes
/// that a higher priority now reaches.
fn open(
    pager: &mut Pager<'_>,
    alert: &mut Alert,
    message: &AlertMessage<'_>,
    headers: &mut Headers<'static>,
    members: Option<&str>,
) -> Result<bool, Error> {
    let is_new = alert.open_count == 0;
    let is_expired = is_ack_expired(alert, pager.now_ms);
    let has_new_member = members.is_some_and(|members| update_members(alert, members));
    // The hub's own message about an expired acknowledgment is not another report of the problem.
    let is_report = !is_expired || message.tenant.is_some();
    alert.open_count += u64::from(is_report);

    // Nobody may suppress a page by opening its alert in advance, and then acknowledging it or
    // giving it a hop count that stops it here or at a later hub.
    let has_new_reporter = is_report && add_reporter(alert, message.tenant);
    let hops = job::hops(headers);
    let stored_hops = job::hops(&Headers::trusted(alert.headers.as_deref()));
    let has_fewer_hops = hops < stored_hops;
    let mut is_reopened = is_expired
        || (has_new_member || has_new_reporter || has_fewer_hops)
            && alert.state() == AlertState::Acked;

    let priority = headers
        .get("priority")
        .and_then(|text| parse_priority(&text));
    let priority = priority.unwrap_or(DEFAULT_ALERT_PRIORITY);
    let is_more_urgent = priority > alert.priority;
    let is_news = has_new_reporter && !is_new && alert.payload != stored_text(message.item.payload);
    // Neither another reporter nor a copy that returns through a routing loop may stop an escalation.
    let is_copy = !is_new && !is_news && hops > stored_hops;
    if is_more_urgent || !is_copy && alert.reporters.len() == 1 {
        alert.priority = priority;
    }
    headers.set("priority", &alert.priority.to_string());
    if is_news && hops > stored_hops {
        // A higher count could stop the alert's later pages.
        headers.set(header::HOPS, &stored_hops.to_string());
    }
    if !is_copy {
        store_content(alert, message.item.payload, headers);
        message.sender.clone_into(&mut alert.sender);
    }

    if is_reopened {
        (alert.acked_by, alert.acked_ms, alert.acked_until_ms) = (None, None, None);
        pager.start_round(alert)?;
    } else if is_news || has_fewer_hops {
        // Repeat the pages that were due, without postponing the later ones.
        let since_ms = alert.paging_since_ms;
        pager.start_round(alert)?;
        alert.paging_since_ms = since_ms;
        is_reopened = true;
    }
    if is_new || is_reopened {
        alert.message_id = message.id.to_string();
    }
    if is_new {
        alerts::create(pager.sql, alert)?;
    } else {
        alerts::update(pager.sql, alert)?;
    }

    if is_new || is_reopened || is_more_urgent {
        pager.advance(alert)?;
    }
    Ok(is_new || is_reopened)
}

/// Acknowledges an alert. Returns `false` if it was acknowledged already; only the expiry of that
/// acknowledgment can then be changed, and whoever changes it becomes its author.
fn acknowledge(
    pager: &mut Pager<'_>,
    alert: &mut Alert,
    message: &AlertMessage<'_>,
    headers: &Headers<'_>,
) -> Result<bool, Error> {
    let was_open = alert.state() == AlertState::Open;
    let duration = ack_duration(headers);
    if was_open || duration.is_some() {
        alert.acked_by = Some(message.author.to_owned());
        alert.acked_principal = message.principal.map(Principal::to_json);
    }
    if was_open {
        alert.acked_ms = Some(pager.now_ms);
    }
    if let Some(time) = duration {
        alert.acked_until_ms = Some(pager.now_ms + time.as_millis() as i64);
    }
    alerts::update(pager.sql, alert)?;

    if was_open {
        pager.follow_up(alert, DeliveryReason::Acked, message.id, message.author)?;
    }
    pager.advance(alert)?;
    Ok(was_open)
}

/// Returns how long the acknowledgment with these headers lasts, if it expires.
fn ack_duration(headers: &Headers<'_>) -> Option<Duration> {
    let time = duration::parse(&headers.get(header::ACK_FOR)?).ok()?;
    Some(time.min(MAX_ALERT_TIME))
}

fn resolve(
    pager: &mut Pager<'_>,
    alert: &mut Alert,
    message: &AlertMessage<'_>,
) -> Result<(), Error> {
    (alert.resolved_by, alert.resolved_ms) = (Some(message.author.to_owned()), Some(pager.now_ms));
    alert.acked_until_ms = None;
    alerts::update(pager.sql, alert)?;

    pager.follow_up(alert, DeliveryReason::Resolved, message.id, message.author)?;
    pager.advance(alert)?;
    if alert.key == header::HEARTBEAT_KEY {
        monitor::rearm(pager.sql, &alert.channel, pager.now_ms, pager.wakeups)?;
    }
    alerts::trim_resolved(pager.sql, &alert.tenant, MAX_RESOLVED_ALERTS_PER_TENANT)
}

/// Records who has reported an alert. Returns `true` for their first report.
///
/// Trusted clients count as one reporter. So do anonymous clients, which bounds the list.
fn add_reporter(alert: &mut Alert, tenant: Option<Tenant>) -> bool {
    let reporter = match tenant {
        None => HUB_TENANT.to_owned(),
        Some(tenant) if tenant.tier == Tier::Account => tenant.to_string(),
        Some(tenant) => Tenant { id: 0, ..tenant }.to_string(),
    };
    let is_first = !alert.reporters.contains(&reporter);
    if is_first {
        alert.reporters.push(reporter);
    }
    is_first
}

/// Stores the members of an alert group. Returns `true` if any of them is new.
fn update_members(alert: &mut Alert, members: &str) -> bool {
    let members = &members[..members.floor_char_boundary(MAX_MEMBERS_BYTES)];
    let known: HashSet<&str> = alert.members.split(',').collect();
    let has_new = members.split(',').any(|member| !known.contains(member));
    alert.members = members.to_owned();
    has_new
}

fn is_stored_as_json(payload: Payload<'_>) -> bool {
    payload.kind() == PayloadKind::Json && payload.len() <= MAX_STORED_BYTES
}

/// Returns the form in which an alert and its notifications store the payload of a message.
pub fn stored_text(payload: Payload<'_>) -> String {
    let text = if is_stored_as_json(payload) {
        payload.to_str()
    } else {
        payload.to_text()
    };
    job::truncate(Payload::Text(&text), MAX_STORED_BYTES)
        .to_str()
        .into_owned()
}

/// Stores what the alert's notifications display.
fn store_content(alert: &mut Alert, payload: Payload<'_>, headers: &Headers<'_>) {
    alert.payload = stored_text(payload);
    alert.is_json = is_stored_as_json(payload);

    let is_small = headers.byte_len() <= MAX_STORED_BYTES;
    let mut stored = Headers::default();
    headers.for_each(|name, value| {
        // A dead letter of a notification must not look like a change of the alert.
        if name == header::STATE || name == header::ACK_FOR {
            return;
        }
        if is_small {
            stored.append(name, &value);
        } else if ["title", "priority", header::KEY, header::HOPS].contains(&name) {
            stored.append(
                name,
                &value[..value.floor_char_boundary(MAX_SHORT_TEXT_BYTES)],
            );
        }
    });
    alert.headers = stored.as_json().map(str::to_owned);
}
