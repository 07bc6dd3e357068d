//! The command table and parsed commands.
//!
//! The parsers, `help`, completion and the protocol reference are all derived from [`COMMANDS`]. A
//! parsed [`Command`] borrows its arguments from the read buffer.

pub use super::argument::{Arg, ArgKind, Arguments};

use crate::encoding::json;
use crate::names::{closest_match, quote};
use crate::protocol::access::SubjectKind;
use crate::protocol::delivery::PROVIDER_KINDS;
use crate::protocol::error::{Code, ProtocolError};
use crate::protocol::reply::ReplyKind;
use crate::protocol::spec::{
    ContactSpec, Key, MonitorSpec, PolicySpec, RotationSpec, RouteSpec, SilenceSpec, Spec,
};
use std::borrow::Cow;

/// The access that a caller needs for a command, checked before the command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredAccess {
    /// No permission: the command is open to anonymous clients, or affects only the caller's own
    /// state.
    Public,
    /// Read or write permission on at least one channel, service or user.
    AnyPermission,
    /// Read permission on the channels, services or users named in the arguments.
    Read(SubjectKind),
    /// Write permission on the channels, services or users named in the arguments.
    Write(SubjectKind),
    /// The admin role.
    Admin,
}

/// A check or an exemption that applies before a command runs, besides its [`RequiredAccess`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandFlag {
    /// A restricted token or a program's token may use the command. Such a token may work with
    /// messages, but may not manage its account.
    Scripts,
    /// Every form of the command depends on state that all servers share, so it is refused in a
    /// cluster without a shared database.
    SharedDatabase,
    /// The command stores content or sends it to other clients, and counts toward the caller's rate
    /// limit.
    RateLimited,
    /// Like `RateLimited`, but only if the last argument is given. Without it, the command reads.
    RateLimitedIfSet,
}

/// The encodings in which a command is available.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encodings {
    /// Text lines, JSON lines and frames.
    All,
    /// Text lines only.
    TextOnly,
    /// JSON lines and frames only.
    JsonOnly,
}

/// The state that a command affects, which determines how it can be sent over HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Semantics {
    /// The command can be used without side effects, so it may be sent as a `GET` request.
    ReadOnly,
    /// The command changes the hub's state.
    Mutating,
    /// The command depends on the state of its connection, so it is unavailable over plain HTTP.
    ConnectionScoped,
}

/// The definition of a command in [`COMMANDS`].
#[derive(Debug)]
pub struct CommandSpec {
    /// The identifier used for dispatch.
    pub op: Op,
    /// The canonical name, in every encoding.
    pub name: &'static str,
    /// Alternative names, mostly from IRC and similar systems. An alias may have two words. An
    /// alias that starts with `set` requires the command's last argument, and one that starts with
    /// `get` forbids it.
    pub aliases: &'static [&'static str],
    /// The arguments, in the order of the text syntax.
    pub args: &'static [Arg],
    /// Whether any argument is an [`ArgKind::Flag`].
    pub has_flags: bool,
    /// The text syntax of the arguments, without the command name.
    pub usage: &'static str,
    /// A one-line description, shown by `help`.
    pub about: &'static str,
    /// The access that the caller needs.
    pub required_access: RequiredAccess,
    /// The further checks and exemptions that apply before the command runs.
    pub flags: &'static [CommandFlag],
    /// The encodings that support the command.
    pub encodings: Encodings,
    /// The replies that the command can have. `Done` comes last, because any object parses as it.
    pub replies: &'static [ReplyKind],
    /// The state that the command affects.
    pub semantics: Semantics,
}

/// The maximum number of arguments of a command.
pub const MAX_ARGS: usize = {
    let mut max = 0;
    let mut index = 0;
    while index < COMMANDS.len() {
        if COMMANDS[index].args.len() > max {
            max = COMMANDS[index].args.len();
        }
        index += 1;
    }
    max
};

const fn opt(name: &'static str, kind: ArgKind) -> Arg {
    Arg {
        name,
        kind,
        required: false,
    }
}

const fn req(name: &'static str, kind: ArgKind) -> Arg {
    Arg {
        name,
        kind,
        required: true,
    }
}

/// Returns a command's `own` arguments, followed by one for each of a spec's `keys`.
const fn with_keys<const N: usize>(own: &[Arg], keys: &[Key]) -> [Arg; N] {
    let mut args = [opt("", Flag); N];
    let mut index = 0;
    while index < N {
        args[index] = match index.checked_sub(own.len()) {
            Some(key) => opt(keys[key].argument, keys[key].kind),
            None => own[index],
        };
        index += 1;
    }
    args
}

const fn has_flags(args: &[Arg]) -> bool {
    let mut index = 0;
    while index < args.len() {
        if matches!(args[index].kind, ArgKind::Flag) {
            return true;
        }
        index += 1;
    }
    false
}

macro_rules! commands {
    ($($op:ident $name:literal $aliases:tt $usage:literal $about:literal
        [$($arg:expr),*] $(+ $spec:ident,)? $required_access:ident $(($kind:ident))? $(+ $flag:ident)* $($encodings:ident)?
       -> $($reply:ident)|+ $(, $semantics:ident)?;)*) => {
        /// Identifies a command in [`COMMANDS`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[allow(missing_docs)] // documented by the table
        pub enum Op { $($op),* }

        /// All commands. `publish` comes first because lookup is linear and it is the most
        /// frequent.
        pub const COMMANDS: &[CommandSpec] = &[$(CommandSpec {
            op: Op::$op,
            name: $name,
            aliases: &$aliases,
            args: commands!(@args [$($arg),*] $($spec)?),
            has_flags: has_flags(commands!(@args [$($arg),*] $($spec)?)),
            usage: $usage,
            about: $about,
            required_access: RequiredAccess::$required_access $((SubjectKind::$kind))?,
            flags: &[$(CommandFlag::$flag),*],
            encodings: commands!(@encodings $($encodings)?),
            replies: &[$(ReplyKind::$reply),+],
            semantics: commands!(@semantics $($semantics)?),
        }),*];
    };
    (@args $own:tt) => { &$own };
    (@args $own:tt $spec:ident) => {
        &with_keys::<{ $own.len() + $spec::KEYS.len() }>(&$own, $spec::KEYS)
    };
    (@encodings) => { Encodings::All };
    (@encodings $encodings:ident) => { Encodings::$encodings };
    (@semantics) => { Semantics::Mutating };
    (@semantics $semantics:ident) => { Semantics::$semantics };
}

