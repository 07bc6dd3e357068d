//! Messages cross from each protocol to the others.

use crate::PORTS;
use hubbub_tests::brokers::{packet, text, Connect, Nats};
use hubbub_tests::{Cluster, Encoding, Hub};
use serde_json::json;

#[test]
fn a_temperature_is_seen_everywhere() {
    let cluster = Cluster::with(2, |_, hub| hub.args(PORTS));
    cluster.wait_joined();
    let hub = cluster.hub(1);
    let (mut person, mut nats) = (hub.client(Encoding::Text), Nats::to(hub, ""));
    person.ask("subscribe home.>").ok();
    nats.say("SUB home.*.temp 1");
    let mut stream = hub.stream("/home.kitchen.temp/json", &[]);
    cluster.wait_joined();
    Connect { id: "sensor", ..Connect::default() }.to(cluster.hub(0)).publish(
        "home/kitchen/temp",
        "21.5",
        true,
    );
    assert_eq!(person.line(), "[home.kitchen.temp] sensor: 21.5");
    assert_eq!(nats.lines(2), "MSG home.kitchen.temp 1 4|21.5");
    while !stream.must_line().contains(r#""message":"21.5""#) {}
    assert!(person.ask("history home.kitchen.temp").rows()[0].contains("21.5"));
}

#[test]
fn headers_replies_and_any_bytes_cross() {
    let hub = Hub::with(PORTS);
    let (mut native, mut mqtt, mut nats) =
        (hub.client(Encoding::Json), Connect::default().to(&hub), Nats::to(&hub, ""));
    mqtt.subscribe("a", 0);
    nats.say("SUB a 1");
    let headers = json!({"title": "two\r\nlines", "no name": "x"});
    native
        .ask_object(
            json!({"op": "publish", "channel": "a", "data": {"n": 1}, "headers": headers, "reply": "b.c"}),
        )
        .ok();
    assert_eq!(nats.say(""), r#"HMSG a 1 b.c 31 38|NATS/1.0|title: two  lines||{"n":1}"#);
    assert_eq!(
        mqtt.expect(0x30),
        b"\0\x01a\x27\x26\0\x07no name\0\x01x\x26\0\x05title\0\x0atwo  lines\x08\0\x03b/c{\"n\":1}"
    );

    native.ask("subscribe a").ok();
    mqtt.socket.send(packet(0x30, &[&text("a"), b"\0\xff\xfe"]));
    let event = native.event();
    assert_eq!((event.get("data"), &event.get("headers")["encoding"]), (&json!("//4="), &json!("base64")));
    assert_eq!(nats.socket.bytes(15), b"MSG a 1 2\r\n\xff\xfe\r\n");
}

#[test]
fn one_group_has_members_of_all_protocols() {
    let hub = Hub::with(PORTS);
    let (mut native, mut mqtt, mut nats) =
        (hub.client(Encoding::Json), Connect::default().to(&hub), Nats::to(&hub, ""));
    native.ask("subscribe jobs group=g").ok();
    mqtt.subscribe("$share/g/jobs", 1);
    assert_eq!(nats.say("SUB jobs g 1|PUB jobs 1|1|PUB jobs 1|2|PUB jobs 1|3"), "MSG jobs 1 1|3");
    assert_eq!((native.event().get("data"), &*mqtt.take()), (&json!("1"), "jobs 2"));
    native.nothing_more();
    mqtt.nothing_more();
}
