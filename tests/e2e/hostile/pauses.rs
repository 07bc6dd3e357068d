//! A server process that is suspended or killed.

use hubbub_tests::{Encoding, Hub, hub, wait};
use std::time::Duration;

#[test]
fn suspended_server_resumes_without_loss() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut writer = hub.client(Encoding::Json);
    writer.call("publish ops before").ok();

    hub.process().pause();
    for n in 0..500 {
        writer.send(&format!("publish ops {n}"));
    }
    let mut new_client = hub.socket();
    new_client.send("ping\n");
    assert_eq!(
        new_client.line_within(Duration::from_millis(1500)),
        None,
        "the server is suspended"
    );

    hub.process().resume();
    for _ in 0..500 {
        writer.reply("publish").ok();
    }
    for n in 1..=501 {
        assert_eq!(reader.event().get("seq"), n);
    }
    reader.assert_no_events();
    assert_eq!(new_client.expect_line(), "ok pong");
}

#[test]
fn server_suspension_does_not_trigger_heartbeat_timeout() {
    let hub = Hub::start();
    let mut client = hub.client(Encoding::Json);
    client
        .call_json(serde_json::json!({"op": "hello", "heartbeat": 1}))
        .ok();
    hub.process().pause();
    let paused = std::time::Instant::now();
    let _ = client.socket().line_within(Duration::from_millis(4500));
    assert!(
        paused.elapsed() >= Duration::from_secs(3),
        "the pause must last at least three heartbeat intervals"
    );
    hub.process().resume();
    client.call("ping").ok();
}

#[test]
fn server_killed_under_load_closes_connections_and_restarts() {
    let data = tempfile::tempdir().unwrap();
    let addr = hubbub_tests::port::reserve();
    for _ in 0..5 {
        let hub = hub::builder().data_dir(data.path()).listen(addr).start();
        let mut reader = hub.client(Encoding::Json);
        reader.call("subscribe ops").ok();
        let mut socket = hub.socket();
        let writer = std::thread::spawn(move || {
            let mut sent = 0;
            while socket.try_send("publish ops hi\nclients\n").is_ok() {
                let _ = socket.line_within(Duration::ZERO);
                sent += 1;
            }
            sent
        });
        reader.event();
        hub.kill();
        assert!(writer.join().unwrap() > 0);
        while reader.socket().line_or_eof().is_some() {}
    }
    let hub = hub::builder().data_dir(data.path()).listen(addr).start();
    wait::until("a reply", || {
        hub.client(Encoding::Text)
            .call("ping")
            .lines()
            .first()
            .cloned()
    });
}
