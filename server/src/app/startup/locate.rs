//! Selects the SQLite file, ensuring that all servers of a local cluster share the same one.

use crate::config::Config;
use anyhow::{Context, bail};
use hubbub_net::files::data_dir::{Location, Marker, SQLITE_FILE, has_own_database, resolve};
use hubbub_shared::run_file::RunFile;
use hubbub_store::{ErrorKind, SqliteReader};
use std::path::{Path, PathBuf};

/// The directory of an SQLite file.
pub(super) struct SqliteDir {
    /// The canonical path.
    pub directory: PathBuf,
    /// Whether the file is known to have been created by another server. If so, a missing file is
    /// an error.
    pub must_exist: bool,
}

/// Locates the SQLite file. If the data directory was configured explicitly and has no database
/// yet, this server uses the database of the running cluster and records that choice in the
/// directory's marker file.
///
/// Must be called with the runtime directory locked. `cluster` lists the running servers of the
/// same cluster.
///
/// # Errors
/// Fails if starting would split the cluster across two databases or abandon one.
pub(super) fn locate(
    config: &Config,
    data_dir: &Path,
    cluster: &[&RunFile],
) -> anyhow::Result<SqliteDir> {
    let marker = Marker::new(data_dir);
    let cluster_database = cluster.iter().find_map(|server| {
        let file = Path::new(server.ready.database.as_deref()?);
        if file.is_relative() {
            return None;
        }
        Some((&server.ready.name, file.parent()?))
    });

    let (directory, must_exist) = match (&config.database_dir, marker.location()?, cluster_database)
    {
        (Some(directory), ..) if resolve(directory)? != *directory => (resolve(directory)?, true),
        (Some(directory), Some(Location::Shared(previous_dir)), _)
            if !has_own_database(directory)? =>
        {
            bail!(
                "this server's data is in {}, but its cluster has no database in {}. Check \
                 --cluster, or delete {} to start without that data and its accounts",
                previous_dir.display(),
                directory.display(),
                marker.path().display()
            )
        }
        (Some(directory), ..) => {
            check_no_other_database(data_dir, directory)?;
            hubbub_net::files::create_private_dir(directory)?;
            (directory.clone(), false)
        }
        (None, Some(Location::Shared(directory)), _) => (resolve(&directory)?, true),
        (None, None, Some((server, directory))) if !has_own_database(data_dir)? => {
            log::info!(
                server = server.as_str(), database:% = directory.join(SQLITE_FILE).display();
                "data directory is empty; linking it to the running cluster's database"
            );
            marker.set_location(&Location::Shared(directory.to_owned()))?;
            (directory.to_owned(), true)
        }
        _ => (data_dir.to_owned(), false),
    };
    let directory = directory.canonicalize().with_context(|| {
        format!(
            "the database {} is missing. Restore it, or delete {} to start without its data and \
             accounts",
            directory.join(SQLITE_FILE).display(),
            marker.path().display()
        )
    })?;

    match cluster_database {
        Some((server, other)) if other != directory => bail!(
            "the running server {server} in cluster {} uses the database in {other}, but this \
             server would use the one in {own}. To join it, choose an empty --data-dir. To \
             run a separate hub, choose another --cluster",
            config.cluster.name,
            other = other.display(),
            own = directory.display(),
        ),
        _ => Ok(SqliteDir {
            directory,
            must_exist,
        }),
    }
}

/// Fails if `data_dir` has a database whose data and accounts the server would leave behind by
/// using its cluster's database in `db_dir`.
fn check_no_other_database(data_dir: &Path, db_dir: &Path) -> anyhow::Result<()> {
    if data_dir == db_dir || !has_own_database(data_dir)? {
        return Ok(());
    }
    match SqliteReader::open(data_dir) {
        Err(error) if matches!(error.kind, ErrorKind::Incompatible | ErrorKind::Other) => {
            Err(error.into())
        }
        // The first unnamed server of any cluster runs in the default cluster's directory.
        _ if db_dir.parent() == Some(data_dir) => Ok(()),
        _ => bail!(
            "{} has a database, but the cluster's is in {}; choose one with --data-dir",
            data_dir.display(),
            db_dir.display()
        ),
    }
}
