//! `hubbubd`, the server's command line: turns flags into a [`config::Config`], calls [`app::run`], and
//! returns the exit code. Decides nothing about clients or channels.

use anyhow::Context;
use clap::ArgMatches;
use hubbub_server::config::{self, Loaded, Surroundings, SPARE_DESCRIPTORS};
use hubbub_server::reload::Reload;
use hubbub_server::{app, control, files, logging, systemd};
use log::LevelFilter;
use rustix::process::{getrlimit, getuid, setrlimit, Resource, Rlimit};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// Exit code: the hub could not start, or ended with an error.
const FAILED: u8 = 1;
/// Exit code: wrong usage or configuration, as in the command line parser.
const WRONG_USE: u8 = 2;

/// The most open files to allocate space for at the start: half a megabyte of kernel memory. A guess.
const MOST_DESCRIPTORS_AT_ONCE: u64 = 64 << 10;

fn main() -> ExitCode {
    let matches = config::command().get_matches();
    let around = surroundings(raise_descriptor_limit());
    let outcome = match matches.subcommand() {
        Some(("check", options)) if options.get_flag(config::CHECK_DATABASE) => {
            check_database(&matches, &around, options.get_flag("json"))
        }
        Some(("backup", options)) => backup(&matches, &around, options),
        Some(("migrate", options)) => migrate(&matches, &around, options),
        Some(("rotate-secret", _)) => rotate_secret(&matches, &around),
        Some(("check", options)) => check(&matches, &around, options.get_flag("json")),
        Some(("status", options)) => status(&matches, &around, options.get_flag("json")),
        Some(("shutdown", options)) => shutdown(&matches, &around, options),
        Some(("config", _)) => print(config::example().as_bytes()),
        Some(("man", options)) => man(options),
        Some(("completions", options)) => completions(options),
        _ => serve(matches, around),
    };
    match outcome {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            // One prefix per line, so that a list of errors is easy to read and search.
            for line in format!("{error:#}").lines() {
                let _ = writeln!(io::stderr(), "hubbubd: {line}");
            }
            ExitCode::from(WRONG_USE)
        }
    }
}

fn serve(matches: ArgMatches, around: Surroundings) -> anyhow::Result<u8> {
    let loaded = config::load(&matches, &around)?;
    // People already see the error in the log. Elsewhere the log may go to a file, so print it here
    // too.
    let logged = around.for_people && loaded.config.log_level != LevelFilter::Off;
    let reload = Reload::new(Arc::new(move || config::load(&matches, &around)), loaded.settings.clone());
    let outcome = start(loaded, reload);
    if let Err(error) = &outcome {
        log::error!("{error:#}");
    }
    logging::finish();
    Ok(match outcome {
        Ok(()) => 0,
        Err(error) => {
            if !logged {
                let _ = writeln!(io::stderr(), "hubbubd: {error:#}");
            }
            FAILED
        }
    })
}

fn start(loaded: Loaded, reload: Reload) -> anyhow::Result<()> {
    let Loaded { config, warnings, temporary_dir, .. } = loaded;
    // async-std reads this on first use. Set before any thread starts, because the environment is not
    // thread-safe.
    std::env::set_var("ASYNC_STD_THREAD_COUNT", config.threads.to_string());
    let sockets = systemd::sockets().context("cannot use the sockets of systemd")?;
    make_room_for_descriptors(config.limits.max_clients);
    logging::start(config.log_level, config.log_format).context("cannot start the log")?;
    for warning in &warnings {
        log::warn!("{warning}");
    }
    if let Some(dir) = &temporary_dir {
        files::claim_private_dir(dir)?;
    }
    app::run(config, sockets, reload)
}

fn check(matches: &ArgMatches, around: &Surroundings, json: bool) -> anyhow::Result<u8> {
    let Loaded { settings, mut warnings, config, .. } = config::load(matches, around)?;
    if let Some(files) = config.tls.and_then(|tls| tls.files) {
        warnings.extend(files.load()?.warning);
    }
    let mut out = io::stdout().lock();
    if json {
        let rows = settings.iter().map(|setting| {
            let row = serde_json::json!({"value": setting.value, "from": setting.source.to_string()});
            (setting.name.to_owned(), row)
        });
        let rows: serde_json::Map<_, _> = rows.collect();
        writeln!(out, "{}", serde_json::json!({"settings": rows, "warnings": warnings}))?;
        return Ok(0);
    }
    for setting in &settings {
        writeln!(out, "{:<20} {}  ({})", setting.name, setting.value, setting.source)?;
    }
    for warning in &warnings {
        writeln!(out, "warning: {warning}")?;
    }
    Ok(0)
}

/// Returns the configured store, or the default if any option is wrong: that must not prevent a backup.
fn store(matches: &ArgMatches, around: &Surroundings) -> config::StoreConfig {
    config::load(matches, around).map_or(config::StoreConfig::Sqlite, |loaded| loaded.config.store)
}

fn check_database(matches: &ArgMatches, around: &Surroundings, json: bool) -> anyhow::Result<u8> {
    control::check_database(
        &config::find(matches, around)?,
        &store(matches, around),
        json,
        &mut io::stdout().lock(),
    )
}

