//! Tests of the checker: it must detect every kind of violation in handwritten histories, and none
//! in valid ones.

use crate::faults::guarantees::{self, Checker, Guarantee};
use crate::faults::history::{Entry, Fault, Time};
use crate::faults::lists::{View, differences};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// The steps that precede every history. Client 1 connects to server 0 and is the publisher. Client
/// 2 connects to server 1 and subscribes.
const PRELUDE: &str = r#"
open 1 0
open 2 1
2 > {"op":"hello","id":0}
2 < {"re":0,"ok":{"client_id":"u2","origin":"b-1"}}
2 > {"op":"subscribe","channel":"room","id":1}
2 < {"re":1,"ok":{"channels":["room"]}}
2 > {"op":"subscribe","channel":"$sys.*.*","id":2}
2 < {"re":2,"ok":{"channels":["$sys.*.*"]}}
"#;

/// Histories that violate a guarantee. Each line is one of:
///
/// - `C > JSON` or `C < JSON`: client C sends or receives an object.
/// - `open C S` or `end C`: client C connects to server S, or loses its connection.
/// - `publish N SEQ`: client 1 publishes message N, which is acknowledged with `SEQ`.
/// - `deliver C N SEQ`: client C receives message N.
/// - `system C EVENT SEQ ID`: client C receives a `$sys` event about a server or client.
/// - `fault KIND S`, `exited S`, `healed S` or `converged`: the corresponding [`Entry`].
/// - `wait T`: T seconds pass.
///
/// The servers have the addresses `a` and `b`. In the JSON, `re` is the `id` of the command that a
/// reply belongs to, and `alternate_servers` lists the servers that a client should reconnect to.
const INVALID: &[(Guarantee, &str)] = &[
    (guarantees::ONE_REPLY, r#"1 > {"op":"ping","id":9}"#),
    (
        guarantees::ONE_REPLY,
        r#"1 > {"op":"ping","id":9}
           1 < {"re":9,"ok":{}}
           1 < {"re":9,"ok":{}}"#,
    ),
    (
        guarantees::ORDER,
        "publish 5 2\npublish 6 1\ndeliver 2 6 1\ndeliver 2 5 2",
    ),
    (
        guarantees::SEQ_CONTIGUOUS,
        "publish 5 1\ndeliver 2 5 1\npublish 6 3\ndeliver 2 6 3",
    ),
    (
        guarantees::SEQ_CONTIGUOUS,
        "publish 5 1\npublish 6 2\ndeliver 2 6 2\ndeliver 2 5 1",
    ),
    (
        guarantees::SEQ_CONTIGUOUS,
        "system 2 joined 4 x-1\nsystem 2 joined 6 y-1",
    ),
    (
        guarantees::SEQ_UNIQUE,
        "publish 5 1\ndeliver 2 5 1\npublish 6 1\ndeliver 2 6 1",
    ),
    (
        guarantees::NO_DUPLICATES,
        "publish 5 1\ndeliver 2 5 1\ndeliver 2 5 1",
    ),
    (
        guarantees::SUBSCRIBER_COUNT,
        r#"converged
           1 > {"op":"publish","channel":"room","data":"5","id":5}
           1 < {"re":5,"ok":{"origin":"a-1","seq":1,"subscribers":2}}
           deliver 2 5 1"#,
    ),
    (guarantees::CLOSING_AFTER_QUEUED_DATA, "end 2"),
    (
        guarantees::CLOSING_AFTER_QUEUED_DATA,
        r#"fault Drain 1
           2 > {"op":"publish","channel":"room","data":"5","id":5}
           2 < {"re":5,"ok":{"origin":"b-1","seq":1,"subscribers":1}}
           2 < {"event":"closing","code":"draining","retry_ms":9,"alternate_servers":["a"]}
           end 2"#,
    ),
    (
        guarantees::CLOSING_IS_LAST,
        r#"fault Drain 1
           2 < {"event":"closing","code":"draining","retry_ms":9,"alternate_servers":["a"]}
           deliver 2 5 1"#,
    ),
    (
        guarantees::CLOSING_REASON,
        r#"2 < {"event":"closing","code":"slow-consumer","retry_ms":0,"alternate_servers":[]}"#,
    ),
    (
        guarantees::CLOSING_RETRY_DELAY,
        r#"fault Drain 1
           2 < {"event":"closing","code":"draining","retry_ms":900,"alternate_servers":["a"]}"#,
    ),
    (
        guarantees::CLOSING_SUGGESTS_PEERS,
        r#"fault Drain 1
           2 < {"event":"closing","code":"draining","retry_ms":900,"alternate_servers":[]}"#,
    ),
    (
        guarantees::CLOSING_SUGGESTS_PEERS,
        r#"fault Drain 1
           2 < {"event":"closing","code":"draining","retry_ms":9,"alternate_servers":["b"]}"#,
    ),
    (
        guarantees::DRAIN_COMPLETES_REQUESTS,
        r#"1 > {"op":"ping","id":7}
           1 > {"op":"ping","id":8}
           1 > {"op":"ping","id":9}
           1 < {"re":9,"ok":{}}
           wait 3
           fault Drain 0
           1 < {"re":7,"ok":{}}
           1 < {"event":"closing","code":"draining","retry_ms":9,"alternate_servers":["b"]}
           end 1"#,
    ),
    (
        guarantees::DRAIN_COMPLETES_REQUESTS,
        r#"1 > {"op":"ping","id":9}
           wait 3
           fault Drain 0
           1 < {"event":"closing","code":"draining","retry_ms":9,"alternate_servers":["b"]}
           end 1"#,
    ),
    (
        guarantees::DRAIN_COMPLETES_REQUESTS,
        r#"1 > {"op":"ping","id":8}
           1 > {"op":"request","service":"s","data":5,"id":9}
           2 < {"event":"request","request_id":"r","data":5}
           wait 3
           fault Drain 0
           1 < {"re":8,"ok":{}}
           1 < {"event":"closing","code":"draining","retry_ms":9,"alternate_servers":["b"]}
           end 1"#,
    ),
    (
        guarantees::REQUEST_FAILOVER,
        r#"2 > {"op":"serve","service":"s","id":7}
           2 < {"re":7,"ok":{}}
           wait 20
           1 > {"op":"request","service":"s","id":8}
           1 < {"re":8,"error":{"code":"no-responders"}}"#,
    ),
    (
        guarantees::REQUEST_DEADLINE,
        r#"1 > {"op":"request","service":"s","timeout_ms":1000,"id":8}
           wait 20
           1 < {"re":8,"error":{"code":"timeout"}}"#,
    ),
    (
        guarantees::CLUSTER_EVENTS,
        "system 2 joined 4 x-1\nsystem 2 joined 5 x-1",
    ),
    (
        guarantees::CLUSTER_EVENTS,
        r#"open 3 0
           3 > {"op":"hello","id":8}
           3 < {"re":8,"ok":{"client_id":"u3"}}"#,
    ),
    (guarantees::CLUSTER_DELIVERY, "publish 5 1"),
    (
        guarantees::LOSS_DETECTABLE,
        "fault Kill 0\npublish 5 1\nexited 0\nhealed 0",
    ),
    (
        guarantees::LOSS_DETECTABLE,
        r#"open 3 1
           3 > {"op":"subscribe","channel":"jobs","group":"g","id":3}
           3 < {"re":3,"ok":{}}
           fault Partition 1
           1 > {"op":"publish","channel":"jobs","data":"5","id":5}
           1 < {"re":5,"ok":{"origin":"a-1","seq":1,"subscribers":1}}
           healed 1"#,
    ),
    (
        guarantees::GROUP_AT_MOST_ONCE,
        r#"open 3 1
           3 > {"op":"subscribe","channel":"jobs","group":"g","id":3}
           3 < {"re":3,"ok":{}}
           open 4 1
           4 > {"op":"subscribe","channel":"*","group":"g","id":4}
           4 < {"re":4,"ok":{}}
           1 > {"op":"publish","channel":"jobs","data":"5","id":5}
           1 < {"re":5,"ok":{"origin":"a-1","seq":1,"subscribers":1}}
           deliver 3 5 1
           deliver 4 5 1"#,
    ),
    (
        guarantees::SUBSCRIBE_DEADLINE,
        r#"1 > {"op":"subscribe","channel":"x","id":8}
           wait 20
           1 < {"re":8,"ok":{}}"#,
    ),
    (
        guarantees::LIST_DEADLINE,
        r#"1 > {"op":"clients","id":8}
           wait 20
           1 < {"re":8,"ok":{}}"#,
    ),
    (
        guarantees::CLOSED_ONCE,
        "system 2 closed 4 u1\nsystem 2 closed 5 u1",
    ),
];

/// Histories without violations.
const VALID: &[&str] = &[
    "publish 5 1\ndeliver 2 5 1\npublish 6 2\ndeliver 2 6 2\nconverged\npublish 7 3\ndeliver 2 7 3",
    // The loss is detectable from a jump in `seq`, or from a notice.
    "publish 5 1
     deliver 2 5 1
     fault Partition 0
     publish 6 2
     healed 0
     publish 7 3
     deliver 2 7 3",
    r#"fault Kill 0
       publish 5 1
       exited 0
       healed 0
       2 < {"event":"notice","code":"gap"}"#,
    "fault Kill 1\nend 2\npublish 5 1\nexited 1\nhealed 1",
    r#"fault Drain 1
       2 < {"event":"closing","code":"draining","retry_ms":9,"alternate_servers":["a"]}
       end 2
       publish 5 1"#,
];

fn parse_entries(line: &str) -> Vec<Entry> {
    let words: Vec<&str> = line.split(' ').collect();
    let number = |index: usize| words[index].parse::<usize>().unwrap();
    let object = || serde_json::from_str::<Value>(line.splitn(3, ' ').nth(2).unwrap()).unwrap();
    let message = |channel: &str, seq: usize, data: Value| {
        json!({
            "event": "message",
            "channel": channel,
            "origin": "a-1",
            "seq": seq,
            "data": data,
        })
    };
    vec![match words[0] {
        "open" => Entry::Opened {
            conn: number(1),
            server: number(2),
        },
        "end" => Entry::Closed {
            conn: number(1),
            by_client: false,
        },
        "converged" => Entry::Converged,
        "exited" => Entry::Exited { server: number(1) },
        "healed" => Entry::Healed { server: number(1) },
        "fault" => {
            let fault = [Fault::Kill, Fault::Drain, Fault::Partition];
            let fault = fault
                .into_iter()
                .find(|fault| format!("{fault:?}") == words[1])
                .unwrap();
            Entry::Fault {
                fault,
                server: number(2),
                peers: vec![1 - number(2)],
            }
        }
        "publish" => {
            let id = number(1);
            let seq = number(2);
            let command = json!({"op": "publish", "channel": "room", "data": words[1], "id": id});
            let object = json!({"re": id, "ok": {"origin": "a-1", "seq": seq, "subscribers": 1}});
            return vec![
                Entry::Sent { conn: 1, command },
                Entry::Received { conn: 1, object },
            ];
        }
        "deliver" => {
            let channel = if number(1) > 2 { "jobs" } else { "room" };
            Entry::Received {
                conn: number(1),
                object: message(channel, number(3), json!(words[2])),
            }
        }
        "system" => {
            let (channel, key) = match words[2] {
                "joined" => ("$sys.server.joined", "origin"),
                _ => ("$sys.client.closed", "client_id"),
            };
            Entry::Received {
                conn: number(1),
                object: message(channel, number(3), json!({key: words[4]})),
            }
        }
        _ if words[1] == ">" => Entry::Sent {
            conn: number(0),
            command: object(),
        },
        _ => Entry::Received {
            conn: number(0),
            object: object(),
        },
    }]
}

fn check(lines: &str) -> Checker {
    let mut checker = Checker::default();
    let mut now = Time::ZERO;
    for (server, addr) in ["a", "b"].into_iter().enumerate() {
        let origin = format!("{addr}-1");
        checker.observe(
            now,
            &Entry::Started {
                server,
                addr: addr.into(),
                origin,
            },
        );
    }
    for line in PRELUDE
        .lines()
        .chain(lines.lines().map(str::trim))
        .filter(|line| !line.is_empty())
    {
        if let Some(seconds) = line.strip_prefix("wait ") {
            now += Duration::from_secs(seconds.parse().unwrap());
            continue;
        }
        for entry in parse_entries(line) {
            now += Duration::from_millis(10);
            checker.observe(now, &entry);
        }
    }
    checker.finish_round(now);
    checker
}

#[test]
fn every_violation_is_detected() {
    let mut covered = BTreeSet::new();
    for (guarantee, lines) in INVALID {
        let checker = check(lines);
        let is_detected = checker
            .violations
            .0
            .iter()
            .any(|violation| violation.guarantee == *guarantee);
        assert!(
            is_detected,
            "expected a violation of {guarantee:?} in\n{lines}\nbut found {:?}",
            checker.violations
        );
        covered.insert(*guarantee);
    }
    // Covered by `diverging_lists_are_detected`.
    covered.insert(guarantees::CONVERGENCE);
    let uncovered: Vec<&Guarantee> = guarantees::ALL
        .iter()
        .filter(|guarantee| !covered.contains(guarantee))
        .collect();
    assert!(uncovered.is_empty(), "no history violates {uncovered:?}");
}

#[test]
fn valid_histories_have_no_violations() {
    for lines in VALID {
        let violations = check(lines).violations;
        assert!(violations.0.is_empty(), "{lines}\n{}", violations.report());
    }
}

#[test]
fn diverging_lists_are_detected() {
    let set = |names: &[&str]| -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    };
    let good = View {
        server: "a-1".into(),
        members: set(&["c1@a", "a", "b"]),
        lists: vec![set(&["room"]); 4],
        missing: Vec::new(),
    };
    let members = good.members.clone();
    assert!(differences(&[good.clone(), good.clone()], &members).is_empty());
    let bad = [
        View {
            members: set(&["c1@a", "c2@b", "a", "b"]),
            ..good.clone()
        },
        View {
            members: set(&["c1@a", "a"]),
            ..good.clone()
        },
        View {
            lists: vec![set(&["room"]), set(&["room"]), set(&[]), set(&["room"])],
            ..good.clone()
        },
        View {
            missing: vec!["b".into()],
            ..good.clone()
        },
    ];
    for bad in bad {
        let found = differences(&[good.clone(), bad.clone()], &members);
        assert_eq!(found.len(), 1, "{bad:?}: {found:?}");
    }
}

/// If this fails, a guarantee was reworded or changed. Verify that its check still applies, and
/// update the quotation.
#[test]
fn quotations_match_documentation() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    for guarantee in guarantees::ALL
        .iter()
        .chain(crate::faults::durable::checker::ALL)
    {
        let text = std::fs::read_to_string(docs.join(guarantee.document)).unwrap();
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            text.contains(guarantee.quote),
            "docs/{} does not contain {:?}",
            guarantee.document,
            guarantee.quote
        );
    }
}
