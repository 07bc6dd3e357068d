//! Commands that manage accounts, tokens, rules and bans.
//!
//! Each command parses its arguments and builds a *plan*: a closure that validates the request and
//! returns the rows to change. [`commit()`] runs the plan and writes the rows in one transaction.

pub(crate) mod admission;
pub(crate) mod commit;
pub(crate) mod enforce;
pub(crate) mod login;
pub(crate) mod ownership;
pub(crate) mod passwords;
pub(crate) mod revocation;
mod rule_warning;

use self::commit::{AclContext, commit, commit_future, commit_then};
use super::context::task::BlockingTask;
use super::context::{
    Call, Caller, Outcome, Result, parse_time, run_incrementally, spawn_then, validate_short_text,
};
use futures::future::OptionFuture;
use hubbub_auth::records::{Account, Ban, Changes, EVERYONE, Role, Token};
use hubbub_auth::rules::sort;
use hubbub_auth::{
    AclCache, OPERATOR_NAME, TokenUsage, hash_password, is_localhost, new_token, token_id_and_hash,
};
use hubbub_hub::quota::memory;
use hubbub_hub::{ANONYMOUS_PREFIX, Credential, Principal, Timestamp};
use hubbub_runtime::rt;
use hubbub_shared::clock;
use hubbub_shared::names::{
    ClientName, fold_case, is_dead_letter_channel, is_system_channel, quote, validate_client_name,
};
use hubbub_shared::protocol::access::{Access, Permission, Rule, Subject, SubjectKind};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::limits::{
    MAX_ACCOUNT_RULES, MAX_INACTIVE_TOKENS, MAX_TOKEN_DEPTH, MAX_TOKEN_RULES, MAX_TOKENS,
    MAX_TOKENS_PER_DAY, MIN_PASSWORD_BYTES,
};
use hubbub_shared::protocol::reply::{
    AccessReply, AccountInfo, BanInfo, DecisionReply, Done, Reply, RuleInfo, TokenInfo, TokenReply,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

/// Maximum password length in bytes. Hashing is not noticeably slower at this length.
const MAX_PASSWORD_BYTES: usize = 1_000;

pub(super) fn text_reply(text: String) -> Reply {
    Reply::Done(Done::new(text))
}

/// Returns a context for rejecting a command early, based on the cache. The command's transaction
/// must repeat the check.
fn cached_context<'a>(call: &'a Call<'_>) -> AclContext<'a> {
    AclContext {
        access: &call.server.access,
        login: call.caller.login.as_deref(),
    }
}

/// Commits a change that only admins may make.
pub(super) fn commit_as_admin(
    call: Call<'_>,
    reply: Reply,
    plan: impl Fn(AclContext<'_>, &AclCache, &mut Changes) -> Result<()> + Send + 'static,
) -> Result<Outcome> {
    let command = call.command.spec.name;
    commit(call.into_context(), reply, move |context| {
        context.access.require_admin(context.login, command)?;
        let mut changes = Changes::default();
        plan(context, &context.access.cache(), &mut changes).map(|()| changes)
    })
}

/// Parses an optional argument as a future time or a duration from now, into milliseconds since the
/// Unix epoch.
pub(super) fn parse_expiry(command: &Command<'_>, name: &str, now_ms: i64) -> Result<Option<i64>> {
    let Some(text) = command.text(name)? else {
        return Ok(None);
    };
    let invalid = || {
        ProtocolError::bad_argument(format!(
            "{name} must be a future time or a duration such as 90d, not {}",
            quote(&text)
        ))
    };
    parse_time(&text, now_ms, 1)
        .filter(|at_ms| *at_ms > now_ms)
        .map(Some)
        .ok_or_else(invalid)
}

/// Parses a list of rules from the argument named `can`, which is either comma-separated text or an
/// array.
fn parse_rules(command: &Command<'_>, max: usize) -> Result<Option<Vec<Rule>>> {
    let words = match command.value("can") {
        // Do not split the text into words, because a channel name may contain spaces.
        Some(hubbub_shared::protocol::command::Value::Text(text)) => vec![text.into()],
        _ => command.words("can")?,
    };
    let texts = words
        .iter()
        .flat_map(|word| word.split(','))
        .filter(|text| !text.is_empty());
    if texts.clone().nth(max).is_some() {
        return Err(too_many_rules(max));
    }

    let mut rules: Vec<Rule> = texts.map(str::parse).collect::<Result<_>>()?;
    if rules.is_empty() && command.value("can").is_some() {
        // An empty list probably comes from an unset variable in a script. Reject it, because the
        // absence of rules means unrestricted access.
        return Err(ProtocolError::bad_argument(
            "can must be one or more rules, such as write=builds.>",
        ));
    }
    sort(&mut rules);
    Ok((!rules.is_empty()).then_some(rules))
}

fn too_many_rules(max: usize) -> ProtocolError {
    ProtocolError::new(
        Code::TooMany,
        format!("at most {max} rules are allowed; combine some with * or >"),
    )
}

/// Checks that `grantee` has at most [`MAX_ACCOUNT_RULES`] rules once `changes` is applied. All
/// rules in `changes` must belong to `grantee`.
fn check_rule_count(cache: &AclCache, grantee: &str, changes: &Changes) -> Result<()> {
    let is_added = |((_, subject), access): &(&(String, Subject), &Option<Access>)| {
        access.is_some() && cache.rule(grantee, subject).is_none()
    };
    let added = changes.rules.iter().filter(is_added).count();
    if added > 0 && cache.rules_of(grantee).len() + added > MAX_ACCOUNT_RULES {
        return Err(too_many_rules(MAX_ACCOUNT_RULES));
    }
    Ok(())
}

fn check_password(password: &str) -> Result<()> {
    if (MIN_PASSWORD_BYTES..=MAX_PASSWORD_BYTES).contains(&password.len()) {
        return Ok(());
    }
    Err(ProtocolError::bad_argument(format!(
        "a password must be {MIN_PASSWORD_BYTES} to {MAX_PASSWORD_BYTES} bytes long"
    )))
}

pub(super) fn find_account<'a>(cache: &'a AclCache, name: &str) -> Result<&'a Account> {
    let not_found = || {
        ProtocolError::new(
            Code::NoSuchClient,
            format!(
                "account {} does not exist; the access command lists accounts",
                quote(name)
            ),
        )
    };
    cache.account(name).ok_or_else(not_found)
}

