//! Example-based and property tests for the balancer.

#![allow(clippy::unwrap_used)]

use super::*;
use proptest::prelude::*;

const OWN_ID: RunId = RunId::from_u128(0xa);

fn load(clients: u32) -> Load {
    Load {
        seq: 1,
        clients,
        max_clients: 10_000,
        ..Load::default()
    }
}

/// Returns server `n`, with the address `10.0.0.n:7411`.
fn peer(n: u8, load: Load) -> PeerLoad {
    PeerLoad {
        id: RunId::from_u128(u128::from(n) << 8),
        addr: SocketAddr::from(([10, 0, 0, n], 7411)),
        load,
    }
}

fn peers_with(clients: &[u32]) -> Vec<PeerLoad> {
    (1..)
        .zip(clients)
        .map(|(n, clients)| peer(n, load(*clients)))
        .collect()
}

/// Maps target addresses back to server numbers.
fn server_numbers(targets: &[String]) -> Vec<usize> {
    targets
        .iter()
        .map(|addr| addr.parse::<SocketAddr>().unwrap())
        .map(server_number)
        .collect()
}

fn server_number(addr: SocketAddr) -> usize {
    let SocketAddr::V4(addr) = addr else {
        panic!("{addr}")
    };
    usize::from(addr.ip().octets()[3])
}

fn place(balancer: &mut Balancer, own: &Load, peers: &[PeerLoad]) -> Vec<usize> {
    server_numbers(&balancer.place(own, peers).unwrap_or_default())
}

/// Places one client with a new balancer and returns the numbers of the target servers. An empty
/// result means that the client is not redirected.
fn place_once(own: Load, peers: &[PeerLoad]) -> Vec<usize> {
    place(&mut Balancer::new(OWN_ID), &own, peers)
}

#[test]
fn single_server_never_redirects() {
    assert!(place_once(load(5_000), &[]).is_empty());
    assert!(
        place_once(load(10_000), &[]).is_empty(),
        "even when it is full"
    );
}

#[test]
fn overloaded_server_redirects_to_least_loaded() {
    assert_eq!(
        place_once(load(500), &peers_with(&[300, 100, 200, 250, 700])),
        [2, 3, 4]
    );
    assert!(
        place_once(load(100), &peers_with(&[300, 500])).is_empty(),
        "a server below its fair share keeps the client"
    );
}

#[test]
fn small_differences_cause_no_redirects() {
    assert!(place_once(load(8), &peers_with(&[0])).is_empty());
    assert!(
        place_once(load(16), &peers_with(&[0])).is_empty(),
        "the mean is 8, the margin 8"
    );
    assert_eq!(place_once(load(17), &peers_with(&[0])), [1]);
    assert!(
        place_once(load(230), &peers_with(&[170])).is_empty(),
        "the mean is 200, the margin 40"
    );
    assert_eq!(place_once(load(250), &peers_with(&[150])), [1]);
}

#[test]
fn cpu_and_queued_bytes_raise_score() {
    let busy = Load {
        cpu: 1000,
        queued: 1 << 40,
        ..load(100)
    };
    assert_eq!(place_once(busy, &peers_with(&[100])), [1]);
    assert_eq!(
        place_once(
            Load {
                cpu: 900,
                ..load(100)
            },
            &peers_with(&[100])
        ),
        [1]
    );
    assert!(
        place_once(
            Load {
                cpu: 300,
                ..load(100)
            },
            &peers_with(&[100])
        )
        .is_empty()
    );
    assert!(
        place_once(
            Load {
                queued: 1 << 40,
                ..load(100)
            },
            &peers_with(&[100])
        )
        .is_empty(),
        "queued bytes alone do not cause a redirect"
    );
    assert!(
        place_once(
            Load {
                cpu: u16::MAX,
                ..load(2)
            },
            &peers_with(&[2])
        )
        .is_empty(),
        "CPU usage does not matter with so few clients"
    );
    let peers = [
        peer(
            1,
            Load {
                cpu: 1000,
                ..load(100)
            },
        ),
        peer(2, load(110)),
    ];
    assert_eq!(
        place_once(load(300), &peers),
        [2, 1],
        "server 1 has fewer clients but ranks lower because of its CPU usage"
    );
}

