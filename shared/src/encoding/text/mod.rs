//! The text encoding, for interactive use and simple scripts.
//!
//! Every reply ends with a line that starts with `ok` or `error`. The rows of a list come before
//! that line and are indented by two spaces. Because the prefix of a line identifies its kind,
//! client-supplied text is always escaped and never starts a line.

mod conversation;
pub mod delivery;
pub mod oncall;
mod people;
pub mod report;
mod rows;

pub use self::rows::{approximate_duration, pluralize, quoted, shell_word};

use self::rows::{RowWriter, field, list_summary, prefixed, remark, text_if, with_omission_notes};
use super::escape::{is_printable_ascii, push_escaped};
use super::{MessageRef, Outgoing, Payload, json};
use crate::message::amendment::{DELETED_BY, EDITED};
use crate::message::headers::Headers;
use crate::message::notification::Notification;
use crate::names::quote;
use crate::protocol::command::{ArgKind, Command, CommandSpec, Encodings, MAX_ARGS, Op, Value};
use crate::protocol::error::{Code, ProtocolError};
use crate::protocol::event::Message;
use crate::protocol::reply::{
    AccessReply, ClientInfo, CommandHelp, HelpReply, HistoryReply, Reply, SearchReply,
};
use crate::rfc3339::Rfc3339;
use crate::timestamp::Timestamp;
use std::borrow::Cow;
use std::fmt::NumBuffer;

/// Parses a non-blank command line, without its terminator.
#[inline]
pub fn parse(line: &str) -> Result<Command<'_>, ProtocolError> {
    let (spec, spelling, mut rest) = split_command(line);
    let spec = spec.ok_or_else(|| CommandSpec::unknown_command_error(spelling))?;
    if spec.encodings == Encodings::JsonOnly {
        let hint = match spec.op {
            Op::Hello => "; text clients use name NEW",
            Op::Import => "; to import a file, run hubbub import",
            _ => "",
        };
        let message = format!("{} is available only in JSON and frames{hint}", spec.name);
        return Err(ProtocolError::new(Code::BadCommand, message));
    }

    let mut values = [None; MAX_ARGS];
    rest = take_flags(spec, rest, &mut values);
    for (n, arg) in spec.args.iter().enumerate() {
        let value = match arg.kind {
            ArgKind::JsonOnly => continue,
            // Flags may also appear between positional arguments.
            ArgKind::Flag => {
                rest = take_leading_flags(spec, rest, &mut values);
                continue;
            }
            ArgKind::Word => {
                let (word, after) = split_argument(rest);
                rest = after;
                word
            }
            ArgKind::Choice(choices) => {
                let (word, after) = split_word(rest);
                if !arg.required && !choices.iter().any(|c| c.eq_ignore_ascii_case(word)) {
                    continue;
                }
                rest = after;
                word
            }
            ArgKind::Words | ArgKind::RestOfLine | ArgKind::Data => std::mem::take(&mut rest),
        };
        values[n] = Some(value).filter(|t| !t.is_empty()).map(Value::Text);
        if arg.required && values[n].is_none() {
            return Err(spec.missing_argument(arg.name));
        }
    }

    if !rest.is_empty() && !rest.trim_end().is_empty() {
        let message = format!(
            "unexpected argument {} for {}; usage: {}",
            quote(rest),
            spec.name,
            spec.usage_line()
        );
        return Err(ProtocolError::bad_argument(message));
    }

    let command = Command {
        spec,
        id: None,
        values,
    };
    // Aliases such as `get name` need an extra check, and are longer than the canonical name.
    if spelling.len() > spec.name.len() {
        command.check_alias(spelling)?;
    }
    Ok(command)
}

