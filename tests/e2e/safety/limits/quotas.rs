//! One account or anonymous address cannot exhaust a shared resource, directly or through a proxy.

use crate::safety::fixture::{PASSWORD, create_token, pipeline, try_login as login};
use hubbub_shared::protocol::limits::{MAX_GROUPS_PER_CHANNEL, MAX_TOKENS_PER_DAY};
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::client::http::{head, request_on};
use hubbub_tests::{Client, Encoding, Hub, Socket, hub, wait};
use serde_json::json;

/// An MQTT 5 reason code.
const QUOTA_EXCEEDED: u8 = 0x97;

/// Starts a hub with the non-admin accounts `eve` and `bob`, and returns it with their tokens.
fn hub_with_accounts(args: &[&str]) -> (Hub, [String; 2]) {
    add_accounts(hub::builder().args(args.iter().copied()).start())
}

fn add_accounts(hub: Hub) -> (Hub, [String; 2]) {
    let mut admin = hub.operator();
    admin
        .call("account add root role=admin battery-staple")
        .ok();
    admin.call("deny everyone >").ok();
    let tokens = ["eve", "bob"].map(|name| {
        admin
            .call(&format!("account add {name} can=read-write=>"))
            .ok();
        create_token(&mut admin, name)
    });
    (hub, tokens)
}

fn succeeds(client: &mut Client, line: &str) -> bool {
    client.call(line).raw_json().get("error").is_none()
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}")
}

/// Opens a stream or download. Returns `None` unless the status is 200.
fn open_stream(hub: &Hub, path: &str, header: &str) -> Option<Socket> {
    let mut socket = hub.socket();
    socket.send(format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n\r\n"
    ));
    head(&mut socket)
        .starts_with("HTTP/1.1 200")
        .then_some(socket)
}

#[test]
fn connection_quota_defaults_to_half_of_max_clients() {
    for (limit, expected) in [("0", 18..=19), ("30", 30..=30)] {
        let (hub, [eve, bob]) =
            hub_with_accounts(&["--max-clients", "40", "--user-connections", limit]);
        let mut connections: Vec<_> = std::iter::from_fn(|| login(&hub, &eve)).collect();
        assert!(
            expected.contains(&connections.len()),
            "{}",
            connections.len()
        );
        assert!(login(&hub, &bob).is_some());
        connections.pop();
        wait::until("a free connection slot", || login(&hub, &eve));
    }
}

#[test]
fn unauthenticated_connections_are_evicted_on_every_port() {
    let any = "127.0.0.1:0";
    let (hub, [eve, _]) = hub_with_accounts(&[
        "--max-clients",
        "10",
        "--http",
        any,
        "--mqtt",
        any,
        "--nats",
        any,
    ]);
    let mut logged_in = login(&hub, &eve).unwrap();
    for addr in [
        hub.addr(),
        hub.protocol_addr("http"),
        hub.protocol_addr("mqtt"),
        hub.protocol_addr("nats"),
    ] {
        let mut total = || {
            logged_in.call("stats").json()["clients_total"]
                .as_u64()
                .unwrap()
        };
        let before = total();
        let _connections: Vec<_> = (0..30).map(|_| Socket::connect(addr)).collect();
        wait::until("the flood to be accepted", || {
            (total() >= before + 30).then_some(())
        });
        hub.operator().call("ping").ok();
    }
}

#[test]
fn ping_does_not_extend_login_timeout() {
    let (hub, [eve, _]) = hub_with_accounts(&["--idle-timeout", "2s"]);
    let mut logged_in = login(&hub, &eve).unwrap();
    let mut anonymous = hub.client(Encoding::Json);
    anonymous.call("ping").ok();
    anonymous.expect_close("timeout");
    logged_in.call("ping").ok();
}

#[test]
fn anonymous_client_over_quota_can_only_log_in() {
    let (hub, [eve, _]) = hub_with_accounts(&["--user-connections", "2"]);
    hub.operator().call("allow everyone status read-write").ok();
    let _connections = [(); 2].map(|()| hub.stream("/status/json", &[]));
    for line in ["subscribe status", "publish status hi"] {
        assert_eq!(hub.client(Encoding::Json).call(line).code(), "too-many");
    }
    assert_eq!(hub.http("POST /status", &[], "hi").status, 429);
    assert_eq!(Connect::default().connect(&hub).code, QUOTA_EXCEEDED);
    login(&hub, &eve).unwrap().call("subscribe status").ok();
}

