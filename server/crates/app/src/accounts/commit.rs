//! Commits changes to accounts, tokens, rules and bans, and writes them to the audit log.

use super::revocation::{self, Consequences};
use crate::context::{OwnedCall, Result};
use crate::paging::silences;
use hubbub_auth::records::{Account, AclChanges};
use hubbub_auth::{AccessControl, AclCache};
use hubbub_broker::{Client, Credential, FactorProof, Login, Principal};
use hubbub_net::logging::audit::Actor;
use hubbub_shared::names::{fold_case, quote};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::Warning;
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_shared::{Rfc3339, Timestamp};
use hubbub_store::HubLock;
use std::sync::Arc;

impl OwnedCall {
    /// Commits the changes that `plan` records, and waits until they are enforced. The caller's next
    /// message thus cannot reach a client whose access was just revoked. Returns the warnings for the
    /// caller.
    ///
    /// The caller is authorized again, and `plan` runs, inside the transaction, while the cache
    /// matches the database.
    pub(crate) async fn change_acl(
        self: &Arc<Self>,
        plan: impl Fn(&OwnedCall, &AclCache, &mut AclChanges) -> Result<()> + Send + 'static,
    ) -> Result<Vec<Warning>> {
        self.change_acl_as(self.caller.actor(), plan).await
    }

    /// Like [`OwnedCall::change_acl`], but the audit log names `actor` instead of the caller.
    pub(crate) async fn change_acl_as(
        self: &Arc<Self>,
        actor: Actor,
        plan: impl Fn(&OwnedCall, &AclCache, &mut AclChanges) -> Result<()> + Send + 'static,
    ) -> Result<Vec<Warning>> {
        let server = &self.server;
        server.require_shared_database()?;

        let call = self.clone();
        let validate = move |access: &AccessControl| {
            call.reauthorize()?;
            let mut changes = AclChanges::default();
            plan(&call, &access.cache(), &mut changes)?;
            if adds_rows(&access.cache(), &changes) && !access.has_capacity(call.is_admin()) {
                let message = "too many accounts, tokens, rules and bans";
                return Err(ProtocolError::new(Code::TooMany, message));
            }
            Ok(changes)
        };
        let call = self.clone();
        let write = move |sql: &mut dyn HubLock, changes: &AclChanges| {
            revocation::write(sql, &call.server.delivery, changes, &call.caller)
        };
        let on_commit = |changes: &AclChanges, consequences: &Consequences| {
            audit(&actor, &server.access.cache(), changes);
            for (object, change) in &consequences.audit_entries {
                actor.log(object, change);
            }
            renew_login(&self.client, &server.access, changes);
        };

        let commit = server.accounts.acl.commit(validate, write, on_commit);
        let consequences = self.commit(commit).await?;
        server.send_removal_notices(consequences.removed);
        if consequences.adds_followers || !consequences.audit_entries.is_empty() {
            server.delivery.propagate().await;
        }
        server.delivery.wake(consequences.wakeups);
        for silence in consequences.lifted {
            silences::commands::announce(self, silence, true).await;
        }
        Ok(consequences.warnings)
    }

    /// Runs [`OwnedCall::change_acl`], and replies with `summary`. If the command has `dry_run=on`,
    /// this writes nothing, and returns the warnings that the change would cause.
    pub(super) async fn change_or_preview_acl(
        self: &Arc<Self>,
        summary: String,
        plan: impl Fn(&OwnedCall, &AclCache, &mut AclChanges) -> Result<()> + Send + 'static,
    ) -> Result<Reply> {
        if self.command().flag("dry_run")? != Some(true) {
            return done(summary, self.change_acl(plan).await?);
        }

        self.server.require_shared_database()?;
        self.server.accounts.acl.refresh().await?;
        let preview = self.query(move |sql, call| {
            let access = &call.server.access;
            let mut changes = AclChanges::default();
            plan(call, &access.cache(), &mut changes)?;
            access.cache().cascade(&mut changes);
            revocation::preview(sql, &call.server.delivery, &changes, &call.caller)
        });
        done(format!("preview, not saved: {summary}"), preview.await?)
    }
}

/// Returns the reply to a committed change.
pub(crate) fn done(summary: String, warnings: impl IntoIterator<Item = Warning>) -> Result<Reply> {
    Ok(Reply::Done(Done::new(summary).with(warnings)))
}

