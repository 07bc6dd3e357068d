//! Redelivery of a shared subscription's messages when a member's session ends (MQTT 5.0 §4.8.2).
//!
//! A shared subscription is MQTT's equivalent of a NATS queue group. Its subscribers are the
//! *members*.

use crate::brokers::wire::{
    NO_RETAIN, PUBACK, PUBLISH_QOS_2, PUBREC, QOS_0, QOS_1, QOS_2, RECEIVE_MAXIMUM,
    UNSPECIFIED_ERROR, id_without_properties,
};
use hubbub_tests::client::brokers::{Connect, Mqtt, packet, text};
use hubbub_tests::cluster::view;
use hubbub_tests::environment::storage::Backend;
use hubbub_tests::{Cluster, Encoding, Hub, Storage, on_every_store, wait};

const JOBS: &str = "$share/g/jobs/+";

const DROPPED_LOG_MESSAGE: &str = "dropped unacknowledged messages of a shared subscription";

on_every_store!(
    queue_of_ended_session_moves_to_another_member,
    redeliveries_wait_for_unreachable_server_and_count_toward_quota,
    redeliveries_over_quota_are_dropped,
);

/// Connects a client and subscribes it to the shared subscription `filter` with QoS 1.
fn join(hub: &Hub, connect: Connect<'_>, filter: &str) -> Mqtt {
    let mut member = connect.connect(hub);
    assert_eq!(member.subscribe(filter, QOS_1), QOS_1);
    member
}

/// Returns the next message without acknowledging it, and asserts that it has QoS 1.
#[track_caller]
fn receive_unacked(member: &mut Mqtt) -> String {
    let message = member.message();
    assert_eq!(message.flags, QOS_1 << 1, "{message:?}");
    message.text
}

/// Waits until `count` redeliveries have failed and been rescheduled. Each redelivery is a row of
/// the `job` table.
fn wait_for_postponed_redeliveries(storage: &Storage, count: usize) {
    let select = "SELECT count(*) FROM job WHERE attempts > 0 AND NOT is_leased";
    wait::until("the jobs to be postponed", || {
        (storage.sql(select) == [count.to_string()]).then_some(())
    });
}

fn queue_of_ended_session_moves_to_another_member(storage: &Storage) {
    let hub = storage.hub().start();
    let [first, second] = ["first", "second"].map(|id| Connect {
        id,
        expiry_s: 255,
        ..Connect::default()
    });
    let mut member = first.connect(&hub);
    let mut writer = Connect::default().connect(&hub);
    assert_eq!(
        [
            member.subscribe(JOBS, QOS_1),
            member.subscribe("own", QOS_1)
        ],
        [QOS_1, QOS_1]
    );
    writer.publish("jobs/a", "done", NO_RETAIN);
    assert_eq!(member.receive_and_ack(), "jobs/a done");
    writer.publish("jobs/a", "begun", NO_RETAIN);
    member.message();
    member.disconnect();
    writer.publish("own", "private", NO_RETAIN);
    writer.publish("jobs/a", "queued", NO_RETAIN);

    let mut other = second.connect(&hub);
    other.subscribe(JOBS, QOS_1);
    other.assert_no_packets();
    other.disconnect();
    // A clean start ends the first member's session.
    assert!(
        !Connect {
            expiry_s: 0,
            ..first
        }
        .connect(&hub)
        .session_present
    );
    let mut other = second.connect(&hub);
    let mut received = [other.receive_and_ack(), other.receive_and_ack()];
    received.sort();
    assert_eq!(received, ["jobs/a begun", "jobs/a queued"]);
    other.assert_no_packets();
}

#[test]
fn unacked_messages_are_redelivered_within_group_across_servers() {
    let cluster = Cluster::joined(2);
    let mut member = Connect {
        properties: &[RECEIVE_MAXIMUM, 0, 2],
        ..Connect::default()
    }
    .connect(cluster.hub(0));
    let [mut writer, mut watcher] = [(); 2].map(|()| Connect::default().connect(cluster.hub(0)));
    assert_eq!(
        [
            member.subscribe(JOBS, QOS_2),
            watcher.subscribe("$share/other/jobs/+", QOS_0)
        ],
        [QOS_2, QOS_0]
    );
    writer.publish("jobs/a", "rejected", NO_RETAIN);
    let rejected = member.message();
    member
        .socket
        .send(packet(PUBACK, &[&rejected.packet_id, &[UNSPECIFIED_ERROR]]));
    member.assert_no_packets();
    writer.publish("jobs/a", "begun", NO_RETAIN);
    // Only the first of these fits within the member's Receive Maximum.
    for (id, payload) in [(1, "sent with QoS 2"), (2, "waiting")] {
        writer.socket.send(packet(
            PUBLISH_QOS_2,
            &[
                &text("jobs/a"),
                &id_without_properties(id),
                payload.as_bytes(),
            ],
        ));
        writer.expect(PUBREC);
    }

    let mut other = Connect::default().connect(cluster.hub(1));
    other.subscribe(JOBS, QOS_1);
    drop(member);
    // The rejected message and the message that was already sent with QoS 2 are not redelivered.
    assert_eq!(
        [receive_unacked(&mut other), receive_unacked(&mut other)],
        ["jobs/a begun", "jobs/a waiting"]
    );
    other.assert_no_packets();

    let mut third = join(
        cluster.hub(0),
        Connect {
            properties: &[RECEIVE_MAXIMUM, 0, 1],
            ..Connect::default()
        },
        JOBS,
    );
    drop(other);
    let first = third.message();
    third.assert_no_packets();
    third.socket.send(packet(PUBACK, &[&first.packet_id]));
    assert_eq!(
        [first.text, receive_unacked(&mut third)],
        ["jobs/a begun", "jobs/a waiting"]
    );
    // The other group receives each of the four messages exactly once.
    for _ in 0..4 {
        watcher.receive_and_ack();
    }
    watcher.assert_no_packets();
}

