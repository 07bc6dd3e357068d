//! Peer authentication with the cluster secret, and secret rotation.

use crate::cluster::sys_events;
use hubbub_tests::cluster::wait_converged;
use hubbub_tests::{Cluster, Encoding, hub, wait};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const OLD: &str = "the old secret of this cluster";
const NEW: &str = "the new secret of this cluster";

fn write_secrets(path: &Path, secrets: &[&str]) {
    std::fs::write(path, secrets.join("\n")).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
}

fn with_secret(builder: hub::Builder, file: &Path) -> hub::Builder {
    builder.args([
        "--store",
        "memory",
        "--cluster-secret-file",
        file.to_str().unwrap(),
    ])
}

#[test]
fn only_servers_with_correct_secret_join() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, secret: &str| {
        let path = dir.path().join(name);
        write_secrets(&path, &[secret]);
        path
    };
    let right = file("right", OLD);
    let wrong = file("wrong", NEW);
    let alpha = with_secret(hub::builder().name("alpha"), &right).start();
    let join = ["--join".to_owned(), alpha.peer_addr().to_string()];
    let builder = |name: &str| hub::builder().name(name).args(join.clone());
    let beta = with_secret(builder("beta"), &right).start();
    wait_converged(&[&alpha, &beta], wait::DEFAULT_TIMEOUT);

    let wrong_secret = with_secret(builder("wrong-key"), &wrong).start();
    let no_secret = builder("no-key").args(["--store", "memory"]).start();
    // Both the rejected servers and the server that rejected them log a warning.
    for hub in [&wrong_secret, &no_secret, &alpha] {
        let is_warning =
            |line: &str| line.contains("\"level\":\"warn\"") && line.contains("secret");
        let log = wait::until("a warning about the secret", || {
            Some(hub.log()).filter(|log| log.lines().any(is_warning))
        });
        assert!(
            !log.contains(OLD) && !log.contains(NEW),
            "secrets must never be logged"
        );
    }

    wait_converged(&[&alpha, &beta], wait::DEFAULT_TIMEOUT);
    wait_converged(&[&wrong_secret], wait::DEFAULT_TIMEOUT);
    wait_converged(&[&no_secret], wait::DEFAULT_TIMEOUT);
}

#[test]
fn non_loopback_peering_requires_secret() {
    for (store, suggestion) in [
        ("memory", "--cluster-secret-file"),
        ("hubbub.db", "--store postgres://"),
    ] {
        let builder = || hub::builder().args(["--store", store]);
        let error = builder()
            .peer_listen("0.0.0.0:0")
            .try_start()
            .err()
            .expect("startup should fail");
        assert!(
            error.contains(suggestion) && error.contains("peer-listen"),
            "{error}"
        );
        let error = builder()
            .args(["--join", "192.0.2.1:7412"])
            .try_start()
            .err()
            .expect("startup should fail");
        assert!(
            error.contains(suggestion) && error.contains("192.0.2.1"),
            "{error}"
        );
    }
}

#[test]
fn rolling_secret_rotation_keeps_cluster_connected() {
    let dir = tempfile::tempdir().unwrap();
    let path = |index: usize| dir.path().join(format!("secrets-{index}"));
    let paths: [PathBuf; 3] = [path(0), path(1), path(2)];
    for path in &paths {
        write_secrets(path, &[OLD]);
    }
    let files = paths.clone();
    let mut cluster = Cluster::with(3, move |index, builder| with_secret(builder, &files[index]));
    cluster.wait_joined();

    // Add the new secret, then make it the primary one, then remove the old one.
    for secrets in [&[OLD, NEW] as &[&str], &[NEW, OLD], &[NEW]] {
        for (index, path) in paths.iter().enumerate() {
            let mut watcher = cluster.client((index + 1) % 3, Encoding::Json);
            watcher.call("subscribe $sys.server.*").ok();
            write_secrets(path, secrets);
            cluster.terminate(index);
            cluster.restart(index);
            cluster.wait_joined();
            let name = hubbub_tests::cluster::NAMES[index];
            let expected = [
                format!("$sys.server.left {name}"),
                format!("$sys.server.joined {name}"),
            ];
            assert_eq!(
                sys_events(&mut watcher),
                expected,
                "only the restarted server should leave and rejoin"
            );
        }
    }
}
