//! The permission matrix for MQTT and NATS.
//!
//! Each operation requires the same permission as the equivalent native command, and counts as
//! allowed only if it takes effect.

use super::{permission_matrix, restrict};
use hubbub_tests::client::brokers::{Connect, Mqtt, Nats, packet, text};
use hubbub_tests::{Client, Hub};

/// MQTT 5.0 §2.4.
const NOT_AUTHORIZED: u8 = 0x87;

/// One client's attempt at one operation. Each attempt has its own channel, `team.<name>`.
struct Attempt<'a> {
    hub: &'a Hub,
    admin: Client,
    token: &'a str,
    name: String,
}

/// A row of the matrix: the operation's name, the equivalent native command, and a function that
/// attempts the operation and returns whether it took effect.
type Row = (&'static str, &'static str, fn(&mut Attempt<'_>) -> bool);

fn assert_permissions(rows: &[Row]) {
    let hub = restrict(Hub::with(["--nats", "127.0.0.1:0"]));
    let mut admin = hub.operator();
    // These rules let anonymous clients connect, and let NATS clients receive replies and discover
    // services.
    admin.call("allow everyone lobby read-write").ok();
    admin.call("allow everyone %24SRV.> read-write").ok();
    let mut token = |arguments: &str| {
        admin.call(&format!("token create {arguments}")).json()["token"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let scoped_token_args = |permission| {
        format!(
            "root can={permission}=team.>,{permission}=service:>,\
             read-write=lobby,read-write=%24SRV.>"
        )
    };
    // Each entry has a label, the role in the matrix whose permissions it should have, and a token.
    let principals = [
        ("anonymous", "anonymous", String::new()),
        ("no-rules", "anonymous", token("target")),
        ("reader", "reader", token("reader")),
        ("read-token", "reader", token(&scoped_token_args("read"))),
        ("writer", "writer", token("writer")),
        ("write-token", "writer", token(&scoped_token_args("write"))),
        ("admin", "admin", token("root")),
    ];

    for (operation, command, run) in rows {
        for (principal, role, token) in &principals {
            let name = format!("{operation}-{principal}");
            let mut attempt = Attempt {
                hub: &hub,
                admin: hub.operator(),
                token,
                name,
            };
            attempt
                .admin
                .call(&format!("create {} keep=none", attempt.channel()))
                .ok();
            assert_eq!(
                run(&mut attempt),
                permission_matrix(command).1.contains(role),
                "{operation} as {principal}"
            );
        }
    }
}

impl Attempt<'_> {
    fn channel(&self) -> String {
        format!("team.{}", self.name)
    }

    fn topic(&self) -> String {
        format!("team/{}", self.name)
    }

    fn has_message(&mut self) -> bool {
        !self
            .admin
            .call(&format!("history {}", self.channel()))
            .rows()
            .is_empty()
    }

    fn mqtt(&self, token: &str) -> Mqtt {
        let client = Connect {
            token,
            ..Connect::default()
        }
        .connect(self.hub);
        assert_eq!(client.code, 0);
        client
    }

    fn mqtt_publish(&mut self, qos: u8) -> bool {
        let mut client = self.mqtt(self.token);
        let packet_id: &[u8] = if qos == 0 { &[] } else { &[0, 1] };
        client.socket.send(packet(
            0x30 | qos << 1,
            &[&text(&self.topic()), packet_id, b"\0hi"],
        ));
        client.disconnect();
        self.has_message()
    }

    /// Tries to replace a retained message with `payload`. An empty payload deletes the message.
    fn mqtt_retain(&self, payload: &str) -> bool {
        let mut admin = self.mqtt(&self.hub.token());
        let topic = self.topic();
        admin.publish(&topic, "old", true);
        let is_allowed = self.mqtt(self.token).publish(&topic, payload, true) != NOT_AUTHORIZED;
        admin.subscribe(&topic, 0);
        match if is_allowed { payload } else { "old" } {
            "" => admin.assert_no_packets(),
            retained => assert_eq!(admin.receive_and_ack(), format!("{topic} {retained}")),
        }
        is_allowed
    }

    fn mqtt_will(&mut self) -> bool {
        let connect = Connect {
            id: &self.name,
            token: self.token,
            ..Connect::default()
        };
        let device = Connect {
            will: Some((&self.topic(), 0)),
            ..connect
        }
        .connect(self.hub);
        // Connecting again with the same client ID takes over the session. The server publishes the
        // will before it sends the new CONNACK.
        assert_eq!([device.code, connect.connect(self.hub).code], [0; 2]);
        self.has_message()
    }

    /// Subscribes to `filter`, in which `@` stands for this attempt's topic, and checks that a
    /// message arrives only if the subscription is allowed.
    ///
    /// If `is_retained` is set, the message is published as a retained message before the client
    /// subscribes.
    fn mqtt_subscribe(&self, filter: &str, is_retained: bool) -> bool {
        let mut admin = self.mqtt(&self.hub.token());
        let mut client = self.mqtt(self.token);
        let topic = format!("{}/x", self.topic());
        if is_retained {
            admin.publish(&topic, "hi", true);
        }
        let is_allowed = client.subscribe(&filter.replace('@', &self.topic()), 0) != NOT_AUTHORIZED;
        if !is_retained {
            admin.publish(&topic, "hi", false);
        }
        if is_allowed {
            assert_eq!(client.receive_and_ack(), format!("{topic} hi"));
        }
        client.assert_no_packets();
        is_allowed
    }

    /// Sends `lines`, in which `@` stands for the channel and `|` for CRLF. Returns the connection
    /// and the response.
    fn nats(&self, lines: &str) -> (Nats, String) {
        let mut client = Nats::connect(self.hub, self.token);
        let response = client.exchange(&lines.replace('@', &self.channel()));
        (client, response)
    }

    fn nats_publish(&mut self, lines: &str) -> bool {
        let is_allowed = !self.nats(lines).1.contains("Permissions Violation");
        assert_eq!(self.has_message(), is_allowed);
        is_allowed
    }

    fn nats_subscribe(&mut self, lines: &str) -> bool {
        let (mut client, response) = self.nats(lines);
        self.admin
            .call(&format!("publish {} hi", self.channel()))
            .ok();
        let is_allowed = !response.contains("Permissions Violation");
        assert_eq!(client.exchange("PONG").ends_with("|hi"), is_allowed);
        is_allowed
    }

    fn nats_request(&mut self) -> bool {
        self.admin.call(&format!("serve {}", self.channel())).ok();
        let _connection = self.nats("SUB lobby 1|PUB @ lobby 2|hi");
        self.admin
            .drain_events()
            .iter()
            .any(|event| event.get("event") == "request")
    }

    fn nats_serve(&mut self) -> bool {
        let _connection = self.nats("SUB $SRV.PING 1|SUB @ q 2");
        self.admin
            .call("services")
            .rows()
            .concat()
            .contains(&self.channel())
    }
}

#[test]
fn mqtt_operations_enforce_permissions() {
    assert_permissions(&[
        ("qos0", "publish", |a| a.mqtt_publish(0)),
        ("qos1", "publish", |a| a.mqtt_publish(1)),
        ("qos2", "publish", |a| a.mqtt_publish(2)),
        ("retain", "publish", |a| a.mqtt_retain("new")),
        ("clear-retained", "publish", |a| a.mqtt_retain("")),
        ("will", "publish", |a| a.mqtt_will()),
        ("subscribe", "subscribe", |a| a.mqtt_subscribe("@/x", false)),
        ("wildcard", "subscribe", |a| a.mqtt_subscribe("@/+", false)),
        ("shared", "subscribe", |a| {
            a.mqtt_subscribe("$share/g/@/x", false)
        }),
        ("read-retained", "history", |a| {
            a.mqtt_subscribe("@/#", true)
        }),
    ]);
}

#[test]
fn nats_operations_enforce_permissions() {
    assert_permissions(&[
        ("pub", "publish", |a| a.nats_publish("PUB @ 2|hi")),
        ("pub-reply", "publish", |a| {
            a.nats_publish("PUB @ lobby 2|hi")
        }),
        ("hpub", "publish", |a| {
            a.nats_publish("HPUB @ 18 20|NATS/1.0|a: b||hi")
        }),
        ("sub", "subscribe", |a| a.nats_subscribe("SUB @ 1")),
        ("queue", "subscribe", |a| a.nats_subscribe("SUB @ q 1")),
        ("request", "request", |a| a.nats_request()),
        ("serve", "serve", |a| a.nats_serve()),
        ("discover", "serve", |a| {
            a.nats("SUB lobby 1|PUB $SRV.PING lobby 0|")
                .1
                .contains("fibonacci")
        }),
        ("wildcard", "subscribe", |a| {
            a.nats_subscribe("SUB team.* 1")
        }),
    ]);
}
