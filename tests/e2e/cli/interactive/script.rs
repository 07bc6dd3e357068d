//! Interactive commands piped into `hubbub` from a script.

use crate::cli::EXIT_REJECTED;
use hubbub_tests::{Encoding, Hub, Program};

#[test]
fn commands_are_read_from_standard_input() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let mut program = Program::hubbub(&hub, ["--name", "bob"]);
    program.feed("/join ops\nhello all\n/who ops\n/quit\n");
    let finished = program.finish();
    assert!(finished.ok().contains("bob"), "{finished:?}");
    assert_eq!(reader.event().line, "[ops] bob: hello all");
}

#[test]
fn rejected_command_exits_1() {
    let hub = Hub::start();
    let mut program = Program::hubbub(&hub, ["--name", "bob"]);
    program.feed("/whois nobody\n");
    let finished = program.finish();
    assert_eq!(finished.code, Some(EXIT_REJECTED), "{finished:?}");
    assert!(format!("{}{}", finished.stdout, finished.stderr).contains("no-such-client"));
}
