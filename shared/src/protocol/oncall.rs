//! The replies to the commands that say who is paged: contact methods, rotations, escalation
//! policies and their coverage.

use super::delivery::{Conditions, TargetStatus};
use super::feedback::Feedback;
use super::spec::{ContactSpec, PolicySpec, RotationSpec};
use crate::rfc3339::{OptionalRfc3339, Rfc3339};
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A way to reach one person, such as a device, a mail address or a phone number.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ContactInfo {
    /// The contact method's id. It is never reused.
    pub id: u64,
    /// The account that it reaches.
    pub person: String,
    /// The type of the target, as in a route's `kind`.
    pub kind: String,
    /// The target, with its secret parts masked.
    pub target: String,
    /// A name for people, such as `Pixel 8`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The admin who added it, or `the operator`. Absent if the person did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added_by: Option<String>,
    /// How long it waits for an acknowledgment while one of the person's earlier methods works, in
    /// seconds. A method with a delay receives only pages.
    pub after_s: u64,
    /// What it receives.
    #[serde(flatten)]
    pub conditions: Conditions,
    /// The options, as `contact add` takes them.
    pub spec: ContactSpec,
    /// Whether it works.
    #[serde(flatten)]
    pub status: TargetStatus,
    /// When it was added (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub created_at: Timestamp,
}

/// The reply to `contact add` and `contact verify`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ContactReply {
    /// The contact method.
    pub contact: ContactInfo,
    /// Whether it is new.
    pub created: bool,
    /// Whether a verification code was sent to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub code_sent: bool,
    /// The secret that verifies the signatures of a new webhook. It cannot be retrieved again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// The URL of a new private topic for the ntfy app. Whoever has it can read the person's
    /// notifications, so it cannot be retrieved again. In a browser, it shows how to subscribe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_url: Option<String>,
    /// What the hub says about the change.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// The reply to `contacts`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ContactsReply {
    /// The contact methods, by person and then in the order in which they are tried.
    pub contacts: Vec<ContactInfo>,
    /// The types of target that people can add themselves on this hub, such as `mail`.
    pub available: Vec<String>,
    /// Whether the list was truncated at a limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

/// A schedule in which people take turns being on call.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RotationInfo {
    /// The rotation's name.
    pub name: String,
    /// The participants, in order.
    pub people: Vec<String>,
    /// The length of a shift, in seconds of local time. A multiple of 2,630,016 stands for that many
    /// calendar months, and 31,557,600 for a year.
    pub every_s: u64,
    /// The local time of the hand-overs, as `rotation set` takes it, such as `Mon 09:00`.
    pub from: String,
    /// The local time of a hand-over to the first person, such as `2027-01-04T09:00`. With it,
    /// `rotation set` gives another hub the same shifts.
    #[serde(default)]
    pub start: String,
    /// The IANA time zone.
    pub tz: String,
    /// The weekly hours outside of which nobody is on call, such as `Mon-Fri 08:00-20:00`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hours: Option<String>,
    /// The options, as `rotation set` takes them. Only admins see them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec: Option<RotationSpec>,
    /// When the fields above take effect (RFC 3339), if an edit is waiting for the next hand-over.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub applies_at: Option<Timestamp>,
    /// The final shifts, with overrides, in the requested period. Nobody is on call between them.
    pub shifts: Vec<ShiftInfo>,
    /// The overrides that have not ended, oldest first.
    pub overrides: Vec<OverrideInfo>,
    /// Whether it pages nobody, because no escalation policy names it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unused: bool,
}

/// A period during which one person is on call.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ShiftInfo {
    /// The account.
    pub person: String,
    /// When the shift begins (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub start: Timestamp,
    /// When the shift ends (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub end: Timestamp,
    /// The types of the person's verified contact methods. Without any, the person cannot be paged.
    pub methods: Vec<String>,
    /// The id of the override that the shift comes from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub override_id: Option<u64>,
    /// Who would be on call at the start of the shift without that override.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
}

/// A period during which somebody is on call regardless of a rotation's order.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct OverrideInfo {
    /// The id within its rotation. Where overrides overlap, the highest wins.
    pub id: u64,
    /// The account that is on call.
    pub person: String,
    /// When the override begins (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub start: Timestamp,
    /// When the override ends (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub end: Timestamp,
    /// Whether it leaves out the times that are outside the rotation's hours.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_hours: bool,
}