/// Splits a line into three parts: the command's definition (`None` if unknown), the command name
/// as typed but without a leading slash, and the arguments.
///
/// A two-word alias takes precedence, so `list clients` is not parsed as `list` with the pattern
/// `clients`.
#[inline]
pub fn split_command(line: &str) -> (Option<&'static CommandSpec>, &str, &str) {
    let (word, rest) = split_word(line);
    let word = word.strip_prefix('/').unwrap_or(word);
    let spec = CommandSpec::find(word);
    // `list` is the only command name that also starts a two-word alias.
    if spec.is_none_or(|spec| spec.op == Op::Channels) {
        let (second, after) = split_word(rest);
        if let Some(spec) = CommandSpec::find_two_word_alias(word, second) {
            let spelling = line[..line.len() - after.len()]
                .trim()
                .trim_start_matches('/');
            return (
                Some(spec),
                spelling,
                if after.trim().is_empty() { "" } else { after },
            );
        }
    }
    (spec, word, rest)
}

/// Splits off the first word and one following space or tab. Further whitespace is preserved,
/// because it may belong to a payload.
#[inline]
fn split_word(text: &str) -> (&str, &str) {
    let bytes = text.as_bytes();
    let Some(start) = bytes.iter().position(|b| !matches!(b, b' ' | b'\t')) else {
        return ("", "");
    };
    match memchr::memchr2(b' ', b'\t', &bytes[start..]) {
        Some(length) => (&text[start..start + length], &text[start + length + 1..]),
        None => (&text[start..], ""),
    }
}

/// Like [`split_word`], but a word in double quotes may contain spaces, and is returned without the
/// quotes.
#[inline]
fn split_argument(text: &str) -> (&str, &str) {
    let (word, rest) = split_word(text);
    if !word.starts_with('"') {
        return (word, rest);
    }
    let unquoted = text.trim_start_matches([' ', '\t'])[1..]
        .split_once('"')
        .and_then(|(inner, after)| {
            let after = if after.is_empty() {
                after
            } else {
                after.strip_prefix([' ', '\t'])?
            };
            (!inner.is_empty()).then_some((inner, after))
        });
    unquoted.unwrap_or((word, rest))
}

/// Splits `text` into words. A word in double quotes may contain spaces.
pub fn split_arguments(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let word;
        (word, text) = split_argument(text);
        Some(word).filter(|word| !word.is_empty())
    })
}

/// Joins names with spaces, applying [`quoted`] to each.
pub fn quoted_list(names: &[impl AsRef<str>]) -> String {
    names
        .iter()
        .map(|name| quoted(name.as_ref()))
        .collect::<Vec<_>>()
        .join(" ")
}

/// Moves leading and trailing `name=VALUE` flags into `values` and returns the remaining text.
///
/// Trailing flags are not recognized if an argument consumes the rest of the line.
fn take_flags<'a>(
    spec: &'static CommandSpec,
    mut rest: &'a str,
    values: &mut [Option<Value<'a>>; MAX_ARGS],
) -> &'a str {
    if !spec.has_flags {
        return rest;
    }
    rest = take_leading_flags(spec, rest, values);
    if spec
        .args
        .iter()
        .any(|a| matches!(a.kind, ArgKind::RestOfLine | ArgKind::Data))
    {
        return rest;
    }
    loop {
        let trimmed = rest.trim_end();
        let opening_quote = trimmed.strip_suffix('"').and_then(|inner| inner.rfind('"'));
        let start = trimmed[..opening_quote.unwrap_or(trimmed.len())]
            .rfind([' ', '\t'])
            .map_or(0, |at| at + 1);
        let Some((index, value, "")) = split_flag(spec, &trimmed[start..], values) else {
            return rest;
        };
        values[index] = Some(Value::Text(value));
        rest = &trimmed[..start];
    }
}

/// Moves leading `name=VALUE` flags into `values` and returns the remaining text.
fn take_leading_flags<'a>(
    spec: &'static CommandSpec,
    mut rest: &'a str,
    values: &mut [Option<Value<'a>>; MAX_ARGS],
) -> &'a str {
    while let Some((index, value, after)) = split_flag(spec, rest, values) {
        values[index] = Some(Value::Text(value));
        rest = after;
    }
    rest
}

