//! Tells a signal to this process from one to its whole group, which the command has had too.
//!
//! The kernel does not say which it was. Forwarding the second kind would make a command that cleans
//! up after the first signal, and gives up at another, skip its clean-up.

use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// How long a sender such as systemd, which signals one process after another, may take.
const SENDING_TIME: Duration = Duration::from_millis(50);

/// An idle process in our group, which any forwarded signal ends. It also ends with us.
pub(super) struct Witness {
    child: Child,
    socket: UnixStream,
}

impl Witness {
    pub(super) fn start() -> io::Result<Witness> {
        let (socket, peer) = UnixStream::pair()?;
        let child = Command::new("/bin/sh")
            // The default action of SIGQUIT would dump its core.
            .args(["-c", "trap exit QUIT; while read line; do echo; done"])
            .stdin(OwnedFd::from(peer.try_clone()?))
            .stdout(OwnedFd::from(peer))
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Witness { child, socket })
    }

    /// Returns `true` if the signal that has just arrived has ended the witness, and then replaces it.
    pub(super) fn was_signaled(&mut self) -> io::Result<bool> {
        std::thread::sleep(SENDING_TIME);
        let asked = self.socket.write_all(b"\n");
        if asked
            .and_then(|()| self.socket.read_exact(&mut [0]))
            .is_ok()
        {
            return Ok(false);
        }
        *self = Witness::start()?;
        Ok(true)
    }
}

impl Drop for Witness {
    /// An orphan would stay a zombie in a container whose first process reaps none.
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
