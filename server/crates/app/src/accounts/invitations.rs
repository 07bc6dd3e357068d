//! The `invite`, `invites`, `signup` and `qr` commands.
//!
//! An invitation is a row of the access control tables. `signup` counts a use in the transaction
//! that creates the account, so the limit holds across servers, and a failed attempt is not counted.
//! It also accepts the token of the [set-up link](super::setup).

use super::commit::done;
use super::{hash_new_password, new_account, parse_account_name, parse_expiry};
use crate::chat::people::display_name;
use crate::chat::people::private::add_member;
use crate::context::{Call, Outcome, OwnedCall, Result, Server, short_text, text_reply};
use crate::paging::delivery::commands::contacts::require_account;
use hubbub_auth::records::{Account, AclChanges, Invitation, Role};
use hubbub_auth::{constant_time_eq, random_secret, resembles_official, token_id_and_hash};
use hubbub_net::rt;
use hubbub_shared::names::{ClientName, Pattern, fold_case, is_system_channel, quote};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use hubbub_shared::protocol::limits::{
    DEFAULT_INVITATION_TTL, MAX_INVITATION_CHANNELS, MAX_INVITATION_USES, MAX_INVITATIONS,
    MAX_QR_BYTES,
};
use hubbub_shared::protocol::people::{InviteInfo, InvitedReply, InvitesReply, QrReply};
use hubbub_shared::protocol::reply::Reply;
use hubbub_shared::{Timestamp, clock};
use qrcode::{Color, QrCode};
use std::sync::Arc;

/// The start of every invitation's secret.
const SECRET_PREFIX: &str = "inv_";
/// Maximum lifetime of an invitation.
const MAX_LIFETIME_DAYS: i64 = 30;

pub(crate) async fn invite(call: Arc<OwnedCall>) -> Result<Reply> {
    if call.command().choice("action", &["create", "delete"])? == Some("create") {
        return create(call).await;
    }

    let missing = || ProtocolError::bad_argument("specify an id; the invites command lists them");
    let target = call.command().text("label")?.ok_or_else(missing)?;
    let id = if target.starts_with(SECRET_PREFIX) {
        token_id_and_hash(&target).0
    } else {
        target.into_owned()
    };
    let summary = format!("deleted the invitation {id}");
    let commit = call.change_acl(move |_, cache, changes| {
        if cache.invitation(&id).is_none() {
            return Err(ProtocolError::bad_argument(format!(
                "invitation {} does not exist",
                quote(&id)
            )));
        }
        changes.invitations.insert(id.clone(), None);
        Ok(())
    });
    done(summary, commit.await?)
}

async fn create(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let defaults = &call.server.accounts.invitation_defaults;
    let now = clock::timestamp();
    let max_uses = parse_uses(command)?;
    let expires_at = parse_expiry(&call, "expires", now)?.unwrap_or(now + DEFAULT_INVITATION_TTL);
    if expires_at.ms_since(now) > MAX_LIFETIME_DAYS * 86_400_000 {
        return Err(ProtocolError::bad_argument(format!(
            "an invitation must expire within {MAX_LIFETIME_DAYS} days"
        )));
    }
    let channels = match command.text("channels")? {
        Some(list) => parse_channels(&list).map_err(ProtocolError::bad_argument)?,
        None => defaults.channels.clone(),
    };
    let account = call.caller.principal().account();
    for channel in &channels {
        let cache = call.server.access.cache();
        let private = cache.private_channel(channel).zip(account);
        if !private.is_some_and(|(private, id)| private.has_member(&id.name)) {
            call.server.check_private_owner(&call.caller, channel)?;
        }
    }

    let token = format!("{SECRET_PREFIX}{}", random_secret()?);
    let (id, _) = token_id_and_hash(&token);
    let invitation = Invitation {
        token,
        uses: 0,
        max_uses,
        label: short_text(command, "label", "a label")?.unwrap_or_default(),
        channels,
        issued_by: call.caller.principal().clone(),
        created_at: now,
        expires_at,
    };
    let reply = Reply::Invite(Box::new(describe(&call.server, &id, &invitation)));

    let commit = call.change_acl(move |call, cache, changes| {
        require_admin_account(&call.server)?;
        let (pending, expired): (Vec<_>, Vec<_>) = cache
            .invitations()
            .partition(|(_, other)| other.expires_at > now);
        if pending.len() >= MAX_INVITATIONS {
            let message = format!("there are {MAX_INVITATIONS} open invitations; delete some");
            return Err(ProtocolError::new(Code::TooMany, message));
        }

        let rows = &mut changes.invitations;
        rows.extend(expired.into_iter().map(|(id, _)| (id.to_owned(), None)));
        rows.insert(id.clone(), Some(invitation.clone()));
        Ok(())
    });
    commit.await.map(|_| reply)
}

