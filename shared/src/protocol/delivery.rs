//! The replies to the commands for routes, providers, alerts, silences and monitors.

use super::error::FaultySetting;
use super::feedback::Feedback;
use super::oncall::Obstacle;
use super::question::{QuestionInfo, QuestionOutcome};
use super::spec::{MonitorSpec, RouteSpec, SilenceSpec};
use super::uptime::Uptime;
use crate::message::alert::AlertState;
use crate::message::headers::Headers;
use crate::rfc3339::{OptionalRfc3339, Rfc3339};
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The kinds of provider. A hub has at most one of each.
pub const PROVIDER_KINDS: &[&str] = &["mail", "twilio", "pushover", "telegram"];

/// The source of the route that the server option `--watchdog` manages.
pub const WATCHDOG_SOURCE: &str = "$sys.watchdog";

/// A route: a subscription that the hub serves by sending each message to an outside target.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RouteInfo {
    /// The route's id. It is never reused.
    pub id: u64,
    /// A channel or a pattern.
    pub source: String,
    /// The type of the target: `webhook`, `mail`, `slack`, `discord`, `telegram`, `apprise`,
    /// `ntfy-ios` or, for a contact method, `webpush`, `ntfy`, `pushover`, `sms` or `call`.
    pub kind: String,
    /// The target, with its secret parts masked.
    pub target: String,
    /// If the target has secret parts, a short hash that tells it from others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_id: Option<String>,
    /// The account that added the route. Absent if it was the operator, or has been deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added_by: Option<String>,
    /// The conditions under which the route applies.
    #[serde(flatten)]
    pub conditions: Conditions,
    /// The options, as `route add` takes them.
    pub spec: RouteSpec,
    /// Whether the route works.
    #[serde(flatten)]
    pub status: TargetStatus,
    /// When the route was created (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub created_at: Timestamp,
}

/// The results of the deliveries of a route or a contact method.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TargetStatus {
    /// Whether the target works.
    pub state: TargetState,
    /// The number of deliveries that are queued or in progress.
    pub waiting: u64,
    /// The number of deliveries that the hub has given up on.
    #[serde(default)]
    pub dropped: u64,
    /// When it last did (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub last_dropped_at: Option<Timestamp>,
    /// When the target last accepted a delivery (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub last_success_at: Option<Timestamp>,
    /// The most recent error, even if later deliveries succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// When the most recent error occurred (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub last_error_at: Option<Timestamp>,
}

/// The health of a route, a contact method or a provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TargetState {
    /// The contact method receives nothing until its person has entered the code that was sent to it.
    Unverified,
    /// Nothing has been sent yet.
    Untested,
    /// The latest attempt succeeded.
    Ok,
    /// The latest attempt failed, wholly or in part, or the target's provider is not set.
    Failing,
    /// The target responded that it no longer exists, so nothing is sent.
    Ended,
}

/// The conditions under which a route, a contact method or an escalation policy applies. The default
/// matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Conditions {
    /// The lowest priority, from 1 to 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// The weekly hours, such as `08:00-22:00` or `Mon-Fri 08:00-20:00`. For a route or a contact
    /// method, the rest of the week is its quiet hours, which priority 5 ignores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hours: Option<String>,
    /// The IANA time zone of `hours`, such as `Europe/Berlin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tz: Option<String>,
}

/// The reply to `route add`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RouteReply {
    /// The route.
    pub route: RouteInfo,
    /// Whether the route is new.
    pub created: bool,
    /// The secret that verifies the signatures of a new webhook, starting with `whsec_`. It cannot
    /// be retrieved again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// What the hub says about the change.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// The reply to `routes`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct RoutesReply {
    /// The routes, oldest first.
    pub routes: Vec<RouteInfo>,
    /// Whether the list was truncated at a limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

/// A provider: the hub's account with a service that sends mail or reaches phones.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ProviderInfo {
    /// `mail`, `twilio`, `pushover` or `telegram`.
    pub kind: String,
    /// The address of the service, without credentials.
    pub url: String,
    /// The user name at the mail relay, or the SID of the Twilio account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The sender's mail address or phone number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// `untested`, `ok` or `failing`, after the latest test or delivery with the current settings.
    pub state: TargetState,
    /// The error of that attempt, if it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// When that attempt was made (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub checked_at: Option<Timestamp>,
    /// The number of contact methods, routes and outside targets that rely on the provider.
    pub targets: u64,
}

/// The reply to `providers`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ProvidersReply {
    /// The providers that are set, by kind.
    pub providers: Vec<ProviderInfo>,
}

