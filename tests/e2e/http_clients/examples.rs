//! The Python and JavaScript programs in `client/examples`, across restarts and broken connections.

use super::browsers::collect_lines;
use super::{program, python};
use hubbub_tests::process::binaries;
use hubbub_tests::wait;

/// Runs the scenarios of `restarts.py`, which starts and kills its own hubs.
fn run_through_restarts(interpreter: &str, example: &str) {
    wait::allow_long_operations();
    let hubbubd = binaries::hubbubd();
    let interpreter = program(interpreter);
    let example = format!(
        "{}/../client/examples/{example}",
        env!("CARGO_MANIFEST_DIR")
    );
    let args = [
        hubbubd.to_str().unwrap(),
        interpreter.get_program().to_str().unwrap(),
        example.as_str(),
    ];
    assert_eq!(collect_lines(python("restarts.py", &args)).len(), 11);
}

#[test]
#[ignore = "system test"]
fn python_example_handles_each_order_once() {
    run_through_restarts("python/bin/python", "orders.py");
}

#[test]
#[ignore = "system test"]
fn node_example_handles_each_order_once() {
    run_through_restarts("node", "orders.mjs");
}
