//! Slow consumers: their queues are bounded, they are disconnected with a reason, and other clients
//! are unaffected.

use crate::hostile::{MEMORY_SLACK, raise_descriptor_limit, run_attack};
use hubbub_tests::{Encoding, Hub, Socket, hub, wait};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Returns a client that has subscribed to `pattern` and has a small receive buffer.
fn stalled_subscriber(hub: &Hub, pattern: &str) -> Socket {
    let mut socket = hub.socket();
    socket.shrink_receive_buffer();
    socket.send(json!({"op": "subscribe", "channels": [pattern], "id": 1}).to_string() + "\n");
    assert!(socket.expect_line().contains("\"ok\""));
    socket
}

#[test]
fn stalled_reader_is_disconnected_at_queue_limit() {
    let hub = hub::builder().args(["--max-queue", "1MiB"]).start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let mut slow = stalled_subscriber(hub, "flood");
        let mut healthy = hub.client(Encoding::Json);
        healthy.call("subscribe flood").ok();
        let mut writer = hub.client(Encoding::Json);
        let payload = "x".repeat(4000);
        let mut sent = 0;
        let deadline = Instant::now() + Duration::from_secs(30);
        while hub.stat("slow_consumers") == 0 {
            assert!(
                Instant::now() < deadline,
                "still connected after {sent} messages of 4 kB"
            );
            for _ in 0..50 {
                writer.call(&format!("publish flood {payload}")).ok();
                sent += 1;
                assert_eq!(
                    healthy.event().get("seq"),
                    sent,
                    "the healthy subscriber lost a message"
                );
            }
        }
        assert!(
            sent * 4000 > 1 << 20,
            "disconnected after {sent} messages, below the queue limit"
        );

        let closed = healthy.call("clients closed");
        let rows = closed.json()["clients"].as_array().unwrap().clone();
        let is_slow_consumer = |row: &Value| {
            row["reason"]
                .as_str()
                .is_some_and(|r| r.contains("slow-consumer"))
        };
        assert_eq!(
            rows.iter().filter(|row| is_slow_consumer(row)).count(),
            1,
            "{rows:?}"
        );

        // When it resumes reading, the client receives a gapless sequence followed by the close
        // reason.
        let lines = slow.read_lines_to_end();
        let last: Value = serde_json::from_str(lines.last().unwrap()).unwrap();
        assert_eq!(
            (&last["event"], &last["code"]),
            (&json!("closing"), &json!("slow-consumer")),
            "{last}"
        );
        for (n, line) in lines[..lines.len() - 1].iter().enumerate() {
            let message: Value = serde_json::from_str(line).unwrap();
            assert_eq!(message["seq"], n as u64 + 1);
        }
    });
}

#[test]
fn stalled_reader_is_disconnected_after_stall_timeout() {
    let hub = hub::builder().args(["--stall-timeout", "1s"]).start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let slow = stalled_subscriber(hub, "flood");
        let mut writer = hub.client(Encoding::Json);
        let payload = "x".repeat(50_000);
        // More than the kernel buffers hold, but less than the queue limit.
        for _ in 0..120 {
            writer.call(&format!("publish flood {payload}")).ok();
        }
        wait::until("the slow consumer to be disconnected", || {
            (hub.stat("slow_consumers") == 1).then_some(())
        });
        let closed = writer.call("clients closed").json().to_string();
        assert!(
            closed.contains(" 1 s"),
            "the reason names the configured timeout: {closed}"
        );
        drop(slow);
    });
}

#[test]
fn slow_reader_making_progress_stays_connected() {
    let hub = hub::builder().args(["--stall-timeout", "2s"]).start();
    let mut slow = stalled_subscriber(&hub, "flood");
    let mut writer = hub.client(Encoding::Json);
    let payload = "x".repeat(20_000);
    for _ in 0..150 {
        writer.call(&format!("publish flood {payload}")).ok();
    }
    // Read 3 MB in about 5 s. The total exceeds the stall timeout, but no single pause does.
    for n in 1..=150 {
        let message: Value = serde_json::from_str(&slow.expect_line()).unwrap();
        assert_eq!(message["seq"], n);
        std::thread::sleep(Duration::from_millis(35));
    }
    assert_eq!(hub.stat("slow_consumers"), 0);
}

#[test]
#[ignore = "slow system test"]
fn queue_limit_bounds_memory_of_many_stalled_readers() {
    wait::allow_long_operations();
    raise_descriptor_limit();
    const READERS: u64 = 1000;
    const QUEUE_LIMIT: u64 = 64 << 10;
    let hub = hub::builder()
        .args(["--max-queue", "64KiB", "--max-clients", "2000"])
        .start();
    let max_growth = READERS * QUEUE_LIMIT + READERS * QUEUE_LIMIT / 10 + MEMORY_SLACK;
    run_attack(&hub, max_growth, |hub| {
        let readers: Vec<Socket> = (0..READERS)
            .map(|_| stalled_subscriber(hub, "flood"))
            .collect();
        let mut writer = hub.client(Encoding::Json);
        let payload = "x".repeat(2000);
        let deadline = Instant::now() + wait::current_timeout();
        let mut sent = 0;
        while hub.stat("slow_consumers") < READERS {
            assert!(
                Instant::now() < deadline,
                "{} disconnected after {sent} messages",
                hub.stat("slow_consumers")
            );
            for _ in 0..10 {
                writer.call(&format!("publish flood {payload}")).ok();
                sent += 1;
            }
        }
        drop(readers);
    });
}

#[test]
fn pipelined_large_replies_do_not_delay_others() {
    raise_descriptor_limit();
    // The server stops executing commands while their replies go unread. The queue limit is
    // therefore never reached, and the stall timeout disconnects the client.
    let hub = hub::builder().args(["--stall-timeout", "2s"]).start();
    let _clients: Vec<_> = (0..900)
        .map(|n| hub.named(Encoding::Json, &format!("listener-{n}")))
        .collect();
    // The 72 KB of commands below produce about 350 MB of replies.
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let mut greedy = hub.socket();
        greedy.send("clients all\n".repeat(6_000));
        wait::until("the greedy client to be disconnected", || {
            (hub.stat("slow_consumers") == 1).then_some(())
        });
    });
}

#[test]
#[ignore = "slow system test"]
fn client_ignoring_replies_is_disconnected() {
    let hub = hub::builder()
        .args(["--max-queue", "1MiB", "--stall-timeout", "2s"])
        .start();
    let mut others = Vec::new();
    for n in 0..100 {
        others.push(hub.named(Encoding::Json, &format!("listener-{n}")));
    }
    run_attack(&hub, MEMORY_SLACK, |hub| {
        for command in ["clients all", "help all", "history big", "echo"] {
            let before = hub.stat("slow_consumers");
            let payload = "x".repeat(60_000);
            hub.client(Encoding::Text)
                .call(&format!("publish big {}", &payload[..2000]))
                .ok();
            let line = match command {
                "echo" => format!("request echo {payload}\n"),
                _ => format!("{command}\n"),
            };
            let mut socket = hub.socket();
            socket.shrink_receive_buffer();
            socket
                .stream()
                .set_write_timeout(Some(Duration::from_millis(300)))
                .unwrap();
            let batch = line.repeat(1 + 20_000 / line.len());
            let deadline = Instant::now() + Duration::from_secs(25);
            // Either the queue overflows, or the hub stops reading from this client and the stall
            // timeout expires. Both count as a slow consumer.
            while hub.stat("slow_consumers") == before {
                assert!(Instant::now() < deadline, "{command}: never disconnected");
                let _ = socket.try_send(&batch);
            }
        }
    });
}
