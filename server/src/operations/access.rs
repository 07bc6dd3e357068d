//! Commands about accounts, tokens, rules and bans. What admins decide becomes a record, which is on disk before they get
//! their reply.

use super::context::{done, in_parts, moment, short_text, Asker, Call, Caller, Outcome, Result, Server};
use super::durable::answered;
use super::slow::Slow;
use crate::access::records::{self, Entry, Record, Role, EVERYONE};
use crate::access::rules::sort;
use crate::access::{hash_password, new_token};
use crate::store::Job;
use hubbub_hub::{Batch, Client, Farewell, Hub, Stamp, UNNAMED};
use hubbub_shared::access::{Access, Kind, Right, Rule, Subject};
use hubbub_shared::command::Command;
use hubbub_shared::encoding::{Out, Payload};
use hubbub_shared::limits::{MAX_ACCOUNT_RULES, MAX_TOKEN_RULES, MIN_PASSWORD};
use hubbub_shared::names::{client_str, quote, ClientName};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{
    AccessReply, AccountInfo, BanInfo, DecisionReply, Done, MsgReply, Reply, RuleInfo, TokenInfo, TokenReply,
};
use hubbub_store::{Error, Transaction};
use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::Arc;

/// The longest password. A guess: hashing takes as long for this.
const MAX_PASSWORD: usize = 1_000;
/// Messages that may wait for somebody who is away, and the bytes of each. A guess: every server has them in memory.
const MAX_KEPT: usize = 100;
const MAX_KEPT_BYTES: usize = 16 << 10;
/// Tokens of one account. A guess: one for each machine and script of a person.
const MAX_TOKENS: usize = 200;

impl Server {
    /// Has records written that other servers have sent.
    pub fn keep_records(&self, records: Vec<(String, Record)>) {
        if let Some(store) = &self.store {
            store.write(Box::new(Decided { records, reply: None }));
        }
    }
}

/// Takes decisions, and replies when they are on disk. A key without an entry is deleted.
fn decide(asker: Asker<'_>, changes: Vec<(String, Option<Entry>)>, reply: Reply) -> Result<Outcome> {
    let Asker { server, caller, id, batch } = asker;
    let Some(store) = &server.store else {
        let message =
            "this server has no database, so it would forget this; start it without --database=false";
        return Err(Refusal::new(Code::Storage, message));
    };
    let now_ms = batch.now.unix_ms;
    let is_new = changes.iter().any(|(_, entry)| entry.is_some());
    if is_new && !server.access.has_room(now_ms, server.access.is_admin(caller.login.as_deref())) {
        let message = "there are too many accounts, tokens, rules and waiting messages";
        return Err(Refusal::new(Code::TooMany, message));
    }
    let client = caller.client()?.clone();
    let known = server.access.records();
    // Later than what it replaces, even if the clock of the server that decided that is ahead.
    let at_ms = |key: &str| now_ms.max(known.at_ms(key).map_or(0, |at_ms| at_ms + 1));
    let records: Vec<_> =
        changes.into_iter().map(|(key, entry)| (key.clone(), Record { at_ms: at_ms(&key), entry })).collect();
    drop(known);
    server.access.take(records.clone());
    client.pending_commands.fetch_add(1, Ordering::AcqRel);
    let reply = Some((client, id.map(Into::into), reply));
    store.write(Box::new(Decided { records, reply }));
    Ok(Outcome::Later)
}

/// Records on their way to the disk.
struct Decided {
    records: Vec<(String, Record)>,
    reply: Option<(Arc<Client>, Option<Box<str>>, Reply)>,
}

