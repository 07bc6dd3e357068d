//! Runs `hubbubd` in a temporary directory, on reserved ports.

use crate::client::Client;
use crate::client::socket::Socket;
use crate::process::{Process, binaries};
use crate::{isolated_command, port, wait};
use hubbub_shared::Encoding;
use rustix::process::Signal;
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// The address from which [`Hub::remote_socket`] poses as a proxy.
const PROXY: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Configures and starts a [`Hub`].
pub struct Builder {
    args: Vec<String>,
    env: Vec<(String, String)>,
    listen: String,
    peer_listen: String,
    descriptor_limit: Option<u32>,
    data_dir: Option<PathBuf>,
    run_dir: Option<PathBuf>,
    wrapper: Vec<String>,
    peer_timeout: Option<&'static str>,
    dir: tempfile::TempDir,
}

/// A running `hubbubd` process. It is killed on drop.
pub struct Hub {
    child: Child,
    dir: tempfile::TempDir,
    data_dir: PathBuf,
    run_dir: PathBuf,
    addr: SocketAddr,
    ready: Value,
}

/// Returns a builder with the default configuration.
pub fn builder() -> Builder {
    let dir = tempfile::Builder::new()
        .prefix("hubbub-test-")
        .tempdir()
        .expect("failed to create a temporary directory");
    Builder {
        args: Vec::new(),
        env: Vec::new(),
        listen: port::reserve().to_string(),
        peer_listen: port::reserve().to_string(),
        descriptor_limit: None,
        data_dir: None,
        run_dir: None,
        wrapper: Vec::new(),
        // Far above the default. Otherwise, a server that is descheduled for 250 ms on a busy
        // machine would miss messages, and its clients would receive gap notices.
        peer_timeout: Some("12s"),
        dir,
    }
}

impl Builder {
    /// Adds command-line arguments.
    pub fn args<S: Into<String>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    /// Sets the client address, instead of a reserved port.
    pub fn listen(mut self, addr: impl ToString) -> Self {
        self.listen = addr.to_string();
        self
    }

    /// Sets the peer address, instead of a reserved port.
    pub fn peer_listen(mut self, addr: impl ToString) -> Self {
        self.peer_listen = addr.to_string();
        self
    }

    /// Leaves `--peer-timeout` at its default, for a test that relies on that timeout.
    pub fn default_peer_timeout(mut self) -> Self {
        self.peer_timeout = None;
        self
    }

    /// Uses the in-memory store and a fixed cluster secret, for a cluster without a shared
    /// database.
    pub fn in_memory(self) -> Self {
        self.args(["--store", "memory"])
            .env("HUBBUB_CLUSTER_SECRET", "a secret of this cluster")
    }

    /// Lets [`Hub::remote_socket`] connect.
    pub fn allow_remote_clients(self) -> Self {
        self.args(["--insecure", "--proxy-protocol", &PROXY.to_string()])
    }

    /// Sets the server's name.
    pub fn name(self, name: &str) -> Self {
        self.args(["--name", name])
    }

    /// Sets the runtime directory, through which peers are discovered. The default is private to
    /// this server.
    pub fn run_dir(mut self, path: &Path) -> Self {
        self.run_dir = Some(path.to_owned());
        self
    }

    /// Sets the limit on open file descriptors.
    pub fn descriptor_limit(mut self, limit: u32) -> Self {
        self.descriptor_limit = Some(limit);
        self
    }

    /// Sets the data directory. The default is a new temporary directory.
    pub fn data_dir(mut self, path: &Path) -> Self {
        self.data_dir = Some(path.to_owned());
        self
    }

    /// Omits `--data-dir`, and sets `XDG_DATA_HOME` instead.
    pub fn default_data_dir(self, home: &Path) -> Self {
        self.env("XDG_DATA_HOME", &home.to_string_lossy())
    }

    /// Launches the hub through a program that `exec`s it, such as `ip netns exec NAME`.
    pub fn wrapper<S: Into<String>>(mut self, program: impl IntoIterator<Item = S>) -> Self {
        self.wrapper = program.into_iter().map(Into::into).collect();
        self
    }

