//! `hubbub serve` and `hubbub sub --exec` stop in the same way, and start no work that is stale.

use crate::cli::EXIT_TIMEOUT;
use hubbub_tests::{Client, Cluster, Encoding, Hub, Program, wait};
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

/// A `hubbub` that runs one command at a time. The command logs its payload, and waits for
/// [`Worker::proceed`].
struct Worker {
    program: Program,
    dir: TempDir,
}

impl Worker {
    fn start(hub: &Hub, line: &str) -> Worker {
        let dir = tempfile::tempdir().unwrap();
        let script = format!(
            "cd '{}' && echo $HUBBUB_DATA >> log && \
             while [ -e log ] && [ ! -e go ]; do sleep 0.01; done; echo done",
            dir.path().display()
        );
        let args = line
            .split(' ')
            .chain(["--parallel", "1", "--exec", &script]);
        let mut program = Program::hubbub(hub, args);
        program.wait_for_stderr(" on ");
        Worker { program, dir }
    }

    fn wait_for_log(&self, expected: &str) {
        wait::until(expected, || {
            let log = std::fs::read_to_string(self.dir.path().join("log")).ok()?;
            (log == expected).then_some(())
        });
    }

    fn terminate(&mut self) {
        self.program.process().signal(Signal::TERM);
        self.program
            .wait_for_stderr("waiting for 1 running command");
    }

    fn proceed(&self) {
        std::fs::write(self.dir.path().join("go"), "").unwrap();
    }
}

/// Sends a request without waiting for its response, and returns once the hub has routed it.
fn send_request(hub: &Hub, data: &str) -> Client {
    let mut caller = hub.client(Encoding::Json);
    let request = json!({
        "op": "request", "service": "work", "data": data, "timeout_ms": 600_000, "once": data,
        "id": "request",
    });
    caller.send_json(request);
    caller.call("ping").ok();
    caller
}

#[test]
fn stopping_provider_hands_back_queued_requests_at_once() {
    let hub = Hub::start();
    let mut worker = Worker::start(&hub, "serve work");
    let _callers = ["running", "queued"].map(|data| send_request(&hub, data));
    worker.wait_for_log("running\n");
    let mut other = hub.client(Encoding::Json);
    other.call("serve work").ok();

    worker.terminate();
    assert_eq!(other.event().get("data"), "queued");
    worker.proceed();
    worker.program.finish().ok();
}

#[test]
fn provider_skips_requests_whose_callers_have_given_up() {
    let cluster = Cluster::joined(2);
    let worker = Worker::start(cluster.hub(0), "serve work");
    let _first = send_request(cluster.hub(0), "first");
    worker.wait_for_log("first\n");

    for (index, hub) in cluster.hubs().iter().enumerate() {
        let request = json!({"op": "request", "service": "work", "data": "late", "timeout_ms": 1});
        let mut impatient = hub.client(Encoding::Json);
        assert_eq!(impatient.call_json(request).code(), "timeout");

        let name = format!("gone{index}");
        let mut caller = send_request(hub, &name);
        caller.call(&format!("name {name}")).ok();
        hub.operator().call(&format!("kick {name}")).ok();
    }
    let _last = send_request(cluster.hub(1), "last");

    worker.proceed();
    worker.wait_for_log("first\nlast\n");
}

#[test]
fn stopping_worker_finishes_its_job_and_hands_back_the_queued_one() {
    let hub = Hub::start();
    let mut worker = Worker::start(&hub, "sub a b --group workers");
    let mut other = hub.client(Encoding::Json);
    other.call("publish a running").ok();
    worker.wait_for_log("running\n");
    other.call("publish b queued").ok();
    let in_flight = |client: &mut Client| {
        let groups = client.call("groups").json()["groups"].clone();
        let counts = groups.as_array().unwrap().iter();
        counts
            .map(|it| it["in_flight"].as_u64().unwrap())
            .sum::<u64>()
    };
    wait::until("both jobs to be delivered", || {
        (in_flight(&mut other) == 2).then_some(())
    });
    other.call("subscribe b group=workers ack=on").ok();

    worker.terminate();
    let job = other.event();
    assert_eq!(job.get("data"), "queued");
    assert_eq!(job.get("attempt"), 1);
    worker.proceed();
    assert_eq!(worker.program.finish().ok(), "done\n");
}

#[test]
fn second_signal_kills_the_running_command() {
    for line in ["serve work", "sub work"] {
        let hub = Hub::start();
        let mut worker = Worker::start(&hub, line);
        let mut sender = hub.client(Encoding::Json);
        sender.send("request work x");
        sender.send("publish work x");
        worker.wait_for_log("x\n");

        worker.terminate();
        worker.program.process().signal(Signal::TERM);
        assert!(
            worker
                .program
                .finish()
                .failed(EXIT_TIMEOUT)
                .contains("killed")
        );
    }
}
