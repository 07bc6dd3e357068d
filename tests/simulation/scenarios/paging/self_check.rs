//! The hub watches itself: its own alerts, the notice without a database, its health and the
//! watchdog.

use crate::fixture::{Fixture, NOTHING, certificate, device, is_notice, summary, text};
use hubbub_simulation::{DAY, DatabaseFault, Hub, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::Backend;
use hubbub_tests::environment::receiver::Response;
use serde_json::json;

simulate!(
    own_alert_pages_the_admins_once_and_follows_the_problem,
    only_admins_see_and_handle_own_alerts_and_nobody_forges_them,
    own_alert_reopens_in_the_name_of_the_hub,
    certificate_alert_ends_with_its_server,
    admins_hear_of_failing_targets_unpaged_alerts_and_quotas,
    own_alerts_do_not_name_private_channels,
    admins_are_paged_for_each_account_with_rejected_schedules,
    rejected_schedule_is_reported_whichever_commit_fails,
    corrupt_schedule_is_reported_and_deleted,
    each_database_outage_is_announced_once,
    hanging_database_is_an_outage,
    notice_of_an_outage_is_retried_until_it_is_superseded,
    notice_of_an_outage_waits_as_long_as_each_target_asks,
    only_an_alert_that_reaches_nobody_makes_the_hub_unhealthy,
    watchdog_is_pinged_only_while_the_hub_can_page,
    watchdog_gets_no_stale_ping_and_its_route_ends_with_the_option,
    admins_hear_of_a_watchdog_that_gets_no_pings,
);

const DATABASE_DOWN: &str = "the database does not accept alerts";
const PAGE_OVERDUE: &str = "an alert has reached nobody for two minutes";

/// Returns the type and the title of each request for `path` that has not been taken yet.
fn titles(path: &str) -> Vec<String> {
    let events = Receiver
        .take(path)
        .into_iter()
        .map(|request| request.json());
    events
        .filter(|event| !is_notice(event))
        .map(|event| {
            format!(
                "{} {}",
                text(&event["type"]),
                text(&event["headers"]["title"])
            )
        })
        .collect()
}

/// Returns `ok`, or the reason why the hub cannot page.
fn health(hub: &Hub) -> String {
    let response = hub.http("GET /v1/health/paging", &[], "");
    let body: serde_json::Value = serde_json::from_str(&response.body).unwrap();
    let reason = body["reason"].as_str();
    assert_eq!(response.status, reason.map_or(200, |_| 503));
    reason.unwrap_or("ok").to_owned()
}

fn own_alert_pages_the_admins_once_and_follows_the_problem(world: &World) {
    const OPENED: &str = "alert.opened The hub is running out of disk space";
    let mut f = Fixture::with_accounts(world.hub());
    let beta = Fixture::start(world.hub_named("beta"));
    let mut subscriber = beta.subscriber("$sys.alerts");
    f.run("account add bob");
    f.contact("root", "root", "");
    f.contact("bob", "bob", "");
    f.webhook("$sys.alerts", "team", "");

    world.set_available_disk(9);
    world.advance(20 * SECOND);
    assert_eq!([titles("root"), titles("team")], [[OPENED]; 2]);
    assert_eq!(titles("bob"), NOTHING);
    assert_eq!(subscriber.drain_events().len(), 1);
    assert_eq!(f.alert("$sys.alerts", "disk")["count"], 1);

    // A new device gets the alert, and resolving it by hand does not make the problem go away.
    f.contact("root", "laptop", "");
    Receiver.next("laptop");
    f.run("alert resolve $sys.alerts disk");
    world.advance(10 * SECOND);
    assert_eq!(titles("root").last().unwrap(), OPENED);

    world.set_available_disk(11);
    world.advance(10 * SECOND);
    assert_eq!(f.alert("$sys.alerts", "disk")["state"], "open");
    world.set_available_disk(20);
    world.advance(10 * SECOND);
    assert_eq!(Receiver.next("root").json()["type"], "alert.resolved");
    assert_eq!(titles("root"), NOTHING);
}

fn only_admins_see_and_handle_own_alerts_and_nobody_forges_them(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=admin");
    let mut bob = f.account("bob", "can=read-write=>");
    world.set_available_disk(1);
    world.advance(10 * SECOND);

    assert_eq!(bob.call("alerts").json()["alerts"], json!([]));
    assert_eq!(ann.call("alerts").json()["alerts"][0]["key"], "disk");
    for command in [
        "silence $sys.alerts 1h",
        "alert ack $sys.alerts disk",
        "alert resolve $sys.alerts disk",
    ] {
        assert_eq!(bob.call(command).code(), "not-allowed", "{command}");
        ann.call(command).ok();
    }
    for command in [
        "alert open $sys.alerts forged",
        "publish $sys.alerts forged",
        "monitor add $sys.alerts every=1h",
    ] {
        assert_eq!(ann.call(command).code(), "not-allowed", "{command}");
    }

    f.run("account change ann role=member");
    assert_eq!(f.run("silences")["silences"], json!([]));
}

fn own_alert_reopens_in_the_name_of_the_hub(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    world.set_available_disk(1);
    world.advance(10 * SECOND);
    f.run("alert ack $sys.alerts for=1m disk");
    f.contact("root", "root", "");
    world.advance(MINUTE + SECOND);
    assert_eq!(Receiver.next("root").json()["from"], "$hub");
}

fn admins_hear_of_failing_targets_unpaged_alerts_and_quotas(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    f.run("policy set ops channels=ops person:bob");
    bob.call("alert open ops key=a fire").ok();
    world.advance(130 * SECOND);
    assert!(health(&f.hub).contains("no admin has a contact method"));
    f.contact("root", "root", "");
    let expect = |seconds: u32, expected: &str| {
        world.advance(seconds * SECOND);
        let mut titles = titles("root");
        titles.retain(|title| !title.contains("On call has a gap"));
        assert_eq!(titles, [expected]);
    };
    expect(6, "alert.opened Alerts page nobody");
    assert_eq!(health(&f.hub), "ok");

    let phone = f.contact("bob", "bob", "");
    f.respond(&phone, Response::Status(404));
    expect(10, "alert.resolved Alerts page nobody");
    expect(20, "alert.opened Pages do not arrive");
    // An acknowledgment does not show that the target works.
    f.run("alert ack ops a");
    world.advance(MINUTE);
    f.respond(&phone, Response::OK);
    f.run(&format!("contact test {}", phone.id));
    expect(6, "alert.resolved Pages do not arrive");

    f.run("alert open ops key=b flood");
    f.run(&format!("contact delete {}", phone.id));
    expect(35, "alert.opened Alerts page nobody");
    // An acknowledgment does not hide the next alert in the channel.
    f.run("alert ack $sys.alerts unpaged-alerts");
    world.advance(SECOND);
    titles("root");
    f.run("alert open ops key=c storm");
    expect(30, "alert.opened Alerts page nobody");

    world.sql("UPDATE quota_usage SET used = 1000 WHERE resource = 'alerts'");
    expect(6, "alert.opened New alerts are being rejected");
    assert!(text(&f.alert("$sys.alerts", "alert-quota")["text"]).contains("\n- bob\n"));
}

fn own_alerts_do_not_name_private_channels(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    for channel in ["merger", "layoffs"] {
        bob.call(&format!("private create {channel}")).ok();
        bob.call(&format!("alert open {channel} fire")).ok();
    }
    let pager = f.pager("merger", "pager", "");
    f.respond(&pager, Response::Status(500));
    f.person("eve");
    f.run("policy set staff channels=layoffs person:eve");
    world.advance(MINUTE);

    for (key, subject) in [
        ("failing-targets", "in the escalation policy pager"),
        ("unpaged-alerts", "a private channel"),
        ("coverage-gaps", "eve may not read a private channel"),
    ] {
        let report = text(&f.alert("$sys.alerts", key)["text"]);
        assert!(report.contains(subject), "{report}");
        assert!(!report.contains("merger") && !report.contains("layoffs"));
    }
}

fn certificate_alert_ends_with_its_server(world: &World) {
    let dir = tempfile::tempdir().unwrap();
    let mut f = Fixture::start(world.hub());
    let beta = world.hub_named("beta").tls(certificate(dir.path())).start();
    world.sql("INSERT INTO peer VALUES ('id', 'beta', '127.0.0.1:7412', 0)");
    world.partition();
    let mut alert_after = |duration| {
        world.fast_forward(duration);
        world.advance(10 * SECOND);
        let alert = f.alert("$sys.alerts", "certificate@beta");
        json!([alert["state"], alert["priority"], alert["count"]])
    };

    assert_eq!(alert_after(4 * DAY), json!([null, null, null]));
    assert_eq!(alert_after(2 * DAY), json!(["open", 3, 1]));
    assert_eq!(alert_after(12 * DAY), json!(["open", 4, 2]));
    assert_eq!(alert_after(2 * DAY), json!(["open", 5, 3]));
    beta.kill();
    world.sql("DELETE FROM peer");
    assert_eq!(alert_after(SECOND)[0], "resolved");
}

fn admins_are_paged_for_each_account_with_rejected_schedules(world: &World) {
    let opened = |name| format!("alert.opened A message that {name} scheduled was not published");
    let mut f = Fixture::with_accounts(world.hub());
    let mut eve = f.account("eve", "role=member");
    let mut bob = f.account("bob", "role=member");
    f.contact("root", "root", "");
    eve.call("private create plans bob").ok();
    bob.call("name backup").ok();
    bob.call("schedule plans 2m secret").ok();
    let long_name = "x".repeat(200);
    for delay in ["1m", "2m", "2m", "3m"] {
        eve.call(&format!("schedule {long_name} {delay} junk")).ok();
    }
    eve.call("private remove plans bob").ok();
    f.run(&format!("deny eve {long_name}"));

    world.advance(MINUTE + 20 * SECOND);
    assert_eq!(titles("root"), [opened("eve")]);
    let alert = f.alert("$sys.alerts", "rejected-schedules:eve").to_string();
    assert!(
        alert.contains("xxx…") && !alert.contains(&long_name),
        "{alert}"
    );
    f.run("alert ack $sys.alerts rejected-schedules:eve");
    world.advance(SECOND);
    Receiver.take("root");

    // Eve's further rejections neither page nor hide Bob's.
    world.advance(2 * MINUTE);
    assert_eq!(titles("root"), [opened("bob")]);
    let alert = f.alert("$sys.alerts", "rejected-schedules:bob").to_string();
    for part in ["to a private channel", "may no longer write"] {
        assert!(alert.contains(part), "{alert}");
    }
    assert!(
        !alert.contains("secret") && !alert.contains("plans"),
        "{alert}"
    );
    assert_eq!(f.run("schedules")["schedules"], json!([]));

    // One stays resolved, and the other ends by itself.
    f.run("alert resolve $sys.alerts rejected-schedules:eve");
    world.fast_forward(DAY);
    world.advance(MINUTE);
    assert_eq!(f.run("alerts")["alerts"], json!([]));
}

fn rejected_schedule_is_reported_whichever_commit_fails(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    // The commits claim the schedule, open the alert, and delete the schedule. Those of the
    // self-check can come in between.
    for successes in 0..5 {
        bob.call(&format!("schedule ops{successes} 7s hello")).ok();
        f.run(&format!("deny bob ops{successes}"));
        world.advance(7 * SECOND - SECOND / 10);
        for _ in 0..successes {
            world.advance_to_commit();
        }
        world.set_database_fault(Some(DatabaseFault::RejectsCommits));
        world.advance_to_commit();
        world.set_database_fault(None);

        world.advance(15 * SECOND);
        let alert = f.alert("$sys.alerts", "rejected-schedules:bob");
        assert_eq!(alert["state"], "open", "after {successes} commits");
        assert_eq!(f.run("schedules")["schedules"], json!([]));
        f.run("alert resolve $sys.alerts rejected-schedules:bob");
    }
}

fn corrupt_schedule_is_reported_and_deleted(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.contact("root", "root", "");
    f.run("schedule backups 1m lost");
    f.run("schedule ops key=daily 1m replaced");
    world.sql("UPDATE job SET metadata = '{' WHERE channel IN ('backups', 'ops')");
    f.run("schedule ops key=daily 1m intact");
    assert_eq!(f.run("schedules")["schedules"][0]["data"], "intact");

    world.advance(MINUTE + 30 * SECOND);
    assert_eq!(
        titles("root"),
        ["alert.opened A scheduled message was not published"]
    );
    let alert = f.alert("$sys.alerts", "rejected-schedules-corrupt");
    assert_eq!(alert["state"], "open");
    assert!(alert.to_string().contains("backups"), "{alert}");
    assert_eq!(world.sql("SELECT count(*) FROM schedule"), ["0"]);
    assert_eq!(f.run("history ops")["messages"][0]["data"], "intact");
}

fn each_database_outage_is_announced_once(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("account add bob");
    f.contact("root", "root", "");
    // The notice waits for no step, and goes to each address once.
    f.run("policy set hub channels=$sys.alerts 1h=admins");
    f.webhook("$sys.alerts", "team", "");
    f.contact("root", "team", "");
    f.contact("bob", "bob", "");
    let fail_for = |fault, seconds: u32| {
        world.set_database_fault(Some(fault));
        world.advance(seconds * SECOND);
        world.set_database_fault(None);
    };

    fail_for(DatabaseFault::Down, 8);
    world.advance(15 * SECOND);
    assert_eq!(titles("root"), NOTHING);

    for fault in [DatabaseFault::Down, DatabaseFault::RejectsCommits] {
        fail_for(fault, 20);
        assert_eq!(health(&f.hub), DATABASE_DOWN);
        assert_eq!(f.hub.http("GET /v1/health", &[], "").status, 200);
        world.advance(4 * SECOND);
        fail_for(fault, 30);
        assert_eq!(
            [titles("root"), titles("team")],
            [["message The hub cannot page"]; 2]
        );
        world.advance(15 * SECOND);
        assert_eq!(
            [titles("root"), titles("team")],
            [["message The hub can page again"]; 2]
        );
        assert_eq!(health(&f.hub), "ok");
    }

    f.run("silence $sys.alerts 1h");
    fail_for(DatabaseFault::Down, 20);
    assert_eq!([titles("root"), titles("bob")], [NOTHING; 2]);
}

fn notice_of_an_outage_is_retried_until_it_is_superseded(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = f.contact("root", "root", "");
    f.respond(&phone, Response::Status(503));
    world.set_database_fault(Some(DatabaseFault::Down));
    world.advance(2 * MINUTE);
    Receiver.take("root");
    f.respond(&phone, Response::OK);
    world.advance(3 * MINUTE);
    assert_eq!(titles("root"), ["message The hub cannot page"]);
    world.set_database_fault(None);
    world.advance(MINUTE);
    assert_eq!(titles("root"), ["message The hub can page again"]);

    f.respond(&phone, Response::Status(503));
    world.set_database_fault(Some(DatabaseFault::Down));
    world.advance(MINUTE);
    world.set_database_fault(None);
    world.advance(20 * SECOND);
    Receiver.take("root");
    f.respond(&phone, Response::OK);
    world.advance(3 * MINUTE);
    assert_eq!(titles("root"), ["message The hub can page again"]);
}

fn notice_of_an_outage_waits_as_long_as_each_target_asks(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let [failing, busy] = ["failing", "busy"].map(|path| f.contact("root", path, ""));
    world.advance(MINUTE);
    Receiver.take("busy");
    f.respond(&failing, Response::Status(503));
    f.respond(&busy, Response::RetryAfter(120));
    world.set_database_fault(Some(DatabaseFault::Down));
    Receiver.next("busy");
    f.respond(&busy, Response::OK);
    world.advance(110 * SECOND);
    assert_eq!(titles("busy"), NOTHING);
    assert!(titles("failing").len() > 2);
    world.advance(2 * MINUTE);
    assert_eq!(titles("busy"), ["message The hub cannot page"]);
}

fn hanging_database_is_an_outage(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.hub.stall_database(MINUTE);
    world.advance(11 * SECOND);
    assert_eq!(f.run("stats")["paging"], DATABASE_DOWN);
    world.advance(MINUTE);
    assert_eq!(f.run("stats")["paging"], "ok");
}

fn only_an_alert_that_reaches_nobody_makes_the_hub_unhealthy(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    let health_after = |hub: &Hub, duration| {
        world.fast_forward(duration);
        world.advance(6 * SECOND);
        health(hub)
    };
    Receiver.respond("broken", Response::Status(500));

    let target = device("https://push.example.org/broken");
    bob.call(&format!("contact add {target}")).ok();
    bob.call("conversation add own notify=all").ok();
    f.contact("root", "root", "");
    f.run("account add idle role=member");
    f.run("policy set void channels=own,shared person:idle");
    bob.call("alert open own unreachable").ok();
    f.webhook("shared", "broken", "");
    f.webhook("shared", "working", "");
    f.run("alert open shared reached");
    assert_eq!(health_after(&f.hub, 3 * MINUTE), "ok");

    f.pager("ops", "broken", "repeat=30s");
    f.run("alert open ops unreachable");
    assert_eq!(health_after(&f.hub, MINUTE), "ok");
    assert_eq!(health_after(&f.hub, MINUTE), PAGE_OVERDUE);
    f.run("silence ops 1h");
    assert_eq!(health_after(&f.hub, SECOND), "ok");
    f.run("silence ops off");
    assert_eq!(health_after(&f.hub, 3 * MINUTE), PAGE_OVERDUE);
    f.run("alert ack ops");
    assert_eq!(health_after(&f.hub, SECOND), "ok");
}

#[test]
fn stuck_timer_makes_the_hub_unhealthy() {
    // The first fault prevents the claim of the timer, and the second its effect.
    for statement in ["UPDATE ON job", "INSERT ON alert"] {
        World::run(Backend::Sqlite, 0, |world| {
            let mut f = Fixture::start(world.hub());
            f.run("monitor add backup every=10s grace=10s");
            world.advance(SECOND);
            world.sql(&format!(
                "CREATE TRIGGER stuck BEFORE {statement} BEGIN SELECT RAISE(ABORT, ''); END"
            ));
            world.advance(160 * SECOND);
            assert_eq!(
                health(&f.hub),
                "the timers of alerts or monitors are overdue"
            );
            world.sql("DROP TRIGGER stuck");
            world.advance(20 * SECOND);
            assert_eq!(health(&f.hub), "ok");
        });
    }
}

fn start_with_watchdog(world: &World, name: &str) -> Hub {
    let args = ["--watchdog", &Receiver.url("dog")];
    world.hub_named(name).args(args).start()
}

fn watchdog_is_pinged_only_while_the_hub_can_page(world: &World) {
    let mut f = Fixture::new(start_with_watchdog(world, "alpha"));
    let _beta = start_with_watchdog(world, "beta");
    let pings_during = |duration| {
        Receiver.take("dog");
        world.advance(duration);
        Receiver.take("dog").len()
    };
    assert_eq!(summary(&Receiver.next("dog")), "message The hub can page.");
    assert_eq!(pings_during(2 * MINUTE), 2);

    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    assert_eq!(pings_during(2 * MINUTE), 0);
    world.set_database_fault(None);
    assert_eq!(pings_during(20 * SECOND), 1);

    let pager = f.webhook("ops", "pager", "");
    f.respond(&pager, Response::Status(500));
    f.run("alert open ops fire");
    world.fast_forward(130 * SECOND);
    assert_eq!(pings_during(70 * SECOND), 0);
    f.run("alert ack ops");
    assert_eq!(pings_during(10 * SECOND), 1);
}

fn watchdog_gets_no_stale_ping_and_its_route_ends_with_the_option(world: &World) {
    Receiver.respond("dog", Response::RetryAfter(200));
    let mut f = Fixture::new(start_with_watchdog(world, "alpha"));
    Receiver.next("dog");
    Receiver.respond("dog", Response::OK);

    // The last ping is queued while the hub can page, and would be sent when it no longer can.
    let pager = f.webhook("ops", "pager", "");
    f.respond(&pager, Response::Status(500));
    f.run("alert open ops fire");
    world.advance(210 * SECOND);
    assert_eq!(Receiver.take("dog").len(), 0);

    let routes = f.run("routes $sys.>")["routes"].clone();
    assert_eq!(routes[0]["source"], "$sys.watchdog");
    assert_eq!(routes[0]["waiting"], 0);
    assert!(!routes.to_string().contains("/dog"), "{routes}");

    f.hub.kill();
    let mut f = Fixture::start(world.hub());
    world.advance(SECOND);
    assert_eq!(f.run("routes $sys.>")["routes"], json!([]));
}

fn admins_hear_of_a_watchdog_that_gets_no_pings(world: &World) {
    Receiver.respond("dog", Response::Status(404));
    let mut f = Fixture::new(start_with_watchdog(world, "alpha"));
    f.run("account add root role=admin");
    f.contact("root", "root", "");
    world.advance(100 * SECOND);
    assert!(f.alert("$sys.alerts", "watchdog").is_null());
    Receiver.take("root");
    world.advance(30 * SECOND);
    assert_eq!(titles("root"), ["alert.opened Pings to the watchdog fail"]);

    let id = f.run("routes $sys.>")["routes"][0]["id"].clone();
    let deleted = f.operator.call(&format!("route delete {id}"));
    assert_eq!(deleted.code(), "bad-argument");
    Receiver.respond("dog", Response::OK);
    world.advance(MINUTE);
    assert_eq!(
        titles("root"),
        ["alert.resolved Pings to the watchdog fail"]
    );
}
