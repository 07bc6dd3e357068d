//! The state machine of an alert: open, acknowledged, resolved.

use super::clock;
use super::db::{self, Alert, Snooze};
use super::escalation::Pager;
use super::group::{self, Content, Group};
use super::key::{Sender, normalize_key};
use super::outsiders::{Action, Interruption};
use super::question::{self, QuestionStep};
use super::timeline;
use crate::paging::delivery::job;
use crate::paging::oncall::coverage::{Coverage, paged_destinations};
use crate::paging::{monitors, report};
use hubbub_auth::digest;
use hubbub_broker::quota::{Tenant, Tier};
use hubbub_broker::{Item, Principal};
use hubbub_notify::{first_line, plain_text};
use hubbub_shared::encoding::{Payload, PayloadKind};
use hubbub_shared::message::alert::{self as header, AlertState, DEFAULT_ALERT_PRIORITY};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::notification::{URGENT_PRIORITY, shorten};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{HUB_ALERTS, HUB_SENDER};
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::delivery::{AlertEventKind, DeliveryReason};
use hubbub_shared::protocol::limits::{
    MAX_ALERT_TIME, MAX_HOPS, MAX_RESOLVED_ALERTS_PER_TENANT, MAX_SHORT_TEXT_BYTES,
};
use hubbub_shared::{Timestamp, duration};
use hubbub_store::hints::Hint;
use hubbub_store::{Error, Sql};
use std::time::Duration;

/// The text of an alert or a notification that must still be sent after its message was deleted.
pub(crate) const DELETED_TEXT: &str = "(deleted)";
/// The longest payload, and the longest headers, that an alert's row stores.
pub(crate) const MAX_STORED_BYTES: usize = 4 << 10;
/// The headers that an alert's row stores even if there is no room for all.
const ESSENTIAL_HEADERS: [&str; 6] = [
    "title",
    "priority",
    header::KEY,
    header::HOPS,
    header::COMBINED,
    header::MONITOR,
];
/// The longest part of an alert's text that serves as the title of a later message, in bytes.
const MAX_HEADLINE_BYTES: usize = 150;
/// The highest priority of a message that pages nobody, such as a duplicate. ntfy's apps make no
/// sound for it.
const QUIET_PRIORITY: u8 = 2;
/// The bounds of the interval at which a growing group pages. Within them, it is the alert's age.
const MIN_NEWS_INTERVAL_MS: i64 = 30_000;
const MAX_NEWS_INTERVAL_MS: i64 = 300_000;
/// For how long after an alert has resolved by itself its snooze applies to a new occurrence.
const SNOOZE_MEMORY: Duration = duration::DAY;
/// A tenant's resolved alerts are trimmed after one resolution in this many, chosen at random so that
/// no tenant can avoid it.
const TRIM_ODDS: usize = 20;

/// A message with the `alert` header.
pub(crate) struct AlertMessage<'a> {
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
    pub question: Option<&'a QuestionStep>,
    pub item: &'a Item<'a>,
}

impl AlertMessage<'_> {
    fn identify_sender(&self) -> Sender<'_> {
        Sender::new(self.tenant, self.principal, self.item)
    }
}

/// Returns the key that a message names. See [`Sender::select_key`] for the alert that it changes.
pub(crate) fn key_of(item: &Item<'_>) -> String {
    let headers = Headers::trusted(item.headers);
    match headers.get(header::KEY) {
        Some(key) if !key.trim().is_empty() => normalize_key(&key).into_owned(),
        _ => {
            let title = headers.get("title").unwrap_or_default();
            digest(&[&title, &item.payload.to_text()])[..12].to_owned()
        }
    }
}

