//! Authentication and authorization.
//!
//! The database stores the [`records`], each server keeps a copy of them in an [`AclCache`], and
//! [`rules`] defines how ACLs are evaluated. All permission checks go through [`AccessControl`].
//! Until access control is configured, a hub that listens on loopback allows everything.

mod cache;
mod idle_rules;
mod inboxes;
pub mod operator;
mod personal;
mod principals;
mod private;
mod read_filter;
pub mod records;
mod reserved_names;
pub mod rules;
pub mod second_factor;
mod secrets;
pub mod throttle;
mod visibility;

pub use cache::{AclCache, TokenUsage};
pub use personal::{account_key, changes_channel, questions_channel};
pub use read_filter::{AUTHORIZATION_COST, ReadFilter};
pub use reserved_names::{resembles_label, resembles_official, skeleton};
pub use secrets::{
    constant_time_eq, digest, hash_password, new_ping_key, new_token, random_secret,
    token_id_and_hash, verify_password,
};
pub use visibility::Visibility;

use event_listener::Event;
use hubbub_broker::quota::TenantLimits;
use hubbub_broker::{Client, Login, Principal, PrivateChannels};
use hubbub_shared::Timestamp;
use hubbub_shared::names::{
    ClientName, has_prefix, is_dead_letter_channel, is_system_channel, quote, strip_hash,
};
use hubbub_shared::protocol::access::{
    Access as AccessLevel, PUSH_TOPICS, Permission, Rule, Subject, SubjectKind, is_push_topic,
};
use hubbub_shared::protocol::error::{Code, DenialReason, LOGIN_ADVICE, ProtocolError};
use operator::OperatorToken;
use parking_lot::RecursiveRwLock;
use records::{AclChanges, Ban, EVERYONE, Role};
use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// Maximum total number of accounts, tokens, rules and bans (roughly ten megabytes).
const MAX_RECORDS: usize = 100_000;

/// The default name of the operator's connections. Other clients cannot choose it.
pub const OPERATOR_NAME: &str = "operator";

/// The permissions of anonymous clients until the first account is created. After that, anonymous
/// clients have only the permissions that rules grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnonymousPolicy {
    /// Allow everything that no rule denies. Applies if the hub listens on loopback or runs with
    /// `--insecure`.
    Open,
    /// Deny everything that no rule allows.
    Closed,
}

/// A server's access control state, and the permission checks against it.
pub struct AccessControl {
    operator: OperatorToken,
    /// Whether loopback clients may shut down the server without a token, using the `shutdown`
    /// request of the legacy protocol for persistent connections.
    pub allow_shutdown: bool,
    anonymous: AnonymousPolicy,
    /// Whether an identity provider has accounts that may log in.
    has_sso: bool,
    /// The resource limits that apply to each tenant.
    pub quota: TenantLimits,
    /// The names of the private channels in the cache, shared with the code that matches patterns.
    pub private: Arc<PrivateChannels>,
    /// Callers nest read locks. With an ordinary lock, the inner read would deadlock if a writer were
    /// waiting.
    cache: RecursiveRwLock<AclCache>,
    /// Incremented whenever permissions may have changed.
    version: AtomicU32,
    /// Whether access control has never been configured, so that every client has full access.
    is_open: AtomicBool,
    last_login_id: AtomicU32,
    /// Notified after every cache update, even one that leaves permissions unchanged. Compare
    /// [`AccessControl::acl_version`] to tell the two apart.
    pub changed: Event,
}

/// The rule that grants read and write access to everything.
static ALLOW_ALL: std::sync::LazyLock<[Rule; 1]> = std::sync::LazyLock::new(|| {
    let subject = Subject {
        kind: SubjectKind::Channel,
        pattern: ">".into(),
    };
    [Rule {
        access: AccessLevel::ReadWrite,
        subject,
    }]
});

