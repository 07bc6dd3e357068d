//! Applies an edit or a deletion to the notifications that private topics store about a message.
//!
//! They are found by the headers in which they name their source.

use super::derived::{tombstone, tombstone_headers};
use crate::context::{OwnedCall, Result, SqlResult};
use crate::paging::alerts::transition::DELETED_TEXT;
use crate::paging::delivery::fit_payload;
use crate::paging::delivery::topics::{BUNDLE, MORE, SOURCE_ALERT, SOURCE_CHANNEL};
use hubbub_notify::{OutboundKind, OutboundMessage, Sender, TOPIC_HEADER, erase_topic_headers};
use hubbub_shared::encoding::Payload;
use hubbub_shared::message::amendment::SOURCE_ID;
use hubbub_shared::message::id::{Hlc, MessageId};
use hubbub_shared::message::{Headers, Item, ItemBuf};
use hubbub_shared::names::direct::TOPIC_CHANNEL_PREFIX;
use hubbub_shared::names::{ClientName, display_name};
use hubbub_store::messages::amendments;
use hubbub_store::{Record, Transaction};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The notifications to change, by what has happened to their source in one channel.
#[derive(Clone)]
pub(super) enum Source {
    DeletedChannel,
    DeletedMessage(MessageId),
    EditedMessage(MessageId),
    /// The id of an alert whose text is from a deleted message.
    Alert(String),
    /// The channel's alerts, where the pages of other alerts name them.
    BundledAlerts,
}

/// Changes the notifications about `source` that were published `after` an HLC value. An edit must
/// have been committed.
///
/// # Errors
/// `storage` if the database fails. Running this again completes it.
pub(super) async fn amend(
    call: &OwnedCall,
    channel: &str,
    source: Source,
    mut after: Hlc,
) -> Result<()> {
    let store = &call.server.store;
    let (name, value) = match &source {
        Source::DeletedChannel => (SOURCE_CHANNEL, channel.to_owned()),
        Source::DeletedMessage(id) | Source::EditedMessage(id) => (SOURCE_ID, id.to_string()),
        Source::Alert(id) => (SOURCE_ALERT, id.clone()),
        Source::BundledAlerts => (BUNDLE, "true".to_owned()),
    };
    let amendment = Arc::new(Amendment {
        channel: channel.to_owned(),
        source,
        by: call.caller.name.clone(),
    });
    loop {
        let value = value.clone();
        let find = store.scan(call.tenant().id, move |sql| {
            amendments::find_by_header(sql, TOPIC_CHANNEL_PREFIX, None, name, &value, after)
        });
        let page = find.await?;
        let Some((_, last)) = page.last() else {
            return Ok(());
        };
        after = last.hlc;

        let topics: BTreeSet<_> = page.iter().map(|(topic, _)| topic.clone()).collect();
        let amendment = amendment.clone();
        let delivery = call.server.delivery.clone();
        let write = move |sql: &mut dyn Transaction| {
            for (topic, id) in &page {
                amendment.apply(sql, &delivery.sender, topic, *id)?;
            }
            Ok(())
        };
        store
            .transact_channels(Vec::from_iter(topics), write)
            .await?;
    }
}

struct Amendment {
    /// The channel of the source.
    channel: String,
    source: Source,
    /// The name that the tombstones record.
    by: ClientName,
}

impl Amendment {
    /// Changes the notification `id` in the channel of a `topic`.
    fn apply(
        &self,
        sql: &mut dyn Transaction,
        sender: &Sender,
        topic: &str,
        id: MessageId,
    ) -> SqlResult<()> {
        sql.flush_channel(topic)?;
        let page = amendments::get(sql, topic, id)?;
        let Some((_, old)) = page.iter().next() else {
            return Ok(());
        };
        let old_headers = Headers::trusted(old.headers);

        if let Source::BundledAlerts = self.source {
            let suffix = format!(" ({})", display_name(&self.channel));
            let text = old.payload.to_text();
            if !text.contains(&suffix) {
                return Ok(());
            }
            let kept = Vec::from_iter(text.lines().filter(|line| !line.ends_with(&suffix)));
            let payload = Payload::Text(&kept.join("\n"));
            return amendments::rewrite(sql, topic, id, [&old, &Record { payload, ..old }], false);
        }
        if let Source::EditedMessage(source) = self.source
            && let Some(edited) = self.render(sql, sender, source, &old_headers)?
        {
            let payload = edited.payload.get();
            return amendments::rewrite(sql, topic, id, [&old, &Record { payload, ..old }], false);
        }

        // A page must still ring, and a count of other messages must still be seen.
        if old_headers.get(SOURCE_ALERT).is_some() || old_headers.get(MORE).is_some() {
            let headers = erase_topic_headers(&old_headers);
            let erased = Record {
                payload: Payload::Text(DELETED_TEXT),
                headers: headers.as_json(),
                ..old
            };
            return amendments::rewrite(sql, topic, id, [&old, &erased], false);
        }

        let mut headers = tombstone_headers(id, &old, &self.by);
        headers.append(
            TOPIC_HEADER,
            &old_headers.get(TOPIC_HEADER).unwrap_or_default(),
        );
        amendments::rewrite(sql, topic, id, [&old, &tombstone(&old, &headers)], true)
    }

    /// Renders the stored message `id` like the notification that has these `headers`. Returns `None`
    /// if the message is gone, or during a drill.
    fn render(
        &self,
        sql: &mut dyn Transaction,
        sender: &Sender,
        id: MessageId,
        headers: &Headers<'_>,
    ) -> SqlResult<Option<ItemBuf<'static>>> {
        let page = amendments::get(sql, &self.channel, id)?;
        let Some((_, message)) = page.iter().next() else {
            return Ok(None);
        };
        let payload = fit_payload(message.payload);
        let item = Item {
            payload: payload.get(),
            ..message.item()
        };
        let channel = headers.get(SOURCE_CHANNEL).map(String::from);
        let notification = OutboundMessage {
            id: String::new(),
            message_id: Some(id.to_string()),
            kind: match channel {
                Some(_) => OutboundKind::Message,
                None => OutboundKind::Direct,
            },
            channel,
            from: message.from.to_owned(),
            at: message.at,
            message: item.to_message(),
            more: headers.get(MORE).map_or(0, |n| n.parse().unwrap_or(0)),
            hops: 1,
        };
        Ok(sender.topic_message("", &notification).ok())
    }
}
