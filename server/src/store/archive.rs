//! Converts between stored messages and those that clients see: looks them up for [`crate::services`], and imports them.

use super::{Store, Then};
use crate::services::{unreadable, Archive, LookUp, Page, Services};
use hubbub_hub::{is_servers_own, Hub, Since, Stamp};
use hubbub_shared::encoding::{json, MessageRef, Payload};
use hubbub_shared::event::Message;
use hubbub_shared::message_id::MessageId;
use hubbub_shared::reply::HistoryReply;
use hubbub_store::repository::history::{self, Query};
use hubbub_store::repository::{channels, retention};
use hubbub_store::{Error, Range, Reader, Record, Transaction};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

/// Messages and bytes of one page. A guess at a millisecond.
const PAGE: usize = 1_000;
const PAGE_BYTES: usize = 512 << 10;
/// Bytes of a channel's history in one reply.
const MAX_HISTORY_BYTES: usize = 4 << 20;

/// The disk as the services see it.
pub struct OnDisk {
    /// The database.
    pub store: Arc<Store>,
    /// Who gets the answers.
    pub services: Arc<Services>,
    /// The number of this server in the ids of messages.
    pub server: u16,
    /// Whether the last query has failed. Only the first of consecutive failures is logged as an error.
    pub is_failing: Arc<AtomicBool>,
}

impl Archive for OnDisk {
    fn look_up(&self, question: u64, tenant: u64, what: LookUp) {
        let (services, server, is_failing) = (self.services.clone(), self.server, self.is_failing.clone());
        self.store.read_for(tenant, move |reader| -> Then {
            if !services.awaits_archive(question) {
                return Box::new(|_, _| {});
            }
            let answer = find(reader, &what, server);
            let was_failing = is_failing.swap(answer.is_err(), Ordering::Relaxed);
            let answer = answer.map_err(|error| {
                let level = if was_failing { log::Level::Debug } else { log::Level::Error };
                log::log!(level, "cannot read from the database: {error}");
                unreadable()
            });
            Box::new(move |hub, batch| services.archive_answers(hub, question, answer, batch))
        });
    }
}

/// Returns when a message was accepted, in milliseconds since the Unix epoch, and the place of its id. A message without an id
/// gets the first place of its time. `None` if the time is invalid.
pub fn time_and_place(message: &Message) -> Option<(i64, u64)> {
    let at_ms = chrono::DateTime::parse_from_rfc3339(&message.at).ok()?.timestamp_millis();
    Some((at_ms, message.id.map_or(MessageId::place_at(at_ms), |id| id.place)))
}

/// Adds messages of an earlier time to `channels`, and returns how many were new.
pub fn import(
    transaction: &mut dyn Transaction,
    channels: &BTreeSet<String>,
    messages: &[Message],
    hub: &Hub,
) -> Result<u64, Error> {
    let (keep, server) = (hub.channels.history.keep, hub.channels.history.id(0).server);
    let limits = |channel: &str| {
        hub.channels.retention(channel).is_none().then_some((keep.messages as u64, keep.bytes as u64))
    };
    channels.iter().try_for_each(|channel| transaction.flush_channel(channel))?;

    let mut added = 0;
    for message in messages {
        // Checked before.
        let Some((at_ms, place)) = time_and_place(message) else { continue };
        if at_ms < hub.expired_before(&message.channel, hubbub_hub::Now::read()) {
            continue;
        }
        let text = json::string(message.data.get());
        let record = Record {
            place,
            seq: message.seq,
            origin: &message.origin,
            server: Some(message.id.map_or(server, |id| id.server)),
            at_ms,
            from: &message.from,
            payload: text.as_deref().map_or(Payload::Json(message.data.get()), Payload::Text),
            headers: message.headers.as_json(),
            reply: message.reply.as_deref(),
        };
        added += u64::from(history::import(transaction, &message.channel, record, limits(&message.channel))?);
    }
    for channel in channels {
        if let Some(limits) = limits(channel) {
            retention::trim(transaction, channel, limits)?;
        }
    }
    Ok(added)
}

/// Returns the id of a stored message. `server` is this server's number.
fn id(record: &Record<'_>, server: u16) -> MessageId {
    MessageId { place: record.place, server: record.server.unwrap_or(server) }
}

