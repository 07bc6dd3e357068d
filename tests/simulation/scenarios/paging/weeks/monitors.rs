//! An incident in a network of probes, jobs and devices with random dependencies.
//!
//! The monitors exist only during that incident, because no time can be skipped while probes run.
//! Their channels have policies and people of their own. They are checked by [`super::holds`] and
//! [`super::uptime`].

use super::holds::Watch;
use super::uptime::{State, Timeline};
use super::{REACTION, Week, one_in, pick};
use crate::fixture::text;
use hubbub_shared::{Timestamp, clock};
use hubbub_simulation::{HOUR, Hub, MINUTE, Receiver, SECOND};
use hubbub_tests::environment::receiver::Response;
use std::collections::BTreeSet;
use std::time::Duration;

const COUNT: usize = 7;
/// The person whom the monitors page, and the path of her webhook.
pub(super) const KEEPER: &str = "nia";
/// A person without a contact method.
const ABSENTEE: &str = "gus";
/// The start of the names of the monitors' channels and policies.
pub(super) const PREFIX: &str = "net";
/// The grace period of a job or a device.
const GRACE: Duration = Duration::from_secs(40);
/// How long a server may need to catch up after a fault.
const CATCH_UP: Duration = Duration::from_secs(10);
/// How long a device may take to reconnect after an outage of the hub.
const RECONNECTION: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kind {
    /// It has this tolerance.
    Probe(Duration),
    /// It has a ping URL with this path.
    Job(String),
    Device,
}

/// What a target does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    Well,
    Unreachable,
    /// It reports an error, a failed run or a bad reading.
    Faulty,
}

/// A monitor, with its target and the model of its state.
#[derive(Debug)]
pub(super) struct Monitor {
    pub channel: String,
    pub kind: Kind,
    pub priority: u8,
    /// The indices of the monitors that it needs, directly or not.
    pub causes: BTreeSet<usize>,
    /// Whether its policy reaches anybody.
    pub is_staffed: bool,
    pub silenced_until: Timestamp,
    /// When the latest silence began, unless it has only extended another.
    pub silenced_since: Option<Timestamp>,
    /// Whether its latest report or check was bad.
    pub has_bad_report: bool,
    /// When it last reported well. Any reading of a device counts.
    pub well_at: Timestamp,
    /// When its state was last up.
    pub up_at: Timestamp,
    /// The latest time at which its last fault can have begun.
    pub failed_at: Timestamp,
    /// Until when a fault of the hub leaves its state open.
    pub doubtful_until: Timestamp,
    /// Its state, whatever the silences.
    pub state: State,
    pub timeline: Timeline,
    pub watch: Watch,
    every: Duration,
    health: Health,
    next_report_at: Timestamp,
    /// When its next report is overdue, unless it is a probe.
    deadline: Timestamp,
}

impl Monitor {
    /// Returns the longest time that the hub needs to confirm a fault.
    pub(super) fn time_to_report(&self) -> Duration {
        match self.kind {
            Kind::Probe(tolerance) => self.every + tolerance,
            Kind::Job(_) | Kind::Device => self.every + GRACE,
        }
    }

    pub(super) fn is_silenced(&self) -> bool {
        clock::timestamp() < self.silenced_until
    }

    fn is_probe(&self) -> bool {
        matches!(self.kind, Kind::Probe(_))
    }

    fn set_health(&mut self, health: Health) {
        log::info!("{} is {health:?}", self.channel);
        self.health = health;
        let response = match health {
            Health::Well => Response::OK,
            Health::Unreachable => Response::Refuse,
            Health::Faulty => Response::Status(502),
        };
        Receiver.respond(&self.channel, response);
    }

