//! The `totp` command, and the check of a second factor's code at a login.
//!
//! A second factor is never cached, only whether an account has one. Each code is checked in a
//! transaction, so it works once in the whole cluster.

use super::commit::done;
use super::db::logins;
use super::{charge_password_change, find_account};
use crate::context::{OwnedCall, Result, Server, SqlResult};
use crate::paging::delivery::{SecurityNotice, Wakeups};
use hubbub_auth::records::Account;
use hubbub_auth::second_factor::{CodeCheck, FREE_ATTEMPTS, SecondFactor, clock_advice};
use hubbub_broker::{AccountId, Credential, Principal};
use hubbub_shared::clock;
use hubbub_shared::encoding::text::{approximate_duration, pluralize};
use hubbub_shared::names::fold_case;
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::reply::Reply;
use hubbub_shared::protocol::security::{PasswordUse, RecoveryCodesReply, TotpSetupReply};
use hubbub_shared::zone::ClientZone;
use hubbub_store::HubLock;
use std::net::IpAddr;
use std::sync::Arc;

pub(crate) async fn totp(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let action = command.choice("action", &["setup", "on", "off"])?;
    if let Some(name) = command.text("account")?
        && !call.is_own_account(&name)
    {
        if action != Some("off") {
            let message = "only its owner can turn on two-factor authentication for an account";
            return Err(ProtocolError::bad_argument(message));
        }
        return turn_off(&call, name.into_owned()).await;
    }

    let name = match call.caller.principal() {
        Principal::Account(id, Credential::Password(_)) => id.name.to_string(),
        Principal::Account(id, _) if action == Some("setup") => id.name.to_string(),
        _ => {
            let message = "log in with your password to turn two-factor authentication on or off";
            return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
        }
    };
    match action {
        Some("setup") => set_up(&call, &name).await,
        Some("on") => turn_on(&call, name).await,
        _ => turn_off(&call, name).await,
    }
}

fn check_may_turn_on(account: &Account) -> Result<()> {
    let message = if account.has_second_factor {
        "two-factor authentication is already on; for a new key or new recovery codes, turn it off \
         first"
    } else if account.password.is_none() {
        "this account has no password to protect; with single sign-on, use the provider's \
         two-factor authentication"
    } else {
        return Ok(());
    };
    Err(ProtocolError::bad_argument(message))
}

async fn set_up(call: &Arc<OwnedCall>, name: &str) -> Result<Reply> {
    let server = &call.server;
    check_may_turn_on(find_account(&server.access.cache(), name)?)?;
    let url = url::Url::parse(server.delivery.sender.hub_url()).ok();
    let host = url.as_ref().and_then(url::Url::domain).unwrap_or_default();
    let (secret, uri) = SecondFactor::propose(format!("Hubbub {host}").trim_end(), name)?;

    // Unlike a query, a transaction runs after this write.
    server.accounts.acl.save_uses();
    let key = fold_case(name);
    let store = &server.store;
    let read = store.transact_without_fsync(move |sql| logins::password_logins(sql, &key));
    let password_uses = call
        .wait(read)
        .await??
        .into_iter()
        .map(|login| PasswordUse {
            address: login.addr,
            protocol: login.protocol,
            used_at: login.at,
        });
    Ok(Reply::TotpSetup(TotpSetupReply {
        secret,
        uri,
        password_uses: password_uses.collect(),
    }))
}

async fn turn_on(call: &Arc<OwnedCall>, name: String) -> Result<Reply> {
    let command = &call.command();
    let secret = command.required("secret")?;
    let code = command.required("code")?;
    let (factor, recovery_codes) =
        SecondFactor::enroll(&secret, &code, clock::timestamp(), &call.caller.zone)?;
    charge_password_change(call)?;

    let commit = call.change_acl(move |_, cache, changes| {
        let account = find_account(cache, &name)?;
        check_may_turn_on(account)?;
        changes.put_account(Account {
            has_second_factor: true,
            ..account.clone()
        });
        let key = fold_case(&name).into();
        changes.second_factors.insert(key, factor.clone());
        Ok(())
    });
    commit.await?;
    Ok(Reply::RecoveryCodes(RecoveryCodesReply { recovery_codes }))
}

