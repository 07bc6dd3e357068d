//! The `echo`, `palindrome` and `reverse` services.

use crate::builtin::task::{Task, to_json};
use hubbub_shared::encoding::Payload;
use hubbub_shared::protocol::error::ProtocolError;
use unicode_segmentation::UnicodeSegmentation;

/// Returns the payload unchanged.
pub(crate) fn echo(task: &Task<'_>) -> Result<String, ProtocolError> {
    Ok(to_json(task.payload))
}

pub(crate) fn palindrome(task: &Task<'_>) -> Result<String, ProtocolError> {
    let text = task
        .text()
        .ok_or_else(|| ProtocolError::bad_argument("palindrome requires a string"))?;
    Ok(is_palindrome(&text).to_string())
}

pub(crate) fn reverse(task: &Task<'_>) -> Result<String, ProtocolError> {
    let text = task
        .text()
        .ok_or_else(|| ProtocolError::bad_argument("reverse requires a string"))?;
    Ok(to_json(Payload::Text(&reversed(&text))))
}

/// Returns `true` if `text` is a palindrome. Whitespace is ignored; case and punctuation are
/// significant.
pub fn is_palindrome(text: &str) -> bool {
    let significant_chars = || text.chars().filter(|c| !c.is_whitespace());
    significant_chars().eq(significant_chars().rev())
}

/// Reverses `text` by grapheme cluster, which keeps accented letters and flags intact.
pub fn reversed(text: &str) -> String {
    text.graphemes(true).rev().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::protocol::limits::Limits;
    use proptest::prelude::*;

    fn call(
        service: fn(&Task<'_>) -> Result<String, ProtocolError>,
        payload: Payload<'_>,
    ) -> Result<String, ProtocolError> {
        service(&Task::new(payload, &Limits::default()))
    }

    #[test]
    fn palindrome_ignores_only_whitespace() {
        for text in [
            "",
            " ",
            "a",
            "was it a cat i saw",
            "a\u{a0}b\u{2003}\tb\u{3000}a",
            "日本日",
            "é\u{2028}é",
        ] {
            assert!(is_palindrome(text), "{text:?}");
        }
        // Case, punctuation and combining accents are significant.
        for text in [
            "ab",
            "Was it a cat i saw",
            "was it a cat, i saw?",
            "a.b a",
            "e\u{301}ae",
        ] {
            assert!(!is_palindrome(text), "{text:?}");
        }
    }

    #[test]
    fn palindrome_accepts_text_and_json_strings() {
        assert_eq!(
            call(palindrome, Payload::Json(r#""was it a cat i saw""#)).as_deref(),
            Ok("true")
        );
        assert_eq!(
            call(palindrome, Payload::Json(r#""\u0061b\n\u0061""#)).as_deref(),
            Ok("true")
        );
        assert_eq!(
            call(palindrome, Payload::Text("\"ab\"")).as_deref(),
            Ok("false")
        );
        for raw in ["null", "7", "[\"a\"]", "{\"a\":\"a\"}", "true"] {
            let error = call(palindrome, Payload::Json(raw)).expect_err("not a string");
            assert!(error.message.contains("string"), "{raw}");
        }
    }

    #[test]
    fn reverse_preserves_grapheme_clusters() {
        assert_eq!(reversed("abc"), "cba");
        assert_eq!(reversed("e\u{301}a"), "ae\u{301}");
        assert_eq!(reversed("🇩🇪x👨‍👩‍👧"), "👨‍👩‍👧x🇩🇪");
        assert_eq!(
            call(reverse, Payload::Json("\"a\\\"b\"")).as_deref(),
            Ok("\"b\\\"a\"")
        );
        assert!(call(reverse, Payload::Json("7")).is_err());
    }

    proptest! {
        #[test]
        fn mirrored_text_is_palindrome(text: String, gap in "[ \t\u{a0}\u{2009}]*") {
            let mirrored: String = text.chars().rev().collect();
            let both = format!("{text}{gap}{mirrored}");
            prop_assert!(is_palindrome(&both));
        }
    }
}
