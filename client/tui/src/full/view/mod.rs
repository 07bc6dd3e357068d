//! Renders the application state, with one submodule per region of the screen.

mod footer;
pub(crate) mod layout;
mod messages;
mod popup;
mod sidebars;
#[cfg(test)]
mod tests;

use super::app::{App, FrameLayout, Mode};
use super::model::conversation::ConversationKind;
use ratatui::Frame;
use ratatui::layout::Rect;

/// Minimum terminal width for showing the conversation list.
const LIST_MIN_SCREEN_WIDTH: u16 = 64;
/// Minimum terminal width for showing the member list.
const MEMBERS_MIN_SCREEN_WIDTH: u16 = 88;
/// Width of the conversation list, including its border.
const LIST_WIDTH: u16 = 18;
/// Width of the member list, including its border.
const MEMBERS_WIDTH: u16 = 17;
/// Maximum height of the input box, which is also limited to a third of the screen.
const MAX_DRAFT_ROWS: u16 = 8;

/// The area of each pane. Hidden panes are empty.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Panes {
    title: Rect,
    list: Rect,
    messages: Rect,
    members: Rect,
    status: Rect,
    draft: Rect,
}

fn split_panes(app: &App, area: Rect) -> Panes {
    let is_copying = matches!(app.mode, Mode::Copy(_));
    let is_channel = matches!(app.active().kind, ConversationKind::Channel(_));
    let list_width =
        if app.show_conversation_list && !is_copying && area.width >= LIST_MIN_SCREEN_WIDTH {
            LIST_WIDTH
        } else {
            0
        };
    let members_width = if app.show_members
        && !is_copying
        && is_channel
        && area.width >= MEMBERS_MIN_SCREEN_WIDTH
    {
        MEMBERS_WIDTH
    } else {
        0
    };

    let draft_width = usize::from(area.width).saturating_sub(footer::PROMPT_WIDTH);
    let max_rows = usize::from((area.height / 3).clamp(1, MAX_DRAFT_ROWS));
    let draft_height = u16::try_from(app.active().draft.height(draft_width, max_rows)).unwrap_or(1);
    // The title bar and status line take one row each, and the messages get the rest.
    let draft_height = draft_height
        .min(area.height.saturating_sub(3))
        .max(1)
        .min(area.height);
    let status_height = u16::from(area.height > draft_height);
    let title_height = u16::from(area.height > draft_height + status_height + 1);
    let body_height = area.height - draft_height - status_height - title_height;

    let row = |y: u16, height: u16| Rect {
        y: area.y + y,
        height,
        ..area
    };
    let body = row(title_height, body_height);
    Panes {
        title: row(0, title_height),
        list: Rect {
            width: list_width,
            ..body
        },
        messages: Rect {
            x: body.x + list_width,
            width: body.width - list_width - members_width,
            ..body
        },
        members: Rect {
            x: body.x + body.width - members_width,
            width: members_width,
            ..body
        },
        status: row(title_height + body_height, status_height),
        draft: row(title_height + body_height + status_height, draft_height),
    }
}

/// Draws one frame and returns its layout.
pub(super) fn draw(app: &mut App, frame: &mut Frame<'_>) -> FrameLayout {
    let area = frame.area();
    if area.width == 0 || area.height == 0 {
        return FrameLayout::default();
    }
    let panes = split_panes(app, area);

    let buffer = frame.buffer_mut();
    buffer.set_style(area, app.theme.text);
    let mut layout = FrameLayout {
        messages: panes.messages,
        ..FrameLayout::default()
    };
    messages::draw_title(app, buffer, panes.title);
    layout.conversation_rows = sidebars::draw_conversations(app, buffer, panes.list);
    sidebars::draw_members(app, buffer, panes.members);
    layout.row_entries = messages::draw_messages(app, buffer, panes.messages);
    footer::draw_status(app, buffer, panes.status);
    let cursor = footer::draw_input(app, buffer, panes.draft);

    let cursor = popup::draw(app, buffer, area, panes.status.y).or(cursor);
    if let Some(cursor) = cursor.filter(|position| area.contains(*position)) {
        frame.set_cursor_position(cursor);
    }
    layout
}
