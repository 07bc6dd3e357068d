//! Scheduled messages.

use crate::fixture::{Fixture, history_texts};
use hubbub_shared::clock;
use hubbub_simulation::{DAY, DatabaseFault, HOUR, Hub, MINUTE, SECOND, World, simulate, wait};
use hubbub_tests::{Client, Encoding};
use serde_json::{Value, json};

simulate!(
    overdue_schedules_are_published_in_order_after_crash,
    another_server_lists_and_cancels_schedule,
    schedule_keys_are_scoped_to_account_and_channel,
    schedule_of_a_person_is_hidden_from_other_readers,
    ban_deletes_schedules_permanently,
    schedule_follows_the_wall_clock,
    schedule_is_published_once_whichever_commit_fails,
    large_schedules_due_simultaneously_are_paced,
    list_of_one_channel_reads_only_its_schedules,
);

fn overdue_schedules_are_published_in_order_after_crash(world: &World) {
    let hub = world.hub().start();
    let mut bob = hub.named(Encoding::Json, "bob");
    let ids = [("2h", "second"), ("1h", "first"), ("3h", "third")].map(|(delay, text)| {
        let reply = bob.call(&format!("schedule ops {delay} {text}"));
        reply.json()["id"].as_str().unwrap().to_owned()
    });
    hub.kill();
    world.advance(150 * MINUTE);

    let hub = world.hub().start();
    let mut eve = hub.named(Encoding::Json, "eve");
    // A client that reconnects promptly receives the overdue messages live.
    eve.call("subscribe ops").ok();
    let received =
        [eve.event(), eve.event()].map(|event| event.json["data"].as_str().unwrap().to_owned());
    assert_eq!(received, ["first", "second"]);
    world.advance(SECOND);
    assert_eq!(history_texts(&mut eve, "ops"), ["first", "second"]);
    assert_eq!(eve.call("history ops").json()["messages"][0]["from"], "bob");
    let remaining = eve.call("schedules").json()["schedules"].clone();
    assert_eq!(
        (remaining.as_array().unwrap().len(), &remaining[0]["id"]),
        (1, &ids[2].clone().into())
    );

    // Published and canceled schedules do not reappear after a restart.
    hub.named(Encoding::Json, "bob")
        .call(&format!("cancel {}", ids[2]))
        .ok();
    hub.stop();
    let hub = world.hub().start();
    let mut eve = hub.client(Encoding::Json);
    assert!(
        eve.call("schedules").json()["schedules"]
            .as_array()
            .unwrap()
            .is_empty()
    );
    assert_eq!(history_texts(&mut eve, "ops"), ["first", "second"]);
}

/// Lists all schedules, and returns the value of `field` for each.
fn list_schedules(client: &mut Client, field: &str) -> Vec<Value> {
    let reply = client.call("schedules");
    reply.json()["schedules"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| row[field].clone())
        .collect()
}

/// Creates an account with access to all channels and returns a client logged in to it.
fn log_in_new_account(hub: &Hub, name: &str) -> Client {
    let mut operator = hub.operator();
    operator
        .call(&format!("account add {name} can=read-write=>"))
        .ok();
    let reply = operator.call(&format!("token create {name}"));
    let mut client = hub.client(Encoding::Json);
    client
        .call(&format!(
            "login {}",
            reply.json()["token"].as_str().unwrap()
        ))
        .ok();
    client
}

fn start_with_admin(world: &World) -> Hub {
    let hub = world.hub().start();
    hub.operator().call("account add root role=admin").ok();
    hub
}

fn another_server_lists_and_cancels_schedule(world: &World) {
    let hub = world.hub().start();
    let id = hub
        .named(Encoding::Json, "bob")
        .call("schedule ops 1h x")
        .json()["id"]
        .clone();
    hub.kill();

    let hub = world.hub_named("beta").start();
    let mut bob = hub.named(Encoding::Json, "bob");
    assert_eq!(list_schedules(&mut bob, "id"), std::slice::from_ref(&id));
    bob.call_json(json!({"op": "cancel", "schedule_id": id}))
        .ok();
    assert_eq!(
        world.sql("SELECT (SELECT count(*) FROM job) + (SELECT count(*) FROM schedule)"),
        ["0"]
    );
}