    /// Returns the hub's temporary directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Starts the hub, and waits until it accepts clients.
    pub fn start(self) -> Hub {
        let launched = self
            .launch()
            .unwrap_or_else(|log| panic!("hubbubd {:?} did not start:\n{log}", self.args));
        self.into_hub(launched)
    }

    /// Starts the hub. If it exits before it accepts clients, the error contains its status and
    /// log.
    pub fn try_start(self) -> Result<Hub, String> {
        let launched = self.launch()?;
        Ok(self.into_hub(launched))
    }

    fn into_hub(self, (child, ready): (Child, Value)) -> Hub {
        let (data_dir, run_dir) = self.dirs();
        let addr = ready["client_addr"].as_str().and_then(|a| a.parse().ok());
        let addr = addr.unwrap_or_else(|| panic!("ready file has no client_addr: {ready}"));
        Hub {
            child,
            data_dir,
            run_dir,
            addr,
            ready,
            dir: self.dir,
        }
    }

    /// Returns the data directory and the runtime directory.
    fn dirs(&self) -> (PathBuf, PathBuf) {
        let or_default = |path: &Option<PathBuf>, name| {
            path.clone().unwrap_or_else(|| self.dir.path().join(name))
        };
        (
            or_default(&self.data_dir, "data"),
            or_default(&self.run_dir, "run"),
        )
    }

    fn launch(&self) -> Result<(Child, Value), String> {
        let (data_dir, run_dir) = self.dirs();
        let ready_file = self.dir.path().join("ready.json");
        let mut command = self.command();
        command
            .arg("--listen")
            .arg(&self.listen)
            .arg("--peer-listen")
            .arg(&self.peer_listen);
        command.arg("--run-dir").arg(&run_dir);
        if let Some(timeout) = self.peer_timeout {
            command.env("HUBBUB_PEER_TIMEOUT", timeout);
        }
        if !self.env.iter().any(|(name, _)| name == "XDG_DATA_HOME") {
            command.arg("--data-dir").arg(&data_dir);
        }
        command
            .arg("--ready-file")
            .arg(&ready_file)
            .args(&self.args);

        let mut child = command
            .spawn()
            .unwrap_or_else(|e| panic!("failed to start hubbubd: {e}"));
        let ready = wait::within(wait::DEFAULT_TIMEOUT, || {
            if let Ok(text) = std::fs::read_to_string(&ready_file) {
                // The file is created atomically, so it is never partial.
                return Some(Ok(
                    serde_json::from_str::<Value>(&text).expect("ready file is not valid JSON")
                ));
            }
            child.try_wait().expect("failed to poll hubbubd").map(Err)
        });

        let log = || read_log(self.dir.path());
        let ready = match ready {
            Some(Ok(ready)) => ready,
            Some(Err(status)) => return Err(format!("{status}\n{}", log())),
            None => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("timed out waiting for the ready file\n{}", log()));
            }
        };
        Ok((child, ready))
    }

    /// Returns a `hubbubd` command without arguments or inherited `HUBBUB_*` variables. Its output
    /// is redirected to files.
    pub fn command(&self) -> Command {
        let mut command = match (self.descriptor_limit, self.wrapper.as_slice()) {
            (None, []) => isolated_command(binaries::hubbubd()),
            (None, [program, args @ ..]) => {
                let mut command = isolated_command(program);
                command.args(args).arg(binaries::hubbubd());
                command
            }
            (Some(limit), _) => {
                let mut shell = isolated_command("sh");
                let script = format!("ulimit -n {limit} && exec \"$0\" \"$@\"");
                shell.arg("-c").arg(script).arg(binaries::hubbubd());
                shell
            }
        };

        let file = |name| {
            std::fs::File::create(self.dir.path().join(name))
                .expect("failed to create an output file")
        };
        command
            .envs(self.env.iter().map(|(k, v)| (k, v)))
            .current_dir(self.dir.path());
        command
            .stdin(Stdio::null())
            .stdout(file("stdout"))
            .stderr(file("stderr"));
        command
    }
}

