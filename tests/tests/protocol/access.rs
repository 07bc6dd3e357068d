//! Accounts, tokens and rules: who may use each command, and what becomes of it when rights change.

mod brokers;

use hubbub_shared::command::{Spoken, VERBS};
use hubbub_tests::wire::to_object;
use hubbub_tests::{hub, in_every_encoding, Client, Encoding, Hub};
use serde_json::json;

in_every_encoding!(
    every_command_is_refused_to_those_who_may_not,
    people_log_in_with_a_password_or_a_token,
    a_token_may_do_less_than_its_account,
    what_is_closed_ends_at_once,
);

/// For each command: an example, and who may use it of a stranger, a reader, a writer and an admin. The reader and the
/// writer have rights on everything under `team`, on services and on people.
fn may(verb: &str) -> (&'static str, &'static str) {
    match verb {
        "publish" => ("team.x hi", "writer admin"),
        "help" | "name" | "whoami" | "ip" | "connected" | "ping" | "quiet" | "close" | "hello"
        | "password" => own_things(verb),
        "login" => ("of-a-guess", "nobody"),
        "whois" => ("target", "reader admin"),
        "clients" | "servers" | "channels" | "groups" | "schedules" | "services" | "stats" | "welcome" => {
            ("", "reader writer admin")
        }
        "create" => ("team.made a topic", "writer admin"),
        "delete" => ("team.absent", "writer admin"),
        "topic" | "who" | "history" => ("team.x", "reader admin"),
        "subscribe" => ("team.x", "reader admin"),
        "group" => ("delete absent team.x", "reader admin"),
        "unsubscribe" | "ack" | "nack" | "working" | "unserve" | "respond" => {
            ("1", "stranger reader writer admin")
        }
        "msg" => ("target hi", "writer admin"),
        "schedule" => ("team.x 1h later", "writer admin"),
        "cancel" => ("00000000000g", "reader writer admin"),
        "request" => ("echo hi", "writer admin"),
        "reverse" => ("abc", "reader writer admin"),
        "serve" => ("mine", "reader admin"),
        "access" => ("everyone", "admin"),
        "account" => ("add eve role=admin", "admin"),
        "token" => ("create target", "admin"),
        "allow" => ("target ops read", "admin"),
        "deny" => ("target ops", "admin"),
        "kick" => ("absent", "admin"),
        "ban" => ("10.1.2.3", "admin"),
        "unban" => ("10.1.2.4", "admin"),
        "retained" | "sessions" => ("", "admin"),
        "discard" => ("1", "admin"),
        "unretain" => ("team.x", "admin"),
        "import" => ("[]", "admin"),
        "drain" | "shutdown" => ("wrong", "admin"),
        _ => panic!("say here who may use {verb}"),
    }
}

fn own_things(verb: &str) -> (&'static str, &'static str) {
    match verb {
        "quiet" => ("off", "stranger reader writer admin"),
        "password" => ("too-short", "none"),
        _ => ("", "stranger reader writer admin"),
    }
}

/// A hub that is closed to strangers, with a reader, a writer, and somebody whom they know.
fn closed_hub() -> Hub {
    closed(Hub::start())
}

fn closed(hub: Hub) -> Hub {
    let mut admin = hub.operator();
    for line in [
        "account add root role=admin",
        "account add target",
        "account add reader can=read=team.>,read=service:>,read=person:>",
        "account add writer can=write=team.>,write=service:>,write=person:>",
        "deny everyone >",
    ] {
        admin.ask(line).ok();
    }
    hub
}

/// A client that has logged in with a new token.
fn logged_in(hub: &Hub, encoding: Encoding, name: &str) -> Client {
    let token =
        hub.operator().ask(&format!("token create {name}")).json()["token"].as_str().unwrap().to_owned();
    let mut client = hub.client(encoding);
    client.ask(&format!("login {token}")).ok();
    client
}

