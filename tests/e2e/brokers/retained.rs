//! A new subscription receives the retained message and then live messages, without a gap or a
//! duplicate.
//!
//! To provoke a race, one test delays live messages with a database commit, and the other routes
//! them through a second server.

use crate::brokers::wire::{DISCONNECT, MIN_ERROR_CODE, QOS_1, RETAIN};
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::{Cluster, Hub};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A `DISCONNECT` packet that ends the session by setting the Session Expiry Interval (0x11) to
/// zero.
const END_SESSION: [u8; 9] = [DISCONNECT, 7, 0, 5, 0x11, 0, 0, 0, 0];

/// Increments a retained counter on `writer_hub` while clients subscribe to it on `reader_hub`, and
/// asserts that each subscriber receives consecutive values.
fn assert_consecutive_values(writer_hub: &Hub, reader_hub: &Hub, expiry_s: u8) {
    let mut writer = Connect::default().connect(writer_hub);
    let is_done = Arc::new(AtomicBool::new(false));
    writer.publish("counter", "0", RETAIN);
    let is_stopped = is_done.clone();
    let publisher = std::thread::spawn(move || {
        for first in (1_u32..)
            .step_by(4)
            .take_while(|_| !is_stopped.load(Ordering::Relaxed))
        {
            for n in first..first + 4 {
                writer.start_publish("counter", &n.to_string(), RETAIN);
            }
            for _ in 0..4 {
                assert!(writer.puback() < MIN_ERROR_CODE);
            }
        }
    });

    for round in 0..10 {
        let mut app = Connect {
            id: &format!("app{round}"),
            expiry_s,
            ..Connect::default()
        }
        .connect(reader_hub);
        app.subscribe("counter", QOS_1);
        let values = [(); 6].map(|()| {
            app.receive_and_ack()["counter ".len()..]
                .parse::<u32>()
                .unwrap()
        });
        assert!(
            values.windows(2).all(|pair| pair[0] + 1 == pair[1]),
            "{values:?}"
        );
        app.socket.send(END_SESSION);
        app.socket.read_to_end();
    }
    is_done.store(true, Ordering::Relaxed);
    publisher.join().unwrap();
}

#[test]
fn durable_message_is_delivered_either_retained_or_live() {
    let hub = Hub::with(["--keep", "counter=1d"]);
    for expiry_s in [0, 255] {
        assert_consecutive_values(&hub, &hub, expiry_s);
    }
}

#[test]
fn remote_message_is_delivered_either_retained_or_live() {
    let cluster = Cluster::joined(2);
    for expiry_s in [0, 255] {
        assert_consecutive_values(cluster.hub(0), cluster.hub(1), expiry_s);
    }
}

#[test]
fn multi_level_wildcard_receives_retained_message_of_parent() {
    let hub = Hub::start();
    let mut sensor = Connect::default().connect(&hub);
    // `%` and `%25` are escaped differently as a whole topic than as one of several levels.
    let topics = ["a", "%", "%25"];
    for topic in topics {
        sensor.publish(topic, "x", RETAIN);
    }
    for topic in topics {
        let mut app = Connect::default().connect(&hub);
        app.subscribe(&format!("{topic}/#"), 0);
        assert_eq!(app.receive_and_ack(), format!("{topic} x"));
        app.assert_no_packets();
    }
}
