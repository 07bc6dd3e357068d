//! Resource limits.
//!
//! Every resource that a client or another server can consume has a limit here. The constants are
//! fixed, and [`Limits`] holds the configurable limits. Where a comment names an error code in
//! parentheses, the hub returns that error when the limit is exceeded.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum JSON nesting depth of a command (`too-deep`). Exceeding it does not close the
/// connection.
pub const MAX_JSON_DEPTH: usize = 32;
/// Maximum number of keys in a command object (`bad-json`).
pub const MAX_COMMAND_KEYS: usize = 32;
/// Maximum size of a command's raw `id` (`bad-argument`). A quoted UUID takes 38 bytes.
pub const MAX_ID_BYTES: usize = 256;
/// Maximum length of a client name (`bad-name`).
pub const MAX_NAME_BYTES: usize = 32;
/// Maximum length of a client name pattern (`too-large`).
pub const MAX_NAME_PATTERN_BYTES: usize = 64;
/// Maximum length of a channel name, pattern or service name, counting an escape such as `%2E` as
/// one byte (`bad-channel`).
pub const MAX_CHANNEL_BYTES: usize = 1024;
/// Maximum length of a percent-encoded channel name (`bad-channel`). A name must fit in a
/// PostgreSQL index entry of 2,704 bytes.
pub const MAX_ENCODED_CHANNEL_BYTES: usize = 2 * MAX_CHANNEL_BYTES;
/// Maximum number of tokens in a channel name or pattern (`bad-channel`).
pub const MAX_CHANNEL_TOKENS: usize = 32;
/// Maximum length of a channel's topic (its description), a welcome text or a service description
/// (`too-large`).
pub const MAX_SHORT_TEXT_BYTES: usize = 1024;
/// Maximum number of connections per server that receive a copy of a direct message. If the
/// recipient has more connections, the most recent ones are chosen.
pub const MAX_RECIPIENTS: usize = 100;
/// Maximum number of channels and patterns among an account's conversations (`too-many`). It also
/// has at most one direct conversation with each account.
pub const MAX_CONVERSATIONS: usize = 1_000;
/// Maximum number of patterns among an account's conversations (`too-many`).
pub const MAX_CONVERSATION_PATTERNS: usize = 64;
/// Maximum number of channels whose unread messages are counted for one pattern.
pub const MAX_COUNTED_CHANNELS: usize = 10_000;
/// Maximum size in bytes of the stored messages of a direct conversation. Beyond it, the oldest
/// messages are deleted.
pub const MAX_DIRECT_HISTORY_BYTES: u64 = 16 << 20;
/// How long a person's private topic keeps a notification for an ntfy app that is offline.
pub const PRIVATE_TOPIC_TTL: Duration = Duration::from_secs(86_400);
/// Maximum size in bytes of the notifications in such a topic. Beyond it, the oldest are deleted.
pub const MAX_PRIVATE_TOPIC_BYTES: u64 = 4 << 20;
/// Maximum number of words in a search (`too-many`).
pub const MAX_SEARCH_WORDS: usize = 128;
/// Maximum number of messages in a page of search results. A greater `limit` is lowered to this.
pub const MAX_SEARCH_RESULTS: usize = 200;
/// A search sees only this many leading bytes of a message's text, title and file name.
pub const MAX_SEARCHED_BYTES: usize = 64 << 10;
/// Maximum bytes of direct messages that a non-admin account stores per day and server. Further
/// messages are delivered without being stored.
pub const MAX_DIRECT_BYTES_PER_DAY: u64 = 4 << 20;
/// Maximum bytes that an account's `alert ack for=…` commands add to channels that it may only read,
/// per day and server (`too-many`). In 30 days, that is less than half of the default history.
pub const MAX_READER_SNOOZE_BYTES_PER_DAY: u64 = 64 << 10;
/// Maximum number of headers in a message (`too-many`).
pub const MAX_HEADERS: usize = 64;
/// Maximum number of rows in a list reply. A list is marked `truncated` if it reaches this many
/// rows, or if its size reaches a quarter of [`Limits::max_queue`].
pub const MAX_LIST_ROWS: usize = 10_000;
/// Default number of rows in the reply to `clients`.
pub const DEFAULT_LIST_ROWS: usize = 1_000;
/// Maximum number of ACL rules per token (`too-many`). Every authorization scans all of them.
pub const MAX_TOKEN_RULES: usize = 100;
/// Maximum number of ACL rules per account, or for `everyone` (`too-many`). Keeps an authorization
/// check under roughly 30 µs.
pub const MAX_ACCOUNT_RULES: usize = 1_000;
/// Maximum number of distinct HTTP stream filters per server (status 429). Keeps filtering under
/// roughly 1 ms per message.
pub const MAX_STREAM_FILTERS: usize = 500;
/// Maximum number of channels or patterns in a command or URL (`too-many`). The server authorizes
/// all of them without yielding to other connections.
pub const MAX_COMMAND_CHANNELS: usize = 1_000;
/// Maximum number of wildcard patterns in a subscription with `since` (`too-many`). Each is matched
/// against every channel.
pub const MAX_REPLAYED_PATTERNS: usize = 64;
/// Maximum number of replays and commands that return stored messages, such as `history`, that one
/// account or anonymous IP address runs at once on a server. Further ones wait. Admins are exempt
/// unless memory is low.
pub const MAX_BULK_READS: usize = 8;
/// The bytes of [`Limits::max_memory`] that each of the [`MAX_BULK_READS`] requires; a smaller server
/// runs fewer. One read holds up to about an eighth of this.
pub const MEMORY_PER_BULK_READ: usize = 64 << 20;
/// Minimum retention that a non-admin may set (`not-allowed`). Prevents users from erasing each
/// other's messages before they are read.
pub const MIN_RETENTION: Duration = Duration::from_secs(86_400);
/// Maximum number of services that one client may provide (`too-many`).
pub const MAX_SERVICES_PER_CLIENT: usize = 100;
/// Maximum duration in a command or option (`bad-argument`): 1,000 years, so that timestamps keep a
/// four-digit year.
pub const MAX_DURATION: Duration = Duration::from_secs(1_000 * 31_557_600);
/// Default timeout of a service request, as in the NATS CLI.
pub const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum timeout of a service request (`bad-argument`).
pub const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(3600);
/// Number of failed logins after which the connection is closed.
pub const MAX_FAILED_LOGINS: u8 = 10;
/// Minimum password length. It can be low because failed logins are throttled per address.
pub const MIN_PASSWORD_BYTES: usize = 8;
/// Number of missed heartbeats after which the connection is closed with `timeout`.
pub const MAX_MISSED_HEARTBEATS: u8 = 3;
/// Maximum heartbeat interval that a client may request, in seconds.
pub const MAX_HEARTBEAT_S: u64 = 86_400;
/// Number of closed connections retained for `clients closed`. The oldest are evicted first.
pub const MAX_CLOSED_CLIENTS: usize = 10_000;
/// Maximum number of a client's commands that may be waiting for responses from other servers. The
/// limit exists because each command may collect a list from every server. Further commands are
/// delayed until one completes.
pub const MAX_PENDING_COMMANDS: u32 = 16;
/// Maximum number of a client's batches of messages that may be waiting to be saved. Further
/// commands are delayed until one is.
pub const MAX_PENDING_BATCHES: u32 = 1_024;
/// A batch counts toward [`MAX_PENDING_BATCHES`] once more for each time that it has this many bytes.
pub const PENDING_BATCH_BYTES: usize = 4 << 10;
/// Maximum number of pairs of a sender and a channel whose latest message is remembered, because it
/// has not been acknowledged. Beyond it, a retry without an idempotency key is a new message.
pub const MAX_UNACKNOWLEDGED_SENDERS: usize = 1 << 16;
/// Maximum number of consumer groups per channel or pattern (`too-many`). For every message, the
/// server has to select a member of each group.
pub const MAX_GROUPS_PER_CHANNEL: usize = 256;
/// Maximum number of work queues (consumer groups that use acknowledgments) per hub (`too-many`).
/// Every server caches all of them. If the hub has accounts, the last tenth of this limit is
/// reserved for admins.
pub const MAX_CONSUMER_GROUPS: usize = 1_000;
/// Maximum number of work queues per account. Admins are exempt.
pub const MAX_CONSUMER_GROUPS_PER_ACCOUNT: usize = MAX_CONSUMER_GROUPS / 10;
/// Maximum number of active tokens per account (`too-many`).
pub const MAX_TOKENS: usize = 200;
/// Maximum number of expired and logged-out tokens retained per account. The oldest are deleted
/// first.
pub const MAX_INACTIVE_TOKENS: usize = 1_000;
/// Maximum number of tokens that an account may create per day on each server (`too-many`).
/// Creating a token costs a database commit, which every server then has to read. Admins are
/// exempt.
pub const MAX_TOKENS_PER_DAY: u64 = 1_000;
/// The longest lifetime of a token that can read, if its account uses single sign-on. It bounds how
/// long a person keeps access after their removal at the identity provider.
pub const MAX_SSO_TOKEN_TTL: Duration = Duration::from_secs(30 * 86_400);
/// Maximum number of open invitations per hub (`too-many`).
pub const MAX_INVITATIONS: usize = 500;
/// Maximum number of accounts that one invitation creates (`bad-argument`).
pub const MAX_INVITATION_USES: u32 = 1_000;
/// How long an invitation is valid unless it specifies `expires`.
pub const DEFAULT_INVITATION_TTL: Duration = Duration::from_secs(7 * 86_400);
/// Maximum number of channels in an invitation and in `--default-channels` (`bad-argument`).
pub const MAX_INVITATION_CHANNELS: usize = 50;
/// Maximum size in bytes of the text of a QR code (`too-large`). Larger codes are hard to scan.
pub const MAX_QR_BYTES: usize = 512;
/// Maximum length of an account's display name, in Unicode code points (`too-large`).
pub const MAX_DISPLAY_NAME_CHARS: usize = 64;
/// Maximum number of private channels per hub (`too-many`). Every server caches all of them.
pub const MAX_PRIVATE_CHANNELS: usize = 5_000;
/// Maximum number of private channels that one account has created (`too-many`). Admins are exempt.
pub const MAX_PRIVATE_CHANNELS_PER_ACCOUNT: usize = 100;
/// Maximum number of members of a private channel (`too-many`).
pub const MAX_PRIVATE_MEMBERS: usize = 500;
/// The default retention in bytes of a private channel, and of one that a person has started. Beyond
/// it, the oldest messages are deleted.
pub const TEAM_HISTORY_BYTES: u64 = 256 << 20;
/// Maximum number of changes to display names and private channels that an account may make per day
/// on each server (`too-many`). Each one re-authorizes all clients. Admins are exempt.
pub const MAX_PEOPLE_CHANGES_PER_DAY: u64 = 1_000;
/// How long a work queue is retained while it has neither members nor jobs.
pub const CONSUMER_GROUP_TTL: Duration = Duration::from_secs(30 * 86_400);
/// Maximum total size of a group's dead letters (jobs that are no longer retried). The oldest are
/// deleted first. Dead letters are retained for [`CONSUMER_GROUP_TTL`] unless a `--keep` retention
/// rule applies.
pub const MAX_DEAD_LETTER_BYTES: u64 = 1 << 30;
/// Maximum total size of an account's dead letters from channels to which it has read-only access,
/// per period of [`CONSUMER_GROUP_TTL`]. Beyond this limit, failed jobs are discarded.
pub const MAX_READER_DEAD_LETTER_BYTES: u64 = 32 << 20;
/// Maximum number of unacknowledged jobs that a consumer may request (`bad-argument`).
pub const MAX_IN_FLIGHT: u64 = 10_000;
/// Upper bound for both the ack timeout and the redelivery delay of a job (`bad-argument`).
pub const MAX_JOB_TIME: Duration = Duration::from_secs(86_400);
/// Maximum number of permanent channels (see `create` and `topic`) per hub (`too-many`). They are
/// never evicted, and every server caches them.
pub const MAX_PERMANENT_CHANNELS: usize = 100_000;
/// Maximum number of channels owned by one anonymous connection (`too-many`).
pub const MAX_ANONYMOUS_CHANNELS: usize = 1_000;
/// Maximum number of channels that were created by one account or anonymous IP address and still
/// exist (`too-many`).
pub const MAX_CHANNELS_PER_TENANT: usize = 10_000;
/// Maximum length of an idempotency key, the `once` argument of a command (`bad-argument`).
pub const MAX_IDEMPOTENCY_KEY_BYTES: usize = 64;
/// How long an idempotency key is retained for deduplication. Must exceed the time for which
/// clients retry.
pub const DEDUP_WINDOW: Duration = Duration::from_secs(120);
/// Maximum number of entries in a server's deduplication cache (about 15 MB). Consecutive
/// idempotency keys share one entry. The oldest entries are evicted first. A message that is
/// retried after its key was evicted is delivered twice.
pub const MAX_DEDUP_ENTRIES: usize = 1 << 17;

