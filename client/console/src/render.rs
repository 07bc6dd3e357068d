//! Formatting of messages, events and replies for display. Text from other clients is escaped.

use crate::output::{OutputFormat, push_json, push_payload};
use crate::style::Style;
use crate::table::{Table, format_seconds, or_dash};
use crate::units;
use hubbub_client::conversation::NotifyLevel;
use hubbub_client::{AlertFilter, Client, Event, Gap, Message};
use hubbub_shared::datetime::format_local;
use hubbub_shared::encoding::escape::{escape_text, push_escaped};
use hubbub_shared::encoding::json;
use hubbub_shared::encoding::terminal;
use hubbub_shared::encoding::text::delivery::alert_label;
use hubbub_shared::encoding::text::{pluralize, quoted_list};
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::{self, AlertState};
use hubbub_shared::message::notification::{
    ActionKind, Attachment, DEFAULT_PRIORITY, Notification,
};
use hubbub_shared::names::{direct, display_name};
use hubbub_shared::protocol::reply::{ClientInfo, PublishedReply, ServerInfo};
use std::borrow::Cow;
use std::collections::HashSet;
use std::net::SocketAddr;

/// Formats the line that confirms that a message was published.
pub fn publish_confirmation(channel: &str, reply: &PublishedReply) -> String {
    let receivers = pluralize(reply.subscribers, "subscriber");
    format!(
        "published to {}, {receivers} (seq {})\n",
        escape_text(channel),
        reply.seq
    )
}

/// Returns the name under which people see a channel, not yet escaped.
///
/// A direct conversation is shown as its participants, such as `@ann @bob`. A channel whose own
/// name starts with `@` gets a leading `#`, so that it cannot pass for a person.
pub fn channel_label(channel: &str) -> Cow<'_, str> {
    if channel.starts_with('@') {
        return format!("#{channel}").into();
    }
    if !direct::is_direct_channel(channel) {
        return channel.into();
    }
    match direct::participants(channel).map(|keys| keys.map(direct::key_name)) {
        Some([Some(a), Some(b)]) if a == b => format!("@{a}").into(),
        Some([Some(a), Some(b)]) => format!("@{a} @{b}").into(),
        _ => "direct messages".into(),
    }
}

/// Replaces the channel names of direct conversations in a text from the hub with their
/// [labels](channel_label).
pub fn label_direct_channels(mut text: &str) -> String {
    let mut labeled = String::new();
    while let Some(start) = text.find(direct::DIRECT_PREFIX) {
        let (before, rest) = text.split_at(start);
        let end = rest.find([' ', '"', ',', ';', ':']).unwrap_or(rest.len());
        labeled.extend([before, &channel_label(&rest[..end])]);
        text = &rest[end..];
    }
    labeled + text
}

/// Appends a channel message as one line. The format for people marks edited and deleted messages.
pub fn push_message(message: &Message, format: OutputFormat, style: Style, out: &mut Vec<u8>) {
    match format {
        OutputFormat::Raw => push_payload(&message.data, format, out),
        OutputFormat::Json => {
            let mut object = Vec::new();
            json::push_message(&message.to_ref(), &mut object);
            push_json(&String::from_utf8_lossy(&object), out);
        }
        OutputFormat::Human => {
            let channel = escape_text(&channel_label(&message.channel));
            let channel = style.channel(&format!("[{channel}]"));
            let from = style.name(&format!("{}:", escape_text(display_name(&message.from))));
            out.extend_from_slice(format!("{channel} {from} ").as_bytes());
            push_content(message, style, out);
        }
    }
    out.push(b'\n');
}

/// Appends the part of a message's line that follows the sender.
fn push_content(message: &Message, style: Style, out: &mut Vec<u8>) {
    if let Some(name) = message.deleted_by() {
        let note = format!("(deleted by {})", escape_text(&name));
        return out.extend_from_slice(style.dim(&note).as_bytes());
    }

    let notification = message.notification();
    let priority = notification.priority.unwrap_or(DEFAULT_PRIORITY);
    let (start, end) = style.priority(Some(emphasis(alert_of(message), priority)));
    out.extend_from_slice(start.as_bytes());
    if let Some(label) = alert_label(&message.headers) {
        push_escaped(&label, out);
    }
    if let Some(title) = notification.title {
        push_escaped(&terminal::render(&title), out);
        out.extend_from_slice(b": ");
    }
    match binary_summary(message) {
        Some(summary) => out.extend_from_slice(summary.as_bytes()),
        None => push_payload(&message.data, OutputFormat::Human, out),
    }
    if let Some(file) = &notification.attachment {
        push_escaped(&attachment(file, message), out);
    }
    push_escaped(&tags_and_links(&message.headers), out);
    out.extend_from_slice(end.as_bytes());

    if message.is_edited() {
        out.extend_from_slice(style.dim(" (edited)").as_bytes());
    }
}

