//! The cost of many monitors: while they are idle, and when all miss their deadline. Also
//! counts the false alarms after downtime.

use crate::{Options, Server, sleep_until};
use anyhow::{Context, Result, ensure};
use hubbub_benches::connection::Connection;
use hubbub_benches::report::{Report, Target, mebibytes};
use hubbub_tests::{Backend, Hub};
use serde_json::{Value, json};
use std::collections::HashSet;
use std::time::{Duration, Instant};

const TARGET_IDLE_PERCENT: f64 = 1.0;
/// The number of `monitor add` commands that are pipelined.
const BATCH: u32 = 50;
/// The time after the last command at which a server counts as idle.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_millis(5);
/// How often each job reports in the downtime measurement, and how many jobs there are at most. One
/// connection must be able to commit their reports one by one.
const JOB_INTERVAL: Duration = Duration::from_secs(20);
const MAX_RUNNING_JOBS: u32 = 1_000;

pub(crate) fn measure(options: &Options, backend: Backend, report: &mut Report) -> Result<()> {
    let count = options.monitors;
    report.section(backend, &format!("{count} monitors"));
    let server = Server::start(backend)?;
    let baseline = Server::start(backend)?;

    let start = Instant::now();
    add_monitors(&server.hub, count, |index| {
        Ok(if index % 2 == 0 {
            json!({ "every": "1d" })
        } else {
            json!({ "cron": format!("{} {} * * *", index % 59, index % 23), "tz": "Europe/Berlin" })
        })
    })?;
    let creation_time = start.elapsed();
    report.add(
        "creating them on one connection",
        creation_time.as_secs_f64(),
        "s",
    );

    measure_idle(
        &server.hub,
        &baseline.hub,
        options.duration() * 3 / 2,
        report,
    );
    drop(baseline);
    // Replacing the schedules takes about as long as creating the monitors.
    let deadline = Instant::now() + creation_time * 3 / 2 + Duration::from_secs(3);
    measure_missed_deadline(&server.hub, count, deadline, report)?;
    drop(server);
    measure_downtime(backend, count.min(MAX_RUNNING_JOBS), report)
}

/// Stops the hub for a whole interval while `count` jobs keep reporting, and counts the alerts that
/// have opened once every deadline has passed.
fn measure_downtime(backend: Backend, count: u32, report: &mut Report) -> Result<()> {
    let storage = backend.storage();
    let start_hub = || storage.hub().try_start().map_err(anyhow::Error::msg);
    let mut hub = start_hub()?;
    // The jobs take turns. Each is added in its first turn, and reports in the later ones.
    let start = Instant::now();
    let due = |turn: u32| start + JOB_INTERVAL * turn / count;
    let channel = |turn: u32| format!("jobs.{}", turn % count);

    let mut jobs = Connection::open(&hub)?;
    for turn in 0..count {
        sleep_until(due(turn));
        jobs.call(json!({
            "op": "monitor", "action": "add", "channel": channel(turn), "kind": "activity",
            "every": format!("{}s", JOB_INTERVAL.as_secs()), "grace": "3s",
        }))?;
    }
    drop(jobs);
    hub.terminate();
    hub.wait_exit();
    sleep_until(due(2 * count));

    let hub = start_hub()?;
    let mut jobs = Connection::open(&hub)?;
    let restarted = Instant::now();
    let turns = (2 * count..).filter(|turn| due(*turn) >= restarted);
    for turn in turns.take(count as usize * 3 / 2) {
        sleep_until(due(turn));
        jobs.call(json!({ "op": "publish", "channel": channel(turn), "data": "done" }))?;
    }

    let alerts = hub.operator().call("alerts state=all").json()["alerts"].clone();
    let alarms = alerts.as_array().context("the reply has no alerts")?.len();
    let title = format!("false alarms of {count} healthy jobs after {JOB_INTERVAL:?} of downtime");
    report.check(&title, alarms as f64, "alerts", Target::Below(0.5));
    Ok(())
}

