//! Starts the servers, and reads how much they have written.

use crate::workload::Workload;
use anyhow::{Context, Result};
use hubbub_benches::{peers, server};
use hubbub_tests::client::brokers::{Mqtt, packet, text};
use hubbub_tests::environment::postgres::Postgres;
use hubbub_tests::{Hub, Program, Socket, hub, port, prerequisite, wait};
use serde::Serialize;
use std::net::SocketAddr;
use std::path::Path;
use tempfile::TempDir;

/// Hubbub's history limit per channel, except in the workloads that measure saving. The default would
/// take much longer to fill.
pub(crate) const HISTORY_MESSAGES: usize = 600;

const NTFY: &str = "ntfy-sqlite";

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Hubbub,
    HubbubPostgres,
    /// The build that `--before` names.
    Before,
    Mosquitto,
    Ntfy,
}

impl Kind {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Kind::Hubbub => "hubbubd, SQLite",
            Kind::HubbubPostgres => "hubbubd, PostgreSQL's WAL",
            Kind::Before => "older hubbubd, SQLite",
            Kind::Mosquitto => "mosquitto, persistence on",
            Kind::Ntfy => "ntfy, SQLite cache",
        }
    }

    pub(crate) fn supports(self, workload: Workload) -> bool {
        match self {
            Kind::Mosquitto => workload != Workload::Post,
            Kind::Ntfy => workload == Workload::Post,
            Kind::Hubbub | Kind::HubbubPostgres | Kind::Before => true,
        }
    }
}

/// A publisher's connection.
pub(crate) enum Client {
    Mqtt(Mqtt),
    Http(Socket),
}

impl Client {
    /// Waits until the server has processed all publishes.
    pub(crate) fn sync(&mut self) {
        if let Client::Mqtt(client) = self {
            client.assert_no_packets();
        }
    }
}

/// A running server, which is stopped on drop.
pub(crate) enum Broker {
    Hubbub {
        hub: Box<Hub>,
        /// The database server and the URL of the database, or `None` for SQLite.
        postgres: Option<Box<(Postgres, String)>>,
    },
    Peer {
        program: Box<Program>,
        addr: SocketAddr,
        _dir: TempDir,
    },
}

impl Broker {
    /// Starts a server. `before` is the executable of [`Kind::Before`].
    pub(crate) fn start(kind: Kind, workload: Workload, before: Option<&Path>) -> Result<Broker> {
        let mut builder = match kind {
            Kind::Mosquitto => return start_mosquitto(),
            Kind::Ntfy => return start_ntfy(),
            Kind::Hubbub | Kind::HubbubPostgres => hub::builder(),
            Kind::Before => {
                let before = before.context("--before is missing")?.canonicalize()?;
                // A wrapper's first argument is the current build, which `shift` discards.
                let script = r#"shift && exec "$0" "$@""#;
                hub::builder().wrapper(["sh", "-c", script, &before.to_string_lossy()])
            }
        };
        if !workload.measures_saving() {
            builder = builder.args(["--history-messages", &HISTORY_MESSAGES.to_string()]);
        }

        let mut postgres = None;
        if kind == Kind::HubbubPostgres {
            // All databases of a server share its write-ahead log.
            let server = Postgres::start(&[]);
            let url = server.create_database();
            builder = builder.args(["--store", &url]);
            postgres = Some(Box::new((server, url)));
        }
        let hub = Box::new(builder.try_start().map_err(anyhow::Error::msg)?);
        Ok(Broker::Hubbub { hub, postgres })
    }

    /// Connects over HTTP, or with MQTT 3.1.1, a clean session and no keep-alive.
    pub(crate) fn connect(&self, workload: Workload) -> Client {
        let socket = match self {
            Broker::Hubbub { hub, .. } => hub.socket(),
            Broker::Peer { addr, .. } => {
                wait::until("the server to listen", || Socket::try_connect(*addr).ok())
            }
        };
        if workload == Workload::Post {
            return Client::Http(socket);
        }

        let mut client = Mqtt {
            socket,
            session_present: false,
            code: 0,
        };
        let connect = packet(0x10, &[&text("MQTT"), &[4, 2, 0, 0], &text("sensor")]);
        client.socket.send(connect);
        assert_eq!(client.expect(0x20), [0, 0], "the connection was refused");
        Client::Mqtt(client)
    }

    /// Returns the bytes written so far: to disk or, for PostgreSQL, to its write-ahead log.
    pub(crate) fn bytes_written(&self) -> Result<u64> {
        match self {
            Broker::Hubbub {
                postgres: Some(postgres),
                ..
            } => {
                let (server, url) = &**postgres;
                let position = server.sql(url, "SELECT pg_current_wal_insert_lsn() - '0/0'");
                Ok(position.trim().parse()?)
            }
            Broker::Hubbub { hub, .. } => Ok(hub.process().bytes_written_to_disk()),
            Broker::Peer { program, .. } => Ok(program.process().bytes_written_to_disk()),
        }
    }
}

pub(crate) fn is_mosquitto_installed() -> bool {
    hubbub_tests::process::third_party::find("mosquitto").is_some()
}

pub(crate) fn is_ntfy_installed() -> bool {
    server::find(peers::peer(NTFY)).is_ok()
}

fn start_ntfy() -> Result<Broker> {
    let dir = tempfile::tempdir()?;
    let (addr, program) = server::start_peer(NTFY, dir.path())?;
    Ok(Broker::Peer {
        program: Box::new(program),
        addr,
        _dir: dir,
    })
}

fn start_mosquitto() -> Result<Broker> {
    let dir = tempfile::tempdir()?;
    let addr = port::reserve();
    let config = format!(
        "user root\nallow_anonymous true\nlog_dest none\npersistence true\n\
         persistence_location {}/\nlistener {} {}\n",
        dir.path().display(),
        addr.port(),
        addr.ip()
    );
    let path = dir.path().join("mosquitto.conf");
    std::fs::write(&path, config)?;

    let mut command = prerequisite::program("mosquitto");
    command.arg("-c").arg(path);
    Ok(Broker::Peer {
        program: Box::new(Program::start(command)),
        addr,
        _dir: dir,
    })
}
