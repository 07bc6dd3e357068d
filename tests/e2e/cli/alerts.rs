//! Alerts, routes, silences and monitors.

use crate::cli::{EXIT_REJECTED, EXIT_TIMEOUT, EXIT_USAGE};
use hubbub_tests::{Encoding, Finished, Hub, Program, hub, hubbub, wait};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::thread;

/// Runs `hubbub` with the words of `line` as its arguments.
fn run(hub: &Hub, line: &str) -> Finished {
    hubbub(hub, line.split(' '))
}

/// Starts `hubbub` as the user who runs `hub`, so that it can find the operator token.
fn start_as_owner(hub: &Hub, line: &str) -> Program {
    let run_dir = ["--run-dir", hub.run_dir().to_str().unwrap()];
    Program::hubbub(hub, run_dir.into_iter().chain(line.split(' ')))
}

/// Starts an HTTP server that answers one request with each status, and returns its URL.
pub(super) fn start_webhook(statuses: &'static [&'static str]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/s3cret-path", listener.local_addr().unwrap());
    thread::spawn(move || {
        for (status, stream) in statuses.iter().zip(listener.incoming()) {
            let mut reader = BufReader::new(stream.unwrap());
            let lines = reader.by_ref().lines().map(Result::unwrap);
            let length = lines
                .take_while(|line| !line.is_empty())
                .filter_map(|line| {
                    line.to_lowercase()
                        .strip_prefix("content-length: ")?
                        .parse()
                        .ok()
                })
                .last();
            reader.read_exact(&mut vec![0; length.unwrap()]).unwrap();
            let response =
                format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            reader.get_mut().write_all(response.as_bytes()).unwrap();
        }
    });
    url
}

#[test]
fn alert_is_opened_acknowledged_and_resolved() {
    let hub = Hub::start();
    let mut sub = Program::hubbub(&hub, ["sub", "ops"]);
    sub.wait_for_stderr("subscribed");
    let mut text = hub.client(Encoding::Text);
    text.call("subscribe ops").ok();

    let open = "-n ci alert ops disk full --key db1 --title Disk";
    assert_eq!(
        run(&hub, open).ok(),
        "opened alert db1 in ops, 2 subscribers, 0 targets of its policy and routes\n"
    );
    assert_eq!(
        sub.expect_line(),
        "[ops] ci: [alert db1 open] Disk: disk full"
    );
    assert_eq!(
        text.event().line,
        "[ops] ci: [alert db1 open] Disk: disk full"
    );
    assert_eq!(
        run(&hub, open).ok(),
        "alert db1 in ops is already open (count 2)\n"
    );
    assert!(run(&hub, "alerts").ok().ends_with("Disk: disk full\n"));

    assert!(
        run(&hub, "alert ack ops")
            .failed(EXIT_USAGE)
            .contains("hubbub alerts ack")
    );
    let acked = run(&hub, "-n ann alerts ack ops --for 2h");
    assert!(
        acked
            .ok()
            .starts_with("alert db1 in ops acknowledged by ann; it reopens "),
        "{acked:?}"
    );
    assert_eq!(
        run(&hub, "alerts show ops --json").json()[0]["acked_by"],
        "ann"
    );

    assert_eq!(
        run(&hub, "-n bob alerts resolve ops db1").ok(),
        "alert db1 in ops resolved by bob\n"
    );
    assert_eq!(run(&hub, "alerts").ok(), "");
    assert!(run(&hub, "alerts list --resolved").ok().contains(" bob "));
    run(&hub, "alerts show ops db2").failed(EXIT_REJECTED);

    let by_key = run(&hub, "alerts show ops db1 --json").json();
    let by_id = run(&hub, &format!("alerts show {} --json", by_key[0]["id"]));
    assert_eq!(by_id.json(), by_key);
}

