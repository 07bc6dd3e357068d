//! Tests of the gossip membership protocol on a simulated network: discovery, failure detection and
//! convergence.

#![allow(clippy::unwrap_used)]

mod cluster;

use cluster::{SimCluster, addr, keys};
use hubbub_cluster::crypto::{KeyRing, PacketError};
use hubbub_cluster::membership::{GossipConfig, MAX_MEMBERS, MemberEvent, MemberState, Membership};
use hubbub_cluster::{Load, Member};
use hubbub_testkit::network::Conditions;
use proptest::prelude::*;
use std::net::SocketAddr;
use std::time::Duration;

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn lossy() -> Conditions {
    Conditions {
        delay: (Duration::from_micros(50), Duration::from_millis(30)),
        loss_per_10k: 100,
        duplicates_per_10k: 100,
    }
}

/// Starts a cluster, runs it until it has converged, and clears the events recorded so far.
fn converged_cluster(seed: u64, servers: usize, conditions: Conditions) -> SimCluster {
    let mut cluster = SimCluster::start(seed, servers, conditions);
    cluster
        .run_until(secs(10), SimCluster::is_converged)
        .expect("the cluster converges");
    cluster.run_for(secs(3));
    cluster.clear_events();
    cluster
}

#[test]
fn cluster_converges_when_all_join_through_one_server() {
    for (seed, servers) in [(1, 2), (2, 5), (3, 20)] {
        let mut cluster = SimCluster::start(seed, servers, lossy());
        let elapsed = cluster.run_until(secs(10), SimCluster::is_converged);
        assert!(
            elapsed.is_some_and(|t| t <= secs(4)),
            "{servers} servers took {elapsed:?}"
        );
    }
}

#[test]
fn new_server_is_discovered_within_two_seconds() {
    for seed in 0..20 {
        let mut cluster = converged_cluster(
            seed,
            5,
            Conditions {
                loss_per_10k: 0,
                ..lossy()
            },
        );
        cluster.kill(4);
        cluster.run_for(secs(30));
        cluster.start_server(4, &[2]);
        let elapsed = cluster.run_until(secs(2), SimCluster::is_converged);
        assert!(elapsed.is_some(), "seed {seed}");
    }
}

#[test]
fn killed_server_is_detected_within_ten_seconds() {
    let mut times = Vec::new();
    for seed in 0..100 {
        let mut cluster = converged_cluster(seed, 5, lossy());
        cluster.run_for(Duration::from_millis(seed * 37));
        cluster.kill((seed % 5) as usize);
        times.push(
            cluster
                .run_until(secs(60), SimCluster::is_converged)
                .expect("the failure is detected"),
        );
        assert_eq!(
            cluster.down_event_count(),
            4,
            "only the killed server is declared down"
        );
    }
    times.sort();
    assert!(
        times[98] <= secs(10),
        "p99 is {:?}, the median {:?}",
        times[98],
        times[50]
    );
}

#[test]
fn one_percent_packet_loss_marks_no_server_down() {
    let mut cluster = converged_cluster(11, 5, lossy());
    cluster.run_for(secs(3600));
    assert_eq!(cluster.down_event_count(), 0);
    assert!(cluster.is_converged());
}

#[test]
fn heavy_packet_loss_between_two_servers_marks_neither_down() {
    let mut cluster = converged_cluster(
        12,
        2,
        Conditions {
            loss_per_10k: 500,
            ..lossy()
        },
    );
    cluster.run_for(secs(600));
    assert_eq!(cluster.down_event_count(), 0);
}

#[test]
fn cluster_converges_within_ten_seconds_after_partition() {
    for (seed, partition_secs) in [(1, 8), (2, 30), (3, 30), (4, 300), (5, 30), (6, 30)] {
        let mut cluster = converged_cluster(seed, 5, lossy());
        let minority = [addr(0), addr(1)];
        let majority = [addr(2), addr(3), addr(4)];
        cluster.network.partition(&minority, &majority);
        cluster.run_for(secs(partition_secs));
        cluster.network.heal();
        let elapsed = cluster.run_until(secs(30), SimCluster::is_converged);
        assert!(
            elapsed.is_some_and(|t| t <= secs(10)),
            "seed {seed}: {elapsed:?}"
        );
        // After a long partition, some server must have been declared dead and have rejoined.
        let rejoined = |e: &(Duration, MemberEvent)| matches!(e.1, MemberEvent::Rejoined(_));
        assert!(
            partition_secs < 30
                || cluster
                    .servers
                    .iter()
                    .any(|s| s.events.iter().any(rejoined))
        );
    }
}

