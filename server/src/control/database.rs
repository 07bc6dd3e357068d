//! `hubbubd check --database`, `backup` and `rotate-secret`: work on the database of a hub, also while it runs. Called by `main`.

use super::find::{database_dir, IN_MEMORY};
use crate::config::{Finding, StoreConfig};
use crate::data_dir::{has_own_database, Location, Marker};
use anyhow::{bail, Context};
use hubbub_hub::Stamp;
use hubbub_store::repository::peers::{self, ROTATION_DELAY, ROTATION_OVERLAP};
use hubbub_store::{Database, Durability, Postgres, Report, Sqlite, SqliteReader};
use serde_json::json;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Exit code: the database is good, or the copy is complete.
const GOOD: u8 = 0;
/// Exit code: the database is damaged.
const DAMAGED: u8 = 1;

/// Reads the whole database, prints what is in it and what is wrong with it, and returns the exit code.
pub fn check_database(
    wanted: &Finding,
    store: &StoreConfig,
    json: bool,
    out: &mut impl Write,
) -> anyhow::Result<u8> {
    let folder = with_file(wanted, store, "check it with pg_amcheck")?;
    let report = hubbub_store::check(&folder)?;
    if json {
        let Report { channels, messages, bytes, damage, oddities, .. } = &report;
        let time = |ms: Option<i64>| ms.map(|ms| Stamp::of(ms).to_string());
        let report = json!({
            "data_dir": folder, "channels": channels, "messages": messages, "bytes": bytes,
            "oldest": time(report.oldest_ms), "newest": time(report.newest_ms),
            "damage": damage, "oddities": oddities,
        });
        writeln!(out, "{report}")?;
    } else {
        print(&folder, &report, out)?;
    }
    Ok(if report.damage.is_empty() { GOOD } else { DAMAGED })
}

fn print(folder: &Path, report: &Report, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "database  {}", folder.join("hubbub.db").display())?;
    writeln!(out, "channels  {}\nmessages  {} ({} bytes)", report.channels, report.messages, report.bytes)?;
    for (name, time) in [("oldest", report.oldest_ms), ("newest", report.newest_ms)] {
        if let Some(ms) = time {
            writeln!(out, "{name}    {}", Stamp::of(ms))?;
        }
    }
    for sentence in &report.oddities {
        writeln!(out, "odd       {sentence}")?;
    }
    for sentence in &report.damage {
        writeln!(out, "damaged   {sentence}")?;
    }
    if report.damage.is_empty() {
        return writeln!(out, "damage    none");
    }
    writeln!(out, "The server will not start with this file. Restore a backup: see hubbubd backup --help.")
}

/// Writes a consistent copy of the database to a new file.
pub fn backup(wanted: &Finding, store: &StoreConfig, to: &Path, out: &mut impl Write) -> anyhow::Result<u8> {
    let folder = with_file(wanted, store, "copy it with pg_dump")?;
    SqliteReader::open(&folder)?.backup(to)?;
    let bytes = std::fs::metadata(to).with_context(|| format!("cannot read {}", to.display()))?.len();
    writeln!(out, "copied the database of {} to {} ({bytes} bytes)", folder.display(), to.display())?;
    Ok(GOOD)
}

/// Replaces the cluster secret in the database. Running servers adopt the new one by themselves.
pub fn rotate_secret(wanted: &Finding, store: &StoreConfig, out: &mut impl Write) -> anyhow::Result<u8> {
    let mut database: Box<dyn Database> = match store.postgres() {
        Some(address) => Box::new(Postgres::open_existing(address.clone(), "hubbubd-rotate-secret")?),
        None => Box::new(Sqlite::open_existing(&with_file(wanted, store, "give that as --store")?)?),
    };
    let mut secret = [0_u8; 32];
    getrandom::fill(&mut secret).map_err(anyhow::Error::msg)?;
    let mut transaction = database.begin(Durability::Disk, &[])?;
    peers::rotate_secret(&mut *transaction, &secret.map(|byte| format!("{byte:02x}")).concat())?;
    transaction.commit()?;

    let (delay, end) = (ROTATION_DELAY.as_secs(), (ROTATION_DELAY + ROTATION_OVERLAP).as_secs());
    writeln!(out, "the servers use the new secret in {delay} s, and reject the old one in {end} s")?;
    Ok(GOOD)
}

/// Returns the directory of the SQLite file that the options select. `advice` ends the error if they select PostgreSQL.
fn with_file(wanted: &Finding, store: &StoreConfig, advice: &str) -> anyhow::Result<PathBuf> {
    if matches!(store, StoreConfig::Memory | StoreConfig::MemoryCluster) {
        bail!(IN_MEMORY);
    }
    let folder = crate::data_dir::resolve(&database_dir(wanted)?)?;
    if let Some(Location::Postgres(store)) = Marker::new(&folder).location()? {
        bail!("this server keeps its data in {store}: {advice}");
    }
    if !has_own_database(&folder)? {
        bail!(
            "there is no database in {}: is this the data folder? Servers without --data-dir share the database of their \
             cluster, so select that with --cluster instead. Servers with --store memory have none",
            folder.display()
        );
    }
    Ok(folder)
}
