//! Loads the access records: all of them, or none. A skipped record could be a deny rule or a ban.

use super::{policy, values};
use crate::access::records::{Entry, Record};
use crate::access::{Access, DELIVERED_MS};
use hubbub_hub::Now;
use hubbub_shared::access::Subject;
use hubbub_store::{Database, Error, Kind, Reader};

/// Returns whether a key belongs to an account, a rule or a ban.
pub fn is_acl_key(key: &str) -> bool {
    ["account/", "rule/", "ban/"].iter().any(|prefix| key.starts_with(prefix))
}

/// Returns whether the database has an account, a rule or a ban, or the tombstone of one.
pub fn has_acl(database: &dyn Database) -> Result<bool, Error> {
    let mut found = false;
    database.reader()?.access(&mut |key, _, _| found |= is_acl_key(key))?;
    Ok(found)
}

/// Loads the access records. Fails with [`Kind::Damaged`] if any of them is invalid.
pub fn restore_access(reader: &dyn Reader, access: &Access) -> Result<(), Error> {
    let expired_before_ms = Now::read().unix_ms - DELIVERED_MS;
    let (mut records, mut invalid) = (Vec::new(), None);
    reader.access(&mut |key, at_ms, entry| {
        let is_expired_tombstone = entry.is_none() && key.starts_with("inbox/") && at_ms < expired_before_ms;
        if is_expired_tombstone || key.starts_with(values::PREFIX) || key.starts_with(policy::PREFIX) {
            return;
        }
        match entry.map(serde_json::from_str::<Entry>).transpose() {
            Ok(entry) if entry.as_ref().is_none_or(|entry| matches_key(entry, key)) => {
                records.push((key.to_owned(), Record { at_ms, entry }));
            }
            _ => invalid = Some(key.to_owned()),
        }
    })?;

    if let Some(key) = invalid {
        let message = format!(
            "the row {key:?} of the table access is damaged, or from a newer version: correct or delete it with SQL"
        );
        return Err(Error { kind: Kind::Damaged, message });
    }
    access.restore(records);
    Ok(())
}

/// Returns whether an entry takes effect under a key.
fn matches_key(entry: &Entry, key: &str) -> bool {
    match entry {
        Entry::Account { .. } => key.starts_with("account/"),
        Entry::Ban { .. } => key.starts_with("ban/"),
        Entry::Rule(_) => {
            let rule = key.strip_prefix("rule/").and_then(|rest| rest.split_once('/'));
            rule.is_some_and(|(_, subject)| subject.parse::<Subject>().is_ok())
        }
        _ => !is_acl_key(key),
    }
}
