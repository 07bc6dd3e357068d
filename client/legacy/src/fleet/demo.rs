//! `hubbub legacy fleet demo`: runs a disk write test and prints its report.
//!
//! The demo starts a temporary hub as the test's coordinator, and three test clients with different
//! settings.

use super::abort::{Abort, interruptible, register_stop_signals};
use super::plan::Plan;
use super::reports;
use super::work_dir::{self, WorkDir};
use crate::hubbubd::{add_local_args, find_program, last_log_lines, wait_until_ready};
use async_io::Timer;
use async_process::{Child, Command, Stdio};
use async_signal::Signals;
use async_std::future::timeout;
use clap::Args;
use futures::future::join_all;
use futures::{AsyncReadExt, FutureExt, StreamExt, select_biased};
use hubbub_client::{Delivery, Options, Subscription};
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Failure, describe_status};
use hubbub_console::output::{Output, print_error, print_notice};
use hubbub_console::progress::{
    REFRESH_INTERVAL, draw_target, elapsed_fraction, fraction_bar, set_fraction,
};
use hubbub_console::units::parse_timeout;
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::legacy::fleet::{ALL_CHANNELS, FleetEvent, FleetReport};
use hubbub_shared::run_file::ReadyInfo;
use indicatif::{MultiProgress, ProgressBar};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The time allowed for the hub to start, and for the clients to finish after their run time.
/// Generous, for heavily loaded machines.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The time allowed for a child process to exit gracefully.
const GRACE_PERIOD: Duration = Duration::from_secs(8);
/// The settings of each client, as (fraction of `--runtime`, chunk size in MB, file size in MB).
const CLIENTS: [(f64, u32, u32); 3] = [(0.8, 10, 10), (0.9, 10, 20), (1.0, 20, 20)];

/// Run a coordinator and three clients, and print their report
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy fleet demo
  hubbub legacy fleet demo --runtime 5 --json

