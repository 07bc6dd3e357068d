//! The tables that each server replicates to its peers: its services, its clients, and its
//! *interest* (the patterns that it has subscribers for).
//!
//! Each table has a digest that does not depend on the order of its rows. Heartbeats carry the
//! digests, so that peers can verify their replicas.

use hubbub_broker::{Interest, Owner};
use hubbub_services::Offer;
use hubbub_shared::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};

/// The replicated attributes of a connected client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRow {
    pub name: String,
    pub ip: std::net::IpAddr,
    pub port: u16,
    /// The connection time.
    #[serde(rename = "since_ms")]
    pub since: Timestamp,
    /// The authenticated account, or `None` for an anonymous client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
}

impl ClientRow {
    /// Returns the owner of the connection: its account, or its IP address if it is anonymous.
    pub fn owner(&self) -> Owner {
        Owner::new(self.account.as_deref().map(Into::into), self.ip)
    }
}

/// The final statistics of a closed client connection.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClosedRow {
    pub reason: String,
    pub duration_s: f64,
    /// The number of messages that the client published or sent as direct messages.
    pub messages_in: u64,
    /// The number of messages that the client received.
    pub messages_out: u64,
}

/// A value that can be stored in a [`ReplicatedTable`].
pub trait TableRow: PartialEq {
    /// Hashes the fields that a replica must match. The result must be stable across servers and
    /// releases.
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
        hasher.write_str(&self.description);
        hasher.write_u64(u64::from(self.providers));
    }
}

impl TableRow for ClientRow {
    fn digest(&self, hasher: &mut Fnv) {
        hasher.write_str(&self.name);
        hasher.write_u64(self.since.unix_ms() as u64);
        if let Some(account) = &self.account {
            hasher.write_str(account);
        }
    }
}

/// A 64-bit FNV-1a hasher, chosen because its output is the same on all servers.
///
/// It is not collision resistant, but a collision here only delays a resync.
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

/// A map of rows with an incrementally maintained digest.
#[derive(Debug)]
pub struct ReplicatedTable<R> {
    rows: HashMap<String, R, foldhash::fast::RandomState>,
    digest: u64,
    /// The keys received so far in the current snapshot, if one is in progress.
    snapshot: Option<HashSet<String>>,
}

impl<R> Default for ReplicatedTable<R> {
    fn default() -> Self {
        ReplicatedTable {
            rows: HashMap::default(),
            digest: 0,
            snapshot: None,
        }
    }
}

impl<R: TableRow> ReplicatedTable<R> {
    /// Sets a row, or removes it if `row` is `None`. Returns whether the table changed and, if so,
    /// the previous row.
    pub fn set(&mut self, key: &str, row: Option<R>) -> (bool, Option<R>) {
        if let Some(received) = &mut self.snapshot {
            received.insert(key.to_owned());
        }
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

    /// Starts recording which rows are set, until [`ReplicatedTable::end_snapshot`].
    pub fn begin_snapshot(&mut self) {
        self.snapshot = Some(HashSet::new());
    }

    /// Removes the rows that the snapshot did not contain, and returns them sorted by key.
    pub fn end_snapshot(&mut self) -> Vec<(String, R)> {
        let Some(received) = self.snapshot.take() else {
            return Vec::new();
        };
        let mut stale = Vec::from_iter(self.rows.extract_if(|key, _| !received.contains(key)));
        stale.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        for (key, row) in &stale {
            self.digest = self.digest.wrapping_sub(digest_of(key, row));
        }
        stale
    }

    /// Returns all rows, sorted by key.
    pub fn sorted(&self) -> Vec<(&String, &R)> {
        let mut rows: Vec<_> = self.rows.iter().collect();
        rows.sort_unstable_by_key(|(key, _)| *key);
        rows
    }

    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.rows.keys()
    }

    /// Returns the digest of all rows, which is 0 for an empty table.
    pub fn digest(&self) -> u64 {
        self.digest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn interest(ungrouped: u32) -> Interest {
        Interest {
            ungrouped,
            ..Interest::default()
        }
    }

    #[test]
    fn setting_equal_row_changes_nothing() {
        let mut table = ReplicatedTable::default();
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
        fn equal_tables_have_equal_digests(
            changes in prop::collection::vec((0u8..6, 0u32..3), 0..40),
        ) {
            let mut table = ReplicatedTable::default();
            for (key, ungrouped) in changes {
                table.set(&key.to_string(), (ungrouped > 0).then(|| interest(ungrouped)));
            }
            let mut rebuilt = ReplicatedTable::default();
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
