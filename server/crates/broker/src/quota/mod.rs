//! Per-tenant quotas. A tenant is an account, or the network of an anonymous client.
//!
//! A connection's [`Quota`] issues a [`QuotaPermit`], an RAII guard, for each shared resource that
//! the connection uses. Dropping the permit releases the resource. Data in the database outlives the
//! process, so it is stored with its [`Tenant`] instead of holding a permit.
//!
//! The server decides which tenant a connection belongs to; this module only counts. No other
//! module's lock is acquired while one of its locks is held.
//!
//! Rate limits use token buckets. Daily and hourly quotas, and log lines, are counted in fixed windows.

pub(crate) mod log_limit;
pub mod memory;
mod provisional;
mod rate;
mod window;

pub use hubbub_shared::tenant::{Tenant, Tier, network, site};
pub use provisional::{ProvisionalConnections, ProvisionalSlot};
pub use rate::{RateLimiter, TenantLimits};
pub use window::WindowQuota;

use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{
    Limits, MAX_CONTACT_TEST_THREADS, MAX_GROUPS_PER_CHANNEL, MAX_STREAM_FILTERS,
};
use parking_lot::Mutex;
use std::collections::hash_map::{Entry, HashMap, RandomState};
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;
use std::time::Instant;

/// The number of sockets reserved for admins and for logins in progress is `--max-clients` divided
/// by this number.
const RESERVED_SOCKETS_DIVISOR: usize = 32;

/// A resource that the clients of one server share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Resource {
    /// Open connections, limited by `--user-connections`.
    Connections,
    /// Open sockets, limited by `--max-clients`. A closed connection counts until its socket is
    /// dropped.
    Sockets,
    /// Distinct channels that are subscribed to or created, and therefore cannot be evicted.
    Channels,
    /// Distinct groups on one channel or pattern. The value is the hash of that channel or pattern.
    Groups(u64),
    /// Distinct filters of HTTP streams.
    Filters,
    /// Bytes held by subscriptions, services, pending requests and incomplete input.
    Memory,
    /// Threads that are sending tests and verification codes to contact methods.
    ContactTests,
}

/// Tracks the resource usage of all tenants on one server.
pub struct Quotas {
    limits: Limits,
    tenant_limits: TenantLimits,
    hasher: RandomState,
    usage: Mutex<ResourceUsage>,
    rates: Mutex<HashMap<u64, Arc<RateLimiter>>>,
}

impl Quotas {
    pub fn new(limits: Limits, tenant_limits: TenantLimits) -> Arc<Quotas> {
        Arc::new(Quotas {
            limits,
            tenant_limits,
            hasher: RandomState::default(),
            usage: Mutex::default(),
            rates: Mutex::default(),
        })
    }

    /// Returns the handle through which `tenant` is charged.
    pub fn for_tenant(self: &Arc<Self>, tenant: Tenant, now: Instant) -> Quota {
        let has_rate = self.tenant_limits.messages > 0 || self.tenant_limits.bytes > 0;
        // The default tenant is the operator, who is not rate-limited.
        let rate = (has_rate && tenant != Tenant::default()).then(|| {
            self.rate_limiter(tenant.id, now, || RateLimiter::new(self.tenant_limits, now))
        });
        Quota {
            tenant,
            rate,
            quotas: self.clone(),
        }
    }

    /// Like [`Quotas::for_tenant`], with the rate limiter of one of the tenant's senders, such as a
    /// token.
    pub fn for_sender(self: &Arc<Self>, tenant: Tenant, sender: impl Hash, now: Instant) -> Quota {
        let mut quota = self.for_tenant(tenant, now);
        quota.rate = quota.rate.map(|shared| {
            let key = self.hasher.hash_one((tenant.id, sender));
            self.rate_limiter(key, now, || RateLimiter::for_sender(shared, now))
        });
        quota
    }

    /// Returns the rate limiter with this key, or else a `new` one.
    fn rate_limiter(
        &self,
        key: u64,
        now: Instant,
        new: impl FnOnce() -> RateLimiter,
    ) -> Arc<RateLimiter> {
        let mut rates = self.rates.lock();
        if rates.len() == rates.capacity() {
            rates.retain(|_, rate| Arc::strong_count(rate) > 1 || !rate.is_idle(now));
            // Double the capacity, so that the scan above runs rarely.
            let live = rates.len();
            rates.reserve(live);
        }
        rates.entry(key).or_insert_with(|| new().into()).clone()
    }

    /// Charges a tenant's rate limit for messages that the hub writes on its behalf. This never
    /// fails; instead, the tenant's next messages are rejected for longer.
    pub fn charge(self: &Arc<Self>, tenant: Tenant, messages: usize, bytes: usize, now: Instant) {
        if let Some(rate) = &self.for_tenant(tenant, now).rate {
            rate.charge(messages as u64, bytes as u64, now);
        }
    }

