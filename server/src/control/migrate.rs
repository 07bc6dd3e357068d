//! `hubbubd migrate`: merges the files of several servers into one, and copies a hub to PostgreSQL or back.
//!
//! All servers must be stopped. No source is deleted, nor a file that is replaced.

use crate::config::Finding;
use crate::data_dir::{has_own_database, resolve, Flag, Location, Marker, SQLITE_FILE};
use crate::{files, upgrade};
use anyhow::{bail, Context};
use hubbub_hub::Now;
use hubbub_store::repository::{has_acl, peers};
use hubbub_store::{Address, Copied, Database, Kind, Postgres, Sqlite, SqliteReader};
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

/// The characters of the progress bar.
const BAR: usize = 40;

/// Merges the files in `sources` into the database that the options select. Without `sources` and `--data-dir`, these are
/// the files in the default data directories. Returns the directory of the database.
pub fn merge(wanted: &Finding, sources: &[PathBuf], out: &mut impl Write) -> anyhow::Result<PathBuf> {
    let home = target(wanted)?;
    if let Some(Location::Postgres(address)) = Marker::new(&home).location()? {
        bail!("the data of {} is in {address} already", home.display());
    }
    let mut sources = sources.to_vec();
    if sources.is_empty() && wanted.database_dir.is_some() && home.exists() {
        sources = upgrade::unmerged_directories(&home)?;
    }
    if sources.is_empty() || has_own_database(&home)? {
        // Opening it to write would create an empty one.
        SqliteReader::open(&home)?;
    }

    files::create_private_dir(&home)?;
    let home = home.canonicalize()?;
    let mut locks = Vec::new();
    for source in &mut sources {
        SqliteReader::open(source)?;
        *source = source.canonicalize()?;
        if *source != home {
            locks.push(Sqlite::lock_stopped(source).map_err(explain)?);
        }
    }
    sources.retain(|source| *source != home);

    let mut database = open(&home)?;
    Marker::new(&home).set_location(&Location::Own)?;
    for source in &sources {
        let is_new = database
            .merge(source)
            .with_context(|| format!("cannot merge the database in {}", source.display()))?;
        let verb = if is_new { "merged" } else { "had already merged" };
        writeln!(out, "{verb} {} into {}", source.display(), home.join(SQLITE_FILE).display())?;
    }
    // Only now, so that the deletions in each file apply to all others.
    upgrade::run(&mut database)?;
    upgrade::import_files(&mut database, &home)?;
    for source in &sources {
        upgrade::import_files(&mut database, source)?;
        Marker::new(source).set_location(&Location::Shared(home.clone()))?;
    }
    if has_acl(&database)? {
        Marker::new(&home).set(Flag::HasAcl)?;
    }
    database.finish()?;
    writeln!(out, "{} is up to date", home.join(SQLITE_FILE).display())?;
    Ok(home)
}

/// Copies the file in `home` to an empty PostgreSQL database.
pub fn migrate_to(
    wanted: &Finding,
    home: &Path,
    store: &Address,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let file = open(home)?;
    let copied = copy(&file, &mut open_postgres(wanted, store)?)?;
    Marker::new(home)
        .set_location(&Location::Postgres(store.to_string()))
        .with_context(|| format!("cannot write in {}", home.display()))?;
    writeln!(out, "{copied} to {store}\nadd to the options of all servers: --store {store}")?;
    Ok(())
}

/// Copies a PostgreSQL database to a new file, and moves an existing one aside. Points the data directories of the other
/// servers to that file: the default ones, and `directories`.
///
/// # Errors
/// Refuses to replace a file that the same hub has gone back to, because that is newer than the database.
pub fn migrate_from(
    wanted: &Finding,
    store: &Address,
    directories: &[PathBuf],
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let home = target(wanted)?;
    let others = other_directories(wanted, &home, store, directories)?;
    let (path, new) = (home.join(SQLITE_FILE), home.join("hubbub.db.migrating"));
    let old = path.exists().then(|| open(&home)).transpose()?;
    let mut shared = open_postgres(wanted, store)?;
    let mut channels = 0;
    shared.reader()?.channels(&mut |_| channels += 1)?;
    if channels == 0 {
        bail!("no hub has kept anything in {store}: is this the right database?");
    }
    if old.as_ref().is_some_and(|old| old.origin() == shared.origin()) && has_own_database(&home)? {
        let file = path.display();
        // The file may also be stale, if the servers have returned to PostgreSQL. So none is linked unless it is named.
        if others.is_empty() || directories.is_empty() {
            bail!("this hub already uses {file}, which may be newer than {store}. To replace it anyway, move {file}* away");
        }
        writeln!(out, "copied nothing: this hub already uses {file}")?;
        return link(&others, &home, out);
    }
    if !shared.watch()?.incoming(1)?.is_empty() {
        bail!("messages of hubbub_publish wait in {store}: stop the applications, and run a server until hubbub.incoming is empty");
    }
    upgrade::run(&mut shared)?;

    let cannot = || format!("cannot write in {}", home.display());
    // It exists if the last attempt was interrupted.
    let _ = fs::remove_dir_all(&new);
    files::create_private_dir(&new).with_context(cannot)?;
    let copied = copy(&shared, &mut open(&new)?)?;
    if let Some(mut old) = old {
        old.finish()?;
        drop(old);
        let aside = home.join(format!("hubbub.db.before-{}", Now::read().unix_ms));
        fs::rename(&path, &aside).with_context(cannot)?;
        writeln!(out, "the old file is now {}", aside.display())?;
    }
    fs::rename(new.join(SQLITE_FILE), &path).with_context(cannot)?;
    fs::remove_dir_all(&new).and_then(|()| File::open(&home)?.sync_all()).with_context(cannot)?;

    Marker::new(&home).set_location(&Location::Own).with_context(cannot)?;
    writeln!(out, "{copied} to {}", path.display())?;
    link(&others, &home, out)
}

