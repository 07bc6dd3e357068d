//! Retention, and the outcome of failed commits.

use crate::fixture::{Fixture, NOTHING, history_texts, text};
use hubbub_shared::clock;
use hubbub_shared::protocol::limits::MAX_BULK_READS;
use hubbub_simulation::{DAY, DatabaseFault, HOUR, MINUTE, SECOND, World, simulate, wait};
use hubbub_tests::{Client, Encoding};
use serde_json::{Value, json};

simulate!(
    channel_that_is_queued_twice_is_saved_once,
    durable_channels_of_non_admins_count_toward_disk_limit,
    flood_of_public_channels_spares_private_channel_of_their_owner,
    channels_that_people_start_keep_their_history,
    flood_of_small_channels_spares_those_of_others,
    flood_of_channels_that_many_have_started_spares_private_channel,
    flood_spares_chat_and_counts_toward_disk_limit,
    flood_of_private_channel_spares_channels_that_its_owner_started,
    default_channels_keep_their_history_whatever_comes_first,
    chat_does_not_start_a_channel_that_is_used_on_another_server,
    admin_sets_retention_unless_a_member_controls_the_channel,
    retry_after_a_failed_commit_stores_the_message_once,
    messages_expire_with_time_but_not_with_a_wrong_clock,
    queue_group_receives_a_message_whose_commit_was_not_confirmed,
    ordered_publish_does_not_overtake_a_failed_one,
    late_flush_does_not_bring_back_a_deleted_channel,
    new_durable_channel_exists_before_its_broadcast_arrives,
    idempotency_keys_last_two_minutes_across_a_crash,
    omitted_history_limit_keeps_stored_value,
    gap_is_reported_before_expired_messages_are_deleted,
    pattern_is_paged_backward,
    forced_close_fails_a_pending_read,
    closed_client_releases_its_read_slots,
    history_is_authorized_again_after_its_wait,
    history_waits_for_current_acls_after_a_suspension,
    failed_replay_keeps_earlier_subscriptions,
    failed_subscribe_keeps_earlier_group_memberships,
    failed_replay_restores_no_deleted_group_or_lost_permission,
);

fn durable_channels_of_non_admins_count_toward_disk_limit(world: &World) {
    let args = ["--history-disk-bytes=100000", "--keep=ruled=forever"];
    let mut f = Fixture::with_accounts(world.hub().args(args));
    let mut bob = f.account("bob", "role=member");
    let mut eve = f.account("eve", "role=member");
    f.run("allow everyone feedback write");
    f.hub
        .client(Encoding::Json)
        .call("create feedback keep=forever")
        .ok();
    bob.call("private create modest").ok();
    for command in [
        "create kept keep=forever",
        "private create hidden",
        "alert open alerted x",
        "monitor add monitored",
        "create ruled keep=forever",
        "create lifted keep=forever",
    ] {
        eve.call(command).ok();
    }
    f.run("create lifted keep=forever");

    let mut publish = |channel: &str, bytes| f.publish(channel, &"x".repeat(bytes), json!({}));
    publish("modest", 30_000);
    for channel in [
        "ruled",
        "lifted",
        "feedback",
        "kept",
        "hidden",
        "alerted",
        "monitored",
    ] {
        publish(channel, 110_000);
    }
    // Each of these is smaller than Bob's channel.
    for n in 0..6 {
        eve.call(&format!("create small.{n} keep=forever")).ok();
        publish(&format!("small.{n}"), 20_000);
    }

    wait::until("the eviction of the large messages", || {
        let large = world.sql("SELECT channel FROM history WHERE length(message) > 100000");
        (large.len() <= 2).then_some(())
    });
    let select = "SELECT channel FROM history WHERE length(message) > 10000 ORDER BY channel";
    let remaining = wait::until("the eviction", || {
        Some(world.sql(select)).filter(|channels| channels.len() <= 6)
    });
    assert_eq!(remaining[..3], ["lifted", "modest", "ruled"]);
}

