//! What a stolen password, session, URL or backup is good for, and who finds out.

use crate::credentials::{PASSWORD, assert_contains, create_token, session, works};
use crate::fixture::{Fixture, NOTHING, Webhook, device, history_texts, text};
use base64::prelude::{BASE64_STANDARD, Engine};
use hubbub_shared::clock;
use hubbub_shared::protocol::limits::{MAX_NEW_CONTACTS_PER_DAY, MAX_PAID_NOTICES_PER_DAY};
use hubbub_simulation::{DAY, DatabaseFault, HOUR, Hub, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::client::brokers;
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Client, Encoding, Socket};
use serde_json::{Value, json};
use totp_rs::{Builder, Secret, Totp};

simulate!(
    password_alone_works_on_no_protocol,
    code_works_once_on_any_server,
    #[ignore = "slow system test"]
    wrong_codes_are_throttled_across_servers,
    session_stands_in_for_the_code_but_no_other_token,
    code_does_not_prove_a_later_second_factor,
    second_factor_fails_closed_and_outlasts_other_changes,
    sessions_are_listed_and_can_be_ended,
    #[ignore = "slow system test"]
    guessing_is_reported_once_a_day,
    #[ignore = "slow system test"]
    conditions_delay_a_notice_for_twelve_hours_at_most,
    notices_stay_in_the_conversation,
    removed_contact_method_is_told,
    slow_removed_targets_take_one_thread_and_hide_nothing,
    notices_never_call_and_cost_little,
    slow_request_is_authorized_again_and_times_out,
    rekey_ends_what_a_backup_could_do,
);

const STEP: std::time::Duration = std::time::Duration::from_secs(30);

/// An authenticator app.
pub(crate) struct Factor {
    totp: Totp,
    pub recovery_codes: Vec<String>,
}

impl Factor {
    /// Returns the code of the time step that is `steps` from now.
    fn code(&self, steps: i64) -> String {
        let time = clock::timestamp().unix_ms() / 1000 + 30 * steps;
        self.totp.generate(time as u64).to_string()
    }
}

/// Turns on the second factor of a client that has logged in with its password.
pub(crate) fn turn_on(client: &mut Client) -> Factor {
    let secret = text(&client.call("totp setup").json()["secret"]);
    let key = Secret::try_from_base32(&secret).unwrap();
    let mut factor = Factor {
        totp: Builder::new().with_secret(key).build().unwrap(),
        recovery_codes: Vec::new(),
    };
    let wrong = client.call(&format!("totp on secret={secret} {}", factor.code(5)));
    assert_eq!(wrong.code(), "bad-argument");
    let reply = client.call(&format!("totp on secret={secret} {}", factor.code(0)));
    let codes = reply.json()["recovery_codes"].as_array().unwrap();
    factor.recovery_codes = codes.iter().map(text).collect();
    factor
}

/// Logs in as bob, and returns `ok` or the message of the error.
pub(crate) fn log_in(hub: &Hub, password: &str, code: &str) -> String {
    let hello = json!({"op": "hello", "name": "bob", "password": password, "code": code});
    let reply = hub.client(Encoding::Json).call_json(hello);
    let error = reply.raw_json()["error"]["message"].as_str();
    error.unwrap_or("ok").to_owned()
}

/// Starts a hub with the member bob, who has a phone.
fn start(world: &World) -> (Fixture, Webhook) {
    let builder = world.hub().args(["--base-url=https://hub.example.org"]);
    let mut f = Fixture::with_accounts(builder);
    f.run(&format!("account add bob role=member {PASSWORD}"));
    let phone = f.contact("bob", "phone", "");
    (f, phone)
}

fn as_bob(f: &Fixture) -> Client {
    f.login(&format!("bob {PASSWORD}"))
}

/// Sends `request`, and returns the first line that contains one of `ends`.
fn exchange(mut socket: Socket, request: &str, ends: [&str; 2]) -> String {
    socket.send(request);
    let mut lines = std::iter::repeat_with(|| socket.expect_line());
    lines
        .find(|line| ends.iter().any(|end| line.contains(end)))
        .unwrap()
}

/// Logs in as bob with a secret, and returns the hub's answer.
type Attempt = fn(&Hub, &str) -> String;