/// Returns the ID of the alert that `message` is about, and the state that it reports.
pub fn alert_of(message: &Message) -> Option<(u64, AlertState)> {
    let state = AlertState::from_headers(message.headers.as_json())?;
    Some((message.headers.get(alert::ID)?.parse().ok()?, state))
}

/// Returns the priority in whose style a message is shown. It is at least the default priority for
/// an open [alert](alert_of), and at most the default for an acknowledged or resolved one.
pub fn emphasis(alert: Option<(u64, AlertState)>, priority: u8) -> u8 {
    match alert {
        Some((_, AlertState::Open)) => priority.max(DEFAULT_PRIORITY),
        Some(_) => priority.min(DEFAULT_PRIORITY),
        None => priority,
    }
}

/// Makes stored `messages` report the current state of their alerts, if the hub can tell it.
pub async fn update_alerts(client: &Client, messages: &mut [Message]) {
    let about_alerts = messages
        .iter()
        .filter(|message| alert_of(message).is_some());
    let channels: HashSet<&str> = about_alerts.map(|message| &*message.channel).collect();
    let pattern = match Vec::from_iter(channels)[..] {
        [] => return,
        [channel] => Some(channel),
        _ => None,
    };
    let Ok(unresolved) = client.alerts(pattern, AlertFilter::Unresolved).await else {
        return;
    };

    for message in messages {
        let id = alert_of(message).map(|(id, _)| id);
        match unresolved.alerts.iter().find(|alert| Some(alert.id) == id) {
            Some(alert) => message.headers.set(alert::STATE, alert.state.as_str()),
            None if id.is_none() || unresolved.truncated => {}
            None => message.headers.set(alert::STATE, "resolved"),
        }
    }
}

/// Returns the name under which people see a notification level.
pub fn level_name(level: NotifyLevel) -> &'static str {
    match level {
        NotifyLevel::All => "All messages",
        NotifyLevel::Mentions => "Urgent and mentions",
        NotifyLevel::Muted => "Muted",
    }
}

/// Formats the name and URL of an attached file, for display after the message's payload. The
/// result starts with a space.
pub fn attachment(file: &Attachment, message: &Message) -> String {
    match json::parse_string(message.data.get()) {
        // A file sent without text has its name as the payload.
        Some(text) if text == file.name => format!(" {}", file.url),
        _ => format!(" {} {}", file.name, file.url),
    }
}

/// Formats a message's tags, its link and the buttons that open a URL, for display after the payload.
/// The result is empty or starts with a space, and is not yet escaped.
pub fn tags_and_links(headers: &Headers<'_>) -> String {
    let notification = Notification::from_headers(headers);
    let mut out = String::new();
    out.extend(notification.tags.iter().map(|tag| format!(" #{tag}")));
    out.extend(links(&notification).iter().map(|link| format!(" {link}")));
    out
}

/// Returns `LABEL: URL` for each button that opens a URL, and then the URL of a click unless a button
/// has it. The results are not yet escaped.
pub fn links(notification: &Notification<'_>) -> Vec<String> {
    let mut links = Vec::new();
    let mut click = notification.click.as_deref();
    for action in notification.buttons() {
        if let (ActionKind::View, Some(url)) = (action.action, action.url) {
            click = click.filter(|click| *click != url);
            links.push(format!("{}: {url}", action.label));
        }
    }
    links.extend(click.map(str::to_owned));
    links
}

/// Returns the text that replaces a binary payload, such as `(binary, 900 kB)`, or `None` for any
/// other payload.
pub fn binary_summary(message: &Message) -> Option<String> {
    if !message.headers.is_base64() {
        return None;
    }
    let base64_len = json::parse_string(message.data.get())?
        .trim_end_matches('=')
        .len();
    Some(format!(
        "(binary, {})",
        units::format_bytes(base64_len as u64 * 3 / 4)
    ))
}

