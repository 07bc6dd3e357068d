//! The `status` subcommand: finds the running servers and queries their statistics.

use super::ReadyInfo;
use super::find::{self, FoundServer};
use super::owner::act_as_owner;
use super::pid_file::{self, PidFileState};
use crate::config::ServerSelector;
use anyhow::{anyhow, bail};
use hubbub_cluster::peer_port::on_loopback;
use hubbub_net::tls::certificates;
use hubbub_shared::clock;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::event::Incoming;
use hubbub_shared::protocol::reply::StatsReply;
use hubbub_shared::run_file::TOKEN_FILE;
use serde::Serialize;
use serde_json::json;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const EXIT_RUNNING: u8 = 0;
const EXIT_NOT_RUNNING: u8 = 1;
const EXIT_NOT_RESPONDING: u8 = 3;
/// How long to wait for the response. A healthy server needs about a millisecond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The read limit. The greeting and the response normally total a few hundred bytes.
const MAX_RESPONSE_BYTES: u64 = 64 << 10;

/// The output of `--json`.
#[derive(Default, Serialize)]
struct StatusReport {
    running: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    stale_pid_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pid: Option<u32>,
    /// The name and addresses of the server, once it is ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    serving: Option<ReadyInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stats: Option<StatsReply>,
    /// Why the latest order of a certificate for `--domain` has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    acme_error: Option<String>,
    /// Why the statistics could not be fetched.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl StatusReport {
    fn exit_code(&self) -> u8 {
        match (self.running, &self.problem) {
            (false, _) => EXIT_NOT_RUNNING,
            (true, Some(_)) => EXIT_NOT_RESPONDING,
            (true, None) => EXIT_RUNNING,
        }
    }
}

/// The output of `--json` when several servers are running.
#[derive(Serialize)]
struct Reports<'a> {
    running: bool,
    servers: Vec<&'a StatusReport>,
}

/// Prints the status of every server that matches `selector`, and returns the exit code.
pub fn status(selector: &ServerSelector, json: bool, out: &mut impl Write) -> anyhow::Result<u8> {
    match find::find(selector)? {
        FoundServer::PidFile(pid_file) => print_status(query_status(&pid_file)?, json, out),
        FoundServer::NoneInCluster(cluster) => {
            let status = ServerStatus {
                report: StatusReport::default(),
                text: format!("no matching server in cluster {cluster} is running\n"),
            };
            print_status(status, json, out)
        }
        FoundServer::Several(running) => {
            let mut statuses = running
                .iter()
                .map(|server| query_status(&server.pid_file))
                .collect::<Result<Vec<_>, _>>()?;
            // Skip servers that have exited in the meantime.
            statuses.retain(|status| status.report.running);

            let code = statuses
                .iter()
                .map(|status| status.report.exit_code())
                .max()
                .unwrap_or(EXIT_NOT_RUNNING);
            if json {
                let servers: Vec<&StatusReport> =
                    statuses.iter().map(|status| &status.report).collect();
                let running = !servers.is_empty();
                print_json(out, &Reports { running, servers })?;
            } else {
                let texts: Vec<&str> = statuses.iter().map(|status| status.text.as_str()).collect();
                out.write_all(texts.join("\n").as_bytes())?;
            }
            Ok(code)
        }
    }
}

/// Prints the status of one server, and returns the exit code.
fn print_status(status: ServerStatus, json: bool, out: &mut impl Write) -> anyhow::Result<u8> {
    let ServerStatus { report, text } = status;
    if json {
        print_json(out, &report)?;
    } else {
        out.write_all(text.as_bytes())?;
    }
    Ok(report.exit_code())
}

fn print_json(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *out, value)?;
    writeln!(out)
}

/// The status of one server as a JSON report and as text.
struct ServerStatus {
    report: StatusReport,
    text: String,
}

