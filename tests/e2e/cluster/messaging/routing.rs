//! Routing, ordering and payload fidelity of messages between servers.

use hubbub_tests::cluster::NAMES;
use hubbub_tests::{Client, Cluster, Encoding, Event, wait};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap, HashSet};

#[test]
fn message_reaches_exact_wildcard_and_group_subscribers_everywhere() {
    let cluster = Cluster::joined(3);
    let mut exact: Vec<Client> = (0..3)
        .map(|index| cluster.client(index, Encoding::ALL[index]))
        .collect();
    let mut wildcard: Vec<Client> = (0..3)
        .map(|index| cluster.client(index, Encoding::ALL[(index + 1) % 3]))
        .collect();
    let mut members: Vec<Client> = (0..3)
        .map(|index| cluster.client(index, Encoding::ALL[(index + 2) % 3]))
        .collect();
    for client in &mut exact {
        client.call("subscribe ops.deploy").ok();
    }
    for client in &mut wildcard {
        client.call("subscribe ops.>").ok();
    }
    for client in &mut members {
        client.call("subscribe ops.deploy group=workers").ok();
    }

    for index in 0..3 {
        for encoding in Encoding::ALL {
            let name = format!("{}-{}", NAMES[index], encoding.as_str());
            let mut publisher = cluster.named(index, encoding, &name);
            let text = format!("hello by {name}");
            let reply = publisher.call(&format!("publish ops.deploy {text}"));
            assert_eq!(
                reply.ok(),
                "published ops.deploy to 7",
                "3 exact, 3 wildcard and 1 group subscriber"
            );
            let line = format!("[ops.deploy] {name}: {text}");
            for client in exact.iter_mut().chain(&mut wildcard) {
                assert_eq!(client.line(), line);
            }
            assert_eq!(
                members[index].line(),
                line,
                "the group member on the publisher's server is preferred"
            );
        }
    }
    for client in exact.iter_mut().chain(&mut wildcard).chain(&mut members) {
        client.assert_no_events();
    }
}

#[test]
fn remote_group_members_share_messages_without_duplicates() {
    const JOBS: usize = 60;
    let cluster = Cluster::joined(3);
    let mut members: Vec<Client> = [1, 1, 2]
        .into_iter()
        .map(|index| cluster.client(index, Encoding::Json))
        .collect();
    for client in &mut members {
        client.call("subscribe jobs.* group=workers").ok();
    }
    let mut publisher = cluster.client(0, Encoding::Json);
    for n in 0..JOBS {
        assert_eq!(
            publisher.call(&format!("publish jobs.a {n}")).json()["subscribers"],
            1
        );
    }

    let mut seen = HashSet::new();
    let mut counts = [0; 3];
    wait::until("all jobs to be delivered", || {
        for (member, count) in members.iter_mut().zip(&mut counts) {
            for event in member.drain_events() {
                assert!(
                    seen.insert(event.get("seq").as_u64().unwrap()),
                    "delivered twice: {event:?}"
                );
                *count += 1;
            }
        }
        (seen.len() == JOBS).then_some(())
    });
    assert!(
        counts.iter().all(|count| *count >= JOBS / 6),
        "uneven distribution: {counts:?}"
    );
}

/// The fields of a message event that the ordering test needs. They are borrowed to keep parsing
/// fast.
#[derive(Deserialize)]
struct MessageView<'a> {
    origin: &'a str,
    seq: u64,
    from: &'a str,
    #[serde(borrow)]
    data: &'a RawValue,
}

/// Reads `count` messages and returns the last sequence number of each origin (the server that
/// accepted the message).
///
/// Asserts that each publisher's messages are in order, and that each origin's sequence numbers
/// have no gaps.
fn read_all(client: &mut Client, count: usize) -> BTreeMap<String, u64> {
    let encoding = client.encoding();
    let socket = client.socket();
    let mut origins: BTreeMap<String, u64> = BTreeMap::new();
    let mut publishers: HashMap<String, u64> = HashMap::new();
    for _ in 0..count {
        let bytes = match encoding {
            Encoding::Frame => socket.frame().expect("expected a message"),
            _ => socket.expect_line().into_bytes(),
        };
        let message: MessageView = serde_json::from_slice(&bytes)
            .unwrap_or_else(|e| panic!("{e}: {}", String::from_utf8_lossy(&bytes)));
        let last = origins.entry(message.origin.to_owned()).or_default();
        *last += 1;
        assert_eq!(message.seq, *last, "{}: gap or duplicate", message.origin);
        let next = publishers.entry(message.from.to_owned()).or_default();
        assert_eq!(
            message.data.get().trim_matches('"'),
            next.to_string(),
            "{} out of order",
            message.from
        );
        *next += 1;
    }
    origins
}

