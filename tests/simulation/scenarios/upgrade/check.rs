//! Uses, through the protocols, everything that [`super::record`] has stored.

use super::{
    CALENDAR_SECRET, INVITATION, JOIN_GROUP, KEYED_TEXTS, MQTT_SESSION, PASSWORD, PING_KEY,
    RECORDING_TIME, RESTRICTED_TOKEN, TOKEN, post_with_key,
};
use crate::fixture::{Fixture, NOTHING, history_texts, is_notice, summary, text};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use hubbub_simulation::{HOUR, MINUTE, Receiver, World};
use hubbub_tests::Encoding;
use hubbub_tests::client::brokers::packet;
use hubbub_tests::environment::receiver::Response;
use serde_json::{Value, json};

/// Starts a server a minute after the recording has ended.
pub(super) fn everything(world: &World) {
    world.suspend(RECORDING_TIME + MINUTE);
    let mut f = Fixture::start(world.hub());
    conversations(&f);
    accounts(&f);
    messages(&mut f);
    jobs(&mut f);
    mqtt(&f);
    alerts(world, &mut f);
    timers(world, &mut f);
}

/// Like [`everything`], for what the fixtures before 0.5.0 lack.
pub(super) fn added_in_0_5(world: &World) {
    world.suspend(RECORDING_TIME + MINUTE);
    let mut f = Fixture::start(world.hub());
    assert_eq!(f.monitor_state("lab.freezer"), "down");
    let silences = f.run("silences")["silences"].clone();
    assert_eq!(silences[1]["hours"], "Sun 02:00-04:00", "{silences}");

    f.run(r#"publish lab.freezer {"temp":-18}"#);
    f.run(r#"publish lab.leaks.sink {"leak":true}"#);
    Receiver.respond("site", Response::Status(500));
    world.fast_forward(HOUR + 5 * MINUTE);
    assert_eq!(f.monitor_state("lab.freezer"), "up");
    assert_eq!(f.monitor_state("lab.leaks.sink"), "down");
    assert_eq!(f.monitor_state("lab.site"), "down");

    let events = f.alert("lab.door", "ajar")["events"].clone();
    assert_eq!(events[2]["note"], "a new hinge is ordered");
    f.run("alert open lab.door key=ajar the door is ajar");
    assert_eq!(f.alert("lab.door", "ajar")["state"], "acked");
}

/// Like [`everything`], for what the fixtures before 0.6.0 lack.
pub(super) fn added_in_0_6(world: &World) {
    world.suspend(RECORDING_TIME + MINUTE);
    let mut f = Fixture::start(world.hub());
    let mut bob = f.login(TOKEN);
    assert_eq!(history_texts(&mut bob, "builds"), KEYED_TEXTS);

    for text in KEYED_TEXTS {
        post_with_key(&f.hub, TOKEN, text);
    }
    assert_eq!(history_texts(&mut bob, "builds"), KEYED_TEXTS);

    // The plug was connected with a will, and does not return.
    assert_eq!(f.monitor_state("lab.plug"), "up");
    world.advance(6 * MINUTE);
    assert_eq!(f.monitor_state("lab.plug"), "down");
}

fn conversations(f: &Fixture) {
    let mut bob = f.login(TOKEN);
    let direct = bob.event();
    assert_eq!([direct.get("from"), direct.get("data")], ["ann", "lunch?"]);
    assert_eq!(
        history_texts(&mut bob, &text(direct.get("channel"))),
        ["lunch?"]
    );

    let reply = bob.call("conversations ops");
    let ops = &reply.json()["conversations"][0];
    assert_eq!(ops["notify"], "mentions");
    assert_eq!([&ops["unread"], &ops["mentions"]], [2, 1], "{ops}");
    assert_eq!(bob.call("history leads").code(), "not-allowed");
}

fn accounts(f: &Fixture) {
    let mut ann = f.login(&format!("ann {PASSWORD}"));
    assert_eq!(
        ann.call("profile").json()["people"][0]["display_name"],
        "Ann Example"
    );
    let mut sensor = f.login(&format!("sensor {PASSWORD}"));
    sensor.call("publish home.hall 20").ok();
    assert_eq!(sensor.call("publish ops 20").code(), "not-allowed");
    assert_eq!(
        f.login(TOKEN).call("publish secrets.a b").code(),
        "not-allowed"
    );

    let mut reader = f.login(RESTRICTED_TOKEN);
    reader.call("history ops").ok();
    assert_eq!(reader.call("publish ops hello").code(), "not-allowed");

    let call = |command: &str| f.hub.client(Encoding::Json).call(command);
    let (_, message) = call(&format!("login eve {PASSWORD}")).error();
    assert_eq!(message, "eve is banned: spam");
    ann.call("unban 192.0.2.1").ok();
    call(&format!("signup {INVITATION} dan {PASSWORD}")).ok();
}

fn messages(f: &mut Fixture) {
    let headers = json!({"title": "Deploy", "tags": "rocket"});
    let ops = f.run("history ops")["messages"].clone();
    assert_eq!(ops[0]["data"], "first");
    assert_eq!(ops[1]["data"], json!({"build": 512}));
    assert_eq!(ops[1]["headers"], headers);
    assert_eq!(ops[2]["data"], "@bob the printer is jammed");
    assert_eq!(ops[3]["data"], "");
    assert_eq!(f.run("topic ops")["topic"], "Operations");
    assert_eq!(f.run("search printer")["messages"][0]["id"], ops[2]["id"]);
    assert_eq!(f.run("search pritner")["messages"], json!([]));
    assert_eq!(f.run("publish ops next")["seq"], 5);

    assert_eq!(
        history_texts(&mut f.operator, "chat"),
        ["Grüße", "see you tomorrow"]
    );
    assert_eq!(f.run("search grüße")["messages"][0]["headers"], headers);
    let token = f.token("cat");
    assert_eq!(history_texts(&mut f.login(&token), "leads"), ["salaries"]);

    let attachment = text(&f.run("history logs")["messages"][0]["headers"]["attachment"]);
    let url = text(&serde_json::from_str::<Value>(&attachment).unwrap()["url"]);
    let download = format!("GET {}", &url[url.find("/file/").unwrap()..]);
    assert_eq!(f.hub.http(&download, &[], "").body, "all tests passed");
}

fn jobs(f: &mut Fixture) {
    let mut worker = f.hub.operator();
    worker.call(JOIN_GROUP).ok();
    assert_eq!(worker.message().get("data"), "photo.png");
    assert_eq!(
        history_texts(&mut f.operator, "$dead.workers"),
        ["corrupt.png"]
    );
    worker.call("group retry workers jobs").ok();
    assert_eq!(worker.message().get("data"), "corrupt.png");
}

fn mqtt(f: &Fixture) {
    const PUBREL: u8 = 0x62;
    const PUBCOMP: u8 = 0x70;

    let mut session = MQTT_SESSION.connect_on(f.hub.socket());
    assert!(session.session_present);
    assert_eq!(session.receive_and_ack(), "home/target 21");
    session.socket.send(packet(PUBREL, &[&[0, 7]]));
    let reason_code = session.expect(PUBCOMP).get(2).copied().unwrap_or(0);
    assert_eq!(reason_code, 0);
    session.subscribe("home/+", 0);
    assert_eq!(session.receive_and_ack(), "home/door closed");
    session.assert_no_packets();
}

/// Returns the summaries of the notifications for `path` since the last call.
fn sent(path: &str) -> Vec<String> {
    let mut requests = Receiver.take(path);
    requests.retain(|request| !is_notice(&request.json()));
    requests.iter().map(summary).collect()
}

fn alerts(world: &World, f: &mut Fixture) {
    assert_eq!(f.alert("ops.web", "slow")["acked_by"], "ann");
    assert_eq!(f.alert("ops.web", "down")["state"], "resolved");
    let events = &f.alert("ops.web", "slow")["events"];
    assert_eq!([&events[1]["kind"], &events[1]["by"]], ["acked", "ann"]);
    let report = f.run("report ops");
    assert_eq!(report["policies"][0]["alerts"], 3, "{report}");
    assert!(report["policies"][0]["people"][0]["pages"].as_u64() > Some(0));
    f.run("alert open ops.lab priority=high silenced");

    // The override has put Cat on call. Only the open alert repeats, and then escalates.
    world.fast_forward(4 * MINUTE);
    assert_eq!(sent("cat"), ["alert.repeated disk full"]);
    assert_eq!(sent("manager"), NOTHING);
    world.fast_forward(3 * MINUTE);
    assert_eq!(sent("manager"), ["alert.escalated disk full"]);
    f.run("alert resolve ops.db key=disk");
    world.fast_forward(MINUTE);
    assert_eq!(sent("cat"), ["alert.resolved disk full"]);
    assert_eq!(sent("bob"), NOTHING);

    assert_eq!(
        f.run("providers")["providers"][0]["from"],
        "hub@example.org"
    );
    let feed = f
        .hub
        .http(&format!("GET /v1/calendar/{CALENDAR_SECRET}.ics"), &[], "");
    assert!(feed.body.contains("BEGIN:VEVENT"), "{feed:?}");
    // The public key for the private key 1 is the generator of the curve.
    let push_key = BASE64_URL_SAFE_NO_PAD.decode(text(&f.run("pushkey")["key"]));
    assert!(
        push_key
            .unwrap()
            .starts_with(&[0x04, 0x6b, 0x17, 0xd1, 0xf2])
    );
}

fn timers(world: &World, f: &mut Fixture) {
    let ping = f
        .hub
        .http(&format!("POST /v1/ping/{PING_KEY}/backups"), &[], "");
    assert_eq!(ping.status, 200, "{ping:?}");
    world.fast_forward(HOUR + MINUTE);
    assert_eq!(f.monitor("backups")["state"], "late");
    assert_eq!(sent("builds"), ["message passed"]);
    assert_eq!(history_texts(&mut f.operator, "reminders"), ["stand-up"]);

    // This monitor has had no message since the recording.
    assert_eq!(f.monitor("home.cellar")["state"], "new");
    world.fast_forward(6 * MINUTE);
    let pages = Receiver.take("ann");
    assert!(pages.iter().any(|page| page.json()["channel"] == "backups"));
    f.run("alert ack backups key=heartbeat");
    world.fast_forward(5 * HOUR);
    assert_eq!(f.monitor("home.cellar")["state"], "down");
}
