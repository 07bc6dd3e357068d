//! Escalation policies and rotations. Each is one JSON document under its case-folded name.
//!
//! Servers cache them together with the destinations, under [`destinations::version`].

use crate::paging::delivery::db::destinations;
use hubbub_store::{Error, HubLock, Sql, SqlExt};

/// Returns the definitions of all escalation policies.
pub(crate) fn policies(sql: &mut dyn Sql) -> Result<Vec<String>, Error> {
    sql.query("SELECT definition FROM escalation_policy", &[])
}

/// Creates or replaces an escalation policy, or deletes it if `definition` is `None`. `channels` has
/// its old and new patterns.
pub(crate) fn set_policy(
    sql: &mut dyn HubLock,
    name: &str,
    definition: Option<&str>,
    channels: &[&str],
) -> Result<(), Error> {
    let upsert = "INSERT INTO escalation_policy (name, definition) VALUES ($1, $2)
        ON CONFLICT (name) DO UPDATE SET definition = excluded.definition";
    match definition {
        Some(definition) => sql.execute(upsert, &[&name, &definition])?,
        None => sql.execute("DELETE FROM escalation_policy WHERE name = $1", &[&name])?,
    };
    destinations::bump_version_for(sql, &[], channels)
}

/// Returns the definitions of all rotations.
pub(crate) fn rotations(sql: &mut dyn Sql) -> Result<Vec<String>, Error> {
    sql.query("SELECT definition FROM rotation", &[])
}

/// Creates or replaces a rotation, or deletes it if `definition` is `None`. `channels` has the patterns
/// of the policies that name it.
pub(crate) fn set_rotation(
    sql: &mut dyn HubLock,
    name: &str,
    definition: Option<&str>,
    channels: &[&str],
) -> Result<(), Error> {
    let upsert = "INSERT INTO rotation (name, definition) VALUES ($1, $2)
        ON CONFLICT (name) DO UPDATE SET definition = excluded.definition";
    match definition {
        Some(definition) => sql.execute(upsert, &[&name, &definition])?,
        None => sql.execute("DELETE FROM rotation WHERE name = $1", &[&name])?,
    };
    destinations::bump_version_for(sql, &[], channels)
}