/// Adds an account with a password, and logs in to it as the terminal's chat does.
fn chatting_person(f: &mut Fixture, name: &str, role: &str) -> Client {
    f.run(&format!("account add {name} role={role} correct-horse"));
    let mut client = f.hub.client(Encoding::Json);
    let hello = json!({
        "op": "hello", "name": name, "password": "correct-horse", "client": "hubbub chat 1",
        "ids": true,
    });
    client.call_json(hello).ok();
    client
}

/// Returns the sorted names of the channels with the retention of a team's.
fn team_channels(f: &mut Fixture) -> String {
    let channels = f.run("channels")["channels"].take();
    let mut kept: Vec<_> = (channels.as_array().unwrap().iter())
        .filter(|row| row["retention"] == "forever/256.0MiB")
        .map(|row| text(&row["name"]))
        .collect();
    kept.sort();
    kept.join(" ")
}

fn may_set_retention(client: &mut Client, channel: &str) -> bool {
    client.call(&format!("members {channel}")).json()["may_set_retention"] == true
}

fn channels_that_people_start_keep_their_history(world: &World) {
    let mut f = Fixture::with_accounts(world.hub().args(["--keep=ruled=60d"]));
    let mut ann = chatting_person(&mut f, "ann", "member");
    let mut script = f.login("ann correct-horse");
    let mut program = f.account("deploy", "role=member");
    for channel in ["sensor", "sensor.created", "sensor.described", "general"] {
        program.call(&format!("publish {channel} 21")).ok();
    }
    program.call("create provisioned").ok();
    f.run("create operated");
    script.call("create created").ok();
    script.call("publish scripted done").ok();
    for command in [
        "subscribe watched described",
        "topic described Plans",
        "create declined keep=none",
        "create ruled",
        "create sensor.created",
        "topic sensor.described Mine",
    ] {
        ann.call(command).ok();
    }
    for channel in ["chat", "general", "sensor", "declined"] {
        ann.call(&format!("publish {channel} hello")).ok();
    }
    world.advance(MINUTE);

    assert_eq!(
        team_channels(&mut f),
        "chat created described general operated"
    );
    for channel in ["chat", "created", "described"] {
        assert!(may_set_retention(&mut ann, channel), "{channel}");
    }
    for channel in ["general", "sensor", "sensor.created", "sensor.described"] {
        assert!(!may_set_retention(&mut ann, channel), "{channel}");
    }

    f.hub.stop();
    let hub = world.hub().start();
    world.fast_forward_roughly(40 * DAY);
    let mut reader = hub.operator();
    assert_eq!(history_texts(&mut reader, "chat"), ["hello"]);
    assert_eq!(history_texts(&mut reader, "scripted"), NOTHING);
}

fn default_channels_keep_their_history_whatever_comes_first(world: &World) {
    let defaults = "--default-channels=alerted,created,declined,monitored,provisioned";
    let mut f = Fixture::with_accounts(world.hub().args([defaults]));
    let mut ann = chatting_person(&mut f, "ann", "member");
    let mut program = f.account("deploy", "role=member");
    f.run("create declined keep=none");
    program.call("create provisioned").ok();
    for command in [
        "alert open alerted x",
        "create created",
        "publish declined hello",
        "monitor add monitored",
    ] {
        ann.call(command).ok();
    }
    world.advance(MINUTE);

    assert_eq!(
        team_channels(&mut f),
        "alerted created monitored provisioned"
    );
    let select = "SELECT name FROM channel
        WHERE disk_share = 'team' AND owner IS NULL AND tenant IS NULL ORDER BY name";
    assert_eq!(
        world.sql(select),
        ["alerted", "created", "monitored", "provisioned"]
    );

    // An alert makes even this one durable, but does not exempt it from the disk limit.
    f.run("alert open declined x");
    assert!(world.sql(select).contains(&"declined".to_owned()));
}

