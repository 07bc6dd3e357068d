//! What becomes of the messages of a shared subscription when the session of a member ends (MQTT 5.0, section 4.8.2).

use hubbub_tests::brokers::{packet, text, Connect, Mqtt};
use hubbub_tests::cluster::view;
use hubbub_tests::disk::Store;
use hubbub_tests::{on_every_store, wait, Cluster, Disk, Encoding, Hub};

const JOBS: &str = "$share/g/jobs/+";

const DROPPED: &str = "dropped unacknowledged messages of a shared subscription";

on_every_store!(
    the_queue_of_an_ended_session_goes_to_another_member,
    redeliveries_wait_for_a_missing_server_and_stay_charged,
    redeliveries_beyond_the_quota_are_dropped,
);

fn join(hub: &Hub, connect: Connect<'_>, filter: &str) -> Mqtt {
    let mut member = connect.to(hub);
    assert_eq!(member.subscribe(filter, 1), 1);
    member
}

/// Returns the next message, which must have QoS 1. It is not acknowledged.
#[track_caller]
fn begin(member: &mut Mqtt) -> String {
    let message = member.message();
    assert_eq!(message.flags, 2, "{message:?}");
    message.text
}

/// Waits until so many redeliveries have been tried and are due again later.
fn wait_postponed(disk: &Disk, count: usize) {
    let select = "SELECT count(*) FROM job WHERE attempts > 0 AND NOT is_leased";
    wait::until("the jobs are postponed", || (disk.sql(select) == [count.to_string()]).then_some(()));
}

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
    assert_eq!([begin(&mut other), begin(&mut other)], ["jobs/a begun", "jobs/a waiting"]);
    other.nothing_more();

    let mut third = join(cluster.hub(0), Connect { properties: &[0x21, 0, 1], ..Connect::default() }, JOBS);
    drop(other);
    let first = third.message();
    third.nothing_more();
    third.socket.send(packet(0x40, &[&first.packet]));
    assert_eq!([first.text, begin(&mut third)], ["jobs/a begun", "jobs/a waiting"]);
    (0..4).for_each(|_| drop(watcher.take()));
    watcher.nothing_more();
}

