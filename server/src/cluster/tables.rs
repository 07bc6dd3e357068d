//! The tables that each server owns and all others copy: subscriptions, services and clients. Every second,
//! the copies are compared with their owner's table by digest. [`super::peers`] sends and applies the
//! changes. Pure.

use crate::services::Offer;
use hubbub_hub::{Owner, Interest};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// A connected client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRow {
    /// Its name.
    pub name: String,
    /// Its IP address.
    pub ip: std::net::IpAddr,
    /// Its port.
    pub port: u16,
    /// When it connected, in milliseconds since 1970.
    pub since_ms: i64,
    /// The account that has logged in on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
}

impl ClientRow {
    /// Whose connection it is.
    pub fn owner(&self) -> Owner {
        Owner::new(self.account.as_deref().map(Into::into), self.ip)
    }
}

/// How a client's connection ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClosedRow {
    /// The reason.
    pub reason: String,
    /// How long it was connected.
    pub duration_s: f64,
    /// Messages that it published or sent directly.
    pub messages_in: u64,
    /// Messages that it received.
    pub messages_out: u64,
}

/// A row of a table.
pub trait TableRow: PartialEq {
    /// Hashes the fields that owner and copy must agree on. Must not differ between servers or releases.
    fn digest(&self, hasher: &mut Fnv);
}

impl TableRow for Interest {
    fn digest(&self, hasher: &mut Fnv) {
        hasher.write_u64(u64::from(self.ungrouped));
        for (group, members) in &self.groups {
            hasher.write_str(group);
            hasher.write_u64(u64::from(*members));
        }
    }
}

impl TableRow for Offer {
    fn digest(&self, hasher: &mut Fnv) {
        hasher.write_str(&self.about);
        hasher.write_u64(u64::from(self.providers));
    }
}

impl TableRow for ClientRow {
    fn digest(&self, hasher: &mut Fnv) {
        hasher.write_str(&self.name);
        hasher.write_u64(self.since_ms as u64);
        self.account.iter().for_each(|account| hasher.write_str(account));
    }
}

/// The FNV-1a hash. Its specification is fixed, so all servers compute the same. Not for keys that an
/// attacker can choose to collide; here a collision only delays a repair.
pub struct Fnv(u64);

impl Fnv {
    fn new() -> Fnv {
        Fnv(0xcbf2_9ce4_8422_2325)
    }

    fn write(&mut self, data: &[u8]) {
        for byte in data {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn write_str(&mut self, value: &str) {
        self.write(value.as_bytes());
        self.write(&[0xff]);
    }

    fn write_u64(&mut self, value: u64) {
        self.write(&value.to_be_bytes());
    }
}

fn digest_of(key: &str, row: &impl TableRow) -> u64 {
    let mut hash = Fnv::new();
    hash.write_str(key);
    row.digest(&mut hash);
    hash.0
}

/// Rows by key, with a digest of all of them that is updated with each change.
#[derive(Debug)]
pub struct Table<R> {
    rows: HashMap<String, R, foldhash::fast::RandomState>,
    digest: u64,
}

impl<R> Default for Table<R> {
    fn default() -> Self {
        Table { rows: HashMap::default(), digest: 0 }
    }
}

impl<R: TableRow> Table<R> {
    /// Sets or removes a row. Returns whether that changed anything, and the previous row.
    pub fn set(&mut self, key: &str, row: Option<R>) -> (bool, Option<R>) {
        if self.rows.get(key) == row.as_ref() {
            return (false, None);
        }
        let old = match row {
            Some(row) => {
                self.digest = self.digest.wrapping_add(digest_of(key, &row));
                self.rows.insert(key.to_owned(), row)
            }
            None => self.rows.remove(key),
        };
        if let Some(old) = &old {
            self.digest = self.digest.wrapping_sub(digest_of(key, old));
        }
        (true, old)
    }

    /// All rows, sorted by key.
    pub fn sorted(&self) -> Vec<(&String, &R)> {
        let mut rows: Vec<_> = self.rows.iter().collect();
        rows.sort_unstable_by_key(|(key, _)| *key);
        rows
    }

    /// The keys.
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.rows.keys()
    }

    /// A digest of all rows; 0 for an empty table.
    pub fn digest(&self) -> u64 {
        self.digest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn interest(ungrouped: u32) -> Interest {
        Interest { ungrouped, ..Interest::default() }
    }

    #[test]
    fn setting_equal_row_changes_nothing() {
        let mut table = Table::default();
        assert_eq!(table.set("a", Some(interest(1))), (true, None));
        assert_eq!(table.set("a", Some(interest(1))), (false, None));
        assert_eq!(table.set("a", Some(interest(2))), (true, Some(interest(1))));
        assert_eq!(table.set("a", None), (true, Some(interest(2))));
        assert_eq!(table.set("a", None), (false, None));
        assert_eq!((table.digest(), table.rows.len()), (0, 0));
    }

    proptest! {
        /// The digest depends only on the current rows, not on earlier changes.
        #[test]
        fn equal_tables_have_equal_digests(changes in prop::collection::vec((0u8..6, 0u32..3), 0..40)) {
            let mut table = Table::default();
            for (key, ungrouped) in changes {
                table.set(&key.to_string(), (ungrouped > 0).then(|| interest(ungrouped)));
            }
            let mut rebuilt = Table::default();
            for (key, row) in table.sorted().into_iter().rev() {
                rebuilt.set(key, Some(row.clone()));
            }
            prop_assert_eq!(table.digest(), rebuilt.digest());
            if !table.rows.is_empty() {
                let key = table.keys().next().cloned().unwrap_or_default();
                rebuilt.set(&key, None);
                prop_assert_ne!(table.digest(), rebuilt.digest());
            }
        }
    }
}
