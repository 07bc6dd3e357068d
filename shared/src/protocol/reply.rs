//! Command replies, with one type for each shape of the `ok` object.
//!
//! The server serializes these types and the client library deserializes them.
//! [`crate::encoding::text`] renders their text form.

use crate::fingerprint::Fingerprint;
use crate::message::headers::Headers;
use crate::message::id::{MessageId, Seq};
use crate::protocol::access::{Access, Rule};
use crate::protocol::conversation::ConversationsReply;
use crate::protocol::delivery::{
    AlertReply, AlertsReply, MonitorReply, MonitorsReply, ProvidersReply, PushKeyReply, RouteReply,
    RoutesReply, SilencesReply, TestReply,
};
use crate::protocol::event::{Message, StoredDirect};
use crate::protocol::feedback::{Feedback, Warning, WarningCode};
use crate::protocol::limits::Limits;
use crate::protocol::oncall::{
    CalendarReply, ContactReply, ContactsReply, OncallReply, PoliciesReply, PolicyReply,
    RotationReply, RotationsReply,
};
use crate::protocol::people::{
    InviteInfo, InvitedReply, InvitesReply, MembersReply, PeopleReply, QrReply,
};
use crate::protocol::report::ReportReply;
use crate::protocol::security::{RecoveryCodesReply, RekeyReply, TotpSetupReply};
use crate::rfc3339::{OptionalRfc3339, Rfc3339};
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

macro_rules! replies {
    ($($kind:ident($type:ty),)*) => {
        /// The result of a successful command.
        #[derive(Debug, Serialize)]
        #[serde(untagged)]
        #[allow(missing_docs)] // each variant is documented by the type that it wraps
        pub enum Reply { $($kind($type)),* }

        /// Identifies a variant of [`Reply`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum ReplyKind { $($kind),* }

        impl ReplyKind {
            // Inlined so that only the clients compile the deserializers of all replies.
            #[inline]
            fn parse(self, json: &str) -> serde_json::Result<Reply> {
                match self {
                    $(ReplyKind::$kind => serde_json::from_str(json).map(Reply::$kind)),*
                }
            }

            /// Registers the reply's JSON Schema with `generator`, and returns a reference to it.
            pub fn schema(self, generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                match self {
                    $(ReplyKind::$kind => generator.subschema_for::<$type>()),*
                }
            }
        }
    };
}

replies! {
    Help(HelpReply),
    Parse(ParseReply),
    Hello(Box<HelloReply>),
    Name(NameReply),
    Whoami(Box<ClientInfo>),
    Ip(IpReply),
    Lookup(LookupReply),
    Connected(ConnectedReply),
    Clients(ClientsReply),
    Servers(ServersReply),
    Channels(ChannelsReply),
    Topic(TopicReply),
    Subscribed(SubscribedReply),
    Published(PublishedReply),
    Msg(MsgReply),
    History(HistoryReply),
    Conversations(ConversationsReply),
    Search(SearchReply),
    People(PeopleReply),
    Invite(Box<InviteInfo>),
    Invites(InvitesReply),
    Invited(InvitedReply),
    Qr(QrReply),
    Members(MembersReply),
    Create(CreateReply),
    Import(ImportReply),
    Schedule(ScheduleReply),
    Schedules(SchedulesReply),
    Request(RequestReply),
    Services(ServicesReply),
    Groups(GroupsReply),
    Retry(RetryReply),
    Route(Box<RouteReply>),
    Routes(RoutesReply),
    Test(TestReply),
    Contact(Box<ContactReply>),
    Contacts(ContactsReply),
    Providers(ProvidersReply),
    Rotation(Box<RotationReply>),
    Rotations(RotationsReply),
    Policy(Box<PolicyReply>),
    Policies(PoliciesReply),
    Oncall(Box<OncallReply>),
    Calendar(CalendarReply),
    PushKey(PushKeyReply),
    Alert(Box<AlertReply>),
    Alerts(AlertsReply),
    Report(Box<ReportReply>),
    Silences(SilencesReply),
    Monitor(Box<MonitorReply>),
    Monitors(MonitorsReply),
    Retained(RetainedReply),
    Sessions(SessionsReply),
    Access(Box<AccessReply>),
    Decision(DecisionReply),
    Token(TokenReply),
    TotpSetup(TotpSetupReply),
    RecoveryCodes(RecoveryCodesReply),
    Rekey(RekeyReply),
    Text(TextReply),
    Pong(PongReply),
    Stats(Box<StatsReply>),
    Done(Done),
}

