//! The emulated screen, updated by the terminal's threads and observed by the test.

use super::callbacks::Xterm;
use super::{Input, lock};
use std::io::{Read, Write};
use std::num::NonZeroU16;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Bytes per read. Larger than the kernel's pseudo-terminal buffer.
const READ_SIZE: usize = 64 << 10;
/// The capacity of the parser's queue, which limits the backlog to a few megabytes.
const MAX_QUEUED_READS: usize = 64;
/// The number of scrollback lines.
const SCROLLBACK: usize = 1000;

/// The state of the terminal after the output parsed so far.
pub struct View {
    parser: vt100::Parser<Xterm>,
    bytes: Vec<u8>,
    record_output: bool,
    bytes_written: u64,
    closed: bool,
}

/// Terminal modes that the program has enabled.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Modes {
    /// The alternate screen, without scrollback.
    pub alternate_screen: bool,
    /// Mouse reports of any kind.
    pub mouse: bool,
    pub bracketed_paste: bool,
    pub cursor_hidden: bool,
    /// Application mode of the cursor keys.
    pub application_cursor: bool,
    /// Application mode of the keypad.
    pub application_keypad: bool,
    /// Focus reports.
    pub focus: bool,
    /// The depth of the enhanced keyboard protocol's mode stack.
    pub keyboard: usize,
    /// Whether a synchronized update is in progress. A real terminal freezes the screen until it
    /// ends.
    pub synchronized: bool,
}

impl View {
    pub fn screen(&self) -> &vt100::Screen {
        self.parser.screen()
    }

    /// Returns the total number of bytes that the program has written.
    pub fn bytes_written(&self) -> u64 {
        self.bytes_written
    }

    /// Returns the number of completed synchronized updates.
    pub fn updates(&self) -> u64 {
        self.xterm().completed_updates
    }

    /// Returns `true` if the program has closed the terminal and all output is parsed.
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn xterm(&self) -> &Xterm {
        self.parser.callbacks()
    }

    pub(super) fn modes(&self) -> Modes {
        let screen = self.screen();
        let xterm = self.xterm();
        Modes {
            alternate_screen: screen.alternate_screen(),
            mouse: screen.mouse_protocol_mode() != vt100::MouseProtocolMode::None,
            bracketed_paste: screen.bracketed_paste(),
            cursor_hidden: screen.hide_cursor(),
            application_cursor: screen.application_cursor(),
            application_keypad: screen.application_keypad(),
            focus: xterm.focus_reporting,
            keyboard: xterm.keyboard_mode_depth,
            synchronized: xterm.in_synchronized_update,
        }
    }
}

pub(super) fn dimension(cells: u16) -> NonZeroU16 {
    NonZeroU16::new(cells).expect("a terminal has at least one cell")
}

/// Returns the rows of `screen`, without trailing spaces.
pub(super) fn lines(screen: &vt100::Screen) -> Vec<String> {
    let (_, columns) = screen.size();
    screen
        .rows(0, columns.get())
        .map(|line| line.trim_end().to_owned())
        .collect()
}

/// The view, shared between the parser thread and the test.
pub(super) struct SharedView {
    view: Mutex<View>,
    changed: Condvar,
}

impl SharedView {
    pub(super) fn new(
        rows: u16,
        columns: u16,
        record_output: bool,
        light_background: bool,
    ) -> SharedView {
        let parser = vt100::Parser::new_with_callbacks(
            dimension(rows),
            dimension(columns),
            SCROLLBACK,
            Xterm::new(light_background),
        );
        let view = View {
            parser,
            bytes: Vec::new(),
            record_output,
            bytes_written: 0,
            closed: false,
        };
        SharedView {
            view: Mutex::new(view),
            changed: Condvar::new(),
        }
    }

    pub(super) fn view(&self) -> MutexGuard<'_, View> {
        lock(&self.view)
    }

    pub(super) fn resize(&self, rows: u16, columns: u16) {
        self.view()
            .parser
            .set_size(dimension(rows), dimension(columns));
        self.changed.notify_all();
    }

    /// Calls `check` after each parsed chunk until it returns a value or `timeout` elapses.
    ///
    /// Skips states within a synchronized update, which a real terminal would not display.
    pub(super) fn wait_for<T>(
        &self,
        timeout: Duration,
        mut check: impl FnMut(&View) -> Option<T>,
    ) -> Option<T> {
        let deadline = Instant::now() + timeout;
        let mut view = self.view();
        loop {
            let is_complete = !view.xterm().in_synchronized_update || view.closed;
            if is_complete && let Some(value) = check(&view) {
                return Some(value);
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return None;
            }
            view = self
                .changed
                .wait_timeout(view, remaining)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    /// Starts the reader and parser threads.
    pub(super) fn spawn_threads(self: &Arc<Self>, output: Box<dyn Read + Send>, input: Input) {
        let (sender, chunks) = sync_channel(MAX_QUEUED_READS);
        std::thread::spawn(move || read(output, &sender));
        let shared = self.clone();
        std::thread::spawn(move || shared.parse(&chunks, &input));
    }

    fn parse(&self, chunks: &Receiver<Vec<u8>>, input: &Input) {
        while let Ok(chunk) = chunks.recv() {
            let mut view = self.view();
            view.parser.process(&chunk);
            view.bytes_written += chunk.len() as u64;
            if view.record_output {
                view.bytes.extend_from_slice(&chunk);
            }

            let responses = std::mem::take(&mut view.parser.callbacks_mut().responses);
            drop(view);
            self.changed.notify_all();
            if !responses.is_empty() {
                let mut input = lock(input);
                // The write fails if the program has exited.
                let _ = input.write_all(&responses).and_then(|()| input.flush());
            }
        }

        self.view().closed = true;
        self.changed.notify_all();
    }
}

fn read(mut output: Box<dyn Read + Send>, chunks: &SyncSender<Vec<u8>>) {
    let mut chunk = vec![0; READ_SIZE];
    while let Ok(count @ 1..) = output.read(&mut chunk) {
        if chunks.send(chunk[..count].to_vec()).is_err() {
            return;
        }
    }
}
