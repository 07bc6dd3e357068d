//! The `people` and `profile` commands.

use super::{admit_change, display_name};
use crate::auth::find_account;
use crate::context::{Caller, OwnedCall, Result, Server};
use crate::lists::BoundedRows;
use hubbub_auth::records::{Account, Role};
use hubbub_auth::{AUTHORIZATION_COST, account_key};
use hubbub_shared::names::direct::direct_channel;
use hubbub_shared::names::{fold_case, quote};
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::people::{PeopleReply, PersonInfo};
use hubbub_shared::protocol::reply::Reply;
use std::sync::Arc;

/// The approximate encoded size of a row without its display name, in bytes.
const ROW_BYTES: usize = 200;

/// Lists the accounts that the caller may look up, or shows one that it may look up or message.
pub(crate) async fn people(call: Arc<OwnedCall>) -> Result<Reply> {
    let OwnedCall { server, caller, .. } = &*call;
    if let Some(name) = call.command().text("name")? {
        return show(server, caller, &name);
    }

    let access = &server.access;
    let mut turn = server.writer.command_turn();
    let mut people = BoundedRows::new(MAX_LIST_ROWS);
    let mut last = String::new();
    while !people.truncated {
        turn.yield_if_needed().await;
        let Some(account) = access.cache().account_after(&last).cloned() else {
            break;
        };
        turn.consume_budget(AUTHORIZATION_COST);
        if access.can_see(call.login(), SubjectKind::Person, &account.name)
            && let Some(row) = describe(server, caller, &account)
        {
            let bytes = ROW_BYTES + row.display_name.as_deref().map_or(0, str::len);
            people.push(row, bytes, &server.hub.limits, &mut turn);
        }
        last = account.name;
    }
    Ok(Reply::People(PeopleReply {
        people: people.rows,
        truncated: people.truncated,
    }))
}

/// Shows or sets the display name of an account.
pub(crate) async fn profile(call: Arc<OwnedCall>) -> Result<Reply> {
    let name = match (
        call.command().text("account")?,
        call.caller.principal().account(),
    ) {
        (Some(name), _) => name.into_owned(),
        (None, Some(own)) => own.name.to_string(),
        (None, None) => {
            let message = "only accounts have a profile; log in, or add account=NAME";
            return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
        }
    };
    let Some(text) = call.command().text("display_name")? else {
        return show(&call.server, &call.caller, &name);
    };
    admit_change(&call)?;
    let display_name = display_name::parse(&text)?;
    if let Some(display_name) = &display_name {
        call.server.check_not_system_name(display_name)?;
    }

    let shown = name.clone();
    let commit = call.change_acl(move |call, cache, changes| {
        if !call.is_own_account(&name) {
            let action = "changing another account's profile";
            call.require_admin(action)?;
        }
        let account = Account {
            display_name: display_name.clone(),
            ..find_account(cache, &name)?.clone()
        };
        if let Some(display_name) = &display_name {
            cache.check_not_confusable(display_name, Some(&name))?;
        }
        changes
            .accounts
            .insert(fold_case(&name).into(), Some(account));
        Ok(())
    });
    commit.await?;
    show(&call.server, &call.caller, &shown)
}

/// Replies with one account. An account that the caller may not see is reported as missing.
fn show(server: &Server, caller: &Caller, name: &str) -> Result<Reply> {
    let account = server.access.cache().account(name).cloned();
    let Some(person) = account.and_then(|account| describe(server, caller, &account)) else {
        let message = format!(
            "account {} does not exist; the people command lists accounts",
            quote(name)
        );
        return Err(ProtocolError::new(Code::NoSuchClient, message));
    };
    Ok(Reply::People(PeopleReply {
        people: vec![person],
        truncated: false,
    }))
}

/// Returns an account's row, or `None` if the caller may neither look it up nor message it. The ACL
/// cache must not be locked.
fn describe(server: &Server, caller: &Caller, account: &Account) -> Option<PersonInfo> {
    let access = &server.access;
    let login = caller.login.as_deref();
    let name = &account.name;
    if !access.can_see(login, SubjectKind::Person, name)
        && !access.allows(login, Permission::Write, SubjectKind::Person, name)
    {
        return None;
    }

    let local = server.hub.clients.find(name);
    let online = local.iter().any(|client| !client.is_idle_http())
        || !server.cluster.locate_client(name).is_empty();
    let channel = match caller.principal().account() {
        Some(own_id) if !access.is_restricted(login) => Some(direct_channel(
            &account_key(own_id),
            &account_key(&account.id()),
        )),
        _ => None,
    };
    Some(PersonInfo {
        name: name.clone(),
        display_name: account.display_name.clone(),
        admin: account.role == Role::Admin,
        bot: server.is_program(name),
        online,
        channel,
    })
}