/// Maximum number of past network partitions that a hub remembers. The oldest are forgotten first.
pub const MAX_PARTITIONS: usize = 1_000;
/// Maximum total size of the responses that a server caches to deduplicate requests with an
/// idempotency key. The oldest responses are evicted first. A request that is retried after its
/// response was evicted is executed twice.
pub const MAX_DEDUP_RESPONSE_BYTES: usize = 16 << 20;
/// Maximum total size of the requests that a server keeps running after their clients have
/// disconnected. Only requests with an idempotency key keep running, because they may be retried.
/// The oldest are canceled first, and retrying a canceled request executes it again.
pub const MAX_ORPHANED_REQUEST_BYTES: u64 = 16 << 20;
/// Maximum size of an attachment.
pub const MAX_ATTACHMENT_BYTES: usize = 16 << 20;
/// Maximum total size of a server's incomplete uploads in the database (`too-many`). If the
/// `--files` limit is lower, it applies instead.
pub const MAX_INCOMPLETE_UPLOAD_BYTES: usize = 256 << 20;
/// Maximum size of an inbound mail (reply 552). It holds [`MAX_ATTACHMENT_BYTES`] in Base64.
pub const MAX_MAIL_BYTES: usize = 24 << 20;
/// Maximum size of the headers of an inbound mail, or of one of its parts (reply 552).
pub const MAX_MAIL_HEADER_BYTES: usize = 256 << 10;
/// Maximum number of MIME parts in an inbound mail (reply 552).
pub const MAX_MAIL_PARTS: usize = 100;
/// Maximum nesting depth of the MIME parts of an inbound mail (reply 552).
pub const MAX_MAIL_DEPTH: usize = 16;
/// Maximum number of recipients of an inbound mail (reply 452), each of which stores its files.
pub const MAX_MAIL_RECIPIENTS: usize = 20;
/// The size in bytes to which the text of an inbound mail is shortened.
pub const MAX_MAIL_TEXT_BYTES: usize = 32 << 10;
/// Maximum length of an SMTP command in bytes. A longer one closes the connection.
pub const MAX_SMTP_LINE_BYTES: usize = 4 << 10;
/// How long an SMTP connection may take for each mail before it is closed with `timeout`.
pub const MAX_MAIL_TIME: Duration = Duration::from_secs(600);
/// How far in the future a message may be scheduled (`bad-argument`).
pub const MAX_SCHEDULE_AHEAD: Duration = Duration::from_secs(366 * 86_400);
/// Maximum length of a schedule key (`bad-argument`). Equal to ntfy's limit for sequence ids.
pub const MAX_SCHEDULE_KEY_BYTES: usize = 64;
/// Maximum total size of the scheduled messages in the hub (`too-many`). Each message counts with
/// about 450 bytes of overhead.
pub const MAX_SCHEDULED_BYTES: usize = 64 << 20;
/// Maximum total size of the scheduled messages of one account or anonymous IP address
/// (`too-many`).
pub const MAX_SCHEDULED_BYTES_PER_TENANT: usize = 8 << 20;
/// The maximum number of routes, contact methods and outside targets of escalation policies in a
/// hub. Every server caches them. Further ones are rejected with `too-many`.
pub const MAX_DESTINATIONS: usize = 10_000;
/// The maximum number of one person's contact methods.
pub const MAX_CONTACTS_PER_PERSON: usize = 20;
/// The maximum number of one person's numbers for calls, and of those for text messages.
pub const MAX_PHONES_PER_PERSON: usize = 2;
/// The shortest interval between two pages by call, or by text message, to one contact method.
pub const MIN_PAID_PAGE_INTERVAL: Duration = Duration::from_secs(60);
/// The sliding window of [`MAX_CALLS_PER_WINDOW`] and [`MAX_SMS_PER_WINDOW`].
pub const PAID_PAGE_WINDOW: Duration = Duration::from_secs(900);
/// The maximum number of pages by call to one contact method. Further ones wait, and are bundled.
pub const MAX_CALLS_PER_WINDOW: usize = 3;
/// The maximum number of pages by text message to one contact method.
pub const MAX_SMS_PER_WINDOW: usize = 5;
/// The maximum number of calls and text messages per day that a non-admin account causes with tests
/// and verification codes, on each server (`rate-limited`).
pub const MAX_PAID_TESTS_PER_DAY: u64 = 10;
/// The maximum number of security notices per day by text message to one number, on each server.
/// Further ones are only stored.
pub const MAX_PAID_NOTICES_PER_DAY: u64 = 10;
/// The longest that a security notice waits for the quiet hours of a contact method to end.
pub const MAX_SECURITY_NOTICE_DELAY: Duration = Duration::from_secs(12 * 3600);
/// The maximum number of contact methods that a non-admin account adds per day and password, on each
/// server (`too-many`). This bounds the notices about them, which are never dropped.
pub const MAX_NEW_CONTACTS_PER_DAY: u64 = 100;
/// The maximum number of test and verification calls and text messages per day (UTC) on the whole
/// hub, including those of admins (`rate-limited`). Pages do not count, and are never held back by
/// it.
pub const MAX_HUB_PAID_TESTS_PER_DAY: u64 = 100;
/// The longest delay of a contact method, and of the first step of an escalation policy.
pub const MAX_FIRST_PAGE_DELAY: Duration = Duration::from_secs(3_600);
/// The maximum number of verification codes per hour for one account on each server (`rate-limited`).
pub const MAX_VERIFICATION_CODES_PER_HOUR: u64 = 5;
/// Like [`MAX_VERIFICATION_CODES_PER_HOUR`], for one address. No single account can use it up.
pub const MAX_ADDRESS_CODES_PER_HOUR: u64 = 3 * MAX_VERIFICATION_CODES_PER_HOUR;
/// The number of attempts to enter one verification code.
pub const MAX_VERIFICATION_ATTEMPTS: u32 = 5;
/// How long a verification code is valid.
pub const VERIFICATION_CODE_TTL: Duration = Duration::from_secs(3_600);
/// The maximum number of `contact test` commands per hour for a non-admin account, on each server.
pub const MAX_CONTACT_TESTS_PER_HOUR: u64 = 30;
/// The maximum number of threads that the tests and verification codes of non-admins occupy on each
/// server (`too-many`). One account may use half, which is enough to test all its contact methods.
pub const MAX_CONTACT_TEST_THREADS: usize = 2 * MAX_CONTACTS_PER_PERSON;
/// The maximum number of escalation policies in a hub, and of rotations (`too-many`).
pub const MAX_POLICIES: usize = 100;
/// The maximum number of a policy's channels, of its steps, and of the recipients of one step.
pub const MAX_POLICY_ITEMS: usize = 20;
/// The maximum number of a rotation's participants, and of its overrides that have not ended.
pub const MAX_ROTATION_ITEMS: usize = 100;
/// How many times the length of its shifts a calendar feed looks ahead in a rotation, if that is less
/// than a year. It covers a year of eight-hour shifts.
pub const MAX_CALENDAR_TURNS: usize = 1_100;
/// The maximum number of events in a calendar feed (`too-many`).
pub const MAX_CALENDAR_EVENTS: usize = 10_000;
/// The maximum size of the deliveries that wait for one route, in bytes, unless
/// [`Limits::max_job_bytes`] is lower. Beyond it, the oldest are dead-lettered.
pub const MAX_ROUTE_BACKLOG_BYTES: u64 = 64 << 20;
/// Like [`MAX_ROUTE_BACKLOG_BYTES`], for a contact method. Its oldest deliveries are dropped;
/// the messages remain in their channels.
pub const MAX_PERSON_BACKLOG_BYTES: usize = 4 << 20;
/// The number of routes that a message may pass through, on any hubs. After that, routes ignore it.
pub const MAX_HOPS: u8 = 3;
/// The shortest interval at which an escalation policy repeats a page.
pub const MIN_ALERT_REPEAT: Duration = Duration::from_secs(30);
/// The maximum number of unresolved alerts in a hub, not counting those of monitors.
/// Further alerts are rejected with `too-many`.
pub const MAX_ALERTS: usize = 20_000;
/// The maximum number of unresolved alerts that a non-admin account or an address has opened.
pub const MAX_ALERTS_PER_TENANT: usize = 1_000;
/// An alert may exceed the limits on unresolved alerts while its token has opened fewer than this
/// many of at least the same priority, so that neither warnings nor another script can keep it out.
pub const RESERVED_ALERTS_PER_PRIORITY: usize = 100;
/// The number of alerts that one `alert` command acknowledges or resolves at most.
pub const MAX_ALERTS_PER_CHANGE: usize = 100;
/// The number of resolved alerts that are retained per account or address. Older ones are deleted in
/// batches, but their messages remain in the history.
pub const MAX_RESOLVED_ALERTS_PER_TENANT: usize = 1_000;
/// The number of an alert group's members that are tracked individually. Others are only counted.
pub const MAX_ALERT_MEMBERS: usize = 1_000;
/// The number of senders that are tracked for an alert group. Those that reported last are kept.
pub const MAX_ALERT_SENDERS: usize = 64;
/// The maximum size in bytes of an HTTP body that may open an alert, unless [`Limits::max_frame`] is
/// higher (status 413). It holds about 30,000 of Alertmanager's alerts.
pub const MAX_ALERT_BODY_BYTES: usize = 32 << 20;
/// The maximum size in bytes of a message under a rule for `up*`, from the UnifiedPush specification
/// (status 413).
pub const MAX_PUSH_BYTES: usize = 4096;
/// The size in bytes to which the HTTP API and the `hubbub` command shorten an alert's text.
pub const MAX_ALERT_TEXT_BYTES: usize = 32 << 10;
/// The number of changes, and of notes, that an alert's timeline retains: half from its start, and
/// half from its end.
pub const MAX_ALERT_EVENTS: usize = 400;
/// The maximum bytes of notes about alerts that a non-admin account adds per day and server
/// (`too-many`).
pub const MAX_NOTE_BYTES_PER_DAY: u64 = 1 << 20;
/// How long a resolved alert is retained.
pub const RESOLVED_ALERT_TTL: Duration = Duration::from_secs(30 * 86_400);
/// The number of months before the current one that a report can cover (`bad-argument`).
pub const REPORT_MONTHS: u32 = 13;
/// The number of alerts and pages that are retained for reports, per account that has sent the
/// alerts. Beyond it, the account's largest channel loses its oldest ones.
pub const MAX_REPORT_ROWS_PER_SENDER: usize = 200_000;
/// The maximum number of silences in a hub. Further silences are rejected with `too-many`.
pub const MAX_SILENCES: usize = 1_000;
/// The maximum number of silences that a non-admin account or an address has set.
pub const MAX_SILENCES_PER_TENANT: usize = 100;
/// The longest that non-admins can silence a channel in advance, if the hub has accounts.
pub const MAX_MEMBER_SILENCE: Duration = Duration::from_secs(86_400);
/// The total time for which non-admins may have silenced a channel in advance.
pub const MAX_MEMBER_SILENCE_TOTAL: Duration = Duration::from_secs(3 * 86_400);
/// Silences that are less than this apart count as one toward [`MAX_MEMBER_SILENCE`].
pub const MIN_SILENCE_GAP: Duration = Duration::from_secs(3_600);
/// The size of a question's text. It is never shortened for storage.
pub const MAX_QUESTION_BYTES: usize = 4 << 10;
/// The size of one choice of a question.
pub const MAX_CHOICE_BYTES: usize = 40;
/// How long a question waits for its answer, unless its asker says otherwise.
pub const DEFAULT_QUESTION_TIME: Duration = Duration::from_secs(3_600);
/// How long one `await` waits for an answer.
pub const AWAIT_TIME: Duration = Duration::from_secs(10);
/// How soon a question is withdrawn after the start of its last `await`, while the hub is up.
pub const QUESTION_LEASE: Duration = Duration::from_secs(30);
/// The longest silence, escalation delay, heartbeat interval or grace period.
pub const MAX_ALERT_TIME: Duration = Duration::from_secs(366 * 86_400);
/// The maximum number of monitors in a hub. Further monitors are rejected with
/// `too-many`.
pub const MAX_MONITORS: usize = 50_000;
/// The maximum number of monitors of a non-admin account or an address.
pub const MAX_MONITORS_PER_TENANT: usize = 10_000;
/// The maximum number of monitors of patterns in a hub.
pub const MAX_PATTERN_MONITORS: usize = 1_000;
/// The maximum number of conditions on all patterns of a non-admin account or an address. A pattern
/// without any counts as one.
pub const MAX_PATTERN_CONDITIONS_PER_TENANT: usize = 20;
/// The number of monitors and devices of a non-admin account or an address beyond which it gets no
/// further devices of patterns, or monitors with conditions. Each of them can have many alerts.
pub const MAX_DEVICES_PER_TENANT: usize = 1_000;
/// The maximum number of channels and patterns that the monitor of a pattern excludes.
pub const MAX_EXCLUSIONS: usize = 100;
/// The maximum number of monitors that one [needs](crate::protocol::spec::MonitorSpec::needs).
pub const MAX_NEEDS: usize = 8;
/// For how long the changes of a monitor's state are kept, from which its uptime is computed.
pub const MAX_UPTIME_SPAN: Duration = Duration::from_hours(90 * 24);
/// The number of changes of state that a monitor retains. The time before them is unknown.
pub const MAX_STATE_CHANGES: usize = 3_000;
/// The maximum number of probes in a hub.
pub const MAX_PROBES: usize = 2_000;
/// The shortest interval between the checks of a probe.
pub const MIN_PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The longest time that a probe may allow for a check.
pub const MAX_PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of a monitor's own conditions.
pub const MAX_CONDITIONS: usize = 10;
/// The maximum length of a condition's field and value together, in bytes.
pub const MAX_CONDITION_BYTES: usize = 200;
/// The size of the largest reading whose fields conditions can see, in bytes.
pub const MAX_READING_JSON_BYTES: usize = 256 << 10;
/// The number of finished runs that a monitor retains.
pub const MAX_FINISHED_RUNS: usize = 30;
/// The maximum number of a monitored job's runs in progress. A further start counts as a failure.
pub const MAX_CONCURRENT_RUNS: usize = 50;
/// The byte budget for stored MQTT state, such as retained messages and sessions (`too-many`). The
/// effective budget is at most an eighth of the memory limit, because every server caches the
/// retained messages and subscriptions.
pub const MAX_MQTT_BYTES: usize = 256 << 20;
/// Maximum number of messages queued for an offline MQTT session; ten times Mosquitto's default.
/// Their total size is limited to [`Limits::max_queue`]. Once the queue is full, new messages are
/// dropped.
pub const MAX_SESSION_MESSAGES: usize = 10_000;
/// Maximum number of delivery attempts for a message of an MQTT shared subscription, after which
/// the message is dropped. An attempt fails when the member's session ends without acknowledging
/// the message.
///
/// A limit of 10 proved too low: members that kept reconnecting used up the attempts even though
/// another member was healthy.
pub const MAX_SHARED_ATTEMPTS: u8 = 100;
/// Maximum expiry interval of an MQTT session, in seconds.
pub const MAX_SESSION_EXPIRY_S: u32 = CONSUMER_GROUP_TTL.as_secs() as u32;
/// Maximum size of the send queue of a link (a connection to another server), excluding the initial
/// state snapshot. It holds about one second of traffic on a fast network. The effective limit is
/// at least twice [`Limits::max_frame`]. If the queue overflows, the servers reconnect, and the
/// lost messages appear as gaps in `seq`.
pub const MAX_LINK_QUEUE_BYTES: usize = 64 << 20;

