//! Alerts over HTTP: the `Alert` header and acknowledgment links.

use hubbub_tests::{Backend, Hub, wait};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

/// A `Host` header that the hub rejects from anonymous clients, if they have any permission.
pub(crate) const FOREIGN_HOST: &str = "Host: hub.example.org";

/// Sends a request without a body as the operator, and returns the reply.
#[track_caller]
pub(crate) fn as_operator(hub: &Hub, request_line: &str) -> Value {
    let login = format!("Authorization: Bearer {}", hub.token());
    hub.http(request_line, &[&login], "").ok()
}

/// Returns the alerts in any state, newest first.
pub(crate) fn alerts(hub: &Hub) -> Vec<Value> {
    let reply = as_operator(hub, "GET /v1/alerts?state=all");
    reply["alerts"].as_array().unwrap().clone()
}

/// Returns the last message in a channel's history.
pub(crate) fn last_message(hub: &Hub, channel: &str) -> Value {
    let request = json!({"op": "history", "channel": channel, "limit": 1});
    hub.operator().call_json(request).json()["messages"][0].clone()
}

/// Adds the account `ann`, which may use `ops` and its subchannels, and returns a token for it.
/// Anonymous clients lose all permissions.
pub(crate) fn add_ann(hub: &Hub) -> String {
    let mut operator = hub.operator();
    operator.call("account add root role=admin").ok();
    operator.call("account add ann").ok();
    for subject in ["ops", "ops.>"] {
        let rule = json!({"op": "allow", "who": "ann", "subject": subject, "access": "read-write"});
        operator.call_json(rule).ok();
    }
    let deny = json!({"op": "deny", "who": "ann", "subject": "secret"});
    operator.call_json(deny).ok();
    let reply = operator.call("token create ann");
    reply.json()["token"].as_str().unwrap().to_owned()
}

#[test]
fn header_query_and_json_change_an_alert() {
    let hub = Hub::start();
    hub.http("POST /ops/db1", &["Alert: open"], "disk full")
        .ok();
    let listed = &hub.http("GET /v1/alerts", &[], "").ok()["alerts"][0];
    assert_eq!(
        [&listed["key"], &listed["state"], &listed["text"]],
        ["db1", "open", "disk full"]
    );

    let acked = hub.http("POST /ops/db1?alert=acked&alert-for=2h", &[], "");
    assert_eq!(acked.ok()["message"], "acknowledged db1");
    assert!(alerts(&hub)[0]["acked_until"].is_string());

    let body = r#"{"topic":"ops","sequence_id":"db1","alert":"resolved"}"#;
    assert_eq!(
        hub.http("POST /", &[], body).ok()["message"],
        "resolved db1"
    );
    assert_eq!(alerts(&hub)[0]["state"], "resolved");

    // Without a key, the default text identifies the alert.
    for state in ["open", "resolved"] {
        hub.http(&format!("POST /ops?alert={state}"), &[], "").ok();
        let newest = &alerts(&hub)[0];
        assert_eq!([&newest["text"], &newest["state"]], ["triggered", state]);
    }
}

#[test]
fn invalid_alert_is_rejected_with_explanation() {
    let hub = Hub::start();
    let cases: [(&[&str], &str); 5] = [
        (&["X-Alert: yes"], "open, acked or resolved"),
        (&["Alert: acked", "Alert-For: soon"], "30m"),
        (&["Alert: open", "Alert-For: 2h"], "Alert: acked"),
        (&["Alert: open", "Cache: no"], "Cache"),
        (&["Hubbub-Hops: many"], "number"),
    ];
    for (headers, expected) in cases {
        let response = hub.http("POST /ops", headers, "disk full");
        assert_eq!(response.code(), 40000, "{headers:?}");
        assert!(response.body.contains(expected), "{response:?}");
    }
    assert!(alerts(&hub).is_empty());
}

