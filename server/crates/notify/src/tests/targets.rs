//! The syntax and the requests of each HTTP target.

use super::server::{HttpServer, listen, read_request, response};
use super::*;
use crate::keys::{sha256_hex, sign_webhook};
use crate::{Provider, Verdict};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use hubbub_shared::encoding::PayloadBuf;
use hubbub_shared::protocol::error::FaultySetting;
use serde_json::{Value, json};
use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};

fn device(url: &str) -> String {
    format!("webpush:{url}#p256dh={P256DH}&auth={AUTH}")
}

#[test]
fn targets_are_masked() {
    let phone = device("https://push.example.org/SECRET");
    for (text, masked) in [
        (
            "HTTPS://ann:SECRET@Example.org:8443/SECRET?SECRET",
            "https://example.org:8443/…",
        ),
        ("http://SECRET@example.org", "http://example.org"),
        ("mailto:Ann@example.org", "mailto:Ann@example.org"),
        (
            "slack:https://hooks.slack.com/SECRET",
            "slack:https://hooks.slack.com/…",
        ),
        (
            "discord:https://discord.com/SECRET",
            "discord:https://discord.com/…",
        ),
        ("telegram:1:SECRET/-100", "telegram:…/-100"),
        ("telegram:-100", "telegram:-100"),
        ("telegram:-100:78", "telegram:-100:78"),
        ("telegram:1:SECRET/@ops:78", "telegram:…/@ops:78"),
        ("pushover:u123456789abcdefghijklmnopqrst", "pushover:u123…"),
        ("sms:+1 (202) 555-01.42", "sms:+12025550142"),
        ("call:+44 (0)20 7946 0958", "call:+442079460958"),
        (
            "apprise:http://apprise:8000/notify/SECRET",
            "apprise:http://apprise:8000/…",
        ),
        ("ntfy-ios", "ntfy-ios"),
        (
            "ntfy-ios:https://SECRET@example.org",
            "ntfy-ios:https://example.org",
        ),
        (&phone, "webpush:push.example.org"),
    ] {
        assert_eq!(target(text).masked(), masked);
    }
}

#[test]
fn errors_give_an_example_and_never_quote_the_target() {
    for text in [
        "SECRET",
        "SECRET:SECRET",
        "https://",
        "https://SECRET:port",
        "https://example.org/SECRET\n",
        "slack:SECRET",
        "discord:ftp://SECRET",
        "mailto:SECRET",
        "mailto:ann@example.org?subject=SECRET",
        "telegram:1:SECRET",
        "telegram:SECRET/1",
        "telegram:1:SECRET/1:0",
        "telegram:1:SECRET/1?x=y",
        "telegram:1?api=https://SECRET",
        "pushover:SECRET",
        "sms:2025550142",
        "call:+1202555SECRET",
        "apprise:http://SECRET",
        "webpush:https://example.org/SECRET",
        &device("https://example.org").replace("BCVx", "BCVy"),
        &device("https://example.org").replace(AUTH, "AAAA"),
        &(device("https://example.org") + "&origin=javascript:SECRET"),
    ] {
        let crate::Invalid(error) =
            Target::parse(&text.replace("SECRET", "hunter2")).expect_err(text);
        assert!(
            error.contains("expected") && !error.contains("hunter2"),
            "{error}"
        );
    }
    assert!(Target::parse(&format!("https://example.org/{}", "a".repeat(2048))).is_err());
}

#[test]
fn fingerprints_identify_the_destination() {
    let same = |a: &str, b: &str| target(a).fingerprint() == target(b).fingerprint();
    let phone = device("https://example.org/a");
    assert!(same(&phone, &format!("{phone}&origin=https://hub.example")));
    assert!(!same(
        &phone,
        &phone.replace(AUTH, "AAAAAAAAAAAAAAAAAAAAAA")
    ));
    assert!(same("mailto:Ann@Example.org", "mailto:ann@example.org"));
    assert!(same("https://example.org:443", "https://EXAMPLE.org/#x"));
    assert!(!same(&phone, &device("https://example.org/b")));
    assert!(!same("telegram:-5:7", "telegram:-5:8"));
    assert!(same("telegram:-5:1", "telegram:-5"));
    assert!(!same("telegram:1:a/1", "telegram:1:a/2"));
    assert!(!same("https://a@example.org", "https://b@example.org"));
}

