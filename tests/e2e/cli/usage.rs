//! Help output, and the exit codes for usage errors, rejections, connection failures and timeouts.

use crate::cli::{EXIT_NO_CONNECTION, EXIT_REJECTED, EXIT_TIMEOUT, EXIT_USAGE};
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{ClosedPort, Encoding, Finished, Hub, Program, hub, hubbub, isolated_command};
use std::net::TcpListener;
use std::process::Command;

/// Runs `hubbub` without a default `--server` argument.
fn run(args: &[&str]) -> Finished {
    let mut command = hubbub_command();
    command.args(args);
    Program::start(command).finish()
}

/// The `--timeout` for commands that retry a refused connection.
///
/// The commands give up retrying after 700 ms. The timeout is longer because it also limits each
/// attempt, and an attempt that timed out would exit with `EXIT_TIMEOUT` instead of
/// `EXIT_NO_CONNECTION`.
const RETRY_TIMEOUT: &str = "1500ms";

const SUBCOMMANDS: &[&str] = &[
    "pub",
    "run",
    "sub",
    "msg",
    "request",
    "serve",
    "clients",
    "servers",
    "channels",
    "who",
    "services",
    "history",
    "schedules",
    "config",
    "import",
    "alert",
    "ack",
    "alerts",
    "ask",
    "answer",
    "oncall",
    "contact",
    "rotation",
    "policy",
    "route",
    "provider",
    "silence",
    "monitor",
    "whois",
    "calendar",
    "stats",
    "create",
    "delete",
    "topic",
    "reverse",
    "welcome",
    "ping",
    "bench",
    "drain",
    "completions",
    "man",
    "legacy",
    "mqtt",
    "groups",
    "login",
    "logout",
    "access",
    "allow",
    "deny",
    "account",
    "token",
    "kick",
    "ban",
    "unban",
    "rekey",
    "edit",
    "redact",
    "search",
    "unread",
    "read",
    "retained",
    "people",
    "profile",
    "invite",
    "signup",
    "private",
    "members",
];

#[test]
fn help_lists_every_subcommand_with_examples() {
    let help = run(&["--help"]);
    let commands = help
        .ok()
        .lines()
        .skip_while(|line| *line != "Messaging:")
        .take_while(|line| !line.is_empty());
    // Some subcommands share a row, such as `create, delete`.
    let names = commands.filter_map(|line| line.strip_prefix("  ")?.split("  ").next());
    let names: Vec<&str> = names.flat_map(|names| names.split(", ")).collect();
    for name in SUBCOMMANDS {
        assert!(names.contains(name), "--help does not list {name}");
        let subcommand_help = run(&[name, "--help"]);
        assert!(
            subcommand_help.ok().contains(&format!("hubbub {name}")),
            "{name} --help has no example"
        );
    }
    for name in names {
        assert!(
            SUBCOMMANDS.contains(&name),
            "{name} is missing from SUBCOMMANDS"
        );
    }

    assert!(help.ok().contains("HUBBUB_SERVER") && help.ok().contains("Exit codes"));
    assert!(run(&["--version"]).ok().starts_with("hubbub "));
    for shell in ["bash", "zsh", "fish"] {
        assert!(run(&["completions", shell]).ok().contains("hubbub"));
    }

    assert!(run(&["man"]).ok().starts_with(".ie") || run(&["man"]).ok().contains(".TH"));
    assert!(run(&["man", "pub"]).ok().contains("pub"));
    let dir = tempfile::tempdir().unwrap();
    run(&["man", "--dir", dir.path().to_str().unwrap()]).ok();
    for name in SUBCOMMANDS {
        assert!(
            dir.path().join(format!("hubbub-{name}.1")).exists(),
            "{name} has no man page"
        );
    }
}

#[test]
fn usage_error_exits_2_without_connecting() {
    for args in [
        &["pubb"][..],
        &["pub"],
        &["sub"],
        &["sub", "ops", "--count", "0"],
        &["sub", "ops", "--parallel", "2"],
        &["serve", "x"],
        &["request"],
        &["pub", "@bob", "x"],
        &["msg", "bob"],
        &["search"],
        &["redact", "ops", "17"],
        &["read", "ops.*"],
        &["signup", "https://hub.example/?invite"],
        &["invite", "--expires", "1d", "list"],
        &["pub", "ops", "{", "--json"],
        &["pub", "ops", "x", "--header", "novalue"],
        &["--timeout", "soon", "ping"],
        &["ping", "--count", "0"],
        &["reverse"],
        &["clients", "bob", "open"],
        &["legacy", "blob"],
        &["legacy", "blob", "factor", "seven"],
        &["legacy", "blob", "palindrome"],
        &["legacy", "blob", "busy", "--clients", "0"],
        &["legacy", "blob", "start", "--hubbubd", "/nonexistent"],
        &["legacy", "points", "--at-once", "5"],
        &["legacy", "points", "--clients", "0"],
    ] {
        let finished = run(args);
        assert!(
            finished.failed(EXIT_USAGE).len() > 10,
            "{args:?}: {finished:?}"
        );
        assert_eq!(finished.stdout, "", "{args:?}");
    }
}