/// A message on disk, as clients see it. `server` is the number in its id.
pub fn message(channel: &str, record: &Record<'_>, server: u16) -> Option<Message> {
    Message::of(&MessageRef {
        channel,
        from: record.from,
        seq: record.seq,
        id: Some(id(record, server)),
        origin: record.origin,
        at: Stamp::of(record.at_ms).as_str(),
        payload: record.payload,
        via: None,
        headers: record.headers,
        reply: record.reply,
    })
}

/// The answer, as JSON.
fn find(reader: &mut dyn Reader, what: &LookUp, server: u16) -> Result<String, Error> {
    let message = |(channel, record): (&str, Record<'_>)| {
        // Each server tells of all others, so in a shared database such events are there once for each.
        let is_foreign = record.server != Some(server) && is_servers_own(channel);
        message(channel, &record, server).filter(|_| !is_foreign)
    };
    let json = match what {
        LookUp::Last { channel, since, limit, window } => {
            // Another server may have made the channel durable.
            let window = match window {
                Some(window) if channels::get(reader, channel)?.metadata.retention.is_none() => Some(window),
                _ => None,
            };
            let limit = window.map_or(*limit, |window| window.limits.messages.min(*limit));
            let after = match *since {
                Since::Start | Since::AfterSeq(_) => 0,
                Since::Time(at_ms) => MessageId::before(at_ms).place,
                Since::AfterId(id) => id.place,
            };
            let range = Range { after, ..Range::ALL };
            let page = history::newest(reader, channel, range, limit, MAX_HISTORY_BYTES)?;
            let size = |(_, record): (&str, Record<'_>)| (id(&record, server), record.bytes() as usize);
            let retained = window.map(|window| window.retained(page.iter().map(size)));
            let is_wanted = |(_, record): &(&str, Record<'_>)| {
                since.covers(record.seq, record.place, record.at_ms)
                    && retained.as_ref().is_none_or(|retained| retained.contains(&id(record, server)))
            };
            let mut messages: Vec<_> = page.iter().filter(is_wanted).filter_map(message).collect();
            let mut truncated = page.has_more() && page.len() < limit;
            if let Some((window, retained)) = window.zip(retained) {
                // The history has no holes, so it ends at a loss. This is read last, to see the saves that the page has seen.
                let lost = window.evicted_place.max(history::evicted_place(reader, channel)?);
                let before =
                    messages.partition_point(|message| message.id.is_some_and(|id| id.place <= lost));
                truncated |= before > 0 && retained.iter().filter(|id| id.place > lost).count() < limit;
                messages.drain(..before);
            }
            let reply = HistoryReply { messages, truncated, ..HistoryReply::default() };
            serde_json::to_string(&Some(reply).filter(|reply| truncated || !reply.messages.is_empty()))
        }
        LookUp::After { patterns, place, position, finds_evicted } => {
            let head = Some(history::last_position(reader)?);
            let names: Option<Vec<&str>> =
                patterns.iter().map(|pattern| (!pattern.is_wild()).then_some(pattern.as_str())).collect();
            let is_wanted = |channel: &str| patterns.iter().any(|pattern| pattern.matches(channel));
            let (after, position, names) = (Some(*place), *position, names.as_deref());
            let query = Query { after, position, names, accept: &is_wanted, most: PAGE, bytes: PAGE_BYTES };
            let page = history::read(reader, &query)?;
            let messages: Vec<_> = page.iter().filter_map(message).collect();
            // Whichever server the last message is from, all others of its place come before this id.
            let until = page.resume_after().map(|place| MessageId { place, server: u16::MAX });
            let evicted = if *finds_evicted {
                // The watermark is read last, to cover the rows that are removed meanwhile.
                let (known, patterns) =
                    (history::evictions(reader, &query)?, patterns.iter().map(|pattern| pattern.as_str()));
                [page.expired, known, history::possible_evictions(reader, patterns, *place)?].concat()
            } else {
                Vec::new()
            };
            serde_json::to_string(&Page { messages, until, is_known: false, head, evicted })
        }
    };
    Ok(json.unwrap_or_else(|_| "null".to_owned()))
}