/// Parses the name of an account. Fails with `bad-name` if it is invalid or reserved.
pub(super) fn parse_account_name(name: &str) -> Result<ClientName> {
    let parsed = ClientName::parse(name)?;
    // The target of a ban is an account or an address, so no name may be both.
    if name.parse::<IpAddr>().is_ok()
        || [EVERYONE, OPERATOR_NAME].contains(&&*fold_case(name))
        || name.starts_with(ANONYMOUS_PREFIX)
    {
        return Err(ProtocolError::new(
            Code::BadName,
            format!("{name} is reserved and cannot be an account name"),
        ));
    }
    Ok(parsed)
}

pub(super) fn account(call: Call<'_>) -> Result<Outcome> {
    let command = call.command;
    let now_ms = call.turn.now.unix_ms;
    let name = parse_account_name(&command.required("name")?)?.to_string();

    let action = command.choice("action", &["add", "change", "delete"])?;
    if action == Some("delete") {
        return commit_as_admin(
            call,
            text_reply(format!("deleted {name}")),
            move |context, cache, changes| {
                find_account(cache, &name)?;
                if !context.access.has_other_admin(&name) && cache.accounts().nth(1).is_some() {
                    let message =
                        format!("{name} is the only admin; make another account an admin first");
                    return Err(ProtocolError::new(Code::NotAllowed, message));
                }
                cache.delete_account(&name, now_ms, changes);
                Ok(())
            },
        );
    }

    let is_new = action == Some("add");
    let role = command.choice("role", &["user", "member", "admin"])?;
    let role = role.and_then(Role::parse);
    let rules = parse_rules(command, MAX_ACCOUNT_RULES)?.unwrap_or_default();
    let reply = text_reply(format!(
        "{} {name}",
        if is_new { "added" } else { "changed" }
    ));
    let plan = move |context: AclContext<'_>, hash: Option<&str>| {
        context
            .access
            .require_admin(context.login, "changing accounts")?;
        let cache = context.access.cache();
        let key = String::from(fold_case(&name));
        let mut changes = Changes::default();
        let mut account = if is_new {
            // Remove any rules or ban that a corrupt database has left under this name.
            cache.delete_account(&name, now_ms, &mut changes);
            changes.names.insert(key.clone(), cache.deleted_ms(&name));
            cache.release_display_name(&name, &mut changes);
            new_account(&cache, &name, now_ms)?
        } else {
            find_account(&cache, &name)?.clone()
        };

        account.role = role.unwrap_or(account.role);
        if account.role != Role::Admin && !context.access.has_other_admin(&name) {
            return Err(ProtocolError::new(
                Code::NotAllowed,
                "the first account must be an admin: add role=admin",
            ));
        }
        changes.rules.extend(
            rules
                .iter()
                .map(|rule| ((key.clone(), rule.subject.clone()), Some(rule.access))),
        );
        check_rule_count(&cache, &name, &changes)?;
        if let Some(hash) = hash {
            set_password(context, &mut account, hash, &mut changes);
        }
        changes.accounts.insert(key, Some(account));
        Ok(changes)
    };

    match command.text("password")? {
        None => commit(call.into_context(), reply, move |context| {
            plan(context, None)
        }),
        Some(password) => commit_with_password(&password, call, reply, move |context, hash| {
            plan(context, Some(hash))
        }),
    }
}

