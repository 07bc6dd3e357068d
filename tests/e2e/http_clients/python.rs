//! Compatibility with Python clients: Apprise, Home Assistant's ntfy library, websockets and
//! httpx-sse.

use super::{hub_with_accounts, program, python, url};
use crate::http::alerts::last_message;
use hubbub_tests::process::program::Finished;
use hubbub_tests::{Encoding, Hub, Program};
use serde_json::{Value, json};

/// Sends a notification with the Apprise CLI.
fn apprise(target: &str, args: &[&str]) -> Finished {
    let mut apprise = program("python/bin/apprise");
    apprise
        .args(["-v", "--storage-mode=memory", "--body", "disk full"])
        .args(args)
        .arg(target);
    Program::start(apprise).finish()
}

#[test]
#[ignore = "system test"]
fn apprise_sends_notification_and_attachment() {
    let hub = Hub::start();
    let mut stream = hub.stream("/ops/json", &[]);
    // On a busy machine, Apprise starts slowly enough for a keepalive to arrive between two
    // messages.
    let mut next_message = || loop {
        let event: Value = serde_json::from_str(&stream.expect_line()).unwrap();
        if event["event"] == "message" {
            break event;
        }
    };

    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("df.txt");
    std::fs::write(&log, "/dev/sda1 100%\n").unwrap();
    let target = format!("ntfy://{}/ops?priority=high&tags=warning,disk", hub.addr());
    for attach_args in [&[][..], &["--attach", log.to_str().unwrap()]] {
        let sent = apprise(&target, &[&["--title", "Küche"], attach_args].concat());
        sent.ok();
        let message = next_message();
        assert_eq!(
            (&message["title"], &message["message"]),
            (&json!("Küche"), &json!("disk full"))
        );
        assert_eq!(
            (&message["priority"], &message["tags"]),
            (&json!(4), &json!(["disk", "warning"]))
        );
        assert_eq!(
            message["attachment"]["name"],
            if attach_args.is_empty() {
                json!(null)
            } else {
                json!("df.txt")
            }
        );
    }

    // A long message that Apprise leaves to the server must not be turned into an attachment.
    let target = format!("{target}&overflow=upstream");
    apprise(&target, &["--body", &"x".repeat(7_800)]).ok();
    assert_eq!(next_message()["message"], "x".repeat(7_800));
}

#[test]
#[ignore = "system test"]
fn apprise_authenticates_with_password_or_token() {
    let (hub, token) = hub_with_accounts();
    let send = |login: &str| apprise(&format!("ntfy://{login}{}/ops", hub.addr()), &[]);
    let anonymous = send("");
    assert_eq!(anonymous.code, Some(1), "{anonymous:?}");
    send("ann:correct-horse@").ok();
    send(&format!("{token}@")).ok();
    assert!(
        send("ann:wrong-horse@")
            .stdout
            .contains("wrong name or password")
    );
}

#[test]
#[ignore = "system test"]
fn apprise_delivers_as_to_gotify_and_mattermost() {
    let (hub, token) = hub_with_accounts();
    let addr = hub.addr();
    let send = |target: String, channel: &str| {
        apprise(&target, &["--title", "Küche"]).ok();
        last_message(&hub, channel)
    };

    let options = "priority=high&format=markdown";
    let message = send(
        format!("gotify://{addr}/v1/gotify/a/{token}?{options}"),
        "a",
    );
    assert_eq!([&message["from"], &message["data"]], ["ann", "disk full"]);
    assert_eq!(
        message["headers"],
        json!({"title": "Küche", "priority": "4", "content-type": "text/markdown"})
    );
    let message = send(format!("gotify://{addr}/{token}"), "gotify");
    assert_eq!(message["data"], "disk full");
    for (path, channel) in [("/v1/slack/b", "b"), ("", "slack")] {
        let message = send(format!("mmost://{addr}{path}/{token}"), channel);
        assert_eq!(message["data"], "Küche\r\ndisk full");
    }
}

