//! Clients that mean harm, or do harm without meaning it. Each test shows the same three things:
//! the attack is refused by name, a canary beside it loses nothing and never waits long, and the
//! hub's memory stays bounded.

#![allow(clippy::unwrap_used)] // a test that unwraps what is not there fails, as it should

mod brokers;
mod bytes;
mod churn;
mod computing;
mod connections;
mod descriptors;
mod explosions;
mod legacy;
mod logins;
mod memory;
mod pauses;
mod readers;
mod stalls;

use hubbub_tests::process::raise_descriptor_limit;
use hubbub_tests::{wait, Canary, Hub};

/// What the hub may grow by in an attack whose own bound is smaller: buffers, tables, and what the
/// allocator keeps. A debug build with nothing in it occupies 10 to 20 MiB.
const MEMORY_SLACK: u64 = 32 << 20;

/// Runs an attack on a hub and shows that the canary beside it was not harmed, that the hub has not
/// grown by more than `bound` bytes at any time, and that it serves newcomers afterwards.
fn run_attack<T>(hub: &Hub, bound: u64, attack: impl FnOnce(&Hub) -> T) -> T {
    let canary = Canary::start(hub);
    let before = hub.process().rss();
    let result = attack(hub);
    let growth = hub.process().peak_rss().saturating_sub(before);
    let report = canary.assert_healthy();
    assert!(growth <= bound, "grew by {} KiB, more than {} KiB", growth >> 10, bound >> 10);
    println!("{report:?}, grew by {} KiB", growth >> 10);
    wait::until("a newcomer to be served", || {
        let mut socket = hub.socket();
        socket.try_send("ping\n").ok()?;
        (socket.line()? == "ok pong").then_some(())
    });
    result
}