/// The name of each way to log in, an attempt, and a part of the answer that means success.
const PROTOCOLS: &[(&str, Attempt, &str)] = &[
    (
        "text",
        |hub, secret| {
            exchange(
                hub.socket(),
                &format!("login bob {secret}\n"),
                ["ok", "error"],
            )
        },
        "you are bob",
    ),
    (
        "json",
        |hub, secret| {
            let hello = json!({"op": "hello", "name": "bob", "password": secret});
            hub.client(Encoding::Json)
                .call_json(hello)
                .raw_json()
                .to_string()
        },
        r#""account":"bob""#,
    ),
    (
        "http",
        |hub, secret| {
            let basic = BASE64_STANDARD.encode(format!("bob:{secret}"));
            hub.http(
                "POST /ops",
                &[&format!("Authorization: Basic {basic}")],
                "hi",
            )
            .body
        },
        r#""event":"message""#,
    ),
    (
        "http",
        |hub, secret| {
            let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("bob:{secret}")));
            let auth = base64::prelude::BASE64_URL_SAFE_NO_PAD.encode(basic);
            hub.http(&format!("GET /ops/auth?auth={auth}"), &[], "")
                .body
        },
        r#""success":true"#,
    ),
    (
        "mqtt",
        |hub, secret| {
            // MQTT 5 with the flags User Name, Password and Clean Start.
            let [name, id, user, secret] = ["MQTT", "door", "bob", secret].map(brokers::text);
            let mut socket = hub.socket();
            socket.send(brokers::packet(
                0x10,
                &[&name, &[5, 0xc2, 0, 0, 0], &id, &user, &secret],
            ));
            let mut client = brokers::Mqtt {
                socket,
                session_present: false,
                code: 0,
            };
            let connack = client.expect(0x20);
            format!("code {} {}", connack[1], String::from_utf8_lossy(&connack))
        },
        "code 0 ",
    ),
    (
        "nats",
        |hub, secret| {
            let options = json!({"user": "bob", "pass": secret, "verbose": false});
            let request = format!("CONNECT {options}\r\nPING\r\n");
            exchange(hub.protocol_socket("nats"), &request, ["PONG", "-ERR"])
        },
        "PONG",
    ),
    (
        "smtp",
        |hub, secret| {
            let plain = BASE64_STANDARD.encode(format!("\0bob\0{secret}"));
            let request = format!("EHLO nas\r\nAUTH PLAIN {plain}\r\n");
            exchange(hub.protocol_socket("smtp"), &request, ["235 ", "535 "])
        },
        "235 ",
    ),
];

fn password_alone_works_on_no_protocol(world: &World) {
    let (mut f, phone) = start(world);
    let token = f.token("bob");
    for (name, attempt, success) in PROTOCOLS {
        assert!(attempt(&f.hub, PASSWORD).contains(success), "{name}");
    }
    let mut owner = f.hub.client(Encoding::Json);
    let hello = json!({"op": "hello", "client": "hubbub web", "name": "bob", "password": PASSWORD});
    owner.call_json(hello).ok();
    let setup = owner.call("totp setup").json().clone();
    let uses = setup["password_uses"].as_array().unwrap().iter();
    let mut named = Vec::from_iter(uses.map(|it| text(&it["protocol"])));
    named.sort();
    assert_eq!(named, ["http", "json", "mqtt", "nats", "smtp", "text"]);

    let mut thief = as_bob(&f);
    f.notices(&phone);
    turn_on(&mut owner);
    thief.expect_close("not-allowed");
    owner.call("publish ops still here").ok();
    assert_contains(&f.notices(&phone).concat(), &["turned on"]);
    for (name, attempt, success) in PROTOCOLS {
        let refusal = attempt(&f.hub, PASSWORD);
        assert!(!refusal.contains(success), "{name}: {refusal}");
        assert_contains(&refusal, &["password alone does not work", "use a token"]);
        assert!(attempt(&f.hub, &token).contains(success), "{name}");
    }

    world.advance(2 * SECOND);
    let [notice] = &f.notices(&phone)[..] else {
        panic!("expected one notice");
    };
    assert_contains(notice, &["correct password but no code", "give it a token"]);

    assert_eq!(f.run("people bob")["people"][0]["second_factor"], true);
    assert_eq!(f.run("access bob")["accounts"][0]["second_factor"], true);
    let seen_by_member = f.account("cat", "role=member").call("people bob");
    assert_eq!(
        seen_by_member.json()["people"][0]["second_factor"],
        Value::Null
    );

    f.run("totp off account=bob");
    assert_contains(
        &f.notices(&phone).concat(),
        &["turned off", "by the operator"],
    );
    for (name, attempt, success) in PROTOCOLS {
        assert!(attempt(&f.hub, PASSWORD).contains(success), "{name}");
    }
}