async fn turn_off(call: &Arc<OwnedCall>, name: String) -> Result<Reply> {
    let summary = format!("turned off two-factor authentication for {name}");
    authorize_removal(call, &name)?;
    let commit = call.change_acl(move |call, cache, changes| {
        authorize_removal(call, &name)?;
        let account = find_account(cache, &name)?;
        if !account.has_second_factor {
            let message = format!("two-factor authentication is already off for {name}");
            return Err(ProtocolError::bad_argument(message));
        }
        changes.put_account(Account {
            has_second_factor: false,
            ..account.clone()
        });
        Ok(())
    });
    done(summary, commit.await?)
}

fn authorize_removal(call: &OwnedCall, name: &str) -> Result<()> {
    if call.is_own_account(name) {
        return Ok(());
    }
    call.require_admin("turning off the two-factor authentication of another account")
}

/// Checks and uses up the `code` of a client at `addr` that has entered the password of `principal`.
///
/// # Errors
/// `not-allowed` if the code is wrong or has been used, `rate-limited` after many wrong ones on any
/// server, and `storage`.
pub(super) async fn verify(
    server: &Server,
    principal: &Principal,
    code: String,
    addr: IpAddr,
    zone: &ClientZone,
) -> Result<()> {
    server
        .access
        .check_not_revoked(principal, clock::timestamp())?;
    let account = principal
        .account()
        .expect("only accounts have passwords")
        .clone();
    let delivery = server.delivery.clone();
    // A wrong code is not a refusal, which would roll back its count.
    let commit = server.store.transact(move |sql| {
        let sql = sql.lock_hub()?;
        let mut wakeups = Wakeups::default();
        let (check, notice) = check_code(sql, &account, &code, addr.to_canonical())?;
        if let Some(text) = notice {
            let account = account.clone();
            let table = delivery.current_table(sql)?;
            SecurityNotice { account, text }.send(sql, &table, None, &mut wakeups)?;
        }
        Ok((check, hubbub_store::now(sql)?, wakeups))
    });
    let (check, now, wakeups) = commit.await?;
    server.delivery.wake(wakeups);

    let message = match check {
        CodeCheck::Accepted | CodeCheck::Recovered => return Ok(()),
        CodeCheck::Replayed => "this code has been used; wait for the next one".to_owned(),
        CodeCheck::Wrong => format!(
            "wrong code; enter the six digits from your authenticator app, or an unused recovery \
             code; {}",
            clock_advice(now, zone)
        ),
        CodeCheck::Throttled(wait) => {
            let message = format!(
                "too many wrong codes; wait {}, or enter a recovery code",
                approximate_duration(wait)
            );
            return Err(ProtocolError::new(Code::RateLimited, message).retry_after(wait));
        }
    };
    Err(ProtocolError::denied(DenialReason::CodeRequired, message))
}

/// Returns the result, with the text of a notice to the account's owner if it deserves one.
fn check_code(
    sql: &mut dyn HubLock,
    account: &AccountId,
    code: &str,
    addr: IpAddr,
) -> SqlResult<(CodeCheck, Option<String>)> {
    let key = fold_case(&account.name);
    let Some(mut factor) = logins::second_factor(sql, &key)? else {
        return Ok((CodeCheck::Wrong, None));
    };
    let check = factor.check(code, hubbub_store::now(sql)?);
    let notice = match check {
        CodeCheck::Throttled(_) | CodeCheck::Replayed => return Ok((check, None)),
        CodeCheck::Accepted => None,
        CodeCheck::Recovered => Some(describe_recovery(&factor, addr)),
        CodeCheck::Wrong if factor.failures < FREE_ATTEMPTS => None,
        CodeCheck::Wrong => {
            let is_news = logins::mark_missing_code_reported(sql, &key)?;
            is_news.then(|| describe_failures(&factor, addr))
        }
    };
    logins::put_second_factor(sql, &key, &factor)?;
    Ok((check, notice))
}

fn describe_recovery(factor: &SecondFactor, addr: IpAddr) -> String {
    format!(
        "A recovery code was used to log in to your account from {addr}. You have {} left. For new \
         ones, turn two-factor authentication off and on. If that was not you, also change your \
         password.",
        pluralize(factor.recovery_hashes.len(), "code")
    )
}

fn describe_failures(factor: &SecondFactor, addr: IpAddr) -> String {
    format!(
        "Somebody has entered your correct password with {} wrong codes, the last from {addr}. If \
         that was not you, they know your password: change it now.",
        factor.failures
    )
}
