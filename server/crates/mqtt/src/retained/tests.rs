//! Tests that updates to retained messages stay in order when some are *uncommitted*: held back
//! from the database while others are saved.

#![allow(clippy::unwrap_used)]

use super::*;
use futures::executor::block_on;
use hubbub_shared::message::Headers;
use hubbub_shared::{Timestamp, clock};

const CHANNEL: &str = "a";

/// Returns a task that saves only when the test calls it.
fn task() -> RetainedSync {
    let server = hubbub_test_app::server(hubbub_test_app::config("alpha"));
    let store = server.store.clone();
    RetainedSync {
        retained: RetainedStore::new(&server),
        store,
        cursor: FeedCursor::default(),
        has_expired: false,
    }
}

fn message(text: &'static str) -> Option<Arc<RetainedMessage>> {
    to_retained(
        ItemBuf::from_bytes(text.as_bytes(), Headers::default(), None),
        Tenant::default(),
    )
}

/// Holds back an update that was published `age_s` seconds ago, and returns its number.
fn hold(task: &RetainedSync, text: &'static str, age_s: u64) -> u64 {
    let mut state = task.retained.state.lock();
    let at = clock::now() - Duration::from_secs(age_s);
    let number = state.cache.push(&CHANNEL.into(), message(text), at);
    state.uncommitted.insert(number);
    number
}

/// Saves an uncommitted update and returns the stored payload, or an empty string if there is none.
fn save(task: &mut RetainedSync, number: u64) -> String {
    task.retained.state.lock().uncommitted.remove(&number);
    block_on(task.save());
    assert!(!task.retained.state.lock().writes_failing);

    let changes = task.store.query(Tenant::default().id, |sql| {
        retained::changes(sql, FeedCursor::default())
    });
    let rows = block_on(changes).unwrap().rows;
    rows.iter()
        .map(|(_, row)| String::from_utf8(row.message.to_bytes().into_owned()).unwrap())
        .collect()
}

#[test]
fn uncommitted_update_does_not_overwrite_newer_peer_update() {
    // An empty payload is a deletion.
    for peer_payload in ["later", ""] {
        let mut task = task();
        let uncommitted = [hold(&task, "first", 60), hold(&task, "second", 60)];
        let peer_update = task.store.transact(move |sql| {
            let message = message(peer_payload)
                .as_deref()
                .map(RetainedMessage::to_row);
            retained::save(
                sql,
                &[Update {
                    channel: CHANNEL,
                    message,
                    at: clock::now(),
                    not_before: Timestamp::EPOCH,
                }],
            )
        });
        block_on(peer_update).unwrap();

        // An uncommitted update must keep its old timestamp, both across an unrelated save and when an
        // earlier update of the same channel is saved.
        block_on(task.save());
        for number in uncommitted {
            assert_eq!(save(&mut task, number), peer_payload);
        }
    }
}

#[test]
fn delayed_update_does_not_outlive_newer_message_that_expired() {
    let mut task = task();
    let delayed = hold(&task, "older", 60);
    let peer_update = task.store.transact(|sql| {
        let mut row = message("newer").unwrap().to_row();
        row.expires_at = Some(Timestamp::from_unix_ms(1));
        let sql = sql.lock_hub()?;
        retained::import(sql, CHANNEL, Some(&row), clock::timestamp().sub_ms(30_000))?;
        retained::delete_expired(sql)
    });
    block_on(peer_update).unwrap();

    assert_eq!(save(&mut task, delayed), "");
}

#[test]
fn local_updates_keep_their_order() {
    // Converting a publish time to the database's clock is inexact. Simulate a large error by
    // making the later updates appear a minute older.
    let mut task = task();
    let first = hold(&task, "first", 0);
    let second = hold(&task, "second", 60);
    assert_eq!(save(&mut task, first), "first");
    assert_eq!(save(&mut task, second), "second");

    let third = hold(&task, "third", 60);
    assert_eq!(save(&mut task, third), "third");
}
