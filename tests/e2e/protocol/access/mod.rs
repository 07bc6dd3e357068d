//! Accounts, tokens and ACLs: the permission that each command requires, and the effect of
//! permission changes.

mod brokers;

use hubbub_shared::protocol::command::{COMMANDS, Encodings};
use hubbub_tests::client::codec::to_object;
use hubbub_tests::{Client, Encoding, Hub, hub, in_every_encoding};
use serde_json::json;

in_every_encoding!(
    every_command_enforces_permissions,
    password_login_validates_credentials,
    scoped_token_restricts_account_permissions,
    revocation_takes_effect_immediately,
);

/// Returns example arguments for `command`, and a space-separated list of the roles that may run
/// it.
///
/// The roles are `anonymous`, `reader`, `writer` and `admin`. On `team.>`, `service:>` and
/// `person:>`, `reader` has read permission and `writer` has write permission.
fn permission_matrix(command: &str) -> (&'static str, &'static str) {
    match command {
        "publish" => ("team.x hi", "writer admin"),
        "help" | "name" | "whoami" | "ip" | "connected" | "ping" | "quiet" | "close" | "hello"
        | "password" => session_command_permissions(command),
        "parse" => ("drain", "anonymous reader writer admin"),
        "login" => ("wrong-token", "nobody"),
        "whois" => ("target", "reader admin"),
        "clients" | "servers" | "channels" | "groups" | "schedules" | "services" | "stats"
        | "welcome" => ("", "reader writer admin"),
        "create" => ("team.x a topic", "writer admin"),
        "delete" => ("team.absent", "writer admin"),
        "topic" | "who" | "history" => ("team.x", "reader admin"),
        "subscribe" => ("team.x", "reader admin"),
        "group" => ("delete absent team.x", "reader admin"),
        "unsubscribe" | "ack" | "nack" | "working" | "release" | "unserve" | "respond" => {
            ("1", "anonymous reader writer admin")
        }
        "conversations" | "retained" => ("", "reader writer admin"),
        "conversation" => ("add team.x", "reader admin"),
        "read" => ("team.x", "reader admin"),
        // These two require both reading and writing.
        "edit" => ("team.x 000000000001 new text", "admin"),
        "redact" => ("team.x 000000000001", "admin"),
        "calendar" => ("create", "reader writer admin"),
        "lookup" => ("team/x", "reader writer admin"),
        "watch" => ("alerts", "reader writer admin"),
        "search" => ("disk full", "reader writer admin"),
        "people" | "profile" => ("", "reader writer admin"),
        "members" => ("team.x", "reader admin"),
        // Requires both reading and writing.
        "private" => ("create team.leads", "admin"),
        "invite" => ("create for Dan", "admin"),
        "invites" => ("", "admin"),
        "qr" => ("https://hub.example.org", "reader writer admin"),
        "signup" => ("inv_unknown", "nobody"),
        "msg" => ("target hi", "writer admin"),
        "schedule" => ("team.x 1h later", "writer admin"),
        "cancel" => ("00000000000g", "reader writer admin"),
        "route" => ("add team.x https://ci.example.org/hook", "admin"),
        "contact" => ("add person=target https://pager.example.org/hook", "admin"),
        "provider" => ("set pushover https://app@pushover.example.org", "admin"),
        "providers" => ("", "admin"),
        "rotation" => ("set day target", "admin"),
        "policy" => ("set team channels=team.x rotation:day", "admin"),
        "contacts" | "rotations" | "policies" => ("", "reader writer admin"),
        "oncall" => ("team.x", "reader admin"),
        "routes" | "pushkey" | "alerts" | "report" | "silences" | "monitors" => {
            ("", "reader writer admin")
        }
        "alert" => ("open team.paged fire", "writer admin"),
        "ask" => ("", "writer admin"),
        "await" => ("", "reader writer admin"),
        "answer" => ("999 yes", "reader writer admin"),
        "silence" => ("team.paged 1h", "admin"),
        "monitor" => ("delete team.backup", "writer admin"),
        "request" => ("echo hi", "writer admin"),
        "reverse" => ("abc", "reader writer admin"),
        "serve" => ("mine", "reader admin"),
        "access" => ("everyone", "admin"),
        "account" => ("add eve role=admin", "admin"),
        "totp" => ("off account=target", "admin"),
        "rekey" => ("dry_run=on", "admin"),
        "token" => ("create target", "admin"),
        "allow" => ("target ops read", "admin"),
        "deny" => ("target ops", "admin"),
        "kick" => ("absent", "admin"),
        "ban" => ("10.1.2.3", "admin"),
        "unban" => ("10.1.2.4", "admin"),
        "sessions" => ("", "admin"),
        "discard" => ("1", "admin"),
        "unretain" => ("team.x", "admin"),
        "import" => ("[]", "admin"),
        "drain" | "shutdown" => ("wrong", "admin"),
        _ => panic!("add {command} to the permission matrix"),
    }
}

