//! The readings by which `monitor add` shows its verdicts at once.

use super::db;
use super::definition::{MonitorDefinition, MonitorSource};
use super::monitor::Monitor;
use super::reading::Reading;
use super::readings::{Arrival, Readings};
use crate::context::{OwnedCall, Result};
use crate::history;
use base64::prelude::{BASE64_STANDARD, Engine};
use hubbub_shared::encoding::{Payload, lossy};
use hubbub_shared::message::BASE64;
use hubbub_shared::message::alert::{HEARTBEAT, STATE};
use hubbub_shared::message::notification::TYPED;
use hubbub_shared::names::{ClientName, Pattern};
use hubbub_shared::protocol::delivery::ReadingInfo;
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::feedback::{Warning, WarningCode};
use hubbub_shared::protocol::limits::{MAX_MONITORS_PER_TENANT, MAX_SHORT_TEXT_BYTES};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::messages::channels;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// The number of the latest messages among which usable values are sought.
const SEARCHED_MESSAGES: usize = 20;

/// For how long a pattern's monitor looks for the latest readings of its devices.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(5);

/// The latest readings of a channel, judged by the rules of a monitor that is being added.
pub(super) struct Preview {
    /// The latest of them that has a usable value, or else the latest.
    pub reading: ReadingInfo,
    readings: Readings,
}

impl Preview {
    /// Finds the latest value for each of a monitor's conditions in the history of a channel. For a
    /// pattern, that is the channel with the latest usable value. Fails with `storage`.
    pub(super) async fn latest(
        call: &Arc<OwnedCall>,
        monitor: &MonitorDefinition,
        channel: &str,
    ) -> Result<Option<Preview>> {
        if !monitor.has_conditions() {
            return Ok(None);
        }
        let pattern = Pattern::parse(channel)?;
        let mut messages = history::recent(call, &pattern, SEARCHED_MESSAGES).await?;
        messages.retain(is_reading);
        // The history lacks the content of a file, which supersedes the readings before it.
        let has_file = |message: &Message| message.headers.get("attachment").is_some();
        if let Some(index) = messages.iter().rposition(has_file) {
            messages.drain(..=index);
        }

        let now = clock::timestamp();
        let shown = messages.iter().rfind(|message| {
            let text = text(message);
            let reading = Reading::published(Payload::Text(&text));
            (monitor.conditions()).any(|condition| condition.judge(&reading, now).is_ok())
        });
        let Some(shown) = shown.or(messages.last()) else {
            return Ok(None);
        };

        let conditions = Vec::from_iter(monitor.conditions());
        let mut readings = Readings::default();
        for message in messages.iter().filter(|it| it.channel == shown.channel) {
            // A later reading that is still unsaved must not seem late.
            let at = Arrival {
                instant: clock::now(),
                hlc: message.id.unwrap_or_default().hlc,
            };
            let text = text(message);
            readings.judge(&conditions, &Reading::published(Payload::Text(&text)), at);
        }
        // A fault that has ended before the monitor is added is none of its business.
        for spans in readings.spans.values_mut() {
            spans.drain(..spans.len() - 1);
        }

        let mut data = text(shown);
        data.truncate(data.floor_char_boundary(MAX_SHORT_TEXT_BYTES));
        let reading = ReadingInfo {
            channel: shown.channel.clone(),
            at: shown.time().unwrap_or_default(),
            data,
        };
        Ok(Some(Preview { reading, readings }))
    }

    /// Runs one check of a probe. Fails with `too-many` if the system cannot create a thread.
    pub(super) async fn check(call: &OwnedCall, monitor: &MonitorDefinition) -> Result<Preview> {
        let check = call.server.check(Arc::new(monitor.clone()));
        let check = call.wait(check).await??;
        let mut readings = Readings::default();
        check.add_to(&mut readings, Arrival::now());
        let reading = ReadingInfo {
            channel: monitor.channel.clone(),
            at: clock::timestamp(),
            data: check.reading,
        };
        Ok(Preview { reading, readings })
    }

