//! The clients of the other servers, as those report them. Kept across lost links: a server that is
//! unreachable for a moment still has its clients. When the server is gone, each client is closed once. Pure;
//! [`super::peers`] calls it.

use super::tables::{ClientRow, Table};
use hubbub_hub::Owner;
use hubbub_shared::names::fold;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use uuid::Uuid;

/// A change to a known client.
#[derive(Debug, PartialEq)]
pub enum Change {
    /// It connected.
    Opened(ClientRow),
    /// It changed its name. Holds the old one.
    Named(String, ClientRow),
}

/// The clients of all other servers.
#[derive(Default)]
pub struct Directory {
    servers: BTreeMap<Uuid, Listed>,
    by_name: ByName,
}

type ByName = HashMap<Arc<str>, Vec<Place>, foldhash::fast::RandomState>;

/// Somebody's connections of one name on one server.
struct Place {
    server: Uuid,
    owner: Owner,
    connections: usize,
}

struct Listed {
    name: Arc<str>,
    clients: Table<ClientRow>,
    /// The clients listed so far, while a snapshot arrives.
    snapshot: Option<HashSet<String>>,
}

impl Directory {
    /// Records one of a server's clients. `None` if nothing changed.
    pub fn set(&mut self, server: Uuid, server_name: &Arc<str>, id: &str, row: ClientRow) -> Option<Change> {
        let listed = self.servers.entry(server).or_insert_with(|| Listed {
            name: server_name.clone(),
            clients: Table::default(),
            snapshot: None,
        });
        if let Some(snapshot) = &mut listed.snapshot {
            snapshot.insert(id.to_owned());
        }
        let (changed, old) = listed.clients.set(id, Some(row.clone()));
        if !changed {
            return None;
        }
        if let Some(old) = &old {
            forget(&mut self.by_name, server, old);
        }
        let (owner, places) = (row.owner(), self.by_name.entry(fold(&row.name).as_ref().into()).or_default());
        match places.iter_mut().find(|place| place.server == server && place.owner == owner) {
            Some(place) => place.connections += 1,
            None => places.push(Place { server, owner, connections: 1 }),
        }
        match old {
            None => Some(Change::Opened(row)),
            Some(old) if old.name == row.name => None,
            Some(old) => Some(Change::Named(old.name, row)),
        }
    }

    /// Removes a client that disconnected. `None` if it was not known.
    pub fn close(&mut self, server: Uuid, id: &str) -> Option<ClientRow> {
        let row = self.servers.get_mut(&server)?.clients.set(id, None).1?;
        forget(&mut self.by_name, server, &row);
        Some(row)
    }

    /// A server is about to list all its clients.
    pub fn begin_snapshot(&mut self, server: Uuid) {
        if let Some(listed) = self.servers.get_mut(&server) {
            listed.snapshot = Some(HashSet::new());
        }
    }

    /// The list is complete. Removes and returns the clients that were not in it.
    pub fn end_snapshot(&mut self, server: Uuid) -> Vec<(String, ClientRow)> {
        let Some(listed) = self.servers.get_mut(&server) else { return Vec::new() };
        let Some(told) = listed.snapshot.take() else { return Vec::new() };
        let mut gone: Vec<String> = listed.clients.keys().filter(|id| !told.contains(*id)).cloned().collect();
        gone.sort_unstable();
        gone.into_iter().filter_map(|id| self.close(server, &id).map(|row| (id, row))).collect()
    }

    /// Removes a server with all its clients, and returns them.
    pub fn lost(&mut self, server: Uuid) -> Vec<(String, ClientRow)> {
        let Some(listed) = self.servers.get(&server) else { return Vec::new() };
        let mut ids: Vec<String> = listed.clients.keys().cloned().collect();
        ids.sort_unstable();
        let gone = ids.into_iter().filter_map(|id| self.close(server, &id).map(|row| (id, row))).collect();
        self.servers.remove(&server);
        gone
    }

    /// The servers that have a client of this name, with the servers' names, and whose the name is there: of several, it is
    /// whoever came last, as in [`hubbub_hub::ClientManager::find`].
    pub fn servers_of(&self, name: &str) -> Vec<(Uuid, Arc<str>, Owner)> {
        let places = self.by_name.get(&*fold(name)).map(Vec::as_slice).unwrap_or_default();
        let owners: BTreeMap<Uuid, &Owner> =
            places.iter().map(|place| (place.server, &place.owner)).collect();
        let mut servers: Vec<_> = owners
            .into_iter()
            .filter_map(|(id, owner)| Some((id, self.servers.get(&id)?.name.clone(), owner.clone())))
            .collect();
        servers.sort_unstable_by(|a, b| a.1.cmp(&b.1));
        servers
    }

