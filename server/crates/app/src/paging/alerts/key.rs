//! The keys that identify the alerts of a channel.

use hubbub_auth::digest;
use std::borrow::Cow;

/// The longest key that is used as it is, in bytes. It equals the limit of ntfy's sequence ids.
const MAX_KEY_BYTES: usize = 64;

/// Returns the form in which a key is stored: the key itself if it is one short word, and otherwise
/// its hash.
pub(crate) fn normalize_key(key: &str) -> Cow<'_, str> {
    let is_word = !key.contains(|c: char| c.is_whitespace() || c.is_control());
    if is_word && key.len() <= MAX_KEY_BYTES {
        key.into()
    } else {
        digest(&[key]).into()
    }
}
