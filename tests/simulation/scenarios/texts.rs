//! Writes out what the hub says to people, so that a reviewer can read it all in `texts.txt`.
//!
//! The hub's messages are shown as Telegram gets them: a title, a body and a link. Mail, push
//! notifications and the other chats have the same three. To rewrite the file:
//!
//! ```sh
//! UPDATE_DOCS=1 cargo test --workspace texts_match -- --ignored
//! ```

use crate::fixture::{Fixture, certificate, device, text};
use crate::logins::{log_in, turn_on};
use hubbub_simulation::{DAY, DatabaseFault, HOUR, MINUTE, Receiver, SECOND, World};
use hubbub_tests::Backend;
use hubbub_tests::environment::receiver::Response;
use regex_lite::Regex;
use serde_json::json;
use std::path::Path;

const HUB: &str = "https://hub.example.org";
const BOT: &str = "bot12:secret/sendMessage";
const CALLS: &str = "2010-04-01/Accounts/AC1/Calls.json";
const TEXTS: &str = "2010-04-01/Accounts/AC1/Messages.json";
/// The owners of the Telegram chats, by their number. That of a group is negative.
const READERS: [&str; 4] = ["nobody", "ann", "bob", "the team's chat"];

/// What only programs and operators should see: the hub's identifiers, machine-readable times, and
/// the client's commands.
const JARGON: &str = r"\$[a-z]|\d{4}-\d\d-\d\dT|hubbub [a-z]|webpush|(rotation|person|target):\w|(method|route|target) \d|not-allowed";

#[test]
#[ignore = "slow system test"]
fn texts_match_the_snapshot() {
    let scenes: [fn(&World, &mut Transcript); 10] = [
        messages,
        alerts,
        responses,
        monitors,
        conditions,
        on_call,
        accounts,
        hub_health,
        certificates,
        drill,
    ];
    let mut transcript = Transcript::default();
    for scene in scenes {
        World::run(Backend::Sqlite, 0, |world| scene(world, &mut transcript));
    }
    let prose = replace(&transcript.0, r"https://\S+", "");
    let jargon = Regex::new(JARGON).unwrap().find(&prose);
    let actual = format!("{}# Hints in forms\n\n{}", transcript.0, hints());

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/texts.txt");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &actual).unwrap();
    }
    assert!(jargon.is_none(), "{jargon:?}");
    let expected = std::fs::read_to_string(&path).unwrap();
    let difference = actual.lines().zip(expected.lines()).find(|(a, b)| a != b);
    assert!(
        actual == expected,
        "run with UPDATE_DOCS=1, and review the diff: {difference:?}"
    );
}

#[derive(Default)]
struct Transcript(String);

impl Transcript {
    /// Adds what the hub has sent since the last call, and in the next ten seconds.
    #[track_caller]
    fn record(&mut self, world: &World, heading: &str) {
        world.advance(10 * SECOND);
        let mut entries = take_sent();
        assert!(!entries.is_empty(), "nothing was sent: {heading}");
        // Several people's notifications are sent concurrently.
        entries.sort();
        self.add(heading, &entries.concat());
    }

    fn add(&mut self, heading: &str, content: &str) {
        let content = replace(content, r"/v1/ack/[\w.-]+", "/v1/ack/SECRET");
        let content = replace(&content, r"\b[0-9a-f]{12}\b", "3f9c01d2ab45");
        let content = replace(&content, r"\b\d{6}\b", "123456");
        let content = replace(&content, r"(\d, ){5}\d", "1, 2, 3, 4, 5, 6");
        let content = replace(&content, r"contacts=\d+", "contacts=7");
        self.0 += &format!("# {heading}\n\n{content}");
    }
}

fn replace(text: &str, pattern: &str, replacement: &str) -> String {
    let pattern = Regex::new(pattern).unwrap();
    pattern.replace_all(text, replacement).into_owned()
}

fn entry(reader: &str, text: &str) -> String {
    let lines = text.lines().map(|line| format!("    {line}"));
    let lines = Vec::from_iter(lines.map(|line| line.trim_end().to_owned()));
    format!("To {reader}:\n{}\n\n", lines.join("\n"))
}

