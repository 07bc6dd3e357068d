//! Translates the statements that both backends share (see [`crate::sql`]) to SQLite syntax, and
//! runs them.

use crate::sql::ColumnNames;
use crate::{Execution, Param, Row, SqlValue};
use hubbub_shared::clock;
use rusqlite::types::{FromSql, Null, ValueRef};
use rusqlite::{CachedStatement, Connection, Params, Result};
use std::cell::RefCell;
use std::collections::HashMap;

/// The capacity of each connection's prepared statement cache. Exceeds the number of statements in
/// this crate.
pub(super) const CACHED_STATEMENTS: usize = 256;

/// Runs statements in SQLite's own syntax, through the cache of prepared statements.
pub(super) trait ConnectionExt {
    /// Runs a statement that returns no rows.
    fn execute_cached(&self, sql: &str, params: impl Params) -> Result<()>;
    /// Returns the first column of a query's first row.
    fn query_value<T: FromSql>(&self, sql: &str, params: impl Params) -> Result<T>;
}

impl ConnectionExt for Connection {
    fn execute_cached(&self, sql: &str, params: impl Params) -> Result<()> {
        self.prepare_cached(sql)?.execute(params).map(drop)
    }

    fn query_value<T: FromSql>(&self, sql: &str, params: impl Params) -> Result<T> {
        let mut statement = self.prepare_cached(sql)?;
        statement.query_row(params, |row| row.get(0))
    }
}

/// Implements [`crate::Sql::execute_many`].
pub(super) fn execute(
    connection: &Connection,
    sql: &'static str,
    rows: &[Vec<Param<'_>>],
) -> Result<Vec<Execution>> {
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let (mut statement, names) = prepare(connection, sql)?;
    let mut results = Vec::with_capacity(rows.len());
    for params in rows {
        set_params(&mut statement, params)?;
        let decoded = statement.raw_query().mapped(|row| decode(row, &names));
        let rows = decoded.collect::<Result<_>>()?;
        let affected = connection.changes();
        results.push(Execution { rows, affected });
    }
    Ok(results)
}

fn decode(row: &rusqlite::Row<'_>, names: &ColumnNames) -> Result<Row> {
    let mut values = Vec::with_capacity(names.len());
    for index in 0..names.len() {
        values.push(Some(match row.get_ref(index)? {
            ValueRef::Null => SqlValue::Null,
            ValueRef::Text(_) => SqlValue::Text(row.get(index)?),
            ValueRef::Blob(bytes) => SqlValue::Bytes(bytes.to_vec()),
            ValueRef::Integer(_) | ValueRef::Real(_) => SqlValue::Int(row.get(index)?),
        }));
    }
    let names = names.clone();
    Ok(Row { names, values })
}

/// Prepares a shared statement. Its translation and the names of its columns are cached per thread.
fn prepare<'c>(
    connection: &'c Connection,
    sql: &'static str,
) -> Result<(CachedStatement<'c>, ColumnNames)> {
    type Cache = HashMap<*const str, (String, Option<ColumnNames>)>;
    thread_local!(static TRANSLATED: RefCell<Cache> = RefCell::default());
    TRANSLATED.with_borrow_mut(|cache| {
        let (translated, names) = cache.entry(sql).or_insert_with(|| (translate(sql), None));
        let statement = connection.prepare_cached(translated)?;
        let names = names.get_or_insert_with(|| statement.column_names().map(Box::from).collect());
        Ok((statement, names.clone()))
    })
}

fn set_params(statement: &mut CachedStatement<'_>, params: &[Param<'_>]) -> Result<()> {
    // A statement that calls `now_ms()` has one more parameter. See `translate`.
    let reads_clock = statement.parameter_count() == params.len() + 1;
    let now = reads_clock.then(|| Param::Int(clock::timestamp().unix_ms()));
    for (index, param) in (1_usize..).zip(params.iter().copied().chain(now)) {
        match param {
            Param::Null => statement.raw_bind_parameter(index, Null),
            Param::Int(number) => statement.raw_bind_parameter(index, number),
            Param::Text(text) => statement.raw_bind_parameter(index, text),
            Param::Bytes(bytes) => statement.raw_bind_parameter(index, bytes),
            Param::Ints(list) => {
                statement.raw_bind_parameter(index, serde_json::json!(list).to_string())
            }
            Param::Texts(list) => {
                statement.raw_bind_parameter(index, serde_json::json!(list).to_string())
            }
        }?;
    }
    Ok(())
}

/// Translates a shared statement to SQLite syntax. `now_ms()` becomes a parameter after all others.
fn translate(sql: &str) -> String {
    let sql = sql
        .replace("FOR UPDATE SKIP LOCKED", "")
        .replace("FOR UPDATE", "")
        .replace(r#"COLLATE "C""#, "COLLATE BINARY")
        .replace("strpos(", "instr(")
        .replace("message.bytes", super::transaction::MESSAGE_BYTES_SQL);

    let mut parts = sql.split('$');
    let mut translated = parts.next().unwrap_or_default().to_owned();
    let mut last_param = 0;
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
        let number = &part[..part.len() - rest.len()];
        last_param = number.parse().unwrap_or(0_usize).max(last_param);
        if number.is_empty() {
            translated.push('$');
        } else if let Some(before) = translated.strip_suffix("= ANY(") {
            translated = format!("{before}IN (SELECT value FROM json_each(?{number})");
        } else {
            translated.extend(["?", number]);
        }
        translated.push_str(rest);
    }
    translated.replace("now_ms()", &format!("?{}", last_param + 1))
}
