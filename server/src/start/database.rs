//! Opens the database at startup. Never replaces a damaged or missing database with an empty one, because a hub without
//! access records is open to anonymous clients.

use crate::config::Config;
use crate::data_dir::{Flag, Marker, SQLITE_FILE};
use crate::store::{has_acl, RetentionPolicy};
use anyhow::{anyhow, bail, Context};
use hubbub_store::{Address, Database, Error, Kind, Postgres, Sqlite};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a server waits for PostgreSQL, or for its own last run to be gone from there. A guess: both may have been
/// started together.
const WAIT_FOR_STORE: Duration = Duration::from_secs(30);

/// Opens the configured database, if any, and records it in the data directory.
///
/// # Errors
///
/// Fails with recovery instructions if the server would run without data that it had before.
pub fn open(config: &Config, data_dir: &Path, name: &str) -> anyhow::Result<Option<Box<dyn Database>>> {
    let (marker, store) = (Marker::new(data_dir), config.store.as_ref());
    let cannot_use_marker = || format!("cannot use {}", marker.path().display());
    let last_postgres = marker.postgres().with_context(cannot_use_marker)?;
    let mut had_acl = marker.has(Flag::HasAcl).with_context(cannot_use_marker)?;
    let file = data_dir.join(SQLITE_FILE);

    if let (Some(address), None) = (&last_postgres, store) {
        bail!(
            "the data of this server is in {address}: start it with --store, or copy the data back with `hubbubd migrate \
             --from`. To start without that data and its accounts, delete {}",
            marker.path().display()
        );
    }
    let leaves_sqlite = last_postgres.is_none() && file.exists() && (store.is_some() || !config.database);
    if leaves_sqlite && !had_acl {
        // Earlier versions wrote no marker.
        let found = Sqlite::open_existing(data_dir).and_then(|database| has_acl(&database));
        had_acl = found.map_err(|error| with_recovery(error, data_dir, None))?;
    }

    let explain = |error| with_recovery(error, data_dir, store);
    let mut database: Box<dyn Database> = match store {
        Some(store) => Box::new(open_postgres(store, name, last_postgres.is_some()).map_err(explain)?),
        None if config.database => Box::new(open_sqlite(data_dir, &marker).map_err(explain)?),
        None if had_acl => bail!(
            "the hub in {} has accounts or rules, which --database=false would ignore: start without that option, or \
             with another --data-dir",
            data_dir.display()
        ),
        None => return Ok(None),
    };

    crate::upgrade::run(&mut *database).map_err(explain)?;
    let has_acl = has_acl(&*database).map_err(explain)?;
    if had_acl && !has_acl {
        if leaves_sqlite {
            bail!(
                "the accounts and rules in {} are not in PostgreSQL: run `hubbubd migrate --to` first",
                file.display()
            );
        }
        let message = "the database has lost its accounts and rules".to_owned();
        return Err(explain(Error { kind: Kind::Damaged, message }));
    }
    if leaves_sqlite {
        log::warn!(
            "the messages and accounts in hubbub.db are not used with --store: hubbubd migrate moves them"
        );
    }

    marker.set_store(store).with_context(cannot_use_marker)?;
    if has_acl {
        marker.set(Flag::HasAcl).with_context(cannot_use_marker)?;
    }
    Ok(Some(database))
}

/// Stores the configured retention options, and fills in the omitted limits from earlier runs.
pub fn load_retention(database: &mut dyn Database, config: &mut Config) -> Result<RetentionPolicy, Error> {
    let mut policy = RetentionPolicy::load(database, &config.keep)?;
    for (option, limit) in [
        ("history-messages", &mut config.limits.history_messages),
        ("history-bytes", &mut config.limits.history_bytes),
        ("max-channels", &mut config.limits.max_channels),
        ("files", &mut config.web.files),
    ] {
        policy.resolve_limit(option, limit, config.explicit.contains(&option));
    }
    // A full disk must not prevent the start that frees space.
    if let Err(error) = policy.save(database) {
        log::warn!("cannot store the retention options: {error}");
    }
    Ok(policy)
}

/// Adds recovery instructions to an error from opening or loading the database. `store` is `None` for SQLite.
pub fn with_recovery(error: Error, data_dir: &Path, store: Option<&Address>) -> anyhow::Error {
    let (marker, file) = (Marker::new(data_dir), data_dir.join(SQLITE_FILE));
    let (marker, file) = (marker.path().display(), file.display());
    match (store, error.kind) {
        (Some(store), Kind::Damaged) => anyhow!(
            "cannot open {store}: {error}. Check --store, or restore a pg_dump backup into an empty database. To start an \
             empty hub without accounts instead, use an empty database and delete {marker}"
        ),
        (Some(store), _) => anyhow!("cannot open {store}: {error}"),
        (None, Kind::Damaged | Kind::Other) => anyhow!(
            "cannot open the database: {error}. To restore a backup, move {file}* to another directory and copy the backup \
             to {file}. To start an empty hub without accounts instead, move those files, including the .lock file, and delete {marker}. To recover \
             without a backup, see docs/history.md"
        ),
        (None, _) => anyhow!("cannot open the database: {error}"),
    }
}

fn open_sqlite(data_dir: &Path, marker: &Marker) -> Result<Sqlite, Error> {
    let exists = |suffix| data_dir.join(format!("{SQLITE_FILE}{suffix}")).exists();
    if marker.path().exists() || ["", "-wal", ".lock"].into_iter().any(exists) {
        Sqlite::open_existing(data_dir)
    } else {
        Sqlite::open(data_dir)
    }
}

fn open_postgres(store: &Address, name: &str, must_exist: bool) -> Result<Postgres, Error> {
    let (deadline, mut has_warned) = (Instant::now() + WAIT_FOR_STORE, false);
    loop {
        let opened = if must_exist {
            Postgres::open_existing(store.clone(), name)
        } else {
            Postgres::open(store.clone(), name, None)
        };
        match opened {
            Err(error) if matches!(error.kind, Kind::Away | Kind::InUse) && Instant::now() < deadline => {
                if !std::mem::replace(&mut has_warned, true) {
                    log::warn!("{error}; trying again for {} seconds", WAIT_FOR_STORE.as_secs());
                }
                std::thread::sleep(WAIT_FOR_STORE / 120);
            }
            opened => return opened,
        }
    }
}
