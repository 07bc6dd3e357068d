//! Login throttling stops password guessing without affecting valid logins, and the log provides an
//! audit trail.

use hubbub_tests::client::brokers::{Connect, Nats};
use hubbub_tests::client::http;
use hubbub_tests::{Client, Encoding, Hub, wait};
use serde_json::{Value, json};

fn hub_with_accounts() -> Hub {
    // Hashing many queued passwords is slow on a busy machine.
    wait::allow_long_operations();
    let hub = Hub::with([
        "--nats",
        "127.0.0.1:0",
        "--log-format",
        "json",
        "--log-level",
        "info",
    ]);
    for line in [
        "account add ann role=admin battery-staple",
        "account add bob battery-staple",
    ] {
        hub.operator().call(line).ok();
    }
    hub
}

/// Sends all logins before reading any reply. Returns the error code of each login, or `ok` if it
/// succeeded.
fn concurrent_logins(
    hub: &Hub,
    credentials: impl IntoIterator<Item = impl AsRef<str>>,
) -> Vec<String> {
    let mut clients: Vec<Client> = Vec::new();
    for credential in credentials {
        let mut client = hub.client(Encoding::Json);
        client.send(&format!("login {}", credential.as_ref()));
        clients.push(client);
    }
    let code = |mut client: Client| {
        client.reply("login").raw_json()["error"]["code"]
            .as_str()
            .unwrap_or("ok")
            .to_owned()
    };
    clients.into_iter().map(code).collect()
}

fn log_entries(hub: &Hub, message: &str) -> Vec<Value> {
    let log = hub.log();
    log.lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|entry| entry["msg"] == message)
        .collect()
}

#[test]
fn simultaneous_correct_logins_all_succeed() {
    assert_eq!(
        concurrent_logins(
            &hub_with_accounts(),
            ["ann battery-staple", "bob battery-staple"].repeat(75)
        ),
        ["ok"; 150]
    );
}

#[test]
fn parallel_guesses_are_throttled_without_affecting_other_accounts() {
    let hub = hub_with_accounts();
    let codes = concurrent_logins(&hub, (0..100).map(|n| format!("ann guess-{n}")));
    assert!(
        codes.iter().filter(|code| *code == "rate-limited").count() >= 90,
        "{codes:?}"
    );
    assert_eq!(concurrent_logins(&hub, ["bob battery-staple"]), ["ok"]);
}

#[test]
fn repeated_outdated_password_does_not_lock_account() {
    let hub = hub_with_accounts();
    assert!(concurrent_logins(&hub, ["ann outdated"; 40]).contains(&"rate-limited".to_owned()));
    assert_eq!(
        concurrent_logins(&hub, ["ann battery-staple", "bob battery-staple"]),
        ["ok"; 2]
    );
}

#[test]
fn failed_logins_are_logged_on_every_protocol() {
    let hub = hub_with_accounts();
    concurrent_logins(&hub, ["ann secret-1", "tk_secret2 secret-3"]);
    let forged = json!({"op": "login", "name": "x\nforged", "password": "secret-4"});
    hub.client(Encoding::Json).call_json(forged).code();
    Connect {
        token: "secret-5",
        ..Connect::default()
    }
    .connect(&hub);
    Nats::connect(&hub, "secret-6").lines(1);
    hub.http(
        "POST /a",
        &[
            "Authorization: Bearer secret-7",
            "X-Forwarded-For: 192.0.2.7",
        ],
        "",
    );
    hub.wait_for_log("192.0.2.7");

    let failed = log_entries(&hub, "login failed");
    assert_eq!(failed.len(), 6, "{failed:?}");
    assert!(
        failed
            .iter()
            .any(|entry| entry["account"] == "ann" && entry["addr"] == "127.0.0.1")
    );
    for absent in ["secret-", "tk_secret", "forged", "client closed"] {
        assert!(!hub.log().contains(absent), "{}", hub.log());
    }
}

#[test]
fn access_changes_are_logged_with_author() {
    let hub = hub_with_accounts();
    let [mut ann, _bob] = ["ann", "bob"].map(|name| {
        let mut client = hub.client(Encoding::Json);
        client.call(&format!("login {name} battery-staple")).ok();
        client
    });
    let token = ann.call("token create bob").json()["token"]
        .as_str()
        .unwrap()
        .to_owned();
    for line in [
        "allow bob ops read",
        "kick bob",
        "account change bob new-staple",
        "account delete bob",
        "ban 192.0.2.9",
    ] {
        ann.call(line).ok();
    }
    hub.wait_for_log("ban/192.0.2.9");

    let mut changes = log_entries(&hub, "access changed");
    changes.retain(|entry| entry["by"] == "ann" && entry["addr"] == "127.0.0.1");
    for change in [
        "created for bob",
        "set to read",
        "kicked",
        "changed, role user, new password",
        "revoked for bob",
        "deleted",
    ] {
        assert!(
            changes.iter().any(|entry| entry["change"] == change),
            "no {change} in {changes:?}"
        );
    }
    assert!(
        ![&*token, "staple", "argon2"]
            .iter()
            .any(|secret| hub.log().contains(secret))
    );
}

#[test]
fn burst_from_many_addresses_is_throttled_and_logged() {
    let hub = hub_with_accounts();
    let mut sockets: Vec<_> = (0..150).map(|_| hub.socket()).collect();
    for (n, socket) in sockets.iter_mut().enumerate() {
        // Basic credentials for `ann:guess`.
        let headers = format!("Authorization: Basic YW5uOmd1ZXNz\r\nX-Forwarded-For: 192.0.2.{n}");
        socket.send(format!(
            "GET /v1/account HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n"
        ));
    }
    // A 401 means that the password was hashed and checked. The other requests were throttled.
    let hashed = sockets
        .iter_mut()
        .filter_map(|socket| (http::read(socket).status == 401).then_some(()))
        .count();
    assert!((50..140).contains(&hashed), "{hashed}");
    wait::until("a log entry for each failure", || {
        (log_entries(&hub, "login failed").len() == 150).then_some(())
    });
}

#[test]
fn password_entered_as_name_is_not_logged() {
    let hub = hub_with_accounts();
    concurrent_logins(&hub, ["battery-staple ann-ann-ann"]);
    assert!(!hub.wait_for_log("login failed").contains("staple"));
}

/// Each hash needs 19 MiB, which used to stay in the allocator's fragmented heap.
#[test]
fn password_hashing_leaves_no_memory_resident() {
    let hub = hub_with_accounts();
    let before = hub.process().rss();
    for n in 0..6 {
        let credentials = format!("user{n} battery-staple-{n}");
        let add = format!("account add {credentials}");
        hub.operator().call(&add).ok();
        let login = format!("login {credentials}");
        hub.client(Encoding::Json).call(&login).ok();
    }
    let growth = hub.process().rss().saturating_sub(before);
    assert!(growth < 10 << 20, "grew by {growth} bytes");
}
