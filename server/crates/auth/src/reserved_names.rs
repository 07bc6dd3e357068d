//! Names that are reserved for accounts, so that no client can impersonate an account.
//!
//! The account `alice` reserves its name, confusable spellings (`alice.`, `a_lice`, `a1ice`), and
//! its name followed by punctuation and a suffix (`alice-phone`). It also reserves its display name
//! and confusable spellings of that.

use super::OPERATOR_NAME;
use super::records::Account;
use super::visibility::HIDDEN_NAME;
use hubbub_broker::{ANONYMOUS_PREFIX, Principal};
use hubbub_shared::names::{HUB_DISPLAY_NAME, fold_case};
use std::collections::{BTreeSet, HashMap};
use unicode_normalization::UnicodeNormalization;

/// An index from the [`skeleton`] of each reserved name to case-folded account names.
#[derive(Debug, Clone, Default)]
pub(super) struct ReservedNames {
    /// The names of all accounts, including deleted ones.
    accounts: HashMap<String, BTreeSet<Box<str>>>,
    display_names: HashMap<String, Box<str>>,
}

impl ReservedNames {
    pub(super) fn insert(&mut self, account: &str) {
        self.accounts
            .entry(skeleton(account))
            .or_default()
            .insert(fold_case(account));
    }

    /// Releases the display name that an account had before a change, and reserves its new one.
    pub(super) fn update_display_name(
        &mut self,
        key: &str,
        old: Option<&Account>,
        new: Option<&Account>,
    ) {
        if let Some(name) = old.and_then(|old| old.display_name.as_deref())
            && self.display_name_owner(name) == Some(key)
        {
            self.display_names.remove(&skeleton(name));
        }
        if let Some(name) = new.and_then(|new| new.display_name.as_deref()) {
            self.display_names.insert(skeleton(name), key.into());
        }
    }

    /// Returns the account whose display name looks like `name`.
    pub(super) fn display_name_owner(&self, name: &str) -> Option<&str> {
        self.display_names.get(&skeleton(name)).map(|key| &**key)
    }

    /// Iterates over the accounts whose name or display name looks like `name`. The operator counts
    /// as an account.
    pub(super) fn resembling(&self, name: &str) -> impl Iterator<Item = &str> {
        let wanted = skeleton(name);
        let by_name = self.accounts.get(&wanted).into_iter().flatten();
        by_name
            .chain(self.display_names.get(&wanted))
            .map(|key| &**key)
            .chain((wanted == skeleton(OPERATOR_NAME)).then_some(OPERATOR_NAME))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.accounts.is_empty()
    }

    /// Returns the account that reserves a name. If several do, the one that matches the longest
    /// prefix wins. Generated anonymous names are never reserved.
    pub(super) fn reserving_account(&self, name: &str) -> Option<&str> {
        if self.is_empty()
            || name
                .strip_prefix(ANONYMOUS_PREFIX)
                .is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_hexdigit()))
        {
            return None;
        }

        let prefixes = name
            .rmatch_indices(|c: char| c.is_ascii_punctuation())
            .map(|(index, _)| &name[..index]);
        std::iter::once(name).chain(prefixes).find_map(|prefix| {
            let accounts = self.accounts.get(&skeleton(prefix))?;
            accounts
                .get(&fold_case(prefix))
                .or(accounts.first())
                .map(|account| &**account)
        })
    }
}

/// Returns `true` if `name` looks like a label that the hub shows in place of an account's name.
pub fn resembles_label(name: &str) -> bool {
    let labels = [
        &Principal::Operator.to_string(),
        &Principal::Anonymous.to_string(),
        HIDDEN_NAME,
        HUB_DISPLAY_NAME,
    ];
    labels.map(skeleton).contains(&skeleton(name))
}

/// Returns `true` if `name` looks like an official one, such as `admin`, `Root2` or
/// `hubbub-support`.
pub fn resembles_official(name: &str) -> bool {
    let first_word = name
        .split(|c: char| !c.is_alphabetic())
        .next()
        .unwrap_or(name);
    let names = [
        "admin",
        "admins",
        "administrator",
        "root",
        "system",
        "hub",
        "hubbub",
        "hubbubd",
    ];
    names
        .map(skeleton)
        .iter()
        .any(|it| *it == skeleton(name) || *it == skeleton(first_word))
}

/// Returns a form in which names that look alike are equal: the skeleton of Unicode Technical
/// Standard #39, section 4, without case, accents, punctuation and spaces.
pub fn skeleton(name: &str) -> String {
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
