//! One server under test as a process: found, started on a free port and pinned to the server's core,
//! measured through /proc, killed at the end. Each run of each row has a fresh one.

use crate::peers::{Feature, Pair, Peer, Launch, Role};
use anyhow::{bail, ensure, Context, Result};
use hubbub_tests::postgres::{self, Postgres};
use rustix::fs::statfs;
use rustix::process::{getrlimit, setrlimit, Resource, Rlimit};
use rustix::thread::{sched_getaffinity, sched_setaffinity, CpuSet};
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
use rustls::{ClientConfig, RootCertStore};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The core of the servers, and that of the generator.
pub const SERVER_CORE: usize = 0;
pub const LOAD_CORE: usize = 1;

/// The file system that is in memory, as the kernel numbers it (`TMPFS_MAGIC`).
const TMPFS_MAGIC: i64 = 0x0102_1994;

/// How long a server may take to accept its first connection.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// A running server.
pub struct Server {
    child: Child,
    dir: TempDir,
    /// Its primary and the replica, if it has them.
    database: Option<[Postgres; 2]>,
    /// Where it listens.
    pub addr: SocketAddr,
}

/// The servers that a work runs on: one, or two that behave as one, of which publishers have the first
/// and subscribers the second.
pub struct Deployment {
    servers: Vec<Server>,
    /// How clients speak TLS, if they are to.
    pub tls: Option<Arc<ClientConfig>>,
    /// What both have in common. It goes after them.
    _shared: TempDir,
}

impl Deployment {
    /// Starts fresh ones, as a work needs them, which listen when this returns; two need not have met by then.
    pub fn start(peer: &Peer, program: &Path, needs: Feature) -> Result<Deployment> {
        let shared = temp_dir()?;
        let certificate = (needs == Feature::Tls).then(|| shared.path().join("certificate.pem"));
        let tls = certificate.as_deref().map(generate_certificate).transpose()?;
        let mut servers = Vec::new();
        if needs == Feature::Cluster {
            let mut other_port = None;
            for name in ["alpha", "beta"] {
                let port = free_port()?;
                let pair = Pair { shared: shared.path(), name, port, other_port };
                servers.push(Server::start(peer, program, None, Some(pair))?);
                other_port = Some(port);
            }
        } else {
            servers.push(Server::start(peer, program, certificate.as_deref(), None)?);
        }
        Ok(Deployment { servers, tls, _shared: shared })
    }

    /// Whether it has two.
    pub fn is_pair(&self) -> bool {
        self.servers.len() == 2
    }

    /// The server of publishers.
    pub fn first(&self) -> &Server {
        &self.servers[0]
    }

    /// The server of subscribers.
    pub fn last(&self) -> &Server {
        &self.servers[self.servers.len() - 1]
    }

    /// Seconds of processor time that each has used, in steps of a clock tick; nothing of a second one
    /// that there is not.
    pub fn cpu(&self) -> Result<[f64; 2]> {
        let mut used = [0.0; 2];
        for (used, server) in used.iter_mut().zip(&self.servers) {
            *used = server.cpu()?;
        }
        Ok(used)
    }

    /// The last that they said, for a failure's report.
    pub fn log_tail(&self) -> String {
        self.servers.iter().map(Server::log_tail).collect::<Vec<_>>().join("; ")
    }
}