/// Parses `uses`, which JSON may give as a number or as a string.
fn parse_uses(command: &Command<'_>) -> Result<u32> {
    let text = match command.number("uses") {
        Ok(number) => number.unwrap_or(1).to_string(),
        Err(_) => command.required("uses")?.into_owned(),
    };
    let valid = 1..=MAX_INVITATION_USES;
    let uses = text.parse().ok().filter(|uses| valid.contains(uses));
    uses.ok_or_else(|| {
        ProtocolError::bad_argument(format!(
            "uses must be from 1 to {MAX_INVITATION_USES}, not {}",
            quote(&text)
        ))
    })
}

pub(crate) fn invites(call: Call<'_>) -> Result<Outcome> {
    let cache = call.server.access.cache();
    let mut pending: Vec<_> = cache
        .invitations()
        .filter(|(_, invitation)| invitation.expires_at > call.turn.now.wall)
        .collect();
    pending.sort_by_key(|(_, invitation)| invitation.created_at);

    let invites = pending
        .into_iter()
        .map(|(id, invitation)| describe(call.server, id, invitation))
        .collect();
    Ok(Outcome::Reply(Reply::Invites(InvitesReply { invites })))
}

/// Checks an invitation, and creates an account with it if a name and a password are given.
pub(crate) async fn signup(call: Arc<OwnedCall>) -> Result<Reply> {
    let server = &call.server;
    let command = &call.command();
    let now = clock::timestamp();
    let token = command.required("token")?.into_owned();
    let found = find(server, &token, now);
    let grant = server
        .accounts
        .passwords
        .throttle_invitation(&call.client, &token, found)?;

    let (name, password) = match (command.text("name")?, command.text("password")?) {
        (Some(name), Some(password)) => (parse_account_name(&name)?, password),
        (None, None) => return Ok(introduce(server, grant)),
        _ => {
            let message = "signup requires both a name and a password: signup TOKEN NAME PASSWORD";
            return Err(ProtocolError::bad_argument(message));
        }
    };
    let signup = Signup {
        display_name: display_name::parse(&command.text("display_name")?.unwrap_or_default())?,
        token,
        name,
        now,
    };
    server.check_not_system_name(signup.name.as_str())?;
    if let Some(display_name) = &signup.display_name {
        server.check_not_system_name(display_name)?;
    }
    // Do not hash the password of an attempt that is bound to fail.
    signup.plan(server, "", &mut AclChanges::default())?;
    let hash = hash_new_password(&call, &password).await?;

    let summary = format!("created the account {}; log in next", signup.name);
    let commit = call.change_acl(move |call, _, changes| signup.plan(&call.server, &hash, changes));
    done(summary, commit.await?)
}

pub(crate) async fn qr(call: Arc<OwnedCall>) -> Result<Reply> {
    require_account(&call)?;
    let text = call.command().required("text")?.into_owned();
    if text.len() > MAX_QR_BYTES {
        let message = format!("a QR code holds at most {MAX_QR_BYTES} bytes");
        return Err(ProtocolError::new(Code::TooLarge, message));
    }

    // Choosing the mask of a large code takes several milliseconds.
    let code = rt::unblock(move || QrCode::new(text)).await;
    let code = code.map_err(|error| ProtocolError::bad_argument(error.to_string()))?;
    let to_digit = |module: &Color| if *module == Color::Dark { '1' } else { '0' };
    let rows = code
        .to_colors()
        .chunks(code.width())
        .map(|row| row.iter().map(to_digit).collect())
        .collect();
    Ok(Reply::Qr(QrReply { rows }))
}

/// The kind of account that a sign-up token grants.
enum Grant {
    /// The set-up link.
    FirstAdmin,
    /// The invitation with this id.
    Member(String, Invitation),
}

/// A request for an account.
struct Signup {
    token: String,
    name: ClientName,
    display_name: Option<String>,
    now: Timestamp,
}

