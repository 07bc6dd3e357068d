//! Handles the due timers of monitors.

use super::db::{self, Monitor};
use super::state::{self, Step};
use crate::context::{Result, Server, SqlResult};
use crate::paging::health::liveness;
use crate::paging::hub_message::HubMessage;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::{self as header, AlertState};
use hubbub_shared::message::{Headers, ItemBuf};
use hubbub_shared::names::ClientName;
use hubbub_store::queue::{self, Job};
use hubbub_store::{HubLock, Urgency};
use std::sync::Arc;
use std::time::Duration;

const LOOKAHEAD: Duration = Duration::from_secs(60);
const MAX_MOVED_TIMERS: usize = 64;

impl Server {
    /// Returns the messages that open or resolve the alerts of the monitors of `timers`, and sets
    /// the other timers anew.
    pub(crate) async fn handle_monitor_timers(
        self: Arc<Self>,
        timers: Vec<Job>,
    ) -> Result<Vec<HubMessage>> {
        // Pings are being rejected. The timers fire again when their leases expire.
        if self.store.is_replica_down() {
            return Ok(Vec::new());
        }
        self.save_activity().await?;
        let delivery = self.delivery.clone();
        let handle = self.store.transact_without_fsync(move |sql| {
            sql.set_urgency(Urgency::Critical)?;
            let sql = sql.lock_hub()?;
            // An outage that has just ended must be known before any deadline is judged.
            let now = delivery.liveness.stamp(sql, false)?;
            let outages = liveness::outages(sql)?;

            let mut messages = Vec::new();
            for timer in &timers {
                let Some(stored) = db::get(sql, timer.key.as_deref().unwrap_or_default())? else {
                    queue::ack(sql, &[timer.lease])?;
                    continue;
                };
                let mut monitor = stored.clone();
                state::catch_up(&mut monitor, &outages, now);
                if monitor != stored {
                    db::update(sql, &monitor)?;
                }
                match state::next_step(&monitor, now) {
                    Step::Wait(until) => db::set_timer(sql, &monitor, Some(until))?,
                    step => messages.push(monitor_message(&monitor, step)),
                }
            }
            if messages.is_empty() {
                move_upcoming_timers(sql, now)?;
            }
            Ok(messages)
        });
        handle.await
    }
}

/// Sets the timers that would fire within [`LOOKAHEAD`] to their monitors' current deadlines. Moving
/// them one by one would cost two transactions each.
fn move_upcoming_timers(sql: &mut dyn HubLock, now: Timestamp) -> SqlResult<()> {
    for monitor in db::with_timer_in(sql, now..now + LOOKAHEAD, MAX_MOVED_TIMERS)? {
        state::set_timer(sql, &monitor, now)?;
    }
    Ok(())
}

/// Returns the message that carries out a monitor's `step`.
fn monitor_message(monitor: &Monitor, step: Step) -> HubMessage {
    let recovery = if monitor.counts_activity {
        "Messages are arriving again"
    } else {
        "The job has reported a success"
    };
    let (state, condition, priority, text) = match &step {
        Step::Open(text) => (AlertState::Open, "down", monitor.priority, text.clone()),
        _ => (AlertState::Resolved, "up", 2, recovery.to_owned()),
    };
    let mut headers = Headers::default();
    headers.set("title", &format!("{} is {condition}", monitor.channel));
    headers.set("priority", &priority.to_string());
    headers.set(header::STATE, state.as_str());
    headers.set(header::KEY, header::HEARTBEAT_KEY);
    if monitor.counts_activity {
        headers.set(header::MONITOR, "true");
    }

    let channel = monitor.channel.clone();
    let item = ItemBuf::text(text, headers);
    let mut message = HubMessage::new(&monitor.channel, item, move |sql| {
        let Some(mut monitor) = db::get(sql, &channel)? else {
            return Ok(false);
        };
        let now = hubbub_store::now(sql)?;
        let is_current = state::next_step(&monitor, now) == step;
        if is_current {
            state::complete(&mut monitor, &step, now);
            db::update(sql, &monitor)?;
        }
        state::set_timer(sql, &monitor, now)?;
        Ok(is_current)
    });
    // The text of a failure is the job's output, which must not appear to come from the hub.
    if monitor.failure.is_some() {
        message.from = ClientName::relay();
    }
    message
}