/// The reply to `rotation set`, `rotation override` and `rotation cancel`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RotationReply {
    /// The rotation after the command, with its shifts in the next weeks.
    pub rotation: RotationInfo,
    /// What the command has changed, or would change, one sentence each. Empty if nothing.
    pub changes: Vec<String>,
    /// Whether the change was only previewed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// What the hub says about the change.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// The reply to `rotations`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct RotationsReply {
    /// The rotations, sorted by name.
    pub rotations: Vec<RotationInfo>,
    /// Whether the list was truncated at a limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// Warns of the rotations that page nobody.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// An escalation policy, and whom it would page for one alert at one time.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PolicyInfo {
    /// The policy's name. The one named `default` applies where no other does.
    pub name: String,
    /// The channels and patterns whose alerts it covers, except for those that the caller may not
    /// read. Empty for the default policy.
    pub channels: Vec<String>,
    /// The alerts that it applies to, and when.
    #[serde(flatten)]
    pub conditions: Conditions,
    /// The interval at which its pages repeat, in seconds. If absent, it grows from 5 minutes to an
    /// hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeat_s: Option<u64>,
    /// How long an acknowledgment lasts before the alert reopens, in seconds. If absent, it lasts, and
    /// its author gets a daily reminder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_timeout_s: Option<u64>,
    /// The options, as `policy set` takes them. Only admins see them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec: Option<PolicySpec>,
    /// The steps, in order.
    pub steps: Vec<StepInfo>,
    /// Whether it pages nobody, because other policies take all of its alerts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unused: bool,
}

/// One step of an escalation policy.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StepInfo {
    /// The configured delay, in seconds from the opening of the alert.
    pub after_s: u64,
    /// The delay that would apply. It is shorter if the previous step reaches nobody.
    pub starts_s: u64,
    /// When the quiet hours end (RFC 3339), if an alert of this priority would wait for them. Unless
    /// an earlier step reaches somebody, the later steps wait too.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub waits_until: Option<Timestamp>,
    /// Whom the step would page. `admins` has one entry for each admin.
    pub recipients: Vec<RecipientInfo>,
}

/// A person or an outside target in a step of an escalation policy.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RecipientInfo {
    /// The recipient as `policy set` takes it: `person:NAME`, `rotation:NAME`, `rotation:NAME+1`,
    /// `admins`, or `target:ID` for an outside target that is already stored.
    pub recipient: String,
    /// The account that it stands for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person: Option<String>,
    /// An outside target, with its secret parts masked. Only admins see it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// If `target` has secret parts, a short hash that tells it from others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_id: Option<String>,
    /// How the recipient would be paged, in order.
    pub methods: Vec<MethodInfo>,
    /// Why no page would arrive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
    /// The response to the latest attempt of an outside target, if that has failed. Only admins see
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
}

/// A contact method or an outside target, without its address.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MethodInfo {
    /// The type of the target, as in a route's `kind`.
    pub kind: String,
    /// When it would first be paged, in seconds from the start of its step.
    pub starts_s: u64,
}

/// Why a recipient cannot be paged.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Obstacle {
    /// The rotation has not begun, or has nobody besides the person on call.
    NobodyOnCall,
    /// The time is outside the rotation's weekly hours.
    OffHours,
    /// The account was deleted.
    Deleted,
    /// The account is banned.
    Banned,
    /// The person may not read the alert's channel.
    CannotRead,
    /// The person has no verified contact method.
    NoContactMethod,
    /// The person's contact methods take only higher priorities.
    BelowPriority,
    /// The person's contact methods are in their quiet hours.
    QuietHours,
    /// Each contact method, or the outside target, has failed its latest attempt or lacks its provider.
    Failing,
    /// Only in an alert's timeline: the account has set a silence, which holds all pages.
    Silenced,
}

