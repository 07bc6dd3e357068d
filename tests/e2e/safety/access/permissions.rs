//! Tests that read and write permissions allow only reading and publishing, and cannot be used to
//! interfere with other accounts.

use crate::safety::fixture::{
    add_account, add_admin, create_token, history, login, pipeline, proxied_request,
};
use hubbub_shared::protocol::limits::{
    MAX_CONSUMER_GROUPS_PER_ACCOUNT, MAX_READER_DEAD_LETTER_BYTES,
};
use hubbub_tests::client::brokers::{Connect, Nats};
use hubbub_tests::client::http::request_on;
use hubbub_tests::{Client, Cluster, Encoding, Hub, wait};
use serde_json::json;

#[test]
fn cancel_requires_write_access_and_ownership() {
    let cluster = Cluster::joined(2);
    let mut operator = add_admin(cluster.hub(0));
    operator.call("allow everyone status read").ok();
    let [bob, eve] =
        ["bob", "eve"].map(|name| add_account(&mut operator, name, "read-write=status"));
    let read_only = create_token(&mut operator, "bob can=read=status");
    // Creates a schedule, and returns the command that cancels it.
    let create_schedule = |client: &mut Client| {
        format!(
            "cancel {}",
            client.call("schedule status 1h x").json()["id"]
                .as_str()
                .unwrap()
        )
    };
    let cancel_commands = [
        create_schedule(&mut login(cluster.hub(0), &bob)),
        create_schedule(&mut operator),
    ];

    for hub in cluster.hubs() {
        for mut client in [
            login(hub, &eve),
            login(hub, &read_only),
            hub.client(Encoding::Json),
        ] {
            assert_eq!(
                cancel_commands
                    .each_ref()
                    .map(|cancel| client.call(cancel).code()),
                ["not-allowed"; 2]
            );
        }
    }
    login(cluster.hub(1), &bob).call(&cancel_commands[0]).ok();
}

#[test]
fn reader_cannot_steal_jobs_of_another_account() {
    const JOIN: &str = "subscribe jobs group=workers ack=on";
    let mut cluster = Cluster::joined(2);
    let mut operator = add_admin(cluster.hub(0));
    operator.call("allow everyone jobs read").ok();
    login(
        cluster.hub(0),
        &add_account(&mut operator, "worker", "read-write=jobs"),
    )
    .call(JOIN)
    .ok();
    let colleague = add_account(&mut operator, "colleague", "read-write=jobs");
    let eve = add_account(&mut operator, "eve", "read=jobs");
    cluster.terminate(0);
    cluster.restart(0);
    cluster.wait_joined();

    for hub in cluster.hubs() {
        assert_eq!(login(hub, &eve).call(JOIN).code(), "not-allowed");
        assert_eq!(
            hub.client(Encoding::Json)
                .call("subscribe jobs group=new ack=on")
                .code(),
            "not-allowed"
        );
        login(hub, &colleague).call(JOIN).ok();
    }
}

#[test]
fn consumer_groups_are_limited_per_read_only_account() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let [mut eve, mut bob] =
        ["eve", "bob"].map(|name| login(&hub, &add_account(&mut operator, name, "read=jobs")));
    for n in 0..MAX_CONSUMER_GROUPS_PER_ACCOUNT {
        eve.call(&format!("subscribe jobs group=g{n} ack=on")).ok();
    }
    assert_eq!(
        eve.call("subscribe jobs group=more ack=on").code(),
        "too-many"
    );
    eve.call("subscribe jobs group=g0 ack=on").ok();
    bob.call("subscribe jobs group=more ack=on").ok();
}

#[test]
fn reader_cannot_steal_queue_group_messages_over_any_protocol() {
    let hub = Hub::with(["--nats", "127.0.0.1:0"]);
    let mut operator = add_admin(&hub);
    let mut workers = ["one", "two"]
        .map(|name| login(&hub, &add_account(&mut operator, name, "read-write=jobs")));
    let eve = add_account(&mut operator, "eve", "read=jobs");
    let mut native = login(&hub, &eve);
    let mut nats = Nats::connect(&hub, &eve);
    let mut mqtt = Connect {
        token: &eve,
        ..Connect::default()
    }
    .connect(&hub);
    for client in workers.iter_mut().chain([&mut native]) {
        client.call("subscribe jobs group=g").ok();
    }
    assert_eq!(
        (
            nats.exchange("SUB jobs g 1").as_str(),
            mqtt.subscribe("$share/g/jobs", 0)
        ),
        ("", 0)
    );

    for _ in 0..10 {
        operator.call("publish jobs x").ok();
    }
    assert_eq!(
        workers.map(|mut worker| worker.drain_events().len()),
        [5, 5]
    );
}

