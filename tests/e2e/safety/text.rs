//! Notifications with invalid UTF-8 are still delivered, and backslashes are preserved.

use hubbub_tests::exit::EXIT_USAGE;
use hubbub_tests::{Encoding, Hub, Program};
use serde_json::json;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Text with a Latin-1 character, a valid UTF-8 character, and a byte that is printable in neither
/// encoding.
const RAW: &[u8] = b"backup of M\xfcller \xe2\x9c\x97 \x81";
const DECODED: &str = "backup of Müller ✗ \u{fffd}";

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

    for body in [
        substitute_raw("@\0"),
        substitute_raw("%PDF-1.7 @"),
        vec![0xfe; 16],
    ] {
        assert_eq!(
            hub.http("POST /ops", &[], &body).ok()["attachment"]["size"],
            body.len()
        );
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