#[test]
fn proxied_clients_have_separate_quotas() {
    let (hub, _) = hub_with_accounts(&["--user-connections", "2", "--user-bytes", "10"]);
    hub.operator().call("allow everyone status read-write").ok();
    let forwarded_for = |addr: &str| format!("X-Forwarded-For: {addr}");
    let stream = |n| {
        open_stream(
            &hub,
            "/status/json",
            &forwarded_for(&format!("10.0.0.{n}, 2001:db8::{n}")),
        )
    };
    let connections: Vec<_> = (1..9).map_while(stream).collect();
    assert_eq!(
        connections.len(),
        2,
        "all addresses in one /64 share a quota, and the forged first entry is ignored"
    );

    // Idle connections in the proxy's pool are not charged to any client.
    let mut pool = [(); 4].map(|()| hub.socket());
    for socket in &mut pool {
        request_on(socket, "POST /status", &[&forwarded_for("192.0.2.1")], "x").ok();
    }
    let mut post = |addr| {
        request_on(
            &mut pool[0],
            "POST /status",
            &[&forwarded_for(addr)],
            [b'x'; 9_000],
        )
        .status
    };
    assert_eq!(
        ["192.0.2.1", "192.0.2.2", "192.0.2.1:4711"].map(&mut post),
        [200, 200, 429]
    );
}

#[test]
fn only_trusted_proxies_set_client_address() {
    // `expected_index` identifies the `X-Forwarded-For` entry that the hub should treat as the
    // client's address. The test finds that entry by banning each address until the request is
    // blocked.
    for (trusted, expected_index) in [
        ("none", None),
        ("127.0.0.1", Some(1)),
        ("127.0.0.1,10.0.0.0/8", Some(0)),
    ] {
        let (hub, [eve, _]) = hub_with_accounts(&["--trusted-proxy", trusted]);
        let found = ["192.0.2.1", "10.0.0.1"].iter().position(|addr| {
            hub.operator().call(&format!("ban {addr}")).ok();
            hub.http(
                "POST /ops",
                &[&bearer(&eve), "X-Forwarded-For: 192.0.2.1, 10.0.0.1"],
                "x",
            )
            .status
                == 403
        });
        assert_eq!(found, expected_index, "{trusted}");
    }
}

#[test]
fn account_may_use_half_of_stream_filter_limit() {
    let (hub, [eve, bob]) = hub_with_accounts(&[]);
    let open =
        |token: &str, n: usize| open_stream(&hub, &format!("/ops/json?title={n}"), &bearer(token));
    let connections: Vec<_> = (0..500).map_while(|n| open(&eve, n)).collect();
    assert_eq!(connections.len(), 250);
    assert!(open(&eve, 0).is_some() && open(&bob, 999).is_some());
}

#[test]
fn account_may_use_half_of_channel_limit() {
    for command in ["subscribe", "create"] {
        let (hub, [eve, bob]) = hub_with_accounts(&["--max-channels", "40"]);
        let mut clients = [(); 2].map(|()| login(&hub, &eve).unwrap());
        assert_eq!(
            (0..40)
                .filter(|n| succeeds(&mut clients[n % 2], &format!("{command} c{n}")))
                .count(),
            20
        );
        login(&hub, &bob)
            .unwrap()
            .call(&format!("{command} ops"))
            .ok();
    }
}

#[test]
fn pending_requests_and_services_share_one_memory_quota() {
    let (hub, [eve, bob]) = hub_with_accounts(&["--max-memory", "64MiB"]);
    let mut provider = login(&hub, &bob).unwrap();
    provider.call("serve slow").ok();
    let mut connections = Vec::new();
    let is_rejected = (0..50).any(|_| {
        connections.push(login(&hub, &eve).unwrap());
        !(0..100).all(|n| succeeds(connections.last_mut().unwrap(), &format!("serve s{n}")))
    });
    assert!(is_rejected);
    assert!(
        connections[0]
            .call("request slow x")
            .error()
            .1
            .contains("quota")
    );
    provider.call("serve another").ok();
}