use ArgKind::{Choice, Data, Flag, JsonOnly, RestOfLine, Word, Words};

// Each entry is: `Op` variant, name, [aliases], usage, description, [arguments], optionally `+` and
// a spec whose options are further arguments, required access, each `CommandFlag` after a `+`, and
// optionally the only encoding that supports the command. After the arrow
// come the variants of `Reply`, and the semantics unless they are `Mutating`. A command
// that replies only with its feedback has `Done`.
//
// Some argument names are terse: `once` is an idempotency key, `repeat` marks a retry, `keep` is a
// retention period, `wait` is an ack timeout, and `can` is a list of ACL rules.
commands! {
    Publish "publish" ["pub", "publish_message"] "CHANNEL TEXT…"
        "publish a message to a channel"
        [req("channel", Word), req("data", Data), opt("headers", JsonOnly), opt("reply", JsonOnly),
         opt("once", JsonOnly), opt("repeat", JsonOnly), opt("resume", JsonOnly)]
        Write(Channel) + Scripts -> Published;
    Help "help" [] "[COMMAND|TOPIC|all]" "describe a command, or list commands"
        [opt("command", RestOfLine)] Public + Scripts -> Help, ReadOnly;
    Parse "parse" [] "LINE…" "translate a command from text to JSON, without running it"
        [req("line", RestOfLine)] Public + Scripts -> Parse, ReadOnly;
    Hello "hello" [] "" "set connection options and get the server's limits"
        [opt("name", JsonOnly), opt("token", JsonOnly), opt("password", JsonOnly),
         opt("client", JsonOnly), opt("echo", JsonOnly), opt("heartbeat", JsonOnly),
         opt("follow", JsonOnly), opt("ids", JsonOnly), opt("direct", JsonOnly),
         opt("ordered", JsonOnly), opt("code", JsonOnly), opt("tz", JsonOnly)]
        Public + Scripts JsonOnly -> Hello, ConnectionScoped;
    Name "name" ["nick", "set name", "get name"] "[NEW]" "show or change your name"
        [opt("name", Word)] Public + Scripts + RateLimitedIfSet -> Name, ConnectionScoped;
    Whoami "whoami" [] "" "show the details of your connection" [] Public + Scripts
        -> Whoami, ConnectionScoped;
    Ip "ip" [] "" "show your IP address" [] Public + Scripts -> Ip, ReadOnly;
    Connected "connected" [] "" "show your connection's start time and duration" [] Public + Scripts
        -> Connected, ConnectionScoped;
    Watch "watch" [] "[KIND…]"
        "get a notice when alerts, clients or other lists change, instead of polling them"
        [opt("kinds", Words)] AnyPermission + Scripts -> Done, ConnectionScoped;
    Whois "whois" [] "NAME" "show the details of another client" [req("name", Word)]
        Read(Person) + Scripts -> Whoami, ReadOnly;
    Clients "clients" ["list clients"] "[open|closed|all] [PATTERN]"
        "list connected or disconnected clients; * in PATTERN matches any characters"
        [opt("state", Choice(&["open", "closed", "all"])), opt("match", Word), opt("limit", Flag),
         opt("scope", Flag)] AnyPermission + Scripts -> Clients, ReadOnly;
    Servers "servers" ["list servers"] "" "list the servers in the cluster" [] AnyPermission + Scripts
        -> Servers, ReadOnly;
    Channels "channels" ["listchannels", "list", "list channels"] "[PATTERN]" "list channels"
        [opt("match", Word), opt("configured", JsonOnly), opt("sample", JsonOnly)]
        AnyPermission + Scripts -> Channels, ReadOnly;
    Lookup "lookup" [] "NAME" "show the channel that an MQTT topic such as home/door stands for"
        [req("name", Word)] AnyPermission + Scripts -> Lookup, ReadOnly;
    Create "create" ["createchannel"] "CHANNEL [keep=TIME [force=on]] [TOPIC…]"
        "create a permanent channel; keep=30d makes it durable, and retains its messages for 30 \
         days; force=on lets a shorter retention delete messages at once"
        [req("channel", Word), opt("keep", Flag), opt("force", Flag), opt("topic", RestOfLine),
         opt("dry_run", JsonOnly)]
        Write(Channel) + Scripts + SharedDatabase + RateLimited -> Create;
    Topic "topic" [] "CHANNEL [TOPIC…]" "show or set a channel's topic"
        [req("channel", Word), opt("topic", RestOfLine)]
        Read(Channel) + Scripts + RateLimitedIfSet -> Topic, ReadOnly;
    Delete "delete" ["deletechannel"] "CHANNEL"
        "delete a channel that you created, including its topic and history"
        [req("channel", Word)] Write(Channel) + Scripts + SharedDatabase -> Done;
    Subscribe "subscribe" ["join", "sub"]
        "CHANNEL… [group=NAME [ack=on]] [since=WHEN]"
        "subscribe to channels; * matches one token and > all remaining tokens; group= delivers \
         each message to one member of the group, and ack=on redelivers it until it is \
         acknowledged; since= first replays the messages after a message id, a time or an age \
         such as 10m"
        [opt("channels", Words), opt("channel", JsonOnly), opt("group", Flag), opt("since", Flag),
         opt("ack", Flag), opt("in_flight", Flag), opt("wait", Flag), opt("attempts", Flag)]
        Read(Channel) + Scripts -> Subscribed, ConnectionScoped;
    Unsubscribe "unsubscribe" ["part", "leave"] "CHANNEL…" "unsubscribe from channels"
        [opt("channels", Words), opt("channel", JsonOnly)] Public + Scripts
        -> Subscribed, ConnectionScoped;
    Ack "ack" [] "DELIVERY" "acknowledge a job from a group with ack=on"
        [req("delivery", Word)] Public + Scripts -> Done, ConnectionScoped;
    Nack "nack" [] "DELIVERY [DELAY]"
        "reject a job so that it is redelivered, optionally after DELAY"
        [req("delivery", Word), opt("delay", Word)] Public + Scripts -> Done, ConnectionScoped;
    Working "working" [] "DELIVERY" "extend the ack timeout of a job"
        [opt("delivery", Word), opt("request_id", JsonOnly)] Public + Scripts
        -> Done, ConnectionScoped;
    Release "release" [] "DELIVERY" "hand back a job that you have not started"
        [opt("delivery", Word), opt("request_id", JsonOnly)] Public + Scripts
        -> Done, ConnectionScoped;
    Groups "groups" ["list groups"] "" "list the groups with ack=on and their backlogs"
        [] AnyPermission + Scripts -> Groups, ReadOnly;
    Group "group" [] "delete|retry GROUP CHANNEL"
        "delete a group with ack=on and its jobs, or requeue its dead letters"
        [req("action", Choice(&["delete", "retry"])), req("group", Word), req("channel", Word)]
        Read(Channel) + Scripts + SharedDatabase -> Retry | Done;
    Who "who" ["names"] "CHANNEL" "list a channel's subscribers"
        [req("channel", Word)] Read(Channel) + Scripts -> Clients, ReadOnly;
    Msg "msg" [] "NAME TEXT…" "send a direct message to a client"
        [req("to", Word), req("data", Data), opt("headers", JsonOnly), opt("once", JsonOnly),
         opt("repeat", JsonOnly)] Write(Person) + Scripts + RateLimited -> Msg;
    History "history" [] "CHANNEL [N]"
        "show a channel's latest messages; after=WHEN shows the first messages after a message \
         id, a time or an age, and before=WHEN the last ones before it"
        [req("channel", Word), opt("limit", Word), opt("since", Flag), opt("after", Flag),
         opt("before", Flag)] Read(Channel) + Scripts -> History, ReadOnly;
    Search "search" [] "[channel=PATTERN] [from=NAME] [since=WHEN] [before=WHEN] WORDS…"
        "find the messages that contain all WORDS, newest first, in the channels that you may read"
        [opt("channel", Flag), opt("from", Flag), opt("since", Flag), opt("before", Flag),
         opt("limit", Flag), req("text", RestOfLine)]
        AnyPermission + Scripts + SharedDatabase -> Search, ReadOnly;
    Edit "edit" [] "CHANNEL MESSAGE_ID TEXT…" "replace the text of a message that you sent"
        [req("channel", Word), req("message_id", Word), req("data", Data)]
        AnyPermission + Scripts + SharedDatabase + RateLimited -> Done;
    Redact "redact" [] "CHANNEL MESSAGE_ID"
        "delete a message that you sent, and its attachment; admins can delete any message"
        [req("channel", Word), req("message_id", Word)]
        AnyPermission + Scripts + SharedDatabase + RateLimited -> Done;
    Conversations "conversations" ["unread"] "[CHANNEL]"
        "list your account's conversations with their unread counts"
        [opt("channel", Word), opt("markers", JsonOnly)]
        AnyPermission + Scripts + SharedDatabase -> Conversations, ReadOnly;
    Conversation "conversation" [] "add|remove CHANNEL [notify=all|mentions|muted|unmuted]"
        "add a channel or pattern to your account's conversations, set its notification level, or \
         remove it; unmuted restores the level from before it was muted"
        [req("action", Choice(&["add", "remove"])), req("channel", Word), opt("notify", Flag),
         opt("read", JsonOnly)] AnyPermission + Scripts + RateLimited -> Conversations | Done;
    MarkRead "read" [] "CHANNEL [MESSAGE_ID]"
        "mark a conversation as read on all your devices, up to a message or entirely"
        [req("channel", Word), opt("message_id", Word)] Read(Channel) + Scripts -> Done;
    People "people" ["list people"] "[NAME]" "list the accounts, and whether they are online"
        [opt("name", Word)] AnyPermission + Scripts -> People, ReadOnly;
    Profile "profile" [] "[account=NAME] [DISPLAY_NAME…]"
        "show or set your display name; admins can set that of another account"
        [opt("account", Flag), opt("display_name", RestOfLine)]
        AnyPermission + RateLimitedIfSet -> People;
    Private "private" [] "create|add|remove|off CHANNEL [NAME…]"
        "create a channel that only its members can read, add or remove members, or make it public"
        [req("action", Choice(&["create", "add", "remove", "off"])), req("channel", Word),
         opt("members", Words), opt("replace", JsonOnly), opt("exclusive", JsonOnly)]
        AnyPermission + SharedDatabase + RateLimited -> Members;
    Members "members" [] "CHANNEL"
        "list the members of a private channel, or the accounts that follow a public one"
        [req("channel", Word)] Read(Channel) + Scripts + SharedDatabase -> Members, ReadOnly;
    Schedule "schedule" [] "CHANNEL [key=KEY] WHEN TEXT…"
        "schedule a message; WHEN is a time such as 9:30 or 2026-05-01T09:30:00Z, or a delay such \
         as 20m"
        [req("channel", Word), opt("key", Flag), req("at", Word), req("data", Data),
         opt("headers", JsonOnly), opt("reply", JsonOnly)]
        Write(Channel) + Scripts + SharedDatabase + RateLimited -> Schedule;
    Schedules "schedules" ["list schedules"] "[PATTERN]" "list scheduled messages"
        [opt("match", Word)] AnyPermission + Scripts + SharedDatabase -> Schedules, ReadOnly;
    Cancel "cancel" [] "[SCHEDULE_ID] [channel=CHANNEL key=KEY]"
        "cancel a scheduled message by its id, or by its channel and your key"
        [opt("schedule_id", Word), opt("channel", Flag), opt("key", Flag)]
        AnyPermission + Scripts + SharedDatabase -> Done;
    Route "route" [] "add|set|delete|test|retry SOURCE|ID [TARGET] [OPTION=VALUE…]"
        "forward the messages of a channel or pattern to a target such as a webhook URL or \
         mailto:ADDRESS; the options are priority=, hours=8-22 and tz=; set changes a route; test sends a \
         test notification, and retry sends the waiting ones now, also if the route has ended"
        [req("action", Choice(&["add", "set", "delete", "test", "retry"])), opt("source", Word),
         opt("target", Word), opt("route_id", JsonOnly), opt("dry_run", JsonOnly),
         opt("replace", JsonOnly)] + RouteSpec,
        Admin + SharedDatabase + RateLimited -> Route | Test | Done;
    Routes "routes" ["list routes"] "[PATTERN]"
        "list routes with their backlog, last success and last error; only admins see any"
        [opt("match", Word)] AnyPermission -> Routes, ReadOnly;
    Contact "contact" [] "add|verify|delete|test|retry [TARGET|ID] [CODE] [OPTION=VALUE…]"
        "manage how you are reached, such as mailto:ADDRESS or ntfy; add also changes after=, label=, \
         priority=, hours= and tz=; verify without a CODE sends a new one; admins may name a person="
        [req("action", Choice(&["add", "verify", "delete", "test", "retry"])), opt("person", Flag),
         opt("target", Word), opt("dry_run", Flag), opt("code", Word)] + ContactSpec,
        AnyPermission + SharedDatabase + RateLimited -> Contact | Test | Done;
    Contacts "contacts" ["list contacts"] "[PERSON]"
        "list your contact methods; admins see those of everybody, or of one person"
        [opt("person", Word)] AnyPermission -> Contacts, ReadOnly;
    Provider "provider" [] "set|test|delete mail|twilio|pushover|telegram [URL] [from=SENDER]"
        "set the service through which the hub sends mail or reaches phones; what is left out keeps \
         its value; test sends to a URL such as mailto:ADDRESS; delete takes dry_run=on"
        [req("action", Choice(&["set", "test", "delete"])), req("kind", Choice(PROVIDER_KINDS)),
         opt("url", Word), opt("from", Flag), opt("dry_run", Flag)]
        Admin + SharedDatabase + RateLimited -> Test | Done;
    Providers "providers" ["list providers"] ""
        "list the providers of mail and phone notifications, without their secrets"
        [] Admin -> Providers, ReadOnly;
    Rotation "rotation" [] "set|override|cancel|delete NAME [OPTION=VALUE…] [PERSON…|ID]"
        "let people take turns being on call; set takes every=1w, from=\"Mon 09:00\", tz=, hours=, \
         start= and immediately=on; override puts one person on call from= a time and for= a duration, with \
         hours=off also outside the rotation's hours, and cancel removes an override; dry_run=on only \
         previews"
        [req("action", Choice(&["set", "override", "cancel", "delete"])), req("name", Word),
         opt("for", Flag), opt("immediately", Flag), opt("dry_run", Flag), opt("replace", JsonOnly)]
        + RotationSpec,
        AnyPermission + SharedDatabase + RateLimited -> Rotation | Done;
    Rotations "rotations" ["list rotations"] "[NAME] [from=TIME] [for=TIME]"
        "list rotations with their shifts, by default in the next two weeks"
        [opt("name", Word), opt("from", Flag), opt("for", Flag)] AnyPermission + Scripts
        -> Rotations, ReadOnly;
    Policy "policy" [] "set|delete|test NAME [channels=A,B] [OPTION=VALUE…] [STEP…]"
        "set who is paged for the alerts of some channels; a step is [DELAY=]RECIPIENT,… with \
         person:NAME, rotation:NAME, rotation:NAME+1, admins or an outside target; the options are \
         repeat=, ack_timeout=, priority=, hours= and tz=; dry_run=on only previews"
        [req("action", Choice(&["set", "delete", "test"])), req("name", Word),
         opt("dry_run", Flag), opt("preview", JsonOnly), opt("replace", JsonOnly),
         opt("assume", JsonOnly)] + PolicySpec,
        Admin + SharedDatabase + RateLimited -> Policy | Test | Done;
    Policies "policies" ["list policies"] "" "list the escalation policies" [] AnyPermission + Scripts
        -> Policies, ReadOnly;
    Oncall "oncall" [] "[CHANNEL] [priority=PRIORITY] [at=TIME]"
        "show who is on call, whom an alert would page and how, and what is wrong with that"
        [opt("channel", Word), opt("priority", Flag), opt("at", Flag)] AnyPermission + Scripts
        -> Oncall, ReadOnly;
    Calendar "calendar" [] "create|delete"
        "get the secret URL of your iCalendar feed of all rotations, or revoke it"
        [req("action", Choice(&["create", "delete"]))]
        AnyPermission + SharedDatabase + RateLimited -> Calendar | Done;
    PushKey "pushkey" [] "" "show the public key with which browsers subscribe to Web Push"
        [] AnyPermission + SharedDatabase -> PushKey, ReadOnly;
    Alert "alert" [] "open|ack|escalate|resolve|note CHANNEL [key=KEY] [for=TIME] [TEXT…|KEY]"
        "open an alert with TEXT, or acknowledge or resolve the alert with KEY; escalate starts the \
         next step of its policy now; note adds TEXT to its timeline, as does note= with a change; \
         for= ends an acknowledgment after that time; open also takes title= and priority="
        [req("action", Choice(&["open", "ack", "escalate", "resolve", "note"])), req("channel", Word),
         opt("key", Flag), opt("for", Flag), opt("title", Flag), opt("priority", Flag), opt("note", Flag),
         opt("text", RestOfLine), opt("headers", JsonOnly), opt("alert_id", JsonOnly),
         opt("more_ids", JsonOnly)]
        AnyPermission + Scripts + SharedDatabase + RateLimited -> Alert;
    Alerts "alerts" ["list alerts"] "[PATTERN [KEY]] [state=unresolved|open|resolved|all]"
        "list unresolved alerts, yours and the most urgent first; with a channel and KEY, or \
         alert_id=, show one alert and its timeline"
        [opt("match", Word), opt("key", Word), opt("state", Flag), opt("alert_id", Flag),
         opt("search", Flag), opt("mine", Flag), opt("paged", Flag), opt("limit", Flag),
         opt("after", Flag)]
        AnyPermission + Scripts -> Alerts, ReadOnly;
    Ask "ask" [] ""
        "ask whoever is on call for a channel, or the person @NAME; the same once asks only once"
        [req("channel", JsonOnly), req("text", JsonOnly), req("once", JsonOnly), opt("choices", JsonOnly),
         opt("wait", JsonOnly), opt("headers", JsonOnly)]
        AnyPermission + Scripts + SharedDatabase + RateLimited JsonOnly -> Alert, ConnectionScoped;
    Await "await" [] ""
        "wait up to 10 seconds for the answer to your question, or withdraw it; a question that \
         nobody awaits is withdrawn"
        [req("channel", JsonOnly), req("key", JsonOnly), opt("withdraw", JsonOnly)]
        AnyPermission + Scripts + SharedDatabase + RateLimited JsonOnly -> Alert, ConnectionScoped;
    Answer "answer" [] "ID CHOICE…" "answer the question with this id"
        [req("alert_id", Word), req("choice", RestOfLine)]
        AnyPermission + SharedDatabase + RateLimited -> Alert;
    Report "report" [] "[POLICY] [month=MONTH] [from=DATE] [to=DATE] [tz=ZONE]"
        "count the alerts and pages of a month such as 2027-01, or from one day to another, by \
         escalation policy; the default is the last 30 days"
        [opt("policy", Word), opt("month", Flag), opt("from", Flag), opt("to", Flag), opt("tz", Flag)]
        AnyPermission + Scripts -> Report, ReadOnly;
    Silence "silence" [] "CHANNEL TIME|off [from=TIME|hours=HOURS] [tz=ZONE] [by=NAME] [REASON…]"
        "stop the pages and routes of a channel or pattern for a time such as 2h; subscribers are not \
         affected; from= plans a silence or, with off, cancels that one; with hours=, it recurs for \
         TIME, which may be forever; off lifts your own silence, or with by= that of somebody else"
        [req("channel", Word), opt("for", Word), opt("from", Flag), opt("by", Flag),
         opt("replace", JsonOnly), opt("dry_run", JsonOnly)] + SilenceSpec,
        Read(Channel) + Scripts + SharedDatabase + RateLimited -> Silences | Done;
    Silences "silences" ["list silences"] "" "list the silences that are in effect or planned" []
        AnyPermission + Scripts -> Silences, ReadOnly;
    Monitor "monitor" [] "add|regenerate|delete|forget CHANNEL [OPTION=VALUE…]"
        "open an alert if a job or a device does not report every= so often or at cron= times, if a \
         reading breaks conditions such as expect=\"temp > 2 and temp < 8\", or if the address in \
         probe= fails; add keeps the options that it omits, and off removes one; regenerate replaces \
         the ping URL; forget drops a device of a pattern"
        [req("action", Choice(&["add", "regenerate", "delete", "forget"])), req("channel", Word),
         opt("dry_run", Flag), opt("replace", JsonOnly)] + MonitorSpec,
        AnyPermission + Scripts + SharedDatabase + RateLimited -> Monitor | Done;
    Monitors "monitors" ["list monitors"] "[PATTERN] [span=DURATION]"
        "list monitors with their uptime over 30 days, or over a span of up to 90; with a channel or a \
         monitored pattern, also show its latest runs or its devices"
        [opt("match", Word), opt("span", Flag), opt("after", JsonOnly), opt("configured", JsonOnly)]
        AnyPermission + Scripts -> Monitors, ReadOnly;
    Request "request" ["call"] "SERVICE TEXT…"
        "send a request to a service and wait for the response"
        [req("service", Word), opt("data", Data), opt("timeout_ms", JsonOnly),
         opt("once", JsonOnly), opt("repeat", JsonOnly)] Write(Service) + Scripts -> Request;
    Serve "serve" [] "SERVICE [DESCRIPTION…]"
        "provide a service; requests arrive as events, in text as request ID SERVICE NAME: TEXT"
        [req("service", Word), opt("description", RestOfLine)]
        Read(Service) + Scripts + RateLimited -> Done, ConnectionScoped;
    Unserve "unserve" [] "SERVICE" "stop providing a service" [req("service", Word)] Public + Scripts
        -> Done, ConnectionScoped;
    Respond "respond" [] "REQUEST_ID [TEXT…]" "respond to a request"
        [req("request_id", Word), opt("data", Data), opt("error", JsonOnly)]
        Public + Scripts + RateLimited -> Done, ConnectionScoped;
    Services "services" ["list services"] "" "list available services" [] AnyPermission + Scripts
        -> Services, ReadOnly;
    Reverse "reverse" [] "TEXT…" "reverse a string" [req("text", RestOfLine)] AnyPermission + Scripts
        -> Text, ReadOnly;
    Welcome "welcome" ["motd", "set welcome", "get welcome"] "[scope=server] [TEXT…]"
        "show or set your welcome text, which appears in whois and when a client first messages \
         you; scope=server selects the greeting that all servers send on connect"
        [opt("scope", Flag), opt("text", RestOfLine)]
        AnyPermission + Scripts + RateLimitedIfSet -> Text, ReadOnly;
    Quiet "quiet" [] "on|off" "suppress (on) or restore (off) the ok replies to publishes"
        [req("state", Choice(&["on", "off"]))] Public + Scripts TextOnly -> Done;
    Ping "ping" [] "" "check that the server responds" [] Public + Scripts -> Pong, ReadOnly;
    Stats "stats" [] "" "show this server's statistics" [] AnyPermission + Scripts -> Stats, ReadOnly;
    Close "close" ["quit", "exit", "bye"] "" "close the connection" [] Public + Scripts
        -> Done, ConnectionScoped;
    Login "login" ["operator", "auth"] "NAME PASSWORD"
        "log in with a name and password, or with a token alone; the token in operator.token in \
         the data directory grants admin access"
        [opt("token", Word), opt("password", RestOfLine), opt("name", JsonOnly)] Public + Scripts
        -> Done, ConnectionScoped;
    Access "access" [] "[WHO [read|write SUBJECT]]"
        "list accounts, tokens and rules; with WHO, show that account's permissions; with \
         SUBJECT, explain the access decision"
        [opt("who", Word), opt("permission", Word), opt("subject", Word)] Public + Scripts
        -> Access | Decision, ReadOnly;
    Account "account" [] "add|change|delete NAME [role=admin] [PASSWORD]"
        "add, change or delete an account; dry_run=on only previews"
        [req("action", Choice(&["add", "change", "delete"])), req("name", Word), opt("role", Flag),
         opt("can", Flag), opt("dry_run", Flag), opt("password", RestOfLine)] Admin -> Done;
    Invite "invite" [] "create|delete [uses=N] [expires=TIME] [channels=A,B] [LABEL…|ID]"
        "create an invitation with which N people (default 1) sign up, or delete one by its id"
        [req("action", Choice(&["create", "delete"])), opt("uses", Flag), opt("expires", Flag),
         opt("channels", Flag), opt("label", RestOfLine)] Admin -> Invite | Done;
    Invites "invites" ["list invites"] "" "list the open invitations" [] Admin
        -> Invites, ReadOnly;
    Signup "signup" [] "TOKEN [NAME PASSWORD]"
        "create an account with the token of an invitation; with the token alone, check it"
        [req("token", Word), opt("name", Word), opt("password", RestOfLine),
         opt("display_name", JsonOnly)] Public + Scripts -> Done | Invited;
    Qr "qr" [] "TEXT…" "encode a short text, such as an invitation link, as a QR code"
        [req("text", RestOfLine)] AnyPermission + RateLimited -> Qr;
    Password "password" [] "PASSWORD" "change your password" [req("password", RestOfLine)] Public
        -> Done;
    Totp "totp" [] "setup|on|off [account=NAME] [secret=SECRET] [CODE]"
        "turn two-factor authentication on, with the secret from setup and its current code, or \
         off; admins can turn off that of another account"
        [req("action", Choice(&["setup", "on", "off"])), opt("account", Flag), opt("secret", Flag),
         opt("code", RestOfLine)] Public -> TotpSetup | RecoveryCodes | Done;
    Token "token" [] "create|delete|logout ACCOUNT|ID [expires=TIME] [can=RULE,…] [LABEL…]"
        "create or delete an access token; can=write=builds.> restricts the token to that \
         permission, and admins may supply its secret=; logout ends the account's other sessions"
        [req("action", Choice(&["create", "delete", "logout"])), req("of", Word),
         opt("expires", Flag), opt("can", Flag), opt("secret", Flag), opt("label", RestOfLine),
         opt("dry_run", JsonOnly)] Public -> Token | Done;
    Rekey "rekey" [] "[dry_run=on]"
        "replace the hub's own keys after a backup has leaked, and list the secrets to replace by \
         hand; dry_run=on only previews"
        [opt("dry_run", Flag)] Admin + SharedDatabase -> Rekey;
    Allow "allow" [] "WHO SUBJECT read|write|read-write|none|default"
        "set the access of an account, or of everyone, to a channel, service:NAME or person:NAME; \
         default removes the rule"
        [req("who", Word), req("subject", Word), req("access", Word), opt("dry_run", JsonOnly)]
        Admin -> Done;
    Deny "deny" [] "WHO SUBJECT" "deny access; short for allow WHO SUBJECT none"
        [req("who", Word), req("subject", Word)] Admin -> Done;
    Kick "kick" [] "NAME [REASON…]" "disconnect a client on all servers, or with NAME@SERVER on one"
        [req("name", Word), opt("reason", RestOfLine)] Admin -> Done;
    Ban "ban" [] "NAME|ADDRESS [for=TIME] [REASON…]"
        "ban an account or an IP address; dry_run=on only previews"
        [req("target", Word), opt("for", Flag), opt("dry_run", Flag), opt("reason", RestOfLine)]
        Admin -> Done;
    Unban "unban" [] "NAME|ADDRESS" "lift a ban" [req("target", Word)] Admin -> Done;
    Retained "retained" ["list retained"] "[PATTERN]" "list retained MQTT messages"
        [opt("match", Word)] AnyPermission + Scripts -> Retained, ReadOnly;
    Unretain "unretain" [] "CHANNEL" "delete the retained message of a channel"
        [req("channel", Word)] Admin -> Done;
    Sessions "sessions" ["list sessions"] "[NAME]"
        "list persistent MQTT sessions, optionally by client id or name"
        [opt("name", Word)] Admin -> Sessions, ReadOnly;
    Discard "discard" [] "SESSION_ID" "delete a persistent MQTT session and its queued messages"
        [req("session_id", Word)] Admin -> Done;
    Import "import" [] "" "import messages in the format returned by history"
        [req("messages", JsonOnly)] Admin + SharedDatabase JsonOnly -> Import;
    Drain "drain" [] "[DEADLINE_MS]" "disconnect all clients gracefully, then stop the server"
        [opt("deadline_ms", Word)] Admin -> Done;
    Shutdown "shutdown" [] "[DEADLINE_MS]" "same as drain"
        [opt("deadline_ms", Word)] Admin -> Done;
}

