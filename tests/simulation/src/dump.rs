//! Dumps a database as SQL text, and restores it.

use hubbub_tests::environment::postgres;
use hubbub_tests::{Backend, Storage};
use rusqlite::Connection;
use rusqlite::types::ValueRef;
use std::path::Path;
use std::process::Command;

/// Loads the dump at `path` into empty storage, without migrating it.
pub(crate) fn restore(storage: &Storage, path: &Path) {
    if let Some(url) = storage.postgres_url() {
        run(postgres::shared().psql(url).arg("--file").arg(path));
    } else {
        let sql = std::fs::read_to_string(path).expect("failed to read the dump");
        let restored = open_sqlite(storage).execute_batch(&sql);
        restored.expect("failed to restore the dump");
    }
}

/// Returns the statements that recreate the database.
pub(crate) fn dump(storage: &Storage) -> String {
    match storage.postgres_url() {
        Some(url) => pg_dump(url, "--inserts"),
        None => dump_sqlite(&open_sqlite(storage)).expect("failed to dump the database"),
    }
}

/// Returns the schema of a new database, or of the dump at `path` after its migration. Comments are
/// omitted.
pub fn migrated_schema(backend: Backend, path: Option<&Path>) -> Vec<String> {
    let storage = backend.storage();
    if let Some(path) = path {
        restore(&storage, path);
    }
    drop(storage.open("alpha"));

    let sql = match storage.postgres_url() {
        Some(url) => pg_dump(url, "--schema-only"),
        None => storage
            .sql("SELECT sql FROM sqlite_schema ORDER BY name")
            .join("\n"),
    };
    let lines = sql.lines().filter_map(|line| line.split("--").next());
    let lines = lines.map(str::trim).filter(|line| !line.is_empty());
    lines.map(str::to_owned).collect()
}

fn pg_dump(url: &str, option: &str) -> String {
    // Comments, and what only some versions of PostgreSQL understand.
    const OMITTED: [&str; 3] = ["--", "\\", "SET transaction_timeout"];

    let bin_dir = postgres::bin_dir().expect("PostgreSQL is running");
    let sql = run(Command::new(bin_dir.join("pg_dump")).args(["--no-owner", option, url]));
    let is_omitted = |line: &str| line.is_empty() || OMITTED.iter().any(|s| line.starts_with(s));
    let lines = sql.lines().filter(|line| !is_omitted(line));
    lines.flat_map(|line| [line, "\n"]).collect()
}

fn run(command: &mut Command) -> String {
    let output = command.output().expect("failed to run a PostgreSQL client");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {error}");
    String::from_utf8(output.stdout).expect("the output is UTF-8")
}

pub(crate) fn open_sqlite(storage: &Storage) -> Connection {
    Connection::open(storage.path().join("hubbub.db")).expect("failed to open the database")
}

fn dump_sqlite(database: &Connection) -> rusqlite::Result<String> {
    let strings = |select: &str| -> rusqlite::Result<Vec<String>> {
        let mut statement = database.prepare(select)?;
        statement.query_map([], |row| row.get(0))?.collect()
    };

    let mut statements = vec!["PRAGMA foreign_keys = OFF".to_owned()];
    for name in ["page_size", "auto_vacuum", "application_id", "user_version"] {
        let value: i64 = database.pragma_query_value(None, name, |row| row.get(0))?;
        statements.push(format!("PRAGMA {name} = {value}"));
    }
    statements.push("BEGIN".to_owned());
    statements.extend(strings(
        "SELECT sql FROM sqlite_schema JOIN pragma_table_list AS list USING (name)
        WHERE list.type IN ('table', 'virtual') AND name NOT LIKE 'sqlite%' ORDER BY sqlite_schema.rowid",
    )?);

    // SQLite creates and fills the shadow tables of the search index, and `sqlite_sequence`.
    let implicit = strings(
        "SELECT name FROM pragma_table_list WHERE type = 'shadow' OR name = 'sqlite_sequence' ORDER BY name",
    )?;
    let explicit = strings(
        "SELECT name FROM pragma_table_list WHERE type = 'table' AND name NOT LIKE 'sqlite%' ORDER BY name",
    )?;
    for table in explicit.iter().chain(&implicit) {
        if implicit.contains(table) {
            statements.push(format!("DELETE FROM {table}"));
        }
        let mut select = database.prepare(&format!("SELECT * FROM {table}"))?;
        let columns = select.column_count();
        let mut rows = select.query([])?;
        while let Some(row) = rows.next()? {
            let values = Vec::from_iter((0..columns).map(|n| literal(row.get_ref_unwrap(n))));
            statements.push(format!(
                "INSERT INTO {table} VALUES ({})",
                values.join(", ")
            ));
        }
    }

    // Triggers come after the rows, which already include their effects.
    statements.extend(strings(
        "SELECT sql FROM sqlite_schema WHERE type <> 'table' AND sql IS NOT NULL ORDER BY rowid",
    )?);
    statements.push("COMMIT;\n".to_owned());
    Ok(statements.join(";\n"))
}

fn literal(value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Null => "NULL".to_owned(),
        ValueRef::Integer(number) => number.to_string(),
        ValueRef::Real(number) => format!("{number:?}"),
        ValueRef::Text(text) => format!("'{}'", String::from_utf8_lossy(text).replace('\'', "''")),
        ValueRef::Blob(bytes) if bytes.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\n')) => {
            format!("CAST({} AS BLOB)", literal(ValueRef::Text(bytes)))
        }
        ValueRef::Blob(bytes) => {
            let hex = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
            format!("X'{hex}'")
        }
    }
}