impl Job for Decided {
    fn writes_acl(&self) -> bool {
        self.records.iter().any(|(key, _)| crate::store::is_acl_key(key))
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

    fn finish(self: Box<Self>, result: Result<()>, hub: &Hub, batch: &mut Batch) {
        let Some((client, id, reply)) = self.reply else { return };
        match result {
            Ok(()) => hub.tell(&client, &Out::Ok(id.as_deref(), &reply), 0, batch),
            Err(refusal) => {
                let message =
                    format!("in force, but a restart of this server forgets it: {}", refusal.message);
                hub.refuse(&client, id.as_deref(), &Refusal::new(refusal.code, message), batch)
            }
        };
        answered(&client, hub);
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

fn existing(server: &Server, name: &str) -> Result<Entry> {
    let missing =
        || Refusal::new(Code::NoSuchClient, format!("there is no account {}; access lists all", quote(name)));
    server.access.records().get(&records::account(name)).cloned().ok_or_else(missing)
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
        let known = server.access.records();
        let mut deleted = vec![key];
        deleted.extend(known.tokens_of(&name).map(records::token));
        deleted.extend(known.keys(&records::rule(&name, "")));
        deleted.extend(known.keys(&records::inbox(&name)));
        drop(known);
        let reply = Reply::Done(Done { said: format!("deleted {name}") });
        return decide(call.asker(), deleted.into_iter().map(|key| (key, None)).collect(), reply);
    }
    let known = match existing(server, &name) {
        Ok(_) if action == Some("add") => {
            let message = format!("there is an account {name} already; change changes it");
            return Err(Refusal::new(Code::NameTaken, message));
        }
        Err(refusal) if action == Some("change") => return Err(refusal),
        known => known.ok(),
    };
    let (known_role, known_password) = match known {
        Some(Entry::Account { role, password, .. }) => (role, password),
        _ => (Role::User, None),
    };
    let role = match command.choice("role", &["user", "admin"])? {
        Some("admin") => Role::Admin,
        Some(_) => Role::User,
        None => known_role,
    };
    if role == Role::User && !server.access.has_admin_beside(&name) {
        server.access.may_operate(call.caller.login.as_deref(), "changing accounts")?;
        let message = "the first account must be an admin: add role=admin";
        return Err(Refusal::new(Code::NotAllowed, message));
    }
    let rules = can(command, MAX_ACCOUNT_RULES)?.unwrap_or_default();
    let rules: Vec<_> = rules
        .into_iter()
        .map(|rule| (records::rule(&name, &rule.subject.to_string()), Some(Entry::Rule(rule.access))))
        .collect();
    check_rule_count(server, &name, rules.iter().map(|(key, _)| key))?;
    let said = format!("{} {name}", if action == Some("add") { "added" } else { "changed" });
    let entries = move |asker: &Asker<'_>, password| {
        asker.server.access.may_operate(asker.caller.login.as_deref(), "changing accounts")?;
        let account = (key.clone(), Some(Entry::Account { name: name.clone(), role, password }));
        Ok(std::iter::once(account).chain(rules.clone()).collect())
    };
    match command.text("password")? {
        None => {
            let asker = call.asker();
            let entries = entries(&asker, known_password)?;
            decide(asker, entries, Reply::Done(Done { said }))
        }
        Some(password) => with_password(&password, call, entries, said),
    }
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
    let slow = Slow::start(call.server, client, move || hash_password(&password))?;
    in_parts(call, move |asker| {
        let hash = match slow.take()? {
            Ok(hash) => hash,
            Err(refusal) => return Some(Err(refusal)),
        };
        let reply = Reply::Done(Done { said: said.clone() });
        // Rights may have changed meanwhile.
        let entries = entries(&asker, Some(hash));
        Some(entries.and_then(|entries| decide(asker, entries, reply)))
    })
}

/// Keeps a message for an account until somebody logs in with it.
pub(super) fn keep_message(call: Call<'_>, to: &str, payload: Payload<'_>) -> Result<Outcome> {
    let prefix = records::inbox(to);
    if payload.raw().len() > MAX_KEPT_BYTES || call.server.access.records().all(&prefix).count() >= MAX_KEPT {
        let message = format!("{to} is away, and so much cannot wait for somebody; publish it to a channel");
        return Err(Refusal::new(Code::TooMany, message));
    }
    let reply = Reply::Msg(MsgReply { delivered_to: Vec::new(), to: to.to_owned() });
    if !call.server.hub.is_first(call.command.text("once")?.as_deref(), call.batch.now.instant)? {
        return Ok(Outcome::Reply(reply));
    }
    let id = call.server.hub.channels.history.next_id(call.batch.now.unix_ms, 1);
    let is_json = matches!(payload, Payload::Json(_));
    let (from, payload) = (call.caller.name.to_string(), payload.raw().to_owned());
    let entry = Entry::Message { from, payload, is_json };
    decide(call.asker(), vec![(format!("{prefix}{id}"), Some(entry))], reply)
}

/// The caller's own account.
fn own(caller: &Caller) -> Option<Arc<str>> {
    caller.login.as_ref()?.account.clone()
}

pub(super) fn password(call: Call<'_>) -> Result<Outcome> {
    let nobody = || Refusal::new(Code::NotAllowed, "you have no account; log in first");
    let account = own(call.caller).ok_or_else(nobody)?;
    if call.caller.login.as_ref().is_some_and(|login| login.token.is_some()) {
        return Err(Refusal::new(Code::NotAllowed, "log in with your password to change it"));
    }
    let password = call.command.required("password")?;
    let entries = move |asker: &Asker<'_>, password| match existing(asker.server, &account)? {
        Entry::Account { name, role, .. } => {
            Ok(vec![(records::account(&name), Some(Entry::Account { name, role, password }))])
        }
        _ => Err(Refusal::new(Code::NotAllowed, "you have no account")),
    };
    with_password(&password, call, entries, "changed your password".to_owned())
}

