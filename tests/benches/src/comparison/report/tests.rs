//! Tests of the ratios and of their rendering.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::comparison::scenarios;
use crate::peers;

const PUBLISHED: &str = include_str!("../../../../../docs/internals/benchmarks.md");

/// Adds one sample per server, each given as its key, value and CPU time.
fn add(report: &mut Report, scenario: &str, values: &[(&str, f64, f64)]) {
    for &(key, value, cpu_us) in values {
        let sample = Sample {
            cpu_us: Some(cpu_us),
            server_utilization: 1.0,
            ..Sample::of(value)
        };
        add_outcome(report, scenario, key, &Ok(vec![sample; 3]));
    }
}

fn add_outcome(report: &mut Report, scenario: &str, peer: &str, outcome: &Result<Vec<Sample>>) {
    let scenarios = scenarios::all(10_000);
    let scenario = scenarios
        .iter()
        .find(|s| s.key == scenario)
        .expect("a known workload");
    report.add(scenario, peers::peer(peer), outcome);
}

fn empty_report() -> Report {
    Report::new(RunInfo::collect(1, 1.0))
}

/// Returns a rate at which the load generator was the bottleneck.
fn load_limited(value: f64, cpu_us: f64) -> Result<Vec<Sample>> {
    Ok(vec![Sample {
        cpu_us: Some(cpu_us),
        generator_utilization: 1.0,
        server_utilization: 0.5,
        ..Sample::of(value)
    }])
}

#[test]
fn ratios_compare_with_best_competitor_and_kernel() {
    let values = [
        ("hubbub-text", 30.0, 1.0),
        ("nats", 10.0, 4.0),
        ("redis", 15.0, 5.0),
        ("kernel", 60.0, 0.5),
    ];
    let mut report = empty_report();
    add(&mut report, "one", &values);
    add(&mut report, "latency", &values);
    let ratios = |row: &RowResults, metric| {
        [COMPETITORS, LIMITS].map(|roles| row.ratio(&row.results[0], metric, roles).unwrap().0)
    };

    let rate = &report.rows[0];
    let time = &report.rows[1];
    assert_eq!(ratios(rate, Metric::Value), [2.0, 0.5]);
    assert_eq!(ratios(rate, Metric::Cpu), [4.0, 0.5]);
    assert_eq!(ratios(time, Metric::Value), [1.0 / 3.0, 2.0]);
}

#[test]
fn table_marks_the_load_generator_as_the_bottleneck() {
    let mut report = empty_report();
    add_outcome(&mut report, "one", "nats", &load_limited(1.0, 1.0));
    assert!(text(&report).contains("/s*"));
}

#[test]
fn medians_and_failures_are_reported() {
    assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
    assert_eq!(median(vec![4.0, 1.0]), Some(2.5));
    assert_eq!(median(vec![]), None);

    let mut report = empty_report();
    add(&mut report, "one", &[("nats", 1.0, 1.0)]);
    add_outcome(
        &mut report,
        "one",
        "nats",
        &Err(anyhow::anyhow!("server crashed")),
    );
    assert!(report.has_failures() && text(&report).contains("server crashed"));
    assert!(
        serde_json::to_string(&report)
            .unwrap()
            .contains("server crashed")
    );
}

#[test]
fn every_losing_row_is_counted_and_no_other() {
    let mut report = empty_report();
    let nats = ("nats", 100.0, 2.0);
    // A win, and a tie.
    add(&mut report, "fan-100", &[("hubbub-text", 200.0, 1.0), nats]);
    add(&mut report, "fan-1000", &[("hubbub-text", 99.9, 2.0), nats]);
    // Only the rate loses, and only to the second server.
    add(
        &mut report,
        "one",
        &[("hubbub-text", 150.0, 1.0), nats, ("redis", 200.0, 3.0)],
    );
    // Only the CPU time loses, in two of three protocols.
    let hubs = [
        ("hubbub-text", 200.0, 1.0),
        ("hubbub-json", 200.0, 2.5),
        ("hubbub-mqtt", 200.0, 4.0),
    ];
    add(&mut report, "many", &[&hubs[..], &[nats]].concat());
    // Lower is better.
    add(
        &mut report,
        "retained",
        &[("hubbub-mqtt", 500.0, 1.0), ("mosquitto", 50.0, 1.0)],
    );
    // A rate that the load generator limited does not count.
    add(&mut report, "one-4k", &[nats]);
    add_outcome(
        &mut report,
        "one-4k",
        "hubbub-text",
        &load_limited(90.0, 1.0),
    );
    // Neither the relay nor a server with weaker guarantees is a competitor.
    let unequal = [("kernel", 900.0, 0.1), ("redis-later", 900.0, 0.1)];
    add(
        &mut report,
        "one-64k",
        &[&hubs[..1], &[nats], &unequal].concat(),
    );
    // A failed round is a loss, even if the other rounds win.
    add(&mut report, "request", &[hubs[0], nats]);
    add_outcome(
        &mut report,
        "request",
        "hubbub-text",
        &Err(anyhow::anyhow!("crashed")),
    );

    assert!(chart::chart(&report).unwrap().contains("Hubbub failed"));
    let page = page::render(PUBLISHED.to_owned(), &report).unwrap();
    assert!(page.contains("Hubbub loses in 4 of the 8 rows"));
    for ending in [
        "| 500 µs (1.00) | 50.0 µs (1.00) | **0.10** |",
        "| **0.50** to 2.00 |",
        "| **0.75** |",
        "failed in some rounds",
    ] {
        assert!(page.contains(ending), "{ending}");
    }
}

