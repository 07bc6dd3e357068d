//! `hubbub legacy fleet`: the disk benchmark client and the report
//! commands.
//!
//! The client registers with a coordinator, which is either the hub or a fake. It then starts a
//! subprocess, the *writer*, that writes files. No test may leave a directory or process behind.

use super::coordinator::Watcher;
use crate::legacy::{
    EXIT_NO_CONNECTION, EXIT_REJECTED, EXIT_SIGINT, EXIT_SIGTERM, EXIT_USAGE, with_legacy,
};
use hubbub_shared::legacy::fleet::{FleetReport, FleetStatus};
use hubbub_tests::prerequisite::Tmpfs;
use hubbub_tests::process::Process;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{ClosedPort, Hub, Program, hubbub, wait};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A temporary parent for the client's working directory.
pub(crate) struct ScratchDir(TempDir);

/// The path of a tmpfs, and the free space that the tests need on it, in bytes. That space holds
/// two files each for several concurrent clients.
///
/// The tests prefer a tmpfs because other tests affect the speed of a real disk.
const TMPFS: (&str, u64) = ("/dev/shm", 400_000_000);

impl ScratchDir {
    pub(crate) fn new() -> ScratchDir {
        let (tmpfs, needed) = TMPFS;
        let free = rustix::fs::statvfs(tmpfs).map_or(0, |stats| stats.f_bavail * stats.f_frsize);
        let mut builder = tempfile::Builder::new();
        builder.prefix("hubbub-test-");
        let in_memory = (free >= needed)
            .then(|| builder.tempdir_in(tmpfs).ok())
            .flatten();
        ScratchDir(in_memory.unwrap_or_else(|| builder.tempdir().unwrap()))
    }

