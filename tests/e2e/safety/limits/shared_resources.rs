//! Tests that one account cannot take a shared resource away from the others.

use crate::delivery::fixture::device;
use crate::safety::fixture::{PASSWORD, add_admin, create_token, history, login, try_login};
use hubbub_tests::client::brokers::{Connect, Nats};
use hubbub_tests::client::http;
use hubbub_tests::{Cluster, Hub, Storage, on_every_store};

on_every_store!(
    rejected_message_evicts_no_attachment,
    members_change_leaves_claimed_alert_timers_alone,
);

/// Adds the members `eve` and `bob`, and returns their tokens.
fn add_members(hub: &Hub) -> [String; 2] {
    let mut operator = add_admin(hub);
    ["eve", "bob"].map(|name| {
        operator
            .call(&format!("account add {name} role=member"))
            .ok();
        create_token(&mut operator, name)
    })
}

#[test]
fn unread_history_delays_only_its_own_account() {
    let hub = Hub::with(["--max-memory", "128MiB", "--stall-timeout", "1h"]);
    let [eve, bob] = add_members(&hub);
    let mut bob = login(&hub, &bob);
    bob.call("publish small hello").ok();
    for n in 0..80 {
        bob.call(&format!("publish large.{} {}", n % 2, "x".repeat(100_000)))
            .ok();
    }
    let before = hub.stat("memory_bytes");

    let get = |path: &str| {
        let mut socket = hub.socket();
        socket.shrink_receive_buffer();
        socket.send(format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {eve}\r\n\r\n"
        ));
        socket
    };
    let mut unread = Vec::new();
    for _ in 0..60 {
        let mut poll = get("/large.0,large.1/json?poll=1");
        http::head(&mut poll);
        unread.extend([poll, get("/v1/history?channel=large.0")]);
    }
    let mut waiting = login(&hub, &eve);
    waiting.send("history small");

    assert_eq!(history(&mut bob, "small"), ["hello"]);
    bob.call(&format!("publish other {}", "x".repeat(900_000)))
        .ok();
    let after = hub.stat("memory_bytes");
    assert!(before > 0);
    assert!(after < before + (35 << 20), "{before} grew to {after}");

    for socket in unread {
        socket.reset();
    }
    waiting.reply("history small").ok();
}

#[test]
fn history_that_waits_for_a_peer_delays_no_other_command() {
    let cluster = Cluster::joined(2);
    let [_, bob] = add_members(cluster.hub(0));
    let mut bob = login(cluster.hub(0), &bob);
    bob.call("publish ops hello").ok();

    cluster.pause(1);
    bob.send("history ops");
    assert_eq!(bob.whoami("name"), "bob");
    cluster.resume(1);
    let reply = bob.reply("history ops");
    assert_eq!(reply.json()["messages"][0]["data"], "hello");

    // More reads than may run at once.
    for _ in 0..40 {
        bob.send("history ops");
    }
    for _ in 0..40 {
        bob.reply("history ops").ok();
    }
}

fn rejected_message_evicts_no_attachment(storage: &Storage) {
    let hub = storage
        .hub()
        .args(["--files", "100KiB", "--max-queue", "16KiB"])
        .start();
    let [eve, _] = add_members(&hub);
    let bearer = format!("Authorization: Bearer {eve}");
    let upload = |text: &str| {
        hub.http(
            "PUT /ops",
            &[&bearer, &format!("Message: {text}")],
            vec![0xff; 40_000],
        )
    };
    let first = upload("first").ok();
    let url = first["attachment"]["url"].as_str().unwrap();
    let download = format!("HEAD {}", &url[url.find("/file/").unwrap()..]);

    assert_eq!(upload(&"x".repeat(10_000)).status, 413);
    assert_eq!(hub.http(&download, &[], "").status, 200);
    upload("second").ok();
    assert_eq!(hub.http(&download, &[], "").status, 404);
}

