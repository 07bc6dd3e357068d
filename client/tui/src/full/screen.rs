//! Manages the terminal's modes and writes frames to it.
//!
//! The terminal is switched to raw mode and the alternate screen on startup, and restored on exit,
//! even after a signal or panic.

use super::app::App;
use super::text::sanitize::sanitize_line;
use super::view;
use crossterm::clipboard::CopyToClipboard;
use crossterm::event::{
    DisableBracketedPaste, DisableFocusChange, DisableMouseCapture, EnableBracketedPaste,
    EnableFocusChange, EnableMouseCapture,
};
use crossterm::style::Print;
use crossterm::terminal::{
    BeginSynchronizedUpdate, EndSynchronizedUpdate, EnterAlternateScreen, LeaveAlternateScreen,
    SetTitle, disable_raw_mode, enable_raw_mode,
};
use crossterm::{cursor, execute, queue};
use ratatui::Terminal;
use ratatui::backend::CrosstermBackend;
use ratatui::layout::{Position, Rect};
use std::io::{self, BufWriter, Stdout, Write};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

/// Size of the write buffer: enough for one frame of a large screen.
const BUFFER_BYTES: usize = 256 << 10;

/// The BEL control character.
const BELL: &str = "\x07";
/// Pushes the window title onto the terminal's title stack (XTWINOPS 22).
const PUSH_TITLE: &str = "\x1b[22;0t";
/// Pops the window title from the terminal's title stack (XTWINOPS 23).
const POP_TITLE: &str = "\x1b[23;0t";

/// Whether the terminal is in raw mode and still needs to be restored.
static IN_RAW_MODE: AtomicBool = AtomicBool::new(false);
static PANIC_HOOK: Once = Once::new();

/// Optional terminal features.
#[derive(Debug, Clone, Copy)]
pub(super) struct ScreenOptions {
    /// Whether to capture mouse events.
    pub mouse: bool,
    /// Whether to set the window title.
    pub title: bool,
}

/// The terminal in full-screen mode. Dropping it restores the terminal.
pub(super) struct Screen {
    terminal: Terminal<CrosstermBackend<BufWriter<Stdout>>>,
    options: ScreenOptions,
    title: String,
    needs_full_redraw: bool,
}

impl Screen {
    /// Enters full-screen mode and installs a panic hook that restores the terminal.
    pub(super) fn open(options: ScreenOptions) -> io::Result<Screen> {
        PANIC_HOOK.call_once(|| {
            let previous_hook = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                restore_terminal();
                previous_hook(panic);
            }));
        });
        enter_full_screen(options)?;
        let backend = CrosstermBackend::new(BufWriter::with_capacity(BUFFER_BYTES, io::stdout()));
        let terminal = Terminal::new(backend).inspect_err(|_| restore_terminal())?;
        Ok(Screen {
            terminal,
            options,
            title: String::new(),
            needs_full_redraw: false,
        })
    }

    /// Renders one frame and updates the window title.
    pub(super) fn draw(&mut self, app: &mut App) -> io::Result<()> {
        queue!(self.terminal.backend_mut(), BeginSynchronizedUpdate)?;
        if std::mem::take(&mut self.needs_full_redraw) {
            // Force the redraw with `resize`. `clear` would query the cursor position, and the
            // input event stream would consume the terminal's response.
            let size = self.terminal.size()?;
            self.terminal.resize(Rect::from((Position::ORIGIN, size)))?;
        }

        self.terminal
            .draw(|frame| app.last_frame = view::draw(app, frame))?;
        execute!(self.terminal.backend_mut(), EndSynchronizedUpdate)?;

        let title = sanitize_line(&app.title()).into_owned();
        if self.options.title && title != self.title {
            execute!(self.terminal.backend_mut(), SetTitle(&title))?;
            self.title = title;
        }
        Ok(())
    }

    pub(super) fn ring_bell(&mut self) -> io::Result<()> {
        execute!(self.terminal.backend_mut(), Print(BELL))
    }

    /// Copies `text` to the clipboard, if the terminal allows it (OSC 52).
    pub(super) fn copy(&mut self, text: &str) -> io::Result<()> {
        execute!(
            self.terminal.backend_mut(),
            CopyToClipboard::to_clipboard_from(text)
        )
    }

    /// Turns mouse capture on or off. It is turned on only if the configuration allows it. While it
    /// is off, the terminal's own text selection works.
    pub(super) fn set_mouse_capture(&mut self, on: bool) -> io::Result<()> {
        if on && self.options.mouse {
            execute!(self.terminal.backend_mut(), EnableMouseCapture)
        } else {
            execute!(self.terminal.backend_mut(), DisableMouseCapture)
        }
    }

    /// Makes the next frame a full redraw.
    pub(super) fn invalidate(&mut self) {
        self.needs_full_redraw = true;
    }

    /// Restores the terminal and suspends the process. Re-enters full-screen mode when the process
    /// is resumed.
    pub(super) fn suspend(&mut self) -> io::Result<()> {
        restore_terminal();
        let pid = rustix::process::getpid();
        rustix::process::kill_process(pid, rustix::process::Signal::TSTP)?;
        enter_full_screen(self.options)?;
        self.resume()
    }

    /// Takes the screen back from the shell, which may have drawn on it and changed its modes.
    pub(super) fn resume(&mut self) -> io::Result<()> {
        enable_modes(self.options)?;
        self.title.clear();
        self.invalidate();
        Ok(())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore_terminal();
    }
}

