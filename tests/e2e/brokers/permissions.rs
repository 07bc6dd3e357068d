//! ACL enforcement for MQTT and NATS clients.

use crate::brokers::LISTENER_ARGS;
use crate::brokers::wire::{
    DISCONNECT, NO_MATCHING_SUBSCRIBERS, NO_RETAIN, NOT_AUTHORIZED, QOS_0, QOS_1, RETAIN, SUCCESS,
};
use hubbub_tests::client::brokers::{Connect, Nats};
use hubbub_tests::{Client, Cluster, Hub};

/// Starts a hub where `ann` and `bob` have read-write access to `team.>`. Returns the hub and an
/// admin client.
fn team_hub() -> (Hub, Client) {
    let hub = Hub::with(LISTENER_ARGS);
    let mut admin = hub.operator();
    for line in [
        "account add root role=admin",
        "account add ann can=read-write=team.>",
        "account add bob can=read-write=team.>",
        "deny everyone >",
    ] {
        admin.call(line).ok();
    }
    (hub, admin)
}

fn create_token(admin: &mut Client, args: &str) -> String {
    admin.call(&format!("token create {args}")).json()["token"]
        .as_str()
        .unwrap()
        .to_owned()
}

#[test]
fn unauthenticated_clients_are_rejected() {
    let (hub, _) = team_hub();
    for token in ["", "tk_wrong"] {
        assert_eq!(
            Connect {
                token,
                ..Connect::default()
            }
            .connect(&hub)
            .code,
            NOT_AUTHORIZED
        );
        assert_eq!(
            Nats::connect(&hub, token).lines(1),
            "-ERR 'Authorization Violation'"
        );
    }
}

#[test]
fn acl_applies_to_mqtt_clients() {
    let (hub, mut admin) = team_hub();
    let ann = Connect {
        token: &create_token(&mut admin, "ann"),
        ..Connect::default()
    };
    let mut root = Connect {
        token: &hub.token(),
        ..ann
    }
    .connect(&hub);
    let mut client = ann.connect(&hub);
    assert_eq!(
        Connect {
            will: Some(("secret", 0)),
            ..ann
        }
        .connect(&hub)
        .code,
        SUCCESS
    );
    assert_eq!(client.publish("secret", "x", RETAIN), NOT_AUTHORIZED);
    root.subscribe("secret", QOS_0);
    for filter in [
        "secret",
        "secret/#",
        "+",
        "$share/g/secret",
        "$share/g/secret/+",
        "$sys/#",
    ] {
        assert_eq!(client.subscribe(filter, QOS_0), NOT_AUTHORIZED, "{filter}");
    }

    // `team/#` also matches the topic `team`, which Ann may not read. She must receive neither its
    // retained message nor its live messages.
    root.publish("team", "retained", RETAIN);
    assert_eq!(client.subscribe("team/#", QOS_0), QOS_0);
    root.publish("team", "live", NO_RETAIN);
    client.assert_no_packets();

    admin.call("account delete ann").ok();
    assert_eq!(client.expect(DISCONNECT)[0], NOT_AUTHORIZED);
}

#[test]
fn persistent_session_does_not_bypass_acl() {
    let (hub, mut admin) = team_hub();
    let ann = Connect {
        id: "app",
        expiry_s: 255,
        token: &create_token(&mut admin, "ann"),
        ..Connect::default()
    };
    let mut app = ann.connect(&hub);
    assert_eq!(
        ["team/a", "team/b"].map(|filter| app.subscribe(filter, QOS_1)),
        [QOS_1, QOS_1]
    );
    app.disconnect();

    let publish = |admin: &mut Client| {
        ["a", "b"]
            .map(|name| admin.call(&format!("publish team.{name} x")).json()["subscribers"].clone())
    };
    publish(&mut admin);
    // Ann's session cannot be resumed by another account, nor with a token of hers that has fewer
    // permissions.
    assert!(
        !Connect {
            token: &create_token(&mut admin, "bob"),
            ..ann
        }
        .connect(&hub)
        .session_present
    );
    assert_eq!(
        Connect {
            token: &create_token(&mut admin, "ann can=read=team.b"),
            ..ann
        }
        .connect(&hub)
        .code,
        NOT_AUTHORIZED
    );

    admin.call("deny ann team.a").ok();
    let mut app = ann.connect(&hub);
    publish(&mut admin);
    assert_eq!(
        [app.receive_and_ack(), app.receive_and_ack()],
        ["team/b x"; 2]
    );
    app.assert_no_packets();

    admin.call("deny ann team.b").ok();
    hubbub_tests::wait::until("the subscription to end", || {
        (publish(&mut admin) == [0, 0]).then_some(())
    });
}