#[test]
fn reader_cannot_store_messages_in_inboxes() {
    let hub = Hub::start();
    let eve = add_account(&mut add_admin(&hub), "eve", "read=status");
    for line in [
        "publish $inbox x",
        "schedule $inbox 1h x",
        "schedule $inbox.a.b 1h x",
        "create $inbox.a.b",
    ] {
        assert_eq!(login(&hub, &eve).call(line).code(), "not-allowed", "{line}");
    }
    // The MQTT reason code 0x87 is "Not authorized".
    assert_eq!(
        Connect {
            token: &eve,
            ..Connect::default()
        }
        .connect(&hub)
        .publish("$inbox/a/b", "x", true),
        0x87
    );
}

#[test]
fn writer_cannot_erase_history_through_any_server() {
    let cluster = Cluster::joined(2);
    let mut operator = add_admin(cluster.hub(0));
    let eve = add_account(&mut operator, "eve", "read-write=>,write=dropbox");
    for (hub, channel) in cluster.hubs().iter().zip(["near", "far"]) {
        operator.call(&format!("publish {channel} evidence")).ok();
        let mut eve = login(hub, &eve);
        for retention in ["1s", "forever/1B", "none"] {
            assert_eq!(
                eve.call(&format!("create {channel} keep={retention}"))
                    .code(),
                "not-allowed"
            );
        }
        eve.call(&format!("create {channel}")).ok();
        assert_eq!(eve.call(&format!("delete {channel}")).code(), "not-allowed");
        assert_eq!(history(&mut operator, channel), ["evidence"]);
    }

    let mut owner = login(cluster.hub(1), &eve);
    owner.call("create dropbox").ok();
    assert_eq!(owner.call("delete dropbox").code(), "not-allowed");
    owner.call("create own keep=30d").ok();
    login(cluster.hub(1), &eve).call("create own keep=30d").ok();
    for line in ["publish own x", "create own keep=1d", "delete own"] {
        owner.call(line).ok();
    }
}

#[test]
fn scoped_tokens_do_not_receive_direct_messages() {
    let cluster = Cluster::joined(2);
    let mut operator = add_admin(cluster.hub(0));
    for (hub, name) in cluster.hubs().iter().zip(["bob", "carol"]) {
        let unscoped_token = add_account(&mut operator, name, "read-write=>");
        let mut scoped_client = login(
            hub,
            &create_token(&mut operator, &format!("{name} can=write=builds.>")),
        );
        scoped_client
            .call_json(json!({"op": "hello", "direct": true}))
            .ok();
        wait::until("the client to be visible to the operator", || {
            operator
                .call(&format!("whois {name}"))
                .raw_json()
                .get("ok")
                .map(drop)
        });

        operator.call(&format!("msg {name} secret")).ok();
        scoped_client.assert_no_events();
        assert_eq!(
            login(cluster.hub(0), &unscoped_token).event().get("data"),
            "secret"
        );
    }
}

#[test]
fn single_sender_cannot_fill_offline_inbox() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let mut eve = login(&hub, &add_account(&mut operator, "eve", "write=person:>"));
    for _ in 0..100 {
        eve.call("msg ann spam").ok();
    }
    // Further messages are only in the conversation's history, to which one note points.
    eve.call("msg ann spam").ok();
    eve.call("msg ann spam").ok();
    operator.call("msg ann fire").ok();

    let mut ann = login(&hub, &create_token(&mut operator, "ann"));
    let inbox: Vec<_> = (0..102).map(|_| ann.event().line).collect();
    assert!(inbox[100].contains("history $dm."), "{inbox:?}");
    assert!(inbox[101].ends_with("fire"), "{inbox:?}");
}