fn query_status(pid_file: &Path) -> io::Result<ServerStatus> {
    act_as_owner(&pid_file.with_file_name("."))?;
    let server = match pid_file::probe(pid_file)? {
        PidFileState::Running(server) => server,
        PidFileState::NotRunning { stale } => {
            let stale_pid_file = stale.then(|| pid_file.to_owned());
            let report = StatusReport {
                stale_pid_file,
                ..StatusReport::default()
            };
            let note = if stale {
                "; the file was left behind by a crash"
            } else {
                ""
            };
            let text = format!(
                "no server is running with the pid file {}{note}\n",
                pid_file.display()
            );
            return Ok(ServerStatus { report, text });
        }
    };

    let response = match &server.ready_info {
        None => Err(anyhow!("the server is still starting")),
        Some(info) => {
            // The operator token is next to the pid file unless `--pid-file` is set. Without the
            // token, the server may withhold its statistics.
            let token = std::fs::read_to_string(pid_file.with_file_name(TOKEN_FILE)).ok();
            request_stats(info.client_addr, token.as_deref().map(str::trim))
        }
    };

    let acme_error = server
        .ready_info
        .as_ref()
        .and_then(|info| std::fs::read_to_string(hubbub_acme::error_file(info.tls.as_ref()?)).ok());

    let mut text = format!("pid       {}\n", server.pid);
    if let Some(info) = &server.ready_info {
        text += &format!(
            "name      {}\naddress   {}\n",
            escape_text(&info.name),
            info.client_addr
        );
        if let Some(peer_addr) = info.peer_addr {
            text += &format!("peer port {peer_addr}\n");
        }
        if let Some(database) = &info.database {
            text += &format!("database  {}\n", escape_text(database));
        }
        // The fingerprint is omitted if this user cannot read the certificate. It can also be found
        // in the server's log.
        if let Some(Ok(fingerprint)) = info.tls.as_deref().map(certificates::fingerprint) {
            text += &format!("tls       {fingerprint}\n");
        }
    }
    if let Some(error) = &acme_error {
        text += &format!("acme      {}\n", escape_text(error));
    }
    match &response {
        Ok(None) => text += "counters  hidden; TLS and a login are required\n",
        Ok(Some(stats)) => {
            let uptime = Duration::from_secs(stats.uptime_s.clamp(0.0, u32::MAX.into()) as u64);
            text += &format!(
                "uptime    {}\nclients   {}\nchannels  {}\nmessages  {} in, {} out\n",
                humantime::format_duration(uptime),
                stats.clients,
                stats.channels,
                stats.messages_in,
                stats.messages_out
            );
            // `ok` only means that deliveries are being sent, and not that they reach anybody.
            let paging = match stats.paging.as_str() {
                "ok" => "running; hubbub oncall shows whom it reaches",
                problem => problem,
            };
            text += &format!("paging    {}\n", escape_text(paging));
            if let Some(url) = &stats.setup_url {
                text += &format!("set-up    {}\n", escape_text(url));
            }
        }
        Err(error) => text += &format!("problem   {error:#}\n"),
    }

    let (stats, problem) = match response {
        Ok(stats) => (stats, None),
        Err(error) => (None, Some(format!("{error:#}"))),
    };
    let report = StatusReport {
        running: true,
        stale_pid_file: None,
        pid: Some(server.pid),
        serving: server.ready_info,
        stats,
        acme_error,
        problem,
    };
    Ok(ServerStatus { report, text })
}

/// Sends a `stats` command to the client port, after logging in with `token` if there is one.
/// Returns `None` if the server responds but denies permission.
fn request_stats(addr: SocketAddr, token: Option<&str>) -> anyhow::Result<Option<StatsReply>> {
    let deadline = clock::now() + RESPONSE_TIMEOUT;
    let no_response = |error: io::Error| match error.kind() {
        // The error kind of a socket timeout depends on the platform.
        ErrorKind::WouldBlock | ErrorKind::TimedOut => {
            anyhow!(
                "no response from {addr} within {} s",
                RESPONSE_TIMEOUT.as_secs()
            )
        }
        _ => anyhow!("no response from {addr}: {error}"),
    };

    let mut stream =
        TcpStream::connect_timeout(&on_loopback(addr), RESPONSE_TIMEOUT).map_err(no_response)?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    let login = token.map(|token| format!("{}\n", json!({ "op": "login", "token": token })));
    let request = login.unwrap_or_default() + "{\"op\":\"stats\",\"id\":1}\n";
    stream.write_all(request.as_bytes()).map_err(no_response)?;

    let mut lines = BufReader::new(
        DeadlineReader {
            stream: &stream,
            deadline,
        }
        .take(MAX_RESPONSE_BYTES),
    );
    let mut line = String::new();
    loop {
        line.clear();
        if lines.read_line(&mut line).map_err(no_response)? == 0 {
            bail!("{addr} closed the connection without responding");
        }
        if let Ok(Incoming::Reply {
            re: Some(id),
            result,
        }) = Incoming::parse(line.as_bytes())
            && id.get() == "1"
        {
            match result.map(|stats| serde_json::from_str(stats.get())) {
                Ok(Ok(stats)) => return Ok(Some(stats)),
                Ok(Err(_)) => continue,
                Err(error) if error.code == Code::NotAllowed => return Ok(None),
                Err(error) => bail!("request rejected: {}", escape_text(&error.message)),
            }
        }
        // Skip greetings and notices, unless the line is an error that the server sends before it
        // closes the connection, for example because it is full.
        if let Some(error) = ProtocolError::from_closing_line(line.as_bytes()) {
            if error.code == Code::NotAllowed {
                return Ok(None);
            }
            let reason = escape_text(&error.message);
            bail!("{addr} rejected the connection: {reason}");
        }
    }
}

/// A reader with one deadline for all reads, so that a slow trickle of bytes cannot extend the
/// timeout.
struct DeadlineReader<'a> {
    stream: &'a TcpStream,
    deadline: Instant,
}

