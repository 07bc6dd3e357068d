//! A principal is an account id and a credential. Revoking it ends everything derived from it.

use crate::fixture::{account, history, login, token, try_login, visit, with_admin, PASSWORD};
use hubbub_tests::brokers::Connect;
use hubbub_tests::disk::Store;
use hubbub_tests::{wait, Client, Cluster, Encoding, Hub};
use serde_json::json;

fn schedules(client: &mut Client) -> usize {
    client.ask("schedules").json()["schedules"].as_array().unwrap().len()
}

/// Exchanges a password for a token, as `hubbub login` and the web client do.
fn session(hub: &Hub, name: &str) -> String {
    token(&mut login(hub, &format!("{name} {PASSWORD}")), name)
}

#[test]
fn revocation_ends_connections_tokens_schedules_sessions_and_wills_on_another_server() {
    for revocation in
        ["account delete eve", "ban eve", "account change eve other-password", "token delete TOKEN"]
    {
        let mut cluster = Cluster::joined(2);
        let mut operator = with_admin(cluster.hub(0));
        account(&mut operator, "eve", "read-write=>");
        let stolen = session(cluster.hub(0), "eve");
        let derived = token(&mut login(cluster.hub(1), &stolen), "eve");

        let mut eve = login(cluster.hub(1), &derived);
        eve.ask("name backup").ok();
        eve.ask("schedule ops 1h late").ok();
        // The schedule's principal must come from the database.
        cluster.kill(1);
        cluster.restart(1);
        cluster.wait_joined();
        assert_eq!(schedules(&mut operator), 1);

        let mut eve = login(cluster.hub(1), &derived);
        let connect = Connect {
            id: "app",
            expiry_s: 255,
            token: &derived,
            will: Some(("ops", 0)),
            ..Connect::default()
        };
        let mut device = connect.to(cluster.hub(1));
        device.subscribe("news", 1);

        operator.ask(&revocation.replace("TOKEN", &stolen)).ok();
        eve.closed_with("not-allowed");
        device.socket.rest();
        assert!(try_login(cluster.hub(1), &derived).is_none(), "{revocation}");
        assert_eq!(schedules(&mut operator), 0, "{revocation}");
        wait::until("the session to end", || {
            (operator.ask("publish news x").json()["subscribers"] == 0).then_some(())
        });
        operator.ask("publish ops marker").ok();
        assert_eq!(history(&mut operator, "ops"), ["marker"], "{revocation}");
    }
}

#[test]
fn a_schedule_is_authorized_again_when_it_is_due() {
    let hub = Hub::start();
    let mut operator = with_admin(&hub);
    operator.ask("subscribe ops").ok();
    operator.ask("account add eve role=admin").ok();
    let mut eve = login(&hub, &token(&mut operator, "eve"));
    eve.ask("name backup").ok();

    // Pipelined, so that the demotion does not wait for the schedule's commit.
    eve.say("schedule ops 2s denied");
    eve.say("account change eve role=user");
    hub.logged("cannot publish what was scheduled");
    operator.nothing_more();
}

#[test]
fn a_schedule_outlives_a_login_session_but_no_other_token() {
    let hub = Hub::start();
    let mut ann = login(&hub, &token(&mut with_admin(&hub), "ann expires=1h"));
    assert!(ann.ask("schedule ops 2h x").refusal().1.contains("your token expires"));
    ann.ask("schedule ops 30m x").ok();

    hub.operator().ask(&format!("account change ann {PASSWORD}")).ok();
    let session = token(&mut login(&hub, &format!("ann {PASSWORD}")), "ann expires=1h");
    login(&hub, &session).ask("schedule ops 2h x").ok();
}

#[test]
fn logging_out_and_changing_ones_password_spare_the_tokens_of_other_accounts() {
    let hub = Hub::start();
    let mut operator = with_admin(&hub);
    operator.ask(&format!("account change ann {PASSWORD}")).ok();
    operator.ask("account add ci can=write=builds").ok();
    let laptop = session(&hub, "ann");
    let mut ann = login(&hub, &laptop);
    let (own, ci) = (token(&mut ann, "ann"), token(&mut ann, "ci"));
    ann.ask("schedule ops 1h reminder").ok();

    ann.say(&format!("token delete {laptop}"));
    ann.closed_with("not-allowed");
    assert_eq!([&laptop, &own, &ci].map(|token| try_login(&hub, token).is_some()), [false, false, true]);
    assert_eq!(schedules(&mut operator), 1);

    let [mut ann, mut thief] = [(); 2].map(|()| login(&hub, &format!("ann {PASSWORD}")));
    ann.ask("password another-horse").ok();
    thief.closed_with("not-allowed");
    ann.ask("publish ops x").ok();
    assert!(try_login(&hub, &ci).is_some());

    operator.ask("account change ann reset-by-operator").ok();
    assert!(try_login(&hub, &ci).is_none());
    assert_eq!(operator.ask("access").json()["tokens"], json!([]));
}

