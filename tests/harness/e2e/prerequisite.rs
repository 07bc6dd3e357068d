//! The programs, privileges and network features that system tests and benchmarks need.
//!
//! Every function here panics if its prerequisite is missing, or if the calling test is not marked
//! with `#[ignore = "system test"]`.

use crate::isolated_command;
use crate::process::third_party;
use std::fmt::Display;
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the value of a successful `probe` for `requirement`.
#[track_caller]
pub fn require<T>(requirement: &str, probe: Result<T, impl Display>) -> T {
    let flags = ["--ignored", "--include-ignored", "--bench"];
    assert!(
        std::env::args().any(|arg| flags.contains(&arg.as_str())),
        "a test that needs {requirement} must be marked with #[ignore = \"system test\"]"
    );
    probe.unwrap_or_else(|error| {
        panic!("needs {requirement} ({error}); use tests/system/run as root")
    })
}

/// Returns a command for a third-party program.
pub fn program(name: &str) -> Command {
    let mut command = isolated_command(require(name, third_party::find(name).ok_or("not found")));
    // An HTTP proxy cannot reach this machine's loopback addresses.
    command.env("NO_PROXY", "*");
    command
}

/// Runs `command` to completion.
///
/// Fails if the command cannot start or exits unsuccessfully. In the latter case, the error is the
/// first line of its standard error.
fn succeeds(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(
        stderr
            .lines()
            .next()
            .map_or_else(|| output.status.to_string(), str::to_owned),
    ))
}

/// Returns a local IPv4 address other than loopback.
pub fn external_ip() -> IpAddr {
    require("a default route", default_source_ip())
}

/// Returns the source address of the default IPv4 route. Sends nothing.
fn default_source_ip() -> io::Result<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    // Reserved for documentation (RFC 5737).
    socket.connect("192.0.2.1:9")?;
    let ip = socket.local_addr()?.ip();
    if ip.is_loopback() || ip.is_unspecified() {
        return Err(io::ErrorKind::NetworkUnreachable.into());
    }
    Ok(ip)
}

/// A size-limited file system for tests of a full disk. Unmounted on drop.
pub struct Tmpfs(PathBuf);

impl Tmpfs {
    /// Mounts a tmpfs of `bytes` bytes at `mount_point`. Requires the privilege to mount.
    pub fn mount(mount_point: &Path, bytes: u64) -> Tmpfs {
        let mut mount = program("mount");
        mount
            .args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"])
            .arg(mount_point);
        require("a tmpfs mount", succeeds(&mut mount));
        Tmpfs(mount_point.to_owned())
    }

    /// Mounts a new ext4 file system instead, which keeps 5% of its blocks for root.
    pub fn mount_ext4(mount_point: &Path, bytes: u64, block_bytes: u32) -> Tmpfs {
        let image = tempfile::NamedTempFile::new().expect("failed to create an image");
        image
            .as_file()
            .set_len(bytes)
            .expect("failed to size the image");
        let mut mkfs = program("mkfs.ext4");
        mkfs.arg(format!("-qFb{block_bytes}")).arg(image.path());
        require("an ext4 image", succeeds(&mut mkfs));
        let mut mount = program("mount");
        mount.arg("-oloop").arg(image.path()).arg(mount_point);
        require("a loop mount", succeeds(&mut mount));
        Tmpfs(mount_point.to_owned())
    }

    /// Fills the free space with one file, and returns its path.
    pub fn fill(&self) -> PathBuf {
        let path = self.0.join("ballast");
        let file = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&path);
        let mut file = file.expect("failed to create the ballast file");
        let _ = io::copy(&mut io::repeat(0), &mut file);
        path
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
