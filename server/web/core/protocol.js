// Types for the parts of the JSON protocol that the client uses. This module has no runtime code.
//
// See docs/reference/protocol.md. Timestamps are ISO 8601 strings.

/**
 * @typedef {{ code: string, reason?: string, setting?: string, message: string,
 *   retry_ms?: number | null }} ErrorBody
 */
/** @typedef {{ re: number, ok?: unknown, error?: ErrorBody }} Reply `re` is the command's ID. */

/**
 * A message before sanitization. The sender controls `data` and `headers`.
 * @typedef {object} WireMessage
 * @property {string} id
 * @property {string} from
 * @property {string} at
 * @property {unknown} data
 * @property {Record<string, string>} [headers]
 * @property {string} [channel]
 * @property {string} [origin]
 * @property {number} [seq]
 * @property {string} [key] The key under which a scheduled message can be replaced.
 * @property {string} [delivery] The ID that acknowledges a work queue job.
 * @property {boolean} [quiet] Whether it is a notice from the hub that must not ring.
 */
/** @typedef {WireMessage & { channel: string }} StoredMessage */

// Events

/**
 * `origin` identifies the server process that assigned `seq`. Each channel has a separate sequence
 * for each origin. `via` is the subscription pattern that matched the channel.
 * @typedef {WireMessage & {
 *   event: "message", channel: string, origin: string, seq: number, via?: string
 * }} ChannelMessageEvent
 */
/** @typedef {StoredMessage & { event: "amended" }} AmendedEvent An edit or a deletion. */
/**
 * `id` is present if the hub has stored the message.
 * @typedef {{
 *   event: "direct", id?: string, from: string, origin: string, at: string, data: unknown,
 *   quiet?: boolean
 * }} DirectMessageEvent
 */
/**
 * @typedef {{
 *   event: "request", request_id: string, service: string, from: string, data: unknown
 * }} RequestEvent
 */
/** @typedef {{ event: "notice", code: string, message: string, channel?: string }} NoticeEvent */
/** @typedef {ErrorBody & { event: "closing" }} ClosingEvent */
/**
 * @typedef {ChannelMessageEvent | DirectMessageEvent | RequestEvent | NoticeEvent | ClosingEvent
 *   | AmendedEvent} HubEvent
 */

/**
 * The payload of a message on an account's `changes` channel.
 * @typedef {{ channel: string } & (
 *   { change: "updated" } | { change: "removed" } | { change: "read", read: string }
 *   | { change: "silence" } | ({ change: "paged" } & PageEvent)
 * )} ConversationChange
 */

/**
 * `more_ids` are the other alerts that have paged the account at about the same time.
 * @typedef {{
 *   alert_id: number, channel: string, summary: string, priority: number, more_ids?: number[]
 * }} PageEvent
 */

// Records in replies

/** @typedef {"all" | "mentions" | "muted"} NotifyLevel */
/**
 * @typedef {object} ConversationInfo
 * @property {string} channel
 * @property {string} [with] The other account in a direct conversation.
 * @property {boolean} [private]
 * @property {NotifyLevel} notify
 * @property {string} read The read marker.
 * @property {string} [last] The newest message in the counts.
 * @property {number} unread
 * @property {number} mentions
 * @property {number} revision Changes when a message is edited or deleted.
 */
/**
 * `changes` and `direct` are the channels to subscribe to, if the hub stores the conversations.
 * @typedef {{ conversations: ConversationInfo[], changes?: string, direct?: string[] }
 * } ConversationsReply
 */
/**
 * `older` and `until` are the cursors of the adjacent pages.
 * @typedef {{
 *   messages: StoredMessage[], older?: string, until?: string, expired?: boolean,
 *   truncated?: boolean, partition_start?: string, missing?: string[]
 * }} HistoryReply
 */
/**
 * @typedef {object} CommandSpec
 * @property {string} name
 * @property {string[]} aliases
 * @property {string} usage
 * @property {string} description
 * @property {string[]} arguments The JSON keys.
 */
