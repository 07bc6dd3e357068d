//! In-memory copy of the access control tables, indexed for authorization.
//!
//! Only committed changes are applied to it, through [`super::AccessControl`].

use super::records::{Account, AclChanges, Ban, EVERYONE, Invitation, PrivateChannel, Role, Token};
use super::reserved_names::ReservedNames;
use super::rules;
use hubbub_broker::{AccountId, Principal};
use hubbub_shared::Timestamp;
use hubbub_shared::names::{fold_case, quote};
use hubbub_shared::protocol::access::{Access, Rule, Subject};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

/// The accounts, tokens, rules and bans of one version of the database.
#[derive(Debug, Clone, Default)]
pub struct AclCache {
    pub(super) version: i64,
    /// The names of all accounts, including deleted ones, with the time of their last deletion.
    pub(super) account_names: HashMap<String, Option<Timestamp>>,
    pub(super) reserved: ReservedNames,
    accounts: BTreeMap<String, Account>,
    tokens: BTreeMap<String, Token>,
    /// The ids of the tokens of each account.
    tokens_by_account: HashMap<String, BTreeSet<String>>,
    tokens_by_expiry: BTreeSet<(Timestamp, String)>,
    /// The rules of each account and of `everyone`, in order of precedence.
    pub(super) rules: HashMap<String, Vec<Rule>>,
    /// The rules that follow a member's own. See [`rules::for_members`].
    pub(super) member_rules: Vec<Rule>,
    bans: BTreeMap<String, Ban>,
    invitations: BTreeMap<String, Invitation>,
    pub(super) private_channels: BTreeMap<String, PrivateChannel>,
    pub(super) welcome: String,
}

/// A summary of one account's tokens, for quota checks.
pub struct TokenUsage {
    /// The number of tokens that are neither expired nor logged out.
    pub usable: usize,
    /// The memory used by all of the account's tokens, in bytes.
    pub bytes: usize,
    /// The ids of the tokens that are expired or logged out, oldest first.
    pub inactive: Vec<String>,
}

impl AclCache {
    /// Builds a cache from all rows of the database.
    pub fn new(version: i64, rows: AclChanges) -> AclCache {
        let mut cache = AclCache::default();
        cache.apply(version, rows);
        cache
    }

    /// Applies the changes that lead to `version`.
    pub fn apply(&mut self, version: i64, changes: AclChanges) {
        self.version = version;
        for (name, deleted_at) in changes.names {
            self.reserved.insert(&name);
            self.account_names.insert(name, deleted_at);
        }
        for (name, account) in changes.accounts {
            let old = self.accounts.get(&name);
            self.reserved
                .update_display_name(&name, old, account.as_ref());
            upsert_or_remove(&mut self.accounts, name, account);
        }
        for (id, token) in changes.tokens {
            self.set_token(id, token);
        }
        let affects_everyone = changes.rules.keys().any(|(grantee, _)| grantee == EVERYONE);
        for ((grantee, subject), access) in changes.rules {
            rules::set(self.rules.entry(grantee).or_default(), subject, access);
        }
        if affects_everyone || self.member_rules.is_empty() {
            self.member_rules = rules::for_members(self.rules_of(EVERYONE));
        }
        for (target, ban) in changes.bans {
            upsert_or_remove(&mut self.bans, target, ban);
        }
        for (id, invitation) in changes.invitations {
            upsert_or_remove(&mut self.invitations, id, invitation);
        }
        for (name, channel) in changes.private_channels {
            upsert_or_remove(&mut self.private_channels, name, channel);
        }
        if let Some(welcome) = changes.welcome {
            self.welcome = welcome;
        }
    }

    fn set_token(&mut self, id: String, token: Option<Token>) {
        if let Some(old) = self.tokens.remove(&id) {
            self.token_ids_mut(&old.account).remove(&id);
            if let Some(at) = old.expires_at {
                self.tokens_by_expiry.remove(&(at, id.clone()));
            }
        }

        let Some(token) = token else {
            return;
        };
        self.token_ids_mut(&token.account).insert(id.clone());
        if let Some(at) = token.expires_at {
            self.tokens_by_expiry.insert((at, id.clone()));
        }
        self.tokens.insert(id, token);
    }

