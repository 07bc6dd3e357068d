//! Checks the invariants of paging over random weeks of alerts, configuration changes, faults and
//! clock jumps. Each seed is one week; set `HUBBUB_SEEDS` to run more.
//!
//! A [`Model`] predicts who must be paged, and nobody else may be. At every calm moment, each
//! unresolved alert must be acknowledged, be paging, be held, or have been reported to the admin
//! with its own priority. The second invariant is in [`waking`], and the third in [`teams`]. One
//! incident has [`monitors`], with the invariants in [`holds`] and [`uptime`]. At the end, the hub's
//! report must have the model's [`figures`].

mod actions;
mod figures;
mod holds;
mod model;
mod monitors;
mod teams;
mod uptime;
mod waking;

use crate::fixture::text;
use figures::{Figures, Page};
use hubbub_broker::Rfc3339;
use hubbub_shared::names::HUB_ALERTS;
use hubbub_shared::{Timestamp, clock};
use hubbub_simulation::{DAY, HOUR, Hub, MINUTE, Receiver, SECOND, World, seeds, simulate};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Backend, Client};
use model::{DAY_S, HOUR_S, MethodKey, Model, NEW_YEAR_S, Plan, SUMMER_S};
use monitors::{KEEPER, Monitor};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use waking::Escalation;

/// The account that receives the hub's own alerts. Its only contact method always works.
const ADMIN: &str = "root";
const SERVERS: [&str; 2] = ["alpha", "beta"];
/// How long the hub may take to react to a change, which includes the longest delay of a retry.
const REACTION: Duration = Duration::from_secs(150);
/// The longest interval between two pages about an open alert.
const REPEAT: Duration = Duration::from_secs(3_600 + REACTION.as_secs());

#[test]
#[ignore = "slow system test"]
fn no_alert_is_missed_and_nobody_is_woken_needlessly() {
    let mut counts = BTreeMap::<String, u64>::new();
    for seed in seeds(2) {
        World::run(Backend::Sqlite, seed, |world| {
            // In two of three weeks, the clocks change on the fourth night.
            let nights_s = [
                SUMMER_S.start,
                SUMMER_S.end,
                NEW_YEAR_S + 6 * DAY_S + HOUR_S,
            ];
            let night_s = nights_s[seed as usize % nights_s.len()];
            world.suspend(seconds(night_s - 4 * DAY_S - now_s()));
            let mut week = Week::start(world, 1 + seed as usize % SERVERS.len());

            // Incidents begin shortly before something changes by itself.
            let day_s = night_s + pick(&[-3, -2, 1, 2]) * DAY_S + fastrand::i64(0..DAY_S);
            let mut times_s = [day_s, night_s - fastrand::i64(1..HOUR_S)];
            times_s.sort_unstable();
            for at_s in times_s {
                let start_s = week.model.next_change_s(at_s) - fastrand::i64(0..HOUR_S / 2);
                week.pass(seconds(start_s - now_s()).max(2 * HOUR));
                week.incident();
            }
            week.pass(2 * HOUR);
            week.monitored_incident();
            week.end_incident();
            week.pass(seconds(night_s + 3 * DAY_S - now_s()).clamp(2 * HOUR, 7 * DAY));
            week.check_report();
            for (name, count) in week.counts {
                *counts.entry(name).or_default() += count;
            }
        });
    }
    println!("{counts:#?}");
    assert!(counts["holds"] > 0, "no alert was held");
}

simulate!(
    #[ignore = "slow system test"]
    monitors_page_for_every_cause_and_report_true_uptimes
);

/// The part of a week that has monitors.
fn monitors_page_for_every_cause_and_report_true_uptimes(world: &World) {
    let mut week = Week::start(world, pick(&[1, SERVERS.len()]));
    week.monitored_incident();
    println!("{:#?}", week.counts);
}

/// What the address of a contact method has received. It outlives the method.
#[derive(Debug, Default)]
struct Address {
    is_failing: bool,
    /// When the latest request has failed, unless it was accepted.
    failed_at: Option<Instant>,
    /// The alerts whose last accepted notification was a page.
    paged_about: BTreeSet<String>,
    /// The alerts about which a page was attempted, or that a page has counted.
    attempted: BTreeSet<String>,
    /// Until when each alert was allowed to page it.
    allowed_until: BTreeMap<String, Instant>,
    /// The number of further alerts that its accepted pages have counted.
    counted: u64,
    /// When the notices about outsiders were created (RFC 3339), by their ID.
    notices: BTreeMap<String, String>,
}

