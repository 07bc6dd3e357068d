//! Every change to paging or access names its account, and does not silently outlast its rights.

use crate::delivery::fixture::{Fixture, NOTHING, summary, text};
use hubbub_tests::{Hub, Storage, hub, on_every_store, wait};
use serde_json::{Value, json};

on_every_store!(
    acknowledgments_end_with_a_revocation_but_not_with_a_logout,
    silences_and_acknowledgments_end_with_their_authors_access,
    admins_are_told_what_a_departure_affects,
);

fn with_json_log() -> Fixture {
    Fixture::with_accounts(hub::builder().args(["--log-format", "json"]))
}

/// Waits for an audit event whose object and change start with these texts, and returns its author.
fn logged_author(hub: &Hub, object: &str, change: &str) -> String {
    let starts = |value: &Value, start: &str| value.as_str().is_some_and(|v| v.starts_with(start));
    wait::until(&format!("{object} {change} in the log"), || {
        hub.log()
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
            .find(|event| starts(&event["object"], object) && starts(&event["change"], change))
            .map(|event| text(&event["by"]))
    })
}

#[test]
fn repeated_command_is_audited_once() {
    let mut f = with_json_log();
    let hook = f.receiver.url("hook");
    let commands = [
        "account add bob role=member",
        "account change bob role=user",
        "allow bob ops read",
        "ban 192.0.2.9",
        "create ops keep=30d",
        "topic ops urgent",
        "monitor add backup",
        &format!("route add ops {hook}"),
        &format!("contact add person=bob {hook}"),
        "rotation set day bob from=00:00 tz=UTC",
        "policy set ops channels=ops rotation:day",
        "provider set pushover https://app@pushover.example.org",
    ];
    let mut count_after = |marker: &str, commands: &[&str]| {
        for command in commands {
            f.run(command);
        }
        f.run(&format!("account add {marker}"));
        logged_author(&f.hub, &format!("account/{marker}"), "");
        f.hub.log().matches(r#""change":"#).count()
    };
    let first = count_after("first", &commands);
    let second = count_after("second", &commands[1..]);
    assert_eq!(second, first + 1, "{}", f.hub.log());
}

#[test]
fn changes_name_the_account_instead_of_the_connection() {
    let mut f = with_json_log();
    let mut eve = f.account("eve", "role=admin");
    eve.call("name maintenance").ok();
    eve.call("alert open ops key=a fire").ok();
    eve.call("subscribe jobs group=workers ack=on").ok();

    for (command, object, change) in [
        ("silence > 1h", "silence/>", "set until"),
        ("silence logs 1h", "silence/logs", "set until"),
        ("silence logs off", "silence/logs", "lifted"),
        ("route add ops http://a.invalid", "route/", "added from ops"),
        ("route add ops http://a.invalid priority=5", "route/", "set"),
        ("route retry ops http://a.invalid", "route/", "retried"),
        (
            "route delete ops http://a.invalid",
            "route/",
            "deleted from ops",
        ),
        (
            "contact add person=root http://a.invalid",
            "contact/",
            "added for root",
        ),
        (
            "contact add person=root after=5m http://a.invalid",
            "contact/",
            "set",
        ),
        (
            "contact delete person=root http://a.invalid",
            "contact/",
            "deleted",
        ),
        (
            "provider set pushover http://app@a.invalid",
            "provider/pushover",
            "set to http://a.invalid",
        ),
        ("provider delete pushover", "provider/pushover", "deleted"),
        ("rotation set day root", "rotation/day", "created"),
        ("rotation override day", "rotation/day", "added override 1"),
        ("rotation cancel day 1", "rotation/day", "canceled"),
        (
            "policy set db channels=db rotation:day",
            "policy/db",
            "created",
        ),
        ("policy set db http://a.invalid", "target/", "added"),
        ("policy delete db", "policy/db", "deleted"),
        ("rotation delete day", "rotation/day", "deleted"),
        ("monitor add backup", "monitor/backup", "added"),
        ("monitor add backup every=9d", "monitor/backup", "set"),
        ("monitor delete backup", "monitor/backup", "deleted"),
        ("alert ack ops a", "alert/ops/", "acked"),
        ("create logs keep=2d", "channel/logs", "retention"),
        ("delete logs", "channel/logs", "deleted"),
        ("group delete workers jobs", "group/jobs/workers", "deleted"),
        ("welcome scope=server hello", "welcome", "changed"),
        ("allow everyone status read", "rule/everyone/status", "set"),
        ("ban 192.0.2.9", "ban/192.0.2.9", "banned"),
        ("token create root", "token/", "created for root"),
    ] {
        eve.call(command).ok();
        assert_eq!(logged_author(&f.hub, object, change), "eve", "{command}");
    }

    assert_eq!(eve.call("topic ops urgent").json()["set_by"], "eve");
    assert_eq!(f.run("silences")["silences"][0]["by"], "eve");
    let access = f.run("access");
    assert_eq!(access["rules"][0]["by"], "eve");
    assert_eq!(access["bans"][0]["by"], "eve");
    assert_eq!(f.run("access root")["tokens"][0]["by"], "eve");
    let as_user = f.account("bob", "").call("access");
    assert!(as_user.json()["rules"][0]["by"].is_null());

    let headers = json!({"alert": "resolved", "sequence": "a"});
    eve.call_json(json!({"op": "publish", "channel": "ops", "data": "x", "headers": headers}))
        .ok();
    assert_eq!(logged_author(&f.hub, "alert/ops/", "resolved"), "eve");
    let alert = f.alert("ops", "a");
    for field in ["opened_by", "acked_by", "resolved_by"] {
        assert_eq!(alert[field], "eve", "{field}");
    }
}

#[test]
fn operator_is_not_anonymous() {
    let mut f = with_json_log();
    assert_eq!(f.operator.whoami("name"), "operator");
    let mut eve = f.account("eve", "role=member");
    assert_eq!(eve.call("name Operator").code(), "name-taken");

    let opened = f.run("alert open ops key=a fire");
    assert_eq!(opened["alert"]["opened_by"], "the operator");

    // Whoever changes the end of an acknowledgment answers for it.
    eve.call("alert ack ops a").ok();
    let snoozed = f.run("alert ack ops key=a for=1h");
    assert_eq!(snoozed["alert"]["acked_by"], "the operator");
    assert_eq!(logged_author(&f.hub, "alert/", "acked for"), "$operator");
}

fn silences_and_acknowledgments_end_with_their_authors_access(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    f.run("silence unrelated 1h");
    for (name, revocation) in [
        ("ann", "account delete ann"),
        ("bob", "ban bob"),
        ("carol", "account change carol role=user"),
        ("dan", "allow dan dan.> read"),
    ] {
        let mut client = f.account(name, "role=member");
        client.call(&format!("silence {name}.a 1d")).ok();
        f.run(&format!("alert open {name}.a silenced"));
        f.run(&format!("alert open {name}.b acknowledged"));
        client.call(&format!("alert ack {name}.b")).ok();
        let hook = f.webhook(&format!("{name}.>"), name, "");
        assert_eq!(f.sent(&hook), NOTHING);

        f.run(revocation);
        assert_eq!(f.run("silences")["silences"].as_array().unwrap().len(), 1);
        let pages = [f.next(&hook), f.next(&hook)].map(|page| summary(&page));
        for expected in ["silenced", "acknowledged"] {
            assert!(
                pages.iter().any(|page| page.ends_with(expected)),
                "{pages:?}"
            );
        }
    }

    f.run("account add eve role=member");
    let stolen = f.token("eve");
    let mut thief = f.login(&stolen);
    thief.call("silence ops 1d").ok();
    f.run(&format!("token delete {stolen}"));
    assert_eq!(f.run("silences")["silences"].as_array().unwrap().len(), 1);
}

fn admins_are_told_what_a_departure_affects(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub().args(["--log-format", "json"]));
    let phone = f.contact("root", "phone");
    f.run("account add bob role=member");
    let mut ann = f.account("ann", "role=admin can=read=ops");
    let chat = f.receiver.url("chat");
    for command in [
        &format!("contact add person=bob {}", f.receiver.url("pager")),
        &format!("route add ops {chat}"),
        "rotation set day bob",
        "policy set ops channels=ops rotation:day 10m=person:bob",
        "monitor add backup",
        "token create bob",
        "allow everyone status read",
        "ban 192.0.2.9",
    ] {
        ann.call(command).ok();
    }

    let warning = text(&f.run("account change ann role=user")["warning"]);
    let report = summary(&f.next(&phone));
    for (part, command) in [
        (
            "- the ban of 192.0.2.9\n- the rule for everyone on status",
            "",
        ),
        ("of bob", "hubbub contact delete"),
        ("/…", "hubbub route delete"),
        ("the ping URL of backup", "hubbub monitor regenerate backup"),
        ("of bob", "hubbub token create bob"),
    ] {
        assert!(report.contains(part), "{report}");
        assert!(
            warning.contains(part) && warning.contains(command),
            "{warning}"
        );
    }
    assert!(
        report.contains("the route from") && !report.contains("hubbub "),
        "{report}"
    );
    for action in ["add", "test", "delete"] {
        let reply = ann.call(&format!("route {action} ops {chat}"));
        assert_eq!(reply.code(), "not-allowed");
    }

    let warning = text(&f.run("account delete bob")["warning"]);
    let gap = "policy ops pages nobody: bob was deleted";
    assert!(warning.contains(gap), "{warning}");
    assert_eq!(logged_author(&f.hub, "policy/ops", gap), "$operator");
    // The gap also pages the admins.
    let mut sent = std::iter::repeat_with(|| summary(&f.next(&phone)));
    let report = sent.find(|text| text.starts_with("direct")).unwrap();
    assert!(
        report.contains("- the policy ops\n- the rotation day"),
        "{report}"
    );
}

