//! Large RPC responses share the connection between two servers (their link) with published
//! messages, and must never cause those messages to be dropped.

use hubbub_tests::{Client, Cluster, Encoding};

#[test]
#[ignore = "slow system test"]
fn concurrent_history_requests_do_not_displace_messages() {
    // The test reads from the requesters one at a time, so the later ones look like stalled
    // consumers. Raise the stall timeout to keep them connected. With a shared database, history
    // would not cross the link at all.
    let cluster = Cluster::with(2, |_, builder| {
        builder.in_memory().args(["--stall-timeout", "5m"])
    });
    cluster.wait_joined();
    let mut writer = cluster.client(1, Encoding::Json);
    let payload = "x".repeat(2_500);
    for _ in 0..100 {
        writer.call(&format!("publish large {payload}")).ok();
    }
    let mut reader = cluster.client(0, Encoding::Json);
    reader.call("subscribe small").ok();

    // Together, the 480 responses of 280 kB each are twice the size of the link's queue.
    let mut requesters: Vec<Client> = (0..30).map(|_| cluster.client(0, Encoding::Json)).collect();
    for round in 0..2 {
        for requester in &mut requesters {
            for _ in 0..16 {
                requester.send("history large");
            }
        }
        for n in 1..=200 {
            writer.call(&format!("publish small {n}")).ok();
            assert_eq!(reader.event().get("seq"), round * 200 + n);
        }
        for requester in &mut requesters {
            for _ in 0..16 {
                requester.reply("history large").ok();
            }
        }
    }
    reader.assert_no_events();
}
