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
pub use read_filter::{ReadFilter, AUTHORIZATION};
pub use secrets::{digest, hash_password, matches_password, name_token, new_token, unguessable};
pub use view::View;

use event_listener::Event;
use hubbub_hub::quota::Allowance;
use hubbub_hub::{Client, Login, Principal};
use hubbub_shared::access::{Access as Given, Kind, Right, Rule, Subject};
use hubbub_shared::names::{fold, is_dead, is_hubs_own, quote, ClientName};
use hubbub_shared::refusal::{Code, Refusal};
use operator::Token;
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
pub struct Access {
    operator: Token,
    /// Whether any client of this machine may shut the server down in the persistent protocol.
    pub allow_shutdown: bool,
    anonymous: AnonymousPolicy,
    /// What each user may do.
    pub allowance: Allowance,
    known: RwLock<AclCache>,
    /// Changes whenever somebody's rights may have changed.
    version: AtomicU32,
    /// Whether nothing was ever decided, so that everybody may do everything.
    is_plain: AtomicBool,
    last_login: AtomicU32,
    /// Notified after every update of the cache. [`Access::stamp`] shows whether rights may have changed.
    pub changed: Event,
}

/// What somebody may do by default.
static ALL: std::sync::LazyLock<[Rule; 1]> = std::sync::LazyLock::new(|| {
    let subject = Subject { kind: Kind::Channel, pattern: ">".into() };
    [Rule { access: Given::ReadWrite, subject }]
});

impl Access {
    /// Without any accounts.
    pub fn new(operator: Token, anonymous: AnonymousPolicy) -> Access {
        Access {
            operator,
            allow_shutdown: false,
            anonymous,
            allowance: Allowance::default(),
            known: RwLock::default(),
            version: AtomicU32::new(0),
            is_plain: AtomicBool::new(anonymous == AnonymousPolicy::Open),
            last_login: AtomicU32::new(0),
            changed: Event::new(),
        }
    }

    /// Lets everybody do everything, for hubs in tests.
    pub fn for_all() -> Access {
        Access::new(Token::untold().expect("the system has random bytes"), AnonymousPolicy::Open)
    }

    /// Differs whenever a caller's rights may differ. What was allowed under one stamp is allowed while it lasts.
    #[inline]
    pub fn stamp(&self, login: Option<&Arc<Login>>) -> u64 {
        let version = u64::from(self.version.load(Ordering::Acquire));
        version << 32 | u64::from(login.map_or(0, |login| login.number))
    }

