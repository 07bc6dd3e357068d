//! The integrity check behind `hubbubd check --database`. Safe to run while a server is using the
//! database.

use super::SqliteReader;
use super::database::check_consistency;
use super::files::Files;
use super::transaction::MESSAGE_BYTES_SQL;
use crate::{Error, ErrorKind};
use hubbub_shared::message::id::Hlc;
use rusqlite::Connection;
use std::path::Path;

/// The statistics and problems found by [`check`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckReport {
    pub channels: u64,
    pub messages: u64,
    /// The total [`crate::Record::bytes`] of all messages.
    pub bytes: u64,
    /// The time of the oldest message, in milliseconds since the Unix epoch.
    pub oldest_ms: Option<i64>,
    /// The time of the newest message, in milliseconds since the Unix epoch.
    pub newest_ms: Option<i64>,
    /// Problems that would prevent a server from starting. SQLite reports at most 100.
    pub corruption: Vec<String>,
    /// Mismatches that a server tolerates, such as those caused by manual edits.
    pub inconsistencies: Vec<String>,
}

/// Queries that return one description per inconsistency. They compare each channel's counters with
/// the temporary table `found`, which summarizes the messages that actually exist.
const CONSISTENCY_CHECKS: &[&str] = &[
    "SELECT format('%s has %d messages of %d bytes, but its counters say %d messages of %d bytes',
        name, ifnull(found, 0), ifnull(size, 0), messages, bytes)
    FROM channel LEFT JOIN temp.found ON channel.id = found.channel
    WHERE name IS NOT NULL AND (messages <> ifnull(found, 0) OR bytes <> ifnull(size, 0))
    ORDER BY name",
    "SELECT name || ' has a message that is newer than the one recorded as its latest'
    FROM channel JOIN temp.found ON channel.id = found.channel
    WHERE name IS NOT NULL AND last_hlc < newest",
    "SELECT format('%d messages belong to no channel', found) FROM temp.found
     WHERE channel NOT IN (SELECT id FROM channel)",
];

/// Scans the whole database in `dir` and reports its contents and any problems.
pub fn check(dir: &Path) -> Result<CheckReport, Error> {
    let mut report = CheckReport::default();
    let result = SqliteReader::open(dir).and_then(|reader| {
        reader.read(|connection| scan(connection, &mut report))?;
        reader.read(|connection| Ok(check_consistency(connection)))?
    });
    match result {
        Err(error) if error.kind == ErrorKind::Corrupt => report.corruption.push(error.message),
        other => other?,
    }
    if let Some(first) = report.corruption.first() {
        Files::new(dir).mark_suspect(first);
    }
    Ok(report)
}

fn scan(connection: &Connection, report: &mut CheckReport) -> rusqlite::Result<()> {
    report.corruption = query_strings(connection, "PRAGMA integrity_check")?;
    report.corruption.retain(|line| line != "ok");

    connection.execute_batch(&format!(
        "CREATE TEMP TABLE found AS
            SELECT channel, count(*) AS found, sum({MESSAGE_BYTES_SQL}) AS size,
                min(hlc) AS oldest, max(hlc) AS newest
            FROM message GROUP BY channel;
        CREATE INDEX temp.found_channel ON found (channel);"
    ))?;

    let select =
        "SELECT count(*), ifnull(sum(found), 0), ifnull(sum(size), 0), min(oldest), max(newest)
        FROM channel LEFT JOIN temp.found ON channel.id = found.channel
        WHERE name IS NOT NULL AND (is_permanent OR published OR found)";
    connection.query_row(select, [], |row| {
        let time = |column| {
            let hlc = row.get::<_, Option<i64>>(column)?;
            Ok::<_, rusqlite::Error>(hlc.map(|hlc| Hlc::new(hlc as u64).unix_ms()))
        };
        report.channels = row.get::<_, i64>(0)? as u64;
        report.messages = row.get::<_, i64>(1)? as u64;
        report.bytes = row.get::<_, i64>(2)? as u64;
        (report.oldest_ms, report.newest_ms) = (time(3)?, time(4)?);
        Ok(())
    })?;

    // Also count the messages in the staging table. `hlc >> 13` is a message's time in
    // milliseconds.
    let select = format!(
        "SELECT count(*), ifnull(sum({MESSAGE_BYTES_SQL}), 0), max(hlc) >> 13
        FROM staged_message"
    );
    let (messages, bytes, newest_ms): (i64, i64, _) =
        connection.query_row(&select, [], |row| row.try_into())?;
    report.messages += messages as u64;
    report.bytes += bytes as u64;
    report.newest_ms = report.newest_ms.max(newest_ms);

    for select in CONSISTENCY_CHECKS {
        report
            .inconsistencies
            .extend(query_strings(connection, select)?);
    }
    Ok(())
}

/// Returns the first column of up to 100 rows.
fn query_strings(connection: &Connection, select: &str) -> rusqlite::Result<Vec<String>> {
    connection
        .prepare(select)?
        .query_map([], |row| row.get(0))?
        .take(100)
        .collect()
}