#[test]
fn full_draining_and_unreported_servers_are_skipped() {
    let full = Load {
        max_clients: 10,
        ..load(10)
    };
    let draining = Load {
        draining: true,
        ..load(0)
    };
    let unreachable = PeerLoad {
        addr: "0.0.0.0:7411".parse().unwrap(),
        ..peer(4, load(0))
    };
    let peers = [
        peer(1, full),
        peer(2, draining),
        peer(3, Load::default()),
        unreachable,
    ];
    assert!(place_once(load(500), &peers).is_empty());
    let mut balancer = Balancer::new(OWN_ID);
    assert_eq!(
        server_numbers(&balancer.drain_targets(&peers)),
        [3],
        "a draining server falls back to unreported servers"
    );
    let with_capacity = [peer(3, Load::default()), peer(5, load(500))];
    assert_eq!(
        server_numbers(&balancer.drain_targets(&with_capacity)),
        [5, 3],
        "unreported servers come last"
    );
}

#[test]
fn full_server_redirects_even_to_busier_servers() {
    let full = Load {
        max_clients: 10,
        ..load(10)
    };
    assert_eq!(place_once(full, &peers_with(&[500, 400])), [2, 1]);
    assert_eq!(
        place_once(
            Load {
                draining: true,
                ..load(3)
            },
            &peers_with(&[500])
        ),
        [1]
    );
}

#[test]
fn full_server_is_excluded_from_fair_share() {
    let small = peer(
        1,
        Load {
            max_clients: 10,
            ..load(10)
        },
    );
    assert!(place_once(load(500), &[small, peer(2, load(490))]).is_empty());
}

#[test]
fn empty_server_receives_clients_in_large_balanced_cluster() {
    let peers = peers_with(&[100, 100, 100, 100, 100, 100, 100, 0]);
    assert_eq!(place_once(load(100), &peers), [8]);
}

#[test]
fn burst_is_spread_over_several_servers() {
    let peers = peers_with(&[10, 12, 14]);
    let mut balancer = Balancer::new(OWN_ID);
    let mut counts = [0; 4];
    for _ in 0..300 {
        counts[place(&mut balancer, &load(1000), &peers)[0]] += 1;
    }
    // The 36 existing and 300 new clients end up evenly spread, at 112 per server.
    assert_eq!(counts, [0, 102, 100, 98]);
}

#[test]
fn new_report_replaces_estimate() {
    let mut peers = peers_with(&[10, 20]);
    let mut balancer = Balancer::new(OWN_ID);
    for _ in 0..5 {
        assert_eq!(place(&mut balancer, &load(1000), &peers)[0], 1);
    }
    assert_eq!(balancer.estimated_clients(&peers[0]), 15);
    peers[0].load = Load {
        seq: 2,
        clients: 13,
        ..peers[0].load
    };
    assert_eq!(
        balancer.estimated_clients(&peers[0]),
        13,
        "two redirected clients never connected"
    );
}

#[test]
fn redirects_have_hysteresis() {
    let peers = peers_with(&[100, 100, 100]);
    let mut balancer = Balancer::new(OWN_ID);
    // With n local clients, the mean is about 75 + n / 4 and the margin is a fifth of the mean.
    let mut redirects_at = |n| balancer.place(&load(n), &peers).is_some();
    assert!(!redirects_at(120));
    assert!(redirects_at(140));
    assert!(redirects_at(125), "still above half the margin");
    assert!(!redirects_at(105));
    assert!(!redirects_at(125), "below the full margin");
}

#[test]
fn drain_fills_least_loaded_server_then_rotates() {
    let mut balancer = Balancer::new(OWN_ID);
    let mut drain = |peers: &[PeerLoad], clients: usize| {
        let mut counts = [0; 5];
        for _ in 0..clients {
            let targets = server_numbers(&balancer.drain_targets(peers));
            assert!(targets.len() <= MAX_TARGETS);
            counts[targets[0]] += 1;
        }
        counts
    };
    assert_eq!(
        drain(&peers_with(&[100, 100, 100, 100]), 200),
        [0, 50, 50, 50, 50]
    );
    let later: Vec<PeerLoad> = peers_with(&[1000, 0, 990])
        .into_iter()
        .map(|peer| PeerLoad {
            load: Load {
                seq: 2,
                ..peer.load
            },
            ..peer
        })
        .collect();
    assert_eq!(drain(&later, 1010), [0, 0, 1000, 10, 0]);
}

