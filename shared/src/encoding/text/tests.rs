//! Tests of command parsing and output in the text encoding.

use super::*;
use crate::encoding::{DirectRef, Encoding, Outgoing, PublishedRef};
use crate::message::Seq;
use crate::message::id::MessageId;
use crate::names::{ChannelName, ClientName};
use crate::protocol::command::Op;
use crate::protocol::reply::{HelpReply, TextReply, TopicReply};
use proptest::prelude::*;
use serde_json::json;

fn args(line: &str) -> Vec<(&'static str, &str)> {
    let command = parse(line).expect(line);
    let named = command.spec.args.iter().zip(command.values);
    named
        .filter_map(|(arg, value)| match value {
            Some(Value::Text(text)) => Some((arg.name, text)),
            _ => None,
        })
        .collect()
}

#[test]
fn arguments_are_parsed_in_order() {
    assert_eq!(
        args("publish ops  Build 512 failed "),
        [("channel", "ops"), ("data", " Build 512 failed ")]
    );
    assert_eq!(
        args("/JOIN a b.* group=g"),
        [("channels", "a b.* "), ("group", "g")]
    );
    assert_eq!(args("sub group=g a"), [("channels", "a"), ("group", "g")]);
    assert_eq!(
        args("clients closed bob*"),
        [("state", "closed"), ("match", "bob*")]
    );
    assert_eq!(args("clients bob*"), [("match", "bob*")]);
    assert_eq!(args("history ops 5"), [("channel", "ops"), ("limit", "5")]);
    assert_eq!(
        args("welcome scope=server hi all"),
        [("scope", "server"), ("text", "hi all")]
    );
    assert_eq!(args("msg bob a=b c"), [("to", "bob"), ("data", "a=b c")]);
}

#[test]
fn parse_errors_describe_correct_usage() {
    let parse_error = |line: &str| parse(line).expect_err(line).to_string();
    assert_eq!(
        parse_error("publish ops"),
        "bad-argument: publish requires data; usage: publish CHANNEL TEXT…"
    );
    assert!(parse_error("ping 3").starts_with("bad-argument: unexpected argument \"3\" for ping"));
    assert!(parse_error("hello bob").starts_with("bad-command: hello is available only in JSON"));
    assert!(parse_error("hello bob").ends_with("use name NEW"));
    assert!(parse_error("import []").ends_with("run hubbub import"));
    assert!(parse_error("quiet maybe off").starts_with("bad-argument"));
    assert!(parse("QUIET off").is_ok_and(|c| c.spec.op == Op::Quiet));
}

#[test]
fn help_fits_into_80_columns() {
    let row = |spec: &CommandSpec| CommandHelp {
        name: spec.name.to_owned(),
        aliases: Vec::new(),
        usage: spec.usage.to_owned(),
        description: spec.about.to_owned(),
        arguments: Vec::new(),
    };
    let all: Vec<CommandHelp> = crate::protocol::command::COMMANDS.iter().map(row).collect();
    let render = |commands: &[CommandHelp]| {
        let mut out = Vec::new();
        push_ok(
            &Reply::Help(HelpReply {
                topics: crate::protocol::help::topic_names(),
                commands: commands.to_vec(),
            }),
            &mut out,
        );
        String::from_utf8(out).expect("UTF-8")
    };
    let list = render(&all);
    assert!(
        list.lines()
            .all(|line| line.chars().count() <= 80 && line.trim_end() == line),
        "{list}"
    );
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    for help in &all {
        assert!(
            words(&list).contains(&words(&format!(
                "{} {} {}",
                help.name, help.usage, help.description
            ))),
            "{list}"
        );
        assert!(
            render(std::slice::from_ref(help))
                .lines()
                .all(|line| line.chars().count() <= 80)
        );
    }
    assert!(
        list.contains("\n  ping                       check that the server responds\n"),
        "{list}"
    );
}

/// Returns the prefix by which a script would classify `line`.
fn line_prefix(line: &str) -> &'static str {
    const PREFIXES: [&str; 8] = [
        "[",
        "<",
        "request ",
        "* closing: ",
        "* ",
        "  ",
        "ok",
        "error ",
    ];
    PREFIXES
        .into_iter()
        .find(|prefix| line.starts_with(prefix))
        .unwrap_or("unknown")
}