/// The result of sending a test notification to one target.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TestResult {
    /// The id of the route, the contact method or the policy's outside target. 0 for `provider test`.
    pub id: u64,
    /// The target, with its secret parts masked.
    pub target: String,
    /// Whether the target accepted the notification.
    pub accepted: bool,
    /// The target's status and the start of its response, or the reason that there was none.
    pub response: String,
    /// The likely cause of a failure, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub setting: Option<FaultySetting>,
}

/// The reply to `route test`, `contact test`, `policy test` and `provider test`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TestReply {
    /// One result per target.
    pub results: Vec<TestResult>,
}

/// The reply to `pushkey`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PushKeyReply {
    /// The hub's VAPID public key (RFC 8292): an uncompressed P-256 point in URL-safe Base64.
    /// Browsers take it as the `applicationServerKey`.
    pub key: String,
}

/// One occurrence of an alert, from the message that opened it to the one that resolved it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AlertInfo {
    /// The id of this occurrence. It is never reused.
    pub id: u64,
    /// The alert's channel.
    pub channel: String,
    /// The key that identifies the alert within its channel.
    pub key: String,
    /// The current state.
    pub state: AlertState,
    /// The title of the latest message that opened the alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The text of the latest message that opened the alert, shortened in lists. Empty if the
    /// caller may write to the channel but not read it.
    pub text: String,
    /// The headers `click`, `actions`, `attachment`, `icon`, `tags` and `content-type` of that
    /// message, as far as it has them. Absent if the caller may not read the channel.
    #[serde(default, skip_serializing_if = "Headers::is_none")]
    pub headers: Headers<'static>,
    /// The choices and the answer, if the alert is a question.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub question: Option<QuestionInfo>,
    /// The priority, from 1 to 5.
    pub priority: u8,
    /// The number of messages that have opened this occurrence, including duplicates.
    pub count: u64,
    /// Who opened the alert: an account, `the operator`, or the name of an anonymous client.
    pub opened_by: String,
    /// When the alert was opened (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub opened_at: Timestamp,
    /// Who has last started the next step by hand, as in `opened_by`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub escalated_by: Option<String>,
    /// When that was (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub escalated_at: Option<Timestamp>,
    /// The author of the acknowledgment, as in `opened_by`, or the address that an e-mail was sent to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acked_by: Option<String>,
    /// When the alert was acknowledged (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub acked_at: Option<Timestamp>,
    /// When the acknowledgment expires and the alert reopens (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub acked_until: Option<Timestamp>,
    /// The author of the resolution, as in `opened_by`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolved_by: Option<String>,
    /// When the alert was resolved (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub resolved_at: Option<Timestamp>,
    /// When the silence that covers the alert's channel ends (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub silenced_until: Option<Timestamp>,
    /// The author of that silence, as in `opened_by`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silenced_by: Option<String>,
    /// Whether somebody is being paged. Present while the alert is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paging: Option<PagingStatus>,
    /// The escalation policy that the alert follows while it is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// When the next page is due (RFC 3339), if one is planned.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub next_page_at: Option<Timestamp>,
    /// Whether the alert is unresolved, and its policy has a step whose time has not come.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_escalate: bool,
    /// Whether the alert is the caller's: its policy names them, or it has paged them. For the
    /// operator, and on a hub without accounts, all alerts are.
    #[serde(default = "always")]
    pub mine: bool,
    /// The id of the open occurrence, if this one is resolved and the alert has fired again. Absent
    /// unless the command named a single alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor_id: Option<u64>,
    /// The changes of the alert and the notes about it, oldest first. Empty unless the command named
    /// a single alert.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<AlertEvent>,
    /// The most recent notifications about the alert, oldest first. Empty unless the command named
    /// a single alert.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deliveries: Vec<DeliveryInfo>,
    /// The recipients that could not be paged, oldest first. Empty unless the command named a single
    /// alert.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<SkipInfo>,
}

impl AlertInfo {
    /// Returns how a question has ended, as a script gets it.
    pub fn outcome(&self) -> QuestionOutcome {
        let question = self.question.as_ref();
        let answer = question.and_then(|question| question.answer.clone());
        QuestionOutcome {
            id: self.id,
            by: self.resolved_by.clone().filter(|_| answer.is_some()),
            answer,
        }
    }
}

fn always() -> bool {
    true
}

