//! Locates the binaries under test in `target/<profile>`, after Cargo has brought them up to date.
//!
//! `cargo test` itself builds only the binaries of the packages whose tests it runs. Set
//! `HUBBUB_TESTS_PREBUILT` if they are known to be current, so that the tests need not wait for
//! Cargo's build lock.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Once;

/// Returns the path of `hubbubd`. Set `HUBBUB_TESTS_HUBBUBD` to test another build, such as a
/// release.
pub fn hubbubd() -> PathBuf {
    std::env::var_os("HUBBUB_TESTS_HUBBUBD").map_or_else(|| product("hubbubd"), PathBuf::from)
}

/// Returns the path of `hubbub`.
pub fn hubbub() -> PathBuf {
    product("hubbub")
}

/// Returns the path of an example program of the client library.
pub fn example(name: &str) -> PathBuf {
    build(&["--package=hubbub-client", "--example", name]);
    profile_dir().join("examples").join(name)
}

/// Returns the path of the program in `tests/system/interop/async-nats`.
pub fn tour_nats() -> PathBuf {
    build(&["--package=hubbub-tour-nats", "--features=client"]);
    profile_dir().join("tour_nats")
}

/// Builds both binaries on the first call, so that no test waits for the compiler halfway through.
fn product(name: &str) -> PathBuf {
    static BUILT: Once = Once::new();
    BUILT.call_once(|| build(&["--package=hubbub-server", "--package=hubbub-cli"]));
    profile_dir().join(name)
}

/// Returns `target/<profile>`.
pub(super) fn profile_dir() -> PathBuf {
    let test = std::env::current_exe().expect("failed to locate the test executable");
    test.ancestors()
        .nth(5)
        .expect("test executable is not in target/<profile>/build/<package>/<hash>/out")
        .to_owned()
}

fn build(args: &[&str]) {
    if std::env::var_os("HUBBUB_TESTS_PREBUILT").is_some() {
        return;
    }

    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["build", "--quiet"])
        .args(args);
    let profile_dir = profile_dir();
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
