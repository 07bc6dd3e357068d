//! A consumer needs no socket and no server: only a database, and the engine.

#![allow(clippy::unwrap_used)]

use futures::executor::block_on;
use hubbub_hub::Hub;
use hubbub_server::engine::{self, Engine};
use hubbub_server::net::writer::Writer;
use hubbub_server::store::Store;
use hubbub_shared::limits::Limits;
use hubbub_store::repository::queue::{enqueue, Claim, NewJob};
use hubbub_store::Sqlite;
use std::sync::Arc;
use std::time::Duration;

#[test]
fn a_task_consumes_a_queue_and_retries_a_failed_job() {
    let hub = Arc::new(Hub::new("alpha", "alpha-1", Limits::default(), Vec::new()));
    let store = Arc::new(Store::start(Box::new(Sqlite::in_memory(1 << 24).unwrap()), None, &hub).unwrap());
    let completions = engine::run_completions(store.clone(), Writer::start(hub));
    std::thread::spawn(|| block_on(completions));
    let engine = Engine { store, hints: Arc::default() };

    let attempts = block_on(async {
        let queue = engine.queue("thumbnails");
        let consumer = queue.consumer();
        for name in ["a.png", "b.png"] {
            let job = NewJob { payload: name.as_bytes(), ..NewJob::default() };
            queue.transact(move |sql, id| enqueue(sql, id, &[job])).await.unwrap();
        }

        let mut attempts = Vec::new();
        while attempts.len() < 3 {
            for job in
                consumer.claim(Claim { jobs: 1, bytes: 1 << 20, lease: Duration::from_secs(600) }).await
            {
                let is_valid = if job.payload == b"a.png" && job.attempts == 1 {
                    consumer.nack(vec![job.lease], Duration::ZERO).await
                } else {
                    consumer.ack(vec![job.lease]).await
                };
                assert_eq!(is_valid.unwrap(), [true]);
                attempts.push(format!("{} {}", String::from_utf8(job.payload).unwrap(), job.attempts));
            }
        }
        attempts
    });
    assert_eq!(attempts, ["a.png 1", "a.png 2", "b.png 1"]);
}