impl Address {
    /// Returns `true` if the hub may take the address to be failing.
    fn may_fail(&self) -> bool {
        self.is_failing || self.failed_at.is_some()
    }
}

#[derive(Debug)]
struct Alert {
    channel: &'static str,
    priority: u8,
    /// The priority with which it last paged or was acknowledged.
    announced_priority: u8,
    escalation: Escalation,
    is_acked: bool,
    /// The latest time at which its escalation can have started.
    round_at: Instant,
    /// `None` while it is acknowledged or silenced.
    plan: Option<Plan>,
    /// Like `plan`, with the earliest time for each page instead of the latest.
    earliest: Option<Plan>,
    /// When each method was last paged, since the latest news.
    paged_at: BTreeMap<MethodKey, Instant>,
    /// Since when each method has had to be paged, without interruption.
    due_since: BTreeMap<MethodKey, Instant>,
}

struct Week<'a> {
    world: &'a World,
    hubs: Vec<Hub>,
    model: Model,
    addresses: BTreeMap<MethodKey, Address>,
    /// Every contact method that has existed, by id.
    method_keys: BTreeMap<u64, MethodKey>,
    /// The unresolved alerts, by key.
    alerts: BTreeMap<String, Alert>,
    /// The end of each channel's silence, in Unix seconds.
    silences: BTreeMap<&'static str, i64>,
    /// The time of the latest action, hand-over or other change.
    changed_at: Instant,
    /// When the admin was last paged about each of the hub's alerts, by key.
    reported_at: BTreeMap<String, Instant>,
    /// When each of the hub's alerts last had a reason to page with some priority.
    reasons: BTreeMap<(&'static str, u8), Instant>,
    observed_at: Instant,
    has_outage_notice: bool,
    /// The ids of the deliveries that were found to be bundled.
    bundled: BTreeSet<String>,
    /// The tokens of the accounts that act for themselves.
    tokens: BTreeMap<&'static str, String>,
    figures: Figures,
    /// Empty except during [`Week::monitored_incident`].
    monitors: Vec<Monitor>,
    holds_checked_at: Instant,
    /// The ids of the monitors' alerts that have paged.
    keeper_alerts: BTreeSet<u64>,
    /// When a page has last counted further alerts of monitors.
    keeper_bundle_at: Timestamp,
    /// How often or how long each case of the monitors' invariants has occurred.
    counts: BTreeMap<String, u64>,
}

fn start_hub(world: &World, name: &str) -> Hub {
    let builder = world.hub_named(name);
    builder.args(["--base-url=https://hub.example.org"]).start()
}

fn pick<T: Copy>(choices: &[T]) -> T {
    choices[fastrand::usize(..choices.len())]
}

fn one_in(count: u8) -> bool {
    fastrand::u8(..count) == 0
}

fn now_s() -> i64 {
    clock::timestamp().unix_ms() / 1000
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(count.max(0) as u64)
}

/// Returns the path of a contact method on the receiver.
fn path((name, after_s): MethodKey) -> String {
    format!("{name}-{after_s}")
}