#[test]
fn idempotency_keys_are_scoped_to_account_and_target() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    operator.call("create durable keep=1d").ok();
    let mut recipients =
        ["one", "two"].map(|name| login(&hub, &add_account(&mut operator, name, "read=>")));

    // `once` is the wire name of the idempotency key.
    for name in ["eve", "bob"] {
        let tokens = [
            add_account(&mut operator, name, "write=>"),
            create_token(&mut operator, name),
        ];
        for mut client in tokens.map(|token| login(&hub, &token)) {
            for channel in ["recent", "durable"] {
                client
                    .call_json(
                        json!({"op": "publish", "channel": channel, "data": name, "once": "k1"}),
                    )
                    .ok();
            }
            for to in ["one", "two"] {
                client
                    .call_json(json!({"op": "msg", "to": to, "data": name, "once": "k1"}))
                    .ok();
            }
        }
        for service in ["vault", "mail"] {
            operator.call(&format!("serve {service}")).ok();
            let mut client = login(&hub, &create_token(&mut operator, name));
            client.send_json(json!({"op": "request", "service": service, "once": "k1"}));
            let request = operator.event();
            operator
                .call(&format!(
                    "respond {} {name}",
                    request.get("request_id").as_str().unwrap()
                ))
                .ok();
            assert_eq!(client.reply("request").json()["data"], name);
        }
    }

    assert_eq!(
        ["recent", "durable"].map(|channel| history(&mut operator, channel)),
        [["eve", "bob"]; 2]
    );
    assert_eq!(
        recipients
            .each_mut()
            .map(|client| client.drain_events().len()),
        [2, 2]
    );
}

#[test]
fn subscriber_cannot_intercept_nats_service_requests() {
    let hub = Hub::with(["--nats", "127.0.0.1:0"]);
    let mut operator = add_admin(&hub);
    operator.call("serve vault").ok();
    let mut eve = login(&hub, &add_account(&mut operator, "eve", "read=vault"));
    eve.call("subscribe vault").ok();

    let mut bob = Nats::connect(&hub, &add_account(&mut operator, "bob", "read-write=>"));
    bob.exchange("SUB _INBOX.b 1|PUB vault _INBOX.b 6|secret");
    assert_eq!(operator.event().get("data"), "secret");
    eve.assert_no_events();
}

#[test]
fn upload_requires_write_access_to_destination() {
    let hub = Hub::start();
    let token = add_account(
        &mut add_admin(&hub),
        "bob",
        "read=>,write=ops,write=person:ann",
    );
    let authorization = format!("Authorization: Bearer {token}");
    let upload =
        |query: &str| hub.http(&format!("PUT /v1/file{query}"), &[&authorization], "report");

    for query in ["?for=ops", "?for=person:ann"] {
        assert_eq!(upload(query).ok()["attachment"]["size"], 6);
    }
    for query in [
        "?for=dev",
        "?for=>",
        "?for=person:zoe",
        "?for=$inbox.a.b",
        "?for=%23$inbox.a.b",
    ] {
        assert_eq!(upload(query).status, 403, "{query}");
    }
    assert_eq!(
        ["", "?for=service:echo"].map(|query| upload(query).status),
        [400, 400]
    );
    assert_eq!(hub.http("PUT /v1/file?for=ops", &[], "report").status, 403);
}

#[test]
fn reader_cannot_take_over_unowned_group() {
    const JOIN: &str = "subscribe jobs group=workers ack=on";
    let hub = Hub::start();
    hub.client(Encoding::Json).call(JOIN).ok();
    let mut operator = add_admin(&hub);
    assert_eq!(
        login(&hub, &add_account(&mut operator, "eve", "read=jobs"))
            .call(JOIN)
            .code(),
        "not-allowed"
    );
    login(&hub, &add_account(&mut operator, "bob", "read-write=jobs"))
        .call(JOIN)
        .ok();
}

#[test]
fn losing_write_access_removes_member_from_shared_group() {
    let hub = Hub::with(["--nats", "127.0.0.1:0"]);
    let mut operator = add_admin(&hub);
    let [bob, eve] = ["bob", "eve"].map(|name| add_account(&mut operator, name, "read-write=jobs"));
    let read_only_token = create_token(&mut operator, "bob can=read=jobs");
    let [mut worker, mut demoted, mut read_only] =
        [&bob, &eve, &read_only_token].map(|token| login(&hub, token));
    for client in [&mut worker, &mut demoted, &mut read_only] {
        client.call("subscribe jobs group=g").ok();
    }
    let mut nats = Nats::connect(&hub, &eve);
    let mut mqtt = Connect {
        token: &eve,
        ..Connect::default()
    }
    .connect(&hub);
    assert_eq!(
        (
            nats.exchange("SUB jobs g 1").as_str(),
            mqtt.subscribe("$share/g/jobs", 0)
        ),
        ("", 0)
    );

    operator.call("allow eve jobs read").ok();
    pipeline(&mut operator, &["publish jobs x"; 12]);
    // Members without write access are moved to a private group per account. They no longer compete
    // with the worker, which receives all 12 messages.
    let counts = [worker, demoted, read_only].map(|mut client| client.drain_events().len());
    assert_eq!(
        counts,
        [12, 4, 12],
        "eve's three connections share a private group"
    );
}

