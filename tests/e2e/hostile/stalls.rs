//! Even the largest operations must yield the executor thread, so that they do not stall other
//! clients.
//!
//! These tests use generous limits and catch only unbounded work. The `latency` benchmark enforces
//! the real limits.

use hubbub_tests::workloads::{Clock, Protocol, Workload};

/// The factor by which a debug build may exceed the limits, which are set for a release build.
///
/// On a busy machine, pings stall for up to 1.7 times the limit. If turns never yield, the heaviest
/// workloads stall them for 9 to 16 times the limit, so a larger factor would detect little.
const DEBUG_FACTOR: u32 = 6;
/// The workload whose stall is the parsing of one command, which cannot yield, and its factor.
const UNINTERRUPTIBLE: (&str, u32) = ("commands of 1 MB", 30);

fn assert_no_stall(workloads: &[Workload]) {
    for workload in workloads {
        let factor = match UNINTERRUPTIBLE {
            (name, factor) if name == workload.name => factor,
            _ => DEBUG_FACTOR,
        };
        let is_within_limit = |_| {
            let stalls = workload.measure(Clock::HubCpu);
            println!("{}: {stalls:?}", workload.name);
            stalls.iter().all(|stall| *stall < workload.limit * factor)
        };
        // A bystander that is descheduled also measures a stall, but not in every attempt.
        assert!(
            (0..2).any(is_within_limit),
            "{} stalls pings",
            workload.name
        );
    }
}

/// Splits the native workloads, which take longest, so that two tests run them in parallel.
fn native_halves() -> (&'static [Workload], &'static [Workload]) {
    let all = Protocol::Native.workloads();
    all.split_at(all.len() / 2)
}

#[test]
#[ignore = "slow system test"]
fn first_half_of_native_workloads_causes_no_stall() {
    assert_no_stall(native_halves().0);
}

#[test]
#[ignore = "slow system test"]
fn second_half_of_native_workloads_causes_no_stall() {
    assert_no_stall(native_halves().1);
}

#[test]
#[ignore = "slow system test"]
fn http_workloads_cause_no_stall() {
    assert_no_stall(Protocol::Http.workloads());
}

#[test]
#[ignore = "slow system test"]
fn mqtt_workloads_cause_no_stall() {
    assert_no_stall(Protocol::Mqtt.workloads());
}

#[test]
#[ignore = "slow system test"]
fn nats_workloads_cause_no_stall() {
    assert_no_stall(Protocol::Nats.workloads());
}