/// Applies a message to its alert. Returns the message as it is published, which shows the alert's
/// resulting state, and has at most priority 2 unless it pages.
pub(crate) fn apply<'a>(
    pager: &mut Pager<'_>,
    message: &AlertMessage<'a>,
) -> Result<ItemBuf<'a>, Error> {
    let mut item = message.item.to_borrowed_message();
    for name in [
        header::ID,
        header::COUNT,
        header::DUPLICATE,
        header::ROUTING_KEY,
        header::CHOICES,
        header::ANSWER,
    ] {
        item.headers.remove(name);
    }
    if message.state != AlertState::Acked {
        item.headers.remove(header::ACK_FOR);
    }
    let sender = message.identify_sender();
    let key = sender.select_key(pager.sql, pager.access, message.channel, message.item)?;
    item.headers.set(header::KEY, &key);

    let mut alert = db::latest(pager.sql, message.channel, &key)?;
    let mut members = alert
        .as_ref()
        .map_or(String::new(), |it| it.members.clone());
    let (is_firing, has_new_member) = update_group(&mut members, message, &mut item, pager.now);
    let mut inherited_note = None;
    if is_firing && !alert.as_ref().is_some_and(Alert::is_unresolved) {
        let mut new = new_alert(message, key.clone(), pager.now);
        if let Some(previous) = alert
            && is_still_snoozed(pager, &previous, message, &item.headers)
            && is_snoozed(&previous, &members)
        {
            inherited_note = timeline::last_note(pager.sql, previous.id)?;
            new.acked_by = previous.acked_by;
            new.acked_principal = previous.acked_principal;
            new.acked_at = Some(pager.now);
            new.acked_until = previous.acked_until;
            new.snooze = previous.snooze;
            new.reporters = previous.reporters;
            new.announced_priority = previous.announced_priority;
        }
        alert = Some(new);
    }
    if alert.as_ref().is_some_and(Alert::has_monitor_header) {
        item.headers.set(header::MONITOR, "true");
    }

    let mut has_changed = false;
    if let Some(alert) = alert.as_mut().filter(|alert| alert.is_unresolved()) {
        let has_new_member = has_new_member && !is_snoozed(alert, &members);
        alert.members = members;
        if is_firing {
            has_changed = open(pager, alert, message, &mut item, has_new_member)?;
            if let Some((author, note)) = inherited_note {
                timeline::add_note(pager.sql, alert.id, &author, &note)?;
            }
        } else if message.state == AlertState::Acked {
            has_changed = acknowledge(pager, alert, message, &item.headers)?;
        } else if message.state == AlertState::Resolved {
            resolve(pager, alert, message)?;
            has_changed = true;
        }
    }

    show_state(&mut item, alert.as_ref(), message);
    if !has_changed {
        item.headers.set(header::DUPLICATE, "true");
    }
    if !has_changed || !is_firing {
        let priority = requested_priority(&item.headers).min(QUIET_PRIORITY);
        item.headers.set("priority", &priority.to_string());
    }
    Ok(item)
}

/// Returns `true` if a stored message with these headers may have given its text to its alert.
pub(crate) fn is_report(headers: &Headers<'_>) -> bool {
    match AlertState::from_headers(headers.as_json()) {
        Some(AlertState::Open) => true,
        Some(AlertState::Acked) => {
            headers.get(header::DUPLICATE).is_some() && headers.get(header::ACK_FOR).is_none()
        }
        _ => false,
    }
}

/// Removes the text that the senders of an alert's group have reported.
pub(crate) fn erase_group_text(alert: &mut Alert) {
    let mut group = Group::decode(&alert.members);
    group.erase_text();
    alert.members = group.encode();
}

/// Returns `true` if these headers mark a text that the hub has combined from the reports of a
/// group's senders.
pub(crate) fn is_combined(headers: Option<&str>) -> bool {
    Headers::trusted(headers).get(header::COMBINED).is_some()
}

