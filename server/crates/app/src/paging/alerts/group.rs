//! The members of an alert group, such as the hosts whose disk is full. Performs no I/O.
//!
//! Each *sender* reports all of its own firing members, and cannot change those of another. Reports
//! come from the same sender if they give the same name for it, or if they share a member with the
//! same start time, as the replicas of one Alertmanager do.
//!
//! A start time may be in the future: Alertmanager fires such an alert at once, and passes the time on
//! (prometheus/alertmanager#4360). It then identifies the firing, but does not date it.

use super::transition::{DELETED_TEXT, MAX_STORED_BYTES};
use hubbub_auth::digest;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::{AlertState, GroupReport, Members};
use hubbub_shared::message::notification::shorten;
use hubbub_shared::protocol::limits::{MAX_ALERT_MEMBERS, MAX_ALERT_SENDERS};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How long after a resolution another replica's report of the same member counts as late.
const LATE_REPORT_MS: i64 = 5 * 60_000;
/// How long a sender's members fire without a report. Alertmanager and Grafana repeat a
/// notification after five days at the latest.
const SENDER_TTL_MS: i64 = 7 * 86_400_000;
/// By how much two clocks that are both right may differ, including the rounding of times.
const CLOCK_TOLERANCE_MS: i64 = 3_000;
/// The number of names that are remembered for one sender.
const MAX_REPLICAS: usize = 8;
/// The number of a sender's tags that are compared with those of the others, which bounds the time.
const MAX_TAGS: usize = 100;
/// The length of the hash that is stored for the name of a member or a replica.
const HASH_DIGITS: usize = 16;
/// Follows the text of a sender that has resolved every member that it has named.
const TRUNCATION_NOTE: &str = "\n\nThese alerts are resolved, but the sender has left out others, \
    which may still be firing. If they are not, resolve this alert by hand.";

/// The senders of an alert. The one that has reported last comes first.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Group(Vec<Sender>);

/// The text and the headers with which a report describes its members.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Content {
    pub priority: u8,
    pub title: String,
    pub tags: String,
    pub click: String,
    pub actions: String,
    pub attachment: String,
    pub text: String,
}

/// The effect of a report on a group.
#[derive(Default)]
pub(super) struct Change {
    /// Whether a member has joined, or has started to fire anew.
    pub has_news: bool,
    /// Whether the report's own content describes exactly the members that fire.
    pub is_described: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct Sender {
    /// The account that reports, so that no other can pose as a replica. Plain lists have none.
    reporter: String,
    /// The one that has reported last comes first.
    replicas: Vec<String>,
    #[serde(rename = "reported_ms")]
    reported_at: Timestamp,
    content: Content,
    firing: Members,
    /// The number of members that may fire besides those in `firing`.
    omitted: u64,
    /// The members that have disappeared from the reports without a resolution.
    silenced: Members,
    /// The members that were resolved recently, most recently by `resolved_by` at `resolved_at`.
    resolved: Members,
    /// Those of them that were resolved before their start, with that start, which their resolution
    /// does not name.
    #[serde(default, skip_serializing_if = "Members::is_empty")]
    ended_early: Members,
    resolved_by: String,
    #[serde(rename = "resolved_ms")]
    resolved_at: Timestamp,
}

/// Parses the `alert-members` header of a message that requests `state`. Returns `None` if it says
/// nothing about members.
pub(super) fn parse_report(header: &str, state: AlertState) -> Option<GroupReport> {
    if state == AlertState::Acked || header.trim().is_empty() {
        return None;
    }
    let mut report = serde_json::from_str(header).unwrap_or_else(|_| {
        let mut names = header
            .split(',')
            .map(|name| (name.trim().to_owned(), Timestamp::EPOCH));
        let members = names.by_ref().take(MAX_ALERT_MEMBERS).collect();
        let mut report = GroupReport::default();
        if state == AlertState::Open {
            report.firing = members;
            report.omitted = names.count() as u32;
        } else {
            report.resolved = members;
        }
        report
    });

    if state == AlertState::Resolved {
        report.firing.clear();
    }
    if !report.sender.is_empty() {
        report.sender = to_hash(&report.sender);
    }
    let excess = report.firing.len().saturating_sub(MAX_ALERT_MEMBERS);
    report.omitted = report.omitted.saturating_add(excess as u32);
    for members in [&mut report.firing, &mut report.resolved] {
        let kept = members.iter().take(MAX_ALERT_MEMBERS);
        *members = kept.map(|(id, start)| (to_hash(id), *start)).collect();
    }
    Some(report)
}

impl Group {
    /// Decodes the result of [`Group::encode`].
    pub(super) fn decode(json: &str) -> Group {
        serde_json::from_str(json).unwrap_or_default()
    }

