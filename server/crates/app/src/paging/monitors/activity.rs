//! Tells monitors about the messages of devices on non-durable channels.
//!
//! Like those messages, their times are saved in the background, for all monitors together. They
//! are also saved before a deadline is judged.

use super::state;
use crate::context::{Result, Server};
use crate::paging::delivery::Wakeups;
use crate::paging::state::LastMessage;
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_store::Urgency;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest time for which a message goes unrecorded.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// A message that follows this much silence is recorded at once. A crash then sets no deadline back
/// by more than that.
const QUIET_PERIOD: Duration = Duration::from_secs(15);

/// Saves the times. Never returns.
pub(crate) async fn keep_saving(server: Arc<Server>) {
    loop {
        let urgent = server.paging.activity.urgent.listen();
        // If this fails, the times remain unsaved.
        let _ = server.save_activity().await;
        rt::timeout_at(rt::next_tick(SAVE_INTERVAL), urgent).await;
    }
}

impl Server {
    /// Notes that a device has published to a monitored channel.
    pub(crate) fn record_activity(&self, channel: &Arc<str>, at: Instant) {
        let activity = &self.paging.activity;
        let message = LastMessage {
            at,
            is_saved: false,
        };
        let previous = activity.by_channel.lock().insert(channel.clone(), message);
        // A peer may judge the deadline, and no outage excuses the times that a crash would lose.
        if previous.is_none() || self.broker.is_draining() || !self.cluster.peers.all().is_empty() {
            activity.urgent.notify(1);
        }
    }

    /// Passes the unsaved times to their monitors. Fails with `storage`.
    pub(crate) async fn save_activity(&self) -> Result<()> {
        let by_channel = &self.paging.activity.by_channel;
        let mut unsaved = HashMap::new();
        by_channel.lock().retain(|channel, last| {
            if !last.is_saved {
                unsaved.insert(channel.to_string(), last.at);
            }
            !last.is_saved || clock::since(last.at) < QUIET_PERIOD
        });
        if unsaved.is_empty() {
            return Ok(());
        }

        let times = unsaved.clone();
        let write = self.store.transact_without_fsync(move |sql| {
            // Otherwise a full disk would make every device look dead.
            sql.set_urgency(Urgency::Critical)?;
            let sql = sql.lock_hub()?;
            let mut wakeups = Wakeups::default();
            state::record_activity(sql, &times, &mut wakeups)?;
            Ok(wakeups)
        });
        self.delivery.wake(write.await?);
        for (channel, last) in by_channel.lock().iter_mut() {
            last.is_saved |= unsaved.get(&**channel) == Some(&last.at);
        }
        Ok(())
    }
}