#[test]
fn hop_count_is_kept_on_every_publish_path() {
    let hub = Hub::start();
    let requests = [
        ("POST /ops", "x"),
        ("POST /", r#"{"topic":"ops"}"#),
        (
            "POST /v1/publish",
            r#"{"channel":"ops","data":1,"headers":{"a":"b"}}"#,
        ),
        ("POST /v1/slack/ops", r#"{"text":"x"}"#),
        ("POST /v1/ping/any/ops?create=1", ""),
    ];
    for (hops, (request_line, body)) in (1..).zip(requests) {
        let response = hub.http(request_line, &[&format!("Hubbub-Hops: {hops}")], body);
        assert!(response.status < 300, "{response:?}");
        assert_eq!(
            last_message(&hub, "ops")["headers"]["hops"],
            hops.to_string()
        );
    }
}

#[test]
fn link_acknowledges_by_post_without_login() {
    let relay = TcpListener::bind("127.0.0.1:0").unwrap();
    let hub = Hub::start();
    set_relay(&hub, &relay);
    let mail = std::thread::spawn(move || receive_mail(&relay));
    add_ann(&hub);
    for request_line in [
        "POST /v1/contact?action=add&person=ann&target=mailto:ann@example.org",
        "POST /v1/policy?action=set&name=ops&channels=ops&steps=person:ann",
        "POST /ops?alert=open&title=%3Cb%3Edb1&message=**a**+%26+%3Cscript%3E&markdown=1\
         &tags=%3Ci%3E&actions=view,Runbook,https://wiki.example.org/a",
    ] {
        as_operator(&hub, request_line);
    }

    wait::until("the mail", || mail.is_finished().then_some(()));
    let mail = mail.join().unwrap();
    let link = &mail[mail.find("/v1/ack/").expect(&mail)..];
    let link = link.split_whitespace().next().unwrap();

    let page = hub.http(&format!("GET {link}"), &["Sec-Fetch-Site: cross-site"], "");
    assert_eq!(page.status, 200, "{page:?}");
    for expected in [
        "&lt;b&gt;db1",
        "a &amp; &lt;script&gt;",
        "<li>&lt;i&gt;</li>",
        "Runbook (wiki.example.org)",
        "<button>",
    ] {
        assert!(page.body.contains(expected), "{expected} in {page:?}");
    }
    for expected in ["default-src 'none'", "no-referrer", "no-store"] {
        assert!(page.head.contains(expected), "{expected} in {page:?}");
    }
    assert_eq!(hub.http(&format!("HEAD {link}"), &[], "").status, 200);
    let forged = hub.http(&format!("POST {link}x"), &[], "");
    assert_eq!(forged.status, 404);
    assert!(forged.body.contains("<h1>This link"), "{forged:?}");
    assert_eq!(alerts(&hub)[0]["state"], "open");

    for _ in 0..2 {
        let page = hub.http(&format!("POST {link}"), &["Origin: null", FOREIGN_HOST], "");
        assert_eq!(page.status, 200, "{page:?}");
        assert!(
            page.body.contains("by <b>ann") && !page.body.contains("<button>"),
            "{page:?}"
        );
    }
    assert_eq!(alerts(&hub)[0]["state"], "acked");
}

/// After a restore, the ids in a link can belong to another alert or another route.
#[test]
fn link_is_invalid_once_its_ids_are_reused() {
    let storage = Backend::Sqlite.storage();
    let relay = TcpListener::bind("127.0.0.1:0").unwrap();
    let hub = storage.hub().start();
    set_relay(&hub, &relay);
    let mail = std::thread::spawn(move || receive_mail(&relay));
    let mut operator = hub.operator();
    operator.call("route add ops mailto:ann@example.org").ok();
    operator.call("alert open ops fire").ok();

    wait::until("the mail", || mail.is_finished().then_some(()));
    let mail = mail.join().unwrap();
    let link = &mail[mail.find("/v1/ack/").expect(&mail)..];
    let request = format!("GET {}", link.split_whitespace().next().unwrap());
    hub.kill();

    for (change, status) in [
        ("UPDATE alert SET opened_ms = opened_ms + 1", 404),
        ("UPDATE alert SET opened_ms = opened_ms - 1", 200),
        ("UPDATE destination SET fingerprint = 'other'", 404),
    ] {
        storage.sql(change);
        let hub = storage.hub().start();
        assert_eq!(hub.http(&request, &[], "").status, status, "{change}");
    }
}

#[test]
fn following_a_channel_gives_reader_no_acknowledgment_link() {
    let relay = TcpListener::bind("127.0.0.1:0").unwrap();
    let hub = Hub::start();
    set_relay(&hub, &relay);
    let mail = std::thread::spawn(move || receive_mail(&relay));
    let login = format!("Authorization: Bearer {}", add_ann(&hub));
    let mut operator = hub.operator();
    operator.call("allow ann ops read").ok();
    operator
        .call("contact add person=ann mailto:ann@example.org")
        .ok();
    let follow = "POST /v1/conversation?action=add&channel=ops&notify=all";
    hub.http(follow, &[&login], "").ok();
    operator.call("alert open ops fire").ok();

    wait::until("the mail", || mail.is_finished().then_some(()));
    let mail = mail.join().unwrap();
    assert!(
        mail.contains("fire") && !mail.contains("/v1/ack/"),
        "{mail}"
    );
}

#[test]
fn failed_relay_is_probed_without_a_mail() {
    check_probe("contact test person=ann");
}

#[test]
fn relay_whose_test_has_failed_is_probed() {
    check_probe("provider test mail mailto:bob@example.org");
}

/// Lets the relay fail once, during `command`, and waits until nothing shows a failure.
fn check_probe(command: &str) {
    let relay = TcpListener::bind("127.0.0.1:0").unwrap();
    let hub = Hub::start();
    set_relay(&hub, &relay);
    add_ann(&hub);
    let mut operator = hub.operator();
    operator
        .call("contact add person=ann mailto:ann@example.org")
        .ok();
    let session = std::thread::spawn(move || {
        let (mut busy, _) = relay.accept().unwrap();
        busy.write_all(b"421 later\r\n").unwrap();
        drop(busy);

        let (mut stream, _) = relay.accept().unwrap();
        stream.write_all(b"220 relay\r\n").unwrap();
        let mut verbs = Vec::new();
        for line in BufReader::new(&stream).lines().map_while(Result::ok) {
            verbs.push(line[..4].to_owned());
            let _ = (&stream).write_all(b"250 ok\r\n");
        }
        verbs
    });
    let test = operator.call(command);
    assert_eq!(test.json()["results"][0]["accepted"], false);

    wait::allow_long_operations();
    wait::until("the address to recover", || {
        let reply = operator.call("contacts ann");
        let is_cleared = reply.json()["contacts"][0]["state"] == "untested";
        let reply = operator.call("providers");
        (is_cleared && reply.json()["providers"][0]["state"] == "ok").then_some(())
    });
    assert_eq!(session.join().unwrap(), ["EHLO", "MAIL", "QUIT"]);
}

pub(crate) fn set_relay(hub: &Hub, relay: &TcpListener) {
    let address = relay.local_addr().unwrap();
    let command = format!("provider set mail smtp://{address} from=hub@example.org");
    hub.operator().call(&command).ok();
}

/// Accepts one mail over SMTP, and returns it without quoted-printable's soft line breaks.
pub(crate) fn receive_mail(relay: &TcpListener) -> String {
    let (mut stream, _) = relay.accept().unwrap();
    let mut lines = BufReader::new(stream.try_clone().unwrap())
        .lines()
        .map(Result::unwrap);
    stream.write_all(b"220 relay\r\n").unwrap();
    while lines.next().unwrap() != "DATA" {
        stream.write_all(b"250 ok\r\n").unwrap();
    }

    stream.write_all(b"354 go on\r\n").unwrap();
    let mail: Vec<_> = lines.take_while(|line| line != ".").collect();
    stream.write_all(b"250 ok\r\n").unwrap();
    mail.join("\n").replace("=\n", "")
}
