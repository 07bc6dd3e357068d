//! Tests that data which a caller may not read has no effect on the replies that it receives.

use crate::safety::fixture::{add_admin, create_token, login, pipeline};
use hubbub_shared::protocol::command::{COMMANDS, CommandSpec, RequiredAccess};
use hubbub_tests::{Client, Encoding, Hub, Storage, hubbub, on_every_store, wait};
use serde_json::{Value, json};

on_every_store!(
    hidden_messages_change_no_reply,
    hidden_rows_do_not_displace_visible_ones
);

fn hidden_messages_change_no_reply(storage: &Storage) {
    wait::allow_long_operations();
    let other_storage = storage.new_with_same_backend();
    let mut quiet = Team::start(storage.hub().start(), |_| {});
    let mut busy = Team::start(other_storage.hub().start(), send_hidden_messages);

    // All connections stay open, so that both hubs list the same clients.
    let mut outsiders = [&mut quiet, &mut busy].map(Team::outsiders);
    let [on_quiet, on_busy] = &mut outsiders;
    for (on_quiet, on_busy) in on_quiet.iter_mut().zip(on_busy) {
        let name = on_quiet.whoami("name");
        for line in read_commands() {
            assert_eq!(
                observe(on_quiet, &line),
                observe(on_busy, &line),
                "{name}: {line}"
            );
        }
    }

    let member = &mut on_quiet[0];
    let page = member.call("search limit=1 budget");
    assert_eq!(page.json()["next"], page.json()["messages"][0]["id"]);
}

fn hidden_rows_do_not_displace_visible_ones(storage: &Storage) {
    let mut team = Team::start(storage.hub().start(), |_| {});
    team.bob.call("alert resolve ops.db").ok();
    let mut reader = team.login("rita");
    reader.call("conversation add *.db").ok();
    team.bob.call("publish ops.db unread").ok();
    let lists = ["alerts state=resolved", "channels", "conversations"];
    let expected = lists.map(|line| observe(&mut reader, line));

    // More rows than the store reads at a time, all of which sort before the visible ones.
    let numbers = "WITH RECURSIVE number (n) AS
        (SELECT 0 UNION SELECT n + 1 FROM number WHERE n < 10000)";
    let columns = "key, tenant, opened_by, opened_ms, resolved_ms, message_id, payload, is_json,
        priority, members, open_count, round";
    storage.sql(&format!(
        "{numbers} INSERT INTO alert (channel, {columns})
        SELECT 'denied', {columns} FROM alert, number"
    ));
    storage.sql(&format!(
        "{numbers} INSERT INTO conversation
            (account, channel, read_hlc, read_server, notify, is_listed)
        SELECT key, 'denied' || n, 0, 0, 'all', true FROM account, number
        WHERE key IN ('ann', 'bob')"
    ));
    assert_eq!(storage.sql("SELECT count(*) FROM alert"), ["10002"]);
    assert_eq!(
        storage.sql("SELECT count(*) FROM conversation WHERE account = 'ann'"),
        ["10001"]
    );
    assert_eq!(lists.map(|line| observe(&mut reader, line)), expected);
}

#[test]
fn lists_name_only_people_whom_the_caller_may_look_up() {
    let mut team = Team::start(Hub::start(), |_| {});
    team.put_on_call();
    wait::until("Bob to be skipped", || {
        let reply = team.operator.call("alerts ops.db disk");
        let skipped = reply.json()["alerts"][0]["skipped"].to_string();
        skipped.contains("bob").then_some(())
    });
    team.bob.call("name bob-phone").ok();
    team.bob.call("alert ack ops.db").ok();
    let [mut member, mut reader, mut writer, mut anonymous] = team.outsiders();
    let names_bob = |client: &mut Client, line: &str| {
        let mut reply = client.call(line).raw_json()["ok"].clone();
        // A message includes its sender.
        reply["messages"].take();
        // So does the one that has acknowledged an alert.
        for alert in reply["alerts"].as_array_mut().into_iter().flatten() {
            alert["acked_by"].take();
        }
        reply.to_string().contains("bob")
    };
    for line in [
        "alerts",
        "clients",
        "monitors",
        "members ops.db",
        "oncall",
        "people",
        "policies",
        "rotations",
        "silences",
        "topic ops.db",
        "who ops.db",
    ] {
        assert!(names_bob(&mut member, line), "{line}");
    }

    team.operator.call("deny mia person:bob").ok();
    for client in [&mut member, &mut reader, &mut writer, &mut anonymous] {
        // A script that may message Bob can ask for him by name, and Mia's own rule names him.
        for line in read_commands().filter(|line| !matches!(line.trim(), "people bob" | "access")) {
            assert!(!names_bob(client, &line), "{line}");
        }
    }
    assert_eq!(member.call("whois bob-phone").code(), "no-such-client");
}

