//! MQTT behavior that client libraries hide: flow control, retransmission, timeouts and WebSocket
//! framing.

use crate::brokers::wire::{
    ANONYMOUS_V3_CONNECT, CONNACK, CONNECT, DISCONNECT, DUP, KEEP_ALIVE_TIMEOUT, NO_PROPERTIES,
    NO_RETAIN, PACKET_TOO_LARGE, PUBACK, PUBCOMP, PUBLISH_QOS_0, PUBLISH_QOS_0_RETAINED,
    PUBLISH_QOS_1, PUBLISH_QOS_1_RETAINED, PUBLISH_QOS_2, PUBREC, PUBREL, QOS_0, QOS_1,
    RECEIVE_MAXIMUM, RETAIN, SESSION_TAKEN_OVER, SUBACK, SUBSCRIBE, SUCCESS, UNSUBACK, UNSUBSCRIBE,
    id_without_properties,
};
use hubbub_tests::client::brokers::{Connect, packet, text};
use hubbub_tests::{Encoding, Hub, noise, wait};

#[test]
fn receive_maximum_limits_messages_in_flight() {
    let hub = Hub::start();
    let mut reader = Connect {
        properties: &[RECEIVE_MAXIMUM, 0, 2],
        ..Connect::default()
    }
    .connect(&hub);
    reader.subscribe("a", QOS_1);
    let mut writer = Connect::default().connect(&hub);
    assert_eq!(
        ["1", "2", "3"].map(|n| writer.publish("a", n, NO_RETAIN)),
        [SUCCESS; 3]
    );
    let [_, second] = [(); 2].map(|()| reader.message());
    reader.assert_no_packets();
    reader.socket.send(packet(PUBACK, &[&second.packet_id]));
    assert_eq!(reader.receive_and_ack(), "a 3");
}

#[test]
fn keep_alive_timeout_closes_client_and_publishes_will() {
    let hub = Hub::start();
    let mut reader = Connect::default().connect(&hub);
    reader.subscribe("will", QOS_0);
    let mut idle_client = Connect {
        keep_alive_s: 1,
        will: Some(("will", 0)),
        ..Connect::default()
    }
    .connect(&hub);
    // The test client's will message always has the payload "gone".
    assert_eq!(
        (
            idle_client.expect(DISCONNECT)[0],
            &*reader.receive_and_ack()
        ),
        (KEEP_ALIVE_TIMEOUT, "will gone")
    );
}

#[test]
fn will_precedes_new_messages_after_session_takeover() {
    let hub = Hub::start();
    let mut reader = Connect::default().connect(&hub);
    reader.subscribe("state", QOS_0);
    let sensor = Connect {
        id: "sensor",
        will: Some(("state", 0)),
        ..Connect::default()
    };
    let mut old = sensor.connect(&hub);
    let mut new = sensor.connect(&hub);
    new.publish("state", "here", NO_RETAIN);
    assert_eq!(old.expect(DISCONNECT)[0], SESSION_TAKEN_OVER);
    assert_eq!(
        [reader.receive_and_ack(), reader.receive_and_ack()],
        ["state gone", "state here"]
    );
}

#[test]
fn retained_messages_are_delivered_even_beyond_queue_limit() {
    let hub = Hub::start();
    let payload = "x".repeat(4_000);
    let mut writer = Connect::default().connect(&hub);
    for n in 0..3_000 {
        writer.socket.send(packet(
            PUBLISH_QOS_1_RETAINED,
            &[
                &text(&format!("a/{n:04}")),
                &id_without_properties(1),
                payload.as_bytes(),
            ],
        ));
    }
    for _ in 0..3_000 {
        writer.expect(PUBACK);
    }

    for qos in [QOS_0, QOS_1] {
        let mut reader = Connect::default().connect(&hub);
        reader.subscribe("#", qos);
        for n in 0..3_000 {
            assert_eq!(reader.receive_and_ack(), format!("a/{n:04} {payload}"));
        }
        reader.assert_no_packets();
    }
}

#[test]
fn retained_messages_precede_live_messages_without_duplicates() {
    let hub = Hub::start();
    let mut writer = Connect::default().connect(&hub);
    for (id, expiry_s) in [("clean", 0), ("persistent", 255)] {
        let topic = |name| format!("{id}/{name}");
        for name in ["a", "b", "c", "d", "e"] {
            writer.publish(&topic(name), "old", RETAIN);
        }
        // With a Receive Maximum of 1, the server sends one retained message and then waits for its
        // acknowledgment.
        let mut reader = Connect {
            id,
            expiry_s,
            properties: &[RECEIVE_MAXIMUM, 0, 1],
            ..Connect::default()
        }
        .connect(&hub);
        reader.subscribe("other", QOS_0);
        reader.subscribe(&topic("#"), QOS_1);
        let first = reader.message();
        assert_eq!(first.text, topic("a old"));
        writer.publish("other", "live", NO_RETAIN);
        writer.publish(&topic("a"), "new", RETAIN);
        writer.publish(&topic("d"), "new", RETAIN);

        reader.socket.send(packet(PUBACK, &[&first.packet_id]));
        assert_eq!(
            [(); 3].map(|()| reader.receive_and_ack()),
            ["b old", "c old", "e old"].map(topic)
        );
        assert_eq!(
            [(); 3].map(|()| reader.receive_and_ack()),
            ["other live".into(), topic("a new"), topic("d new")]
        );
        reader.assert_no_packets();
    }
}

