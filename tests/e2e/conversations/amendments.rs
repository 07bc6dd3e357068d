//! Editing and deleting messages.

use crate::conversations::fixture::{Team, publish, text, texts};
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::environment::receiver::{Receiver, Response};
use hubbub_tests::{Encoding, Storage, on_every_store, wait};
use serde_json::json;

on_every_store!(
    deleted_secret_is_gone_everywhere,
    deletion_reaches_dead_letters_and_mqtt_sessions,
    only_the_sender_edits_and_admins_also_delete,
);

fn deleted_secret_is_gone_everywhere(storage: &Storage) {
    let mut team = Team::start(storage, 2);
    let mut ann = team.add("ann");
    let mut phone = team.login("ann", 1);
    let mut watcher = team.login("ann", 1);
    team.run("create kept keep=1d");
    watcher.call("subscribe ops kept *").ok();
    let authorization = format!("Authorization: Bearer {}", team.token("ann"));

    for channel in ["ops", "kept"] {
        let before = publish(&mut ann, channel, "before");
        let headers = [&*authorization, "Filename: key.txt", "Message: swordfish"];
        let upload = team.servers[0].http(&format!("PUT /{channel}"), &headers, "contents");
        let upload = upload.ok();
        let _ = publish(&mut ann, channel, "after");
        let url = text(&upload["attachment"]["url"]);
        let download = format!("GET {}", &url[url.find("/file/").unwrap()..]);
        assert_eq!(team.servers[1].http(&download, &[], "").status, 200);

        // The first server has cached the message, and the second one deletes it.
        let id = text(&upload["id"]);
        phone.call(&format!("redact {channel} {id}")).ok();
        let mut events = watcher.drain_events();
        events.retain(|event| event.get("event") == "amended");
        assert_eq!(events.len(), 1);
        assert_eq!(
            (events[0].get("id"), events[0].get("data")),
            (&json!(id), &json!(""))
        );
        assert_eq!(events[0].get("headers")["deleted-by"], "ann");

        for (index, hub) in team.servers.iter().enumerate() {
            let mut reader = hub.operator();
            for options in ["", "10 before=now", "10 after=1h"] {
                let history = reader.call(&format!("history {channel} {options}"));
                assert_eq!(
                    texts(history.json()),
                    ["before", "", "after"],
                    "{index} {options}"
                );
            }
            reader
                .call(&format!("subscribe {channel} since={before}"))
                .ok();
            assert_eq!(
                [(); 2].map(|()| text(reader.message().get("data"))),
                ["", "after"]
            );
            let mut poll = hub.stream(&format!("/{channel}/json?poll=1"), &[&authorization]);
            let events = [(); 2].map(|()| poll.line().unwrap());
            assert!(events[1].contains("message_delete"), "{events:?}");
            assert_eq!(hub.http(&download, &[], "").status, 404);
        }
        assert_eq!(ann.call("search swordfish").json()["messages"], json!([]));
    }

    // The copy for a recipient who is offline goes too.
    team.run("account add bob can=read-write=>");
    let sent = ann.call("msg bob swordfish").json().clone();
    let apology = ann.call("msg bob swordfish again").json()["id"].clone();
    let channel = text(&sent["channel"]);
    let id = text(&sent["id"]);
    phone.call(&format!("redact {channel} {id}")).ok();
    phone
        .call(&format!("edit {channel} {} sorry", text(&apology)))
        .ok();
    assert_eq!(team.login("bob", 0).event().get("data"), "sorry");

    // So does the text of an alert, and that of its pages that are being retried.
    let receiver = Receiver::start();
    receiver.respond("pager", Response::RetryAfter(3_600));
    let route =
        team.run(&format!("route add fire {}", receiver.url("pager")))["route"]["id"].clone();
    ann.call("alert open fire key=a swordfish").ok();
    receiver.next("pager");
    wait::until("the failure to be recorded", || {
        (team.run("routes")["routes"][0]["state"] == "failing").then_some(())
    });
    let id = text(&ann.call("history fire").json()["messages"][0]["id"]);
    phone.call(&format!("redact fire {id}")).ok();
    assert!(!team.run("alerts").to_string().contains("swordfish"));
    team.run(&format!("route retry {route}"));
    assert_eq!(receiver.next("pager").json()["data"], "(deleted)");
    ann.call("alert open smoke swordfish").ok();
    team.run("alert ack smoke");
    let id = text(&ann.call("history smoke").json()["messages"][0]["id"]);
    let mut stream = team.servers[0].stream("/smoke/json", &[&authorization]);
    stream.line();
    phone.call(&format!("redact smoke {id}")).ok();
    assert_eq!(texts(ann.call("history smoke").json()), ["", ""]);
    assert!(stream.line().unwrap().contains("message_delete"));
}