fn members_change_leaves_claimed_alert_timers_alone(storage: &Storage) {
    let hub = storage.hub().start();
    let [eve, _] = add_members(&hub);
    hub.operator().call("alert open ops disk full").ok();
    let timer = "queue = (SELECT id FROM queue WHERE name = 'alert-timers')";
    storage.sql(&format!("UPDATE job SET is_leased = true WHERE {timer}"));
    let state = || storage.sql(&format!("SELECT due_ms, fence FROM job WHERE {timer}"));
    let before = state();
    assert_eq!(before.len(), 1);

    let add = format!("contact add {}", device("https://push.example.org/1"));
    login(&hub, &eve).call(&add).ok();
    assert_eq!(state(), before);
}

#[test]
fn changes_to_paging_are_charged_to_the_rate_limit() {
    let hub = Hub::with(["--user-bytes", "30"]);
    let long = "x".repeat(3_900);
    for (token, command) in add_members(&hub)
        .iter()
        .zip(["contact delete", "rotation cancel"])
    {
        let mut member = login(&hub, token);
        member.call(&format!("{command} {long}"));
        assert_eq!(
            member.call("publish ops x").code(),
            "rate-limited",
            "{command}"
        );
    }
}

#[test]
fn wrong_url_secrets_are_throttled_without_blocking_right_ones() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    operator.call(&format!("account add bob {PASSWORD}")).ok();
    let monitor = operator.call("monitor add ops every=1h");
    let url = monitor.json()["ping_url"].as_str().unwrap();
    let status = |path: &str| hub.http(&format!("POST {path}"), &[], "").status;

    for path in [
        "/v1/ping/hb_N/ops",
        "/v1/ping/tk_N/ops",
        "/v1/ack/N",
        "/v1/slack/ops/tk_N",
    ] {
        assert!(
            (0..100).any(|n| status(&path.replace('N', &n.to_string())) == 429),
            "{path}"
        );
    }
    assert_eq!(status(&url[url.find("/v1/").unwrap()..]), 200);
    assert!(try_login(&hub, &format!("bob {PASSWORD}")).is_some());
    hub.wait_for_log("wrong secret in the URL");
}

#[test]
fn member_cannot_read_or_list_the_inboxes_of_others() {
    let hub = Hub::with(["--nats", "127.0.0.1:0"]);
    let [eve, bob] = add_members(&hub);
    let mut native = login(&hub, &eve);
    let mut nats = Nats::connect(&hub, &eve);
    let mut mqtt = Connect {
        token: &eve,
        id: "spy",
        expiry_s: 200,
        ..Connect::default()
    }
    .connect(&hub);
    for pattern in ["_INBOX.>", "_INBOX.*", "_INBOX.*.*"] {
        assert_eq!(
            native.call(&format!("subscribe {pattern}")).code(),
            "not-allowed"
        );
        assert!(
            nats.exchange(&format!("SUB {pattern} 1"))
                .contains("Permissions Violation")
        );
    }
    assert!(mqtt.subscribe("_INBOX/+/#", 0) >= 0x80);
    // This filter is accepted, because it also matches the ordinary topic `_INBOX`.
    mqtt.publish("_INBOX/retained", "x", true);
    assert_eq!(mqtt.subscribe("_INBOX/#", 1), 1);

    native.call("subscribe > *.*.*").ok();
    native.call("subscribe *.> group=spies ack=on").ok();
    assert_eq!(nats.exchange("SUB > 1"), "");
    assert_eq!(mqtt.subscribe("#", 0), 0);
    let mut admin = hub.operator();
    admin.call("subscribe _INBOX.>").ok();

    let mut requester = Nats::connect(&hub, &bob);
    assert_eq!(
        requester.exchange("SUB _INBOX.secret.* 1|SUB _INBOX.secret 2"),
        ""
    );
    assert_eq!(nats.exchange("PUB _INBOX.secret.1 1|x"), "");
    assert_eq!(requester.lines(2), "MSG _INBOX.secret.1 1 1|x");
    assert_eq!(admin.message().get("data"), "x");
    native.assert_no_events();
    mqtt.assert_no_packets();
    for command in ["clients", "whois bob", "channels", "channels _INBOX.>"] {
        let reply = native.call(command).raw_json().to_string();
        assert!(!reply.contains("secret"), "{command}: {reply}");
    }
}
