//! Accounts, tokens and bans, and the [`Changes`] that one transaction makes to them and to the rules. Pure.

use hubbub_hub::{AccountId, Credential, Principal};
use hubbub_shared::access::{Access, Rule, Subject};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Who the rules for all others are about, also those who have not logged in. No account can have this name.
pub const EVERYONE: &str = "everyone";

/// What an account may do beside what its rules say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Nothing more.
    User,
    /// Everything.
    Admin,
}

impl Role {
    /// Returns its name in commands, replies and the database.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::User => "user",
            Role::Admin => "admin",
        }
    }
}

/// A stored account.
#[derive(Debug, Clone, PartialEq, Deserialize)]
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
    pub name_reused_ms: Option<i64>,
    /// When it was created, in milliseconds since the Unix epoch. 0 if that is unknown.
    #[serde(default)]
    pub created_ms: i64,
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
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    /// The name of its account, as it was spelled at creation.
    pub account: String,
    /// The SHA-256 of its secret, in hexadecimal.
    pub hash: String,
    /// A description for lists.
    pub label: String,
    /// When it expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<i64>,
    /// The rules that narrow its account's rights, if any.
    #[serde(rename = "can")] pub restrictions: Option<Vec<Rule>>,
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
    /// When it was created, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub created_ms: i64,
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
        let rules = self.restrictions.iter().flatten().map(|rule| size_of::<Rule>() + rule.subject.pattern.len());
        size_of::<Token>() + self.hash.len() + self.label.len() + rules.sum::<usize>()
    }

    /// Returns whether it is a login session: it has all the rights of its account, and was exchanged for its password.
    pub fn is_session(&self) -> bool {
        self.restrictions.is_none()
            && matches!(self.issuer(), Principal::Account(id, Credential::Password(_)) if id == self.account_id())
    }
}

/// The ban of an account or an address.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Ban {
    /// When it ends, in milliseconds since the Unix epoch. `None` if it lasts until `unban`.
    pub until_ms: Option<i64>,
    /// The reason that banned clients are shown.
    pub reason: String,
}

/// A position in the database's log of ACL changes. The default is that of a database without any change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Version {
    /// The number of changes so far.
    pub number: i64,
    /// A random number. A restored backup repeats the numbers of changes, but not their nonces.
    pub nonce: i64,
}

/// Rows to insert or replace, by key. `None` deletes a row. Names in keys are case-folded.
#[derive(Debug, Clone, Default)]
pub struct Changes {
    /// Names to reserve, with the time at which their account was last deleted, in milliseconds since the Unix epoch.
    pub names: BTreeMap<String, Option<i64>>,
    /// Accounts, by name.
    pub accounts: BTreeMap<String, Option<Account>>,
    /// Tokens, by id.
    pub tokens: BTreeMap<String, Option<Token>>,
    /// Rules, by the name of their account or [`EVERYONE`], and their subject.
    pub rules: BTreeMap<(String, Subject), Option<Access>>,
    /// Bans, by account name or address.
    pub bans: BTreeMap<String, Option<Ban>>,
    /// The new server welcome.
    pub welcome: Option<String>,
}

impl Changes {
    /// Returns whether an account, a rule or a ban changes.
    pub fn has_acl(&self) -> bool {
        !(self.names.is_empty() && self.accounts.is_empty() && self.rules.is_empty() && self.bans.is_empty())
    }

    /// Returns whether a token is deleted or logged out.
    pub fn revokes_token(&self) -> bool {
        self.tokens.values().any(|token| token.as_ref().is_none_or(|token| token.logged_out))
    }
}
