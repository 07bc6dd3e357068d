//! Real servers under load and under faults, and a checker of what the documents promise. The faults come from a
//! seed, which is printed with them. `HUBBUB_FAULTS_MINUTES` sets how long it goes on, and `HUBBUB_SEED` selects other faults.
//!
//! The test in this file covers live traffic on the mesh. [`durable`] covers what is in the database.

#![allow(clippy::unwrap_used)] // a test that unwraps what is not there fails, as it should

mod answers;
mod clients;
mod delivery;
mod durable;
mod events;
mod faults;
mod lists;
mod promises;
mod record;
mod tests;

use clients::Clients;
use fastrand::Rng;
use hubbub_tests::cluster::NAMES;
use hubbub_tests::{wait, Cluster, Network};
use lists::View;
use promises::AGREE;
use record::Entry;
use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

/// The seed unless `HUBBUB_SEED` is set. Its first round has four different faults, with or without namespaces.
const DEFAULT_SEED: u64 = 639;
/// Faults of one round. After each round, everything must be well again.
const FAULTS: usize = 4;
/// What a slow machine may need for what the servers do in ten seconds at most, and the last messages.
const PATIENCE: Duration = Duration::from_secs(25);

/// A number from the environment.
fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name}={value}: it must be a whole number")))
}

#[test]
fn promises_hold_while_servers_fail() {
    let seed = setting("HUBBUB_SEED").unwrap_or(DEFAULT_SEED);
    let minutes = setting("HUBBUB_FAULTS_MINUTES").unwrap_or(0);
    println!("HUBBUB_SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    let count = rng.usize(3..=if minutes > 0 { 5 } else { 3 });
    // Without namespaces, only partitions and packet loss are skipped.
    let network = Network::of(count).map(std::sync::Arc::new);
    let places = network.clone();
    let mut cluster = Cluster::with(count, move |at, builder| match &places {
        Some(network) => {
            // A run folder of its own: they must find each other through the network alone.
            let own = builder.dir().join("run");
            network.place(at, builder).run_dir(&own).args(network.joins())
        }
        None => builder.default_peer_timeout(),
    });
    cluster.wait_joined();

    let addrs = cluster.hubs().iter().map(|hub| hub.addr()).collect();
    let mut clients = Clients::new(addrs, rng.fork());
    let started = Instant::now();
    let mut story = format!("HUBBUB_SEED={seed}, {count} servers\n");
    let mut is_broken = false;
    for round in 0.. {
        let page = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("faults-{seed}-{round}.log"));
        clients.write_to(&page);
        for server in 0..count {
            let now = clients.now();
            clients.note(now, &faults::started_entry(&cluster, server));
        }
        clients.renew();
        clients.busy = true;
        let steps = faults::choose(&mut rng, FAULTS, count, network.is_some());
        let _ = writeln!(story, "round {round} at {:.3?}: {steps:?}", clients.now());
        clients.during(|log| faults::inflict(&steps, &mut cluster, network.as_deref(), log));
        settle(&mut clients, &cluster);
        let delivery = &clients.checker.delivery;
        let counts = format!("{} messages, {} times lost and declared", delivery.checked, delivery.declared);
        println!("round {round} ended at {:.1?}: {counts}", clients.now());
        let report = clients.conclude();
        if report.is_empty() {
            let _ = std::fs::remove_file(&page);
        } else {
            is_broken = true;
            let _ = writeln!(story, "{report}\nthe record is in {}\n", page.display());
            println!("{steps:?}\n{report}");
        }
        if started.elapsed() >= Duration::from_secs(60 * minutes) {
            break;
        }
    }
    assert!(!is_broken, "promises were broken:\n{story}");
}

/// Waits until the servers agree, lets everybody say something once more, and checks everything.
fn settle(clients: &mut Clients, cluster: &Cluster) {
    clients.busy = false;
    clients.until(PATIENCE, Clients::are_idle);
    let names = clients.present().into_iter().map(|(name, at)| format!("{name}@{}", NAMES[at]));
    let servers = NAMES[..cluster.hubs().len()].iter().map(|name| (*name).to_owned());
    let present = names.chain(servers).collect();
    let mut differences = Vec::new();
    let agreed = clients.during(|_| {
        wait::within(PATIENCE, || {
            let views: Vec<View> = cluster.hubs().iter().map(lists::view).collect();
            differences = lists::differences(&views, &present);
            differences.is_empty().then_some(())
        })
    });
    let now = clients.now();
    if agreed.is_none() {
        clients.checker.found.push(AGREE, now, differences.join("\n        "));
    }
    clients.note(now, &Entry::Calm);
    clients.last_words();
    clients.until(PATIENCE, |clients| clients.checker.delivery.is_complete(&clients.checker.record));
    let now = clients.now();
    clients.checker.settle(now);
}
