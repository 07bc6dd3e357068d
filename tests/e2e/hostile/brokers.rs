//! MQTT and NATS clients that send malformed input or hoard resources.

use super::{MEMORY_SLACK, run_attack};
use hubbub_tests::client::brokers::{Connect, Nats, packet, text};
use hubbub_tests::{Hub, Socket, noise};

const PORTS: [&str; 4] = ["--mqtt", "127.0.0.1:0", "--nats", "127.0.0.1:0"];

/// Malformed MQTT 5 packets, each with the reason code of the resulting `DISCONNECT`: Malformed
/// Packet (0x81), Protocol Error (0x82), Topic Alias Invalid (0x94) or Packet Too Large (0x95).
const MALFORMED_MQTT: &[(&[u8], u8)] = &[
    (b"\x30\xff\xff\xff\x7f", 0x95),
    (b"\x30\xff\xff\xff\xff\x01", 0x81),
    (b"\x00\x00", 0x82),
    (b"\x20\x02\0\0", 0x82),
    (b"\xc0\x01\0", 0x81),
    (b"\x36\x06\0\x01a\0\x01\0", 0x81),
    (b"\x32\x06\0\x01a\0\0\0", 0x82),
    (b"\x30\x03\xff\xffa", 0x81),
    (b"\x30\x04\0\x01\xff\0", 0x81),
    (b"\x30\x04\0\x01#\0", 0x81),
    (b"\x30\x04\0\x01\0\0", 0x81),
    (b"\x30\x03\0\0\0", 0x81),
    (b"\x30\x04\0\x01a\x7f", 0x81),
    (b"\x30\x08\0\x01a\x04\x01\x01\x01\x01", 0x82),
    (b"\x30\x06\0\x01a\x02\x0b\x01", 0x81),
    (b"\x30\x06\0\0\x03\x23\0\x01", 0x82),
    (b"\x30\x07\0\x01a\x03\x23\xff\xff", 0x94),
    (b"\x80\x07\0\x01\0\0\x01a\0", 0x81),
    (b"\x82\x03\0\x01\0", 0x81),
    (b"\x82\x07\0\x01\0\0\x01a\x03", 0x81),
    (b"\x10\x0d\0\x04MQTT\x05\x02\0\0\0\0\0", 0x82),
    (b"\x38\x04\0\x01a\0", 0x81),
    (b"\xc0\x80\0", 0x81),
    (b"\x6a\x02\0\x01", 0x81),
    (b"\x40\x03\0\x01\x01", 0x82),
    (b"\x62\x03\0\x01\x80", 0x82),
    (b"\x30\x08\0\x01a\x04\x08\0\x01#", 0x82),
    (b"\x30\x07\0\x01a\x03\x08\0\0", 0x82),
    (b"\x82\x10\0\x01\0\0\x0a$share/g/a\x04", 0x82),
    (b"\xe0\x07\0\x05\x11\0\0\0\x01", 0x82),
];

/// Malformed NATS input, each with the expected prefix of the error message. `None` means that the
/// connection closes without an error.
const MALFORMED_NATS: &[(&[u8], Option<&str>)] = &[
    (b"PUB a -1\r\n", None),
    (b"PUB a 99999999999999999999\r\n", None),
    (b"PUB a 18446744073709551615\r\n", None),
    (b"PUB a 999999999\r\n", Some("Maximum Payload")),
    (b"PUB a 1\r\nxx\r\n", Some("Unknown Protocol Operation")),
    (b"HPUB a 9 1\r\nx\r\n", None),
    (
        b"HPUB a 1 1\r\nx\r\n",
        Some("Permissions Violation for Publish to \"a\" (bad-argument"),
    ),
    (b"PUB \xff 0\r\n\r\n", Some("Parser Error: a line")),
    (b"SUB a\r\n", None),
    (b"UNSUB 1 2 3\r\n", None),
    (b"CONNECT [[\r\n", None),
    (
        b"POST / HTTP/1.1\r\n\r\nPUB a 0\r\n\r\n",
        Some("Unknown Protocol Operation"),
    ),
    (&[b'x'; 5000], Some("Unknown Protocol Operation")),
];

