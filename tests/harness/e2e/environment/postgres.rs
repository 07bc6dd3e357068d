//! Temporary PostgreSQL servers on reserved ports. PostgreSQL is a [`prerequisite`].

use crate::process::Process;
use crate::{port, prerequisite, wait};
use rustix::process::Signal;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A running PostgreSQL server. It is shut down on drop.
pub struct Postgres {
    /// The shell that supervises the server.
    child: Child,
    port: u16,
    settings: Vec<String>,
    dir: tempfile::TempDir,
}

/// Returns the directory with the PostgreSQL programs, from `PATH` or Debian's versioned
/// directories.
pub fn bin_dir() -> Option<&'static Path> {
    static BIN_DIR: OnceLock<Option<PathBuf>> = OnceLock::new();
    let find = || {
        let debian_versions = fs::read_dir("/usr/lib/postgresql")
            .into_iter()
            .flatten()
            .flatten();
        let mut dirs: Vec<PathBuf> = debian_versions
            .map(|version| version.path().join("bin"))
            .collect();
        dirs.sort();
        dirs.extend(
            std::env::var_os("PATH")
                .iter()
                .flat_map(std::env::split_paths),
        );
        let has_all = |dir: &PathBuf| {
            ["initdb", "postgres", "psql", "pg_basebackup"]
                .iter()
                .all(|program| dir.join(program).exists())
        };
        dirs.into_iter().rev().find(has_all)
    };
    BIN_DIR.get_or_init(find).as_deref()
}

fn program_path(name: &str) -> PathBuf {
    prerequisite::require("PostgreSQL", bin_dir().ok_or("initdb not found")).join(name)
}

/// Returns a command for a PostgreSQL program. If the tests run as root, the program runs as
/// `nobody`, because PostgreSQL does not run as root.
fn command(program: &str) -> Command {
    let path = program_path(program);
    if !rustix::process::geteuid().is_root() {
        return Command::new(path);
    }
    let mut command = Command::new("setpriv");
    command
        .args(["--reuid=65534", "--regid=65534", "--clear-groups"])
        .arg(path)
        .current_dir("/");
    command
}

