//! The directory of clients connected to other servers.
//!
//! Each server sends a full snapshot of its clients when it connects, followed by updates. Entries
//! are kept when the connection is lost, since a briefly unreachable server still has its clients.
//! They are removed when the server leaves or is declared dead.

use super::tables::{ClientRow, ReplicatedTable};
use hubbub_broker::{Owner, SysEvent};
use hubbub_shared::RunId;
use hubbub_shared::names::fold_case;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use uuid::Uuid;

/// A change to a remote client that triggers a system event.
#[derive(Debug, PartialEq)]
pub enum DirectoryChange {
    /// The client connected.
    Opened(ClientRow),
    /// The client changed its name. The string is the previous name.
    Renamed(String, ClientRow),
}

impl DirectoryChange {
    /// Returns the system event for this change to a client of `server`.
    pub(crate) fn to_event<'a>(&'a self, client_id: Uuid, server: &'a str) -> SysEvent<'a> {
        match self {
            DirectoryChange::Opened(row) => SysEvent::ClientOpened {
                client_id,
                name: &row.name,
                ip: row.ip,
                port: row.port,
                server,
            },
            DirectoryChange::Renamed(old, row) => SysEvent::ClientNamed {
                client_id,
                old,
                name: &row.name,
            },
        }
    }
}

/// The clients of all other servers, indexed by server and by name.
#[derive(Default)]
pub struct ClientDirectory {
    servers: BTreeMap<RunId, ServerClients>,
    by_name: NameIndex,
}

type NameIndex = HashMap<Arc<str>, Vec<NameEntry>, foldhash::fast::RandomState>;

/// Counts one owner's connections to one server under one client name. An owner is an account, or
/// the IP address of an anonymous client.
struct NameEntry {
    server: RunId,
    owner: Owner,
    connections: usize,
}

struct ServerClients {
    name: Arc<str>,
    clients: ReplicatedTable<ClientRow>,
}

impl ClientDirectory {
    /// Inserts or updates a client. Returns a change only if the client is new or was renamed.
    pub fn set(
        &mut self,
        server: RunId,
        server_name: &Arc<str>,
        id: &str,
        row: ClientRow,
    ) -> Option<DirectoryChange> {
        let table = self.servers.entry(server).or_insert_with(|| ServerClients {
            name: server_name.clone(),
            clients: ReplicatedTable::default(),
        });
        let (changed, old) = table.clients.set(id, Some(row.clone()));
        if !changed {
            return None;
        }

        if let Some(old) = &old {
            unindex(&mut self.by_name, server, old);
        }
        let owner = row.owner();
        let entries = self
            .by_name
            .entry(fold_case(&row.name).as_ref().into())
            .or_default();
        match entries
            .iter_mut()
            .find(|entry| entry.server == server && entry.owner == owner)
        {
            Some(entry) => entry.connections += 1,
            None => entries.push(NameEntry {
                server,
                owner,
                connections: 1,
            }),
        }

        match old {
            None => Some(DirectoryChange::Opened(row)),
            Some(old) if old.name == row.name => None,
            Some(old) => Some(DirectoryChange::Renamed(old.name, row)),
        }
    }

    /// Removes a client and returns its row, if it was present.
    pub fn remove_client(&mut self, server: RunId, id: &str) -> Option<ClientRow> {
        let row = self.servers.get_mut(&server)?.clients.set(id, None).1?;
        unindex(&mut self.by_name, server, &row);
        Some(row)
    }

    /// Starts recording which clients the snapshot from `server` contains.
    pub fn begin_snapshot(&mut self, server: RunId) {
        if let Some(table) = self.servers.get_mut(&server) {
            table.clients.begin_snapshot();
        }
    }

    /// Completes a snapshot, removing and returning the clients that it did not contain.
    pub fn end_snapshot(&mut self, server: RunId) -> Vec<(String, ClientRow)> {
        let Some(table) = self.servers.get_mut(&server) else {
            return Vec::new();
        };
        let stale = table.clients.end_snapshot();
        for (_, row) in &stale {
            unindex(&mut self.by_name, server, row);
        }
        stale
    }

    /// Removes a server and returns its clients.
    pub fn remove_server(&mut self, server: RunId) -> Vec<(String, ClientRow)> {
        // An empty snapshot removes all clients.
        self.begin_snapshot(server);
        let removed = self.end_snapshot(server);
        self.servers.remove(&server);
        removed
    }

    /// Returns the ID and name of each server that has a client named `name`, together with that
    /// client's owner.
    ///
    /// If several owners use the name on one server, only the most recent is returned, as in
    /// [`hubbub_broker::ClientManager::find`].
    pub fn servers_of(&self, name: &str) -> Vec<(RunId, Arc<str>, Owner)> {
        let entries = self.by_name.get(&*fold_case(name)).into_iter().flatten();
        let owners = BTreeMap::from_iter(entries.map(|entry| (entry.server, &entry.owner)));
        let mut servers: Vec<_> = owners
            .into_iter()
            .filter_map(|(id, owner)| {
                Some((id, self.servers.get(&id)?.name.clone(), owner.clone()))
            })
            .collect();
        servers.sort_by(|a, b| a.1.cmp(&b.1));
        servers
    }

