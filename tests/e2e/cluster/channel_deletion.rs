//! Channel deletion applies to all servers and is permanent.

use hubbub_tests::{Cluster, Encoding, wait};
use serde_json::json;

#[test]
fn deletion_reaches_suspended_server_and_is_permanent() {
    let cluster = Cluster::joined(3);
    let mut bob = cluster.client(0, Encoding::Json);
    bob.call("create plans future work").ok();
    bob.call("create plans.more").ok();
    let channels = |index: usize| {
        cluster
            .hub(index)
            .client(Encoding::Json)
            .call("channels")
            .json()["channels"]
            .clone()
    };
    for index in 0..3 {
        wait::until("both channels to be listed", || {
            (channels(index).as_array().unwrap().len() == 2).then_some(())
        });
    }
    cluster
        .client(1, Encoding::Json)
        .call("publish plans hi")
        .ok();

    // The third server is suspended during the deletion.
    cluster.hub(2).pause();
    bob.call("delete plans").ok();
    cluster.hub(2).process().resume();
    for index in 0..3 {
        wait::until("the deleted channel to disappear", || {
            let names: Vec<_> = channels(index)
                .as_array()
                .unwrap()
                .iter()
                .map(|channel| channel["name"].clone())
                .collect();
            (names == [json!("plans.more")]).then_some(())
        });
    }

    // A recreated channel inherits nothing from the deleted one.
    cluster.client(1, Encoding::Json).call("create plans").ok();
    wait::until("the recreated channel to be listed", || {
        (channels(2).as_array().unwrap().len() == 2).then_some(())
    });
    assert_eq!(
        cluster.client(2, Encoding::Json).call("topic plans").json()["topic"],
        ""
    );
}
