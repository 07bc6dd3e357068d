//! Storms of alerts: priorities, bundles and quotas.

use crate::fixture::{Fixture, NOTHING, Webhook, summary};
use hubbub_shared::protocol::limits::{
    MAX_ALERTS_PER_CHANGE, MAX_ALERTS_PER_TENANT, MAX_RESOLVED_ALERTS_PER_TENANT,
    RESERVED_ALERTS_PER_PRIORITY,
};
use hubbub_simulation::{MINUTE, Receiver, SECOND, World, seeds, simulate};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Backend, Client};
use serde_json::{Value, json};

simulate!(
    person_gets_the_worst_alert_at_once_and_the_rest_in_bundles,
    bundle_outlives_the_page_that_was_to_count_it,
    storm_does_not_hide_the_alert_of_another_sender,
    stream_of_critical_alerts_does_not_starve_a_lower_priority,
    stream_of_critical_alerts_does_not_starve_a_retry,
    streams_of_several_senders_do_not_starve_another,
    one_failure_after_a_storm_holds_no_page_for_long,
    program_gets_every_page_in_the_order_of_priority,
    resolved_storm_stops_paging,
    end_of_bundled_alerts_is_told_in_a_bundle,
    reopened_alert_is_not_counted_as_ended,
    resolution_of_a_deleted_alert_waits_for_its_bundled_successor,
    resolution_survives_a_second_deletion,
    last_notification_about_a_flapping_alert_is_true,
    quota_has_room_for_higher_priorities_and_spares_other_messages,
    one_command_acknowledges_many_alerts_in_few_commits,
    reply_has_every_alert_that_was_changed,
    change_of_many_alerts_stops_at_the_first_that_is_refused,
    change_of_the_configuration_replans_only_the_alerts_that_it_affects,
    resolved_alerts_stay_near_their_limit,
);

fn change(state: &str, key: &str, priority: u8) -> Value {
    let headers = json!({"alert": state, "sequence": key, "priority": priority.to_string()});
    json!({"op": "publish", "channel": "ops", "data": key, "headers": headers})
}

fn storm(state: &str, count: usize, priority: u8) -> Vec<Value> {
    let keys = (0..count).map(|number| format!("p{priority}-{number}"));
    keys.map(|key| change(state, &key, priority)).collect()
}

/// Sends commands without waiting in between. Returns whether each has succeeded.
fn pipeline(client: &mut Client, commands: Vec<Value>) -> Vec<bool> {
    let mut results = vec![false; commands.len()];
    let mut lines = String::new();
    for (index, mut command) in commands.into_iter().enumerate() {
        command["id"] = index.into();
        lines += &format!("{command}\n");
    }
    client.socket().send(lines);
    for _ in 0..results.len() {
        let reply: Value = serde_json::from_str(&client.socket().expect_line()).unwrap();
        results[reply["re"].as_u64().unwrap() as usize] = reply["error"].is_null();
    }
    results
}

fn page_ann(f: &mut Fixture) -> Webhook {
    f.run("account add ann can=read=ops");
    let phone = f.contact("ann", "phone", "");
    f.run("policy set ops channels=ops person:ann");
    phone
}

/// Returns the number of notifications that a target has received, and of the pages in them.
fn count_pages(webhook: &Webhook) -> (usize, u64) {
    let requests = Receiver.take(&webhook.path);
    let more = |event: Value| event["more"].as_u64().unwrap_or(0);
    let pages = requests.iter().map(|request| 1 + more(request.json()));
    (requests.len(), pages.sum())
}

fn person_gets_the_worst_alert_at_once_and_the_rest_in_bundles(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let beta = world.hub_named("beta").start();
    let phone = page_ann(&mut f);
    pipeline(&mut f.operator, storm("open", 100, 3));
    pipeline(&mut beta.operator(), storm("open", 100, 2));
    world.advance(SECOND);
    let (early, early_pages) = count_pages(&phone);

    f.run("alert open ops priority=max outage");
    world.advance(SECOND / 2);
    let requests = Receiver.take(&phone.path);
    assert_eq!(
        Vec::from_iter(requests.iter().map(summary)),
        ["alert.opened outage"]
    );

    world.advance(MINUTE);
    let (late, late_pages) = count_pages(&phone);
    assert!(early + late < 15, "{early} and {late} notifications");
    assert_eq!(early_pages + late_pages, 200);
    assert_eq!(f.alert("ops", "p2-50")["deliveries"][0]["state"], "bundled");

    world.fast_forward(6 * MINUTE);
    let (notifications, repeats) = count_pages(&phone);
    assert!(notifications < 15, "{notifications} notifications");
    assert_eq!(repeats, 201);
}