fn every_command_is_refused_to_those_who_may_not(encoding: Encoding) {
    let hub = closed_hub();
    let mut target = logged_in(&hub, encoding, "target");
    hub.operator().ask("create team.x").ok();
    let people = ["stranger", "reader", "writer", "admin"];
    for verb in VERBS {
        let spoken = match verb.spoken {
            Spoken::Everywhere => true,
            Spoken::TextOnly => encoding == Encoding::Text,
            Spoken::JsonOnly => encoding != Encoding::Text,
        };
        let (example, allowed) = may(verb.name);
        if !spoken || ["close", "password", "hello"].contains(&verb.name) {
            continue;
        }
        for who in people {
            let mut client = match who {
                "stranger" => hub.client(encoding),
                "admin" => logged_in(&hub, encoding, "root"),
                _ => logged_in(&hub, encoding, who),
            };
            let reply = match verb.name {
                "import" => client.ask_object(json!({"op": "import", "messages": []})),
                _ => client.ask(format!("{} {example}", verb.name).trim()),
            };
            let is_refused = reply.lines().last().is_some_and(|line| line.contains("not-allowed"));
            assert_eq!(!is_refused, allowed.contains(who), "{who}: {} {example}: {reply:?}", verb.name);
        }
    }
    target.ask("ping").ok();
}

#[test]
fn every_command_is_refused_as_a_request_too() {
    let hub = closed_hub();
    let mut target = logged_in(&hub, Encoding::Json, "target");
    hub.operator().ask("create team.x").ok();
    let header = |account: &str| {
        let token = hub.operator().ask(&format!("token create {account}"));
        format!("Authorization: Bearer {}", token.json()["token"].as_str().unwrap())
    };
    let people = [("reader", header("reader")), ("writer", header("writer")), ("admin", header("root"))];
    let mut walked = 0;
    for verb in VERBS.iter().filter(|verb| verb.spoken != Spoken::TextOnly && verb.name != "password") {
        let (example, allowed) = may(verb.name);
        let mut command = match verb.name {
            "import" => json!({"messages": []}),
            "hello" => json!({}),
            name => to_object(format!("{name} {example}").trim()),
        };
        command.as_object_mut().unwrap().remove("op");
        let nobody = ("stranger", "X-Nobody: 1".to_owned());
        for (who, header) in people.iter().chain([&nobody]) {
            let start = format!("POST /v1/{}", verb.name);
            let response = hub.http(&start, &[header], command.to_string());
            // What ends with the connection is no request.
            if response.body.contains("/v1/connect") {
                continue;
            }
            assert_eq!(
                response.status != 403,
                allowed.contains(who),
                "{who}: {start} {command}: {response:?}"
            );
            walked += 1;
        }
    }
    assert!(walked > 100, "{walked}");
    target.ask("ping").ok();
}

fn people_log_in_with_a_password_or_a_token(encoding: Encoding) {
    let hub = Hub::start();
    let mut admin = hub.operator();
    let first = admin.ask("account add ann horse battery staple").refusal();
    assert!(first.1.contains("role=admin"), "{first:?}");
    admin.ask("account add Ann role=admin horse battery staple").ok();
    assert_eq!(admin.ask("account add ann role=admin other password").code(), "name-taken");
    let mut ann = hub.client(encoding);
    for wrong in ["login ann horse", "login nobody horse battery staple", "login tk_guess"] {
        assert_eq!(ann.ask(wrong).code(), "not-allowed", "{wrong}");
    }
    ann.ask("login ann horse battery staple").ok();
    assert_eq!(ann.whoami("name"), "Ann");
    ann.ask("password correct horse battery").ok();
    let mut again = hub.client(encoding);
    assert_eq!(again.ask("login ann horse battery staple").code(), "not-allowed");
    again.ask("login ann correct horse battery").ok();
    admin.ask("allow everyone status read").ok();
    let mut other = hub.client(encoding);
    assert_eq!(other.ask("name ann").code(), "name-taken");
    if encoding != Encoding::Text {
        let hello = json!({"op": "hello", "name": "ann", "password": "correct horse battery"});
        assert_eq!(hub.client(encoding).ask_object(hello).json()["account"], "Ann");
        let hello = json!({"op": "hello", "name": "ann", "password": "wrong"});
        assert_eq!(hub.client(encoding).ask_object(hello).code(), "not-allowed");
    }
    let log = hub.log();
    assert!(!log.contains("horse"), "{log}");
}

