//! Authorization. The database holds the [`records`], every server reads them from its [`AclCache`], and [`rules`] defines
//! how they are evaluated. Every operation asks here, and no protocol decides by itself. A hub that nobody has set up lets
//! everybody on its own machine do everything.

mod cache;
mod names;
pub mod operator;
mod principals;
mod read_filter;
pub mod records;
pub mod rules;
mod secrets;
pub mod throttle;
mod view;

pub use cache::{AclCache, TokenUsage};
pub use read_filter::{ReadFilter, AUTHORIZATION_COST};
pub use secrets::{digest, hash_password, verify_password, token_id_and_hash, new_token, random_secret};
pub use view::Visibility;

use event_listener::Event;
use hubbub_hub::quota::TenantLimits;
use hubbub_hub::{Client, Login, Principal};
use hubbub_shared::access::{Access as AccessLevel, SubjectKind, Permission, Rule, Subject};
use hubbub_shared::names::{fold_case, is_dead_letter_channel, is_system_channel, quote, ClientName};
use hubbub_shared::refusal::{Code, ProtocolError};
use operator::OperatorToken;
use parking_lot::RwLock;
use records::{Ban, Changes, Role, Version, EVERYONE};
use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::Arc;

/// The most accounts, tokens, rules and bans. A guess at some ten megabytes.
const MAX_RECORDS: usize = 100_000;

/// The rights of anonymous clients before the first account is created. From then on, they have only what rules grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnonymousPolicy {
    /// Everything that no rule denies: the hub listens on loopback, or runs with `--insecure`.
    Open,
    /// Only what rules grant.
    Closed,
}

/// The rules of one server.
pub struct AccessControl {
    operator: OperatorToken,
    /// Whether any client of this machine may shut the server down in the persistent protocol.
    pub allow_shutdown: bool,
    anonymous: AnonymousPolicy,
    /// What each user may do.
    pub quota: TenantLimits,
    cache: RwLock<AclCache>,
    /// Changes whenever somebody's rights may have changed.
    version: AtomicU32,
    /// Whether nothing was ever decided, so that everybody may do everything.
    is_open: AtomicBool,
    last_login_number: AtomicU32,
    /// Notified after every update of the cache. [`Access::acl_version`] shows whether rights may have changed.
    pub changed: Event,
}

/// What somebody may do by default.
static ALLOW_ALL: std::sync::LazyLock<[Rule; 1]> = std::sync::LazyLock::new(|| {
    let subject = Subject { kind: SubjectKind::Channel, pattern: ">".into() };
    [Rule { access: AccessLevel::ReadWrite, subject }]
});

impl AccessControl {
    /// Without any accounts.
    pub fn new(operator: OperatorToken, anonymous: AnonymousPolicy) -> AccessControl {
        AccessControl {
            operator,
            allow_shutdown: false,
            anonymous,
            quota: TenantLimits::default(),
            cache: RwLock::default(),
            version: AtomicU32::new(0),
            is_open: AtomicBool::new(anonymous == AnonymousPolicy::Open),
            last_login_number: AtomicU32::new(0),
            changed: Event::new(),
        }
    }

    /// Lets everybody do everything, for hubs in tests.
    pub fn allow_all() -> AccessControl {
        AccessControl::new(OperatorToken::generate().expect("the system has random bytes"), AnonymousPolicy::Open)
    }

    /// Differs whenever a caller's rights may differ. What was allowed under one stamp is allowed while it lasts.
    #[inline]
    pub fn acl_version(&self, login: Option<&Arc<Login>>) -> u64 {
        let version = u64::from(self.version.load(Ordering::Acquire));
        version << 32 | u64::from(login.map_or(0, |login| login.number))
    }