fn chat_does_not_start_a_channel_that_is_used_on_another_server(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = chatting_person(&mut f, "ann", "member");
    let other = world.hub_named("beta").start();
    other.operator().call("publish sensor 21").ok();
    world.advance(MINUTE);

    ann.call("publish sensor hello").ok();
    ann.call("publish chat hello").ok();
    world.advance(MINUTE);
    assert_eq!(team_channels(&mut f), "chat");
}

fn admin_sets_retention_unless_a_member_controls_the_channel(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = chatting_person(&mut f, "ann", "admin");
    let mut bob = chatting_person(&mut f, "bob", "member");
    ann.call("create ops").ok();
    bob.call("silence ops 1h").ok();
    ann.call("create ops keep=1year").ok();

    bob.call("private create diary").ok();
    assert!(may_set_retention(&mut bob, "diary"));
    assert!(!may_set_retention(&mut ann, "diary"));
}

fn flood_of_private_channel_spares_channels_that_its_owner_started(world: &World) {
    let mut f = Fixture::with_accounts(world.hub().args(["--history-disk-bytes=100000"]));
    let mut eve = chatting_person(&mut f, "eve", "member");
    for command in [
        "create general",
        "create plans",
        "create hidden",
        "private create hidden",
    ] {
        eve.call(command).ok();
    }
    for channel in ["general", "plans"] {
        f.publish(channel, "minutes", json!({}));
    }
    f.publish("hidden", &"x".repeat(110_000), json!({}));

    wait::until("the eviction", || {
        let large = world.sql("SELECT channel FROM history WHERE length(message) > 100000");
        large.is_empty().then_some(())
    });
    for channel in ["general", "plans"] {
        assert_eq!(history_texts(&mut eve, channel), ["minutes"]);
    }
}

fn flood_of_small_channels_spares_those_of_others(world: &World) {
    let mut f = Fixture::with_accounts(world.hub().args(["--history-disk-bytes=100000"]));
    let mut eve = chatting_person(&mut f, "eve", "member");
    let minutes = "x".repeat(20_000);
    eve.call("create general").ok();
    f.publish("general", &minutes, json!({}));
    for number in 0..12 {
        eve.call(&format!("create junk{number}")).ok();
        f.publish(&format!("junk{number}"), &"x".repeat(10_000), json!({}));
    }

    wait::until("the eviction", || {
        let junk = world.sql("SELECT channel FROM history WHERE channel LIKE 'junk%'");
        (junk.len() < 12).then_some(())
    });
    assert_eq!(
        world.sql("SELECT count(*) FROM history WHERE channel = 'general'"),
        ["1"]
    );
}

fn flood_of_channels_that_many_have_started_spares_private_channel(world: &World) {
    let mut f = Fixture::with_accounts(world.hub().args(["--history-disk-bytes=100000"]));
    let mut ann = chatting_person(&mut f, "ann", "member");
    ann.call("create minutes").ok();
    ann.call("private create minutes").ok();
    ann.call(&format!("publish minutes {}", "x".repeat(30_000)))
        .ok();
    for number in 0..10 {
        let mut member = chatting_person(&mut f, &format!("member{number}"), "member");
        member.call(&format!("create junk{number}")).ok();
        f.publish(&format!("junk{number}"), &"x".repeat(10_000), json!({}));
    }

    wait::until("the eviction", || {
        let junk = world.sql("SELECT channel FROM history WHERE channel LIKE 'junk%'");
        (junk.len() < 10).then_some(())
    });
    assert_eq!(
        world.sql("SELECT count(*) FROM history WHERE channel = 'minutes'"),
        ["1"]
    );
}

