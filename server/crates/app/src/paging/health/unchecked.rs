//! The probes that this server cannot check through a fault of its own. They share one alert.

use crate::paging::monitors::definition::MonitorDefinition;
use hubbub_shared::clock;
use hubbub_shared::names::HUB_ALERTS;
use hubbub_store::{Error, Sql, SqlExt};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

/// The start of the key of each server's alert about the probes that it cannot check.
pub(super) const UNCHECKED_PROBES: &str = "unchecked-probes";
/// For how long a probe may go unchecked before the admins are told.
pub(crate) const TOLERATED_TIME: Duration = Duration::from_secs(30);

/// The probes whose latest check could not be made, by channel.
#[derive(Default)]
pub(crate) struct UncheckedProbes(Mutex<BTreeMap<String, UncheckedProbe>>);

#[derive(Clone)]
pub(super) struct UncheckedProbe {
    /// When the first of the missed checks was due.
    since: Instant,
    pub reason: String,
    /// The priority of the alert that the probe cannot open.
    pub priority: u8,
}

impl UncheckedProbes {
    /// Records that the check of `monitor` that was due at `since` has not been made.
    pub(crate) fn insert(
        &self,
        monitor: &MonitorDefinition,
        since: Instant,
        reason: &impl Display,
    ) {
        let mut probes = self.0.lock();
        probes.entry(monitor.channel.clone()).or_insert_with(|| {
            log::warn!(channel = monitor.channel; "cannot probe: {reason}");
            UncheckedProbe {
                since,
                reason: reason.to_string(),
                priority: monitor.priority,
            }
        });
    }

    /// Forgets a probe that has been checked, changed or moved to another server.
    pub(crate) fn remove(&self, channel: &str) {
        self.0.lock().remove(channel);
    }

    /// Returns the channels and the details of those that have exceeded [`TOLERATED_TIME`].
    pub(super) fn overdue(&self) -> Vec<(String, UncheckedProbe)> {
        let mut probes = self.0.lock().clone();
        probes.retain(|_, probe| clock::since(probe.since) >= TOLERATED_TIME);
        probes.into_iter().collect()
    }
}

/// Returns `true` if any server's alert about its unchecked probes is unresolved.
pub(crate) fn is_reported(sql: &mut dyn Sql) -> Result<bool, Error> {
    let select = "SELECT EXISTS (
        SELECT 1 FROM alert WHERE channel = $1 AND key LIKE $2 AND resolved_ms IS NULL)";
    sql.query_one(select, &[&HUB_ALERTS, &format!("{UNCHECKED_PROBES}@%")])
}