impl Reply {
    /// Parses an `ok` object as the first of `kinds` that fits.
    ///
    /// The text form of some replies repeats a name from the command, which the JSON form omits.
    /// `argument` returns the command's argument with a given key.
    ///
    /// # Errors
    /// Fails if `json` fits none of `kinds`.
    pub fn parse<'a>(
        kinds: &[ReplyKind],
        json: &str,
        argument: impl Fn(&str) -> &'a str,
    ) -> serde_json::Result<Reply> {
        let mut parsed = Err(serde::de::Error::custom("no reply is expected"));
        for kind in kinds {
            // `Done` fits any object, so it would hide a malformed reply of another kind.
            if kinds.len() > 1 && matches!(kind, ReplyKind::Done) {
                let fields: BTreeMap<String, IgnoredAny> = serde_json::from_str(json)?;
                if fields
                    .keys()
                    .any(|key| !Done::FIELDS.contains(&key.as_str()))
                {
                    continue;
                }
            }
            parsed = parsed.or_else(|_| kind.parse(json));
        }

        match &mut parsed {
            Ok(Reply::Topic(reply)) => reply.channel = argument("channel").to_owned(),
            Ok(Reply::Msg(reply)) => reply.to = argument("to").to_owned(),
            Ok(Reply::Request(reply)) => reply.service = argument("service").to_owned(),
            _ => {}
        }
        parsed
    }
}

/// The reply to `create`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CreateReply {
    /// Whether the channel existed before the command.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub existed: bool,
    /// With `dry_run`, what the channel's settings would be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<ChannelPreview>,
    /// What the hub says about the change.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// The settings that `create` would give a channel.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ChannelPreview {
    /// The channel's description; empty if it has none.
    pub topic: String,
    /// As in [`ChannelInfo::keep`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<String>,
    /// Whether the channel is permanent already.
    pub is_permanent: bool,
    /// Whether the retention would stay as it is.
    pub keeps_retention: bool,
    /// Whether the channel exists, and would retain less than before.
    pub shortens_retention: bool,
}

/// The reply to commands that have no result.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Done {
    /// What the hub says about the change.
    #[serde(flatten)]
    pub feedback: Feedback,
    /// Whether there was nothing to delete. A warning then says why.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
}

impl Done {
    /// The keys that the reply's object can have.
    const FIELDS: [&str; 4] = ["summary", "warnings", "warning", "unchanged"];

    /// Creates a reply without warnings.
    pub fn new(summary: String) -> Done {
        Done {
            feedback: Feedback::new(summary),
            unchanged: false,
        }
    }

    /// Creates the reply to the deletion of something that does not exist, which may be a repetition.
    pub fn unchanged(reason: String) -> Done {
        Done {
            feedback: Feedback::new("nothing changed").with([WarningCode::NoEffect.saying(reason)]),
            unchanged: true,
        }
    }

    /// Adds warnings.
    #[must_use]
    pub fn with(mut self, warnings: impl IntoIterator<Item = Warning>) -> Done {
        self.feedback.warn(warnings);
        self
    }
}

/// The description of a command.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HelpRow")]
pub struct CommandHelp {
    /// The command's name.
    pub name: String,
    /// Alternative names.
    pub aliases: Vec<String>,
    /// The syntax in the text protocol.
    pub usage: String,
    /// A one-line summary.
    pub description: String,
    /// The argument keys in the JSON protocol.
    pub arguments: Vec<String>,
}

/// The reply to `help`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct HelpReply {
    /// All commands, or only the requested one.
    pub commands: Vec<CommandHelp>,
    /// The names of the topics by which `help` can select commands.
    #[serde(default)]
    pub topics: Vec<String>,
}

/// The reply to `parse`: a command in the JSON protocol.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ParseReply {
    /// The command's name. An alias is resolved.
    pub op: String,
    /// The arguments by their JSON keys. Each is a string, or an array of strings.
    pub args: BTreeMap<String, serde_json::Value>,
}

