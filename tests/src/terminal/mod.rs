//! A real pseudo-terminal with a screen, keyboard and mouse. It runs `hubbub` or any other program, and parses its
//! output on a separate thread. Tests wait for text on the screen, and continue as soon as it appears.
//!
//! Each terminal has two threads. One only reads, so that the time of each read is exact; the other parses. The
//! queue between them is bounded: as with a real terminal, a program that writes faster than the screen is updated
//! has to wait.

mod builder;
mod ears;
mod keys;
mod normal;
mod screen;
mod snapshot;

pub use builder::Builder;
pub use keys::Button;
pub use normal::normalize;
pub use screen::{Modes, View};
pub use snapshot::assert_screen;

use crate::process::Process;
use crate::{wait, Hub};
use portable_pty::{Child, MasterPty, PtySize};
use screen::Shared;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A program in a terminal. It is killed on drop.
pub struct Terminal {
    shared: Arc<Shared>,
    input: Input,
    child: Mutex<Box<dyn Child + Send + Sync>>,
    master: Mutex<Box<dyn MasterPty + Send>>,
    pid: u32,
    home: PathBuf,
    /// The home folder, unless the test provides one.
    _temp_home: Option<tempfile::TempDir>,
}

/// The program's input, shared by the test and the terminal's own answers.
type Input = Arc<Mutex<Box<dyn Write + Send>>>;

impl Terminal {
    /// Configures a terminal that runs `hubbub`.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts `hubbub --server ADDR args…` in a terminal of 24 rows and 100 columns.
    pub fn start(hub: &Hub, args: &[&str]) -> Terminal {
        Terminal::builder().hub(hub).args(args.iter().copied()).start()
    }

    /// Types these characters.
    pub fn type_text(&self, text: &str) {
        self.send(text.as_bytes());
    }

    /// Types a line and Enter.
    pub fn type_line(&self, line: &str) {
        self.type_text(&format!("{line}\r"));
    }

    /// Presses one key, by its name: `a`, `enter`, `alt-1`, `ctrl-k`, `page-up`, `shift-tab`, `f1`. After `escape`,
    /// wait for its effect: together with the next key it would mean `alt-`.
    #[track_caller]
    pub fn press(&self, key: &str) {
        let Some(bytes) = keys::encode(key) else { panic!("a terminal has no key {key:?}") };
        self.type_text(&bytes);
    }

    /// Pastes text, in brackets if the program has asked for them, otherwise as if typed.
    pub fn paste(&self, text: &str) {
        let bytes = keys::paste(text);
        if self.modes().bracketed_paste {
            self.type_text(&bytes);
        } else {
            self.type_text(bytes.trim_start_matches("\x1b[200~").trim_end_matches("\x1b[201~"));
        }
    }

    /// Turns the wheel by one notch at this position. Rows and columns count from 0.
    pub fn scroll(&self, button: Button, row: u16, column: u16) {
        self.type_text(&keys::mouse(button, true, row, column));
    }

    /// Clicks with the left button. Rows and columns count from 0.
    pub fn click(&self, row: u16, column: u16) {
        self.type_text(&keys::mouse(Button::Left, true, row, column));
        self.type_text(&keys::mouse(Button::Left, false, row, column));
    }

    /// Sends raw bytes.
    pub fn send(&self, bytes: &[u8]) {
        let mut input = lock(&self.input);
        input.write_all(bytes).and_then(|()| input.flush()).unwrap_or_else(|e| panic!("typing: {e}"));
    }

    /// A handle to type from another thread.
    pub fn keyboard(&self) -> Keyboard {
        Keyboard(self.input.clone())
    }

    /// Resizes the terminal.
    pub fn resize(&self, rows: u16, columns: u16) {
        // Resize the screen first: what the program draws for the new size must not go to the old one.
        self.shared.resize(rows, columns);
        lock(&self.master).resize(pty_size(rows, columns)).unwrap_or_else(|e| panic!("resizing: {e}"));
    }

