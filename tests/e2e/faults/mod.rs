//! Fault injection: runs real servers under load and checks the documented guarantees.
//!
//! Faults are generated from a seed, which is printed and can be set with `HUBBUB_SEED`.
//! `HUBBUB_FAULTS_MINUTES` sets the duration of the run. The tests in this file cover live traffic
//! between servers; [`durable`] covers state in the database.

mod clients;
mod delivery;
mod durable;
mod events;
mod guarantees;
mod history;
mod injection;
mod lists;
mod replies;
mod tests;

use clients::Clients;
use fastrand::Rng;
use guarantees::CONVERGENCE;
use history::Entry;
use hubbub_tests::cluster::NAMES;
use hubbub_tests::{Cluster, Network, wait};
use lists::View;
use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

/// The seed used unless `HUBBUB_SEED` is set. With this seed, the first round has four different
/// kinds of fault, with or without network namespaces.
const DEFAULT_SEED: u64 = 639;
/// The number of faults in a round. The cluster must recover fully after each round.
const FAULTS_PER_ROUND: usize = 4;
/// Time allowed for each recovery step. The servers need at most ten seconds; the rest is margin
/// for slow machines.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(25);

/// Reads an integer from an environment variable.
fn env_number(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(
        value
            .parse()
            .unwrap_or_else(|_| panic!("{name}={value}: expected an integer")),
    )
}

#[test]
fn guarantees_hold_under_process_faults() {
    run(|_| None);
}

#[test]
#[ignore = "system test"]
fn guarantees_hold_under_network_faults() {
    run(|server_count| Some(Network::new(server_count)));
}

/// Injects faults, which include partitions and packet loss if there is a network.
fn run(create_network: fn(usize) -> Option<Network>) {
    let seed = env_number("HUBBUB_SEED").unwrap_or(DEFAULT_SEED);
    let minutes = env_number("HUBBUB_FAULTS_MINUTES").unwrap_or(0);
    println!("HUBBUB_SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    let server_count = rng.usize(3..=if minutes > 0 { 5 } else { 3 });
    let network = create_network(server_count).map(std::sync::Arc::new);
    let namespaces = network.clone();
    let mut cluster = Cluster::with(server_count, move |index, builder| match &namespaces {
        Some(network) => {
            // Separate runtime directories force the servers to discover each other over the
            // network.
            let runtime_dir = builder.dir().join("run");
            network
                .attach(index, builder)
                .run_dir(&runtime_dir)
                .args(network.join_args())
        }
        None => builder.default_peer_timeout(),
    });
    cluster.wait_joined();

    let addrs = cluster.hubs().iter().map(|hub| hub.addr()).collect();
    let mut clients = Clients::new(addrs, rng.fork());
    let started = Instant::now();
    let mut summary = format!("HUBBUB_SEED={seed}, {server_count} servers\n");
    let scope = if network.is_some() {
        "network"
    } else {
        "process"
    };
    let mut has_violations = false;
    for round in 0.. {
        let log_path = Path::new(env!("CARGO_TARGET_TMPDIR"))
            .join(format!("faults-{scope}-{seed}-{round}.log"));
        clients.open_debug_log(&log_path);
        for server in 0..server_count {
            let now = clients.now();
            clients.record(now, &injection::started_entry(&cluster, server));
        }

        clients.reset_joiners();
        clients.is_active = true;
        let steps = injection::generate_schedule(
            &mut rng,
            FAULTS_PER_ROUND,
            server_count,
            network.is_some(),
        );
        let _ = writeln!(summary, "round {round} at {:.3?}: {steps:?}", clients.now());
        clients.run_during(|log| injection::inject(&steps, &mut cluster, network.as_deref(), log));
        finish_round(&mut clients, &cluster);

        let delivery = &clients.checker.delivery;
        let counts = format!(
            "{} messages, {} detected losses",
            delivery.checked, delivery.detected_losses
        );
        println!("round {round} ended at {:.1?}: {counts}", clients.now());
        let report = clients.take_report();
        if report.is_empty() {
            let _ = std::fs::remove_file(&log_path);
        } else {
            has_violations = true;
            let _ = writeln!(
                summary,
                "{report}\nthe debug log is in {}\n",
                log_path.display()
            );
            println!("{steps:?}\n{report}");
        }
        if started.elapsed() >= Duration::from_secs(60 * minutes) {
            break;
        }
    }
    assert!(!has_violations, "guarantees were violated:\n{summary}");
}

/// Waits for the servers to converge, publishes a final set of messages, and runs the end-of-round
/// checks.
fn finish_round(clients: &mut Clients, cluster: &Cluster) {
    clients.is_active = false;
    clients.run_until(RECOVERY_TIMEOUT, Clients::is_idle);

    let names = clients
        .connected()
        .into_iter()
        .map(|(name, index)| format!("{name}@{}", NAMES[index]));
    let servers = NAMES[..cluster.hubs().len()]
        .iter()
        .map(|name| (*name).to_owned());
    let members = names.chain(servers).collect();
    let mut differences = Vec::new();
    let converged = clients.run_during(|_| {
        wait::within(RECOVERY_TIMEOUT, || {
            let views: Vec<View> = cluster.hubs().iter().map(lists::fetch_view).collect();
            differences = lists::differences(&views, &members);
            differences.is_empty().then_some(())
        })
    });
    let now = clients.now();
    if converged.is_none() {
        clients
            .checker
            .violations
            .push(CONVERGENCE, now, differences.join("\n        "));
    }

    clients.record(now, &Entry::Converged);
    clients.publish_final_messages();
    clients.run_until(RECOVERY_TIMEOUT, |clients| {
        clients
            .checker
            .delivery
            .is_complete(&clients.checker.history)
    });
    let now = clients.now();
    clients.checker.finish_round(now);
}
