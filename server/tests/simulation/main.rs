//! Deterministic simulation testing of a cluster.
//!
//! Each server is a real hub and cluster node with a simulated clock, sockets and clients. A seed
//! determines the workload and the faults. Invariants are checked at every step; at the end, all
//! faults are repaired and the cluster must converge.
//!
//! Set `HUBBUB_SEED=17` to run one seed and print every event, or `HUBBUB_SEEDS=20000` to run more
//! seeds.

#![allow(clippy::unwrap_used)]

mod chaos;
mod checks;
mod clients;
mod connections;
mod convergence;
mod host;
mod tasks;
mod world;

use hubbub_shared::clock;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use world::World;

/// One in this many seeds is simulated twice, to check that the simulation is deterministic.
const REPEAT_EVERY: u64 = 10;
const THREADS: usize = 2;

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Simulates one cluster and returns a hash of its trace.
fn simulate(seed: u64, verbose: bool) -> u64 {
    let mut world = World::new(seed, verbose);
    world.start_cluster();
    world.run_chaos();
    world.heal();
    world.check_healed();
    world.trace.hash()
}

/// Simulates one seed. Some seeds run twice and must produce the same trace, because failures can
/// be reproduced only if the simulation is deterministic.
fn run_seed(seed: u64) -> Result<(), String> {
    let run_once = |verbose| {
        let result = catch_unwind(AssertUnwindSafe(|| simulate(seed, verbose)));
        result.map_err(
            |e| match (e.downcast_ref::<String>(), e.downcast_ref::<&str>()) {
                (Some(text), _) => text.clone(),
                (_, Some(text)) => (*text).to_owned(),
                _ => "panicked with a non-string payload".to_owned(),
            },
        )
    };
    let first = run_once(false)?;
    if !seed.is_multiple_of(REPEAT_EVERY) {
        return Ok(());
    }

    let second = run_once(false)?;
    if first != second {
        return Err(format!("nondeterministic trace: {first:x} and {second:x}"));
    }
    Ok(())
}

#[test]
fn faults_cause_no_duplicates_and_cluster_converges() {
    run_seeds(10);
}

#[test]
#[ignore = "slow system test"]
fn cluster_converges_with_many_seeds() {
    run_seeds(300);
}

/// Simulates `count` seeds, unless `HUBBUB_SEED` or `HUBBUB_SEEDS` is set.
fn run_seeds(count: u64) {
    if let Some(seed) = env_number("HUBBUB_SEED") {
        println!("hash {:x}", simulate(seed, true));
        return;
    }

    let seeds = env_number("HUBBUB_SEEDS").unwrap_or(count);
    let next = AtomicU64::new(env_number("HUBBUB_FIRST_SEED").unwrap_or(0));
    let started = clock::now();
    let end = next.load(Ordering::Relaxed) + seeds;
    let failed: Vec<String> = std::thread::scope(|scope| {
        let worker = || {
            let mut failed = Vec::new();
            while failed.len() < 5 {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= end {
                    break;
                }
                if let Err(error) = run_seed(seed) {
                    failed.push(format!(
                        "seed {seed}: {error}\n  reproduce with: HUBBUB_SEED={seed} cargo test -p \
                         hubbub-server --test simulation -- --nocapture"
                    ));
                }
            }
            failed
        };
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(worker)).collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("failures are caught"))
            .collect()
    });

    println!(
        "{seeds} seeds in {:.1} s",
        clock::since(started).as_secs_f64()
    );
    assert!(failed.is_empty(), "\n{}", failed.join("\n"));
}

#[test]
fn server_without_peers_queues_no_changes_for_replication() {
    let mut world = World::new(1, /* verbose */ false);
    world.start_cluster();
    for host in world.active_hosts().into_iter().skip(1) {
        world.kill(host, /* host_dies */ false);
    }
    world.run_for(20 * world::SEC);
    let client = world.connect(0, clients::Role::Plain);
    world.subscribe_to(client, "some.pattern.*", None);
    world.send_command(client, r#""op":"serve","service":"upper""#);
    let server = world.server(0).expect("the server is running");
    assert!(!server.cluster.peers.has_links());
    assert!(
        server.broker.channels.interest.take().is_empty()
            && server.services.take_changes().is_empty()
    );
}
