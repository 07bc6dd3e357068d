//! Runs third-party client libraries through a common scenario on a two-server cluster with TLS and
//! accounts.
//!
//! Each client prints one line per step. Some lines prompt the test to act, for example to kill a
//! server.

use crate::brokers::LISTENER_ARGS;
use hubbub_tests::client::brokers::Nats;
use hubbub_tests::process::binaries;
use hubbub_tests::process::third_party::{node, program, python};
use hubbub_tests::{Cluster, Encoding, Program, isolated_command, wait};
use std::io::Write;

struct Fixture {
    cluster: Cluster,
    certificate: String,
    _dir: tempfile::TempDir,
}

fn start_fixture() -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    let generated =
        rcgen::generate_simple_self_signed(["localhost".to_owned(), "127.0.0.1".to_owned()])
            .unwrap();
    let [certificate, key] =
        ["cert.pem", "key.pem"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&certificate, generated.cert.pem()).unwrap();
    std::fs::write(&key, generated.signing_key.serialize_pem()).unwrap();
    let tls = ["--tls-cert", &certificate, "--tls-key", &key].map(str::to_owned);

    let cluster = Cluster::with(2, move |_, hub| hub.args(LISTENER_ARGS).args(tls.clone()));
    cluster.wait_joined();
    let mut admin = cluster.hub(0).operator();
    admin.call("account add root role=admin").ok();
    // The harness lists the servers as an anonymous client, so anonymous clients need at least one
    // permission.
    admin.call("allow everyone lobby read").ok();
    admin.call("deny everyone >").ok();
    // `%24` is the escaped `$` of the NATS subject `$SRV`.
    let permissions = ["team.>", "_INBOX.>", "%24SRV.>", "service:>"]
        .map(|subject| format!("read-write={subject}"))
        .join(",");
    admin
        .call(&format!("account add ann can={permissions} correct-horse"))
        .ok();
    cluster.wait_joined();
    cluster
        .client(1, Encoding::Text)
        .call("login ann correct-horse")
        .ok();
    Fixture {
        cluster,
        certificate,
        _dir: dir,
    }
}

/// Runs the MQTT client `script` with `interpreter`, and checks its output.
///
/// When the script prints `restart` or `kill`, the test publishes a message for the script's
/// offline session, and then restarts or kills the first server.
fn run_mqtt_scenario(interpreter: fn(&str, &[&str]) -> Program, script: &str) {
    let Fixture {
        cluster,
        certificate,
        ..
    } = &mut start_fixture();
    let ports = [cluster.hub(0).addr(), cluster.hub(1).protocol_addr("mqtt")]
        .map(|addr| addr.port().to_string());
    let mut client = interpreter(script, &[certificate, &ports[0], &ports[1]]);
    let mut input = client.stdin();
    // A message is printed as its topic, payload, QoS and retain flag. The number 135 is the reason
    // code Not Authorized. `session true` means that the client has resumed its session.
    let expected_lines = [
        "wrong password 135",
        "denied 135 135",
        "team/state on 1 1",
        "team/t 21 0 0",
        "team/t 21 1 0",
        "team/t 21 2 0",
        "team/ask/t ? 0 0",
        "team/answer 22 0 0",
        "team/will gone 1 0",
        "restart",
        "session true",
        "team/missed restart 1 0",
        "kill",
        "session true",
        "team/missed kill 1 0",
    ];
    for expected in expected_lines {
        let Some(line) = client.line() else {
            panic!("{}", client.finish().stderr)
        };
        assert_eq!(line, expected);
        if !matches!(expected, "restart" | "kill") {
            continue;
        }

        let mut admin = cluster.hub(0).operator();
        let is_mqtt = |client: &serde_json::Value| client["encoding"] == "mqtt";
        wait::until("the MQTT client to disconnect", || {
            (!admin.call("clients").json()["clients"]
                .as_array()?
                .iter()
                .any(is_mqtt))
            .then_some(())
        });
        let headers = serde_json::json!({"mqtt-qos": "1"});
        let publish = serde_json::json!({
            "op": "publish", "channel": "team.missed", "data": line, "headers": headers,
        });
        admin.call_json(publish).ok();
        // A native publish is acknowledged before the session's copy is stored.
        let has_queued_message = |session: &serde_json::Value| {
            session["expires_at"].is_string() && session["queued"] == 1
        };
        wait::until("the message to be stored", || {
            admin.call("sessions").json()["sessions"]
                .as_array()?
                .iter()
                .any(has_queued_message)
                .then_some(())
        });

        cluster.wait_joined();
        if line == "restart" {
            cluster.terminate(0);
            cluster.restart_in_place(0);
            cluster.wait_joined();
        } else {
            cluster.kill(0);
        }
        writeln!(input).unwrap();
    }
}

#[test]
#[ignore = "system test"]
fn paho_completes_scenario() {
    run_mqtt_scenario(python, "tour_paho.py");
}

#[test]
#[ignore = "system test"]
fn npm_mqtt_completes_scenario() {
    run_mqtt_scenario(node, "tour_mqtt.js");
}

