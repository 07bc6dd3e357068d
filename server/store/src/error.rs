//! What can go wrong with the database: a kind for the program, and a text for the operator.

use rusqlite::ErrorCode;
use std::io;

/// Why the database refused. The same [`crate::Database`] works again as soon as the cause is gone.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// For the program.
    pub kind: ErrorKind,
    /// For the operator.
    pub message: String,
}

/// The kinds of errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The disk is full.
    Full,
    /// The disk or the file system failed, or refuses access.
    Io,
    /// The database is damaged or missing.
    Corrupt,
    /// Another process uses the database.
    InUse,
    /// Nobody answers, or nobody who accepts writes. Nothing was written.
    Unavailable,
    /// The same, but something may have been written.
    InDoubt,
    /// Anything else, such as a file of a newer version.
    Other,
}

impl Error {
    /// Creates an error with a message for the operator.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error { kind, message: message.into() }
    }

    /// An error of the file system while doing something, such as "cannot lock FILE".
    pub(crate) fn io(context: String, error: io::Error) -> Error {
        let kind = if error.kind() == io::ErrorKind::StorageFull { ErrorKind::Full } else { ErrorKind::Io };
        Error::new(kind, format!("{context}: {error}"))
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Error {
        use rusqlite::Error::{FromSqlConversionFailure, InvalidColumnType, Utf8Error};
        let (kind, summary) = match (&error, error.sqlite_error_code()) {
            (_, Some(ErrorCode::DiskFull)) => (ErrorKind::Full, "the disk of the database is full"),
            (_, Some(ErrorCode::SystemIoFailure)) => (ErrorKind::Io, "the disk of the database failed"),
            (_, Some(ErrorCode::CannotOpen | ErrorCode::PermissionDenied | ErrorCode::ReadOnly)) => {
                (ErrorKind::Io, "the database cannot be opened or written")
            }
            (_, Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase))
            | (FromSqlConversionFailure(..) | InvalidColumnType(..) | Utf8Error(..), _) => {
                (ErrorKind::Corrupt, "the database is damaged")
            }
            (_, Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked)) => {
                (ErrorKind::InUse, "another program is writing to the database")
            }
            _ => (ErrorKind::Other, "the database refused"),
        };
        Error::new(kind, format!("{summary}: {error}"))
    }
}