The coordinator is a separate hub on free ports. The clients write as fast as the disk allows and need a \
few hundred MB. All files are removed on exit. Exits with 1 if a client was aborted.")]
pub(super) struct DemoArgs {
    /// How long the longest-running client writes, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "15", value_parser = parse_timeout)]
    runtime: Duration,
    /// Path to the server executable [default: hubbubd next to this program, or in PATH]
    #[arg(long, value_name = "PATH")]
    hubbubd: Option<PathBuf>,
    /// The directory for temporary files [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Runs `hubbub legacy fleet demo`.
pub(super) async fn run(globals: &Globals, args: DemoArgs) -> Result<(), Abort> {
    // Validate the longest-running client's plan before starting any process.
    let (_, chunk_mb, file_mb) = CLIENTS[CLIENTS.len() - 1];
    Plan::new(args.runtime, chunk_mb.into(), file_mb.into()).map_err(Failure::usage)?;

    let mut signals = register_stop_signals()?;
    let parent = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    // The path must be absolute because the hub runs with a different working directory.
    let created = std::path::absolute(&parent)
        .and_then(|absolute| WorkDir::create(&absolute, "hubbub-fleet-demo"));
    let dir = created.map_err(|error| work_dir::write_error(&parent, error))?;

    let mut children = Vec::new();
    let result = run_demo(&args, dir.path(), &mut children, &mut signals).await;
    // Stop the children in reverse order, so that the hub outlives its clients.
    for child in children.iter_mut().rev() {
        terminate(child).await;
    }
    drop(dir);

    let report = result?;
    let mut out = Output::lock();
    if globals.json {
        out.text(&(report.to_json() + "\n"))?;
    } else {
        out.text(&reports::format_report(&report))?;
    }
    out.flush()?;
    if report.aborted > 0 {
        return Err(Failure::rejected("a client was aborted").into());
    }
    if report.clients.len() < CLIENTS.len() {
        return Err(Failure::rejected("not all clients ran").into());
    }
    Ok(())
}

/// Starts the hub and the clients, displays their progress, and returns the report.
async fn run_demo(
    args: &DemoArgs,
    dir: &Path,
    children: &mut Vec<Child>,
    signals: &mut Signals,
) -> Result<FleetReport, Abort> {
    let hub = start_hub(args, dir, children, signals).await?;
    let fleet_addr = hub
        .legacy
        .get("fleet")
        .ok_or_else(|| Failure::usage("this hubbubd does not support the fleet protocol"))?
        .to_string();

    let options = Options::new(hub.client_addr.to_string()).agent("hubbub legacy fleet demo");
    let client = options
        .reconnect(false)
        .follow_redirects(false)
        .connect()
        .await?;
    let events = client.subscribe([ALL_CHANNELS]).await?;
    let hub_addr = hub.client_addr;
    print_notice(&format!(
        "coordinator listening on {fleet_addr}; follow its events with: hubbub -s {hub_addr} sub \
         '{ALL_CHANNELS}'"
    ));

    let mut monitor = RunMonitor {
        events,
        bars: MultiProgress::with_draw_target(draw_target()),
        rows: Vec::new(),
        report: None,
    };
    let mut client_stderrs = Vec::new();
    for (fraction, chunk_mb, file_mb) in CLIENTS {
        let runtime = args.runtime.mul_f64(fraction);
        let mut command = isolated_command("hubbub", std::env::current_exe())?;
        command
            .args(["legacy", "fleet", "client", "--quiet", "--at", &fleet_addr])
            .arg("--dir")
            .arg(dir);
        command.args(["--runtime", &format!("{}ms", runtime.as_millis())]);
        command.args(["--chunk-size", &chunk_mb.to_string()]);
        command.args(["--file-size", &file_mb.to_string()]);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut child = command
            .spawn()
            .map_err(|error| Failure::usage(format!("cannot start a client: {error}")))?;
        client_stderrs.extend(child.stderr.take());
        children.push(child);
    }

    let deadline = clock::now() + args.runtime + TIMEOUT;
    let mut last_draw = None;
    let report = loop {
        // The first child is the hub, and the rest are the clients.
        let all_exited = children
            .iter_mut()
            .skip(1)
            .all(|child| matches!(child.try_status(), Ok(Some(_))));
        // If a client started late or was rejected, no report will cover all clients. In that case,
        // accept a partial report once they have all exited.
        if let Some(report) = monitor
            .report
            .take_if(|report| all_exited || report.clients.len() == CLIENTS.len())
        {
            break Ok(report);
        }
        if clock::now() >= deadline {
            break Err(Failure::timeout("timed out waiting for the run to finish").into());
        }
        if all_exited && monitor.rows.is_empty() {
            break Err(Failure::usage("no client ran").into());
        }
        if last_draw.is_none_or(|last_draw: Instant| clock::since(last_draw) >= REFRESH_INTERVAL) {
            last_draw = Some(clock::now());
            for row in &monitor.rows {
                row.draw(args.runtime);
            }
        }
        select_biased! {
            signal = FutureExt::fuse(signals.next()) => {
                if let Some(Ok(signal)) = signal {
                    break Err(Abort::Signal(signal));
                }
            }
            result = monitor.process_next_event().fuse() => {
                if let Err(failure) = result {
                    break Err(failure.into());
                }
            }
            _ = FutureExt::fuse(Timer::after(REFRESH_INTERVAL)) => {}
        }
    };
    // Dropping the rows erases their bars.
    monitor.rows.clear();

    // Forward the clients' error messages.
    if !matches!(report, Err(Abort::Signal(_))) {
        let outputs = join_all(client_stderrs.into_iter().map(|mut stderr| async move {
            let mut text = String::new();
            let _ = timeout(GRACE_PERIOD, stderr.read_to_string(&mut text)).await;
            text
        }));
        for line in outputs.await.iter().flat_map(|text| text.lines()) {
            print_error(line.strip_prefix("hubbub: ").unwrap_or(line));
        }
    }
    let _ = client.close().await;
    report
}

/// Builds a command that does not inherit `HUBBUB_*` variables. It runs in its own process group,
/// so that Ctrl-C reaches only this process.
fn isolated_command(name: &str, path: std::io::Result<PathBuf>) -> Result<Command, Failure> {
    let path = path.map_err(|error| Failure::usage(format!("cannot find {name}: {error}")))?;
    let mut command = std::process::Command::new(path);
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    for (variable, _) in std::env::vars_os() {
        if variable.to_string_lossy().starts_with("HUBBUB_") {
            command.env_remove(variable);
        }
    }
    let mut command = Command::from(command);
    command.kill_on_drop(true);
    Ok(command)
}

/// Starts a hub with a fleet listener on free ports and waits until it is ready.
async fn start_hub(
    args: &DemoArgs,
    dir: &Path,
    children: &mut Vec<Child>,
    signals: &mut Signals,
) -> Result<ReadyInfo, Abort> {
    let program = find_program(args.hubbubd.as_deref())?;
    let ready_file = dir.join("ready.json");
    let log = dir.join("log");
    let mut command = isolated_command("hubbubd", Ok(program.clone()))?;
    let output = || File::options().create(true).append(true).open(&log);
    let spawn_error = |error: std::io::Error| {
        Failure::usage(format!("cannot start {}: {error}", program.display()))
    };
    add_local_args(&mut command, &dir.join("data"), &ready_file);
    command.args(["--name", "demo", "--legacy", "fleet=127.0.0.1:0"]);
    command.arg("--run-dir").arg(dir.join("run"));
    // The hub stops when its stdin pipe closes, which happens even if this process is killed.
    command
        .arg("--until-stdin-ends")
        .current_dir(dir)
        .stdin(Stdio::piped());
    command
        .stdout(output().map_err(spawn_error)?)
        .stderr(output().map_err(spawn_error)?);
    let mut child = command.spawn().map_err(spawn_error)?;
    let startup = interruptible(signals, wait_until_ready(&mut child, &ready_file, TIMEOUT)).await;
    children.push(child);
    let status = match startup? {
        Ok(info) => return Ok(info),
        Err(Some(status)) => describe_status(status),
        Err(None) => return Err(Failure::timeout("timed out waiting for the hub to start").into()),
    };
    let last_line = match last_log_lines(&log).unwrap_or_default().pop() {
        Some(line) => format!("last log line: {}", escape_text(&line)),
        None => "its log is empty".to_owned(),
    };
    let program = program.display();
    let message = format!("the hub {program} exited during startup with {status}; {last_line}");
    Err(Failure::usage(message).into())
}

/// Asks a child to exit, and kills it if it is still running after the grace period.
///
/// Clients receive SIGTERM. The hub instead exits when its stdin closes, which `Child::status` does
/// before it waits. The hub must not receive SIGTERM as well, because a second shutdown request
/// makes it exit immediately.
async fn terminate(child: &mut Child) {
    let stops_on_eof = child.stdin.is_some();
    if let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw)
        && !stops_on_eof
        && matches!(child.try_status(), Ok(None))
    {
        let _ = kill_process(pid, Signal::TERM);
    }
    if timeout(GRACE_PERIOD, child.status()).await.is_err() {
        let _ = child.kill();
        let _ = child.status().await;
    }
}