/// If `text` starts with `name=VALUE` or `name="VALUE"`, returns the index of that argument, its
/// value, and the rest.
fn split_flag<'a>(
    spec: &'static CommandSpec,
    text: &'a str,
    values: &[Option<Value<'a>>; MAX_ARGS],
) -> Option<(usize, &'a str, &'a str)> {
    let (word, rest) = split_word(text);
    let (name, value) = word.split_once('=')?;
    let index = spec
        .args
        .iter()
        .position(|a| a.kind == ArgKind::Flag && a.name == name)?;
    // A second condition must not replace the first unnoticed, so it is an unexpected argument.
    if spec.op == Op::Monitor && values[index].is_some() {
        return None;
    }
    let (value, rest) = if value.starts_with('"') {
        split_argument(text.split_once('=')?.1)
    } else {
        (value, rest)
    };
    Some((index, value, rest))
}

/// Appends a payload, escaped to fit on one line. JSON strings are unquoted, and other JSON values
/// are compacted.
pub fn push_payload(payload: Payload<'_>, out: &mut Vec<u8>) {
    match payload {
        Payload::Text(text) => push_escaped(text, out),
        Payload::Bytes(_) => push_escaped(&payload.to_str(), out),
        Payload::Json(raw) => match json::parse_string(raw) {
            Some(text) => push_escaped(&text, out),
            None => push_escaped(&json::compact(raw), out),
        },
    }
}

/// Returns what [`push_payload`] would write, provided that it is a slice of the payload.
pub fn verbatim_payload(payload: Payload<'_>) -> Option<&str> {
    let rendered = match payload {
        Payload::Text(text) => Cow::Borrowed(text),
        Payload::Bytes(_) => return None,
        Payload::Json(raw) => json::parse_string(raw).unwrap_or_else(|| json::compact(raw)),
    };
    match rendered {
        Cow::Borrowed(text) if is_printable_ascii(text.as_bytes()) => Some(text),
        _ => None,
    }
}

/// Appends a reply or event.
pub(super) fn push(item: &Outgoing<'_>, out: &mut Vec<u8>) {
    match *item {
        Outgoing::Direct(direct) => push_line(&["<", direct.from, "> "], direct.payload, out),
        Outgoing::Amended(message) => {
            let row = message_row(message, &message.at);
            push_notice(&format!("changed: {row}"), out)
        }
        Outgoing::Request(id, service, from, data) => push_request(id, service, from, data, out),
        Outgoing::Job(message, delivery, attempt) => push_job(message, delivery, attempt, out),
        Outgoing::Notice(_, message) => push_notice(message, out),
        Outgoing::Deleted(channel) => push_notice(&format!("{channel} was deleted"), out),
        Outgoing::Revoked(revocation) => push_notice(&revocation.to_string(), out),
        Outgoing::Closing(error, ..) => {
            push_line(&["* closing: "], Payload::Text(&error.to_string()), out)
        }
        Outgoing::Ping => push_notice("ping", out),
        Outgoing::Ok(_, reply) => push_ok(reply, out),
        Outgoing::Published(_, channel, reply) => push_published(channel, reply.subscribers, out),
        Outgoing::Response(_, service, data) => push_line(&["ok ", service, ": "], data, out),
        Outgoing::Error(_, error) => push_line(&["error "], Payload::Text(&error.to_string()), out),
    }
}

/// Appends a line that consists of the parts of `prefix`, verbatim, and the escaped `payload`.
fn push_line(prefix: &[&str], payload: Payload<'_>, out: &mut Vec<u8>) {
    for part in prefix {
        out.extend_from_slice(part.as_bytes());
    }
    push_payload(payload, out);
    out.push(b'\n');
}

/// Appends a channel message.
pub fn push_message(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    push_before_payload(message, out);
    push_payload(message.payload, out);
    out.push(b'\n');
}

/// Appends a job, including the delivery id to pass to `ack`.
pub fn push_job(message: &MessageRef<'_>, delivery: &str, attempt: u32, out: &mut Vec<u8>) {
    let attempt = prefixed(" attempt ", (attempt > 1).then_some(attempt));
    let channel = quoted(message.channel);
    let prefix = format!("[{channel} {delivery}{attempt}] {}: ", message.from);
    out.extend_from_slice(prefix.as_bytes());
    push_title_and_attachment(message.headers, out);
    push_payload(message.payload, out);
    out.push(b'\n');
}

