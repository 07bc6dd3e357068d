//! Tests for running several unconfigured servers on one machine: their default names, ports and
//! data directories, how `status` and `shutdown` find them, and cleanup after a crash.

use hubbub_tests::exit::EXIT_NO_CONNECTION;
use hubbub_tests::process::{binaries, program};
use hubbub_tests::{Cluster, Encoding, Program, isolated_command, prerequisite, wait};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

/// A simulated OS user, with its own temporary data and runtime directories.
struct User {
    dir: tempfile::TempDir,
    /// The environment variable that selects the runtime directory.
    run_dir_variable: &'static str,
}

/// A server process that is killed on drop.
struct Server {
    child: Child,
    log: PathBuf,
    /// The contents of the ready file: the server's name and addresses.
    ready: Value,
}

impl User {
    fn new() -> User {
        User {
            dir: tempfile::tempdir().unwrap(),
            run_dir_variable: "HUBBUB_RUN_DIR",
        }
    }

    fn hubbubd(&self, args: &[&str]) -> Command {
        let mut command = isolated_command(binaries::hubbubd());
        command
            .env("XDG_DATA_HOME", self.dir.path())
            .env(self.run_dir_variable, self.dir.path().join("run"));
        command
            .args(args)
            .current_dir(self.dir.path())
            .stdin(Stdio::null());
        command
    }

    /// Starts one server per argument list, concurrently, and waits until all are ready.
    fn start_all(&self, arg_lists: &[&[&str]]) -> Vec<Server> {
        let started = arg_lists.iter().map(|args| {
            let id = unique_file_name();
            let ready = self.dir.path().join(format!("{id}.ready"));
            let log = self.dir.path().join(id);
            let file = std::fs::File::create(&log).unwrap();
            let mut command = self.hubbubd(args);
            command
                .env("HUBBUB_READY_FILE", &ready)
                .stdout(file)
                .stderr(Stdio::null());
            let server = Server {
                child: command.spawn().unwrap(),
                log,
                ready: Value::Null,
            };
            (server, ready)
        });
        // Spawn every server before waiting for the first.
        let started: Vec<_> = started.collect();
        let wait = |(mut server, ready): (Server, PathBuf)| {
            server.ready = wait::until("the server to be ready", || {
                assert!(
                    server.child.try_wait().unwrap().is_none(),
                    "server exited: {}",
                    server.log()
                );
                serde_json::from_str(&std::fs::read_to_string(&ready).ok()?).ok()
            });
            server
        };
        started.into_iter().map(wait).collect()
    }

    fn start(&self, args: &[&str]) -> Server {
        self.start_all(&[args]).remove(0)
    }

    fn start_on_free_ports(&self, args: &[&str]) -> Server {
        self.start(&[&FREE_PORTS[..], args].concat())
    }

    /// Runs `hubbubd` to completion, and returns its exit code, stdout and stderr.
    fn run(&self, args: &[&str]) -> (Option<i32>, String, String) {
        let output = self.hubbubd(args).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (
            output.status.code(),
            text(output.stdout),
            text(output.stderr),
        )
    }

    /// Runs the CLI to set the welcome message of the server at `addr`.
    ///
    /// The command requires the operator token, so it succeeds only if the CLI finds that token.
    fn set_welcome(&self, addr: &str, run_dir: &str) -> program::Finished {
        let mut command = program::hubbub_command();
        command
            .env("XDG_DATA_HOME", self.dir.path())
            .env("HUBBUB_RUN_DIR", self.dir.path().join(run_dir));
        command.args(["--server", addr, "welcome", "--scope=server", "hello"]);
        Program::start(command).finish()
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.path().join("hubbub")
    }
}

/// Options that make the server bind ephemeral ports.
const FREE_PORTS: [&str; 4] = ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"];

impl Server {
    fn pid(&self) -> u32 {
        self.child.id()
    }

    fn name(&self) -> &str {
        self.ready["name"].as_str().unwrap()
    }