fn bundle_outlives_the_page_that_was_to_count_it(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = page_ann(&mut f);
    f.respond(&phone, Response::RetryAfter(20));
    pipeline(&mut f.operator, storm("open", 30, 4));
    world.advance(2 * SECOND);
    Receiver.take(&phone.path);

    f.respond(&phone, Response::Hold);
    let leader = f.next(&phone).json();
    assert_eq!(leader["more"], 29);
    f.run(&format!(
        "alert ack ops {}",
        leader["data"].as_str().unwrap()
    ));
    f.respond(&phone, Response::OK);
    f.hub.kill();

    let _hub = world.hub().start();
    world.advance(30 * SECOND);
    assert_eq!(count_pages(&phone), (1, 29));
}

fn storm_does_not_hide_the_alert_of_another_sender(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = page_ann(&mut f);
    let mut noisy = f.account("noisy", "can=write=ops");
    pipeline(&mut noisy, storm("open", 100, 5));
    f.run("alert open ops priority=max outage");
    world.advance(25 * SECOND);
    assert!(f.sent(&phone).contains(&"alert.opened outage".to_owned()));

    // Neither does it hide a lower priority, at which it has older pages, or the repeat of that.
    pipeline(&mut noisy, storm("open", 30, 4));
    pipeline(
        &mut noisy,
        (0..30).map(|n| change("open", &n.to_string(), 5)).collect(),
    );
    f.run("alert open ops error");
    world.advance(45 * SECOND);
    assert!(f.sent(&phone).contains(&"alert.opened error".to_owned()));
    world.fast_forward(6 * MINUTE);
    assert!(f.sent(&phone).contains(&"alert.repeated error".to_owned()));
}

fn stream_of_critical_alerts_does_not_starve_a_lower_priority(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = page_ann(&mut f);
    for number in 0..23 {
        pipeline(
            &mut f.operator,
            vec![change("open", &number.to_string(), 5)],
        );
        match number {
            ..17 => world.advance(SECOND / 5),
            17 => {
                world.advance(3 * SECOND);
                f.run("alert open ops error");
            }
            _ => world.advance(10 * SECOND),
        }
    }
    let sent = Vec::from_iter(Receiver.take(&phone.path).iter().map(summary));
    assert_eq!(sent.len(), 24, "{sent:?}");
    assert!(sent.contains(&"alert.opened error".to_owned()));
}

fn stream_of_critical_alerts_does_not_starve_a_retry(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = page_ann(&mut f);
    f.respond(&phone, Response::Status(500));
    f.run("alert open ops key=error error");
    world.advance(25 * SECOND);
    f.respond(&phone, Response::OK);

    pipeline(&mut f.operator, storm("open", 19, 5));
    for number in 0..5 {
        world.advance(10 * SECOND);
        f.run(&format!("alert open ops priority=5 critical {number}"));
    }
    assert_eq!(
        f.alert("ops", "error")["deliveries"][0]["state"],
        "accepted"
    );
}

fn one_failure_after_a_storm_holds_no_page_for_long(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = page_ann(&mut f);
    for number in 0..19 {
        f.run(&format!("alert open ops priority=5 critical {number}"));
        f.sent(&phone);
    }
    f.respond(&phone, Response::Status(500));
    f.run("alert open ops key=blip priority=5 blip");
    f.wait_until_failing(&phone);
    f.run("alert ack ops blip");
    f.respond(&phone, Response::OK);

    f.run("alert open ops key=error error");
    world.advance(42 * SECOND);
    assert_eq!(
        f.alert("ops", "error")["deliveries"][0]["state"],
        "accepted"
    );
}

fn streams_of_several_senders_do_not_starve_another(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = page_ann(&mut f);
    let mut senders = ["a", "b"].map(|name| f.account(name, "can=write=ops"));
    pipeline(&mut senders[0], storm("open", 25, 5));
    for second in 0..55 {
        if second == 10 {
            f.run("alert open ops error");
        }
        let key = format!("stream-{second}");
        pipeline(&mut senders[second % 2], vec![change("open", &key, 5)]);
        world.advance(SECOND);
    }
    let sent = Vec::from_iter(Receiver.take(&phone.path).iter().map(summary));
    assert!(sent.contains(&"alert.opened error".to_owned()), "{sent:?}");
    assert!(sent.len() < 30, "{sent:?}");
}

