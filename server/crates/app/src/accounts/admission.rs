//! Admission control: assigns each connection to a tenant and charges it to that tenant's quota.
//!
//! A tenant is an account, or the address of an anonymous client. The connection holds its share of
//! the quota as a `QuotaPermit`, which returns the share when it is dropped.
//!
//! A connection's account is unknown until it logs in, so an anonymous connection is never rejected
//! outright. If it has no permissions, or its address is over quota, it may log in, but is closed
//! after a timeout. Until then, it is [provisional](hubbub_broker::quota::ProvisionalConnections).

use crate::context::{Caller, Result, Server};
use hubbub_broker::quota::{self, QuotaPermit, Resource, Tenant, Tier, network};
use hubbub_broker::{Admission, Client, CloseReason, Login, Principal, TurnContext};
use hubbub_shared::clock;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use sha2::{Digest, Sha256};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long a connection may take to start logging in if its address is over quota. This is enough
/// for a TLS handshake on a slow network.
const OVER_QUOTA_GRACE: Duration = Duration::from_secs(3);

impl Server {
    /// Admits a new connection as anonymous, or closes it if its address is banned.
    pub fn admit(&self, client: &Arc<Client>, turn: &mut TurnContext) {
        client.set_direct_allowed(self.access.has_any_permission(None, None));
        self.reassign_tenant(client, turn.now.instant);
        if let Err(error) = self.access.check_address(client.ip(), turn.now.wall) {
            self.broker.close(client, CloseReason::Error(error), turn);
        }
    }

    /// Charges a connection to the tenant of `login`, or to its address if it is anonymous.
    ///
    /// Fails with `too-many` if the tenant is over quota. In that case, an anonymous connection
    /// becomes provisional, and an authenticated one keeps its previous tenant.
    pub fn assign_tenant(
        &self,
        client: &Arc<Client>,
        login: Option<&Login>,
        now: Instant,
    ) -> Result<()> {
        let login = login.filter(|login| login.is_authenticated());
        let addr = client.ip();
        let sender = login.map(|login| &login.principal);
        let quota = self
            .quotas
            .for_sender(self.tenant(login, addr), sender, now);
        let has_permissions = login.is_some() || self.access.has_any_permission(None, None);

        let admission = &mut *client.admission.lock();
        let is_same_tenant = admission
            .quota
            .as_ref()
            .is_some_and(|old| old.tenant.id == quota.tenant.id);
        let reuse_or_acquire = |current: &Option<QuotaPermit>, resource| match current {
            Some(permit) if is_same_tenant => Ok(permit.clone()),
            _ => quota.acquire(resource, 1),
        };
        let permits =
            reuse_or_acquire(&admission.connection, Resource::Connections).and_then(|connection| {
                let needs_socket = has_permissions || admission.is_public;
                let socket = needs_socket
                    .then(|| reuse_or_acquire(&admission.socket, Resource::Sockets))
                    .transpose()?;
                Ok((Some(connection), socket))
            });
        if permits.is_err() && login.is_some() {
            return permits.map(drop);
        }

        client
            .is_over_quota
            .store(permits.is_err(), Ordering::Relaxed);
        let was_waiting = admission.socket.is_none() && !admission.is_parked && is_same_tenant;
        (admission.connection, admission.socket) = permits.clone().unwrap_or_default();
        admission.http_permit.take_if(|_| !is_same_tenant);
        if login.is_some() || admission.is_public {
            client.has_request.store(true, Ordering::Relaxed);
        }
        if admission.socket.is_none() && !was_waiting {
            admission.provisional = Some(self.broker.provisional.register(client, addr, now));
        }
        (admission.quota, admission.is_parked) = (Some(quota), false);
        permits.map(drop)
    }

    /// Recomputes a connection's tenant after its login or the ACLs have changed.
    pub fn reassign_tenant(&self, client: &Arc<Client>, now: Instant) {
        // A parked connection holds no quota until its next request. See `Server::park`.
        let is_parked = client.admission.lock().is_parked;
        if !is_parked {
            // A failure is recorded in the client, and reported by `require_admitted`.
            let _ = self.assign_tenant(client, client.login().as_deref(), now);
        }
    }

