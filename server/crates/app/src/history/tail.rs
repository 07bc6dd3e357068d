//! Catch-up reads of durable messages.
//!
//! Every server delivers durable messages in the order of their *positions*, which the database
//! assigns. A server's `tail` is the position up to which it has delivered them. If a message is
//! lost or arrives out of order, the server reads it from the database instead. See
//! [`hubbub_broker::channel::tail`].

use futures::future::select;
use hubbub_broker::quota::Tenant;
use hubbub_broker::{Broker, CloseReason, MessageBatch, Rfc3339, TurnContext};
use hubbub_net::rt;
use hubbub_net::writer::SocketWriter;
use hubbub_shared::message::id::{MessageId, Position};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_store::Store;
use hubbub_store::hints::Hint;
use hubbub_store::messages::history::{self, HistoryQuery};
use hubbub_store::{Page, Record};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Maximum messages per page. Delivering a page takes a few milliseconds.
const PAGE_SIZE: usize = 1_000;
const PAGE_BYTES: usize = 2 << 20;
/// Delay before retrying a failed read.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Interval at which [`await_commits`] checks for progress, roughly the duration of one read. It
/// polls so that the delivery path does not have to notify waiters.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(2);

/// Reads and delivers committed messages whenever this server is behind, and whenever the database has
/// changed, in case it missed the latest commit.
pub async fn follow_commits(store: Arc<Store>, writer: Arc<SocketWriter>) {
    let tail = &writer.broker.channels.tail;
    let polls = store.hints.follow(Hint::Poll);
    let mut has_failed = false;
    loop {
        if !has_failed {
            let behind = poll_fn(|context| tail.poll_behind(context));
            select(behind, pin!(polls.next())).await;
        }

        let after = tail.lock().position();
        let read = store.query(Tenant::default().id, move |reader| {
            // Read the last position before the page, so that the page covers all positions up to
            // it.
            let last_position = history::last_position(reader)?;
            if last_position <= after {
                return Ok((last_position, Page::default()));
            }
            let query = HistoryQuery {
                after: None,
                position: after,
                names: None,
                prefixes: &[],
                accept: &|_| true,
                max_messages: PAGE_SIZE,
                max_bytes: PAGE_BYTES,
            };
            Ok((last_position, history::read(reader, &query)?))
        });
        let result = read.await;
        has_failed = result.is_err();
        match result {
            Ok((last_position, page)) => deliver_page(&writer, after, last_position, &page).await,
            Err(_) => rt::sleep(RETRY_DELAY).await,
        }
    }
}

/// Waits until this server has delivered all durable messages committed so far.
///
/// Returns immediately if the first read fails. Later failures are retried indefinitely, so callers
/// need a timeout.
pub async fn await_commits(store: &Store, broker: &Broker) {
    let tail = &broker.channels.tail;
    // The origin identifies the shared database. Without one, there are no durable messages.
    if tail.origin().is_none() {
        return;
    }
    let last_position = store.query(Tenant::default().id, |reader| {
        history::last_position(reader)
    });
    let Ok(last_position) = last_position.await else {
        return;
    };
    let is_behind = || tail.lock().position() < last_position;
    if is_behind() {
        tail.request_catch_up();
    }
    while is_behind() {
        rt::sleep(CATCH_UP_INTERVAL).await;
    }
}

/// Delivers the messages in `page`, which follow position `previous`. `last_position` is the newest
/// position in the database.
async fn deliver_page(
    writer: &SocketWriter,
    mut previous: Position,
    last_position: Position,
    page: &Page,
) {
    writer.input_gate.wait().await;
    let broker = &writer.broker;
    let mut turn = writer.turn();
    let tail = &broker.channels.tail;
    let Some(origin) = tail.origin() else {
        return;
    };
    close_clients_with_gaps(broker, &mut turn);

    // Messages imported from other hubs are not delivered live.
    let messages: Vec<_> = page
        .iter()
        .filter(|(_, record)| record.origin == &**origin)
        .collect();
    let is_same_batch = |(channel, a): &(&str, Record<'_>), (other, b): &(&str, Record<'_>)| {
        (channel, a.from, a.at, a.seq + 1, a.hlc + 1) == (other, b.from, b.at, b.seq, b.hlc)
    };
    for mut remaining in messages.chunk_by(is_same_batch) {
        while let Some((channel, first)) = remaining.first() {
            turn.yield_if_needed().await;
            // Consecutive messages from two connections that share a name look like one batch.
            // Split them at the original boundary, so that each batch is matched with its own
            // publisher.
            let position = Position::from_hlc(first.hlc);
            let boundary = tail.lock().batch_boundary(position);
            let length = boundary.map_or(remaining.len(), |end| {
                remaining.len().min((end - position) as usize)
            });
            let items: Vec<_> = remaining[..length]
                .iter()
                .map(|(_, record)| record.item())
                .collect();
            let batch = MessageBatch {
                channel,
                origin,
                from: first.from,
                at: &Rfc3339::new(first.at),
                first_seq: first.seq,
                first_id: MessageId::durable(position),
                items: &items,
                idempotency_keys: &[],
                previous_position: previous,
            };
            let receivers = broker
                .channels
                .deliver_durable(&batch, &mut turn)
                .unwrap_or(0);
            turn.messages_out += receivers * length as u64;
            previous = Position::from_hlc(remaining[length - 1].1.hlc);
            remaining = &remaining[length..];
        }
    }

    let end = page
        .resume_after()
        .map_or(last_position, Position::from_hlc);
    broker.channels.history.observe(end.hlc());
    if !tail.lock().try_advance_to(previous, end) || page.has_more() {
        tail.request_catch_up();
    }
    turn.finish().await;
}

/// Disconnects the clients that missed messages during a database outage. When they reconnect, they
/// replay those messages.
fn close_clients_with_gaps(broker: &Broker, turn: &mut TurnContext) {
    let lagging = broker.channels.tail.lock().lagging();
    for (key, client) in lagging {
        if let Some(client) = client {
            let message = "the database is available again; reconnect to catch up";
            let error = ProtocolError::new(Code::Storage, message);
            broker.close(&client, CloseReason::Error(error), turn);
        }
        broker.channels.tail.lock().remove_lagging(key);
    }
}
