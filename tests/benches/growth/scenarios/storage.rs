//! What a hub stores besides plain messages.

use super::database;
use crate::job::{FLAT, Job, LINEAR, Scenario};
use crate::rig::Rig;
use anyhow::{Context, Result, ensure};
use hubbub_benches::connection::Connection;
use hubbub_benches::text;
use hubbub_tests::client::brokers::{Connect, Mqtt};
use serde_json::{Value, json};

pub(super) fn channels(scale: usize) -> Scenario {
    let mut jobs = vec![
        Job::new("Publish to each, and restart", LINEAR).set_up("native"),
        Job::new("List all", LINEAR)
            .native("channels")
            .cli("hubbub channels"),
        Job::new("List ten", FLAT).native("channels site.7.*"),
        Job::new("The history of ten", FLAT).native("history site.7.* 50"),
        Job::new("The newest 50 messages of all", FLAT).native("history site.> 50 before=now"),
        Job::new("Search all", FLAT).native("search reading"),
        Job::new("Create and delete one", FLAT).native("create new.{i} keep=7d; delete new.{i}"),
        Job::new("Statistics", FLAT)
            .native("stats")
            .http("GET /metrics"),
        Job::new("Export the configuration", FLAT).cli("hubbub config export"),
        Job::new("The page of channels", LINEAR).web("/?channels"),
    ];
    // A server keeps the counters of every channel in memory.
    jobs.extend(database::jobs(LINEAR, 500));
    Scenario {
        name: "channels",
        usual: 2_000 * scale,
        set_up: |rig| {
            rig.publish_each(rig.size, |rig, n| {
                let channel = format!("site.{}.{}", n / 10, n % 10);
                (channel, format!("reading {}", rig.prose()))
            })?;
            rig.restart().map(drop)
        },
        jobs,
    }
}

pub(super) fn updates() -> Scenario {
    Scenario {
        name: "messages that update",
        usual: 500,
        set_up: |rig| {
            rig.call("conversation add builds");
            let updates = (0..rig.size).map(|n| {
                let headers = json!({"sequence": format!("build{}", n / 5)});
                let data = text::sentence(&mut rig.rng, 60);
                json!({"op": "publish", "channel": "builds", "data": data, "headers": headers})
            });
            Connection::open(&rig.hub)?.call_all(updates)
        },
        jobs: vec![
            Job::new("Update one", FLAT).http("PUT /builds/build7 step {i}"),
            Job::new("Report a command's run", FLAT).cli("hubbub run builds -- echo {i}"),
            Job::new("Count the unread ones", LINEAR).native("conversations"),
            Job::new("The newest 50", FLAT).native("history builds 50"),
        ],
    }
}

pub(super) fn attachments() -> Scenario {
    Scenario {
        name: "attachments",
        usual: 50,
        set_up: |rig| (0..rig.size).try_for_each(|_| upload(rig).map(drop)),
        jobs: vec![
            Job::new("Upload one", FLAT)
                .cpu("HTTP", |rig| rig.median(|rig| upload(rig).map(drop)))
                .cli("echo {i} >note.txt; hubbub pub camera.0 --file note.txt"),
            Job::new("Download one", FLAT).cpu("HTTP", |rig| {
                let request = format!("GET {}", upload(rig)?);
                rig.median(|rig| rig.http(&request).map(drop))
            }),
        ],
    }
}

/// Publishes a file of a few kilobytes, and returns the path of its URL.
fn upload(rig: &mut Rig) -> Result<String> {
    let (camera, length) = (rig.rng.usize(..10), rig.rng.usize(3_000..5_000));
    let file = text::sentence(&mut rig.rng, length);
    let response = rig.http(&format!("PUT /camera.{camera}?file=log.txt {file}"))?;
    let message: Value = serde_json::from_str(&response)?;
    let url = message["attachment"]["url"].as_str().context("no URL")?;
    let path = url.splitn(4, '/').last().context("no path")?;
    Ok(format!("/{path}"))
}

pub(super) fn retained() -> Scenario {
    Scenario {
        name: "retained messages",
        usual: 500,
        set_up: |rig| {
            let mut device = mqtt(rig);
            for room in 0..rig.size / 10 {
                for sensor in 0..10 {
                    device.start_publish(&format!("home/{room}/{sensor}"), &rig.prose(), true);
                }
                ensure!((0..10).all(|_| device.puback() < 0x80), "a publish failed");
            }
            Ok(())
        },
        jobs: vec![
            Job::new("Publish them", LINEAR).set_up("MQTT"),
            Job::new("Subscribe to ten", FLAT).cpu("MQTT", |rig| subscribe(rig, "home/7/+", 10)),
            Job::new("Subscribe to all", LINEAR)
                .cpu("MQTT", |rig| subscribe(rig, "home/#", rig.size)),
            Job::new("List ten", FLAT).native("retained home.7.*"),
            Job::new("List all", LINEAR)
                .native("retained")
                .cli("hubbub retained"),
        ],
    }
}

fn mqtt(rig: &Rig) -> Mqtt {
    let connect = Connect {
        token: &rig.token,
        ..Connect::default()
    };
    connect.connect(&rig.hub)
}

fn subscribe(rig: &mut Rig, filter: &str, messages: usize) -> Result<f64> {
    rig.median(|rig| {
        let mut client = mqtt(rig);
        ensure!(client.subscribe(filter, 0) == 0, "the subscription failed");
        for _ in 0..messages {
            client.message();
        }
        client.disconnect();
        Ok(())
    })
}
