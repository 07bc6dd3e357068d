//! The random actions of a week. Each is applied to the hub and to the model.

use super::figures::Occurrence;
use super::model::{HOUR_S, HOURS, Method, MethodKey, POLICIES, ROTATION_START, Recipient, SHOP};
use super::uptime::State;
use super::waking::Escalation;
use super::{ADMIN, Alert, SERVERS, Week, now_s, one_in, path, pick, seconds, start_hub};
use hubbub_broker::Rfc3339;
use hubbub_shared::{Timestamp, clock};
use hubbub_simulation::{DatabaseFault, HOUR, MINUTE, Receiver, SECOND};
use hubbub_tests::environment::receiver::Response;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CHANNELS: [&str; 2] = ["ops.db", "ops.web"];
const PEOPLE: [&str; 3] = ["ann", "bob", "cat"];
/// The delays of a person's contact methods, in seconds.
const METHOD_DELAYS_S: [i64; 2] = [0, 300];

fn hours_option(has_hours: bool) -> String {
    if has_hours {
        format!("hours={}-{} tz=UTC", HOURS.start, HOURS.end)
    } else {
        String::new()
    }
}

impl Week<'_> {
    /// Sets up the accounts, the rotation and the first policies.
    pub(super) fn configure(&mut self) {
        self.run(&format!("account add {ADMIN} role=admin"));
        self.model.people.entry(ADMIN).or_default().is_admin = true;
        self.toggle_method((ADMIN, 0));
        self.run(&format!(
            "policy set hub channels=$sys.alerts person:{ADMIN}"
        ));
        for name in PEOPLE {
            self.add_account(name);
            if one_in(2) {
                self.toggle_method((name, METHOD_DELAYS_S[1]));
            }
        }
        self.set_rotation();
        self.configure_shop();
        for policy in POLICIES {
            if !one_in(3) {
                self.set_policy(policy);
            }
        }
    }

    pub(super) fn act(&mut self) {
        let channel = pick(&CHANNELS);
        let name = pick(&PEOPLE);
        let method = (name, pick(&METHOD_DELAYS_S));
        let key = format!("{channel}-{}", fastrand::u8(..2));
        match fastrand::u8(..38) {
            0..5 => self.report_any(),
            5 => self.change(&key, "resolve"),
            6 => self.change(&key, "ack"),
            7 if one_in(3) => {
                for number in 0..14 {
                    self.report(channel, &format!("{channel}-{number}"), 4);
                }
            }
            7..9 => self.set_policy(pick(&POLICIES)),
            9 => {
                let (policy, ..) = pick(&POLICIES);
                self.run(&format!("policy delete {policy}"));
                self.model.policies.remove(policy);
            }
            10..12 => self.toggle_method(method),
            12 => self.set_rotation(),
            13..15 => self.add_override(name),
            15 => {
                if let Some((id, _)) = self.model.overrides.pop_last() {
                    self.run(&format!("rotation cancel ops {id}"));
                }
            }
            16 => self.toggle_access(name),
            17..19 => self.toggle_role(name),
            19 => self.replace_account(name),
            20..24 => self.toggle_failure((name, pick(&[0, method.1]))),
            24 => {
                let minutes = pick(&[2, 20, 90]);
                self.run(&format!("silence {channel} {minutes}m"));
                self.silences.insert(channel, now_s() + minutes * 60);
            }
            25 => self.toggle_provider_outage(),
            26 => self.report_any(),
            27..30 => self.inject_fault(),
            _ => self.act_across_teams(),
        }
    }

    pub(super) fn report_any(&mut self) {
        let channel = pick(&CHANNELS);
        let key = format!("{channel}-{}", fastrand::u8(..2));
        self.report(channel, &key, pick(&[3, 3, 4, 4, 5, 5]));
    }

    /// Opens an alert, or reports it again with any priority.
    pub(super) fn report(&mut self, channel: &'static str, key: &str, priority: u8) {
        let command = format!("alert open {channel} key={key} priority={priority} {key}");
        log::info!("> {command}");
        self.sender_of(key).call(&command).ok();
        if !self.alerts.contains_key(key) {
            let plan = self.model.plan(channel, priority, now_s(), |_| false);
            self.figures.occurrences.push(Occurrence {
                key: key.to_owned(),
                opened_at: clock::timestamp(),
                acked_at: None,
                resolved_at: None,
                policies: BTreeSet::from_iter(plan.policy),
            });
        }

        let mut escalation = Escalation::default();
        let mut earliest = None;
        if let Some(known) = self.alerts.get_mut(key) {
            if priority <= known.announced_priority {
                known.priority = priority;
                return;
            }
            // A warning that becomes urgent begins at the first step.
            if !known.is_acked && known.announced_priority >= 4 {
                escalation = known.escalation.clone();
                earliest = known.earliest.take();
            }
        }
        let alert = Alert {
            channel,
            priority,
            announced_priority: priority,
            escalation,
            is_acked: false,
            round_at: clock::now(),
            plan: None,
            earliest,
            paged_at: BTreeMap::new(),
            due_since: BTreeMap::new(),
        };
        self.alerts.insert(key.to_owned(), alert);
    }

    pub(super) fn change(&mut self, key: &str, action: &str) {
        let Some(alert) = self.alerts.get(key) else {
            return;
        };
        let command = format!("alert {action} {} {key}", alert.channel);
        log::info!("> {command}");
        self.sender_of(key).call(&command).ok();
        self.record_change(key, action);
    }

    pub(super) fn record_change(&mut self, key: &str, action: &str) {
        let alert = self.alerts.get_mut(key).unwrap();
        if !std::mem::replace(&mut alert.is_acked, true) {
            alert.announced_priority = alert.priority;
        }
        let occurrence = self.figures.occurrence(key);
        if action == "resolve" {
            occurrence.resolved_at = Some(clock::timestamp());
            self.alerts.remove(key);
        } else {
            occurrence.acked_at.get_or_insert(clock::timestamp());
        }
    }

    fn set_policy(
        &mut self,
        (name, channels, priority, has_hours): (&'static str, &str, u8, bool),
    ) {
        let mut command = format!(
            "policy set {name} priority={priority} repeat={} {}",
            pick(&["auto", "50m", "50m"]),
            hours_option(has_hours)
        );
        if !channels.is_empty() {
            command += &format!(" channels={channels}");
        }

        let mut steps = Vec::new();
        for after_s in [pick(&[0, 0, 120]), 600, 1_800]
            .into_iter()
            .take(fastrand::usize(1..=3))
        {
            let count = pick(&[1, 1, 2]);
            let (mut recipients, texts): (Vec<_>, Vec<_>) =
                (0..count).map(|_| self.recipient()).unzip();
            recipients.dedup();
            command += &format!(" {after_s}s={}", texts.join(","));
            steps.push((after_s, recipients));
        }
        self.run(&command);
        self.model.policies.insert(name, steps);
    }

    /// Returns a random recipient, and its text in a step.
    fn recipient(&self) -> (Recipient, String) {
        let name = pick(&PEOPLE);
        match fastrand::u8(..8) {
            0..4 => (Recipient::OnCall, "rotation:ops".to_owned()),
            4 => (Recipient::NextOnCall, "rotation:ops+1".to_owned()),
            5 => (Recipient::Admins, "admins".to_owned()),
            _ => (
                Recipient::Person(self.model.account(name)),
                format!("person:{name}"),
            ),
        }
    }

    fn set_rotation(&mut self) {
        let mut names = PEOPLE;
        fastrand::shuffle(&mut names);
        let hours = pick(&[2, 6, 24]);
        self.run(&format!(
            "rotation set ops every={hours}h from={ROTATION_START} tz=Europe/Berlin immediately=on {}",
            names.join(" ")
        ));
        self.model.order = names.map(|name| self.model.account(name)).into();
        self.model.shift_s = hours * HOUR_S;
    }

    fn add_override(&mut self, name: &'static str) {
        let start_s = now_s() + pick(&[0, 0, 240, HOUR_S]);
        let length_s = pick(&[300, 1_800, 30 * HOUR_S]);
        let from = Rfc3339::new(Timestamp::from_unix_ms(start_s * 1000));
        let reply = self.run(&format!(
            "rotation override ops {name} from={from} for={length_s}s"
        ));
        // An override that would change nothing is not stored.
        if reply["changes"][0].is_string() {
            let added = reply["rotation"]["overrides"]
                .as_array()
                .unwrap()
                .last()
                .unwrap();
            let entry = (self.model.account(name), start_s..start_s + length_s);
            self.model
                .overrides
                .insert(added["id"].as_u64().unwrap(), entry);
        }
    }

    fn toggle_method(&mut self, key: MethodKey) {
        self.addresses.entry(key).or_default().failed_at = None;
        if let Some(method) = self.model.methods.remove(&key) {
            self.run(&format!("contact delete {}", method.id));
            return;
        }

        let (name, after_s) = key;
        let has_hours = PEOPLE.contains(&name) && one_in(4);
        let min_priority = if PEOPLE.contains(&name) {
            pick(&[1, 1, 1, 1, 4, 5])
        } else {
            1
        };
        let reply = self.run(&format!(
            "contact add person={name} {} after={after_s}s priority={min_priority} {}",
            Receiver.url(&path(key)),
            hours_option(has_hours)
        ));
        let id = reply["contact"]["id"].as_u64().unwrap();
        self.model.methods.insert(
            key,
            Method {
                id,
                has_hours,
                min_priority,
            },
        );
        self.method_keys.insert(id, key);
    }

    fn toggle_failure(&mut self, key: MethodKey) {
        let address = self.addresses.entry(key).or_default();
        address.is_failing ^= true;
        let failures = [
            Response::Status(404),
            Response::Status(500),
            Response::Hold,
            Response::RetryAfter(30),
        ];
        let response = if address.is_failing {
            pick(&failures)
        } else {
            Response::OK
        };
        log::info!("{key:?} responds with {response:?}");
        Receiver.respond(&path(key), response);
    }

    /// Makes the addresses of the first team fail together, or work again.
    fn toggle_provider_outage(&mut self) {
        let mut addresses = Vec::from_iter(self.addresses.iter_mut());
        addresses.retain(|((name, _), _)| PEOPLE.contains(name));
        let is_down = !addresses.iter().all(|(_, address)| address.is_failing);
        log::info!("the provider is down: {is_down}");
        for (key, address) in addresses {
            address.is_failing = is_down;
            let status = if is_down { 503 } else { 200 };
            Receiver.respond(&path(*key), Response::Status(status));
        }
    }

    pub(super) fn add_account(&mut self, name: &'static str) {
        self.run(&format!("account add {name} role=member"));
        self.model.people.entry(name).or_default();
        self.toggle_method((name, 0));
    }

    /// Deletes an account, and gives its name and its first address to another.
    fn replace_account(&mut self, name: &'static str) {
        self.run(&format!("account delete {name}"));
        let person = self.model.people.get_mut(name).unwrap();
        person.generation += 1;
        person.is_admin = false;
        person.is_denied = false;
        self.model.methods.retain(|(owner, _), _| *owner != name);
        self.model
            .overrides
            .retain(|_, ((owner, _), _)| *owner != name);
        self.observe();
        self.add_account(name);
    }

    /// Rules do not apply to admins, so nobody is both denied and an admin.
    fn toggle_access(&mut self, name: &'static str) {
        let person = self.model.people.get_mut(name).unwrap();
        if person.is_admin {
            return;
        }
        person.is_denied ^= true;
        let command = if person.is_denied {
            format!("deny {name} >")
        } else {
            format!("allow {name} > read-write")
        };
        self.run(&command);
    }

    fn toggle_role(&mut self, name: &'static str) {
        let person = self.model.people.get_mut(name).unwrap();
        if person.is_denied {
            return;
        }
        person.is_admin ^= true;
        let role = if person.is_admin { "admin" } else { "member" };
        self.run(&format!("account change {name} role={role}"));
    }

    /// Injects a fault, and repairs it.
    fn inject_fault(&mut self) {
        let world = self.world;
        let duration = pick(&[SECOND, 12 * SECOND]);
        // The model of the monitors needs a steady clock.
        let fault = fastrand::u8(..if self.monitors.is_empty() { 6 } else { 5 });
        log::info!("fault {fault} for {duration:?}");
        match fault {
            0 => self.crash(pick(&[SECOND, MINUTE, 3 * HOUR])),
            1 => {
                self.hubs.pop().unwrap().stop();
                self.hubs.push(start_hub(world, SERVERS[self.hubs.len()]));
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
                self.observe();
                self.has_outage_notice = false;
                world.set_database_fault(Some(DatabaseFault::Down));
                world.advance(21 * SECOND);
                self.observe();
                assert!(self.has_outage_notice);
                world.set_database_fault(None);
                world.advance(2 * SECOND);
            }
            _ => {
                world.advance(3 * SECOND);
                let jump_s = pick(&[-86_400, -3_600, -90, 90, 3_600, 86_400]);
                // How a jump affects a silence in force is beyond the model.
                for channel in CHANNELS.into_iter().chain([SHOP]) {
                    if self.silences.get(channel) >= Some(&now_s()) {
                        self.client().call(&format!("silence {channel} off"));
                    }
                }
                self.silences.clear();
                self.observe();
                world.jump_clock(jump_s);
                // A jump back may start further steps early.
                for alert in self.alerts.values_mut() {
                    alert.escalation.elapsed += seconds(-jump_s.min(0));
                }
                world.advance(6 * SECOND);
            }
        }
        self.end_fault();
    }

    /// Kills all servers, and starts them again after `duration`.
    pub(super) fn crash(&mut self, duration: Duration) {
        log::info!("all servers are down for {duration:?}");
        let servers = std::mem::take(&mut self.hubs).len();
        self.world.advance(duration);
        let names = SERVERS[..servers].iter();
        self.hubs = names.map(|name| start_hub(self.world, name)).collect();
        self.record_hub_fault(State::Unknown);
    }

    pub(super) fn end_fault(&mut self) {
        self.record_hub_fault(State::Doubtful);
        for alert in self.alerts.values_mut() {
            alert.round_at = clock::now();
        }
    }
}
