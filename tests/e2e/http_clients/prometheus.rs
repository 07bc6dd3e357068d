//! Validates the `/metrics` output, as well as the alerts and the dashboard in `docs/monitoring`.

use super::program;
use hubbub_tests::process::program::Finished;
use hubbub_tests::{Hub, Program};
use std::collections::BTreeSet;
use std::path::Path;

const ALERTS: &str = "../docs/monitoring/alerts.yml";
const DASHBOARD: &str = "../docs/monitoring/grafana.json";

fn promtool(args: &[&str], input: &str) -> Finished {
    let mut promtool = program("promtool");
    promtool.current_dir(env!("CARGO_MANIFEST_DIR")).args(args);
    let mut promtool = Program::start(promtool);
    promtool.feed(input);
    promtool.finish()
}

#[test]
#[ignore = "system test"]
fn metrics_pass_promtool_lint() {
    let metrics = Hub::start().http("GET /metrics", &[], "").body;
    // Convert from OpenMetrics to the Prometheus text format, which is the only one that promtool
    // reads. In that format, a counter's metadata lines also have the `_total` suffix.
    let mut metrics = metrics
        .strip_suffix("# EOF\n")
        .expect("missing OpenMetrics terminator")
        .to_owned();
    for line in metrics.clone().lines() {
        if let Some(name) = line
            .strip_prefix("# TYPE ")
            .and_then(|line| line.strip_suffix(" counter"))
        {
            metrics = metrics.replace(&format!(" {name} "), &format!(" {name}_total "));
        }
    }
    let checked = promtool(&["check", "metrics"], &metrics);
    assert_eq!(
        (checked.code, checked.stdout + &checked.stderr),
        (Some(0), String::new())
    );
}

#[test]
#[ignore = "system test"]
fn alerts_pass_promtool_check() {
    let checked = promtool(&["check", "rules", ALERTS], "");
    assert_eq!(checked.code, Some(0), "{checked:?}");
}

#[test]
fn alerts_and_dashboard_reference_existing_metrics() {
    // The metrics of deliveries appear with the first attempt.
    let hub = Hub::start();
    let mut operator = hub.operator();
    operator.call("route add ops http://127.0.0.1:9/").ok();
    operator.call("route test ops http://127.0.0.1:9/");
    let metrics = hub.http("GET /metrics", &[], "").body;
    let names = |text: &str| -> BTreeSet<String> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words
            .filter(|word| word.starts_with("hubbub_"))
            .map(str::to_owned)
            .collect()
    };
    let exported = names(&metrics);
    for file in [ALERTS, DASHBOARD] {
        let referenced = names(
            &std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap(),
        );
        let unknown: Vec<_> = referenced.difference(&exported).collect();
        assert!(
            !referenced.is_empty() && unknown.is_empty(),
            "{file} references unknown metrics: {unknown:?}"
        );
    }
}
