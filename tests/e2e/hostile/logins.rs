//! Password guessing.

use super::{MEMORY_SLACK, run_attack};
use hubbub_tests::{Encoding, hub, load};

/// Number of guesses per connection.
const GUESSES: usize = 1_000;
const CONNECTIONS: usize = 50;

/// The memory allowed for password hashing. One verification takes 19 MiB, and the allocator
/// retains some of that for each worker thread.
const HASHING_MEMORY: u64 = 96 << 20;

#[test]
#[ignore = "slow system test"]
fn password_guessing_is_throttled_without_affecting_others() {
    load::reserve_core();
    let hub = hub::builder()
        .allow_remote_clients()
        .args(["--workers", "1"])
        .start();
    let mut admin = hub.operator();
    admin
        .call("account add ann role=admin horse battery staple")
        .ok();
    admin.call("allow everyone > read-write").ok();
    run_attack(&hub, MEMORY_SLACK + HASHING_MEMORY, |hub| {
        let lines = (0..GUESSES)
            .map(|n| format!("login ann wrong password {n}\n"))
            .collect::<String>();
        let mut throttled = 0;
        for _ in 0..CONNECTIONS {
            let mut guesser = hub.socket();
            guesser.send(&lines);
            let replies = std::iter::repeat_with(|| guesser.expect_line())
                .filter(|line| !line.starts_with('*'));
            for reply in replies.take(GUESSES) {
                let code = reply.split([' ', ':']).nth(1);
                assert!(
                    code == Some("not-allowed") || code == Some("rate-limited"),
                    "{reply}"
                );
                throttled += usize::from(code == Some("rate-limited"));
            }
        }
        assert!(throttled > CONNECTIONS * GUESSES * 9 / 10, "{throttled}");
    });
    let login = "login ann horse battery staple";
    assert!(
        hub.log().len() < 1 << 20,
        "failed logins must not flood the log"
    );
    // The account can still log in from another address.
    let mut remote = hub.remote_client(Encoding::Text, "remote");
    remote.call(login).ok();
}