#[test]
fn a_message_outlives_a_session_that_another_server_discards_before_it_is_stored() {
    let cluster = Cluster::joined(2);
    let member = Connect { id: "member", expiry_s: 255, ..Connect::default() };
    let mut first = join(cluster.hub(0), member, JOBS);
    Connect::default().to(cluster.hub(0)).publish("jobs/a", "x", false);
    assert_eq!(begin(&mut first), "jobs/a x");

    let mut other = join(cluster.hub(1), Connect::default(), JOBS);
    let _clean = Connect { expiry_s: 0, ..member }.to(cluster.hub(1));
    assert_eq!(begin(&mut other), "jobs/a x");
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

#[test]
fn a_poison_message_is_dropped_after_too_many_members_and_those_behind_it_are_not() {
    let disk = Store::Sqlite.disk().unwrap();
    let hub = disk.hub().start();
    let one_at_a_time = Connect { properties: &[0x21, 0, 1], ..Connect::default() };
    let (mut member, mut writer) = (join(&hub, one_at_a_time, JOBS), Connect::default().to(&hub));
    writer.publish("jobs/a", "poison", false);
    writer.publish("jobs/a", "sound", false);
    for _ in 0..hubbub_shared::limits::MAX_SHARED_ATTEMPTS {
        assert_eq!(begin(&mut member), "jobs/a poison");
        // Otherwise the second message may go to the next member directly.
        wait::until("the queue is empty", || (disk.sql("SELECT count(*) FROM job") == ["0"]).then_some(()));
        member = join(&hub, one_at_a_time, JOBS);
    }
    assert_eq!(begin(&mut member), "jobs/a sound");
    hub.logged(DROPPED);
}

fn redeliveries_wait_for_a_missing_server_and_stay_charged(disk: &Disk) {
    let (args, dir) = (disk.store_args(), disk.path().to_owned());
    let mut cluster = Cluster::with(2, move |at, hub| {
        // With SQLite, both use the database of the first.
        let hub = if at == 0 { hub.data_dir(&dir) } else { hub };
        hub.args(args.clone())
    });
    cluster.wait_joined();
    cluster.kill(1);
    let hub = cluster.hub(0);
    wait::until("the link is lost", || {
        let view = view(&mut hub.operator());
        (!view.missing.is_empty() || view.alive.len() == 1).then_some(())
    });

    let (stored, mut writer) =
        (Connect { id: "stored", expiry_s: 255, ..Connect::default() }, Connect::default().to(hub));
    hub.operator().ask("create jobs.deleted").ok();
    join(hub, stored, "$share/g/stored").leave();
    let member = join(hub, Connect::default(), JOBS);
    for topic in ["stored", "jobs/a", "jobs/deleted"] {
        writer.publish(topic, "x", false);
    }
    member.leave();
    Connect { expiry_s: 0, ..stored }.to(hub);
    wait_postponed(disk, 3);
    let charged = || disk.sql("SELECT bytes FROM mqtt_usage");
    assert_eq!(charged(), disk.sql("SELECT sum(bytes) FROM job"));

    hub.operator().ask("delete jobs.deleted").ok();
    let mut members = ["$share/g/stored", JOBS].map(|filter| join(hub, Connect::default(), filter));
    assert_eq!(members.each_mut().map(begin), ["stored x", "jobs/a x"]);
    wait::until("nothing is charged", || charged().is_empty().then_some(()));
}

fn redeliveries_beyond_the_quota_are_dropped(disk: &Disk) {
    let hub = disk.hub().start();
    let member = join(&hub, Connect::default(), JOBS);
    Connect::default().to(&hub).publish("jobs/a", "x", false);
    disk.sql(&format!("INSERT INTO mqtt_usage (owner, bytes) VALUES ('a1', {})", 192 << 20));
    let mut other = join(&hub, Connect::default(), JOBS);
    member.leave();
    hub.logged(DROPPED);
    assert_eq!(disk.sql("SELECT count(*) FROM job"), ["0"]);
    other.nothing_more();
}

#[test]
fn a_redelivery_is_repeated_if_the_copy_for_an_absent_member_fails() {
    let disk = Store::Sqlite.disk().unwrap();
    let (hub, absent) = (disk.hub().start(), Connect { id: "absent", expiry_s: 255, ..Connect::default() });
    join(&hub, absent, JOBS).leave();
    let member = join(&hub, Connect::default(), JOBS);
    Connect::default().to(&hub).publish("jobs/a", "x", false);
    disk.sql(
        "CREATE TRIGGER outage BEFORE INSERT ON job WHEN new.key IS NOT NULL AND new.channel IS NOT NULL
        BEGIN SELECT raise(ABORT, 'injected'); END",
    );
    member.leave();
    wait_postponed(&disk, 1);
    disk.sql("DROP TRIGGER outage");
    assert_eq!(begin(&mut absent.to(&hub)), "jobs/a x");
}

#[test]
fn a_redelivery_follows_the_members_that_a_rule_has_moved_to_another_group() {
    let hub = Hub::start();
    let mut admin = hub.operator();
    for line in ["account add root role=admin", "account add bob can=read=jobs.>", "deny everyone >"] {
        admin.ask(line).ok();
    }
    let token = admin.ask("token create bob").json()["token"].as_str().unwrap().to_owned();
    let bob = Connect { token: &token, ..Connect::default() };
    let mut writer = Connect { token: &hub.token(), ..bob }.to(&hub);

    for (id, expiry_s) in [("clean", 0), ("stored", 255)] {
        let filter = format!("$share/g/jobs/{id}");
        let mut member = join(&hub, Connect { id, expiry_s, ..bob }, &filter);
        writer.publish(&format!("jobs/{id}"), "x", false);
        let begun = begin(&mut member);
        let mut other = join(&hub, bob, &filter);
        admin.ask(&format!("allow bob jobs.{id} read-write")).ok();
        member.leave();
        Connect { id, ..bob }.to(&hub);
        assert_eq!(begin(&mut other), begun);
    }
}