#[test]
fn server_rejoins_after_one_hour_of_isolation() {
    let mut cluster = converged_cluster(7, 3, lossy());
    cluster.network.partition(&[addr(1)], &[addr(0), addr(2)]);
    cluster.run_for(secs(3700));
    assert_eq!(cluster.membership(1).live_count(), 0);
    assert_eq!(
        cluster.membership(1).members().count(),
        0,
        "dead members expire after an hour"
    );
    cluster.network.heal();
    assert!(
        cluster
            .run_until(secs(15), SimCluster::is_converged)
            .is_some(),
        "the server keeps contacting its seed addresses"
    );
}

#[test]
fn one_way_partition_marks_no_server_down() {
    let mut cluster = converged_cluster(8, 5, Conditions::default());
    cluster.network.cut(addr(1), addr(3));
    cluster.run_for(secs(300));
    assert_eq!(
        cluster.down_event_count(),
        0,
        "indirect pings through other servers still reach server 3"
    );
}

#[test]
fn graceful_leave_is_not_reported_as_failure() {
    for seed in 0..10 {
        let mut cluster = converged_cluster(seed, 8, lossy());
        cluster.with_membership(3, |m, now| m.leave(now));
        cluster.run_for(secs(3));
        for other in (0..8).filter(|s| *s != 3) {
            assert_eq!(
                cluster.state_of(other, 3),
                Some(MemberState::Left),
                "seed {seed}, server {other}"
            );
            let left =
                |e: &&(Duration, MemberEvent)| matches!(&e.1, MemberEvent::Down { left: true, .. });
            assert_eq!(cluster.servers[other].events.iter().filter(left).count(), 1);
        }
        let traffic = cluster.membership(3).traffic();
        let peer_id = cluster.id(0);
        // None of these calls may send a packet.
        cluster.with_membership(3, |m, now| m.set_load(now, Load::default()));
        cluster.with_membership(3, |m, now| m.suspect(now, peer_id));
        cluster.with_membership(3, |m, now| m.mark_dead(now, peer_id));
        cluster.with_membership(3, |m, now| m.announce(now, addr(0)));
        cluster.run_for(secs(10));
        assert_eq!(
            cluster.membership(3).traffic().packets_out,
            traffic.packets_out,
            "a server sends nothing after leaving"
        );
        assert_eq!(cluster.membership(3).deadline(), None);
    }
}

#[test]
fn server_killed_while_draining_counts_as_having_left() {
    let mut cluster = converged_cluster(9, 5, Conditions::default());
    cluster.with_membership(2, |m, now| {
        m.set_load(
            now,
            Load {
                draining: true,
                ..Load::default()
            },
        )
    });
    cluster.run_for(secs(2));
    cluster.kill(2);
    cluster.run_for(secs(15));
    assert_eq!(cluster.state_of(0, 2), Some(MemberState::Left));
}

#[test]
fn latest_load_propagates_to_all_servers() {
    let mut cluster = converged_cluster(10, 5, lossy());
    for clients in 1..=30 {
        cluster.with_membership(1, |m, now| {
            m.set_load(
                now,
                Load {
                    clients,
                    ..Load::default()
                },
            )
        });
        cluster.run_for(Duration::from_millis(100));
    }
    cluster.run_for(secs(3));
    for other in [0, 2, 3, 4] {
        let load = cluster
            .membership(other)
            .members()
            .find(|m| m.member.peer_addr == addr(1))
            .unwrap()
            .load;
        assert_eq!(load.clients, 30, "server {other}");
    }
    cluster.kill(4);
    cluster.start_server(4, &[0]);
    cluster.run_for(secs(3));
    let load = cluster
        .membership(4)
        .members()
        .find(|m| m.member.peer_addr == addr(1))
        .unwrap()
        .load;
    assert_eq!(load.clients, 30, "a new server also receives the load");
}

#[test]
fn restart_on_same_address_emits_down_then_up() {
    let mut cluster = converged_cluster(13, 5, lossy());
    let old = cluster.id(2);
    cluster.kill(2);
    cluster.start_server(2, &[0]);
    let new = cluster.id(2);
    cluster.run_for(secs(3));
    for other in [0, 1, 3, 4] {
        let events: Vec<_> = cluster.servers[other]
            .events
            .iter()
            .map(|(_, event)| event.clone())
            .collect();
        assert_eq!(events.len(), 2, "server {other}: {events:?}");
        assert!(
            matches!(&events[0], MemberEvent::Down { member, left: false } if member.id == old)
        );
        assert!(matches!(&events[1], MemberEvent::Up(member) if member.id == new));
    }
    assert!(cluster.is_converged());
}