/// Removes and returns the chat messages, text messages and calls that have been sent.
fn take_sent() -> Vec<String> {
    let mut entries = Vec::new();
    for request in Receiver.take(BOT) {
        let body = request.json();
        let reader = READERS[body["chat_id"].as_i64().unwrap().unsigned_abs() as usize];
        entries.push(entry(reader, &text(&body["text"]).replace('\u{200b}', "")));
    }
    for (path, field, reader) in [
        (TEXTS, "Body", "a phone"),
        (CALLS, "Twiml", "a phone, spoken"),
    ] {
        for request in Receiver.take(path) {
            let mut form = form_urlencoded::parse(&request.body);
            let (_, content) = form.find(|(name, _)| name == field).unwrap();
            entries.push(entry(reader, &strip_tags(&content)));
        }
    }
    entries
}

/// Returns the text of HTML or XML, with a line for each block.
fn strip_tags(markup: &str) -> String {
    let markup = replace(markup, r"(?s)<style>.*</style>", "");
    let markup = replace(&markup, r"</(Say|title|header|h1|h2|p|dd|button)>", "\n");
    let plain = replace(&markup.replace("</dt>", " "), "<[^>]*>", "");
    let lines = plain.lines().map(str::trim).filter(|line| !line.is_empty());
    Vec::from_iter(lines).join("\n")
}

