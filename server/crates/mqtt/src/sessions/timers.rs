//! Publishes wills, and runs the timers for delayed wills and session expiry.
//!
//! Each timer is a job in a durable queue, so any server can claim it.

use super::Mqtt;
use super::record::PendingWill;
use crate::codec::message::{self, MessageAttributes};
use futures::future::join_all;
use hubbub_app::mqtt::db::sessions;
use hubbub_app::{Caller, PublishFuture};
use hubbub_broker::TurnContext;
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_store::Store;
use hubbub_store::hints::Hint;
use hubbub_store::queue::{ClaimLimits, Lease};
use std::sync::Arc;
use std::time::Duration;

/// The limits for claiming jobs from a durable queue.
///
/// A claim (a *lease*) expires if the job is not completed in time, and the job is then claimed
/// again. A longer outage may therefore cause a will or a message to be published twice.
pub(super) const CLAIM_LIMITS: ClaimLimits = ClaimLimits {
    max_jobs: 128,
    max_bytes: 1 << 20,
    lease_duration: Duration::from_secs(30),
};

impl Mqtt {
    /// Publishes the wills whose delay has passed, until the server drains.
    pub(super) async fn publish_delayed_wills(self: Arc<Self>) {
        let store = &self.server.store;
        let writer = &self.server.writer;
        let consumer = store.queue(sessions::WILLS).consumer();
        loop {
            let jobs = consumer.claim(CLAIM_LIMITS).await;
            // While draining, the connections to other servers may already be closed, so let
            // another server publish these wills.
            if writer.broker.is_draining() {
                let leases = jobs.iter().map(|job| job.lease).collect();
                let _ = consumer.nack(leases, Duration::ZERO).await;
                return;
            }

            let mut turn = writer.turn();
            let mut publishes = Vec::new();
            let mut dropped = Vec::new();
            for job in jobs {
                let will = serde_json::from_str(&job.metadata).ok();
                match will.and_then(|will| self.publish_will(will, Some(job.lease), &mut turn)) {
                    Some(publish) => publishes.push(publish),
                    None => dropped.push(job.lease),
                }
                turn.yield_if_needed().await;
            }
            turn.finish().await;

            // A timer whose commit fails is claimed again when its lease expires.
            join_all(publishes).await;
            let _ = consumer.ack(dropped).await;
        }
    }

    /// Publishes a will. If the will was delayed, also completes its `timer`. Returns `None` if the
    /// client is no longer allowed to publish the will.
    pub(super) fn publish_will(
        &self,
        pending: PendingWill,
        timer: Option<Lease>,
        turn: &mut TurnContext,
    ) -> Option<PublishFuture> {
        let name = pending.name.clone();
        let published = self.try_publish_will(pending, timer, turn);
        if let Err(error) = &published {
            self.log_loss(&name, error, turn);
        }
        published.ok()
    }

    fn try_publish_will(
        &self,
        pending: PendingWill,
        timer: Option<Lease>,
        turn: &mut TurnContext,
    ) -> Result<PublishFuture, ProtocolError> {
        let server = &self.server;
        let now = turn.now.wall;
        let channel = &pending.will.channel;
        let mut message = pending.will.message;
        message::set_expiry(&mut message, pending.will.expiry_s, now);
        let is_retained = MessageAttributes::of(&message).retain;

        let login = Arc::new(server.access.login(pending.principal));
        server.access.validate_login(&login, pending.ip, now)?;
        let name = ClientName::parse(&pending.name)?;
        let caller = Caller::deferred(name, login, &server.access, now)?;
        if is_retained {
            self.retained.check(pending.owner, channel, &message)?;
        }
        let mut will = server.authorize_message(&caller, channel, &message, turn.now)?;
        will.job = timer;
        // A connection that the hub closes to restart says nothing about the device.
        if !server.broker.is_draining() {
            will.mark_as_will();
        }
        let published = server.publish_message(will, turn)?;
        if is_retained {
            self.retained.set(pending.owner, channel, message);
        }
        Ok(published)
    }
}

