//! Alerts are ignored, acknowledged or resolved while their targets fail and hang. One monitored
//! job reports, and another never does.

use super::client::{Connection, text};
use super::{Check, Run, up_to};
use hubbub_net::rt;
use hubbub_simulation::{Receiver, SECOND, World};
use hubbub_tests::environment::receiver::Response;
use std::collections::BTreeMap;
use std::rc::Rc;

pub(super) fn start(world: &World, run: &Rc<Run>) -> Check {
    let mut operator = run.operator();
    for command in [
        &format!("route add ops {}", Receiver.url("primary")),
        &format!(
            "policy set ops channels=ops {} 90m={}",
            Receiver.url("first"),
            Receiver.url("backup")
        ),
        &format!(
            "policy set cron channels=cron.* {}",
            Receiver.url("monitors")
        ),
        "monitor add cron.dead every=20s grace=5s",
        "monitor add cron.alive every=4h kind=activity",
    ] {
        operator.call(command).ok();
    }
    run.produce(world, raise_alert);
    run.produce(world, break_target);
    run.produce(world, ping);
    check
}

async fn raise_alert(run: &Run, number: u32) -> Option<()> {
    let command = format!("alert open ops key=k{number} {number}");
    Connection::open(run).await?.call(&command).await?;
    run.record("opened", number);
    rt::sleep(up_to(3 * SECOND)).await;

    let action = ["ignore", "resolve", "ack"][number as usize % 3];
    if action != "ignore" {
        let command = format!("alert {action} ops k{number}");
        Connection::open(run).await?.call(&command).await?;
    }
    run.record(action, number);
    Some(())
}

async fn break_target(_: &Run, _: u32) -> Option<()> {
    let path = fastrand::choice(["primary", "monitors"])?;
    let failures = [
        Response::Status(500),
        Response::RetryAfter(5),
        Response::Hold,
    ];
    Receiver.respond(path, fastrand::choice(failures)?);
    rt::sleep(up_to(3 * SECOND)).await;
    Receiver.respond(path, Response::OK);
    Some(())
}

async fn ping(run: &Run, _: u32) -> Option<()> {
    rt::sleep(3 * SECOND).await;
    let mut connection = Connection::open(run).await?;
    connection.call("publish cron.alive done").await.map(drop)
}

/// Returns the types of the events that a target has accepted, grouped by their `field`. Skips
/// repeats, and duplicates by their ID, as a receiver would.
fn accepted(run: &Run, path: &'static str, field: &str) -> BTreeMap<String, Vec<String>> {
    let mut ids = Vec::new();
    let mut events = BTreeMap::<_, Vec<_>>::new();
    for request in Receiver.take(path) {
        let event = request.json();
        run.record(
            path,
            format!("{} {} {:?}", event["type"], event[field], request.response),
        );
        let is_new = event["type"] != "alert.repeated" && !ids.iter().any(|id| id == request.id());
        if request.response == Response::OK && is_new {
            ids.push(request.id().to_owned());
            events
                .entry(text(&event[field]))
                .or_default()
                .push(text(&event["type"]));
        }
    }
    events
}

fn check(run: &Run) {
    let mut primary = accepted(run, "primary", "data");
    let mut backup = accepted(run, "backup", "data");
    assert!(!run.values("ignore").is_empty());
    for (action, to_primary, to_backup) in [
        ("ignore", "alert.opened", "alert.escalated"),
        ("ack", "alert.opened alert.acked", ""),
        ("resolve", "alert.opened alert.resolved", ""),
    ] {
        for alert in run.values(action) {
            let sent = [&mut primary, &mut backup]
                .map(|events| events.remove(&alert).unwrap_or_default().join(" "));
            assert_eq!(sent, [to_primary, to_backup], "alert {alert}: {action}");
        }
    }

    let monitors = accepted(run, "monitors", "channel");
    assert_eq!(Vec::from_iter(monitors.keys()), ["cron.dead"]);
    assert_eq!(monitors["cron.dead"], ["alert.opened"]);
}
