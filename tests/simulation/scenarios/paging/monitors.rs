//! Monitors.

use crate::fixture::{Fixture, NOTHING, Webhook, summary, text};
use hubbub_simulation::{DAY, DatabaseFault, HOUR, Hub, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::Encoding;
use hubbub_tests::client::brokers::{self, Connect};
use hubbub_tests::environment::receiver::Response;
use serde_json::{Value, json};

simulate!(
    monitor_follows_its_job,
    ping_monitor_counts_only_its_url,
    activity_monitor_counts_devices_but_not_people,
    topic_needs_permission_on_its_channel,
    ambiguous_ping_url_is_rejected,
    alert_shows_the_end_of_the_output,
    stuck_run_is_not_hidden_by_another,
    resolved_alert_counts_toward_the_history_of_the_monitors_owner,
    deleting_a_channel_deletes_its_alerts_monitor_and_deliveries,
    deleting_a_channel_tells_whoever_was_paged,
    resolution_of_a_deleted_channel_does_not_follow_a_new_page,
    every_kind_of_outage_excuses_one_run,
    second_outage_does_not_hide_a_dead_job,
    restart_at_another_time_changes_no_deadline,
    surviving_server_excuses_nothing,
    healthy_jobs_raise_no_alarm_after_downtime,
    corrected_clock_postpones_nothing,
    hub_without_deadlines_writes_no_stamps,
    lone_server_rarely_writes_its_stamp_but_notices_a_pause,
);

/// Adds a monitor, and returns the path of its ping URL.
#[track_caller]
fn add(f: &mut Fixture, arguments: &str) -> String {
    ping_path(&f.run(&format!("monitor add {arguments}")))
}

fn ping_path(reply: &Value) -> String {
    let url = text(&reply["ping_url"]);
    url[url.find("/v1/ping/").unwrap()..].to_owned()
}

#[track_caller]
fn ping(hub: &Hub, path: &str, suffix: &str) {
    let response = hub.http(&format!("GET {path}{suffix}"), &[], "");
    assert_eq!(response.body, "OK");
}

/// Returns the status of each of a monitor's runs, newest first.
fn statuses(f: &mut Fixture, channel: &str) -> Vec<String> {
    let monitor = f.monitor(channel);
    let runs = monitor["runs"].as_array().into_iter().flatten();
    runs.map(|run| text(&run["status"])).collect()
}

#[track_caller]
fn expect(f: &mut Fixture, webhook: &Webhook, prefix: &str) {
    let summary = summary(&f.next(webhook));
    assert!(summary.starts_with(prefix), "{summary} is not {prefix}");
    assert_eq!(f.sent(webhook), NOTHING);
}

fn monitor_follows_its_job(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("backup", "hook", "");
    f.webhook("backup", "log", "");
    let added = f.run("monitor add backup every=1h grace=1s");
    assert_eq!(
        (&added["monitor"]["state"], &added["targets"]),
        (&json!("new"), &json!(1))
    );
    let path = ping_path(&added);
    assert_eq!(
        f.operator.call("create backup keep=none").code(),
        "not-allowed"
    );

    world.fast_forward(61 * MINUTE);
    expect(
        &mut f,
        &hook,
        "alert.opened No heartbeat since the monitor was created",
    );
    assert_eq!(f.monitor("backup")["state"], "down");
    ping(&f.hub, &path, "");
    let resolution = f.next(&hook).json();
    assert_eq!(resolution["type"], "alert.resolved");
    assert_eq!(resolution["headers"]["title"], "backup is up");
    assert_eq!(f.sent(&hook), NOTHING);
    assert_eq!(f.monitor("backup")["state"], "up");

    f.publish("backup", "disk full", json!({"heartbeat": "fail"}));
    expect(&mut f, &hook, "alert.opened The job failed: disk full");

    // Resolving the alert by hand restarts the clock.
    f.run("alert resolve backup heartbeat");
    expect(&mut f, &hook, "alert.resolved");
    world.fast_forward(61 * MINUTE);
    expect(&mut f, &hook, "alert.opened No heartbeat for over");
    ping(&f.hub, &path, "/0");
    expect(&mut f, &hook, "alert.resolved");

    // After a start, the grace period limits the run time.
    f.run("monitor add backup every=1h grace=10m");
    ping(&f.hub, &path, "/start");
    assert_eq!(f.monitor("backup")["state"], "running");
    f.run("monitor add backup every=1h grace=1s");
    expect(&mut f, &hook, "alert.opened The job has not finished");
    assert_eq!(
        statuses(&mut f, "backup"),
        [
            "timeout", "success", "missed", "failure", "success", "missed"
        ]
    );

    for schedule in [
        r#"cron="61 * * * *""#,
        r#"cron="0 0 * * *" tz=Mars/Olympus"#,
        r#"cron="0 0 * * *" every=1h"#,
    ] {
        let reply = f.operator.call(&format!("monitor add nightly {schedule}"));
        assert_eq!(reply.code(), "bad-argument");
    }
    f.run(r#"monitor add nightly cron="30 2 * * *" grace=1m tz=UTC"#);
    let deadline = f.monitor("nightly")["deadline"].to_string();
    assert!(deadline.contains("T02:31:00"), "{deadline}");
    assert_eq!(f.run("monitor add nightly every=1d")["created"], false);
    f.run("monitor delete nightly");
    f.run("create nightly keep=none");
}

fn resolved_alert_counts_toward_the_history_of_the_monitors_owner(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let path = ping_path(ann.call("monitor add backup").json());
    let owner = world.sql("SELECT tenant FROM monitor");
    for signal in ["/1", "/0", "/1"] {
        ping(&f.hub, &path, signal);
        world.advance(SECOND);
    }
    ann.call("monitor delete backup").ok();
    ann.call("alert resolve backup heartbeat").ok();

    assert_eq!(world.sql("SELECT DISTINCT tenant FROM alert"), owner);
    let charged = "SELECT count(*) FROM quota_usage WHERE resource = 'alerts' AND used <> 0";
    assert_eq!(world.sql(charged), ["0"]);
}

fn deleting_a_channel_deletes_its_alerts_monitor_and_deliveries(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "hook", "");
    f.respond(&hook, Response::RetryAfter(3_600));
    f.run("monitor add ops every=1h");
    f.run("alert open ops key=a fire");
    f.next(&hook);
    f.wait_until_failing(&hook);
    f.run("publish ops queued");

    assert_eq!(
        f.run("delete ops")["warning"],
        "this also deleted its monitor and its unresolved alerts (a)"
    );
    assert!(f.alert("ops", "a").is_null() && f.monitor("ops").is_null());
    for table in ["job", "alert_delivery"] {
        assert_eq!(
            world.sql(&format!("SELECT count(*) FROM {table}")),
            ["0"],
            "{table}"
        );
    }

    // A route is a subscription, so it outlives the channel.
    f.respond(&hook, Response::OK);
    f.run(&format!("route retry {}", hook.id));
    f.run("alert open ops key=a anew");
    assert_eq!(f.sent(&hook), ["alert.opened anew"]);
}

fn deleting_a_channel_tells_whoever_was_paged(world: &World) {
    let mut f = Fixture::start(world.hub());
    let [paged, broken] = f.escalation("ops", "", [("0s", "paged"), ("0s", "broken")]);
    let unreached = f.webhook("ops", "unreached", "");
    f.respond(&unreached, Response::RetryAfter(20));
    for key in ["earlier", "open"] {
        f.run(&format!("alert open ops key={key} {key}"));
    }
    for target in [&paged, &broken] {
        assert_eq!(f.sent(target).len(), 2);
        f.respond(target, Response::Status(500));
    }
    world.advance(SECOND);
    f.run("alert resolve ops earlier");
    f.run("delete ops");
    world.advance(SECOND);
    f.hub.kill();

    for target in [&paged, &unreached] {
        Receiver.take(&target.path);
        Receiver.respond(&target.path, Response::OK);
    }
    let mut f = Fixture::start(world.hub());
    assert_eq!(
        f.sent(&paged),
        ["alert.resolved earlier", "alert.resolved open"]
    );
    assert_eq!(f.sent(&unreached), NOTHING);

    // No dead letter brings the channel's content back.
    world.fast_forward(2 * DAY);
    f.wait_until_idle(&broken);
    let copies = world.sql("SELECT count(*) FROM channel WHERE name LIKE '%dead%'");
    assert_eq!(copies, ["0"]);
}

fn resolution_of_a_deleted_channel_does_not_follow_a_new_page(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    ann.call("create ops").ok();
    let hook = f.pager("ops", "hook", "");
    ann.call("alert open ops key=a old").ok();
    f.sent(&hook);
    f.respond(&hook, Response::Status(500));
    ann.call("delete ops").ok();
    let title = &f.next(&hook).json()["headers"]["title"];
    assert_eq!(title, "the channel is being deleted");

    f.respond(&hook, Response::OK);
    f.run("alert open ops key=a new");
    assert_eq!(f.sent(&hook), ["alert.opened new"]);
}

fn ping_monitor_counts_only_its_url(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let mut bob = f.account("bob", "role=member");
    let path = ping_path(ann.call("monitor add backup").json());
    ping(&f.hub, &path, "/1");

    bob.call("publish backup why did this fail?").ok();
    f.run("publish backup a program's note");
    f.publish("backup", "forged", json!({"heartbeat": "success"}));
    world.advance(2 * SECOND);
    assert_eq!(f.monitor("backup")["state"], "down");

    // The output is not Ann's message, but she may delete it.
    let output = f.run("history backup")["messages"][0].clone();
    assert_eq!(output["from"], "$relay");
    let redact = format!("redact backup {}", text(&output["id"]));
    assert_eq!(bob.call(&redact).code(), "not-allowed");
    ann.call(&redact).ok();
}

fn activity_monitor_counts_devices_but_not_people(world: &World) {
    let mut f = Fixture::start(world.hub());
    let added = f.run("monitor add home/cellar/temp every=5m")["monitor"].clone();
    assert_eq!(
        [&added["channel"], &added["kind"]],
        ["home.cellar.temp", "activity"]
    );
    for agent in ["hubbub web", "hubbub chat 1.0"] {
        let mut person = f.hub.client(Encoding::Json);
        person
            .call_json(json!({"op": "hello", "client": agent}))
            .ok();
        person.call("publish home.cellar.temp is it dead?").ok();
    }
    f.run("account add root role=admin");
    f.account("ann", "role=member");
    f.run("schedule home.cellar.temp 1s check the battery");
    world.advance(3 * SECOND);
    assert_eq!(f.monitor("home/cellar/temp")["state"], "new");

    let token = f.token("ann");
    let sensor = Connect {
        id: "sensor",
        will: Some(("home/cellar/temp", 0)),
        token: &token,
        ..Connect::default()
    };
    let mut mqtt = sensor.connect_on(f.hub.socket());
    let parts: [&[u8]; 3] = [&brokers::text("home/cellar/temp"), &[0], b"12.5"];
    mqtt.socket.send(brokers::packet(0x30, &parts));
    world.advance(SECOND);
    let alive = f.monitor("home.cellar.temp");
    assert_eq!(alive["state"], "up");

    // A will says that the device is gone.
    drop(mqtt);
    world.advance(3 * SECOND);
    let after_will = f.monitor("home.cellar.temp");
    for field in ["state", "last_success_at", "deadline", "runs"] {
        assert_eq!(after_will[field], alive[field]);
    }
    f.run("monitor delete home/cellar/temp");
    assert_eq!(
        f.operator.call("monitor add home/#/temp").code(),
        "bad-channel"
    );
}

fn topic_needs_permission_on_its_channel(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut device = f.account("device", "");
    f.run("allow device home.> write");
    f.run("allow device office/door write");
    device.call("monitor add home/door").ok();
    assert_eq!(device.call("monitor add office/door").code(), "not-allowed");

    // With this option, the name is not a topic.
    device.call("monitor add office/door kind=ping").ok();
    let again = device.call("monitor add office/door every=1h");
    assert_eq!(again.json()["monitor"]["kind"], "ping");
    device.call("monitor delete office/door").ok();
}

fn ambiguous_ping_url_is_rejected(world: &World) {
    let mut f = Fixture::start(world.hub());
    let path = add(&mut f, "backup");
    for suffix in [
        "?rid=7/fail",
        "?create=1/3",
        "?create=13",
        "?status=down",
        "?rid=",
        "/",
    ] {
        let response = f.hub.http(&format!("GET {path}{suffix}"), &[], "");
        assert_eq!(response.code(), 40000, "{suffix}");
    }
    assert_eq!(f.monitor("backup")["state"], "new");
}

fn alert_shows_the_end_of_the_output(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("backup", "hook", "");
    let path = add(&mut f, "backup");
    let output = "copying…\n".repeat(3_000) + "no space left\n";
    f.hub.http(&format!("POST {path}/2"), &[], output);

    let page = summary(&f.next(&hook));
    assert!(
        page.starts_with("alert.opened The job failed: exit status 2\n…"),
        "{page}"
    );
    assert!(page.ends_with("copying…\nno space left"), "{page}");
}

fn stuck_run_is_not_hidden_by_another(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("backup", "hook", "");
    let path = add(&mut f, "backup every=1d grace=10m");
    ping(&f.hub, &path, "/start?rid=stuck");
    ping(&f.hub, &path, "/start?rid=other");
    world.fast_forward(MINUTE);
    ping(&f.hub, &path, "?rid=other");

    world.fast_forward(10 * MINUTE);
    expect(&mut f, &hook, "alert.opened The job has not finished");
    assert_eq!(statuses(&mut f, "backup"), ["success", "timeout"]);
    let duration_ms = f.monitor("backup")["runs"][0]["duration_ms"].as_u64();
    assert_eq!(duration_ms.unwrap() / 1000, 60);
}

fn restart(f: Fixture, world: &World) -> Fixture {
    f.hub.stop();
    world.advance(SECOND);
    Fixture::start(world.hub())
}

fn every_kind_of_outage_excuses_one_run(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("backup", "hook", "");
    let path = add(&mut f, "backup every=1h grace=5m");
    for outage in ["restart", "database", "freeze", "suspension", "clock"] {
        ping(&f.hub, &path, "");
        world.fast_forward(HOUR - 10 * SECOND);
        match outage {
            "restart" => f = restart(f, world),
            "database" => world.set_database_fault(Some(DatabaseFault::Down)),
            "freeze" => f.hub.freeze(10 * MINUTE),
            "suspension" => world.suspend(10 * MINUTE),
            _ => world.jump_clock(600),
        }
        world.fast_forward(11 * MINUTE);
        world.set_database_fault(None);
        world.fast_forward(30 * MINUTE);
        assert_eq!(statuses(&mut f, "backup")[0], "excused", "{outage}");
    }
    assert_eq!(f.sent(&hook), NOTHING);

    world.fast_forward(15 * MINUTE);
    expect(&mut f, &hook, "alert.opened No heartbeat");
}

fn second_outage_does_not_hide_a_dead_job(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("backup", "hook", "");
    add(&mut f, "backup every=1h grace=5m");
    for _ in 0..2 {
        world.fast_forward(HOUR);
        f = restart(f, world);
    }
    world.fast_forward(5 * MINUTE);
    expect(&mut f, &hook, "alert.opened No heartbeat");
    assert_eq!(statuses(&mut f, "backup"), ["missed", "excused"]);
}

fn restart_at_another_time_changes_no_deadline(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("backup", "hook", "");
    add(&mut f, "backup every=1h grace=30m");
    let deadline = f.monitor("backup")["deadline"].clone();
    for _ in 0..4 {
        world.fast_forward(22 * MINUTE);
        f = restart(f, world);
        assert_eq!(f.monitor("backup")["deadline"], deadline);
    }
    world.fast_forward(2 * MINUTE);
    expect(&mut f, &hook, "alert.opened No heartbeat");
}

fn surviving_server_excuses_nothing(world: &World) {
    let mut f = Fixture::start(world.hub());
    add(&mut f, "backup every=10s grace=10s");
    let beta = world.hub_named("beta").start();
    world.advance(5 * SECOND);
    beta.kill();
    world.advance(5 * SECOND);
    let _beta = world.hub_named("beta").start();
    world.advance(11 * SECOND);
    assert_eq!(statuses(&mut f, "backup"), ["missed"]);
}

fn healthy_jobs_raise_no_alarm_after_downtime(world: &World) {
    const JOBS: usize = 60;
    let mut f = Fixture::start(world.hub());
    // One job is due in each minute of the hour.
    let paths: Vec<_> = (0..JOBS)
        .map(|job| {
            world.fast_forward(MINUTE);
            let schedule = match job % 2 {
                0 => "every=1h".to_owned(),
                _ => format!(r#"cron="{} * * * *" tz=UTC"#, (job + 1) % 60),
            };
            add(&mut f, &format!("jobs.{job} {schedule} grace=2m"))
        })
        .collect();

    f.hub.kill();
    world.suspend(DAY + 30 * MINUTE);
    let mut f = Fixture::start(world.hub());
    let dead = 40;
    for job in (30..JOBS).chain(0..30) {
        world.fast_forward(MINUTE);
        if job != dead {
            ping(&f.hub, &paths[job], "");
        }
    }
    let alerts = f.run("alerts jobs.> state=all")["alerts"].clone();
    let channels = alerts
        .as_array()
        .unwrap()
        .iter()
        .map(|alert| &alert["channel"]);
    assert_eq!(Vec::from_iter(channels), ["jobs.40"]);
}

fn corrected_clock_postpones_nothing(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("jobs.>", "hook", "");
    let paused = f.webhook("ops", "paused", "");
    let path = add(&mut f, "jobs.pinged every=10m grace=1m");
    add(&mut f, "jobs.excused every=20m grace=1m");

    world.jump_clock(86_400);
    world.advance(3 * SECOND);
    ping(&f.hub, &path, "");
    add(&mut f, "jobs.created every=30m grace=1m");
    f.run("silence jobs.> 5m");
    f.respond(&paused, Response::RetryAfter(60));
    f.run("publish ops queued");
    f.next(&paused);
    f.wait_until_failing(&paused);
    f.respond(&paused, Response::OK);

    world.jump_clock(-86_400);
    world.fast_forward(2 * MINUTE);
    assert_eq!(f.sent(&paused), ["message queued"]);
    for channel in ["jobs.pinged", "jobs.excused", "jobs.created"] {
        world.fast_forward(10 * MINUTE);
        assert_eq!(f.next(&hook).json()["channel"], channel);
        f.run(&format!("alert ack {channel}"));
        f.sent(&hook);
    }
}

fn hub_without_deadlines_writes_no_stamps(world: &World) {
    let _hub = world.hub().start();
    world.advance(5 * SECOND);
    assert_eq!(world.sql("SELECT alive_ms FROM hub"), ["0"]);
}

fn lone_server_rarely_writes_its_stamp_but_notices_a_pause(world: &World) {
    let mut f = Fixture::start(world.hub());
    add(&mut f, "backup every=1d");
    let mut stamps = Vec::new();
    for _ in 0..50 {
        world.advance(5 * SECOND);
        stamps.push(world.sql("SELECT alive_ms FROM hub"));
    }
    stamps.dedup();
    assert_eq!(stamps.len(), 3);

    let outages = || world.sql("SELECT (end_ms - start_ms) / 10000 FROM outage WHERE start_ms > 0");
    world.suspend(20 * SECOND);
    world.advance(40 * SECOND);
    assert_eq!(outages(), ["2"]);

    // A server that joins does not mistake the old stamp for an outage.
    let _beta = world.hub_named("beta").start();
    world.advance(5 * SECOND);
    assert_eq!(outages(), ["2"]);
}
