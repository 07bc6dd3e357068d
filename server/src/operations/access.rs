//! Commands about accounts, tokens, rules and bans. What admins decide becomes a record, which is on disk before they get
//! their reply.

use super::context::{done, in_parts, moment, short_text, Asker, Call, Caller, Outcome, Result, Server};
use super::slow::{PendingCommand, Slow};
use crate::access::records::{self, Account, Entry, Record, Role, Token, TokenUsage, EVERYONE};
use crate::access::rules::sort;
use crate::access::{hash_password, is_localhost, new_token};
use crate::logging::audit;
use crate::store::Job;
use hubbub_hub::{memory, Batch, Client, Credential, Farewell, Hub, Principal, Stamp, UNNAMED};
use hubbub_shared::access::{Access, Kind, Right, Rule, Subject};
use hubbub_shared::command::Command;
use hubbub_shared::limits::{
    MAX_ACCOUNT_RULES, MAX_INACTIVE_TOKENS, MAX_TOKENS, MAX_TOKENS_PER_DAY, MAX_TOKEN_DEPTH, MAX_TOKEN_RULES,
    MIN_PASSWORD,
};
use hubbub_shared::names::{client_str, is_dead, is_hubs_own, quote, ClientName};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{
    AccessReply, AccountInfo, BanInfo, DecisionReply, Done, Reply, RuleInfo, TokenInfo, TokenReply,
};
use hubbub_store::{Error, Transaction};
use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

/// The longest password. A guess: hashing takes as long for this.
const MAX_PASSWORD: usize = 1_000;

impl Server {
    /// Has records written that other servers have sent.
    pub fn keep_records(&self, records: Vec<(String, Record)>) {
        if let Some(store) = &self.store {
            store.write(Box::new(Decided { records, waiter: None }));
        }
    }
}

/// Applies changes, and replies when they are committed and enforced on this server. A key without an entry is deleted.
pub(super) fn decide(
    asker: Asker<'_>,
    changes: Vec<(String, Option<Entry>)>,
    reply: Reply,
) -> Result<Outcome> {
    let Asker { server, caller, batch, .. } = asker;
    let Some(store) = &server.store else {
        let message =
            "this server has no database, so it would forget this; start it without --database=false";
        return Err(Refusal::new(Code::Storage, message));
    };
    let now_ms = batch.now.unix_ms;
    let is_new =
        changes.iter().any(|(key, entry)| entry.is_some() && server.access.records().get(key).is_none());
    if is_new && !server.access.has_room(server.access.is_admin(caller.login.as_deref())) {
        let message = "there are too many accounts, tokens, rules and waiting messages";
        return Err(Refusal::new(Code::TooMany, message));
    }
    let client = caller.client()?.clone();
    let may_revoke = changes.iter().any(|(key, _)| {
        (key.starts_with("account/") || key.starts_with("token/"))
            && server.access.records().get(key).is_some()
    });
    let apply = |changes: Vec<(String, Option<Entry>)>| {
        for (key, new) in &changes {
            let change = describe_change(server.access.records().get(key), new.as_ref());
            if let Some(change) = change {
                audit::access_changed(&client, key, &change);
            }
        }
        server.access.apply(changes, now_ms)
    };
    let acl_version = server.access.stamp(None);
    let mut records = apply(changes);
    if may_revoke {
        let orphans = server.access.records().orphaned_tokens();
        records.extend(apply(orphans.iter().flat_map(|id| token_deletion(id)).collect()));
    }

    // The caller's next command waits too, so that it cannot reach a client that this one has revoked.
    let enforcement = Arc::new(PendingCommand::new(&client));
    let is_enforcing = Arc::downgrade(&enforcement);
    if acl_version != server.access.stamp(None) {
        server.awaiting_enforcement.lock().push(enforcement);
        server.access.changed.notify(usize::MAX);
    }

    let committed = Arc::new(OnceLock::new());
    store.write(Box::new(Decided {
        records,
        waiter: Some((committed.clone(), PendingCommand::new(&client))),
    }));
    let mut reply = Some(reply);
    Ok(Outcome::Unfinished(Box::new(move |_| {
        let result = committed.get().filter(|_| is_enforcing.strong_count() == 0)?.clone();
        let reply = reply.take()?;
        Some(result.map(|()| Outcome::Reply(reply)))
    })))
}

