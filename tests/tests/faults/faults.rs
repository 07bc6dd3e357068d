//! Chooses faults from a seed, and does them to real servers.

use crate::clients::Log;
use crate::record::{Entry, Fault, Time};
use fastrand::Rng;
use hubbub_tests::{Cluster, Network};
use std::time::{Duration, Instant};

/// One fault of a sequence.
#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    pub fault: Fault,
    pub server: usize,
    /// The servers that it is cut off from, or all others.
    pub others: Vec<usize>,
    /// Since the start of the sequence.
    pub begins: Time,
    pub ends: Time,
}

/// Chooses this many faults. Two of them may overlap, but never on one server, and never on all servers.
pub fn choose(rng: &mut Rng, count: usize, servers: usize, has_network: bool) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut begins = Duration::ZERO;
    while steps.len() < count {
        let kinds =
            [Fault::Kill, Fault::Drain, Fault::Pause, Fault::Hang, Fault::Deaf, Fault::Apart, Fault::Loss];
        let fault = kinds[rng.usize(..if has_network { 7 } else { 4 })];
        let lasts = Duration::from_millis(match fault {
            Fault::Kill | Fault::Drain => rng.u64(0..3000),
            Fault::Pause => rng.u64(500..3500),
            Fault::Hang => rng.u64(6000..13_000),
            // Short enough for the links to survive, or not.
            Fault::Deaf | Fault::Apart if rng.bool() => rng.u64(1000..5000),
            Fault::Deaf | Fault::Apart | Fault::Loss | Fault::Busy => rng.u64(5000..12_000),
        });
        let server = rng.usize(..servers);
        let mut others: Vec<usize> = (0..servers).filter(|other| *other != server).collect();
        let is_partial = matches!(fault, Fault::Deaf | Fault::Apart) && rng.bool();
        if is_partial {
            others = vec![others[rng.usize(..others.len())]];
        }
        let under_way: Vec<&Step> = steps.iter().filter(|step| step.ends > begins).collect();
        if under_way.len() < servers - 1 && under_way.iter().all(|step| step.server != server) {
            steps.push(Step { fault, server, others, begins, ends: begins + lasts });
        }
        // The next one may begin before this one is over.
        begins += Duration::from_millis(rng.u64(500..5000));
    }
    steps
}

/// Does all of them, each at its time. Afterwards all servers run and nothing keeps them apart.
pub fn inflict(steps: &[Step], cluster: &mut Cluster, network: Option<&Network>, log: &Log) {
    let started = Instant::now();
    let mut moments: Vec<(Time, bool, &Step)> =
        steps.iter().flat_map(|step| [(step.begins, true, step), (step.ends, false, step)]).collect();
    moments.sort_by_key(|(at, ..)| *at);
    for (at, begins, step) in moments {
        // This is the fault's own time and not a wait for something.
        std::thread::sleep(at.saturating_sub(started.elapsed()));
        if begins {
            let (fault, server, others) = (step.fault, step.server, step.others.clone());
            log.note(Entry::Fault { fault, server, others });
            begin(step, cluster, network);
            if matches!(fault, Fault::Kill | Fault::Drain) {
                log.note(Entry::Gone { server });
            }
        } else {
            end(step, cluster, network);
            if matches!(step.fault, Fault::Kill | Fault::Drain) {
                log.note(started_entry(cluster, step.server));
            }
            log.note(Entry::Healed { server: step.server });
        }
    }
}

/// What the checker has to know of a server that has just started.
pub fn started_entry(cluster: &Cluster, server: usize) -> Entry {
    let hub = cluster.hub(server);
    Entry::Started { server, addr: hub.addr().to_string(), origin: hub.origin().to_owned() }
}

fn begin(step: &Step, cluster: &mut Cluster, network: Option<&Network>) {
    match step.fault {
        Fault::Kill => cluster.kill(step.server),
        Fault::Drain => cluster.terminate(step.server),
        Fault::Pause | Fault::Hang => cluster.stop(step.server),
        Fault::Deaf | Fault::Apart | Fault::Loss => {
            let Some(network) = network else { return };
            let rule = if step.fault == Fault::Loss { "numgen inc mod 5 == 0" } else { "" };
            network.deafen_to(step.server, &step.others, rule);
            if step.fault == Fault::Apart {
                network.mute_to(step.server, &step.others);
            }
        }
        Fault::Busy => {} // nobody chooses it
    }
}

fn end(step: &Step, cluster: &mut Cluster, network: Option<&Network>) {
    match step.fault {
        Fault::Kill | Fault::Drain => cluster.restart_in_place(step.server),
        Fault::Pause | Fault::Hang => cluster.cont(step.server),
        Fault::Deaf | Fault::Apart | Fault::Loss => {
            network.into_iter().for_each(|network| network.heal(step.server));
        }
        Fault::Busy => {}
    }
}
