//! A common SQL interface for both backends.
//!
//! Statements use the subset of PostgreSQL syntax that SQLite also accepts, with parameters `$1`,
//! `$2` and so on. In addition, these constructs are translated for SQLite:
//!
//! | construct | meaning |
//! |---|---|
//! | `= ANY($1)` | membership in a list parameter |
//! | `FOR UPDATE`, `FOR UPDATE SKIP LOCKED` | row locks, which SQLite's single writer omits |
//! | `COLLATE "C"` | bytewise text comparison |
//! | `strpos(text, part)` | the position of a substring, or 0 |
//! | `now_ms()` | the database clock, in milliseconds since the Unix epoch |
//! | `message.bytes` | [`crate::Record::bytes`], which only PostgreSQL stores |
//!
//! On SQLite, `now_ms()` is [`hubbub_shared::clock`], because all servers run on one machine. On
//! PostgreSQL it is the database server's clock, so that a server whose clock is ahead cannot take
//! over the leases of the others.
//!
//! PostgreSQL runs transactions at `READ COMMITTED`, so lock any rows that a decision depends on.
//! It also requires a cast around sums, as in `CAST(sum(x) AS BIGINT)`, and cannot store U+0000 in
//! text, so store payloads as bytes.
//!
//! [`SqlExt`] returns typed rows. Decode the few columns of a single statement as a tuple, and a
//! record by the names of its columns, with [`FromRow`].

use crate::Error;
use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_shared::principal::Principal;
use hubbub_shared::protocol::delivery::{
    AlertEventKind, DeliveryReason, DeliveryState, PagingStatus,
};
use hubbub_shared::tenant::Tenant;
use serde::de::DeserializeOwned;
use serde::de::value::{self, StrDeserializer};
use std::any::type_name;
use std::sync::Arc;
use std::time::Duration;

/// Runs SQL statements on a connection, or inside a transaction. After an error, a transaction can
/// only be rolled back.
pub trait Sql {
    /// Returns the backend's dialect, for the few statements that this crate cannot share.
    fn dialect(&self) -> SqlDialect;

    /// Notes that this transaction deletes content for which [`crate::Database::scrub`] must run.
    /// Routine deletions, such as those of acknowledged jobs, are too frequent for that.
    fn request_scrub(&mut self) {}

    /// Runs a statement once per parameter list, in one round trip, and returns the result of each
    /// execution.
    fn execute_many(
        &mut self,
        sql: &'static str,
        rows: &[Vec<Param<'_>>],
    ) -> Result<Vec<Execution>, Error>;

    /// Runs a statement and returns its rows, undecoded. See [`SqlExt::query`].
    fn query_rows(
        &mut self,
        sql: &'static str,
        params: &[&dyn ToParam],
    ) -> Result<Vec<Row>, Error> {
        let mut results = self.execute_many(sql, &[to_params(params)])?;
        Ok(results.pop().unwrap_or_default().rows)
    }

    /// Runs a statement and returns the number of [affected](Execution::affected) rows.
    fn execute(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<u64, Error> {
        let mut results = self.execute_many(sql, &[to_params(params)])?;
        Ok(results.pop().unwrap_or_default().affected)
    }

    /// Like [`Sql::execute_many`], but need not wait for the results. Later statements see the effect,
    /// and one of them or the commit may report the error.
    fn send_many(&mut self, sql: &'static str, rows: &[Vec<Param<'_>>]) -> Result<(), Error> {
        self.execute_many(sql, rows).map(drop)
    }

    /// Like [`Sql::send_many`], for one execution.
    fn send(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<(), Error> {
        self.send_many(sql, &[to_params(params)])
    }

    /// Runs a query and returns `true` if it has any row.
    fn exists(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<bool, Error> {
        Ok(!self.query_rows(sql, params)?.is_empty())
    }
}

/// The result of running a statement once.
#[derive(Debug, Default)]
pub struct Execution {
    pub rows: Vec<Row>,
    /// The number of rows that an `INSERT`, `UPDATE` or `DELETE` has changed. It has no meaning for
    /// other statements.
    pub affected: u64,
}

/// Queries that decode their rows. They are separate from [`Sql`], because generic methods would
/// make that trait unusable as `dyn Sql`.
pub trait SqlExt: Sql {
    /// Runs a statement and returns its rows.
    fn query<T: FromRow>(
        &mut self,
        sql: &'static str,
        params: &[&dyn ToParam],
    ) -> Result<Vec<T>, Error> {
        decode_rows(self.query_rows(sql, params)?)
    }

    /// Runs a query once for each of the `ids`, in one round trip, and returns the rows of each. The id
    /// is `$1`, and `params` follow.
    fn query_each<T: FromRow>(
        &mut self,
        sql: &'static str,
        ids: &[i64],
        params: &[&dyn ToParam],
    ) -> Result<Vec<Vec<T>>, Error> {
        let params = to_params(params);
        let with_id = |id: &i64| [&[Param::Int(*id)], &params[..]].concat();
        let results = self.execute_many(sql, &Vec::from_iter(ids.iter().map(with_id)))?;
        let results = results.into_iter();
        results.map(|result| decode_rows(result.rows)).collect()
    }

    /// Runs a statement and returns its first row, if any.
    fn query_opt<T: FromRow>(
        &mut self,
        sql: &'static str,
        params: &[&dyn ToParam],
    ) -> Result<Option<T>, Error> {
        let mut rows = self.query_rows(sql, params)?;
        rows.first_mut().map(T::from_row).transpose()
    }

    /// Runs a statement and returns its first row. Fails with [`crate::ErrorKind::Corrupt`] if
    /// there is none.
    fn query_one<T: FromRow>(
        &mut self,
        sql: &'static str,
        params: &[&dyn ToParam],
    ) -> Result<T, Error> {
        self.query_opt(sql, params)?
            .ok_or_else(|| Error::corrupt(format!("a required row is missing: {sql}")))
    }
}

impl<S: Sql + ?Sized> SqlExt for S {}

pub(crate) fn decode_rows<T: FromRow>(rows: Vec<Row>) -> Result<Vec<T>, Error> {
    let mut decoded = Vec::with_capacity(rows.len());
    for mut row in rows {
        decoded.push(T::from_row(&mut row)?);
    }
    Ok(decoded)
}

fn to_params<'a>(values: &'a [&dyn ToParam]) -> Vec<Param<'a>> {
    values.iter().map(|value| value.to_param()).collect()
}

/// The SQL dialect of a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SqlDialect {
    Sqlite,
    Postgres,
}

