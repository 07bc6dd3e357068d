//! The command table and parsed commands.
//!
//! The parsers, `help`, completion and the protocol reference are all derived from [`COMMANDS`]. A
//! parsed [`Command`] borrows its arguments from the read buffer.

use crate::access::SubjectKind;
use crate::encoding::json;
use crate::names::{closest_match, quote};
use crate::refusal::{Code, ProtocolError};
use std::borrow::Cow;

/// The syntax of a command argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArgKind {
    /// A single word in text; a string or number in JSON.
    Word,
    /// One of a fixed set of words. In text, an optional choice may be omitted even if other
    /// arguments follow.
    Choice(&'static [&'static str]),
    /// All remaining words in text; a string or an array of strings in JSON.
    Words,
    /// The rest of the line in text; a string in JSON.
    RestOfLine,
    /// A payload: the rest of the line in text; any value in JSON.
    Data,
    /// A `name=VALUE` option in text; a string or number in JSON.
    Flag,
    /// An argument that the text encoding does not support.
    JsonOnly,
}

/// The declaration of a command argument.
#[derive(Debug, Clone, Copy)]
pub struct Arg {
    /// The argument's JSON key.
    pub name: &'static str,
    /// The argument's syntax.
    pub kind: ArgKind,
    /// Whether the command is rejected if the argument is missing.
    pub required: bool,
}

/// The access that a caller needs for a command, checked before the command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredAccess {
    /// No permission: the command is open to anonymous clients, or affects only the caller's own
    /// state.
    Public,
    /// Read or write permission on at least one subject.
    AnyPermission,
    /// Read permission on the subjects named in the arguments.
    Read(SubjectKind),
    /// Write permission on the subjects named in the arguments.
    Write(SubjectKind),
    /// The admin role.
    Admin,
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

/// The definition of a command in [`COMMANDS`].
#[derive(Debug)]
pub struct CommandSpec {
    /// The identifier used for dispatch.
    pub op: Op,
    /// The canonical name, in every encoding.
    pub name: &'static str,
    /// Alternative names, mostly from IRC and similar systems. An alias may have two words: `get …`
    /// forbids the last argument, and `set …` requires it.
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
    /// The encodings that support the command.
    pub encodings: Encodings,
}

/// The maximum number of arguments of a command.
pub const MAX_ARGS: usize = 10;
const _: () = {
    let mut index = 0;
    while index < COMMANDS.len() {
        assert!(COMMANDS[index].args.len() <= MAX_ARGS, "a command has more arguments than fit");
        index += 1;
    }
};

const fn opt(name: &'static str, kind: ArgKind) -> Arg {
    Arg { name, kind, required: false }
}
const fn req(name: &'static str, kind: ArgKind) -> Arg {
    Arg { name, kind, required: true }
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
        [$($arg:expr),*] $required_access:ident $(($kind:ident))? $($encodings:ident)?;)*) => {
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
            args: &[$($arg),*],
            has_flags: has_flags(&[$($arg),*]),
            usage: $usage,
            about: $about,
            required_access: RequiredAccess::$required_access $((SubjectKind::$kind))?,
            encodings: commands!(@encodings $($encodings)?),
        }),*];
    };
    (@encodings) => { Encodings::All };
    (@encodings $encodings:ident) => { Encodings::$encodings };
}

use ArgKind::{Choice, Data, Flag, JsonOnly, RestOfLine, Word, Words};