/// The reply to `hello`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct HelloReply {
    /// The UUID of this connection.
    pub client_id: String,
    /// The name assigned to the caller.
    pub name: String,
    /// The account that the caller is logged in to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// Whether the connection is anonymous on a hub with access control, so that logging in may
    /// grant more permissions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restricted: bool,
    /// Whether the hub has neither accounts nor single sign-on, so that it needs its set-up link.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_setup: bool,
    /// The server's name.
    pub server: String,
    /// The value of the `origin` field in the messages that this server accepts. It changes when
    /// the server restarts.
    pub origin: String,
    /// The server's version.
    pub version: String,
    /// The server's limits.
    pub limits: Limits,
    /// The client addresses of all servers in the cluster, starting with this server's. Clients use
    /// them for failover. Empty if the client is behind a TCP proxy.
    #[serde(default)]
    pub servers: Vec<String>,
    /// The TLS certificate fingerprints of the other servers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fingerprints: Vec<Fingerprint>,
}

/// The reply to `name`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NameReply {
    /// The caller's current name.
    pub name: String,
}

/// A client connection, open or closed.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ClientInfo {
    /// The UUID of the connection.
    pub client_id: String,
    /// The client's name, without the `@SERVER` suffix.
    pub name: String,
    /// The account that the client is logged in to.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub account: Option<String>,
    /// The client's IP address. Once the hub has accounts, only admins and the client's own account
    /// see it, and others get `(hidden)`.
    pub ip: String,
    /// The client's TCP port, or 0 if its address is hidden.
    pub port: u16,
    /// When the connection was opened (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub connected_at: Timestamp,
    /// The duration of the connection, in seconds.
    pub duration_s: f64,
    /// The number of connections with this name, if `whois` found several. The other fields
    /// describe the most recent connection.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub connections: Option<u64>,
    /// The name of the server that the client is connected to.
    pub server: String,
    /// The protocol or encoding, such as `text`, `json` or `nats`; `undecided` before the first
    /// byte.
    pub encoding: String,
    /// The channels and patterns that the client is subscribed to.
    pub channels: Vec<String>,
    /// The client's welcome text, if it has set one.
    pub welcome: Option<String>,
    /// The client's user agent.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub client: Option<String>,
    /// When the connection was closed (RFC 3339).
    #[serde(
        skip_serializing_if = "Option::is_none",
        default,
        with = "OptionalRfc3339"
    )]
    pub closed_at: Option<Timestamp>,
    /// Why the connection was closed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub reason: Option<String>,
    /// The number of messages received from the client.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub messages_in: Option<u64>,
    /// The number of messages sent to the client.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub messages_out: Option<u64>,
}

/// The reply to `ip`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct IpReply {
    /// The caller's IP address.
    pub ip: String,
}

/// The reply to `lookup`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LookupReply {
    /// The channel or pattern that the name stands for.
    pub channel: String,
    /// Whether the channel has the monitor of a job, and the caller may publish to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_job_monitor: bool,
    /// Warns if the name could mean two existing channels.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// The reply to `connected`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ConnectedReply {
    /// When the connection was opened (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub connected_at: Timestamp,
    /// The duration of the connection, in seconds.
    pub duration_s: f64,
}

/// The reply to `clients` and `who`.
#[derive(Debug, Clone, Serialize, Deserialize, Default, JsonSchema)]
pub struct ClientsReply {
    /// The matching clients.
    pub clients: Vec<ClientInfo>,
    /// Whether the list was truncated at a limit.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
    /// The servers that timed out, whose results are missing.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// A member of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ServerInfo {
    /// The server's run ID, a UUID that changes on restart.
    pub id: String,
    /// The server's name.
    pub name: String,
    /// The server's release, such as `0.5.0`.
    pub version: String,
    /// The server's process id.
    pub pid: u32,
    /// The address of the client port.
    pub client_addr: String,
    /// The address that peers connect to; null if clustering is disabled.
    pub peer_addr: Option<String>,
    /// The membership state: `alive`, `suspect`, `down` or `left`.
    pub state: String,
    /// The number of connected clients.
    pub clients: u64,
    /// The number of channels. Absent unless the caller may see the traffic totals of `stats`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channels: Option<u64>,
    /// Connected clients as a fraction of `max-clients`, from 0 to 1.
    pub load: f64,
    /// The uptime, in seconds.
    pub uptime_s: f64,
    /// Whether this is the server that replied.
    #[serde(rename = "self")]
    pub is_self: bool,
}

/// The reply to `servers`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ServersReply {
    /// The known servers.
    pub servers: Vec<ServerInfo>,
    /// The state of the shared database. Absent for a healthy SQLite database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreInfo>,
}

