//! The rules count on every way that MQTT and NATS have to a message.

use crate::PORTS;
use hubbub_tests::brokers::{Connect, Nats};
use hubbub_tests::{Client, Cluster, Hub};

const REFUSED: u8 = 0x87;

/// A hub where Ann and Bob may use `team.>`, and its admin.
fn team() -> (Hub, Client) {
    let hub = Hub::with(PORTS);
    let mut admin = hub.operator();
    for line in [
        "account add root role=admin",
        "account add ann can=read-write=team.>",
        "account add bob can=read-write=team.>",
        "deny everyone >",
    ] {
        admin.ask(line).ok();
    }
    (hub, admin)
}

fn token(admin: &mut Client, of: &str) -> String {
    admin.ask(&format!("token create {of}")).json()["token"].as_str().unwrap().to_owned()
}

#[test]
fn strangers_stay_out() {
    let (hub, _) = team();
    for token in ["", "tk_wrong"] {
        assert_eq!(Connect { token, ..Connect::default() }.to(&hub).code, REFUSED);
        assert_eq!(Nats::to(&hub, token).lines(1), "-ERR 'Authorization Violation'");
    }
}

#[test]
fn mqtt_clients_read_and_write_only_what_they_may() {
    let (hub, mut admin) = team();
    let ann = Connect { token: &token(&mut admin, "ann"), ..Connect::default() };
    let (mut root, mut client) = (Connect { token: &hub.token(), ..ann }.to(&hub), ann.to(&hub));
    assert_eq!(Connect { will: Some(("secret", 0)), ..ann }.to(&hub).code, 0);
    assert_eq!(client.publish("secret", "x", true), REFUSED);
    root.subscribe("secret", 0);
    for filter in ["secret", "secret/#", "+", "$share/g/secret", "$share/g/secret/+", "$sys/#"] {
        assert_eq!(client.subscribe(filter, 0), REFUSED, "{filter}");
    }
    // `team` itself is not among hers, neither retained nor live.
    root.publish("team", "retained", true);
    assert_eq!(client.subscribe("team/#", 0), 0);
    root.publish("team", "live", false);
    client.nothing_more();
    admin.ask("account delete ann").ok();
    assert_eq!(client.expect(0xe0)[0], REFUSED);
}

#[test]
fn a_session_gives_nobody_more_than_the_rules_do() {
    let (hub, mut admin) = team();
    let ann = Connect { id: "app", expiry_s: 255, token: &token(&mut admin, "ann"), ..Connect::default() };
    let mut app = ann.to(&hub);
    assert_eq!(["team/a", "team/b"].map(|filter| app.subscribe(filter, 1)), [1, 1]);
    app.leave();
    let publish = |admin: &mut Client| {
        ["a", "b"].map(|name| admin.ask(&format!("publish team.{name} x")).json()["subscribers"].clone())
    };
    publish(&mut admin);
    assert!(!Connect { token: &token(&mut admin, "bob"), ..ann }.to(&hub).was_there);
    assert_eq!(Connect { token: &token(&mut admin, "ann can=read=team.b"), ..ann }.to(&hub).code, REFUSED);
    admin.ask("deny ann team.a").ok();
    let mut app = ann.to(&hub);
    publish(&mut admin);
    assert_eq!([app.take(), app.take()], ["team/b x"; 2]);
    app.nothing_more();
    admin.ask("deny ann team.b").ok();
    hubbub_tests::wait::until("the subscription to end", || (publish(&mut admin) == [0, 0]).then_some(()));
}

#[test]
fn nats_clients_read_and_write_only_what_they_may() {
    let (hub, mut admin) = team();
    let mut client = Nats::to(&hub, &token(&mut admin, "ann"));
    let refused =
        |what: &str, subject: &str| format!("-ERR 'Permissions Violation for {what} to \"{subject}\"'");
    for subject in ["secret", "secret.>", "*", "_INBOX.>", "$sys.>"] {
        assert_eq!(client.say(&format!("SUB {subject} g 1")), refused("Subscription", subject));
    }
    assert_eq!(client.say("PUB secret 0|"), refused("Publish", "secret"));
    assert!(client.say("SUB team.* 1|PUB fibonacci team.in 1|7").contains("Nats-Service-Error-Code: 403"));
    admin.ask("allow ann %24SRV.> read-write").ok();
    assert!(!client.say("PUB $SRV.PING team.in 0||SUB $SRV.PING 2|SUB team.add q 3").contains("fibonacci"));
    assert_eq!(admin.ask("request team.add 1").code(), "no-such-service");
    admin.ask("deny ann team.*").ok();
    assert_eq!(client.lines(2), ["team.*", "team.add"].map(|name| refused("Subscription", name)).join("|"));
    admin.ask("account delete ann").ok();
    assert_eq!(client.lines(1), "-ERR 'Authorization Violation'");
}

