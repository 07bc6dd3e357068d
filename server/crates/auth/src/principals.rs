//! Checks whether a principal (an account together with the credential that it used) is still
//! valid. These checks apply to new logins, open connections and deferred work.
//!
//! A token records the principal that issued it, and is valid only while that principal is valid.
//! Revoking a credential therefore revokes everything derived from it.

use super::records::{Account, AclChanges, Invitation, Role, Token};
use super::{AccessControl, AclCache, not_allowed, secrets};
use hubbub_hub::{AccountId, Credential, Login, Principal};
use hubbub_shared::names::fold_case;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{DenialReason, ProtocolError};
use hubbub_shared::protocol::limits::MAX_TOKEN_DEPTH;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::Ordering;

/// The cache, optionally overlaid with uncommitted changes.
#[derive(Clone, Copy)]
struct Overlay<'a> {
    cache: &'a AclCache,
    changes: Option<&'a AclChanges>,
}

impl<'a> Overlay<'a> {
    /// Returns a view of the committed state only.
    fn committed(cache: &'a AclCache) -> Self {
        Overlay {
            cache,
            changes: None,
        }
    }

    fn account(self, name: &str) -> Option<&'a Account> {
        let changed = self
            .changes
            .and_then(|changes| changes.accounts.get(&*fold_case(name)));
        changed.map_or_else(|| self.cache.account(name), Option::as_ref)
    }

    fn token(self, id: &str) -> Option<&'a Token> {
        let changed = self.changes.and_then(|changes| changes.tokens.get(id));
        changed.map_or_else(|| self.cache.token(id), Option::as_ref)
    }

    fn issuers(self, principal: &Principal) -> impl Iterator<Item = Principal> + 'a {
        let issuer =
            move |principal: &Principal| Some(self.token(principal.token()?)?.issued_by.clone());
        std::iter::successors(Some(principal.clone()), issuer).take(MAX_TOKEN_DEPTH + 1)
    }

    fn check_credential_exists(self, principal: &Principal) -> Result<(), ProtocolError> {
        let Principal::Account(id, credential) = principal else {
            return Ok(());
        };
        let Some(account) = self
            .account(&id.name)
            .filter(|account| account.serial == id.serial)
        else {
            return not_allowed(format!("the account {} was deleted", id.name));
        };

        match credential {
            Credential::Password(version) if *version != account.password_version => {
                let message = format!("the password of {} was changed; log in again", id.name);
                Err(ProtocolError::denied(DenialReason::LoginRequired, message))
            }
            Credential::Token(token) if self.token(token).is_none() => {
                not_allowed("your token was revoked")
            }
            _ => Ok(()),
        }
    }

    /// Checks that neither a principal nor any of its issuers was revoked.
    fn check_chain(self, principal: &Principal) -> Result<(), ProtocolError> {
        self.check_credential_exists(principal)?;

        let is_issuer_revoked = |issuer: Principal| {
            let is_same_account = issuer.namespace() == principal.namespace();
            let role = issuer
                .account()
                .and_then(|id| self.account(&id.name))
                .map(|account| account.role);
            // Only admins can issue tokens to other accounts, so such a token is revoked when its
            // issuer is demoted.
            self.check_credential_exists(&issuer).is_err()
                || if is_same_account {
                    self.is_logged_out(&issuer)
                } else {
                    role.is_some_and(|role| role != Role::Admin)
                }
        };
        if self.issuers(principal).skip(1).any(is_issuer_revoked) {
            return not_allowed("your token was revoked, together with the login that created it");
        }
        Ok(())
    }

    fn is_logged_out(self, principal: &Principal) -> bool {
        principal
            .token()
            .and_then(|id| self.token(id))
            .is_some_and(|token| token.logged_out)
    }
}

impl AclCache {
    /// Iterates over a principal and the chain of principals that issued its token.
    pub fn issuers(&self, principal: &Principal) -> impl Iterator<Item = Principal> + '_ {
        Overlay::committed(self).issuers(principal)
    }

    /// Checks that a principal's account and credential still exist. Ignores issuers, bans and
    /// expiry.
    pub fn check_credential_exists(&self, principal: &Principal) -> Result<(), ProtocolError> {
        Overlay::committed(self).check_credential_exists(principal)
    }

    /// Adds to `changes` the deletion of each token and invitation that they orphan by revoking its
    /// account or its issuer.
    pub fn revoke_orphans(&self, changes: &mut AclChanges) {
        let with_changes = Overlay {
            cache: self,
            changes: Some(changes),
        };
        let owners = changes
            .tokens
            .keys()
            .filter_map(|id| Some(self.token(id)?.account.as_str()));
        let mut accounts: Vec<&str> = changes
            .accounts
            .keys()
            .map(String::as_str)
            .chain(owners)
            .collect();
        let mut visited = BTreeSet::new();
        let mut ids = BTreeSet::from_iter(changes.tokens.keys().map(|id| &**id));
        // Collect all tokens that may be affected. Starting from the changed accounts, follow each
        // token to the account that owns it.
        while let Some(account) = accounts.pop() {
            if visited.insert(fold_case(account)) {
                for (id, token) in self.related_tokens(account) {
                    ids.insert(id);
                    accounts.push(&token.account);
                }
            }
        }

        let is_orphan = |id: &&str| {
            with_changes
                .token(id)
                .is_some_and(|token| with_changes.check_chain(&token.principal(id)).is_err())
        };
        let orphans: Vec<_> = ids
            .into_iter()
            .filter(is_orphan)
            .map(|id| (id.to_owned(), None))
            .collect();

        let is_admin = |id: &AccountId| {
            let account = with_changes.account(&id.name);
            account.is_some_and(|account| account.role == Role::Admin)
        };
        let invitations: Vec<_> = self
            .invitations()
            .filter(|(_, Invitation { issued_by, .. })| {
                with_changes.check_chain(issued_by).is_err()
                    || !issued_by.account().is_none_or(is_admin)
            })
            .map(|(id, _)| (id.to_owned(), None))
            .collect();
        changes.tokens.extend(orphans);
        changes.invitations.extend(invitations);
    }
}

