//! Random commands from a member, a reader and an anonymous client cannot harm the hub.
//!
//! Set `HUBBUB_SEED` to generate other commands.

mod generator;

use crate::safety::fixture::{PASSWORD, add_admin, create_token, login, try_login};
use generator::Generator;
use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::{Client, Hub, Socket, Storage, cluster, on_every_store, wait};
use serde_json::{Value, json};

const COMMAND_COUNT: usize = 3_000;

on_every_store!(
    #[ignore = "slow system test"]
    ordinary_clients_cannot_harm_the_hub
);

fn ordinary_clients_cannot_harm_the_hub(storage: &Storage) {
    let seed = std::env::var("HUBBUB_SEED").map_or(1, |seed| seed.parse().unwrap());
    let server = |name| storage.hub_named(name).run_dir(&storage.path().join("run"));
    let alpha = server("alpha").start();
    let beta = server("beta")
        .data_dir(&storage.path().join("beta"))
        .start();
    cluster::wait_converged(&[&alpha, &beta], wait::current_timeout());

    let pager = Receiver::start();
    let token = set_up(&alpha, &pager);
    let expected = admin_data(&mut login(&alpha, &token));
    let mut generator = Generator::new(seed);
    generator.learn(&json!(expected));
    attack(&alpha, &mut generator);

    // The server that made the changes has cached them, and the others load them from the rows.
    let cached = cached_state(&alpha);
    assert_eq!(cached_state(&beta), cached, "the peer");
    assert_no_failure_logged(&alpha);
    alpha.kill();
    let alpha = server("alpha").start();
    cluster::wait_converged(&[&alpha, &beta], wait::current_timeout());
    assert_eq!(cached_state(&alpha), cached, "after a restart");

    for hub in [&alpha, &beta] {
        for (actual, expected) in admin_data(&mut login(hub, &token)).iter().zip(&expected) {
            assert_eq!(actual, expected);
        }
        assert_no_failure_logged(hub);
    }

    let mut ann = login(&alpha, &token);
    ann.call("alert open ops.db key=fire on fire").ok();
    while pager.next("pager").json()["data"] != "on fire" {}

    let revoked = create_token(&mut ann, "bob");
    login(&beta, &revoked);
    ann.call("account delete bob").ok();
    wait::until("the revocation", || {
        try_login(&beta, &revoked).is_none().then_some(())
    });
    ann.call("account delete eve").ok();
}

/// Creates the accounts and the admin's data, and returns the admin's token.
///
/// The member `eve` may write everywhere but below `ops`, and `rita` may only read.
fn set_up(hub: &Hub, pager: &Receiver) -> String {
    let token = create_token(&mut add_admin(hub), "ann");
    let mut ann = login(hub, &token);
    for command in [
        &format!("account add eve role=member can=read=ops.> {PASSWORD}"),
        &format!("account add rita can=read=> {PASSWORD}"),
        "account add bob role=member",
        "allow everyone lobby.> read-write",
        "profile Ann Smith",
        "create general keep=forever",
        "publish general welcome",
        "create ops.db keep=30d the database",
        "private create board bob",
        "publish board the budget",
        "msg bob between us",
        "schedule general key=disk 30d a reminder",
        "monitor add ops.job every=1d",
        "monitor add general every=7d",
        &format!("route add ops.> {}", pager.url("chat")),
        &format!("contact add person=bob {}", pager.url("bob")),
        &format!(
            "policy set ops channels=ops.> {} 1h=person:bob",
            pager.url("pager")
        ),
        "rotation set day eve bob",
        "policy set lobby channels=lobby.a,lobby.b rotation:day",
        "alert open ops.db key=disk disk full",
    ] {
        ann.call(command).ok();
    }
    pager.next("pager");
    token
}

fn attack(hub: &Hub, generator: &mut Generator) {
    let connect = |account: Option<&str>| {
        let mut socket = hub.socket();
        // These are sessions, which may do more than personal tokens.
        let token =
            account.map(|name| create_token(&mut login(hub, &format!("{name} {PASSWORD}")), name));
        let reply = call(&mut socket, json!({"op": "hello", "token": token})).unwrap();
        assert!(reply.get("ok").is_some(), "{reply}");
        socket
    };
    let mut clients =
        [Some("eve"), Some("eve"), Some("rita"), None].map(|account| (account, connect(account)));

    for command in generator::valid_commands() {
        let reply = call(&mut clients[0].1, command).unwrap();
        assert!(reply.get("ok").is_some(), "{reply}");
    }
    for count in 0..COMMAND_COUNT {
        let (account, socket) = &mut clients[count % clients.len()];
        let command = generator.command();
        let Some(reply) = call(socket, command.clone()) else {
            // The client has sent `close`, or deleted its own token.
            *socket = connect(*account);
            continue;
        };

        let code = reply["error"]["code"].as_str();
        assert!(
            !matches!(code, Some("storage" | "internal")),
            "{account:?} sent {command}: {reply}"
        );
        generator.learn(&reply["ok"]);
    }
}