/// Formats an event as a line, or returns `None` if it is not displayed. Status events are prefixed
/// with `* `.
pub fn event(event: &Event, style: Style) -> Option<String> {
    let status = |text: &str| Some(style.dim(&format!("* {}", escape_text(text))));
    match event {
        Event::Direct(direct) => {
            let from = style.name(&format!("<{}>", escape_text(display_name(&direct.from))));
            let mut payload = Vec::new();
            push_payload(&direct.data, OutputFormat::Human, &mut payload);
            Some(format!("{from} {}", String::from_utf8_lossy(&payload)))
        }
        Event::Notice(notice) => status(&label_direct_channels(&notice.message)),
        Event::Rejected(error) => {
            Some(style.error(&format!("error {}", escape_text(&error.to_string()))))
        }
        Event::Closing(closing) => status(&format!("closing: {}", closing.error)),
        Event::Disconnected { reason } => status(&format!("disconnected: {reason}")),
        Event::Reconnected {
            name,
            server,
            previous_server,
            ..
        } if server == previous_server => status(&format!("reconnected to {server} as {name}")),
        Event::Reconnected {
            name, server, addr, ..
        } => status(&format!("connected to {server} at {addr} as {name}")),
        Event::Lagged(n) => status(&format!("{} not shown", pluralize(*n, "event"))),
        // This includes gaps, which subscriptions report in order with their messages.
        _ => None,
    }
}

/// Formats an event without colors or the `* ` prefix.
pub fn event_text(event: &Event) -> Option<String> {
    let text = self::event(event, Style::PLAIN)?;
    Some(text.strip_prefix("* ").unwrap_or(&text).to_owned())
}

/// Returns the notice code and text that represent an event in JSON output.
pub fn event_as_notice(event: &Event) -> Option<(&str, String)> {
    let code = match event {
        Event::Notice(notice) => notice.code.as_str(),
        Event::Direct(_) => "direct",
        Event::Rejected(_) => "error",
        Event::Closing(_) => "closing",
        Event::Disconnected { .. } => "disconnected",
        Event::Reconnected { .. } => "reconnected",
        _ => "lost",
    };
    let text = event_text(event)?;
    // The code is returned separately, so strip it from the text.
    let stripped = text.strip_prefix(&format!("{code}: ")).map(str::to_owned);
    Some((code, stripped.unwrap_or(text)))
}

/// Describes a gap in a subscription.
pub fn gap(gap: &Gap) -> String {
    let missed = pluralize(gap.missed, "message");
    match gap.channel.as_str() {
        ">" => format!("gap: {missed} missed"),
        channel => format!("gap: {missed} missed in {}", channel_label(channel)),
    }
}

/// Returns a warning that names the servers that did not respond, if any.
pub fn missing_servers_warning(servers: &[String]) -> Option<String> {
    (!servers.is_empty()).then(|| {
        format!(
            "no response from {}; the list is incomplete",
            servers.join(", ")
        )
    })
}

/// Returns a table of servers. The connected server is marked with `*`.
pub fn servers(servers: &[ServerInfo]) -> Table<'_, ServerInfo> {
    Table::new(servers)
        .left("NAME", |server| {
            format!("{}{}", server.name, if server.is_self { "*" } else { "" })
        })
        .left("STATE", |server| &server.state)
        .left("VERSION", |server| server.version.clone())
        .right("CLIENTS", |server| server.clients)
        .right("CHANNELS", |server| or_dash(server.channels))
        .right("LOAD", |server| format!("{:.0}%", server.load * 100.0))
        .right("UP", |server| format_seconds(server.uptime_s))
        .right("PID", |server| server.pid)
        .left("ADDRESS", |server| &server.client_addr)
        .left("PEER ADDRESS", |server| or_dash(server.peer_addr.as_ref()))
}

