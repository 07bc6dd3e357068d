//! Checks monitors.

use super::secrets::missing;
use super::{Checked, Checker, Generated, Result};
use crate::commands::config::canonical;
use crate::commands::config::entry::{Entry, Kind};
use crate::commands::config::file::Mistake;
use crate::commands::config::hub::{Call, Snapshot};
use hubbub_client::delivery::MonitorReply;
use hubbub_shared::Op;
use hubbub_shared::names::literal;
use hubbub_shared::protocol::access::is_uuid_key;
use serde_json::Value;
use std::collections::BTreeMap;

/// Returns the hub's monitors by the texts that stand for their ping keys, in an export or in `file`.
pub(super) fn key_holders<'a>(hub: &'a Snapshot, file: &[Entry]) -> BTreeMap<String, &'a Entry> {
    let monitors = hub.of(Kind::Monitor).filter(|it| it.has("ping-key"));
    let by_name = BTreeMap::from_iter(monitors.map(|it| (it.name(), it)));
    let mut holders = BTreeMap::new();
    for monitor in by_name.values() {
        holders.insert(format!("${{{}}}", monitor.secrets[0].variable), *monitor);
    }
    for entry in file {
        if let (Some(key), Some(monitor)) = (entry.text("ping-key"), by_name.get(entry.name())) {
            holders.insert(key.to_owned(), monitor);
        }
    }
    holders
}

