//! Applies an edit or a deletion to *derived messages*: those in which the hub has repeated another
//! message. They are its dead letters, the later messages of its alert, and its notifications in
//! private [`topics`].
//!
//! Their number is unbounded, so a scan finds them and each page is one transaction.

use super::copies::Original;
use super::topics::{self, Source};
use crate::context::{OwnedCall, Result, SqlResult};
use crate::paging::alerts::transition;
use crate::paging::delivery::job::truncate;
use crate::paging::monitors;
use crate::queues::job::JobFailure;
use hubbub_shared::encoding::{Payload, PayloadBuf};
use hubbub_shared::message::alert::{self, AlertState};
use hubbub_shared::message::amendment::{DELETED_BY, SOURCE_ID};
use hubbub_shared::message::id::{Hlc, MessageId};
use hubbub_shared::message::notification::shorten;
use hubbub_shared::message::{Headers, Item};
use hubbub_shared::names::ClientName;
use hubbub_shared::protocol::limits::MAX_SHORT_TEXT_BYTES;
use hubbub_store::messages::amendments;
use hubbub_store::{Record, Transaction};
use std::collections::BTreeSet;
use std::time::Duration;

/// How much earlier than its message a dead letter can appear to be, if another server has sent it.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(3_600);

/// A change to the messages that are derived from those of one channel.
#[derive(Clone)]
struct Cascade {
    channel: String,
    source: AmendedContent,
    /// The name that the tombstones record.
    by: ClientName,
}