fn flood_spares_chat_and_counts_toward_disk_limit(world: &World) {
    let mut f = Fixture::with_accounts(world.hub().args(["--history-disk-bytes=100000"]));
    let mut ann = chatting_person(&mut f, "ann", "admin");
    let minutes = "x".repeat(20_000);
    ann.call(&format!("publish chat {minutes}")).ok();
    ann.call("create camera").ok();
    world.advance(MINUTE);

    f.publish("camera", &"x".repeat(110_000), json!({}));
    // Each of these is smaller than the chat.
    for n in 0..20 {
        f.publish(&format!("sensor.{n}"), &"x".repeat(10_000), json!({}));
    }
    world.advance(MINUTE);
    wait::until("the eviction", || {
        let large = world.sql("SELECT channel FROM history WHERE length(message) >= 10000");
        (large.len() <= 9 && !large.contains(&"camera".to_owned())).then_some(())
    });
    assert_eq!(history_texts(&mut ann, "chat"), [minutes]);
}

fn flood_of_public_channels_spares_private_channel_of_their_owner(world: &World) {
    let mut f = Fixture::with_accounts(world.hub().args(["--history-disk-bytes=100000"]));
    let mut bob = f.account("bob", "role=member");
    let mut eve = f.account("eve", "role=member");
    bob.call("private create diary").ok();
    f.publish("diary", &"x".repeat(30_000), json!({}));

    // Each of these is smaller than the private channel.
    let flood = "x".repeat(20_000);
    for n in 0..8 {
        let owner = if n < 5 { &mut bob } else { &mut eve };
        owner.call(&format!("create public.{n} keep=forever")).ok();
        eve.call(&format!("publish public.{n} {flood}")).ok();
    }

    let select = "SELECT channel FROM history WHERE length(message) > 10000 ORDER BY channel";
    let remaining = wait::until("the eviction", || {
        Some(world.sql(select)).filter(|channels| channels.len() <= 4)
    });
    assert_eq!(remaining[0], "diary");
}

fn retry_after_a_failed_commit_stores_the_message_once(world: &World) {
    let alpha = world.hub().start();
    let beta = world.hub_named("beta").start();
    let mut subscriber = alpha.operator();
    subscriber.call("create log keep=1d").ok();
    subscriber.call("subscribe log").ok();

    let faults = [
        DatabaseFault::Down,
        DatabaseFault::RejectsCommits,
        DatabaseFault::Full,
        DatabaseFault::LosesConfirmations,
        DatabaseFault::LosesCommits,
    ];
    for (seq, fault) in (1..).zip(faults) {
        let mut publish =
            json!({"op": "publish", "channel": "log", "data": seq, "once": format!("k{seq}")});
        world.set_database_fault(Some(fault));
        assert_eq!(
            alpha.operator().call_json(publish.clone()).code(),
            "storage"
        );
        world.set_database_fault(None);

        publish["repeat"] = true.into();
        assert_eq!(beta.operator().call_json(publish).json()["seq"], seq);
        assert_eq!(subscriber.message().get("data"), seq);
    }
    world.advance(3 * SECOND);
    subscriber.assert_no_events();
}

fn messages_expire_with_time_but_not_with_a_wrong_clock(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("create log keep=1d");
    f.run("publish log entry");
    world.jump_clock(1_000_000);
    world.fast_forward(30 * MINUTE);
    world.jump_clock(-1_000_000);
    world.fast_forward(23 * HOUR);
    assert_eq!(history_texts(&mut f.operator, "log"), ["entry"]);

    world.fast_forward(2 * HOUR);
    assert_eq!(history_texts(&mut f.operator, "log"), NOTHING);
    assert_eq!(
        world.sql("SELECT id FROM history WHERE channel = 'log'"),
        NOTHING
    );
}

fn channel_that_is_queued_twice_is_saved_once(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("publish ops first");
    world.advance(3 * SECOND);

    // The failed flush queues the channel, and so does the next message.
    world.set_database_fault(Some(DatabaseFault::Down));
    assert_eq!(f.operator.call("publish ops second").code(), "storage");
    world.advance(SECOND / 2);
    assert_eq!(f.operator.call("publish ops third").code(), "storage");
    world.set_database_fault(None);
    f.hub.stop();
    assert_eq!(
        world.sql("SELECT messages FROM channel WHERE name = 'ops'"),
        ["3"]
    );
}

