//! The operator's tools: `hubbubd check --database` and `hubbubd backup`, beside a running hub and without one.

use hubbub_tests::{binaries, hub, Encoding, Finished, Hub, Program};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

fn start(folder: &TempDir) -> Hub {
    hub::builder().name("alpha").data_dir(folder.path()).start()
}

/// Runs `hubbubd COMMAND --data-dir FOLDER …`.
fn hubbubd(folder: &Path, args: &[&OsStr]) -> Finished {
    let mut command = Command::new(binaries::hubbubd());
    command.args(args).arg("--data-dir").arg(folder);
    Program::start(command).finish()
}

#[test]
fn a_copy_of_a_running_hub_is_another_hub_with_the_same_messages() {
    let folder = tempfile::tempdir().unwrap();
    let hub = start(&folder);
    let mut bob = hub.named(Encoding::Json, "bob");
    bob.ask("create ops deploys").ok();
    // A schedule is on disk when it is acknowledged, and what was published before is saved soon.
    bob.ask("schedule ops 1h later").ok();
    let copy = folder.path().join("copy.db");
    let made = hubbubd(folder.path(), &["backup".as_ref(), copy.as_os_str()]);
    assert!(made.ok().starts_with("copied the database of "), "{made:?}");
    assert_eq!(fs::metadata(&copy).unwrap().permissions().mode() & 0o777, 0o600);
    let again = hubbubd(folder.path(), &["backup".as_ref(), copy.as_os_str()]);
    assert!(again.failed(2).contains("File exists"), "{again:?}");

    let other = tempfile::tempdir().unwrap();
    fs::copy(&copy, other.path().join("hubbub.db")).unwrap();
    let other = start(&other);
    let schedules = other.client(Encoding::Text).ask("schedules").rows().to_vec();
    assert!(schedules.len() == 1 && schedules[0].ends_with("bob: later"), "{schedules:?}");
}

#[test]
fn a_check_tells_what_is_there_and_finds_damage() {
    let folder = tempfile::tempdir().unwrap();
    let check = ["check", "--database"].map(AsRef::as_ref);
    let nothing = hubbubd(folder.path(), &check);
    assert!(nothing.failed(2).contains("is this the data folder?"), "{nothing:?}");

    let mut hub = start(&folder);
    let mut bob = hub.named(Encoding::Json, "bob");
    for n in 0..50 {
        bob.ask(&format!("publish ops {n} {}", "x".repeat(1000))).ok();
    }
    assert!(hubbubd(folder.path(), &check).ok().contains("damage    none"));
    hub.terminate();
    assert!(hub.wait_end().success());
    let report = hubbubd(folder.path(), &[&check[..], &["--json".as_ref()]].concat()).json();
    // The hub's own events are there as well.
    assert!(report[0]["messages"].as_u64() >= Some(50), "{report:?}");
    assert_eq!(report[0]["damage"], serde_json::json!([]));

    let path = folder.path().join("hubbub.db");
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.len() / 2;
    bytes[at..at + 4096].fill(0x55);
    fs::write(&path, bytes).unwrap();
    let damaged = hubbubd(folder.path(), &check);
    assert_eq!(damaged.code, Some(1), "{damaged:?}");
    assert!(damaged.stdout.contains("damaged   "), "{damaged:?}");
    let refusal = hub::builder().data_dir(folder.path()).try_start().err().unwrap();
    assert!(refusal.contains("the database is damaged"), "{refusal}");
}
