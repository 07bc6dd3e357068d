//! Replaces `${VARIABLE}` in the file's secrets with values from the environment.

use super::entry::Entry;
use std::collections::BTreeMap;

/// The length from which a value is removed from the output. A shorter one occurs there by chance.
const MIN_REDACTED_BYTES: usize = 6;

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
        let mut parts = text.split("${");
        let prefix = parts.next().unwrap_or_default();
        let mut expanded = prefix.to_owned();
        for (name, rest) in parts.filter_map(|part| part.split_once('}')) {
            expanded += self.0.get(name).ok_or_else(|| Unset {
                variable: name.to_owned(),
                prefix: prefix.to_owned(),
            })?;
            expanded += rest;
        }
        Ok(expanded)
    }

    /// Puts the variables back in place of their values, which the hub may have quoted.
    pub(super) fn redact(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (name, value) in &self.0 {
            if value.len() >= MIN_REDACTED_BYTES && text.contains(value) {
                text = text.replace(value, &format!("${{{name}}}"));
            }
        }
        text
    }
}
