//! Tracks the hub's *parts*, which are its servers and its database replica, in order to detect
//! when one is lost.

use super::peers;
use hubbub_shared::Timestamp;
use hubbub_store::{Error, Sql, SqlExt, Transaction, now};
use std::collections::BTreeMap;
use std::time::Duration;

/// The name that stands for PostgreSQL's replica. No server can have it.
pub const REPLICA: &str = "$replica";
/// How long a part may be absent, which is enough for a restart after a crash.
const GRACE: Duration = Duration::from_secs(20);
/// How long a server may be absent after a clean stop, which is enough for a reboot.
const STOP_GRACE: Duration = Duration::from_secs(600);

/// The names of the parts. For one that is absent, the time from which it counts as lost.
type Parts = BTreeMap<String, Option<Timestamp>>;

/// One server's observations, which [`update`] combines with the registry of servers.
pub struct Sighting<'a> {
    pub own_name: &'a str,
    pub has_replica: bool,
    /// The parts that were lost by this time are not expected to return.
    pub accepted_at: Option<Timestamp>,
}

/// Records which parts are present. Writes nothing unless that has changed.
pub fn update(sql: &mut dyn Transaction, sighting: &Sighting<'_>) -> Result<(), Error> {
    let stored = load(sql)?;
    if reconcile(sql, stored.clone(), sighting)? == stored {
        return Ok(());
    }
    let sql = sql.lock_hub()?;
    let stored = load(sql)?;
    let parts = reconcile(sql, stored, sighting)?;
    save(sql, &parts)
}

/// Returns the names of the lost servers, and [`REPLICA`] if that is lost.
pub fn lost(sql: &mut dyn Sql) -> Result<Vec<String>, Error> {
    let select = "SELECT name FROM redundancy WHERE lost_ms <= now_ms() ORDER BY name";
    sql.query(select, &[])
}

/// Records that a server is being stopped on purpose. It later counts as lost only if exactly one
/// other server remains.
pub fn record_stop(sql: &mut dyn Transaction, name: &str) -> Result<(), Error> {
    let sql = sql.lock_hub()?;
    let now = now(sql)?;
    let mut parts = load(sql)?;
    parts.remove(name);
    let servers = parts.iter().filter(|(name, _)| *name != REPLICA);
    match servers.filter(|(_, lost_at)| lost_at.is_none()).count() {
        // The whole hub is being stopped, so keep only the parts that have failed.
        0 => parts.retain(|_, lost_at| *lost_at <= Some(now + GRACE)),
        1 => drop(parts.insert(name.to_owned(), Some(now + STOP_GRACE))),
        _ => {}
    }
    save(sql, &parts)
}

/// Returns the stored `parts`, corrected by what is present now.
fn reconcile(sql: &mut dyn Sql, mut parts: Parts, sighting: &Sighting<'_>) -> Result<Parts, Error> {
    let now = now(sql)?;
    let mut servers = peers::list(sql)?;
    servers.retain(|server| server.name == sighting.own_name || server.is_fresh(now));
    let mut present = Vec::from_iter(servers.into_iter().map(|server| server.name));
    if sighting.has_replica {
        present.push(REPLICA.to_owned());
    }

    parts.retain(|_, lost_at| lost_at.is_none() || *lost_at > sighting.accepted_at);
    for (name, lost_at) in &mut parts {
        *lost_at = (!present.contains(name)).then(|| lost_at.unwrap_or(now + GRACE));
    }
    for name in present {
        let is_new_server = name != REPLICA && !parts.contains_key(&name);
        if is_new_server {
            // A new server replaces an absent one, as when a container gets another host name.
            let is_absent_server = |name: &String, lost_at: &mut Option<Timestamp>| {
                name != REPLICA && lost_at.is_some()
            };
            parts.extract_if(.., is_absent_server).next();
        }
        parts.insert(name, None);
    }
    Ok(parts)
}

fn load(sql: &mut dyn Sql) -> Result<Parts, Error> {
    let rows = sql.query("SELECT name, lost_ms FROM redundancy", &[])?;
    Ok(rows.into_iter().collect())
}

fn save(sql: &mut dyn Sql, parts: &Parts) -> Result<(), Error> {
    sql.execute("DELETE FROM redundancy", &[])?;
    for (name, lost_at) in parts {
        let insert = "INSERT INTO redundancy (name, lost_ms) VALUES ($1, $2)";
        sql.execute(insert, &[name, lost_at])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_store::{Database, Durability, Sqlite};

    #[test]
    fn stopped_server_is_missed_only_if_it_leaves_one_alone() -> Result<(), Error> {
        let mut database = Sqlite::in_memory(64 << 20)?;
        let sql = &mut *database.begin(Durability::Relaxed, &[])?;
        let mut parts = Parts::from(["a", "b", "c", REPLICA].map(|name| (name.to_owned(), None)));
        parts.insert("crashed".to_owned(), Some(Timestamp::EPOCH));
        parts.insert("just-crashed".to_owned(), Some(now(sql)? + GRACE));
        save(sql, &parts)?;

        record_stop(sql, "c")?;
        assert!(!load(sql)?.contains_key("c"));
        record_stop(sql, "b")?;
        assert!(load(sql)?["b"] > Some(now(sql)? + STOP_GRACE / 2));
        record_stop(sql, "a")?;
        assert_eq!(
            Vec::from_iter(load(sql)?.into_keys()),
            [REPLICA, "crashed", "just-crashed"]
        );
        assert_eq!(lost(sql)?, ["crashed"]);
        Ok(())
    }
}
