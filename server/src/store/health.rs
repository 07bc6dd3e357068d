//! User-facing descriptions of the database's replication state and write errors.

use hubbub_shared::refusal::{Code, ProtocolError};
use hubbub_shared::reply::StoreInfo;
use hubbub_store::{Error, ErrorKind, Replication};

/// Describes the replication state for `servers` and `/v1/health`. Returns `None` for a healthy
/// SQLite database.
pub fn describe(replication: Replication) -> Option<StoreInfo> {
    let (code, description) = match replication {
        Replication::LocalFile => return None,
        Replication::Sync => (
            "two-machines",
            "has a synchronous replica: a kept message that is answered ok is on two machines",
        ),
        Replication::Async => (
            "two-machines-soon",
            "has an asynchronous replica: the last moments before a failover can be lost",
        ),
        Replication::Standalone => {
            ("one-machine", "has no replica: a kept message that is answered ok is on one machine")
        }
        Replication::ReplicaDown => (
            "no-replica",
            "waits for its replica: kept channels refuse messages for now, recent ones carry on",
        ),
        Replication::Unavailable => {
            ("unavailable", "is not available: kept channels refuse messages for now, recent ones carry on")
        }
    };
    let writable = !matches!(replication, Replication::ReplicaDown | Replication::Unavailable);
    let subject = if replication == Replication::Unavailable { "the database" } else { "PostgreSQL" };
    Some(StoreInfo { writable, promise: code.to_owned(), about: format!("{subject} {description}") })
}

/// Converts a failed write into the error reported to the client.
pub fn client_error(error: &Error) -> ProtocolError {
    let message = match error.kind {
        ErrorKind::InDoubt => {
            "the database has not confirmed this, so it may be stored or not; try again later, with the same key \
             if it must not be there twice"
        }
        ErrorKind::Full => "the disk of the database is full, so this was not stored; try again later",
        ErrorKind::Io => "the disk of the database has failed, so this was not stored; try again later",
        _ => "the database accepts no writes right now, so this was not stored; try again later",
    };
    ProtocolError::new(Code::Storage, message)
}
