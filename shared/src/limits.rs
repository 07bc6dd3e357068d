//! Every bound of the hub: its unit, its default, where that comes from, and what happens beyond it. Whatever a
//! client or server can make grow has a line here.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Depth of JSON nesting in a command. Protocol; over it: `too-deep`, the connection stays open.
pub const MAX_JSON_DEPTH: usize = 32;
/// Keys of one command object. A guess, twice the longest command; over it: `bad-json`.
pub const MAX_COMMAND_KEYS: usize = 16;
/// Bytes of a command's `id` as it is written. A guess (a uuid is 38); over it: `bad-argument`.
pub const MAX_ID_BYTES: usize = 256;
/// Bytes of a client name. Protocol; over it: `bad-name`.
pub const MAX_NAME_BYTES: usize = 32;
/// Bytes of a pattern for client names. A guess: twice the longest name; over it: `too-large`.
pub const MAX_NAME_PATTERN_BYTES: usize = 64;
/// Bytes of a channel name, pattern or service name in UTF-8, with an escape such as `%2E` as one byte. Protocol; over it:
/// `bad-channel`.
pub const MAX_CHANNEL_BYTES: usize = 1024;
/// Bytes of such a name with its escapes. It must fit into a PostgreSQL index entry of 2,704 bytes. Over it: `bad-channel`.
pub const MAX_ENCODED_CHANNEL_BYTES: usize = 2 * MAX_CHANNEL_BYTES;
/// Tokens of a channel name or pattern. Protocol; over it: `bad-channel`.
pub const MAX_CHANNEL_TOKENS: usize = 32;
/// Bytes of a topic, a welcome text or the description of a service. A guess: a long paragraph;
/// over it: `too-large`.
pub const MAX_SHORT_TEXT_BYTES: usize = 1024;
/// Connections of a person that a direct message reaches on each server: the latest. A guess: people have a few, and each
/// takes a copy.
pub const MAX_RECIPIENTS: usize = 100;
/// Headers of one message. A guess; over it: `too-many`.
pub const MAX_HEADERS: usize = 64;
/// Rows of one list reply. A guess. Beyond it, or if the rows fill a quarter of the queue limit, the list is cut
/// and marked `truncated`.
pub const MAX_LIST_ROWS: usize = 10_000;
/// Rows of `clients` if the caller sets no limit. A guess.
pub const DEFAULT_LIST_ROWS: usize = 1_000;
/// Rules of one token; over it: `too-many`. A guess: users choose them, and each authorization reads all.
pub const MAX_TOKEN_RULES: usize = 100;
/// Rules of one account, or of `everyone`; over it: `too-many`. A guess at 30 µs per authorization.
pub const MAX_ACCOUNT_RULES: usize = 1_000;
/// Distinct filters of HTTP streams on one server. A guess at a millisecond per message; over it: status 429.
pub const MAX_STREAM_FILTERS: usize = 500;
/// Channels or patterns that one command or URL may name; over it: `too-many`. A guess: they are authorized in one turn.
pub const MAX_COMMAND_CHANNELS: usize = 1_000;
/// Wildcard patterns of one subscription with `since`; over it: `too-many`. A guess: each is compared with every channel.
pub const MAX_REPLAYED_PATTERNS: usize = 64;
/// The shortest retention that a user who is no admin may set; below it: `not-allowed`. A guess: a shorter one would erase the
/// messages of others before they are read.
pub const MIN_RETENTION: Duration = Duration::from_secs(86_400);
/// Services that one client may offer. A guess; over it: `too-many`.
pub const MAX_SERVICES_PER_CLIENT: usize = 100;
/// The longest duration in a command or an option: 1,000 years, so that timestamps keep a four-digit year. Over it:
/// `bad-argument`.
pub const MAX_DURATION: Duration = Duration::from_secs(1_000 * 31_557_600);
/// Timeout of a request that sets none. The same as in NATS's tools.
pub const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest timeout of a request. A guess; over it: `bad-argument`.
pub const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(3600);
/// Wrong logins before the connection is closed. Protocol.
pub const MAX_FAILED_LOGINS: u8 = 10;
/// The fewest bytes of a password. A guess: wrong ones from one address are slowed down, so length matters less than usual.
pub const MIN_PASSWORD_BYTES: usize = 8;
/// Unanswered heartbeats before the connection is closed with `timeout`. Protocol.
pub const MAX_MISSED_HEARTBEATS: u8 = 3;
/// The longest heartbeat interval that a client may ask for, in seconds. A guess: a day.
pub const MAX_HEARTBEAT_S: u64 = 86_400;
/// Closed connections that `clients closed` remembers. Product requirement; the oldest are dropped.
pub const MAX_CLOSED_CLIENTS: usize = 10_000;
/// Commands of one client that wait for other servers at the same time. Its next command waits until one of them is
/// answered. A guess: each may bring lists from every server.
pub const MAX_PENDING_COMMANDS: u32 = 16;
/// Groups of one channel or pattern; over it: `too-many`. A guess: each message costs one choice per group.
pub const MAX_GROUPS_PER_CHANNEL: usize = 256;
/// Consumer groups with acknowledgement on a hub; over it: `too-many`. With accounts, the last tenth is reserved for admins.
/// A guess: every server caches all of them.
pub const MAX_CONSUMER_GROUPS: usize = 1_000;
/// Consumer groups with acknowledgement that one account may own. Admins are exempt.
pub const MAX_CONSUMER_GROUPS_PER_ACCOUNT: usize = MAX_CONSUMER_GROUPS / 10;
/// Usable tokens of one account; over it: `too-many`. A guess: one for each machine and script of a person.
pub const MAX_TOKENS: usize = 200;
/// Expired and logged-out tokens of one account. Beyond it, the oldest are deleted. A guess: years of daily logins.
pub const MAX_INACTIVE_TOKENS: usize = 1_000;
/// Tokens that an account may create per day on one server; over it: `too-many`. Admins are exempt. A guess: each is a
/// commit that all servers read.
pub const MAX_TOKENS_PER_DAY: u64 = 1_000;
/// The longest chain of tokens that were each created with the previous one. It bounds the cost of validating a token.
pub const MAX_TOKEN_DEPTH: usize = 8;
/// How long such a group is remembered without members. A guess: longer than a holiday.
pub const CONSUMER_GROUP_TTL: Duration = Duration::from_secs(30 * 86_400);
/// Bytes of dead letters retained per group, for [`CONSUMER_GROUP_TTL`], unless a `--keep` rule covers them. Beyond it, the oldest
/// are deleted. A guess.
pub const MAX_DEAD_LETTER_BYTES: u64 = 1 << 30;
/// Bytes of dead letters per [`CONSUMER_GROUP_TTL`] for all groups of an account on channels that it may only read. Beyond it,
/// their failed jobs are discarded. A guess.
pub const MAX_READER_DEAD_LETTER_BYTES: u64 = 32 << 20;
/// Messages that a member may have at a time; over it: `bad-argument`. A guess.
pub const MAX_IN_FLIGHT: u64 = 10_000;
/// How long a member may take to answer, and how long a message may wait for its next attempt; over it: `bad-argument`. A
/// guess: a day.
pub const MAX_JOB_TIME: Duration = Duration::from_secs(86_400);
/// Channels kept for good (`create`, `topic`), on all servers together; over it: `too-many`. A guess: they are
/// never removed, and every server has them.
pub const MAX_PERMANENT_CHANNELS: usize = 100_000;
/// Channels that one anonymous connection may own; over it: `too-many`. A guess.
pub const MAX_CREATED_CHANNELS: usize = 1_000;
/// Existing channels that one account or anonymous address has created; over it: `too-many`. A guess: a tenth of all.
pub const MAX_CREATED_PER_TENANT: usize = 10_000;
/// Bytes of a publish's `once`. Protocol; over it: `bad-argument`.
pub const MAX_IDEMPOTENCY_KEY_BYTES: usize = 64;
/// How long the key in `once` is remembered. Protocol: longer than anybody repeats a publish.
pub const DEDUP_WINDOW: Duration = Duration::from_secs(120);
/// Keys that a server remembers; those that count up are one. A guess, some 15 MB. The oldest are forgotten, and a
/// repeated publish with one of them is delivered again.
pub const MAX_DEDUP_ENTRIES: usize = 1 << 17;
/// Bytes of answers to requests with a key that a server remembers. A guess. The oldest are forgotten, and a repeated
/// request with one of them is made again.
pub const MAX_DEDUP_RESPONSE_BYTES: usize = 16 << 20;
/// Bytes of pending requests with a key whose clients have gone. A guess. Beyond that, the oldest end, and a repeated one is
/// made again.
pub const MAX_ORPHANED_REQUEST_BYTES: u64 = 16 << 20;
/// The maximum size of an attachment in bytes.
pub const MAX_ATTACHMENT_BYTES: usize = 16 << 20;
/// The bytes that the incomplete uploads of one server may have in the database, unless `--files` is less. Beyond that, uploads
/// fail with `too-many`. A guess: sixteen of the largest files.
pub const MAX_INCOMPLETE_UPLOAD_BYTES: usize = 256 << 20;
/// How far ahead a message may be scheduled. A guess: a year; over it: `bad-argument`.
pub const MAX_SCHEDULE_AHEAD: Duration = Duration::from_secs(366 * 86_400);
/// Bytes of the key of a schedule; over it: `bad-argument`. The length of ntfy's sequence ids.
pub const MAX_SCHEDULE_KEY_BYTES: usize = 64;
/// Bytes of all schedules of the hub, where each counts about 450 more; over it: `too-many`. A guess: 130,000 short ones.
pub const MAX_SCHEDULED_BYTES: usize = 64 << 20;
/// Bytes of the schedules of one account or anonymous address; over it: `too-many`. A guess: an eighth of all.
pub const MAX_SCHEDULED_BYTES_PER_TENANT: usize = 8 << 20;
/// Bytes of each kind of stored MQTT state, or an eighth of the memory limit if that is less; over it: `too-many`. A guess:
/// every server caches the retained messages and the subscriptions.
pub const MAX_MQTT_BYTES: usize = 256 << 20;
/// Messages that are stored for an MQTT session while its client is away; they may have as many bytes as a client's queue.
/// Ten times mosquitto's default. Newer ones are dropped.
pub const MAX_SESSION_MESSAGES: usize = 10_000;
/// Members of an MQTT shared subscription that are sent one message, and whose sessions end without acknowledging it; then it is
/// dropped. Measured: with 10, members that keep reconnecting caused losses beside a healthy one.
pub const MAX_SHARED_ATTEMPTS: u8 = 100;
/// Seconds for which an MQTT session outlives its connection, at the most. As long as a group is remembered.
pub const MAX_SESSION_EXPIRY_S: u32 = CONSUMER_GROUP_TTL.as_secs() as u32;
/// Bytes queued to another server, not counting the snapshot at the start. A guess at what a burst leaves within a
/// second on a fast network (twice the longest frame of a client, if that is more). Over it: the link is closed and
/// opened again, and lost messages show as gaps in `seq`.
pub const MAX_LINK_QUEUE_BYTES: usize = 64 << 20;

