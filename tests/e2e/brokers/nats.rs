//! NATS clients: services, clustering, durable channels and transports.
//!
//! In the protocol text that these tests send and expect, `|` stands for CRLF.

use crate::brokers::LISTENER_ARGS;
use hubbub_tests::client::brokers::Nats;
use hubbub_tests::process::third_party::python;
use hubbub_tests::{Cluster, Encoding, Hub, Socket, hub};
use rustix::process::Signal;
use serde_json::json;

#[test]
fn service_errors_are_translated_in_both_directions() {
    let hub = Hub::with(LISTENER_ARGS);
    let mut nats = Nats::connect(&hub, "");
    let mut native = hub.client(Encoding::Json);
    assert!(
        nats.exchange("SUB _INBOX.a 1|PUB fibonacci _INBOX.a 1|x")
            .contains("|Nats-Service-Error-Code: 400|")
    );
    assert!(
        nats.exchange("PUB $JS.API.INFO _INBOX.a 0|")
            .contains("JetStream not enabled")
    );

    nats.exchange("SUB add q 2|SUB $SRV.PING 3");
    native.send("request add 1");
    let request = nats.lines(2);
    nats.exchange(&format!(
        "HPUB {} 36 36|NATS/1.0|Nats-Service-Error: no|||UNSUB 2",
        request.split(' ').nth(3).unwrap()
    ));
    assert_eq!(
        native.reply("request").error(),
        ("internal", "add: no".to_owned())
    );
    assert_eq!(native.call("request add 1").code(), "no-responders");
}

#[test]
fn reply_inboxes_do_not_leak_channels() {
    let cluster = Cluster::with(2, |_, hub| hub.args(LISTENER_ARGS));
    cluster.wait_joined();
    let [mut requester, mut replier] = [0, 1].map(|index| Nats::connect(cluster.hub(index), ""));
    requester.exchange("SUB _INBOX.a.* 1");
    cluster.wait_joined();
    for n in 0..100 {
        replier.exchange(&format!("PUB _INBOX.a.{n} 1|x"));
        assert_eq!(requester.lines(2), format!("MSG _INBOX.a.{n} 1 1|x"));
    }
    assert!(cluster.hubs().iter().all(|hub| hub.stat("channels") < 20));
}

#[test]
fn message_reaches_a_thousand_groups_on_another_server() {
    let cluster = Cluster::with(2, |_, hub| hub.args(LISTENER_ARGS));
    let mut member = Nats::connect(cluster.hub(1), "");
    let patterns = ["a.b", "a.*", "*.b", "*.*", "a.>"];
    let subscriptions = (0..1_250).map(|n| format!("SUB {} g{n} {n}", patterns[n % 5]));
    member.exchange(&Vec::from_iter(subscriptions).join("|"));
    cluster.wait_joined();

    let mut publisher = cluster.client(0, Encoding::Json);
    assert_eq!(publisher.call("publish a.b x").json()["subscribers"], 1_250);
    assert_eq!(member.lines(2 * 1_250).matches("MSG a.b ").count(), 1_250);
}