    pub(super) fn encode(&self) -> String {
        serde_json::to_string(self).expect("plain fields serialize to JSON")
    }

    pub(super) fn is_firing(&self) -> bool {
        self.0.iter().any(Sender::is_firing)
    }

    /// Returns `true` if a member with this name is firing.
    pub(super) fn contains(&self, name: &str) -> bool {
        let id = to_hash(name);
        self.0.iter().any(|sender| sender.firing.contains_key(&id))
    }

    /// Returns the hashed names of the firing members, or `None` if a sender has omitted some.
    pub(super) fn firing(&self) -> Option<BTreeSet<String>> {
        let names = self.0.iter().flat_map(|sender| sender.firing.keys());
        let is_complete = self.0.iter().all(|sender| sender.omitted == 0);
        is_complete.then(|| names.cloned().collect())
    }

    /// Applies a result of [`parse_report`], which the account `reporter` has sent. A resolution has
    /// no `content`.
    pub(super) fn apply(
        &mut self,
        report: GroupReport,
        reporter: &str,
        content: Option<Content>,
        now: Timestamp,
    ) -> Change {
        for sender in &mut self.0 {
            if now.ms_since(sender.resolved_at) > LATE_REPORT_MS {
                sender.resolved.clear();
                sender.ended_early.clear();
            }
        }

        let is_list = report.sender.is_empty();
        let reporter = if is_list { "" } else { reporter };
        let is_author = |known: &mut Sender| known.reporter == reporter && known.matches(&report);
        let authors = self.0.extract_if(.., is_author);
        let mut sender = authors.reduce(Sender::merge).unwrap_or_default();
        reporter.clone_into(&mut sender.reporter);

        let mut change = Change::default();
        if is_list && report.firing.is_empty() {
            let names = &report.resolved;
            sender.firing.retain(|id, _| !names.contains_key(id));
        } else {
            change = sender.apply(&report, content, now);
        }
        sender.reported_at = now;
        sender.replicas.retain(|name| *name != report.sender);
        sender.replicas.insert(0, report.sender);

        self.0.retain(|other| {
            now.ms_since(other.reported_at) < SENDER_TTL_MS
                && (other.is_firing() || !other.resolved.is_empty())
        });
        change.is_described &= !self.is_firing();
        self.0.insert(0, sender);
        self.0.truncate(MAX_ALERT_SENDERS);
        let shares = self.0.len();
        for sender in &mut self.0 {
            sender.trim(shares);
        }
        change
    }

    /// Describes the firing members of all senders. A tag that not all of them have follows the text
    /// of its sender. Returns `None` if there are no members.
    pub(super) fn content(&self) -> Option<Content> {
        let firing: Vec<_> = self.0.iter().filter(|sender| sender.is_firing()).collect();
        let contents = firing.iter().map(|sender| {
            let mut content = sender.content.clone();
            let (shared, own): (Vec<_>, Vec<_>) = sender
                .tags()
                .partition(|tag| firing.iter().all(|other| other.tags().any(|it| it == *tag)));
            content.tags = shared.join(",");
            if !own.is_empty() {
                content.text.extend(["\n", &own.join(", ")]);
            }
            if sender.firing.is_empty() {
                content.text += TRUNCATION_NOTE;
            }
            content
        });
        contents.reduce(|mut all, other| {
            all.priority = all.priority.max(other.priority);
            all.text.extend(["\n\n", &other.text]);
            all
        })
    }