#[test]
fn redirect_counts_are_bounded() {
    let mut balancer = Balancer::new(OWN_ID);
    for n in 1..=200 {
        balancer.drain_targets(&[peer(n, load(1))]);
        assert!(balancer.redirects.len() <= 2);
    }
}

#[test]
fn two_servers_break_ties_differently() {
    let peers = peers_with(&[10, 10, 10, 10]);
    let first = |own: u128| {
        server_numbers(&Balancer::new(RunId::from_u128(own << 8)).drain_targets(&peers))[0]
    };
    let chosen: std::collections::HashSet<usize> = (0..8).map(first).collect();
    assert!(chosen.len() > 1, "{chosen:?}");
}

/// A simulated cluster whose servers place clients independently, based on stale reports.
struct Cluster {
    loads: Vec<Load>,
    reported: Vec<PeerLoad>,
    balancers: Vec<Balancer>,
    redirected: usize,
}

impl Cluster {
    fn new(servers: u8) -> Self {
        let reported: Vec<PeerLoad> = (0..servers).map(|n| peer(n, load(0))).collect();
        Cluster {
            loads: vec![load(0); usize::from(servers)],
            balancers: reported.iter().map(|peer| Balancer::new(peer.id)).collect(),
            reported,
            redirected: 0,
        }
    }

    fn report(&mut self) {
        for (peer, load) in self.reported.iter_mut().zip(&self.loads) {
            peer.load = Load {
                seq: peer.load.seq + 1,
                ..*load
            };
        }
    }

    /// Connects one client to `server`, which may redirect it.
    fn connect(&mut self, server: usize) {
        let peers: Vec<PeerLoad> = self
            .reported
            .iter()
            .enumerate()
            .filter(|(n, _)| *n != server)
            .map(|(_, peer)| *peer)
            .collect();
        let target = place(&mut self.balancers[server], &self.loads[server], &peers)
            .first()
            .copied();
        self.redirected += usize::from(target.is_some());
        self.loads[target.unwrap_or(server)].clients += 1;
    }

    /// Returns the difference between the highest and the lowest client count.
    fn spread(&self) -> u32 {
        let clients = || self.loads.iter().map(|load| load.clients);
        clients().max().unwrap() - clients().min().unwrap()
    }
}

fn any_load() -> impl Strategy<Value = Load> {
    let clients = prop_oneof![0u32..30, 0u32..5_000];
    let max = prop_oneof![Just(0u32), 1u32..50, Just(5_000u32), Just(u32::MAX)];
    (
        clients,
        max,
        any::<u16>(),
        prop_oneof![Just(0u64), any::<u64>()],
        prop::bool::weighted(0.1),
        0u32..3,
    )
        .prop_map(|(clients, max_clients, cpu, queued, draining, seq)| Load {
            seq,
            clients,
            max_clients,
            cpu,
            queued,
            draining,
            ..Load::default()
        })
}

