//! Draws the status line and the input box.

use super::layout::{Segment, cursor_at, draw_segments, pad_or_truncate, total_width};
use super::sidebars::unread_badge;
use crate::full::app::{App, Mode};
use crate::full::input::keys::KeyAction;
use crate::full::model::conversation::ConversationKind;
use crate::full::text::sanitize::{sanitize_line, truncate, width};
use crate::session::display_name;
use hubbub_shared::encoding::text::pluralize;
use ratatui::buffer::Buffer;
use ratatui::layout::{Position, Rect};
use ratatui::style::Modifier;
use ratatui::widgets::Widget;

pub(super) const PROMPT_WIDTH: usize = 2;

pub(super) fn draw_status(app: &App, buffer: &mut Buffer, area: Rect) {
    if area.height == 0 {
        return;
    }
    let columns = usize::from(area.width);
    let plain = app.theme.status;
    let bold = plain.add_modifier(Modifier::BOLD);
    let mut segments = match (&app.flash, &app.mode) {
        (Some((text, _)), _) => vec![(format!(" {}", sanitize_line(text)), bold)],
        (None, Mode::Copy(selection)) => {
            vec![(copy_mode_instructions(selection.mark.is_some()), plain)]
        }
        _ => connection_summary(app, columns),
    };
    let used = total_width(&segments);
    if used < columns {
        let mut remaining = columns - used;
        for (text, style) in unread_summary(app) {
            if width(&text) > remaining {
                break;
            }
            remaining -= width(&text);
            segments.push((text, style));
        }
        segments.push((" ".repeat(remaining), plain));
    }
    draw_segments(&segments, buffer, area);
}

fn copy_mode_instructions(has_range: bool) -> String {
    let mark = if has_range {
        "Space cancels the range"
    } else {
        "Space starts a range"
    };
    format!(" copy: {mark}, Enter copies, c edits, d deletes, Esc exits")
}

/// Returns the default status: user, server, latency, connection state and cluster size.
fn connection_summary(app: &App, columns: usize) -> Vec<Segment> {
    let plain = app.theme.status;
    let warning = app.theme.status_warning;
    let seconds_since =
        |time: Option<i64>| time.map_or(0, |time| (app.now() - time).max(0) / 1_000);
    let name = display_name(&app.identity.name, app.identity.account.as_deref());
    let server = sanitize_line(&app.identity.server);
    let mut segments = vec![(format!(" {}@{server}", sanitize_line(&name)), plain)];
    if app.connection.lost_at.is_some() {
        let seconds = seconds_since(app.connection.lost_at);
        segments.push((format!(" · offline for {seconds} s, reconnecting"), warning));
    } else {
        if let Some(micros) = app.connection.latency_us {
            // Pad to a fixed width, so that the following text does not shift.
            segments.push((format!(" · {:>6}", format_latency(micros)), plain));
        }
        segments.push(match seconds_since(app.connection.ping_pending_since) {
            ..2 => (" · connected".to_owned(), plain),
            n => (format!(" · no response for {n} s"), warning),
        });
    }
    if columns >= 60 {
        let servers = pluralize(app.connection.live_servers.len().max(1), "server");
        segments.push((format!(" · {servers}"), plain));
    }
    // Show "sending" only if the command has been running for at least a second.
    if seconds_since(app.sending_since) >= 1 {
        segments.push((" · sending".to_owned(), warning));
    }
    if let Some(away) = &app.away {
        let text = format!(" · {}", sanitize_line(&away.text));
        segments.push((text, plain.add_modifier(Modifier::BOLD)));
    }
    segments
}

fn format_latency(micros: u64) -> String {
    match micros {
        0..=9_999 => format!("{:.1} ms", micros as f64 / 1_000.0),
        10_000..=999_999 => format!("{} ms", micros / 1_000),
        _ => format!("{:.1} s", micros as f64 / 1_000_000.0),
    }
}

