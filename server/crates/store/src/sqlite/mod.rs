//! The SQLite backend: a single file, `hubbub.db`, shared by the servers on one machine.

mod backup;
mod channel_cache;
pub(crate) mod check;
mod database;
mod dialect;
mod files;
mod lock;
mod reader;
mod schema;
mod space;
mod staging;
mod transaction;

pub use check::{CheckReport, check};
pub use database::Sqlite;
pub use reader::SqliteReader;
pub use space::make_room;
pub(crate) use transaction::SqliteTransaction;