/// Returns the object and the change for the audit log, if a message has acknowledged or resolved
/// an alert. `headers` is the result of [`apply`].
pub(crate) fn audit_entry(channel: &str, headers: &Headers<'_>) -> Option<(String, String)> {
    let id = headers.get(header::ID)?;
    let has_changed = headers.get(header::DUPLICATE).is_none();
    let state = AlertState::from_headers(headers.as_json())?;
    let change = match (state, ack_duration(headers)) {
        (AlertState::Acked, Some(time)) => format!("acked for {}s", time.as_secs()),
        (AlertState::Acked, None) if has_changed => "acked".to_owned(),
        (AlertState::Resolved, _) if has_changed => match headers.get(header::ANSWER) {
            Some(answer) => format!("answered {answer}"),
            None => "resolved".to_owned(),
        },
        _ => return None,
    };
    Some((format!("alert/{channel}/{id}"), change))
}

/// Returns an alert's title, or else its text.
pub(super) fn summary(alert: &Alert) -> String {
    match alert.headers().get("title") {
        Some(title) => title.into_owned(),
        None => plain_text(&alert.payload().to_text(), &alert.headers()).into_owned(),
    }
}

/// Returns the start of the first line of an alert's title, or else of its text, or else its key.
pub(crate) fn headline(alert: &Alert) -> String {
    match summary(alert) {
        text if text.trim().is_empty() => first_line(&alert.key),
        text => first_line(&text),
    }
}

/// Returns a function that tells whether a name is that of a firing member of an alert's group.
pub(crate) fn membership(alert: Option<&Alert>) -> impl Fn(&str) -> bool + use<> {
    let group = Group::decode(alert.map_or("", |alert| &alert.members));
    move |name| group.contains(name)
}

/// Returns `true` if an alert has passed through so many hubs that it pages nobody.
pub(crate) fn is_looping(alert: &Alert) -> bool {
    job::hops(&alert.headers()) >= MAX_HOPS
}

/// Returns the approximate size in bytes of a message in which the hub repeats an alert.
pub(crate) fn message_bytes(alert: &Alert) -> usize {
    /// An allowance for the sender's name and the headers that the hub adds.
    const OVERHEAD_BYTES: usize = 128;
    alert.payload.len() + alert.headers.as_ref().map_or(0, String::len) + OVERHEAD_BYTES
}

/// Returns the words which report that `by` has acknowledged or resolved an alert.
pub(super) fn describe_change(state: AlertState, by: &str) -> String {
    if state == AlertState::Acked {
        format!("Acknowledged by {by}")
    } else {
        format!("Resolved by {by}")
    }
}

/// Returns a function that reads an alert again, before a message that repeats its text is stored.
/// It returns `None` if the alert or that text has been deleted meanwhile.
pub(crate) fn reloader(
    alert: &Alert,
) -> impl Fn(&mut dyn Sql) -> Result<Option<Alert>, Error> + use<> {
    let id = alert.id;
    let was_deleted = alert.payload == DELETED_TEXT;
    move |sql| Ok(db::get(sql, id)?.filter(|alert| was_deleted || alert.payload != DELETED_TEXT))
}

/// Returns `true` if the hub must publish an alert again, because its acknowledgment has expired or
/// its deferred news is due.
pub(crate) fn is_reopening_due(alert: &Alert, now: Timestamp) -> bool {
    let is_due = |at: Timestamp| at <= now;
    alert.state() == AlertState::Acked && alert.acked_until.is_some_and(is_due)
        || deferred_news_at(alert).is_some_and(is_due)
}

/// Returns when an alert pages again for members that have joined it too soon after others.
pub(crate) fn deferred_news_at(alert: &Alert) -> Option<Timestamp> {
    alert.has_deferred_news.then_some(alert.next_news_at)
}

fn new_alert(message: &AlertMessage<'_>, key: String, now: Timestamp) -> Alert {
    Alert {
        channel: message.channel.to_owned(),
        key,
        tenant: message.tenant,
        token: message.identify_sender().token,
        opened_by: message.author.to_owned(),
        opened_at: now,
        question: match message.question {
            Some(QuestionStep::Ask(question)) => Some(question.clone()),
            _ => None,
        },
        ..Alert::default()
    }
}

