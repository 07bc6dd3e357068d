//! The `people` and `profile` commands.

use super::{admit_change, display_name};
use crate::accounts::{find_account, no_such_account};
use crate::context::lists::BoundedRows;
use crate::context::{OwnedCall, Result};
use hubbub_auth::records::{Account, Role};
use hubbub_auth::{AUTHORIZATION_COST, account_key};
use hubbub_shared::names::direct::direct_channel;
use hubbub_shared::protocol::access::{Permission, SubjectKind};
use hubbub_shared::protocol::error::{DenialReason, ProtocolError};
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::people::{PeopleReply, PersonInfo};
use hubbub_shared::protocol::reply::Reply;
use std::sync::Arc;

/// The approximate encoded size of a row without its display name, in bytes.
const ROW_BYTES: usize = 200;

/// Lists the accounts that the caller may look up, or shows one that it may look up or message.
pub(crate) async fn people(call: Arc<OwnedCall>) -> Result<Reply> {
    let server = &call.server;
    if let Some(name) = call.command().text("name")? {
        return show(&call, &name);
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
            && let Some(row) = describe(&call, &account)
        {
            let bytes = ROW_BYTES + row.display_name.as_deref().map_or(0, str::len);
            people.push(row, bytes, &server.broker.limits, &mut turn);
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
    let own = call.caller.principal().account();
    let name = match (call.command().text("account")?, own) {
        (Some(name), _) => name.into_owned(),
        (None, Some(own)) => own.name.to_string(),
        (None, None) => {
            let message = "only accounts have a profile; log in, or add account=NAME";
            return Err(ProtocolError::denied(DenialReason::LoginRequired, message));
        }
    };
    let Some(text) = call.command().text("display_name")? else {
        return show(&call, &name);
    };
    admit_change(&call)?;
    let display_name = display_name::parse(&text)?;
    if let Some(display_name) = &display_name {
        call.server.check_not_system_name(display_name)?;
    }

    let shown = name.clone();
    let commit = call.change_acl(move |call, cache, changes| {
        if !call.is_own_account(&name) {
            call.require_admin("changing another account's profile")?;
        }
        let account = Account {
            display_name: display_name.clone(),
            ..find_account(cache, &name)?.clone()
        };
        if let Some(display_name) = &display_name {
            cache.check_not_confusable(display_name, Some(&name))?;
        }
        changes.put_account(account);
        Ok(())
    });
    commit.await?;
    show(&call, &shown)
}

/// Replies with one account. An account that the caller may not see is reported as missing.
fn show(call: &OwnedCall, name: &str) -> Result<Reply> {
    let account = call.server.access.cache().account(name).cloned();
    let person = account.and_then(|account| describe(call, &account));
    Ok(Reply::People(PeopleReply {
        people: vec![person.ok_or_else(|| no_such_account(name, "people"))?],
        truncated: false,
    }))
}

/// Returns an account's row, or `None` if the caller may neither look it up nor message it. The ACL
/// cache must not be locked.
fn describe(call: &OwnedCall, account: &Account) -> Option<PersonInfo> {
    let server = &call.server;
    let access = &server.access;
    let login = call.login();
    let name = &account.name;
    if !access.can_see(login, SubjectKind::Person, name)
        && !access.allows(login, Permission::Write, SubjectKind::Person, name)
    {
        return None;
    }

    let local = server.broker.clients.find(name);
    let online = local.iter().any(|client| !client.is_idle_http())
        || !server.cluster.locate_client(name).is_empty();
    let own = access.personal_account(login);
    let channel = own.map(|own| direct_channel(&account_key(own), &account_key(&account.id())));
    Some(PersonInfo {
        name: name.clone(),
        display_name: account.display_name.clone(),
        admin: account.role == Role::Admin,
        bot: server.is_program(name),
        online,
        channel,
    })
}
