//! Deduplication of retried publishes by idempotency key.
//!
//! For two minutes, the cache stores the outcome of each publish under its channel and key. The
//! server checks the cache before it publishes a message that has a key, and before it delivers
//! such a message from another server.
//!
//! Publishers typically number their keys (`a1`, `a2`, …). Keys are therefore split into a prefix
//! and a number. A consecutive range then needs only one entry, both in the cache and when it is
//! sent to other servers. The message IDs in an entry are exact, unless they are durable, because a
//! retry saves a message that its first attempt could not.

pub(crate) mod expiry;

use crate::dedup::expiry::ExpiryQueue;
use crate::message::PublishOutcome;
use hubbub_shared::message::Seq;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::{
    DEDUP_WINDOW, MAX_DEDUP_ENTRIES, MAX_DEDUP_RESPONSE_BYTES, MAX_IDEMPOTENCY_KEY_BYTES,
};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long after its creation an entry can be extended with consecutive keys. This time is added
/// to each entry's lifetime, so that even its newest key is cached for the full [`DEDUP_WINDOW`].
const MERGE_WINDOW: Duration = Duration::from_secs(10);
/// Pseudo-channel under which the idempotency keys of direct messages are cached. It is not a valid
/// channel name, so it cannot collide with a real channel.
const DIRECT_NAMESPACE: &str = "$msg";
/// Maximum digits in a key's number, so that it fits in a `u64`.
const MAX_DIGITS: usize = 18;
/// Estimated memory overhead per cached response, in bytes.
const RESPONSE_OVERHEAD: usize = 160;

/// A range of consecutively numbered idempotency keys, belonging to consecutive messages of a
/// batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyKeys<'a> {
    /// The index within the batch of the message that has the first key.
    pub index: usize,
    /// The number of keys.
    pub count: usize,
    /// The text before the number, common to all keys.
    pub prefix: Cow<'a, str>,
    /// The numeric suffix of the first key, or 0 if it has none.
    pub number: u64,
}

impl<'a> IdempotencyKeys<'a> {
    /// Validates and parses the key of the message at `index`.
    pub fn new(key: Cow<'a, str>, index: usize) -> Result<Self, ProtocolError> {
        if !(1..=MAX_IDEMPOTENCY_KEY_BYTES).contains(&key.len())
            || !key.bytes().all(|byte| matches!(byte, b' '..=b'~'))
        {
            // `once` is the wire name of the idempotency key.
            let message =
                format!("once must be 1 to {MAX_IDEMPOTENCY_KEY_BYTES} printable ASCII characters");
            return Err(ProtocolError::bad_argument(message));
        }
        Ok(IdempotencyKeys::split(key, index))
    }

    /// Splits an already validated key into prefix and number. The key may start with the
    /// publisher's [`scope`].
    pub(crate) fn split(key: Cow<'a, str>, index: usize) -> Self {
        let digits = key
            .bytes()
            .rev()
            .take(MAX_DIGITS)
            .take_while(u8::is_ascii_digit)
            .count();
        let number = key[key.len() - digits..].trim_start_matches('0');
        // Leading zeros belong to the prefix, so that `a1` and `a01` remain distinct.
        let length = key.len() - number.len();
        let number = number.parse().unwrap_or(0);
        let prefix = match key {
            Cow::Borrowed(key) => Cow::Borrowed(&key[..length]),
            Cow::Owned(key) => Cow::Owned(key[..length].to_owned()),
        };
        IdempotencyKeys {
            index,
            count: 1,
            prefix,
            number,
        }
    }