impl Obstacle {
    /// Returns the words that follow `subject`, such as `has no contact method`. `subject` is a
    /// person's name or a step's recipient, of which only `admins` is plural.
    pub fn predicate(self, subject: &str) -> &'static str {
        match self {
            Obstacle::NobodyOnCall => "has nobody on call",
            Obstacle::OffHours => "is outside its hours",
            Obstacle::Deleted => "was deleted",
            Obstacle::Banned => "is banned",
            Obstacle::CannotRead => "may not read the channel",
            Obstacle::NoContactMethod if subject == "admins" => "have no contact method",
            Obstacle::NoContactMethod => "has no contact method",
            Obstacle::BelowPriority => "is paged only for higher priorities",
            Obstacle::QuietHours => "has quiet hours",
            Obstacle::Failing => "cannot be reached, because deliveries fail",
            Obstacle::Silenced => "has silenced the channel",
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A recipient of an escalation policy that cannot be paged at some time in the next two weeks, for
/// an alert of priority 4 or else the nearest that the policy takes.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CoverageProblem {
    /// The policy's name.
    pub policy: String,
    /// The step's number, from 1.
    pub step: usize,
    /// The recipient, as in a step.
    pub recipient: String,
    /// The account that it stands for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person: Option<String>,
    /// The first affected channel or pattern.
    pub channel: String,
    /// The cause.
    pub obstacle: Obstacle,
    /// The consequence.
    pub impact: Impact,
    /// When the problem first begins (RFC 3339). Absent if it exists now.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub from: Option<Timestamp>,
    /// When it first ends (RFC 3339). Absent if it lasts beyond the two weeks.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub until: Option<Timestamp>,
}

/// What follows when a recipient cannot be paged, from the mildest to the worst.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Impact {
    /// The step still reaches others.
    RecipientSkipped,
    /// The step reaches nobody, but another does.
    StepSkipped,
    /// No step reaches anybody.
    NobodyPaged,
}

impl CoverageProblem {
    /// Returns one sentence, such as `policy ops pages nobody: ann has no contact method`.
    /// `format_time` is given each time.
    pub fn describe(&self, format_time: impl Fn(Timestamp) -> String) -> String {
        let CoverageProblem { policy, step, .. } = self;
        let mut text = match self.impact {
            Impact::RecipientSkipped => format!("step {step} of policy {policy} skips somebody"),
            Impact::StepSkipped => format!("step {step} of policy {policy} reaches nobody"),
            Impact::NobodyPaged => format!("policy {policy} pages nobody"),
        };
        for (word, at) in [("from", self.from), ("until", self.until)] {
            if let Some(at) = at {
                text += &format!(" {word} {}", format_time(at));
            }
        }
        let who = &self.subject();
        match self.obstacle {
            Obstacle::CannotRead => format!("{text}: {who} may not read {}", self.channel),
            obstacle => format!("{text}: {who} {}", obstacle.predicate(who)),
        }
    }

    /// Returns the person who cannot be paged, or else the step's recipient in words.
    fn subject(&self) -> String {
        if let Some(person) = &self.person {
            return person.clone();
        }
        match self.recipient.split_once(':') {
            Some(("rotation", name)) => match name.strip_suffix("+1") {
                Some(name) => format!("the backup shift of the rotation {name}"),
                None => format!("the rotation {name}"),
            },
            Some(("person", name)) => name.to_owned(),
            Some(_) => "an outside service".to_owned(),
            None => self.recipient.clone(),
        }
    }
}

impl fmt::Display for CoverageProblem {
    /// Writes the result of [`CoverageProblem::describe`], with times in UTC.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(|at| Rfc3339::new(at).to_string()))
    }
}

/// The reply to `policy set`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PolicyReply {
    /// The policy after the command.
    pub policy: PolicyInfo,
    /// What the command has changed, or would change, one sentence each. Empty if nothing.
    pub changes: Vec<String>,
    /// Whether the change was only previewed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// The policy that the previewed alert would follow, which may be another one. Without the
    /// argument `preview`, that alert has priority 4 or more and opens now in the policy's first channel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows: Option<String>,
    /// The policy's problems in the next two weeks.
    pub problems: Vec<CoverageProblem>,
    /// For each new webhook, its masked URL and the secret that verifies its signatures, separated
    /// by a space. They cannot be retrieved again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// What the hub says about the change.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// The reply to `policies`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct PoliciesReply {
    /// The policies, sorted by name, and then the default one. Each shows whom it would page now for
    /// priority 4, or its own higher one, in its first channel.
    pub policies: Vec<PolicyInfo>,
    /// Whether the list was truncated at a limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

/// The reply to `oncall`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct OncallReply {
    /// The time that the reply describes (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub at: Timestamp,
    /// With a channel, the policy that its alert would follow, which is none if the priority is too
    /// low. Otherwise all policies.
    pub policies: Vec<PolicyInfo>,
    /// The rotations, each with its current shift and the next one of somebody else, whom
    /// `rotation:NAME+1` pages. With a channel, only those of its policy.
    pub rotations: Vec<RotationInfo>,
    /// The problems in the next two weeks, worst first. With a channel, those of the policies that
    /// match it.
    pub problems: Vec<CoverageProblem>,
    /// When the silence that covers the channel at that time ends (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub silenced_until: Option<Timestamp>,
    /// Whether a list was truncated at a limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

/// The reply to `calendar create`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CalendarReply {
    /// The URL of the account's iCalendar feed. It is a secret, because it needs no login.
    pub url: String,
}