/// The availability and replication state of the database.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StoreInfo {
    /// Whether durable channels accept messages.
    pub writable: bool,
    /// The durability guarantee of a commit: `two-machines` (synchronous replication),
    /// `two-machines-soon` (asynchronous replication), `one-machine` (no replication), `no-replica`
    /// (the synchronous replica is missing) or `unavailable`.
    pub durability: String,
    /// A human-readable explanation of `durability`.
    pub description: String,
}

/// A channel's metadata and statistics.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ChannelInfo {
    /// The channel's name.
    pub name: String,
    /// The channel's description; empty if it has none.
    pub topic: String,
    /// The number of subscribers, including those with a matching wildcard.
    pub subscribers: u64,
    /// The number of messages accepted by the servers that are currently running, or the number of
    /// stored messages if that is greater. The count includes messages from before a restart.
    pub messages: u64,
    /// When the channel was created (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub created_at: Timestamp,
    /// Whether messages are committed to the database before they are acknowledged.
    #[serde(default)]
    pub durable: bool,
    /// The retention policy: a duration or `forever`, followed by any other limits and separated by
    /// slashes, such as `30days/4.0MiB/10000msgs`.
    #[serde(default)]
    pub retention: String,
    /// With `configured`, the retention as `create` takes it, unless the hub has chosen it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<String>,
    /// Whether only the channel's members and admins can read it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub private: bool,
    /// The number of accounts that have the channel among their conversations.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub followers: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The reply to `channels`.
#[derive(Debug, Clone, Serialize, Deserialize, Default, JsonSchema)]
pub struct ChannelsReply {
    /// The matching channels.
    pub channels: Vec<ChannelInfo>,
    /// With `sample`, the number of channels that it has left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted: Option<u64>,
    /// Whether the list was truncated at a limit.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
    /// The servers that timed out, whose results are missing. Includes `the database` if the
    /// database could not be read.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// The reply to `topic`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TopicReply {
    /// The channel's name, used only in the text form.
    #[serde(skip)]
    pub channel: String,
    /// The channel's description; empty if it has none.
    pub topic: String,
    /// The name of the client that set the description.
    pub set_by: Option<String>,
    /// When the description was set (RFC 3339).
    #[serde(with = "OptionalRfc3339")]
    pub set_at: Option<Timestamp>,
}

/// The reply to `subscribe` and `unsubscribe`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SubscribedReply {
    /// The normalized channels and patterns from the command.
    pub channels: Vec<String>,
    /// The message id after which live delivery starts. Present only if the client requested ids.
    /// If the connection is lost before any message arrives, pass this id as `since` to resume.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub id: Option<MessageId>,
    /// The id up to which the connection has received all durable messages. Together with `id`, it
    /// forms a [`crate::message::cursor::Cursor`].
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub position: Option<MessageId>,
    /// The start of the confirmation sent to text clients: `subscribed to` or `unsubscribed from`.
    #[serde(skip)]
    pub summary: &'static str,
}

/// The reply to `publish`. `origin` and `seq` identify the message within its channel.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PublishedReply {
    /// The source that assigned `seq`: the database for a durable channel, otherwise a server
    /// process. A server has a new origin after each restart.
    pub origin: String,
    /// The message's sequence number within its channel and origin.
    #[schemars(with = "u64")]
    pub seq: Seq,
    /// The message's id.
    #[serde(default)]
    pub id: MessageId,
    /// The number of subscribers that the message was queued to.
    pub subscribers: u64,
}

/// The reply to `msg`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct MsgReply {
    /// The ids of the receiving clients.
    pub delivered_to: Vec<String>,
    /// Where the message is stored. Present if it is between two accounts, unless the database is
    /// unavailable or the sender has exceeded the daily quota.
    #[serde(flatten)]
    pub stored: Option<StoredDirect>,
    /// The recipient's name, used only in the text form.
    #[serde(skip)]
    pub to: String,
}

