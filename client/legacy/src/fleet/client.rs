//! `hubbub legacy fleet client`: one client of a disk write test.
//!
//! The client writes files for a fixed time and reports its progress to the *coordinator*, a server
//! that supervises a fleet of such clients. A child process, the *writer*, does the writing, so
//! that a slow disk never delays messages to the coordinator.

use super::abort::{Abort, interruptible, register_stop_signals};
use super::monitor::{ProcessMonitor, Sample};
use super::plan::{MB, Plan};
use super::wire::{CoordinatorLink, FleetStage};
use super::work_dir::{self, WorkDir};
use super::writer_process::{
    Progress, WRITER_GRACE_PERIOD, WriterProcess, hang_error, monitor_error,
};
use async_io::Timer;
use async_std::future;
use clap::Args;
use futures::{FutureExt, select_biased};
use hubbub_console::connect::Globals;
use hubbub_console::exit::Failure;
use hubbub_console::latency::round;
use hubbub_console::output::{Output, print_error, print_notice};
use hubbub_console::progress::{REFRESH_INTERVAL, elapsed_fraction, fraction_bar, set_fraction};
use hubbub_console::units::parse_timeout;
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::escape_text;
use indicatif::ProgressBar;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The heartbeat interval, as defined by the protocol.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between `send_stats` messages, as defined by the protocol.
const STATS_INTERVAL: Duration = Duration::from_secs(10);
/// The default timeout for connecting and for the coordinator's responses to `ready` and `done`.
/// Matches the client library's default.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a client ID before assuming that the coordinator has queued this client.
/// Well above normal network latency.
const QUEUED_NOTICE_DELAY: Duration = Duration::from_millis(700);

/// Run one test client
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  hubbub legacy fleet client
  hubbub legacy fleet client --runtime 15 --chunk-size 10 --file-size 50
  hubbub legacy fleet client --at fleet.example --dir /mnt/disk --runtime 2m

The client writes files to a new directory, syncs each chunk to disk, keeps at most two files, and removes \
the directory on exit. 1 MB is 1,000,000 bytes. If five clients are already running, it waits in a queue. \
Exit codes: 2 invalid parameters, or an unusable directory or disk; 3 coordinator unreachable or \
disconnected; 128 plus the signal number after a signal.")]
pub(super) struct ClientArgs {
    /// How long to write, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "15", value_parser = parse_timeout)]
    runtime: Duration,
    /// Chunk size in MB, at least 10
    #[arg(long, value_name = "MB", default_value = "10", value_parser = parse_megabytes)]
    chunk_size: f64,
    /// File size in MB
    #[arg(long, value_name = "MB", default_value = "50", value_parser = parse_megabytes)]
    file_size: f64,
    /// The directory to write to [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Print only the result
    #[arg(long, short = 'q')]
    quiet: bool,
}

fn parse_megabytes(text: &str) -> Result<f64, String> {
    text.parse()
        .map_err(|_| "must be a size in MB, such as 10 or 12.5".to_owned())
}

/// Runs `hubbub legacy fleet client`.
pub(super) async fn run(
    globals: &Globals,
    at: Option<&str>,
    args: ClientArgs,
) -> Result<(), Abort> {
    let plan = Plan::new(args.runtime, args.chunk_size, args.file_size).map_err(Failure::usage)?;
    let mut signals = register_stop_signals()?;
    let parent = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    let dir = create_work_dir(&parent, &plan)?;
    let mut writer = WriterProcess::spawn(&dir, &plan)?;
    let test = run_test(globals, at, args.quiet, &plan, &mut writer);
    let result = interruptible(&mut signals, test).await;

    // Stop the writer before removing its directory, whatever the result.
    match writer.kill().await {
        Ok(()) => drop(dir),
        Err(failure) => {
            dir.leak();
            print_error(&failure.message);
        }
    }

    let summary = result??;
    let mut out = Output::lock();
    if globals.json {
        out.text(&format!("{}\n", summary.json()))?;
    } else {
        out.text(&summary.text(&plan))?;
    }
    Ok(out.flush()?)
}