/// Returns `true` if an alert has a snooze that covers all the `members` of its encoded [`Group`].
fn is_snoozed(alert: &Alert, members: &str) -> bool {
    let Some(snooze) = &alert.snooze else {
        return false;
    };
    let firing = Group::decode(members).firing();
    firing.is_some_and(|firing| firing.is_subset(&snooze.members))
}

/// Returns `true` if the acknowledgment of a `resolved` alert is still in force, and a message with
/// these `headers` reports nothing worse.
fn is_still_snoozed(
    pager: &Pager<'_>,
    resolved: &Alert,
    message: &AlertMessage<'_>,
    headers: &Headers<'_>,
) -> bool {
    let Pager { access, now, .. } = *pager;
    let may_respond = resolved.acked_principal.as_ref().is_some_and(|author| {
        let account = author.without_credential();
        access.still_allows(&account, &[Permission::Read], &resolved.channel, now)
    });
    may_respond
        && resolved.acked_until > Some(now)
        && resolved.resolved_at > Some(now - SNOOZE_MEMORY)
        && requested_priority(headers) <= resolved.announced_priority
        && resolved.reporters.contains(&reporter(message.tenant))
}

/// Applies a message's `alert-members` header to `members`, an encoded [`Group`], and makes `item`
/// describe all that fire. Returns whether the problem exists, and whether a member is new.
fn update_group(
    members: &mut String,
    message: &AlertMessage<'_>,
    item: &mut ItemBuf<'_>,
    now: Timestamp,
) -> (bool, bool) {
    let header = item.headers.remove(header::MEMBERS);
    let Some(report) = header.and_then(|text| group::parse_report(&text, message.state)) else {
        return (message.state == AlertState::Open, false);
    };
    let content = (message.state == AlertState::Open).then(|| Content {
        priority: requested_priority(&item.headers),
        title: item.headers.get("title").unwrap_or_default().into(),
        tags: item.headers.get("tags").unwrap_or_default().into(),
        click: item.headers.get("click").unwrap_or_default().into(),
        actions: item.headers.get("actions").unwrap_or_default().into(),
        attachment: item.headers.get("attachment").unwrap_or_default().into(),
        text: message.item.payload.to_text().into(),
    });
    let mut group = Group::decode(members);
    let change = group.apply(report, &reporter(message.tenant), content, now);
    *members = group.encode();

    if !change.is_described
        && let Some(content) = group.content()
    {
        item.payload = Payload::Text(&content.text).to_buf();
        item.headers.set(header::COMBINED, "true");
        item.headers.set("priority", &content.priority.to_string());
        for (name, value) in [
            ("title", content.title),
            ("tags", content.tags),
            ("click", content.click),
            ("actions", content.actions),
            ("attachment", content.attachment),
        ] {
            item.headers.remove(name);
            if !value.is_empty() {
                item.headers.append(name, &value);
            }
        }
    }
    (group.is_firing(), change.has_news)
}

