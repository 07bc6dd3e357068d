//! What a running server tells other processes on its machine: the format of the ready file, and of the run file by
//! which servers, `hubbubd` and `hubbub` find it. Protocol. Nothing here reads or writes files; each program does
//! that itself.

use crate::names::ClientName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The longest run file, in bytes. It holds a few addresses and two paths, which the system limits to 4 KiB each.
pub const MAX_RUN_FILE_BYTES: usize = 64 << 10;
/// How many entries of a run folder are read. A guess: far more servers than a machine has cores.
pub const MAX_RUN_FILES: usize = 4096;
/// The extension of run files. The run's uuid comes before it.
pub const RUN_FILE_SUFFIX: &str = ".json";

/// A server that accepts clients: the format of the ready file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReadyInfo {
    /// The process id.
    pub pid: u32,
    /// The server's name.
    pub name: String,
    /// The id of this run, as messages carry it.
    pub origin: String,
    /// Where clients connect. The port is the real one, even if it was configured as 0.
    pub client_addr: SocketAddr,
    /// Where other servers connect, over TCP and UDP.
    pub peer_addr: Option<SocketAddr>,
    /// The listeners of older systems, by name.
    #[serde(rename = "doors")]
    pub legacy: BTreeMap<String, SocketAddr>,
    /// The first port of each protocol that has ports of its own.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<String, SocketAddr>,
    /// The file with the certificate for clients that connect over TLS, if they may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<PathBuf>,
    /// The database: the absolute path of an SQLite file, a PostgreSQL address without its password, or `memory`. `None`
    /// in a cluster that shares no database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
}

/// A running server: the format of the run file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunFile {
    /// The uuid of the run. The file is named after it.
    pub id: String,
    /// The server's cluster.
    pub cluster: String,
    /// The content of the ready file.
    #[serde(flatten)]
    pub ready: ReadyInfo,
    /// Its data folder, as an absolute path.
    pub data_dir: PathBuf,
    /// Its pid file, as an absolute path.
    pub pid_file: PathBuf,
}

impl ReadyInfo {
    /// One line of JSON.
    pub fn to_json(&self) -> Vec<u8> {
        to_json_line(self)
    }
}

impl RunFile {
    /// One line of JSON. The paths have to be UTF-8.
    pub fn to_json(&self) -> Vec<u8> {
        to_json_line(self)
    }

    /// Parses a run file. The error says what is wrong with it.
    pub fn parse(id: &str, content: &[u8]) -> Result<RunFile, String> {
        if content.len() > MAX_RUN_FILE_BYTES {
            return Err(format!("it is over {MAX_RUN_FILE_BYTES} bytes"));
        }
        let file: RunFile = serde_json::from_slice(content).map_err(|error| error.to_string())?;
        if file.id != id {
            return Err("it is about another run than its name says".into());
        }
        for name in [&file.ready.name, &file.cluster] {
            ClientName::parse(name).map_err(|error| error.message.into_owned())?;
        }
        if !file.data_dir.is_absolute() || !file.pid_file.is_absolute() {
            return Err("its paths are not absolute".into());
        }
        Ok(file)
    }
}

fn to_json_line(value: &impl Serialize) -> Vec<u8> {
    let mut json = serde_json::to_vec(value).expect("names, addresses and paths of UTF-8 become JSON");
    json.push(b'\n');
    json
}

/// The file in the data folder with the operator token.
pub const TOKEN_FILE: &str = "operator.token";
/// The data folder of the server that the Debian package runs as a service. Programs look there, too.
pub const SERVICE_DATA_DIR: &str = "/var/lib/hubbub";

/// The default run folder: in the user's runtime folder if there is one, otherwise in the temporary folder.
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
             \"peer_addr\":\"127.0.0.1:7412\",\"doors\":{},\"data_dir\":\"/d\",\
             \"pid_file\":\"/d/hubbubd.pid\"}\n"
        );
        assert_eq!(RunFile::parse("0192", json.as_bytes()), Ok(example()));
    }

    #[test]
    fn invalid_run_files_are_rejected() {
        let parse_error = |change: &dyn Fn(&mut RunFile)| {
            let mut file = example();
            change(&mut file);
            RunFile::parse("0192", &file.to_json()).expect_err("it is wrong")
        };
        assert!(parse_error(&|file| file.id = "0193".into()).contains("another run"));
        assert!(parse_error(&|file| file.ready.name = "a b".into()).contains("a b"));
        assert!(parse_error(&|file| file.cluster = "\u{1b}[2J".into()).contains("1 to 32"));
        assert!(parse_error(&|file| file.data_dir = "d".into()).contains("absolute"));
        assert!(RunFile::parse("0192", b"").is_err() && RunFile::parse("0192", b"{}").is_err());
        assert!(RunFile::parse("0192", &vec![b' '; MAX_RUN_FILE_BYTES + 1]).is_err());
    }

    #[test]
    fn runtime_dir_falls_back_to_temp_dir() {
        let temp = Path::new("/tmp");
        assert_eq!(default_runtime_dir(Some(Path::new("/run/user/7")), temp, 7), Path::new("/run/user/7/hubbub"));
        assert_eq!(default_runtime_dir(None, temp, 7), Path::new("/tmp/hubbub-run-7"));
    }
}
