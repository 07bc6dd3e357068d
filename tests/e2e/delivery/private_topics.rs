//! People's private topics for the ntfy app. An HTTP stream without a login plays the app.

use super::fixture::{Fixture, server, text};
use hubbub_tests::{Client, Socket, Storage, hub, on_every_store, port, wait};
use serde_json::{Value, json};

on_every_store!(
    page_waits_until_an_app_takes_it_on_any_server,
    edits_and_deletions_reach_the_topic,
);

/// Adds the ntfy app for `person`, and returns the id of the contact method and the topic.
fn add_app(person: &mut Client) -> (u64, String) {
    let reply = person.call("contact add ntfy").json().clone();
    let url = text(&reply["topic_url"]);
    let topic = url.rsplit('/').next().unwrap().to_owned();
    (reply["contact"]["id"].as_u64().unwrap(), topic)
}

fn start() -> (Fixture, Client) {
    let mut f = Fixture::with_accounts(hub::builder());
    let ann = f.account("ann", "role=member");
    f.run("policy set ops channels=ops person:ann");
    (f, ann)
}

fn next_message(stream: &mut Socket) -> Value {
    let mut events = std::iter::repeat_with(|| stream.expect_line().parse::<Value>().unwrap());
    events.find(|event| event["event"] != "open").unwrap()
}

fn wait_for_page(f: &mut Fixture, state: &str) {
    wait::until(state, || {
        (f.alert("ops", "db")["deliveries"][0]["state"] == state).then_some(())
    });
}

#[test]
fn topic_carries_all_that_notifies_its_person() {
    let (mut f, mut ann) = start();
    let mut bob = f.account("bob", "role=member");
    let (id, topic) = add_app(&mut ann);
    let again = ann.call("contact add ntfy").json().clone();
    assert_eq!(
        (&again["contact"]["id"], &again["topic_url"]),
        (&json!(id), &Value::Null)
    );
    assert_eq!(f.destination(id).unwrap()["state"], "untested");
    f.hub.http(&format!("GET /{topic}/auth"), &[], "").ok();
    let mut app = f.hub.stream(&format!("/{topic}/json"), &[]);
    app.expect_line();
    // A change of the rules authorizes all subscriptions again.
    f.run("deny everyone >");

    ann.call("conversation add home.door notify=all").ok();
    f.publish(
        "home.door",
        "rang",
        json!({"click": "https://cam.example.org/"}),
    );
    let message = next_message(&mut app);
    assert_eq!(message["topic"], topic);
    assert_eq!(message["click"], "https://cam.example.org/");

    bob.call("publish lobby look, @ann").ok();
    assert_eq!(
        next_message(&mut app)["title"],
        "bob mentioned you in lobby"
    );
    let headers = json!({"content-type": "text/markdown", "priority": "5"});
    bob.call_json(json!({"op": "msg", "to": "ann", "data": "**psst**", "headers": headers}))
        .ok();
    let message = next_message(&mut app);
    assert_eq!(
        (&message["message"], &message["priority"]),
        (&json!("psst"), &json!(3))
    );
    f.run("alert open ops key=db down");
    let page = next_message(&mut app);
    assert_eq!(page["actions"][0]["label"], "Acknowledge");
    wait_for_page(&mut f, "accepted");
    f.run("alert resolve ops key=db");
    let resolution = next_message(&mut app);
    assert_eq!(resolution["priority"], 2);
    assert_eq!(text(&resolution["sequence_id"]), text(&page["sequence_id"]));
    assert_eq!(
        ann.call("contact test").json()["results"][0]["accepted"],
        true
    );
}

