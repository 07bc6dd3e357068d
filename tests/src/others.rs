//! Programs and libraries of others. `tests/clients/install` installs them, and `tests/clients` has the scripts that use them.

use crate::Program;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A program of the system, or one in the folder that `tests/clients/install` fills. `None`, and a word, if it is not there.
pub fn program(name: &str) -> Option<Command> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain([installed()]);
    let Some(found) = folders.map(|folder| folder.join(name)).find(|path| path.is_file()) else {
        println!("SKIPPED: {name} is not here; tests/clients/install installs it");
        return None;
    };
    let mut command = Command::new(found);
    // A proxy of this machine does not know its loopback addresses.
    command.env("NO_PROXY", "*");
    Some(command)
}

/// `target/clients`.
pub fn installed() -> PathBuf {
    // target/<profile>/deps/<test>
    std::env::current_exe().expect("it is there").ancestors().nth(3).expect("it is there").join("clients")
}

/// The path of a script.
pub fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name)
}

/// Each line comes at once, and nothing is left beside the script.
pub const PYTHON: [&str; 4] = ["-u", "-B", "-X", "utf8"];

/// Starts a script that uses a Python library.
pub fn python(name: &str, args: &[&str]) -> Option<Program> {
    let mut python = program("python/bin/python")?;
    python.args(PYTHON).arg(script(name)).args(args);
    Some(Program::start(python))
}

/// Starts a script that uses a Node library.
pub fn node(name: &str, args: &[&str]) -> Option<Program> {
    program("node/installed")?;
    // Libraries are found from the current folder only if the script has no path of its own.
    let text = std::fs::read_to_string(script(name)).expect("it is there");
    let mut node = program("node")?;
    node.current_dir(installed().join("node"))
        .args(["--input-type=module", "--eval", &text, "--"])
        .args(args);
    Some(Program::start(node))
}
