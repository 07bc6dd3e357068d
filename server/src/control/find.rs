//! Finds the server that a subcommand applies to, without connecting to it.
//!
//! The candidates are, in order: the configured pid file or data directory, the default pid file,
//! the servers registered in the runtime directory, and the system service.

use super::pid_file::{self, PidFileState};
use crate::config::{ServerSelector, StoreConfig};
use anyhow::{Context, bail};
use hubbub_cluster::discovery::runtime_dir::RuntimeDir;
use hubbub_net::files::data_dir::Marker;
use hubbub_shared::run_file::{PID_FILE, RunFile, SERVICE_DATA_DIR};
use std::path::{Path, PathBuf};

/// The error for a database subcommand on a hub that has no database file.
pub(super) const IN_MEMORY_ERROR: &str = "a hub with --store memory has no database file; its \
    cluster secret is in the file given by --cluster-secret-file";

/// The result of [`find`].
pub(super) enum FoundServer {
    /// A single server, identified by its pid file. The server is not necessarily running.
    PidFile(PathBuf),
    /// More than one running server matches.
    Several(Vec<RunFile>),
    /// No matching server runs in this cluster, and the pid file belongs to one of another cluster.
    NoneInCluster(String),
}

/// Finds the servers that match `selector`.
///
/// # Errors
/// Fails if a pid file or the runtime directory cannot be read, or if the selected pid file belongs
/// to a running server other than the named one.
pub(super) fn find(selector: &ServerSelector) -> anyhow::Result<FoundServer> {
    let found = find_candidates(selector)?;
    if let Some(name) = &selector.name
        && let FoundServer::PidFile(pid_file) = &found
        && let PidFileState::Running(server) = pid_file::probe(pid_file)?
        && let Some(ready) = &server.ready_info
        && !ready.name.eq_ignore_ascii_case(name)
    {
        let actual = &ready.name;
        bail!(
            "{} belongs to {actual}, not to {name}; pass --name {actual}, or the --data-dir of {name}",
            pid_file.display()
        );
    }
    Ok(found)
}

fn find_candidates(selector: &ServerSelector) -> anyhow::Result<FoundServer> {
    let has_filter =
        selector.name.is_some() || selector.cluster.is_some() || !selector.run_dir.is_default;
    let default_target = || {
        let service = Path::new(SERVICE_DATA_DIR).join(PID_FILE);
        let is_service = !selector.has_explicit_path
            && !has_filter
            && matches!(pid_file::probe(&service), Ok(PidFileState::Running(_)));
        FoundServer::PidFile(if is_service {
            service
        } else {
            selector.pid_file.clone()
        })
    };
    if selector.has_explicit_path
        || !has_filter
            && matches!(
                pid_file::probe(&selector.pid_file)?,
                PidFileState::Running(_)
            )
    {
        return Ok(FoundServer::PidFile(selector.pid_file.clone()));
    }

    let path = &selector.run_dir.value;
    let context = || format!("cannot read the runtime directory {}", path.display());
    let Some(run_dir) = RuntimeDir::open_existing(path).with_context(context)? else {
        return Ok(default_target());
    };
    let mut running = run_dir.running().with_context(context)?;

    let is_match = |filter: &Option<String>, value: &str| {
        filter
            .as_ref()
            .is_none_or(|filter| filter.eq_ignore_ascii_case(value))
    };
    // The default pid file belongs to whichever server started first.
    let pid_file = std::path::absolute(&selector.pid_file)?;
    let is_pid_file_taken = running
        .iter()
        .any(|server| server.pid_file == pid_file && !is_match(&selector.cluster, &server.cluster));
    running.retain(|server| {
        is_match(&selector.name, &server.ready.name) && is_match(&selector.cluster, &server.cluster)
    });
    Ok(match running.len() {
        0 => match &selector.cluster {
            Some(cluster) if is_pid_file_taken => FoundServer::NoneInCluster(cluster.clone()),
            _ => default_target(),
        },
        1 => FoundServer::PidFile(running.swap_remove(0).pid_file),
        _ => FoundServer::Several(running),
    })
}

/// Returns the directory that contains either the selected hub's database or a marker file that
/// points to it. The hub need not be running.
///
/// # Errors
/// Fails if the matching servers use different databases, or if the hub runs with `--store memory`.
pub(super) fn database_dir(selector: &ServerSelector) -> anyhow::Result<PathBuf> {
    let db_dir_of = |server: &RunFile| {
        let file = Path::new(server.ready.database.as_deref().unwrap_or_default());
        match file.parent() {
            Some(dir) if file.is_absolute() => dir.to_owned(),
            _ => server.data_dir.clone(),
        }
    };
    let pid_file = match find(selector)? {
        FoundServer::Several(mut running)
            if running
                .iter()
                .all(|server| db_dir_of(server) == db_dir_of(&running[0])) =>
        {
            running.swap_remove(0).pid_file
        }
        FoundServer::NoneInCluster(_) => {
            let shared = selector.database_dir.clone();
            return shared.context("specify the hub with --data-dir");
        }
        FoundServer::Several(running) => bail!(ambiguity_message(&running, selector)),
        FoundServer::PidFile(pid_file) => std::path::absolute(pid_file)?,
    };
    let running = running_servers(selector)?;
    let server = running.iter().find(|server| server.pid_file == pid_file);
    Ok(match (server, &selector.database_dir) {
        (Some(server), _) if server.ready.database == Some(StoreConfig::Memory.to_string()) => {
            bail!(IN_MEMORY_ERROR)
        }
        (Some(server), _) => db_dir_of(server),
        _ if !selector.has_explicit_path && pid_file.starts_with(SERVICE_DATA_DIR) => {
            SERVICE_DATA_DIR.into()
        }
        // Use the cluster's shared directory, unless a named server's data directory has its
        // own marker file. Such a marker exists only if the server has used PostgreSQL.
        (None, Some(shared))
            if selector.name.is_none() || Marker::new(&selector.data_dir).location()?.is_none() =>
        {
            shared.clone()
        }
        _ => selector.data_dir.clone(),
    })
}

/// Returns all servers registered in the runtime directory. If `--pid-file` or `--data-dir` is set,
/// a failure to open that directory is ignored.
pub(super) fn running_servers(selector: &ServerSelector) -> anyhow::Result<Vec<RunFile>> {
    Ok(match RuntimeDir::open_existing(&selector.run_dir.value) {
        Ok(Some(run_dir)) => run_dir.running()?,
        Err(error) if !selector.has_explicit_path => return Err(error.into()),
        _ => Vec::new(),
    })
}

/// Returns the error message for a command that needs one server when several match.
pub(super) fn ambiguity_message(running: &[RunFile], selector: &ServerSelector) -> String {
    let mut names = Vec::new();
    for RunFile { ready, cluster, .. } in running {
        names.push(format!(
            "{} in cluster {cluster} (pid {}, {})",
            ready.name, ready.pid, ready.client_addr
        ));
    }
    let option = if selector.name.is_some() {
        "--cluster"
    } else {
        "--name"
    };
    format!(
        "{} servers are running: {}; choose one with {option}",
        running.len(),
        names.join(", ")
    )
}
