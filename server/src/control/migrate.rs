//! The `migrate` subcommand: copies data to or from PostgreSQL.
//!
//! Each data directory has a marker file ([`Marker`]) that records where its database is. A
//! migration updates these markers.
//!
//! All servers must be stopped. Source databases and replaced files are never deleted.

use super::owner::act_as_owner;
use crate::config::ServerSelector;
use anyhow::{Context, bail};
use hubbub_app::accounts::db::acl::has_acl;
use hubbub_cluster::discovery::db::peers;
use hubbub_net::files;
use hubbub_net::files::data_dir::{Location, Marker, SQLITE_FILE, has_own_database, resolve};
use hubbub_shared::clock;
use hubbub_store::messages::channels::for_each_row;
use hubbub_store::{
    Database, ErrorKind, Postgres, PostgresUrl, PostgresWatch, Sqlite, SqliteReader,
};
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

const PROGRESS_BAR_WIDTH: usize = 40;

/// Copies the selected SQLite database to an empty PostgreSQL database.
pub fn migrate_to(
    selector: &ServerSelector,
    store: &PostgresUrl,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let db_dir = target_dir(selector)?;
    let marker = Marker::new(&db_dir);
    if let Some(Location::Postgres(address)) = marker.location()? {
        bail!("the data of {} is already in {address}", db_dir.display());
    }
    // Read first, because opening a missing database for writing would create it.
    let has_acl = has_acl(&mut SqliteReader::open(&db_dir)?)?;
    let mut file = open_sqlite(&db_dir)?;
    let copied = copy(&mut file, &mut open_postgres(selector, store)?)?;

    let write_context = || format!("cannot write to {}", db_dir.display());
    marker
        .set_location(&Location::Postgres(store.to_string()))
        .with_context(write_context)?;
    if has_acl {
        marker.set_has_acl().with_context(write_context)?;
    }
    writeln!(
        out,
        "{copied} to {store}\nstart all servers with --store {store}"
    )?;
    Ok(())
}

/// Copies a PostgreSQL database to a new SQLite file. An existing file is renamed and kept as a
/// backup. Then updates the markers in `directories` and in the default data directories to point
/// to the new file.
///
/// # Errors
/// Fails if an earlier migration already moved the hub from PostgreSQL to the existing file,
/// because that file may now be newer than the PostgreSQL database.
pub fn migrate_from(
    selector: &ServerSelector,
    store: &PostgresUrl,
    directories: &[PathBuf],
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let db_dir = target_dir(selector)?;
    let other_dirs = other_directories(selector, &db_dir, store, directories)?;
    let path = db_dir.join(SQLITE_FILE);
    let staging_dir = db_dir.join("hubbub.db.migrating");
    let old_sqlite = path.exists().then(|| open_sqlite(&db_dir)).transpose()?;
    let mut postgres = open_postgres(selector, store)?;
    let mut channels = 0;
    for_each_row(&postgres, |_| channels += 1)?;
    if channels == 0 {
        bail!("{store} contains no Hubbub data; check the database URL");
    }

    // `origin` is a database's unique ID, which copies inherit. If the IDs match, one database is a
    // copy of the other.
    if old_sqlite
        .as_ref()
        .is_some_and(|old_sqlite| old_sqlite.origin() == postgres.origin())
        && has_own_database(&db_dir)?
    {
        let file = path.display();
        // The file may instead be outdated, if the servers returned to PostgreSQL after it was
        // created. So point other directories to it only if the user has listed directories
        // explicitly.
        if other_dirs.is_empty() || directories.is_empty() {
            bail!(
                "this hub already uses {file}, which may be newer than {store}. To replace it \
                 anyway, move {file}* elsewhere"
            );
        }
        writeln!(out, "nothing copied: this hub already uses {file}")?;
        return point_directories_to(&other_dirs, &db_dir, out);
    }

    let pending = PostgresWatch::new(store.clone()).channels_with_sql_messages(1)?;
    if !pending.is_empty() {
        bail!(
            "{store} has pending messages from hubbub_publish; stop the publishing applications \
             and run a server until hubbub.incoming is empty"
        );
    }

    let write_context = || format!("cannot write to {}", db_dir.display());
    // Remove any leftovers from an interrupted attempt.
    let _ = fs::remove_dir_all(&staging_dir);
    files::create_private_dir(&staging_dir).with_context(write_context)?;
    let copied = copy(&mut postgres, &mut open_sqlite(&staging_dir)?)?;
    if let Some(mut old_sqlite) = old_sqlite {
        old_sqlite.finish()?;
        drop(old_sqlite);
        let backup = db_dir.join(format!("hubbub.db.before-{}", clock::timestamp().unix_ms()));
        fs::rename(&path, &backup).with_context(write_context)?;
        writeln!(out, "renamed the previous file to {}", backup.display())?;
    }
    fs::rename(staging_dir.join(SQLITE_FILE), &path).with_context(write_context)?;
    fs::remove_dir_all(&staging_dir)
        .and_then(|()| File::open(&db_dir)?.sync_all())
        .with_context(write_context)?;

    Marker::new(&db_dir)
        .set_location(&Location::Own)
        .with_context(write_context)?;
    writeln!(out, "{copied} to {}", path.display())?;
    point_directories_to(&other_dirs, &db_dir, out)
}

