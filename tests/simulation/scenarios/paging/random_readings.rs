//! Random readings on three servers that crash, compared with a model. Set `HUBBUB_SEEDS` to run more.
//!
//! Time passes in slots of 20 s. A reading arrives at the start of a slot, and each rule's `for` is
//! an odd multiple of 10 s, so that a delay of a few seconds changes no outcome. A reading that a
//! crash may lose is repeated on another server, as an MQTT client does without an acknowledgment.

use crate::fixture::Fixture;
use hubbub_shared::clock;
use hubbub_simulation::{SECOND, World, seeds};
use hubbub_tests::{Backend, Encoding};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const SERVERS: [&str; 3] = ["alpha", "beta", "gamma"];
const DEVICES: [&str; 3] = ["home.a", "home.b", "home.durable"];
const SLOT_S: u32 = 20;
const SLOTS: u32 = 40;
/// Each field must be below 5. It comes with its `for` in seconds, and the monitor that has the rule.
const RULES: [(&str, u32, &str); 3] =
    [("x", 0, "home.*"), ("y", 30, "home.>"), ("z", 50, "home.a")];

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
    is_open: bool,
    alerts: u32,
}

impl Model {
    fn read(&mut self, is_bad: bool, now_s: u32) {
        if is_bad != self.is_bad {
            self.is_bad = is_bad;
            self.since_s = now_s;
        }
    }

    fn advance(&mut self, for_s: u32, now_s: u32) {
        if self.is_bad != self.is_open && now_s - self.since_s >= for_s {
            self.is_open = self.is_bad;
            self.alerts += u32::from(self.is_open);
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
                model.read(value >= 5, now_s);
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
            1 => reading[field] = "unavailable".into(),
            _ => reading[field] = fastrand::u64(..10).into(),
        }
    }
    reading
}
