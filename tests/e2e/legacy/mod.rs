//! Byte-level tests of the legacy protocols against the real `hubbubd`.

mod access;
mod blob;
mod fleet;
mod listeners;
mod persistent;
mod points;
mod python;

use hubbub_tests::Hub;
use hubbub_tests::exit::{
    EXIT_NO_CONNECTION, EXIT_REJECTED, EXIT_SIGINT, EXIT_SIGTERM, EXIT_USAGE,
};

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
