//! Third-party programs and client libraries.
//!
//! `tests/system/install` installs them, and the scripts in `tests/system/interop` use them.

use crate::Program;
use std::path::{Path, PathBuf};

pub use crate::prerequisite::program;

/// Returns `target/clients`, the directory that `tests/system/install` installs into.
pub fn install_dir() -> PathBuf {
    super::binaries::profile_dir().with_file_name("clients")
}

/// Looks for a program in `PATH`, in [`install_dir`] and in the `sbin` directories.
pub fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain([install_dir(), "/usr/sbin".into(), "/sbin".into()])
        .map(|directory| directory.join(name))
        .find(|path| path.is_file())
}

/// Returns the path of a script in `tests/system/interop`.
pub fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("system/interop")
        .join(name)
}

/// Returns the path of a script in `tests/web`.
pub fn web_script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("web").join(name)
}

/// Python options for unbuffered UTF-8 output and no bytecode cache.
pub const PYTHON_ARGS: [&str; 4] = ["-u", "-B", "-X", "utf8"];

/// Starts a script that uses a Python library.
pub fn python(name: &str, args: &[&str]) -> Program {
    let mut python = program("python/bin/python");
    python.args(PYTHON_ARGS).arg(script(name)).args(args);
    Program::start(python)
}

/// Starts a script that uses a Node library.
pub fn node(name: &str, args: &[&str]) -> Program {
    // Pass the source with `--eval`, so that Node looks for the libraries in the working directory.
    // For a script file, it would look next to the file.
    let source = std::fs::read_to_string(script(name)).expect("failed to read the script");
    let mut node = program("node");
    node.current_dir(install_dir().join("node"))
        .args(["--input-type=module", "--eval", &source, "--"])
        .args(args);
    Program::start(node)
}