#[test]
fn in_flight_message_is_redelivered_after_clean_start_on_peer() {
    let cluster = Cluster::joined(2);
    let member = Connect {
        id: "member",
        expiry_s: 255,
        ..Connect::default()
    };
    let mut first = join(cluster.hub(0), member, JOBS);
    Connect::default()
        .connect(cluster.hub(0))
        .publish("jobs/a", "x", NO_RETAIN);
    assert_eq!(receive_unacked(&mut first), "jobs/a x");

    let mut other = join(cluster.hub(1), Connect::default(), JOBS);
    let _clean = Connect {
        expiry_s: 0,
        ..member
    }
    .connect(cluster.hub(1));
    assert_eq!(receive_unacked(&mut other), "jobs/a x");
}

#[test]
fn native_member_receives_redelivery() {
    let hub = Hub::start();
    let mut member = Connect::default().connect(&hub);
    let mut native = hub.client(Encoding::Json);
    member.subscribe("$share/g/jobs", QOS_1);
    native.call("publish jobs begun").ok();
    member.message();
    native.call("subscribe jobs group=g").ok();
    member.disconnect();
    assert_eq!(*native.event().get("data"), "begun");
}

#[test]
fn only_poison_message_is_dropped_after_max_attempts() {
    let storage = Backend::Sqlite.storage();
    let hub = storage.hub().start();
    let one_at_a_time = Connect {
        properties: &[RECEIVE_MAXIMUM, 0, 1],
        ..Connect::default()
    };
    let mut member = join(&hub, one_at_a_time, JOBS);
    let mut writer = Connect::default().connect(&hub);
    writer.publish("jobs/a", "poison", NO_RETAIN);
    writer.publish("jobs/a", "valid", NO_RETAIN);
    for _ in 0..hubbub_shared::protocol::limits::MAX_SHARED_ATTEMPTS {
        assert_eq!(receive_unacked(&mut member), "jobs/a poison");
        // Wait until both messages have reached the current member. Otherwise the second one could
        // go straight to the next member.
        wait::until("the queue to drain", || {
            (storage.sql("SELECT count(*) FROM job") == ["0"]).then_some(())
        });
        member = join(&hub, one_at_a_time, JOBS);
    }
    assert_eq!(receive_unacked(&mut member), "jobs/a valid");
    hub.wait_for_log(DROPPED_LOG_MESSAGE);
}

fn redeliveries_wait_for_unreachable_server_and_count_toward_quota(storage: &Storage) {
    let args = storage.store_args();
    let dir = storage.path().to_owned();
    let mut cluster = Cluster::with(2, move |index, hub| {
        // With SQLite, both servers use the first one's database.
        let hub = if index == 0 { hub.data_dir(&dir) } else { hub };
        hub.args(args.clone())
    });
    cluster.wait_joined();
    cluster.kill(1);
    let hub = cluster.hub(0);
    wait::until("the link to be lost", || {
        let view = view(&mut hub.operator());
        (!view.missing.is_empty() || view.alive.len() == 1).then_some(())
    });

    let stored = Connect {
        id: "stored",
        expiry_s: 255,
        ..Connect::default()
    };
    let mut writer = Connect::default().connect(hub);
    hub.operator().call("create jobs.deleted").ok();
    join(hub, stored, "$share/g/stored").disconnect();
    let member = join(hub, Connect::default(), JOBS);
    let mut operator = hub.operator();
    operator.call("publish jobs.a x").ok();
    for topic in ["stored", "stored", "jobs/b", "jobs/deleted"] {
        writer.publish(topic, "x", NO_RETAIN);
    }
    member.disconnect();
    // A clean start ends the stored session.
    Connect {
        expiry_s: 0,
        ..stored
    }
    .connect(hub);
    wait_for_postponed_redeliveries(storage, 5);
    let mut amend = |verb: &str, channel: &str, text: &str| {
        let history = operator.call(&format!("history {channel}"));
        let id = history.json()["messages"][0]["id"].as_str().unwrap();
        operator.call(&format!("{verb} {channel} {id} {text}")).ok();
    };
    amend("redact", "stored", "");
    amend("redact", "jobs.b", "");
    amend("edit", "jobs.a", "edited");
    assert_eq!(storage.sql("SELECT count(*) FROM job"), ["3"]);
    let quota_usage = || storage.sql("SELECT bytes FROM mqtt_usage");
    assert_eq!(quota_usage(), storage.sql("SELECT sum(bytes) FROM job"));

    hub.operator().call("delete jobs.deleted").ok();
    let mut members = ["$share/g/stored", JOBS].map(|filter| join(hub, Connect::default(), filter));
    assert_eq!(
        members.each_mut().map(receive_unacked),
        ["stored x", "jobs/a edited"]
    );
    wait::until("the quota to be released", || {
        quota_usage().is_empty().then_some(())
    });
}