/// Returns the data directories besides `home` that belong to the PostgreSQL database.
fn other_directories(
    wanted: &Finding,
    home: &Path,
    store: &Address,
    named: &[PathBuf],
) -> anyhow::Result<Vec<PathBuf>> {
    if let Some(missing) = named.iter().find(|directory| !Marker::new(directory).path().exists()) {
        bail!("{} is not the data directory of a server", missing.display());
    }
    let mut found = Vec::new();
    for directory in named.iter().chain([&wanted.data_dir]) {
        if let Some(Location::Postgres(_)) = Marker::new(directory).location()? {
            found.push(directory.canonicalize()?);
        }
    }

    // Default directories may belong to any cluster, so their address must match. The servers may spell it differently.
    let addresses = [Some(Location::Postgres(store.to_string())), Marker::new(home).location()?];
    let base = if wanted.name.is_some() { wanted.data_dir.parent() } else { Some(&*wanted.data_dir) };
    if let Some(base) = base.filter(|base| wanted.database_dir.is_some() && base.exists()) {
        for entry in fs::read_dir(base)? {
            let entry = entry?;
            // Those with `@` have the files of clusters.
            if entry.path().is_dir() && !entry.file_name().to_string_lossy().starts_with(['@', '.']) {
                let location = Marker::new(&entry.path()).location()?;
                if matches!(location, Some(Location::Postgres(_))) && addresses.contains(&location) {
                    found.push(entry.path().canonicalize()?);
                }
            }
        }
    }

    let home = home.canonicalize().ok();
    found.retain(|directory| Some(directory) != home.as_ref());
    found.sort();
    found.dedup();
    Ok(found)
}

/// Records in data directories that they use the file in `home`.
fn link(directories: &[PathBuf], home: &Path, out: &mut impl Write) -> anyhow::Result<()> {
    for directory in directories {
        Marker::new(directory)
            .set_location(&Location::Shared(home.canonicalize()?))
            .with_context(|| format!("cannot write in {}", directory.display()))?;
        writeln!(out, "{} now uses that file", directory.display())?;
    }
    Ok(writeln!(out, "start the servers without --store")?)
}

/// Returns the directory of the SQLite file that a server with these options uses.
fn target(wanted: &Finding) -> anyhow::Result<PathBuf> {
    Ok(resolve(wanted.database_dir.as_ref().unwrap_or(&wanted.data_dir))?)
}

fn open(directory: &Path) -> anyhow::Result<Sqlite> {
    drop(Sqlite::lock_stopped(directory).map_err(explain)?);
    Ok(Sqlite::open(directory)?)
}

fn open_postgres(wanted: &Finding, store: &Address) -> anyhow::Result<Postgres> {
    let name = wanted.name.as_deref().unwrap_or("hubbubd-migrate");
    let database = Postgres::open(store.clone(), name).with_context(|| format!("cannot open {store}"))?;
    if let Some(peer) = peers::list(&mut *database.reader()?)?.first() {
        bail!("the server {} uses {store}; stop it first with `hubbubd shutdown --all`", peer.name);
    }
    Ok(database)
}

fn explain(error: hubbub_store::Error) -> anyhow::Error {
    match error.kind {
        Kind::InUse => anyhow::anyhow!("{error}; stop it first with `hubbubd shutdown --all`"),
        _ => error.into(),
    }
}

/// Copies, and shows the progress on standard error: a bar on a terminal, and elsewhere a line for every tenth.
fn copy(from: &dyn Database, to: &mut dyn Database) -> anyhow::Result<String> {
    let (is_terminal, mut shown) = (io::stderr().is_terminal(), None);
    let copied = hubbub_store::copy(from, to, &mut |done, total| {
        let percent = (done * 100).checked_div(total).unwrap_or(100) as usize;
        let step = if is_terminal { percent } else { percent / 10 };
        if shown.replace(step) != Some(step) {
            let (bar, words) =
                ("#".repeat(percent * BAR / 100), format!("{percent:3}%  {done} of {total} messages"));
            let line = if is_terminal { format!("\r[{bar:BAR$}] {words}") } else { words + "\n" };
            let _ = io::stderr().write_all(line.as_bytes());
        }
    });
    if is_terminal && shown.is_some() {
        let _ = writeln!(io::stderr());
    }

    let Copied { channels, messages, tables } = match copied {
        // Nothing was copied, for example because the target is not empty.
        Err(error) if shown.is_none() && error.kind == Kind::Other => return Err(error.into()),
        copied => copied.context("the copy is not complete, and may be repeated")?,
    };
    let rows = |name| tables.iter().find(|(table, _)| *table == name).map_or(0, |(_, rows)| *rows);
    Ok(format!(
        "copied messages ({messages}), channels ({channels}), schedules ({}), other jobs ({}), accounts ({}) and attachments ({})",
        rows("schedule"),
        rows("job") - rows("schedule"),
        rows("account"),
        rows("attachment"),
    ))
}