#[test]
fn a_wildcard_delivers_the_permitted_subset_and_follows_the_rules() {
    let (hub, mut admin) = team();
    let ann = Connect { token: &token(&mut admin, "ann"), ..Connect::default() };
    let mut root = Connect { token: &hub.token(), ..ann }.to(&hub);
    root.publish("secret/a", "retained", true);
    root.publish("team/a", "retained", true);
    let mut clients = [(0, 0), (1, 0), (1, 255)].map(|(qos, expiry_s)| {
        let mut client = Connect { expiry_s, ..ann }.to(&hub);
        assert_eq!((client.subscribe("#", qos), &*client.take()), (qos, "team/a retained"));
        client
    });
    // Two of them, so that they share the encoding of a very large message.
    let mut nats = [(); 2].map(|()| Nats::to(&hub, ann.token));
    assert_eq!(nats.each_mut().map(|client| client.say("SUB > 1")), [""; 2]);

    for (rule, topics) in [
        ("ping", &["team/a", "team/b"][..]),
        ("deny ann team.a", &["team/b"]),
        ("allow ann secret.a read", &["secret/a", "team/b"]),
        ("allow ann > read", &["secret/a", "secret/b", "team/b"]),
        ("allow ann team.a read", &["secret/a", "secret/b", "team/a", "team/b"]),
        ("deny ann secret.b", &["secret/a", "team/a", "team/b"]),
    ] {
        admin.ask(rule).ok();
        let payload = "x".repeat(40_000);
        for topic in ["secret/a", "secret/b", "team/a", "team/b"] {
            root.publish(topic, &payload, false);
        }
        for client in &mut clients {
            let received: Vec<_> =
                topics.iter().map(|_| client.take().replace(&format!(" {payload}"), "")).collect();
            assert_eq!(received, topics, "{rule}");
            client.nothing_more();
        }
        for client in &mut nats {
            let lines = client.say("PONG");
            let subjects = lines.split('|').filter_map(|line| line.strip_prefix("MSG ")?.split(' ').next());
            assert_eq!(subjects.map(|it| it.replace('.', "/")).collect::<Vec<_>>(), topics, "{rule}");
        }
    }
}

#[test]
fn a_shared_wildcard_delivers_the_permitted_subset_and_loses_nothing_for_others() {
    let cluster = Cluster::joined(2);
    let (near, far) = (cluster.hub(0), cluster.hub(1));
    let mut admin = near.operator();
    admin.ask("account add root role=admin").ok();
    // The same account, so the narrow tokens would be in one private group if their rights did not count.
    let [root, team, one] =
        ["root", "root can=read=team.>", "root can=read=team.a"].map(|of| token(&mut admin, of));
    let [mut all, mut first, mut second, mut narrow] =
        [(&root, far), (&team, far), (&team, far), (&one, near)].map(|(token, hub)| {
            let mut member = Connect { token, ..Connect::default() }.to(hub);
            assert_eq!(member.subscribe("$share/g/+/#", 1), 1);
            member
        });

    let mut writer = Connect { token: &root, ..Connect::default() }.to(near);
    let topics = ["secret/a", "team/b", "team/a", "secret/b"];
    assert_eq!(topics.map(|topic| writer.publish(topic, "x", false)), [0; 4]);
    assert_eq!(topics.map(|_| all.take()), topics.map(|topic| format!("{topic} x")));
    let mut shared = [first.take(), second.take()];
    shared.sort();
    assert_eq!(shared, ["team/a x", "team/b x"]);
    assert_eq!(narrow.take(), "team/a x");
    [first, second, narrow].iter_mut().for_each(|member| member.nothing_more());
}

#[test]
fn the_wildcard_of_an_absent_session_queues_only_what_its_token_may_read() {
    let hub = Hub::with(["--keep", "*.kept=1d"]);
    let mut admin = hub.operator();
    admin.ask("account add root role=admin").ok();
    let narrow = token(&mut admin, "root can=read=team.>");
    let app = Connect { id: "app", expiry_s: 255, token: &narrow, ..Connect::default() };
    let mut client = app.to(&hub);
    assert_eq!(client.subscribe("+/#", 1), 1);
    client.leave();

    let mut root = Connect { token: &hub.token(), ..Connect::default() }.to(&hub);
    assert_eq!(root.publish("secret/a", "x", false), 0x10, "nobody has queued it");
    for topic in ["secret", "secret/kept", "team/kept", "team/a"] {
        root.publish(topic, "x", false);
    }
    let mut client = app.to(&hub);
    assert_eq!([client.take(), client.take()], ["team/kept x", "team/a x"]);
    client.nothing_more();
}

#[test]
fn no_protocol_can_forge_the_statistics_of_a_broker() {
    let hub = Hub::with(PORTS);
    let [mut monitor, mut client] = [(); 2].map(|()| Connect::default().to(&hub));
    monitor.subscribe("$SYS/broker/uptime", 0);
    assert_eq!(client.publish("$SYS/broker/uptime", "1", true), REFUSED);
    assert!(Nats::to(&hub, "").say("PUB $SYS.broker.uptime 1|1").contains("Permissions Violation"));
    assert_eq!(hub.operator().ask("publish %24SYS.broker.uptime 1").code(), "not-allowed");
    monitor.nothing_more();
    assert_eq!(client.publish("$SYS/broker/connection/bridge/state", "1", true), 0x10);
}
