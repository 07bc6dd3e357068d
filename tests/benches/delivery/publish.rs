//! The cost of routes and of monitors of patterns for the publishers that do not use them.

use crate::{Options, Server};
use anyhow::{Context, Result};
use hubbub_benches::connection::{Connection, publish_line};
use hubbub_benches::report::{Report, quantile};
use hubbub_tests::Backend;
use serde_json::json;
use std::path::Path;
use std::time::{Duration, Instant};

const ROUNDS: usize = 5;
/// The number of messages per round trip.
const BATCH: usize = 5_000;
/// The pause after each turn, so that a server's background writes rarely overlap the next one.
const SETTLE_TIME: Duration = Duration::from_millis(300);
/// Plain text, which the hub searches for mentions.
const TEXT: &str = "the nightly build finished on the main branch, and all tests passed";
/// The target of all routes. No message takes them.
const UNUSED_URL: &str = "http://127.0.0.1:9/hook";

pub(crate) fn measure(options: &Options, backend: Backend, report: &mut Report) -> Result<()> {
    // The hub processes consecutive messages to one channel as a batch. Changing the channel with
    // each message makes it process them singly.
    for (channels, label) in [
        (1, "pipelined on one channel"),
        (1_000, "rotating over 1,000 channels"),
    ] {
        report.section(
            backend,
            &format!("Server CPU per unrouted message, {label}"),
        );
        let lines: String = (0..BATCH)
            .map(|index| publish_line(&format!("sensors.{}", index % channels), TEXT))
            .collect();
        let mut variants = start_variants(backend, options.before.as_deref())?;

        let turn = options.duration() / 25;
        for variant in &mut variants {
            // The first turn creates the channels and fills their history.
            variant.cpu_ns_per_message(&lines, turn)?;
        }
        for round in 0..ROUNDS {
            for offset in 0..variants.len() {
                let index = (round + offset) % variants.len();
                let sample = variants[index].cpu_ns_per_message(&lines, turn)?;
                variants[index].samples_ns.push(sample);
            }
        }

        let reference = quantile(&mut variants[0].samples_ns, 0.5);
        for variant in &mut variants {
            let [min, median, max] = [0.0, 0.5, 1.0].map(|q| quantile(&mut variant.samples_ns, q));
            let change = (median / reference - 1.0) * 100.0;
            let unit = format!("ns ({change:+.1} %; rounds from {min:.0} to {max:.0})");
            report.add(&format!("{}, median", variant.name), median, &unit);
        }
    }
    Ok(())
}

/// One of the hubs that are compared.
struct Variant {
    name: &'static str,
    server: Server,
    /// The server's CPU time at the end of its previous turn.
    cpu_time: Duration,
    samples_ns: Vec<f64>,
}

/// Starts the hubs. The others are compared with the first.
fn start_variants(backend: Backend, before: Option<&Path>) -> Result<Vec<Variant>> {
    let mut variants = Vec::new();
    if let Some(path) = before {
        let path = path
            .canonicalize()
            .with_context(|| format!("cannot find {}", path.display()))?;
        // The script replaces its first argument, the current `hubbubd`, with the older one.
        let path = path.to_string_lossy();
        let wrapper = ["sh", "-c", r#"shift; exec "$0" "$@""#, &path];
        let server = Server::start_with(backend, |builder| builder.wrapper(wrapper))?;
        variants.push(Variant::new("older build", server)?);
    }
    variants.push(Variant::new("no routes", Server::start(backend)?)?);

    let routed = Variant::new(
        "100 routes elsewhere, and a contact method",
        Server::start(backend)?,
    )?;
    let mut operator = Connection::open(&routed.server.hub)?;
    for index in 0..50 {
        operator.add_route(&format!("builds.{index}"), UNUSED_URL)?;
        operator.add_route(&format!("teams.{index}.>"), UNUSED_URL)?;
    }
    operator.add_contact("ann", UNUSED_URL)?;
    variants.push(routed);

    let monitored = Variant::new("100 monitors of other patterns", Server::start(backend)?)?;
    let mut operator = Connection::open(&monitored.server.hub)?;
    for index in 0..100 {
        operator.call(json!({
            "op": "monitor", "action": "add", "channel": format!("sensors.*.floor{index}"),
            "expect": "temperature < 30",
        }))?;
    }
    variants.push(monitored);
    Ok(variants)
}

impl Variant {
    /// Adds an account, which a contact method needs. Every hub gets it, so that they differ only
    /// in their destinations.
    fn new(name: &'static str, server: Server) -> Result<Variant> {
        Connection::open(&server.hub)?.call(json!({
            "op": "account", "action": "add", "name": "ann", "role": "admin",
            "password": "correct horse battery",
        }))?;
        Ok(Variant {
            name,
            server,
            cpu_time: Duration::ZERO,
            samples_ns: Vec::new(),
        })
    }

    /// Sends `lines`, which hold [`BATCH`] messages, repeatedly for `duration`.
    ///
    /// The CPU time counts from the end of the previous turn, to include deferred history writes.
    fn cpu_ns_per_message(&mut self, lines: &str, duration: Duration) -> Result<f64> {
        let mut publisher = Connection::open(&self.server.hub)?;
        let start = Instant::now();
        let mut count = 0;
        while start.elapsed() < duration {
            publisher.send(lines.as_bytes())?;
            publisher.ping()?;
            count += BATCH;
        }
        std::thread::sleep(SETTLE_TIME);
        let previous = std::mem::replace(&mut self.cpu_time, self.server.hub.process().cpu_time());
        Ok((self.cpu_time - previous).as_nanos() as f64 / count as f64)
    }
}
