//! Configuration of a terminal: its size, its program, and the program's environment.

use super::screen::SharedView;
use super::{Terminal, pty_size};
use crate::Hub;
use crate::process::binaries;
use portable_pty::{CommandBuilder, native_pty_system};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// Environment variables that the program needs in order to start and to report failures. All
/// others are cleared, because they could affect its output.
const INHERITED: &[&str] = &[
    "PATH",
    "LD_LIBRARY_PATH",
    "RUST_BACKTRACE",
    "LLVM_PROFILE_FILE",
    "TMPDIR",
];

/// Configures and starts a [`Terminal`].
pub struct Builder {
    program: Option<PathBuf>,
    servers: Vec<String>,
    args: Vec<OsString>,
    env: BTreeMap<String, OsString>,
    rows: u16,
    columns: u16,
    home: Option<PathBuf>,
    light_background: bool,
    record_output: bool,
}

impl Default for Builder {
    fn default() -> Self {
        let mut env = BTreeMap::new();
        for name in INHERITED {
            if let Some(value) = std::env::var_os(name) {
                env.insert((*name).to_owned(), value);
            }
        }
        for (name, value) in [
            ("TERM", "xterm-256color"),
            ("LANG", "C.UTF-8"),
            ("TZ", "UTC"),
            ("NO_COLOR", "1"),
        ] {
            env.insert(name.to_owned(), value.into());
        }
        Builder {
            program: None,
            servers: Vec::new(),
            args: Vec::new(),
            env,
            rows: 24,
            columns: 100,
            home: None,
            light_background: false,
            record_output: true,
        }
    }
}

impl Builder {
    /// Adds a hub to `--server`. The client fails over between hubs in order.
    pub fn hub(self, hub: &Hub) -> Self {
        self.server(hub.addr())
    }

    /// Adds an address to `--server`. The client fails over between addresses in order.
    pub fn server(mut self, addr: impl ToString) -> Self {
        self.servers.push(addr.to_string());
        self
    }

    /// Adds command-line arguments.
    pub fn args<S: Into<OsString>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.env.insert(name.to_owned(), value.into());
        self
    }

    /// Removes a variable that is set by default.
    pub fn without_env(mut self, name: &str) -> Self {
        self.env.remove(name);
        self
    }

    /// Advertises 24-bit color support.
    pub fn true_color(self) -> Self {
        self.without_env("NO_COLOR").env("COLORTERM", "truecolor")
    }

    /// Reports dark text on a light background in response to color queries.
    pub fn light_background(mut self) -> Self {
        self.light_background = true;
        self
    }

    /// Sets the initial size. Default: 24 rows and 100 columns.
    pub fn size(mut self, rows: u16, columns: u16) -> Self {
        (self.rows, self.columns) = (rows, columns);
        self
    }

    /// Sets the home directory, so that files persist between runs. The default is a new temporary
    /// directory.
    pub fn home(mut self, path: &Path) -> Self {
        self.home = Some(path.to_owned());
        self
    }

    /// Runs this program instead of `hubbub`.
    pub fn program(mut self, program: impl Into<PathBuf>) -> Self {
        self.program = Some(program.into());
        self
    }

    /// Disables recording of the raw output, for long-running programs.
    pub fn discard_output(mut self) -> Self {
        self.record_output = false;
        self
    }

    /// Starts the program.
    pub fn start(self) -> Terminal {
        let temp_home = self
            .home
            .is_none()
            .then(|| tempfile::tempdir().expect("failed to create a temporary directory"));
        let home = match (&self.home, &temp_home) {
            (Some(path), _) => path.clone(),
            (None, temp) => temp
                .as_ref()
                .expect("a temporary home exists if none was set")
                .path()
                .to_owned(),
        };

        let program = self.program.unwrap_or_else(binaries::hubbub);
        let mut command = CommandBuilder::new(&program);
        if !self.servers.is_empty() {
            command.args(["--server", &self.servers.join(",")]);
        }
        command.args(&self.args);
        command.cwd(&home);
        command.env_clear();
        command.env("HOME", &home);
        command.env("XDG_CONFIG_HOME", home.join("config"));
        command.env("XDG_STATE_HOME", home.join("state"));
        for (name, value) in &self.env {
            command.env(name, value);
        }

        let pair = native_pty_system()
            .openpty(pty_size(self.rows, self.columns))
            .unwrap_or_else(|e| panic!("failed to open a pseudo-terminal: {e}"));
        let child = pair
            .slave
            .spawn_command(command)
            .unwrap_or_else(|e| panic!("failed to start {}: {e}", program.display()));
        // The reader gets EOF only after every handle to the PTY's slave side is closed.
        drop(pair.slave);

        let output = pair
            .master
            .try_clone_reader()
            .unwrap_or_else(|e| panic!("failed to clone the PTY reader: {e}"));
        let input = pair
            .master
            .take_writer()
            .unwrap_or_else(|e| panic!("failed to take the PTY writer: {e}"));
        let input = Arc::new(Mutex::new(input));
        let shared = Arc::new(SharedView::new(
            self.rows,
            self.columns,
            self.record_output,
            self.light_background,
        ));
        shared.spawn_threads(output, input.clone());
        let pid = child.process_id().expect("child has no process ID");
        Terminal {
            shared,
            input,
            child: Mutex::new(child),
            master: Mutex::new(pair.master),
            pid,
            home,
            _temp_home: temp_home,
        }
    }
}