pub(super) fn new_account(cache: &AclCache, name: &str, now_ms: i64) -> Result<Account> {
    let normalize = |name: &str| {
        name.trim_matches(|c: char| c.is_ascii_punctuation())
            .to_ascii_lowercase()
    };
    let normalized = normalize(name);
    if let Some(other) = cache
        .accounts()
        .find(|other| normalize(&other.name) == normalized)
    {
        let message = format!(
            "the account {} has this name or a similar one; choose another, or use account change",
            other.name
        );
        return Err(ProtocolError::new(Code::NameTaken, message));
    }
    Ok(Account {
        name: name.to_owned(),
        role: Role::User,
        password: None,
        serial: fastrand::u64(1..),
        password_version: 0,
        name_reused_ms: cache.deleted_ms(name),
        created_ms: now_ms,
        display_name: None,
    })
}

/// Hashes a password on the worker pool, and then commits the changes that `plan` builds from the
/// hash.
pub(super) fn commit_with_password(
    password: &str,
    call: Call<'_>,
    reply: Reply,
    plan: impl Fn(AclContext<'_>, &str) -> Result<Changes> + Send + Sync + 'static,
) -> Result<Outcome> {
    check_password(password)?;
    let client = call.caller.client()?;
    let password = password.to_owned();
    let task = BlockingTask::start(&call.server.services.pool, client, move || {
        hash_password(&password)
    })?;
    let mut state = Some((reply, plan));
    run_incrementally(call, move |ctx| {
        let hash = task.take()?;
        let (reply, plan) = state.take()?;
        Some(hash.and_then(|hash| commit(ctx, reply, move |context| plan(context, &hash))))
    })
}

/// Sets an account's password.
///
/// A new password normally revokes all tokens that were issued under the old one. If the caller
/// changes its own password, the tokens that it issued to other accounts remain valid.
fn set_password(context: AclContext<'_>, account: &mut Account, hash: &str, changes: &mut Changes) {
    account.set_password(hash.to_owned());
    if !context.is_own_account(&account.name) {
        return;
    }
    for (id, token) in context.access.cache().related_tokens(&account.name) {
        if !context.is_own_account(&token.account) {
            let token = Token {
                issued_by: account.password_principal(),
                ..token.clone()
            };
            changes.tokens.insert(id.to_owned(), Some(token));
        }
    }
}

/// Returns the name of the caller's account.
fn account_name(caller: &Caller) -> Option<Arc<str>> {
    Some(caller.principal().account()?.name.as_ref().into())
}

pub(super) fn password(call: Call<'_>) -> Result<Outcome> {
    let no_account = || {
        ProtocolError::denied(
            DenialReason::LoginRequired,
            "this command requires an account; log in first",
        )
    };
    let name = account_name(call.caller).ok_or_else(no_account)?;
    if !matches!(
        call.caller.principal(),
        Principal::Account(_, Credential::Password(_))
    ) {
        return Err(ProtocolError::denied(
            DenialReason::LoginRequired,
            "log in with your password to change it",
        ));
    }
    let password = call.command.required("password")?;

    commit_with_password(
        &password,
        call,
        text_reply("changed your password".to_owned()),
        move |context, hash| {
            let mut account = find_account(&context.access.cache(), &name)?.clone();
            let mut changes = Changes::default();
            set_password(context, &mut account, hash, &mut changes);
            changes
                .accounts
                .insert(fold_case(&name).into(), Some(account));
            Ok(changes)
        },
    )
}

pub(super) fn token(call: Call<'_>) -> Result<Outcome> {
    // The argument `of` is the account for `create`, and the token for `delete`.
    let target = call.command.required("of")?;
    match call.command.choice("action", &["create", "delete"])? {
        Some("create") => create_token(call, &target),
        // A token can be identified by its secret instead of its id.
        _ if target.starts_with("tk_") => delete_token(call, token_id_and_hash(&target).0),
        _ => delete_token(call, target.into_owned()),
    }
}

/// Checks that the caller may create and delete an account's tokens.
///
/// Restricted tokens and accounts without a password are meant for scripts, so they may not manage
/// even their own tokens.
fn authorize_token_management(context: AclContext<'_>, account: &str) -> Result<()> {
    let AclContext { access, login } = context;
    let is_own = context.is_own_account(account);
    if is_own && access.password_hash(account).is_some() && !access.is_restricted(login) {
        return Ok(());
    }
    let action = if is_own {
        "managing tokens with a restricted token or without a password"
    } else {
        "managing another account's tokens"
    };
    access.require_admin(login, action)
}

fn create_token(call: Call<'_>, name: &str) -> Result<Outcome> {
    authorize_token_management(cached_context(&call), name)?;
    let server = call.server;
    let command = call.command;
    let now = call.turn.now;
    let stored_name = server
        .access
        .cache()
        .account(name)
        .map(|account| account.name.clone());
    let name = stored_name.unwrap_or_else(|| name.to_owned());
    let label = validate_short_text(&command.text("label")?.unwrap_or_default(), "a label")?;
    // A stolen token must not be exchanged for one that lasts longer.
    let expires_ms = parse_expiry(command, "expires", now.unix_ms)?
        .into_iter()
        .chain(server.access.token_expiry(call.caller.principal()))
        .min();
    let restrictions = parse_rules(command, MAX_TOKEN_RULES)?;
    let secret = new_token()?;
    let (id, hash) = token_id_and_hash(&secret);
    let reply = Reply::Token(TokenReply {
        token: secret,
        id: id.clone(),
        account: name.clone(),
        expires_at: expires_ms.map(|at_ms| Timestamp::from_unix_ms(at_ms).to_string()),
    });

    let namespace = call.caller.principal().namespace();
    let is_limited = !server.access.is_admin(call.caller.login.as_deref());
    if is_limited && !server.token_quota.consume(&namespace, 1, now.instant) {
        let message = format!(
            "an account may create at most {MAX_TOKENS_PER_DAY} tokens per day; reuse an existing \
             token"
        );
        return Err(ProtocolError::new(Code::TooMany, message));
    }

    let plan = move |context: AclContext<'_>| {
        authorize_token_management(context, &name)?;
        let cache = context.access.cache();
        let issuer = context.principal();
        let account = find_account(&cache, &name)?;
        let TokenUsage {
            usable,
            bytes,
            prunable,
        } = cache.token_usage(&name, now.unix_ms);
        if usable >= MAX_TOKENS {
            let message = format!("{name} already has {MAX_TOKENS} tokens; delete unused ones");
            return Err(ProtocolError::new(Code::TooMany, message));
        }
        if cache.issuers(issuer).count() > MAX_TOKEN_DEPTH {
            let message = format!(
                "a chain of tokens may be at most {MAX_TOKEN_DEPTH} long; log in with a password \
                 to create a token"
            );
            return Err(ProtocolError::new(Code::TooMany, message));
        }

        let token = Token {
            account: account.name.clone(),
            hash: hash.clone(),
            label: label.clone(),
            expires_ms,
            restrictions: restrictions.clone(),
            serial: account.serial,
            issued_by: issuer.clone(),
            logged_out: false,
            created_ms: now.unix_ms,
        };
        if !memory::may_hold(bytes + token.memory_size()) {
            return Err(memory::exhausted_error());
        }
        let excess = prunable.len().saturating_sub(MAX_INACTIVE_TOKENS);
        let pruned = &prunable[..excess];
        let deletions = pruned.iter().map(|id| (id.clone(), None));
        Ok(Changes {
            tokens: deletions.chain([(id.clone(), Some(token))]).collect(),
            pruned_tokens: pruned.iter().cloned().collect(),
            ..Changes::default()
        })
    };
    commit_then(call.into_context(), plan, move |ctx, result| {
        if is_limited && result.is_err() {
            ctx.server.token_quota.refund(&namespace, 1);
        }
        result.map(|_| Outcome::Reply(reply))
    })
}