/// Returns `true` if `changes` create an account, a token, a rule or a ban.
fn adds_rows(cache: &AclCache, changes: &AclChanges) -> bool {
    let mut accounts = changes.accounts.iter();
    let mut tokens = changes.tokens.iter();
    let mut rules = changes.rules.iter();
    let mut bans = changes.bans.iter();
    accounts.any(|(name, new)| new.is_some() && cache.account(name).is_none())
        || tokens.any(|(id, new)| new.is_some() && cache.token(id).is_none())
        || rules.any(|((grantee, subject), new)| {
            new.is_some() && cache.rule(grantee, subject).is_none()
        })
        || bans.any(|(target, new)| new.is_some() && cache.ban(target).is_none())
}

/// Updates the login of a connection that has changed its own password, or turned on its second
/// factor. Otherwise the change would disconnect it, like every other connection with the password.
fn renew_login(client: &Client, access: &AccessControl, changes: &AclChanges) {
    let Principal::Account(id, _) = client.principal() else {
        return;
    };
    let Some(Some(account)) = changes.accounts.get(&*fold_case(&id.name)) else {
        return;
    };
    let cache = access.cache();
    let has_new_password = cache
        .account(&id.name)
        .is_some_and(|old| old.password != account.password);
    let has_proof = client.login().is_some_and(|login| login.proof.is_some());
    if has_new_password || !has_proof && !changes.second_factors.is_empty() {
        let principal = Principal::Account(id, Credential::Password(account.password_version));
        client.set_login(Arc::new(Login {
            proof: account.has_second_factor.then_some(FactorProof::Code),
            ..access.login(principal)
        }));
    }
}

/// Writes `changes` to the audit log, omitting secrets. `cache` must still hold the previous state.
fn audit(actor: &Actor, cache: &AclCache, changes: &AclChanges) {
    for (name, new) in &changes.accounts {
        let change = match (cache.account(name), new) {
            (Some(old), Some(new)) if old.display_name != new.display_name => {
                let display_name = new.display_name.as_deref().unwrap_or_default();
                format!("display name {}", quote(display_name))
            }
            (Some(old), Some(new)) if old.password != new.password => {
                format!("changed, role {}, new password", new.role.as_str())
            }
            (Some(old), Some(new)) if old.has_second_factor != new.has_second_factor => {
                let verb = if new.has_second_factor {
                    "added"
                } else {
                    "removed"
                };
                format!("second factor {verb}")
            }
            (Some(_), Some(new)) => format!("changed, role {}", new.role.as_str()),
            (None, Some(Account { role, oidc_id, .. })) => match oidc_id {
                Some(id) => format!("created for {id}, role {}", role.as_str()),
                None => format!("created, role {}", role.as_str()),
            },
            (_, None) => "deleted".to_owned(),
        };
        actor.log(&format!("account/{name}"), &change);
    }
    for (id, new) in &changes.tokens {
        let change = match (cache.token(id), new) {
            (_, Some(new)) if new.logged_out => format!("{} logged out", new.account),
            (None, Some(new)) => format!("created for {}{}", new.account, until(new.expires_at)),
            (Some(old), None) => format!("revoked for {}", old.account),
            _ => continue,
        };
        actor.log(&format!("token/{id}"), &change);
    }
    for ((grantee, subject), new) in &changes.rules {
        let change = new.map_or_else(|| "deleted".to_owned(), |access| format!("set to {access}"));
        actor.log(&format!("rule/{grantee}/{subject}"), &change);
    }
    for (target, new) in &changes.bans {
        let change = match new {
            Some(ban) => format!("banned{}", until(ban.until)),
            None => "deleted".to_owned(),
        };
        actor.log(&format!("ban/{target}"), &change);
    }
    for (id, new) in &changes.invitations {
        let mut accounts = changes.accounts.keys();
        let new_account = accounts.find(|key| cache.account(key).is_none());
        let change = match (cache.invitation(id), new, new_account) {
            (None, Some(new), _) => {
                let expiry = Rfc3339::new(new.expires_at);
                format!("created, limit {} until {expiry}", new.max_uses)
            }
            (Some(_), _, Some(account)) => format!("used by {account}"),
            (Some(_), None, None) => "deleted".to_owned(),
            _ => continue,
        };
        actor.log(&format!("invitation/{id}"), &change);
    }
    for (channel, new) in &changes.private_channels {
        let change = match new {
            Some(new) => format!("members {}", Vec::from_iter(new.members.clone()).join(" ")),
            None => "made public".to_owned(),
        };
        actor.log(&format!("private/{channel}"), &change);
    }
    if changes.welcome.is_some() {
        actor.log("welcome", "changed");
    }
}

/// Returns ` until TIME`, or an empty string if there is no expiry.
fn until(expiry_at: Option<Timestamp>) -> String {
    expiry_at.map_or(String::new(), |at| format!(" until {}", Rfc3339::new(at)))
}
