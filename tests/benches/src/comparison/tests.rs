//! Unit tests for the benchmark's parsing, counting and reporting.

#![allow(clippy::unwrap_used)]

use super::scenarios::{self, Throughput};
use crate::count::{Counter, Framing, STAMP_LEN, write_stamp};
use crate::peers::mqtt::{self, Packet};
use crate::peers::{
    self, DURABLE_PREFIX, Feature, Launch, PEERS, Peer, Protocol, RequestReply, peer,
};
use crate::server;

fn protocol(key: &str) -> &'static dyn Protocol {
    peer(key).protocol
}

/// Returns the keys of all servers that deliver to subscribers.
fn pub_sub_peers() -> impl Iterator<Item = &'static str> {
    let is_pub_sub = |p: &&Peer| {
        [Feature::PubSub, Feature::Http]
            .iter()
            .any(|f| p.features.contains(f))
    };
    PEERS.iter().filter(is_pub_sub).map(|p| p.key)
}

/// Encodes a message from publisher `p000` on channel `c000001`, as the server `key` would.
fn delivery(key: &str, seq: u64, payload: &[u8]) -> Vec<u8> {
    let text = String::from_utf8(payload.to_vec()).unwrap();
    let length = payload.len();
    let object = format!(
        r#"{{"event":"message","channel":"c000001","from":"p000","seq":{seq},"origin":"a-1","at":"now","data":"{text}"}}"#
    );
    let ntfy =
        format!(r#"{{"id":"1","time":1,"event":"message","topic":"c000001","message":"{text}"}}"#);
    match key {
        "hubbub-sse"
        | "hubbub-sse-no-history"
        | "ntfy"
        | "ntfy-sqlite"
        | "ntfy-wal"
        | "ntfy-batched" => format!("id: 1\ndata: {ntfy}\n\n").into_bytes(),
        "nchan-sse" => format!("id: 1798108610:0\ndata: {text}\n\n").into_bytes(),
        "hubbub-ws" | "hubbub-native-ws" | "ntfy-ws" => frame(&ntfy),
        "nchan-ws" => frame(&text),
        "hubbub-json" => format!("{object}\n").into_bytes(),
        "hubbub-frame" => [&(object.len() as u32).to_be_bytes()[..], object.as_bytes()].concat(),
        "nats" | "nats-ws" | "hubbub-nats" | "hubbub-nats-no-history" => {
            format!("MSG c000001 7 {length}\r\n{text}\r\n").into_bytes()
        }
        "redis" => {
            format!("*3\r\n$7\r\nmessage\r\n$7\r\nc000001\r\n${length}\r\n{text}\r\n").into_bytes()
        }
        "mosquitto" | "hubbub-mqtt" | "hubbub-mqtt-no-history" => {
            let mut out = Vec::new();
            protocol(key).publish("c000001", payload, &mut out);
            out
        }
        _ => format!("[c000001] p000: {text}\n").into_bytes(),
    }
}

/// Encodes a WebSocket frame as a server would.
fn frame(text: &str) -> Vec<u8> {
    let head = match text.len() {
        length @ ..126 => vec![0x81, length as u8],
        length @ ..65_536 => [&[0x81, 126], &(length as u16).to_be_bytes()[..]].concat(),
        length => [&[0x81, 127], &(length as u64).to_be_bytes()[..]].concat(),
    };
    [&head, text.as_bytes()].concat()
}

fn payload(seq: u64, filler: &[u8]) -> Vec<u8> {
    let mut stamp = [0; STAMP_LEN];
    write_stamp(&mut stamp, 0, seq);
    [&stamp[..], filler].concat()
}

fn feed(counter: &mut Counter, key: &str, bytes: &[u8], filler: &[u8]) -> Result<u64, String> {
    let protocol = protocol(key);
    let result = counter.feed(
        bytes,
        |input| protocol.packet_len(input),
        |input| protocol.payload(input),
        filler,
    );
    result.map_err(|error| format!("{error:#}"))
}

#[test]
fn delivery_is_one_packet_containing_payload() {
    for key in pub_sub_peers() {
        for size in [STAMP_LEN, 100, 4096, 65_536] {
            let sent = payload(9, &vec![b'x'; size - STAMP_LEN]);
            let packet = delivery(key, 9, &sent);
            assert_eq!(
                protocol(key).packet_len(&packet),
                Some(packet.len()),
                "{key} {size}"
            );
            assert_eq!(
                protocol(key).packet_len(&packet[..packet.len() - 1]),
                None,
                "{key} {size}"
            );
            assert_eq!(
                protocol(key).payload(&packet),
                Some(&sent[..]),
                "{key} {size}"
            );
            if let Framing::Fixed(length) = protocol(key).framing("c000001", size) {
                assert_eq!(length, packet.len(), "{key} {size}");
            }
        }
    }
}

#[test]
fn barrier_responses_are_recognized_and_are_not_messages() {
    let frame = br#"{"re":"barrier","ok":{"pong":true}}"#;
    let cases: [(&str, &[u8]); 14] = [
        ("ntfy-ws", b"\x81\x10{\"event\":\"open\"}"),
        (
            "hubbub-sse",
            b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream; charset=utf-8\r\n\r\n",
        ),
        (
            "hubbub-sse",
            b"HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\n{}\r\n",
        ),
        (
            "nchan-ws",
            b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n",
        ),
        (
            "hubbub-native-ws",
            b"\x81\x23{\"re\":\"barrier\",\"ok\":{\"pong\":true}}",
        ),
        ("nats-ws", b"PONG\r\n"),
        ("hubbub-text", b"ok pong\n"),
        (
            "hubbub-json",
            b"{\"re\":\"barrier\",\"ok\":{\"pong\":true}}\n",
        ),
        (
            "hubbub-frame",
            &[&[0, 0, 0, frame.len() as u8], &frame[..]].concat(),
        ),
        ("nats", b"PONG\r\n"),
        ("redis", b"$7\r\nbarrier\r\n"),
        ("redis", b"*2\r\n$4\r\npong\r\n$7\r\nbarrier\r\n"),
        ("mosquitto", &[0xd0, 0]),
        ("kernel", peers::KERNEL_BARRIER),
    ];
    for (key, packet) in cases {
        assert_eq!(
            protocol(key).packet_len(packet),
            Some(packet.len()),
            "{key}"
        );
        assert!(
            protocol(key).is_barrier(packet) && protocol(key).payload(packet).is_none(),
            "{key}"
        );
    }
    assert_eq!(protocol("redis").packet_len(b":1\r\n:2\r\n"), Some(4));
    assert_eq!(
        protocol("redis").payload(b"*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n"),
        None
    );
    assert_eq!(
        protocol("hubbub-text").payload(b"* welcome: to the hub\n"),
        None
    );
    let published = b"HTTP/1.1 201 Created\r\nContent-Length: 2\r\n\r\nokHTTP/1.1";
    assert_eq!(
        protocol("nchan-sse").packet_len(published),
        Some(published.len() - 8)
    );
    assert!(
        !protocol("nchan-sse").is_barrier(published)
            && protocol("nchan-sse").payload(published).is_none()
    );
    assert_eq!(protocol("nats-ws").packet_len(b"\x82\x06PONG\r\n"), Some(2));
}

#[test]
fn response_echoes_request_payload() {
    fn request_reply(key: &str) -> &'static dyn RequestReply {
        protocol(key).request_reply().unwrap()
    }
    let cases: [(&str, &str, &str, &str); 3] = [
        (
            "hubbub-text",
            "request 42 bench p001: abc\n",
            "respond 42 abc\n",
            "ok bench: abc\n",
        ),
        (
            "hubbub-json",
            "{\"event\":\"request\",\"request_id\":\"42\",\"service\":\"bench\",\"from\":\"p001\",\"data\":\"abc\"}\n",
            "{\"op\":\"respond\",\"request_id\":\"42\",\"data\":\"abc\"}\n",
            "{\"re\":7,\"ok\":{\"data\":\"abc\"}}\n",
        ),
        (
            "nats",
            "MSG bench 0 _INBOX.bench.42 3\r\nabc\r\n",
            "PUB _INBOX.bench.42 3\r\nabc\r\n",
            "MSG _INBOX.bench.42 0 3\r\nabc\r\n",
        ),
    ];
    for (key, request, expected, response) in cases {
        let mut out = Vec::new();
        assert!(
            request_reply(key).respond(request.as_bytes(), &mut out),
            "{key}"
        );
        assert_eq!(String::from_utf8(out).unwrap(), expected);
        assert_eq!(
            request_reply(key).response_payload(response.as_bytes()),
            Some(&b"abc"[..]),
            "{key}"
        );
    }
    assert!(
        protocol("redis").request_reply().is_none()
            && protocol("mosquitto").request_reply().is_none()
    );
}

