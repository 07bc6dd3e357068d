//! Aligned text tables. Cells are rendered and escaped, so that text from other clients cannot
//! control the terminal.

use crate::style::Style;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::encoding::terminal;
use std::fmt::Display;
use unicode_width::UnicodeWidthStr;

/// A table with one row for each item of a slice.
pub struct Table<'a, T> {
    items: &'a [T],
    /// The header, followed by one line for each item.
    lines: Vec<String>,
}

enum Align {
    Left,
    Right,
}

impl<'a, T> Table<'a, T> {
    /// Creates a table without columns.
    pub fn new(items: &'a [T]) -> Self {
        Table {
            items,
            lines: vec![String::new(); items.len() + 1],
        }
    }

    /// Adds a left-aligned column.
    pub fn left<C: Display>(self, title: &str, cell: impl Fn(&'a T) -> C) -> Self {
        let cells = self.items.iter().map(|item| cell(item).to_string());
        self.column(title, cells.collect(), Align::Left)
    }

    /// Adds a right-aligned column.
    pub fn right<C: Display>(self, title: &str, cell: impl Fn(&'a T) -> C) -> Self {
        let cells = self.items.iter().map(|item| cell(item).to_string());
        self.column(title, cells.collect(), Align::Right)
    }

    /// Renders the table. Without rows, the header is omitted too, so that scripts see no output.
    pub fn render(&self, style: Style) -> String {
        if self.items.is_empty() {
            return String::new();
        }
        let mut out = style.dim(self.lines[0].trim_end()) + "\n";
        for line in &self.lines[1..] {
            out.extend([line.trim_end(), "\n"]);
        }
        out
    }

    fn column(mut self, title: &str, cells: Vec<String>, align: Align) -> Self {
        let mut column = vec![title.to_owned()];
        column.extend(cells.iter().map(|cell| displayed(cell)));
        let width = column.iter().map(|cell| cell.width()).max().unwrap_or(0);

        for (line, cell) in self.lines.iter_mut().zip(&column) {
            let padding = " ".repeat(width - cell.width());
            match align {
                Align::Left => line.extend([cell, &padding, "  "]),
                Align::Right => line.extend([&padding, cell, "  "]),
            }
        }
        self
    }
}

fn displayed(text: &str) -> String {
    escape_text(&terminal::render(text))
}

/// Formats an optional value as a cell, with `-` for `None`.
pub fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Renders `key: value` lines with aligned values. Leaves out the keys whose value is `None`.
pub fn key_values(pairs: &[(&str, Option<String>)], style: Style) -> String {
    let pairs: Vec<(&str, &String)> = pairs
        .iter()
        .filter_map(|(key, value)| Some((*key, value.as_ref()?)))
        .collect();
    let width = pairs
        .iter()
        .map(|(key, _)| key.len() + 1)
        .max()
        .unwrap_or(0);
    let mut out = String::new();
    for (key, value) in pairs {
        let key = format!("{:<width$}", format!("{key}:"));
        let line = format!("{} {}", style.dim(&key), displayed(value));
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}

/// Formats seconds using at most two units: `4s`, `5m 2s`, `3days 4h`.
pub fn format_seconds(seconds: f64) -> String {
    // The value comes from the server: treat negative and non-finite values as zero.
    let duration = std::time::Duration::try_from_secs_f64(seconds.floor()).unwrap_or_default();
    let text = humantime::format_duration(duration).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_characters_take_two_columns() {
        let table = Table::new(&["运维.告警"])
            .left("NAME", |name| name)
            .right("N", |_| 1);
        assert_eq!(table.render(Style::PLAIN), "NAME       N\n运维.告警  1\n");
    }

    #[test]
    fn columns_are_aligned_and_cells_escaped() {
        let rows = [("bob", 7, "a\x1b[2J\x07"), ("somebody", 1234, "")];
        let empty = Table::new(&rows[..0]).left("NAME", |row| row.0);
        assert_eq!(empty.render(Style::PLAIN), "");
        let table = Table::new(&rows)
            .left("NAME", |row| row.0)
            .right("N", |row| row.1)
            .left("TOPIC", |row| row.2);
        assert_eq!(
            table.render(Style::PLAIN),
            "NAME         N  TOPIC\nbob          7  a\\x07\nsomebody  1234\n"
        );
    }

    #[test]
    fn key_values_are_aligned() {
        let lines = key_values(
            &[
                ("ip", Some("::1".into())),
                ("closed_at", None),
                ("welcome", Some(String::new())),
            ],
            Style::PLAIN,
        );
        assert_eq!(lines, "ip:      ::1\nwelcome:\n");
    }

    #[test]
    fn seconds_use_at_most_two_units() {
        assert_eq!(format_seconds(0.4), "0s");
        assert_eq!(format_seconds(302.9), "5m 2s");
        assert_eq!(format_seconds(100_000.0), "1day 3h");
        assert_eq!(format_seconds(f64::NAN), "0s");
        assert_eq!(format_seconds(-1.0), "0s");
    }
}
