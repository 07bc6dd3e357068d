//! Locates the binaries under test in `target/<profile>`, and builds them if they are missing.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

static BUILD_LOCK: Mutex<()> = Mutex::new(());

/// Returns the path of `hubbubd`. Set `HUBBUB_TESTS_HUBBUBD` to test another build, such as a
/// release.
pub fn hubbubd() -> PathBuf {
    let custom = std::env::var_os("HUBBUB_TESTS_HUBBUBD").map(PathBuf::from);
    custom.unwrap_or_else(|| find("hubbubd", &["--package", "hubbub-server"]))
}

/// Like [`hubbubd`], but also rebuilds a stale binary.
pub fn fresh_hubbubd() -> PathBuf {
    if std::env::var_os("HUBBUB_TESTS_HUBBUBD").is_none() {
        build(&["--package", "hubbub-server"], &profile_dir());
    }
    hubbubd()
}

/// Returns the path of `hubbub`.
pub fn hubbub() -> PathBuf {
    find("hubbub", &["--package", "hubbub-cli"])
}

/// Returns the path of an example program of the client library.
pub fn example(name: &str) -> PathBuf {
    find(
        &format!("examples/{name}"),
        &["--package", "hubbub-client", "--example", name],
    )
}

fn profile_dir() -> PathBuf {
    let test = std::env::current_exe().expect("failed to locate the test executable");
    // target/<profile>/deps/<test>
    test.ancestors()
        .nth(2)
        .expect("test executable is not in target/<profile>/deps")
        .to_owned()
}

fn find(name: &str, build_args: &[&str]) -> PathBuf {
    let profile_dir = profile_dir();
    let path = profile_dir.join(name);

    let _guard = BUILD_LOCK
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner());
    if !path.exists() {
        build(build_args, &profile_dir);
    }
    assert!(
        path.exists(),
        "{} is missing; cargo test --workspace builds it",
        path.display()
    );
    path
}

fn build(args: &[&str], profile_dir: &Path) {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["build", "--quiet"])
        .args(args);
    if let Some(profile) = profile_dir.file_name()
        && profile != "debug"
    {
        cargo.arg("--profile").arg(profile);
    }
    if let Some(target) = profile_dir.parent() {
        cargo.arg("--target-dir").arg(target);
    }
    let status = cargo
        .status()
        .unwrap_or_else(|e| panic!("cannot run {cargo:?}: {e}"));
    assert!(status.success(), "{cargo:?} failed");
}
