//! Attachment storage: chunked uploads and reads, quotas, eviction and expiry.
//!
//! Authorization is the caller's responsibility.

pub(crate) mod db;
mod lifetime;
pub(crate) mod quota;

use self::lifetime::Check;
use self::quota::{FileUsage, select_victims};
use bytes::Bytes;
use futures::future::BoxFuture;
use hubbub_auth::random_secret;
use hubbub_broker::quota::{Tenant, exceeded};
use hubbub_broker::{ClockMonitor, Now};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::encoding::lossy;
use hubbub_shared::message::notification::Attachment;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_ATTACHMENT_BYTES, MAX_INCOMPLETE_UPLOAD_BYTES};
use hubbub_store::Store;
use hubbub_store::messages::retention::purge_attachments;
use parking_lot::Mutex;
use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;
use std::time::Duration;

pub use db::{CHUNK_BYTES, StoredAttachment};
pub use lifetime::UNUSED_LIFETIME_MS;

/// Minimum quota charge per attachment, in bytes (one database page).
pub const MIN_CHARGE: usize = 4 << 10;
/// Time without a new chunk after which an incomplete upload is considered abandoned, in
/// milliseconds. Given the chunk size, an upload must average at least 437 bytes per second.
pub const UPLOAD_IDLE_TIMEOUT_MS: i64 = 10 * 60_000;
/// Interval between scans for expired attachments.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum length of a stored file name in bytes, matching common file systems.
pub const MAX_FILENAME_BYTES: usize = 255;
/// The media type of a file whose content is not recognized.
pub const UNKNOWN_TYPE: &str = "application/octet-stream";

/// Tells the admins that [kept](lifetime) attachments are about to be evicted.
pub(crate) type EvictionWarning = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// The hub's attachment store. All methods fail with `storage` if the database is unavailable.
pub struct Attachments {
    /// Maximum total size of all attachments, in bytes.
    pub budget: u64,
    store: Arc<Store>,
    warn: EvictionWarning,
    /// Serializes chunk writes and purges. The database writer batches queued writes into one
    /// transaction, which concurrent uploads would otherwise make very large.
    write_lock: futures::lock::Mutex<()>,
    /// Bytes written by this server's incomplete uploads, by tenant ID.
    in_flight_bytes: Mutex<HashMap<u64, usize>>,
}

/// The channel, tenant and base URL of a new attachment.
#[derive(Clone, Copy)]
pub struct UploadTarget<'a> {
    /// The channel whose deletion also deletes the file. `None` for a file that is sent to a user.
    pub channel: Option<&'a str>,
    /// The tenant whose quota the file is charged to.
    pub tenant: Tenant,
    /// The start of the download URL, without a trailing slash.
    pub base_url: &'a str,
}

/// An upload in progress. Its data is deleted if it is dropped before [`Upload::accept`], and
/// expires if the server crashes.
///
/// Only that method evicts other attachments, so an upload that is aborted, or whose message is
/// rejected, never displaces another file.
pub struct Upload {
    attachments: Arc<Attachments>,
    name: String,
    /// The description for a message, without the size.
    description: Attachment,
    tenant: Tenant,
    id: i64,
    /// Bytes reserved in [`Attachments::in_flight_bytes`].
    written: usize,
    /// The size of the file in bytes, once it is finished.
    size: usize,
    is_accepted: bool,
}

impl Attachments {
    /// Creates an attachment store of at most `budget` bytes in `store`.
    pub(crate) fn new(store: &Arc<Store>, budget: u64, warn: EvictionWarning) -> Attachments {
        Attachments {
            budget,
            store: store.clone(),
            warn,
            write_lock: futures::lock::Mutex::new(()),
            in_flight_bytes: Mutex::default(),
        }
    }

    /// Fails with `too-large` if an attachment of `size` bytes would exceed the tenant's quota,
    /// even after evictions.
    pub async fn check_quota(&self, tenant: Tenant, size: usize) -> Result<(), ProtocolError> {
        let budget = self.budget;
        let fits = self.store.query(tenant.id, move |sql| {
            let total_bytes = db::total_usage(sql)?;
            Ok(FileUsage::read(sql, tenant, total_bytes, budget)?.fits_after_eviction(size))
        });
        fits.await?.then_some(()).ok_or_else(over_quota_error)
    }

