//! Random readings: good, bad, unusable and partial ones. Set `HUBBUB_SEEDS` to run more.
//!
//! On three servers that crash, the alerts are compared with a model. Time passes in slots of 45 s,
//! and a reading arrives at the start of one. No tolerance or recovery ends within 15 s of that, so a
//! delay of a few seconds changes no outcome. A reading that a crash may lose is repeated on another
//! server, as an MQTT client does without an acknowledgment.

use crate::fixture::Fixture;
use hubbub_shared::clock;
use hubbub_simulation::{MINUTE, SECOND, World, seeds};
use hubbub_tests::{Backend, Encoding};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const SERVERS: [&str; 3] = ["alpha", "beta", "gamma"];
const DEVICES: [&str; 3] = ["home.a", "home.b", "home.durable"];
const SLOT_S: u32 = 45;
const SLOTS: u32 = 30;
/// Each field must be below 5. It comes with its `for` in seconds, and the monitor that has the rule.
const RULES: [(&str, u32, &str); 3] =
    [("x", 0, "home.*"), ("y", 30, "home.>"), ("z", 60, "home.a")];

#[test]
#[ignore = "slow system test"]
fn sqlite() {
    for seed in seeds(2) {
        World::run(Backend::Sqlite, seed, run);
    }
}

#[test]
#[ignore = "system test"]
fn postgres() {
    for seed in seeds(1) {
        World::run(Backend::Postgres, seed, run);
    }
}

/// The expected state of one rule on one device.
#[derive(Default)]
struct Model {
    is_bad: bool,
    since_s: u32,
    /// The bad time less the good time before `since_s`.
    bad_s: u32,
    recovery_s: u32,
    is_open: bool,
    alerts: u32,
}

impl Model {
    fn read(&mut self, is_bad: bool, for_s: u32, now_s: u32) {
        if is_bad == self.is_bad {
            return;
        }
        let elapsed_s = now_s - self.since_s;
        self.bad_s = if self.is_bad {
            for_s.min(self.bad_s + elapsed_s)
        } else {
            self.bad_s.saturating_sub(elapsed_s)
        };
        self.is_bad = is_bad;
        self.since_s = now_s;
    }

    fn advance(&mut self, for_s: u32, now_s: u32) {
        let elapsed_s = now_s - self.since_s;
        if self.is_bad && !self.is_open && self.bad_s + elapsed_s >= for_s {
            self.is_open = true;
            self.recovery_s = match self.alerts {
                0 => for_s,
                _ => (2 * self.recovery_s).max(60),
            };
            self.alerts += 1;
        } else if !self.is_bad && self.is_open && elapsed_s >= self.recovery_s {
            self.is_open = false;
            self.bad_s = 0;
        }
    }
}

fn run(world: &World) {
    let start = |index: usize| Fixture::start(world.hub_named(SERVERS[index]));
    let mut servers = Vec::from_iter((0..SERVERS.len()).map(start));
    servers[0].run("create home.durable keep=1d");
    for (field, for_s, monitor) in RULES {
        servers[0].run(&format!(
            r#"monitor add {monitor} expect="{field} < 5" for={for_s}s"#
        ));
    }

    let mut models = BTreeMap::<(&str, &str, u32), Model>::new();
    for slot in 0..SLOTS {
        let now_s = slot * SLOT_S;
        let end = clock::now() + SLOT_S * SECOND;
        let device = DEVICES[fastrand::usize(..DEVICES.len())];
        let reading = random_reading();
        for (field, for_s, monitor) in RULES {
            if let Some(value) = reading[field].as_u64()
                && (monitor == device || monitor.ends_with(['*', '>']))
            {
                let model = models.entry((device, field, for_s)).or_default();
                model.read(value >= 5, for_s, now_s);
            }
        }

        let index = fastrand::usize(..servers.len());
        let publish = json!({"op": "publish", "channel": device, "data": reading});
        servers[index]
            .hub
            .client(Encoding::Json)
            .send_json(publish.clone());
        // The crash hits the save of the reading, the timer, the alert's commit, or nothing.
        for _ in 0..fastrand::u32(..4) {
            world.advance_to_commit();
        }
        let has_crashed = fastrand::bool();
        if has_crashed {
            servers.remove(index).hub.kill();
        }
        servers[0]
            .hub
            .client(Encoding::Json)
            .call_json(publish)
            .ok();
        if has_crashed {
            servers.insert(index, start(index));
        }
        world.advance(end.saturating_duration_since(clock::now()));

        for ((.., for_s), model) in &mut models {
            model.advance(*for_s, now_s + SLOT_S - 1);
        }
        let expected = models.iter().filter(|(_, model)| model.alerts > 0);
        let expected = expected.map(|((device, field, _), model)| {
            let open = u32::from(model.is_open);
            format!("{device} {field}-should-be-below-5 {} {open}", model.alerts)
        });
        let select = "SELECT channel || ' ' || key || ' ' || sum(open_count) || ' '
                || count(CASE WHEN resolved_ms IS NULL THEN 1 END)
            FROM alert WHERE channel LIKE 'home%' GROUP BY channel, key";
        let mut actual = world.sql(select);
        actual.sort();
        assert_eq!(
            actual,
            Vec::from_iter(expected),
            "slot {slot}: {device} {reading}"
        );
    }
    assert!(models.values().any(|model| model.alerts > 0));
}

