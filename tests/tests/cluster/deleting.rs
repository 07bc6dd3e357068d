//! A deleted channel is gone on all servers, and stays gone.

use hubbub_tests::{wait, Cluster, Encoding};
use serde_json::json;

#[test]
fn a_channel_is_deleted_everywhere_and_does_not_come_back_with_a_server_that_was_away() {
    let cluster = Cluster::joined(3);
    let mut bob = cluster.client(0, Encoding::Json);
    bob.ask("create plans what is to be done").ok();
    bob.ask("create plans.more").ok();
    let channels =
        |at: usize| cluster.hub(at).client(Encoding::Json).ask("channels").json()["channels"].clone();
    for at in 0..3 {
        wait::until("the channels", || (channels(at).as_array().unwrap().len() == 2).then_some(()));
    }
    cluster.client(1, Encoding::Json).ask("publish plans hi").ok();
    // It misses the deletion.
    cluster.hub(2).pause();
    bob.ask("delete plans").ok();
    cluster.hub(2).process().resume();
    for at in 0..3 {
        wait::until("the deletion", || {
            let names: Vec<_> = channels(at).as_array().unwrap().iter().map(|c| c["name"].clone()).collect();
            (names == [json!("plans.more")]).then_some(())
        });
    }
    // Created again, it is a new one, everywhere.
    cluster.client(1, Encoding::Json).ask("create plans").ok();
    wait::until("the new channel", || (channels(2).as_array().unwrap().len() == 2).then_some(()));
    assert_eq!(cluster.client(2, Encoding::Json).ask("topic plans").json()["topic"], "");
}
