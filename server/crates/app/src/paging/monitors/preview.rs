//! The reading by which `monitor add` shows its verdict at once.

use super::condition::Reading;
use super::db::{self, MonitorRow};
use super::definition::MonitorDefinition;
use super::monitor::Monitor;
use super::readings::{Arrival, Readings};
use crate::context::{OwnedCall, Result};
use crate::history;
use hubbub_auth::records::Role;
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::alert::{HEARTBEAT, STATE};
use hubbub_shared::message::notification::TYPED;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::delivery::ReadingInfo;
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::feedback::{Warning, WarningCode};
use hubbub_shared::protocol::limits::{MAX_LIST_ROWS, MAX_SHORT_TEXT_BYTES};
use hubbub_shared::{Timestamp, clock};
use hubbub_store::messages::channels;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// The number of the latest messages among which a usable reading is sought.
const SEARCHED_MESSAGES: usize = 20;

/// For how long a pattern's monitor looks for the latest readings of its devices.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(5);

/// A reading, judged by the rules of a monitor that is being added.
pub(super) struct Preview {
    pub reading: ReadingInfo,
    /// Set unless the reading is known to [count](counts).
    pub warning: Option<Warning>,
    readings: Readings,
}

impl Preview {
    /// Finds the latest reading for a monitor's conditions in the history of a channel or a
    /// pattern, preferably one with a usable value. Fails with `storage`.
    pub(super) async fn latest(
        call: &Arc<OwnedCall>,
        monitor: &MonitorDefinition,
        channel: &str,
    ) -> Result<Option<Preview>> {
        let conditions = Vec::from_iter(monitor.conditions());
        if conditions.is_empty() {
            return Ok(None);
        }
        let pattern = Pattern::parse(channel)?;
        let mut messages = history::recent(call, &pattern, SEARCHED_MESSAGES).await?;
        messages.retain(|it| {
            [STATE, HEARTBEAT, TYPED].map(|name| it.headers.get(name)) == [None, None, None]
        });

        let text = |message: &Message| Payload::Json(message.data.get()).to_text().into_owned();
        let usable = messages.iter().rfind(|message| {
            let text = text(message);
            let reading = Reading::new(&text);
            conditions.iter().any(|it| it.judge(&reading).is_some())
        });
        let Some(message) = usable.or(messages.last()) else {
            return Ok(None);
        };
        let mut data = text(message);
        let mut readings = Readings::default();
        // A later reading that is still unsaved must not seem late.
        let at = Arrival {
            instant: clock::now(),
            hlc: message.id.unwrap_or_default().hlc,
        };
        readings.judge(&conditions, &data, at);
        data.truncate(data.floor_char_boundary(MAX_SHORT_TEXT_BYTES));
        let reading = ReadingInfo {
            channel: message.channel.clone(),
            at: message.time().unwrap_or_default(),
            data,
        };
        let warning = (!counts(call, message).await?).then(|| {
            WarningCode::NoEffect.saying(format!(
                "this message is from {}, a person, so it may be no reading; a person's \
                 messages count only over MQTT, NATS or mail, or with a restricted token",
                message.from
            ))
        });
        Ok(Some(Preview {
            reading,
            warning,
            readings,
        }))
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
        Ok(Preview {
            reading,
            warning: None,
            readings,
        })
    }

    /// Gives a verdict to each rule that has never had one, so that a bad value counts although it
    /// has arrived before its monitor.
    pub(super) fn apply(&self, monitor: &mut Monitor, now: Timestamp) {
        let mut readings = self.readings.clone();
        let states = &monitor.state.verdicts.rules;
        if !states.is_empty() {
            // The monitor knows its latest reading better than the history does.
            readings
                .unusable
                .clone_from(&monitor.state.verdicts.unusable);
        }
        readings.spans.retain(|key, _| !states.contains_key(&**key));
        monitor.judge(&readings, |_| now);
    }
}

/// Returns `true` if `message` is a device's. The history does not show whether a person's account
/// was lent to one, but the channel's monitor may have judged this message.
async fn counts(call: &Arc<OwnedCall>, message: &Message) -> Result<bool> {
    let access = &call.server.access;
    let role = access.cache().account(&message.from).map(|it| it.role);
    if !matches!(role, Some(Role::Member | Role::Admin)) {
        return Ok(true);
    }
    let channel = message.channel.clone();
    let unsaved = &call.server.paging.activity.unsaved;
    if unsaved.lock().contains_key(channel.as_str()) {
        call.server.save_activity().await?;
    }
    let row = call.query(move |sql, _| db::find(sql, &channel)).await?;
    let (Some(MonitorRow { state, .. }), Some(id)) = (row, message.id) else {
        return Ok(false);
    };
    let mut rules = state.verdicts.rules.values();
    Ok(state.judged_hlc == id.hlc || rules.any(|rule| rule.hlc == id.hlc))
}

/// Judges the latest reading of each device of a pattern's monitor, because a leak sensor may not
/// report again for hours. Unless the monitor `is_new`, it adds no devices, which may have been
/// forgotten. Fails with `storage`.
pub(super) async fn judge_devices(
    call: &Arc<OwnedCall>,
    monitor: &MonitorDefinition,
    is_new: bool,
) -> Result<()> {
    let server = &call.server;
    let pattern = Pattern::parse(&monitor.channel)?;
    let prefix = pattern.literal_prefix().to_owned();
    let mut names = BTreeSet::new();
    if is_new {
        let cached = server
            .broker
            .channels
            .list_from(Bound::Included(&prefix), MAX_LIST_ROWS);
        names.extend(cached.iter().map(|channel| channel.name.to_string()));
        let stored = call.query(move |sql, _| channels::with_messages(sql, &prefix, ""));
        names.extend(stored.await?.into_iter().map(|channel| channel.name));
    } else {
        let pattern = pattern.clone();
        names.extend(
            call.query(move |sql, _| db::matching(sql, &pattern))
                .await?,
        );
    }

    let deadline = clock::now() + MAX_SEARCH_TIME;
    for name in names
        .iter()
        .filter(|name| server.access.private.matches(&pattern, name))
    {
        if let Some(preview) = Preview::latest(call, monitor, name).await?
            && preview.warning.is_none()
            && preview.readings.unusable.is_none()
        {
            let mut unsaved = server.paging.activity.unsaved.lock();
            unsaved
                .entry(name.as_str().into())
                .or_insert(preview.readings);
        }
        if clock::now() > deadline {
            break;
        }
    }
    server.save_activity().await
}
