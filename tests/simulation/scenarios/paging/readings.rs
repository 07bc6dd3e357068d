//! The delivery of a monitored channel's readings, and of the messages about its alerts.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_simulation::{HOUR, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::client::brokers::{Connect, Nats};
use hubbub_tests::client::http;
use hubbub_tests::environment::receiver::Response;
use serde_json::json;

simulate!(
    broker_subscribers_get_only_a_devices_readings,
    broker_subscribers_get_other_alerts,
    probe_readings_are_not_unread_and_skip_ntfy_streams,
    brief_fault_notifies_once,
    waiting_page_outlasts_only_a_brief_fault,
);

fn fail(f: &mut Fixture, channel: &str) {
    f.publish(channel, "flooded", json!({"heartbeat": "fail"}));
}

fn broker_subscribers_get_only_a_devices_readings(world: &World) {
    let [alpha, beta] = ["alpha", "beta"].map(|name| world.hub_named(name).start());
    let session = |id| Connect {
        id,
        expiry_s: 255,
        ..Connect::default()
    };
    let mut online = Vec::new();
    let mut nats = Vec::new();
    for (hub, id) in [(&alpha, "a"), (&beta, "b")] {
        let shared = format!("$share/{id}/cellar");
        for (connect, filter, qos) in [
            (Connect::default(), "cellar", 0),
            (Connect::default(), "#", 1),
            (Connect::default(), &shared, 1),
            (session(id), "cellar", 1),
        ] {
            let mut client = connect.connect_on(hub.socket());
            client.subscribe(filter, qos);
            online.push(client);
        }
        for subscription in ["SUB > 1", &format!("SUB cellar nats-{id} 1")] {
            let mut client = Nats::connect_on(hub.protocol_socket("nats"), "");
            client.exchange(subscription);
            nats.push(client);
        }
    }
    let offline = [("c", "cellar"), ("d", "$share/d/cellar")];
    for (id, filter) in offline {
        let mut client = session(id).connect_on(beta.socket());
        client.subscribe(filter, 1);
        client.disconnect();
    }

    let mut f = Fixture::new(alpha);
    let mut person = f.subscriber("cellar");
    let route = f.webhook("cellar", "route", "");
    f.run("monitor add cellar kind=activity every=10s grace=1s");
    world.advance(12 * SECOND);
    assert_eq!(
        f.next(&route).json()["headers"]["alert-monitor"],
        json!(null)
    );
    f.run("alert ack cellar key=heartbeat for=2s");
    world.advance(3 * SECOND);
    f.run("alert resolve cellar heartbeat");
    world.advance(12 * SECOND);
    let mut sensor = Connect::default().connect_on(f.hub.socket());
    assert_eq!(sensor.publish("cellar", "12.5", false), 0);
    world.advance(3 * SECOND);

    for state in ["open", "acked", "open", "resolved", "open", "", "resolved"] {
        let headers = &person.message().json["headers"];
        assert_eq!(headers["alert"].as_str().unwrap_or_default(), state);
    }
    online.extend(offline.map(|(id, _)| session(id).connect_on(beta.socket())));
    for mut client in online {
        assert_eq!(client.receive_and_ack(), "cellar 12.5");
        client.assert_no_packets();
    }
    for mut client in nats {
        assert_eq!(client.exchange(""), "MSG cellar 1 4|12.5");
    }
}

fn broker_subscribers_get_other_alerts(world: &World) {
    let mut f = Fixture::start(world.hub());
    let mut client = Connect::default().connect_on(f.hub.socket());
    client.subscribe("#", 1);
    f.run("monitor add cellar kind=activity every=1h");
    f.publish("cellar", "flooded", json!({"alert": "open"}));
    assert_eq!(client.receive_and_ack(), "cellar flooded");
    f.run("monitor add backup every=10s grace=1s");
    world.advance(12 * SECOND);
    assert!(client.receive_and_ack().starts_with("backup No heartbeat"));
}

fn probe_readings_are_not_unread_and_skip_ntfy_streams(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let headers = json!({"heartbeat": "probe", "priority": "1"});
    ann.call("conversation add shop").ok();
    f.run(&format!(
        "monitor add shop probe={} every=10s",
        Receiver.url("shop")
    ));
    world.advance(SECOND);
    f.publish("shop", "forged", headers);
    world.advance(25 * SECOND);
    f.publish("shop", "hello", json!({}));

    let list = ann.call("conversations shop").json().clone();
    assert_eq!(list["conversations"][0]["unread"], 2);
    let authorization = format!("Authorization: Bearer {}", f.token("ann"));
    // A response to HTTP/1.0 is not chunked.
    let mut socket = f.hub.socket();
    socket.send(format!(
        "GET /shop/raw?poll=1 HTTP/1.0\r\n{authorization}\r\n\r\n"
    ));
    http::head(&mut socket);
    assert_eq!(socket.read_lines_to_end(), ["forged", "hello"]);
}

fn brief_fault_notifies_once(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let ann = f.person("ann");
    let bob = f.person("bob");
    f.run("policy set home channels=cellar 0s=person:ann 5m=person:bob");
    let route = f.webhook("cellar", "route", "");
    f.run("monitor add cellar kind=activity every=1d");

    let events = ["alert.opened", "alert.resolved"];
    let events = events.map(|event| format!("{event} The job failed: flooded"));
    for _ in 0..20 {
        let failure = json!({"heartbeat": "fail"});
        for (data, headers) in [("flooded", failure), ("dry", json!({}))] {
            let command =
                json!({"op": "publish", "channel": "cellar", "data": data, "headers": headers});
            f.operator.call_json(command).ok();
        }
        world.advance(3 * SECOND);
        assert_eq!(f.monitor("cellar")["state"], "up");
        assert_eq!(f.pages(&ann), events);
        assert_eq!(f.pages(&route), events);
    }
    world.fast_forward(HOUR);
    for webhook in [ann, bob, route] {
        assert_eq!(f.pages(&webhook), NOTHING);
    }
}

fn waiting_page_outlasts_only_a_brief_fault(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("brief,long,other", "hook", "");
    f.respond(&hook, Response::Status(503));
    for (channel, duration) in [("brief", 2 * SECOND), ("long", 2 * MINUTE)] {
        f.run(&format!("monitor add {channel} kind=activity every=1d"));
        fail(&mut f, channel);
        world.advance(duration);
        f.publish(channel, "dry", json!({}));
    }
    f.publish(
        "other",
        "disk full",
        json!({"alert": "open", "sequence": "disk"}),
    );
    f.run("alert resolve other disk");
    world.advance(5 * SECOND);

    Receiver.take(&hook.path);
    f.respond(&hook, Response::Status(200));
    world.advance(10 * MINUTE);
    let events = Receiver.take(&hook.path).into_iter().map(|it| it.json());
    let pages =
        events.filter(|event| event["type"] == "alert.opened" && event["channel"] != "$sys.alerts");
    let channels = Vec::from_iter(pages.map(|event| text(&event["channel"])));
    assert_eq!(channels, ["brief"]);
}
