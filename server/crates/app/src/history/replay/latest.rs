//! Subscriptions that begin with the latest message of each channel, as ntfy's `since=latest` does.

use super::{ReplayMode, ReplayStart, catch_up, queue_replayed};
use crate::context::{OwnedCall, Result};
use crate::history::page::latest_cached;
use hubbub_broker::{ClientSubscription, ReadStart};
use hubbub_shared::clock;
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::Hlc;
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::messages::convert::to_message;
use hubbub_store::messages::history;
use hubbub_store::{HlcRange, snapshot};
use std::sync::Arc;

/// Sends the latest message of each subscribed channel, oldest first, and then replays all later
/// messages. No latest message is sent for wildcard patterns.
///
/// # Errors
/// `not-allowed` if the caller may not read all channels, and `storage` if the database cannot be
/// read.
pub async fn replay_latest(
    call: Arc<OwnedCall>,
    subscriptions: Vec<ClientSubscription>,
    mode: ReplayMode,
) -> Result<Reply> {
    let OwnedCall { server, client, .. } = &*call;
    call.begin_bulk_read().await?;
    server.authorize_subscribe(client, &subscriptions)?;
    // Mark the current point in the history. The latest messages precede it, and the replay starts
    // after it.
    let position = Some(server.broker.channels.tail.lock().position());
    let start_id = server
        .broker
        .channels
        .history
        .next_id(clock::timestamp(), 1);
    let names = Vec::from_iter(subscriptions.iter().map(|it| it.pattern.to_string()));

    // Together, the messages must fit into the client's outbox.
    let max_bytes = server.broker.limits.max_queue / 2;
    let mut bytes = 0;
    let mut latest: Vec<Option<Message>> = Vec::new();
    for name in &names {
        let mut message = None;
        if bytes < max_bytes {
            let turn = &mut server.writer.turn();
            let (mut page, _) = latest_cached(&server.broker, name, 1, ReadStart::Start, turn);
            message = page.messages.pop();
        }
        bytes += message.as_ref().map_or(0, |it| it.data.get().len());
        latest.push(message);
    }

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
            let record = page.iter().next().map(|(_, record)| record);
            bytes += record.as_ref().map_or(0, |it| it.bytes() as usize);
            if bytes > max_bytes {
                break;
            }
            messages.push(record.and_then(|record| to_message(name, &record)));
        }
        Ok(messages)
    });

    let stored = stored.await;
    server.writer.input_gate.wait().await;
    server.authorize_subscribe(client, &subscriptions)?;
    for (latest, stored) in latest.iter_mut().zip(stored?) {
        *latest = [latest.take(), stored]
            .into_iter()
            .flatten()
            .max_by_key(|message| message.id);
    }
    let mut latest: Vec<_> = latest
        .into_iter()
        .zip(&subscriptions)
        .filter_map(|(message, subscription)| Some((message?, subscription.number)))
        .collect();
    // Skip durable messages that this server had not yet delivered at the start. The replay will
    // send them.
    latest.retain(|(message, _)| message.id.and_then(|id| id.position()) <= position);
    latest.sort_by_key(|(message, _)| message.id);
    call.turn(|turn| {
        for (message, number) in latest {
            queue_replayed(&message, None, number, &call, turn);
        }
    });

    let start = ReplayStart::AfterLocalCursor(Cursor {
        id: start_id,
        position,
    });
    catch_up(&call, subscriptions, start, mode).await
}