/// A borrowed statement parameter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Param<'a> {
    /// `NULL`.
    Null,
    /// A `BIGINT`, an `INTEGER`, or a `BOOLEAN` as 0 or 1.
    Int(i64),
    /// `TEXT`. PostgreSQL stores U+0000 as U+FFFD.
    Text(&'a str),
    /// `BYTEA`.
    Bytes(&'a [u8]),
    /// A list of `BIGINT` for `= ANY($n)`.
    Ints(&'a [i64]),
    /// A list of `TEXT` for `= ANY($n)`.
    Texts(&'a [String]),
}

/// Converts a value to a statement parameter. A [`Duration`] becomes milliseconds, and a
/// [`Timestamp`] milliseconds since the Unix epoch.
pub trait ToParam {
    /// Borrows the value as a parameter.
    fn to_param(&self) -> Param<'_>;
}

macro_rules! to_param {
    ($($type:ty => |$value:ident| $param:expr;)*) => {
        $(impl ToParam for $type {
            fn to_param(&self) -> Param<'_> {
                let $value = self;
                $param
            }
        })*
    };
}

to_param! {
    Param<'_> => |param| *param;
    i64 => |number| Param::Int(*number);
    u32 => |number| Param::Int((*number).into());
    u16 => |number| Param::Int((*number).into());
    u8 => |number| Param::Int((*number).into());
    bool => |flag| Param::Int((*flag).into());
    // Values above `i64::MAX` saturate, which suits counts and limits. To store all bits of a hash
    // or a random number, cast it to `i64` first.
    u64 => |number| saturating_int(*number);
    usize => |number| saturating_int(*number as u64);
    Seq => |seq| saturating_int(seq.get());
    Hlc => |hlc| saturating_int(hlc.get());
    Position => |position| saturating_int(position.get());
    Timestamp => |at| Param::Int(at.unix_ms());
    Duration => |duration| Param::Int(millis(*duration));
    str => |text| Param::Text(text);
    String => |text| Param::Text(text);
    [u8] => |bytes| Param::Bytes(bytes);
    Vec<u8> => |bytes| Param::Bytes(bytes);
    [i64] => |list| Param::Ints(list);
    Vec<i64> => |list| Param::Ints(list);
    [String] => |list| Param::Texts(list);
    Vec<String> => |list| Param::Texts(list);
    SqlValue => |value| match value {
        SqlValue::Null => Param::Null,
        SqlValue::Int(number) => Param::Int(*number),
        SqlValue::Text(text) => Param::Text(text),
        SqlValue::Bytes(bytes) => Param::Bytes(bytes),
    };
}

/// Converts to milliseconds, clamped so that adding a timestamp cannot overflow.
fn millis(duration: Duration) -> i64 {
    duration.as_millis().min(1 << 60) as i64
}

fn saturating_int(number: u64) -> Param<'static> {
    Param::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

impl<T: ToParam + ?Sized> ToParam for &T {
    fn to_param(&self) -> Param<'_> {
        T::to_param(self)
    }
}

impl<T: ToParam> ToParam for Option<T> {
    fn to_param(&self) -> Param<'_> {
        self.as_ref().map_or(Param::Null, T::to_param)
    }
}

/// The value of one column.
#[derive(Debug, Clone, PartialEq)]
pub enum SqlValue {
    /// `NULL`.
    Null,
    /// An integer, or a `BOOLEAN` as 0 or 1.
    Int(i64),
    /// `TEXT`.
    Text(String),
    /// `BYTEA`.
    Bytes(Vec<u8>),
}

/// The names of a statement's columns, which all of its rows share.
pub(crate) type ColumnNames = Arc<[Box<str>]>;