fn token_deletion(id: &str) -> [(String, Option<Entry>); 2] {
    [(records::token(id), None), (records::used(id), None)]
}

/// Describes a change for the audit trail, without secrets. `None` if it does not affect access.
fn describe_change(old: Option<&Entry>, new: Option<&Entry>) -> Option<String> {
    let until =
        |at_ms: &Option<i64>| at_ms.map(|at_ms| format!(" until {}", Stamp::of(at_ms))).unwrap_or_default();
    Some(match (old, new) {
        (
            Some(Entry::Account(Account { password: old, .. })),
            Some(Entry::Account(Account { role, password, .. })),
        ) => {
            format!("changed, role {role}{}", if old == password { "" } else { ", new password" })
        }
        (_, Some(Entry::Account(Account { role, .. }))) => format!("created, role {role}"),
        (_, Some(Entry::Token(Token { account, logged_out: true, .. }))) => format!("{account} logged out"),
        (Some(Entry::Token(_)), Some(Entry::Token(_))) => return None,
        (_, Some(Entry::Token(Token { account, expires_ms, .. }))) => {
            format!("created for {account}{}", until(expires_ms))
        }
        (_, Some(Entry::Rule(access))) => format!("set to {access}"),
        (_, Some(Entry::Ban { until_ms, .. })) => format!("banned{}", until(until_ms)),
        (Some(Entry::Token(Token { account, .. })), None) => format!("revoked for {account}"),
        (Some(Entry::Account(_) | Entry::Rule(_) | Entry::Ban { .. }), None) => "deleted".to_owned(),
        _ => return None,
    })
}

/// Records on their way to the disk.
struct Decided {
    records: Vec<(String, Record)>,
    /// Receives the result of the commit, and unblocks the client that waits for it.
    waiter: Option<(Arc<OnceLock<Result<()>>>, PendingCommand)>,
}

impl Job for Decided {
    fn writes_acl(&self) -> bool {
        let is_revocation = |key: &str, record: &Record| match &record.entry {
            Some(Entry::Token(token)) => token.logged_out,
            Some(_) => false,
            None => key.starts_with("token/"),
        };
        self.records.iter().any(|(key, record)| crate::store::is_acl_key(key) || is_revocation(key, record))
    }

    fn bytes(&self) -> usize {
        0
    }

    fn write(&mut self, transaction: &mut dyn Transaction, _: &Hub) -> std::result::Result<(), Error> {
        for (key, Record { at_ms, entry }) in &self.records {
            let entry = entry.as_ref().and_then(|entry| serde_json::to_string(entry).ok());
            transaction.set_access(key, *at_ms, entry.as_deref())?;
        }
        Ok(())
    }

    fn finish(self: Box<Self>, result: Result<()>, hub: &Hub, _: &mut Batch) {
        let Some((committed, _pending)) = self.waiter else { return };
        let _ = committed.set(result.map_err(|refusal| {
            let message = format!("in force, but a restart of this server forgets it: {}", refusal.message);
            Refusal::new(refusal.code, message)
        }));
        hub.counters.replies.add(1);
    }
}

/// The time that an argument gives, from now on.
fn end(command: &Command<'_>, name: &str, now_ms: i64) -> Result<Option<i64>> {
    let Some(text) = command.text(name)? else { return Ok(None) };
    let wanted = || {
        Refusal::bad_argument(format!(
            "{name} is a time or a length of time such as 90d, not {}",
            quote(&text)
        ))
    };
    moment(&text, now_ms, 1).filter(|at_ms| *at_ms > now_ms).map(Some).ok_or_else(wanted)
}

/// The rules in `can`: several are separated by commas, or in an array.
fn can(command: &Command<'_>, max: usize) -> Result<Option<Vec<Rule>>> {
    let words = command.words("can")?;
    let texts = words.iter().flat_map(|word| word.split(',')).filter(|text| !text.is_empty());
    if texts.clone().nth(max).is_some() {
        return Err(too_many_rules(max));
    }
    let mut rules: Vec<Rule> = texts.map(str::parse).collect::<Result<_>>()?;
    if rules.is_empty() && command.value("can").is_some() {
        // A script may have meant a variable that is not set.
        return Err(Refusal::bad_argument("can must be one or more rules, such as write=builds.>"));
    }
    sort(&mut rules);
    Ok((!rules.is_empty()).then_some(rules))
}