impl AccessControl {
    /// Creates an instance without accounts or rules.
    pub fn new(operator: OperatorToken, anonymous: AnonymousPolicy) -> AccessControl {
        AccessControl {
            operator,
            allow_shutdown: false,
            anonymous,
            has_sso: false,
            quota: TenantLimits::default(),
            private: Arc::default(),
            cache: RecursiveRwLock::default(),
            version: AtomicU32::new(0),
            is_open: AtomicBool::new(anonymous == AnonymousPolicy::Open),
            last_login_id: AtomicU32::new(0),
            changed: Event::new(),
        }
    }

    /// Records that single sign-on is configured. The hub then counts as having accounts, even
    /// before the first login.
    pub fn enable_sso(&mut self) {
        self.has_sso = true;
        self.anonymous = AnonymousPolicy::Closed;
        *self.is_open.get_mut() = false;
    }

    /// Returns a value that changes whenever the permissions of `login` may have changed.
    ///
    /// An authorization decision can be cached for as long as this value is unchanged.
    #[inline]
    pub fn acl_version(&self, login: Option<&Arc<Login>>) -> u64 {
        u64::from(self.rules_version()) << 32 | u64::from(login.map_or(0, |login| login.number))
    }

    /// Returns a counter that increases whenever anybody's permissions may have changed.
    #[inline]
    pub fn rules_version(&self) -> u32 {
        self.version.load(Ordering::Acquire)
    }

