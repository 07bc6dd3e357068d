//! Scripted tests of [`LinkArbiter`], which selects one link (TCP connection) per pair of servers.
//!
//! The server with the lower ID selects, or *adopts*, the link. The arbiter under test belongs to
//! server 2. It therefore selects the link to server 3, whereas server 1 selects the link to it.

use super::*;
use hubbub_shared::clock;

const OUTBOUND: bool = true;
const INBOUND: bool = false;

struct Fixture {
    start: Instant,
    arbiter: LinkArbiter,
}

fn id(server: u128) -> RunId {
    RunId::from_u128(server)
}

fn addr(server: u128) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, server as u8], 7001))
}

fn member(server: u128) -> Member {
    Member {
        id: id(server),
        generation: 0,
        name: format!("s{server}"),
        pid: 1,
        client_addr: addr(server),
        peer_addr: addr(server),
        version: "0.1.0".to_owned(),
    }
}

fn dial(server: u128) -> ArbiterAction {
    ArbiterAction::Dial {
        peer: id(server),
        addr: addr(server),
    }
}

fn activate(link: u64, server: u128) -> ArbiterAction {
    ArbiterAction::Activate {
        link,
        peer: id(server),
    }
}

fn close(link: u64, reason: LinkCloseReason) -> ArbiterAction {
    ArbiterAction::Close { link, reason }
}

fn lost(server: u128) -> ArbiterAction {
    ArbiterAction::Lost { peer: id(server) }
}

fn suspect(server: u128) -> ArbiterAction {
    ArbiterAction::Suspect { peer: id(server) }
}

impl Fixture {
    fn new() -> Self {
        Fixture {
            start: clock::now(),
            arbiter: LinkArbiter::new(id(2)),
        }
    }

    /// Applies `event` at `ms` milliseconds after the start, and returns the resulting actions.
    fn at(&mut self, ms: u64, event: impl FnOnce(&mut LinkArbiter, Instant)) -> Vec<ArbiterAction> {
        event(&mut self.arbiter, self.start + Duration::from_millis(ms));
        std::iter::from_fn(|| self.arbiter.poll()).collect()
    }

    /// Applies jitter to pending backoffs and returns the next deadline, in milliseconds after the
    /// start.
    fn next_deadline(&mut self, ms: u64) -> Option<u64> {
        assert_eq!(
            self.at(ms, |arbiter, now| arbiter.handle_timeout(now, 0.5)),
            []
        );
        let deadline = self.arbiter.deadline()?;
        Some(deadline.saturating_duration_since(self.start).as_millis() as u64)
    }

    /// Returns a fixture that has dialed server 3 and adopted link 1 at 0 ms.
    fn linked_to_server_3() -> Self {
        let mut fixture = Fixture::new();
        assert_eq!(
            fixture.at(0, |arbiter, now| arbiter.add_peer(now, &member(3))),
            [dial(3)]
        );
        let adopted = fixture.at(0, |arbiter, now| {
            arbiter.on_handshake(now, 1, id(3), OUTBOUND)
        });
        assert_eq!(adopted, [ArbiterAction::Adopt { link: 1 }, activate(1, 3)]);
        fixture
    }
}

#[test]
fn lower_id_dials_immediately_and_adopts() {
    let mut fixture = Fixture::linked_to_server_3();
    assert_eq!(fixture.arbiter.deadline(), None);
    assert_eq!(
        fixture.at(9, |arbiter, now| arbiter.add_peer(now, &member(3))),
        [],
        "already known"
    );
    assert_eq!(
        fixture.at(9, |arbiter, now| arbiter.add_peer(now, &member(2))),
        [],
        "own ID is ignored"
    );
}

#[test]
fn higher_id_waits_for_dial_and_adoption() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture.at(0, |arbiter, now| arbiter.add_peer(now, &member(1))),
        []
    );
    assert_eq!(
        fixture.at(100, |arbiter, now| arbiter.on_handshake(
            now,
            1,
            id(1),
            INBOUND
        )),
        []
    );
    assert_eq!(
        fixture.at(200, |arbiter, now| arbiter.on_adopted(now, 1)),
        [activate(1, 1)]
    );
    assert_eq!(
        fixture.at(300, |arbiter, now| arbiter.on_adopted(now, 1)),
        [],
        "adopted twice"
    );
    assert_eq!(fixture.arbiter.deadline(), None);
}

