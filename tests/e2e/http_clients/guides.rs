//! Follows the guides for a hub at home and for a migration, with the settings in their text.

use super::browsers::{collect_lines, script_in};
use super::{program, python, web_script};
use hubbub_tests::process::binaries;
use hubbub_tests::{Hub, Network, Program, hub, wait};
use serde_json::json;
use std::fs;

const HOME_GUIDE: &str = include_str!("../../../docs/guides/home.md");
const MIGRATION: &str = include_str!("../../../docs/guides/migration.md");
const DOCKERFILE: &str = include_str!("../../../packaging/Dockerfile");

/// Returns the part of `text` after the first `start`, up to the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).unwrap();
    rest.split_once(end).unwrap().0
}

/// Runs `tests/web/home.py`, in which Caddy checks a `cookie` or `basic` credentials.
fn follow_home_guide(login: &str) {
    wait::allow_long_operations();
    // The hub's namespace has no route to the push service, except through the outbound proxy.
    let network = Network::new(2);
    let push_address = network.add_public_address();
    let dir = tempfile::tempdir().unwrap();
    let names = [push_address, "hub.example.org"].map(str::to_owned);
    let generated = rcgen::generate_simple_self_signed(names).unwrap();
    let certificate = dir.path().join("cert.pem");
    fs::write(&certificate, generated.cert.pem()).unwrap();
    fs::write(
        dir.path().join("key.pem"),
        generated.signing_key.serialize_pem(),
    )
    .unwrap();

    let image = between(DOCKERFILE, "\nENV ", "\n").split(' ');
    let image = image.filter_map(|setting| setting.split_once('='));
    let compose = between(HOME_GUIDE, "environment:", "ports:").lines();
    let compose = compose.filter_map(|line| line.trim().split_once(": "));
    let subnet = between(HOME_GUIDE, "subnet: ", "\n");
    let gateway = network.bridge_addr();
    let mut builder = hub::builder()
        .wrapper(["ip", "netns", "exec", network.namespace(0)])
        .listen(between(DOCKERFILE, "HUBBUB_LISTEN=", " "))
        .env("HTTPS_PROXY", &format!("http://hub:secret@{gateway}:3128"))
        .env("SSL_CERT_FILE", certificate.to_str().unwrap());
    for (name, value) in image
        .chain(compose)
        .filter(|(name, _)| name.starts_with("HUBBUB_"))
    {
        builder = builder.env(name, &value.trim_matches('"').replace(subnet, &gateway));
    }
    let hub = builder.start();
    hub.wait_for_log("create the first admin at");

    let mut chromium = script_in("chromium", &web_script("home.py"));
    chromium
        .current_dir(dir.path())
        .env("CADDY", program("caddy/usr/bin/caddy").get_program())
        .args([
            login,
            between(&hub.log(), "create the first admin at ", "\""),
        ])
        .args([
            network.addr(0),
            &hub.token(),
            network.namespace(1),
            push_address,
        ]);
    assert_eq!(collect_lines(Program::start(chromium)).len(), 5);
    assert!(!hub.log().contains("login failed"), "{}", hub.log());
}

#[test]
#[ignore = "system test"]
fn hub_at_home_pages_behind_a_login_cookie() {
    follow_home_guide("cookie");
}

#[test]
#[ignore = "system test"]
fn hub_at_home_pages_behind_basic_authentication() {
    follow_home_guide("basic");
}

#[test]
fn rule_for_an_open_ntfy_server_reveals_no_topic() {
    let hub = Hub::with(["--base-url=https://hub.example.org"]);
    let rule = between(
        MIGRATION,
        "auth-default-access: read-write` | `hubbub ",
        "`",
    );
    hub.operator().call(&rule.replace('\'', "")).ok();
    hub.http("POST /gate-Zk83", &["Alert: open"], "open").ok();

    for path in [
        "v1/channels",
        "v1/alerts",
        "*/json?poll=1",
        "%3E/json?poll=1",
    ] {
        let response = hub.http(&format!("GET /{path}"), &[], "").json();
        assert!(!response.to_string().contains("Zk83"), "{response}");
    }
}

#[test]
#[ignore = "system test"]
fn import_from_ntfy_numbers_each_topic_without_gaps() {
    let mut jq = program("jq");
    jq.args(["-cs", between(MIGRATION, "jq -cs '", "'")]);
    let mut jq = Program::start(jq);
    let time = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - 60;
    let cache = [("ops", "b"), ("news", "x"), ("ops", "a")].map(|(topic, text)| {
        json!({"event": "message", "time": time, "topic": topic, "message": text}).to_string()
    });
    jq.feed(cache.join("\n"));

    let hub = Hub::start();
    let mut import = Program::hubbub(&hub, ["--token", &hub.token(), "import"]);
    import.feed(jq.finish().ok());
    import.finish().ok();
    let history = hub.operator().call("history ops").json().clone();
    let messages = history["messages"].as_array().unwrap().iter();
    let numbered: Vec<_> = messages.map(|it| json!([it["seq"], it["data"]])).collect();
    assert_eq!(numbered, [json!([1, "b"]), json!([2, "a"])]);

    // Messages of the same second need distinct IDs, or a poll takes them for duplicates.
    let polled = hub.stream("/ops,news/json?poll=1", &[]).read_lines_to_end();
    assert_eq!(polled.len(), 3);
}

/// Runs a scenario of `tests/system/interop/migration.py` against a new hub.
fn follow_migration_guide(scenario: &str) {
    let hub = Hub::start();
    let hubbub = binaries::hubbub();
    let ntfy = program("ntfy/bin/ntfy");
    let args = [
        scenario,
        &hub.addr().to_string(),
        &hub.token(),
        hubbub.to_str().unwrap(),
        ntfy.get_program().to_str().unwrap(),
    ];
    python("migration.py", &args).finish().ok();
}

#[test]
#[ignore = "system test"]
fn migration_from_ntfy_keeps_tokens_and_permissions() {
    follow_migration_guide("ntfy");
}

#[test]
#[ignore = "system test"]
fn migration_from_healthchecks_keeps_uuid_urls() {
    follow_migration_guide("healthchecks");
}

#[test]
#[ignore = "system test"]
fn migration_from_healthchecks_keeps_slug_urls() {
    follow_migration_guide("healthchecks-slugs");
}

#[test]
#[ignore = "system test"]
fn migration_from_uptime_kuma_1_probes_the_same_sites() {
    follow_migration_guide("kuma-1");
}

#[test]
#[ignore = "system test"]
fn migration_from_uptime_kuma_2_probes_the_same_sites() {
    follow_migration_guide("kuma-2");
}
