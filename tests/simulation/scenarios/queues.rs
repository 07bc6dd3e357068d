//! Work queues: leases, crashes and quotas.

use hubbub_simulation::{DAY, Hub, World, simulate, wait};
use hubbub_tests::{Client, Encoding, Event};
use serde_json::{Value, json};

simulate!(
    new_group_and_in_flight_job_survive_crash,
    acked_job_is_not_redelivered_after_crash,
    deleting_channel_deletes_its_jobs,
    duplicate_publish_enqueues_one_job,
    group_created_with_since_receives_history_first,
    oldest_jobs_over_quota_become_dead_letters,
    killing_server_expires_only_its_own_leases,
    only_an_empty_group_expires_30_days_after_its_last_member_leaves,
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

fn hub_alerts(client: &mut Client) -> Value {
    client.call("alerts $sys.alerts").json()["alerts"].clone()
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

fn new_group_and_in_flight_job_survive_crash(world: &World) {
    let hub = world.hub().start();
    let mut worker = connect_subscriber(&hub, &format!("{JOIN} wait=1d"));
    hub.operator().call("publish jobs resize").ok();
    let first = worker.event();
    hub.kill();

    let hub = world.hub().start();
    let second = connect_subscriber(&hub, JOIN).event();
    assert_eq!(second.get("attempt"), 2);
    for field in ["data", "from", "origin", "seq", "at"] {
        assert_eq!(first.get(field), second.get(field));
    }
}

fn acked_job_is_not_redelivered_after_crash(world: &World) {
    let hub = world.hub().start();
    let mut worker = connect_subscriber(&hub, JOIN);
    hub.operator().call("publish jobs resize").ok();
    settle_next(&mut worker, "ack");
    hub.kill();
    assert_eq!(job_count(&mut world.hub().start().operator()), 0);
}

fn deleting_channel_deletes_its_jobs(world: &World) {
    let hub = world.hub().start();
    connect_subscriber(&hub, "subscribe jobs.* group=workers ack=on")
        .call("unsubscribe jobs.*")
        .ok();
    let mut operator = hub.operator();
    for line in [
        "create jobs.a keep=1h",
        "publish jobs.a 1",
        "publish jobs.b 2",
        "publish jobs.c 3",
    ] {
        operator.call(line).ok();
    }
    assert_eq!(job_count(&mut operator), 3);

    operator.call("delete jobs.a").ok();
    operator.call("delete jobs.b").ok();
    wait::until("the jobs to be deleted", || {
        (job_count(&mut operator) == 1).then_some(())
    });
    assert_eq!(
        connect_subscriber(&hub, "subscribe jobs.* group=workers ack=on")
            .event()
            .get("channel"),
        "jobs.c"
    );
}

/// Returns a `publish` command with an idempotency key (`once`) derived from `data`.
fn keyed_publish(data: &str) -> Value {
    json!({"op": "publish", "channel": "jobs", "data": data, "once": format!("{data}-1")})
}

fn duplicate_publish_enqueues_one_job(world: &World) {
    let hub = world.hub().start();
    let mut worker = connect_subscriber(&hub, JOIN);
    let mut publisher = hub.operator();
    let first = publisher.call_json(keyed_publish("resize")).json().clone();
    settle_next(&mut worker, "ack");
    assert_eq!(publisher.call_json(keyed_publish("resize")).json(), &first);
    assert_eq!(job_count(&mut publisher), 0);
}

fn group_created_with_since_receives_history_first(world: &World) {
    let hub = world.hub().start();
    let mut publisher = hub.operator();
    // Trigger several flushes to the database in a row, which delays the next flush by two seconds.
    // The message in `jobs.b` is then still unflushed when the group is created.
    for n in 0..4 {
        publisher.call(&format!("publish busy.{n} x")).ok();
        wait::until("the flush", || {
            world
                .sql(&format!(
                    "SELECT seq FROM history WHERE channel = 'busy.{n}'"
                ))
                .pop()
        });
    }
    for line in [
        "create jobs.a keep=1h",
        "publish jobs.a one",
        "publish jobs.b two",
        "publish other x",
    ] {
        publisher.call(line).ok();
    }
    let mut worker = connect_subscriber(&hub, "subscribe jobs.* group=late ack=on since=1h");
    publisher.call("publish jobs.b three").ok();
    assert_eq!(
        [0; 3].map(|_| settle_next(&mut worker, "ack").get("data").clone()),
        ["one", "two", "three"]
    );
    assert_eq!(job_count(&mut publisher), 0);
}

fn oldest_jobs_over_quota_become_dead_letters(world: &World) {
    let hub = world.hub().args(["--max-job-bytes", "70000"]).start();
    let mut operator = hub.operator();
    operator.call("account add ann role=admin").ok();
    let mut eve = log_in_new_account(&hub, "eve", "can=read=>");
    for line in [
        "subscribe jobs group=idle ack=on",
        "subscribe other group=empty ack=on",
        "unsubscribe jobs",
    ] {
        eve.call(line).ok();
    }
    for line in [JOIN, "unsubscribe jobs", "subscribe $dead.idle"] {
        operator.call(line).ok();
    }

    // The quota is divided equally between eve's two groups, and each half holds three of these
    // jobs.
    let mut publisher = hub.operator();
    for n in 0..8 {
        publisher
            .call(&format!("publish jobs {n}{}", "x".repeat(10_000)))
            .ok();
    }
    for n in 0..5 {
        let dead_letter = operator.event();
        assert!(
            dead_letter
                .get("data")
                .as_str()
                .unwrap()
                .starts_with(&n.to_string())
        );
        assert_eq!(
            dead_letter.get("headers")["reason"],
            "the group has exceeded its quota of waiting jobs"
        );
    }
    let waiting = "SELECT name, count(*) FROM job JOIN consumer_group USING (queue) \
                   GROUP BY name ORDER BY name";
    assert_eq!(world.sql(waiting), ["idle|3", "workers|8"]);
}

fn ack(client: &mut Client, job: &Event) {
    client
        .call(&format!("ack {}", job.get("delivery").as_str().unwrap()))
        .ok();
}

fn payload(job: &Event) -> String {
    job.get("data").as_str().unwrap().to_owned()
}

fn killing_server_expires_only_its_own_leases(world: &World) {
    let [alpha, beta] = ["alpha", "beta"].map(|name| world.hub_named(name).start());
    let mut publisher = beta.client(Encoding::Json);
    let mut lease_job = |hub: &Hub, data: &str| {
        let mut client = hub.client(Encoding::Json);
        client
            .call("subscribe jobs group=workers ack=on wait=1d")
            .ok();
        publisher.call(&format!("publish jobs {data}")).ok();
        let job = client.message();
        (client, job)
    };
    // One member on each server takes a lease on a job, that is, receives it without acknowledging
    // it. The test then kills alpha.
    let (mut survivor, slow_job) = lease_job(&beta, "slow");
    let _victim = lease_job(&alpha, "stranded");
    let mut bob = connect_subscriber(&beta, JOIN);
    assert_eq!(publisher.call("groups").json()["groups"][0]["members"], 3);
    alpha.kill();

    // Only the job leased on the killed server is redelivered. If the other lease had expired too,
    // its job would arrive first, because it is older.
    let job = bob.message();
    assert_eq!(
        (payload(&job).as_str(), job.get("attempt").as_u64()),
        ("stranded", Some(2))
    );
    ack(&mut survivor, &slow_job);
}

fn only_an_empty_group_expires_30_days_after_its_last_member_leaves(world: &World) {
    // Expiry runs on a timer in memory, which fires once per call.
    let pass_days = |days| (0..days).for_each(|_| world.fast_forward(DAY));
    let hub = world.hub().start();
    let mut operator = hub.operator();
    let mut worker = connect_subscriber(&hub, JOIN);
    pass_days(40);
    worker.call("unsubscribe jobs").ok();
    operator.call("publish jobs resize").ok();

    pass_days(29);
    assert_eq!(hub_alerts(&mut operator), json!([]));
    pass_days(3);
    assert_eq!(job_count(&mut operator), 1);
    let title = &hub_alerts(&mut operator)[0]["title"];
    assert_eq!(title, "Jobs wait for a worker");

    worker.call(JOIN).ok();
    settle_next(&mut worker, "ack");
    pass_days(1);
    worker.call("unsubscribe jobs").ok();
    pass_days(28);
    assert_eq!(job_count(&mut operator), 0);
    assert_eq!(hub_alerts(&mut operator), json!([]));
    pass_days(4);
    assert_eq!(list_groups(&mut operator), json!([]));
}
