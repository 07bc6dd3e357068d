//! Keeps the tolerances of monitors when the clock is set.
//!
//! The hub checks its liveness stamp for an outage before it judges a monitor's deadline. The stamp
//! also reveals a clock that was set back, and the monotonic clock tells a step forward from downtime.

use super::db;
use hubbub_store::{Error, HubLock};

/// Moves the times from which tolerances count by `step_ms`, by which the clock was set forward, or
/// back if it is negative.
///
/// A step forward may also be a suspended machine. Schedules and blind conditions therefore treat it
/// as an outage.
pub(crate) fn shift(sql: &mut dyn HubLock, step_ms: i64) -> Result<(), Error> {
    for mut row in db::with_tolerances(sql)? {
        let verdicts = &mut row.state.verdicts;
        if row.state.failure.is_some() {
            verdicts.failed_at = verdicts.failed_at.add_ms(step_ms);
        }
        for rule in verdicts.rules.values_mut().chain([&mut verdicts.checks]) {
            rule.shift(step_ms);
        }
        if let Some(hold) = &mut verdicts.hold {
            hold.waiting_since = hold.waiting_since.map(|at| at.add_ms(step_ms));
        }
        for spot in verdicts.blind.values_mut() {
            spot.since = spot.since.add_ms(step_ms.min(0));
        }
        db::update(sql, &row.definition, &row.state)?;
    }
    Ok(())
}