    /// Returns the run time to use, in seconds: `base` on a tmpfs, and longer on a real disk so
    /// that two files can still be written.
    pub(crate) fn run_time_s(&self, base: u32) -> u32 {
        if self.path().starts_with(TMPFS.0) {
            base
        } else {
            4 * base
        }
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Waits for the directory to become empty. Cleanup may finish after the client has exited.
    pub(crate) fn wait_until_empty(&self) {
        let entries = || {
            std::fs::read_dir(self.path())
                .unwrap()
                .flatten()
                .map(|e| e.path())
                .collect::<Vec<_>>()
        };
        let clean = wait::within(wait::DEFAULT_TIMEOUT, || entries().is_empty().then_some(()));
        assert!(clean.is_some(), "left behind: {:?}", entries());
    }
}

/// Builds the command for a client of the coordinator at `addr`, using small files.
fn client_command(addr: impl ToString, scratch: &Path, seconds: u32) -> Command {
    let mut command = hubbub_command();
    command.args([
        "legacy",
        "fleet",
        "client",
        "--at",
        &addr.to_string(),
        "--runtime",
        &seconds.to_string(),
    ]);
    command
        .args(["--chunk-size", "10", "--file-size", "10", "--dir"])
        .arg(scratch);
    command
}

fn start_client(hub: &Hub, scratch: &ScratchDir, seconds: u32) -> Program {
    Program::start(client_command(
        hub.legacy_addr("fleet"),
        scratch.path(),
        seconds,
    ))
}

/// Waits until `parent` has exactly `count` child processes, and returns them.
pub(crate) fn children_of(parent: Process, count: usize) -> Vec<Process> {
    let children = format!("/proc/{0}/task/{0}/children", parent.0);
    wait::until("children", || {
        let text = std::fs::read_to_string(&children).ok()?;
        let pids = text.split_whitespace().map(|pid| pid.parse().map(Process));
        pids.collect::<Result<Vec<_>, _>>()
            .ok()
            .filter(|pids| pids.len() == count)
    })
}

/// Returns the client's writer subprocess.
fn writer_of(client: Process) -> Process {
    children_of(client, 1)[0]
}

#[test]
fn client_writes_files_and_passes() {
    let hub = with_legacy("fleet");
    let scratch = ScratchDir::new();
    let mut watcher = Watcher::new(&hub);
    let mut program = start_client(&hub, &scratch, scratch.run_time_s(6));
    program.wait_for_stderr("started: writing to");
    let largest = wait::until("a file", || {
        let dir = std::fs::read_dir(scratch.path())
            .unwrap()
            .flatten()
            .next()?;
        let files = std::fs::read_dir(dir.path()).ok()?.flatten();
        files
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .max()
            .filter(|bytes| *bytes > 1 << 20)
    });
    assert!(largest <= 10_000_000);

    let finished = program.finish();
    let summary = finished
        .ok()
        .strip_prefix("client 100 done: ")
        .and_then(|summary| summary.split_once(" s,"));
    let run_time_s: f64 = summary
        .unwrap_or_else(|| panic!("{finished:?}"))
        .0
        .parse()
        .unwrap();
    for expected in ["id 100 from", "file 1 is full", "heartbeat", "cpu", "done"] {
        assert!(
            finished.stderr.contains(expected),
            "missing {expected:?}: {finished:?}"
        );
    }

    let report = watcher.report();
    let row = &report.clients[0];
    assert!(
        row.status == FleetStatus::Pass && row.heartbeats >= 1 && row.files >= 2,
        "{row:?}"
    );
    // The run times measured by the client and by the coordinator must agree.
    assert!(
        run_time_s >= 6.0 && (row.ran_s - run_time_s).abs() < 2.0,
        "{run_time_s} s: {row:?}"
    );
    assert!(
        row.cpu_percent.is_some_and(|cpu| cpu > 0.0) && row.memory_percent.is_some_and(|m| m > 0.0)
    );
    scratch.wait_until_empty();

    let text = hubbub(&hub, ["legacy", "fleet", "report"]);
    assert_eq!(text.ok(), report.to_text());
    let json = hubbub(&hub, ["legacy", "fleet", "report", &report.run, "--json"])
        .json()
        .remove(0);
    assert_eq!(serde_json::from_value::<FleetReport>(json).unwrap(), report);
    let runs = hubbub(&hub, ["legacy", "fleet", "runs"]);
    assert!(
        runs.ok()
            .lines()
            .nth(1)
            .is_some_and(|line| line.starts_with(&report.run)),
        "{runs:?}"
    );
    assert_eq!(
        hubbub(&hub, ["legacy", "fleet", "runs", "--json"])
            .json()
            .len(),
        1
    );
    assert!(
        hubbub(&hub, ["legacy", "fleet", "report", "nope"])
            .failed(EXIT_REJECTED)
            .contains("no report for run nope")
    );
}

#[test]
fn report_fails_without_finished_run() {
    let hub = with_legacy("fleet");
    assert!(
        hubbub(&hub, ["legacy", "fleet", "report"])
            .failed(EXIT_REJECTED)
            .contains("this hub has no reports of finished fleet runs")
    );
    assert_eq!(hubbub(&hub, ["legacy", "fleet", "runs"]).ok(), "");
}

/// A scripted stand-in for the original coordinator.
struct FakeCoordinator {
    reader: BufReader<TcpStream>,
    stream: TcpStream,
}

impl FakeCoordinator {
    fn accept(listener: &TcpListener) -> FakeCoordinator {
        let (stream, _) = listener.accept().unwrap();
        stream
            .set_read_timeout(Some(wait::DEFAULT_TIMEOUT))
            .unwrap();
        FakeCoordinator {
            reader: BufReader::new(stream.try_clone().unwrap()),
            stream,
        }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.reader.read_line(&mut line).unwrap();
        line
    }