#[test]
fn errors_reveal_no_hidden_account() {
    let mut team = Team::start(Hub::start(), |_| {});
    team.put_on_call();
    team.operator.call("allow rita ops.> read-write").ok();
    let mut rita = team.login("rita");
    let (_, message) = rita.call("private create ops.shared").error();
    assert!(message.contains("belongs to another account"), "{message}");
    for command in [
        "private create ops.new ",
        "private add ops.shared ",
        "rotation override day ",
        "contacts ",
        "contact test person=",
    ] {
        let [existing, missing] = ["mia", "zoe"].map(|name| {
            let (code, message) = rita.call(&format!("{command}{name}")).error();
            (code, message.replace(name, ""))
        });
        assert_eq!(existing, missing);
    }
}

#[test]
fn policies_reveal_no_hidden_channel_and_no_address() {
    let mut team = Team::start(Hub::start(), |_| {});
    team.put_on_call();
    pipeline(
        &mut team.operator,
        &[
            "policy set ops channels=ops.>,denied",
            "policy set layoffs channels=leads person:mia 1h=https://pager.invalid",
            "policy set db channels=ops.db 1h=https://pager.invalid",
        ],
    );
    let hidden = ["denied", "ops.secret", "layoffs", "leads", "pager.invalid"];
    let for_admin = team.operator.call("oncall").json().to_string();
    assert!(
        hidden.iter().all(|word| for_admin.contains(word)),
        "{for_admin}"
    );

    for mut client in team.outsiders() {
        for line in ["oncall", "oncall ops.db", "oncall ops.>", "policies"] {
            let reply = client.call(line).raw_json()["ok"].to_string();
            assert!(!hidden.iter().any(|word| reply.contains(word)), "{reply}");
        }
    }
}

#[test]
fn warnings_and_contact_methods_name_nothing_hidden() {
    let mut team = Team::start(Hub::start(), |_| {});
    team.login("ann")
        .call("contact add person=mia https://pager.invalid")
        .ok();
    pipeline(
        &mut team.operator,
        &[
            "contact add person=bob https://pager.invalid/bob",
            "policy set default person:bob",
            "deny mia person:>",
        ],
    );
    let mut member = team.login("mia");
    member.call("create new").ok();
    member.call("monitor add new").ok();
    let contact = member.call("contacts").json()["contacts"][0].clone();
    assert_eq!(contact["added_by"], "(hidden)");

    let warning = member.call("private create new").json()["warning"].to_string();
    assert!(warning.contains("(hidden) may not read new"), "{warning}");
    assert!(!warning.contains("bob"), "{warning}");
}

#[test]
fn page_rings_only_in_clients_that_may_read_its_channel() {
    let mut team = Team::start(Hub::start(), |_| {});
    let policy = "policy set all channels=leads,denied,open person:mia";
    team.operator.call(policy).ok();
    let mut member = team.login("mia");
    let reply = member.call("conversations");
    let subscribe = format!("subscribe {}", reply.json()["changes"].as_str().unwrap());
    member.call(&subscribe).ok();
    let mut script = team.login("mia can=read=ops.db");
    assert_eq!(script.call(&subscribe).code(), "not-allowed");

    for channel in ["leads", "denied", "open"] {
        team.bob.call(&format!("alert open {channel} fire")).ok();
    }
    let page = member.message().get("data").clone();
    assert_eq!(
        [&page["channel"], &page["more"]],
        [&json!("open"), &json!(0)]
    );
}

#[test]
fn hub_and_operator_are_never_hidden() {
    let mut team = Team::start(Hub::start(), |_| {});
    team.operator.call("deny mia person:>").ok();
    team.operator.call("monitor add job").ok();
    let headers = json!({"heartbeat": "fail"});
    let ping = json!({"op": "publish", "channel": "job", "data": "x", "headers": headers});
    team.operator.call_json(ping).ok();

    let mut member = team.login("mia");
    let mut alert = || member.call("alerts job").json()["alerts"].get(0).cloned();
    assert_eq!(wait::until("the alert", &mut alert)["opened_by"], "$relay");
    team.operator.call("alert ack job").ok();
    assert_eq!(alert().unwrap()["acked_by"], "the operator");
}

#[test]
fn hidden_schedule_cannot_be_told_from_a_missing_one() {
    let mut team = Team::start(Hub::start(), |_| {});
    let schedule = team.bob.call("schedule leads 1h later");
    let cancel = format!("cancel {}", schedule.json()["id"].as_str().unwrap());
    let mut member = team.login("mia");
    let while_hidden = member.call(&cancel).error();
    team.bob.call(&cancel).ok();
    assert_eq!(member.call(&cancel).error(), while_hidden);
}

