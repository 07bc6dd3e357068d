//! Opens pages of the web client in one Chromium, which `browser.py` drives.

use anyhow::Result;
use hubbub_tests::Program;
use hubbub_tests::process::third_party::{PYTHON_ARGS, program};
use std::cell::RefCell;
use std::io::Write;
use std::process::ChildStdin;

thread_local! {
    static BROWSER: RefCell<Option<(ChildStdin, Program)>> = const { RefCell::new(None) };
}

/// Opens a page in a new profile that is logged in with `token`. Returns the bytes that it has
/// received over its WebSocket by the time that it has no more requests.
pub(crate) fn load(url: &str, token: &str) -> Result<usize> {
    // A browser that fails is not put back, so the next page starts another.
    let (mut input, mut script) = BROWSER.take().unwrap_or_else(start);
    writeln!(input, "{url} {token}")?;
    let Some(bytes) = script.line() else {
        anyhow::bail!("the browser failed: {}", script.finish().stderr);
    };
    BROWSER.set(Some((input, script)));
    Ok(bytes.parse()?)
}

fn start() -> (ChildStdin, Program) {
    let mut python = program("python/bin/python");
    python
        .args(PYTHON_ARGS)
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/growth/browser.py"))
        .arg(program("chromium-headless-shell").get_program());
    let mut script = Program::start(python);
    (script.stdin(), script)
}
