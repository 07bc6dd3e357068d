//! Tests the tools that an operator runs on a database that is in use: `sqlite3` queries, integrity
//! checks and backups.

#![allow(clippy::unwrap_used)]

use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId};
use hubbub_store::messages::history;
use hubbub_store::{Database, Durability, HlcRange, Payload, Record, Sqlite, SqliteReader, check};
use rusqlite::types::Value;
use std::path::Path;

const NOW: Timestamp = Timestamp::from_unix_ms(1_797_532_800_000);

/// Creates a database with three messages in two channels. Sequence numbers start at 42.
fn create_database(dir: &Path) -> Sqlite {
    let mut database = Sqlite::open(dir).unwrap();
    let mut transaction = database.begin(Durability::Sync, &[]).unwrap();
    for (n, channel) in ["ops", "dev", "ops"].into_iter().enumerate() {
        let at = NOW.add_ms(7 * n as i64);
        let payload = [Payload::Text("it's up"), Payload::Json("[1]")][n % 2];
        let record = Record {
            hlc: Hlc::at(at) + n as u64,
            origin: "alpha-1",
            at,
            from: "ann",
            payload,
            headers: (n == 0).then_some(r#"{"a":"b"}"#),
            ..Record::default()
        };
        transaction.append(channel, Seq::new(41), &record).unwrap();
    }
    transaction.commit().unwrap();
    database
}

/// Runs a statement on a plain connection, and formats its rows as the `sqlite3` program does.
fn sqlite3(path: &Path, statement: &str) -> Vec<String> {
    let connection = rusqlite::Connection::open(path).unwrap();
    let mut statement = connection.prepare(statement).unwrap();
    let count = statement.column_count();
    let rows = statement.query_map([], |row| {
        let columns = (0..count).map(|index| match row.get_unwrap(index) {
            Value::Null => String::new(),
            Value::Integer(number) => number.to_string(),
            Value::Text(text) => text,
            value => panic!("unexpected {value:?}"),
        });
        Ok(columns.collect::<Vec<_>>().join("|"))
    });
    rows.unwrap().map(Result::unwrap).collect()
}

#[test]
fn history_view_is_readable_without_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let database = create_database(dir.path());
    let path = dir.path().join("hubbub.db");
    let hlcs = [Hlc::at(NOW), Hlc::at(NOW.add_ms(14)) + 2];
    let [first, last] = hlcs.map(|hlc| MessageId {
        hlc,
        server: database.server(),
    });
    assert_eq!(
        sqlite3(
            &path,
            "SELECT * FROM history WHERE channel = 'ops' ORDER BY id"
        ),
        [
            format!(
                "{first}|2026-12-17T18:40:00.000Z|ops|ann|it's up|{{\"a\":\"b\"}}||42|alpha-1|{}",
                first.hlc
            ),
            format!(
                "{last}|2026-12-17T18:40:00.014Z|ops|ann|it's up|||43|alpha-1|{}",
                last.hlc
            ),
        ]
    );
    let plan = "EXPLAIN QUERY PLAN
        SELECT * FROM history WHERE channel = 'ops' ORDER BY hlc DESC LIMIT 9";
    let plan = sqlite3(&path, plan).join("\n");
    assert!(
        plan.contains("SEARCH message USING INDEX sqlite_autoindex_message_1 (channel=?)"),
        "{plan}"
    );
    // The main table is read in index order. Only the rows of the staging table need sorting.
    let (stored, _) = plan.split_once("SCAN staged_message").unwrap();
    assert!(
        stored.contains("MERGE") && !stored.contains("TEMP B-TREE"),
        "{plan}"
    );
}

#[test]
fn history_view_ids_match_protocol_ids() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = Sqlite::open(dir.path()).unwrap();
    let mut transaction = database.begin(Durability::Relaxed, &[]).unwrap();
    // Spread the clock values over a wide range, to exercise all digits of the id.
    let hlcs: Vec<Hlc> = (0..1000)
        .map(|n| Hlc::new(1 + n * n * n * 28_000_017 + n))
        .collect();
    for hlc in &hlcs {
        transaction
            .append(
                "ops",
                Seq::ZERO,
                &Record {
                    hlc: *hlc,
                    ..Record::default()
                },
            )
            .unwrap();
    }
    transaction.commit().unwrap();
    let ids = sqlite3(
        &dir.path().join("hubbub.db"),
        "SELECT id FROM history ORDER BY id",
    );
    let server = database.server();
    assert!(
        ids.into_iter().eq(hlcs
            .iter()
            .map(|hlc| { MessageId { hlc: *hlc, server }.to_string() }))
    );
}

#[test]
fn check_reports_contents_of_open_database() {
    let dir = tempfile::tempdir().unwrap();
    let database = create_database(dir.path());
    let report = check(dir.path()).unwrap();
    assert_eq!(
        (report.channels, report.messages, report.bytes),
        (2, 3, 7 + 3 + 9 + 3 + 3 + 7 + 3)
    );
    assert_eq!(
        (report.oldest, report.newest),
        (Some(NOW), Some(NOW.add_ms(14)))
    );
    assert_eq!(
        (report.corruption, report.inconsistencies),
        (vec![], vec![])
    );

    let path = dir.path().join("hubbub.db");
    sqlite3(&path, "DELETE FROM message WHERE seq = 42");
    let report = check(dir.path()).unwrap();
    assert_eq!(report.corruption, [""; 0]);
    assert_eq!(
        report.inconsistencies,
        [
            "dev has 0 messages of 0 bytes, but its counters say 1 messages of 6 bytes",
            "ops has 1 messages of 10 bytes, but its counters say 2 messages of 29 bytes"
        ]
    );
    drop(database);
}

#[test]
fn backup_is_complete_and_does_not_overwrite_existing_file() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = create_database(dir.path());
    let backup_dir = tempfile::tempdir().unwrap();
    let copy = backup_dir.path().join("hubbub.db");
    SqliteReader::open(dir.path())
        .unwrap()
        .backup(&copy)
        .unwrap();
    let error = SqliteReader::open(dir.path())
        .unwrap()
        .backup(&copy)
        .unwrap_err();
    assert!(error.message.contains("exists"), "{error}");
    let mut transaction = database.begin(Durability::Sync, &[]).unwrap();
    hubbub_store::messages::channels::delete(transaction.lock_hub().unwrap(), "ops").unwrap();
    transaction.commit().unwrap();

    let page = history::newest(
        &mut SqliteReader::open(backup_dir.path()).unwrap(),
        "ops",
        HlcRange::ALL,
        10,
        1000,
    )
    .unwrap();
    assert_eq!(page.len(), 2);
    let restored = Sqlite::open(backup_dir.path()).unwrap();
    assert_eq!(
        (restored.server(), restored.last_hlc()),
        (database.server(), database.last_hlc())
    );
}