/// Creates a temporary directory in `parent` and checks that there is space for two files.
fn create_work_dir(parent: &std::path::Path, plan: &Plan) -> Result<WorkDir, Failure> {
    let write_error = |error| work_dir::write_error(parent, error);
    let dir = WorkDir::create(parent, work_dir::PREFIX).map_err(write_error)?;
    let free = work_dir::available_space(dir.path()).map_err(write_error)?;
    if free < plan.required_space() {
        return Err(Failure::usage(format!(
            "not enough disk space: two files need {:.1} MB, and {:.1} MB are free in {}; lower \
             --file-size or choose another directory with --dir",
            plan.required_space() as f64 / MB,
            free as f64 / MB,
            parent.display()
        )));
    }
    Ok(dir)
}

/// The results of a test.
#[derive(Default)]
struct TestSummary {
    id: String,
    elapsed: Duration,
    files: u64,
    bytes: u64,
    /// CPU usage over the whole test, in percent of one core.
    cpu: f64,
    /// Memory usage at each sample, in percent of physical memory.
    memory_samples: Vec<f64>,
}

impl TestSummary {
    fn mean_memory(&self) -> f64 {
        self.memory_samples.iter().sum::<f64>() / self.memory_samples.len().max(1) as f64
    }

    fn text(&self, plan: &Plan) -> String {
        let cpu = self.cpu;
        let memory = self.mean_memory();
        format!(
            "client {} done: {:.1} s, {} files of {} MB, {:.0} MB total, cpu {cpu:.1} %, memory \
             {memory:.2} %\n",
            escape_text(&self.id),
            self.elapsed.as_secs_f64(),
            self.files,
            plan.file_mb,
            self.bytes as f64 / MB,
        )
    }

    fn json(&self) -> serde_json::Value {
        // Hubbub assigns numeric ids, but another coordinator might not.
        let id = self
            .id
            .parse::<u64>()
            .map_or_else(|_| self.id.clone().into(), serde_json::Value::from);
        serde_json::json!({
            "id": id,
            "ran_s": round(self.elapsed.as_secs_f64(), 3),
            "files": self.files,
            "bytes": self.bytes,
            "cpu_percent": round(self.cpu, 3),
            "memory_percent": round(self.mean_memory(), 3),
        })
    }
}

/// Times a trial write to check that the disk is fast enough for `plan`, then connects to the
/// coordinator and runs the test.
async fn run_test(
    globals: &Globals,
    at: Option<&str>,
    quiet: bool,
    plan: &Plan,
    writer: &mut WriterProcess,
) -> Result<TestSummary, Failure> {
    let trial_time = writer.wait_for_trial().await?;
    plan.check_feasible(trial_time).map_err(Failure::usage)?;
    let timeout = globals.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let mut session = FleetSession {
        plan,
        quiet,
        writer,
        coordinator: CoordinatorLink::connect(at, timeout).await?,
        bar: None,
        next_heartbeat: clock::now() + HEARTBEAT_INTERVAL,
        summary: TestSummary::default(),
    };
    session.run(timeout, globals.timeout).await?;
    Ok(session.summary)
}

/// The state of one test, from requesting a client ID until the coordinator closes the connection.
struct FleetSession<'a> {
    plan: &'a Plan,
    quiet: bool,
    writer: &'a mut WriterProcess,
    coordinator: CoordinatorLink,
    /// The progress bar, while it is displayed.
    bar: Option<ProgressBar>,
    next_heartbeat: Instant,
    summary: TestSummary,
}

