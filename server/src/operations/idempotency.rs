//! Scopes idempotency keys to an account and a target.
//!
//! Clients choose their keys, so keys are predictable. Without a scope, one account could suppress another's messages
//! or read the cached replies to its requests.

use super::context::Result;
use crate::access::digest;
use hubbub_hub::once::Keys;
use hubbub_hub::Principal;
use std::borrow::Cow;

/// Scopes the keys of publishes to a principal. The deduplication cache already separates channels.
pub(super) fn scoped<'a>(principal: &Principal, keys: &Keys<'a>) -> Keys<'a> {
    if *principal == Principal::Anonymous {
        return keys.clone();
    }
    // A client's key cannot contain a tab.
    Keys { stem: format!("{}\t{}", principal.namespace(), keys.stem).into(), ..*keys }
}

/// Scopes the key of a request or a direct message. The result is a valid key with the same sequence number.
///
/// # Errors
/// `bad-argument` if the key is malformed.
pub(super) fn scoped_key(
    principal: &Principal,
    target: &str,
    key: Option<Cow<'_, str>>,
) -> Result<Option<String>> {
    let Some(key) = key else { return Ok(None) };
    let Keys { stem, number, .. } = Keys::new(key, 0)?;
    Ok(Some(format!("{}-{number}", digest(&[&principal.namespace(), target, &stem]))))
}
