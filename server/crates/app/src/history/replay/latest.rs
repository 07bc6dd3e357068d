//! Subscriptions that begin with the latest message of each channel, as ntfy's `since=latest` does.

use super::{ReplayMode, ReplayStart, catch_up, queue_replayed};
use crate::context::{OwnedCall, Result};
use crate::history::page::message_bytes;
use crate::history::reader;
use hubbub_broker::{ClientSubscription, ReadStart};
use hubbub_shared::clock;
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::reply::Reply;
use hubbub_store::read_error;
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

    // The latest messages precede this point in the history, and the replay starts after it.
    let channels = &server.broker.channels;
    let position = Some(channels.tail.lock().position());
    let id = channels.history.next_id(clock::timestamp(), 1);
    let start = Cursor { id, position };

    let latest = latest_messages(&call, &subscriptions, start);
    let latest = call.until_closed(latest).await??;
    server.writer.input_gate.wait().await;
    server.authorize_subscribe(client, &subscriptions)?;
    call.turn(|turn| {
        for (message, number) in latest {
            queue_replayed(&message, None, number, &call, turn);
        }
    });

    let start = ReplayStart::AfterLocalCursor(start);
    catch_up(&call, subscriptions, start, mode).await
}

/// Returns the latest message of each channel with the number of its subscription, oldest first.
/// Omits those after `start`, which the replay sends, and those that would fill the client's outbox.
async fn latest_messages(
    call: &OwnedCall,
    subscriptions: &[ClientSubscription],
    start: Cursor,
) -> Result<Vec<(Message, u64)>> {
    let mut latest = Vec::new();
    let mut bytes = 0;
    for subscription in subscriptions {
        if subscription.pattern.has_wildcards() {
            continue;
        }
        let mut merged = reader::read_last(call, &subscription.pattern, ReadStart::Start, 1).await;
        if merged.has_failed {
            return Err(read_error());
        }
        let Some(message) = merged.page.messages.pop() else {
            continue;
        };

        bytes += message_bytes(&message);
        if bytes > call.server.broker.limits.max_queue / 2 {
            break;
        }
        if message.id.is_some_and(|id| !start.precedes(id)) {
            latest.push((message, subscription.number));
        }
    }
    latest.sort_by_key(|(message, _)| message.id);
    Ok(latest)
}
