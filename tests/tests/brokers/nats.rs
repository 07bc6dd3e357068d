//! What NATS clients get of the hub: its services, its other servers, and its kept channels.

use crate::PORTS;
use hubbub_tests::brokers::Nats;
use hubbub_tests::others::python;
use hubbub_tests::{hub, Cluster, Encoding, Hub, Socket};
use rustix::process::Signal;
use serde_json::json;

#[test]
fn errors_of_services_cross_in_both_directions() {
    let hub = Hub::with(PORTS);
    let (mut nats, mut native) = (Nats::to(&hub, ""), hub.client(Encoding::Json));
    assert!(nats.say("SUB _INBOX.a 1|PUB fibonacci _INBOX.a 1|x").contains("|Nats-Service-Error-Code: 400|"));
    assert!(nats.say("PUB $JS.API.INFO _INBOX.a 0|").contains("JetStream not enabled"));
    nats.say("SUB add q 2|SUB $SRV.PING 3");
    native.say("request add 1");
    let request = nats.lines(2);
    nats.say(&format!(
        "HPUB {} 36 36|NATS/1.0|Nats-Service-Error: no|||UNSUB 2",
        request.split(' ').nth(3).unwrap()
    ));
    assert_eq!(native.reply("request").refusal(), ("internal", "add: no".to_owned()));
    assert_eq!(native.ask("request add 1").code(), "no-responders");
}

#[test]
fn replies_leave_no_channels_behind_on_any_server() {
    let cluster = Cluster::with(2, |_, hub| hub.args(PORTS));
    cluster.wait_joined();
    let [mut asker, mut replier] = [0, 1].map(|at| Nats::to(cluster.hub(at), ""));
    asker.say("SUB _INBOX.a.* 1");
    cluster.wait_joined();
    for n in 0..100 {
        replier.say(&format!("PUB _INBOX.a.{n} 1|x"));
        assert_eq!(asker.lines(2), format!("MSG _INBOX.a.{n} 1 1|x"));
    }
    assert!(cluster.hubs().iter().all(|hub| hub.stat("channels") < 20));
}