/**
 * @typedef {object} ClientInfo
 * @property {string} client_id
 * @property {string} name
 * @property {string} server
 * @property {string} ip
 * @property {string} encoding
 * @property {string[]} channels
 * @property {number} duration_s
 * @property {string | null} welcome The away message.
 * @property {string} [client] The program name from `hello`.
 * @property {string} [closed_at]
 * @property {string} [reason] Why the connection closed. Starts with the error code, if any.
 */
/**
 * @typedef {object} ChannelInfo
 * @property {string} name
 * @property {string} topic
 * @property {number} subscribers
 * @property {number} messages
 * @property {boolean} durable
 * @property {string} retention Such as `30days/4.0MiB/10000msgs`.
 * @property {boolean} [private]
 * @property {number} [followers] The accounts that have the channel among their conversations.
 */
/**
 * @typedef {object} PersonInfo
 * @property {string} name
 * @property {string} [display_name]
 * @property {boolean} [admin]
 * @property {boolean} [bot] Whether the account appears to be that of a program or a device.
 * @property {boolean} online
 * @property {string} [channel] The channel of the user's direct conversation with the account.
 */
/**
 * @typedef {{
 *   private: boolean, owner?: string, members: string[], may_write?: boolean,
 *   may_set_retention?: boolean
 * }} MembersReply
 */
/**
 * @typedef {{
 *   id: string, token: string, url?: string, label: string, channels: string[], uses: number,
 *   max_uses: number, created_by?: string, expires_at: string
 * }} InviteInfo
 */
/**
 * `data` is absent for long or binary payloads, unless a single channel was requested.
 * @typedef {{
 *   channel: string, bytes: number, at: string, data?: unknown, headers?: Record<string, string>
 * }} RetainedInfo
 */
/**
 * @typedef {object} ServerInfo
 * @property {string} id
 * @property {string} name
 * @property {string} state
 * @property {number} load From 0 to 1.
 * @property {number} clients
 * @property {number} [channels]
 * @property {number} uptime_s
 * @property {boolean} [self] Whether the client is connected to this server.
 */
/**
 * @typedef {{ name: string, role: string, password: boolean, sso?: boolean, second_factor?: boolean }
 * } AccountInfo
 */
/** @typedef {{ address: string, protocol: string, used_at: string }} PasswordUse */
/** @typedef {{ secret: string, uri: string, password_uses: PasswordUse[] }} TotpSetup */
/**
 * @typedef {object} TokenInfo
 * @property {string} id
 * @property {string} account
 * @property {string | null} [label]
 * @property {string[] | null} [restrictions] The scopes. Absent if the token has all account permissions.
 * @property {string} [by] The account that created the token.
 * @property {"session" | "token"} kind
 * @property {boolean} [current] Whether this connection has logged in with it.
 * @property {string} created_at
 * @property {string | null} [used_at]
 * @property {string} [used_from] An IP address.
 * @property {string | null} [expires_at]
 * @property {string} [warning] What it cannot do despite its scopes, and why.
 */
/** @typedef {{ who: string, subject: string, access: string, by?: string, warning?: string }} Rule */
/** @typedef {{ target: string, reason: string, until?: string | null, by?: string }} Ban */
/**
 * @typedef {object} AccessInfo
 * @property {AccountInfo[]} accounts
 * @property {TokenInfo[]} tokens
 * @property {Rule[]} rules
 * @property {Ban[]} [bans]
 */
/** @typedef {{ allowed: boolean, reason: string }} AccessDecision */
/** @typedef {{ priority?: number, hours?: string, tz?: string }} Conditions */
/**
 * What routes and contact methods have in common.
 * @typedef {object} DestinationInfo
 * @property {number} id
 * @property {string} kind
 * @property {string} target With its secret parts masked.
 * @property {"unverified" | "untested" | "ok" | "failing" | "ended"} state
 * @property {number} waiting
 * @property {number} dropped
 * @property {string} [last_dropped_at]
 * @property {string} [added_by]
 * @property {string} [last_success_at]
 * @property {string} [last_error]
 * @property {string} [last_error_at]
 */
