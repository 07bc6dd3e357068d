//! Accounts, tokens, bans, invitations and private channels, and the [`AclChanges`] that a
//! transaction makes to them and to the rules.

use super::AclCache;
use super::second_factor::SecondFactor;
use hubbub_broker::{AccountId, Credential, Principal};
use hubbub_shared::Timestamp;
use hubbub_shared::names::{fold_case, quote};
use hubbub_shared::protocol::access::{Access, Permission, Rule, Subject};
use std::collections::{BTreeMap, BTreeSet};

pub use hubbub_shared::protocol::access::EVERYONE;

/// The role of an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Has only the permissions that rules grant.
    User,
    /// May use all channels, message all people and call all services, unless a rule denies it.
    Member,
    /// Has all permissions.
    Admin,
}

impl Role {
    /// Parses the result of [`Role::as_str`].
    pub fn parse(text: &str) -> Option<Role> {
        [Role::User, Role::Member, Role::Admin]
            .into_iter()
            .find(|role| role.as_str() == text)
    }

    /// Returns the role's name as used in commands, replies and the database.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::User => "user",
            Role::Member => "member",
            Role::Admin => "admin",
        }
    }
}

/// A stored account.
#[derive(Debug, Clone, PartialEq)]
pub struct Account {
    /// The name in its original case.
    pub name: String,
    pub role: Role,
    /// The Argon2id hash of the password, if one is set.
    pub password: Option<String>,
    /// Distinguishes this account from deleted accounts of the same name. See
    /// [`AccountId::serial`].
    pub serial: u64,
    /// Identifies the current password, so that changing it revokes older logins. It is 0 at first,
    /// and random after a change.
    pub password_version: u64,
    /// When an earlier account with this name was deleted.
    /// Client certificates issued before then are rejected.
    pub name_reused_at: Option<Timestamp>,
    pub created_at: Timestamp,
    /// The name that clients show, in any script.
    pub display_name: Option<String>,
    /// For an account of single sign-on, the person's identity at the provider: `ISSUER#SUBJECT`.
    pub oidc_id: Option<String>,
    /// Whether a login with the password also needs a code. The [`SecondFactor`] is not cached.
    pub has_second_factor: bool,
}

impl Account {
    pub fn id(&self) -> AccountId {
        AccountId {
            name: self.name.as_str().into(),
            serial: self.serial,
        }
    }

    /// Returns `true` if the account has a password or uses single sign-on, and not only tokens.
    pub fn can_log_in(&self) -> bool {
        self.password.is_some() || self.oidc_id.is_some()
    }

    /// Returns the principal that the current password authenticates.
    pub fn password_principal(&self) -> Principal {
        Principal::Account(self.id(), Credential::Password(self.password_version))
    }
}

/// A stored token.
#[derive(Debug, Clone, PartialEq)]
pub struct Token {
    /// The account's name in its original case.
    pub account: String,
    /// The SHA-256 hash of the secret, in hexadecimal.
    pub hash: String,
    /// A description that is shown in token lists.
    pub label: String,
    pub expires_at: Option<Timestamp>,
    /// The rules that restrict the token to a subset of its account's permissions, if any.
    pub restrictions: Option<Vec<Rule>>,
    /// The [`AccountId::serial`] of the account.
    pub serial: u64,
    /// The principal that created the token. Revoking it does not revoke the token.
    pub issued_by: Principal,
    /// Whether this token belongs to a login session that has ended.
    ///
    /// The token no longer authenticates. However, the messages that were scheduled with it remain
    /// valid until the password changes.
    pub logged_out: bool,
    pub created_at: Timestamp,
}

impl Token {
    fn account_id(&self) -> AccountId {
        AccountId {
            name: self.account.as_str().into(),
            serial: self.serial,
        }
    }

    /// Returns the principal that this token, stored under `id`, authenticates.
    pub fn principal(&self, id: &str) -> Principal {
        Principal::Account(self.account_id(), Credential::Token(id.into()))
    }

    /// Estimates the token's size in memory, in bytes.
    pub fn memory_size(&self) -> usize {
        let rules = self.restrictions.iter().flatten();
        let rules = rules.map(|rule| size_of::<Rule>() + rule.subject.pattern.len());
        size_of::<Token>() + self.hash.len() + self.label.len() + rules.sum::<usize>()
    }

    /// Returns `true` if the token is neither logged out nor expired at `now`.
    pub fn is_active(&self, now: Timestamp) -> bool {
        !self.logged_out && self.expires_at.is_none_or(|at| at > now)
    }

    /// Returns `true` if the token is restricted to rules that let it read nothing.
    pub fn is_write_only(&self) -> bool {
        let reads = |rule: &Rule| rule.access.grants(Permission::Read);
        matches!(&self.restrictions, Some(rules) if !rules.iter().any(reads))
    }

    /// Returns a description such as `token "nightly"`, or `token ID` if it has no label.
    pub fn describe(&self, id: &str) -> String {
        match &*self.label {
            "" => format!("token {id}"),
            label => format!("token {}", quote(label)),
        }
    }