fn read_log(dir: &Path) -> String {
    let read =
        |name| std::fs::read(dir.join(name)).map(|b| String::from_utf8_lossy(&b).into_owned());
    format!(
        "{}{}",
        read("stdout").unwrap_or_default(),
        read("stderr").unwrap_or_default()
    )
}

impl Hub {
    /// Starts a hub with default settings.
    pub fn start() -> Hub {
        builder().start()
    }

    /// Starts a hub with these arguments.
    pub fn with<const N: usize>(args: [&str; N]) -> Hub {
        builder().args(args).start()
    }

    /// Returns the address of the client listener.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the address of the peer listener.
    pub fn peer_addr(&self) -> SocketAddr {
        let addr = self.ready["peer_addr"]
            .as_str()
            .and_then(|addr| addr.parse().ok());
        addr.unwrap_or_else(|| panic!("ready file has no peer_addr: {}", self.ready))
    }

    /// Returns the address of a protocol's dedicated listener.
    pub fn protocol_addr(&self, protocol: &str) -> SocketAddr {
        let addr = self.ready["ports"][protocol]
            .as_str()
            .and_then(|addr| addr.parse().ok());
        addr.unwrap_or_else(|| panic!("ready file has no port for {protocol}: {}", self.ready))
    }

    /// Returns the address of a legacy protocol's listener.
    pub fn legacy_addr(&self, protocol: &str) -> SocketAddr {
        let addr = self.ready["legacy"][protocol]
            .as_str()
            .and_then(|addr| addr.parse().ok());
        addr.unwrap_or_else(|| panic!("ready file has no listener for {protocol}: {}", self.ready))
    }

    /// Opens a raw connection to a legacy protocol's listener.
    pub fn legacy(&self, protocol: &str) -> Socket {
        Socket::connect(self.legacy_addr(protocol))
    }

    /// Returns the `origin` field of messages published on this server. It identifies the server
    /// process, and changes on restart.
    pub fn origin(&self) -> &str {
        self.ready["origin"]
            .as_str()
            .unwrap_or_else(|| panic!("no origin: {}", self.ready))
    }

    /// Returns the contents of the `--ready-file`, which the server writes once it accepts clients.
    pub fn ready(&self) -> &Value {
        &self.ready
    }

    /// Returns the temporary directory, which is also the working directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the runtime directory, through which local peers discover this server.
    pub fn run_dir(&self) -> &Path {
        &self.run_dir
    }

    pub fn process(&self) -> Process {
        Process(self.child.id())
    }

    /// Returns the standard output so far, followed by the standard error.
    pub fn log(&self) -> String {
        read_log(self.dir.path())
    }

    /// Waits until the log, which is written asynchronously, contains `needle`. Returns the whole
    /// log.
    #[track_caller]
    pub fn wait_for_log(&self, needle: &str) -> String {
        let found = wait::within(wait::DEFAULT_TIMEOUT, || {
            Some(self.log()).filter(|log| log.contains(needle))
        });
        found.unwrap_or_else(|| panic!("{needle:?} was not logged:\n{}", self.log()))
    }