#[test]
fn a_recreated_account_inherits_nothing() {
    let hub = Hub::start();
    let mut operator = with_admin(&hub);
    let old_token = account(&mut operator, "bob", "read=ops");
    let connect = Connect { id: "app", expiry_s: 255, token: &old_token, ..Connect::default() };
    connect.to(&hub).leave();
    let mut old = login(&hub, &format!("bob {PASSWORD}"));

    let commands = [
        json!({"op": "account", "action": "delete", "name": "bob"}),
        json!({"op": "account", "action": "add", "name": "bob", "role": "admin"}),
    ];
    operator.socket().send(commands.map(|command| format!("{command}\n")).concat());
    assert!(old.closed_with("not-allowed").contains("deleted"));
    assert!(try_login(&hub, &old_token).is_none());
    assert!(!Connect { token: &token(&mut operator, "bob"), ..connect }.to(&hub).was_there);
}

#[test]
fn a_second_login_drops_the_state_of_the_first() {
    let hub = Hub::start();
    let mut operator = with_admin(&hub);
    let mut client = login(&hub, &account(&mut operator, "bob", "read-write=>"));
    for line in ["subscribe secret", "serve vault", "create notes", "subscribe jobs group=g ack=on"] {
        client.ask(line).ok();
    }
    operator.ask("publish jobs pay").ok();
    let job = client.event();

    client.ask(&format!("login {}", account(&mut operator, "eve", "read=jobs,read-write=notes"))).ok();
    let me = client.ask("whoami");
    assert_eq!((&me.json()["name"], &me.json()["channels"]), (&json!("eve"), &json!([])));
    assert_eq!(operator.ask("request vault x").code(), "no-responders");
    assert_eq!(client.ask("delete notes").code(), "not-allowed");
    assert_eq!(client.ask(&format!("ack {}", job.get("delivery").as_str().unwrap())).code(), "bad-argument");
}

#[test]
fn a_new_account_takes_its_name_from_connected_clients() {
    let hub = Hub::start();
    let mut operator = hub.operator();
    operator.ask("allow everyone ops write").ok();
    operator.ask("subscribe ops").ok();
    let mut native = hub.named(Encoding::Json, "ann");
    let mut device = Connect { id: "ann", ..Connect::default() }.to(&hub);

    with_admin(&hub);
    wait::until("the rename", || (operator.ask("clients ann").json()["clients"] == json!([])).then_some(()));
    native.ask("publish ops x").ok();
    device.publish("ops", "x", false);
    for _ in 0..2 {
        assert_ne!(operator.event().get("from"), "ann");
    }
}

#[test]
fn an_account_cannot_pose_as_another() {
    let hub = Hub::start();
    let mut operator = with_admin(&hub);
    let mut eve = login(&hub, &account(&mut operator, "eve", "read-write=>"));
    operator.ask("account add bob").ok();
    operator.ask("account delete bob").ok();

    for name in ["ann", "ann.", "Ann_", "_ann", "ann[admin]", "bob", "b0b"] {
        assert_eq!(eve.ask(&format!("name {name}")).code(), "name-taken", "{name}");
    }
    assert_eq!(operator.ask("account add ann.").code(), "name-taken");

    eve.ask("name eve-phone").ok();
    operator.ask("kick eve").ok();
    eve.closed_with("not-allowed");
}

#[test]
fn a_ban_or_demotion_ends_the_tokens_that_an_admin_issued() {
    for revocation in ["ban eve", "account change eve role=user"] {
        let hub = Hub::start();
        let mut operator = with_admin(&hub);
        operator.ask("account add eve role=admin").ok();
        let backdoor = token(&mut login(&hub, &token(&mut operator, "eve")), "ann");
        let mut eve = login(&hub, &backdoor);

        operator.ask(revocation).ok();
        eve.closed_with("not-allowed");
        assert!(try_login(&hub, &backdoor).is_none(), "{revocation}");
    }
}

