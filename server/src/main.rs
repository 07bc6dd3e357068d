//! The `hubbubd` binary: parses the command line, then runs the server or a subcommand.

use anyhow::Context;
use cap::Cap;
use clap::ArgMatches;
use hubbub_broker::quota::memory;
use hubbub_net::files;
use hubbub_net::logging::{self, LogFormat};
use hubbub_server::app::reload::Reloader;
use hubbub_server::app::{self, systemd};
use hubbub_server::config::{self, HostInfo, LoadedConfig, RESERVED_FDS, ServerSelector};
use hubbub_server::control;
use hubbub_shared::host;
use hubbub_workspace_hack as _;
use log::LevelFilter;
use rustix::process::{Resource, getrlimit, getuid};
use std::alloc::System;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

/// Counts allocations, so that `--max-memory` can be enforced.
#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

/// The server failed to start or stopped with an error.
const EXIT_FAILURE: u8 = 1;
/// Invalid usage or configuration. Matches clap's exit code.
const EXIT_USAGE: u8 = 2;

/// The maximum number of file descriptor slots to preallocate at startup. This many take 512 KiB of
/// kernel memory.
const MAX_PREALLOCATED_FDS: u64 = 64 << 10;

fn main() -> ExitCode {
    let matches = config::command().get_matches();
    let host = host_info(raise_fd_limit());
    match run(matches, host) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            // Prefix every line, because a configuration error may have several.
            for line in format!("{error:#}").lines() {
                let _ = writeln!(io::stderr(), "hubbubd: {line}");
            }
            ExitCode::from(EXIT_USAGE)
        }
    }
}

/// Runs the subcommand, or else the server, and returns the exit code.
fn run(matches: ArgMatches, host: HostInfo) -> anyhow::Result<u8> {
    let selector = || config::load_selector(&matches, &host);
    let store = || config::load(&matches, &host).map(|loaded| loaded.config.store);
    // A bad option must not prevent a backup or a check of the database.
    let store_or_default = || store().unwrap_or(config::StoreConfig::Sqlite);
    let out = &mut SafeStdout;
    if matches.subcommand().is_some() {
        logging::print_warnings();
    }
    match matches.subcommand() {
        Some(("check", options)) if options.get_flag("database") => {
            let json = options.get_flag("json");
            control::check_database(&selector()?, &store_or_default(), json, out)
        }
        Some(("backup", options)) => {
            let file: &PathBuf = options.get_one("file").expect("the argument is required");
            control::backup(&selector()?, &store_or_default(), file, out)
        }
        Some(("migrate", options)) => migrate(&selector()?, options),
        Some(("rotate-secret", _)) => {
            let store = store()?;
            control::rotate_secret(&selector()?, &store, out)
        }
        Some(("check", options)) => check(&matches, &host, options.get_flag("json")),
        Some(("status", options)) => control::status(&selector()?, options.get_flag("json"), out),
        Some(("shutdown", options)) => {
            let timeout = options.get_one("timeout").expect("it has a default");
            control::shutdown(&selector()?, options.get_flag("all"), *timeout, out)
        }
        Some(("config", _)) => print(config::example().as_bytes()),
        Some(("man", options)) => man(options),
        Some(("completions", options)) => completions(options),
        _ => serve(matches, host),
    }
}

fn serve(matches: ArgMatches, host: HostInfo) -> anyhow::Result<u8> {
    let loaded = config::load(&matches, &host)?;
    // A fatal error is always logged. It is also printed to standard error, unless the log is
    // already visible on a terminal or in the journal.
    let log_is_visible = host.prefers_text_logs && loaded.config.log_level != LevelFilter::Off;
    let reloader = Reloader::new(
        Arc::new(move || config::load(&matches, &host)),
        loaded.settings.clone(),
    );
    let result = start(loaded, reloader);
    if let Err(error) = &result {
        log::error!("{error:#}");
    }
    logging::finish();
    Ok(match result {
        Ok(()) => 0,
        Err(error) => {
            if !log_is_visible {
                let _ = writeln!(io::stderr(), "hubbubd: {error:#}");
            }
            EXIT_FAILURE
        }
    })
}

fn start(loaded: LoadedConfig, reloader: Reloader) -> anyhow::Result<()> {
    let LoadedConfig {
        config,
        warnings,
        temporary_dir,
        ..
    } = loaded;
    memory::init(config.limits.max_memory, || ALLOCATOR.allocated());
    let sockets = systemd::take_listeners().context("cannot use the sockets passed by systemd")?;
    preallocate_fd_table(config.limits.max_clients);

    // At a terminal, a summary replaces the events of the startup, except for warnings.
    let shows_summary = io::stdout().is_terminal()
        && (config.log_level, config.log_format) == (LevelFilter::Info, LogFormat::Text);
    logging::start(config.log_level, config.log_format).context("cannot initialize logging")?;
    if shows_summary {
        log::set_max_level(LevelFilter::Warn);
    }
    if cfg!(debug_assertions) {
        log::info!("this is a debug build; for an optimized one, use `cargo run --release`");
    }
    for warning in &warnings {
        log::warn!("{warning}");
    }
    if let Some(dir) = &temporary_dir {
        files::ensure_private_dir(dir)?;
    }
    app::run(config, sockets, reloader, shows_summary)
}

