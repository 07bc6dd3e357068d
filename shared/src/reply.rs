//! The reply to each command, as one type per shape of the `ok` object. The server writes them, and the client
//! library parses them. [`crate::encoding::text`] makes the text form.

use crate::access::{Access, Rule};
use crate::event::Message;
use crate::fingerprint::Fingerprint;
use crate::limits::Limits;
use crate::message::headers::Headers;
use crate::message_id::MessageId;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The result of one command.
#[derive(Debug, Serialize)]
#[serde(untagged)]
#[allow(missing_docs)] // each variant is named after its command and holds that command's shape
pub enum Reply {
    Help(HelpReply),
    Hello(Box<HelloReply>),
    Name(NameReply),
    Whoami(Box<ClientInfo>),
    Ip(IpReply),
    Connected(ConnectedReply),
    Clients(ClientsReply),
    Servers(ServersReply),
    Channels(ChannelsReply),
    Topic(TopicReply),
    Subscribed(SubscribedReply),
    Published(PublishedReply),
    Msg(MsgReply),
    History(HistoryReply),
    Import(ImportReply),
    Schedule(ScheduleReply),
    Schedules(SchedulesReply),
    Request(RequestReply),
    Services(ServicesReply),
    Groups(GroupsReply),
    Retry(RetryReply),
    Retained(RetainedReply),
    Sessions(SessionsReply),
    Access(Box<AccessReply>),
    Decision(DecisionReply),
    Token(TokenReply),
    Text(TextReply),
    Pong(PongReply),
    Stats(Box<StatsReply>),
    Done(Done),
}

/// An empty `ok`, and the text that follows it in the text form.
#[derive(Debug, Serialize)]
pub struct Done {
    /// For text clients, such as `created ops`.
    #[serde(skip)]
    pub said: String,
}

/// One command, as `help` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HelpRow {
    /// The verb.
    pub name: String,
    /// Other words for it.
    pub aliases: Vec<String>,
    /// Its text form.
    pub usage: String,
    /// What it does.
    pub about: String,
    /// The keys of its JSON form.
    pub arguments: Vec<String>,
}

/// The answer to `help`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HelpReply {
    /// One row per verb.
    pub commands: Vec<HelpRow>,
}

/// The answer to `hello`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HelloReply {
    /// The uuid of this connection.
    pub client_id: String,
    /// The caller's name from now on.
    pub name: String,
    /// The account that it has logged in with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// Whether the connection is anonymous on a hub with access control, so that logging in may grant more rights.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restricted: bool,
    /// The server's name.
    pub server: String,
    /// This run of the server; the `origin` of its messages.
    pub origin: String,
    /// The server's version.
    pub version: String,
    /// The server's limits.
    pub limits: Limits,
    /// Client addresses of the cluster's servers, this one's first. Try the others when this one stops.
    #[serde(default)]
    pub servers: Vec<String>,
    /// The fingerprints of the others' certificates, for clients that connect to them over TLS.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fingerprints: Vec<Fingerprint>,
}

/// The answer to `name`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NameReply {
    /// The caller's name from now on.
    pub name: String,
}

/// One client, as `whoami`, `whois`, `who` and `clients` show it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ClientInfo {
    /// The uuid of the connection.
    pub client_id: String,
    /// Its name, without the server.
    pub name: String,
    /// The account that it has logged in with.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub account: Option<String>,
    /// The address that it comes from.
    pub ip: String,
    /// The port that it comes from.
    pub port: u16,
    /// When it connected, UTC with milliseconds.
    pub connected_at: String,
    /// Seconds that it has been connected, or was.
    pub duration_s: f64,
    /// How many connections the person has, if `whois` found several. The row is about the latest.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub connections: Option<u64>,
    /// The server that it is connected to.
    pub server: String,
    /// `text`, `json` or `frame`; `undecided` before its first byte.
    pub encoding: String,
    /// What it is subscribed to.
    pub channels: Vec<String>,
    /// Its own welcome text, if it set one.
    pub welcome: Option<String>,
    /// The agent that it sent with `hello`.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub client: Option<String>,
    /// For closed connections: when they closed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub closed_at: Option<String>,
    /// For closed connections: why they closed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub reason: Option<String>,
    /// Messages that it published or sent.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub messages_in: Option<u64>,
    /// Messages that it was sent.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub messages_out: Option<u64>,
}

