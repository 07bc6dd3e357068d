//! Each library takes the same tour of a hub with two servers, TLS and accounts, and says what it sees. Some of its lines
//! ask the test to do something, such as to kill a server.

use crate::PORTS;
use async_nats::service::ServiceExt;
use async_nats::{ConnectErrorKind, ConnectOptions, Event, HeaderMap};
use futures::StreamExt;
use hubbub_tests::brokers::Nats;
use hubbub_tests::others::{node, program, python};
use hubbub_tests::{wait, Cluster, Encoding, Program};
use std::io::Write;

struct Team {
    cluster: Cluster,
    certificate: String,
    _folder: tempfile::TempDir,
}

fn team() -> Team {
    let folder = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
    let [certificate, key] =
        ["cert.pem", "key.pem"].map(|name| folder.path().join(name).display().to_string());
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let tls = ["--tls-cert", &certificate, "--tls-key", &key].map(str::to_owned);
    let cluster = Cluster::with(2, move |_, hub| hub.args(PORTS).args(tls.clone()));
    cluster.wait_joined();
    let mut admin = cluster.hub(0).operator();
    admin.ask("account add root role=admin").ok();
    // The test itself needs to see the servers.
    admin.ask("allow everyone lobby read").ok();
    admin.ask("deny everyone >").ok();
    let can = ["team.>", "_INBOX.>", "%24SRV.>", "service:>"]
        .map(|subject| format!("read-write={subject}"))
        .join(",");
    admin.ask(&format!("account add ann can={can} correct-horse")).ok();
    cluster.wait_joined();
    cluster.client(1, Encoding::Text).ask("login ann correct-horse").ok();
    Team { cluster, certificate, _folder: folder }
}

