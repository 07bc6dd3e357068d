//! Tests that a TLS client fails over only to TLS servers, and trusts the certificate fingerprints
//! that the first server advertises for its peers.

use crate::tls::fingerprint;
use futures::executor::{block_on, block_on_stream};
use hubbub_client::{Event, Options};
use hubbub_tests::cluster::wait_converged;
use hubbub_tests::{Hub, hub, wait};
use std::path::Path;

fn start(run_dir: &Path, name: &str, args: &[&str]) -> Hub {
    hub::builder()
        .run_dir(run_dir)
        .name(name)
        .args(args.iter().copied())
        .start()
}

/// Connects to `first`, kills it, and returns the name of the server that the client reconnects to.
fn failover_target(first: Hub) -> String {
    let options = Options::new(format!("tls://{}", first.addr()))
        .fingerprint(fingerprint(&first).parse().unwrap());
    let client = block_on(options.connect()).unwrap();
    let events = client.events();
    first.kill();
    let mut events = block_on_stream(events);
    let reconnected = events.find_map(|event| match event {
        Event::Reconnected { server, addr, .. } => Some((server, addr)),
        _ => None,
    });
    let (server, addr) = reconnected.unwrap();
    assert!(addr.starts_with("tls://"), "{addr}");
    server
}

#[test]
fn client_fails_over_to_server_with_different_certificate() {
    let run_dir = tempfile::tempdir().unwrap();
    let alpha = start(run_dir.path(), "alpha", &["--tls", "self-signed"]);
    let beta = start(run_dir.path(), "beta", &["--tls", "self-signed"]);
    wait_converged(&[&alpha, &beta], wait::DEFAULT_TIMEOUT);
    assert_eq!(failover_target(alpha), "beta");
}

#[test]
fn client_never_fails_over_to_plaintext_server() {
    let run_dir = tempfile::tempdir().unwrap();
    let alpha = start(run_dir.path(), "alpha", &["--tls", "self-signed"]);
    let beta = start(run_dir.path(), "beta", &[]);
    let gamma = start(run_dir.path(), "gamma", &["--tls", "self-signed"]);
    wait_converged(&[&alpha, &beta, &gamma], wait::DEFAULT_TIMEOUT);
    assert_eq!(failover_target(alpha), "gamma");
}
