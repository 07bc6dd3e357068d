//! Progress bars and status lines. They are drawn on standard error, and only if it is a terminal.
//!
//! Each bar is erased when it is dropped.

use async_io::Timer;
use console::{Term, measure_text_width};
use futures::{FutureExt, pin_mut, select_biased};
use hubbub_shared::clock;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle, TermLike};
use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The interval between updates of a bar that is driven by a timer.
pub const REFRESH_INTERVAL: Duration = Duration::from_millis(200);
const MAX_REDRAWS_PER_SECOND: u8 = 10;
/// The number of steps in a [`fraction_bar`].
const FRACTION_STEPS: u64 = 1000;

/// Awaits `work` while displaying a progress bar. `completed` counts how many of the `total` items
/// are complete.
pub async fn with_progress<T>(
    work: impl Future<Output = T>,
    total: u64,
    completed: &AtomicU64,
) -> T {
    let bar = bar(total, "{human_pos} of {human_len}, {per_sec:0}");
    let work = work.fuse();
    pin_mut!(work);
    loop {
        select_biased! {
            output = work => return output,
            _ = FutureExt::fuse(Timer::after(REFRESH_INTERVAL)) => {
                bar.set_position(completed.load(Ordering::Relaxed).min(total));
            }
        }
    }
}

/// Returns a bar with `len` steps. `details` is an indicatif template for the text after the bar.
fn bar(len: u64, details: &str) -> ProgressBar {
    let template = format!("{{prefix}}[{{bar:24}}] {{percent:>3}} %  {details}");
    with_template(Some(len), &template)
}

/// Returns a bar to update with [`set_fraction`].
pub fn fraction_bar() -> ProgressBar {
    bar(FRACTION_STEPS, "{wide_msg}")
}

/// Sets the completed fraction, between 0 and 1, and the message of a [`fraction_bar`].
pub fn set_fraction(bar: &ProgressBar, fraction: f64, message: String) {
    let position = (fraction * FRACTION_STEPS as f64) as u64;
    // `set_position` would draw an extra frame with the previous message.
    bar.clone().with_position(position).set_message(message);
}

/// Returns `elapsed / total`, avoiding a division by zero.
pub fn elapsed_fraction(elapsed: Duration, total: Duration) -> f64 {
    elapsed.as_secs_f64() / total.as_secs_f64().max(1e-9)
}

/// Returns a target that draws to standard error, or a hidden target if that is not a terminal.
pub fn draw_target() -> ProgressDrawTarget {
    let term = Term::buffered_stderr();
    if term.is_term() {
        let terminal = Terminal {
            term,
            columns: AtomicUsize::new(0),
        };
        ProgressDrawTarget::term_like_with_hz(Box::new(terminal), MAX_REDRAWS_PER_SECOND)
    } else {
        ProgressDrawTarget::hidden()
    }
}

/// A line of text that is redrawn in place.
#[derive(Default)]
pub struct StatusLine(Option<ProgressBar>);

impl StatusLine {
    /// Replaces the text, truncating it to the width of the terminal.
    pub fn show(&mut self, text: String) {
        self.0.get_or_insert_with(text_only_bar).set_message(text);
    }

    /// Erases the line.
    pub fn clear(&mut self) {
        self.0 = None;
    }
}

/// A message counter that appears once an operation has run for a second.
pub struct MessageCounter {
    enabled: bool,
    started: Instant,
    bar: Option<ProgressBar>,
}

impl MessageCounter {
    const INITIAL_DELAY: Duration = Duration::from_secs(1);

    pub fn new(enabled: bool) -> Self {
        MessageCounter {
            enabled,
            started: clock::now(),
            bar: None,
        }
    }

    /// Updates the message count. If the completed `fraction` is known, also shows a bar.
    pub fn tick(&mut self, messages: u64, fraction: Option<f64>) {
        let elapsed = clock::since(self.started);
        if !self.enabled || elapsed < Self::INITIAL_DELAY {
            return;
        }

        let rate = messages as f64 / elapsed.as_secs_f64();
        let text = format!("{messages} messages, {rate:.0}/s");
        // Discard the current bar if it is of the wrong kind.
        let shows_fraction = self.bar.as_ref().is_some_and(|bar| bar.length().is_some());
        if shows_fraction != fraction.is_some() {
            self.bar = None;
        }
        match fraction {
            Some(fraction) => {
                set_fraction(self.bar.get_or_insert_with(fraction_bar), fraction, text)
            }
            None => self.bar.get_or_insert_with(text_only_bar).set_message(text),
        }
    }

    /// Erases the counter.
    pub fn clear(&mut self) {
        self.bar = None;
    }
}

fn text_only_bar() -> ProgressBar {
    with_template(None, "{wide_msg}")
}

fn with_template(len: Option<u64>, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::with_draw_target(len, draw_target()).with_style(style.progress_chars("#."))
}

/// A terminal that keeps the cursor at the start of the first bar between redraws.
///
/// By default, indicatif leaves the cursor at the end of the last bar, and moves up a counted
/// number of rows to redraw. That count becomes wrong if the terminal echoes Ctrl-C or rewraps the
/// bars after a resize, which leaves stale rows on the screen.
#[derive(Debug)]
struct Terminal {
    term: Term,
    /// The columns written since the last flush. indicatif pads each row to the full width.
    columns: AtomicUsize,
}

impl TermLike for Terminal {
    fn write_str(&self, text: &str) -> io::Result<()> {
        let column = self
            .columns
            .fetch_add(measure_text_width(text), Ordering::Relaxed);
        // End a full row with an explicit line break. If the terminal wrapped the row instead, a
        // resize would join it with the next one.
        if column > 0 && column.is_multiple_of(self.width().into()) && !text.is_empty() {
            TermLike::write_str(&self.term, "\r\n")?;
        }
        TermLike::write_str(&self.term, text)
    }

    fn flush(&self) -> io::Result<()> {
        let columns = self.columns.swap(0, Ordering::Relaxed);
        let rows = columns.div_ceil(self.width().max(1).into());
        TermLike::write_str(&self.term, "\r")?;
        self.term.move_cursor_up(rows.saturating_sub(1))?;
        self.term.flush()
    }

    /// Erases all bars instead of one line. This is why `move_cursor_up` and `move_cursor_down` can
    /// do nothing.
    fn clear_line(&self) -> io::Result<()> {
        self.term.clear_to_end_of_screen()
    }

    fn move_cursor_up(&self, _rows: usize) -> io::Result<()> {
        Ok(())
    }

    fn move_cursor_down(&self, _rows: usize) -> io::Result<()> {
        Ok(())
    }

    fn move_cursor_right(&self, columns: usize) -> io::Result<()> {
        self.term.move_cursor_right(columns)
    }

    fn move_cursor_left(&self, columns: usize) -> io::Result<()> {
        self.term.move_cursor_left(columns)
    }

    fn write_line(&self, text: &str) -> io::Result<()> {
        self.term.write_line(text)
    }

    fn width(&self) -> u16 {
        self.term.width()
    }

    fn height(&self) -> u16 {
        self.term.height()
    }
}
