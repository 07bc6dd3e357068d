//! Parses an input line into a [`ParsedLine`].
//!
//! Commands and their arguments are defined by the hub's command table and by [`LOCAL_COMMANDS`].

use crate::alerts;
use crate::local_commands::{LOCAL_COMMANDS, LocalCommand, LocalOp};
use crate::upload::split_path;
use hubbub_shared::encoding::text;
use hubbub_shared::names::{ChannelName, ClientName, Pattern, closest_match, quote};
use hubbub_shared::protocol::access::TOKEN_PREFIX;
use hubbub_shared::protocol::command::{
    ArgKind, COMMANDS, Command, CommandSpec, Encodings, Op, RequiredAccess, Value as Raw,
    two_word_aliases,
};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use serde_json::{Map, Value};

/// Determines how commands are distinguished from message text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InputMode {
    /// Only lines with a leading `/` are commands.
    Interactive,
    /// Lines that start with `/` or with a command name are commands.
    Script,
}

/// The recipient of message text.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Addressee {
    /// A channel, by name.
    Channel(String),
    /// A single user, as `NAME` or `NAME@SERVER`.
    User(String),
}

/// The session state that affects how a line is parsed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ParseContext<'a> {
    /// The recipient of lines that are not commands.
    pub target: Option<&'a Addressee>,
    pub mode: InputMode,
    /// The subscribed patterns.
    pub joined: &'a [String],
}

/// A parsed input line.
#[derive(Debug, PartialEq)]
pub(crate) enum ParsedLine {
    /// A blank line.
    Empty,
    /// Publishes text to a channel.
    Publish {
        channel: String,
        text: String,
    },
    /// Subscribes to the patterns. The last one without wildcards becomes the [`Addressee`].
    Join {
        patterns: Vec<Pattern>,
        group: Option<String>,
    },
    /// Unsubscribes from the patterns (`/part`, as on IRC).
    Part {
        patterns: Vec<Pattern>,
    },
    /// Registers a service.
    Serve {
        service: String,
        description: String,
    },
    /// Unregisters a service.
    Unserve {
        service: String,
    },
    /// Responds to a request to one of this session's services.
    Respond {
        request_id: String,
        text: String,
    },
    /// Acknowledges the pages that the session has shown.
    AckPages,
    /// Suppresses or restores publish confirmations.
    Quiet(bool),
    /// Changes the target, and sends `text` to it if given.
    SwitchTarget {
        target: Addressee,
        text: Option<String>,
    },
    /// Closes the direct conversation with a user.
    CloseDirect {
        user: String,
    },
    /// Sends the file at `path` to `target`, with the message `text`.
    Upload {
        target: Addressee,
        path: String,
        text: String,
    },
    /// A command that only the full-screen interface implements, and its arguments.
    Local(LocalOp, String),
    /// Any other command, which is forwarded to the hub.
    Forward(HubCommand),
    Quit,
}

/// A command to forward to the hub.
#[derive(Debug, PartialEq)]
pub(crate) struct HubCommand {
    pub op: Op,
    /// The command name on the wire.
    pub name: &'static str,
    pub args: Map<String, Value>,
    /// Whether the command requires operator access.
    pub requires_operator: bool,
}

impl HubCommand {
    /// Returns a string argument, or `""` if it is absent.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.args.get(name).and_then(Value::as_str).unwrap_or("")
    }
}