fn delete_token(call: Call<'_>, id: String) -> Result<Outcome> {
    if *call.caller.principal() == Principal::Anonymous {
        return Err(ProtocolError::denied(
            DenialReason::LoginRequired,
            "log in to delete a token",
        ));
    }
    commit(
        call.into_context(),
        text_reply(format!("deleted the token {id}")),
        move |context| {
            let not_found = || {
                ProtocolError::bad_argument(format!(
                    "token {} does not exist; the access command lists tokens",
                    quote(&id)
                ))
            };
            let token = context
                .access
                .cache()
                .token(&id)
                .cloned()
                .ok_or_else(not_found)?;
            let is_logout = context.principal().token() == Some(&id);
            if !is_logout {
                authorize_token_management(context, &token.account)?;
            }

            // A session token is marked as logged out instead of being deleted, so that the
            // messages scheduled with it remain valid.
            let token = (is_logout && token.is_session()).then_some(Token {
                logged_out: true,
                ..token
            });
            Ok(Changes {
                tokens: [(id.clone(), token)].into(),
                ..Changes::default()
            })
        },
    )
}

pub(super) fn allow(call: Call<'_>) -> Result<Outcome> {
    let access = call.command.required("access")?;
    let access = if access.eq_ignore_ascii_case("default") {
        None
    } else {
        Some(access.parse()?)
    };
    set_rule(call, access)
}