/// A change of an alert, or a note about it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AlertEvent {
    /// What has happened.
    pub kind: AlertEventKind,
    /// The author, as in an alert's `acked_by`, or `$hub` for the hub itself.
    pub by: String,
    /// When it happened (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub at: Timestamp,
    /// When an acknowledgment was to expire (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub until: Option<Timestamp>,
    /// The text of a note.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// The kind of an [`AlertEvent`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AlertEventKind {
    /// The first report of this occurrence.
    Opened,
    /// Somebody has acknowledged the alert, or changed when the acknowledgment expires.
    Acked,
    /// The alert has fired again during its author's snooze of an earlier occurrence.
    StillSnoozed,
    /// The acknowledgment has ended, because it expired or the problem got worse.
    Reopened,
    /// Somebody has started the next step by hand.
    Escalated,
    /// The problem is over.
    Resolved,
    /// Somebody has added a note.
    Note,
}

/// A recipient that an alert's escalation has skipped.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SkipInfo {
    /// An account, or else the recipient as its policy names it, such as `rotation:ops`.
    pub recipient: String,
    /// The cause.
    pub obstacle: Obstacle,
    /// When the recipient would have been paged (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub at: Timestamp,
}

impl SkipInfo {
    /// Returns the word for this entry in a timeline.
    pub fn label(&self) -> &'static str {
        match self.obstacle {
            Obstacle::Silenced => "held",
            _ => "skipped",
        }
    }
}

/// Whether an alert that nobody has acknowledged will page somebody, or why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PagingStatus {
    /// Somebody will be paged, for the first time or again.
    Active,
    /// A silence holds the pages back.
    Silenced,
    /// The quiet hours of its recipients hold the next page back.
    QuietHours,
    /// Its priority is at most 3, and only higher ones page.
    BelowPriority,
    /// It notifies only once, and has done so.
    Notified,
    /// Its escalation policy reaches nobody. The hub reports that to the admins.
    Nobody,
}

impl PagingStatus {
    /// Returns `true` if a page is planned.
    pub fn has_next_page(self) -> bool {
        matches!(
            self,
            PagingStatus::Active | PagingStatus::Silenced | PagingStatus::QuietHours
        )
    }
}

/// One notification about an alert, to one target.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DeliveryInfo {
    /// The id of the route, the contact method or the policy's outside target.
    pub destination: u64,
    /// The escalation policy that has paged the target. Absent if the alert was only forwarded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// The type of the target, as in a route's `kind`.
    pub kind: String,
    /// The account that the notification is for, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person: Option<String>,
    /// Why the notification was sent.
    pub reason: DeliveryReason,
    /// How far the delivery has progressed.
    pub state: DeliveryState,
    /// When the notification was queued (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub queued_at: Timestamp,
    /// When the state last changed (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub updated_at: Timestamp,
    /// The number of completed attempts.
    pub attempts: u32,
    /// The error of the latest attempt. Only admins and the recipient see it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Why a notification about an alert was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryReason {
    /// The alert was opened or reopened.
    Opened,
    /// The alert was still unacknowledged after the delay of a step or a contact method.
    Escalated,
    /// The alert was still unacknowledged after its policy's `repeat` interval.
    Repeated,
    /// The alert was acknowledged.
    Acked,
    /// The alert was resolved.
    Resolved,
}

impl DeliveryReason {
    /// Returns `true` if the notification asks for an acknowledgment.
    pub fn is_page(self) -> bool {
        !matches!(self, DeliveryReason::Acked | DeliveryReason::Resolved)
    }
}

/// The progress of a notification. No state implies that a person has seen it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryState {
    /// The notification is waiting for its first attempt.
    Queued,
    /// An attempt failed, and another will follow.
    Retrying,
    /// No ntfy app has taken the notification from a person's private topic yet, or Twilio has not
    /// reported yet whether a call or a text message has arrived.
    Waiting,
    /// The other service accepted the notification.
    Accepted,
    /// The service accepted a notification about another alert that counts this one, as in "37 more alerts".
    Bundled,
    /// The hub has stopped retrying, or a call or a text message has reached nobody.
    Failed,
    /// The notification became obsolete before it was accepted.
    Canceled,
}

