//! Fills a hub with one of everything, and dumps its database.

use super::{
    CALENDAR_SECRET, INVITATION, JOIN_GROUP, KEYED_TEXTS, MQTT_SESSION, PASSWORD, PING_KEY,
    RECORDING_TIME, RESTRICTED_TOKEN, TOKEN, post_with_key,
};
use crate::fixture::{Fixture, NOTHING, device, text};
use hubbub_auth::{digest, token_id_and_hash};
use hubbub_notify::VapidKey;
use hubbub_shared::clock;
use hubbub_simulation::{MINUTE, Receiver, SECOND, World};
use hubbub_tests::Client;
use hubbub_tests::client::brokers::{self, Connect, packet};
use hubbub_tests::environment::receiver::Response;
use serde_json::json;

const HEADER: &str = concat!(
    "-- A database of Hubbub ",
    env!("CARGO_PKG_VERSION"),
    ", recorded by tests/simulation/scenarios/upgrade. Do not edit.\n",
    "-- Its times are virtual, and its secrets are fake.\n"
);

/// The P-256 private key 1.
const VAPID_KEY: &str = "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgAAAAAAAAAAAAAAAAAAAAAA\
    AAAAAAAAAAAAAAAAAAAAGhRANCAARrF9Hy4SxCR_i85uVjpEDydwN9gS3rM6D0oTlF2JjClk_jQuL-Gn-bjufrSnwP\
    nhYrzjNXazFezsu2QGg3v1H1";

/// The tables that the recording may leave empty. All others must have rows.
const MAY_BE_EMPTY: [&str; 10] = [
    // These need sockets.
    "certificate",
    "lost_server",
    "network_partition",
    "peer",
    "redundancy",
    // A server empties these within moments.
    "group_backfill",
    "incoming",
    "search_queue",
    "unmarked_write_behind",
    // Only SQLite uses this.
    "staged_message",
];

