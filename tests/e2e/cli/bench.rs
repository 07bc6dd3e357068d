//! Tests the counts that `hubbub bench` reports. Its timings are not checked.

use crate::cli::{EXIT_REJECTED, EXIT_USAGE};
use hubbub_tests::{Encoding, Hub, Program, hubbub};
use serde_json::Value;

fn bench(hub: &Hub, args: &[&str]) -> Value {
    let mut results = hubbub(hub, [&["--json", "bench"], args].concat()).json();
    assert_eq!(results.len(), 1, "{results:?}");
    results.remove(0)
}

#[test]
fn bench_pub_counts_sent_and_received_messages() {
    let hub = Hub::start();
    let result = bench(
        &hub,
        &[
            "pub", "load", "--msgs", "2000", "--pubs", "2", "--subs", "3", "--size", "64",
        ],
    );
    assert_eq!(result["publishers"]["messages"], 2000);
    assert_eq!(result["subscribers"]["messages"], 6000);
    assert_eq!(result["lost"], 0);
    assert_eq!(
        hub.client(Encoding::Json).call("channels load").json()["channels"][0]["messages"],
        2000
    );
    let acked = bench(&hub, &["pub", "load", "--msgs", "100", "--ack"]);
    assert_eq!(acked["acknowledged_us"]["count"], 100);
    let text_output = hubbub(
        &hub,
        ["bench", "pub", "load", "--msgs", "100", "--subs", "1"],
    );
    assert!(
        text_output.ok().contains("publishers") && text_output.ok().contains("lost 0"),
        "{text_output:?}"
    );
}

#[test]
fn bench_sub_counts_messages_from_other_clients() {
    let hub = Hub::start();
    let mut sub = Program::hubbub(
        &hub,
        [
            "--json",
            "bench",
            "sub",
            "load.*",
            "--msgs",
            "50",
            "--timeout",
            "20s",
        ],
    );
    sub.wait_for_stderr("subscribed");
    let mut writer = hub.client(Encoding::Json);
    for n in 0..50 {
        writer.call(&format!("publish load.{n} hi")).ok();
    }
    let result = sub.finish().json().remove(0);
    assert_eq!(
        (&result["subscribers"]["messages"], &result["lost"]),
        (&50.into(), &0.into()),
        "{result}"
    );
}

#[test]
fn bench_request_counts_responses_and_reports_missing_service() {
    let hub = Hub::start();
    let result = bench(&hub, &["request", "echo", "--msgs", "100"]);
    // `answered_us` holds the response latencies in microseconds.
    assert_eq!(
        (&result["answered_us"]["count"], &result["failed"]),
        (&100.into(), &0.into()),
        "{result}"
    );
    assert!(
        hubbub(&hub, ["bench", "request", "nope", "--msgs", "1"])
            .failed(EXIT_REJECTED)
            .contains("no-such-service")
    );
    hubbub(&hub, ["bench", "pub", "load", "--msgs", "none"]).failed(EXIT_USAGE);
}
