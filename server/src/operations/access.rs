//! Commands about accounts, tokens, rules and bans. Each parses its arguments, and returns a plan that [`commit`] validates
//! and writes in one transaction.

use super::acl_change::{commit, commit_then, Context};
use super::context::{done, in_parts, later, moment, short_text, Call, Caller, Outcome, Result};
use super::slow::Slow;
use crate::access::records::{Account, Ban, Changes, Role, Token, EVERYONE};
use crate::access::rules::sort;
use crate::access::{hash_password, is_localhost, name_token, new_token, AclCache, TokenUsage};
use crate::logging::audit;
use crate::rt;
use hubbub_hub::{memory, Client, Credential, Farewell, Principal, Stamp, UNNAMED};
use hubbub_shared::access::{Access, Kind, Right, Rule, Subject};
use hubbub_shared::command::Command;
use hubbub_shared::limits::{
    MAX_ACCOUNT_RULES, MAX_INACTIVE_TOKENS, MAX_TOKENS, MAX_TOKENS_PER_DAY, MAX_TOKEN_DEPTH, MAX_TOKEN_RULES,
    MIN_PASSWORD,
};
use hubbub_shared::names::{client_str, fold, is_dead, is_hubs_own, quote, ClientName};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{
    AccessReply, AccountInfo, BanInfo, DecisionReply, Done, Reply, RuleInfo, TokenInfo, TokenReply,
};
use std::borrow::Cow;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The longest password. A guess: hashing takes as long for this.
const MAX_PASSWORD: usize = 1_000;

fn said(said: String) -> Reply {
    Reply::Done(Done { said })
}

/// Returns the cached state, to refuse a command early. Its transaction checks again.
fn cached<'a>(call: &'a Call<'_>) -> Context<'a> {
    Context { access: &call.server.access, login: call.caller.login.as_deref() }
}