fn redeliveries_over_quota_are_dropped(storage: &Storage) {
    let hub = storage.hub().start();
    let member = join(&hub, Connect::default(), JOBS);
    Connect::default()
        .connect(&hub)
        .publish("jobs/a", "x", NO_RETAIN);
    // Simulate a storage quota that is already used up.
    storage.sql(&format!(
        "INSERT INTO mqtt_usage (owner, bytes) VALUES ('a1', {})",
        192 << 20
    ));
    let mut other = join(&hub, Connect::default(), JOBS);
    member.disconnect();
    hub.wait_for_log(DROPPED_LOG_MESSAGE);
    assert_eq!(storage.sql("SELECT count(*) FROM job"), ["0"]);
    other.assert_no_packets();
}

#[test]
fn redelivery_is_retried_if_queueing_for_offline_member_fails() {
    let storage = Backend::Sqlite.storage();
    let hub = storage.hub().start();
    let offline = Connect {
        id: "absent",
        expiry_s: 255,
        ..Connect::default()
    };
    join(&hub, offline, JOBS).disconnect();
    let member = join(&hub, Connect::default(), JOBS);
    Connect::default()
        .connect(&hub)
        .publish("jobs/a", "x", NO_RETAIN);
    storage.sql(
        "CREATE TRIGGER outage BEFORE INSERT ON job
        WHEN new.queue IN (SELECT id FROM mqtt_session)
        BEGIN SELECT raise(ABORT, 'injected'); END",
    );
    member.disconnect();
    wait_for_postponed_redeliveries(&storage, 1);
    storage.sql("DROP TRIGGER outage");
    assert_eq!(receive_unacked(&mut offline.connect(&hub)), "jobs/a x");
}

#[test]
fn message_is_redelivered_after_permissions_of_members_change() {
    let hub = Hub::start();
    let mut admin = hub.operator();
    for line in [
        "account add root role=admin",
        "account add bob can=read=jobs.>",
        "deny everyone >",
    ] {
        admin.call(line).ok();
    }
    let token = admin.call("token create bob").json()["token"]
        .as_str()
        .unwrap()
        .to_owned();
    let bob = Connect {
        token: &token,
        ..Connect::default()
    };
    let mut writer = Connect {
        token: &hub.token(),
        ..bob
    }
    .connect(&hub);

    for (id, expiry_s) in [("clean", 0), ("stored", 255)] {
        let filter = format!("$share/g/jobs/{id}");
        let mut member = join(
            &hub,
            Connect {
                id,
                expiry_s,
                ..bob
            },
            &filter,
        );
        writer.publish(&format!("jobs/{id}"), "x", NO_RETAIN);
        let unacked = receive_unacked(&mut member);
        let mut other = join(&hub, bob, &filter);
        admin.call(&format!("allow bob jobs.{id} read-write")).ok();
        member.disconnect();
        // A clean start ends the session if it is persistent.
        Connect { id, ..bob }.connect(&hub);
        assert_eq!(receive_unacked(&mut other), unacked);
    }
}

#[test]
fn deletion_reaches_message_that_moved_to_offline_member() {
    let storage = Backend::Sqlite.storage();
    let hub = storage.hub().start();
    let offline = Connect {
        id: "offline",
        expiry_s: 255,
        ..Connect::default()
    };
    let mut member = join(&hub, Connect::default(), JOBS);
    Connect::default()
        .connect(&hub)
        .publish("jobs/a", "x", NO_RETAIN);
    receive_unacked(&mut member);
    join(&hub, offline, JOBS).disconnect();
    wait::until("the member to be offline", || {
        let select = "SELECT count(*) FROM mqtt_session WHERE connected_server IS NULL";
        (storage.sql(select) == ["1"]).then_some(())
    });
    member.disconnect();
    wait::until("the message to move", || {
        (storage.sql("SELECT queued FROM mqtt_session") == ["1"]).then_some(())
    });

    let history = hub.operator().call("history jobs.a");
    let id = history.json()["messages"][0]["id"].as_str().unwrap();
    hub.operator().call(&format!("redact jobs.a {id}")).ok();
    assert_eq!(storage.sql("SELECT count(channel) FROM job"), ["0"]);
}
