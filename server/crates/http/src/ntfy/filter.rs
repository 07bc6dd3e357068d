//! Filters a stream's messages by id, title, text, priority and tags.
//!
//! Filters are interned, so equal filters have the same id. A stream stores that id in the `number`
//! field of its subscriptions, which the hub passes to the message encoder. Streams with equal
//! filters therefore share encoded messages, and the hub itself needs no filter support.

use super::publication::{parameter_names, parse_priority};
use crate::error::HttpError;
use crate::request::HttpRequest;
use hubbub_broker::Client;
use hubbub_broker::quota::{QuotaPermit, Resource};
use hubbub_shared::encoding::MessageRef;
use hubbub_shared::message::Headers;
use hubbub_shared::message::alert::is_probe_reading;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::message::notification::{DEFAULT_PRIORITY, Notification};
use hubbub_shared::message::run::RunReport;
use hubbub_shared::protocol::limits::MAX_STREAM_FILTERS;
use parking_lot::RwLock;
use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Maps the id of each filter in use to the filter and its reference count.
static FILTERS: RwLock<BTreeMap<u64, (MessageFilter, usize)>> = RwLock::new(BTreeMap::new());

/// The maximum length of a filter's tag list and of its priority list. Every entry is compared with
/// every message.
const MAX_VALUES: usize = 16;

/// The conditions that a message must meet. Fields that are `None` or empty match any message.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct MessageFilter {
    id: Option<String>,
    message: Option<String>,
    title: Option<String>,
    /// The message must have one of these priorities.
    priorities: Vec<u8>,
    /// The message must have all of these tags.
    tags: Vec<String>,
    /// Whether the message must not be the start of a run. The app on Android never rings for a
    /// replacement, which the run's result would be.
    hides_starts: bool,
}

/// A reference to a registered filter. The filter is removed when its last handle is dropped.
#[derive(Debug, Default)]
pub(super) struct FilterHandle {
    /// The id of the filter, or 0 if the stream is unfiltered.
    pub filter_id: u64,
    /// Whether the request's parameters have set conditions.
    pub is_requested: bool,
    /// This filter's share of the client's filter quota, released on drop.
    _permit: QuotaPermit,
}

impl FilterHandle {
    /// Parses and registers the request's filter, charging it to the client's quota.
    pub(super) fn from_request(
        request: &HttpRequest<'_>,
        client: &Client,
    ) -> Result<FilterHandle, HttpError> {
        let message = request.parameter(parameter_names("message"));
        let title = request.parameter(parameter_names("title"));
        let tags = request.parameter(parameter_names("tags"));
        let priorities = request.priority().unwrap_or_default();
        let priorities = split_list(&priorities).map(parse_priority);
        let mut filter = MessageFilter {
            id: request.parameter(&["x-id", "id"]).map(String::from),
            message: message.map(String::from),
            title: title.map(String::from),
            priorities: priorities.collect::<Result<_, _>>()?,
            tags: Vec::from_iter(split_list(&tags.unwrap_or_default()).map(String::from)),
            hides_starts: false,
        };
        if filter.tags.len().max(filter.priorities.len()) > MAX_VALUES {
            let message =
                format!("a filter may have at most {MAX_VALUES} tags and {MAX_VALUES} priorities");
            return Err(HttpError::bad_request(message));
        }

        let is_requested = filter != MessageFilter::default();
        filter.hides_starts = (request.header("user-agent"))
            .is_some_and(|agent| agent.starts_with("ntfy/") && agent.contains("Android"));
        if !is_requested && !filter.hides_starts {
            return Ok(FilterHandle::default());
        }

        let permit = client.reserve_shared(Resource::Filters, &filter)?;
        let mut filters = FILTERS.write();
        let filter_id = match filters.iter().find(|(_, (other, _))| *other == filter) {
            Some((filter_id, _)) => *filter_id,
            None if filters.len() >= MAX_STREAM_FILTERS => {
                let message = "too many different filters are in use on this server";
                return Err(HttpError::new(42903, message));
            }
            None => filters.last_key_value().map_or(1, |(last, _)| last + 1),
        };
        let (_, ref_count) = filters.entry(filter_id).or_insert((filter, 0));
        *ref_count += 1;
        Ok(FilterHandle {
            filter_id,
            is_requested,
            _permit: permit,
        })
    }
}