impl Checker<'_> {
    pub(super) async fn monitor(&mut self, entry: &Entry) -> Result<Checked> {
        let checks = ["every", "cron", "expect", "warn", "probe"];
        if checks.iter().all(|key| entry.list(key).is_empty()) {
            let message = format!("a monitor needs one of {}", checks.join(", "));
            return Err(Mistake::at(entry, "channel", message).into());
        }
        // Without a key, the hub keeps the monitor's, or else generates one.
        let mut call = self.monitor_call(entry)?;
        let mut reply: MonitorReply = self.dry_run(entry, &call).await?;
        let own_url = reply.ping_url.clone();
        if let Some(key) = self.ping_key(entry, &reply).await? {
            call = call.with("ping_key", key);
            reply = self.dry_run(entry, &call).await?;
        }

        let mut checked = Checked::new(canonical::monitor(&reply.monitor), vec![call]);
        checked.is_needed = !reply.unchanged;
        if !reply.created && reply.ping_url != own_url {
            let note = "the ping key changes, so the present ping URL stops working";
            checked.notes.push(note.to_owned());
        }
        if let Some(key) = key_in(&reply.ping_url).filter(|key| is_uuid_key(key)) {
            let holder = reply.key_holder.as_deref().map(literal);
            let stays = holder.as_deref().is_some_and(|holder| {
                self.remaining_names(Kind::Monitor)
                    .any(|name| name == holder)
            });
            if stays || !self.uuids.insert(key.to_owned()) {
                let other = holder.as_deref().unwrap_or("another monitor");
                let message = format!("{other} has this UUID; choose another, or --prune that one");
                return Err(Mistake::at(entry, "ping-key", message).into());
            }
            checked.displaced = holder;
        }
        Ok(checked)
    }

    /// Returns the ping key to supply, if any. `reply` is that to a dry run without one.
    ///
    /// If its variable is unset, a new monitor gets the key of a monitor with the same variable, from
    /// which it may have been renamed, or else a generated one.
    async fn ping_key(&mut self, entry: &Entry, reply: &MonitorReply) -> Result<Option<String>> {
        let text = entry.text("ping-key");
        let variable = match text.map(|text| self.variables.expand(text)) {
            Some(Ok(key)) => return Ok(Some(key)),
            Some(Err(unset)) => Some(unset.variable),
            None => None,
        };
        let Some(own) = key_in(&reply.ping_url) else {
            return Ok(None);
        };
        if !reply.created {
            self.kept.extend(variable);
            return Ok(None);
        }
        if let Some(&holder) = text.and_then(|text| self.key_holders.get(text)) {
            let call = self.monitor_call(holder)?;
            let reply: MonitorReply = self.dry_run(entry, &call).await?;
            if let Some(key) = key_in(&reply.ping_url) {
                self.kept.extend(variable);
                return Ok(Some(key.to_owned()));
            }
        }

        let mut earlier = self.generated.iter().filter(|it| it.url.is_some());
        let shared = earlier.find(|it| Some(&it.variable) == variable.as_ref());
        let key = shared.map_or(own, |it| &it.value).to_owned();
        let exported = canonical::ping_variable(&reply.monitor.channel);
        self.generated.push(Generated {
            variable: variable.unwrap_or(exported),
            url: Some(reply.ping_url.replace(own, &key)),
            value: key.clone(),
        });
        Ok(Some(key))
    }

    /// Returns the command for a monitor, without its ping key.
    fn monitor_call(&mut self, entry: &Entry) -> Result<Call> {
        let call = Call::for_entry(Op::Monitor, entry).without("ping_key");
        let mut call = call.with("action", "add").with("replace", true);

        let old = self.existing(&Entry::new(Kind::Monitor, entry.name()));
        let old_headers = old.map(|old| old.list("header")).unwrap_or_default();
        let mut headers = Vec::new();
        for header in entry.list("header") {
            let name = header_name(header);
            let is_same = |old: &&str| header_name(old).eq_ignore_ascii_case(name);
            headers.push(match self.variables.expand(header) {
                Ok(header) => header,
                // With only its name, a header keeps its value.
                Err(unset) if old_headers.iter().any(is_same) => {
                    self.kept.insert(unset.variable);
                    name.to_owned()
                }
                Err(unset) => return Err(missing(entry, "header", &unset)),
            });
        }

        if let Some(probe) = entry.text("probe") {
            call = call.with("probe", self.address(entry, probe, old, &mut headers)?);
        }
        Ok(call.with("header", headers))
    }

    /// Returns the address of a `probe`. Unset credentials are kept by an addition to `headers`.
    fn address(
        &mut self,
        entry: &Entry,
        probe: &str,
        old: Option<&Entry>,
        headers: &mut Vec<String>,
    ) -> Result<String> {
        let public = public_address(probe);
        if public.contains("${") {
            let message = "the hub shows a probe's host and path to readers, so a variable can be \
                           only in its query or its password, or in a header";
            return Err(Mistake::at(entry, "probe", message).into());
        }
        // Secrets stay only with the same address, to which the hub may have added a slash.
        let old = old.map(Entry::resolved).unwrap_or_default();
        let old = old.get("probe").and_then(Value::as_str);
        let old = old
            .filter(|it| public_address(it).trim_end_matches('/') == public.trim_end_matches('/'));

        let (head, query) = split_query(probe);
        let head = match (self.variables.expand_url(head), old) {
            (Ok(head), _) => head,
            (Err(unset), Some(_)) => {
                // The hub has turned the credentials into this header.
                headers.push("Authorization".to_owned());
                self.kept.insert(unset.variable);
                public
            }
            (Err(unset), None) => return Err(missing(entry, "probe", &unset)),
        };
        match (self.variables.expand_url(query), old) {
            (Ok(query), _) => Ok(head + &query),
            (Err(unset), Some(old)) if old.contains('?') => {
                self.kept.insert(unset.variable);
                Ok(head + split_query(old).1)
            }
            (Err(unset), _) => Err(missing(entry, "probe", &unset)),
        }
    }
}

/// Returns the key in a ping URL, unless that is empty.
fn key_in(ping_url: &str) -> Option<&str> {
    ping_url.rsplit_once("/ping/")?.1.split('/').next()
}

fn header_name(header: &str) -> &str {
    header.split(':').next().unwrap_or_default().trim()
}

/// Splits an address before the question mark, if it has one.
fn split_query(address: &str) -> (&str, &str) {
    address.split_at(address.find('?').unwrap_or(address.len()))
}

/// Returns a probe's address without its credentials and its query.
fn public_address(probe: &str) -> String {
    let (address, _) = split_query(probe);
    let (scheme, rest) = address.split_once("://").unwrap_or_default();
    let authority = rest.split('/').next().unwrap_or_default();
    match authority.rfind('@') {
        Some(at) => format!("{scheme}://{}", &rest[at + 1..]),
        None => address.to_owned(),
    }
}
