//! The pseudo-terminal that stands in for our terminal as a command's output.
//!
//! The command reads its keys from the real terminal, but some programs expect the two to be one.

use rustix::fs::{Mode, OFlags};
use rustix::io::FdFlags;
use rustix::pty::{self, OpenptFlags};
use rustix::termios::{self, LocalModes, OptionalActions, OutputModes, Termios};
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};

/// Returns the master and the slave of a pseudo-terminal like `terminal`. Fails if that is none.
pub(super) fn open(terminal: BorrowedFd<'_>) -> io::Result<(OwnedFd, OwnedFd)> {
    let mut modes = termios::tcgetattr(terminal)?;
    let master = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY)?;
    rustix::io::fcntl_setfd(&master, FdFlags::CLOEXEC)?;
    pty::grantpt(&master)?;
    pty::unlockpt(&master)?;
    let flags = OFlags::WRONLY | OFlags::NOCTTY | OFlags::CLOEXEC;
    let slave = rustix::fs::open(pty::ptsname(&master, Vec::new())?, flags, Mode::empty())?;
    // Without a way to notice a pager that opens this terminal, make it fall back on `/dev/tty`.
    #[cfg(not(target_os = "linux"))]
    let _ = rustix::fs::fchmod(&slave, Mode::WUSR);

    // The real terminal adds the carriage returns.
    modes.output_modes.remove(OutputModes::OPOST);
    termios::tcsetattr(&slave, OptionalActions::Now, &modes)?;
    termios::tcsetwinsize(&slave, termios::tcgetwinsize(terminal)?)?;
    Ok((master, slave))
}

/// Makes a terminal follow what the command does with its pseudo-terminal.
pub(super) struct Relay {
    terminal: BorrowedFd<'static>,
    /// The modes that the pseudo-terminal had when it was last looked at.
    modes: Termios,
    opens: Option<OpenWatch>,
}

impl Relay {
    /// Returns `None` unless `master` belongs to a pseudo-terminal.
    pub(super) fn new(master: BorrowedFd<'_>, terminal: BorrowedFd<'static>) -> Option<Relay> {
        Some(Relay {
            terminal,
            modes: termios::tcgetattr(master).ok()?,
            opens: OpenWatch::new(master),
        })
    }

    /// Gives the terminal the modes of the pseudo-terminal, if they have changed. Curses sets them on
    /// its output, and expects them to govern its input.
    pub(super) fn pass_on_modes(&mut self, master: BorrowedFd<'_>) {
        let flags = |modes: &Termios| (modes.local_modes, modes.input_modes, modes.output_modes);
        if let Ok(mut modes) = termios::tcgetattr(master)
            && flags(&modes) != flags(&self.modes)
        {
            self.modes = modes.clone();
            modes.output_modes.insert(OutputModes::OPOST);
            let _ = termios::tcsetattr(self.terminal, OptionalActions::Now, &modes);
        }
    }

    /// Returns the terminal if its keys belong in the pseudo-terminal, because a program such as
    /// `less` has opened that by its name, and waits for single keys.
    pub(super) fn wanted_keyboard(&mut self) -> Option<BorrowedFd<'static>> {
        let is_open = self.opens.as_mut()?.is_open();
        let wants_keys = is_open && !self.modes.local_modes.contains(LocalModes::ICANON);
        wants_keys.then_some(self.terminal)
    }
}

/// Notices when a process opens or closes the slave of a pseudo-terminal by its name.
#[cfg_attr(not(target_os = "linux"), expect(dead_code))]
struct OpenWatch {
    inotify: OwnedFd,
    is_open: bool,
}

#[cfg(target_os = "linux")]
impl OpenWatch {
    fn new(master: BorrowedFd<'_>) -> Option<OpenWatch> {
        use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
        let path = pty::ptsname(master, Vec::new()).ok()?;
        inotify::add_watch(&inotify, path, WatchFlags::OPEN | WatchFlags::CLOSE).ok()?;
        Some(OpenWatch {
            inotify,
            is_open: false,
        })
    }

    fn is_open(&mut self) -> bool {
        use rustix::fs::inotify::{ReadFlags, Reader};

        let mut buffer = [std::mem::MaybeUninit::uninit(); 512];
        let mut events = Reader::new(&self.inotify, &mut buffer);
        while let Ok(event) = events.next() {
            self.is_open = event.events().contains(ReadFlags::OPEN);
        }
        self.is_open
    }
}

#[cfg(not(target_os = "linux"))]
impl OpenWatch {
    fn new(_master: BorrowedFd<'_>) -> Option<OpenWatch> {
        None
    }

    fn is_open(&mut self) -> bool {
        self.is_open
    }
}