#[test]
#[ignore = "system test"]
fn mosquitto_tools_complete_scenario() {
    let Fixture {
        cluster,
        certificate,
        ..
    } = &mut start_fixture();
    let spawn = |cluster: &Cluster, index: usize, line: &str| {
        let mut words = line.split(' ');
        let mut tool = program(words.next().unwrap());
        tool.args([
            "--cafile",
            certificate,
            "-p",
            &cluster.hub(index).protocol_addr("mqtt").port().to_string(),
            "-u",
            "ann",
        ]);
        tool.args(["-P", "correct-horse"]).args(words);
        Program::start(tool)
    };
    let wrong_password = spawn(cluster, 0, "mosquitto_pub -P wrong -t team/t -m x");
    let run_to_exit = |cluster: &Cluster, index, line| spawn(cluster, index, line).finish();
    assert!(wrong_password.finish().stderr.contains("not authorised"));
    assert!(
        run_to_exit(cluster, 0, "mosquitto_sub -t secret/#")
            .stderr
            .contains("denied")
    );
    run_to_exit(cluster, 0, "mosquitto_pub -t team/state -m on -r -q 1").ok();

    let line = "mosquitto_sub -V 5 -t $share/g/team/ask -t team/state -F %R:%p \
         --will-topic team/will --will-payload gone";
    let mut sensor = spawn(cluster, 1, line);
    assert_eq!(sensor.expect_line(), ":on");
    let requester = spawn(cluster, 0, "mosquitto_rr -t team/ask -e team/answer -m ?");
    assert_eq!(sensor.expect_line(), "team/answer:?");
    run_to_exit(cluster, 1, "mosquitto_pub -t team/answer -m 22").ok();
    assert_eq!(requester.finish().ok().trim(), "22");
    let mut watcher = spawn(cluster, 0, "mosquitto_sub -t team/+");
    assert_eq!(watcher.expect_line(), "on");
    drop(sensor);
    assert_eq!(watcher.expect_line(), "gone");

    // A persistent session (`-c`) survives the restart of its server, and then the server's crash.
    run_to_exit(cluster, 0, "mosquitto_sub -c -i app -q 2 -t team/t/# -E").ok();
    cluster.terminate(0);
    cluster.restart(0);
    cluster.wait_joined();
    run_to_exit(cluster, 0, "mosquitto_pub -t team/t -m 1 -q 1").ok();
    run_to_exit(cluster, 0, "mosquitto_pub -t team/t/a -m 2 -q 2").ok();
    cluster.wait_joined();
    cluster.kill(0);
    assert_eq!(
        run_to_exit(
            cluster,
            1,
            "mosquitto_sub -c -i app -t team/none -C 2 -F %t:%p:%q"
        )
        .ok()
        .trim(),
        "team/t:1:1\nteam/t/a:2:2"
    );
}

/// Checks the output of a NATS client, and acts on the prompts in that output.
///
/// `start` launches the client, given the certificate's path and the port. It returns a closure
/// that reads the client's next line.
fn run_nats_scenario<L: FnMut() -> String>(start: impl FnOnce(&str, &str) -> L) {
    let Fixture {
        cluster,
        certificate,
        ..
    } = &mut start_fixture();
    let mut service = hubbub_tests::process::program::hubbub_command();
    service
        .env("HUBBUB_TOKEN", cluster.hub(1).token())
        .args(["--server", &cluster.hub(1).addr().to_string()]);
    service.args(["serve", "upper", "--exec", "tr a-z A-Z"]);
    let mut service = Program::start(service);
    service.wait_for_stderr("serving upper");
    wait::until("the other server in INFO", || {
        Nats::connect(cluster.hub(0), "").info["connect_urls"]
            .get(1)
            .cloned()
    });

    let mut next_line = start(
        certificate,
        &cluster.hub(0).protocol_addr("nats").port().to_string(),
    );
    let mut admin = cluster.hub(1).operator();
    // Three lines are prompts. At `call`, the test calls the client's service. At `kill`, it kills
    // the client's server. At `moved`, the client has reconnected to the other server, and the test
    // publishes a message.
    for expected in
        "wrong password|denied|team.t 21 C|team.t 21 C|hihi|HI|call|kill|moved|welcome".split('|')
    {
        assert_eq!(next_line(), expected);
        match expected {
            "call" => assert_eq!(
                admin.call("request team.do.twice ho").json()["data"],
                "hoho"
            ),
            "kill" => cluster.kill(0),
            "moved" => drop(admin.call("publish team.news welcome")),
            _ => {}
        }
    }
}

/// Returns a closure that reads the next line of `script`. If the script has exited, the closure
/// returns its error message instead, so that the failing assertion shows it.
fn line_reader(mut script: Program) -> impl FnMut() -> String {
    move || {
        // "rror" matches both "Error" and "error".
        script
            .line()
            .unwrap_or_else(|| script.wait_for_stderr("rror"))
    }
}

#[test]
#[ignore = "system test"]
fn nats_py_completes_scenario() {
    run_nats_scenario(|certificate, port| {
        line_reader(python("tour_nats.py", &[certificate, port]))
    });
}

#[test]
#[ignore = "system test"]
fn npm_nats_completes_scenario() {
    run_nats_scenario(|certificate, port| line_reader(node("tour_nats.js", &[certificate, port])));
}

#[test]
#[ignore = "system test"]
fn async_nats_completes_scenario() {
    let program = binaries::tour_nats();
    run_nats_scenario(|certificate, port| {
        let mut client = isolated_command(program);
        client.args([certificate, port]);
        line_reader(Program::start(client))
    });
}