/// Returns the [`permission_matrix`] row of a command that affects only the caller.
fn session_command_permissions(command: &str) -> (&'static str, &'static str) {
    match command {
        "quiet" => ("off", "anonymous reader writer admin"),
        "password" => ("too-short", "nobody"),
        _ => ("", "anonymous reader writer admin"),
    }
}

/// Starts a hub that denies anonymous access and has the accounts `root`, `target`, `reader` and
/// `writer`.
fn restricted_hub() -> Hub {
    restrict(Hub::start())
}

/// Adds the accounts and rules that [`restricted_hub`] describes to `hub`.
fn restrict(hub: Hub) -> Hub {
    let mut admin = hub.operator();
    for line in [
        "account add root role=admin",
        "account add target",
        "account add reader can=read=team.>,read=service:>,read=person:> battery-staple",
        "account add writer can=write=team.>,write=service:>,write=person:> battery-staple",
        "deny everyone >",
    ] {
        admin.call(line).ok();
    }
    hub
}

/// Connects a client and logs in to the account `name` with a new token.
fn logged_in(hub: &Hub, encoding: Encoding, name: &str) -> Client {
    let token = hub.operator().call(&format!("token create {name}")).json()["token"]
        .as_str()
        .unwrap()
        .to_owned();
    let mut client = hub.client(encoding);
    client.call(&format!("login {token}")).ok();
    client
}

fn every_command_enforces_permissions(encoding: Encoding) {
    let hub = restricted_hub();
    let mut target = logged_in(&hub, encoding, "target");
    hub.operator().call("create team.x").ok();
    let roles = ["anonymous", "reader", "writer", "admin"];
    for spec in COMMANDS {
        let supported = match spec.encodings {
            Encodings::All => true,
            Encodings::TextOnly => encoding == Encoding::Text,
            Encodings::JsonOnly => encoding != Encoding::Text,
        };
        let (example, allowed) = permission_matrix(spec.name);
        if !supported || ["close", "password", "hello"].contains(&spec.name) {
            continue;
        }

        for role in roles {
            let mut client = match role {
                "anonymous" => hub.client(encoding),
                "admin" => logged_in(&hub, encoding, "root"),
                _ => logged_in(&hub, encoding, role),
            };
            let reply = match spec.name {
                "import" => client.call_json(json!({"op": "import", "messages": []})),
                "ask" => client.call_json(
                    json!({"op": "ask", "channel": "team.asked", "text": "Go?", "once": role}),
                ),
                "await" => {
                    client.call_json(json!({"op": "await", "channel": "team.x", "key": "absent"}))
                }
                _ => client.call(format!("{} {example}", spec.name).trim()),
            };
            let is_denied = reply
                .lines()
                .last()
                .is_some_and(|line| line.contains("not-allowed"));
            assert_eq!(
                !is_denied,
                allowed.contains(role),
                "{role}: {} {example}: {reply:?}",
                spec.name
            );
        }
    }
    target.call("ping").ok();
}