fn queue_group_receives_a_message_whose_commit_was_not_confirmed(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("create log keep=1d");
    let mut member = f.subscriber("log group=workers");

    world.set_database_fault(Some(DatabaseFault::LosesConfirmations));
    assert_eq!(f.operator.call("publish log stored").code(), "storage");
    world.set_database_fault(None);
    assert_eq!(member.message().get("data"), "stored");
    world.advance(3 * SECOND);
    member.assert_no_events();
}

fn ordered_publish_does_not_overtake_a_failed_one(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("create log keep=1d");
    let mut publisher = f.hub.client(Encoding::Json);
    let ordered = || json!({"op": "hello", "ordered": true});
    let publish = |text| json!({"op": "publish", "channel": "log", "data": text, "once": text});
    publisher.call_json(ordered()).ok();

    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    assert_eq!(publisher.call_json(publish("first")).code(), "storage");
    world.set_database_fault(None);
    world.advance(3 * SECOND);
    assert_eq!(publisher.call_json(publish("second")).code(), "storage");

    for command in [ordered(), publish("first"), publish("second")] {
        publisher.call_json(command).ok();
    }
    assert_eq!(history_texts(&mut f.operator, "log"), ["first", "second"]);
}

fn late_flush_does_not_bring_back_a_deleted_channel(world: &World) {
    let mut alpha = Fixture::start(world.hub());
    let mut beta = Fixture::start(world.hub_named("beta"));
    alpha.run("create ops");

    beta.hub.stall_database(20 * SECOND);
    beta.operator.send("publish ops unsaved");
    world.advance(SECOND / 10);
    world.partition();
    alpha.run("delete ops");
    // The writer flushes the message before the server has applied the deletion.
    world.advance(MINUTE);
    assert_eq!(
        world.sql("SELECT message FROM history WHERE channel = 'ops'"),
        NOTHING
    );
}

fn new_durable_channel_exists_before_its_broadcast_arrives(world: &World) {
    let start = |name| Fixture::start(world.hub_named(name).args(["--keep=logs.>=1d"]));
    let mut alpha = start("alpha");
    let mut beta = start("beta");
    world.partition();

    let id = text(&alpha.run("publish logs.shop first")["id"]);
    let reads = ["after", "since"].map(|bound| format!("history logs.shop {bound}={id}"));
    for read in &reads {
        assert_eq!(beta.run(read)["messages"], json!([]));
    }
    assert_eq!(beta.run("topic logs.shop")["topic"], "");

    beta.run("delete logs.shop");
    for read in [&reads[0], &reads[1], "topic logs.shop", "history logs.new"] {
        assert_eq!(beta.operator.call(read).code(), "no-such-channel", "{read}");
    }
}

fn idempotency_keys_last_two_minutes_across_a_crash(world: &World) {
    let publish = |seq: u64| json!({"op": "publish", "channel": "log", "data": seq, "once": format!("k{seq}")});
    let mut f = Fixture::start(world.hub());
    f.run("create log keep=1d");
    for seq in 1..=24 {
        f.operator.call_json(publish(seq)).ok();
        world.fast_forward(10 * SECOND);
    }
    f.hub.kill();

    // Message 14 is 110 seconds old.
    let mut f = Fixture::start(world.hub_named("beta"));
    for seq in 14..=24 {
        let mut retry = publish(seq);
        retry["repeat"] = true.into();
        assert_eq!(f.operator.call_json(retry).json()["seq"], seq);
    }
}