    /// Locks the cache for reading.
    pub fn cache(&self) -> impl std::ops::Deref<Target = AclCache> + '_ {
        self.cache.read()
    }

    /// Applies the committed changes that lead from the cached version to `version`.
    pub fn apply(&self, version: i64, changes: AclChanges) {
        let mut cache = self.cache.write();
        // Creating a token does not affect the permissions of existing connections.
        let affects_permissions =
            changes.affects_acl() || changes.tokens.keys().any(|id| cache.token(id).is_some());
        for (name, channel) in &changes.private_channels {
            self.private.set(name, channel.is_some());
        }
        cache.apply(version, changes);
        if affects_permissions {
            self.private.set(PUSH_TOPICS, cache.has_push_rule());
            self.is_open.store(false, Ordering::Release);
            self.version.fetch_add(1, Ordering::AcqRel);
        }
        drop(cache);
        self.changed.notify(usize::MAX);
    }

    /// Replaces the cache, blocking while the old one is freed.
    ///
    /// `has_acl` is whether the database has ever contained an account, a rule or a ban.
    pub fn replace(&self, mut cache: AclCache, has_acl: bool) {
        // Keep the account names from the old cache. Otherwise, restoring a backup from before the
        // first account would give anonymous clients full access to a running hub.
        let mut missing = AclChanges::default();
        missing.names.extend(self.cache().account_names.clone());
        missing
            .names
            .retain(|key, _| !cache.has_or_had_account(key));
        cache.apply(cache.version, missing);

        let mut current = self.cache.write();
        if has_acl || cache.has_accounts() || cache.row_count() > 0 {
            self.is_open.store(false, Ordering::Release);
        }
        let private = cache.private_channels.keys().map(String::as_str);
        let push_topics = cache.has_push_rule().then_some(PUSH_TOPICS);
        self.private
            .replace(private.chain(push_topics).map(Box::from).collect());
        std::mem::swap(&mut *current, &mut cache);
        self.version.fetch_add(1, Ordering::AcqRel);
        drop(current);
        self.changed.notify(usize::MAX);
    }

    /// Returns a separate instance that evaluates `cache`, such as the state within a transaction.
    pub fn with_cache(&self, cache: AclCache) -> AccessControl {
        let mut other = AccessControl::new(self.operator.clone(), self.anonymous);
        other.has_sso = self.has_sso;
        other.replace(cache, !self.is_open());
        other
    }

    /// Returns `true` if more records can be added. Half of the capacity is reserved for admins.
    pub fn has_capacity(&self, for_admin: bool) -> bool {
        let reserved = if for_admin { 0 } else { MAX_RECORDS / 2 };
        self.cache().row_count() < MAX_RECORDS - reserved
    }

    /// Returns the welcome message for new clients, or an empty string if none is set.
    pub fn welcome(&self) -> String {
        self.cache().welcome.clone()
    }

    /// Checks that a caller has read or write access to a channel, a service or a user.
    ///
    /// `client` is the caller's connection, if it has one. Rules are not evaluated until access
    /// control has been configured (see [`AccessControl::is_open`]).
    pub fn authorize(
        &self,
        login: Option<&Login>,
        client: Option<&Client>,
        permission: Permission,
        kind: SubjectKind,
        name: &str,
    ) -> Result<(), ProtocolError> {
        if permission == Permission::Write
            && kind == SubjectKind::Channel
            && is_broker_statistic(name)
        {
            return not_allowed(
                "topics below $SYS/broker are reserved for the statistics of MQTT brokers",
            );
        }

        let is_system = kind == SubjectKind::Channel && is_system_channel(strip_hash(name));
        if self.is_open() && !is_system {
            return Ok(());
        }

        let subject = &Subject::new(kind, name)?;
        if is_system {
            return self.authorize_system_channel(login, client, permission, &subject.pattern);
        }

        let cache = self.cache();
        self.evaluate(&cache, login, permission, subject)
            .map(drop)
            .map_err(|denied_by| self.denial_error(&cache, login, permission, subject, denied_by))
    }

    /// Returns `true` if access control has never been configured, so that every client has full
    /// access.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Returns `true` if a channel, service or user may appear in the lists that the caller
    /// requests.
    pub fn can_see(&self, login: Option<&Login>, kind: SubjectKind, name: &str) -> bool {
        // An account is always visible to itself.
        self.allows(login, Permission::Read, kind, name)
            || kind == SubjectKind::Person && is_own_account(login, name)
    }

    /// Like [`AccessControl::authorize`] for a caller without a connection, but avoids the cost of
    /// building an error message.
    pub fn allows(
        &self,
        login: Option<&Login>,
        permission: Permission,
        kind: SubjectKind,
        name: &str,
    ) -> bool {
        if self.is_open() || is_system_channel(strip_hash(name)) {
            return self.authorize(login, None, permission, kind, name).is_ok();
        }
        Subject::new(kind, name).is_ok_and(|subject| {
            self.evaluate(&self.cache(), login, permission, &subject)
                .is_ok()
        })
    }

    /// Like [`AccessControl::allows`], for a channel or a pattern.
    pub fn may(&self, login: Option<&Login>, permission: Permission, channel: &str) -> bool {
        self.allows(login, permission, SubjectKind::Channel, channel)
    }

    /// Returns `true` if the rules let the caller read some of the channels that `pattern` matches.
    /// False positives are possible, so each channel must still be authorized.
    pub fn may_read_some_channels(&self, login: Option<&Login>, pattern: &str) -> bool {
        let Ok(subject) = Subject::new(SubjectKind::Channel, pattern) else {
            return false;
        };
        let cache = self.cache();
        if cache.is_outsider(login, &subject) || cache.spans_foreign_inboxes(login, &subject) {
            return false;
        }
        self.test_rules(&cache, login, |rules| {
            rules::grants_any_part(rules, Permission::Read, &subject)
        })
    }

    /// Returns `true` if `test` accepts both the restrictions of the caller's token and the
    /// caller's rules. An unrestricted token skips the first test, and an admin skips the second.
    fn test_rules<'a>(
        &self,
        cache: &'a AclCache,
        login: Option<&Login>,
        test: impl Fn(&mut dyn Iterator<Item = &'a Rule>) -> bool,
    ) -> bool {
        let restrictions = cache.token_restrictions(login);
        restrictions.is_none_or(|rules| test(&mut rules.iter()))
            && (cache.has_admin_role(login) || test(&mut self.effective_rules(cache, login)))
    }

    /// Returns `true` if the caller has no write access to `channel`, but a rule for `up*` lets it
    /// send UnifiedPush messages there. A `none` rule with a higher precedence prevents that, as
    /// does a restricted token.
    ///
    /// Every other check ignores write access to `up*`, so that strangers cannot open alerts, store
    /// files or create monitors.
    pub fn may_only_push(&self, login: Option<&Login>, channel: &str) -> bool {
        if !is_push_topic(channel) {
            return false;
        }
        let subject = &Subject {
            kind: SubjectKind::Channel,
            pattern: channel.into(),
        };
        let cache = self.cache();
        let grantees = login.and_then(Login::account).into_iter().chain([EVERYONE]);
        let decisive = grantees
            .flat_map(|grantee| cache.rules_of(grantee))
            .filter(|rule| rule.subject.covers(subject))
            .find(|rule| rule.allows_pushes() || rule.access == AccessLevel::None);
        decisive.is_some_and(Rule::allows_pushes)
            && cache.token_restrictions(login).is_none()
            && !cache.is_outsider(login, subject)
            && self
                .evaluate(&cache, login, Permission::Write, subject)
                .is_err()
    }

    /// Returns `Ok` with the rule that allows the access. Otherwise returns `Err` with the rule
    /// that denies it, or `Err(None)` if no rule applies or the channel is private to others.
    fn evaluate<'a>(
        &self,
        cache: &'a AclCache,
        login: Option<&Login>,
        permission: Permission,
        subject: &Subject,
    ) -> Result<&'a Rule, Option<&'a Rule>> {
        if permission == Permission::Read && cache.spans_foreign_inboxes(login, subject) {
            return Err(None);
        }
        if let Some(token_rules) = cache.token_restrictions(login) {
            rules::evaluate(token_rules.iter(), permission, subject)?;
        }
        if cache.has_admin_role(login) {
            return Ok(&ALLOW_ALL[0]);
        }
        if cache.is_outsider(login, subject) {
            return Err(None);
        }
        rules::evaluate(self.effective_rules(cache, login), permission, subject)
    }

    /// Returns the rules that apply to a caller, in order of precedence.
    fn effective_rules<'a>(
        &self,
        cache: &'a AclCache,
        login: Option<&Login>,
    ) -> impl Iterator<Item = &'a Rule> + Clone {
        let account = login.and_then(Login::account);
        let own_rules = account.map_or(&[][..], |name| cache.rules_of(name));
        let shared_rules = if cache.is_member(account) {
            cache.member_rules.as_slice()
        } else {
            cache.rules_by_key(EVERYONE)
        };
        let defaults = self.default_rules(cache);
        own_rules.iter().chain(shared_rules).chain(defaults)
    }

    /// Returns the rules that apply to all callers when no configured rule matches.
    fn default_rules(&self, cache: &AclCache) -> &'static [Rule] {
        let everyone = cache.rules_by_key(EVERYONE);
        let allows_all = self.anonymous == AnonymousPolicy::Open
            && !cache.has_accounts()
            && !everyone
                .iter()
                .any(|rule| rule.subject == ALLOW_ALL[0].subject);
        if allows_all { &*ALLOW_ALL } else { &[] }
    }

    /// Builds the error for a denied access, with a hint about what would be allowed.
    fn denial_error(
        &self,
        cache: &AclCache,
        login: Option<&Login>,
        permission: Permission,
        subject: &Subject,
        denied_by: Option<&Rule>,
    ) -> ProtocolError {
        if login.and_then(Login::account).is_some() && cache.is_outsider(login, subject) {
            let message = format!(
                "permission denied: {} is private; one of its members can add you",
                quote(&subject.pattern)
            );
            return ProtocolError::denied(DenialReason::AccessDenied, message);
        }
        if permission == Permission::Read && cache.spans_foreign_inboxes(login, subject) {
            let message = "permission denied: only admins can read all inboxes; use _INBOX.ID.>";
            return ProtocolError::denied(DenialReason::AdminRequired, message);
        }

        let action = match (subject.kind, permission) {
            (SubjectKind::Channel, Permission::Read) => "reading",
            (SubjectKind::Channel, Permission::Write) => "publishing to",
            (SubjectKind::Service, Permission::Read) => "offering the service",
            (SubjectKind::Service, Permission::Write) => "calling the service",
            (SubjectKind::Person, Permission::Read) => "looking up",
            (SubjectKind::Person, Permission::Write) => "messaging",
        };
        let mut message = format!(
            "permission denied: {action} {} requires {permission} access",
            quote(&subject.pattern)
        );
        if let Some(rule) =
            denied_by.filter(|rule| rule.subject != *subject && !rule.subject.covers(subject))
        {
            message += &format!(
                " (denied by the rule for {})",
                quote(&rule.subject.to_string())
            );
        }

        let suggestion = match cache.token_restrictions(login) {
            Some(token_rules) => rules::widest_allowed(token_rules.iter(), permission, subject),
            None => rules::widest_allowed(self.effective_rules(cache, login), permission, subject),
        };
        let mut reason = DenialReason::AccessDenied;
        if let Some(allowed) = suggestion {
            message += &format!("; {} is allowed", quote(&allowed.to_string()));
        } else if login.and_then(Login::account).is_none() {
            let is_push = permission == Permission::Write && is_push_topic(&subject.pattern);
            message += "; ";
            message += if is_push && !cache.has_push_rule() {
                "for UnifiedPush, an admin must run: hubbub allow everyone 'up*' write"
            } else {
                LOGIN_ADVICE
            };
            reason = DenialReason::LoginRequired;
        }
        ProtocolError::denied(reason, message)
    }

    /// Authorizes access to the system channels: `$inbox`, `$sys`, `$dead`, `$dm` and `$account`.
    fn authorize_system_channel(
        &self,
        login: Option<&Login>,
        client: Option<&Client>,
        permission: Permission,
        pattern: &str,
    ) -> Result<(), ProtocolError> {
        let mut segments = pattern[1..].split('.');
        let prefix = segments.next();
        if permission == Permission::Write {
            // A client may publish to inboxes if it has at least one read permission, so that it
            // can reply to the messages it receives.
            let is_inbox = prefix == Some("inbox") && segments.next().is_some();
            if !is_inbox {
                return not_allowed(
                    "channels that start with $ are reserved; only $inbox channels accept \
                     publishes",
                );
            }
            if !self.has_any_permission(login, Some(Permission::Read)) {
                let message =
                    format!("permission denied: cannot publish to inboxes; {LOGIN_ADVICE}");
                return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
            }
            return Ok(());
        }

        let client_id = client.map_or(String::new(), |client| client.id.to_string());
        match prefix {
            Some("sys" | "dead") => {
                let cache = self.cache();
                if cache.is_admin(login) || !self.default_rules(&cache).is_empty() {
                    return Ok(());
                }
                if prefix == Some("sys") {
                    let message = "reading channels below $sys requires admin privileges";
                    return Err(ProtocolError::denied(DenialReason::AdminRequired, message));
                }
                if self.can_read_dead_letters(login, &Subject::new(SubjectKind::Channel, pattern)?)
                {
                    return Ok(());
                }
                let message = format!(
                    "permission denied: cannot read {pattern}; an admin can grant access with: \
                     allow NAME {pattern} read"
                );
                Err(ProtocolError::denied(DenialReason::AccessDenied, message))
            }
            Some("dm" | "account" | "ask") => self.authorize_personal_channel(login, pattern),
            Some("inbox") if !self.has_any_permission(login, None) => {
                self.require_any_permission(login)
            }
            Some("inbox") if segments.next() == Some(&client_id) && segments.next().is_some() => {
                Ok(())
            }
            Some("inbox") => not_allowed(format!(
                "a client may subscribe only to its own inbox: $inbox.{client_id}.>"
            )),
            _ => not_allowed("system channels start with $sys, $dead or $inbox"),
        }
    }

    /// Returns `true` if the caller may read the dead letters in `subject`. Only rules whose
    /// pattern starts with `$dead` count, so a rule for `>` does not grant this access.
    fn can_read_dead_letters(&self, login: Option<&Login>, subject: &Subject) -> bool {
        self.test_rules(&self.cache(), login, |rules| {
            let explicit = rules.filter(|rule| is_dead_letter_channel(&rule.subject.pattern));
            rules::evaluate(explicit, Permission::Read, subject).is_ok()
        })
    }

    /// Returns `true` if some rule grants the caller `permission`, or any permission at all if it
    /// is `None`. The permission to [push](AccessControl::may_only_push) does not count.
    pub fn has_any_permission(
        &self,
        login: Option<&Login>,
        permission: Option<Permission>,
    ) -> bool {
        if self.is_open() {
            return true;
        }
        let cache = self.cache();
        let grants = |rule: &Rule| match permission {
            Some(permission) => rule.access.grants(permission),
            None => rule.access != AccessLevel::None,
        };
        let only_pushes = |rule| rules::only_pushes(rule, permission.unwrap_or(Permission::Read));
        let mut rules = self.effective_rules(&cache, login);
        cache
            .token_restrictions(login)
            .is_none_or(|token_rules| token_rules.iter().any(grants))
            && (cache.has_admin_role(login) || rules.any(|rule| grants(rule) && !only_pushes(rule)))
    }

    /// Checks that at least one rule grants the caller a permission. Fails with `not-allowed`
    /// otherwise.
    pub fn require_any_permission(&self, login: Option<&Login>) -> Result<(), ProtocolError> {
        if self.has_any_permission(login, None) {
            return Ok(());
        }
        match login.and_then(Login::account) {
            Some(name) => not_allowed(format!(
                "{name} has no permissions; an admin can grant some"
            )),
            None => Err(ProtocolError::denied(
                DenialReason::LoginRequired,
                format!("this hub requires an account; {LOGIN_ADVICE}"),
            )),
        }
    }

    /// Checks that the caller is an admin. `action` describes the operation in the error message.
    pub fn require_admin(&self, login: Option<&Login>, action: &str) -> Result<(), ProtocolError> {
        if self.is_admin(login) {
            return Ok(());
        }
        let message = format!(
            "{action} requires admin privileges; log in as an admin, or with the token in \
             operator.token"
        );
        Err(ProtocolError::denied(DenialReason::AdminRequired, message))
    }

    /// Returns `true` if the caller is the operator, or an admin whose token is unrestricted.
    pub fn is_admin(&self, login: Option<&Login>) -> bool {
        login.is_some() && self.cache().is_admin(login)
    }

    /// Like [`AccessControl::is_admin`], for a principal that is not the caller.
    pub fn is_admin_principal(&self, principal: &Principal) -> bool {
        self.is_admin(Some(&self.login(principal.clone())))
    }

    /// Returns `true` if the caller's token has fewer permissions than its account.
    pub fn is_restricted(&self, login: Option<&Login>) -> bool {
        self.cache().token_restrictions(login).is_some()
    }

    /// Returns the channel to which the caller's token is restricted for writing, if it is exactly
    /// one.
    pub fn token_channel(&self, login: Option<&Login>) -> Option<String> {
        let cache = self.cache();
        let rules = cache.token_restrictions(login)?.iter();
        let mut writable = rules.filter(|rule| rule.access.grants(Permission::Write));
        let subject = &writable.next()?.subject;
        let is_channel = subject.kind == SubjectKind::Channel && !rules::has_wildcard(subject);
        (is_channel && writable.next().is_none()).then(|| subject.pattern.to_string())
    }

    /// Returns a string that identifies the restrictions of the caller's token. Tokens with the
    /// same restrictions yield the same string.
    pub fn token_scope(&self, login: Option<&Login>) -> String {
        match self.cache().token_restrictions(login) {
            Some(rules) => rules.iter().map(|rule| format!("{rule}\n")).collect(),
            None => "*".to_owned(),
        }
    }

    /// Returns `true` if an account has ever been created, or single sign-on is enabled. This
    /// remains `true` after the last account is deleted, so that anonymous clients do not regain full
    /// access.
    pub fn has_accounts(&self) -> bool {
        self.has_sso || self.cache().has_accounts()
    }

    /// Returns `true` if an admin account other than `name` exists.
    pub fn has_other_admin(&self, name: &str) -> bool {
        self.cache()
            .accounts()
            .any(|other| other.role == Role::Admin && !other.name.eq_ignore_ascii_case(name))
    }

    /// Returns whether `grantee` has `permission` on `subject`, and the reason in human-readable
    /// form.
    pub fn explain(
        &self,
        grantee: &str,
        permission: Permission,
        subject: &Subject,
        now: Timestamp,
    ) -> (bool, String) {
        let cache = self.cache();
        let login = cache
            .password_principal(grantee)
            .map(|principal| self.login(principal));
        let login = login.as_ref();
        if let Err(error) = cache.check_not_banned(grantee, now) {
            return (false, error.message.into_owned());
        }
        if subject.kind == SubjectKind::Channel && is_system_channel(&subject.pattern) {
            return match self.authorize_system_channel(login, None, permission, &subject.pattern) {
                Ok(()) => (true, format!("{grantee} has {permission} on {subject}")),
                Err(error) => (false, error.message.into_owned()),
            };
        }
        if cache.is_admin(login) {
            return (true, format!("{grantee} is an admin"));
        }

        if cache.is_outsider(login, subject) {
            return (false, format!("{subject} is private to its members"));
        }
        if permission == Permission::Read && cache.spans_foreign_inboxes(login, subject) {
            return (false, "only admins can read all inboxes".to_owned());
        }
        if permission == Permission::Write
            && subject.kind == SubjectKind::Channel
            && self.may_only_push(login, &subject.pattern)
        {
            return (true, "a rule for up* allows only pushes".to_owned());
        }
        let decision = self.evaluate(&cache, login, permission, subject);
        let is_allowed = decision.is_ok();
        let Some(rule) = decision.map_or_else(|rule| rule, Some) else {
            return (false, "no rule matches".to_owned());
        };

        let rule_owner = if cache.rules_of(grantee).contains(rule) {
            grantee
        } else if cache.is_member(Some(grantee)) && !cache.rules_of(EVERYONE).contains(rule) {
            "a member"
        } else {
            EVERYONE
        };
        let reason = format!("{rule_owner} has {} on {}", rule.access, rule.subject);
        (is_allowed, reason)
    }

    /// Returns the rules that apply to `grantee` in order of precedence, or all rules if it is
    /// `None`.
    pub fn list_rules(&self, grantee: Option<&str>) -> Vec<(String, Rule)> {
        let cache = self.cache();
        let mut names = match grantee {
            Some(grantee) => vec![grantee],
            None => cache.rules.keys().map(String::as_str).collect(),
        };
        names.retain(|name| !name.eq_ignore_ascii_case(EVERYONE));
        names.sort_unstable();
        let is_member = cache.is_member(grantee);
        if !is_member {
            names.push(EVERYONE);
        }

        let mut rules = Vec::new();
        for name in names {
            for rule in cache.rules_of(name) {
                rules.push((name.to_owned(), rule.clone()));
            }
        }
        if let Some(member) = grantee
            && is_member
        {
            rules.extend(cache.member_rules.iter().map(|rule| {
                let is_shared = cache.rules_of(EVERYONE).contains(rule);
                let grantee = if is_shared { EVERYONE } else { member };
                (grantee.to_owned(), rule.clone())
            }));
        }
        for rule in self.default_rules(&cache) {
            rules.push((EVERYONE.to_owned(), rule.clone()));
        }
        rules
    }

    /// Checks that a client may shut down the server with the legacy protocol's `shutdown` request.
    ///
    /// The client must present the operator token, or connect over loopback to a server that runs
    /// with `--allow-shutdown`.
    pub fn authorize_shutdown(
        &self,
        client: &Client,
        token: Option<&str>,
    ) -> Result<(), ProtocolError> {
        let is_local = client.addr.ip().to_canonical().is_loopback();
        if token.is_some_and(|token| self.operator.matches(token))
            || self.allow_shutdown && is_local
        {
            return Ok(());
        }
        not_allowed(
            "shutdown requires the operator token in the token field of the data, or a \
             loopback connection to a server started with --allow-shutdown",
        )
    }

    /// Checks that a caller may use a display name, and returns whether the name is reserved for
    /// the caller's account.
    ///
    /// # Errors
    /// `name-taken` if another account has, or had, this name or a confusable one.
    pub fn check_name(
        &self,
        name: &ClientName,
        login: Option<&Login>,
    ) -> Result<bool, ProtocolError> {
        let cache = self.cache();
        let Some(account_name) = cache.reserved.reserving_account(name.as_str()) else {
            let is_reserved = name.as_str().eq_ignore_ascii_case(OPERATOR_NAME);
            if is_reserved && login.is_none_or(|login| login.principal != Principal::Operator) {
                let message = format!("{name} is reserved for the operator; choose another name");
                return Err(ProtocolError::new(Code::NameTaken, message));
            }
            return Ok(is_reserved);
        };
        if is_own_account(login, account_name) {
            return Ok(true);
        }
        let message = format!(
            "{name} is reserved for an account with this or a similar name; log in to it, or \
             choose another name"
        );
        Err(ProtocolError::new(Code::NameTaken, message))
    }

    /// Returns `true` if an account with this name exists.
    pub fn is_account(&self, name: &str) -> bool {
        !self.is_open() && self.cache().account(name).is_some()
    }

    /// Checks that an address is not banned.
    pub fn check_address(&self, addr: IpAddr, now: Timestamp) -> Result<(), ProtocolError> {
        if self.is_open() || is_localhost(addr) {
            return Ok(());
        }
        self.cache()
            .check_not_banned(&addr.to_canonical().to_string(), now)
    }
}

