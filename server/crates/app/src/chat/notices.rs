//! Publishes [security notices](crate::paging::delivery::security) to each person's conversation
//! with the hub.

use crate::context::{Result, Server};
use crate::paging::delivery::security::STORE_QUEUE;
use crate::paging::delivery::{Notice, Wakeups};
use crate::publish::single::SingleMessage;
use hubbub_auth::account_key;
use hubbub_broker::{Item, Principal};
use hubbub_shared::encoding::Payload;
use hubbub_shared::names::ClientName;
use hubbub_shared::names::direct::notices_channel;
use hubbub_shared::protocol::event::StoredDirect;
use hubbub_store::queue::{ClaimLimits, Job};
use std::sync::Arc;
use std::time::Duration;

const CLAIM: ClaimLimits = ClaimLimits {
    max_jobs: 16,
    max_bytes: usize::MAX,
    lease_duration: Duration::from_secs(10),
};

/// Publishes the queued notices, until the server drains.
pub(super) async fn publish_queued(server: Arc<Server>) {
    let consumer = server.store.queue(STORE_QUEUE).consumer();
    while !server.broker.is_draining() {
        for job in consumer.claim(CLAIM).await {
            // After an error, the job is due again when its lease expires.
            let _ = publish(&server, job).await;
        }
    }
}

async fn publish(server: &Server, job: Job) -> Result<()> {
    let Some(Principal::Account(account, _)) = Principal::from_json(&job.metadata) else {
        return server.ack_job(None, Some(job.lease)).await.map(drop);
    };
    let text = String::from_utf8_lossy(&job.payload).into_owned();
    let channel = notices_channel(&account_key(&account));

    let from = ClientName::hub();
    let mut turn = server.writer.turn();
    let opened = server.broker.channels.open(&channel, turn.now)?;
    let mut message = SingleMessage::new(opened, &from, Item::new(Payload::Text(&text)));
    message.is_durable = true;
    message.job = Some(job.lease);
    let commit = server.publish_message(message, &mut turn)?;
    turn.finish().await;
    let Some(published) = commit.await? else {
        return Ok(());
    };

    // Clients that do not read conversations get a copy, as of any direct message.
    let id = published.first_id;
    let copy = server.store.transact_without_fsync(move |sql| {
        let sql = sql.lock_hub()?;
        let channel = channel.clone();
        let notice = Notice {
            stored: Some(StoredDirect { channel, id }),
            ..Notice::new(&text, None)
        };
        let mut wakeups = Wakeups::default();
        notice.store(sql, &account, &mut wakeups)?;
        Ok(wakeups)
    });
    server.delivery.wake(copy.await?);
    Ok(())
}
