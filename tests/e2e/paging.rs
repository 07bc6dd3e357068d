//! Notifications between a real server and third-party programs: Alertmanager, Firefox, a mail
//! relay, ntfy, and independent implementations of the signatures and the encryption.
//!
//! `tests/system/install` installs them, and `tests/system/interop/paging` holds the scripts that
//! drive them.

use hubbub_tests::client::http;
use hubbub_tests::environment::postgres;
use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::environment::relay::{Cut, Relay};
use hubbub_tests::process::third_party::{install_dir, program, python};
use hubbub_tests::{Backend, Cluster, Encoding, Hub, Program, Socket, hub, port, wait};
use serde_json::{Value, json};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

#[test]
#[ignore = "system test"]
fn alert_pages_firefox_escalates_by_mail_and_resolves() {
    wait::allow_long_operations();
    let mut relay = MailRelay::start();
    let addr = port::reserve();
    let base_url = format!("http://{addr}");
    let builder = hub::builder().listen(addr).args(["--base-url", &base_url]);
    let (hub, token) = with_accounts(relay.start_hub(builder));
    let alertmanager = Alertmanager::start(json!({
        "webhook_configs": [{
            "url": format!("{base_url}/v1/alertmanager/ops"),
            "http_config": {"authorization": {"credentials": token}},
        }],
    }));
    let mut firefox = Firefox::start(&base_url);
    for command in [
        "contact add person=bob mailto:bob@example.org",
        "policy set ops channels=ops repeat=30s person:ann 1s=person:bob",
        "policy set control channels=control repeat=30s person:ann",
    ] {
        hub.operator().call(command).ok();
    }

    // Ann is paged, and does not react.
    alertmanager.fire();
    let page = firefox.next_notification();
    assert!(page.contains(SUMMARY), "{page}");
    let id = only_alert(&hub, "unresolved")["id"].clone();

    // The alert escalates to Bob.
    let mail = relay.next_mail();
    assert_eq!(
        (&mail["from"], &mail["to"]),
        (&json!("hub@example.org"), &json!(["bob@example.org"]))
    );
    let text = mail["text"].as_str().unwrap();
    assert!(text.contains(SUMMARY), "{mail}");
    let link = text
        .split_whitespace()
        .filter_map(|word| word.strip_prefix(&base_url))
        .find(|path| path.starts_with("/v1/ack/"))
        .unwrap_or_else(|| panic!("no acknowledgment link in {mail}"));

    // A mail scanner opens the link. Then Bob presses the button, without a login.
    let form = hub.http(&format!("GET {link}"), &[], "");
    assert!(
        form.status == 200 && form.body.contains("<form"),
        "{form:?}"
    );
    assert_eq!(alert(&hub, &id)["state"], "open");
    assert_eq!(hub.http(&format!("POST {link}"), &[], "").status, 200);
    let acked = alert(&hub, &id);
    assert_eq!(
        (&acked["state"], &acked["acked_by"]),
        (&json!("acked"), &json!("bob"))
    );

    // The control alert opens later and repeats at the same interval. Once it has repeated, the
    // first alert's repeat would have arrived.
    let control = json!({"action": "open", "channel": "control", "text": "canary"});
    call(&hub, "alert", control);
    firefox.wait_for("Alert: canary");
    let repeat = firefox.next_notification();
    assert!(repeat.contains("Still open: canary"), "{repeat}");

    // Everybody who was paged learns that the alert is over.
    alertmanager.resolve();
    for resolution in [firefox.next_notification(), relay.next_mail().to_string()] {
        assert!(
            resolution.contains("Resolved by prometheus: ") && resolution.contains(SUMMARY),
            "{resolution}"
        );
    }

    let resolved = wait::until("the hub to record the last delivery", || {
        let alert = alert(&hub, &id);
        let mut deliveries = alert["deliveries"].as_array().unwrap().iter();
        let is_settled = deliveries.all(|d| d["state"] != "queued" && d["state"] != "retrying");
        is_settled.then_some(alert)
    });
    assert_eq!(
        (&resolved["state"], &resolved["resolved_by"]),
        (&json!("resolved"), &json!("prometheus"))
    );
    assert_eq!(
        timeline(&resolved),
        [
            "ann webpush opened accepted",
            "ann webpush resolved accepted",
            "bob mail escalated accepted",
            "bob mail resolved accepted",
        ]
    );
}