/// Makes a message say which alert it is about, what state that is in, and who has caused it. In
/// clients, the message replaces the earlier ones of its alert.
fn show_state(item: &mut ItemBuf<'_>, alert: Option<&Alert>, message: &AlertMessage<'_>) {
    let state = alert.map_or(message.state, Alert::state);
    let headers = &mut item.headers;
    headers.set(header::STATE, state.as_str());
    if let Some(alert) = alert {
        if let Some(title) = alert.headers().remove("title")
            && headers.get("title").is_none()
        {
            headers.set("title", &title);
        }
        headers.set(header::ID, &alert.id.to_string());
        headers.set(header::COUNT, &alert.open_count.to_string());
    }
    let asked = alert.and_then(|alert| alert.question.as_ref());
    if let Some(question) = asked {
        headers.set(header::CHOICES, &question.info.choices.join(","));
        if let Some(answer) = &question.info.answer {
            headers.set(header::ANSWER, answer);
        }
    }
    // The hub's own messages, such as `backup is up`, need no explanation.
    if state == AlertState::Open || message.tenant.is_none() && asked.is_none() {
        return;
    }

    let by = alert.and_then(|alert| alert.resolved_by.as_deref().or(alert.acked_by.as_deref()));
    let change = alert.and_then(question::describe_end);
    let change = change.unwrap_or_else(|| describe_change(state, by.unwrap_or(message.author)));
    let problem = alert.map(|it| it.payload().to_text()).unwrap_or_default();
    let text = item.payload.get().to_text();
    let placeholder = message.state.default_text(&key_of(message.item));
    let has_no_text = text.trim().is_empty() || placeholder.as_deref() == Some(&*text);
    if has_no_text && alert.is_some() {
        item.payload = Payload::Text(&format!("{change}: {problem}")).to_buf();
        headers.set(header::CHANGE, &change);
    } else if headers.get(header::CHANGE).is_none() {
        headers.set(header::CHANGE, &change);
        let line = cut(problem.lines().next().unwrap_or(""), MAX_HEADLINE_BYTES);
        let title = match headers.get("title") {
            Some(title) => format!("{change}: {title}"),
            None if text.contains(line) => change,
            None => format!("{change}: {line}"),
        };
        headers.set("title", &title);
    }
    if alert.is_some_and(|alert| is_combined(alert.headers.as_deref()))
        && item.payload.get().to_text().ends_with(&*problem)
    {
        headers.set(header::COMBINED, "true");
    }
}

/// Returns the priority that a message with these headers gives its alert.
pub(crate) fn requested_priority(headers: &Headers<'_>) -> u8 {
    job::stated_priority(headers).unwrap_or(DEFAULT_ALERT_PRIORITY)
}