    /// Removes the senders' titles, tags, links and texts, but keeps their members.
    pub(super) fn erase_text(&mut self) {
        for Sender { content, .. } in &mut self.0 {
            *content = Content {
                priority: content.priority,
                text: DELETED_TEXT.to_owned(),
                ..Content::default()
            };
        }
    }

    /// Forgets all but the recent resolutions, which the alert's next occurrence inherits.
    pub(super) fn end(&mut self) {
        self.0.retain(|sender| !sender.resolved.is_empty());
        for sender in &mut self.0 {
            sender.firing.clear();
            sender.omitted = 0;
            sender.trim(1);
        }
    }
}

impl Sender {
    fn is_firing(&self) -> bool {
        !self.firing.is_empty() || self.omitted > 0
    }

    fn tags(&self) -> impl Iterator<Item = &str> {
        self.content.tags.split_terminator(',').take(MAX_TAGS)
    }

    fn matches(&self, report: &GroupReport) -> bool {
        let is_known = |(id, start)| {
            let known = [
                &self.firing,
                &self.silenced,
                &self.resolved,
                &self.ended_early,
            ];
            known.iter().any(|members| members.get(id) == Some(start))
        };
        // The early end of a member with a future start has neither that start nor another.
        let ends_early = |(id, start): (&String, &Timestamp)| {
            let known = self.firing.get(id);
            *start == report.ended_at
                && known.is_some_and(|known| is_future(*known, self.reported_at))
        };
        self.replicas.contains(&report.sender)
            || report.resolved.iter().any(ends_early)
            || report.firing.iter().chain(&report.resolved).any(is_known)
    }

    /// Combines two senders that have turned out to be replicas.
    fn merge(mut self, older: Sender) -> Sender {
        self.replicas.extend(older.replicas);
        for (id, start) in older.firing {
            self.firing.entry(id).or_insert(start);
        }
        self.omitted = self.omitted.max(older.omitted);
        self
    }