#[test]
#[ignore = "system test"]
fn member_verifies_a_mail_address_and_is_paged_there() {
    let mut relay = MailRelay::start();
    let storage = Backend::Postgres.storage();
    let builder = storage
        .hub()
        .args(["--base-url", "https://hub.example.org"]);
    let (hub, _) = with_accounts(relay.start_hub(builder));
    let mut operator = hub.operator();
    operator
        .call("account add mia role=member correct-horse")
        .ok();
    operator.call("policy set ops channels=ops person:mia").ok();
    let mut mia = hub.client(Encoding::Json);
    mia.call("login mia correct-horse").ok();

    let added = mia.call("contact add mailto:mia@example.org");
    let id = &added.json()["contact"]["id"];
    assert_eq!(added.json()["contact"]["state"], "unverified");
    let mail = relay.next_mail();
    assert_eq!(mail["to"], json!(["mia@example.org"]));
    let code = mail["subject"]
        .as_str()
        .unwrap()
        .rsplit(' ')
        .next()
        .unwrap();
    let link = format!("https://hub.example.org/?contacts={id}-{code}");
    assert!(mail["text"].as_str().unwrap().contains(&link), "{mail}");

    // Until then, the address may be a stranger's.
    operator.call("msg mia too early").ok();
    assert_eq!(mia.call("contact test").code(), "bad-argument");
    let wrong = mia.call(&format!("contact verify {id} 0{code}"));
    assert_eq!(wrong.code(), "bad-argument");
    assert_eq!(storage.sql("SELECT code_attempts FROM destination"), ["1"]);
    let verified = mia.call(&format!("contact verify {id} {code}"));
    assert_eq!(verified.json()["contact"]["state"], "ok");

    operator.call(&format!("alert open ops {SUMMARY}")).ok();
    let page = relay.next_mail();
    assert!(
        page["subject"].as_str().unwrap().contains(SUMMARY),
        "{page}"
    );
}

#[test]
#[ignore = "system test"]
fn alertmanager_replicas_page_once_and_resolve_for_each_other() {
    let (hub, receiver, webhook) = paged_by_alertmanager();
    let gossip = port::reserve();
    // A replica need not wait for its peer before it notifies.
    let no_delay = "--cluster.peer-timeout=0s";
    let settle = "--cluster.settle-timeout=0s";
    let first = Alertmanager::with(
        webhook.clone(),
        &[&format!("--cluster.listen-address={gossip}"), settle],
    );
    let second = Alertmanager::with(
        webhook,
        &[
            &format!("--cluster.listen-address={}", port::reserve()),
            &format!("--cluster.peer={gossip}"),
            no_delay,
            settle,
        ],
    );

    first.fire();
    second.fire();
    let id = only_alert(&hub, "unresolved")["id"].clone();
    assert_eq!(next_event(&receiver), "alert.opened");
    drop(first);
    let second_url = format!(":{}", second.addr.port());
    wait::until("a report from the second replica", || {
        let history = call(&hub, "history", json!({"channel": "ops", "limit": 1}));
        let click = history["messages"][0]["headers"]["click"].as_str()?;
        click.ends_with(&second_url).then_some(())
    });

    second.resolve();
    assert_eq!(next_event(&receiver), "alert.resolved");
    assert_eq!(only_alert(&hub, "all")["id"], id);
}

#[test]
#[ignore = "system test"]
fn alertmanager_installations_do_not_resolve_each_other() {
    let (hub, receiver, webhook) = paged_by_alertmanager();
    let [prod, staging] = [(); 2].map(|()| Alertmanager::start(webhook.clone()));
    prod.fire();
    assert_eq!(next_event(&receiver), "alert.opened");
    let id = only_alert(&hub, "unresolved")["id"].clone();

    // The labels are the same.
    staging.post_alert(LATER, FIRING);
    assert_eq!(next_event(&receiver), "alert.opened");
    let both = alert(&hub, &id)["text"].clone();
    staging.post_alert(LATER, LATER);
    wait::until("staging's resolution", || {
        (alert(&hub, &id)["text"] != both).then_some(())
    });
    assert_eq!(alert(&hub, &id)["state"], "open");

    prod.resolve();
    assert_eq!(next_event(&receiver), "alert.resolved");
}

