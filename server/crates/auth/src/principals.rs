//! Checks whether a principal (an account together with the credential that it used) is still
//! valid. These checks apply to new logins, open connections and deferred work.
//!
//! A credential belongs to its account. Its validity never depends on the credential that created it.

use super::records::{AclChanges, Invitation, Role};
use super::{AccessControl, AclCache, not_allowed, secrets};
use hubbub_broker::{Credential, FactorProof, Login, Principal};
use hubbub_shared::Timestamp;
use hubbub_shared::names::fold_case;
use hubbub_shared::protocol::access::Permission;
use hubbub_shared::protocol::error::{DenialReason, ProtocolError};
use std::net::IpAddr;
use std::sync::atomic::Ordering;

impl AclCache {
    /// Checks that a principal's account and credential still exist. Ignores bans and expiry.
    pub fn check_credential_exists(&self, principal: &Principal) -> Result<(), ProtocolError> {
        let Principal::Account(id, credential) = principal else {
            return Ok(());
        };
        let account = self.account(&id.name);
        let Some(account) = account.filter(|account| account.serial == id.serial) else {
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

    /// Removes the entries of `changes` that have no effect. Then adds the deletion of the tokens
    /// and invitations that the remaining entries revoke.
    ///
    /// A token is revoked when its account is deleted and, unless it is write-only, when the
    /// password changes. An invitation is revoked with the credential that created it, and when its
    /// author stops being an admin.
    pub fn cascade(&self, changes: &mut AclChanges) {
        changes
            .accounts
            .retain(|key, new| self.account(key) != new.as_ref());
        changes
            .rules
            .retain(|(grantee, subject), new| self.rule(grantee, subject) != *new);
        changes
            .bans
            .retain(|target, new| self.ban(target) != new.as_ref());
        changes
            .private_channels
            .retain(|name, new| self.private_channel(name) != new.as_ref());
        changes.welcome.take_if(|new| *new == self.welcome);

        for (key, new) in &changes.accounts {
            let has_new_password = changes.has_new_password(self, key);
            for (id, token) in self.tokens_of(key) {
                if new.is_none() || has_new_password && !token.is_write_only() {
                    changes.tokens.insert(id.to_owned(), None);
                }
            }
        }

        for (id, invitation) in self.invitations() {
            let Principal::Account(author, credential) = &invitation.issued_by else {
                continue;
            };
            let key = &*fold_case(&author.name);
            let is_revoked = match credential {
                Credential::Password(_) => changes.has_new_password(self, key),
                Credential::Token(token) => matches!(changes.tokens.get(&**token), Some(None)),
                Credential::External => false,
            };
            let is_admin = match changes.accounts.get(key) {
                Some(new) => new.as_ref().is_some_and(|new| new.role == Role::Admin),
                None => true,
            };
            if is_revoked || !is_admin {
                changes.invitations.insert(id.to_owned(), None);
            }
        }
    }
}

impl AccessControl {
    /// Creates a login for a principal, without checking that the principal is valid.
    pub fn login(&self, principal: Principal) -> Login {
        Login {
            number: self.last_login_id.fetch_add(1, Ordering::Relaxed) + 1,
            principal,
            proof: None,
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
    pub fn find_invitation(&self, secret: &str, now: Timestamp) -> Option<(String, Invitation)> {
        let (id, _) = secrets::token_id_and_hash(secret.trim());
        let invitation = self.cache().invitation(&id)?.clone();
        let is_usable = secrets::constant_time_eq(&invitation.token, secret.trim())
            && invitation.expires_at > now
            && self.check_not_revoked(&invitation.issued_by, now).is_ok();
        is_usable.then_some((id, invitation))
    }

    /// Returns the hash of an account's password, and the principal that this password
    /// authenticates.
    pub fn password_hash(&self, name: &str) -> Option<(String, Principal)> {
        let cache = self.cache();
        let account = cache.account(name)?;
        Some((account.password.clone()?, account.password_principal()))
    }

    /// Returns `true` if the account with this name has a second factor.
    pub fn has_second_factor(&self, name: &str) -> bool {
        let cache = self.cache();
        cache.account(name).is_some_and(|it| it.has_second_factor)
    }

    fn is_proven(&self, login: &Login, now: Timestamp) -> bool {
        match &login.proof {
            Some(FactorProof::Code) => true,
            Some(FactorProof::Session(id)) => {
                self.cache().token(id).is_some_and(|it| it.is_active(now))
            }
            None => false,
        }
    }

    /// Checks that a principal has not been revoked, so that its deferred work may continue.
    ///
    /// # Errors
    /// `not-allowed` if the account was deleted or is banned, or the credential was revoked. Logout
    /// and token expiry do not count as revocation.
    pub fn check_not_revoked(
        &self,
        principal: &Principal,
        now: Timestamp,
    ) -> Result<(), ProtocolError> {
        let cache = self.cache();
        cache.check_credential_exists(principal)?;
        match principal.account() {
            Some(id) => cache.check_not_banned(&id.name, now),
            None => Ok(()),
        }
    }

    /// Returns `true` if a principal has not been revoked, and has all `permissions` on a channel or
    /// pattern.
    pub fn still_allows(
        &self,
        principal: &Principal,
        permissions: &[Permission],
        channel: &str,
        now: Timestamp,
    ) -> bool {
        let login = self.login(principal.clone());
        self.check_not_revoked(principal, now).is_ok()
            && permissions
                .iter()
                .all(|permission| self.may(Some(&login), *permission, channel))
    }

    /// Checks that a connection from `addr` may use a login.
    ///
    /// # Errors
    /// `not-allowed` if the principal was revoked, its token has expired or logged out, its
    /// password needs a second factor, or the address is banned.
    pub fn validate_login(
        &self,
        login: &Login,
        addr: Option<IpAddr>,
        now: Timestamp,
    ) -> Result<(), ProtocolError> {
        if let Some(addr) = addr {
            self.check_address(addr, now)?;
        }
        self.check_not_revoked(&login.principal, now)?;
        if let Principal::Account(id, Credential::Password(_)) = &login.principal
            && self.has_second_factor(&id.name)
            && !self.is_proven(login, now)
        {
            let message = format!(
                "{} uses two-factor authentication, so the password alone does not work; use a \
                 token in its place, or log in with a code in the web client or with hubbub login",
                id.name
            );
            return Err(ProtocolError::denied(DenialReason::CodeRequired, message));
        }

        match self.cache().token_of(&login.principal) {
            Some(token) if token.logged_out => not_allowed("your token was revoked"),
            Some(token) if !token.is_active(now) => {
                let message = "your token has expired";
                Err(ProtocolError::denied(DenialReason::TokenExpired, message))
            }
            _ => Ok(()),
        }
    }
}
