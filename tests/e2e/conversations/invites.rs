//! Invitations, the role that they grant, display names, and the warnings of `deny`.

use crate::conversations::fixture::{Team, text};
use hubbub_tests::{Backend, Client, Encoding, Storage, on_every_store, wait};
use serde_json::{Value, json};

on_every_store!(invitation_creates_one_member);

fn signup(token: &str, name: &str) -> Value {
    json!({"op": "signup", "token": token, "name": name, "password": "horse battery"})
}

fn invite(admin: &mut Client, options: &str) -> String {
    text(&admin.call(&format!("invite create {options}")).json()["token"])
}

fn invitation_creates_one_member(storage: &Storage) {
    let mut team = Team::start_with(storage, 2, |builder| {
        builder.args([
            "--base-url",
            "http://localhost",
            "--default-channels",
            "general,ops",
        ])
    });
    team.run("deny everyone >");
    team.run("deny everyone secrets.>");
    team.run("allow everyone general read");
    let created = team.run("invite create for Bob");
    let token = text(&created["token"]);
    assert_eq!(created["url"], format!("http://localhost/?invite#{token}"));
    assert_eq!(team.run("invites")["invites"], json!([created]));

    // Checks and failed attempts do not use the invitation up.
    let mut guests = [0, 1].map(|n| team.servers[n].client(Encoding::Json));
    let checked = guests[0].call(&format!("signup {token}"));
    assert_eq!(checked.json()["channels"], json!(["general", "ops"]));
    for (attempt, code) in [
        ("r00t long password", "name-taken"),
        ("everyone long password", "bad-name"),
        ("Admin long password", "name-taken"),
        ("hubbub-support long password", "name-taken"),
        ("bob short", "bad-argument"),
        ("bob Password123", "bad-argument"),
    ] {
        let reply = guests[1].call(&format!("signup {token} {attempt}"));
        assert_eq!(reply.code(), code, "{attempt}");
    }

    // Of two concurrent attempts on different servers, one succeeds.
    let names = ["bob", "eve"];
    for (guest, name) in guests.iter_mut().zip(names) {
        guest.send_json(signup(&token, name));
    }
    let has_won = guests
        .each_mut()
        .map(|guest| guest.reply("signup").raw_json().get("ok").is_some());
    assert_ne!(has_won[0], has_won[1]);
    assert_eq!(team.run("invites")["invites"], json!([]));
    assert_eq!(team.run("people")["people"].as_array().unwrap().len(), 2);

    let name = names[usize::from(has_won[1])];
    let member = &mut guests[0];
    member.call(&format!("login {name} horse battery")).ok();
    assert_eq!(member.call("members ops").json()["members"], json!([name]));
    for line in [
        "publish general hi",
        "subscribe *",
        "msg root hi",
        "request echo hi",
    ] {
        member.call(line).ok();
    }
    for line in ["subscribe secrets.db", "serve deploy", "invite create"] {
        assert_eq!(member.call(line).code(), "not-allowed", "{line}");
    }
    team.run("allow everyone secrets.> default");
    member.call("subscribe >").ok();

    let used = format!("used by {name}");
    let log = wait::until("the audit log", || {
        let log: String = team.servers.iter().map(|hub| hub.log()).collect();
        log.contains(&used).then_some(log)
    });
    assert!(!log.contains(&token) && !log.contains("horse"), "{log}");
}

#[test]
fn invitation_works_over_http_until_it_ends() {
    let storage = Backend::Sqlite.storage();
    let mut team = Team::start(&storage, 1);
    team.run("private create leads root");
    let token = invite(&mut team.operator, "channels=leads");
    let body = json!({
        "token": token, "name": "zoe", "password": "horse battery", "display_name": "Zoe\u{308}",
    });
    let post = || team.servers[0].http("POST /v1/signup", &[], body.to_string());
    post().ok();
    assert_eq!(post().status, 403);
    assert_eq!(team.run("people zoe")["people"][0]["display_name"], "Zoë");
    assert_eq!(team.run("members leads")["members"], json!(["root", "zoe"]));

    let mut guest = team.servers[0].client(Encoding::Json);
    for ending in ["account change ann role=member", "account delete ann"] {
        let _ = team.operator.call("account add ann");
        team.run("account change ann role=admin");
        let token = invite(&mut team.login("ann", 0), "");
        guest.call(&format!("signup {token}")).ok();
        team.run(ending);
        assert_eq!(guest.call_json(signup(&token, "eve")).code(), "not-allowed");
    }
    let token = invite(&mut team.operator, "expires=1ms");
    wait::until("the expiry", || {
        (team.run("invites")["invites"] == json!([])).then_some(())
    });
    assert_eq!(guest.call_json(signup(&token, "eve")).code(), "not-allowed");
    let is_throttled =
        (0..20).any(|n| guest.call(&format!("signup inv_{n}")).code() == "rate-limited");
    assert!(is_throttled);

    // A version 1 code has 21 rows, and a finder pattern in each upper corner.
    let rows = team.run("qr hello")["rows"].clone();
    let top = text(&rows[0]);
    assert_eq!((rows.as_array().unwrap().len(), top.len()), (21, 21));
    assert!(top.starts_with("11111110") && top.ends_with("01111111"));

    team.run("account delete zoe");
    team.run("account delete root");
    let (_, message) = team.operator.call("invite create").error();
    assert!(
        message.contains("first account must be an admin"),
        "{message}"
    );
}

#[test]
fn people_have_display_names_and_ineffective_denials_warn() {
    let storage = Backend::Sqlite.storage();
    let mut team = Team::start(&storage, 2);
    let mut ann = team.add("ann");
    team.run("account add bob role=member");
    let _bob = team.login("bob", 1);

    let profile = |name: &str| json!({"op": "profile", "display_name": name});
    ann.call_json(profile(" 安  Ann ")).ok();
    for (name, code) in [
        ("B\u{43e}b", "name-taken"),
        ("R 0 0 T", "name-taken"),
        ("ann\u{202e}", "bad-name"),
        ("\u{3164}", "bad-name"),
        (&"é".repeat(65), "too-large"),
    ] {
        assert_eq!(ann.call_json(profile(name)).code(), code, "{name}");
    }
    assert_eq!(ann.call("profile account=bob Bobby").code(), "not-allowed");
    let mut script = team.login("ann can=read-write=>", 0);
    assert_eq!(script.call("profile Script").code(), "not-allowed");

    let people = wait::until("bob to be online", || {
        Some(ann.call("people").json()["people"].clone()).filter(|rows| rows[1]["online"] == true)
    });
    assert_eq!(people[0]["display_name"], "安 Ann");
    assert_eq!(
        (&people[2]["name"], &people[2]["online"]),
        (&json!("root"), &json!(false))
    );
    assert!(text(&people[1]["channel"]).starts_with("$dm.ann~"));

    let warning = text(&team.run("deny everyone leads")["warning"]);
    assert!(warning.starts_with("ann can still read leads"), "{warning}");
    assert!(warning.contains("private create leads"), "{warning}");
    assert!(text(&team.run("deny root leads")["warning"]).contains("is an admin"));
    assert!(team.run("deny ann leads")["warnings"].is_null());
    assert!(team.run("deny everyone leads")["warnings"].is_null());
}
