//! Facts about this machine on which `hubbubd` and `hubbub` must agree: the user's directories,
//! and which process holds which socket.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The state of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

/// Returns the XDG base directory in `variable`, or else `default` in `$HOME`. Relative paths are
/// ignored, as the XDG Base Directory Specification requires.
pub fn xdg_dir(variable: &str, default: &str) -> Option<PathBuf> {
    absolute_path_in(variable).or_else(|| Some(absolute_path_in("HOME")?.join(default)))
}

/// Returns the user's base directory for data.
pub fn data_home() -> Option<PathBuf> {
    xdg_dir("XDG_DATA_HOME", ".local/share")
}

/// Returns `$XDG_RUNTIME_DIR` if it is a directory that `uid` owns. After `su`, it may belong to
/// another user.
pub fn runtime_dir(uid: u32) -> Option<PathBuf> {
    let path = absolute_path_in("XDG_RUNTIME_DIR")?;
    let metadata = fs::metadata(&path).ok()?;
    (metadata.is_dir() && metadata.uid() == uid).then_some(path)
}

fn absolute_path_in(variable: &str) -> Option<PathBuf> {
    let path = PathBuf::from(std::env::var_os(variable)?);
    path.is_absolute().then_some(path)
}

/// A TCP socket of this machine. Its addresses are [`canonical`].
#[derive(Debug)]
pub struct TcpSocket {
    /// The address to which the socket is bound.
    pub local: SocketAddr,
    /// The address to which the socket is connected.
    pub remote: SocketAddr,
    /// Whether the socket accepts connections.
    pub is_listening: bool,
    inode: u64,
}

impl TcpSocket {
    /// Returns `true` if the process `pid` has the socket open, and this user may inspect it.
    pub fn is_held_by(&self, pid: u32) -> bool {
        let name = PathBuf::from(format!("socket:[{}]", self.inode));
        let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else {
            return false;
        };
        files
            .flatten()
            .any(|file| fs::read_link(file.path()).is_ok_and(|target| target == name))
    }
}

/// Returns the IPv4 and then the IPv6 sockets in `/proc`. There are none except on Linux.
pub fn tcp_sockets() -> impl Iterator<Item = TcpSocket> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter();
    tables
        .flat_map(fs::read_to_string)
        .flat_map(|table| Vec::from_iter(table.lines().filter_map(parse_socket)))
}

/// Converts an IPv4-mapped address, at which a listener on `[::]` sees IPv4 clients, to IPv4.
pub fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

/// Parses a row of the table. See the kernel's `Documentation/networking/proc_net_tcp.rst`.
fn parse_socket(row: &str) -> Option<TcpSocket> {
    let fields: Vec<_> = row.split_whitespace().collect();
    let [_, local, remote, state, _, _, _, _, _, inode, ..] = fields[..] else {
        return None;
    };
    Some(TcpSocket {
        local: parse_addr(local)?,
        remote: parse_addr(remote)?,
        is_listening: state == TCP_LISTEN,
        inode: inode.parse().ok()?,
    })
}

/// Parses 32-bit words in the host's byte order, followed by the port, all in hexadecimal.
fn parse_addr(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let mut octets = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        let word = u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?;
        octets.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(octets) {
        Ok(v4) => IpAddr::from(v4),
        Err(octets) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?).to_canonical(),
    };
    Some((ip, u16::from_str_radix(port, 16).ok()?).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn parses_listeners_of_both_families() {
        let parse = |local: &str, state: &str| {
            let row = format!("0: {local} 00000000:0000 {state} 0:0 00:0 0 1000 0 4711 1");
            let listener = parse_socket(&row).filter(|socket| socket.is_listening);
            listener.map(|socket| format!("{} {}", socket.local, socket.inode))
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
}
