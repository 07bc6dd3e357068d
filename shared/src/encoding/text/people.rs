//! The text form of the replies about people, their logins, invitations and private channels.

use super::rows::{RowWriter, list_summary, pluralize};
use crate::protocol::people::{InviteInfo, InvitesReply, MembersReply, PeopleReply, QrReply};
use crate::protocol::security::{RekeyReply, TotpSetupReply};

pub(super) fn people(list: &PeopleReply, rows: &mut RowWriter<'_>) -> String {
    for person in &list.people {
        let mut row = person.name.clone();
        if let Some(display_name) = &person.display_name {
            row += &format!(" ({display_name})");
        }
        row += if person.online { " online" } else { " offline" };
        if person.admin {
            row += ", admin";
        }
        if person.second_factor {
            row += ", 2FA";
        }
        rows.row(&row);
    }
    list_summary(&list.people, "account", list.truncated, &[])
}

pub(super) fn invite(invite: &InviteInfo, rows: &mut RowWriter<'_>) -> String {
    rows.row(&invitation_link(invite));
    format!(
        "invitation {} expires {}",
        invite.id,
        rows.time(invite.expires_at)
    )
}

/// Returns the link of an invitation or, if the hub's address is unknown, the command that uses it.
fn invitation_link(invite: &InviteInfo) -> String {
    match &invite.url {
        Some(url) => url.clone(),
        None => format!("signup {} NAME PASSWORD", invite.token),
    }
}

pub(super) fn invites(list: &InvitesReply, rows: &mut RowWriter<'_>) -> String {
    for invite in &list.invites {
        let row = format!(
            "{} used {} of {}, expires {} {}",
            invite.id,
            invite.uses,
            invite.max_uses,
            rows.time(invite.expires_at),
            invite.label
        );
        rows.row(&format!("{}: {}", row.trim_end(), invitation_link(invite)));
    }
    pluralize(list.invites.len(), "invitation")
}

pub(super) fn qr(code: &QrReply, rows: &mut RowWriter<'_>) -> String {
    for row in &code.rows {
        rows.row(row);
    }
    pluralize(code.rows.len(), "row")
}

pub(super) fn totp_setup(setup: &TotpSetupReply, rows: &mut RowWriter<'_>) -> String {
    for it in &setup.password_uses {
        let used_at = rows.time(it.used_at);
        rows.row(&format!(
            "will need a token: {} from {}, last used {used_at}",
            it.protocol, it.address
        ));
    }
    rows.row(&setup.uri);
    format!("to confirm: totp on secret={} CODE", setup.secret)
}

pub(super) fn rekey(reply: &RekeyReply, rows: &mut RowWriter<'_>) -> String {
    for effect in &reply.effects {
        rows.row(effect);
    }
    for secret in &reply.replace_by_hand {
        rows.row(&format!("replace by hand: {secret}"));
    }
    let left = list_summary(&reply.replace_by_hand, "item", reply.truncated, &[]);
    format!("{}; by hand: {left}", rows.feedback(&reply.feedback))
}

pub(super) fn members(list: &MembersReply, rows: &mut RowWriter<'_>) -> String {
    for name in &list.members {
        if list.owner.as_ref() == Some(name) {
            rows.row(&format!("{name} (owner)"));
        } else {
            rows.row(name);
        }
    }
    let kind = if list.private { "private" } else { "public" };
    let count = pluralize(list.members.len(), "member");
    let description = format!("{} is {kind} and has {count}", list.channel);
    rows.feedback_or(&list.feedback, description)
}
