//! Log formats, log levels, and resistance to log injection.

use hubbub_tests::process::binaries;
use hubbub_tests::{Encoding, Hub, Socket, Terminal, hub, isolated_command, wait};
use serde_json::{Value, json};

/// A log injection payload: forged JSON and text lines, an ANSI color sequence, and a bidirectional
/// override.
const FORGED: &str =
    "x\n{\"level\":\"info\",\"msg\":\"forged\"}\n2026 info forged\u{1b}[31m\u{202e}";

/// Sends [`FORGED`] in every client-controlled field, then stops the server. Returns the server and
/// its log.
///
/// Asserts that the log contains no control characters.
fn attempt_log_injection(format: &str) -> (Hub, String) {
    let mut hub = hub::builder()
        .args(["--log-level", "trace", "--log-format", format])
        .start();
    let mut client = hub.client(Encoding::Json);
    client
        .call_json(json!({"op": "hello", "client": FORGED}))
        .ok();
    client
        .call_json(json!({"op": "name", "name": FORGED}))
        .code();
    client
        .call_json(json!({"op": "create", "channel": "c", "topic": FORGED}))
        .ok();
    client
        .call_json(json!({"op": "serve", "service": "s", "description": FORGED}))
        .ok();
    client
        .call_json(json!({"op": "publish", "channel": FORGED, "data": FORGED}))
        .code();
    client.call_json(json!({"op": FORGED})).code();
    client.call("close").ok();
    assert_eq!(client.next_event(), None);
    let mut text = hub.client(Encoding::Text);
    text.call("\u{1b}[31m\u{7}\u{202e}forged").code();
    drop(text);

    hub.terminate();
    hub.wait_exit();

    let log = hub.stdout();
    assert!(log.lines().count() >= 3, "{log}");
    assert_eq!(hub.stderr(), "", "unexpected output on stderr");
    let is_control =
        |c: char| (c < ' ' && c != '\n') || c == '\u{7f}' || ('\u{202a}'..='\u{202e}').contains(&c);
    assert_eq!(log.chars().find(|c| is_control(*c)), None, "{log:?}");
    (hub, log)
}

#[test]
fn json_log_has_one_object_per_line() {
    let (hub, log) = attempt_log_injection("json");
    for line in log.lines() {
        let object: Value = serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line:?}"));
        assert_ne!(object["msg"], "forged");
        for key in ["time", "level", "msg"] {
            assert!(object[key].is_string(), "no {key} in {line}");
        }
    }

    let closed = log.lines().find(|l| l.contains("client closed")).unwrap();
    for part in ["closed by client", "127.0.0.1:", "\"messages_in\":0"] {
        assert!(closed.contains(part), "no {part} in {closed}");
    }
    assert!(
        log.contains(&hub.addr().to_string()),
        "the listen address was not logged: {log}"
    );
}

#[test]
fn text_log_lines_cannot_be_forged() {
    let (_, log) = attempt_log_injection("text");
    assert!(
        !log.lines()
            .any(|l| l.trim_start().starts_with('{') || l.starts_with("2026 info forged")),
        "{log}"
    );
}

#[test]
fn log_level_controls_verbosity() {
    let count_log_lines = |level: &str| {
        let mut hub = hub::builder().args(["--log-level", level]).start();
        hub.named(Encoding::Text, "bob").call("close").ok();
        hub.terminate();
        hub.wait_exit();
        hub.log().lines().count()
    };
    assert_eq!(count_log_lines("off"), 0);
    assert_eq!(count_log_lines("error"), 0);
    let info = count_log_lines("info");
    let trace = count_log_lines("trace");
    assert!(info >= 3 && trace >= info, "info {info}, trace {trace}");
}

#[test]
fn server_survives_broken_log_pipe() {
    let dir = tempfile::tempdir().unwrap();
    let ready_path = dir.path().join("ready.json");
    let mut command = isolated_command("sh");
    let script = format!(
        "'{}' --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --data-dir '{}' --run-dir '{}' \
         --ready-file '{}' --log-level debug | head -n 1 >/dev/null",
        binaries::hubbubd().display(),
        dir.path().join("data").display(),
        dir.path().join("run").display(),
        ready_path.display()
    );
    let mut shell = command.arg("-c").arg(script).spawn().unwrap();
    let ready: Value = wait::until("the hub", || {
        serde_json::from_str(&std::fs::read_to_string(&ready_path).ok()?).ok()
    });
    let addr = ready["client_addr"].as_str().unwrap().parse().unwrap();

    for _ in 0..20 {
        let mut client = hubbub_tests::Client::connect(addr, Encoding::Text);
        client.call("name bob").ok();
        client.call("close").ok();
    }

    let data = dir.path().join("data");
    assert_eq!(
        crate::protocol::server::options::run(&["shutdown", "--data-dir", data.to_str().unwrap()])
            .0,
        Some(0)
    );
    shell.wait().unwrap();
}

