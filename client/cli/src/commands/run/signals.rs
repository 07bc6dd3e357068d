//! Receives the signals that are meant for the command, and passes on how it has ended.

use super::Event;
use rustix::process::{Resource, Rlimit, getpid, setrlimit};
use signal_hook::consts::{SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::low_level::emulate_default_handler;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::mpsc::Sender;

const FORWARDED: [i32; 8] = [
    SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM, SIGWINCH,
];

/// A signal that this process has received.
#[derive(Clone, Copy)]
pub(super) struct Received {
    pub number: i32,
    /// Whether a key has caused it. The terminal has then sent it to the command too.
    pub is_from_keyboard: bool,
}

impl Received {
    pub(super) fn asks_for_the_end(self) -> bool {
        matches!(self.number, SIGHUP | SIGINT | SIGQUIT | SIGTERM)
    }
}

/// Turns signals into events. Call it after the command has started, which then inherits the signals
/// that are ignored, as under `nohup`.
pub(super) fn listen(events: Sender<Event>) -> io::Result<()> {
    let ignored = ignored_mask().unwrap_or(0);
    let is_heeded = |number: &i32| ignored & (1 << (number - 1)) == 0;
    let mut signals = SignalsInfo::<WithOrigin>::new(FORWARDED.into_iter().filter(is_heeded))?;
    std::thread::spawn(move || {
        for origin in &mut signals {
            let has_sender = origin.process.is_some();
            let _ = events.send(Event::Signal(Received {
                number: origin.signal,
                is_from_keyboard: matches!(origin.signal, SIGINT | SIGQUIT) && !has_sender,
            }));
        }
    });
    Ok(())
}

/// Returns the ignored signals, with signal 1 in the lowest bit, if the system tells them.
fn ignored_mask() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = (status.lines()).find_map(|line| line.strip_prefix("SigIgn:"))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}

/// Ends this process with `status`. A shell stops its loop only if its child has died of SIGINT, and
/// not if that has exited with 130.
pub(super) fn exit_like(status: ExitStatus) -> ! {
    let Some(signal) = status.signal() else {
        std::process::exit(status.code().unwrap_or(1));
    };
    // The first process of a container cannot kill itself.
    if !getpid().is_init() {
        // Our core dump would replace the command's.
        let nothing = Rlimit {
            current: Some(0),
            maximum: Some(0),
        };
        let _ = setrlimit(Resource::Core, nothing);
        let _ = emulate_default_handler(signal);
    }
    std::process::exit(128 + signal)
}
