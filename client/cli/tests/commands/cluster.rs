//! Tests of the `hubbub` command against a cluster: incomplete lists, redirects and failover.

use hubbub_test_server::{HELLO, Hub, mock_server, run};
use hubbub_testkit::isolated_command;
use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

fn hubbub(addr: &str, args: &str) -> Command {
    let mut command = isolated_command(env!("CARGO_BIN_EXE_hubbub"));
    command
        .args(["--server", addr])
        .args(args.split_whitespace());
    command.stdin(Stdio::null());
    command
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

#[test]
fn incomplete_list_warns_but_succeeds() {
    run(async {
        let hub = Hub::start("alpha");
        // Neither peer address is reachable.
        hub.set_peers(&["127.0.0.1:1", "127.0.0.1:2"], 0);
        let missing = r#""missing":["server0","server1"]"#;
        for args in ["clients", "who ops", "channels", "services", "history ops"] {
            let Output { status, stderr, .. } = hubbub(hub.addr(), args).output().unwrap();
            let warning = "hubbub: no response from server0, server1; the list is incomplete\n";
            assert_eq!((status.code(), text(&stderr)), (Some(0), warning), "{args}");
            let Output {
                status,
                stdout,
                stderr,
            } = hubbub(hub.addr(), &format!("--json {args}"))
                .output()
                .unwrap();
            assert_eq!((status.code(), text(&stderr)), (Some(0), ""), "{args}");
            assert!(text(&stdout).contains(missing), "{args}");
        }
    });
}

#[test]
fn clients_are_listed_with_their_servers() {
    run(async {
        let row = |name: &str, server: &str| {
            format!(
                concat!(
                    r#"{{"client_id":"c","name":"{}","ip":"::1","port":1,"connected_at":"2027-01-01T00:00:00.000Z","#,
                    r#""duration_s":1,"server":"{}","encoding":"json","channels":["ops"],"#,
                    r#""welcome":null}}"#
                ),
                name, server
            )
        };
        let rows = [row("bob", "alpha"), row("al", "beta")].join(",");
        let (addr, _) = mock_server(&[
            HELLO,
            &format!("{{\"re\":1,\"ok\":{{\"clients\":[{rows}]}}}}\n"),
        ])
        .await;
        let output = hubbub(&addr, "clients").output().unwrap();
        let names: Vec<_> = text(&output.stdout)
            .lines()
            .filter_map(|line| line.split(' ').next())
            .collect();
        assert_eq!(names, ["NAME", "bob@alpha", "al@beta"]);
    });
}

#[test]
fn pub_command_follows_redirects_but_servers_command_does_not() {
    run(async {
        let alpha = Hub::start("alpha");
        let beta = Hub::start("beta");
        // Beta has capacity for 100 clients, so alpha redirects clients to it.
        alpha.set_peers(&[beta.addr()], 100);
        assert!(
            hubbub(alpha.addr(), "servers")
                .output()
                .unwrap()
                .status
                .success()
        );
        assert_eq!(
            (alpha.total_connections(), beta.total_connections()),
            (1, 0)
        );
        assert!(
            hubbub(alpha.addr(), "pub ops hello")
                .output()
                .unwrap()
                .status
                .success()
        );
        assert_eq!(
            (alpha.total_connections(), beta.total_connections()),
            (2, 1)
        );
    });
}

#[test]
fn subscriber_reports_failover_and_gaps() {
    run(async {
        let mut alpha = Hub::start("alpha");
        let beta = Hub::start("beta");
        // Beta advertises no capacity, so alpha does not redirect the client to it.
        alpha.set_peers(&[beta.addr()], 0);
        let mut sub = hubbub(alpha.addr(), "--name bob --timeout 20s sub ops --count 2")
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stderr = BufReader::new(sub.stderr.take().unwrap())
            .lines()
            .map(Result::unwrap);
        let mut stdout = BufReader::new(sub.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap);
        assert!(
            stderr
                .next()
                .unwrap()
                .contains("subscribed to ops on alpha")
        );
        alpha.publish("ops", "1");
        assert_eq!(stdout.next().unwrap(), "[ops] hub: 1");
        alpha.kill().await;
        assert!(stderr.next().unwrap().contains("disconnected: "));
        let line = stderr.next().unwrap();
        assert!(
            line.ends_with(&format!("connected to beta at {} as bob", beta.addr())),
            "{line}"
        );
        // Deliver alpha's fourth message through beta, skipping the second and third.
        beta.inject_from_peer(&alpha.server.broker.origin, 4, "ops", "4");
        assert!(
            stderr
                .next()
                .unwrap()
                .ends_with("gap: 2 messages missed in ops")
        );
        assert_eq!(stdout.next().unwrap(), "[ops] hub: 4");
        assert!(sub.wait().unwrap().success());
    });
}