    /// Charges a shared item that was already granted, possibly by another server. Unlike
    /// [`Quota::acquire_shared`], this succeeds even if it exceeds the quota.
    pub fn record_shared(
        self: &Arc<Self>,
        tenant: Tenant,
        resource: Resource,
        item: impl Hash,
    ) -> QuotaPermit {
        if !tenant.is_limited() {
            return QuotaPermit::default();
        }
        let item = Some(self.hasher.hash_one(item));
        Charge {
            quotas: self.clone(),
            tenant: tenant.id,
            resource,
            amount: 1,
            item,
        }
        .apply(&mut self.usage.lock())
    }

    /// Checks that the tenant's usage of a resource may grow to `requested`. `used` is the current
    /// usage of all tenants together.
    fn check(
        &self,
        tenant: Tenant,
        resource: Resource,
        requested: usize,
        used: usize,
    ) -> Result<(), ProtocolError> {
        let max_clients = self.limits.max_clients;
        let connections = self.tenant_limits.connections as usize;
        let reserved = max_clients.div_ceil(RESERVED_SOCKETS_DIVISOR);
        let sockets = max_clients - reserved.min(max_clients / 2);
        let fits = |capacity| tenant.may_hold(requested, used, capacity);
        let (is_allowed, description) = match resource {
            Resource::Connections => (requested <= connections, "connections"),
            // With `--user-connections`, that limit replaces the usual fair share, so that one
            // account can connect a large number of devices.
            Resource::Sockets if connections > 0 && tenant.is_limited() => (
                (used as u64) < tenant.usable_capacity(sockets as u64)
                    && requested <= connections + sockets / 4,
                "connections",
            ),
            Resource::Sockets => (fits(sockets), "connections"),
            Resource::Channels => (fits(self.limits.max_channels), "channels"),
            Resource::Groups(_) => (fits(MAX_GROUPS_PER_CHANNEL), "groups on this channel"),
            Resource::Filters => (fits(MAX_STREAM_FILTERS), "stream filters"),
            Resource::ContactTests => (fits(MAX_CONTACT_TEST_THREADS), "tests in progress"),
            Resource::Memory => (
                fits(self.limits.max_memory / 2),
                "memory for subscriptions, services, requests and input",
            ),
        };
        if is_allowed {
            return Ok(());
        }
        Err(exceeded(description))
    }
}

/// Returns the `too-many` error for an exhausted quota.
pub fn exceeded(description: &str) -> ProtocolError {
    ProtocolError::new(
        Code::TooMany,
        format!("quota exceeded for {description}; release some or contact an admin"),
    )
}

/// The handle through which one tenant's usage is charged.
#[derive(Clone)]
pub struct Quota {
    /// The tenant that is charged.
    pub tenant: Tenant,
    /// The tenant's rate limiter, if `--user-messages` or `--user-bytes` applies.
    pub rate: Option<Arc<RateLimiter>>,
    quotas: Arc<Quotas>,
}

impl Quota {
    /// Reserves `amount` units of a resource. Fails with `too-many` if that exceeds the quota.
    pub fn acquire(&self, resource: Resource, amount: usize) -> Result<QuotaPermit, ProtocolError> {
        self.charge(resource, amount, None)
    }

    /// Reserves a shared item, such as a channel. The item counts once toward the quota, no matter
    /// how many permits it has. Fails with `too-many` if the quota would be exceeded.
    pub fn acquire_shared(
        &self,
        resource: Resource,
        item: impl Hash,
    ) -> Result<QuotaPermit, ProtocolError> {
        self.charge(resource, 1, Some(self.quotas.hasher.hash_one(item)))
    }

    /// Reserves a slot for a group on a pattern. Fails with `too-many` if that exceeds the quota.
    pub fn acquire_group(&self, pattern: &str, group: &str) -> Result<QuotaPermit, ProtocolError> {
        let pattern = self.quotas.hasher.hash_one(pattern);
        self.acquire_shared(Resource::Groups(pattern), group)
    }