/// Opens, reopens or updates an alert. Returns `true` if it pages.
fn open(
    pager: &mut Pager<'_>,
    alert: &mut Alert,
    message: &AlertMessage<'_>,
    item: &mut ItemBuf<'_>,
    has_new_member: bool,
) -> Result<bool, Error> {
    let now = pager.now;
    let headers = &mut item.headers;
    let payload = item.payload.get();
    let is_new = alert.open_count == 0;
    let is_acked = alert.state() == AlertState::Acked;
    let is_due = is_reopening_due(alert, now);
    // Neither the resolution of some members nor a timer's message is another report of the problem.
    let is_report = message.state == AlertState::Open && (!is_due || message.tenant.is_some());
    alert.open_count += u64::from(is_report);

    // Nobody may suppress a page by opening its alert in advance, and then acknowledging it or
    // giving it a hop count that stops it here or at a later hub.
    let has_new_reporter = is_report && add_reporter(alert, message.tenant);
    let hops = job::hops(headers);
    let stored_hops = job::hops(&alert.headers());
    let has_fewer_hops = hops < stored_hops;

    let priority = requested_priority(headers);
    let previous_priority = alert.priority;
    let is_other_problem = has_new_reporter && !is_new && alert.payload != stored_text(payload);
    // Neither another reporter nor a copy that returns through a routing loop may stop an escalation.
    let is_copy = !is_new && !is_other_problem && hops > stored_hops;
    if priority > previous_priority || !is_copy && alert.reporters.len() == 1 {
        alert.priority = priority;
    }
    headers.set("priority", &alert.priority.to_string());
    if is_other_problem && hops > stored_hops {
        // A higher count could stop the alert's later pages.
        headers.set(header::HOPS, &stored_hops.to_string());
    }
    if !is_copy {
        store_content(alert, payload, headers);
        message.sender.clone_into(&mut alert.sender);
    }

    alert.has_deferred_news |= has_new_member && !is_new;
    // A longer wait means that the clock was set back.
    let is_too_soon = (1..=MAX_NEWS_INTERVAL_MS).contains(&alert.next_news_at.ms_since(now));
    let is_news = is_due
        || alert.priority > alert.announced_priority
        || has_new_member && (is_acked || !is_too_soon)
        || has_new_reporter && is_acked
        || is_other_problem
        || has_fewer_hops;
    // A new occurrence is acknowledged only if it has inherited a snooze.
    let pages = if is_new { !is_acked } else { is_news };
    let is_awakening = pages && !is_new && is_awakening(pager, alert);
    if pages {
        alert.message_id = message.id.to_string();
        alert.announced_priority = alert.priority;
        if std::mem::take(&mut alert.has_deferred_news) {
            let age_ms = now.ms_since(alert.opened_at);
            alert.next_news_at =
                now.add_ms(age_ms.clamp(MIN_NEWS_INTERVAL_MS, MAX_NEWS_INTERVAL_MS));
        }
    }

    if pages && !is_new {
        let is_escalated = alert.acked_until.is_some() && alert.acked_until == alert.escalated_at;
        (alert.acked_by, alert.acked_at, alert.acked_until) = (None, None, None);
        alert.snooze = None;
        pager.start_round(alert)?;
        if is_acked {
            // A timer's message has the name of the alert's sender.
            let author = match &alert.escalated_by {
                Some(author) if is_escalated => author,
                _ if is_due => HUB_SENDER,
                _ => message.author,
            };
            pager.record(alert, AlertEventKind::Reopened, author)?;
        }
        // In the other cases the escalation clock keeps running: the steps that have started page
        // again, and the later ones keep their times.
        if is_acked && !is_escalated || is_awakening {
            clock::reset(alert);
        }
    }
    if is_new {
        db::create(pager.sql, alert)?;
        pager.record(alert, AlertEventKind::Opened, message.author)?;
        if let Some(author) = &alert.acked_by {
            pager.record(alert, AlertEventKind::StillSnoozed, author)?;
        }
    } else {
        db::update(pager.sql, alert)?;
    }

    if pages || alert.priority != previous_priority || has_new_member {
        pager.advance(alert)?;
    }
    if is_new && alert.policy_digest.is_none() {
        // It has not been counted yet, because it is silenced or snoozed.
        pager.count(alert)?;
    }
    Ok(pages)
}

/// Returns `true` if an alert's priority has risen so that its earlier pages may have woken nobody: it
/// has become urgent, or its first step now reaches further destinations.
fn is_awakening(pager: &Pager<'_>, alert: &Alert) -> bool {
    let coverage = Coverage::new(pager.table, pager.access);
    let Some(policy) = pager.table.policy_of(alert, pager.now) else {
        return false;
    };
    let count = |priority| {
        let steps = coverage.steps(policy, &alert.channel, priority, pager.now);
        paged_destinations(&steps[..1]).count()
    };
    let earlier = alert.announced_priority;
    alert.priority > earlier
        && alert.priority >= URGENT_PRIORITY
        && (earlier < URGENT_PRIORITY || count(alert.priority) > count(earlier))
}