impl Op {
    /// Returns the command's definition.
    pub fn spec(self) -> &'static CommandSpec {
        &COMMANDS[self as usize]
    }
}

impl CommandSpec {
    /// Returns `true` if the command is declared with `flag`.
    pub fn has(&self, flag: CommandFlag) -> bool {
        self.flags.contains(&flag)
    }

    /// Looks up a command by name or alias, ignoring case.
    #[inline]
    pub fn find(word: &str) -> Option<&'static CommandSpec> {
        COMMANDS
            .iter()
            .find(|spec| spec.name == word)
            .or_else(|| COMMANDS.iter().find(|spec| spec.has_name(word)))
    }

    /// Looks up a command by a two-word alias such as `list clients`, ignoring case.
    pub(crate) fn find_two_word_alias(first: &str, second: &str) -> Option<&'static CommandSpec> {
        two_word_aliases(first)
            .find(|(word, _)| word.eq_ignore_ascii_case(second))
            .map(|(_, spec)| spec)
    }

    fn has_name(&self, word: &str) -> bool {
        self.name.eq_ignore_ascii_case(word)
            || self.aliases.iter().any(|a| a.eq_ignore_ascii_case(word))
    }

    /// Returns the error for an unknown command, suggesting a similar name if there is one.
    pub fn unknown_command_error(word: &str) -> ProtocolError {
        let choices: Vec<_> = two_word_aliases(word)
            .map(|(second, _)| format!("{word} {second}"))
            .collect();
        if !choices.is_empty() {
            return ProtocolError::new(
                Code::BadCommand,
                format!("expected {}", choices.join(" or ")),
            );
        }

        let names = COMMANDS
            .iter()
            .flat_map(|spec| std::iter::once(spec.name).chain(spec.aliases.iter().copied()));
        // Never suggest the word that was just rejected.
        let names = names.filter(|name| !name.eq_ignore_ascii_case(word));
        let hint = closest_match(word, names).map(|name| format!("did you mean {name}? "));
        let hint = hint.unwrap_or_default() + "use help to list commands";
        let message = format!("unknown command {}; {hint}", quote(word));
        ProtocolError::new(Code::BadCommand, message)
    }

    /// Returns the error for a missing argument.
    pub(crate) fn missing_argument(&self, name: &str) -> ProtocolError {
        let usage = self.usage_line();
        ProtocolError::bad_argument(format!("{} requires {name}; usage: {usage}", self.name))
    }

    /// Returns the arguments that name a channel, service or user (depending on `kind`) and must
    /// therefore be authorized.
    pub fn subject_args(&self, kind: SubjectKind) -> impl Iterator<Item = &'static Arg> {
        let names: &[&str] = match kind {
            SubjectKind::Channel => &["channel", "channels"],
            SubjectKind::Service => &["service"],
            SubjectKind::Person => &["name", "to"],
        };
        self.args.iter().filter(|arg| names.contains(&arg.name))
    }

    /// Returns the name followed by the argument syntax, for help and error messages.
    pub fn usage_line(&self) -> String {
        match self.usage {
            "" => self.name.to_string(),
            usage => format!("{} {usage}", self.name),
        }
    }
}