#[test]
fn http_api_enforces_same_permissions() {
    let hub = restricted_hub();
    let mut target = logged_in(&hub, Encoding::Json, "target");
    hub.operator().call("create team.x").ok();
    let header = |account: &str| {
        let token = hub.operator().call(&format!("token create {account}"));
        format!(
            "Authorization: Bearer {}",
            token.json()["token"].as_str().unwrap()
        )
    };
    let roles = [
        ("reader", header("reader")),
        ("writer", header("writer")),
        ("admin", header("root")),
    ];

    let mut checked = 0;
    for spec in COMMANDS
        .iter()
        .filter(|spec| spec.encodings != Encodings::TextOnly)
        .filter(|spec| !matches!(spec.name, "password" | "ask"))
    {
        let (example, allowed) = permission_matrix(spec.name);
        let mut command = match spec.name {
            "import" => json!({"messages": []}),
            "hello" => json!({}),
            name => to_object(format!("{name} {example}").trim()),
        };
        command.as_object_mut().unwrap().remove("op");
        let anonymous = ("anonymous", "X-Placeholder: 1".to_owned());
        for (role, header) in roles.iter().chain([&anonymous]) {
            let request_line = format!("POST /v1/{}", spec.name);
            let response = hub.http(&request_line, &[header], command.to_string());
            // Commands that need a persistent connection are unavailable over plain HTTP.
            if response.body.contains("/v1/connect") {
                continue;
            }
            assert_eq!(
                !matches!(response.status, 401 | 403),
                allowed.contains(role),
                "{role}: {request_line} {command}: {response:?}"
            );
            checked += 1;
        }
    }
    assert!(checked > 100, "{checked}");
    target.call("ping").ok();
}

fn password_login_validates_credentials(encoding: Encoding) {
    let hub = Hub::start();
    let mut admin = hub.operator();
    let error = admin.call("account add ann horse battery staple").error();
    assert!(error.1.contains("role admin"), "{error:?}");
    admin
        .call("account add Ann role=admin horse battery staple")
        .ok();
    assert_eq!(
        admin
            .call("account add ann role=admin other password")
            .code(),
        "name-taken"
    );

    let mut ann = hub.client(encoding);
    for invalid_login in [
        "login ann horse",
        "login nobody horse battery staple",
        "login tk_guess",
    ] {
        assert_eq!(
            ann.call(invalid_login).code(),
            "not-allowed",
            "{invalid_login}"
        );
    }
    ann.call("login ann horse battery staple").ok();
    assert_eq!(ann.whoami("name"), "Ann");

    ann.call("password correct horse battery").ok();
    let mut second_login = hub.client(encoding);
    assert_eq!(
        second_login.call("login ann horse battery staple").code(),
        "not-allowed"
    );
    second_login.call("login ann correct horse battery").ok();

    admin.call("allow everyone status read").ok();
    let mut other = hub.client(encoding);
    assert_eq!(other.call("name ann").code(), "name-taken");
    if encoding != Encoding::Text {
        let hello = json!({"op": "hello", "name": "ann", "password": "correct horse battery"});
        assert_eq!(
            hub.client(encoding).call_json(hello).json()["account"],
            "Ann"
        );
        let hello = json!({"op": "hello", "name": "ann", "password": "wrong"});
        assert_eq!(hub.client(encoding).call_json(hello).code(), "not-allowed");
    }

    let log = hub.log();
    assert!(!log.contains("horse"), "{log}");
}

