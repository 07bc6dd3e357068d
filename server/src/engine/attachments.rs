//! Attachments in the database: uploads within a budget, reads in chunks, and expiry. Callers authorize.

use super::Engine;
use crate::rt;
use crate::store::Store;
use bytes::Bytes;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{ClockMonitor, Now};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_store::repository::attachment::{self, NewAttachment};
use hubbub_store::{repository, Error, Sql};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use hubbub_store::repository::attachment::{Stored, CHUNK};

/// How long an attachment is stored unless it is evicted, in milliseconds.
pub const RETENTION_MS: i64 = 7 * 86_400_000;
/// The bytes that an attachment is charged at least: one database page.
pub const MIN_CHARGE: usize = 4 << 10;
/// The age at which an incomplete attachment is an orphan, in milliseconds. A guess: writing one takes a second.
const MAX_UPLOAD_MS: i64 = 10 * 60_000;
/// How often expired attachments are looked for. A guess.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// The attachments of the hub. All methods fail with `storage` if the database is unavailable.
pub struct Attachments {
    /// The bytes that all attachments may have together.
    pub budget: usize,
    store: Arc<Store>,
    /// Held while a chunk is written or purged, so that concurrent uploads do not make one group commit long.
    writing: futures::lock::Mutex<()>,
}

impl Attachments {
    /// Returns the attachments in an engine's database.
    pub fn new(engine: &Engine, budget: usize) -> Attachments {
        Attachments { budget, store: engine.store.clone(), writing: futures::lock::Mutex::new(()) }
    }

    /// Stores an attachment under a unique name, and returns when it expires, in milliseconds since the Unix epoch.
    ///
    /// It evicts the oldest attachments of `tenant` if necessary. If the future is dropped, the incomplete one expires.
    ///
    /// # Errors
    /// `too-large` if it exceeds the tenant's quota.
    pub async fn put(
        &self,
        name: String,
        filename: Option<String>,
        channel: Option<String>,
        content: Bytes,
        tenant: Tenant,
    ) -> Result<i64, Refusal> {
        let (budget, size) = (self.budget, content.len());
        let reserve = self.store.transact_relaxed(move |sql| {
            let (owner, charged) = (owner(tenant), size.max(MIN_CHARGE.min(budget)));
            let Some(victims) = victims(sql, tenant, charged, budget)? else { return Ok(None) };
            attachment::delete(sql, &victims)?;
            let (channel, created_ms) = (channel.as_deref(), repository::now_ms(sql)?);
            let new = NewAttachment {
                name: &name,
                filename: filename.as_deref(),
                channel,
                owner: &owner,
                created_ms,
                size,
                charged,
            };
            Ok(Some((attachment::create(sql, new)?, created_ms, attachment::needs_purge(sql)?)))
        });
        let Some((id, created_ms, needs_purge)) = reserve.await? else {
            return Err(Refusal::new(
                Code::TooLarge,
                "this file exceeds your storage quota; send a smaller one",
            ));
        };

        match self.write(id, content, needs_purge).await {
            Ok(true) => Ok(created_ms + RETENTION_MS),
            Ok(false) => Err(Refusal::new(
                Code::Storage,
                "the file was evicted or deleted during its upload; send it again",
            )),
            Err(refusal) => {
                // If this fails too, the attachment expires.
                drop(self.store.transact_relaxed(move |sql| attachment::delete(sql, &[id])));
                Err(refusal)
            }
        }
    }

    /// Looks an attachment up for the tenant with this id.
    pub async fn find(&self, name: String, tenant: u64) -> Result<Option<Stored>, Refusal> {
        self.store.query(tenant, move |sql| attachment::find(sql, &name, RETENTION_MS)).await
    }

    /// Reads from `offset` to the end of its chunk for the tenant with this id. Returns `None` if there is no such byte.
    pub async fn read(&self, id: i64, offset: usize, tenant: u64) -> Result<Option<Bytes>, Refusal> {
        let skipped = offset % CHUNK;
        let chunk =
            self.store.query(tenant, move |sql| attachment::read_chunk(sql, id, offset - skipped)).await?;
        Ok(chunk.filter(|chunk| skipped < chunk.len()).map(|chunk| Bytes::from(chunk).slice(skipped..)))
    }