/// One row of a result. Decoding a column moves its value out, so each can be taken only once.
#[derive(Debug)]
pub struct Row {
    pub(crate) names: ColumnNames,
    /// `None` for a column that has been taken.
    pub(crate) values: Vec<Option<SqlValue>>,
}

impl Row {
    /// Takes the column with this name. Use `AS` to name an expression.
    ///
    /// # Errors
    ///
    /// [`crate::ErrorKind::Corrupt`] if the column is missing, has the wrong type or is out of
    /// range.
    pub fn take<T: FromValue>(&mut self, name: &str) -> Result<T, Error> {
        let mut columns = self.values.iter_mut().zip(&*self.names);
        let column = columns.find(|(value, column)| value.is_some() && ***column == *name);
        let decoded = column.and_then(|(value, _)| T::from_value(value.take()?));
        decoded.ok_or_else(|| invalid_column(name, type_name::<T>()))
    }
}

fn invalid_column(column: &str, expected: &str) -> Error {
    Error::corrupt(format!("column {column} is not a valid {expected}"))
}

/// A type that can be decoded from the columns of a row.
///
/// A record takes its columns by name, and a single value takes the column after the last one that
/// was taken. A tuple decodes its elements in order.
pub trait FromRow: Sized {
    /// Fails like [`Row::take`].
    fn from_row(row: &mut Row) -> Result<Self, Error>;
}

impl<T: FromValue> FromRow for T {
    fn from_row(row: &mut Row) -> Result<T, Error> {
        let last_taken = row.values.iter().rposition(Option::is_none);
        let index = last_taken.map_or(0, |index| index + 1);
        let value = row.values.get_mut(index).and_then(Option::take);
        let value = value.and_then(T::from_value);
        value.ok_or_else(|| invalid_column(&index.to_string(), type_name::<T>()))
    }
}

/// Takes all remaining columns.
impl FromRow for Vec<SqlValue> {
    fn from_row(row: &mut Row) -> Result<Vec<SqlValue>, Error> {
        Ok(row.values.iter_mut().filter_map(Option::take).collect())
    }
}

impl FromRow for MessageId {
    fn from_row(row: &mut Row) -> Result<MessageId, Error> {
        Ok(MessageId {
            hlc: row.take("hlc")?,
            server: row.take("server")?,
        })
    }
}

macro_rules! from_row_for_tuples {
    ($(($($element:ident),*))*) => {
        $(impl<$($element: FromRow),*> FromRow for ($($element,)*) {
            fn from_row(row: &mut Row) -> Result<Self, Error> {
                Ok(($($element::from_row(row)?,)*))
            }
        })*
    };
}

from_row_for_tuples! { (A, B) (A, B, C) (A, B, C, D) }

/// A type that can be decoded from a column value.
pub trait FromValue: Sized {
    /// Returns `None` if the value has the wrong type or is out of range.
    fn from_value(value: SqlValue) -> Option<Self>;
}

macro_rules! from_value {
    ($($type:ty => $pattern:pat => $result:expr;)*) => {
        $(impl FromValue for $type {
            fn from_value(value: SqlValue) -> Option<Self> {
                let $pattern = value else { return None };
                $result
            }
        })*
    };
}

from_value! {
    i64 => SqlValue::Int(number) => Some(number);
    i32 => SqlValue::Int(number) => number.try_into().ok();
    u64 => SqlValue::Int(number) => number.try_into().ok();
    u32 => SqlValue::Int(number) => number.try_into().ok();
    u16 => SqlValue::Int(number) => number.try_into().ok();
    u8 => SqlValue::Int(number) => number.try_into().ok();
    usize => SqlValue::Int(number) => number.try_into().ok();
    Seq => SqlValue::Int(number) => number.try_into().ok().map(Seq::new);
    Hlc => SqlValue::Int(number) => number.try_into().ok().map(Hlc::new);
    Position => SqlValue::Int(number) => number.try_into().ok().map(Position::new);
    Timestamp => SqlValue::Int(number) => Some(Timestamp::from_unix_ms(number));
    bool => SqlValue::Int(number) => Some(number != 0);
    String => SqlValue::Text(text) => Some(text);
    Vec<u8> => SqlValue::Bytes(bytes) => Some(bytes);
    AlertEventKind => SqlValue::Text(name) => parse_variant(&name);
    DeliveryReason => SqlValue::Text(name) => parse_variant(&name);
    DeliveryState => SqlValue::Text(name) => parse_variant(&name);
    PagingStatus => SqlValue::Text(name) => parse_variant(&name);
    // A corrupt owner gets the fewest rights. An error would also hide the other rows.
    Principal => SqlValue::Text(json) => Some(Principal::from_json(&json).unwrap_or_default());
    Tenant => SqlValue::Text(text) => Some(Tenant::from_stored(&text));
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: SqlValue) -> Option<Self> {
        match value {
            SqlValue::Null => Some(None),
            value => T::from_value(value).map(Some),
        }
    }
}

/// Parses the name of an enum variant.
fn parse_variant<T: DeserializeOwned>(name: &str) -> Option<T> {
    T::deserialize(StrDeserializer::<value::Error>::new(name)).ok()
}
