//! What people are told of the database: what it promises right now, and why it has refused a message.

use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::StoreInfo;
use hubbub_store::{Error, Kind, Promise};

/// A promise, as `servers` and `/v1/health` show it.
pub fn describe(promise: Promise) -> StoreInfo {
    let (word, about) = match promise {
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
    StoreInfo { writable, promise: word.to_owned(), about: format!("PostgreSQL {about}") }
}

/// What a client is told if the database does not take its message.
pub fn refusal(error: &Error, is_shared: bool) -> Refusal {
    let message = match (error.kind, is_shared) {
        (Kind::Unsure, _) => "the database has not confirmed this message, so it may be kept or not; try again later, with the same key \
             if it must not be there twice",
        (Kind::Full, true) => "the disk of the database is full, so this message is not kept; try again later",
        (_, true) => "the database takes no messages right now, so this one is not kept; try again later",
        (Kind::Full, false) => "the disk of this server is full, so it cannot keep this message; try again later",
        (_, false) => "this server cannot write to its disk, so it cannot keep this message; try again later",
    };
    Refusal::new(Code::Storage, message)
}
