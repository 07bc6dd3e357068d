//! What people are told of the database: what it promises right now, and why it has refused a message.

use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::StoreInfo;
use hubbub_store::{Error, Kind, Promise};

/// Describes a promise for `servers` and `/v1/health`. An SQLite database that works needs no description.
pub fn describe(promise: Promise) -> Option<StoreInfo> {
    let (word, about) = match promise {
        Promise::LocalFile => return None,
        Promise::TwoMachines => (
            "two-machines",
            "has a synchronous replica: a kept message that is answered ok is on two machines",
        ),
        Promise::TwoMachinesSoon => (
            "two-machines-soon",
            "has an asynchronous replica: the last moments before a failover can be lost",
        ),
        Promise::OneMachine => {
            ("one-machine", "has no replica: a kept message that is answered ok is on one machine")
        }
        Promise::NoReplica => (
            "no-replica",
            "waits for its replica: kept channels refuse messages for now, recent ones carry on",
        ),
        Promise::Unavailable => {
            ("unavailable", "is not available: kept channels refuse messages for now, recent ones carry on")
        }
    };
    let writable = !matches!(promise, Promise::NoReplica | Promise::Unavailable);
    let subject = if promise == Promise::Unavailable { "the database" } else { "PostgreSQL" };
    Some(StoreInfo { writable, promise: word.to_owned(), about: format!("{subject} {about}") })
}

/// Returns the error for a client whose write has failed.
pub fn refusal(error: &Error) -> Refusal {
    let message = match error.kind {
        Kind::Unsure => {
            "the database has not confirmed this, so it may be stored or not; try again later, with the same key \
             if it must not be there twice"
        }
        Kind::Full => "the disk of the database is full, so this was not stored; try again later",
        Kind::Io => "the disk of the database has failed, so this was not stored; try again later",
        _ => "the database accepts no writes right now, so this was not stored; try again later",
    };
    Refusal::new(Code::Storage, message)
}