/** @typedef {DestinationInfo & Conditions & { source: string }} RouteInfo */
/**
 * @typedef {DestinationInfo & Conditions & { person: string, label?: string, after_s: number }
 * } ContactInfo
 */
/**
 * @typedef {{
 *   contact: ContactInfo, created: boolean, code_sent?: boolean, secret?: string, warning?: string,
 *   topic_url?: string
 * }} ContactReply
 */
/**
 * @typedef {{
 *   kind: "mail" | "twilio" | "pushover" | "telegram", url: string, user?: string, from?: string,
 *   state: "untested" | "ok" | "failing", last_error?: string, checked_at?: string, targets: number
 * }} ProviderInfo
 */
/**
 * @typedef {{
 *   action: "set" | "test" | "delete", kind: string, url?: string, from?: string, dry_run?: boolean
 * }} ProviderArgs
 */
/**
 * @typedef {object} RotationInfo
 * @property {string} name
 * @property {string[]} people
 * @property {number} every_s A multiple of `MONTH_S` stands for calendar months.
 * @property {string} from The local time of the hand-overs, such as `Mon 09:00`.
 * @property {string} tz
 * @property {string} [hours]
 * @property {string} [applies_at] When an edit that is waiting for a hand-over takes effect.
 * @property {ShiftInfo[]} shifts
 * @property {{
 *   id: number, person: string, start: string, end: string, keeps_hours?: boolean
 * }[]} overrides
 * @property {boolean} [unused] Whether no policy names it.
 */
/**
 * @typedef {{
 *   person: string, start: string, end: string, methods: string[], override_id?: number,
 *   replaces?: string
 * }} ShiftInfo
 */
/** @typedef {{ rotation: RotationInfo, changes: string[], warning?: string }} RotationReply */
/**
 * @typedef {Conditions & {
 *   name: string, channels: string[], repeat_s?: number, ack_timeout_s?: number, unused?: boolean,
 *   steps: StepInfo[]
 * }} PolicyInfo
 */
/**
 * `waits_until` is the end of the quiet hours that the alert waits for, instead of skipping the step.
 * @typedef {{ after_s: number, starts_s: number, waits_until?: string, recipients: RecipientInfo[] }
 * } StepInfo
 */
/**
 * @typedef {object} RecipientInfo
 * @property {string} recipient As `policy set` takes it.
 * @property {string} [person]
 * @property {string} [target] An outside target, with its secret parts masked.
 * @property {{ kind: string, starts_s: number }[]} methods
 * @property {Obstacle} [obstacle]
 * @property {string} [last_error] Why an outside target is `failing`. Only admins see it.
 */
/**
 * @typedef {"nobody-on-call" | "off-hours" | "deleted" | "banned" | "cannot-read"
 *   | "no-contact-method" | "below-priority" | "quiet-hours" | "failing"} Obstacle
 */
/**
 * @typedef {{
 *   policy: string, step: number, recipient: string, person?: string, channel: string,
 *   obstacle: Obstacle, impact: "recipient-skipped" | "step-skipped" | "nobody-paged",
 *   from?: string, until?: string
 * }} CoverageProblem
 */
/**
 * Each of `secrets` is a webhook's masked URL, a space, and its signing secret.
 * @typedef {{
 *   policy: PolicyInfo, follows?: string, problems: CoverageProblem[], secrets?: string[],
 *   changes: string[], warning?: string
 * }} PolicyReply
 */
/**
 * @typedef {{
 *   policies: PolicyInfo[], rotations: RotationInfo[], problems: CoverageProblem[],
 *   silenced_until?: string, truncated?: boolean
 * }} OncallReply
 */
/**
 * @typedef {{ route: RouteInfo, created: boolean, secret?: string }} RouteReply
 */