fn schedule_keys_are_scoped_to_account_and_channel(world: &World) {
    let hub = start_with_admin(world);
    let [mut bob, mut eve] = ["bob", "eve"].map(|name| log_in_new_account(&hub, name));
    let id = bob.call("schedule ops key=backup 1h first").json()["id"].clone();
    bob.call("schedule dev key=backup 2h other channel").ok();
    eve.call("schedule ops key=backup 3h other account").ok();
    assert_eq!(
        bob.call("schedule ops key=backup 4h key=second").json()["id"],
        id
    );
    assert_eq!(
        list_schedules(&mut bob, "data"),
        ["other channel", "other account", "key=second"]
    );
    assert_eq!(list_schedules(&mut bob, "key"), ["backup"; 3]);

    eve.call("cancel channel=ops key=backup").ok();
    for line in [
        "cancel channel=ops key=backup",
        "cancel key=backup",
        "cancel",
        "schedule ops key=é 1h x",
    ] {
        assert_eq!(eve.call(line).code(), "bad-argument", "{line}");
    }
    eve.call("subscribe ops").ok();
    bob.call("schedule ops key=backup 1ms third").ok();
    assert_eq!(eve.event().line, "[ops] bob: third");
    wait::until("the schedule to be deleted", || {
        (list_schedules(&mut bob, "data") == ["other channel"]).then_some(())
    });
}

fn schedule_of_a_person_is_hidden_from_other_readers(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let mut bob = f.account("bob", "role=member");
    let mut program = f.account("backup", "can=write=ops");
    ann.call("schedule ops 1h surprise").ok();
    program.call("schedule ops 2h overdue").ok();

    let texts = |client: &mut Client| {
        let list = client.call("schedules").json()["schedules"].clone();
        Vec::from_iter(
            list.as_array()
                .unwrap()
                .iter()
                .map(|row| row["data"].clone()),
        )
    };
    assert_eq!(texts(&mut bob), ["overdue"]);
    assert_eq!(texts(&mut ann), ["surprise", "overdue"]);
    assert_eq!(texts(&mut f.operator), ["surprise", "overdue"]);
}

fn ban_deletes_schedules_permanently(world: &World) {
    let hub = start_with_admin(world);
    for name in ["bob", "eve"] {
        log_in_new_account(&hub, name)
            .call("schedule ops 1h x")
            .ok();
    }
    hub.operator().call("ban eve").ok();
    hub.operator().call("unban eve").ok();
    hub.kill();
    assert_eq!(
        list_schedules(&mut world.hub().start().operator(), "from"),
        ["bob"]
    );
}

fn schedule_follows_the_wall_clock(world: &World) {
    let mut f = Fixture::start(world.hub());
    let mut subscriber = f.subscriber("ops");
    f.run("schedule ops 7d hello");
    world.jump_clock(-3_600);
    world.fast_forward(7 * DAY + HOUR - SECOND);
    subscriber.assert_no_events();
    world.advance(2 * SECOND);
    assert_eq!(subscriber.drain_events().len(), 1);
}

fn schedule_is_published_once_whichever_commit_fails(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("create ops keep=1d");
    let mut subscriber = f.subscriber("ops");
    for fault in [
        DatabaseFault::RejectsCommits,
        DatabaseFault::LosesConfirmations,
        DatabaseFault::LosesCommits,
    ] {
        // The first commit claims the schedule, and the second publishes it.
        for successes in 0..3 {
            f.run("schedule ops 5s hello");
            world.advance(5 * SECOND - SECOND / 10);
            for _ in 0..successes {
                world.advance_to_commit();
            }
            world.set_database_fault(Some(fault));
            world.advance_to_commit();
            world.set_database_fault(None);

            world.advance(15 * SECOND);
            let count = subscriber.drain_events().len();
            assert_eq!(count, 1, "{fault:?} after {successes} commits");
        }
    }
}

fn large_schedules_due_simultaneously_are_paced(world: &World) {
    let mut f = Fixture::start(world.hub());
    // After escaping, this message is 1.2 MB, which is more than an eighth of the outbox limit.
    let schedule =
        json!({"op": "schedule", "channel": "ops", "at": "1h", "data": "\u{7f}".repeat(200_000)});
    for _ in 0..3 {
        f.operator.call_json(schedule.clone()).ok();
    }
    f.hub.kill();
    world.advance(2 * HOUR);

    let f = Fixture::start(world.hub());
    let mut subscriber = f.subscriber("ops");
    let times = [(); 3].map(|()| {
        subscriber.message();
        clock::timestamp().unix_ms()
    });
    assert!(
        times.windows(2).all(|pair| pair[1] - pair[0] >= 100),
        "{times:?}"
    );
}

fn list_of_one_channel_reads_only_its_schedules(world: &World) {
    let hub = world.hub().start();
    let mut bob = hub.named(Encoding::Json, "bob");
    for number in 0..200 {
        let (room, hours) = (number % 100, 200 - number);
        bob.call(&format!("schedule room{room} {hours}h {number}"))
            .ok();
    }

    let rows = world.rows_read(|| {
        let reply = bob.call("schedules room7");
        let schedules = reply.json()["schedules"].as_array().unwrap();
        let texts = Vec::from_iter(schedules.iter().map(|schedule| &schedule["data"]));
        assert_eq!(texts, ["107", "7"]);
    });
    assert!((4..50).contains(&rows), "read {rows} rows");
}
