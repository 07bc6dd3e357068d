//! Reads stored history for [`hubbub_services`], imports messages, and converts stored records to
//! client messages.

use super::{Callback, Store};
use hubbub_hub::{Hub, Since, Timestamp, is_server_local};
use hubbub_services::{Archive, Lookup, Page, Services, database_read_error};
use hubbub_shared::encoding::{MessageRef, Payload, json};
use hubbub_shared::message::id::MessageId;
use hubbub_shared::names::Pattern;
use hubbub_shared::protocol::event::Message;
use hubbub_shared::protocol::reply::HistoryReply;
use hubbub_store::repository::history::{self, Query};
use hubbub_store::repository::{channels, retention};
use hubbub_store::{Error, HlcRange, Reader, Record, Transaction};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The maximum number of messages and bytes in a page. Reading a full page takes roughly a
/// millisecond.
const PAGE_MESSAGES: usize = 1_000;
const PAGE_BYTES: usize = 512 << 10;
/// Maximum size of a history reply, in bytes.
const MAX_HISTORY_BYTES: usize = 4 << 20;

/// The [`Archive`] implementation backed by the database.
pub struct DatabaseArchive {
    pub store: Arc<Store>,
    /// Receives the lookup results.
    pub services: Arc<Services>,
    /// The number that identifies this server in message IDs.
    pub server: u16,
    /// Whether the last query failed. Only the first of consecutive failures is logged as an error.
    pub is_failing: Arc<AtomicBool>,
}

impl Archive for DatabaseArchive {
    fn lookup(&self, query_id: u64, tenant: u64, lookup: Lookup) {
        let services = self.services.clone();
        let server = self.server;
        let is_failing = self.is_failing.clone();
        self.store.read_for(tenant, move |reader| -> Callback {
            if !services.is_waiting_for_archive(query_id) {
                return Box::new(|_, _| {});
            }
            let result = execute_lookup(reader, &lookup, server);
            let was_failing = is_failing.swap(result.is_err(), Ordering::Relaxed);
            let result = result.map_err(|error| {
                let level = if was_failing {
                    log::Level::Debug
                } else {
                    log::Level::Error
                };
                log::log!(level, "cannot read from the database: {error}");
                database_read_error()
            });
            Box::new(move |hub, turn| services.on_archive_response(hub, query_id, result, turn))
        });
    }
}

/// Returns a message's timestamp in Unix milliseconds and the hybrid logical clock (HLC) value of
/// its ID, or `None` if the timestamp is invalid. If the message has no ID, the HLC value is
/// derived from the timestamp.
pub fn timestamp_and_hlc(message: &Message) -> Option<(i64, u64)> {
    let at_ms = chrono::DateTime::parse_from_rfc3339(&message.at)
        .ok()?
        .timestamp_millis();
    Some((
        at_ms,
        message.id.map_or(MessageId::hlc_at(at_ms), |id| id.hlc),
    ))
}

/// Imports historical messages into `channels` and returns how many were new.
pub fn import(
    transaction: &mut dyn Transaction,
    channels: &BTreeSet<String>,
    messages: &[Message],
    hub: &Hub,
) -> Result<u64, Error> {
    let cache_limits = hub.channels.history.limits;
    let server = hub.channels.history.id(0).server;
    let limits = |channel: &str| {
        hub.channels
            .retention(channel)
            .is_none()
            .then_some((cache_limits.messages as u64, cache_limits.bytes as u64))
    };
    channels
        .iter()
        .try_for_each(|channel| transaction.flush_channel(channel))?;

    let mut added = 0;
    for message in messages {
        // The caller has already validated the timestamps.
        let Some((at_ms, hlc)) = timestamp_and_hlc(message) else {
            continue;
        };
        if at_ms < hub.expired_before(&message.channel, hubbub_hub::Now::read()) {
            continue;
        }
        let text = json::parse_string(message.data.get());
        let record = Record {
            hlc,
            seq: message.seq,
            origin: &message.origin,
            server: Some(message.id.map_or(server, |id| id.server)),
            at_ms,
            from: &message.from,
            payload: text
                .as_deref()
                .map_or(Payload::Json(message.data.get()), Payload::Text),
            headers: message.headers.as_json(),
            reply: message.reply.as_deref(),
        };
        added += u64::from(history::import(
            transaction,
            &message.channel,
            record,
            limits(&message.channel),
        )?);
    }
    for channel in channels {
        if let Some(limits) = limits(channel) {
            retention::trim(transaction, channel, limits)?;
        }
    }
    Ok(added)
}

/// Returns the ID of a stored message. `server` is used if the record has no server number.
fn message_id(record: &Record<'_>, server: u16) -> MessageId {
    MessageId {
        hlc: record.hlc,
        server: record.server.unwrap_or(server),
    }
}

