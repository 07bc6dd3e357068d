//! The protocols of the older systems, in raw bytes, against the real `hubbubd`.

#![allow(clippy::unwrap_used)] // a test that unwraps what is not there fails, as it should

mod access;
mod blob;
mod fleet;
mod fleet_client;
mod fleet_demo;
mod opening;
mod persistent;
mod points;
mod python;

use hubbub_tests::Hub;

/// A hub that listens for an older system on a free port.
fn with_legacy(protocol: &str) -> Hub {
    with_legacy_options(protocol, &[])
}

/// The same with more options.
fn with_legacy_options(protocol: &str, options: &[&str]) -> Hub {
    let listener = format!("{protocol}=127.0.0.1:0");
    hubbub_tests::hub::builder().args(["--legacy", &listener]).args(options.iter().copied()).start()
}