fn code_works_once_on_any_server(world: &World) {
    let (mut f, phone) = start(world);
    let other = world.hub_named("other").start();
    let factor = turn_on(&mut as_bob(&f));
    world.advance(SECOND);
    assert_contains(
        &log_in(&other, PASSWORD, &factor.code(0)),
        &["has been used"],
    );

    world.advance(3 * STEP);
    assert_contains(
        &log_in(&other, "wrong password", &factor.code(0)),
        &["wrong name"],
    );
    assert_contains(
        &log_in(&other, PASSWORD, &factor.code(-2)),
        &["wrong code", "clock", " UTC"],
    );
    assert_eq!(log_in(&other, PASSWORD, &factor.code(0)), "ok");
    for earlier in [0, -1] {
        assert_contains(
            &log_in(&f.hub, PASSWORD, &factor.code(earlier)),
            &["has been used"],
        );
    }
    assert_eq!(log_in(&f.hub, PASSWORD, &factor.code(1)), "ok");

    f.notices(&phone);
    let typed = factor.recovery_codes[3].to_uppercase().replace('-', " ");
    assert_eq!(log_in(&f.hub, PASSWORD, &typed), "ok");
    assert_contains(&log_in(&other, PASSWORD, &typed), &["wrong code"]);
    assert_contains(
        &f.notices(&phone).concat(),
        &["recovery code", "9 codes left"],
    );
}

fn wrong_codes_are_throttled_across_servers(world: &World) {
    let (mut f, phone) = start(world);
    let other = world.hub_named("other").start();
    let factor = turn_on(&mut as_bob(&f));
    world.advance(STEP);
    f.notices(&phone);

    let mut guesses = 0;
    for minute in 0..24 * 60 / 5 {
        let hub = [&f.hub, &other][minute % 2];
        while log_in(hub, PASSWORD, "wrong").starts_with("wrong code") {
            guesses += 1;
        }
        assert_contains(
            &log_in(hub, PASSWORD, &factor.code(0)),
            &["too many wrong codes"],
        );
        world.fast_forward_roughly(5 * MINUTE - SECOND);
    }
    assert!((25..40).contains(&guesses), "{guesses}");
    let [notice] = &f.notices(&phone)[..] else {
        panic!("expected one notice");
    };
    assert_contains(notice, &["correct password", "change it now"]);

    // The thief can lock out neither a recovery code nor the owner of a new password.
    assert_eq!(log_in(&f.hub, PASSWORD, &factor.recovery_codes[0]), "ok");
    while log_in(&f.hub, PASSWORD, "wrong").starts_with("wrong code") {}
    let warning = text(&f.run("account change bob battery-staple")["warning"]);
    assert_contains(&warning, &["keep working", "two-factor"]);
    assert_eq!(log_in(&f.hub, "battery-staple", &factor.code(0)), "ok");
}

fn session_stands_in_for_the_code_but_no_other_token(world: &World) {
    let (mut f, _) = start(world);
    f.run(&format!("account add cat role=member {PASSWORD}"));
    let (mut browser, _) = session(&f, "bob");
    let (mut stolen, _) = session(&f, "bob");
    let others = [
        f.token("bob"),
        f.token("bob can=read=ops"),
        session(&f, "cat").1,
    ];
    turn_on(&mut as_bob(&f));
    let login = format!("login bob {PASSWORD}");
    for token in others {
        assert_eq!(
            f.login(&token).call(&login).raw_json()["error"]["reason"],
            "code-required"
        );
    }

    // The session's end takes the password login with it.
    stolen.call(&login).ok();
    stolen.call(&login).ok();
    browser.call("token logout bob").ok();
    stolen.expect_close("not-allowed");

    browser.call("publish ops no code is needed").ok();
    assert_eq!(browser.call("totp off").code(), "not-allowed");
    browser.call(&login).ok();
    browser.call("password battery-staple").ok();
    assert_contains(&log_in(&f.hub, "battery-staple", ""), &["wrong code"]);
    browser.call("totp off").ok();
    assert_eq!(log_in(&f.hub, "battery-staple", ""), "ok");
}