#[test]
fn resumed_server_rejoins_without_declaring_peers_down() {
    for (seed, timeout_first) in [(14, true), (15, false), (16, true), (17, false)] {
        let mut cluster = converged_cluster(seed, 5, lossy());
        let id = cluster.id(1);
        cluster.suspend(1);
        cluster.run_for(secs(30));
        assert!(
            cluster.is_converged(),
            "the peers declare the suspended server down"
        );
        cluster.clear_events();
        cluster.resume(1, timeout_first);
        assert!(
            cluster
                .run_until(secs(10), SimCluster::is_converged)
                .is_some()
        );
        assert_eq!(
            cluster.down_event_count(),
            0,
            "no server declares another down"
        );
        let rejoined =
            |e: &(Duration, MemberEvent)| matches!(&e.1, MemberEvent::Rejoined(me) if me.id == id);
        assert!(cluster.servers[1].events.iter().any(rejoined));
        // A server increments its generation when it rejoins after being declared down.
        assert!(cluster.membership(1).me().generation > 0);
        let up_again = |e: &(Duration, MemberEvent)| matches!(&e.1, MemberEvent::Up(m) if m.id == id && m.generation > 0);
        assert!(
            [0, 2, 3, 4]
                .iter()
                .all(|other| cluster.servers[*other].events.iter().any(up_again))
        );
    }
}

#[test]
fn suspicion_is_refuted() {
    let mut cluster = converged_cluster(18, 5, lossy());
    let id = cluster.id(1);
    cluster.with_membership(0, |m, now| m.suspect(now, id));
    assert_eq!(cluster.state_of(0, 1), Some(MemberState::Suspect));
    cluster.run_for(secs(1));
    assert_eq!(cluster.state_of(0, 1), Some(MemberState::Alive));
    cluster.run_for(secs(10));
    assert_eq!(cluster.down_event_count(), 0);
    assert_eq!(
        cluster.membership(1).me().generation,
        0,
        "the server was never declared down"
    );
}

#[test]
fn mark_dead_takes_effect_immediately() {
    let mut cluster = converged_cluster(19, 5, lossy());
    let id = cluster.id(1);
    cluster.kill(1);
    cluster.with_membership(0, |m, now| m.mark_dead(now, id));
    assert_eq!(cluster.state_of(0, 1), Some(MemberState::Down));
    assert!(
        cluster
            .run_until(secs(1), SimCluster::is_converged)
            .is_some(),
        "the state propagates to all peers"
    );
}

#[test]
fn clock_jumps_mark_no_server_down() {
    let mut cluster = converged_cluster(20, 5, lossy());
    cluster.servers[1].clock_skew_ms = 86_400_000;
    cluster.servers[2].clock_skew_ms = -86_400_000;
    cluster.run_for(secs(120));
    assert_eq!(cluster.down_event_count(), 0);
    assert!(cluster.is_converged());
}

#[test]
fn replayed_and_forged_packets_are_rejected() {
    let mut cluster = converged_cluster(21, 5, Conditions::default());
    cluster.captured = Some(Vec::new());
    cluster.run_for(secs(5));
    let captured = cluster.captured.take().unwrap();
    assert!(captured.len() > 20);
    cluster.kill(3);
    cluster.run_for(secs(20));
    assert!(cluster.is_converged());
    cluster.clear_events();

    for (from, to, packet) in captured {
        let server = (0..5).find(|s| addr(*s) == to).unwrap();
        if server == 3 {
            continue;
        }
        let result = cluster.with_membership(server, |m, now| m.handle_packet(now, from, &packet));
        assert_eq!(result, Err(PacketError::Replayed));
        let mut forged = packet.clone();
        forged[50] ^= 1;
        let result = cluster.with_membership(server, |m, now| m.handle_packet(now, from, &forged));
        assert_eq!(result, Err(PacketError::Unauthenticated));
    }
    cluster.run_for(secs(5));
    assert!(cluster.servers.iter().all(|s| s.events.is_empty()));
    assert!(cluster.is_converged());
}

#[test]
fn only_loopback_peers_are_accepted_without_secret() {
    let cluster = SimCluster::start(22, 3, Conditions::default());
    let now = cluster.now(0);
    let me = cluster.membership(0).me().clone();
    let other = Member {
        peer_addr: "127.0.0.1:7001".parse().unwrap(),
        ..cluster.membership(1).me().clone()
    };
    let no_secret = || GossipConfig {
        seed: Some(1),
        keys: KeyRing::new("lab", &[]),
        max_packet: 1400,
    };

    let mut receiver = Membership::new(
        Member {
            peer_addr: "127.0.0.1:7002".parse().unwrap(),
            ..me.clone()
        },
        no_secret(),
        now,
    );
    receiver.announce(now, addr(1));
    assert_eq!(receiver.poll(), None);

    let mut local = Membership::new(other, no_secret(), now);
    local.announce(now, "127.0.0.1:7002".parse().unwrap());
    let packet = next_packet(&mut local);
    assert_eq!(
        receiver.handle_packet(now, addr(1), &packet),
        Err(PacketError::NotLoopback)
    );
    assert_eq!(
        receiver.handle_packet(now, "127.0.0.1:7001".parse().unwrap(), &packet),
        Ok(())
    );
    assert_eq!(receiver.live_count(), 1);

    // A member that advertises a remote address is rejected, even if its packet comes from
    // loopback.
    let mut remote = Membership::new(
        Member {
            id: cluster.id(2),
            ..me
        },
        no_secret(),
        now,
    );
    remote.announce(now, "127.0.0.1:7002".parse().unwrap());
    let packet = next_packet(&mut remote);
    let from: SocketAddr = "127.0.0.1:7009".parse().unwrap();
    assert_eq!(
        receiver.handle_packet(now, from, &packet),
        Err(PacketError::Malformed)
    );
}

