//! A retry is not a second message.

use super::{delay_flush, history, received, rows, start_post};
use crate::fixture::{Fixture, NOTHING};
use hubbub_simulation::{DatabaseFault, Hub, MINUTE, SECOND, World, simulate, wait};
use hubbub_tests::client::http;
use serde_json::json;

simulate!(
    idempotency_key_holds_across_servers_and_crashes,
    concurrent_requests_with_one_key_are_one_message,
    idempotency_key_names_one_message_of_one_sender,
    idempotency_key_expires_on_a_quiet_hub,
    idempotency_keys_outlast_a_long_outage,
    duplicate_does_not_replace_its_original,
    idempotency_key_covers_schedules_and_alerts,
    retry_saves_a_message_that_died_with_its_server,
    refused_message_is_flushed_with_its_key,
    resumed_server_knows_the_keys_of_its_peers,
    request_without_a_key_is_a_retry_only_after_a_refusal,
    retry_without_a_key_is_recognized_by_a_peer,
    retry_after_a_timeout_is_recognized,
    retry_enqueues_the_jobs_of_a_refused_message_once,
    peer_knows_the_keys_of_a_server_that_froze_before_its_commit,
    peer_knows_the_keys_of_a_dead_server_without_the_database,
    retried_webhook_is_one_message_with_its_file,
    files_are_compared_by_their_content,
    resumed_server_delivers_the_messages_whose_keys_it_has_loaded,
    lookup_that_a_suspension_has_interrupted_is_repeated,
);

fn idempotency_key_holds_across_servers_and_crashes(world: &World) {
    let post = |hub: &Hub, key: &str| {
        let header = format!("Idempotency-Key: {key}");
        hub.http("POST /ops", &[&header], "done").ok()["id"].clone()
    };
    let alpha = world.hub().start();
    let beta = world.hub_named("beta").start();
    delay_flush(world, &alpha);
    let first = post(&alpha, "run-1");
    assert_eq!(post(&alpha, "\"run-1\""), first);
    let second = post(&alpha, "run-2");
    assert_eq!(post(&beta, "run-2"), second);
    let third = post(&alpha, "run-3");
    alpha.kill();
    assert_eq!(post(&beta, "run-3"), third);
    beta.kill();

    let alpha = world.hub().start();
    assert_eq!(post(&alpha, "run-1"), first);
    assert_eq!(history(&alpha).len(), 3);

    world.advance(5 * MINUTE);
    assert_eq!(world.sql("SELECT prefix FROM publish_key"), NOTHING);
    assert_ne!(post(&alpha, "run-1"), first);
}

fn concurrent_requests_with_one_key_are_one_message(world: &World) {
    let hubs = ["alpha", "beta", "gamma"].map(|name| world.hub_named(name).start());
    world.advance(SECOND);
    let texts = Vec::from_iter((0..10).map(|n| n.to_string()));
    for text in &texts {
        let key = format!("Idempotency-Key: {text}\r\n");
        let _requests = hubs.each_ref().map(|hub| start_post(hub, &key, text));
        world.advance(SECOND / 10);
    }
    assert_eq!(history(&hubs[0]), texts);
}

fn idempotency_key_names_one_message_of_one_sender(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    f.run("account add ann role=member");
    let [root, ann] =
        ["root", "ann"].map(|name| format!("Authorization: Bearer {}", f.token(name)));
    let key = "Idempotency-Key: k";
    f.hub.http("POST /ops", &[&root, key], "one").ok();
    f.hub.http("POST /ops", &[&ann, key], "two").ok();
    f.hub.http("POST /other", &[&root, key], "three").ok();
    assert_eq!(f.hub.http("POST /ops", &[key], "one").status, 401);

    assert_eq!(f.hub.http("POST /ops", &[&root, key], "1").code(), 42201);
    let titled = f.hub.http("POST /ops", &[&root, key, "Title: t"], "one");
    assert_eq!(titled.code(), 42201);

    let command = "POST /v1/publish?channel=ops&data=four";
    let headers = [&root, "Idempotency-Key: other"];
    let reply = f.hub.http(command, &headers, "").ok();
    assert_eq!(f.hub.http(command, &headers, "").ok(), reply);
    assert_eq!(history(&f.hub), ["one", "two", "four"]);
}

