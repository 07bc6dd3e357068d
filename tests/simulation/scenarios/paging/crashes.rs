//! No notification is lost when the server that is responsible for it crashes.

use crate::fixture::{Fixture, Webhook, summary};
use hubbub_simulation::{MINUTE, World, simulate};
use hubbub_tests::environment::receiver::{Request, Response};

simulate!(
    restarted_server_resumes_every_step,
    surviving_server_resumes_every_step,
);

/// A notification that is on its way when the server is killed.
struct Pending {
    webhook: Webhook,
    /// The summaries of the requests that the target must accept afterwards, sorted.
    expected: &'static [&'static str],
    /// An attempt before the kill that the target has not accepted.
    attempt: Option<Request>,
}

/// Makes a webhook give `response` to the notification that `command` causes.
fn attempted(
    f: &mut Fixture,
    webhook: Webhook,
    response: Response,
    command: &str,
    expected: &'static [&'static str],
) -> Pending {
    f.respond(&webhook, response);
    f.run(command);
    let attempt = Some(f.next(&webhook));
    if response != Response::Hold {
        f.wait_until_failing(&webhook);
    }
    Pending {
        webhook,
        expected,
        attempt,
    }
}

/// Runs `commands`, and discards the notifications that they cause at once.
fn waiting(
    f: &mut Fixture,
    webhook: Webhook,
    commands: &[&str],
    expected: &'static [&'static str],
) -> Pending {
    for command in commands {
        f.run(command);
        f.sent(&webhook);
    }
    Pending {
        webhook,
        expected,
        attempt: None,
    }
}

/// Brings one notification to each step of its life, where it stays until [`verify`].
fn stage(f: &mut Fixture) -> Vec<Pending> {
    const PAUSE: Response = Response::RetryAfter(3_600);
    f.run("account add ann can=read=ops");
    f.run("create durable keep=1d");
    let [escalation] = f.escalation("escalation", "", [("1h", "escalation")]);
    let repeat = f.pager("repeat", "repeat", "repeat=1h");
    let page = f.pager("page", "page", "");
    let ann = f.contact("ann", "ann", "");
    let [snooze, backup, fixed, backoff, held] =
        ["snooze", "backup", "fixed", "backoff", "held"].map(|name| f.webhook(name, name, ""));

    let mut steps = vec![
        waiting(
            f,
            escalation,
            &["alert open escalation a"],
            &["alert.escalated a"],
        ),
        waiting(f, repeat, &["alert open repeat b"], &["alert.repeated b"]),
        waiting(
            f,
            snooze,
            &["alert open snooze c", "alert ack snooze for=1h"],
            &["alert.opened c"],
        ),
        waiting(
            f,
            backup,
            &["monitor add backup every=30s grace=1s"],
            &["alert.opened No heartbeat"],
        ),
    ];

    // A paused route has not attempted the second message at all.
    for channel in ["plain", "durable"] {
        let first = format!("publish {channel} first");
        let route = f.webhook(channel, channel, "");
        steps.push(attempted(
            f,
            route,
            PAUSE,
            &first,
            &["message first", "message second"],
        ));
        f.run(&format!("publish {channel} second"));
    }

    let mut resolution = waiting(
        f,
        fixed,
        &["alert open fixed d"],
        &["alert.resolved d", "message pause"],
    );
    f.respond(&resolution.webhook, PAUSE);
    f.run("publish fixed pause");
    resolution.attempt = Some(f.next(&resolution.webhook));
    f.wait_until_failing(&resolution.webhook);
    f.run("alert resolve fixed");

    steps.extend([
        resolution,
        attempted(
            f,
            backoff,
            Response::Status(500),
            "publish backoff e",
            &["message e"],
        ),
        attempted(f, held, Response::Hold, "publish held f", &["message f"]),
        attempted(
            f,
            page,
            Response::Hold,
            "alert open page g",
            &["alert.opened g"],
        ),
        attempted(f, ann, Response::Hold, "msg ann h", &["direct h"]),
    ]);
    steps
}

/// Kills the server, and lets the targets recover.
fn kill(f: Fixture, steps: &[Pending]) {
    for step in steps {
        f.respond(&step.webhook, Response::OK);
    }
    f.hub.kill();
}

fn verify(f: &mut Fixture, steps: &[Pending]) {
    for Pending {
        webhook,
        expected,
        attempt,
    } in steps
    {
        let requests = std::iter::repeat_with(|| f.next(webhook));
        let mut accepted: Vec<_> = requests
            .filter(|request| request.response == Response::OK)
            .take(expected.len())
            .collect();
        accepted.sort_by_key(summary);
        for (request, expected) in accepted.iter().zip(*expected) {
            let summary = summary(request);
            assert!(summary.starts_with(expected), "{summary} is not {expected}");
        }

        if let Some(attempt) = attempt {
            let is_duplicate =
                |request: &Request| request.id() == attempt.id() && request.body == attempt.body;
            let is_same_event = |request: &&Request| summary(request) == summary(attempt);
            let repeated = accepted.iter().find(is_same_event).unwrap();
            assert!(
                is_duplicate(repeated),
                "{}: {}",
                webhook.path,
                repeated.json()
            );
        }
        f.wait_until_idle(webhook);
    }
}

fn restarted_server_resumes_every_step(world: &World) {
    // Links in the bodies must not depend on the server's address.
    let builder = || {
        world
            .hub_named("alpha")
            .args(["--base-url", "https://hub.example.org"])
    };
    let mut f = Fixture::with_accounts(builder());
    f.run("monitor add patient every=10m grace=30m");
    let steps = stage(&mut f);

    kill(f, &steps);
    world.fast_forward(90 * MINUTE);
    let mut f = Fixture::new(builder().start());
    verify(&mut f, &steps);

    // This run was due while the whole hub was down.
    assert_eq!(f.monitor("patient")["runs"][0]["status"], "excused");
    assert!(f.alert("patient", "heartbeat").is_null());
}

fn surviving_server_resumes_every_step(world: &World) {
    let builder = |name| {
        world
            .hub_named(name)
            .args(["--base-url", "https://hub.example.org"])
    };
    let mut f = Fixture::with_accounts(builder("alpha"));
    let steps = stage(&mut f);
    // The survivor joins only now, so that the victim holds all leases.
    let survivor = builder("beta").start();

    kill(f, &steps);
    world.fast_forward(90 * MINUTE);
    let mut f = Fixture::new(survivor);
    verify(&mut f, &steps);
}