fn too_many_rules(max: usize) -> Refusal {
    Refusal::new(Code::TooMany, format!("at most {max} rules are allowed; combine some with * or >"))
}

/// Checks that `who` stays within [`MAX_ACCOUNT_RULES`] when the rules with these record keys are set.
fn check_rule_count<'a>(server: &Server, who: &str, keys: impl Iterator<Item = &'a String>) -> Result<()> {
    let known = server.access.records();
    let added = keys.filter(|key| known.get(key).is_none()).count();
    if added > 0 && known.all(&records::rule(who, "")).count() + added > MAX_ACCOUNT_RULES {
        return Err(too_many_rules(MAX_ACCOUNT_RULES));
    }
    Ok(())
}

fn check_password(password: &str) -> Result<()> {
    if (MIN_PASSWORD..=MAX_PASSWORD).contains(&password.len()) {
        return Ok(());
    }
    Err(Refusal::bad_argument(format!("a password has {MIN_PASSWORD} to {MAX_PASSWORD} bytes")))
}

fn existing(server: &Server, name: &str) -> Result<Account> {
    let missing =
        || Refusal::new(Code::NoSuchClient, format!("there is no account {}; access lists all", quote(name)));
    server.access.records().account(name).cloned().ok_or_else(missing)
}

pub(super) fn account(call: Call<'_>) -> Result<Outcome> {
    let (server, command) = (call.server, call.command);
    let name = command.required("name")?.into_owned();
    ClientName::parse(&name)?;
    if name.eq_ignore_ascii_case(EVERYONE) || name.starts_with(UNNAMED) {
        return Err(Refusal::new(Code::BadName, format!("an account cannot be called {name}")));
    }
    let (key, action) = (records::account(&name), command.choice("action", &["add", "change", "delete"])?);
    if action == Some("delete") {
        existing(server, &name)?;
        if !server.access.has_admin_beside(&name) && server.access.records().all("account/").count() > 1 {
            let message = format!("{name} is the only admin; make somebody else an admin first");
            return Err(Refusal::new(Code::NotAllowed, message));
        }
        let mut changes = vec![(key, None)];
        changes.extend(cascade(server, &name));
        return decide(call.asker(), changes, Reply::Done(Done { said: format!("deleted {name}") }));
    }
    let is_new = action == Some("add");
    let role = command.choice("role", &["user", "admin"])?;
    let role = role.map(|role| if role == "admin" { Role::Admin } else { Role::User });
    edited_account(server, &name, is_new, role)?;
    let rules = can(command, MAX_ACCOUNT_RULES)?.unwrap_or_default();
    let rules: Vec<_> = rules
        .into_iter()
        .map(|rule| (records::rule(&name, &rule.subject.to_string()), Some(Entry::Rule(rule.access))))
        .collect();
    check_rule_count(server, &name, rules.iter().map(|(key, _)| key))?;
    let said = format!("{} {name}", if is_new { "added" } else { "changed" });
    let entries = move |asker: &Asker<'_>, password: Option<String>| {
        asker.server.access.may_operate(asker.caller.login.as_deref(), "changing accounts")?;
        // The account may have changed while the password was hashed.
        let mut account = edited_account(asker.server, &name, is_new, role)?;
        let mut changes = if is_new { cascade(asker.server, &name) } else { Vec::new() };
        changes.retain(|(key, _)| rules.iter().all(|(rule, _)| rule != key));
        if let Some(hash) = password {
            account.set_password(hash);
        }
        changes.push((key.clone(), Some(Entry::Account(account))));
        changes.extend(rules.clone());
        Ok(changes)
    };
    match command.text("password")? {
        None => {
            let asker = call.asker();
            let entries = entries(&asker, None)?;
            decide(asker, entries, Reply::Done(Done { said }))
        }
        Some(password) => with_password(&password, call, entries, said),
    }
}