fn page_waits_until_an_app_takes_it_on_any_server(storage: &Storage) {
    let mut f = Fixture::with_accounts(server(storage, "alpha"));
    let (id, topic) = add_app(&mut f.account("ann", "role=member"));
    f.run("policy set ops channels=ops person:ann");
    f.run("alert open ops key=db down");
    wait_for_page(&mut f, "waiting");
    assert_eq!(f.wait_for(id, "waiting", 1)["state"], "untested");

    let filtered = format!("GET /{topic}/json?priority=1");
    assert_eq!(f.hub.http(&filtered, &[], "").status, 400);
    for filter in ["priority=1", "id=000000000001"] {
        f.hub
            .stream(&format!("/{topic}/json?poll=1&{filter}"), &[])
            .read_lines_to_end();
    }
    assert_eq!(f.alert("ops", "db")["deliveries"][0]["state"], "waiting");

    // The app asks for no history, as it does until it has had a message.
    f.switch_to(server(storage, "beta").start());
    let mut app = f.hub.stream(&format!("/{topic}/json"), &[]);
    assert_eq!(next_message(&mut app)["title"], "Alert: down (ops)");
    wait_for_page(&mut f, "accepted");
    assert_eq!(f.wait_for(id, "waiting", 0)["state"], "ok");
}

fn edits_and_deletions_reach_the_topic(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    let mut ann = f.account("ann", "role=member");
    let mut bob = f.account("bob", "role=member");
    let (_, topic) = add_app(&mut ann);
    f.run("policy set ops channels=ops person:ann");
    let mut app = f.hub.stream(&format!("/{topic}/json"), &[]);
    app.expect_line();
    let stored = |f: &Fixture| {
        let mut poll = f.hub.stream(&format!("/{topic}/json?poll=1"), &[]);
        poll.read_lines_to_end().join("\n")
    };

    let id = text(&bob.call("publish lobby @ann hunter2").json()["id"]);
    let notification = next_message(&mut app);
    bob.call(&format!("edit lobby {id} @ann hunter3")).ok();
    let edited = stored(&f);
    assert!(edited.contains("hunter3") && !edited.contains("hunter2"));
    bob.call(&format!("redact lobby {id}")).ok();
    let deletion = next_message(&mut app);
    assert_eq!(deletion["event"], "message_delete");
    assert_eq!(deletion["topic"], topic);
    assert_eq!(deletion["sequence_id"], notification["id"]);

    let direct = bob.call("msg ann hunter4").json().clone();
    next_message(&mut app);
    let (channel, id) = (text(&direct["channel"]), text(&direct["id"]));
    bob.call(&format!("redact {channel} {id}")).ok();
    next_message(&mut app);

    for channel in ["gone", "kept"] {
        bob.call(&format!("publish {channel} @ann in {channel}"))
            .ok();
        next_message(&mut app);
    }
    f.run("delete gone");
    next_message(&mut app);

    // A page loses its text, but can still be acknowledged.
    f.run("alert open ops key=db hunter5");
    let page = next_message(&mut app);
    let id = text(&f.run("history ops")["messages"][0]["id"]);
    f.run(&format!("redact ops {id}"));

    let left = stored(&f);
    assert!(!left.contains("hunter") && !left.contains("gone"), "{left}");
    assert!(left.contains("in kept"), "{left}");
    assert!(left.contains(&text(&page["actions"][0]["url"])), "{left}");
}

#[test]
fn bundled_page_stops_naming_a_deleted_alert() {
    let (mut f, mut ann) = start();
    let (_, topic) = add_app(&mut ann);
    f.run("policy set ops channels=ops.> person:ann");
    // The pages are queued together when the silence ends.
    f.run("silence ops.> 1h");
    for number in 0..30 {
        f.run(&format!("alert open ops.a key={number} fire"));
    }
    f.run("alert open ops.b key=db hunter2");
    let mut app = f.hub.stream(&format!("/{topic}/json"), &[]);
    f.run("silence ops.> off");
    while !next_message(&mut app).to_string().contains("hunter2") {}

    let id = text(&f.run("history ops.b")["messages"][0]["id"]);
    f.run(&format!("redact ops.b {id}"));
    let mut poll = f.hub.stream(&format!("/{topic}/json?poll=1"), &[]);
    let left = poll.read_lines_to_end().join("\n");
    assert!(left.contains("fire") && !left.contains("hunter2"), "{left}");
}