pub(super) fn deny(call: Call<'_>) -> Result<Outcome> {
    set_rule(call, Some(Access::None))
}

fn set_rule(call: Call<'_>, access: Option<Access>) -> Result<Outcome> {
    // `who` is the protocol's name for the grantee.
    let grantee = call.command.required("who")?.into_owned();
    let subject = call.command.required("subject")?.parse::<Subject>()?;
    if subject.kind == SubjectKind::Channel
        && is_system_channel(&subject.pattern)
        && !is_dead_letter_channel(&subject.pattern)
    {
        let message = "rules cannot apply to channels that start with $, except those below $dead";
        return Err(ProtocolError::new(Code::BadChannel, message));
    }
    // Reject MQTT's `+` wildcard, which would be taken literally. The rule would then match
    // nothing, and a denial would silently have no effect.
    if access.is_some() && subject.pattern.split(['.', '/']).any(|level| level == "+") {
        return Err(ProtocolError::new(
            Code::BadChannel,
            "rules do not use MQTT wildcards; write a/+/# as a.*.>",
        ));
    }

    let summary = hubbub_shared::protocol::access::describe_change(&grantee, &subject, access);
    let command = call.command.spec.name;
    let rule = (grantee.clone(), subject.clone());
    let plan = move |context: AclContext<'_>| {
        context.access.require_admin(context.login, command)?;
        let (grantee, subject) = &rule;
        let cache = context.access.cache();
        if !grantee.eq_ignore_ascii_case(EVERYONE) {
            find_account(&cache, grantee)?;
        }
        let changes = Changes {
            rules: [((fold_case(grantee).into(), subject.clone()), access)].into(),
            ..Changes::default()
        };
        check_rule_count(&cache, grantee, &changes).map(|()| changes)
    };

    let ctx = call.into_context();
    let committed = commit_future(&ctx, Box::new(plan))?;
    let acl = ctx.server.access.clone();
    let login = ctx.caller.login.clone();
    let warning = async move {
        let consequences = committed.await?;
        // The check may evaluate the rules of every account.
        let check =
            move || rule_warning::check(&acl, login.as_deref(), &grantee, &subject, access?);
        let warnings = rt::unblock(check).await.into_iter().chain(consequences);
        Ok(warnings.reduce(|first, second| format!("{first}; {second}")))
    };
    spawn_then(ctx, warning, |_, warning: Result<_>| {
        Ok(Outcome::Reply(Reply::Done(Done {
            summary,
            warning: warning?,
        })))
    })
}

