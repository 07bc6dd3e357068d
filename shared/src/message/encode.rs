//! Encodes runs: consecutive messages of one publisher to one channel.

use super::Item;
use crate::encoding::{json, Encoding, MessageRef};

/// Appends [`Item::in_run`] of each item, like [`Encoding::push_message`] but faster.
pub fn push_run(encoding: Encoding, first: &MessageRef<'_>, items: &[Item<'_>], out: &mut Vec<u8>) {
    let mut heads = json::Heads::new(first);
    for (n, item) in items.iter().enumerate() {
        if encoding == Encoding::Text {
            encoding.push_message(&item.in_run(first, n), out);
            continue;
        }
        encoding.push_object(out, |out| {
            heads.push(n, out);
            json::push_payload(item.payload, out);
            json::push_tail(first.via, item.headers, item.reply.as_deref(), out);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::Payload;
    use crate::message_id::MessageId;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_run_is_encoded_like_its_single_messages(
            digits in 0..19_u32,
            below in 0..30_u64,
            place in proptest::option::of(0..1_u64 << 50),
            texts in proptest::collection::vec(".{0,8}", 0..40),
        ) {
            let first = MessageRef {
                channel: "ops.disk",
                from: "ann",
                seq: 10_u64.pow(digits).saturating_sub(below),
                id: place.map(|place| MessageId { place, server: 7 }),
                origin: "alpha-1",
                at: "2026-01-02T03:04:05.678Z",
                payload: Payload::Text(""),
                via: Some("ops.>"),
                headers: None,
                reply: None,
            };
            let item = |(n, text): (usize, _)| Item {
                headers: (n % 3 == 0).then_some(r#"{"a":"b"}"#),
                reply: (n % 4 == 0).then(|| "re".into()),
                ..Item::new(Payload::Text(text))
            };
            let items: Vec<_> = texts.iter().map(String::as_str).enumerate().map(item).collect();
            for encoding in Encoding::ALL {
                let (mut together, mut singly) = (b"earlier".to_vec(), b"earlier".to_vec());
                push_run(encoding, &first, &items, &mut together);
                for (n, item) in items.iter().enumerate() {
                    encoding.push_message(&item.in_run(&first, n), &mut singly);
                }
                prop_assert_eq!(together, singly);
            }
        }
    }
}