#[test]
fn acl_applies_to_nats_clients() {
    let (hub, mut admin) = team_hub();
    let mut client = Nats::connect(&hub, &create_token(&mut admin, "ann"));
    let violation = |operation: &str, subject: &str| {
        format!("-ERR 'Permissions Violation for {operation} to \"{subject}\"'")
    };
    for subject in ["secret", "secret.>", "*", "_INBOX.>", "$sys.>"] {
        assert_eq!(
            client.exchange(&format!("SUB {subject} g 1")),
            violation("Subscription", subject)
        );
    }
    assert_eq!(
        client.exchange("PUB secret 0|"),
        violation("Publish", "secret")
    );
    assert!(
        client
            .exchange("SUB team.* 1|PUB fibonacci team.in 1|7")
            .contains("Nats-Service-Error-Code: 403")
    );

    // `%24` is the `$` of a NATS subject in a native channel name.
    admin.call("allow ann %24SRV.> read-write").ok();
    assert!(
        !client
            .exchange("PUB $SRV.PING team.in 0||SUB $SRV.PING 2|SUB team.add q 3")
            .contains("fibonacci")
    );
    assert_eq!(admin.call("request team.add 1").code(), "no-such-service");

    admin.call("deny ann team.*").ok();
    assert_eq!(
        client.lines(2),
        ["team.*", "team.add"]
            .map(|name| violation("Subscription", name))
            .join("|")
    );
    admin.call("account delete ann").ok();
    assert_eq!(client.lines(1), "-ERR 'Authorization Violation'");
}

#[test]
fn wildcard_delivers_only_topics_that_current_acl_permits() {
    let (hub, mut admin) = team_hub();
    let ann = Connect {
        token: &create_token(&mut admin, "ann"),
        ..Connect::default()
    };
    let mut root = Connect {
        token: &hub.token(),
        ..ann
    }
    .connect(&hub);
    root.publish("secret/a", "retained", RETAIN);
    root.publish("team/a", "retained", RETAIN);
    let mut clients = [(QOS_0, 0), (QOS_1, 0), (QOS_1, 255)].map(|(qos, expiry_s)| {
        let mut client = Connect { expiry_s, ..ann }.connect(&hub);
        assert_eq!(
            (client.subscribe("#", qos), &*client.receive_and_ack()),
            (qos, "team/a retained")
        );
        client
    });
    // With two clients, the server encodes a large message once and shares it between them.
    let mut nats = [(); 2].map(|()| Nats::connect(&hub, ann.token));
    assert_eq!(
        nats.each_mut().map(|client| client.exchange("SUB > 1")),
        [""; 2]
    );

    // Each step changes the ACL and lists the topics that Ann may then read. `ping` changes
    // nothing.
    for (command, topics) in [
        ("ping", &["team/a", "team/b"][..]),
        ("deny ann team.a", &["team/b"]),
        ("allow ann secret.a read", &["secret/a", "team/b"]),
        ("allow ann > read", &["secret/a", "secret/b", "team/b"]),
        (
            "allow ann team.a read",
            &["secret/a", "secret/b", "team/a", "team/b"],
        ),
        ("deny ann secret.b", &["secret/a", "team/a", "team/b"]),
    ] {
        admin.call(command).ok();
        let payload = "x".repeat(40_000);
        for topic in ["secret/a", "secret/b", "team/a", "team/b"] {
            root.publish(topic, &payload, NO_RETAIN);
        }
        for client in &mut clients {
            let received: Vec<_> = topics
                .iter()
                .map(|_| client.receive_and_ack().replace(&format!(" {payload}"), ""))
                .collect();
            assert_eq!(received, topics, "{command}");
            client.assert_no_packets();
        }
        for client in &mut nats {
            let lines = client.exchange("PONG");
            let subjects = lines
                .split('|')
                .filter_map(|line| line.strip_prefix("MSG ")?.split(' ').next());
            assert_eq!(
                subjects
                    .map(|subject| subject.replace('.', "/"))
                    .collect::<Vec<_>>(),
                topics,
                "{command}"
            );
        }
    }
}

