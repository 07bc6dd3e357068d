//! Creates a [`Server`] without protocols, listeners or feature tasks, for tests.

mod inert;

pub use inert::inert_server;

use hubbub_app::{Server, ServerConfig};
use hubbub_auth::operator::OperatorToken;
use hubbub_auth::{AccessControl, AnonymousPolicy};
use hubbub_broker::Now;
use hubbub_cluster::LocalServer;
use hubbub_shared::RunId;
use hubbub_store::Sqlite;
use std::sync::Arc;
use std::time::Duration;

/// Returns the configuration of a server that admits anonymous clients and shares no database.
pub fn config(name: &str) -> ServerConfig {
    let token = OperatorToken::generate().expect("failed to generate a random token");
    ServerConfig {
        local: LocalServer {
            name: name.to_owned(),
            id: RunId::generate(),
            started: Now::read(),
            client_addr: ([127, 0, 0, 1], 7411).into(),
            nats_addr: None,
            tls: None,
            peer_timeout: Duration::from_secs(1),
        },
        access: AccessControl::new(token, AnonymousPolicy::Open),
        limits: Default::default(),
        retention: Default::default(),
        has_shared_database: false,
        marker: None,
        workers: 1,
        invitation_defaults: Default::default(),
        oidc: None,
        delivery: Default::default(),
    }
}

/// Creates a server with an in-memory database. Its threads run until the process exits.
pub fn server(config: ServerConfig) -> Arc<Server> {
    let database = Sqlite::in_memory(1 << 24).expect("SQLite creates the schema");
    Server::new(config, Box::new(database)).expect("an empty database is readable")
}