impl AccessControl {
    /// Creates a login for a principal, without checking that the principal is valid.
    pub fn login(&self, principal: Principal) -> Login {
        Login {
            number: self.last_login_id.fetch_add(1, Ordering::Relaxed) + 1,
            principal,
        }
    }

    /// Returns the login that a token authenticates. Expiry is checked separately, by
    /// [`AccessControl::validate_login`].
    pub fn authenticate_token(&self, secret: &str) -> Option<Login> {
        if self.operator.matches(secret) {
            return Some(self.login(Principal::Operator));
        }

        let hash = secrets::hash_token(secret.trim());
        let id = secrets::token_id(&hash);
        let cache = self.cache();
        let token = cache
            .token(id)
            .filter(|token| secrets::constant_time_eq(&token.hash, &hash) && !token.logged_out)?;
        Some(self.login(token.principal(id)))
    }

    /// Returns the id and the contents of the invitation with this secret, unless it has expired or
    /// its issuer is banned.
    pub fn find_invitation(&self, secret: &str, now_ms: i64) -> Option<(String, Invitation)> {
        let (id, _) = secrets::token_id_and_hash(secret.trim());
        let invitation = self.cache().invitation(&id)?.clone();
        let is_usable = secrets::constant_time_eq(&invitation.token, secret.trim())
            && invitation.expires_ms > now_ms
            && self
                .check_not_revoked(&invitation.issued_by, now_ms)
                .is_ok();
        is_usable.then_some((id, invitation))
    }

    /// Returns the hash of an account's password, and the principal that this password
    /// authenticates.
    pub fn password_hash(&self, name: &str) -> Option<(String, Principal)> {
        let cache = self.cache();
        let account = cache.account(name)?;
        Some((account.password.clone()?, account.password_principal()))
    }

    /// Returns when a principal's token expires, in milliseconds since the Unix epoch.
    pub fn token_expiry(&self, principal: &Principal) -> Option<i64> {
        self.cache().token(principal.token()?)?.expires_ms
    }

    /// Checks that a principal has not been revoked, so that its deferred work may continue.
    ///
    /// # Errors
    /// `not-allowed` if the principal, or an issuer of its token, was deleted, banned, revoked or
    /// had its password changed. Logout and token expiry do not count as revocation.
    pub fn check_not_revoked(
        &self,
        principal: &Principal,
        now_ms: i64,
    ) -> Result<(), ProtocolError> {
        let cache = self.cache();
        Overlay::committed(&cache).check_chain(principal)?;
        let mut chain = cache.issuers(principal);
        chain.try_for_each(|issuer| {
            issuer
                .account()
                .map_or(Ok(()), |id| cache.check_not_banned(&id.name, now_ms))
        })
    }

    /// Returns `true` if a principal has not been revoked, and has all `permissions` on a channel or
    /// pattern.
    pub fn still_allows(
        &self,
        principal: &Principal,
        permissions: &[Permission],
        channel: &str,
        now_ms: i64,
    ) -> bool {
        let login = self.login(principal.clone());
        self.check_not_revoked(principal, now_ms).is_ok()
            && permissions.iter().all(|permission| {
                self.allows(Some(&login), *permission, SubjectKind::Channel, channel)
            })
    }

    /// Checks that a connection from `addr` may use a login.
    ///
    /// # Errors
    /// `not-allowed` if the principal was revoked, its token has expired or logged out, or the
    /// address is banned.
    pub fn validate_login(
        &self,
        login: &Login,
        addr: Option<IpAddr>,
        now_ms: i64,
    ) -> Result<(), ProtocolError> {
        if let Some(addr) = addr {
            self.check_address(addr, now_ms)?;
        }
        self.check_not_revoked(&login.principal, now_ms)?;

        if Overlay::committed(&self.cache()).is_logged_out(&login.principal) {
            return not_allowed("your token was revoked");
        }
        if self
            .token_expiry(&login.principal)
            .is_some_and(|at_ms| at_ms <= now_ms)
        {
            return not_allowed("your token has expired");
        }
        Ok(())
    }
}