#[test]
fn traffic_totals_require_the_token_of_an_admin() {
    let mut team = Team::start(Hub::start(), |_| {});
    team.login("bob").call("close").ok();
    for (account, is_shown) in [("mia", false), ("ann can=read=person:bob", true)] {
        let token = create_token(&mut team.operator, account);
        let header = format!("Authorization: Bearer {token}");
        let metrics = team.hub.http("GET /metrics", &[&header], "");
        assert_eq!(metrics.status, if is_shown { 200 } else { 403 });
        let stats = team.hub.http("GET /v1/stats", &[&header], "").body;
        assert_eq!(stats.contains(r#""messages":0"#), !is_shown, "{stats}");
        let cli = hubbub(&team.hub, ["--token", &token, "stats"]);
        assert!(cli.stdout.contains("clients:"));
        assert_eq!(cli.stdout.contains("messages_in:"), is_shown);
        assert_eq!(cli.stderr.contains("only admins"), !is_shown);

        let mut client = login(&team.hub, &token);
        let closed = wait::until("the connection to close", || {
            client.call("clients closed bob").json()["clients"]
                .get(0)
                .cloned()
        });
        assert_eq!(closed["messages_out"].is_number(), is_shown);
    }
}

#[test]
fn only_admins_see_the_addresses_of_others() {
    let mut team = Team::start(Hub::start(), |_| {});
    for (account, expected) in [
        ("ann", "127.0.0.1"),
        ("bob", "127.0.0.1"),
        ("mia", "(hidden)"),
    ] {
        let mut client = login(&team.hub, &create_token(&mut team.operator, account));
        for list in ["clients bob", "who ops.db", "whois bob"] {
            let reply = client.call(list).json().to_string();
            assert!(
                reply.contains(&format!(r#""ip":"{expected}""#)),
                "{account}: {reply}"
            );
        }
    }
}

/// A hub on which Bob has put a row into every list.
struct Team {
    hub: Hub,
    operator: Client,
    bob: Client,
}

impl Team {
    /// Sets up the hub. `interlude` runs on Bob's connection, between his visible messages.
    fn start(hub: Hub, interlude: fn(&mut Client)) -> Team {
        let mut operator = add_admin(&hub);
        pipeline(
            &mut operator,
            &[
                "name setup",
                "account add bob can=read-write=> battery-staple",
                "account add mia role=member",
                "account add rita can=read=ops.>,read=*.db battery-staple",
                "account add will can=write=ops.db,write=person:> battery-staple",
                "allow everyone ops.chat read",
                "deny everyone denied",
                "create denied keep=30d",
                "create ops.db keep=30d",
            ],
        );
        let mut bob = login(&hub, &create_token(&mut operator, "bob"));
        for line in [
            "private create leads",
            "private create ops.secret",
            "private create ops.shared rita",
            "conversation add ops.db",
            "topic ops.db databases",
            "subscribe ops.db",
            "subscribe ops.jobs group=workers ack=on",
            "schedule ops.db 1h later",
            "silence ops.chat 1h",
            "monitor add ops.backup",
            "alert open ops.db key=disk over budget",
            "publish ops.chat the budget",
        ] {
            bob.call(line).ok();
        }
        interlude(&mut bob);
        publish_and_edit(&mut bob, "ops.db");
        Team { hub, operator, bob }
    }

    /// Makes Bob, and then Rita, responsible for all that is below `ops`.
    fn put_on_call(&mut self) {
        pipeline(
            &mut self.operator,
            &[
                "rotation set day bob rita",
                "policy set ops channels=ops.> rotation:day 10m=person:bob,rotation:day+1",
            ],
        );
    }

    fn login(&mut self, account: &str) -> Client {
        login(&self.hub, &create_token(&mut self.operator, account))
    }

    /// Connects a member, a reader, a writer and an anonymous client.
    fn outsiders(&mut self) -> [Client; 4] {
        let mut clients = [
            self.login("mia"),
            self.login("rita"),
            self.login("will"),
            self.hub.named(Encoding::Json, "guest"),
        ];
        for client in &mut clients[..2] {
            for channel in ["ops.db", "ops.>"] {
                let add = json!({
                    "op": "conversation", "action": "add", "channel": channel,
                    "read": "000000000001",
                });
                client.call_json(add).ok();
            }
        }
        clients
    }
}

/// Sends direct messages, and messages to a private and a denied channel. Their number and size
/// exceed the budget of one step of a search.
fn send_hidden_messages(bob: &mut Client) {
    let data = "@mia @rita budget layoffs";
    let headers = json!({"filler": "x".repeat(20_000)});
    for command in [
        json!({"op": "msg", "to": "ann", "data": data, "headers": headers}),
        json!({"op": "publish", "channel": "ops.secret", "data": data, "headers": headers}),
        json!({"op": "publish", "channel": "denied", "data": data, "headers": headers}),
    ] {
        for _ in 0..100 {
            bob.send_json(command.clone());
        }
        for _ in 0..100 {
            bob.reply("a hidden message").ok();
        }
    }
    for channel in ["ops.secret", "denied"] {
        publish_and_edit(bob, channel);
        bob.call(&format!("alert open {channel} layoffs")).ok();
        bob.call(&format!("schedule {channel} 30m layoffs")).ok();
    }
}

fn publish_and_edit(client: &mut Client, channel: &str) {
    let published = client.call(&format!("publish {channel} draft"));
    let id = published.json()["id"].as_str().unwrap();
    client.call(&format!("edit {channel} {id} new budget")).ok();
}

/// Returns invocations of every command with which a caller who is not an admin can read.
fn read_commands() -> impl Iterator<Item = String> {
    COMMANDS.iter().flat_map(|spec| {
        let line = |arguments| format!("{} {arguments}", spec.name);
        read_arguments(spec).iter().map(line)
    })
}

fn read_arguments(spec: &CommandSpec) -> &'static [&'static str] {
    match spec.name {
        _ if spec.required_access == RequiredAccess::Admin => &[],
        "calendar" | "watch" | "ask" | "await" | "answer" => &[],
        "publish" | "hello" | "create" | "delete" | "unsubscribe" | "ack" | "nack" | "working"
        | "group" | "msg" | "edit" | "redact" | "conversation" | "read" | "private"
        | "schedule" | "cancel" | "contact" | "rotation" | "alert" | "silence" | "monitor"
        | "request" | "serve" | "unserve" | "respond" | "quiet" | "close" | "login" | "signup"
        | "password" | "totp" | "token" | "release" => &[],
        "lookup" => &["leads", "ops/secret"],
        "search" => &[
            "budget",
            "layoffs",
            "limit=1 budget",
            "limit=2 budget",
            "from=bob layoffs",
            "channel=ops.> budget",
            "channel=$dm.> layoffs",
            "channel=denied layoffs",
        ],
        "history" => &[
            "ops.db",
            "ops.db 1 after=0",
            "ops.db 1 before=now",
            "ops.chat",
            "ops.secret",
            "denied",
        ],
        "subscribe" => &["ops.> since=1h", "ops.> since=00000000000g", "> since=1h"],
        "channels" | "conversations" | "schedules" | "retained" => &["", "ops.>", "$dm.>"],
        "topic" | "who" | "members" => &["ops.db", "ops.shared", "ops.secret", "denied"],
        "alerts" => &["", "state=all", "ops.db disk", "denied", "alert_id=2"],
        "report" => &["", "default"],
        "oncall" => &["", "ops.db", "ops.>", "ops.secret", "denied"],
        "whois" | "reverse" | "qr" => &["mia"],
        "parse" => &["history denied"],
        "people" => &["", "bob"],
        _ if spec.args.iter().all(|arg| !arg.required) => &[""],
        name => panic!("add arguments for {name}, or list it among the commands that do not read"),
    }
}

/// Returns the reply to a command and the events that it causes, in a form that is comparable
/// between hubs.
fn observe(client: &mut Client, line: &str) -> Value {
    let mut reply = client.call(line).raw_json().clone();
    reply["re"].take();
    reply["events"] = client
        .drain_events()
        .into_iter()
        .map(|event| event.json)
        .collect();
    if line.starts_with("pushkey") {
        reply["ok"]["key"].take();
    }
    // The notice of the client's own token is stored shortly after its login.
    if let Some(Value::Array(rows)) = reply.pointer_mut("/ok/conversations") {
        rows.retain(|row| row["with"] != "$hub");
    }
    mask(&mut reply, &mut Vec::new());
    reply
}

/// Blanks the values that depend on the clock or the process, and replaces each random or
/// time-based id with its index in `ids`.
fn mask(value: &mut Value, ids: &mut Vec<Value>) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| mask(item, ids)),
        Value::Object(fields) => {
            for (key, value) in fields {
                match key.as_str() {
                    "id" | "client_id" | "origin" | "next" | "until" | "older" | "last"
                    | "read"
                        if value.is_string() =>
                    {
                        ids.push(value.clone());
                        *value = json!(ids.iter().position(|id| id == value));
                    }
                    "at" | "since" | "deadline" | "edited" | "server_time" | "duration_s"
                    | "uptime_s" | "pid" | "port" | "client_addr" | "peer_addr" => {
                        *value = Value::Null
                    }
                    _ if key.ends_with("_at") => *value = Value::Null,
                    _ => mask(value, ids),
                }
            }
        }
        // These names contain the random serial numbers of accounts.
        Value::String(name) if name.starts_with("$dm.") || name.starts_with("$account.") => {
            name.clear()
        }
        _ => {}
    }
}