fn tour_of_mqtt(start: fn(&str, &[&str]) -> Option<Program>, script: &str) {
    let Team { cluster, certificate, .. } = &mut team();
    let ports = [cluster.hub(0).addr(), cluster.hub(1).port("mqtt")].map(|addr| addr.port().to_string());
    let Some(mut library) = start(script, &[certificate, &ports[0], &ports[1]]) else { return };
    let mut input = library.stdin();
    let tour = "wrong password 135|closed 135 135|team/state on 1 1|team/t 21 0 0|team/t 21 1 0|team/t 21 2 0|team/ask/t ? 0 0|\
                team/answer 22 0 0|team/will gone 1 0|restart|session true|team/missed restart 1 0|kill|session true|team/missed kill 1 0";
    for expected in tour.split('|') {
        let Some(line) = library.line() else { panic!("{}", library.finish().stderr) };
        assert_eq!(line, expected);
        if !matches!(expected, "restart" | "kill") {
            continue;
        }
        let mut admin = cluster.hub(0).operator();
        let is_mqtt = |client: &serde_json::Value| client["encoding"] == "mqtt";
        wait::until("it to leave", || {
            (!admin.ask("clients").json()["clients"].as_array()?.iter().any(is_mqtt)).then_some(())
        });
        let headers = serde_json::json!({"mqtt-qos": "1"});
        admin.ask_object(serde_json::json!({"op": "publish", "channel": "team.missed", "data": line, "headers": headers})).ok();
        // Only an MQTT publisher's reply waits for the session's queue.
        let has_stored =
            |session: &serde_json::Value| session["expires_at"].is_string() && session["queued"] == 1;
        wait::until("the message to be stored", || {
            admin.ask("sessions").json()["sessions"].as_array()?.iter().any(has_stored).then_some(())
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
fn paho() {
    tour_of_mqtt(python, "tour_paho.py");
}

#[test]
fn npm_mqtt() {
    tour_of_mqtt(node, "tour_mqtt.js");
}

#[test]
fn the_tools_of_mosquitto() {
    let Team { cluster, certificate, .. } = &mut team();
    let run = |cluster: &Cluster, at: usize, line: &str| {
        let mut words = line.split(' ');
        let mut tool = program(words.next()?)?;
        tool.args([
            "--cafile",
            certificate,
            "-p",
            &cluster.hub(at).port("mqtt").port().to_string(),
            "-u",
            "ann",
        ]);
        tool.args(["-P", "correct-horse"]).args(words);
        Some(Program::start(tool))
    };
    let Some(wrong) = run(cluster, 0, "mosquitto_pub -P wrong -t team/t -m x") else { return };
    let done = |cluster: &Cluster, at, line| run(cluster, at, line).unwrap().finish();
    assert!(wrong.finish().stderr.contains("not authorised"));
    assert!(done(cluster, 0, "mosquitto_sub -t secret/#").stderr.contains("denied"));
    done(cluster, 0, "mosquitto_pub -t team/state -m on -r -q 1").ok();

    let line = "mosquitto_sub -V 5 -t $share/g/team/ask -t team/state -F %R:%p --will-topic team/will --will-payload gone";
    let mut sensor = run(cluster, 1, line).unwrap();
    assert_eq!(sensor.must_line(), ":on");
    let asking = run(cluster, 0, "mosquitto_rr -t team/ask -e team/answer -m ?").unwrap();
    assert_eq!(sensor.must_line(), "team/answer:?");
    done(cluster, 1, "mosquitto_pub -t team/answer -m 22").ok();
    assert_eq!(asking.finish().ok().trim(), "22");
    let mut watching = run(cluster, 0, "mosquitto_sub -t team/+").unwrap();
    assert_eq!(watching.must_line(), "on");
    drop(sensor);
    assert_eq!(watching.must_line(), "gone");

    done(cluster, 0, "mosquitto_sub -c -i app -q 2 -t team/t/# -E").ok();
    cluster.terminate(0);
    cluster.restart(0);
    cluster.wait_joined();
    done(cluster, 0, "mosquitto_pub -t team/t -m 1 -q 1").ok();
    done(cluster, 0, "mosquitto_pub -t team/t/a -m 2 -q 2").ok();
    cluster.wait_joined();
    cluster.kill(0);
    assert_eq!(
        done(cluster, 1, "mosquitto_sub -c -i app -t team/none -C 2 -F %t:%p:%q").ok().trim(),
        "team/t:1:1\nteam/t/a:2:2"
    );
}

/// `start` gets the certificate and the port, and returns what reads the library's lines.
fn tour_of_nats<L: FnMut() -> String>(start: impl FnOnce(&str, &str) -> Option<L>) {
    let Team { cluster, certificate, .. } = &mut team();
    let mut serving = hubbub_tests::program::hubbub_command();
    serving
        .env("HUBBUB_TOKEN", cluster.hub(1).token())
        .args(["--server", &cluster.hub(1).addr().to_string()]);
    serving.args(["serve", "upper", "--exec", "tr a-z A-Z"]);
    let mut serving = Program::start(serving);
    serving.says_aside("serving upper");
    wait::until("the other server in INFO", || {
        Nats::to(cluster.hub(0), "").info["connect_urls"].get(1).cloned()
    });
    let Some(mut line) = start(certificate, &cluster.hub(0).port("nats").port().to_string()) else { return };
    let mut admin = cluster.hub(1).operator();
    for expected in "wrong password|closed|team.t 21 C|team.t 21 C|hihi|HI|call|kill|moved|welcome".split('|')
    {
        assert_eq!(line(), expected);
        match expected {
            "call" => assert_eq!(admin.ask("request team.do.twice ho").json()["data"], "hoho"),
            "kill" => cluster.kill(0),
            "moved" => drop(admin.ask("publish team.news welcome")),
            _ => {}
        }
    }
}

fn lines(mut script: Program) -> impl FnMut() -> String {
    move || script.line().unwrap_or_else(|| script.says_aside("rror"))
}

#[test]
fn nats_py() {
    tour_of_nats(|certificate, port| python("tour_nats.py", &[certificate, port]).map(lines));
}

#[test]
fn npm_nats() {
    tour_of_nats(|certificate, port| node("tour_nats.js", &[certificate, port]).map(lines));
}

#[test]
fn async_nats() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    tour_of_nats(|certificate, port| {
        let (say, lines) = std::sync::mpsc::channel();
        runtime.spawn(with_async_nats(
            certificate.to_owned(),
            format!("tls://localhost:{port}"),
            move |line| say.send(line.to_owned()).unwrap(),
        ));
        Some(move || lines.recv_timeout(wait::PATIENCE).unwrap())
    });
}

async fn with_async_nats(certificate: String, url: String, say: impl Fn(&str)) {
    let login = |password: &str| {
        ConnectOptions::with_user_and_password("ann".into(), password.into())
            .add_root_certificates((&certificate).into())
    };
    assert_eq!(
        login("wrong").connect(&url).await.unwrap_err().kind(),
        ConnectErrorKind::AuthorizationViolation
    );
    say("wrong password");
    let (tell, mut events) = futures::channel::mpsc::unbounded();
    let options = login("correct-horse").event_callback(move |event| {
        let _ = tell.unbounded_send(event);
        async {}
    });
    let client = options.connect(&url).await.unwrap();
    client.publish("secret", "".into()).await.unwrap();
    while !events.next().await.unwrap().to_string().contains("secret") {}
    say("closed");
    let mut subs = [
        client.subscribe("team.*").await.unwrap(),
        client.queue_subscribe("team.t", "g".into()).await.unwrap(),
    ];
    let mut headers = HeaderMap::new();
    headers.insert("unit", "C");
    client.publish_with_headers("team.t", headers, "21".into()).await.unwrap();
    for sub in &mut subs {
        let message = sub.next().await.unwrap();
        say(&format!(
            "{} {} {}",
            message.subject,
            message.payload.escape_ascii(),
            message.headers.unwrap().get("unit").unwrap()
        ));
    }
    let service = client.service_builder().start("twice", "1.0.0").await.unwrap();
    tokio::spawn(service.endpoint("team.do.twice").await.unwrap().for_each(|request| async move {
        request.respond(Ok(request.message.payload.repeat(2).into())).await.unwrap();
    }));
    let ask = async |subject: &'static str| client.request(subject, "hi".into()).await.unwrap().payload;
    for subject in ["team.do.twice", "upper"] {
        let answer = ask(subject).await;
        say(&String::from_utf8_lossy(&answer));
    }
    let stats: async_nats::service::Stats = serde_json::from_slice(&ask("$SRV.STATS.upper").await).unwrap();
    let info: async_nats::service::Info = serde_json::from_slice(&ask("$SRV.INFO.upper").await).unwrap();
    assert_eq!((stats.endpoints[0].requests, &*info.endpoints[0].subject), (1, "upper"));
    ["call", "kill"].into_iter().for_each(&say);
    while events.next().await != Some(Event::Connected) {}
    ask("upper").await;
    say("moved");
    let message = subs[0].next().await.unwrap();
    say(&String::from_utf8_lossy(&message.payload));
}