/// Writes the part of [`push_message`] before the payload.
pub(super) fn push_before_payload(message: &MessageRef<'_>, out: &mut Vec<u8>) {
    out.push(b'[');
    out.extend_from_slice(quoted(message.channel).as_bytes());
    out.extend_from_slice(b"] ");
    out.extend_from_slice(message.from.as_bytes());
    out.extend_from_slice(b": ");
    push_title_and_attachment(message.headers, out);
}

/// Appends a message's alert key and state, title and attachment URL, if present.
#[inline]
pub fn push_title_and_attachment(headers: Option<&str>, out: &mut Vec<u8>) {
    if let Some(headers) = headers {
        push_title_and_attachment_cold(headers, out);
    }
}

#[cold] // most messages have no headers
fn push_title_and_attachment_cold(headers: &str, out: &mut Vec<u8>) {
    let headers = Headers::trusted(Some(headers));
    let notification = Notification::from_headers(&headers);
    if let Some(label) = delivery::alert_label(&headers) {
        push_escaped(&label, out);
    }
    if let Some(title) = notification.title {
        push_escaped(&title, out);
        out.extend_from_slice(b": ");
    }
    if let Some(file) = notification.attachment {
        push_escaped(&file.url, out);
        out.push(b' ');
    }
}

/// Returns the text of a stored message, with a note if it was edited or deleted.
fn message_text(message: &Message) -> String {
    let text = content(&message.headers, message.data.get());
    match message.headers.get(DELETED_BY) {
        Some(name) if text.is_empty() => format!("(deleted by {name})"),
        _ if message.headers.get(EDITED).is_some() => format!("{text} (edited)"),
        _ => text,
    }
}

/// Returns the title, attachment and JSON payload of a message as one escaped line.
fn content(headers: &Headers<'_>, json: &str) -> String {
    let mut line = Vec::new();
    push_title_and_attachment(headers.as_json(), &mut line);
    push_payload(Payload::Json(json), &mut line);
    String::from_utf8_lossy_owned(line)
}

fn message_row(message: &Message, at: &str) -> String {
    let Message { channel, from, .. } = message;
    format!("{at} [{channel}] {from}: {}", message_text(message))
}

fn help_rows(help: &HelpReply, rows: &mut RowWriter<'_>) -> String {
    let commands = help.commands.as_slice();
    let count = pluralize(commands.len(), "command");
    if let [command] = commands {
        rows.help_details(command);
        return count;
    }

    for command in commands {
        rows.help_row(command);
    }
    rows.row(&format!("topics: {}", help.topics.join(", ")));
    format!("{count}; for more, type help TOPIC, help COMMAND or help all")
}

fn history_rows(history: &HistoryReply, rows: &mut RowWriter<'_>) -> String {
    for message in &history.messages {
        rows.row(&message_row(message, &rows.time_of(message)));
    }
    let mut summary = pluralize(history.messages.len(), "message");
    if let Some(id) = history.older {
        summary += &format!("; continue with before={id}");
    } else if history.expired {
        summary += "; older messages have expired";
    }
    with_omission_notes(summary, history.truncated, &history.missing)
}

fn search_rows(found: &SearchReply, rows: &mut RowWriter<'_>) -> String {
    for message in &found.messages {
        let id = message.id.unwrap_or_default();
        let row = message_row(message, &rows.time_of(message));
        rows.row(&format!("{id} {row}"));
    }
    let mut summary = pluralize(found.messages.len(), "message");
    if found.incomplete {
        summary.push_str("; the newest messages may be missing");
    }
    if let Some(next) = found.next {
        let time = (rows.format_time)(next.timestamp());
        summary += &format!("; searched back to {time}; continue with before={next}");
    }
    summary
}

