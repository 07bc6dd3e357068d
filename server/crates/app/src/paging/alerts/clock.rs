//! The escalation clock of an alert, which the delays of its policy's steps refer to.
//!
//! It runs only while somebody may be paged, so that each step gets its full time. Readings are in
//! milliseconds, and times in milliseconds since the Unix epoch.

use super::db::Alert;

/// Returns the reading at `now_ms`, or at the acknowledgment. Returns `None` if the clock has not
/// started.
pub(crate) fn elapsed_ms(alert: &Alert, now_ms: i64) -> Option<i64> {
    let elapsed_ms = alert.acked_ms.unwrap_or(now_ms) - alert.paging_since_ms?;
    let limit_ms = alert.paused_after_ms.unwrap_or(i64::MAX);
    Some(elapsed_ms.min(limit_ms).max(0))
}

/// Starts or resumes the clock at the reading `elapsed_ms`.
pub(super) fn set(alert: &mut Alert, elapsed_ms: i64, now_ms: i64) {
    alert.paging_since_ms = Some(now_ms - elapsed_ms);
    alert.paused_after_ms = None;
}

/// Makes the escalation begin again at its first step.
pub(super) fn reset(alert: &mut Alert) {
    alert.paging_since_ms = None;
    alert.paused_after_ms = None;
}