#[test]
#[ignore = "system test"]
fn alertmanager_renews_and_resolves_an_alert_with_a_future_start() {
    let (hub, receiver, webhook) = paged_by_alertmanager();
    let alertmanager = Alertmanager::start(webhook);
    alertmanager.post_alert("2100-01-01T00:00:00Z", "2101-01-01T00:00:00Z");
    assert_eq!(next_event(&receiver), "alert.opened");
    call(&hub, "alert", json!({"action": "ack", "channel": "ops"}));

    alertmanager.post_alert("2102-01-01T00:00:00Z", FIRING);
    let count = || only_alert(&hub, "unresolved")["count"].as_u64().unwrap();
    let before = count();
    wait::until("the renewal", || (count() > before + 1).then_some(()));
    assert_eq!(only_alert(&hub, "unresolved")["state"], "acked");

    alertmanager.resolve();
    assert_eq!(next_event(&receiver), "alert.resolved");
}

#[test]
#[ignore = "system test"]
fn alertmanager_pages_again_after_a_silence_has_hidden_the_resolution() {
    let (hub, receiver, webhook) = paged_by_alertmanager();
    let alertmanager = Alertmanager::start(webhook);
    alertmanager.fire();
    assert_eq!(next_event(&receiver), "alert.opened");
    call(&hub, "alert", json!({"action": "ack", "channel": "ops"}));

    let silence = json!({
        "matchers": [{"name": "alertname", "value": ALERT_NAME, "isRegex": false}],
        "startsAt": EARLIER, "endsAt": FIRING, "createdBy": "ann", "comment": "known",
    });
    let silence = alertmanager
        .request("POST /api/v2/silences", &silence)
        .json();
    alertmanager.resolve();
    alertmanager.post_alert(LATER, FIRING);
    assert_eq!(only_alert(&hub, "unresolved")["state"], "acked");

    let id = silence["silenceID"].as_str().unwrap();
    alertmanager.request(&format!("DELETE /api/v2/silence/{id}"), &Value::Null);
    assert_eq!(next_event(&receiver), "alert.opened");
}

#[test]
#[ignore = "system test"]
fn alertmanager_opens_and_resolves_alert_in_pagerduty_format() {
    let (hub, token) = with_accounts(Hub::start());
    let alertmanager = Alertmanager::start(json!({
        "pagerduty_configs": [{
            "url": format!("http://{}/v1/pagerduty/ops", hub.addr()),
            "routing_key": token,
            "description": "{{ .CommonAnnotations.summary }}",
            "severity": "critical",
        }],
    }));

    alertmanager.fire();
    let opened = only_alert(&hub, "unresolved");
    assert!(opened.to_string().contains(SUMMARY), "{opened}");
    assert_eq!(
        (&opened["opened_by"], &opened["priority"]),
        (&json!("prometheus"), &json!(5))
    );

    alertmanager.resolve();
    assert_eq!(only_alert(&hub, "resolved")["id"], opened["id"]);
}

#[test]
#[ignore = "system test"]
fn alertmanager_publishes_in_slack_format() {
    let (hub, token) = with_accounts(Hub::start());
    let alertmanager = Alertmanager::start(json!({
        "slack_configs": [{
            "api_url": format!("http://{}/v1/slack/ops/{token}", hub.addr()),
            "text": "{{ .CommonAnnotations.summary }}",
            "send_resolved": true,
        }],
    }));
    let mut operator = hub.operator();
    operator.call("subscribe ops").ok();
    let mut expect_message = |status: &str| {
        let message = operator.message().json.to_string();
        for part in [status, ALERT_NAME, SUMMARY] {
            assert!(message.contains(part), "no {part:?} in {message}");
        }
    };

    alertmanager.fire();
    expect_message("[FIRING:1]");
    alertmanager.resolve();
    expect_message("[RESOLVED]");
}

