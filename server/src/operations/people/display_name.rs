//! Validation of display names.

use crate::auth::AclCache;
use crate::operations::context::Result;
use hubbub_shared::encoding::escape::needs_escape;
use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_DISPLAY_NAME_CHARS, MAX_SHORT_TEXT_BYTES};
use unicode_normalization::UnicodeNormalization;

/// Normalizes a display name to NFC with single spaces. Returns `None` if it is empty.
///
/// # Errors
/// `too-large`, or `bad-name` if it has control or invisible characters, or no letter or digit.
pub(super) fn parse(text: &str) -> Result<Option<String>> {
    let too_long = || {
        let message =
            format!("a display name may have at most {MAX_DISPLAY_NAME_CHARS} characters");
        ProtocolError::new(Code::TooLarge, message)
    };
    if text.len() > MAX_SHORT_TEXT_BYTES {
        return Err(too_long());
    }

    let words: Vec<_> = text.split_whitespace().collect();
    let name: String = words.join(" ").nfc().collect();
    if name.is_empty() {
        return Ok(None);
    }
    if name.chars().count() > MAX_DISPLAY_NAME_CHARS {
        return Err(too_long());
    }
    if name.chars().any(|c| needs_escape(c) || is_invisible(c))
        || !name.chars().any(char::is_alphanumeric)
    {
        let message = format!(
            "{}: a display name needs a letter or a digit, and cannot have control or invisible \
             characters; use a name such as Zoë Müller",
            quote(&name)
        );
        return Err(ProtocolError::new(Code::BadName, message));
    }
    if name.starts_with('$') {
        let message = "a display name cannot start with $, which marks the hub's own messages";
        return Err(ProtocolError::new(Code::BadName, message));
    }
    Ok(Some(name))
}

/// Checks that `account` would not pass for another account by using a display name. Fails with
/// `name-taken` otherwise.
pub(super) fn check_not_confusable(cache: &AclCache, account: &str, name: &str) -> Result<()> {
    let wanted = skeleton(name);
    if wanted == skeleton(account)
        || !cache
            .accounts()
            .any(|other| skeleton(&other.name) == wanted)
    {
        return Ok(());
    }
    let message = format!(
        "{} looks like the name of another account; add a surname, for example",
        quote(name)
    );
    Err(ProtocolError::new(Code::NameTaken, message))
}

/// Returns `true` for the default ignorable code points of Unicode that no script needs in a name.
/// Joiners and variation selectors are allowed, because Persian, Indic scripts and emoji use them.
fn is_invisible(c: char) -> bool {
    matches!(c,
        '\u{ad}' | '\u{115f}' | '\u{1160}' | '\u{200b}' | '\u{2060}'..='\u{206f}' | '\u{3164}'
        | '\u{feff}' | '\u{ffa0}' | '\u{fff0}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// Returns a form in which names that look alike are equal: the skeleton of Unicode Technical
/// Standard #39, section 4, without case, accents, punctuation and spaces.
fn skeleton(name: &str) -> String {
    let compatible: String = name.nfkc().collect();
    let lower: String = unicode_security::skeleton(&compatible)
        .flat_map(char::to_lowercase)
        .collect();
    // `I` looks like `l`, and is equal to `i` if case is ignored.
    unicode_security::skeleton(&lower)
        .filter(|c| c.is_alphanumeric())
        .map(|c| if c == 'i' { 'l' } else { c })
        .collect()
}