    /// Replaces the firing members, unless the report is older than one that has been applied.
    fn apply(&mut self, report: &GroupReport, content: Option<Content>, now: Timestamp) -> Change {
        let later_start = |id: &String, start: Timestamp| {
            let current = self.firing.get(id).copied();
            current.filter(|current| start != Timestamp::EPOCH && *current > start)
        };
        let mut firing = Members::new();
        for (id, &start) in &report.firing {
            // A resolved member that another replica reports as firing is a late report. From the
            // replica that resolved it, it has fired again, because one replica's reports arrive in
            // order.
            let is_superseded = |resolved: &Timestamp| {
                *resolved == start || *resolved > start && !is_future(*resolved, now)
            };
            let is_late = start != Timestamp::EPOCH
                && self.resolved_by != report.sender
                && (self.resolved.get(id).is_some_and(is_superseded)
                    || self.ended_early.get(id) == Some(&start));
            if !is_late {
                firing.insert(id.clone(), later_start(id, start).unwrap_or(start));
            }
        }
        let mut has_resolution = false;
        for (id, &start) in &report.resolved {
            if let Some(current) = later_start(id, start)
                && self.is_late_resolution(report, id, current, now)
            {
                firing.insert(id.clone(), current);
            } else {
                has_resolution |= self.omitted > 0
                    || self.firing.contains_key(id)
                    || self.silenced.contains_key(id);
            }
        }

        // Alertmanager derives the status from the members that it lists, so a resolution says
        // nothing about the omitted ones. They keep an alert open, but do not open one.
        let may_fire = content.is_some() || self.is_firing();
        let omitted = if may_fire { report.omitted.into() } else { 0 };
        // A replica's own reports arrive in order, even if a start time moves back.
        let is_outdated = if self.replicas.first() == Some(&report.sender) {
            !firing.keys().eq(report.firing.keys())
        } else {
            firing != report.firing
        };
        let has_news = self.is_news(&firing, omitted, now);
        let is_repeated_resolution = firing.is_empty() && !report.resolved.is_empty();
        if !has_news && !has_resolution && (is_outdated || is_repeated_resolution) {
            return Change::default();
        }

        let previous = std::mem::replace(&mut self.firing, firing);
        self.omitted = omitted;
        for (id, &start) in &previous {
            if is_future(start, now) && report.resolved.contains_key(id) {
                self.ended_early.insert(id.clone(), start);
            }
        }
        self.ended_early
            .retain(|id, start| self.firing.get(id) != Some(start));
        // Without a start time, only its absence shows that a member has fired anew.
        self.silenced.extend(
            previous
                .into_iter()
                .filter(|(_, start)| *start != Timestamp::EPOCH),
        );
        self.silenced
            .retain(|id, _| !self.firing.contains_key(id) && !report.resolved.contains_key(id));
        if has_resolution {
            self.resolved.extend(report.resolved.clone());
            self.resolved_by.clone_from(&report.sender);
            self.resolved_at = now;
        }
        self.resolved
            .retain(|id, start| self.firing.get(id) != Some(start));

        let is_described = content.is_some();
        if let Some(content) = content {
            self.content = content;
        }
        Change {
            has_news,
            is_described,
        }
    }

    /// Returns `true` if `report` resolves an earlier firing of the member `id`, and not the one whose
    /// start is `current`. The start in the report must be before that.
    fn is_late_resolution(
        &self,
        report: &GroupReport,
        id: &str,
        current: Timestamp,
        now: Timestamp,
    ) -> bool {
        let start = report.resolved[id];
        let end = report.ended_at;
        if end > current {
            return false;
        }

        let is_in_order = self.replicas.first() == Some(&report.sender);
        let is_repeated = self.resolved.get(id) == Some(&start);
        if is_repeated && (!is_in_order || self.resolved_by == report.sender) {
            return true;
        }

        // If a client ends an alert without naming its start, Alertmanager makes the end the start
        // (`postAlertsHandler` in its `api/v2/api.go`).
        let has_unknown_start = start == end;
        let has_ended_early = is_future(current, self.reported_at)
            && !is_future(self.reported_at, end)
            && !is_future(end, now);
        !(has_unknown_start && is_in_order || has_ended_early)
    }

    /// Returns `true` if a report has a new member. Of an oversized group, only the size and the
    /// members that have started last are known.
    fn is_news(&self, firing: &Members, omitted: u64, now: Timestamp) -> bool {
        let oldest = self.firing.iter().map(|(id, start)| (start, id)).min();
        let is_new = |(id, start): (&String, &Timestamp)| {
            // A client that renews its alert moves a future start along.
            let is_same_firing = |known: &Timestamp| known == start || is_future(*start, now);
            !self.firing.get(id).is_some_and(is_same_firing)
                && self.silenced.get(id) != Some(start)
                && (self.omitted == 0 || Some((start, id)) > oldest)
        };
        let has_grown = firing.len() as u64 + omitted > self.firing.len() as u64 + self.omitted;
        firing.iter().any(is_new) || has_grown && self.omitted + omitted > 0
    }