#[test]
#[ignore = "system test"]
fn standardwebhooks_verifies_signature() {
    let mut receiver = python("paging/verify_webhook.py", &[]);
    let url = next_report(&mut receiver)["url"].take();
    let hub = Hub::start();
    let route = add_route(&hub, "builds", url.as_str().unwrap());
    writeln!(receiver.stdin(), "{}", route["secret"].as_str().unwrap()).unwrap();

    hub.http("PUT /builds", &[], "Grüße 🎉").ok();
    let request = next_report(&mut receiver);
    assert!(
        request["body"].to_string().contains("Grüße 🎉"),
        "{request}"
    );
    assert_eq!(
        (&request["verified"], &request["verified_after_tampering"]),
        (&json!(true), &json!(false))
    );
}

#[test]
#[ignore = "system test"]
fn http_ece_decrypts_push_of_maximum_size() {
    let (hub, _) = with_accounts(Hub::start());
    let key = call(&hub, "pushkey", json!({}))["key"].take();
    let mut device = python("paging/decrypt_push.py", &[key.as_str().unwrap()]);
    let target = next_report(&mut device)["target"].take();
    call(
        &hub,
        "contact",
        json!({"action": "add", "person": "ann", "target": target}),
    );
    let mut ann = hub.client(Encoding::Json);
    ann.call("login ann correct-horse").ok();
    ann.call("conversation add ops notify=all").ok();

    // Characters that grow in UTF-8 or in JSON, followed by ones that can fill the last byte.
    let start = "ü\"🎉\\".repeat(100);
    let text = format!("{start}{}", "x".repeat(5000));
    hub.operator().call(&format!("publish ops {text}")).ok();

    let push = next_report(&mut device);
    assert_eq!(push["size"], 4096);
    assert_eq!(push["payload"]["web_push"], 8030);
    let body = push["payload"]["notification"]["body"].as_str().unwrap();
    assert!(body.contains(&format!("{start}xxx")), "{body}");
}

#[test]
#[ignore = "system test"]
fn ntfy_upstream_relays_poll_request_for_ios_app() {
    const BASE_URL: &str = "https://hub.example.org";
    // The topic that the app listens to: `printf https://hub.example.org/ops | sha256sum`.
    const TOPIC: &str = "20fdf7e42571dbefa1ae1fbecac93bd9aa007932881418da06646efb9f4b58eb";

    let mut ntfy = program("ntfy/bin/ntfy");
    let addr = port::reserve();
    ntfy.args(["serve", "--config", "/dev/null", "--log-level", "error"])
        .args(["--listen-http", &addr.to_string()]);
    let _ntfy = Program::start(ntfy);
    let (hub, _) = with_accounts(Hub::with(["--base-url", BASE_URL]));
    let login = format!("Authorization: Bearer {}", hub.token());
    add_route(&hub, "ops", &format!("ntfy-ios:http://{addr}"));

    wait::until("ntfy", || TcpStream::connect(addr).ok());
    let mut app = Socket::connect(addr);
    app.send(format!("GET /{TOPIC}/json HTTP/1.1\r\nHost: ntfy\r\n\r\n"));
    http::head(&mut app);
    let mut next_event = || serde_json::from_str::<Value>(&app.expect_line()).unwrap();
    assert_eq!(next_event()["event"], "open");

    let published = hub.http("PUT /ops", &[&login], SUMMARY).ok();
    let request = next_event();
    assert_eq!(
        (&request["event"], &request["poll_id"]),
        (&json!("poll_request"), &published["id"])
    );
    assert!(!request.to_string().contains(SUMMARY), "{request}");

    // The app fetches the content from the hub.
    hub.http("PUT /ops", &[&login], "a later message").ok();
    let id = request["poll_id"].as_str().unwrap();
    let fetched = hub
        .stream(&format!("/ops/json?poll=1&id={id}"), &[&login])
        .read_lines_to_end();
    let fetched: Vec<Value> = fetched.iter().map(|line| line.parse().unwrap()).collect();
    assert_eq!(fetched, [published]);
}

