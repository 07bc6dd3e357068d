//! Worst-case MQTT workloads.

use super::{BULK_LATENCY_LIMIT, LATENCY_LIMIT, Measure, Workload, drain};
use crate::client::brokers::{Connect, packet, text};
use crate::load::scaled;
use crate::{Hub, noise};

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "700 kB of binary data to 200 subscribers, half at QoS 0 and half at QoS 1",
        limit: BULK_LATENCY_LIMIT,
        run: bulk,
    },
    Workload {
        name: "20,000 small publishes to 100 subscribers",
        limit: LATENCY_LIMIT,
        run: burst,
    },
    Workload {
        name: "subscribing to 500 wildcard filters while 5,000 messages are retained",
        limit: LATENCY_LIMIT,
        run: retained,
    },
    Workload {
        name: "packets with 100,000 filters or user properties",
        limit: LATENCY_LIMIT,
        run: repeated_fields,
    },
];

fn add_subscribers(hub: &Hub, count: u8, qos: impl Fn(u8) -> u8) {
    let subscriber = |n| {
        let mut client = Connect::default().connect(hub);
        assert_eq!(client.subscribe("wide", qos(n)), qos(n));
        client.socket
    };
    drain((0..count).map(subscriber).collect());
}

fn subscribe_packet(filters: impl Iterator<Item = String>) -> Vec<u8> {
    let filters: Vec<u8> = filters
        .flat_map(|filter| [text(&filter), vec![0]].concat())
        .collect();
    packet(0x82, &[&[0, 1, 0], &filters])
}

fn bulk(hub: &Hub, measure: Measure<'_>) {
    add_subscribers(hub, 200, |n| n % 2);
    let mut publisher = Connect::default().connect(hub);
    let publish = packet(0x32, &[&text("wide"), &[0, 1, 0], &noise(1, 700_000)]);
    measure(&mut || {
        for _ in 0..3 {
            publisher.socket.send(&publish);
            assert_eq!(publisher.expect(0x40).get(2).unwrap_or(&0), &0);
        }
    });
}

fn burst(hub: &Hub, measure: Measure<'_>) {
    add_subscribers(hub, 100, |_| 0);
    let mut publisher = Connect::default().connect(hub);
    let publishes = packet(0x30, &[&text("wide"), b"\0x"]).repeat(scaled(20_000));
    measure(&mut || {
        publisher.socket.send(&publishes);
        publisher.assert_no_packets();
    });
}

fn retained(hub: &Hub, measure: Measure<'_>) {
    let mut client = Connect::default().connect(hub);
    for n in 0..5_000 {
        client
            .socket
            .send(packet(0x31, &[&text(&format!("home/{n}/state")), b"\0on"]));
    }
    assert!(client.publish("home/last/state", "on", true) < 0x80);
    let subscribe = subscribe_packet((0..500).map(|n| format!("+/+/absent{n}")));
    measure(&mut || {
        client.socket.send(&subscribe);
        client.expect(0x90);
        client.assert_no_packets();
    });
}

fn repeated_fields(hub: &Hub, measure: Measure<'_>) {
    let names = || (0..100_000).map(|n| format!("{n:x}"));
    let filters: Vec<u8> = names().flat_map(|name| text(&name)).collect();
    let properties: Vec<u8> = names()
        .flat_map(|name| [vec![0x26], text(&name), text("")].concat())
        .collect();
    let packets = [
        subscribe_packet(names()),
        packet(0xa2, &[&[0, 1, 0], &filters]),
        // The property length is encoded like a packet's length, so build a packet and drop its
        // first byte.
        packet(
            0x32,
            &[&text("ops"), &[0, 1], &packet(0, &[&properties])[1..]],
        ),
    ];
    measure(&mut || {
        for packet in &packets {
            let mut client = Connect::default().connect(hub);
            client.socket.send(packet);
            // Wait for an acknowledgment or a DISCONNECT.
            client.socket.bytes(1);
        }
    });
}
