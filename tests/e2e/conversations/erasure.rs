//! Deleted text is gone from derived messages, from every table and from SQLite's files.

use crate::conversations::fixture::{Team, publish, text, texts};
use hubbub_tests::client::brokers::{self, Connect};
use hubbub_tests::environment::receiver::{Receiver, Response};
use hubbub_tests::environment::storage::Backend;
use hubbub_tests::{Storage, on_every_store, wait};
use serde_json::{Value, json};

on_every_store!(
    deleting_a_report_keeps_the_text_of_a_later_one,
    deletion_reaches_the_messages_of_an_alert,
    deletion_reaches_the_text_of_a_group_and_keeps_its_members,
    deleting_an_alert_keeps_what_others_wrote,
    edits_and_channel_deletions_reach_copies,
    deletions_leave_nothing_in_the_database,
);

const SECRET: &str = "swordfish";

fn deletion_reaches_the_messages_of_an_alert(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let mut ann = team.add("ann");
    // As an outsider, she would cause a notice, which cannot be recalled once it is sent.
    team.run("policy set titled channels=titled person:ann");
    let receiver = Receiver::start();
    let dead_letters = add_failing_route(&mut team, &receiver, "paged");
    let mut send = |channel: &str, data: &str, headers: Value| {
        let command =
            json!({"op": "publish", "channel": channel, "data": data, "headers": headers});
        let id = text(&ann.call_json(command).json()["id"]);
        format!("redact {channel} {id}")
    };

    let open = json!({"alert": "open", "sequence": "k", "title": SECRET, "alert-members": SECRET});
    let mut commands = Vec::from(
        ["snoozed", "titled", "paged"].map(|channel| send(channel, SECRET, open.clone())),
    );
    team.run("alert ack snoozed for=1s");
    // These take more than one page.
    for _ in 0..201 {
        send(
            "titled",
            "on it",
            json!({"alert": "acked", "sequence": "k"}),
        );
    }
    // The hub gives up on the page once its alert is over.
    team.run("alert resolve paged");
    wait_for_history(&mut team, &dead_letters, 1);
    team.run("monitor add job");
    commands.push(send("job", SECRET, json!({"heartbeat": "fail"})));
    wait_for_history(&mut team, "job", 2);
    team.run("alert ack job");
    wait_for_history(&mut team, "snoozed", 3);

    // Another occurrence with the same text is not a copy.
    team.run("monitor add cron");
    let [first, _] = [2, 5].map(|count| {
        let command = send("cron", "failed", json!({"heartbeat": "fail"}));
        wait_for_history(&mut team, "cron", count);
        team.run("alert resolve cron");
        command
    });
    commands.push(first);

    for command in commands {
        ann.call(&command).ok();
    }
    assert_gone(storage);
    assert_eq!(texts(&team.run("history titled 1")), ["on it"]);
    assert_eq!(
        texts(&team.run("history cron"))[..5],
        ["", "", "", "failed", "The job failed"]
    );
    assert_eq!(team.run("alerts snoozed")["alerts"][0]["state"], "open");
}

fn deletion_reaches_the_text_of_a_group_and_keeps_its_members(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let mut ann = team.add("ann");
    let receiver = Receiver::start();
    receiver.respond("hook", Response::Status(503));
    team.run(&format!("route add ops {}", receiver.url("hook")));
    let report = |state: &str, data: &str, members: &str| {
        let headers = json!({"alert": state, "sequence": "k", "alert-members": members});
        json!({"op": "publish", "channel": "ops", "data": data, "headers": headers})
    };
    let id = text(&ann.call_json(report("open", SECRET, "db1,db2")).json()["id"]);
    let other = r#"{"sender":"b","firing":{"db3":1},"omitted":0,"resolved":{},"ended_ms":0}"#;
    team.operator.call_json(report("open", "fire", other)).ok();
    team.operator
        .call_json(report("resolved", "ok", "db2"))
        .ok();
    team.run("alert ack ops");

    ann.call(&format!("redact ops {id}")).ok();
    assert_gone(storage);
    ann.call_json(report("resolved", "ok", "db1")).ok();
    assert_eq!(team.run("alerts ops")["alerts"][0]["state"], "acked");
}

fn deleting_an_alert_keeps_what_others_wrote(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let mut ann = team.add("ann");
    let mut bob = team.add("bob");
    let change = |state: &str, data: &str| {
        let headers = json!({"alert": state, "sequence": "k"});
        json!({"op": "publish", "channel": "ops", "data": data, "headers": headers})
    };
    let id = text(&ann.call_json(change("open", "disk full")).json()["id"]);
    let note = "Ann's backup caused this: disk full";
    bob.call_json(change("acked", note)).ok();
    bob.call("alert resolve ops").ok();

    ann.call(&format!("redact ops {id}")).ok();
    assert_eq!(texts(&team.run("history ops")), ["", note, ""]);
}

