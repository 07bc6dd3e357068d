//! The formats of the ready file and the run file.
//!
//! A server writes both files so that peers and command-line tools on the same machine can discover
//! it. The *ready file* signals that the server accepts clients. The *run file* has the same
//! fields, plus the server's cluster name and paths. It is named after the run ID, which is unique
//! to each start of a server.
//!
//! This module performs no I/O.

use crate::names::ClientName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The maximum size of a run file. It holds only a few addresses and paths, each at most 4 KiB
/// long.
pub const MAX_RUN_FILE_BYTES: usize = 64 << 10;
/// The maximum number of entries read from a runtime directory.
pub const MAX_RUN_FILES: usize = 4096;
/// The suffix of a run file's name, which follows the run ID.
pub const RUN_FILE_SUFFIX: &str = ".json";

/// The file in the runtime directory that holds the cluster name of the server that last listened
/// on the default port. It outlives that server, so that clients can find the rest of its cluster.
pub const DEFAULT_CLUSTER_FILE: &str = "default-cluster";

/// The copy of the ready file in the data directory, which says whose operator token is there.
pub const SERVER_FILE: &str = "server.json";

/// The contents of the ready file, which a server writes once it accepts clients.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReadyInfo {
    /// The process id.
    pub pid: u32,
    /// The server's name.
    pub name: String,
    /// The `origin` field of the messages that the server accepts. It changes at every start.
    pub origin: String,
    /// The bound address of the client listener, with the actual port if 0 was configured.
    pub client_addr: SocketAddr,
    /// The TCP and UDP address that peers connect to.
    pub peer_addr: Option<SocketAddr>,
    /// The addresses of the legacy listeners, by protocol name.
    pub legacy: BTreeMap<String, SocketAddr>,
    /// The addresses of single-protocol listeners, by protocol name. If a protocol has several,
    /// only the first is listed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<String, SocketAddr>,
    /// The path of the server's certificate, if TLS is enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<PathBuf>,
    /// The database: the absolute path of an SQLite file, a PostgreSQL address without its
    /// password, or `memory`. `None` in a cluster that shares no database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
}

/// The contents of a run file, which advertises a running server in the runtime directory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunFile {
    /// The server's run ID, which is also the stem of the file name.
    pub id: String,
    /// The name of the server's cluster.
    pub cluster: String,
    /// The fields shared with the ready file.
    #[serde(flatten)]
    pub ready: ReadyInfo,
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
    /// The absolute path of the pid file.
    pub pid_file: PathBuf,
}

impl ReadyInfo {
    /// Serializes the ready file as one line of JSON.
    pub fn to_json(&self) -> Vec<u8> {
        to_json_line(self)
    }
}

impl RunFile {
    /// Serializes the run file as one line of JSON. Panics if a path is not UTF-8.
    pub fn to_json(&self) -> Vec<u8> {
        to_json_line(self)
    }

    /// Parses and validates a run file. `id` is the run ID from its file name.
    pub fn parse(id: &str, content: &[u8]) -> Result<RunFile, String> {
        if content.len() > MAX_RUN_FILE_BYTES {
            return Err(format!("file exceeds {MAX_RUN_FILE_BYTES} bytes"));
        }

        let file: RunFile = serde_json::from_slice(content).map_err(|error| error.to_string())?;
        if file.id != id {
            return Err("run ID does not match the file name".into());
        }
        for name in [&file.ready.name, &file.cluster] {
            ClientName::parse(name).map_err(|error| error.message.into_owned())?;
        }
        if !file.data_dir.is_absolute() || !file.pid_file.is_absolute() {
            return Err("paths must be absolute".into());
        }
        Ok(file)
    }
}

fn to_json_line(value: &impl Serialize) -> Vec<u8> {
    let mut json = serde_json::to_vec(value).expect("paths must be UTF-8");
    json.push(b'\n');
    json
}

/// The name of the file in the data directory that holds the operator token, which grants admin
/// access.
pub const TOKEN_FILE: &str = "operator.token";
/// The default name of the pid file, in the data directory.
pub const PID_FILE: &str = "hubbubd.pid";
/// The data directory of the service installed by the Debian package. Command-line tools also
/// search it.
pub const SERVICE_DATA_DIR: &str = "/var/lib/hubbub";

/// Returns the default runtime directory: under the user's `runtime` directory if there is one,
/// otherwise under `temp`.
pub fn default_runtime_dir(runtime: Option<&Path>, temp: &Path, uid: u32) -> PathBuf {
    match runtime {
        Some(runtime) => runtime.join("hubbub"),
        None => temp.join(format!("hubbub-run-{uid}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> RunFile {
        RunFile {
            id: "0192".into(),
            cluster: "hubbub".into(),
            ready: ReadyInfo {
                pid: 7,
                name: "alpha".into(),
                origin: "alpha-3f2a9c".into(),
                client_addr: SocketAddr::from(([127, 0, 0, 1], 7411)),
                peer_addr: Some(SocketAddr::from(([127, 0, 0, 1], 7412))),
                legacy: BTreeMap::new(),
                ports: Default::default(),
                tls: None,
                database: None,
            },
            data_dir: "/d".into(),
            pid_file: "/d/hubbubd.pid".into(),
        }
    }

    #[test]
    fn run_file_is_flat_json_object() {
        let json = String::from_utf8(example().to_json()).expect("JSON is UTF-8");
        assert_eq!(
            json,
            "{\"id\":\"0192\",\"cluster\":\"hubbub\",\"pid\":7,\"name\":\"alpha\",\
             \"origin\":\"alpha-3f2a9c\",\"client_addr\":\"127.0.0.1:7411\",\
             \"peer_addr\":\"127.0.0.1:7412\",\"legacy\":{},\"data_dir\":\"/d\",\
             \"pid_file\":\"/d/hubbubd.pid\"}\n"
        );
        assert_eq!(RunFile::parse("0192", json.as_bytes()), Ok(example()));
    }

    #[test]
    fn invalid_run_files_are_rejected() {
        let parse_error = |change: &dyn Fn(&mut RunFile)| {
            let mut file = example();
            change(&mut file);
            RunFile::parse("0192", &file.to_json()).expect_err("invalid run file")
        };
        assert!(parse_error(&|file| file.id = "0193".into()).contains("does not match"));
        assert!(parse_error(&|file| file.ready.name = "a b".into()).contains("a b"));
        assert!(parse_error(&|file| file.cluster = "\u{1b}[2J".into()).contains("1 to 32"));
        assert!(parse_error(&|file| file.data_dir = "d".into()).contains("absolute"));
        assert!(RunFile::parse("0192", b"").is_err() && RunFile::parse("0192", b"{}").is_err());
        assert!(RunFile::parse("0192", &vec![b' '; MAX_RUN_FILE_BYTES + 1]).is_err());
    }

    #[test]
    fn runtime_dir_falls_back_to_temp_dir() {
        let temp = Path::new("/tmp");
        assert_eq!(
            default_runtime_dir(Some(Path::new("/run/user/7")), temp, 7),
            Path::new("/run/user/7/hubbub")
        );
        assert_eq!(
            default_runtime_dir(None, temp, 7),
            Path::new("/tmp/hubbub-run-7")
        );
    }
}
