//! A client that came over TLS stays with it when it moves to another server, and trusts what the first one vouched for.

use crate::fingerprint;
use futures::executor::{block_on, block_on_stream};
use hubbub_client::{Event, Options};
use hubbub_tests::cluster::wait_one_hub;
use hubbub_tests::{hub, wait, Hub};
use std::path::Path;

fn start(run_dir: &Path, name: &str, args: &[&str]) -> Hub {
    hub::builder().run_dir(run_dir).name(name).args(args.iter().copied()).start()
}

/// Which server a client is on after its first one has died.
fn moved_to(first: Hub) -> String {
    let options =
        Options::new(format!("tls://{}", first.addr())).fingerprint(fingerprint(&first).parse().unwrap());
    let client = block_on(options.connect()).unwrap();
    let events = client.events();
    first.kill();
    let mut events = block_on_stream(events);
    let found = events.find_map(|event| match event {
        Event::Reconnected { server, addr, .. } => Some((server, addr)),
        _ => None,
    });
    let (server, addr) = found.unwrap();
    assert!(addr.starts_with("tls://"), "{addr}");
    server
}

#[test]
fn a_client_moves_to_a_server_with_another_certificate() {
    let run_dir = tempfile::tempdir().unwrap();
    let alpha = start(run_dir.path(), "alpha", &["--tls", "self-signed"]);
    let beta = start(run_dir.path(), "beta", &["--tls", "self-signed"]);
    wait_one_hub(&[&alpha, &beta], wait::PATIENCE);
    assert_eq!(moved_to(alpha), "beta");
}

#[test]
fn a_client_never_moves_to_a_server_without_tls() {
    let run_dir = tempfile::tempdir().unwrap();
    let alpha = start(run_dir.path(), "alpha", &["--tls", "self-signed"]);
    let beta = start(run_dir.path(), "beta", &[]);
    let gamma = start(run_dir.path(), "gamma", &["--tls", "self-signed"]);
    wait_one_hub(&[&alpha, &beta, &gamma], wait::PATIENCE);
    assert_eq!(moved_to(alpha), "gamma");
}