    fn send(&mut self, line: &str) {
        self.stream.write_all(line.as_bytes()).unwrap();
    }
}

#[test]
fn client_is_compatible_with_original_coordinator() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let scratch = ScratchDir::new();
    let mut program = Program::start(client_command(
        listener.local_addr().unwrap(),
        scratch.path(),
        scratch.run_time_s(2),
    ));
    let mut coordinator = FakeCoordinator::accept(&listener);
    assert_eq!(coordinator.line(), "get_cid\n");
    program.wait_for_stderr("waiting in line");
    coordinator.send("set_cid:107\n");
    assert_eq!(coordinator.line(), "file_stats:10:10\n");
    assert_eq!(coordinator.line(), "ready\n");
    coordinator.send("what is this\nrun_tests\n");
    assert_eq!(coordinator.line(), "start\n");
    let mut lines = Vec::new();
    while lines.last().is_none_or(|line| line != "done\n") {
        lines.push(coordinator.line());
        assert_ne!(lines.last().unwrap(), "", "{lines:?}");
    }
    assert!(
        lines.iter().filter(|line| *line == "file_roll\n").count() >= 2,
        "{lines:?}"
    );
    let stats = &lines[lines.len() - 2];
    let numbers: Vec<f64> = stats
        .trim()
        .trim_start_matches("send_stats:")
        .split(':')
        .map(|n| n.parse().unwrap())
        .collect();
    assert!(
        numbers.len() == 2 && numbers.iter().all(|n| (0.0..1000.0).contains(n)),
        "{stats}"
    );
    drop(coordinator);
    let finished = program.finish();
    assert!(finished.ok().contains("client 107 done"), "{finished:?}");
    assert!(
        finished
            .stderr
            .contains("unexpected line from the coordinator: what is this"),
        "{finished:?}"
    );
    scratch.wait_until_empty();
}

#[test]
fn invalid_options_are_rejected_before_connecting() {
    let scratch = ScratchDir::new();
    let assert_rejected = |extra_args: &[&str], message: &str| {
        let mut command = hubbub_command();
        command
            .args(["legacy", "fleet", "client", "--at", "127.0.0.1:1", "--dir"])
            .arg(scratch.path())
            .args(extra_args);
        let finished = Program::start(command).finish();
        assert!(
            finished.failed(EXIT_USAGE).contains(message),
            "{extra_args:?}: {finished:?}"
        );
        scratch.wait_until_empty();
    };
    assert_rejected(&["--chunk-size", "9"], "--chunk-size must be at least 10");
    assert_rejected(&["--chunk-size", "60"], "larger than its file");
    assert_rejected(&["--chunk-size", "ten"], "invalid value 'ten'");
    assert_rejected(&["--runtime", "0"], "must be greater than 0");
    assert_rejected(&["--runtime", "1ms"], "do not fit into 1ms");
    let absent = scratch.path().join("absent");
    assert_rejected(
        &["--dir", absent.to_str().unwrap()],
        "cannot be used multiple times",
    );
    let mut command = hubbub_command();
    command
        .args(["legacy", "fleet", "client", "--at", "127.0.0.1:1", "--dir"])
        .arg(&absent);
    assert!(
        Program::start(command)
            .finish()
            .failed(EXIT_USAGE)
            .contains("cannot write in")
    );
}

#[test]
fn unreachable_coordinator_leaves_no_files() {
    let closed_port = ClosedPort::reserve();
    let scratch = ScratchDir::new();
    let finished = Program::start(client_command(closed_port.addr(), scratch.path(), 60)).finish();
    assert!(
        finished
            .failed(EXIT_NO_CONNECTION)
            .contains("hubbubd --legacy fleet"),
        "{finished:?}"
    );
    scratch.wait_until_empty();
}

#[test]
fn at_option_applies_only_to_client_subcommand() {
    let closed_port = ClosedPort::reserve();
    let scratch = ScratchDir::new();
    let addr = closed_port.addr().to_string();
    let run = |args: &[&str]| {
        let mut command = hubbub_command();
        command.args(["legacy", "fleet", "--at", &addr]).args(args);
        Program::start(command).finish()
    };
    let dir = scratch.path().to_str().unwrap();
    let client = run(&[
        "client",
        "--chunk-size",
        "10",
        "--file-size",
        "10",
        "--runtime",
        "60",
        "--dir",
        dir,
    ]);
    assert!(
        client
            .failed(EXIT_NO_CONNECTION)
            .contains(&format!("no coordinator at {addr}")),
        "{client:?}"
    );
    assert!(
        run(&["demo"])
            .failed(EXIT_USAGE)
            .contains("its own coordinator")
    );
    assert!(run(&["report"]).failed(EXIT_USAGE).contains("use --server"));
    assert!(run(&["runs"]).failed(EXIT_USAGE).contains("use --server"));
}

