//! The file descriptors and the memory that all checks share, so that targets which hang or flood
//! starve neither the rest of the hub nor the checks of healthy targets.

use crate::Sender;
use async_lock::{Semaphore, SemaphoreGuardArc};
use rustix::process::{Resource, getrlimit};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The descriptors that a hub needs for its listeners, its database and its log.
const RESERVED_DESCRIPTORS: u64 = 64;
/// The fewest and the most descriptors that checks get, whatever the process's limit.
const MIN_DESCRIPTORS: u64 = 8;
const MAX_DESCRIPTORS: u64 = 1 << 16;
/// The memory for large bodies. Decompressors have as much again.
const MEMORY_BYTES: usize = 64 << 20;

/// The resources of all checks.
pub(crate) struct Budget {
    /// A permit for each running check, which covers its first descriptor.
    checks: Arc<Semaphore>,
    /// Limits how many of those permits go to targets that hang.
    hanging_checks: Arc<Semaphore>,
    /// The descriptors for trying several addresses of a host at once.
    pub(super) spare_sockets: Pool,
    /// The bytes of bodies.
    pub(crate) memory: Pool,
    /// The bytes of the windows of Brotli and Zstandard, which are reserved whole.
    pub(super) windows: Pool,
}

impl Budget {
    /// Returns a budget of half the descriptors that this process could give to clients.
    pub(crate) fn of_process() -> Budget {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let half = limit.saturating_sub(RESERVED_DESCRIPTORS) / 2;
        Budget::new(half.clamp(MIN_DESCRIPTORS, MAX_DESCRIPTORS) as usize)
    }

    pub(crate) fn new(descriptors: usize) -> Budget {
        let spare = descriptors / 8;
        let checks = descriptors - spare;
        Budget {
            checks: Arc::new(Semaphore::new(checks)),
            hanging_checks: Arc::new(Semaphore::new(checks * 3 / 4)),
            spare_sockets: Pool::new(spare),
            memory: Pool::new(MEMORY_BYTES),
            windows: Pool::new(MEMORY_BYTES),
        }
    }
}

/// What is known about a target before it is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prognosis {
    /// It has answered or failed promptly, or has not been checked yet.
    Prompt,
    /// Its last check has waited in vain.
    Hanging,
}

/// The right to run one check. Drop it when the check has ended.
#[must_use]
pub struct CheckPermit {
    _check: SemaphoreGuardArc,
    _hanging: Option<SemaphoreGuardArc>,
}

impl Sender {
    /// Waits until there is a descriptor for a [check](Sender::check). Targets that hang leave a
    /// quarter of them to the others.
    pub async fn admit_check(&self, prognosis: Prognosis) -> CheckPermit {
        let budget = &self.probe_budget;
        let hanging = match prognosis {
            Prognosis::Prompt => None,
            Prognosis::Hanging => Some(budget.hanging_checks.acquire_arc().await),
        };
        CheckPermit {
            _check: budget.checks.acquire_arc().await,
            _hanging: hanging,
        }
    }
}

/// A resource for which nobody waits, because checks that already hold some would deadlock.
pub(crate) struct Pool {
    free: AtomicUsize,
}

impl Pool {
    pub(super) fn new(size: usize) -> Pool {
        Pool { free: size.into() }
    }

    /// Returns an empty share.
    pub(crate) fn share(&self) -> Share<'_> {
        Share {
            pool: self,
            size: 0,
        }
    }
}

/// A part of a [`Pool`], which returns to it on drop.
pub(crate) struct Share<'a> {
    pool: &'a Pool,
    size: usize,
}

impl Share<'_> {
    /// Makes the share at least `size` large. Returns `false` if the pool lacks that much.
    pub(crate) fn grow_to(&mut self, size: usize) -> bool {
        let missing = size.saturating_sub(self.size);
        let take = |free: usize| free.checked_sub(missing);
        let has_grown = self.pool.free.try_update(Relaxed, Relaxed, take).is_ok();
        if has_grown {
            self.size += missing;
        }
        has_grown
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.pool.free.fetch_add(self.size, Relaxed);
    }
}
