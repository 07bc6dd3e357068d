//! Who may manage destinations and alerts, and what happens when accounts and tokens go away.

use crate::delivery::fixture::{Fixture, NOTHING, device, text};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Backend, Client, Encoding, Storage, hub, on_every_store};
use serde_json::json;

on_every_store!(
    users_manage_only_their_own_contact_methods,
    only_a_paged_reader_may_acknowledge,
    permissions_are_checked_at_each_send,
    deleted_account_leaves_shared_routes_to_the_operator,
);

/// Runs `route add` or `contact add`, and returns the id.
#[track_caller]
fn add(client: &mut Client, noun: &str, arguments: &str) -> u64 {
    let reply = client.call(&format!("{noun} add {arguments}"));
    reply.json()[noun]["id"].as_u64().unwrap()
}

fn users_manage_only_their_own_contact_methods(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    let mut ann = f.account("ann", "role=member");
    let mut bob = f.account("bob", "role=member");
    let public = device("https://push.example.org/1");
    f.run("rotation set ops bob");

    for command in [
        "route add ops https://example.org/hook",
        "policy set ops channels=ops person:ann",
        "rotation set ops ann",
        "rotation override ops",
        "rotation cancel ops 1",
        "rotation delete ops",
        "contact add https://example.org/hook",
        "contact add slack:https://example.org/hook",
        "contact add telegram:1:secret/2?api=https://example.org",
        &format!("contact add person=bob {public}"),
        &format!("contact delete person=bob {public}"),
        "contact test person=bob",
        "contacts bob",
    ] {
        assert_eq!(ann.call(command).code(), "not-allowed", "{command}");
    }
    for private in [
        device("http://push.example.org/1"),
        device("https://127.0.0.1/1"),
        device("https://[::ffff:10.0.0.1]/1"),
    ] {
        let reply = ann.call(&format!("contact add {private}"));
        assert_eq!(reply.code(), "bad-argument", "{private}");
    }

    // A contact method receives more than a restricted token may read.
    let token = f.token("ann can=read-write=ops");
    for mut client in [f.login(&token), f.hub.client(Encoding::Json)] {
        for command in [&format!("contact add {public}"), "contacts"] {
            assert_eq!(client.call(command).code(), "not-allowed", "{command}");
        }
    }

    // The destinations of others cannot be told from missing ones.
    let ids = [
        add(&mut ann, "contact", &public),
        f.webhook("ops", "hook", "").id,
        f.pager("ops", "pager", "0s").id,
    ];
    for list in ["contacts", "routes"] {
        assert_eq!(bob.call(list).json()[list], json!([]));
    }
    for action in ["add", "verify", "delete", "test", "retry"] {
        let mut reply = |id| {
            let reply = bob.call(&format!("contact {action} {id}"));
            reply.lines().to_vec()
        };
        let missing = reply(1_000_000);
        for id in ids {
            assert_eq!(reply(id), missing, "{action} {id}");
        }
    }
    assert_eq!(ann.call("contacts").json()["contacts"][0]["id"], ids[0]);
}

#[test]
fn name_of_a_members_target_cannot_lead_to_a_private_network() {
    let storage = Backend::Sqlite.storage();
    let mut f = Fixture::with_accounts(storage.hub());
    let mut eve = f.account("eve", "role=member");
    let id = add(&mut eve, "contact", &device("https://push.invalid/1"));
    // An admin's change does not make the target trusted.
    f.run(&format!("contact add {id} label=phone"));
    drop(f);

    // This stands for a change of the name's DNS record.
    storage.sql("UPDATE destination SET target = replace(target, 'push.invalid', 'localhost')");
    let reply = Fixture::start(storage.hub()).run(&format!("contact test {id}"));
    let response = text(&reply["results"][0]["response"]);
    assert!(response.contains("private address"), "{response}");
}

fn only_a_paged_reader_may_acknowledge(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    let mut ann = f.account("ann", "can=read=ops");
    let mut bob = f.account("bob", "can=read=ops");
    let phone = f.contact("ann", "phone");
    f.run("policy set ops channels=ops person:ann");
    let mut sensor = f.account("sensor", "can=write=ops");
    f.run("alert open ops key=a title=Confidential classified");
    assert_eq!(f.sent(&phone), ["alert.opened classified"]);
    assert_eq!(bob.call("alert ack ops a").code(), "not-allowed");
    assert_eq!(ann.call("alert resolve ops a").code(), "not-allowed");
    assert_eq!(
        ann.call("alert ack ops a").json()["alert"]["acked_by"],
        "ann"
    );

    assert_eq!(sensor.call("silence ops 1h").code(), "not-allowed");
    assert_eq!(sensor.call("alerts").json()["alerts"], json!([]));
    assert_eq!(sensor.call("alerts ops a").json()["alerts"], json!([]));
    sensor.call("alert open ops key=a again").ok();
    ann.call("alert ack ops a").ok();
    for command in ["alerts ops a", "alert resolve ops a"] {
        let reply = sensor.call(command).json().to_string();
        assert!(reply.contains("acked_by"), "{reply}");
        for hidden in ["Confidential", "classified", "deliveries"] {
            assert!(!reply.contains(hidden), "{reply}");
        }
    }
}

