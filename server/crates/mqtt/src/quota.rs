//! Capacity limits and per-tenant accounting for stored MQTT state.

use hubbub_broker::quota::{self, Tenant, memory};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{Limits, MAX_MQTT_BYTES};
use std::collections::HashMap;

/// Returns the total byte budget for MQTT state. Retained messages, sessions and queued messages
/// are each limited to a fraction of it.
pub(super) fn capacity(limits: &Limits) -> usize {
    MAX_MQTT_BYTES.min(limits.max_memory / 8)
}

/// The bytes that each tenant (an account or an anonymous address) uses for one kind of state.
#[derive(Default)]
pub(super) struct TenantBytes {
    total: usize,
    by_tenant: HashMap<Tenant, usize>,
}

impl TenantBytes {
    /// Charges `bytes` to a tenant.
    pub(super) fn add(&mut self, owner: Tenant, bytes: usize) {
        self.total += bytes;
        *self.by_tenant.entry(owner).or_default() += bytes;
    }

    /// Reverts [`TenantBytes::add`].
    pub(super) fn remove(&mut self, owner: Tenant, bytes: usize) {
        self.total -= bytes;
        if let Some(used) = self.by_tenant.remove(&owner).filter(|used| *used > bytes) {
            self.by_tenant.insert(owner, used - bytes);
        }
    }

    /// Returns the bytes charged to a tenant.
    pub(super) fn used_by(&self, owner: Tenant) -> usize {
        self.by_tenant.get(&owner).copied().unwrap_or_default()
    }

    /// Checks that a tenant may store `bytes` more.
    ///
    /// # Errors
    /// Returns a `too-many` error if the total would exceed `capacity`, or the tenant would exceed
    /// its fair share. The error message names `resource`.
    pub(super) fn check(
        &self,
        owner: Tenant,
        bytes: usize,
        capacity: usize,
        resource: &str,
    ) -> Result<(), ProtocolError> {
        if self.total + bytes > capacity || !memory::may_hold(bytes) {
            let message = format!("no capacity for more {resource}");
            return Err(ProtocolError::new(Code::TooMany, message));
        }
        if !owner.may_hold(self.used_by(owner) + bytes, self.total, capacity) {
            return Err(quota::exceeded(resource));
        }
        Ok(())
    }
}