    fn addr(&self, key: &str) -> SocketAddr {
        self.ready[key].as_str().unwrap().parse().unwrap()
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// Waits until the log contains `text` and returns the whole log.
    fn wait_for_log(&self, text: &str) -> String {
        wait::until(text, || Some(self.log()).filter(|log| log.contains(text)))
    }

    fn wait_for_exit(&mut self) -> Option<i32> {
        wait::until("the server to exit", || self.child.try_wait().unwrap()).code()
    }

    fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a file name that is unique within this process.
fn unique_file_name() -> String {
    use std::sync::atomic::{AtomicU32, Ordering};
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("server-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Counts the servers registered in the runtime directory.
fn registered_servers(user: &User) -> usize {
    let files = std::fs::read_dir(user.dir.path().join("run")).unwrap();
    files
        .filter(|file| {
            file.as_ref()
                .unwrap()
                .file_name()
                .to_string_lossy()
                .contains(".json")
        })
        .count()
}

/// Re-runs the current test in a child process with its own network namespace, where the default
/// ports are free.
///
/// Returns `true` in the child, which should run the test body. Returns `false` in the parent once
/// the child has passed.
pub(crate) fn rerun_in_network_namespace() -> bool {
    const CHILD: &str = "STARTUP_ISOLATED";
    if std::env::var_os(CHILD).is_some() {
        return true;
    }

    let mut unshare = prerequisite::program("unshare");
    let ip = prerequisite::program("ip");
    unshare
        .args(["-rn", "sh", "-c", r#""$0" link set lo up && exec "$@""#])
        .arg(ip.get_program());
    unshare.arg(std::env::current_exe().unwrap()).args([
        "--ignored",
        "--exact",
        std::thread::current().name().unwrap(),
    ]);
    // Build here, because Cargo may need the network.
    binaries::hubbubd();
    unshare.env("HUBBUB_TESTS_PREBUILT", "1");
    let output = unshare.env(CHILD, "1").output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && stdout.contains("1 passed"),
        "{output:?}"
    );
    false
}

#[test]
#[ignore = "system test"]
fn command_without_a_server_uses_any_server_of_the_default_hub() {
    if !rerun_in_network_namespace() {
        return;
    }
    let user = User::new();
    let run = |line: &str| {
        let mut command = program::hubbub_command();
        command.env("HUBBUB_RUN_DIR", user.dir.path().join("run"));
        command.args(line.split(' '));
        Program::start(command).finish()
    };
    let mut alpha = user.start(&["--name", "alpha", "--cluster", "home"]);
    let mut beta = user.start(&["--name", "beta", "--cluster", "home"]);
    let _separate = user.start(&["--name", "gamma"]);
    run("drain").ok();
    alpha.wait_for_exit();

    run("pub ops hello").ok();
    assert!(run("servers").ok().contains("beta*"));
    run("drain").failed(EXIT_NO_CONNECTION);
    run("--server 127.0.0.1:7411 servers").failed(EXIT_NO_CONNECTION);

    beta.kill();
    run("servers").failed(EXIT_NO_CONNECTION);
}

#[test]
#[ignore = "system test"]
fn host_name_alone_reaches_a_hub_with_a_domain() {
    if !rerun_in_network_namespace() {
        return;
    }
    const HOST: &str = "192.0.2.7";
    let mut ip = prerequisite::program("ip");
    assert!(
        ip.args(["addr", "add", HOST, "dev", "lo"])
            .status()
            .unwrap()
            .success()
    );
    let hub = hubbub_tests::hub::builder()
        .listen("127.0.0.1:7411")
        .args(["--domain", "hub.example.org"])
        .args(["--acme-directory", "https://127.0.0.1:9/"])
        .start();
    hub.operator()
        .call("account add ann role=admin correct horse")
        .ok();

    let home = tempfile::tempdir().unwrap();
    let run = |line: &str| {
        let mut command = program::hubbub_command();
        command
            .env("XDG_CONFIG_HOME", home.path())
            .args(line.split(' '));
        let mut program = Program::start(command);
        program.feed("ann\ncorrect horse\n");
        program.finish()
    };
    let untrusted = run(&format!("login tls://{HOST}")).stderr;
    let fingerprint = untrusted
        .split(' ')
        .rfind(|word| word.starts_with("SHA256:"));
    run(&format!(
        "login {HOST} --fingerprint {}",
        fingerprint.expect(&untrusted)
    ))
    .ok();
    for server in [HOST, &format!("tls://{HOST}")] {
        assert!(
            run(&format!("--server {server} people"))
                .ok()
                .contains("ann")
        );
    }
    run(&format!("logout {HOST}")).ok();
    let advice = run(&format!("--server {HOST} people")).stderr;
    assert!(advice.contains(&format!("https://{HOST}")), "{advice}");

    // A hub without TLS gets a password only after a warning, and never from `tls://`.
    hub.kill();
    let _hub = hubbub_tests::hub::builder()
        .listen("0.0.0.0:7411")
        .args(["--insecure"])
        .start();
    let warning = "this login is unencrypted";
    assert!(run(&format!("login {HOST}")).stderr.contains(warning));
    let refused = run(&format!("login tls://{HOST}")).stderr;
    assert!(
        refused.contains("TLS") && !refused.contains(warning),
        "{refused}"
    );
    run(&format!("--server {HOST} channels")).ok();
}

#[test]
#[ignore = "system test"]
fn second_server_gets_own_name_ports_and_directory() {
    if !rerun_in_network_namespace() {
        return;
    }
    let user = User::new();
    let first = user.start(&[]);
    let second = user.start(&[]);
    assert_eq!(second.name(), format!("{}-2", first.name()));
    let ports = |server: &Server| {
        (
            server.addr("client_addr").port(),
            server.addr("peer_addr").port(),
        )
    };
    assert_eq!(
        (ports(&first), ports(&second)),
        ((7411, 7412), (7413, 7414))
    );

    let log = second.wait_for_log("default port for other servers is");
    let pid = first.pid().to_string();
    for (message, detail) in [
        ("default name is in use", &*pid),
        (
            "default port for clients is",
            &*ports(&second).0.to_string(),
        ),
        (
            "default port for other servers is",
            &*ports(&second).1.to_string(),
        ),
    ] {
        assert!(
            log.lines()
                .any(|line| line.contains(message) && line.contains(detail)),
            "{message} {detail}: {log}"
        );
    }
    assert!(!first.log().contains("default name is in use"));

    let token = |dir: PathBuf| std::fs::read_to_string(dir.join("operator.token")).unwrap();
    assert_ne!(
        token(user.data_dir()),
        token(user.data_dir().join(second.name()))
    );
    for server in [&first, &second] {
        let mut client = hubbub_tests::Client::connect(server.addr("client_addr"), Encoding::Json);
        let reply = client.call("servers");
        let reply = reply.json();
        let listed_server = &reply["servers"][0];
        assert_eq!(
            listed_server["peer_addr"], server.ready["peer_addr"],
            "{reply}"
        );
    }
}

#[test]
#[ignore = "system test"]
fn busy_port_is_skipped_unless_explicitly_configured() {
    if !rerun_in_network_namespace() {
        return;
    }
    let user = User::new();
    // Occupy the default client port and peer port. The peer port must be free for both TCP and
    // UDP, so binding only UDP is enough to block it.
    let tcp = std::net::TcpListener::bind("127.0.0.1:7411").unwrap();
    let udp = std::net::UdpSocket::bind("127.0.0.1:7412").unwrap();
    let server = user.start(&[]);
    assert_eq!(
        (
            server.addr("client_addr").port(),
            server.addr("peer_addr").port()
        ),
        (7413, 7414)
    );
    server.wait_for_log("in use by another program");

    let (code, _, stderr) = user.run(&["--listen", "127.0.0.1:7411", "--name", "beta"]);
    assert!(
        code == Some(1) && stderr.contains("127.0.0.1:7411"),
        "{stderr}"
    );
    let (code, _, stderr) = user.run(&["--peer-listen", "127.0.0.1:7412", "--name", "beta"]);
    assert!(
        code == Some(1) && stderr.contains("other servers on 127.0.0.1:7412"),
        "{stderr}"
    );
    assert_eq!(
        registered_servers(&user),
        1,
        "servers that failed to start must not be registered"
    );
    drop((tcp, udp));
}

#[test]
fn concurrently_started_servers_get_distinct_names_and_ports() {
    const SERVERS: usize = 8;
    let user = User::new();
    let servers = user.start_all(&[&FREE_PORTS[..]; SERVERS]);
    let names: BTreeSet<&str> = servers.iter().map(Server::name).collect();
    assert_eq!(names.len(), SERVERS, "{names:?}");
    let shortest = names.iter().min_by_key(|name| name.len()).unwrap();
    let numbered: BTreeSet<String> = (2..=SERVERS)
        .map(|number| format!("{shortest}-{number}"))
        .collect();
    assert!(
        numbered.iter().all(|name| names.contains(&**name)),
        "{names:?}"
    );
    assert_eq!(registered_servers(&user), SERVERS);
    let peers: BTreeSet<SocketAddr> = servers
        .iter()
        .map(|server| server.addr("peer_addr"))
        .collect();
    assert_eq!(peers.len(), SERVERS);
}

#[test]
fn explicit_name_must_be_unique_within_cluster() {
    let user = User::new();
    let alpha = user.start_on_free_ports(&["--name", "alpha"]);
    let (code, _, stderr) = user.run(&[&FREE_PORTS[..], &["--name", "Alpha"]].concat());
    assert_eq!(code, Some(1), "{stderr}");
    for expected in [
        alpha.pid().to_string(),
        alpha.addr("client_addr").to_string(),
        "--name".into(),
    ] {
        assert!(stderr.contains(&expected), "no {expected} in {stderr}");
    }
    assert!(
        user.data_dir().join("alpha/operator.token").exists(),
        "a named server has its own data directory"
    );

    // Servers of different clusters may share a name.
    let other =
        user.start_on_free_ports(&["--name", "alpha", "--cluster", "blue", "--data-dir", "blue"]);
    assert_eq!(other.name(), "alpha");
}

#[test]
fn name_of_killed_server_is_reused() {
    let user = User::new();
    let mut first = user.start_on_free_ports(&[]);
    let name = first.name().to_owned();
    let _second = user.start_on_free_ports(&[]);
    first.kill();
    assert_eq!(
        registered_servers(&user),
        2,
        "the stale file should still exist"
    );
    let restarted = user.start_on_free_ports(&[]);
    assert_eq!(restarted.name(), name);
    assert_eq!(
        registered_servers(&user),
        2,
        "the stale file should have been removed"
    );
}

#[test]
fn status_and_shutdown_find_server_with_custom_data_directory() {
    let user = User::new();
    let mut server = user.start_on_free_ports(&["--data-dir", "elsewhere"]);
    let (code, text, _) = user.run(&["status"]);
    assert!(
        code == Some(0) && text.contains(&format!("pid       {}\n", server.pid())),
        "{text}"
    );
    assert!(
        text.contains(&format!("peer port {}\n", server.addr("peer_addr"))),
        "{text}"
    );

    let (code, text, _) = user.run(&["shutdown"]);
    assert!(
        code == Some(0) && text.contains(&server.pid().to_string()),
        "{text}"
    );
    assert_eq!(server.wait_for_exit(), Some(0));
    assert_eq!(user.run(&["status"]).0, Some(1));
    assert_eq!(
        registered_servers(&user),
        0,
        "the server should have unregistered"
    );
}

#[test]
fn status_lists_all_servers_and_shutdown_requires_name() {
    let user = User::new();
    let mut alpha = user.start_on_free_ports(&["--name", "alpha"]);
    let beta = user.start_on_free_ports(&["--name", "beta"]);
    let (code, text, _) = user.run(&["status"]);
    assert_eq!(code, Some(0), "{text}");
    for expected in [&alpha, &beta]
        .map(|server| format!("pid       {}\nname      {}\n", server.pid(), server.name()))
    {
        assert!(text.contains(&expected), "{text}");
    }

    let (code, json, _) = user.run(&["status", "--json"]);
    let json: Value = serde_json::from_str(&json).unwrap();
    let servers = json["servers"].as_array().unwrap().iter();
    let names: Vec<&str> = servers
        .map(|server| server["serving"]["name"].as_str().unwrap())
        .collect();
    assert_eq!(
        (code, &json["running"], names),
        (Some(0), &Value::Bool(true), vec!["alpha", "beta"])
    );

    let (code, text, _) = user.run(&["status", "--name", "beta"]);
    assert!(
        code == Some(0) && text.contains("beta") && !text.contains("alpha"),
        "{text}"
    );
    assert_eq!(user.run(&["status", "--cluster", "blue"]).0, Some(1));
    assert_eq!(user.run(&["status", "--run-dir", "absent"]).0, Some(1));

    let (code, _, stderr) = user.run(&["shutdown"]);
    assert_eq!(code, Some(2), "{stderr}");
    assert!(
        stderr.contains("alpha") && stderr.contains(&beta.pid().to_string()),
        "{stderr}"
    );
    assert!(stderr.contains("--name"), "{stderr}");
    assert_eq!(user.run(&["shutdown", "--name", "gamma"]).0, Some(1));
    assert_eq!(user.run(&["shutdown", "--name", "Alpha"]).0, Some(0));
    assert_eq!(alpha.wait_for_exit(), Some(0));
    let (code, text, _) = user.run(&["status"]);
    assert!(
        code == Some(0) && text.contains("beta") && !text.contains("alpha"),
        "{text}"
    );
}

#[test]
fn shutdown_stops_oldest_server_unless_all_is_given() {
    // Without `--name`, `shutdown` stops the server that started first. It does so only in the
    // default runtime directory, so this test must not set `HUBBUB_RUN_DIR`.
    let user = User {
        run_dir_variable: "XDG_RUNTIME_DIR",
        ..User::new()
    };
    std::fs::create_dir(user.dir.path().join("run")).unwrap();
    let mut servers = [(); 3].map(|()| user.start_on_free_ports(&[]));
    let mut blue = user.start_on_free_ports(&["--cluster", "blue", "--name", "other"]);
    assert_eq!(
        user.run(&["shutdown", "--all", "--cluster", "red"]).0,
        Some(1)
    );
    // Nor do other commands mistake the holder of the default pid file for a server of that cluster.
    assert_eq!(user.run(&["status", "--cluster", "red"]).0, Some(1));
    let (code, _, stderr) = user.run(&["check", "--database", "--cluster", "red"]);
    assert!(code == Some(2) && stderr.contains("@red"), "{stderr}");

    let (code, text, _) = user.run(&["shutdown"]);
    let remaining = format!(
        ": {}, {}; use `shutdown --all`",
        servers[1].name(),
        servers[2].name()
    );
    assert!(code == Some(0) && text.contains(&remaining), "{text}");
    assert_eq!(servers[0].wait_for_exit(), Some(0));
    let (code, _, stderr) = user.run(&["shutdown", "--all"]);
    assert!(code == Some(2) && stderr.contains("--cluster"), "{stderr}");

    servers[0] = user.start_on_free_ports(&[]);
    assert_eq!(
        user.run(&["shutdown", "--all", "--name", "typo"]).0,
        Some(1)
    );
    assert_eq!(user.run(&["shutdown", "--all"]).0, Some(0));
    assert_eq!(user.run(&["status", "--name", "other"]).0, Some(0));
    assert_eq!(servers.each_mut().map(Server::wait_for_exit), [Some(0); 3]);
    assert_eq!(user.run(&["shutdown", "--all"]).0, Some(0));
    assert_eq!(blue.wait_for_exit(), Some(0));
    assert_eq!(user.run(&["shutdown", "--all"]).0, Some(1));
}

/// Changes the permissions below `path` as Kubernetes does for an `fsGroup`.
fn apply_fs_group(path: &Path) {
    use std::os::unix::fs::PermissionsExt;
    let added = if path.is_dir() { 0o2770 } else { 0o660 };
    let mode = path.metadata().unwrap().permissions().mode() | added;
    std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    for entry in path.read_dir().into_iter().flatten() {
        apply_fs_group(&entry.unwrap().path());
    }
}

#[test]
fn server_restarts_on_a_volume_that_its_group_can_write() {
    use std::os::unix::fs::MetadataExt;
    let volume = tempfile::tempdir().unwrap();
    let run_dir = volume.path().join("run");
    let builder = || {
        hubbub_tests::hub::builder()
            .data_dir(volume.path())
            .run_dir(&run_dir)
    };
    builder().start().kill();

    apply_fs_group(volume.path());
    let _hub = builder().start();
    assert_eq!(run_dir.metadata().unwrap().mode() & 0o077, 0);
}

#[test]
fn world_writable_runtime_directory_is_rejected() {
    use std::os::unix::fs::PermissionsExt;
    let user = User::new();
    let run_dir = user.dir.path().join("run");
    std::fs::create_dir(&run_dir).unwrap();
    std::fs::set_permissions(&run_dir, std::fs::Permissions::from_mode(0o777)).unwrap();

    let (code, _, stderr) = user.run(&FREE_PORTS);
    assert_eq!(code, Some(1), "{stderr}");
    assert!(
        stderr.contains("is writable by other users") && stderr.contains("--run-dir"),
        "{stderr}"
    );
    assert!(
        !user.data_dir().exists(),
        "the data directory should not have been created"
    );
}

#[test]
fn cli_finds_operator_token_of_target_server() {
    let cluster = Cluster::start(2);
    for index in [1, 0] {
        let hub = cluster.hub(index);
        let mut command = program::hubbub_command();
        command
            .env("HUBBUB_RUN_DIR", cluster.run_dir())
            .env("XDG_DATA_HOME", Path::new("/nonexistent"));
        command.args([
            "--server",
            &hub.addr().to_string(),
            "welcome",
            "--scope=server",
            "to",
            hub.ready()["name"].as_str().unwrap(),
        ]);
        Program::start(command).finish().ok();
    }
    assert!(cluster.builder().name("beta").try_start().is_err());
}

#[test]
fn cli_finds_operator_token_for_wildcard_listener() {
    assert_cli_finds_operator_token("0.0.0.0:0", "127.0.0.1");
}

#[test]
#[ignore = "system test"]
fn cli_finds_operator_token_over_ipv6() {
    assert_cli_finds_operator_token("[::]:0", "127.0.0.1");
    assert_cli_finds_operator_token("[::]:0", "[::1]");
    assert_cli_finds_operator_token("[::1]:0", "[::1]");
}

fn assert_cli_finds_operator_token(listen: &str, host: &str) {
    let user = User::new();
    let server = user.start(&[
        "--listen",
        listen,
        "--peer-listen",
        "127.0.0.1:0",
        "--insecure",
    ]);
    let addr = format!("{host}:{}", server.addr("client_addr").port());
    user.set_welcome(&addr, "run").ok();
    // The token must also be found if the runtime directories differ, as they do when the
    // server is a system service that lacks the user's environment.
    user.set_welcome(&addr, "absent").ok();
}

#[test]
fn operator_token_is_not_sent_to_impostor() {
    let user = User::new();
    let server = user.start_on_free_ports(&[]);
    let token = std::fs::read_to_string(user.data_dir().join("operator.token")).unwrap();
    let (impostor, captured) = start_impostor(server.addr("client_addr"));
    for run_dir in ["run", "absent"] {
        let finished = user.set_welcome(&impostor.to_string(), run_dir);
        let captured = String::from_utf8(captured.lock().unwrap().clone()).unwrap();
        assert!(
            captured.contains("hello") && !captured.contains(token.trim()),
            "{captured}"
        );
        assert!(finished.failed(2).contains("--token"), "{finished:?}");
    }
}

/// Starts a man-in-the-middle proxy for `hub`, which a client cannot tell from the real server.
///
/// Returns the proxy's address and a buffer that collects everything its clients send.
pub(crate) fn start_impostor(hub: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind((hub.ip(), 0)).unwrap();
    let addr = listener.local_addr().unwrap();
    let captured = Arc::<Mutex<Vec<u8>>>::default();
    let sink = captured.clone();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.unwrap();
            let mut hub = TcpStream::connect(hub).unwrap();
            let mut to_client = client.try_clone().unwrap();
            let mut from_hub = hub.try_clone().unwrap();
            std::thread::spawn(move || {
                let _ = std::io::copy(&mut from_hub, &mut to_client);
                to_client.shutdown(Shutdown::Write)
            });
            let sink = sink.clone();
            std::thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(count @ 1..) = client.read(&mut buffer) {
                    sink.lock().unwrap().extend(&buffer[..count]);
                    let _ = hub.write_all(&buffer[..count]);
                }
                let _ = hub.shutdown(Shutdown::Both);
            });
        }
    });
    (addr, captured)
}

#[test]
fn stdin_eof_stops_server_if_configured() {
    let user = User::new();
    let mut command = user.hubbubd(&[&FREE_PORTS[..], &["--until-stdin-ends"]].concat());
    let ready = user.dir.path().join("ready");
    command.env("HUBBUB_READY_FILE", &ready);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    wait::until("the ready file", || ready.exists().then_some(()));

    stdin.write_all(b"this input is ignored\n").unwrap();
    assert_eq!(user.run(&["status"]).0, Some(0));
    assert!(child.try_wait().unwrap().is_none());

    drop(stdin);
    assert_eq!(
        wait::until("the server to exit", || child.try_wait().unwrap()).code(),
        Some(0)
    );
}
