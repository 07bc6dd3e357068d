//! Contact methods, rotations, escalation policies and `hubbub oncall`.

use crate::cli::accounts::run_as_operator;
use crate::cli::alerts::start_webhook;
use crate::cli::{EXIT_REJECTED, EXIT_USAGE};
use crate::http::alerts::{receive_mail, set_relay};
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Finished, Hub, Program, Terminal, hubbub, port};
use std::net::TcpListener;

/// Creates the admin `root`, and members with these names.
fn add_people(hub: &Hub, names: &[&str]) {
    let mut operator = hub.operator();
    operator.call("account add root role=admin").ok();
    for name in names {
        operator
            .call(&format!("account add {name} role=member"))
            .ok();
    }
}

fn token_of(hub: &Hub, name: &str) -> String {
    let reply = hub.operator().call(&format!("token create {name}"));
    reply.json()["token"].as_str().unwrap().to_owned()
}

/// Runs `hubbub` as the operator with the words of `line`, in which `_` stands for a space.
fn run(hub: &Hub, line: &str, input: &str) -> Finished {
    let words: Vec<_> = line.split(' ').map(|it| it.replace('_', " ")).collect();
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    run_as_operator(hub, &words, input)
}

#[test]
fn new_hub_reports_no_problem() {
    let oncall = run(&Hub::start(), "oncall", "");
    assert!(
        oncall.ok().starts_with("Nobody is on call yet"),
        "{oncall:?}"
    );
}

#[test]
fn hub_without_accounts_says_that_no_admin_is_paged() {
    let oncall = run(&Hub::start(), "oncall ops", "");
    let text = oncall.ok();
    assert!(text.contains(" admins have no contact method"), "{text}");
    assert!(!text.contains("admins has"), "{text}");
}

#[test]
fn mail_relay_is_set_tested_and_replaced_without_a_restart() {
    let hub = Hub::start();
    let closed = port::reserve();
    let url = format!("smtp://hub:hunter2@{closed}\n");
    run(&hub, "provider set mail - --from hub@example.org", &url).ok();
    let test = "provider test mail mailto:ann@example.org";
    run(&hub, test, "").failed(EXIT_REJECTED);
    let list = run(&hub, "provider list", "");
    let list = list.ok();
    assert!(
        list.contains("failing") && list.contains("mail relay, connecting"),
        "{list}"
    );
    assert!(!list.contains("hunter2") && !hub.log().contains("hunter2"));

    let relay = TcpListener::bind("127.0.0.1:0").unwrap();
    let set = format!("provider set mail smtp://{}", relay.local_addr().unwrap());
    run(&hub, &set, "").ok();
    let mail = std::thread::spawn(move || receive_mail(&relay));
    assert!(run(&hub, test, "").ok().contains("accepted"));
    assert!(mail.join().unwrap().contains("From: hub@example.org"));
    let list = run(&hub, "provider list --json", "").json();
    assert_eq!(list[0]["providers"][0]["state"], "ok");

    run(&hub, "route add ops mailto:ops@example.org", "").ok();
    let deleted = run(&hub, "provider delete mail --json", "").json();
    let warning = deleted[0]["warning"].as_str().unwrap();
    assert!(
        warning.starts_with("1 target will receive nothing"),
        "{warning}"
    );
}

