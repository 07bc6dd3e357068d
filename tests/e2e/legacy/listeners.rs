//! Configuration and startup errors of the legacy listeners.

use hubbub_shared::Encoding;
use hubbub_tests::Hub;
use hubbub_tests::hub::builder;
use std::net::TcpListener;

#[test]
fn legacy_listeners_are_off_by_default() {
    assert_eq!(Hub::start().ready()["legacy"], serde_json::json!({}));
    let hub = crate::legacy::with_legacy("blob");
    let addr = hub.ready()["legacy"]["blob"].as_str().unwrap().to_owned();
    assert_eq!(addr, hub.legacy_addr("blob").to_string());
    hub.wait_for_log(&addr);
}

#[test]
fn port_conflict_error_identifies_process_using_port() {
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let listener = format!("blob={}", occupied.local_addr().unwrap());
    let stderr = builder()
        .args(["--legacy", &listener])
        .try_start()
        .err()
        .expect("the port is in use");
    let owner = format!("(pid {}); stop it", std::process::id());
    assert!(
        stderr.contains("cannot listen for legacy blob clients on") && stderr.contains(&owner),
        "{stderr}"
    );

    let first = crate::legacy::with_legacy("blob");
    let listener = format!("blob={}", first.legacy_addr("blob"));
    let run_dir = first.run_dir().to_owned();
    let second = builder()
        .run_dir(&run_dir)
        .args(["--name", "second", "--legacy", &listener])
        .try_start();
    let stderr = second.err().expect("another server is using the port");
    let name = first.ready()["name"].as_str().unwrap();
    assert!(
        stderr.contains(&format!("the server {name} (pid {})", first.ready()["pid"])),
        "{stderr}"
    );
}

#[test]
fn public_listener_requires_insecure_flag() {
    let stderr = builder()
        .args(["--legacy", "blob=0.0.0.0:0"])
        .try_start()
        .err()
        .expect("--insecure is required");
    assert!(stderr.contains("--insecure"), "{stderr}");
    let stderr = builder()
        .args(["--legacy", "cellar"])
        .try_start()
        .err()
        .expect("the protocol is unknown");
    assert!(stderr.contains("expected blob, fleet, points"), "{stderr}");
}

#[test]
fn legacy_clients_cannot_receive_direct_messages() {
    let hub = crate::legacy::with_legacy("blob");
    let mut blob = hub.legacy("blob");
    let mut ann = hub.client(Encoding::Text);
    let name = hubbub_tests::wait::until("the client to be listed", || {
        let rows = ann.call("clients").rows().join("\n");
        let row = rows.lines().find(|row| row.contains("blob"))?.to_owned();
        Some(row.split_whitespace().next()?.to_owned())
    });
    let (code, message) = ann.call(&format!("msg {name} hello")).error();
    assert_eq!(code, "not-allowed");
    assert!(message.contains("blob"), "{message}");
    blob.send("{\"palindrome\": \"anna\"}");
    assert_eq!(blob.expect_line(), "true");
}
