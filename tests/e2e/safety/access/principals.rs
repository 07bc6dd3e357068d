//! Revoking an account or a credential ends the connections, schedules and MQTT sessions that were
//! made with it.

use crate::safety::fixture::{
    PASSWORD, add_account, add_admin, create_token, history, login, proxied_request, try_login,
};
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::environment::storage::Backend;
use hubbub_tests::{Client, Cluster, Encoding, Hub, wait};
use serde_json::json;

fn schedule_count(client: &mut Client) -> usize {
    client.call("schedules").json()["schedules"]
        .as_array()
        .unwrap()
        .len()
}

/// Exchanges a password for a token, as `hubbub login` and the web client do.
fn session_token(hub: &Hub, name: &str) -> String {
    create_token(&mut login(hub, &format!("{name} {PASSWORD}")), name)
}

#[test]
fn revocation_invalidates_all_derived_state_on_peer() {
    for revocation in [
        "account delete eve",
        "ban eve",
        "account change eve other-password",
        "token delete TOKEN",
    ] {
        let mut cluster = Cluster::joined(2);
        let mut operator = add_admin(cluster.hub(0));
        add_account(&mut operator, "eve", "read-write=>");
        let session = session_token(cluster.hub(0), "eve");
        let stolen = create_token(&mut login(cluster.hub(1), &session), "eve");

        let mut eve = login(cluster.hub(1), &stolen);
        eve.call("name backup").ok();
        eve.call("schedule ops 1h late").ok();
        // Restart the server, so that it has to load the schedule's account and token from the
        // database.
        cluster.kill(1);
        cluster.restart(1);
        cluster.wait_joined();
        assert_eq!(schedule_count(&mut operator), 1);

        let mut eve = login(cluster.hub(1), &stolen);
        let connect = Connect {
            id: "app",
            expiry_s: 255,
            token: &stolen,
            will: Some(("ops", 0)),
            ..Connect::default()
        };
        let mut device = connect.connect(cluster.hub(1));
        device.subscribe("news", 1);

        operator.call(&revocation.replace("TOKEN", &stolen)).ok();
        eve.expect_close("not-allowed");
        device.socket.read_to_end();
        assert!(try_login(cluster.hub(1), &stolen).is_none(), "{revocation}");
        assert_eq!(schedule_count(&mut operator), 0, "{revocation}");
        wait::until("the session to end", || {
            (operator.call("publish news x").json()["subscribers"] == 0).then_some(())
        });
        operator.call("publish ops marker").ok();
        assert_eq!(history(&mut operator, "ops"), ["marker"], "{revocation}");
    }
}

#[test]
fn schedule_is_reauthorized_when_due() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    operator.call("subscribe ops").ok();
    operator.call("account add eve role=admin").ok();
    let mut eve = login(&hub, &create_token(&mut operator, "eve"));
    eve.call("name backup").ok();

    // Pipeline both commands, so that eve is demoted before the schedule is due even if its commit
    // is slow.
    eve.send("schedule ops 2s denied");
    eve.send("account change eve role=user");
    hub.wait_for_log("cannot publish scheduled message");
    operator.assert_no_events();
}

#[test]
fn schedule_can_only_outlive_token_from_password_login() {
    let hub = Hub::start();
    let mut ann = login(&hub, &create_token(&mut add_admin(&hub), "ann expires=1h"));
    assert!(
        ann.call("schedule ops 2h x")
            .error()
            .1
            .contains("your token expires")
    );
    ann.call("schedule ops 30m x").ok();

    hub.operator()
        .call(&format!("account change ann {PASSWORD}"))
        .ok();
    let session = create_token(
        &mut login(&hub, &format!("ann {PASSWORD}")),
        "ann expires=1h",
    );
    login(&hub, &session).call("schedule ops 2h x").ok();
}

#[test]
fn logout_spares_all_tokens_and_a_new_password_those_of_programs() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    operator
        .call(&format!("account change ann {PASSWORD}"))
        .ok();
    operator.call("account add ci can=write=builds").ok();
    let laptop = session_token(&hub, "ann");
    let mut ann = login(&hub, &laptop);
    let derived = create_token(&mut ann, "ann");
    let ci_token = create_token(&mut ann, "ci");
    ann.call("schedule ops 1h reminder").ok();

    ann.send(&format!("token delete {laptop}"));
    ann.expect_close("not-allowed");
    assert_eq!(
        [&laptop, &derived, &ci_token].map(|token| try_login(&hub, token).is_some()),
        [false, true, true]
    );
    assert_eq!(schedule_count(&mut operator), 1);

    let [mut ann, mut thief] = [(); 2].map(|()| login(&hub, &format!("ann {PASSWORD}")));
    ann.call("password another-horse").ok();
    thief.expect_close("not-allowed");
    ann.call("publish ops x").ok();
    assert!(try_login(&hub, &derived).is_none());

    operator.call("account change ann reset-by-operator").ok();
    assert!(try_login(&hub, &ci_token).is_some());
}