#[test]
#[ignore = "system test"]
fn ntfy_client_gets_a_page_and_its_button_acknowledges() {
    let addr = port::reserve();
    let base_url = format!("http://{addr}");
    let builder = hub::builder().listen(addr).args(["--base-url", &base_url]);
    let (hub, _) = with_accounts(builder.start());
    let upstream = Receiver::start();
    let target = format!("ntfy-ios:{}", upstream.url(""));
    let added = call(
        &hub,
        "contact",
        json!({"action": "add", "person": "ann", "target": target}),
    );
    let url = added["topic_url"].as_str().unwrap();
    hub.operator()
        .call("policy set ops channels=ops person:ann")
        .ok();

    let mut ntfy = program("ntfy/bin/ntfy");
    ntfy.args(["subscribe", "--config", "/dev/null", url]);
    let mut ntfy = Program::start(ntfy);
    hub.operator()
        .call(&format!("alert open ops {SUMMARY}"))
        .ok();
    let page: Value = ntfy.line().unwrap().parse().unwrap();
    assert_eq!(page["title"], format!("Alert: {SUMMARY} (ops)"));

    // The app on iOS is woken through the hash of the topic's URL, and fetches the same page.
    let mut shell = Command::new("sh");
    shell.args(["-c", "sha256sum"]);
    let mut sha256sum = Program::start(shell);
    sha256sum.feed(url);
    let wake_up = upstream.next(&sha256sum.finish().ok()[..64]);
    assert_eq!(page["id"], wake_up.headers["x-poll-id"]);
    let path = url.strip_prefix(&base_url).unwrap();
    let poll = format!("{path}/json?poll=1&id={}", page["id"].as_str().unwrap());
    let fetched = hub.stream(&poll, &[]).read_lines_to_end().concat();
    assert_eq!(fetched.parse::<Value>().unwrap(), page);

    let button = &page["actions"][0];
    assert_eq!(
        (&button["label"], &button["action"]),
        (&json!("Acknowledge"), &json!("http"))
    );
    let path = button["url"]
        .as_str()
        .unwrap()
        .strip_prefix(&base_url)
        .unwrap();
    let request = format!("{} {path}", button["method"].as_str().unwrap());
    assert_eq!(hub.http(&request, &[], "").status, 200);
    assert_eq!(only_alert(&hub, "unresolved")["acked_by"], "ann");
}

/// The name and the summary of the alert that [`Alertmanager`] sends.
const ALERT_NAME: &str = "DiskFull";
const SUMMARY: &str = "db1 has no space left";
/// Times at which it starts or ends. One that is firing ends in the future.
const EARLIER: &str = "2020-01-01T00:00:00Z";
const LATER: &str = "2021-01-01T00:00:00Z";
const FIRING: &str = "2200-01-01T00:00:00Z";

#[test]
#[ignore = "system test"]
fn alertmanager_gets_past_a_server_whose_database_resets_connections() {
    page_past_a_cut_off_server(Cut::Reset);
}

#[test]
#[ignore = "system test"]
fn alertmanager_gets_past_a_server_whose_database_falls_silent() {
    page_past_a_cut_off_server(Cut::Silence);
}

