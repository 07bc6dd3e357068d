//! What a monitor makes of the reports of `hubbub run`.

use crate::fixture::{Fixture, NOTHING, Webhook, history_texts, summary, text};
use hubbub_simulation::{HOUR, MINUTE, World, simulate};
use serde_json::{Value, json};

simulate!(
    long_run_pages_only_when_the_next_result_is_overdue,
    cron_job_may_outlast_its_grace_period,
    restarts_postpone_the_deadline_once,
    silent_run_is_hung_after_its_time_limit,
    lost_run_pages_nobody_after_a_success,
    interruption_is_no_result,
    superseded_result_is_only_listed,
    late_success_counts_from_its_own_time,
    retried_ping_is_one_message,
);

/// A job's monitor on the channel `backup`, which pages a webhook.
struct Job {
    f: Fixture,
    hook: Webhook,
    ping_path: String,
}

impl Job {
    fn new(world: &World, schedule: &str) -> Job {
        let mut f = Fixture::start(world.hub());
        let hook = f.pager("backup", "hook", "");
        let url = text(&f.run(&format!("monitor add backup {schedule}"))["ping_url"]);
        let ping_path = url[url.find("/v1/ping/").unwrap()..].to_owned();
        Job { f, hook, ping_path }
    }

    fn report(&mut self, id: &str, signal: &str, details: Value) {
        let headers = json!({"heartbeat": signal, "heartbeat-rid": id, "run": details.to_string()});
        self.f.publish("backup", "failed with a reason", headers);
    }

    fn start(&mut self, id: &str) {
        self.report(id, "start", json!({}));
    }

    fn end(&mut self, id: &str, signal: &str) {
        self.report(id, signal, json!({"duration_ms": 0}));
    }

    fn statuses(&mut self) -> Vec<String> {
        let monitor = self.f.monitor("backup");
        let runs = monitor["runs"].as_array().into_iter().flatten();
        runs.map(|run| text(&run["status"])).collect()
    }

    #[track_caller]
    fn expect_silence(&mut self) {
        assert_eq!(self.f.sent(&self.hook), NOTHING);
    }

    #[track_caller]
    fn expect(&mut self, prefix: &str) {
        let page = summary(&self.f.next(&self.hook));
        assert!(page.starts_with(prefix), "{page} is not {prefix}");
    }
}

fn long_run_pages_only_when_the_next_result_is_overdue(world: &World) {
    let mut job = Job::new(world, "every=4h grace=10m");
    world.fast_forward(4 * HOUR);
    job.start("a");
    world.fast_forward(3 * HOUR);
    assert_eq!(job.f.monitor_state("backup"), "running");
    job.end("a", "success");
    world.fast_forward(HOUR);
    job.start("b");
    world.fast_forward(4 * HOUR + 9 * MINUTE);
    job.expect_silence();

    world.fast_forward(2 * MINUTE);
    job.expect("alert.opened The job has not finished");
    job.end("b", "success");
    job.expect("alert.resolved");
    assert_eq!(job.statuses(), ["success", "success"]);
}

fn cron_job_may_outlast_its_grace_period(world: &World) {
    let mut job = Job::new(world, "cron=\"0 * * * *\" tz=UTC grace=5m");
    while job.f.monitor_state("backup") != "late" {
        world.fast_forward(MINUTE);
    }
    job.start("a");
    world.fast_forward(HOUR);
    job.expect_silence();
    world.fast_forward(6 * MINUTE);
    job.expect("alert.opened The job has not finished");
}

fn restarts_postpone_the_deadline_once(world: &World) {
    let mut job = Job::new(world, "every=1h grace=5m");
    for id in ["a", "b", "c"] {
        job.expect_silence();
        job.start(id);
        world.fast_forward(25 * MINUTE);
    }
    job.expect("alert.opened The job has not finished");
}

fn silent_run_is_hung_after_its_time_limit(world: &World) {
    let mut job = Job::new(world, "every=1d grace=5m");
    job.report("a", "start", json!({"limit_ms": 3_600_000}));
    world.fast_forward(64 * MINUTE);
    job.expect_silence();
    world.fast_forward(2 * MINUTE);
    job.expect("alert.opened The job has not finished");
    assert_eq!(job.statuses(), ["timeout"]);
}

fn lost_run_pages_nobody_after_a_success(world: &World) {
    let mut job = Job::new(world, "every=1h grace=5m");
    job.start("lost");
    for id in ["b", "c"] {
        world.fast_forward(HOUR);
        job.start(id);
        job.end(id, "success");
    }
    job.expect_silence();
    assert_eq!(job.statuses(), ["success", "success", "timeout"]);
    assert_eq!(job.f.monitor_state("backup"), "up");
}

fn interruption_is_no_result(world: &World) {
    let mut job = Job::new(world, "every=1h grace=5m");
    world.fast_forward(30 * MINUTE);
    job.report("a", "start", json!({"limit_ms": 1_000}));
    job.end("a", "log");
    world.fast_forward(30 * MINUTE);
    job.expect_silence();
    world.fast_forward(6 * MINUTE);
    job.expect("alert.opened No heartbeat");
}

fn superseded_result_is_only_listed(world: &World) {
    let mut job = Job::new(world, "every=1d");
    let old = json!({"age_ms": 60_000, "duration_ms": 0});
    world.fast_forward(HOUR);
    job.start("a");
    job.report("a", "fail", json!({"is_superseded": true}));
    world.fast_forward(HOUR);
    job.end("c", "success");
    // Another machine had this one in its spool.
    job.report("b", "fail", old.clone());
    world.fast_forward(HOUR);
    job.expect_silence();
    assert_eq!(job.statuses(), ["success", "failure", "failure"]);

    job.end("e", "fail");
    job.expect("alert.opened The job failed with a reason");
    job.report("d", "success", old);
    world.advance(MINUTE);
    assert_eq!(job.f.monitor_state("backup"), "down");
}

fn late_success_counts_from_its_own_time(world: &World) {
    let mut job = Job::new(world, "every=1h grace=5m");
    world.fast_forward(3 * HOUR);
    assert_ne!(job.f.sent(&job.hook), NOTHING);
    job.report("a", "success", json!({"age_ms": 7_200_000}));
    world.advance(MINUTE);
    assert_eq!(job.f.monitor_state("backup"), "down");

    job.report("b", "success", json!({"age_ms": 3_000_000}));
    job.expect("alert.resolved");
    world.fast_forward(16 * MINUTE);
    job.expect("alert.opened No heartbeat");
}

fn retried_ping_is_one_message(world: &World) {
    let mut job = Job::new(world, "every=1d");
    for _ in 0..2 {
        let request = format!("POST {}/fail?rid=a&run=%7B%7D", job.ping_path);
        assert_eq!(job.f.hub.http(&request, &[], "disk full").body, "OK");
    }
    job.expect("alert.opened The job failed: disk full");
    job.expect_silence();
    assert_eq!(job.statuses(), ["failure"]);
    let texts = history_texts(&mut job.f.operator, "backup");
    assert_eq!(texts.iter().filter(|text| *text == "disk full").count(), 1);
}
