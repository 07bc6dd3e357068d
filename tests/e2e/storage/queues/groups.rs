//! Persistence of consumer groups, their jobs and their dead letters.

use hubbub_tests::environment::storage::Backend;
use hubbub_tests::{Client, Encoding, Event, Hub, Program, Storage, on_every_store, wait};
use serde_json::{Value, json};

on_every_store!(
    deleting_group_removes_jobs_and_subscriptions,
    dead_letters_are_retried_once_and_only_by_their_group,
    group_cannot_evict_dead_letters_of_same_named_group,
);

const JOIN: &str = "subscribe jobs group=workers ack=on";

fn connect_subscriber(hub: &Hub, command: &str) -> Client {
    let mut client = hub.client(Encoding::Json);
    client.call(command).ok();
    client
}

/// Receives the next job, responds with `command` (`ack` or `nack`) and returns the job.
fn settle_next(member: &mut Client, command: &str) -> Event {
    let job = member.event();
    member
        .call(&format!(
            "{command} {}",
            job.get("delivery").as_str().unwrap()
        ))
        .ok();
    job
}

fn list_groups(client: &mut Client) -> Value {
    client.call("groups").json()["groups"].clone()
}

/// Returns the number of jobs, waiting or in flight, in the hub's only group.
fn job_count(client: &mut Client) -> u64 {
    let groups = list_groups(client);
    groups[0]["waiting"].as_u64().unwrap() + groups[0]["in_flight"].as_u64().unwrap()
}

fn log_in_new_account(hub: &Hub, name: &str, rules: &str) -> Client {
    let mut operator = hub.operator();
    operator.call(&format!("account add {name} {rules}")).ok();
    let token = operator.call(&format!("token create {name}")).json()["token"]
        .as_str()
        .unwrap()
        .to_owned();
    let mut client = hub.client(Encoding::Json);
    client.call(&format!("login {token}")).ok();
    client
}

fn deleting_group_removes_jobs_and_subscriptions(storage: &Storage) {
    let hub = storage.hub().start();
    let mut worker = connect_subscriber(&hub, JOIN);
    let mut operator = hub.operator();
    operator.call("publish jobs first").ok();
    operator.call("publish jobs second").ok();
    assert_eq!(worker.event().get("data"), "first");
    let command = Program::hubbub(
        &hub,
        ["sub", "jobs", "--group", "workers", "--exec", "true"],
    );
    wait::until("the second worker to join", || {
        (list_groups(&mut operator)[0]["members"] == 2).then_some(())
    });

    Program::hubbub(&hub, ["groups", "--delete", "workers", "jobs"])
        .finish()
        .ok();
    assert!(worker.event().line.contains("jobs"));
    let finished = command.finish();
    assert!(
        finished
            .failed(1)
            .contains("group workers on jobs was deleted"),
        "{finished:?}"
    );
    assert_eq!(
        (list_groups(&mut operator), hub.stat("subscriptions")),
        (json!([]), 0)
    );
    assert_eq!(
        operator.call("publish jobs dropped").json()["subscribers"],
        0
    );
    assert_eq!(
        operator.call("group delete workers jobs").code(),
        "bad-argument"
    );

    worker.call(JOIN).ok();
    operator.call("publish jobs new").ok();
    assert_eq!(settle_next(&mut worker, "ack").get("data"), "new");
    wait::until("the old jobs to be purged", || {
        (storage.sql("SELECT count(*) FROM job WHERE channel = 'jobs'") == ["0"]).then_some(())
    });
}

fn dead_letters_are_retried_once_and_only_by_their_group(storage: &Storage) {
    let hub = storage.hub().start();
    let mut watcher = connect_subscriber(&hub, "subscribe $dead.workers");
    let [mut worker, mut other_worker] = ["jobs", "*"].map(|channel| {
        connect_subscriber(
            &hub,
            &format!("subscribe {channel} group=workers ack=on attempts=1"),
        )
    });
    let mut operator = hub.operator();
    let headers = json!({"k": "v", "reason": "signup", "original-channel": "sms"});
    operator
        .call_json(json!({"op": "publish", "channel": "jobs", "data": [1], "headers": headers}))
        .ok();
    for member in [&mut worker, &mut other_worker] {
        settle_next(member, "nack");
        watcher.event();
    }

    let retry = Program::hubbub(&hub, ["groups", "--retry", "workers", "jobs"]).finish();
    assert_eq!(
        retry.ok(),
        "retried 1 dead letter of the group workers of jobs\n"
    );
    let job = settle_next(&mut worker, "ack");
    let fields = ["channel", "data", "headers", "attempt"].map(|field| job.get(field).clone());
    assert_eq!(fields, [json!("jobs"), json!([1]), headers, json!(1)]);
    assert_eq!(
        operator.call("group retry workers jobs").json()["retried"],
        0
    );
    assert_eq!(
        storage.sql("SELECT count(*) FROM job JOIN consumer_group USING (queue)"),
        ["0"]
    );
}