/** @typedef {{ target: string, accepted: boolean, response: string, setting?: string }} TestResult */
/**
 * @typedef {object} AlertInfo
 * @property {number} id
 * @property {string} channel
 * @property {string} key
 * @property {"open" | "acked" | "resolved"} state
 * @property {string} [title]
 * @property {string} text
 * @property {Record<string, string>} [headers] Those of the latest message that opened the alert.
 * @property {number} priority
 * @property {number} count
 * @property {string} opened_by
 * @property {string} opened_at
 * @property {boolean} mine Whether its policy names the user, or it has paged them.
 * @property {string} [acked_by]
 * @property {string} [acked_at]
 * @property {string} [acked_until]
 * @property {string} [resolved_by]
 * @property {string} [resolved_at]
 * @property {string} [silenced_until]
 * @property {string} [silenced_by]
 * @property {"active" | "silenced" | "quiet-hours" | "below-priority" | "nobody"} [paging]
 * @property {string} [next_page_at]
 * @property {boolean} [can_escalate]
 * @property {string} [policy]
 * @property {number} [successor_id] The open alert that has followed this resolved one.
 * @property {AlertEvent[]} [events]
 * @property {DeliveryInfo[]} [deliveries]
 * @property {{ recipient: string, obstacle: Obstacle | "silenced", at: string }[]} [skipped]
 *   The recipient of `silenced` is the account that set the silence.
 */
/**
 * `until` is when an acknowledgment was to expire.
 * @typedef {{
 *   kind: "opened" | "acked" | "still-snoozed" | "reopened" | "escalated" | "resolved" | "note",
 *   by: string, at: string, until?: string, note?: string
 * }} AlertEvent
 */
/**
 * @typedef {object} DeliveryInfo
 * @property {string} [policy] Absent if the alert was only forwarded.
 * @property {string} kind
 * @property {string} [person]
 * @property {"opened" | "escalated" | "repeated" | "acked" | "resolved"} reason
 * @property {"queued" | "retrying" | "waiting" | "accepted" | "bundled" | "failed" | "canceled"} state
 * @property {string} queued_at
 * @property {number} attempts
 * @property {string} [error]
 */
/**
 * With `hours`, the silence recurs, and `since` and `until` are its current or next period.
 * @typedef {{
 *   channel: string, by: string, reason: string, since: string, until: string, hours?: string,
 *   tz?: string, recurs_until?: string
 * }} SilenceInfo
 */
/**
 * `from` and `to` are the first and the last day, such as `2027-01-31`.
 * @typedef {{
 *   from: string, to: string, tz: string, policies: PolicyReport[], incomplete_before?: string,
 *   truncated?: boolean
 * }} ReportReply
 */
/**
 * @typedef {object} PolicyReport
 * @property {string} policy
 * @property {number} alerts
 * @property {Record<string, number>} alerts_per_day Has every day of the period, in order.
 * @property {ResponseTimes} [time_to_ack]
 * @property {ResponseTimes} [time_to_resolve]
 * @property {{ person: string, pages: number, night_pages: number, tz: string }[]} people
 * @property {{ channel: string, key: string, title: string, alerts: number, pages: number }[]} noisiest
 */
/** @typedef {{ count: number, median_s: number, mean_s: number }} ResponseTimes */
/**
 * @typedef {object} MonitorInfo
 * @property {string} channel
 * @property {"ping" | "activity"} kind
 * @property {"new" | "up" | "running" | "late" | "down"} state
 * @property {number} [every_s]
 * @property {string} [cron]
 * @property {string} [tz]
 * @property {number} grace_s
 * @property {number} priority
 * @property {string} created_at
 * @property {string} [owner]
 * @property {string} [last_success_at]
 * @property {string} [deadline]
 * @property {RunInfo[]} [runs]
 * @property {"no-data" | "pending" | "warning"} [substate] Is displayed instead of `state`.
 * @property {string} [problem] Why the monitor is not up, for people.
 * @property {number} [for_s] How long a fault must last before its alert opens.
 * @property {ConditionInfo[]} [conditions]
 * @property {{ address: string, headers?: string[], insecure?: boolean }} [probe] `headers` are names.
 * @property {string} [pattern] The pattern that covers a device without a monitor of its own.
 * @property {boolean} [inherits_schedule] Whether the schedule is that of a pattern.
 * @property {number} [device_count] Only a pattern has it.
 * @property {MonitorInfo[]} [devices] Those that need attention, or all if the pattern was requested.
 * @property {string[]} [exclude]
 */
