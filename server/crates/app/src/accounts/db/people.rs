//! The tables of invitations and private channels. [`super::acl`] reads and writes them together
//! with the other access control tables.

use super::acl::{from_json, to_json};
use crate::chat::db::conversations;
use hubbub_auth::records::{AclChanges, Invitation, PrivateChannel};
use hubbub_store::{Error, HubLock, Row};

pub(crate) fn decode_invitation(row: &mut Row) -> Result<Invitation, Error> {
    Ok(Invitation {
        token: row.take("token")?,
        label: row.take("label")?,
        channels: from_json(&row.take::<String>("channels")?)?,
        issued_by: from_json(&row.take::<String>("issued_by")?)?,
        created_at: row.take("created_ms")?,
        expires_at: row.take("expires_ms")?,
        uses: row.take::<i64>("uses")? as u32,
        max_uses: row.take::<i64>("max_uses")? as u32,
    })
}

pub(crate) fn decode_private_channel(row: &mut Row) -> Result<PrivateChannel, Error> {
    Ok(PrivateChannel {
        owner: row.take("owner")?,
        members: from_json(&row.take::<String>("members")?)?,
    })
}

/// Writes the invitations, private channels and conversations of `changes`. Its accounts must have
/// been written already.
pub(crate) fn write(sql: &mut dyn HubLock, changes: &AclChanges) -> Result<(), Error> {
    for (id, invitation) in &changes.invitations {
        let Some(invitation) = invitation else {
            sql.execute("DELETE FROM invitation WHERE id = $1", &[id])?;
            continue;
        };
        let upsert = "INSERT INTO invitation
                (id, token, label, channels, issued_by, created_ms, expires_ms, uses, max_uses)
            VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)
            ON CONFLICT (id) DO UPDATE SET channels = excluded.channels, uses = excluded.uses";
        sql.execute(
            upsert,
            &[
                id,
                &invitation.token,
                &invitation.label,
                &to_json(&invitation.channels),
                &to_json(&invitation.issued_by),
                &invitation.created_at,
                &invitation.expires_at,
                &i64::from(invitation.uses),
                &i64::from(invitation.max_uses),
            ],
        )?;
    }

    for (name, channel) in &changes.private_channels {
        let Some(PrivateChannel { owner, members }) = channel else {
            sql.execute("DELETE FROM private_channel WHERE name = $1", &[name])?;
            continue;
        };
        let upsert = "INSERT INTO private_channel (name, owner, members) VALUES ($1, $2, $3)
            ON CONFLICT (name) DO UPDATE SET owner = excluded.owner, members = excluded.members";
        sql.execute(upsert, &[name, owner, &to_json(members)])?;
    }

    for (account, channel) in &changes.followed {
        // An account whose list is full still becomes a member.
        conversations::add(sql, account, channel, None)?;
    }
    for (account, channel) in &changes.unfollowed {
        conversations::remove(sql, account, channel)?;
    }
    Ok(())
}