fn code_does_not_prove_a_later_second_factor(world: &World) {
    let (mut f, _) = start(world);
    let mut thief = as_bob(&f);
    turn_on(&mut thief);
    f.run("totp off account=bob");
    turn_on(&mut as_bob(&f));
    thief.expect_close("not-allowed");
}

fn second_factor_fails_closed_and_outlasts_other_changes(world: &World) {
    let (mut f, _) = start(world);
    let factor = turn_on(&mut as_bob(&f));
    f.run("profile account=bob Bob Li");
    f.run("account change bob role=admin");
    f.hub.stop();
    let mut f = Fixture::start(world.hub());
    world.advance(STEP);
    assert_contains(&log_in(&f.hub, PASSWORD, "wrong"), &["wrong code"]);

    world.set_database_fault(Some(DatabaseFault::Down));
    assert_ne!(log_in(&f.hub, PASSWORD, &factor.code(0)), "ok");
    world.set_database_fault(None);
    world.advance(MINUTE);
    assert_eq!(log_in(&f.hub, PASSWORD, &factor.code(0)), "ok");

    f.run("account delete bob");
    f.run(&format!("account add bob role=member {PASSWORD}"));
    as_bob(&f);
}

fn sessions_are_listed_and_can_be_ended(world: &World) {
    let (mut f, _) = start(world);
    // Only an admin's device may have a private address.
    f.run("account change bob role=admin");
    let (mut own, own_token) = session(&f, "bob");
    let (mut lost, lost_token) = session(&f, "bob");
    let pocket = device(&Receiver.url("push/pocket"));
    lost.call(&format!("contact add {pocket} label=Pocket"))
        .ok();
    let script = create_token(&mut own, "bob can=write=ops backup");
    let bearer = format!("Authorization: Bearer {script}");
    for addr in ["192.0.2.7", "2001:db8::7"] {
        world.advance(SECOND);
        let forwarded = format!("X-Forwarded-For: {addr}");
        f.hub.http("POST /ops", &[&bearer, &forwarded], "done").ok();
    }
    world.advance(5 * MINUTE);

    let list = own.call("access").json().clone();
    let tokens = list["tokens"].as_array().unwrap();
    let listed = tokens.iter().find(|it| it["label"] == "backup").unwrap();
    assert_eq!(
        [&listed["kind"], &listed["used_from"]],
        ["token", "2001:db8::7"]
    );
    assert!(text(&listed["created_at"]) < text(&listed["used_at"]));
    let current = Vec::from_iter(tokens.iter().filter(|it| it["current"] == true));
    assert!(matches!(current[..], [only] if only["kind"] == "session"));

    let mut cat = f.account("cat", "role=member");
    assert_eq!(cat.call("token logout bob").code(), "not-allowed");
    Receiver.take("push/pocket");
    assert_contains(
        &text(&own.call("token logout bob").json()["warning"]),
        &["Pocket"],
    );
    lost.expect_close("not-allowed");
    let alive = [own_token, lost_token, script].map(|it| works(&f, &it));
    assert_eq!(alive, [true, false, true]);
    Receiver.next("push/pocket");
}

fn guessing_is_reported_once_a_day(world: &World) {
    let (mut f, phone) = start(world);
    let other = world.hub_named("other").start();
    // A device with an outdated password is not guessing.
    for _ in 0..20 {
        log_in(&f.hub, "outdated", "");
        world.fast_forward_roughly(HOUR);
    }
    assert_eq!(f.notices(&phone), NOTHING);

    let mut reported = Vec::new();
    for hour in 0..48 {
        for (index, hub) in [&f.hub, &other].into_iter().enumerate() {
            log_in(hub, &format!("guess {hour} {index}"), "");
        }
        world.fast_forward_roughly(HOUR);
        for notice in f.notices(&phone) {
            assert_contains(&notice, &["guessing your password"]);
            reported.push(hour);
        }
    }
    assert!(
        matches!(reported[..], [first, second] if second - first >= 24),
        "{reported:?}"
    );
}

