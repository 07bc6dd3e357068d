//! Identifies one start of a server.

use crate::timestamp::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use uuid::Uuid;

/// Identifies a server from its start until it exits. A restarted server has a new one.
///
/// It is a UUIDv7 (RFC 9562), so a later start has a greater ID. Its text is the hyphenated form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RunId(Uuid);

impl RunId {
    /// All zeros, which no server has.
    pub const NIL: RunId = RunId(Uuid::nil());

    /// Generates the ID of a server that starts now.
    pub fn generate() -> RunId {
        RunId(Uuid::now_v7())
    }

    /// Converts from the big-endian integer value of the UUID.
    pub const fn from_u128(value: u128) -> RunId {
        RunId(Uuid::from_u128(value))
    }

    /// Returns the big-endian integer value of the UUID.
    pub const fn as_u128(self) -> u128 {
        self.0.as_u128()
    }

    /// Returns the 16 bytes of the UUID.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        self.0.as_bytes()
    }

    /// Returns the time of the start, or `None` if the ID is not a UUIDv7.
    pub fn started_at(self) -> Option<Timestamp> {
        let at = Timestamp::from_unix_ms((self.as_u128() >> 80) as i64); // 48 bits
        (self.0.get_version_num() == 7).then_some(at)
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for RunId {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<RunId, uuid::Error> {
        text.parse().map(RunId)
    }
}
