//! The largest operations yield to other clients. This catches unbounded work; the `latency` benchmark enforces the real limits.

use hubbub_tests::workloads::{Clock, Protocol};

/// The margin over the limits of a release build.
const DEBUG_FACTOR: u32 = 30;

fn assert_no_stall(protocol: Protocol) {
    for workload in protocol.workloads() {
        println!("{}", workload.name);
        let stalls = workload.measure(Clock::HubCpu);
        let limit = workload.limit * DEBUG_FACTOR;
        assert!(stalls.iter().all(|stall| *stall < limit), "{}: pings stalled for {stalls:?}", workload.name);
    }
}

#[test]
fn largest_native_operations_yield() {
    assert_no_stall(Protocol::Native);
}

#[test]
fn largest_http_operations_yield() {
    assert_no_stall(Protocol::Http);
}

#[test]
fn largest_mqtt_operations_yield() {
    assert_no_stall(Protocol::Mqtt);
}

#[test]
fn largest_nats_operations_yield() {
    assert_no_stall(Protocol::Nats);
}