/// Parses one line of input.
pub(crate) fn parse_line(
    line: &str,
    context: ParseContext<'_>,
) -> Result<ParsedLine, ProtocolError> {
    if line.trim().is_empty() {
        return Ok(ParsedLine::Empty);
    }

    // As on IRC, `//` escapes a leading slash.
    if let Some(text) = line.strip_prefix("//") {
        return send_to_target(&format!("/{text}"), context);
    }

    let word = first_word(line);
    let is_command = match context.mode {
        InputMode::Interactive => line.starts_with('/'),
        InputMode::Script => {
            let (spec, ..) = text::split_command(line);
            // JSON-only commands do not count, because a word such as `hello` is far more likely to
            // be message text.
            line.trim_start().starts_with('/')
                || spec.is_some_and(|spec| spec.encodings != Encodings::JsonOnly)
        }
    };
    if !is_command {
        return match (context.mode, context.target) {
            // There is no target to send text to, so the line must be a mistyped command.
            (InputMode::Script, None) => Err(CommandSpec::unknown_command_error(word)),
            _ => send_to_target(line, context),
        };
    }

    let local = LocalCommand::find(word.trim_start_matches('/'));
    match local.filter(|local| !local.shortens_hub_command()) {
        Some(local) => local_action(local, line.trim_start()[word.len()..].trim(), context),
        None if context.mode == InputMode::Interactive && command_op(line).is_none() => {
            Err(unknown_command(word))
        }
        // Accept and ignore an IRC-style reason after `/quit`.
        None if context.mode == InputMode::Interactive && command_op(word) == Some(Op::Close) => {
            Ok(ParsedLine::Quit)
        }
        None if line.trim_end() == alerts::ACK_PAGES => Ok(ParsedLine::AckPages),
        None => {
            let expanded = insert_current_channel(line, context);
            to_action(&text::parse(expanded.as_deref().unwrap_or(line))?, context)
        }
    }
}

/// Returns the account name if `line` is `/login NAME` without a password, so that the caller can
/// prompt for it.
pub(crate) fn needs_password_prompt(line: &str) -> Option<&str> {
    let mut words = line.strip_prefix('/')?.split_ascii_whitespace();
    let command = words.next()?;
    let name = words.next()?;
    let is_bare_login = words.next().is_none() && command_op(command) == Some(Op::Login);
    (is_bare_login && !is_token(name)).then_some(name)
}

