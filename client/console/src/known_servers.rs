//! Implements trust on first use (TOFU) for server certificates that are not signed by a trusted
//! CA.
//!
//! Like `ssh`, the client asks the user to confirm a fingerprint once and then saves it.

use crate::connect::config_dir;
use crate::exit::Failure;
use crate::private_file::{create_private_dir, replace_synced};
use hubbub_client::{Error, Fingerprint};
use hubbub_shared::config_file;
use hubbub_shared::encoding::escape::escape_text;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

/// The file in the configuration directory. Each line holds `HOST:PORT` and a fingerprint.
const FILE_NAME: &str = "known_servers";

fn path() -> Option<PathBuf> {
    Some(config_dir()?.join(FILE_NAME))
}

fn read_lines() -> Vec<String> {
    let text = path()
        .and_then(|path| config_file::read(&path).ok())
        .unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Returns `true` if `line` is the entry for `addr`.
fn is_entry_for(line: &str, addr: &str) -> bool {
    line.split_whitespace()
        .next()
        .is_some_and(|first| first.eq_ignore_ascii_case(addr))
}

/// Returns the saved fingerprint of a server.
fn find(addr: &str) -> Option<Fingerprint> {
    read_lines()
        .iter()
        .find(|line| is_entry_for(line, addr))?
        .split_whitespace()
        .nth(1)?
        .parse()
        .ok()
}

/// Saves the fingerprint of a server, replacing any previous one.
fn save(addr: &str, fingerprint: Fingerprint) {
    let Some(path) = path() else {
        return;
    };
    let mut lines = read_lines();
    lines.retain(|line| !is_entry_for(line, addr));
    // The empty string adds a trailing newline.
    lines.extend([format!("{addr} {fingerprint}"), String::new()]);

    let written = path.parent().map_or(Ok(()), create_private_dir);
    if let Err(error) = written.and_then(|()| replace_synced(&path, lines.join("\n").as_bytes())) {
        crate::output::print_notice(&format!(
            "cannot save the fingerprint to {}: {error}",
            path.display()
        ));
    }
}

/// Returns `true` if `fingerprint` matches the one saved for `addr`, or the `expected` one from
/// `--fingerprint`. In the second case, the fingerprint is saved for later connections.
pub fn is_trusted(addr: &str, fingerprint: Fingerprint, expected: Option<Fingerprint>) -> bool {
    if find(addr) == Some(fingerprint) {
        return true;
    }
    let is_expected = expected == Some(fingerprint);
    if is_expected {
        save(addr, fingerprint);
    }
    is_expected
}

/// If `error` reports an untrusted certificate, asks the user to confirm its fingerprint.
///
/// Returns `true` if the connection should be retried. Fails if the certificate has changed, the
/// user declines, or there is no terminal.
pub fn prompt_for_trust(error: &Error, servers: &str) -> Result<bool, Failure> {
    let Error::UntrustedCertificate { addr, fingerprint } = error else {
        return Ok(false);
    };
    let addr = escape_text(addr);
    let scheme = if servers.contains("https://") {
        "https"
    } else {
        "tls"
    };
    let command =
        format!("hubbub --server {scheme}://{addr} --fingerprint {fingerprint} ping --count 1");

    if let Some(previous) = find(&addr) {
        let message = format!(
            "THE CERTIFICATE OF {addr} HAS CHANGED. The connection may have been \
             intercepted.\nPrevious fingerprint: {previous}\nCurrent fingerprint:  \
             {fingerprint}\nIf the certificate was replaced on purpose, accept it with\n  \
             {command}"
        );
        return Err(Failure::no_connection(message));
    }

    // A proxy presents its own certificate, which `hubbubd status` cannot show.
    let verify_hint = if scheme == "https" {
        "To verify it, run `hubbubd status` on the server, or check the proxy's certificate if \
         there is a proxy."
    } else {
        "To verify it, run `hubbubd status` on the server."
    };
    let ca_hint =
        "If a private CA issued the certificate, set SSL_CERT_FILE to the CA's PEM file instead.";
    if !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
        let message = format!(
            "the certificate of {addr} is not signed by a trusted CA; its fingerprint is \
             {fingerprint}.\n{verify_hint} If it matches, accept it with\n  {command}\n{ca_hint}"
        );
        return Err(Failure::no_connection(message));
    }

    let mut answer = String::new();
    eprint!(
        "This is your first connection to {addr}. Its certificate fingerprint is\n  \
         {fingerprint}\n{verify_hint}\n{ca_hint}\nTrust this certificate? (yes/no) "
    );
    let _ = io::stderr().flush();
    let result = io::stdin().read_line(&mut answer);
    if result.is_ok() && answer.trim().eq_ignore_ascii_case("yes") {
        save(&addr, *fingerprint);
        return Ok(true);
    }
    Err(Failure::no_connection(format!(
        "not connected: the certificate of {addr} was not accepted"
    )))
}
