//! Invalid UTF-8 does not lose a notification, and backslashes arrive unchanged.

use hubbub_tests::{Encoding, Hub, Program};
use serde_json::json;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Latin-1, valid UTF-8, and a byte that is printable in neither.
const RAW: &[u8] = b"backup of M\xfcller \xe2\x9c\x97 \x81";
const DECODED: &str = "backup of Müller ✗ \u{fffd}";

/// Replaces each `@` with [`RAW`].
fn fill(template: &str) -> Vec<u8> {
    template.split('@').map(str::as_bytes).collect::<Vec<_>>().join(RAW)
}

fn run(hub: &Hub, args: &str, stdin: &str) -> String {
    let args = args.split(' ').map(|arg| OsStr::from_bytes(&fill(arg)).to_owned());
    let mut program = Program::hubbub(hub, args);
    program.feed(fill(stdin));
    program.finish().ok().to_owned()
}

#[test]
fn the_cli_accepts_invalid_utf8_in_arguments_and_on_stdin() {
    let hub = Hub::start();
    let mut ann = hub.named(Encoding::Json, "ann");
    ann.ask("subscribe ops").ok();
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
        run(&hub, args, stdin);
        assert_eq!(ann.event().get("data"), DECODED, "{args}");
    }

    run(&hub, "pub ops hi --title=@ --tag @ -H job=@", "");
    assert_eq!(*ann.event().get("headers"), json!({"title": DECODED, "tags": DECODED, "job": DECODED}));
}

#[test]
fn a_service_may_print_invalid_utf8() {
    let hub = Hub::start();
    let mut service = Program::hubbub(&hub, ["serve", "job", "--exec", r"printf 'T\374r '; cat"]);
    service.says_aside("serving job");
    assert_eq!(run(&hub, "request job @", ""), format!("Tür {DECODED}\n"));
}

#[test]
fn http_accepts_invalid_utf8_in_text_and_keeps_binary_data_as_a_file() {
    let hub = Hub::start();
    let mut ann = hub.client(Encoding::Json);
    ann.ask("subscribe ops").ok();
    for (start, body) in [
        ("POST /ops", "@"),
        ("POST /", r#"{"topic":"ops","message":"@"}"#),
        ("POST /ops?template=grafana", r#"{"message":"@"}"#),
        ("POST /v1/publish", r#"{"channel":"ops","data":"@"}"#),
    ] {
        hub.http(start, &[], fill(body)).ok();
        assert_eq!(ann.event().get("data"), DECODED, "{start}");
    }

    for body in [fill("@\0"), fill("%PDF-1.7 @"), vec![0xfe; 16]] {
        assert_eq!(hub.http("POST /ops", &[], &body).ok()["attachment"]["size"], body.len());
    }
}

#[test]
fn backslashes_are_literal_except_in_the_message_parameter() {
    let hub = Hub::start();
    let path = r"C:\new\\notes";
    let body = json!({"topic": "ops", "message": path, "title": path}).to_string();
    for start in ["POST /", "POST /ops?template=grafana"] {
        let sent = hub.http(start, &[], &body).ok();
        assert_eq!(sent["message"], path);
        assert!(sent["title"].as_str().unwrap().ends_with(path), "{sent}");
    }

    let action = format!(r"Actions: http, Go, https://example.org, body='{path} \'x\''");
    let sent = hub.http("POST /ops", &[&action], path).ok();
    assert_eq!(sent["message"], path);
    assert_eq!(sent["actions"][0]["body"], format!("{path} 'x'"));
    assert_eq!(hub.http("POST /ops", &[r"Message: a\nb"], "").ok()["message"], "a\nb");
}