impl Signup {
    /// Records the changes that use the invitation and create the account.
    fn plan(&self, server: &Server, password_hash: &str, changes: &mut AclChanges) -> Result<()> {
        let name = self.name.as_str();
        let access = &server.access;
        let cache = access.cache();
        let (role, channels) = match find(server, &self.token, self.now)? {
            Grant::FirstAdmin => (
                Role::Admin,
                server.accounts.invitation_defaults.channels.clone(),
            ),
            Grant::Member(id, mut invitation) => {
                require_admin_account(server)?;
                let mut names = [name].into_iter().chain(self.display_name.as_deref());
                if let Some(name) = names.find(|name| resembles_official(name)) {
                    let message = format!("{name} is reserved for the hub; choose your own name");
                    return Err(ProtocolError::new(Code::NameTaken, message));
                }
                let channels = invitation.channels.clone();
                invitation.uses += 1;
                let remaining = (invitation.uses < invitation.max_uses).then_some(invitation);
                changes.invitations.insert(id, remaining);
                (Role::Member, channels)
            }
        };
        // Unlike an admin, an invitee may not reuse or imitate the name of any account.
        if access.check_name(&self.name, None).is_err() {
            let message = format!("{name} or a similar name is taken; choose another name");
            return Err(ProtocolError::new(Code::NameTaken, message));
        }
        cache.check_not_confusable(name, None)?;
        if let Some(display_name) = &self.display_name {
            cache.check_not_confusable(display_name, None)?;
        }

        let account = Account {
            role,
            password: Some(password_hash.to_owned()),
            display_name: self.display_name.clone(),
            ..new_account(&cache, name, self.now)?
        };
        let key = String::from(fold_case(name));
        for channel in &channels {
            if let Some(mut private) = cache.private_channel(channel).cloned() {
                add_member(&mut private, channel, name)?;
                changes.put_private_channel(channel, private);
            }
            changes.followed.insert((key.clone(), channel.clone()));
        }
        changes.names.insert(key, None);
        changes.put_account(account);
        Ok(())
    }
}

/// Looks up a sign-up token. Fails with `invalid-token` if it is unknown, used up or expired.
fn find(server: &Server, token: &str, now: Timestamp) -> Result<Grant> {
    if let Some((id, invitation)) = server.access.find_invitation(token, now) {
        return Ok(Grant::Member(id, invitation));
    }
    let message = match server.setup_token() {
        Some(expected) if constant_time_eq(&expected, token.trim()) => {
            return Ok(Grant::FirstAdmin);
        }
        Some(_) => "this is not the hub's set-up code; hubbubd status shows the link that has it",
        None => "this invitation is unknown, is used up or has expired; ask an admin for a new one",
    };
    Err(ProtocolError::denied(DenialReason::InvalidToken, message))
}

/// Returns the reply to a `signup` without a name: the invitation's author and channels.
fn introduce(server: &Server, grant: Grant) -> Reply {
    let Grant::Member(_, invitation) = grant else {
        return text_reply("the invitation is valid");
    };
    let cache = server.access.cache();
    let issuer = invitation.issued_by.account();
    let account = issuer.and_then(|issuer| cache.account(&issuer.name));
    Reply::Invited(InvitedReply {
        invited_by: account.map(|it| it.display_name.as_ref().unwrap_or(&it.name).clone()),
        channels: invitation.channels,
    })
}

/// Checks that the hub has an admin account, because the first account must be one.
fn require_admin_account(server: &Server) -> Result<()> {
    let cache = server.access.cache();
    if cache.accounts().any(|account| account.role == Role::Admin) {
        return Ok(());
    }
    let message = "the first account must be an admin; create yours with the set-up link, which \
                   hubbubd status shows";
    Err(ProtocolError::new(Code::NotAllowed, message))
}

fn describe(server: &Server, id: &str, invitation: &Invitation) -> InviteInfo {
    let base_url = server.accounts.invitation_defaults.base_url.as_deref();
    let issuer = invitation.issued_by.account();
    InviteInfo {
        id: id.to_owned(),
        token: invitation.token.clone(),
        url: base_url.map(|base_url| link(base_url, &invitation.token)),
        uses: invitation.uses,
        max_uses: invitation.max_uses,
        label: invitation.label.clone(),
        channels: invitation.channels.clone(),
        created_by: issuer.map(|issuer| issuer.name.to_string()),
        expires_at: invitation.expires_at,
    }
}

/// Returns the link that opens the sign-up form. Browsers do not send the fragment to any server.
pub(crate) fn link(hub_url: &str, token: &str) -> String {
    format!("{hub_url}/?invite#{token}")
}

/// Parses the comma-separated channels and patterns that a new account starts with.
pub fn parse_channels(text: &str) -> std::result::Result<Vec<String>, String> {
    let mut channels = Vec::new();
    let items = text.split(',').map(str::trim);
    for item in items.filter(|item| !matches!(*item, "" | "none")) {
        let channel = Pattern::parse(item)
            .map_err(|error| error.message)?
            .to_string();
        if is_system_channel(&channel) {
            return Err(format!(
                "{}: expected a channel such as general",
                quote(item)
            ));
        }
        if !channels.contains(&channel) {
            channels.push(channel);
        }
        if channels.len() > MAX_INVITATION_CHANNELS {
            return Err(format!(
                "expected at most {MAX_INVITATION_CHANNELS} channels"
            ));
        }
    }
    Ok(channels)
}
