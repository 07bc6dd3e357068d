//! Monitors of devices and of jobs.

use crate::job::{FLAT, Job, LINEAR, Limit, Scenario, Unit};
use crate::rig::Rig;
use anyhow::Result;
use hubbub_benches::report::quantile;
use hubbub_tests::wait;
use std::ops::RangeInclusive;

/// Adds the monitor of the pattern `meters.*`.
pub(super) fn watch_meters(rig: &mut Rig) {
    rig.call(r#"monitor add meters.* expect="leak == false" warn="battery > 15" every=1h"#);
}

/// Publishes `count` readings, from `devices` meters in turn.
pub(super) fn report(
    rig: &mut Rig,
    count: usize,
    devices: usize,
    battery: RangeInclusive<u8>,
) -> Result<()> {
    rig.publish_each(count, |rig, n| {
        let (battery, liters) = (rig.rng.u8(battery.clone()), rig.rng.u16(..));
        let reading = format!(r#"{{"leak":false,"battery":{battery},"liters":{liters}}}"#);
        (format!("meters.unit{}", n % devices), reading)
    })
}

/// Publishes good readings, and waits until the hub has saved them and the states of their devices.
fn report_and_save(rig: &mut Rig, count: usize, devices: usize) -> Result<()> {
    report(rig, count, devices, 20..=100)?;
    // A list saves the states, and a search the messages. Otherwise, they would wait for a timer.
    rig.call("monitors nothing");
    rig.call("search channel=meters.* leak limit=1");
    Ok(())
}

/// Returns the median cost of `count` good readings.
fn readings(rig: &mut Rig, count: usize, devices: usize) -> Result<f64> {
    let mut sample = || rig.until_settled(|rig| report_and_save(rig, count, devices));
    Ok(quantile(&mut [sample()?, sample()?, sample()?], 0.5))
}

pub(super) fn devices() -> Scenario {
    Scenario {
        name: "devices of one pattern",
        usual: 1_000,
        set_up: |rig| {
            watch_meters(rig);
            rig.call("monitor add meters.* public=Meters");
            report_and_save(rig, rig.size, rig.size)
        },
        jobs: vec![
            Job::new("The first reading of each", LINEAR).set_up("native"),
            Job::new(
                "List the monitors, with one row for all",
                Limit::Growth(2.0),
            )
            .native("monitors")
            .http("GET /v1/monitors")
            .cli("hubbub monitor list"),
            // The hub lists the channels in order to take a sample of them.
            Job::new("The web client's first load", LINEAR)
                .cpu("web", |rig| Ok(rig.visit("/")?.cpu_ms)),
            Job::new("The web client's first load", Limit::Growth(2.0)).row(
                "web",
                Unit::Received,
                |rig| Ok(rig.visit("/")?.kilobytes),
            ),
            Job::new("List the devices", LINEAR).native("monitors meters.*"),
            Job::new("Show one", FLAT).native("monitors meters.unit7"),
            Job::new("The status page", FLAT).cpu("HTTP", status_page),
            Job::new("Count them for the metrics", LINEAR).http("GET /metrics"),
            Job::new("Export the configuration", FLAT).cli("hubbub config export"),
            Job::new("Add and delete another monitor", FLAT)
                .native("monitor add other.{i} every=1h; monitor delete other.{i}"),
            Job::new("1,000 readings", FLAT).cpu("native", |rig| readings(rig, 1_000, 1_000)),
        ],
    }
}

pub(super) fn patterns() -> Scenario {
    Scenario {
        name: "monitors of patterns",
        usual: 100,
        set_up: |rig| {
            watch_meters(rig);
            rig.call_each(rig.size - 1, |rig, n| {
                let limit = rig.rng.u8(5..90);
                format!(r#"monitor add site{n}.* expect="temp < {limit}""#)
            });
            rig.publish_each(rig.size - 1, |rig, n| {
                let reading = format!(r#"{{"temp":{}}}"#, rig.rng.i8(-20..5));
                (format!("site{n}.sensor"), reading)
            })?;
            report_and_save(rig, 20, 20)
        },
        jobs: vec![
            Job::new("Add them, with a device each", Limit::Growth(12.0)).set_up("native"),
            Job::new("List them", Limit::Growth(12.0))
                .native("monitors")
                .cli("hubbub monitor list"),
            Job::new("Export the configuration", Limit::Growth(12.0)).cli("hubbub config export"),
            Job::new("20,000 readings for one of them", Limit::Growth(1.3))
                .cpu("native", |rig| readings(rig, 20_000, 20)),
        ],
    }
}

pub(super) fn jobs() -> Scenario {
    Scenario {
        name: "monitors of jobs",
        usual: 100,
        // Each ten jobs need one host, and one of them is public.
        set_up: |rig| {
            rig.call_each(rig.size, |rig, n| {
                let (host, hours) = (n / 10, rig.rng.u8(1..48));
                match n % 10 {
                    0 => format!("monitor add host.{host} every=1h public=Host{host}"),
                    _ => format!("monitor add job.{n} every={hours}h needs=host.{host}"),
                }
            });
            Ok(())
        },
        jobs: vec![
            Job::new("Add them, most with `--needs`", LINEAR).set_up("native"),
            Job::new("Add and delete one with `--needs`", FLAT)
                .native("monitor add other.{i} every=1h needs=host.1; monitor delete other.{i}"),
            Job::new("Report a success", FLAT)
                .cpu("HTTP", |rig| rig.median(|rig| ping(rig, "job.7")))
                .cli("hubbub run job.8 -- true"),
            Job::new("A host and its nine jobs fail and recover", FLAT).cpu("HTTP", |rig| {
                rig.until_settled(|rig| {
                    for result in ["/fail", ""] {
                        ping(rig, &format!("host.2{result}"))?;
                        (21..30).try_for_each(|n| ping(rig, &format!("job.{n}{result}")))?;
                    }
                    Ok(())
                })
            }),
            Job::new("Show one", FLAT).native("monitors job.7"),
            Job::new("List them with their uptimes", LINEAR)
                .native("monitors")
                .cli("hubbub monitor list")
                .web("/?monitors"),
            Job::new("The status page", LINEAR).cpu("HTTP", status_page),
            Job::new("Export and apply the configuration", LINEAR)
                .cli("hubbub config export >hub.toml && hubbub config apply hub.toml"),
        ],
    }
}

pub(super) fn outages() -> Scenario {
    Scenario {
        name: "past failures of one job",
        usual: 30,
        set_up: |rig| {
            let pager = rig.webhooks.url("pager");
            rig.call(&format!("policy set backups channels=backup {pager}"));
            rig.call("monitor add backup every=1h");
            (0..rig.size).try_for_each(|_| fail_and_recover(rig))
        },
        jobs: vec![
            Job::new("Fail and recover again", FLAT)
                .cpu("HTTP", |rig| rig.median(fail_and_recover)),
            Job::new("Its uptime", LINEAR).native("monitors backup"),
            Job::new("The newest 20 resolved alerts", FLAT)
                .native("alerts state=resolved limit=20"),
            Job::new("The report", LINEAR)
                .native("report")
                .cli("hubbub alerts report"),
        ],
    }
}

fn ping(rig: &mut Rig, path: &str) -> Result<()> {
    let request = format!("POST /v1/ping/{}/{path}", rig.token);
    rig.http(&request).map(drop)
}

fn fail_and_recover(rig: &mut Rig) -> Result<()> {
    ping(rig, "backup/fail")?;
    ping(rig, "backup")
}

fn status_page(rig: &mut Rig) -> Result<f64> {
    wait::until("the status page", || rig.http("GET /v1/status").ok());
    rig.median(|rig| rig.http("GET /v1/status").map(drop))
}
