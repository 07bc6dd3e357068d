//! Commands that manage accounts, tokens, rules and bans.
//!
//! Each command parses its arguments and builds a *plan*: a closure that validates the request and
//! records the rows to change. [`OwnedCall::change_acl`] runs the plan in a transaction.

mod admission;
pub(crate) mod commit;
pub mod db;
mod enforce;
pub(crate) mod invitations;
pub(crate) mod login;
pub(crate) mod oidc;
pub(crate) mod ownership;
pub(crate) mod passwords;
mod report;
pub(crate) mod revocation;
mod rule_warning;
pub(crate) mod second_factor;
mod setup;
pub(crate) mod setup_key;
pub(crate) mod sso;
pub(crate) mod state;
pub(crate) mod sync;
pub(crate) mod tasks;

pub(crate) use report::by_other;

use self::commit::done;
use self::db::acl::LastUse;
use crate::context::task::BlockingTask;
use crate::context::{OwnedCall, Result, Server, parse_time, short_text};
use crate::paging::arguments;
use futures::future::OptionFuture;
use hubbub_auth::records::{Account, AclChanges, Ban, EVERYONE, Role, Token};
use hubbub_auth::rules::sort;
use hubbub_auth::{
    AclCache, OPERATOR_NAME, constant_time_eq, hash_password, is_localhost, new_token,
    token_id_and_hash,
};
use hubbub_broker::quota::memory;
use hubbub_broker::{ANONYMOUS_PREFIX, Credential, Principal};
use hubbub_net::rt;
use hubbub_shared::datetime::Tense;
use hubbub_shared::names::{
    ClientName, fold_case, is_dead_letter_channel, is_system_channel, quote, validate_client_name,
};
use hubbub_shared::protocol::access::{
    Access, Permission, Rule, Subject, SubjectKind, TOKEN_PREFIX, describe_change, may_be_secret,
    validate_secret,
};
use hubbub_shared::protocol::command::{Command, Value};
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::feedback::{Feedback, WarningCode};
use hubbub_shared::protocol::limits::{
    MAX_ACCOUNT_RULES, MAX_INACTIVE_TOKENS, MAX_PEOPLE_CHANGES_PER_DAY, MAX_SSO_TOKEN_TTL,
    MAX_TOKEN_RULES, MAX_TOKENS, MAX_TOKENS_PER_DAY, MIN_PASSWORD_BYTES,
};
use hubbub_shared::protocol::reply::{
    AccessReply, AccountInfo, BanInfo, DecisionReply, Reply, RuleInfo, TokenInfo, TokenKind,
    TokenReply,
};
use hubbub_shared::{Timestamp, clock};
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

/// Maximum password length in bytes. Hashing is not noticeably slower at this length.
const MAX_PASSWORD_BYTES: usize = 1_000;

/// Parses an optional argument as a future time or a duration from now.
pub(super) fn parse_expiry(
    call: &OwnedCall,
    name: &str,
    now: Timestamp,
) -> Result<Option<Timestamp>> {
    let zone = &call.caller.zone;
    match parse_time(&call.command(), name, Tense::Future, zone, now)? {
        Some(at) if at <= now => Err(ProtocolError::bad_argument(format!(
            "expected a future time or a duration such as 90d, not {}",
            zone.readable(at)
        ))),
        expiry => Ok(expiry),
    }
}

/// Parses a list of rules from the argument named `can`, which is either comma-separated text or an
/// array.
fn parse_rules(command: &Command<'_>, max: usize) -> Result<Option<Vec<Rule>>> {
    let words = match command.value("can") {
        // Do not split the text into words, because a channel name may contain spaces.
        Some(Value::Text(text)) => vec![text.into()],
        _ => command.words("can")?,
    };
    let texts = words.iter().flat_map(|word| word.split(','));
    let texts = texts.filter(|text| !text.is_empty());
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
    // A subject has one rule, so `read=ops,write=ops` means `read-write=ops`. A denial prevails.
    rules.dedup_by(|next, kept| {
        if next.subject != kept.subject {
            return false;
        }
        kept.access = match (kept.access, next.access) {
            (Access::None, _) | (_, Access::None) => Access::None,
            (first, second) if first == second => first,
            _ => Access::ReadWrite,
        };
        true
    });
    Ok((!rules.is_empty()).then_some(rules))
}