#[test]
fn person_adds_and_verifies_own_address_on_the_servers_machine() {
    let relay = TcpListener::bind("127.0.0.1:0").unwrap();
    let hub = Hub::start();
    set_relay(&hub, &relay);
    add_people(&hub, &["ann"]);
    let nobody = run(&hub, "contact add mailto:ann@example.org", "");
    assert!(nobody.failed(EXIT_USAGE).contains("--person NAME"));

    let terminal = Terminal::builder()
        .hub(&hub)
        .env("HUBBUB_TOKEN", token_of(&hub, "ann"))
        .args(["--run-dir", hub.run_dir().to_str().unwrap()])
        .args(["contact", "add", "mailto:ann@example.org", "--after", "5m"])
        .start();
    let mail = receive_mail(&relay);
    let (_, body) = mail.split_once("\n\n").unwrap();
    let mut numbers = body.split(|c: char| !c.is_ascii_digit());
    let code = numbers.find(|digits| digits.len() == 6).expect(&mail);
    terminal.wait_for_text("not verified; set after to 5m");
    terminal.wait_for_text("Code (or press Enter");
    terminal.type_line(code);
    terminal.wait_for_text("ann@example.org, verified");
    assert_eq!(terminal.exit_code(), 0);

    let list = run(&hub, "contact list --json", "").json();
    assert_eq!(list[0]["contacts"][0]["person"], "ann");
    assert!(list[0]["contacts"][0].get("added_by").is_none());
    drop(relay);
    let refused = run(&hub, "contact test --person ann", "");
    assert_eq!(refused.code, Some(EXIT_REJECTED));
    assert!(refused.stdout.contains(" failed "), "{refused:?}");
}

#[test]
fn policy_is_set_explained_and_followed() {
    let hub = Hub::start();
    add_people(&hub, &["ann", "bob", "dan"]);
    let webhook = start_webhook(&["204 No Content", "204 No Content"]) + "\n";
    run(&hub, "contact add - --person bob", &webhook).ok();
    let rotation = "rotation set ops ann bob --every 1w --from Mon_09:00 --tz Europe/Berlin";
    assert!(run(&hub, rotation, "").ok().starts_with("created rotation"));
    assert!(run(&hub, rotation, "").ok().starts_with("nothing changed"));

    let policy = "policy set ops --channels ops.> --repeat 5m --step rotation:ops \
                  --step 10m=rotation:ops+1 --step 30m=person:dan,-";
    let preview = run(&hub, &format!("{policy} --dry-run"), &webhook);
    assert!(preview.ok().starts_with("preview, not saved: created"));
    let set = run(&hub, policy, &webhook);
    assert!(set.ok().starts_with("created policy ops\n"), "{set:?}");
    assert!(set.stdout.contains("whsec_") && !set.stdout.contains("s3cret"));
    let warning = "* warning: step 1 of policy ops reaches nobody until Mon ";
    assert!(set.stderr.contains(warning), "{set:?}");
    assert!(run(&hub, "policy test ops", "").ok().contains(" accepted "));

    let oncall = run(&hub, "oncall ops.db", "");
    let expected = [
        "rotation ops: ann until Mon",
        "policy ops first pages bob (rotation:ops+1) by webhook",
        "reaches nobody",
        "2. at once, instead of after 10m",
    ];
    let positions = expected.map(|text| {
        oncall
            .ok()
            .find(text)
            .unwrap_or_else(|| panic!("{}", oncall.ok()))
    });
    assert!(positions.is_sorted(), "{oncall:?}");
    assert!(oncall.ok().lines().all(|line| line.len() <= 80));

    run(&hub, "alert ops.db full", "").ok();
    let shown = run(&hub, "alerts show ops.db", "");
    let positions = ["has no contact method", "bob (webhook "].map(|text| {
        shown
            .ok()
            .find(text)
            .unwrap_or_else(|| panic!("{}", shown.ok()))
    });
    assert!(positions.is_sorted(), "{shown:?}");

    assert!(!run(&hub, "policy delete opps", "").ok().contains("deleted"));
    run(&hub, "policy delete ops --dry-run", "").ok();
    run(&hub, "rotation delete ops", "").failed(EXIT_REJECTED);
    run(&hub, "policy delete ops", "").ok();
    assert_eq!(
        run(&hub, "rotation delete ops", "").ok(),
        "deleted rotation ops\n"
    );
}

