//! Deletes a channel from the tables of all features.

use crate::attachments;
use crate::mqtt::db::{retained, session_queue};
use crate::paging::{alerts, monitors, report, silences};
use hubbub_store::messages::channels;
use hubbub_store::{Error, HubLock, queue};

/// Deletes a channel with its settings, messages, jobs, retained message, attachments, alerts and
/// monitor. Keeps the jobs that notify an already paged target that an alert was resolved.
pub fn delete(sql: &mut dyn HubLock, name: &str) -> Result<(), Error> {
    channels::delete(sql, name)?;
    retained::delete(sql, name)?;
    session_queue::release_channel_usage(sql, name)?;
    let resolutions = alerts::db::pending_resolutions(sql, name)?;
    queue::delete_by_channel(sql, name, &resolutions)?;
    alerts::db::delete_by_channel(sql, name)?;
    report::db::delete_by_channel(sql, name)?;
    monitors::db::delete(sql, name)?;
    silences::db::forget(sql, name)?;
    attachments::db::delete_by_channel(sql, name)
}