fn scoped_token_restricts_account_permissions(encoding: Encoding) {
    let hub = restricted_hub();
    let mut admin = hub.operator();
    let token =
        admin.call("token create root can=publish=builds.> expires=90d of the build server");
    let token = token.json()["token"].as_str().unwrap().to_owned();

    let mut build_server = hub.client(encoding);
    build_server.call(&format!("login {token}")).ok();
    build_server.call("publish builds.shop ok").ok();
    for line in [
        "publish ops hi",
        "subscribe builds.shop",
        "history builds.shop",
        "drain",
        "token create root",
    ] {
        assert_eq!(build_server.call(line).code(), "not-allowed", "{line}");
    }

    let listing = admin.call("access root");
    let row = &listing.json()["tokens"][0];
    assert_eq!(
        (&row["restrictions"], &row["label"]),
        (&json!(["write=builds.>"]), &json!("of the build server"))
    );
    assert!(
        !listing.lines().join("").contains(&token[3..]),
        "the listing contains the token's secret"
    );

    admin
        .call(&format!("token delete {}", row["id"].as_str().unwrap()))
        .ok();
    assert!(build_server.expect_close("not-allowed").contains("revoked"));
    assert_eq!(
        hub.client(encoding).call(&format!("login {token}")).code(),
        "not-allowed"
    );
}

