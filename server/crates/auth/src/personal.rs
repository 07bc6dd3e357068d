//! Access to the channels that belong to accounts: direct conversations, and the announcements of
//! changes to an account's conversations. Rules and the admin role do not apply to them.

use super::AccessControl;
use hubbub_broker::{AccountId, Login};
use hubbub_shared::names::direct::{self, ACCOUNT_PREFIX, QUESTIONS_PREFIX, participants};
use hubbub_shared::protocol::error::{DenialReason, ProtocolError};

/// Returns the segment that identifies an account in channel names.
pub fn account_key(account: &AccountId) -> String {
    direct::account_key(&account.name, account.serial)
}

/// Returns the channel on which changes to an account's conversations are announced.
pub fn changes_channel(account: &AccountId) -> String {
    format!("{ACCOUNT_PREFIX}{}", account_key(account))
}

/// Returns the channel of the questions to an account.
pub fn questions_channel(account: &AccountId) -> String {
    format!("{QUESTIONS_PREFIX}{}", account_key(account))
}

impl AccessControl {
    /// Returns the account whose conversations the caller may use: its own, unless its token is
    /// restricted or revoked.
    pub fn personal_account<'a>(&self, login: Option<&'a Login>) -> Option<&'a AccountId> {
        let account = login?.principal.account()?;
        (!self.is_restricted(login)).then_some(account)
    }

    /// Checks that every channel that `pattern` matches belongs to the caller's account.
    pub(super) fn authorize_personal_channel(
        &self,
        login: Option<&Login>,
        pattern: &str,
    ) -> Result<(), ProtocolError> {
        let is_own = self.personal_account(login).is_some_and(|account| {
            let key = account_key(account);
            participants(pattern).is_some_and(|keys| keys.contains(&key.as_str()))
                || pattern.strip_prefix(ACCOUNT_PREFIX) == Some(&key)
                || pattern.strip_prefix(QUESTIONS_PREFIX) == Some(&key)
        });
        if is_own {
            return Ok(());
        }
        Err(ProtocolError::denied(
            DenialReason::AccessDenied,
            "permission denied: only its participants can read a direct conversation; the \
             conversations command lists yours",
        ))
    }
}
