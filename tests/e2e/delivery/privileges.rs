//! Nobody can grant themselves a right, or escape a limit by making the hub write for them.

use crate::delivery::fixture::{Fixture, text};
use hubbub_tests::{Client, Storage, hub, on_every_store};
use serde_json::json;

on_every_store!(
    channel_owner_cannot_remove_the_alerts_of_others,
    channel_owner_cannot_lock_out_the_schedules_of_others,
    one_reporter_cannot_suppress_the_pages_of_another,
    following_a_channel_does_not_let_a_reader_acknowledge,
    channels_of_admins_and_of_later_rules_are_exempt_from_disk_limit,
    edit_cannot_outgrow_history,
);

/// Returns the id of the first message of a channel.
fn first_id(client: &mut Client, channel: &str) -> String {
    text(&client.call(&format!("history {channel}")).json()["messages"][0]["id"])
}

fn following_a_channel_does_not_let_a_reader_acknowledge(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    let mut reader = f.account("reader", "can=read=ops");
    let phone = f.contact("reader", "phone");
    f.contact("root", "pager");
    reader.call("conversation add ops notify=all").ok();
    f.run("policy set ops channels=ops admins 1h=person:reader");
    f.run("alert open ops key=a fire");
    assert_eq!(f.sent(&phone), ["alert.opened fire"]);
    assert_eq!(reader.call("alert ack ops a").code(), "not-allowed");

    // The right that a page gives outlasts the end of the shift.
    f.run("policy set ops person:reader");
    f.run("alert open ops key=b flood");
    f.sent(&phone);
    f.run("policy delete ops");
    reader.call("alert ack ops b").ok();
}

#[test]
fn reader_cannot_flood_channel_with_snoozes() {
    let mut f = Fixture::with_accounts(hub::builder());
    let mut reader = f.account("reader", "can=read=ops");
    f.contact("reader", "phone");
    f.run("policy set ops channels=ops person:reader");
    f.run(&format!("alert open ops key=a {}", "x".repeat(4_000)));
    for _ in 0..7 {
        reader.call("alert ack ops key=a for=1h").ok();
    }
    assert_eq!(reader.call("alert ack ops key=a for=1h").code(), "too-many");
    reader.call("alert ack ops a").ok();
}

#[test]
fn text_that_hub_repeats_is_charged_to_rate_limit() {
    let mut f = Fixture::with_accounts(hub::builder().args(["--user-bytes", "30"]));
    let long = "x".repeat(3_900);
    let publish =
        |headers| json!({"op": "publish", "channel": "ops", "data": "x", "headers": headers});
    let ack = json!({"op": "alert", "action": "ack", "channel": "ops", "key": "a"});
    let snooze = publish(json!({"alert": "acked", "sequence": "b", "alert-for": "1h"}));
    let untitled = publish(json!({"alert": "acked", "sequence": "c"}));
    f.run(&format!("alert open ops key=a {long}"));
    f.run(&format!("alert open ops key=b {long}"));
    f.run(&format!("alert open ops key=c title={long} x"));

    for (name, command) in [("ann", ack), ("bob", snooze), ("eve", untitled)] {
        let mut member = f.account(name, "role=member");
        member.call_json(command).ok();
        assert_eq!(
            member.call("publish ops x").code(),
            "rate-limited",
            "{name}"
        );
    }
}

fn edit_cannot_outgrow_history(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub().args(["--history-bytes", "8KiB"]));
    let mut eve = f.account("eve", "role=member");
    f.run("create durable keep=1d/8KiB");
    for channel in ["durable", "plain"] {
        eve.call(&format!("publish {channel} x")).ok();
        let id = first_id(&mut eve, channel);
        let edit = |bytes| format!("edit {channel} {id} {}", "x".repeat(bytes));
        eve.call(&edit(4_000)).ok();
        assert_eq!(eve.call(&edit(9_000)).code(), "too-large");

        f.run(&format!("publish {channel} {}", "x".repeat(3_000)));
        eve.call(&format!("publish {channel} x")).ok();
        let id = text(&f.run(&format!("history {channel}"))["messages"][2]["id"]);
        let edit = |bytes| format!("edit {channel} {id} {}", "y".repeat(bytes));
        assert_eq!(eve.call(&edit(500)).code(), "too-large");
        eve.call(&edit(10)).ok();
        assert_eq!(eve.call(&edit(20)).code(), "too-large");
        eve.call(&edit(10)).ok();
    }
}

#[test]
fn edits_count_toward_quota_of_direct_messages() {
    let mut f = Fixture::with_accounts(hub::builder());
    let mut eve = f.account("eve", "role=member");
    eve.call("msg root x").ok();
    let channel = text(&eve.call("conversations").json()["conversations"][0]["channel"]);
    let id = first_id(&mut eve, &channel);
    let edit =
        json!({"op": "edit", "channel": channel, "message_id": id, "data": "x".repeat(500_000)});
    for _ in 0..8 {
        eve.call_json(edit.clone()).ok();
    }
    assert_eq!(eve.call_json(edit).code(), "too-many");
}

#[test]
fn dead_letters_of_account_are_bounded_by_disk_limit() {
    let mut f = Fixture::with_accounts(hub::builder().args(["--history-disk-bytes=30000"]));
    let mut eve = f.account("eve", "role=member");
    for group in ["a", "b"] {
        eve.call(&format!(
            "subscribe jobs.{group} group={group} ack=on attempts=1"
        ))
        .ok();
        f.publish(&format!("jobs.{group}"), &"x".repeat(20_000), json!({}));
        let delivery = text(eve.message().get("delivery"));
        eve.call(&format!("nack {delivery}")).ok();
    }
    f.hub.wait_for_log("discard");
}