fn too_many_rules(max: usize) -> ProtocolError {
    let message = format!("at most {max} rules are allowed; combine some with * or >");
    ProtocolError::new(Code::TooMany, message)
}

/// Checks that `grantee` has at most [`MAX_ACCOUNT_RULES`] rules once `changes` is applied. All
/// rules in `changes` must belong to `grantee`.
fn check_rule_count(cache: &AclCache, grantee: &str, changes: &AclChanges) -> Result<()> {
    let is_added = |((_, subject), access): &(&(String, Subject), &Option<Access>)| {
        access.is_some() && cache.rule(grantee, subject).is_none()
    };
    let added = changes.rules.iter().filter(is_added).count();
    if added > 0 && cache.rules_of(grantee).len() + added > MAX_ACCOUNT_RULES {
        return Err(too_many_rules(MAX_ACCOUNT_RULES));
    }
    Ok(())
}

/// Hashes a new password, unless it is among the most common ones. This is slow.
fn hash_if_uncommon(password: &str) -> Result<String> {
    if ::passwords::analyzer::is_common_password(password.to_lowercase()) {
        return Err(ProtocolError::bad_argument(
            "this password is among the most common ones, which attackers try first; choose \
             another, such as four unrelated words",
        ));
    }
    hash_password(password)
}

pub(super) fn find_account<'a>(cache: &'a AclCache, name: &str) -> Result<&'a Account> {
    cache
        .account(name)
        .ok_or_else(|| no_such_account(name, "access"))
}

/// Returns the error for an unknown account. It suggests `command` for listing the accounts.
pub(super) fn no_such_account(name: &str, command: &str) -> ProtocolError {
    let name = quote(name);
    let message = format!("account {name} does not exist; the {command} command lists accounts");
    ProtocolError::new(Code::NoSuchClient, message)
}

