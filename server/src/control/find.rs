//! Finds the running hub that a command is about: the one behind the configured pid file or data
//! folder; else the one that holds the default pid file; else those in the run folder; else the service of this machine.
//! Never contacts a hub.

use super::pid_file::{self, Found};
use crate::cluster::discovery::RunDir;
use crate::config::{Finding, StoreConfig, PID_FILE};
use crate::data_dir::Marker;
use anyhow::{bail, Context};
use hubbub_shared::run::{RunFile, Serving, SERVICE_DATA_DIR};
use std::path::{Path, PathBuf};

/// The error of a command that needs the database of a hub that has none.
pub const IN_MEMORY: &str =
    "a hub with --store memory has no database file, and takes its secret from --cluster-secret-file";

/// The hubs that were found.
pub enum Target {
    /// The hub that holds this pid file, if one does.
    PidFile(PathBuf),
    /// Several hubs match.
    Several(Vec<RunFile>),
}

/// Finds the hubs that match the options.
pub fn find(wanted: &Finding) -> anyhow::Result<Target> {
    let names_some = wanted.name.is_some() || wanted.cluster.is_some() || !wanted.run_dir.is_default;
    let by_default = || {
        let service = Path::new(SERVICE_DATA_DIR).join(PID_FILE);
        let is_service =
            !wanted.is_exact && !names_some && matches!(pid_file::look(&service), Ok(Found::Running(_)));
        Target::PidFile(if is_service { service } else { wanted.pid_file.clone() })
    };
    if wanted.is_exact || !names_some && matches!(pid_file::look(&wanted.pid_file)?, Found::Running(_)) {
        return Ok(Target::PidFile(wanted.pid_file.clone()));
    }
    let path = &wanted.run_dir.value;
    let context = || format!("cannot read the run folder {}", path.display());
    let Some(run_dir) = RunDir::look(path).with_context(context)? else { return Ok(by_default()) };
    let mut running = run_dir.running().with_context(context)?;
    let is = |wanted: &Option<String>, found: &str| {
        wanted.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(found))
    };
    running.retain(|run| is(&wanted.name, &run.serving.name) && is(&wanted.cluster, &run.cluster));
    Ok(match running.len() {
        0 => by_default(),
        1 => Target::PidFile(running.swap_remove(0).pid_file),
        _ => Target::Several(running),
    })
}

/// Returns the directory that has, or points to, the database of the hub that the options mean, whether it runs or not.
///
/// # Errors
/// Fails if several hubs match, or the hub runs with `--store memory`.
pub fn database_dir(wanted: &Finding) -> anyhow::Result<PathBuf> {
    let directory = |run: &RunFile| {
        let file = Path::new(run.serving.database.as_deref().unwrap_or_default());
        file.parent().filter(|_| file.is_absolute()).unwrap_or(&run.data_dir).to_owned()
    };
    let pid_file = match find(wanted)? {
        Target::Several(mut running)
            if running.iter().all(|run| directory(run) == directory(&running[0])) =>
        {
            running.swap_remove(0).pid_file
        }
        Target::Several(running) => bail!(which(&running, wanted)),
        Target::PidFile(pid_file) => std::path::absolute(pid_file)?,
    };
    let running = running(wanted)?;
    Ok(match (running.iter().find(|run| run.pid_file == pid_file), &wanted.database_dir) {
        (Some(run), _) if run.serving.database == Some(StoreConfig::Memory.to_string()) => bail!(IN_MEMORY),
        (Some(run), _) => directory(run),
        _ if !wanted.is_exact && pid_file.starts_with(SERVICE_DATA_DIR) => SERVICE_DATA_DIR.into(),
        // A default data directory has a marker of its own only for PostgreSQL or an earlier version.
        (None, Some(shared))
            if wanted.name.is_none() || Marker::new(&wanted.data_dir).location()?.is_none() =>
        {
            shared.clone()
        }
        _ => wanted.data_dir.clone(),
    })
}

/// Returns all servers in the run folder. An unreadable one is no error if the options name a pid file or data folder.
pub fn running(wanted: &Finding) -> anyhow::Result<Vec<RunFile>> {
    Ok(match RunDir::look(&wanted.run_dir.value) {
        Ok(Some(run_dir)) => run_dir.running()?,
        Err(error) if !wanted.is_exact => return Err(error.into()),
        _ => Vec::new(),
    })
}

/// The error if several hubs match, and a command is for one.
pub fn which(running: &[RunFile], wanted: &Finding) -> String {
    let names: Vec<String> = running
        .iter()
        .map(|run| {
            let Serving { name, pid, client_addr, .. } = &run.serving;
            format!("{name} of the cluster {} (pid {pid}, {client_addr})", run.cluster)
        })
        .collect();
    let option = if wanted.name.is_some() { "--cluster" } else { "--name" };
    format!("{} servers are running: {}; choose one with {option}", running.len(), names.join(", "))
}