#[test]
fn restricted_member_of_shared_subscription_does_not_starve_others() {
    let cluster = Cluster::joined(2);
    let local = cluster.hub(0);
    let remote = cluster.hub(1);
    let mut admin = local.operator();
    admin.call("account add root role=admin").ok();
    // All tokens belong to one account but have different permissions. The server splits the shared
    // subscription into one group for each set of permissions.
    let [root, team, single_channel] = ["root", "root can=read=team.>", "root can=read=team.a"]
        .map(|args| create_token(&mut admin, args));
    let [mut unrestricted, mut first, mut second, mut narrow] = [
        (&root, remote),
        (&team, remote),
        (&team, remote),
        (&single_channel, local),
    ]
    .map(|(token, hub)| {
        let mut member = Connect {
            token,
            ..Connect::default()
        }
        .connect(hub);
        assert_eq!(member.subscribe("$share/g/+/#", QOS_1), QOS_1);
        member
    });

    let mut writer = Connect {
        token: &root,
        ..Connect::default()
    }
    .connect(local);
    let topics = ["secret/a", "team/b", "team/a", "secret/b"];
    assert_eq!(
        topics.map(|topic| writer.publish(topic, "x", NO_RETAIN)),
        [SUCCESS; 4]
    );
    assert_eq!(
        topics.map(|_| unrestricted.receive_and_ack()),
        topics.map(|topic| format!("{topic} x"))
    );
    let mut shared = [first.receive_and_ack(), second.receive_and_ack()];
    shared.sort();
    assert_eq!(shared, ["team/a x", "team/b x"]);
    assert_eq!(narrow.receive_and_ack(), "team/a x");
    for member in [&mut first, &mut second, &mut narrow] {
        member.assert_no_packets();
    }
}

#[test]
fn offline_session_queues_only_permitted_messages() {
    // `--keep` makes the channels `*.kept` durable.
    let hub = Hub::with(["--keep", "*.kept=1d"]);
    let mut admin = hub.operator();
    admin.call("account add root role=admin").ok();
    let restricted_token = create_token(&mut admin, "root can=read=team.>");
    let app = Connect {
        id: "app",
        expiry_s: 255,
        token: &restricted_token,
        ..Connect::default()
    };
    let mut client = app.connect(&hub);
    assert_eq!(client.subscribe("+/#", QOS_1), QOS_1);
    client.disconnect();

    let mut root = Connect {
        token: &hub.token(),
        ..Connect::default()
    }
    .connect(&hub);
    assert_eq!(
        root.publish("secret/a", "x", NO_RETAIN),
        NO_MATCHING_SUBSCRIBERS,
        "no session should have queued the message"
    );
    for topic in ["secret", "secret/kept", "team/kept", "team/a"] {
        root.publish(topic, "x", NO_RETAIN);
    }
    let mut client = app.connect(&hub);
    assert_eq!(
        [client.receive_and_ack(), client.receive_and_ack()],
        ["team/kept x", "team/a x"]
    );
    client.assert_no_packets();
}

#[test]
fn broker_statistics_cannot_be_forged() {
    let hub = Hub::with(LISTENER_ARGS);
    let [mut monitor, mut client] = [(); 2].map(|()| Connect::default().connect(&hub));
    monitor.subscribe("$SYS/broker/uptime", QOS_0);
    assert_eq!(
        client.publish("$SYS/broker/uptime", "1", RETAIN),
        NOT_AUTHORIZED
    );
    assert!(
        Nats::connect(&hub, "")
            .exchange("PUB $SYS.broker.uptime 1|1")
            .contains("Permissions Violation")
    );
    assert_eq!(
        hub.operator().call("publish %24SYS.broker.uptime 1").code(),
        "not-allowed"
    );
    monitor.assert_no_packets();
    // Bridges may still publish their connection state.
    assert_eq!(
        client.publish("$SYS/broker/connection/bridge/state", "1", RETAIN),
        NO_MATCHING_SUBSCRIBERS
    );
}