    fn token_ids_mut(&mut self, account: &str) -> &mut BTreeSet<String> {
        let key = fold_case(account).into();
        self.tokens_by_account.entry(key).or_default()
    }

    /// Returns the etag of the change feed at which the cache was read. Etags have no order.
    pub fn version(&self) -> i64 {
        self.version
    }

    /// Returns the number of accounts, tokens, rules and bans.
    pub fn row_count(&self) -> usize {
        let rules: usize = self.rules.values().map(Vec::len).sum();
        self.accounts.len() + self.tokens.len() + rules + self.bans.len()
    }

    /// Looks up an account by name, ignoring case.
    pub fn account(&self, name: &str) -> Option<&Account> {
        self.accounts.get(&*fold_case(name))
    }

    /// Iterates over all accounts, sorted by name.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.accounts.values()
    }

    /// Returns the admins, sorted by name.
    pub fn admin_ids(&self) -> Vec<AccountId> {
        let admins = self.accounts().filter(|it| it.role == Role::Admin);
        admins.map(Account::id).collect()
    }

    /// Returns the principal with which the account of this name logs in with its password.
    pub fn password_principal(&self, name: &str) -> Option<Principal> {
        self.account(name).map(Account::password_principal)
    }

    /// Returns the first account whose name sorts after `name`, ignoring case.
    pub fn account_after(&self, name: &str) -> Option<&Account> {
        let key = fold_case(name);
        let later = (Bound::Excluded(&*key), Bound::Unbounded);
        let (_, account) = self.accounts.range::<str, _>(later).next()?;
        Some(account)
    }

    /// Returns whether an account has this name, or once had it.
    pub fn has_or_had_account(&self, name: &str) -> bool {
        self.account_names.contains_key(&*fold_case(name))
    }

    /// Checks that `name` cannot be confused with any account other than `own`.
    ///
    /// # Errors
    /// `name-taken` if it looks like the name or the display name of another account.
    pub fn check_not_confusable(&self, name: &str, own: Option<&str>) -> Result<(), ProtocolError> {
        let is_own = |account: &str| own.is_some_and(|own| own.eq_ignore_ascii_case(account));
        if self.reserved.resembling(name).all(is_own) {
            return Ok(());
        }
        let message = format!(
            "{} looks like the name of another account; add a surname or an initial, for example",
            quote(name)
        );
        Err(ProtocolError::new(Code::NameTaken, message))
    }

    /// Adds to `changes` the removal of the display name that looks like `name`, if there is one.
    pub fn release_display_name(&self, name: &str, changes: &mut AclChanges) {
        if let Some(key) = self.reserved.display_name_owner(name)
            && let Some(mut account) = self.account(key).cloned()
        {
            account.display_name = None;
            changes.put_account(account);
        }
    }

    /// Returns when an account of this name was last deleted.
    pub fn deleted_at(&self, name: &str) -> Option<Timestamp> {
        *self.account_names.get(&*fold_case(name))?
    }

    /// Returns when any account was last deleted.
    pub fn last_deleted_at(&self) -> Option<Timestamp> {
        self.account_names.values().flatten().copied().max()
    }

    /// Looks up a token by id.
    pub fn token(&self, id: &str) -> Option<&Token> {
        self.tokens.get(id)
    }

    /// Returns the token with which a principal has authenticated, if it has and the token exists.
    pub fn token_of(&self, principal: &Principal) -> Option<&Token> {
        self.token(principal.token()?)
    }

    /// Iterates over all tokens, sorted by id.
    pub fn tokens(&self) -> impl Iterator<Item = (&str, &Token)> {
        self.tokens.iter().map(|(id, token)| (id.as_str(), token))
    }

    /// Iterates over the tokens of an account, sorted by id.
    pub fn tokens_of(&self, account: &str) -> impl Iterator<Item = (&str, &Token)> {
        let ids = self.tokens_by_account.get(&*fold_case(account));
        let ids = ids.into_iter().flatten();
        ids.map(|id| (id.as_str(), &self.tokens[id]))
    }

    /// Summarizes the tokens of an account, for its quotas.
    pub fn token_usage(&self, account: &str, now: Timestamp) -> TokenUsage {
        let tokens = || self.tokens_of(account);
        let (usable, mut inactive): (Vec<_>, Vec<_>) =
            tokens().partition(|(_, token)| token.is_active(now));
        inactive.sort_by_key(|(_, token)| token.created_at);
        TokenUsage {
            usable: usable.len(),
            bytes: tokens().map(|(_, token)| token.memory_size()).sum(),
            inactive: inactive.into_iter().map(|(id, _)| id.to_owned()).collect(),
        }
    }

    /// Returns when the next token expires after `now`.
    pub fn next_expiry(&self, now: Timestamp) -> Option<Timestamp> {
        self.tokens_by_expiry
            .range((now.add_ms(1), String::new())..)
            .next()
            .map(|(at, _)| *at)
    }

    /// Returns the rules of an account or of `everyone`, in order of precedence.
    pub fn rules_of(&self, grantee: &str) -> &[Rule] {
        self.rules_by_key(&fold_case(grantee))
    }

    /// Like [`AclCache::rules_of`], but for a name that is already case-folded.
    pub(super) fn rules_by_key(&self, key: &str) -> &[Rule] {
        self.rules.get(key).map(Vec::as_slice).unwrap_or_default()
    }

    /// Looks up the rule for exactly this subject.
    pub fn rule(&self, grantee: &str, subject: &Subject) -> Option<Access> {
        self.rules_of(grantee)
            .iter()
            .find(|rule| rule.subject == *subject)
            .map(|rule| rule.access)
    }

    /// Looks up the ban of an account or an address. The ban may have expired.
    pub fn ban(&self, target: &str) -> Option<&Ban> {
        self.bans.get(&*fold_case(target))
    }

    /// Iterates over all bans, sorted by the banned account name or address.
    pub fn bans(&self) -> impl Iterator<Item = (&str, &Ban)> {
        self.bans.iter().map(|(target, ban)| (target.as_str(), ban))
    }

    /// Looks up an invitation by id. It may have expired.
    pub fn invitation(&self, id: &str) -> Option<&Invitation> {
        self.invitations.get(id)
    }

    /// Iterates over all invitations, including expired ones, sorted by id.
    pub fn invitations(&self) -> impl Iterator<Item = (&str, &Invitation)> {
        self.invitations.iter().map(|(id, row)| (id.as_str(), row))
    }

    /// Looks up a private channel by its exact name.
    pub fn private_channel(&self, name: &str) -> Option<&PrivateChannel> {
        self.private_channels.get(name)
    }

    /// Iterates over all private channels.
    pub fn private_channels(&self) -> impl ExactSizeIterator<Item = &PrivateChannel> {
        self.private_channels.values()
    }

    /// Iterates over the names of the private channels.
    pub fn private_channel_names(&self) -> impl Iterator<Item = &str> {
        self.private_channels.keys().map(|name| &**name)
    }

    /// Adds the deletion of an account, its rules, its ban and its memberships to `changes`. The
    /// name remains reserved.
    ///
    /// Call [`AclCache::cascade`] to delete the account's tokens as well.
    pub fn delete_account(&self, name: &str, now: Timestamp, changes: &mut AclChanges) {
        let key: String = fold_case(name).into();
        for rule in self.rules_of(name) {
            changes.set_rule(name, &rule.subject, None);
        }
        if self.ban(name).is_some() {
            changes.bans.insert(key.clone(), None);
        }
        for (channel, private) in &self.private_channels {
            if private.members.contains(&key) || private.owner.as_ref() == Some(&key) {
                let pending = changes.private_channels.entry(channel.clone());
                if let Some(private) = pending.or_insert_with(|| Some(private.clone())) {
                    private.members.remove(&key);
                    private.owner.take_if(|owner| *owner == key);
                }
            }
        }
        changes.names.insert(key.clone(), Some(now));
        changes.accounts.insert(key, None);
    }
}

fn upsert_or_remove<T>(rows: &mut BTreeMap<String, T>, key: String, row: Option<T>) {
    match row {
        Some(row) => rows.insert(key, row),
        None => rows.remove(&key),
    };
}
