//! A barrier across the linked servers: each completes a step, such as flushing its write-behind buffer, and confirms it.

use crate::cluster::ServerManager;
use crate::net::writer::Writer;
use crate::rt;
use futures::future::{select, Either};
use hubbub_hub::{Batch, Now};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

#[derive(Serialize, Deserialize)]
enum Signal {
    Request(u64),
    Confirm(u64),
}

/// Both sides of one kind of barrier.
pub struct Barrier {
    topic: &'static str,
    cluster: Arc<ServerManager>,
    writer: Arc<Writer>,
    next: AtomicU64,
    /// Receives the origins of the servers that have confirmed, by request.
    waiting: Mutex<HashMap<u64, async_channel::Sender<Arc<str>>>>,
}

impl Barrier {
    /// Starts to serve the requests of other servers. `step` is called for each, and awaited before it is confirmed.
    pub fn start<F: Future + Send + 'static>(
        topic: &'static str,
        cluster: &Arc<ServerManager>,
        writer: &Arc<Writer>,
        step: impl Fn() -> F + Send + Sync + 'static,
    ) -> Arc<Barrier> {
        let barrier = Arc::new(Barrier {
            topic,
            cluster: cluster.clone(),
            writer: writer.clone(),
            next: AtomicU64::new(0),
            waiting: Mutex::default(),
        });
        let this = barrier.clone();
        cluster.peers.on_protocol_message(topic, move |from, signal, _| match signal {
            Signal::Request(id) => {
                let (this, from, step) = (this.clone(), from.clone(), step());
                rt::spawn(async move {
                    step.await;
                    this.send(&[from], &Signal::Confirm(id));
                });
            }
            Signal::Confirm(id) => {
                if let Some(confirmed) = this.waiting.lock().get(&id) {
                    let _ = confirmed.try_send(from.clone());
                }
            }
        });
        barrier
    }

    /// Waits until every linked server has completed the step or lost its link, but no longer than `timeout`.
    pub async fn wait(&self, timeout: Duration) {
        let peers = &self.cluster.peers;
        let mut missing = peers.origins();
        if missing.is_empty() {
            return;
        }

        let (id, deadline) = (self.next.fetch_add(1, Ordering::Relaxed), Instant::now() + timeout);
        let (sender, confirmed) = async_channel::unbounded();
        self.waiting.lock().insert(id, sender);
        self.send(&missing, &Signal::Request(id));
        loop {
            let changed = peers.changed.listen();
            missing.retain(|origin| peers.is_linked(origin));
            if missing.is_empty() {
                break;
            }
            match rt::before(deadline, select(pin!(confirmed.recv()), changed)).await {
                Some(Either::Left((Ok(from), _))) => missing.retain(|origin| *origin != from),
                Some(_) => {}
                None => break,
            }
        }
        self.waiting.lock().remove(&id);
    }

    fn send(&self, to: &[Arc<str>], signal: &Signal) {
        let mut batch = Batch::new(Now::read());
        for origin in to {
            self.cluster.peers.send_protocol_message(origin, self.topic, signal, &mut batch);
        }
        let _ = self.writer.hand_over(batch);
    }
}