fn edits_and_channel_deletions_reach_copies(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let mut ann = team.add("ann");
    let receiver = Receiver::start();
    let dead_letters = add_failing_route(&mut team, &receiver, "out.*");
    let token = team.token("root");
    let device = Connect {
        id: "device",
        expiry_s: 200,
        token: &token,
        ..Connect::default()
    };
    let mut mqtt = device.connect(&team.servers[0]);
    mqtt.subscribe("out/edited", 1);
    mqtt.disconnect();

    let id = publish(&mut ann, "out.edited", SECRET);
    publish(&mut ann, "out.deleted", SECRET);
    let headers = json!({"channel": "out.deleted"});
    ann.call_json(
        json!({"op": "publish", "channel": "out.other", "data": "unrelated", "headers": headers}),
    )
    .ok();
    wait_for_history(&mut team, &dead_letters, 3);
    wait::until("the session's queue", || {
        (team.run("sessions")["sessions"][0]["queued"] == 1).then_some(())
    });

    ann.call(&format!("edit out.edited {id} sorry")).ok();
    team.run("delete out.deleted");
    assert_gone(storage);
    let mut letters = texts(&team.run(&format!("history {dead_letters}")));
    letters.sort();
    assert_eq!(letters, ["", "sorry", "unrelated"]);
    let mut mqtt = device.connect(&team.servers[0]);
    assert_eq!(mqtt.receive_and_ack(), "out/edited sorry");

    // A large retained message with QoS 0 is buffered for seconds.
    let payload = SECRET.repeat(4_000);
    let parts: [&[u8]; 3] = [&brokers::text("camera"), &[0], payload.as_bytes()];
    mqtt.socket.send(brokers::packet(0x31, &parts));
    wait_for_history(&mut team, "camera", 1);
    let id = text(&team.run("history camera")["messages"][0]["id"]);
    team.run(&format!("redact camera {id}"));
    assert_eq!(team.run("retained")["retained"], json!([]));
}

fn deletions_leave_nothing_in_the_database(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let mut ann = team.add("ann");

    // The first is staged, and the second takes several pages.
    for count in [1, 2_000] {
        publish(&mut ann, "ops", "before");
        team.run("search before");
        let id = publish(&mut ann, "ops", &SECRET.repeat(count));
        ann.call(&format!("redact ops {id}")).ok();
    }
    let authorization = format!("Authorization: Bearer {}", team.token("ann"));
    let headers = [&*authorization, "Filename: key.txt"];
    let upload = team.servers[0].http("PUT /ops", &headers, SECRET.repeat(2_000));
    ann.call(&format!("redact ops {}", text(&upload.ok()["id"])))
        .ok();
    assert_gone(storage);

    let route = team.run(&format!("route add quiet http://127.0.0.1:1/{SECRET}"));
    team.run(&format!("route delete {}", route["route"]["id"]));
    assert_gone(storage);

    ann.call(&format!("profile {SECRET}")).ok();
    team.run("account delete ann");
    assert_gone(storage);
}

/// Adds a route whose target rejects everything, and returns its dead-letter channel.
fn add_failing_route(team: &mut Team, receiver: &Receiver, source: &str) -> String {
    receiver.respond("hook", Response::Status(400));
    let reply = team.run(&format!("route add {source} {}", receiver.url("hook")));
    format!("$dead.route-{}", reply["route"]["id"])
}

fn wait_for_history(team: &mut Team, channel: &str, count: usize) {
    wait::until(&format!("{count} messages in {channel}"), || {
        let reply = team.operator.call(&format!("history {channel}"));
        (reply.raw_json()["ok"]["messages"].as_array()?.len() >= count).then_some(())
    });
}

/// Waits until [`SECRET`] is in none of SQLite's files, or in none of PostgreSQL's rows.
#[track_caller]
fn assert_gone(storage: &Storage) {
    let hex: String = SECRET.bytes().map(|byte| format!("{byte:02x}")).collect();
    let is_in_table = |table: &&str| {
        let select = format!("SELECT 'found' FROM {table} t WHERE t::text ~ '{SECRET}|{hex}'");
        storage.sql(&select).contains(&"found".to_owned())
    };
    let is_in_file = |name: &&str| {
        let bytes = std::fs::read(storage.path().join(name)).unwrap();
        String::from_utf8_lossy(&bytes).contains(SECRET)
    };
    wait::until("the secret to be gone", || {
        let is_stored = if storage.postgres_url().is_some() {
            [
                "message",
                "job",
                "alert",
                "alert_fact",
                "monitor",
                "attachment_chunk",
            ]
            .iter()
            .any(is_in_table)
        } else {
            ["hubbub.db-wal", "hubbub.db"].iter().any(is_in_file)
        };
        (!is_stored).then_some(())
    });
}

fn deleting_a_report_keeps_the_text_of_a_later_one(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let mut ann = team.add("ann");
    let receiver = Receiver::start();
    receiver.respond("hook", Response::Status(503));
    team.run(&format!("route add ops {}", receiver.url("hook")));
    ann.call(&format!("alert open ops key=k {SECRET}")).ok();
    team.run("alert open ops key=k fire");

    let id = text(&team.run("history ops")["messages"][0]["id"]);
    ann.call(&format!("redact ops {id}")).ok();
    assert_eq!(team.run("alerts ops")["alerts"][0]["text"], "fire");
    assert_gone(storage);
}

#[test]
fn interrupted_channel_deletion_can_be_repeated() {
    let storage = Backend::Sqlite.storage();
    let mut team = Team::start(&storage, 1);
    let receiver = Receiver::start();
    let dead_letters = add_failing_route(&mut team, &receiver, "out.*");
    let mut ann = team.add("ann");
    ann.call("create out.a").ok();
    publish(&mut ann, "out.a", SECRET);
    wait_for_history(&mut team, &dead_letters, 1);

    storage.sql(
        "CREATE TRIGGER outage BEFORE INSERT ON amendment BEGIN SELECT RAISE(ABORT, 'outage'); END",
    );
    assert_eq!(ann.call("delete out.a").code(), "storage");
    storage.sql("DROP TRIGGER outage");
    ann.call("delete out.a").ok();
    assert_gone(&storage);
}
