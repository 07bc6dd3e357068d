//! Legacy protocols, supported for existing clients.
//!
//! Each module translates between its wire format and the hub's operations and services. The wire
//! formats are specified in `docs/reference/legacy-protocols.md`.

pub mod blob;
pub mod fleet;
pub mod persistent;
pub mod points;

use std::time::Duration;

/// How long the server waits for a service's reply after the client half-closes the connection.
/// These protocols have no keepalive with which to check that the client is still connected.
///
/// This is long enough for a request that does not wait for a worker. The clients written for these
/// protocols never half-close, so EOF usually means that the client has disconnected.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
