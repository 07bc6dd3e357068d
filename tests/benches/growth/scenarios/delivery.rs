//! The ways in which messages reach their receivers.

use crate::job::{FLAT, Job, LINEAR, Scenario};
use crate::rig::Rig;
use anyhow::{Context, Result};

pub(super) fn routes() -> Scenario {
    Scenario {
        name: "routes",
        usual: 50,
        set_up: |rig| {
            rig.call_each(rig.size, |rig, n| {
                format!(
                    "route add app{n}.> {}",
                    rig.webhooks.url(&format!("app{n}"))
                )
            });
            Ok(())
        },
        jobs: vec![
            Job::new("Add them", LINEAR).set_up("native"),
            Job::new("Send 20 messages through one", FLAT).cpu("native", |rig| {
                rig.median(|rig| {
                    rig.call_each(20, |rig, _| format!("publish app7.log {}", rig.prose()));
                    for _ in 0..20 {
                        rig.webhooks.next("app7");
                    }
                    Ok(())
                })
            }),
            Job::new("List them", LINEAR)
                .native("routes")
                .cli("hubbub route list")
                .web("/?admin=routes"),
            Job::new("Export and apply the configuration", LINEAR)
                .cli("hubbub config export >hub.toml && hubbub config apply hub.toml"),
        ],
    }
}

pub(super) fn schedules() -> Scenario {
    Scenario {
        name: "scheduled messages",
        usual: 200,
        set_up: |rig| {
            rig.call_each(rig.size, |rig, n| {
                let hours = rig.rng.u16(1..2_000);
                format!("schedule reminders.{} {hours}h {}", n / 10, rig.prose())
            });
            Ok(())
        },
        jobs: vec![
            Job::new("Schedule them", LINEAR).set_up("native"),
            Job::new("Schedule and cancel one", FLAT)
                .native("schedule ops key=k{i} 1h lunch; cancel channel=ops key=k{i}"),
            Job::new("List the ten of a channel", FLAT).native("schedules reminders.7"),
            Job::new("List all", LINEAR)
                .native("schedules")
                .cli("hubbub schedules"),
        ],
    }
}

pub(super) fn queue() -> Scenario {
    Scenario {
        name: "jobs in a work queue",
        usual: 1_000,
        set_up: |rig| {
            rig.connect()
                .call("subscribe jobs group=workers ack=on")
                .ok();
            rig.publish_each(rig.size, |rig, _| ("jobs".to_owned(), rig.prose()))
        },
        jobs: vec![
            Job::new("Publish another", FLAT).native("publish jobs resize {i}.png"),
            Job::new("Take and acknowledge 20", FLAT).cpu("native", |rig| rig.median(work)),
            Job::new("Count the backlog", LINEAR)
                .native("groups")
                .http("GET /metrics")
                .cli("hubbub groups"),
        ],
    }
}

fn work(rig: &mut Rig) -> Result<()> {
    let mut worker = rig.connect();
    worker.call("subscribe jobs group=workers ack=on").ok();
    for _ in 0..20 {
        let job = worker.message();
        let delivery = job.json["delivery"].as_str().context("not a job")?;
        worker.call(&format!("ack {delivery}")).ok();
    }
    Ok(())
}

pub(super) fn clients() -> Scenario {
    Scenario {
        name: "connected clients",
        usual: 100,
        set_up: |rig| {
            for n in 0..rig.size {
                let mut client = rig.hub.operator();
                client
                    .call(&format!("subscribe desk.{n} floor.{}.>", n / 10))
                    .ok();
                rig.bystanders.push(client);
            }
            Ok(())
        },
        jobs: vec![
            Job::new("Connect them", LINEAR).set_up("native"),
            Job::new("Publish to ten", FLAT).native("publish floor.7.news lunch at {i}"),
            Job::new("Call a service", FLAT).native("request reverse stressed"),
            Job::new("List a channel's subscribers", FLAT).native("who desk.7"),
            Job::new("List all", LINEAR)
                .native("clients")
                .cli("hubbub clients"),
        ],
    }
}