#[test]
#[ignore = "slow system test"]
fn random_storms_ring_rarely_and_hold_no_page_for_long() {
    for seed in seeds(3) {
        World::run(Backend::Sqlite, seed, |world| {
            let mut f = Fixture::with_accounts(world.hub());
            let phone = page_ann(&mut f);
            let names = (0..fastrand::u8(1..8)).map(|number| format!("s{number}"));
            let mut senders = Vec::from_iter(names.map(|name| f.account(&name, "can=write=ops")));
            let max_priority = fastrand::u8(3..=5);

            let mut count = 0;
            for _ in 0..60 {
                for _ in 0..fastrand::u8(..4) {
                    count += 1;
                    let sender = fastrand::choice(&mut senders).unwrap();
                    let priority =
                        max_priority - fastrand::u8(..3).saturating_sub(fastrand::u8(..2));
                    pipeline(sender, vec![change("open", &count.to_string(), priority)]);
                }
                world.advance(SECOND);
            }
            let (early, early_pages) = count_pages(&phone);
            let limit = if max_priority == 3 { 20 } else { 35 };
            assert!(early < limit, "{early} notifications");

            world.advance(MINUTE);
            assert_eq!(early_pages + count_pages(&phone).1, count);
            let late = "SELECT updated_ms - queued_ms FROM alert_delivery WHERE updated_ms - queued_ms > 45000";
            assert_eq!(world.sql(late), NOTHING);
        });
    }
}

fn program_gets_every_page_in_the_order_of_priority(world: &World) {
    let mut f = Fixture::start(world.hub());
    let [hook] = f.escalation("ops", "", [("1m", "hook")]);
    f.run("silence ops 1h");
    pipeline(
        &mut f.operator,
        [storm("open", 150, 2), storm("open", 1, 5)].concat(),
    );

    // The timers of all alerts fire together.
    f.run("silence ops off");
    world.advance(MINUTE + 5 * SECOND);
    let requests = Receiver.take(&hook.path);
    assert_eq!(requests.len(), 151);
    assert_eq!(summary(&requests[0]), "alert.escalated p5-0");

    // So do the pages that have waited for their target.
    f.run("policy delete hook");
    f.respond(&hook, Response::RetryAfter(20));
    let hook = f.pager("ops", "hook", "");
    world.advance(3 * SECOND);
    pipeline(&mut f.operator, storm("open", 1, 4));
    Receiver.take(&hook.path);
    f.respond(&hook, Response::OK);
    let first = [(); 2].map(|()| summary(&f.next(&hook)));
    assert_eq!(first, ["alert.opened p5-0", "alert.opened p4-0"]);
}

fn resolved_storm_stops_paging(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = page_ann(&mut f);
    pipeline(&mut f.operator, storm("open", 100, 4));
    pipeline(&mut f.operator, storm("resolved", 100, 4));
    world.advance(30 * SECOND);

    // Each alert that was named in a page is resolved. Those that a page has counted get one more.
    let requests = Receiver.take(&phone.path);
    let has_bundle = requests.iter().any(|request| {
        summary(request).starts_with("alert.opened") && request.json()["more"].as_u64() > Some(0)
    });
    let mut sent = Vec::from_iter(requests.iter().map(summary));
    sent.retain(|event| event.starts_with("alert."));
    let (pages, resolutions): (Vec<_>, Vec<_>) = sent
        .iter()
        .partition(|event| event.starts_with("alert.opened"));
    assert!((1..=10).contains(&pages.len()), "{sent:?}");
    assert!(
        resolutions.len() <= pages.len() + usize::from(has_bundle),
        "{sent:?}"
    );
    for page in pages {
        assert!(resolutions.contains(&&page.replace("opened", "resolved")));
    }

    f.respond(&phone, Response::Status(503));
    f.run("alert open ops priority=max key=blip blip");
    f.wait_until_failing(&phone);
    Receiver.take(&phone.path);
    f.respond(&phone, Response::OK);
    f.run("alert resolve ops blip");
    assert_eq!(f.sent(&phone), NOTHING);
}

fn end_of_bundled_alerts_is_told_in_a_bundle(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = page_ann(&mut f);
    f.sent(&phone);
    pipeline(&mut f.operator, storm("open", 200, 4));
    world.advance(MINUTE);
    let (pages, alerts) = count_pages(&phone);
    assert_eq!(alerts, 200);

    pipeline(&mut f.operator, storm("resolved", 200, 4));
    world.advance(30 * SECOND);
    assert_eq!(count_pages(&phone), (pages + 1, 200));
    world.advance(5 * MINUTE);
    assert_eq!(f.sent(&phone), NOTHING);
}