#[test]
fn nacked_dead_letter_does_not_loop_back() {
    let hub = Hub::start();
    let mut operator = hub.operator();
    operator
        .call("subscribe $dead.workers group=workers ack=on attempts=1")
        .ok();
    let mut worker = connect_subscriber(&hub, "subscribe jobs group=workers ack=on attempts=1");
    for data in ["first", "second"] {
        hub.operator().call(&format!("publish jobs {data}")).ok();
        settle_next(&mut worker, "nack");
        assert_eq!(settle_next(&mut operator, "nack").get("data"), data);
    }
}

#[test]
fn dead_letters_do_not_cycle_between_groups() {
    let hub = Hub::start();
    let [mut worker, mut b, mut a] =
        ["jobs group=a", "$dead.a group=b", "$dead.b group=a"].map(|target| {
            let mut member = hub.operator();
            member
                .call(&format!("subscribe {target} ack=on attempts=1"))
                .ok();
            member
        });
    // The server records a dead letter's route in these headers. Forging them must have no effect.
    let headers = json!({"channel": "$dead.a", "original-channel": "$dead.b"});
    for data in ["first", "second"] {
        hub.operator()
            .call_json(
                json!({"op": "publish", "channel": "jobs", "data": data, "headers": headers}),
            )
            .ok();
        for member in [&mut worker, &mut b, &mut a] {
            assert_eq!(settle_next(member, "nack").get("data"), data);
        }
    }
}

/// Returns a `publish` command with an idempotency key (`once`) derived from `data`.
fn keyed_publish(data: &str) -> Value {
    json!({"op": "publish", "channel": "jobs", "data": data, "once": format!("{data}-1")})
}

#[test]
fn message_that_fails_to_enqueue_is_delivered_live_and_retryable() {
    let storage = Backend::Sqlite.storage();
    let hub = storage.hub().start();
    let mut worker = connect_subscriber(&hub, JOIN);
    let mut subscriber = connect_subscriber(&hub, "subscribe jobs");
    storage.sql(
        "CREATE TRIGGER outage BEFORE INSERT ON job BEGIN SELECT raise(ABORT, 'injected \
         failure'); END",
    );
    let mut publisher = hub.operator();
    for _ in 0..2 {
        assert_eq!(
            publisher.call_json(keyed_publish("resize")).code(),
            "storage"
        );
    }
    assert_eq!(hub.http("POST /jobs", &[], "by http").status, 503);
    assert_eq!(
        [0; 2].map(|_| subscriber.event().get("data").clone()),
        ["resize", "by http"]
    );

    storage.sql("DROP TRIGGER outage");
    publisher.call_json(keyed_publish("resize")).ok();
    assert_eq!(settle_next(&mut worker, "ack").get("data"), "resize");
    assert_eq!(job_count(&mut publisher), 0);
    subscriber.assert_no_events();
}

#[test]
fn retried_publishes_keep_distinct_job_ids() {
    let storage = Backend::Sqlite.storage();
    let hub = storage.hub().start();
    let _worker = connect_subscriber(&hub, "subscribe jobs.* group=workers ack=on");
    let mut publisher = hub.client(Encoding::Json);
    // The keys `a1` and `a2` are consecutive. The IDs of these two messages are not, because a
    // message to `jobs.b` is published between them.
    let publishes = [("jobs.a", "a1"), ("jobs.b", "b1"), ("jobs.a", "a2")].map(
        |(channel, key)| json!({"op": "publish", "channel": channel, "data": key, "once": key}),
    );

    storage.sql(
        "CREATE TRIGGER outage BEFORE INSERT ON job BEGIN SELECT raise(ABORT, 'injected \
         failure'); END",
    );
    let mut socket = hub.socket();
    socket.send(
        publishes
            .each_ref()
            .map(|publish| format!("{publish}\n"))
            .concat(),
    );
    for _ in 0..3 {
        assert!(socket.expect_line().contains("storage"));
    }

    storage.sql("DROP TRIGGER outage");
    for publish in publishes {
        publisher.call_json(publish).ok();
    }
    assert_eq!(job_count(&mut publisher), 3);
}