/// Appends a request to a service provider.
///
/// The line's prefix differs from that of a direct message, so that clients cannot forge requests.
pub fn push_request(
    request_id: &str,
    service: &str,
    from: &str,
    payload: Payload<'_>,
    out: &mut Vec<u8>,
) {
    let prefix = format!("request {request_id} {} {from}: ", quoted(service));
    push_line(&[&prefix], payload, out);
}

/// Appends a notice. A notice that starts with `closing: ` gets an extra prefix, so that it cannot
/// be mistaken for a `closing` event.
pub fn push_notice(message: &str, out: &mut Vec<u8>) {
    let is_ambiguous = message.starts_with("closing: ");
    let prefix = if is_ambiguous { "* notice: " } else { "* " };
    push_line(&[prefix], Payload::Text(message), out);
}

/// Appends the reply to a publish.
pub fn push_published(channel: &str, subscribers: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(b"ok published ");
    out.extend_from_slice(channel.as_bytes());
    out.extend_from_slice(b" to ");
    out.extend_from_slice(subscribers.format_into(&mut NumBuffer::new()).as_bytes());
    out.push(b'\n');
}

/// Appends a successful reply: any rows, followed by the `ok` line.
pub fn push_ok(reply: &Reply, out: &mut Vec<u8>) {
    push_ok_with(reply, |at| Rfc3339::new(at).to_string(), out);
}

