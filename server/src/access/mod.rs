//! Who may do what. Admins decide it by [`records`], which all servers share; [`rules`] say how they are read. Every
//! operation asks here, and no protocol decides by itself. A hub that nobody has set up lets everybody on its own machine
//! do everything.

mod names;
pub mod operator;
mod principals;
pub mod records;
pub mod rules;
mod secrets;
pub mod throttle;
mod view;

pub use secrets::{digest, hash_password, matches_password, name_token, new_token, unguessable};
pub use view::View;

use event_listener::Event;
use hubbub_hub::quota::Allowance;
use hubbub_hub::{Client, Login, Principal};
use hubbub_shared::access::{Access as Given, Kind, Right, Rule, Subject};
use hubbub_shared::names::{fold, is_dead, is_hubs_own, quote, ClientName};
use hubbub_shared::refusal::{Code, Refusal};
use names::ReservedNames;
use operator::Token;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use records::{Entry, Record, Records, Role, EVERYONE};
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::Arc;

/// How long it is remembered that a message was delivered to somebody who had been away.
pub const DELIVERED_MS: i64 = 86_400_000;
/// The most records: accounts, tokens, rules and bans. A guess at some ten megabytes.
const MAX_RECORDS: usize = 100_000;
/// A token's last use is noted once in this time, because all servers hear of it.
const USED_EVERY_MS: i64 = 60_000;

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
    known: RwLock<Known>,
    /// Changes whenever somebody's rights may have changed.
    version: AtomicU32,
    /// Whether nothing was ever decided, so that everybody may do everything.
    is_plain: AtomicBool,
    last_login: AtomicU32,
    /// What was decided, and is still to be told to other servers.
    news: Mutex<Vec<(String, Record)>>,
    /// Notified when rights may have changed.
    pub changed: Event,
}

#[derive(Default)]
struct Known {
    records: Records,
    reserved: ReservedNames,
    /// The rules of each account and of everyone, in the order in which they count.
    rules: HashMap<Box<str>, Vec<Rule>>,
    /// Whether a peer may have records that this server has never received.
    is_incomplete: bool,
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
            news: Mutex::default(),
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

