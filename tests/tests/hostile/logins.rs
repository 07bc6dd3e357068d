//! Somebody who guesses passwords.

use super::{endure, SLACK};
use hubbub_tests::{Encoding, Hub};

/// How many guesses come on one connection, and on how many.
const GUESSES: usize = 1_000;
const CONNECTIONS: usize = 50;

/// Checking a password takes 19 MiB. The allocator keeps some of that for the worker's thread.
const HASHING: u64 = 96 << 20;

#[test]
fn fifty_thousand_wrong_passwords_disturb_nobody() {
    let hub = Hub::with(["--workers", "1"]);
    let mut admin = hub.operator();
    admin.ask("account add ann role=admin horse battery staple").ok();
    admin.ask("allow everyone > read-write").ok();
    endure(&hub, SLACK + HASHING, |hub| {
        let lines = (0..GUESSES).map(|n| format!("login ann wrong password {n}\n")).collect::<String>();
        let mut throttled = 0;
        for _ in 0..CONNECTIONS {
            let mut guesser = hub.socket();
            guesser.send(&lines);
            let answers =
                std::iter::repeat_with(|| guesser.must_line()).filter(|line| !line.starts_with('*'));
            for answer in answers.take(GUESSES) {
                let code = answer.split([' ', ':']).nth(1);
                assert!(code == Some("not-allowed") || code == Some("rate-limited"), "{answer}");
                throttled += usize::from(code == Some("rate-limited"));
            }
        }
        assert!(throttled > CONNECTIONS * GUESSES * 9 / 10, "{throttled}");
    });
    let login = "login ann horse battery staple";
    assert!(hub.log().len() < 1 << 20, "failed logins must not flood the log");
    // From everywhere else, she logs in as always.
    if let Some(mut elsewhere) = hub.stranger(Encoding::Text, "elsewhere") {
        elsewhere.ask(login).ok();
    }
}