/// Converts a stored record to a client message. `server` is used in the ID if the record has no
/// server number.
pub fn to_message(channel: &str, record: &Record<'_>, server: u16) -> Option<Message> {
    Message::from_ref(&MessageRef {
        channel,
        from: record.from,
        seq: record.seq,
        id: Some(message_id(record, server)),
        origin: record.origin,
        at: Timestamp::from_unix_ms(record.at_ms).as_str(),
        payload: record.payload,
        via: None,
        headers: record.headers,
        reply: record.reply,
    })
}

/// Executes a lookup and returns the result as JSON.
fn execute_lookup(reader: &mut dyn Reader, lookup: &Lookup, server: u16) -> Result<String, Error> {
    let to_client_message = |(channel, record): (&str, Record<'_>)| {
        // Every server publishes events about its peers, so a shared database holds one copy of
        // each event per server. Return only this server's copy.
        let is_peer_copy = record.server != Some(server) && is_server_local(channel);
        to_message(channel, &record, server).filter(|_| !is_peer_copy)
    };
    let json = match lookup {
        Lookup::Last {
            channel,
            since,
            limit,
            window,
        } => {
            // `window` holds the limits on a non-durable channel's history. Ignore it if another
            // server has since made the channel durable.
            let window = match window {
                Some(window) if channels::get(reader, channel)?.metadata.retention.is_none() => {
                    Some(window)
                }
                _ => None,
            };
            let limit = window.map_or(*limit, |window| window.limits.messages.min(*limit));

            let after = match *since {
                Since::Start | Since::AfterSeq(_) => 0,
                Since::Time(at_ms) => MessageId::last_before(at_ms).hlc,
                Since::AfterId(id) => id.hlc,
            };
            let range = HlcRange {
                after,
                ..HlcRange::ALL
            };
            let page = history::newest(reader, channel, range, limit, MAX_HISTORY_BYTES)?;

            let size = |(_, record): (&str, Record<'_>)| {
                (message_id(&record, server), record.bytes() as usize)
            };
            let retained = window.map(|window| window.retained(page.iter().map(size)));
            let is_selected = |(_, record): &(&str, Record<'_>)| {
                since.includes(record.seq, record.hlc, record.at_ms)
                    && retained
                        .as_ref()
                        .is_none_or(|retained| retained.contains(&message_id(record, server)))
            };
            let mut messages: Vec<_> = page
                .iter()
                .filter(is_selected)
                .filter_map(to_client_message)
                .collect();
            let mut truncated = page.has_more() && page.len() < limit;

            if let Some((window, retained)) = window.zip(retained) {
                // The returned history must have no gaps, so drop everything up to the last lost
                // message. Read `evicted_hlc` after the page, so that it reflects every write that
                // the page includes.
                let evicted_until = window
                    .evicted_hlc
                    .max(history::evicted_hlc(reader, channel)?);
                let evicted_count = messages.partition_point(|message| {
                    message.id.is_some_and(|id| id.hlc <= evicted_until)
                });
                truncated |= evicted_count > 0
                    && retained.iter().filter(|id| id.hlc > evicted_until).count() < limit;
                messages.drain(..evicted_count);
            }

            let reply = HistoryReply {
                messages,
                truncated,
                ..HistoryReply::default()
            };
            serde_json::to_string(
                &Some(reply).filter(|reply| truncated || !reply.messages.is_empty()),
            )
        }
        Lookup::After {
            patterns,
            hlc,
            position,
            include_evicted,
        } => {
            let last_position = Some(history::last_position(reader)?);
            let names: Option<Vec<&str>> = patterns
                .iter()
                .map(|pattern| (!pattern.has_wildcards()).then_some(pattern.as_str()))
                .collect();
            let prefixes: Vec<&str> = patterns.iter().map(Pattern::literal_prefix).collect();
            let is_selected =
                |channel: &str| patterns.iter().any(|pattern| pattern.matches(channel));
            let after = Some(*hlc);
            let position = *position;
            let names = names.as_deref();
            let query = Query {
                after,
                position,
                names,
                prefixes: &prefixes,
                accept: &is_selected,
                max_messages: PAGE_MESSAGES,
                max_bytes: PAGE_BYTES,
            };
            let page = history::read(reader, &query)?;

            let messages: Vec<_> = page.iter().filter_map(to_client_message).collect();
            // Use the highest server number, so that the bound covers all IDs with this clock
            // value.
            let until = page.resume_after().map(|hlc| MessageId {
                hlc,
                server: u16::MAX,
            });
            let evicted = if *include_evicted {
                // Call `possible_evictions` last, so that it accounts for channel rows that are
                // deleted while the other queries run.
                let recorded = history::evictions(reader, &query)?;
                let patterns = patterns.iter().map(|pattern| pattern.as_str());
                [
                    page.expired,
                    recorded,
                    history::possible_evictions(reader, patterns, *hlc)?,
                ]
                .concat()
            } else {
                Vec::new()
            };
            serde_json::to_string(&Page {
                messages,
                until,
                is_known: false,
                head: last_position,
                evicted,
            })
        }
    };
    Ok(json.unwrap_or_else(|_| "null".to_owned()))
}
