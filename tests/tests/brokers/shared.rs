//! What becomes of the messages of a shared subscription when the session of a member ends (MQTT 5.0, section 4.8.2).

use hubbub_tests::brokers::{packet, text, Connect};
use hubbub_tests::{on_every_store, Cluster, Disk, Encoding, Hub};

const JOBS: &str = "$share/g/jobs/+";

on_every_store!(the_queue_of_an_ended_session_goes_to_another_member);

fn the_queue_of_an_ended_session_goes_to_another_member(disk: &Disk) {
    let hub = disk.hub().start();
    let [first, second] = ["first", "second"].map(|id| Connect { id, expiry_s: 255, ..Connect::default() });
    let (mut member, mut writer) = (first.to(&hub), Connect::default().to(&hub));
    assert_eq!([member.subscribe(JOBS, 1), member.subscribe("own", 1)], [1, 1]);
    writer.publish("jobs/a", "done", false);
    assert_eq!(member.take(), "jobs/a done");
    writer.publish("jobs/a", "begun", false);
    member.message();
    member.leave();
    writer.publish("own", "private", false);
    writer.publish("jobs/a", "queued", false);

    let mut other = second.to(&hub);
    other.subscribe(JOBS, 1);
    other.nothing_more();
    other.leave();
    assert!(!Connect { expiry_s: 0, ..first }.to(&hub).was_there);
    let mut other = second.to(&hub);
    let mut received = [other.take(), other.take()];
    received.sort();
    assert_eq!(received, ["jobs/a begun", "jobs/a queued"]);
    other.nothing_more();
}

#[test]
fn a_member_on_another_server_gets_what_may_be_redelivered_and_nobody_else_does() {
    let cluster = Cluster::joined(2);
    let mut member = Connect { properties: &[0x21, 0, 2], ..Connect::default() }.to(cluster.hub(0));
    let [mut writer, mut watcher] = [(); 2].map(|()| Connect::default().to(cluster.hub(0)));
    assert_eq!([member.subscribe(JOBS, 2), watcher.subscribe("$share/other/jobs/+", 0)], [2, 0]);
    writer.publish("jobs/a", "rejected", false);
    let rejected = member.message();
    member.socket.send(packet(0x40, &[&rejected.packet, &[0x80]]));
    member.nothing_more();
    writer.publish("jobs/a", "begun", false);
    // The member's window has room for only the first.
    for (id, payload) in [(1, "sent with QoS 2"), (2, "waiting")] {
        writer.socket.send(packet(0x34, &[&text("jobs/a"), &[0, id, 0], payload.as_bytes()]));
        writer.expect(0x50);
    }

    let mut other = Connect::default().to(cluster.hub(1));
    other.subscribe(JOBS, 1);
    drop(member);
    assert_eq!([other.take(), other.take()], ["jobs/a begun", "jobs/a waiting"]);
    other.nothing_more();
    (0..4).for_each(|_| drop(watcher.take()));
    watcher.nothing_more();
}

#[test]
fn a_member_of_another_protocol_gets_a_redelivery() {
    let hub = Hub::start();
    let (mut member, mut native) = (Connect::default().to(&hub), hub.client(Encoding::Json));
    member.subscribe("$share/g/jobs", 1);
    native.ask("publish jobs begun").ok();
    member.message();
    native.ask("subscribe jobs group=g").ok();
    member.leave();
    assert_eq!(*native.event().get("data"), "begun");
}
