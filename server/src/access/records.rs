//! What admins have decided: accounts, tokens, rules and bans, each one record with a key. Every server has all of them.
//! Of two records with one key, the later one counts, and that something was deleted is a record too. So the servers
//! agree, in whatever order they hear of changes. Pure; [`super::Access`] decides by them.

use hubbub_hub::{AccountId, Credential, Principal};
use hubbub_shared::access::{Access, Rule};
use hubbub_shared::names::fold;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};
use std::fmt;

/// Who the rules for all others are about, also those who have not logged in. No account can have this name.
pub const EVERYONE: &str = "everyone";

/// What an account may do beside what its rules say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Nothing more.
    User,
    /// Everything.
    Admin,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::User => "user",
            Role::Admin => "admin",
        })
    }
}

/// A stored account.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Account {
    /// Its name, as it was spelled at creation.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// The Argon2id hash of its password, if it has one.
    pub password: Option<String>,
    /// See [`AccountId::serial`].
    #[serde(default)]
    pub serial: u64,
    /// 0 for the first password, and a random number for each later one.
    #[serde(default)]
    pub password_version: u64,
    /// When an earlier account of this name was deleted, in milliseconds since the Unix epoch. Older client certificates
    /// belong to that one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_reused_ms: Option<i64>,
}

impl Account {
    /// Returns the account's id.
    pub fn id(&self) -> AccountId {
        AccountId { name: self.name.as_str().into(), serial: self.serial }
    }

    /// Returns the principal that the current password authenticates.
    pub fn password_principal(&self) -> Principal {
        Principal::Account(self.id(), Credential::Password(self.password_version))
    }

    /// Sets the password hash, which revokes the previous password.
    pub fn set_password(&mut self, hash: String) {
        if self.password.replace(hash).is_some() {
            self.password_version = fastrand::u64(1..);
        }
    }
}

/// A stored token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    /// The name of its account.
    pub account: String,
    /// The SHA-256 of its secret, in hexadecimal.
    pub hash: String,
    /// A description for lists.
    pub label: String,
    /// When it expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<i64>,
    /// The rules that narrow its account's rights, if any.
    pub can: Option<Vec<Rule>>,
    /// The [`AccountId::serial`] of its account.
    #[serde(default)]
    pub serial: u64,
    /// The principal that created it. `None` for tokens that predate this field.
    #[serde(default)]
    pub issued_by: Option<Principal>,
    /// Whether it was a login session that has ended. It no longer authenticates, but its schedules, and the tokens
    /// that it created for other accounts, stay valid until the password changes.
    #[serde(default)]
    pub logged_out: bool,
}

impl Token {
    fn account_id(&self) -> AccountId {
        AccountId { name: self.account.as_str().into(), serial: self.serial }
    }

    /// Returns the principal that this token, stored under `id`, authenticates.
    pub fn principal(&self, id: &str) -> Principal {
        Principal::Account(self.account_id(), Credential::Token(id.into()))
    }

    /// Returns the principal that created it. If none was recorded, it counts as derived from the account's password.
    pub fn issuer(&self) -> Principal {
        let password = || Principal::Account(self.account_id(), Credential::Password(0));
        self.issued_by.clone().unwrap_or_else(password)
    }

    /// Estimates its size in memory, in bytes.
    pub fn bytes(&self) -> usize {
        let rules = self.can.iter().flatten().map(|rule| size_of::<Rule>() + rule.subject.pattern.len());
        size_of::<Token>() + self.hash.len() + self.label.len() + rules.sum::<usize>()
    }

    /// Returns whether it is a login session: it has all the rights of its account, and was exchanged for its password.
    pub fn is_session(&self) -> bool {
        self.can.is_none()
            && matches!(self.issuer(), Principal::Account(id, Credential::Password(_)) if id == self.account_id())
    }
}

/// The tokens of one account.
pub struct TokenUsage {
    /// The number of tokens that are neither expired nor logged out.
    pub usable: usize,
    /// The memory of all its tokens, in bytes.
    pub bytes: usize,
    /// The ids of the expired and logged-out tokens on which no other token depends, oldest first.
    pub prunable: Vec<String>,
}

/// One thing that was decided.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Entry {
    /// An account.
    Account(Account),
    /// A token of an account.
    Token(Token),
    /// The owner of a consumer group.
    GroupOwner(Principal),
    /// A token was used.
    Used,
    /// What an account, or everyone, may do with a subject.
    Rule(Access),
    /// A message for somebody who was away.
    Message {
        /// Who sent it.
        from: String,
        /// The tenant id of the sender, for its quota.
        #[serde(default)]
        sender: String,
        /// The payload, as it was written.
        payload: String,
        /// Whether that is JSON.
        is_json: bool,
    },
    /// An account or an address is kept out.
    Ban {
        /// Until when, in milliseconds since 1970; `None` until it is taken back.
        until_ms: Option<i64>,
        /// What the banned are told.
        reason: String,
    },
}

/// The current state of a key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// When it was decided, in milliseconds since 1970.
    pub at_ms: i64,
    /// `None` if it was deleted.
    pub entry: Option<Entry>,
}

/// The key of an account.
pub fn account(name: &str) -> String {
    format!("account/{}", fold(name))
}

/// The key of a token, by its id.
pub fn token(id: &str) -> String {
    format!("token/{id}")
}

/// The key of a token's last use.
pub fn used(id: &str) -> String {
    format!("used/{id}")
}

/// The key of a rule.
pub fn rule(who: &str, subject: &str) -> String {
    format!("rule/{}/{subject}", fold(who))
}

/// The key of a ban of an account or an address.
pub fn ban(whom: &str) -> String {
    format!("ban/{}", fold(whom))
}

