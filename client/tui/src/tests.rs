//! Session tests against an in-process hub, and a helper that keeps `docs/reference/terminal.md` in
//! sync with the code.

#![allow(clippy::unwrap_used)]

use crate::parser::InputMode;
use crate::session::{ChatOutcome, ChatSession, Execution};
use async_io::{Timer, block_on};
use futures::future::{Either, select};
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Exit;
use hubbub_console::style::Style;
use hubbub_test_server::Hub;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

/// Upper bound for any wait; only a failing test reaches it.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Asserts that `docs/reference/terminal.md` contains `expected` between `<!-- name -->` and
/// `<!-- /name -->`. With `UPDATE_DOCS=1`, rewrites that section instead.
pub(crate) fn check_reference_section(name: &str, expected: &str) {
    /// Serializes the tests that rewrite sections of the file.
    static PAGE_LOCK: Mutex<()> = Mutex::new(());
    let _guard = PAGE_LOCK
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner());
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/terminal.md");
    let text = std::fs::read_to_string(&path).expect("cannot read docs/reference/terminal.md");
    let start = format!("<!-- {name} -->\n");
    let end = format!("<!-- /{name} -->");
    let (before, rest) = text.split_once(&start).expect("missing start marker");
    let (actual, after) = rest.split_once(&end).expect("missing end marker");
    if actual == format!("{expected}\n") {
        return;
    }
    assert!(
        std::env::var_os("UPDATE_DOCS").is_some(),
        "section `{name}` of docs/reference/terminal.md is out of date; regenerate it with\n  \
         UPDATE_DOCS=1 cargo test -p hubbub-tui"
    );
    std::fs::write(&path, format!("{before}{start}{expected}\n{end}{after}"))
        .expect("cannot write docs/reference/terminal.md");
}

struct TestSession(ChatSession);

impl TestSession {
    async fn new(hub: &Hub, name: &str, mode: InputMode) -> TestSession {
        let globals = Globals {
            server: hub.addr().to_owned(),
            is_server_explicit: true,
            name: Some(name.to_owned()),
            json: false,
            timeout: None,
            data_dir: None,
            run_dir: None,
            token: None,
            fingerprint: None,
            cert: None,
            cert_key: None,
        };
        let client = globals.connect(OnDisconnect::Reconnect).await.unwrap();
        TestSession(ChatSession::new(client, &globals, mode, Style::PLAIN))
    }

    async fn interactive(hub: &Hub, name: &str) -> TestSession {
        TestSession::new(hub, name, InputMode::Interactive).await
    }

    /// Executes `line` to completion.
    async fn execute(&mut self, line: &str) -> ChatOutcome {
        let future = match self.0.start(line) {
            Execution::Exclusive(future) | Execution::Concurrent(future) => future,
            Execution::Quit => return ChatOutcome::default(),
        };
        let mut outcome = future.await;
        self.0.apply(&mut outcome);
        outcome
    }

    /// Executes `line`, asserts that it succeeds and returns its output.
    async fn run_ok(&mut self, line: &str) -> String {
        let outcome = self.execute(line).await;
        assert_eq!(
            outcome.exit(),
            Exit::Success,
            "{line}: {:?}",
            outcome.failures
        );
        String::from_utf8(outcome.lines).unwrap()
    }

    /// Executes `line`, asserts that it is rejected and returns the error message.
    async fn run_err(&mut self, line: &str) -> String {
        let outcome = self.execute(line).await;
        assert_eq!(outcome.exit(), Exit::Rejected, "{line}");
        outcome.failures[0].message.clone()
    }

    /// Collects incoming lines until the last one ends with `end`.
    async fn read_until(&mut self, end: &str) -> String {
        let mut received = String::new();
        while !received.ends_with(&format!("{end}\n")) {
            let next = Box::pin(self.0.next_lines());
            match select(next, Timer::after(TIMEOUT)).await {
                Either::Left((batch, _)) => received.push_str(&String::from_utf8(batch).unwrap()),
                Either::Right(_) => panic!("timed out waiting for {end:?}; received {received:?}"),
            }
        }
        received
    }
}

#[test]
fn users_exchange_channel_messages() {
    block_on(async {
        let hub = Hub::start("alpha");
        let mut bob = TestSession::interactive(&hub, "bob").await;
        let mut eve = TestSession::interactive(&hub, "eve").await;
        assert!(bob.run_err("hello?").await.contains("/join"));
        assert_eq!(bob.0.prompt(), "bob> ");
        assert_eq!(bob.run_ok("/join #ops").await, "ok subscribed to ops\n");
        assert_eq!(bob.0.prompt(), "bob@ops> ");
        eve.run_ok("/join ops").await;
        assert_eq!(
            eve.run_ok("hello \u{1b}[2J\u{7}J").await,
            "",
            "an interactive publish prints nothing"
        );
        assert_eq!(bob.read_until("J").await, "[ops] eve: hello \\x07J\n");
        assert_eq!(bob.run_ok("hi eve").await, "");
        assert_eq!(eve.read_until("hi eve").await, "[ops] bob: hi eve\n");
        eve.run_ok("bye").await;
        assert_eq!(
            bob.read_until("bye").await,
            "[ops] eve: bye\n",
            "own messages are not echoed"
        );
    });
}

