//! Replaces `${VARIABLE}` in the file's secrets with values from the environment.

use super::entry::Entry;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::collections::BTreeMap;

/// The length from which a value is removed from the output. A shorter one occurs there by chance.
const MIN_REDACTED_BYTES: usize = 6;

/// All but the unreserved characters of a URL (RFC 3986, section 2.3).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Returns the variables in `text`, or what is wrong with their syntax.
pub(super) fn names(text: &str) -> Result<Vec<&str>, String> {
    let is_name = |name: &&str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let after_openings = text.split("${").skip(1);
    after_openings
        .map(|rest| rest.split_once('}').map(|(name, _)| name).filter(is_name))
        .collect::<Option<_>>()
        .ok_or_else(|| {
            "write a variable as ${NAME}, with letters, digits and underscores".to_owned()
        })
}

/// Joins `parts` into the name of a variable, such as `PING_BACKUPS_DB`.
pub(super) fn name_for(parts: &[&str]) -> String {
    let words = parts
        .iter()
        .flat_map(|part| part.split(|c: char| !c.is_ascii_alphanumeric()))
        .filter(|word| !word.is_empty());
    Vec::from_iter(words).join("_").to_ascii_uppercase()
}

/// A text with a variable that is not set.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Unset {
    pub variable: String,
    /// The text before the first variable.
    pub prefix: String,
}

/// The values of a file's variables.
#[derive(Default)]
pub(super) struct Variables(BTreeMap<String, String>);

impl Variables {
    /// Reads the variables of `entries` from the environment.
    ///
    /// An empty variable counts as unset, because that is what CI systems pass for a missing secret.
    pub(super) fn read(entries: &[Entry]) -> Variables {
        let mut values = BTreeMap::new();
        for text in entries.iter().flat_map(Entry::secret_texts) {
            for name in names(text).unwrap_or_default() {
                let value = std::env::var(name).unwrap_or_default();
                if !value.trim().is_empty() {
                    values.insert(name.to_owned(), value.trim().to_owned());
                }
            }
        }
        Variables(values)
    }

    /// Replaces the variables in a text that [`names`] accepts.
    pub(super) fn expand(&self, text: &str) -> Result<String, Unset> {
        self.expand_with(text, |_, value, _| value.to_owned())
    }

    /// Like [`Self::expand`], for a text that may be a URL, or its query with the question mark. Each
    /// value is percent-encoded as its place requires.
    pub(super) fn expand_url(&self, text: &str) -> Result<String, Unset> {
        self.expand_with(text, encode_in_url)
    }

    /// `encode` gets the expanded text so far, a value, and the text after its variable.
    fn expand_with(
        &self,
        text: &str,
        encode: fn(&str, &str, &str) -> String,
    ) -> Result<String, Unset> {
        let (prefix, mut rest) = text.split_once("${").unwrap_or((text, ""));
        let mut expanded = prefix.to_owned();
        while let Some((name, after)) = rest.split_once('}') {
            let value = self.0.get(name).ok_or_else(|| Unset {
                variable: name.to_owned(),
                prefix: prefix.to_owned(),
            })?;
            expanded += &encode(&expanded, value, after);

            let literal;
            (literal, rest) = after.split_once("${").unwrap_or((after, ""));
            expanded += literal;
        }
        Ok(expanded)
    }

    /// Puts the variables back in place of their values, which the hub may have quoted.
    pub(super) fn redact(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (name, value) in &self.0 {
            if value.len() >= MIN_REDACTED_BYTES {
                let variable = format!("${{{name}}}");
                text = text.replace(value, &variable);
                text = text.replace(&encode(value), &variable);
            }
        }
        text
    }
}

/// Encodes a `value` that stands between `before` and `after`, so that it cannot end the user, the
/// password or the query parameter that it is part of.
fn encode_in_url(before: &str, value: &str, after: &str) -> String {
    let url = before.split_once("://").map(|(_, rest)| rest);
    let Some(url) = url.or(before.starts_with('?').then_some(before)) else {
        // The value is a whole URL, or a target that is none.
        return value.to_owned();
    };

    let delimiters = ['/', '?', '#'];
    let rest_of_authority = after.split(delimiters).next().unwrap_or_default();
    if !url.contains(delimiters) && rest_of_authority.contains('@') {
        // A variable may hold both `USER:PASSWORD`.
        return match value.split_once(':') {
            Some((user, password)) if url.is_empty() && after.starts_with('@') => {
                format!("{}:{}", encode(user), encode(password))
            }
            _ => encode(value),
        };
    }

    let parameter = url
        .split_once('?')
        .and_then(|(_, query)| query.rsplit('&').next());
    if parameter.is_some_and(|parameter| parameter.contains('=')) {
        return encode(value);
    }
    // The value may be several segments or parameters, but a fragment is never sent.
    value.replace('#', "%23")
}

fn encode(value: &str) -> String {
    utf8_percent_encode(value, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_encoded_for_its_place_in_a_url() {
        for (text, value, expected) in [
            (
                "http://u:${V}@h/",
                "7/a#?@:%41",
                "http://u:7%2Fa%23%3F%40%3A%2541@h/",
            ),
            (
                "slack:https://${V}:${V}@h",
                "a:/",
                "slack:https://a%3A%2F:a%3A%2F@h",
            ),
            ("https://${V}@h", "u:a:/", "https://u:a%3A%2F@h"),
            (
                "https://h/?a=1&key=${V}",
                "a&b+c",
                "https://h/?a=1&key=a%26b%2Bc",
            ),
            ("?key=${V}", "a#b", "?key=a%23b"),
            ("?${V}", "a=1&b=%2F", "?a=1&b=%2F"),
            ("https://h/${V}", "T/B/a#b", "https://h/T/B/a%23b"),
            ("https://${V}/a@b", "h:1", "https://h:1/a@b"),
            (
                "slack:${V}",
                "https://u:%2F@h/?a=b#c",
                "slack:https://u:%2F@h/?a=b#c",
            ),
        ] {
            let variables = Variables(BTreeMap::from([("V".to_owned(), value.to_owned())]));
            assert_eq!(variables.expand_url(text).ok().as_deref(), Some(expected));
        }
    }
}
