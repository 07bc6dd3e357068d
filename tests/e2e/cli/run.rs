//! `hubbub run` is transparent, and reports each run once.

use crate::cli::EXIT_USAGE;
use hubbub_tests::process::program::{Finished, hubbub_command};
use hubbub_tests::terminal::Terminal;
use hubbub_tests::{Cluster, Hub, Program, hub, wait};
use rustix::process::Signal;
use serde_json::Value;
use std::process::Command;
use tempfile::TempDir;

const ANDROID: &str = "User-Agent: ntfy/1.16.0 (play; Android 13; SDK 33)";

/// A hub, and a user with a spool.
struct Machine {
    hub: Hub,
    home: TempDir,
}

impl Machine {
    fn start() -> Machine {
        let home = tempfile::tempdir().unwrap();
        let hub = hub::builder().data_dir(&home.path().join("data")).start();
        Machine { hub, home }
    }

    /// Starts a shell's `line`, in which `$hubbub` is the client.
    fn spawn(&self, line: &str) -> Program {
        Program::start(shell(&self.home, &self.hub.addr().to_string(), line))
    }

    fn run(&self, line: &str) -> Finished {
        self.spawn(line).finish()
    }

    /// Runs `line` while the hub is down.
    fn run_offline(self, line: &str) -> (Machine, Finished) {
        let Machine { hub, home } = self;
        let (addr, data_dir) = hub.kill();
        let finished = Program::start(shell(&home, &addr.to_string(), line)).finish();
        let hub = hub::builder().listen(addr).data_dir(&data_dir).start();
        (Machine { hub, home }, finished)
    }

    fn history(&self, channel: &str) -> Vec<Value> {
        let reply = self.hub.operator().call(&format!("history {channel} 100"));
        reply.json()["messages"].as_array().unwrap().clone()
    }

    /// Returns the priority and the first word of each message of a run.
    fn reports(&self, channel: &str) -> Vec<String> {
        let mut messages = self.history(channel);
        messages.retain(|message| message["headers"]["run"].is_string());
        let describe = |message: &Value| {
            let word = message["data"].as_str().unwrap().split(' ').next().unwrap();
            format!(
                "{} {word}",
                message["headers"]["priority"].as_str().unwrap()
            )
        };
        messages.iter().map(describe).collect()
    }

    fn last_text(&self, channel: &str) -> String {
        let messages = self.history(channel);
        messages.last().unwrap()["data"].as_str().unwrap().into()
    }

    /// Adds a job's monitor, and returns its ping URL.
    fn add_monitor(&self, channel: &str) -> String {
        let line = format!("$hubbub monitor add {channel} --every 1d --json");
        let replies = self.run(&line).json();
        replies[0]["ping_url"].as_str().unwrap().to_owned()
    }

    fn wait_for_state(&self, channel: &str, state: &str) {
        wait::until(state, || {
            let reply = self.hub.operator().call(&format!("monitors {channel}"));
            (reply.json()["monitors"][0]["state"] == state).then_some(())
        });
    }
}

fn shell(home: &TempDir, server: &str, line: &str) -> Command {
    let client = hubbub_command();
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).current_dir(home.path());
    for (name, value) in client.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell.env("hubbub", client.get_program());
    shell.env("HUBBUB_SERVER", server);
    shell.env("XDG_STATE_HOME", home.path());
    shell
}

#[test]
fn streams_and_exit_code_are_the_commands() {
    let machine = Machine::start();
    let mut program =
        machine.spawn("$hubbub run ops -- sh -c 'cat; seq 500; echo full >&2; exit 7' hunter2");
    program.feed("input\n");
    let finished = program.finish();
    assert_eq!(finished.failed(7), "full\n");
    assert!(finished.stdout.starts_with("input\n1\n2\n") && finished.stdout.ends_with("\n500\n"));

    assert_eq!(machine.reports("ops"), ["1 running", "4 failed"]);
    let history = machine.history("ops");
    let [start, result] = [0, 1].map(|index| &history[index]["headers"]);
    assert!(start["sequence"].is_string() && start["sequence"] == result["sequence"]);
    assert_eq!(result["title"], "sh");
    assert!(!Value::from(history).to_string().contains("hunter2"));
    let text = machine.last_text("ops");
    assert!(
        text.starts_with("failed with exit status 7 after "),
        "{text}"
    );
    assert!(text.contains("\n500") && text.contains("\nfull"), "{text}");
}

