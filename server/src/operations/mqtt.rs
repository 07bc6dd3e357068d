//! Admin commands that list and delete MQTT's retained messages and persistent sessions.

use super::context::{Call, Outcome, Result, Server, reply_done, spawn_then};
use crate::engine::Hint;
use crate::store::Store;
use hubbub_hub::Timestamp;
use hubbub_shared::names::{Pattern, quote, validate_channel_name};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::reply::{
    Reply, RetainedInfo, RetainedReply, SessionInfo, SessionsReply,
};
use hubbub_store::repository::mqtt::{retained, sessions};
use std::sync::Arc;

/// Estimated upper bound on the size of one row in a list reply, in bytes.
const ROW_BYTES: usize = 512;

pub(super) fn retained(call: Call<'_>) -> Result<Outcome> {
    let pattern = call
        .command
        .text("match")?
        .map(|text| Pattern::parse(&text))
        .transpose()?;
    let limit = max_rows(&call)?;
    let rows = store(call.server)?.query(call.server.tenant_of(call.caller).id, move |sql| {
        let (mut rows, mut after) = (Vec::new(), String::new());
        while rows.len() <= limit {
            let page = retained::list(sql, &after, MAX_LIST_ROWS)?;
            let Some(last) = page.last() else {
                break;
            };
            after.clone_from(&last.channel);
            rows.extend(page.into_iter().filter(|row| {
                pattern
                    .as_ref()
                    .is_none_or(|pattern| pattern.matches(&row.channel))
            }));
        }
        Ok(rows)
    });

    spawn_then(call.into_context(), rows, move |_, rows| {
        let rows = rows?;
        let truncated = rows.len() > limit;
        let retained = rows.into_iter().take(limit).map(|row| RetainedInfo {
            channel: row.channel,
            bytes: row.bytes,
            at: format_time(row.updated_ms),
            expires_at: row.expires_ms.map(format_time),
        });
        Ok(Outcome::Reply(Reply::Retained(RetainedReply {
            retained: retained.collect(),
            truncated,
        })))
    })
}

pub(super) fn unretain(call: Call<'_>) -> Result<Outcome> {
    let channel = validate_channel_name(&call.command.required("channel")?)?.to_owned();
    let text = format!("deleted the retained message of {channel}");
    let not_found = ProtocolError::bad_argument(format!(
        "{channel} has no retained message; use retained to list them"
    ));
    let deleted = store(call.server)?.transact(move |sql| retained::delete(sql, &channel));
    spawn_then(call.into_context(), deleted, move |ctx, deleted| {
        let existed = deleted?;
        // Notify all servers even if the database had no retained message, because a server may
        // hold one that it has not written yet.
        ctx.server.cluster.peers.hints.broadcast(Hint::Retained);
        if !existed {
            return Err(not_found);
        }
        reply_done(text)
    })
}

pub(super) fn sessions(call: Call<'_>) -> Result<Outcome> {
    let (name, limit) = (
        call.command.text("name")?.map(|name| name.into_owned()),
        max_rows(&call)?,
    );
    let tenant = call.server.tenant_of(call.caller).id;
    let rows = store(call.server)?.query(tenant, move |sql| {
        let info = |row: sessions::Session| SessionInfo {
            id: row.fence.session.to_string(),
            // Truncate the client id, which may be up to 65,535 bytes long.
            client_id: row.identity.client_id.chars().take(ROW_BYTES / 4).collect(),
            name: row.identity.name,
            subscriptions: row.subscriptions.len() as u64,
            queued: row.queued,
            expires_at: row.disconnected_ms.map(|disconnected_ms| {
                format_time(disconnected_ms + 1000 * i64::from(row.identity.expiry_s))
            }),
        };
        Ok(sessions::list(sql, name.as_deref(), limit + 1)?
            .into_iter()
            .map(info)
            .collect::<Vec<_>>())
    });

    spawn_then(call.into_context(), rows, move |_, rows| {
        let mut sessions = rows?;
        let truncated = sessions.len() > limit;
        sessions.truncate(limit);
        Ok(Outcome::Reply(Reply::Sessions(SessionsReply {
            sessions,
            truncated,
        })))
    })
}

pub(super) fn discard(call: Call<'_>) -> Result<Outcome> {
    let text = call.command.required("session_id")?;
    let not_found = ProtocolError::bad_argument(format!("session {} does not exist", quote(&text)));
    let Ok(id) = text.parse() else {
        return Err(not_found);
    };
    let deleted = store(call.server)?.transact(move |sql| sessions::delete(sql, id));
    spawn_then(call.into_context(), deleted, move |ctx, existed| {
        if !existed? {
            return Err(not_found);
        }
        ctx.server.cluster.peers.hints.broadcast(Hint::Sessions);
        reply_done(format!("discarded session {id}"))
    })
}

/// Returns this server's database. If it is not shared with the cluster, it holds only this
/// server's MQTT state.
fn store(server: &Server) -> Result<&Arc<Store>> {
    server
        .store
        .as_ref()
        .ok_or_else(|| ProtocolError::new(Code::Storage, "this server has no database"))
}

/// Returns how many rows fit into the caller's outbox.
fn max_rows(call: &Call<'_>) -> Result<usize> {
    Ok((call.caller.client()?.outbox.reply_capacity() / ROW_BYTES).min(MAX_LIST_ROWS))
}

fn format_time(unix_ms: i64) -> String {
    Timestamp::from_unix_ms(unix_ms).as_str().to_owned()
}
