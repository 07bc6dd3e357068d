//! Finds out which program occupies a port, for a clear error message at the start. Reads only what this
//! machine reports.

use procfs::net::{tcp, tcp6, TcpNetEntry, TcpState};
use procfs::process::{all_processes, FDTarget, Process};
use std::net::SocketAddr;

/// The program that listens on an address or in its way. `None` if the system does not say, for example for
/// other users' programs.
pub fn port_holder(wanted: SocketAddr) -> Option<String> {
    let listening =
        |entry: &TcpNetEntry| entry.state == TcpState::Listen && clash(entry.local_address, wanted);
    let entries = tcp().into_iter().chain(tcp6()).flatten();
    let sockets: Vec<u64> = entries.filter(listening).map(|entry| entry.inode).collect();
    let has_it = |process: &Process| {
        let files = process.fd().into_iter().flatten().flatten();
        files
            .into_iter()
            .any(|file| matches!(file.target, FDTarget::Socket(inode) if sockets.contains(&inode)))
    };
    let process = all_processes().ok()?.flatten().filter(|_| !sockets.is_empty()).find(has_it)?;
    if process.pid.unsigned_abs() == std::process::id() {
        return Some("another listener of this server".to_owned());
    }
    let name = process.stat().ok()?.comm;
    Some(format!("{} (pid {})", hubbub_shared::encoding::escape::shown(&name), process.pid))
}

/// Whether two sockets cannot both listen.
fn clash(one: SocketAddr, other: SocketAddr) -> bool {
    let (a, b) = (one.ip().to_canonical(), other.ip().to_canonical());
    one.port() == other.port() && (a == b || a.is_unspecified() || b.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn the_listening_program_is_named() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = taken.local_addr().expect("bound");
        let told = port_holder(addr).expect("this very process");
        assert!(told.starts_with("another listener of this server"), "{told}");
        assert_eq!(port_holder(hubbub_testkit::port::reserve()), None);
    }

    #[test]
    fn a_socket_on_all_addresses_conflicts_with_each() {
        let clashes = |a: &str, b: &str| clash(a.parse().expect(a), b.parse().expect(b));
        assert!(clashes("0.0.0.0:7", "127.0.0.1:7") && clashes("127.0.0.1:7", "[::]:7"));
        assert!(!clashes("127.0.0.1:7", "127.0.0.2:7") && !clashes("127.0.0.1:7", "127.0.0.1:8"));
    }
}