impl Server {
    /// Starts a fresh one, which listens when this returns.
    fn start(
        peer: &Peer,
        program: &Path,
        certificate: Option<&Path>,
        pair: Option<Pair<'_>>,
    ) -> Result<Server> {
        let dir = temp_dir()?;
        let port = free_port()?;
        let mut command = Command::new(program);
        (peer.configure)(&mut command, &Launch { dir: dir.path(), port, certificate, pair })?;
        let database = peer.features.contains(&Feature::Postgres).then(start_postgres).transpose()?;
        command.envs(database.iter().map(|[primary, _]| ("HUBBUB_STORE", primary.url("postgres"))));
        let log = File::create(dir.path().join("log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // A child has the cores of the thread that starts it.
        pin(SERVER_CORE)?;
        let child = command.spawn().with_context(|| format!("cannot start {}", program.display()));
        pin(LOAD_CORE)?;
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut server = Server { child: child?, dir, database, addr };
        server.wait_until_listening().with_context(|| server.log_tail())?;
        Ok(server)
    }

    fn wait_until_listening(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while TcpStream::connect(self.addr).is_err() {
            if let Some(status) = self.child.try_wait()? {
                bail!("it ended at once: {status}");
            }
            ensure!(Instant::now() < deadline, "it does not listen after {} s", START_TIMEOUT.as_secs());
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Seconds of processor time that it has used, in steps of a clock tick.
    fn cpu(&self) -> Result<f64> {
        cpu_seconds(&self.child.id().to_string())
    }

    /// Bytes of memory that it holds.
    pub fn rss(&self) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).context("no VmRSS")?;
        let kib: u64 = line.split_whitespace().next().context("an empty VmRSS")?.parse()?;
        Ok(kib * 1024)
    }

    /// Whether its files are not on a disk.
    pub fn is_in_memory(&self) -> Result<bool> {
        Ok(statfs(self.dir.path())?.f_type == TMPFS_MAGIC)
    }

    /// Bytes in its files.
    pub fn bytes_on_disk(&self) -> Result<u64> {
        if let Some([primary, _]) = &self.database {
            return Ok(primary.sql("postgres", "SELECT pg_table_size('hubbub.message')").parse()?);
        }
        let (mut bytes, mut dirs) = (0, vec![self.dir.path().to_owned()]);
        while let Some(dir) = dirs.pop() {
            for entry in std::fs::read_dir(dir)? {
                let entry = entry?;
                // A server may delete a file meanwhile.
                let Ok(metadata) = entry.metadata() else { continue };
                match metadata.is_dir() {
                    true => dirs.push(entry.path()),
                    false => bytes += metadata.len(),
                }
            }
        }
        Ok(bytes)
    }

    /// The last that it said, for a failure's report.
    fn log_tail(&self) -> String {
        let log = std::fs::read(self.dir.path().join("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<_> = log.lines().rev().filter(|l| !l.trim().is_empty()).take(4).collect();
        let tail = lines.into_iter().rev().collect::<Vec<_>>().join(" | ");
        format!("the server's log ends with: {tail:?}")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may have ended by itself; then there is nothing to do.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A primary and its synchronous replica, which may use both cores.
fn start_postgres() -> Result<[Postgres; 2]> {
    let mut both = CpuSet::new();
    [SERVER_CORE, LOAD_CORE].into_iter().for_each(|core| both.set(core));
    sched_setaffinity(None, &both)?;
    let primary = Postgres::start(&[]).context("PostgreSQL is not installed")?;
    let replica = primary.replica(&[]);
    primary.enable_synchronous_replication();
    Ok([primary, replica])
}

/// Seconds of processor time of a process: user and system.
pub fn cpu_seconds(pid: &str) -> Result<f64> {
    cpu_field_seconds(pid, 2)
}

/// The first so many of utime, stime, and those of the children that have ended, in seconds.
fn cpu_field_seconds(pid: &str, count: usize) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The name before the last parenthesis may hold anything; utime is field 14.
    let (_, fields) = stat.rsplit_once(") ").context("/proc/PID/stat is not as expected")?;
    let total_ticks = fields.split(' ').skip(11).take(count).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok(total_ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// What other programs do to the two cores from one moment on.
pub struct BackgroundLoad {
    started: Instant,
    initial_cpu_seconds: f64,
}

impl BackgroundLoad {
    pub fn start() -> Result<BackgroundLoad> {
        Ok(BackgroundLoad { initial_cpu_seconds: BackgroundLoad::total_cpu_seconds()?, started: Instant::now() })
    }

    /// Share of the two cores that they used, once every server started here has ended.
    pub fn utilization(&self) -> Result<f64> {
        let used = BackgroundLoad::total_cpu_seconds()? - self.initial_cpu_seconds;
        Ok((used / self.started.elapsed().as_secs_f64() / 2.0).max(0.0))
    }

    /// Seconds that the two cores worked for others, ever.
    fn total_cpu_seconds() -> Result<f64> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        let mut busy = 0;
        for core in [SERVER_CORE, LOAD_CORE] {
            let name = format!("cpu{core} ");
            let line =
                stat.lines().find_map(|l| l.strip_prefix(&name)).context("/proc/stat has no such core")?;
            // User, nice and system.
            busy += line.split(' ').take(3).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
        }
        let own = cpu_field_seconds("self", 4)?;
        Ok(busy as f64 / rustix::param::clock_ticks_per_second() as f64 - own)
    }
}

/// The program of a peer, or what to do to have it.
pub fn find(peer: &Peer) -> Result<PathBuf, String> {
    if peer.role == Role::Kernel {
        return std::env::current_exe().map_err(|e| e.to_string());
    }
    if peer.features.contains(&Feature::Postgres) && !postgres::is_installed() {
        return Err("PostgreSQL is not installed: apt install postgresql".to_owned());
    }
    if peer.role == Role::Hub {
        return build_hub(peer).map_err(|e| format!("{e:#}"));
    }
    // Daemons are often kept where only root's PATH looks.
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/local/sbin:/usr/sbin:/sbin";
    std::env::split_paths(&path)
        .map(|dir| dir.join(peer.program))
        .find(|program| program.is_file())
        .ok_or_else(|| format!("{} is not installed: {}", peer.program, peer.install))
        .and_then(|program| match version(peer, &program) {
            installed if parse_version(&installed) < peer.min_version => Err(format!("this is {installed}: {}", peer.install)),
            _ => Ok(program),
        })
}

/// The hub of this checkout, brought up to date, unless `HUBBUB_TESTS_HUBBUBD` names another build: `deps/` beside it holds
/// this benchmark.
fn build_hub(peer: &Peer) -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("HUBBUB_TESTS_HUBBUBD") {
        return Ok(path.into());
    }
    let exe = std::env::current_exe()?;
    let release = exe.ancestors().nth(2).context("cargo keeps benchmarks in target/release/deps")?;
    let target = release.parent().context("cargo keeps benchmarks in target/release/deps")?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(cargo)
        .args(["build", "--release", "-p", "hubbub-server", "--manifest-path"])
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml"))
        .arg("--target-dir")
        .arg(target)
        .status()?;
    ensure!(status.success(), "hubbubd does not build: {}", peer.install);
    Ok(target.join("release").join(peer.program))
}

/// What a program says of its version: the first line that has a digit.
pub fn version(peer: &Peer, program: &Path) -> String {
    if peer.role == Role::Kernel {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        return format!("Linux {}", release.trim());
    }
    let output = Command::new(program).args(peer.version).stdin(Stdio::null()).output();
    let Ok(output) = output else { return "unknown".into() };
    // nginx writes it to standard error.
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let line = text.lines().find(|l| l.contains(|c: char| c.is_ascii_digit()));
    line.unwrap_or("unknown").trim().to_owned()
}

/// The first two numbers of a version; zeros if it has none.
pub fn parse_version(version: &str) -> [u32; 2] {
    let start = version.find(|c: char| c.is_ascii_digit()).unwrap_or(version.len());
    let mut numbers = version[start..].split('.').map(|number| number.parse().unwrap_or(0));
    [0; 2].map(|_: u32| numbers.next().unwrap_or(0))
}

/// Binds the calling thread, and whatever it starts from then on, to one core.
pub fn pin(core: usize) -> Result<()> {
    let mut cores = CpuSet::new();
    cores.set(core);
    sched_setaffinity(None, &cores).with_context(|| format!("cannot use core {core}"))
}

/// Whether both cores may be used.
pub fn has_two_cores() -> bool {
    sched_getaffinity(None).is_ok_and(|cores| cores.is_set(SERVER_CORE) && cores.is_set(LOAD_CORE))
}

/// Raises the limit on open files to what the largest rows need, here and in what is started.
pub fn raise_file_limit(needed: u64) -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let maximum = limit.maximum.unwrap_or(u64::MAX);
    ensure!(maximum >= needed, "{needed} open files are needed and {maximum} allowed: raise `ulimit -Hn`");
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })?;
    Ok(())
}

/// Writes a new certificate and its key to a file, for a server; how clients speak TLS that trust no other.
fn generate_certificate(file: &Path) -> Result<Arc<ClientConfig>> {
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    std::fs::write(file, generated.cert.pem() + &generated.signing_key.serialize_pem())?;
    let mut roots = RootCertStore::empty();
    roots.add(generated.cert.into())?;
    // Some servers would choose a shorter key than others.
    let mut provider = default_provider();
    provider.cipher_suites = vec![cipher_suite::TLS13_AES_256_GCM_SHA384];
    let config =
        ClientConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions()?;
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()))
}

fn temp_dir() -> Result<TempDir> {
    Ok(tempfile::Builder::new().prefix("hubbub-bench-").tempdir()?)
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port())
}