#[test]
fn recreated_account_inherits_nothing() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let old_token = add_account(&mut operator, "bob", "read=ops");
    let connect = Connect {
        id: "app",
        expiry_s: 255,
        token: &old_token,
        ..Connect::default()
    };
    connect.connect(&hub).disconnect();
    let mut old_client = login(&hub, &format!("bob {PASSWORD}"));

    let commands = [
        json!({"op": "account", "action": "delete", "name": "bob"}),
        json!({"op": "account", "action": "add", "name": "bob", "role": "admin"}),
    ];
    operator
        .socket()
        .send(commands.map(|command| format!("{command}\n")).concat());
    assert!(old_client.expect_close("not-allowed").contains("deleted"));
    assert!(try_login(&hub, &old_token).is_none());
    assert!(
        !Connect {
            token: &create_token(&mut operator, "bob"),
            ..connect
        }
        .connect(&hub)
        .session_present
    );
}

#[test]
fn switching_accounts_discards_connection_state() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let mut client = login(&hub, &add_account(&mut operator, "bob", "read-write=>"));
    for line in [
        "subscribe secret",
        "serve vault",
        "create notes",
        "subscribe jobs group=g ack=on",
    ] {
        client.call(line).ok();
    }
    operator.call("publish jobs pay").ok();
    let job = client.event();

    client
        .call(&format!(
            "login {}",
            add_account(&mut operator, "eve", "read=jobs,read-write=notes")
        ))
        .ok();
    let whoami = client.call("whoami");
    assert_eq!(
        (&whoami.json()["name"], &whoami.json()["channels"]),
        (&json!("eve"), &json!([]))
    );
    assert_eq!(operator.call("request vault x").code(), "no-responders");
    assert_eq!(client.call("delete notes").code(), "not-allowed");
    assert_eq!(
        client
            .call(&format!("ack {}", job.get("delivery").as_str().unwrap()))
            .code(),
        "bad-argument"
    );
}

#[test]
fn new_account_reclaims_name_from_connected_clients() {
    let hub = Hub::start();
    let mut operator = hub.operator();
    operator.call("allow everyone ops write").ok();
    operator.call("subscribe ops").ok();
    let mut native = hub.named(Encoding::Json, "ann");
    let mut device = Connect {
        id: "ann",
        ..Connect::default()
    }
    .connect(&hub);

    add_admin(&hub);
    wait::until("the rename", || {
        (operator.call("clients ann").json()["clients"] == json!([])).then_some(())
    });
    native.call("publish ops x").ok();
    device.publish("ops", "x", false);
    for _ in 0..2 {
        assert_ne!(operator.event().get("from"), "ann");
    }
}

#[test]
fn account_cannot_impersonate_another() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let mut eve = login(&hub, &add_account(&mut operator, "eve", "read-write=>"));
    operator.call("account add bob").ok();
    operator.call("account delete bob").ok();

    for name in ["ann", "ann.", "Ann_", "_ann", "ann[admin]", "bob", "b0b"] {
        assert_eq!(
            eve.call(&format!("name {name}")).code(),
            "name-taken",
            "{name}"
        );
    }
    assert_eq!(operator.call("account add ann.").code(), "name-taken");

    eve.call("name eve-phone").ok();
    operator.call("kick eve").ok();
    eve.expect_close("not-allowed");
}

#[test]
fn ban_or_demotion_names_tokens_issued_by_admin() {
    for revocation in ["ban eve", "account change eve role=user"] {
        let hub = Hub::start();
        let mut operator = add_admin(&hub);
        operator.call("account add eve role=admin").ok();
        let backdoor = create_token(&mut login(&hub, &create_token(&mut operator, "eve")), "ann");
        let mut eve = login(&hub, &backdoor);

        let reply = operator.call(revocation);
        let warning = reply.json()["warning"].as_str().unwrap();
        let (_, rest) = warning.split_once("&& hubbub ").expect(warning);
        let command = rest.split(['\n', ';']).next().unwrap();
        eve.call("ping").ok();

        operator.call(command).ok();
        eve.expect_close("not-allowed");
        assert!(try_login(&hub, &backdoor).is_none(), "{revocation}");
    }
}