/// The edited or deleted content.
#[derive(Clone)]
pub(crate) enum AmendedContent {
    /// All messages of the channel.
    Channel,
    /// One message, with its new payload if it was edited.
    Message(MessageId, Option<PayloadBuf<'static>>),
    /// The content that a message has given to an alert.
    Alert(MessageId, AlertContent),
}

/// The text and the title of an alert, which identify the later messages that repeat them.
#[derive(Clone)]
pub(crate) struct AlertContent {
    key: String,
    /// The id of the occurrence. For a ping, the first message that repeats it supplies this.
    alert_id: Option<String>,
    /// The name under which the hub repeats the text. It is known once `alert_id` is.
    sender: String,
    text: String,
    title: String,
}

/// The change to a derived message.
enum DerivedChange<'a> {
    Delete,
    Edit(Payload<'a>),
    /// The message is its publisher's own, but has inherited the title of its alert.
    RemoveTitle,
}

/// Changes the messages that are derived from `source` in `channel`. The source's other copies must
/// have been changed already, so that no further derived messages appear.
///
/// # Errors
/// `storage` if the database fails. Running the cascade again completes it.
pub(crate) async fn cascade(call: &OwnedCall, channel: &str, source: AmendedContent) -> Result<()> {
    let store = &call.server.store;
    let mut cascade = Cascade {
        channel: channel.to_owned(),
        source,
        by: call.caller.name.clone(),
    };
    let start = match &cascade.source {
        AmendedContent::Channel => Hlc::ZERO,
        AmendedContent::Message(id, _) => Hlc::at(id.timestamp() - MAX_CLOCK_SKEW),
        AmendedContent::Alert(id, _) => id.hlc,
    };
    let mut after = start;
    loop {
        let (channel, name, value) = match &cascade.source {
            AmendedContent::Channel => (None, "channel", cascade.channel.clone()),
            AmendedContent::Message(id, _) => (None, SOURCE_ID, id.to_string()),
            AmendedContent::Alert(_, content) => (
                Some(cascade.channel.clone()),
                alert::KEY,
                content.key.clone(),
            ),
        };
        let find = store.scan(call.tenant().id, move |sql| {
            amendments::find_by_header(sql, "$dead.", channel.as_deref(), name, &value, after)
        });
        let page = find.await?;
        let Some((_, last)) = page.last() else {
            break;
        };
        after = last.hlc;

        let channels: BTreeSet<_> = page.iter().map(|(channel, _)| channel.clone()).collect();
        let write = move |sql: &mut dyn Transaction| {
            // The transaction may run again.
            let mut cascade = cascade.clone();
            for (channel, id) in &page {
                cascade.apply(sql, channel, *id)?;
            }
            Ok(cascade)
        };
        let channels = Vec::from_iter(channels);
        cascade = store.transact_channels(channels, write).await?;
    }

    // Only now is the alert of a ping known.
    let source = match cascade.source {
        AmendedContent::Channel => Source::DeletedChannel,
        AmendedContent::Message(id, None) => Source::DeletedMessage(id),
        AmendedContent::Message(id, Some(_)) => Source::EditedMessage(id),
        AmendedContent::Alert(_, content) => match content.alert_id {
            Some(id) => Source::Alert(id),
            None => return Ok(()),
        },
    };
    if matches!(source, Source::DeletedChannel | Source::Alert(_)) {
        topics::amend(call, channel, Source::BundledAlerts, start).await?;
    }
    topics::amend(call, channel, source, start).await
}

impl Cascade {
    /// Changes a message and its copies, if it is derived from the source.
    fn apply(&mut self, sql: &mut dyn Transaction, channel: &str, id: MessageId) -> SqlResult<()> {
        sql.flush_channel(channel)?;
        let page = amendments::get(sql, channel, id)?;
        let Some((_, old)) = page.iter().next() else {
            return Ok(());
        };
        let item = old.item();
        let original = Original { channel, id, item };

        match self.source.action(&self.channel, &original, old.from) {
            None => Ok(()),
            Some(DerivedChange::Delete) => {
                let headers = tombstone_headers(id, &old, &self.by);
                amendments::rewrite(sql, channel, id, [&old, &tombstone(&old, &headers)], true)?;
                original.delete_jobs(sql)?;
                original.clear_alert(sql.lock_hub()?)
            }
            Some(DerivedChange::Edit(new)) => {
                // Unlimited growth would evict other dead letters.
                let payload = truncate(new, old.payload.len().max(MAX_SHORT_TEXT_BYTES));
                amendments::rewrite(sql, channel, id, [&old, &Record { payload, ..old }], false)?;
                original.edit_copies(sql.lock_hub()?, payload)
            }
            Some(DerivedChange::RemoveTitle) => {
                let mut headers = Headers::trusted(old.headers);
                headers.remove("title");
                let headers = headers.as_json();
                amendments::rewrite(sql, channel, id, [&old, &Record { headers, ..old }], false)?;
                original.delete_jobs(sql)
            }
        }
    }
}

impl AmendedContent {
    /// Returns what happens to `message`, or `None` unless it is derived from this source in
    /// `channel`.
    fn action(
        &mut self,
        channel: &str,
        message: &Original<'_>,
        sender: &str,
    ) -> Option<DerivedChange<'_>> {
        let headers = Headers::trusted(message.item.headers);
        let source_id = JobFailure::source_in(channel, message.channel, &headers);
        if source_id.is_none() && message.channel != channel {
            return None;
        }
        match self {
            Self::Message(id, _) if source_id != Some(*id) => None,
            Self::Message(_, Some(payload)) => Some(DerivedChange::Edit(payload.get())),
            Self::Message(_, None) | Self::Channel => Some(DerivedChange::Delete),
            Self::Alert(_, content) => content.action(&message.item, sender, source_id.is_some()),
        }
    }
}

impl AlertContent {
    /// Returns the content of a message that opens an alert or reports a failure to a monitor.
    pub(crate) fn of(item: &Item<'_>, sender: &str) -> Option<AlertContent> {
        let headers = Headers::trusted(item.headers);
        if transition::is_report(&headers) {
            let text = item.payload.to_text();
            return Some(AlertContent {
                key: headers.get(alert::KEY)?.into(),
                alert_id: Some(headers.get(alert::ID)?.into()),
                sender: sender.to_owned(),
                text: shorten(&text, transition::MAX_STORED_BYTES).into_owned(),
                title: headers.get("title").unwrap_or_default().into(),
            });
        }
        Some(AlertContent {
            key: alert::HEARTBEAT_KEY.to_owned(),
            alert_id: None,
            sender: String::new(),
            text: monitors::texts::failure_alert_text(&monitors::texts::reported_failure(item)?),
            title: String::new(),
        })
    }