/**
 * @typedef {object} ConditionInfo
 * @property {string} condition What should hold, in the hub's syntax.
 * @property {string} [field]
 * @property {string} operator
 * @property {string} limit
 * @property {boolean} [is_warning]
 * @property {string} key The key of its alert.
 * @property {boolean} [holds] Absent until there is a verdict.
 * @property {string} [value] The value that gave the verdict.
 * @property {string} [pattern] The pattern that the condition comes from, if it is not the monitor's own.
 */
/**
 * @typedef {object} RunInfo
 * @property {string} at
 * @property {"running" | "success" | "failure" | "timeout" | "missed" | "excused"} status
 * @property {number} [duration_ms]
 */
/**
 * @typedef {{
 *   monitor: MonitorInfo, created: boolean, ping_url?: string, targets: number,
 *   reading?: { channel: string, at: string, data: string }, warning?: string
 * }} MonitorReply
 */

// Commands

/** @typedef {{ name?: string, password?: string, code?: string, token?: string }} Credentials */
/**
 * @typedef {{
 *   group?: string, ack?: boolean, in_flight?: number, wait?: string, attempts?: number
 * }} GroupOptions
 */
/** @typedef {GroupOptions & { channels?: string[], since?: string }} SubscribeArgs */
/** @typedef {{ data: string, headers?: Record<string, string> }} Content */
/**
 * @typedef {{ name: string, password?: string, role?: string, can?: string, dry_run?: boolean }
 * } AccountArgs
 */
/** @typedef {{ target: string, for?: string, reason?: string, dry_run?: boolean }} BanArgs */
/** @typedef {{ token?: string, expires_at?: string, warning?: string }} NewToken */
/** @typedef {{ of?: string, label?: string, expires?: string, can?: string, dry_run?: boolean }} TokenArgs */
/** @typedef {{ label?: string, uses?: string, expires?: string, channels?: string }} InviteArgs */
/**
 * @typedef {{ token: string, name?: string, password?: string, display_name?: string }} SignupArgs
 */
/** @typedef {{ who?: string, permission?: string, subject?: string }} AccessArgs */
/**
 * @typedef {{
 *   action: "ack" | "escalate" | "resolve" | "note", channel: string, alert_id: number, for?: string,
 *   note?: string
 * }} AlertArgs
 */
/** @typedef {{ month?: string, from?: string, to?: string }} ReportPeriod */
/**
 * @typedef {{
 *   channel?: string, kind?: string, every?: string, cron?: string, tz?: string, grace?: string,
 *   priority?: string, for?: string, expect?: string[], warn?: string[], exclude?: string[],
 *   probe?: string, header?: string[], insecure?: boolean, dry_run?: boolean
 * }} MonitorArgs
 */
/** @typedef {{ priority?: string, hours?: string, tz?: string }} ConditionArgs */
/** @typedef {ConditionArgs & { source?: string, target?: string }} RouteArgs */
/**
 * @typedef {{
 *   channel: string, for?: string, from?: string, hours?: string, tz?: string, reason?: string
 * }} SilenceArgs
 */
/**
 * @typedef {ConditionArgs & {
 *   action: "add" | "verify" | "delete" | "test" | "retry", person?: string, target?: string,
 *   after?: string, code?: string, label?: string, dry_run?: boolean
 * }} ContactArgs
 */
