//! `hubbub legacy points`: the client and load test for the legacy protocol named `points`.

use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Finished, Hub, Program, hub};

fn start_hub() -> Hub {
    hub::builder()
        .args(["--legacy", "points=127.0.0.1:0"])
        .start()
}

fn points(hub: &Hub, args: &[&str]) -> Finished {
    let mut command = hubbub_command();
    command
        .args(["legacy", "points"])
        .args(["--at", &hub.legacy_addr("points").to_string()])
        .args(args);
    Program::start(command).finish()
}

#[test]
fn prints_two_random_points() {
    let hub = start_hub();
    let first = points(&hub, &[]);
    let second = points(&hub, &[]);
    assert_ne!(first.ok(), second.ok());
    let lines: Vec<&str> = first.ok().lines().collect();
    assert_eq!(lines.len(), 2);
    assert!(
        lines[0].starts_with("First point:  A ( ") && lines[1].starts_with("Second point: B ( "),
        "{first:?}"
    );
    for line in lines {
        let numbers = line
            .split(['(', ',', ')'])
            .skip(1)
            .take(2)
            .map(|number| number.trim());
        for number in numbers {
            assert_eq!(number.split_once('.').unwrap().1.len(), 12, "{line}");
            assert!(
                (-1.0..=1.0).contains(&number.parse::<f64>().unwrap()),
                "{line}"
            );
        }
    }
}

#[test]
#[ignore = "slow system test"]
fn serves_500_concurrent_clients() {
    let hub = start_hub();
    let svg = hub.dir().join("points.svg");
    let args = [
        "--clients",
        "500",
        "--at-once",
        "500",
        "--json",
        "--svg",
        svg.to_str().unwrap(),
    ];
    let report = points(&hub, &args).json().remove(0);
    // The report compares the hub with a simple blocking server.
    // `most_at_once` is the peak number of concurrent connections.
    assert_eq!(
        (
            &report["listener"]["served"],
            &report["listener"]["most_at_once"]
        ),
        (&500.into(), &500.into())
    );
    // The kernel may drop some connections to the blocking server (SYN cookies). Each connection
    // must still be counted as either served or failed.
    let count = |value: &serde_json::Value| value.as_u64().unwrap();
    let failed = report["blocking"]["failed"]
        .as_object()
        .unwrap()
        .values()
        .map(count)
        .sum::<u64>();
    assert_eq!(
        count(&report["blocking"]["served"]) + failed,
        500,
        "{report}"
    );
    assert!(
        std::fs::read_to_string(svg)
            .unwrap()
            .contains("500 clients, 500 at once")
    );

    let args = ["--clients", "300", "--at-once", "20", "--no-comparison"];
    let table = points(&hub, &args);
    assert!(
        table.ok().contains("the server at") && !table.ok().contains("blocking"),
        "{table:?}"
    );
}