fn deletion_reaches_dead_letters_and_mqtt_sessions(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let mut ann = team.add("ann");
    let mut worker = team.login("root", 0);
    team.run("create kept keep=1d");
    let token = team.token("root");
    let device = Connect {
        id: "device",
        expiry_s: 200,
        token: &token,
        ..Connect::default()
    };

    // A dead-letter channel does not exist before its first message.
    let count = |team: &mut Team, command: &str| {
        let reply = team.operator.call(command);
        reply.raw_json()["ok"]["messages"]
            .as_array()
            .map_or(0, Vec::len)
    };

    for channel in ["ops", "kept"] {
        let mut mqtt = device.connect(&team.servers[0]);
        mqtt.subscribe(channel, 1);
        mqtt.disconnect();
        worker
            .call(&format!(
                "subscribe {channel} group={channel} ack=on attempts=1"
            ))
            .ok();
        // The second message differs from the first only in its id.
        let [secret, _, retried] = ["swordfish", "swordfish", "last"].map(|data| {
            let id = publish(&mut ann, channel, data);
            let delivery = text(worker.message().get("delivery"));
            worker.call(&format!("nack {delivery}")).ok();
            id
        });
        worker.call(&format!("unsubscribe {channel}")).ok();
        let dead_letters = format!("history $dead.{channel}");
        wait::until("the dead letters and the session's queue", || {
            let has_failed = count(&mut team, &dead_letters) == 3;
            (has_failed && team.run("sessions")["sessions"][0]["queued"] == 3).then_some(())
        });

        ann.call(&format!("redact {channel} {secret}")).ok();
        assert_eq!(texts(&team.run(&dead_letters)), ["", "swordfish", "last"]);
        assert_eq!(team.run("sessions")["sessions"][0]["queued"], 2);
        let mut mqtt = device.connect(&team.servers[0]);
        for data in ["swordfish", "last"] {
            assert_eq!(mqtt.receive_and_ack(), format!("{channel} {data}"));
        }
        mqtt.disconnect();

        team.run(&format!("group retry {channel} {channel}"));
        ann.call(&format!("redact {channel} {retried}")).ok();
        publish(&mut ann, channel, "end");
        worker
            .call(&format!(
                "subscribe {channel} group={channel} ack=on attempts=1"
            ))
            .ok();
        for data in ["swordfish", "end"] {
            let job = worker.message();
            assert_eq!(job.get("data"), data);
            worker
                .call(&format!("ack {}", text(job.get("delivery"))))
                .ok();
        }
        let mut mqtt = device.connect(&team.servers[0]);
        assert_eq!(mqtt.receive_and_ack(), format!("{channel} end"));
        mqtt.assert_no_packets();
        mqtt.disconnect();
    }

    // The dead letters of routes are deleted too.
    let receiver = Receiver::start();
    receiver.respond("hook", Response::Status(400));
    let route = team.run(&format!("route add out {}", receiver.url("hook")))["route"]["id"].clone();
    let id = publish(&mut ann, "out", "swordfish");
    let dead_letters = format!("history $dead.route-{route}");
    wait::until("the route to give up", || {
        (count(&mut team, &dead_letters) == 1).then_some(())
    });
    ann.call(&format!("redact out {id}")).ok();
    assert_eq!(texts(&team.run(&dead_letters)), [""]);
}

fn only_the_sender_edits_and_admins_also_delete(storage: &Storage) {
    let mut team = Team::start(storage, 1);
    let mut ann = team.add("ann");
    let mut eve = team.add("eve");
    let mut root = team.login("root", 0);
    let id = publish(&mut ann, "ops", "teh fix");
    eve.call("conversation add ops").ok();
    let revision = |eve: &mut hubbub_tests::Client| {
        eve.call("conversations").json()["conversations"][0]["revision"].clone()
    };
    let original = revision(&mut eve);

    let edit = format!("edit ops {id} the fix");
    let redact = format!("redact ops {id}");
    for command in [&edit, &redact] {
        assert_eq!(eve.call(command).code(), "not-allowed");
    }
    assert_eq!(root.call(&edit).code(), "not-allowed");
    assert_eq!(
        ann.call(&format!("edit dev {id} no")).code(),
        "bad-argument"
    );
    ann.call(&edit).ok();
    let message = eve.call("history ops").json()["messages"][0].clone();
    assert_eq!(
        (&message["id"], &message["data"]),
        (&json!(id), &json!("the fix"))
    );
    assert!(message["headers"]["edited"].is_string());
    assert_ne!(revision(&mut eve), original);
    assert_eq!(texts(eve.call("search the").json()), ["the fix"]);
    assert_eq!(eve.call("search teh").json()["messages"], json!([]));

    // Naming somebody else's file does not make it one's own.
    let authorization = format!("Authorization: Bearer {}", team.token("ann"));
    let upload = team.servers[0].http("PUT /ops", &[&authorization, "Filename: a.txt"], "a");
    let file = upload.ok()["attachment"].clone();
    let headers = json!({"attachment": file.to_string()});
    let copy = json!({"op": "publish", "channel": "ops", "data": "mine", "headers": headers});
    let copy = text(&eve.call_json(copy).json()["id"]);
    eve.call(&format!("redact ops {copy}")).ok();
    let url = text(&file["url"]);
    let download = format!("GET {}", &url[url.find("/file/").unwrap()..]);
    assert_eq!(team.servers[0].http(&download, &[], "").status, 200);

    // A name proves nothing without an account, and does not outlast one.
    team.run("allow everyone ops read-write");
    let mut guest = team.servers[0].named(Encoding::Json, "guest");
    let anonymous = publish(&mut guest, "ops", "hello");
    assert_eq!(
        guest.call(&format!("redact ops {anonymous}")).code(),
        "not-allowed"
    );
    team.run("account delete ann");
    assert_eq!(team.add("ann").call(&redact).code(), "not-allowed");
    root.call(&redact).ok();
    assert_eq!(texts(root.call("history ops").json())[0], "");
}
