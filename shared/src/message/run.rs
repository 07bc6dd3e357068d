//! The header by which `hubbub run` tells a monitor about a run.

use crate::message::headers::Headers;
use serde::{Deserialize, Serialize};

/// The header, and the parameter of a ping URL, that holds a [`RunReport`] as JSON.
pub const RUN: &str = "run";

/// The details of a ping from a program that supervises its job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunReport {
    /// How long before this report the run started or, if it has a duration, ended. Unlike a time,
    /// this needs no agreement between the clocks of two machines.
    pub age_ms: u64,
    /// How long the run took, if it has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u64>,
    /// The time limit of a run that has started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_ms: Option<u64>,
    /// Whether the run has failed. Such a report is no sign of life.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_failed: bool,
    /// Whether the sender has a later result of the same job.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_superseded: bool,
}

impl RunReport {
    /// Returns `None` if the [`RUN`] header is absent or invalid.
    pub fn from_headers(headers: &Headers<'_>) -> Option<RunReport> {
        serde_json::from_str(&headers.get(RUN)?).ok()
    }

    /// Returns `true` if this reports the start of a run.
    pub fn is_start(&self) -> bool {
        self.duration_ms.is_none()
    }

    /// Returns the value of the [`RUN`] header.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a report is serializable")
    }
}
