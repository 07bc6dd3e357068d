//! Scripted tests that list commands, their expected replies, and expected events.
//!
//! ```text
//! bob> subscribe ops          bob sends a command
//! bob= ok subscribed to ops   the complete reply, line by line
//! bob< [ops] eve: hi          an event that bob receives
//! bob.                        nothing else was sent to bob
//! ```
//! `…` is a wildcard. A client connects when its name first appears. Commands are written in the
//! text encoding, and are converted for clients that use JSON or binary frames.

use crate::client::Client;
use crate::hub::Hub;
use hubbub_shared::Encoding;
use std::collections::{HashMap, VecDeque};

/// Runs `script` against `hub`, with every client using `encoding`.
#[track_caller]
pub fn play(hub: &Hub, encoding: Encoding, script: &str) {
    let mut clients: HashMap<String, (Client, VecDeque<String>)> = HashMap::new();
    for step in script.lines().map(str::trim).filter(|l| !l.is_empty()) {
        let index = step
            .find(['>', '=', '<', '.'])
            .unwrap_or_else(|| panic!("invalid transcript step: {step}"));
        let name = &step[..index];
        let content = step[index + 1..].trim_start();
        let (client, reply_lines) = clients
            .entry(name.to_owned())
            .or_insert_with(|| (hub.named(encoding, name), VecDeque::new()));
        match &step[index..=index] {
            ">" => {
                assert!(
                    reply_lines.is_empty(),
                    "unmatched reply lines before {step:?}: {reply_lines:?}"
                );
                reply_lines.extend(client.call(content).lines().iter().cloned());
            }
            "=" => {
                let line = reply_lines
                    .pop_front()
                    .unwrap_or_else(|| panic!("reply ended before {step:?}"));
                // Only the text encoding has a summary after `ok`.
                let summary_omitted =
                    encoding != Encoding::Text && line == "ok" && content.starts_with("ok ");
                assert!(
                    summary_omitted || matches(content, &line),
                    "expected {step:?}, got {line:?} in {encoding:?}"
                );
            }
            "<" => {
                let line = client.line();
                assert!(
                    matches(content, &line),
                    "expected {step:?}, got {line:?} in {encoding:?}"
                );
            }
            _ => client.assert_no_events(),
        }
    }

    for (name, (_, reply_lines)) in clients {
        assert!(
            reply_lines.is_empty(),
            "unmatched lines in the last reply to {name}: {reply_lines:?}"
        );
    }
}

/// Returns `true` if `text` matches `pattern`, in which `…` is a wildcard.
pub fn matches(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('…');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = text.strip_prefix(first) else {
        return false;
    };
    let mut parts: Vec<&str> = parts.collect();
    let Some(last) = parts.pop() else {
        return rest.is_empty();
    };
    for part in parts {
        let Some(index) = rest.find(part) else {
            return false;
        };
        rest = &rest[index + part.len()..];
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn only_ellipsis_acts_as_wildcard() {
        assert!(matches("ok", "ok") && !matches("ok", "ok 1") && !matches("ok 1", "ok"));
        assert!(matches("a…c", "abc") && matches("a…c", "ac") && !matches("a…c", "acd"));
        assert!(matches("…b…d", "abcd") && !matches("…b…d", "dcb") && matches("…", ""));
    }
}