/// Returns the account that `account add` or `account change` would store, before any new password is set.
fn edited_account(server: &Server, name: &str, is_new: bool, role: Option<Role>) -> Result<Account> {
    let mut account = if is_new {
        let bare = |name: &str| name.trim_matches(|c: char| c.is_ascii_punctuation()).to_ascii_lowercase();
        let wanted = bare(name);
        if let Some(other) = server.access.records().accounts().find(|other| bare(&other.name) == wanted) {
            let message = format!(
                "the account {} has this name or a similar one; choose another, or use account change",
                other.name
            );
            return Err(Refusal::new(Code::NameTaken, message));
        }
        let serial = fastrand::u64(1..);
        let name_reused_ms = server.access.records().at_ms(&records::account(name));
        Account {
            name: name.to_owned(),
            role: Role::User,
            password: None,
            serial,
            password_version: 0,
            name_reused_ms,
        }
    } else {
        existing(server, name)?
    };

    account.role = role.unwrap_or(account.role);
    if account.role == Role::User && !server.access.has_admin_beside(name) {
        return Err(Refusal::new(Code::NotAllowed, "the first account must be an admin: add role=admin"));
    }
    Ok(account)
}

/// Returns deletions for the rules, offline messages and ban that are stored under an account's name.
fn cascade(server: &Server, name: &str) -> Vec<(String, Option<Entry>)> {
    let known = server.access.records();
    let (rules, inbox) = (records::rule(name, ""), records::inbox(name));
    let ban = Some(records::ban(name)).filter(|key| known.get(key).is_some());
    known.keys(&rules).chain(known.keys(&inbox)).chain(ban).map(|key| (key, None)).collect()
}

/// Hashes a password, and then takes the records that contain it.
fn with_password(
    password: &str,
    call: Call<'_>,
    entries: impl Fn(&Asker<'_>, Option<String>) -> Result<Vec<(String, Option<Entry>)>> + Send + Sync + 'static,
    said: String,
) -> Result<Outcome> {
    check_password(password)?;
    let (client, password) = (call.caller.client()?, password.to_owned());
    let slow = Slow::start(&call.server.services.pool, client, move || hash_password(&password))?;
    in_parts(call, move |asker| {
        let hash = match slow.take()? {
            Ok(hash) => hash,
            Err(refusal) => return Some(Err(refusal)),
        };
        let reply = Reply::Done(Done { said: said.clone() });
        // Rights may have changed meanwhile.
        let entries = entries(&asker, Some(hash));
        Some(entries.and_then(|mut entries| {
            keep_own_session(&asker, &mut entries);
            decide(asker, entries, reply)
        }))
    })
}

/// Limits the effect of changing one's own password. The caller's connection moves to the new password, and the tokens
/// that the caller issued to other accounts no longer depend on the old one.
fn keep_own_session(asker: &Asker<'_>, changes: &mut Vec<(String, Option<Entry>)>) {
    let Asker { server, caller, .. } = asker;
    let own = caller.principal().account();
    let renewed = changes.iter().find_map(|(_, entry)| match entry {
        Some(Entry::Account(account)) if Some(&account.id()) == own => Some(account.password_principal()),
        _ => None,
    });
    let (Some(renewed), Some(client)) = (renewed, &caller.client) else { return };

    for (id, token) in server.access.records().tokens() {
        if token.issuer().account() == own && token.principal(id).account() != own {
            let token = Token { issued_by: Some(renewed.clone()), ..token.clone() };
            changes.push((records::token(id), Some(Entry::Token(token))));
        }
    }
    client.set_login(Arc::new(server.access.login(renewed)));
}

/// The caller's own account.
fn own(caller: &Caller) -> Option<Arc<str>> {
    Some(caller.principal().account()?.name.as_ref().into())
}

pub(super) fn password(call: Call<'_>) -> Result<Outcome> {
    let nobody = || Refusal::new(Code::NotAllowed, "you have no account; log in first");
    let account = own(call.caller).ok_or_else(nobody)?;
    if !matches!(call.caller.principal(), Principal::Account(_, Credential::Password(_))) {
        return Err(Refusal::new(Code::NotAllowed, "log in with your password to change it"));
    }
    let password = call.command.required("password")?;
    let entries = move |asker: &Asker<'_>, password: Option<String>| {
        asker.server.access.check_not_revoked(asker.caller.principal(), asker.batch.now.unix_ms)?;
        let mut account = existing(asker.server, &account)?;
        if let Some(hash) = password {
            account.set_password(hash);
        }
        Ok(vec![(records::account(&account.name), Some(Entry::Account(account)))])
    };
    with_password(&password, call, entries, "changed your password".to_owned())
}