impl Drop for FilterHandle {
    fn drop(&mut self) {
        if self.filter_id == 0 {
            return;
        }
        let mut filters = FILTERS.write();
        if let Some((_, ref_count)) = filters.get_mut(&self.filter_id) {
            *ref_count -= 1;
            if *ref_count == 0 {
                filters.remove(&self.filter_id);
            }
        }
    }
}

/// Returns the trimmed items of a comma-separated list, except for empty ones.
fn split_list(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty())
}

/// Returns `true` if `message` matches the filter with the given id. Id 0 matches every message
/// but a probe's reading, which no filter matches, because ntfy's apps would list each one.
pub(super) fn matches_filter(filter_id: u64, message: &MessageRef<'_>) -> bool {
    if is_probe_reading(message.from, message.headers) {
        return false;
    }
    if filter_id == 0 {
        return true;
    }
    let filters = FILTERS.read();
    let Some((filter, _)) = filters.get(&filter_id) else {
        return false;
    };

    let report = || RunReport::from_headers(&Headers::trusted(message.headers));
    if filter.hides_starts && report().is_some_and(|report| report.is_start()) {
        return false;
    }
    let fields = FilterFields::from_message(message);

    // One byte of text takes at most six bytes as a JSON escape, and the quotes add two. A payload
    // that is longer than this cannot match, so it is not decoded.
    let matches_payload = |expected: &String| {
        message.payload.len() <= 6 * expected.len() + 2 && message.payload.to_text() == *expected
    };
    (filter.title.is_none() || filter.title == fields.title)
        && filter.message.as_ref().is_none_or(matches_payload)
        && (filter.priorities.is_empty() || filter.priorities.contains(&fields.priority))
        && filter.tags.iter().all(|tag| fields.tags.contains(tag))
        && (filter.id.is_none() || filter.id == message.id.map(|id| id.to_string()))
}

/// The parsed message headers that filters are matched against.
struct FilterFields {
    title: Option<String>,
    priority: u8,
    tags: Vec<String>,
}

/// The parsed headers of recent messages. The cache avoids parsing long headers again for each
/// filter.
#[derive(Default)]
struct FieldCache {
    entries: BTreeMap<MessageId, (String, Rc<FilterFields>)>,
    bytes: usize,
}

impl FilterFields {
    fn from_message(message: &MessageRef<'_>) -> Rc<FilterFields> {
        /// The minimum size of headers worth caching.
        const MIN_CACHED_BYTES: usize = 512;
        /// The size in bytes at which the cache is cleared. It is large enough for all messages
        /// from one socket read.
        const CAPACITY: usize = 2 << 20;
        thread_local!(static CACHE: RefCell<FieldCache> = RefCell::default());

        let parse = || {
            let headers = Headers::trusted(message.headers);
            let notification = Notification::from_headers(&headers);
            Rc::new(Self {
                title: notification.title.map(Cow::into_owned),
                priority: notification.priority.unwrap_or(DEFAULT_PRIORITY),
                tags: notification.tags,
            })
        };
        let (id, headers) = match (message.id, message.headers) {
            (Some(id), Some(headers)) if headers.len() >= MIN_CACHED_BYTES => (id, headers),
            _ => return parse(),
        };
        CACHE.with_borrow_mut(|cache| {
            // Compare the headers too, because an imported message may reuse another message's id.
            if let Some((cached, fields)) = cache.entries.get(&id)
                && cached == headers
            {
                return fields.clone();
            }
            if cache.bytes > CAPACITY {
                *cache = FieldCache::default();
            }
            let fields = parse();
            cache.bytes += headers.len() + size_of_val(&fields.tags[..]);
            cache
                .entries
                .insert(id, (headers.to_owned(), fields.clone()));
            fields
        })
    }
}
