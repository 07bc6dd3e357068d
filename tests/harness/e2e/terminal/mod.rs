//! Runs `hubbub` or another program in a pseudo-terminal with an emulated screen, keyboard and
//! mouse.
//!
//! Each terminal has two threads: a reader, which only timestamps the output, and a parser, which
//! updates the screen. The queue between them is bounded, so a program that writes too fast blocks,
//! as it would in a real terminal.

mod builder;
mod callbacks;
mod keys;
mod normalize;
mod screen;
mod snapshot;

pub use builder::Builder;
pub use keys::Button;
pub use normalize::normalize;
pub use screen::{Modes, View};
pub use snapshot::assert_screen;

use crate::process::Process;
use crate::{Hub, wait};
use portable_pty::{Child, MasterPty, PtySize};
use screen::SharedView;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A program in a terminal. It is killed on drop.
pub struct Terminal {
    shared: Arc<SharedView>,
    input: Input,
    child: Mutex<Box<dyn Child + Send + Sync>>,
    master: Mutex<Box<dyn MasterPty + Send>>,
    pid: u32,
    home: PathBuf,
    /// Owns the home directory, unless the test provided one.
    _temp_home: Option<tempfile::TempDir>,
}

/// The program's input, shared by the test and by responses to terminal queries.
type Input = Arc<Mutex<Box<dyn Write + Send>>>;

impl Terminal {
    /// Returns a builder, which runs `hubbub` by default.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts `hubbub --server ADDR args…` in a terminal of 24 rows and 100 columns.
    pub fn start(hub: &Hub, args: &[&str]) -> Terminal {
        Terminal::builder()
            .hub(hub)
            .args(args.iter().copied())
            .start()
    }

    pub fn type_text(&self, text: &str) {
        self.send(text.as_bytes());
    }

    /// Types `line` and presses Enter.
    pub fn type_line(&self, line: &str) {
        self.type_text(&format!("{line}\r"));
    }

    /// Presses a key, such as `a`, `enter`, `alt-1`, `ctrl-k`, `page-up`, `shift-tab` or `f1`.
    ///
    /// After `escape`, wait for its effect. Otherwise the program may read the next key as an
    /// `alt-` combination.
    #[track_caller]
    pub fn press(&self, key: &str) {
        let Some(bytes) = keys::encode(key) else {
            panic!("unknown key {key:?}")
        };
        self.type_text(&bytes);
    }

    /// Pastes `text`, as a bracketed paste if the program has enabled that mode.
    pub fn paste(&self, text: &str) {
        let bytes = keys::paste(text);
        if self.modes().bracketed_paste {
            self.type_text(&bytes);
        } else {
            self.type_text(
                bytes
                    .trim_start_matches("\x1b[200~")
                    .trim_end_matches("\x1b[201~"),
            );
        }
    }

    /// Scrolls the mouse wheel by one notch at a zero-based position.
    pub fn scroll(&self, button: Button, row: u16, column: u16) {
        self.type_text(&keys::mouse(button, true, row, column));
    }

    /// Clicks the left button at a zero-based position.
    pub fn click(&self, row: u16, column: u16) {
        self.type_text(&keys::mouse(Button::Left, true, row, column));
        self.type_text(&keys::mouse(Button::Left, false, row, column));
    }

    /// Sends raw bytes.
    pub fn send(&self, bytes: &[u8]) {
        let mut input = lock(&self.input);
        input
            .write_all(bytes)
            .and_then(|()| input.flush())
            .unwrap_or_else(|e| panic!("typing: {e}"));
    }

    /// Returns a handle for typing from another thread.
    pub fn keyboard(&self) -> Keyboard {
        Keyboard(self.input.clone())
    }

    pub fn resize(&self, rows: u16, columns: u16) {
        // Resize the screen first, so that it is ready when the program redraws.
        self.shared.resize(rows, columns);
        self.resize_pty(rows, columns);
    }

    /// Changes the size that the program sees, but not that of the emulated screen.
    pub fn resize_pty(&self, rows: u16, columns: u16) {
        lock(&self.master)
            .resize(pty_size(rows, columns))
            .unwrap_or_else(|e| panic!("resizing: {e}"));
    }

