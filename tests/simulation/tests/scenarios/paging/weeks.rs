//! Checks the invariant of paging over random weeks of alerts, configuration changes, faults and
//! clock jumps. Each seed is one week; set `HUBBUB_SEEDS` to run more.
//!
//! A model predicts from the commands alone who must be paged. At every calm moment, each
//! unresolved alert must be acknowledged, be paging, be held, or have been reported to the admin.

use crate::fixture::text;
use hubbub_shared::clock;
use hubbub_simulation::{DAY, DatabaseFault, HOUR, Hub, MINUTE, Receiver, SECOND, World, seeds};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Backend, Client};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const CHANNELS: [&str; 2] = ["db", "web"];
const PEOPLE: [&str; 2] = ["ann", "bob"];
/// The account that receives the hub's own alerts. Its target always works.
const ADMIN: &str = "root";
const SERVERS: [&str; 2] = ["alpha", "beta"];
/// How long the hub may take to react to a change, which includes the longest delay of a retry.
const REACTION: Duration = Duration::from_secs(150);
/// The longest interval between two pages about an open alert.
const REPEAT: Duration = Duration::from_secs(3_600 + REACTION.as_secs());
const ESCALATION: Duration = Duration::from_secs(600);

#[test]
fn every_alert_is_acknowledged_paging_held_or_reported() {
    for seed in seeds(2) {
        World::run(Backend::Sqlite, seed, |world| {
            let mut week = Week::start(world, 1 + seed as usize % SERVERS.len());
            let end = clock::now() + 7 * DAY;
            while clock::now() < end {
                week.incident();
                let gap = DAY.mul_f64(7.0 * fastrand::f64());
                week.pass(
                    gap.min(end.saturating_duration_since(clock::now()))
                        .max(2 * HOUR),
                );
            }
        });
    }
}

#[derive(Debug, Clone, Copy)]
struct Route {
    id: u64,
    is_delayed: bool,
    /// Whether it pages only from 8:00 to 22:00, unless the priority is 5.
    has_hours: bool,
    min_priority: u8,
}

#[derive(Debug, Default)]
struct Person {
    /// The id of the route to the person's target.
    contact: Option<u64>,
    is_failing: bool,
    is_denied: bool,
    /// The alerts whose last accepted notification was a page.
    paged_about: BTreeSet<String>,
    /// The alerts about which a page was attempted.
    attempted: BTreeSet<String>,
}

#[derive(Debug)]
struct Alert {
    channel: &'static str,
    priority: u8,
    is_acked: bool,
    /// When each person was last paged, since the latest news.
    paged_at: BTreeMap<&'static str, Instant>,
    /// Since when each person has had to be paged, without interruption.
    due_since: BTreeMap<&'static str, Instant>,
}

struct Week<'a> {
    world: &'a World,
    hubs: Vec<Hub>,
    people: BTreeMap<&'static str, Person>,
    routes: BTreeMap<(&'static str, &'static str), Route>,
    /// The unresolved alerts, by key.
    alerts: BTreeMap<String, Alert>,
    /// The end of each channel's silence, in Unix milliseconds.
    silences: BTreeMap<&'static str, i64>,
    /// The time of the latest action.
    acted_at: Instant,
    /// When the admin was last paged about each of the hub's alerts, by key.
    reported_at: BTreeMap<String, Instant>,
    /// The number of further alerts that each account's accepted pages have counted.
    counted: BTreeMap<String, u64>,
    /// The ids of the deliveries that were found to be bundled.
    bundled: BTreeSet<String>,
}

fn pick<T: Copy>(choices: &[T]) -> T {
    choices[fastrand::usize(..choices.len())]
}

/// Returns the number of other alerts that a page counts.
fn more(event: &Value) -> u64 {
    event["more"].as_u64().unwrap_or(0)
}