/// Appends a successful reply like [`push_ok`], but formats each time with `format_time`.
pub fn push_ok_with(reply: &Reply, format_time: fn(Timestamp) -> String, out: &mut Vec<u8>) {
    let mut rows = RowWriter { out, format_time };
    let summary = match reply {
        Reply::Help(help) => help_rows(help, &mut rows),
        Reply::Hello(hello) => format!("hello {}", hello.name),
        Reply::Name(name) => format!("name {}", name.name),
        Reply::Whoami(info) => {
            rows.client_details(info);
            info.name.clone()
        }
        Reply::Ip(ip) => {
            rows.row(&format!("ip: {}", ip.ip));
            "ip".into()
        }
        Reply::Connected(connected) => {
            rows.row(&format!(
                "connected_at: {} ({:.1} s)",
                rows.time(connected.connected_at),
                connected.duration_s
            ));
            "connected".into()
        }
        Reply::Clients(list) => {
            for info in &list.clients {
                rows.client_row(info);
            }
            list_summary(&list.clients, "client", list.truncated, &list.missing)
        }
        Reply::Servers(list) => {
            for server in &list.servers {
                rows.row(&format!(
                    "{} {} pid={} clients={} channels={} load={:.2} addr={} uptime={:.0}s version={}{}",
                    server.name,
                    server.state,
                    server.pid,
                    server.clients,
                    server
                        .channels
                        .map_or("-".to_owned(), |count| count.to_string()),
                    server.load,
                    server.client_addr,
                    server.uptime_s,
                    server.version,
                    text_if(server.is_self, " (this server)")
                ));
            }
            let store = list.store.as_ref().map(|store| &store.description);
            pluralize(list.servers.len(), "server") + &prefixed("; ", store)
        }
        Reply::Channels(list) => {
            for channel in &list.channels {
                let topic = remark(&channel.topic);
                let counts = format!(
                    "subscribers={} messages={}",
                    channel.subscribers, channel.messages
                );
                let durable = text_if(channel.durable, " durable");
                rows.row(&format!(
                    "{} {counts} retention={}{durable}{topic}",
                    channel.name, channel.retention
                ));
            }
            list_summary(&list.channels, "channel", list.truncated, &list.missing)
        }
        Reply::Topic(topic) if topic.topic.is_empty() => format!("{} has no topic", topic.channel),
        Reply::Topic(topic) => {
            let by = topic.set_by.as_ref().map(|by| format!(" (set by {by})"));
            format!("topic of {}: {}", topic.channel, topic.topic) + &by.unwrap_or_default()
        }
        Reply::Subscribed(subscribed) => format!(
            "{} {}",
            subscribed.summary,
            quoted_list(&subscribed.channels)
        ),
        Reply::Published(published) => format!("published to {}", published.subscribers),
        Reply::Msg(msg) if msg.delivered_to.is_empty() => {
            format!("{} is offline; message stored for later delivery", msg.to)
        }
        Reply::Msg(msg) => format!("sent to {}", msg.to),
        Reply::History(history) => history_rows(history, &mut rows),
        Reply::Conversations(list) => conversation::conversations(list, &mut rows),
        Reply::Search(found) => search_rows(found, &mut rows),
        Reply::People(list) => people::people(list, &mut rows),
        Reply::Invite(reply) => people::invite(reply, &mut rows),
        Reply::Invites(list) => people::invites(list, &mut rows),
        Reply::Invited(_) => "the invitation is valid".to_owned(),
        Reply::Qr(code) => people::qr(code, &mut rows),
        Reply::Members(list) => people::members(list, &mut rows),
        Reply::Retry(retry) => rows.feedback(&retry.feedback),
        Reply::Route(reply) => delivery::route(reply, &mut rows),
        Reply::Routes(list) => delivery::routes(list, &mut rows),
        Reply::Providers(list) => delivery::providers(list, &mut rows),
        Reply::Test(reply) => delivery::test(reply, &mut rows),
        Reply::Contact(reply) => oncall::contact(reply, &mut rows),
        Reply::Contacts(list) => oncall::contacts(list, &mut rows),
        Reply::Rotation(reply) => oncall::rotation(reply, &mut rows),
        Reply::Rotations(list) => oncall::rotations(list, &mut rows),
        Reply::Policy(reply) => oncall::policy(reply, &mut rows),
        Reply::Policies(list) => oncall::policies(list, &mut rows),
        Reply::Oncall(reply) => oncall::oncall(reply, &mut rows),
        Reply::Calendar(reply) => format!("calendar {}", reply.url),
        Reply::PushKey(reply) => format!("pushkey {}", reply.key),
        Reply::Alert(reply) => delivery::alert(reply, &mut rows),
        Reply::Alerts(list) => delivery::alerts(list, &mut rows),
        Reply::Report(reply) => report::report(reply, &mut rows),
        Reply::Silences(list) => delivery::silences(list, &mut rows),
        Reply::Monitor(reply) => delivery::monitor(reply, &mut rows),
        Reply::Monitors(list) => delivery::monitors(list, &mut rows),
        Reply::Import(import) => {
            format!("imported {}", pluralize(import.added, "message"))
        }
        Reply::Schedule(schedule) => {
            let warning = "; it will be lost if this server restarts";
            let warning = text_if(schedule.in_memory, warning);
            let at = rows.time(schedule.at);
            format!("scheduled {} for {at}{warning}", schedule.id)
        }
        Reply::Schedules(list) => {
            for schedule in &list.schedules {
                let text = content(&schedule.headers, schedule.data.get());
                let at = rows.time(schedule.at);
                let key = field("key", schedule.key.as_ref());
                rows.row(&format!(
                    "{} {at}{key} [{}] {}: {text}",
                    schedule.id, schedule.channel, schedule.from
                ));
            }
            list_summary(&list.schedules, "schedule", list.truncated, &list.missing)
        }
        Reply::Retained(list) => {
            for retained in &list.retained {
                let expiry = prefixed(", expires ", retained.expires_at.map(|at| rows.time(at)));
                rows.row(&format!(
                    "{} [{}] {}{expiry}",
                    rows.time(retained.at),
                    retained.channel,
                    pluralize(retained.bytes, "byte")
                ));
            }
            list_summary(&list.retained, "retained message", list.truncated, &[])
        }
        Reply::Sessions(list) => {
            for session in &list.sessions {
                let state = session.expires_at.map_or("connected".to_owned(), |at| {
                    format!("expires {}", rows.time(at))
                });
                let subscriptions = pluralize(session.subscriptions, "subscription");
                rows.row(&format!(
                    "{} {} {:?}: {subscriptions}, {} queued, {state}",
                    session.id, session.name, session.client_id, session.queued
                ));
            }
            list_summary(&list.sessions, "session", list.truncated, &[])
        }
        Reply::Request(reply) => {
            let data = Payload::Json(reply.data.get());
            return push_line(&["ok ", &reply.service, ": "], data, out);
        }
        Reply::Services(list) => {
            for service in &list.services {
                let description = remark(&service.description);
                rows.row(&format!(
                    "{} providers={} requests={} errors={} p50={}us p99={}us{description}",
                    service.name,
                    service.providers,
                    service.requests,
                    service.errors,
                    service.p50_us,
                    service.p99_us
                ));
            }
            list_summary(&list.services, "service", list.truncated, &list.missing)
        }
        Reply::Groups(list) => {
            for group in &list.groups {
                rows.row(&format!(
                    "{} channel={} members={} waiting={} in_flight={}",
                    group.group, group.channel, group.members, group.waiting, group.in_flight
                ));
            }
            list_summary(&list.groups, "group", false, &list.missing)
        }
        Reply::Access(list) => {
            rows.access(list);
            pluralize(list.accounts.len(), "account")
        }
        Reply::Decision(decision) if decision.allowed => format!("allowed: {}", decision.reason),
        Reply::Decision(decision) => format!("not allowed: {}", decision.reason),
        Reply::Token(token) => {
            rows.feedback(&token.feedback);
            let expiry = prefixed(" until ", token.expires_at.map(|at| rows.time(at)));
            format!(
                "token {} of {}{expiry}: {}",
                token.id, token.account, token.token
            )
        }
        Reply::TotpSetup(setup) => people::totp_setup(setup, &mut rows),
        Reply::RecoveryCodes(reply) => {
            format!(
                "keep these recovery codes: {}",
                reply.recovery_codes.join(" ")
            )
        }
        Reply::Rekey(reply) => people::rekey(reply, &mut rows),
        Reply::Parse(reply) => serde_json::json!(reply).to_string(),
        Reply::Lookup(reply) => {
            rows.feedback(&reply.feedback);
            reply.channel.clone()
        }
        Reply::Text(reply) => reply.text.clone(),
        Reply::Pong(_) => "pong".into(),
        Reply::Stats(stats) => {
            if let Ok(serde_json::Value::Object(map)) = serde_json::to_value(stats) {
                for (key, value) in map {
                    if stats.redacted && (key == "redacted" || value == 0) {
                        continue;
                    }
                    match value.as_str() {
                        Some(text) => rows.row(&format!("{key}: {text}")),
                        None => rows.row(&format!("{key}: {value}")),
                    }
                }
            }
            if stats.redacted {
                rows.row("only admins can see the traffic counters");
            }
            "stats".into()
        }
        Reply::Create(reply) => rows.feedback(&reply.feedback),
        Reply::Done(done) => rows.feedback(&done.feedback),
    };

    let prefix = if summary.is_empty() { "ok" } else { "ok " };
    push_line(&[prefix], Payload::Text(&summary), out);
}

