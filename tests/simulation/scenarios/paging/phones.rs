//! Calls, text messages, Pushover and the hub's Telegram bot. The receiver plays the services.

use crate::fixture::{Fixture, text};
use hubbub_shared::protocol::limits::{MAX_CONTACTS_PER_PERSON, MAX_HUB_PAID_TESTS_PER_DAY};
use hubbub_simulation::{
    Builder, DAY, DatabaseFault, HOUR, MINUTE, Receiver, SECOND, World, simulate,
};
use hubbub_tests::environment::receiver::{Request, Response};
use serde_json::{Value, json};
use std::collections::HashMap;

simulate!(
    members_verify_phones_within_limits,
    daily_limit_of_the_hub_stops_tests_but_no_page,
    stalled_tests_of_others_leave_room_for_a_code,
    missing_settings_are_named,
    twilio_api_key_needs_its_account,
    page_links_to_its_attachment,
    provider_applies_on_every_server_and_after_a_restart,
    provider_is_as_healthy_as_its_latest_attempt,
    failed_test_of_a_needed_provider_opens_an_alert,
    repaired_provider_sends_the_pages_that_it_rejected,
    provider_secret_is_never_shown_or_sent_elsewhere,
    demoted_admin_cannot_touch_providers,
    deleted_provider_is_a_gap_until_it_is_set_again,
    provider_sends_the_notice_of_a_database_outage,
    only_a_key_press_acknowledges_a_call,
    paid_pages_are_limited_and_bundled,
    response_to_a_bundle_acknowledges_what_it_has_counted,
    bundle_acknowledges_only_what_its_recipient_may,
    call_acknowledges_no_alert_of_another_sender,
    receipt_of_a_bundle_acknowledges_its_alerts,
    bundle_names_the_alert_that_differs,
    response_during_a_flap_says_that_a_new_alert_is_open,
    warnings_leave_a_call_for_a_critical_alert,
    held_call_escalates,
    hour_old_call_is_replaced,
    receipt_acknowledges_the_alert,
    emergency_stops_on_any_server,
);

const HUB: &str = "https://hub.example.org";
const CALLS: &str = "2010-04-01/Accounts/AC1/Calls.json";
const TEXTS: &str = "2010-04-01/Accounts/AC1/Messages.json";
const PUSHES: &str = "1/messages.json";
const RECEIPT: &str = "1/receipts/r1.json";

const CALL: &str = "call:+12025550142";
const SMS: &str = "sms:+12025550142";
const PUSHOVER: &str = "pushover:u123456789abcdefghijklmnopqrst";

const SET_TWILIO: &str = "provider set twilio http://AC1:secret@127.0.0.1:8080 from=+12025550100";

type Form = HashMap<String, String>;

fn start(builder: Builder<'_>) -> Fixture {
    let mut f = Fixture::start(builder.args([format!("--base-url={HUB}")]));
    f.run(SET_TWILIO);
    f.run("provider set pushover http://app1@127.0.0.1:8080");
    f.run("provider set telegram http://12:secret@127.0.0.1:8080");
    f
}

