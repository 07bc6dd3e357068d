//! Delivery between clients of different protocols.
//!
//! In NATS traffic, `|` stands for CRLF.

use crate::brokers::LISTENER_ARGS;
use crate::brokers::wire::{NO_PROPERTIES, PUBLISH_QOS_0, QOS_0, QOS_1, RETAIN};
use hubbub_tests::client::brokers::{Connect, Nats, packet, text};
use hubbub_tests::cluster::wait_converged;
use hubbub_tests::{Cluster, Encoding, Hub, Storage, wait};
use serde_json::json;

#[test]
fn mqtt_publish_reaches_other_protocols_across_cluster() {
    let cluster = Cluster::with(2, |_, hub| hub.args(LISTENER_ARGS));
    cluster.wait_joined();
    let hub = cluster.hub(1);
    let mut native = hub.client(Encoding::Text);
    let mut nats = Nats::connect(hub, "");
    native.call("subscribe home.>").ok();
    nats.exchange("SUB home.*.temp 1");
    let mut stream = hub.stream("/home.kitchen.temp/json", &[]);
    cluster.wait_joined();

    Connect {
        id: "sensor",
        ..Connect::default()
    }
    .connect(cluster.hub(0))
    .publish("home/kitchen/temp", "21.5", RETAIN);
    assert_eq!(native.line(), "[home.kitchen.temp] sensor: 21.5");
    assert_eq!(nats.lines(2), "MSG home.kitchen.temp 1 4|21.5");
    while !stream.expect_line().contains(r#""message":"21.5""#) {}
    assert!(native.call("history home.kitchen.temp").rows()[0].contains("21.5"));
}

#[test]
fn headers_reply_channels_and_binary_payloads_cross_protocols() {
    let hub = Hub::with(LISTENER_ARGS);
    let mut native = hub.client(Encoding::Json);
    let mut mqtt = Connect::default().connect(&hub);
    let mut nats = Nats::connect(&hub, "");
    mqtt.subscribe("a", QOS_0);
    nats.exchange("SUB a 1");
    let headers = json!({"title": "two\r\nlines", "no name": "x"});
    let publish = json!({
        "op": "publish", "channel": "a", "data": {"n": 1}, "headers": headers, "reply": "b.c",
    });
    native.call_json(publish).ok();
    assert_eq!(
        nats.exchange(""),
        r#"HMSG a 1 b.c 31 38|NATS/1.0|title: two  lines||{"n":1}"#
    );
    // The topic, two User Properties (0x26), the Response Topic (0x08) and the payload.
    assert_eq!(
        mqtt.expect(PUBLISH_QOS_0),
        b"\0\x01a\x27\x26\0\x07no name\0\x01x\x26\0\x05title\0\x0atwo  lines\x08\0\x03b/c{\"n\":1}"
    );

    native.call("subscribe a").ok();
    mqtt.socket.send(packet(
        PUBLISH_QOS_0,
        &[&text("a"), NO_PROPERTIES, b"\xff\xfe"],
    ));
    let event = native.event();
    // JSON clients receive a binary payload in Base64.
    assert_eq!(
        (event.get("data"), &event.get("headers")["encoding"]),
        (&json!("//4="), &json!("base64"))
    );
    assert_eq!(nats.socket.bytes(15), b"MSG a 1 2\r\n\xff\xfe\r\n");
}

hubbub_tests::on_every_store!(binary_payload_is_stored_and_forwarded_unchanged);

/// The payload is large enough that the server shares one buffer between subscribers instead of
/// copying it.
fn binary_payload_is_stored_and_forwarded_unchanged(storage: &Storage) {
    let beta = storage
        .hub_named("beta")
        .data_dir(&storage.path().join("beta"));
    let hubs = [storage.hub(), beta].map(|hub| {
        hub.run_dir(&storage.path().join("run"))
            .args(LISTENER_ARGS)
            .args(["--keep", "durable=1d"])
            .start()
    });
    wait_converged(&hubs.each_ref(), wait::DEFAULT_TIMEOUT);
    let payload = b"\xff\xfe\0".repeat(20_000);

    for channel in ["durable", "live"] {
        let mut mqtt = Connect::default().connect(&hubs[0]);
        let mut nats = Nats::connect(&hubs[1], "");
        let mut worker = hubs[1].client(Encoding::Json);
        nats.exchange(&format!("SUB {channel} 1"));
        mqtt.subscribe(channel, QOS_0);
        worker
            .call(&format!("subscribe {channel} group=g ack=on"))
            .ok();
        // This extra subscription is a barrier. Its reply arrives only after the other server has
        // received all earlier subscriptions.
        hubs[1]
            .client(Encoding::Json)
            .call(&format!("subscribe {channel}"))
            .ok();
        mqtt.socket.send(packet(
            PUBLISH_QOS_0,
            &[&text(channel), NO_PROPERTIES, &payload],
        ));

        let expected = [
            format!("MSG {channel} 1 60000\r\n").as_bytes(),
            &payload,
            b"\r\n",
        ]
        .concat();
        assert!(
            nats.socket.bytes(expected.len()) == expected
                && mqtt.expect(PUBLISH_QOS_0).ends_with(&payload)
        );
        let history = worker.call(&format!("history {channel}")).json()["messages"][0].clone();
        for message in [worker.event().json, history] {
            assert!(
                message["data"] == "//4A".repeat(20_000)
                    && message["headers"]["encoding"] == "base64"
            );
        }
    }
    let stored = || {
        storage.sql(
            "SELECT length(payload), length(payload_bytes) FROM message WHERE headers LIKE \
             '%base64%'",
        )
    };
    wait::until("both messages to be stored", || {
        (stored() == ["0|60000"; 2]).then_some(())
    });
}

#[test]
fn queue_group_spans_protocols() {
    let hub = Hub::with(LISTENER_ARGS);
    let mut native = hub.client(Encoding::Json);
    let mut mqtt = Connect::default().connect(&hub);
    let mut nats = Nats::connect(&hub, "");
    native.call("subscribe jobs group=g").ok();
    mqtt.subscribe("$share/g/jobs", QOS_1);
    assert_eq!(
        nats.exchange("SUB jobs g 1|PUB jobs 1|1|PUB jobs 1|2|PUB jobs 1|3"),
        "MSG jobs 1 1|3"
    );
    assert_eq!(
        (native.event().get("data"), &*mqtt.receive_and_ack()),
        (&json!("1"), "jobs 2")
    );
    native.assert_no_events();
    mqtt.assert_no_packets();
}

#[test]
fn publishes_before_reset_are_processed() {
    let hub = Hub::with(LISTENER_ARGS);
    let mut subscriber = hub.client(Encoding::Json);
    subscriber.call("subscribe ops").ok();
    // Twenty of these take more than one read.
    let payload = "x".repeat(4_000);

    let connect = packet(0x10, &[&text("MQTT"), &[5, 2, 0, 0, 0], &text("sensor")]);
    let publish = packet(
        PUBLISH_QOS_0,
        &[&text("ops"), NO_PROPERTIES, payload.as_bytes()],
    );
    let disconnect = packet(0xe0, &[]);
    let mqtt = [connect, publish.repeat(20), disconnect].concat();
    let publish = format!("PUB ops {}\r\n{payload}\r\n", payload.len());
    let nats = format!("PING\r\n{}", publish.repeat(20)).into_bytes();

    for (socket, bytes) in [(hub.socket(), mqtt), (Nats::connect(&hub, "").socket, nats)] {
        hub.send_and_reset(socket, bytes);
        for _ in 0..20 {
            subscriber.message();
        }
    }
}
