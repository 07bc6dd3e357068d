//! Acts on the wills of MQTT clients that do not return after their server has stopped or crashed.
//!
//! A will lives in its connection. A crash loses it, and one that a stopping server publishes says
//! nothing about the device. A device that dies while the hub is down, as in a power cut, would thus
//! stay `online` for good. Each server therefore stores the wills that monitors would judge, and the
//! retained ones, which are published later (MQTT 5.0 §3.1.2.5).

use super::db;
use super::reading::Reading;
use super::readings::{Arrival, Readings};
use super::record;
use crate::context::{Result, Server, SqlResult};
use crate::mqtt::db::retained;
use crate::mqtt::db::sessions::WILLS;
use crate::paging::delivery::Wakeups;
use async_lock::Mutex;
use event_listener::Event;
use futures::future::select;
use hubbub_net::rt;
use hubbub_shared::encoding::Payload;
use hubbub_shared::protocol::limits::MAX_SHORT_TEXT_BYTES;
use hubbub_shared::{Timestamp, clock};
use hubbub_store::queue::{self, NewJob};
use hubbub_store::{HubLock, SqlExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The shortest time between two saves, for each [`BATCH`] of wills, because each save looks at all.
const SAVE_PAUSE: Duration = Duration::from_millis(50);
/// How often a server looks for the wills that others have left behind.
const ORPHAN_INTERVAL: Duration = Duration::from_secs(10);
/// How long any device may take to reconnect. After a power cut, its router must start first.
const RECONNECT_TIME: Duration = Duration::from_secs(300);
/// How long a connection lasts before its retained will is stored.
const MIN_STORED_AGE: Duration = Duration::from_secs(60);
/// The number of wills that one transaction stores.
const BATCH: usize = 500;

#[derive(Clone, PartialEq)]
struct Will {
    payload: String,
    wait_ms: i64,
    job: Option<Arc<str>>,
}

/// Wills by their channel.
type Wills = BTreeMap<String, Will>;

/// The wills of a server's clients that must outlive it.
pub struct StoredWills<'a> {
    server: &'a Server,
    wills: Wills,
    may_have_orphans: bool,
}

impl StoredWills<'_> {
    /// Returns `true` if the retained will of a connection of this `age` needs a job. A device that
    /// connects for each reading thus causes no writes, but one that returns replaces its orphan at once.
    pub fn needs_job(&self, age: Duration) -> bool {
        self.may_have_orphans || age >= MIN_STORED_AGE
    }

    /// Adds the will of a client, if a monitor has conditions on its channel, or it has a `job` for the
    /// queue [`WILLS`]. Once its server has gone, the client gets at least `wait` to return.
    pub fn add(
        &mut self,
        channel: &str,
        payload: Payload<'_>,
        wait: Duration,
        job: Option<Arc<str>>,
    ) {
        if payload.len() <= MAX_SHORT_TEXT_BYTES
            && (job.is_some() || is_judged(self.server, channel))
        {
            let will = Will {
                // PostgreSQL cannot store a NUL.
                payload: Reading::published(payload).text().replace('\0', ""),
                wait_ms: wait.as_millis() as i64,
                job,
            };
            self.wills.insert(channel.to_owned(), will);
        }
    }
}

fn is_judged(server: &Server, channel: &str) -> bool {
    let definitions = server.effects.monitors.get(channel);
    !definitions.conditions(channel).is_empty()
}

/// Keeps the database's copy of one server's wills up to date.
pub struct WillStore {
    server: Arc<Server>,
    /// What the database has. The lock keeps the saves in order.
    stored: Mutex<Wills>,
    changed: Event,
    may_have_orphans: AtomicBool,
}

impl WillStore {
    pub fn new(server: Arc<Server>) -> WillStore {
        WillStore {
            server,
            stored: Mutex::default(),
            changed: Event::new(),
            may_have_orphans: AtomicBool::new(false),
        }
    }

    /// Has the wills saved soon, because one for `channel` has come or gone.
    pub fn touch(&self, channel: &str, has_job: bool) {
        if has_job || is_judged(&self.server, channel) {
            self.changed.notify(1);
        }
    }