/// The reply to `alert`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AlertReply {
    /// The alert after the command.
    pub alert: AlertInfo,
    /// Whether the command was no news: it has repeated a report without paging again, or the alert
    /// had been acknowledged or resolved already.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
    /// The number of subscribers that the alert's message was queued to.
    pub subscribers: u64,
    /// The number of targets that the alert's policy and the channel's routes lead to. If this and
    /// `subscribers` are both 0, nobody is notified.
    pub targets: u64,
    /// The replies about the first alerts of `more_ids`, in their order. The others need another
    /// command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more: Vec<AlertReply>,
    /// What the hub says about the change.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// The reply to `alerts`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct AlertsReply {
    /// The caller's alerts and then the others. Within each, open ones precede acknowledged ones, by
    /// priority and then newest first. Resolved ones follow, newest first.
    pub alerts: Vec<AlertInfo>,
    /// The number of alerts that match, on all pages.
    #[serde(default)]
    pub total: u64,
    /// Whether the list continues on another page.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// The `after` that requests the next page, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Whether the request covers channels that the caller may not read, so that there may be other
    /// alerts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restricted: bool,
}

/// A period during which some channels page nobody, and no route sends their messages.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SilenceInfo {
    /// The channel or pattern.
    pub channel: String,
    /// The author of the silence: an account, `the operator`, or the name of an anonymous client.
    pub by: String,
    /// The reason; empty if none was given.
    pub reason: String,
    /// When the silence began or, if it is planned, begins (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub since: Timestamp,
    /// When the silence ends (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub until: Timestamp,
    /// The weekly hours of a silence that recurs, such as `Sun 02:00-04:00`. `since` and `until` then
    /// refer to its current period, or else the next one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hours: Option<String>,
    /// The IANA time zone of `hours`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tz: Option<String>,
    /// When the silence stops recurring (RFC 3339), if it does.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub recurs_until: Option<Timestamp>,
    /// The options of a silence that recurs without an end, as `silence` takes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec: Option<SilenceSpec>,
}

/// The reply to `silence` and `silences`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct SilencesReply {
    /// The silences that are in effect or planned. For `silence`, only the one that the command set.
    pub silences: Vec<SilenceInfo>,
    /// Whether the list was truncated at a limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// What the hub says about the change.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// A monitor, which opens an alert if its channel receives no message in time.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MonitorInfo {
    /// The monitored channel or pattern.
    pub channel: String,
    /// What counts as a sign of life.
    pub kind: MonitorKind,
    /// The current state.
    pub state: MonitorState,
    /// The options, as `monitor add` takes them. Absent for a device that only patterns cover. A
    /// probe's headers have only their names, and only admins see its query.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec: Option<MonitorSpec>,
    /// Why the monitor is not up, in words for people, if a run, a reading or a check is the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The channel of a monitor that this one needs, if its failure holds this one's alert. For a
    /// pattern, that of its worst device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_by: Option<String>,
    /// The end of the silence that covers the monitor now, if any (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub maintenance_until: Option<Timestamp>,
    /// The uptime. Present only in the reply to `monitors`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uptime: Option<Uptime>,
    /// The expected interval between messages, or that between a probe's checks, in seconds. Absent
    /// if `cron` is present, or if silence is no fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_s: Option<u64>,
    /// The cron expression for the times at which a message is expected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// The IANA time zone of `cron`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tz: Option<String>,
    /// How late a message may be, in seconds. It is 0 without a schedule.
    pub grace_s: u64,
    /// Whether the schedule is that of a pattern.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inherits_schedule: bool,
    /// How long a fault must last before its alert opens, in seconds. Absent if it is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_s: Option<u64>,
    /// The monitor's own conditions, and those of patterns whose field the device has sent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<ConditionInfo>,
    /// The address that the hub checks, if the monitor is a probe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<ProbeInfo>,
    /// For a device without a monitor of its own, the most specific pattern that covers it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// For a pattern, the channels and patterns that it does not cover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclude: Vec<String>,
    /// For a pattern, the number of devices that it covers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device_count: Option<u64>,
    /// For a pattern, up to 20 devices that are not up, the worst first. If `monitors` names exactly
    /// this pattern, as many of its devices as fit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<MonitorInfo>,
    /// The priority of the monitor's alerts, from 1 to 5. That of a warning is 3.
    pub priority: u8,
    /// The account that owns the monitor, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// When the last sign of life arrived, or a probe's last good check began (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub last_success_at: Option<Timestamp>,
    /// When the monitor opens an alert unless a message arrives (RFC 3339). Absent while it is
    /// down.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub deadline: Option<Timestamp>,
    /// When the monitor was created (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub created_at: Timestamp,
    /// The latest runs, newest first. Present only if `monitors` names a single channel.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<RunInfo>,
}