fn idempotency_key_expires_on_a_quiet_hub(world: &World) {
    let alpha = world.hub().start();
    let beta = world.hub_named("beta").start();
    for (hub, text) in [(&alpha, "one"), (&beta, "one"), (&beta, "two")] {
        hub.http("POST /ops", &["Idempotency-Key: k"], text).ok();
        world.advance(3 * MINUTE);
    }
    assert_eq!(rows(world, "ops"), ["one", "one", "two"]);
}

fn idempotency_keys_outlast_a_long_outage(world: &World) {
    let f = Fixture::start(world.hub());
    let mut subscriber = f.subscriber("ops");
    let post = |key: &str| {
        let header = format!("Idempotency-Key: {key}");
        f.hub.http("POST /ops", &[&header], key).status
    };
    world.set_database_fault(Some(DatabaseFault::Down));
    for _ in 0..2 {
        assert_eq!(["a", "b"].map(post), [503; 2]);
        world.advance(3 * MINUTE);
    }
    world.set_database_fault(None);
    world.advance(5 * MINUTE);
    assert_eq!(["a", "b", "a"].map(post), [200; 3]);
    assert_eq!(received(&mut subscriber), ["a", "b"]);
    assert_eq!(rows(world, "ops"), ["a", "b"]);
}

fn duplicate_does_not_replace_its_original(world: &World) {
    let hub = world.hub().start();
    delay_flush(world, &hub);
    let mut client = hub.operator();
    for data in ["91 %", "92 %"] {
        let publish = json!({"op": "publish", "channel": "ops", "data": data, "once": "disk"});
        client.call_json(publish).ok();
    }
    world.advance(MINUTE);
    assert_eq!(rows(world, "ops"), ["91 %"]);
}

fn idempotency_key_covers_schedules_and_alerts(world: &World) {
    let hub = world.hub().args(["--keep=ops=1d"]).start();
    for _ in 0..2 {
        let headers = ["Idempotency-Key: a", "Alert: open"];
        hub.http("POST /ops", &headers, "alert").ok();
        let headers = ["Idempotency-Key: b", "Delay: 30s"];
        hub.http("POST /ops", &headers, "later").ok();
    }
    world.advance(MINUTE);
    assert_eq!(history(&hub), ["alert", "later"]);
}

fn retry_saves_a_message_that_died_with_its_server(world: &World) {
    let alpha = world.hub().start();
    let beta = Fixture::start(world.hub_named("beta"));
    let mut subscriber = beta.subscriber("ops");
    let publish = |number: u32, is_retry: bool| {
        let key = format!("k{number}");
        json!({"op": "publish", "channel": "ops", "data": key, "once": key, "repeat": is_retry})
    };
    let mut client = alpha.operator();
    client.call_json(publish(1, false)).ok();
    subscriber.message();
    world.advance(SECOND);
    alpha.stall_database(MINUTE);
    client.send_json(publish(2, false));
    let live = subscriber.message();
    alpha.kill();

    let reply = beta.hub.operator().call_json(publish(2, true));
    assert_eq!(reply.json()["origin"], *live.get("origin"));
    assert_eq!(reply.json()["seq"], *live.get("seq"));
    assert_eq!(received(&mut subscriber), NOTHING);
    assert_eq!(rows(world, "ops"), ["k1", "k2"]);
}

fn refused_message_is_flushed_with_its_key(world: &World) {
    let post = |hub: &Hub| hub.http("POST /ops", &["Idempotency-Key: k"], "x").status;
    let hub = world.hub().start();
    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    assert_eq!([post(&hub), post(&hub)], [503; 2]);
    world.set_database_fault(None);
    wait::until("the flush", || rows(world, "ops").pop());
    hub.kill();

    let hub = world.hub().start();
    assert_eq!(post(&hub), 200);
    assert_eq!(history(&hub), ["x"]);
}