#[test]
fn only_acknowledgments_count_as_stored() {
    let cases: [(&str, &str, &[&str]); 4] = [
        (
            "hubbub-sse",
            "HTTP/1.1 200 OK\r\n\r\n",
            &["HTTP/1.1 503 Service Unavailable\r\n\r\n"],
        ),
        (
            "hubbub-json",
            "{\"re\":1,\"ok\":{\"origin\":\"alpha-b67c13\",\"seq\":1,\"id\":\"Ve5QRQ800H39\",\"subscribers\":0}}\n",
            &["{\"re\":1,\"error\":{\"code\":\"storage\",\"message\":\"the disk is full\"}}\n"],
        ),
        (
            "jetstream",
            "MSG _INBOX.bench.7 0 28\r\n{\"stream\":\"bench\", \"seq\":1}\r\n",
            &[
                "PING\r\n",
                "MSG _INBOX.bench.7 0 25\r\n{\"error\":{\"code\":503},\"a\"}\r\n",
            ],
        ),
        (
            "redis-always",
            "$15\r\n1797532800000-0\r\n",
            &["-MISCONF Errors writing to the AOF file\r\n", ":1\r\n"],
        ),
    ];
    for (key, ack, non_acks) in cases {
        let durable_publish = protocol(key).durable_publish().unwrap();
        assert!(durable_publish.is_stored(ack.as_bytes()), "{key}");
        assert!(
            non_acks
                .iter()
                .all(|packet| !durable_publish.is_stored(packet.as_bytes())),
            "{key}"
        );
        let mut out = Vec::new();
        durable_publish.store(7, &format!("{DURABLE_PREFIX}001"), b"abc", &mut out);
        assert!(
            String::from_utf8(out).unwrap().contains("stored.001"),
            "{key}"
        );
    }
    assert!(protocol("kernel").durable_publish().is_none());
}