/// Returns the second word and the command of each two-word alias that starts with `first`.
pub fn two_word_aliases(
    first: &str,
) -> impl Iterator<Item = (&'static str, &'static CommandSpec)> + '_ {
    COMMANDS.iter().flat_map(move |spec| {
        let pairs = spec
            .aliases
            .iter()
            .filter_map(|alias| alias.split_once(' '));
        pairs
            .filter(move |(word, _)| word.eq_ignore_ascii_case(first))
            .map(move |(_, second)| (second, spec))
    })
}

/// An unparsed argument value, borrowed from the read buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    /// The raw text from a command line.
    Text(&'a str),
    /// A raw, syntactically valid JSON value.
    Json(&'a str),
}

/// A parsed command.
///
/// The parser guarantees that the command exists and that its required arguments are present. The
/// accessors return a `bad-argument` error for a value of the wrong type.
#[derive(Debug, Clone, Copy)]
pub struct Command<'a> {
    /// The command's definition.
    pub spec: &'static CommandSpec,
    /// The raw JSON `id`. `None` for text commands and for commands that expect no reply.
    pub id: Option<&'a str>,
    /// The argument values, in the order of [`CommandSpec::args`].
    pub values: [Option<Value<'a>>; MAX_ARGS],
}

impl<'a> Command<'a> {
    /// Creates the command `op` without an id or arguments.
    pub fn new(op: Op) -> Self {
        Command {
            spec: op.spec(),
            id: None,
            values: [None; MAX_ARGS],
        }
    }

    /// Returns the raw value of an argument. Panics in debug builds if the command does not declare
    /// `name`.
    pub fn value(&self, name: &str) -> Option<Value<'a>> {
        let index = self.spec.args.iter().position(|a| a.name == name);
        debug_assert!(index.is_some(), "{} has no argument {name}", self.spec.name);
        index.and_then(|i| self.values[i])
    }

    /// Returns `true` if an argument is present and is not JSON's `null`.
    pub fn has(&self, name: &str) -> bool {
        !matches!(self.value(name), None | Some(Value::Json("null")))
    }

    /// Returns an optional string argument, unescaped.
    pub fn text(&self, name: &str) -> Result<Option<Cow<'a, str>>, ProtocolError> {
        match self.value(name) {
            None | Some(Value::Json("null")) => Ok(None),
            Some(Value::Text(text)) => Ok(Some(Cow::Borrowed(text))),
            Some(Value::Json(raw)) => json::parse_string(raw)
                .map(Some)
                .ok_or_else(|| self.invalid_argument(name, "a string", raw)),
        }
    }

    /// Returns an optional argument that is a string or, in JSON, also an integer.
    pub fn word(&self, name: &str) -> Result<Option<Cow<'a, str>>, ProtocolError> {
        match self.value(name) {
            Some(Value::Json(raw)) if raw.parse::<i64>().is_ok() => Ok(Some(Cow::Borrowed(raw))),
            _ => self.text(name),
        }
    }

    /// Returns a required string argument, unescaped.
    pub fn required(&self, name: &str) -> Result<Cow<'a, str>, ProtocolError> {
        self.text(name)?.ok_or_else(|| self.missing_argument(name))
    }

    /// Returns an optional non-negative integer argument. It may also be a string.
    pub fn number(&self, name: &str) -> Result<Option<u64>, ProtocolError> {
        match self.value(name) {
            None | Some(Value::Json("null")) => Ok(None),
            Some(Value::Text(raw) | Value::Json(raw)) => raw
                .trim_matches('"')
                .parse()
                .map(Some)
                .map_err(|_| self.invalid_argument(name, "a non-negative integer", raw)),
        }
    }

    /// Returns an optional boolean argument. It may also be a string, and `on` or `off`.
    pub fn flag(&self, name: &str) -> Result<Option<bool>, ProtocolError> {
        match self.value(name) {
            None | Some(Value::Json("null")) => Ok(None),
            Some(Value::Text("on" | "true") | Value::Json("true" | r#""on""# | r#""true""#)) => {
                Ok(Some(true))
            }
            Some(
                Value::Text("off" | "false") | Value::Json("false" | r#""off""# | r#""false""#),
            ) => Ok(Some(false)),
            Some(Value::Text(raw) | Value::Json(raw)) => {
                Err(self.invalid_argument(name, "true or false", raw))
            }
        }
    }

    /// Returns the entry of `choices` that matches an optional argument, ignoring case.
    pub fn choice(
        &self,
        name: &str,
        choices: &[&'static str],
    ) -> Result<Option<&'static str>, ProtocolError> {
        let Some(text) = self.text(name)? else {
            return Ok(None);
        };
        let found = choices
            .iter()
            .find(|c| c.eq_ignore_ascii_case(&text))
            .copied();
        found.map(Some).ok_or_else(|| {
            self.invalid_argument(name, &format!("one of {}", choices.join(", ")), &text)
        })
    }

    /// Returns a list argument: the remaining words in text, or a string or an array of strings in
    /// JSON.
    pub fn words(&self, name: &str) -> Result<Vec<Cow<'a, str>>, ProtocolError> {
        match self.value(name) {
            None | Some(Value::Json("null")) => Ok(Vec::new()),
            Some(Value::Text(text)) => Ok(crate::encoding::text::split_arguments(text)
                .map(Cow::Borrowed)
                .collect()),
            Some(Value::Json(raw)) => json::parse_string_list(raw)
                .ok_or_else(|| self.invalid_argument(name, "a string or an array of strings", raw)),
        }
    }

    /// Rejects a `get …` alias that has a value, and a `set …` alias that lacks one. `spelling` is
    /// the command name as the client sent it.
    #[cold]
    pub(crate) fn check_alias(&self, spelling: &str) -> Result<(), ProtocolError> {
        let Some(last) = self.spec.args.last() else {
            return Ok(());
        };
        let has_value = self.has(last.name);
        let first = spelling.split_ascii_whitespace().next().unwrap_or_default();
        let name = self.spec.name;

        if has_value && first.eq_ignore_ascii_case("get") {
            return Err(ProtocolError::bad_argument(format!(
                "get {name} takes no value; set {name} changes it"
            )));
        }
        if !has_value && first.eq_ignore_ascii_case("set") {
            return Err(ProtocolError::bad_argument(format!(
                "set {name} needs a value; get {name} shows it"
            )));
        }
        Ok(())
    }

    /// Returns the error for a missing argument.
    pub fn missing_argument(&self, name: &str) -> ProtocolError {
        self.spec.missing_argument(name)
    }

    fn invalid_argument(&self, name: &str, expected: &str, actual: &str) -> ProtocolError {
        ProtocolError::bad_argument(format!("{name} must be {expected}, not {}", quote(actual)))
    }
}

