//! Aligned text tables. Cells are escaped, so that text from other clients cannot control the
//! terminal.

use crate::style::Style;
use hubbub_shared::encoding::escape::escape_text;
use unicode_width::UnicodeWidthStr;

/// The alignment of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Align {
    Left,
    Right,
}

/// A table with a fixed set of titled columns.
pub struct Table {
    columns: &'static [(&'static str, Align)],
    rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new(columns: &'static [(&'static str, Align)]) -> Self {
        Table {
            columns,
            rows: Vec::new(),
        }
    }

    /// Adds a row, which must have one cell per column.
    pub fn add_row<const N: usize>(&mut self, cells: [String; N]) {
        debug_assert_eq!(N, self.columns.len());
        self.rows
            .push(cells.iter().map(|cell| escape_text(cell)).collect());
    }

    /// Renders the table. Without rows, the header is omitted too, so that scripts see no output.
    pub fn render(&self, style: Style) -> String {
        if self.rows.is_empty() {
            return String::new();
        }

        let widths: Vec<usize> = (0..self.columns.len())
            .map(|column| {
                let cells = self.rows.iter().map(|row| row[column].width());
                cells.max().unwrap_or(0).max(self.columns[column].0.len())
            })
            .collect();

        let header: Vec<String> = self
            .columns
            .iter()
            .map(|(title, _)| (*title).to_owned())
            .collect();
        let mut out = style.dim(&self.format_row(&header, &widths));
        out.push('\n');
        for row in &self.rows {
            out.push_str(&self.format_row(row, &widths));
            out.push('\n');
        }
        out
    }

    fn format_row(&self, cells: &[String], widths: &[usize]) -> String {
        let mut line = String::new();
        for ((cell, width), (_, align)) in cells.iter().zip(widths).zip(self.columns) {
            let padding = " ".repeat(width - cell.width());
            match align {
                Align::Left => line.extend([cell, &padding, "  "]),
                Align::Right => line.extend([&padding, cell, "  "]),
            }
        }
        line.truncate(line.trim_end().len());
        line
    }
}

/// Renders `key: value` lines with aligned values.
pub fn key_values<'a>(pairs: impl IntoIterator<Item = (&'a str, String)>, style: Style) -> String {
    let pairs: Vec<(&str, String)> = pairs.into_iter().collect();
    let width = pairs
        .iter()
        .map(|(key, _)| key.len() + 1)
        .max()
        .unwrap_or(0);
    let mut out = String::new();
    for (key, value) in pairs {
        let key = format!("{:<width$}", format!("{key}:"));
        let line = format!("{} {}", style.dim(&key), escape_text(&value));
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
        let mut table = Table::new(&[("NAME", Align::Left), ("N", Align::Right)]);
        table.add_row(["运维.告警".into(), "1".into()]);
        assert_eq!(table.render(Style::PLAIN), "NAME       N\n运维.告警  1\n");
    }

    #[test]
    fn columns_are_aligned_and_cells_escaped() {
        let mut table = Table::new(&[
            ("NAME", Align::Left),
            ("N", Align::Right),
            ("TOPIC", Align::Left),
        ]);
        assert_eq!(table.render(Style::PLAIN), "");
        table.add_row(["bob".into(), "7".into(), "a\x1b[2J".into()]);
        table.add_row(["somebody".into(), "1234".into(), String::new()]);
        assert_eq!(
            table.render(Style::PLAIN),
            "NAME         N  TOPIC\nbob          7  a\\x1b[2J\nsomebody  1234\n"
        );
    }

    #[test]
    fn key_values_are_aligned() {
        let lines = key_values(
            [("ip", "::1".into()), ("welcome", String::new())],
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