    /// Returns the standard error so far.
    pub fn stderr(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("stderr"))
            .expect("failed to read the stderr file")
    }

    /// Returns the standard output so far.
    pub fn stdout(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("stdout"))
            .expect("failed to read the stdout file")
    }

    /// Reads the operator token from the data directory.
    pub fn token(&self) -> String {
        let path = self.data_dir.join("operator.token");
        let token =
            std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        token.trim().to_owned()
    }

    /// Opens a raw connection to the client listener.
    pub fn socket(&self) -> Socket {
        Socket::connect(self.addr)
    }

    /// Connects a client.
    pub fn client(&self, encoding: Encoding) -> Client {
        Client::connect(self.addr, encoding)
    }

    /// Connects a client and sets its name.
    pub fn named(&self, encoding: Encoding, name: &str) -> Client {
        let mut client = self.client(encoding);
        client.call(&format!("name {name}")).ok();
        client
    }

    /// Opens a connection that has a non-loopback address, by means of the PROXY protocol.
    /// Requires [`Builder::allow_remote_clients`].
    pub fn remote_socket(&self) -> Socket {
        let mut socket = Socket::connect_from(PROXY.into(), self.addr)
            .unwrap_or_else(|e| panic!("connecting to {}: {e}", self.addr));
        socket.send("PROXY TCP4 192.0.2.1 198.51.100.1 4711 7411\r\n");
        socket
    }

    /// Connects a named client through [`Hub::remote_socket`].
    pub fn remote_client(&self, encoding: Encoding, name: &str) -> Client {
        let mut client = Client::from_socket(self.remote_socket(), encoding);
        client.call(&format!("name {name}")).ok();
        client
    }

    /// Connects a JSON client that is authenticated as the operator.
    pub fn operator(&self) -> Client {
        let mut client = self.client(Encoding::Json);
        client.call(&format!("operator {}", self.token())).ok();
        client
    }

    /// Returns the numeric field `key` of the reply to `stats`.
    pub fn stat(&self, key: &str) -> u64 {
        let mut client = self.client(Encoding::Json);
        let mut reply = client.call("stats");
        // On a hub with accounts, only admins see the totals.
        if reply.raw_json()["ok"].is_null() || reply.json()["redacted"] == true {
            client.call(&format!("operator {}", self.token())).ok();
            reply = client.call("stats");
        }
        let ok = reply.json();
        ok[key]
            .as_u64()
            .unwrap_or_else(|| panic!("stats has no numeric field {key}: {ok}"))
    }

    /// Sends `bytes` and resets the connection before the server has read any of them, so that its
    /// first write fails. `bytes` must fit into the server's receive buffer, about 100 kB.
    pub fn send_and_reset(&self, mut socket: Socket, bytes: impl AsRef<[u8]>) {
        self.pause();
        socket.send(bytes);
        socket.wait_until_acknowledged();
        socket.reset();
        self.process().resume();
    }

    /// Suspends the server with `SIGSTOP`.
    ///
    /// Holds the SQLite write lock meanwhile. Otherwise the server might be suspended in the middle
    /// of a write, and block the peers that share the database.
    pub fn pause(&self) {
        let database = self.ready()["database"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        let Ok(write_lock) = std::fs::File::open(format!("{database}.lock")) else {
            return self.process().pause();
        };
        write_lock.lock().expect("failed to acquire the write lock");
        self.process().pause();
        // Unlock explicitly. Closing the file is not enough, because a child process that another
        // test has just forked shares the lock until it calls `exec`.
        write_lock
            .unlock()
            .expect("failed to release the write lock");
    }

    /// Sends `SIGTERM`.
    pub fn terminate(&self) {
        self.process().signal(Signal::TERM);
    }

    /// Kills the hub. Returns its address and data directory, for starting a replacement.
    pub fn kill(mut self) -> (SocketAddr, PathBuf) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        (self.addr, self.data_dir.clone())
    }

    /// Waits for the process to exit.
    pub fn wait_exit(&mut self) -> ExitStatus {
        self.wait_exit_within(wait::DEFAULT_TIMEOUT)
    }

    /// Waits for the process to exit. Panics after `timeout`.
    pub fn wait_exit_within(&mut self, timeout: Duration) -> ExitStatus {
        wait::within(timeout, || {
            self.child.try_wait().expect("failed to poll hubbubd")
        })
        .unwrap_or_else(|| panic!("hubbubd did not exit within {timeout:?}"))
    }

    /// Returns `true` if the process has not exited.
    pub fn is_running(&mut self) -> bool {
        self.child
            .try_wait()
            .expect("failed to poll hubbubd")
            .is_none()
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let status = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let tail_start = log.len().saturating_sub(8000);
            let tail = log.get(tail_start..).unwrap_or(&log);
            eprintln!(
                "--- hubbubd at {} ({status:?}) wrote:\n{tail}\n---",
                self.addr
            );
        }
    }
}
