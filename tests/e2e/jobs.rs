//! Tests that consumer groups process every job even when members or servers fail.
//!
//! The workers are raw clients or `hubbub sub --exec`, and connect to a single server or a cluster.

use hubbub_tests::{Client, Cluster, Encoding, Event, Hub, Program, Storage, on_every_store, wait};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::path::Path;

const JOBS: usize = 20;

on_every_store!(
    jobs_of_group_without_members_survive_crash,
    jobs_on_durable_channel_survive_immediate_crash,
    #[ignore = "slow system test"]
    large_backlog_is_stored_while_workers_are_offline,
);

fn join_group(hub: &Hub) -> Client {
    let mut client = hub.client(Encoding::Json);
    client.call("subscribe jobs group=workers ack=on").ok();
    client
}

/// Creates the group, and waits until the hub has removed its only member.
fn create_empty_group(hub: &Hub) {
    drop(join_group(hub));
    wait::until("the member to leave", || {
        (hub.stat("subscriptions") == 0).then_some(())
    });
}

fn ack(client: &mut Client, job: &Event) {
    client
        .call(&format!("ack {}", job.get("delivery").as_str().unwrap()))
        .ok();
}

fn payload(job: &Event) -> String {
    job.get("data").as_str().unwrap().to_owned()
}

/// Receives and acknowledges jobs until `done` contains all `JOBS` payloads. Asserts that no job is
/// delivered twice.
fn process_remaining(client: &mut Client, done: &mut BTreeSet<String>) {
    while done.len() < JOBS {
        let job = client.message();
        ack(client, &job);
        assert!(done.insert(payload(&job)), "job delivered twice: {job:?}");
    }
}

/// Publishes `JOBS` jobs round-robin across `hubs` and returns their payloads.
fn publish_jobs(hubs: &[Hub]) -> BTreeSet<String> {
    let mut publishers: Vec<Client> = hubs.iter().map(|hub| hub.client(Encoding::Json)).collect();
    let publish = |n: usize| {
        publishers[n % hubs.len()]
            .call(&format!("publish jobs job-{n}"))
            .ok();
        format!("job-{n}")
    };
    (0..JOBS).map(publish).collect()
}

/// Waits until the group has no waiting or in-flight jobs.
fn wait_idle(hub: &Hub) {
    let mut client = hub.client(Encoding::Json);
    wait::until("the group to become idle", || {
        let groups = client.call("groups").json()["groups"].clone();
        (groups[0]["waiting"] == 0 && groups[0]["in_flight"] == 0).then_some(())
    });
}

fn check_redelivery_after_disconnect(servers: usize) {
    let cluster = Cluster::joined(servers);
    let mut first = join_group(cluster.hub(0));
    let mut second = join_group(cluster.hub(servers - 1));
    let published = publish_jobs(cluster.hubs());
    let mut done = BTreeSet::new();

    for _ in 0..3 {
        let job = first.message();
        ack(&mut first, &job);
        done.insert(payload(&job));
    }

    // The member disconnects with one job unacknowledged.
    let unacked = payload(&first.message());
    drop(first);

    let mut redelivery_attempt = 0;
    while done.len() < JOBS {
        let job = second.message();
        if payload(&job) == unacked {
            redelivery_attempt = job.get("attempt").as_u64().unwrap();
        }
        assert!(done.insert(payload(&job)), "job delivered twice: {job:?}");
        ack(&mut second, &job);
    }
    assert_eq!((done, redelivery_attempt), (published, 2));
    wait_idle(cluster.hub(0));
}

#[test]
fn job_is_redelivered_after_member_disconnects() {
    check_redelivery_after_disconnect(1);
}

#[test]
fn job_is_redelivered_across_cluster_after_member_disconnects() {
    check_redelivery_after_disconnect(3);
}

/// Starts a worker that appends each payload to the file `done` and prints the attempt number.
fn start_worker(hub: &Hub, done: &Path) -> Program {
    let script = format!(
        "sleep 0.05; echo \"$HUBBUB_DATA\" >> {}; echo \"$HUBBUB_ATTEMPT\"",
        done.display()
    );
    let mut program = Program::hubbub(
        hub,
        [
            "sub",
            "jobs",
            "--group",
            "workers",
            "--exec",
            &script,
            "--parallel",
            "2",
        ],
    );
    program.wait_for_stderr("subscribed to ");
    program
}

fn check_completion_after_worker_crash(servers: usize) {
    let cluster = Cluster::joined(servers);
    let file = cluster.dir().join("done");
    let mut first = start_worker(cluster.hub(0), &file);
    let _second = start_worker(cluster.hub(servers - 1), &file);
    let published = publish_jobs(cluster.hubs());

    assert_eq!(first.expect_line(), "1");
    first.process().signal(Signal::KILL);
    wait::until("all jobs to be done", || {
        let done = std::fs::read_to_string(&file).ok()?;
        let done: BTreeSet<String> = done.lines().map(str::to_owned).collect();
        (done == published).then_some(())
    });
    wait_idle(cluster.hub(0));
}

#[test]
fn jobs_complete_after_worker_is_killed() {
    check_completion_after_worker_crash(1);
}

#[test]
fn jobs_complete_in_cluster_after_worker_is_killed() {
    check_completion_after_worker_crash(3);
}

