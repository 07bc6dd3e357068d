//! Draws the title bar and the message pane.

use super::layout::{ScreenRow, draw_segments, horizontal_rule, layout_entry, pad_or_truncate};
use crate::full::app::{App, Mode};
use crate::full::model::conversation::{Conversation, ConversationKind};
use crate::full::text::sanitize::{sanitize_line, width};
use hubbub_client::conversation::NotifyLevel;
use hubbub_console::render::level_name;
use hubbub_shared::encoding::text::pluralize;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::Modifier;

/// Draws the title bar with the conversation's name and topic.
pub(super) fn draw_title(app: &App, buffer: &mut Buffer, area: Rect) {
    if area.height == 0 {
        return;
    }
    let conversation = app.active();
    let about = match &conversation.kind {
        ConversationKind::Hub => format!(
            "notices from the hub; connected to {} as {}",
            app.identity.server, app.identity.name
        ),
        ConversationKind::Direct(name) => match (app.person(name), &conversation.server) {
            (Some(person), _) => {
                let presence = if person.online { "online" } else { "offline" };
                let display_name = person.display_name.iter().map(String::as_str);
                let parts: Vec<&str> = display_name.chain([presence, "direct messages"]).collect();
                parts.join(" · ")
            }
            (None, Some(server)) => format!("direct messages (on {server})"),
            (None, None) => "direct messages".to_owned(),
        },
        ConversationKind::Anonymous => {
            "direct messages from unnamed clients, such as scripts".to_owned()
        }
        ConversationKind::Channel(pattern) if pattern.to_channel().is_none() => {
            "all channels that match this pattern".to_owned()
        }
        ConversationKind::Channel(_) => {
            let private = conversation.private.then(|| "private channel".to_owned());
            let retained = conversation
                .retained
                .as_ref()
                .map(|text| format!("retained: {text}"));
            let topic = Some(conversation.topic.clone()).filter(|topic| !topic.is_empty());
            let parts: Vec<String> = [private, retained, topic].into_iter().flatten().collect();
            parts.join(" · ")
        }
    };

    let level = match conversation.notify {
        NotifyLevel::Mentions => String::new(),
        level => format!(" ({})", level_name(level)),
    };
    let name = format!(" {}{level} ", sanitize_line(&conversation.title()));
    let rest = usize::from(area.width).saturating_sub(width(&name));
    let bold = app.theme.title.add_modifier(Modifier::BOLD);
    let about = pad_or_truncate(&sanitize_line(&about), rest);
    draw_segments(&[(name, bold), (about, app.theme.title)], buffer, area);
}

/// Draws the messages, aligned to the bottom, and returns the ID of the entry in each row.
pub(super) fn draw_messages(app: &mut App, buffer: &mut Buffer, area: Rect) -> Vec<Option<u64>> {
    if area.height == 0 || area.width == 0 {
        return Vec::new();
    }
    let height = usize::from(area.height);
    // Clamp the scroll position, because after a resize the viewport may reach the newest entry.
    if matches!(app.mode, Mode::Typing) && !app.active().scroll.is_following() {
        let viewport = app.viewport(app.active_index, area);
        app.active_mut().scroll = viewport.scrolled(app.active().scroll, 0);
    }

    // Count the messages that scrolled past without being drawn. This must be done first, because
    // the indicator below reports their number.
    let viewport = app.viewport(app.active_index, area);
    let visible = viewport.visible_rows(app.active().scroll);
    let mut entries: Vec<u64> = visible.iter().filter_map(|row| row.entry_id).collect();
    entries.dedup();
    app.active_mut().record_frame(entries.len());

    let conversation = app.active();
    let indicator = if height > 1 {
        scroll_indicator(conversation)
    } else {
        None
    };
    let message_rows = height - usize::from(indicator.is_some());
    let mut rows = visible;
    let is_at_top = is_at_top(app, &rows, area);
    insert_unread_separator(app, &mut rows, area, is_at_top);
    // The separator and the indicator displace the top rows, unless scrolling cannot reveal them.
    if is_at_top && !conversation.scroll.is_following() {
        rows.truncate(message_rows);
    } else {
        rows.drain(..rows.len().saturating_sub(message_rows));
    }

    let highlighted = || {
        let scrollback = &conversation.scrollback;
        let entry = scrollback.find_message(conversation.highlighted?)?;
        scrollback.index_of(entry.id).map(|index| index..=index)
    };
    let selection = app.selected_range().or_else(highlighted);
    let top = message_rows - rows.len();
    let mut row_entries: Vec<Option<u64>> = vec![None; top];
    for (row, row_area) in rows.iter().zip(area.rows().skip(top)) {
        draw_segments(&row.segments, buffer, row_area);
        if let Some(selection) = &selection
            && let Some(id) = row.entry_id
            && let Some(index) = conversation.scrollback.index_of(id)
            && selection.contains(&index)
        {
            buffer.set_style(row_area, app.theme.selected);
        }
        row_entries.push(row.entry_id);
    }

    if let Some(text) = indicator {
        let y = area.bottom() - 1;
        let text = pad_or_truncate(&format!(" {text}"), usize::from(area.width));
        let style = app.theme.unread.add_modifier(Modifier::REVERSED);
        draw_segments(&[(text, style)], buffer, Rect { y, ..area });
    }
    row_entries.resize(height, None);
    row_entries
}

/// Returns the text of the indicator below the messages, or `None` if it is not needed. The
/// indicator counts the messages that scrolled past without being drawn, or those below the
/// viewport.
fn scroll_indicator(conversation: &Conversation) -> Option<String> {
    if conversation.scrollback.newer.is_some() {
        return Some(match conversation.unread {
            0 => "newer messages, press End".to_owned(),
            n => format!("{}, press End", pluralize(n, "unread message")),
        });
    }
    let below = conversation.scroll.entries_below(&conversation.scrollback);
    let is_following = conversation.scroll.is_following();
    match (is_following, conversation.skipped, below) {
        (true, 0, _) | (false, 0, 0) => None,
        (true, n, _) => Some(format!("{} skipped, press End", pluralize(n, "message"))),
        (false, _, n) => Some(format!("{}, press End", pluralize(n, "newer message"))),
    }
}

/// Returns `true` if the visible `rows` start with the first row of the scrollback.
fn is_at_top(app: &App, rows: &[ScreenRow], area: Rect) -> bool {
    let Some(first) = app.active().scrollback.get(0) else {
        return true;
    };
    let shown = rows
        .iter()
        .take_while(|row| row.entry_id == Some(first.id))
        .count();
    let options = app.layout_options(usize::from(area.width));
    shown > 0 && shown == layout_entry(first, None, &options).len()
}

/// Inserts a "new" separator above the first unread row.
fn insert_unread_separator(app: &App, rows: &mut Vec<ScreenRow>, area: Rect, is_at_top: bool) {
    if matches!(app.mode, Mode::Copy(_)) {
        return;
    }
    let first_unread = app.active().first_unread;
    let index = first_unread.and_then(|id| rows.iter().position(|row| row.entry_id == Some(id)));
    // In the top row, the start of the entry may be scrolled out of view.
    if let Some(index) = index.filter(|index| *index > 0 || is_at_top) {
        let separator = horizontal_rule("new", app.theme.unread, usize::from(area.width));
        rows.insert(index, separator);
    }
}