    pub fn to_owned(&self) -> IdempotencyKeys<'static> {
        IdempotencyKeys {
            prefix: Cow::Owned(self.prefix.to_string()),
            ..*self
        }
    }

    /// Returns the exclusive end of the number range.
    fn end(&self) -> u64 {
        self.number.saturating_add(self.count as u64)
    }

    /// Appends `next` if it continues both the key range and the message range. Returns `true` if
    /// it does.
    #[inline]
    pub fn try_extend(&mut self, next: &IdempotencyKeys<'_>) -> bool {
        let is_next = next.number == self.end()
            && next.index == self.index + self.count
            && next.prefix == self.prefix;
        self.count += usize::from(is_next);
        is_next
    }

    /// Returns `true` if the two ranges have a key in common.
    pub fn overlaps(&self, other: &IdempotencyKeys<'_>) -> bool {
        self.number < other.end() && other.number < self.end() && self.prefix == other.prefix
    }

    /// Returns the keys of the messages in `range`, indexed relative to its start.
    pub fn slice(&self, range: &Range<usize>) -> Option<IdempotencyKeys<'_>> {
        let from = self.index.max(range.start);
        let to = (self.index + self.count).min(range.end);
        (from < to).then(|| IdempotencyKeys {
            index: from - range.start,
            count: to - from,
            prefix: Cow::Borrowed(&self.prefix),
            number: self.number + (from - self.index) as u64,
        })
    }
}

/// The outcome of the original publish of an idempotency key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishReceipt {
    /// The ID of the server process that accepted the messages, or `None` if this process did.
    pub origin: Option<Arc<str>>,
    pub published: PublishOutcome,
}

impl PublishReceipt {
    /// Pairs the receipt of a batch on `channel` with one range of its keys.
    pub fn with_keys(&self, channel: &Arc<str>, keys: &IdempotencyKeys<'_>) -> PublishedKeys {
        PublishedKeys {
            channel: channel.clone(),
            keys: IdempotencyKeys {
                index: 0,
                ..keys.to_owned()
            },
            receipt: PublishReceipt {
                origin: self.origin.clone(),
                published: self.published.advanced_by(keys.index),
            },
        }
    }
}

/// A range of messages in a batch that are either all new or all duplicates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchSegment {
    /// The indexes of the messages.
    pub messages: Range<usize>,
    /// The original outcome if the messages are duplicates, or `None` if they are new.
    pub receipt: Option<PublishReceipt>,
}

/// A range of consecutive keys whose messages have consecutive sequence numbers.
#[derive(Debug)]
struct KeyRange {
    count: u64,
    created_at: Instant,
    /// Number of times that the entry is in the expiry queue: once, plus once for each renewal.
    expiry_refs: u32,
    receipt: PublishReceipt,
}

/// Maps recent idempotency keys to their outcomes. Beyond [`MAX_DEDUP_ENTRIES`], the publisher with
/// the most entries loses its oldest ones.
#[derive(Debug, Default)]
pub struct DedupCache {
    /// Indexed by a pair: a hash of the channel and key prefix, and the first number of the range.
    /// The 64-bit hash has a secret seed, so collisions are negligible even with hostile input.
    entries: BTreeMap<(u64, u64), KeyRange>,
    expiry: ExpiryQueue<(u64, u64)>,
    hasher: RandomState,
    responses: ResponseCache,
    /// The keys of this server's publishes that the history writer has yet to save, oldest first.
    unsaved: VecDeque<PublishedKeys>,
}

/// A range of idempotency keys, with the outcome of the first one's publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedKeys {
    pub channel: Arc<str>,
    pub keys: IdempotencyKeys<'static>,
    pub receipt: PublishReceipt,
}

/// Responses to requests, by idempotency key.
#[derive(Debug, Default)]
struct ResponseCache {
    by_key: HashMap<Arc<str>, Result<Box<str>, ProtocolError>>,
    expiry: ExpiryQueue<Arc<str>>,
}

impl ResponseCache {
    /// Evicts responses that have expired or exceed the capacity.
    fn evict(&mut self, now: Instant) {
        self.expiry
            .evict(now, DEDUP_WINDOW, MAX_DEDUP_RESPONSE_BYTES, |key| {
                drop(self.by_key.remove(&key))
            });
    }
}

/// Returns a key's scope, which selects its eviction queue.
///
/// The server prefixes each key with the publisher's identity and a tab, which clients cannot use
/// in keys. Anonymous publishers are identified by `@` and their address. They all share one scope,
/// because an attacker can easily obtain more addresses.
fn scope(key: &str) -> &str {
    key.split_once('\t')
        .map(|(scope, _)| scope)
        .filter(|scope| !scope.starts_with('@'))
        .unwrap_or_default()
}