pub(super) fn token(call: Call<'_>) -> Result<Outcome> {
    let of = call.command.required("of")?;
    match call.command.choice("action", &["create", "delete"])? {
        Some("create") => create_token(call, &of),
        // A token can be named by its secret instead of its id.
        _ if of.starts_with("tk_") => delete_token(call, &crate::access::name_token(&of).0),
        _ => delete_token(call, &of),
    }
}

/// Checks that the caller may create and delete an account's tokens. Narrow tokens, and those of an account without a
/// password, may not: they belong to scripts.
fn may_manage_tokens(call: &Call<'_>, account: &str) -> Result<()> {
    let (access, login) = (&call.server.access, call.caller.login.as_deref());
    let is_own = own(call.caller).is_some_and(|own| own.eq_ignore_ascii_case(account));
    if is_own && access.password(account).is_some() && !access.is_narrow(login) {
        return Ok(());
    }
    let what = if is_own {
        "managing tokens with a narrow token or without a password"
    } else {
        "a token of another account"
    };
    access.may_operate(login, what)
}

fn create_token(call: Call<'_>, name: &str) -> Result<Outcome> {
    may_manage_tokens(&call, name)?;
    let (access, command, now_ms) = (&call.server.access, call.command, call.batch.now.unix_ms);
    let Account { name: account, serial, .. } = existing(call.server, name)?;
    let issuer = call.caller.principal().clone();

    let TokenUsage { usable, bytes, prunable } = access.records().tokens_of(&account, now_ms);
    if usable >= MAX_TOKENS {
        let message = format!("{account} has {MAX_TOKENS} tokens already; delete those that nobody uses");
        return Err(Refusal::new(Code::TooMany, message));
    }
    if access.records().issuers(&issuer).count() > MAX_TOKEN_DEPTH {
        let message =
            format!("a chain of tokens may be {MAX_TOKEN_DEPTH} long; log in with a password to create one");
        return Err(Refusal::new(Code::TooMany, message));
    }

    let label = short_text(&command.text("label")?.unwrap_or_default(), "a label")?;
    let expires_ms = end(command, "expires", now_ms)?.into_iter().chain(access.expiry(&issuer)).min();
    let secret = new_token()?;
    let (id, hash) = crate::access::name_token(&secret);
    let token = Token {
        account: account.clone(),
        hash,
        label,
        expires_ms,
        can: can(command, MAX_TOKEN_RULES)?,
        serial,
        issued_by: Some(issuer),
        logged_out: false,
    };
    if !memory::may_hold(bytes + token.bytes()) {
        return Err(memory::refusal());
    }
    let (quota, namespace) = (&call.server.token_quota, call.caller.principal().namespace());
    let is_limited = !access.is_admin(call.caller.login.as_deref());
    if is_limited && !quota.consume(&namespace, 1, call.batch.now.instant) {
        let message = format!("an account may create {MAX_TOKENS_PER_DAY} tokens a day; reuse one");
        return Err(Refusal::new(Code::TooMany, message));
    }

    let excess = prunable.len().saturating_sub(MAX_INACTIVE_TOKENS);
    let mut changes: Vec<_> = prunable[..excess].iter().flat_map(|id| token_deletion(id)).collect();
    changes.push((records::token(&id), Some(Entry::Token(token))));
    let outcome = decide(call.asker(), changes, Reply::Token(TokenReply { token: secret, id, account }));
    if is_limited && outcome.is_err() {
        quota.refund(&namespace, 1);
    }
    outcome
}

fn delete_token(call: Call<'_>, id: &str) -> Result<Outcome> {
    if *call.caller.principal() == Principal::Anonymous {
        return Err(Refusal::new(Code::NotAllowed, "log in to delete a token"));
    }
    let missing = || Refusal::bad_argument(format!("there is no token {}; access lists all", quote(id)));
    let token = call.server.access.records().token(id).cloned().ok_or_else(missing)?;
    let is_logout = call.caller.principal().token() == Some(id);
    if !is_logout {
        may_manage_tokens(&call, &token.account)?;
    }

    let changes = if is_logout && token.is_session() {
        vec![(records::token(id), Some(Entry::Token(Token { logged_out: true, ..token })))]
    } else {
        token_deletion(id).into()
    };
    decide(call.asker(), changes, Reply::Done(Done { said: format!("deleted the token {id}") }))
}