#[test]
fn higher_id_dials_after_fallback_delay() {
    let mut fixture = Fixture::new();
    fixture.at(0, |arbiter, now| arbiter.add_peer(now, &member(1)));
    assert_eq!(fixture.next_deadline(2_999), Some(3_000));
    assert_eq!(
        fixture.at(3_000, |arbiter, now| arbiter.handle_timeout(now, 0.5)),
        [dial(1)]
    );
    assert_eq!(
        fixture.at(3_100, |arbiter, now| arbiter.on_handshake(
            now,
            1,
            id(1),
            OUTBOUND
        )),
        []
    );
    assert_eq!(fixture.next_deadline(3_100), Some(8_100));
    assert_eq!(
        fixture.at(8_100, |arbiter, now| arbiter.handle_timeout(now, 0.5)),
        [close(1, LinkCloseReason::NotAdopted)]
    );
    assert!(fixture.next_deadline(8_100) > Some(8_100));
}

#[test]
fn higher_id_switches_to_newly_adopted_link() {
    let mut fixture = Fixture::new();
    fixture.at(0, |arbiter, now| arbiter.add_peer(now, &member(1)));
    for link in 1..=3 {
        assert_eq!(
            fixture.at(10, |arbiter, now| arbiter.on_handshake(
                now,
                link,
                id(1),
                INBOUND
            )),
            []
        );
    }
    assert_eq!(
        fixture.at(20, |arbiter, now| arbiter.on_adopted(now, 2)),
        [
            close(1, LinkCloseReason::Replaced),
            close(3, LinkCloseReason::Replaced),
            activate(2, 1)
        ]
    );
    assert_eq!(
        fixture.at(30, |arbiter, now| arbiter.on_adopted(now, 1)),
        [],
        "already closed"
    );
    fixture.at(40, |arbiter, now| {
        arbiter.on_handshake(now, 4, id(1), INBOUND)
    });
    assert_eq!(
        fixture.at(50, |arbiter, now| arbiter.on_adopted(now, 4)),
        [lost(1), close(2, LinkCloseReason::Replaced), activate(4, 1)]
    );
}

#[test]
fn simultaneous_dial_keeps_first_link() {
    let mut fixture = Fixture::linked_to_server_3();
    assert_eq!(
        fixture.at(1_999, |arbiter, now| arbiter.on_handshake(
            now,
            2,
            id(3),
            INBOUND
        )),
        [close(2, LinkCloseReason::Redundant)]
    );
    let actions = fixture.at(2_000, |arbiter, now| {
        arbiter.on_handshake(now, 3, id(3), INBOUND)
    });
    assert_eq!(
        actions,
        [
            lost(3),
            close(1, LinkCloseReason::Replaced),
            ArbiterAction::Adopt { link: 3 },
            activate(3, 3)
        ]
    );
}

#[test]
fn late_outbound_link_is_closed_as_redundant() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture.at(0, |arbiter, now| arbiter.add_peer(now, &member(3))),
        [dial(3)]
    );
    fixture.at(10, |arbiter, now| {
        arbiter.on_handshake(now, 1, id(3), INBOUND)
    });
    assert_eq!(
        fixture.at(2_900, |arbiter, now| arbiter.on_handshake(
            now,
            2,
            id(3),
            OUTBOUND
        )),
        [close(2, LinkCloseReason::Redundant)]
    );
}

#[test]
fn only_stable_link_is_redialed_without_backoff() {
    let mut fixture = Fixture::linked_to_server_3();
    assert_eq!(
        fixture.at(10_000, |arbiter, now| arbiter.on_link_lost(now, 1)),
        [lost(3), suspect(3), dial(3)]
    );
    fixture.at(10_000, |arbiter, now| {
        arbiter.on_handshake(now, 2, id(3), OUTBOUND)
    });
    assert_eq!(
        fixture.at(19_999, |arbiter, now| arbiter.on_link_lost(now, 2)),
        [lost(3), suspect(3)]
    );
    let due = fixture.next_deadline(19_999).expect("a dial is scheduled");
    assert!((20_049..=20_099).contains(&due), "{due}");
    assert_eq!(
        fixture.at(due + 1, |arbiter, now| arbiter.handle_timeout(now, 0.0)),
        [dial(3)]
    );
}

#[test]
fn backoff_doubles_up_to_five_seconds() {
    let mut fixture = Fixture::new();
    let mut now_ms = 0;
    let mut backoff = 100;
    assert_eq!(
        fixture.at(0, |arbiter, now| arbiter.add_peer(now, &member(3))),
        [dial(3)]
    );
    for round in 0..100 {
        let actions = fixture.at(now_ms, |arbiter, now| {
            arbiter.on_dial_failed(now, id(3), DialError::Unreachable)
        });
        assert_eq!(
            actions.len(),
            usize::from(round == 0),
            "suspected only once"
        );
        let due = fixture.next_deadline(now_ms).expect("a dial is scheduled");
        assert!(
            (now_ms + backoff / 2..=now_ms + backoff).contains(&due),
            "{due}"
        );
        (now_ms, backoff) = (due + 1, (backoff * 2).min(5_000));
        assert_eq!(
            fixture.at(now_ms, |arbiter, now| arbiter.handle_timeout(now, 0.9)),
            [dial(3)]
        );
    }
}