    /// Replaces the stored wills with those that `collect` adds. Fails with `storage`.
    pub async fn save(&self, collect: impl FnOnce(&mut StoredWills<'_>)) -> Result<()> {
        let server = &*self.server;
        if server.is_drill() || !server.has_shared_database() {
            return Ok(());
        }
        let mut stored = self.stored.lock().await;
        let mut current = StoredWills {
            server,
            wills: Wills::new(),
            may_have_orphans: self.may_have_orphans.load(Ordering::Relaxed),
        };
        collect(&mut current);
        if current.wills != *stored {
            write_changes(server, &stored, &current.wills).await?;
            *stored = current.wills;
        }
        Ok(())
    }

    /// Saves whenever a will or a monitor changes, and judges the wills that a server has left
    /// behind, until the server drains.
    pub async fn run(&self, collect: impl Fn(&mut StoredWills<'_>)) {
        let server = &self.server;
        let mut orphans = Orphans::new();
        let mut next_search = clock::now();
        while !server.broker.is_draining() {
            let monitors = &server.effects.monitors;
            let changed = select(self.changed.listen(), monitors.changed.listen());
            let is_saved = self.save(&collect).await.is_ok();
            if clock::now() >= next_search {
                orphans.search(server, is_saved).await;
                self.may_have_orphans
                    .store(orphans.may_exist, Ordering::Relaxed);
                next_search = rt::next_tick(ORPHAN_INTERVAL);
            }
            let batches = 1 + self.stored.lock().await.len() / BATCH;
            let pause_end = clock::now() + SAVE_PAUSE * batches as u32;
            rt::timeout_at(next_search, changed).await;
            rt::sleep(pause_end.saturating_duration_since(clock::now())).await;
        }
    }
}

/// A server's search for the wills of servers that have gone.
struct Orphans {
    peers: Vec<String>,
    /// Since when devices could have reconnected, and their servers have stored their wills.
    stable_since: Instant,
    may_exist: bool,
}

impl Orphans {
    fn new() -> Orphans {
        Orphans {
            peers: Vec::new(),
            stable_since: clock::now(),
            may_exist: true,
        }
    }

    /// Judges the orphans that are due. `is_saved` tells whether this server's own wills are stored.
    async fn search(&mut self, server: &Server, is_saved: bool) {
        if server.is_drill() || !server.has_shared_database() {
            return;
        }
        let last_peers = std::mem::replace(&mut self.peers, linked_peers(server));
        if self.peers != last_peers || !is_saved || !server.cluster.is_ready() {
            self.stable_since = clock::now();
            self.may_exist = true;
        }
        if self.may_exist {
            let may_judge = clock::since(self.stable_since) >= RECONNECT_TIME;
            let handled = handle_orphans(server, self.peers.clone(), may_judge).await;
            self.may_exist = handled.unwrap_or(true);
        }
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
async fn write_changes(server: &Server, old: &Wills, new: &Wills) -> Result<()> {
    let mut gone = Vec::from_iter(old.keys().filter(|key| !new.contains_key(*key)).cloned());
    let mut changed = Vec::new();
    for (channel, will) in new {
        if old.get(channel) != Some(will) {
            changed.push((channel.clone(), will.clone()));
        }
    }
    loop {
        let gone = std::mem::take(&mut gone);
        let batch = changed.split_off(changed.len().saturating_sub(BATCH));
        if gone.is_empty() && batch.is_empty() {
            return Ok(());
        }
        let peer = server.cluster.id.to_string();
        let write = server.store.transact_without_fsync(move |sql| {
            let sql = sql.lock_hub()?;
            let delete = "DELETE FROM monitor_will WHERE peer = $1 AND channel = ANY($2)";
            sql.send(delete, &[&peer, &gone])?;
            let upsert = "INSERT INTO monitor_will (channel, peer, payload, wait_ms, job)
                VALUES ($1, $2, $3, $4, $5) ON CONFLICT (channel)
                DO UPDATE SET peer = $2, payload = $3, wait_ms = $4, job = $5, orphaned_ms = NULL";
            for (channel, will) in &batch {
                let job = will.job.as_deref();
                sql.send(
                    upsert,
                    &[channel, &peer, &will.payload, &will.wait_ms, &job],
                )?;
            }
            Ok(())
        });
        write.await?;
    }
}

/// Notes the wills of the servers that are not `linked`. If it `may_judge`, also publishes or judges
/// those that are due, and deletes them. Returns `true` if any remain. Fails with `storage`.
async fn handle_orphans(server: &Server, linked: Vec<String>, may_judge: bool) -> Result<bool> {
    let cache = server.effects.monitors.clone();
    let delivery = server.delivery.clone();
    let write = server.store.transact_without_fsync(move |sql| {
        let sql = sql.lock_hub()?;
        let has_orphans = mark_orphans(sql, &linked)?;
        let mut wakeups = Wakeups::default();
        if has_orphans && may_judge {
            let mut by_channel = BTreeMap::<String, Readings>::new();
            for (channel, payload, job) in take_due_orphans(sql)? {
                // Monitors judge a published will like any other.
                if let Some(metadata) = &job {
                    let wills = queue::open(sql, WILLS)?;
                    let job = NewJob {
                        metadata,
                        ..NewJob::default()
                    };
                    queue::enqueue(sql, wills, &[job])?;
                    wakeups.add_queue(WILLS);
                    continue;
                }
                let definitions = cache.get(&channel);
                let conditions = definitions.conditions(&channel);
                let readings = by_channel.entry(channel.clone()).or_default();
                let mut reading = Reading::new(&payload);
                reading.is_will = true;
                readings.judge(&conditions, &reading, Arrival::now());
            }
            record::readings(sql, &cache, &delivery.liveness, &by_channel, &mut wakeups)?;
        }
        Ok((has_orphans, wakeups))
    });
    let (has_orphans, wakeups) = write.await?;
    server.delivery.wake(wakeups);
    Ok(has_orphans)
}

/// Marks exactly the wills of the servers that are not `linked`. Returns `true` if there are any.
fn mark_orphans(sql: &mut dyn HubLock, linked: &[String]) -> SqlResult<bool> {
    for update in [
        "UPDATE monitor_will SET orphaned_ms = now_ms()
            WHERE orphaned_ms IS NULL AND NOT (peer = ANY($1))",
        "UPDATE monitor_will SET orphaned_ms = NULL WHERE orphaned_ms IS NOT NULL AND peer = ANY($1)",
    ] {
        sql.execute(update, &[&linked])?;
    }
    let select = "SELECT EXISTS (SELECT 1 FROM monitor_will WHERE orphaned_ms IS NOT NULL)";
    sql.query_one(select, &[])
}

/// Deletes the orphans that are due. Returns the channel, the payload and the job of those whose device
/// has not reported since, as one does that connects only briefly.
fn take_due_orphans(sql: &mut dyn HubLock) -> SqlResult<Vec<(String, String, Option<String>)>> {
    // A server that is only cut off from this one still renews its entry in `peer`.
    let delete = "DELETE FROM monitor_will WHERE orphaned_ms + wait_ms <= now_ms()
            AND peer NOT IN (SELECT id FROM peer WHERE renewed_ms > now_ms() - 60000)
        RETURNING channel, payload, job, orphaned_ms";
    let orphans: Vec<(String, String, Option<String>, Timestamp)> = sql.query(delete, &[])?;
    let channels = Vec::from_iter(orphans.iter().map(|(channel, ..)| channel.clone()));
    let retained_at = retained::last_updates(sql, &channels)?;
    let mut due = Vec::new();
    for (channel, payload, job, orphaned_at) in orphans {
        let reported_at = db::find(sql, &channel)?.and_then(|row| row.state.success_at);
        // Without a job, the retained message may be the will itself, from a stopping server.
        let replaced_at = job.as_ref().and(retained_at.get(&channel).copied());
        if reported_at.max(replaced_at) < Some(orphaned_at) {
            due.push((channel, payload, job));
        }
    }
    Ok(due)
}