fn conditions_delay_a_notice_for_twelve_hours_at_most(world: &World) {
    let (f, phone) = start(world);
    let (mut thief, _) = session(&f, "bob");
    // The simulation starts on a Monday, at midnight.
    for (conditions, delay) in [
        ("priority=5 after=10m", SECOND),
        ("hours=02:00-03:00 tz=UTC", 2 * HOUR),
        (r#"hours="Sun 2-3" tz=UTC"#, 12 * HOUR),
    ] {
        thief
            .call(&format!("contact add {} {conditions}", phone.id))
            .ok();
        create_token(&mut thief, "bob hidden");
        world.fast_forward(delay.saturating_sub(2 * MINUTE));
        if delay > MINUTE {
            assert!(Receiver.take("phone").is_empty(), "{conditions}");
            world.advance(2 * MINUTE);
        }
        world.advance(SECOND);
        assert_eq!(Receiver.take("phone").len(), 1, "{conditions}");
    }
}

fn notices_stay_in_the_conversation(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run(&format!("account add bob role=admin {PASSWORD}"));
    let (mut thief, _) = session(&f, "bob");
    create_token(&mut thief, "bob hidden");
    world.advance(MINUTE);
    assert_eq!(
        world.sql("SELECT count(*) FROM job JOIN inbox USING (queue)"),
        ["0"]
    );

    let conversation = thief.call("conversations").json()["conversations"][0].clone();
    let (channel, id) = (text(&conversation["channel"]), text(&conversation["last"]));
    for attack in [
        format!("conversation remove {channel}"),
        format!("redact {channel} {id}"),
        format!("edit {channel} {id} all is well"),
        format!("delete {channel}"),
        format!("create {channel} keep=1s"),
        format!("publish {channel} all is well"),
    ] {
        assert!(
            thief.call(&attack).raw_json()["error"].is_object(),
            "{attack}"
        );
    }
    let stranger = f
        .account("cat", "role=admin")
        .call(&format!("history {channel}"));
    assert_eq!(stranger.code(), "not-allowed");

    // A crash before the notice is published loses nothing.
    create_token(&mut thief, "bob second");
    f.hub.kill();
    let f = Fixture::start(world.hub());
    world.fast_forward_roughly(40 * DAY);
    let mut bob = as_bob(&f);
    let list = bob.call("conversations");
    let conversation = &list.json()["conversations"][0];
    assert_eq!(
        [&conversation["with"], &conversation["unread"]],
        [&json!("$hub"), &json!(2)]
    );
    assert_contains(
        &history_texts(&mut bob, &channel).concat(),
        &["hidden", "second"],
    );
}

fn removed_contact_method_is_told(world: &World) {
    let (mut f, phone) = start(world);
    let other = f.contact("bob", "other", "");
    let (mut thief, _) = session(&f, "bob");
    f.notices(&phone);
    let conditions = r#"priority=5 hours="Sun 2-3" tz=UTC"#;
    thief
        .call(&format!("contact add {} {conditions}", phone.id))
        .ok();
    thief
        .call(&format!("contact delete {} dry_run=on", phone.id))
        .ok();
    world.advance(SECOND);
    assert!(Receiver.take("phone").is_empty());

    Receiver.respond_once("phone", Response::Status(503), "");
    thief.call(&format!("contact delete {}", phone.id)).ok();
    Receiver.next("phone");
    let retried = Receiver.next("phone").json();
    assert_contains(
        &text(&retried["data"]),
        &["was removed from the account bob"],
    );
    assert_eq!(retried["headers"]["priority"], Value::Null);
    assert_eq!(f.notices(&other), NOTHING);

    // A new password removes the devices and the ntfy app, so they are told too.
    let url = text(&thief.call("contact add ntfy").json()["topic_url"]);
    let mut app = f.hub.socket();
    let topic = url.rsplit('/').next().unwrap();
    app.send(format!(
        "GET /{topic}/json HTTP/1.1\r\nHost: hub.example.org\r\n\r\n"
    ));
    while !app.expect_line().contains("open") {}
    as_bob(&f).call("password battery-staple").ok();
    while !app.expect_line().contains("when its password was changed") {}

    let mut bob = f.login("bob battery-staple");
    for _ in 0..MAX_NEW_CONTACTS_PER_DAY {
        bob.call("contact add ntfy").ok();
        bob.call("contact delete ntfy").ok();
    }
    assert_eq!(bob.call("contact add ntfy").code(), "too-many");

    f.notices(&other);
    f.run("account delete bob");
    while !text(&f.next(&other).json()["data"]).contains("when that was deleted") {}
}

fn slow_removed_targets_take_one_thread_and_hide_nothing(world: &World) {
    let (mut f, phone) = start(world);
    for n in 0..50 {
        let path = format!("tarpit/{n}");
        Receiver.respond(&path, Response::Hold);
        let tarpit = f.contact("bob", &path, "");
        f.run(&format!("contact delete {}", tarpit.id));
    }
    world.advance(SECOND);
    let started = (0..50).filter(|n| !Receiver.take(&format!("tarpit/{n}")).is_empty());
    assert_eq!(started.count(), 1);

    f.run(&format!("contact delete {}", phone.id));
    world.advance(3 * MINUTE);
    let last = Receiver.take("phone").pop().unwrap().json();
    assert_contains(&text(&last["data"]), &["was removed"]);
}

fn notices_never_call_and_cost_little(world: &World) {
    const CALLS: &str = "2010-04-01/Accounts/AC1/Calls.json";
    const TEXTS: &str = "2010-04-01/Accounts/AC1/Messages.json";
    let (mut f, phone) = start(world);
    f.run("provider set twilio http://AC1:secret@127.0.0.1:8080 from=+12025550100");
    f.run("contact add person=bob sms:+12025550142");
    f.run("contact add person=bob call:+12025550142");
    f.token("bob");
    f.notices(&phone);
    f.run("contact delete person=bob call:+12025550142");
    assert_contains(&f.notices(&phone).concat(), &["0142", "was removed"]);
    f.run(&format!("contact delete {}", phone.id));
    f.run("contact add person=bob call:+12025550142");
    world.advance(MINUTE);
    assert!(Receiver.take(TEXTS).is_empty());

    // A thief's own free method must not divert the notices unnoticed.
    as_bob(&f).call("contact add ntfy").ok();
    Receiver.next(TEXTS);
    f.run("contact delete person=bob ntfy");

    for _ in 0..2 * MAX_PAID_NOTICES_PER_DAY {
        f.token("bob");
        world.advance(MINUTE);
    }
    assert_eq!(
        Receiver.take(TEXTS).len() as u64 + 1,
        MAX_PAID_NOTICES_PER_DAY
    );
    assert!(Receiver.take(CALLS).is_empty());
}

/// Sends a request with the first byte of a body of `length` bytes.
fn begin_post(f: &Fixture, world: &World, url: &str, length: usize) -> Socket {
    let path = &url[url.find("/v1/").unwrap()..];
    let mut socket = f.hub.socket();
    let head = format!("Host: hub.example.org\r\nContent-Length: {length}");
    socket.send(format!("POST {path} HTTP/1.1\r\n{head}\r\n\r\nD"));
    world.advance(SECOND);
    socket
}

/// Pages bob on Telegram, and returns the acknowledgment link with the id of that contact method.
fn page_with_link(f: &mut Fixture, world: &World, key: &str) -> (String, Value) {
    f.run("provider set telegram http://12:secret@127.0.0.1:8080");
    let id = f.run("contact add person=bob telegram:2")["contact"]["id"].clone();
    f.run("policy set ops channels=ops person:bob");
    f.run(&format!("alert open ops key={key} fire"));
    world.advance(5 * SECOND);
    let requests = Receiver.take("bot12:secret/sendMessage");
    let sent = String::from_iter(requests.iter().map(|it| it.json().to_string()));
    let link = &sent[sent.rfind("/v1/ack/").expect(&sent)..];
    (link.split(['"', '\\']).next().unwrap().to_owned(), id)
}

fn slow_request_is_authorized_again_and_times_out(world: &World) {
    let (mut f, _) = start(world);
    for suffix in ["", "/fail"] {
        let url = text(&f.run("monitor add backup every=1d")["ping_url"]);
        let mut ping = begin_post(&f, world, &(url + suffix), 2);
        f.run("monitor regenerate backup");
        ping.send("!");
        assert_contains(&ping.expect_line(), &["404"]);
    }
    assert_eq!(history_texts(&mut f.operator, "backup"), NOTHING);

    for (key, suffix) in [("button", ""), ("call", "/call")] {
        let (link, contact) = page_with_link(&mut f, world, key);
        let mut press = begin_post(&f, world, &(link + suffix), 8);
        f.run(&format!("contact delete {contact}"));
        press.send("igits=1");
        assert_contains(&press.expect_line(), &["404"]);
        assert_eq!(f.alert("ops", key)["state"], "open");
        f.run(&format!("alert resolve ops {key}"));
    }

    // A slow line gets its body through, and a trickle does not.
    let url = text(&f.run("monitor add backup every=1d")["ping_url"]);
    let mut slow = begin_post(&f, world, &url, 1 + 10 * 20_000);
    for _ in 0..10 {
        world.advance(20 * SECOND);
        slow.send([b'.'; 20_000]);
    }
    assert_contains(&slow.expect_line(), &["200"]);
    let mut trickle = begin_post(&f, world, &url, 100);
    for _ in 0..2 {
        world.advance(25 * SECOND);
        trickle.send(".");
    }
    world.advance(10 * SECOND);
    assert_contains(&trickle.expect_line(), &["408"]);
}

fn rekey_ends_what_a_backup_could_do(world: &World) {
    let (mut f, phone) = start(world);
    let other = Fixture::start(world.hub_named("other"));
    let (mut bob, session) = session(&f, "bob");
    turn_on(&mut as_bob(&f));
    let pocket = device(&Receiver.url("push/pocket"));
    f.run(&format!("contact add person=bob {pocket}"));
    f.run("provider set twilio http://AC1:secret@127.0.0.1:8080 from=+12025550100");
    f.run("contact add person=bob sms:+12025550142");
    f.run("contact add person=bob ntfy");
    f.webhook("builds", "chat", "");
    let ping = text(&f.run("monitor add backup every=1d")["ping_url"]);
    let calendar = text(&bob.call("calendar create").json()["url"]);
    let invitation = text(&f.run("invite create")["token"]);
    let (link, _) = page_with_link(&mut f, world, "fire");
    let push_key = text(&f.run("pushkey")["key"]);
    let secrets = "SELECT secret FROM signing_key UNION ALL SELECT secret FROM cluster_secret";
    let leaked = world.sql(secrets);
    let status = |url: &str| {
        let path = &url[url.find("/v1/").unwrap()..];
        other.hub.http(&format!("GET {path}"), &[], "").status
    };

    let preview = f.run("rekey dry_run=on");
    assert_contains(
        &preview["effects"].to_string(),
        &[
            "acknowledge",
            "web apps of bob",
            "calendar URLs of bob",
            "1 invitation link",
        ],
    );
    let by_hand = preview["replace_by_hand"].to_string();
    assert_contains(
        &by_hand,
        &[
            "twilio",
            "two-factor key of bob",
            "route from builds",
            "ntfy app of bob",
            "ping URL of backup",
        ],
    );
    assert!(!by_hand.contains("0142"), "{by_hand}");
    assert_eq!(world.sql(secrets), leaked);
    assert_eq!([&link, &calendar].map(|it| status(it)), [200, 200]);

    Receiver.take("push/pocket");
    assert_eq!(
        f.run("rekey")["replace_by_hand"],
        preview["replace_by_hand"]
    );
    assert_eq!(
        [&link, &calendar, &ping].map(|it| status(it)),
        [404, 404, 200]
    );
    assert_eq!(
        f.operator.call(&format!("signup {invitation}")).code(),
        "not-allowed"
    );
    assert_ne!(f.run("pushkey")["key"], push_key);
    assert!(works(&f, &session));
    assert_contains(
        &f.notices(&phone).concat(),
        &["calendar has stopped working"],
    );
    // Only the old key can still reach the device.
    assert_contains(
        &Receiver.next("push/pocket").headers["authorization"],
        &[&push_key],
    );

    let current = world.sql("SELECT secret FROM signing_key");
    assert!(!current.is_empty() && current.iter().all(|it| !leaked.contains(it)));
    let newest = "SELECT secret FROM cluster_secret ORDER BY active_ms DESC LIMIT 1";
    assert!(!leaked.contains(&world.sql(newest)[0]));
    let (link, _) = page_with_link(&mut f, world, "again");
    assert_eq!(status(&link), 200);
}