fn resumed_server_knows_the_keys_of_its_peers(world: &World) {
    let alpha = world.hub().start();
    let beta = world.hub_named("beta").start();
    let mut publish =
        json!({"op": "publish", "channel": "ops", "data": "x", "once": "k1", "id": 1});
    let mut client = alpha.operator();
    alpha.freeze(10 * SECOND);
    client.send_json(publish.clone());
    world.advance(5 * SECOND);

    publish["repeat"] = true.into();
    beta.operator().call_json(publish).ok();
    client.reply("publish").ok();
    assert_eq!(history(&beta), ["x"]);
}

fn request_without_a_key_is_a_retry_only_after_a_refusal(world: &World) {
    let f = Fixture::start(world.hub());
    let mut subscriber = f.subscriber("ops");
    let post = |text: &str| f.hub.http("POST /ops", &[], text).status;
    assert_eq!(["ON", "ON"].map(post), [200; 2]);

    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    assert_eq!(["ON", "ON", "OFF", "ON", "ON"].map(post), [503; 5]);
    world.set_database_fault(None);
    assert_eq!(["ON", "ON"].map(post), [200; 2]);
    let expected = ["ON", "ON", "ON", "OFF", "ON", "ON"];
    assert_eq!(received(&mut subscriber), expected);
    assert_eq!(history(&f.hub), expected);

    // The next run of a job that never retries is a new message.
    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    assert_eq!(post("done"), 503);
    world.set_database_fault(None);
    world.fast_forward(20 * MINUTE);
    assert_eq!(post("done"), 200);
    assert_eq!(received(&mut subscriber), ["done"; 2]);
}

fn retry_without_a_key_is_recognized_by_a_peer(world: &World) {
    let alpha = Fixture::start(world.hub());
    let beta = world.hub_named("beta").start();
    let mut subscriber = alpha.subscriber("ops");
    let post = |hub: &Hub| {
        let status = hub.http("POST /ops", &[], "x").status;
        world.advance(SECOND / 10);
        status
    };
    world.set_database_fault(Some(DatabaseFault::Down));
    assert_eq!([post(&alpha.hub), post(&beta)], [503; 2]);
    world.set_database_fault(None);
    assert_eq!(post(&beta), 200);
    assert_eq!(received(&mut subscriber), ["x"]);

    assert_eq!(post(&alpha.hub), 200);
    world.advance(MINUTE);
    assert_eq!(rows(world, "ops"), ["x"; 2]);
}

fn retry_after_a_timeout_is_recognized(world: &World) {
    let hub = world.hub().start();
    hub.stall_database(5 * SECOND);
    // Concurrent requests are separate messages.
    let mut sockets = vec![start_post(&hub, "", "x"), start_post(&hub, "", "x")];
    world.advance(3 * SECOND);
    sockets.push(start_post(&hub, "", "x"));
    for socket in &mut sockets {
        http::read(socket).ok();
    }
    assert_eq!(history(&hub), ["x"; 2]);
}

fn retry_enqueues_the_jobs_of_a_refused_message_once(world: &World) {
    let mut f = Fixture::start(world.hub());
    let webhook = f.webhook("ops", "hook", "");
    for (text, headers) in [("keyed", &["Idempotency-Key: k"][..]), ("plain", &[])] {
        world.set_database_fault(Some(DatabaseFault::RejectsCommits));
        assert_eq!(f.hub.http("POST /ops", headers, text).status, 503);
        world.set_database_fault(None);
        // The flush saves the message and its key, but not its job.
        world.advance(5 * SECOND);
        f.hub.http("POST /ops", headers, text).ok();
        assert_eq!(f.sent(&webhook).len(), 1, "{text}");
    }
    f.hub
        .http("POST /ops", &["Idempotency-Key: k"], "keyed")
        .ok();
    assert_eq!(f.sent(&webhook), NOTHING);
    assert_eq!(history(&f.hub), ["keyed", "plain"]);
}

fn peer_knows_the_keys_of_a_server_that_froze_before_its_commit(world: &World) {
    let alpha = world.hub().start();
    let beta = world.hub_named("beta").start();
    world.advance(SECOND);
    alpha.stall_database(SECOND);
    let publish = json!({"op": "publish", "channel": "ops", "data": "x", "once": "k1"});
    let mut client = alpha.operator();
    client.send_json(publish.clone());
    world.advance(SECOND / 2);
    alpha.freeze(20 * SECOND);

    let mut retry = publish;
    retry["repeat"] = true.into();
    beta.operator().call_json(retry).ok();
    world.advance(MINUTE);
    assert_eq!(rows(world, "ops"), ["x"]);
}