#[test]
fn dead_process_is_reported_once_per_outage() {
    let mut fixture = Fixture::linked_to_server_3();
    for (link, ms) in [(1, 20_000), (2, 40_000)] {
        assert_eq!(
            fixture.at(ms, |arbiter, now| arbiter.on_link_lost(now, link)),
            [lost(3), suspect(3), dial(3)]
        );
        let refused = |arbiter: &mut LinkArbiter, now| {
            arbiter.on_dial_failed(now, id(3), DialError::ConnectionRefused)
        };
        assert_eq!(
            fixture.at(ms, refused),
            [ArbiterAction::Dead { peer: id(3) }]
        );
        fixture.next_deadline(ms);
        assert_eq!(
            fixture.at(ms + 200, |arbiter, now| arbiter.handle_timeout(now, 0.0)),
            [dial(3)]
        );
        assert_eq!(fixture.at(ms + 200, refused), []);
        fixture.at(ms + 300, |arbiter, now| {
            arbiter.on_handshake(now, link + 1, id(3), INBOUND)
        });
    }
}

#[test]
fn conflict_is_reported_once_and_retried_periodically() {
    let mut fixture = Fixture::new();
    fixture.at(0, |arbiter, now| arbiter.add_peer(now, &member(3)));
    let reject = |text: &'static str| {
        move |arbiter: &mut LinkArbiter, now| {
            arbiter.on_dial_failed(
                now,
                id(3),
                DialError::Rejected(RejectCode::NameTaken, text.to_owned()),
            )
        }
    };
    let conflict = |message: &str| ArbiterAction::Conflict {
        peer: id(3),
        code: RejectCode::NameTaken,
        message: message.to_owned(),
    };
    assert_eq!(
        fixture.at(0, reject("s2 is taken")),
        [conflict("s2 is taken")]
    );
    assert_eq!(fixture.next_deadline(0), Some(5_000));
    assert_eq!(
        fixture.at(5_000, |arbiter, now| arbiter.handle_timeout(now, 0.0)),
        [dial(3)]
    );
    assert_eq!(fixture.at(5_000, reject("s2 is taken")), []);
    assert_eq!(
        fixture.at(10_000, |arbiter, now| arbiter.handle_timeout(now, 0.0)),
        [dial(3)]
    );
    assert_eq!(
        fixture.at(10_000, reject("s2 is taken by s9")),
        [conflict("s2 is taken by s9")]
    );
}

#[test]
fn removing_peer_closes_links_without_duplicating_dials() {
    let mut fixture = Fixture::linked_to_server_3();
    let actions = fixture.at(5, |arbiter, _| arbiter.remove_peer(id(3)));
    assert_eq!(actions, [lost(3), close(1, LinkCloseReason::NotMember)]);
    assert_eq!(
        fixture.at(6, |arbiter, now| arbiter.on_handshake(
            now,
            2,
            id(3),
            INBOUND
        )),
        [close(2, LinkCloseReason::NotMember)]
    );
    assert_eq!(
        fixture.at(7, |arbiter, now| arbiter.add_peer(now, &member(3))),
        [dial(3)]
    );
    assert_eq!(fixture.at(8, |arbiter, _| arbiter.remove_peer(id(3))), []);
    assert_eq!(
        fixture.at(9, |arbiter, now| arbiter.add_peer(now, &member(3))),
        [],
        "a dial is in progress"
    );
    let adopted = fixture.at(10, |arbiter, now| {
        arbiter.on_handshake(now, 3, id(3), OUTBOUND)
    });
    assert_eq!(adopted, [ArbiterAction::Adopt { link: 3 }, activate(3, 3)]);
}

#[test]
fn unexpected_adopt_and_excess_links_are_closed() {
    let mut fixture = Fixture::linked_to_server_3();
    assert_eq!(
        fixture.at(1, |arbiter, now| arbiter.on_adopted(now, 1)),
        [
            lost(3),
            suspect(3),
            close(1, LinkCloseReason::UnexpectedAdopt)
        ]
    );
    fixture.at(2, |arbiter, now| arbiter.add_peer(now, &member(1)));
    for link in 10..10 + MAX_PENDING_LINKS as u64 {
        assert_eq!(
            fixture.at(3, |arbiter, now| arbiter.on_handshake(
                now,
                link,
                id(1),
                INBOUND
            )),
            []
        );
    }
    assert_eq!(
        fixture.at(4, |arbiter, now| arbiter.on_handshake(
            now,
            99,
            id(1),
            INBOUND
        )),
        [close(10, LinkCloseReason::NotAdopted)]
    );
}
