//! `hubbub legacy blob status` and `hubbub legacy blob shutdown`, which inspect and stop local
//! servers for the blob protocol.
//!
//! Each server registers by writing a *run file* to the runtime directory, and holds a lock on its
//! pid file while it runs. `shutdown` stops a server only if `hubbub legacy blob start` launched
//! it.

use async_io::Timer;
use chrono::{DateTime, Local};
use futures::{FutureExt, pin_mut, select_biased};
use hubbub_console::connect::Globals;
use hubbub_console::exit::{Exit, Failure};
use hubbub_console::local_servers::{LiveServer, run_files};
use hubbub_console::output::{Output, print_result};
use hubbub_console::progress::StatusLine;
use hubbub_console::table::format_seconds;
use hubbub_shared::run_file::RunFile;
use hubbub_shared::{clock, legacy};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use uuid::Uuid;

/// The protocol name. `hubbub legacy blob start` also uses it as the server name and the cluster
/// name.
pub(super) const BLOB: &str = legacy::BLOB.name;
/// The default `--timeout` for `shutdown`, long enough for the server to drain.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);
/// The redraw interval of the progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// A running server with a blob listener.
pub(super) struct BlobServer {
    /// The server's entry in the runtime directory.
    pub run_file: RunFile,
    /// The address of the blob listener.
    pub addr: SocketAddr,
    process: LiveServer,
}

impl BlobServer {
    /// Returns `true` if the server was launched by `hubbub legacy blob start`.
    pub(super) fn is_managed(&self) -> bool {
        let is_blob = |name: &str| name.eq_ignore_ascii_case(BLOB);
        is_blob(&self.run_file.ready.name) && is_blob(&self.run_file.cluster)
    }

    /// Returns `true` if the blob listener accepts connections at `at`.
    fn listens_on(&self, at: SocketAddr) -> bool {
        let is_wildcard = self.addr.ip().is_unspecified();
        self.addr.port() == at.port() && (is_wildcard || self.addr.ip() == at.ip())
    }

    /// Formats the pid and address, as in `pid 123, 127.0.0.1:9500`.
    pub(super) fn pid_and_addr(&self) -> String {
        format!("pid {}, {}", self.run_file.ready.pid, self.addr)
    }

    /// Returns the start time, taken from the timestamp in the run file's ID. The ID is a UUIDv7
    /// that the server generates at startup.
    fn started_at(&self) -> Option<DateTime<Local>> {
        let (seconds, _) = Uuid::parse_str(&self.run_file.id)
            .ok()?
            .get_timestamp()?
            .to_unix();
        Some(DateTime::from_timestamp(i64::try_from(seconds).ok()?, 0)?.with_timezone(&Local))
    }

    fn status_line(&self, now: DateTime<Local>) -> String {
        let since = self.started_at().map_or(String::new(), |since| {
            let age = format_seconds((now - since).as_seconds_f64());
            format!(", since {} ({age})", since.format("%Y-%m-%d %H:%M:%S"))
        });
        if self.is_managed() {
            format!("blob server running: {}{since}", self.pid_and_addr())
        } else {
            let name = &self.run_file.ready.name;
            format!(
                "blob protocol served by the hub {name}: {}{since}",
                self.pid_and_addr()
            )
        }
    }

    fn json(&self, now: DateTime<Local>) -> Value {
        let since = self.started_at();
        json!({
            "running": true,
            "pid": self.run_file.ready.pid,
            "address": self.addr,
            "name": self.run_file.ready.name,
            "cluster": self.run_file.cluster,
            // `own` is true if `hubbub legacy blob start` launched the server.
            "own": self.is_managed(),
            "since": since.map(|since| since.to_rfc3339()),
            "uptime_s": since.map(|since| (now - since).num_seconds().max(0)),
            "data_dir": self.run_file.data_dir,
        })
    }

    /// Returns the error message for an attempt to stop a server that `start` did not launch.
    fn unmanaged_message(&self) -> String {
        let cluster = &self.run_file.cluster;
        let info = &self.run_file.ready;
        format!(
            "the server at {} is the hub {} (pid {}), which was not started by `hubbub legacy \
             blob start`; stop it with `hubbubd shutdown --name {} --cluster {cluster}`",
            self.addr, info.name, info.pid, info.name
        )
    }
}

/// Returns the running servers that have a blob listener. A server launched by
/// `hubbub legacy blob start` is listed first.
pub(super) fn find_servers(globals: &Globals) -> Vec<BlobServer> {
    let to_server = |run_file: RunFile| {
        let addr = *run_file.ready.legacy.get(BLOB)?;
        Some(BlobServer {
            addr,
            process: LiveServer::from_run_file(&run_file)?,
            run_file,
        })
    };
    let mut servers: Vec<BlobServer> = run_files(&globals.runtime_dir())
        .into_iter()
        .filter_map(to_server)
        .collect();
    servers.sort_by_key(|server| !server.is_managed());
    servers
}

/// Returns the running servers that listen on `at`, or all running servers if `at` is `None`.
fn find_servers_at(globals: &Globals, at: Option<SocketAddr>) -> Vec<BlobServer> {
    let mut servers = find_servers(globals);
    servers.retain(|server| at.is_none_or(|at| server.listens_on(at)));
    servers
}

fn addr_suffix(at: Option<SocketAddr>) -> String {
    at.map_or(String::new(), |at| format!(" at {at}"))
}

