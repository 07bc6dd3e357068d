//! The schemas of the two databases agree with each other, and with the server's SQL statements.

mod strings;

use hubbub_tests::{Backend, Storage, on_every_store};
use std::collections::BTreeSet;
use std::path::Path;

on_every_store!(every_statement_can_be_prepared);

/// Parts of the path or the text of the statements that only SQLite runs.
const SQLITE_ONLY: &[&str] = &[
    "/sqlite/",
    "rowid",
    "pragma_table_info",
    "pragma_data_version",
    " GLOB ",
    "UPDATE deleted_position",
    "SELECT durable_seq",
    "slot > 0",
];
/// Fragments that identify the statements that only PostgreSQL runs.
const POSTGRES_ONLY: &[&str] = &[
    "/postgres/",
    "pg_current_snapshot",
    "tsvector",
    "tsquery",
    "information_schema",
    "UPDATE message SET bytes",
    "search_index WHERE hlc",
    "hlc + 1 FROM search_index",
    "UPDATE durable_position",
    "JOIN channel_counter",
];

/// Covers the statements that are complete at compile time. The few others belong to startup, the
/// staging table, `hubbubd check` and `hubbubd migrate`, whose own tests run them.
fn every_statement_can_be_prepared(storage: &Storage) {
    let is_postgres = storage.postgres_url().is_some();
    let excluded = if is_postgres {
        SQLITE_ONLY
    } else {
        POSTGRES_ONLY
    };
    let database = storage.open("alpha");
    let mut reader = database.reader().unwrap();
    let server = Path::new(env!("CARGO_MANIFEST_DIR")).join("../server");

    let mut count = 0;
    let mut failures = Vec::new();
    for (path, sql) in strings::find(&server) {
        let verb = sql.split_whitespace().next().unwrap_or_default();
        let is_statement = ["SELECT", "INSERT", "UPDATE", "WITH"].contains(&verb)
            || sql.starts_with("DELETE FROM");
        let is_excluded = excluded
            .iter()
            .any(|part| path.contains(part) || sql.contains(part));
        // Temporary tables exist only while they are in use.
        if !is_statement || is_excluded || sql.contains(" temp.") {
            continue;
        }

        count += 1;
        let prepare = if is_postgres {
            format!("PREPARE statement_{count} AS {sql}")
        } else {
            format!("EXPLAIN QUERY PLAN {sql}")
        };
        if let Err(error) = reader.query_rows(prepare.leak(), &[]) {
            failures.push(format!("{path}: {error}\n{sql}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert!(count > 300, "found only {count} statements");
}

#[test]
#[ignore = "system test"]
fn both_databases_have_the_same_tables_and_columns() {
    let postgres = Backend::Postgres.storage();
    let columns = |storage: &Storage, select| -> BTreeSet<String> {
        drop(storage.open("alpha"));
        storage.sql(select).into_iter().collect()
    };
    let sqlite = columns(
        &Backend::Sqlite.storage(),
        "SELECT list.name || '.' || info.name
        FROM pragma_table_list AS list, pragma_table_info(list.name) AS info
        WHERE list.type <> 'shadow' AND list.name NOT LIKE 'sqlite%'",
    );
    let postgres = columns(
        &postgres,
        "SELECT table_name || '.' || column_name
        FROM information_schema.columns WHERE table_schema = 'hubbub'",
    );

    let exceptions = [
        // The schema version, and the assignment of server numbers.
        "hub.version",
        "server.name",
        "server.slot",
        "server.last_hlc",
        // PostgreSQL has counters for each server.
        "channel_counter",
        "channel.durable_seq",
        "channel.published",
        "staged_message.published",
        // SQLite derives these values.
        "message.bytes",
        "staged_message.bytes",
        "search_index.hlc",
        "durable_position.id",
        "deleted_position",
        // Only PostgreSQL has stored procedures.
        "add_usage",
        "hub.restricted_function",
        "incoming",
    ];
    assert!(sqlite.contains("message.hlc"));
    for column in sqlite.symmetric_difference(&postgres) {
        let (table, _) = column.split_once('.').unwrap();
        assert!(
            exceptions.contains(&table) || exceptions.contains(&column.as_str()),
            "only one database has {column}"
        );
    }
}