#[test]
#[ignore = "slow system test"]
fn dead_letters_of_read_only_account_are_limited() {
    const JOB_BYTES: u64 = 900_000;
    wait::allow_long_operations();
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let mut eve = login(&hub, &add_account(&mut operator, "eve", "read=jobs"));
    eve.call("subscribe jobs group=copy ack=on attempts=1").ok();
    operator.call("subscribe $dead.copy").ok();

    let publish = format!("publish jobs {}", "x".repeat(JOB_BYTES as usize));
    let mut fail_job = |operator: &mut Client| {
        operator.call(&publish).ok();
        let job = eve.event();
        eve.call(&format!("nack {}", job.get("delivery").as_str().unwrap()))
            .ok();
    };
    for _ in 0..MAX_READER_DEAD_LETTER_BYTES / JOB_BYTES {
        fail_job(&mut operator);
        assert_eq!(operator.event().get("channel"), "$dead.copy");
    }
    fail_job(&mut operator);
    hub.wait_for_log("dead-letter quota");
    operator.assert_no_events();
}

#[test]
fn dead_letter_access_requires_explicit_rule() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let mut bob = login(&hub, &add_account(&mut operator, "bob", "read-write=>"));
    assert_eq!(bob.call("subscribe $dead.workers").code(), "not-allowed");

    operator.call("allow bob $dead.workers read-write").ok();
    bob.call("subscribe $dead.workers").ok();
    for line in [
        "subscribe $dead.>",
        "subscribe $dead.other",
        "publish $dead.workers x",
    ] {
        assert_eq!(bob.call(line).code(), "not-allowed", "{line}");
    }
    let mut scoped_client = login(&hub, &create_token(&mut operator, "bob can=read=>"));
    assert_eq!(
        scoped_client.call("subscribe $dead.workers").code(),
        "not-allowed"
    );
    assert_eq!(operator.call("allow bob $sys.> read").code(), "bad-channel");
}

#[test]
fn reader_rename_is_not_announced_to_subscribers() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    operator.call("subscribe status").ok();
    for (name, rules, notices) in [("eve", "read=status", 0), ("bob", "read-write=status", 1)] {
        let mut client = login(&hub, &add_account(&mut operator, name, rules));
        pipeline(
            &mut client,
            &["subscribe status", &format!("name {name}-phone")],
        );
        assert_eq!(operator.drain_events().len(), notices, "{name}");
    }
}

#[test]
fn anonymous_clients_are_isolated_by_address() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    operator.call("allow everyone > read-write").ok();
    let [gina, eve] = ["192.0.2.1", "192.0.2.2"];

    for addr in [gina, eve, gina] {
        let publish = json!({"channel": "ops", "data": addr, "once": "k1"});
        proxied_request(&hub, addr, "POST /v1/publish", &publish.to_string()).ok();
        let request = json!({"service": "echo", "data": addr, "once": "k1"});
        assert_eq!(
            proxied_request(&hub, addr, "POST /v1/request", &request.to_string()).ok()["data"],
            addr
        );
    }
    assert_eq!(history(&mut operator, "ops"), [gina, eve]);

    let schedule = proxied_request(
        &hub,
        gina,
        "POST /v1/schedule",
        r#"{"channel":"ops","at":"1h","data":1}"#,
    )
    .ok();
    let cancel = json!({"schedule_id": schedule["id"]}).to_string();
    assert_eq!(
        [eve, gina].map(|addr| proxied_request(&hub, addr, "POST /v1/cancel", &cancel).status),
        [403, 200]
    );

    let mut proxy = hub.socket();
    let statuses = [(gina, "create"), (eve, "delete")].map(|(addr, command)| {
        let header = format!("X-Forwarded-For: {addr}");
        request_on(
            &mut proxy,
            &format!("POST /v1/{command}"),
            &[&header],
            r#"{"channel":"notes"}"#,
        )
        .status
    });
    assert_eq!(statuses, [200, 403]);
}
