//! The ping URLs of monitors.

use crate::http::alerts::{FOREIGN_HOST, add_ann, alerts, as_operator, last_message};
use hubbub_tests::client::http::request_on;
use hubbub_tests::{Encoding, Hub, wait};

/// Creates a monitor as the holder of `token`, and returns the path of its ping URL.
pub(super) fn add_monitor(hub: &Hub, token: &str, channel: &str) -> String {
    let request_line = format!("POST /v1/monitor?action=add&channel={channel}&every=1h");
    let login = format!("Authorization: Bearer {token}");
    let reply = hub.http(&request_line, &[&login], "").ok();
    let url = reply["ping_url"].as_str().unwrap();
    url[url.find("/v1/ping/").unwrap()..].to_owned()
}

#[test]
fn key_works_while_strangers_have_used_up_their_quota() {
    let hub = Hub::with(["--max-clients", "32"]);
    let request_line = format!("GET {}", add_monitor(&hub, &add_ann(&hub), "ops.db"));
    hub.operator().call("allow everyone status read").ok();
    let mut strangers = Vec::new();
    while hub.http("GET /status/json?poll=1", &[], "").status != 429 {
        let mut stranger = hub.client(Encoding::Json);
        stranger.call("subscribe status");
        strangers.push(stranger);
    }
    assert_eq!(hub.http(&request_line, &[], "").status, 200);
}

#[test]
fn key_publishes_each_signal() {
    let hub = Hub::start();
    let path = add_monitor(&hub, &add_ann(&hub), "ops.n%C3%A4chtlich");
    let mut subscriber = hub.operator();
    subscriber.call("subscribe ops.>").ok();

    let mut socket = hub.socket();
    for (method, suffix, body, signal, text) in [
        ("GET", "", "", "success", "succeeded"),
        ("HEAD", "/start?rid=1", "", "start", "started"),
        ("PUT", "/log", "half done\n", "log", "half done"),
        ("POST", "/0", "42 files", "success", "42 files"),
        ("POST", "/3", "no space", "fail", "exit status 3\nno space"),
    ] {
        let request_line = format!("{method} {path}{suffix}");
        let response = request_on(&mut socket, &request_line, &[FOREIGN_HOST], body);
        assert_eq!(response.status, 200, "{response:?}");
        assert!(method == "HEAD" || response.body == "OK");

        let ping = subscriber.message();
        let headers = ping.get("headers");
        assert_eq!(
            [
                ping.get("from"),
                ping.get("data"),
                &headers["heartbeat"],
                &headers["priority"]
            ],
            ["$relay", text, signal, "1"]
        );
    }
    assert_eq!(request_on(&mut socket, "POST /ops", &[], "x").code(), 40101);

    for (state, next) in [("open", ""), ("resolved", "/log")] {
        wait::until(state, || {
            alerts(&hub)
                .into_iter()
                .find(|alert| alert["state"] == state)
        });
        assert_eq!(hub.http(&format!("GET {path}{next}"), &[], "").status, 200);
    }
    assert_eq!(hub.http(&format!("GET {path}/256"), &[], "").code(), 40000);
}

#[test]
fn large_binary_body_keeps_its_end() {
    let hub = Hub::start();
    let path = add_monitor(&hub, &add_ann(&hub), "ops");
    let body = ["€".repeat(1 << 20).as_bytes(), b"\xff\0"].concat();
    assert_eq!(hub.http(&format!("POST {path}"), &[], body).body, "OK");
    assert_eq!(
        last_message(&hub, "ops")["data"],
        format!("…{}ÿ\0", "€".repeat(3412))
    );
}

#[test]
fn wrong_key_looks_like_a_missing_monitor() {
    let hub = Hub::start();
    let token = add_ann(&hub);
    let other = add_monitor(&hub, &token, "ops.other");
    add_monitor(&hub, &token, "ops.db");

    let missing = hub.http(&format!("GET /v1/ping/{token}/ops.none"), &[], "");
    assert_eq!(missing.code(), 40401);
    for path in [
        other.replace("ops.other", "ops.db"),
        other.replace("ops.other", "ops.none?create=1"),
        "/v1/ping/tk_wrong/ops.db".to_owned(),
    ] {
        let response = hub.http(&format!("GET {path}"), &[], "");
        assert_eq!(
            (response.status, &response.body),
            (404, &missing.body),
            "{path}"
        );
    }
    let denied = hub.http(&format!("GET /v1/ping/{token}/secret?create=1"), &[], "");
    assert_eq!(denied.code(), 40301);
}

#[test]
fn token_creates_a_monitor_once() {
    let hub = Hub::start();
    let request_line = format!("GET /v1/ping/{}/ops.db?create=1", add_ann(&hub));
    assert_eq!(
        [(); 2].map(|()| hub.http(&request_line, &[], "").status),
        [201, 200]
    );

    let reply = as_operator(&hub, "GET /v1/monitors");
    let monitor = &reply["monitors"][0];
    assert_eq!([&monitor["every_s"], &monitor["grace_s"]], [86_400, 3600]);
    assert_eq!([&monitor["owner"], &monitor["state"]], ["ann", "up"]);
}