fn enter_full_screen(options: ScreenOptions) -> io::Result<()> {
    enable_raw_mode()?;
    IN_RAW_MODE.store(true, Ordering::SeqCst);
    execute!(io::stdout(), Print(PUSH_TITLE))
        .and_then(|()| enable_modes(options))
        .inspect_err(|_| restore_terminal())
}

fn enable_modes(options: ScreenOptions) -> io::Result<()> {
    let mut out = io::stdout();
    execute!(out, EnterAlternateScreen)?;
    execute!(out, EnableBracketedPaste, EnableFocusChange)?;
    if options.mouse {
        execute!(out, EnableMouseCapture)?;
    }
    Ok(())
}

/// Leaves raw mode and exits the process without writing to the terminal, which may be blocked.
pub(super) fn force_exit() -> ! {
    if IN_RAW_MODE.swap(false, Ordering::SeqCst) {
        let _ = disable_raw_mode();
    }
    std::process::exit(hubbub_console::exit::Exit::NoConnection as i32)
}

/// Restores the terminal. Idempotent.
fn restore_terminal() {
    if !IN_RAW_MODE.swap(false, Ordering::SeqCst) {
        return;
    }
    // Use separate calls, so that one failure does not skip the rest.
    let mut out = io::stdout();
    let _ = execute!(out, EndSynchronizedUpdate, DisableMouseCapture);
    let _ = execute!(out, DisableFocusChange, DisableBracketedPaste);
    let _ = execute!(out, LeaveAlternateScreen, cursor::Show, Print(POP_TITLE));
    let _ = disable_raw_mode();
    let _ = out.flush();
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use portable_pty::{CommandBuilder, PtySize, native_pty_system};
    use std::io::Read;

    /// The environment variable that makes [`panicking_child`] panic.
    const CHILD_ENV: &str = "HUBBUB_TEST_PANIC_IN_TERMINAL";

    #[test]
    fn panic_restores_terminal() {
        let pair = native_pty_system().openpty(PtySize::default()).unwrap();
        let mut command = CommandBuilder::new(std::env::current_exe().unwrap());
        // Test names omit the crate name.
        let (_, module) = module_path!().split_once("::").unwrap();
        command.args([
            "--exact",
            format!("{module}::panicking_child").as_str(),
            "--nocapture",
        ]);
        command.env(CHILD_ENV, "1");
        let mut child = pair.slave.spawn_command(command).unwrap();
        drop(pair.slave);

        let mut output = pair.master.try_clone_reader().unwrap();
        let mut written = Vec::new();
        let mut chunk = [0; 4096];
        // On Linux, reading from a closed pseudo-terminal fails instead of returning end of file.
        while let Ok(n @ 1..) = output.read(&mut chunk) {
            written.extend_from_slice(&chunk[..n]);
        }
        assert!(!child.wait().unwrap().success());

        let written = String::from_utf8_lossy(&written);
        let offset_of = |part: &str| {
            written
                .find(part)
                .unwrap_or_else(|| panic!("no {part:?} in {written:?}"))
        };
        // These sequences enter and leave the alternate screen.
        let entered = offset_of("\x1b[?1049h");
        let restored = offset_of("\x1b[?1049l");
        let reported = offset_of("intentional panic");
        assert!(
            entered < restored && restored < reported,
            "the panic message must follow the restore: {written:?}"
        );
        // Bracketed paste, focus reporting and mouse capture must be disabled, and the cursor and
        // title restored. `offset_of` panics if a sequence is missing.
        for part in [
            "\x1b[?2004l",
            "\x1b[?1004l",
            "\x1b[?1000l",
            "\x1b[?25h",
            "\x1b[23;0t",
        ] {
            offset_of(part);
        }
        let flags = format!("{:?}", pair.master.get_termios().unwrap().local_flags);
        assert!(
            flags.contains("ICANON") && flags.contains("ECHO"),
            "{flags}"
        );
    }

    /// Does nothing unless spawned by [`panic_restores_terminal`].
    #[test]
    fn panicking_child() {
        if std::env::var_os(CHILD_ENV).is_some() {
            let _screen = Screen::open(ScreenOptions {
                mouse: true,
                title: true,
            })
            .unwrap();
            panic!("intentional panic");
        }
    }
}
