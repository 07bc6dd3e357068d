//! Tells the [`WillStore`](hubbub_app::WillStore) which wills must outlive this server.

use super::Mqtt;
use super::record::Will;
use crate::session::LiveSession;
use hubbub_app::StoredWills;
use hubbub_shared::clock;
use std::sync::Arc;
use std::time::Duration;

/// The will of a connection that has ended while the server drains. That says nothing about the
/// device, so the will stays stored until the device returns.
pub(super) struct InterruptedWill {
    will: Will,
    /// The expiry interval of its session, in seconds.
    expiry_s: u32,
}

impl Mqtt {
    /// Stores the wills as they change, until the server drains.
    pub(super) async fn keep_wills_stored(self: Arc<Self>) {
        self.will_store.run(|wills| self.collect_wills(wills)).await;
    }

    /// Stores the wills as they are now. If that fails, the last stored ones apply.
    pub(super) async fn save_wills(&self) {
        let _ = (self.will_store.save(|wills| self.collect_wills(wills))).await;
    }

    /// Takes the will of a session whose connection has ended.
    pub(super) fn take_will(&self, session: &LiveSession) -> Option<Box<Will>> {
        // A save must find the will either in its session or among the interrupted ones.
        let mut interrupted = self.interrupted_wills.lock();
        let mut state = session.state.lock();
        let will = state.will.take()?;
        if self.server.broker.is_draining() {
            interrupted.push(InterruptedWill {
                // The server publishes it now.
                will: Will {
                    job: None,
                    ..(*will).clone()
                },
                expiry_s: state.expiry_s,
            });
        } else {
            self.will_store.touch(&will.channel, will.job.is_some());
        }
        Some(will)
    }

    fn collect_wills(&self, wills: &mut StoredWills<'_>) {
        let connected: Vec<_> = self.connected.lock().values().cloned().collect();
        for session in connected {
            let mut state = session.state.lock();
            let expiry_s = state.expiry_s;
            let Some(will) = &mut state.will else {
                continue;
            };
            let age = will.retained_since.map(clock::since);
            if will.job.is_none() && age.is_some_and(|age| wills.needs_job(age)) {
                let json = serde_json::to_string(&session.pending_will(will.clone()));
                will.job = Some(json.expect("a will serializes to JSON").into());
            }
            add(wills, will, expiry_s);
        }
        for interrupted in self.interrupted_wills.lock().iter() {
            add(wills, &interrupted.will, interrupted.expiry_s);
        }
    }
}

fn add(wills: &mut StoredWills<'_>, will: &Will, expiry_s: u32) {
    // A client may notice only at its next ping that the server has gone.
    let wait_s = u64::from(will.keep_alive_s) * 3 / 2 + u64::from(will.delay_s.min(expiry_s));
    let wait = Duration::from_secs(wait_s);
    wills.add(
        &will.channel,
        will.message.payload.get(),
        wait,
        will.job.clone(),
    );
}