impl Arguments for Command<'_> {
    fn has(&self, name: &str) -> bool {
        Command::has(self, name)
    }

    /// Like [`Command::words`], but also accepts a number or a Boolean, and splits a text only if
    /// the argument is [`ArgKind::Words`].
    fn values(&self, name: &str) -> Result<Vec<Cow<'_, str>>, ProtocolError> {
        let is_words = |arg: &Arg| arg.name == name && arg.kind == ArgKind::Words;
        match self.value(name) {
            Some(Value::Text(text)) if !self.spec.args.iter().any(is_words) => {
                Ok(vec![text.into()])
            }
            Some(Value::Json(raw)) if !raw.starts_with(['"', '[', '{', 'n']) => {
                Ok(vec![raw.into()])
            }
            _ => self.words(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_table_is_consistent() {
        let mut seen = std::collections::HashSet::new();
        for spec in COMMANDS {
            for name in std::iter::once(&spec.name).chain(spec.aliases) {
                assert!(seen.insert(*name), "duplicate name: {name}");
                assert_eq!(
                    CommandSpec::find(&name.to_uppercase()).map(|spec| spec.op),
                    Some(spec.op)
                );
            }
        }
    }

    #[test]
    fn unknown_command_suggests_closest_match() {
        assert!(
            CommandSpec::unknown_command_error("subcribe")
                .message
                .contains("did you mean subscribe?")
        );
        assert!(
            !CommandSpec::unknown_command_error("xyzzy")
                .message
                .contains("did you mean")
        );
    }
}
