//! Starts the servers, and reads how much they have written.

use anyhow::Result;
use hubbub_tests::client::brokers::{Mqtt, packet, text};
use hubbub_tests::environment::postgres::Postgres;
use hubbub_tests::{Hub, Program, Socket, hub, port, prerequisite, wait};
use serde::Serialize;
use std::net::SocketAddr;
use tempfile::TempDir;

/// Hubbub's history limit per channel. The default would take much longer to fill.
pub(crate) const HISTORY_MESSAGES: usize = 600;

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Hubbub,
    HubbubPostgres,
    Mosquitto,
}

impl Kind {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Kind::Hubbub => "hubbubd, SQLite",
            Kind::HubbubPostgres => "hubbubd, PostgreSQL's WAL",
            Kind::Mosquitto => "mosquitto, persistence on",
        }
    }
}

/// A running MQTT server, which is stopped on drop.
pub(crate) enum Broker {
    Hubbub {
        hub: Box<Hub>,
        /// The database server and the URL of the database, or `None` for SQLite.
        postgres: Option<Box<(Postgres, String)>>,
    },
    Mosquitto {
        program: Box<Program>,
        addr: SocketAddr,
        _dir: TempDir,
    },
}

impl Broker {
    pub(crate) fn start(kind: Kind) -> Result<Broker> {
        if kind == Kind::Mosquitto {
            return start_mosquitto();
        }

        let limit = HISTORY_MESSAGES.to_string();
        let mut builder = hub::builder().args(["--history-messages", &limit]);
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

    /// Connects with MQTT 3.1.1, a clean session and no keep-alive.
    pub(crate) fn connect(&self) -> Mqtt {
        let socket = match self {
            Broker::Hubbub { hub, .. } => hub.socket(),
            Broker::Mosquitto { addr, .. } => {
                wait::until("Mosquitto to listen", || Socket::try_connect(*addr).ok())
            }
        };
        let mut client = Mqtt {
            socket,
            session_present: false,
            code: 0,
        };
        let connect = packet(0x10, &[&text("MQTT"), &[4, 2, 0, 0], &text("sensor")]);
        client.socket.send(connect);
        assert_eq!(client.expect(0x20), [0, 0], "the connection was refused");
        client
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
            Broker::Mosquitto { program, .. } => Ok(program.process().bytes_written_to_disk()),
        }
    }
}

pub(crate) fn is_mosquitto_installed() -> bool {
    hubbub_tests::process::third_party::find("mosquitto").is_some()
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
    Ok(Broker::Mosquitto {
        program: Box::new(Program::start(command)),
        addr,
        _dir: dir,
    })
}