#[test]
fn like_with_like_compares_only_the_same_protocol() {
    let mut report = empty_report();
    let values = [
        ("hubbub-nats", 50.0, 4.0),
        ("hubbub-mqtt", 60.0, 5.0),
        ("hubbub-nats-no-history", 200.0, 1.6),
        ("hubbub-mqtt-no-history", 80.0, 2.0),
        ("nats", 100.0, 2.0),
        ("redis", 500.0, 1.0),
        ("mosquitto", 20.0, 10.0),
    ];
    add(&mut report, "one", &values);
    add(&mut report, "retained", &[values[1], values[6]]);

    let tables = page::like_with_like(&report);
    let lines = tables.lines().filter(|line| line.starts_with("| "));
    assert_eq!(
        lines.collect::<Vec<_>>(),
        [
            "| Workload | nats-server | Mosquitto | Nchan |",
            "| 1 → 1 | 1.25 | 4.00 |  |",
        ]
    );

    // The rest of the page is about the default configuration and the best other server.
    let page = page::render(PUBLISHED.to_owned(), &report).unwrap();
    assert!(page.contains(&tables));
    assert!(page.contains("| **0.10** to **0.12** |") && !page.contains(", no history"));
}

#[test]
fn target_needs_both_the_rate_and_the_cpu_time_of_its_peer() {
    let redis = ("redis-always", 100.0, 10.0);
    let cases = [
        (80.0, 20.0, redis, "| 0.80 ×, 2.00 × | 0.8 ×, 2 × | yes |"),
        (79.0, 20.0, redis, "| **no** |"),
        (80.0, 21.0, redis, "| **no** |"),
        (80.0, 20.0, ("jetstream", 1.0, 99.0), "| not measured |"),
    ];
    for (rate, cpu_us, peer, ending) in cases {
        let mut report = empty_report();
        add(
            &mut report,
            "saved-64",
            &[("hubbub-json", rate, cpu_us), peer],
        );
        let report = Report::from_json(&serde_json::to_string(&report).unwrap()).unwrap();

        let table = targets::targets(&report).unwrap();
        assert!(table.ends_with(ending), "{table}");
        assert_eq!(report.meets_targets(), ending.contains("yes"));
        assert!(text(&report).contains(&table));
    }
}

#[test]
fn bare_inserts_are_a_limit_and_not_a_competitor() {
    let mut report = empty_report();
    for (peer, rate, p99) in [
        ("hubbub-postgres", 200.0, 90.0),
        ("postgres-inserts", 800.0, 30.0),
    ] {
        let samples = vec![Sample::of(rate), Sample::of(p99)];
        add_outcome(&mut report, "postgres-64", peer, &Ok(samples));
    }

    let page = page::render(PUBLISHED.to_owned(), &report).unwrap();
    assert!(page.contains("| 200 /s | 800 /s | 25 % of the rate |"));
    assert!(page.contains("| 90.0 µs | 30.0 µs | 3.00 × the time |"));
    assert!(page.contains("Hubbub loses in 0 of the 0 rows"));
    assert!(!chart::chart(&report).unwrap().contains("PostgreSQL"));

    let crash = Err(anyhow::anyhow!("crashed"));
    add_outcome(&mut report, "postgres-64", "hubbub-postgres", &crash);
    let page = page::render(PUBLISHED.to_owned(), &report).unwrap();
    assert!(page.contains("Hubbub loses in 2 of the 2 rows"));
    assert!(chart::chart(&report).unwrap().contains("Hubbub failed"));
}

#[test]
fn saved_report_rewrites_only_the_generated_sections() {
    let mut report = empty_report();
    add(
        &mut report,
        "one",
        &[("hubbub-text", 50.0, 4.0), ("nats", 100.0, 2.0)],
    );
    let saved = Report::from_json(&serde_json::to_string(&report).unwrap()).unwrap();

    let page = page::render(PUBLISHED.to_owned(), &saved).unwrap();
    assert!(page.contains("| 1 → 1 | 50.0 /s (4.00) | 100 /s (2.00) | **0.50** |"));
    assert!(page.contains("a single round of 1 s") && page.contains("too short"));
    let ending = |page: &str| page.rsplit("<!-- /generated -->").next().map(str::to_owned);
    assert_eq!(ending(&page), ending(PUBLISHED));
    assert_eq!(page::render(page.clone(), &report).unwrap(), page);
    assert!(chart::chart(&saved).unwrap().contains("0.50 × nats-server"));

    // A missing end marker must not swallow the text up to the next section.
    let unterminated = page.replacen("<!-- /generated -->", "", 1);
    assert!(page::render(unterminated, &report).is_err());
    assert!(Report::from_json(r#"{"run":{"format_version":2}}"#).is_err());
}
