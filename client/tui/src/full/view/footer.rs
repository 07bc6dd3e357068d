//! Draws the status line and the input box.

use super::layout::{Segment, draw_segments, pad_or_truncate};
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
    let mut segments: Vec<Segment> = Vec::new();
    let content: Vec<Segment> = match (&app.flash, &app.mode) {
        (Some((text, _)), _) => vec![(
            format!(" {}", sanitize_line(text)),
            plain.add_modifier(Modifier::BOLD),
        )],
        (None, Mode::Copy(selection)) => {
            vec![(copy_mode_instructions(selection.mark.is_some()), plain)]
        }
        _ => connection_summary(app, columns),
    };
    segments.extend(content);
    let used: usize = segments.iter().map(|(text, _)| width(text)).sum();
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
    let mut segments = vec![(
        format!(
            " {}@{}",
            sanitize_line(&display_name(
                &app.identity.name,
                app.identity.account.as_deref()
            )),
            sanitize_line(&app.identity.server)
        ),
        plain,
    )];
    match app.connection.lost_at {
        Some(since) => {
            let seconds = (app.now() - since).max(0) / 1_000;
            segments.push((
                format!(" · offline for {seconds} s, reconnecting"),
                app.theme.status_warning,
            ));
        }
        None => {
            if let Some(micros) = app.connection.latency_us {
                // Pad to a fixed width, so that the following text does not shift.
                segments.push((format!(" · {:>6}", format_latency(micros)), plain));
            }
            let wait_secs = app
                .connection
                .ping_pending_since
                .map_or(0, |since| (app.now() - since) / 1_000);
            segments.push(match wait_secs {
                ..2 => (" · connected".to_owned(), plain),
                n => (
                    format!(" · no response for {n} s"),
                    app.theme.status_warning,
                ),
            });
        }
    }
    if columns >= 60 {
        let servers = pluralize(app.connection.live_servers.len().max(1), "server");
        segments.push((format!(" · {servers}"), plain));
    }
    // Show "sending" only if the command has been running for at least a second.
    if app
        .sending_since
        .is_some_and(|since| app.now() - since >= 1_000)
    {
        segments.push((" · sending".to_owned(), app.theme.status_warning));
    }
    if let Some(away) = &app.away {
        segments.push((
            format!(" · {}", sanitize_line(&away.text)),
            plain.add_modifier(Modifier::BOLD),
        ));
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
    let unread = app
        .conversations
        .iter()
        .enumerate()
        .filter(|(index, c)| *index != app.active_index && c.unread > 0);
    for (index, conversation) in unread.filter(|(_, c)| !c.is_muted()) {
        let (count, style) = unread_badge(app, conversation);
        let name = truncate(&conversation.title(), 12).into_owned();
        let style = app.theme.status.patch(style);
        segments.push((
            format!(" [{}:{}{count}]", index + 1, sanitize_line(&name)),
            style,
        ));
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
        let end = area
            .x
            .saturating_add(u16::try_from("search: ".len() + width(&text)).unwrap_or(0));
        let segments = [
            ("search: ".to_owned(), app.theme.dim),
            (text, app.theme.text),
            (hint.to_owned(), app.theme.dim),
        ];
        draw_segments(&segments, buffer, area);
        return Some(Position::new(end.min(area.right() - 1), area.y));
    }

    if let Mode::Password(login) = &app.mode {
        let prompt = format!("password for {}: ", sanitize_line(&login.name));
        let end = area
            .x
            .saturating_add(u16::try_from(width(&prompt)).unwrap_or(0));
        let hint = "hidden; Enter to log in, Esc to cancel".to_owned();
        draw_segments(
            &[(prompt, app.theme.text), (hint, app.theme.dim)],
            buffer,
            area,
        );
        return Some(Position::new(end.min(area.right() - 1), area.y));
    }

    let prompt = if app.connection.lost_at.is_some() {
        "! "
    } else {
        "› "
    };
    let style = if app.connection.lost_at.is_some() {
        app.theme.status_warning
    } else {
        app.theme.dim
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
    let dim = app.theme.dim;
    if app.active().draft.is_empty() && !placeholder.is_empty() {
        draw_segments(
            &[(pad_or_truncate(&placeholder, usize::from(area.width)), dim)],
            buffer,
            area,
        );
        return Some(Position::new(area.x, area.y));
    }

    let editor = app.active_mut().draft.editor_mut();
    editor.set_style(text_style);
    // Hide the cursor that the editor draws, because the terminal's cursor is used instead.
    editor.set_cursor_style(text_style);
    (&*editor).render(area, buffer);
    let cursor = editor.screen_cursor();
    let scroll_offset = editor.scroll_offset();
    let to_u16 = |n: usize| u16::try_from(n).unwrap_or(u16::MAX);
    let x = area
        .x
        .saturating_add(to_u16(cursor.col))
        .saturating_sub(scroll_offset.1);
    let y = area
        .y
        .saturating_add(to_u16(cursor.row))
        .saturating_sub(scroll_offset.0);
    Some(Position::new(
        x.min(area.right() - 1),
        y.min(area.bottom() - 1),
    ))
}