    /// Locks the cache for reading.
    pub fn records(&self) -> impl std::ops::Deref<Target = AclCache> + '_ {
        // Recursive, because another thread may be waiting to update it.
        self.known.read_recursive()
    }

    /// Applies the committed changes that lead from the cached version to `version`.
    pub fn apply(&self, version: Version, changes: Changes) {
        let mut known = self.known.write();
        // A new token changes the rights of no connection.
        let affects_rights = changes.has_acl() || changes.tokens.keys().any(|id| known.token(id).is_some());
        known.apply(version, changes);
        if affects_rights {
            self.is_plain.store(false, Ordering::Release);
            self.version.fetch_add(1, Ordering::AcqRel);
        }
        drop(known);
        self.changed.notify(usize::MAX);
    }

    /// Replaces the cache. `has_acl` is whether the database ever had an account, a rule or a ban. Blocks while the old
    /// cache is freed.
    pub fn replace(&self, mut cache: AclCache, has_acl: bool) {
        // Restoring a backup from before the first account must not open a running hub.
        let forgotten = |(name, _): &(&String, &Option<i64>)| !cache.was_account(name);
        let names =
            self.records().names.iter().filter(forgotten).map(|(name, at)| (name.clone(), *at)).collect();
        cache.apply(cache.version, Changes { names, ..Changes::default() });

        let mut known = self.known.write();
        if has_acl || cache.has_accounts() || cache.rows() > 0 {
            self.is_plain.store(false, Ordering::Release);
        }
        std::mem::swap(&mut *known, &mut cache);
        self.version.fetch_add(1, Ordering::AcqRel);
        drop(known);
        self.changed.notify(usize::MAX);
    }

    /// Returns whether there is room for more records. Half of it is reserved for admins.
    pub fn has_room(&self, for_admin: bool) -> bool {
        self.records().rows() < if for_admin { MAX_RECORDS } else { MAX_RECORDS / 2 }
    }

    /// Returns the text that greets new clients. It is empty if none is set.
    pub fn welcome(&self) -> String {
        self.records().welcome.clone()
    }

    /// Whether a caller may read or write a channel, a service or a person. `client` is its connection. While nobody has
    /// set up anything, this costs nothing.
    #[inline]
    pub fn may(
        &self,
        login: Option<&Login>,
        client: Option<&Client>,
        right: Right,
        kind: Kind,
        name: &str,
    ) -> Result<(), Refusal> {
        if right == Right::Write && kind == Kind::Channel && is_broker_statistic(name) {
            return refused("topics below $SYS/broker are reserved for the statistics of MQTT brokers");
        }
        let is_hubs_own = kind == Kind::Channel && is_hubs_own(name.strip_prefix('#').unwrap_or(name));
        if self.is_plain() && !is_hubs_own {
            return Ok(());
        }
        let subject = Subject::new(kind, name)?;
        if is_hubs_own {
            return self.may_use_own(login, client, right, &subject.pattern);
        }
        let known = self.records();
        self.decide(&known, login, right, &subject)
            .map(drop)
            .map_err(|why| self.explain(&known, login, right, &subject, why))
    }

    /// Whether nobody has set up anything, so that everybody may do everything.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.is_plain.load(Ordering::Acquire)
    }

    /// Whether a caller may see something in a list.
    pub fn may_see(&self, login: Option<&Login>, kind: Kind, name: &str) -> bool {
        // Everybody sees themselves.
        let is_own = || login.and_then(Login::account).is_some_and(|own| own.eq_ignore_ascii_case(name));
        self.allows(login, Right::Read, kind, name) || kind == Kind::Person && is_own()
    }

    /// Like [`Access::may`] for a caller without a connection, but skips the slow explanation of a refusal.
    pub fn allows(&self, login: Option<&Login>, right: Right, kind: Kind, name: &str) -> bool {
        if self.is_plain() || is_hubs_own(name) {
            return self.may(login, None, right, kind, name).is_ok();
        }
        Subject::new(kind, name)
            .is_ok_and(|subject| self.decide(&self.records(), login, right, &subject).is_ok())
    }

    /// Returns whether a caller may be able to read some channel of a pattern. Each channel must still be authorized.
    pub fn may_read_part(&self, login: Option<&Login>, pattern: &str) -> bool {
        let Ok(subject) = Subject::new(Kind::Channel, pattern) else { return false };
        let known = self.records();
        known.token_of(login).is_none_or(|can| rules::grants_part(can.iter(), Right::Read, &subject))
            && (known.has_admins_account(login)
                || rules::grants_part(self.rules_of(&known, login), Right::Read, &subject))
    }

    /// The rule by which a caller may do something, or the one by which it may not.
    fn decide<'a>(
        &self,
        known: &'a AclCache,
        login: Option<&Login>,
        right: Right,
        subject: &Subject,
    ) -> Result<&'a Rule, Option<&'a Rule>> {
        if let Some(can) = known.token_of(login) {
            rules::decide(can.iter(), right, subject)?;
        }
        if known.has_admins_account(login) {
            return Ok(&ALL[0]);
        }
        rules::decide(self.rules_of(known, login), right, subject)
    }

    /// The rules of a caller, in the order in which they count.
    fn rules_of<'a>(
        &self,
        known: &'a AclCache,
        login: Option<&Login>,
    ) -> impl Iterator<Item = &'a Rule> + Clone {
        let of = |who: &str| known.rules.get(who).map(Vec::as_slice).unwrap_or_default();
        let own = login.and_then(Login::account).map(|name| of(&fold(name)));
        own.unwrap_or_default().iter().chain(of(EVERYONE)).chain(self.default(known))
    }

    /// What everybody may do where no rule says anything.
    fn default(&self, known: &AclCache) -> &'static [Rule] {
        let everyone = known.rules.get(EVERYONE).map(Vec::as_slice).unwrap_or_default();
        let may_all = self.anonymous == AnonymousPolicy::Open
            && !known.has_accounts()
            && !everyone.iter().any(|rule| rule.subject == ALL[0].subject);
        if may_all {
            &*ALL
        } else {
            &[]
        }
    }

    fn explain(
        &self,
        known: &AclCache,
        login: Option<&Login>,
        right: Right,
        subject: &Subject,
        why: Option<&Rule>,
    ) -> Refusal {
        let act = match (subject.kind, right) {
            (Kind::Channel, Right::Read) => "read",
            (Kind::Channel, Right::Write) => "publish to",
            (Kind::Service, Right::Read) => "offer the service",
            (Kind::Service, Right::Write) => "use the service",
            (Kind::Person, Right::Read) => "see",
            (Kind::Person, Right::Write) => "message",
        };
        let mut message = format!("you may not {act} {}", quote(&subject.pattern));
        if let Some(rule) = why.filter(|rule| rule.subject != *subject && !rule.subject.covers(subject)) {
            message += &format!(": {} is closed to you", quote(&rule.subject.to_string()));
        }
        let widest = match known.token_of(login) {
            Some(can) => rules::widest(can.iter(), right, subject),
            None => rules::widest(self.rules_of(known, login), right, subject),
        };
        if let Some(part) = widest {
            message += &format!("; {} is allowed", quote(&part.to_string()));
        } else if login.and_then(Login::account).is_none() {
            message += "; log in first";
        }
        Refusal::new(Code::NotAllowed, message)
    }

    /// The hub's own channels: `$inbox`, `$sys` and `$dead`.
    fn may_use_own(
        &self,
        login: Option<&Login>,
        client: Option<&Client>,
        right: Right,
        pattern: &str,
    ) -> Result<(), Refusal> {
        let mut tokens = pattern[1..].split('.');
        let first = tokens.next();
        if right == Right::Write {
            // Whoever may read something may answer to it.
            return match first.filter(|_| tokens.next().is_some()) {
                Some("inbox") if self.may_something(login, Some(Right::Read)) => Ok(()),
                Some("inbox") => refused("you may not publish to inboxes; log in first"),
                _ => refused(
                    "channels that start with $ belong to the hub; only $inbox channels may be published to",
                ),
            };
        }
        let id = client.map(|client| client.id.to_string()).unwrap_or_default();
        match first {
            Some("sys" | "dead") => {
                let known = self.records();
                if known.is_admin(login) || !self.default(&known).is_empty() {
                    return Ok(());
                }
                if first == Some("sys") {
                    return refused("channels below $sys are for admins");
                }
                if self.may_read_dead_letters(&known, login, &Subject::new(Kind::Channel, pattern)?) {
                    return Ok(());
                }
                refused(format!(
                    "you may not read {pattern}; an admin can grant that with: allow NAME {pattern} read"
                ))
            }
            Some("inbox") if !self.may_something(login, None) => self.check_any_right(login),
            Some("inbox") if tokens.next() == Some(&id) && tokens.next().is_some() => Ok(()),
            Some("inbox") => refused(format!("a client may subscribe only to its own inbox: $inbox.{id}.>")),
            _ => refused("the hub's own channels start with $sys, $dead or $inbox"),
        }
    }

    /// Whether a rule below `$dead` grants read access. Other rules, such as `>`, do not cover dead letters.
    fn may_read_dead_letters(&self, known: &AclCache, login: Option<&Login>, subject: &Subject) -> bool {
        let is_explicit = |rule: &&Rule| is_dead(&rule.subject.pattern);
        known
            .token_of(login)
            .is_none_or(|can| rules::decide(can.iter().filter(is_explicit), Right::Read, subject).is_ok())
            && (known.has_admins_account(login)
                || rules::decide(self.rules_of(known, login).filter(is_explicit), Right::Read, subject)
                    .is_ok())
    }

    /// Whether a caller may do anything at all, or read or write anything. Strangers on a hub with accounts may not.
    pub fn may_something(&self, login: Option<&Login>, right: Option<Right>) -> bool {
        if self.is_plain() {
            return true;
        }
        let known = self.records();
        let gives = |rule: &Rule| match right {
            Some(right) => rule.access.gives(right),
            None => rule.access != Given::None,
        };
        known.token_of(login).is_none_or(|can| can.iter().any(gives))
            && (known.has_admins_account(login) || self.rules_of(&known, login).any(gives))
    }

    /// Checks that at least one rule grants the caller a right.
    ///
    /// # Errors
    /// `not-allowed` otherwise.
    pub fn check_any_right(&self, login: Option<&Login>) -> Result<(), Refusal> {
        if self.may_something(login, None) {
            return Ok(());
        }
        match login.and_then(Login::account) {
            Some(name) => refused(format!("{name} has no rights; an admin can grant some with allow")),
            None => refused("this hub is for people with an account; log in first"),
        }
    }

    /// Whether a caller may do `what`, which only admins may.
    pub fn may_operate(&self, login: Option<&Login>, what: &str) -> Result<(), Refusal> {
        if self.is_admin(login) {
            return Ok(());
        }
        refused(format!("{what} is for admins; log in as one, or with the token in operator.token first"))
    }

    /// Whether a caller is an admin.
    pub fn is_admin(&self, login: Option<&Login>) -> bool {
        login.is_some() && self.records().is_admin(login)
    }

    /// Whether a caller's token may do less than its account.
    pub fn is_narrow(&self, login: Option<&Login>) -> bool {
        self.records().token_of(login).is_some()
    }

    /// Returns a text that is equal for the logins of one account if their tokens restrict them in the same way.
    pub fn scope(&self, login: Option<&Login>) -> String {
        let records = self.records();
        records.token_of(login).map_or("*".into(), |can| can.iter().map(|rule| format!("{rule}\n")).collect())
    }

    /// Returns whether an account was ever created. Deleting the last account does not open the hub again.
    pub fn has_accounts(&self) -> bool {
        self.records().has_accounts()
    }

    /// Whether there is an admin who is not called this. Otherwise nobody could change anything.
    pub fn has_admin_beside(&self, name: &str) -> bool {
        self.records()
            .accounts()
            .any(|other| other.role == Role::Admin && !other.name.eq_ignore_ascii_case(name))
    }

    /// Whether somebody may do something, and why.
    pub fn why(&self, who: &str, right: Right, subject: &Subject) -> (bool, String) {
        let known = self.records();
        let login = known.account(who).map(|account| self.login(account.password_principal()));
        if known.is_admin(login.as_ref()) {
            return (true, format!("{who} is an admin"));
        }
        let decision = self.decide(&known, login.as_ref(), right, subject);
        let is_allowed = decision.is_ok();
        let Some(rule) = decision.map_or_else(|rule| rule, Some) else {
            return (false, "no rule allows it".to_owned());
        };
        let is_own = known.rules.get(&*fold(who)).is_some_and(|own| own.contains(rule));
        let whose = if is_own { who } else { EVERYONE };
        (is_allowed, format!("{whose} has {} on {}", rule.access, rule.subject))
    }

    /// The rules for an account in the order in which they count, or all rules.
    pub fn rules_for(&self, who: Option<&str>) -> Vec<(String, Rule)> {
        let known = self.records();
        let mut names: Vec<&str> = match who {
            Some(who) if !who.eq_ignore_ascii_case(EVERYONE) => vec![who],
            Some(_) => Vec::new(),
            None => known.rules.keys().map(|name| &**name).filter(|name| *name != EVERYONE).collect(),
        };
        names.sort_unstable();
        names.push(EVERYONE);
        let of = |name: &&str| {
            let own = known.rules.get(&*fold(name)).cloned().unwrap_or_default();
            own.into_iter().map(|rule| ((*name).to_owned(), rule)).collect::<Vec<_>>()
        };
        let mut rules: Vec<_> = names.iter().flat_map(of).collect();
        rules.extend(self.default(&known).iter().map(|rule| (EVERYONE.to_owned(), rule.clone())));
        rules
    }

    /// Whether a client may shut the server down in the persistent protocol: with the operator token, or from this
    /// machine if an option allows it.
    pub fn may_shut_down(&self, client: &Client, token: Option<&str>) -> Result<(), Refusal> {
        let is_local = client.addr.ip().to_canonical().is_loopback();
        if token.is_some_and(|token| self.operator.matches(token)) || self.allow_shutdown && is_local {
            return Ok(());
        }
        refused(
            "this server is shut down by its operators, who send their token (as token in the data), \
             or by any client on its loopback where it runs with --allow-shutdown",
        )
    }

    /// Checks that a caller may use a display name, and returns whether the name is reserved for the caller's account.
    ///
    /// # Errors
    /// `name-taken` if another account has, or had, this name or a confusable one.
    pub fn check_name(&self, name: &ClientName, login: Option<&Login>) -> Result<bool, Refusal> {
        let known = self.records();
        let Some(holder) = known.reserved.holder(name.as_str()) else { return Ok(false) };
        if login.and_then(Login::account).is_some_and(|own| own.eq_ignore_ascii_case(holder)) {
            return Ok(true);
        }
        let message = format!("{name} is reserved for an account with this or a similar name; log in to it, or choose another name");
        Err(Refusal::new(Code::NameTaken, message))
    }

    /// Whether there is an account with this name.
    pub fn is_account(&self, name: &str) -> bool {
        !self.is_plain() && self.records().account(name).is_some()
    }

    /// Whether an address may connect.
    pub fn may_connect(&self, addr: IpAddr, now_ms: i64) -> Result<(), Refusal> {
        if self.is_plain() || is_localhost(addr) {
            return Ok(());
        }
        self.records().is_welcome(&addr.to_canonical().to_string(), now_ms)
    }
}