#[test]
fn qos_exchanges_echo_the_packet_id() {
    let exchanges = [
        (1, vec![Packet::PubAck(300)]),
        (
            2,
            vec![
                Packet::PubRec(300),
                Packet::PubRel(300),
                Packet::PubComp(300),
            ],
        ),
    ];
    for (qos, steps) in exchanges {
        let mut bytes = Vec::new();
        mqtt::publish(qos, 300, "live/001", b"abc", &mut bytes);
        let publish = Packet::Publish {
            qos,
            id: 300,
            payload: b"abc",
        };

        for expected in [publish].into_iter().chain(steps) {
            let received = std::mem::take(&mut bytes);
            assert_eq!(mqtt::parse(&received).unwrap(), expected);
            expected.respond(&mut bytes);
        }
        assert_eq!(bytes, [0; 0], "QoS {qos} does not end");
    }
}

#[test]
fn versions_are_compared_as_numbers() {
    let releases = [
        "nats-server: v2.9.10",
        "Redis server v=7.0.15 sha=0",
        "1798441782: mosquitto version 2.1.2 terminating",
        "unknown",
    ]
    .map(|output| server::parse_version(server::version_number(output)));
    assert_eq!(releases, [[2, 9], [7, 0], [2, 1], [0, 0]]);
    assert!(releases[0] < [2, 10]);
}

#[test]
fn every_scenario_has_a_unique_key_and_compares_the_hub_with_a_peer() {
    let scenarios = scenarios::all(10_000);
    let mut keys = std::collections::HashSet::new();
    for scenario in &scenarios {
        assert!(scenario.rows().into_iter().all(|row| keys.insert(row.key)));
        let peers = scenario.suite.peers.iter().map(|key| peer(key));
        let (hubs, others): (Vec<&Peer>, Vec<&Peer>) = peers
            .filter(|peer| scenario.supports(peer))
            .partition(|peer| peer.is_hub());
        let mut others: Vec<_> = others.iter().map(|peer| peer.key).collect();
        if let Some(target) = &scenario.target {
            others.extend(hubs.iter().map(|hub| hub.as_baseline().key));
            assert!(others.contains(&target.peer.as_str()), "{}", scenario.key);
        }
        assert!(!hubs.is_empty() && !others.is_empty(), "{}", scenario.key);
    }
}

