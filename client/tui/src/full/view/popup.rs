//! Draws the popups: the completion menu, the conversation switcher, the history search, the search
//! results, the key help and confirmations.

use super::layout::{Segment, cursor_at, draw_border, draw_segments, pad_or_truncate};
use crate::full::app::{App, Confirmation, Mode, SearchResults};
use crate::full::input::completion::CompletionMenu;
use crate::full::input::keys::KeyContext;
use crate::full::input::picker::{Picker, window};
use crate::full::input::switcher::Switcher;
use crate::full::text::sanitize::{sanitize_line, truncate, width};
use crate::full::text::wrap::wrap;
use hubbub_shared::encoding::text::pluralize;
use ratatui::buffer::Buffer;
use ratatui::layout::{Position, Rect};
use ratatui::style::{Modifier, Style};

/// Maximum number of visible list items.
const MAX_ROWS: usize = 10;
/// Maximum width of the first column of the switcher.
const MAX_TITLE_COLUMNS: usize = 40;
/// Maximum width of the conversation's name in a search result.
const MAX_PLACE_COLUMNS: usize = 16;
/// Maximum width of the help popup, for readability.
const HELP_COLUMNS: u16 = 84;
/// Width of the key column in the help.
const HELP_KEY_COLUMNS: usize = 24;
/// Minimum width for placing descriptions beside their keys.
const HELP_TWO_COLUMN_WIDTH: usize = 60;

/// Draws the open popup, if any. Returns the cursor position if the popup has a text input. List
/// popups are placed just above row `bottom`.
pub(super) fn draw(app: &App, buffer: &mut Buffer, area: Rect, bottom: u16) -> Option<Position> {
    let above = Rect {
        height: bottom.saturating_sub(area.y),
        ..area
    };
    match &app.mode {
        Mode::Typing | Mode::Password(_) | Mode::Search(_) | Mode::Copy(_) => {}
        Mode::Switcher(switcher) => return draw_switcher(app, buffer, above, switcher),
        Mode::HistorySearch(picker) => return draw_history_search(app, buffer, above, picker),
        Mode::Completion(menu) => draw_completion(app, buffer, above, menu),
        Mode::Results(results) => draw_results(app, buffer, above, results),
        Mode::Help(top) => draw_help(app, buffer, area, *top),
        Mode::Confirm(confirm) => draw_confirmation(app, buffer, area, confirm),
    }
    None
}

fn draw_completion(app: &App, buffer: &mut Buffer, area: Rect, menu: &CompletionMenu) {
    let height = MAX_ROWS.min(usize::from(area.height));
    let selected = menu.selected_index();
    let rows: Vec<_> = window(menu.candidates(), selected.unwrap_or(0), height)
        .map(|(index, candidate)| {
            let text = sanitize_line(candidate.text.trim_end()).into_owned();
            let about = sanitize_line(&candidate.about).into_owned();
            (vec![text, about], Some(index) == selected)
        })
        .collect();
    draw_list(app, buffer, area, "", &rows);
}

fn draw_switcher(
    app: &App,
    buffer: &mut Buffer,
    area: Rect,
    switcher: &Switcher,
) -> Option<Position> {
    let height = (2 * MAX_ROWS).min(usize::from(area.height).saturating_sub(1));
    let selected = switcher.selected();
    let rows: Vec<_> = window(switcher.rows(), selected.unwrap_or(0), height)
        .map(|(index, item)| {
            let title = truncate(&sanitize_line(&item.title), MAX_TITLE_COLUMNS).into_owned();
            (vec![title, item.about.clone()], Some(index) == selected)
        })
        .collect();
    let query = format!("go to: {}", sanitize_line(switcher.query()));
    let note = if selected.is_none() { "  no match" } else { "" };
    let popup = draw_list(app, buffer, area, &format!("{query}{note}"), &rows)?;
    Some(cursor_at(1 + width(&query), popup))
}