impl AclCache {
    fn has_accounts(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// Whether the caller is an admin, and its token may do as much as its account.
    fn is_admin(&self, login: Option<&Login>) -> bool {
        self.has_admins_account(login) && self.token_of(login).is_none()
    }

    fn has_admins_account(&self, login: Option<&Login>) -> bool {
        match login.map(|login| &login.principal) {
            Some(Principal::Operator) => true,
            Some(Principal::Account(id, _)) => {
                self.account(&id.name).is_some_and(|account| account.role == Role::Admin)
            }
            _ => false,
        }
    }

    /// Returns the rules that narrow the rights of the caller's account. A revoked principal has an empty list.
    fn token_of(&self, login: Option<&Login>) -> Option<&[Rule]> {
        let principal = &login?.principal;
        if self.check_current(principal).is_err() {
            return Some(&[]);
        }
        self.token(principal.token()?)?.can.as_deref()
    }

    fn is_welcome(&self, whom: &str, now_ms: i64) -> Result<(), Refusal> {
        match self.ban(whom) {
            Some(Ban { until_ms, reason }) if until_ms.is_none_or(|until| until > now_ms) => {
                let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
                refused(format!("{whom} is banned{reason}"))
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

fn refused(message: impl Into<Cow<'static, str>>) -> Result<(), Refusal> {
    Err(Refusal::new(Code::NotAllowed, message))
}