    /// The lines of the screen without trailing blanks, and without empty lines at the end.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = self.with_screen(screen::lines);
        while lines.last().is_some_and(String::is_empty) {
            lines.pop();
        }
        lines
    }

    /// The whole screen, one line per row, without trailing blanks.
    pub fn screen(&self) -> String {
        self.with_screen(screen::lines).join("\n") + "\n"
    }

    /// Passes the current screen to a closure, and returns its result.
    pub fn with_screen<T>(&self, f: impl FnOnce(&vt100::Screen) -> T) -> T {
        f(self.shared.view().screen())
    }

    /// Waits for a line that contains this text, and returns it.
    #[track_caller]
    pub fn wait_for_text(&self, text: &str) -> String {
        self.wait_for(&format!("{text:?}"), |screen| {
            screen::lines(screen).into_iter().find(|line| line.contains(text))
        })
    }

    /// Waits until no line contains this text.
    #[track_caller]
    pub fn wait_until_absent(&self, text: &str) {
        self.wait_for(&format!("{text:?} to go"), |screen| {
            (!screen::lines(screen).iter().any(|line| line.contains(text))).then_some(())
        });
    }

    /// Waits for this text, and returns its row, counted from 0.
    #[track_caller]
    pub fn row_of(&self, text: &str) -> u16 {
        self.wait_for(&format!("{text:?}"), |screen| {
            let row = screen::lines(screen).iter().position(|line| line.contains(text))?;
            u16::try_from(row).ok()
        })
    }

    /// Waits until the line with the cursor, prompt and input, is this text.
    #[track_caller]
    pub fn wait_for_input(&self, text: &str) {
        self.wait_for(&format!("the cursor in {text:?}"), |screen| {
            let row = usize::from(screen.cursor_position().0);
            screen::lines(screen).get(row).is_some_and(|line| line == text).then_some(())
        });
    }

    /// Passes each new state of the screen to a closure until it returns a result.
    #[track_caller]
    pub fn wait_for<T>(&self, description: &str, check: impl FnMut(&vt100::Screen) -> Option<T>) -> T {
        match self.wait_for_within(wait::DEFAULT_TIMEOUT, check) {
            Some(value) => value,
            None => panic!("waited {:?} for {description}:\n{}", wait::DEFAULT_TIMEOUT, self.framed()),
        }
    }

    /// [`Terminal::wait_for`] with this limit.
    pub fn wait_for_within<T>(
        &self,
        timeout: Duration,
        mut check: impl FnMut(&vt100::Screen) -> Option<T>,
    ) -> Option<T> {
        self.shared.wait_for(timeout, |view| check(view.screen()))
    }

    /// [`Terminal::wait_for_within`] for everything about the terminal, not only the screen.
    pub fn wait_for_view<T>(&self, timeout: Duration, check: impl FnMut(&View) -> Option<T>) -> Option<T> {
        self.shared.wait_for(timeout, check)
    }

    /// Waits until the program has written nothing for this long.
    pub fn wait_until_idle(&self, idle: Duration) {
        let mut written = self.bytes_written();
        while let Some(total) =
            self.shared.wait_for(idle, |view| Some(view.bytes_written()).filter(|count| *count > written))
        {
            written = total;
        }
    }

    /// One cell: its text and style. Rows and columns count from 0.
    #[track_caller]
    pub fn cell(&self, row: u16, column: u16) -> vt100::Cell {
        match self.with_screen(|screen| screen.cell(row, column).cloned()) {
            Some(cell) => cell,
            None => panic!("there is no cell at row {row}, column {column}"),
        }
    }

    /// The position of the cursor: row and column, counted from 0.
    pub fn cursor(&self) -> (u16, u16) {
        self.with_screen(vt100::Screen::cursor_position)
    }

    /// Rows and columns.
    pub fn size(&self) -> (u16, u16) {
        self.with_screen(vt100::Screen::size)
    }

    /// The title of the window.
    pub fn title(&self) -> String {
        self.shared.view().xterm().title.clone()
    }

    /// How often the bell has rung.
    pub fn bells(&self) -> usize {
        self.shared.view().xterm().bells
    }

    /// The text that the program last copied to the clipboard.
    pub fn clipboard(&self) -> Option<String> {
        self.shared.view().xterm().clipboard.clone()
    }

    /// The modes that the program has switched on. A shell expects [`Modes::default`].
    pub fn modes(&self) -> Modes {
        self.shared.view().modes()
    }

    /// How many synchronised updates the program has drawn.
    pub fn updates(&self) -> u64 {
        self.shared.view().xterm().updates
    }

    /// The names of the terminal's local flags. `ICANON` and `ECHO` are among them if the program has restored it
    /// for the shell.
    pub fn local_flags(&self) -> String {
        let termios = lock(&self.master).get_termios().expect("a pseudo-terminal has a line discipline");
        format!("{:?}", termios.local_flags)
    }

    /// Checks that the terminal is in the state that a shell expects.
    #[track_caller]
    pub fn assert_restored(&self) {
        let flags = self.local_flags();
        assert!(flags.contains("ICANON") && flags.contains("ECHO"), "left in raw mode: {flags}");
        let modes = self.modes();
        assert_eq!(modes, Modes::default(), "not all modes were reset");
    }

    /// Everything that the program has written so far; nothing if the terminal does not record it.
    pub fn raw_output(&self) -> Vec<u8> {
        self.shared.view().bytes().to_vec()
    }

    /// How many bytes the program has written so far.
    pub fn bytes_written(&self) -> u64 {
        self.shared.view().bytes_written()
    }

    /// The process.
    pub fn process(&self) -> Process {
        Process(self.pid)
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// The home folder of the program.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// Waits until the program ends and all its output is on the screen.
    #[track_caller]
    pub fn exit_code(&self) -> u32 {
        let status =
            wait::within(wait::DEFAULT_TIMEOUT, || lock(&self.child).try_wait().expect("a child can be waited for"));
        let Some(status) = status else { panic!("the program has not ended:\n{}", self.framed()) };
        self.shared.wait_for(wait::DEFAULT_TIMEOUT, |view| view.is_closed().then_some(()));
        status.exit_code()
    }

    /// Whether the program still runs.
    pub fn is_running(&self) -> bool {
        lock(&self.child).try_wait().expect("a child can be waited for").is_none()
    }

    /// The screen in a frame, for error messages.
    pub fn framed(&self) -> String {
        let (_, columns) = self.size();
        let edge = "-".repeat(usize::from(columns));
        let lines: String = self.with_screen(screen::lines).iter().map(|line| format!("|{line}\n")).collect();
        let (row, column) = self.cursor();
        format!("+{edge}\n{lines}+{edge}\ncursor at row {row}, column {column}; {:?}", self.modes())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- the terminal of process {} showed:\n{}\n---", self.pid, self.framed());
        }
        let mut child = lock(&self.child);
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// Types into a terminal from another thread.
#[derive(Clone)]
pub struct Keyboard(Input);

impl Keyboard {
    /// Types these characters. Returns whether the program still accepted them.
    pub fn type_text(&self, text: &str) -> bool {
        let mut writer = lock(&self.0);
        writer.write_all(text.as_bytes()).and_then(|()| writer.flush()).is_ok()
    }
}

/// Ignores poisoning: a test that panicked while it held the lock left nothing inconsistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn pty_size(rows: u16, cols: u16) -> PtySize {
    PtySize { rows, cols, pixel_width: 0, pixel_height: 0 }
}