/// Fails with `no-such-client` unless `grantee` is an account or [`EVERYONE`].
fn check_grantee(cache: &AclCache, grantee: &str) -> Result<()> {
    if !grantee.eq_ignore_ascii_case(EVERYONE) {
        find_account(cache, grantee)?;
    }
    Ok(())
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

pub(super) async fn account(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let now = clock::timestamp();
    let name = parse_account_name(&command.required("name")?)?.to_string();

    let action = command.choice("action", &["add", "change", "delete"])?;
    if action == Some("delete") {
        let summary = format!("deleted {name}");
        let commit = call.change_or_preview_acl(summary, move |call, cache, changes| {
            find_account(cache, &name)?;
            if !call.server.access.has_other_admin(&name) && cache.accounts().nth(1).is_some() {
                let message =
                    format!("{name} is the only admin; make another account an admin first");
                return Err(ProtocolError::new(Code::NotAllowed, message));
            }
            cache.delete_account(&name, now, changes);
            Ok(())
        });
        return commit.await;
    }

    let is_new = action == Some("add");
    let role = command.choice("role", &["user", "member", "admin"])?;
    let role = role.and_then(Role::parse);
    let rules = parse_rules(command, MAX_ACCOUNT_RULES)?.unwrap_or_default();
    let hash = match command.text("password")? {
        Some(password) => Some(hash_new_password(&call, &password).await?),
        None => None,
    };
    let summary = match (is_new, role, &hash) {
        (true, ..) => format!("added {name}"),
        (false, None, None) => format!("changed {name}; kept the role and the password"),
        (false, None, Some(_)) => format!("changed {name}; kept the role"),
        (false, Some(_), None) => format!("changed {name}; kept the password"),
        (false, Some(_), Some(_)) => format!("changed {name}"),
    };
    let commit = call.change_or_preview_acl(summary, move |call, cache, changes| {
        let mut account = if is_new {
            // Remove any rules or ban that a corrupt database has left under this name.
            cache.delete_account(&name, now, changes);
            let key = fold_case(&name).into();
            changes.names.insert(key, cache.deleted_at(&name));
            cache.release_display_name(&name, changes);
            new_account(cache, &name, now)?
        } else {
            find_account(cache, &name)?.clone()
        };

        account.role = role.unwrap_or(account.role);
        if account.role != Role::Admin && !call.server.access.has_other_admin(&name) {
            let message = match cache.account(&name) {
                Some(_) => format!("{name} is the only admin; make another account an admin first"),
                None => "the first account must be an admin; give it the role admin".to_owned(),
            };
            return Err(ProtocolError::new(Code::NotAllowed, message));
        }
        for rule in &rules {
            changes.set_rule(&name, &rule.subject, Some(rule.access));
        }
        check_rule_count(cache, &name, changes)?;
        if let Some(hash) = &hash {
            // With a password, the caller would keep access after being removed at the provider.
            if account.oidc_id.take().is_some() && call.is_own_account(&name) {
                let message = "you use single sign-on; only another admin can replace it with a \
                               password";
                return Err(ProtocolError::new(Code::NotAllowed, message));
            }
            account.password = Some(hash.clone());
            // A program has no old password, so its tokens stay valid.
            if !is_new && !call.server.is_program(&name) {
                account.password_version = fastrand::u64(1..);
            }
        }
        changes.put_account(account);
        Ok(())
    });
    commit.await
}

pub(super) fn new_account(cache: &AclCache, name: &str, now: Timestamp) -> Result<Account> {
    let normalize = |name: &str| {
        name.trim_matches(|c: char| c.is_ascii_punctuation())
            .to_ascii_lowercase()
    };
    let normalized = normalize(name);
    let mut accounts = cache.accounts();
    if let Some(other) = accounts.find(|other| normalize(&other.name) == normalized) {
        let message = format!(
            "the account {} has this name or a similar one; choose another name, or change that account",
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
        name_reused_at: cache.deleted_at(name),
        created_at: now,
        display_name: None,
        oidc_id: None,
        has_second_factor: false,
    })
}

/// Validates a new password, and hashes it on the worker pool.
pub(super) async fn hash_new_password(call: &OwnedCall, password: &str) -> Result<String> {
    if !(MIN_PASSWORD_BYTES..=MAX_PASSWORD_BYTES).contains(&password.len()) {
        return Err(ProtocolError::bad_argument(format!(
            "a password must be {MIN_PASSWORD_BYTES} to {MAX_PASSWORD_BYTES} characters long"
        )));
    }
    let password = password.to_owned();
    let pool = &call.server.services.pool;
    let hashing = BlockingTask::start(pool, &call.client, move || hash_if_uncommon(&password))?;
    let canceled = || ProtocolError::new(Code::Internal, "the password was not hashed");
    hashing.join().await.ok_or_else(canceled)?
}

/// Counts a change to the password or the second factor of the caller. Fails with `too-many`.
fn charge_password_change(call: &OwnedCall) -> Result<()> {
    // Each change makes all servers authorize their clients again. It has a quota key of its own,
    // because a stolen token could use up the quota for profile changes.
    let key = format!("password/{}", call.caller.principal().namespace());
    if !call.server.chat.people_quota.consume(&key, 1, clock::now()) {
        let message = format!(
            "an account may change its password or its second factor at most \
             {MAX_PEOPLE_CHANGES_PER_DAY} times per day"
        );
        return Err(ProtocolError::new(Code::TooMany, message));
    }
    Ok(())
}

pub(super) async fn password(call: Arc<OwnedCall>) -> Result<Reply> {
    let Principal::Account(id, Credential::Password(_)) = call.caller.principal() else {
        let message = "log in with your password to change it";
        return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
    };
    let name = fold_case(&id.name);
    charge_password_change(&call)?;
    let hash = hash_new_password(&call, &call.command().required("password")?).await?;

    let commit = call.change_acl(move |_, cache, changes| {
        changes.put_account(Account {
            password: Some(hash.clone()),
            password_version: fastrand::u64(1..),
            ..find_account(cache, &name)?.clone()
        });
        Ok(())
    });
    done("changed your password".to_owned(), commit.await?)
}

pub(super) async fn token(call: Arc<OwnedCall>) -> Result<Reply> {
    // The argument `of` is the token for `delete`, and otherwise the account.
    let target = call.command().required("of")?.into_owned();
    let command = call.command();
    let action = command.choice("action", &["create", "delete", "logout"])?;
    let is_dry_run = arguments::dry_run(&command, action == Some("create"))?;
    match action {
        Some("create") => create_token(call, target, is_dry_run).await,
        Some("logout") => end_other_sessions(call, target).await,
        _ if !call.caller.is_authenticated() => end_session(call, &target).await,
        // A token can be identified by its secret instead of its id.
        _ if target.starts_with(TOKEN_PREFIX) || may_be_secret(&target) => {
            delete_token(call, token_id_and_hash(&target).0).await
        }
        _ => delete_token(call, target).await,
    }
}

/// Checks that the caller may create and delete an account's tokens.
fn authorize_token_management(call: &OwnedCall, account: &str) -> Result<()> {
    if call.is_own_account(account) {
        return Ok(());
    }
    call.require_admin("managing another account's tokens")
}

/// Returns the secret that an admin has supplied for a token, or else a new one.
fn token_secret(call: &OwnedCall) -> Result<String> {
    let Some(secret) = call.command().text("secret")? else {
        return new_token();
    };
    call.require_admin("supplying the secret of a token")?;
    validate_secret(&secret, "token")?;
    Ok(secret.into_owned())
}

/// A dry run checks only the options, so that the account need not exist yet.
async fn create_token(call: Arc<OwnedCall>, name: String, is_dry_run: bool) -> Result<Reply> {
    authorize_token_management(&call, &name)?;
    let server = &call.server;
    let command = &call.command();
    let now = clock::timestamp();
    let principal = call.caller.principal();
    let own_token = server.access.cache().token_of(principal).cloned();
    // A leaked token must not be able to create others that survive its deletion.
    if call.is_own_account(&name) && own_token.is_some_and(|token| !token.is_session()) {
        let message = "a token cannot create tokens for its own account; log in with your password \
                       or by single sign-on, or ask an admin";
        return Err(ProtocolError::denied(DenialReason::AccessDenied, message));
    }
    let restrictions = parse_rules(command, MAX_TOKEN_RULES)?;
    if restrictions.iter().flatten().any(Rule::allows_pushes) {
        return Err(ProtocolError::bad_argument(
            "a token cannot be restricted to writing up*; let it read up*, or name one topic",
        ));
    }
    let label = short_text(command, "label", "a label")?.unwrap_or_default();
    let expires_at = parse_expiry(&call, "expires", now)?;
    let secret = token_secret(&call)?;
    let (id, hash) = token_id_and_hash(&secret);
    if is_dry_run {
        return Ok(Reply::Token(TokenReply {
            token: secret,
            id,
            account: name,
            label,
            restrictions,
            expires_at,
            feedback: Feedback::default(),
        }));
    }

    let account = find_account(&server.access.cache(), &name)?.clone();
    let mut token = Token {
        account: account.name.clone(),
        hash,
        label,
        expires_at,
        restrictions,
        serial: account.serial,
        issued_by: principal.clone(),
        logged_out: false,
        created_at: now,
    };
    if account.oidc_id.is_some() && !token.is_write_only() {
        let latest = now + MAX_SSO_TOKEN_TTL;
        token.expires_at = Some(token.expires_at.unwrap_or(latest).min(latest));
    }
    let lack = server.access.token_warning(&token);
    let warning = lack.map(|lack| WarningCode::NoEffect.saying(format!("the token {lack}")));
    let reply = Reply::Token(TokenReply {
        token: secret,
        id: id.clone(),
        account: account.name,
        label: token.label.clone(),
        restrictions: token.restrictions.clone(),
        expires_at: token.expires_at,
        feedback: Feedback::default().with(warning),
    });

    let limited_namespace = (!call.is_admin()).then(|| principal.namespace());
    let commit = call.change_acl(move |call, cache, changes| {
        authorize_token_management(call, &name)?;
        find_account(cache, &name)?;
        if let Some(Token { account, .. }) = cache.token(&id) {
            let message = format!("{account} already has this token, with the id {id}");
            return Err(ProtocolError::new(Code::NameTaken, message));
        }
        add_token(cache, &id, token.clone(), changes)
    });
    with_token_quota(server, limited_namespace, commit).await?;
    Ok(reply)
}

/// Runs a `commit` that creates a token, and counts it toward the daily quota of `namespace`, if
/// there is one. Fails with `too-many` if that is used up.
pub(super) async fn with_token_quota<T>(
    server: &Server,
    namespace: Option<String>,
    commit: impl Future<Output = Result<T>>,
) -> Result<T> {
    let Some(namespace) = namespace else {
        return commit.await;
    };
    if !server
        .accounts
        .token_quota
        .consume(&namespace, 1, clock::now())
    {
        let message = format!(
            "an account may create at most {MAX_TOKENS_PER_DAY} tokens per day; reuse an existing \
             token"
        );
        return Err(ProtocolError::new(Code::TooMany, message));
    }
    let result = commit.await;
    if result.is_err() {
        server.accounts.token_quota.refund(&namespace, 1);
    }
    result
}

/// Records a new token, and the deletion of the oldest inactive ones. Fails with `too-many` if its
/// account has no room for it.
pub(super) fn add_token(
    cache: &AclCache,
    id: &str,
    token: Token,
    changes: &mut AclChanges,
) -> Result<()> {
    let name = &token.account;
    let usage = cache.token_usage(name, token.created_at);
    if usage.usable >= MAX_TOKENS {
        let message = format!("{name} already has {MAX_TOKENS} tokens; delete unused ones");
        return Err(ProtocolError::new(Code::TooMany, message));
    }
    if !memory::may_hold(usage.bytes + token.memory_size()) {
        return Err(memory::exhausted_error());
    }

    let excess = usage.inactive.len().saturating_sub(MAX_INACTIVE_TOKENS);
    let pruned = &usage.inactive[..excess];
    let deletions = pruned.iter().map(|id| (id.clone(), None));
    changes.tokens = deletions.chain([(id.to_owned(), Some(token))]).collect();
    changes.pruned_tokens = pruned.iter().cloned().collect();
    Ok(())
}

/// Logs out the session with this `secret` for an anonymous caller. A banned account cannot log in to
/// do that, and the session would work again after the ban.
async fn end_session(call: Arc<OwnedCall>, secret: &str) -> Result<Reply> {
    let (id, hash) = token_id_and_hash(secret);
    let summary = format!("deleted the token {id}");
    let plan = move |_: &OwnedCall, cache: &AclCache, changes: &mut AclChanges| {
        let is_live_session = |token: &&Token| {
            token.is_session() && !token.logged_out && constant_time_eq(&token.hash, &hash)
        };
        let Some(token) = cache.token(&id).filter(is_live_session) else {
            let message = "log in to delete a token";
            return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
        };
        let token = Token {
            logged_out: true,
            ..token.clone()
        };
        changes.tokens.insert(id.clone(), Some(token));
        Ok(())
    };

    // A stranger must not be able to start transactions.
    plan(
        &call,
        &call.server.access.cache(),
        &mut AclChanges::default(),
    )?;
    done(summary, call.change_acl(plan).await?)
}

async fn delete_token(call: Arc<OwnedCall>, id: String) -> Result<Reply> {
    let summary = format!("deleted the token {id}");
    let commit = call.change_acl(move |call, cache, changes| {
        let Some(token) = cache.token(&id).cloned() else {
            let id = quote(&id);
            let message = format!("token {id} does not exist");
            return Err(ProtocolError::bad_argument(message));
        };
        authorize_token_management(call, &token.account)?;
        let is_logout = call.caller.principal().token() == Some(&id);

        // A session token is marked as logged out instead of being deleted, so that the
        // messages scheduled with it remain valid.
        let token = (is_logout && token.is_session()).then_some(Token {
            logged_out: true,
            ..token
        });
        changes.tokens.insert(id.clone(), token);
        Ok(())
    });
    done(summary, commit.await?)
}

/// Revokes all sessions of an account but the caller's. That includes the expired ones, whose
/// devices still get notifications.
async fn end_other_sessions(call: Arc<OwnedCall>, name: String) -> Result<Reply> {
    authorize_token_management(&call, &name)?;
    let summary = format!("ended the other sessions of {name}");
    let commit = call.change_acl(move |call, cache, changes| {
        authorize_token_management(call, &name)?;
        find_account(cache, &name)?;
        let own = call.caller.principal().token();
        for (id, token) in cache.tokens_of(&name) {
            if token.is_session() && !token.logged_out && Some(id) != own {
                changes.tokens.insert(id.to_owned(), None);
            }
        }
        Ok(())
    });
    done(summary, commit.await?)
}

pub(super) async fn allow(call: Arc<OwnedCall>) -> Result<Reply> {
    let access = call.command().required("access")?;
    let access = if access.eq_ignore_ascii_case("default") {
        None
    } else {
        Some(access.parse()?)
    };
    let is_dry_run = arguments::dry_run(&call.command(), true)?;
    set_rule(call, access, is_dry_run).await
}

pub(super) async fn deny(call: Arc<OwnedCall>) -> Result<Reply> {
    set_rule(call, Some(Access::None), false).await
}

async fn set_rule(call: Arc<OwnedCall>, access: Option<Access>, is_dry_run: bool) -> Result<Reply> {
    // `who` is the protocol's name for the grantee.
    let grantee = call.command().required("who")?.into_owned();
    let subject = call.command().required("subject")?.parse::<Subject>()?;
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

    let summary = describe_change(&grantee, &subject, access);
    let is_first_push_rule =
        subject.is_push_topics() && !call.server.access.cache().has_push_rule();
    let rule = (grantee.clone(), subject.clone());
    let plan = move |_: &OwnedCall, cache: &AclCache, changes: &mut AclChanges| {
        let (grantee, subject) = &rule;
        check_grantee(cache, grantee)?;
        changes.set_rule(grantee, subject, access);
        check_rule_count(cache, grantee, changes)
    };
    if is_dry_run {
        return call.change_or_preview_acl(summary, plan).await;
    }
    let consequences = call.change_acl(plan).await?;

    // The check may evaluate the rules of every account.
    let check = rt::unblock(move || {
        let acl = &call.server.access;
        let level = access?;
        if is_first_push_rule {
            return rule_warning::captured_channels(&call.server.broker.channels);
        }
        rule_warning::check(acl, call.login(), &grantee, &subject, level)
    });
    done(summary, check.await.into_iter().chain(consequences))
}

/// Sets the welcome message that new clients receive on all servers.
pub(super) async fn set_server_welcome(call: Arc<OwnedCall>, text: String) -> Result<()> {
    let action = "setting the server's welcome message";
    call.require_admin(action)?;
    let commit = call.change_acl(move |call, _, changes| {
        call.require_admin(action)?;
        changes.welcome = Some(text.clone());
        Ok(())
    });
    commit.await.map(drop)
}

pub(super) async fn access(call: Arc<OwnedCall>) -> Result<Reply> {
    let server = &call.server;
    let command = &call.command();
    let grantee = match (command.text("who")?, call.caller.principal().account()) {
        (Some(grantee), _) => Some(grantee.into_owned()),
        // For non-admins, default to the caller's own account.
        (None, Some(own)) if !call.is_admin() => Some(own.name.to_string()),
        (None, _) => None,
    };
    let is_own = grantee
        .as_ref()
        .is_some_and(|name| call.is_own_account(name));
    if !is_own {
        call.require_admin("viewing the permissions of other accounts")?;
    }
    if let Some(grantee) = &grantee {
        check_grantee(&server.access.cache(), grantee)?;
    }

    let Some(permission) = command.text("permission")? else {
        return list_access(&call, grantee).await;
    };
    let permission = match permission.parse::<Access>()? {
        Access::Read => Permission::Read,
        Access::Write => Permission::Write,
        _ => {
            return Err(ProtocolError::bad_argument(
                "permission must be read or write",
            ));
        }
    };
    let subject: Subject = command.required("subject")?.parse()?;
    let grantee = grantee.as_deref().unwrap_or(EVERYONE);
    let now = clock::timestamp();
    let (allowed, reason) = server.access.explain(grantee, permission, &subject, now);
    Ok(Reply::Decision(DecisionReply { allowed, reason }))
}

/// Lists the accounts, tokens, bans and rules of one account, or all of them if `account` is
/// `None`. A script sees no token but its own.
async fn list_access(call: &OwnedCall, account: Option<String>) -> Result<Reply> {
    let acl = &call.server.accounts.acl;
    let tenant = call.tenant().id;
    let (last_used, authors) = futures::join!(
        acl.token_last_used(tenant, account.clone()),
        OptionFuture::from(call.is_admin().then(|| acl.authors(tenant))),
    );
    let access = call.server.access.clone();
    let list = move || build_list(&access, account.as_deref(), &last_used, authors.as_ref());
    let mut reply = call.wait(rt::unblock(list)).await?;
    for account in &mut reply.accounts {
        account.program = call.server.is_program(&account.name);
    }
    for token in &mut reply.tokens {
        token.current = call.caller.principal().token() == Some(&token.id);
    }
    if call.server.is_script(call.login()) {
        reply.tokens.retain(|token| token.current);
    }
    Ok(Reply::Access(Box::new(reply)))
}

/// Builds the reply to `access`. `authors` is `None` if the caller may not see who made the entries.
fn build_list(
    access: &hubbub_auth::AccessControl,
    account: Option<&str>,
    last_used: &HashMap<String, LastUse>,
    authors: Option<&BTreeMap<String, String>>,
) -> AccessReply {
    let is_included =
        |grantee: &str| account.is_none_or(|account| account.eq_ignore_ascii_case(grantee));
    let cache = access.cache();
    let author = |object: String| authors?.get(&object).cloned();
    let mut reply = AccessReply::default();

    for account in cache.accounts().filter(|it| is_included(&it.name)) {
        reply.accounts.push(AccountInfo {
            name: account.name.clone(),
            role: account.role.as_str().to_owned(),
            password: account.password.is_some(),
            sso: account.oidc_id.is_some(),
            second_factor: account.has_second_factor,
            program: false,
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
            expires_at: token.expires_at,
            kind: if token.is_session() {
                TokenKind::Session
            } else {
                TokenKind::Token
            },
            current: false,
            created_at: Some(token.created_at),
            used_at: last_used.get(id).map(|used| used.at),
            used_from: last_used.get(id).and_then(|used| used.addr.clone()),
            by: authors
                .and(token.issued_by.account())
                .map(|issuer| issuer.name.to_string()),
            warning: access.token_warning(token),
        });
    }
    let now = clock::timestamp();
    for (target, Ban { until, reason }) in cache.bans() {
        if !is_included(target) || cache.check_not_banned(target, now).is_ok() {
            continue;
        }
        reply.bans.push(BanInfo {
            target: target.to_owned(),
            by: author(format!("ban/{target}")),
            until: *until,
            reason: reason.clone(),
        });
    }

    for (grantee, rule) in access.list_rules(account) {
        reply.rules.push(RuleInfo {
            by: author(format!("rule/{}/{}", fold_case(&grantee), rule.subject)),
            implied: cache.rule(&grantee, &rule.subject).is_none(),
            warning: cache
                .account(&grantee)
                .and_then(|account| access.rule_warning(account, &rule)),
            who: grantee,
            access: rule.access,
            subject: rule.subject.to_string(),
        });
    }
    reply
}

/// Parses the target of a ban, which is an IP address or an account name.
fn parse_ban_target(command: &Command<'_>) -> Result<String> {
    let target = command.required("target")?;
    if let Ok(addr) = target.parse::<IpAddr>() {
        return Ok(addr.to_canonical().to_string());
    }
    if validate_client_name(&target).is_err() {
        let target = quote(&target);
        let message = format!("{target} is neither an account nor a single IP address");
        return Err(ProtocolError::new(Code::BadName, message));
    }
    Ok(target.into_owned())
}

pub(super) async fn ban(call: Arc<OwnedCall>) -> Result<Reply> {
    let target = parse_ban_target(&call.command())?;
    if call.is_own_account(&target) {
        return Err(ProtocolError::bad_argument("you cannot ban yourself"));
    }
    let own_addr = call.client.ip().to_canonical();
    let is_protected = |addr: IpAddr| is_localhost(addr) || addr == own_addr;
    if target.parse().is_ok_and(is_protected) {
        let message = format!(
            "banning {target} would lock out you or the operator; ban an account or a different \
             address"
        );
        return Err(ProtocolError::bad_argument(message));
    }

    let reason = short_text(&call.command(), "reason", "a reason")?.unwrap_or_default();
    let until = parse_expiry(&call, "for", clock::timestamp())?;
    let summary = match until {
        Some(at) => format!("banned {target} until {}", call.caller.zone.readable(at)),
        None => format!("banned {target} indefinitely"),
    };
    let ban = Some(Ban { until, reason });
    let commit = call.change_or_preview_acl(summary, move |_, cache, changes| {
        // Only addresses and accounts can be banned, because an anonymous client could
        // reconnect under another name.
        if target.parse::<IpAddr>().is_err() {
            find_account(cache, &target)?;
        }
        changes.bans.insert(fold_case(&target).into(), ban.clone());
        Ok(())
    });
    commit.await
}

pub(super) async fn unban(call: Arc<OwnedCall>) -> Result<Reply> {
    let target = parse_ban_target(&call.command())?;
    let summary = format!("unbanned {target}");
    let commit = call.change_acl(move |_, cache, changes| {
        if cache.ban(&target).is_none() {
            return Err(ProtocolError::bad_argument(format!(
                "{target} is not banned"
            )));
        }
        changes.bans.insert(fold_case(&target).into(), None);
        Ok(())
    });
    done(summary, commit.await?)
}
