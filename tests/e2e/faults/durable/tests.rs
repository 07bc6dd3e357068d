//! Tests of the durability checker: it must detect every kind of violation in handwritten
//! histories, and none in valid ones.

use super::checker::{self, DurabilityChecker, KINDS, Kind, Observation, RETAINED_ROUNDS};
use crate::faults::guarantees::Guarantee;
use crate::faults::history::Time;
use std::collections::BTreeSet;

/// Histories that violate exactly one guarantee, in the syntax of [`parse_observations`].
///
/// A history is a comma-separated list of steps, and the first number in a step is the item's id. A
/// step that starts with a [`Kind`] means that the hub acknowledged the item. The servers are `s0`,
/// `s1` and `s2`.
const INVALID: &[(Guarantee, &str)] = &[
    (checker::CURSOR, "Message 1, received 1 0, received 1 2"),
    (checker::DELIVERED_ONCE, "received 1 0, received 1 0"),
    (checker::ORDER, "received 2 0, received 1 0"),
    (checker::JOB_AT_LEAST_ONCE, "Job 1, delivered 1 1"),
    (
        checker::ACK_IS_FINAL,
        "Job 1, delivered 1 1, processed 1, acked 1 1, end-round, delivered 1 2",
    ),
    (
        checker::ACK_IS_FINAL,
        "delivered 1 1, delivered 1 2, acked 1 1",
    ),
    (
        checker::ACK_IS_FINAL,
        "delivered 1 1, acked 1 1, delivered 1 1, acked 1 1",
    ),
    (checker::SCHEDULE_ONCE, "Schedule 1"),
    (
        checker::SCHEDULE_ONCE,
        "Schedule 1, fired 1 7, end-round, fired 1 9",
    ),
    (checker::CANCELED, "Cancellation 1, fired 1 7"),
    (checker::CANCELED, "fired 1 7, Cancellation 1"),
    (checker::SESSION, "Mqtt 1"),
    (checker::SESSION, "session-lost"),
    (
        checker::ATTACHMENT,
        "uploaded 1, downloaded 1 0, downloaded 1 1, damaged 1 2",
    ),
    (
        checker::ATTACHMENT,
        "uploaded 1, downloaded 1 0, downloaded 1 1, downloaded 1 2, \
         end-round, reset-confirmations",
    ),
    // A revoked token is accepted by the server that revoked it.
    (
        checker::REVOKED,
        "revoked 1 s0, accepted 1 0 s0, rejected-by-all 1",
    ),
    // It is accepted by a server that started after the revocation.
    (
        checker::REVOKED,
        "revoked 1 s0, starting 1 s3, accepted 1 1 s3, rejected-by-all 1",
    ),
    // It is never rejected by one of the servers.
    (
        checker::REVOKED,
        "revoked 1 s0, rejected 1 0 s0, rejected 1 1 s1, accepted 1 2 s2",
    ),
    // It is accepted again after all servers have rejected it.
    (
        checker::REVOKED,
        "revoked 1 s0, rejected-by-all 1, end-round, accepted 1 2 s2",
    ),
];

const VALID: &[&str] = &[
    "received 1 0, Message 1, received 1 1, received 1 2, received 2 0, end-round",
    "Job 1, delivered 1 2, processed 1, acked 1 2, delivered 1 1",
    "Schedule 1, fired 1 7, fired 1 7, Cancellation 2",
    "mqtt-received 1, Mqtt 1, mqtt-received 1",
    "uploaded 1, downloaded 1 0, downloaded 1 1, downloaded 1 2",
    "revoked 1 s0, accepted 1 2 s2, rejected-by-all 1",
];

fn parse_observations(step: &str) -> Vec<Observation> {
    let words: Vec<&str> = step.split(' ').collect();
    let number = |index: usize| words[index].parse::<usize>().unwrap();
    let id = || number(1) as u64;
    let login = |slot, server: String| Observation::Login {
        id: id(),
        slot,
        server,
        is_accepted: words[0] == "accepted",
    };
    vec![match words[0] {
        "starting" => Observation::Starting {
            slot: number(1),
            server: words[2].into(),
        },
        "received" => Observation::Received {
            id: id(),
            subscriber: number(2),
            stream: "a".into(),
        },
        "delivered" => Observation::JobDelivered {
            id: id(),
            attempt: number(2) as u32,
        },
        "processed" => Observation::JobProcessed(id()),
        "acked" => Observation::JobAcked {
            id: id(),
            attempt: number(2) as u32,
        },
        "fired" => Observation::Fired {
            id: id(),
            seq: number(2) as u64,
        },
        "mqtt-received" => Observation::MqttReceived(id()),
        "session-lost" => Observation::SessionLost,
        "uploaded" => Observation::Uploaded {
            id: id(),
            path: "/file/a".into(),
        },
        "downloaded" => Observation::Downloaded {
            id: id(),
            slot: number(2),
        },
        "damaged" => Observation::Damaged {
            id: id(),
            slot: number(2),
        },
        "revoked" => Observation::Revoked {
            id: id(),
            secret: "tk".into(),
            server: words[2].into(),
        },
        "accepted" | "rejected" => login(number(2), words[3].into()),
        "rejected-by-all" => return (0..3).map(|slot| login(slot, format!("s{slot}"))).collect(),
        name => Observation::Acknowledged(
            *KINDS
                .iter()
                .find(|kind| format!("{kind:?}") == name)
                .unwrap(),
            id(),
        ),
    }]
}

fn violated_by(history: &str) -> BTreeSet<Guarantee> {
    let mut checker = DurabilityChecker::default();
    let now = Time::ZERO;
    for step in
        format!("starting 0 s0, starting 1 s1, starting 2 s2, {history}, end-round").split(", ")
    {
        match step {
            "end-round" => checker.finish_round(now),
            "reset-confirmations" => checker.reset_confirmations(),
            _ => parse_observations(step)
                .iter()
                .for_each(|observation| checker.observe(now, observation)),
        }
    }
    checker
        .violations
        .0
        .iter()
        .map(|violation| violation.guarantee)
        .collect()
}

#[test]
fn every_violation_is_detected() {
    for (guarantee, history) in INVALID {
        assert_eq!(
            violated_by(history),
            BTreeSet::from([*guarantee]),
            "{history}"
        );
    }
    for guarantee in checker::ALL {
        assert!(
            INVALID.iter().any(|(violated, _)| violated == guarantee),
            "no history violates {guarantee:?}"
        );
    }
}

#[test]
fn valid_histories_have_no_violations() {
    for history in VALID {
        assert_eq!(violated_by(history), BTreeSet::new(), "{history}");
    }
}

#[test]
fn memory_is_bounded_across_rounds() {
    let mut checker = DurabilityChecker::default();
    for id in 1..100 {
        checker.observe(Time::ZERO, &Observation::Acknowledged(Kind::Schedule, id));
        // Every round reads the whole channel history, so it reports all earlier schedules again.
        (1..=id).for_each(|id| checker.observe(Time::ZERO, &Observation::Fired { id, seq: id }));
        assert!(checker.len() <= RETAINED_ROUNDS);
        checker.finish_round(Time::ZERO);
    }
    assert!(checker.violations.0.is_empty());
}
