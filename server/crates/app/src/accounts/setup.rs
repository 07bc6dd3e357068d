//! The set-up link, which creates the first admin.
//!
//! Its token is derived from a key in the database, so it is the same on all servers and after a
//! restart. It is valid only while the hub has no account, so nothing has to revoke it.

use super::invitations::link;
use crate::context::Server;
use hubbub_auth::digest;

impl Server {
    /// Returns `true` if the hub has no account, and its set-up link can create one.
    pub(crate) fn needs_setup(&self) -> bool {
        self.accounts.setup_key.is_some() && self.access.cache().accounts().next().is_none()
    }

    /// Returns the secret link that creates the first admin, or `None` if the hub has an account.
    pub fn setup_url(&self) -> Option<String> {
        Some(link(self.delivery.sender.hub_url(), &self.setup_token()?))
    }

    /// Returns the token of [`Server::setup_url`].
    pub(crate) fn setup_token(&self) -> Option<String> {
        if !self.needs_setup() {
            return None;
        }
        // A used link remains in old logs, and must not work again when the last account is deleted.
        let deleted_at = self.access.cache().last_deleted_at().unwrap_or_default();
        let deleted_at = deleted_at.unix_ms().to_string();
        let secret = digest(&[self.accounts.setup_key.as_deref()?, &deleted_at]);
        Some(format!("setup_{secret}"))
    }
}
