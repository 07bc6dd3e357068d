//! Runs a command that changes accounts, tokens, rules or bans: commits it, writes the audit trail, and then replies.

use super::context::{later, Asker, Outcome, Result};
use crate::access::records::{Account, Changes, Token};
use crate::access::{Access, AclCache};
use crate::logging::audit;
use hubbub_hub::{Client, Credential, Login, Principal, Stamp};
use hubbub_shared::names::fold;
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::Reply;
use std::sync::Arc;

/// The state that a change is validated against.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub access: &'a Access,
    pub login: Option<&'a Login>,
}

impl<'a> Context<'a> {
    pub fn principal(self) -> &'a Principal {
        self.login.map_or(&Principal::Anonymous, |login| &login.principal)
    }

    /// Returns whether an account is the caller's own.
    pub fn is_own(self, account: &str) -> bool {
        self.principal().account().is_some_and(|own| own.name.eq_ignore_ascii_case(account))
    }
}

/// Commits the changes that `plan` returns, and replies when they are enforced.
///
/// `plan` runs inside the transaction and sees the current state of the database, so it must check the caller's rights and
/// all other preconditions. The caller's next command waits, so it cannot reach a client that this one has revoked.
pub(super) fn commit(
    asker: Asker<'_>,
    reply: Reply,
    plan: impl Fn(Context<'_>) -> Result<Changes> + Send + 'static,
) -> Result<Outcome> {
    commit_then(asker, plan, |_, result| result.map(|()| Outcome::Reply(reply)))
}

/// Like [`commit`], with a function that builds the reply.
pub(super) fn commit_then(
    asker: Asker<'_>,
    plan: impl Fn(Context<'_>) -> Result<Changes> + Send + 'static,
    finish: impl FnOnce(Asker<'_>, Result<()>) -> Result<Outcome> + Send + Sync + 'static,
) -> Result<Outcome> {
    let (engine, client) = (asker.server.engine()?.clone(), asker.caller.client()?.clone());
    let (acl, access) = (asker.server.acl.clone(), asker.server.access.clone());
    let (login, now_ms) = (asker.caller.login.clone(), asker.batch.now.unix_ms);

    let validated = move |access: &Access| {
        let context = Context { access, login: login.as_deref() };
        if let Some(login) = context.login {
            access.standing(login, None, now_ms)?;
        }
        let changes = plan(context)?;
        if adds_rows(&access.records(), &changes) && !access.has_room(access.is_admin(context.login)) {
            return Err(Refusal::new(Code::TooMany, "there are too many accounts, tokens, rules and bans"));
        }
        Ok(changes)
    };
    let change = async move {
        let committed = |changes: &Changes| {
            audit(&client, &access.records(), changes);
            renew_login(&client, &access, changes);
        };
        acl.commit(&engine, validated, committed).await
    };
    later(asker, change, finish)
}

fn adds_rows(cache: &AclCache, Changes { accounts, tokens, rules, bans, .. }: &Changes) -> bool {
    accounts.iter().any(|(name, new)| new.is_some() && cache.account(name).is_none())
        || tokens.iter().any(|(id, new)| new.is_some() && cache.token(id).is_none())
        || rules.iter().any(|((who, subject), new)| new.is_some() && cache.rule(who, subject).is_none())
        || bans.iter().any(|(whom, new)| new.is_some() && cache.ban(whom).is_none())
}

/// Moves a connection that has changed its own account's password to the new one.
fn renew_login(client: &Client, access: &Access, changes: &Changes) {
    let Principal::Account(id, _) = client.principal() else { return };
    let Some(Some(account)) = changes.accounts.get(&*fold(&id.name)) else { return };
    if access.records().account(&id.name).is_some_and(|old| old.password != account.password) {
        let principal = Principal::Account(id, Credential::Password(account.password_version));
        client.set_login(Arc::new(access.login(principal)));
    }
}

/// Logs changes that `cache` does not have yet, without secrets.
fn audit(client: &Client, cache: &AclCache, changes: &Changes) {
    let log = |object: String, change: &str| audit::access_changed(client, &object, change);
    let until =
        |at_ms: Option<i64>| at_ms.map(|at_ms| format!(" until {}", Stamp::of(at_ms))).unwrap_or_default();

    for (name, new) in &changes.accounts {
        let change = match (cache.account(name), new) {
            (Some(old), Some(Account { role, password, .. })) => {
                let password = if old.password == *password { "" } else { ", new password" };
                format!("changed, role {}{password}", role.as_str())
            }
            (None, Some(account)) => format!("created, role {}", account.role.as_str()),
            (_, None) => "deleted".to_owned(),
        };
        log(format!("account/{name}"), &change);
    }
    for (id, new) in &changes.tokens {
        let change = match (cache.token(id), new) {
            (_, Some(Token { account, logged_out: true, .. })) => format!("{account} logged out"),
            (None, Some(token)) => format!("created for {}{}", token.account, until(token.expires_ms)),
            (Some(token), None) => format!("revoked for {}", token.account),
            _ => continue,
        };
        log(format!("token/{id}"), &change);
    }
    for ((who, subject), new) in &changes.rules {
        if new.is_some() || cache.rule(who, subject).is_some() {
            let change = new.map_or_else(|| "deleted".to_owned(), |access| format!("set to {access}"));
            log(format!("rule/{who}/{subject}"), &change);
        }
    }
    for (whom, new) in &changes.bans {
        let change =
            new.as_ref().map_or_else(|| "deleted".to_owned(), |ban| format!("banned{}", until(ban.until_ms)));
        log(format!("ban/{whom}"), &change);
    }
}