impl Read for DeadlineReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let remaining = self.deadline.saturating_duration_since(clock::now());
        if remaining.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        self.stream.set_read_timeout(Some(remaining))?;
        self.stream.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::PidFile;
    use super::super::tests::example;
    use super::*;
    use std::net::TcpListener;
    use std::thread;

    fn run_status(pid_file: &Path, json: bool) -> (u8, String) {
        let mut out = Vec::new();
        let code = print_status(query_status(pid_file).unwrap(), json, &mut out).unwrap();
        (code, String::from_utf8(out).unwrap())
    }

    /// Starts a fake server that holds a pid file and responds to one connection with
    /// `canned_response`. Its thread returns the request that it received.
    fn fake_server(
        dir: &Path,
        canned_response: &'static str,
    ) -> (PidFile, thread::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let guard = PidFile::acquire(&dir.join("hubbubd.pid")).unwrap();
        guard
            .write_ready_info(&ReadyInfo {
                client_addr: listener.local_addr().unwrap(),
                ..example()
            })
            .unwrap();
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = String::new();
            BufReader::new(&stream).read_line(&mut request).unwrap();
            stream.write_all(canned_response.as_bytes()).unwrap();
            // Keep the connection open until the client closes it or times out.
            let _ = stream.read(&mut [0]);
            request
        });
        (guard, server)
    }

    #[test]
    fn reports_statistics_of_running_server() {
        let dir = tempfile::tempdir().unwrap();
        let canned_response = "* welcome\n\
            {\"event\":\"notice\",\"code\":\"welcome\",\"message\":\"hi\"}\n\
            {\"re\":1,\"ok\":{\"server\":\"alpha\",\"version\":\"0.1.0\",\"pid\":9,\
            \"uptime_s\":3723.9,\"clients\":3,\"clients_total\":9,\"clients_refused\":0,\
            \"channels\":4,\"subscriptions\":5,\"patterns\":1,\"messages_in\":70,\
            \"messages_out\":210,\"bytes_in\":1,\"bytes_out\":2,\"slow_consumers\":0,\
            \"errors\":0,\"services\":2,\"requests_open\":0,\"requests_total\":0,\
            \"history_bytes\":0,\"paging\":\"ok\"}}\n";
        let (guard, server) = fake_server(dir.path(), canned_response);
        let pid_file = dir.path().join("hubbubd.pid");
        let (code, text) = run_status(&pid_file, false);
        assert_eq!(code, EXIT_RUNNING);
        for line in [
            "uptime    1h 2m 3s",
            "clients   3",
            "channels  4",
            "messages  70 in, 210 out",
            "paging    running; hubbub oncall shows whom it reaches",
        ] {
            assert!(text.lines().any(|l| l == line), "{text}");
        }
        assert!(
            text.starts_with(&format!(
                "pid       {}\nname      alpha\n",
                std::process::id()
            )),
            "{text}"
        );
        assert_eq!(server.join().unwrap(), "{\"op\":\"stats\",\"id\":1}\n");

        drop(guard);
        let (_guard, _server) = fake_server(dir.path(), canned_response);
        let (code, json) = run_status(&pid_file, true);
        let report: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!(
            (code, &report["running"], &report["stats"]["clients"]),
            (0, &true.into(), &3.into())
        );
        assert_eq!(report["serving"]["name"], "alpha");
    }

    #[test]
    fn reports_rejection_or_missing_response() {
        let cases = [
            (
                "{\"re\":1,\"error\":{\"code\":\"draining\",\"message\":\"this server ends\"}}\n",
                "this server ends",
            ),
            ("* welcome\n", "within 2 s\n"),
        ];
        for (canned_response, problem) in cases {
            let dir = tempfile::tempdir().unwrap();
            let (_guard, server) = fake_server(dir.path(), canned_response);
            let (code, text) = run_status(&dir.path().join("hubbubd.pid"), false);
            assert_eq!(code, EXIT_NOT_RESPONDING);
            assert!(text.contains(problem), "{text}");
            server.join().unwrap();
        }
        let dir = tempfile::tempdir().unwrap();
        let guard = PidFile::acquire(&dir.path().join("hubbubd.pid")).unwrap();
        let (code, text) = run_status(&dir.path().join("hubbubd.pid"), false);
        assert_eq!(
            (code, text.contains("still starting")),
            (EXIT_NOT_RESPONDING, true)
        );
        let closed = hubbub_testkit::port::reserve();
        guard
            .write_ready_info(&ReadyInfo {
                client_addr: closed,
                ..example()
            })
            .unwrap();
        assert_eq!(
            run_status(&dir.path().join("hubbubd.pid"), true).0,
            EXIT_NOT_RESPONDING
        );
    }

    #[test]
    fn reports_missing_or_stale_pid_file() {
        let dir = tempfile::tempdir().unwrap();
        let pid_file = dir.path().join("hubbubd.pid");
        assert_eq!(
            run_status(&pid_file, true),
            (EXIT_NOT_RUNNING, "{\"running\":false}\n".into())
        );
        std::fs::write(&pid_file, "1\n").unwrap();
        let (code, text) = run_status(&pid_file, false);
        assert_eq!(code, EXIT_NOT_RUNNING);
        assert!(text.contains("left behind by a crash"), "{text}");
    }
}