    /// Lets a job or a device report if that is due, and takes a probe's checks.
    fn report(&mut self, hub: &Hub) {
        for check in Receiver.take(&self.channel) {
            self.record_report(check.response == Response::OK);
        }
        let now = clock::timestamp();
        if self.is_probe() || now < self.next_report_at || self.health == Health::Unreachable {
            return;
        }

        let is_good = self.health == Health::Well;
        log::info!("{} reports {:?}", self.channel, self.health);
        if let Kind::Job(path) = &self.kind {
            let exit_status = u8::from(!is_good);
            let response = hub.http(&format!("POST {path}/{exit_status}"), &[], "");
            assert_eq!(response.status, 200, "{response:?}");
        } else {
            let reading = if is_good { 4 } else { 25 };
            let command = format!(r#"publish {} {{"temp":{reading}}}"#, self.channel);
            hub.operator().call(&command).ok();
        }
        self.next_report_at = now + self.every;
        self.doubtful_until = self.doubtful_until.min(now);
        self.record_report(is_good);
    }

    fn record_report(&mut self, is_good: bool) {
        self.has_bad_report = !is_good;
        if is_good || self.kind == Kind::Device {
            self.well_at = clock::timestamp();
            self.deadline = self.well_at + self.time_to_report();
        }
    }

    /// Derives the state from the reports, and extends the timeline with it.
    fn update_state(&mut self) {
        let now = clock::timestamp();
        let state = if now < self.doubtful_until {
            State::Doubtful
        } else if self.has_bad_report || !self.is_probe() && self.deadline <= now {
            State::Down
        } else if self.well_at == Timestamp::EPOCH {
            State::Unknown
        } else {
            State::Up
        };
        self.timeline.extend(state, self.silenced_until);

        // A fault that has begun before one of the hub goes on after it.
        if state == State::Doubtful && self.state == State::Down {
            return;
        }
        if state == State::Up {
            self.up_at = now;
        } else if state != State::Unknown && self.state != State::Down {
            self.failed_at = now;
        }
        self.state = state;
    }
}

impl Week<'_> {
    /// Lets monitors fail and recover, among the other actions.
    pub(super) fn monitored_incident(&mut self) {
        self.run(&format!("account add {KEEPER} role=member"));
        self.run(&format!("account add {ABSENTEE} role=member"));
        let url = Receiver.url(KEEPER);
        self.run(&format!("contact add person={KEEPER} {url}"));
        for index in 0..COUNT {
            self.add_monitor(index);
        }

        self.settle(pick(&[SECOND, 3 * MINUTE, 3 * MINUTE]));
        self.set_health(0, Health::Unreachable, true);
        for _ in 0..24 {
            self.settle(pick(&[SECOND, 20 * SECOND, MINUTE, 3 * MINUTE, 5 * MINUTE]));
            if one_in(6) {
                self.act();
            } else {
                self.act_on_monitors();
            }
        }
        self.settle(6 * MINUTE);
        self.check_uptimes();
        self.delete_monitors();
    }

    fn delete_monitors(&mut self) {
        let monitors = std::mem::take(&mut self.monitors);
        for monitor in monitors.iter().rev() {
            self.run(&format!("monitor delete {}", monitor.channel));
        }
        // The alerts of missed reports outlive their monitors.
        self.settle(5 * SECOND);
        while self.change_monitor_alert("resolve") {}
        for monitor in &monitors {
            self.run(&format!("policy delete {}", policy(&monitor.channel)));
        }
    }