/// Lists the other conversations with unread messages. The status line repeats them because the
/// conversation list can be hidden or scrolled.
fn unread_summary(app: &App) -> Vec<Segment> {
    let mut segments: Vec<Segment> = Vec::new();
    for (index, conversation) in app.conversations.iter().enumerate() {
        if index == app.active_index || conversation.unread == 0 || conversation.is_muted() {
            continue;
        }
        let (count, style) = unread_badge(app, conversation);
        let name = truncate(&conversation.title(), 12).into_owned();
        let text = format!(" [{}:{}{count}]", index + 1, sanitize_line(&name));
        segments.push((text, app.theme.status.patch(style)));
    }
    segments
}

/// Draws the input box and returns the cursor position.
pub(super) fn draw_input(app: &mut App, buffer: &mut Buffer, area: Rect) -> Option<Position> {
    if area.height == 0 {
        return None;
    }
    if let Mode::Search(search) = &app.mode {
        let hint = match (search.text.is_empty(), search.match_id, search.exhausted) {
            (true, ..) => "",
            (false, None, true) => "  not found",
            (false, Some(_), true) => "  no more matches; Esc to close",
            _ => "  Enter for older, Down for newer, Esc to close",
        };
        let text = sanitize_line(&search.text).into_owned();
        let segments = [
            ("search: ".to_owned(), app.theme.dim),
            (text, app.theme.text),
            (hint.to_owned(), app.theme.dim),
        ];
        draw_segments(&segments, buffer, area);
        return Some(cursor_at(total_width(&segments[..2]), area));
    }

    if let Mode::Password(login) = &app.mode {
        let prompt = format!("password for {}: ", sanitize_line(&login.name));
        let hint = "hidden; Enter to log in, Esc to cancel".to_owned();
        let segments = [(prompt, app.theme.text), (hint, app.theme.dim)];
        draw_segments(&segments, buffer, area);
        return Some(cursor_at(total_width(&segments[..1]), area));
    }
    let (prompt, style) = match app.connection.lost_at {
        Some(_) => ("! ", app.theme.status_warning),
        None => ("› ", app.theme.dim),
    };
    draw_segments(&[(prompt.to_owned(), style)], buffer, area);
    let columns = u16::try_from(PROMPT_WIDTH).unwrap_or(0).min(area.width);
    let area = Rect {
        x: area.x + columns,
        width: area.width - columns,
        ..area
    };
    if area.width == 0 {
        return None;
    }

    let help_key = app.key_name(KeyAction::Help);
    let placeholder = match app.active().kind {
        ConversationKind::Hub => {
            format!("/join CHANNEL, /query NAME; {help_key} shows the keys, /help the commands")
        }
        ConversationKind::Anonymous => "reply with /msg NAME TEXT".to_owned(),
        _ => String::new(),
    };
    let text_style = app.theme.text;
    if app.active().draft.is_empty() && !placeholder.is_empty() {
        let placeholder = pad_or_truncate(&placeholder, usize::from(area.width));
        draw_segments(&[(placeholder, app.theme.dim)], buffer, area);
        return Some(Position::new(area.x, area.y));
    }

    let editor = app.active_mut().draft.editor_mut();
    editor.set_style(text_style);
    // Hide the cursor that the editor draws, because the terminal's cursor is used instead.
    editor.set_cursor_style(text_style);
    (&*editor).render(area, buffer);
    let cursor = editor.screen_cursor();
    let (top, left) = editor.scroll_offset();
    let to_u16 = |n: usize| u16::try_from(n).unwrap_or(u16::MAX);
    let x = area.x.saturating_add(to_u16(cursor.col));
    let y = area.y.saturating_add(to_u16(cursor.row));
    Some(Position::new(
        x.saturating_sub(left).min(area.right() - 1),
        y.saturating_sub(top).min(area.bottom() - 1),
    ))
}
