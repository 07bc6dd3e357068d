//! Encoding of message batches: consecutive messages from one publisher to one channel.

use super::Item;
use crate::encoding::{Encoding, MessageRef, json};

/// Appends a batch of messages. `first` supplies the fields that are common to the whole batch,
/// and the sequence number and id of the first message.
///
/// This is a faster equivalent of converting each item with [`Item::in_batch`] and passing it to
/// [`Encoding::push_message`].
pub fn push_batch(
    encoding: Encoding,
    first: &MessageRef<'_>,
    items: &[Item<'_>],
    out: &mut Vec<u8>,
) {
    let start = out.len();
    let mut prefixes = json::BatchPrefixes::new(first);
    for (n, item) in items.iter().enumerate() {
        if encoding == Encoding::Text {
            encoding.push_message(&item.in_batch(first, n), out);
            continue;
        }
        encoding.push_unescaped_object(0, out, |out| {
            prefixes.push(n, out);
            json::push_payload(item.payload, out);
            json::push_trailing_fields(first.via, item.headers, item.reply.as_deref(), out);
        });
    }

    // One scan of the batch is cheaper than one for each message.
    if encoding == Encoding::Json {
        json::escape_line_breaks(out, start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::Payload;
    use crate::message::Seq;
    use crate::message::id::{Hlc, MessageId};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn batch_encoding_matches_individual_encoding(
            exponent in 0..19_u32,
            distance_below in 0..30_u64,
            hlc in proptest::option::of(0..1_u64 << 50),
            texts in proptest::collection::vec(".{0,8}", 0..40),
        ) {
            let first = MessageRef {
                channel: "ops.disk",
                from: "ann",
                seq: Seq::new(10_u64.pow(exponent)).saturating_sub(distance_below),
                id: hlc.map(|hlc| MessageId { hlc: Hlc::new(hlc), server: 7 }),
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
                let mut batched = b"earlier".to_vec();
                let mut individual = b"earlier".to_vec();
                push_batch(encoding, &first, &items, &mut batched);
                for (n, item) in items.iter().enumerate() {
                    encoding.push_message(&item.in_batch(&first, n), &mut individual);
                }
                prop_assert_eq!(batched, individual);
            }
        }
    }
}
