use super::*;
use crate::{Batch, ChannelManager, Item, Now, Publisher, Reach};
use hubbub_shared::encoding::Payload;
use proptest::prelude::*;
use std::collections::HashMap;

fn channels(messages: usize, bytes: usize, total: usize) -> ChannelManager {
    let limits = Limits {
        history_messages: messages,
        history_bytes: bytes,
        history_total_bytes: total,
        ..Limits::default()
    };
    ChannelManager::new(&limits)
}

fn publish(channels: &ChannelManager, name: &str, texts: &[String]) {
    let mut batch = Batch::new(Now::read());
    let channel = channels.open(name, batch.now).expect("a valid name");
    let items: Vec<Item<'_>> = texts.iter().map(|text| Item::new(Payload::Text(text))).collect();
    let publisher = Publisher::named("bob", Reach::Cluster);
    channels.publish(&channel, &publisher, &items, "alpha-1", &mut batch).expect("there is room");
}

fn read(channels: &ChannelManager, name: &str, since: Since, limit: usize) -> Vec<(u64, String)> {
    let past = channels.find(name).expect("it exists").past(since, limit, &channels.history);
    past.iter().map(|(seq, record)| (seq, record.item.payload.to_str().into_owned())).collect()
}

fn texts(all: &[(u64, String)]) -> Vec<&str> {
    all.iter().map(|(_, text)| text.as_str()).collect()
}

#[test]
fn the_last_messages_are_copied_with_their_numbers() {
    let all = channels(3, 100, 1 << 20);
    publish(&all, "ops", &["a", "b", "c", "d"].map(String::from));
    assert_eq!(read(&all, "ops", Since::Start, 2), [(3, "c".into()), (4, "d".into())]);
    assert_eq!(texts(&read(&all, "ops", Since::Start, 9)), ["b", "c", "d"]);
    assert_eq!(texts(&read(&all, "ops", Since::AfterSeq(3), 9)), ["d"]);
    assert_eq!(texts(&read(&all, "ops", Since::Time(0), 9)), ["b", "c", "d"]);
    assert!(read(&all, "ops", Since::Time(i64::MAX), 9).is_empty());
    let past = all.find("ops").expect("it exists").past(Since::Start, 9, &all.history);
    let second = past.iter().nth(1).map(|(_, record)| all.history.id(record.place)).expect("three messages");
    assert_eq!(texts(&read(&all, "ops", Since::AfterId(second), 9)), ["d"]);
}

#[test]
fn a_message_that_is_too_long_is_left_out() {
    let all = channels(10, 20, 1 << 20);
    publish(&all, "ops", &["small".into(), "x".repeat(30), "later".into()]);
    assert_eq!(read(&all, "ops", Since::Start, 9), [(1, "small".into()), (3, "later".into())]);
}

#[test]
fn busy_channels_do_not_push_out_quiet_ones() {
    const TOTAL: usize = 1 << 20;
    let all = channels(100, 256 << 10, TOTAL);
    publish(&all, "quiet", &["one".into(), "two".into()]);
    all.set_metadata("created", crate::Metadata { is_permanent: true, ..Default::default() }, 0, Now::read());
    publish(&all, "created", &(0..50).map(|n| n.to_string()).collect::<Vec<_>>());
    for n in 0..100_000 {
        publish(&all, &format!("busy.{}", n % 500), &[format!("{n:0100}")]);
        assert!(all.history.memory() < 3 * TOTAL as u64, "{} after {n}", all.history.memory());
    }
    assert_eq!(texts(&read(&all, "quiet", Since::Start, 9)), ["one", "two"]);
    assert_eq!(read(&all, "created", Since::Start, 100).len(), 50);
    let busy = read(&all, "busy.0", Since::Start, 100);
    assert_eq!(
        busy.last().map(|(seq, text)| (*seq, text.as_str())),
        Some((200, &*format!("{:0100}", 99_500)))
    );
}

#[test]
fn what_is_saved_needs_no_memory() {
    let all = channels(100, 256 << 10, 1 << 20);
    all.history.resume(7, 0);
    publish(&all, "a", &["one".into()]);
    publish(&all, "b", &["two".into()]);
    let mut seen = HashMap::new();
    while let Some(channel) = all.history.next_changed() {
        let unsaved = channel.unsaved().new.expect("new messages");
        seen.insert(channel.name.to_string(), unsaved.last_seq());
        all.history.saved(&channel, unsaved.last_seq());
    }
    assert_eq!((seen.len(), seen["a"], all.history.changed()), (2, 1, 0));
    publish(&all, "a", &["three".into()]);
    let again = all.history.next_changed().expect("it has changed");
    let unsaved = again.unsaved().new.expect("a new message");
    assert_eq!((unsaved.first_seq(), unsaved.last_seq()), (2, 2));
    // What is still in the log can be read from there.
    assert_eq!(texts(&read(&all, "a", Since::Start, 9)), ["one", "three"]);
}

proptest! {
    /// While there is room, each channel has what a plain list with the same limits has, wherever it is kept.
    #[test]
    fn equals_plain_lists(
        runs in prop::collection::vec((0usize..8, 1usize..30, 0usize..700), 1..400),
        messages in 1usize..20,
        save_every in 1usize..50,
    ) {
        let all = channels(messages, 64 << 10, 32 << 20);
        all.history.log.lock().make_short();
        let mut plain: HashMap<String, Vec<String>> = HashMap::new();
        for (n, (channel, count, length)) in runs.iter().enumerate() {
            let name = format!("c{channel}");
            let texts: Vec<String> = (0..*count).map(|m| format!("{n} {m} {}", "x".repeat(*length))).collect();
            publish(&all, &name, &texts);
            plain.entry(name).or_default().extend(texts);
            if n % save_every == 0 {
                // Somebody took it to save it, and could not.
                all.history.next_changed();
            }
        }
        for (name, wanted) in &plain {
            let found = read(&all, name, Since::Start, usize::MAX);
            prop_assert_eq!(found.last().map(|(seq, _)| *seq), Some(wanted.len() as u64));
            let last = &wanted[wanted.len().saturating_sub(messages)..];
            prop_assert_eq!(texts(&found), last.iter().map(String::as_str).collect::<Vec<_>>());
        }
    }
}