#[test]
fn live_message_queued_behind_retained_messages_survives_reconnect() {
    let hub = Hub::start();
    let mut writer = Connect::default().connect(&hub);
    for topic in ["r/a", "r/b", "r/c"] {
        writer.publish(topic, "old", RETAIN);
    }
    let app = Connect {
        id: "app",
        expiry_s: 255,
        properties: &[RECEIVE_MAXIMUM, 0, 1],
        ..Connect::default()
    };
    let mut reader = app.connect(&hub);
    reader.subscribe("live", QOS_1);
    reader.subscribe("r/#", QOS_1);
    reader.message();
    assert_eq!(writer.publish("live", "1", NO_RETAIN), SUCCESS);
    reader.socket.send(packet(
        UNSUBSCRIBE,
        &[&id_without_properties(2), &text("r/#")],
    ));
    reader.expect(UNSUBACK);
    reader.disconnect();

    let mut reader = app.connect(&hub);
    writer.publish("live", "2", NO_RETAIN);
    let mut live =
        std::iter::repeat_with(|| reader.receive_and_ack()).filter(|text| text.starts_with("live"));
    assert_eq!(
        [live.next().unwrap(), live.next().unwrap()],
        ["live 1", "live 2"]
    );
}

#[test]
#[ignore = "slow system test"]
fn client_subscribes_to_five_thousand_retained_topics() {
    wait::allow_long_operations();
    let hub = Hub::start();
    let topics: Vec<_> = (0..5_000).map(|n| format!("home/{n}")).collect();
    let mut writer = Connect::default().connect(&hub);
    writer.socket.send(
        topics
            .iter()
            .flat_map(|topic| {
                packet(
                    PUBLISH_QOS_0_RETAINED,
                    &[&text(topic), NO_PROPERTIES, b"on"],
                )
            })
            .collect::<Vec<u8>>(),
    );
    writer.assert_no_packets();

    let mut reader = Connect {
        id: "home",
        expiry_s: 255,
        ..Connect::default()
    }
    .connect(&hub);
    let filters: Vec<u8> = topics
        .iter()
        .flat_map(|topic| [text(topic), vec![QOS_1]].concat())
        .collect();
    reader
        .socket
        .send(packet(SUBSCRIBE, &[&id_without_properties(1), &filters]));
    assert_eq!(reader.expect(SUBACK)[3..], [QOS_1; 5_000]);
    writer.publish("home/0", "off", NO_RETAIN);
    for topic in &topics {
        assert_eq!(reader.receive_and_ack(), format!("{topic} on"));
    }
    assert_eq!(reader.receive_and_ack(), "home/0 off");

    let filters: Vec<u8> = topics[..1_000]
        .iter()
        .flat_map(|topic| text(topic))
        .collect();
    reader
        .socket
        .send(packet(UNSUBSCRIBE, &[&id_without_properties(2), &filters]));
    assert_eq!(reader.expect(UNSUBACK)[3..], [SUCCESS; 1_000]);
    writer.publish("home/999", "off", NO_RETAIN);
    writer.publish("home/1000", "off", NO_RETAIN);
    assert_eq!(reader.receive_and_ack(), "home/1000 off");
}

#[test]
fn pipelined_subscriptions_are_acknowledged_and_receive_retained_messages() {
    let hub = Hub::start();
    let numbers = 1..=200_u8;
    let mut writer = Connect::default().connect(&hub);
    let publish = |n| {
        packet(
            PUBLISH_QOS_0_RETAINED,
            &[&text(&format!("home/{n}/state")), NO_PROPERTIES, b"on"],
        )
    };
    writer
        .socket
        .send(numbers.clone().flat_map(publish).collect::<Vec<u8>>());
    writer.assert_no_packets();

    let mut reader = Connect {
        id: "home",
        expiry_s: 255,
        ..Connect::default()
    }
    .connect(&hub);
    let subscribe = |n| {
        packet(
            SUBSCRIBE,
            &[
                &id_without_properties(n),
                &text(&format!("+/{n}/#")),
                &[QOS_1],
            ],
        )
    };
    reader
        .socket
        .send(numbers.clone().flat_map(subscribe).collect::<Vec<u8>>());
    let mut acknowledged = 0;
    let mut retained = 0;
    while retained < *numbers.end() {
        match reader.packet() {
            (SUBACK, body) => {
                acknowledged += 1;
                assert_eq!(body, [0, acknowledged, 0, QOS_1]);
            }
            received => {
                retained += 1;
                assert_eq!(
                    received,
                    (
                        PUBLISH_QOS_0_RETAINED,
                        [
                            &text(&format!("home/{retained}/state"))[..],
                            NO_PROPERTIES,
                            b"on"
                        ]
                        .concat()
                    )
                );
                assert!(retained <= acknowledged);
            }
        }
    }
    reader.assert_no_packets();
}