#[test]
fn merged_streams_keep_their_order() {
    let machine = Machine::start();
    let line = "$hubbub run ops -- sh -c 'echo a; echo b >&2; printf \"1%%\\r\\033[1mc\"' 2>&1";
    assert_eq!(machine.run(line).ok(), "a\nb\n1%\r\x1b[1mc");
    assert!(machine.last_text("ops").ends_with("\na\nb\nc"));
    assert_eq!(machine.reports("ops"), ["1 running", "1 succeeded"]);
}

#[test]
fn commands_start_as_in_a_shell() {
    let machine = Machine::start();
    let missing = machine.run("$hubbub run ops -- 'mysql -phunter2'");
    assert!(missing.failed(127).contains("cannot run mysql: "));
    assert_eq!(machine.reports("ops"), ["1 running", "4 failed"]);
    assert!(
        !Value::from(machine.history("ops"))
            .to_string()
            .contains("hunter2")
    );

    let line = "echo 'echo $1' > job; chmod +x job; $hubbub run ops -- ./job --help";
    assert_eq!(machine.run(line).ok(), "--help\n");
    machine
        .run("$hubbub run 'ops.>' -- true")
        .failed(EXIT_USAGE);
}

#[test]
fn closed_pipe_ends_the_command_and_a_full_disk_fails_it() {
    let machine = Machine::start();
    let line = "$hubbub run ops -- yes | head -n 1";
    assert_eq!(machine.run(line).ok(), "y\n");

    let full = machine.run("$hubbub run ops -- echo dump > /dev/full");
    full.failed(1);
    let text = machine.last_text("ops");
    assert!(text.starts_with("failed with lost output"), "{text}");
}

#[test]
fn background_process_neither_delays_the_end_nor_loses_its_output() {
    let machine = Machine::start();
    let line = "mkfifo go; $hubbub run ops -- sh -c '(cat go; echo late) &'; echo ended > go";
    assert_eq!(machine.run(line).ok(), "ended\nlate\n");
}

#[test]
fn signals_reach_the_command_and_its_death_is_passed_on() {
    let machine = Machine::start();
    machine.hub.operator().call("create ops").ok();
    for (signal, name) in [
        (Signal::TERM, "SIGTERM"),
        (Signal::HUP, "SIGHUP"),
        (Signal::INT, "SIGINT"),
    ] {
        let line = "exec env --default-signal $hubbub run ops -- sh -c 'echo ready; exec cat'";
        let mut program = machine.spawn(line);
        let _input = program.stdin();
        program.expect_line();
        program.process().signal(signal);
        assert_eq!(program.finish().code, None);
        wait::until(name, || {
            // A hurried run may have left its result to the next one.
            machine.run("$hubbub run other -- true").ok();
            let has_failed = machine.reports("ops").last()? == "4 failed";
            (has_failed && machine.last_text("ops").contains(name)).then_some(())
        });
    }
}

#[test]
fn signal_to_the_group_reaches_the_command_once() {
    let machine = Machine::start();
    // The witness is the command's sibling, and is replaced once it has seen a signal.
    let script = r#"trap 'echo term' TERM; trap exit ALRM
        siblings() { grep -ls "^PPid:.$PPID$" /proc/[0-9]*/status | grep -v "/$$/"; }
        until first=$(siblings); do sleep 0.01; done
        kill -TERM 0
        until siblings | grep -qv "$first"; do sleep 0.01; done
        kill -ALRM $PPID
        while :; do sleep 0.01; done"#;
    std::fs::write(machine.home.path().join("job"), script).unwrap();
    let line = format!(
        "setsid -w $hubbub run ops -- sh {}/job",
        machine.home.path().display()
    );
    assert_eq!(machine.run(&line).stdout, "term\n");
}

