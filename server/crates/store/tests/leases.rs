//! The fencing of job leases.

#![allow(clippy::unwrap_used)]

use hubbub_store::queue::{self, ClaimLimits, NewJob};
use hubbub_store::{Database, Durability, Sqlite};
use std::time::Duration;

#[test]
fn superseded_lease_cannot_change_its_job() {
    let mut database = Sqlite::in_memory(1 << 24).unwrap();
    let mut transaction = database.begin(Durability::Sync, &[]).unwrap();
    let sql = &mut *transaction;
    let id = queue::open(sql, "jobs").unwrap();
    queue::enqueue(sql, id, &[NewJob::default()]).unwrap();

    let expired = ClaimLimits {
        max_jobs: 1,
        max_bytes: 1 << 10,
        lease_duration: Duration::ZERO,
    };
    let old = [queue::claim(sql, id, expired).unwrap()[0].lease];
    let new = [queue::claim(sql, id, expired).unwrap()[0].lease];

    assert_eq!(queue::ack(sql, &old).unwrap(), [false]);
    assert_eq!(queue::nack(sql, &old, Duration::ZERO).unwrap(), [false]);
    assert_eq!(queue::release(sql, &old).unwrap(), [false]);
    assert_eq!(queue::postpone(sql, &old, Duration::ZERO).unwrap(), [false]);
    assert_eq!(queue::ack(sql, &new).unwrap(), [true]);
}