#[test]
fn ready_line_names_the_base_url() {
    let hub = Hub::with(["--base-url", "https://hub.example.org"]);
    hub.wait_for_log("ready; open https://hub.example.org in a browser");
}

#[test]
fn terminal_shows_a_summary_with_the_link_last() {
    let terminal = Terminal::builder()
        .program(binaries::hubbubd())
        .args(["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"])
        .args(["--run-dir", "run", "--base-url", "https://hub.example.org"])
        .size(24, 200)
        .start();
    terminal.wait_for_text("https://hub.example.org/");
    let screen = terminal.screen();
    let lines: Vec<&str> = screen.trim_end().lines().collect();
    assert!(
        lines[0].starts_with("Hubbub ") && lines.len() == 6,
        "{screen}"
    );
    assert!(lines[5].starts_with("https://hub.example.org/"), "{screen}");
}

#[test]
fn summary_names_the_peers_and_the_commands_that_connect() {
    let home = tempfile::tempdir().unwrap();
    let start = |name: &str| {
        let terminal = Terminal::builder()
            .program(binaries::hubbubd())
            .args(["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"])
            .args(["--run-dir", "run", "--name", name])
            .home(home.path())
            .start();
        terminal.wait_for_text("Open http");
        terminal
    };
    let north = start("north");
    let south = start("south");
    assert!(!north.screen().contains("Cluster"), "{}", north.screen());
    south.wait_for_text("south has joined north");

    let screen = south.screen();
    let (_, port) = screen.trim_end().rsplit_once(':').unwrap();
    south.wait_for_text(&format!("hubbub --server 127.0.0.1:{port} "));
    south.wait_for_text(&format!("nc 127.0.0.1 {port}"));
}