/// Returns the key of a consumer group's owner.
pub fn group(name: &str, pattern: &str) -> String {
    format!("group/{name}/{pattern}")
}

/// The keys of the messages that wait for an account begin like this.
pub fn inbox(account: &str) -> String {
    format!("inbox/{}/", fold(account))
}

/// All records.
#[derive(Debug, Default)]
pub struct Records {
    by_key: BTreeMap<String, Record>,
    /// The number of records that are not tombstones.
    live: usize,
}

impl Records {
    /// Takes a record, unless a later one is there. Returns whether that changed anything.
    pub fn take(&mut self, key: &str, record: Record) -> bool {
        let rank = |record: &Record| (record.at_ms, serde_json::to_string(&record.entry).unwrap_or_default());
        if self.by_key.get(key).is_some_and(|known| rank(known) >= rank(&record)) {
            return false;
        }
        self.live += usize::from(record.entry.is_some());
        let old = self.by_key.insert(key.to_owned(), record);
        self.live -= usize::from(old.is_some_and(|old| old.entry.is_some()));
        true
    }

    /// What was decided for a key, unless it was deleted.
    pub fn get(&self, key: &str) -> Option<&Entry> {
        self.by_key.get(key)?.entry.as_ref()
    }

    /// When something was decided for a key, or deleted.
    pub fn at_ms(&self, key: &str) -> Option<i64> {
        self.by_key.get(key).map(|record| record.at_ms)
    }

    /// What was decided for all keys that begin like this, without that beginning.
    pub fn all<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Entry)> {
        let from =
            self.by_key.range::<str, _>((std::ops::Bound::Included(prefix), std::ops::Bound::Unbounded));
        from.map_while(move |(key, record)| Some((key.strip_prefix(prefix)?, record)))
            .filter_map(|(key, record)| Some((key, record.entry.as_ref()?)))
    }

    /// All keys that begin like this, without those that were deleted.
    pub fn keys<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = String> + 'a {
        self.all(prefix).map(move |(rest, _)| format!("{prefix}{rest}"))
    }

    /// Looks up an account by name, in any case.
    pub fn account(&self, name: &str) -> Option<&Account> {
        match self.get(&account(name))? {
            Entry::Account(account) => Some(account),
            _ => None,
        }
    }

    /// Iterates over all accounts.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.all("account/").filter_map(|(_, entry)| match entry {
            Entry::Account(account) => Some(account),
            _ => None,
        })
    }

    /// Looks up a token by id.
    pub fn token(&self, id: &str) -> Option<&Token> {
        match self.get(&token(id))? {
            Entry::Token(token) => Some(token),
            _ => None,
        }
    }

    /// Iterates over all tokens, with their ids.
    pub fn tokens(&self) -> impl Iterator<Item = (&str, &Token)> {
        self.all("token/").filter_map(|(id, entry)| match entry {
            Entry::Token(token) => Some((id, token)),
            _ => None,
        })
    }

    /// Summarizes the tokens of an account, for its quotas.
    pub fn tokens_of(&self, account: &str, now_ms: i64) -> TokenUsage {
        let own = self.tokens().filter(|(_, token)| token.account.eq_ignore_ascii_case(account));
        let (usable, mut inactive): (Vec<_>, Vec<_>) = own
            .partition(|(_, token)| !token.logged_out && token.expires_ms.is_none_or(|at_ms| at_ms > now_ms));
        let bytes = usable.iter().chain(&inactive).map(|(_, token)| token.bytes()).sum();

        let issuers: HashSet<_> =
            self.tokens().filter_map(|(_, token)| token.issued_by.as_ref()?.token()).collect();
        inactive.retain(|(id, _)| !issuers.contains(id));
        inactive.sort_by_cached_key(|(id, _)| self.at_ms(&token(id)));
        let prunable = inactive.into_iter().map(|(id, _)| id.to_owned()).collect();
        TokenUsage { usable: usable.len(), bytes, prunable }
    }

    /// Some records after a key, also of what was deleted.
    pub fn after(&self, key: &str, most: usize) -> Vec<(String, Record)> {
        let rest = self.by_key.range::<str, _>((std::ops::Bound::Excluded(key), std::ops::Bound::Unbounded));
        rest.take(most).map(|(key, record)| (key.clone(), record.clone())).collect()
    }

    /// Removes the tombstones of offline messages that were delivered before a time, and returns how many messages and
    /// tombstones remain. A server that was away for longer may deliver a message again.
    pub fn prune_offline_messages(&mut self, before_ms: i64) -> usize {
        let keys = || "inbox/".to_owned().."inbox0".to_owned();
        self.by_key
            .extract_if(keys(), |_, record| record.entry.is_none() && record.at_ms < before_ms)
            .count();
        self.by_key.range(keys()).count()
    }

    /// Returns the number of records that are not tombstones.
    pub fn live(&self) -> usize {
        self.live
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Servers that hear the same in any order, and some of it twice, know the same.
        #[test]
        fn the_order_of_changes_does_not_matter(
            mut changes in prop::collection::vec((0..4, 0..5i64, prop::option::of(0..4)), 0..20), turn in 0..20_usize
        ) {
            let known = |changes: &[(i32, i64, Option<i32>)]| {
                let mut records = Records::default();
                for (key, at_ms, access) in changes {
                    let all = [Access::None, Access::Read, Access::Write, Access::ReadWrite];
                    let entry = access.map(|n| Entry::Rule(all[n as usize]));
                    records.take(&key.to_string(), Record { at_ms: *at_ms, entry });
                }
                records.by_key
            };
            let first = known(&changes);
            let middle = turn.min(changes.len());
            changes.rotate_left(middle);
            changes.extend_from_within(..middle.min(changes.len()));
            prop_assert_eq!(first, known(&changes));
        }
    }
}
