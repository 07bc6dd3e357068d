//! The report's period, its readers and its storage. The random weeks check its figures.

use crate::fixture::{Fixture, text};
use hubbub_shared::protocol::limits::MAX_REPORT_ROWS_PER_SENDER;
use hubbub_simulation::{DAY, HOUR, MINUTE, SECOND, World, simulate};
use serde_json::json;

simulate!(
    report_outlasts_the_alerts_for_thirteen_months,
    report_counts_only_what_its_reader_may_read,
    #[ignore = "slow system test"]
    noisy_sender_loses_only_its_own_history,
);

fn report_outlasts_the_alerts_for_thirteen_months(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("account add ann role=member");
    f.contact("ann", "ann", "hours=0-24 tz=Asia/Tokyo");
    f.contact("ann", "tablet", "");
    f.run("policy set ops channels=ops repeat=1m person:ann");
    // It is 09:00 in Tokyo, and then 23:00.
    for minutes in [2, 10] {
        f.run("alert open ops key=disk disk full");
        world.advance(minutes * MINUTE);
        f.run("alert ack ops disk");
        world.fast_forward(14 * HOUR);
        f.run("alert resolve ops disk");
    }

    world.suspend(400 * DAY);
    world.advance(MINUTE);
    let mut f = Fixture::new(f.hub);
    assert!(f.alert("ops", "disk").is_null());
    let reply = f.run("report ops month=2035-01 tz=Pacific/Honolulu");
    assert_eq!(
        reply["policies"][0]["alerts"], 1,
        "the first is in December there"
    );

    let reply = f.run("report ops month=2035-01 tz=UTC");
    let ops = &reply["policies"][0];
    assert_eq!(ops["alerts_per_day"]["2035-01-01"], 2);
    assert_eq!(
        ops["time_to_ack"],
        json!({"count": 2, "median_s": 360, "mean_s": 360})
    );
    assert_eq!(
        ops["people"],
        json!([{"person": "ann", "pages": 2, "night_pages": 1, "tz": "Asia/Tokyo"}])
    );
    assert_eq!(ops["noisiest"][0]["title"], "disk full");

    let (_, error) = f.operator.call("report month=2034-12 tz=UTC").error();
    assert!(error.contains("between 2035-01-01 and today"), "{error}");
}

fn report_counts_only_what_its_reader_may_read(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "can=read=ops");
    f.run("policy set all channels=ops,secret admins");
    f.run("policy set hidden channels=vault admins");
    for channel in ["ops", "secret", "vault"] {
        f.run(&format!("alert open {channel} about {channel}"));
    }
    let reply = ann.call("report").json().clone();
    assert_eq!(reply["policies"].as_array().unwrap().len(), 1);
    assert_eq!(reply["policies"][0]["alerts"], 1);
    assert!(!reply.to_string().contains("secret"), "{reply}");

    f.run("delete secret");
    assert_eq!(f.run("report all")["policies"][0]["alerts"], 1);
}

fn noisy_sender_loses_only_its_own_history(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut noisy = f.account("noisy", "role=member");
    f.run("policy set all channels=ops,lab admins");
    f.run("alert open ops key=disk disk full");
    world.advance(SECOND);
    noisy.call("alert open lab key=flap flap").ok();
    let copy = format!(
        "WITH RECURSIVE number (n) AS
            (SELECT 1 UNION ALL SELECT n + 1 FROM number WHERE n < {MAX_REPORT_ROWS_PER_SENDER})
        INSERT INTO alert_fact (kind, at_ms, sender, channel, key, policy)
        SELECT kind, at_ms, sender, channel, key, policy FROM alert_fact, number WHERE key = 'flap'"
    );
    world.sql(&copy);

    // The hub trims at random.
    while world
        .sql("SELECT id FROM alert_fact WHERE kind = 'gap'")
        .is_empty()
    {
        for _ in 0..20 {
            noisy.call("alert resolve lab flap").ok();
            noisy.call("alert open lab key=flap flap").ok();
        }
    }
    let rows = world.sql("SELECT count(*) FROM alert_fact WHERE channel = 'lab'");
    assert!(rows[0].parse::<usize>().unwrap() <= MAX_REPORT_ROWS_PER_SENDER + 20);

    let reply = f.run("report all");
    assert!(text(&reply["incomplete_before"]).starts_with("2035-01-01T"));
    let ops_only = f.account("ann", "can=read=ops").call("report");
    assert_eq!(ops_only.json()["policies"][0]["alerts"], 1);
    assert!(ops_only.json()["incomplete_before"].is_null());
}
