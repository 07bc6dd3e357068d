//! Scopes idempotency keys, so that the keys of different accounts never collide.
//!
//! Clients choose their own keys, so keys are predictable. Without a scope, one account could
//! suppress another's messages or read the cached replies to its requests. A scoped key has the
//! form `SCOPE<TAB>KEY`. A client cannot forge one, because its own keys cannot contain a tab.

use crate::context::{Caller, Result, Server};
use hubbub_auth::digest;
use hubbub_hub::Principal;
use hubbub_hub::dedup::IdempotencyKeys;
use hubbub_hub::quota::network;
use std::borrow::Cow;

impl Server {
    /// Returns the scope of a caller's keys: its account, or its address. It is empty on a hub
    /// without accounts.
    pub(crate) fn key_scope(&self, caller: &Caller) -> String {
        match (caller.principal(), &caller.client) {
            (Principal::Anonymous, Some(client))
                if !self.access.is_open() && self.access.has_accounts() =>
            {
                format!("@{}", network(client.ip()))
            }
            (principal, _) => principal.namespace(),
        }
    }

    /// Scopes the key of a request or a direct message to the caller and to `target`, the service
    /// or recipient. The key's prefix is hashed, but its numeric suffix is not, so consecutive keys
    /// stay consecutive.
    ///
    /// # Errors
    /// `bad-argument` if the key is malformed.
    pub(crate) fn scoped_idempotency_key(
        &self,
        caller: &Caller,
        target: &str,
        key: Option<Cow<'_, str>>,
    ) -> Result<Option<String>> {
        let Some(key) = key else {
            return Ok(None);
        };
        let IdempotencyKeys { prefix, number, .. } = IdempotencyKeys::new(key, 0)?;
        Ok(Some(format!(
            "{}\t{}-{number}",
            self.key_scope(caller),
            digest(&[target, &prefix])
        )))
    }
}

/// Scopes the keys of publishes. The channel is not part of the scope, because the deduplication
/// cache already keeps channels apart.
pub(crate) fn scope_keys<'a>(scope: &str, keys: &IdempotencyKeys<'a>) -> IdempotencyKeys<'a> {
    if scope.is_empty() {
        return keys.clone();
    }
    IdempotencyKeys {
        prefix: format!("{scope}\t{}", keys.prefix).into(),
        ..*keys
    }
}