    fn add_monitor(&mut self, index: usize) {
        let channel = format!("{PREFIX}.{index}");
        let priority = pick(&[3, 4, 4, 5]);
        let every_s = pick(&[30, 60, 120]);
        let mut command = format!("monitor add {channel} priority={priority} every={every_s}s");

        let mut causes = BTreeSet::new();
        let count = pick(&[1, 1, 1, 2]).min(index);
        let mut separator = " needs=";
        for need in fastrand::choose_multiple(0..index, count) {
            command += &format!("{separator}{}", self.monitors[need].channel);
            separator = ",";
            causes.insert(need);
            causes.extend(&self.monitors[need].causes);
        }

        let grace = format!("grace={}s", GRACE.as_secs());
        let kind = match fastrand::u8(..4) {
            0 => {
                let url = text(&self.run(&format!("{command} {grace}"))["ping_url"]);
                Kind::Job(url[url.find("/v1/ping/").unwrap()..].to_owned())
            }
            1 => {
                self.run(&format!(r#"{command} {grace} expect="temp < 10""#));
                Kind::Device
            }
            _ => {
                let (url, for_s) = (Receiver.url(&channel), pick(&[0, 20, 120]));
                self.run(&format!("{command} probe={url} for={for_s}s"));
                Kind::Probe(for_s * SECOND)
            }
        };

        let now = clock::timestamp();
        self.monitors.push(Monitor {
            channel,
            kind,
            priority,
            causes,
            is_staffed: true,
            silenced_until: Timestamp::EPOCH,
            silenced_since: None,
            has_bad_report: false,
            well_at: Timestamp::EPOCH,
            up_at: Timestamp::EPOCH,
            failed_at: Timestamp::EPOCH,
            doubtful_until: Timestamp::EPOCH,
            state: State::Unknown,
            timeline: Timeline::new(),
            watch: Watch::new(),
            every: every_s * SECOND,
            health: Health::Well,
            next_report_at: now + fastrand::u32(..every_s) * SECOND,
            deadline: now + every_s * SECOND + GRACE,
        });
        self.set_staffed(index, true);
    }

    fn act_on_monitors(&mut self) {
        // The first monitors have the most dependents.
        let index = fastrand::usize(..COUNT).min(fastrand::usize(..COUNT));
        let fault = pick(&[Health::Unreachable, Health::Faulty]);
        match fastrand::u8(..20) {
            0..3 => self.set_health(index, fault, true),
            3..5 => self.set_health(fastrand::usize(..COUNT), fault, false),
            5..9 => self.set_health(pick(&[0, index]), Health::Well, true),
            9..11 => self.set_health(index, Health::Well, false),
            11..13 => _ = self.change_monitor_alert("ack"),
            13 => _ = self.change_monitor_alert("resolve"),
            14..17 => {
                let minutes = pick(&[2, 10]);
                self.run(&format!("silence {PREFIX}.{index} {minutes}m"));
                if !self.monitors[index].is_silenced() {
                    self.monitors[index].silenced_since = Some(clock::timestamp());
                }
                self.monitors[index].silenced_until = clock::timestamp() + minutes * MINUTE;
            }
            17 => self.set_staffed(index, !self.monitors[index].is_staffed),
            18 => {
                let is_staffed = !self.monitors[0].is_staffed;
                for index in 0..COUNT {
                    self.set_staffed(index, is_staffed ^ one_in(4));
                }
            }
            _ => {
                self.crash(pick(&[MINUTE, 10 * MINUTE, HOUR / 2]));
                self.end_fault();
            }
        }
    }

    /// Changes what a target does. If it does so `together` with its dependents, most of them become
    /// unreachable or well.
    fn set_health(&mut self, index: usize, health: Health, together: bool) {
        self.monitors[index].set_health(health);
        for monitor in &mut self.monitors {
            if together && monitor.causes.contains(&index) && !one_in(8) {
                monitor.set_health(match health {
                    Health::Well => Health::Well,
                    _ => Health::Unreachable,
                });
            }
        }
    }

    fn set_staffed(&mut self, index: usize, is_staffed: bool) {
        self.monitors[index].is_staffed = is_staffed;
        for monitor in &mut self.monitors {
            monitor.watch.holding_alert = None;
        }
        if !is_staffed {
            self.reasons.insert(("coverage-gaps", 4), clock::now());
        }
        let channel = &self.monitors[index].channel;
        let person = if is_staffed { KEEPER } else { ABSENTEE };
        self.run(&format!(
            "policy set {} channels={channel} priority=1 person:{person}",
            policy(channel)
        ));
    }

    /// Acknowledges or resolves a random alert. Returns `false` if there is none.
    fn change_monitor_alert(&mut self, action: &str) -> bool {
        let listed = self.run(&format!("alerts {PREFIX}.*"));
        let Some(alert) = fastrand::choice(listed["alerts"].as_array().unwrap()) else {
            return false;
        };
        let (channel, key) = (text(&alert["channel"]), text(&alert["key"]));
        self.run(&format!("alert {action} {channel} {key}"));
        true
    }

    /// Lets time pass a second at a time, in which the targets report and the holds are checked.
    pub(super) fn pass_with_monitors(&mut self, duration: Duration) {
        let end = clock::now() + duration;
        while clock::now() < end {
            self.world.advance(SECOND.min(end - clock::now()));
            for monitor in &mut self.monitors {
                monitor.report(&self.hubs[fastrand::usize(..self.hubs.len())]);
                monitor.update_state();
            }
            self.check_holds();
            self.record_unstaffed();
        }
    }

    /// Records that the hub may wake the admin about a policy that reaches nobody.
    fn record_unstaffed(&mut self) {
        for monitor in self.monitors.iter().filter(|monitor| !monitor.is_staffed) {
            self.reasons.insert(("coverage-gaps", 4), clock::now());
            if monitor.state != State::Up || monitor.watch.has_alert() {
                self.reasons.insert(("unpaged-alerts", 5), clock::now());
            }
        }
    }

    /// Accounts for the time since the last step, in which the hub had a fault. It was `Unknown` if all
    /// servers were down, and is otherwise `Doubtful`.
    pub(super) fn record_hub_fault(&mut self, state: State) {
        let now = clock::timestamp();
        for monitor in &mut self.monitors {
            monitor.timeline.interrupt(state, monitor.silenced_until);
            // The hub may excuse a report that the fault can have lost.
            let excuse = if monitor.is_probe() || monitor.state == State::Down {
                Duration::ZERO
            } else {
                RECONNECTION + monitor.time_to_report() + monitor.every / 10
            };
            monitor.doubtful_until = now + CATCH_UP + excuse;
            (monitor.watch).excuse_until(now + REACTION + monitor.time_to_report());
        }
        self.record_unstaffed();
    }
}

fn policy(channel: &str) -> String {
    channel.replace('.', "-")
}