/// A condition on the readings of a monitor, with its verdict.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ConditionInfo {
    /// The condition in the syntax of `monitor add`, such as `battery > 15`.
    pub condition: String,
    /// The dotted path of the field. Absent if the condition is about the whole reading.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// `length` or `age`, if that is compared in place of the field's value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    /// One of `==`, `!=`, `<`, `<=`, `>`, `>=`, `contains` and `not contains`.
    pub operator: String,
    /// The value that the field is compared with.
    pub limit: String,
    /// Whether the condition is a warning, whose alert has priority 3.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_warning: bool,
    /// The key of the condition's alert.
    pub key: String,
    /// Whether the condition holds. Absent while there is no usable value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holds: Option<bool>,
    /// The value that breaks the condition, cut to 64 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The pattern from whose monitor the condition comes. Absent for the monitor's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
}

/// The address that a probe checks.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ProbeInfo {
    /// The URL without credentials. Only admins see its query.
    pub address: String,
    /// The names of the HTTP headers that the probe sends. Their values are secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<String>,
    /// Whether the probe accepts any certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
}

/// The latest reading of a monitor.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ReadingInfo {
    /// The channel that it was published to.
    pub channel: String,
    /// When it arrived (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub at: Timestamp,
    /// Its text, cut to 1 KiB.
    pub data: String,
}

/// What a monitor counts as a sign of life.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MonitorKind {
    /// Only requests to its ping URL.
    #[default]
    Ping,
    /// Also the messages that devices and programs publish to its channel.
    Activity,
    /// Only the hub's own checks of an address.
    Probe,
}

impl FromStr for MonitorKind {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<MonitorKind, Self::Err> {
        let kinds = [MonitorKind::Ping, MonitorKind::Activity, MonitorKind::Probe];
        let is_named = |kind: &MonitorKind| kind.to_string().eq_ignore_ascii_case(text);
        kinds
            .into_iter()
            .find(is_named)
            .ok_or("must be ping or activity")
    }
}

/// One run of a monitored job.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RunInfo {
    /// When the run started (RFC 3339). If it reported no start, when it ended or else was due.
    #[serde(with = "Rfc3339")]
    pub at: Timestamp,
    /// The outcome.
    pub status: RunStatus,
    /// How long it took, in milliseconds, if it reported both its start and its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u64>,
}

/// The outcome of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RunStatus {
    /// It has reported its start, but not its end.
    Running,
    /// It reported a success.
    Success,
    /// It reported a failure.
    Failure,
    /// It reported its start, but no end within the grace period.
    Timeout,
    /// It reported no success by the deadline.
    Missed,
    /// Its report was due while the hub was unavailable.
    Excused,
}

/// The state of a monitor. Those that need more attention come first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum MonitorState {
    /// A fault has opened an alert, or would if it were not held, and has not ended. It is no warning.
    Down,
    /// Only warnings have such faults.
    Warning,
    /// A fault has not lasted long enough for its alert.
    Pending,
    /// A message is due, and the grace period has not ended.
    Late,
    /// A condition has had no usable value, or its latest value was unusable.
    NoData,
    /// No message has arrived, and none is due yet.
    New,
    /// A job has reported its start, but not its end.
    Running,
    /// The last message arrived in time.
    Up,
}

/// The reply to `monitor add`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MonitorReply {
    /// The monitor.
    pub monitor: MonitorInfo,
    /// Whether the monitor is new.
    pub created: bool,
    /// Whether the monitor already had these options and secrets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    /// The URL that reports a sign of life. It contains a secret that permits nothing else. It is
    /// empty for a probe and for a pattern.
    pub ping_url: String,
    /// With `"dry_run":"validate"`, the channel of another monitor whose ping key is the requested
    /// UUID. That monitor must be deleted first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_holder: Option<String>,
    /// The latest reading, if the monitor has conditions. With `dry_run`, that of a probe's check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reading: Option<ReadingInfo>,
    /// The number of targets that the monitor's alert would page now, in all steps of its policy.
    pub targets: u64,
    /// What was changed and what was kept.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// The reply to `monitors`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct MonitorsReply {
    /// The monitors: first those with an alert, then the others, each sorted by channel. With
    /// `after`, those whose channels follow it, sorted by channel.
    pub monitors: Vec<MonitorInfo>,
    /// Whether the list was truncated at a limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

/// Implements `Display` with the name that each variant has in JSON.
macro_rules! display_as_json_name {
    ($($type:ty),*) => {
        $(impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.serialize(f)
            }
        })*
    };
}

display_as_json_name!(
    TargetState,
    AlertEventKind,
    PagingStatus,
    DeliveryReason,
    DeliveryState,
    MonitorKind,
    MonitorState,
    RunStatus
);