pub(super) fn token(call: Call<'_>) -> Result<Outcome> {
    let (server, command) = (call.server, call.command);
    let mut of = command.required("of")?;
    let is_creation = command.choice("action", &["create", "delete"])? == Some("create");
    if !is_creation && of.starts_with("tk_") {
        // Who has a token need not know its id.
        of = crate::access::name_token(&of).0.into();
    }
    let account = if is_creation {
        existing(server, &of)?;
        of.to_string()
    } else {
        match server.access.records().get(&records::token(&of)) {
            Some(Entry::Token { account, .. }) => account.clone(),
            _ => {
                return Err(Refusal::bad_argument(format!(
                    "there is no token {}; access lists all",
                    quote(&of)
                )))
            }
        }
    };
    // With a token that may do less, one could otherwise make one that may do more.
    let is_own = own(call.caller).is_some_and(|own| own.eq_ignore_ascii_case(&account));
    let login = call.caller.login.as_deref();
    let token = login.and_then(|login| login.token.as_deref());
    let gives_itself_up = !is_creation && token == Some(&of);
    // Whoever has found a script's token must not keep a way in after it was revoked.
    let is_script = server.access.password(&account).is_none();
    if !gives_itself_up && (!is_own || is_script || server.access.is_narrow(login)) {
        server.access.may_operate(login, "a token of another account")?;
    }
    // What is made with a token ends with it at the latest.
    let end_of_own = match token.map(|id| server.access.records().get(&records::token(id)).cloned()) {
        Some(Some(Entry::Token { expires_ms, .. })) => expires_ms,
        _ => None,
    };
    if !is_creation {
        let reply = Reply::Done(Done { said: format!("deleted the token {of}") });
        let deleted = vec![(records::token(&of), None), (records::used(&of), None)];
        return decide(call.asker(), deleted, reply);
    }
    if server.access.records().tokens_of(&account).count() >= MAX_TOKENS {
        let message = format!("{account} has {MAX_TOKENS} tokens already; delete those that nobody uses");
        return Err(Refusal::new(Code::TooMany, message));
    }
    let label = short_text(&command.text("label")?.unwrap_or_default(), "a label")?;
    let expires_ms = end(command, "expires", call.batch.now.unix_ms)?;
    let (token, expires_ms) = (new_token()?, expires_ms.into_iter().chain(end_of_own).min());
    let (id, hash) = crate::access::name_token(&token);
    let entry = Entry::Token {
        account: account.clone(),
        hash,
        label,
        expires_ms,
        can: can(command, MAX_TOKEN_RULES)?,
    };
    let reply = Reply::Token(TokenReply { token, id: id.clone(), account });
    decide(call.asker(), vec![(records::token(&id), Some(entry))], reply)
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
    if subject.kind == Kind::Channel && subject.pattern.starts_with('$') {
        return Err(Refusal::new(Code::BadChannel, "channels that start with $ have rules of their own"));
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
        if let Entry::Account { name, role, password } = entry {
            if is_wanted(name) {
                let role = if *role == Role::Admin { "admin" } else { "user" };
                let info =
                    AccountInfo { name: name.clone(), role: role.to_owned(), password: password.is_some() };
                reply.accounts.push(info);
            }
        }
    }
    for (id, entry) in records.all("token/") {
        if let Entry::Token { account, label, expires_ms, can, .. } = entry {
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
    let found = server.hub.clients.find(&name);
    if found.is_empty() {
        let message = format!("no client called {name} is connected to this server; clients lists all");
        return Err(Refusal::new(Code::NoSuchClient, message));
    }
    let reason = if reason.is_empty() { "an admin closed your connection".to_owned() } else { reason };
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
        Err(_) => client_str(&whom).map(str::to_owned),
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
