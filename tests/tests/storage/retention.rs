//! How both databases replay, expire and evict stored messages.

use hubbub_shared::message_id::MessageId;
use hubbub_store::{Adds, Database, Durability, Payload, Reader, Record};
use hubbub_tests::{on_every_store, Disk};

on_every_store!(a_replay_examines_few_channels_per_message);

const NOW_MS: i64 = 1_797_532_800_000;

/// Returns the message with this sequence number, accepted `seq` milliseconds after [`NOW_MS`].
fn record(seq: u64) -> Record<'static> {
    let at_ms = NOW_MS + seq as i64;
    let place = MessageId::place_at(at_ms);
    Record {
        place,
        seq,
        origin: "alpha-1",
        server: Some(7),
        at_ms,
        payload: Payload::Text("x"),
        ..Record::default()
    }
}

fn save(database: &mut dyn Database, messages: &[(String, Record<'_>)]) {
    let adds: Vec<_> =
        messages.iter().map(|(name, _)| Adds { channel: name.clone(), keys: Vec::new() }).collect();
    let mut transaction = database.begin(Durability::Soon, &adds).unwrap();
    for (channel, record) in messages {
        transaction.save(channel, record).unwrap();
    }
    transaction.commit().unwrap();
}

/// Replays in pages of 20. Returns the sequence numbers, and the number of channel names that were examined.
fn replay(reader: &dyn Reader, accept: impl Fn(&str) -> bool) -> (Vec<u64>, usize) {
    let (mut seqs, mut examined, mut after) = (Vec::new(), 0, Some(0));
    while let Some(place) = after {
        let mut accept = |name: &str| {
            examined += 1;
            accept(name)
        };
        let page = reader.replay(place, None, &mut accept, 20, 1 << 20).unwrap();
        seqs.extend(page.iter().map(|(_, record)| record.seq));
        after = page.has_more().then(|| page.iter().next_back().unwrap().1.place);
    }
    (seqs, examined)
}

fn a_replay_examines_few_channels_per_message(disk: &Disk) {
    let mut database = disk.open("alpha");
    let mut messages: Vec<_> = (0..3_000).map(|seq| (format!("c{}", seq % 1_000), record(seq))).collect();
    messages.push(("c5".into(), Record { server: Some(0), ..record(3_000) }));
    save(&mut *database, &messages);
    let reader = database.reader().unwrap();

    let (all, examined) = replay(&*reader, |_| true);
    assert_eq!(all, Vec::from_iter(0..3_000));
    assert!(examined < 5 * 3_000, "{examined}");

    let (tenth, examined) = replay(&*reader, |name| name.ends_with('5'));
    assert_eq!(tenth, Vec::from_iter((5..3_000).step_by(10)));
    assert!(examined < 2 * 3_000, "{examined}");

    let (narrow, examined) = replay(&*reader, |name| name == "c5");
    assert_eq!(narrow, [5, 1_005, 2_005]);
    assert!(examined < 1_500, "{examined}");
}