#[test]
fn ack_needs_no_name_for_the_only_open_alert() {
    let hub = Hub::start();
    run(&hub, "ack").failed(EXIT_REJECTED);
    for line in [
        "ops full --key db1",
        "ops slow --key db2",
        "dev red --key ci",
    ] {
        run(&hub, &format!("alert {line}")).ok();
    }
    let several = run(&hub, "ack");
    assert!(several.failed(EXIT_REJECTED).contains("ops db1: full"));
    run(&hub, "ack ops").failed(EXIT_REJECTED);

    for (line, alert) in [
        ("ack ops db1", "db1 in ops"),
        ("ack ops", "db2 in ops"),
        ("ack", "ci in dev"),
    ] {
        let expected = format!("alert {alert} acknowledged by ann\n");
        assert_eq!(run(&hub, &format!("-n ann {line}")).ok(), expected);
    }
    run(&hub, "ack").failed(EXIT_REJECTED);
}

#[test]
fn several_alerts_are_acknowledged_and_resolved() {
    let hub = Hub::start();
    for alert in [
        "ops a", "ops b", "ops c", "dev c", "dev ops", "lab.x d", "lab.y e",
    ] {
        run(
            &hub,
            &format!("alert {} down", alert.replace(' ', " --key ")),
        )
        .ok();
    }
    let changed = |line: &str| {
        let output = run(&hub, &format!("-n ann {line}"));
        let words = |line: &str| Vec::from_iter(line.split(' ').skip(1).take(3)).join(" ");
        Vec::from_iter(output.ok().lines().map(words)).join(", ")
    };

    assert!(
        run(&hub, "ack c")
            .failed(EXIT_REJECTED)
            .contains("dev c: down")
    );
    assert!(run(&hub, "ack a 99").failed(EXIT_REJECTED).contains("99"));
    // A channel takes precedence over a key.
    assert!(
        run(&hub, "ack ops")
            .failed(EXIT_REJECTED)
            .contains("several")
    );
    assert_eq!(changed("ack a 2"), "a in ops, b in ops");
    assert_eq!(changed("ack lab.> --all"), "e in lab.y, d in lab.x");
    assert_eq!(changed("ack --all"), "ops in dev, c in dev, c in ops");

    // An unknown key does not stop the others.
    run(&hub, "alerts resolve ops x a b").failed(EXIT_REJECTED);
    assert_eq!(changed("alerts resolve ops --all"), "c in ops");
    run(&hub, "alerts resolve").failed(EXIT_USAGE);
    let refused = run(&hub, "alerts resolve --all");
    assert!(refused.failed(EXIT_USAGE).contains("resolve '>' --all"));
    assert_eq!(changed("alerts resolve 4 5"), "c in dev, ops in dev");

    run(&hub, "alert dev --key c down").ok();
    let late = run(&hub, "ack 4");
    assert_eq!(late.ok(), "alert c in dev was already resolved by ann\n");
    assert_eq!(
        late.stderr,
        "* warning: a new alert is open, with the ID 8\n"
    );
    assert_eq!(changed("ack"), "c in dev");
}

#[test]
fn search_shows_the_current_state_of_an_alert() {
    let hub = Hub::start();
    run(&hub, "alert ops leaking --key kettle").ok();
    run(&hub, "alerts resolve ops").ok();
    let found = wait::until("both messages to be indexed", || {
        let found = run(&hub, "search leaking").stdout;
        (found.lines().count() == 2).then_some(found)
    });
    assert_eq!(
        found.matches("[alert kettle resolved]").count(),
        2,
        "{found}"
    );
}

#[test]
fn monitor_of_a_web_address_is_refused() {
    let hub = Hub::start();
    let add = |name| run(&hub, &format!("monitor add {name} --every daily"));
    for address in [
        "https://example.org/health",
        "http://db1:8080",
        "example.com",
        "www.example.de",
        "api.example.org/health",
        "192.0.2.7:80",
        "status.example.com",
        "myshop.de/health",
        "localhost:8080/health",
    ] {
        let refused = add(address);
        let error = refused.failed(EXIT_REJECTED);
        assert!(error.contains("as its probe"), "{address}: {error}");
    }
    for name in [
        "backups.db",
        "disk.io",
        "home/cellar",
        "router.net",
        "a.org --kind ping",
    ] {
        assert!(add(name).ok().contains("every 1d"), "{name}");
    }
}

#[test]
fn long_durations_need_a_unit() {
    let hub = Hub::start();
    for line in [
        "monitor add backups --every 24",
        "monitor add backups --every 1d --grace 1",
        "ack --for 2",
    ] {
        assert!(run(&hub, line).failed(EXIT_USAGE).contains("with its unit"));
    }
    let in_seconds = run(&hub, "monitor add backups --every 86400 --grace 300");
    assert!(in_seconds.ok().contains("every 1d"));
    run(&hub, "pub ops hello --in 30").ok();
}