/**
 * @typedef {{
 *   action: "set" | "override" | "cancel" | "delete", name: string, people?: string[],
 *   every?: string, from?: string, for?: string, tz?: string, hours?: string, immediately?: boolean,
 *   dry_run?: boolean
 * }} RotationArgs
 */
/**
 * @typedef {ConditionArgs & {
 *   action: "set" | "delete" | "test", name: string, channels?: string[], repeat?: string,
 *   ack_timeout?: string,
 *   steps?: string[], dry_run?: boolean, preview?: { channel: string, priority: number, at?: string }
 * }} PolicyArgs
 */
/**
 * @typedef {{
 *   name: string, server: string, account?: string, servers: string[], needs_setup?: boolean,
 *   limits: { max_frame: number }
 * }} HelloResult
 */
/** @typedef {Record<string, never>} NoArgs */

/**
 * @template Args
 * @template [Result=unknown]
 * @typedef {{ args: Args, result: Result }} Command
 */
/**
 * The arguments and result of each command. The result is `unknown` where the client ignores it.
 * @typedef {object} Commands
 * @property {Command<AccessArgs, Partial<AccessInfo & AccessDecision>>} access
 * @property {Command<AccountArgs & { action: "add" | "change" | "delete" }, { warning?: string }>
 * } account
 * @property {Command<
 *   | AlertArgs
 *   | { action: "open", channel: string, key: string, text: string, priority: string },
 *   { alert: AlertInfo, duplicate?: boolean }
 * >} alert
 * @property {Command<
 *   { state?: "unresolved" | "open" | "resolved" | "all", alert_id?: number, match?: string,
 *     key?: string, search?: string, mine?: boolean, paged?: boolean, limit?: number, after?: string },
 *   { alerts: AlertInfo[], total: number, truncated?: boolean, next?: string, restricted?: boolean }
 * >} alerts
 * @property {Command<Partial<Rule>>} allow
 * @property {Command<BanArgs, { warning?: string }>} ban
 * @property {Command<{ action: "create" | "delete" }, { url: string }>} calendar
 * @property {Command<{ schedule_id: string }>} cancel
 * @property {Command<{ match?: string }, { channels: ChannelInfo[], truncated?: boolean }>} channels
 * @property {Command<{ state?: "closed", limit?: number }, { clients: ClientInfo[] }>} clients
 * @property {Command<ContactArgs, ContactReply & { results: TestResult[] }>} contact
 * @property {Command<
 *   { person?: string }, { contacts: ContactInfo[], available: string[], truncated?: boolean }
 * >} contacts
 * @property {Command<
 *   { action: "add" | "remove", channel: string, notify?: NotifyLevel, read?: string },
 *   ConversationsReply
 * >} conversation
 * @property {Command<{ channel?: string, markers?: Record<string, string> }, ConversationsReply>
 * } conversations
 * @property {Command<{ channel: string, keep?: string, force?: boolean }>} create
 * @property {Command<{ channel: string }>} delete
 * @property {Command<NoArgs>} drain
 * @property {Command<{ channel: string, message_id: string, data: string }>} edit
 * @property {Command<
 *   MonitorArgs & { action: "add" | "regenerate" | "delete" | "forget" }, MonitorReply
 * >} monitor
 * @property {Command<{ match?: string }, { monitors: MonitorInfo[], truncated?: boolean }>
 * } monitors
 * @property {Command<Credentials & { client: string, ids: boolean }, HelloResult>} hello
 * @property {Command<NoArgs, { commands: CommandSpec[] }>} help
 * @property {Command<
 *   { channel: string, limit: number, since?: string, before?: string, after?: string },
 *   HistoryReply
 * >} history
 * @property {Command<InviteArgs & { action: "create" | "delete" }, InviteInfo>} invite
 * @property {Command<NoArgs, { invites: InviteInfo[] }>} invites
 * @property {Command<{ name: string }>} kick
 * @property {Command<Credentials>} login
 * @property {Command<{ channel: string }, MembersReply>} members
 * @property {Command<Content & { to: string }, { channel?: string, id?: string }>} msg
 * @property {Command<{ name: string }, { name: string }>} name
 * @property {Command<{ channel?: string, priority?: string }, OncallReply>} oncall
 * @property {Command<{ password: string }, { warning?: string }>} password
 * @property {Command<ProviderArgs, { warning?: string, results: TestResult[] }>} provider
 * @property {Command<NoArgs, { providers: ProviderInfo[] }>} providers
 * @property {Command<{ name?: string }, { people: PersonInfo[] }>} people
 * @property {Command<NoArgs>} ping
 * @property {Command<PolicyArgs, PolicyReply & { results: TestResult[] }>} policy
 * @property {Command<{
 *   action: "create" | "add" | "remove", channel: string, members: string[], exclusive?: boolean
 * }>} private
 * @property {Command<{ account?: string, display_name: string }>} profile
 * @property {Command<Content & { channel: string }, { id?: string }>} publish
 * @property {Command<NoArgs, { key: string }>} pushkey
 * @property {Command<{ text: string }, { rows: string[] }>} qr
 * @property {Command<{ channel: string, message_id: string }>} read
 * @property {Command<{ channel: string, message_id: string }>} redact
 * @property {Command<ReportPeriod & { tz: string }, ReportReply>} report
 * @property {Command<{ match: string }, { retained: RetainedInfo[] }>} retained
 * @property {Command<RotationArgs, RotationReply>} rotation
 * @property {Command<
 *   { from?: string, for?: string }, { rotations: RotationInfo[], truncated?: boolean }
 * >} rotations
 * @property {Command<
 *   RouteArgs & { action: "add" | "set" | "delete" | "test" | "retry", route_id?: number },
 *   RouteReply & { results: TestResult[] }
 * >} route The result has `results` after `test`, and the other fields after `add` and `set`.
 * @property {Command<NoArgs, { routes: RouteInfo[], truncated?: boolean }>} routes
 * @property {Command<
 *   Omit<Content, "data"> & { data: unknown, channel: string, at: string, key?: string },
 *   { id: string }
 * >} schedule
 * @property {Command<{ match: string }, { schedules: WireMessage[] }>} schedules
 * @property {Command<
 *   {
 *     text: string, channel?: string, from?: string, since?: string, before?: string, limit: number
 *   },
 *   { messages: StoredMessage[], next?: string, incomplete?: boolean }
 * >} search
 * @property {Command<NoArgs, { servers: ServerInfo[] }>} servers
 * @property {Command<NoArgs, { services: { name: string }[] }>} services
 * @property {Command<SilenceArgs>} silence
 * @property {Command<NoArgs, { silences: SilenceInfo[], truncated?: boolean }>} silences
 * @property {Command<NoArgs, { messages_out: number, paging: string, redacted?: boolean }>} stats
 * @property {Command<SubscribeArgs, { id: string, position?: string }>} subscribe
 * @property {Command<TokenArgs & { action: "create" | "delete" | "logout" }, NewToken>} token
 * @property {Command<{ channel: string, topic?: string }, { topic: string }>} topic
 * @property {Command<
 *   { action: "setup" | "on" | "off", secret?: string, code?: string, account?: string },
 *   TotpSetup & { recovery_codes: string[] }
 * >} totp The result has `recovery_codes` after `on`, and the other fields after `setup`.
 * @property {Command<{ target: string }>} unban
 * @property {Command<{ channels: string[] }>} unsubscribe
 * @property {Command<{ kinds: string[] }>} watch
 * @property {Command<{ channel: string }, { clients: ClientInfo[] }>} who
 * @property {Command<{ name: string }, ClientInfo>} whois
 */
/** @typedef {keyof Commands} Op */
/**
 * Sends a command and resolves to its result.
 * @typedef {<O extends Op>(op: O, args?: Commands[O]["args"]) => Promise<Commands[O]["result"]>
 * } Request
 */

export {};
