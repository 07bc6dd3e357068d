//! The life of an alert, and the ways to open one.

use crate::delivery::fixture::{Fixture, server, summary, text};
use hubbub_shared::protocol::limits::{MAX_ALERTS_PER_TENANT, MAX_SILENCES_PER_TENANT};
use hubbub_tests::client::brokers::{self, Connect, Nats};
use hubbub_tests::cluster::wait_converged;
use hubbub_tests::{Storage, on_every_store, wait};
use serde_json::json;

on_every_store!(
    every_publisher_can_open_an_alert,
    first_alert_makes_the_channel_durable_on_all_servers,
    quotas_bound_alerts_and_silences,
);

fn every_publisher_can_open_an_alert(storage: &Storage) {
    let mut f = Fixture::start(storage.hub().args(["--nats", "127.0.0.1:0"]));
    f.run(&format!(
        "policy set any channels=from.* {}",
        f.receiver.url("hook")
    ));
    let expect = |name: &str| {
        assert_eq!(
            summary(&f.receiver.next("hook")),
            format!("alert.opened {name}")
        )
    };

    let mut mqtt = Connect::default().connect(&f.hub);
    let user_property = [&[0x26][..], &brokers::text("alert"), &brokers::text("open")].concat();
    let id_and_length = [0, 1, user_property.len() as u8];
    let parts = [
        &brokers::text("from/mqtt")[..],
        &id_and_length,
        &user_property,
        b"mqtt",
    ];
    mqtt.socket.send(brokers::packet(0x32, &parts));
    assert!(mqtt.puback() < 0x80);
    expect("mqtt");

    Nats::connect(&f.hub, "").exchange("HPUB from.nats 25 29|NATS/1.0|alert: open||nats");
    expect("nats");

    f.hub.http("POST /from.http", &["Alert: open"], "http").ok();
    expect("http");

    let schedule = json!({
        "op": "schedule", "channel": "from.timer", "at": "1s", "data": "timer",
        "headers": {"alert": "open"},
    });
    f.operator.call_json(schedule).ok();
    expect("timer");

    if storage.postgres_url().is_some() {
        storage.sql(r#"SELECT public.hubbub_publish('from.sql', 'sql', '{"alert": "open"}')"#);
        expect("sql");
    }
}

fn first_alert_makes_the_channel_durable_on_all_servers(storage: &Storage) {
    let mut f = Fixture::start(server(storage, "alpha"));
    let beta = server(storage, "beta").start();
    wait_converged(&[&f.hub, &beta], wait::DEFAULT_TIMEOUT);
    let hook = f.webhook("ops", "hook", "");
    let mut remote = beta.operator();
    let mut subscriber = beta.operator();
    subscriber.call("subscribe ops").ok();

    f.run("publish ops before");
    assert_eq!(subscriber.message().get("data"), "before");
    f.run("alert open ops key=a fire");
    remote.call("publish ops between").ok();
    remote.call("alert open ops key=a again").ok();
    f.run("publish ops after");
    assert_eq!(f.alert("ops", "a")["count"], 2);
    assert_eq!(
        f.sent(&hook),
        [
            "alert.opened fire",
            "message after",
            "message before",
            "message between"
        ]
    );

    let expected = ["after", "again", "before", "between", "fire"];
    let mut live = vec!["before".to_owned()];
    live.extend((0..4).map(|_| text(subscriber.message().get("data"))));
    live.sort();
    assert_eq!(live, expected);
    for client in [&mut f.operator, &mut remote] {
        wait::until("the complete history", || {
            let reply = client.call("history ops");
            let messages = reply.json()["messages"].as_array()?.iter();
            let mut texts: Vec<_> = messages.map(|message| text(&message["data"])).collect();
            texts.sort();
            (texts == expected).then_some(())
        });
    }
    assert_eq!(
        storage.sql("SELECT name FROM channel WHERE is_durable AND name = 'ops'"),
        ["ops"]
    );
}

fn quotas_bound_alerts_and_silences(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    let mut ann = f.account("ann", "can=read-write=>");
    ann.call("alert open ops key=first a").ok();
    ann.call("silence quiet 1h").ok();

    // Copying rows fills the quotas much faster than commands would.
    let numbers = |limit| {
        format!(
            "WITH RECURSIVE number (n) AS
            (SELECT 2 UNION SELECT n + 1 FROM number WHERE n < {limit})"
        )
    };
    let columns = "channel, tenant, opened_by, opened_ms, message_id, payload, is_json, priority, \
                   members, open_count, round, token";
    storage.sql(&format!(
        "{} INSERT INTO alert (key, {columns}) SELECT 'k' || n, {columns} FROM alert, number",
        numbers(MAX_ALERTS_PER_TENANT)
    ));
    storage.sql(&format!(
        "{} INSERT INTO silence
        SELECT pattern || n, tenant, author, reason, since_ms, until_ms, principal, is_planned,
            recurrence
        FROM silence, number",
        numbers(MAX_SILENCES_PER_TENANT)
    ));

    let mut subscriber = f.subscriber("ops");
    assert_eq!(ann.call("alert open ops key=new b").code(), "too-many");
    subscriber.assert_no_events();
    ann.call("alert open ops key=first counted").ok();
    f.run("alert open ops key=operator c");
    ann.call("alert resolve ops first").ok();
    ann.call("alert open ops key=new b").ok();

    assert_eq!(ann.call("silence other 1h").code(), "too-many");
    ann.call("silence quiet 2h").ok();
    ann.call("silence quiet off").ok();
    ann.call("silence other 1h").ok();
}