#[test]
fn verbs_work_for_every_noun_and_add_does_not_overwrite() {
    let hub = Hub::start();
    hub.operator().call("account add ann role=admin").ok();
    let run = |line: &str| start_as_owner(&hub, line).finish();
    for (noun, name, rest) in [
        ("rotation", "ops", "ann --every weekly"),
        ("policy", "ops", "--channels ops --step admins"),
    ] {
        run(&format!("{noun} add {name} {rest}")).ok();
        let again = run(&format!("{noun} create {name} {rest}"));
        assert!(again.failed(EXIT_REJECTED).contains("already exists"));
        run(&format!("{noun} rm {name}")).ok();
    }
    run("provider add mail smtp://127.0.0.1:1 --from a@example.org").ok();
}

#[test]
fn target_without_prefix_is_told_the_right_spelling() {
    let hub = Hub::start();
    hub.operator().call("account add ann role=admin").ok();
    for command in [
        "contact --person ann add",
        "route add ops",
        "policy set ops --channels ops --step",
    ] {
        for (target, spelling) in [("+4915112345678", "sms:+"), ("a@example.org", "mailto:")] {
            let refused = start_as_owner(&hub, &format!("{command} {target}")).finish();
            assert!(
                refused.failed(EXIT_REJECTED).contains(spelling),
                "{refused:?}"
            );
        }
    }
}

#[test]
fn wait_survives_restart_and_prints_who_acknowledged() {
    let data = tempfile::tempdir().unwrap();
    let hub = hub::builder().data_dir(data.path()).start();
    let mut waiter = Program::hubbub(&hub, ["alert", "ops", "disk full", "--wait", "1h"]);
    waiter.wait_for_stderr("nobody is notified");

    let (addr, _) = hub.kill();
    let hub = hub::builder().data_dir(data.path()).listen(addr).start();
    run(&hub, "-n ann alerts ack ops").ok();
    assert_eq!(waiter.finish().ok(), "ann\n");
}

#[test]
fn wait_ends_with_timeout_or_resolution() {
    let hub = Hub::start();
    let unanswered = run(&hub, "alert ops full --wait 100ms");
    assert!(
        unanswered
            .failed(EXIT_TIMEOUT)
            .contains("no acknowledgment within 100ms")
    );

    run(&hub, "silence ops 1h upgrade").ok();
    assert!(run(&hub, "silences").ok().ends_with(" upgrade\n"));
    let mut waiter = Program::hubbub(&hub, ["alert", "ops", "full", "--wait", "1h"]);
    waiter.wait_for_stderr("ops is silenced");
    run(&hub, "-n bob alerts resolve ops").ok();
    waiter.wait_for_stderr("resolved without an acknowledgment");
    assert_eq!(waiter.finish().ok(), "bob\n");

    run(&hub, "silence ops off").ok();
    assert_eq!(run(&hub, "silences").ok(), "");
}

#[test]
fn routes_are_managed_without_login_on_local_hub() {
    let hub = Hub::start();
    let run = |line: &str| start_as_owner(&hub, line).finish();
    let mut add = start_as_owner(&hub, "route add ops - --priority high");
    add.feed(start_webhook(&["204 No Content", "403 Forbidden"]) + "\n");
    let added = add.finish();
    assert!(
        added.ok().contains("set priority to high\nsecret: whsec_"),
        "{added:?}"
    );

    let id = run("routes --json").json()[0]["routes"][0]["id"].clone();
    assert!(run(&format!("route test {id}")).ok().contains(" accepted "));
    let refused = run(&format!("route test {id}"));
    assert_eq!(refused.code, Some(EXIT_REJECTED));
    assert!(refused.stdout.contains("403"), "{refused:?}");

    let table = run("route list");
    assert!(
        table.ok().contains("priority=4") && !table.ok().contains("s3cret"),
        "{table:?}"
    );
    run(&format!("route delete {id}")).ok();
    assert_eq!(run("routes").ok(), "");
}

