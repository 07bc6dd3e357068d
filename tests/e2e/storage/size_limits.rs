//! A database that cannot grow rejects durable messages, and recovers. Unlike a full disk, these
//! limits need no privilege.

use hubbub_tests::{Backend, Client, Hub, wait};

/// Publishes numbered messages of `bytes` bytes to `log` until one is rejected. Returns how many
/// were acknowledged, and the error message.
fn fill(client: &mut Client, bytes: usize) -> (u64, String) {
    let padding = "x".repeat(bytes);
    for count in 0..200 {
        let reply = client.call(&format!("publish log {count} {padding}"));
        if reply.raw_json().get("ok").is_none() {
            assert_eq!(reply.code(), "storage");
            return (count, reply.error().1.to_owned());
        }
    }
    panic!("the limit was never reached");
}

/// Retries a publish to `log` until it succeeds, and returns its sequence number.
fn publish_after_recovery(client: &mut Client, text: &str) -> u64 {
    wait::until("a publish to succeed", || {
        client.call(&format!("publish log {text}")).raw_json()["ok"]["seq"].as_u64()
    })
}

fn assert_delivers_live_messages(hub: &Hub) {
    let mut subscriber = hub.operator();
    subscriber.call("subscribe chat").ok();
    hub.operator().publish_without_reply("chat", "live");
    assert_eq!(subscriber.message().get("data"), "live");
}

#[test]
fn file_size_limit_loses_no_acknowledged_message() {
    let storage = Backend::Sqlite.storage();
    let ignore_signal = ["sh", "-c", r#"trap '' XFSZ && exec "$0" "$@""#];
    let hub = storage.hub().wrapper(ignore_signal).start();
    let mut operator = hub.operator();
    operator.call("create log keep=forever").ok();

    hub.process().limit_file_size(Some(2 << 20));
    let (count, error) = fill(&mut operator, 100_000);
    assert!(count > 0 && error.starts_with("not stored"), "{error}");
    assert_delivers_live_messages(&hub);

    hub.process().limit_file_size(None);
    assert_eq!(publish_after_recovery(&mut operator, "last"), count + 1);
    hub.kill();

    let hub = storage.hub().start();
    let mut subscriber = hub.operator();
    subscriber.call("subscribe log since=1h").ok();
    for number in 0..count {
        let message = subscriber.message();
        let text = message.get("data").as_str().unwrap();
        assert!(text.starts_with(&format!("{number} x")), "{number} is lost");
    }
    assert_eq!(subscriber.message().get("data"), "last");
}

#[test]
fn full_database_accepts_messages_after_a_deletion() {
    let hub = Hub::with(["--store=memory", "--max-memory=64MiB", "--keep=log=forever"]);
    let mut operator = hub.operator();
    let (_, error) = fill(&mut operator, 500_000);
    assert!(error.contains("full"), "{error}");
    assert_delivers_live_messages(&hub);

    operator.call("delete log").ok();
    publish_after_recovery(&mut operator, &"x".repeat(500_000));
}
