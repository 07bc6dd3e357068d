//! The database of one server, in an SQLite file, `hubbub.db`.

mod check;
mod counts;
mod database;
mod dialect;
mod files;
mod reader;
mod schema;
mod transaction;

pub use check::{check, Report};
pub use database::Sqlite;
pub use reader::SqliteReader;
pub use transaction::SqliteTransaction;
