//! Formats incoming items for the line-based front ends.

use crate::alerts::page_lines;
use crate::stream::StreamItem;
use hubbub_client::conversation::ConversationChange;
use hubbub_client::{Code, Event, Message};
use hubbub_console::output::{OutputFormat, push_json};
use hubbub_console::render;
use hubbub_console::style::Style;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::{Payload, json, text};
use hubbub_shared::protocol::event::Request;

const BELL: u8 = 7;

/// Appends `incoming` to `out` as lines of text or JSON.
pub(crate) fn push_incoming(
    incoming: &StreamItem,
    format: OutputFormat,
    style: Style,
    out: &mut Vec<u8>,
) {
    match incoming {
        StreamItem::Message(message) => render::push_message(message, format, style, out),
        StreamItem::Gap(gap) => push_notice("gap", &render::gap(gap), format, style, out),
        StreamItem::Event(Event::Amended(message)) => push_amended(message, format, style, out),
        StreamItem::Event(event) => push_event(event, format, style, out),
        StreamItem::Request(request) => push_request(request, format, out),
        StreamItem::Unsubscribed(pattern) => {
            let message = format!("unsubscribed from {pattern}: the hub rejected the subscription");
            push_notice("error", &message, format, style, out);
        }
        StreamItem::Change(ConversationChange::Paged(page)) => {
            for line in page_lines(page) {
                let line = style.error(&format!("! {}", escape_text(&line)));
                out.extend_from_slice(format!("{line}\n").as_bytes());
            }
            // The line editor prints only complete lines.
            out.insert(out.len() - 1, BELL);
        }
        StreamItem::Change(_) | StreamItem::Closed => {}
    }
}

/// Returns `true` if `event` tells a person nothing. The disconnect that follows the announcement of a
/// restart gives the same reason, and a crash loses nothing that people have written.
pub(crate) fn is_for_programs(event: &Event) -> bool {
    match event {
        Event::Notice(notice) => notice.code == "drain" || notice.is_crash_warning(),
        Event::Closing(closing) => closing.error.code == Code::Draining,
        _ => false,
    }
}

/// Appends the new form of a message. Its text form says that it was edited or deleted.
fn push_amended(message: &Message, format: OutputFormat, style: Style, out: &mut Vec<u8>) {
    if format != OutputFormat::Json {
        return render::push_message(message, format, style, out);
    }
    let mut object = Vec::new();
    json::push_amended(&message.to_ref(), &mut object);
    push_json(&String::from_utf8_lossy(&object), out);
    out.push(b'\n');
}

fn push_event(event: &Event, format: OutputFormat, style: Style, out: &mut Vec<u8>) {
    if let (OutputFormat::Json, Some((code, message))) = (format, render::event_as_notice(event)) {
        return push_notice(code, &message, format, style, out);
    }
    if is_for_programs(event) {
        return;
    }
    if let Some(line) = render::event(event, style) {
        out.extend_from_slice(line.as_bytes());
        out.push(b'\n');
    }
}

fn push_notice(code: &str, message: &str, format: OutputFormat, style: Style, out: &mut Vec<u8>) {
    match format {
        OutputFormat::Json => json::push_notice(code, message, out),
        _ => out.extend_from_slice(style.dim(&format!("* {}", escape_text(message))).as_bytes()),
    }
    out.push(b'\n');
}

fn push_request(request: &Request, format: OutputFormat, out: &mut Vec<u8>) {
    let payload = Payload::Json(request.data.get());
    let [id, service, from] =
        [&request.request_id, &request.service, &request.from].map(|s| escape_text(s));
    match format {
        OutputFormat::Json => {
            let mut object = Vec::new();
            json::push_request(&id, &service, &from, payload, &mut object);
            push_json(&String::from_utf8_lossy(&object), out);
            out.push(b'\n');
        }
        _ => text::push_request(&id, &service, &from, payload, out),
    }
}