/// Of three servers behind HAProxy, cuts the one that Alertmanager uses off from PostgreSQL.
fn page_past_a_cut_off_server(cut: Cut) {
    wait::allow_long_operations();
    let pg = postgres::shared();
    let url = pg.create_database();
    let relays = [(); 3].map(|()| Relay::start(pg.port()));
    let urls = relays.each_ref().map(|relay| relay.replace_port(&url));
    let cluster = Cluster::with(3, move |n, hub| {
        hub.args(["--store", &urls[n]])
            .args(["--proxy-protocol", PROXY_IP, "--tls", "self-signed"])
    });
    cluster.wait_joined();
    let receiver = Receiver::start();
    let mut operator = cluster.hub(1).operator();
    for command in [
        "account add ann role=admin correct-horse".to_owned(),
        "account add prometheus can=write=ops".to_owned(),
        format!("policy set ops channels=ops {}", receiver.url("pager")),
        format!("policy set jobs channels=job {}", receiver.url("monitor")),
        format!("route add $sys.alerts {}", receiver.url("admins")),
    ] {
        operator.call(&command).ok();
    }
    let token = operator.call("token create prometheus").json()["token"].clone();

    let mut proxy = HaProxy::start(&cluster);
    let alertmanager = Alertmanager::start(json!({
        "webhook_configs": [{
            "url": format!("http://{}/v1/alertmanager/ops", proxy.addr),
            "http_config": {"authorization": {"credentials": token}},
        }],
    }));
    alertmanager.fire();
    assert_eq!(next_event(&receiver), "alert.opened");
    alertmanager.resolve();
    assert_eq!(next_event(&receiver), "alert.resolved");

    let has_published = |hub: &Hub| hub.stat("messages_in") > 0;
    let victim = cluster.hubs().iter().position(has_published).unwrap();
    let relay = &relays[victim];

    let monitor = operator.call("monitor add job every=5s grace=30s");
    let (_, key) = monitor.json()["ping_url"]
        .as_str()
        .unwrap()
        .split_once("/v1/")
        .unwrap();
    let ping = || {
        let mut curl = program("curl");
        curl.args(["-fsS", "--noproxy", "*", "--retry", "10"]);
        curl.arg(format!("http://{}/v1/{key}", proxy.addr));
        Program::start(curl)
    };
    ping().finish().ok();

    relay.set(Some(cut));
    let started = Instant::now();
    alertmanager.fire();
    let first_ping = ping();
    assert_eq!(next_event(&receiver), "alert.opened");
    let delay = started.elapsed();
    println!("the page arrived after {delay:?}");
    assert!(delay < Duration::from_secs(30), "{delay:?}");
    first_ping.finish().ok();
    let marked_down = format!("Server hub/hub{} is DOWN", victim + 1);
    proxy.program.wait_for_stderr(&marked_down);

    // The job keeps running until its monitor would have gone down, and the admins know of the loss.
    let mut reports = Vec::new();
    wait::until("the report of the lost server", || {
        ping().finish().ok();
        std::thread::sleep(Duration::from_secs(1));
        reports.extend(receiver.take("admins").iter().map(|report| report.json()));
        (!reports.is_empty() && started.elapsed() > Duration::from_secs(40)).then_some(())
    });
    let titles = Vec::from_iter(reports.iter().map(|report| &report["headers"]["title"]));
    assert_eq!(titles, ["The hub has lost redundancy"]);
    assert!(
        reports[0]["data"]
            .to_string()
            .contains(cluster.hub(victim).ready()["name"].as_str().unwrap()),
        "{reports:?}"
    );
    assert!(receiver.take("monitor").is_empty());

    relay.set(None);
    assert_eq!(receiver.next("admins").json()["type"], "alert.resolved");
    assert!(receiver.take("pager").is_empty());
}

/// The address from which HAProxy connects to the servers.
const PROXY_IP: &str = "127.0.0.2";

/// HAProxy with the configuration of the Compose deployment. Only the addresses differ.
struct HaProxy {
    addr: SocketAddr,
    program: Program,
    _dir: TempDir,
}

impl HaProxy {
    fn start(cluster: &Cluster) -> HaProxy {
        let addr = port::reserve();
        let mut config = include_str!("../../packaging/compose/haproxy.cfg")
            .replace("bind :7411", &format!("bind {addr}"))
            .replace("bind :4222", &format!("bind {}", port::reserve()))
            .replace("127.0.0.1:8404", &port::reserve().to_string())
            .replace("parse-resolv-conf", "nameserver unused 127.0.0.1:53");
        for (n, hub) in (1..).zip(cluster.hubs()) {
            let server = format!("{} source {PROXY_IP}", hub.addr());
            config = config.replace(&format!("hub{n}:7411"), &server);
            config = config.replace(&format!("hub{n}:4222"), &server);
        }
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("haproxy.cfg");
        std::fs::write(&path, config).unwrap();
        let mut command = program("haproxy/usr/sbin/haproxy");
        command.args(["-db", "-n", "100", "-f"]).arg(path);
        let program = Program::start(command);
        wait::until("HAProxy to listen", || TcpStream::connect(addr).ok());
        HaProxy {
            addr,
            program,
            _dir: dir,
        }
    }
}

/// Starts a hub that pages a receiver. Also returns the configuration with which Alertmanager
/// notifies the hub.
fn paged_by_alertmanager() -> (Hub, Receiver, Value) {
    let hub = Hub::start();
    let receiver = Receiver::start();
    let policy = format!("policy set ops channels=ops {}", receiver.url("pager"));
    hub.operator().call(&policy).ok();
    let url = format!("http://{}/v1/alertmanager/ops", hub.addr());
    (hub, receiver, json!({"webhook_configs": [{"url": url}]}))
}