#[test]
fn rejection_exits_1_and_prints_error_code() {
    let hub = hub::builder().allow_remote_clients().start();
    for (args, code) in [
        (&["pub", "a..b", "x"][..], "bad-channel"),
        (&["sub", "a*"], "bad-channel"),
        (&["msg", "nobody", "x"], "no-such-client"),
        (&["whois", "nobody"], "no-such-client"),
        (&["who", "nope"], "no-such-channel"),
        (&["history", "nope"], "no-such-channel"),
        (&["topic", "nope"], "no-such-channel"),
        (&["channels", "op*"], "bad-channel"),
        (&["request", "nope", "x"], "no-such-service"),
        (&["serve", "reverse", "--exec", "true"], "not-allowed"),
        (&["--name", "a b", "ping"], "bad-name"),
        (&["--token", "wrong", "drain"], "not-allowed"),
    ] {
        let finished = hubbub(&hub, args);
        assert!(
            finished.failed(EXIT_REJECTED).contains(code),
            "{args:?}: {finished:?}"
        );
        assert_eq!(finished.stdout, "", "{args:?}");
    }
    // Local clients may share a name, so the conflict needs a remote client.
    let _bob = hub.remote_client(Encoding::Json, "bob");
    assert!(
        hubbub(&hub, ["--name", "BOB", "ping"])
            .failed(EXIT_REJECTED)
            .contains("name-taken")
    );
}

#[test]
fn connection_failure_exits_3_and_prints_address() {
    let closed_port = ClosedPort::reserve();
    let addr = closed_port.addr().to_string();
    for args in [
        &["ping"][..],
        &["pub", "ops", "x", "--timeout", RETRY_TIMEOUT],
        &["msg", "bob", "x", "--timeout", RETRY_TIMEOUT],
        &["sub", "ops"],
        &["clients"],
        &["serve", "x", "--exec", "true"],
    ] {
        let finished = run(&[&["--server", &addr], args].concat());
        assert!(
            finished.failed(EXIT_NO_CONNECTION).contains(&addr),
            "{args:?}: {finished:?}"
        );
    }
}

#[test]
fn timeout_exits_4() {
    let hub = Hub::start();
    let mut provider = hub.client(Encoding::Json);
    provider.call("serve slow").ok();
    hubbub(&hub, ["request", "slow", "x", "--timeout", "200ms"]).failed(EXIT_TIMEOUT);
    hubbub(&hub, ["sub", "ops", "--timeout", "200ms"]).failed(EXIT_TIMEOUT);
    // This listener accepts connections but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = silent.local_addr().unwrap().to_string();
    run(&["--server", &addr, "--timeout", "300ms", "ping"]).failed(EXIT_TIMEOUT);
}

#[test]
fn foreign_protocol_fails_without_panic() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let server = std::thread::spawn(move || {
        use std::io::Write;
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(b"SSH-2.0-OpenSSH_9.2\r\n").unwrap();
    });
    let finished = run(&["--server", &addr, "--timeout", "2s", "ping"]);
    assert!(
        finished.code == Some(EXIT_NO_CONNECTION) || finished.code == Some(EXIT_TIMEOUT),
        "{finished:?}"
    );
    assert!(!finished.stderr.contains("panicked"), "{finished:?}");
    server.join().unwrap();
}

#[test]
fn hubbub_server_variable_accepts_several_addresses() {
    let hub = Hub::start();
    let closed_port = ClosedPort::reserve();
    let dead = closed_port.addr();
    let mut command = hubbub_command();
    command
        .env("HUBBUB_SERVER", format!("{dead},{}", hub.addr()))
        .args(["ping", "--count", "1"]);
    let finished = Program::start(command).finish();
    assert!(finished.ok().starts_with("pong from "), "{finished:?}");
}

