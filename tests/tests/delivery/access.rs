//! Who may manage routes and alerts, and what happens when accounts and tokens go away.

use crate::delivery::fixture::{Fixture, NOTHING, device, text};
use hubbub_tests::environment::receiver::Response;
use hubbub_tests::{Client, Encoding, Storage, hub, on_every_store};
use serde_json::json;

on_every_store!(
    users_manage_only_their_own_routes,
    permissions_are_checked_at_each_send,
    deleted_account_leaves_shared_routes_to_the_operator,
);

#[track_caller]
fn add_route(client: &mut Client, arguments: &str) -> u64 {
    let reply = client.call(&format!("route add {arguments}"));
    reply.json()["route"]["id"].as_u64().unwrap()
}

fn add_device(client: &mut Client, name: &str) -> u64 {
    let target = device(&format!("https://push.example.org/{name}"));
    add_route(client, &format!("person:ann {target}"))
}

fn users_manage_only_their_own_routes(storage: &Storage) {
    let mut f = Fixture::with_accounts(storage.hub());
    let mut ann = f.account("ann", "can=read=ops");
    let mut bob = f.account("bob", "can=read=ops");
    f.run("allow ann person:bob none");
    let public = device("https://push.example.org/1");

    for (arguments, code) in [
        ("ops https://example.org/hook".to_owned(), "not-allowed"),
        (
            "person:ann https://example.org/hook".to_owned(),
            "not-allowed",
        ),
        ("secret person:ann".to_owned(), "not-allowed"),
        ("ops person:bob".to_owned(), "not-allowed"),
        (format!("person:bob {public}"), "not-allowed"),
        (
            format!("person:ann {}", device("http://push.example.org/1")),
            "bad-argument",
        ),
        (
            format!("person:ann {}", device("https://127.0.0.1/1")),
            "bad-argument",
        ),
        (
            format!("person:ann {}", device("https://[::ffff:10.0.0.1]/1")),
            "bad-argument",
        ),
    ] {
        assert_eq!(
            ann.call(&format!("route add {arguments}")).code(),
            code,
            "{arguments}"
        );
    }
    let token = f.token("ann can=read=ops");
    assert_eq!(
        f.login(&token).call("route add ops person:ann").code(),
        "not-allowed"
    );
    f.hub
        .client(Encoding::Json)
        .call("route add ops person:ann")
        .error();

    let id = add_route(&mut ann, "ops person:ann");
    assert_eq!(bob.call("routes").json()["routes"], json!([]));
    for action in ["delete", "test", "retry"] {
        assert_eq!(
            bob.call(&format!("route {action} {id}")).code(),
            "bad-argument"
        );
    }

    // An assignee may acknowledge an alert, but other readers may not.
    f.run("route add ops person:ann");
    let phone = f.webhook("person:ann", "phone", "");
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
    let id = add_route(&mut f.account("ann", "can=read=ops"), "ops person:ann");
    let phone = f.webhook("person:ann", "phone", "");

    for (revoke, restore) in [
        ("allow ann ops none", "allow ann ops read"),
        ("ban ann", "unban ann"),
    ] {
        f.respond(&phone, Response::RetryAfter(3_600));
        f.run("publish ops queued");
        f.next(&phone);
        f.wait_for_route(phone.id, "state", "failing");

        f.run(revoke);
        f.respond(&phone, Response::OK);
        f.run("publish ops later");
        f.run(&format!("route retry {}", phone.id));
        assert_eq!(f.sent(&phone), NOTHING, "{revoke}");
        assert_eq!(f.route(id).unwrap()["state"], "failing");

        f.run(restore);
        f.run("publish ops allowed");
        assert_eq!(f.sent(&phone), ["message allowed"]);
    }

    // A former admin's route may no longer reach private addresses.
    let arguments = format!("logs {}", f.receiver.url("private"));
    let id = add_route(
        &mut f.account("bob", "role=admin can=read=logs"),
        &arguments,
    );
    f.run("account change bob role=user");
    f.run("publish logs x");
    f.wait_for_route(id, "state", "failing");
    assert!(f.receiver.take("private").is_empty());
}

fn deleted_account_leaves_shared_routes_to_the_operator(storage: &Storage) {
    let mut f = Fixture::start(storage.hub());
    let mut root = f.account("root", "role=admin");
    let mut ann = f.account("ann", "role=admin");
    let shared = add_route(&mut ann, &format!("ops {}", f.receiver.url("chat")));
    let personal = [
        add_route(&mut ann, "logs person:ann"),
        add_device(&mut ann, "phone"),
    ];
    let ping_url = ann.call("monitor add backup every=1h").json()["ping_url"].clone();
    assert_eq!(f.monitor("backup")["owner"], "ann");

    f.run("account delete ann");
    let report = text(root.event().get("data"));
    for part in [
        format!("routes now belong to the admins: {shared}"),
        "admins: backup".to_owned(),
    ] {
        assert!(report.contains(&part), "{report}");
    }
    assert_eq!(personal.map(|id| f.route(id)), [None, None]);
    assert!(f.route(shared).unwrap()["owner"].is_null());
    let monitor = f.monitor("backup");
    assert!(
        monitor["state"] == "new" && monitor["owner"].is_null(),
        "{monitor}"
    );

    f.run("publish ops still working");
    assert_eq!(f.receiver.next("chat").json()["data"], "still working");
    assert_ne!(f.run("monitor add backup every=1h")["ping_url"], ping_url);

    // A former admin's route must not regain its permissions.
    let mut bob = f.account("bob", "role=admin");
    let leak = add_route(&mut bob, &format!("> {}", f.receiver.url("leak")));
    f.run("account change bob role=user");
    f.run("account delete bob");
    f.run("publish secret plans");
    let route = f.wait_for_route(leak, "state", "ended");
    assert_eq!(route["waiting"], 0);
    assert!(f.receiver.take("leak").is_empty());
}

#[test]
fn secrets_appear_in_neither_lists_nor_logs() {
    let mut f = Fixture::start(hub::builder().args(["--log-level", "debug"]));
    let path = "hook/path-secret?key=query-secret";
    f.receiver.respond(path, Response::Status(400));
    let added = f.run(&format!("route add ops {}", f.receiver.url(path)));
    let id = added["route"]["id"].as_u64().unwrap();
    let ping_url = text(&f.run("monitor add ops every=1h")["ping_url"]);
    let ping_path = &ping_url[ping_url.find("/v1/ping/").unwrap()..];
    let mut dead = f.subscriber(&format!("$dead.route-{id}"));

    assert_eq!(f.hub.http(&format!("GET {ping_path}"), &[], "").status, 200);
    f.run("alert open ops key=a fire");
    f.run("publish ops rejected");
    let mut output = dead.message().json.to_string();
    for command in [
        "routes",
        "monitors",
        "alerts ops a",
        &format!("route test {id}"),
    ] {
        output += &f.run(command).to_string();
    }
    output += &f.hub.http("GET /metrics", &[], "").body;
    f.run(&format!("route delete {id}"));
    f.operator.send("quit");
    drop(dead);
    f.hub.terminate();
    f.hub.wait_exit();
    output += &f.hub.wait_for_log("a route is failing");

    let ping_key = ping_path.split('/').nth(3).unwrap();
    for secret in [
        "path-secret",
        "query-secret",
        &text(&added["secret"]),
        ping_key,
    ] {
        assert!(!output.contains(secret), "{secret} in {output}");
    }
}
