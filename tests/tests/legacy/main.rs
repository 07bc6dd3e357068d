//! Byte-level tests of the legacy protocols against the real `hubbubd`.

#![allow(clippy::unwrap_used)] // a panic is the intended way for a test to fail

mod access;
mod blob;
mod fleet;
mod listeners;
mod persistent;
mod points;
mod python;

use hubbub_tests::Hub;

// The exit codes of `hubbub`.
const EXIT_REJECTED: i32 = 1;
const EXIT_USAGE: i32 = 2;
const EXIT_NO_CONNECTION: i32 = 3;
const EXIT_SIGINT: i32 = 130;
const EXIT_SIGTERM: i32 = 143;

/// Starts a hub with a listener for the legacy `protocol` on a free port.
fn with_legacy(protocol: &str) -> Hub {
    with_legacy_options(protocol, &[])
}

/// Starts a hub with a listener for the legacy `protocol` and additional `options`.
fn with_legacy_options(protocol: &str, options: &[&str]) -> Hub {
    let listener = format!("{protocol}=127.0.0.1:0");
    hubbub_tests::hub::builder()
        .args(["--legacy", &listener])
        .args(options.iter().copied())
        .start()
}
