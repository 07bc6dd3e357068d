//! The Prometheus endpoint, `/metrics`.

use crate::http::alerts::as_operator;
use hubbub_tests::{Encoding, Hub};

#[test]
fn protocols_logins_queues_and_commits_are_counted() {
    let hub = Hub::start();
    let mut operator = hub.operator();
    operator.call("subscribe ops").ok();
    hub.http("POST /ops", &["Connection: close"], "now").ok();
    hub.http("POST /ops", &["In: 1h"], "later").ok();
    for request_line in [
        "POST /v1/alert?action=open&channel=db&text=full",
        "POST /v1/monitor?action=add&channel=backups&every=1d",
        "POST /v1/route?action=add&source=quiet&target=http://127.0.0.1:9/",
    ] {
        as_operator(&hub, request_line);
    }
    let mut client = hub.client(Encoding::Frame);
    assert_eq!(client.call("login tk_wrong").code(), "not-allowed");

    let value = |metrics: &str, series: &str| -> Option<f64> {
        metrics.lines().find_map(|line| {
            line.strip_prefix("hubbub_")?
                .strip_prefix(series)?
                .trim()
                .parse()
                .ok()
        })
    };
    // A scrape can miss the publisher's counters while its connection is closing.
    let metrics = hubbub_tests::wait::until("the publish to be counted", || {
        let metrics = hub.http("GET /metrics", &[], "").body;
        let received = value(
            &metrics,
            r#"protocol_messages_received_total{protocol="http"}"#,
        );
        (received == Some(1.0) && metrics.contains("hubbub_queue_jobs{")).then_some(metrics)
    });
    for (series, expected) in [
        (r#"protocol_clients{protocol="frame"}"#, 1.0),
        (r#"logins_total{method="token",result="accepted"}"#, 4.0),
        (r#"logins_total{method="token",result="refused"}"#, 1.0),
        (r#"queue_jobs{kind="schedule"}"#, 1.0),
        (r#"queue_jobs{kind="group"}"#, 0.0),
        (r#"queue_jobs{kind="delivery"}"#, 0.0),
        (r#"destinations{state="untested"}"#, 1.0),
        (r#"destinations{state="ok"}"#, 0.0),
        (r#"destinations{state="failing"}"#, 0.0),
        (r#"alerts{state="open"}"#, 1.0),
        (r#"alerts{state="acked"}"#, 0.0),
        (r#"monitors{state="up"}"#, 1.0),
        (r#"monitors{state="down"}"#, 0.0),
        ("store_commit_failures_total", 0.0),
        ("store_writable", 1.0),
        ("can_page", 1.0),
    ] {
        assert_eq!(
            value(&metrics, series),
            Some(expected),
            "{series} in {metrics}"
        );
    }
    assert!(
        value(&metrics, "store_commit_seconds_count") >= Some(1.0),
        "{metrics}"
    );
}