#[test]
fn forged_hop_count_suppresses_neither_page_nor_follow_up() {
    let mut f = Fixture::start(hub::builder());
    let hook = f.webhook("ops", "hook", "");
    let forge = |f: &Fixture, hops: u8, arguments: &str| {
        let request = format!("POST /v1/alert?channel=ops&key=a&{arguments}");
        f.hub
            .http(&request, &[&format!("Hubbub-Hops: {hops}")], "")
            .ok();
    };

    // A hub that received this page would not route it.
    forge(&f, 2, "action=open&text=decoy");
    assert_eq!(f.sent(&hook), ["alert.opened decoy"]);
    f.run("alert open ops key=a priority=5 fire");
    assert_eq!(f.sent(&hook), ["alert.opened fire"]);

    forge(&f, 3, "action=open&text=decoy&priority=1");
    assert_eq!(f.alert("ops", "a")["priority"], 5);
    forge(&f, 3, "action=resolve");
    assert_eq!(f.sent(&hook), ["alert.resolved fire"]);
}

fn channels_of_admins_and_of_later_rules_are_exempt_from_disk_limit(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    let mut eve = f.account("eve", "role=member");
    f.run("create ops keep=none");
    eve.call("alert open ops fire").ok();
    eve.call("create notes keep=forever").ok();
    eve.call("create ruled keep=forever").ok();
    drop(f);

    let _hub = storage.hub().args(["--keep=ruled=forever"]).start();
    let limited = storage.sql("SELECT name FROM channel WHERE disk_share IS NOT NULL");
    assert_eq!(limited, ["notes"]);
}

#[test]
fn member_is_warned_that_disk_limit_overrides_retention() {
    let mut f = Fixture::with_accounts(hub::builder());
    let mut eve = f.account("eve", "role=member");
    let create = "create notes keep=forever";
    for _ in 0..2 {
        assert!(text(&eve.call(create).json()["warning"]).contains("disk limit"));
    }
    assert!(!text(&f.run(create)["warning"]).contains("disk limit"));
    assert!(eve.call(create).json()["warning"].is_null());
}

fn one_reporter_cannot_suppress_the_pages_of_another(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    let mut eve = f.account("eve", "role=member");
    let hook = f.pager("ops", "hook", "0s");
    eve.call("alert open ops key=a decoy").ok();
    assert_eq!(f.sent(&hook), ["alert.opened decoy"]);
    f.run("alert open ops key=a priority=5 fire");
    assert_eq!(f.sent(&hook), ["alert.opened fire"]);
    eve.call("alert open ops key=a priority=1 fire").ok();
    assert_eq!(f.alert("ops", "a")["priority"], 5);

    // Only the first report ends an acknowledgment.
    eve.call("alert open db key=a fire").ok();
    for state in ["open", "acked"] {
        eve.call("alert ack db a").ok();
        eve.call("alert open db key=a fire").ok();
        f.run("alert open db key=a fire");
        assert_eq!(f.alert("db", "a")["state"], state);
    }
}

fn channel_owner_cannot_remove_the_alerts_of_others(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    let mut eve = f.account("eve", "role=member");
    eve.call("create ops").ok();
    eve.call("alert open ops key=own smoke").ok();
    eve.call("alert open ops key=shared decoy").ok();
    for key in ["shared", "other"] {
        f.run(&format!("alert open ops key={key} fire"));
        assert_eq!(eve.call("private create ops").code(), "not-allowed");
        assert_eq!(eve.call("delete ops").code(), "not-allowed");
        f.run(&format!("alert resolve ops {key}"));
    }
    eve.call("private create ops").ok();
    eve.call("delete ops").ok();
}

fn channel_owner_cannot_lock_out_the_schedules_of_others(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    let mut eve = f.account("eve", "role=member");
    let mut bob = f.account("bob", "role=member");
    eve.call("create ops").ok();
    eve.call("schedule ops 1h own").ok();
    let id = text(&bob.call("schedule ops 1h other").json()["id"]);
    assert_eq!(eve.call("private create ops").code(), "not-allowed");

    bob.call(&format!("cancel {id}")).ok();
    eve.call("private create ops").ok();
}

#[test]
fn decoy_does_not_suppress_an_alert_from_another_hub() {
    let mut f = Fixture::with_accounts(hub::builder());
    let hook = f.webhook("ops", "hook", "");
    let mut eve = f.account("eve", "role=member");
    eve.call("alert open ops key=a decoy").ok();
    assert_eq!(f.sent(&hook), ["alert.opened decoy"]);

    let login = format!("Authorization: Bearer {}", f.token("root"));
    f.hub
        .http(
            "POST /ops/a",
            &[&login, "Alert: open", "Hubbub-Hops: 1"],
            "fire",
        )
        .ok();
    assert_eq!(f.sent(&hook), ["alert.opened fire"]);
}

#[test]
fn deleting_a_report_keeps_the_same_report_of_another_account() {
    let mut f = Fixture::with_accounts(hub::builder());
    let mut eve = f.account("eve", "role=member");
    eve.call("alert open ops key=a fire").ok();
    eve.call("alert ack ops a").ok();
    f.run("alert open ops key=a fire");

    let id = text(&f.run("history ops")["messages"][0]["id"]);
    eve.call(&format!("redact ops {id}")).ok();
    assert_eq!(f.run("history ops")["messages"][2]["data"], "fire");
}

#[test]
fn schedule_is_listed_under_its_account() {
    let mut f = Fixture::with_accounts(hub::builder());
    let mut eve = f.account("eve", "role=member");
    eve.call("name deploy-bot").ok();
    eve.call("schedule ops 1h later").ok();
    assert_eq!(f.run("schedules")["schedules"][0]["from"], "eve");
}