fn omitted_history_limit_keeps_stored_value(world: &World) {
    let publish_and_stop = |args: &[&str], text: &str, count| {
        let mut f = Fixture::start(world.hub().args(args.iter().copied()));
        for _ in 0..count {
            f.run(&format!("publish ops {text}"));
        }
        let limits = f.run("hello")["limits"].clone();
        f.hub.stop();
        limits
    };
    let stored = || world.sql("SELECT count(*) FROM history WHERE channel = 'ops'");
    let args = [
        "--history-messages=20000",
        "--history-bytes=8MiB",
        "--history-age=90d",
        "--history-disk-bytes=2GiB",
    ];
    publish_and_stop(&args, &"x".repeat(20_000), 300);

    world.advance(60 * DAY);
    let hub = world.hub().start();
    // A server that has just started may distrust its clock, and postpone expiry.
    world.fast_forward(2 * HOUR);
    hub.stop();
    let limits = publish_and_stop(&[], "y", 1);
    assert_eq!(stored(), ["301"]);
    assert_eq!(limits["history_messages"], 20_000);
    assert_eq!(limits["history_disk_bytes"], 2_u64 << 30);

    publish_and_stop(&["--history-messages=10"], "y", 1);
    assert_eq!(stored(), ["10"]);
}

fn gap_is_reported_before_expired_messages_are_deleted(world: &World) {
    let start = || {
        Fixture::start(
            world
                .hub()
                .args(["--keep=durable.a=1d", "--history-age=1d"]),
        )
    };
    let mut f = start();
    let mut publish = |data: &str| {
        ["durable", "live"].map(|kind| text(&f.run(&format!("publish {kind}.a {data}"))["id"]))
    };
    let seen = publish("seen");
    let old = publish("old");
    world.advance(3 * SECOND);
    world.fast_forward(12 * HOUR);
    publish("new");
    f.hub.stop();

    let f = start();
    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    world.fast_forward(13 * HOUR);
    let replayed = |pattern: &str, since: &str| -> Vec<String> {
        let mut subscriber = f.subscriber(&format!("{pattern} since={since}"));
        let events = subscriber.drain_events();
        let summary = |json: &Value| text(json.get("data").unwrap_or(&json["code"]));
        events.iter().map(|event| summary(&event.json)).collect()
    };
    for (index, kind) in ["durable", "live"].into_iter().enumerate() {
        for pattern in [format!("{kind}.a"), format!("{kind}.*")] {
            assert_eq!(
                replayed(&pattern, &seen[index]),
                ["gap", "new"],
                "{pattern}"
            );
            assert_eq!(replayed(&pattern, &old[index]), ["new"], "{pattern}");
        }
    }
    let stored = "SELECT count(*) FROM message JOIN channel ON channel.id = message.channel
        WHERE name IN ('durable.a', 'live.a')";
    assert_eq!(world.sql(stored), ["6"]);
}

fn pattern_is_paged_backward(world: &World) {
    let mut f = Fixture::start(world.hub());
    f.run("create yard.gate keep=1d");
    for n in 0..25 {
        let channel = ["yard.gate", "yard.pond", "house"][n % 3];
        f.run(&format!("publish {channel} n{n}"));
        // Some messages share a millisecond.
        if n % 4 == 0 {
            world.advance(SECOND);
        }
    }

    let mut found = Vec::new();
    let mut before = Some("now".to_owned());
    while let Some(id) = before {
        let page = f.run(&format!("history yard.* 4 before={id}"));
        let messages = page["messages"].as_array().unwrap().iter();
        found.extend(messages.rev().map(|message| text(&message["data"])));
        before = page.get("older").map(text);
    }
    let expected = (0..25).rev().filter(|n| n % 3 != 2);
    assert_eq!(found, Vec::from_iter(expected.map(|n| format!("n{n}"))));
}

