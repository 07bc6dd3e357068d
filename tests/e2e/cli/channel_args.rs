//! Every subcommand reads a channel argument in the same way: as a name, a URL or an MQTT topic.

use crate::cli::EXIT_USAGE;
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::process::program::hubbub_command;
use hubbub_tests::{Cluster, Encoding, Finished, Hub, Program, hubbub};
use serde_json::json;

/// Each subcommand that takes a channel, and text in its output that shows that it has used the right
/// one. `{}` stands for the channel and `ID` for a message in it. The rows depend on their order.
const SUBCOMMANDS: &[(&str, &str)] = &[
    ("create {} --keep 1d", "{} already exists; it is durable"),
    ("topic {} doors", "doors"),
    ("channels {}", "doors"),
    ("pub {} ajar", "published to {}"),
    ("pub {} shut --reply {}", "published to {}"),
    ("history {} --json", r#""reply":"{}""#),
    ("sub {} --since 1h --count 1", "[{}]"),
    ("--join {}", "{}"),
    ("who {} --json", "listener"),
    ("search ajar --channel {}", "[{}]"),
    ("read {}", "[{}]"),
    ("edit {} ID open", "edited"),
    ("redact {} ID", "deleted"),
    ("pub {} later --in 1h", "{}"),
    ("schedules {}", "later"),
    ("retained {}", "{}"),
    ("mqtt retained {}", "{}"),
    ("mqtt unretain {}", "{}"),
    ("groups --retry workers {}", "of {}"),
    ("groups --delete workers {}", "of {}"),
    ("policy set doors --channels {},other --step admins", "{}"),
    ("oncall {}", "doors"),
    ("alert {} stuck --key a/b", "in {}"),
    ("alerts {}", "stuck"),
    ("alerts list {}", "stuck"),
    ("alerts show {} a/b", "stuck"),
    ("ack {} a/b", "in {}"),
    ("alerts escalate {}", "no later step"),
    ("alert {} loose --key c", "in {}"),
    ("alerts ack {} --all", "in {}"),
    ("alerts resolve {} a/b", "in {}"),
    ("silence {} 1h", "silenced {}"),
    ("route add {} http://127.0.0.1:9/hook", "{}"),
    ("route list {}", "{}"),
    ("route delete {} http://127.0.0.1:9/hook", "deleted"),
    ("monitor add {} --every 1d", "monitor of {}"),
    ("monitor list {}", "{}"),
    ("monitor regenerate {}", "URL of {}"),
    ("monitor delete {}", "monitor of {}"),
    ("allow bob {} read", "{}"),
    ("access --check bob read {}", "{}"),
    ("deny bob {}", "{}"),
    ("account set bob --can write={}", "bob"),
    ("access --check bob write {} --json", r#""allowed":true"#),
    ("token create bob --can write={}", "token"),
    ("invite --channels {}", "invite"),
    ("private create {}.leads", "{}.leads"),
    ("private add {}.leads bob", "bob"),
    ("members {}.leads", "bob"),
    ("private remove {}.leads bob", "{}.leads"),
    ("private off {}.leads", "{}.leads"),
    ("bench pub {} --msgs 1 --json", "{}"),
    ("delete {}", "deleted {}"),
];

/// Prepares `channel` for [`SUBCOMMANDS`], and runs them with `spelling` in its place.
fn check_subcommands(spelling: impl Fn(&Hub, &str) -> String) {
    let hub = Hub::start();
    let mut operator = hub.operator();
    operator.call("account add ann role=admin").ok();
    operator.call("account add bob role=member").ok();
    let token = operator.call("token create ann").json()["token"].clone();
    let mut ann = hub.client(Encoding::Json);
    ann.call_json(json!({"op": "login", "token": token})).ok();
    ann.call("conversation add home.door").ok();
    let id = ann.call("publish home.door first").json()["id"].clone();
    operator.call("name listener").ok();
    operator
        .call("subscribe home.door group=workers ack=on")
        .ok();
    let device = Connect {
        token: token.as_str().unwrap(),
        ..Connect::default()
    };
    device
        .connect(&hub)
        .publish("home/door", "closed", /* retain */ true);

    for (line, expected) in SUBCOMMANDS {
        let args = line.split(' ').map(|word| {
            word.replace("{}.leads", &spelling(&hub, "home.door.leads"))
                .replace("{}", &spelling(&hub, "home.door"))
                .replace("ID", id.as_str().unwrap())
        });
        let mut command = hubbub_command();
        command
            .args(["--server", &hub.addr().to_string()])
            .args(args);
        command.env("HUBBUB_TOKEN", token.as_str().unwrap());
        let finished = Program::start(command).finish();

        let output = format!("{}{}", finished.stdout, finished.stderr);
        let is_expected = match spelling(&hub, "home.door").as_str() {
            // Within a word, it cannot be mistaken for an option.
            "-z" if line.contains("={}") => continue,
            "-z" => finished.code != Some(0) && output.contains("-z"),
            // There, a URL is more likely a site to be watched.
            url if url.starts_with("http") && line.starts_with("monitor add") => {
                ann.call("monitor add home.door every=1d").ok();
                output.contains("as its probe")
            }
            _ if line.starts_with("alerts escalate") => output.contains(expected),
            _ => finished.code == Some(0) && output.contains(&expected.replace("{}", "home.door")),
        };
        assert!(is_expected, "{line}: {finished:?}");
    }
}

#[test]
fn every_subcommand_understands_an_mqtt_topic() {
    check_subcommands(|_, channel| channel.replace('.', "/"));
}

#[test]
fn every_subcommand_understands_a_url() {
    check_subcommands(|hub, channel| format!("http://{}/{channel}", hub.addr()));
}

#[test]
fn no_subcommand_takes_an_option_for_a_channel() {
    check_subcommands(|_, _| "-z".to_owned());
}

fn run(hub: &Hub, line: &str) -> Finished {
    hubbub(hub, line.split(' '))
}

#[test]
fn existing_channel_with_the_literal_name_wins() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe a/b").ok();
    assert!(run(&hub, "pub a/b x").ok().contains("to a.b"));
    run(&hub, "pub #a/b x").ok();
    let ambiguous = run(&hub, "pub a/b x");
    assert!(ambiguous.ok().contains("to a/b") && ambiguous.stderr.contains("a.b exists too"));
    assert!(
        run(&hub, "monitor add a/b --every 1h")
            .ok()
            .contains("of a/b")
    );
    // A stray message does not take a topic's monitor away.
    run(&hub, "monitor add e/f --every 1h").ok();
    run(&hub, "pub #e/f x").ok();
    assert!(
        run(&hub, "monitor add e/f --every 2h")
            .ok()
            .contains("of e.f")
    );
    assert!(run(&hub, "channels +/#").ok().contains("a.b"));

    // A script that cannot list channels keeps its channel, also one that only it would create.
    let mut operator = hub.operator();
    operator.call("account add ann role=admin").ok();
    for (rule, channel) in [("write=>", "a/b"), ("write=c/d", "c/d")] {
        let create = json!({"op": "token", "action": "create", "of": "ann", "can": [rule]});
        let token = operator.call_json(create).json()["token"].clone();
        let line = format!("--token {} pub {channel} x", token.as_str().unwrap());
        assert!(run(&hub, &line).ok().contains(&format!("to {channel}")));
    }
}

#[test]
fn literal_name_wins_if_only_a_peer_has_the_channel() {
    let cluster = Cluster::joined(2);
    run(cluster.hub(0), "pub #a/b x").ok();
    assert!(run(cluster.hub(1), "pub a/b x").ok().contains("to a/b"));
}

#[test]
fn url_selects_the_hub_unless_another_was_chosen() {
    let hub = Hub::start();
    let url = format!("http://{}/k%C3%BCche", hub.addr());
    let mut command = hubbub_command();
    command.args(["pub", &url, "warm"]);
    Program::start(command).finish().ok();
    assert!(run(&hub, "history küche").ok().contains("warm"));

    let mut command = hubbub_command();
    command
        .env("HUBBUB_TOKEN", "secret")
        .args(["pub", &url, "x"]);
    let finished = Program::start(command).finish();
    assert!(finished.failed(EXIT_USAGE).contains("--server"));

    for (argument, advice) in [
        ("http://127.0.0.1:9/ops", "--server"),
        (
            &format!("{url}?priority=5"),
            "without a login or parameters",
        ),
        ("hub.example.org/ops", "https://"),
    ] {
        let finished = hubbub(&hub, ["pub", argument, "x"]);
        assert!(finished.failed(EXIT_USAGE).contains(advice), "{finished:?}");
    }
}

#[test]
fn options_of_other_clients_work_or_fail_with_advice() {
    let hub = Hub::start();
    let mut reader = hub.client(Encoding::Json);
    reader.call("subscribe ops").ok();
    let attachment = r#"{"name":"f.zip","url":"http://a/f.zip?b"}"#;
    for (arguments, text, header, value) in [
        ("-p 5 ops hi", "hi", "priority", json!("max")),
        ("ops done -p 5", "done", "priority", json!("max")),
        ("ops -m -5 -T a,b", "-5", "tags", json!("a,b")),
        ("--tags a ops -5 degrees", "-5 degrees", "tags", json!("a")),
        (
            "ops mkdir -p x; df -h",
            "mkdir -p x; df -h",
            "priority",
            json!(null),
        ),
        (
            "--attach http://a/f.zip?b ops",
            "f.zip",
            "attachment",
            json!(attachment),
        ),
    ] {
        run(&hub, &format!("pub {arguments} -H a=b")).ok();
        let event = reader.event();
        assert_eq!(event.get("data"), text, "{arguments}");
        assert_eq!(event.get("headers")[header], value, "{arguments}");
    }

    for (arguments, advice) in [
        ("-e ann@example.org ops hi", "hubbub route add"),
        ("--wait-cmd ops true", "use hubbub run"),
        ("-t Backup ops hi", "--title"),
        ("-h localhost -t home/door -m open", "--server"),
        ("-q 1 home/door open", "QoS"),
        ("ops -x hi", "put -- before it"),
        ("ops rm -f notes", "ambiguous"),
    ] {
        let finished = run(&hub, &format!("pub {arguments}"));
        assert!(finished.failed(EXIT_USAGE).contains(advice), "{finished:?}");
    }
}
