//! Stores the options that decide how much data is retained, so that omitting one never deletes data.
//!
//! They are rows of the table `access`, under keys of their own. Runs once at startup, before the writer thread.

use hubbub_hub::Retention;
use hubbub_shared::names::Pattern;
use hubbub_store::{Database, Durability, Error};
use std::collections::HashMap;

/// The prefix of their keys.
const PREFIX: &str = "policy/";

/// The retention options of this run and of earlier runs.
pub struct RetentionPolicy {
    rules: Vec<(Pattern, Retention)>,
    /// The last explicit value of each limit, and a key for every `--keep` rule ever configured.
    stored: HashMap<String, String>,
    configured: Vec<(String, String)>,
}

impl RetentionPolicy {
    /// Reads the stored options. `rules` are the `--keep` rules of this run.
    pub fn load(database: &dyn Database, rules: &[(Pattern, Retention)]) -> Result<RetentionPolicy, Error> {
        let mut stored = HashMap::new();
        let select = "SELECT key, entry FROM access WHERE key LIKE 'policy/%' AND entry IS NOT NULL";
        for row in database.reader()?.query(select, &[])? {
            stored.insert(row.get::<&str>(0)?[PREFIX.len()..].to_owned(), row.get(1)?);
        }
        let configured =
            rules.iter().map(|(pattern, retention)| (rule_key(pattern, *retention), String::new())).collect();
        Ok(RetentionPolicy { rules: rules.to_vec(), stored, configured })
    }

    /// Records a limit that was set explicitly, or raises a default to the stored value.
    pub fn resolve_limit(&mut self, option: &str, limit: &mut usize, is_explicit: bool) {
        let stored = self.stored.get(option).and_then(|value| value.parse().ok()).unwrap_or(0);
        if is_explicit {
            self.configured.push((option.to_owned(), limit.to_string()));
        } else if stored > *limit {
            log::info!("using --{option} {stored} from an earlier start; set the option to lower it");
            *limit = stored;
        }
    }

    /// Writes the options that have changed.
    pub fn save(&mut self, database: &mut dyn Database) -> Result<(), Error> {
        self.configured.retain(|(key, value)| self.stored.get(key) != Some(value));
        if self.configured.is_empty() {
            return Ok(());
        }

        // Not `Durability::Disk`: a server must be able to start while a synchronous replica is down.
        let mut transaction = database.begin(Durability::Soon, &[])?;
        for (key, value) in &self.configured {
            let upsert = "INSERT INTO access (key, at_ms, entry) VALUES ($1, now_ms(), $2)
                ON CONFLICT (key) DO UPDATE SET at_ms = excluded.at_ms, entry = excluded.entry";
            transaction.execute(upsert, &[&format!("{PREFIX}{key}"), value])?;
        }
        transaction.commit()
    }

    /// Returns whether the first matching `--keep` rule replaces the stored retention of a channel.
    ///
    /// A rule may always extend it. It may shorten it only if it came from a pattern that is still configured, and so
    /// neither from a command nor from a rule that was omitted.
    pub(super) fn replaces(&self, channel: &str, stored: Retention) -> bool {
        let mut matching = self.rules.iter().filter(|(pattern, _)| pattern.matches(channel));
        let Some((_, rule)) = matching.clone().next() else { return false };
        let at_least =
            |new: Option<u64>, old: Option<u64>| new.unwrap_or(u64::MAX) >= old.unwrap_or(u64::MAX);
        let extends = at_least(rule.seconds, stored.seconds) && at_least(rule.bytes, stored.bytes);
        extends || matching.any(|(pattern, _)| self.stored.contains_key(&rule_key(pattern, stored)))
    }
}

fn rule_key(pattern: &Pattern, Retention { seconds, bytes }: Retention) -> String {
    let [seconds, bytes] = [seconds, bytes].map(|limit| limit.map(|n| n.to_string()).unwrap_or_default());
    format!("keep/{pattern}={seconds}/{bytes}")
}