    /// Locks the cache for reading.
    pub fn cache(&self) -> impl std::ops::Deref<Target = AclCache> + '_ {
        // Recursive, because another thread may be waiting to update it.
        self.cache.read_recursive()
    }

    /// Applies the committed changes that lead from the cached version to `version`.
    pub fn apply(&self, version: Version, changes: Changes) {
        let mut cache = self.cache.write();
        // A new token changes the rights of no connection.
        let affects_permissions = changes.has_acl() || changes.tokens.keys().any(|id| cache.token(id).is_some());
        cache.apply(version, changes);
        if affects_permissions {
            self.is_open.store(false, Ordering::Release);
            self.version.fetch_add(1, Ordering::AcqRel);
        }
        drop(cache);
        self.changed.notify(usize::MAX);
    }

    /// Replaces the cache. `has_acl` is whether the database ever had an account, a rule or a ban. Blocks while the old
    /// cache is freed.
    pub fn replace(&self, mut cache: AclCache, has_acl: bool) {
        // Restoring a backup from before the first account must not open a running hub.
        let is_missing = |(name, _): &(&String, &Option<i64>)| !cache.was_account(name);
        let names =
            self.cache().names.iter().filter(is_missing).map(|(name, deleted_ms)| (name.clone(), *deleted_ms)).collect();
        cache.apply(cache.version, Changes { names, ..Changes::default() });

        let mut current = self.cache.write();
        if has_acl || cache.has_accounts() || cache.row_count() > 0 {
            self.is_open.store(false, Ordering::Release);
        }
        std::mem::swap(&mut *current, &mut cache);
        self.version.fetch_add(1, Ordering::AcqRel);
        drop(current);
        self.changed.notify(usize::MAX);
    }

    /// Returns whether there is room for more records. Half of it is reserved for admins.
    pub fn has_capacity(&self, for_admin: bool) -> bool {
        self.cache().row_count() < if for_admin { MAX_RECORDS } else { MAX_RECORDS / 2 }
    }

    /// Returns the text that greets new clients. It is empty if none is set.
    pub fn welcome(&self) -> String {
        self.cache().welcome.clone()
    }

    /// Whether a caller may read or write a channel, a service or a person. `client` is its connection. While nobody has
    /// set up anything, this costs nothing.
    #[inline]
    pub fn authorize(
        &self,
        login: Option<&Login>,
        client: Option<&Client>,
        permission: Permission,
        kind: SubjectKind,
        name: &str,
    ) -> Result<(), ProtocolError> {
        if permission == Permission::Write && kind == SubjectKind::Channel && is_broker_statistic(name) {
            return not_allowed("topics below $SYS/broker are reserved for the statistics of MQTT brokers");
        }
        let is_system = kind == SubjectKind::Channel && is_system_channel(name.strip_prefix('#').unwrap_or(name));
        if self.is_open() && !is_system {
            return Ok(());
        }
        let subject = Subject::new(kind, name)?;
        if is_system {
            return self.authorize_system_channel(login, client, permission, &subject.pattern);
        }
        let cache = self.cache();
        self.evaluate(&cache, login, permission, &subject)
            .map(drop)
            .map_err(|denied_by| self.denial_error(&cache, login, permission, &subject, denied_by))
    }

    /// Whether nobody has set up anything, so that everybody may do everything.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Whether a caller may see something in a list.
    pub fn can_see(&self, login: Option<&Login>, kind: SubjectKind, name: &str) -> bool {
        // Everybody sees themselves.
        let is_self = || login.and_then(Login::account).is_some_and(|account| account.eq_ignore_ascii_case(name));
        self.allows(login, Permission::Read, kind, name) || kind == SubjectKind::Person && is_self()
    }

    /// Like [`Access::authorize`] for a caller without a connection, but skips the slow explanation of a refusal.
    pub fn allows(&self, login: Option<&Login>, permission: Permission, kind: SubjectKind, name: &str) -> bool {
        if self.is_open() || is_system_channel(name) {
            return self.authorize(login, None, permission, kind, name).is_ok();
        }
        Subject::new(kind, name)
            .is_ok_and(|subject| self.evaluate(&self.cache(), login, permission, &subject).is_ok())
    }

    /// Returns whether a caller may be able to read some channel of a pattern. Each channel must still be authorized.
    pub fn can_read_subset(&self, login: Option<&Login>, pattern: &str) -> bool {
        let Ok(subject) = Subject::new(SubjectKind::Channel, pattern) else { return false };
        let cache = self.cache();
        cache.token_restrictions(login).is_none_or(|token_rules| rules::grants_subset(token_rules.iter(), Permission::Read, &subject))
            && (cache.has_admin_role(login)
                || rules::grants_subset(self.effective_rules(&cache, login), Permission::Read, &subject))
    }

    /// The rule by which a caller may do something, or the one by which it may not.
    fn evaluate<'a>(
        &self,
        cache: &'a AclCache,
        login: Option<&Login>,
        permission: Permission,
        subject: &Subject,
    ) -> Result<&'a Rule, Option<&'a Rule>> {
        if let Some(token_rules) = cache.token_restrictions(login) {
            rules::evaluate(token_rules.iter(), permission, subject)?;
        }
        if cache.has_admin_role(login) {
            return Ok(&ALLOW_ALL[0]);
        }
        rules::evaluate(self.effective_rules(cache, login), permission, subject)
    }

    /// The rules of a caller, in the order in which they count.
    fn effective_rules<'a>(
        &self,
        cache: &'a AclCache,
        login: Option<&Login>,
    ) -> impl Iterator<Item = &'a Rule> + Clone {
        let lookup = |grantee: &str| cache.rules.get(grantee).map(Vec::as_slice).unwrap_or_default();
        let account_rules = login.and_then(Login::account).map(|name| lookup(&fold_case(name)));
        account_rules.unwrap_or_default().iter().chain(lookup(EVERYONE)).chain(self.default_rules(cache))
    }

    /// What everybody may do where no rule says anything.
    fn default_rules(&self, cache: &AclCache) -> &'static [Rule] {
        let everyone = cache.rules.get(EVERYONE).map(Vec::as_slice).unwrap_or_default();
        let allows_all = self.anonymous == AnonymousPolicy::Open
            && !cache.has_accounts()
            && !everyone.iter().any(|rule| rule.subject == ALLOW_ALL[0].subject);
        if allows_all {
            &*ALLOW_ALL
        } else {
            &[]
        }
    }

    fn denial_error(
        &self,
        cache: &AclCache,
        login: Option<&Login>,
        permission: Permission,
        subject: &Subject,
        denied_by: Option<&Rule>,
    ) -> ProtocolError {
        let action = match (subject.kind, permission) {
            (SubjectKind::Channel, Permission::Read) => "read",
            (SubjectKind::Channel, Permission::Write) => "publish to",
            (SubjectKind::Service, Permission::Read) => "offer the service",
            (SubjectKind::Service, Permission::Write) => "use the service",
            (SubjectKind::Person, Permission::Read) => "see",
            (SubjectKind::Person, Permission::Write) => "message",
        };
        let mut message = format!("you may not {action} {}", quote(&subject.pattern));
        if let Some(rule) = denied_by.filter(|rule| rule.subject != *subject && !rule.subject.covers(subject)) {
            message += &format!(": {} is closed to you", quote(&rule.subject.to_string()));
        }
        let widest = match cache.token_restrictions(login) {
            Some(token_rules) => rules::widest_allowed(token_rules.iter(), permission, subject),
            None => rules::widest_allowed(self.effective_rules(cache, login), permission, subject),
        };
        if let Some(allowed) = widest {
            message += &format!("; {} is allowed", quote(&allowed.to_string()));
        } else if login.and_then(Login::account).is_none() {
            message += "; log in first";
        }
        ProtocolError::new(Code::NotAllowed, message)
    }

    /// The hub's own channels: `$inbox`, `$sys` and `$dead`.
    fn authorize_system_channel(
        &self,
        login: Option<&Login>,
        client: Option<&Client>,
        permission: Permission,
        pattern: &str,
    ) -> Result<(), ProtocolError> {
        let mut tokens = pattern[1..].split('.');
        let first = tokens.next();
        if permission == Permission::Write {
            // Whoever may read something may answer to it.
            return match first.filter(|_| tokens.next().is_some()) {
                Some("inbox") if self.has_any_permission(login, Some(Permission::Read)) => Ok(()),
                Some("inbox") => not_allowed("you may not publish to inboxes; log in first"),
                _ => not_allowed(
                    "channels that start with $ belong to the hub; only $inbox channels may be published to",
                ),
            };
        }
        let id = client.map(|client| client.id.to_string()).unwrap_or_default();
        match first {
            Some("sys" | "dead") => {
                let cache = self.cache();
                if cache.is_admin(login) || !self.default_rules(&cache).is_empty() {
                    return Ok(());
                }
                if first == Some("sys") {
                    return not_allowed("channels below $sys are for admins");
                }
                if self.can_read_dead_letters(&cache, login, &Subject::new(SubjectKind::Channel, pattern)?) {
                    return Ok(());
                }
                not_allowed(format!(
                    "you may not read {pattern}; an admin can grant that with: allow NAME {pattern} read"
                ))
            }
            Some("inbox") if !self.has_any_permission(login, None) => self.require_any_permission(login),
            Some("inbox") if tokens.next() == Some(&id) && tokens.next().is_some() => Ok(()),
            Some("inbox") => not_allowed(format!("a client may subscribe only to its own inbox: $inbox.{id}.>")),
            _ => not_allowed("the hub's own channels start with $sys, $dead or $inbox"),
        }
    }

    /// Whether a rule below `$dead` grants read access. Other rules, such as `>`, do not cover dead letters.
    fn can_read_dead_letters(&self, cache: &AclCache, login: Option<&Login>, subject: &Subject) -> bool {
        let is_explicit = |rule: &&Rule| is_dead_letter_channel(&rule.subject.pattern);
        cache
            .token_restrictions(login)
            .is_none_or(|token_rules| rules::evaluate(token_rules.iter().filter(is_explicit), Permission::Read, subject).is_ok())
            && (cache.has_admin_role(login)
                || rules::evaluate(self.effective_rules(cache, login).filter(is_explicit), Permission::Read, subject)
                    .is_ok())
    }

    /// Whether a caller may do anything at all, or read or write anything. Strangers on a hub with accounts may not.
    pub fn has_any_permission(&self, login: Option<&Login>, permission: Option<Permission>) -> bool {
        if self.is_open() {
            return true;
        }
        let cache = self.cache();
        let grants = |rule: &Rule| match permission {
            Some(permission) => rule.access.grants(permission),
            None => rule.access != AccessLevel::None,
        };
        cache.token_restrictions(login).is_none_or(|token_rules| token_rules.iter().any(grants))
            && (cache.has_admin_role(login) || self.effective_rules(&cache, login).any(grants))
    }

    /// Checks that at least one rule grants the caller a right.
    ///
    /// # Errors
    /// `not-allowed` otherwise.
    pub fn require_any_permission(&self, login: Option<&Login>) -> Result<(), ProtocolError> {
        if self.has_any_permission(login, None) {
            return Ok(());
        }
        match login.and_then(Login::account) {
            Some(name) => not_allowed(format!("{name} has no rights; an admin can grant some with allow")),
            None => not_allowed("this hub is for people with an account; log in first"),
        }
    }

    /// Whether a caller may do `what`, which only admins may.
    pub fn require_admin(&self, login: Option<&Login>, action: &str) -> Result<(), ProtocolError> {
        if self.is_admin(login) {
            return Ok(());
        }
        not_allowed(format!("{action} is for admins; log in as one, or with the token in operator.token first"))
    }

    /// Whether a caller is an admin.
    pub fn is_admin(&self, login: Option<&Login>) -> bool {
        login.is_some() && self.cache().is_admin(login)
    }

    /// Whether a caller's token may do less than its account.
    pub fn is_restricted(&self, login: Option<&Login>) -> bool {
        self.cache().token_restrictions(login).is_some()
    }

    /// Returns a text that is equal for the logins of one account if their tokens restrict them in the same way.
    pub fn token_scope(&self, login: Option<&Login>) -> String {
        let cache = self.cache();
        cache.token_restrictions(login).map_or("*".into(), |token_rules| token_rules.iter().map(|rule| format!("{rule}\n")).collect())
    }

    /// Returns whether an account was ever created. Deleting the last account does not open the hub again.
    pub fn has_accounts(&self) -> bool {
        self.cache().has_accounts()
    }

    /// Whether there is an admin who is not called this. Otherwise nobody could change anything.
    pub fn has_other_admin(&self, name: &str) -> bool {
        self.cache()
            .accounts()
            .any(|other| other.role == Role::Admin && !other.name.eq_ignore_ascii_case(name))
    }

    /// Whether somebody may do something, and why.
    pub fn explain(&self, grantee: &str, permission: Permission, subject: &Subject) -> (bool, String) {
        let cache = self.cache();
        let login = cache.account(grantee).map(|account| self.login(account.password_principal()));
        if cache.is_admin(login.as_ref()) {
            return (true, format!("{grantee} is an admin"));
        }
        let decision = self.evaluate(&cache, login.as_ref(), permission, subject);
        let is_allowed = decision.is_ok();
        let Some(rule) = decision.map_or_else(|rule| rule, Some) else {
            return (false, "no rule allows it".to_owned());
        };
        let is_own = cache.rules.get(&*fold_case(grantee)).is_some_and(|rules| rules.contains(rule));
        let rule_owner = if is_own { grantee } else { EVERYONE };
        (is_allowed, format!("{rule_owner} has {} on {}", rule.access, rule.subject))
    }

    /// The rules for an account in the order in which they count, or all rules.
    pub fn list_rules(&self, grantee: Option<&str>) -> Vec<(String, Rule)> {
        let cache = self.cache();
        let mut names: Vec<&str> = match grantee {
            Some(grantee) if !grantee.eq_ignore_ascii_case(EVERYONE) => vec![grantee],
            Some(_) => Vec::new(),
            None => cache.rules.keys().map(|name| &**name).filter(|name| *name != EVERYONE).collect(),
        };
        names.sort_unstable();
        names.push(EVERYONE);
        let lookup = |name: &&str| {
            let rules = cache.rules.get(&*fold_case(name)).cloned().unwrap_or_default();
            rules.into_iter().map(|rule| ((*name).to_owned(), rule)).collect::<Vec<_>>()
        };
        let mut rules: Vec<_> = names.iter().flat_map(lookup).collect();
        rules.extend(self.default_rules(&cache).iter().map(|rule| (EVERYONE.to_owned(), rule.clone())));
        rules
    }

    /// Whether a client may shut the server down in the persistent protocol: with the operator token, or from this
    /// machine if an option allows it.
    pub fn authorize_shutdown(&self, client: &Client, token: Option<&str>) -> Result<(), ProtocolError> {
        let is_local = client.addr.ip().to_canonical().is_loopback();
        if token.is_some_and(|token| self.operator.matches(token)) || self.allow_shutdown && is_local {
            return Ok(());
        }
        not_allowed(
            "this server is shut down by its operators, who send their token (as token in the data), \
             or by any client on its loopback where it runs with --allow-shutdown",
        )
    }

    /// Checks that a caller may use a display name, and returns whether the name is reserved for the caller's account.
    ///
    /// # Errors
    /// `name-taken` if another account has, or had, this name or a confusable one.
    pub fn check_name(&self, name: &ClientName, login: Option<&Login>) -> Result<bool, ProtocolError> {
        let cache = self.cache();
        let Some(holder) = cache.reserved.holder(name.as_str()) else { return Ok(false) };
        if login.and_then(Login::account).is_some_and(|account| account.eq_ignore_ascii_case(holder)) {
            return Ok(true);
        }
        let message = format!("{name} is reserved for an account with this or a similar name; log in to it, or choose another name");
        Err(ProtocolError::new(Code::NameTaken, message))
    }

    /// Whether there is an account with this name.
    pub fn is_account(&self, name: &str) -> bool {
        !self.is_open() && self.cache().account(name).is_some()
    }

    /// Whether an address may connect.
    pub fn check_address(&self, addr: IpAddr, now_ms: i64) -> Result<(), ProtocolError> {
        if self.is_open() || is_localhost(addr) {
            return Ok(());
        }
        self.cache().check_not_banned(&addr.to_canonical().to_string(), now_ms)
    }
}

