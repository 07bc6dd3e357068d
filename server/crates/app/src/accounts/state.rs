//! The state that a server holds for accounts.

use super::oidc::RelyingParty;
use super::passwords::PasswordVerifier;
use super::sync::AclSync;
use hubbub_broker::quota::WindowQuota;
use hubbub_services::pool::{ThreadPriority, WorkerPool};
use hubbub_shared::duration::DAY;
use hubbub_shared::protocol::limits::MAX_TOKENS_PER_DAY;
use std::sync::Arc;

/// Maximum number of concurrent requests to the identity provider.
const SSO_THREADS: usize = 4;

/// The server options that `invite create` uses.
#[derive(Debug, Clone, Default)]
pub struct InvitationDefaults {
    /// The hub's public URL, without a trailing slash.
    pub base_url: Option<String>,
    /// The channels that a new account starts with, unless its invitation names others.
    pub channels: Vec<String>,
}

/// The state of logins, tokens and invitations.
pub struct AccountsState {
    /// Commits ACL changes, and applies those made by peers.
    pub acl: Arc<AclSync>,
    /// The password verifier and login throttle.
    pub passwords: PasswordVerifier,
    /// The client of the identity provider, and the threads that wait for it.
    pub(crate) relying_party: Option<Arc<RelyingParty>>,
    pub(crate) sso_pool: WorkerPool,
    /// Limits the number of tokens that each account creates per day.
    pub(crate) token_quota: WindowQuota,
    /// The address in invitation links, and the channels that new accounts start with.
    pub invitation_defaults: InvitationDefaults,
    /// The secret behind [`crate::Server::setup_url`]. `None` if the hub cannot store accounts.
    pub(crate) setup_key: Option<String>,
}

impl AccountsState {
    /// Creates the state. `workers` is the server's number of threads for CPU-intensive requests.
    pub(crate) fn new(
        acl: AclSync,
        workers: usize,
        relying_party: Option<Arc<RelyingParty>>,
        invitation_defaults: InvitationDefaults,
        setup_key: Option<String>,
    ) -> AccountsState {
        AccountsState {
            acl: Arc::new(acl),
            passwords: PasswordVerifier::new(workers),
            relying_party,
            sso_pool: WorkerPool::new(ThreadPriority::Normal, SSO_THREADS),
            token_quota: WindowQuota::new(MAX_TOKENS_PER_DAY, DAY),
            invitation_defaults,
            setup_key,
        }
    }
}
