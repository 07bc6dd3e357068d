//! Commands for people: the directory of accounts, display names, invitations and private channels.

pub(crate) mod directory;
pub(crate) mod display_name;
pub(crate) mod private;

use crate::context::{OwnedCall, Result};
use hubbub_shared::clock;
use hubbub_shared::protocol::error::{Code, DenialReason, LOGIN_ADVICE, ProtocolError};
use hubbub_shared::protocol::limits::MAX_PEOPLE_CHANGES_PER_DAY;

/// Checks that the caller may change a display name or a private channel, and charges its daily
/// quota of such changes. Returns the name of its account, or `None` for the operator.
fn admit_change(call: &OwnedCall) -> Result<Option<String>> {
    let principal = call.caller.principal();
    let account = principal.account().map(|id| id.name.to_string());
    if call.is_admin() {
        return Ok(account);
    }

    let command = call.command().spec.name;
    if account.is_none() {
        let message = format!("{command} requires an account; {LOGIN_ADVICE}");
        return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
    }
    let quota = &call.server.chat.people_quota;
    if !quota.consume(&principal.namespace(), 1, clock::now()) {
        let message = format!(
            "an account may change its profile and private channels at most \
             {MAX_PEOPLE_CHANGES_PER_DAY} times per day"
        );
        return Err(ProtocolError::new(Code::TooMany, message));
    }
    Ok(account)
}
