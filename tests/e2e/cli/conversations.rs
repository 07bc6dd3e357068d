//! Search, edits, read markers, direct conversations, invitations and private channels.

use crate::cli::EXIT_REJECTED;
use crate::cli::accounts::{PASSWORD, run_as_operator, run_as_user};
use hubbub_tests::{Hub, Program, Terminal, hubbub, wait};

/// Returns the lines of a listing without their first `columns` words, such as the ID and the time.
fn without_columns(listing: &str, columns: usize) -> Vec<&str> {
    let lines = listing.lines();
    lines
        .map(|line| line.splitn(columns + 1, ' ').last().unwrap())
        .collect()
}

/// Returns the first word of each line.
fn ids(listing: &str) -> Vec<&str> {
    let lines = listing.lines();
    lines.map(|line| line.split(' ').next().unwrap()).collect()
}

fn sub(hub: &Hub, args: &[&str]) -> Program {
    let mut program = Program::hubbub(hub, [&["sub", "ops"], args].concat());
    program.wait_for_stderr("subscribed to ");
    program
}

#[test]
fn scripts_get_the_whole_of_a_text_that_became_a_file() {
    let hub = Hub::start();
    let text = "größer als 32 KiB; ".repeat(20_000);
    let job = sub(&hub, &["--count=1", "--group=workers", "--exec=wc -c"]);
    let pipe = sub(&hub, &["--count=2", "--raw"]);
    hub.http("POST /ops", &[], &text).ok();
    hub.http("POST /ops", &["Filename: log.txt"], &text).ok();
    assert_eq!(job.finish().ok().trim(), text.len().to_string());
    assert!(pipe.finish().ok() == format!("{text}\nYou received a file: log.txt\n"));
}

#[test]
fn amendments_are_shown_to_people_but_never_run_scripts() {
    let hub = Hub::start();
    let bob = |args: &[&str]| {
        let finished = hubbub(&hub, [&["--name", "bob"], args].concat());
        finished.ok().to_owned()
    };
    bob(&["create", "ops", "--keep", "1d"]);
    for text in [
        "1%\rcert \x1b[31mexpired\x1b[0m",
        "cert hunter2",
        "cert typo",
    ] {
        bob(&["pub", "ops", text]);
    }
    let history = bob(&["history", "ops", "--ids"]);
    let ids = ids(&history);

    let mut person = sub(&hub, &["--count", "1"]);
    let script = sub(&hub, &["--count", "1", "--exec", "cat"]);
    let pipe = sub(&hub, &["--count", "1", "--raw"]);
    bob(&["redact", "ops", ids[1]]);
    assert_eq!(person.expect_line(), "[ops] bob: (deleted by bob)");
    bob(&["edit", "ops", ids[2], "cert", "renewed"]);
    assert_eq!(person.expect_line(), "[ops] bob: cert renewed (edited)");
    bob(&["pub", "ops", "done"]);
    assert_eq!(person.finish().ok(), "[ops] bob: done\n");
    assert_eq!(script.finish().ok().trim_end(), "done");
    assert_eq!(pipe.finish().ok(), "done\n");

    // A replay skips the tombstone, and does not count it.
    for output in [&["--raw"][..], &["--exec", "cat"]] {
        let replay = bob(&[&["sub", "ops", "--since", ids[0], "-c", "1"], output].concat());
        assert_eq!(replay.trim_end(), "cert renewed");
    }
    assert_eq!(
        without_columns(&bob(&["history", "ops", "--before", ids[2]]), 3),
        ["[ops] bob: cert expired", "[ops] bob: (deleted by bob)"]
    );

    wait::until("the index to catch up", || {
        let found = hubbub(&hub, ["search", "CERT", "--from", "bob", "--since", "1h"]);
        (self::ids(&found.stdout) == [ids[2], ids[0]]).then_some(())
    });
    let newest = hubbub(&hub, ["search", "cert", "--limit", "1", "--json"]);
    assert_eq!(newest.json().len(), 1);
    assert!(newest.stderr.contains("--before"), "{newest:?}");
    let secret = hubbub(&hub, ["search", "hunter2"]);
    assert_eq!(secret.code, Some(EXIT_REJECTED));
    assert_eq!(secret.stdout + &secret.stderr, "");
}

