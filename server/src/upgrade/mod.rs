//! Imports data from earlier versions. The importers read the tables `access` and `legacy_*`, where
//! a schema migration or `hubbubd migrate` has placed that data.
//!
//! Each importer consumes the rows that it converts, preserves their IDs, and merges them with
//! existing data.

mod access;
mod attachments;
mod groups;
mod mqtt;
mod schedules;
mod sqlite_files;

pub(crate) use attachments::import_files;
pub(crate) use sqlite_files::{
    adopt_per_server_file, check_default_file, file_has_acl, unmerged_directories,
};

use hubbub_store::{Database, Durability, Error, Transaction, repository};

type Importer = fn(&mut dyn Transaction) -> Result<(), Error>;

/// The importers, in the order in which they run.
const IMPORTERS: &[Importer] = &[
    access::import,
    schedules::import,
    groups::import,
    mqtt::import_retained,
    mqtt::import_sessions,
];

/// Runs all importers. Must be called on every start, before anything else reads the database.
pub(crate) fn run(database: &mut dyn Database) -> Result<(), Error> {
    // Use relaxed durability, so that a server can start while a synchronous replica is down.
    let mut transaction = database.begin(Durability::Relaxed, &[])?;
    repository::lock_hub(&mut *transaction)?;
    hubbub_store::check_complete(&mut *transaction)?;
    for import in IMPORTERS {
        import(&mut *transaction)?;
    }
    transaction.commit()
}
