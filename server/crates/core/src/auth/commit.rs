//! Commits changes to accounts, tokens, rules and bans, and writes them to the audit log.

use super::revocation::{self, Consequences};
use crate::context::{Outcome, RequestContext, Result, spawn_then};
use hubbub_auth::records::{Account, Changes, Token};
use hubbub_auth::{AccessControl, AclCache};
use hubbub_hub::{Client, Credential, Login, Principal, Timestamp};
use hubbub_runtime::logging::audit::Actor;
use hubbub_shared::names::{fold_case, quote};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::Transaction;
use std::sync::Arc;

/// The state that a change is validated against.
#[derive(Clone, Copy)]
pub(crate) struct AclContext<'a> {
    pub access: &'a AccessControl,
    pub login: Option<&'a Login>,
}

impl<'a> AclContext<'a> {
    pub(crate) fn principal(self) -> &'a Principal {
        self.login
            .map_or(&Principal::Anonymous, |login| &login.principal)
    }

    /// Returns `true` if `account` is the caller's account.
    pub(crate) fn is_own_account(self, account: &str) -> bool {
        self.principal()
            .account()
            .is_some_and(|id| id.name.eq_ignore_ascii_case(account))
    }
}

/// Commits the changes that `plan` returns, and replies once they are enforced.
///
/// `plan` runs inside the transaction against the current state of the database, so it must check
/// the caller's permissions and all other preconditions.
///
/// The caller's next command waits until the change is enforced, so its next message cannot reach a
/// client whose access was just revoked.
pub(crate) fn commit(
    ctx: RequestContext<'_>,
    mut reply: Reply,
    plan: impl Fn(AclContext<'_>) -> Result<Changes> + Send + 'static,
) -> Result<Outcome> {
    commit_then(ctx, plan, move |_, result| {
        let warning = result?;
        if let Reply::Done(done) = &mut reply {
            done.warning = warning;
        }
        Ok(Outcome::Reply(reply))
    })
}

/// Like [`commit`], with a function that builds the reply from the warning for the caller, if any.
pub(crate) fn commit_then(
    ctx: RequestContext<'_>,
    plan: impl Fn(AclContext<'_>) -> Result<Changes> + Send + 'static,
    finish: impl FnOnce(RequestContext<'_>, Result<Option<String>>) -> Result<Outcome>
    + Send
    + Sync
    + 'static,
) -> Result<Outcome> {
    let change = commit_future(&ctx, Box::new(plan))?;
    spawn_then(ctx, change, finish)
}

/// Computes a change to access control from its current state.
type Plan = Box<dyn Fn(AclContext<'_>) -> Result<Changes> + Send>;

/// Returns the future that [`commit`] waits for. Once polled, it must not be canceled.
pub(crate) fn commit_future(
    ctx: &RequestContext<'_>,
    plan: Plan,
) -> Result<impl Future<Output = Result<Option<String>>> + Send + use<>> {
    ctx.server.require_shared_database()?;
    let engine = ctx.server.engine.clone();
    let client = ctx.caller.client()?.clone();
    let acl = ctx.server.acl.clone();
    let access = ctx.server.access.clone();
    let login = ctx.caller.login.clone();
    let now_ms = ctx.turn.now.unix_ms;
    let actor = ctx.caller.actor();

    let validate = move |access: &AccessControl| {
        let context = AclContext {
            access,
            login: login.as_deref(),
        };
        if let Some(login) = context.login {
            access.validate_login(login, None, now_ms)?;
        }
        let changes = plan(context)?;
        if adds_rows(&access.cache(), &changes)
            && !access.has_capacity(access.is_admin(context.login))
        {
            return Err(ProtocolError::new(
                Code::TooMany,
                "too many accounts, tokens, rules and bans",
            ));
        }
        Ok(changes)
    };
    let routes = ctx.server.routes.clone();
    let write = {
        let routes = routes.clone();
        let author = ctx.caller.principal().clone();
        move |sql: &mut dyn Transaction, changes: &Changes| {
            revocation::write(sql, &routes, changes, &author)
        }
    };
    Ok(async move {
        let on_commit = |changes: &Changes, consequences: &Consequences| {
            audit(&actor, &access.cache(), changes);
            for (object, change) in &consequences.audit_entries {
                actor.log(object, change);
            }
            renew_login(&client, &access, changes);
        };
        let consequences = acl.commit(&engine, validate, write, on_commit).await?;
        if !consequences.audit_entries.is_empty() {
            routes.propagate(&engine).await;
        }
        routes.wake(consequences.wakeups);
        Ok(consequences.warning)
    })
}

fn adds_rows(
    cache: &AclCache,
    Changes {
        accounts,
        tokens,
        rules,
        bans,
        ..
    }: &Changes,
) -> bool {
    accounts
        .iter()
        .any(|(name, new)| new.is_some() && cache.account(name).is_none())
        || tokens
            .iter()
            .any(|(id, new)| new.is_some() && cache.token(id).is_none())
        || rules.iter().any(|((grantee, subject), new)| {
            new.is_some() && cache.rule(grantee, subject).is_none()
        })
        || bans
            .iter()
            .any(|(target, new)| new.is_some() && cache.ban(target).is_none())
}

/// Updates the login of a connection that has changed its own password. Otherwise the change would
/// disconnect it, like every other connection that used the old password.
fn renew_login(client: &Client, access: &AccessControl, changes: &Changes) {
    let Principal::Account(id, _) = client.principal() else {
        return;
    };
    let Some(Some(account)) = changes.accounts.get(&*fold_case(&id.name)) else {
        return;
    };
    if access
        .cache()
        .account(&id.name)
        .is_some_and(|old| old.password != account.password)
    {
        let principal = Principal::Account(id, Credential::Password(account.password_version));
        client.set_login(Arc::new(access.login(principal)));
    }
}

/// Writes `changes` to the audit log, omitting secrets. `cache` must still hold the previous state.
fn audit(actor: &Actor, cache: &AclCache, changes: &Changes) {
    let log = |object: String, change: &str| actor.log(&object, change);
    let expiry_suffix = |at_ms: Option<i64>| {
        at_ms
            .map(|at_ms| format!(" until {}", Timestamp::from_unix_ms(at_ms)))
            .unwrap_or_default()
    };

    for (name, new) in &changes.accounts {
        let change = match (cache.account(name), new) {
            (Some(old), Some(new)) if old.display_name != new.display_name => {
                format!(
                    "display name {}",
                    quote(new.display_name.as_deref().unwrap_or(""))
                )
            }
            (Some(old), Some(Account { role, password, .. })) => {
                let password = if old.password == *password {
                    ""
                } else {
                    ", new password"
                };
                format!("changed, role {}{password}", role.as_str())
            }
            (None, Some(account)) => format!("created, role {}", account.role.as_str()),
            (_, None) => "deleted".to_owned(),
        };
        log(format!("account/{name}"), &change);
    }
    for (id, new) in &changes.tokens {
        let change = match (cache.token(id), new) {
            (
                _,
                Some(Token {
                    account,
                    logged_out: true,
                    ..
                }),
            ) => format!("{account} logged out"),
            (None, Some(token)) => {
                format!(
                    "created for {}{}",
                    token.account,
                    expiry_suffix(token.expires_ms)
                )
            }
            (Some(token), None) => format!("revoked for {}", token.account),
            _ => continue,
        };
        log(format!("token/{id}"), &change);
    }
    for ((grantee, subject), new) in &changes.rules {
        if new.is_some() || cache.rule(grantee, subject).is_some() {
            let change =
                new.map_or_else(|| "deleted".to_owned(), |access| format!("set to {access}"));
            log(format!("rule/{grantee}/{subject}"), &change);
        }
    }
    for (target, new) in &changes.bans {
        let change = new.as_ref().map_or_else(
            || "deleted".to_owned(),
            |ban| format!("banned{}", expiry_suffix(ban.until_ms)),
        );
        log(format!("ban/{target}"), &change);
    }
    for (id, new) in &changes.invitations {
        let change = match (cache.invitation(id), new) {
            (None, Some(new)) => format!("created{}", expiry_suffix(Some(new.expires_ms))),
            (Some(_), None) => match changes
                .accounts
                .keys()
                .find(|key| cache.account(key).is_none())
            {
                Some(account) => format!("used by {account}"),
                None => "deleted".to_owned(),
            },
            _ => continue,
        };
        log(format!("invitation/{id}"), &change);
    }
    for (channel, new) in &changes.private_channels {
        let change = new.as_ref().map_or_else(
            || "made public".to_owned(),
            |private| {
                format!(
                    "members {}",
                    Vec::from_iter(private.members.iter().cloned()).join(" ")
                )
            },
        );
        log(format!("private/{channel}"), &change);
    }
    if changes.welcome.is_some() {
        actor.log("welcome", "changed");
    }
}