fn check(matches: &ArgMatches, host: &HostInfo, json: bool) -> anyhow::Result<u8> {
    let LoadedConfig {
        settings,
        mut warnings,
        config,
        ..
    } = config::load(matches, host)?;
    if let Some(files) = config.tls.and_then(|tls| tls.files) {
        warnings.extend(files.load()?.warning);
    }

    let mut out = SafeStdout;
    if json {
        let rows = settings.iter().map(|setting| {
            let row =
                serde_json::json!({"value": setting.value, "from": setting.source.to_string()});
            (setting.name.to_owned(), row)
        });
        let rows: serde_json::Map<_, _> = rows.collect();
        writeln!(
            out,
            "{}",
            serde_json::json!({"settings": rows, "warnings": warnings})
        )?;
        return Ok(0);
    }
    for setting in &settings {
        writeln!(
            out,
            "{:<20} {}  ({})",
            setting.name, setting.value, setting.source
        )?;
    }
    for warning in &warnings {
        writeln!(out, "warning: {warning}")?;
    }
    Ok(0)
}

fn migrate(selector: &ServerSelector, options: &ArgMatches) -> anyhow::Result<u8> {
    let out = &mut SafeStdout;
    // Parsed here rather than by clap, whose errors would echo the password.
    let parse_address = |flag| {
        let address = options.get_one::<String>(flag).map(|url| url.parse());
        address
            .transpose()
            .map_err(|error| anyhow::anyhow!("--{flag}: {error}"))
    };
    let directories: Vec<PathBuf> = options
        .get_many("directory")
        .into_iter()
        .flatten()
        .cloned()
        .collect();
    if let Some(store) = parse_address("from")? {
        control::migrate_from(selector, &store, &directories, out)?;
    } else if let Some(store) = parse_address("to")? {
        control::migrate_to(selector, &store, out)?;
    }
    Ok(0)
}

/// Prints the man page of `hubbubd` or of one of its subcommands.
fn man(options: &ArgMatches) -> anyhow::Result<u8> {
    let mut command = config::command();
    command.build();
    if let Some(name) = options.get_one::<String>("command") {
        let subcommand = command.find_subcommand(name).cloned();
        command = subcommand.with_context(|| format!("unknown command {name}"))?;
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(command)
        .source(concat!("hubbub ", env!("CARGO_PKG_VERSION")))
        .render(&mut page)?;
    print(&page)
}

fn completions(options: &ArgMatches) -> anyhow::Result<u8> {
    let shell: clap_complete::Shell = *options.get_one("shell").expect("the argument is required");
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut config::command(), "hubbubd", &mut script);
    print(&script)
}

fn print(text: &[u8]) -> anyhow::Result<u8> {
    SafeStdout.write_all(text)?;
    Ok(0)
}

/// A writer to standard output that discards data once the pipe is broken, as with `| head`.
///
/// The subcommand still runs to completion and exits with its usual code.
struct SafeStdout;

impl Write for SafeStdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match io::stdout().write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(bytes.len()),
            result => result,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match io::stdout().flush() {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            result => result,
        }
    }
}

/// Raises the soft limit on open files to the hard limit. Returns the limit in effect, or `None` if
/// unlimited.
fn raise_fd_limit() -> Option<u64> {
    let _ = rlimit::increase_nofile_limit(u64::MAX);
    getrlimit(Resource::Nofile).current
}

/// Grows the kernel's file descriptor table to fit `clients` connections. Growing it on demand
/// stalls a multi-threaded process for 10 to 20 ms each time.
fn preallocate_fd_table(clients: usize) {
    let max_fds = getrlimit(Resource::Nofile)
        .current
        .unwrap_or(u64::MAX)
        .min(MAX_PREALLOCATED_FDS);
    let highest = max_fds.min(clients as u64 + RESERVED_FDS).saturating_sub(1);
    // Duplicating a descriptor to a high number makes the kernel grow the table. If this fails, the
    // table just grows on demand.
    drop(
        i32::try_from(highest)
            .map(|highest| rustix::io::fcntl_dupfd_cloexec(io::stderr(), highest)),
    );
}

fn host_info(fd_limit: Option<u64>) -> HostInfo {
    HostInfo {
        environment: std::env::vars_os().collect(),
        host_name: rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned(),
        temp_dir: std::env::temp_dir(),
        data_home: host::data_home(),
        runtime_dir: host::runtime_dir(getuid().as_raw()),
        uid: getuid().as_raw(),
        prefers_text_logs: io::stdout().is_terminal() || logging::is_journal(io::stdout()),
        fd_limit,
        cores: std::thread::available_parallelism().map_or(1, usize::from),
        memory: memory_limit(),
    }
}

/// Returns the physical memory in bytes.
#[cfg(not(target_os = "linux"))]
fn memory_limit() -> u64 {
    let mut system = sysinfo::System::new().expect("sysinfo supports this system");
    system.refresh_memory();
    system.total_memory()
}

/// Returns the physical memory in bytes, or the cgroup v2 limit if that is lower.
#[cfg(target_os = "linux")]
fn memory_limit() -> u64 {
    use std::path::Path;

    let sysinfo = rustix::system::sysinfo();
    let total = (sysinfo.totalram as u64).saturating_mul(u64::from(sysinfo.mem_unit.max(1)));
    let cgroup = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cgroup = cgroup
        .lines()
        .find_map(|line| line.strip_prefix("0::/"))
        .unwrap_or_default();
    let cgroup_dir = Path::new("/sys/fs/cgroup").join(cgroup);
    let limit = |dir: &Path| {
        std::fs::read_to_string(dir.join("memory.max"))
            .ok()?
            .trim()
            .parse()
            .ok()
    };
    let limits = cgroup_dir
        .ancestors()
        .take_while(|dir| dir.starts_with("/sys/fs/cgroup"))
        .filter_map(limit);
    limits.fold(total, u64::min)
}