    fn charge(
        &self,
        resource: Resource,
        amount: usize,
        item: Option<u64>,
    ) -> Result<QuotaPermit, ProtocolError> {
        let quotas = &self.quotas;
        let tenant = self.tenant;
        let is_counted = match resource {
            Resource::Connections => {
                quotas.tenant_limits.connections > 0 && tenant != Tenant::default()
            }
            Resource::Sockets | Resource::Filters => true,
            Resource::Channels
            | Resource::Groups(_)
            | Resource::Memory
            | Resource::ContactTests => tenant.is_limited(),
        };
        if !is_counted {
            return Ok(QuotaPermit::default());
        }

        let this_tenant = Some(tenant.id);
        let all_tenants = None;
        let mut usage = quotas.usage.lock();
        let has_item = |tenant_id| item.is_some() && usage.get((tenant_id, resource, item)) > 0;
        if !has_item(this_tenant) {
            // If another tenant already holds the item, sharing it needs no free capacity.
            let used = if has_item(all_tenants) {
                0
            } else {
                usage.get((all_tenants, resource, None))
            };
            let requested = usage.get((this_tenant, resource, None)) + amount;
            quotas.check(tenant, resource, requested, used)?;
        }
        Ok(Charge {
            quotas: quotas.clone(),
            tenant: tenant.id,
            resource,
            amount,
            item,
        }
        .apply(&mut usage))
    }
}

/// A charge against a quota, released when its last clone is dropped. The default charges nothing.
#[derive(Clone, Default)]
#[must_use]
pub struct QuotaPermit {
    _charge: Option<Arc<Charge>>,
}

impl std::fmt::Debug for QuotaPermit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("QuotaPermit").finish_non_exhaustive()
    }
}

struct Charge {
    quotas: Arc<Quotas>,
    tenant: u64,
    resource: Resource,
    amount: usize,
    item: Option<u64>,
}

impl Charge {
    fn apply(self, usage: &mut ResourceUsage) -> QuotaPermit {
        // Update both the tenant's counters and the totals. A shared item counts only for its first
        // permit.
        for tenant_id in [Some(self.tenant), None] {
            if self.item.is_none() || usage.add((tenant_id, self.resource, self.item), 1) == 1 {
                usage.add((tenant_id, self.resource, None), self.amount);
            }
        }
        QuotaPermit {
            _charge: Some(Arc::new(self)),
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut usage = self.quotas.usage.lock();
        for tenant_id in [Some(self.tenant), None] {
            if self.item.is_none() || usage.subtract((tenant_id, self.resource, self.item), 1) == 0
            {
                usage.subtract((tenant_id, self.resource, None), self.amount);
            }
        }
    }
}

/// Identifies a counter by tenant ID (`None` for the total of all tenants), resource, and hash of a
/// shared item.
///
/// With an item, the counter is the number of permits for that item. Without one, it is the amount of
/// the resource in use.
type UsageKey = (Option<u64>, Resource, Option<u64>);

#[derive(Default)]
struct ResourceUsage(HashMap<UsageKey, usize, foldhash::fast::RandomState>);

impl ResourceUsage {
    fn get(&self, key: UsageKey) -> usize {
        self.0.get(&key).copied().unwrap_or_default()
    }

    fn add(&mut self, key: UsageKey, amount: usize) -> usize {
        let count = self.0.entry(key).or_default();
        *count += amount;
        *count
    }

    fn subtract(&mut self, key: UsageKey, amount: usize) -> usize {
        let Entry::Occupied(mut entry) = self.0.entry(key) else {
            return 0;
        };
        *entry.get_mut() -= amount;
        match *entry.get() {
            0 => entry.remove(),
            remaining => remaining,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::clock;

    fn quotas() -> Arc<Quotas> {
        Quotas::new(
            Limits {
                max_channels: 64,
                ..Limits::default()
            },
            TenantLimits::default(),
        )
    }

    fn exhaust(quotas: &Arc<Quotas>, id: u64, tier: Tier) -> Vec<QuotaPermit> {
        let quota = quotas.for_tenant(Tenant { id, tier }, clock::now());
        (0..100)
            .map_while(|n| quota.acquire_shared(Resource::Channels, (id, n)).ok())
            .collect()
    }

    #[test]
    fn each_tenant_leaves_capacity_for_others() {
        let quotas = quotas();
        let held = [1, 2, 3].map(|id| exhaust(&quotas, id, Tier::Account));
        assert_eq!(held.each_ref().map(Vec::len), [32, 16, 8]);
        assert_eq!(
            exhaust(&quotas, 1, Tier::Account).len(),
            32,
            "the same items count once"
        );
        assert_eq!(exhaust(&quotas, 4, Tier::Unlimited).len(), 100);
        drop(held);
        assert!(quotas.usage.lock().0.is_empty());
    }

    #[test]
    fn anonymous_tenants_leave_capacity_for_accounts() {
        let quotas = quotas();
        let held: Vec<_> = (1..100)
            .flat_map(|id| exhaust(&quotas, id, Tier::Anonymous))
            .collect();
        assert_eq!(
            (held.len(), exhaust(&quotas, 100, Tier::Account).len()),
            (48, 8)
        );
    }
}
