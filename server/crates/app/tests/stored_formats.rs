//! Guards the storage format of messages in the durable queue against accidental changes.
//!
//! Existing databases contain these bytes, so changing them needs a new schema version.

#![allow(clippy::unwrap_used)]

use hubbub_app::chat::db::mailboxes;
use hubbub_app::schedules::timers;
use hubbub_shared::Timestamp;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Item;
use hubbub_store::queue::{Job, Lease, envelope};
use serde::Serialize;
use serde::de::DeserializeOwned;

const TEXT: Payload<'_> = Payload::Text("1");
const JSON: Payload<'_> = Payload::Json("1");

/// Checks that an envelope (the JSON metadata stored with a message) of type `T` can be decoded
/// from the storage format, and is encoded to the same bytes.
///
/// `fields` holds the JSON members that are specific to `T`.
#[track_caller]
fn check_round_trip<T: Serialize + DeserializeOwned>(fields: &str) {
    let item_with_headers = Item {
        headers: Some(r#"{"a":"b"}"#),
        reply: Some("r".into()),
        ..Item::new(TEXT)
    };
    let with_headers = r#","kind":"text","headers":"{\"a\":\"b\"}","reply":"r""#;
    for (suffix, item) in [
        (r#","kind":"text""#, Item::new(TEXT)),
        (r#","kind":"json""#, Item::new(JSON)),
        (r#","kind":"bytes""#, Item::new(Payload::Bytes(b"\xff"))),
        (with_headers, item_with_headers),
    ] {
        let job = Job {
            lease: Lease { job: 1, fence: 1 },
            key: None,
            owner: None,
            channel: None,
            created_at: Timestamp::EPOCH,
            due_at: Timestamp::EPOCH,
            is_leased: false,
            attempts: 0,
            metadata: format!("{{{fields}{suffix}}}"),
            payload: item.payload.as_bytes().into(),
        };
        let (decoded, message) = envelope::decode::<T>(&job).unwrap();
        assert_eq!(message.item(), item, "{suffix}");
        assert_eq!(
            envelope::encode(&decoded, item),
            format!("{{{fields}{suffix}}}")
        );
        assert_eq!(
            envelope::update::<T>(&job.metadata, |_| {}),
            Some(format!("{{{fields}{suffix}}}"))
        );
    }
}

#[test]
fn job_and_dead_letter_formats_are_stable() {
    let job =
        r#""id":"VeuDAV4000Kk","origin":"alpha-3acd07","seq":1,"at_ms":1798283229830,"from":"bob""#;
    check_round_trip::<hubbub_app::queues::job::Envelope>(job);
    check_round_trip::<hubbub_app::queues::job::Envelope>(&format!(
        r#"{job},"failure":{{"group":"workers","pattern":"jobs","reason":"no","attempts":2}}"#
    ));
}

#[test]
fn schedule_format_is_stable() {
    for sender in [
        r#"{"Principal":{"Account":[{"name":"bob","serial":18446744073709551615},{"Token":"819f1256f6a8"}]}}"#,
        r#"{"Principal":"Operator"}"#,
        r#"{"Address":"192.0.2.7"}"#,
    ] {
        let fields = r#""id":"VeuDAW8000Kk","key":"k","at_ms":2,"created_ms":1,"from":"bob""#;
        check_round_trip::<timers::ScheduleEnvelope>(&format!(r#"{fields},"sender":{sender}"#));
    }
}

#[test]
fn offline_message_format_is_stable() {
    check_round_trip::<mailboxes::OfflineEnvelope>(r#""from":"bob","at_ms":1798283229910"#);
}

#[test]
fn mqtt_will_format_is_stable() {
    let stored = r#"{"payload":"/w==","headers":"{\"encoding\":\"base64\"}","reply":"r"}"#;
    let message: hubbub_shared::message::ItemBuf<'_> = serde_json::from_str(stored).unwrap();
    assert_eq!(
        (&*message.to_bytes(), message.reply.as_deref()),
        (&b"\xff"[..], Some("r"))
    );
    assert_eq!(serde_json::to_string(&message).unwrap(), stored);
}