/// Returns a table of clients. If any client has disconnected, shows message counts and close
/// reasons instead of channels.
pub fn clients(clients: &[ClientInfo]) -> Table<'_, ClientInfo> {
    let table = Table::new(clients)
        .left("NAME", |client| {
            format!("{}@{}", client.name, client.server)
        })
        .left("ADDRESS", |client| match client.ip.parse() {
            Ok(ip) => SocketAddr::new(ip, client.port).to_string(),
            Err(_) => client.ip.clone(),
        })
        .left("ENCODING", |client| &client.encoding)
        .right("DURATION", |client| format_seconds(client.duration_s));
    if clients.iter().all(|client| client.closed_at.is_none()) {
        return table.left("CHANNELS", |client| quoted_list(&client.channels));
    }

    let count = |n: Option<u64>| n.map(|n| n.to_string()).unwrap_or_default();
    table
        .right("IN", |client| count(client.messages_in))
        .right("OUT", |client| count(client.messages_out))
        .left("CLOSED", |client| {
            match (&client.closed_at, &client.reason) {
                (Some(at), Some(reason)) => format!("{} {reason}", format_local(*at)),
                _ => "open".to_owned(),
            }
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn render_message(format: OutputFormat) -> String {
        let message: Message = serde_json::from_value(json!({
            "channel": "ops", "from": "bob", "seq": 3, "origin": "a-1", "at": "T",
            "data": "x\u{1b}\ny", "via": "*", "headers": {"k": "v"},
        }))
        .expect("a message");
        let mut out = Vec::new();
        push_message(&message, format, Style::PLAIN, &mut out);
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn message_renders_in_each_format() {
        assert_eq!(render_message(OutputFormat::Human), "[ops] bob: x⏎y\n");
        assert_eq!(render_message(OutputFormat::Raw), "x\u{1b}\ny\n");
        assert_eq!(
            render_message(OutputFormat::Json),
            concat!(
                r#"{"event":"message","channel":"ops","from":"bob","seq":3,"origin":"a-1","#,
                r#""at":"T","data":"x\u001b\ny","via":"*","headers":{"k":"v"}}"#,
                "\n"
            )
        );
    }

    #[test]
    fn only_an_open_alert_looks_urgent() {
        assert_eq!(emphasis(Some((1, AlertState::Open)), 2), DEFAULT_PRIORITY);
        assert_eq!(emphasis(Some((1, AlertState::Open)), 5), 5);
        assert_eq!(
            emphasis(Some((1, AlertState::Resolved)), 5),
            DEFAULT_PRIORITY
        );
    }

    #[test]
    fn people_and_channels_have_distinct_labels() {
        let channels = ["ops", "@bob", "$dm.a~1.b%2Ec~2", "$dm.a~1.a~1", "$dm.a~1.*"];
        assert_eq!(
            channels.map(channel_label),
            ["ops", "#@bob", "@a @b.c", "@a", "direct messages"]
        );
        assert_eq!(
            label_direct_channels(r#"no "$dm.a~1.b~2" in $dm.a~1.a~1"#),
            r#"no "@a @b" in @a"#
        );
    }

    #[test]
    fn binary_payload_is_summarized_only_in_human_format() {
        let message: Message = serde_json::from_value(json!({
            "channel": "cam", "from": "bob", "seq": 3, "origin": "a-1", "at": "T",
            "data": "/9j/4A==", "headers": {"encoding": "base64"},
        }))
        .expect("a message");
        for (format, line) in [
            (OutputFormat::Human, "[cam] bob: (binary, 4 B)\n"),
            (OutputFormat::Raw, "/9j/4A==\n"),
        ] {
            let mut out = Vec::new();
            push_message(&message, format, Style::PLAIN, &mut out);
            assert_eq!(String::from_utf8_lossy(&out), line);
        }
    }

    #[test]
    fn reconnect_shows_address_when_server_changes() {
        let reconnected = |server: &str| {
            let name = "bob".to_owned();
            let addr = "10.0.0.2:7411".to_owned();
            let event = Event::Reconnected {
                name,
                server: server.into(),
                addr,
                previous_server: "alpha".into(),
            };
            self::event(&event, Style::PLAIN).expect("event is displayed")
        };
        assert_eq!(reconnected("alpha"), "* reconnected to alpha as bob");
        assert_eq!(
            reconnected("beta"),
            "* connected to beta at 10.0.0.2:7411 as bob"
        );
    }

    #[test]
    fn server_table_shows_state_addresses_and_load() {
        let row = |name: &str, state: &str, peer_addr: Option<&str>, load: f64| ServerInfo {
            id: String::new(),
            name: name.into(),
            version: "0.5.0".into(),
            pid: 7,
            client_addr: format!("{name}:7411"),
            peer_addr: peer_addr.map(str::to_owned),
            state: state.into(),
            clients: 12,
            channels: Some(3),
            load,
            uptime_s: 302.0,
            is_self: name == "alpha",
        };
        let rows = [
            row("alpha", "alive", Some("alpha:7412"), 0.5),
            row("beta", "suspect", None, 0.0),
        ];
        assert_eq!(
            servers(&rows).render(Style::PLAIN),
            "NAME    STATE    VERSION  CLIENTS  CHANNELS  LOAD     UP  PID  ADDRESS     PEER ADDRESS\n\
             alpha*  alive    0.5.0         12         3   50%  5m 2s    7  alpha:7411  alpha:7412\n\
             beta    suspect  0.5.0         12         3    0%  5m 2s    7  beta:7411   -\n"
        );
    }

    #[test]
    fn warning_names_unresponsive_servers() {
        assert_eq!(missing_servers_warning(&[]), None);
        assert_eq!(
            missing_servers_warning(&["beta".into(), "gamma".into()]).as_deref(),
            Some("no response from beta, gamma; the list is incomplete")
        );
    }

    #[test]
    fn gap_is_one_line() {
        let describe = |channel: &str, missed| {
            gap(&Gap {
                channel: channel.into(),
                origin: "a-1".into(),
                missed,
            })
        };
        assert_eq!(describe("ops", 1), "gap: 1 message missed in ops");
        assert_eq!(describe(">", 7), "gap: 7 messages missed");
    }
}