#[test]
fn overlapping_subscriptions_show_message_once() {
    block_on(async {
        let hub = Hub::start("alpha");
        let mut bob = TestSession::interactive(&hub, "bob").await;
        bob.run_ok("/join ops.a ops.* >").await;
        assert_eq!(bob.0.prompt(), "bob@ops.a> ");
        hub.publish("ops.a", "\"one\"");
        hub.publish("ops.b", "\"two\"");
        let mut received: Vec<String> = Vec::new();
        while received.len() < 2 {
            received.extend(bob.read_until("").await.lines().map(str::to_owned));
        }
        received.sort();
        assert!(
            received[0].starts_with("[ops.a] ") && received[1].starts_with("[ops.b] "),
            "{received:?}"
        );
        assert_eq!(
            bob.run_ok("/part ops.a").await,
            "ok unsubscribed from ops.a\n"
        );
        assert_eq!(bob.0.prompt(), "bob> ");
        assert!(
            bob.run_err("/part ops.a")
                .await
                .starts_with("not-subscribed")
        );
        hub.publish("ops.a", "\"three\"");
        assert!(bob.read_until("three").await.lines().count() == 1);
    });
}

#[test]
fn rejoined_channel_becomes_recipient() {
    block_on(async {
        let hub = Hub::start("alpha");
        let mut bob = TestSession::interactive(&hub, "bob").await;
        bob.run_ok("/join a").await;
        bob.run_ok("/join b").await;
        assert_eq!(bob.0.prompt(), "bob@b> ");
        assert_eq!(bob.run_ok("/join a").await, "ok subscribed to a\n");
        assert_eq!(bob.0.prompt(), "bob@a> ");
        bob.run_ok("/part").await;
        assert_eq!(bob.0.prompt(), "bob@b> ");
        assert_eq!(hub.subscriptions("bob"), ["b"]);
    });
}

#[test]
fn service_request_is_answered_manually() {
    block_on(async {
        let hub = Hub::start("alpha");
        let mut bob = TestSession::interactive(&hub, "bob").await;
        let mut eve = TestSession::interactive(&hub, "eve").await;
        bob.run_ok("/serve advice wise words").await;
        let Execution::Concurrent(request) = eve.0.start("/request advice what now?") else {
            panic!("a request must not block later lines")
        };
        let respond = async {
            let received = bob.read_until("what now?").await;
            let id = received.split(' ').nth(1).unwrap().to_owned();
            assert_eq!(
                bob.run_ok(&format!("/respond {id} wait")).await,
                format!("ok responded to {id}\n")
            );
            assert!(
                bob.run_err(&format!("/respond {id} again"))
                    .await
                    .contains("no pending request")
            );
        };
        let (response, ()) = futures::join!(request, respond);
        assert_eq!(
            String::from_utf8(response.lines).unwrap(),
            "ok advice: wait\n"
        );
        assert_eq!(
            bob.run_ok("/unserve advice").await,
            "ok no longer serving advice\n"
        );
        assert!(
            bob.run_err("/unserve advice")
                .await
                .starts_with("no-such-service")
        );
    });
}

#[test]
fn gaps_and_reconnects_are_reported() {
    block_on(async {
        let hub = Hub::start("alpha");
        let mut bob = TestSession::interactive(&hub, "bob").await;
        bob.run_ok("/join ops").await;
        hub.inject_from_peer("beta-1", 1, "ops", "1");
        bob.read_until(" 1").await;
        hub.inject_from_peer("beta-1", 5, "ops", "5");
        assert!(
            bob.read_until(" 5")
                .await
                .starts_with("* gap: 3 messages missed in ops\n[ops] ")
        );
        hub.drop_connections();
        let received = bob.read_until(" as bob").await;
        assert!(
            received.starts_with("* disconnected: ") && received.contains("\n* reconnected to "),
            "{received}"
        );
        hub.publish("ops", "6");
        assert!(bob.read_until(" 6").await.contains("[ops] "));
    });
}

#[test]
fn failover_reports_new_server() {
    block_on(async {
        let mut alpha = Hub::start("alpha");
        let beta = Hub::start("beta");
        alpha.set_peers(&[beta.addr()], 0);
        let mut bob = TestSession::interactive(&alpha, "bob").await;
        alpha.kill().await;
        let received = bob.read_until(" as bob").await;
        assert!(
            received.ends_with(&format!(
                "\n* connected to beta at {} as bob\n",
                beta.addr()
            )),
            "{received}"
        );
    });
}

#[test]
fn script_mode_confirms_publishes_unless_quiet() {
    block_on(async {
        let hub = Hub::start("alpha");
        let mut script = TestSession::new(&hub, "bob", InputMode::Script).await;
        script.run_ok("join ops").await;
        assert_eq!(script.run_ok("hello all").await, "ok published ops to 1\n");
        assert_eq!(
            script.read_until("hello all").await,
            "[ops] bob: hello all\n"
        );
        assert_eq!(script.run_ok("quiet on").await, "ok quiet on\n");
        assert_eq!(script.run_ok("pub ops hush").await, "");
        assert_eq!(script.run_ok("hush").await, "");
        assert!(script.run_err("/nonsense").await.starts_with("bad-command"));
        assert!(matches!(script.0.start("quit"), Execution::Quit));
    });
}
