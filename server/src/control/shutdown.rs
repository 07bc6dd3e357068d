//! The `shutdown` subcommand: signals a running server and waits for it to exit.

use super::find::{self, FoundServer, ambiguity_message};
use super::pid_file::{self, PidFileState, RunningServer};
use crate::config::{DEFAULT_CLUSTER, ServerSelector};
use anyhow::{Context, bail};
use hubbub_shared::clock;
use hubbub_shared::run_file::RunFile;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use std::fs;
use std::io::{IsTerminal, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

const EXIT_STOPPED: u8 = 0;
const EXIT_NOT_RUNNING: u8 = 1;
const EXIT_STILL_RUNNING: u8 = 4;
/// How often to update the progress line on a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Stops the selected server. With `all`, also stops the other servers of its cluster on this
/// machine, one at a time. Waits up to `timeout` for each server, and returns the exit code.
///
/// # Errors
/// Fails without stopping anything if the selection is ambiguous: several servers match and `all`
/// is not set, they belong to different clusters, or the pid file is not that of the named server.
pub fn shutdown(
    selector: &ServerSelector,
    all: bool,
    timeout: Duration,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let running = find::running_servers(selector)?;
    let pid_file = match find::find(selector)? {
        FoundServer::PidFile(pid_file) => pid_file,
        FoundServer::NoneInCluster(cluster) => {
            writeln!(out, "no matching server in cluster {cluster} is running")?;
            return Ok(EXIT_NOT_RUNNING);
        }
        FoundServer::Several(servers) if !all => bail!(ambiguity_message(&servers, selector)),
        FoundServer::Several(servers)
            if servers
                .iter()
                .all(|server| in_cluster(server, &servers[0].cluster)) =>
        {
            servers[0].pid_file.clone()
        }
        FoundServer::Several(_) => {
            bail!("servers of several clusters are running; choose one with --cluster")
        }
    };
    let absolute_pid_file = std::path::absolute(&pid_file)?;
    let selected = running
        .iter()
        .find(|server| server.pid_file == absolute_pid_file);

    let mut code = stop_server(&pid_file, timeout, out)?;
    let cluster = match selected {
        Some(server) => &server.cluster,
        // The selected server is not running, but `--all` must still stop the rest of its cluster.
        None if all && code == EXIT_NOT_RUNNING => match &selector.cluster {
            Some(cluster) => cluster,
            None if !selector.has_explicit_path && selector.name.is_none() => DEFAULT_CLUSTER,
            None => {
                writeln!(
                    out,
                    "to stop the other servers in its cluster, specify --cluster"
                )?;
                return Ok(code);
            }
        },
        None => return Ok(code),
    };

    let others = running
        .iter()
        .filter(|server| in_cluster(server, cluster) && server.pid_file != absolute_pid_file);
    if all {
        for server in others {
            let server_code = stop_server(&server.pid_file, timeout, out)?;
            if code == EXIT_NOT_RUNNING || server_code == EXIT_STILL_RUNNING {
                code = server_code;
            }
        }
    } else {
        let names: Vec<_> = others.map(|server| server.ready.name.as_str()).collect();
        if !names.is_empty() {
            writeln!(
                out,
                "still running in cluster {cluster}: {}; use `shutdown --all` to stop them",
                names.join(", ")
            )?;
        }
    }
    Ok(code)
}

fn in_cluster(server: &RunFile, cluster: &str) -> bool {
    server.cluster.eq_ignore_ascii_case(cluster)
}

/// Sends SIGTERM to the server that holds `pid_file` and waits for it to exit.
fn stop_server(pid_file: &Path, timeout: Duration, out: &mut impl Write) -> anyhow::Result<u8> {
    let server = match pid_file::probe(pid_file)? {
        PidFileState::Running(server) => server,
        PidFileState::NotRunning { .. } => {
            writeln!(
                out,
                "no server is running with the pid file {}",
                pid_file.display()
            )?;
            return Ok(EXIT_NOT_RUNNING);
        }
    };
    let pid = server.pid;
    send_sigterm(&server, pid_file)?;

    let started = clock::now();
    let on_terminal = std::io::stderr().is_terminal();
    let exited = server.wait_for_exit(timeout, PROGRESS_INTERVAL, || {
        if on_terminal {
            eprint!(
                "\rwaiting for hubbubd (pid {pid}) to stop… {} s",
                clock::since(started).as_secs()
            );
        }
    })?;
    if on_terminal && clock::since(started) >= PROGRESS_INTERVAL {
        eprintln!();
    }

    if exited {
        writeln!(out, "hubbubd (pid {pid}) stopped")?;
        return Ok(EXIT_STOPPED);
    }
    let timeout = humantime::format_duration(timeout);
    writeln!(
        out,
        "hubbubd (pid {pid}) is still running after {timeout}; force it to stop with `kill -KILL \
         {pid}`"
    )?;
    Ok(EXIT_STILL_RUNNING)
}

fn send_sigterm(server: &RunningServer, pid_file: &Path) -> anyhow::Result<()> {
    let process_uid = fs::metadata(format!("/proc/{}", server.pid))
        .map(|process| process.uid())
        .ok();
    if !is_trusted(server.owner, geteuid().as_raw(), process_uid) {
        bail!(
            "the pid file {} and the process it names belong to different users",
            pid_file.display()
        );
    }
    let pid = i32::try_from(server.pid).ok().and_then(Pid::from_raw);
    let pid = pid.context("the pid file contains no process ID")?;
    match kill_process(pid, Signal::TERM) {
        // `ESRCH` means that the process exited after the probe.
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => {
            Err(error).with_context(|| format!("cannot signal the server (pid {})", server.pid))
        }
    }
}

/// Returns `true` if it is safe to signal the process named in a pid file.
///
/// The file's owner could have written any pid into it. The owner must therefore be root, the
/// caller, or the user who runs that process.
fn is_trusted(file_uid: u32, caller_uid: u32, process_uid: Option<u32>) -> bool {
    file_uid == 0 || file_uid == caller_uid || Some(file_uid) == process_uid
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::process::{Child, Command, Stdio};

    /// Spawns a process that locks its pid file as a server does. `setup` is shell code to run
    /// first.
    fn spawn_fake_server(pid_file: &Path, setup: &str) -> Child {
        let file = std::fs::File::create(pid_file).unwrap();
        file.lock().unwrap();
        // The builtin `read` blocks without forking a child, which would inherit the lock.
        let child = Command::new("sh")
            .args(["-c", &format!("{setup} echo $$; read line")])
            .stdout(file)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let deadline = clock::now() + Duration::from_secs(10);
        while !matches!(pid_file::probe(pid_file), Ok(PidFileState::Running(_))) {
            assert!(clock::now() < deadline, "the fake server did not start");
            std::thread::sleep(Duration::from_millis(5));
        }
        child
    }

    fn run_shutdown(pid_file: &Path, timeout: Duration) -> (u8, String) {
        let mut out = Vec::new();
        let code = stop_server(pid_file, timeout, &mut out).unwrap();
        (code, String::from_utf8(out).unwrap())
    }

    #[test]
    fn another_users_pid_file_is_not_trusted() {
        let root = 0;
        let user = 1000;
        let other = 1001;
        assert!(is_trusted(root, user, Some(user)) && is_trusted(user, user, None));
        assert!(
            is_trusted(user, root, Some(user)),
            "root may stop any user's server"
        );
        assert!(!is_trusted(other, user, Some(user)) && !is_trusted(other, root, Some(user)));
        assert!(!is_trusted(other, user, None));
    }

    #[test]
    fn exit_code_reflects_outcome() {
        let dir = tempfile::tempdir().unwrap();
        let pid_file = dir.path().join("hubbubd.pid");
        assert_eq!(
            run_shutdown(&pid_file, Duration::from_secs(1)).0,
            EXIT_NOT_RUNNING
        );

        let mut child = spawn_fake_server(&pid_file, "");
        let (code, text) = run_shutdown(&pid_file, Duration::from_secs(10));
        assert_eq!(
            (code, text),
            (
                EXIT_STOPPED,
                format!("hubbubd (pid {}) stopped\n", child.id())
            )
        );
        child.wait().unwrap();

        let mut child = spawn_fake_server(&pid_file, "trap '' TERM;");
        let (code, text) = run_shutdown(&pid_file, Duration::from_millis(50));
        assert_eq!(code, EXIT_STILL_RUNNING);
        assert!(text.contains("still running after 50ms"), "{text}");
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(
            run_shutdown(&pid_file, Duration::from_secs(1)).0,
            EXIT_NOT_RUNNING,
            "a stale pid is not signaled"
        );
    }
}
