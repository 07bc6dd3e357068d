//! The differential test against the ntfy server. `tests/clients/compare_ntfy.py` has the requests.

use super::{program, python};
use hubbub_tests::{hub, port, wait, Program};
use std::net::TcpStream;

#[test]
fn the_hub_differs_from_ntfy_only_as_documented() {
    let Some(mut ntfy) = program("ntfy/bin/ntfy") else { return };
    let (addr, files) = (port::reserve(), tempfile::tempdir().unwrap());
    ntfy.env("TZ", "UTC")
        .args(["serve", "--config", "/dev/null", "--log-level", "error"])
        .args(["--listen-http", &addr.to_string(), "--base-url", &format!("http://{addr}")])
        .args(["--visitor-request-limit-exempt-hosts", "127.0.0.0/8"])
        .arg("--attachment-cache-dir")
        .arg(files.path());
    let _ntfy = Program::start(ntfy);
    let hub = hub::builder().env("TZ", "UTC").start();
    wait::until("ntfy", || TcpStream::connect(addr).ok());

    let docs = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/http.md");
    let Some(mut script) = python("compare_ntfy.py", &[&hub.addr().to_string(), &addr.to_string(), docs])
    else {
        return;
    };
    // It prints a line for each case, so that the deadline applies to one case and not to all of them.
    let lines: Vec<String> = std::iter::from_fn(|| script.line()).collect();
    script.finish().ok();
    let failures: Vec<&str> = lines.iter().map(String::as_str).filter(|line| *line != "ok").collect();
    assert!(failures.is_empty() && lines.len() > 300, "{} cases\n{}", lines.len(), failures.join("\n"));
}
