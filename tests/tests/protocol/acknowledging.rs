//! Groups with acknowledgement: each message is done by some member.

use hubbub_tests::{in_every_encoding, Client, Encoding, Event, Hub};
use serde_json::json;

in_every_encoding!(
    a_message_comes_until_it_is_acknowledged,
    a_member_gets_as_many_as_it_wants,
    what_nobody_can_do_goes_to_the_dead,
    wrong_answers_are_refused,
);

/// What to acknowledge, which attempt it is, and the payload.
fn job(event: &Event) -> (String, u64, String) {
    let (head, data) = event.line.split_once("] ").unwrap_or_else(|| panic!("{event:?}"));
    let words: Vec<&str> = head.split(' ').collect();
    let attempt = words.get(3).map_or(1, |attempt| attempt.parse().unwrap());
    (words[1].to_owned(), attempt, data.split_once(": ").unwrap().1.to_owned())
}

fn next(client: &mut Client) -> (String, u64, String) {
    job(&client.event())
}

fn a_message_comes_until_it_is_acknowledged(encoding: Encoding) {
    let hub = Hub::start();
    let mut members: Vec<Client> = (0..2).map(|_| hub.client(encoding)).collect();
    members[0].ask("subscribe jobs group=workers ack=on").ok();
    let mut bob = hub.named(encoding, "bob");
    assert_eq!(bob.ask("publish jobs resize").ok(), "published jobs to 1");
    let (delivery, attempt, data) = next(&mut members[0]);
    assert_eq!((attempt, &*data), (1, "resize"));
    // It gives it back, and gets it again.
    members[0].ask(&format!("nack {delivery}")).ok();
    let (delivery, attempt, _) = next(&mut members[0]);
    assert_eq!(attempt, 2);
    members[0].ask(&format!("working {delivery}")).ok();
    members[0].nothing_more();
    // It goes: another member gets it.
    members[1].ask("subscribe jobs group=workers ack=on").ok();
    members.remove(0).ask("close").ok();
    let (delivery, attempt, data) = next(&mut members[0]);
    assert_eq!((attempt, &*data), (3, "resize"));
    members[0].ask(&format!("ack {delivery}")).ok();
    members[0].ask("unsubscribe jobs").ok();
    members[0].ask("subscribe jobs group=workers ack=on").ok();
    members[0].nothing_more();
}

fn a_member_gets_as_many_as_it_wants(encoding: Encoding) {
    let hub = Hub::start();
    let mut member = hub.client(encoding);
    member.ask("subscribe jobs.* group=workers ack=on in_flight=3").ok();
    let mut bob = hub.named(encoding, "bob");
    for n in 1..=5 {
        bob.ask(&format!("publish jobs.a {n}")).ok();
    }
    let jobs: Vec<_> = (0..3).map(|_| next(&mut member)).collect();
    member.nothing_more();
    assert_eq!(jobs.iter().map(|(_, _, data)| &**data).collect::<Vec<_>>(), ["1", "2", "3"]);
    let groups = hub.client(Encoding::Json).ask("groups").json().clone();
    let row = json!({"group": "workers", "channel": "jobs.*", "members": 1, "waiting": 2, "in_flight": 3});
    assert_eq!(groups, json!({ "groups": [row] }));
    member.ask(&format!("ack {}", jobs[1].0)).ok();
    assert_eq!(next(&mut member).2, "4");
    member.nothing_more();
}

fn what_nobody_can_do_goes_to_the_dead(encoding: Encoding) {
    let hub = Hub::start();
    let mut watcher = hub.client(Encoding::Json);
    watcher.ask("subscribe $dead.workers").ok();
    let mut member = hub.client(encoding);
    member.ask("subscribe jobs group=workers ack=on attempts=2 wait=3s").ok();
    hub.named(encoding, "bob").ask("publish jobs impossible").ok();
    let (delivery, _, _) = next(&mut member);
    member.ask(&format!("nack {delivery} 10ms")).ok();
    assert_eq!(next(&mut member).1, 2);
    let dead = watcher.event();
    assert_eq!((dead.get("from"), dead.get("data")), (&json!("bob"), &json!("impossible")));
    let headers = json!({"channel": "jobs", "attempts": "2", "reason": "not answered within 3 s"});
    assert_eq!(dead.get("headers"), &headers);
    member.nothing_more();
}

fn wrong_answers_are_refused(encoding: Encoding) {
    let hub = Hub::start();
    let mut member = hub.client(encoding);
    for wrong in [
        "subscribe jobs ack=on",
        "subscribe jobs group=a wait=5s",
        "subscribe jobs group=a since=1m",
        "subscribe jobs group=a ack=on in_flight=0",
        "subscribe jobs group=a ack=on wait=soon",
        "subscribe jobs group=a ack=on since=17",
        "ack 1234abcd",
        "nack x",
    ] {
        assert_eq!(member.ask(wrong).code(), "bad-argument", "{wrong}");
    }
    assert_eq!(member.ask("subscribe $sys.> group=a ack=on").code(), "not-allowed");
    member.ask("subscribe jobs group=a ack=on").ok();
    let mut bob = hub.named(encoding, "bob");
    bob.ask("publish jobs x").ok();
    let (delivery, _, _) = next(&mut member);
    assert_eq!(bob.ask(&format!("ack {delivery}")).code(), "bad-argument", "it belongs to another");
    member.ask(&format!("ack {delivery}")).ok();
    assert_eq!(member.ask(&format!("ack {delivery}")).code(), "bad-argument", "it is done");
}

#[test]
fn a_new_group_may_begin_in_the_past() {
    let hub = Hub::start();
    let mut bob = hub.client(Encoding::Json);
    for n in 1..=3 {
        bob.ask(&format!("publish jobs {n}")).ok();
    }
    let mut member = hub.client(Encoding::Json);
    member.ask("subscribe jobs group=late ack=on in_flight=9 since=1m").ok();
    let datas: Vec<String> = (0..3).map(|_| next(&mut member).2).collect();
    assert_eq!(datas, ["1", "2", "3"]);
    let mut other = hub.client(Encoding::Json);
    other.ask("subscribe jobs group=new ack=on").ok();
    other.nothing_more();
}