/// Commits a change that only admins may make.
fn commit_as_admin(
    call: Call<'_>,
    reply: Reply,
    plan: impl Fn(Context<'_>, &AclCache, &mut Changes) -> Result<()> + Send + 'static,
) -> Result<Outcome> {
    let command = call.command.verb.name;
    commit(call.asker(), reply, move |context| {
        context.access.may_operate(context.login, command)?;
        let mut changes = Changes::default();
        plan(context, &context.access.records(), &mut changes).map(|()| changes)
    })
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
    let words = match command.value("can") {
        // A channel name may contain spaces.
        Some(hubbub_shared::command::Value::Text(text)) => vec![text.into()],
        _ => command.words("can")?,
    };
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

/// Checks that `who` stays within [`MAX_ACCOUNT_RULES`] after `changes`, which have rules for nobody else.
fn check_rule_count(cache: &AclCache, who: &str, changes: &Changes) -> Result<()> {
    let is_added = |((_, subject), access): &(&(String, Subject), &Option<Access>)| {
        access.is_some() && cache.rule(who, subject).is_none()
    };
    let added = changes.rules.iter().filter(is_added).count();
    if added > 0 && cache.rules_of(who).len() + added > MAX_ACCOUNT_RULES {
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

fn existing<'a>(cache: &'a AclCache, name: &str) -> Result<&'a Account> {
    let missing =
        || Refusal::new(Code::NoSuchClient, format!("there is no account {}; access lists all", quote(name)));
    cache.account(name).ok_or_else(missing)
}

pub(super) fn account(call: Call<'_>) -> Result<Outcome> {
    let (command, now_ms) = (call.command, call.batch.now.unix_ms);
    let name = command.required("name")?.into_owned();
    ClientName::parse(&name)?;
    if name.eq_ignore_ascii_case(EVERYONE) || name.starts_with(UNNAMED) {
        return Err(Refusal::new(Code::BadName, format!("an account cannot be called {name}")));
    }
    let action = command.choice("action", &["add", "change", "delete"])?;
    if action == Some("delete") {
        return commit_as_admin(call, said(format!("deleted {name}")), move |context, cache, changes| {
            existing(cache, &name)?;
            if !context.access.has_admin_beside(&name) && cache.accounts().nth(1).is_some() {
                let message = format!("{name} is the only admin; make somebody else an admin first");
                return Err(Refusal::new(Code::NotAllowed, message));
            }
            cache.delete_account(&name, now_ms, changes);
            Ok(())
        });
    }

    let is_new = action == Some("add");
    let role = command.choice("role", &["user", "admin"])?;
    let role = role.map(|role| if role == "admin" { Role::Admin } else { Role::User });
    let rules = can(command, MAX_ACCOUNT_RULES)?.unwrap_or_default();
    let reply = said(format!("{} {name}", if is_new { "added" } else { "changed" }));
    let plan = move |context: Context<'_>, hash: Option<&str>| {
        context.access.may_operate(context.login, "changing accounts")?;
        let (cache, key) = (context.access.records(), String::from(fold(&name)));
        let mut changes = Changes::default();
        let mut account = if is_new {
            // A damaged database may have rules and a ban without their account.
            cache.delete_account(&name, now_ms, &mut changes);
            changes.names.insert(key.clone(), cache.deleted_ms(&name));
            new_account(&cache, &name, now_ms)?
        } else {
            existing(&cache, &name)?.clone()
        };

        account.role = role.unwrap_or(account.role);
        if account.role == Role::User && !context.access.has_admin_beside(&name) {
            return Err(Refusal::new(Code::NotAllowed, "the first account must be an admin: add role=admin"));
        }
        changes
            .rules
            .extend(rules.iter().map(|rule| ((key.clone(), rule.subject.clone()), Some(rule.access))));
        check_rule_count(&cache, &name, &changes)?;
        if let Some(hash) = hash {
            set_password(context, &mut account, hash, &mut changes);
        }
        changes.accounts.insert(key, Some(account));
        Ok(changes)
    };
    match command.text("password")? {
        None => commit(call.asker(), reply, move |context| plan(context, None)),
        Some(password) => {
            with_password(&password, call, reply, move |context, hash| plan(context, Some(hash)))
        }
    }
}

fn new_account(cache: &AclCache, name: &str, now_ms: i64) -> Result<Account> {
    let bare = |name: &str| name.trim_matches(|c: char| c.is_ascii_punctuation()).to_ascii_lowercase();
    let wanted = bare(name);
    if let Some(other) = cache.accounts().find(|other| bare(&other.name) == wanted) {
        let message = format!(
            "the account {} has this name or a similar one; choose another, or use account change",
            other.name
        );
        return Err(Refusal::new(Code::NameTaken, message));
    }
    Ok(Account {
        name: name.to_owned(),
        role: Role::User,
        password: None,
        serial: fastrand::u64(1..),
        password_version: 0,
        name_reused_ms: cache.deleted_ms(name),
        created_ms: now_ms,
    })
}

/// Hashes a password on the worker pool, and then commits the changes that `plan` makes with the hash.
fn with_password(
    password: &str,
    call: Call<'_>,
    reply: Reply,
    plan: impl Fn(Context<'_>, &str) -> Result<Changes> + Send + Sync + 'static,
) -> Result<Outcome> {
    check_password(password)?;
    let (client, password) = (call.caller.client()?, password.to_owned());
    let slow = Slow::start(&call.server.services.pool, client, move || hash_password(&password))?;
    let mut rest = Some((reply, plan));
    in_parts(call, move |asker| {
        let hash = slow.take()?;
        let (reply, plan) = rest.take()?;
        Some(hash.and_then(|hash| commit(asker, reply, move |context| plan(context, &hash))))
    })
}

/// Sets an account's password. If it is the caller's own, the tokens that it issued to other accounts stay valid.
fn set_password(context: Context<'_>, account: &mut Account, hash: &str, changes: &mut Changes) {
    account.set_password(hash.to_owned());
    if !context.is_own(&account.name) {
        return;
    }
    for (id, token) in context.access.records().related_tokens(&account.name) {
        if !context.is_own(&token.account) {
            let token = Token { issued_by: Some(account.password_principal()), ..token.clone() };
            changes.tokens.insert(id.to_owned(), Some(token));
        }
    }
}

/// The caller's own account.
fn own(caller: &Caller) -> Option<Arc<str>> {
    Some(caller.principal().account()?.name.as_ref().into())
}

pub(super) fn password(call: Call<'_>) -> Result<Outcome> {
    let nobody = || Refusal::new(Code::NotAllowed, "you have no account; log in first");
    let name = own(call.caller).ok_or_else(nobody)?;
    if !matches!(call.caller.principal(), Principal::Account(_, Credential::Password(_))) {
        return Err(Refusal::new(Code::NotAllowed, "log in with your password to change it"));
    }
    let password = call.command.required("password")?;
    with_password(&password, call, said("changed your password".to_owned()), move |context, hash| {
        let (mut account, mut changes) =
            (existing(&context.access.records(), &name)?.clone(), Changes::default());
        set_password(context, &mut account, hash, &mut changes);
        changes.accounts.insert(fold(&name).into(), Some(account));
        Ok(changes)
    })
}

pub(super) fn token(call: Call<'_>) -> Result<Outcome> {
    let of = call.command.required("of")?;
    match call.command.choice("action", &["create", "delete"])? {
        Some("create") => create_token(call, &of),
        // A token can be named by its secret instead of its id.
        _ if of.starts_with("tk_") => delete_token(call, name_token(&of).0),
        _ => delete_token(call, of.into_owned()),
    }
}

/// Checks that the caller may create and delete an account's tokens. Narrow tokens, and those of an account without a
/// password, may not: they belong to scripts.
fn may_manage_tokens(context: Context<'_>, account: &str) -> Result<()> {
    let (Context { access, login }, is_own) = (context, context.is_own(account));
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
    may_manage_tokens(cached(&call), name)?;
    let (server, command, now) = (call.server, call.command, call.batch.now);
    let spelled = server.access.records().account(name).map(|account| account.name.clone());
    let name = spelled.unwrap_or_else(|| name.to_owned());
    let label = short_text(&command.text("label")?.unwrap_or_default(), "a label")?;
    let (expires_ms, can) = (end(command, "expires", now.unix_ms)?, can(command, MAX_TOKEN_RULES)?);
    let secret = new_token()?;
    let (id, hash) = name_token(&secret);
    let reply = Reply::Token(TokenReply { token: secret, id: id.clone(), account: name.clone() });

    let namespace = call.caller.principal().namespace();
    let is_limited = !server.access.is_admin(call.caller.login.as_deref());
    if is_limited && !server.token_quota.consume(&namespace, 1, now.instant) {
        let message = format!("an account may create {MAX_TOKENS_PER_DAY} tokens a day; reuse one");
        return Err(Refusal::new(Code::TooMany, message));
    }

    let plan = move |context: Context<'_>| {
        may_manage_tokens(context, &name)?;
        let (cache, issuer) = (context.access.records(), context.principal());
        let account = existing(&cache, &name)?;
        let TokenUsage { usable, bytes, prunable } = cache.token_usage(&name, now.unix_ms);
        if usable >= MAX_TOKENS {
            let message = format!("{name} has {MAX_TOKENS} tokens already; delete those that nobody uses");
            return Err(Refusal::new(Code::TooMany, message));
        }
        if cache.issuers(issuer).count() > MAX_TOKEN_DEPTH {
            let message = format!(
                "a chain of tokens may be {MAX_TOKEN_DEPTH} long; log in with a password to create one"
            );
            return Err(Refusal::new(Code::TooMany, message));
        }

        let token = Token {
            account: account.name.clone(),
            hash: hash.clone(),
            label: label.clone(),
            expires_ms: expires_ms.into_iter().chain(context.access.expiry(issuer)).min(),
            can: can.clone(),
            serial: account.serial,
            issued_by: Some(issuer.clone()),
            logged_out: false,
            created_ms: now.unix_ms,
        };
        if !memory::may_hold(bytes + token.bytes()) {
            return Err(memory::refusal());
        }
        let excess = prunable.len().saturating_sub(MAX_INACTIVE_TOKENS);
        let pruned = prunable.into_iter().take(excess).map(|id| (id, None));
        Ok(Changes { tokens: pruned.chain([(id.clone(), Some(token))]).collect(), ..Changes::default() })
    };
    commit_then(call.asker(), plan, move |asker, result| {
        if is_limited && result.is_err() {
            asker.server.token_quota.refund(&namespace, 1);
        }
        result.map(|()| Outcome::Reply(reply))
    })
}

fn delete_token(call: Call<'_>, id: String) -> Result<Outcome> {
    if *call.caller.principal() == Principal::Anonymous {
        return Err(Refusal::new(Code::NotAllowed, "log in to delete a token"));
    }
    commit(call.asker(), said(format!("deleted the token {id}")), move |context| {
        let missing = || Refusal::bad_argument(format!("there is no token {}; access lists all", quote(&id)));
        let token = context.access.records().token(&id).cloned().ok_or_else(missing)?;
        let is_logout = context.principal().token() == Some(&id);
        if !is_logout {
            may_manage_tokens(context, &token.account)?;
        }

        let token = (is_logout && token.is_session()).then_some(Token { logged_out: true, ..token });
        Ok(Changes { tokens: [(id.clone(), token)].into(), ..Changes::default() })
    })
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
    let who = call.command.required("who")?.into_owned();
    let subject = call.command.required("subject")?.parse::<Subject>()?;
    if subject.kind == Kind::Channel && is_hubs_own(&subject.pattern) && !is_dead(&subject.pattern) {
        let message = "of the channels that start with $, only those below $dead can have rules";
        return Err(Refusal::new(Code::BadChannel, message));
    }
    // Such a rule would match no topic, so a denial would fail open.
    if access.is_some() && subject.pattern.split(['.', '/']).any(|level| level == "+") {
        return Err(Refusal::new(Code::BadChannel, "that is how MQTT writes it; a/+/# is a.*.> here"));
    }
    let text = hubbub_shared::access::describe_change(&who, &subject, access);
    commit_as_admin(call, said(text), move |_, cache, changes| {
        if !who.eq_ignore_ascii_case(EVERYONE) {
            existing(cache, &who)?;
        }
        changes.rules.insert((fold(&who).into(), subject.clone()), access);
        check_rule_count(cache, &who, changes)
    })
}

/// Sets the text that greets new clients on all servers.
pub(super) fn set_server_welcome(call: Call<'_>, text: String, reply: Reply) -> Result<Outcome> {
    call.server.access.may_operate(call.caller.login.as_deref(), "the server's welcome")?;
    commit_as_admin(call, reply, move |_, _, changes| {
        changes.welcome = Some(text.clone());
        Ok(())
    })
}

pub(super) fn access(call: Call<'_>) -> Result<Outcome> {
    let Call { server, command, .. } = call;
    let login = call.caller.login.as_deref();
    let own = own(call.caller);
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
        existing(&server.access.records(), who)?;
    }
    let Some(right) = command.text("right")? else { return list(call, who.map(Cow::into_owned)) };
    let right = match right.parse::<Access>()? {
        Access::Read => Right::Read,
        Access::Write => Right::Write,
        _ => return Err(Refusal::bad_argument("ask about read or write")),
    };
    let subject: Subject = command.required("subject")?.parse()?;
    let (allowed, why) = server.access.why(who.as_deref().unwrap_or(EVERYONE), right, &subject);
    Ok(Outcome::Reply(Reply::Decision(DecisionReply { allowed, why })))
}

