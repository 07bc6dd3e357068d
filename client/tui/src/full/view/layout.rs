//! Lays out scrollback entries as styled rows of a given width.
//!
//! All untrusted text is sanitized here, so the rows can be drawn without further checks.

use crate::full::config::theme::Theme;
use crate::full::model::entry::{ACTION_PREFIX, ChatMessage, Entry, EntryKind};
use crate::full::text::json::{self, Highlight};
use crate::full::text::mention::find_ignore_case;
use crate::full::text::sanitize::{cells, sanitize, sanitize_line, truncate, width};
use crate::full::text::wrap::wrap;
use chrono::{DateTime, Local, NaiveDateTime};
use hubbub_console::render::emphasis;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::message::alert::AlertState;
use hubbub_shared::message::notification::DEFAULT_PRIORITY;
use hubbub_shared::names::display_name;
use ratatui::buffer::Buffer;
use ratatui::layout::{Position, Rect};
use ratatui::style::{Modifier, Style};
use std::borrow::Cow;
use std::ops::Range;

/// Maximum height of a folded (not expanded) entry.
const MAX_FOLDED_ROWS: usize = 12;
/// Maximum height of an expanded entry. Copying an entry still yields its full text.
const MAX_EXPANDED_ROWS: usize = 1_000;
/// Maximum amount of text laid out for a folded entry. This is more than [`MAX_FOLDED_ROWS`] can
/// display.
const MAX_FOLDED_BYTES: usize = 16 << 10;
/// Maximum amount of text laid out for an expanded entry.
const MAX_EXPANDED_BYTES: usize = 256 << 10;
/// Minimum width at which sender names are aligned in a column of their own.
const WIDE_LAYOUT_COLUMNS: usize = 56;
/// Width of the sender column.
const NAME_COLUMNS: usize = 12;
/// Indentation of continuation rows when there is no sender column.
const INDENT: usize = 2;

/// Parameters for laying out entries.
#[derive(Clone)]
pub(crate) struct LayoutOptions<'a> {
    /// The available width in columns.
    pub width: usize,
    pub theme: &'a Theme,
    /// The `strftime` format of timestamps.
    pub time_format: &'a str,
    /// Converts Unix milliseconds to local time.
    pub clock: fn(i64) -> NaiveDateTime,
    /// The search text to highlight.
    pub search: Option<&'a str>,
    /// The name of the key that expands entries, which is displayed below truncated ones.
    pub expand_key: String,
}

/// A span of text with a single style.
pub(crate) type Segment = (String, Style);

/// One screen row of a conversation.
#[derive(Debug, Clone, Default)]
pub(crate) struct ScreenRow {
    pub segments: Vec<Segment>,
    /// The ID of the entry that the row belongs to.
    pub entry_id: Option<u64>,
}

/// Converts Unix milliseconds to the system's local time.
pub(crate) fn local_clock(millis: i64) -> NaiveDateTime {
    let utc = DateTime::from_timestamp_millis(millis).unwrap_or_default();
    utc.with_timezone(&Local).naive_local()
}

/// Lays out `entry`, preceded by a date separator unless `previous` is from the same day.
pub(crate) fn layout_entry(
    entry: &Entry,
    previous: Option<&Entry>,
    options: &LayoutOptions<'_>,
) -> Vec<ScreenRow> {
    let theme = options.theme;
    let mut layout = EntryLayout {
        entry,
        options,
        rows: Vec::new(),
    };
    let day = |entry: &Entry| (options.clock)(entry.timestamp).date();
    if previous.is_none_or(|previous| day(previous) != day(entry)) {
        layout.push_rule(&day(entry).format("%a %d %b %Y").to_string(), theme.dim);
    }
    match &entry.kind {
        EntryKind::Message(message) => layout.push_message(message),
        EntryKind::Notice(text) => layout.push_block("*", text, theme.notice),
        EntryKind::Error(text) => layout.push_block("!", text, theme.error),
        EntryKind::Reply { text, .. } => layout.push_block("", text, theme.text),
        EntryKind::Gap(label) => layout.push_rule(label, theme.gap),
    }
    layout.rows
}

