//! Tests of the ratios and of their rendering.

use super::*;
use crate::peers::PEERS;
use crate::scenarios;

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
    let scenario = scenarios.iter().find(|s| s.key == scenario).unwrap();
    let peer = PEERS.iter().find(|p| p.key == peer).unwrap();
    report.add(scenario, peer, outcome);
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
        [COMPETITORS, &[Role::Kernel]]
            .map(|roles| row.ratio(&row.results[0], metric, roles).unwrap().0)
    };

    let (rate, time) = (&report.rows[0], &report.rows[1]);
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