/// The reply to `history`.
#[derive(Debug, Serialize, Deserialize, Default, JsonSchema)]
pub struct HistoryReply {
    /// The messages, oldest first.
    pub messages: Vec<Message>,
    /// The `after` argument for the next page. Present only if the request had `after` and there
    /// are more messages.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub until: Option<MessageId>,
    /// Present if the request had `after`, and the servers could not reach each other at that time.
    /// A subscriber that had come that far may have missed messages after this earlier ID.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub partition_start: Option<MessageId>,
    /// The `before` argument for the next older page. Present only if the request had `before` and
    /// there are older messages.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub older: Option<MessageId>,
    /// Whether the channel once had older messages, which are no longer retained. Set only on the
    /// oldest page of a request with `before`.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub expired: bool,
    /// Whether older messages were omitted to limit the size of the reply.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
    /// The servers that timed out, whose results are missing.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// The reply to `search`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct SearchReply {
    /// The matching messages, newest first.
    pub messages: Vec<Message>,
    /// The `before` argument for the next page. Absent if there are no more matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<MessageId>,
    /// Whether the newest non-durable messages may not have been searched, because a server could
    /// not save them in time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
}

/// The reply to `import`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct ImportReply {
    /// The number of imported messages. Duplicates and messages that their channel would no longer
    /// retain are not counted.
    pub added: u64,
    /// The number of messages that are older than their channel's retention, and were skipped.
    #[serde(default)]
    pub expired: u64,
}

/// The reply to `schedule`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleReply {
    /// The schedule's id, for use with `cancel`.
    pub id: MessageId,
    /// When the message is due (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub at: Timestamp,
    /// Whether the message would be lost on restart, because the server runs with `--store memory`.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub in_memory: bool,
}

/// A scheduled message.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleInfo {
    /// The schedule's id, for use with `cancel`.
    pub id: MessageId,
    /// The key with which the publisher can replace or cancel the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// When the message is due (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub at: Timestamp,
    /// The destination channel.
    pub channel: String,
    /// The publisher's account, or its name if it has none.
    pub from: String,
    /// The payload: any JSON value.
    pub data: Box<RawValue>,
    /// The message's headers.
    #[serde(default, skip_serializing_if = "Headers::is_none")]
    pub headers: Headers<'static>,
    /// The channel to reply to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply: Option<String>,
    /// When the message was scheduled (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub created_at: Timestamp,
    /// The server that produced this listing. The message may be published by any server.
    pub server: String,
}

/// The reply to `schedules`.
#[derive(Debug, Clone, Serialize, Deserialize, Default, JsonSchema)]
pub struct SchedulesReply {
    /// The scheduled messages, sorted by due time.
    pub schedules: Vec<ScheduleInfo>,
    /// Whether the list was truncated at a limit.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
    /// The servers that timed out, whose results are missing.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// A retained MQTT message.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RetainedInfo {
    /// The channel that the message was published to.
    pub channel: String,
    /// The size of the payload, in bytes.
    pub bytes: u64,
    /// When the message was published (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub at: Timestamp,
    /// When the message expires (RFC 3339).
    #[serde(
        skip_serializing_if = "Option::is_none",
        default,
        with = "OptionalRfc3339"
    )]
    pub expires_at: Option<Timestamp>,
    /// The payload, as in a message event. In the reply for a pattern, only short text payloads are
    /// included.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub data: Option<Box<RawValue>>,
    /// The headers that go with `data`.
    #[serde(default, skip_serializing_if = "Headers::is_none")]
    pub headers: Headers<'static>,
}

/// The reply to `retained`.
#[derive(Debug, Clone, Serialize, Deserialize, Default, JsonSchema)]
pub struct RetainedReply {
    /// The retained messages, sorted by channel.
    pub retained: Vec<RetainedInfo>,
    /// Whether the list was truncated at a limit.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
}

/// A persistent MQTT session.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SessionInfo {
    /// The session's id, for use with `discard`.
    pub id: String,
    /// The MQTT client identifier.
    pub client_id: String,
    /// The client's name, or its account's name if it is authenticated.
    pub name: String,
    /// The number of subscriptions.
    pub subscriptions: u64,
    /// The number of queued messages.
    pub queued: u64,
    /// When the session expires (RFC 3339). Absent while the client is connected.
    #[serde(
        skip_serializing_if = "Option::is_none",
        default,
        with = "OptionalRfc3339"
    )]
    pub expires_at: Option<Timestamp>,
}

/// The reply to `sessions`.
#[derive(Debug, Clone, Serialize, Deserialize, Default, JsonSchema)]
pub struct SessionsReply {
    /// The sessions, oldest first.
    pub sessions: Vec<SessionInfo>,
    /// Whether the list was truncated at a limit.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
}

