//! Third-party programs and client libraries.
//!
//! `tests/interop/install` installs them, and the scripts in `tests/interop` use them.

use crate::Program;
use std::path::{Path, PathBuf};

pub use crate::prerequisite::{install_dir, program};

/// Returns the path of a script in `tests/interop`.
pub fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("interop")
        .join(name)
}

/// Python options for unbuffered UTF-8 output and no bytecode cache.
pub const PYTHON_ARGS: [&str; 4] = ["-u", "-B", "-X", "utf8"];

/// Starts a script that uses a Python library. Returns `None` if the test is skipped.
pub fn python(name: &str, args: &[&str]) -> Option<Program> {
    let mut python = program("python/bin/python")?;
    python.args(PYTHON_ARGS).arg(script(name)).args(args);
    Some(Program::start(python))
}

/// Starts a script that uses a Node library. Returns `None` if the test is skipped.
pub fn node(name: &str, args: &[&str]) -> Option<Program> {
    program("node/installed")?;
    // Pass the source with `--eval`, so that Node looks for the libraries in the working directory.
    // For a script file, it would look next to the file.
    let source = std::fs::read_to_string(script(name)).expect("failed to read the script");
    let mut node = program("node")?;
    node.current_dir(install_dir().join("node"))
        .args(["--input-type=module", "--eval", &source, "--"])
        .args(args);
    Some(Program::start(node))
}