    /// Starts an upload. `given_name` is the sender's name for the file, and may be empty.
    /// `first_chunk` determines the media type, and must still be written.
    pub async fn begin(
        self: &Arc<Self>,
        given_name: &str,
        first_chunk: Bytes,
        target: UploadTarget<'_>,
    ) -> Result<Upload, ProtocolError> {
        let (media_type, extension) = rt::unblock(move || sniff(&first_chunk)).await;
        let name = format!("{}.{extension}", random_secret()?);
        let filename = (!given_name.is_empty()).then(|| {
            // Keep the end of an overlong name, which has the extension.
            let start = given_name.len().saturating_sub(MAX_FILENAME_BYTES);
            given_name[given_name.ceil_char_boundary(start)..].replace(char::is_control, "")
        });
        let description = Attachment {
            name: if given_name.is_empty() {
                format!("attachment.{extension}")
            } else {
                given_name.to_owned()
            },
            url: format!("{}/file/{name}", target.base_url),
            media_type: Some(media_type.to_owned()),
            size: None,
            expires: None,
        };
        let channel = target.channel.map(str::to_owned);
        let tenant = target.tenant;

        // Create the `Upload` first. Its `Drop` deletes the row even if this future is canceled.
        let mut upload = Upload {
            attachments: self.clone(),
            name: name.clone(),
            description,
            tenant,
            id: 0,
            written: 0,
            size: 0,
            is_accepted: false,
        };
        let create = self.store.transact_without_fsync(move |sql| {
            let id = db::create(sql, &name, filename.as_deref(), channel.as_deref(), tenant)?;
            Ok((id, db::needs_purge(sql)?))
        });
        let (id, needs_purge) = create.await?;
        upload.id = id;

        // The chunks of deleted attachments occupy space until they are purged, but count toward no
        // quota. Purge them before adding more.
        if needs_purge {
            self.purge().await?;
        }
        Ok(upload)
    }

    /// Stores a file that is in memory. Call [`Upload::accept`] to keep it. Fails like
    /// [`Upload::write`], and with `too-large` above [`MAX_ATTACHMENT_BYTES`].
    pub async fn store(
        self: &Arc<Self>,
        given_name: &str,
        mut content: Bytes,
        target: UploadTarget<'_>,
    ) -> Result<(Attachment, Upload), ProtocolError> {
        if content.len() > MAX_ATTACHMENT_BYTES {
            let message = format!("a file may have at most {} MiB", MAX_ATTACHMENT_BYTES >> 20);
            return Err(ProtocolError::new(Code::TooLarge, message));
        }
        self.check_quota(target.tenant, content.len()).await?;

        let first_chunk = content.slice(..content.len().min(CHUNK_BYTES));
        let mut upload = self.begin(given_name, first_chunk, target).await?;
        while content.len() > CHUNK_BYTES {
            upload.write(content.split_to(CHUNK_BYTES)).await?;
        }
        Ok((upload.finish(content).await?, upload))
    }

    /// Deletes an attachment in the background. If that fails, the attachment remains until it
    /// expires.
    fn discard(self: &Arc<Self>, name: String) {
        let deleted = self
            .store
            .transact_without_fsync(move |sql| db::delete_by_name(sql, &name));
        let this = self.clone();
        rt::spawn(async move {
            if deleted.await.is_ok() {
                let _ = this.purge().await;
            }
        });
    }

    /// Looks up an attachment by name. The query is charged to `tenant`.
    pub async fn find(
        &self,
        name: String,
        tenant: u64,
    ) -> Result<Option<StoredAttachment>, ProtocolError> {
        self.store
            .query(tenant, move |sql| db::find(sql, &name))
            .await
    }

    /// Reads from `offset` to the end of the chunk that contains it. Returns `None` if `offset` is
    /// past the end. The query is charged to `tenant`.
    pub async fn read(
        &self,
        id: i64,
        offset: usize,
        tenant: u64,
    ) -> Result<Option<Bytes>, ProtocolError> {
        let skipped = offset % CHUNK_BYTES;
        let read = self
            .store
            .scan(tenant, move |sql| db::read_chunk(sql, id, offset - skipped));
        let chunk = read.await?.unwrap_or_default();
        Ok((skipped < chunk.len()).then(|| Bytes::from(chunk).slice(skipped..)))
    }

