//! On call: decides who is paged.
//!
//! Each alert follows one escalation [`policy`]. Its steps name people, outside targets and
//! [`rotation`]s. These are definitions that know nothing of accounts or deliveries;
//! [`coverage`] says whom they reach.

pub(crate) mod calendar;
pub(crate) mod commands;
pub(crate) mod coverage;
pub(crate) mod db;
pub(crate) mod forecast;
pub(crate) mod hand_over;
pub(crate) mod policy;
pub(crate) mod rotation;
pub(crate) mod take_over;

use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::ProtocolError;

/// Checks the name of a policy or a rotation. Fails with `bad-argument`.
pub(crate) fn validate_name(name: &str) -> Result<&str, ProtocolError> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if (1..=32).contains(&name.len()) && name.chars().all(is_valid) {
        return Ok(name);
    }
    Err(ProtocolError::bad_argument(format!(
        "a name must be 1 to 32 letters, digits, dots, dashes or underscores, such as ops, not {}",
        quote(name)
    )))
}