fn expect_success(output: std::io::Result<Output>) -> String {
    let output =
        output.unwrap_or_else(|error| panic!("failed to run a PostgreSQL program: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    assert!(
        output.status.success(),
        "{}\n{}",
        text(&output.stdout),
        text(&output.stderr)
    );
    text(&output.stdout)
}

impl Postgres {
    /// Starts a server with these settings.
    pub fn start(settings: &[&str]) -> Postgres {
        let dir = Postgres::create_dir();
        let data = dir.path().join("data");
        expect_success(
            command("initdb")
                .args([
                    "-U",
                    "hubbub",
                    "-A",
                    "trust",
                    "-E",
                    "UTF8",
                    "--no-locale",
                    "--no-sync",
                    "-D",
                ])
                .arg(&data)
                .output(),
        );
        Postgres::run(dir, settings)
    }

    /// Creates a temporary directory that the server's user can write to.
    fn create_dir() -> tempfile::TempDir {
        let dir = tempfile::Builder::new()
            .prefix("hubbub-postgres-")
            .tempdir()
            .expect("failed to create a temporary directory");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777))
            .expect("failed to set permissions");
        dir
    }

    fn run(dir: tempfile::TempDir, settings: &[&str]) -> Postgres {
        let port = port::reserve().port();
        let settings: Vec<String> = settings
            .iter()
            .map(|setting| (*setting).to_owned())
            .collect();
        let server = Postgres {
            child: Postgres::spawn(&dir, port, &settings),
            port,
            settings,
            dir,
        };
        server.wait_ready();
        server
    }

    fn spawn(dir: &tempfile::TempDir, port: u16, settings: &[String]) -> Child {
        // A shell supervises the server. When the shell's stdin closes, it stops the server and
        // removes its files, even if this process is killed. Writing a line to its stdin disables
        // both steps, so that it only waits for the server to exit.
        const SUPERVISOR: &str = r#"exec 3<&0; "$@" </dev/null & read -r keep <&3
            [ "$keep" ] || kill -QUIT $!; wait; [ "$keep" ] || rm -rf "$0""#;

        let log = dir.path().join("log");
        let program = command("postgres");
        let mut shell = Command::new("sh");
        shell
            .args(["-c", SUPERVISOR])
            .arg(dir.path())
            .arg(program.get_program())
            .args(program.get_args());
        shell
            .arg("-D")
            .arg(dir.path().join("data"))
            .args(["-p", &port.to_string(), "-k"])
            .arg(dir.path());

        let defaults = [
            "listen_addresses=127.0.0.1",
            "max_connections=400",
            "dynamic_shared_memory_type=mmap",
        ];
        shell
            .args(
                defaults
                    .into_iter()
                    .chain(settings.iter().map(String::as_str))
                    .flat_map(|setting| ["-c", setting]),
            )
            .current_dir("/");

        shell
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(fs::File::create(&log).expect("failed to create the log file"));
        shell.spawn().expect("failed to start PostgreSQL")
    }

    fn wait_ready(&self) {
        let ready = wait::within(3 * wait::DEFAULT_TIMEOUT, || {
            self.try_sql("postgres", "SELECT 1").ok()
        });
        assert!(ready.is_some(), "PostgreSQL did not start:\n{}", self.log());
    }

    /// Returns the server's log so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Starts a streaming replica of this server.
    pub fn replica(&self, settings: &[&str]) -> Postgres {
        let dir = Postgres::create_dir();
        let mut backup = command("pg_basebackup");
        backup.args([
            "-d",
            &self.url("postgres"),
            "-c",
            "fast",
            "-R",
            "--no-sync",
            "--no-manifest",
            "-D",
        ]);
        expect_success(backup.arg(dir.path().join("data")).output());
        let replica = Postgres::run(dir, settings);
        self.wait_for(
            "postgres",
            "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'",
        );
        replica
    }

    /// Makes commits wait for the replica.
    pub fn enable_synchronous_replication(&self) {
        self.set("synchronous_standby_names = '*'");
        self.wait_for(
            "postgres",
            "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'",
        );
    }

    /// Changes a setting at runtime.
    pub fn set(&self, setting: &str) {
        self.sql("postgres", &format!("ALTER SYSTEM SET {setting}"));
        self.sql("postgres", "SELECT pg_reload_conf()");
    }

    /// Creates an empty database and returns its URL.
    pub fn create_database(&self) -> String {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("hub{}", COUNT.fetch_add(1, Ordering::Relaxed));
        self.sql("postgres", &format!("CREATE DATABASE {name}"));
        self.url(&name)
    }

    /// Returns the URL of `database`.
    pub fn url(&self, database: &str) -> String {
        format!("postgres://hubbub@127.0.0.1:{}/{database}", self.port)
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns a `psql` command for `database`, which is a name or a URL.
    pub fn psql(&self, database: &str) -> Command {
        let mut psql = Command::new(program_path("psql"));
        let url = if database.contains('/') {
            database.to_owned()
        } else {
            self.url(database)
        };
        psql.args(["-d", &url, "-v", "ON_ERROR_STOP=1", "-XAtq"]);
        psql
    }

    /// Executes `sql` and returns its output. Panics on failure.
    pub fn sql(&self, database: &str, sql: &str) -> String {
        self.try_sql(database, sql)
            .unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    /// Executes `sql` and returns its output, or the error message.
    pub fn try_sql(&self, database: &str, sql: &str) -> Result<String, String> {
        let output = self
            .psql(database)
            .args(["-c", sql])
            .output()
            .expect("failed to run psql");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(text(&output.stderr))
        }
    }

    /// Repeats a query until it returns rows.
    pub fn wait_for(&self, database: &str, sql: &str) -> String {
        wait::until(sql, || {
            Some(self.sql(database, sql)).filter(|output| !output.is_empty())
        })
    }

    /// Returns the postmaster process.
    pub fn process(&self) -> Process {
        let file = fs::read_to_string(self.dir.path().join("data/postmaster.pid"))
            .expect("PostgreSQL is not running");
        Process(
            file.lines()
                .next()
                .and_then(|pid| pid.parse().ok())
                .expect("malformed postmaster.pid"),
        )
    }

    /// Kills the server and all its child processes, to simulate a machine failure.
    pub fn kill(&mut self) {
        let postmaster = self.process();
        // A suspended postmaster neither forks nor reaps children, so their process IDs stay valid.
        postmaster.pause();
        for process in postmaster.children().into_iter().chain([postmaster]) {
            process.signal(Signal::KILL);
        }
        self.wait_exit();
    }

    /// Performs a fast shutdown, like `pg_ctl stop`. Open transactions are rolled back.
    pub fn stop(&mut self) {
        self.process().signal(Signal::INT);
        self.wait_exit();
    }

    /// Restarts the server on the same port after [`Postgres::stop`].
    pub fn restart(&mut self) {
        self.child = Postgres::spawn(&self.dir, self.port, &self.settings);
        self.wait_ready();
    }

    /// Waits for the server to exit, preserving its files.
    fn wait_exit(&mut self) {
        if let Some(mut stdin) = self.child.stdin.take() {
            let _ = stdin.write_all(b"keep\n");
        }
        let _ = self.child.wait();
    }

    /// Promotes a replica to primary.
    pub fn promote(&self) {
        self.sql("postgres", "SELECT pg_promote()");
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // `wait` closes the shell's stdin, which stops the server.
        let _ = self.child.wait();
    }
}

/// Returns the server shared by all tests in this process. Tests that disrupt a server must start
/// their own.
pub fn shared() -> &'static Postgres {
    static SHARED: OnceLock<Postgres> = OnceLock::new();
    // Autovacuum would keep visiting the databases of hundreds of finished tests. Benchmarks, which
    // are optimized, need it.
    let autovacuum = format!("autovacuum={}", !cfg!(debug_assertions));
    SHARED.get_or_init(|| Postgres::start(&["fsync=off", &autovacuum]))
}