/// The limits that an operator can configure. Clients receive them in the reply to `hello`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Limits {
    /// Maximum length of a text line in bytes, excluding its terminator. A longer line closes the
    /// connection with `too-large`.
    pub max_line: usize,
    /// Maximum size of a JSON line or frame in bytes. A larger one closes the connection with
    /// `too-large`.
    pub max_frame: usize,
    /// Maximum size of an MQTT packet in bytes. A larger packet closes the connection.
    pub max_packet: usize,
    /// Maximum number of bytes queued to a client before it is disconnected with `slow-consumer`.
    pub max_queue: usize,
    /// How long a client's queue may make no progress before the client is disconnected with
    /// `slow-consumer`, in seconds.
    pub stall_timeout_s: u64,
    /// Maximum number of subscriptions per client (`too-many`). An MQTT filter such as `a/#` counts
    /// as two, `a` and `a.>`.
    pub max_subscriptions: usize,
    /// Memory limit in bytes; by default a quarter of the machine's memory. Near the limit, idle
    /// channels and history are evicted, and the clients that use the most memory are rejected with
    /// `too-many`.
    pub max_memory: usize,
    /// Maximum number of clients per server; by default the file descriptor limit minus 64. Further
    /// connections are closed with `too-many`.
    pub max_clients: usize,
    /// Maximum number of channels per server. At the limit, the server evicts the least recently
    /// used channels that have no subscribers and were not created explicitly. If there are none,
    /// the error is `too-many`.
    pub max_channels: usize,
    /// Maximum total size of an account's jobs in bytes, divided equally among its consumer groups.
    /// Beyond it, the oldest waiting jobs are dead-lettered. Admins are exempt.
    pub max_job_bytes: u64,
    /// Maximum number of messages in a channel's history. The oldest are dropped first.
    pub history_messages: usize,
    /// Maximum size of a channel's history in bytes. The oldest messages are dropped first.
    pub history_bytes: u64,
    /// How long a non-durable channel retains a message, in seconds.
    pub history_age_s: u64,
    /// Maximum size of the history cache in bytes, across all channels. Beyond it, busy channels
    /// lose messages that have not yet been written to the database.
    pub history_total_bytes: usize,
    /// Maximum total size in bytes of the history that non-durable channels store in the database.
    /// Beyond it, the largest channels lose their oldest messages.
    pub history_disk_bytes: u64,
    /// Maximum bit length of the input to the `factor` service (`too-large`). A number of the
    /// default length takes milliseconds to factor.
    pub max_factor_bits: u32,
    /// Maximum index accepted by the `fibonacci` service (`too-large`). At the default, the 208,988
    /// digits of the result fit in a frame.
    pub max_fibonacci: u64,
    /// How long a new connection may be idle before its first complete command, in seconds. It is
    /// then closed with `timeout`.
    pub idle_timeout_s: u64,
    /// Idle timeout of the legacy *persistent* protocol in seconds; by default three keep-alive
    /// intervals. When it expires, the server sends an error and closes the connection.
    pub persistent_timeout_s: u64,
}

impl Limits {
    /// Returns the maximum size in bytes of a message's payload and headers after Base64 encoding
    /// and escaping (`too-large`).
    ///
    /// This is half of a client's queue. Backpressure starts when a queue is half full, so the
    /// remaining half must be able to hold one more message.
    #[inline]
    pub fn max_message(&self) -> usize {
        self.max_queue / 2
    }

    /// Returns the size in bytes of a text that fits a message whatever its characters. Escaping can
    /// expand a byte to six, and the headers need room too.
    pub fn max_unescaped_text(&self) -> usize {
        self.max_message() / 8
    }

    /// Returns the equivalent of [`Limits::max_message`] for binary payloads. It is higher, to
    /// allow for the overhead of Base64.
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
