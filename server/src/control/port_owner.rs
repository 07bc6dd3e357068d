//! Identifies the process that occupies a port, for use in startup errors.

use hubbub_shared::encoding::escape::escape_text;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// The state of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

/// Describes the process whose listener conflicts with `addr`. Returns `None` if the process cannot
/// be found in `/proc`, for example because it belongs to another user.
pub fn describe_port_owner(addr: SocketAddr) -> Option<String> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    let pid = tables
        .iter()
        .flatten()
        .flat_map(|table| table.lines().filter_map(parse_listener))
        .filter(|(local, _)| conflicts(*local, addr))
        .find_map(|(_, inode)| socket_owner(inode))?;
    if pid == std::process::id() {
        return Some("another listener of this server".to_owned());
    }
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    Some(format!("{} (pid {pid})", escape_text(name.trim_end())))
}

/// Parses a row of `/proc/net/tcp` or `tcp6` into the local address and the inode, if the socket is
/// listening. See the kernel's `Documentation/networking/proc_net_tcp.rst`.
fn parse_listener(row: &str) -> Option<(SocketAddr, &str)> {
    let fields: Vec<_> = row.split_whitespace().collect();
    let [_, local, _, TCP_LISTEN, _, _, _, _, _, inode, ..] = fields[..] else {
        return None;
    };
    let (ip, port) = local.split_once(':')?;

    // The address is printed as 32-bit words in the host's byte order.
    let mut octets = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        let word = u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?;
        octets.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(octets) {
        Ok(v4) => IpAddr::from(v4),
        Err(octets) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?),
    };
    Some(((ip, u16::from_str_radix(port, 16).ok()?).into(), inode))
}

/// Returns the ID of a process that has the socket with this inode open.
fn socket_owner(inode: &str) -> Option<u32> {
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        let mut files = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        files
            .any(|file| fs::read_link(file.path()).is_ok_and(|target| target == socket))
            .then_some(pid)
    })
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
    #[cfg(target_endian = "little")]
    fn parses_listeners_of_both_families() {
        let parse = |local: &str, state: &str| {
            let row = format!("0: {local} 00000000:0000 {state} 0:0 00:0 0 1000 0 4711 1");
            parse_listener(&row).map(|(addr, inode)| format!("{addr} {inode}"))
        };
        assert_eq!(
            parse("0100007F:0050", "0A").as_deref(),
            Some("127.0.0.1:80 4711")
        );
        assert_eq!(
            parse("B80D0120000000000000000001000000:01BB", "0A").as_deref(),
            Some("[2001:db8::1]:443 4711")
        );
        assert_eq!(parse("0100007F:0050", "01"), None);
    }

    #[test]
    fn wildcard_conflicts_with_any_address_on_same_port() {
        let conflict = |a: &str, b: &str| conflicts(a.parse().expect(a), b.parse().expect(b));
        assert!(conflict("0.0.0.0:7", "127.0.0.1:7") && conflict("127.0.0.1:7", "[::]:7"));
        assert!(!conflict("127.0.0.1:7", "127.0.0.2:7") && !conflict("127.0.0.1:7", "127.0.0.1:8"));
    }
}
