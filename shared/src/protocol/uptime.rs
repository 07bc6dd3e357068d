//! The uptime of monitors, and the public status page.

use crate::rfc3339::Rfc3339;
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How a monitor has spent a period that ends now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Uptime {
    /// The length of the period, in seconds.
    pub span_s: u64,
    /// The time up, in percent of the time up or down, rounded down to two decimals. Absent if there
    /// was neither.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub percent: Option<f64>,
    /// The period in 30 equal parts, oldest first.
    pub bars: Vec<UptimeBar>,
}

/// A part of an [`Uptime`]. Its times are rounded up, and the rest of it is unknown. For a pattern,
/// they are the averages of its devices.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UptimeBar {
    /// The seconds in which all was as expected.
    #[serde(skip_serializing_if = "is_zero")]
    pub up_s: u64,
    /// The seconds with a fault that is no warning, even if it was tolerated.
    #[serde(skip_serializing_if = "is_zero")]
    pub down_s: u64,
    /// The seconds under a silence.
    #[serde(skip_serializing_if = "is_zero")]
    pub maintenance_s: u64,
}

fn is_zero(seconds: &u64) -> bool {
    *seconds == 0
}

/// How an [`UptimeBar`] is drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BarKind {
    /// It was down for at least 1/24 of its time up or down, such as an hour of a day.
    LongFailure,
    /// It was down for less than that.
    ShortFailure,
    /// It was silenced for some time, and never down.
    Maintenance,
    /// It was only up.
    Up,
    /// Its state was never known.
    NoData,
}

impl UptimeBar {
    /// Returns the first kind that applies.
    pub fn kind(&self) -> BarKind {
        if self.down_s > 0 && 24 * self.down_s >= self.up_s + self.down_s {
            BarKind::LongFailure
        } else if self.down_s > 0 {
            BarKind::ShortFailure
        } else if self.maintenance_s > 0 {
            BarKind::Maintenance
        } else if self.up_s > 0 {
            BarKind::Up
        } else {
            BarKind::NoData
        }
    }
}

/// What the public status page shows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StatusPage {
    /// When the states were read (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub updated_at: Timestamp,
    /// Whether that is too long ago. All states are then `unknown`.
    pub stale: bool,
    /// The public monitors, sorted by name.
    pub monitors: Vec<PublicMonitor>,
}

/// A monitor on the status page.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PublicMonitor {
    /// The name that an admin has given it.
    pub name: String,
    /// The current state.
    pub state: PublicState,
    /// What an admin has written about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The last 30 days.
    pub uptime: Uptime,
}

/// The state of a monitor on the status page. Those that need more attention come first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum PublicState {
    /// It has a fault that has outlasted its tolerance.
    Down,
    /// It has a fault that has not, or one that has only just ended.
    Unstable,
    /// The hub has no evidence.
    Unknown,
    /// It is silenced.
    Maintenance,
    /// It has no fault, except for warnings.
    Up,
}
