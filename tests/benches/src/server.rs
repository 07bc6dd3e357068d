//! Server processes under test: locating, starting, CPU pinning, and measurement through `/proc`.
//!
//! Every run of a scenario starts fresh servers.

use crate::peers::{Feature, Launch, Pair, Peer, Role};
use anyhow::{Context, Result, bail, ensure};
use hubbub_tests::environment::postgres::{self, Postgres};
use hubbub_tests::process::Process;
use rustix::fs::statfs;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
use rustls::{ClientConfig, RootCertStore};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The core that servers are pinned to.
pub const SERVER_CORE: usize = 0;
/// The core that the load generator is pinned to.
pub const LOAD_CORE: usize = 1;

/// The `statfs` type of tmpfs.
const TMPFS_MAGIC: i64 = 0x0102_1994;

/// How long a server may take to accept its first connection.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The interval at which a server's CPU time is sampled, to find out whether it is idle.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// The CPU time per [`IDLE_INTERVAL`] above which a server is busy: more than one clock tick.
const BUSY_SECONDS: f64 = 0.015;
/// The share of a core that an idle server may use on average. With PostgreSQL, it is about 2 %.
const MAX_IDLE_UTILIZATION: f64 = 0.05;
/// How long a server may stay busy after it has started or its load has ended.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// A running server process. It is killed on drop.
pub(crate) struct Server {
    child: Child,
    dir: TempDir,
    /// The PostgreSQL primary and replica, if the server uses them.
    database: Option<[Postgres; 2]>,
    pub addr: SocketAddr,
}

/// The servers of one run: a single server or a two-node cluster.
///
/// In a cluster, publishers connect to the first server and subscribers to the second.
pub(crate) struct Deployment {
    servers: Vec<Server>,
    /// The clients' TLS configuration, if the scenario uses TLS.
    pub tls: Option<Arc<ClientConfig>>,
    /// A directory shared by the servers. Declared last, so that it is removed after they exit.
    _shared: TempDir,
}

impl Deployment {
    /// Starts the servers for a scenario that requires the feature `needs`. On return they are
    /// listening, but may not be connected to each other yet.
    pub(crate) fn start(peer: &Peer, program: &Path, needs: Feature) -> Result<Deployment> {
        let shared = temp_dir()?;
        let certificate = (needs == Feature::Tls).then(|| shared.path().join("certificate.pem"));
        let tls = certificate
            .as_deref()
            .map(generate_certificate)
            .transpose()?;

        let mut servers = Vec::new();
        if needs == Feature::Cluster {
            let mut other_port = None;
            for name in ["alpha", "beta"] {
                let port = free_port()?;
                let pair = Pair {
                    shared: shared.path(),
                    name,
                    port,
                    other_port,
                };
                servers.push(Server::start(peer, program, None, Some(pair))?);
                other_port = Some(port);
            }
        } else {
            servers.push(Server::start(peer, program, certificate.as_deref(), None)?);
        }

        Ok(Deployment {
            servers,
            tls,
            _shared: shared,
        })
    }

    /// Returns `true` for a two-node cluster.
    pub(crate) fn is_cluster(&self) -> bool {
        self.servers.len() == 2
    }

    /// Returns the server that publishers connect to.
    pub(crate) fn first(&self) -> &Server {
        &self.servers[0]
    }

    /// Returns the server that subscribers connect to.
    pub(crate) fn last(&self) -> &Server {
        &self.servers[self.servers.len() - 1]
    }

    /// Returns each server's CPU time in seconds, at clock tick resolution. The second value is
    /// zero for a single server.
    pub(crate) fn cpu(&self) -> Result<[f64; 2]> {
        let mut used = [0.0; 2];
        for (used, server) in used.iter_mut().zip(&self.servers) {
            *used = server.cpu()?;
        }
        Ok(used)
    }

    /// Returns the last log lines of each server, for failure reports.
    pub(crate) fn log_tail(&self) -> String {
        self.servers
            .iter()
            .map(Server::log_tail)
            .collect::<Vec<_>>()
            .join("; ")
    }
}

