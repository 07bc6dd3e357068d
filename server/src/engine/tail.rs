//! Reads the durable messages that have not arrived in order ([`hubbub_hub::tail`]), and delivers them.

use super::POLL_INTERVAL;
use crate::net::writer::Writer;
use crate::rt;
use crate::store::Store;
use hubbub_hub::quota::Tenant;
use hubbub_hub::{TurnContext, CloseReason, Hub, Now, MessageBatch, Timestamp};
use hubbub_shared::message_id::MessageId;
use hubbub_shared::refusal::{Code, ProtocolError};
use hubbub_store::repository::history::{self, Query};
use hubbub_store::{Page, Record};
use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Messages per read, and their bytes. A guess at a few milliseconds.
const PAGE_SIZE: usize = 1_000;
const PAGE_BYTES: usize = 2 << 20;
/// The delay after a failed read. A guess.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How often [`await_commits`] checks the position, so that deliveries need not notify anybody. A guess at one read.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(2);

/// Reads the database whenever the server is behind, and periodically in case it has missed the last commit.
pub async fn follow_commits(store: Arc<Store>, writer: Arc<Writer>) {
    let tail = &writer.hub.channels.tail;
    loop {
        rt::timeout_at(Instant::now() + POLL_INTERVAL, poll_fn(|context| tail.poll_behind(context))).await;

        let after = tail.lock().position();
        let read = store.query(Tenant::default().id, move |reader| {
            // Read first, so that the page covers all positions up to it.
            let head = history::last_position(reader)?;
            if head <= after {
                return Ok((head, Page::default()));
            }
            let query = Query {
                after: None,
                position: after,
                names: None,
                accept: &|_| true,
                max_messages: PAGE_SIZE,
                max_bytes: PAGE_BYTES,
            };
            Ok((head, history::read(reader, &query)?))
        });
        match read.await {
            Ok((head, page)) => deliver(&writer, after, head, &page).await,
            Err(_) => rt::sleep(RETRY_DELAY).await,
        }
    }
}

/// Waits until this server has delivered the durable messages that are committed now. Returns at once if the database cannot
/// be read, but callers need a timeout in case it fails later.
pub async fn await_commits(store: &Store, hub: &Hub) {
    let tail = &hub.channels.tail;
    if tail.origin().is_none() {
        return;
    }
    let head = store.query(Tenant::default().id, |reader| history::last_position(reader));
    let Ok(head) = head.await else { return };
    let is_behind = || tail.lock().position() < head;
    if is_behind() {
        tail.request_read();
    }
    while is_behind() {
        rt::sleep(CATCH_UP_INTERVAL).await;
    }
}

/// Delivers the messages that follow the position `previous`. `head` is the last position in the database.
async fn deliver(writer: &Writer, mut previous: u64, head: u64, page: &Page) {
    let (hub, mut turn) = (&writer.hub, TurnContext::new(Now::read()));
    let tail = &hub.channels.tail;
    let Some(origin) = tail.origin() else { return };
    close_lagging(hub, &mut turn);

    // Imported messages of other hubs are only history.
    let messages: Vec<_> = page.iter().filter(|(_, record)| record.origin == &**origin).collect();
    let is_same_batch = |(channel, a): &(&str, Record<'_>), (other, b): &(&str, Record<'_>)| {
        (channel, a.from, a.at_ms, a.seq + 1, a.hlc + 1) == (other, b.from, b.at_ms, b.seq, b.hlc)
    };
    for mut remaining in messages.chunk_by(is_same_batch) {
        while let Some((channel, first)) = remaining.first() {
            writer.yield_if_needed(&mut turn).await;
            // Two connections may publish under the same name.
            let boundary = tail.lock().batch_boundary(first.hlc);
            let length = boundary.map_or(remaining.len(), |end| remaining.len().min((end - first.hlc) as usize));
            let items: Vec<_> = remaining[..length].iter().map(|(_, record)| record.item()).collect();
            let batch = MessageBatch {
                channel,
                origin,
                from: first.from,
                at: &Timestamp::from_unix_ms(first.at_ms),
                first_seq: first.seq,
                first_id: MessageId::durable(first.hlc),
                items: &items,
                idempotency_keys: &[],
                previous_position: previous,
            };
            let receivers = hub.channels.deliver_durable(&batch, &mut turn).unwrap_or(0);
            turn.messages_out += receivers * length as u64;
            (previous, remaining) = (remaining[length - 1].1.hlc, &remaining[length..]);
        }
    }

    let end = page.resume_after().unwrap_or(head);
    hub.channels.history.observe(end);
    if !tail.lock().skip(previous, end) || page.has_more() {
        tail.request_read();
    }
    writer.finish_turn(turn).await;
}

/// Closes the clients that have missed messages while the database was unavailable, so that they resume from their cursors.
fn close_lagging(hub: &Hub, turn: &mut TurnContext) {
    let lagging = hub.channels.tail.lock().lagging();
    for (key, client) in lagging {
        if let Some(client) = client {
            let error = ProtocolError::new(Code::Storage, "the database is back; reconnect to catch up");
            hub.close(&client, CloseReason::Error(error), turn);
        }
        hub.channels.tail.lock().remove_lagging(key);
    }
}
