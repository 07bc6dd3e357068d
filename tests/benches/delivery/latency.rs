//! The time from a command to the arrival of its webhook, at light load.

use crate::destinations::{Arrivals, Hanging, Receiver, TEXT, Template};
use crate::{Options, Server, sleep_until};
use anyhow::Result;
use hubbub_benches::connection::{Connection, publish_line};
use hubbub_benches::report::{Report, Target};
use hubbub_tests::Backend;
use serde_json::json;
use std::sync::Arc;
use std::time::{Duration, Instant};

const TARGET_P99_MS: f64 = 100.0;
/// The mean interval between commands.
const INTERVAL: Duration = Duration::from_millis(50);
const CHANNEL: &str = "ops";

pub(crate) fn measure(options: &Options, backend: Backend, report: &mut Report) -> Result<()> {
    // An alert's default key is a hash of its text, so each number opens a new alert.
    let alert = json!({ "op": "alert", "action": "open", "channel": CHANNEL, "text": TEXT });
    for (name, line) in [
        ("publish", publish_line(CHANNEL, TEXT)),
        ("alert open", format!("{alert}\n")),
    ] {
        report.section(
            backend,
            &format!("Latency of {name}, while ten destinations hang"),
        );
        measure_command(Template::new(line), options.duration(), backend, report)?;
    }
    Ok(())
}

fn measure_command(
    mut command: Template,
    duration: Duration,
    backend: Backend,
    report: &mut Report,
) -> Result<()> {
    let server = Server::start(backend)?;
    let mut publisher = Connection::open(&server.hub)?;
    // The hanging destinations are sent the measured messages too, ahead of the working one.
    let hanging = Hanging::start(&server.hub)?;
    hanging.add_routes(&mut publisher, CHANNEL)?;
    let by_webhook = Arc::<Arrivals>::default();
    let by_subscription = Arc::<Arrivals>::default();
    publisher.add_route(CHANNEL, &Receiver::start(&by_webhook)?.url())?;

    let mut subscriber = Connection::open(&server.hub)?;
    subscriber.subscribe(CHANNEL)?;
    let arrivals = by_subscription.clone();
    // The thread exits when the server does.
    std::thread::spawn(move || {
        while let Ok(line) = subscriber.read_line() {
            arrivals.record(line.as_bytes());
        }
    });

    // Jitter keeps the commands from running in step with the server's timers.
    let mut random = fastrand::Rng::with_seed(1);
    let start = Instant::now();
    let mut sent = Vec::new();
    for number in 0..duration.div_duration_f64(INTERVAL) as usize {
        sleep_until(start + INTERVAL.mul_f64(number as f64 + random.f64()));
        sent.push(Instant::now());
        publisher.send(command.with_number(number))?;
    }
    publisher.ping()?;

    for (title, arrivals, target) in [
        (
            "to a webhook",
            by_webhook,
            Some(Target::Below(TARGET_P99_MS)),
        ),
        ("to a subscriber of the same channel", by_subscription, None),
    ] {
        let arrived = arrivals.wait_for(0..sent.len())?;
        let latencies: Vec<_> = std::iter::zip(arrived, &sent)
            .map(|(at, sent)| at - *sent)
            .collect();
        report.latencies(title, &latencies, target);
    }
    report.add(
        "connections to hanging destinations",
        hanging.connections()? as f64,
        "",
    );
    Ok(())
}