    /// Everything that was decided.
    pub fn records(&self) -> impl std::ops::Deref<Target = Records> + '_ {
        RwLockReadGuard::map(self.known.read(), |known| &known.records)
    }

    /// Applies changes made on this server, and returns them as records. A key without an entry is deleted.
    pub fn apply(&self, changes: Vec<(String, Option<Entry>)>, now_ms: i64) -> Vec<(String, Record)> {
        let record = |(key, entry): (String, Option<Entry>)| {
            // Later than the record that it replaces, even if that came from a server whose clock is ahead.
            let at_ms = now_ms.max(self.records().at_ms(&key).map_or(0, |at_ms| at_ms + 1));
            (key, Record { at_ms, entry })
        };
        let records: Vec<_> = changes.into_iter().map(record).collect();
        self.take(records.clone());
        records
    }

    /// Takes records of this server's admins or of other servers. What is new goes on to the others.
    pub fn take(&self, records: Vec<(String, Record)>) {
        let new = self.restore(records);
        if !new.is_empty() {
            self.news.lock().extend(new);
            self.changed.notify(usize::MAX);
        }
    }

    /// Whether there is room for more records. Half of it is reserved for admins. Tombstones do not count.
    pub fn has_room(&self, for_admin: bool) -> bool {
        self.records().live() < if for_admin { MAX_RECORDS } else { MAX_RECORDS / 2 }
    }

    /// Whether there is room for another offline message. Those delivered within [`DELIVERED_MS`] still count.
    pub fn has_room_for_message(&self, now_ms: i64) -> bool {
        let used = self.known.write().records.prune_offline_messages(now_ms - DELIVERED_MS);
        used < MAX_RECORDS / 4 && self.has_room(false)
    }

    /// Withholds the default rights of an open hub until `synced` completes. Takes effect before the returned future is polled.
    pub fn close_until(self: Arc<Self>, synced: impl Future<Output = ()>) -> impl Future<Output = ()> {
        let (was_plain, version) = {
            let mut known = self.known.write();
            known.is_incomplete = true;
            (self.is_plain.swap(false, Ordering::AcqRel), self.version.fetch_add(1, Ordering::AcqRel) + 1)
        };
        async move {
            synced.await;
            let mut known = self.known.write();
            known.is_incomplete = false;
            let is_unchanged = self.version.fetch_add(1, Ordering::AcqRel) == version;
            self.is_plain.store(was_plain && is_unchanged, Ordering::Release);
            self.changed.notify(usize::MAX);
        }
    }

    /// What was decided since the last call.
    pub fn take_news(&self) -> Vec<(String, Record)> {
        std::mem::take(&mut self.news.lock())
    }

    /// Takes records of this server's database. Returns those that were new.
    pub fn restore(&self, records: Vec<(String, Record)>) -> Vec<(String, Record)> {
        let mut known = self.known.write();
        // A new token changes the rights of no connection.
        let is_neutral = |(key, record): &(String, Record)| {
            ["used/", "inbox/", "group/"].iter().any(|kind| key.starts_with(kind))
                || matches!(record.entry, Some(Entry::Token(_))) && known.records.at_ms(key).is_none()
        };
        let neutral: HashSet<_> =
            records.iter().filter(|one| is_neutral(one)).map(|(key, _)| key.clone()).collect();
        let mut new = records;
        // The quota applies when a record is created. Dropping one here could lose a deny rule or a revocation.
        new.retain(|(key, record)| known.records.take(key, record.clone()));
        if new.iter().all(|(key, _)| neutral.contains(key)) {
            return new;
        }
        for (key, record) in &new {
            if let Some(name) = key.strip_prefix("account/") {
                known.reserved.insert(name);
            }
            let Some((who, subject)) = key.strip_prefix("rule/").and_then(|key| key.split_once('/')) else {
                continue;
            };
            // The hub stays closed even if only the rules of an account are left.
            if who != EVERYONE {
                known.reserved.insert(who);
            }
            let Ok(subject) = subject.parse::<Subject>() else { continue };
            let access = match record.entry {
                Some(Entry::Rule(access)) => Some(access),
                _ => None,
            };
            rules::set(known.rules.entry(who.into()).or_default(), subject, access);
        }
        self.is_plain.store(false, Ordering::Release);
        self.version.fetch_add(1, Ordering::AcqRel);
        new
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
        let is_hubs_own = kind == Kind::Channel && is_hubs_own(name.strip_prefix('#').unwrap_or(name));
        if self.is_plain() && !is_hubs_own {
            return Ok(());
        }
        let subject = Subject::new(kind, name)?;
        if is_hubs_own {
            return self.may_use_own(login, client, right, &subject.pattern);
        }
        let known = self.known.read();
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
            .is_ok_and(|subject| self.decide(&self.known.read(), login, right, &subject).is_ok())
    }

    /// The rule by which a caller may do something, or the one by which it may not.
    fn decide<'a>(
        &self,
        known: &'a Known,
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
        known: &'a Known,
        login: Option<&Login>,
    ) -> impl Iterator<Item = &'a Rule> + Clone {
        let of = |who: &str| known.rules.get(who).map(Vec::as_slice).unwrap_or_default();
        let own = login.and_then(Login::account).map(|name| of(&fold(name)));
        own.unwrap_or_default().iter().chain(of(EVERYONE)).chain(self.default(known))
    }

    /// What everybody may do where no rule says anything.
    fn default(&self, known: &Known) -> &'static [Rule] {
        if known.is_incomplete {
            return &[];
        }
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
        known: &Known,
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
                let known = self.known.read();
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
    fn may_read_dead_letters(&self, known: &Known, login: Option<&Login>, subject: &Subject) -> bool {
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
        let known = self.known.read();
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
        login.is_some() && self.known.read().is_admin(login)
    }

    /// Whether a caller's token may do less than its account.
    pub fn is_narrow(&self, login: Option<&Login>) -> bool {
        self.known.read().token_of(login).is_some()
    }

    /// Returns whether an account was ever created. Deleting the last account does not open the hub again.
    pub fn has_accounts(&self) -> bool {
        self.known.read().has_accounts()
    }

    /// Whether there is an admin who is not called this. Otherwise nobody could change anything.
    pub fn has_admin_beside(&self, name: &str) -> bool {
        self.records()
            .accounts()
            .any(|other| other.role == Role::Admin && !other.name.eq_ignore_ascii_case(name))
    }

    /// Whether somebody may do something, and why.
    pub fn why(&self, who: &str, right: Right, subject: &Subject) -> (bool, String) {
        let known = self.known.read();
        let login = known.records.account(who).map(|account| self.login(account.password_principal()));
        if known.is_admin(login.as_ref()) {
            return (true, format!("{who} is an admin"));
        }
        let decision = self.decide(&known, login.as_ref(), right, subject);
        let is_allowed = decision.is_ok();
        let Some(rule) = decision.map_or_else(|rule| rule, Some) else {
            return (false, "no rule allows it".to_owned());
        };
        let is_own = known.rules.get(&fold(who)).is_some_and(|own| own.contains(rule));
        let whose = if is_own { who } else { EVERYONE };
        (is_allowed, format!("{whose} has {} on {}", rule.access, rule.subject))
    }

    /// The rules for an account in the order in which they count, or all rules.
    pub fn rules_for(&self, who: Option<&str>) -> Vec<(String, Rule)> {
        let known = self.known.read();
        let mut names: Vec<&str> = match who {
            Some(who) if !who.eq_ignore_ascii_case(EVERYONE) => vec![who],
            Some(_) => Vec::new(),
            None => known.rules.keys().map(|name| &**name).filter(|name| *name != EVERYONE).collect(),
        };
        names.sort_unstable();
        names.push(EVERYONE);
        let of = |name: &&str| {
            let own = known.rules.get(&fold(name)).cloned().unwrap_or_default();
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
        let known = self.known.read();
        let Some(holder) = known.reserved.holder(name.as_str()) else { return Ok(false) };
        if login.and_then(Login::account).is_some_and(|own| own.eq_ignore_ascii_case(holder)) {
            return Ok(true);
        }
        let message = format!("{name} is reserved for an account with this or a similar name; log in to it, or choose another name");
        Err(Refusal::new(Code::NameTaken, message))
    }

    /// Whether there is an account with this name.
    pub fn is_account(&self, name: &str) -> bool {
        !self.is_plain() && self.known.read().records.get(&records::account(name)).is_some()
    }

    /// Whether an address may connect.
    pub fn may_connect(&self, addr: IpAddr, now_ms: i64) -> Result<(), Refusal> {
        if self.is_plain() || is_localhost(addr) {
            return Ok(());
        }
        self.known.read().is_welcome(&addr.to_canonical().to_string(), now_ms)
    }

    /// When the next token ends, in milliseconds since 1970.
    pub fn next_end(&self, now_ms: i64) -> Option<i64> {
        self.records()
            .tokens()
            .filter_map(|(_, token)| token.expires_ms)
            .filter(|at_ms| *at_ms > now_ms)
            .min()
    }
}

impl Known {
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
                self.records.account(&id.name).is_some_and(|account| account.role == Role::Admin)
            }
            _ => false,
        }
    }

    /// Returns the rules that narrow the rights of the caller's account. A revoked principal has an empty list.
    fn token_of(&self, login: Option<&Login>) -> Option<&[Rule]> {
        let principal = &login?.principal;
        if self.records.check_current(principal).is_err() {
            return Some(&[]);
        }
        self.records.token(principal.token()?)?.can.as_deref()
    }

    fn is_welcome(&self, whom: &str, now_ms: i64) -> Result<(), Refusal> {
        match self.records.get(&records::ban(whom)) {
            Some(Entry::Ban { until_ms, reason }) if until_ms.is_none_or(|until| until > now_ms) => {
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

fn refused(message: impl Into<Cow<'static, str>>) -> Result<(), Refusal> {
    Err(Refusal::new(Code::NotAllowed, message))
}