impl Server {
    /// Starts a server and waits until it is listening and idle.
    fn start(
        peer: &Peer,
        program: &Path,
        certificate: Option<&Path>,
        pair: Option<Pair<'_>>,
    ) -> Result<Server> {
        let dir = temp_dir()?;
        let port = free_port()?;
        let mut command = Command::new(program);
        (peer.configure)(
            &mut command,
            &Launch {
                dir: dir.path(),
                port,
                certificate,
                pair,
            },
        )?;

        let database = peer
            .features
            .contains(&Feature::Postgres)
            .then(start_postgres)
            .transpose()?;
        command.envs(
            database
                .iter()
                .map(|[primary, _]| ("HUBBUB_STORE", primary.url("postgres"))),
        );
        let log = File::create(dir.path().join("log"))?;
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);

        // A child inherits the CPU affinity of the thread that spawns it.
        pin(SERVER_CORE)?;
        let child = command
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()));
        pin(LOAD_CORE)?;
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut server = Server {
            child: child?,
            dir,
            database,
            addr,
        };
        server
            .wait_until_listening()
            .with_context(|| server.log_tail())?;
        // A server may listen before it has finished starting.
        server
            .finish_deferred_work(IDLE_INTERVAL)
            .with_context(|| server.log_tail())?;
        Ok(server)
    }

    fn wait_until_listening(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while TcpStream::connect(self.addr).is_err() {
            if let Some(status) = self.child.try_wait()? {
                bail!("server exited during startup: {status}");
            }
            ensure!(
                Instant::now() < deadline,
                "server is not listening after {} s",
                START_TIMEOUT.as_secs()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Returns the CPU time in seconds, at clock tick resolution. It includes exited children, such
    /// as those in which Redis rewrites its log.
    fn cpu(&self) -> Result<f64> {
        cpu_field_seconds(&self.child.id().to_string(), 4)
    }

    /// Returns the CPU time of the server, its PostgreSQL primary and their children, in seconds.
    fn cpu_with_helpers(&self) -> f64 {
        let mut processes = vec![Process(self.child.id())];
        processes.extend(self.database.iter().map(|[primary, _]| primary.process()));
        let children: Vec<_> = processes.iter().flat_map(|p| p.children()).collect();
        // Once a child has exited, its time counts as its parent's.
        let cpu = |Process(pid)| cpu_field_seconds(&pid.to_string(), 4).ok();
        processes.into_iter().chain(children).filter_map(cpu).sum()
    }

    /// Waits until the server and its database have been idle for `min_idle`, and then makes
    /// PostgreSQL write a checkpoint. Returns the time that this work took, without its pauses.
    pub(crate) fn finish_deferred_work(&self, min_idle: Duration) -> Result<Duration> {
        let max_idle_cpu = BUSY_SECONDS.max(min_idle.as_secs_f64() * MAX_IDLE_UTILIZATION);
        let mut busy = Duration::ZERO;
        let mut cpu = self.cpu_with_helpers();
        let mut idle_since = Instant::now();
        let mut cpu_before_idle = cpu;
        let deadline = idle_since + IDLE_TIMEOUT;
        while idle_since.elapsed() < min_idle {
            let start = Instant::now();
            std::thread::sleep(IDLE_INTERVAL);
            let before = std::mem::replace(&mut cpu, self.cpu_with_helpers());
            if cpu - before > BUSY_SECONDS {
                busy += start.elapsed();
            }
            if cpu - cpu_before_idle > max_idle_cpu {
                idle_since = Instant::now();
                cpu_before_idle = cpu;
            }
            ensure!(start < deadline, "the server stays busy without load");
        }

        let start = Instant::now();
        if let Some([primary, _]) = &self.database {
            primary.sql("postgres", "CHECKPOINT");
        }
        Ok(busy + start.elapsed())
    }

    /// Returns the resident set size in bytes.
    pub(crate) fn rss(&self) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let line = status
            .lines()
            .find_map(|l| l.strip_prefix("VmRSS:"))
            .context("no VmRSS")?;
        let kib: u64 = line
            .split_whitespace()
            .next()
            .context("empty VmRSS")?
            .parse()?;
        Ok(kib * 1024)
    }

    /// Returns the size of the server's files, or of its tables in PostgreSQL.
    pub(crate) fn bytes_on_disk(&self) -> Result<u64> {
        if let Some([primary, _]) = &self.database {
            let query = "SELECT sum(pg_table_size(oid)) FROM pg_class
                WHERE relnamespace = 'hubbub'::regnamespace AND relkind = 'r'";
            return Ok(primary.sql("postgres", query).parse()?);
        }

        let mut bytes = 0;
        let mut dirs = vec![self.dir.path().to_owned()];
        while let Some(dir) = dirs.pop() {
            for entry in std::fs::read_dir(dir)? {
                let entry = entry?;
                // The server may delete files concurrently.
                let Ok(metadata) = entry.metadata() else {
                    continue;
                };
                if metadata.is_dir() {
                    dirs.push(entry.path());
                } else {
                    bytes += metadata.len();
                }
            }
        }
        Ok(bytes)
    }

    /// Returns the last log lines, for failure reports.
    fn log_tail(&self) -> String {
        let log = std::fs::read(self.dir.path().join("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<_> = log
            .lines()
            .rev()
            .filter(|l| !l.trim().is_empty())
            .take(4)
            .collect();
        let tail = lines.into_iter().rev().collect::<Vec<_>>().join(" | ");
        format!("the server's log ends with: {tail:?}")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Errors mean that the server has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts a primary and a synchronous replica, which may use both cores.
pub(crate) fn start_postgres() -> Result<[Postgres; 2]> {
    let mut both = CpuSet::new();
    both.set(SERVER_CORE);
    both.set(LOAD_CORE);
    sched_setaffinity(None, &both)?;

    let primary = Postgres::start(&[]);
    let replica = primary.replica(&[]);
    primary.enable_synchronous_replication();
    Ok([primary, replica])
}

/// Returns the user and system CPU time of a process, in seconds.
pub(crate) fn cpu_seconds(pid: &str) -> Result<f64> {
    cpu_field_seconds(pid, 2)
}

/// Returns the sum of the first `count` of `utime`, `stime`, `cutime` and `cstime`, in seconds.
pub fn cpu_field_seconds(pid: &str, count: usize) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The command name in parentheses may contain any character. `utime` is field 14.
    let (_, fields) = stat.rsplit_once(") ").context("malformed /proc/PID/stat")?;
    let total_ticks = fields
        .split(' ')
        .skip(11)
        .take(count)
        .map(str::parse::<u64>)
        .sum::<Result<u64, _>>()?;
    Ok(total_ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Measures the CPU use of unrelated processes on the two benchmark cores.
pub(crate) struct BackgroundLoad {
    started: Instant,
    initial_cpu_seconds: f64,
}

impl BackgroundLoad {
    pub(crate) fn start() -> Result<BackgroundLoad> {
        Ok(BackgroundLoad {
            initial_cpu_seconds: BackgroundLoad::background_cpu_seconds()?,
            started: Instant::now(),
        })
    }

    /// Returns the fraction of both cores used since the start. Valid only after all servers have
    /// exited.
    pub(crate) fn utilization(&self) -> Result<f64> {
        let used = BackgroundLoad::background_cpu_seconds()? - self.initial_cpu_seconds;
        Ok((used / self.started.elapsed().as_secs_f64() / 2.0).max(0.0))
    }

    /// Returns the cores' busy time since boot, excluding this process and its exited children.
    fn background_cpu_seconds() -> Result<f64> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        let mut busy = 0;
        for core in [SERVER_CORE, LOAD_CORE] {
            let name = format!("cpu{core} ");
            let line = stat
                .lines()
                .find_map(|l| l.strip_prefix(&name))
                .context("/proc/stat has no such core")?;
            // User, nice and system.
            busy += line
                .split(' ')
                .take(3)
                .map(str::parse::<u64>)
                .sum::<Result<u64, _>>()?;
        }
        let own = cpu_field_seconds("self", 4)?;
        Ok(busy as f64 / rustix::param::clock_ticks_per_second() as f64 - own)
    }
}

/// Returns the path of the executable of a server under test. The error explains how to install it.
pub fn find(peer: &Peer) -> Result<PathBuf, String> {
    if peer.role == Role::Kernel {
        return std::env::current_exe().map_err(|e| e.to_string());
    }
    if peer.features.contains(&Feature::Postgres) {
        let dir =
            postgres::bin_dir().ok_or("PostgreSQL is not installed: apt install postgresql")?;
        if peer.role == Role::Database {
            return Ok(dir.join(peer.program));
        }
    }
    if peer.is_hub() {
        return Ok(hubbub_tests::process::binaries::hubbubd());
    }
    // Daemons are often in `sbin` directories, which only root's `PATH` includes.
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/local/sbin:/usr/sbin:/sbin";
    std::env::split_paths(&path)
        .map(|dir| dir.join(peer.program))
        .find(|program| program.is_file())
        .ok_or_else(|| format!("{} is not installed: {}", peer.program, peer.install))
        .and_then(|program| match version(peer, &program) {
            installed if parse_version(&installed) < peer.min_version => {
                Err(format!("version {installed} is too old: {}", peer.install))
            }
            _ => Ok(program),
        })
}

/// Like [`find`], but the error names the server.
pub fn require(peer: &Peer) -> Result<PathBuf> {
    find(peer).map_err(|error| anyhow::anyhow!("{}: {error}", peer.title))
}

/// Returns a program's version number, such as `2.15.1`.
pub fn version(peer: &Peer, program: &Path) -> String {
    let output = Command::new(program)
        .args(peer.version)
        .stdin(Stdio::null())
        .output();
    let Ok(output) = output else {
        return "unknown".into();
    };
    // nginx prints its version to standard error.
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    version_number(&text).to_owned()
}

/// Returns the first sequence of digits and dots in `text` that has a dot between digits.
pub fn version_number(text: &str) -> &str {
    text.split(|c: char| !c.is_ascii_digit() && c != '.')
        .map(|word| word.trim_matches('.'))
        .find(|word| word.contains('.'))
        .unwrap_or("unknown")
}

/// Returns the major and minor numbers in `version`. Missing numbers are zero.
pub(crate) fn parse_version(version: &str) -> [u32; 2] {
    let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
    [0; 2].map(|_: u32| numbers.next().unwrap_or(0))
}

/// Starts the peer with this key, with its files in `dir`. Returns its address and its process.
pub fn start_peer(key: &str, dir: &Path) -> Result<(SocketAddr, hubbub_tests::Program)> {
    let peer = crate::peers::peer(key);
    let mut command = Command::new(require(peer)?);
    let addr = hubbub_tests::port::reserve();
    let launch = Launch {
        dir,
        port: addr.port(),
        certificate: None,
        pair: None,
    };
    (peer.configure)(&mut command, &launch)?;
    Ok((addr, listen(command, addr)))
}

/// Starts a server, and waits until it listens on `addr`.
pub fn listen(command: Command, addr: SocketAddr) -> hubbub_tests::Program {
    let description = format!("{command:?} to listen");
    let server = hubbub_tests::Program::start(command);
    hubbub_tests::wait::until(&description, || TcpStream::connect(addr).ok());
    server
}

/// Pins the calling thread to one core. Processes that it spawns inherit the affinity.
pub fn pin(core: usize) -> Result<()> {
    let mut cores = CpuSet::new();
    cores.set(core);
    sched_setaffinity(None, &cores).with_context(|| format!("cannot use core {core}"))
}

/// Returns `true` if the affinity mask includes both benchmark cores.
pub fn has_two_cores() -> bool {
    sched_getaffinity(None).is_ok_and(|cores| cores.is_set(SERVER_CORE) && cores.is_set(LOAD_CORE))
}

/// Raises the limit on open files to the hard limit, and returns it. Child processes inherit it.
pub fn raise_file_limit() -> Result<u64> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        },
    )?;
    Ok(limit.maximum.unwrap_or(u64::MAX))
}

/// Writes a self-signed certificate and its key to `file`, and returns a client configuration that
/// trusts only that certificate.
fn generate_certificate(file: &Path) -> Result<Arc<ClientConfig>> {
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    std::fs::write(
        file,
        generated.cert.pem() + &generated.signing_key.serialize_pem(),
    )?;
    let mut roots = RootCertStore::empty();
    roots.add(generated.cert.into())?;

    // Allow only one cipher suite, because the servers would otherwise choose different key
    // lengths.
    let mut provider = default_provider();
    provider.cipher_suites = vec![cipher_suite::TLS13_AES_256_GCM_SHA384];
    let config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?;
    Ok(Arc::new(
        config.with_root_certificates(roots).with_no_client_auth(),
    ))
}

/// Fails if the servers' files would be in memory, where a sync costs nothing.
pub fn require_disk() -> Result<()> {
    ensure!(
        statfs(std::env::temp_dir())?.f_type != TMPFS_MAGIC,
        "the temporary directory is on tmpfs; set TMPDIR to a directory on disk"
    );
    Ok(())
}

fn temp_dir() -> Result<TempDir> {
    Ok(tempfile::Builder::new().prefix("hubbub-bench-").tempdir()?)
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?
        .local_addr()?
        .port())
}