fn a_token_may_do_less_than_its_account(encoding: Encoding) {
    let hub = closed_hub();
    let mut admin = hub.operator();
    let token = admin.ask("token create root can=publish=builds.> expires=90d of the build server");
    let token = token.json()["token"].as_str().unwrap().to_owned();
    let mut build = hub.client(encoding);
    build.ask(&format!("login {token}")).ok();
    build.ask("publish builds.shop ok").ok();
    for line in
        ["publish ops hi", "subscribe builds.shop", "history builds.shop", "drain", "token create root"]
    {
        assert_eq!(build.ask(line).code(), "not-allowed", "{line}");
    }
    let listed = admin.ask("access root");
    let row = &listed.json()["tokens"][0];
    assert_eq!((&row["can"], &row["label"]), (&json!(["write=builds.>"]), &json!("of the build server")));
    assert!(!listed.lines().join("").contains(&token[3..]), "it is shown once");
    admin.ask(&format!("token delete {}", row["id"].as_str().unwrap())).ok();
    assert!(build.closed_with("not-allowed").contains("revoked"));
    assert_eq!(hub.client(encoding).ask(&format!("login {token}")).code(), "not-allowed");
}

#[test]
fn a_token_ends_what_was_made_with_it_and_can_end_itself() {
    let hub = closed_hub();
    let mut admin = hub.operator();
    let token =
        |client: &mut Client, line: &str| client.ask(line).json()["token"].as_str().unwrap().to_owned();
    let narrow = token(&mut admin, "token create writer can=publish=team.x expires=30m");
    let wide = token(&mut admin, "token create writer expires=1h");
    let mut writer = hub.client(Encoding::Json);
    writer.ask(&format!("login {wide}")).ok();
    let refused = writer.ask("token create writer").refusal();
    assert!(refused.1.contains("admins"), "an account without a password is a script's: {refused:?}");
    admin.ask("account change writer battery-staple").ok();
    token(&mut writer, "token create writer expires=9d");
    let tokens = admin.ask("access writer").json()["tokens"].as_array().unwrap().clone();
    let ends: std::collections::BTreeSet<_> =
        tokens.iter().map(|token| token["expires_at"].as_str()).collect();
    assert_eq!((tokens.len(), ends.len()), (3, 2), "{ends:?}");
    writer.ask(&format!("login {narrow}")).ok();
    assert_eq!(writer.ask(&format!("token delete {wide}")).code(), "not-allowed");
    writer.say(&format!("token delete {narrow}"));
    assert!(writer.closed_with("not-allowed").contains("revoked"));
}

fn what_is_closed_ends_at_once(encoding: Encoding) {
    let hub = closed_hub();
    let mut admin = hub.operator();
    let mut reader = logged_in(&hub, encoding, "reader");
    reader.ask("subscribe team.a team.b").ok();
    let refused = reader.ask("subscribe >").refusal();
    assert!(refused.1.contains("\"team.>\" is allowed"), "{refused:?}");
    admin.ask("deny reader team.b").ok();
    let notice = reader.line();
    assert!(notice.contains("team.b is closed to you"), "{notice}");
    assert_eq!(reader.ask("subscribe team.>").code(), "not-allowed");
    admin.ask("publish team.b secret").ok();
    admin.ask("publish team.a open").ok();
    assert!(reader.line().contains("open"));
    let mut writer = logged_in(&hub, encoding, "writer");
    writer.ask("publish team.a 1").ok();
    admin.ask("allow writer team.> none").ok();
    assert_eq!(writer.ask("publish team.a 2").code(), "not-allowed");
    admin.ask("account delete reader").ok();
    reader.closed_with("not-allowed");
}

