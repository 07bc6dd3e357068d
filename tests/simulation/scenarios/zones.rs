//! The grammar of times in each command, and the time zones of clients.
//!
//! The clock starts on Monday, 2035-01-01, at 00:00 UTC, which is still Sunday in New York.

use crate::fixture::{Fixture, history_texts, text};
use hubbub_simulation::{HOUR, Receiver, World, simulate};
use hubbub_tests::Client;
use serde_json::{Value, json};

simulate!(
    every_command_reads_a_time_in_the_zone_of_its_caller,
    history_looks_back_and_refuses_a_bare_age,
    new_hours_get_the_zone_of_the_caller_and_keep_it,
    sentences_have_times_in_the_zone_of_the_caller,
    unknown_zone_fails_only_what_depends_on_it,
    http_request_names_its_zone,
);

const NEW_YORK: &str = "America/New_York";
/// What `tomorrow 9:30` means in New York.
const MORNING: &str = "2035-01-01T14:30:00.000Z";

/// Returns the client of a new admin, who is in `zone`.
fn admin(f: &mut Fixture, name: &str, zone: &str) -> Client {
    let mut client = f.account(name, "role=admin");
    client.call_json(json!({"op": "hello", "tz": zone})).ok();
    // A later `hello` without a zone keeps it.
    client.call_json(json!({"op": "hello"})).ok();
    client
}

#[track_caller]
fn run(client: &mut Client, command: &str) -> Value {
    client.call(command).json().clone()
}

#[track_caller]
fn refusal(client: &mut Client, command: &str) -> String {
    let reply = client.call(command);
    assert_eq!(reply.code(), "bad-argument", "{command}");
    reply.error().1
}