/// Acknowledges an alert. Returns `false` if it was acknowledged already; only the expiry of that
/// acknowledgment can then be changed, and the author of that change becomes the acknowledgment's
/// author.
fn acknowledge(
    pager: &mut Pager<'_>,
    alert: &mut Alert,
    message: &AlertMessage<'_>,
    headers: &Headers<'_>,
) -> Result<bool, Error> {
    if !is_changed_by_ack(alert, headers) {
        return Ok(false);
    }
    if let Some(principal) = message.principal {
        let interruption = Interruption::new(Action::Acked, message.author, ack_duration(headers));
        pager.report_outsider(alert, principal, interruption)?;
    }

    let was_open = alert.state() == AlertState::Open;
    alert.acked_by = Some(message.author.to_owned());
    alert.acked_principal = message.principal.cloned();
    alert.acked_at = Some(pager.now);
    if was_open {
        alert.announced_priority = alert.priority;
        alert.acked_until = ack_timeout_ms(pager, alert).map(|ms| pager.now.add_ms(ms));
    }
    if let Some(time) = ack_duration(headers) {
        let members = Group::decode(&alert.members).firing().unwrap_or_default();
        alert.acked_until = Some(pager.now + time);
        // It would hide the later reports of others, which its author cannot see.
        let may_read = message.principal.is_none_or(|author| {
            let access = pager.access;
            access.still_allows(author, &[Permission::Read], &alert.channel, pager.now)
        });
        alert.snooze = may_read.then_some(Snooze { members });
    }
    db::update(pager.sql, alert)?;
    pager.record(alert, AlertEventKind::Acked, message.author)?;
    report::db::set_response(pager.sql, alert)?;

    if was_open {
        pager.follow_up(alert, DeliveryReason::Acked, message.id, message.author)?;
    }
    pager.advance(alert)?;
    Ok(was_open)
}

/// Returns the acknowledgment timeout of an alert's policy. The hub's own alerts have one only if
/// their policy names their channel.
fn ack_timeout_ms(pager: &Pager<'_>, alert: &Alert) -> Option<i64> {
    let policy = pager.table.policy_of(alert, pager.now)?;
    if alert.channel == HUB_ALERTS && policy.channels.is_empty() {
        return None;
    }
    Some(policy.ack_timeout_s? as i64 * 1000)
}

/// Returns `true` if an acknowledgment with these headers changes `alert`.
pub(crate) fn is_changed_by_ack(alert: &Alert, headers: &Headers<'_>) -> bool {
    match alert.state() {
        AlertState::Open => true,
        AlertState::Acked => ack_duration(headers).is_some(),
        AlertState::Resolved => false,
    }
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
    let is_recovery = is_recovery(alert, message);
    if let Some(question) = &mut alert.question {
        if let Some(QuestionStep::Answer(choice)) = message.question {
            question.info.answer = Some(choice.clone());
        }
        pager.wakeups.hints.insert(Hint::Questions);
    } else if !is_recovery
        && alert.state() == AlertState::Open
        && let Some(principal) = message.principal
    {
        let interruption = Interruption::new(Action::Resolved, message.author, None);
        pager.report_outsider(alert, principal, interruption)?;
    }

    (alert.resolved_by, alert.resolved_at) = (Some(message.author.to_owned()), Some(pager.now));
    if alert.snooze.is_none() || !is_recovery {
        (alert.acked_until, alert.snooze) = (None, None);
    }
    alert.has_deferred_news = false;
    let mut group = Group::decode(&alert.members);
    group.end();
    alert.members = group.encode();
    db::update(pager.sql, alert)?;
    pager.record(alert, AlertEventKind::Resolved, message.author)?;
    report::db::set_response(pager.sql, alert)?;

    let shown = with_recovery_title(alert, message);
    pager.follow_up(&shown, DeliveryReason::Resolved, message.id, message.author)?;
    pager.advance(alert)?;
    let mut monitor = monitors::db::find(pager.sql, &alert.channel)?;
    if let Some(monitor) = &mut monitor {
        monitors::state::rearm(pager.sql, monitor, &alert.key, pager.now, pager.wakeups)?;
    }
    // A monitor's resolved alert counts toward the limit of the tenant that has resolved it, or else
    // of the monitor's owner.
    if let Some(tenant) = message
        .tenant
        .or(monitor.map(|monitor| monitor.definition.tenant))
        && alert.tenant.is_none()
        && alert.channel != HUB_ALERTS
    {
        db::transfer_resolved(pager.sql, alert.id, tenant)?;
        alert.tenant = Some(tenant);
    }
    if fastrand::usize(..TRIM_ODDS) == 0 {
        db::trim_resolved(pager.sql, alert.tenant, MAX_RESOLVED_ALERTS_PER_TENANT)?;
    }
    Ok(())
}