    /// The digest of a server's clients.
    pub fn digest(&self, server: Uuid) -> u64 {
        self.servers.get(&server).map_or(0, |listed| listed.clients.digest())
    }
}

fn forget(by_name: &mut ByName, server: Uuid, row: &ClientRow) {
    let (name, owner) = (fold(&row.name), row.owner());
    let Some(places) = by_name.get_mut(&*name) else { return };
    if let Some(at) = places.iter().position(|place| place.server == server && place.owner == owner) {
        places[at].connections -= 1;
        if places[at].connections == 0 {
            places.remove(at);
        }
    }
    if places.is_empty() {
        by_name.remove(&*name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(name: &str) -> ClientRow {
        ClientRow { name: name.into(), ip: [127, 0, 0, 1].into(), port: 1, since_ms: 0, account: None }
    }

    #[test]
    fn names_are_found_on_every_server_and_ignore_case() {
        let (mut directory, alpha, beta) = (Directory::default(), Uuid::from_u128(1), Uuid::from_u128(2));
        let (a, b): (Arc<str>, Arc<str>) = ("alpha".into(), "beta".into());
        assert_eq!(directory.set(beta, &b, "1", row("Bob")), Some(Change::Opened(row("Bob"))));
        assert_eq!(directory.set(beta, &b, "1", row("Bob")), None);
        directory.set(alpha, &a, "2", row("bob"));
        let names = |directory: &Directory, name| -> Vec<String> {
            directory.servers_of(name).iter().map(|(_, name, _)| name.to_string()).collect()
        };
        assert_eq!(names(&directory, "BOB"), ["alpha", "beta"]);
        let named = directory.set(alpha, &a, "2", row("ann"));
        assert_eq!(named, Some(Change::Named("bob".into(), row("ann"))));
        assert_eq!(names(&directory, "bob"), ["beta"]);
        assert_eq!(directory.close(beta, "1"), Some(row("Bob")));
        assert!(names(&directory, "bob").is_empty() && directory.close(beta, "1").is_none());
    }

    #[test]
    fn a_name_is_known_with_its_owner_until_the_last_connection_ends() {
        let (mut directory, alpha, name) = (Directory::default(), Uuid::from_u128(1), Arc::from("alpha"));
        let owners = |directory: &Directory| -> Vec<Owner> {
            directory.servers_of("bob").into_iter().map(|(_, _, owner)| owner).collect()
        };
        let here = Owner::new(None, [127, 0, 0, 1].into());
        directory.set(alpha, &name, "1", row("bob"));
        directory.set(alpha, &name, "2", row("Bob"));
        assert_eq!(owners(&directory), std::slice::from_ref(&here));
        let login = ClientRow { account: Some("bob".into()), ..row("bob") };
        assert_eq!(directory.set(alpha, &name, "1", login), None, "no new name");
        assert_eq!(owners(&directory), [Owner::Account("bob".into())]);
        directory.close(alpha, "1");
        assert_eq!(owners(&directory), [here]);
        directory.close(alpha, "2");
        assert_eq!(owners(&directory), []);
    }

    #[test]
    fn a_snapshot_removes_missing_clients_and_reports_no_others() {
        let (mut directory, alpha, name) = (Directory::default(), Uuid::from_u128(1), Arc::from("alpha"));
        for (id, client) in [("1", "ann"), ("2", "bob"), ("3", "cyd")] {
            directory.set(alpha, &name, id, row(client));
        }
        directory.begin_snapshot(alpha);
        assert_eq!(directory.set(alpha, &name, "2", row("bob")), None);
        assert_eq!(directory.set(alpha, &name, "4", row("dan")), Some(Change::Opened(row("dan"))));
        let gone: Vec<String> = directory.end_snapshot(alpha).into_iter().map(|(_, row)| row.name).collect();
        assert_eq!(gone, ["ann", "cyd"]);
        assert!(directory.end_snapshot(alpha).is_empty(), "once");
        assert_eq!(directory.lost(alpha).len(), 2);
        assert!(
            directory.servers.is_empty() && directory.lost(alpha).is_empty() && directory.digest(alpha) == 0
        );
    }
}