fn next_packet(membership: &mut Membership) -> Vec<u8> {
    match membership.poll() {
        Some(hubbub_cluster::membership::GossipEffect::Send { packet, .. }) => packet,
        other => panic!("expected a packet, got {other:?}"),
    }
}

#[test]
fn members_beyond_limit_are_rejected() {
    let mut cluster = SimCluster::start(26, 3, Conditions::default());
    cluster.kill(2);
    cluster.network.drop_in_flight();
    assert!(
        cluster
            .run_until(secs(5), SimCluster::is_converged)
            .is_some(),
        "lost join requests are retried"
    );
    let me = cluster.membership(1).me().clone();
    let extra_members = (100..100 + MAX_MEMBERS).map(|n| {
        let id = hubbub_shared::RunId::from_u128(n as u128);
        Member {
            id,
            peer_addr: addr(n),
            name: format!("other-{n}"),
            ..me.clone()
        }
    });
    cluster.with_membership(0, |m, now| m.add_members(now, extra_members));
    let rejected_before = cluster.membership(0).traffic().packets_rejected;
    cluster.start_server(2, &[0]);
    cluster.run_for(Duration::from_millis(500));
    assert!(cluster.membership(0).traffic().packets_rejected > rejected_before);
    assert_eq!(cluster.state_of(0, 2), None, "the member table is full");
    assert!(
        cluster.state_of(0, 1).is_some(),
        "existing members are unaffected"
    );
}

#[test]
fn invalid_size_or_version_yields_specific_error() {
    let mut cluster = SimCluster::start(27, 2, Conditions::default());
    let mut receive =
        |packet: &[u8]| cluster.with_membership(0, |m, now| m.handle_packet(now, addr(1), packet));
    assert_eq!(receive(&[1; 1401]), Err(PacketError::TooLong));
    assert_eq!(receive(&[1; 68]), Err(PacketError::TooShort));
    assert_eq!(receive(&[]), Err(PacketError::TooShort));
    assert_eq!(receive(&[2; 100]), Err(PacketError::VersionMismatch));
    assert_eq!(receive(&[1; 100]), Err(PacketError::Unauthenticated));
    assert_eq!(cluster.membership(0).traffic().packets_rejected, 5);
}

#[test]
fn simulation_is_deterministic() {
    let simulate = |seed| {
        let mut cluster = SimCluster::start(seed, 6, lossy());
        cluster.captured = Some(Vec::new());
        cluster.run_for(secs(10));
        cluster.kill(2);
        cluster.run_for(secs(20));
        (
            cluster.captured.take(),
            cluster
                .servers
                .into_iter()
                .map(|s| s.events)
                .collect::<Vec<_>>(),
        )
    };
    assert!(simulate(23) == simulate(23));
    assert!(simulate(23) != simulate(24));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// The packets are correctly encrypted, so that their content reaches the decoder.
    #[test]
    fn arbitrary_authenticated_payload_does_not_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..1400),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..8),
        truncate_at in any::<prop::sample::Index>(),
        use_random_bytes in any::<bool>(),
    ) {
        let mut cluster = SimCluster::start(25, 3, Conditions::default());
        cluster.captured = Some(Vec::new());
        cluster.run_for(Duration::from_millis(1500));
        let (from, _, packet) = cluster.captured.take().unwrap().pop().unwrap();
        let (mut header, mut data) = keys().open_packet(&packet).unwrap();
        if use_random_bytes {
            data = bytes;
        } else {
            for (index, byte) in &changes {
                let index = index.index(data.len());
                data[index] = *byte;
            }
            data.truncate(1 + truncate_at.index(data.len()));
        }
        header.sequence += 1000;
        let packet = keys().seal_packet([1; 24], header, &data);
        for server in 0..3 {
            let _ = cluster.with_membership(server, |m, now| m.handle_packet(now, from, &packet));
        }
        cluster.run_for(secs(1));
    }
}
