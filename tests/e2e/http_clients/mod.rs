//! Unmodified third-party HTTP clients against a real server.
//!
//! `tests/system/install` installs them, and `tests/system/interop` holds the scripts that drive
//! the libraries.

mod browsers;
mod curl;
mod examples;
mod guides;
mod mobile_apps;
mod node;
mod ntfy;
mod odd_sites;
mod prometheus;
mod python;
mod sso;

use hubbub_tests::Hub;
use hubbub_tests::process::third_party::*;

/// Returns the URL of `path` on `hub`.
fn url(hub: &Hub, path: &str) -> String {
    format!("http://{}{path}", hub.addr())
}

/// Starts a hub that denies anonymous access. Returns it with a token for `ann`, whose password is
/// `correct-horse`.
fn hub_with_accounts() -> (Hub, String) {
    let hub = Hub::start();
    let mut admin = hub.operator();
    admin.call("account add root role=admin").ok();
    admin
        .call("account add ann can=read-write=> correct-horse")
        .ok();
    admin.call("deny everyone >").ok();
    let token = admin.call("token create ann").json()["token"]
        .as_str()
        .unwrap()
        .to_owned();
    (hub, token)
}
