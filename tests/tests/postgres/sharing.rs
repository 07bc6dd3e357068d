//! What else is in the database outlives a server's disk: accounts, schedules and jobs.

use crate::{insist, on, subscriber};
use hubbub_tests::{hub, postgres, wait, Encoding, Hub};

/// A server with an empty data folder.
fn fresh(url: &str, name: &str) -> Hub {
    on(url, hub::builder().name(name)).start()
}

#[test]
fn a_new_server_knows_accounts_rules_and_what_was_revoked() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let first = fresh(&url, "alpha");
    let mut admin = first.operator();
    for line in ["account add root role=admin", "account add ann can=read-write=team.>", "deny everyone >"] {
        admin.ask(line).ok();
    }
    let [good, revoked] = [0; 2].map(|_| admin.ask("token create ann").json().clone());
    admin.ask(&format!("token delete {}", revoked["id"].as_str().unwrap())).ok();
    first.kill();

    let second = fresh(&url, "beta");
    let [good, revoked] = [good, revoked].map(|token| format!("login {}", token["token"].as_str().unwrap()));
    let mut ann = second.client(Encoding::Json);
    assert_eq!(ann.ask("publish team.x hi").code(), "not-allowed");
    ann.ask(&good).ok();
    ann.ask("publish team.x hi").ok();
    assert_eq!(ann.ask("publish ops hi").code(), "not-allowed");
    assert_eq!(second.client(Encoding::Json).ask(&revoked).code(), "not-allowed");
}

#[test]
fn another_server_publishes_what_is_due_on_one_that_is_gone() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let first = fresh(&url, "alpha");
    first.named(Encoding::Json, "bob").ask("schedule ops 1h standup").ok();
    first.kill();
    // As if two hours had passed.
    server.sql(&url, "UPDATE hubbub.job SET due_ms = due_ms - 7200000");
    let second = fresh(&url, "beta");
    let mut eve = subscriber(&second, "ops since=1h");
    eve.set_patience(2 * wait::PATIENCE);
    assert_eq!(eve.message().line, "[ops] bob: standup");
    assert_eq!(fresh(&url, "alpha").client(Encoding::Json).ask("schedules").rows().len(), 0);
}

#[test]
fn another_server_has_the_jobs_of_a_lost_one() {
    let Some(server) = postgres::shared() else { return };
    let (url, group) = (server.database(), "logs.shop group=workers ack=on");
    let first = fresh(&url, "alpha");
    drop(subscriber(&first, group));
    insist(&mut first.client(Encoding::Json), "resize");
    first.kill();
    assert_eq!(subscriber(&fresh(&url, "beta"), group).message().get("data"), "resize");
}

#[test]
fn a_wrong_address_is_told_without_its_password() {
    let Some(server) = postgres::shared() else { return };
    let url = server.url("absent").replace('@', ":sesame@") + "?password=sesame";
    let log = on(&url, hub::builder()).try_start().err().unwrap();
    assert!(log.contains("does not exist") && !log.contains("sesame"), "{log}");
    let checked = crate::moving::hubbubd(["check", "--store", &url]);
    assert!(checked.ok().contains("hubbub:***@") && !checked.ok().contains("sesame"), "{checked:?}");
}

#[test]
fn only_keep_none_removes_a_retention() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let [alpha, beta] = ["alpha", "beta"].map(|name| fresh(&url, name));
    for (hub, line, rule) in [
        (&alpha, "create o keep=1h", "t|3600000"),
        (&beta, "create o hi", "t|3600000"),
        (&alpha, "create o keep=none", "f|"),
    ] {
        hub.operator().ask(line).ok();
        assert_eq!(
            server.sql(&url, "SELECT kept, keep_ms FROM hubbub.channel WHERE name = 'o'"),
            rule,
            "{line}"
        );
    }
}

#[test]
fn a_server_that_was_away_delivers_a_new_channel_from_its_first_message() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let [alpha, beta] = ["alpha", "beta"].map(|name| fresh(&url, name));
    let mut reader = subscriber(&beta, "logs.>");
    beta.process().pause();
    insist(&mut alpha.client(Encoding::Json), "first");
    server.wait_for(
        &url,
        "SELECT 1 FROM hubbub.history WHERE message = 'first' AND time < now() - interval '6s'",
    );
    beta.process().signal(rustix::process::Signal::CONT);
    assert_eq!(reader.message().get("data"), "first");
}

#[test]
fn channels_that_leave_the_memory_do_not_repeat_their_messages() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let (alpha, beta) =
        (fresh(&url, "alpha"), on(&url, hub::builder().name("beta")).args(["--max-channels", "20"]).start());
    let (mut writer, mut reader) = (alpha.client(Encoding::Json), subscriber(&beta, "logs.>"));
    (0..40).for_each(|n| drop(writer.ask(&format!("publish logs.{n} x"))));
    let heard: std::collections::BTreeSet<String> = (0..40).map(|_| reader.message().line).collect();
    assert_eq!(heard.len(), 40);
    insist(&mut writer, "last");
    assert_eq!(reader.message().get("data"), "last");
}

#[test]
fn the_channels_of_a_stopped_server_are_listed() {
    let Some(server) = postgres::shared() else { return };
    let url = server.database();
    let [mut alpha, beta] = ["alpha", "beta"].map(|name| fresh(&url, name));
    for channel in ["ops.b", "ops.a", "ops-x", "web"] {
        alpha.client(Encoding::Json).ask(&format!("publish {channel} x")).ok();
    }
    alpha.terminate();
    assert!(alpha.wait_end().success());

    let names = |command: &str| -> Vec<_> {
        let list = beta.client(Encoding::Json).ask(command).json()["channels"].clone();
        list.as_array().unwrap().iter().map(|row| row["name"].clone()).collect()
    };
    assert_eq!(names("channels"), ["ops-x", "ops.a", "ops.b", "web"]);
    assert_eq!(names("channels ops.*"), ["ops.a", "ops.b"]);
    assert_eq!(names("channels web"), ["web"]);
}