#[test]
fn killed_client_is_aborted_and_writer_cleans_up() {
    let hub = with_legacy("fleet");
    let scratch = ScratchDir::new();
    let mut watcher = Watcher::new(&hub);
    let mut program = start_client(&hub, &scratch, 60);
    program.wait_for_stderr("file 1 is full");
    let writer = writer_of(program.process());
    program.process().signal(Signal::KILL);
    assert_eq!(watcher.report().clients[0].status, FleetStatus::Aborted);
    wait::until("the writer to exit", || (!writer.is_alive()).then_some(()));
    scratch.wait_until_empty();
}

#[test]
fn client_cleans_up_on_sigterm_and_sigint() {
    let hub = with_legacy("fleet");
    let scratch = ScratchDir::new();
    let mut watcher = Watcher::new(&hub);
    for (signal, code) in [(Signal::TERM, EXIT_SIGTERM), (Signal::INT, EXIT_SIGINT)] {
        let mut program = start_client(&hub, &scratch, 60);
        program.wait_for_stderr("started");
        let writer = writer_of(program.process());
        program.process().signal(signal);
        let finished = program.finish();
        assert!(
            finished.failed(code).contains("cleanup complete")
                && finished.stderr.contains("stopped by SIG")
        );
        assert!(!writer.is_alive());
        assert_eq!(watcher.report().clients[0].status, FleetStatus::Aborted);
        scratch.wait_until_empty();
    }
}

#[test]
fn client_stops_writing_when_coordinator_is_killed() {
    let hub = with_legacy("fleet");
    let scratch = ScratchDir::new();
    let mut program = start_client(&hub, &scratch, 60);
    program.wait_for_stderr("file 1 is full");
    let writer = writer_of(program.process());
    hub.kill();
    let finished = program.finish();
    assert!(
        finished
            .failed(EXIT_NO_CONNECTION)
            .contains("the coordinator disconnected"),
        "{finished:?}"
    );
    assert!(!writer.is_alive());
    scratch.wait_until_empty();
}

#[test]
fn writer_pauses_and_resumes_with_client() {
    let hub = with_legacy("fleet");
    let scratch = ScratchDir::new();
    let mut watcher = Watcher::new(&hub);
    let mut program = start_client(&hub, &scratch, scratch.run_time_s(6));
    program.wait_for_stderr("file 1 is full");
    let writer = writer_of(program.process());
    program.process().pause();
    let written_at_pause = writer.bytes_written();
    // The writer blocks after at most eight more chunks, plus the one in progress.
    let mut last_progress = (written_at_pause, Instant::now());
    wait::until("the writer to block", || {
        let total_written = writer.bytes_written();
        assert!(
            total_written < written_at_pause + 100_000_000,
            "{} bytes written since the client was suspended",
            total_written - written_at_pause
        );
        if total_written > last_progress.0 {
            last_progress = (total_written, Instant::now());
        }
        (last_progress.1.elapsed() > Duration::from_millis(700)).then_some(())
    });
    program.process().resume();
    wait::until("the writer to resume", || {
        (writer.bytes_written() > last_progress.0).then_some(())
    });
    assert!(program.finish().ok().starts_with("client 100 done: "));
    assert_eq!(watcher.report().clients[0].status, FleetStatus::Pass);
    scratch.wait_until_empty();
}