/// Returns the dump of a hub that has crashed after [`RECORDING_TIME`].
pub(super) fn everything(world: &World) -> String {
    let end = clock::now() + RECORDING_TIME;
    evicted_channels(world);
    let mut f = Fixture::start(
        world
            .hub()
            .args(["--history-age=40d", "--max-channels=1000"]),
    );
    f.run(&format!("account add ann role=admin {PASSWORD}"));
    let mut ann = f.login(&format!("ann {PASSWORD}"));
    accounts(&mut ann);
    second_factor(&mut f);
    let token = f.token("bob");
    let mut secrets = vec![
        (f.token("bob can=read=ops"), RESTRICTED_TOKEN.to_owned()),
        (token.clone(), TOKEN.to_owned()),
    ];
    for (command, field, fake) in [
        ("invite create channels=ops", "token", INVITATION),
        ("calendar create", "url", CALENDAR_SECRET),
        (
            "monitor add backups every=1h grace=5m",
            "ping_url",
            PING_KEY,
        ),
    ] {
        let value = text(&ann.call(command).json()[field]);
        let mut parts = value.split(['/', '.']);
        let secret = parts.find(|part| part.len() == fake.len()).unwrap();
        secrets.push((secret.to_owned(), fake.to_owned()));
    }
    jobs(&mut f.login(&token));
    messages(&f, &mut ann, &token);
    world.advance(5 * SECOND);

    // The restart records an outage.
    f.hub.stop();
    world.suspend((end - MINUTE).duration_since(clock::now()));
    let mut f = Fixture::start(world.hub());
    let mut ann = f.login(&format!("ann {PASSWORD}"));
    paging(&mut f, &mut ann);
    bundle(world, &mut f);
    mqtt(&mut f, &token);
    ann.call("publish chat see you tomorrow").ok();
    f.run("monitor add home/door every=7d");
    for state in ["open", "closed"] {
        f.run(&format!("publish home.door {state}"));
        world.advance(3 * SECOND);
    }
    added_in_0_5(&mut f);
    f.run(r#"monitor add lab.plug expect="== online" needs=home/door public=Plug"#);
    let plug = Connect {
        token: &token,
        will: Some(("lab/plug", 0)),
        ..Connect::default()
    };
    let mut plug = plug.connect_on(f.hub.socket());
    plug.publish("lab/plug", "online", false);
    world.advance((end - 2 * SECOND).duration_since(clock::now()));
    added_in_0_6(world, &f, &token);
    f.hub.kill();

    let dump = world.dump();
    assert_eq!(
        empty_tables(&dump),
        NOTHING,
        "the recording must fill every table"
    );
    secrets.extend(internal_secrets(world));
    secrets
        .iter()
        .fold(HEADER.to_owned() + &dump, replace_secret)
}

fn empty_tables(dump: &str) -> Vec<&str> {
    let definitions = dump
        .lines()
        .filter_map(|line| line.strip_prefix("CREATE TABLE "));
    definitions
        .filter_map(|definition| definition.split(' ').next())
        .filter(|table| !dump.contains(&format!("INSERT INTO {table} ")))
        .filter(|table| !MAY_BE_EMPTY.contains(&table.trim_start_matches("hubbub.")))
        .collect()
}

fn run(client: &mut Client, commands: &[&str]) {
    for command in commands {
        client.call(command).ok();
    }
}

fn evicted_channels(world: &World) {
    let mut f = Fixture::start(world.hub().args(["--max-channels=4"]));
    for n in 0..10 {
        f.run(&format!("publish temporary.{n} hello"));
        world.advance(3 * SECOND);
    }
    f.hub.stop();
}

fn accounts(ann: &mut Client) {
    run(
        ann,
        &[
            "account add bob role=member",
            "account add cat role=member",
            &format!("account add sensor {PASSWORD}"),
            &format!("account add eve role=member {PASSWORD}"),
            "account add gone",
            "account delete gone",
            "profile Ann Example",
            "allow sensor home.> write",
            "deny everyone secrets.>",
            "ban eve spam",
            "ban 192.0.2.1 for=7d scanning",
            "private create leads cat",
            "welcome scope=server Welcome to the example hub",
        ],
    );
}

fn second_factor(f: &mut Fixture) {
    /// The key of the test vectors in RFC 6238.
    const KEY: &[u8; 20] = b"12345678901234567890";

    f.run(&format!("account add fay role=member {PASSWORD}"));
    let totp = totp_rs::Builder::new().with_secret(*KEY).build().unwrap();
    let code = totp.generate(clock::timestamp().unix_ms() as u64 / 1000);
    let command = format!("totp on secret={} {code}", totp.secret().to_base32());
    f.login(&format!("fay {PASSWORD}")).call(&command).ok();
}

fn messages(f: &Fixture, ann: &mut Client, bobs_token: &str) {
    const INDEX_BATCH: usize = 512;

    let mut bob = f.login(bobs_token);
    run(
        ann,
        &["create ops keep=30d Operations", "publish ops first"],
    );
    run(
        &mut bob,
        &["conversation add ops notify=mentions", "read ops", "close"],
    );

    let headers = json!({"title": "Deploy", "tags": "rocket"});
    let deploy = json!({
        "op": "publish", "channel": "ops", "data": {"build": 512}, "headers": headers, "once": "deploy-1",
    });
    ann.call_json(deploy).ok();
    let typo = text(&ann.call("publish ops @bob the pritner is jammed").json()["id"]);
    let mistake = text(&ann.call("publish ops wrong channel").json()["id"]);
    let greeting = json!({"op": "publish", "channel": "chat", "data": "Grüße", "headers": headers});
    ann.call_json(greeting).ok();
    run(
        ann,
        &[
            &format!("edit ops {typo} @bob the printer is jammed"),
            &format!("redact ops {mistake}"),
            "publish leads salaries",
            "msg bob lunch?",
            "schedule reminders key=standup 30m stand-up",
            "create old keep=1d",
            "publish old obsolete",
            "delete old",
            "create counter keep=1d",
        ],
    );
    // Only full batches are added to the search index.
    for n in 0..INDEX_BATCH {
        ann.send(&format!("publish counter {n}"));
    }
    for _ in 0..INDEX_BATCH {
        ann.reply("publish").ok();
    }

    let authorization = format!("Authorization: Bearer {bobs_token}");
    let headers = ["Filename: build.log", &authorization];
    f.hub.http("PUT /logs", &headers, "all tests passed").ok();
}

/// Leaves a dead letter and a waiting job.
fn jobs(bob: &mut Client) {
    run(bob, &[JOIN_GROUP, "publish jobs corrupt.png"]);
    let delivery = text(bob.message().get("delivery"));
    run(
        bob,
        &[
            &format!("nack {delivery}"),
            "unsubscribe jobs",
            "publish jobs photo.png",
            "close",
        ],
    );
}

fn paging(f: &mut Fixture, ann: &mut Client) {
    for name in ["ann", "bob", "cat"] {
        f.contact(name, name, "priority=high");
    }
    f.webhook("builds.>", "builds", "");
    Receiver.respond("builds", Response::Status(503));
    let browser = device("https://push.example.org/fake");
    let manager = Receiver.url("manager");
    run(
        ann,
        &[
            &format!("contact add {browser} label=laptop priority=max"),
            "provider set mail smtp://hub:fake@mail.invalid from=hub@example.org",
            "provider set twilio http://AC1:fake@127.0.0.1:8080 from=+12025550100",
            "contact add sms:+12025550142",
            "contact delete sms:+12025550142",
            "provider delete twilio",
            "rotation set ops bob ann every=1w from=09:00 tz=Europe/Berlin",
            "rotation override ops cat for=1d",
            &format!("policy set ops channels=ops.> repeat=5m rotation:ops 8m={manager}"),
            "silence ops.lab 1d maintenance",
            "monitor add home/cellar cron=\"0 6 * * *\" tz=Europe/Berlin",
            "route add builds.> telegram:12:fake/-100?api=http://127.0.0.1:8080",
            "publish builds.512 passed",
            "alert open ops.db key=disk priority=high disk full",
            "alert open ops.web key=slow priority=high slow responses",
            "alert ack ops.web key=slow",
            "alert open ops.web key=down priority=high no responses",
            "alert resolve ops.web key=down",
        ],
    );
}

/// Sends one text message for two alerts, which a silence has held back.
fn bundle(world: &World, f: &mut Fixture) {
    f.run("provider set twilio http://AC1:fake@127.0.0.1:8080 from=+12025550100");
    f.run("policy set storm channels=storm sms:+12025550142");
    f.run("silence storm 5s");
    f.run("alert open storm key=a rain");
    f.run("alert open storm key=b wind");
    world.advance(10 * SECOND);
    f.run("alert resolve storm a");
    f.run("alert resolve storm b");
    f.run("policy delete storm");
    f.run("provider delete twilio");
}

/// Leaves a broken condition, a pattern's device, a probe, a silence that recurs and a snooze.
fn added_in_0_5(f: &mut Fixture) {
    let site = Receiver.url("site");
    for command in [
        r#"monitor add lab.freezer expect="temp < -15""#,
        r#"monitor add lab.leaks.* expect="leak == false""#,
        &format!("monitor add lab.site probe={site} every=1h"),
        r#"publish lab.freezer {"temp":-3}"#,
        r#"publish lab.leaks.sink {"leak":false}"#,
        r#"silence lab.backups forever hours="Sun 2-4" tz=Europe/Berlin"#,
        "alert open lab.door key=ajar the door is ajar",
        "alert ack lab.door key=ajar for=7d",
        "alert note lab.door key=ajar a new hinge is ordered",
    ] {
        f.run(command);
    }
}

/// Leaves messages with idempotency keys, the last of which is only in the journal.
fn added_in_0_6(world: &World, f: &Fixture, token: &str) {
    for text in KEYED_TEXTS {
        world.advance(SECOND / 4);
        post_with_key(&f.hub, token, text);
    }
    let rows = world.sql("SELECT message FROM history WHERE channel = 'builds'");
    assert!(rows.len() < KEYED_TEXTS.len(), "{rows:?}");
}

/// Leaves a retained message, and a session with a queued message and an unreleased packet ID.
fn mqtt(f: &mut Fixture, token: &str) {
    const PUBLISH_QOS_2: u8 = 0x34;
    const PUBREC: u8 = 0x50;

    let mut session = Connect {
        token,
        ..MQTT_SESSION
    }
    .connect_on(f.hub.socket());
    session.subscribe("home/target", 1);
    // Packet ID 7, and no properties.
    let parts = [&brokers::text("home/valve")[..], &[0, 7, 0], b"open"];
    session.socket.send(packet(PUBLISH_QOS_2, &parts));
    session.expect(PUBREC);
    session.disconnect();

    let mut sensor = Connect {
        token,
        ..Connect::default()
    }
    .connect_on(f.hub.socket());
    sensor.publish("home/target", "21", false);
    sensor.publish("home/door", "closed", true);
    sensor.publish("home/window", "open", true);
    f.run("unretain home.window");
}

/// Returns the secrets that the hub has generated for itself, each with a fake of the same format.
fn internal_secrets(world: &World) -> Vec<(String, String)> {
    let select = "SELECT secret FROM signing_key UNION SELECT secret FROM cluster_secret
        UNION SELECT secret FROM destination WHERE secret IS NOT NULL
        UNION SELECT ping_key FROM monitor";
    let with_fake = |secret: String| {
        let random = secret
            .trim_start_matches("whsec_")
            .trim_start_matches("hb_")
            .trim_end_matches('=');
        let fake = if VapidKey::parse(&secret).is_ok() {
            VAPID_KEY.to_owned()
        } else if random.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            "0".repeat(random.len())
        } else {
            "fake".chars().cycle().take(random.len()).collect()
        };
        let fake = secret.replace(random, &fake);
        (secret, fake)
    };
    world.sql(select).into_iter().map(with_fake).collect()
}

/// Replaces a secret, its hashes and its ID with those of the fake.
fn replace_secret(dump: String, (secret, fake): &(String, String)) -> String {
    let (id, hash) = token_id_and_hash(secret);
    let (fake_id, fake_hash) = token_id_and_hash(fake);
    dump.replace(secret, fake)
        .replace(&hash, &fake_hash)
        .replace(&id, &fake_id)
        .replace(&digest(&[secret]), &digest(&[fake]))
}