#[test]
fn missing_settings_are_named() {
    let sender = Sender::new(SenderConfig::default());
    for (text, option) in [
        ("mailto:ann@example.org", "provider mail is not set up"),
        ("ntfy-ios", "--base-url"),
        ("telegram:1", "provider telegram is not set up"),
        (
            "pushover:u123456789abcdefghijklmnopqrst",
            "provider pushover is not set up",
        ),
        ("sms:+12025550142", "provider twilio is not set up"),
    ] {
        assert!(
            sender
                .check_target(&target(text), &NO_PROVIDERS, Network::Any)
                .expect_err(text)
                .0
                .contains(option)
        );
        assert_eq!(
            send(&sender, text, &message("hi")).verdict,
            Verdict::Retry(None)
        );
    }
}

#[test]
fn webhook_is_signed() {
    let sender = sender();
    let server = HttpServer::start("200 OK", "");
    send(&sender, &server.url, &message("hi"));
    let request = server.request();
    let expected = json!({
        "type": "message", "id": "n_1", "message_id": "m1", "channel": "ops", "from": "bob",
        "at": "2023-11-14T22:13:20.000Z", "data": "hi", "url": "https://hub.example.org/ops",
    });
    assert_eq!(request.json(), expected);

    let headers = &request.headers;
    let timestamp = headers["webhook-timestamp"]
        .parse()
        .expect("the timestamp is a number");
    let signature = sign_webhook(&SECRET, &headers["webhook-id"], timestamp, &request.body);
    assert_eq!(signature.as_ref(), headers.get("webhook-signature"));
    assert_eq!(headers["hubbub-hops"], "2");
    assert!(headers["user-agent"].starts_with("Hubbub/"));

    let mut acked = alert(DeliveryReason::Acked);
    acked.message.payload = PayloadBuf::Json(r#"{"free":0}"#.into());
    acked.message.headers.set("title", "Disk");
    send(&sender, &server.url, &acked);
    let event = server.request().json();
    assert_eq!(event["type"], "alert.acked");
    assert_eq!(event["data"], json!({ "free": 0 }));
    assert_eq!(event["headers"], json!({ "title": "Disk" }));
    assert_eq!(
        event["alert"],
        json!({ "id": 7, "key": "db1", "count": 1, "by": "ann" })
    );
}

#[test]
fn shared_targets_link_to_the_alert_without_its_token() {
    let sender = sender();
    let server = HttpServer::start("200 OK", "");
    for prefix in [
        "",
        "slack:",
        "discord:",
        "apprise:",
        "telegram:1:abc/-1?api=",
    ] {
        let text = format!("{prefix}{}/notify", server.url);
        assert!(!target(&text).is_private());
        send(&sender, &text, &alert(DeliveryReason::Opened));

        let body = server.request().json().to_string();
        assert!(
            body.contains("hub.example.org/?alerts=7") && !body.contains("ACKTOKEN"),
            "{body}"
        );
    }
}

#[test]
fn markup_is_escaped_for_each_service() {
    let sender = sender();
    let server = HttpServer::start("200 OK", "ok");
    for (target, field, expected) in [
        (
            "slack:URL/services/x",
            "text",
            "&lt;!here&gt; &amp; @^All *a* [b](c)",
        ),
        (
            "slack:URL/hooks/x",
            "text",
            r"&lt;!here> &amp; @^All \*a\* \[b](c)",
        ),
        ("discord:URL", "content", r"\<!here> & @All \*a\* \[b](c)"),
        (
            "telegram:1:a/1?api=URL",
            "text",
            "<!here> & @^All *a* [b](c)",
        ),
        ("apprise:URL/notify", "body", "<^!here> & @^All *a* [b]^(c)"),
    ] {
        let notification = message("<!here> & @All *a* [b](c)");
        send(&sender, &target.replace("URL", &server.url), &notification);
        let body = server.request().json();
        let text = body[field].as_str().expect("the field is a string");
        assert_eq!(
            text.replace('\u{200b}', "^")
                .trim_start_matches("bob in ops\n"),
            format!("{expected}\nhttps://hub.example.org/ops")
        );
        assert_eq!(body["mrkdwn"] == false, target.starts_with("slack"));
    }
}

#[test]
fn escaped_text_still_fits() {
    let server = HttpServer::start("200 OK", "");
    let target = format!("discord:{}", server.url);
    send(&sender(), &target, &message(&"*".repeat(1900)));
    let body = server.request().json();
    let text = body["content"].as_str().expect("the content is a string");
    assert!((1900..=2000).contains(&text.len()), "{}", text.len());
    assert!(text.ends_with("\\*\nhttps://hub.example.org/ops"), "{text}");
}

#[test]
fn discord_is_truncated_and_rate_limited() {
    let server = HttpServer::start("429 Too Many Requests", r#"{"retry_after":2.5}"#);
    let outcome = send(
        &sender(),
        &format!("discord:{}", server.url),
        &message(&"a".repeat(3000)),
    );
    assert_eq!(
        outcome.verdict,
        Verdict::Retry(Some(Duration::from_millis(2500)))
    );

    let body = server.request().json();
    assert_eq!(body["allowed_mentions"], json!({ "parse": [] }));
    assert_eq!(body["content"].as_str().map(str::len), Some(2000));
}

#[test]
fn telegram_reports_migrations_and_rate_limits() {
    let sender = sender();
    let server = HttpServer::start(
        "400 Bad Request",
        r#"{"parameters":{"migrate_to_chat_id":-1002},"token":"1:s3cr3t"}"#,
    );
    let text = format!("telegram:1:s3cr3t/-5:78?api={}", server.url);
    let outcome = send(&sender, &text, &message("*hi*"));
    assert_eq!(outcome.verdict, Verdict::Retry(None));
    assert_eq!(outcome.moved_to, Some(text.replace("/-5", "/-1002")));
    assert!(!outcome.response.contains("s3cr3t"));

    let request = server.request();
    assert_eq!(request.path, "/bot1:s3cr3t/sendMessage");
    assert_eq!(request.json()["chat_id"], -5);
    assert_eq!(request.json()["message_thread_id"], 78);
    assert_eq!(
        request.json()["text"],
        "bob in ops\n*hi*\nhttps://hub.example.org/ops"
    );

    let server = HttpServer::start(
        "429 Too Many Requests",
        r#"{"parameters":{"retry_after":8}}"#,
    );
    let outcome = send(
        &sender,
        &format!("telegram:1:abc/@news?api={}", server.url),
        &message("hi"),
    );
    assert_eq!(
        outcome.verdict,
        Verdict::Retry(Some(Duration::from_secs(8)))
    );
}

#[test]
fn apprise_without_configuration_is_a_failure() {
    let sender = sender();
    for (head, verdict) in [
        ("200 OK", Verdict::Accepted),
        ("204 No Content", Verdict::Refused),
        ("424 Failed Dependency", Verdict::Retry(None)),
    ] {
        let server = HttpServer::start(head, "");
        let text = format!("apprise:{}/notify/key", server.url);
        assert_eq!(
            send(&sender, &text, &alert(DeliveryReason::Resolved)).verdict,
            verdict
        );
        assert_eq!(server.request().json()["type"], "success");
    }
}

#[test]
fn ntfy_upstream_receives_only_a_hash_and_an_id() {
    let server = HttpServer::start("429 Too Many Requests", "");
    let text = format!("ntfy-ios:{}", server.url.replace("//", "//tk_abc@"));
    let outcome = send(&sender(), &text, &message("hi"));
    assert_eq!(
        outcome.verdict,
        Verdict::Retry(Some(Duration::from_secs(3600)))
    );

    let request = server.request();
    assert_eq!(
        request.path,
        format!("/{}", sha256_hex("https://hub.example.org/ops"))
    );
    assert_eq!(request.headers["x-poll-id"], "m1");
    assert_eq!(request.headers["authorization"], "Bearer tk_abc");
    assert!(request.body.is_empty());
}

#[test]
fn push_request_is_authorized_and_fits() {
    let decode = |text: &str| {
        BASE64_URL_SAFE_NO_PAD
            .decode(text)
            .expect("the text is Base64")
    };
    let sender = sender();
    let server = HttpServer::start("404 Not Found", "");
    let outcome = send(&sender, &device(&server.url), &message(&"a".repeat(5000)));
    assert_eq!(outcome.verdict, Verdict::Gone);
    let ordinary = server.request();
    assert_eq!(ordinary.body.len(), 4096);
    assert_eq!(ordinary.headers["urgency"], "normal");
    assert!(!ordinary.headers.contains_key("topic"));

    send(
        &sender,
        &device(&server.url),
        &alert(DeliveryReason::Opened),
    );
    let headers = server.request().headers;
    assert_eq!(headers["urgency"], "high");
    assert_eq!(headers["content-encoding"], "aes128gcm");
    assert_eq!(headers["topic"].len(), 32);
    assert_eq!(headers["authorization"], ordinary.headers["authorization"]);

    let suffix = format!(", k={}", VAPID.public_key());
    let jwt = headers["authorization"]
        .strip_prefix("vapid t=")
        .and_then(|rest| rest.strip_suffix(&suffix));
    let (input, signature) = jwt
        .and_then(|jwt| jwt.rsplit_once('.'))
        .expect("the header has a JWT");
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, decode(&VAPID.public_key()));
    assert_eq!(key.verify(input.as_bytes(), &decode(signature)), Ok(()));

    let (_, claims) = input.split_once('.').expect("the JWT has claims");
    let claims: Value = serde_json::from_slice(&decode(claims)).expect("the claims are JSON");
    assert_eq!(
        (&claims["aud"], &claims["sub"]),
        (&json!(server.url), &json!(HUB_URL))
    );
}

#[test]
fn attachment_is_linked_however_long_the_text_is() {
    let uploaded = "http://localhost:7411/file/a_b.jpg";
    let long = format!("https://camera/{}", "a".repeat(20_000));
    for kind in ["", "slack:", "discord:", "apprise:", "telegram:1:a/5?api="] {
        for (url, expected) in [
            ("https://camera/a_b.jpg", "https://camera/a_b.jpg"),
            (uploaded, "https://hub.example.org/file/a_b.jpg"),
            // Such a URL is left out whole, and does not displace the text.
            (&long, "the end"),
        ] {
            let mut notification = message(&("motion\n".repeat(9000) + "the end"));
            let file = json!({"name": "door.jpg", "url": url, "size": 1}).to_string();
            notification.message.headers.set("attachment", &file);
            let server = HttpServer::start("200 OK", "");
            send(&sender(), &format!("{kind}{}/x", server.url), &notification);
            let body = server.request().json().to_string();
            assert!(body.contains(expected), "no {expected} for {kind}");
        }
    }
}

#[test]
fn rejected_picture_is_left_out() {
    let mut notification = message("hi");
    let file = r#"{"name":"a.jpg","url":"https://my_cam.example.org/a.jpg"}"#;
    notification.message.headers.set("attachment", file);
    let server = HttpServer::start("400 Bad Request", "");
    send(&sender(), &format!("discord:{}", server.url), &notification);
    assert!(server.request().json()["embeds"].is_array());
    assert!(server.request().json()["embeds"].is_null());
}

#[test]
fn discord_is_asked_to_wait_until_it_has_saved_the_message() {
    let server = HttpServer::start("200 OK", "{}");
    let text = format!("discord:{}/hook?wait=false&thread_id=7", server.url);
    send(&sender(), &text, &message("hi"));
    assert_eq!(server.request().path, "/hook?thread_id=7&wait=true");
}

#[test]
fn telegram_blames_the_token_only_if_it_is_wrong() {
    for (head, setting) in [
        ("401 Unauthorized", FaultySetting::Secret),
        ("403 Forbidden", FaultySetting::To),
    ] {
        let server = HttpServer::start(head, "{}");
        let text = format!("telegram:1:secret/42?api={}", server.url);
        assert_eq!(
            send(&sender(), &text, &message("hi")).setting,
            Some(setting)
        );
    }
}

#[test]
fn pushover_gets_two_requests_at_a_time() {
    // The first requests are answered once a second one is open.
    let pair = Arc::new(Barrier::new(2));
    let connections = Arc::new(AtomicUsize::new(0));
    let count = connections.clone();
    let address = listen(move |mut stream| {
        count.fetch_add(1, Ordering::Relaxed);
        read_request(&mut stream)?;
        pair.wait();
        loop {
            stream.write_all(response("200 OK", "{}").as_bytes())?;
            read_request(&mut stream)?;
        }
    });
    let pushover = Provider::parse("pushover", &format!("http://app@{address}"), None)
        .expect("the URL is valid");
    let context = Context {
        providers: &Providers([("pushover".into(), pushover)].into()),
        ..context(Network::Any)
    };
    let sender = sender();
    let target = target("pushover:u123456789abcdefghijklmnopqrst");
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| {
                let outcome = sender.send(&target, &message("hi"), context);
                assert_eq!(outcome.verdict, Verdict::Accepted);
            });
        }
    });
    assert_eq!(connections.load(Ordering::Relaxed), 2);
}