impl AclCache {
    /// Returns `true` if an account has ever been created.
    fn has_accounts(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// Returns `true` if the caller is the operator, or an admin whose token is unrestricted.
    fn is_admin(&self, login: Option<&Login>) -> bool {
        self.has_admin_role(login) && self.token_restrictions(login).is_none()
    }

    fn is_member(&self, account: Option<&str>) -> bool {
        let account = account.and_then(|name| self.account(name));
        account.is_some_and(|account| account.role == Role::Member)
    }

    fn has_admin_role(&self, login: Option<&Login>) -> bool {
        match login.map(|login| &login.principal) {
            Some(Principal::Operator) => true,
            Some(Principal::Account(id, _)) => self
                .account(&id.name)
                .is_some_and(|account| account.role == Role::Admin),
            _ => false,
        }
    }

    /// Returns the rules that restrict the caller's token, or `None` if it is unrestricted. A
    /// revoked principal gets an empty list, which denies everything.
    fn token_restrictions(&self, login: Option<&Login>) -> Option<&[Rule]> {
        let principal = &login?.principal;
        if self.check_credential_exists(principal).is_err() {
            return Some(&[]);
        }
        self.token_of(principal)?.restrictions.as_deref()
    }

    pub fn check_not_banned(&self, target: &str, now: Timestamp) -> Result<(), ProtocolError> {
        match self.ban(target) {
            Some(Ban { until, reason }) if until.is_none_or(|until| until > now) => {
                let separator = if reason.is_empty() { "" } else { ": " };
                not_allowed(format!("{target} is banned{separator}{reason}"))
            }
            _ => Ok(()),
        }
    }
}

/// Returns `true` for `127.0.0.1` and `::1`, which cannot be banned because the operator connects
/// from them.
pub fn is_localhost(addr: IpAddr) -> bool {
    let addr = addr.to_canonical();
    addr == Ipv4Addr::LOCALHOST || addr == Ipv6Addr::LOCALHOST
}

/// Returns `true` if `name` is the name of the caller's account, ignoring case.
fn is_own_account(login: Option<&Login>, name: &str) -> bool {
    let own = login.and_then(Login::account);
    own.is_some_and(|own| own.eq_ignore_ascii_case(name))
}

/// Returns `true` if a channel maps to an MQTT topic that starts with `$SYS/broker/`, where brokers
/// publish statistics. The topics in which MQTT bridges report their connection state are excluded.
#[inline]
fn is_broker_statistic(channel: &str) -> bool {
    // The `$` of an MQTT topic is percent-encoded in the channel name.
    let channel = strip_hash(channel);
    has_prefix(channel, b"%24SYS.broker.")
        && !(channel.starts_with("%24SYS.broker.connection.") && channel.ends_with(".state"))
}

fn not_allowed(message: impl Into<Cow<'static, str>>) -> Result<(), ProtocolError> {
    Err(ProtocolError::new(Code::NotAllowed, message))
}
