//! Draws the conversation list on the left and the member list on the right.

use super::layout::{draw_border, draw_segments, pad_or_truncate};
use crate::full::app::App;
use crate::full::input::picker::window;
use crate::full::model::conversation::Conversation;
use crate::full::text::sanitize::{sanitize_line, truncate, width};
use hubbub_shared::encoding::text::pluralize;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Modifier, Style};

/// Draws the conversation list and returns the area and conversation index of each row.
pub(super) fn draw_conversations(app: &App, buffer: &mut Buffer, area: Rect) -> Vec<(Rect, usize)> {
    if area.width < 2 {
        return Vec::new();
    }
    let border = app.theme.border.remove_modifier(Modifier::REVERSED);
    draw_border(buffer, area.right() - 1, area, border);

    let height = usize::from(area.height);
    let visible = window(&app.conversations, app.active_index, height);
    let mut row_areas = Vec::new();
    for (mut row, (index, conversation)) in area.rows().zip(visible) {
        row.width -= 1;
        let (count, count_style) = unread_badge(app, conversation);
        let name_style = if index == app.active_index {
            app.theme.selected
        } else {
            label_style(app, conversation)
        };
        let number = match index {
            0..=8 => format!("{} ", index + 1),
            _ => "  ".to_owned(),
        };
        let name_width = usize::from(row.width).saturating_sub(2 + width(&count));
        let name = pad_or_truncate(&sanitize_line(&conversation.title()), name_width);
        let segments = [
            (number, app.theme.dim),
            (name, name_style),
            (count, count_style),
        ];
        draw_segments(&segments, buffer, row);
        row_areas.push((row, index));
    }
    row_areas
}

/// Returns the unread and mention counts as a styled badge.
pub(super) fn unread_badge(app: &App, conversation: &Conversation) -> (String, Style) {
    let abbreviate = |n: u64| match n {
        0..=9_999 => n.to_string(),
        10_000..=999_999 => format!("{}k", n / 1_000),
        _ => "many".to_owned(),
    };
    match (conversation.unread, conversation.mentions) {
        (0, _) => (String::new(), app.theme.dim),
        (n, _) if conversation.is_muted() => (format!(" {}", abbreviate(n)), app.theme.muted),
        (n, 0) => (format!(" {}", abbreviate(n)), app.theme.unread),
        (n, m) if n == m => (format!(" {}!", abbreviate(m)), app.theme.unread_mention),
        (n, m) => (
            format!(" {} {}!", abbreviate(n), abbreviate(m)),
            app.theme.unread_mention,
        ),
    }
}

fn label_style(app: &App, conversation: &Conversation) -> Style {
    match (conversation.unread, conversation.mentions) {
        _ if conversation.is_muted() => app.theme.muted,
        (0, _) => app.theme.text,
        (_, 0) => app.theme.unread,
        _ => app.theme.unread_mention,
    }
}

/// Draws the members of the active channel.
pub(super) fn draw_members(app: &App, buffer: &mut Buffer, area: Rect) {
    if area.width < 2 {
        return;
    }
    let border = app.theme.border.remove_modifier(Modifier::REVERSED);
    draw_border(buffer, area.x, area, border);
    let area = Rect {
        x: area.x + 1,
        width: area.width - 1,
        ..area
    };
    let members = &app.active().members;
    let height = usize::from(area.height);
    let columns = usize::from(area.width);

    let count = match members.len() {
        // A joined channel always has at least one member, so an empty list means that the members
        // have not been loaded yet.
        0 => String::new(),
        n => format!(" {}", pluralize(n, "member")),
    };
    let mut rows = vec![vec![(pad_or_truncate(&count, columns), app.theme.dim)]];
    for member in members.iter().take(height.saturating_sub(1)) {
        let own = member.name == app.identity.name && member.server == app.identity.server;
        let (marker, style) = if member.absent {
            ('○', app.theme.dim)
        } else if own {
            (' ', app.theme.own)
        } else {
            (' ', app.theme.name(&member.name))
        };
        let name = format!("{marker}{}", sanitize_line(&member.name));
        let name = truncate(&name, columns).into_owned();
        let rest = columns.saturating_sub(width(&name));

        // The display name follows the name. Without one, a remote server's name does, if it fits.
        let display_name = app
            .person(&member.name)
            .and_then(|person| person.display_name.as_ref());
        let server = format!(" {}", sanitize_line(&member.server));
        let detail = match display_name {
            Some(text) => truncate(&format!(" {}", sanitize_line(text)), rest).into_owned(),
            None if member.server != app.identity.server && width(&server) <= rest => server,
            None => String::new(),
        };
        rows.push(vec![(name, style), (detail, app.theme.dim)]);
    }

    if members.len() + 1 > height {
        let more = members.len() + 2 - height;
        rows.truncate(height.saturating_sub(1));
        let text = pad_or_truncate(&format!(" and {more} more"), columns);
        rows.push(vec![(text, app.theme.dim)]);
    }

    for (row, row_area) in rows.iter().zip(area.rows()) {
        draw_segments(row, buffer, row_area);
    }
}