/// The reply to `request`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RequestReply {
    /// The service's name, used only in the text form.
    #[serde(skip)]
    pub service: String,
    /// The service's response: any JSON value.
    pub data: Box<RawValue>,
}

/// A service and its statistics.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ServiceInfo {
    /// The service's name.
    pub name: String,
    /// The service's description.
    pub description: String,
    /// The number of clients that provide the service. For a built-in service, the hub counts as
    /// one provider.
    pub providers: u64,
    /// The number of requests since the service was registered.
    pub requests: u64,
    /// The number of failed requests.
    pub errors: u64,
    /// Median response time, in microseconds.
    pub p50_us: u64,
    /// 99th percentile of the response time, in microseconds.
    pub p99_us: u64,
}

/// The reply to `services`.
#[derive(Debug, Clone, Serialize, Deserialize, Default, JsonSchema)]
pub struct ServicesReply {
    /// The registered services.
    pub services: Vec<ServiceInfo>,
    /// Whether the list was truncated at a limit.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
    /// The servers that timed out, whose results are missing.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// A consumer group that uses acknowledgments.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct GroupInfo {
    /// The group's name.
    pub group: String,
    /// The channel or pattern.
    pub channel: String,
    /// The number of connected consumers.
    pub members: u64,
    /// The number of messages that await delivery.
    pub waiting: u64,
    /// The number of delivered, unacknowledged messages.
    pub in_flight: u64,
}

/// The reply to `groups`.
#[derive(Debug, Clone, Serialize, Deserialize, Default, JsonSchema)]
pub struct GroupsReply {
    /// The consumer groups.
    pub groups: Vec<GroupInfo>,
    /// The servers that timed out, whose results are missing.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// The reply to `group retry`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RetryReply {
    /// The number of requeued dead letters.
    pub retried: u64,
    /// What the hub says about the change.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// A user or admin account.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AccountInfo {
    /// The account's name.
    pub name: String,
    /// `user` or `admin`.
    pub role: String,
    /// Whether the account has a password.
    pub password: bool,
    /// Whether the account logs in with single sign-on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sso: bool,
    /// Whether a login with the password also needs a code.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub second_factor: bool,
    /// Whether the account is a program's: a `user` without a way to log in or a contact method.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub program: bool,
}

/// How a token was obtained.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TokenKind {
    /// By a login, with a password or by single sign-on.
    Session,
    /// For a script or a device.
    #[default]
    Token,
}

impl TokenKind {
    /// Returns the name that the protocol uses.
    pub fn as_str(self) -> &'static str {
        match self {
            TokenKind::Session => "session",
            TokenKind::Token => "token",
        }
    }
}

/// An access token, without its secret.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct TokenInfo {
    /// The token's id, for use with `token delete`.
    pub id: String,
    /// The account that the token authenticates.
    pub account: String,
    /// The token's description.
    pub label: String,
    /// Whether it is a person's session.
    #[serde(default)]
    pub kind: TokenKind,
    /// Whether the caller has logged in with this token.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub current: bool,
    /// When the token was created (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub created_at: Option<Timestamp>,
    /// The rules that restrict the token to a subset of its account's permissions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restrictions: Option<Vec<Rule>>,
    /// When the token expires (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub expires_at: Option<Timestamp>,
    /// When the token was last used (RFC 3339), accurate to about a minute.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub used_at: Option<Timestamp>,
    /// The IP address from which the token was last used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_from: Option<String>,
    /// The account that created the token. Absent for the operator, and hidden from non-admins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// What the token cannot do although its restrictions or its account's rules name it, and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// An ACL rule.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RuleInfo {
    /// The account, or `everyone`.
    pub who: String,
    /// The permissions that the rule grants.
    pub access: Access,
    /// A channel pattern, `service:NAME` or `person:NAME`.
    pub subject: String,
    /// Whether nobody has set the rule, because it comes with a role or a hub without accounts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub implied: bool,
    /// The account that set the rule. Absent for the operator, and hidden from non-admins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// What the account cannot do despite the rule, and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A ban on an account or IP address.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BanInfo {
    /// The banned account or IP address.
    pub target: String,
    /// When the ban expires (RFC 3339).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub until: Option<Timestamp>,
    /// The reason sent to rejected clients.
    pub reason: String,
    /// The account that set the ban. Absent for the operator, and hidden from non-admins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// The reply to `access`.
