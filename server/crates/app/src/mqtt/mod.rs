//! Commands that list and delete MQTT's retained messages and persistent sessions.

pub mod db;

use super::context::{OwnedCall, Result, RetainedChannels, Server, text_reply};
use db::{retained, sessions};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::Headers;
use hubbub_shared::names::{Pattern, quote};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_LIST_ROWS;
use hubbub_shared::protocol::reply::{
    Reply, RetainedInfo, RetainedReply, SessionInfo, SessionsReply,
};
use hubbub_store::hints::Hint;
use std::sync::Arc;

/// Estimated upper bound on the size of one row in a list reply, in bytes.
const ROW_BYTES: usize = 512;
/// The number of retained messages that one query lists.
const PAGE_ROWS: usize = 1_000;

pub(super) async fn retained(call: Arc<OwnedCall>) -> Result<Reply> {
    let pattern = Pattern::parse(call.command().text("match")?.as_deref().unwrap_or(">"))?;
    let visibility = call.visibility();
    let limit = max_rows(&call);
    let index = index(&call.server)?;

    let is_exact = !pattern.has_wildcards();
    let mut channels = index.find(pattern, visibility, limit + 1).await;
    let mut list = RetainedReply {
        truncated: channels.len() > limit,
        ..RetainedReply::default()
    };
    channels.truncate(limit);

    // The queries of other tenants can run between pages.
    for page in channels.chunks(PAGE_ROWS) {
        let page = page.to_vec();
        let rows = call.query(move |sql, _| {
            let mut rows = Vec::new();
            for row in retained::summaries(sql, &page)? {
                let content = if is_exact {
                    retained::get(sql, &row.channel)?
                } else {
                    None
                };
                rows.push(retained_info(row, content, limit * ROW_BYTES));
            }
            Ok(rows)
        });
        list.retained.extend(rows.await?);
    }
    Ok(Reply::Retained(list))
}

/// Describes a retained message, with its whole `content` or else with its preview. A payload
/// is omitted if it takes more than `max_bytes` as JSON.
fn retained_info(
    row: retained::RetainedSummary,
    content: Option<retained::Retained>,
    max_bytes: usize,
) -> RetainedInfo {
    let (data, headers) = match content {
        Some(retained::Retained { message, .. }) => {
            (message.payload.get().to_json(), message.headers)
        }
        None => (
            row.preview.and_then(|text| Payload::Text(&text).to_json()),
            Headers::default(),
        ),
    };
    RetainedInfo {
        channel: row.channel,
        bytes: row.bytes,
        at: row.updated_at,
        expires_at: row.expires_at,
        data: data.filter(|json| json.get().len() <= max_bytes),
        headers,
    }
}

pub(super) async fn unretain(call: Arc<OwnedCall>) -> Result<Reply> {
    let channel = call.channel()?;
    index(&call.server)?.flush_all_servers().await;
    let name = channel.clone();
    let delete = call.transact(move |sql, call| retained::delete(call.lock_hub(sql)?, &name));
    let existed = delete.await?;
    // Notify all servers even if the database had no retained message, because a server that
    // did not respond may hold one that it has not written yet.
    call.server.store.hints.broadcast(Hint::Retained);
    if !existed {
        let message = format!("{channel} has no retained message; use retained to list them");
        return Err(ProtocolError::bad_argument(message));
    }
    call.audit(&format!("retained/{channel}"), "deleted");
    Ok(text_reply(format!(
        "deleted the retained message of {channel}"
    )))
}

pub(super) async fn sessions(call: Arc<OwnedCall>) -> Result<Reply> {
    let name = call.command().text("name")?.map(|name| name.into_owned());
    let limit = max_rows(&call);
    let read = call.query(move |sql, _| sessions::list(sql, name.as_deref(), limit + 1));
    let rows = read.await?;
    Ok(Reply::Sessions(SessionsReply {
        truncated: rows.len() > limit,
        sessions: rows.into_iter().take(limit).map(session_info).collect(),
    }))
}

fn session_info(row: sessions::SessionRow) -> SessionInfo {
    let expiry_ms = 1000 * i64::from(row.identity.expiry_s);
    SessionInfo {
        id: row.fence.session.to_string(),
        // Truncate the client id, which may be up to 65,535 bytes long.
        client_id: row.identity.client_id.chars().take(ROW_BYTES / 4).collect(),
        name: row.identity.name,
        subscriptions: row.subscriptions.len() as u64,
        queued: row.queued,
        expires_at: row.disconnected_at.map(|at| at.add_ms(expiry_ms)),
    }
}

pub(super) async fn discard(call: Arc<OwnedCall>) -> Result<Reply> {
    let text = call.command().required("session_id")?;
    let not_found = ProtocolError::bad_argument(format!("session {} does not exist", quote(&text)));
    let Ok(id) = text.parse() else {
        return Err(not_found);
    };
    let deleted = call.transact(move |sql, call| sessions::delete(call.lock_hub(sql)?, id));
    if !deleted.await? {
        return Err(not_found);
    }
    call.audit(&format!("session/{id}"), "deleted");
    call.server.store.hints.broadcast(Hint::Sessions);
    Ok(text_reply(format!("discarded session {id}")))
}

fn index(server: &Server) -> Result<Arc<dyn RetainedChannels>> {
    let index = server.retained_channels.get().cloned();
    index.ok_or_else(|| ProtocolError::new(Code::Internal, "MQTT has not been started"))
}

/// Returns how many rows fit into the caller's outbox.
fn max_rows(call: &OwnedCall) -> usize {
    (call.client.outbox.reply_capacity() / ROW_BYTES).min(MAX_LIST_ROWS)
}
