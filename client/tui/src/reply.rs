//! Converts the hub's JSON replies to the text that it would send to a text-protocol client.

use crate::parser::HubCommand;
use hubbub_client::direct::{ACCOUNT_PREFIX, is_direct_channel};
use hubbub_client::reply::{Done, HelpReply, HistoryReply, PublishedReply, Reply, SearchReply};
use hubbub_console::ansi::{plain_text, strip_colors};
use hubbub_console::render::channel_label;
use hubbub_console::{link, qr};
use hubbub_shared::encoding::{json, text};
use hubbub_shared::protocol::command::{CommandSpec, Encodings, Op};
use serde_json::value::{RawValue, to_raw_value};

/// Appends the text form of `raw`, the reply to `command`.
pub(crate) fn push_reply(
    command: &HubCommand,
    raw: &RawValue,
    out: &mut Vec<u8>,
) -> Result<(), serde_json::Error> {
    if command.op == Op::Publish {
        let published: PublishedReply = serde_json::from_str(raw.get())?;
        text::push_published(
            command.text("channel").trim_start_matches('#'),
            published.subscribers,
            out,
        );
    } else {
        let mut reply = parse_reply(command, raw)?;
        make_readable(&mut reply);
        if let Reply::Invite(invite) = &reply
            && let Some(warning) = invite.url.as_deref().and_then(link::loopback_warning)
        {
            out.extend_from_slice(format!("  warning: {warning}\n").as_bytes());
        }
        text::push_ok(&reply, out);
    }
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
                if let Some(Ok(data)) = text.map(|text| to_raw_value(&plain_text(&text))) {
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
            code.rows = strip_colors(&drawing).lines().map(str::to_owned).collect();
        }
        _ => {}
    }
}

