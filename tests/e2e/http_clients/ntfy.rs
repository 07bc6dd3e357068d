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

#[test]
#[ignore = "system test"]
fn button_that_ntfy_receives_lets_a_script_go_on() {
    let addr = port::reserve();
    let base_url = format!("--base-url=http://{addr}");
    let hub = hub::builder().listen(addr).args([base_url]).start();
    let mut operator = hub.operator();
    operator.call("account add ann role=admin").ok();
    operator.call("account add ci can=write=deploys").ok();
    let [ann_token, ci_token] = ["ann", "ci"].map(|name| {
        let reply = operator.call(&format!("token create {name}"));
        reply.json()["token"].as_str().unwrap().to_owned()
    });
    operator.call(&format!("login {ann_token}")).ok();
    let added = operator.call("contact add ntfy");
    let mut app = program("ntfy/bin/ntfy");
    app.args(["subscribe", "--config", "/dev/null", "--since", "all"]);
    app.arg(added.json()["topic_url"].as_str().unwrap());
    let mut app = Program::start(app);

    let script = Program::hubbub(
        &hub,
        ["--token", &ci_token, "ask", "deploys", "Deploy 4.2?"],
    );
    let question = std::iter::from_fn(|| app.line()).find(|line| line.contains("Deploy 4.2?"));
    let question: Value = question.unwrap().parse().unwrap();
    let button = &question["actions"][0];
    assert_eq!(
        [&button["label"], &question["actions"][1]["label"]],
        ["yes", "no"]
    );
    let mut tap = program("curl");
    tap.args(["--fail", "--silent", "--request"]);
    tap.args(["method", "url"].map(|field| button[field].as_str().unwrap()));
    Program::start(tap).finish().ok();
    assert_eq!(script.finish().ok(), "yes\n");
}
