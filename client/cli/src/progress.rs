//! Progress output that is redrawn in place on standard error, if that is a terminal.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};
use unicode_width::UnicodeWidthChar;

pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// The width of a progress bar, in columns.
const BAR_WIDTH: usize = 24;
/// The rows and columns to assume if the terminal size is unknown.
const DEFAULT_TERMINAL_SIZE: (u16, u16) = (24, 80);

/// A block of status lines that is redrawn in place.
pub(crate) struct StatusArea {
    enabled: bool,
    drawn: bool,
}

impl StatusArea {
    /// Creates an empty area. Drawing has no effect unless `enabled` is set and standard error is a
    /// terminal.
    pub(crate) fn new(enabled: bool) -> StatusArea {
        StatusArea {
            enabled: enabled && std::io::stderr().is_terminal(),
            drawn: false,
        }
    }

    /// Replaces the displayed rows, truncating them to the current terminal size.
    pub(crate) fn draw(&mut self, rows: &[String]) {
        if self.enabled {
            self.drawn = true;
            // Progress output is best effort.
            let _ = std::io::stderr().write_all(render_frame(rows, terminal_size()).as_bytes());
        }
    }

    /// Erases the displayed rows.
    pub(crate) fn clear(&mut self) {
        if std::mem::take(&mut self.drawn) {
            let _ = std::io::stderr().write_all(ERASE.as_bytes());
        }
    }
}

/// A message counter that appears once an operation has run for a second.
pub(crate) struct Progress {
    status: StatusArea,
    started: Instant,
    last_drawn: Option<Instant>,
}

impl Progress {
    const INITIAL_DELAY: Duration = Duration::from_secs(1);

    pub(crate) fn new(enabled: bool) -> Self {
        Progress {
            status: StatusArea::new(enabled),
            started: Instant::now(),
            last_drawn: None,
        }
    }

    /// Redraws the counter if a refresh is due, with a bar if the completed `fraction` is known.
    pub(crate) fn tick(&mut self, messages: u64, fraction: Option<f64>) {
        let now = Instant::now();
        let elapsed = now - self.started;
        if elapsed < Self::INITIAL_DELAY
            || self
                .last_drawn
                .is_some_and(|last| now - last < REFRESH_INTERVAL)
        {
            return;
        }

        let rate = messages as f64 / elapsed.as_secs_f64();
        let bar = fraction
            .map(|fraction| bar(fraction) + "  ")
            .unwrap_or_default();
        self.status
            .draw(&[format!("{bar}{messages} messages, {rate:.0}/s")]);
        self.last_drawn = Some(now);
    }

    /// Erases the counter.
    pub(crate) fn clear(&mut self) {
        self.last_drawn = None;
        self.status.clear();
    }
}

impl Drop for Progress {
    /// Erases the counter, so that an error message starts on an empty line.
    fn drop(&mut self) {
        self.clear();
    }
}

/// Erases from the start of the cursor's row to the end of the screen.
const ERASE: &str = "\r\x1b[J";

/// Returns the escape sequences and text that replace the displayed rows.
///
/// The cursor is left at the start of the first row, so erasing still works after a resize has
/// rewrapped the rows.
fn render_frame(rows: &[String], (height, width): (u16, u16)) -> String {
    // Some terminals wrap a row that fills the whole width.
    let width = usize::from(width).saturating_sub(1);
    let rows: Vec<&str> = rows
        .iter()
        .take(usize::from(height).max(1))
        .map(|row| truncate(row, width))
        .collect();
    let mut out = format!("{ERASE}{}\r", rows.join("\r\n"));
    if rows.len() > 1 {
        out += &format!("\x1b[{}A", rows.len() - 1);
    }
    out
}

/// Truncates `row` to a display width of `columns`.
fn truncate(row: &str, columns: usize) -> &str {
    let mut used = 0;
    let overflow = row.char_indices().find(|(_, c)| {
        used += c.width().unwrap_or(0);
        used > columns
    });
    overflow.map_or(row, |(index, _)| &row[..index])
}

/// Returns the terminal size as (rows, columns).
fn terminal_size() -> (u16, u16) {
    match rustix::termios::tcgetwinsize(std::io::stderr()) {
        Ok(size) if size.ws_row > 0 && size.ws_col > 0 => (size.ws_row, size.ws_col),
        _ => DEFAULT_TERMINAL_SIZE,
    }
}

/// Renders a fraction between 0 and 1 as `[######......]  50 %`.
pub(crate) fn bar(fraction: f64) -> String {
    let fraction = if fraction.is_finite() {
        fraction.clamp(0.0, 1.0)
    } else {
        0.0
    };
    let filled = (fraction * BAR_WIDTH as f64) as usize;
    format!(
        "[{}{}] {:>3} %",
        "#".repeat(filled),
        ".".repeat(BAR_WIDTH - filled),
        (fraction * 100.0) as u32
    )
}

/// Returns `elapsed / total`, avoiding a division by zero.
pub(crate) fn elapsed_fraction(elapsed: Duration, total: Duration) -> f64 {
    elapsed.as_secs_f64() / total.as_secs_f64().max(1e-9)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_is_truncated_and_restores_cursor() {
        let rows = ["one row", "größer", "日本語"].map(str::to_owned);
        assert_eq!(
            render_frame(&rows, (24, 80)),
            "\r\x1b[Jone row\r\ngrößer\r\n日本語\r\x1b[2A"
        );
        assert_eq!(
            render_frame(&rows, (24, 5)),
            "\r\x1b[Jone \r\ngröß\r\n日本\r\x1b[2A"
        );
        assert_eq!(render_frame(&rows, (2, 4)), "\r\x1b[Jone\r\ngrö\r\x1b[1A");
        assert_eq!(render_frame(&rows[..1], (1, 1)), "\r\x1b[J\r");
        assert_eq!(render_frame(&[], (24, 80)), "\r\x1b[J\r");
    }

    #[test]
    fn bar_is_proportional_and_clamped() {
        assert_eq!(bar(0.0), "[........................]   0 %");
        assert_eq!(bar(0.5), "[############............]  50 %");
        assert_eq!(bar(7.0), "[########################] 100 %");
        assert_eq!(bar(f64::NAN), bar(0.0));
        assert_eq!(
            bar(elapsed_fraction(Duration::from_secs(1), Duration::ZERO)),
            bar(1.0)
        );
    }
}
