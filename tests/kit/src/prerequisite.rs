//! Checks for the programs, privileges and network features that a test needs.
//!
//! Every check goes through [`require`], the only way to skip a test:
//!
//! ```text
//! let Some(curl) = prerequisite::program("curl") else { return };
//! ```

use std::fmt::Display;
use std::io::{self, Write};
use std::net::{IpAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The remedy for a missing program or library.
pub const INSTALL: &str = "run tests/interop/install";
/// The remedy for a missing privilege.
pub const ROOT: &str = "run the tests as root";

/// Returns the value of a successful `probe`. If it failed, reports the test as skipped and returns
/// `None`, or panics in CI.
///
/// Call this on the test's own thread, because the report takes the test's name from the thread. Do
/// not cache a failure, or later tests are skipped without a report.
pub fn require<T>(requirement: &str, remedy: &str, probe: Result<T, impl Display>) -> Option<T> {
    let problem = match probe {
        Ok(value) => return Some(value),
        Err(error) => format!("needs {requirement} ({error}); {remedy}"),
    };

    let is_ci =
        std::env::var("CI").is_ok_and(|value| value.eq_ignore_ascii_case("true") || value == "1");
    assert!(!is_ci, "missing prerequisite in CI: this test {problem}");

    // libtest captures `eprintln!` and discards the output if the test passes. Writing to
    // `io::stderr()` directly bypasses the capture.
    let notice = format!(
        "SKIPPED {}: {problem}\n",
        std::thread::current().name().unwrap_or("a test")
    );
    let _ = io::stderr().write_all(notice.as_bytes());
    None
}

/// Returns a command for a required program, which is looked up in `PATH`, in [`install_dir`] and
/// in the `sbin` directories.
pub fn program(name: &str) -> Option<Command> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories =
        std::env::split_paths(&path).chain([install_dir(), "/usr/sbin".into(), "/sbin".into()]);
    let found = directories
        .map(|directory| directory.join(name))
        .find(|path| path.is_file());

    let mut command = Command::new(require(name, INSTALL, found.ok_or("not found"))?);
    // An HTTP proxy cannot reach this machine's loopback addresses.
    command.env("NO_PROXY", "*");
    Some(command)
}

/// Returns `target/clients`, the directory that `tests/interop/install` installs into.
pub fn install_dir() -> PathBuf {
    let test = std::env::current_exe().expect("failed to locate the test executable");
    test.ancestors()
        .nth(3)
        .expect("test executable is not in target/<profile>/deps")
        .join("clients")
}

/// Runs `command` to completion.
///
/// Fails if the command cannot start or exits unsuccessfully. In the latter case, the error is the
/// first line of its standard error.
pub fn succeeds(command: &mut Command) -> io::Result<()> {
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

/// Requires the IPv6 loopback address.
pub fn ipv6() -> Option<()> {
    require(
        "IPv6",
        "run sysctl net.ipv6.conf.lo.disable_ipv6=0",
        TcpListener::bind("[::1]:0").map(drop),
    )
}

/// Requires a local IPv4 address other than loopback, and returns it.
pub fn external_ip() -> Option<IpAddr> {
    require(
        "a non-loopback address",
        "connect to a network with a default route",
        default_source_ip(),
    )
}

/// Returns the source address of the default IPv4 route. Sends nothing.
///
/// # Errors
///
/// Fails if there is no such route.
pub fn default_source_ip() -> io::Result<IpAddr> {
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
    pub fn mount(mount_point: &Path, bytes: u64) -> Option<Tmpfs> {
        let mut mount = program("mount")?;
        mount
            .args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"])
            .arg(mount_point);
        require("a tmpfs mount", ROOT, succeeds(&mut mount))?;
        Some(Tmpfs(mount_point.to_owned()))
    }

    /// Fills the free space with one file, and returns its path.
    pub fn fill(&self) -> PathBuf {
        let path = self.0.join("ballast");
        let mut file = std::fs::File::create(&path).expect("failed to create the ballast file");
        let _ = io::copy(&mut io::repeat(0), &mut file);
        path
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_program_fails_in_ci_and_is_reported_elsewhere() {
        const CHILD: &str = "HUBBUB_TESTKIT_CHILD";
        if std::env::var_os(CHILD).is_some() {
            assert!(program("no-such-program").is_none());
            return;
        }

        let name = std::thread::current()
            .name()
            .expect("test thread has no name")
            .to_owned();
        let run = |ci| {
            let mut test = Command::new(
                std::env::current_exe().expect("failed to locate the test executable"),
            );
            test.args(["--exact", &name])
                .env(CHILD, "1")
                .env("CI", ci)
                .env_remove("RUST_TEST_NOCAPTURE");
            test.output().expect("failed to run the test executable")
        };

        let local = run("");
        assert!(local.status.success());
        let notice = format!(
            "SKIPPED {name}: needs no-such-program (not found); run tests/interop/install\n"
        );
        assert_eq!(String::from_utf8_lossy(&local.stderr), notice);

        let ci = run("true");
        assert!(!ci.status.success());
        assert!(String::from_utf8_lossy(&ci.stdout).contains("needs no-such-program"));
    }
}