    /// Returns the digest of a server's client table.
    pub fn digest(&self, server: RunId) -> u64 {
        self.servers
            .get(&server)
            .map_or(0, |table| table.clients.digest())
    }
}

fn unindex(by_name: &mut NameIndex, server: RunId, row: &ClientRow) {
    let name = fold_case(&row.name);
    let owner = row.owner();
    let Some(entries) = by_name.get_mut(&*name) else {
        return;
    };
    if let Some(index) = entries
        .iter()
        .position(|entry| entry.server == server && entry.owner == owner)
    {
        entries[index].connections -= 1;
        if entries[index].connections == 0 {
            entries.remove(index);
        }
    }
    if entries.is_empty() {
        by_name.remove(&*name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::Timestamp;

    fn row(name: &str) -> ClientRow {
        ClientRow {
            name: name.into(),
            ip: [127, 0, 0, 1].into(),
            port: 1,
            since: Timestamp::EPOCH,
            account: None,
        }
    }

    #[test]
    fn name_lookup_spans_servers_and_ignores_case() {
        let mut directory = ClientDirectory::default();
        let alpha = RunId::from_u128(1);
        let beta = RunId::from_u128(2);
        let a: Arc<str> = "alpha".into();
        let b: Arc<str> = "beta".into();
        assert_eq!(
            directory.set(beta, &b, "1", row("Bob")),
            Some(DirectoryChange::Opened(row("Bob")))
        );
        assert_eq!(directory.set(beta, &b, "1", row("Bob")), None);
        directory.set(alpha, &a, "2", row("bob"));
        let names = |directory: &ClientDirectory, name| -> Vec<String> {
            directory
                .servers_of(name)
                .iter()
                .map(|(_, name, _)| name.to_string())
                .collect()
        };
        assert_eq!(names(&directory, "BOB"), ["alpha", "beta"]);
        let renamed = directory.set(alpha, &a, "2", row("ann"));
        assert_eq!(
            renamed,
            Some(DirectoryChange::Renamed("bob".into(), row("ann")))
        );
        assert_eq!(names(&directory, "bob"), ["beta"]);
        assert_eq!(directory.remove_client(beta, "1"), Some(row("Bob")));
        assert!(
            names(&directory, "bob").is_empty() && directory.remove_client(beta, "1").is_none()
        );
    }

    #[test]
    fn name_stays_indexed_until_last_connection_closes() {
        let mut directory = ClientDirectory::default();
        let alpha = RunId::from_u128(1);
        let name = Arc::from("alpha");
        let owners = |directory: &ClientDirectory| -> Vec<Owner> {
            directory
                .servers_of("bob")
                .into_iter()
                .map(|(_, _, owner)| owner)
                .collect()
        };
        let anonymous = Owner::new(None, [127, 0, 0, 1].into());
        directory.set(alpha, &name, "1", row("bob"));
        directory.set(alpha, &name, "2", row("Bob"));
        assert_eq!(owners(&directory), std::slice::from_ref(&anonymous));
        let login = ClientRow {
            account: Some("bob".into()),
            ..row("bob")
        };
        assert_eq!(
            directory.set(alpha, &name, "1", login),
            None,
            "the name is unchanged"
        );
        assert_eq!(owners(&directory), [Owner::Account("bob".into())]);
        directory.remove_client(alpha, "1");
        assert_eq!(owners(&directory), [anonymous]);
        directory.remove_client(alpha, "2");
        assert_eq!(owners(&directory), []);
    }

    #[test]
    fn snapshot_removes_only_missing_clients() {
        let mut directory = ClientDirectory::default();
        let alpha = RunId::from_u128(1);
        let name = Arc::from("alpha");
        for (id, client) in [("1", "ann"), ("2", "bob"), ("3", "cyd")] {
            directory.set(alpha, &name, id, row(client));
        }
        directory.begin_snapshot(alpha);
        assert_eq!(directory.set(alpha, &name, "2", row("bob")), None);
        assert_eq!(
            directory.set(alpha, &name, "4", row("dan")),
            Some(DirectoryChange::Opened(row("dan")))
        );
        let removed: Vec<String> = directory
            .end_snapshot(alpha)
            .into_iter()
            .map(|(_, row)| row.name)
            .collect();
        assert_eq!(removed, ["ann", "cyd"]);
        assert!(
            directory.end_snapshot(alpha).is_empty(),
            "the snapshot has already ended"
        );
        assert_eq!(directory.remove_server(alpha).len(), 2);
        assert!(
            directory.servers.is_empty()
                && directory.remove_server(alpha).is_empty()
                && directory.digest(alpha) == 0
        );
    }
}
