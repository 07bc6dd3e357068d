//! The error type for database operations.

use hubbub_shared::protocol::error::ProtocolError;
use rusqlite::{ErrorCode, ffi::SQLITE_IOERR_SHMSIZE};
use std::io;

/// A failed database operation. The [`crate::Database`] remains usable once the cause is resolved.
///
/// It can also be a *refusal*: a [`ProtocolError`] with which a transaction or a query rejects a
/// request. The `?` operator thus works for both.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    /// A description for the operator.
    pub message: String,
    refusal: Option<Box<ProtocolError>>,
}

/// The category of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The disk is full.
    Full,
    /// The disk or file system failed, or denied access.
    Io,
    /// The database is corrupt or missing.
    Corrupt,
    /// Another process is using the database.
    InUse,
    /// The database is unreachable or read-only. Nothing was written.
    Unavailable,
    /// A commit was not confirmed, so it may or may not have been applied.
    InDoubt,
    /// The database belongs to another program, or to a version that this one cannot migrate.
    Incompatible,
    /// The database works, but the request was rejected. See [`Error::refusal`].
    Refused,
    /// Any other error.
    Other,
}

impl Error {
    /// Creates an error with a message for the operator.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error {
            kind,
            message: message.into(),
            refusal: None,
        }
    }

    /// Creates an error of the kind [`ErrorKind::Corrupt`].
    pub fn corrupt(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Corrupt, message)
    }

    /// Creates an error of the kind [`ErrorKind::Unavailable`].
    pub fn unavailable(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Unavailable, message)
    }

    /// Creates an error of the kind [`ErrorKind::Other`].
    pub fn other(message: impl Into<String>) -> Error {
        Error::new(ErrorKind::Other, message)
    }

    /// Returns the error for the client if this is a refusal, and `None` if the database has failed.
    pub fn refusal(&self) -> Option<ProtocolError> {
        self.refusal.as_deref().cloned()
    }

    /// Wraps a file system error with context, such as "cannot lock FILE".
    pub(crate) fn io(context: String, error: io::Error) -> Error {
        let kind = if error.kind() == io::ErrorKind::StorageFull {
            ErrorKind::Full
        } else {
            ErrorKind::Io
        };
        Error::new(kind, format!("{context}: {error}"))
    }
}

impl From<ProtocolError> for Error {
    fn from(refusal: ProtocolError) -> Error {
        Error {
            kind: ErrorKind::Refused,
            message: refusal.message.to_string(),
            refusal: Some(Box::new(refusal)),
        }
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Error {
        use rusqlite::Error::{FromSqlConversionFailure, InvalidColumnType, Utf8Error};
        let extended = error.sqlite_error().map(|cause| cause.extended_code.get());
        let (kind, summary) = match (&error, error.sqlite_error_code()) {
            (_, Some(ErrorCode::DiskFull)) => (ErrorKind::Full, "the database disk is full"),
            // SQLite does not say why the `-shm` file cannot grow.
            _ if extended == Some(SQLITE_IOERR_SHMSIZE) => (ErrorKind::Full, "the disk is full"),
            (_, Some(ErrorCode::SystemIoFailure)) => (
                ErrorKind::Io,
                "database I/O error, as on a failing disk or a network file system",
            ),
            (
                _,
                Some(ErrorCode::CannotOpen | ErrorCode::PermissionDenied | ErrorCode::ReadOnly),
            ) => (
                ErrorKind::Io,
                "cannot open or write the database; check its owner, and that its volume is writable",
            ),
            (_, Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase))
            | (FromSqlConversionFailure(..) | InvalidColumnType(..) | Utf8Error(..), _) => {
                (ErrorKind::Corrupt, "the database is corrupt")
            }
            (_, Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked)) => (
                ErrorKind::InUse,
                "the database is locked by another process",
            ),
            _ => (ErrorKind::Other, "database error"),
        };
        Error::new(kind, format!("{summary}: {error}"))
    }
}