    /// Periodically removes expired, abandoned and deleted attachments. Performs no writes while
    /// no attachment is due for a check. Never returns.
    pub async fn run_cleanup(&self) {
        let mut clock = None;
        loop {
            let read = self.store.query(Tenant::default().id, |sql| {
                let now = hubbub_store::now(sql)?;
                let abandoned = db::abandoned(sql, UPLOAD_IDLE_TIMEOUT_MS)?;
                let checks = lifetime::check_due(sql, now)?;
                Ok((abandoned, checks, db::needs_purge(sql)?, now))
            });
            if let Ok((mut abandoned, mut checks, needs_purge, wall)) = read.await {
                // Expiry uses the database's clock, which may be on another machine. Expire nothing
                // if that clock has jumped recently.
                let now = Now {
                    instant: clock::now(),
                    wall,
                };
                let clock = clock.get_or_insert_with(|| ClockMonitor::new(now));
                if !clock.is_steady(now) {
                    abandoned.clear();
                    checks.retain(|check| !check.has_expired());
                }
                let has_work = needs_purge || !abandoned.is_empty() || !checks.is_empty();
                if has_work && self.clean(abandoned, checks).await.is_ok() {
                    // More may remain. The pause also lets other servers release the rows that they
                    // have locked.
                    rt::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            }
            rt::sleep(CLEANUP_INTERVAL).await;
        }
    }

    async fn clean(&self, abandoned: Vec<i64>, checks: Vec<Check>) -> Result<(), ProtocolError> {
        let write = self.store.transact_without_fsync(move |sql| {
            lifetime::apply(sql, &checks)?;
            db::delete(sql, &abandoned)
        });
        write.await?;
        self.purge().await
    }

    /// Frees the chunks of deleted attachments.
    async fn purge(&self) -> Result<(), ProtocolError> {
        loop {
            let _guard = self.write_lock.lock().await;
            let has_more = self
                .store
                .transact_without_fsync(|sql| purge_attachments(sql));
            if !has_more.await? {
                return Ok(());
            }
        }
    }
}

impl Upload {
    /// Appends exactly [`CHUNK_BYTES`] bytes.
    ///
    /// # Errors
    ///
    /// Fails with `too-large` if the attachment exceeds the tenant's quota, and with `too-many` if
    /// concurrent uploads exceed their limit.
    pub async fn write(&mut self, chunk: Bytes) -> Result<(), ProtocolError> {
        debug_assert_eq!(chunk.len(), CHUNK_BYTES);
        let offset = self.written;
        self.reserve(chunk.len())?;

        let Upload { id, tenant, .. } = *self;
        let budget = self.attachments.budget;
        let store = &self.attachments.store;
        let _guard = self.attachments.write_lock.lock().await;
        // Return the error as a value. This transaction has no savepoint, so a refusal would roll
        // back the whole group commit.
        let write = store.transact_without_fsync(move |sql| {
            if !FileUsage::lock(sql, tenant, budget)?.fits_after_eviction(offset + chunk.len()) {
                return Ok(Some(over_quota_error()));
            }
            db::touch(sql, id)?;
            let is_written = db::write_chunk(sql, id, offset, &chunk)?;
            Ok((!is_written).then(upload_deleted_error))
        });
        write.await?.map_or(Ok(()), Err)
    }

    /// Appends the final chunk of at most [`CHUNK_BYTES`] bytes and makes the attachment visible.
    /// Returns the value for a message's `attachment` header.
    ///
    /// # Errors
    ///
    /// Fails with `too-large` if the attachment exceeds the tenant's quota.
    pub async fn finish(&mut self, last_chunk: Bytes) -> Result<Attachment, ProtocolError> {
        let Upload { id, tenant, .. } = *self;
        let budget = self.attachments.budget;
        let store = &self.attachments.store;
        let offset = self.written;
        let size = offset + last_chunk.len();
        if !last_chunk.is_empty() {
            let _guard = self.attachments.write_lock.lock().await;
            // Lock the usage row before the attachment row. A deletion locks them in the same
            // order, which prevents a deadlock.
            let write = store.transact_without_fsync(move |sql| {
                db::lock_usage(sql)?;
                db::write_chunk(sql, id, offset, &last_chunk)
            });
            if !write.await? {
                return Err(upload_deleted_error());
            }
        }

        // The chunks were committed without an fsync. This commit syncs them too, because they
        // precede it in the write-ahead log.
        let complete = store.transact(move |sql| {
            if !FileUsage::lock(sql, tenant, budget)?.fits_after_eviction(size) {
                return Err(over_quota_error().into());
            }
            if !db::complete(sql, id, size)? {
                return Err(upload_deleted_error().into());
            }
            Ok(())
        });
        self.size = size;
        complete.await?;
        Ok(Attachment {
            size: Some(size as u64),
            ..self.description.clone()
        })
    }