impl<'a> Week<'a> {
    fn start(world: &'a World, servers: usize) -> Week<'a> {
        let mut week = Week {
            world,
            hubs: Vec::from_iter(
                SERVERS[..servers]
                    .iter()
                    .map(|name| world.hub_named(name).start()),
            ),
            people: PEOPLE.map(|name| (name, Person::default())).into(),
            routes: BTreeMap::new(),
            alerts: BTreeMap::new(),
            silences: BTreeMap::new(),
            acted_at: clock::now(),
            reported_at: BTreeMap::new(),
            counted: BTreeMap::new(),
            bundled: BTreeSet::new(),
        };
        week.run(&format!("account add {ADMIN} role=admin"));
        week.run(&format!("route add person:{ADMIN} {}", Receiver.url(ADMIN)));
        for name in PEOPLE {
            week.run(&format!("account add {name} role=member"));
            week.toggle_contact(name);
            week.toggle_route(pick(&CHANNELS), name);
        }
        week
    }

    fn client(&self) -> Client {
        self.hubs[fastrand::usize(..self.hubs.len())].operator()
    }

    fn run(&mut self, command: &str) -> Value {
        log::info!("> {command}");
        self.client().call(command).json().clone()
    }

    /// Runs a burst of actions. It ends with all alerts acknowledged, so that quiet days are cheap.
    fn incident(&mut self) {
        for _ in 0..fastrand::usize(3..12) {
            self.act();
            self.acted_at = clock::now();
            self.pass(pick(&[
                SECOND / 100,
                SECOND,
                3 * MINUTE,
                3 * MINUTE,
                15 * MINUTE,
            ]));
        }
        // Failing targets are retried every minute, which is expensive to simulate.
        for (name, person) in &mut self.people {
            person.is_failing = false;
            Receiver.respond(name, Response::OK);
        }
        self.acted_at = clock::now();
        self.pass(pick(&[
            3 * MINUTE,
            3 * MINUTE,
            2 * HOUR,
            2 * HOUR,
            10 * HOUR,
        ]));

        for key in Vec::from_iter(self.alerts.keys().cloned()) {
            if !self.alerts[&key].is_acked {
                self.change(&key, pick(&["ack", "resolve", "resolve"]));
            }
        }
        self.acted_at = clock::now();
        self.pass(REACTION);
        let own = self.run("alerts $sys.alerts");
        for alert in own["alerts"].as_array().unwrap() {
            // It may have been resolved meanwhile.
            self.client()
                .call(&format!("alert ack $sys.alerts {}", text(&alert["key"])));
        }
        self.acted_at = clock::now();
    }

    fn act(&mut self) {
        let channel = pick(&CHANNELS);
        let name = pick(&PEOPLE);
        let key = format!("{channel}-{}", fastrand::u8(..2));
        match fastrand::u8(..20) {
            0..6 => self.report(channel, &key, fastrand::u8(3..=5)),
            6..8 => self.change(&key, "resolve"),
            8 => self.change(&key, "ack"),
            9 if fastrand::u8(..4) == 0 => {
                for number in 0..14 {
                    self.report(channel, &format!("{channel}-{number}"), 4);
                }
            }
            9..12 => self.toggle_route(channel, name),
            12 => self.toggle_contact(name),
            13 => {
                let person = self.people.get_mut(name).unwrap();
                person.is_denied ^= true;
                let verb = if person.is_denied { "deny" } else { "allow" };
                let access = if person.is_denied { "" } else { "read-write" };
                self.run(&format!("{verb} {name} > {access}"));
            }
            14..16 => {
                let person = self.people.get_mut(name).unwrap();
                person.is_failing ^= true;
                let failures = [
                    Response::Status(404),
                    Response::Status(500),
                    Response::Hold,
                    Response::RetryAfter(30),
                ];
                let response = if person.is_failing {
                    pick(&failures)
                } else {
                    Response::OK
                };
                log::info!("{name} responds with {response:?}");
                Receiver.respond(name, response);
            }
            16 => {
                let minutes = pick(&[2, 20, 90]);
                self.run(&format!("silence {channel} {minutes}m"));
                self.silences
                    .insert(channel, clock::unix_ms() + minutes * 60_000);
            }
            _ => self.inject_fault(),
        }
    }

    /// Opens an alert, or reports it again. The priority never falls.
    fn report(&mut self, channel: &'static str, key: &str, priority: u8) {
        let previous = self.alerts.get(key).map_or(0, |alert| alert.priority);
        let priority = priority.max(previous);
        self.run(&format!(
            "alert open {channel} key={key} priority={priority} {key}"
        ));
        if priority > previous {
            let alert = Alert {
                channel,
                priority,
                is_acked: false,
                paged_at: BTreeMap::new(),
                due_since: BTreeMap::new(),
            };
            self.alerts.insert(key.to_owned(), alert);
        }
    }

    fn change(&mut self, key: &str, action: &str) {
        let Some(alert) = self.alerts.get_mut(key) else {
            return;
        };
        alert.is_acked = true;
        let channel = alert.channel;
        self.run(&format!("alert {action} {channel} {key}"));
        if action == "resolve" {
            self.alerts.remove(key);
        }
    }

    fn toggle_route(&mut self, channel: &'static str, name: &'static str) {
        if let Some(route) = self.routes.remove(&(channel, name)) {
            self.run(&format!("route delete {}", route.id));
            return;
        }
        if self.people[name].is_denied {
            return;
        }
        let mut route = Route {
            id: 0,
            is_delayed: fastrand::u8(..4) == 0,
            has_hours: fastrand::u8(..4) == 0,
            min_priority: pick(&[1, 1, 1, 4, 5]),
        };
        let reply = self.run(&format!(
            "route add {channel} person:{name} after={}s priority={} {} {}",
            if route.is_delayed {
                ESCALATION.as_secs()
            } else {
                0
            },
            route.min_priority,
            if route.has_hours {
                "hours=8-22 tz=UTC"
            } else {
                ""
            },
            pick(&["", "", "repeat=50m"]),
        ));
        route.id = reply["route"]["id"].as_u64().unwrap();
        self.routes.insert((channel, name), route);
    }

    fn toggle_contact(&mut self, name: &'static str) {
        let contact = match self.people[name].contact {
            Some(id) => {
                self.run(&format!("route delete {id}"));
                None
            }
            None => {
                let reply = self.run(&format!("route add person:{name} {}", Receiver.url(name)));
                reply["route"]["id"].as_u64()
            }
        };
        let person = self.people.get_mut(name).unwrap();
        person.contact = contact;
        person.paged_about.clear();
    }

    /// Injects a fault, and repairs it.
    fn inject_fault(&mut self) {
        let world = self.world;
        let duration = pick(&[SECOND, 12 * SECOND]);
        let fault = fastrand::u8(..6);
        log::info!("fault {fault} for {duration:?}");
        match fault {
            0 => {
                let servers = std::mem::take(&mut self.hubs).len();
                world.advance(pick(&[SECOND, MINUTE, 3 * HOUR]));
                self.hubs.extend(
                    SERVERS[..servers]
                        .iter()
                        .map(|name| world.hub_named(name).start()),
                );
            }
            1 => {
                self.hubs.pop().unwrap().stop();
                self.hubs
                    .push(world.hub_named(SERVERS[self.hubs.len()]).start());
            }
            2 => {
                self.hubs[0].freeze(duration);
                world.advance(duration);
            }
            3 => {
                let faults = [
                    DatabaseFault::Down,
                    DatabaseFault::Full,
                    DatabaseFault::LosesConfirmations,
                    DatabaseFault::LosesCommits,
                ];
                world.set_database_fault(Some(pick(&faults)));
                world.advance(duration);
                world.set_database_fault(None);
                world.advance(2 * SECOND);
            }
            4 => {
                // The hub cannot page, and must say so without its database.
                world.advance(11 * SECOND);
                self.collect_notifications();
                world.set_database_fault(Some(DatabaseFault::Down));
                world.advance(21 * SECOND);
                let notices = Receiver.take(ADMIN);
                let is_notice = |event: Value| event["headers"]["title"] == "The hub cannot page";
                assert!(notices.iter().any(|request| is_notice(request.json())));
                world.set_database_fault(None);
                world.advance(2 * SECOND);
            }
            _ => {
                world.advance(3 * SECOND);
                let jump_s = pick(&[-86_400, -3_600, -90, 90, 3_600, 86_400]);
                // How a jump affects a silence in force is beyond the model.
                for channel in CHANNELS {
                    if self.is_silenced(channel) {
                        self.client().call(&format!("silence {channel} off"));
                    }
                }
                self.silences.clear();
                world.jump_clock(jump_s);
                world.advance(6 * SECOND);
            }
        }
        for alert in self.alerts.values_mut() {
            alert.due_since.clear();
        }
    }

    /// Lets time pass, and checks the invariant unless the hub may still be reacting to an action.
    fn pass(&mut self, duration: Duration) {
        let end = clock::now() + duration;
        self.update_dues();
        while let Some(left) = end
            .checked_duration_since(clock::now())
            .filter(|left| !left.is_zero())
        {
            // Periodic checks run once per step, so the first steps after an action are short.
            let step = if clock::since(self.acted_at) < REACTION {
                REACTION / 3
            } else if self.alerts.values().all(|alert| alert.is_acked) {
                left
            } else {
                HOUR / 2
            };
            self.world.fast_forward_roughly(step.min(left));
            self.collect_notifications();
            for person in self
                .people
                .values_mut()
                .filter(|person| person.is_denied || person.contact.is_none())
            {
                person.paged_about.clear();
            }
            self.update_dues();
            if clock::since(self.acted_at) >= REACTION {
                self.check();
            }
        }
    }

    fn collect_notifications(&mut self) {
        let now = clock::now();
        for request in Receiver.take(ADMIN) {
            let event = request.json();
            let Some(key) = event["alert"]["key"].as_str() else {
                continue;
            };
            if event["type"] == "alert.resolved" {
                self.reported_at.remove(key);
            } else {
                self.reported_at.insert(key.to_owned(), now);
                *self.counted.entry(ADMIN.to_owned()).or_default() += more(&event);
            }
        }

        for (name, person) in &mut self.people {
            for request in Receiver.take(name) {
                let event = request.json();
                let key = text(&event["alert"]["key"]);
                let is_accepted = request.response == Response::OK;
                if event["type"] == "alert.resolved" {
                    assert!(person.attempted.contains(&key), "{name} got only {event}");
                    if is_accepted {
                        person.paged_about.remove(&key);
                    }
                    continue;
                }

                person.attempted.insert(key.clone());
                if is_accepted {
                    *self.counted.entry((*name).to_owned()).or_default() += more(&event);
                    if let Some(alert) = self.alerts.get_mut(&key) {
                        alert.paged_at.insert(name, now);
                    }
                    person.paged_about.insert(key);
                }
            }
        }
        if self.counted.values().any(|count| *count > 0) {
            self.collect_bundled_pages();
        }
    }

    /// Finds out which alerts the bundles have counted. The hub records that after each response.
    fn collect_bundled_pages(&mut self) {
        let now = clock::now();
        let select = "SELECT alert_delivery.id || ' ' || person || ' ' ||
                CASE WHEN alert.round = alert_delivery.round AND resolved_ms IS NULL
                    THEN key ELSE 'obsolete' END
            FROM alert JOIN alert_delivery ON alert = alert.id WHERE state = 'bundled'";
        for row in self.world.sql(select) {
            let [id, name, key] = Vec::from_iter(row.split(' '))[..] else {
                panic!("{row}");
            };
            if !self.bundled.insert(id.to_owned()) {
                continue;
            }
            let count = self.counted.entry(name.to_owned()).or_default();
            *count = count.checked_sub(1).expect("no page has counted it");
            if name == ADMIN {
                self.reported_at.insert(key.to_owned(), now);
            } else if let Some(alert) = self.alerts.get_mut(key) {
                let name = PEOPLE.into_iter().find(|person| *person == name);
                alert.paged_at.insert(name.unwrap(), now);
            }
        }
    }

    /// Returns the routes that lead from a channel to somebody who may read it.
    fn usable_routes(&self, channel: &str) -> Vec<(&'static str, Route)> {
        let routes = self.routes.iter().filter(|((source, name), _)| {
            let person = &self.people[name];
            *source == channel && person.contact.is_some() && !person.is_denied
        });
        routes.map(|((_, name), route)| (*name, *route)).collect()
    }

    fn is_silenced(&self, channel: &str) -> bool {
        self.silences
            .get(channel)
            .is_some_and(|until_ms| clock::unix_ms() < *until_ms)
    }

    fn update_dues(&mut self) {
        let is_night = !(8..22).contains(&(clock::unix_ms() / 3_600_000 % 24));
        for key in Vec::from_iter(self.alerts.keys().cloned()) {
            let alert = &self.alerts[&key];
            let mut due = self.usable_routes(alert.channel);
            due.retain(|(_, route)| {
                let is_quiet = route.has_hours && is_night && alert.priority < 5;
                alert.priority >= route.min_priority
                    && !is_quiet
                    && !alert.is_acked
                    && !self.is_silenced(alert.channel)
            });

            let due_since = &mut self.alerts.get_mut(&key).unwrap().due_since;
            due_since.retain(|name, _| due.iter().any(|(other, _)| other == name));
            for (name, route) in due {
                let delay = ESCALATION * u32::from(route.is_delayed);
                due_since.entry(name).or_insert(clock::now() + delay);
            }
        }
    }

    fn check(&mut self) {
        let listed = self.run("alerts")["alerts"].as_array().unwrap().clone();
        let find = |key: &str| listed.iter().find(|alert| alert["key"] == key);
        let assert_reported = |key: &str, subject: &str| {
            let report = find(key).unwrap_or_else(|| panic!("no report about {subject}"));
            assert!(
                text(&report["text"]).contains(subject),
                "{subject}: {report}"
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
            let routes = self.usable_routes(alert.channel);
            let has_route = routes
                .iter()
                .any(|(_, route)| alert.priority >= route.min_priority);
            let expected = if alert.is_acked {
                json!([null])
            } else if self.is_silenced(alert.channel) {
                json!(["silenced"])
            } else if has_route
                && alert.priority < 5
                && routes.iter().any(|(_, route)| route.has_hours)
            {
                json!(["active", "quiet-hours"])
            } else if has_route {
                json!(["active"])
            } else if !routes.is_empty() && alert.priority < 4 {
                json!(["below-priority"])
            } else {
                json!(["nobody"])
            };
            let ended_ms = clock::unix_ms() - self.silences.get(alert.channel).unwrap_or(&0);
            let is_expected = expected.as_array().unwrap().contains(&actual["paging"]);
            assert!(
                is_expected || ended_ms.abs() < 3_000,
                "not {expected}: {actual}"
            );
            if actual["paging"] == "quiet-hours" {
                assert!(
                    text(&actual["next_page_at"]).contains("T08:00:00"),
                    "{actual}"
                );
            }
            // The report follows the end of a silence with the next periodic check.
            if actual["paging"] == "nobody" && ended_ms > REACTION.as_millis() as i64 {
                assert_reported("unpaged-alerts", alert.channel);
            }

            for (name, since) in &alert.due_since {
                let person = &self.people[name];
                // A lower priority is retried less often.
                let patience = if alert.priority < 4 { REPEAT } else { REACTION };
                let paged_at = alert.paged_at.get(name);
                let is_overdue = match paged_at {
                    Some(at) => clock::since(*at) >= REPEAT && clock::since(*since) >= REPEAT,
                    None => clock::since(*since) >= patience,
                };
                if is_overdue && person.is_failing {
                    assert_reported(
                        "failing-routes",
                        &format!("route {} ", person.contact.unwrap()),
                    );
                } else if clock::since(self.acted_at) >= patience {
                    assert!(!is_overdue, "{name} is not paged: {actual}");
                }
            }
        }

        if clock::since(self.acted_at) >= REPEAT {
            for (name, person) in &self.people {
                let stale = person
                    .paged_about
                    .iter()
                    .find(|key| !self.alerts.contains_key(*key));
                assert_eq!(stale, None, "{name} has not learned of the resolution");
            }
        }
    }
}