fn reopened_alert_is_not_counted_as_ended(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = page_ann(&mut f);
    pipeline(&mut f.operator, storm("open", 100, 4));
    world.advance(61 * SECOND);
    pipeline(&mut f.operator, storm("resolved", 100, 4));
    world.advance(5 * SECOND);
    Receiver.take(&phone.path);

    pipeline(&mut f.operator, storm("open", 100, 4));
    world.advance(2 * MINUTE);
    let sent = f.sent(&phone);
    assert!(
        sent.iter().all(|event| event.starts_with("alert.opened")),
        "{sent:?}"
    );

    pipeline(&mut f.operator, storm("resolved", 100, 4));
    world.advance(30 * SECOND);
    assert_eq!(count_pages(&phone).1, 100);
}

fn resolution_of_a_deleted_alert_waits_for_its_bundled_successor(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = page_ann(&mut f);
    f.run("alert open ops key=p4-29 old");
    f.sent(&phone);
    f.respond(&phone, Response::Status(500));
    f.run("delete ops");
    f.next(&phone);
    f.respond(&phone, Response::OK);

    pipeline(&mut f.operator, storm("open", 30, 4));
    world.advance(MINUTE);
    assert_eq!(f.alert("ops", "p4-29")["deliveries"][0]["state"], "bundled");
    let sent = Vec::from_iter(Receiver.take(&phone.path).iter().map(summary));
    assert!(sent.iter().all(|event| event.starts_with("alert.opened")));

    f.run("alert resolve ops p4-29");
    world.advance(MINUTE);
    assert_eq!(f.sent(&phone), ["alert.resolved p4-29"]);
}

fn resolution_survives_a_second_deletion(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let phone = page_ann(&mut f);
    f.run("alert open ops key=disk full");
    f.sent(&phone);
    f.run("delete ops");
    f.run("create ops");
    f.run("delete ops");
    world.advance(MINUTE);
    assert_eq!(f.sent(&phone), ["alert.resolved full"]);
}

fn last_notification_about_a_flapping_alert_is_true(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let _beta = world.hub_named("beta").start();
    let phone = page_ann(&mut f);
    let log = f.webhook("ops", "log", "");
    let flap = [change("open", "link", 4), change("resolved", "link", 4)];

    for (count, last) in [(41, "alert.opened"), (42, "alert.resolved")] {
        pipeline(
            &mut f.operator,
            flap.iter().cycle().take(count).cloned().collect(),
        );
        world.advance(30 * SECOND);
        for webhook in [&phone, &log] {
            let requests = Receiver.take(&webhook.path);
            let types: Vec<_> = requests
                .iter()
                .map(|sent| sent.json()["type"].clone())
                .collect();
            assert_eq!(types.last().unwrap(), last, "{types:?}");
            assert!(webhook.id == phone.id || types.len() == 41, "{types:?}");
        }
    }
}

fn quota_has_room_for_higher_priorities_and_spares_other_messages(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut sender = f.account("monitoring", "can=write=ops");
    let opened = pipeline(&mut sender, storm("open", RESERVED_ALERTS_PER_PRIORITY, 3));
    assert!(opened.iter().all(|is_open| *is_open));
    world.sql(&format!(
        "UPDATE quota_usage SET used = {MAX_ALERTS_PER_TENANT} WHERE resource = 'alerts'"
    ));

    let note = json!({"op": "publish", "channel": "ops", "data": "a note"});
    let commands = vec![
        note.clone(),
        change("open", "another", 3),
        note,
        change("open", "error", 4),
        change("open", "critical", 5),
        change("open", "minor", 2),
        change("resolved", "p3-1", 3),
    ];
    assert_eq!(
        pipeline(&mut sender, commands),
        [true, false, true, true, true, false, true]
    );

    let token = f.token("monitoring");
    let other_script = pipeline(&mut f.login(&token), vec![change("open", "another", 3)]);
    assert_eq!(other_script, [true]);
}

/// Changes the alert `first` of `ops`, and `more_ids`. Returns the ids in the reply's `more`.
fn change_many(client: &mut Client, action: &str, first: u64, more_ids: &[u64]) -> Vec<u64> {
    let command = json!({
        "op": "alert", "action": action, "channel": "ops", "alert_id": first, "more_ids": more_ids,
        "note": "looking", "id": 0,
    });
    client.socket().send(format!("{command}\n"));
    let reply: Value = serde_json::from_str(&client.socket().expect_line()).unwrap();
    assert_eq!(reply["ok"]["alert"]["id"], first, "{reply}");
    let more = reply["ok"]["more"].as_array().into_iter().flatten();
    more.map(|other| other["alert"]["id"].as_u64().unwrap())
        .collect()
}