impl<'a> Week<'a> {
    fn start(world: &'a World, servers: usize) -> Week<'a> {
        let names = SERVERS[..servers].iter();
        let mut week = Week {
            world,
            hubs: names.map(|name| start_hub(world, name)).collect(),
            model: Model::default(),
            addresses: BTreeMap::new(),
            method_keys: BTreeMap::new(),
            alerts: BTreeMap::new(),
            silences: BTreeMap::new(),
            changed_at: clock::now(),
            reported_at: BTreeMap::new(),
            reasons: BTreeMap::new(),
            observed_at: clock::now(),
            has_outage_notice: false,
            bundled: BTreeSet::new(),
            tokens: BTreeMap::new(),
            figures: Figures::default(),
            monitors: Vec::new(),
            holds_checked_at: clock::now(),
            keeper_alerts: BTreeSet::new(),
            keeper_bundle_at: Timestamp::EPOCH,
            counts: BTreeMap::new(),
        };
        week.configure();
        week.pass(REACTION);
        week.acknowledge_reports();
        week
    }

    fn client(&self) -> Client {
        self.hubs[fastrand::usize(..self.hubs.len())].operator()
    }

    fn run(&mut self, command: &str) -> Value {
        log::info!("> {command}");
        self.client().call(command).json().clone()
    }

    /// Runs a burst of actions.
    fn incident(&mut self) {
        self.report_any();
        for _ in 0..fastrand::usize(4..14) {
            self.settle(pick(&[
                SECOND / 100,
                SECOND,
                3 * MINUTE,
                3 * MINUTE,
                15 * MINUTE,
            ]));
            self.act();
        }
        self.end_incident();
    }

    /// Repairs the targets and acknowledges all alerts, so that quiet days are cheap.
    fn end_incident(&mut self) {
        self.settle(3 * MINUTE);

        // Failing targets are retried every minute, which is expensive to simulate.
        for (key, address) in &mut self.addresses {
            address.is_failing = false;
            Receiver.respond(&path(*key), Response::OK);
        }
        self.settle(pick(&[
            3 * MINUTE,
            3 * MINUTE,
            2 * HOUR,
            2 * HOUR,
            8 * HOUR,
        ]));

        for key in Vec::from_iter(self.alerts.keys().cloned()) {
            if !self.alerts[&key].is_acked {
                self.change(&key, pick(&["ack", "resolve", "resolve"]));
            }
        }
        self.settle(REACTION);
        self.acknowledge_reports();
    }

    fn acknowledge_reports(&mut self) {
        let own = self.run("alerts $sys.alerts");
        for alert in own["alerts"].as_array().unwrap() {
            // It may have been resolved meanwhile.
            self.client()
                .call(&format!("alert ack $sys.alerts {}", text(&alert["key"])));
        }
        self.changed_at = clock::now();
    }

    /// Like [`Week::pass`], after a change.
    fn settle(&mut self, duration: Duration) {
        self.changed_at = clock::now();
        self.pass(duration);
    }

    /// Lets time pass, and checks the invariant unless the hub may still be reacting to a change.
    fn pass(&mut self, duration: Duration) {
        let end = clock::now() + duration;
        self.observe();
        while clock::now() < end {
            let left = end - clock::now();
            let is_idle = self.alerts.values().all(|alert| alert.is_acked);
            // Periodic checks run once per step, so the first steps after a change are short.
            let step = if clock::since(self.changed_at) < REACTION {
                REACTION / 3
            } else if is_idle {
                left
            } else {
                HOUR / 2
            };
            let silences = self.silences.values().filter(|end_s| **end_s > now_s());
            let change_s = silences.fold(self.model.next_change_s(now_s()), |a, b| a.min(*b));
            let until_change = if is_idle {
                Duration::MAX
            } else {
                seconds(change_s - now_s())
            };

            let step = step.min(left).min(until_change);
            if self.monitors.is_empty() {
                self.world.fast_forward_roughly(step);
            } else {
                self.pass_with_monitors(step);
            }
            if !is_idle && now_s() >= change_s {
                self.changed_at = clock::now();
            }
            self.observe();
            if clock::since(self.changed_at) >= REACTION {
                self.check();
            }
        }
    }

    /// Takes what has arrived, and plans what must arrive next.
    fn observe(&mut self) {
        // A page may belong to the time before the latest change, or after it.
        let step = clock::since(self.observed_at);
        self.observed_at = clock::now();
        self.figures.latest_s = self.figures.latest_s.max(now_s());
        self.record_unreached();
        self.update_plans(step);
        self.record_unreached();
        self.record_gaps(step);
        for report in self.collect_notifications() {
            self.assert_justified(&report, step);
        }
        self.update_plans(Duration::ZERO);
    }

    /// Checks the pages about ordinary alerts, and returns those about the hub's own.
    fn collect_notifications(&mut self) -> Vec<Value> {
        let now = clock::now();
        let mut reports = Vec::new();
        for (method, address) in &mut self.addresses {
            for request in Receiver.take(&path(*method)) {
                let event = request.json();
                let is_accepted = request.response == Response::OK;
                address.failed_at = (!is_accepted).then_some(now);
                self.has_outage_notice |= event["headers"]["title"] == "The hub cannot page";
                let sent_s = request.headers["webhook-timestamp"].parse().unwrap();
                if teams::is_notice(&event) {
                    let is_quiet = self.model.is_quiet(*method, sent_s);
                    assert!(!is_quiet, "{method:?} was woken by {event}");
                    address
                        .notices
                        .insert(text(&event["id"]), text(&event["at"]));
                }
                let Some(key) = event["alert"]["key"].as_str() else {
                    continue;
                };

                if event["type"] == "alert.resolved" {
                    assert!(
                        address.attempted.contains(key),
                        "{method:?} got only {event}"
                    );
                    self.reported_at.remove(key);
                    if is_accepted {
                        address.paged_about.remove(key);
                    }
                    continue;
                }
                address.attempted.insert(key.to_owned());
                if is_accepted {
                    address.counted += event["more"].as_u64().unwrap_or(0);
                }
                if event["channel"] == HUB_ALERTS {
                    assert_eq!(method.0, ADMIN, "{event}");
                    self.reported_at.insert(key.to_owned(), now);
                    reports.push(event);
                    continue;
                }

                let until = address.allowed_until.get(key);
                let recently = now_s() - REACTION.as_secs() as i64..now_s() + 1;
                let is_allowed = until.is_some_and(|at| clock::since(*at) < REACTION)
                    || self.model.has_brief_override(recently);
                assert!(
                    is_allowed,
                    "{method:?} must not get {event}: {:?}",
                    self.model
                );
                if is_accepted {
                    self.figures.add_page(method.0, &event, sent_s);
                    address.paged_about.insert(key.to_owned());
                    if let Some(alert) = self.alerts.get_mut(key) {
                        alert.paged_at.insert(*method, now);
                    }
                }
            }
            if self.model.people[method.0].is_denied || !self.model.methods.contains_key(method) {
                address.paged_about.clear();
            }
        }
        if self.addresses.values().any(|address| address.counted > 0) {
            self.collect_bundled_pages();
        }
        reports
    }

    /// Finds out which alerts the bundles have counted. The hub records that after each response.
    fn collect_bundled_pages(&mut self) {
        let now = clock::now();
        let select = format!("SELECT alert_delivery.id || ' ' || destination || ' ' || alert.id || ' ' ||
                alert_delivery.round || ' ' || channel || ' ' || CASE WHEN alert.round = alert_delivery.round AND resolved_ms IS NULL
                    THEN key ELSE 'obsolete' END
            FROM alert JOIN alert_delivery ON alert = alert.id
            WHERE state = 'bundled' AND person NOT IN ('fay', '{KEEPER}')");
        for row in self.world.sql(&select) {
            let columns = Vec::from_iter(row.split(' '));
            let [id, destination, alert, round, channel, key] = columns[..] else {
                panic!("{row}");
            };
            if !self.bundled.insert(id.to_owned()) {
                continue;
            }
            let method = self.method_keys[&destination.parse().unwrap()];
            let address = self.addresses.get_mut(&method).unwrap();
            address.counted = (address.counted.checked_sub(1)).expect("no page has counted it");
            address.attempted.insert(key.to_owned());
            if channel != HUB_ALERTS {
                let page = Page {
                    person: method.0,
                    alert: alert.parse().unwrap(),
                    round: round.parse().unwrap(),
                };
                self.figures.pages.entry(page).or_insert(now_s());
            }
            match self.alerts.get_mut(key) {
                Some(alert) => alert.paged_at.insert(method, now),
                None => self.reported_at.insert(key.to_owned(), now),
            };
        }
    }

    fn update_plans(&mut self, step: Duration) {
        let now = clock::now();
        for (key, alert) in &mut self.alerts {
            // A method that has had its page gives no reason to escalate, even if it fails later.
            let is_failing = |method| {
                self.addresses[&method].failed_at > Some(alert.round_at)
                    && !alert.paged_at.contains_key(&method)
            };
            let is_held = alert.is_acked || self.silences.get(alert.channel) > Some(&now_s());
            let plan = (!is_held).then(|| {
                self.model
                    .plan(alert.channel, alert.priority, now_s(), is_failing)
            });
            let policy = plan.as_ref().and_then(|plan| plan.policy);
            self.figures.occurrence(key).policies.extend(policy);
            let is_running = |it: &Plan| !it.delays_s.is_empty();
            let continues = alert
                .plan
                .as_ref()
                .zip(plan.as_ref())
                .is_some_and(|(old, new)| {
                    is_running(old) && old.policy == new.policy && old.steps == new.steps
                });
            if !continues {
                alert.round_at = now;
            }

            // A page is allowed from the time at which it is due if all methods fail that may.
            let may_fail = |method| self.addresses[&method].may_fail();
            let earliest = (!is_held).then(|| {
                self.model
                    .plan(alert.channel, alert.priority, now_s(), may_fail)
            });
            let mut allowed = alert.escalation.advance(step, alert.earliest.as_ref());
            allowed.extend(alert.escalation.advance(Duration::ZERO, earliest.as_ref()));
            alert.earliest = earliest;
            for method in allowed {
                let address = self.addresses.get_mut(&method).unwrap();
                address.allowed_until.insert(key.clone(), now);
            }

            let delays = plan.iter().flat_map(|plan| &plan.delays_s);
            let dues = delays.map(|(method, delay_s)| {
                let planned_at = alert.due_since.get(method).map_or(now, |at| now.min(*at));
                (*method, planned_at.max(alert.round_at + seconds(*delay_s)))
            });
            alert.due_since = dues.collect();
            alert.plan = plan;
        }
    }

    fn check(&mut self) {
        // A wrong shift must not go unnoticed while no alert happens to page it.
        let at_s = now_s();
        let from = Rfc3339::new(Timestamp::from_unix_ms(at_s * 1000));
        let reply = self.run(&format!("rotations ops from={from} for=1s"));
        let shift = &reply["rotations"][0]["shifts"][0];
        assert_eq!(shift["person"], self.model.on_call(at_s).0, "{shift}");

        let listed = self.run("alerts")["alerts"].as_array().unwrap().clone();
        let find = |key: &str| listed.iter().find(|alert| alert["key"] == key);
        let assert_reported = |key: &str, subject: &str, priority: u8| {
            let report = find(key).unwrap_or_else(|| panic!("no report about {subject}"));
            assert!(
                text(&report["text"]).contains(subject),
                "{subject}: {report}"
            );
            assert!(
                report["priority"].as_u64() >= Some(priority.into()),
                "not urgent enough for {subject}: {report}"
            );
            let is_recent = self
                .reported_at
                .get(key)
                .is_some_and(|at| clock::since(*at) < REPEAT);
            assert!(
                is_recent || report["state"] == "acked",
                "not paged: {report}"
            );
        };

        for (key, alert) in &self.alerts {
            let actual = find(key).unwrap_or_else(|| panic!("{key} is gone"));
            let expected = match &alert.plan {
                None if alert.is_acked => None,
                None => Some("silenced"),
                Some(plan) if !plan.delays_s.is_empty() => Some("active"),
                Some(plan) if plan.is_quiet => Some("quiet-hours"),
                Some(plan) if plan.is_below_priority && alert.priority < 4 => {
                    Some("below-priority")
                }
                Some(_) => Some("nobody"),
            };
            assert_eq!(
                actual["paging"].as_str(),
                expected,
                "{actual}: {:?}",
                self.model
            );
            if let Some(plan) = &alert.plan {
                assert_eq!(actual["policy"].as_str(), plan.policy, "{actual}");
            }
            match expected {
                Some("quiet-hours") => {
                    assert!(text(&actual["next_page_at"]).contains("T01:"), "{actual}")
                }
                Some("nobody") => assert_reported("unpaged-alerts", alert.channel, alert.priority),
                _ => {}
            }

            for (method, since) in &alert.due_since {
                let address = &self.addresses[method];
                // A lower priority is retried less often.
                let is_slow = alert.priority < 4 && address.attempted.contains(key);
                let patience = if is_slow { REPEAT } else { REACTION };
                let is_overdue = match alert.paged_at.get(method) {
                    Some(at) => clock::since(*at) >= REPEAT && clock::since(*since) >= REPEAT,
                    None => clock::since(*since) >= patience,
                };
                if is_overdue && address.is_failing {
                    let mut methods = alert.due_since.keys();
                    let is_lost = alert.paged_at.is_empty()
                        && methods.all(|it| self.addresses[it].is_failing);
                    let priority = if is_lost { alert.priority } else { 1 };
                    assert_reported("failing-targets", &format!("{}'s", method.0), priority);
                } else if clock::since(self.changed_at) >= patience {
                    assert!(
                        !is_overdue,
                        "{method:?} is not paged: {}: {:?}",
                        self.client()
                            .call(&format!("alerts {} {key}", alert.channel))
                            .json(),
                        self.model
                    );
                }
            }
        }

        if clock::since(self.changed_at) >= REPEAT {
            for (method, address) in &self.addresses {
                let stale = address
                    .paged_about
                    .iter()
                    .find(|key| !self.alerts.contains_key(*key));
                assert_eq!(stale, None, "{method:?} has not learned of the resolution");
            }
        }
    }
}
