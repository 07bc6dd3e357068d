//! Retained MQTT messages are set on one server, and replaced or cleared on another.

use super::mqtt::{blocking_client, publish};
use super::{Check, Run, up_to};
use hubbub_net::rt;
use hubbub_simulation::{SECOND, World};
use std::rc::Rc;

pub(super) fn start(world: &World, run: &Rc<Run>) -> Check {
    run.produce(world, update);
    check
}

async fn update(run: &Run, number: u32) -> Option<()> {
    let topic = format!("state/{number}");
    publish(run, &topic, "old", /* retain */ true).await?;
    rt::sleep(up_to(2 * SECOND)).await;

    // An empty payload clears the message.
    let (kind, payload) = [("replaced", "new"), ("cleared", "")][number as usize % 2];
    publish(run, &topic, payload, /* retain */ true).await?;
    run.record(kind, topic);
    Some(())
}

fn check(run: &Run) {
    for kind in ["replaced", "cleared"] {
        assert!(!run.values(kind).is_empty(), "never happened: {kind}");
    }
    for hub in run.hubs.borrow().values() {
        let mut client = blocking_client(run, hub.connect(), "");
        for topic in run.values("replaced") {
            client.subscribe(&topic, 0);
            assert_eq!(client.message().text, format!("{topic} new"));
        }
        for topic in run.values("cleared") {
            client.subscribe(&topic, 0);
            client.assert_no_packets();
        }
    }
}