/// Returns the web client's hints, without the code around them.
fn hints() -> String {
    let source = include_str!("../../../server/web/views/hints.js");
    let (_, object) = source.split_once("HINTS = {\n").unwrap();
    let object = replace(object, r":\s+(\(.*\) =>\s+)?", ": ");
    let object = replace(&object, r"(?m)^  (\w+): \{$", "$1:");
    let object = replace(&object, r#"(?m): ["`](.*)["`],$"#, ": $1");
    replace(&object, r"(?m)^ *\}[,;]$", "")
        .trim_end()
        .to_owned()
        + "\n"
}

/// Starts a hub with the admin ann, who is awake at all times in Berlin, and the member bob.
fn start(world: &World, args: &[&str]) -> Fixture {
    let builder = world.hub().args(["--base-url", HUB]);
    let mut f = Fixture::start(builder.args(args.iter().copied()));
    f.run("provider set twilio http://AC1:secret@127.0.0.1:8080 from=+12025550100");
    f.run("provider set telegram http://12:secret@127.0.0.1:8080");
    f.run("account add ann role=admin correct-horse");
    f.run("account add bob role=member correct-horse");
    f.run("contact add person=ann hours=0-24 tz=Europe/Berlin telegram:1");
    f.run("contact add person=bob telegram:2");
    discard(world);
    f
}

fn discard(world: &World) {
    world.advance(10 * SECOND);
    take_sent();
}

fn messages(world: &World, transcript: &mut Transcript) {
    let mut f = start(world, &[]);
    let mut ann = f.login("ann correct-horse");
    let mut bob = f.login("bob correct-horse");
    ann.call("conversation add nas notify=all").ok();
    bob.call("publish nas Scrub finished").ok();
    bob.call("publish ops @ann can you look?").ok();
    bob.call("msg ann Lunch?").ok();
    let file = json!({"name": "scrub.log", "url": "https://example.org/a"}).to_string();
    let headers = json!({"title": "Pool degraded", "attachment": file});
    f.publish("nas", "Disk 2 has failed", headers);
    transcript.record(world, "Messages");

    ann.call("contact test").ok();
    ann.call("contact test person=bob").ok();
    let route = ann.call("route add ops telegram:-3").json()["route"]["id"].clone();
    ann.call(&format!("route test {route}")).ok();
    ann.call("provider test telegram telegram:1").ok();
    transcript.record(world, "Tests");

    for target in ["telegram:-3", "sms:+12025550142", "call:+12025550142"] {
        bob.call(&format!("contact add {target}")).ok();
    }
    transcript.record(world, "New contact methods");

    Receiver.respond("broken", Response::Status(400));
    Receiver.respond("expired", Response::Status(410));
    f.webhook("builds", "broken", "");
    let phone = device(&Receiver.url("expired"));
    f.run("publish builds Build 512 has failed");
    ann.call(&format!("contact add label=Pixel {phone}")).ok();
    world.advance(SECOND);
    f.publish("nas", "Fan stopped", json!({}));
    transcript.record(world, "Notifications that cannot be sent");

    for number in 1..=40 {
        f.publish("nas", &format!("Copied file {number}"), json!({}));
        // Otherwise the last notification of the burst may count some of the others.
        world.advance(SECOND / 20);
    }
    take_sent();
    transcript.record(world, "The end of a flood");
}

fn alerts(world: &World, transcript: &mut Transcript) {
    let mut f = start(world, &[]);
    f.run("contact add person=bob after=1m sms:+12025550142");
    f.run("contact add person=bob after=1m call:+12025550142");
    f.run("policy set ops channels=ops repeat=10m person:bob 5m=person:ann");
    f.run("route add ops telegram:-3");
    discard(world);
    let headers = json!({"alert": "open", "sequence": "disk", "title": "Disk full"});
    f.publish("ops", "db1 has 2% left", headers.clone());
    world.advance(MINUTE);
    let sms = Receiver.next(TEXTS);
    let (_, sms) = form_urlencoded::parse(&sms.body)
        .find(|(name, _)| name == "Body")
        .unwrap();
    let link = &sms[sms.find("/v1/ack/").unwrap()..];
    transcript.record(world, "A page");
    transcript.add("A page by text message", &entry("a phone", &sms));

    let page = |path: &str| {
        let response = f.hub.http(&format!("GET {path}"), &[], "");
        entry("a browser", &strip_tags(&response.body))
    };
    transcript.add("The link in a page", &(page(link) + &page("/v1/ack/x")));

    f.run("contact delete person=bob sms:+12025550142");
    f.run("contact delete person=bob call:+12025550142");
    f.publish("ops", "db1 has 1% left", headers);
    world.fast_forward(10 * MINUTE);
    transcript.record(world, "Nobody responds");

    f.login("bob correct-horse").call("alert ack ops disk").ok();
    transcript.record(world, "Acknowledged");
    f.login("ann correct-horse")
        .call("alert resolve ops disk")
        .ok();
    transcript.record(world, "Resolved");

    f.run("account add carol role=member");
    f.run("policy set web channels=web person:carol 5m=person:bob");
    f.run("alert open web The shop is slow");
    transcript.record(world, "The first step reaches nobody");

    f.run("policy set lab channels=lab person:bob");
    for number in 1..=30 {
        f.run(&format!(
            "alert open lab key={number} Host {number} is down"
        ));
    }
    world.advance(SECOND);
    take_sent();
    world.advance(MINUTE);
    transcript.record(world, "The end of a storm");

    for number in 1..=30 {
        f.run(&format!("alert resolve lab {number}"));
    }
    world.advance(SECOND);
    take_sent();
    world.advance(MINUTE);
    transcript.record(world, "Its bundled alerts are resolved");
}

fn responses(world: &World, transcript: &mut Transcript) {
    let mut f = start(world, &[]);
    f.run("policy set ops channels=ops call:+12025550142");
    let mut calls = Vec::new();
    for hosts in [&["db1"][..], &["web1", "web2", "web3"]] {
        for host in hosts {
            f.run(&format!("alert open ops key={host} {host} is down"));
        }
        if hosts.len() > 1 {
            world.advance(MINUTE);
        }
        let call = Receiver.next(CALLS);
        let (_, twiml) = form_urlencoded::parse(&call.body)
            .find(|(name, _)| name == "Twiml")
            .unwrap();
        let link = &twiml[twiml.find("/v1/ack/").unwrap()..twiml.find("/call").unwrap()];
        calls.push((link.to_owned(), strip_tags(&twiml)));
    }
    for host in ["db1", "web2"] {
        f.run(&format!("alert resolve ops {host}"));
        f.run(&format!("alert open ops key={host} {host} is down"));
    }

    let headings = [
        "A page whose alert has fired again",
        "A page that counts others",
    ];
    for ((link, said), heading) in calls.iter().zip(headings) {
        let page = f.hub.http(&format!("GET {link}"), &[], "").body;
        let mut entries = entry("a phone", said) + &entry("a browser", &strip_tags(&page));
        for _ in 0..2 {
            let reply = f.hub.http(&format!("POST {link}/call"), &[], "Digits=1");
            entries += &entry("a phone, after a key press", &strip_tags(&reply.body));
        }
        transcript.add(heading, &entries);
    }
}

fn monitors(world: &World, transcript: &mut Transcript) {
    let mut f = start(world, &[]);
    f.run("policy set default repeat=1d person:ann");
    let url = text(&f.run("monitor add backup every=1d grace=1h")["ping_url"]);
    let path = &url[url.find("/v1/").unwrap()..];
    let ping = |suffix: &str, body: &str| {
        let response = f.hub.http(&format!("POST {path}{suffix}"), &[], body);
        assert_eq!(response.status, 200);
    };
    world.fast_forward(25 * HOUR);
    transcript.record(world, "A job has never run");
    ping("", "");
    transcript.record(world, "It has run");
    world.fast_forward(25 * HOUR);
    transcript.record(world, "It has missed a run");

    ping("", "");
    discard(world);
    ping("/start", "");
    world.fast_forward(HOUR);
    transcript.record(world, "It hangs");
    ping("", "");
    discard(world);
    ping("/3", "No space left on device");
    transcript.record(world, "It has failed");

    f.login("ann correct-horse").call("alert ack backup").ok();
    discard(world);
    world.fast_forward(DAY);
    transcript.record(world, "A day after its acknowledgment");
}

fn conditions(world: &World, transcript: &mut Transcript) {
    let mut f = start(world, &[]);
    f.run("policy set default repeat=1d person:ann");
    let mut bridge = f.account("bridge", "can=publish=zigbee2mqtt.>");
    discard(world);
    f.run(r#"monitor add zigbee2mqtt/+ expect="water_leak == false" warn="battery > 15""#);
    for (reading, heading) in [
        (r#"{"water_leak":true}"#, "A reading breaks a condition"),
        (r#"{"water_leak":false}"#, "The next one is good"),
        (r#"{"battery":9}"#, "A reading causes a warning"),
    ] {
        let publish = format!(r#"publish "zigbee2mqtt.Kitchen sink" {reading}"#);
        bridge.call(&publish).ok();
        transcript.record(world, heading);
    }
    f.run("monitor delete zigbee2mqtt/+");
    transcript.record(world, "Its monitor is deleted");

    Receiver.respond("shop", Response::Refuse);
    let url = Receiver.url("shop");
    f.run(&format!("monitor add web.shop probe={url} for=0s"));
    transcript.record(world, "A probe fails");
    Receiver.respond("shop", Response::OK);
    world.advance(2 * MINUTE);
    transcript.record(world, "Its next two checks succeed");
    f.run("monitor delete web.shop");

    f.run(r#"monitor add freezer expect="temperature < -15""#);
    f.run(r#"publish freezer {"temperature":null}"#);
    world.fast_forward(60 * MINUTE);
    transcript.record(world, "A condition is blind");
    f.run(r#"publish freezer {"temperature":-18}"#);
    transcript.record(world, "It has a value again");
}

fn on_call(world: &World, transcript: &mut Transcript) {
    let mut f = start(world, &[]);
    f.run("rotation set ops every=1d from=00:00 tz=UTC bob ann");
    f.run("policy set ops channels=ops rotation:ops");
    world.fast_forward(DAY);
    transcript.record(world, "A rotation in UTC; ann lives in Berlin");
    f.run("rotation set office hours=8-18 tz=UTC ann");
    f.run("account add carol role=member");
    f.run("policy set shop channels=shop rotation:office 5m=person:carol");
    world.advance(MINUTE);
    transcript.record(world, "A gap");

    f.run("policy delete shop");
    f.run("alert open ops key=disk The disk is full");
    f.run(r#"alert ack ops key=disk note="A new one arrives tomorrow""#);
    world.advance(MINUTE);
    discard(world);
    f.run("rotation override ops bob");
    transcript.record(world, "A hand-over with an unresolved alert");

    f.run("policy set web channels=web person:bob");
    f.run("alert open web key=slow The shop is slow");
    discard(world);
    let mut ann = f.login("ann correct-horse");
    ann.call("alert ack web slow").ok();
    transcript.record(world, "An outsider has acknowledged an alert");
    f.run("alert open web The shop is down");
    discard(world);
    ann.call("silence web 2h").ok();
    transcript.record(world, "An outsider has silenced an alert");
}

fn accounts(world: &World, transcript: &mut Transcript) {
    let mut f = start(world, &[]);
    let mut bob = f.login("bob correct-horse");
    bob.call("token create bob can=read=> laptop").ok();
    bob.call("token create bob can=publish=nas backup").ok();
    f.run("token create ann");
    transcript.record(world, "New tokens");

    let mut ann = f.login("ann correct-horse");
    ann.call("account change bob battery-staple").ok();
    transcript.record(world, "A new password");

    let mut bob = f.login("bob battery-staple");
    let factor = turn_on(&mut bob);
    log_in(&f.hub, "battery-staple", &factor.recovery_codes[0]);
    for attempt in 0..10 {
        log_in(&f.hub, "battery-staple", "wrong");
        log_in(&f.hub, &format!("guess {attempt}"), "");
        world.advance(MINUTE);
    }
    f.run("totp off account=bob");
    transcript.record(world, "A second factor, and guessing");

    f.run("contact delete person=bob telegram:2");
    transcript.record(world, "A contact method was removed");
    f.run("contact add person=bob telegram:2");

    f.run("account add carol role=admin correct-horse");
    let mut carol = f.login("carol correct-horse");
    carol.call("account add ci can=publish=builds").ok();
    let token = text(&carol.call("token create ci nightly").json()["token"]);
    carol.call("monitor add backup every=1d").ok();
    carol.call("route add builds telegram:-3").ok();
    f.run("rotation set ops tz=UTC from=2036-01-01T00:00 carol bob");
    discard(world);
    ann.call("account delete carol").ok();
    transcript.record(world, "An admin has left");

    let bearer = format!("Authorization: Bearer {token}");
    f.hub.http("POST /builds", &[&bearer], "passed").ok();
    world.advance(2 * MINUTE);
    discard(world);
    f.run("account delete ci");
    f.hub.http("POST /builds", &[&bearer], "passed");
    transcript.record(world, "A script's token has ended");
}

fn hub_health(world: &World, transcript: &mut Transcript) {
    let mut f = start(world, &["--watchdog", &Receiver.url("dog")]);
    f.run("policy set default repeat=1d person:ann");
    let mut scene = |heading: &str, duration| {
        world.advance(duration);
        transcript.record(world, heading);
    };
    world.set_available_disk(5);
    scene("Low disk space", SECOND);
    world.set_available_disk(50);
    scene("Space was freed", SECOND);

    world.set_database_fault(Some(DatabaseFault::Down));
    scene("The database is down", 20 * SECOND);
    world.set_database_fault(None);
    scene("The database is back", 20 * SECOND);

    Receiver.respond("dog", Response::Status(500));
    scene("The watchdog fails", 3 * MINUTE);

    world.sql("INSERT INTO redundancy VALUES ('beta', 0), ('$replica', 0)");
    scene("A server and the replica are lost", SECOND);

    let mut bob = f.login("bob correct-horse");
    bob.call("schedule news 5s Hello").ok();
    f.run("deny bob news");
    scene("A scheduled message is rejected", 5 * SECOND);

    f.run("account add carol role=member");
    let pager = f.pager("ops", "pager", "");
    f.respond(&pager, Response::Status(400));
    f.run("alert open ops Fire");
    scene("A policy's webhook fails", MINUTE);

    f.run("policy set void channels=void person:carol");
    bob.call("alert open void Flood").ok();
    scene("An alert pages nobody", MINUTE);
    world.sql("UPDATE quota_usage SET used = 1000 WHERE resource = 'alerts'");
    scene("Too many alerts", SECOND);
}

fn drill(world: &World, transcript: &mut Transcript) {
    let hub = world.hub().args(["--drill"]).start();
    let page = hub.http("GET /", &["Accept: text/html"], "").body;
    let banner = page.lines().find(|line| line.contains("drill")).unwrap();
    let banner = replace(banner, "<[^>]+>", "");
    transcript.add("A restore drill", &entry("every visitor", &banner));
}

fn certificates(world: &World, transcript: &mut Transcript) {
    let dir = tempfile::tempdir().unwrap();
    world.suspend(6 * DAY);
    let _f = start(world, &[]);
    let builder = world.hub_named("beta").args(["--base-url", HUB]);
    world.sql("INSERT INTO peer VALUES ('id', 'beta', '127.0.0.1:7412', 0)");
    let _beta = builder.tls(certificate(dir.path())).start();
    transcript.record(world, "A certificate runs out");
    world.sql(
        "INSERT INTO certificate (name, account_key, error, retry_ms) VALUES
        ('', '', 'cannot get a certificate for hub.example.org: Timeout. Check port 80', 1 << 60)",
    );
    transcript.record(world, "It cannot be renewed");
}
