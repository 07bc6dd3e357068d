//! The output of a program as a screen, and waiting for changes of it. The terminal's threads update it, and the
//! test reads it.

use super::ears::Xterm;
use super::lock;
use super::Input;
use std::io::{Read, Write};
use std::sync::mpsc::{sync_channel, Receiver, SyncSender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Bytes per read: more than the kernel buffers for a pseudo-terminal.
const READ_SIZE: usize = 64 << 10;
/// How many reads may wait for the parser. It lets the program get some megabytes ahead at most.
const MAX_QUEUED_READS: usize = 64;
/// A pause of this length separates two bursts.
const BURST_GAP: Duration = Duration::from_millis(1);
/// How many lines of scrollback are kept.
const SCROLLBACK: usize = 1000;

/// The output of the program so far.
pub struct View {
    parser: vt100::Parser<Xterm>,
    bytes: Vec<u8>,
    record_output: bool,
    bytes_written: u64,
    bursts: u64,
    read_at: Option<Instant>,
    closed: bool,
}

/// The modes that the program has switched on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Modes {
    /// The alternate screen, without scrollback.
    pub alternate_screen: bool,
    /// Mouse reports of any kind.
    pub mouse: bool,
    /// Bracketed paste.
    pub bracketed_paste: bool,
    /// A hidden cursor.
    pub cursor_hidden: bool,
    /// Application mode of the cursor keys.
    pub application_cursor: bool,
    /// Application mode of the keypad.
    pub application_keypad: bool,
    /// Focus reports.
    pub focus: bool,
    /// How often the enhanced keyboard protocol was switched on.
    pub keyboard: usize,
    /// An unfinished synchronised update. The screen does not change until it ends.
    pub synchronized: bool,
}

impl View {
    /// The screen.
    pub fn screen(&self) -> &vt100::Screen {
        self.parser.screen()
    }

    /// How many bytes the program has written.
    pub fn bytes_written(&self) -> u64 {
        self.bytes_written
    }

    /// How many bursts of output there were, separated by pauses of at least a millisecond. Each frame of a program
    /// is one burst, even if it is not marked as an update.
    pub fn bursts(&self) -> u64 {
        self.bursts
    }

    /// How many synchronised updates the program has drawn.
    pub fn updates(&self) -> u64 {
        self.xterm().updates
    }

    /// When the last bytes were read, before they were parsed.
    pub fn read_at(&self) -> Option<Instant> {
        self.read_at
    }

    /// Whether the program has closed the terminal, and everything is parsed.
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
        let (screen, xterm) = (self.screen(), self.xterm());
        Modes {
            alternate_screen: screen.alternate_screen(),
            mouse: screen.mouse_protocol_mode() != vt100::MouseProtocolMode::None,
            bracketed_paste: screen.bracketed_paste(),
            cursor_hidden: screen.hide_cursor(),
            application_cursor: screen.application_cursor(),
            application_keypad: screen.application_keypad(),
            focus: xterm.focus,
            keyboard: xterm.keyboard,
            synchronized: xterm.synchronized,
        }
    }
}

/// The rows of the screen, without trailing blanks.
pub fn lines(screen: &vt100::Screen) -> Vec<String> {
    let (_, columns) = screen.size();
    screen.rows(0, columns).map(|line| line.trim_end().to_owned()).collect()
}

/// The screen, shared by the threads that update it and the test that reads it.
pub struct Shared {
    view: Mutex<View>,
    changed: Condvar,
}

impl Shared {
    pub fn new(rows: u16, columns: u16, record_output: bool, light_background: bool) -> Shared {
        let parser = vt100::Parser::new_with_callbacks(rows, columns, SCROLLBACK, Xterm::new(light_background));
        let view =
            View { parser, bytes: Vec::new(), record_output, bytes_written: 0, bursts: 0, read_at: None, closed: false };
        Shared { view: Mutex::new(view), changed: Condvar::new() }
    }

    pub fn view(&self) -> MutexGuard<'_, View> {
        lock(&self.view)
    }

    pub fn resize(&self, rows: u16, columns: u16) {
        self.view().parser.screen_mut().set_size(rows, columns);
        self.changed.notify_all();
    }

    /// Calls a closure after each parsed piece until it returns a result, or until the limit. Unfinished
    /// synchronised updates are skipped, because no terminal shows them.
    pub fn wait_for<T>(&self, timeout: Duration, mut check: impl FnMut(&View) -> Option<T>) -> Option<T> {
        let deadline = Instant::now() + timeout;
        let mut view = self.view();
        loop {
            let is_complete = !view.xterm().synchronized || view.closed;
            if let Some(value) = is_complete.then(|| check(&view)).flatten() {
                return Some(value);
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return None;
            }
            view = self.changed.wait_timeout(view, remaining).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Starts the two threads.
    pub fn spawn_threads(self: &Arc<Self>, output: Box<dyn Read + Send>, input: Input) {
        let (sender, chunks) = sync_channel(MAX_QUEUED_READS);
        std::thread::spawn(move || read(output, &sender));
        let shared = self.clone();
        std::thread::spawn(move || shared.parse(&chunks, &input));
    }

    fn parse(&self, chunks: &Receiver<(Instant, Vec<u8>)>, input: &Input) {
        while let Ok((read_at, chunk)) = chunks.recv() {
            let mut view = self.view();
            view.parser.process(&chunk);
            view.bytes_written += chunk.len() as u64;
            view.bursts += u64::from(view.read_at.is_none_or(|previous| read_at - previous >= BURST_GAP));
            view.read_at = Some(read_at);
            if view.record_output {
                view.bytes.extend_from_slice(&chunk);
            }
            let responses = std::mem::take(&mut view.parser.callbacks_mut().responses);
            drop(view);
            self.changed.notify_all();
            if !responses.is_empty() {
                let mut input = lock(input);
                // A program that has ended does not read the answers.
                let _ = input.write_all(&responses).and_then(|()| input.flush());
            }
        }
        self.view().closed = true;
        self.changed.notify_all();
    }
}

fn read(mut output: Box<dyn Read + Send>, chunks: &SyncSender<(Instant, Vec<u8>)>) {
    let mut chunk = vec![0; READ_SIZE];
    while let Ok(count @ 1..) = output.read(&mut chunk) {
        if chunks.send((Instant::now(), chunk[..count].to_vec())).is_err() {
            return;
        }
    }
}