#[test]
fn broken_pipe_exits_silently() {
    let hub = Hub::start();
    let mut shell = isolated_command("sh");
    let script = format!(
        "'{}' --server {} ping --count 50 --interval 0 | head -n 1; exit 0",
        hubbub_tests::process::binaries::hubbub().display(),
        hub.addr()
    );
    shell.arg("-c").arg(script);
    let finished = Program::start(shell).finish();
    assert_eq!(finished.ok().lines().count(), 1);
    assert_eq!(finished.stderr, "");
}

/// Runs `command` with its standard output connected to a closed pipe. Asserts that the command
/// exits with `code` and prints no error.
fn expect_silent_on_closed_pipe(command: &mut Command, code: i32) {
    let (_, writer) = std::io::pipe().unwrap();
    let output = command.stdout(writer).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(
        (output.status.code(), &*stderr),
        (Some(code), ""),
        "{command:?}"
    );
}

#[test]
fn client_subcommands_ignore_closed_pipe() {
    let hub = Hub::start();
    for args in [
        "--help",
        "man",
        "completions bash",
        "pub ops hello",
        "history ops",
        "history ops --export",
        "clients",
        "channels",
        "servers",
        "services",
        "stats",
        "reverse abc",
    ] {
        let mut command = hubbub_command();
        command.env("HUBBUB_SERVER", hub.addr().to_string());
        expect_silent_on_closed_pipe(command.args(args.split(' ')), 0);
    }
}

#[test]
fn server_subcommands_ignore_closed_pipe() {
    let mut hub = Hub::start();
    let dir = hub.dir().to_owned();
    let data_dir = hub.data_dir().to_owned();
    let run = |args: &str, code| {
        let mut command = isolated_command(hubbub_tests::process::binaries::hubbubd());
        command.env("HUBBUB_DATA_DIR", &data_dir).current_dir(&dir);
        expect_silent_on_closed_pipe(command.args(args.split(' ')), code);
    };
    for args in [
        "--help",
        "man",
        "config",
        "check",
        "check --json",
        "check --database",
        "status",
        "status --json",
        "backup copy.db",
        "shutdown",
    ] {
        run(args, 0);
    }

    assert!(dir.join("copy.db").exists());
    assert!(hub.wait_exit().success());
    run("status", 1);
}

#[test]
fn operator_authenticates_with_token_from_data_directory() {
    let hub = Hub::start();
    let data = hub.data_dir().to_str().unwrap().to_owned();
    hubbub(
        &hub,
        [
            "welcome",
            "--scope=server",
            "maintenance",
            "at",
            "noon",
            "--data-dir",
            &data,
        ],
    )
    .ok();
    assert!(
        hubbub(&hub, ["welcome", "--scope=server"])
            .ok()
            .contains("maintenance at noon")
    );

    // Only operators can delete a channel that another client created.
    hubbub(&hub, ["create", "old"]).ok();
    assert_eq!(
        hubbub(&hub, ["delete", "old", "--data-dir", &data]).ok(),
        "deleted old\n"
    );
    assert_eq!(hubbub(&hub, ["channels"]).ok(), "");

    let empty_dir = tempfile::tempdir().unwrap();
    let finished = hubbub(
        &hub,
        ["drain", "--data-dir", empty_dir.path().to_str().unwrap()],
    );
    assert!(finished.failed(EXIT_USAGE).contains("operator.token"));

    let mut drained = hub::builder().start();
    hubbub(
        &drained,
        ["drain", "--deadline", "1s", "--token", &drained.token()],
    )
    .ok();
    assert_eq!(drained.wait_exit().code(), Some(0));
    let mut stopped = hub::builder().start();
    hubbub(
        &stopped,
        [
            "shutdown",
            "--data-dir",
            stopped.data_dir().to_str().unwrap(),
        ],
    )
    .ok();
    assert_eq!(stopped.wait_exit().code(), Some(0));
}

#[test]
fn full_and_unreachable_servers_give_different_errors() {
    let hub = hub::builder().args(["--max-clients", "1"]).start();
    let mut only_client = hub.client(Encoding::Text);
    only_client.call("subscribe ops").ok();
    assert!(
        hubbub(&hub, ["pub", "ops", "hi"])
            .failed(EXIT_REJECTED)
            .starts_with("hubbub: too-many: this server is full")
    );

    let closed_port = ClosedPort::reserve();
    let finished = run(&[
        "--server",
        &closed_port.addr().to_string(),
        "pub",
        "ops",
        "hi",
        "-t",
        RETRY_TIMEOUT,
    ]);
    assert!(
        finished
            .failed(EXIT_NO_CONNECTION)
            .contains("Connection refused")
            && finished.stderr.contains("; "),
        "{finished:?}"
    );
}
