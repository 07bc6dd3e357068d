//! Tells monitors about the readings on non-durable channels, and about the checks of probes.
//!
//! Readings are judged as they arrive. Like the messages themselves, the results are saved in the
//! background, for all monitors together. They are saved at once when a verdict changes, and before
//! a deadline is judged.
//!
//! Only the times of readings and the changes of a verdict are saved here. Such a channel has durable
//! messages only for its alerts, which carry a header that keeps them from MQTT and NATS subscribers.

use super::reading::Reading;
use super::readings::{Arrival, Readings};
use super::record::{self, Source};
use crate::context::{Caller, Result, Server};
use crate::paging::delivery::Wakeups;
use crate::paging::state::LastReading;
use futures::channel::oneshot;
use hubbub_broker::{Item, Now, TurnContext};
use hubbub_net::rt;
use hubbub_shared::clock;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_MONITORS, MAX_READING_JSON_BYTES};
use hubbub_store::Urgency;
use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

/// The longest time for which a reading goes unrecorded.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// A reading that follows this much silence is recorded at once. A crash then sets no deadline back
/// by more than that.
const QUIET_PERIOD: Duration = Duration::from_secs(15);
/// The number of channels that one transaction saves, which takes a few milliseconds.
const MAX_SAVED_CHANNELS: usize = 500;

type Unsaved = BTreeMap<Arc<str>, Readings>;

/// Saves the readings, and answers [`Server::save_activity`]. Never returns.
pub(crate) async fn keep_saving(server: Arc<Server>) {
    let activity = &server.paging.activity;
    // The readings that a failure has left unsaved. They must precede the later ones.
    let mut backlog = Unsaved::new();
    let mut pruned_at = clock::now();
    loop {
        let urgent = activity.urgent.listen();
        let waiters = mem::take(&mut *activity.waiters.lock());
        let mut result = save(&server, &mut backlog).await;
        if result.is_ok() {
            backlog = mem::take(&mut *activity.unsaved.lock());
            result = save(&server, &mut backlog).await;
        }
        for waiter in waiters {
            let _ = waiter.send(result.clone());
        }
        // This visits every device, so urgent saves do not all pay for it.
        if clock::since(pruned_at) >= SAVE_INTERVAL / 2 {
            pruned_at = clock::now();
            let is_recent = |last: &LastReading| pruned_at - last.at < QUIET_PERIOD;
            activity.recent.lock().retain(|_, last| is_recent(last));
        }
        rt::timeout_at(rt::next_tick(SAVE_INTERVAL), urgent).await;
    }
}

/// Passes readings to their monitors, and removes those that are committed. Fails with `storage`.
async fn save(server: &Server, unsaved: &mut Unsaved) -> Result<()> {
    while !unsaved.is_empty() {
        let first = unsaved.iter().take(MAX_SAVED_CHANNELS);
        let batch = BTreeMap::from_iter(first.map(|(name, it)| (name.to_string(), it.clone())));
        let count = batch.len();
        let cache = server.effects.monitors.clone();
        let delivery = server.delivery.clone();
        let write = server.store.transact_without_fsync(move |sql| {
            // Otherwise a full disk would make every device look dead.
            sql.set_urgency(Urgency::Critical)?;
            let mut wakeups = Wakeups::default();
            let sql = sql.lock_hub()?;
            record::readings(sql, &cache, &delivery.liveness, &batch, &mut wakeups)?;
            Ok(wakeups)
        });
        server.delivery.wake(write.await?);
        for _ in 0..count {
            unsaved.pop_first();
        }
    }
    Ok(())
}

impl Server {
    /// Judges the messages that were delivered on a monitored channel without a commit.
    pub(crate) fn record_activity(
        &self,
        channel: &Arc<str>,
        source: Source,
        items: &[Item<'_>],
        first_id: MessageId,
        turn: &mut TurnContext,
    ) {
        let items = items.iter().filter(|item| source.is_reading(item));
        let payloads = items.map(|item| (item.payload, false));
        self.record_payloads(channel, source, payloads, first_id, turn);
    }

    /// Returns `true` if a monitor may judge the messages of a channel.
    pub fn is_monitored(&self, channel: &str, now: Now) -> bool {
        let channel = self.broker.channels.open(channel, now);
        channel.is_ok_and(|channel| channel.is_monitored())
    }

    /// Judges the body of a message that has been published as a file. Of a body that exceeds
    /// [`MAX_READING_JSON_BYTES`], `start` needs only one byte more than that.
    pub fn record_file(
        &self,
        caller: &Caller,
        channel: &str,
        start: &[u8],
        turn: &mut TurnContext,
    ) {
        let id = self.broker.channels.history.next_id(turn.now.wall, 1);
        let source = self.source_of(caller);
        let payload = (Payload::Bytes(start), start.len() > MAX_READING_JSON_BYTES);
        let payloads = (source != Source::Other).then_some(payload);
        self.record_payloads(&channel.into(), source, payloads.into_iter(), id, turn);
    }

    /// Judges `payloads`, each of which comes with whether it is only the start of its reading.
    fn record_payloads<'a>(
        &self,
        channel: &Arc<str>,
        source: Source,
        payloads: impl Iterator<Item = (Payload<'a>, bool)>,
        first_id: MessageId,
        turn: &mut TurnContext,
    ) {
        let mut payloads = payloads.peekable();
        if payloads.peek().is_none() {
            return;
        }
        let definitions = self.effects.monitors.get(channel);
        if definitions.own.as_ref().is_some_and(|own| own.is_probe()) {
            return;
        }
        let conditions = definitions.conditions(channel);

        let activity = &self.paging.activity;
        let mut last = LastReading {
            at: turn.now.instant,
            faults: 0,
        };
        let mut unsaved = activity.unsaved.lock();
        let readings = unsaved.entry(channel.clone()).or_default();
        if source != Source::Will {
            readings.alive_at = Some(last.at);
        }
        if conditions.is_empty() {
            readings.has_payload |= payloads.any(|(payload, _)| !payload.is_empty());
        } else {
            let at = Arrival {
                instant: last.at,
                hlc: first_id.hlc,
            };
            for (payload, is_cut) in payloads {
                let mut reading = Reading::published(payload);
                reading.is_cut = is_cut;
                reading.is_will = source == Source::Will;
                let faults = readings.judge(&conditions, &reading, at);
                last.faults = last.faults.max(faults);
            }
            turn.charge_elapsed();
        }
        drop(unsaved);

        let previous = activity.recent.lock().insert(channel.clone(), last);
        let is_news = previous.is_none_or(|previous| previous.faults != last.faults);
        // A peer may judge the deadline, and no outage excuses the times that a crash would lose.
        if is_news || self.broker.is_draining() || !self.cluster.peers.all().is_empty() {
            activity.urgent.notify(1);
        }
    }

    /// Returns `true` if so many channels have had readings recently that further ones must wait
    /// for their commit. A pattern can match any number of channels.
    pub(crate) fn has_activity_backlog(&self) -> bool {
        let activity = &self.paging.activity;
        let recent = activity.recent.lock().len();
        recent.max(activity.unsaved.lock().len()) > MAX_MONITORS
    }

    /// Waits until the readings so far are saved. Fails with `storage`.
    pub(crate) async fn save_activity(&self) -> Result<()> {
        let (sender, saved) = oneshot::channel();
        self.paging.activity.waiters.lock().push(sender);
        self.paging.activity.urgent.notify(1);
        let stopped = |_| ProtocolError::new(Code::Storage, "the server is stopping");
        saved.await.map_err(stopped)?
    }
}