#[test]
fn accounts_and_rules_survive_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let hub = closed(hub::builder().data_dir(data.path()).start());
    let token = hub.operator().ask("token create writer").json()["token"].as_str().unwrap().to_owned();
    let (addr, data_dir) = hub.kill();
    let again = hub::builder().data_dir(&data_dir).listen(addr).start();
    let mut writer = again.client(Encoding::Json);
    assert_eq!(writer.ask("publish team.x hi").code(), "not-allowed");
    writer.ask(&format!("login {token}")).ok();
    writer.ask("publish team.x hi").ok();
}

#[test]
fn lists_show_only_what_one_may_read() {
    let hub = closed_hub();
    let mut admin = hub.operator();
    admin.ask("create ops.secret").ok();
    admin.ask("create team.open").ok();
    let mut reader = logged_in(&hub, Encoding::Json, "reader");
    assert_eq!(reader.ask("channels").json()["channels"].as_array().unwrap().len(), 1);
    let mut writer = logged_in(&hub, Encoding::Json, "writer");
    assert_eq!(writer.ask("channels").json()["channels"], json!([]));
    assert_eq!(writer.ask("services").json()["services"], json!([]));
    admin.ask("subscribe ops.secret").ok();
    let clients = reader.ask("clients");
    assert!(!clients.lines().join("").contains("ops.secret"), "{clients:?}");
}

#[test]
fn admins_can_kick_and_ban() {
    let hub = closed_hub();
    let mut admin = hub.operator();
    let mut reader = logged_in(&hub, Encoding::Json, "reader");
    admin.ask("kick reader take a walk").ok();
    assert!(reader.closed_with("not-allowed").contains("take a walk"));
    let mut reader = logged_in(&hub, Encoding::Json, "reader");
    admin.ask("ban reader for=1h too loud").ok();
    assert!(reader.closed_with("not-allowed").contains("too loud"));
    let token = admin.ask("token create reader").json()["token"].as_str().unwrap().to_owned();
    let login = format!("login {token}");
    assert_eq!(hub.client(Encoding::Text).ask(&login).code(), "not-allowed");
    admin.ask("unban reader").ok();
    hub.client(Encoding::Text).ask(&login).ok();
}

#[test]
fn strangers_cannot_make_the_hub_hold_much() {
    let hub = closed_hub();
    for encoding in Encoding::ALL {
        let mut stranger = hub.client(encoding);
        stranger.say(&format!("publish ops {}", "x".repeat(8_000)));
        stranger.closed_with("too-large");
        let mut writer = logged_in(&hub, encoding, "writer");
        writer.ask(&format!("publish team.x {}", "x".repeat(8_000))).ok();
    }
}

#[test]
fn a_user_may_send_so_much_a_second() {
    let hub = Hub::with(["--user-messages", "20"]);
    let mut client = hub.client(Encoding::Json);
    let refused = (0..200).find_map(|_| {
        let reply = client.ask("publish ops hi");
        reply.lines()[0].starts_with("error").then(|| reply.whole()["error"].clone())
    });
    let refused = refused.expect("a hundred messages at once, and no more");
    assert_eq!(refused["code"], "rate-limited");
    assert!((1..=1_000).contains(&refused["retry_ms"].as_u64().unwrap()), "{refused}");

    // The bucket refills meanwhile, but one of its own would allow a hundred.
    let mut other = hub.client(Encoding::Text);
    let is_limited =
        (0..99).any(|_| other.ask("request echo hi").lines()[0].starts_with("error rate-limited"));
    assert!(is_limited, "clients of one address share the limit");
}