#[test]
fn nobody_else_learns_or_reads_a_topic() {
    let (mut f, mut ann) = start();
    let (id, topic) = add_app(&mut ann);
    let mut root = f.subscriber(">");
    let mut app = f.hub.stream(&format!("/{topic}/json"), &[]);
    app.expect_line();
    f.account("bob", "role=member").call("msg ann psst").ok();
    assert_eq!(next_message(&mut app)["message"], "psst");

    f.run("publish ops later");
    assert_eq!(root.message().get("data"), "later");
    let again = f.run("contact add person=ann ntfy label=Pocket");
    assert_eq!(again["topic_url"], Value::Null);
    for command in [
        "channels",
        "clients",
        "contacts",
        "history >",
        "search psst",
    ] {
        let reply = f.operator.call(command).json().to_string();
        let is_revealed = ["psst", "$ntfy", &topic]
            .iter()
            .any(|it| reply.contains(it));
        assert!(!is_revealed, "{command}: {reply}");
    }
    let login = format!("Authorization: Bearer {}", f.hub.token());
    for channel in [&format!("$ntfy.{id}"), "$ntfy.>"] {
        assert_eq!(
            root.call(&format!("subscribe {channel}")).code(),
            "not-allowed"
        );
        assert_eq!(
            root.call(&format!("history {channel}")).code(),
            "not-allowed"
        );
        let path = channel.replace('>', "%3E");
        let request = format!("GET /{topic},{path}/json?poll=1");
        assert_eq!(f.hub.http(&request, &[&login], "").status, 403);
    }

    // As the name of a channel, it would appear in lists and logs.
    assert_eq!(
        ann.call(&format!("subscribe {topic}")).code(),
        "bad-channel"
    );
    let refusal = f.hub.http(&format!("PUT /{topic}"), &[&login], "hi");
    assert_eq!(refusal.status, 400);
    assert!(!refusal.json().to_string().contains(&topic));
    let chosen = format!("contact add ntfy:{topic}");
    assert_eq!(ann.call(&chosen).code(), "bad-argument");
}

#[test]
fn topic_is_revoked_like_a_device() {
    let (mut f, mut ann) = start();
    let status = |f: &Fixture, topic: &str| {
        let request = format!("GET /{topic}/json?poll=1");
        f.hub.http(&request, &[], "").status
    };
    let (_, deleted) = add_app(&mut ann);
    ann.call("contact delete ntfy").ok();
    let (_, topic) = add_app(&mut ann);
    assert_eq!((status(&f, &deleted), status(&f, &topic)), (403, 200));

    // The session that has added it is usually not on the phone.
    let session = text(&f.run("access ann")["tokens"][0]["id"]);
    f.run(&format!("token delete {session}"));
    assert_eq!(status(&f, &topic), 200);
    f.run("account change ann correct-horse-battery");
    wait::until("the revocation", || {
        (status(&f, &topic) == 403).then_some(())
    });
}

#[test]
fn failure_to_wake_an_iphone_does_not_hold_back_a_connected_app() {
    let builder = hub::builder().args(["--base-url", "https://hub.example.org"]);
    let mut f = Fixture::with_accounts(builder);
    let (id, topic) = add_app(&mut f.account("ann", "role=member"));
    f.run(&format!(
        "contact add person=ann ntfy-ios:http://{}",
        port::reserve()
    ));
    f.run("policy set ops channels=ops person:ann");
    let mut app = f.hub.stream(&format!("/{topic}/json"), &[]);
    app.expect_line();

    f.run("alert open ops key=db down");
    assert_eq!(next_message(&mut app)["title"], "Alert: down (ops)");
    wait_for_page(&mut f, "accepted");
    assert_eq!(
        f.run(&format!("contact test {id}"))["results"][0]["accepted"],
        false
    );
}