/// Returns a horizontal rule that contains `label`.
pub(crate) fn horizontal_rule(label: &str, style: Style, columns: usize) -> ScreenRow {
    let label = truncate(&sanitize_line(label), columns.saturating_sub(6)).into_owned();
    let left = 3.min(columns);
    let mut line = format!("{} {label} ", "─".repeat(left));
    let used = width(&line);
    line.push_str(&"─".repeat(columns.saturating_sub(used)));
    ScreenRow {
        segments: vec![(truncate(&line, columns).into_owned(), style)],
        entry_id: None,
    }
}

/// The rows of one entry, while they are being laid out.
struct EntryLayout<'a> {
    entry: &'a Entry,
    options: &'a LayoutOptions<'a>,
    rows: Vec<ScreenRow>,
}

impl EntryLayout<'_> {
    fn push_row(&mut self, segments: Vec<Segment>) {
        let entry_id = Some(self.entry.id);
        self.rows.push(ScreenRow { segments, entry_id });
    }

    fn push_rule(&mut self, label: &str, style: Style) {
        self.push_row(horizontal_rule(label, style, self.options.width).segments);
    }

    fn push_message(&mut self, message: &ChatMessage) {
        let theme = self.options.theme;
        if message.missing_before > 0 {
            let label = format!("{} missing", pluralize(message.missing_before, "message"));
            self.push_rule(&label, theme.gap);
        }
        let from = display_name(&message.from);
        let name = sanitize_line(from);
        let name_style = if message.own {
            theme.own
        } else {
            theme.name(from)
        };
        let is_handled = message
            .alert
            .is_some_and(|(_, state)| state != AlertState::Open);
        let text_style = match emphasis(message.alert, message.priority) {
            ..=DEFAULT_PRIORITY if message.important && !is_handled => theme.mention,
            priority => theme.priority(priority),
        };
        let mut body = message_body(message, self.entry.expanded, theme);
        let mut sender = (&*name, name_style);
        if !json::is_structured(message.data.get()) && body.text.starts_with(ACTION_PREFIX) {
            body.text
                .replace_range(..ACTION_PREFIX.len(), &format!("{name} "));
            body.spans.insert(0, (0..name.len(), name_style));
            sender = ("*", theme.notice);
        }
        if !message.prefix.is_empty() {
            let bold = text_style.add_modifier(Modifier::BOLD);
            body.prepend(&sanitize_line(&message.prefix), bold);
        }
        if let Some(channel) = &message.channel {
            body.prepend(&format!("[{}] ", sanitize_line(channel)), theme.dim);
        }
        // Omit the suffix if the text was truncated.
        if !message.suffix.is_empty() && body.truncated_bytes == 0 {
            let end = body.text.len();
            body.text.push_str(&sanitize_line(&message.suffix));
            body.spans.push((end..body.text.len(), theme.dim));
        }
        self.push_text(sender, &body, text_style, self.entry.expanded);
    }

    /// Appends the rows of a notice, an error or command output, with `marker` in place of a sender
    /// name. These are never folded.
    fn push_block(&mut self, marker: &str, text: &str, style: Style) {
        let body = StyledText {
            text: sanitize(text.trim_end_matches('\n')).into_owned(),
            spans: Vec::new(),
            truncated_bytes: 0,
        };
        self.push_text((marker, style), &body, style, /* expanded */ true);
    }

    /// Wraps `body` and appends its rows, followed by a note if it was truncated. The first row
    /// starts with the name or marker in `sender`.
    fn push_text(
        &mut self,
        sender: (&str, Style),
        body: &StyledText,
        style: Style,
        expanded: bool,
    ) {
        let options = self.options;
        let time = (options.clock)(self.entry.timestamp).format(options.time_format);
        let (first_gutter, gutter) = gutters(sender, &time.to_string(), options);
        let available =
            |gutter: &[Segment]| options.width.saturating_sub(total_width(gutter)).max(1);
        let ranges = wrap(&body.text, available(&first_gutter), available(&gutter));
        let max_rows = if expanded {
            MAX_EXPANDED_ROWS
        } else {
            MAX_FOLDED_ROWS
        };
        let visible = if ranges.len() > max_rows {
            max_rows - 1
        } else {
            ranges.len()
        };
        let matches = search_matches(&body.text, options);
        let highlights = (&matches[..], options.theme.search_match);
        for (index, range) in ranges.iter().take(visible).enumerate() {
            let mut segments = if index == 0 { &first_gutter } else { &gutter }.clone();
            push_segments(body, range.clone(), style, highlights, &mut segments);
            self.push_row(segments);
        }
        let hidden = ranges.len() - visible;
        let key = &options.expand_key;
        let note = match (hidden, body.truncated_bytes, expanded) {
            (0, 0, _) => return,
            (_, 0, false) => format!("… {hidden} more rows ({key} to expand)"),
            (_, bytes, false) => format!("… at least {bytes} more bytes ({key} to expand)"),
            (_, bytes, true) => {
                format!("… {hidden} more rows and {bytes} bytes (use copy mode for the full text)")
            }
        };
        let note = truncate(&note, available(&gutter)).into_owned();
        self.push_row([gutter, vec![(note, options.theme.dim)]].concat());
    }
}