impl FleetSession<'_> {
    /// Runs the test. `queue_timeout` limits the wait for a client ID, and `timeout` limits each
    /// later wait for the coordinator.
    async fn run(
        &mut self,
        timeout: Duration,
        queue_timeout: Option<Duration>,
    ) -> Result<(), Failure> {
        self.summary.id = self.request_id(queue_timeout).await?;
        let id = escape_text(&self.summary.id);
        self.log(&format!("id {id} from {}", self.coordinator.addr));
        let sizes = format!("file_stats:{}:{}", self.plan.chunk_mb, self.plan.file_mb);
        self.coordinator.send(&sizes).await?;
        self.coordinator.send("ready").await?;
        self.next_heartbeat = clock::now() + HEARTBEAT_INTERVAL;
        self.wait_for_run_tests(timeout).await?;

        self.coordinator.send("start").await?;
        self.coordinator.stage = FleetStage::Writing;
        let mut monitor = self.writer.start_writing().await?;
        let started = clock::now();
        let runtime = humantime::format_duration(self.plan.runtime);
        let dir = self.writer.dir.display();
        self.log(&format!("started: writing to {dir} for {runtime}"));
        let elapsed = self.supervise_writer(&mut monitor, started).await?;

        // Send a final resource usage sample, unless it would cover less than half of
        // `STATS_INTERVAL`. The coordinator weights all samples equally, so a short one would skew
        // the average. If no sample has been sent yet, send one regardless.
        if self.summary.memory_samples.is_empty()
            || monitor.time_since_last_sample() >= STATS_INTERVAL / 2
        {
            self.send_stats(&mut monitor, started).await?;
        }
        self.summary.elapsed = elapsed;
        self.summary.cpu = monitor.average_cpu(elapsed).map_err(monitor_error)?;
        self.writer.finish().await?;
        self.coordinator.send("done").await?;
        self.wait_for_close(timeout).await?;
        self.log("done");
        Ok(())
    }

    fn log(&mut self, message: &str) {
        if !self.quiet {
            self.bar = None;
            print_notice(message);
        }
    }

    /// Requests a client ID. If five clients are already running, the response arrives only after
    /// one of them disconnects.
    async fn request_id(&mut self, queue_timeout: Option<Duration>) -> Result<String, Failure> {
        self.coordinator.send("get_cid").await?;
        let deadline = queue_timeout.map(|limit| clock::now() + limit);
        let mut notice_at = Some(clock::now() + QUEUED_NOTICE_DELAY);
        loop {
            let due = [deadline, notice_at].into_iter().flatten().min();
            let line = match due {
                None => Some(self.coordinator.recv().await),
                Some(due) => timeout_at(due, self.coordinator.recv()).await,
            };
            if let Some(line) = line.transpose()? {
                let Some(id) = line.strip_prefix("set_cid:") else {
                    return Err(self.coordinator.not_a_coordinator_error(&line));
                };
                self.coordinator.stage = FleetStage::IdAssigned;
                return Ok(id.to_owned());
            }
            if deadline.is_some_and(|deadline| clock::now() >= deadline) {
                return Err(Failure::timeout("timed out waiting for a free slot"));
            }
            notice_at = None;
            self.coordinator.stage = FleetStage::Queued;
            self.log("waiting in line: the maximum number of clients is already running");
        }
    }

    /// Waits for the coordinator's `run_tests` line, which starts the test.
    async fn wait_for_run_tests(&mut self, timeout: Duration) -> Result<(), Failure> {
        let wait = async {
            loop {
                let line = self.recv_with_heartbeats().await?;
                if line == "run_tests" {
                    return Ok(());
                }
                self.log(&unexpected_line_message(&line));
            }
        };
        let message = "the coordinator assigned an id but did not send run_tests";
        future::timeout(timeout, wait)
            .await
            .map_err(|_| Failure::timeout(message))?
    }

    /// Receives the coordinator's next line, sending heartbeats while waiting.
    async fn recv_with_heartbeats(&mut self) -> Result<String, Failure> {
        loop {
            let line = self.coordinator.recv();
            if let Some(line) = timeout_at(self.next_heartbeat, line).await {
                return line;
            }
            self.heartbeat_if_due().await?;
        }
    }

    async fn heartbeat_if_due(&mut self) -> Result<(), Failure> {
        let now = clock::now();
        if now >= self.next_heartbeat {
            // Schedule from the previous deadline instead of from now, to avoid drift.
            self.next_heartbeat = (self.next_heartbeat + HEARTBEAT_INTERVAL).max(now);
            self.coordinator.send("hb").await?;
            self.log("heartbeat");
        }
        Ok(())
    }

    /// Relays the writer's progress and sends heartbeats and stats until the writer finishes.
    /// Returns how long it wrote.
    async fn supervise_writer(
        &mut self,
        monitor: &mut ProcessMonitor,
        started: Instant,
    ) -> Result<Duration, Failure> {
        let deadline = started + self.plan.runtime + WRITER_GRACE_PERIOD;
        let mut next_stats = started + STATS_INTERVAL;
        let mut next_redraw = started;
        loop {
            let now = clock::now();
            self.heartbeat_if_due().await?;
            if now >= next_stats {
                // Schedule from the previous deadline, unless a whole interval was missed.
                next_stats = Some(next_stats + STATS_INTERVAL)
                    .filter(|next| *next > now)
                    .unwrap_or(now + STATS_INTERVAL);
                self.send_stats(monitor, started).await?;
            }
            if now >= next_redraw {
                next_redraw = now + REFRESH_INTERVAL;
                self.draw_progress(now - started);
            }

            let due = deadline
                .min(self.next_heartbeat)
                .min(next_stats)
                .min(next_redraw);
            let event = select_biased! {
                line = self.coordinator.recv().fuse() => FleetInput::Coordinator(line?),
                progress = self.writer.next_progress().fuse() => FleetInput::Writer(progress?),
                // The timer has the lowest priority. After being suspended and resumed, the client
                // must read the writer's pending output before it checks the deadline.
                _ = FutureExt::fuse(Timer::at(due)) => FleetInput::Tick,
            };
            match event {
                FleetInput::Tick if clock::now() >= deadline => {
                    return Err(hang_error("its run time ended"));
                }
                FleetInput::Tick => {}
                FleetInput::Coordinator(line) => self.log(&unexpected_line_message(&line)),
                FleetInput::Writer(Progress::Finished(elapsed)) => return Ok(elapsed),
                FleetInput::Writer(Progress::ChunkWritten(bytes)) => {
                    self.writer.acknowledge().await;
                    self.summary.bytes = bytes;
                }
                FleetInput::Writer(Progress::FileCompleted(files)) => {
                    self.summary.files = files;
                    self.coordinator.send("file_roll").await?;
                    self.log(&format!("file {files} is full"));
                }
                FleetInput::Writer(Progress::Trial(_)) => {}
            }
        }
    }

    async fn send_stats(
        &mut self,
        monitor: &mut ProcessMonitor,
        started: Instant,
    ) -> Result<(), Failure> {
        let Sample { cpu, memory } = monitor.sample().map_err(monitor_error)?;
        self.summary.memory_samples.push(memory);
        self.coordinator
            .send(&format!("send_stats:{cpu:.2}:{memory:.3}"))
            .await?;
        let seconds = clock::since(started).as_secs_f64().round();
        self.log(&format!(
            "after {seconds} s: cpu {cpu:.1} %, memory {memory:.2} %"
        ));
        Ok(())
    }

    fn draw_progress(&mut self, elapsed: Duration) {
        if self.quiet {
            return;
        }

        let message = format!(
            "{} of {} s, {} files, {:.0} MB",
            elapsed.as_secs(),
            self.plan.runtime.as_secs(),
            self.summary.files,
            self.summary.bytes as f64 / MB
        );
        let bar = self.bar.get_or_insert_with(fraction_bar);
        set_fraction(bar, elapsed_fraction(elapsed, self.plan.runtime), message);
    }

    /// Waits for the coordinator to close the connection after `done`.
    async fn wait_for_close(&mut self, timeout: Duration) -> Result<(), Failure> {
        let deadline = clock::now() + timeout;
        loop {
            match timeout_at(deadline, self.coordinator.lines.next()).await {
                Some(Ok(Some(line))) => self.log(&unexpected_line_message(&line)),
                // A reset is harmless here, since all messages have been sent.
                Some(Ok(None) | Err(_)) => return Ok(()),
                None => {
                    let message = "the coordinator did not close the connection after done";
                    return Err(Failure::timeout(message));
                }
            }
        }
    }
}

enum FleetInput {
    Tick,
    Coordinator(String),
    Writer(Progress),
}

/// Returns the output of `work`, or `None` if it is still pending at `deadline`.
async fn timeout_at<T>(deadline: Instant, work: impl Future<Output = T>) -> Option<T> {
    let remaining = deadline.saturating_duration_since(clock::now());
    future::timeout(remaining, work).await.ok()
}

fn unexpected_line_message(line: &str) -> String {
    format!("unexpected line from the coordinator: {line}")
}
