//! Messages are scheduled for a durable channel, and some are canceled around their due time.

use super::client::{Connection, text};
use super::{Check, Run, up_to};
use hubbub_net::rt;
use hubbub_simulation::{SECOND, World};
use std::collections::BTreeSet;
use std::rc::Rc;

pub(super) fn start(world: &World, run: &Rc<Run>) -> Check {
    run.operator().call("create later keep=forever").ok();
    run.operator().call("schedule later 1d tomorrow").ok();
    run.produce(world, schedule);
    check
}

async fn schedule(run: &Run, number: u32) -> Option<()> {
    let should_cancel = number % 3 == 2;
    let delay_ms = fastrand::u32(1..if should_cancel { 2_000 } else { 20_000 });
    let command = format!("schedule later {delay_ms}ms {number}");
    let reply = Connection::open(run).await?.call(&command).await?;
    if should_cancel {
        rt::sleep(up_to(SECOND)).await;
        let command = format!("cancel {}", text(&reply["id"]));
        Connection::open(run).await?.call(&command).await?;
        run.record("canceled", number);
    } else {
        run.record("scheduled", number);
    }
    Some(())
}

fn check(run: &Run) {
    let canceled = run.values("canceled");
    let mut seen = BTreeSet::new();
    for data in run.history("later") {
        run.record("fired", &data);
        assert!(!canceled.contains(&data), "{data} was canceled");
        assert!(seen.insert(data.clone()), "{data} was published twice");
    }
    run.assert_implies("scheduled", "fired");

    let reply = run.operator().call("schedules");
    let pending = reply.json()["schedules"].as_array().unwrap();
    assert!(
        pending.len() == 1 && pending[0]["data"] == "tomorrow",
        "{pending:?}"
    );
}