#[test]
fn revocation_is_enforced_before_next_pipelined_command() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let mut eve = login(&hub, &add_account(&mut operator, "eve", "read=ops"));
    eve.call("subscribe ops").ok();

    let commands = [
        json!({"op": "account", "action": "delete", "name": "eve"}),
        json!({"op": "publish", "channel": "ops", "data": "secret"}),
    ];
    operator
        .socket()
        .send(commands.map(|command| format!("{command}\n")).concat());
    let received = eve.socket().read_lines_to_end().concat();
    assert!(
        received.contains("deleted") && !received.contains("secret"),
        "{received}"
    );
}

#[test]
fn address_ban_cancels_anonymous_schedules() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    operator.call("allow everyone ops write").ok();
    for addr in ["192.0.2.1", "192.0.2.2"] {
        proxied_request(&hub, addr, "POST /ops?in=1h", "x").ok();
    }
    let authorization = format!(
        "Authorization: Bearer {}",
        create_token(&mut operator, "ann")
    );
    hub.http(
        "POST /ops?in=1h",
        &[&authorization, "X-Forwarded-For: 192.0.2.1"],
        "x",
    )
    .ok();

    operator.call("ban 192.0.2.1").ok();
    assert_eq!(schedule_count(&mut operator), 2);
}

#[test]
fn startup_completes_interrupted_ban_cleanup() {
    let storage = Backend::Sqlite.storage();
    let mut hub = storage.hub().start();
    let token = add_account(&mut add_admin(&hub), "eve", "read-write=>");
    login(&hub, &token).call("schedule ops 1h late").ok();
    let mut device = Connect {
        id: "app",
        expiry_s: 255,
        token: &token,
        ..Connect::default()
    }
    .connect(&hub);
    device.subscribe("news", 1);
    device.disconnect();
    hub.terminate();
    hub.wait_exit();
    // Simulate a crash right after the ban was committed.
    storage.sql("INSERT INTO ban VALUES ('eve', NULL, '', 'eve')");

    let hub = storage.hub().start();
    let mut operator = hub.operator();
    wait::until("the schedule and the session to end", || {
        let subscribers = operator.call("publish news x").json()["subscribers"].clone();
        (schedule_count(&mut operator) == 0 && subscribers == 0).then_some(())
    });
}

#[test]
fn queued_mqtt_messages_are_authorized_on_delivery() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let token = add_account(&mut operator, "eve", "read=>");
    // A Receive Maximum (property 0x21) of 1 leaves all but the first message in the queue.
    let mut device = Connect {
        token: &token,
        properties: &[0x21, 0, 1],
        ..Connect::default()
    }
    .connect(&hub);
    device.subscribe("secret", 1);
    device.subscribe("news", 1);
    for command in [
        "publish news 1",
        "publish secret 2",
        "publish news 3",
        "deny eve secret",
    ] {
        operator.call(command).ok();
    }

    assert_eq!(
        [device.receive_and_ack(), device.receive_and_ack()],
        ["news 1", "news 3"]
    );
}

/// Starts a hub with two providers of the `deploy` service, and sends a request that the first
/// provider receives but does not respond to.
///
/// Returns the hub, the operator, the providers, the caller and the request ID.
fn start_with_pending_request() -> (Hub, Client, [Client; 2], Client, String) {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    let [mut first, mut second, mut caller] = ["first", "second", "caller"]
        .map(|name| login(&hub, &add_account(&mut operator, name, "read-write=>")));
    first.call("serve deploy").ok();
    caller.send_json(
        json!({"op": "request", "id": 1, "service": "deploy", "data": 1, "timeout_ms": 600_000}),
    );
    let id = first.event().get("request_id").as_str().unwrap().to_owned();
    second.call("serve deploy").ok();
    (hub, operator, [first, second], caller, id)
}

#[test]
fn request_is_reauthorized_before_redelivery() {
    let (_hub, mut operator, [first, mut second], mut caller, _) = start_with_pending_request();
    operator.call("deny caller service:deploy").ok();
    drop(first);

    assert_eq!(caller.reply("request").code(), "not-allowed");
    second.assert_no_events();
}

#[test]
fn response_from_revoked_provider_is_rejected() {
    let (_hub, mut operator, [mut first, mut second], mut caller, id) =
        start_with_pending_request();
    operator.call("deny first service:deploy").ok();
    assert_eq!(
        first.call(&format!("respond {id} forged")).code(),
        "not-allowed"
    );

    let id = second
        .event()
        .get("request_id")
        .as_str()
        .unwrap()
        .to_owned();
    second.call(&format!("respond {id} genuine")).ok();
    assert!(
        caller
            .reply("request")
            .raw_json()
            .to_string()
            .contains("genuine")
    );
}
