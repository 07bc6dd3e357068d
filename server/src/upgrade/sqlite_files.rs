//! Detects and migrates the SQLite files of earlier versions, in which each server had its own
//! file.
//!
//! `data_dir` is a server's data directory, and `db_dir` is the directory of the file that all
//! servers of its cluster now share.

use anyhow::{Context, bail};
use hubbub_runtime::files::data_dir::{Flag, Location, Marker, SQLITE_FILE, has_own_database};
use hubbub_store::{Error, Sql, Sqlite, SqliteReader};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Returns whether the SQLite file in `directory` has accounts, rules or bans in the format of an
/// earlier version. Opens the file read-only.
pub(crate) fn file_has_acl(directory: &Path) -> Result<bool, Error> {
    let mut reader = SqliteReader::open(directory)?;
    if reader
        .query_opt("SELECT 1 FROM sqlite_schema WHERE name = 'acl_state'", &[])?
        .is_some()
        && reader
            .query_opt("SELECT 1 FROM acl_state WHERE had_acl", &[])?
            .is_some()
    {
        return Ok(true);
    }
    if reader
        .query_opt("SELECT 1 FROM sqlite_schema WHERE name = 'access'", &[])?
        .is_none()
    {
        return Ok(false);
    }
    let select = "SELECT 1
        FROM access
        WHERE key GLOB 'account/*' OR key GLOB 'rule/*' OR key GLOB 'ban/*' LIMIT 1";
    Ok(reader.query_opt(select, &[])?.is_some())
}

/// Returns the data directories under `db_dir` that still have their own SQLite file.
pub(crate) fn unmerged_directories(db_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(db_dir)? {
        let entry = entry?;
        // Directories that start with `@` belong to other clusters.
        let is_server = entry
            .file_name()
            .to_str()
            .is_some_and(|name| !name.starts_with(['@', '.']));
        if is_server && entry.path().join(SQLITE_FILE).is_file() && has_own_database(&entry.path())?
        {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

/// Checks for per-server SQLite files, so that their data is not silently left behind. Called
/// before a server that has no `--data-dir` switches to its cluster's shared file.
///
/// If this server's own file is the only one, it is copied to `db_dir`.
///
/// # Errors
///
/// Fails with instructions if there are other files to merge.
pub(crate) fn adopt_per_server_file(db_dir: &Path, data_dir: &Path) -> anyhow::Result<()> {
    let has_cluster_file = has_own_database(db_dir)?;
    // The first server of any cluster uses the parent of all cluster directories as its data
    // directory. The file in that directory may be the default cluster's shared file rather than
    // this server's own. `check_default_file` handles that case.
    let is_default_cluster_dir =
        db_dir.parent() == Some(data_dir) && !Sqlite::is_legacy(data_dir).unwrap_or(false);
    let has_own_file = data_dir != db_dir && !is_default_cluster_dir && has_own_database(data_dir)?;

    // Once the cluster's file has been upgraded, ignore the unmerged files of other servers. Each
    // such file then prevents only its own server from starting.
    let is_upgraded = has_cluster_file && !Sqlite::is_legacy(db_dir).unwrap_or(false);
    let mut sources = if is_upgraded {
        Vec::new()
    } else {
        unmerged_directories(db_dir)?
    };
    if has_own_file && !sources.iter().any(|source| source == data_dir) {
        sources.push(data_dir.to_owned());
    }

    match &sources[..] {
        [] => Ok(()),
        // Only copy this server's own file, because another server's may belong to a different
        // cluster.
        [source] if !has_cluster_file && source == data_dir => {
            copy(source, db_dir).with_context(|| {
                format!(
                    "cannot copy the database in {} to {}",
                    source.display(),
                    db_dir.display()
                )
            })
        }
        _ => {
            let sources: Vec<_> = sources
                .iter()
                .map(|source| source.display().to_string())
                .collect();
            bail!(
                "servers on one machine now share a database, but files from an earlier version \
                 remain. Stop all servers, move aside any files that belong to another cluster, \
                 and merge the rest with `hubbubd migrate --data-dir {} {}`",
                db_dir.display(),
                sources.join(" ")
            )
        }
    }
}

/// Checks that an unnamed server, whose cluster uses `db_dir`, does not leave its old data behind
/// in the default directory `base`.
///
/// Earlier versions stored the first unnamed server's file in `base`, regardless of its cluster.
/// The file's format does not reveal its cluster either, because a server of the default cluster
/// may have upgraded it since.
///
/// # Errors
///
/// Fails with instructions until the operator has assigned the file to a cluster.
pub(crate) fn check_default_file(
    base: &Path,
    db_dir: &Path,
    data_dir: &Path,
) -> anyhow::Result<()> {
    let marker = Marker::new(base);
    let uses_shared_file = matches!(Marker::new(data_dir).location()?, Some(Location::Shared(_)));
    if base == db_dir
        || uses_shared_file
        || !has_own_database(base)?
        || marker.has(Flag::ClusterKnown)?
    {
        return Ok(());
    }
    bail!(
        "{file} was written by an earlier version and may contain this cluster's data and \
         accounts. If so, stop all servers and move {file}* and {marker} to {db_dir}. If it \
         belongs to the default cluster, append the line `{flag}` to {marker}",
        file = base.join(SQLITE_FILE).display(),
        marker = marker.path().display(),
        db_dir = db_dir.display(),
        flag = Flag::ClusterKnown.as_str(),
    )
}

/// Copies the database in `source` to `db_dir`, which must not have one yet. Then updates the
/// marker file in `source` to point to the copy.
fn copy(source: &Path, db_dir: &Path) -> anyhow::Result<()> {
    let _lock = Sqlite::lock_exclusive(source)?;
    let partial = db_dir.join("partial-copy.db");
    let _ = fs::remove_file(&partial);
    SqliteReader::open(source)?.backup(&partial)?;
    fs::rename(&partial, db_dir.join(SQLITE_FILE))?;

    super::import_files(&mut Sqlite::open_existing(db_dir)?, source)?;

    let marker = Marker::new(db_dir);
    marker.set_location(&Location::Own)?;
    marker.set(Flag::ClusterKnown)?;
    if Marker::new(source).has(Flag::HasAcl)? {
        marker.set(Flag::HasAcl)?;
    }
    Marker::new(source).set_location(&Location::Shared(db_dir.canonicalize()?))?;
    log::info!(
        from:% = source.display(), to:% = db_dir.display();
        "copied the database; the original is no longer used"
    );
    Ok(())
}