#[test]
fn invited_person_signs_up_and_converses() {
    let hub = Hub::start();
    run_as_operator(&hub, &["account", "add", "ann", "--admin"], PASSWORD).ok();
    let homes = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let run = |user: usize, args: &[&str], input: &str| {
        run_as_user(homes[user].path(), &hub, args, input)
    };
    let ann = |args: &[&str]| run(0, args, "").ok().to_owned();
    let zoe = |args: &[&str]| run(1, args, "").ok().to_owned();
    run(0, &["login"], &format!("ann\n{PASSWORD}\n")).ok();

    let invitation = run(0, &["invite", "Zoë", "--channels", "ops"], "");
    let link = invitation.ok().trim_end();
    assert!(link.starts_with(&format!("http://{}/?invite#", hub.addr())));
    assert!(invitation.stderr.contains("only on this machine"));
    let list = ann(&["invite", "list"]);
    assert!(["Zoë", "0 of 1", link].iter().all(|it| list.contains(it)));
    let signup = run(1, &["signup", link], &format!("zoe\n{PASSWORD}\n"));
    assert!(signup.ok().ends_with(" as zoe\n"), "{signup:?}");
    run(1, &["signup", link], "").failed(EXIT_REJECTED);

    let for_team = run(0, &["invite", "--uses", "3"], "");
    assert!(for_team.stderr.contains("works 3 times"), "{for_team:?}");

    // The login also applies to the link's address without `http://`, which `run` passes.
    zoe(&["profile", "Zoë", "Müller"]);
    assert!(ann(&["people", "@zoe"]).ends_with(" Zoë Müller\n"));

    assert_eq!(ann(&["history", "@zoe"]), "");
    run(0, &["msg", "@zoe", "--file", "-"], "the minutes").ok();
    let unread = zoe(&["unread"]);
    let row: Vec<&str> = unread.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(row[..3], ["@ann", "1", "1"], "{unread}");
    let read = zoe(&["read", "@ann"]);
    assert!(read.contains(" [@ann @zoe] ann: stdin http"), "{read}");
    assert_eq!(zoe(&["unread"]), "");
    zoe(&["msg", "ann", "oops"]);
    let latest = zoe(&["history", "@ann", "1", "--ids"]);
    zoe(&["redact", "@ann", ids(&latest)[0]]);
    assert!(ann(&["history", "@zoe"]).ends_with("zoe: (deleted by zoe)\n"));

    assert_eq!(
        ann(&["private", "create", "leads", "@zoe"]),
        "leads is private: @ann @zoe\n"
    );
    assert_eq!(zoe(&["members", "leads"]), "@ann (owner)\n@zoe\n");
    assert!(zoe(&["channels"]).contains("leads (private)"));
    run(0, &[], "/conversation add builds notify=muted\n").ok();
    assert!(ann(&["unread", "--all"]).contains("Muted"));
    run(0, &[], "/conversation remove builds\n").ok();
    assert!(!ann(&["unread", "--all"]).contains("builds"));
    let ineffective = run(0, &["deny", "ann", "ops"], "");
    assert!(ineffective.stderr.contains("warning: "), "{ineffective:?}");

    let terminal = Terminal::builder()
        .hub(&hub)
        .args(["invite", "--data-dir", hub.data_dir().to_str().unwrap()])
        .size(50, 120)
        .start();
    terminal.wait_for_text("/?invite#");
    assert!(
        terminal.screen().contains("    █▀▀▀▀▀█ "),
        "no finder pattern"
    );
}