fn next_event(receiver: &Receiver) -> Value {
    receiver.next("pager").json()["type"].take()
}

/// Creates the accounts and denies anonymous access. Also returns a token for `prometheus`, which
/// may only write to `ops`.
///
/// Ann is an admin, because only the devices of admins may have a push service on loopback.
fn with_accounts(hub: Hub) -> (Hub, String) {
    let mut operator = hub.operator();
    for command in [
        "account add ann role=admin correct-horse",
        "account add bob can=read=ops",
        "account add prometheus can=write=ops",
        "deny everyone >",
    ] {
        operator.call(command).ok();
    }
    let reply = operator.call("token create prometheus");
    let token = reply.json()["token"].as_str().unwrap().to_owned();
    (hub, token)
}

/// Runs a command as the operator, and returns its reply.
#[track_caller]
fn call(hub: &Hub, command: &str, arguments: Value) -> Value {
    let authorization = format!("Authorization: Bearer {}", hub.token());
    let request = format!("POST /v1/{command}");
    hub.http(&request, &[&authorization], arguments.to_string())
        .ok()
}

fn add_route(hub: &Hub, source: &str, target: &str) -> Value {
    let route = json!({"action": "add", "source": source, "target": target});
    call(hub, "route", route)
}

/// Waits until `ops` has exactly one alert in `state`, and returns it.
fn only_alert(hub: &Hub, state: &str) -> Value {
    wait::until(&format!("one {state} alert"), || {
        let reply = call(hub, "alerts", json!({"match": "ops", "state": state}));
        match reply["alerts"].as_array().unwrap().as_slice() {
            [alert] => Some(alert.clone()),
            _ => None,
        }
    })
}

/// Returns an alert with its deliveries.
fn alert(hub: &Hub, id: &Value) -> Value {
    call(hub, "alerts", json!({"alert_id": id}))["alerts"][0].take()
}

/// Returns the deliveries of an acknowledged alert, by person and then in order.
///
/// Omits repeats from before the acknowledgment, which occur only if the test itself was delayed.
fn timeline(alert: &Value) -> Vec<String> {
    let mut deliveries: Vec<&Value> = alert["deliveries"].as_array().unwrap().iter().collect();
    deliveries.retain(|delivery| {
        delivery["reason"] != "repeated"
            || delivery["queued_at"].as_str() > alert["acked_at"].as_str()
    });
    deliveries.sort_by_key(|delivery| delivery["person"].as_str());

    let describe = |delivery: &Value| {
        ["person", "kind", "reason", "state"]
            .map(|key| delivery[key].as_str().unwrap_or("-"))
            .join(" ")
    };
    deliveries.into_iter().map(describe).collect()
}

/// Reads the next JSON line of a script. Panics if it reports an error, or has exited.
#[track_caller]
fn next_report(script: &mut Program) -> Value {
    let line = script.line().unwrap_or_else(|| {
        // The last line of a Python traceback names the exception.
        panic!("the script exited: {}", script.wait_for_stderr("Error"))
    });
    let report: Value = serde_json::from_str(&line).unwrap();
    assert!(report["error"].is_null(), "{report}");
    report
}

/// Alertmanager with one receiver. The test plays the role of Prometheus.
struct Alertmanager {
    addr: SocketAddr,
    _program: Program,
    _dir: TempDir,
}

impl Alertmanager {
    /// Starts an Alertmanager without peers.
    fn start(receiver: Value) -> Alertmanager {
        Alertmanager::with(receiver, &["--cluster.listen-address="])
    }

