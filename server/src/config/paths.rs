//! Options for the server's name, data directory, pid file and runtime directory.
//!
//! At startup, the server may adjust the defaults to avoid conflicts with other running servers.

use super::options::DEFAULT_CLUSTER;
use super::{ConfigErrors, HostInfo, MaybeDefault, Resolver, options};
use clap::ArgMatches;
use hubbub_shared::names::ClientName;
use hubbub_shared::run_file::{self, PID_FILE};
use std::path::PathBuf;

/// The options that select a server for `status`, `shutdown` and the database subcommands. Loaded
/// separately from [`super::Config`], so that these commands work even if other options are
/// invalid.
#[derive(Debug, Clone, PartialEq)]
pub struct ServerSelector {
    /// The configured pid file, or the default one in `data_dir`.
    pub pid_file: PathBuf,
    pub data_dir: PathBuf,
    /// The default directory of the cluster's SQLite file. `None` if `--data-dir` is set.
    pub database_dir: Option<PathBuf>,
    /// Whether `--pid-file` or `--data-dir` is set, in which case no other server is considered.
    pub has_explicit_path: bool,
    /// The value of `--name`, if set.
    pub name: Option<String>,
    /// The value of `--cluster`, if set.
    pub cluster: Option<String>,
    /// The runtime directory, in which running servers register.
    pub run_dir: MaybeDefault<PathBuf>,
}

/// The server's name and its paths.
pub(super) struct Paths {
    pub name: MaybeDefault<String>,
    pub data_dir: MaybeDefault<PathBuf>,
    /// The value of `--pid-file`, if set.
    pub pid_file: Option<PathBuf>,
    pub run_dir: MaybeDefault<PathBuf>,
}

/// Loads only the options that select a server.
pub fn load_selector(
    matches: &ArgMatches,
    host: &HostInfo,
) -> Result<ServerSelector, ConfigErrors> {
    let mut resolver = Resolver::new(matches, host)?;
    let paths = resolver.paths(host);
    let data_dir = paths.data_dir;
    let cluster = resolver.get_maybe_default(options::CLUSTER, DEFAULT_CLUSTER.to_owned());
    resolver.finish()?;
    Ok(ServerSelector {
        database_dir: database_dir(&data_dir, &cluster.value, host),
        has_explicit_path: paths.pid_file.is_some() || !data_dir.is_default,
        pid_file: paths.pid_file.unwrap_or(data_dir.value.join(PID_FILE)),
        data_dir: data_dir.value,
        name: paths.name.configured(),
        cluster: cluster.configured(),
        run_dir: paths.run_dir,
    })
}

impl Resolver {
    pub(super) fn paths(&mut self, host: &HostInfo) -> Paths {
        let name = self.get_maybe_default(options::NAME, server_name(&host.host_name));
        let (base, is_temporary) = default_data_dir(host);
        if is_temporary && !self.is_set(options::DATA_DIR) {
            self.warn(format!(
                "neither XDG_DATA_HOME nor HOME is set; using the data directory {}, which may be \
                 deleted on reboot. Choose another with --data-dir",
                base.display()
            ));
        }

        // A named server gets its own subdirectory, so that it finds its data regardless of the
        // order in which servers start.
        let default_dir = if name.is_default {
            base
        } else {
            base.join(&name.value)
        };
        let data_dir = self.get_maybe_default(options::DATA_DIR, default_dir);
        let pid_file = self.get_maybe_default(options::PID_FILE, data_dir.value.join(PID_FILE));
        let default_run_dir =
            run_file::default_runtime_dir(host.runtime_dir.as_deref(), &host.temp_dir, host.uid);
        Paths {
            name,
            data_dir,
            pid_file: pid_file.configured(),
            run_dir: self.get_maybe_default(options::RUN_DIR, default_run_dir),
        }
    }
}

/// Returns the default data directory, if it is used and inside the system's temporary directory.
pub(super) fn temporary_dir(data_dir: &MaybeDefault<PathBuf>, host: &HostInfo) -> Option<PathBuf> {
    let (base, is_temporary) = default_data_dir(host);
    (is_temporary && data_dir.is_default).then_some(base)
}

/// Returns the default directory of a cluster's SQLite file, or `None` if `--data-dir` is set. The
/// directory depends only on the user and the cluster's name.
pub(super) fn database_dir(
    data_dir: &MaybeDefault<PathBuf>,
    cluster: &str,
    host: &HostInfo,
) -> Option<PathBuf> {
    let (base, _) = default_data_dir(host);
    let cluster = cluster.to_ascii_lowercase();
    // Server names cannot contain `@`, so this cannot collide with a server's subdirectory.
    let directory = if cluster == DEFAULT_CLUSTER {
        base
    } else {
        base.join(format!("@{cluster}"))
    };
    data_dir.is_default.then_some(directory)
}

/// Derives a server name from a host name, replacing invalid characters with `-` and dropping the
/// domain if the name is too long.
fn server_name(host_name: &str) -> String {
    let short = if host_name.len() > 32 {
        host_name.split('.').next().unwrap_or(host_name)
    } else {
        host_name
    };
    let sanitized = short.replace(|ch| ClientName::parse(&format!("x{ch}")).is_err(), "-");
    let trimmed = sanitized.trim_start_matches(|ch: char| !ch.is_ascii_alphanumeric() && ch != '_');
    let name: String = trimmed.chars().take(32).collect();
    let name = name.trim_end_matches(['-', '.']);
    if ClientName::parse(name).is_ok() {
        name.into()
    } else {
        "hubbub".into()
    }
}

/// Returns the default data directory and whether it is temporary.
fn default_data_dir(host: &HostInfo) -> (PathBuf, bool) {
    match &host.data_home {
        Some(data_home) => (data_home.join("hubbub"), false),
        None => (host.temp_dir.join(format!("hubbub-{}", host.uid)), true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_name_is_derived_from_host_name() {
        assert_eq!(server_name("alpha"), "alpha");
        assert_eq!(server_name("büro pc"), "b-ro-pc");
        assert_eq!(server_name("-.a."), "a");
        assert_eq!(server_name(&format!("web.{}", "d".repeat(40))), "web");
        assert_eq!(server_name(&"n".repeat(40)), "n".repeat(32));
        for unusable in ["", "---", "日本"] {
            assert_eq!(server_name(unusable), "hubbub");
        }
    }
}