#[test]
fn info_announces_new_servers_and_shutdown() {
    let cluster = Cluster::with(1, |_, hub| hub.args(LISTENER_ARGS));
    let mut client = Nats::connect(cluster.hub(0), "");
    client.exchange(r#"CONNECT {"protocol":1}"#);
    let other = cluster.builder_for(1).start();
    assert_eq!(
        client.next_info()["connect_urls"],
        json!([
            cluster.hub(0).protocol_addr("nats"),
            other.protocol_addr("nats")
        ])
    );

    cluster.hub(0).terminate();
    // `ldm` announces lame duck mode, in which the server is about to shut down.
    while client.next_info()["ldm"] != true {}
    assert_eq!(
        client.info["connect_urls"],
        json!([other.protocol_addr("nats")])
    );
    assert!(
        !client.socket.read_lines_to_end().concat().contains("-ERR"),
        "client libraries do not reconnect after -ERR"
    );
}

#[test]
fn flush_waits_for_durable_commit() {
    let data = tempfile::tempdir().unwrap();
    let start = || {
        hub::builder()
            .args(LISTENER_ARGS)
            .args(["--keep", ">=1d"])
            .data_dir(data.path())
            .start()
    };
    let hub = start();
    assert_eq!(
        Nats::connect(&hub, "").exchange(&["PUB a 1|x|PUB b 1|x"; 50].join("|")),
        ""
    );
    hub.kill();
    assert_eq!(
        start()
            .client(Encoding::Text)
            .call("history b")
            .rows()
            .len(),
        50
    );
}

#[test]
fn large_message_carries_sid_of_each_subscription() {
    let hub = Hub::with(LISTENER_ARGS);
    let mut subscriber = Nats::connect(&hub, "");
    let mut publisher = Nats::connect(&hub, "");
    // `SUB` takes a subject, an optional queue group and a subscription ID (SID). `UNSUB 10 1` ends
    // subscription 10 after one message.
    subscriber
        .exchange("SUB wide 7|SUB wide word|SUB * 8|SUB wide workers 9|SUB wide 10|UNSUB 10 1");
    let payload = "x".repeat(50_000);
    publisher.exchange(&format!("PUB wide answers 50000|{payload}|PUB wide 2|hi"));

    let received_text = subscriber.exchange("PONG");
    for sid in ["7", "word", "8", "9", "10"] {
        assert_eq!(
            received_text
                .matches(&format!("MSG wide {sid} answers 50000|{payload}|"))
                .count(),
            1,
            "{sid}"
        );
        assert_eq!(
            received_text.contains(&format!("MSG wide {sid} 2|hi")),
            sid != "10",
            "{sid}"
        );
    }
}

#[test]
fn sigusr1_is_ignored_and_sigusr2_stops_cleanly() {
    let mut hub = Hub::with(LISTENER_ARGS);
    hub.process().signal(Signal::USR1);
    hub.wait_for_log("ignored SIGUSR1");
    assert_eq!(Nats::connect(&hub, "").exchange("SUB a 1"), "");
    hub.process().signal(Signal::USR2);
    assert!(hub.wait_exit().success());
}

#[test]
fn discovery_omits_built_in_services_once_client_subscribes_to_srv() {
    let hub = Hub::with(LISTENER_ARGS);
    let [mut service, mut caller] = [(); 2].map(|()| Nats::connect(&hub, ""));
    assert!(
        caller
            .exchange("SUB _INBOX.a 1|PUB $SRV.PING _INBOX.a 0|")
            .contains("fibonacci")
    );
    service.exchange("SUB $SRV.> 1");
    assert_eq!(caller.exchange("PUB $SRV.PING _INBOX.a 0|"), "");
    assert!(
        caller
            .exchange("PUB $SRV.PING.fibonacci _INBOX.a 0|")
            .contains("ping_response")
    );
}

#[test]
fn lame_duck_mode_serves_connected_clients_and_rejects_new_ones() {
    let mut hub = Hub::with(LISTENER_ARGS);
    let mut client = Nats::connect(&hub, "");
    client.exchange(r#"CONNECT {"protocol":1}|SUB a 1"#);
    hub.process().signal(Signal::USR2);
    assert_eq!(client.next_info()["ldm"], true);

    assert!(
        Socket::connect(hub.protocol_addr("nats"))
            .read_to_end()
            .is_empty()
    );
    assert_eq!(client.exchange("PUB a 1|x"), "MSG a 1 1|x");
    drop(client);
    assert!(hub.wait_exit().success());
}

#[test]
#[ignore = "system test"]
fn clients_connect_over_websocket_and_tls_first() {
    let data = tempfile::tempdir().unwrap();
    let hub = hub::builder()
        .args(LISTENER_ARGS)
        .args(["--tls", "self-signed,nats-first"])
        .data_dir(data.path())
        .start();
    let mut plaintext = Socket::connect(hub.protocol_addr("nats"));
    plaintext.send("CONNECT {}\r\nPING\r\n");
    assert_eq!(plaintext.line(), None);

    let ports = [hub.addr(), hub.protocol_addr("nats")].map(|addr| addr.port().to_string());
    let certificate = data.path().join("tls-cert.pem");
    let script = python(
        "nats_transports.py",
        &[&ports[0], &ports[1], certificate.to_str().unwrap()],
    );
    script.finish().ok();
}

#[test]
fn nkey_and_jwt_logins_are_rejected() {
    let hub = Hub::with(LISTENER_ARGS);
    let mut operator = hub.operator();
    operator.call("account add root role=admin").ok();
    operator.call("deny everyone >").ok();

    let mut client = Nats {
        socket: Socket::connect(hub.protocol_addr("nats")),
        info: json!(null),
    };
    assert!(client.next_info().get("nonce").is_none());
    client
        .socket
        .send("CONNECT {\"nkey\":\"U\",\"jwt\":\"j\",\"sig\":\"s\"}\r\n");
    assert_eq!(client.lines(1), "-ERR 'Authorization Violation'");
}

#[test]
fn slow_consumer_is_disconnected_at_queue_limit() {
    let hub = Hub::with(LISTENER_ARGS);
    let [mut subscriber, mut publisher] = [(); 2].map(|()| Nats::connect(&hub, ""));
    subscriber.exchange("SUB a 1");
    let message = format!("PUB a 1000000|{}", "x".repeat(1_000_000));
    // The loop sends at most 60 MB, which leaves a margin for kernel buffers. That is still less
    // than the 64 MiB that nats-server would queue before it disconnects.
    assert!(
        (0..60).any(|_| publisher.exchange(&message).is_empty() && hub.stat("slow_consumers") == 1)
    );
}
