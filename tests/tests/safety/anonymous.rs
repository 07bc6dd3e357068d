//! Once a hub has an account, anonymous clients get only what a rule grants.

use crate::fixture::{account, login, with_admin};
use hubbub_tests::brokers::{Connect, Nats};
use hubbub_tests::{hub, hubbub, postgres, wait, Cluster, Encoding, Hub, Program};
use serde_json::json;

#[test]
fn the_first_account_closes_every_protocol_on_loopback() {
    let hub = Hub::with(["--nats", "127.0.0.1:0"]);
    let mut early = hub.client(Encoding::Text);
    early.ask("subscribe ops").ok();
    let mut operator = with_admin(&hub);
    assert!(early.line().contains("ops is closed"));

    for line in ["publish ops x", "history ops", "subscribe $sys.>", "channels", "request echo x"] {
        assert_eq!(early.ask(line).code(), "not-allowed", "{line}");
    }
    for headers in [&[][..], &["X-Forwarded-For: 203.0.113.9"]] {
        assert_eq!(hub.http("GET /ops/json?poll=1", headers, "").status, 403);
    }
    assert_eq!(Connect::default().to(&hub).code, 0x87);
    assert_eq!(Nats::to(&hub, "").lines(1), "-ERR 'Authorization Violation'");

    operator.ask("allow everyone ops read").ok();
    early.ask("subscribe ops").ok();
}

#[test]
fn every_server_of_a_cluster_closes() {
    let cluster = Cluster::joined(2);
    let token = account(&mut with_admin(cluster.hub(0)), "bob", "read=status");
    assert_eq!(login(cluster.hub(1), &token).ask("subscribe ops").code(), "not-allowed");
    assert_eq!(cluster.client(1, Encoding::Json).ask("subscribe ops").code(), "not-allowed");
}

#[test]
fn deleting_the_last_account_does_not_open_the_hub() {
    let data = tempfile::tempdir().unwrap();
    let start = || hub::builder().data_dir(data.path()).start();
    let hub = start();
    with_admin(&hub).ask("account delete ann").ok();
    assert_eq!(hub.client(Encoding::Json).ask("subscribe >").code(), "not-allowed");
    hub.kill();
    assert_eq!(start().client(Encoding::Json).ask("subscribe >").code(), "not-allowed");
}

#[test]
fn account_names_cannot_be_probed() {
    let hub = Hub::start();
    with_admin(&hub);
    for line in ["name NAME", "token create NAME", "access NAME", "whois NAME", "msg NAME hi"] {
        let refusal =
            |name| hub.client(Encoding::Json).ask(&line.replace("NAME", name)).refusal().1.replace(name, "");
        assert_eq!(refusal("ann"), refusal("zoe"), "{line}");
    }
    for name in ["ann", "zoe"] {
        let hello = hub.client(Encoding::Json).ask_object(json!({"op": "hello", "name": name}));
        assert!(hello.json()["name"].as_str().unwrap().starts_with("anon-"));
    }
}

#[test]
fn the_user_who_runs_the_server_keeps_cli_access_across_a_restart() {
    let mut cluster = Cluster::start(1);
    with_admin(cluster.hub(0));
    let run_dir = &format!("--run-dir={}", cluster.run_dir().display());
    let mut subscriber = Program::hubbub(cluster.hub(0), [run_dir, "sub", "ops", "--raw"]);

    for text in ["before", "after"] {
        let mut operator = cluster.hub(0).operator();
        let is_subscribed = || operator.ask("clients").json().to_string().contains("\"ops\"").then_some(());
        wait::until("the subscription", is_subscribed);
        hubbub(cluster.hub(0), [run_dir, "pub", "ops", text]).ok();
        assert_eq!(subscriber.must_line(), text);
        assert!(hubbub(cluster.hub(0), [run_dir, "request", "echo", text]).ok().contains(text));

        cluster.kill(0);
        cluster.restart_in_place(0);
    }
}

#[test]
fn a_running_subscriber_of_the_operator_survives_the_first_account() {
    let hub = Hub::start();
    let run_dir = format!("--run-dir={}", hub.run_dir().display());
    let mut own = Program::hubbub(&hub, [&run_dir, "sub", "ops", "--raw"]);
    let other = Program::hubbub(&hub, ["sub", "ops"]);
    wait::until("the subscriptions", || (hub.stat("subscriptions") == 2).then_some(()));

    with_admin(&hub).ask("publish ops after").ok();
    assert_eq!(own.must_line(), "after");
    let other = other.finish();
    assert!(other.failed(1).contains("ops is closed"), "{other:?}");
}

#[test]
fn a_provider_that_loses_its_right_exits() {
    let hub = Hub::start();
    let mut provider = Program::hubbub(&hub, ["serve", "copy", "--exec", "cat"]);
    provider.says_aside("serving copy");

    with_admin(&hub);
    let provider = provider.finish();
    assert!(provider.failed(1).contains("you may no longer offer copy"), "{provider:?}");
}

#[test]
fn the_operator_cannot_be_banned() {
    let hub = Hub::start();
    for addr in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
        assert_eq!(hub.operator().ask(&format!("ban {addr}")).code(), "bad-argument", "{addr}");
    }
}

#[test]
fn a_server_closes_when_an_unlinked_one_on_its_database_creates_an_account() {
    let Some(postgres) = postgres::shared() else { return };
    let url = postgres.database();
    let [alpha, beta] = ["alpha", "beta"]
        .map(|name| hub::builder().name(name).args(["--store", &url, "--cluster", name]).start());
    let mut anonymous = beta.client(Encoding::Text);
    anonymous.ask("subscribe ops").ok();
    assert!(anonymous.ask("servers").ok().starts_with("1 server;"));

    with_admin(&alpha);
    assert!(anonymous.line().contains("ops is closed"));
}