/// Starts a hub that pages `ann` for the channel `ops`, through `contacts`.
fn on_call(world: &World, repeat: &str, contacts: &[&str]) -> Fixture {
    Receiver.set_body(PUSHES, r#"{"status":1,"receipt":"r1"}"#);
    let mut f = start(world.hub());
    f.run("account add root role=admin");
    f.run("account add ann can=read=ops correct-horse");
    for contact in contacts {
        f.run(&format!("contact add person=ann {contact}"));
    }
    f.run(&format!(
        "policy set ops channels=ops repeat={repeat} person:ann"
    ));
    f
}

fn open(f: &mut Fixture, key: &str, priority: u8) {
    f.run(&format!(
        "alert open ops key={key} priority={priority} {key} is down"
    ));
}

fn alert(f: &mut Fixture, key: &str) -> Value {
    f.run(&format!("alerts ops {key}"))["alerts"][0].clone()
}

fn form(request: &Request) -> Form {
    form_urlencoded::parse(&request.body).into_owned().collect()
}

/// Returns one field of each request for `path` that has arrived so far.
fn sent(path: &str, field: &str) -> Vec<String> {
    let requests = Receiver.take(path);
    requests.iter().map(|it| form(it)[field].clone()).collect()
}

fn cancellation(push: &Form) -> String {
    format!("1/receipts/cancel_by_tag/{}.json", push["tags"])
}

/// Returns the path of the acknowledgment link in a text message or a call.
fn link_in(text: &str) -> String {
    let path = &text[text.find("/v1/ack/").expect(text)..];
    path.split('"').next().unwrap().to_owned()
}

/// Presses 1 during a call, and returns what the hub says.
fn press_key(f: &Fixture, twiml: &str) -> String {
    let request = format!("POST {}", link_in(twiml));
    let said = f.hub.http(&request, &[], "Digits=1").body;
    let said = said.strip_prefix("<Response><Say>").expect(&said);
    said.replace(" Goodbye.</Say></Response>", "")
}

/// Uses a link as the button of a push notification does, and returns the reply.
fn press_button(f: &Fixture, text: &str) -> String {
    let request = format!("POST {}", link_in(text));
    f.hub.http(&request, &["Accept: text/plain"], "").body
}

fn open_keys(f: &mut Fixture) -> Vec<String> {
    let list = f.run("alerts");
    let alerts = list["alerts"].as_array().unwrap().iter().rev();
    let open = alerts.filter(|it| it["state"] == "open" && it["channel"] != "$sys.alerts");
    open.map(|it| text(&it["key"])).collect()
}

fn page_links_to_its_attachment(world: &World) {
    let mut f = on_call(world, "1h", &[SMS, PUSHOVER]);
    f.run("allow everyone ops write");
    let headers = ["Alert: open", "Attach: https://camera/door.jpg"];
    f.hub
        .http("POST /ops", &headers, "motion\n".repeat(500))
        .ok();
    for (path, field) in [(TEXTS, "Body"), (PUSHES, "message")] {
        let text = &form(&Receiver.next(path))[field];
        assert!(text.contains("https://camera/door.jpg"), "{text}");
    }
}

fn members_verify_phones_within_limits(world: &World) {
    let mut f = start(world.hub());
    f.run("account add root role=admin");
    let mut ann = f.account("ann", "role=member");
    assert_eq!(
        ann.call("contacts").json()["available"],
        json!(["webpush", "ntfy", "telegram", "pushover", "sms", "call"])
    );
    let (_, error) = ann.call("contact add sms:202-555-0142").error();
    assert!(error.starts_with("start with the country code"), "{error}");

    // A member's messages reach the operator's addresses, although those are private.
    ann.call("contact add telegram:42").json();
    assert_eq!(
        Receiver.next("bot12:secret/sendMessage").json()["chat_id"],
        42
    );

    ann.call_json(json!({"op": "contact", "action": "add", "target": "call:+1 (202) 555-0142"}))
        .json();
    let request = Receiver.next(CALLS);
    assert_eq!(request.headers["authorization"], "Basic QUMxOnNlY3JldA==");
    let call = form(&request);
    assert_eq!(
        [&call["To"], &call["From"]],
        ["+12025550142", "+12025550100"]
    );
    let spoken =
        call["Twiml"].strip_prefix(r#"<Response><Say loop="2">Your Hubbub verification code is "#);
    let digits: Vec<_> = spoken.unwrap()[..16].split(", ").collect();
    assert_eq!(digits.len(), 6);
    ann.call(&format!("contact verify {CALL} {}", digits.concat()))
        .json();

    ann.call(&format!("contact add {SMS}")).json();
    ann.call("contact add sms:+12025550143").json();
    assert_eq!(ann.call("contact add sms:+12025550144").code(), "too-many");
    ann.call(&format!("contact verify {SMS}")).json();
    assert_eq!(
        ann.call(&format!("contact verify {SMS}")).code(),
        "rate-limited"
    );
    assert_eq!(Receiver.take(TEXTS).len(), 3);

    // Four codes have been paid for.
    for _ in 0..6 {
        ann.call("contact test").json();
    }
    assert_eq!(ann.call("contact test").code(), "rate-limited");
    assert_eq!(Receiver.take(CALLS).len(), 6);
    world.fast_forward(2 * HOUR);
    let token = f.run("token create ann")["token"].clone();
    let mut ann = f.login(token.as_str().unwrap());
    assert_eq!(
        ann.call(&format!("contact verify {SMS}")).code(),
        "rate-limited"
    );

    f.run("msg ann lunch?");
    world.fast_forward(DAY);
    assert!(Receiver.take(CALLS).is_empty() && Receiver.take(TEXTS).is_empty());
    let mut ann = f.login(token.as_str().unwrap());
    ann.call("contact test").json();
    let (_, error) = f.operator.call(&format!("route add ops {SMS}")).error();
    assert!(error.contains("only page"), "{error}");
}

fn daily_limit_of_the_hub_stops_tests_but_no_page(world: &World) {
    let mut f = on_call(world, "1h", &[SMS]);
    let mut beta = Fixture::start(world.hub_named("beta"));
    let test = "contact test person=ann";
    for _ in 0..MAX_HUB_PAID_TESTS_PER_DAY {
        f.run(test);
        world.advance(SECOND);
    }
    assert_eq!(
        Receiver.take(TEXTS).len() as u64,
        MAX_HUB_PAID_TESTS_PER_DAY
    );

    assert_eq!(beta.operator.call(test).code(), "rate-limited");
    let added = f
        .account("bob", "role=member")
        .call("contact add sms:+12025550143");
    assert!(text(&added.json()["warning"]).contains("the hub may send at most"));
    open(&mut f, "db", 5);
    assert!(form(&Receiver.next(TEXTS))["Body"].contains("db is down"));

    f.run("alert resolve ops db");
    world.fast_forward(DAY);
    f.run(test);
}

fn stalled_tests_of_others_leave_room_for_a_code(world: &World) {
    let mut f = start(world.hub());
    f.run("account add root role=admin");
    Receiver.respond(PUSHES, Response::Hold);
    let mut members = ["ann", "bob"].map(|name| {
        let member = f.account(name, "can=read=ops");
        for number in 0..MAX_CONTACTS_PER_PERSON {
            f.run(&format!(
                "contact add person={name} pushover:{name}{number:027}"
            ));
        }
        member
    });
    for member in &mut members {
        member.send("contact test");
    }
    world.advance(SECOND);

    let mut cat = f.account("cat", "role=member");
    cat.call(&format!("contact add {SMS}")).json();
    assert_eq!(Receiver.take(TEXTS).len(), 1);

    // Beyond the quota, an account has one send at a time.
    let token = f.token("cat");
    cat.send(&format!("contact add {PUSHOVER}"));
    world.advance(SECOND);
    let second = f.login(&token).call(&format!("contact verify {SMS}"));
    assert_eq!(second.code(), "too-many");
}

fn missing_settings_are_named(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run(SET_TWILIO);
    let mut ann = f.account("ann", "role=admin");
    assert_eq!(
        ann.call("contacts").json()["available"],
        json!(["webpush", "ntfy", "sms"])
    );
    for (target, option) in [
        (CALL, "--base-url"),
        (PUSHOVER, "provider pushover is not set up"),
        ("telegram:42", "provider telegram is not set up"),
    ] {
        let (_, error) = ann.call(&format!("contact add {target}")).error();
        assert!(
            error.contains("not set up; ") && error.contains(option),
            "{error}"
        );
    }
}

fn twilio(f: &mut Fixture) -> Value {
    let list = f.run("providers");
    let mut rows = list["providers"].as_array().unwrap().iter();
    rows.find(|row| row["kind"] == "twilio")
        .cloned()
        .unwrap_or_default()
}

fn twilio_api_key_needs_its_account(world: &World) {
    let mut f = Fixture::start(world.hub());
    let key = "http://SK1:secret@127.0.0.1:8080";
    let set = |path| format!("provider set twilio {key}{path} from=+12025550100");
    let test = format!("provider test twilio {SMS}");
    let (_, error) = f.operator.call(&set("")).error();
    assert!(error.contains("needs the Account SID"), "{error}");

    for path in ["/AC1", "/2010-04-01/Accounts/AC1/"] {
        f.run(&set(path));
        assert_eq!(twilio(&mut f)["user"], "AC1");
        f.run(&test);
        let authorization = &Receiver.next(TEXTS).headers["authorization"];
        assert_eq!(authorization, "Basic U0sxOnNlY3JldA==");
    }

    // 0.3.0 has accepted a key alone.
    f.hub.kill();
    world.sql(&format!("UPDATE provider SET url = '{key}'"));
    let mut f = Fixture::start(world.hub());
    assert_eq!(twilio(&mut f)["user"], "SK1");
    let reply = f.operator.call(&test);
    let reply = reply.raw_json().to_string();
    assert!(reply.contains("needs the Account SID"), "{reply}");
}

fn provider_applies_on_every_server_and_after_a_restart(world: &World) {
    let mut alpha = Fixture::with_accounts(world.hub_named("alpha"));
    let mut beta = Fixture::start(world.hub_named("beta"));
    alpha.run(SET_TWILIO);
    beta.run(&format!("contact add person=root {SMS}"));
    alpha.run("provider set twilio from=+12025550199");
    beta.run("contact test person=root");
    assert_eq!(sent(TEXTS, "From"), ["+12025550199"]);

    alpha.hub.kill();
    beta.hub.kill();
    let mut f = Fixture::start(world.hub());
    f.run("contact test person=root");
    assert_eq!(sent(TEXTS, "From"), ["+12025550199"]);
}

fn provider_is_as_healthy_as_its_latest_attempt(world: &World) {
    let mut f = on_call(world, "1h", &[SMS]);
    assert_eq!(twilio(&mut f)["state"], "untested");
    let test = format!("provider test twilio {SMS}");
    assert_eq!(f.run(&test)["results"][0]["accepted"], true);
    assert_eq!(twilio(&mut f)["state"], "ok");
    f.run(SET_TWILIO);
    assert_eq!(twilio(&mut f)["state"], "ok");

    Receiver.respond(TEXTS, Response::Status(401));
    open(&mut f, "db", 5);
    world.advance(SECOND);
    assert_eq!(twilio(&mut f)["state"], "failing");
    f.run("alert resolve ops key=db");
    world.advance(MINUTE);
    f.run("provider set twilio from=+12025550199");
    assert_eq!(twilio(&mut f)["state"], "untested");

    Receiver.set_body(TEXTS, "no such token: secret");
    let response = f.run(&test)["results"][0]["response"].take();
    assert!(
        text(&response).ends_with("no such token: ***"),
        "{response}"
    );
    assert_eq!(twilio(&mut f)["last_error"], response);
    let (_, error) = f
        .operator
        .call(&format!("provider test twilio {PUSHOVER}"))
        .error();
    assert!(error.contains("such as sms:"), "{error}");
}

fn failed_test_of_a_needed_provider_opens_an_alert(world: &World) {
    let mut f = on_call(world, "1h", &[SMS]);
    let test = format!("provider test twilio {SMS}");
    Receiver.respond(TEXTS, Response::Status(401));
    Receiver.respond(PUSHES, Response::Status(401));
    f.run(&test);
    f.run(&format!("provider test pushover {PUSHOVER}"));
    world.advance(MINUTE);
    let report = text(&f.alert("$sys.alerts", "failing-targets")["text"]);
    assert!(report.contains("sent by Twilio"), "{report}");
    assert!(!report.contains("Pushover"), "{report}");

    Receiver.respond(TEXTS, Response::Status(200));
    f.run(&test);
    world.advance(MINUTE);
    assert_ne!(f.alert("$sys.alerts", "failing-targets")["state"], "open");
}

fn repaired_provider_sends_the_pages_that_it_rejected(world: &World) {
    let mut f = on_call(world, "1h", &[SMS]);
    Receiver.respond(TEXTS, Response::Status(400));
    open(&mut f, "db", 5);
    world.advance(MINUTE);
    assert!(!Receiver.take(TEXTS).is_empty());

    Receiver.respond(TEXTS, Response::Status(200));
    f.run("provider set twilio from=+12025550199");
    world.advance(5 * SECOND);
    assert_eq!(sent(TEXTS, "From"), ["+12025550199"]);
}

fn provider_secret_is_never_shown_or_sent_elsewhere(world: &World) {
    let mut f = Fixture::start(world.hub());
    for (arguments, is_valid) in [
        (
            "mail smtp://hub:hunter2@example.org from=hub@example.org",
            true,
        ),
        (
            "twilio https://AC1:hunter2@example.org from=+12025550100",
            true,
        ),
        ("pushover https://hunter2@example.org", true),
        ("telegram https://12:hunter2@example.org", true),
        ("mail smtp://hub@elsewhere.example.org", false),
        ("twilio https://AC1@elsewhere.example.org", false),
        ("pushover https://elsewhere.example.org", false),
        ("mail smtp://hub:hunter2@example.org?tls=none", false),
        ("mail from=smtp://hub:hunter2@example.org", false),
        ("telegram https://hunter2@example.org", false),
        ("https://hunter2@example.org", false),
    ] {
        let reply = f.operator.call(&format!("provider set {arguments}"));
        let reply = reply.raw_json();
        assert_eq!(reply.get("ok").is_some(), is_valid, "{arguments}: {reply}");
        assert!(!reply.to_string().contains("hunter2"), "{reply}");
    }
    for (arguments, setting) in [
        ("mail smtp://hub:hunter2@example.org?tls=none", "security"),
        ("mail from=nobody", "from"),
        ("twilio from=nobody", "from"),
    ] {
        let reply = f.operator.call(&format!("provider set {arguments}"));
        assert_eq!(reply.raw_json()["error"]["setting"], setting);
    }
    let list = f.run("providers");
    assert_eq!(list["providers"].as_array().unwrap().len(), 4);
    assert!(!list.to_string().contains("hunter2"), "{list}");
}

fn demoted_admin_cannot_touch_providers(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("account add eve role=admin");
    let token = f.token("eve");
    f.login(&token).call(SET_TWILIO).ok();
    f.run("account change eve role=member");

    let mut eve = f.login(&token);
    let test = format!("provider test twilio {SMS}");
    for command in ["providers", SET_TWILIO, &test, "provider delete twilio"] {
        assert_eq!(eve.call(command).code(), "not-allowed", "{command}");
    }
    // The provider belongs to the hub.
    f.run("account delete eve");
    assert_eq!(f.run(&test)["results"][0]["accepted"], true);
}

fn deleted_provider_is_a_gap_until_it_is_set_again(world: &World) {
    let mut f = on_call(world, "1h", &[PUSHOVER]);
    let root = f.contact("root", "root", "");
    f.run("route add news pushover:r123456789abcdefghijklmnopqrst");
    let warning = f.run("provider delete pushover dry_run=on")["warning"].take();
    for part in ["2 targets will receive nothing", "ann cannot be reached"] {
        assert!(text(&warning).contains(part), "{warning}");
    }
    assert_eq!(f.run("oncall ops")["problems"], json!([]));

    assert_eq!(f.run("provider delete pushover")["warning"], warning);
    assert_eq!(f.run("oncall ops")["problems"][0]["impact"], "nobody-paged");
    let contact = f.run("contacts ann")["contacts"][0].take();
    assert_eq!(contact["state"], "failing");
    assert!(text(&contact["last_error"]).contains("provider pushover is not set up"));
    assert_eq!(f.next(&root).json()["alert"]["key"], "coverage-gaps");

    // By now, the next retry is most of an hour away.
    f.run("publish news waiting");
    world.fast_forward(20 * MINUTE);
    let mut other = Fixture::start(world.hub_named("other"));
    assert!(Receiver.take(PUSHES).is_empty());
    other.run("provider set pushover http://app2@127.0.0.1:8080");
    world.advance(2 * SECOND);
    assert_eq!(sent(PUSHES, "token"), ["app2"]);
    assert_eq!(f.run("oncall ops")["problems"], json!([]));
}

fn provider_sends_the_notice_of_a_database_outage(world: &World) {
    let mut f = on_call(world, "1h", &[]);
    f.run(&format!("contact add person=root {SMS}"));
    world.set_database_fault(Some(DatabaseFault::Down));
    assert_eq!(f.operator.call("provider delete twilio").code(), "storage");
    world.advance(30 * SECOND);
    let texts = sent(TEXTS, "Body");
    assert!(
        texts.len() == 1 && texts[0].contains("The hub cannot page"),
        "{texts:?}"
    );
    world.set_database_fault(None);
}

fn only_a_key_press_acknowledges_a_call(world: &World) {
    let mut f = on_call(world, "1h", &[CALL, SMS, PUSHOVER]);
    f.run("alert open ops key=db </Say> & more");
    let twiml = form(&Receiver.next(CALLS))["Twiml"].clone();
    assert!(
        twiml.contains("Alert: &lt;/Say&gt; &amp; more (ops). Press 1"),
        "{twiml}"
    );
    let action = twiml
        .split('"')
        .find_map(|part| part.strip_prefix(HUB))
        .unwrap();
    let link = action.strip_suffix("/call").unwrap();

    let text = form(&Receiver.next(TEXTS));
    let start = format!("Alert: </Say> & more (ops)\nAcknowledge: {HUB}/v1/ack/");
    assert!(text["Body"].starts_with(&start), "{text:?}");
    assert_eq!(text["ValidityPeriod"], "300");
    let push = form(&Receiver.next(PUSHES));

    let post = |f: &Fixture, path: &str, body: &str| {
        let header = "Content-Type: application/x-www-form-urlencoded";
        f.hub.http(&format!("POST {path}"), &[header], body)
    };
    for body in ["", "CallStatus=completed", "Digits=", "Digits=7"] {
        assert_eq!(post(&f, action, body).status, 200);
    }
    assert_eq!(post(&f, &format!("{link}A/call"), "Digits=1").status, 404);
    world.advance(30 * SECOND);
    assert_eq!(alert(&mut f, "db")["state"], "open");
    assert!(Receiver.take(&cancellation(&push)).is_empty());

    assert_eq!(post(&f, action, "CallSid=CA1&Digits=1").status, 200);
    assert_eq!(alert(&mut f, "db")["acked_by"], "ann");
    world.advance(30 * SECOND);
    assert_eq!(sent(&cancellation(&push), "token"), ["app1"]);

    // Only the free method learns of the resolution.
    f.run("alert resolve ops key=db");
    world.fast_forward(HOUR);
    assert_eq!(sent(PUSHES, "priority"), ["-1"]);
    assert!(Receiver.take(CALLS).is_empty() && Receiver.take(TEXTS).is_empty());
}

fn paid_pages_are_limited_and_bundled(world: &World) {
    let mut f = on_call(world, "1h", &[CALL, SMS]);
    let _other = start(world.hub_named("other"));

    // A critical alert opens every 20 seconds for 6 minutes, with a crash in between.
    let mut calls = Vec::new();
    for number in 0..18 {
        if number == 10 {
            f.hub.kill();
            f = start(world.hub());
        }
        open(&mut f, &format!("db{number}"), 5);
        world.advance(20 * SECOND + SECOND / 2);
        calls.extend(
            sent(CALLS, "Twiml")
                .into_iter()
                .map(|twiml| (number, twiml)),
        );
    }
    assert_eq!(
        Vec::from_iter(calls.iter().map(|(number, _)| *number)),
        [0, 2, 5]
    );
    assert!(
        calls[2].1.contains("db3 is down (ops) and 2 more alerts"),
        "{calls:?}"
    );
    assert_eq!(Receiver.take(TEXTS).len(), 5);

    world.fast_forward(8 * MINUTE);
    assert!(Receiver.take(CALLS).is_empty() && Receiver.take(TEXTS).is_empty());
    world.fast_forward(10 * MINUTE);
    let calls = sent(CALLS, "Twiml");
    assert!(
        calls.len() == 1 && calls[0].contains("and 11 more alerts"),
        "{calls:?}"
    );
    let texts = sent(TEXTS, "Body");
    assert!(
        texts.len() == 1 && texts[0].contains("and 5 more alerts"),
        "{texts:?}"
    );
}

fn response_to_a_bundle_acknowledges_what_it_has_counted(world: &World) {
    let mut f = on_call(world, "1h", &[CALL]);
    open(&mut f, "single", 5);
    let single = form(&Receiver.next(CALLS))["Twiml"].clone();
    for key in ["a", "b", "c", "d", "e"] {
        open(&mut f, key, 5);
    }
    world.advance(MINUTE);
    let bundle = form(&Receiver.next(CALLS))["Twiml"].clone();
    assert!(bundle.contains("and 4 more alerts. Press 1 to acknowledge them all"));

    open(&mut f, "later", 5);
    f.run("alert ack ops b");
    f.run("alert resolve ops c");
    open(&mut f, "c", 5);
    f.hub.kill();
    let mut f = start(world.hub());
    assert_eq!(press_key(&f, &single), "Acknowledged.");
    assert_eq!(open_keys(&mut f), ["a", "d", "e", "later", "c"]);

    let again = "One has fired again, and a new one is open.";
    assert_eq!(
        press_key(&f, &bundle),
        format!("Acknowledged 3 of 5 alerts. {again}")
    );
    assert_eq!(open_keys(&mut f), ["later", "c"]);
    assert_eq!(alert(&mut f, "b")["acked_by"], "the operator");
    assert!(press_key(&f, &bundle).starts_with("These alerts were already"));
    assert_eq!(
        press_key(&f, &single),
        "This alert had already been acknowledged."
    );
}

fn call_acknowledges_no_alert_of_another_sender(world: &World) {
    let mut f = on_call(world, "1h", &[CALL]);
    let mut docs = f.account("ci", "can=write=ops");
    let token = f.token("ci");
    let mut database = f.login(&token);
    open(&mut f, "single", 5);
    Receiver.next(CALLS);
    docs.call("alert open ops key=docs priority=5 docs are stale")
        .ok();
    database
        .call("alert open ops key=db priority=5 db is dead")
        .ok();
    docs.call("alert open ops key=links priority=5 links are stale")
        .ok();

    docs.call("alert open ops key=shared priority=5 placeholder")
        .ok();
    open(&mut f, "shared", 5);

    world.advance(MINUTE);
    let call = form(&Receiver.next(CALLS))["Twiml"].clone();
    assert!(
        call.contains("docs are stale (ops) and 1 more alert"),
        "{call}"
    );
    press_key(&f, &call);
    assert_eq!(open_keys(&mut f), ["single", "db", "shared"]);
    world.advance(MINUTE);
    assert!(form(&Receiver.next(CALLS))["Twiml"].contains("db is dead"));
}

fn bundle_acknowledges_only_what_its_recipient_may(world: &World) {
    let mut f = on_call(world, "1h", &[SMS]);
    f.run("allow ann secret read");
    f.run("policy set ops channels=ops,secret person:ann");
    open(&mut f, "single", 5);
    Receiver.next(TEXTS);
    f.run("alert open secret key=first priority=5 hush");
    open(&mut f, "a", 5);
    f.run("alert open secret key=second priority=5 hush");
    open(&mut f, "b", 5);
    world.advance(MINUTE);
    let bundle = form(&Receiver.next(TEXTS))["Body"].clone();
    assert!(bundle.contains("and 3 more alerts"), "{bundle}");

    f.run("deny ann secret");
    let page = f
        .hub
        .http(&format!("GET {}", link_in(&bundle)), &[], "")
        .body;
    assert!(
        page.contains("Acknowledge 2 alerts") && !page.contains("hush"),
        "{page}"
    );
    assert_eq!(press_button(&f, &bundle), "Acknowledged 2 alerts.");
    assert_eq!(open_keys(&mut f), ["single", "first", "second"]);
}

fn receipt_of_a_bundle_acknowledges_its_alerts(world: &World) {
    let mut f = on_call(world, "1h", &[PUSHOVER]);
    Receiver.set_body(RECEIPT, r#"{"status":1,"acknowledged":0}"#);
    Receiver.respond(PUSHES, Response::RetryAfter(20));
    for number in 0..30 {
        open(&mut f, &format!("db{number}"), 4);
    }
    world.advance(2 * SECOND);
    Receiver.take(PUSHES);
    Receiver.respond(PUSHES, Response::OK);
    assert!(form(&Receiver.next(PUSHES))["title"].ends_with("and 29 more alerts"));

    // This one rings without a receipt.
    Receiver.set_body(PUSHES, r#"{"status":1}"#);
    open(&mut f, "later", 4);
    Receiver.set_body(RECEIPT, r#"{"status":1,"acknowledged":1}"#);
    world.advance(20 * SECOND);
    assert_eq!(open_keys(&mut f), ["later"]);
}

fn bundle_names_the_alert_that_differs(world: &World) {
    let mut f = on_call(world, "1h", &[PUSHOVER]);
    f.run("allow ann secret read");
    f.run("policy set ops channels=ops,secret person:ann");
    Receiver.respond(PUSHES, Response::RetryAfter(20));
    for number in 0..30 {
        open(&mut f, &format!("db{number}"), 4);
        if number == 20 {
            open(&mut f, "ledger", 4);
            f.run("alert open secret priority=4 hush");
        }
    }
    world.advance(2 * SECOND);
    f.run("deny ann secret");
    Receiver.take(PUSHES);
    Receiver.respond(PUSHES, Response::OK);

    let push = form(&Receiver.next(PUSHES));
    let lines = push["message"].lines();
    assert_eq!(
        Vec::from_iter(lines.filter(|line| line.starts_with("Also"))),
        ["Also: ledger is down (ops)", "Also: db29 is down (ops)",],
        "{push:?}"
    );
}

fn response_during_a_flap_says_that_a_new_alert_is_open(world: &World) {
    let mut f = on_call(world, "1h", &[CALL, SMS]);
    open(&mut f, "db", 5);
    let call = form(&Receiver.next(CALLS))["Twiml"].clone();
    let sms = form(&Receiver.next(TEXTS))["Body"].clone();
    let old = alert(&mut f, "db")["id"].clone();
    f.run("alert resolve ops db");
    assert_eq!(press_key(&f, &call), "This alert was already resolved.");

    open(&mut f, "db", 5);
    let truth = "This alert was already resolved. It has fired again, and a new one is open.";
    assert_eq!(press_key(&f, &call), truth);
    assert_eq!(press_button(&f, &sms), truth);
    let ack = json!({"op": "alert", "action": "ack", "channel": "ops", "alert_id": old});
    let reply = f.operator.call_json(ack).json().clone();
    let new = alert(&mut f, "db");
    assert_eq!(reply["duplicate"], true);
    assert_eq!(reply["alert"]["successor_id"], new["id"]);
    assert_eq!(new["state"], "open");

    let page = f.hub.http(&format!("GET {}", link_in(&sms)), &[], "").body;
    assert_eq!(press_button(&f, &page), "Acknowledged.");
    assert_eq!(alert(&mut f, "db")["acked_by"], "ann");

    // An old link does not lead to all future occurrences.
    f.run("alert resolve ops db");
    world.fast_forward(HOUR);
    open(&mut f, "db", 5);
    let page = f.hub.http(&format!("GET {}", link_in(&sms)), &[], "").body;
    assert!(page.contains("a new one is open") && !page.contains("/v1/ack/"));
}

fn warnings_leave_a_call_for_a_critical_alert(world: &World) {
    let mut f = on_call(world, "1h", &[CALL]);
    for key in ["a", "b", "c"] {
        open(&mut f, key, 3);
        world.fast_forward(2 * MINUTE);
    }
    assert_eq!(Receiver.take(CALLS).len(), 2);

    open(&mut f, "db", 5);
    world.advance(2 * SECOND);
    assert!(sent(CALLS, "Twiml")[0].contains("db is down"));
}

fn held_call_escalates(world: &World) {
    let mut f = on_call(world, "1h", &[CALL]);
    f.run(&format!(
        "policy set ops person:ann 30m={}",
        Receiver.url("team")
    ));
    for key in ["a", "b"] {
        open(&mut f, key, 4);
        world.fast_forward(2 * MINUTE);
    }
    assert_eq!(Receiver.take(CALLS).len(), 2);
    assert!(Receiver.take("team").is_empty());

    open(&mut f, "c", 4);
    world.advance(3 * SECOND);
    let keys = Vec::from_iter(
        Receiver
            .take("team")
            .iter()
            .map(|it| it.json()["alert"]["key"].clone()),
    );
    assert_eq!(keys, ["c"]);
    assert!(Receiver.take(CALLS).is_empty());
}

fn hour_old_call_is_replaced(world: &World) {
    let mut f = on_call(world, "30m", &[CALL]);
    Receiver.respond(CALLS, Response::Status(503));
    open(&mut f, "db", 5);
    // Refused attempts do not count toward the limit.
    world.fast_forward(5 * MINUTE);
    assert!(Receiver.take(CALLS).len() > 5);

    f.hub.kill();
    Receiver.respond(CALLS, Response::OK);
    world.fast_forward(HOUR);
    let _f = start(world.hub());
    world.advance(15 * SECOND);
    assert_eq!(Receiver.take(CALLS).len(), 1);
}

fn receipt_acknowledges_the_alert(world: &World) {
    let mut f = on_call(world, "1m", &[PUSHOVER]);
    f.run(&format!("route add news {PUSHOVER}"));
    f.run("alert open news priority=5 only forwarded");
    assert_eq!(form(&Receiver.next(PUSHES))["priority"], "1");
    open(&mut f, "disk", 3);
    assert_eq!(form(&Receiver.next(PUSHES))["priority"], "0");
    f.run("alert ack ops key=disk");

    Receiver.set_body(RECEIPT, r#"{"status":1,"acknowledged":0}"#);
    open(&mut f, "db", 4);
    let push = form(&Receiver.next(PUSHES));
    assert_eq!(
        [&push["priority"], &push["retry"], &push["expire"]],
        ["2", "60", "3000"]
    );
    assert!(Receiver.take(&cancellation(&push)).is_empty());

    // A repeat replaces the message that is ringing.
    world.advance(90 * SECOND);
    assert_eq!(sent(PUSHES, "tags"), [push["tags"].as_str()]);
    assert_eq!(Receiver.take(&cancellation(&push)).len(), 1);
    assert!((5..=12).contains(&Receiver.take(RECEIPT).len()));
    assert_eq!(alert(&mut f, "db")["state"], "open");

    Receiver.set_body(RECEIPT, r#"{"status":1,"acknowledged":1}"#);
    world.advance(12 * SECOND);
    assert_eq!(alert(&mut f, "db")["acked_by"], "ann");
    world.fast_forward(HOUR);
    assert_eq!(Receiver.take(RECEIPT).len(), 1);
    assert!(Receiver.take(PUSHES).is_empty());
}

fn emergency_stops_on_any_server(world: &World) {
    on_call(world, "1h", &[PUSHOVER]).hub.stop();
    // The first message times out, and so has no receipt.
    Receiver.respond(PUSHES, Response::Hold);
    let delete = format!("contact delete person=ann {PUSHOVER}");
    for (key, command) in [
        ("a", "alert ack ops key=a"),
        ("b", "alert resolve ops key=b"),
        ("c", "silence ops 1m"),
        ("d", "policy set ops admins"),
        ("e", &delete),
    ] {
        let mut f = start(world.hub());
        f.run("policy set ops person:ann");
        Receiver.take(PUSHES);
        open(&mut f, key, 5);
        let push = form(&Receiver.next(PUSHES));
        world.advance(SECOND);
        f.hub.kill();
        Receiver.respond(PUSHES, Response::OK);

        let path = cancellation(&push);
        Receiver.respond(&path, Response::Status(500));
        let mut f = start(world.hub_named("other"));
        f.run(command);
        Receiver.next(&path);
        Receiver.respond(&path, Response::OK);
        world.advance(25 * SECOND);
        assert_eq!(Receiver.take(&path).len(), 1, "{command}");
        f.run(&format!("alert resolve ops key={key}"));
        world.fast_forward(2 * MINUTE);
    }
}
