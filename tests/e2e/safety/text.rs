//! Text arrives intact in the encodings that people use, and oversized input is refused early.

use hubbub_tests::exit::{EXIT_REJECTED, EXIT_USAGE};
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Encoding, Hub, Program};
use serde_json::json;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Text with two characters in Windows-1252, and one in UTF-8.
const RAW: &[u8] = b"backup of M\xfcller \xe2\x9c\x97 \x80";
const DECODED: &str = "backup of Müller ✗ €";

/// Replaces each `@` with [`RAW`].
fn substitute_raw(template: &str) -> Vec<u8> {
    template
        .split('@')
        .map(str::as_bytes)
        .collect::<Vec<_>>()
        .join(RAW)
}

fn run_cli(hub: &Hub, args: &str, stdin: &str) -> String {
    let args = args
        .split(' ')
        .map(|arg| OsStr::from_bytes(&substitute_raw(arg)).to_owned());
    let mut program = Program::hubbub(hub, args);
    program.feed(substitute_raw(stdin));
    program.finish().ok().to_owned()
}

#[test]
fn cli_accepts_invalid_utf8_in_arguments_and_stdin() {
    let hub = Hub::start();
    let mut ann = hub.named(Encoding::Json, "ann");
    ann.call("subscribe ops").ok();
    for (args, stdin) in [
        ("pub ops @", ""),
        ("pub ops @ --in 10ms", ""),
        ("pub ops --json \"@\"", ""),
        ("pub ops", "@\n"),
        ("pub ops -", "@\n"),
        ("msg ann @", ""),
        ("msg ann -", "@\n"),
        ("--join ops", "@\n"),
    ] {
        run_cli(&hub, args, stdin);
        assert_eq!(ann.event().get("data"), DECODED, "{args}");
    }

    run_cli(&hub, "pub ops hi --title=@ --tag @ -H job=@", "");
    assert_eq!(
        *ann.event().get("headers"),
        json!({"title": DECODED, "tags": DECODED, "job": DECODED})
    );
}