fn acknowledgments_end_with_a_revocation_but_not_with_a_logout(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    f.run("account add eve role=member");
    f.run("allow everyone ops read-write");
    for key in ["own", "stolen", "anonymous"] {
        f.run(&format!("alert open ops key={key} {key}"));
    }
    let own = f.token("eve");
    let stolen = f.token("eve");
    let mut eve = f.login(&own);
    eve.call("alert ack ops own").ok();
    f.login(&stolen).call("alert ack ops stolen").ok();
    f.hub
        .http("POST /ops/anonymous", &["Alert: acked"], "x")
        .ok();
    let hook = f.webhook("ops", "hook", "");

    eve.send(&format!("token delete {own}"));
    f.hub.wait_for_log("revoked for eve");
    assert!(f.alert("ops", "own")["acked_until"].is_null());
    assert_eq!(f.alert("ops", "own")["state"], "acked");
    for (key, revocation) in [
        ("stolen", &*format!("token delete {stolen}")),
        ("anonymous", "allow everyone ops default"),
        ("own", "account delete eve"),
    ] {
        f.run(revocation);
        assert_eq!(summary(&f.next(&hook)), format!("alert.opened {key}"));
    }
}

#[test]
fn password_change_reports_the_lifted_silences() {
    let mut f = with_json_log();
    f.run("account add bob role=member old-password");
    let mut bob = f.login("bob old-password");
    bob.call("silence ops 1h").ok();
    assert_eq!(
        bob.call("password new-password").json()["warning"],
        "silence/ops was lifted, because bob set it with a revoked password or token"
    );
}

#[test]
fn lifting_a_silence_names_its_author() {
    let mut f = with_json_log();
    let mut ann = f.account("ann", "role=admin");
    for (name, options, shown) in [
        ("bob", "role=member", "ann"),
        ("script", "can=read-write=script", "(hidden)"),
    ] {
        ann.call(&format!("silence {name} 2h")).ok();
        let reply = f
            .account(name, options)
            .call(&format!("silence {name} off by={shown}"));
        let warning = text(&reply.json()["warning"]);
        assert!(warning.contains(&format!("that {shown} set")), "{warning}");
    }
    wait::until("two audit events", || {
        (f.hub.log().matches("ann had set").count() == 2).then_some(())
    });
}
