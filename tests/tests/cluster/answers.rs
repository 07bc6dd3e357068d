//! What servers answer each other never costs a message.

use hubbub_tests::{Client, Cluster, Encoding};

#[test]
fn histories_that_many_ask_for_do_not_displace_messages() {
    // An asker is not read until all before it are.
    let cluster = Cluster::with(2, |_, builder| builder.args(["--stall-timeout", "5m"]));
    cluster.wait_joined();
    let mut writer = cluster.client(1, Encoding::Json);
    let load = "x".repeat(2_500);
    for _ in 0..100 {
        writer.ask(&format!("publish long {load}")).ok();
    }
    let mut reader = cluster.client(0, Encoding::Json);
    reader.ask("subscribe calm").ok();
    // 480 answers of 280 kB: twice what a link may queue.
    let mut askers: Vec<Client> = (0..30).map(|_| cluster.client(0, Encoding::Json)).collect();
    for round in 0..2 {
        for asker in &mut askers {
            for _ in 0..16 {
                asker.say("history long");
            }
        }
        for n in 1..=200 {
            writer.ask(&format!("publish calm {n}")).ok();
            assert_eq!(reader.event().get("seq"), round * 200 + n);
        }
        for asker in &mut askers {
            for _ in 0..16 {
                asker.reply("history long").ok();
            }
        }
    }
    reader.nothing_more();
}