fn every_command_reads_a_time_in_the_zone_of_its_caller(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    let mut ann = admin(&mut f, "ann", NEW_YORK);
    f.run("account add bot");
    f.run("rotation set ops ann tz=Asia/Tokyo");
    for time in [
        "tomorrow 9:30",
        "Mon 9:30am",
        "2035-01-01 09:30",
        "2051274600",
    ] {
        for (command, field) in [
            ("schedule ops TIME standup", "/at"),
            ("silence ops 1h from=TIME", "/silences/0/since"),
            ("oncall at=TIME", "/at"),
            (
                "rotation override ops from=TIME dry_run=on",
                "/rotation/overrides/0/start",
            ),
            ("token create bot expires=TIME", "/expires_at"),
            ("invite create expires=TIME", "/expires_at"),
        ] {
            let command = command.replace("TIME", &format!("\"{time}\""));
            let reply = run(&mut ann, &command);
            assert_eq!(reply.pointer(field), Some(&json!(MORNING)), "{command}");
        }
    }

    let reply = run(&mut ann, r#"rotation set web ann start="tomorrow 9:00""#);
    assert_eq!(reply["rotation"]["start"], "2035-01-01T09:00");
    let reply = run(&mut ann, r#"rotation set db ann from="6pm Friday""#);
    assert_eq!(reply["rotation"]["from"], "Fri 18:00");
    let file = json!({
        "op": "rotation", "action": "set", "name": "db", "people": "ann", "replace": true,
        "start": "tomorrow 9:30",
    });
    assert_eq!(ann.call_json(file).code(), "bad-argument");

    let report = run(&mut ann, "report from=yesterday");
    assert_eq!(
        [&report["from"], &report["to"], &report["tz"]],
        ["2034-12-30", "2034-12-31", NEW_YORK]
    );
}

fn history_looks_back_and_refuses_a_bare_age(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    let mut ann = admin(&mut f, "ann", NEW_YORK);
    f.run("create ops keep=90d");
    f.run("publish ops disk early");
    world.fast_forward(2 * HOUR);
    f.run("publish ops disk late");

    // It is 21:00 in New York.
    for since in [
        "20:00",
        "\"today 8pm\"",
        "1h",
        "\"an hour ago\"",
        "2051226000",
    ] {
        let history = history_texts(&mut ann, &format!("ops since={since}"));
        assert_eq!(history, ["disk late"], "{since}");
        let found = run(&mut ann, &format!("search before={since} disk"));
        assert_eq!(found["messages"][0]["data"], "disk early", "{since}");
    }
    let number = json!({"op": "history", "channel": "ops", "since": 2_051_226_000});
    assert_eq!(
        ann.call_json(number).json()["messages"][0]["data"],
        "disk late"
    );

    assert_eq!(history_texts(&mut ann, "ops since=1"), ["disk late"]);
    assert!(history_texts(&mut ann, "ops since=2").is_empty());
    for command in [
        "history ops since=3600",
        "history ops since=2051226000000",
        "history ops before=3600",
        "history > since=3600",
        "search since=3600 disk",
        "subscribe ops since=3600",
        "schedule ops 3600 standup",
        "silence ops 1h from=3600",
    ] {
        assert!(refusal(&mut ann, command).contains("unit"), "{command}");
    }

    // This age has twelve characters, like a message id.
    world.fast_forward(12 * 24 * HOUR);
    assert!(history_texts(&mut ann, "ops since=1000000000ms").is_empty());
}

fn new_hours_get_the_zone_of_the_caller_and_keep_it(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    let mut ann = admin(&mut f, "ann", NEW_YORK);
    let mut bob = admin(&mut f, "bob", "Asia/Tokyo");
    let url = Receiver.url("pager");
    let route = run(&mut ann, &format!("route add ops {url}"))["route"]["id"].clone();
    for (command, field) in [
        (format!("contact add person=ann {url}"), "/contact/tz"),
        (format!("route set {route}"), "/route/tz"),
        ("rotation set ops ann".to_owned(), "/rotation/tz"),
        (
            "policy set ops channels=ops admins".to_owned(),
            "/policy/tz",
        ),
    ] {
        for (client, hours) in [(&mut ann, "8-22"), (&mut bob, "9-21")] {
            let mut words = Vec::from_iter(command.split(' ').map(String::from));
            words.insert(3, format!("hours={hours}"));
            let reply = run(client, &words.join(" "));
            assert_eq!(reply.pointer(field), Some(&json!(NEW_YORK)), "{command}");
        }
    }
    for client in [&mut ann, &mut bob] {
        let reply = run(client, "silence ops forever hours=2-4");
        assert_eq!(reply["silences"][0]["tz"], NEW_YORK);
    }

    let other = Receiver.url("other");
    let reply = run(
        &mut bob,
        &format!("contact add person=ann {other} hours=8-22"),
    );
    assert_eq!(reply["contact"]["tz"], NEW_YORK);

    let cron = r#"monitor add backup cron="0 3 * * *""#;
    assert_eq!(
        run(&mut ann, cron)["monitor"]["tz"],
        run(&mut bob, cron)["monitor"]["tz"]
    );
}

fn sentences_have_times_in_the_zone_of_the_caller(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    let mut ann = admin(&mut f, "ann", NEW_YORK);
    f.run("rotation set ops ann tz=Asia/Tokyo");
    let reply = run(&mut ann, "rotation override ops from=22:00 for=1h");
    let period = "from Sun 31 Dec at 22:00 EST until Sun 31 Dec at 23:00 EST";
    assert!(text(&reply["changes"][0]).ends_with(period), "{reply}");
    assert_eq!(
        refusal(&mut ann, r#"schedule ops "today 9:30" late"#),
        "Sun 31 Dec at 09:30 EST is in the past; it is now Sun 31 Dec at 19:00 EST"
    );
}

fn unknown_zone_fails_only_what_depends_on_it(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    let mut ann = admin(&mut f, "ann", "Mars/Olympus");
    let contact = format!("contact add {} hours=8-22", Receiver.url("pager"));
    for command in ["schedule ops 9:30 standup", "report", &contact] {
        assert!(
            refusal(&mut ann, command).contains("Mars/Olympus"),
            "{command}"
        );
    }
    run(&mut ann, "schedule ops 20m standup");
    run(&mut ann, "silence ops 1h from=9:30 tz=UTC");
    run(&mut ann, &format!("{contact} tz=Europe/Berlin"));

    // A POSIX rule tells the time, but has no name under which hours could be stored.
    let mut bob = admin(&mut f, "bob", "EST5EDT,M3.2.0,M11.1.0");
    assert_eq!(run(&mut bob, "schedule ops 9:30 standup")["at"], MORNING);
    assert_eq!(run(&mut bob, "report")["to"], "2034-12-31");
    refusal(&mut bob, &contact);
}

fn http_request_names_its_zone(world: &World) {
    let mut f = Fixture::new(world.hub().start());
    let zone = format!("Time-Zone: {NEW_YORK}");
    f.hub
        .http("POST /ops", &[&zone, "At: tomorrow, 9:30"], "standup")
        .ok();
    f.hub
        .http(
            "POST /v1/schedule?channel=ops&at=9:30&data=standup",
            &[&zone],
            "",
        )
        .ok();
    let schedules = f.run("schedules")["schedules"].clone();
    assert_eq!([&schedules[0]["at"], &schedules[1]["at"]], [MORNING; 2]);
}
