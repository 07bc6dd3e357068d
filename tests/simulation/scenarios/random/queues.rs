//! Workers of a consumer group finish their jobs, or disconnect in the middle of one.

use super::client::{Connection, text};
use super::{Check, Run, up_to};
use hubbub_net::rt;
use hubbub_simulation::{SECOND, World};
use std::rc::Rc;

const JOIN: &str = "subscribe jobs.* group=workers ack=on attempts=100";

pub(super) fn start(world: &World, run: &Rc<Run>) -> Check {
    run.operator().call("create jobs.durable keep=forever").ok();
    run.operator().call(JOIN).ok();
    run.produce(world, enqueue);
    for _ in 0..3 {
        run.consume(world, work);
    }
    check
}

async fn enqueue(run: &Run, number: u32) -> Option<()> {
    let channel = fastrand::choice(["jobs.durable", "jobs.plain"])?;
    let mut connection = Connection::open(run).await?;
    connection
        .call(&format!("publish {channel} {number}"))
        .await?;
    run.record("enqueued", number);
    Some(())
}

async fn work(run: &Run) -> Option<()> {
    let mut connection = Connection::open(run).await?;
    connection.call(JOIN).await?;
    loop {
        let job = connection.message().await?;
        run.record(
            "delivered",
            format!("{}, attempt {}", job["data"], job["attempt"]),
        );
        rt::sleep(up_to(SECOND)).await;
        if run.should_disconnect() {
            return None;
        }
        run.record("processed", text(&job["data"]));
        connection
            .call(&format!("ack {}", text(&job["delivery"])))
            .await?;
    }
}

fn check(run: &Run) {
    run.assert_implies("enqueued", "processed");

    // A message and its job are one transaction, even if the publisher saw an error.
    for data in run.history("jobs.durable") {
        assert!(run.values("processed").contains(&data), "{data} has no job");
    }
    let reply = run.operator().call("groups");
    let group = &reply.json()["groups"][0];
    assert!(group["waiting"] == 0 && group["in_flight"] == 0, "{group}");
}