fn one_command_acknowledges_many_alerts_in_few_commits(world: &World) {
    let mut f = Fixture::start(world.hub());
    pipeline(&mut f.operator, storm("open", MAX_ALERTS_PER_CHANGE + 5, 3));
    world.advance(MINUTE);

    let commits = world.commit_count();
    let ids = Vec::from_iter(2..=MAX_ALERTS_PER_CHANGE as u64 + 5);
    let changed = change_many(&mut f.operator, "ack", 1, &ids);
    assert_eq!(changed, ids[..MAX_ALERTS_PER_CHANGE - 1]);
    assert!(world.commit_count() - commits < 10);
    assert_eq!(f.run("alerts > state=open")["total"], 5);
    assert_eq!(f.alert("ops", "p3-50")["events"][2]["note"], "looking");
}

fn reply_has_every_alert_that_was_changed(world: &World) {
    let mut f = Fixture::start(world.hub().args(["--max-queue", "1MiB"]));
    for index in 0..90 {
        f.run(&format!("alert open ops key={index} {}", "x".repeat(4_000)));
    }
    let changed = change_many(&mut f.operator, "ack", 1, &Vec::from_iter(2..=90));
    assert!((1..89).contains(&changed.len()), "{changed:?}");
    assert_eq!(f.run("alerts > state=open")["total"], 89 - changed.len());
}

fn change_of_many_alerts_stops_at_the_first_that_is_refused(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "can=read-write=ops,read=db");
    for (id, channel) in (1..).zip(["ops", "ops", "db", "secret", "ops"]) {
        f.run(&format!("alert open {channel} key=k{id} down"));
    }

    // She may only read the third, may not know of the fourth, and there is no ninth.
    for action in ["ack", "resolve"] {
        for obstacle in [3, 4, 9] {
            assert_eq!(change_many(&mut ann, action, 1, &[2, obstacle, 5]), [2]);
        }
    }
    assert_eq!(f.run("alerts > state=open")["total"], 3);
    assert_eq!(f.run("alerts > state=resolved")["total"], 2);
}

fn change_of_the_configuration_replans_only_the_alerts_that_it_affects(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.person("ann");
    f.person("bob");
    f.run("rotation set ours ann");
    f.run("policy set ours channels=ops.> repeat=1d rotation:ours");
    f.run("alert open ops.db key=a fire");
    world.advance(MINUTE);

    // Each claim of a timer advances its fencing token.
    let fence = || world.sql("SELECT fence FROM job WHERE key = '1' AND priority > 0");
    let mut replans = |change: &dyn Fn(&mut Fixture)| {
        let before = fence();
        change(&mut f);
        world.advance(20 * SECOND);
        fence() != before
    };
    assert!(!replans(&|f| drop(f.webhook("web.>", "chat", ""))));
    assert!(!replans(&|f| drop(f.pager("shop", "pager", ""))));
    assert!(replans(&|f| drop(f.webhook("*.db", "log", ""))));
    assert!(replans(&|f| drop(f.contact("ann", "tablet", ""))));
    for (command, is_affected) in [
        ("silence web 1h", false),
        ("silence ops.web.> 1h", false),
        ("silence web off", false),
        ("rotation set theirs bob", false),
        ("policy set theirs channels=web.> rotation:theirs", false),
        ("rotation set theirs bob ann", false),
        ("rotation set ours ann bob", true),
        ("policy set theirs channels=web.>,ops.db", true),
        ("policy set theirs channels=web.>", true),
        ("policy delete theirs", false),
        ("silence ops.* 1h", true),
    ] {
        assert_eq!(replans(&|f| drop(f.run(command))), is_affected, "{command}");
    }
}

fn resolved_alerts_stay_near_their_limit(world: &World) {
    let mut f = Fixture::start(world.hub());
    let limit = MAX_RESOLVED_ALERTS_PER_TENANT;
    for state in ["open", "resolved"] {
        pipeline(&mut f.operator, storm(state, limit + 400, 3));
    }
    let retained = f.run("alerts > state=resolved limit=1")["total"]
        .as_u64()
        .unwrap();
    assert!(
        (limit..limit + 300).contains(&(retained as usize)),
        "{retained}"
    );
}
