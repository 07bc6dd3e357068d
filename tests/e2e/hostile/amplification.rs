//! Amplification attacks: huge numbers of subscriptions, channels and requests, and wide fan-out.
//! Also covers look-alike names and token guessing.

use crate::hostile::{MEMORY_SLACK, raise_descriptor_limit, run_attack};
use hubbub_tests::{Client, Encoding, Hub, hub, wait};
use serde_json::json;
use std::time::Duration;

#[test]
#[ignore = "slow system test"]
fn many_wildcard_subscriptions_do_not_slow_publishing() {
    let hub = Hub::with(["--max-subscriptions", "1000"]);
    // Allow 1 KiB for each of the 100,000 patterns: 100 clients subscribe to 1,000 each.
    run_attack(&hub, MEMORY_SLACK + (100_000 << 10), |hub| {
        let mut clients: Vec<Client> = Vec::new();
        for c in 0..100 {
            let mut client = hub.client(Encoding::Json);
            let patterns: Vec<String> = (0..1000).map(|n| format!("*.c{c}.*.n{n}.>")).collect();
            client
                .call_json(json!({"op": "subscribe", "channels": patterns}))
                .ok();
            assert_eq!(client.call("subscribe one.more").code(), "too-many");
            clients.push(client);
        }

        let mut writer = hub.client(Encoding::Json);
        let before = hub.process().cpu_time();
        for n in 0..200 {
            assert_eq!(
                writer.call(&format!("publish a.c7.b.n{n}.x hi")).json()["subscribers"],
                1
            );
        }
        let per_publish = (hub.process().cpu_time() - before) / 200;
        assert!(
            per_publish < Duration::from_millis(50),
            "a publish took {per_publish:?} of CPU time"
        );
        assert_eq!(clients[7].drain_events().len(), 200);

        for mut client in clients {
            client.call("close").ok();
        }
        wait::until("the patterns to be removed", || {
            (hub.stat("patterns") == 0).then_some(())
        });
    });
}

#[test]
fn overlapping_patterns_deliver_one_copy() {
    let hub = Hub::start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        // Use 1,000 of the 1,024 patterns that match a channel name with ten segments.
        let channel = ["a"; 10].join(".");
        let patterns: Vec<String> = (0..1000)
            .map(|bits: u32| {
                (0..10)
                    .map(|segment| if bits >> segment & 1 == 1 { "*" } else { "a" })
                    .collect::<Vec<_>>()
                    .join(".")
            })
            .collect();
        let mut readers: Vec<Client> = (0..10).map(|_| hub.client(Encoding::Json)).collect();
        for reader in &mut readers {
            reader
                .call_json(json!({"op": "subscribe", "channels": patterns}))
                .ok();
        }
        let mut writer = hub.client(Encoding::Json);
        for _ in 0..20 {
            assert_eq!(
                writer.call(&format!("publish {channel} hi")).json()["subscribers"],
                10
            );
        }
        for reader in &mut readers {
            assert_eq!(reader.drain_events().len(), 20);
        }
    });
}

#[test]
#[ignore = "slow system test"]
fn channel_flood_evicts_only_idle_channels() {
    wait::allow_long_operations();
    let hub = hub::builder().args(["--max-channels", "1000"]).start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let mut owner = hub.client(Encoding::Json);
        owner.call("create kept.by.name with a topic").ok();
        owner.call("subscribe kept.by.reader").ok();
        let mut flood = hub.client(Encoding::Json);
        for n in 0..20_000 {
            flood.send(&format!("publish flood.{n} x"));
        }
        for _ in 0..20_000 {
            flood.reply("publish").ok();
        }
        assert!(hub.stat("channels") <= 1000);
        assert!(
            owner
                .call("topic kept.by.name")
                .ok()
                .contains("with a topic")
        );
        owner.call("publish kept.by.reader hi").ok();
        assert_eq!(owner.event().get("seq"), 1);

        // Explicitly created channels cannot be evicted, so creating more fails at the limit.
        let rejected = (0..2_000)
            .map(|n| flood.call(&format!("create held.{n}")))
            .find(|r| r.lines().last().unwrap().starts_with("error"));
        assert_eq!(rejected.unwrap().code(), "too-many");
        assert!(hub.stat("channels") <= 1000);
    });
}

#[test]
fn request_flood_is_rejected_at_limit() {
    let hub = hub::builder().args(["--max-queue", "1MiB"]).start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        let mut provider = hub.client(Encoding::Json);
        provider.call("serve unresponsive").ok();
        let mut caller = hub.client(Encoding::Json);
        let payload = "x".repeat(1000);
        for _ in 0..3_000 {
            caller.send_json(json!({
                "op": "request",
                "service": "unresponsive",
                "data": payload,
                "timeout_ms": 600_000,
            }));
        }
        let rejected = std::iter::repeat_with(|| caller.reply("request")).take(1_900);
        for reply in rejected {
            let code = reply.code();
            assert_eq!(code, "too-many");
        }
        let open = hub.stat("requests_open");
        assert!(
            (100..=1_100).contains(&open),
            "{open} requests of 1 kB each are pending, but the limit is 1 MiB in total"
        );
        // Other clients have their own quota.
        hub.client(Encoding::Json).call("request echo hi").ok();
        drop(provider);
        for _ in 1_900..3_000 {
            let code = caller.reply("request").code();
            assert!(["too-many", "no-responders"].contains(&code), "{code}");
        }
        assert_eq!(hub.stat("requests_open"), 0);
    });
}

#[test]
#[ignore = "slow system test"]
fn wide_fan_out_shares_message_memory() {
    raise_descriptor_limit();
    let hub = hub::builder().args(["--max-clients", "2000"]).start();
    run_attack(&hub, MEMORY_SLACK + (64 << 20), |hub| {
        let subscribe = |_| {
            let mut reader = hub.client(Encoding::Frame);
            reader.call("subscribe wide").ok();
            reader
        };
        let mut readers: Vec<Client> = (0..1000).map(subscribe).collect();
        let mut writer = hub.client(Encoding::Json);
        let payload = "x".repeat(50_000);
        for n in 1..=4 {
            assert_eq!(
                writer.call(&format!("publish wide {payload}")).json()["subscribers"],
                1000
            );
            for reader in &mut readers {
                assert_eq!(reader.event().get("seq"), n);
            }
        }
    });
}

#[test]
fn look_alike_names_are_rejected() {
    let hub = hub::builder().allow_remote_clients().start();
    let _bob = hub.remote_client(Encoding::Json, "bob");
    let mut other = hub.client(Encoding::Json);
    for (name, code) in [
        ("BOB", "name-taken"),
        ("bоb", "bad-name"), // a Cyrillic о
        ("ｂｏｂ", "bad-name"),
        ("bob\u{200d}", "bad-name"),
        ("bob ", "bad-name"),
        ("\u{202e}bob", "bad-name"),
        ("b\u{6f}\u{308}b", "bad-name"),
    ] {
        assert_eq!(
            other.call_json(json!({"op": "name", "name": name})).code(),
            code,
            "{name:?}"
        );
    }
}

#[test]
fn client_guessing_operator_token_is_disconnected() {
    let hub = Hub::start();
    run_attack(&hub, MEMORY_SLACK, |hub| {
        for _ in 0..30 {
            let mut guesser = hub.client(Encoding::Text);
            for n in 0..10 {
                assert_eq!(
                    guesser.call(&format!("operator {n:064x}")).code(),
                    "not-allowed"
                );
            }
            guesser.expect_close("not-allowed");
        }
    });
}
