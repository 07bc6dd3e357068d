//! Records where a crash may have lost messages, so that a replay can report a possible gap.
//!
//! Only write-behind messages, which nobody has acknowledged, can be lost. They leave no trace, so
//! every channel that has had such messages is suspect up to the latest unclean stop of any server.
//!
//! A flush marks such channels. Between a channel's first write-behind message and that flush, its
//! server has a row in `unmarked_write_behind`, and a crash makes all channels suspect.

use crate::{Error, Sql, SqlExt};
use hubbub_shared::message::id::Hlc;
use hubbub_shared::names::Pattern;
use std::collections::HashSet;

/// Records that a server starts, at the HLC value `now`, and notices if its previous run has not
/// stopped cleanly.
pub(crate) fn record_start(sql: &mut dyn Sql, server: u16, now: Hlc) -> Result<(), Error> {
    let insert = "INSERT INTO running_server VALUES ($1) ON CONFLICT DO NOTHING";
    if sql.execute(insert, &[&server])? == 0 {
        record(sql, now)?;
    }
    Ok(())
}

/// Records that a server has saved all its messages, and stops.
pub(crate) fn record_clean_stop(sql: &mut dyn Sql, server: u16) -> Result<(), Error> {
    let delete = "DELETE FROM running_server WHERE number = $1";
    sql.execute(delete, &[&server]).map(drop)
}

/// Records that a server has stopped uncleanly before the HLC value `now`.
fn record(sql: &mut dyn Sql, now: Hlc) -> Result<(), Error> {
    let update = "UPDATE hub SET unclean_stop_hlc = $1 WHERE unclean_stop_hlc < $1";
    sql.execute(update, &[&now])?;
    // The servers that are still running delete their rows soon.
    let update =
        "UPDATE unmarked_write_behind SET unclean_stop_hlc = $1 WHERE unclean_stop_hlc = 0";
    sql.execute(update, &[&now]).map(drop)
}

/// Records that the server with this origin has been declared dead, at the HLC value `now`.
pub fn record_lost(sql: &mut dyn Sql, origin: &str, now: Hlc) -> Result<(), Error> {
    let insert = "INSERT INTO lost_server (origin, hlc) VALUES ($1, $2) ON CONFLICT DO NOTHING";
    sql.execute(insert, &[&origin, &now]).map(drop)
}

/// Records that the server with this origin is alive. If it was declared dead, it was only cut off.
pub fn forget_lost(sql: &mut dyn Sql, origin: &str) -> Result<(), Error> {
    let delete = "DELETE FROM lost_server WHERE origin = $1";
    sql.execute(delete, &[&origin]).map(drop)
}

/// Records whether the server with this origin has write-behind messages on unmarked channels.
pub(crate) fn set_unmarked(sql: &mut dyn Sql, origin: &str, is_set: bool) -> Result<(), Error> {
    let statement = if is_set {
        "INSERT INTO unmarked_write_behind (origin) VALUES ($1) ON CONFLICT DO NOTHING"
    } else {
        "DELETE FROM unmarked_write_behind WHERE origin = $1"
    };
    sql.execute(statement, &[&origin]).map(drop)
}

/// Records that `channels` have write-behind messages.
pub(crate) fn mark_write_behind(sql: &mut dyn Sql, channels: &[String]) -> Result<(), Error> {
    if channels.is_empty() {
        return Ok(());
    }
    let update =
        "UPDATE channel SET has_write_behind = true WHERE name = ANY($1) AND NOT has_write_behind";
    sql.execute(update, &[&channels]).map(drop)
}

/// Returns the channels that match `patterns`, and may have lost messages after the HLC value `after`.
/// If the channels are unknown, returns the patterns.
pub fn suspects(sql: &mut dyn Sql, patterns: &[Pattern], after: Hlc) -> Result<Vec<String>, Error> {
    let select = "SELECT 1 FROM hub WHERE unclean_stop_hlc > $1
        UNION ALL SELECT 1 FROM lost_server WHERE hlc > $1";
    if !sql.exists(select, &[&after])? {
        return Ok(Vec::new());
    }
    let mut names = Vec::from_iter(patterns.iter().map(Pattern::to_string));
    let select = "SELECT 1 FROM unmarked_write_behind
        WHERE unclean_stop_hlc > $1 OR origin IN (SELECT origin FROM lost_server WHERE hlc > $1)";
    if sql.exists(select, &[&after])? {
        let select = "SELECT name FROM channel WHERE name = ANY($1) AND is_durable";
        let durable = HashSet::<String>::from_iter(sql.query(select, &[&names])?);
        names.retain(|name| !durable.contains(name));
        return Ok(names);
    }
    if !patterns.iter().any(Pattern::has_wildcards) {
        let select =
            "SELECT name FROM channel WHERE name = ANY($1) AND has_write_behind AND NOT is_durable";
        return sql.query(select, &[&names]);
    }

    let select =
        "SELECT name FROM channel WHERE name IS NOT NULL AND has_write_behind AND NOT is_durable";
    let mut names: Vec<String> = sql.query(select, &[])?;
    names.retain(|name| patterns.iter().any(|pattern| pattern.matches(name)));
    Ok(names)
}
