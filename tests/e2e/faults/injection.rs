//! Generates a fault schedule from a seed and injects it into real servers.

use crate::faults::clients::FaultLog;
use crate::faults::history::{Entry, Fault, Time};
use fastrand::Rng;
use hubbub_tests::{Cluster, Network};
use std::time::Duration;

/// One fault in a schedule.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Step {
    pub fault: Fault,
    pub server: usize,
    /// The peers affected by the fault: one for a partial partition, otherwise all.
    pub peers: Vec<usize>,
    /// When the fault begins, relative to the start of the schedule.
    pub start: Time,
    pub end: Time,
}

/// Generates `count` faults. Faults may overlap, but never on the same server, and never on all
/// servers at once.
pub(crate) fn generate_schedule(
    rng: &mut Rng,
    count: usize,
    servers: usize,
    has_network: bool,
) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut start = Duration::ZERO;
    while steps.len() < count {
        let kinds = [
            Fault::Kill,
            Fault::Drain,
            Fault::Pause,
            Fault::Hang,
            Fault::OneWayPartition,
            Fault::Partition,
            Fault::PacketLoss,
        ];
        // The last three kinds require network namespaces.
        let fault = kinds[rng.usize(..if has_network { 7 } else { 4 })];
        let duration = Duration::from_millis(match fault {
            Fault::Kill | Fault::Drain => rng.u64(0..3000),
            Fault::Pause => rng.u64(500..3500),
            Fault::Hang => rng.u64(6000..13_000),
            // Half of the partitions are short enough for the connections between servers to
            // survive.
            Fault::OneWayPartition | Fault::Partition if rng.bool() => rng.u64(1000..5000),
            Fault::OneWayPartition
            | Fault::Partition
            | Fault::PacketLoss
            | Fault::CpuStarvation => rng.u64(5000..12_000),
        });
        let server = rng.usize(..servers);
        let mut peers: Vec<usize> = (0..servers).filter(|peer| *peer != server).collect();
        let is_partial = matches!(fault, Fault::OneWayPartition | Fault::Partition) && rng.bool();
        if is_partial {
            peers = vec![peers[rng.usize(..peers.len())]];
        }
        let active: Vec<&Step> = steps.iter().filter(|step| step.end > start).collect();
        if active.len() < servers - 1 && active.iter().all(|step| step.server != server) {
            steps.push(Step {
                fault,
                server,
                peers,
                start,
                end: start + duration,
            });
        }
        // The next fault may start before this one ends.
        start += Duration::from_millis(rng.u64(500..5000));
    }
    steps
}

/// Injects the faults on schedule. On return, all servers are running and all partitions are
/// healed.
pub(crate) fn inject(
    steps: &[Step],
    cluster: &mut Cluster,
    network: Option<&Network>,
    log: &FaultLog,
) {
    let mut previous = Duration::ZERO;
    let mut transitions: Vec<(Time, bool, &Step)> = steps
        .iter()
        .flat_map(|step| [(step.start, true, step), (step.end, false, step)])
        .collect();
    transitions.sort_by_key(|(at, ..)| *at);
    for (at, is_start, step) in transitions {
        // This sleep paces the schedule; it does not wait for a condition.
        // Keep the intervals, so that a slow restart does not use up the time for recovery.
        std::thread::sleep(at - previous);
        previous = at;
        if is_start {
            let fault = step.fault;
            let server = step.server;
            let peers = step.peers.clone();
            log.record(Entry::Fault {
                fault,
                server,
                peers,
            });
            begin_fault(step, cluster, network);
            if matches!(fault, Fault::Kill | Fault::Drain) {
                log.record(Entry::Exited { server });
            }
        } else {
            end_fault(step, cluster, network);
            if matches!(step.fault, Fault::Kill | Fault::Drain) {
                log.record(started_entry(cluster, step.server));
            }
            log.record(Entry::Healed {
                server: step.server,
            });
        }
    }
}

/// Returns the history entry for a server that has just started.
pub(crate) fn started_entry(cluster: &Cluster, server: usize) -> Entry {
    let hub = cluster.hub(server);
    Entry::Started {
        server,
        addr: hub.addr().to_string(),
        origin: hub.origin().to_owned(),
    }
}

fn begin_fault(step: &Step, cluster: &mut Cluster, network: Option<&Network>) {
    match step.fault {
        Fault::Kill => cluster.kill(step.server),
        Fault::Drain => cluster.terminate(step.server),
        Fault::Pause | Fault::Hang => cluster.pause(step.server),
        Fault::OneWayPartition | Fault::Partition | Fault::PacketLoss => {
            let Some(network) = network else {
                return;
            };
            // This nftables match drops every fifth packet. An empty match drops all packets.
            let rule = if step.fault == Fault::PacketLoss {
                "numgen inc mod 5 == 0"
            } else {
                ""
            };
            network.block_inbound_from(step.server, &step.peers, rule);
            if step.fault == Fault::Partition {
                network.block_outbound_to(step.server, &step.peers);
            }
        }
        Fault::CpuStarvation => {} // only observed, never injected
    }
}

fn end_fault(step: &Step, cluster: &mut Cluster, network: Option<&Network>) {
    match step.fault {
        Fault::Kill | Fault::Drain => cluster.restart_in_place(step.server),
        Fault::Pause | Fault::Hang => cluster.resume(step.server),
        Fault::OneWayPartition | Fault::Partition | Fault::PacketLoss => {
            if let Some(network) = network {
                network.heal(step.server);
            }
        }
        Fault::CpuStarvation => {}
    }
}
