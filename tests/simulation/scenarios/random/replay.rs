//! Publishers retry with idempotency keys, and subscribers resume from their cursors. Messages of
//! a non-durable channel overtake the durable ones, and must not move a cursor past them.

use super::client::{Connection, text};
use super::{Check, Run, up_to};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::Position;
use hubbub_simulation::{SECOND, World};
use serde_json::json;
use std::collections::BTreeSet;
use std::rc::Rc;

const CHANNELS: [&str; 2] = ["log.a", "log.b"];
const NON_DURABLE_CHANNEL: &str = "log.live";
const SUBSCRIBERS: [&str; 2] = ["received by ann", "received by bob"];
/// Half the time for which the hub remembers an idempotency key.
const RETRY_WINDOW_MS: u64 = 60_000;

pub(super) fn start(world: &World, run: &Rc<Run>) -> Check {
    for channel in CHANNELS {
        run.operator()
            .call(&format!("create {channel} keep=forever"))
            .ok();
        run.produce(world, async move |run, number| {
            publish(run, channel, number).await
        });
    }
    run.produce(world, chatter);
    for name in SUBSCRIBERS {
        let mut cursor = Cursor {
            id: Default::default(),
            position: Some(Position::ZERO),
        };
        run.consume(world, async move |run| {
            subscribe(run, name, &mut cursor).await
        });
    }
    check
}

async fn publish(run: &Run, channel: &str, number: u32) -> Option<()> {
    let data = format!("{channel} {number}");
    let mut command =
        json!({"op": "publish", "channel": channel, "data": data, "once": format!("k{number}")});
    let started_at = clock::timestamp();
    while clock::timestamp().ms_since(started_at).unsigned_abs() < RETRY_WINDOW_MS {
        if let Some(mut connection) = Connection::open(run).await
            && connection.call_json(command.clone()).await.is_some()
        {
            run.record("published", data);
            return Some(());
        }
        command["repeat"] = true.into();
        rt::sleep(up_to(2 * SECOND)).await;
    }
    None
}

async fn chatter(run: &Run, number: u32) -> Option<()> {
    let command = format!("publish {NON_DURABLE_CHANNEL} {number}");
    Connection::open(run).await?.call(&command).await.map(drop)
}

async fn subscribe(run: &Run, name: &'static str, cursor: &mut Cursor) -> Option<()> {
    let mut connection = Connection::open(run).await?;
    connection
        .call_json(json!({"op": "hello", "ids": true}))
        .await?;
    connection
        .call(&format!("subscribe log.* since={cursor}"))
        .await?;
    while !run.should_disconnect() {
        let message = connection.message().await?;
        *cursor = Cursor::advance(Some(*cursor), text(&message["id"]).parse().unwrap());
        if message["channel"] != NON_DURABLE_CHANNEL {
            run.record(name, text(&message["data"]));
        }
    }
    Some(())
}

fn check(run: &Run) {
    run.assert_implies("published", SUBSCRIBERS[0]);
    let [received, other] = SUBSCRIBERS.map(|name| run.values(name));
    assert_eq!(received, other, "the subscribers disagree");
    assert_eq!(
        BTreeSet::from_iter(&received).len(),
        received.len(),
        "duplicates in {received:?}"
    );
    for channel in CHANNELS {
        let mut expected = received.clone();
        expected.retain(|data| data.starts_with(channel));
        assert_eq!(run.history(channel), expected);
    }
}