fn draw_results(app: &App, buffer: &mut Buffer, area: Rect, results: &SearchResults) {
    let height = usize::from(area.height).saturating_sub(2);
    let rows: Vec<_> = window(&results.hits, results.selected, height)
        .map(|(index, hit)| {
            let time = (app.clock)(hit.timestamp).format("%d %b %H:%M");
            let place = truncate(&sanitize_line(&hit.place), MAX_PLACE_COLUMNS).into_owned();
            let columns = vec![
                format!("{time}  {place}"),
                sanitize_line(&hit.snippet).into_owned(),
            ];
            (columns, index == results.selected)
        })
        .collect();

    let more = if results.next.is_some() {
        " so far"
    } else {
        ""
    };
    let warning = if results.incomplete {
        " (the newest may be missing)"
    } else {
        ""
    };
    let status = match (&results.error, results.hits.len()) {
        (Some(error), _) => error.clone(),
        (None, 0) if results.loading => "searching".to_owned(),
        (None, 0) => format!("no results{warning}"),
        (None, n) => format!(
            "{}{more}{warning}; Enter opens, Esc closes",
            pluralize(n, "result")
        ),
    };
    let title = sanitize_line(&format!("search: {}  {status}", results.words())).into_owned();
    // The padding makes the list as wide as the screen.
    let title = pad_or_truncate(&title, usize::from(area.width));
    draw_list(app, buffer, area, &title, &rows);
}

fn draw_history_search(
    app: &App,
    buffer: &mut Buffer,
    area: Rect,
    picker: &Picker,
) -> Option<Position> {
    let height = MAX_ROWS.min(usize::from(area.height).saturating_sub(1));
    let rows = picker.rows(height);
    let rows: Vec<_> = rows
        .map(|(_, text, selected)| (vec![sanitize_line(text).into_owned()], selected))
        .collect();
    let query = format!("history: {}", sanitize_line(picker.query()));
    let count = if picker.is_empty() {
        "  no match".to_owned()
    } else {
        format!("  {}", picker.len())
    };
    let popup = draw_list(app, buffer, area, &format!("{query}{count}"), &rows)?;
    Some(cursor_at(1 + width(&query), popup))
}

/// Draws a list at the bottom of `area` and returns the part that it covers. Each of `rows` has one
/// or two columns of text and a flag that is `true` if the row is selected.
fn draw_list(
    app: &App,
    buffer: &mut Buffer,
    area: Rect,
    title: &str,
    rows: &[(Vec<String>, bool)],
) -> Option<Rect> {
    let column_width = |index: usize| {
        let cells = rows.iter().filter_map(|(columns, _)| columns.get(index));
        cells.map(|cell| width(cell)).max()
    };
    let first_width = column_width(0).unwrap_or(0);
    let row_width = first_width + column_width(1).map_or(0, |second| second + 2);
    let widest = row_width.max(width(title)).max(20);
    // Allow for padding and the right border.
    let columns = (widest + 3).min(usize::from(area.width));
    let height = rows.len() + usize::from(!title.is_empty());
    let height = u16::try_from(height).unwrap_or(0).min(area.height);
    if height == 0 || columns < 3 {
        return None;
    }

    let popup = Rect {
        x: area.x,
        y: area.bottom() - height,
        width: u16::try_from(columns).unwrap_or(area.width),
        height,
    };
    clear(buffer, popup, app.theme.popup);
    let border = app.theme.popup.patch(app.theme.border);
    draw_border(buffer, popup.right() - 1, popup, border);
    let popup = Rect {
        width: popup.width - 1,
        ..popup
    };
    let columns = columns - 1;

    if !title.is_empty() {
        let bold = app.theme.popup.add_modifier(Modifier::BOLD);
        draw_segments(&[(format!(" {title}"), bold)], buffer, popup);
    }
    let row_areas = popup.rows().skip(usize::from(!title.is_empty()));
    for ((texts, selected), row_area) in rows.iter().zip(row_areas) {
        let style = if *selected {
            app.theme.popup_selected
        } else {
            app.theme.popup
        };
        let text = match texts.as_slice() {
            [label] => label.clone(),
            [label, description, ..] => {
                format!("{}  {description}", pad_or_truncate(label, first_width))
            }
            [] => String::new(),
        };
        let row = format!(" {}", pad_or_truncate(&text, columns.saturating_sub(1)));
        draw_segments(&[(row, style)], buffer, row_area);
    }
    Some(popup)
}