/// Returns a reading in which each field is good, bad, unusable or missing.
fn random_reading() -> Value {
    let mut reading = json!({});
    for (field, ..) in RULES {
        match fastrand::u32(..6) {
            0 => {}
            1 => reading[field] = [json!("unavailable"), Value::Null][fastrand::usize(..2)].clone(),
            _ => reading[field] = fastrand::u64(..10).into(),
        }
    }
    reading
}

/// Sets the clock forward or back, now and then. Returns the step in seconds, or else 0.
fn step_clock_at_times(world: &World) -> i64 {
    let steps_s = [-7200, -90, 90, 7200];
    let Some(step_s) = steps_s.get(fastrand::usize(..12 * steps_s.len())) else {
        return 0;
    };
    world.jump_clock(*step_s);
    *step_s
}

#[test]
fn monitor_is_up_only_with_fresh_good_values() {
    const EVERY_S: u32 = 60;
    const PAUSE_S: u32 = 25;
    let run = |world: &World| {
        let mut f = Fixture::start(world.hub());
        f.run(r#"monitor add fridge expect="x < 9 and y < 9" every=1m grace=10s"#);
        // The latest value of each field, and the time until which it is fresh.
        let mut latest = BTreeMap::<&str, (Value, u32)>::new();
        let mut ups = 0;
        for now_s in (0..120).map(|round| round * PAUSE_S) {
            let reading = random_reading();
            f.reading(world, "fridge", &reading.to_string());
            for field in ["x", "y"] {
                if let Some(value) = reading.get(field) {
                    latest.insert(field, (value.clone(), now_s + EVERY_S));
                }
            }
            let step_s = step_clock_at_times(world);
            for (_, fresh_until_s) in latest.values_mut() {
                if step_s > 0 {
                    // That is an outage, which excuses a report while the device reconnects.
                    *fresh_until_s = now_s + 120 + 2 * EVERY_S;
                } else if step_s < 0 && *fresh_until_s >= now_s {
                    // A report that is now in the future counts as one of this moment.
                    *fresh_until_s = (*fresh_until_s).max(now_s + EVERY_S);
                }
            }
            world.advance(PAUSE_S * SECOND - SECOND / 2);

            if f.monitor_state("fridge") == "up" {
                ups += 1;
                let is_good = |(value, fresh_until_s): &(Value, u32)| {
                    value.as_u64().is_some_and(|value| value < 9)
                        && now_s + PAUSE_S <= *fresh_until_s
                };
                let good = latest.values().filter(|value| is_good(value));
                assert_eq!(good.count(), 2, "at {now_s} s: {latest:?}");
            }
        }
        ups
    };
    let ups = seeds(1).map(|seed| World::run(Backend::Sqlite, seed, run));
    assert!(ups.sum::<u32>() > 0);
}

#[test]
fn fault_that_hovers_for_hours_pages_a_few_times() {
    let run = |world: &World| {
        let mut f = Fixture::start(world.hub());
        let hook = f.pager("fridge", "hook", "");
        let for_s = fastrand::u32(..90);
        f.run(&format!(
            r#"monitor add fridge expect="x < 5" for={for_s}s"#
        ));
        let mut pages = 0;
        // The fault returns within 20 minutes.
        for round in 0..80 {
            let reading = match round % 10 {
                0 => json!({"x": 6}),
                _ => random_reading(),
            };
            f.reading(world, "fridge", &reading.to_string());
            step_clock_at_times(world);
            world.fast_forward(2 * MINUTE);
            let sent = f.sent(&hook).into_iter();
            pages += sent.filter(|page| page.starts_with("alert.opened")).count();
        }
        assert!((1..=7).contains(&pages), "{pages} pages with for={for_s}s");
    };
    for seed in seeds(2) {
        World::run(Backend::Sqlite, seed, run);
    }
}
