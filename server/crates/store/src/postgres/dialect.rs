//! Converts between the values of [`crate::sql`] and PostgreSQL's types.

use super::connection::Values;
use crate::sql::ColumnNames;
use crate::{Error, Param, Row, SqlValue};
use bytes::BytesMut;
use std::borrow::Cow;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

type ConversionResult<T> = Result<T, Box<dyn std::error::Error + Sync + Send>>;

impl ToSql for Param<'_> {
    fn to_sql(&self, ty: &Type, out: &mut BytesMut) -> ConversionResult<IsNull> {
        match *self {
            Param::Null => Ok(IsNull::Yes),
            Param::Int(number) if *ty == Type::BOOL => (number != 0).to_sql(ty, out),
            Param::Int(number) if *ty == Type::INT4 => i32::try_from(number)?.to_sql(ty, out),
            Param::Int(number) => number.to_sql_checked(ty, out),
            Param::Text(text) => without_nul(text).to_sql_checked(ty, out),
            Param::Bytes(bytes) => bytes.to_sql_checked(ty, out),
            Param::Ints(list) => list.to_sql_checked(ty, out),
            Param::Texts(list) => {
                Vec::from_iter(list.iter().map(|text| without_nul(text))).to_sql_checked(ty, out)
            }
        }
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

/// A [`Param`] in the wire format of its column's type, or `None` for `NULL`. It borrows nothing.
#[derive(Debug)]
struct EncodedParam(Option<BytesMut>);

impl ToSql for EncodedParam {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> ConversionResult<IsNull> {
        let Some(bytes) = &self.0 else {
            return Ok(IsNull::Yes);
        };
        out.extend_from_slice(bytes);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

/// Copies the parameters of a statement, which expects these `types`.
pub(super) fn encode(params: &[Param<'_>], types: &[Type]) -> Result<Values, Error> {
    let mut values = Values::new();
    for (param, ty) in params.iter().zip(types) {
        let mut bytes = BytesMut::new();
        let is_null = param.to_sql(ty, &mut bytes);
        let is_null = is_null.map_err(|error| Error::other(error.to_string()))?;
        let bytes = matches!(is_null, IsNull::No).then_some(bytes);
        values.push(Box::new(EncodedParam(bytes)));
    }
    Ok(values)
}

/// Replaces U+0000 with U+FFFD. PostgreSQL rejects U+0000, and the error would also fail every
/// other write that shares the transaction.
fn without_nul(text: &str) -> Cow<'_, str> {
    if text.contains('\0') {
        text.replace('\0', "\u{fffd}").into()
    } else {
        text.into()
    }
}

impl<'a> FromSql<'a> for SqlValue {
    fn from_sql(ty: &Type, raw: &'a [u8]) -> ConversionResult<SqlValue> {
        Ok(match *ty {
            Type::BOOL => SqlValue::Int(bool::from_sql(ty, raw)?.into()),
            Type::INT4 => SqlValue::Int(i32::from_sql(ty, raw)?.into()),
            Type::INT8 => SqlValue::Int(i64::from_sql(ty, raw)?),
            Type::TEXT | Type::NAME => SqlValue::Text(String::from_sql(ty, raw)?),
            Type::BYTEA => SqlValue::Bytes(raw.to_vec()),
            _ => {
                let message = format!("the type {ty} is not supported; cast it to BIGINT or TEXT");
                return Err(message.into());
            }
        })
    }

    fn from_sql_null(_: &Type) -> ConversionResult<SqlValue> {
        Ok(SqlValue::Null)
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

/// Converts the rows of one statement.
pub(super) fn decode(rows: &[tokio_postgres::Row]) -> Result<Vec<Row>, Error> {
    let Some(first) = rows.first() else {
        return Ok(Vec::new());
    };
    let names: ColumnNames = first.columns().iter().map(|it| it.name().into()).collect();
    rows.iter()
        .map(|row| decode_row(row, names.clone()))
        .collect()
}

fn decode_row(row: &tokio_postgres::Row, names: ColumnNames) -> Result<Row, Error> {
    let values = (0..row.len()).map(|index| row.try_get(index).map(Some));
    let values = values.collect::<Result<_, _>>().map_err(|error| {
        let source = std::error::Error::source(&error).map(ToString::to_string);
        Error::other(format!("{error}: {}", source.unwrap_or_default()))
    })?;
    Ok(Row { names, values })
}