fn clear(buffer: &mut Buffer, area: Rect, style: Style) {
    for y in area.top()..area.bottom() {
        // Blank a wide character that straddles the popup's left edge.
        if let Some(cell) = area.x.checked_sub(1).and_then(|x| buffer.cell_mut((x, y)))
            && width(cell.symbol()) == 2
        {
            cell.set_symbol(" ");
        }
        for x in area.left()..area.right() {
            if let Some(cell) = buffer.cell_mut((x, y)) {
                cell.reset();
                cell.set_style(style);
            }
        }
    }
}

/// Lays out the key help, with one section per context.
fn help_rows(app: &App, columns: usize) -> Vec<Vec<Segment>> {
    let plain = app.theme.popup;
    let bold = app.theme.popup.add_modifier(Modifier::BOLD);
    let mut rows = Vec::new();
    for context in KeyContext::ALL {
        rows.push(vec![(format!(" {}", context.heading()), bold)]);
        for line in app.keymap.help(context) {
            let keys = line.keys.join(", ");
            // On narrow screens the descriptions are below the keys.
            let indent = if columns >= HELP_TWO_COLUMN_WIDTH {
                HELP_KEY_COLUMNS + 3
            } else {
                5
            };
            let mut row_prefix = pad_or_truncate(&format!("   {keys}"), indent);
            if columns < HELP_TWO_COLUMN_WIDTH || width(&keys) > HELP_KEY_COLUMNS - 2 {
                rows.push(vec![(format!("   {keys}"), plain)]);
                row_prefix = " ".repeat(indent);
            }
            let text_width = columns.saturating_sub(indent + 1).max(1);
            for range in wrap(line.about, text_width, text_width) {
                rows.push(vec![(format!("{row_prefix}{}", &line.about[range]), plain)]);
                row_prefix = " ".repeat(indent);
            }
        }
        rows.push(vec![(String::new(), plain)]);
    }
    rows
}

fn draw_help(app: &App, buffer: &mut Buffer, area: Rect, top: usize) {
    let columns = area.width.min(HELP_COLUMNS);
    let rows = help_rows(app, usize::from(columns));
    let popup = centered(area, columns, rows.len() + 1);
    clear(buffer, popup, app.theme.popup);
    let title = pad_or_truncate(
        " Keys: arrows and PageDown scroll, Esc closes; /help lists the commands",
        usize::from(popup.width),
    );
    draw_segments(&[(title, app.theme.popup_selected)], buffer, popup);

    let height = usize::from(popup.height).saturating_sub(1);
    let top = top.min(rows.len().saturating_sub(height));
    for (row, row_area) in rows.iter().skip(top).zip(popup.rows().skip(1)) {
        draw_segments(row, buffer, row_area);
    }
}

fn draw_confirmation(app: &App, buffer: &mut Buffer, area: Rect, confirm: &Confirmation) {
    let mut rows = vec![format!(" {}", sanitize_line(&confirm.question))];
    let preview = confirm.preview.iter();
    rows.extend(preview.map(|line| format!("   {}", sanitize_line(line))));
    rows.push(format!(" {}", confirm.keys));

    let popup = centered(area, 60, rows.len());
    clear(buffer, popup, app.theme.popup);
    let border = app.theme.popup.patch(app.theme.border);
    draw_border(buffer, popup.x, popup, border);
    draw_border(buffer, popup.right() - 1, popup, border);
    let popup = Rect {
        x: popup.x + 1,
        width: popup.width.saturating_sub(2),
        ..popup
    };
    for (offset, (row, row_area)) in rows.iter().zip(popup.rows()).enumerate() {
        let bold = offset == 0 || offset + 1 == rows.len();
        let style = if bold {
            app.theme.popup.add_modifier(Modifier::BOLD)
        } else {
            app.theme.popup
        };
        let row = truncate(row, usize::from(popup.width)).into_owned();
        draw_segments(&[(row, style)], buffer, row_area);
    }
}

/// Returns a rectangle of the given size, centered in and clamped to `area`.
fn centered(area: Rect, width: u16, height: usize) -> Rect {
    let width = width.min(area.width);
    let height = u16::try_from(height).unwrap_or(u16::MAX).min(area.height);
    Rect {
        x: area.x + (area.width - width) / 2,
        y: area.y + (area.height - height) / 2,
        width,
        height,
    }
}