#[test]
fn new_public_hub_logs_no_warning() {
    let hub = Hub::with(["--base-url", "https://hub.example.org"]);
    hub.wait_for_log("create the first admin at");
    assert!(
        !hub.stdout().contains(r#""level":"warn""#),
        "{}",
        hub.stdout()
    );
}

/// The start of a ClientHello for TLS 1.0, with one cipher and no extensions.
fn old_client_hello() -> Vec<u8> {
    let head = [0x16, 3, 1, 0, 45, 1, 0, 0, 41, 3, 1];
    [&head[..], &[7; 32], &[0, 0, 2, 0, 0x2f, 1, 0]].concat()
}

/// Sends `input` to the port of `protocol`, and waits until the hub has closed the connection.
fn send_and_leave(hub: &Hub, protocol: &str, input: impl AsRef<[u8]>) {
    let mut socket = Socket::connect(hub.protocol_addr(protocol));
    socket.send(input);
    socket.shutdown_write();
    socket.read_to_end();
}

fn hub_for_devices(args: &[&str]) -> Hub {
    let ports = ["smtp", "mqtt", "nats"].map(|name| format!("--{name}=127.0.0.1:0"));
    let builder = hub::builder().args(ports).args(args.iter().copied());
    builder.args(["--log-level", "info"]).start()
}

#[test]
fn failures_of_devices_are_logged_with_their_reason() {
    let hub = hub_for_devices(&[]);
    let envelope = "HELO nas\r\nMAIL FROM:<a@nas>\r\nRCPT TO:<ops@hub>\r\nDATA\r\n";
    let connect = b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01a";
    for protocol in ["smtp", "mqtt", "nats"] {
        send_and_leave(&hub, protocol, "");
    }
    send_and_leave(&hub, "smtp", format!("{envelope}\r\nfine\r\n.\r\nQUIT\r\n"));
    send_and_leave(&hub, "mqtt", [&connect[..], b"\xe0\0"].concat());
    send_and_leave(&hub, "nats", "CONNECT {}\r\nPING\r\n");

    let failures: [(&str, Vec<u8>, &str); 11] = [
        (
            "smtp",
            envelope.replace("@hub", "@gmail.com").into(),
            "does not relay",
        ),
        ("smtp", format!("{envelope}PAYLOAD\r\n").into(), "final dot"),
        (
            "smtp",
            "STARTTLS\r\nHELO a\r\nSTARTTLS\r\n".into(),
            "STARTTLS needs",
        ),
        (
            "smtp",
            "EHLO a\r\nQUIT\r\n".into(),
            "if it requires STARTTLS",
        ),
        ("smtp", old_client_hello(), "unexpected TLS handshake"),
        (
            "mqtt",
            b"\x10\x0d\0\x04MQTT\x09\x02\0\0\0\x01a".into(),
            "protocol version",
        ),
        (
            "mqtt",
            [&connect[..], b"\x30\x11\0\x08$share/aPAYLOAD"].concat(),
            "for filters",
        ),
        ("mqtt", connect[..9].into(), "middle of a command"),
        ("nats", "PAYLOAD\r\n".into(), "Unknown Protocol Operation"),
        ("nats", "PUB a..b 7\r\nPAYLOAD\r\n".into(), "empty token"),
        ("nats", "SUB a..b 1\r\n".into(), "Invalid Subject"),
    ];
    for (protocol, input, reason) in failures {
        send_and_leave(&hub, protocol, input);
        let parts = ["127.0.0.1", protocol, reason];
        let is_wanted = |line: &str| parts.iter().all(|part| line.contains(part));
        wait::until(reason, || hub.log().lines().any(is_wanted).then_some(()));
    }

    let log = hub.log();
    let first = log.lines().find(|line| line.contains("client failed"));
    assert!(first.unwrap().contains("does not relay"), "{log}");
    assert!(!log.contains("PAYLOAD"), "{log}");
}

#[test]
fn denied_mail_is_logged_with_its_channel() {
    let hub = hub_for_devices(&[]);
    hub.operator().call("deny everyone payroll").ok();
    let envelope = "HELO nas\r\nMAIL FROM:<a@nas>\r\nRCPT TO:<payroll@hub>\r\n";
    send_and_leave(&hub, "smtp", envelope);
    let is_wanted = |line: &str| line.contains("client failed") && line.contains("payroll");
    wait::until("the denial", || {
        hub.log().lines().any(is_wanted).then_some(())
    });
}

#[test]
fn credentials_in_an_invalid_action_are_not_logged() {
    let hub = hub_for_devices(&[]);
    let action = "Actions: http, Open, https://x/y, Authorization: Bearer SECRET";
    assert_eq!(hub.http("POST /ops", &[action], "hi").code(), 40018);
    assert!(!hub.wait_for_log("client failed").contains("SECRET"));
}

#[test]
fn failed_handshakes_are_logged_with_their_reason() {
    let hub = hub_for_devices(&["--tls", "self-signed"]);
    send_and_leave(&hub, "mqtt", old_client_hello());
    hub.wait_for_log("expected TLS version 1.2");
    send_and_leave(&hub, "mqtt", &old_client_hello()[..20]);
    hub.wait_for_log("left during the handshake");
}

#[test]
fn flood_of_failures_does_not_drown_out_another_protocol() {
    let hub = hub_for_devices(&[]);
    send_and_leave(&hub, "nats", "SUB a..b 1\r\n".repeat(1000));
    send_and_leave(&hub, "smtp", "DATA\r\n");
    let log = hub.wait_for_log("send EHLO first");
    assert_eq!(log.matches("Invalid Subject").count(), 1, "{log}");
}

#[test]
fn idle_mail_connection_is_no_failure() {
    let hub = hub_for_devices(&["--idle-timeout", "1s"]);
    let mut pooled = Socket::connect(hub.protocol_addr("smtp"));
    pooled.send("HELO a\r\nMAIL FROM:<a@nas>\r\nRCPT TO:<ops@hub>\r\nDATA\r\n\r\nhi\r\n.\r\n");
    pooled.read_to_end();

    send_and_leave(&hub, "smtp", "DATA\r\n");
    let log = hub.wait_for_log("send EHLO first");
    assert_eq!(log.matches("client failed").count(), 1, "{log}");
}

#[test]
fn failed_http_publishes_are_logged_without_secrets() {
    let hub = hub_for_devices(&[]);
    hub.http("GET /no/such/page", &[], "");
    hub.http("POST /v1/nonsense", &[], "");
    hub.http("POST /ops", &["Priority: zz"], "");
    let log = hub.wait_for_log("priority");
    assert_eq!(log.matches("client failed").count(), 1, "{log}");

    for (rest, reason) in [
        ("bad header\r\n\r\n", "invalid HTTP header"),
        ("Content-Length: 100\r\n\r\nshort", "truncated"),
    ] {
        let mut socket = hub.socket();
        socket.send(format!("POST /ops HTTP/1.1\r\nHost: localhost\r\n{rest}"));
        socket.shutdown_write();
        hub.wait_for_log(reason);
    }

    hub.operator().call("account add root role=admin").ok();
    hub.http("POST /tk_secret", &[], "");
    hub.wait_for_log("Bearer TOKEN");
    hub.http("POST /v1/slack/ops", &[], "");
    let log = hub.wait_for_log("at the end of the URL");
    assert!(!log.contains("tk_secret"), "{log}");
}
