//! Samples the resources of the servers and the database, and decides whether each levels off.

use crate::rig::{Rig, STEADY};
use hubbub_benches::trend::Unit;
use hubbub_tests::cluster::NAMES;
use hubbub_tests::{Hub, Storage};
use serde::Serialize;
use std::collections::BTreeMap;

/// The data that the hub retains for longer than a run, whatever its options, and why. Its growth
/// is reported but is not a failure. On SQLite, the small tables still count toward the database's size.
const LONG_RETENTION: [(&str, &str); 13] = [
    (
        "database: channel and feed indexes",
        "they cover retained rows, and are rebuilt when they have grown by half",
    ),
    ("database: reports", "they cover 13 months"),
    (
        "database: search terms",
        "the index is rebuilt when it has grown by half",
    ),
    (
        "database: write-ahead log",
        "PostgreSQL sizes it, up to max_wal_size",
    ),
    ("rows: account_name", "names stay reserved after deletion"),
    ("rows: alert_fact", "reports cover 13 months"),
    ("rows: feed_change", "logs the last 1,000 changes"),
    ("rows: channel (deleted)", "tombstones last 30 days"),
    (
        "rows: channel (durable)",
        "empty ones last at least 30 days",
    ),
    ("rows: channel_counter", "one row per channel and server"),
    ("rows: feed_tombstone", "logs the last 10,000 changes"),
    ("rows: monitor_change", "uptimes cover 90 days"),
    ("rows: past_silence", "uptimes cover 90 days"),
];

/// The kinds of channels, whose rows are counted separately because their lifetimes differ.
const CHANNEL_KINDS: [(&str, &str); 3] = [
    ("deleted", "deleted_ms IS NOT NULL"),
    ("durable", "deleted_ms IS NULL AND is_durable"),
    ("other", "deleted_ms IS NULL AND NOT is_durable"),
];

/// The tables that are not counted as a whole. The search index has one entry for all messages with
/// the same clock value, so its size varies with the workloads' timing. It leaks only if entries
/// outlive their messages.
const COUNTED_IN_PARTS: [&str; 3] = ["channel", "search_index", "search_index_docsize"];

/// The samples of one resource, and their evaluation.
#[derive(Serialize)]
pub(crate) struct Trend {
    pub name: String,
    pub unit: Unit,
    /// The level in each third of the run.
    pub levels: [u64; 3],
    pub grows: bool,
    /// Why growth is expected, if it is.
    pub long_retention: Option<&'static str>,
    samples: Vec<u64>,
}

/// The samples so far, by the name of the resource.
#[derive(Default)]
pub(crate) struct Resources {
    series: BTreeMap<String, (Unit, Vec<u64>)>,
}

impl Resources {
    /// Adds one sample to every series. Panics if a server has exited.
    pub(crate) fn sample(&mut self, rig: &Rig) {
        for (server, hub) in rig.cluster.hubs().iter().enumerate() {
            let note = if server == STEADY { "" } else { " (restarts)" };
            self.sample_server(&format!("{}{note}", NAMES[server]), hub);
        }
        self.sample_database(&rig.storage);
    }

    pub(crate) fn into_trends(self) -> Vec<Trend> {
        let evaluate = |(name, (unit, samples)): (String, (Unit, Vec<u64>))| {
            let exception = LONG_RETENTION.iter().find(|(series, _)| *series == name);
            Trend {
                name,
                unit,
                levels: unit.levels(&samples),
                grows: unit.grows(&samples),
                long_retention: exception.map(|(_, reason)| *reason),
                samples,
            }
        };
        self.series.into_iter().map(evaluate).collect()
    }

    fn sample_server(&mut self, server: &str, hub: &Hub) {
        let process = hub.process();
        let stats = hub.operator().call("stats");
        let heap = stats.json()["memory_bytes"].as_u64();
        for (name, unit, value) in [
            (
                "heap",
                Unit::HeapBytes,
                heap.expect("stats has memory_bytes"),
            ),
            ("resident memory", Unit::ResidentBytes, process.rss()),
            ("descriptors", Unit::Handles, process.descriptors() as u64),
            ("threads", Unit::Handles, process.threads() as u64),
        ] {
            self.push(format!("{server}: {name}"), unit, value);
        }
    }

    fn sample_database(&mut self, storage: &Storage) {
        let tables = if storage.postgres_url().is_some() {
            let row = storage.sql(
                "SELECT pg_database_size(current_database()) - terms - retained - reports,
                    terms, retained, reports,
                    (SELECT sum(size) FROM pg_ls_waldir()),
                    (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend')
                FROM pg_relation_size('search_index_terms') AS terms,
                    pg_total_relation_size('alert_fact') AS reports,
                    (SELECT sum(pg_indexes_size(name)) AS retained FROM unnest(
                        '{channel, channel_counter, feed_change, feed_tombstone}'::regclass[]
                    ) AS name) AS tables",
            );
            let columns = [
                ("size of the rest", Unit::Bytes),
                ("search terms", Unit::Bytes),
                ("channel and feed indexes", Unit::Bytes),
                ("reports", Unit::Bytes),
                ("write-ahead log", Unit::WalBytes),
                ("connections", Unit::Handles),
            ];
            for ((name, unit), value) in columns.into_iter().zip(row[0].split('|')) {
                self.push(format!("database: {name}"), unit, parse(value));
            }
            storage.sql("SELECT tablename FROM pg_tables WHERE schemaname = 'hubbub'")
        } else {
            let size = |name| std::fs::metadata(storage.path().join(name)).map_or(0, |m| m.len());
            let file = size("hubbub.db");
            let log = size("hubbub.db-wal");
            let select = "SELECT sum(pgsize) FROM dbstat WHERE name LIKE 'alert_fact%'";
            let reports = parse(&storage.sql(select)[0]);
            self.push(
                "database: size of the rest".into(),
                Unit::Bytes,
                file - reports,
            );
            self.push("database: reports".into(), Unit::Bytes, reports);
            self.push("database: WAL file".into(), Unit::WalFileBytes, log);
            storage.sql("SELECT name FROM sqlite_schema WHERE type = 'table'")
        };

        let count = |table: &String| format!("SELECT '{table}', count(*) FROM \"{table}\"");
        let count_channels = |(kind, condition)| {
            format!("SELECT 'channel ({kind})', count(*) FROM channel WHERE {condition}")
        };
        let key = storage.postgres_url().map_or("rowid", |_| "hlc");
        let count_orphans = format!(
            "SELECT 'search_index (orphaned)', count(*)
            FROM (SELECT {key} FROM search_index EXCEPT SELECT hlc FROM message) AS orphans"
        );
        let counts: Vec<String> = tables
            .iter()
            .filter(|table| !COUNTED_IN_PARTS.contains(&table.as_str()))
            .map(count)
            .chain(CHANNEL_KINDS.map(count_channels))
            .chain([count_orphans])
            .collect();
        let rows = storage.sql(&counts.join(" UNION ALL "));
        assert!(!rows.is_empty(), "failed to count the rows of {tables:?}");
        for (table, count) in rows.iter().filter_map(|row| row.split_once('|')) {
            let unit = match table {
                "search_queue" | "search_index_data" | "search_index_idx" => Unit::QueuedRows,
                _ => Unit::Rows,
            };
            self.push(format!("rows: {table}"), unit, parse(count));
        }
    }

    fn push(&mut self, name: String, unit: Unit, value: u64) {
        let (_, samples) = self.series.entry(name).or_insert((unit, Vec::new()));
        samples.push(value);
    }
}

fn parse(number: &str) -> u64 {
    number.parse().expect("the query returns numbers")
}
