//! Malicious and misbehaving clients.
//!
//! Each test checks that an attack is rejected with a specific error and that the hub's memory
//! stays bounded. Meanwhile, a well-behaved client (the canary) must see no loss or long delay.

mod amplification;
mod brokers;
mod churn;
mod connections;
mod cpu;
mod descriptors;
mod legacy;
mod logins;
mod malformed;
mod memory;
mod pauses;
mod slow_consumers;
mod stalls;
mod strangers;

use hubbub_tests::process::raise_descriptor_limit;
use hubbub_tests::{Canary, Hub, wait};

/// The memory growth allowed during any attack, in bytes. It covers buffers, tables and allocator
/// overhead. For comparison, an idle debug build occupies 10 to 20 MiB.
const MEMORY_SLACK: u64 = 32 << 20;

/// Runs `attack`, then asserts that the canary was unaffected, that peak memory grew by at most
/// `max_growth` bytes, and that the hub still serves new clients.
fn run_attack<T>(hub: &Hub, max_growth: u64, attack: impl FnOnce(&Hub) -> T) -> T {
    let canary = Canary::start(hub);
    let before = hub.process().rss();
    let result = attack(hub);
    let growth = hub.process().peak_rss().saturating_sub(before);
    let report = canary.assert_healthy();
    assert!(
        growth <= max_growth,
        "grew by {} KiB, more than {} KiB",
        growth >> 10,
        max_growth >> 10
    );
    println!("{report:?}, grew by {} KiB", growth >> 10);
    wait::until("a new client to be served", || {
        let mut socket = hub.socket();
        socket.try_send("ping\n").ok()?;
        (socket.line()? == "ok pong").then_some(())
    });
    result
}
