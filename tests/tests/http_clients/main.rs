//! Programs and libraries of others, unchanged, against the real hub. `tests/clients/install` installs them, and `tests/clients`
//! has the small scripts that use the libraries.

#![allow(clippy::unwrap_used)] // a test that unwraps what is not there fails, as it should

mod browsers;
mod curl;
mod node;
mod ntfy;
mod phones;
mod prometheus;
mod python;

use hubbub_tests::others::*;
use hubbub_tests::Hub;

/// The address of a path on a hub.
fn url(hub: &Hub, path: &str) -> String {
    format!("http://{}{path}", hub.addr())
}

/// A hub that strangers cannot use. Ann's password is `correct-horse`, and the token is hers.
fn hub_with_accounts() -> (Hub, String) {
    let hub = Hub::start();
    let mut admin = hub.operator();
    admin.call("account add root role=admin").ok();
    admin.call("account add ann can=read-write=> correct-horse").ok();
    admin.call("deny everyone >").ok();
    let token = admin.call("token create ann").json()["token"].as_str().unwrap().to_owned();
    (hub, token)
}