/// Sends a command, and returns its reply, or `None` if the connection has closed.
fn call(socket: &mut Socket, mut command: Value) -> Option<Value> {
    command["id"] = 1.into();
    socket.try_send(format!("{command}\n")).ok()?;
    loop {
        let line = String::from_utf8(socket.line_or_eof()?).unwrap();
        let value: Value = serde_json::from_str(&line).expect(&line);
        if value["re"] == 1 {
            return Some(value);
        }
    }
}

/// Returns everything that [`set_up`] has created and that no attacker is permitted to change.
fn admin_data(ann: &mut Client) -> Vec<Value> {
    let mut schedules = rows(ann, "schedules", "schedules", "id from at data");
    schedules.retain(|schedule| schedule["from"] == "ann");
    let monitor = "owner every_s grace_s";
    let message = "id from data";
    [
        rows(ann, "routes", "routes", "id source target added_by"),
        rows(
            ann,
            "contacts bob",
            "contacts",
            "id target added_by after_s",
        ),
        rows(ann, "policies", "policies", "name channels"),
        rows(ann, "oncall ops.db", "policies", "name steps"),
        rows(ann, "rotations", "rotations", "name people every_s from tz"),
        schedules,
        rows(ann, "history general 1 after=1d", "messages", message),
        rows(ann, "history ops.db", "messages", message),
        rows(ann, "history board", "messages", message),
        rows(ann, "search between us", "messages", message),
        rows(ann, "alerts ops.>", "alerts", "id key state"),
        rows(ann, "access ann", "tokens", "id"),
        rows(ann, "monitors ops.>", "monitors", monitor),
        rows(ann, "monitors general", "monitors", monitor),
        rows(ann, "channels ops.db", "channels", "topic retention"),
        rows(ann, "channels general", "channels", "retention"),
        vec![ann.call("members board").json().clone()],
        rows(ann, "people ann", "people", "display_name"),
        rows(ann, "access", "accounts", "name role"),
        rows(ann, "access", "rules", "who subject access"),
    ]
    .into_iter()
    .inspect(|rows| assert!(!rows.is_empty()))
    .map(Value::from)
    .collect()
}

/// Returns the lists that a server answers from its caches.
fn cached_state(hub: &Hub) -> Vec<Value> {
    let operator = &mut hub.operator();
    let mut state = rows(
        operator,
        "access",
        "tokens",
        "id account restrictions expires_at",
    );
    state.extend(rows(operator, "routes", "routes", "id source target"));
    state.extend(rows(operator, "contacts", "contacts", "id person target"));
    state.extend(rows(operator, "rotations", "rotations", "name overrides"));
    state.extend(rows(operator, "silences", "silences", "channel until"));
    state
}

/// Runs a command, and returns the space-separated `fields` of each row of a list in its reply.
#[track_caller]
fn rows(client: &mut Client, command: &str, list: &str, fields: &str) -> Vec<Value> {
    let reply = client.call(command);
    let select = |row: &Value| {
        let get = |field| row.get(field).cloned().unwrap_or_default();
        Value::from_iter(fields.split(' ').map(|field| (field, get(field))))
    };
    let rows = reply.json()[list].as_array().expect(command);
    for field in fields.split(' ') {
        let is_known = rows.is_empty() || rows.iter().any(|row| row.get(field).is_some());
        assert!(is_known, "{command} has no {field}: {rows:?}");
    }
    rows.iter().map(select).collect()
}

fn assert_no_failure_logged(hub: &Hub) {
    for line in hub.log().lines() {
        let is_failure = [
            "panic",
            "corrupt",
            "unreadable",
            "cannot load",
            "database error",
        ]
        .iter()
        .any(|word| line.contains(word));
        assert!(!is_failure, "{line}");
    }
}