/// The answer to `ip`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct IpReply {
    /// The address that the caller comes from.
    pub ip: String,
}

/// The answer to `connected`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ConnectedReply {
    /// When the caller connected, UTC with milliseconds.
    pub connected_at: String,
    /// Seconds since then.
    pub duration_s: f64,
}

/// The answer to `clients` and `who`.
#[derive(Debug, Clone, Serialize, Deserialize, Default)]
pub struct ClientsReply {
    /// One row per client.
    pub clients: Vec<ClientInfo>,
    /// Whether a limit cut the list.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
    /// Servers that did not answer in time. Their rows are missing.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// One server, as `servers` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ServerInfo {
    /// The uuid of this run.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its process id.
    pub pid: u32,
    /// Where clients connect.
    pub client_addr: String,
    /// Where other servers connect; none for a server without a cluster.
    pub peer_addr: Option<String>,
    /// `alive`, `suspect`, `down` or `left`.
    pub state: String,
    /// Clients connected.
    pub clients: u64,
    /// Channels that exist.
    pub channels: u64,
    /// Clients as a share of `max-clients`, 0 to 1.
    pub load: f64,
    /// Seconds since it started.
    pub uptime_s: f64,
    /// Whether this is the server that replied.
    #[serde(rename = "self")]
    pub is_self: bool,
}

/// The answer to `servers`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ServersReply {
    /// One row per server.
    pub servers: Vec<ServerInfo>,
    /// The database that they share, if they do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreInfo>,
}

/// What a shared database promises right now.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoreInfo {
    /// Whether kept channels take messages.
    pub writable: bool,
    /// `two-machines`, `two-machines-soon`, `one-machine`, `no-replica` or `unavailable`.
    pub promise: String,
    /// The same for people.
    pub about: String,
}

/// One channel, as `channels` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ChannelInfo {
    /// Its name.
    pub name: String,
    /// Its topic; empty if it has none.
    pub topic: String,
    /// Clients that receive its messages, including those subscribed by wildcard.
    pub subscribers: u64,
    /// Messages that the running servers have accepted, including their previous runs, or the stored ones if these are more.
    pub messages: u64,
    /// When it was created, UTC with milliseconds.
    pub created_at: String,
    /// Whether its messages are committed before they are acknowledged.
    #[serde(default)]
    pub durable: bool,
    /// How much it retains: a time or `forever`, and its other limits after slashes, such as `30days/4.0MiB/10000msgs`.
    #[serde(default)]
    pub retention: String,
}

/// The answer to `channels`.
#[derive(Debug, Clone, Serialize, Deserialize, Default)]
pub struct ChannelsReply {
    /// One row per channel.
    pub channels: Vec<ChannelInfo>,
    /// Whether a limit cut the list.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
    /// Servers that did not answer in time, and `the database` if it could not be read. Their rows are missing.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// The answer to `topic`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TopicReply {
    /// The channel.
    #[serde(skip)]
    pub channel: String,
    /// The topic; empty if there is none.
    pub topic: String,
    /// Who set it.
    pub set_by: Option<String>,
    /// When, UTC with milliseconds.
    pub set_at: Option<String>,
}

/// The answer to `subscribe` and `unsubscribe`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SubscribedReply {
    /// The patterns of the command, normalized.
    pub channels: Vec<String>,
    /// For clients that asked for ids: everything later comes as live messages. Use it as `since` if nothing has come.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub id: Option<MessageId>,
    /// With `id`: the id up to which the connection has received all durable messages. Both make a [`crate::cursor::Cursor`].
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub position: Option<MessageId>,
    /// For text clients: `subscribed to` or `unsubscribed from`.
    #[serde(skip)]
    pub said: &'static str,
}

/// The answer to `publish`. `origin` and `seq` identify the message within its channel.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PublishedReply {
    /// The id of the server run that accepted it.
    pub origin: String,
    /// The message's number in this channel, counted by its origin.
    pub seq: u64,
    /// The message's id.
    #[serde(default)]
    pub id: MessageId,
    /// Clients that it was queued to.
    pub subscribers: u64,
}

/// The answer to `msg`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MsgReply {
    /// The ids of the receiving clients.
    pub delivered_to: Vec<String>,
    /// For text clients: the name.
    #[serde(skip)]
    pub to: String,
}

