//! What one person receives while 5,000 warnings are opened, and a critical alert among them.

use crate::destinations::{Arrivals, Receiver, TEXT, Template};
use crate::{Options, Server, sleep_until};
use anyhow::{Result, anyhow};
use hubbub_benches::connection::Connection;
use hubbub_benches::report::{Report, Target};
use hubbub_tests::Backend;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};

const WARNINGS: usize = 5_000;
/// The number of connections that send the warnings, each as fast as it can.
const SENDERS: usize = 4;
/// The times into the storm at which a critical alert is opened.
const CRITICAL_AT_MS: [u64; 3] = [200, 700, 1_500];
const CHANNEL: &str = "ops";

pub(crate) fn measure(_: &Options, backend: Backend, report: &mut Report) -> Result<()> {
    report.section(backend, "A storm of 5,000 warnings for one person");
    let server = Server::start(backend)?;
    let mut operator = Connection::open(&server.hub)?;
    let arrivals = Arc::<Arrivals>::default();
    operator.call(json!({ "op": "account", "action": "add", "name": "ann", "role": "admin" }))?;
    operator.add_contact("ann", &Receiver::start(&arrivals)?.url())?;
    operator.call(json!({
        "op": "policy", "action": "set", "name": "ops", "channels": CHANNEL, "steps": ["person:ann"],
    }))?;

    // The critical alerts have the lowest numbers.
    let mut senders = Vec::new();
    let start = Instant::now();
    for sender in 0..SENDERS {
        let mut connection = Connection::open(&server.hub)?;
        let mut warning = Template::new(format!("{}\n", opening(3)));
        let numbers = (sender..WARNINGS).step_by(SENDERS);
        senders.push(std::thread::spawn(move || {
            for number in numbers {
                connection.send(warning.with_number(CRITICAL_AT_MS.len() + number))?;
            }
            // The reply to a publish follows the commit of all earlier ones.
            connection.call(json!({ "op": "publish", "channel": CHANNEL, "data": "", "headers": { "alert": "resolved" } }))?;
            anyhow::Ok(start.elapsed())
        }));
    }

    let mut critical = Template::new(format!("{}\n", opening(5)));
    let mut sent = Vec::new();
    for (number, at_ms) in CRITICAL_AT_MS.into_iter().enumerate() {
        sleep_until(start + Duration::from_millis(at_ms));
        sent.push(Instant::now());
        operator.send(critical.with_number(number))?;
    }
    let mut duration = Duration::ZERO;
    for sender in senders {
        duration = duration.max(sender.join().map_err(|_| anyhow!("a sender panicked"))??);
    }

    sleep_until(start + Duration::from_secs(60));
    let notifications = arrivals.count() + arrivals.duplicates();
    let arrived = arrivals.wait_for(0..sent.len())?;
    let latencies = std::iter::zip(arrived, sent).map(|(at, sent)| at - sent);
    let slowest_ms = latencies.max().unwrap_or_default().as_secs_f64() * 1e3;
    report.add("time to open all warnings", duration.as_secs_f64(), "s");
    report.check(
        "slowest of three critical pages",
        slowest_ms,
        "ms",
        Target::Below(1_000.0),
    );
    report.check(
        "notifications in the first minute",
        notifications as f64,
        "",
        Target::Below(20.0),
    );
    Ok(())
}

/// Returns a command that opens an alert. Its key is a hash of its text.
fn opening(priority: u8) -> Value {
    let headers = json!({ "alert": "open", "priority": priority.to_string() });
    json!({ "op": "publish", "channel": CHANNEL, "data": TEXT, "headers": headers })
}