    /// Shrinks the sender to one of `shares` equal parts of the group's limits.
    fn trim(&mut self, shares: usize) {
        if !self.is_firing() {
            self.silenced.clear();
            self.content = Content::default();
        }
        self.replicas.truncate(MAX_REPLICAS);

        let mut room = MAX_ALERT_MEMBERS / shares;
        self.omitted += self.firing.len().saturating_sub(room) as u64;
        for members in [
            &mut self.firing,
            &mut self.resolved,
            &mut self.silenced,
            &mut self.ended_early,
        ] {
            let all = std::mem::take(members).into_iter();
            let mut by_start: Vec<_> = all.map(|(id, start)| (start, id)).collect();
            by_start.sort_unstable();
            let newest = by_start.into_iter().rev().take(room);
            members.extend(newest.map(|(start, id)| (id, start)));
            room -= members.len();
        }

        let max_bytes = MAX_STORED_BYTES / shares;
        let content = &mut self.content;
        for text in [&mut content.title, &mut content.tags, &mut content.text] {
            *text = shorten(text, max_bytes).into_owned();
        }
        for link in [
            &mut content.click,
            &mut content.actions,
            &mut content.attachment,
        ] {
            if link.len() > max_bytes {
                link.clear();
            }
        }
    }
}

/// Returns `true` if `time` is after `now`, by more than the difference between two clocks.
fn is_future(time: Timestamp, now: Timestamp) -> bool {
    time.ms_since(now) > CLOCK_TOLERANCE_MS
}

/// Returns the form in which a name is stored, which outlasts the deletion of its message. A hash
/// stays as it is, because a truncated report has chosen its members by their order.
fn to_hash(name: &str) -> String {
    if name.len() == HASH_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        name.to_owned()
    } else {
        digest(&[name])[..HASH_DIGITS].to_owned()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn at(ms: i64) -> Timestamp {
        Timestamp::from_unix_ms(ms)
    }

    /// Applies a report such as `a: x1 -y2`, in which the sender `a` says that `x` has been firing
    /// since 1, and that `y`, which started at 2, is resolved. `+N` gives the omitted members.
    fn send(group: &mut Group, line: &str, now: Timestamp) -> bool {
        let (sender, words) = line.split_once(": ").unwrap();
        let mut report = GroupReport {
            sender: sender.to_owned(),
            ..GroupReport::default()
        };
        for word in words.split(' ') {
            let member = |word: &str| (word[..1].to_owned(), at(word[1..].parse().unwrap()));
            match word.split_at(1) {
                ("+", count) => report.omitted = count.parse().unwrap(),
                ("-", word) => report.resolved.extend([member(word)]),
                _ => report.firing.extend([member(word)]),
            }
        }
        let (state, content) = if report.firing.is_empty() {
            (AlertState::Resolved, None)
        } else {
            let text = line.to_owned();
            (
                AlertState::Open,
                Some(Content {
                    text,
                    ..Content::default()
                }),
            )
        };
        let report = parse_report(&serde_json::to_string(&report).unwrap(), state).unwrap();
        let has_news = group.apply(report, "ann", content, now).has_news;
        *group = Group::decode(&group.encode());
        has_news
    }

    /// Checks what each report amounts to: `news`, `quiet`, or `over` if nothing fires afterwards.
    #[track_caller]
    fn check(history: &[(&str, &str)]) {
        let mut group = Group::default();
        for (step, (line, expected)) in history.iter().enumerate() {
            let result = match (send(&mut group, line, Timestamp::EPOCH), group.is_firing()) {
                (_, false) => "over",
                (true, _) => "news",
                (false, _) => "quiet",
            };
            assert_eq!(result, *expected, "step {step}: {line}");
        }
    }

    #[test]
    fn new_member_and_later_start_are_news() {
        check(&[
            ("a: x1", "news"),
            ("a: x1", "quiet"),
            ("a: x1 y2", "news"),
            ("a: -x1 y2", "quiet"),
            ("a: y3", "news"),
            ("a: -y3", "over"),
            ("a: y3", "news"),
        ]);
    }

    #[test]
    fn installations_stay_apart_even_with_identical_labels() {
        check(&[
            ("a: x1", "news"),
            ("b: x2", "news"),
            ("a: x1", "quiet"),
            ("b: x2", "quiet"),
            ("b: -x2", "quiet"),
            ("c: -x3", "quiet"),
            ("a: -x1", "over"),
        ]);
    }

    #[test]
    fn replicas_are_one_sender_and_may_be_late() {
        check(&[
            ("a: x1", "news"),
            ("b: x1", "quiet"),
            ("a: x1 y2", "news"),
            ("b: x1", "quiet"),
            ("a: x1 y2", "quiet"),
            ("b: -x1 -y2", "over"),
            ("a: x1 y2", "over"),
            ("a: x3", "news"),
            ("b: -x1 -y2", "quiet"),
            ("b: x1", "quiet"),
            ("b: -x3", "over"),
            ("a: x0", "news"),
            ("a: -x0", "over"),
            ("b: x0", "news"),
        ]);
    }

    #[test]
    fn silenced_member_does_not_keep_the_alert_open() {
        check(&[
            ("a: x1 y2", "news"),
            ("a: y2", "quiet"),
            ("a: x5 y2", "news"),
            ("b: -y2", "over"),
            ("b: x5", "news"),
        ]);
    }

    #[test]
    fn truncated_group_is_news_when_it_grows() {
        check(&[
            ("a: x5 +2", "news"),
            ("a: x5 +2", "quiet"),
            ("a: x5 +3", "news"),
            ("a: -x5 +3", "quiet"),
            ("a: -y1 +0", "over"),
            ("a: -z1 +2", "over"),
        ]);
    }

    #[test]
    fn text_follows_the_latest_report_and_explains_a_truncation() {
        let mut group = Group::default();
        for (line, text) in [
            ("a: x5 +2", "a: x5 +2"),
            ("a: x4 +2", "a: x4 +2"),
            ("a: -x5 +2", &format!("a: x4 +2{TRUNCATION_NOTE}")),
        ] {
            send(&mut group, line, Timestamp::EPOCH);
            assert_eq!(group.content().unwrap().text, text);
        }
    }

    #[test]
    fn resolutions_and_silent_senders_are_forgotten() {
        let mut group = Group::default();
        for line in ["a: x1", "b: -x1", "c: z1"] {
            send(&mut group, line, Timestamp::EPOCH);
        }
        assert!(send(&mut group, "a: x1", at(LATE_REPORT_MS + 1)));
        send(&mut group, "a: -x1", at(SENDER_TTL_MS));
        assert!(!group.is_firing());
    }

    #[test]
    fn plain_resolution_resolves_only_the_members_that_it_names() {
        let mut group = Group::default();
        for (state, header, has_news, is_firing) in [
            (AlertState::Open, "db1,db2", true, true),
            (AlertState::Open, "db2", false, true),
            (AlertState::Open, "db2,db1", true, true),
            (AlertState::Resolved, "db1,db3", false, true),
            (AlertState::Resolved, "db2", false, false),
        ] {
            let report = parse_report(header, state).unwrap();
            let change = group.apply(report, header, None, Timestamp::EPOCH);
            assert_eq!((change.has_news, group.is_firing()), (has_news, is_firing));
        }
    }

    #[test]
    fn large_groups_are_bounded_and_their_repeats_are_not_news() {
        let mut group = Group::default();
        let mut send = |sender: i64, starts: std::ops::Range<i64>| {
            let report = GroupReport {
                sender: sender.to_string(),
                firing: starts.map(|n| (format!("{sender}x{n}"), at(n))).collect(),
                ..GroupReport::default()
            };
            let content = Content {
                text: "x".repeat(9000),
                ..Content::default()
            };
            group
                .apply(report, "ann", Some(content), Timestamp::EPOCH)
                .has_news
        };
        for is_first in [true, false] {
            assert!((0..5).all(|sender| send(sender, 1..1001) == is_first));
        }
        assert!(send(0, 2..1002), "the size is the same, but one has joined");
        assert!(group.encode().len() < 20 << 10);
    }
}