pub(super) fn allow(call: Call<'_>) -> Result<Outcome> {
    let access = call.command.required("access")?;
    let access = if access.eq_ignore_ascii_case("default") { None } else { Some(access.parse()?) };
    set_rule(call, access)
}

pub(super) fn deny(call: Call<'_>) -> Result<Outcome> {
    set_rule(call, Some(Access::None))
}

fn set_rule(call: Call<'_>, access: Option<Access>) -> Result<Outcome> {
    let (server, command) = (call.server, call.command);
    let (who, subject) = (command.required("who")?, command.required("subject")?.parse::<Subject>()?);
    if !who.eq_ignore_ascii_case(EVERYONE) {
        existing(server, &who)?;
    }
    if subject.kind == Kind::Channel && is_hubs_own(&subject.pattern) && !is_dead(&subject.pattern) {
        let message = "of the channels that start with $, only those below $dead can have rules";
        return Err(Refusal::new(Code::BadChannel, message));
    }
    let key = records::rule(&who, &subject.to_string());
    check_rule_count(server, &who, access.map(|_| &key).into_iter())?;
    let mut said = match access {
        Some(access) => format!("{who} has {access} on {subject}"),
        None => format!("{who} has no rule of its own for {subject}"),
    };
    if access.is_some() && subject.pattern.contains('/') {
        said += "; this covers no MQTT topic with a slash, since a/+/# is a.*.> here";
    }
    decide(call.asker(), vec![(key, access.map(Entry::Rule))], Reply::Done(Done { said }))
}

pub(super) fn access(call: Call<'_>) -> Result<Outcome> {
    let Call { server, caller, command, .. } = call;
    let login = caller.login.as_deref();
    let own = own(caller);
    let who = command.text("who")?.or_else(|| match &own {
        // Everybody may see what is said about themselves.
        Some(own) if !server.access.is_admin(login) => Some(Cow::Owned(own.to_string())),
        _ => None,
    });
    let is_own =
        who.is_some() && own.as_deref().zip(who.as_deref()).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b));
    if !is_own {
        server.access.may_operate(login, "what others may do")?;
    }
    if let Some(who) = who.as_deref().filter(|who| !who.eq_ignore_ascii_case(EVERYONE)) {
        existing(server, who)?;
    }
    let Some(right) = command.text("right")? else { return Ok(Outcome::Reply(list(server, who.as_deref()))) };
    let right = match right.parse::<Access>()? {
        Access::Read => Right::Read,
        Access::Write => Right::Write,
        _ => return Err(Refusal::bad_argument("ask about read or write")),
    };
    let subject: Subject = command.required("subject")?.parse()?;
    let (allowed, why) = server.access.why(who.as_deref().unwrap_or(EVERYONE), right, &subject);
    Ok(Outcome::Reply(Reply::Decision(DecisionReply { allowed, why })))
}

/// What is decided about everybody, or about one account.
fn list(server: &Server, of: Option<&str>) -> Reply {
    let is_wanted = |who: &str| of.is_none_or(|of| of.eq_ignore_ascii_case(who));
    let time = |at_ms: i64| Stamp::of(at_ms).to_string();
    let records = server.access.records();
    let mut reply = AccessReply::default();
    for (_, entry) in records.all("account/") {
        if let Entry::Account(Account { name, role, password, .. }) = entry {
            if is_wanted(name) {
                let info =
                    AccountInfo { name: name.clone(), role: role.to_string(), password: password.is_some() };
                reply.accounts.push(info);
            }
        }
    }
    for (id, entry) in records.all("token/") {
        if let Entry::Token(Token { account, label, expires_ms, can, logged_out: false, .. }) = entry {
            if is_wanted(account) {
                reply.tokens.push(TokenInfo {
                    id: id.to_owned(),
                    account: account.clone(),
                    label: label.clone(),
                    can: can.clone(),
                    expires_at: expires_ms.map(time),
                    used_at: records.at_ms(&records::used(id)).map(time),
                });
            }
        }
    }
    for (key, entry) in records.all("ban/") {
        if let Entry::Ban { until_ms, reason } = entry {
            if is_wanted(key) {
                let (whom, until) = (key.to_owned(), until_ms.map(time));
                reply.bans.push(BanInfo { whom, until, reason: reason.clone() });
            }
        }
    }
    drop(records);
    let rule = |(who, rule): (String, Rule)| RuleInfo {
        who,
        access: rule.access,
        subject: rule.subject.to_string(),
    };
    reply.rules = server.access.rules_for(of).into_iter().map(rule).collect();
    Reply::Access(Box::new(reply))
}

