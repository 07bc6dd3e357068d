//! `hubbubd shutdown`: signals the running hub and waits until it has ended. Called by `main`.

use super::find::{self, which, Target};
use super::pid_file::{self, Found, Holder};
use crate::config::{Finding, DEFAULT_CLUSTER};
use anyhow::{bail, Context};
use hubbub_shared::run::RunFile;
use rustix::process::{geteuid, kill_process, Pid, Signal};
use std::fs;
use std::io::{IsTerminal, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// Exit code: the hub has ended.
const GONE: u8 = 0;
/// Exit code: no hub was running.
const NONE_RAN: u8 = 1;
/// Exit code: it was still running at the time limit.
const STILL_THERE: u8 = 4;
/// How often to update the progress line on a terminal.
const PROGRESS: Duration = Duration::from_millis(250);

/// Stops the server that matches the options, or with `all` every server of its cluster on this machine, one after the
/// other. Waits up to `limit` for each, and returns the exit code.
///
/// # Errors
/// Stops nothing if several servers match, or with `all`, several clusters.
pub fn shutdown(wanted: &Finding, all: bool, limit: Duration, out: &mut impl Write) -> anyhow::Result<u8> {
    let running = find::running(wanted)?;
    let pid_file = match find::find(wanted)? {
        Target::PidFile(pid_file) => pid_file,
        Target::Several(found) if !all => bail!(which(&found, wanted)),
        Target::Several(found) if found.iter().all(|run| is_in(run, &found[0].cluster)) => {
            found[0].pid_file.clone()
        }
        Target::Several(_) => bail!("servers of several clusters are running; choose one with --cluster"),
    };
    let absolute = std::path::absolute(&pid_file)?;
    let found = running.iter().find(|run| run.pid_file == absolute);
    if let (Some(run), Some(cluster), false) = (found, &wanted.cluster, wanted.is_exact) {
        // The default pid file belongs to the first server of any cluster.
        if !is_in(run, cluster) {
            writeln!(out, "no server of the cluster {cluster} is running")?;
            return Ok(NONE_RAN);
        }
    }

    let mut code = shutdown_by(&pid_file, limit, out)?;
    let cluster = match found {
        Some(run) => &run.cluster,
        // The named server has already stopped, but others of its cluster may still use its database.
        None if all && code == NONE_RAN => match &wanted.cluster {
            Some(cluster) => cluster,
            None if !wanted.is_exact && wanted.name.is_none() => DEFAULT_CLUSTER,
            None => {
                writeln!(out, "to stop the other servers of its cluster, name that with --cluster")?;
                return Ok(code);
            }
        },
        None => return Ok(code),
    };
    let others = running.iter().filter(|run| is_in(run, cluster) && run.pid_file != absolute);
    if all {
        for run in others {
            let stopped = shutdown_by(&run.pid_file, limit, out)?;
            if code == NONE_RAN || stopped == STILL_THERE {
                code = stopped;
            }
        }
    } else {
        let names: Vec<_> = others.map(|run| run.serving.name.as_str()).collect();
        if !names.is_empty() {
            writeln!(
                out,
                "still running in the cluster {cluster}: {}; `shutdown --all` stops them",
                names.join(", ")
            )?;
        }
    }
    Ok(code)
}

fn is_in(run: &RunFile, cluster: &str) -> bool {
    run.cluster.eq_ignore_ascii_case(cluster)
}

/// Sends SIGTERM to the hub behind a pid file and waits for its end.
fn shutdown_by(pid_file: &Path, limit: Duration, out: &mut impl Write) -> anyhow::Result<u8> {
    let holder = match pid_file::look(pid_file)? {
        Found::Running(holder) => holder,
        Found::Nobody { .. } => {
            writeln!(out, "no hub runs with the pid file {}", pid_file.display())?;
            return Ok(NONE_RAN);
        }
    };
    let pid = holder.pid;
    signal(&holder, pid_file)?;

    let started = Instant::now();
    let on_terminal = std::io::stderr().is_terminal();
    let gone = holder.wait_gone(limit, PROGRESS, || {
        if on_terminal {
            eprint!("\rhubbubd (pid {pid}) is ending… {} s", started.elapsed().as_secs());
        }
    })?;
    if on_terminal && started.elapsed() >= PROGRESS {
        eprintln!();
    }
    if gone {
        writeln!(out, "hubbubd (pid {pid}) has ended")?;
        return Ok(GONE);
    }
    let limit = humantime::format_duration(limit);
    writeln!(out, "hubbubd (pid {pid}) is still there after {limit}; `kill -KILL {pid}` ends it by force")?;
    Ok(STILL_THERE)
}

fn signal(holder: &Holder, pid_file: &Path) -> anyhow::Result<()> {
    let process = fs::metadata(format!("/proc/{}", holder.pid)).map(|process| process.uid()).ok();
    if !is_trusted(holder.owner, geteuid().as_raw(), process) {
        bail!("the pid file {} and the process in it belong to different users", pid_file.display());
    }
    let pid = i32::try_from(holder.pid).ok().and_then(Pid::from_raw);
    let pid = pid.context("the pid file contains no process id")?;
    match kill_process(pid, Signal::TERM) {
        // The process ended between the check and the signal.
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot signal the hub, pid {}", holder.pid)),
    }
}

/// Whether to signal the process named in a pid file. Whoever writes the file chooses that process, so the
/// file's owner must be root, the caller, or the owner of the process.
fn is_trusted(owner: u32, caller: u32, process: Option<u32>) -> bool {
    owner == 0 || owner == caller || Some(owner) == process
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::process::{Child, Command, Stdio};

    /// A process that locks its own pid file, as a hub does, and ends on request.
    fn holder(pid_file: &Path, before: &str) -> Child {
        // The shell's builtin `read` waits without a child process, which would inherit the lock.
        let script = format!("{before} exec 9>{}; flock 9; echo $$ >&9; read line", pid_file.display());
        let child = Command::new("bash").args(["-c", &script]).stdin(Stdio::piped()).spawn().unwrap();
        let deadline = Instant::now() + Duration::from_secs(10);
        while !matches!(pid_file::look(pid_file), Ok(Found::Running(_))) {
            assert!(Instant::now() < deadline, "the holder did not start");
            std::thread::sleep(Duration::from_millis(5));
        }
        child
    }

    fn told(pid_file: &Path, limit: Duration) -> (u8, String) {
        let mut out = Vec::new();
        let code = shutdown_by(pid_file, limit, &mut out).unwrap();
        (code, String::from_utf8(out).unwrap())
    }

    #[test]
    fn another_users_pid_file_is_not_trusted() {
        let (root, own, stranger) = (0, 1000, 1001);
        assert!(is_trusted(root, own, Some(own)) && is_trusted(own, own, None));
        assert!(is_trusted(own, root, Some(own)), "root may end a user's hub");
        assert!(!is_trusted(stranger, own, Some(own)) && !is_trusted(stranger, root, Some(own)));
        assert!(!is_trusted(stranger, own, None));
    }

    #[test]
    fn exit_codes_of_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        let pid_file = dir.path().join("hubbubd.pid");
        assert_eq!(told(&pid_file, Duration::from_secs(1)).0, NONE_RAN);

        let mut child = holder(&pid_file, "");
        let (code, text) = told(&pid_file, Duration::from_secs(10));
        assert_eq!((code, text), (GONE, format!("hubbubd (pid {}) has ended\n", child.id())));
        child.wait().unwrap();

        let mut child = holder(&pid_file, "trap '' TERM;");
        let (code, text) = told(&pid_file, Duration::from_millis(50));
        assert_eq!(code, STILL_THERE);
        assert!(text.contains("still there after 50ms"), "{text}");
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(told(&pid_file, Duration::from_secs(1)).0, NONE_RAN, "a stale file is not signalled");
    }
}
