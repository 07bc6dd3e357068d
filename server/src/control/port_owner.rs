//! Identifies the process that occupies a port, for use in startup errors.

use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::host::{TcpSocket, tcp_sockets};
use std::fs;
use std::net::SocketAddr;

/// Describes the process whose listener conflicts with `addr`. Returns `None` if the process cannot
/// be found in `/proc`, for example because it belongs to another user.
pub fn describe_port_owner(addr: SocketAddr) -> Option<String> {
    let pid = tcp_sockets()
        .filter(|socket| socket.is_listening && conflicts(socket.local, addr))
        .find_map(|socket| socket_owner(&socket))?;
    if pid == std::process::id() {
        return Some("another listener of this server".to_owned());
    }
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    Some(format!("{} (pid {pid})", escape_text(name.trim_end())))
}

/// Returns the ID of a process that has `socket` open.
fn socket_owner(socket: &TcpSocket) -> Option<u32> {
    let processes = fs::read_dir("/proc").ok()?.flatten();
    processes
        .filter_map(|process| process.file_name().to_str()?.parse().ok())
        .find(|pid| socket.is_held_by(*pid))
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