#[test]
fn malformed_packets_are_rejected_with_reason() {
    run_attack(&Hub::with(PORTS), MEMORY_SLACK, |hub| {
        for (bytes, code) in MALFORMED_MQTT {
            let mut client = Connect::default().connect(hub);
            client.socket.send(bytes);
            assert_eq!(client.expect(0xe0)[0], *code, "{}", bytes.escape_ascii());
        }
        for (bytes, error) in MALFORMED_NATS {
            let mut client = Nats::connect(hub, "");
            client.socket.send(bytes);
            let Some(error) = error else {
                assert!(
                    client.socket.read_to_end().is_empty(),
                    "{}",
                    bytes.escape_ascii()
                );
                continue;
            };
            let line = client.lines(1);
            assert!(line.starts_with(&format!("-ERR '{error}")), "{line}");
        }
        // Invalid topic filters are rejected in both SUBSCRIBE (0x82) and UNSUBSCRIBE (0xa2).
        for filter in [
            "",
            "a#",
            "#/a",
            "a/+b",
            "$share/g",
            "$share//a",
            "$share/+/a",
        ] {
            for (kind, options) in [(0x82, &[0][..]), (0xa2, &[])] {
                let mut client = Connect::default().connect(hub);
                client
                    .socket
                    .send(packet(kind, &[&[0, 1, 0], &text(filter), options]));
                assert_eq!(client.expect(0xe0)[0], 0x81, "{filter}");
            }
        }
        // A filter with too many levels gets Topic Filter Invalid (0x8f).
        assert_eq!(
            Connect::default()
                .connect(hub)
                .subscribe(&"a/".repeat(40), 0),
            0x8f
        );

        // Authentication Data (0x16) without an Authentication Method is a Protocol Error (0x82).
        assert_eq!(
            Connect {
                properties: &[0x16, 0, 0],
                ..Connect::default()
            }
            .connect(hub)
            .code,
            0x82
        );
        // MQTT 3.1.1 forbids a password without a user name.
        let mut without_user = hub.socket();
        without_user.send(packet(
            0x10,
            &[
                &text("MQTT"),
                &[4, 0x42, 0, 0],
                &text(""),
                &text("password"),
            ],
        ));
        assert!(without_user.read_to_end().is_empty());
    });
}

#[test]
#[ignore = "slow system test"]
fn corrupted_input_does_not_affect_other_clients() {
    let seeds: [(&str, &[u8]); 2] = [
        ("mqtt", include_bytes!("../../fuzz/seeds/mqtt/session")),
        ("nats", include_bytes!("../../fuzz/seeds/nats/session")),
    ];
    run_attack(&Hub::with(PORTS), MEMORY_SLACK, |hub| {
        for (round, (protocol, seed)) in (0..1_000).zip(seeds.iter().cycle()) {
            let mut bytes = seed.to_vec();
            let mut socket = Socket::connect(hub.protocol_addr(protocol));
            // Flip two random bits.
            for damage in noise(round, 4).chunks(2) {
                bytes[usize::from(damage[0]) % seed.len()] ^= 1 << (damage[1] % 8);
            }
            socket.send(bytes);
            socket.shutdown_write();
            socket.read_to_end();
        }
        assert!(!hub.log().contains("panicked"));
    });
}

#[test]
fn client_that_never_acknowledges_is_disconnected() {
    run_attack(&Hub::start(), 2 * MEMORY_SLACK, |hub| {
        // Set Receive Maximum (0x21) to 1.
        let mut reader = Connect {
            properties: &[0x21, 0, 1],
            ..Connect::default()
        }
        .connect(hub);
        reader.subscribe("a", 1);
        let mut writer = Connect::default().connect(hub);
        let payload = "x".repeat(100_000);
        // No Matching Subscribers (0x10) shows that the reader has been disconnected.
        assert!(
            (0..1_000).any(|_| writer.publish("a", &payload, /* retain */ false) == 0x10),
            "the reader is still subscribed"
        );
        reader.message();
        // The DISCONNECT has the reason Quota Exceeded (0x97).
        assert_eq!(reader.expect(0xe0)[0], 0x97);
    });
}

#[test]
fn retained_message_quota_is_enforced_and_freed_by_deletion() {
    run_attack(&Hub::with(["--max-memory", "128MiB"]), 128 << 20, |hub| {
        let mut writer = Connect::default().connect(hub);
        let payload = "x".repeat(100_000);
        // Publish retained messages until the reply is Quota Exceeded (0x97).
        assert!((0..1_000).any(|n| writer.publish(&n.to_string(), &payload, true) == 0x97));
        // An empty retained message deletes the one on topic `0`, which frees space for another.
        writer.socket.send(packet(0x31, &[&text("0"), &[0]]));
        assert!(writer.publish("a", &payload, true) < 0x80);
    });
}