    /// Starts Alertmanager with further options, and waits until it listens.
    fn with(mut receiver: Value, options: &[&str]) -> Alertmanager {
        let mut command = program("alertmanager/usr/bin/prometheus-alertmanager");
        let addr = port::reserve();
        let dir = tempfile::tempdir().unwrap();
        receiver["name"] = json!("hubbub");
        let mut route = json!({
            "receiver": "hubbub",
            "group_by": ["alertname"],
            "group_wait": "0s",
            "group_interval": "1s",
        });
        // Slack's format has no alerts, so each repeat would be another message.
        if receiver.get("webhook_configs").is_some() {
            route["repeat_interval"] = json!("1s");
        }
        let config = dir.path().join("config.yml");
        let yaml = json!({"route": route, "receivers": [receiver]}).to_string();
        std::fs::write(&config, yaml).unwrap();

        // The extracted program finds its templates relative to the working directory.
        command
            .current_dir(install_dir().join("alertmanager"))
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.path={}", dir.path().display()))
            .arg(format!("--web.listen-address={addr}"))
            .args(options);
        let mut program = Program::start(command);
        program.wait_for_stderr("Listening on");
        Alertmanager {
            addr,
            _program: program,
            _dir: dir,
        }
    }

    fn fire(&self) {
        self.post_alert(EARLIER, FIRING);
    }

    fn resolve(&self) {
        self.post_alert(EARLIER, EARLIER);
    }

    fn post_alert(&self, starts_at: &str, ends_at: &str) {
        let alerts = json!([{
            "labels": {"alertname": ALERT_NAME, "instance": "db1"},
            "annotations": {"summary": SUMMARY},
            "startsAt": starts_at,
            "endsAt": ends_at,
        }]);
        self.request("POST /api/v2/alerts", &alerts);
    }

    fn request(&self, request_line: &str, body: &Value) -> http::Response {
        let response = http::request_on(
            &mut Socket::connect(self.addr),
            request_line,
            &["Content-Type: application/json"],
            body.to_string(),
        );
        assert_eq!(response.status, 200, "{response:?}");
        response
    }
}

/// Firefox as Ann's device, with no page of the hub open.
struct Firefox {
    script: Program,
    _profile: TempDir,
}

impl Firefox {
    /// Logs in to the web client, enables push and closes the tab.
    fn start(hub_url: &str) -> Firefox {
        let firefox = program("firefox-esr");
        let profile = tempfile::tempdir().unwrap();
        let args = [
            firefox.get_program().to_str().unwrap(),
            profile.path().to_str().unwrap(),
            hub_url,
            "ann",
            "correct-horse",
        ];
        let mut script = python("paging/firefox.py", &args);
        while next_report(&mut script)["step"] != "closed the tab" {}
        Firefox {
            script,
            _profile: profile,
        }
    }

    /// Waits for Firefox to display a notification, and returns its title and body.
    fn next_notification(&mut self) -> String {
        next_report(&mut self.script).to_string()
    }

    /// Skips notifications until one contains `text`.
    fn wait_for(&mut self, text: &str) {
        wait::until(&format!("a notification with {text:?}"), || {
            self.next_notification().contains(text).then_some(())
        });
    }
}

/// An SMTP server that requires STARTTLS and a login.
struct MailRelay {
    /// The value for `provider set mail`.
    url: String,
    /// The server's self-signed certificate.
    certificate: PathBuf,
    script: Program,
    _dir: TempDir,
}

impl MailRelay {
    /// Starts the server.
    fn start() -> MailRelay {
        let dir = tempfile::tempdir().unwrap();
        let certificate = dir.path().join("cert.pem");
        let key = dir.path().join("key.pem");
        let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(&certificate, generated.cert.pem()).unwrap();
        std::fs::write(&key, generated.signing_key.serialize_pem()).unwrap();

        let args = [
            certificate.to_str().unwrap(),
            key.to_str().unwrap(),
            "hub@example.org",
            "p@ss:word",
        ];
        let mut script = python("paging/smtp_server.py", &args);
        let port = next_report(&mut script)["port"].take();
        MailRelay {
            url: format!("smtp://hub%40example.org:p%40ss%3Aword@127.0.0.1:{port}?tls=required"),
            certificate,
            script,
            _dir: dir,
        }
    }

    /// Starts a hub that sends its mail through the server.
    fn start_hub(&self, builder: hub::Builder) -> Hub {
        let hub = builder
            .env("SSL_CERT_FILE", self.certificate.to_str().unwrap())
            .start();
        let command = format!("provider set mail {} from=hub@example.org", self.url);
        hub.operator().call(&command).ok();
        hub
    }

    fn next_mail(&mut self) -> Value {
        next_report(&mut self.script)
    }
}