#[test]
fn override_is_the_users_own_and_times_are_in_their_zone() {
    let hub = Hub::start();
    add_people(&hub, &["ann", "bob"]);
    run(&hub, "rotation set ops ann bob --tz UTC", "").ok();
    run(&hub, "policy set default --step rotation:ops", "").ok();
    let token = token_of(&hub, "bob");
    let bob = |args: &[&str]| {
        let mut command = hubbub_command();
        command.env("TZ", "JST-9").args(args);
        command.args(["--server", &hub.addr().to_string(), "--token", &token]);
        Program::start(command).finish()
    };

    let added = bob(&[
        "rotation",
        "override",
        "ops",
        "--from",
        "2060-01-10T03:00",
        "--for",
        "1h",
    ]);
    let expected = "bob is on call from Sat 10 Jan 2060 at 03:00 JST until";
    assert!(added.ok().contains(expected), "{added:?}");
    let oncall = bob(&["oncall", "--at", "2060-01-10T03:30"]);
    let expected = "rotation ops: bob until Sat 10 Jan 2060 at 04:00 JST, cannot be paged";
    assert!(oncall.ok().contains(expected), "{oncall:?}");

    assert!(bob(&["rotation", "list"]).ok().contains("override 1: bob"));
    bob(&["rotation", "cancel", "ops", "1"]).ok();
    assert!(!bob(&["rotations"]).ok().contains("override"));
}

#[test]
fn lengths_keep_their_units() {
    let hub = Hub::start();
    add_people(&hub, &["ann", "bob"]);
    let set = run(
        &hub,
        "rotation set ops ann --every monthly --tz Europe/Berlin",
        "",
    );
    assert!(set.ok().contains("every=1month"), "{set:?}");

    // Clocks go forward on the next day.
    for (length, end) in [("1d", "2060-03-28T07:00"), ("24h", "2060-03-28T08:00")] {
        let add = "rotation override ops bob --from 2060-03-27T08:00Z --hours off --dry-run --json";
        let reply = run(&hub, &format!("{add} --for {length}"), "").json();
        let added = &reply[0]["rotation"]["overrides"][0];
        assert!(added["end"].as_str().unwrap().starts_with(end), "{added}");
    }
}

#[test]
fn unused_rotation_is_flagged_until_the_offered_command_has_run() {
    let hub = Hub::start();
    add_people(&hub, &["ann"]);
    let unused = "rotation ops pages nobody, because no policy uses it";
    let set = run(&hub, "rotation set ops ann", "");
    assert!(set.stderr.contains(unused), "{set:?}");
    assert!(run(&hub, "rotation list", "").stderr.contains(unused));
    let oncall = run(&hub, "oncall", "");
    assert!(oncall.ok().contains(unused) && !oncall.ok().contains("ann until"));

    let (_, command) = set.stderr.trim_end().split_once("run: hubbub ").unwrap();
    run(&hub, command, "").ok();
    let oncall = run(&hub, "oncall", "");
    assert!(!oncall.ok().contains(unused) && oncall.ok().contains("ann until"));
}

#[test]
fn bulk_action_takes_my_alerts_and_the_report_counts_all() {
    let hub = Hub::start();
    add_people(&hub, &["ann", "bob"]);
    for (channel, person) in [("db", "ann"), ("web", "bob")] {
        let policy = format!("policy set {channel} channels={channel} person:{person}");
        hub.operator().call(&policy).ok();
        let alert = format!("alert open {channel} key=down =1+1");
        hub.operator().call(&alert).ok();
    }
    let token = token_of(&hub, "ann");
    let ann = |line: &str| hubbub(&hub, ["--token", &token].into_iter().chain(line.split(' ')));

    let mine = ann("ack --all --note mine");
    assert_eq!(mine.ok(), "alert down in db acknowledged by ann\n");
    assert!(mine.stderr.contains("left 1 alert of other"), "{mine:?}");
    assert!(ann("ack").failed(EXIT_REJECTED).contains("web down"));
    let all = ann("ack --all --include-others");
    assert!(
        all.ok().contains("whoever it was paging is told"),
        "{all:?}"
    );

    ann("alerts note db down fixed").ok();
    let shown = ann("alerts show db down");
    assert!(shown.ok().contains("mine") && shown.ok().contains("fixed"));

    assert!(ann("alerts report").ok().contains("Policy web: 1 alert"));
    assert_eq!(
        ann("alerts report db --json").json()[0]["policies"][0]["alerts"],
        1
    );
    let csv = ann("alerts report db --csv");
    assert!(
        csv.ok()
            .contains("\ndb,noisiest_alerts,'=1+1 (db down),1\n"),
        "{csv:?}"
    );
}
