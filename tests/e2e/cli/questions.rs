//! `hubbub ask` and `hubbub answer`, and the same over HTTP.

use crate::cli::{EXIT_DECLINED, EXIT_REJECTED, EXIT_SIGINT, EXIT_TIMEOUT};
use hubbub_tests::{Client, Encoding, Hub, Program, hub, hubbub};
use rustix::process::Signal;
use std::thread;

/// Returns a subscriber of `deploys`, without whom nobody would be asked.
fn listen(hub: &Hub) -> Client {
    let mut listener = hub.client(Encoding::Json);
    listener.call("subscribe deploys").ok();
    listener
}

/// Waits for the next question, and returns its ID.
fn next_question(listener: &mut Client) -> String {
    loop {
        let message = listener.message();
        let headers = message.get("headers");
        if headers["alert"] == "open" {
            return headers["alert-id"].as_str().unwrap().to_owned();
        }
    }
}

fn ask(hub: &Hub, options: &str) -> Program {
    let args = ["ask", "deploys", "Deploy 4.2?"].into_iter();
    Program::hubbub(hub, args.chain(options.split_whitespace()))
}

#[test]
fn answer_decides_the_output_and_the_exit_code() {
    let hub = Hub::start();
    let mut listener = listen(&hub);
    for (options, choice, printed, code) in [
        ("", "YES", "yes\n", 0),
        ("", "no", "no\n", EXIT_DECLINED),
        ("--choice now --choice later", "later", "later\n", 0),
        ("--choice now,No", "no", "No\n", EXIT_DECLINED),
        (
            "--json",
            "yes",
            "{\"id\":5,\"answer\":\"yes\",\"by\":\"ann\"}\n",
            0,
        ),
    ] {
        let script = ask(&hub, options);
        let id = next_question(&mut listener);
        hubbub(&hub, ["-n", "ann", "answer", &id, choice]).ok();
        let finished = script.finish();
        assert_eq!((&*finished.stdout, finished.code), (printed, Some(code)));
    }
}

#[test]
fn wait_outlasts_a_crash_of_the_hub() {
    let data = tempfile::tempdir().unwrap();
    let hub = hub::builder().data_dir(data.path()).start();
    let mut listener = listen(&hub);
    let script = ask(&hub, "");
    let id = next_question(&mut listener);
    assert!(hubbub(&hub, ["alerts"]).ok().contains("asks yes|no"));

    let (addr, _) = hub.kill();
    let hub = hub::builder().data_dir(data.path()).listen(addr).start();
    hubbub(&hub, ["answer", &id, "yes"]).ok();
    assert_eq!(script.finish().ok(), "yes\n");
}

#[test]
fn question_without_an_answer_stops_the_script() {
    let hub = Hub::start();
    let unheard = ask(&hub, "").finish();
    assert!(
        unheard
            .failed(EXIT_REJECTED)
            .contains("nobody would be asked")
    );

    let mut listener = listen(&hub);
    let expired = ask(&hub, "--wait 1s").finish();
    assert!(expired.failed(EXIT_TIMEOUT).contains("no answer in time"));
    next_question(&mut listener);

    let script = ask(&hub, "");
    next_question(&mut listener);
    hubbub(&hub, ["-n", "bob", "alerts", "resolve", "deploys", "--all"]).ok();
    assert!(
        script
            .finish()
            .failed(EXIT_REJECTED)
            .contains("withdrawn by bob")
    );

    let script = ask(&hub, "");
    let id = next_question(&mut listener);
    script.process().signal(Signal::INT);
    assert_eq!(script.finish().code, Some(EXIT_SIGINT));
    let late = hubbub(&hub, ["answer", &id, "yes"]);
    assert!(late.failed(EXIT_REJECTED).contains("withdrawn"));
}

#[test]
fn request_succeeds_only_with_an_answer_other_than_no() {
    let hub = Hub::start();
    let mut listener = listen(&hub);
    let mut ann = hub.named(Encoding::Json, "ann");
    for (accept, choice, status, body) in [
        ("*/*", "yes", 200, "yes"),
        ("*/*", "no", 409, "no"),
        (
            "application/json",
            "yes",
            200,
            r#"{"id":3,"answer":"yes","by":"ann"}"#,
        ),
    ] {
        let accept = format!("Accept: {accept}");
        let response = thread::scope(|scope| {
            let request = scope.spawn(|| hub.http("POST /v1/ask/deploys", &[&accept], "Deploy?"));
            let id = next_question(&mut listener);
            ann.call(&format!("answer {id} {choice}")).ok();
            request.join().unwrap()
        });
        assert_eq!((response.status, response.body.trim()), (status, body));
    }
    for (request, status) in [
        ("GET /v1/ask/deploys", 405),
        ("POST /v1/ask/deploys?wiat=1h", 400),
    ] {
        assert_eq!(hub.http(request, &[], "Deploy?").status, status);
    }
}
