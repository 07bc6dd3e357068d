//! The commands with which admins list and delete the stored state of MQTT.

use super::context::{done, later, Call, Outcome, Result, Server};
use crate::engine::Hint;
use crate::store::Store;
use hubbub_hub::Stamp;
use hubbub_shared::limits::MAX_LIST_ROWS;
use hubbub_shared::names::{channel_str, Pattern};
use hubbub_shared::refusal::{Code, Refusal};
use hubbub_shared::reply::{Reply, RetainedInfo, RetainedReply};
use hubbub_store::repository::retained;
use std::sync::Arc;

/// The size of a row of a list in the reply, in bytes, at the most. A guess.
const ROW_BYTES: usize = 512;

pub(super) fn retained(call: Call<'_>) -> Result<Outcome> {
    let pattern = call.command.text("match")?.map(|text| Pattern::parse(&text)).transpose()?;
    let limit = max_rows(&call)?;
    let rows = store(call.server)?.query(call.server.tenant_of(call.caller).id, move |sql| {
        let (mut rows, mut after) = (Vec::new(), String::new());
        while rows.len() <= limit {
            let page = retained::list(sql, &after, MAX_LIST_ROWS)?;
            let Some(last) = page.last() else { break };
            after.clone_from(&last.channel);
            rows.extend(
                page.into_iter().filter(|row| pattern.as_ref().is_none_or(|it| it.matches(&row.channel))),
            );
        }
        Ok(rows)
    });

    later(call.asker(), rows, move |_, rows| {
        let rows = rows?;
        let truncated = rows.len() > limit;
        let retained = rows.into_iter().take(limit).map(|row| RetainedInfo {
            channel: row.channel,
            bytes: row.bytes,
            at: time(row.updated_ms),
            expires_at: row.expires_ms.map(time),
        });
        Ok(Outcome::Reply(Reply::Retained(RetainedReply { retained: retained.collect(), truncated })))
    })
}

pub(super) fn unretain(call: Call<'_>) -> Result<Outcome> {
    let channel = channel_str(&call.command.required("channel")?)?.to_owned();
    let said = format!("deleted the retained message of {channel}");
    let deleted = store(call.server)?.transact(move |sql| retained::delete(sql, &channel));
    later(call.asker(), deleted, move |asker, deleted| {
        deleted?;
        asker.server.cluster.peers.hints.announce(Hint::Retained);
        done(said)
    })
}

/// Returns the store. In a cluster without a shared database, it has the MQTT state of this server.
fn store(server: &Server) -> Result<&Arc<Store>> {
    server.store.as_ref().ok_or_else(|| Refusal::new(Code::Storage, "this server has no database"))
}

/// Returns how many rows fit into the caller's outbox.
fn max_rows(call: &Call<'_>) -> Result<usize> {
    Ok((call.caller.client()?.outbox.room() / ROW_BYTES).min(MAX_LIST_ROWS))
}

fn time(unix_ms: i64) -> String {
    Stamp::of(unix_ms).as_str().to_owned()
}