#[test]
fn restricted_token_lists_only_itself_and_deletes_no_token() {
    let hub = restricted_hub();
    let mut admin = hub.operator();
    let token = |client: &mut Client, line: &str| {
        client.call(line).json()["token"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let scoped_token = token(
        &mut admin,
        "token create writer can=publish=team.x expires=30m",
    );
    let unscoped_token = token(&mut admin, "token create writer expires=1h");

    let mut writer = hub.client(Encoding::Json);
    writer.call(&format!("login {scoped_token}")).ok();
    let access = writer.call("access");
    assert_eq!(access.json()["tokens"].as_array().unwrap().len(), 1);
    for token in [unscoped_token, scoped_token] {
        assert_eq!(
            writer.call(&format!("token delete {token}")).code(),
            "not-allowed"
        );
    }
}

fn revocation_takes_effect_immediately(encoding: Encoding) {
    let hub = restricted_hub();
    let mut admin = hub.operator();
    let mut reader = logged_in(&hub, encoding, "reader");
    reader.call("subscribe team.a team.b").ok();
    let error = reader.call("subscribe >").error();
    assert!(error.1.contains("\"team.>\" is allowed"), "{error:?}");

    admin.call("deny reader team.b").ok();
    let notice = reader.line();
    assert!(
        notice.contains("subscription to team.b was revoked"),
        "{notice}"
    );
    assert_eq!(reader.call("subscribe team.>").code(), "not-allowed");
    admin.call("publish team.b secret").ok();
    admin.call("publish team.a open").ok();
    assert!(reader.line().contains("open"));

    let mut writer = logged_in(&hub, encoding, "writer");
    writer.call("publish team.a 1").ok();
    admin.call("allow writer team.> none").ok();
    assert_eq!(writer.call("publish team.a 2").code(), "not-allowed");

    admin.call("account delete reader").ok();
    reader.expect_close("not-allowed");
}

#[test]
fn accounts_and_acls_survive_restart() {
    let data = tempfile::tempdir().unwrap();
    let hub = restrict(hub::builder().data_dir(data.path()).start());
    let token = hub.operator().call("token create writer").json()["token"]
        .as_str()
        .unwrap()
        .to_owned();

    let (addr, data_dir) = hub.kill();
    let restarted = hub::builder().data_dir(&data_dir).listen(addr).start();
    let mut writer = restarted.client(Encoding::Json);
    assert_eq!(writer.call("publish team.x hi").code(), "not-allowed");
    writer.call(&format!("login {token}")).ok();
    writer.call("publish team.x hi").ok();
}

#[test]
fn lists_are_filtered_by_read_permission() {
    let hub = restricted_hub();
    let mut admin = hub.operator();
    admin.call("create ops.secret").ok();
    admin.call("create team.open").ok();

    let mut reader = logged_in(&hub, Encoding::Json, "reader");
    assert_eq!(
        reader.call("channels").json()["channels"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    let mut writer = logged_in(&hub, Encoding::Json, "writer");
    assert_eq!(writer.call("channels").json()["channels"], json!([]));
    assert_eq!(writer.call("services").json()["services"], json!([]));
    admin.call("subscribe ops.secret").ok();
    let clients = reader.call("clients");
    assert!(
        !clients.lines().join("").contains("ops.secret"),
        "{clients:?}"
    );
}

#[test]
fn admins_can_kick_and_ban() {
    let hub = restricted_hub();
    let mut admin = hub.operator();
    let mut reader = logged_in(&hub, Encoding::Json, "reader");
    admin.call("kick reader take a walk").ok();
    assert!(reader.expect_close("not-allowed").contains("take a walk"));

    let mut reader = logged_in(&hub, Encoding::Json, "reader");
    admin.call("ban reader for=1h too loud").ok();
    assert!(reader.expect_close("not-allowed").contains("too loud"));
    let token = admin.call("token create reader").json()["token"]
        .as_str()
        .unwrap()
        .to_owned();
    let login = format!("login {token}");
    assert_eq!(
        hub.client(Encoding::Text).call(&login).code(),
        "not-allowed"
    );

    admin.call("unban reader").ok();
    hub.client(Encoding::Text).call(&login).ok();
}

#[test]
fn unauthenticated_clients_have_smaller_message_limit() {
    let hub = restricted_hub();
    for encoding in Encoding::ALL {
        let mut anonymous = hub.client(encoding);
        anonymous.send(&format!("publish ops {}", "x".repeat(8_000)));
        anonymous.expect_close("too-large");
        let mut writer = logged_in(&hub, encoding, "writer");
        writer
            .call(&format!("publish team.x {}", "x".repeat(8_000)))
            .ok();
    }
}

#[test]
fn message_rate_is_limited_per_user() {
    let hub = Hub::with(["--user-messages", "20"]);
    let mut client = hub.client(Encoding::Json);
    let error = (0..200).find_map(|_| {
        let reply = client.call("publish ops hi");
        reply.lines()[0]
            .starts_with("error")
            .then(|| reply.raw_json()["error"].clone())
    });
    let error = error.expect("the burst is limited to 100 messages");
    assert_eq!(error["code"], "rate-limited");
    assert!(
        (1..=1_000).contains(&error["retry_ms"].as_u64().unwrap()),
        "{error}"
    );

    // A second client from the same address is limited too. If it had its own token bucket, it
    // could send a full burst of 100.
    let mut other = hub.client(Encoding::Text);
    let is_limited =
        (0..99).any(|_| other.call("request echo hi").lines()[0].starts_with("error rate-limited"));
    assert!(is_limited, "clients with the same address share the limit");
}

#[test]
fn connections_are_limited_per_user() {
    let hub = Hub::with(["--user-connections", "3"]);
    let mut clients: Vec<Client> = (0..3).map(|_| hub.client(Encoding::Text)).collect();
    for client in &mut clients {
        assert_eq!(client.call("ping").ok(), "pong");
    }
    hub.client(Encoding::Text).expect_close("too-many");

    clients.pop();
    let try_connect = || {
        let mut client = hub.client(Encoding::Text);
        client.send("ping");
        client
            .socket()
            .line()
            .filter(|line| line.starts_with("ok"))
            .map(|_| client)
    };
    hubbub_tests::wait::until("a free connection slot", try_connect);
}

#[test]
fn password_throttling_does_not_block_token_login() {
    let hub = restricted_hub();
    hub.operator()
        .call("account add ann horse battery staple")
        .ok();
    let mut guesser = hub.client(Encoding::Json);
    let guess = json!({"op": "login", "name": "ann", "password": "wrong password"});
    // The first backoff lasts only one second, so not every later guess is throttled. Check that at
    // least one is.
    let is_throttled = (0..11).any(|_| {
        let code = guesser.call_json(guess.clone()).code();
        assert!(["not-allowed", "rate-limited"].contains(&code), "{code}");
        code == "rate-limited"
    });
    assert!(is_throttled, "not throttled after eleven wrong passwords");

    // Tokens cannot be guessed, so they are exempt from throttling.
    logged_in(&hub, Encoding::Json, "ann").call("ping").ok();
}

#[test]
fn offline_messages_are_delivered_on_login() {
    let hub = restricted_hub();
    let mut admin = hub.operator();
    let sent = admin.call("msg reader call me");
    assert_eq!(sent.json()["delivered_to"], json!([]));
    // While the recipient is offline, the `@server` suffix is ignored.
    let server = hub.ready()["name"].as_str().expect("a name");
    admin
        .call(&format!("msg reader@{server} it is urgent"))
        .ok();
    // `once` is the wire name of the idempotency key, so only one message is stored.
    for _ in 0..2 {
        admin
            .call_json(json!({"op": "msg", "to": "reader", "data": "once", "once": "k1"}))
            .ok();
    }

    let mut reader = logged_in(&hub, Encoding::Text, "reader");
    assert!(reader.line().ends_with("> call me"));
    assert!(reader.line().ends_with("> it is urgent"));
    assert!(reader.line().ends_with("> once"));
    assert_eq!(
        admin.call("msg reader@nowhere hi").code(),
        "no-such-client",
        "the server suffix must match while the recipient is online"
    );
    logged_in(&hub, Encoding::Text, "reader").assert_no_events();
    assert_eq!(admin.call("msg nobody hi").code(), "no-such-client");
}

#[test]
fn wildcards_and_replay_do_not_bypass_acls() {
    let hub = restricted_hub();
    hub.operator().call("publish ops secret").ok();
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
        let reply = reader.call(line);
        assert!(!reply.lines().join("").contains("secret"), "{reply:?}");
        assert!(
            line.starts_with("schedules") || reply.code() == "not-allowed",
            "{reply:?}"
        );
    }
    reader.call("subscribe team.> since=1h").ok();
}

#[test]
fn rules_for_one_subject_are_combined() {
    let hub = restricted_hub();
    let mut admin = hub.operator();
    let can = "can=read=both,write=both,read=twice,read=twice,read-write=denied,none=denied";
    admin.call(&format!("account add nas {can}")).ok();

    for create in ["token create nas", &format!("token create root {can}")] {
        let token = admin.call(create).json()["token"].clone();
        let mut client = hub.client(Encoding::Text);
        client
            .call(&format!("login {}", token.as_str().unwrap()))
            .ok();
        for command in ["publish both hi", "subscribe both", "subscribe twice"] {
            client.call(command).ok();
        }
        for command in ["publish twice hi", "publish denied hi", "subscribe denied"] {
            assert_eq!(client.call(command).code(), "not-allowed", "{command}");
        }
    }
}

#[test]
fn token_scope_is_evaluated_like_acl_rules() {
    let hub = restricted_hub();
    let mut admin = hub.operator();
    assert_eq!(
        admin.call("token create root can= label").code(),
        "bad-argument",
        "an empty scope, which an unset shell variable would produce, must be rejected"
    );

    let token = admin
        .call("token create root can=read-write=>,none=private.>")
        .json()["token"]
        .clone();
    let mut scoped_client = hub.client(Encoding::Text);
    // An offline message must wait for a login with an unscoped token.
    admin.call("msg root for a person").ok();
    scoped_client
        .call(&format!("login {}", token.as_str().unwrap()))
        .ok();
    scoped_client.call("publish open hi").ok();
    assert_eq!(
        scoped_client.call("publish private.x hi").code(),
        "not-allowed"
    );
    scoped_client.assert_no_events();
    assert!(
        logged_in(&hub, Encoding::Text, "root")
            .line()
            .ends_with("> for a person")
    );
}