    /// Gives a verdict to each rule that has never had one, so that a bad value counts although it
    /// has arrived before its monitor.
    pub(super) fn apply(&self, monitor: &mut Monitor, now: Timestamp) {
        // The monitor knows the values of its other rules better than the history does.
        let states = &monitor.state.verdicts.rules;
        let is_new = |key: &str| states.get(key).is_none_or(|state| state.verdict.is_none());
        let mut readings = self.readings.clone();
        readings.spans.retain(|key, _| is_new(key));
        readings.gaps.retain(|key, _| is_new(key));
        monitor.judge(&readings, |_| now);
    }

    /// Returns `true` if the channel has had a usable value for any condition.
    pub(super) fn has_value(&self) -> bool {
        !self.readings.spans.is_empty()
    }
}

/// Returns `true` if a stored message is a device's reading.
fn is_reading(message: &Message) -> bool {
    let mut headers = [STATE, HEARTBEAT, TYPED].into_iter();
    message.from != ClientName::hub().as_str()
        && headers.all(|name| message.headers.get(name).is_none())
}

fn text(message: &Message) -> String {
    let text = Payload::Json(message.data.get()).to_text();
    if message.headers.get(BASE64.0).as_deref() == Some(BASE64.1)
        && let Ok(bytes) = BASE64_STANDARD.decode(&*text)
    {
        return lossy::decode(&bytes).into_owned();
    }
    text.into_owned()
}

/// Returns the channels that are devices of a pattern. If it `adds_devices`, they include those
/// that have messages, although they may have been forgotten. Fails with `storage`.
pub(super) async fn device_names(
    call: &Arc<OwnedCall>,
    pattern: &str,
    adds_devices: bool,
) -> Result<BTreeSet<String>> {
    let pattern = Pattern::parse(pattern)?;
    let known = pattern.clone();
    let known = call.scan(move |sql, _| {
        let channels = db::matching(sql, &known)?;
        db::definitions(sql, &channels)
    });
    let mut known = known.await?;
    // The timer of such a device is about to delete it, and its last reading would add it again.
    known.retain(|device| device.source != MonitorSource::Forgotten);
    let mut names = BTreeSet::from_iter(known.into_iter().map(|device| device.channel));
    if adds_devices {
        let prefix = pattern.literal_prefix().to_owned();
        let channels = &call.server.broker.channels;
        let cached = channels.list_from(Bound::Included(&prefix), MAX_MONITORS_PER_TENANT);
        names.extend(cached.iter().map(|channel| channel.name.to_string()));
        let stored = call.scan(move |sql, _| channels::with_messages(sql, &prefix, ""));
        names.extend(stored.await?.into_iter().map(|channel| channel.name));
    }
    names.retain(|name| call.server.access.private.matches(&pattern, name));
    Ok(names)
}

/// The latest readings of the devices of a pattern, which matter because a leak sensor may not
/// report again for hours.
pub(super) struct DevicePreviews {
    /// Those of the channels that have had a usable value.
    pub previews: Vec<Preview>,
    /// Set if the time did not suffice for all channels.
    pub warning: Option<Warning>,
}

impl DevicePreviews {
    /// Judges the channels with these `names` by a pattern's monitor. Fails with `storage`.
    pub(super) async fn latest(
        call: &Arc<OwnedCall>,
        monitor: &MonitorDefinition,
        names: &BTreeSet<String>,
    ) -> Result<DevicePreviews> {
        let deadline = clock::now() + MAX_SEARCH_TIME;
        let mut previews = Vec::new();
        let mut warning = None;
        for (index, name) in names.iter().enumerate() {
            if clock::now() > deadline {
                warning = Some(WarningCode::Incomplete.saying(format!(
                    "only {index} of {} channels are judged now, and the others with their next \
                     reading",
                    names.len()
                )));
                break;
            }
            let preview = Preview::latest(call, monitor, name).await?;
            previews.extend(preview.filter(Preview::has_value));
        }
        Ok(DevicePreviews { previews, warning })
    }

    /// Passes the readings to the monitors of their channels. Fails with `storage`.
    pub(super) async fn record(&self, call: &OwnedCall) -> Result<()> {
        for preview in &self.previews {
            let mut unsaved = call.server.paging.activity.unsaved.lock();
            let entry = unsaved.entry(preview.reading.channel.as_str().into());
            entry.or_insert_with(|| preview.readings.clone());
        }
        call.server.save_activity().await
    }
}
