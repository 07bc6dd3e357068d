//! Protocols of older systems, for clients that still use them. Each translates between its own bytes and the hub's
//! commands and replies. Operations and services do the work, as for all other protocols. `docs/reference/legacy-protocols.md`
//! describes the bytes.

pub mod blob;
pub mod fleet;
pub mod persistent;
pub mod points;

use std::time::Duration;

/// How long to wait for the reply after a client has closed its side, if the protocol has no keepalive. A guess:
/// the longest work that does not have to wait for its turn. The old clients keep their side open, so most that
/// close it are gone.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
