//! The rows of the table.

mod alerts;
mod database;
mod delivery;
mod messages;
mod monitors;
mod people;
mod storage;

use crate::job::Scenario;

/// Returns all scenarios. `scale` multiplies the numbers of stored messages and of channels.
pub(crate) fn all(scale: usize) -> Vec<Scenario> {
    vec![
        messages::history(scale),
        storage::channels(scale),
        storage::updates(),
        storage::attachments(),
        storage::retained(),
        monitors::devices(),
        monitors::patterns(),
        monitors::jobs(),
        monitors::outages(),
        alerts::storm(),
        alerts::policies(),
        alerts::silences(),
        delivery::routes(),
        delivery::schedules(),
        delivery::queue(),
        delivery::clients(),
        people::accounts(),
        people::conversations(),
    ]
}