    /// Returns the screen's lines, without trailing spaces or trailing empty lines.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = self.with_screen(screen::lines);
        while lines.last().is_some_and(String::is_empty) {
            lines.pop();
        }
        lines
    }

    /// Returns the whole screen, one line per row, without trailing spaces.
    pub fn screen(&self) -> String {
        self.with_screen(screen::lines).join("\n") + "\n"
    }

    /// Calls `f` with the current screen.
    pub fn with_screen<T>(&self, f: impl FnOnce(&vt100::Screen) -> T) -> T {
        f(self.shared.view().screen())
    }

    /// Waits for a line that contains `text`, and returns it.
    #[track_caller]
    pub fn wait_for_text(&self, text: &str) -> String {
        self.wait_for(&format!("{text:?}"), |screen| {
            screen::lines(screen)
                .into_iter()
                .find(|line| line.contains(text))
        })
    }

    /// Waits until no line contains `text`.
    #[track_caller]
    pub fn wait_until_absent(&self, text: &str) {
        self.wait_for(&format!("{text:?} to disappear"), |screen| {
            (!screen::lines(screen).iter().any(|line| line.contains(text))).then_some(())
        });
    }

    /// Waits for `text` and returns its zero-based row.
    #[track_caller]
    pub fn row_of(&self, text: &str) -> u16 {
        self.wait_for(&format!("{text:?}"), |screen| {
            let row = screen::lines(screen)
                .iter()
                .position(|line| line.contains(text))?;
            u16::try_from(row).ok()
        })
    }

    /// Waits until the cursor's line, including the prompt, equals `text`.
    #[track_caller]
    pub fn wait_for_input(&self, text: &str) {
        self.wait_for(&format!("the cursor in {text:?}"), |screen| {
            let row = usize::from(screen.cursor_position().0);
            screen::lines(screen)
                .get(row)
                .is_some_and(|line| line == text)
                .then_some(())
        });
    }

    /// Calls `check` after each screen change until it returns a value. Panics on timeout.
    #[track_caller]
    pub fn wait_for<T>(
        &self,
        description: &str,
        check: impl FnMut(&vt100::Screen) -> Option<T>,
    ) -> T {
        match self.wait_for_within(wait::DEFAULT_TIMEOUT, check) {
            Some(value) => value,
            None => panic!(
                "waited {:?} for {description}:\n{}",
                wait::DEFAULT_TIMEOUT,
                self.bordered_screen()
            ),
        }
    }

    /// Like [`Terminal::wait_for`], but returns `None` after `timeout`.
    pub fn wait_for_within<T>(
        &self,
        timeout: Duration,
        mut check: impl FnMut(&vt100::Screen) -> Option<T>,
    ) -> Option<T> {
        self.shared.wait_for(timeout, |view| check(view.screen()))
    }

    /// Like [`Terminal::wait_for_within`], but passes the whole [`View`] to `check`.
    pub fn wait_for_view<T>(
        &self,
        timeout: Duration,
        check: impl FnMut(&View) -> Option<T>,
    ) -> Option<T> {
        self.shared.wait_for(timeout, check)
    }

    /// Waits until the program has produced no output for `idle`.
    pub fn wait_until_idle(&self, idle: Duration) {
        let mut written = self.bytes_written();
        while let Some(total) = self.shared.wait_for(idle, |view| {
            Some(view.bytes_written()).filter(|count| *count > written)
        }) {
            written = total;
        }
    }

    /// Returns the text and style of the cell at a zero-based position.
    #[track_caller]
    pub fn cell(&self, row: u16, column: u16) -> vt100::Cell {
        match self.with_screen(|screen| screen.cell(row, column).cloned()) {
            Some(cell) => cell,
            None => panic!("no cell at row {row}, column {column}"),
        }
    }

    /// Returns the cursor's zero-based row and column.
    pub fn cursor(&self) -> (u16, u16) {
        self.with_screen(vt100::Screen::cursor_position)
    }

    /// Returns the number of rows and columns.
    pub fn size(&self) -> (u16, u16) {
        let (rows, columns) = self.with_screen(vt100::Screen::size);
        (rows.get(), columns.get())
    }

    /// Returns the window title.
    pub fn title(&self) -> String {
        self.shared.view().xterm().title.clone()
    }

    /// Returns the number of times the bell has rung.
    pub fn bells(&self) -> usize {
        self.shared.view().xterm().bells
    }

    /// Returns the text that the program last copied to the clipboard.
    pub fn clipboard(&self) -> Option<String> {
        self.shared.view().xterm().clipboard.clone()
    }

    /// Returns the modes that the program has enabled. After a clean exit, they equal
    /// [`Modes::default`].
    pub fn modes(&self) -> Modes {
        self.shared.view().modes()
    }

    /// Returns the number of completed synchronized updates.
    pub fn updates(&self) -> u64 {
        self.shared.view().xterm().completed_updates
    }

    /// Returns the names of the termios local flags, which include `ICANON` and `ECHO` outside raw
    /// mode.
    pub fn local_flags(&self) -> String {
        let termios = lock(&self.master)
            .get_termios()
            .expect("failed to read termios");
        format!("{:?}", termios.local_flags)
    }

    /// Asserts that the terminal is in the state that a shell expects.
    #[track_caller]
    pub fn assert_restored(&self) {
        let flags = self.local_flags();
        assert!(
            flags.contains("ICANON") && flags.contains("ECHO"),
            "left in raw mode: {flags}"
        );
        let modes = self.modes();
        assert_eq!(modes, Modes::default(), "not all modes were reset");
    }

    /// Returns all output so far. Empty after [`Builder::discard_output`].
    pub fn raw_output(&self) -> Vec<u8> {
        self.shared.view().bytes().to_vec()
    }

    /// Returns the total number of bytes that the program has written.
    pub fn bytes_written(&self) -> u64 {
        self.shared.view().bytes_written()
    }

    pub fn process(&self) -> Process {
        Process(self.pid)
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the program's home directory.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// Waits until the program has exited and all its output is parsed, and returns its exit code.
    #[track_caller]
    pub fn exit_code(&self) -> i32 {
        let status = wait::within(wait::DEFAULT_TIMEOUT, || {
            lock(&self.child)
                .try_wait()
                .expect("failed to poll the program")
        });
        let Some(status) = status else {
            panic!("program did not exit:\n{}", self.bordered_screen())
        };
        self.shared
            .wait_for(wait::DEFAULT_TIMEOUT, |view| view.is_closed().then_some(()));
        i32::try_from(status.exit_code()).expect("exit code out of range")
    }

    /// Returns `true` if the program has not exited.
    pub fn is_running(&self) -> bool {
        lock(&self.child)
            .try_wait()
            .expect("failed to poll the program")
            .is_none()
    }

    /// Renders the screen with a border, for failure messages.
    pub fn bordered_screen(&self) -> String {
        let (_, columns) = self.size();
        let edge = "-".repeat(usize::from(columns));
        let lines: String = self
            .with_screen(screen::lines)
            .iter()
            .map(|line| format!("|{line}\n"))
            .collect();
        let (row, column) = self.cursor();
        format!(
            "+{edge}\n{lines}+{edge}\ncursor at row {row}, column {column}; {:?}",
            self.modes()
        )
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "--- the terminal of process {} showed:\n{}\n---",
                self.pid,
                self.bordered_screen()
            );
        }
        let mut child = lock(&self.child);
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// A handle for typing into a terminal from another thread.
#[derive(Clone)]
pub struct Keyboard(Input);

impl Keyboard {
    /// Types `text`. Returns `false` if the write fails because the program has exited.
    pub fn type_text(&self, text: &str) -> bool {
        let mut writer = lock(&self.0);
        writer
            .write_all(text.as_bytes())
            .and_then(|()| writer.flush())
            .is_ok()
    }
}

/// Locks `mutex`, ignoring poisoning. A panicking test leaves the terminal's state consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn pty_size(rows: u16, cols: u16) -> PtySize {
    PtySize {
        rows,
        cols,
        pixel_width: 0,
        pixel_height: 0,
    }
}