    /// Keeps a finished attachment and charges it to the tenant, evicting the tenant's oldest
    /// attachments if necessary.
    ///
    /// This cannot fail, because a message may already refer to the file. If the database is
    /// unavailable, the file stays uncharged until it expires. If another tenant has taken the space
    /// since [`Upload::finish`], the file exceeds the quota.
    pub async fn accept(mut self) {
        self.is_accepted = true;
        let Upload {
            id, tenant, size, ..
        } = self;
        let Attachments {
            budget,
            ref store,
            ref warn,
            ..
        } = *self.attachments;
        // Returns whether it has evicted anything, or `None` if the admins must be warned first.
        let charge = |has_warned: bool| {
            store.transact_without_fsync(move |sql| {
                let usage = FileUsage::lock(sql, tenant, budget)?;
                let victims = select_victims(sql, usage, size)?;
                if victims.has_kept && !has_warned {
                    return Ok(None);
                }
                if db::set_charge(sql, id, usage.charge(size))? {
                    db::delete(sql, &victims.ids)?;
                }
                Ok(Some(!victims.ids.is_empty()))
            })
        };
        let mut has_evicted = charge(false).await;
        if let Ok(None) = has_evicted {
            warn().await;
            has_evicted = charge(true).await;
        }
        if let Ok(Some(true)) = has_evicted {
            // If this fails, the next upload or cleanup pass does the purge.
            let _ = self.attachments.purge().await;
        }
    }

    /// Reserves `bytes` from the tenant's share of [`MAX_INCOMPLETE_UPLOAD_BYTES`].
    fn reserve(&mut self, bytes: usize) -> Result<(), ProtocolError> {
        let mut in_flight_bytes = self.attachments.in_flight_bytes.lock();
        let capacity = (MAX_INCOMPLETE_UPLOAD_BYTES as u64).min(self.attachments.budget) as usize;
        let used: usize = in_flight_bytes.values().sum();
        let tenant_total = in_flight_bytes.get(&self.tenant.id).unwrap_or(&0) + bytes;
        // Exclude the tenant's own usage, so that a single file can use its entire quota.
        let used_by_others = used + bytes - tenant_total;

        if used + bytes > capacity || !self.tenant.may_hold(tenant_total, used_by_others, capacity)
        {
            // If this is the only upload in progress, a retry would fail too, so report the file as
            // too large.
            return Err(if used == self.written {
                over_quota_error()
            } else {
                exceeded("concurrent uploads")
            });
        }

        in_flight_bytes.insert(self.tenant.id, tenant_total);
        self.written += bytes;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let in_flight_bytes = &self.attachments.in_flight_bytes;
        if let Entry::Occupied(mut entry) = in_flight_bytes.lock().entry(self.tenant.id) {
            *entry.get_mut() -= self.written;
            if *entry.get() == 0 {
                entry.remove();
            }
        }
        if !self.is_accepted {
            self.attachments.discard(std::mem::take(&mut self.name));
        }
    }
}

/// Detects the media type and the file extension of a file from its first chunk.
fn sniff(first_chunk: &[u8]) -> (&'static str, &'static str) {
    match infer::get(first_chunk) {
        Some(kind) => (kind.mime_type(), kind.extension()),
        None if lossy::is_binary(first_chunk) => (UNKNOWN_TYPE, "bin"),
        None => ("text/plain", "txt"),
    }
}

fn over_quota_error() -> ProtocolError {
    ProtocolError::new(
        Code::TooLarge,
        "the file exceeds your storage quota; upload a smaller one",
    )
}

fn upload_deleted_error() -> ProtocolError {
    ProtocolError::new(
        Code::Storage,
        "the upload timed out or the file was deleted; upload it again",
    )
}
