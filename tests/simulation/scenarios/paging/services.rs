//! The refusals, limits and false successes of outside services, as their documentation or source
//! gives them. The receiver plays the services.

use crate::fixture::{Fixture, NOTHING, device, text};
use hubbub_simulation::{DatabaseFault, HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::Backend;
use hubbub_tests::environment::receiver::Response;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

simulate!(
    refusing_target_is_tried_once_a_minute_and_spares_its_host,
    deleted_discord_webhook_is_left_alone,
    test_revives_an_ended_target,
    rejected_token_ends_the_polls_of_pushover,
    text_message_waits_for_its_result,
    test_of_a_text_message_waits_for_its_result,
    failed_text_message_escalates_the_alerts_that_it_has_counted,
    chat_leaves_wake_ups_for_pages,
    reported_quota_replaces_the_count,
    chat_leaves_room_for_pages_in_a_telegram_group,
    failed_attempts_use_no_quota,
    stream_of_alerts_stays_within_the_limit_of_a_telegram_group,
    unconfirmed_text_message_is_no_lost_page,
    notice_of_an_outage_is_texted_once_the_uplink_is_back,
);

pub(super) const HUB: &str = "https://hub.example.org";
pub(super) const HOOK: &str = "hook";
const PUSHES: &str = "1/messages.json";
const BOT: &str = "bot12:secret/sendMessage";
const TEXTS: &str = "2010-04-01/Accounts/AC1/Messages.json";
const CALLS: &str = "2010-04-01/Accounts/AC1/Calls.json";
const TEXT_STATUS: &str = "2010-04-01/Accounts/AC1/Messages/S1.json";
const CALL_STATUS: &str = "2010-04-01/Accounts/AC1/Calls/S1.json";

const PUSHOVER: &str = "pushover:u123456789abcdefghijklmnopqrst";
const SMS: &str = "sms:+12025550142";
const CALL: &str = "call:+12025550142";
const QUEUED: &str = r#"{"sid":"S1","status":"queued"}"#;

/// What a service says to a page.
enum Answer {
    /// The status and the body of the response.
    Http(u16, &'static str),
    /// Twilio accepts the request, and later reports this status.
    Later(&'static str),
    /// The relay's reply to the text of the mail.
    Smtp(&'static str),
}

/// What follows from an [`Answer`].
#[derive(Debug, Clone, Copy)]
enum Effect {
    Arrives,
    /// The page has this state. The backup and the admins are alerted.
    Fails(&'static str),
    /// Like `Fails`, and the target gets one request a minute.
    Refused,
    /// The target is disabled or removed.
    Ends,
    /// The page counts as sent, and the person is told that a service has failed.
    Partial,
    /// The page has reached nobody, but the target has not failed.
    Unanswered,
}

/// Each target and answer, its effect, and a part of the error that the alert's timeline shows.
#[rustfmt::skip]
const ANSWERS: &[(&str, Answer, Effect, &str)] = {
    use Answer::{Http, Later, Smtp};
    use Effect::{Arrives, Ends, Fails, Partial, Refused, Unanswered};
    const RETRIED: Effect = Fails("retrying");
    &[
        ("URL", Http(202, ""), Arrives, ""),
        ("URL", Http(302, ""), RETRIED, "redirects are not followed"),
        ("URL", Http(404, ""), RETRIED, "404"),
        ("URL", Http(410, ""), Ends, "410"),
        ("URL", Http(429, ""), RETRIED, "429"),
        ("slack:URL", Http(200, "ok"), Arrives, ""),
        ("slack:URL", Http(400, "invalid_token"), Refused, "invalid_token"),
        ("slack:URL", Http(404, "no_service"), Refused, "no_service"),
        ("slack:URL", Http(410, "channel_is_archived"), Ends, "archived"),
        ("discord:URL", Http(200, r#"{"id":"1"}"#), Arrives, ""),
        ("discord:URL", Http(401, r#"{"message":"Invalid Webhook Token","code":50027}"#), Refused, "Invalid"),
        ("discord:URL", Http(404, r#"{"message":"Unknown Webhook","code":10015}"#), Ends, "Unknown"),
        ("discord:URL", Http(429, r#"{"retry_after":64.57,"global":false}"#), RETRIED, "429"),
        ("apprise:URL", Http(200, r#"{"details":[["INFO","","Sent Email to a@b."]]}"#), Arrives, ""),
        ("apprise:URL", Http(204, ""), Refused, "no configuration"),
        ("apprise:URL", Http(404, r#"{"error":"There was no configuration found"}"#), Refused, "no configuration"),
        ("apprise:URL", Http(424, r#"{"error":"failed"}"#), RETRIED, "none of its services"),
        ("apprise:URL", Http(424, r#"{"details":[["INFO","","Loaded 1 entries"],["WARNING","","Failed to send"]]}"#), RETRIED, "Failed to send"),
        ("apprise:URL", Http(424, r#"{"details":[["INFO","","Sent Email to a@b."],["WARNING","","Failed to send"]]}"#), Partial, "Failed to send"),
        ("apprise:URL", Http(200, r#"{"details":[["INFO","","Optional service 'a' did not send successfully; continuing."]]}"#), RETRIED, "none of its services"),
        ("apprise:URL", Http(200, r#"{"details":[["INFO","","Notifying 2 service(s)."],["INFO","","Optional service 'a' did not send successfully; continuing."]]}"#), Partial, "only some"),
        ("telegram:42", Http(200, r#"{"ok":true}"#), Arrives, ""),
        ("telegram:42", Http(400, r#"{"ok":false,"description":"Bad Request: chat not found"}"#), Refused, "chat not found"),
        ("telegram:42", Http(401, r#"{"ok":false,"description":"Unauthorized"}"#), Refused, "Unauthorized"),
        ("telegram:42", Http(403, r#"{"ok":false,"description":"Forbidden: bot was blocked by the user"}"#), Refused, "blocked"),
        ("telegram:42", Http(429, r#"{"ok":false,"parameters":{"retry_after":40}}"#), RETRIED, "429"),
        (PUSHOVER, Http(200, r#"{"status":1}"#), Arrives, ""),
        (PUSHOVER, Http(200, r#"{"status":1,"info":"no active devices to send to"}"#), Refused, "no active devices"),
        (PUSHOVER, Http(400, r#"{"status":0,"user":"invalid"}"#), Refused, "user"),
        (PUSHOVER, Http(400, r#"{"status":0,"token":"invalid"}"#), Refused, "token"),
        (PUSHOVER, Http(429, r#"{"status":0}"#), RETRIED, "429"),
        (SMS, Later("delivered"), Arrives, ""),
        (SMS, Later("undelivered"), Fails("failed"), "errors/30034"),
        (SMS, Http(201, r#"{"sid":"S1","status":"failed"}"#), RETRIED, "failed"),
        (SMS, Http(400, r#"{"code":21211}"#), RETRIED, "21211"),
        (CALL, Later("completed"), Arrives, ""),
        (CALL, Later("no-answer"), Unanswered, "nobody answered"),
        (CALL, Later("failed"), Fails("failed"), "failed"),
        ("mailto:ann@example.org", Smtp("250 queued"), Arrives, ""),
        ("mailto:ann@example.org", Smtp("432 4.3.2 Concurrent connections limit exceeded"), RETRIED, "4.3.2"),
        ("mailto:ann@example.org", Smtp("554 5.2.0 SubmissionQuotaExceededException"), RETRIED, "Quota"),
        ("DEVICE", Http(201, ""), Arrives, ""),
        ("DEVICE", Http(410, ""), Ends, "removed"),
        ("ntfy-ios:URL", Http(429, r#"{"code":42908}"#), RETRIED, "42908"),
    ]
};

#[test]
#[ignore = "slow system test"]
fn every_answer_has_its_effect_on_the_person_the_backup_and_the_admins() {
    for (target, answer, effect, error) in ANSWERS {
        println!("{target}: {effect:?} {error}");
        World::run(Backend::Sqlite, 0, |world| {
            check_answer(world, target, answer, *effect, error);
        });
    }
}

fn check_answer(world: &World, target: &str, answer: &Answer, effect: Effect, error: &str) {
    let mut f = start(world);
    let backup = f.person("bob");
    let admin = f.contact("root", "root", "");
    let relay_reply = match answer {
        Answer::Smtp(reply) => reply,
        _ => "250 queued",
    };
    let relay = start_relay(relay_reply);
    f.run(&format!(
        "provider set mail smtp://{relay} from=hub@example.org"
    ));
    let address = target.replace("URL", &Receiver.url(HOOK)).replace(
        "DEVICE",
        &device(&format!("https://push.example.org/{HOOK}")),
    );
    let added = f.run(&format!("contact add person=ann {address}"));
    let id = added["contact"]["id"].as_u64().unwrap();
    f.run("policy set ops channels=ops person:ann 30m=person:bob");

    let path = match target.split(':').next().unwrap() {
        "pushover" => PUSHES.to_owned(),
        "telegram" => BOT.to_owned(),
        "sms" => TEXTS.to_owned(),
        "call" => CALLS.to_owned(),
        "ntfy-ios" => wake_up_path(world),
        _ => HOOK.to_owned(),
    };
    match answer {
        Answer::Http(status, body) => respond(&path, *status, body),
        Answer::Later(status) => {
            respond(&path, 201, QUEUED);
            let body = format!(r#"{{"status":"{status}","error_code":30034}}"#);
            respond(TEXT_STATUS, 200, &body);
            respond(CALL_STATUS, 200, &body);
        }
        Answer::Smtp(_) => {}
    }
    // The notices of the new contact methods have gone out by then.
    world.advance(2 * MINUTE);
    Receiver.take(&path);

    f.run("alert open ops key=disk full");
    world.advance(2 * MINUTE);
    let alert = f.alert("ops", "disk");
    let page = &alert["deliveries"][0];
    let contact = f.contact_method(id).unwrap_or_default();
    let is_backup_paged = !f.pages(&backup).is_empty();
    let to_admins = f.sent(&admin).concat();

    let (page_state, contact_state, is_lost) = match effect {
        Effect::Arrives => ("accepted", "ok", false),
        Effect::Fails(state) => (state, "failing", true),
        Effect::Refused => ("retrying", "failing", true),
        Effect::Ends => ("failed", "ended", true),
        Effect::Partial => ("accepted", "failing", false),
        Effect::Unanswered => ("failed", "untested", false),
    };
    assert_eq!(page["state"], page_state, "{alert}");
    let shown = page["error"].as_str().unwrap_or_default();
    assert!(shown.contains(error), "{alert}");
    assert!(
        contact["state"] == contact_state || target == "DEVICE" && contact.is_null(),
        "{contact}"
    );
    assert_eq!(is_backup_paged, is_lost, "{alert}");
    assert_eq!(to_admins.contains("ann"), is_lost, "{to_admins}");
    let requests = Receiver.take(&path).len();
    if matches!(effect, Effect::Refused) {
        assert!((2..=3).contains(&requests), "{requests}");
    }
    if matches!(effect, Effect::Partial) {
        assert_eq!(requests, 1);
        assert!(text(&contact["last_error"]).contains(error), "{contact}");
        let notices = format!("SELECT count(*) FROM job WHERE key LIKE '%route-{id}'");
        assert_eq!(world.sql(&notices), ["1"]);
    }
}

/// Starts a hub with all providers of phones, and a member named `ann`.
fn start(world: &World) -> Fixture {
    let mut f = Fixture::with_accounts(world.hub().args([format!("--base-url={HUB}")]));
    f.run("provider set twilio http://AC1:secret@127.0.0.1:8080 from=+12025550100");
    f.run("provider set pushover http://app1@127.0.0.1:8080");
    f.run("provider set telegram http://12:secret@127.0.0.1:8080");
    f.run("account add ann role=member");
    f
}

/// Starts a mail relay that gives `reply` to the text of each mail. Returns its address.
fn start_relay(reply: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(stream.try_clone().unwrap()).lines();
            let mut is_in_text = false;
            let _ = stream.write_all(b"220 ready\r\n");
            for line in lines.map_while(Result::ok) {
                let answer = match line.as_str() {
                    "." => reply,
                    _ if is_in_text => continue,
                    "DATA" => "354 go ahead",
                    _ => "250 fine",
                };
                is_in_text = line == "DATA";
                let _ = stream.write_all(format!("{answer}\r\n").as_bytes());
            }
        }
    });
    address
}

fn respond(path: &str, status: u16, body: &str) {
    Receiver.respond(path, Response::Status(status));
    Receiver.set_body(path, body);
}

/// Returns the path at which the upstream server wakes the only iPhone.
pub(super) fn wake_up_path(world: &World) -> String {
    let targets = world.sql("SELECT target FROM destination WHERE target LIKE 'ntfy:%'");
    let topic = targets[0].split(':').nth(1).unwrap();
    let hash = Sha256::digest(format!("{HUB}/{topic}"));
    let digits = String::from_iter(hash.iter().map(|byte| format!("{byte:02x}")));
    format!("{HOOK}/{digits}")
}

fn open_many(f: &mut Fixture, count: usize) {
    for number in 0..count {
        f.run(&format!(
            "alert open ops key=host{number} host{number} is down"
        ));
    }
}

fn first_page(f: &mut Fixture, key: &str) -> Value {
    f.alert("ops", key)["deliveries"][0].clone()
}

fn refusing_target_is_tried_once_a_minute_and_spares_its_host(world: &World) {
    let mut f = start(world);
    let [broken, working] = ["broken", "working"].map(|path| {
        let reply = f.run(&format!("route add ops discord:{}", Receiver.url(path)));
        reply["route"]["id"].as_u64().unwrap()
    });
    respond("broken", 401, r#"{"code":50027}"#);
    open_many(&mut f, 20);
    f.run("publish ops hello");
    world.advance(5 * MINUTE);
    assert!((5..=6).contains(&Receiver.take("broken").len()));
    assert_eq!(Receiver.take("working").len(), 21);
    assert_eq!(f.route(working).unwrap()["state"], "ok");

    // Nothing was dropped, and a test that succeeds releases the backlog.
    respond("broken", 200, "{}");
    f.run(&format!("route test {broken}"));
    world.advance(3 * SECOND);
    assert_eq!(Receiver.take("broken").len(), 22);
    let route = f.route(broken).unwrap();
    assert_eq!(
        (&route["waiting"], &route["dropped"]),
        (&0.into(), &0.into())
    );
}

fn deleted_discord_webhook_is_left_alone(world: &World) {
    let mut f = start(world);
    let added = f.run(&format!("route add ops discord:{}", Receiver.url(HOOK)));
    let id = added["route"]["id"].as_u64().unwrap();
    respond(HOOK, 404, r#"{"code":10015}"#);
    open_many(&mut f, 20);
    world.fast_forward_roughly(HOUR);
    assert_eq!(Receiver.take(HOOK).len(), 1);
    assert_eq!(f.route(id).unwrap()["state"], "ended");

    f.run(&format!("route set {id} discord:{}", Receiver.url("new")));
    world.advance(MINUTE);
    assert_eq!(Receiver.take("new").len(), 20);
    assert_eq!(f.route(id).unwrap()["state"], "ok");
}

fn test_revives_an_ended_target(world: &World) {
    let mut f = start(world);
    f.pager("ops", HOOK, "");
    respond(HOOK, 410, "");
    open_many(&mut f, 1);
    world.advance(MINUTE);
    respond(HOOK, 200, "");
    f.run(&format!("policy test {HOOK}"));
    world.advance(10 * SECOND);
    assert_eq!(first_page(&mut f, "host0")["state"], "accepted");
}

fn rejected_token_ends_the_polls_of_pushover(world: &World) {
    let mut f = start(world);
    f.run(&format!("policy set ops channels=ops repeat=1h {PUSHOVER}"));
    respond(PUSHES, 200, r#"{"status":1,"receipt":"r1"}"#);
    respond(
        "1/receipts/r1.json",
        400,
        r#"{"status":0,"token":"invalid"}"#,
    );
    open_many(&mut f, 1);
    world.advance(2 * MINUTE);
    assert_eq!(Receiver.take("1/receipts/r1.json").len(), 1);
}

fn text_message_waits_for_its_result(world: &World) {
    let mut f = start(world);
    f.run(&format!("policy set ops channels=ops repeat=1h {SMS}"));
    respond(TEXTS, 201, QUEUED);
    for (key, status, state, error) in [
        ("a", "sent", "accepted", "not confirmed"),
        ("b", "queued", "failed", "has not sent it"),
    ] {
        respond(TEXT_STATUS, 200, &format!(r#"{{"status":"{status}"}}"#));
        f.run(&format!("alert open ops key={key} down"));
        world.advance(5 * MINUTE);
        assert_eq!(first_page(&mut f, key)["state"], "waiting");

        // Any server may take over the polls.
        f.hub.kill();
        f = Fixture::start(world.hub());
        world.advance(2 * MINUTE);
        let page = first_page(&mut f, key);
        assert_eq!(page["state"], state);
        assert!(text(&page["error"]).contains(error), "{page}");
    }
}

fn test_of_a_text_message_waits_for_its_result(world: &World) {
    let mut f = start(world);
    respond(TEXTS, 201, QUEUED);
    for (status, is_accepted, response) in [
        ("delivered", true, "reached the phone"),
        ("sent", true, "not confirmed"),
        ("queued", false, "waiting"),
        ("undelivered", false, "undelivered"),
    ] {
        respond(TEXT_STATUS, 200, &format!(r#"{{"status":"{status}"}}"#));
        let result = &f.run(&format!("provider test twilio {SMS}"))["results"][0];
        assert_eq!(result["accepted"], is_accepted, "{result}");
        assert!(text(&result["response"]).contains(response), "{result}");
    }

    respond(TEXT_STATUS, 503, "");
    assert_eq!(
        f.run(&format!("provider test twilio {SMS}"))["results"][0]["accepted"],
        false
    );
}

fn failed_text_message_escalates_the_alerts_that_it_has_counted(world: &World) {
    let mut f = start(world);
    let log = Receiver.url("backup");
    f.run(&format!("policy set ops channels=ops {SMS} 30m={log}"));
    respond(TEXTS, 201, QUEUED);
    respond(TEXT_STATUS, 200, r#"{"status":"delivered"}"#);
    f.run("alert open ops key=first down");
    world.advance(10 * SECOND);
    f.run("alert ack ops first");

    respond(TEXT_STATUS, 200, r#"{"status":"failed"}"#);
    open_many(&mut f, 3);
    world.advance(70 * SECOND);
    assert_eq!(Receiver.take(TEXTS).len(), 2);
    assert_eq!(Receiver.take("backup").len(), 3);
}

/// Gives `ann` an iPhone, which alerts in `ops` page. Returns the path of its wake-ups.
fn add_iphone(world: &World, f: &mut Fixture) -> String {
    f.run(&format!(
        "contact add person=ann ntfy-ios:{}",
        Receiver.url(HOOK)
    ));
    f.run("policy set ops channels=ops repeat=24h person:ann");
    wake_up_path(world)
}

fn mention_ann(world: &World, f: &mut Fixture, count: usize) {
    for _ in 0..count {
        f.run("publish chat @ann hello");
        world.advance(10 * SECOND);
    }
}

fn chat_leaves_wake_ups_for_pages(world: &World) {
    let mut f = start(world);
    let wake_ups = add_iphone(world, &mut f);
    mention_ann(world, &mut f, 160);
    assert_eq!(Receiver.take(&wake_ups).len(), 150);

    // The count outlasts a restart, and the topic has what woke nobody.
    f.hub.stop();
    let mut f = Fixture::start(world.hub().args([format!("--base-url={HUB}")]));
    mention_ann(world, &mut f, 1);
    assert!(Receiver.take(&wake_ups).is_empty());
    let in_topic = "SELECT count(*) FROM message WHERE headers LIKE '%mentioned you%'";
    assert_eq!(world.sql(in_topic), ["161"]);

    open_many(&mut f, 1);
    world.advance(SECOND);
    assert_eq!(Receiver.take(&wake_ups).len(), 1);

    f.run("alert ack ops host0");
    world.fast_forward_roughly(24 * HOUR);
    Receiver.take(&wake_ups);
    mention_ann(world, &mut f, 1);
    assert_eq!(Receiver.take(&wake_ups).len(), 1);
}

fn reported_quota_replaces_the_count(world: &World) {
    let mut f = start(world);
    let wake_ups = add_iphone(world, &mut f);
    let limits = [
        ("ratelimit", r#""requests";r=59;t=5"#),
        ("ratelimit", r#""messages";r=100;t=600"#),
    ];
    Receiver.set_headers(&wake_ups, &limits);
    mention_ann(world, &mut f, 5);
    assert_eq!(Receiver.take(&wake_ups).len(), 1);

    // A paid plan has more than the usual quota.
    Receiver.set_headers(&wake_ups, &[("ratelimit", r#""messages";r=2000;t=80000"#)]);
    world.advance(10 * MINUTE);
    mention_ann(world, &mut f, 160);
    assert_eq!(Receiver.take(&wake_ups).len(), 160);

    let added = f.run(&format!("route add builds {PUSHOVER}"));
    let id = added["route"]["id"].as_u64().unwrap();
    let limits = [
        ("x-limit-app-limit", "10000"),
        ("x-limit-app-remaining", "500"),
        ("x-limit-app-reset", "4000000000"),
    ];
    Receiver.set_headers(PUSHES, &limits);
    for command in [
        "publish builds one",
        "publish builds two",
        "alert open builds broken",
    ] {
        f.run(command);
        world.advance(10 * SECOND);
    }
    let sent = Receiver.take(PUSHES);
    assert_eq!(sent.len(), 2);
    assert!(String::from_utf8_lossy(&sent[1].body).contains("broken"));
    assert_eq!(f.route(id).unwrap()["dropped"], 1);
    f.publish("builds", "urgent", json!({"priority": "5"}));
    assert!(String::from_utf8_lossy(&Receiver.next(PUSHES).body).contains("urgent"));

    // The admins are told once, although pages succeed in between.
    let admin = f.contact("root", "root", "");
    world.advance(10 * SECOND);
    f.sent(&admin);
    f.run("publish builds dropped");
    world.advance(SECOND);
    assert_eq!(f.route(id).unwrap()["state"], "failing");
    assert_eq!(f.sent(&admin), NOTHING);

    // A test learns of capacity that was bought.
    Receiver.set_headers(PUSHES, &[("x-limit-app-remaining", "9000"), limits[2]]);
    f.run(&format!("route test {id}"));
    f.run("publish builds three");
    world.advance(SECOND);
    assert_eq!(Receiver.take(PUSHES).len(), 2);
}

fn chat_leaves_room_for_pages_in_a_telegram_group(world: &World) {
    let mut f = start(world);
    // The topics of a group share its limit.
    f.run("route add builds telegram:-100:2");
    f.run("route add logs telegram:-100:3");
    f.run("policy set ops channels=ops repeat=1h telegram:-100");
    for number in 0..20 {
        f.run(&format!("publish builds {number}"));
        f.run(&format!("publish logs {number}"));
    }
    world.advance(30 * SECOND);
    assert_eq!(Receiver.take(BOT).len(), 15);

    open_many(&mut f, 1);
    world.advance(SECOND);
    assert_eq!(Receiver.take(BOT).len(), 1);

    // The rest follows.
    f.run("alert resolve ops host0");
    world.advance(3 * MINUTE);
    assert_eq!(Receiver.take(BOT).len(), 26);
}

fn failed_attempts_use_no_quota(world: &World) {
    let mut f = start(world);
    f.run("route add builds telegram:-100");
    Receiver.respond(BOT, Response::Refuse);
    for number in 0..15 {
        f.run(&format!("publish builds {number}"));
    }
    world.advance(SECOND);
    assert_eq!(Receiver.take(BOT).len(), 15);

    Receiver.respond(BOT, Response::OK);
    world.advance(10 * SECOND);
    assert_eq!(Receiver.take(BOT).len(), 15);
}

fn stream_of_alerts_stays_within_the_limit_of_a_telegram_group(world: &World) {
    let mut f = start(world);
    f.run("policy set ops channels=ops repeat=1h telegram:-100");
    for number in 0..100 {
        f.run(&format!("alert open ops key=host{number} down"));
        world.advance(SECOND / 2);
    }
    assert!((16..=20).contains(&Receiver.take(BOT).len()));

    world.advance(MINUTE);
    assert_eq!(
        world.sql("SELECT count(*) FROM alert_delivery WHERE state = 'queued'"),
        ["0"]
    );
}

fn unconfirmed_text_message_is_no_lost_page(world: &World) {
    let mut f = start(world);
    f.run(&format!(
        "policy set ops channels=ops {SMS},{}",
        Receiver.url(HOOK)
    ));
    respond(TEXTS, 201, QUEUED);
    respond(TEXT_STATUS, 200, r#"{"status":"sent"}"#);
    respond(HOOK, 503, "");
    f.run("alert open ops key=db priority=max down");
    world.advance(3 * MINUTE);
    assert_eq!(f.alert("$sys.alerts", "failing-targets")["priority"], 3);
}

fn notice_of_an_outage_is_texted_once_the_uplink_is_back(world: &World) {
    let mut f = start(world);
    f.run(&format!("policy set own channels=$sys.alerts {SMS}"));
    Receiver.respond(TEXTS, Response::Refuse);
    world.set_database_fault(Some(DatabaseFault::Down));
    world.advance(3 * MINUTE);
    Receiver.take(TEXTS);
    respond(TEXTS, 201, QUEUED);
    world.advance(2 * MINUTE);
    assert_eq!(Receiver.take(TEXTS).len(), 1);
}
