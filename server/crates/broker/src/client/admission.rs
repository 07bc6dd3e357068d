//! Admission control: the quota of a connection's tenant, and the resources charged to it.

use super::Client;
use crate::quota::{ProvisionalSlot, Quota, QuotaPermit, Resource, Tier, memory};

/// The quota state of one connection.
#[derive(Default)]
pub struct Admission {
    /// The quota that the connection's resources are charged to.
    pub quota: Option<Quota>,
    /// The permit for [`Resource::Connections`].
    pub connection: Option<QuotaPermit>,
    /// The permit for [`Resource::Sockets`]. A connection without one must log in soon.
    pub socket: Option<QuotaPermit>,
    /// The permit for [`Resource::Memory`] for incomplete input.
    pub input: QuotaPermit,
    /// The estimated size of the connection's HTTP buffers, in bytes.
    pub http_bytes: usize,
    /// The permit for [`Resource::Memory`] for `http_bytes`.
    pub http_permit: Option<QuotaPermit>,
    /// Set while the connection may be evicted. See
    /// [`ProvisionalConnections`](crate::quota::ProvisionalConnections).
    pub provisional: Option<Box<ProvisionalSlot<Client>>>,
    /// Whether this is a proxy's idle keep-alive connection, which belongs to no tenant.
    pub is_parked: bool,
    /// Whether the connection is using a public feature, such as a download, and so need not log
    /// in.
    pub is_public: bool,
}

impl Admission {
    /// Sets [`Admission::http_bytes`].
    pub fn set_http_bytes(&mut self, bytes: usize) {
        if std::mem::replace(&mut self.http_bytes, bytes) != bytes {
            self.http_permit = None;
        }
    }

    /// Charges the connection to its tenant, and ends its provisional state. Returns `false` if the
    /// connection has no permit for a socket, the tenant's memory quota is exhausted, or the server
    /// has too little free memory.
    pub fn try_confirm(&mut self) -> bool {
        let needs_permit = self.http_bytes > 0 && self.http_permit.is_none();
        let Some(quota) = self.quota.as_ref().filter(|_| self.socket.is_some()) else {
            return false;
        };
        // TLS buffers keep growing after this and count against no quota, so anonymous connections
        // stay provisional while memory is scarce.
        if quota.tenant.tier == Tier::Anonymous && memory::is_scarce() {
            return false;
        }
        if (needs_permit || self.provisional.is_some()) && !memory::may_hold(self.http_bytes + 1) {
            return false;
        }
        if needs_permit {
            let Ok(permit) = quota.acquire(Resource::Memory, self.http_bytes) else {
                return false;
            };
            self.http_permit = Some(permit);
        }
        self.provisional = None;
        true
    }
}