#[test]
fn default_limits_allow_multi_megabyte_payloads() {
    let hub = Hub::start();
    let devices = r#"{"ieee_address":"0x00158d0001","type":"Router"},"#
        .repeat(45_000)
        .into_bytes();
    for (topic, payload) in [("devices", devices), ("camera", noise(1, (4 << 20) - 16))] {
        let [mut writer, mut live, mut late] = [(); 3].map(|()| Connect::default().connect(&hub));
        let body = [&text(topic)[..], NO_PROPERTIES, &payload].concat();
        live.subscribe(topic, QOS_0);
        writer.socket.send(packet(
            PUBLISH_QOS_1_RETAINED,
            &[&text(topic), &id_without_properties(1), &payload],
        ));
        assert!(live.expect(PUBLISH_QOS_0) == body, "{topic}");
        assert_eq!(writer.puback(), SUCCESS);
        late.subscribe(topic, QOS_0);
        assert!(late.expect(PUBLISH_QOS_0_RETAINED) == body, "{topic}");
    }
}

#[test]
fn packet_size_is_limited_by_max_frame() {
    let hub = Hub::with(["--max-frame", "1KiB"]);
    let mut client = Connect::default().connect(&hub);
    client.start_publish("a", &"x".repeat(1_024), NO_RETAIN);
    assert_eq!(client.expect(DISCONNECT)[0], PACKET_TOO_LARGE);
}

#[test]
fn same_share_name_forms_separate_group_for_each_filter() {
    let hub = Hub::start();
    let [mut first, mut second, mut multi_level, mut exact] = ["s/+/t", "s/+/t", "s/#", "s/1/t"]
        .map(|filter| {
            let mut member = Connect::default().connect(&hub);
            assert_eq!(
                member.subscribe(&format!("$share/g/{filter}"), QOS_1),
                QOS_1
            );
            member
        });
    let mut writer = Connect::default().connect(&hub);
    assert_eq!(
        ["1", "2"].map(|n| writer.publish("s/1/t", n, NO_RETAIN)),
        [SUCCESS; 2]
    );

    let mut shared = [first.receive_and_ack(), second.receive_and_ack()];
    shared.sort();
    for received in [
        shared,
        [multi_level.receive_and_ack(), multi_level.receive_and_ack()],
        [exact.receive_and_ack(), exact.receive_and_ack()],
    ] {
        assert_eq!(received, ["s/1/t 1", "s/1/t 2"]);
    }
    first.assert_no_packets();
}

#[test]
fn mqtt_31_client_resumes_qos_2_exchange() {
    let hub = Hub::start();
    let connect = || {
        let mut socket = hub.socket();
        // Protocol level 3, no Clean Session, no keep-alive, and the client ID "old".
        socket.send(packet(
            CONNECT,
            &[&text("MQIsdp"), &[3, 0, 0, 0], &text("old")],
        ));
        assert_eq!(socket.bytes(4), [CONNACK, 2, 0, 0]);
        socket
    };
    let mut first = connect();
    first.send(packet(PUBLISH_QOS_2, &[&text("a"), &[0, 1], b"x"]));
    assert_eq!(first.bytes(4), [PUBREC, 2, 0, 1]);
    let mut second = connect();
    second.send([PUBREL | DUP, 2, 0, 1]);
    assert_eq!(second.bytes(4), [PUBCOMP, 2, 0, 1]);
}

#[test]
fn pubacks_stay_ordered_across_durable_and_ordinary_channels() {
    // `--keep` makes the channel `kept` durable.
    let hub = Hub::with(["--keep", "kept=1d"]);
    let mut writer = Connect::default().connect(&hub);
    let publish = |n: u8| {
        packet(
            PUBLISH_QOS_1,
            &[
                &text(["kept", "recent"][usize::from(n % 2)]),
                &id_without_properties(n),
                b"x",
            ],
        )
    };
    writer
        .socket
        .send((1..=100).flat_map(publish).collect::<Vec<u8>>());
    for n in 1..=100 {
        assert_eq!(writer.expect(PUBACK)[1], n);
    }
    assert_eq!(
        hub.client(Encoding::Text).call("history kept").rows().len(),
        50
    );
}