/// The answer to `history`.
#[derive(Debug, Serialize, Deserialize, Default)]
pub struct HistoryReply {
    /// The oldest first.
    pub messages: Vec<Message>,
    /// If they were asked for with `after` and there are more: the id after which to go on.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub until: Option<MessageId>,
    /// Whether older messages that were asked for are missing, because the reply would be too long.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
    /// Servers that did not answer in time. Their messages are missing.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// The answer to `import`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ImportReply {
    /// How many were added. The others were there, or are older than what their channel remembers.
    pub added: u64,
}

/// The answer to `schedule`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ScheduleReply {
    /// Cancels it.
    pub id: MessageId,
    /// When it will be published, UTC with milliseconds.
    pub at: String,
    /// Whether a restart of the server forgets it, because the server has no database.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub in_memory: bool,
}

/// One message that is to be published later, as `schedules` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ScheduleInfo {
    /// Cancels it.
    pub id: MessageId,
    /// The key with which its sender can replace or cancel it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// When it will be published, UTC with milliseconds.
    pub at: String,
    /// The channel.
    pub channel: String,
    /// Who publishes it.
    pub from: String,
    /// The payload, as it was written.
    pub data: Box<RawValue>,
    /// Headers.
    #[serde(default, skip_serializing_if = "Headers::is_none")]
    pub headers: Headers<'static>,
    /// The channel to reply to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply: Option<String>,
    /// When it was scheduled, UTC with milliseconds.
    pub created_at: String,
    /// The server that listed it. Any server may publish it.
    pub server: String,
}

/// The answer to `schedules`.
#[derive(Debug, Clone, Serialize, Deserialize, Default)]
pub struct SchedulesReply {
    /// The first to be published first.
    pub schedules: Vec<ScheduleInfo>,
    /// Whether a limit cut the list.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
    /// Servers that did not answer in time. Their rows are missing.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// A retained message of MQTT, as `retained` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RetainedInfo {
    /// Its channel.
    pub channel: String,
    /// The length of its payload.
    pub bytes: u64,
    /// When it was published (RFC 3339).
    pub at: String,
    /// When it expires (RFC 3339).
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub expires_at: Option<String>,
}

/// The answer to `retained`.
#[derive(Debug, Clone, Serialize, Deserialize, Default)]
pub struct RetainedReply {
    /// Sorted by channel.
    pub retained: Vec<RetainedInfo>,
    /// Whether a limit cut the list.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
}

/// A persistent session of MQTT, as `sessions` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SessionInfo {
    /// The argument for `discard`.
    pub id: String,
    /// The client id.
    pub client_id: String,
    /// The name of its client: that of its account, if it has one.
    pub name: String,
    /// The number of its subscriptions.
    pub subscriptions: u64,
    /// The number of its stored messages.
    pub queued: u64,
    /// When it expires (RFC 3339), unless its client is connected.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub expires_at: Option<String>,
}

/// The answer to `sessions`.
#[derive(Debug, Clone, Serialize, Deserialize, Default)]
pub struct SessionsReply {
    /// The oldest first.
    pub sessions: Vec<SessionInfo>,
    /// Whether a limit cut the list.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
}

/// The answer to `request`. The hub forwards the service's reply without this type.
#[derive(Debug, Serialize, Deserialize)]
pub struct RequestReply {
    /// The service.
    #[serde(skip)]
    pub service: String,
    /// The service's reply.
    pub data: Box<RawValue>,
}

/// One service, as `services` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ServiceInfo {
    /// Its name.
    pub name: String,
    /// What it does.
    pub about: String,
    /// Clients that offer it. The hub counts as one.
    pub providers: u64,
    /// Requests since it was first offered.
    pub requests: u64,
    /// Requests that ended in an error.
    pub errors: u64,
    /// Median response time, in microseconds.
    pub p50_us: u64,
    /// 99th percentile of the response time, in microseconds.
    pub p99_us: u64,
}

/// The answer to `services`.
#[derive(Debug, Clone, Serialize, Deserialize, Default)]
pub struct ServicesReply {
    /// One row per service.
    pub services: Vec<ServiceInfo>,
    /// Whether a limit cut the list.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub truncated: bool,
    /// Servers that did not answer in time. Their rows are missing.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// One group with acknowledgement, as `groups` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct GroupInfo {
    /// Its name.
    pub group: String,
    /// The channel or pattern.
    pub channel: String,
    /// Its members.
    pub members: u64,
    /// Messages that wait for a member.
    pub waiting: u64,
    /// Messages that members have, and have not acknowledged.
    pub in_flight: u64,
}