#[test]
fn order_per_publisher_is_preserved_on_every_server() {
    const PER_PUBLISHER: usize = 10_000;
    let cluster = Cluster::joined(3);
    let mut readers: Vec<Client> = Vec::new();
    for index in 0..3 {
        let mut exact = cluster.client(index, Encoding::Json);
        exact.call("subscribe flow.a").ok();
        let mut wildcard = cluster.client(index, Encoding::Frame);
        wildcard.call("subscribe flow.*").ok();
        readers.extend([exact, wildcard]);
    }
    let mut member = cluster.client(1, Encoding::Json);
    member.call("subscribe flow.> group=one").ok();
    readers.push(member);

    let started = std::time::Instant::now();
    std::thread::scope(|scope| {
        for (index, encoding) in Encoding::ALL.into_iter().enumerate() {
            let mut publisher = cluster.named(index, encoding, NAMES[index]);
            if encoding == Encoding::Text {
                publisher.call("quiet on").ok();
            }
            scope.spawn(move || {
                for n in 0..PER_PUBLISHER {
                    let command = format!(r#"{{"op":"publish","channel":"flow.a","data":{n}}}"#);
                    let bytes = match encoding {
                        Encoding::Text => format!("publish flow.a {n}\n").into_bytes(),
                        Encoding::Json => format!("{command}\n").into_bytes(),
                        Encoding::Frame => hubbub_tests::client::codec::frame(command.as_bytes()),
                    };
                    publisher.socket().send(bytes);
                }
                publisher.call("ping").ok();
            });
        }
        for reader in &mut readers {
            scope.spawn(|| {
                let origins = read_all(reader, 3 * PER_PUBLISHER);
                assert!(
                    origins.len() == 3
                        && origins.values().all(|last| *last == PER_PUBLISHER as u64),
                    "{origins:?}"
                );
                reader.assert_no_events();
            });
        }
    });
    crate::cluster::report_time("30,000 messages to 7 readers", started.elapsed());
}

#[test]
fn payloads_headers_and_reply_channel_arrive_unchanged() {
    const LIMITS: [&str; 6] = [
        "--max-line",
        "3MiB",
        "--max-frame",
        "3MiB",
        "--max-queue",
        "32MiB",
    ];
    let cluster = Cluster::with(2, |_, builder| builder.args(LIMITS));
    cluster.wait_joined();
    let mut json = cluster.client(1, Encoding::Json);
    let mut frame = cluster.client(1, Encoding::Frame);
    let mut text = cluster.client(1, Encoding::Text);
    for client in [&mut json, &mut frame, &mut text] {
        client.call("subscribe odd").ok();
    }
    let mut ann = cluster.named(0, Encoding::Json, "ann");

    let mut payloads: Vec<Value> = vec![
        json!(null),
        json!(""),
        json!("a line\nbreak, a \"quote\", ü, \u{202e} and \u{1f980}"),
        json!({"nested": [1, 2.5, -3e300, {"deep": [[[[]]]]}], "Ü": true}),
        json!(u64::MAX),
    ];
    payloads.push(json!("x".repeat(1 << 20)));
    payloads
        .push(json!({"rows": (0..20_000).map(|n| json!({"n": n, "s": "\\"})).collect::<Vec<_>>()}));
    for data in payloads {
        let headers = json!({"kind": "ci", "Ünï": "a\nb", "empty": ""});
        let sent = json!({
            "op": "publish",
            "channel": "odd",
            "data": data,
            "headers": headers,
            "reply": "odd.answers",
        });
        ann.call_json(sent).ok();
        for client in [&mut json, &mut frame] {
            let event: Event = client.event();
            assert!(*event.get("data") == data, "a payload changed");
            assert_eq!(*event.get("headers"), headers);
            assert_eq!(event.get("reply"), "odd.answers");
            assert_eq!(event.get("from"), "ann");
            assert_eq!(event.get("origin"), cluster.hub(0).origin());
        }
        assert!(text.line().starts_with("[odd] ann: "));
    }

    // Payloads sent in the text encoding arrive byte for byte.
    let mut bob = cluster.named(0, Encoding::Text, "bob");
    bob.call("publish odd two  spaces, \\ and \"quotes\"").ok();
    assert_eq!(
        *json.event().get("data"),
        json!("two  spaces, \\ and \"quotes\"")
    );
    assert_eq!(text.line(), "[odd] bob: two  spaces, \\ and \"quotes\"");
}

#[test]
fn disabling_echo_suppresses_only_own_messages() {
    let cluster = Cluster::joined(2);
    let mut ann = cluster.client(0, Encoding::Json);
    ann.call_json(json!({"op": "hello", "name": "ann", "echo": false}))
        .ok();
    ann.call("subscribe room").ok();
    let mut bob = cluster.client(1, Encoding::Json);
    bob.call_json(json!({"op": "hello", "name": "bob", "echo": false}))
        .ok();
    bob.call("subscribe room").ok();
    for n in 0..20 {
        ann.call(&format!("publish room a{n}")).ok();
        assert_eq!(*bob.event().get("data"), json!(format!("a{n}")));
        bob.call(&format!("publish room b{n}")).ok();
        assert_eq!(*ann.event().get("data"), json!(format!("b{n}")));
    }
    ann.assert_no_events();
    bob.assert_no_events();
}

#[test]
fn subscription_is_active_everywhere_once_confirmed() {
    const ROUNDS: usize = 200;
    let cluster = Cluster::joined(3);
    let mut publishers = [
        cluster.client(1, Encoding::Json),
        cluster.client(2, Encoding::Json),
    ];
    let mut subscribers = [
        cluster.client(0, Encoding::Json),
        cluster.client(0, Encoding::Text),
    ];
    for n in 0..ROUNDS {
        let subscriber = &mut subscribers[n % 2];
        let channel = format!("r{n}.x");
        let pattern = if n % 3 == 0 {
            format!("r{n}.*")
        } else {
            channel.clone()
        };
        let group = if n % 5 == 0 { " group=g" } else { "" };
        subscriber.call(&format!("subscribe {pattern}{group}")).ok();
        for publisher in &mut publishers {
            let reply = publisher.call(&format!("publish {channel} {n}"));
            assert_eq!(
                reply.json()["subscribers"],
                1,
                "round {n}: {pattern}{group}"
            );
        }
        for _ in 0..2 {
            assert!(subscriber.line().starts_with(&format!("[{channel}]")));
        }
        subscriber.call(&format!("unsubscribe {pattern}")).ok();
    }
}

#[test]
fn forwarding_stops_after_last_unsubscribe() {
    const PAYLOAD_LEN: usize = 50_000;
    let cluster = Cluster::joined(2);
    let mut publisher = cluster.client(0, Encoding::Json);
    let mut readers = [
        cluster.client(1, Encoding::Json),
        cluster.client(1, Encoding::Json),
    ];
    readers[0].call("subscribe bulk.data").ok();
    readers[1].call("subscribe bulk.* group=g").ok();
    let command = format!("publish bulk.data {}", "x".repeat(PAYLOAD_LEN));
    let bytes_received = || cluster.hub(1).stat("bytes_in");
    let before = bytes_received();
    publisher.call(&command).ok();
    readers[0].event();
    readers[1].event();
    let forwarded = bytes_received() - before;
    assert!(
        (PAYLOAD_LEN as u64..2 * PAYLOAD_LEN as u64).contains(&forwarded),
        "expected one copy for both subscribers, got {forwarded} bytes"
    );

    readers[0].call("unsubscribe bulk.data").ok();
    publisher.call(&command).ok();
    readers[1].event();
    readers[1].call("unsubscribe bulk.*").ok();
    let publish = &mut || {
        publisher.call(&command).json()["subscribers"]
            .as_u64()
            .unwrap()
    };
    wait::until("the unsubscribe to propagate", || {
        (publish() == 0).then_some(())
    });
    // `clients` makes a round trip to the peer. When it returns, the peer has received and counted
    // the bytes of all earlier publishes.
    cluster.client(0, Encoding::Json).call("clients").ok();
    let before = bytes_received();
    for _ in 0..20 {
        assert_eq!(publish(), 0);
    }
    let unwanted_bytes = bytes_received() - before;
    assert!(
        unwanted_bytes < PAYLOAD_LEN as u64 / 2,
        "{unwanted_bytes} bytes were forwarded to a server that has no subscribers"
    );
    for reader in &mut readers {
        reader.assert_no_events();
    }
}