    /// Returns `true` if the token is a login session: unrestricted, and obtained with its own
    /// account's password or by single sign-on.
    pub fn is_session(&self) -> bool {
        let was_issued_by_own_password = matches!(
            &self.issued_by,
            Principal::Account(id, Credential::Password(_)) if *id == self.account_id()
        );
        self.restrictions.is_none() && was_issued_by_own_password
    }
}

/// The ban of an account or an address.
#[derive(Debug, Clone, PartialEq)]
pub struct Ban {
    /// The expiry time, or `None` if the ban is indefinite.
    pub until: Option<Timestamp>,
    /// The reason, which is shown to banned clients.
    pub reason: String,
}

/// An invitation to create accounts.
#[derive(Debug, Clone, PartialEq)]
pub struct Invitation {
    /// The secret. It is not hashed, so that admins can see the link again.
    pub token: String,
    /// How many accounts it has created. Always less than `max_uses`: the last use deletes it.
    pub uses: u32,
    pub max_uses: u32,
    /// A note on whom the invitation is for.
    pub label: String,
    /// The channels and patterns that the new account starts with.
    pub channels: Vec<String>,
    /// The admin or the operator. The invitation is revoked together with this principal.
    pub issued_by: Principal,
    pub created_at: Timestamp,
    pub expires_at: Timestamp,
}

/// The accounts that may use a private channel. Their names are case-folded.
#[derive(Debug, Clone, PartialEq)]
pub struct PrivateChannel {
    /// The creator, whose quota the channel counts toward, and who manages it while being a member.
    pub owner: Option<String>,
    pub members: BTreeSet<String>,
}

impl PrivateChannel {
    /// Returns `true` if an account is a member, ignoring case.
    pub fn has_member(&self, account: &str) -> bool {
        self.members.contains(&*fold_case(account))
    }
}

/// Rows to insert or replace, by key. `None` deletes a row. Names in keys are case-folded.
#[derive(Debug, Clone, Default)]
pub struct AclChanges {
    /// Names to reserve, with the time at which their account was last deleted.
    pub names: BTreeMap<String, Option<Timestamp>>,
    /// Accounts, by name.
    pub accounts: BTreeMap<String, Option<Account>>,
    /// Tokens, by id.
    pub tokens: BTreeMap<String, Option<Token>>,
    /// The ids of the deleted tokens that had merely expired. The devices that they have registered
    /// remain.
    pub pruned_tokens: BTreeSet<String>,
    /// Rules, keyed by grantee (an account name or [`EVERYONE`]) and subject.
    pub rules: BTreeMap<(String, Subject), Option<Access>>,
    /// Bans, by account name or address.
    pub bans: BTreeMap<String, Option<Ban>>,
    /// Invitations, by id.
    pub invitations: BTreeMap<String, Option<Invitation>>,
    /// Private channels, by name.
    pub private_channels: BTreeMap<String, Option<PrivateChannel>>,
    /// The conversations to add, as pairs of account and channel. They are not cached.
    pub followed: BTreeSet<(String, String)>,
    /// The conversations to remove, as pairs of account and channel. They are not cached.
    pub unfollowed: BTreeSet<(String, String)>,
    /// The new second factors, by account. They are not cached.
    pub second_factors: BTreeMap<String, SecondFactor>,
    /// The new welcome message of the hub.
    pub welcome: Option<String>,
}

impl AclChanges {
    /// Inserts or replaces an account.
    pub fn put_account(&mut self, account: Account) {
        let key = fold_case(&account.name).into();
        self.accounts.insert(key, Some(account));
    }

    /// Inserts or replaces a private channel.
    pub fn put_private_channel(&mut self, name: &str, channel: PrivateChannel) {
        self.private_channels.insert(name.to_owned(), Some(channel));
    }

    /// Sets the rule of an account or of [`EVERYONE`] for `subject`. `None` deletes it.
    pub fn set_rule(&mut self, grantee: &str, subject: &Subject, access: Option<Access>) {
        let key = (fold_case(grantee).into(), subject.clone());
        self.rules.insert(key, access);
    }

    /// Returns whether an account, a rule, a ban or a private channel changes.
    pub fn affects_acl(&self) -> bool {
        !(self.names.is_empty()
            && self.accounts.is_empty()
            && self.rules.is_empty()
            && self.bans.is_empty()
            && self.private_channels.is_empty())
    }

    /// Returns whether the password of the account with this case-folded name is replaced. `cache`
    /// has the state before the changes.
    pub fn has_new_password(&self, cache: &AclCache, key: &str) -> bool {
        match (cache.account(key), self.accounts.get(key)) {
            (Some(old), Some(Some(new))) => old.password_version != new.password_version,
            _ => false,
        }
    }

    /// Returns whether a token is deleted or logged out, or an invitation is deleted.
    pub fn revokes_token(&self) -> bool {
        self.tokens
            .values()
            .any(|token| token.as_ref().is_none_or(|token| token.logged_out))
            || self.invitations.values().any(Option::is_none)
    }
}
