//! The escalation clock of an alert, which the delays of its policy's steps refer to.
//!
//! It runs only while somebody may be paged, so that each step gets its full time. Readings are in
//! milliseconds.

use super::db::Alert;
use hubbub_shared::Timestamp;

/// Returns the reading at `now`, or at the acknowledgment. Returns `None` if the clock has not
/// started.
pub(crate) fn elapsed_ms(alert: &Alert, now: Timestamp) -> Option<i64> {
    let elapsed_ms = alert.acked_at.unwrap_or(now).ms_since(alert.paging_since?);
    let limit_ms = alert.paused_after_ms.unwrap_or(i64::MAX);
    Some(elapsed_ms.min(limit_ms).max(0))
}

/// Starts or resumes the clock at the reading `elapsed_ms`.
pub(super) fn set(alert: &mut Alert, elapsed_ms: i64, now: Timestamp) {
    alert.paging_since = Some(now.sub_ms(elapsed_ms));
    alert.paused_after_ms = None;
}

/// Makes the escalation begin again at its first step.
pub(super) fn reset(alert: &mut Alert) {
    alert.paging_since = None;
    alert.paused_after_ms = None;
}
