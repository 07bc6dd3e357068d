//! Subscriptions that begin with the latest message of each channel, as ntfy's `since=latest` does.

use super::{ReplayMode, ReplayStart, queue_replayed, replay};
use crate::context::{Outcome, RequestContext, Result, spawn_then};
use hubbub_cluster::rpc::history::latest_cached;
use hubbub_hub::{ClientSubscription, ReadStart};
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::protocol::event::Message;
use hubbub_store::repository::history;
use hubbub_store::{HlcRange, snapshot};

/// Sends the latest message of each subscribed channel, oldest first, and then replays all later
/// messages. No latest message is sent for wildcard patterns.
///
/// # Errors
/// `not-allowed` if the caller may not read all channels, and `storage` if the database cannot be
/// read.
pub fn replay_latest(
    ctx: RequestContext<'_>,
    subscriptions: Vec<ClientSubscription>,
    mode: ReplayMode,
) -> Result<Outcome> {
    let server = ctx.server;
    let client = ctx.caller.client()?.clone();
    server.authorize_subscribe(&client, &subscriptions)?;
    // Mark the current point in the history. The latest messages precede it, and the replay starts
    // after it.
    let position = Some(server.hub.channels.tail.lock().position());
    let start_id = server.hub.channels.history.next_id(ctx.turn.now.unix_ms, 1);
    let names: Vec<String> = subscriptions
        .iter()
        .map(|subscription| subscription.pattern.to_string())
        .collect();

    // Together, the messages must fit into the client's outbox.
    let max_bytes = server.hub.limits.max_queue / 2;
    let mut bytes = 0;
    let in_memory = |name: &String| {
        if bytes >= max_bytes {
            return None;
        }
        let (mut page, _) = latest_cached(&server.hub, name, 1, ReadStart::Start, ctx.turn);
        page.messages
            .pop()
            .inspect(|message| bytes += message.data.get().len())
    };
    let mut latest: Vec<Option<Message>> = names.iter().map(in_memory).collect();

    let stored = server.store.query(client.tenant().id, move |reader| {
        let mut messages = Vec::new();
        let mut bytes = 0;
        let range = HlcRange {
            after: Hlc::ZERO,
            before: start_id.hlc,
        };
        for name in &names {
            let page = snapshot(reader, |sql| {
                history::newest(sql, name, range, 1, max_bytes)
            })?;
            bytes += page
                .iter()
                .map(|(_, record)| record.bytes() as usize)
                .sum::<usize>();
            if bytes > max_bytes {
                break;
            }
            messages.push(page.iter().next().and_then(|(_, record)| {
                hubbub_persistence::to_message(name, &record, start_id.server)
            }));
        }
        Ok(messages)
    });

    spawn_then(ctx, stored, move |ctx, stored| {
        ctx.server.authorize_subscribe(&client, &subscriptions)?;
        for (latest, stored) in latest.iter_mut().zip(stored?) {
            *latest = [latest.take(), stored]
                .into_iter()
                .flatten()
                .max_by_key(|message| message.id);
        }
        let mut latest: Vec<_> = latest
            .iter()
            .zip(&subscriptions)
            .filter_map(|(message, subscription)| Some((message.as_ref()?, subscription)))
            .collect();
        // Skip durable messages that this server had not yet delivered at the start. The replay
        // will send them.
        latest.retain(|(message, _)| message.id.and_then(|id| id.position()) <= position);
        latest.sort_by_key(|(message, _)| message.id);
        for (message, subscription) in latest {
            queue_replayed(
                message,
                None,
                subscription.number,
                &client,
                &ctx.server.hub,
                ctx.turn,
            );
        }
        replay(
            ctx,
            subscriptions,
            ReplayStart::AfterLocalCursor(Cursor {
                id: start_id,
                position,
            }),
            mode,
        )
    })
}
