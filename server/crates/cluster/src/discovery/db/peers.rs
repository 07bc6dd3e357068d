//! The registry of running servers, and the secret with which they authenticate each other.
//!
//! Each server registers its run ID at startup. Peers admit a server only if they find that ID in
//! their own database. A server that uses a restored copy of the database therefore cannot join,
//! even though it has the secret.

use hubbub_shared::Timestamp;
use hubbub_store::{Error, FromRow, Row, Sql, SqlExt};
use std::time::Duration;

/// How often a server that has peers renews its row.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// How long a server's row remains if the server does not renew it.
const EXPIRY_MS: i64 = 300_000;
/// How long servers accept a new secret before they start authenticating with it themselves. All
/// servers must have read it by then.
pub const ROTATION_DELAY: Duration = Duration::from_secs(5);
/// How long the previous secret remains valid after [`ROTATION_DELAY`].
pub const ROTATION_OVERLAP: Duration = Duration::from_secs(30);

/// A running server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerRow {
    /// The run ID, a UUID.
    pub id: String,
    pub name: String,
    /// The address on which the server accepts connections from its peers, as `IP:PORT`.
    pub address: String,
    /// The time of the last renewal. Ignored by [`register`].
    pub renewed_at: Timestamp,
}

impl PeerRow {
    /// Returns `true` if the server has not missed a renewal by `now`.
    pub(crate) fn is_fresh(&self, now: Timestamp) -> bool {
        now.since(self.renewed_at) < RENEW_INTERVAL * 3 / 2
    }
}

/// Adds or renews a server's row.
pub fn register(sql: &mut dyn Sql, peer: &PeerRow) -> Result<(), Error> {
    let upsert = "INSERT INTO peer (id, name, address, renewed_ms) VALUES ($1, $2, $3, now_ms())
        ON CONFLICT (id) DO UPDATE SET renewed_ms = excluded.renewed_ms";
    sql.execute(upsert, &[&peer.id, &peer.name, &peer.address])
        .map(drop)
}

/// Deletes a server's row.
pub fn unregister(sql: &mut dyn Sql, id: &str) -> Result<(), Error> {
    sql.execute("DELETE FROM peer WHERE id = $1", &[&id])
        .map(drop)
}

/// Deletes the rows that have not been renewed for five minutes.
pub fn expire(sql: &mut dyn Sql) -> Result<(), Error> {
    let delete = "DELETE FROM peer WHERE renewed_ms < now_ms() - $1";
    sql.execute(delete, &[&EXPIRY_MS]).map(drop)
}

/// Returns all registered servers.
pub fn list(sql: &mut dyn Sql) -> Result<Vec<PeerRow>, Error> {
    let select = "SELECT id, name, address, renewed_ms FROM peer";
    sql.query(select, &[])
}

/// Returns the currently valid secrets, starting with the one to use for new connections.
pub fn secrets(sql: &mut dyn Sql) -> Result<Vec<String>, Error> {
    let select = "SELECT secret
        FROM cluster_secret
        WHERE active_ms >= (SELECT coalesce(max(active_ms), 0) FROM cluster_secret
            WHERE active_ms <= now_ms() - $1)
        ORDER BY active_ms <= now_ms() DESC, active_ms DESC";
    sql.query(select, &[&ROTATION_OVERLAP])
}

/// Starts rotating to a new secret, which completes after [`ROTATION_DELAY`] plus
/// [`ROTATION_OVERLAP`].
pub fn rotate_secret(sql: &mut dyn Sql, secret: &str) -> Result<(), Error> {
    let accepted = secrets(sql)?;
    let delete = "DELETE FROM cluster_secret WHERE NOT (secret = ANY($1))";
    sql.execute(delete, &[&accepted])?;
    let insert = "INSERT INTO cluster_secret (secret, active_ms) VALUES ($1, now_ms() + $2)";
    sql.execute(insert, &[&secret, &ROTATION_DELAY]).map(drop)
}

impl FromRow for PeerRow {
    fn from_row(row: &mut Row) -> Result<PeerRow, Error> {
        Ok(PeerRow {
            id: row.take("id")?,
            name: row.take("name")?,
            address: row.take("address")?,
            renewed_at: row.take("renewed_ms")?,
        })
    }
}
