//! Converts the hub's JSON replies to the text that it would send to a text-protocol client, but
//! with local times.

use crate::parser::HubCommand;
use hubbub_client::direct::{ACCOUNT_PREFIX, is_direct_channel};
use hubbub_client::reply::{Done, HelpReply, HistoryReply, Reply, SearchReply};
use hubbub_console::render::channel_label;
use hubbub_console::{link, qr};
use hubbub_shared::datetime;
use hubbub_shared::encoding::terminal;
use hubbub_shared::encoding::{json, text};
use hubbub_shared::protocol::command::{CommandSpec, Encodings, Op};
use serde_json::value::{RawValue, to_raw_value};

/// Appends the text form of `raw`, the reply to `command`.
pub(crate) fn push_reply(
    command: &HubCommand,
    raw: &RawValue,
    out: &mut Vec<u8>,
) -> Result<(), serde_json::Error> {
    let mut reply = Reply::parse(command.op.spec().replies, raw.get(), |key| {
        command.text(key)
    })?;
    match &mut reply {
        Reply::Published(published) => {
            let channel = command.text("channel").trim_start_matches('#');
            text::push_published(channel, published.subscribers, out);
            return Ok(());
        }
        Reply::Invite(invite) => {
            if let Some(warning) = invite.url.as_deref().and_then(link::loopback_warning) {
                out.extend_from_slice(format!("  warning: {warning}\n").as_bytes());
            }
        }
        Reply::Text(welcome) if command.op == Op::Welcome && welcome.text.is_empty() => {
            welcome.text = "no welcome message is set".into();
        }
        Reply::Help(help) => *help = without_json_only(help.clone()),
        other => make_readable(other),
    }
    text::push_ok_with(&reply, datetime::format_local, out);
    Ok(())
}

/// Appends an `ok` line for a command that was handled locally.
pub(crate) fn push_done(summary: impl Into<String>, out: &mut Vec<u8>) {
    text::push_ok(&Reply::Done(Done::new(summary.into())), out);
}

/// Replaces the parts of `reply` that only programs can use: the channel names of direct
/// conversations, the colors and carriage returns in messages, and the digits of a QR code.
fn make_readable(reply: &mut Reply) {
    let is_joined = |name: &String| !is_direct_channel(name) && !name.starts_with(ACCOUNT_PREFIX);
    match reply {
        Reply::History(HistoryReply { messages, .. })
        | Reply::Search(SearchReply { messages, .. }) => {
            for message in messages {
                message.channel = channel_label(&message.channel).into_owned();
                let text = json::parse_string(message.data.get());
                if let Some(Ok(data)) = text.map(|text| to_raw_value(&terminal::render(&text))) {
                    message.data = data;
                }
            }
        }
        Reply::Conversations(list) => {
            for conversation in &mut list.conversations {
                if let Some(name) = conversation.with.take() {
                    conversation.channel = format!("@{name}");
                    conversation.mentions = 0;
                }
            }
        }
        Reply::Whoami(client) => client.channels.retain(is_joined),
        Reply::Clients(list) => {
            for client in &mut list.clients {
                client.channels.retain(is_joined);
            }
        }
        Reply::Qr(code) => {
            let drawing = qr::render(&code.rows);
            code.rows = terminal::render(&drawing)
                .lines()
                .map(str::to_owned)
                .collect();
        }
        _ => {}
    }
}

/// Removes the commands that exist only in the JSON protocol from a command list, because users
/// cannot type them.
fn without_json_only(mut help: HelpReply) -> HelpReply {
    // A reply with one entry answers `help COMMAND`, and is left unchanged.
    if help.commands.len() > 1 {
        let json_only = |name: &str| {
            CommandSpec::find(name).is_some_and(|spec| spec.encodings == Encodings::JsonOnly)
        };
        help.commands.retain(|row| !json_only(&row.name));
    }
    help
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::parser::{InputMode, ParseContext, ParsedLine, parse_line};

    fn render(line: &str, reply_json: &str) -> String {
        let ParsedLine::Forward(command) = parse_line(
            line,
            ParseContext {
                target: None,
                mode: InputMode::Interactive,
                joined: &[],
            },
        )
        .unwrap() else {
            panic!("{line}")
        };
        let mut out = Vec::new();
        push_reply(
            &command,
            &RawValue::from_string(reply_json.to_owned()).unwrap(),
            &mut out,
        )
        .unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn replies_match_text_encoding() {
        assert_eq!(
            render("/pub ops hi", r#"{"origin":"a-1","seq":4,"subscribers":3}"#),
            "ok published ops to 3\n"
        );
        assert_eq!(
            render("/msg bob hi", r#"{"delivered_to":["x"]}"#),
            "ok sent to bob\n"
        );
        assert_eq!(
            render("/request up x", r#"{"data":"a\u001bb"}"#),
            "ok up: a\\x1bb\n"
        );
        assert_eq!(
            render(
                "/topic ops",
                r#"{"topic":"builds","set_by":"bob","set_at":"2027-01-01T00:00:00.000Z"}"#
            ),
            "ok topic of ops: builds (set by bob)\n"
        );
        assert_eq!(render("/reverse abc", r#"{"text":"cba"}"#), "ok cba\n");
        assert_eq!(render("/clients", r#"{"clients":[]}"#), "ok 0 clients\n");
    }

    #[test]
    fn replies_show_warnings_and_hide_direct_channels() {
        let warned = r#"{"summary":"denied","warnings":[{"code":"no-effect","message":"ann is an admin",
            "hint":"change the role"}]}"#;
        assert_eq!(
            render("/deny ann ops", warned),
            "  warning: ann is an admin\n  change the role\nok denied\n"
        );
        let direct = r#"{"conversations":[{"channel":"$dm.ann~1.bob~2","with":"ann",
            "notify":"mentions","read":"000000000000","unread":2,"mentions":2,"revision":0}]}"#;
        assert_eq!(
            render("/unread", direct),
            "  @ann: 2 unread\nok 1 conversation\n"
        );
    }

    #[test]
    fn history_shows_job_output_as_plain_text() {
        let history = r#"{"messages":[{"channel":"ops","from":"ci","seq":1,"origin":"a","at":"T",
            "data":"1%\r\u001b[32m99%\r\nok\u001b[A"}]}"#;
        let rows = render("/history ops", history);
        assert!(rows.starts_with("  T [ops] ci: 99%⏎ok\n"), "{rows}");
    }

    #[test]
    fn help_omits_json_only_commands() {
        let row = |name| {
            format!(
                r#"{{"name":"{name}","aliases":[],"usage":"","description":"does it","arguments":[]}}"#
            )
        };
        let list = format!(
            r#"{{"commands":[{},{},{}]}}"#,
            row("hello"),
            row("ip"),
            row("later")
        );
        let help = render("/help", &list);
        assert!(
            help.contains("  ip ") && help.contains("  later ") && help.contains("ok 2 commands"),
            "{help}"
        );
    }
}
