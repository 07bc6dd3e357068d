//! Verifies that an in-process task can publish, read history and consume queues through the
//! store, without a socket.

#![allow(clippy::unwrap_used)]

use futures::executor::block_on;
use hubbub_app::history::stored::{ForwardRead, read_before};
use hubbub_app::{Caller, Server};
use hubbub_broker::Principal;
use hubbub_shared::message::id::{Hlc, MessageId, Position};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::{ClientName, Pattern};
use hubbub_shared::{Code, Retention, clock};
use hubbub_store::messages::history;
use hubbub_store::messages::retention::policy::RetentionPolicy;
use hubbub_store::queue::{ClaimLimits, NewJob, enqueue};
use hubbub_store::{Record, Sqlite, Store};
use std::sync::Arc;
use std::time::Duration;

/// Starts a server that has no listener and on which every channel is durable.
fn start() -> Arc<Server> {
    let database = Sqlite::in_memory(1 << 24).unwrap();
    let rules = [(Pattern::parse(">").unwrap(), Retention::default())];
    let mut config = hubbub_test_app::config("alpha");
    config.has_shared_database = true;
    config.retention = RetentionPolicy::load(&database, &rules).unwrap();
    Server::new(config, Box::new(database)).unwrap()
}

/// An ID that follows those of all messages.
const END: MessageId = MessageId::durable(Position::MAX);

/// Reads the first page of matching messages after an HLC value.
fn read_after(store: &Arc<Store>, filter: &str, hlc: Hlc) -> Vec<(MessageId, ItemBuf<'static>)> {
    let read = ForwardRead::new(Pattern::parse(filter).unwrap(), hlc);
    let page = block_on(store.query(0, move |sql| read.records(sql))).unwrap();
    page.iter()
        .map(|(_, record)| (record.id(), record.item().to_message()))
        .collect()
}

/// Returns the IDs of all messages before `id`, which it reads backward in pages of `limit`.
fn ids_before(
    store: &Arc<Store>,
    channel: &'static str,
    id: MessageId,
    limit: usize,
) -> Vec<MessageId> {
    let read = store.query(0, move |sql| read_before(sql, channel, id, limit, 0));
    let page = block_on(read).unwrap();
    let older = page.older.map(|id| ids_before(store, channel, id, limit));
    let ids = page.messages.iter().filter_map(|message| message.id);
    older.into_iter().flatten().chain(ids).collect()
}

#[test]
fn task_publishes_and_reads_history_in_both_directions() {
    let server = start();
    let name = ClientName::parse("task").unwrap();
    let login = server.access.login(Principal::Anonymous);
    let caller = Caller::deferred(
        name,
        login.into(),
        &server.access,
        hubbub_shared::Timestamp::EPOCH,
    )
    .unwrap();
    let publish = |channel: &str, message: &ItemBuf<'_>| {
        let mut turn = server.writer.turn();
        let message = server.authorize_message(&caller, channel, message, turn.now)?;
        let publish = server.publish_message(message, &mut turn);
        block_on(turn.finish());
        block_on(publish?).map(|published| published.unwrap().first_id)
    };

    let sent = [&b"first"[..], b"\xff\0", b"third", b"fourth"].map(|bytes| {
        let message = ItemBuf::from_bytes(
            bytes,
            Headers::parse(r#"{"title":"cat"}"#).unwrap(),
            Some("r".into()),
        );
        (publish("photos.new", &message).unwrap(), message)
    });
    publish("other", &sent[0].1).unwrap();
    assert_eq!(
        publish("$sys.forged", &sent[0].1).unwrap_err().code,
        Code::NotAllowed
    );

    let store = &server.store;
    assert_eq!(read_after(store, "photos.*", Hlc::ZERO), sent);
    assert_eq!(read_after(store, "photos.new", sent[0].0.hlc), sent[1..]);
    let ids: Vec<_> = sent.iter().map(|(id, _)| *id).collect();
    assert_eq!(ids_before(store, "photos.new", END, 3), ids);
    assert_eq!(ids_before(store, "photos.new", ids[1], 3), ids[..1]);
}

#[test]
fn paging_includes_messages_with_equal_hlc() {
    let store = start().store.clone();
    let at = clock::timestamp();
    let first_hlc = Hlc::at(clock::timestamp());
    // Three of these IDs have the same hybrid logical clock (HLC) value and differ only in
    // `server`.
    let ids = [(0, 1), (1, 1), (1, 2), (1, 3), (2, 2)].map(|(n, server)| MessageId {
        hlc: first_hlc + n,
        server,
    });
    let import = store.transact(move |transaction| {
        for MessageId { hlc, server } in ids {
            let origin = &format!("server-{server}");
            let server = Some(server);
            history::import(
                transaction,
                "ops",
                Record {
                    hlc,
                    server,
                    origin,
                    at,
                    ..Record::default()
                },
            )?;
        }
        Ok(())
    });
    block_on(import).unwrap();

    let forward = read_after(&store, "ops", Hlc::ZERO);
    assert!(forward.iter().map(|(id, _)| id).eq(&ids));
    for limit in 1..=3 {
        assert_eq!(ids_before(&store, "ops", END, limit), ids);
        assert_eq!(ids_before(&store, "ops", ids[2], limit), ids[..2]);
    }
}

#[test]
fn task_consumes_queue_and_retries_failed_job() {
    let store = start().store.clone();
    let attempts = block_on(async {
        let queue = store.queue("thumbnails");
        let consumer = queue.consumer();
        for name in ["a.png", "b.png"] {
            let job = NewJob {
                payload: name.as_bytes(),
                ..NewJob::default()
            };
            queue
                .transact(move |sql, id| enqueue(sql, id, &[job]))
                .await
                .unwrap();
        }

        let mut attempts = Vec::new();
        while attempts.len() < 3 {
            for job in consumer
                .claim(ClaimLimits {
                    max_jobs: 1,
                    max_bytes: 1 << 20,
                    lease_duration: Duration::from_secs(600),
                })
                .await
            {
                let lease_was_valid = if job.payload == b"a.png" && job.attempts == 1 {
                    consumer.nack(vec![job.lease], Duration::ZERO).await
                } else {
                    consumer.ack(vec![job.lease]).await
                };
                assert_eq!(lease_was_valid.unwrap(), [true]);
                attempts.push(format!(
                    "{} {}",
                    String::from_utf8(job.payload).unwrap(),
                    job.attempts
                ));
            }
        }
        attempts
    });
    assert_eq!(attempts, ["a.png 1", "a.png 2", "b.png 1"]);
}