fn forced_close_fails_a_pending_read(world: &World) {
    let hub = world.hub().start();
    let mut client = hub.operator();
    let mut subscriber = hub.operator();
    hub.stall_database(11 * SECOND);
    client.send("history ops");
    subscriber.send("subscribe ops since=1h");
    world.advance(SECOND / 10);

    hub.stop();
    assert_eq!(client.reply("history").code(), "draining");
    let reply = subscriber.reply("subscribe");
    assert_eq!(reply.code(), "draining");
    assert!(!reply.raw_json()["re"].is_null());
}

fn closed_client_releases_its_read_slots(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut first = f.account("bob", "role=member");
    let token = f.token("bob");
    f.hub.stall_database(5 * SECOND);
    for _ in 0..MAX_BULK_READS {
        first.send("history ops");
    }
    world.advance(SECOND / 10);

    let started = clock::now();
    f.run("kick bob");
    // This command needs a slot, but not the database.
    let reply = f.login(&token).call("history ops since=invalid");
    assert_eq!(reply.code(), "bad-argument");
    assert!(clock::since(started) < SECOND);
}

fn history_is_authorized_again_after_its_wait(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    let peer = world.hub_named("beta").start();
    f.run("publish ops hello");

    peer.freeze(10 * SECOND);
    bob.send("history ops");
    bob.send("history ops after=1h");
    world.advance(SECOND / 10);
    f.run("deny bob ops");
    for _ in 0..2 {
        assert_eq!(bob.reply("history").code(), "not-allowed");
    }
}

fn history_waits_for_current_acls_after_a_suspension(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    let mut peer = Fixture::start(world.hub_named("beta"));
    f.run("create ops keep=1d");

    f.hub.stall_database(SECOND);
    bob.send("history ops");
    world.advance(SECOND / 10);
    f.hub.freeze(8 * SECOND);
    peer.run("deny bob ops");
    peer.run("publish ops secret");
    assert_eq!(bob.reply("history").code(), "not-allowed");
}

fn failed_replay_keeps_earlier_subscriptions(world: &World) {
    let mut f = Fixture::start(world.hub().args(["--max-subscriptions", "2"]));
    let mut client = f.subscriber("a b");
    assert_eq!(client.call("subscribe a c since=1s").code(), "too-many");
    assert_eq!(client.event().get("code"), "gap");

    f.run("publish c unwanted");
    f.run("publish a hello");
    assert_eq!(client.event().get("data"), "hello");
}

fn failed_subscribe_keeps_earlier_group_memberships(world: &World) {
    let mut f = Fixture::start(world.hub().args(["--max-subscriptions", "3"]));
    let mut client = f.subscriber("queue other group=g");
    client.call("subscribe jobs group=g ack=on").ok();
    for command in ["subscribe queue jobs c", "subscribe queue jobs c since=1s"] {
        assert_eq!(client.call(command).code(), "too-many");
    }
    assert_eq!(client.event().get("code"), "gap");

    f.run("publish jobs hello");
    assert!(client.event().get("delivery").is_string());
    // The members of a queue group take turns.
    let mut second = f.subscriber("queue group=g");
    f.run("publish queue one");
    f.run("publish queue two");
    assert_ne!(client.event().get("data"), second.event().get("data"));
}

fn failed_replay_restores_no_deleted_group_or_lost_permission(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut bob = f.account("bob", "role=member");
    let peer = world.hub_named("beta").start();
    bob.call("subscribe jobs group=g ack=on").ok();
    bob.call("subscribe ops").ok();

    peer.freeze(10 * SECOND);
    bob.send("subscribe jobs ops since=1h");
    world.advance(SECOND / 20);
    f.operator.send("group delete g jobs");
    world.advance(SECOND / 20);
    f.hub.operator().call("deny bob ops").ok();

    assert_eq!(bob.reply("subscribe").code(), "not-allowed");
    assert_eq!(bob.event().get("code"), "gap");
    for channel in ["jobs", "ops"] {
        let notice = bob.event();
        assert_eq!(notice.get("code"), "access");
        assert_eq!(notice.get("channel"), channel);
    }
}
