//! Validation of display names.

use crate::context::Result;
use hubbub_shared::encoding::escape::needs_escape;
use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_DISPLAY_NAME_CHARS, MAX_SHORT_TEXT_BYTES};
use unicode_normalization::UnicodeNormalization;

/// Normalizes a display name to NFC with single spaces. Returns `None` if it is empty.
///
/// # Errors
/// `too-large`, or `bad-name` if it has control or invisible characters, or no letter or digit.
pub(crate) fn parse(text: &str) -> Result<Option<String>> {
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
        || words.iter().any(|word| word.starts_with(is_modifier))
        || !name.chars().any(char::is_alphanumeric)
    {
        let message = format!(
            "{}: a display name needs a letter or a digit, and cannot have control or invisible \
             characters; use a name such as Zoë Müller",
            quote(&name)
        );
        return Err(ProtocolError::new(Code::BadName, message));
    }
    let mut prefix = name.nfkc().take_while(|c| !c.is_alphanumeric());
    if prefix.any(|c| c == '$') {
        let message = "a display name cannot start with $, which marks the hub's own messages";
        return Err(ProtocolError::new(Code::BadName, message));
    }
    Ok(Some(name))
}

/// Returns `true` for the blank and default ignorable code points that no script needs in a name.
/// Joiners and variation selectors are allowed, because Persian, Indic scripts and emoji use them.
fn is_invisible(c: char) -> bool {
    matches!(c,
        '\u{ad}' | '\u{115f}' | '\u{1160}' | '\u{200b}' | '\u{2060}'..='\u{206f}' | '\u{3164}'
        | '\u{feff}' | '\u{ffa0}' | '\u{fff0}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}'
        | '\u{2800}')
}

/// Returns `true` for joiners and variation selectors, which are invisible on their own.
fn is_modifier(c: char) -> bool {
    matches!(c,
        '\u{34f}' | '\u{17b4}' | '\u{17b5}' | '\u{180b}'..='\u{180f}' | '\u{200c}' | '\u{200d}'
        | '\u{fe00}'..='\u{fe0f}' | '\u{e0100}'..='\u{e01ef}')
}