    /// Removes expired, orphaned and deleted attachments for as long as the server runs. Writes only if there are any.
    pub async fn clean_up(&self) {
        let mut clock = None;
        loop {
            let read = self.store.query(Tenant::default().id, |sql| {
                let expired = attachment::expired(sql, RETENTION_MS, MAX_UPLOAD_MS)?;
                Ok((expired, attachment::needs_purge(sql)?, repository::now_ms(sql)?))
            });
            if let Ok((mut expired, needs_purge, now_ms)) = read.await {
                // The database's clock decides, and it may be on another machine.
                let now = Now { instant: Instant::now(), unix_ms: now_ms };
                if !clock.get_or_insert_with(|| ClockMonitor::new(now)).is_steady(now) {
                    expired.clear();
                }
                if (needs_purge || !expired.is_empty()) && self.remove(expired).await.is_ok() {
                    // There may be more. The pause also lets another server finish with the rows that it has locked.
                    rt::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            }
            rt::sleep(CLEANUP_INTERVAL).await;
        }
    }

    /// Writes all chunks, and completes the attachment. Returns false if it was deleted in the meantime.
    async fn write(&self, id: i64, content: Bytes, needs_purge: bool) -> Result<bool, Refusal> {
        // Deleted attachments count towards no quota, so they go first.
        if needs_purge {
            self.purge().await?;
        }
        for offset in (0..content.len()).step_by(CHUNK) {
            let chunk = content.slice(offset..content.len().min(offset + CHUNK));
            let _turn = self.writing.lock().await;
            if !self
                .store
                .transact_relaxed(move |sql| attachment::write_chunk(sql, id, offset, &chunk))
                .await?
            {
                return Ok(false);
            }
        }
        // This fsync also covers the chunks, which precede it in the log.
        self.store.transact(move |sql| attachment::complete(sql, id)).await
    }

    async fn remove(&self, ids: Vec<i64>) -> Result<(), Refusal> {
        self.store.transact_relaxed(move |sql| attachment::delete(sql, &ids)).await?;
        self.purge().await
    }

    async fn purge(&self) -> Result<(), Refusal> {
        loop {
            let _turn = self.writing.lock().await;
            if !self.store.transact_relaxed(|sql| attachment::purge(sql)).await? {
                return Ok(());
            }
        }
    }
}

/// Returns the owner that a tenant's attachments are charged to. All unlimited tenants share one.
pub fn owner(tenant: Tenant) -> String {
    if tenant.is_limited() { tenant } else { Tenant::default() }.to_string()
}

/// Selects the oldest attachments of `tenant` whose eviction makes room for `bytes` more. Only unlimited tenants go on to
/// those of others. Returns `None` if that would not be enough.
fn victims(
    sql: &mut dyn Sql,
    tenant: Tenant,
    bytes: usize,
    budget: usize,
) -> Result<Option<Vec<i64>>, Error> {
    let owner = owner(tenant);
    let (used, held) = (attachment::lock_usage(sql)?, attachment::usage(sql, &owner)?);
    let fits = |freed: usize| {
        let used = used.saturating_sub(freed);
        used + bytes <= budget && tenant.may_hold(held.saturating_sub(freed) + bytes, used, budget)
    };
    if !fits(if tenant.is_limited() { held } else { used }) {
        return Ok(None);
    }

    let (mut victims, mut freed) = (Vec::new(), 0);
    let sources = [attachment::oldest_of, attachment::oldest_of_others];
    for next_page in &sources[..if tenant.is_limited() { 1 } else { 2 }] {
        let mut after = (i64::MIN, 0);
        while !fits(freed) {
            let page = next_page(sql, &owner, after)?;
            let Some(last) = page.last() else { break };
            after = last.cursor;
            for candidate in page {
                if !fits(freed) {
                    victims.push(candidate.cursor.1);
                    freed += candidate.charged;
                }
            }
        }
    }
    Ok(fits(freed).then_some(victims))
}