impl DedupCache {
    /// Partitions a batch of `length` messages into segments of new messages and duplicates.
    pub fn partition(
        &mut self,
        channel: &str,
        keys: &[IdempotencyKeys<'_>],
        length: usize,
        now: Instant,
    ) -> SmallVec<[BatchSegment; 1]> {
        self.evict(now);

        let mut duplicates: Vec<(Range<usize>, PublishReceipt)> = Vec::new();
        for keys in keys {
            let hash = self.hasher.hash_one((channel, &*keys.prefix));
            let entries = self.entries.range((hash, 0)..(hash, keys.end())).rev();
            for ((_, number), entry) in
                entries.take_while(|((_, n), entry)| n + entry.count > keys.number)
            {
                let from = keys.number.max(*number);
                let to = keys.end().min(number + entry.count);
                let index_of = |number: u64| keys.index + (number - keys.number) as usize;
                let mut receipt = entry.receipt.clone();
                receipt.published = receipt.published.advanced_by((from - number) as usize);
                duplicates.push((index_of(from)..index_of(to), receipt));
            }
        }

        duplicates.sort_by_key(|(messages, _)| messages.start);
        let mut segments = SmallVec::new();
        let mut next = 0;
        for (messages, receipt) in duplicates {
            if messages.start > next {
                segments.push(BatchSegment {
                    messages: next..messages.start,
                    receipt: None,
                });
            }
            next = messages.end;
            segments.push(BatchSegment {
                messages,
                receipt: Some(receipt),
            });
        }
        if next < length || segments.is_empty() {
            segments.push(BatchSegment {
                messages: next..length,
                receipt: None,
            });
        }
        segments
    }

    /// Records the keys of newly published messages. `receipt` describes the first message of the
    /// batch.
    pub fn record(
        &mut self,
        channel: &str,
        keys: &[IdempotencyKeys<'_>],
        receipt: &PublishReceipt,
        now: Instant,
    ) {
        for keys in keys {
            let hash = self.hasher.hash_one((channel, &*keys.prefix));
            let number = keys.number;
            let count = keys.count as u64;
            let mut receipt = receipt.clone();
            receipt.published = receipt.published.advanced_by(keys.index);

            let last = self
                .entries
                .range_mut((hash, 0)..(hash, number))
                .next_back();
            if let Some(((_, first), last)) = last {
                let mut continuation = PublishReceipt {
                    published: last.receipt.published.advanced_by(last.count as usize),
                    origin: last.receipt.origin.clone(),
                };
                // Durable IDs need not be consecutive for entries to merge. The ID reported for a
                // duplicate may then be slightly too early, which is harmless.
                let is_durable = |outcome: PublishOutcome| outcome.first_id.position().is_some();
                if is_durable(continuation.published) && is_durable(receipt.published) {
                    continuation.published.first_id = receipt.published.first_id;
                }
                let is_mergeable = now.saturating_duration_since(last.created_at) < MERGE_WINDOW;
                if first + last.count == number && continuation == receipt && is_mergeable {
                    last.count += count;
                    continue;
                }
            }

            let key = (hash, number);
            let mut range = KeyRange {
                count,
                created_at: now,
                expiry_refs: 1,
                receipt,
            };
            match self.entries.get(&key) {
                Some(old) => range.expiry_refs = old.expiry_refs,
                None => self.expiry.push(scope(&keys.prefix), key, 1, now),
            }
            self.entries.insert(key, range);
        }
    }

    /// Queues keys for [`DedupCache::take_unsaved`]. Beyond [`MAX_DEDUP_ENTRIES`], the oldest are
    /// dropped.
    pub fn queue_unsaved(&mut self, keys: PublishedKeys) {
        if self.unsaved.len() >= MAX_DEDUP_ENTRIES {
            self.unsaved.pop_front();
        }
        self.unsaved.push_back(keys);
    }

    /// Returns the number of queued ranges of keys.
    pub fn unsaved_len(&self) -> usize {
        self.unsaved.len()
    }

    /// Removes up to `limit` of the oldest queued ranges of keys.
    pub fn take_unsaved(&mut self, limit: usize) -> Vec<PublishedKeys> {
        let count = limit.min(self.unsaved.len());
        self.unsaved.drain(..count).collect()
    }

    /// Restarts the lifetime of keys whose publisher is still retrying.
    pub fn renew(&mut self, channel: &str, keys: &IdempotencyKeys<'_>, now: Instant) {
        let hash = self.hasher.hash_one((channel, &*keys.prefix));
        let entries = self.entries.range_mut((hash, 0)..(hash, keys.end())).rev();
        for (key, entry) in
            entries.take_while(|((_, first), entry)| first + entry.count > keys.number)
        {
            if now.saturating_duration_since(entry.created_at) >= MERGE_WINDOW {
                entry.created_at = now;
                entry.expiry_refs += 1;
                self.expiry.push(scope(&keys.prefix), *key, 1, now);
            }
        }
    }

    /// Records keys that another server has accepted, skipping those already cached. `receipt`
    /// describes the first key.
    pub fn record_remote(
        &mut self,
        channel: &str,
        keys: &IdempotencyKeys<'_>,
        receipt: &PublishReceipt,
        now: Instant,
    ) {
        for segment in self.partition(channel, std::slice::from_ref(keys), keys.count, now) {
            let new = match segment.receipt {
                Some(_) => None,
                None => keys.slice(&segment.messages),
            };
            let mut receipt = receipt.clone();
            receipt.published = receipt.published.advanced_by(segment.messages.start);
            self.record(channel, new.as_slice(), &receipt, now);
        }
    }

    /// Returns up to `limit` entries that contain keys numbered `number` or higher, newest first.
    /// Each entry consists of its first key number, its number of keys, and its receipt.
    pub fn entries_from(
        &mut self,
        channel: &str,
        prefix: &str,
        number: u64,
        limit: usize,
        now: Instant,
    ) -> Vec<(u64, u64, PublishReceipt)> {
        self.evict(now);
        let hash = self.hasher.hash_one((channel, prefix));
        let entries = self.entries.range((hash, 0)..=(hash, u64::MAX)).rev();
        let entries = entries
            .take_while(|((_, first), entry)| first + entry.count > number)
            .take(limit);
        entries
            .map(|((_, first), entry)| (*first, entry.count, entry.receipt.clone()))
            .collect()
    }

    /// Returns `true` if a direct message with this key was already delivered.
    pub(crate) fn contains_direct(&mut self, key: &str, now: Instant) -> bool {
        let keys = IdempotencyKeys::split(key.into(), 0);
        let segments = self.partition(DIRECT_NAMESPACE, &[keys], 1, now);
        segments.iter().any(|segment| segment.receipt.is_some())
    }

    /// Records the key of a delivered direct message.
    pub(crate) fn record_direct(&mut self, key: &str, now: Instant) {
        let keys = IdempotencyKeys::split(key.into(), 0);
        // A direct message has no sequence number, so use the key's numeric suffix as one. This
        // lets consecutive keys merge into one cache entry.
        let published = PublishOutcome {
            first_seq: Seq::new(keys.number),
            receivers: 1,
            ..PublishOutcome::default()
        };
        let receipt = PublishReceipt {
            origin: None,
            published,
        };
        self.record(DIRECT_NAMESPACE, &[keys], &receipt, now);
    }

    /// Caches the JSON response to a request.
    pub fn record_response(
        &mut self,
        key: &str,
        response: Result<&str, &ProtocolError>,
        now: Instant,
    ) {
        let ResponseCache { by_key, expiry } = &mut self.responses;
        let key: Arc<str> = key.into();
        let size = RESPONSE_OVERHEAD + 2 * key.len() + response.map_or(0, str::len);
        if by_key
            .insert(key.clone(), response.map(Box::from).map_err(Clone::clone))
            .is_none()
        {
            expiry.push(scope(&key), key.clone(), size, now);
        }
        self.responses.evict(now);
    }

    /// Returns the cached response to the request with this key.
    pub fn response(&mut self, key: &str, now: Instant) -> Option<Result<Box<str>, ProtocolError>> {
        self.responses.evict(now);
        self.responses.by_key.get(key).cloned()
    }

    fn evict(&mut self, now: Instant) {
        self.expiry
            .evict(now, DEDUP_WINDOW + MERGE_WINDOW, MAX_DEDUP_ENTRIES, |key| {
                let Some(entry) = self.entries.get_mut(&key) else {
                    return;
                };
                entry.expiry_refs -= 1;
                if entry.expiry_refs == 0 {
                    self.entries.remove(&key);
                }
            });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::clock;
    use hubbub_shared::message::Seq;
    use hubbub_shared::message::id::MessageId;
    use proptest::prelude::*;

    fn key(text: &str, index: usize) -> IdempotencyKeys<'_> {
        IdempotencyKeys::new(text.into(), index).expect("valid key")
    }

    fn receipt(first_seq: u64) -> PublishReceipt {
        PublishReceipt {
            origin: None,
            published: PublishOutcome {
                first_seq: Seq::new(first_seq),
                first_id: MessageId::default(),
                receivers: 1,
            },
        }
    }

    /// Publishes one message. Returns its `seq`, and whether it is new.
    fn publish(cache: &mut DedupCache, text: &str, seq: u64, now: Instant) -> (u64, bool) {
        let keys = [key(text, 0)];
        let segments = cache.partition("ops", &keys, 1, now);
        match &segments[0].receipt {
            Some(receipt) => (receipt.published.first_seq.get(), false),
            None => {
                cache.record("ops", &keys, &receipt(seq), now);
                (seq, true)
            }
        }
    }

    #[test]
    fn key_splits_into_prefix_and_number() {
        for (text, prefix, number) in [
            ("a17", "a", 17),
            ("a007", "a00", 7),
            ("a", "a", 0),
            ("a0", "a0", 0),
            ("17", "", 17),
        ] {
            assert_eq!(
                key(text, 0),
                IdempotencyKeys {
                    index: 0,
                    count: 1,
                    prefix: prefix.into(),
                    number
                }
            );
        }
        for invalid in ["", "é", "a\n", &"x".repeat(65)] {
            assert!(
                IdempotencyKeys::new(invalid.into(), 0).is_err(),
                "{invalid:?}"
            );
        }
    }

    #[test]
    fn consecutive_keys_share_one_entry() {
        let mut cache = DedupCache::default();
        let now = clock::now();
        let mut keys = key("a8", 0);
        assert!(keys.try_extend(&key("a9", 1)) && keys.try_extend(&key("a10", 2)));
        assert!(!keys.try_extend(&key("a12", 3)) && !keys.try_extend(&key("b11", 3)));
        cache.record("ops", &[keys], &receipt(5), now);
        cache.record("ops", &[key("a11", 0)], &receipt(8), now);
        assert_eq!(cache.entries.len(), 1);
        assert_eq!(
            cache.entries_from("ops", "a", 10, 9, now),
            [(8, 4, receipt(5))]
        );
        assert_eq!(cache.entries_from("ops", "a", 12, 9, now), []);
        // Only the middle of this batch is a duplicate.
        let keys_in_batch = IdempotencyKeys {
            index: 1,
            count: 6,
            prefix: "a".into(),
            number: 7,
        };
        let segments = cache.partition("ops", std::slice::from_ref(&keys_in_batch), 8, now);
        let segment = |messages, receipt| BatchSegment { messages, receipt };
        assert_eq!(
            segments.as_slice(),
            [
                segment(0..2, None),
                segment(2..6, Some(receipt(5))),
                segment(6..8, None)
            ]
        );
        assert_eq!(
            cache.partition("dev", &[keys_in_batch], 8, now).as_slice(),
            [segment(0..8, None)]
        );
    }

    #[test]
    fn keys_are_evicted_by_age_and_count() {
        let mut cache = DedupCache::default();
        let start = clock::now();
        assert_eq!(publish(&mut cache, "a", 1, start), (1, true));
        assert_eq!(
            publish(&mut cache, "a", 2, start + DEDUP_WINDOW),
            (1, false)
        );
        assert_eq!(
            publish(&mut cache, "a", 3, start + DEDUP_WINDOW + 2 * MERGE_WINDOW),
            (3, true)
        );
        for n in 0..MAX_DEDUP_ENTRIES + 10 {
            publish(&mut cache, &format!("{n}x"), 1, start + 2 * DEDUP_WINDOW);
        }
        assert!(cache.entries.len() <= MAX_DEDUP_ENTRIES + 1);
        assert_eq!(cache.entries.len(), cache.expiry.weight());
    }

    #[test]
    fn renewed_key_stays_cached_while_retries_continue() {
        let mut cache = DedupCache::default();
        let mut now = clock::now();
        publish(&mut cache, "a1", 1, now);
        for _ in 0..100 {
            now += DEDUP_WINDOW / 2;
            assert_eq!(publish(&mut cache, "a1", 2, now), (1, false));
            cache.renew("ops", &key("a1", 0), now);
        }
        assert_eq!(
            publish(&mut cache, "a1", 3, now + 2 * DEDUP_WINDOW),
            (3, true)
        );
    }

    #[test]
    fn response_cache_is_bounded_by_size() {
        let mut cache = DedupCache::default();
        let now = clock::now();
        let error = ProtocolError::bad_argument("no");
        cache.record_response("a", Ok("1"), now);
        cache.record_response("b", Err(&error), now);
        assert_eq!(cache.response("a", now), Some(Ok("1".into())));
        assert_eq!(cache.response("b", now), Some(Err(error)));
        cache.record_response("c", Ok(&"x".repeat(MAX_DEDUP_RESPONSE_BYTES - 1_000)), now);
        let is_cached = |cache: &mut DedupCache, key| cache.response(key, now).is_some();
        assert!(is_cached(&mut cache, "a") && is_cached(&mut cache, "c"));
        cache.record_response("d", Ok(&"x".repeat(1_000)), now);
        assert!(
            !is_cached(&mut cache, "a")
                && !is_cached(&mut cache, "c")
                && is_cached(&mut cache, "d")
        );
        // Lookups also evict expired responses.
        assert_eq!(cache.response("d", now + 2 * DEDUP_WINDOW), None);
        assert_eq!(
            (
                cache.responses.by_key.len(),
                cache.responses.expiry.weight()
            ),
            (0, 0)
        );
    }

    proptest! {
        /// For any sequence of keys, each is accepted once and duplicates return the original
        /// outcome.
        #[test]
        fn agrees_with_hash_map_model(texts in prop::collection::vec("[ab]?[0-2]{0,3}", 1..200)) {
            let mut cache = DedupCache::default();
            let now = clock::now();
            let mut model = HashMap::new();
            for (seq, text) in (1..).zip(texts.iter().filter(|text| !text.is_empty())) {
                let first = *model.entry(text).or_insert(seq);
                prop_assert_eq!(publish(&mut cache, text, seq, now), (first, first == seq));
            }
        }
    }

    #[test]
    fn scope_cannot_evict_keys_of_other_scopes() {
        let mut cache = DedupCache::default();
        let now = clock::now();
        let keys = |key: String| [IdempotencyKeys::split(key.into(), 0)];
        cache.record("ops", &keys("bob\tjob".into()), &receipt(1), now);
        cache.record_response("bob\tjob", Ok("paid"), now);
        for n in 0..=MAX_DEDUP_ENTRIES {
            cache.record("ops", &keys(format!("eve\t{n}x")), &receipt(2), now);
            cache.record_response(&format!("eve\t{n}x"), Ok(""), now);
        }

        assert!(
            cache.partition("ops", &keys("bob\tjob".into()), 1, now)[0]
                .receipt
                .is_some()
        );
        assert!(
            cache.partition("ops", &keys("eve\t0x".into()), 1, now)[0]
                .receipt
                .is_none()
        );
        assert!(
            cache.response("bob\tjob", now).is_some() && cache.response("eve\t0x", now).is_none()
        );
    }
}