/// Sets the welcome message that new clients receive on all servers.
pub(super) fn set_server_welcome(call: Call<'_>, text: String, reply: Reply) -> Result<Outcome> {
    call.server.access.require_admin(
        call.caller.login.as_deref(),
        "setting the server's welcome message",
    )?;
    commit_as_admin(call, reply, move |_, _, changes| {
        changes.welcome = Some(text.clone());
        Ok(())
    })
}

pub(super) fn access(call: Call<'_>) -> Result<Outcome> {
    let Call {
        server, command, ..
    } = call;
    let login = call.caller.login.as_deref();
    let own_account = account_name(call.caller);
    let grantee = command.text("who")?.or_else(|| match &own_account {
        // For non-admins, default to the caller's own account.
        Some(account) if !server.access.is_admin(login) => Some(Cow::Owned(account.to_string())),
        _ => None,
    });

    let is_own = grantee.is_some()
        && own_account
            .as_deref()
            .zip(grantee.as_deref())
            .is_some_and(|(a, b)| a.eq_ignore_ascii_case(b));
    if !is_own {
        server
            .access
            .require_admin(login, "viewing the permissions of other accounts")?;
    }
    if let Some(grantee) = grantee
        .as_deref()
        .filter(|grantee| !grantee.eq_ignore_ascii_case(EVERYONE))
    {
        find_account(&server.access.cache(), grantee)?;
    }

    // `right` is the protocol's name for the permission to check.
    let Some(permission) = command.text("right")? else {
        return list_access(call, grantee.map(Cow::into_owned));
    };
    let permission = match permission.parse::<Access>()? {
        Access::Read => Permission::Read,
        Access::Write => Permission::Write,
        _ => return Err(ProtocolError::bad_argument("right must be read or write")),
    };
    let subject: Subject = command.required("subject")?.parse()?;
    let (allowed, reason) = server.access.explain(
        grantee.as_deref().unwrap_or(EVERYONE),
        permission,
        &subject,
        call.turn.now.unix_ms,
    );
    Ok(Outcome::Reply(Reply::Decision(DecisionReply {
        allowed,
        reason,
    })))
}

/// Lists the accounts, tokens, bans and rules of one account, or all of them if `account` is
/// `None`.
fn list_access(call: Call<'_>, account: Option<String>) -> Result<Outcome> {
    let server = call.server;
    let engine = server.engine.clone();
    let acl = server.acl.clone();
    let access = server.access.clone();
    let tenant = server.tenant_of(call.caller).id;
    let is_admin = access.is_admin(call.caller.login.as_deref());
    let listing = async move {
        let (last_used, authors) = futures::join!(
            acl.token_last_used(&engine, tenant, account.clone()),
            OptionFuture::from(is_admin.then(|| acl.authors(&engine, tenant))),
        );
        rt::unblock(move || build_list(&access, account.as_deref(), &last_used, authors.as_ref()))
            .await
    };
    spawn_then(call.into_context(), listing, |_, reply| {
        Ok(Outcome::Reply(reply))
    })
}

