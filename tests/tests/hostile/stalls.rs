//! Even the largest operations must yield the executor thread, so that they do not stall other
//! clients.
//!
//! These tests use generous limits and catch only unbounded work. The `latency` benchmark enforces
//! the real limits.

use hubbub_tests::workloads::{Clock, Protocol, Workload};

/// The factor by which a debug build may exceed the limits, which are set for a release build.
const DEBUG_FACTOR: u32 = 30;

fn assert_no_stall(workloads: &[Workload]) {
    for workload in workloads {
        println!("{}", workload.name);
        let stalls = workload.measure(Clock::HubCpu);
        println!("{stalls:?}");
        let limit = workload.limit * DEBUG_FACTOR;
        assert!(
            stalls.iter().all(|stall| *stall < limit),
            "{}: pings stalled for {stalls:?}",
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
fn first_half_of_native_workloads_causes_no_stall() {
    assert_no_stall(native_halves().0);
}

#[test]
fn second_half_of_native_workloads_causes_no_stall() {
    assert_no_stall(native_halves().1);
}

#[test]
fn http_workloads_cause_no_stall() {
    assert_no_stall(Protocol::Http.workloads());
}

#[test]
fn mqtt_workloads_cause_no_stall() {
    assert_no_stall(Protocol::Mqtt.workloads());
}

#[test]
fn nats_workloads_cause_no_stall() {
    assert_no_stall(Protocol::Nats.workloads());
}
