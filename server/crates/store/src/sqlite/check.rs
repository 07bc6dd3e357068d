//! The integrity check behind `hubbubd check --database`. Safe to run while a server is using the
//! database.

use super::SqliteReader;
use super::database::check_consistency;
use super::files::Files;
use crate::{Error, ErrorKind, Sql, SqlExt, snapshot};
use hubbub_shared::Timestamp;
use std::path::Path;

/// The statistics and problems found by [`check`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckReport {
    pub channels: u64,
    pub messages: u64,
    /// The total [`crate::Record::bytes`] of all messages.
    pub bytes: u64,
    /// The time of the oldest message.
    pub oldest: Option<Timestamp>,
    /// The time of the newest message.
    pub newest: Option<Timestamp>,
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
    ORDER BY name LIMIT 100",
    "SELECT name || ' has a message that is newer than the one recorded as its latest'
    FROM channel JOIN temp.found ON channel.id = found.channel
    WHERE name IS NOT NULL AND last_hlc < newest LIMIT 100",
    "SELECT format('%d messages belong to no channel', found) FROM temp.found
     WHERE channel NOT IN (SELECT id FROM channel) LIMIT 100",
];

/// Scans the whole database in `dir` and reports its contents and any problems.
pub fn check(dir: &Path) -> Result<CheckReport, Error> {
    let mut report = CheckReport::default();
    let result = SqliteReader::open(dir).and_then(|mut reader| {
        snapshot(&mut reader, |sql| scan(sql, &mut report))?;
        check_consistency(&reader.connection)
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

fn scan(sql: &mut dyn Sql, report: &mut CheckReport) -> Result<(), Error> {
    report.corruption = sql.query("PRAGMA integrity_check", &[])?;
    report.corruption.retain(|line| line != "ok");

    let summarize = "CREATE TEMP TABLE found AS
        SELECT channel, count(*) AS found, sum(message.bytes) AS size,
            min(hlc) AS oldest, max(hlc) AS newest
        FROM message GROUP BY channel";
    sql.execute(summarize, &[])?;
    sql.execute("CREATE INDEX temp.found_channel ON found (channel)", &[])?;

    // `hlc >> 13` is a message's time in milliseconds.
    let select = "SELECT count(*), ifnull(sum(found), 0), ifnull(sum(size), 0),
            min(oldest) >> 13, max(newest) >> 13
        FROM channel LEFT JOIN temp.found ON channel.id = found.channel
        WHERE name IS NOT NULL AND (is_permanent OR published OR found)";
    let times;
    (report.channels, report.messages, report.bytes, times) = sql.query_one(select, &[])?;
    (report.oldest, report.newest) = times;

    let select_staged =
        "SELECT count(*), ifnull(sum(message.bytes), 0), max(hlc) >> 13 FROM staged_message";
    let (messages, bytes, newest): (u64, u64, _) = sql.query_one(select_staged, &[])?;
    report.messages += messages;
    report.bytes += bytes;
    report.newest = report.newest.max(newest);

    for select in CONSISTENCY_CHECKS {
        let descriptions: Vec<String> = sql.query(select, &[])?;
        report.inconsistencies.extend(descriptions);
    }
    Ok(())
}