#[test]
fn a_revocation_is_enforced_before_the_next_pipelined_command() {
    let hub = Hub::start();
    let mut operator = with_admin(&hub);
    let mut eve = login(&hub, &account(&mut operator, "eve", "read=ops"));
    eve.ask("subscribe ops").ok();

    let commands = [
        json!({"op": "account", "action": "delete", "name": "eve"}),
        json!({"op": "publish", "channel": "ops", "data": "secret"}),
    ];
    operator.socket().send(commands.map(|command| format!("{command}\n")).concat());
    let received = eve.socket().rest_lines().concat();
    assert!(received.contains("deleted") && !received.contains("secret"), "{received}");
}

#[test]
fn the_ban_of_an_address_cancels_its_anonymous_schedules() {
    let hub = Hub::start();
    let mut operator = with_admin(&hub);
    operator.ask("allow everyone ops write").ok();
    for addr in ["192.0.2.1", "192.0.2.2"] {
        visit(&hub, addr, "POST /ops?in=1h", "x").ok();
    }
    let authorization = format!("Authorization: Bearer {}", token(&mut operator, "ann"));
    hub.http("POST /ops?in=1h", &[&authorization, "X-Forwarded-For: 192.0.2.1"], "x").ok();

    operator.ask("ban 192.0.2.1").ok();
    assert_eq!(schedules(&mut operator), 2);
}

#[test]
fn a_start_finishes_the_cleanup_of_a_ban() {
    let disk = Store::Sqlite.disk().unwrap();
    let mut hub = disk.hub().start();
    let token = account(&mut with_admin(&hub), "eve", "read-write=>");
    login(&hub, &token).ask("schedule ops 1h late").ok();
    let mut device = Connect { id: "app", expiry_s: 255, token: &token, ..Connect::default() }.to(&hub);
    device.subscribe("news", 1);
    device.leave();
    hub.terminate();
    hub.wait_end();
    // This is the state after a crash that follows the commit of the ban.
    disk.sql("INSERT INTO ban VALUES ('eve', NULL, '', 'eve')");

    let hub = disk.hub().start();
    let mut operator = hub.operator();
    wait::until("the schedule and the session to end", || {
        let subscribers = operator.ask("publish news x").json()["subscribers"].clone();
        (schedules(&mut operator) == 0 && subscribers == 0).then_some(())
    });
}

#[test]
fn queued_mqtt_messages_are_authorized_when_they_are_sent() {
    let hub = Hub::start();
    let mut operator = with_admin(&hub);
    let token = account(&mut operator, "eve", "read=>");
    // A Receive Maximum of 1 leaves all but the first message in the queue.
    let mut device = Connect { token: &token, properties: &[0x21, 0, 1], ..Connect::default() }.to(&hub);
    device.subscribe("secret", 1);
    device.subscribe("news", 1);
    for command in ["publish news 1", "publish secret 2", "publish news 3", "deny eve secret"] {
        operator.ask(command).ok();
    }

    assert_eq!([device.take(), device.take()], ["news 1", "news 3"]);
}

/// Returns a hub, its operator, two providers of `deploy`, and a caller whose request the first provider has, with its id.
fn pending_request() -> (Hub, Client, [Client; 2], Client, String) {
    let hub = Hub::start();
    let mut operator = with_admin(&hub);
    let [mut first, mut second, mut caller] =
        ["first", "second", "caller"].map(|name| login(&hub, &account(&mut operator, name, "read-write=>")));
    first.ask("serve deploy").ok();
    caller
        .say_object(json!({"op": "request", "id": 1, "service": "deploy", "data": 1, "timeout_ms": 600_000}));
    let id = first.event().get("request_id").as_str().unwrap().to_owned();
    second.ask("serve deploy").ok();
    (hub, operator, [first, second], caller, id)
}

#[test]
fn a_request_is_authorized_again_before_it_is_redelivered() {
    let (_hub, mut operator, [first, mut second], mut caller, _) = pending_request();
    operator.ask("deny caller service:deploy").ok();
    drop(first);

    assert_eq!(caller.reply("request").code(), "not-allowed");
    second.nothing_more();
}

#[test]
fn the_reply_of_a_denied_provider_is_refused() {
    let (_hub, mut operator, [mut first, mut second], mut caller, id) = pending_request();
    operator.ask("deny first service:deploy").ok();
    assert_eq!(first.ask(&format!("respond {id} forged")).code(), "not-allowed");

    let id = second.event().get("request_id").as_str().unwrap().to_owned();
    second.ask(&format!("respond {id} genuine")).ok();
    assert!(caller.reply("request").whole().to_string().contains("genuine"));
}