/// Returns `true` if an alert resolves by itself: the `resolution` is from the hub or from the
/// account that has opened it, or its group has no firing member left.
fn is_recovery(alert: &Alert, resolution: &AlertMessage<'_>) -> bool {
    let Some(tenant) = resolution.tenant else {
        return true;
    };
    if Headers::trusted(resolution.item.headers)
        .get(header::MEMBERS)
        .is_some()
    {
        return has_reported(alert, tenant);
    }
    // A script may have the account of the person who has looked into its alert.
    let is_opener =
        resolution.author == alert.opened_by && resolution.identify_sender().token == alert.token;
    let is_responder = !is_opener && alert.acked_by.as_deref() == Some(resolution.author);
    let is_sender = match resolution.principal.and_then(Principal::account) {
        Some(_) => alert.tenant.is_some_and(|opener| opener.id == tenant.id),
        None => has_reported(alert, tenant),
    };
    is_sender && !is_responder
}

/// Returns an alert as the notifications about its resolution show it. The titles of monitors and
/// of alert groups state a condition, as in `backup is down`, so the resolution's replaces them.
fn with_recovery_title(alert: &Alert, resolution: &AlertMessage<'_>) -> Alert {
    let mut shown = alert.clone();
    let recovery = Headers::trusted(resolution.item.headers);
    if let Some(title) = recovery.get("title")
        && (resolution.tenant.is_none() || recovery.get(header::MEMBERS).is_some())
    {
        let mut headers = alert.headers();
        headers.set("title", cut(&title, MAX_SHORT_TEXT_BYTES));
        shown.headers = headers.as_json().map(str::to_owned);
    }
    shown
}

/// Identifies who reports an alert. Trusted clients count as one reporter. So do anonymous clients,
/// which bounds an alert's list of them.
fn reporter(tenant: Option<Tenant>) -> String {
    match tenant {
        None => db::tenant_key(None),
        Some(tenant) if tenant.tier == Tier::Account => tenant.to_string(),
        Some(tenant) => Tenant { id: 0, ..tenant }.to_string(),
    }
}

/// Returns `true` if `tenant` has reported an alert.
pub(crate) fn has_reported(alert: &Alert, tenant: Tenant) -> bool {
    // An admin's restricted token has the account's id, but another tier.
    alert.tenant.is_some_and(|opener| opener.id == tenant.id)
        || alert.reporters.contains(&reporter(Some(tenant)))
}

/// Records who has reported an alert. Returns `true` for their first report.
fn add_reporter(alert: &mut Alert, tenant: Option<Tenant>) -> bool {
    let reporter = reporter(tenant);
    let is_first = !alert.reporters.contains(&reporter);
    if is_first {
        alert.reporters.push(reporter);
    }
    is_first
}

/// Returns the longest prefix of `text` that has at most `max_bytes`.
fn cut(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

fn is_stored_as_json(payload: Payload<'_>) -> bool {
    payload.kind() == PayloadKind::Json && payload.len() <= MAX_STORED_BYTES
}

/// Returns the form in which an alert and its notifications store the payload of a message.
pub(crate) fn stored_text(payload: Payload<'_>) -> String {
    let text = if is_stored_as_json(payload) {
        payload.to_str()
    } else {
        payload.to_text()
    };
    shorten(&text, MAX_STORED_BYTES).into_owned()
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
        if !is_small && ESSENTIAL_HEADERS.contains(&name) {
            stored.append(name, cut(&value, MAX_SHORT_TEXT_BYTES));
        } else if stored.byte_len() + name.len() + value.len() <= MAX_STORED_BYTES {
            stored.append(name, &value);
        }
    });
    alert.headers = stored.as_json().map(str::to_owned);
}