#[test]
fn clients_hear_of_new_servers_and_that_theirs_stops() {
    let cluster = Cluster::with(1, |_, hub| hub.args(PORTS));
    let mut client = Nats::to(cluster.hub(0), "");
    client.say(r#"CONNECT {"protocol":1}"#);
    let other = cluster.of(1).start();
    assert_eq!(client.next_info()["connect_urls"], json!([cluster.hub(0).port("nats"), other.port("nats")]));
    cluster.hub(0).terminate();
    while client.next_info()["ldm"] != true {}
    assert_eq!(client.info["connect_urls"], json!([other.port("nats")]));
    assert!(
        !client.socket.rest_lines().concat().contains("-ERR"),
        "libraries do not come back after an error"
    );
}

#[test]
fn a_flush_waits_for_kept_channels() {
    let data = tempfile::tempdir().unwrap();
    let start = || hub::builder().args(PORTS).args(["--keep", ">=1d"]).data_dir(data.path()).start();
    let hub = start();
    assert_eq!(Nats::to(&hub, "").say(&["PUB a 1|x|PUB b 1|x"; 50].join("|")), "");
    hub.kill();
    assert_eq!(start().client(Encoding::Text).ask("history b").rows().len(), 50);
}

#[test]
fn each_subscription_gets_a_very_large_message_under_its_own_id() {
    let hub = Hub::with(PORTS);
    let (mut subscriber, mut publisher) = (Nats::to(&hub, ""), Nats::to(&hub, ""));
    subscriber.say("SUB wide 7|SUB wide word|SUB * 8|SUB wide workers 9|SUB wide 10|UNSUB 10 1");
    let payload = "x".repeat(50_000);
    publisher.say(&format!("PUB wide answers 50000|{payload}|PUB wide 2|hi"));

    let received = subscriber.say("PONG");
    for sid in ["7", "word", "8", "9", "10"] {
        assert_eq!(received.matches(&format!("MSG wide {sid} answers 50000|{payload}|")).count(), 1, "{sid}");
        assert_eq!(received.contains(&format!("MSG wide {sid} 2|hi")), sid != "10", "{sid}");
    }
}

#[test]
fn the_signals_of_scripts_for_nats_server_end_nothing_uncleanly() {
    let mut hub = Hub::with(PORTS);
    hub.process().signal(Signal::USR1);
    hub.logged("ignored SIGUSR1");
    assert_eq!(Nats::to(&hub, "").say("SUB a 1"), "");
    hub.process().signal(Signal::USR2);
    assert!(hub.wait_end().success());
}

#[test]
fn built_in_services_do_not_answer_discovery_before_those_of_users() {
    let hub = Hub::with(PORTS);
    let [mut service, mut caller] = [(); 2].map(|()| Nats::to(&hub, ""));
    assert!(caller.say("SUB _INBOX.a 1|PUB $SRV.PING _INBOX.a 0|").contains("fibonacci"));
    service.say("SUB $SRV.> 1");
    assert_eq!(caller.say("PUB $SRV.PING _INBOX.a 0|"), "");
    assert!(caller.say("PUB $SRV.PING.fibonacci _INBOX.a 0|").contains("ping_response"));
}

#[test]
fn lame_duck_mode_serves_connected_clients_and_rejects_new_ones() {
    let mut hub = Hub::with(PORTS);
    let mut client = Nats::to(&hub, "");
    client.say(r#"CONNECT {"protocol":1}|SUB a 1"#);
    hub.process().signal(Signal::USR2);
    assert_eq!(client.next_info()["ldm"], true);

    assert!(Socket::connect(hub.port("nats")).rest().is_empty());
    assert_eq!(client.say("PUB a 1|x"), "MSG a 1 1|x");
    drop(client);
    assert!(hub.wait_end().success());
}

#[test]
fn clients_connect_over_a_websocket_and_with_the_tls_handshake_first() {
    let data = tempfile::tempdir().unwrap();
    let hub =
        hub::builder().args(PORTS).args(["--tls", "self-signed,nats-first"]).data_dir(data.path()).start();
    let mut plaintext = Socket::connect(hub.port("nats"));
    plaintext.send("CONNECT {}\r\nPING\r\n");
    assert_eq!(plaintext.line(), None);

    let ports = [hub.addr(), hub.port("nats")].map(|addr| addr.port().to_string());
    let certificate = data.path().join("tls-cert.pem");
    if let Some(script) = python("nats_transports.py", &[&ports[0], &ports[1], certificate.to_str().unwrap()])
    {
        script.finish().ok();
    }
}

#[test]
fn nkeys_and_jwts_do_not_log_in() {
    let hub = Hub::with(PORTS);
    let mut operator = hub.operator();
    operator.ask("account add root role=admin").ok();
    operator.ask("deny everyone >").ok();

    let mut client = Nats { socket: Socket::connect(hub.port("nats")), info: json!(null) };
    assert!(client.next_info().get("nonce").is_none());
    client.socket.send("CONNECT {\"nkey\":\"U\",\"jwt\":\"j\",\"sig\":\"s\"}\r\n");
    assert_eq!(client.lines(1), "-ERR 'Authorization Violation'");
}

#[test]
fn a_slow_client_is_closed_at_the_queue_limit() {
    let hub = Hub::with(PORTS);
    let [mut subscriber, mut publisher] = [(); 2].map(|()| Nats::to(&hub, ""));
    subscriber.say("SUB a 1");
    let message = format!("PUB a 1000000|{}", "x".repeat(1_000_000));
    // The kernel buffers some megabytes too. nats-server would queue 64 MiB.
    assert!((0..60).any(|_| publisher.say(&message).is_empty() && hub.stat("slow_consumers") == 1));
}