#[test]
fn web_pages_cannot_ping_without_the_key() {
    let hub = Hub::start();
    let path = add_monitor(&hub, &hub.token(), "ops");
    for header in [
        "Sec-Fetch-Site: cross-site",
        "User-Agent: Mozilla/5.0 AppleWebKit/537.36",
        "Accept: image/png",
    ] {
        assert_eq!(
            hub.http("GET /v1/ping/any/ops/fail", &[header], "").code(),
            40301
        );
        assert_eq!(hub.http(&format!("GET {path}"), &[header], "").status, 200);
    }
}

#[test]
fn key_is_rate_limited_and_outlasts_the_permission_of_its_author() {
    let hub = Hub::with(["--user-messages", "5"]);
    let request_line = format!("GET {}", add_monitor(&hub, &add_ann(&hub), "ops.db"));
    let mut socket = hub.socket();
    wait::until("the rate limit", || {
        let mut statuses = (0..20).map(|_| request_on(&mut socket, &request_line, &[], "").status);
        statuses.find(|status| *status == 429)
    });

    hub.operator().call("deny ann ops.db").ok();
    wait::until("the rate limit to end", || {
        (hub.http(&request_line, &[], "").status == 200).then_some(())
    });
}

#[test]
fn supplied_keys_work_on_the_paths_of_healthchecks() {
    const UUID: &str = "6f1c0c0e-3f0a-4c57-9d53-1b1f6a7e2c44";
    const PROJECT_KEY: &str = "fqOOd6-F4MMNuCEnzTU01w";
    let hub = Hub::start();
    let mut operator = hub.operator();
    let added = operator.call(&format!("monitor add db every=1d ping_key={UUID}"));
    assert!(
        added.json()["ping_url"]
            .as_str()
            .unwrap()
            .ends_with(&format!("/ping/{UUID}"))
    );
    let refused = operator.call(&format!("monitor add web every=1d ping_key={UUID}"));
    assert_eq!(refused.code(), "name-taken");
    let refused = operator.call("monitor add web every=1d ping_key=short");
    assert_eq!(refused.code(), "bad-argument");
    for channel in ["web", "mail"] {
        operator
            .call(&format!(
                "monitor add {channel} every=1d ping_key={PROJECT_KEY}"
            ))
            .ok();
    }

    for (path, channel, signal) in [
        (UUID.to_owned(), "db", "success"),
        (format!("{UUID}/start"), "db", "start"),
        (format!("{UUID}/"), "db", "success"),
        (format!("{UUID}/log?t=123"), "db", "log"),
        (format!("{UUID}?t=123"), "db", "success"),
        (format!("{UUID}/3"), "db", "fail"),
        (format!("{PROJECT_KEY}/web"), "web", "success"),
        (format!("{PROJECT_KEY}/mail/log"), "mail", "log"),
    ] {
        assert_eq!(
            hub.http(&format!("POST /ping/{path}"), &[], "").status,
            200,
            "{path}"
        );
        let ping = format!("GET /v1/history?channel={channel}");
        let messages = as_operator(&hub, &ping)["messages"]
            .as_array()
            .unwrap()
            .clone();
        let mut signals = messages
            .iter()
            .filter_map(|it| it["headers"]["heartbeat"].as_str());
        assert_eq!(signals.next_back(), Some(signal), "{path}");
    }

    for path in [
        &UUID.replace('6', "7"),
        &UUID[..30],
        &format!("{UUID}%0D"),
        PROJECT_KEY,
        &format!("{PROJECT_KEY}/db"),
    ] {
        assert_eq!(
            hub.http(&format!("POST /ping/{path}"), &[], "").status,
            404,
            "{path}"
        );
    }
    let refused = operator.call("history ping");
    assert_eq!(refused.code(), "no-such-channel");
}

#[test]
fn only_admins_supply_secrets() {
    const SECRET: &str = "6f1c0c0e-3f0a-4c57-9d53-1b1f6a7e2c44";
    let hub = Hub::start();
    let mut operator = hub.operator();
    operator.call("account add ann role=admin").ok();
    operator
        .call("account add bob role=member horse battery staple")
        .ok();
    let mut bob = hub.client(Encoding::Json);
    bob.call("login bob horse battery staple").ok();
    let refused = bob.call(&format!("monitor add db every=1d ping_key={SECRET}"));
    assert_eq!(refused.code(), "not-allowed");
    let refused = bob.call(&format!("token create bob secret={SECRET}"));
    assert_eq!(refused.code(), "not-allowed");

    let refused = operator.call("token create bob secret=short");
    assert_eq!(refused.code(), "bad-argument");
    operator
        .call(&format!("token create bob secret={SECRET}"))
        .ok();
    let refused = operator.call(&format!("token create ann secret={SECRET}"));
    assert_eq!(refused.code(), "name-taken");
    hub.client(Encoding::Json)
        .call(&format!("login bob {SECRET}"))
        .ok();
    operator.call(&format!("token delete {SECRET}")).ok();
}

#[test]
fn long_utf16_body_keeps_its_end() {
    let hub = Hub::start();
    let path = add_monitor(&hub, &add_ann(&hub), "ops");
    let log = format!("\u{feff}{}Büro", "copied\r\n".repeat(20_000));
    let body = Vec::from_iter(log.encode_utf16().flat_map(u16::to_le_bytes));
    assert_eq!(hub.http(&format!("POST {path}"), &[], body).body, "OK");
    let message = last_message(&hub, "ops");
    let text = message["data"].as_str().unwrap();
    assert!(text.starts_with('…') && text.ends_with("copied\nBüro"));
}