#[test]
fn failed_exec_command_is_retried() {
    let hub = Hub::start();
    let script = "echo $HUBBUB_ATTEMPT; test $HUBBUB_ATTEMPT = 2";
    let mut program = Program::hubbub(
        &hub,
        [
            "sub", "jobs", "--group", "workers", "--exec", script, "--count", "2",
        ],
    );
    program.wait_for_stderr("subscribed to ");
    hub.client(Encoding::Json).call("publish jobs x").ok();
    assert_eq!([program.expect_line(), program.expect_line()], ["1", "2"]);
    program.finish().ok();
    wait_idle(&hub);
}

fn jobs_of_group_without_members_survive_crash(storage: &Storage) {
    let start = || storage.hub().start();
    let first = start();
    drop(join_group(&first));
    let published = publish_jobs(std::slice::from_ref(&first));
    assert_eq!(count_jobs(storage), JOBS);
    first.kill();

    let mut second = start();
    let mut bob = join_group(&second);
    let mut done = BTreeSet::new();
    while done.len() < JOBS / 2 {
        let job = bob.message();
        ack(&mut bob, &job);
        done.insert(payload(&job));
    }

    // After a graceful shutdown, only unacknowledged jobs are redelivered.
    drop(bob);
    second.terminate();
    assert!(second.wait_exit().success());

    let third = start();
    let mut bob = join_group(&third);
    process_remaining(&mut bob, &mut done);
    assert_eq!(done, published);
    bob.assert_no_events();
}

fn jobs_on_durable_channel_survive_immediate_crash(storage: &Storage) {
    let start = || storage.hub().start();
    let first = start();
    first
        .client(Encoding::Json)
        .call("create jobs keep=1h")
        .ok();
    drop(join_group(&first));
    let published = publish_jobs(std::slice::from_ref(&first));
    first.kill();

    let second = start();
    let mut bob = join_group(&second);
    let mut done = BTreeSet::new();
    process_remaining(&mut bob, &mut done);
    assert_eq!(done, published);
    bob.assert_no_events();
}

fn count_jobs(storage: &Storage) -> usize {
    storage.sql("SELECT count(*) FROM job JOIN consumer_group USING (queue)")[0]
        .parse()
        .unwrap()
}

#[test]
fn jobs_complete_after_publishing_server_restarts() {
    let mut cluster = Cluster::joined(2);
    let mut bob = join_group(cluster.hub(1));
    let leased = {
        cluster
            .client(0, Encoding::Json)
            .call("publish jobs job-0")
            .ok();
        bob.message()
    };
    let published = publish_jobs(cluster.hubs());

    cluster.terminate(0);
    cluster.restart_in_place(0);
    let mut done = BTreeSet::new();
    // A lease (a member's exclusive claim on a job) is held by the member's own server, so it
    // survives the restart of the other server.
    ack(&mut bob, &leased);
    while done.len() < JOBS {
        let job = bob.message();
        ack(&mut bob, &job);
        done.insert(payload(&job));
    }
    assert_eq!(done, published);
}

fn large_backlog_is_stored_while_workers_are_offline(storage: &Storage) {
    const LINES: usize = 150_000;
    let hub = storage.hub().start();
    create_empty_group(&hub);
    let mut program = Program::hubbub(&hub, ["pub", "jobs", "-"]);
    let lines: String = (0..LINES).map(|n| format!("{n}\n")).collect();
    program.feed(lines);
    program.finish().ok();
    let groups = hub.client(Encoding::Json).call("groups").json()["groups"].clone();
    assert_eq!(groups[0]["waiting"], LINES);
    assert_eq!(count_jobs(storage), LINES);
}

#[test]
fn large_jobs_do_not_disconnect_member() {
    const JOB_COUNT: usize = 30;
    let hub = Hub::start();
    create_empty_group(&hub);
    let mut publisher = hub.client(Encoding::Json);
    let text = "x".repeat(900_000);
    for _ in 0..JOB_COUNT {
        publisher.call(&format!("publish jobs {text}")).ok();
    }

    let mut bob = hub.client(Encoding::Json);
    bob.call("subscribe jobs group=workers ack=on in_flight=20")
        .ok();
    for _ in 0..JOB_COUNT {
        let job = bob.message();
        assert_eq!(
            (job.get("attempt").as_u64(), payload(&job).len()),
            (Some(1), text.len())
        );
        ack(&mut bob, &job);
    }
    wait_idle(&hub);
}

#[test]
fn joining_many_groups_with_backlog_does_not_overflow_outbox() {
    // `--max-queue` limits the size of each client's outbox.
    let hub = Hub::with(["--max-queue", "64KiB"]);
    let channels: Vec<_> = (0..6).map(|n| format!("jobs.{n}")).collect();
    let subscribe = format!("subscribe {} group=workers ack=on", channels.join(" "));
    hub.client(Encoding::Json).call(&subscribe).ok();
    wait::until("the first worker to leave", || {
        (hub.stat("subscriptions") == 0).then_some(())
    });
    let mut publisher = hub.client(Encoding::Json);
    for channel in &channels {
        publisher
            .call(&format!("publish {channel} {}", "x".repeat(25_000)))
            .ok();
    }

    let mut worker = hub.client(Encoding::Json);
    worker.call(&subscribe).ok();
    // Each group delivers without waiting for another group's job to be acknowledged.
    let received: BTreeSet<_> = channels
        .iter()
        .map(|_| worker.message().get("channel").as_str().unwrap().to_owned())
        .collect();
    assert_eq!(received, BTreeSet::from_iter(channels));
}
