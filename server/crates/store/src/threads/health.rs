//! User-facing descriptions of the database's replication state and write errors.

use crate::{Error, ErrorKind, Replication};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::reply::StoreInfo;
use std::time::Duration;

/// How long a command waits for a database read. This is enough for a heavily loaded disk.
pub const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the error for a database read that has failed or exceeded [`READ_TIMEOUT`].
pub fn read_error() -> ProtocolError {
    ProtocolError::new(
        Code::Storage,
        "cannot read from the database; try again later",
    )
}

/// Describes the replication state for the `servers` command and `/v1/health`. Returns `None` for a
/// healthy SQLite database.
pub(super) fn describe(replication: Replication) -> Option<StoreInfo> {
    // The codes are part of the protocol. They state on how many machines an acknowledged message
    // is stored: `two-machines-soon` means that the second copy is made shortly after the
    // acknowledgment.
    let (code, description) = match replication {
        Replication::LocalFile => return None,
        Replication::Sync => (
            "two-machines",
            "PostgreSQL has a synchronous replica: acknowledged messages are stored on \
             two machines",
        ),
        Replication::Async => (
            "two-machines-soon",
            "PostgreSQL has an asynchronous replica: the most recent commits can be lost in a \
             failover",
        ),
        Replication::Standalone => (
            "one-machine",
            "PostgreSQL has no replica: acknowledged messages are stored on one machine",
        ),
        Replication::ReplicaDown => (
            "no-replica",
            "PostgreSQL is waiting for its replica: publishers get an error, and only non-durable \
             channels deliver their messages",
        ),
        Replication::Unavailable => (
            "unavailable",
            "the database is unavailable: publishers get an error, and only non-durable channels \
             deliver their messages",
        ),
    };
    let writable = !matches!(
        replication,
        Replication::ReplicaDown | Replication::Unavailable
    );
    Some(StoreInfo {
        writable,
        durability: code.to_owned(),
        description: description.to_owned(),
    })
}

/// Converts a failed write into the error reported to the client.
pub(super) fn client_error(error: &Error) -> ProtocolError {
    if let Some(refusal) = error.refusal() {
        return refusal;
    }
    let message = match error.kind {
        ErrorKind::InDoubt => {
            "the database did not confirm the write, so it may or may not be stored; try again \
             later with the same idempotency key to avoid a duplicate"
        }
        ErrorKind::Full => "not stored: the database disk is full; try again later",
        ErrorKind::Io => "not stored: the database disk has failed; try again later",
        _ => "not stored: the database is not accepting writes; try again later",
    };
    ProtocolError::new(Code::Storage, message)
}
