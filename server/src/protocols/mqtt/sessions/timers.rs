//! Wills, and the durable timers that publish delayed ones and expire sessions. Any server claims a timer.

use super::super::message::{self, Terms};
use super::super::record::{PendingWill, Will};
use super::{Mqtt, Runtime};
use crate::engine::Hint;
use crate::operations::{Caller, Receipt};
use crate::rt;
use futures::future::{join_all, FutureExt};
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Batch, Now};
use hubbub_shared::names::ClientName;
use hubbub_shared::refusal::Refusal;
use hubbub_store::repository::queue::{Claim, Lease};
use hubbub_store::repository::sessions::{self, Timer};
use std::sync::Arc;
use std::time::Duration;

/// The timers that are claimed at once. The lease is a guess at the longest outage that should not repeat a will.
const CLAIM: Claim = Claim { jobs: 128, bytes: 1 << 20, lease: Duration::from_secs(30) };

impl Mqtt {
    pub(super) fn start_timers(self: &Arc<Self>, runtime: &Runtime) {
        let (this, engine, writer) = (self.clone(), runtime.engine.clone(), runtime.writer.clone());
        rt::spawn(async move {
            let consumer = engine.queue(sessions::TIMERS).consumer();
            loop {
                let jobs = consumer.claim(CLAIM).await;
                // The links may be closed already, so these are left to another server.
                if writer.hub.is_draining() {
                    let _ = consumer.nack(jobs.iter().map(|job| job.lease).collect(), Duration::ZERO).await;
                    return;
                }
                let (mut batch, mut commits, mut dropped) = (Batch::new(Now::read()), Vec::new(), Vec::new());
                for job in jobs {
                    let lease = job.lease;
                    match Timer::of(&job) {
                        Timer::Expiry(id) => {
                            let expired =
                                engine.store.transact_relaxed(move |sql| sessions::expire(sql, id, lease));
                            commits.push(expired.map(drop).boxed());
                        }
                        Timer::Will(text) => {
                            let will = serde_json::from_str(text).ok();
                            match will.and_then(|will| this.publish_will(will, Some(lease), &mut batch)) {
                                Some(receipt) => commits.push(receipt.map(drop).boxed()),
                                None => dropped.push(lease),
                            }
                        }
                    }
                    writer.pace(&mut batch).await;
                }
                writer.finish(batch).await;

                // A timer whose commit fails is claimed again when its lease expires.
                join_all(commits).await;
                let _ = consumer.ack(dropped).await;
                engine.hints.announce(Hint::Sessions);
            }
        });
    }

    /// Publishes a will, and completes its timer. Returns `None` if its client may no longer publish it.
    pub(super) fn publish_will(
        &self,
        pending: PendingWill,
        timer: Option<Lease>,
        batch: &mut Batch,
    ) -> Option<Receipt> {
        let PendingWill { will, name, principal, ip, owner } = pending;
        let Will { channel, mut draft, expiry_s, .. } = *will;
        let (server, now_ms, owner) =
            (&self.server, batch.now.unix_ms, Tenant::parse(&owner).unwrap_or_default());
        message::expire(&mut draft, expiry_s, now_ms);
        let is_retained = Terms::of(draft.headers.as_deref()).retain;

        let publish = || -> Result<Receipt, Refusal> {
            let login = Arc::new(server.access.login(principal));
            server.access.standing(&login, ip, now_ms)?;
            let caller = Caller::deferred(ClientName::parse(&name)?, login, &server.access, now_ms)?;
            if is_retained {
                self.retained.check(owner, &channel, &draft)?;
            }
            server.publish_item(&caller, &channel, draft.item(), timer, batch)
        };
        let receipt = publish().inspect_err(|refusal| self.log(&name, refusal, batch)).ok()?;
        if is_retained {
            self.retained.set(owner, &channel, draft, None);
        }
        Some(receipt)
    }
}
