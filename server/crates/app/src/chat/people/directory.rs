//! The `people` and `profile` commands.

use super::{admit_change, display_name};
use crate::accounts::{find_account, no_such_account};
use crate::chat::db::conversations;
use crate::context::lists::BoundedRows;
use crate::context::{OwnedCall, Result};
use hubbub_auth::records::{Account, Role};
use hubbub_auth::{AUTHORIZATION_COST, account_key};
use hubbub_shared::names::direct::direct_channel;
use hubbub_shared::names::fold_case;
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
        return show(&call, &name).await;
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
    mark_devices(&call, &mut people.rows).await;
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
        return show(&call, &name).await;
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
    show(&call, &shown).await
}

/// Replies with one account. An account that the caller may not see is reported as missing.
async fn show(call: &Arc<OwnedCall>, name: &str) -> Result<Reply> {
    let account = call.server.access.cache().account(name).cloned();
    let person = account.and_then(|account| describe(call, &account));
    let mut people = vec![person.ok_or_else(|| no_such_account(name, "people"))?];
    mark_devices(call, &mut people).await;
    Ok(Reply::People(PeopleReply {
        people,
        truncated: false,
    }))
}

/// Marks as bots the accounts that have a password, but no other sign of a person: they have the role
/// `user`, and no single sign-on, display name, contact method or followed channel.
///
/// Many devices can log in only with a password. This decides how clients show such an account, and
/// never what it may do.
async fn mark_devices(call: &Arc<OwnedCall>, people: &mut [PersonInfo]) {
    let server = &call.server;
    let table = server.delivery.table();
    let mut candidates = Vec::new();
    for person in people.iter().filter(|person| !person.bot) {
        let key = fold_case(&person.name);
        if let Some(account) = server.access.cache().account(&person.name)
            && account.role == Role::User
            && account.oidc_id.is_none()
            && account.display_name.is_none()
            && table.contacts_of(&key).is_empty()
        {
            candidates.push(key.to_string());
        }
    }
    if candidates.is_empty() {
        return;
    }

    let read = call.query(move |sql, _| conversations::without_channels(sql, &candidates));
    // Clients need the list also while the database is unavailable.
    let devices = read.await.unwrap_or_default();
    for person in people {
        person.bot |= devices.contains(&*fold_case(&person.name));
    }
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
        second_factor: account.has_second_factor && call.is_admin(),
        online,
        channel,
    })
}