#[test]
fn configurations_without_history_differ_in_one_option() {
    let arguments = |key: &str| {
        let launch = Launch {
            dir: "dir".as_ref(),
            port: 1,
            certificate: None,
            pair: None,
        };
        let mut command = std::process::Command::new("hubbubd");
        (peer(key).configure)(&mut command, &launch).unwrap();
        Vec::from_iter(command.get_args().map(ToOwned::to_owned))
    };
    for key in ["hubbub-nats", "hubbub-mqtt", "hubbub-sse"] {
        let mut expected = arguments(key);
        expected.insert(0, "--history-messages=0".into());
        assert_eq!(arguments(&format!("{key}-no-history")), expected);
    }
}

#[test]
fn client_count_follows_the_file_limit() {
    let counts = [1024, 20_000, 524_288, u64::MAX].map(scenarios::max_clients);
    assert_eq!(counts, [1_000, 19_000, 100_000, 100_000]);
}

#[test]
fn counts_are_independent_of_read_boundaries() {
    for key in pub_sub_peers() {
        for size in [0, 5, 300] {
            let filler = vec![b'x'; size];
            let bytes: Vec<u8> = (0..40)
                .flat_map(|n| delivery(key, n, &payload(n, &filler)))
                .collect();
            let framing = protocol(key).framing("c000001", STAMP_LEN + size);
            for step in [1, 2, 3, 7, 19, 20, 21, 64, 1000, bytes.len()] {
                let mut counter = Counter::new(framing, 1);
                let completed: u64 = bytes
                    .chunks(step)
                    .map(|chunk| feed(&mut counter, key, chunk, &filler).unwrap())
                    .sum();
                assert_eq!((counter.count, completed), (40, 40), "{key} {size} {step}");
                assert!(
                    counter.samples > 0,
                    "{key} {size} {step}: {} samples",
                    counter.samples
                );
            }
        }
    }
}

#[test]
fn corruption_and_reordering_are_detected() {
    for key in pub_sub_peers() {
        let feed_second = |second: &[u8]| {
            let mut counter = Counter::new(protocol(key).framing("c000001", STAMP_LEN + 4), 1);
            feed(
                &mut counter,
                key,
                &delivery(key, 7, &payload(7, b"xxxx")),
                b"xxxx",
            )
            .unwrap();
            feed(&mut counter, key, &delivery(key, 8, second), b"xxxx")
        };
        assert_eq!(feed_second(&payload(8, b"xxxx")), Ok(1), "{key}");
        assert!(
            feed_second(&payload(7, b"xxxx"))
                .unwrap_err()
                .contains("out of order"),
            "{key}"
        );
        assert!(
            feed_second(&payload(9, b"xxxy"))
                .unwrap_err()
                .contains("payload mismatch"),
            "{key}"
        );
        assert!(
            feed_second(b"001 000000000009xxxx")
                .unwrap_err()
                .contains("payload mismatch"),
            "{key}"
        );
    }
}

#[test]
fn only_packet_framing_skips_control_traffic() {
    let mut bytes = delivery("nats", 0, &payload(0, b""));
    bytes.extend_from_slice(b"PING\r\n");
    bytes.extend_from_slice(&delivery("nats", 1, &payload(1, b"")));
    let mut counter = Counter::new(Framing::Packets, 1);
    assert_eq!(feed(&mut counter, "nats", &bytes, b""), Ok(2));
    let mut counter = Counter::new(protocol("hubbub-text").framing("c000001", STAMP_LEN), 1);
    assert!(
        feed(&mut counter, "hubbub-text", &[b'*'; 200], b"")
            .unwrap_err()
            .contains("not a message")
    );
}

#[test]
fn publish_order_covers_each_channel_once_grouped_by_subscriber() {
    for (channels, subscribers) in [(10, 10), (1_000, 10), (100, 100), (100_000, 100)] {
        let config = Throughput {
            publishers: 1,
            channels,
            subscribers,
            payload: 128,
            wildcards: 0,
            is_binary: false,
        };
        let targets: Vec<_> = (0..channels).map(|k| config.target(k)).collect();
        let mut seen: Vec<_> = targets.iter().map(|t| t.0).collect();
        seen.sort_unstable();
        assert_eq!(seen, (0..channels).collect::<Vec<_>>());
        assert!(targets.iter().all(|(channel, subscriber)| channel
            / config.channels_per_subscriber()
            == *subscriber));
        assert!(
            targets
                .chunks(10)
                .all(|group| group.iter().all(|t| t.1 / 10 == group[0].1 / 10))
        );
    }
}
