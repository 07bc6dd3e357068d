//! Judges the wills of MQTT clients that do not return after their server has stopped or crashed.
//!
//! A will lives in its connection, so a device that dies while the hub is down, as in a power cut,
//! would stay `online` for good. Each server therefore keeps the wills that monitors would judge in
//! the database. They are only judged, and not published.

use super::reading::Reading;
use super::readings::{Arrival, Readings};
use super::record;
use crate::context::{Result, Server, SqlResult};
use crate::paging::delivery::Wakeups;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::encoding::Payload;
use hubbub_shared::protocol::limits::MAX_SHORT_TEXT_BYTES;
use hubbub_store::{HubLock, SqlExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often the stored wills follow the connections.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a device may take to reconnect. After a power cut, its router must start first.
const RECONNECT_TIME: Duration = Duration::from_secs(300);

/// The wills of a server's connected clients that monitors would judge.
pub struct MonitoredWills<'a> {
    server: &'a Server,
    by_channel: BTreeMap<String, String>,
}

impl MonitoredWills<'_> {
    /// Adds the will of a client, if a monitor has conditions on its channel.
    pub fn add(&mut self, channel: &str, payload: Payload<'_>) {
        let definitions = self.server.effects.monitors.get(channel);
        if payload.len() <= MAX_SHORT_TEXT_BYTES && !definitions.conditions(channel).is_empty() {
            // PostgreSQL cannot store a NUL.
            let text = Reading::published(payload).text().replace('\0', "");
            self.by_channel.insert(channel.to_owned(), text);
        }
    }
}

/// Stores the wills that `collect` adds, and judges those that a server has left behind, until the
/// server drains.
pub async fn watch_wills(server: Arc<Server>, collect: impl Fn(&mut MonitoredWills<'_>)) {
    let mut stored = BTreeMap::new();
    let mut peers = Vec::new();
    let mut judge_at = clock::now() + RECONNECT_TIME;
    loop {
        rt::sleep(SAVE_INTERVAL).await;
        // A hub that has never had a monitor need not look at its connections.
        if server.effects.monitors.etag() == 0 {
            continue;
        }
        let mut wills = MonitoredWills {
            server: &server,
            by_channel: BTreeMap::new(),
        };
        collect(&mut wills);
        // The connections that the hub closes to restart must keep their wills.
        if server.broker.is_draining() || server.is_drill() {
            return;
        }
        let current = wills.by_channel;
        let is_saved = current == stored || save(&server, &stored, &current).await.is_ok();
        if is_saved {
            stored = current;
        }

        let last_peers = std::mem::replace(&mut peers, linked_peers(&server));
        let is_stable = peers == last_peers && is_saved && server.cluster.is_ready();
        if is_stable && clock::now() < judge_at {
            continue;
        }
        // After a failure, the wills remain for the next time.
        if is_stable {
            let _ = judge_orphans(&server).await;
        }
        judge_at = clock::now() + RECONNECT_TIME;
    }
}

/// Returns the IDs of the runs of this server and of those that it has a link to, sorted.
fn linked_peers(server: &Server) -> Vec<String> {
    let peers = server.cluster.peers.all();
    let ids = peers.iter().map(|peer| peer.member.id);
    let mut ids = Vec::from_iter(ids.chain([server.cluster.id]).map(|id| id.to_string()));
    ids.sort_unstable();
    ids
}

/// Changes this server's wills from `old` to `new`. Fails with `storage`.
async fn save(
    server: &Server,
    old: &BTreeMap<String, String>,
    new: &BTreeMap<String, String>,
) -> Result<()> {
    let gone = Vec::from_iter(old.keys().filter(|key| !new.contains_key(*key)).cloned());
    let mut changed = new.clone();
    changed.retain(|channel, payload| old.get(channel) != Some(payload));
    let peer = server.cluster.id.to_string();
    let write = server.store.transact_without_fsync(move |sql| {
        let sql = sql.lock_hub()?;
        let delete = "DELETE FROM monitor_will WHERE peer = $1 AND channel = ANY($2)";
        sql.execute(delete, &[&peer, &gone])?;
        let upsert = "INSERT INTO monitor_will (channel, peer, payload) VALUES ($1, $2, $3)
            ON CONFLICT (channel) DO UPDATE SET peer = $2, payload = $3";
        for (channel, payload) in &changed {
            sql.execute(upsert, &[channel, &peer, payload])?;
        }
        Ok(())
    });
    write.await
}

/// Judges and deletes the wills of the servers that no longer run. Fails with `storage`.
async fn judge_orphans(server: &Server) -> Result<()> {
    let linked = linked_peers(server);
    let cache = server.effects.monitors.clone();
    let delivery = server.delivery.clone();
    let write = server.store.transact_without_fsync(move |sql| {
        let sql = sql.lock_hub()?;
        let mut by_channel = BTreeMap::<String, Readings>::new();
        for (channel, payload) in take_orphans(sql, &linked)? {
            let definitions = cache.get(&channel);
            let conditions = definitions.conditions(&channel);
            let readings = by_channel.entry(channel.clone()).or_default();
            readings.judge(&conditions, &Reading::new(&payload), Arrival::now());
        }
        let mut wakeups = Wakeups::default();
        record::readings(sql, &cache, &delivery.liveness, &by_channel, &mut wakeups)?;
        Ok(wakeups)
    });
    server.delivery.wake(write.await?);
    Ok(())
}

/// Deletes and returns the wills of the servers that are not `linked`, and have not renewed their
/// entry in `peer` for a minute. A server that is only cut off from this one still does.
fn take_orphans(sql: &mut dyn HubLock, linked: &[String]) -> SqlResult<Vec<(String, String)>> {
    let delete = "DELETE FROM monitor_will
        WHERE NOT (peer = ANY($1))
            AND peer NOT IN (SELECT id FROM peer WHERE renewed_ms > now_ms() - 60000)
        RETURNING channel, payload";
    sql.query(delete, &[&linked])
}
