//! The reply to `report`: the alerts and pages of a period, by escalation policy.

use super::feedback::Feedback;
use crate::rfc3339::OptionalRfc3339;
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The reply to `report`. It counts only the channels that the caller may read.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ReportReply {
    /// The first day of the period, such as `2027-01-01`.
    pub from: String,
    /// The last day of the period.
    pub to: String,
    /// The IANA time zone of the days.
    pub tz: String,
    /// The policies that have had an alert or a page, by name.
    pub policies: Vec<PolicyReport>,
    /// The time before which alerts and pages of the period may be missing (RFC 3339), because a
    /// sender has had too many, or the hub did not record them yet.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub incomplete_before: Option<Timestamp>,
    /// Whether the list of policies was truncated at a limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// Warns if the figures are incomplete.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// The figures of one escalation policy.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PolicyReport {
    /// The name of the policy, which may have been deleted.
    pub policy: String,
    /// The number of occurrences that have begun to follow the policy in the period.
    pub alerts: u64,
    /// That number for each day of the period, by dates such as `2027-01-01`.
    pub alerts_per_day: BTreeMap<String, u64>,
    /// How long those alerts took until their first acknowledgment. Absent if none has had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_to_ack: Option<ResponseTimes>,
    /// How long they took until their resolution. Absent if none is resolved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_to_resolve: Option<ResponseTimes>,
    /// The people whom the policy has paged in the period, those with most pages first.
    pub people: Vec<PersonReport>,
    /// The ten alerts with most occurrences.
    pub noisiest: Vec<NoisyAlert>,
}

/// A summary of the times that some alerts took.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ResponseTimes {
    /// The number of alerts.
    pub count: u64,
    /// The median, in whole seconds.
    pub median_s: u64,
    /// The arithmetic mean, in whole seconds.
    pub mean_s: u64,
}

/// How often a policy has paged one person.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct PersonReport {
    /// The name of the account.
    pub person: String,
    /// How often an alert has reached the person, for the first time or after it reopened, got worse
    /// or was silenced. Repeats and further contact methods do not count.
    pub pages: u64,
    /// How many of the pages arrived between 22:00 and 08:00 in `tz`.
    pub night_pages: u64,
    /// The IANA time zone of the person's quiet hours, or else of their rotation or of the server.
    /// Empty if the person is hidden.
    pub tz: String,
}

/// An alert with all of its occurrences in the period.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct NoisyAlert {
    /// The alert's channel.
    pub channel: String,
    /// The key that identifies the alert within its channel.
    pub key: String,
    /// The start of the title or the text of its latest occurrence.
    pub title: String,
    /// The number of occurrences.
    pub alerts: u64,
    /// The number of pages, to all people.
    pub pages: u64,
}
