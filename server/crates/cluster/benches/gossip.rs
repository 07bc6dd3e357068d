//! Measures the cost and convergence time of the membership protocol, on a simulated network with
//! 1% packet loss.
//!
//! For each cluster size, reports the gossip traffic per server (idle, and with a load report every
//! five seconds), and the time until all servers detect a join or a failure.
//!
//! Run with `cargo bench -p hubbub-cluster --bench gossip [-- --json PATH]`.

#[path = "../tests/network/mod.rs"]
mod network;

use hubbub_cluster::Load;
use hubbub_shared::clock;
use network::Conditions;
use network::cluster::{SimCluster, addr};
use std::time::Duration;

/// The results for one cluster size. Byte counts exclude the 46 bytes of Ethernet, IP and UDP
/// overhead per packet.
struct Row {
    servers: usize,
    /// Bytes and packets per server per second, without load reports.
    idle_traffic: (f64, f64),
    traffic_with_load_reports: (f64, f64),
    join_s: Vec<f64>,
    detect_s: Vec<f64>,
    wall_s: f64,
}

fn network_conditions() -> Conditions {
    Conditions {
        delay: (Duration::from_micros(50), Duration::from_millis(5)),
        loss_per_10k: 100,
        duplicates_per_10k: 0,
    }
}

/// Returns the bytes and packets sent per server per second.
fn measure_traffic(cluster: &mut SimCluster, seconds: u64, report_load: bool) -> (f64, f64) {
    let sum = |cluster: &SimCluster| {
        let traffic = cluster
            .active_servers()
            .into_iter()
            .map(|s| cluster.membership(s).traffic());
        traffic.fold((0, 0), |(bytes, packets), t| {
            (bytes + t.bytes_out, packets + t.packets_out)
        })
    };
    let before = sum(cluster);
    let servers = cluster.active_servers();
    for tick in 0..seconds * 10 {
        // Each server reports its load every five seconds, staggered.
        for server in servers
            .iter()
            .filter(|s| report_load && (**s as u64 + tick).is_multiple_of(50))
        {
            cluster.with_membership(*server, |m, now| {
                m.set_load(
                    now,
                    Load {
                        clients: tick as u32,
                        ..Load::default()
                    },
                )
            });
        }
        cluster.run_for(Duration::from_millis(100));
    }

    let after = sum(cluster);
    let per_server_second = |n: u64| n as f64 / servers.len() as f64 / seconds as f64;
    (
        per_server_second(after.0 - before.0),
        per_server_second(after.1 - before.1),
    )
}

fn measure(servers: usize, seconds: u64, warmup_s: u64, trials: u64) -> Row {
    let started = clock::now();
    let mut cluster = SimCluster::start_converged(1, servers, network_conditions());
    cluster.run_for(Duration::from_secs(warmup_s));
    let idle_traffic = measure_traffic(&mut cluster, seconds, /* report_load */ false);
    let traffic_with_load_reports =
        measure_traffic(&mut cluster, seconds, /* report_load */ true);

    let mut join_s = Vec::new();
    let mut detect_s = Vec::new();
    let limit = Duration::from_secs(120);
    for trial in 0..trials {
        if trial > 0 {
            cluster = SimCluster::start_converged(1 + trial, servers, network_conditions());
            cluster.run_for(Duration::from_secs(warmup_s) + Duration::from_millis(trial * 67));
        }

        let last = servers - 1;
        cluster.kill(last);
        let is_detected = |cluster: &SimCluster| {
            cluster
                .active_servers()
                .iter()
                .all(|s| !cluster.view(*s).contains(&addr(last)))
        };
        detect_s.push(
            cluster
                .run_until(limit, is_detected)
                .map_or(f64::INFINITY, |t| t.as_secs_f64()),
        );
        cluster.start_server(last, &[0]);
        let has_joined =
            |cluster: &SimCluster| (0..last).all(|s| cluster.view(s).contains(&addr(last)));
        join_s.push(
            cluster
                .run_until(limit, has_joined)
                .map_or(f64::INFINITY, |t| t.as_secs_f64()),
        );
    }

    join_s.sort_by(f64::total_cmp);
    detect_s.sort_by(f64::total_cmp);
    Row {
        servers,
        idle_traffic,
        traffic_with_load_reports,
        join_s,
        detect_s,
        wall_s: clock::since(started).as_secs_f64(),
    }
}

fn quantile(sorted: &[f64], q: f64) -> f64 {
    sorted[((sorted.len() - 1) as f64 * q).round() as usize]
}

fn main() {
    let mut args = std::env::args().skip_while(|arg| arg != "--json").skip(1);
    let json = args.next();
    println!(
        "servers   idle B/s (packets/s)  with loads B/s (packets/s)  join s p50/max  detect s \
         p50/p99/max  wall s"
    );
    let mut rows = Vec::new();
    for (servers, seconds, warmup_s, trials) in [
        (5, 60, 5, 200),
        (20, 30, 5, 20),
        (100, 20, 5, 3),
        (1000, 3, 2, 1),
    ] {
        let row = measure(servers, seconds, warmup_s, trials);
        println!(
            "{:7}  {:9.0} ({:9.1})  {:14.0} ({:9.1})  {:6.2}/{:6.2}  {:7.2}/{:5.2}/{:5.2}  {:6.1}",
            row.servers,
            row.idle_traffic.0,
            row.idle_traffic.1,
            row.traffic_with_load_reports.0,
            row.traffic_with_load_reports.1,
            quantile(&row.join_s, 0.5),
            quantile(&row.join_s, 1.0),
            quantile(&row.detect_s, 0.5),
            quantile(&row.detect_s, 0.99),
            quantile(&row.detect_s, 1.0),
            row.wall_s,
        );
        rows.push(serde_json::json!({
            "servers": row.servers,
            // In these keys, `quiet` means idle, and `loads` means with load reports.
            "quiet_bytes_per_s": row.idle_traffic.0,
            "quiet_packets_per_s": row.idle_traffic.1,
            "loads_bytes_per_s": row.traffic_with_load_reports.0,
            "loads_packets_per_s": row.traffic_with_load_reports.1,
            "join_s": row.join_s,
            "detect_s": row.detect_s,
        }));
    }

    if let Some(path) = json {
        let text = serde_json::to_string_pretty(&rows).expect("results serialize to JSON");
        if let Err(error) = std::fs::write(&path, text) {
            eprintln!("cannot write {path}: {error}");
            std::process::exit(1);
        }
    }
}
