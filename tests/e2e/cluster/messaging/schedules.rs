//! Scheduled messages and history export in a cluster.

use hubbub_tests::{Cluster, Encoding, hubbub};
use std::collections::BTreeSet;

#[test]
fn schedules_are_listed_and_canceled_on_any_server() {
    let cluster = Cluster::joined(2);
    let mut eve = cluster.named(1, Encoding::Text, "eve");
    eve.call("subscribe ops").ok();
    let mut bob = cluster.named(0, Encoding::Text, "bob");
    bob.call("schedule ops 1h later").ok();
    bob.call("schedule ops 1ms soon").ok();
    assert_eq!(eve.line(), "[ops] bob: soon");

    let rows = eve.call("schedules").rows().to_vec();
    assert!(
        rows.len() == 1 && rows[0].ends_with("[ops] bob: later"),
        "{rows:?}"
    );
    let cancel = format!("cancel {}", rows[0].split_whitespace().next().unwrap());
    assert_eq!(eve.call(&cancel).code(), "not-allowed");
    cluster.named(1, Encoding::Text, "bob").call(&cancel).ok();
    assert_eq!(eve.call(&cancel).code(), "bad-argument");
    assert!(bob.call("schedules").rows().is_empty());
}

#[test]
#[ignore = "slow system test"]
fn export_merges_all_servers_in_order_without_duplicates() {
    let cluster = Cluster::joined(2);
    for index in [0, 1] {
        cluster
            .client(index, Encoding::Text)
            .call("create alerts keep=forever")
            .ok();
    }
    let publish = |index: usize| {
        let mut client = cluster.client(index, Encoding::Json);
        for n in 0..1200 {
            client.call(&format!("publish alerts {index}-{n}"));
        }
    };
    std::thread::scope(|scope| {
        [0, 1]
            .map(|index| scope.spawn(move || publish(index)))
            .map(|thread| thread.join().unwrap())
    });

    let exported = hubbub(cluster.hub(1), ["history", "alerts", "--export"])
        .ok()
        .to_owned();
    let ids: Vec<String> = exported
        .lines()
        .map(|line| {
            serde_json::from_str::<serde_json::Value>(line).unwrap()["id"]
                .as_str()
                .unwrap()
                .to_owned()
        })
        .collect();
    let sorted: BTreeSet<&String> = ids.iter().collect();
    assert_eq!((ids.len(), sorted.len()), (2400, 2400));
    assert!(ids.iter().eq(sorted), "the export is not sorted by ID");
}
