//! Identifies the process that occupies a port, for use in startup errors.

use procfs::net::{TcpNetEntry, TcpState, tcp, tcp6};
use procfs::process::{FDTarget, Process, all_processes};
use std::net::SocketAddr;

/// Describes the process whose listener conflicts with `addr`. Returns `None` if the process cannot
/// be found in `/proc`, for example because it belongs to another user.
pub fn describe_port_owner(addr: SocketAddr) -> Option<String> {
    let listening = |entry: &TcpNetEntry| {
        entry.state == TcpState::Listen && conflicts(entry.local_address, addr)
    };
    let entries = tcp().into_iter().chain(tcp6()).flatten();
    let sockets: Vec<u64> = entries.filter(listening).map(|entry| entry.inode).collect();
    if sockets.is_empty() {
        return None;
    }

    let owns_socket = |process: &Process| {
        let files = process.fd().into_iter().flatten().flatten();
        files
            .into_iter()
            .any(|file| matches!(file.target, FDTarget::Socket(inode) if sockets.contains(&inode)))
    };
    let process = all_processes().ok()?.flatten().find(owns_socket)?;
    if process.pid.unsigned_abs() == std::process::id() {
        return Some("another listener of this server".to_owned());
    }
    let name = process.stat().ok()?.comm;
    Some(format!(
        "{} (pid {})",
        hubbub_shared::encoding::escape::escape_text(&name),
        process.pid
    ))
}

/// Returns `true` if listeners on the two addresses would conflict.
fn conflicts(one: SocketAddr, other: SocketAddr) -> bool {
    let a = one.ip().to_canonical();
    let b = other.ip().to_canonical();
    one.port() == other.port() && (a == b || a.is_unspecified() || b.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn identifies_listening_process() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = listener.local_addr().expect("bound");
        let owner = describe_port_owner(addr).expect("this process owns the port");
        assert!(
            owner.starts_with("another listener of this server"),
            "{owner}"
        );
        assert_eq!(describe_port_owner(hubbub_testkit::port::reserve()), None);
    }

    #[test]
    fn wildcard_conflicts_with_any_address_on_same_port() {
        let conflict = |a: &str, b: &str| conflicts(a.parse().expect(a), b.parse().expect(b));
        assert!(conflict("0.0.0.0:7", "127.0.0.1:7") && conflict("127.0.0.1:7", "[::]:7"));
        assert!(!conflict("127.0.0.1:7", "127.0.0.2:7") && !conflict("127.0.0.1:7", "127.0.0.1:8"));
    }
}