/// The request headers that open an MQTT connection over WebSocket.
const UPGRADE: [&str; 3] = [
    "Upgrade: websocket",
    "Sec-WebSocket-Key: a",
    "Sec-WebSocket-Protocol: mqtt",
];

#[test]
fn websocket_frames_may_split_packets_anywhere() {
    let hub = Hub::start();
    let message = packet(PUBLISH_QOS_0, &[&text("a"), b"hi"]);
    let packets = [
        packet(CONNECT, &[ANONYMOUS_V3_CONNECT]),
        packet(SUBSCRIBE, &[b"\0\x01\0\x01a\0"]),
        message.clone(),
    ]
    .concat();
    for length in [1, 5, packets.len()] {
        let mut socket = hub.stream("/mqtt", &UPGRADE);
        for chunk in packets.chunks(length) {
            // A binary WebSocket frame with an all-zero mask.
            socket.send([&[0x82, 0x80 | chunk.len() as u8, 0, 0, 0, 0], chunk].concat());
        }
        // CONNACK, SUBACK and the message, each in its own frame.
        let expected = [
            b"\x82\x04\x20\x02\0\0\x82\x05\x90\x03\0\x01\0\x82\x07",
            &message[..],
        ]
        .concat();
        assert_eq!(socket.bytes(expected.len()), expected);
    }
}

#[test]
fn websocket_carries_packets_up_to_packet_limit() {
    // A frame of the native protocol may have 1 MiB, and an MQTT packet 4 MiB.
    let hub = Hub::start();
    let mut socket = hub.stream("/mqtt", &UPGRADE);
    // The header of a binary WebSocket frame with a 64-bit length and an all-zero mask.
    let frame_header =
        |length: usize| [&[0x82, 0xff][..], &(length as u64).to_be_bytes(), &[0; 4]].concat();
    let packets = [
        packet(CONNECT, &[ANONYMOUS_V3_CONNECT]),
        packet(PUBLISH_QOS_1, &[&text("a"), &[0, 1], &vec![b'x'; 2 << 20]]),
    ]
    .concat();
    socket.send([frame_header(packets.len()), packets].concat());
    // CONNACK and PUBACK, each in its own frame.
    assert_eq!(
        socket.bytes(12),
        b"\x82\x04\x20\x02\0\0\x82\x04\x40\x02\0\x01"
    );
    socket.send(frame_header(5 << 20));
    // A close frame with the status Message Too Big.
    assert_eq!(socket.bytes(4)[2..], 1009_u16.to_be_bytes());
}

#[test]
fn cross_origin_websocket_is_rejected() {
    let hub = Hub::start();
    for request_line in ["GET /mqtt", "GET /"] {
        assert_eq!(
            hub.http(
                request_line,
                &[&UPGRADE[..], &["Origin: http://evil.example"]].concat(),
                ""
            )
            .code(),
            40301 // ntfy's code for "forbidden"
        );
    }
}

#[test]
fn exceeding_packet_or_queue_limit_is_logged() {
    let hub = Hub::with(["--max-queue", "512KiB"]);
    let [mut large, mut slow, mut writer] = [(); 3].map(|()| Connect::default().connect(&hub));
    // This packet declares the greatest possible length.
    large.socket.send([PUBLISH_QOS_0, 0xff, 0xff, 0xff, 0x7f]);
    hub.wait_for_log("too-large");

    slow.subscribe("a", QOS_0);
    while writer.publish("a", &"x".repeat(100_000), NO_RETAIN) == SUCCESS {}
    hub.wait_for_log("slow-consumer");
}

#[test]
fn slow_subscriber_receives_entire_qos_0_burst() {
    let hub = Hub::with(["--stall-timeout", "5m"]);
    let [mut first, mut second, mut camera] = [(); 3].map(|()| Connect::default().connect(&hub));
    assert_eq!(
        [
            first.subscribe("cam/+", QOS_0),
            second.subscribe("cam/+", QOS_1)
        ],
        [QOS_0, QOS_1]
    );
    let image = vec![0xff; 900_000];
    for n in 0..20 {
        camera.socket.send(packet(
            PUBLISH_QOS_0,
            &[&text(&format!("cam/{n:02}")), NO_PROPERTIES, &image],
        ));
    }
    camera
        .socket
        .send(packet(PUBLISH_QOS_0, &[&text("cam/end"), NO_PROPERTIES]));
    camera.assert_no_packets();

    for subscriber in [&mut first, &mut second] {
        for n in 0..20 {
            assert!(
                subscriber.expect(PUBLISH_QOS_0)
                    == [&text(&format!("cam/{n:02}"))[..], NO_PROPERTIES, &image].concat()
            );
        }
        assert_eq!(subscriber.receive_and_ack(), "cam/end ");
    }
}