#[test]
fn a_user_may_have_so_many_connections() {
    let hub = Hub::with(["--user-connections", "3"]);
    let mut clients: Vec<Client> = (0..3).map(|_| hub.client(Encoding::Text)).collect();
    clients.iter_mut().for_each(|client| assert_eq!(client.ask("ping").ok(), "pong"));
    hub.client(Encoding::Text).closed_with("too-many");
    clients.pop();
    let again = || {
        let mut client = hub.client(Encoding::Text);
        client.say("ping");
        client.socket().line().filter(|line| line.starts_with("ok")).map(|_| client)
    };
    hubbub_tests::wait::until("a place to be free", again);
}

#[test]
fn ten_thousand_wrong_passwords_disturb_nobody() {
    let hub = closed_hub();
    hub.operator().ask("account add ann horse battery staple").ok();
    let mut guesser = hub.client(Encoding::Json);
    let guess = json!({"op": "login", "name": "ann", "password": "wrong password"});
    // The first backoff lasts one second, so a later guess may be verified again.
    let is_throttled = (0..11).any(|_| {
        let code = guesser.ask_object(guess.clone()).code();
        assert!(["not-allowed", "rate-limited"].contains(&code), "{code}");
        code == "rate-limited"
    });
    assert!(is_throttled, "eleven wrong passwords were verified");
    // Tokens are not guessed, so they always count.
    logged_in(&hub, Encoding::Json, "ann").ask("ping").ok();
}

#[test]
fn messages_wait_for_people_who_are_away() {
    let hub = closed_hub();
    let mut admin = hub.operator();
    let sent = admin.ask("msg reader call me");
    assert_eq!(sent.json()["delivered_to"], json!([]));
    // Where somebody was last does not matter.
    let server = hub.ready()["name"].as_str().expect("a name");
    admin.ask(&format!("msg reader@{server} it is urgent")).ok();
    for _ in 0..2 {
        admin.ask_object(json!({"op": "msg", "to": "reader", "data": "once", "once": "k1"})).ok();
    }
    let mut reader = logged_in(&hub, Encoding::Text, "reader");
    assert!(reader.line().ends_with("> call me"));
    assert!(reader.line().ends_with("> it is urgent"));
    assert!(reader.line().ends_with("> once"));
    assert_eq!(admin.ask("msg reader@nowhere hi").code(), "no-such-client", "the reader is here");
    logged_in(&hub, Encoding::Text, "reader").nothing_more();
    assert_eq!(admin.ask("msg nobody hi").code(), "no-such-client");
}

#[test]
fn neither_wildcards_nor_replay_show_more() {
    let hub = closed_hub();
    hub.operator().ask("publish ops secret").ok();
    let mut reader = logged_in(&hub, Encoding::Json, "reader");
    for line in [
        "subscribe * since=1h",
        "subscribe ops since=1h",
        "subscribe team.x ops since=1h",
        "subscribe > group=g ack=on",
        "subscribe *.x",
        "history ops after=1h",
        "schedules ops",
    ] {
        let reply = reader.ask(line);
        assert!(!reply.lines().join("").contains("secret"), "{reply:?}");
        assert!(line.starts_with("schedules") || reply.code() == "not-allowed", "{reply:?}");
    }
    reader.ask("subscribe team.> since=1h").ok();
}

#[test]
fn what_a_token_can_is_read_like_other_rules() {
    let hub = closed_hub();
    let mut admin = hub.operator();
    assert_eq!(
        admin.ask("token create root can= label").code(),
        "bad-argument",
        "an unset variable gives no rights"
    );
    let token = admin.ask("token create root can=read-write=>,none=private.>").json()["token"].clone();
    let mut script = hub.client(Encoding::Text);
    admin.ask("msg root for a person").ok();
    script.ask(&format!("login {}", token.as_str().unwrap())).ok();
    script.ask("publish open hi").ok();
    assert_eq!(script.ask("publish private.x hi").code(), "not-allowed");
    script.nothing_more();
    assert!(logged_in(&hub, Encoding::Text, "root").line().ends_with("> for a person"));
}