fn peer_knows_the_keys_of_a_dead_server_without_the_database(world: &World) {
    let post = |hub: &Hub| hub.http("POST /ops", &["Idempotency-Key: k"], "x").status;
    let alpha = world.hub().start();
    let beta = world.hub_named("beta").start();
    assert_eq!(post(&alpha), 200);
    alpha.kill();

    world.set_database_fault(Some(DatabaseFault::Down));
    assert_eq!(post(&beta), 503);
    world.set_database_fault(None);
    world.advance(5 * SECOND);
    assert_eq!(post(&beta), 200);
    assert_eq!(history(&beta), ["x"]);
}

fn retried_webhook_is_one_message_with_its_file(world: &World) {
    let f = Fixture::start(world.hub());
    let mut subscriber = f.subscriber("ops");
    for (text, key) in [("keyed", "Idempotency-Key: k"), ("plain", "Accept: */*")] {
        // Each attempt has a new boundary.
        let post = |boundary: &str| {
            let content_type = format!("Content-Type: multipart/form-data; boundary={boundary}");
            let part = format!("--{boundary}\r\nContent-Disposition: form-data");
            let body = format!(
                "{part}; name=\"content\"\r\n\r\n{text}\r\n\
                 {part}; name=\"file\"; filename=\"a.txt\"\r\n\r\nlog\r\n--{boundary}--\r\n"
            );
            let headers = [content_type.as_str(), key];
            f.hub.http("POST /v1/discord/ops", &headers, body).status
        };
        world.set_database_fault(Some(DatabaseFault::Down));
        assert_eq!(["a", "b"].map(post), [503; 2]);
        world.set_database_fault(None);
        world.advance(5 * SECOND);
        assert_eq!(post("c"), 204);

        let message = subscriber.message();
        assert_eq!(message.get("data"), text);
        assert!(message.get("headers")["attachment"].is_string());
        assert_eq!(received(&mut subscriber), NOTHING);
    }
    assert_eq!(history(&f.hub).len(), 2);
}

fn files_are_compared_by_their_content(world: &World) {
    let hub = world.hub().start();
    let put = |content| {
        hub.http(
            "PUT /ops",
            &["Filename: a.txt", "Idempotency-Key: k"],
            content,
        )
    };
    let id = put("one").ok()["id"].clone();
    assert_eq!(put("one").ok()["id"], id);
    assert_eq!(put("two").code(), 42201);
    assert_eq!(history(&hub).len(), 1);
}

fn resumed_server_delivers_the_messages_whose_keys_it_has_loaded(world: &World) {
    let alpha = Fixture::start(world.hub());
    let beta = world.hub_named("beta").start();
    let mut subscriber = alpha.subscriber("ops");
    alpha.hub.freeze(4 * SECOND);
    beta.http("POST /ops", &["Idempotency-Key: k"], "x").ok();
    world.advance(10 * SECOND);
    assert_eq!(received(&mut subscriber), ["x"]);
}

fn lookup_that_a_suspension_has_interrupted_is_repeated(world: &World) {
    let alpha = world.hub().start();
    let beta = world.hub_named("beta").start();
    world.advance(SECOND);
    alpha.stall_database(SECOND);
    let mut first = start_post(&alpha, "Idempotency-Key: k\r\n", "x");
    world.advance(SECOND / 2);
    alpha.freeze(15 * SECOND);
    world.partition();
    let retry = beta.http("POST /ops", &["Idempotency-Key: k"], "x").ok();

    // The server needs a moment to replace its connections.
    world.advance(14 * SECOND);
    world.set_database_fault(Some(DatabaseFault::Down));
    world.advance(3 * SECOND);
    world.set_database_fault(None);
    world.heal();
    assert_eq!(http::read(&mut first).ok()["id"], retry["id"]);
    assert_eq!(history(&beta), ["x"]);
}