    fn action(
        &mut self,
        item: &Item<'_>,
        sender: &str,
        is_dead_letter: bool,
    ) -> Option<DerivedChange<'static>> {
        let headers = Headers::trusted(item.headers);
        let text = item.payload.to_text();
        if transition::is_combined(item.headers)
            && (is_dead_letter || headers.get(alert::ID).as_deref() == self.alert_id.as_deref())
        {
            return Some(DerivedChange::Delete);
        }
        let Some(state) = AlertState::from_headers(item.headers) else {
            // This is the form of a notification that a route has given up on.
            return (is_dead_letter && text == self.text).then_some(DerivedChange::Delete);
        };
        let alert_id = headers.get(alert::ID)?;
        if self.alert_id.as_ref().is_some_and(|own| *own != alert_id) {
            return None;
        }

        if state == AlertState::Open {
            // The hub sends a duplicate only for a monitor. Any other is its publisher's own text,
            // as is the same text from another sender.
            let is_from_other = sender != self.sender && !is_dead_letter;
            let is_own = self.alert_id.is_some()
                && (is_from_other || headers.get(alert::DUPLICATE).is_some());
            if is_own || text != self.text {
                return None;
            }
            if self.alert_id.is_none() {
                self.alert_id = Some(alert_id.into());
                sender.clone_into(&mut self.sender);
            }
            return Some(DerivedChange::Delete);
        }
        let change = headers.get(alert::CHANGE);
        let change = change.as_deref();
        let is_hubs_text = change.is_some_and(|change| text.starts_with(change));
        if is_hubs_text && text.ends_with(&format!(": {}", self.text)) {
            return Some(DerivedChange::Delete);
        }
        // The hub may have shortened the title, taken it from the text, or put the state before it.
        let title = headers.get("title").filter(|title| !title.is_empty())?;
        let after_state = change.and_then(|change| title.strip_prefix(change));
        let headline = after_state.and_then(|rest| rest.split_once(": "));
        let is_inherited = self.title.starts_with(&*title)
            || headline.is_some_and(|(_, line)| {
                self.title.starts_with(line) || self.text.starts_with(line)
            });
        is_inherited.then_some(DerivedChange::RemoveTitle)
    }
}

/// The header with the web client's random ID of a message.
const TYPED_ID: &str = "typed-id";

/// Returns the headers of the tombstone of the message `old`, which `by` has deleted.
pub(crate) fn tombstone_headers(
    id: MessageId,
    old: &Record<'_>,
    by: &ClientName,
) -> Headers<'static> {
    // ntfy's apps remove the notification that `sequence` names. An alert must stay.
    let old_headers = Headers::trusted(old.headers);
    let sequence = match old_headers.get("sequence") {
        Some(sequence) if AlertState::from_headers(old.headers).is_none() => sequence,
        _ => id.to_string().into(),
    };

    let mut headers = Headers::default();
    headers.append("event", "message_delete");
    headers.append("sequence", &sequence);
    headers.append(DELETED_BY, by.as_str());
    // By this, a web client that has missed the reply knows that it must not send the message again.
    if let Some(typed_id) = old_headers.get(TYPED_ID) {
        headers.append(TYPED_ID, &typed_id);
    }
    headers
}

pub(crate) fn tombstone<'a>(old: &Record<'a>, headers: &'a Headers<'_>) -> Record<'a> {
    Record {
        payload: Payload::Text(""),
        headers: headers.as_json(),
        reply: None,
        ..*old
    }
}