/// Returns the data directories that use the PostgreSQL database, except for `db_dir`.
fn other_directories(
    selector: &ServerSelector,
    db_dir: &Path,
    store: &PostgresUrl,
    explicit: &[PathBuf],
) -> anyhow::Result<Vec<PathBuf>> {
    if let Some(missing) = explicit
        .iter()
        .find(|directory| !Marker::new(directory).path().exists())
    {
        bail!("{} is not a server's data directory", missing.display());
    }
    let mut found = Vec::new();
    for directory in explicit.iter().chain([&selector.data_dir]) {
        if let Some(Location::Postgres(_)) = Marker::new(directory).location()? {
            found.push(directory.canonicalize()?);
        }
    }

    // A default data directory may belong to any cluster, so include it only if its marker names
    // this database. The address may be spelled as in `store` or as in the marker of `db_dir`.
    let addresses = [
        Some(Location::Postgres(store.to_string())),
        Marker::new(db_dir).location()?,
    ];
    let base = if selector.name.is_some() {
        selector.data_dir.parent()
    } else {
        Some(&*selector.data_dir)
    };
    if let Some(base) = base.filter(|base| selector.database_dir.is_some() && base.exists()) {
        for entry in fs::read_dir(base)? {
            let entry = entry?;
            // Directories that start with `@` belong to clusters, not servers.
            if entry.path().is_dir() && !entry.file_name().to_string_lossy().starts_with(['@', '.'])
            {
                let location = Marker::new(&entry.path()).location()?;
                if matches!(location, Some(Location::Postgres(_))) && addresses.contains(&location)
                {
                    found.push(entry.path().canonicalize()?);
                }
            }
        }
    }

    let db_dir = db_dir.canonicalize().ok();
    found.retain(|directory| Some(directory) != db_dir.as_ref());
    found.sort();
    found.dedup();
    Ok(found)
}

/// Updates the marker in each directory to point to the SQLite file in `db_dir`.
fn point_directories_to(
    directories: &[PathBuf],
    db_dir: &Path,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    for directory in directories {
        Marker::new(directory)
            .set_location(&Location::Shared(db_dir.canonicalize()?))
            .with_context(|| format!("cannot write to {}", directory.display()))?;
        writeln!(out, "{} now uses that file", directory.display())?;
    }
    Ok(writeln!(out, "start the servers without --store")?)
}

/// Returns the directory of the SQLite file that a server with these options uses, and acts as its
/// owner from then on.
fn target_dir(selector: &ServerSelector) -> anyhow::Result<PathBuf> {
    let data_dir = selector.database_dir.as_ref().unwrap_or(&selector.data_dir);
    act_as_owner(data_dir)?;
    Ok(resolve(data_dir)?)
}

/// Opens the SQLite database in `directory`. Fails if a server is using it.
fn open_sqlite(directory: &Path) -> anyhow::Result<Sqlite> {
    match Sqlite::check_unused(directory) {
        Ok(()) => Ok(Sqlite::open(directory)?),
        Err(error) if error.kind == ErrorKind::InUse => {
            bail!("{error}; stop it first with `hubbubd shutdown --all`")
        }
        Err(error) => Err(error.into()),
    }
}

fn open_postgres(selector: &ServerSelector, store: &PostgresUrl) -> anyhow::Result<Postgres> {
    let name = selector.name.as_deref().unwrap_or("hubbubd-migrate");
    let database =
        Postgres::open(store.clone(), name).with_context(|| format!("cannot open {store}"))?;
    if let Some(peer) = peers::list(&mut *database.reader()?)?.first() {
        bail!(
            "the server {} uses {store}; stop it first with `hubbubd shutdown --all`",
            peer.name
        );
    }
    Ok(database)
}

/// Copies a database and returns a summary. Reports progress on standard error: a progress bar on a
/// terminal, or else one line for every 10%.
fn copy(from: &mut dyn Database, to: &mut dyn Database) -> anyhow::Result<String> {
    // A server that has crashed leaves acknowledged messages in its journal.
    hubbub_store::journal::recover_all(from)?;

    let is_terminal = io::stderr().is_terminal();
    let mut last_step = None;
    let copied = hubbub_store::copy(from, to, &mut |done, total| {
        let percent = (done * 100).checked_div(total).unwrap_or(100) as usize;
        let step = if is_terminal { percent } else { percent / 10 };
        if last_step.replace(step) != Some(step) {
            let bar = "#".repeat(percent * PROGRESS_BAR_WIDTH / 100);
            let label = format!("{percent:3}%  {done} of {total} messages");
            let line = if is_terminal {
                format!("\r[{bar:PROGRESS_BAR_WIDTH$}] {label}")
            } else {
                label + "\n"
            };
            let _ = io::stderr().write_all(line.as_bytes());
        }
    });
    if is_terminal && last_step.is_some() {
        let _ = writeln!(io::stderr());
    }

    let stats = match copied {
        // Nothing was copied, for example because the target is not empty.
        Err(error) if last_step.is_none() && error.kind == ErrorKind::Other => {
            return Err(error.into());
        }
        copied => copied.context("the copy is incomplete and can be retried")?,
    };
    let rows = |name| {
        let entry = stats.tables.iter().find(|(table, _)| *table == name);
        entry.map_or(0, |(_, rows)| *rows)
    };
    Ok(format!(
        "copied messages ({}), channels ({}), schedules ({}), other jobs ({}), \
         accounts ({}) and attachments ({})",
        stats.messages,
        stats.channels,
        rows("schedule"),
        rows("job") - rows("schedule"),
        rows("account"),
        rows("attachment"),
    ))
}
