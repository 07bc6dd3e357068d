//! A differential test against the ntfy server, and a test of the documented recipe for importing
//! its messages.
//!
//! The requests are defined in `tests/system/interop/compare_ntfy.py`.

use super::{program, python};
use hubbub_tests::{Hub, Program, hub, port, wait};
use serde_json::Value;
use std::net::TcpStream;

#[test]
#[ignore = "system test"]
fn hub_differs_from_ntfy_only_as_documented() {
    let mut ntfy = program("ntfy/bin/ntfy");
    let addr = port::reserve();
    let files = tempfile::tempdir().unwrap();
    ntfy.env("TZ", "UTC")
        .args(["serve", "--config", "/dev/null", "--log-level", "error"])
        .args([
            "--listen-http",
            &addr.to_string(),
            "--base-url",
            &format!("http://{addr}"),
        ])
        .args(["--visitor-request-limit-exempt-hosts", "127.0.0.0/8"])
        .arg("--attachment-cache-dir")
        .arg(files.path());
    let _ntfy = Program::start(ntfy);
    let hub = hub::builder().env("TZ", "UTC").start();
    wait::until("ntfy", || TcpStream::connect(addr).ok());

    let docs = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/http-api.md");
    let mut script = python(
        "compare_ntfy.py",
        &[&hub.addr().to_string(), &addr.to_string(), docs],
    );
    // The script prints one line per case, so the timeout applies to each case separately.
    let lines: Vec<String> = std::iter::from_fn(|| script.line()).collect();
    script.finish().ok();
    let failures: Vec<&str> = lines
        .iter()
        .map(String::as_str)
        .filter(|line| *line != "ok")
        .collect();
    assert!(
        failures.is_empty() && lines.len() > 300,
        "{} cases\n{}",
        lines.len(),
        failures.join("\n")
    );
}

#[test]
#[ignore = "system test"]
fn import_recipe_preserves_every_notification_field() {
    let mut jq = program("jq");
    let filter = include_str!("../../../docs/guides/migration.md")
        .split_once("jq -cs '")
        .unwrap()
        .1
        .split_once('\'')
        .unwrap()
        .0;

    // The hub `old` plays the role of ntfy. The differential test shows that both return the same
    // responses to `?poll=1`.
    let old = Hub::start();
    let new = Hub::start();
    let headers = [
        "Title: db1",
        "Priority: 5",
        "Tags: warning,disk",
        "Click: https://db1.example/",
        "Icon: https://db1.example/icon.png",
        "Attach: https://db1.example/df.txt",
        "Actions: view, Open, https://db1.example/",
        "Markdown: yes",
        "X-Sequence-ID: disk",
    ];
    old.http("PUT /ops", &headers, "disk full").ok();
    old.http("PUT /ops", &[], "plain").ok();
    let poll = |hub: &Hub| hub.stream("/ops/json?poll=1", &[]).read_lines_to_end();

    jq.args(["-cs", filter]);
    let mut jq = Program::start(jq);
    jq.feed(poll(&old).join("\n") + "\n");
    let mut import = Program::hubbub(
        &new,
        [
            "import".as_ref(),
            "--data-dir".as_ref(),
            new.data_dir().as_os_str(),
        ],
    );
    import.feed(jq.finish().ok());
    import.finish().ok();

    let without_id = |line: &String| {
        let mut event: Value = serde_json::from_str(line).unwrap();
        event["id"].take();
        event
    };
    let [before, after] =
        [&old, &new].map(|hub| poll(hub).iter().map(without_id).collect::<Vec<_>>());
    assert_eq!(before.len(), 2);
    assert_eq!(after, before);
}