/// The progress of the test run, built from the events that the coordinator publishes.
struct RunMonitor {
    events: Subscription,
    bars: MultiProgress,
    rows: Vec<ProgressRow>,
    report: Option<FleetReport>,
}

/// The progress bar and state of one test client.
struct ProgressRow {
    id: u64,
    bar: ProgressBar,
    chunk_mb: u32,
    file_mb: u32,
    started: Option<Instant>,
    files: u64,
    cpu: Option<f64>,
    status: Option<&'static str>,
}

impl RunMonitor {
    /// Waits for the next event and applies it.
    async fn process_next_event(&mut self) -> Result<(), Failure> {
        match self.events.next().await {
            Some(Delivery::Message(message)) => {
                if let Ok(event) = serde_json::from_str(message.data.get()) {
                    self.apply(event);
                }
                Ok(())
            }
            Some(Delivery::Gap(_) | Delivery::Reconnected) => Ok(()),
            Some(Delivery::Disconnected) | None => Err(Failure::no_connection(
                "lost the connection to the coordinator",
            )),
        }
    }

    fn apply(&mut self, event: FleetEvent) {
        match event {
            FleetEvent::Joined { id, .. } => {
                let row = ProgressRow {
                    id,
                    bar: self.bars.add(fraction_bar().with_prefix(format!("{id}  "))),
                    chunk_mb: 0,
                    file_mb: 0,
                    started: None,
                    files: 0,
                    cpu: None,
                    status: None,
                };
                self.rows.push(row);
            }
            FleetEvent::FileStats {
                id,
                chunk_mb,
                file_mb,
            } => {
                self.update_row(id, |row| {
                    (row.chunk_mb, row.file_mb) = (chunk_mb as u32, file_mb as u32)
                });
            }
            FleetEvent::Started { id } => {
                self.update_row(id, |row| row.started = Some(clock::now()))
            }
            FleetEvent::Stats {
                id, cpu_percent, ..
            } => self.update_row(id, |row| row.cpu = Some(cpu_percent)),
            FleetEvent::FileRoll { id, files } => self.update_row(id, |row| row.files = files),
            FleetEvent::Ended(client) => {
                self.update_row(client.id, |row| row.status = Some(client.status.as_str()))
            }
            FleetEvent::Report(report) => self.report = Some(report),
            _ => {}
        }
    }

    fn update_row(&mut self, id: u64, update: impl FnOnce(&mut ProgressRow)) {
        if let Some(row) = self.rows.iter_mut().find(|row| row.id == id) {
            update(row);
        }
    }
}

impl ProgressRow {
    fn draw(&self, runtime: Duration) {
        let settings = CLIENTS
            .iter()
            .find(|(_, chunk_mb, file_mb)| (*chunk_mb, *file_mb) == (self.chunk_mb, self.file_mb));
        let total = runtime.mul_f64(settings.map_or(1.0, |(fraction, ..)| *fraction));
        let elapsed = self.started.map_or(Duration::ZERO, clock::since);
        let progress = if self.status.is_some() {
            1.0
        } else {
            elapsed_fraction(elapsed, total).min(0.99)
        };
        let cpu = self
            .cpu
            .map_or_else(String::new, |cpu| format!(", cpu {cpu:.0} %"));
        let state = self
            .status
            .map_or_else(String::new, |status| format!("  {status}"));
        let files = match (self.files, self.file_mb) {
            (_, 0) => String::new(),
            (1, file_mb) => format!("  1 file of {file_mb} MB"),
            (files, file_mb) => format!("  {files} files of {file_mb} MB"),
        };
        let message = format!("{files}{cpu}{state}");
        set_fraction(&self.bar, progress, message.trim_start().to_owned());
    }
}
