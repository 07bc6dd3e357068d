//! How far a run is: some rows on standard error that are drawn over again, on a terminal only. All that
//! draws so draws by this: `fleet client` and `fleet demo`, what a benchmark shows, and commands that send or fetch
//! many messages.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};
use unicode_width::UnicodeWidthChar;

/// Between two drawings.
pub const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// Characters of a bar.
const BAR_WIDTH: usize = 24;
/// Rows and columns of a terminal that does not tell.
const DEFAULT_TERMINAL_SIZE: (u16, u16) = (24, 80);

/// The rows.
pub struct StatusArea {
    enabled: bool,
    drawn: bool,
}

impl StatusArea {
    /// Nothing is drawn yet; nothing ever is where it would not be seen as it is meant.
    pub fn new(enabled: bool) -> StatusArea {
        StatusArea { enabled: enabled && std::io::stderr().is_terminal(), drawn: false }
    }

    /// Draws the rows over the last ones, as wide as the terminal is now.
    pub fn draw(&mut self, rows: &[String]) {
        if self.enabled {
            self.drawn = true;
            // What cannot be written there is missed by nobody.
            let _ = std::io::stderr().write_all(render_frame(rows, terminal_size()).as_bytes());
        }
    }

    /// Takes the rows away.
    pub fn clear(&mut self) {
        if std::mem::take(&mut self.drawn) {
            let _ = std::io::stderr().write_all(ERASE.as_bytes());
        }
    }
}

/// A row that tells how many messages were sent or fetched, when that takes longer than a second.
pub struct Progress {
    status: StatusArea,
    started: Instant,
    last_drawn: Option<Instant>,
}

impl Progress {
    const INITIAL_DELAY: Duration = Duration::from_secs(1);

    /// Begins now.
    pub fn new(enabled: bool) -> Self {
        Progress { status: StatusArea::new(enabled), started: Instant::now(), last_drawn: None }
    }

    /// Draws the row, if it is time for that: with a bar, if it is known which part is done.
    pub fn tick(&mut self, messages: u64, fraction: Option<f64>) {
        let now = Instant::now();
        let elapsed = now - self.started;
        if elapsed < Self::INITIAL_DELAY || self.last_drawn.is_some_and(|last| now - last < REFRESH_INTERVAL) {
            return;
        }
        let rate = messages as f64 / elapsed.as_secs_f64();
        let bar = fraction.map(|fraction| bar(fraction) + "  ").unwrap_or_default();
        self.status.draw(&[format!("{bar}{messages} messages, {rate:.0} a second")]);
        self.last_drawn = Some(now);
    }

    /// Takes the row away.
    pub fn clear(&mut self) {
        self.last_drawn = None;
        self.status.clear();
    }
}

impl Drop for Progress {
    /// What is printed after a failure begins on an empty row.
    fn drop(&mut self) {
        self.clear();
    }
}

/// Erases from the row of the cursor on.
const ERASE: &str = "\r\x1b[J";

/// What draws the rows over the last ones. The cursor rests before the first of them: there a terminal that
/// was made narrower, and wraps them, leaves it too; so nobody needs to know how many rows they have become.
fn render_frame(rows: &[String], (height, width): (u16, u16)) -> String {
    // One that fills the whole width is wrapped by some terminals.
    let width = usize::from(width).saturating_sub(1);
    let rows: Vec<&str> = rows.iter().take(usize::from(height).max(1)).map(|row| truncate(row, width)).collect();
    let mut out = format!("{ERASE}{}\r", rows.join("\r\n"));
    if rows.len() > 1 {
        out += &format!("\x1b[{}A", rows.len() - 1);
    }
    out
}

/// As much of a row as fits into these columns.
fn truncate(row: &str, columns: usize) -> &str {
    let mut used = 0;
    let overflow = row.char_indices().find(|(_, c)| {
        used += c.width().unwrap_or(0);
        used > columns
    });
    overflow.map_or(row, |(index, _)| &row[..index])
}

/// Rows and columns of the terminal.
fn terminal_size() -> (u16, u16) {
    match rustix::termios::tcgetwinsize(std::io::stderr()) {
        Ok(size) if size.ws_row > 0 && size.ws_col > 0 => (size.ws_row, size.ws_col),
        _ => DEFAULT_TERMINAL_SIZE,
    }
}

/// `[######......]  50 %`, for a part of 1.
pub fn bar(fraction: f64) -> String {
    let fraction = if fraction.is_finite() { fraction.clamp(0.0, 1.0) } else { 0.0 };
    let filled = (fraction * BAR_WIDTH as f64) as usize;
    format!("[{}{}] {:>3} %", "#".repeat(filled), ".".repeat(BAR_WIDTH - filled), (fraction * 100.0) as u32)
}

/// The part of a length of time that has passed.
pub fn elapsed_fraction(elapsed: Duration, total: Duration) -> f64 {
    elapsed.as_secs_f64() / total.as_secs_f64().max(1e-9)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_is_truncated_and_restores_cursor() {
        let rows = ["one row", "größer", "日本語"].map(str::to_owned);
        assert_eq!(render_frame(&rows, (24, 80)), "\r\x1b[Jone row\r\ngrößer\r\n日本語\r\x1b[2A");
        assert_eq!(render_frame(&rows, (24, 5)), "\r\x1b[Jone \r\ngröß\r\n日本\r\x1b[2A");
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
        assert_eq!(bar(elapsed_fraction(Duration::from_secs(1), Duration::ZERO)), bar(1.0));
    }
}