#[derive(Debug, Clone, Serialize, Deserialize, Default, JsonSchema)]
pub struct AccessReply {
    /// The accounts.
    pub accounts: Vec<AccountInfo>,
    /// The access tokens.
    pub tokens: Vec<TokenInfo>,
    /// The ACL rules. For each account, the first matching rule applies.
    pub rules: Vec<RuleInfo>,
    /// The bans.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bans: Vec<BanInfo>,
}

/// The reply to `access WHO read|write SUBJECT`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DecisionReply {
    /// Whether access is granted.
    pub allowed: bool,
    /// A human-readable explanation, which names the deciding rule.
    pub reason: String,
}

/// The reply to `token create`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TokenReply {
    /// The secret. It is not stored, and cannot be retrieved again.
    pub token: String,
    /// The token's id, for use with `token delete`.
    pub id: String,
    /// The account that the token authenticates.
    pub account: String,
    /// The token's description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub label: String,
    /// The rules that restrict the token to a subset of its account's permissions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restrictions: Option<Vec<Rule>>,
    /// When the token expires (RFC 3339). This is earlier than requested if the token that created
    /// it expires first.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "OptionalRfc3339"
    )]
    pub expires_at: Option<Timestamp>,
    /// Warns of what the token cannot do although its rules name it.
    #[serde(flatten)]
    pub feedback: Feedback,
}

/// The reply to `reverse` and `welcome`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TextReply {
    /// The reversed text or the welcome text.
    pub text: String,
}

/// The reply to `ping`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PongReply {
    /// Always true.
    pub pong: bool,
    /// The server's current time (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub server_time: Timestamp,
}

/// The reply to `stats`: the gauges and counters of one server. Counters reset on restart.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct StatsReply {
    /// The server's name.
    pub server: String,
    /// The server's version.
    pub version: String,
    /// The server's process id.
    pub pid: u32,
    /// The uptime, in seconds.
    pub uptime_s: f64,
    /// Currently connected clients.
    pub clients: u64,
    /// Accepted connections.
    pub clients_total: u64,
    /// Connections refused because the server was full or short of file descriptors.
    pub clients_refused: u64,
    /// Current channels.
    pub channels: u64,
    /// Current subscriptions, including those with wildcards.
    pub subscriptions: u64,
    /// Distinct wildcard patterns among the current subscriptions.
    pub patterns: u64,
    /// Messages published.
    pub messages_in: u64,
    /// Messages queued to clients.
    pub messages_out: u64,
    /// Bytes read.
    pub bytes_in: u64,
    /// Bytes written.
    pub bytes_out: u64,
    /// Clients closed as slow consumers.
    pub slow_consumers: u64,
    /// Rejected commands.
    pub errors: u64,
    /// Currently registered services.
    pub services: u64,
    /// Service requests that await a response.
    pub requests_open: u64,
    /// Service requests received.
    pub requests_total: u64,
    /// Bytes of history in memory.
    pub history_bytes: u64,
    /// Bytes of allocated memory.
    #[serde(default)]
    pub memory_bytes: u64,
    /// Active links (connections to other servers).
    #[serde(default)]
    pub peers: u64,
    /// Bytes of membership packets received.
    #[serde(default)]
    pub gossip_bytes_in: u64,
    /// Bytes of membership packets sent.
    #[serde(default)]
    pub gossip_bytes_out: u64,
    /// Bytes read from links. They are also counted in `bytes_in`.
    #[serde(default)]
    pub link_bytes_in: u64,
    /// Bytes written to links. They are also counted in `bytes_out`.
    #[serde(default)]
    pub link_bytes_out: u64,
    /// `ok` if the hub can page, or else the reason why it cannot.
    #[serde(default)]
    pub paging: String,
    /// The link that creates the first admin. Present only for the operator of a hub without
    /// accounts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub setup_url: Option<String>,
    /// Whether all counters but those of clients and peers are withheld, and therefore 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub redacted: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_reply_is_not_a_confirmation() {
        let parse = |json| Reply::parse(&[ReplyKind::Route, ReplyKind::Done], json, |_| "");
        assert!(matches!(
            parse(r#"{"warning":"x","unchanged":true}"#),
            Ok(Reply::Done(_))
        ));
        assert!(parse(r#"{"route":1}"#).is_err());
    }
}