#[test]
fn text_replies_stay_in_order_while_jobs_are_committed() {
    let hub = Hub::start();
    let _worker = connect_subscriber(&hub, JOIN);
    let mut publisher = hub.client(Encoding::Text);
    let lines = [
        "publish jobs 1",
        "publish chat 2",
        "publish jobs 3",
        "nonsense",
        "publish jobs 4",
        "reverse ab",
    ];
    publisher.send(&lines.join("\n"));
    let replies = lines.map(|line| publisher.reply(line).lines().concat());
    for (reply, expected) in
        replies
            .iter()
            .zip(["jobs", "chat", "jobs", "bad-command", "jobs", "ba"])
    {
        assert!(reply.contains(expected), "{replies:?}");
    }
}

fn group_cannot_evict_dead_letters_of_same_named_group(storage: &Storage) {
    let hub = storage.hub().args(["--keep", "$dead.>=30d/100KiB"]).start();
    let mut admin = log_in_new_account(&hub, "ann", "role=admin");
    let dead_letter = |client: &mut Client, channel: &str, data: &str| {
        client.call(&format!("publish {channel} {data}")).ok();
        settle_next(client, "nack");
    };
    let [mut bob, mut eve] = ["bob", "eve"].map(|name| {
        let mut client = log_in_new_account(&hub, name, &format!("can=read-write={name}"));
        client
            .call(&format!("subscribe {name} group=workers ack=on attempts=1"))
            .ok();
        client
    });
    admin.call("subscribe $dead.workers").ok();

    for _ in 0..12 {
        dead_letter(&mut eve, "eve", &"x".repeat(10_000));
    }
    dead_letter(&mut bob, "bob", "real");
    let senders = [0; 3].map(|_| admin.event().get("from").clone());
    assert_eq!(
        senders,
        ["eve", "eve", "bob"],
        "eve's dead letters may use only a quarter of the channel's size limit"
    );
    hub.wait_for_log("dead-letter quota");
}

#[test]
fn only_owner_or_admin_can_delete_group() {
    let hub = Hub::start();
    let mut admin = log_in_new_account(&hub, "ann", "role=admin");
    let [mut bob, mut colleague] =
        ["bob", "colleague"].map(|name| log_in_new_account(&hub, name, "can=read-write=jobs"));
    let mut eve = log_in_new_account(&hub, "eve", "can=read=jobs");
    bob.call(JOIN).ok();
    eve.call("subscribe jobs group=copy ack=on").ok();

    assert_eq!(eve.call("group retry workers jobs").code(), "not-allowed");
    colleague.call("group retry workers jobs").ok();
    for client in [&mut eve, &mut colleague] {
        assert_eq!(
            client.call("group delete workers jobs").code(),
            "not-allowed"
        );
    }
    bob.call("group delete workers jobs").ok();
    admin.call("group delete copy jobs").ok();
    assert_eq!(list_groups(&mut admin), json!([]));
}

#[test]
fn users_cannot_exhaust_group_capacity_reserved_for_admins() {
    let hub = Hub::start();
    let mut admin = log_in_new_account(&hub, "ann", "role=admin");
    let channels: Vec<_> = (0..100).map(|n| format!("status.{n}")).collect();
    let subscribe = |name: &str| format!("subscribe {} group={name} ack=on", channels.join(" "));
    for n in 0..9 {
        log_in_new_account(&hub, &format!("eve{n}"), "can=read=status.>")
            .call(&subscribe(&format!("g{n}")))
            .ok();
    }
    assert_eq!(
        log_in_new_account(&hub, "last", "can=read=status.>")
            .call(&subscribe("last"))
            .code(),
        "too-many"
    );
    admin.call(JOIN).ok();
}