#[test]
fn ignored_signal_stays_ignored() {
    let machine = Machine::start();
    let line = "nohup $hubbub run ops -- sh -c 'kill -HUP $$ $PPID; echo alive'";
    assert_eq!(machine.run(line).ok(), "alive\n");
}

#[test]
fn time_limit_stops_the_descendants_too() {
    let machine = Machine::start();
    // A `sleep` that survived would keep the output open.
    let finished = machine.run("$hubbub run ops --timeout 1s -- sh -c 'sleep 1000; true'");
    finished.failed(124);
    let text = machine.last_text("ops");
    assert!(text.starts_with("failed with a timeout after "), "{text}");
}

#[test]
fn terminal_stays_a_terminal() {
    let machine = Machine::start();
    let script = "test -t 0 -a -t 1 -a -t 2 && stty size <&1 && read -r word </dev/tty && \
                  echo got $word";
    let args = ["run", "ops", "--", "sh", "-c", script];
    let builder = Terminal::builder().hub(&machine.hub).size(20, 70);
    let terminal = builder.args(args).start();
    terminal.wait_for_text("20 70");
    terminal.type_line("yes");
    terminal.wait_for_text("got yes");
    assert_eq!(terminal.exit_code(), 0);
    assert_eq!(machine.reports("ops"), ["1 running", "3 succeeded"]);
}

#[test]
fn success_from_a_terminal_reaches_the_phone_of_whoever_started_it() {
    let hub = Hub::start();
    let mut ann = hub.operator();
    ann.call("account add ann role=admin").ok();
    let created = ann.call("token create ann");
    let token = created.json()["token"].as_str().unwrap();
    ann.call(&format!("login {token}")).ok();
    let added = ann.call("contact add ntfy");
    let (_, topic) = (added.json()["topic_url"].as_str().unwrap().rsplit_once('/')).unwrap();
    let mut phone = hub.stream(&format!("/{topic}/json"), &[ANDROID]);

    let terminal = Terminal::start(&hub, &["--token", token, "run", "builds", "--", "true"]);
    assert_eq!(terminal.exit_code(), 0);
    let mut lines = std::iter::repeat_with(|| phone.expect_line());
    let notification = lines.find(|line| line.contains("builds")).unwrap();
    assert!(notification.contains("succeeded"), "{notification}");
}

#[test]
fn android_app_gets_only_the_result_so_that_it_rings() {
    let machine = Machine::start();
    let mut app = machine.hub.stream("/ops/json", &[ANDROID]);
    app.expect_line();
    machine.run("$hubbub run ops -- false");
    assert!(app.expect_line().contains("failed with exit status 1"));
}

#[test]
fn failure_is_no_sign_of_life() {
    let machine = Machine::start();
    let mut operator = machine.hub.operator();
    operator
        .call("monitor add sync kind=activity every=1h")
        .ok();
    assert_eq!(machine.run("$hubbub run sync -- false").code, Some(1));
    assert_eq!(
        operator.call("monitors").json()["monitors"][0]["state"],
        "new"
    );
    machine.run("$hubbub run sync -- true").ok();
    hubbub_tests::wait::until("the success to count", || {
        (operator.call("monitors").json()["monitors"][0]["state"] == "up").then_some(())
    });
}

#[test]
fn time_limit_ends_with_the_command() {
    let line = "$hubbub run ops --timeout 2s -- seq 20000 | (sleep 3; wc -l)";
    assert_eq!(Machine::start().run(line).ok().trim(), "20000");
}

/// As `less` does, the command opens the terminal of its output, and reads single keys from that.
#[test]
fn pager_gets_its_keys() {
    let machine = Machine::start();
    let script = "exec < $(tty <&2); stty -icanon; echo ready; echo got $(head -c 1); stty icanon";
    let terminal = Terminal::start(&machine.hub, &["run", "ops", "--", "sh", "-c", script]);
    terminal.wait_for_text("ready");
    terminal.send(b"q");
    terminal.wait_for_text("got q");
    assert_eq!(terminal.exit_code(), 0);
    assert!(terminal.local_flags().contains("ICANON"));
}