/// Returns the width of `segments` in columns.
pub(super) fn total_width(segments: &[Segment]) -> usize {
    segments.iter().map(|(text, _)| width(text)).sum()
}

/// Sanitized text with styled ranges.
struct StyledText {
    text: String,
    spans: Vec<(Range<usize>, Style)>,
    /// The number of bytes omitted from the end.
    truncated_bytes: usize,
}

impl StyledText {
    /// Prepends styled text.
    fn prepend(&mut self, prefix: &str, style: Style) {
        for (range, _) in &mut self.spans {
            *range = range.start + prefix.len()..range.end + prefix.len();
        }
        self.spans.insert(0, (0..prefix.len(), style));
        self.text.insert_str(0, prefix);
    }
}

fn message_body(message: &ChatMessage, expanded: bool, theme: &Theme) -> StyledText {
    let raw = message.data.get();
    if json::is_structured(raw) {
        let highlighted = message.highlighted_json(expanded);
        let style = |token| match token {
            Highlight::Key => theme.json_key,
            Highlight::String => theme.json_string,
            Highlight::Number => theme.json_number,
            Highlight::Literal => theme.json_literal,
            Highlight::Punctuation => theme.json_punctuation,
        };
        let end = highlighted.text.floor_char_boundary(MAX_EXPANDED_BYTES);
        let spans = highlighted
            .spans
            .iter()
            .take_while(|(range, _)| range.start < end);
        let spans = spans
            .map(|(range, token)| (range.clone(), style(*token)))
            .collect();
        return StyledText {
            text: highlighted.text[..end].to_owned(),
            spans,
            truncated_bytes: highlighted.text.len() - end,
        };
    }

    let text = message.text();
    let max_bytes = if expanded {
        MAX_EXPANDED_BYTES
    } else {
        MAX_FOLDED_BYTES
    };
    let end = text.floor_char_boundary(max_bytes);
    StyledText {
        text: sanitize(&text[..end]).into_owned(),
        spans: Vec::new(),
        truncated_bytes: text.len() - end,
    }
}

/// Returns the left margin of the first row and that of the continuation rows.
fn gutters(
    (name, name_style): (&str, Style),
    time: &str,
    options: &LayoutOptions<'_>,
) -> (Vec<Segment>, Vec<Segment>) {
    let dim = options.theme.dim;
    let plain = options.theme.text;
    let name = truncate(name, NAME_COLUMNS).into_owned();
    // Entries without a sender or marker do not need the sender column.
    if options.width >= WIDE_LAYOUT_COLUMNS && !name.is_empty() {
        let pad = " ".repeat(NAME_COLUMNS.saturating_sub(width(&name)));
        let first = vec![
            (format!("{time} "), options.theme.time),
            (pad, plain),
            (name, name_style),
            (" │ ".to_owned(), dim),
        ];
        let blank = " ".repeat(width(time) + 1 + NAME_COLUMNS);
        return (first, vec![(blank, plain), (" │ ".to_owned(), dim)]);
    }

    let mut first = Vec::new();
    if options.width >= 30 {
        first.push((format!("{time} "), options.theme.time));
    }
    if !name.is_empty() {
        first.push((name, name_style));
        first.push((" ".to_owned(), plain));
    }
    let indent = " ".repeat(INDENT.min(options.width / 4));
    (first, vec![(indent, plain)])
}