/// Returns `true` if `word` looks like an account token (`tk_…`) or the operator token (64 hex
/// digits).
fn is_token(word: &str) -> bool {
    word.starts_with(TOKEN_PREFIX)
        || word.len() == 64 && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Builds the error for an unknown slash command, suggesting the closest match.
fn unknown_command(word: &str) -> ProtocolError {
    let hub_names = COMMANDS
        .iter()
        .filter(|spec| spec.encodings != Encodings::JsonOnly);
    let hub_names =
        hub_names.flat_map(|spec| std::iter::once(spec.name).chain(spec.aliases.iter().copied()));
    let local_names = LOCAL_COMMANDS
        .iter()
        .flat_map(|local| std::iter::once(local.name).chain(local.aliases.iter().copied()));
    let word = word.trim_start_matches('/');
    // If `word` starts a two-word command, use the hub's error message, which lists the valid
    // forms.
    if two_word_aliases(word).next().is_some() {
        return CommandSpec::unknown_command_error(word);
    }
    let suggestion = match closest_match(word, hub_names.chain(local_names)) {
        Some(name) => format!("did you mean /{name}? "),
        None => String::new(),
    };
    let quoted = quote(&format!("/{word}"));
    ProtocolError::new(
        Code::BadCommand,
        format!(
            "unknown command {quoted}; {suggestion}/help lists commands, // escapes a leading slash"
        ),
    )
}

fn command_op(line: &str) -> Option<Op> {
    text::split_command(line).0.map(|spec| spec.op)
}

fn first_word(line: &str) -> &str {
    line.split_ascii_whitespace().next().unwrap_or_default()
}

fn send_to_target(text: &str, context: ParseContext<'_>) -> Result<ParsedLine, ProtocolError> {
    Ok(send_action(require_target(context)?, text))
}

fn require_target(context: ParseContext<'_>) -> Result<&Addressee, ProtocolError> {
    context.target.ok_or_else(|| {
        let message = "no recipient: switch to a channel with /join CHANNEL, or to a user with \
                       /query NAME";
        ProtocolError::new(Code::NotSubscribed, message)
    })
}

/// Returns the action that sends `text` to `target`.
pub(crate) fn send_action(target: &Addressee, text: &str) -> ParsedLine {
    match target {
        Addressee::Channel(channel) => ParsedLine::Publish {
            channel: channel.clone(),
            text: text.to_owned(),
        },
        Addressee::User(name) => {
            let args = [("to", name.as_str()), ("data", text)];
            let args = args.map(|(key, value)| (key.to_owned(), Value::from(value)));
            ParsedLine::Forward(HubCommand {
                op: Op::Msg,
                name: "msg",
                args: args.into_iter().collect(),
                requires_operator: false,
            })
        }
    }
}

fn local_action(
    local: &'static LocalCommand,
    rest: &str,
    context: ParseContext<'_>,
) -> Result<ParsedLine, ProtocolError> {
    if local.requires_args() && rest.is_empty() {
        let message = format!("usage: /{}", local.usage_line());
        return Err(ProtocolError::bad_argument(message));
    }
    Ok(match local.op {
        // As in XEP-0245, the `/me` prefix is sent as part of the message text, so it needs no
        // protocol support.
        LocalOp::Me => return send_to_target(&format!("/me {rest}"), context),
        LocalOp::Query => {
            let (name, text) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
            let text = Some(text.trim())
                .filter(|text| !text.is_empty())
                .map(str::to_owned);
            ParsedLine::SwitchTarget {
                target: Addressee::User(parse_user(name)?),
                text,
            }
        }
        LocalOp::Upload => {
            let (path, text) = split_path(rest);
            ParsedLine::Upload {
                target: require_target(context)?.clone(),
                path: path.to_owned(),
                text: text.to_owned(),
            }
        }
        op => ParsedLine::Local(op, rest.to_owned()),
    })
}

/// Validates a user name of the form `NAME` or `NAME@SERVER`.
pub(crate) fn parse_user(name: &str) -> Result<String, ProtocolError> {
    let (client, server) = name.split_once('@').unwrap_or((name, ""));
    ClientName::parse(client)?;
    let is_valid_server = server.bytes().all(|b| b.is_ascii_graphic());
    if is_valid_server && !name.ends_with('@') {
        return Ok(name.to_owned());
    }
    let message = format!("invalid name {}: expected NAME@SERVER", quote(name));
    Err(ProtocolError::new(Code::BadName, message))
}

/// Converts a parsed hub command into the action that executes it.
fn to_action(
    command: &Command<'_>,
    context: ParseContext<'_>,
) -> Result<ParsedLine, ProtocolError> {
    let optional = |name: &str| command.text(name).map(|t| t.map(|t| t.into_owned()));
    let required = |name: &str| command.required(name).map(|t| t.into_owned());
    Ok(match command.spec.op {
        Op::Subscribe => {
            let patterns = parse_patterns(command)?;
            if patterns.is_empty() {
                return Err(command.missing_argument("channels"));
            }
            ParsedLine::Join {
                patterns,
                group: optional("group")?,
            }
        }
        Op::Unsubscribe => {
            let mut patterns = parse_patterns(command)?;
            if patterns.is_empty() {
                match context.target {
                    None => return Err(command.missing_argument("channels")),
                    Some(Addressee::Channel(channel)) => patterns.push(Pattern::parse(channel)?),
                    Some(Addressee::User(user)) => {
                        return Ok(ParsedLine::CloseDirect { user: user.clone() });
                    }
                }
            }
            ParsedLine::Part { patterns }
        }
        Op::Serve => ParsedLine::Serve {
            service: required("service")?,
            description: optional("description")?.unwrap_or_default(),
        },
        Op::Unserve => ParsedLine::Unserve {
            service: required("service")?,
        },
        Op::Respond => ParsedLine::Respond {
            request_id: required("request_id")?,
            text: optional("data")?.unwrap_or_default(),
        },
        // A leading `#` addresses a channel.
        Op::Msg if required("to")?.starts_with('#') => ParsedLine::Publish {
            channel: required("to")?.trim_start_matches('#').to_owned(),
            text: optional("data")?.unwrap_or_default(),
        },
        Op::Quiet => ParsedLine::Quiet(command.flag("state")?.unwrap_or(true)),
        Op::Close => ParsedLine::Quit,
        op => ParsedLine::Forward(HubCommand {
            op,
            name: command.spec.name,
            args: json_arguments(command),
            requires_operator: command.spec.required_access == RequiredAccess::Admin
                || matches!(op, Op::Routes | Op::Contact | Op::Contacts | Op::Rotation)
                || sets_server_welcome(command),
        }),
    })
}

/// Inserts the current channel into a command that omits it, such as `/who`, `/topic TEXT`,
/// `/history 20` or `/alert ack`.
fn insert_current_channel(line: &str, context: ParseContext<'_>) -> Option<String> {
    if context.mode != InputMode::Interactive {
        return None;
    }
    let mut words = text::split_arguments(line);
    let command = words.next()?;
    let first = words.next();
    let op = command_op(command)?;
    if op == Op::Ack && !matches!(context.target, Some(Addressee::Channel(_))) {
        return Some(format!("alert ack {}", text::split_command(line).2));
    }
    let current = match context.target? {
        Addressee::Channel(name) => name.clone(),
        Addressee::User(name) if matches!(op, Op::History | Op::MarkRead) => format!("@{name}"),
        Addressee::User(_) => return None,
    };
    let channel = text::quoted(&current);
    let limit = first.filter(|word| op == Op::History && word.bytes().all(|b| b.is_ascii_digit()));
    match (op, first, limit, words.next()) {
        (Op::Who | Op::Members | Op::Topic | Op::History | Op::MarkRead, None, ..) => {
            Some(format!("{command} {channel}"))
        }
        (_, _, Some(number), None) => Some(format!("{command} {channel} {number}")),
        (Op::Ack | Op::Alert | Op::Silence, ..) => {
            alerts::expand(op, text::split_command(line).2, &current, context.joined)
        }
        // As on IRC: `/topic We are late today` sets the topic of the current channel.
        (Op::Topic, Some(first), _, Some(_))
            if !first.starts_with('#') && !context.joined.iter().any(|j| j == first) =>
        {
            let topic = line.trim_start()[command.len()..].trim();
            Some(format!("{command} {channel} {topic}"))
        }
        _ => None,
    }
}

/// Returns `true` if `command` sets the server's welcome text (`welcome scope=server TEXT`). This
/// is the only form of `welcome` that requires operator access.
fn sets_server_welcome(command: &Command<'_>) -> bool {
    let arg = |name| command.value(name);
    command.spec.op == Op::Welcome
        && arg("scope") == Some(Raw::Text("server"))
        && arg("text").is_some()
}

fn parse_patterns(command: &Command<'_>) -> Result<Vec<Pattern>, ProtocolError> {
    command
        .words("channels")?
        .iter()
        .map(|word| Pattern::parse(word))
        .collect()
}

/// Returns the last pattern that has no wildcards, as a channel name.
pub(crate) fn last_channel(patterns: &[Pattern]) -> Option<ChannelName> {
    patterns.iter().rev().find_map(Pattern::to_channel)
}

/// The arguments that are sent as JSON numbers. Other arguments remain strings even if they look
/// numeric, because a client can be named `7`.
const NUMERIC_ARGS: &[&str] = &["limit", "deadline_ms", "alert_id"];

fn json_arguments(command: &Command<'_>) -> Map<String, Value> {
    let mut args = Map::new();
    for (arg, value) in command.spec.args.iter().zip(&command.values) {
        let Some(Raw::Text(text)) = value else {
            continue;
        };
        let value = match text.parse::<u64>() {
            Ok(number) if NUMERIC_ARGS.contains(&arg.name) => Value::from(number),
            _ if arg.kind == ArgKind::Words => text::split_arguments(text).collect(),
            _ => Value::from(*text),
        };
        args.insert(arg.name.to_owned(), value);
    }
    args
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    fn ops_channel() -> Addressee {
        Addressee::Channel("ops".into())
    }

    fn with_target(target: &Addressee, mode: InputMode) -> ParseContext<'_> {
        ParseContext {
            target: Some(target),
            mode,
            joined: &[],
        }
    }

    fn without_target(mode: InputMode) -> ParseContext<'static> {
        ParseContext {
            target: None,
            mode,
            joined: &[],
        }
    }

    fn parse(line: &str) -> ParsedLine {
        parse_line(line, with_target(&ops_channel(), InputMode::Interactive)).unwrap()
    }

    /// Returns the name, the arguments and `requires_operator` of the hub command that `line`
    /// produces.
    fn forwarded(line: &str) -> (&'static str, Value, bool) {
        match parse(line) {
            ParsedLine::Forward(command) => (
                command.name,
                Value::Object(command.args),
                command.requires_operator,
            ),
            other => panic!("{line}: {other:?}"),
        }
    }

    fn publish(text: &str) -> ParsedLine {
        ParsedLine::Publish {
            channel: "ops".into(),
            text: text.into(),
        }
    }

    #[test]
    fn interactive_commands_require_slash() {
        assert_eq!(parse("who is there?"), publish("who is there?"));
        assert_eq!(parse("//etc/passwd"), publish("/etc/passwd"));
        for (typo, suggestion) in [
            ("/jion ops", "/join?"),
            ("/qurey bob", "/query?"),
            ("/serach x", "/search?"),
        ] {
            let error =
                parse_line(typo, with_target(&ops_channel(), InputMode::Interactive)).unwrap_err();
            assert!(
                error.code == Code::BadCommand && error.message.contains(suggestion),
                "{error:?}"
            );
        }
        assert_eq!(parse("  indented /who"), publish("  indented /who"));
        assert_eq!(parse("  "), ParsedLine::Empty);
        assert_eq!(parse("/quit"), ParsedLine::Quit);
        let error = parse_line("hi", without_target(InputMode::Interactive)).unwrap_err();
        assert_eq!(error.code, Code::NotSubscribed);
    }

    #[test]
    fn login_without_password_needs_prompt() {
        assert_eq!(needs_password_prompt("/login ann"), Some("ann"));
        let operator_login = format!("/operator {}", "0a".repeat(32));
        for line in [
            "/login",
            "/login ann secret",
            "/login tk_x",
            &operator_login,
            "login ann",
            "/whois ann",
        ] {
            assert_eq!(needs_password_prompt(line), None, "{line}");
        }
    }

    #[test]
    fn script_commands_need_no_slash() {
        let parse_script = |line, target: Option<&str>| match target {
            Some(_) => parse_line(line, with_target(&ops_channel(), InputMode::Script)),
            None => parse_line(line, without_target(InputMode::Script)),
        };
        assert!(matches!(
            parse_script("who ops", None),
            Ok(ParsedLine::Forward(HubCommand { op: Op::Who, .. }))
        ));
        assert!(matches!(
            parse_script("/who ops", None),
            Ok(ParsedLine::Forward(HubCommand { op: Op::Who, .. }))
        ));
        assert_eq!(
            parse_script("hello all", Some("ops")),
            Ok(publish("hello all"))
        );
        assert_eq!(
            parse_script("subcribe ops", None).unwrap_err().code,
            Code::BadCommand
        );
        assert_eq!(
            parse_script("/nonsense", Some("ops")).unwrap_err().code,
            Code::BadCommand
        );
    }

    #[test]
    fn arguments_become_json() {
        assert_eq!(
            forwarded("/msg bob hi  there"),
            ("msg", json!({"to": "bob", "data": "hi  there"}), false)
        );
        assert_eq!(
            forwarded("/history ops 5"),
            ("history", json!({"channel": "ops", "limit": 5}), false)
        );
        assert_eq!(
            forwarded("/whois 7"),
            ("whois", json!({"name": "7"}), false)
        );
        assert_eq!(
            forwarded("/nick bob"),
            ("name", json!({"name": "bob"}), false)
        );
        assert_eq!(
            forwarded("/drain 500"),
            ("drain", json!({"deadline_ms": 500}), true)
        );
        assert!(forwarded("/welcome scope=server hi").2);
        assert!(!forwarded("/welcome scope=server").2 && !forwarded("/welcome hi").2);
    }

    #[test]
    fn channel_name_with_space_is_quoted() {
        let channel = Addressee::Channel("living room".into());
        let Ok(ParsedLine::Forward(command)) =
            parse_line("/history 5", with_target(&channel, InputMode::Interactive))
        else {
            panic!("expected a hub command")
        };
        assert_eq!(
            Value::from(command.args),
            json!({"channel": "living room", "limit": 5})
        );
        let ParsedLine::Join { patterns, .. } = parse("/join \"living room\" büro") else {
            panic!("expected a join")
        };
        assert_eq!(
            patterns.iter().map(Pattern::as_str).collect::<Vec<_>>(),
            ["living room", "büro"]
        );
    }

    #[test]
    fn parses_join_and_part() {
        let ParsedLine::Join { patterns, group } = parse("/join #a b.* group=g") else {
            panic!("expected a join")
        };
        assert_eq!(
            patterns.iter().map(Pattern::as_str).collect::<Vec<_>>(),
            ["a", "b.*"]
        );
        assert_eq!(group.as_deref(), Some("g"));
        assert_eq!(last_channel(&patterns).unwrap().as_str(), "a");
        assert_eq!(
            parse("/part"),
            ParsedLine::Part {
                patterns: vec![Pattern::parse("ops").unwrap()]
            }
        );
        assert_eq!(
            parse_line("/join", without_target(InputMode::Interactive))
                .unwrap_err()
                .code,
            Code::BadArgument
        );
        assert_eq!(
            parse_line("/join a..b", without_target(InputMode::Interactive))
                .unwrap_err()
                .code,
            Code::BadChannel
        );
    }

    #[test]
    fn channel_argument_defaults_to_current_channel() {
        assert_eq!(
            forwarded("/names"),
            ("who", json!({"channel": "ops"}), false)
        );
        assert_eq!(
            forwarded("/topic"),
            ("topic", json!({"channel": "ops"}), false)
        );
        assert_eq!(
            forwarded("/history 20"),
            ("history", json!({"channel": "ops", "limit": 20}), false)
        );
        assert_eq!(
            forwarded("/history dev"),
            ("history", json!({"channel": "dev"}), false)
        );
        assert_eq!(
            forwarded("/topic dev"),
            ("topic", json!({"channel": "dev"}), false)
        );
        let expected = json!({"channel": "ops", "topic": "we are  late"});
        assert_eq!(forwarded("/topic we are  late"), ("topic", expected, false));
        assert_eq!(
            forwarded("/topic #dev is late"),
            (
                "topic",
                json!({"channel": "#dev", "topic": "is late"}),
                false
            )
        );
        let target = ops_channel();
        let joined = ["dev".to_owned()];
        let context = ParseContext {
            target: Some(&target),
            mode: InputMode::Interactive,
            joined: &joined,
        };
        let Ok(ParsedLine::Forward(topic)) = parse_line("/topic dev is late", context) else {
            panic!("expected a hub command")
        };
        assert_eq!(topic.text("channel"), "dev");
        assert_eq!(
            parse("/msg #dev hi all"),
            ParsedLine::Publish {
                channel: "dev".into(),
                text: "hi all".into()
            }
        );
        assert_eq!(parse("/quit until tomorrow"), ParsedLine::Quit);
        // Scripts must name the channel.
        assert!(parse_line("who", with_target(&ops_channel(), InputMode::Script)).is_err());
    }

    #[test]
    fn ack_is_about_alerts_outside_a_channel_too() {
        let parsed = parse_line("/ack ops db1", without_target(InputMode::Interactive));
        assert!(matches!(
            parsed,
            Ok(ParsedLine::Forward(HubCommand { op: Op::Alert, .. }))
        ));
    }

    #[test]
    fn text_is_sent_directly_when_target_is_user() {
        let bob = Addressee::User("bob@beta".into());
        let to_bob =
            |line: &str| parse_line(line, with_target(&bob, InputMode::Interactive)).unwrap();
        let ParsedLine::Forward(hi) = to_bob("hi there") else {
            panic!("expected a hub command")
        };
        assert_eq!(
            (hi.op, Value::Object(hi.args)),
            (Op::Msg, json!({"to": "bob@beta", "data": "hi there"}))
        );
        assert_eq!(
            to_bob("/part"),
            ParsedLine::CloseDirect {
                user: "bob@beta".into()
            }
        );
        let switch_to = |name: &str, text: Option<&str>| ParsedLine::SwitchTarget {
            target: Addressee::User(name.into()),
            text: text.map(str::to_owned),
        };
        assert_eq!(parse("/query eve"), switch_to("eve", None));
        assert_eq!(
            parse("/query eve@beta  psst "),
            switch_to("eve@beta", Some("psst"))
        );
        for invalid in ["/query", "/query a/b", "/query eve@", "/me"] {
            assert!(
                parse_line(invalid, with_target(&ops_channel(), InputMode::Interactive)).is_err(),
                "{invalid}"
            );
        }
        assert_eq!(parse("/me waves"), publish("/me waves"));
        assert_eq!(
            parse("/mute"),
            ParsedLine::Local(LocalOp::Mute, String::new())
        );
    }

    #[test]
    fn every_text_command_can_be_parsed() {
        for spec in COMMANDS
            .iter()
            .filter(|spec| spec.encodings != Encodings::JsonOnly)
        {
            let parses = |rest| {
                parse_line(
                    &format!("/{}{rest}", spec.name),
                    with_target(&ops_channel(), InputMode::Interactive),
                )
                .is_ok()
            };
            assert!(
                [" on a b", " on a", " on", ""].into_iter().any(parses),
                "{}",
                spec.name
            );
        }
    }
}