/// Wraps `text` at word boundaries into lines of at most `width` characters. Longer words are not
/// split.
pub fn wrap_words(text: &str, width: usize) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut start = 0;
    let mut end = 0;
    let mut line_width = 0;
    for word in text.split_inclusive(' ') {
        let length = word.trim_end().chars().count();
        if line_width > 0 && line_width + length > width {
            lines.push(text[start..end].trim_end());
            (start, line_width) = (end, 0);
        }
        line_width += word.chars().count();
        end += word.len();
    }
    lines.push(text[start..].trim_end());
    lines
}

impl RowWriter<'_> {
    /// Formats the time of a message.
    fn time_of(&self, message: &Message) -> String {
        let time = message.time();
        time.map_or_else(|| message.at.clone(), self.format_time)
    }

    fn access(&mut self, list: &AccessReply) {
        for account in &list.accounts {
            let password = text_if(!account.password, " (no password)");
            let second_factor = text_if(account.second_factor, " (2FA)");
            self.row(&format!(
                "account {} {}{password}{second_factor}",
                account.name, account.role
            ));
        }
        for token in &list.tokens {
            let restrictions = token
                .restrictions
                .iter()
                .flatten()
                .map(|rule| format!(" can={rule}"))
                .collect::<String>();
            let fields = self.time_field("expires", token.expires_at)
                + &field("kind", Some(token.kind.as_str()))
                + &self.time_field("created", token.created_at)
                + &self.time_field("used", token.used_at)
                + &field("from", token.used_from.as_ref())
                + &field("by", token.by.as_ref());
            self.row(&format!(
                "token {} {}{restrictions}{fields} {}",
                token.id, token.account, token.label
            ));
            self.warning(token.warning.as_deref());
        }
        for rule in &list.rules {
            let by = field("by", rule.by.as_ref());
            self.row(&format!(
                "rule {} {} {}{by}",
                rule.who, rule.subject, rule.access
            ));
            self.warning(rule.warning.as_deref());
        }
        for ban in &list.bans {
            let fields = self.time_field("until", ban.until) + &field("by", ban.by.as_ref());
            self.row(&format!("ban {}{fields} {}", ban.target, ban.reason));
        }
    }

    /// Writes a command's usage and description side by side, within 80 columns. If the usage is
    /// too long, the description starts on the next line.
    fn help_row(&mut self, help: &CommandHelp) {
        const USAGE_WIDTH: usize = 26;
        const DESCRIPTION_WIDTH: usize = 78 - USAGE_WIDTH - 1;
        let mut usage = format!("{} {}", help.name, help.usage);
        usage.truncate(usage.trim_end().len());
        if usage.chars().count() > USAGE_WIDTH {
            self.row(&std::mem::take(&mut usage));
        }
        for line in wrap_words(&help.description, DESCRIPTION_WIDTH) {
            self.row(&format!(
                "{:<USAGE_WIDTH$} {line}",
                std::mem::take(&mut usage)
            ));
        }
        let two_word_aliases: Vec<_> = help
            .aliases
            .iter()
            .map(String::as_str)
            .filter(|a| a.contains(' '))
            .collect();
        if !two_word_aliases.is_empty() {
            self.row(&format!(
                "{:USAGE_WIDTH$} also: {}",
                "",
                two_word_aliases.join(", ")
            ));
        }
    }

    fn help_details(&mut self, help: &CommandHelp) {
        self.row(format!("{} {}", help.name, help.usage).trim_end());
        for line in wrap_words(&help.description, 78) {
            self.row(line);
        }
        if !help.aliases.is_empty() {
            self.row(&format!("also: {}", help.aliases.join(", ")));
        }
    }

    fn client_details(&mut self, info: &ClientInfo) {
        self.row(&format!("client_id: {}", info.client_id));
        self.row(&format!("name: {}", info.name));
        if let Some(account) = &info.account {
            self.row(&format!("account: {account}"));
        }
        self.row(&format!("ip: {}", info.ip));
        self.row(&format!("port: {}", info.port));
        self.row(&format!(
            "connected_at: {} ({:.1} s)",
            self.time(info.connected_at),
            info.duration_s
        ));
        if let Some(connections) = info.connections {
            self.row(&format!("connections: {connections} (showing the latest)"));
        }
        self.row(&format!("server: {}", info.server));
        self.row(&format!("encoding: {}", info.encoding));
        self.row(&format!("channels: {}", quoted_list(&info.channels)));
        self.row(&format!(
            "welcome: {}",
            info.welcome.as_deref().unwrap_or_default()
        ));
    }

    fn client_row(&mut self, info: &ClientInfo) {
        let mut line = format!(
            "{} {}:{} {} {:.1}s server={}",
            info.name, info.ip, info.port, info.encoding, info.duration_s, info.server
        );
        if !info.channels.is_empty() {
            line += &format!(" channels={}", info.channels.join(","));
        }
        line += &field("closed", info.reason.as_ref());
        if let (Some(messages_in), Some(messages_out)) = (info.messages_in, info.messages_out) {
            line += &format!(" in={messages_in} out={messages_out}");
        }
        self.row(&line);
    }
}

#[cfg(test)]
mod tests;
