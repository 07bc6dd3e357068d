//! Metrics of this server's delivery attempts.

use hubbub_notify::Verdict;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use std::sync::LazyLock;
use std::time::Duration;

type Labels<const N: usize> = [(&'static str, &'static str); N];

static ATTEMPTS: LazyLock<Family<Labels<2>, Counter>> = LazyLock::new(Family::default);

/// The buckets range from 4 ms to 16 s, which exceeds the timeout of an attempt.
static DURATIONS: LazyLock<Family<Labels<1>, Histogram>> = LazyLock::new(|| {
    Family::new_with_constructor(|| Histogram::new(exponential_buckets(0.004, 4.0, 7)))
});

/// Adds the metrics of deliveries to a registry whose prefix is `hubbub`.
pub fn register(registry: &mut Registry) {
    registry.register(
        "deliveries",
        "Attempts to send a notification, by the type of target and the result",
        ATTEMPTS.clone(),
    );
    registry.register_with_unit(
        "delivery_duration",
        "Duration of attempts to send a notification",
        Unit::Seconds,
        DURATIONS.clone(),
    );
}

/// Counts one attempt to send to a target of this kind.
pub(super) fn record(kind: &'static str, verdict: Verdict, duration: Duration) {
    let result = match verdict {
        Verdict::Accepted => "accepted",
        Verdict::Retry(_) => "retry",
        Verdict::Rejected | Verdict::Refused => "rejected",
        Verdict::Gone => "gone",
    };
    ATTEMPTS
        .get_or_create(&[("kind", kind), ("result", result)])
        .inc();
    DURATIONS
        .get_or_create(&[("kind", kind)])
        .observe(duration.as_secs_f64());
}
