//! Webhook throughput while other destinations of the same owner hang.

use crate::destinations::{Arrivals, Hanging, Receiver, TEXT, Template};
use crate::{Options, Server, sleep_until};
use anyhow::Result;
use hubbub_benches::connection::{Connection, publish_line};
use hubbub_benches::report::{Report, Target, mebibytes, quantile};
use hubbub_tests::{Backend, Hub};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

const TARGET_PER_SECOND: f64 = 1_000.0;
/// The backlog counts as steady if it grows by less than the messages of this many seconds.
const MAX_BACKLOG_GROWTH_S: f64 = 0.1;
/// The number of undelivered messages at which the unpaced publisher pauses. Without a limit, it
/// would overflow the routes' backlogs.
const WINDOW: usize = 5_000;
/// The number of messages that the unpaced publisher writes at once.
const BATCH: usize = 500;

pub(crate) fn measure(options: &Options, backend: Backend, report: &mut Report) -> Result<()> {
    for (routes, label) in [(1, "one route"), (10, "ten routes")] {
        report.section(
            backend,
            &format!("Webhook throughput on {label}, while ten destinations hang"),
        );
        let server = Server::start(backend)?;
        let mut load = Load::new(&server.hub, routes)?;
        let hanging = Hanging::start(&server.hub)?;

        load.measure_paced(options.rate, options.duration(), report)?;
        load.measure_unpaced(options.duration() / 4, report)?;
        report.add("messages delivered (none missing)", load.sent as f64, "");
        report.add("duplicates", load.arrivals.duplicates() as f64, "");
        report.add(
            "connections to hanging destinations",
            hanging.connections()? as f64,
            "",
        );

        let receivers = load.receivers;
        drop(server);
        let rate = direct_rate(&receivers, options.duration() / 10)?;
        report.add("without the hub: one connection per receiver", rate, "/s");
    }
    Ok(())
}

/// Publishes numbered messages to channels in turn. Each channel has a route to its own receiver.
struct Load<'a> {
    hub: &'a Hub,
    publisher: Connection,
    templates: Vec<Template>,
    receivers: Vec<Receiver>,
    arrivals: Arc<Arrivals>,
    sent: usize,
}

impl<'a> Load<'a> {
    fn new(hub: &'a Hub, routes: usize) -> Result<Load<'a>> {
        let mut load = Load {
            hub,
            publisher: Connection::open(hub)?,
            templates: Vec::new(),
            receivers: Vec::new(),
            arrivals: Arc::default(),
            sent: 0,
        };
        for index in 0..routes {
            let channel = format!("builds.{index}");
            let receiver = Receiver::start(&load.arrivals)?;
            load.publisher.add_route(&channel, &receiver.url())?;
            load.templates
                .push(Template::new(publish_line(&channel, TEXT)));
            load.receivers.push(receiver);
        }
        Ok(load)
    }

    /// Publishes `rate` messages per second. Delays count from the time at which a message was due,
    /// so that they include backpressure on the publisher.
    fn measure_paced(&mut self, rate: u32, duration: Duration, report: &mut Report) -> Result<()> {
        let first = self.sent;
        let cpu_before = self.hub.process().cpu_time();
        let start = Instant::now();
        let count = rate * duration.as_secs() as u32;
        let due: Vec<_> = (0..count)
            .map(|index| start + duration * index / count)
            .collect();
        for time in &due {
            sleep_until(*time);
            self.publish(1)?;
        }
        let mut arrived = self.finish(first)?;
        let cpu = self.hub.process().cpu_time() - cpu_before;

        let delays: Vec<_> = std::iter::zip(&arrived, &due)
            .map(|(at, due)| *at - *due)
            .collect();
        arrived.sort_unstable();
        // The number of earlier messages that had not arrived when each message was due.
        let backlog = |messages: Range<usize>, q| {
            let sizes =
                messages.map(|index| index - arrived.partition_point(|at| *at < due[index]));
            quantile(&mut sizes.map(|size| size as f64).collect::<Vec<_>>(), q)
        };
        let all = due.len();
        let quarter = due.len() / 4;
        let growth = backlog(all - quarter..all, 0.5) - backlog(0..quarter, 0.5);

        report.check(
            &format!("paced at {rate}/s: deliveries"),
            per_second(&arrived, start),
            "/s",
            Target::Above(TARGET_PER_SECOND),
        );
        report.check(
            "paced: median backlog, last quarter minus first",
            growth,
            "messages",
            Target::Below(f64::from(rate) * MAX_BACKLOG_GROWTH_S),
        );
        report.add("paced: largest backlog", backlog(0..all, 1.0), "messages");
        report.latencies("paced: delay", &delays, None);
        self.report_usage("paced", cpu / count, report);
        Ok(())
    }

    /// Publishes as fast as the hub delivers.
    fn measure_unpaced(&mut self, duration: Duration, report: &Report) -> Result<()> {
        let first = self.sent;
        let cpu_before = self.hub.process().cpu_time();
        let start = Instant::now();
        while start.elapsed() < duration {
            self.publish(BATCH)?;
            self.arrivals
                .wait_for_count(self.sent.saturating_sub(WINDOW))?;
        }
        let arrived = self.finish(first)?;
        let cpu = self.hub.process().cpu_time() - cpu_before;

        report.add("unpaced: deliveries", per_second(&arrived, start), "/s");
        self.report_usage("unpaced", cpu / arrived.len() as u32, report);
        Ok(())
    }

    fn publish(&mut self, count: usize) -> Result<()> {
        let mut lines = Vec::new();
        for number in self.sent..self.sent + count {
            let route = number % self.templates.len();
            lines.extend_from_slice(self.templates[route].with_number(number));
        }
        self.sent += count;
        self.publisher.send(&lines)
    }

    /// Waits for all messages, and returns the arrival times from the message numbered `first` on.
    fn finish(&mut self, first: usize) -> Result<Vec<Instant>> {
        self.publisher.ping()?;
        self.arrivals.wait_for(first..self.sent)
    }

    fn report_usage(&self, label: &str, cpu_per_delivery: Duration, report: &Report) {
        let cpu_us = cpu_per_delivery.as_secs_f64() * 1e6;
        let rss = self.hub.process().peak_rss();
        report.add(
            &format!("{label}: server CPU per delivery, with its publish"),
            cpu_us,
            "µs",
        );
        report.add(&format!("{label}: peak server RSS"), mebibytes(rss), "MiB");
    }
}

/// Returns the rate of arrivals between `start` and the last one.
fn per_second(arrived: &[Instant], start: Instant) -> f64 {
    let elapsed = arrived
        .iter()
        .max()
        .map_or(Duration::ZERO, |last| *last - start);
    arrived.len() as f64 / elapsed.as_secs_f64()
}

/// Returns the requests per second that the receivers accept from this process.
fn direct_rate(receivers: &[Receiver], duration: Duration) -> Result<f64> {
    let start = Instant::now();
    let count = std::thread::scope(|scope| {
        let senders: Vec<_> = receivers
            .iter()
            .map(|receiver| scope.spawn(move || receiver.post_directly(start + duration)))
            .collect();
        let counts = senders
            .into_iter()
            .map(|sender| sender.join().expect("a sender panicked"));
        counts.sum::<Result<usize>>()
    })?;
    Ok(count as f64 / start.elapsed().as_secs_f64())
}