pub(super) fn kick(call: Call<'_>) -> Result<Outcome> {
    let Call { server, command, batch, .. } = call;
    let name = command.required("name")?;
    client_str(&name)?;
    let reason = short_text(&command.text("reason")?.unwrap_or_default(), "a reason")?;
    let mut found = server.hub.clients.find(&name);
    if server.access.is_account(&name) {
        // An account's connections may use other display names.
        let is_own =
            |client: &Arc<Client>| client.account().is_some_and(|own| own.eq_ignore_ascii_case(&name));
        found = server.hub.clients.all().into_iter().filter(is_own).collect();
    }
    if found.is_empty() {
        let message = format!("no client called {name} is connected to this server; clients lists all");
        return Err(Refusal::new(Code::NoSuchClient, message));
    }
    let reason = if reason.is_empty() { "an admin closed your connection".to_owned() } else { reason };
    audit::access_changed(call.caller.client()?, &format!("client/{name}"), "kicked");
    for client in &found {
        server.hub.close(client, Farewell::Sent(Refusal::new(Code::NotAllowed, reason.clone())), batch);
    }
    done(format!("kicked {name}"))
}

/// What a ban is about: an address, or an account.
fn banned(command: &Command<'_>) -> Result<String> {
    let whom = command.required("whom")?;
    match whom.parse::<IpAddr>() {
        Ok(addr) => Ok(addr.to_canonical().to_string()),
        Err(_) => client_str(&whom).map(str::to_owned).map_err(|_| {
            Refusal::new(
                Code::BadName,
                format!("{} is neither an account nor a single IP address", quote(&whom)),
            )
        }),
    }
}

/// Only addresses and accounts can be banned: others come back under another name.
fn check_banned(server: &Server, whom: &str) -> Result<()> {
    if whom.parse::<IpAddr>().is_err() {
        existing(server, whom)?;
    }
    Ok(())
}

pub(super) fn ban(call: Call<'_>) -> Result<Outcome> {
    let whom = banned(call.command)?;
    if own(call.caller).is_some_and(|own| own.eq_ignore_ascii_case(&whom)) {
        return Err(Refusal::bad_argument("you cannot ban yourself"));
    }
    let own_addr = call.caller.client()?.ip().to_canonical();
    let is_local = |addr: IpAddr| is_localhost(addr) || addr == own_addr;
    if whom.parse().is_ok_and(is_local) {
        let message =
            format!("a ban of {whom} would lock out you or the operator; ban an account, or another address");
        return Err(Refusal::bad_argument(message));
    }
    check_banned(call.server, &whom)?;
    let reason = short_text(&call.command.text("reason")?.unwrap_or_default(), "a reason")?;
    let until_ms = end(call.command, "for", call.batch.now.unix_ms)?;
    let until =
        until_ms.map_or_else(|| "until unban".to_owned(), |at_ms| format!("until {}", Stamp::of(at_ms)));
    let reply = Reply::Done(Done { said: format!("banned {whom} {until}") });
    decide(call.asker(), vec![(records::ban(&whom), Some(Entry::Ban { until_ms, reason }))], reply)
}

pub(super) fn unban(call: Call<'_>) -> Result<Outcome> {
    let whom = banned(call.command)?;
    let key = records::ban(&whom);
    if call.server.access.records().get(&key).is_none() {
        return Err(Refusal::bad_argument(format!("{whom} is not banned")));
    }
    decide(call.asker(), vec![(key, None)], Reply::Done(Done { said: format!("{whom} may come back") }))
}