/// Deletes the sessions whose expiry interval has passed. Never returns.
pub(super) async fn expire_sessions(store: Arc<Store>) {
    let consumer = store.queue(sessions::EXPIRIES).expiry_consumer();
    loop {
        let jobs = consumer.claim(CLAIM_LIMITS).await;
        let expire = store.transact_without_fsync(move |sql| {
            jobs.iter().try_for_each(|job| sessions::expire(sql, job))
        });
        // After a failure, the timers are claimed again when their leases expire.
        if expire.await.is_ok() {
            store.hints.broadcast(Hint::Sessions);
            // Deleting a session makes its delayed will due immediately.
            let hint = Hint::NamedQueue(sessions::WILLS.to_owned());
            store.hints.notify_local(&hint);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use hubbub_app::mqtt::db::sessions::{AttachRequest, MqttIdentity, Mutation};
    use hubbub_broker::Broker;
    use hubbub_net::rt;
    use hubbub_net::writer::SocketWriter;
    use hubbub_shared::Timestamp;
    use hubbub_store::Sqlite;
    use hubbub_store::Store;
    use hubbub_store::queue::consumer::ClaimOutcome;

    #[test]
    fn clock_jump_pauses_session_expiry_but_not_wills() {
        let broker = Arc::new(Broker::new(
            "alpha",
            "alpha-1",
            Default::default(),
            Default::default(),
            Vec::new(),
        ));
        let store = Arc::new(
            Store::start(
                Box::new(Sqlite::in_memory(1 << 24).unwrap()),
                None,
                &broker,
                Arc::default(),
                None,
            )
            .unwrap(),
        );
        rt::spawn(hubbub_store::run_store_callbacks(
            store.clone(),
            SocketWriter::start(broker.clone()),
        ));
        let identity = MqttIdentity {
            key: "app".into(),
            expiry_s: 60,
            ..MqttIdentity::default()
        };
        let first = AttachRequest {
            identity,
            expected: None,
            is_clean: false,
            discard_if_expired: false,
        };
        let resume = first.clone();

        rt::run(async move {
            let overdue = store.transact(move |sql| {
                let fence = sessions::attach(sql, &first)?.unwrap().fence.unwrap();
                sessions::apply(
                    sql,
                    fence,
                    &[Mutation::Detach {
                        expiry_s: 60,
                        will: Some((1, "{}".into())),
                    }],
                )?;
                sql.execute(
                    "UPDATE mqtt_session SET disconnected_ms = disconnected_ms - 86400000",
                    &[],
                )?;
                sql.execute("UPDATE job SET due_ms = due_ms - 86400000", &[])?;
                Ok(fence)
            });
            let resume = AttachRequest {
                expected: Some(overdue.await.unwrap()),
                ..resume
            };
            // A jump of the wall clock pauses expiry.
            broker.may_expire(hubbub_broker::Now {
                wall: Timestamp::EPOCH,
                ..hubbub_broker::Now::read()
            });

            let is_due = |claimed: Result<_, _>| matches!(claimed.unwrap(), ClaimOutcome::Jobs(_));
            let expiries = store.queue(sessions::EXPIRIES);
            assert!(!is_due(
                expiries.expiry_consumer().try_claim(CLAIM_LIMITS).await
            ));
            assert!(is_due(expiries.consumer().try_claim(CLAIM_LIMITS).await));
            assert!(is_due(
                store
                    .queue(sessions::WILLS)
                    .consumer()
                    .try_claim(CLAIM_LIMITS)
                    .await
            ));
            assert!(
                store
                    .transact(move |sql| sessions::attach(sql, &resume))
                    .await
                    .unwrap()
                    .unwrap()
                    .is_resumed
            );
        });
    }
}
