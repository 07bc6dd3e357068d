//! Several teams and several senders on one hub.

use crate::fixture::{Fixture, NOTHING, Webhook, text};
use hubbub_simulation::{DAY, HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::Client;
use serde_json::{Value, json};

simulate!(
    later_step_makes_an_alert_mine_only_once_it_has_paged,
    outsider_is_reported_once_per_action,
    earlier_silence_is_reported_once_and_without_a_sound,
    resolution_is_reported_unless_it_is_the_openers,
    substitute_joins_a_team_only_during_the_override,
    policy_that_names_nobody_belongs_to_those_without_a_team,
    #[ignore = "slow system test"]
    notice_about_an_outsider_waits_for_the_morning,
    notice_about_an_outsider_never_calls,
    credential_that_cannot_read_changes_only_its_accounts_alerts,
    runaway_script_leaves_room_for_other_tokens,
    whoever_gives_a_shift_away_is_not_its_backup,
    daily_take_over_lists_what_is_unresolved,
    alert_that_can_wait_does_not_escalate_at_night,
);

const TEXTS: &str = "2010-04-01/Accounts/AC1/Messages.json";
const CALLS: &str = "2010-04-01/Accounts/AC1/Calls.json";

/// Starts a hub on which ann is paged for `db` and bob for `web`. The admin follows after an hour.
fn start(world: &World) -> (Fixture, [Webhook; 2]) {
    let mut f = Fixture::with_accounts(world.hub().args(["--base-url=https://hub.example.org"]));
    let people = ["ann", "bob"].map(|name| f.person(name));
    f.contact("root", "root", "");
    f.run("policy set db channels=db repeat=1d person:ann 1h=admins");
    f.run("policy set web channels=web repeat=1d person:bob 1h=admins");
    (f, people)
}

fn login(f: &mut Fixture, name: &str) -> Client {
    let token = f.token(name);
    f.login(&token)
}

/// Returns the keys of the alerts that a client lists. Those of others are in parentheses.
fn listed(client: &mut Client) -> String {
    let reply = client.call("alerts");
    let describe = |alert: &Value| {
        let key = text(&alert["key"]);
        if alert["mine"] == true {
            key
        } else {
            format!("({key})")
        }
    };
    let alerts = reply.json()["alerts"].as_array().unwrap().iter();
    let ordinary = alerts.filter(|it| it["channel"] != "$sys.alerts");
    Vec::from_iter(ordinary.map(describe)).join(" ")
}

/// Returns the texts with `phrase` that a webhook has got.
fn told(f: &mut Fixture, webhook: &Webhook, phrase: &str) -> Vec<String> {
    f.wait_until_idle(webhook);
    let requests = Receiver.take(&webhook.path);
    let texts = requests.iter().map(|it| text(&it.json()["data"]));
    texts.filter(|it| it.contains(phrase)).collect()
}

fn later_step_makes_an_alert_mine_only_once_it_has_paged(world: &World) {
    let (mut f, [ann, _]) = start(world);
    f.run("alert open db key=disk disk full");
    world.fast_forward(30 * MINUTE);
    f.run("alert open web key=slow slow");
    assert_eq!(listed(&mut login(&mut f, "ann")), "disk (slow)");
    assert_eq!(listed(&mut login(&mut f, "root")), "(slow) (disk)");
    assert_eq!(listed(&mut f.operator), "slow disk");

    world.fast_forward(31 * MINUTE);
    let mut root = login(&mut f, "root");
    assert_eq!(listed(&mut root), "disk (slow)");
    root.call("alert ack db disk").ok();
    world.advance(10 * SECOND);
    assert_eq!(told(&mut f, &ann, "of yours"), NOTHING);
}

fn outsider_is_reported_once_per_action(world: &World) {
    let (mut f, [ann, bob]) = start(world);
    let mut outsider = login(&mut f, "bob");
    for number in 0..12 {
        f.run(&format!("alert open db key=k{number} host {number}"));
    }
    for number in 0..12 {
        outsider.call(&format!("alert ack db k{number}")).ok();
    }
    // The notice survives a crash.
    f.hub.kill();
    let mut f = Fixture::start(world.hub());
    world.advance(MINUTE);
    let notices = told(&mut f, &ann, "of yours");
    assert_eq!(notices.len(), 1, "{notices:?}");
    assert!(notices[0].starts_with("bob has acknowledged 12 alerts of yours:\n- host "));
    assert!(notices[0].contains("\n- and 2 more\n"));
    assert!(
        Receiver
            .take("root")
            .iter()
            .all(|it| !text(&it.json()["data"]).contains("yours"))
    );

    f.run("alert open web key=slow slow");
    login(&mut f, "root").call("silence > 2h").ok();
    world.advance(MINUTE);
    let notices = told(&mut f, &bob, "of yours");
    assert_eq!(notices.len(), 1, "{notices:?}");
    assert!(notices[0].starts_with("root has silenced 1 alert of yours for "));
    assert_eq!(told(&mut f, &ann, "of yours"), NOTHING);
}

fn earlier_silence_is_reported_once_and_without_a_sound(world: &World) {
    let (mut f, [ann, _]) = start(world);
    f.sent(&ann);
    login(&mut f, "bob").call("silence db 8h").ok();
    for key in ["a", "b", "c"] {
        f.run(&format!("alert open db key={key} disk {key}"));
        world.advance(10 * SECOND);
    }
    let notices = Receiver.take("ann");
    assert_eq!(notices.len(), 1);
    let notice = notices[0].json();
    assert!(text(&notice["data"]).starts_with("bob has silenced 1 alert of yours for 8 hours"));
    assert_eq!(notice["headers"]["priority"], "2");

    f.run("alert open db key=d priority=5 worse");
    world.advance(10 * SECOND);
    assert_eq!(told(&mut f, &ann, "- worse").len(), 1);
}

fn resolution_is_reported_unless_it_is_the_openers(world: &World) {
    let (mut f, [ann, _]) = start(world);
    let [mut script, mut guesser] = ["script", "guesser"].map(|it| f.account(it, "can=write=db"));
    for key in ["own", "guessed"] {
        script.call(&format!("alert open db key={key} {key}")).ok();
    }
    guesser.call("alert open db key=own own").ok();
    script.call("alert resolve db own").ok();
    guesser.call("alert open db key=guessed guessed").ok();
    guesser.call("alert resolve db guessed").ok();
    f.run("alert open db key=foreign foreign");
    login(&mut f, "root").call("alert resolve db foreign").ok();
    world.advance(10 * SECOND);

    let mut notices = told(&mut f, &ann, "of yours");
    notices.sort();
    assert_eq!(notices.len(), 2, "{notices:?}");
    assert!(notices[0].contains("has resolved 1 alert of yours:\n- guessed"));
    assert!(notices[1].starts_with("root has resolved 1 alert of yours:\n- foreign"));
}

fn substitute_joins_a_team_only_during_the_override(world: &World) {
    let (mut f, [_, bob]) = start(world);
    let cat = f.person("cat");
    f.run("rotation set db every=7d from=00:00 tz=UTC ann cat");
    f.run("policy set db channels=db repeat=1d rotation:db 5m=rotation:db+1");
    f.run("rotation override db bob from=2035-01-03T00:00 for=1d");
    f.run("alert open db key=disk disk full");
    world.fast_forward(10 * MINUTE);
    assert_eq!(f.pages(&cat), ["alert.escalated disk full"]);
    assert_eq!(f.pages(&bob), NOTHING);
    assert_eq!(listed(&mut login(&mut f, "bob")), "(disk)");

    f.run("alert ack db disk");
    world.fast_forward(2 * DAY);
    assert_eq!(listed(&mut login(&mut f, "bob")), "disk");
}

fn policy_that_names_nobody_belongs_to_those_without_a_team(world: &World) {
    let (mut f, _) = start(world);
    f.pager("noc", "chat", "");
    f.run("alert open noc key=link link down");
    assert_eq!(listed(&mut f.account("cat", "role=member")), "link");
    assert_eq!(listed(&mut login(&mut f, "ann")), "(link)");
}

fn notice_about_an_outsider_waits_for_the_morning(world: &World) {
    let (mut f, _) = start(world);
    f.run("account add cat role=member");
    let cat = f.contact("cat", "cat", "hours=8-22 tz=UTC");
    f.run("policy set db channels=db person:cat");
    f.run("alert open db key=disk priority=5 disk full");
    world.advance(SECOND);
    assert_eq!(told(&mut f, &cat, "disk full").len(), 1);

    login(&mut f, "bob").call("alert ack db disk").ok();
    world.fast_forward(7 * HOUR);
    assert!(Receiver.take("cat").is_empty());
    world.fast_forward(2 * HOUR);
    assert_eq!(told(&mut f, &cat, "of yours").len(), 1);
}

fn notice_about_an_outsider_never_calls(world: &World) {
    let (mut f, _) = start(world);
    f.run("provider set twilio http://AC1:secret@127.0.0.1:8080 from=+12025550100");
    f.run("account add cat role=member");
    f.run("contact add person=cat call:+12025550142");
    f.run("contact add person=cat sms:+12025550142");
    f.run("policy set db channels=db person:cat");
    f.run("alert open db key=disk disk full");
    world.advance(MINUTE);
    assert_eq!([CALLS, TEXTS].map(|it| Receiver.take(it).len()), [1, 1]);

    login(&mut f, "bob").call("alert ack db disk").ok();
    world.advance(MINUTE);
    assert_eq!([CALLS, TEXTS].map(|it| Receiver.take(it).len()), [0, 1]);
}

fn credential_that_cannot_read_changes_only_its_accounts_alerts(world: &World) {
    let (mut f, _) = start(world);
    let mut script = f.account("script", "can=write=db");
    let id = f.run("alert open db key=disk disk full")["alert"]["id"].clone();
    for action in ["ack", "resolve"] {
        for selector in ["", " disk"] {
            let reply = script.call(&format!("alert {action} db{selector}"));
            assert_eq!(reply.code(), "not-allowed");
        }
        let guess = json!({"op": "alert", "action": action, "channel": "db", "alert_id": id});
        assert_eq!(script.call_json(guess).code(), "not-allowed");
    }
    assert_eq!(f.alert("db", "disk")["state"], "open");

    script.call("alert open db key=backup failed").ok();
    let mut other_token = login(&mut f, "script");
    other_token.call("alert resolve db backup").ok();
}

fn runaway_script_leaves_room_for_other_tokens(world: &World) {
    let mut f = Fixture::with_accounts(world.hub().args(["--user-messages=10"]));
    let mut runaway = f.account("ann", "role=member");
    let mut other = login(&mut f, "ann");
    let url = text(&other.call("monitor add backup every=1d").json()["ping_url"]);
    f.run("alert open db key=disk disk full");

    for _ in 0..100 {
        runaway.call("publish logs again");
    }
    assert_eq!(runaway.call("publish logs again").code(), "rate-limited");
    other.call("alert open db key=replica replica lags").ok();
    other.call("alert ack db disk").ok();
    let ping = format!("POST {}", &url[url.find("/v1/").unwrap()..]);
    assert_eq!(f.hub.http(&ping, &[], "").status, 200);
}

fn whoever_gives_a_shift_away_is_not_its_backup(world: &World) {
    let (mut f, [ann, bob]) = start(world);
    let cat = f.person("cat");
    f.run("rotation set ops every=1d from=00:00 tz=UTC ann bob cat");
    f.run("policy set db channels=db repeat=1d rotation:ops 5m=rotation:ops+1");
    let reply = f.run("rotation override ops bob for=1h");
    assert!(reply["changes"][1].is_null(), "{reply}");

    f.run("alert open db key=disk disk full");
    world.fast_forward(10 * MINUTE);
    assert_eq!(f.pages(&bob), ["alert.opened disk full"]);
    assert_eq!(f.pages(&cat), ["alert.escalated disk full"]);
    assert_eq!(f.pages(&ann), NOTHING);

    let reply = f.run("rotation override ops cat for=30m");
    assert!(text(&reply["changes"][1]).starts_with("nobody is left to back up cat"));
    assert_eq!(
        reply["changes"][2],
        "this takes over from bob during override 1"
    );
}

fn daily_take_over_lists_what_is_unresolved(world: &World) {
    let (mut f, [ann, bob]) = start(world);
    f.run("rotation set east hours=0-12 tz=UTC ann");
    f.run("rotation set west hours=12-24 tz=UTC bob");
    f.run("policy set db channels=db rotation:east,rotation:west");
    world.fast_forward(DAY + HOUR);
    told(&mut f, &bob, "");

    f.run("alert open db key=disk disk full");
    let mut client = login(&mut f, "ann");
    client
        .call("alert ack db key=disk for=3d note=ordered")
        .ok();
    client.call("alert note db key=disk arrives today").ok();
    world.fast_forward(12 * HOUR);
    assert_eq!(
        told(&mut f, &bob, "now on call"),
        ["You are now on call for db.\n\nUnresolved alerts:\n\
          - disk full (db), acknowledged by ann\n  Note from ann: arrives today"]
    );

    f.run("alert resolve db disk");
    told(&mut f, &ann, "");
    world.fast_forward(DAY);
    assert_eq!(told(&mut f, &ann, "now on call"), NOTHING);
}

fn alert_that_can_wait_does_not_escalate_at_night(world: &World) {
    let (mut f, [ann, _]) = start(world);
    f.run("account add cat role=member");
    let cat = f.contact("cat", "cat", "hours=8-22 tz=UTC");
    f.run("policy set db channels=db repeat=1d person:cat 30m=person:ann");
    f.run("alert open db key=docs priority=3 stale docs");
    f.run("alert open db key=disk priority=4 disk full");
    world.fast_forward(7 * HOUR);
    assert_eq!(f.pages(&ann), ["alert.escalated disk full"]);
    assert_eq!(f.alert("db", "docs")["paging"], "quiet-hours");

    // The first step gets its full time in the morning.
    f.run("alert ack db disk");
    world.fast_forward(HOUR + 29 * MINUTE);
    assert_eq!(f.pages(&cat), ["alert.opened stale docs"]);
    assert_eq!(f.pages(&ann), NOTHING);
    world.fast_forward(2 * MINUTE);
    assert_eq!(f.pages(&ann), ["alert.escalated stale docs"]);
}
