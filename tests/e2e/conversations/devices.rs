//! One person's day with a desktop browser, a phone and a terminal, on two servers.

use crate::conversations::fixture::{Team, publish, text, texts};
use hubbub_tests::process::third_party::{PYTHON_ARGS, program, web_script};
use hubbub_tests::{Backend, Hub, Program, Terminal, wait};
use serde_json::json;
use std::io::Write;
use std::process::ChildStdin;

const COMMAND: &str = "rm -rf /var/*/tmp/*.log";

#[test]
#[ignore = "system test"]
fn two_browsers_and_a_terminal_show_the_same_conversations() {
    wait::allow_long_operations();
    let storage = Backend::Sqlite.storage();
    let mut team = Team::start(&storage, 2);
    let mut ann = team.add("ann");
    let mut bob = team.add("bob");
    team.run("account add carol can=read-write=> correct-horse");
    publish(&mut bob, "ops", "have a nice weekend");
    ann.call("conversation add general").ok();
    ann.call("conversation add ops").ok();
    drop(ann);

    // After a weekend, all 500 messages count, and the mention among them is flagged.
    for number in 1..=500 {
        match number {
            250 => publish(&mut bob, "ops", "@ann the certificate expired"),
            _ => publish(&mut bob, "ops", &format!("update {number}.")),
        };
    }
    let token = team.token("ann");
    let mut browsers = Browsers::start(&team.servers[0], &team.servers[1], &token);
    let terminal = Terminal::builder()
        .hub(&team.servers[1])
        .env("HUBBUB_TOKEN", &token)
        .args(["--join", "general"])
        .start();
    wait_for_sidebar_entry(&terminal, "ops 500 1!");
    browsers = browsers.run("count_the_weekend");
    browsers = browsers.run("read_the_weekend");
    wait_for_sidebar_entry(&terminal, "ops");

    // An answer from the desktop is on the phone and in the terminal.
    bob.call("msg ann can I restart db1?").ok();
    browsers = browsers.run("answer_bob");
    bob.call("msg ann ok").ok();
    browsers = browsers.run("see_both_directions");
    switch_to(&terminal, "bob");
    let rows = ["can I restart db1?", "NO, wait until 3", "│ ok"].map(|text| terminal.row_of(text));
    assert!(rows.is_sorted(), "{}", terminal.screen());

    // Ctrl-K and the name of an offline colleague open a direct conversation, not a channel.
    switch_to(&terminal, "carol");
    terminal.type_line("hello from the terminal");
    let mut carol = team.login("carol", 0);
    let channel = wait::until("the terminal's message", || {
        let reply = carol.call("conversations").json().clone();
        let list = reply["conversations"].as_array()?;
        let direct = list.iter().find(|entry| entry["with"] == "ann")?;
        (direct["unread"] == 1).then(|| text(&direct["channel"]))
    });
    drop(carol);
    browsers = browsers.run("write_to_offline_colleague");
    terminal.wait_for_text("hello from the phone");
    let history = json!({"op": "history", "channel": channel});
    assert_eq!(
        texts(team.login("carol", 1).call_json(history).json()),
        ["terminal", "desktop", "phone"].map(|device| format!("hello from the {device}"))
    );
    assert!(!team.run("channels").to_string().contains("carol"));

    // Commands keep their asterisks, whichever client sends them.
    switch_to(&terminal, "general");
    terminal.type_line(&format!("sudo {COMMAND}"));
    wait::until("the terminal's command", || {
        (texts(bob.call("history general").json()).len() == 1).then_some(())
    });
    browsers = browsers.run("exchange_commands");
    terminal.wait_for_text(&format!("│ {COMMAND}"));

    // A secret that the phone deletes leaves every screen.
    terminal.wait_for_text("hunter2");
    browsers = browsers.run("edit_and_delete");
    terminal.wait_until_absent("hunter2");
    browsers = browsers.run("search_and_mute");

    // A search result does not add its channel to the account's list, but an answer does.
    publish(&mut bob, "food", "lunch is here");
    browsers = browsers.run("preview_a_search_result");
    let mut ann = team.login("ann", 0);
    assert_eq!(
        ann.call("conversations food").json()["conversations"],
        json!([])
    );
    publish(&mut bob, "food", "it is pizza");
    browsers.run("join_by_sending").finish();
}

/// The script that drives the desktop and the phone.
struct Browsers {
    program: Program,
    steps: ChildStdin,
}

impl Browsers {
    /// Opens the web client on both devices.
    fn start(desktop: &Hub, phone: &Hub, token: &str) -> Browsers {
        let chromium = program("chromium-headless-shell");
        let mut python = program("python/bin/python");
        python
            .args(PYTHON_ARGS)
            .arg(web_script("devices.py"))
            .args([desktop, phone].map(|hub| format!("http://{}", hub.addr())))
            .arg(token)
            .env("CHROMIUM", chromium.get_program());

        let mut program = Program::start(python);
        let steps = program.stdin();
        Browsers { program, steps }
    }

    /// Runs the script's function `step`, and asserts that it passes.
    #[track_caller]
    fn run(mut self, step: &str) -> Browsers {
        writeln!(self.steps, "{step}").unwrap();
        if self.program.line().as_deref() != Some(step) {
            // The exit status comes with the script's traceback.
            self.finish();
            panic!("the script skipped {step}");
        }
        self
    }

    #[track_caller]
    fn finish(self) {
        drop(self.steps);
        self.program.finish().ok();
    }
}

/// Opens a conversation with the quick switcher.
#[track_caller]
fn switch_to(terminal: &Terminal, name: &str) {
    terminal.press("ctrl-k");
    terminal.type_line(name);
    terminal.wait_for(&format!("{name} in the header"), |screen| {
        let header = screen.rows(0, screen.size().1.get()).next()?;
        header.contains(name).then_some(())
    });
}

/// Waits for a sidebar entry: a name, the number of unread messages, and that of mentions with `!`.
#[track_caller]
fn wait_for_sidebar_entry(terminal: &Terminal, expected: &str) {
    terminal.wait_for(&format!("{expected:?} in the sidebar"), |screen| {
        let mut rows = screen.rows(0, screen.size().1.get());
        rows.any(|row| {
            let cell = row.split('│').next().unwrap_or_default();
            let words: Vec<_> = cell.split_whitespace().skip(1).collect();
            words.join(" ").trim_start_matches('#') == expected
        })
        .then_some(())
    });
}