fn parse_reply(command: &HubCommand, raw: &RawValue) -> Result<Reply, serde_json::Error> {
    let raw = raw.get();
    let done = |summary: String| {
        let warning = serde_json::from_str(raw)
            .ok()
            .and_then(|done: Done| done.warning);
        Ok(Reply::Done(Done { summary, warning }))
    };
    Ok(match command.op {
        Op::Help => Reply::Help(without_json_only(serde_json::from_str(raw)?)),
        Op::Name => Reply::Name(serde_json::from_str(raw)?),
        Op::Whoami | Op::Whois => Reply::Whoami(serde_json::from_str(raw)?),
        Op::Ip => Reply::Ip(serde_json::from_str(raw)?),
        Op::Connected => Reply::Connected(serde_json::from_str(raw)?),
        Op::Clients | Op::Who => Reply::Clients(serde_json::from_str(raw)?),
        Op::Servers => Reply::Servers(serde_json::from_str(raw)?),
        Op::Channels => Reply::Channels(serde_json::from_str(raw)?),
        Op::History => Reply::History(serde_json::from_str(raw)?),
        Op::Search => Reply::Search(serde_json::from_str(raw)?),
        Op::Edit => return done("edited the message".into()),
        Op::Redact => return done("deleted the message".into()),
        Op::Conversation if command.text("action").eq_ignore_ascii_case("remove") => {
            return done(format!(
                "removed {}",
                channel_label(command.text("channel"))
            ));
        }
        Op::Conversation | Op::Conversations => Reply::Conversations(serde_json::from_str(raw)?),
        Op::MarkRead => {
            return done(format!(
                "marked {} as read",
                channel_label(command.text("channel"))
            ));
        }
        Op::People | Op::Profile => Reply::People(serde_json::from_str(raw)?),
        Op::Private | Op::Members => Reply::Members(serde_json::from_str(raw)?),
        Op::Invite if command.text("action").eq_ignore_ascii_case("delete") => {
            return done(format!("deleted invitation {}", command.text("label")));
        }
        Op::Invite => Reply::Invite(serde_json::from_str(raw)?),
        Op::Invites => Reply::Invites(serde_json::from_str(raw)?),
        Op::Qr => Reply::Qr(serde_json::from_str(raw)?),
        Op::Signup => {
            return done(match command.text("name") {
                "" => "the invitation is valid".into(),
                name => format!("created the account {name}; log in with /login {name}"),
            });
        }
        Op::Allow | Op::Deny => return done(format!("{}: done", command.name)),
        Op::Import => Reply::Import(serde_json::from_str(raw)?),
        Op::Schedule => Reply::Schedule(serde_json::from_str(raw)?),
        Op::Schedules => Reply::Schedules(serde_json::from_str(raw)?),
        Op::Services => Reply::Services(serde_json::from_str(raw)?),
        Op::Groups => Reply::Groups(serde_json::from_str(raw)?),
        Op::Reverse | Op::Welcome => {
            match serde_json::from_str::<hubbub_client::reply::TextReply>(raw)? {
                reply if command.op == Op::Welcome && reply.text.is_empty() => {
                    return done("no welcome message is set".into());
                }
                reply => Reply::Text(reply),
            }
        }
        Op::Group if raw.contains("\"retried\"") => Reply::Retry(serde_json::from_str(raw)?),
        Op::Token if raw.contains("\"token\"") => Reply::Token(serde_json::from_str(raw)?),
        Op::Access if raw.contains("\"allowed\"") => Reply::Decision(serde_json::from_str(raw)?),
        Op::Access => Reply::Access(serde_json::from_str(raw)?),
        Op::Retained => Reply::Retained(serde_json::from_str(raw)?),
        Op::Unretain => {
            return done(format!(
                "deleted the retained message of {}",
                command.text("channel")
            ));
        }
        Op::Route => match command.text("action").to_ascii_lowercase().as_str() {
            "add" => Reply::Route(serde_json::from_str(raw)?),
            "test" => Reply::RouteTest(serde_json::from_str(raw)?),
            "retry" => return done("retrying the route".into()),
            _ => return done("deleted the route".into()),
        },
        Op::Routes => Reply::Routes(serde_json::from_str(raw)?),
        Op::PushKey => Reply::PushKey(serde_json::from_str(raw)?),
        Op::Alert => Reply::Alert(serde_json::from_str(raw)?),
        Op::Alerts => Reply::Alerts(serde_json::from_str(raw)?),
        Op::Silence if !raw.contains("\"silences\"") => {
            return done(format!("ended the silence of {}", command.text("channel")));
        }
        Op::Silence | Op::Silences => Reply::Silences(serde_json::from_str(raw)?),
        Op::Heartbeat if !raw.contains("\"heartbeat\"") => {
            return done(format!(
                "deleted the monitor of {}",
                command.text("channel")
            ));
        }
        Op::Heartbeat => Reply::Heartbeat(serde_json::from_str(raw)?),
        Op::Heartbeats => Reply::Heartbeats(serde_json::from_str(raw)?),
        Op::Sessions => Reply::Sessions(serde_json::from_str(raw)?),
        Op::Discard => return done(format!("discarded session {}", command.text("session_id"))),
        Op::Ping => Reply::Pong(serde_json::from_str(raw)?),
        Op::Stats => Reply::Stats(serde_json::from_str(raw)?),
        // The JSON form of the next four replies omits the channel, recipient or service, so copy
        // that name from the command.
        Op::Topic => {
            let mut reply: hubbub_client::reply::TopicReply = serde_json::from_str(raw)?;
            reply.channel = command.text("channel").to_owned();
            Reply::Topic(reply)
        }
        Op::Msg => {
            let mut reply: hubbub_client::reply::MsgReply = serde_json::from_str(raw)?;
            reply.to = command.text("to").to_owned();
            Reply::Msg(reply)
        }
        Op::Request => {
            let mut reply: hubbub_client::reply::RequestReply = serde_json::from_str(raw)?;
            reply.service = command.text("service").to_owned();
            Reply::Request(reply)
        }
        Op::Create => Reply::Create(hubbub_client::reply::CreateReply {
            channel: command.text("channel").to_owned(),
            ..serde_json::from_str(raw)?
        }),
        Op::Delete => return done(format!("deleted {}", command.text("channel"))),
        Op::Cancel => {
            return done(format!(
                "canceled {}{}",
                command.text("schedule_id"),
                command.text("key")
            ));
        }
        Op::Group | Op::Account | Op::Password | Op::Token | Op::Kick | Op::Ban | Op::Unban => {
            return done(format!("{}: done", command.name));
        }
        Op::Drain | Op::Shutdown => return done("draining".into()),
        // These commands either have an empty reply or never reach this function.
        Op::Hello
        | Op::Login
        | Op::Publish
        | Op::Subscribe
        | Op::Unsubscribe
        | Op::Serve
        | Op::Unserve
        | Op::Respond
        | Op::Ack
        | Op::Nack
        | Op::Working
        | Op::Quiet
        | Op::Close => return done(String::new()),
    })
}

/// Removes the commands that exist only in the JSON protocol from a command list, because users
/// cannot type them.
pub(crate) fn without_json_only(mut help: HelpReply) -> HelpReply {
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
    use crate::parser::{Action, InputMode, ParseContext, parse_line};

    fn render(line: &str, reply_json: &str) -> String {
        let Action::Forward(command) = parse_line(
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
                r#"{"topic":"builds","set_by":"bob","set_at":"T"}"#
            ),
            "ok topic of ops: builds (set by bob)\n"
        );
        assert_eq!(render("/create ops", "{}"), "ok created ops\n");
        assert_eq!(render("/reverse abc", r#"{"text":"cba"}"#), "ok cba\n");
        assert_eq!(render("/clients", r#"{"clients":[]}"#), "ok 0 clients\n");
    }

    #[test]
    fn replies_show_warnings_and_hide_direct_channels() {
        assert_eq!(
            render("/deny ann ops", r#"{"warning":"ann is an admin"}"#),
            "  warning: ann is an admin\nok deny: done\n"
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
        assert!(rows.starts_with("  T [ops] ci: 99%⏎ok\\x1b[A\n"), "{rows}");
    }

    #[test]
    fn help_omits_json_only_commands() {
        let row = |name| {
            format!(
                r#"{{"name":"{name}","aliases":[],"usage":"","about":"does it","arguments":[]}}"#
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
            help.contains("  ip ")
                && help.contains("  later ")
                && help.ends_with("ok 2 commands\n"),
            "{help}"
        );
    }
}
