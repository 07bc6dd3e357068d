//! The `check --database`, `backup` and `rotate-secret` subcommands. All of them work while the
//! server is running.

use super::find::{IN_MEMORY_ERROR, database_dir};
use super::owner::act_as_owner;
use crate::config::{ServerSelector, StoreConfig};
use anyhow::{Context, bail};
use hubbub_broker::Rfc3339;
use hubbub_cluster::discovery::db::peers::{self, ROTATION_DELAY, ROTATION_OVERLAP};
use hubbub_net::files::data_dir::{Location, Marker, SQLITE_FILE, has_own_database};
use hubbub_shared::encoding::escape::hex;
use hubbub_shared::{Timestamp, datetime};
use hubbub_store::{CheckReport, Database, Durability, Postgres, Sqlite, SqliteReader};
use serde_json::json;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

const EXIT_SUCCESS: u8 = 0;
const EXIT_CORRUPT: u8 = 1;

/// Checks the integrity of the database, prints a report and returns the exit code.
pub fn check_database(
    selector: &ServerSelector,
    store: &StoreConfig,
    json: bool,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let db_dir = sqlite_dir(selector, store, "check it with pg_amcheck")?;
    let report = hubbub_store::check(&db_dir)?;
    if json {
        let time = |at: Option<Timestamp>| at.map(|at| Rfc3339::new(at).to_string());
        let report = json!({
            "data_dir": db_dir, "channels": report.channels,
            "messages": report.messages, "bytes": report.bytes,
            "oldest": time(report.oldest), "newest": time(report.newest),
            "corruption": report.corruption, "inconsistencies": report.inconsistencies,
        });
        writeln!(out, "{report}")?;
    } else {
        print_report(&db_dir, &report, out)?;
    }
    Ok(if report.corruption.is_empty() {
        EXIT_SUCCESS
    } else {
        EXIT_CORRUPT
    })
}

fn print_report(db_dir: &Path, report: &CheckReport, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "database  {}", db_dir.join("hubbub.db").display())?;
    writeln!(
        out,
        "channels  {}\nmessages  {} ({} bytes)",
        report.channels, report.messages, report.bytes
    )?;
    for (name, time) in [("oldest", report.oldest), ("newest", report.newest)] {
        if let Some(at) = time {
            let at = datetime::format_local(at);
            writeln!(out, "{name}    {at}")?;
        }
    }
    for finding in &report.inconsistencies {
        writeln!(out, "warning   {finding}")?;
    }
    for finding in &report.corruption {
        writeln!(out, "corrupt   {finding}")?;
    }
    if report.corruption.is_empty() {
        return writeln!(out, "integrity ok");
    }
    writeln!(
        out,
        "The server will not start with this file. Restore a backup: see hubbubd backup --help."
    )
}

/// Writes a consistent copy of the database to a new file, or to standard output if `destination`
/// is `-`.
pub fn backup(
    selector: &ServerSelector,
    store: &StoreConfig,
    destination: &Path,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let db_dir = sqlite_dir(selector, store, "copy it with pg_dump")?;
    let reader = SqliteReader::open(&db_dir)?;
    if destination == Path::new("-") {
        backup_to_stdout(&reader, &db_dir)?;
        return Ok(EXIT_SUCCESS);
    }

    // The database's files are open now, and their owner may be unable to write the copy.
    act_as_owner(destination)?;
    reader.backup(destination)?;
    let bytes = std::fs::metadata(destination)
        .with_context(|| format!("cannot read {}", destination.display()))?
        .len();
    writeln!(
        out,
        "copied {} to {} ({bytes} bytes)",
        db_dir.join(SQLITE_FILE).display(),
        destination.display()
    )?;
    Ok(EXIT_SUCCESS)
}

/// Writes a copy of the database to standard output. Unlike other output, it fails on a broken pipe.
fn backup_to_stdout(reader: &SqliteReader, db_dir: &Path) -> anyhow::Result<()> {
    let mut stdout = io::stdout().lock();
    if stdout.is_terminal() {
        bail!(
            "a backup cannot be written to a terminal; redirect it with > FILE, and run `docker \
             exec` without -t, or `docker compose exec` with -T"
        );
    }

    // A container may have no writable directory but its volume.
    let mut copy = reader
        .temporary_backup(&std::env::temp_dir())
        .or_else(|_| reader.temporary_backup(db_dir))?;
    io::copy(&mut copy, &mut stdout)
        .and_then(|_| stdout.flush())
        .context("cannot write the backup to standard output")
}

/// Replaces the cluster secret in the database. Running servers adopt the new secret automatically.
pub fn rotate_secret(
    selector: &ServerSelector,
    store: &StoreConfig,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let mut database: Box<dyn Database> = match store.postgres() {
        Some(address) => Box::new(Postgres::open_existing(
            address.clone(),
            "hubbubd-rotate-secret",
        )?),
        None => Box::new(Sqlite::open_existing(&sqlite_dir(
            selector,
            store,
            "pass that URL as --store",
        )?)?),
    };

    let mut secret = [0_u8; 32];
    getrandom::fill(&mut secret).map_err(anyhow::Error::msg)?;
    let mut transaction = database.begin(Durability::Sync, &[])?;
    peers::rotate_secret(&mut *transaction, &hex(&secret))?;
    transaction.commit()?;

    let switch_after_s = ROTATION_DELAY.as_secs();
    let reject_after_s = (ROTATION_DELAY + ROTATION_OVERLAP).as_secs();
    writeln!(
        out,
        "servers will switch to the new secret in {switch_after_s} s and reject the old one in \
         {reject_after_s} s"
    )?;
    Ok(EXIT_SUCCESS)
}

/// Returns the directory of the selected SQLite file, and acts as its owner from then on. If the hub
/// uses PostgreSQL, fails with an error that ends with `postgres_advice`.
fn sqlite_dir(
    selector: &ServerSelector,
    store: &StoreConfig,
    postgres_advice: &str,
) -> anyhow::Result<PathBuf> {
    if matches!(store, StoreConfig::Memory | StoreConfig::MemoryCluster) {
        bail!(IN_MEMORY_ERROR);
    }
    let data_dir = database_dir(selector)?;
    act_as_owner(&data_dir)?;
    let db_dir = hubbub_net::files::data_dir::resolve(&data_dir)?;
    if let Some(Location::Postgres(store)) = Marker::new(&db_dir).location()? {
        bail!("this server stores its data in {store}; {postgres_advice}");
    }
    if !has_own_database(&db_dir)? {
        bail!(
            "no database in {}; check the data directory. Servers started without --data-dir \
             share their cluster's database, which --cluster selects. Servers with --store memory \
             have no database",
            db_dir.display()
        );
    }
    hubbub_store::make_room(&db_dir);
    Ok(db_dir)
}
