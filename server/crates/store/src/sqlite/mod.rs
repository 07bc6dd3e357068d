//! The SQLite backend: a single file, `hubbub.db`, shared by the servers on one machine.

mod check;
mod channel_cache;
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
