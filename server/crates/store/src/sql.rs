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

use crate::{Error, ErrorKind};
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::{Hlc, MessageId, Position};

/// Runs SQL statements on a connection, or inside a transaction. After an error, a transaction can
/// only be rolled back.
pub trait Sql {
    /// Returns the backend's dialect, for the few statements that this crate cannot share.
    fn dialect(&self) -> SqlDialect;

    /// Notes that this transaction deletes content for which [`crate::Database::scrub`] must run.
    /// Routine deletions, such as those of acknowledged jobs, are too frequent for that.
    fn request_scrub(&mut self) {}

    /// Runs a statement and returns its rows.
    fn query(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<Vec<Row>, Error>;

    /// Runs a statement that returns no rows, and returns the number of affected rows.
    fn execute(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<u64, Error>;

    /// Runs a statement once per parameter list, in one round trip, and returns the number of rows
    /// affected by each execution.
    fn execute_many(
        &mut self,
        sql: &'static str,
        rows: &[Vec<Param<'_>>],
    ) -> Result<Vec<u64>, Error> {
        rows.iter()
            .map(|row| self.execute(sql, &as_dyn(row)))
            .collect()
    }

    /// Runs a query once per parameter list, in one round trip, and returns the rows of each
    /// execution.
    fn query_many(
        &mut self,
        sql: &'static str,
        rows: &[Vec<Param<'_>>],
    ) -> Result<Vec<Vec<Row>>, Error> {
        rows.iter()
            .map(|row| self.query(sql, &as_dyn(row)))
            .collect()
    }

    /// Runs a statement and returns its first row, if any.
    fn query_opt(
        &mut self,
        sql: &'static str,
        params: &[&dyn ToParam],
    ) -> Result<Option<Row>, Error> {
        Ok(self.query(sql, params)?.into_iter().next())
    }

    /// Runs a query and returns `true` if it has any row.
    fn exists(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<bool, Error> {
        Ok(self.query_opt(sql, params)?.is_some())
    }

    /// Runs a statement and returns its first row. Fails with [`ErrorKind::Corrupt`] if there is
    /// none.
    fn query_one(&mut self, sql: &'static str, params: &[&dyn ToParam]) -> Result<Row, Error> {
        let row = self.query_opt(sql, params)?;
        row.ok_or_else(|| {
            Error::new(
                ErrorKind::Corrupt,
                format!("a required row is missing: {sql}"),
            )
        })
    }
}

/// The queries of [`Sql`] that decode their rows. They are generic, so a trait object cannot have them.
pub trait SqlExt: Sql {
    /// Runs a statement and decodes each of its rows with `decode`.
    fn query_map<T, C: FromIterator<T>>(
        &mut self,
        sql: &'static str,
        params: &[&dyn ToParam],
        decode: impl FnMut(&Row) -> Result<T, Error>,
    ) -> Result<C, Error> {
        self.query(sql, params)?.iter().map(decode).collect()
    }

    /// Runs a statement and decodes its rows.
    fn query_as<T: FromRow>(
        &mut self,
        sql: &'static str,
        params: &[&dyn ToParam],
    ) -> Result<Vec<T>, Error> {
        self.query_map(sql, params, T::from_row)
    }

    /// Runs a statement and decodes its first row, if any.
    fn query_opt_as<T: FromRow>(
        &mut self,
        sql: &'static str,
        params: &[&dyn ToParam],
    ) -> Result<Option<T>, Error> {
        let row = self.query_opt(sql, params)?;
        row.as_ref().map(T::from_row).transpose()
    }

    /// Runs a statement and decodes its first row. Fails like [`Sql::query_one`].
    fn query_one_as<T: FromRow>(
        &mut self,
        sql: &'static str,
        params: &[&dyn ToParam],
    ) -> Result<T, Error> {
        T::from_row(&self.query_one(sql, params)?)
    }
}

impl<S: Sql + ?Sized> SqlExt for S {}

fn as_dyn<'a>(params: &'a [Param<'_>]) -> Vec<&'a dyn ToParam> {
    params.iter().map(|param| param as &dyn ToParam).collect()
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

/// Converts a value to a statement parameter.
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

/// One row of a result.
#[derive(Debug, Clone, PartialEq)]
pub struct Row(pub Vec<SqlValue>);

impl Row {
    /// Returns the column at a zero-based index.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Corrupt`] if the column is missing, has the wrong type or is out of range.
    pub fn get<'a, T: FromValue<'a>>(&'a self, index: usize) -> Result<T, Error> {
        self.0.get(index).and_then(T::from_value).ok_or_else(|| {
            let message = format!(
                "column {index} is not a valid {}",
                std::any::type_name::<T>()
            );
            Error::new(ErrorKind::Corrupt, message)
        })
    }

    /// Returns the id whose HLC value is the column at `index`, and whose server is the next one.
    /// Fails like [`Row::get`].
    pub fn message_id(&self, index: usize) -> Result<MessageId, Error> {
        Ok(MessageId {
            hlc: self.get(index)?,
            server: self.get(index + 1)?,
        })
    }
}

/// A type that can be decoded from the leading columns of a row: one value, a pair, or a record.
pub trait FromRow: Sized {
    /// Fails like [`Row::get`].
    fn from_row(row: &Row) -> Result<Self, Error>;
}

impl<T: for<'a> FromValue<'a>> FromRow for T {
    fn from_row(row: &Row) -> Result<T, Error> {
        row.get(0)
    }
}

impl<A: for<'a> FromValue<'a>, B: for<'a> FromValue<'a>> FromRow for (A, B) {
    fn from_row(row: &Row) -> Result<(A, B), Error> {
        Ok((row.get(0)?, row.get(1)?))
    }
}

/// A type that can be decoded from a column value.
pub trait FromValue<'a>: Sized {
    /// Returns `None` if the value has the wrong type or is out of range.
    fn from_value(value: &'a SqlValue) -> Option<Self>;
}

macro_rules! from_value {
    ($($type:ty => $pattern:pat => $result:expr;)*) => {
        $(impl<'a> FromValue<'a> for $type {
            fn from_value(value: &'a SqlValue) -> Option<Self> {
                let $pattern = value else { return None };
                $result
            }
        })*
    };
}

from_value! {
    i64 => SqlValue::Int(number) => Some(*number);
    u64 => SqlValue::Int(number) => (*number).try_into().ok();
    u32 => SqlValue::Int(number) => (*number).try_into().ok();
    u16 => SqlValue::Int(number) => (*number).try_into().ok();
    u8 => SqlValue::Int(number) => (*number).try_into().ok();
    usize => SqlValue::Int(number) => (*number).try_into().ok();
    Seq => SqlValue::Int(number) => (*number).try_into().ok().map(Seq::new);
    Hlc => SqlValue::Int(number) => (*number).try_into().ok().map(Hlc::new);
    Position => SqlValue::Int(number) => (*number).try_into().ok().map(Position::new);
    bool => SqlValue::Int(number) => Some(*number != 0);
    &'a str => SqlValue::Text(text) => Some(text);
    String => SqlValue::Text(text) => Some(text.clone());
    &'a [u8] => SqlValue::Bytes(bytes) => Some(bytes);
    Vec<u8> => SqlValue::Bytes(bytes) => Some(bytes.clone());
}

impl<'a, T: FromValue<'a>> FromValue<'a> for Option<T> {
    fn from_value(value: &'a SqlValue) -> Option<Self> {
        match value {
            SqlValue::Null => Some(None),
            value => T::from_value(value).map(Some),
        }
    }
}
