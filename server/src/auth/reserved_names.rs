//! Display names that are reserved for accounts, so that no client can impersonate an account.
//!
//! The account `alice` reserves its name, confusable spellings (`alice.`, `a_lice`, `a1ice`), and
//! its name followed by punctuation and a suffix (`alice-phone`).
//!
//! Names are compared by their *skeleton*, a form without punctuation in which similar-looking
//! characters are equal. This is an ASCII version of Unicode Technical Standard #39, section 4.

use hubbub_hub::ANONYMOUS_PREFIX;
use hubbub_shared::names::fold_case;
use std::collections::{BTreeSet, HashMap};

/// The case-folded names of all accounts, including deleted ones, by skeleton.
#[derive(Debug, Clone, Default)]
pub(super) struct ReservedNames(HashMap<String, BTreeSet<Box<str>>>);

impl ReservedNames {
    pub(super) fn insert(&mut self, account: &str) {
        self.0
            .entry(skeleton(account))
            .or_default()
            .insert(fold_case(account));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the account that reserves a name. If several do, the one that matches the longest
    /// prefix wins. Generated anonymous names are never reserved.
    pub(super) fn reserving_account(&self, name: &str) -> Option<&str> {
        if name
            .strip_prefix(ANONYMOUS_PREFIX)
            .is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_hexdigit()))
        {
            return None;
        }

        let prefixes = name
            .rmatch_indices(|c: char| c.is_ascii_punctuation())
            .map(|(index, _)| &name[..index]);
        std::iter::once(name).chain(prefixes).find_map(|prefix| {
            let accounts = self.0.get(&skeleton(prefix))?;
            accounts
                .get(&fold_case(prefix))
                .or(accounts.first())
                .map(|account| &**account)
        })
    }
}

fn skeleton(name: &str) -> String {
    let canonical_char = |c: char| match c.to_ascii_lowercase() {
        '0' => Some('o'),
        '1' | 'i' | '|' => Some('l'),
        c => Some(c).filter(char::is_ascii_alphanumeric),
    };
    name.chars().filter_map(canonical_char).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_reserves_confusable_and_extended_names() {
        let mut names = ReservedNames::default();
        for account in ["Alice", "alice.b", "s-1-11", "s-11-1", "anon"] {
            names.insert(account);
        }

        for name in [
            "ALICE",
            "alice.",
            "_alice",
            "a.lice",
            "a1ice",
            "aIice",
            "alice|",
            "alice[admin]",
        ] {
            assert_eq!(names.reserving_account(name), Some("alice"), "{name}");
        }
        assert_eq!(names.reserving_account("alice.b.phone"), Some("alice.b"));
        assert_eq!(names.reserving_account("s-11-1"), Some("s-11-1"));
        for name in ["alicea", "malice", "backup", "anon-00c0fe"] {
            assert_eq!(names.reserving_account(name), None, "{name}");
        }
    }
}