commands! {
    Publish "publish" ["pub", "publish_message"] "CHANNEL TEXT…"
        "send a message to everyone who is subscribed to a channel"
        [req("channel", Word), req("data", Data), opt("headers", JsonOnly), opt("reply", JsonOnly),
         opt("once", JsonOnly), opt("repeat", JsonOnly), opt("resume", JsonOnly)] Write(Channel);
    Help "help" [] "[VERB]" "list the commands, or explain one" [opt("verb", RestOfLine)] Public;
    Hello "hello" [] "" "introduce yourself and learn the hub's limits"
        [opt("name", JsonOnly), opt("token", JsonOnly), opt("password", JsonOnly), opt("client", JsonOnly),
         opt("echo", JsonOnly), opt("heartbeat", JsonOnly), opt("follow", JsonOnly), opt("ids", JsonOnly),
         opt("direct", JsonOnly), opt("ordered", JsonOnly)] Public JsonOnly;
    Name "name" ["nick", "set name", "get name"] "[NEW]" "show your name, or take a new one" [opt("name", Word)] Public;
    Whoami "whoami" [] "" "show what the hub knows about you" [] Public;
    Ip "ip" [] "" "show your address" [] Public;
    Connected "connected" [] "" "show when you connected, and how long ago" [] Public;
    Whois "whois" [] "NAME" "show what the hub knows about another client" [req("name", Word)] Read(Person);
    Clients "clients" ["list clients"] "[open|closed|all] [PATTERN]"
        "list clients that are connected, or were; * in PATTERN stands for any characters"
        [opt("state", Choice(&["open", "closed", "all"])), opt("match", Word), opt("limit", Flag),
         opt("scope", Flag)] AnyPermission;
    Servers "servers" ["list servers"] "" "list the servers of the cluster" [] AnyPermission;
    Channels "channels" ["listchannels", "list", "list channels"] "[PATTERN]" "list channels" [opt("match", Word)] AnyPermission;
    Create "create" ["createchannel"] "CHANNEL [keep=TIME] [TOPIC…]"
        "create a channel that stays until it is deleted; with keep=30d, each message is on disk before it is acknowledged, and is kept for 30 days"
        [req("channel", Word), opt("keep", Flag), opt("topic", RestOfLine)] Write(Channel);
    Topic "topic" [] "CHANNEL [TOPIC…]" "show or set what a channel is about"
        [req("channel", Word), opt("topic", RestOfLine)] Read(Channel);
    Delete "delete" ["deletechannel"] "CHANNEL" "delete a channel that you made with create, with its topic and history"
        [req("channel", Word)] Write(Channel);
    Subscribe "subscribe" ["join", "sub"]
        "CHANNEL… [group=NAME [ack=on]] [since=WHEN]"
        "receive a channel's messages; * stands for one token, > for all that follow; each message of a group goes to one member, and with ack=on to another one until a member acknowledges it; since=WHEN starts with those after a message's id, a time or an age such as 10m"
        [opt("channels", Words), opt("channel", JsonOnly), opt("group", Flag), opt("since", Flag),
         opt("ack", Flag), opt("in_flight", Flag), opt("wait", Flag), opt("attempts", Flag)] Read(Channel);
    Unsubscribe "unsubscribe" ["part", "leave"] "CHANNEL…" "stop receiving a channel's messages"
        [opt("channels", Words), opt("channel", JsonOnly)] Public;
    Ack "ack" [] "DELIVERY" "say that a message of a group with ack=on is done" [req("delivery", Word)] Public;
    Nack "nack" [] "DELIVERY [DELAY]" "give a message of a group with ack=on back; another member gets it, after DELAY"
        [req("delivery", Word), opt("delay", Word)] Public;
    Working "working" [] "DELIVERY" "ask for more time for a message of a group with ack=on" [req("delivery", Word)] Public;
    Groups "groups" ["list groups"] "" "list the groups with ack=on, and how many messages wait in them" [] AnyPermission;
    Group "group" [] "delete|retry GROUP CHANNEL" "delete a group with ack=on and its jobs, or give its dead letters to its members again"
        [req("action", Choice(&["delete", "retry"])), req("group", Word), req("channel", Word)] Read(Channel);
    Who "who" ["names"] "CHANNEL" "list who receives a channel's messages" [req("channel", Word)] Read(Channel);
    Msg "msg" [] "NAME TEXT…" "send a message to one client"
        [req("to", Word), req("data", Data), opt("once", JsonOnly), opt("repeat", JsonOnly)] Write(Person);
    History "history" [] "CHANNEL [N]" "show a channel's last messages; with after=WHEN, the first ones after a message's id, a time or an age"
        [req("channel", Word), opt("limit", Word), opt("since", Flag), opt("after", Flag)] Read(Channel);
    Schedule "schedule" [] "CHANNEL [key=KEY] WHEN TEXT…"
        "publish a message later; WHEN is a time such as 9:30 or 2026-05-01T09:30:00Z, or how long from now, such as 20m"
        [req("channel", Word), opt("key", Flag), req("at", Word), req("data", Data), opt("headers", JsonOnly),
         opt("reply", JsonOnly)] Write(Channel);
    Schedules "schedules" ["list schedules"] "[PATTERN]" "list the messages that are to be published later" [opt("match", Word)] AnyPermission;
    Cancel "cancel" [] "[SCHEDULE_ID] [channel=CHANNEL key=KEY]" "cancel a message that was to be published later, by its id or your key"
        [opt("schedule_id", Word), opt("channel", Flag), opt("key", Flag)] AnyPermission;
    Request "request" ["call"] "SERVICE TEXT…" "ask a service, and receive its answer"
        [req("service", Word), opt("data", Data), opt("timeout_ms", JsonOnly), opt("once", JsonOnly),
         opt("repeat", JsonOnly)] Write(Service);
    Serve "serve" [] "SERVICE [ABOUT…]" "offer a service; requests come as events, in text as request ID SERVICE NAME: TEXT"
        [req("service", Word), opt("about", RestOfLine)] Read(Service);
    Unserve "unserve" [] "SERVICE" "stop offering a service" [req("service", Word)] Public;
    Respond "respond" [] "REQUEST_ID [TEXT…]" "answer a request"
        [req("request_id", Word), opt("data", Data), opt("error", JsonOnly)] Public;
    Services "services" ["list services"] "" "list the services" [] AnyPermission;
    Reverse "reverse" [] "TEXT…" "reverse a text" [req("text", RestOfLine)] AnyPermission;
    Welcome "welcome" ["motd", "set welcome", "get welcome"] "[scope=server] [TEXT…]"
        "show or set your welcome, shown by whois and to clients that message you for the first time; with scope=server, what all servers greet clients with"
        [opt("scope", Flag), opt("text", RestOfLine)] AnyPermission;
    Quiet "quiet" [] "on|off" "turn the ok lines for publishes off or on"
        [req("state", Choice(&["on", "off"]))] Public TextOnly;
    Ping "ping" [] "" "ask for a sign of life" [] Public;
    Stats "stats" [] "" "show the counters of this server" [] AnyPermission;
    Close "close" ["quit", "exit", "bye"] "" "end the connection" [] Public;
    Login "login" ["operator", "auth"] "NAME PASSWORD"
        "log in, also with a token alone; the one in operator.token in the data folder makes you an admin"
        [opt("token", Word), opt("password", RestOfLine), opt("name", JsonOnly)] Public;
    Access "access" [] "[WHO [read|write SUBJECT]]"
        "list accounts, tokens and rules; with a name, what somebody may do, and with a subject, why"
        [opt("who", Word), opt("right", Word), opt("subject", Word)] Public;
    Account "account" [] "add|change|delete NAME [role=admin] [PASSWORD]" "add, change or delete an account"
        [req("action", Choice(&["add", "change", "delete"])), req("name", Word), opt("role", Flag), opt("can", Flag),
         opt("password", RestOfLine)] Admin;
    Password "password" [] "PASSWORD" "change your password" [req("password", RestOfLine)] Public;
    Token "token" [] "create|delete ACCOUNT|ID [expires=TIME] [can=RULE,…] [LABEL…]"
        "create a token for an account, or delete one; with can=write=builds.> it may do no more than that"
        [req("action", Choice(&["create", "delete"])), req("of", Word), opt("expires", Flag), opt("can", Flag),
         opt("label", RestOfLine)] Public;
    Allow "allow" [] "WHO SUBJECT read|write|read-write|none|default"
        "say what an account, or everyone, may do with a channel, service:NAME or person:NAME; default removes the rule"
        [req("who", Word), req("subject", Word), req("access", Word)] Admin;
    Deny "deny" [] "WHO SUBJECT" "the same as allow WHO SUBJECT none" [req("who", Word), req("subject", Word)] Admin;
    Kick "kick" [] "NAME [REASON…]" "close the connections of a client" [req("name", Word), opt("reason", RestOfLine)] Admin;
    Ban "ban" [] "NAME|ADDRESS [for=TIME] [REASON…]" "keep an account or an address out"
        [req("whom", Word), opt("for", Flag), opt("reason", RestOfLine)] Admin;
    Unban "unban" [] "NAME|ADDRESS" "take a ban back" [req("whom", Word)] Admin;
    Retained "retained" ["list retained"] "[PATTERN]" "list the retained messages of MQTT" [opt("match", Word)] Admin;
    Unretain "unretain" [] "CHANNEL" "delete the retained message of a channel" [req("channel", Word)] Admin;
    Sessions "sessions" ["list sessions"] "[NAME]" "list the persistent sessions of MQTT, or those of a client id or name"
        [opt("name", Word)] Admin;
    Discard "discard" [] "SESSION_ID" "delete a persistent session of MQTT with its messages" [req("session_id", Word)] Admin;
    Import "import" [] "" "add messages of an earlier time, as history has them" [req("messages", JsonOnly)] Admin JsonOnly;
    Drain "drain" [] "[DEADLINE_MS]" "send all clients away, then stop the server"
        [opt("deadline_ms", Word)] Admin;
    Shutdown "shutdown" [] "[DEADLINE_MS]" "the same as drain"
        [opt("deadline_ms", Word)] Admin;
}