#[test]
fn client_reports_all_writes_after_being_suspended_past_deadline() {
    let hub = with_legacy("fleet");
    let scratch = ScratchDir::new();
    let mut watcher = Watcher::new(&hub);
    let seconds = scratch.run_time_s(4);
    let mut command = client_command(hub.legacy_addr("fleet"), scratch.path(), seconds);
    command.arg("--json");
    let mut program = Program::start(command);
    program.wait_for_stderr("file 1 is full");
    let started = Instant::now();
    let writer = writer_of(program.process());
    program.process().pause();
    // Wait until the run time has elapsed and the last chunk has been written.
    let mut last_progress = (0, Instant::now());
    wait::within(
        wait::DEFAULT_TIMEOUT + Duration::from_secs(seconds.into()),
        || {
            let total_written = writer.bytes_written();
            if total_written > last_progress.0 {
                last_progress = (total_written, Instant::now());
            }
            let is_past_deadline = started.elapsed() > Duration::from_secs(u64::from(seconds) + 1);
            (is_past_deadline && last_progress.1.elapsed() > Duration::from_millis(700))
                .then_some(())
        },
    )
    .unwrap();
    // Each file is one chunk of 10 MB. Round down to whole files, and subtract the trial file that
    // the writer starts with.
    let files_written = last_progress.0 / 10_000_000 - 1;
    program.process().resume();
    let summary = program.finish().json().remove(0);
    let count = |key: &str| {
        summary[key]
            .as_u64()
            .unwrap_or_else(|| panic!("{key} in {summary}"))
    };
    assert_eq!(
        (count("files"), count("bytes"), count("id")),
        (files_written, files_written * 10_000_000, 100)
    );
    assert!(
        summary["ran_s"]
            .as_f64()
            .is_some_and(|ran| (ran - f64::from(seconds)).abs() < 1.0),
        "{summary}"
    );
    let row = &watcher.report().clients[0];
    assert_eq!(
        (row.status, row.files),
        (FleetStatus::Pass, files_written),
        "{row:?}"
    );
    scratch.wait_until_empty();
}

#[test]
fn hung_writer_fails_run_and_is_cleaned_up() {
    let hub = with_legacy("fleet");
    let scratch = ScratchDir::new();
    let mut watcher = Watcher::new(&hub);
    let mut program = start_client(&hub, &scratch, scratch.run_time_s(4));
    program.wait_for_stderr("file 1 is full");
    let writer = writer_of(program.process());
    writer.pause();
    let finished = program.finish();
    let stderr = finished.failed(EXIT_USAGE);
    assert!(
        stderr.contains("the writer did not stop within 10 s after its run time ended"),
        "{stderr}"
    );
    assert!(!writer.is_alive());
    assert_eq!(watcher.report().clients[0].status, FleetStatus::Aborted);
    scratch.wait_until_empty();
}

#[test]
#[ignore = "slow system test"]
fn short_final_interval_produces_no_stats_sample() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let scratch = ScratchDir::new();
    let program = Program::start(client_command(
        listener.local_addr().unwrap(),
        scratch.path(),
        12,
    ));
    let mut coordinator = FakeCoordinator::accept(&listener);
    assert_eq!(coordinator.line(), "get_cid\n");
    coordinator.send("set_cid:107\nrun_tests\n");
    let mut sample_count = 0;
    loop {
        match &*coordinator.line() {
            "done\n" => break,
            "" => panic!("connection closed before `done`"),
            line => sample_count += usize::from(line.starts_with("send_stats:")),
        }
    }
    drop(coordinator);
    let finished = program.finish();
    finished.ok();
    // The only sample is due after 10 s. The log rounds the elapsed time, so it shows 11 s if the
    // sample is 500 ms late.
    let logged = |seconds: u32| {
        finished
            .stderr
            .matches(&format!("after {seconds} s: cpu"))
            .count()
    };
    assert_eq!(
        (sample_count, logged(10) + logged(11)),
        (1, 1),
        "{finished:?}"
    );
}