proptest! {
    /// Checks the redirect targets for arbitrary loads and arbitrary earlier decisions.
    #[test]
    fn redirects_avoid_full_draining_and_busier_servers(
        rounds in prop::collection::vec(
            (any_load(), prop::collection::vec(any_load(), 0..6)),
            1..20,
        ),
    ) {
        let mut balancer = Balancer::new(OWN_ID);
        for (own, loads) in rounds {
            let peers: Vec<PeerLoad> = (1..).zip(loads).map(|(n, load)| peer(n, load)).collect();
            let scores = balancer.score_servers(&own, &peers);
            let expected: Vec<u32> =
                peers.iter().map(|peer| balancer.estimated_clients(peer)).collect();
            let Some(targets) = balancer.place(&own, &peers) else { continue };
            prop_assert!(!targets.is_empty() && targets.len() <= MAX_TARGETS);
            let forced = own.draining || is_full(&own, own.clients);
            let mut last = f64::MIN;
            for n in server_numbers(&targets) {
                let PeerLoad { load, .. } = peers[n - 1];
                prop_assert!(!load.draining && expected[n - 1] < load.max_clients);
                let candidate =
                    scores.candidates.iter().find(|c| server_number(c.peer.addr) == n).unwrap();
                prop_assert!(forced || candidate.score < scores.own_score);
                prop_assert!(candidate.score >= last, "best first");
                last = candidate.score;
            }
            let has_capacity = |load: &Load| !load.draining && !is_full(load, load.clients);
            for n in server_numbers(&balancer.drain_targets(&peers)) {
                let load = peers[n - 1].load;
                prop_assert!(!load.draining);
                prop_assert!(
                    has_capacity(&load) || is_unreported(&load),
                    "full servers are never targets"
                );
            }
            prop_assert!(balancer.redirects.len() <= peers.len().max(6));
        }
    }

    #[test]
    fn no_redirects_within_margin(
        min_clients in 0u32..10_000,
        excess in prop::collection::vec(0.0f64..1.0, 1..8),
        cpu in 0u16..1000,
    ) {
        let margin = (f64::from(min_clients) * MARGIN_PER_MILLE / 1000.0).max(MIN_MARGIN);
        let load = |fraction: f64| Load {
            cpu,
            clients: min_clients + (margin * fraction) as u32,
            max_clients: u32::MAX,
            ..load(0)
        };
        let peers: Vec<PeerLoad> =
            (1..).zip(&excess[1..]).map(|(n, fraction)| peer(n, load(*fraction))).collect();
        prop_assert!(place_once(load(excess[0]), &peers).is_empty());
    }
}

proptest! {
    // Each case makes thousands of decisions.
    #![proptest_config(ProptestConfig::with_cases(40))]

    /// A cluster has three servers, and 1,000 clients all connect to the first one.
    #[test]
    fn clients_of_single_entry_point_are_spread(report_interval in 1usize..200) {
        let mut cluster = Cluster::new(3);
        for n in 0..1000 {
            if n % report_interval == 0 {
                cluster.report();
            }
            cluster.connect(0);
        }
        // The limit is the margin, which is a fifth of the fair share of 333, plus slack for stale
        // reports.
        let client_counts: Vec<_> = cluster.loads.iter().map(|load| load.clients).collect();
        prop_assert!(cluster.spread() <= 110, "{:?}", client_counts);
    }

    /// Clients connect to random servers, with a bias toward lower numbers.
    #[test]
    fn spread_is_bounded_by_margin_and_report_delay(
        servers in 2u8..6,
        report_interval in 1usize..50,
        picks in prop::collection::vec((0usize..6, 0usize..6), 1500),
    ) {
        let mut cluster = Cluster::new(servers);
        let servers = usize::from(servers);
        for (n, (a, b)) in picks.into_iter().enumerate() {
            if n % report_interval == 0 {
                cluster.report();
            }
            cluster.connect(a.min(b) % servers);
        }
        let margin = (1500.0 / servers as f64 * MARGIN_PER_MILLE / 1000.0).max(MIN_MARGIN);
        let allowed = 2.0 * margin + report_interval as f64;
        prop_assert!(
            f64::from(cluster.spread()) <= allowed,
            "{} of {allowed}: {:?}",
            cluster.spread(),
            cluster.loads.iter().map(|load| load.clients).collect::<Vec<_>>()
        );
    }

    /// Clients connect round-robin.
    #[test]
    fn balanced_clusters_cause_no_redirects(servers in 1u8..6, report_interval in 1usize..8) {
        let mut cluster = Cluster::new(servers);
        for n in 0..2000 {
            if n % report_interval == 0 {
                cluster.report();
            }
            cluster.connect(n % usize::from(servers));
        }
        prop_assert_eq!(cluster.redirected, 0);
    }

    /// A load that oscillates by one client toggles redirecting at most once.
    #[test]
    fn redirecting_does_not_flap(
        own in 0u32..2_000,
        client_counts in prop::collection::vec(0u32..2_000, 1..5),
    ) {
        let peers = peers_with(&client_counts);
        let mut balancer = Balancer::new(OWN_ID);
        let mut toggles = 0;
        let mut previous = None;
        for n in 0..50u32 {
            balancer.redirects.clear();
            balancer.place(&load(own + n % 2), &peers);
            let toggled = previous.is_some_and(|previous| previous != balancer.is_redirecting);
            toggles += u32::from(toggled);
            previous = Some(balancer.is_redirecting);
        }
        prop_assert!(toggles <= 1, "{toggles}");
    }
}
