//! Smoke tests for the `hubbubd` executable.

use std::process::Command;

/// Runs `hubbubd` with one argument, asserts that it succeeds, and returns its stdout.
fn hubbubd(argument: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_hubbubd"))
        .arg(argument)
        .output()
        .expect("hubbubd runs");
    assert_eq!(output.status.code(), Some(0), "{argument}: {output:?}");
    assert!(output.stderr.is_empty(), "{argument}: {output:?}");
    String::from_utf8(output.stdout).expect("help is UTF-8")
}

#[test]
fn version_flag_prints_version() {
    assert_eq!(
        hubbubd("--version"),
        format!("hubbubd {}\n", env!("CARGO_PKG_VERSION"))
    );
}

#[test]
fn help_lists_options_and_exit_codes() {
    let help = hubbubd("--help");
    for expected in [
        "--listen",
        "--data-dir",
        "--config",
        "HUBBUB_LISTEN",
        "Exit codes",
    ] {
        assert!(help.contains(expected), "no {expected} in:\n{help}");
    }
}