/// The limits that an operator can set. Clients get them in the reply to `hello`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// Bytes of one text line without its line end. Protocol; over it: `too-large`, close.
    pub max_line: usize,
    /// Bytes of one JSON line or frame. Protocol; over it: `too-large`, close.
    pub max_frame: usize,
    /// Bytes of one MQTT packet. As much as a message may have, for device lists and camera images; over it: close.
    pub max_packet: usize,
    /// Bytes queued to one client. Protocol; over it: `slow-consumer`, close.
    pub max_queue: usize,
    /// Seconds that a queue may wait without progress. Protocol; over it: `slow-consumer`, close.
    pub stall_timeout_s: u64,
    /// Subscriptions of one client. Enough for 5,000 MQTT filters like `a/#`, which count twice; over it: `too-many`.
    pub max_subscriptions: usize,
    /// Memory that the server may use, in bytes. A quarter of the machine's. Unused channels and histories are dropped
    /// before it is reached, and clients that hold much are refused more: `too-many`.
    pub max_memory: usize,
    /// Clients of this server. The file-descriptor limit less 64; over it: `too-many`, close.
    pub max_clients: usize,
    /// Channels of this server. A guess: a million and some. Over it, channels without subscribers that were not
    /// created by name are removed, those unused for longest first; if there are none: `too-many`.
    pub max_channels: usize,
    /// Bytes of the jobs of one account's groups, which share them equally. A guess; over it, the oldest waiting jobs become
    /// dead letters. Admins are exempt.
    pub max_job_bytes: usize,
    /// Messages in the history of one channel. Protocol; the oldest are dropped.
    pub history_messages: usize,
    /// Bytes in the history of one channel. Protocol; the oldest are dropped.
    pub history_bytes: usize,
    /// Seconds for which a non-durable channel retains a message. Protocol.
    pub history_age_s: usize,
    /// Bytes of history in memory, for all channels together. Protocol; over it, busy channels lose unsaved messages.
    pub history_total_bytes: usize,
    /// Bytes of non-durable history in the database. Protocol; the largest channels lose their oldest messages.
    pub history_disk_bytes: usize,
    /// Bits of a number for the service `factor`: what it can compute in milliseconds. Over it: `too-large`.
    pub max_factor_bits: u32,
    /// The largest index for the service `fibonacci`. A guess: its 208,988 digits fit into a frame of the default
    /// length. Over it: `too-large`.
    pub max_fibonacci: u64,
    /// Seconds of silence before the first complete command. Protocol; over it: `timeout`, close.
    pub idle_timeout_s: u64,
    /// Seconds of silence on a connection of the persistent protocol. A guess: three of the pings that keep one
    /// open. Over it: an error in that protocol, close.
    pub persistent_timeout_s: u64,
}

impl Limits {
    /// Bytes of a message's payload and headers after Base64 and escaping; over it: `too-large`. Half a queue, because
    /// publishers are slowed down once a receiver has filled the other half.
    #[inline]
    pub fn max_message(&self) -> usize {
        self.max_queue / 2
    }

    /// The same for a binary payload. It leaves room for Base64, so that the raw bytes may be as many as those of a text.
    pub fn max_binary_message(&self) -> usize {
        self.max_queue / 4 * 3
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            max_line: 64 << 10,
            max_frame: 1 << 20,
            max_packet: 4 << 20,
            max_queue: 8 << 20,
            stall_timeout_s: 10,
            max_subscriptions: 10_000,
            max_memory: 1 << 30,
            max_clients: 960,
            max_channels: 1 << 20,
            max_job_bytes: 1 << 30,
            history_messages: 10_000,
            history_bytes: 4 << 20,
            history_age_s: 30 * 86_400,
            history_total_bytes: 256 << 20,
            history_disk_bytes: 1 << 30,
            max_factor_bits: 64,
            max_fibonacci: 1_000_000,
            idle_timeout_s: 60,
            persistent_timeout_s: 60,
        }
    }
}