impl CommandSpec {
    /// Looks up a command by name or alias, ignoring case.
    #[inline]
    pub fn find(word: &str) -> Option<&'static CommandSpec> {
        COMMANDS.iter().find(|spec| spec.name == word).or_else(|| COMMANDS.iter().find(|spec| spec.has_name(word)))
    }

    /// Looks up a command by a two-word alias such as `list clients`, ignoring case.
    pub(crate) fn find_two_word_alias(first: &str, second: &str) -> Option<&'static CommandSpec> {
        two_word_aliases(first).find(|(word, _)| word.eq_ignore_ascii_case(second)).map(|(_, spec)| spec)
    }

    fn has_name(&self, word: &str) -> bool {
        self.name.eq_ignore_ascii_case(word) || self.aliases.iter().any(|a| a.eq_ignore_ascii_case(word))
    }

    /// Returns the error for an unknown command, suggesting a similar name if there is one.
    pub fn unknown_command_error(word: &str) -> ProtocolError {
        let choices: Vec<_> = two_word_aliases(word).map(|(second, _)| format!("{word} {second}")).collect();
        if !choices.is_empty() {
            return ProtocolError::new(Code::BadCommand, format!("expected {}", choices.join(" or ")));
        }
        let names = COMMANDS.iter().flat_map(|spec| std::iter::once(spec.name).chain(spec.aliases.iter().copied()));
        // Do not suggest the input itself: `hello` is a command, but not in the text encoding.
        let names = names.filter(|name| !name.eq_ignore_ascii_case(word));
        ProtocolError::new(
            Code::BadCommand,
            match closest_match(word, names) {
                Some(name) => {
                    format!("there is no command {}; did you mean {name}? help lists all", quote(word))
                }
                None => format!("there is no command {}; help lists all", quote(word)),
            },
        )
    }

    /// Returns the arguments that name subjects of the given kind, for authorization.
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
pub fn two_word_aliases(first: &str) -> impl Iterator<Item = (&'static str, &'static CommandSpec)> + '_ {
    COMMANDS.iter().flat_map(move |spec| {
        let pairs = spec.aliases.iter().filter_map(|alias| alias.split_once(' '));
        pairs.filter(move |(word, _)| word.eq_ignore_ascii_case(first)).map(move |(_, second)| (second, spec))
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
    /// Returns the raw value of an argument. Panics in debug builds if the command does not declare
    /// `name`.
    pub fn value(&self, name: &str) -> Option<Value<'a>> {
        let index = self.spec.args.iter().position(|a| a.name == name);
        debug_assert!(index.is_some(), "{} has no argument {name}", self.spec.name);
        index.and_then(|i| self.values[i])
    }

    /// Returns an optional string argument, unescaped.
    pub fn text(&self, name: &str) -> Result<Option<Cow<'a, str>>, ProtocolError> {
        match self.value(name) {
            None | Some(Value::Json("null")) => Ok(None),
            Some(Value::Text(text)) => Ok(Some(Cow::Borrowed(text))),
            Some(Value::Json(raw)) => {
                json::parse_string(raw).map(Some).ok_or_else(|| self.invalid_argument(name, "a string", raw))
            }
        }
    }

    /// Returns a required string argument, unescaped.
    pub fn required(&self, name: &str) -> Result<Cow<'a, str>, ProtocolError> {
        self.text(name)?.ok_or_else(|| self.missing_argument(name))
    }

    /// Returns an optional non-negative integer argument.
    pub fn number(&self, name: &str) -> Result<Option<u64>, ProtocolError> {
        match self.value(name) {
            None | Some(Value::Json("null")) => Ok(None),
            Some(Value::Text(raw) | Value::Json(raw)) => {
                raw.parse().map(Some).map_err(|_| self.invalid_argument(name, "a whole number from 0", raw))
            }
        }
    }

    /// Returns an optional boolean argument. The text encoding also accepts `on` and `off`.
    pub fn flag(&self, name: &str) -> Result<Option<bool>, ProtocolError> {
        match self.value(name) {
            None | Some(Value::Json("null")) => Ok(None),
            Some(Value::Text("on" | "true") | Value::Json("true")) => Ok(Some(true)),
            Some(Value::Text("off" | "false") | Value::Json("false")) => Ok(Some(false)),
            Some(Value::Text(raw) | Value::Json(raw)) => Err(self.invalid_argument(name, "true or false", raw)),
        }
    }

    /// Returns the entry of `choices` that matches an optional argument, ignoring case.
    pub fn choice(&self, name: &str, choices: &[&'static str]) -> Result<Option<&'static str>, ProtocolError> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let found = choices.iter().find(|c| c.eq_ignore_ascii_case(&text)).copied();
        found.map(Some).ok_or_else(|| self.invalid_argument(name, &format!("one of {}", choices.join(", ")), &text))
    }

    /// Returns a list argument: the remaining words in text, or a string or an array of strings in
    /// JSON.
    pub fn words(&self, name: &str) -> Result<Vec<Cow<'a, str>>, ProtocolError> {
        match self.value(name) {
            None | Some(Value::Json("null")) => Ok(Vec::new()),
            Some(Value::Text(text)) => {
                Ok(crate::encoding::text::split_arguments(text).map(Cow::Borrowed).collect())
            }
            Some(Value::Json(raw)) => {
                json::parse_string_list(raw).ok_or_else(|| self.invalid_argument(name, "a string or an array of strings", raw))
            }
        }
    }

    /// Rejects `get …` with a value and `set …` without one. `spelling` is the command name as the
    /// client sent it.
    #[cold]
    pub(crate) fn check_alias(&self, spelling: &str) -> Result<(), ProtocolError> {
        let Some(last) = self.spec.args.last() else { return Ok(()) };
        let has_value = !matches!(self.value(last.name), None | Some(Value::Json("null")));
        let first = spelling.split_ascii_whitespace().next().unwrap_or_default();
        let name = self.spec.name;
        if has_value && first.eq_ignore_ascii_case("get") {
            return Err(ProtocolError::bad_argument(format!("get {name} takes no value; set {name} changes it")));
        }
        if !has_value && first.eq_ignore_ascii_case("set") {
            return Err(ProtocolError::bad_argument(format!("set {name} needs a value; get {name} shows it")));
        }
        Ok(())
    }

    /// Returns the error for a missing argument.
    pub fn missing_argument(&self, name: &str) -> ProtocolError {
        ProtocolError::bad_argument(format!("{} needs {name}: {}", self.spec.name, self.spec.usage_line()))
    }

    fn invalid_argument(&self, name: &str, expected: &str, actual: &str) -> ProtocolError {
        ProtocolError::bad_argument(format!("{name} must be {expected}, not {}", quote(actual)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_table_is_consistent() {
        let mut seen = std::collections::HashSet::new();
        for spec in COMMANDS {
            assert!(spec.args.len() <= MAX_ARGS, "{}", spec.name);
            for name in std::iter::once(&spec.name).chain(spec.aliases) {
                assert!(seen.insert(*name), "{name} stands twice");
                assert_eq!(CommandSpec::find(&name.to_uppercase()).map(|spec| spec.op), Some(spec.op));
            }
        }
    }

    #[test]
    fn unknown_command_suggests_closest_match() {
        assert!(CommandSpec::unknown_command_error("subcribe").message.contains("did you mean subscribe?"));
        assert!(!CommandSpec::unknown_command_error("xyzzy").message.contains("did you mean"));
    }
}