#[test]
fn failures_before_first_write_are_reported_accurately() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let scratch = ScratchDir::new();
    let start = || {
        Program::start(client_command(
            listener.local_addr().unwrap(),
            scratch.path(),
            60,
        ))
    };
    let disconnected = start();
    let mut coordinator = FakeCoordinator::accept(&listener);
    assert_eq!(coordinator.line(), "get_cid\n");
    drop(coordinator);
    let finished = disconnected.finish();
    let stderr = finished.failed(EXIT_NO_CONNECTION);
    assert!(
        stderr.contains("nothing was written: it is not a coordinator")
            && !stderr.contains("stopped"),
        "{stderr}"
    );

    let wrong_protocol = start();
    let mut coordinator = FakeCoordinator::accept(&listener);
    coordinator.send("SSH-2.0-OpenSSH\n");
    let finished = wrong_protocol.finish();
    assert!(
        finished
            .failed(EXIT_NO_CONNECTION)
            .contains("no coordinator at")
            && finished.stderr.contains("unexpected response SSH-2.0")
    );

    let mut waiting = start();
    let coordinator = FakeCoordinator::accept(&listener);
    waiting.wait_for_stderr("waiting in line");
    drop(coordinator);
    let finished = waiting.finish();
    assert!(
        finished
            .failed(EXIT_NO_CONNECTION)
            .contains("while this client was queued"),
        "{finished:?}"
    );
    scratch.wait_until_empty();
}

#[test]
fn client_fails_when_writer_is_killed() {
    let hub = with_legacy("fleet");
    let scratch = ScratchDir::new();
    let mut watcher = Watcher::new(&hub);
    let mut program = start_client(&hub, &scratch, 60);
    program.wait_for_stderr("started");
    writer_of(program.process()).signal(Signal::KILL);
    let finished = program.finish();
    assert!(
        finished
            .failed(EXIT_USAGE)
            .contains("terminated unexpectedly with signal 9"),
        "{finished:?}"
    );
    assert_eq!(watcher.report().clients[0].status, FleetStatus::Aborted);
    scratch.wait_until_empty();
}

#[test]
#[ignore = "system test"]
fn full_disk_error_reports_free_and_needed_space() {
    let hub = with_legacy("fleet");
    let scratch = ScratchDir::new();
    let _disk = Tmpfs::mount(scratch.path(), 50 << 20);
    let mut watcher = Watcher::new(&hub);
    let mut command = client_command(hub.legacy_addr("fleet"), scratch.path(), 60);
    command.args(["--quiet"]);
    let ballast = scratch.path().join("ballast");
    std::fs::write(&ballast, vec![1; 35_000_000]).unwrap();
    let finished = Program::start(command).finish();
    assert!(
        finished
            .failed(EXIT_USAGE)
            .contains("two files need 20.0 MB, and 17.4 MB are free"),
        "{finished:?}"
    );
    std::fs::remove_file(&ballast).unwrap();
    scratch.wait_until_empty();

    let mut program = start_client(&hub, &scratch, 60);
    program.wait_for_stderr("started");
    // Consume all space that becomes free while the writer runs.
    let writer = writer_of(program.process());
    let mut ballast_file = std::fs::File::create(&ballast).unwrap();
    while writer.is_alive() {
        let _ = ballast_file.write_all(&[1; 100_000]);
    }
    drop(ballast_file);
    let finished = program.finish();
    let stderr = finished.failed(EXIT_USAGE);
    assert!(
        stderr.contains("the disk is full: file") && stderr.contains("were free in"),
        "{stderr}"
    );
    assert_eq!(watcher.report().clients[0].status, FleetStatus::Aborted);
    std::fs::remove_file(&ballast).unwrap();
    scratch.wait_until_empty();
}

#[test]
fn writer_rejects_non_empty_directory() {
    let scratch = TempDir::with_prefix("hubbub-fleet-").unwrap();
    std::fs::write(scratch.path().join("precious"), "data").unwrap();
    let mut command = hubbub_command();
    command
        .args(["legacy", "fleet", "writer"])
        .arg(scratch.path())
        .args(["10", "20", "1000000"]);
    let finished = Program::start(command).finish();
    assert!(
        finished
            .failed(EXIT_USAGE)
            .contains("requires an empty directory"),
        "{finished:?}"
    );
    assert_eq!(
        std::fs::read_to_string(scratch.path().join("precious")).unwrap(),
        "data"
    );
}