impl AclCache {
    fn has_accounts(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// Whether the caller is an admin, and its token may do as much as its account.
    fn is_admin(&self, login: Option<&Login>) -> bool {
        self.has_admin_role(login) && self.token_restrictions(login).is_none()
    }

    fn has_admin_role(&self, login: Option<&Login>) -> bool {
        match login.map(|login| &login.principal) {
            Some(Principal::Operator) => true,
            Some(Principal::Account(id, _)) => {
                self.account(&id.name).is_some_and(|account| account.role == Role::Admin)
            }
            _ => false,
        }
    }

    /// Returns the rules that narrow the rights of the caller's account. A revoked principal has an empty list.
    fn token_restrictions(&self, login: Option<&Login>) -> Option<&[Rule]> {
        let principal = &login?.principal;
        if self.check_current(principal).is_err() {
            return Some(&[]);
        }
        self.token(principal.token()?)?.restrictions.as_deref()
    }

    fn check_not_banned(&self, target: &str, now_ms: i64) -> Result<(), ProtocolError> {
        match self.ban(target) {
            Some(Ban { until_ms, reason }) if until_ms.is_none_or(|until| until > now_ms) => {
                let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
                not_allowed(format!("{target} is banned{reason}"))
            }
            _ => Ok(()),
        }
    }
}

/// Whether an address is `127.0.0.1` or `::1`. The operator connects from there, so it cannot be banned.
pub fn is_localhost(addr: IpAddr) -> bool {
    [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()].contains(&addr.to_canonical())
}

/// Returns whether MQTT clients take a channel's messages for the broker's own. Bridges publish their state among them.
#[inline]
fn is_broker_statistic(channel: &str) -> bool {
    let topic = channel.strip_prefix('#').unwrap_or(channel).strip_prefix("%24SYS.broker.");
    topic.is_some_and(|topic| !(topic.starts_with("connection.") && topic.ends_with(".state")))
}

fn not_allowed(message: impl Into<Cow<'static, str>>) -> Result<(), ProtocolError> {
    Err(ProtocolError::new(Code::NotAllowed, message))
}