fn permissions_are_checked_at_each_send(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    let mut ann = f.account("ann", "can=read=ops");
    let phone = f.contact("ann", "phone");
    ann.call("conversation add ops notify=all").ok();

    for (revoke, restore) in [
        ("allow ann ops none", "allow ann ops read"),
        ("ban ann", "unban ann"),
    ] {
        f.respond(&phone, Response::RetryAfter(3_600));
        f.run("publish ops queued");
        f.next(&phone);
        f.wait_for(phone.id, "state", "failing");

        f.run(revoke);
        f.respond(&phone, Response::OK);
        f.run("publish ops later");
        f.run(&format!("contact retry {}", phone.id));
        assert_eq!(f.sent(&phone), NOTHING, "{revoke}");

        f.run(restore);
        f.run("publish ops allowed");
        assert_eq!(f.sent(&phone), ["message allowed"]);
    }
}

fn deleted_account_leaves_shared_routes_to_the_operator(storage: &Storage) {
    let mut f = Fixture::start(storage.hub());
    let mut root = f.account("root", "role=admin");
    let mut ann = f.account("ann", "role=admin");
    let shared = add(
        &mut ann,
        "route",
        &format!("ops {}", f.receiver.url("chat")),
    );
    let personal = [device("https://push.example.org/1"), f.receiver.url("own")]
        .map(|target| add(&mut ann, "contact", &target));
    let ping_url = ann.call("monitor add backup every=1h").json()["ping_url"].clone();
    assert_eq!(f.monitor("backup")["owner"], "ann");

    f.run("account delete ann");
    let report = text(root.event().get("data"));
    for part in [
        "the route from ops to the webhook",
        "the ping URL of backup",
    ] {
        assert!(report.contains(part), "{report}");
    }
    assert_eq!(personal.map(|id| f.destination(id)), [None, None]);
    assert!(f.destination(shared).unwrap()["added_by"].is_null());
    let monitor = f.monitor("backup");
    assert!(
        monitor["state"] == "new" && monitor["owner"].is_null(),
        "{monitor}"
    );

    f.run("publish ops still working");
    assert_eq!(f.receiver.next("chat").json()["data"], "still working");
    assert_eq!(f.run("monitor add backup every=1h")["ping_url"], ping_url);
}

#[test]
fn secrets_appear_in_neither_lists_nor_logs() {
    let mut f = Fixture::start(hub::builder().args(["--log-level", "debug"]));
    let path = "hook/path-secret?key=query-secret";
    f.receiver.respond(path, Response::Status(400));
    let added = f.run(&format!("route add ops {}", f.receiver.url(path)));
    let id = added["route"]["id"].as_u64().unwrap();
    f.run("account add ann role=admin");
    let mut secrets = vec![text(&added["secret"])];
    let mut output = String::new();
    for (command, field) in [
        ("contact add person=ann", "/secret"),
        ("policy set ops channels=ops", "/secrets/0"),
    ] {
        let mut reply = f.run(&format!("{command} {}", f.receiver.url(path)));
        let secret = text(&reply.pointer_mut(field).unwrap().take());
        secrets.extend(secret.split(' ').next_back().map(str::to_owned));
        output += &reply.to_string();
    }
    let ping_url = text(&f.run("monitor add ops every=1h")["ping_url"]);
    let ping_path = &ping_url[ping_url.find("/v1/ping/").unwrap()..];
    let mut dead = f.subscriber(&format!("$dead.route-{id}"));

    assert_eq!(f.hub.http(&format!("GET {ping_path}"), &[], "").status, 200);
    f.run("alert open ops key=a fire");
    f.run("publish ops rejected");
    output += &dead.message().json.to_string();
    for command in [
        "routes",
        "contacts",
        "policies",
        "oncall",
        "contact test person=ann",
        "policy test ops",
        "monitors",
        "alerts ops a",
        &format!("route test {id}"),
    ] {
        output += &f.run(command).to_string();
    }
    let login = format!("Authorization: Bearer {}", f.hub.token());
    output += &f.hub.http("GET /metrics", &[&login], "").body;
    f.run(&format!("route delete {id}"));
    f.operator.send("quit");
    drop(dead);
    f.hub.terminate();
    f.hub.wait_exit();
    output += &f.hub.wait_for_log("a destination is failing");

    let ping_key = ping_path.split('/').nth(3).unwrap();
    secrets.extend(["path-secret", "query-secret", ping_key].map(str::to_owned));
    for secret in secrets {
        assert!(!output.contains(&secret), "{secret} in {output}");
    }
}
