//! Queue groups: each message is delivered to one member per group, and to every ordinary
//! subscriber.

use hubbub_tests::{Client, Encoding, Hub, in_every_encoding};

in_every_encoding!(
    message_is_delivered_to_one_member,
    wildcard_group_is_load_balanced,
    resubscribing_changes_group_membership,
);

/// Returns the number of pending events on each client, consuming them.
fn drain_event_counts(clients: &mut [Client]) -> Vec<usize> {
    clients.iter_mut().map(|c| c.drain_events().len()).collect()
}

fn assert_load_balanced(encoding: Encoding, pattern: &str, channel: &str) {
    let hub = Hub::start();
    let mut members: Vec<Client> = (0..3).map(|_| hub.client(encoding)).collect();
    for member in &mut members {
        member
            .call(&format!("subscribe {pattern} group=workers"))
            .ok();
    }
    let mut other_subscribers: Vec<Client> = (0..2).map(|_| hub.client(encoding)).collect();
    other_subscribers[0]
        .call(&format!("subscribe {pattern}"))
        .ok();
    other_subscribers[1]
        .call(&format!("subscribe {pattern} group=lonely"))
        .ok();

    let mut writer = hub.client(encoding);
    for _ in 0..30 {
        assert_eq!(
            writer.call(&format!("publish {channel} job")).ok(),
            format!("published {channel} to 3")
        );
    }
    let counts = drain_event_counts(&mut members);
    assert_eq!(counts.iter().sum::<usize>(), 30, "{counts:?}");
    assert!(
        counts.iter().all(|n| *n > 0),
        "a member received nothing: {counts:?}"
    );
    assert_eq!(drain_event_counts(&mut other_subscribers), [30, 30]);

    members.pop().unwrap().call("close").ok();
    for _ in 0..10 {
        writer.call(&format!("publish {channel} job")).ok();
    }
    let counts = drain_event_counts(&mut members);
    assert_eq!(
        counts.iter().sum::<usize>(),
        10,
        "the remaining members should take over: {counts:?}"
    );
}

fn message_is_delivered_to_one_member(encoding: Encoding) {
    assert_load_balanced(encoding, "jobs", "jobs");
}

fn wildcard_group_is_load_balanced(encoding: Encoding) {
    assert_load_balanced(encoding, "jobs.*", "jobs.new");
}

fn resubscribing_changes_group_membership(encoding: Encoding) {
    let hub = Hub::start();
    let mut members: Vec<Client> = (0..2).map(|_| hub.client(encoding)).collect();
    for member in &mut members {
        member.call("subscribe jobs group=workers").ok();
    }

    let mut writer = hub.client(encoding);
    assert_eq!(writer.call("publish jobs one").ok(), "published jobs to 1");
    members[0].call("subscribe jobs").ok();
    assert_eq!(writer.call("publish jobs two").ok(), "published jobs to 2");
    members[1].call("subscribe group=others jobs").ok();
    members[0].call("subscribe jobs group=others").ok();
    assert_eq!(
        writer.call("publish jobs three").ok(),
        "published jobs to 1"
    );
    assert_eq!(drain_event_counts(&mut members).iter().sum::<usize>(), 4);
    members[0].call("unsubscribe jobs").ok();
    members[1].call("unsubscribe jobs").ok();
    assert_eq!(writer.call("publish jobs four").ok(), "published jobs to 0");
}