/// Adds `count` monitors, or replaces their schedules. `schedule` returns the options of each.
fn add_monitors(hub: &Hub, count: u32, schedule: impl Fn(u32) -> Result<Value>) -> Result<()> {
    let mut operator = Connection::open(hub)?;
    for first in (0..count).step_by(BATCH as usize) {
        let mut commands = Vec::new();
        for index in first..count.min(first + BATCH) {
            let mut command = schedule(index)?;
            command["op"] = "monitor".into();
            command["action"] = "add".into();
            command["channel"] = format!("jobs.{index}").into();
            commands.push(command);
        }
        operator.call_all(commands)?;
    }
    Ok(())
}

fn measure_idle(hub: &Hub, baseline: &Hub, duration: Duration, report: &mut Report) {
    std::thread::sleep(SETTLE_TIME);
    let processes = [hub.process(), baseline.process()];
    let before = processes.map(|process| process.cpu_time());
    std::thread::sleep(duration);
    let [with, without] = [0, 1].map(|index| {
        (processes[index].cpu_time() - before[index]).div_duration_f64(duration) * 100.0
    });

    let title = format!("idle for {duration:?}: server CPU");
    report.check(&title, with, "%", Target::Below(TARGET_IDLE_PERCENT));
    report.add(&format!("{title} without monitors"), without, "%");
    report.add("idle: server RSS", mebibytes(hub.process().rss()), "MiB");
    report.add(
        "idle: server RSS without monitors",
        mebibytes(baseline.process().rss()),
        "MiB",
    );
}

/// Moves every monitor's deadline to `deadline`, and waits for all alerts. Intervals are whole
/// seconds, so the actual deadlines are spread over the second that follows.
fn measure_missed_deadline(
    hub: &Hub,
    count: u32,
    deadline: Instant,
    report: &mut Report,
) -> Result<()> {
    add_monitors(hub, count, |_| {
        let every_s = deadline.saturating_duration_since(Instant::now()).as_secs();
        ensure!(
            every_s > 0,
            "the deadline came before all monitors were rescheduled"
        );
        Ok(json!({ "every": format!("{every_s}s"), "grace": "1s" }))
    })?;

    sleep_until(deadline - Duration::from_millis(500));
    let mut subscriber = Connection::open(hub)?;
    let mut bystander = Connection::open(hub)?;
    subscriber.subscribe("jobs.>")?;
    ensure!(
        Instant::now() < deadline,
        "the deadline came before the subscription"
    );
    let watcher = std::thread::spawn(move || wait_for_alerts(subscriber, count));

    sleep_until(deadline);
    let cpu_before = hub.process().cpu_time();
    let mut pings = Vec::new();
    while !watcher.is_finished() {
        let start = Instant::now();
        bystander.ping()?;
        pings.push(start.elapsed());
        std::thread::sleep(PING_INTERVAL);
    }
    let all_down = watcher.join().expect("the subscriber panicked")?;
    let cpu = hub.process().cpu_time() - cpu_before;

    report.add(
        "all due within a second: first deadline to last alert",
        (all_down - deadline).as_secs_f64(),
        "s",
    );
    report.add(
        "server CPU per alert",
        (cpu / count).as_secs_f64() * 1e6,
        "µs",
    );
    report.latencies("another client's ping meanwhile", &pings, None);
    Ok(())
}

/// Returns the time at which an alert has been opened in `count` different channels.
fn wait_for_alerts(mut subscriber: Connection, count: u32) -> Result<Instant> {
    #[derive(serde::Deserialize)]
    struct Message {
        channel: String,
    }

    let mut channels = HashSet::new();
    while channels.len() < count as usize {
        let line = subscriber
            .read_line()
            .with_context(|| format!("only {} of {count} monitors are down", channels.len()))?;
        if line.contains(r#""alert":"open""#) {
            channels.insert(serde_json::from_str::<Message>(line)?.channel);
        }
    }
    Ok(Instant::now())
}