#[test]
fn upload_evicts_only_files_of_same_account() {
    let (hub, [eve, bob]) = hub_with_accounts(&["--files", "100KiB"]);
    let put = |token: &str, to: &str, size: usize| {
        hub.http(
            &format!("PUT /{to}"),
            &[&bearer(token)],
            [0x80, 0].repeat(size / 2),
        )
    };
    let upload = |token: &str| {
        put(token, "ops", 20_000).ok()["attachment"]["url"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let urls = [&bob, &eve, &eve, &eve, &eve, &eve, &eve, &bob].map(|token| upload(token));
    assert_eq!(
        (
            put(&eve, "ops", 90_000).status,
            put(&eve, "$inbox.a.b", 10).status
        ),
        (413, 403)
    );
    let exists = urls
        .map(|url| open_stream(&hub, &url[url.find("/file/").unwrap()..], "Accept: */*").is_some());
    assert!(exists[0] && exists[7]);
    assert_eq!(exists.iter().filter(|exists| **exists).count(), 4);
}

#[test]
fn retained_message_quota_survives_restart() {
    let dir = tempfile::tempdir().unwrap();
    let start = || {
        hub::builder()
            .data_dir(dir.path())
            .args(["--max-memory", "64MiB"])
            .start()
    };
    let (mut hub, [eve, bob]) = add_accounts(start());
    // Returns whether the message was accepted. MQTT reason codes below 0x80 indicate success.
    let retain = |hub: &Hub, token: &str, n: usize, size: usize| {
        Connect {
            token,
            ..Connect::default()
        }
        .connect(hub)
        .publish(&format!("t{n}"), &"x".repeat(size), true)
            < 0x80
    };
    assert_eq!(
        (0..99)
            .take_while(|n| retain(&hub, &eve, *n, 100_000))
            .count(),
        37
    );
    hub.terminate();
    hub.wait_exit();

    let hub = start();
    assert!(!retain(&hub, &eve, 100, 100_000) && retain(&hub, &eve, 0, 100_000));
    assert!(retain(&hub, &eve, 0, 0) && retain(&hub, &eve, 100, 100_000));
    assert!(retain(&hub, &bob, 101, 100_000));
}

#[test]
fn offline_sessions_cannot_starve_other_accounts() {
    let (hub, [eve, bob]) = hub_with_accounts(&["--max-memory", "64MiB"]);
    let connect = |token, id: &str| {
        Connect {
            id,
            token,
            expiry_s: 255,
            ..Connect::default()
        }
        .connect(&hub)
    };
    for (token, id, topic) in [
        (&*eve, "a", "noise"),
        (&eve, "b", "noise"),
        (&bob, "a", "alerts"),
    ] {
        let mut client = connect(token, id);
        client.subscribe(topic, 1);
        client.disconnect();
    }
    let mut publisher = Connect {
        token: &hub.token(),
        ..Connect::default()
    }
    .connect(&hub);
    for topic in ["noise"; 40].into_iter().chain(["alerts"]) {
        publisher.publish(topic, &"x".repeat(100_000), false);
    }
    assert!(connect(&bob, "a").receive_and_ack().starts_with("alerts"));
}

#[test]
fn byte_rate_limit_counts_every_kind_of_content() {
    let large = "x".repeat(1_000);
    let commands = [
        json!({"op": "publish", "channel": "a", "data": 1, "headers": {"x": large}}),
        json!({"op": "schedule", "channel": "a", "at": "1h", "data": large}),
        json!({"op": "respond", "request_id": "1", "data": large}),
        json!({"op": "create", "channel": "a", "topic": large}),
    ];
    for command in commands.map(Some).into_iter().chain([None]) {
        let (hub, [eve, bob]) = hub_with_accounts(&["--user-bytes", "10"]);
        let mut client = login(&hub, &eve).unwrap();
        match command {
            Some(command) => drop(client.call_json(command)),
            None => drop(hub.http("PUT /a", &[&bearer(&eve)], [0xff; 9_000]).ok()),
        }
        assert_eq!(client.call("publish a 1").code(), "rate-limited");
        login(&hub, &bob).unwrap().call("publish a 1").ok();
    }
}

#[test]
fn worker_time_is_divided_among_accounts_not_connections() {
    let (hub, [eve, bob]) = hub_with_accounts(&["--workers", "1"]);
    let request =
        |n| json!({"op": "request", "service": "fibonacci", "data": n, "timeout_ms": 600_000});
    let mut connections: Vec<_> = (0..200).map(|_| login(&hub, &eve).unwrap()).collect();
    let mut other = login(&hub, &bob).unwrap();
    for client in &mut connections {
        client.send_json(request(1_000_000));
    }
    hub.client(Encoding::Json)
        .call("login root battery-staple")
        .ok();
    other.send_json(request(100_000));
    // Read the raw line, because the harness cannot parse a number this large.
    assert!(
        other
            .socket()
            .expect_line()
            .contains(r#""ok":{"data":259740"#)
    );
    assert!(
        hub.operator().call("stats").json()["requests_open"]
            .as_u64()
            .unwrap()
            > 20
    );
}

#[test]
fn account_may_use_half_of_channel_group_limit() {
    let (hub, [eve, bob]) = hub_with_accounts(&[]);
    let mut eve = Connect {
        token: &eve,
        ..Connect::default()
    }
    .connect(&hub);
    let granted = (0..MAX_GROUPS_PER_CHANNEL)
        .filter(|n| eve.subscribe(&format!("$share/g{n}/jobs"), 0) == 0)
        .count();
    assert_eq!(granted, MAX_GROUPS_PER_CHANNEL / 2);
    login(&hub, &bob)
        .unwrap()
        .call("subscribe jobs group=workers")
        .ok();
}

#[test]
#[ignore = "slow system test"]
fn token_creation_is_limited_per_day() {
    wait::allow_long_operations();
    let (hub, _) = hub_with_accounts(&[]);
    let [mut eve, mut bob] = ["eve", "bob"].map(|name| {
        hub.operator()
            .call(&format!("account change {name} {PASSWORD}"))
            .ok();
        login(&hub, &format!("{name} {PASSWORD}")).unwrap()
    });
    for _ in 0..MAX_TOKENS_PER_DAY / 100 {
        pipeline(&mut eve, &["token create eve expires=1ms"; 100]);
    }
    assert_eq!(eve.call("token create eve").code(), "too-many");
    bob.call("token create bob").ok();
}

#[test]
fn offline_messages_are_limited_per_sender() {
    let (hub, [eve, bob]) = hub_with_accounts(&["--max-memory", "48MiB"]);
    let mut eve = login(&hub, &eve).unwrap();
    let message = format!("msg root {}", "x".repeat(16_000));
    for _ in 0..100 {
        eve.call(&message).ok();
    }
    login(&hub, &bob).unwrap().call(&message).ok();

    // Eve's other messages are only in the history of the conversation.
    let token = hub.operator().call("token create root").json()["token"].clone();
    let mut root = login(&hub, token.as_str().unwrap()).unwrap();
    let inbox = std::iter::repeat_with(|| root.event().line);
    let copies = inbox.take_while(|line| !line.starts_with("<bob>"));
    assert_eq!(
        copies.filter(|line| line.ends_with("xxx")).count(),
        (48 << 20) / 32 / 16_000
    );
}

#[test]
fn pipelining_and_wills_do_not_bypass_rate_limit() {
    let (hub, [eve, _]) = hub_with_accounts(&["--user-messages", "1"]);
    let mut client = login(&hub, &eve).unwrap();
    let publish = |id| {
        format!(
            "{}\n",
            json!({"op": "publish", "channel": "ops", "data": 1, "id": id})
        )
    };
    // Publish one message beforehand, because the server sets its batch size for pipelined messages
    // when it processes the first publish to a channel.
    client.call("publish ops x").ok();
    client
        .socket()
        .send((0..1_000).map(publish).collect::<String>());
    let accepted = (0..1_000)
        .map(|_| client.socket().expect_line())
        .filter(|line| line.contains("\"ok\""))
        .count();
    assert!((4..100).contains(&accepted), "{accepted}");

    let with_will = || {
        Connect {
            token: &eve,
            will: Some(("ops", 0)),
            ..Connect::default()
        }
        .connect(&hub)
        .code
    };
    assert!((0..100).any(|_| with_will() != 0));
}

#[test]
fn websocket_fragments_count_toward_memory_quota() {
    let (hub, [eve, _]) = hub_with_accounts(&["--max-memory", "256MiB"]);
    let handshake = [
        "Upgrade: websocket",
        "Connection: Upgrade",
        "Sec-WebSocket-Key: a",
        &bearer(&eve),
    ];
    // Fragments of an unterminated text message, followed by a ping.
    let fragment = |opcode| [&[opcode, 0xfe, 0xea, 0x60, 0, 0, 0, 0][..], &[b' '; 60_000]].concat();
    let frames = [
        fragment(1),
        fragment(0).repeat(15),
        vec![0x89, 0x80, 0, 0, 0, 0],
    ]
    .concat();

    let mut connections = Vec::new();
    let reason = (0..100).find_map(|_| {
        let mut socket = hub.stream("/v1/connect", &handshake);
        let _ = socket.try_send(&frames);
        // Anything but a pong frame means that the server is closing the connection.
        if socket.bytes(1) != [0x8a] {
            return Some(String::from_utf8_lossy(&socket.read_to_end()).into_owned());
        }
        connections.push(socket);
        None
    });
    assert!(
        reason.as_ref().is_some_and(|text| text.contains("quota")),
        "{reason:?} after {}",
        connections.len()
    );
}