/// Lists the accounts, tokens, bans and rules of everybody, or of one account.
fn list(call: Call<'_>, of: Option<String>) -> Result<Outcome> {
    let server = call.server;
    let (engine, acl, access) = (server.engine().ok().cloned(), server.acl.clone(), server.access.clone());
    let tenant = server.tenant_of(call.caller).id;
    let listed = async move {
        let uses = match engine {
            Some(engine) => acl.uses(&engine, tenant, of.clone()).await,
            None => HashMap::new(),
        };
        rt::unblock(move || describe(&access, of.as_deref(), &uses)).await
    };
    later(call.asker(), listed, |_, reply| Ok(Outcome::Reply(reply)))
}

fn describe(access: &crate::access::Access, of: Option<&str>, uses: &HashMap<String, i64>) -> Reply {
    let is_wanted = |who: &str| of.is_none_or(|of| of.eq_ignore_ascii_case(who));
    let time = |at_ms: i64| Stamp::of(at_ms).to_string();
    let cache = access.records();
    let mut reply = AccessReply::default();
    for Account { name, role, password, .. } in cache.accounts().filter(|account| is_wanted(&account.name)) {
        let role = role.as_str().to_owned();
        reply.accounts.push(AccountInfo { name: name.clone(), role, password: password.is_some() });
    }
    for (id, token) in cache.tokens().filter(|(_, token)| !token.logged_out && is_wanted(&token.account)) {
        reply.tokens.push(TokenInfo {
            id: id.to_owned(),
            account: token.account.clone(),
            label: token.label.clone(),
            can: token.can.clone(),
            expires_at: token.expires_ms.map(time),
            used_at: uses.get(id).copied().map(time),
        });
    }
    for (whom, Ban { until_ms, reason }) in cache.bans().filter(|(whom, _)| is_wanted(whom)) {
        reply.bans.push(BanInfo { whom: whom.to_owned(), until: until_ms.map(time), reason: reason.clone() });
    }
    let rule = |(who, rule): (String, Rule)| RuleInfo {
        who,
        access: rule.access,
        subject: rule.subject.to_string(),
    };
    reply.rules = access.rules_for(of).into_iter().map(rule).collect();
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
    let reason = short_text(&call.command.text("reason")?.unwrap_or_default(), "a reason")?;
    let until_ms = end(call.command, "for", call.batch.now.unix_ms)?;
    let until =
        until_ms.map_or_else(|| "until unban".to_owned(), |at_ms| format!("until {}", Stamp::of(at_ms)));
    commit_as_admin(call, said(format!("banned {whom} {until}")), move |_, cache, changes| {
        // Only addresses and accounts can be banned: others come back under another name.
        if whom.parse::<IpAddr>().is_err() {
            existing(cache, &whom)?;
        }
        changes.bans.insert(fold(&whom).into(), Some(Ban { until_ms, reason: reason.clone() }));
        Ok(())
    })
}

pub(super) fn unban(call: Call<'_>) -> Result<Outcome> {
    let whom = banned(call.command)?;
    commit_as_admin(call, said(format!("{whom} may come back")), move |_, cache, changes| {
        if cache.ban(&whom).is_none() {
            return Err(Refusal::bad_argument(format!("{whom} is not banned")));
        }
        changes.bans.insert(fold(&whom).into(), None);
        Ok(())
    })
}