fn backup(matches: &ArgMatches, around: &Surroundings, options: &ArgMatches) -> anyhow::Result<u8> {
    let to: &PathBuf = options.get_one("file").expect("the argument is required");
    control::backup(&config::find(matches, around)?, &store(matches, around), to, &mut io::stdout().lock())
}

fn migrate(matches: &ArgMatches, around: &Surroundings, options: &ArgMatches) -> anyhow::Result<u8> {
    let (wanted, out) = (config::find(matches, around)?, &mut io::stdout().lock());
    // Not by the command line parser, whose errors would show the password.
    let address = |way| {
        let address = options.get_one::<String>(way).map(|url| url.parse());
        address.transpose().map_err(|why| anyhow::anyhow!("--{way}: {why}"))
    };
    let directories: Vec<PathBuf> = options.get_many("directory").into_iter().flatten().cloned().collect();
    if let Some(store) = address("from")? {
        return control::migrate_from(&wanted, &store, &directories, out).map(|()| 0);
    }

    let store = address("to")?;
    let home = control::merge(&wanted, &directories, out)?;
    store.map_or(Ok(()), |store| control::migrate_to(&wanted, &home, &store, out)).map(|()| 0)
}

fn rotate_secret(matches: &ArgMatches, around: &Surroundings) -> anyhow::Result<u8> {
    let store = config::load(matches, around)?.config.store;
    control::rotate_secret(&config::find(matches, around)?, &store, &mut io::stdout().lock())
}

fn status(matches: &ArgMatches, around: &Surroundings, json: bool) -> anyhow::Result<u8> {
    control::status(&config::find(matches, around)?, json, &mut io::stdout().lock())
}

fn shutdown(matches: &ArgMatches, around: &Surroundings, options: &ArgMatches) -> anyhow::Result<u8> {
    let limit: Duration = *options.get_one("timeout").expect("the option has a default");
    control::shutdown(
        &config::find(matches, around)?,
        options.get_flag("all"),
        limit,
        &mut io::stdout().lock(),
    )
}

/// Prints a manual page: the server's, or that of one of its commands.
fn man(options: &ArgMatches) -> anyhow::Result<u8> {
    let mut command = config::command();
    command.build();
    if let Some(name) = options.get_one::<String>("command") {
        let found = command.find_subcommand(name).cloned();
        command = found.with_context(|| format!("there is no command {name}"))?;
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(command).source(concat!("hubbub ", env!("CARGO_PKG_VERSION"))).render(&mut page)?;
    print(&page)
}

fn completions(options: &ArgMatches) -> anyhow::Result<u8> {
    let shell: clap_complete::Shell = *options.get_one("shell").expect("the argument is required");
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut config::command(), "hubbubd", &mut script);
    print(&script)
}

fn print(text: &[u8]) -> anyhow::Result<u8> {
    match io::stdout().write_all(text) {
        // `| head` has seen enough.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(0),
    }
}

/// Raises the limit on open files as far as this process may, and returns it. Every client needs one.
fn raise_descriptor_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    }
}

/// Makes the kernel's table of open files large enough for all clients. Otherwise it grows as they connect,
/// which stops a multi-threaded process for 10 to 20 ms each time.
fn make_room_for_descriptors(clients: usize) {
    let most = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).min(MOST_DESCRIPTORS_AT_ONCE);
    let highest = most.min(clients as u64 + SPARE_DESCRIPTORS).saturating_sub(1);
    // If this fails, the table grows later.
    drop(i32::try_from(highest).map(|highest| rustix::io::fcntl_dupfd_cloexec(io::stderr(), highest)));
}

/// The user's runtime directory. After `su`, the variable may name another user's directory or one that does
/// not exist.
fn runtime_dir() -> Option<PathBuf> {
    let path = PathBuf::from(std::env::var_os("XDG_RUNTIME_DIR")?);
    let found = std::fs::metadata(&path).ok()?;
    (path.is_absolute() && found.is_dir() && found.uid() == getuid().as_raw()).then_some(path)
}

fn surroundings(descriptors: Option<u64>) -> Surroundings {
    Surroundings {
        environment: std::env::vars_os().collect(),
        host_name: rustix::system::uname().nodename().to_string_lossy().into_owned(),
        temp_dir: std::env::temp_dir(),
        runtime_dir: runtime_dir(),
        user: getuid().as_raw(),
        for_people: io::stdout().is_terminal() || logging::is_journal(io::stdout()),
        descriptors,
        cores: std::thread::available_parallelism().map_or(1, usize::from),
        memory: memory(),
    }
}

/// The memory that this process may use: the machine's, or less in a container or service with a limit.
fn memory() -> usize {
    let machine = rustix::system::sysinfo();
    let all = (machine.totalram as u64).saturating_mul(u64::from(machine.mem_unit.max(1)));
    let group = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let group = group.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let folders = Path::new("/sys/fs/cgroup").join(group);
    let limit = |folder: &Path| std::fs::read_to_string(folder.join("memory.max")).ok()?.trim().parse().ok();
    let limits =
        folders.ancestors().take_while(|folder| folder.starts_with("/sys/fs/cgroup")).filter_map(limit);
    usize::try_from(limits.fold(all, u64::min)).unwrap_or(usize::MAX)
}
