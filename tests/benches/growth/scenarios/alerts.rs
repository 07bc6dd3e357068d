//! Alerts, and what decides whom they page.

use super::monitors::{report, watch_meters};
use crate::job::{FLAT, Job, LINEAR, Limit, Scenario};
use crate::rig::Rig;
use anyhow::{Context, Result};
use serde_json::json;
use std::thread::sleep;
use std::time::Duration;

/// The hub replans alerts within this time after a change of its configuration.
const SELF_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const OPEN_AND_RESOLVE: &str =
    "alert open ops key=disk{i} disk full; alert resolve ops key=disk{i}";

pub(super) fn storm() -> Scenario {
    Scenario {
        name: "open alerts of devices",
        usual: 200,
        set_up: |rig| {
            let pager = rig.webhooks.url("pager");
            rig.call(&format!("policy set all channels=ops,meters.> {pager}"));
            watch_meters(rig);
            // Otherwise, the first self-check would replan the alerts for the new policy.
            rig.restart()?;
            drain_batteries(rig)
        },
        jobs: vec![
            Job::new("Open them, and page", LINEAR).set_up("native"),
            Job::new("Rank them, and list the first 50", LINEAR)
                .native("alerts limit=50")
                .http("GET /v1/alerts?limit=50"),
            Job::new("List all", LINEAR)
                .cli("hubbub alerts")
                .web("/?alerts"),
            Job::new("Search them", LINEAR).native("alerts search=unit7"),
            Job::new("Show one", FLAT).native("alerts meters.unit7"),
            Job::new("Open and resolve another", FLAT)
                .native(OPEN_AND_RESOLVE)
                .cli("hubbub alert ops --key fan{i} stopped && hubbub alerts resolve ops fan{i}"),
            Job::new("Ask and answer a question", FLAT).cpu("native", |rig| rig.median(ask)),
            Job::new("Who is on call", FLAT).native("oncall"),
            Job::new("Count them for the metrics", LINEAR).http("GET /metrics"),
            Job::new("Silence an unrelated channel", Limit::Growth(2.0)).cpu("native", |rig| {
                rig.until_settled(|rig| {
                    rig.call("silence other 1h");
                    sleep(SELF_CHECK_INTERVAL);
                    Ok(())
                })
            }),
            Job::new("All devices recover", Limit::Growth(12.0)).cpu("native", |rig| {
                rig.until_settled(|rig| {
                    report(rig, rig.size, rig.size, 20..=100)?;
                    wait_for_webhooks(rig, "alert.resolved");
                    Ok(())
                })
            }),
            Job::new("`ack --all`, per alert", Limit::AtMost(0.5)).cpu("CLI", |rig| {
                if rig.call("alerts meters.> limit=1")["total"] == 0 {
                    rig.until_settled(drain_batteries)?;
                }
                let cost = rig.cost(|rig| rig.shell("hubbub ack --all"))?;
                Ok(cost / rig.size as f64)
            }),
        ],
    }
}

fn drain_batteries(rig: &mut Rig) -> Result<()> {
    report(rig, rig.size, rig.size, 1..=14)?;
    wait_for_webhooks(rig, "alert.opened");
    Ok(())
}

/// Waits until the pager has had a notification of this type for each meter.
fn wait_for_webhooks(rig: &Rig, kind: &str) {
    let mut count = 0;
    while count < rig.size {
        let event = rig.webhooks.next("pager").json();
        count += usize::from(event["type"] == kind && event["channel"] != "ops");
    }
}

fn ask(rig: &mut Rig) -> Result<()> {
    let mut asker = rig.hub.operator();
    let once = rig.numbered("deploy-{i}");
    let reply =
        asker.call_json(json!({"op": "ask", "channel": "ops", "text": "Deploy?", "once": once}));
    let alert = &reply.json()["alert"];
    let id = alert["id"].as_u64().context("no alert")?;
    rig.call(&format!("answer {id} yes"));
    asker
        .call_json(json!({"op": "await", "channel": "ops", "key": alert["key"]}))
        .ok();
    Ok(())
}

pub(super) fn policies() -> Scenario {
    Scenario {
        name: "policies with a rotation each",
        usual: 9,
        set_up: |rig| {
            let pager = rig.webhooks.url("pager");
            rig.call(&format!("contact add {pager}"));
            for n in 0..rig.size {
                let days = rig.rng.u8(1..8);
                rig.call(&format!("rotation set team{n} every={days}d ann"));
                let channels = if n == 0 {
                    "ops".into()
                } else {
                    format!("team{n}.>")
                };
                rig.call(&format!(
                    "policy set team{n} channels={channels} rotation:team{n} 10m=admins"
                ));
            }
            Ok(())
        },
        jobs: vec![
            // This job and that for one channel check the coverage of all, which are at most 100.
            Job::new("Change one", LINEAR).native("policy set team7 repeat={i}0m"),
            Job::new("Who is on call", LINEAR)
                .native("oncall")
                .cli("hubbub oncall")
                .web("/?oncall"),
            Job::new("Whom one channel pages", LINEAR).native("oncall ops"),
            Job::new("List the shifts", LINEAR).native("rotations"),
            Job::new("Open and resolve an alert", FLAT).native(OPEN_AND_RESOLVE),
        ],
    }
}

pub(super) fn silences() -> Scenario {
    Scenario {
        name: "silences",
        usual: 90,
        set_up: |rig| {
            let pager = rig.webhooks.url("pager");
            rig.call(&format!("policy set all channels=> {pager}"));
            rig.call_each(rig.size, |rig, n| {
                format!("silence site{n}.> {}h {}", rig.rng.u8(1..48), rig.prose())
            });
            Ok(())
        },
        jobs: vec![
            // The quotas count all silences, of which there are at most 1,000.
            Job::new("Add and lift one", LINEAR).native("silence other 1h; silence other off"),
            Job::new("List them", LINEAR).native("silences"),
            Job::new("Open and resolve an alert", FLAT).native(OPEN_AND_RESOLVE),
        ],
    }
}
