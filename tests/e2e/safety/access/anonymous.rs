//! Once a hub has an account, anonymous clients need an explicit ACL rule for any access.

use crate::safety::fixture::{add_account, add_admin, login};
use hubbub_tests::client::brokers::{Connect, Nats};
use hubbub_tests::environment::postgres;
use hubbub_tests::{Cluster, Encoding, Hub, Program, hub, hubbub, wait};
use serde_json::json;

#[test]
fn first_account_disables_anonymous_access_on_every_protocol() {
    let hub = Hub::with(["--nats", "127.0.0.1:0"]);
    let mut anonymous = hub.client(Encoding::Text);
    anonymous.call("subscribe ops").ok();
    let mut operator = add_admin(&hub);
    assert!(anonymous.line().contains("subscription to ops was revoked"));

    for line in [
        "publish ops x",
        "history ops",
        "subscribe $sys.>",
        "channels",
        "request echo x",
    ] {
        assert_eq!(anonymous.call(line).code(), "not-allowed", "{line}");
    }
    for headers in [&[][..], &["X-Forwarded-For: 203.0.113.9"]] {
        assert_eq!(hub.http("GET /ops/json?poll=1", headers, "").status, 403);
    }
    // The MQTT reason code 0x87 is "Not authorized".
    assert_eq!(Connect::default().connect(&hub).code, 0x87);
    assert_eq!(
        Nats::connect(&hub, "").lines(1),
        "-ERR 'Authorization Violation'"
    );

    operator.call("allow everyone ops read").ok();
    anonymous.call("subscribe ops").ok();
}

#[test]
fn first_account_disables_anonymous_access_cluster_wide() {
    let cluster = Cluster::joined(2);
    let token = add_account(&mut add_admin(cluster.hub(0)), "bob", "read=status");
    assert_eq!(
        login(cluster.hub(1), &token).call("subscribe ops").code(),
        "not-allowed"
    );
    assert_eq!(
        cluster
            .client(1, Encoding::Json)
            .call("subscribe ops")
            .code(),
        "not-allowed"
    );
}

#[test]
fn deleting_last_account_does_not_restore_anonymous_access() {
    let data = tempfile::tempdir().unwrap();
    let start = || hub::builder().data_dir(data.path()).start();
    let hub = start();
    add_admin(&hub).call("account delete ann").ok();
    assert_eq!(
        hub.client(Encoding::Json).call("subscribe >").code(),
        "not-allowed"
    );
    hub.kill();
    assert_eq!(
        start().client(Encoding::Json).call("subscribe >").code(),
        "not-allowed"
    );
}

#[test]
fn account_names_cannot_be_probed() {
    let hub = Hub::start();
    add_admin(&hub);
    for line in [
        "name NAME",
        "token create NAME",
        "access NAME",
        "whois NAME",
        "msg NAME hi",
    ] {
        let error_for = |name| {
            hub.client(Encoding::Json)
                .call(&line.replace("NAME", name))
                .error()
                .1
                .replace(name, "")
        };
        assert_eq!(error_for("ann"), error_for("zoe"), "{line}");
    }
    for name in ["ann", "zoe"] {
        let hello = hub
            .client(Encoding::Json)
            .call_json(json!({"op": "hello", "name": name}));
        assert!(hello.json()["name"].as_str().unwrap().starts_with("anon-"));
    }
}

#[test]
fn cli_authenticates_with_operator_token_across_restart() {
    let mut cluster = Cluster::start(1);
    add_admin(cluster.hub(0));
    // `--run-dir` lets the CLI find the operator token.
    let run_dir = &format!("--run-dir={}", cluster.run_dir().display());
    let mut subscriber = Program::hubbub(cluster.hub(0), [run_dir, "sub", "ops", "--raw"]);

    for text in ["before", "after"] {
        let mut operator = cluster.hub(0).operator();
        let is_subscribed = || {
            operator
                .call("clients")
                .json()
                .to_string()
                .contains("\"ops\"")
                .then_some(())
        };
        wait::until("the subscription", is_subscribed);
        hubbub(cluster.hub(0), [run_dir, "pub", "ops", text]).ok();
        assert_eq!(subscriber.expect_line(), text);
        assert!(
            hubbub(cluster.hub(0), [run_dir, "request", "echo", text])
                .ok()
                .contains(text)
        );

        cluster.kill(0);
        cluster.restart_in_place(0);
    }
}

#[test]
fn operator_subscription_survives_creation_of_first_account() {
    let hub = Hub::start();
    let run_dir = format!("--run-dir={}", hub.run_dir().display());
    let mut operator = Program::hubbub(&hub, [&run_dir, "sub", "ops", "--raw"]);
    let anonymous = Program::hubbub(&hub, ["sub", "ops"]);
    wait::until("the subscriptions", || {
        (hub.stat("subscriptions") == 2).then_some(())
    });

    add_admin(&hub).call("publish ops after").ok();
    assert_eq!(operator.expect_line(), "after");
    let anonymous = anonymous.finish();
    assert!(
        anonymous
            .failed(1)
            .contains("subscription to ops was revoked"),
        "{anonymous:?}"
    );
}

#[test]
fn provider_exits_when_permission_is_revoked() {
    let hub = Hub::start();
    let mut provider = Program::hubbub(&hub, ["serve", "copy", "--exec", "cat"]);
    provider.wait_for_stderr("serving copy");

    add_admin(&hub);
    let provider = provider.finish();
    assert!(
        provider
            .failed(1)
            .contains("permission to offer copy was revoked"),
        "{provider:?}"
    );
}

#[test]
fn operator_cannot_be_banned() {
    let hub = Hub::start();
    for addr in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
        assert_eq!(
            hub.operator().call(&format!("ban {addr}")).code(),
            "bad-argument",
            "{addr}"
        );
    }
}

#[test]
#[ignore = "system test"]
fn first_account_disables_anonymous_access_on_unconnected_server() {
    let postgres = postgres::shared();
    let url = postgres.create_database();
    // The servers share a database, but their cluster names differ, so they do not connect to each
    // other.
    let [alpha, beta] = ["alpha", "beta"].map(|name| {
        hub::builder()
            .name(name)
            .args(["--store", &url, "--cluster", name])
            .start()
    });
    let mut anonymous = beta.client(Encoding::Text);
    anonymous.call("subscribe ops").ok();
    assert!(anonymous.call("servers").ok().starts_with("1 server;"));

    add_admin(&alpha);
    assert!(anonymous.line().contains("subscription to ops was revoked"));
}

#[test]
fn proxy_does_not_expose_a_hub_without_accounts() {
    let status = |hub: &Hub, header: &str| {
        ["POST /ops", "GET /ops/json?poll=1"].map(|line| hub.http(line, &[header], "").status)
    };
    let hub = Hub::with(["--trusted-proxy", "none"]);
    let insecure = Hub::with(["--insecure"]);
    for header in [
        "X-Forwarded-For: 203.0.113.9",
        "X-Real-IP: 203.0.113.9",
        r#"Forwarded: proto=https;for="[2001:db8::1]:4711""#,
    ] {
        assert_eq!(status(&hub, header), [403; 2], "{header}");
        assert_eq!(status(&insecure, header), [200; 2], "{header}");
    }
    assert_eq!(status(&hub, "X-Forwarded-For: 127.0.0.1"), [200; 2]);
}
