//! Which hubs are trusted though no authority vouches for their certificates. As ssh does, `hubbub` asks once whether a
//! fingerprint is right, and remembers it. Called where a command connects.

use crate::connect::config_folder;
use crate::exit::{Exit, Failure};
use crate::files::{private_folder, replace_synced};
use hubbub_client::{Error, Fingerprint};
use hubbub_shared::encoding::escape::shown;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

/// The file in the configuration folder. Each line has `HOST:PORT` and a fingerprint.
const FILE: &str = "known_servers";

fn path() -> Option<PathBuf> {
    Some(config_folder()?.join(FILE))
}

fn lines() -> Vec<String> {
    let text = path().and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Whether a line is about a server.
fn is_of(line: &str, addr: &str) -> bool {
    line.split_whitespace().next().is_some_and(|first| first.eq_ignore_ascii_case(addr))
}

/// The fingerprint that a server had before.
fn find(addr: &str) -> Option<Fingerprint> {
    lines().iter().find(|line| is_of(line, addr))?.split_whitespace().nth(1)?.parse().ok()
}

/// Remembers the fingerprint of a server in place of an earlier one.
fn remember(addr: &str, fingerprint: Fingerprint) {
    let Some(path) = path() else { return };
    let mut lines = lines();
    lines.retain(|line| !is_of(line, addr));
    lines.extend([format!("{addr} {fingerprint}"), String::new()]);
    let written = path.parent().map_or(Ok(()), private_folder);
    if let Err(why) = written.and_then(|()| replace_synced(&path, lines.join("\n").as_bytes())) {
        crate::output::aside(&format!(
            "the fingerprint is not remembered: cannot write {}: {why}",
            path.display()
        ));
    }
}

/// Whether a server has the fingerprint that it had before, or the one that the user gave.
pub fn is_known(addr: &str, fingerprint: Fingerprint, given: Option<Fingerprint>) -> bool {
    if find(addr) == Some(fingerprint) {
        return true;
    }
    let is_given = given == Some(fingerprint);
    if is_given {
        remember(addr, fingerprint);
    }
    is_given
}

/// Asks the user about an unknown certificate, if that is why there is no connection. Returns whether to try again.
pub fn ask(error: &Error, servers: &str) -> Result<bool, Failure> {
    let Error::Untrusted { addr, fingerprint } = error else { return Ok(false) };
    let addr = shown(addr);
    let scheme = if servers.contains("https://") { "https" } else { "tls" };
    let command = format!("hubbub --server {scheme}://{addr} --fingerprint {fingerprint} ping --count 1");
    if let Some(before) = find(&addr) {
        let message = format!(
            "THE CERTIFICATE OF {addr} HAS CHANGED, and somebody may be listening in.\n\
             Its fingerprint was {before}\n\
             and is now          {fingerprint}\n\
             If that server was given a new certificate, accept it with\n  {command}"
        );
        return Err(Failure::new(Exit::NoConnection, message));
    }
    // A proxy has a certificate of its own, which the hub does not know.
    let source = if scheme == "https" {
        "`hubbubd status` shows it on that server; behind a proxy, compare it with the proxy's certificate."
    } else {
        "`hubbubd status` shows it on that server."
    };
    let authority =
        "If a private CA has issued the certificate, set SSL_CERT_FILE to the CA's PEM file instead.";
    if !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
        let message = format!(
            "nobody vouches for the certificate of {addr}; its fingerprint is {fingerprint}.\n\
             {source} If it is right, accept it with\n  {command}\n{authority}"
        );
        return Err(Failure::new(Exit::NoConnection, message));
    }
    let mut answer = String::new();
    eprint!(
        "You connect to {addr} for the first time. The fingerprint of its certificate is\n  {fingerprint}\n\
         {source}\n{authority}\nIs the fingerprint right? (yes/no) "
    );
    let _ = io::stderr().flush();
    let read = io::stdin().read_line(&mut answer);
    if read.is_ok() && answer.trim().eq_ignore_ascii_case("yes") {
        remember(&addr, *fingerprint);
        return Ok(true);
    }
    Err(Failure::new(Exit::NoConnection, format!("not connected: the certificate of {addr} is not accepted")))
}
