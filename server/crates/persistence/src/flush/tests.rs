//! Tests one round of flush requests.

#![allow(clippy::unwrap_used)]

use super::*;
use hubbub_hub::{DeliveryScope, Hub, Item, Now, Publisher, TurnContext};
use hubbub_shared::clock;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::protocol::limits::Limits;
use hubbub_store::Sqlite;

#[test]
fn concurrent_requests_share_one_transaction() {
    let hub = Arc::new(Hub::new(
        "alpha",
        "alpha-1",
        Limits::default(),
        Default::default(),
        Vec::new(),
    ));
    hub.channels.history.resume(7, Hlc::ZERO);
    let database = Box::new(Sqlite::in_memory(1 << 24).unwrap());
    let mut writer = HistoryWriter::new(database, &hub, async_channel::unbounded().0);
    let channels = ["a", "b", "c"].map(|name| hub.channels.open(name, Now::read()).unwrap());
    let publisher = Publisher::named("ann", DeliveryScope::Cluster);

    // The messages of the second round are staged.
    for round in 1..=2 {
        for channel in &channels {
            let items = [Item::new(Payload::Text("x"))];
            let mut turn = TurnContext::new(Now::read());
            hub.publish(channel, &publisher, &items, &mut turn).unwrap();
        }
        let (mut requests, results): (Vec<_>, Vec<_>) = channels
            .windows(2)
            .map(|pair| {
                let (done, result) = oneshot::channel();
                let request = FlushRequest {
                    channels: pair.to_vec(),
                    includes_backlog: false,
                    done,
                };
                (request, result)
            })
            .unzip();
        let deadline = clock::now() + Duration::from_secs(600);
        run_round(&mut writer, &mut requests, deadline).unwrap();

        for mut result in results {
            assert_eq!(result.try_recv(), Ok(Some(true)));
        }
        // The histogram has no accessor for its number of observations.
        let commits = format!("{:?}", hub.counters.commit_latency.0);
        assert!(commits.contains(&format!("count: {round},")), "{commits}");
        let mut reader = writer.database.reader().unwrap();
        let stored = reader
            .query_one("SELECT count(*) FROM history", &[])
            .unwrap();
        assert_eq!(stored.get::<u64>(0).unwrap(), 3 * round);
    }
}