#[test]
fn cli_refuses_binary_input_but_not_legacy_text() {
    let hub = Hub::start();
    for line in [
        "pub ops",
        "pub ops -",
        "alert ops",
        "msg ann -",
        "request echo -",
    ] {
        let mut program = Program::hubbub(&hub, line.split(' '));
        program.feed(b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR");
        assert!(
            program.finish().failed(EXIT_USAGE).contains("--file"),
            "{line}"
        );
    }

    // Windows-1251 has hardly any ASCII, and DOS ends a file with a control character.
    let mut program = Program::hubbub(&hub, ["pub", "ops"]);
    program.feed(b"\xcf\xf0\xe8\xe2\xe5\xf2\r\n\x1a");
    assert!(program.finish().ok().contains("(seq 1)"));
}

#[test]
fn service_may_print_invalid_utf8() {
    let hub = Hub::start();
    let mut service = Program::hubbub(&hub, ["serve", "job", "--exec", r"printf 'T\374r '; cat"]);
    service.wait_for_stderr("serving job");
    assert_eq!(
        run_cli(&hub, "request job @", ""),
        format!("Tür {DECODED}\n")
    );
}

#[test]
fn http_decodes_invalid_text_and_attaches_binary_data() {
    let hub = Hub::start();
    let mut ann = hub.client(Encoding::Json);
    ann.call("subscribe ops").ok();
    for (request_line, body) in [
        ("POST /ops", "@"),
        ("POST /", r#"{"topic":"ops","message":"@"}"#),
        ("POST /ops?template=grafana", r#"{"message":"@"}"#),
        ("POST /v1/publish", r#"{"channel":"ops","data":"@"}"#),
    ] {
        hub.http(request_line, &[], substitute_raw(body)).ok();
        assert_eq!(ann.event().get("data"), DECODED, "{request_line}");
    }

    for body in [substitute_raw("@\0"), substitute_raw("%PDF-1.7 @")] {
        assert_eq!(
            hub.http("POST /ops", &[], &body).ok()["attachment"]["size"],
            body.len()
        );
    }
}

/// Returns `text` as Windows saves it: with CRLF, and with a byte order mark in UTF-8 and UTF-16.
fn saved_on_windows(text: &str) -> [Vec<u8>; 3] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        text.into(),
    ]
}

#[test]
fn http_bodies_may_be_saved_on_windows() {
    let hub = Hub::start();
    let mut ann = hub.client(Encoding::Json);
    ann.call("subscribe ops").ok();
    for (path, body) in [
        ("/ops", "Büro\n"),
        ("/", "{\"topic\":\"ops\",\n\"message\":\"Büro\"}\n"),
        ("/ops?template=grafana", "{\"message\":\"Büro\"}\n"),
        ("/v1/publish", "{\"channel\":\"ops\",\"data\":\"Büro\"}\n"),
        ("/v1/gotify/ops/message", "{\"message\":\"Büro\"}\n"),
        ("/v1/gotify/ops/message", "message=Büro"),
    ] {
        for bytes in saved_on_windows(body) {
            hub.http(&format!("POST {path}"), &[], bytes).ok();
            assert_eq!(ann.event().get("data"), "Büro", "{path}");
        }
    }

    hub.http("POST /ops", &[], b"\xe5\xe4\xf6").ok();
    assert_eq!(ann.event().get("data"), "åäö");
    let form = "Content-Type: application/x-www-form-urlencoded; charset=windows-1251";
    hub.http("POST /v1/gotify/ops/message", &[form], "message=%C4%E0")
        .ok();
    assert_eq!(ann.event().get("data"), "Да");
}

#[test]
fn standard_input_may_be_saved_on_windows() {
    let hub = Hub::start();
    let data_dir = hub.data_dir().to_str().unwrap().to_owned();
    let run = |line: &str, input: &[u8]| {
        let mut program = Program::hubbub(&hub, line.split(' ').chain(["--data-dir", &data_dir]));
        program.feed(input);
        program.finish().ok().to_owned()
    };
    let mut ann = hub.named(Encoding::Json, "ann");
    ann.call("subscribe ops").ok();
    for bytes in saved_on_windows("Büro\n") {
        for line in ["pub ops", "pub ops -", "msg ann -"] {
            run(line, &bytes);
            assert_eq!(ann.event().get("data"), "Büro", "{line}");
        }
    }

    for bytes in saved_on_windows(&run("history ops --export", b"")) {
        let summary = run("import --json", &bytes);
        assert!(summary.contains(r#""read":6"#), "{summary}");
    }
    for bytes in saved_on_windows("[[channel]]\nname = 'plans'\ntopic = 'Büro'\n") {
        run("config apply - --yes", &bytes);
        assert!(run("topic plans", b"").contains("Büro"));
    }
    for (index, bytes) in saved_on_windows("grüne-Drachen\n").iter().enumerate() {
        run(&format!("account add bob{index} --admin"), bytes);
        let hello =
            json!({"op": "hello", "name": format!("bob{index}"), "password": "grüne-Drachen"});
        hub.client(Encoding::Json).call_json(hello).ok();
    }
    let token = run("token create bob0", b"");
    let command = format!("pub ops hello --token \u{feff}{}\r", token.trim());
    Program::hubbub(&hub, command.split(' ')).finish().ok();
}

#[test]
fn endless_input_is_refused() {
    let hub = Hub::start();
    for (line, code, reason) in [
        ("pub ops", EXIT_REJECTED, "too-large"),
        ("msg ann -", EXIT_REJECTED, "too-large"),
        ("request echo -", EXIT_REJECTED, "too-large"),
        ("import", EXIT_REJECTED, "too-large"),
        ("pub ops -", EXIT_USAGE, "longer than"),
        ("alert ops", EXIT_USAGE, "larger than"),
        ("config diff -", EXIT_USAGE, "larger than"),
        ("login --with-token", EXIT_USAGE, "longer than"),
    ] {
        let output = hubbub_command()
            .args(["--server", &hub.addr().to_string(), "--data-dir"])
            .arg(hub.data_dir())
            .args(line.split(' '))
            .stdin(std::fs::File::open("/dev/zero").unwrap())
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{line}: {error}");
        assert!(error.contains(reason), "{line}: {error}");
    }
}

#[test]
fn backslashes_are_literal_except_in_message_parameter() {
    let hub = Hub::start();
    let path = r"C:\new\\notes";
    let body = json!({"topic": "ops", "message": path, "title": path}).to_string();
    for request_line in ["POST /", "POST /ops?template=grafana"] {
        let published = hub.http(request_line, &[], &body).ok();
        assert_eq!(published["message"], path);
        assert!(
            published["title"].as_str().unwrap().ends_with(path),
            "{published}"
        );
    }

    let action = format!(r"Actions: http, Go, https://example.org, body='{path} \'x\''");
    let published = hub.http("POST /ops", &[&action], path).ok();
    assert_eq!(published["message"], path);
    assert_eq!(published["actions"][0]["body"], format!("{path} 'x'"));
    assert_eq!(
        hub.http("POST /ops", &[r"Message: a\nb"], "").ok()["message"],
        "a\nb"
    );
}