#[test]
fn ctrl_c_notifies_nobody_whatever_the_exit_code() {
    let machine = Machine::start();
    machine.hub.operator().call("create ops").ok();
    let script = "trap 'exit 3' INT; echo ready; while :; do sleep 0.05; done";
    let terminal = Terminal::start(&machine.hub, &["run", "ops", "--", "sh", "-c", script]);
    terminal.wait_for_text("ready");
    wait::until("the start", || machine.reports("ops").pop());
    terminal.send(b"\x03");
    assert_eq!(terminal.exit_code(), 3);
    assert!(!machine.reports("ops").contains(&"4 failed".to_owned()));
}

#[test]
fn monitor_is_the_one_to_notify() {
    let machine = Machine::start();
    let ping_url = machine.add_monitor("by-url");
    machine.add_monitor("by-name");
    for (channel, destination) in [("by-url", &*ping_url), ("by-name", "by-name")] {
        machine.run(&format!("$hubbub run {destination} -- false"));
        machine.wait_for_state(channel, "down");
        let line = format!("$hubbub run {destination} -- true");
        assert_eq!(machine.run(&line).stderr, "");
        machine.wait_for_state(channel, "up");
        let expected = ["1 running", "1 failed", "1 running", "1 succeeded"];
        assert_eq!(machine.reports(channel), expected);
    }

    let wrong_url = ping_url.replace("hb_", "hb_x");
    let refused = machine.run(&format!("$hubbub run {wrong_url} -- echo ran"));
    assert_eq!(refused.ok(), "ran\n");
    assert!(refused.stderr.contains("was refused") && !refused.stderr.contains("hb_"));
}

#[test]
fn spooled_results_go_out_once_and_notify_unless_superseded() {
    let run = "$hubbub run --hub-timeout 200ms";
    let line = format!("{run} ops -- test -e file; {run} ops -- sh -c 'echo other; exit 5'");
    let (machine, offline) = Machine::start().run_offline(&line);
    assert!(offline.failed(5).contains("will go out with the next run"));
    assert_eq!(offline.stdout, "other\n");

    machine
        .run("touch file; $hubbub run ops -- test -e file")
        .ok();
    machine.run("$hubbub run other -- true").ok();
    let expected = ["1 running", "1 failed", "4 failed", "1 succeeded"];
    assert_eq!(machine.reports("ops"), expected);
    let late = machine.history("ops")[2]["data"].to_string();
    assert!(late.contains("(reported late)"), "{late}");
}

#[test]
fn superseded_failure_opens_no_alert() {
    let machine = Machine::start();
    let url = machine.add_monitor("backup");
    let line = format!("$hubbub run --hub-timeout 200ms {url} -- false");
    let (machine, _) = machine.run_offline(&line);
    machine.run(&format!("$hubbub run {url} -- true")).ok();
    machine.wait_for_state("backup", "up");
    let expected = ["1 running", "1 failed", "1 succeeded"];
    assert_eq!(machine.reports("backup"), expected);
    assert_eq!(machine.history("backup").len(), expected.len());
}

#[test]
fn command_does_not_wait_for_the_hub() {
    let machine = Machine::start();
    machine.hub.pause();
    let mut program = machine.spawn("$hubbub run ops -- echo started");
    assert_eq!(program.expect_line(), "started");
    machine.hub.process().resume();
    assert_eq!(program.finish().stderr, "");
    assert_eq!(machine.reports("ops").last().unwrap(), "1 succeeded");
}

#[test]
fn result_reaches_another_server_if_the_first_dies_during_the_run() {
    let mut cluster = Cluster::joined(2);
    let home = tempfile::tempdir().unwrap();
    let mut reader = cluster.hub(1).operator();
    reader.call("subscribe builds").ok();
    let first = cluster.hub(0).addr().to_string();
    let line = "$hubbub run builds -- sh -c 'read line; echo broken; exit 3'";
    let mut run = Program::start(shell(&home, &first, line));
    reader.event();

    cluster.kill(0);
    run.feed("go\n");
    assert_eq!(run.finish().code, Some(3));
    let history = cluster.hub(1).operator().call("history builds");
    assert!(history.json()["messages"].to_string().contains("broken"));
}