/// The answer to `groups`.
#[derive(Debug, Clone, Serialize, Deserialize, Default)]
pub struct GroupsReply {
    /// One row per group.
    pub groups: Vec<GroupInfo>,
    /// Servers that did not answer in time. Their numbers are missing.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub missing: Vec<String>,
}

/// The answer to `group retry`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct RetryReply {
    /// The number of dead letters that have become jobs again.
    pub retried: u64,
}

/// One account, as `access` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AccountInfo {
    /// Its name.
    pub name: String,
    /// `user` or `admin`.
    pub role: String,
    /// Whether it has a password.
    pub password: bool,
}

/// One token, as `access` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TokenInfo {
    /// Deletes it.
    pub id: String,
    /// The account.
    pub account: String,
    /// What it is for.
    pub label: String,
    /// If it may do less than its account: what.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub can: Option<Vec<Rule>>,
    /// When it ends, UTC with milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// When it was used last, to about a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_at: Option<String>,
}

/// One rule, as `access` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RuleInfo {
    /// The account, or `everyone`.
    pub who: String,
    /// What it may do.
    pub access: Access,
    /// With what.
    pub subject: String,
}

/// One ban, as `access` shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BanInfo {
    /// The account or the address.
    pub whom: String,
    /// When it ends, UTC with milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// What the banned are told.
    pub reason: String,
}

/// The answer to `access`.
#[derive(Debug, Clone, Serialize, Deserialize, Default)]
pub struct AccessReply {
    /// One row per account.
    pub accounts: Vec<AccountInfo>,
    /// One row per token.
    pub tokens: Vec<TokenInfo>,
    /// One row per rule. For each account, the first one that fits counts.
    pub rules: Vec<RuleInfo>,
    /// One row per ban.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bans: Vec<BanInfo>,
}

/// The answer to `access WHO RIGHT SUBJECT`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DecisionReply {
    /// Whether it is allowed.
    pub allowed: bool,
    /// By which rule.
    pub why: String,
}

/// The answer to `token create`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TokenReply {
    /// The token. Nobody can show it again.
    pub token: String,
    /// Deletes it.
    pub id: String,
    /// The account.
    pub account: String,
}

/// The answer to `reverse` and `welcome`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TextReply {
    /// The text.
    pub text: String,
}

/// The answer to `ping`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PongReply {
    /// Always true.
    pub pong: bool,
    /// The server's clock, UTC with milliseconds.
    pub server_time: String,
}

/// The answer to `stats`. Counters count from the start of the server unless they say otherwise.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StatsReply {
    /// The server's name.
    pub server: String,
    /// Its version.
    pub version: String,
    /// Its process id.
    pub pid: u32,
    /// Seconds since it started.
    pub uptime_s: f64,
    /// Clients connected now.
    pub clients: u64,
    /// Clients that ever connected.
    pub clients_total: u64,
    /// Connections refused because the server was full or short of file descriptors.
    pub clients_refused: u64,
    /// Channels now.
    pub channels: u64,
    /// Subscriptions now, including those with wildcards.
    pub subscriptions: u64,
    /// Distinct wildcard patterns now.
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
    /// Commands refused.
    pub refusals: u64,
    /// Services offered now.
    pub services: u64,
    /// Requests that wait for a reply now.
    pub requests_open: u64,
    /// Requests ever.
    pub requests_total: u64,
    /// Bytes of history now.
    pub history_bytes: u64,
    /// Memory allocated now, for everything.
    #[serde(default)]
    pub memory_bytes: u64,
    /// Links to other servers that are in use now.
    #[serde(default)]
    pub peers: u64,
    /// Bytes of membership packets received.
    #[serde(default)]
    pub gossip_bytes_in: u64,
    /// Bytes of membership packets sent.
    #[serde(default)]
    pub gossip_bytes_out: u64,
    /// Bytes read from links to other servers; also in `bytes_in`.
    #[serde(default)]
    pub link_bytes_in: u64,
    /// Bytes written to links to other servers; also in `bytes_out`.
    #[serde(default)]
    pub link_bytes_out: u64,
}