/// Encodes `item` and returns the prefix of each resulting line.
fn line_prefixes(item: &Outgoing<'_>) -> Vec<&'static str> {
    let mut out = Vec::new();
    Encoding::Text.push(item, &mut out);
    String::from_utf8(out)
        .expect("UTF-8")
        .lines()
        .map(line_prefix)
        .collect()
}

/// Builds a list reply with a single row.
fn list_reply<T: serde::de::DeserializeOwned>(key: &str, row: serde_json::Value) -> T {
    // Round-trip through a string, because `RawValue` payloads cannot be deserialized from a
    // `Value`.
    serde_json::from_str(&json!({ key: [row] }).to_string()).expect("a reply")
}

#[test]
fn title_precedes_payload() {
    let line = |headers| {
        let message = MessageRef {
            channel: "ops",
            from: "ann",
            seq: Seq::new(1),
            id: None,
            origin: "alpha-1",
            at: "2026",
            payload: Payload::Text("disk full"),
            via: None,
            headers,
            reply: None,
        };
        let mut out = Vec::new();
        push_message(&message, &mut out);
        push_job(&message, "d1", 1, &mut out);
        String::from_utf8(out).expect("UTF-8")
    };
    assert_eq!(
        line(Some(r#"{"title":"db1"}"#)),
        "[ops] ann: db1: disk full\n[ops d1] ann: db1: disk full\n"
    );
    assert!(
        line(Some(r#"{"title":"\u001b[2J\n"}"#)).starts_with("[ops] ann: \\x1b[2J⏎: disk full\n")
    );
    for headers in [None, Some(r#"{"title":"","k":"title"}"#)] {
        assert!(line(headers).starts_with("[ops] ann: disk full\n"));
    }
}

#[test]
fn text_wraps_at_word_boundaries() {
    assert_eq!(wrap_words("a bc def", 4), ["a bc", "def"]);
    assert_eq!(
        wrap_words("grüße abcdefgh i", 5),
        ["grüße", "abcdefgh", "i"]
    );
    assert_eq!(wrap_words("", 5), [""]);
}

proptest! {
    #[test]
    fn parse_never_panics(line in "(/?[a-z]{0,9})( [a-z=#*>.]{0,6}){0,4}|\\PC{0,60}") {
        if !line.trim().is_empty() {
            let _ = parse(&line);
        }
    }

    /// Client-supplied text can neither change a line's prefix nor add lines.
    #[test]
    fn client_input_cannot_forge_lines(
        text in
            "(\r?\n)?(ok |error |request 1 upper |\\[ops\\] |<bob> |\\* |\\* closing: |closing: \
             |  )?(\\PC|[\r\n\t\x1b]){0,9}",
        name in "ok|error|request|closing|[A-Za-z0-9_][A-Za-z0-9_.\\[\\]{}^|-]{0,9}",
        channel in "ok|error|request|closing:|[$]?[A-Za-z0-9_+=@:/~-]{1,9}",
    ) {
        prop_assert!(ClientName::parse(&name).is_ok() && ChannelName::parse(&channel).is_ok());
        let json = json!(text).to_string();
        let error = ProtocolError::new(Code::Internal, text.clone());
        for payload in [Payload::Text(&text), Payload::Json(&json)] {
            let origin = "alpha-1";
            let at = "2026";
            let from = &*name;
            let headers = json!({ "title": text }).to_string();
            let message = MessageRef {
                channel: &channel,
                from,
                seq: Seq::new(1),
                id: None,
                origin,
                at,
                payload,
                via: None,
                headers: Some(headers.as_str()),
                reply: None,
            };
            let mut line = Vec::new();
            push_message(&message, &mut line);
            prop_assert!(line.starts_with(b"["));
            prop_assert_eq!(memchr::memchr(b'\n', &line), Some(line.len() - 1));

            let direct = Outgoing::Direct(DirectRef { from, origin, at, payload, stored: None, is_quiet: false });
            prop_assert_eq!(line_prefixes(&direct), ["<"]);
            let request = Outgoing::Request("1", &channel, from, payload);
            prop_assert_eq!(line_prefixes(&request), ["request "]);
            prop_assert_eq!(line_prefixes(&Outgoing::Response(None, &channel, payload)), ["ok"]);
        }
        prop_assert_eq!(line_prefixes(&Outgoing::Notice("welcome", &text)), ["* "]);
        prop_assert_eq!(line_prefixes(&Outgoing::Closing(&error, 0, &[])), ["* closing: "]);
        prop_assert_eq!(line_prefixes(&Outgoing::Error(None, &error)), ["error "]);
        let seq = Seq::new(1);
        let published =
            PublishedRef { origin: "alpha-1", seq, id: MessageId::default(), subscribers: 1 };
        prop_assert_eq!(line_prefixes(&Outgoing::Published(None, &channel, published)), ["ok"]);

        let client = json!({
            "client_id": "c", "name": name, "ip": "::1", "port": 1, "connected_at": "2026-01-01T00:00:00Z",
            "duration_s": 1.0, "server": "alpha", "encoding": "text", "channels": [channel],
            "welcome": text, "reason": text,
        });
        let message = json!({
            "channel": channel, "from": name, "seq": 1, "origin": "alpha-1", "at": "2026",
            "data": text,
        });
        let service = json!({
            "name": channel, "description": text, "providers": 1, "requests": 1, "errors": 0,
            "p50_us": 1, "p99_us": 1,
        });
        let channel_info = json!({
            "name": channel, "topic": text, "subscribers": 1, "messages": 1, "created_at": "2026-01-01T00:00:00Z",
        });
        for list in [
            Reply::Clients(list_reply("clients", client.clone())),
            Reply::History(list_reply("messages", message)),
            Reply::Services(list_reply("services", service)),
            Reply::Channels(list_reply("channels", channel_info)),
        ] {
            prop_assert_eq!(line_prefixes(&Outgoing::Ok(None, &list)), ["  ", "ok"]);
        }
        let whois = Reply::Whoami(serde_json::from_value(client).expect("a client"));
        let rows = line_prefixes(&Outgoing::Ok(None, &whois));
        prop_assert_eq!(rows.len(), 10);
        prop_assert!(rows[..9].iter().all(|row| *row == "  ") && rows[9] == "ok");
        let topic = TopicReply { channel, topic: text.clone(), set_by: Some(name), set_at: None };
        for single_line in [Reply::Topic(topic), Reply::Text(TextReply { text })] {
            prop_assert_eq!(line_prefixes(&Outgoing::Ok(None, &single_line)), ["ok"]);
        }
    }
}

#[test]
fn arguments_with_spaces_are_quoted() {
    let publish = parse(r#"publish "living room" "on""#).expect("a command");
    assert_eq!(
        [publish.required("channel"), publish.required("data")],
        [Ok("living room".into()), Ok("\"on\"".into())]
    );

    let subscribe = parse(r#"subscribe a "b since=1" "c d" group="e f""#).expect("a command");
    assert_eq!(
        subscribe.words("channels").expect("words"),
        ["a", "b since=1", "c d"]
    );
    assert_eq!(
        [subscribe.text("group"), subscribe.text("since")],
        [Ok(Some("e f".into())), Ok(None)]
    );
}