/// Returns the byte ranges of `text` that match the search.
fn search_matches(text: &str, options: &LayoutOptions<'_>) -> Vec<Range<usize>> {
    let Some(needle) = options.search.filter(|needle| !needle.is_empty()) else {
        return Vec::new();
    };
    let mut ranges = Vec::new();
    let mut from = 0;
    while let Some(start) = find_ignore_case(text, needle, from) {
        from = start + needle.len();
        // Ignore byte matches that start or end inside a character.
        if text.is_char_boundary(start) && text.is_char_boundary(from) {
            ranges.push(start..from);
        }
    }
    ranges
}

/// Appends `range` of `body` as segments. Each starts with `base_style`, overlaid with the style of
/// its span, and then with `match_style` if it is a search match.
fn push_segments(
    body: &StyledText,
    range: Range<usize>,
    base_style: Style,
    (matches, match_style): (&[Range<usize>], Style),
    segments: &mut Vec<Segment>,
) {
    let StyledText { text, spans, .. } = body;
    let mut pos = range.start;
    while pos < range.end {
        let span = spans.get(spans.partition_point(|(span, _)| span.end <= pos));
        let hit = matches.get(matches.partition_point(|hit| hit.end <= pos));
        let mut end = range.end;
        let mut style = base_style;
        match span {
            Some((span, _)) if span.start > pos => end = end.min(span.start),
            Some((span, span_style)) => {
                end = end.min(span.end);
                style = style.patch(*span_style);
            }
            None => {}
        }
        match hit {
            Some(hit) if hit.start > pos => end = end.min(hit.start),
            Some(hit) => {
                end = end.min(hit.end);
                style = style.patch(match_style);
            }
            None => {}
        }
        segments.push((text[pos..end].to_owned(), style));
        pos = end;
    }
}

/// Draws `segments` in the first row of `area`, clipped at its right edge. Wide characters occupy
/// two cells.
pub(crate) fn draw_segments(segments: &[Segment], buffer: &mut Buffer, area: Rect) {
    let Rect { mut x, y, .. } = area;
    for (text, style) in segments {
        for (symbol, columns) in cells(text) {
            if columns == 0 {
                continue;
            }
            if x.saturating_add(columns) > area.right() {
                return;
            }
            if let Some(cell) = buffer.cell_mut((x, y)) {
                cell.set_symbol(symbol).set_style(*style);
            }
            if columns == 2
                && let Some(cell) = buffer.cell_mut((x + 1, y))
            {
                cell.reset();
                cell.set_style(*style);
            }
            x += columns;
        }
    }
}

/// Returns the position `columns` to the right of the top left corner of `area`, clamped to it.
pub(super) fn cursor_at(columns: usize, area: Rect) -> Position {
    let x = area.x.saturating_add(u16::try_from(columns).unwrap_or(0));
    Position::new(x.min(area.right().saturating_sub(1)), area.y)
}

/// Draws a vertical border in column `x`, over the height of `area`.
pub(super) fn draw_border(buffer: &mut Buffer, x: u16, area: Rect, style: Style) {
    for y in area.top()..area.bottom() {
        if let Some(cell) = buffer.cell_mut((x, y)) {
            cell.set_symbol("│").set_style(style);
        }
    }
}

/// Pads or truncates `text` to exactly `columns` columns.
pub(crate) fn pad_or_truncate(text: &str, columns: usize) -> String {
    let text: Cow<'_, str> = truncate(text, columns);
    let pad = columns.saturating_sub(width(&text));
    format!("{text}{}", " ".repeat(pad))
}