#[test]
fn monitor_is_added_and_deleted() {
    let hub = Hub::start();
    run(&hub, "monitor add backups").failed(EXIT_USAGE);
    assert!(
        run(&hub, "monitor add backups --every 1d --grace 1h")
            .ok()
            .contains("/v1/ping/hb_")
    );
    let named = run(&hub, "monitor list backups");
    assert!(named.ok().contains(" every 1d\n") && named.ok().contains("\ndeadline: "));
    let [first, second] = [(); 2].map(|()| run(&hub, "monitor regenerate backups"));
    assert!(second.ok().contains("/v1/ping/hb_") && second.ok() != first.ok());
    assert!(second.ok().contains("the old one no longer works"));
    run(&hub, "monitor add backups --every 1d --kind activity").ok();
    run(&hub, "publish backups done").ok();
    assert!(run(&hub, "monitors backups").ok().contains(" success "));
    run(&hub, "monitor delete backups").ok();
    assert_eq!(run(&hub, "monitors").ok(), "");
}

#[test]
fn monitors_are_listed_with_the_cause_on_top() {
    let hub = Hub::start();
    let run = |line: &str| start_as_owner(&hub, line).finish();
    let add = |channel: &str, options: &str| {
        let reply = run(&format!("monitor add {channel} --every 1d{options} --json")).json();
        let url = reply[0]["ping_url"].as_str().unwrap();
        format!("POST {}", &url[url.find("/v1/").unwrap()..])
    };
    let ping = |request: &str, status: u8| {
        let response = hub.http(&format!("{request}/{status}"), &[], "");
        assert_eq!(response.status, 200);
    };
    // The hub holds an alert only for a cause that pages somebody.
    let webhook = start_webhook(&["204 No Content"; 8]);
    run(&format!("route add net.router {webhook}")).ok();
    ping(&add("backups.db", ""), 0);
    ping(&add("net.router", ""), 1);
    ping(&add("apps.wiki", " --needs net.router"), 1);
    ping(&add("mail", ""), 1);
    run("silence apps.shop 1h").ok();
    ping(&add("apps.shop", ""), 1);

    let list = run("monitors --span 1m");
    let lines = Vec::from_iter(list.ok().lines());
    assert!(lines[0].starts_with("CHANNEL") && lines[0].contains(" LAST 1m "));
    let rows = lines[1..].iter().map(|line| {
        let cells = Vec::from_iter(line.split_whitespace());
        assert_eq!(cells[2].chars().count(), 30, "{line}");
        assert!(line.chars().count() <= 120, "{line}");
        format!("{} {}", cells[0], cells[1])
    });
    let expected = [
        "net.router down",
        "apps.wiki down",
        "mail down",
        "apps.shop down",
        "backups.db up",
    ];
    assert_eq!(Vec::from_iter(rows), expected);
    assert!(lines[1].contains("█    0.00%"), "{list:?}");
    assert!(lines[2].contains(" held by net.router"), "{list:?}");
    assert!(lines[4].contains(" maintenance until "), "{list:?}");
    assert!(lines[5].ends_with("▁  100.00%"), "{list:?}");
    run("monitors --span 91d").failed(EXIT_REJECTED);

    let changed = run("monitor add apps.wiki --public Wiki --note Upgrading");
    let words = Vec::from_iter(changed.ok().split_whitespace()).join(" ");
    assert!(
        words.contains("needs: net.router public: Wiki note: Upgrading"),
        "{words}"
    );
}

#[test]
fn operator_is_named_even_if_no_login_is_required() {
    let hub = Hub::start();
    let run = |line: &str| start_as_owner(&hub, line).finish();
    run("alert ops full").ok();
    assert!(run("alerts ack ops").ok().contains("by the operator"));
    run("silence ops 1h").ok();
    assert!(run("silences").ok().contains("the operator"));
    assert!(!run("alerts --json").ok().contains("anon-"));

    // The ping URL of an anonymous owner would stop working with the first account.
    let monitor = run("monitor add backups --every 1d --json").json();
    let url = monitor[0]["ping_url"].as_str().unwrap();
    hub.operator().call("account add ann role=admin").ok();
    let ping = format!("POST {}", &url[url.find("/v1/").unwrap()..]);
    assert_eq!(hub.http(&ping, &[], "").status, 200);
}