    /// Exempts a connection from the login timeout while it uses a public feature, such as a
    /// download. Fails with `too-many` if its tenant is over quota. The connection then stays
    /// provisional, so a short request may still be served.
    pub fn admit_public(&self, client: &Arc<Client>, now: Instant) -> Result<()> {
        client.admission.lock().is_public = true;
        self.assign_tenant(client, client.login().as_deref(), now)
    }

    /// Reverts [`Server::admit_public`], if it was called.
    pub fn revoke_public_admission(&self, client: &Arc<Client>) {
        let was_public = std::mem::take(&mut client.admission.lock().is_public);
        if was_public {
            self.reassign_tenant(client, clock::now());
        }
    }

    /// Records that a connection has made a request. Fails with `too-many` while it is anonymous
    /// and its address is over quota.
    #[inline]
    pub fn require_admitted(&self, client: Option<&Arc<Client>>) -> Result<()> {
        let Some(client) = client else { return Ok(()) };
        client.has_request.store(true, Ordering::Relaxed);
        if client.is_over_quota.load(Ordering::Relaxed) {
            self.assign_tenant(client, client.login().as_deref(), clock::now())?;
        }
        Ok(())
    }

    /// Parks an idle connection from a reverse proxy, which releases the quota that it holds. Its
    /// next request may come from another tenant.
    pub fn park(&self, client: &Arc<Client>, now: Instant) {
        let addr = client.addr.ip();
        let mut admission = client.admission.lock();
        *admission = Admission {
            quota: admission.quota.take(),
            provisional: Some(self.broker.provisional.register(client, addr, now)),
            is_parked: true,
            ..Admission::default()
        };
    }

    /// Closes a provisional connection if its login timeout has elapsed.
    pub(crate) fn expire_provisional(&self, client: &Arc<Client>, turn: &mut TurnContext) {
        let now = turn.now.instant;
        let timeout_s = self.broker.limits.idle_timeout_s;
        let is_over_quota = || client.is_over_quota.load(Ordering::Relaxed);
        let is_expired = || {
            let timeout = if is_over_quota() {
                OVER_QUOTA_GRACE
            } else {
                Duration::from_secs(timeout_s)
            };
            let admission = client.admission.lock();
            let entry = admission.provisional.as_ref();
            !admission.is_parked
                && admission.socket.is_none()
                && entry.is_some_and(|entry| now - entry.since >= timeout)
        };
        // A password check in progress may still succeed.
        if !is_expired() || client.is_waiting() || client.is_closed() {
            return;
        }
        self.reassign_tenant(client, now);
        if !is_expired() {
            return;
        }

        let reason = if client.format().name == "http" {
            // Close without sending an error. An HTTP client would mistake it for the response to
            // its next request.
            CloseReason::Silent("login timeout")
        } else if is_over_quota() {
            CloseReason::Error(quota::exceeded("connections"))
        } else {
            CloseReason::Error(ProtocolError::new(
                Code::Timeout,
                format!("log in within {timeout_s} s of connecting"),
            ))
        };
        self.broker.close(client, reason, turn);
    }

    /// Returns the tenant that a caller's usage is charged to, even if the caller has no
    /// connection.
    pub(crate) fn tenant_of(&self, caller: &Caller) -> Tenant {
        match &caller.client {
            Some(client) => client.tenant(),
            None => self.tenant(caller.login.as_deref(), Ipv4Addr::UNSPECIFIED.into()),
        }
    }

    /// Returns the tenant of `login`, or that of `addr` if the login is anonymous.
    pub fn tenant(&self, login: Option<&Login>, addr: IpAddr) -> Tenant {
        let access = &self.access;
        let (key, tier, is_trusted) = match login.map(|login| &login.principal) {
            Some(Principal::Operator) => return Tenant::default(),
            Some(account @ Principal::Account(..)) => {
                let key = format!("account/{}", account.namespace());
                (key, Tier::Account, access.is_admin(login))
            }
            Some(Principal::Anonymous) | None => {
                let is_trusted =
                    access.is_open() || addr.to_canonical().is_loopback() && !access.has_accounts();
                (network(addr).to_string(), Tier::Anonymous, is_trusted)
            }
        };
        let hash = Sha256::digest(key);
        Tenant {
            id: hash.iter().fold(0, |id, byte| id << 8 | u64::from(*byte)),
            tier: if is_trusted { Tier::Unlimited } else { tier },
        }
    }
}