/// Runs `hubbub legacy blob status`.
pub(super) fn status(globals: &Globals, at: Option<SocketAddr>) -> Result<Exit, Failure> {
    let servers = find_servers_at(globals, at);
    let now = clock::local();

    let mut out = Output::lock();
    if globals.json {
        // The output describes the first server, and lists any further servers under `others`.
        let mut entries = servers.iter().map(|server| server.json(now));
        let mut first = entries
            .next()
            .unwrap_or_else(|| json!({ "running": false }));
        let others: Vec<Value> = entries.collect();
        if !others.is_empty() {
            first["others"] = others.into();
        }
        out.text(&format!("{first}\n"))?;
    } else {
        for server in &servers {
            out.text(&format!("{}\n", server.status_line(now)))?;
        }
        if servers.is_empty() {
            out.text(&format!("blob server not running{}\n", addr_suffix(at)))?;
        }
    }
    out.flush()?;
    Ok(if servers.is_empty() {
        Exit::Rejected
    } else {
        Exit::Success
    })
}

/// Runs `hubbub legacy blob shutdown`.
pub(super) async fn shutdown(globals: &Globals, at: Option<SocketAddr>) -> Result<(), Failure> {
    let mut servers = find_servers_at(globals, at);
    let Some(index) = servers.iter().position(BlobServer::is_managed) else {
        let not_running = || format!("the blob server is not running{}", addr_suffix(at));
        let message = servers
            .first()
            .map_or_else(not_running, BlobServer::unmanaged_message);
        return Err(Failure::rejected(message));
    };

    let server = servers.swap_remove(index);
    let pid = server.run_file.ready.pid;
    let target = i32::try_from(pid)
        .ok()
        .and_then(Pid::from_raw)
        .expect("a running process has a valid pid");
    // `find_servers_at` has just verified that the server holds the lock on its pid file, so the
    // pid has not been reused by another process.
    kill_process(target, Signal::TERM).map_err(|error| {
        Failure::usage(format!(
            "cannot stop the blob server ({}): {error}",
            server.pid_and_addr()
        ))
    })?;
    let timeout = globals.timeout.unwrap_or(SHUTDOWN_TIMEOUT);
    wait_for_exit(server.process, pid, timeout).await?;

    let result = json!({ "ended": true, "pid": pid, "address": server.addr });
    print_result(globals.json, &result, |out| {
        out.line(&format!("blob server ended: pid {pid}, {}", server.addr))
    })
}

async fn wait_for_exit(process: LiveServer, pid: u32, timeout: Duration) -> Result<(), Failure> {
    let started = clock::now();
    let mut status = StatusLine::default();
    // This waits in `flock`, which cannot time out. If `timeout` expires, the blocked thread is
    // abandoned and ends when this process exits.
    let exited = async_std::task::spawn_blocking(move || process.wait_for_exit()).fuse();
    pin_mut!(exited);
    loop {
        let remaining = timeout.saturating_sub(clock::since(started));
        if remaining.is_zero() {
            return Err(Failure::timeout(format!(
                "the blob server (pid {pid}) is still running {} after SIGTERM",
                humantime::format_duration(timeout)
            )));
        }
        select_biased! {
            result = exited => {
                return result.map_err(|error| {
                    Failure::usage(format!("cannot wait for pid {pid}: {error}"))
                });
            }
            _ = FutureExt::fuse(Timer::after(remaining.min(PROGRESS_INTERVAL))) => {
                let elapsed = format_seconds(clock::since(started).as_secs_f64());
                status.show(format!("waiting for pid {pid} to stop, {elapsed}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use chrono::TimeDelta;
    use std::fs::File;

    fn server(dir: &std::path::Path, name: &str, cluster: &str) -> BlobServer {
        let id = Uuid::now_v7().to_string();
        let content = json!({
            "id": id, "cluster": cluster, "pid": 7, "name": name, "origin": "blob-1",
            "client_addr": "127.0.0.1:1", "peer_addr": null, "legacy": { "blob": "127.0.0.1:9500" },
            "data_dir": "/d", "pid_file": "/d/hubbubd.pid",
        });
        let run_file = RunFile::parse(&id, content.to_string().as_bytes()).unwrap();
        let pid_file = dir.join("pid");
        std::fs::write(&pid_file, "7").unwrap();
        let lock = File::open(&pid_file).unwrap();
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).unwrap();
        let process = LiveServer::from_run_file(&RunFile {
            pid_file,
            ..run_file.clone()
        })
        .unwrap();
        BlobServer {
            addr: run_file.ready.legacy["blob"],
            run_file,
            process,
        }
    }

    #[test]
    fn managed_server_is_distinguished_from_other_hubs() {
        let dir = tempfile::tempdir().unwrap();
        let managed = server(dir.path(), "blob", "blob");
        let now = managed.started_at().unwrap() + TimeDelta::seconds(302);
        assert!(managed.is_managed());
        let since = managed.started_at().unwrap().format("%Y-%m-%d %H:%M:%S");
        let line = format!("blob server running: pid 7, 127.0.0.1:9500, since {since} (5m 2s)");
        assert_eq!(managed.status_line(now), line);
        assert_eq!(
            (&managed.json(now)["uptime_s"], &managed.json(now)["own"]),
            (&302.into(), &true.into())
        );
        let other = server(dir.path(), "alpha", "hubbub");
        assert!(!other.is_managed());
        assert!(
            other
                .status_line(now)
                .starts_with("blob protocol served by the hub alpha: pid 7, ")
        );
        assert!(
            other
                .unmanaged_message()
                .contains("`hubbubd shutdown --name alpha --cluster hubbub`")
        );
    }
}
