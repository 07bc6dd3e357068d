//! The database that the servers of one machine share: an SQLite file, `hubbub.db`.

mod check;
mod counts;
mod database;
mod dialect;
mod files;
mod lock;
mod merge;
mod reader;
mod schema;
mod space;
mod staging;
mod transaction;
mod watch;

pub use check::{check, CheckReport};
pub use database::Sqlite;
pub use reader::SqliteReader;
pub use transaction::SqliteTransaction;