/// Builds the reply to `access`. `authors` is `None` if the caller may not see who made the entries.
fn build_list(
    access: &hubbub_auth::AccessControl,
    account: Option<&str>,
    last_used: &HashMap<String, i64>,
    authors: Option<&BTreeMap<String, String>>,
) -> Reply {
    let is_included =
        |grantee: &str| account.is_none_or(|account| account.eq_ignore_ascii_case(grantee));
    let format_time = |at_ms: i64| Timestamp::from_unix_ms(at_ms).to_string();
    let cache = access.cache();
    let author = |object: String| authors?.get(&object).cloned();
    let mut reply = AccessReply::default();

    for Account {
        name,
        role,
        password,
        ..
    } in cache.accounts().filter(|entry| is_included(&entry.name))
    {
        let role = role.as_str().to_owned();
        reply.accounts.push(AccountInfo {
            name: name.clone(),
            role,
            password: password.is_some(),
        });
    }
    for (id, token) in cache
        .tokens()
        .filter(|(_, token)| !token.logged_out && is_included(&token.account))
    {
        reply.tokens.push(TokenInfo {
            id: id.to_owned(),
            account: token.account.clone(),
            label: token.label.clone(),
            restrictions: token.restrictions.clone(),
            expires_at: token.expires_ms.map(format_time),
            used_at: last_used.get(id).copied().map(format_time),
            by: authors
                .and(token.issued_by.account())
                .map(|issuer| issuer.name.to_string()),
        });
    }
    let now_ms = clock::unix_ms();
    for (target, Ban { until_ms, reason }) in cache.bans() {
        if !is_included(target) || cache.check_not_banned(target, now_ms).is_ok() {
            continue;
        }
        reply.bans.push(BanInfo {
            target: target.to_owned(),
            by: author(format!("ban/{target}")),
            until: until_ms.map(format_time),
            reason: reason.clone(),
        });
    }

    let to_info = |(grantee, rule): (String, Rule)| RuleInfo {
        by: author(format!("rule/{}/{}", fold_case(&grantee), rule.subject)),
        who: grantee,
        access: rule.access,
        subject: rule.subject.to_string(),
    };
    reply.rules = access
        .list_rules(account)
        .into_iter()
        .map(to_info)
        .collect();
    Reply::Access(Box::new(reply))
}

/// Parses the target of a ban, which is an IP address or an account name.
fn parse_ban_target(command: &Command<'_>) -> Result<String> {
    let target = command.required("target")?;
    match target.parse::<IpAddr>() {
        Ok(addr) => Ok(addr.to_canonical().to_string()),
        Err(_) => validate_client_name(&target)
            .map(str::to_owned)
            .map_err(|_| {
                ProtocolError::new(
                    Code::BadName,
                    format!(
                        "{} is neither an account nor a single IP address",
                        quote(&target)
                    ),
                )
            }),
    }
}

pub(super) fn ban(call: Call<'_>) -> Result<Outcome> {
    let target = parse_ban_target(call.command)?;
    if account_name(call.caller).is_some_and(|account| account.eq_ignore_ascii_case(&target)) {
        return Err(ProtocolError::bad_argument("you cannot ban yourself"));
    }
    let own_addr = call.caller.client()?.ip().to_canonical();
    let is_protected = |addr: IpAddr| is_localhost(addr) || addr == own_addr;
    if target.parse().is_ok_and(is_protected) {
        let message = format!(
            "banning {target} would lock out you or the operator; ban an account or a different \
             address"
        );
        return Err(ProtocolError::bad_argument(message));
    }

    let reason = validate_short_text(
        &call.command.text("reason")?.unwrap_or_default(),
        "a reason",
    )?;
    let until_ms = parse_expiry(call.command, "for", call.turn.now.unix_ms)?;
    let until = until_ms.map_or_else(
        || "indefinitely".to_owned(),
        |at_ms| format!("until {}", Timestamp::from_unix_ms(at_ms)),
    );
    commit_as_admin(
        call,
        text_reply(format!("banned {target} {until}")),
        move |_, cache, changes| {
            // Only addresses and accounts can be banned, because an anonymous client could
            // reconnect under another name.
            if target.parse::<IpAddr>().is_err() {
                find_account(cache, &target)?;
            }
            changes.bans.insert(
                fold_case(&target).into(),
                Some(Ban {
                    until_ms,
                    reason: reason.clone(),
                }),
            );
            Ok(())
        },
    )
}

pub(super) fn unban(call: Call<'_>) -> Result<Outcome> {
    let target = parse_ban_target(call.command)?;
    commit_as_admin(
        call,
        text_reply(format!("unbanned {target}")),
        move |_, cache, changes| {
            if cache.ban(&target).is_none() {
                return Err(ProtocolError::bad_argument(format!(
                    "{target} is not banned"
                )));
            }
            changes.bans.insert(fold_case(&target).into(), None);
            Ok(())
        },
    )
}