#[test]
#[ignore = "system test"]
fn home_assistant_logs_in_subscribes_and_publishes() {
    let open = "event=open; topic=ops,alarms\n";
    let rest = "\
event=message; topic=alarms; sequence_id=cellar; title=Leck; message=Wasser im Keller: **2 cm**; priority=5; \
tags=['house', 'water']; click=https://door.example/open; content_type=text/markdown; action=Look, now; action=Open it
event=message; topic=ops; title=Tür; message=two\nlines; action=Look, now; action=Open it; file=door.png, image/png, 8
event=message_clear; topic=alarms; sequence_id=cellar
event=message_delete; topic=alarms; sequence_id=cellar
";

    let hub = Hub::start();
    let script = python("home_assistant.py", &[&url(&hub, "")]);
    assert_eq!(
        script.finish().ok(),
        format!("account * anonymous\n{open}{rest}messages 4\n")
    );

    let (hub, _) = hub_with_accounts();
    let script = python(
        "home_assistant.py",
        &[&url(&hub, ""), "ann", "correct-horse"],
    );
    assert_eq!(
        script.finish().ok(),
        format!("account ann user\nwith a token ann\n{open}{rest}messages 0\n")
    );
    for (login, error) in [
        (
            &["ann", "wrong-horse"][..],
            "NtfyUnauthorizedAuthenticationError",
        ),
        (&[], "NtfyForbiddenAccessError"),
    ] {
        let rejected = python(
            "home_assistant.py",
            &[&[url(&hub, "").as_str()], login].concat(),
        )
        .finish();
        assert!(rejected.failed(1).contains(error), "{rejected:?}");
    }
}

#[test]
#[ignore = "system test"]
fn websocket_serves_native_protocol_and_ntfy_stream() {
    let hub = Hub::start();
    let ws_url = |path: &str| format!("ws://{}{path}", hub.addr());
    let mut native = python("websocket.py", &[&ws_url("/v1/connect")]);
    let mut ntfy = python("websocket.py", &[&ws_url("/ops/ws")]);
    let next =
        |program: &mut Program| serde_json::from_str::<Value>(&program.expect_line()).unwrap();
    assert_eq!(next(&mut ntfy)["event"], "open");

    native.feed(
        "{\"op\":\"subscribe\",\"channel\":\"ops\",\"id\":1}\n\
         {\"op\":\"publish\",\"channel\":\"ops\",\"data\":\"hi\",\"id\":2}\n",
    );
    // `re` is the `id` of the command that the reply belongs to.
    assert_eq!(next(&mut native)["re"], 1);
    let mut frames = [next(&mut native), next(&mut native)];
    // The reply and the message may arrive in either order. Put the reply first.
    frames.sort_by_key(|frame| frame["re"].is_null());
    assert_eq!(
        (&frames[0]["re"], &frames[1]["data"]),
        (&json!(2), &json!("hi"))
    );
    assert_eq!(next(&mut ntfy)["message"], "hi");

    hub.operator().send("shutdown");
    // ntfy's apps do not reconnect after a clean close, so the connection must be dropped instead.
    assert_eq!(ntfy.expect_line(), "lost");
}

#[test]
#[ignore = "system test"]
fn httpx_sse_receives_events() {
    let hub = Hub::start();
    let mut events = python("event_stream.py", &[&url(&hub, "/ops/sse")]);
    assert!(events.expect_line().starts_with("open "));
    let id = hub.http("PUT /ops", &[], "two\nlines").ok()["id"]
        .as_str()
        .unwrap()
        .to_owned();
    assert_eq!(
        [events.expect_line(), events.expect_line()],
        [format!("message {id} two"), "lines".into()]
    );
    hub.client(Encoding::Text)
        .call("publish ops from a terminal")
        .ok();
    assert!(events.expect_line().ends_with("from a terminal"));
}

#[test]
#[ignore = "system test"]
fn icalendar_and_zoneinfo_agree_with_a_year_of_the_calendar_feed() {
    let hub = Hub::start();
    python("calendar_feed.py", &[&url(&hub, ""), &hub.token()])
        .finish()
        .ok();
}

#[test]
#[ignore = "system test"]
fn every_response_matches_openapi_document() {
    // The script needs two hubs, because `drain` and `shutdown` each stop one.
    let hubs = [(); 2].map(|()| Hub::start());
    let args: Vec<_> = hubs
        .iter()
        .flat_map(|hub| [hub.addr().to_string(), hub.token().to_owned()])
        .collect();
    let script = python(
        "openapi.py",
        &args.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    script.finish().ok();
}
