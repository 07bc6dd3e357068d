//! The keys of messages that may be published twice, because their publisher does not know what became of the first
//! time. Remembers what was taken under each key, on one channel, for two minutes. The server looks here before it
//! publishes a message with a key, and before it delivers one that another server has taken.
//!
//! Publishers number their keys (`a1`, `a2`, …). So a key is split into a stem and a number, and consecutive ones are
//! one entry, here and on the way to other servers.

use crate::expiry::Expiry;
use crate::message::Published;
use hubbub_shared::limits::{MAX_ONCE_ANSWERS, MAX_ONCE_BYTES, MAX_ONCE_ENTRIES, ONCE_FOR};
use hubbub_shared::refusal::Refusal;
use smallvec::{smallvec, SmallVec};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An entry grows for this long, and is kept for so much longer. A guess: a busy publisher has a dozen entries.
const GROWS_FOR: Duration = Duration::from_secs(10);
/// The digits of a number at the most, so that it fits into 64 bits.
const MAX_DIGITS: usize = 18;
/// What an answer takes besides its text. A guess at its share of the tables.
const ANSWER_BYTES: usize = 160;

/// The keys of consecutive messages of a run, if they count up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keys<'a> {
    /// The index of the first message.
    pub at: usize,
    /// How many messages.
    pub count: usize,
    /// What the keys have in common.
    pub stem: Cow<'a, str>,
    /// The number at the end of the first key; 0 if it does not end in a number.
    pub number: u64,
}

impl<'a> Keys<'a> {
    /// The key of one message.
    pub fn new(key: Cow<'a, str>, at: usize) -> Result<Self, Refusal> {
        if !(1..=MAX_ONCE_BYTES).contains(&key.len()) || !key.bytes().all(|byte| matches!(byte, b' '..=b'~'))
        {
            let message = format!("once must be 1 to {MAX_ONCE_BYTES} printable ASCII characters");
            return Err(Refusal::bad_argument(message));
        }
        Ok(Keys::split(key, at))
    }

    /// Splits a key that was validated before, and may have a scope by now.
    pub(crate) fn split(key: Cow<'a, str>, at: usize) -> Self {
        let digits = key.bytes().rev().take(MAX_DIGITS).take_while(u8::is_ascii_digit).count();
        let number = key[key.len() - digits..].trim_start_matches('0');
        // Zeros belong to the stem, or `a1` and `a01` would be the same.
        let (length, number) = (key.len() - number.len(), number.parse().unwrap_or(0));
        let stem = match key {
            Cow::Borrowed(key) => Cow::Borrowed(&key[..length]),
            Cow::Owned(key) => Cow::Owned(key[..length].to_owned()),
        };
        Keys { at, count: 1, stem, number }
    }

    /// The same, to be kept.
    pub fn to_owned(&self) -> Keys<'static> {
        Keys { stem: Cow::Owned(self.stem.to_string()), ..*self }
    }

    /// The number after the last one.
    fn end(&self) -> u64 {
        self.number.saturating_add(self.count as u64)
    }

    /// Adds the key of the next message, if it is the next key. Returns whether it is.
    #[inline]
    pub fn extend(&mut self, next: &Keys<'_>) -> bool {
        let is_next = next.number == self.end() && next.at == self.at + self.count && next.stem == self.stem;
        self.count += usize::from(is_next);
        is_next
    }

    /// Whether they have a key in common.
    pub fn overlaps(&self, other: &Keys<'_>) -> bool {
        self.number < other.end() && other.number < self.end() && self.stem == other.stem
    }

    /// The keys of a part of the run.
    pub fn within(&self, part: &Range<usize>) -> Option<Keys<'_>> {
        let (from, to) = (self.at.max(part.start), (self.at + self.count).min(part.end));
        (from < to).then(|| Keys {
            at: from - part.start,
            count: to - from,
            stem: Cow::Borrowed(&self.stem),
            number: self.number + (from - self.at) as u64,
        })
    }
}

/// What became of messages with keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Taken {
    /// The server run that took them; `None` is this one.
    pub origin: Option<Arc<str>>,
    /// The answer of that time.
    pub published: Published,
}

/// A part of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The indexes of its messages.
    pub messages: Range<usize>,
    /// What became of them; `None` if they are new.
    pub taken: Option<Taken>,
}

/// Messages whose keys count up, and that were taken together.
#[derive(Debug)]
struct Entry {
    count: u64,
    since: Instant,
    /// How often it is in the eviction order: once, and once more for each renewal.
    queued: u32,
    taken: Taken,
}

/// What was taken, by the keys. Beyond [`MAX_ONCE_ENTRIES`], the scope with the most entries loses its oldest.
#[derive(Debug, Default)]
pub struct Once {
    /// By the hash of channel and stem, and the first number. The hash is keyed and has 64 bits: nobody can find two
    /// names with the same one, and chance does not.
    entries: BTreeMap<(u64, u64), Entry>,
    order: Expiry<(u64, u64)>,
    hasher: RandomState,
    answers: Answers,
}

/// The answers to requests with keys, by the key.
#[derive(Debug, Default)]
struct Answers {
    by_key: HashMap<Arc<str>, Result<Box<str>, Refusal>>,
    order: Expiry<Arc<str>>,
}

impl Answers {
    /// Evicts those that have expired, or that exceed the capacity.
    fn forget(&mut self, now: Instant) {
        self.order.evict(now, ONCE_FOR, MAX_ONCE_ANSWERS, |key| drop(self.by_key.remove(&key)));
    }
}

/// Returns the eviction queue of a key: the text before a tab, which keys of clients cannot contain. Addresses, which start with
/// `@`, are cheap and share one queue.
fn scope(key: &str) -> &str {
    key.split_once('\t').map(|(scope, _)| scope).filter(|scope| !scope.starts_with('@')).unwrap_or_default()
}

impl Once {
    /// Splits a run into new messages and those that were taken before.
    pub fn parts(
        &mut self,
        channel: &str,
        keys: &[Keys<'_>],
        length: usize,
        now: Instant,
    ) -> SmallVec<[Part; 1]> {
        self.forget_old(now);
        let mut known: Vec<(Range<usize>, Taken)> = Vec::new();
        for keys in keys {
            let name = self.hasher.hash_one((channel, &*keys.stem));
            let entries = self.entries.range((name, 0)..(name, keys.end())).rev();
            for ((_, number), entry) in entries.take_while(|((_, n), entry)| n + entry.count > keys.number) {
                let (from, to) = (keys.number.max(*number), keys.end().min(number + entry.count));
                let at = |number: u64| keys.at + (number - keys.number) as usize;
                let mut taken = entry.taken.clone();
                taken.published = taken.published.after((from - number) as usize);
                known.push((at(from)..at(to), taken));
            }
        }
        if known.is_empty() {
            return smallvec![Part { messages: 0..length, taken: None }];
        }
        known.sort_by_key(|(messages, _)| messages.start);
        let (mut parts, mut next) = (SmallVec::new(), 0);
        for (messages, taken) in known {
            if messages.start > next {
                parts.push(Part { messages: next..messages.start, taken: None });
            }
            next = messages.end;
            parts.push(Part { messages, taken: Some(taken) });
        }
        if next < length {
            parts.push(Part { messages: next..length, taken: None });
        }
        parts
    }

    /// Remembers new messages. `taken` is about the first message of the run.
    pub fn note(&mut self, channel: &str, keys: &[Keys<'_>], taken: &Taken, now: Instant) {
        for keys in keys {
            let name = self.hasher.hash_one((channel, &*keys.stem));
            let (number, count) = (keys.number, keys.count as u64);
            let mut taken = taken.clone();
            taken.published = taken.published.after(keys.at);
            let last = self.entries.range_mut((name, 0)..(name, number)).next_back();
            if let Some(((_, first), last)) = last {
                let goes_on = Taken {
                    published: Published {
                        first_seq: last.taken.published.first_seq + last.count,
                        // Ids have gaps. What is counted from the first one is a little too early, which does no harm.
                        first_id: taken.published.first_id,
                        ..last.taken.published
                    },
                    origin: last.taken.origin.clone(),
                };
                let is_young = now.saturating_duration_since(last.since) < GROWS_FOR;
                if first + last.count == number && goes_on == taken && is_young {
                    last.count += count;
                    continue;
                }
            }
            let queued = self.entries.get(&(name, number)).map(|old| old.queued);
            self.entries
                .insert((name, number), Entry { count, since: now, queued: queued.unwrap_or(1), taken });
            if queued.is_none() {
                self.order.push(scope(&keys.stem), (name, number), 1, now);
            }
        }
    }

    /// Restarts the lifetime of keys whose publisher is still retrying.
    pub fn renew(&mut self, channel: &str, keys: &Keys<'_>, now: Instant) {
        let name = self.hasher.hash_one((channel, &*keys.stem));
        let entries = self.entries.range_mut((name, 0)..(name, keys.end())).rev();
        for (key, entry) in entries.take_while(|((_, first), entry)| first + entry.count > keys.number) {
            if now.saturating_duration_since(entry.since) >= GROWS_FOR {
                (entry.since, entry.queued) = (now, entry.queued + 1);
                self.order.push(scope(&keys.stem), *key, 1, now);
            }
        }
    }

    /// Remembers what another server has taken, except what is known already. `taken` is about the first key.
    pub fn learn(&mut self, channel: &str, keys: &Keys<'_>, taken: &Taken, now: Instant) {
        for part in self.parts(channel, std::slice::from_ref(keys), keys.count, now) {
            let new = keys.within(&part.messages).filter(|_| part.taken.is_none());
            let mut taken = taken.clone();
            taken.published = taken.published.after(part.messages.start);
            self.note(channel, new.as_slice(), &taken, now);
        }
    }

    /// What was taken from a key on, as other servers are told: the first number, how many, and what became of them.
    pub fn since(&self, channel: &str, stem: &str, number: u64, most: usize) -> Vec<(u64, u64, Taken)> {
        let name = self.hasher.hash_one((channel, stem));
        let entries = self.entries.range((name, 0)..=(name, u64::MAX)).rev();
        let entries = entries.take_while(|((_, first), entry)| first + entry.count > number).take(most);
        entries.map(|((_, first), entry)| (*first, entry.count, entry.taken.clone())).collect()
    }

    /// Remembers the answer to a request, as JSON.
    pub fn answered(&mut self, key: &str, answer: Result<&str, &Refusal>, now: Instant) {
        let Answers { by_key, order } = &mut self.answers;
        let key: Arc<str> = key.into();
        let size = ANSWER_BYTES + 2 * key.len() + answer.map_or(0, str::len);
        if by_key.insert(key.clone(), answer.map(Box::from).map_err(Clone::clone)).is_none() {
            order.push(scope(&key), key.clone(), size, now);
        }
        self.answers.forget(now);
    }

    /// The answer to a request with this key, if there was one.
    pub fn answer(&mut self, key: &str, now: Instant) -> Option<Result<Box<str>, Refusal>> {
        self.answers.forget(now);
        self.answers.by_key.get(key).cloned()
    }

    fn forget_old(&mut self, now: Instant) {
        self.order.evict(now, ONCE_FOR + GROWS_FOR, MAX_ONCE_ENTRIES, |key| {
            let Some(entry) = self.entries.get_mut(&key) else { return };
            entry.queued -= 1;
            if entry.queued == 0 {
                self.entries.remove(&key);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::message_id::MessageId;
    use proptest::prelude::*;

    fn key(text: &str, at: usize) -> Keys<'_> {
        Keys::new(text.into(), at).expect("it is a key")
    }

    fn taken(first_seq: u64) -> Taken {
        Taken {
            origin: None,
            published: Published { first_seq, first_id: MessageId::default(), receivers: 1 },
        }
    }

    /// Publishes one message. Returns its `seq`, and whether it is new.
    fn publish(once: &mut Once, text: &str, seq: u64, now: Instant) -> (u64, bool) {
        let keys = [key(text, 0)];
        let parts = once.parts("ops", &keys, 1, now);
        match &parts[0].taken {
            Some(taken) => (taken.published.first_seq, false),
            None => {
                once.note("ops", &keys, &taken(seq), now);
                (seq, true)
            }
        }
    }

    #[test]
    fn a_key_is_a_stem_and_a_number() {
        for (text, stem, number) in
            [("a17", "a", 17), ("a007", "a00", 7), ("a", "a", 0), ("a0", "a0", 0), ("17", "", 17)]
        {
            assert_eq!(key(text, 0), Keys { at: 0, count: 1, stem: stem.into(), number });
        }
        for wrong in ["", "é", "a\n", &"x".repeat(65)] {
            assert!(Keys::new(wrong.into(), 0).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn keys_that_count_up_are_one_entry() {
        let (mut once, now) = (Once::default(), Instant::now());
        let mut keys = key("a8", 0);
        assert!(keys.extend(&key("a9", 1)) && keys.extend(&key("a10", 2)));
        assert!(!keys.extend(&key("a12", 3)) && !keys.extend(&key("b11", 3)));
        once.note("ops", &[keys], &taken(5), now);
        once.note("ops", &[key("a11", 0)], &taken(8), now);
        assert_eq!(once.entries.len(), 1);
        assert_eq!(once.since("ops", "a", 10, 9), [(8, 4, taken(5))]);
        assert_eq!(once.since("ops", "a", 12, 9), []);
        // The middle of a longer run was taken before.
        let run = Keys { at: 1, count: 6, stem: "a".into(), number: 7 };
        let parts = once.parts("ops", std::slice::from_ref(&run), 8, now);
        let part = |messages, taken| Part { messages, taken };
        assert_eq!(parts.as_slice(), [part(0..2, None), part(2..6, Some(taken(5))), part(6..8, None)]);
        assert_eq!(once.parts("dev", &[run], 8, now).as_slice(), [part(0..8, None)]);
    }

    #[test]
    fn keys_are_forgotten_after_two_minutes_or_when_there_are_too_many() {
        let (mut once, start) = (Once::default(), Instant::now());
        assert_eq!(publish(&mut once, "a", 1, start), (1, true));
        assert_eq!(publish(&mut once, "a", 2, start + ONCE_FOR), (1, false));
        assert_eq!(publish(&mut once, "a", 3, start + ONCE_FOR + 2 * GROWS_FOR), (3, true));
        for n in 0..MAX_ONCE_ENTRIES + 10 {
            publish(&mut once, &format!("{n}x"), 1, start + 2 * ONCE_FOR);
        }
        assert!(once.entries.len() <= MAX_ONCE_ENTRIES + 1);
        assert_eq!(once.entries.len(), once.order.weight());
    }

    #[test]
    fn a_renewed_key_outlives_the_retries() {
        let (mut once, mut now) = (Once::default(), Instant::now());
        publish(&mut once, "a1", 1, now);
        for _ in 0..100 {
            now += ONCE_FOR / 2;
            assert_eq!(publish(&mut once, "a1", 2, now), (1, false));
            once.renew("ops", &key("a1", 0), now);
        }
        assert_eq!(publish(&mut once, "a1", 3, now + 2 * ONCE_FOR), (3, true));
    }

    #[test]
    fn answers_are_remembered_up_to_a_size() {
        let (mut once, now) = (Once::default(), Instant::now());
        let refusal = Refusal::bad_argument("no");
        once.answered("a", Ok("1"), now);
        once.answered("b", Err(&refusal), now);
        assert_eq!(once.answer("a", now), Some(Ok("1".into())));
        assert_eq!(once.answer("b", now), Some(Err(refusal)));
        once.answered("c", Ok(&"x".repeat(MAX_ONCE_ANSWERS - 1_000)), now);
        let has = |once: &mut Once, key| once.answer(key, now).is_some();
        assert!(has(&mut once, "a") && has(&mut once, "c"));
        once.answered("d", Ok(&"x".repeat(1_000)), now);
        assert!(!has(&mut once, "a") && !has(&mut once, "c") && has(&mut once, "d"));
        // Nothing else has come since.
        assert_eq!(once.answer("d", now + 2 * ONCE_FOR), None);
        assert_eq!((once.answers.by_key.len(), once.answers.order.weight()), (0, 0));
    }

    proptest! {
        /// However keys are numbered and repeated, each is taken once, and always answered as the first time.
        #[test]
        fn agrees_with_a_plain_table(texts in prop::collection::vec("[ab]?[0-2]{0,3}", 1..200)) {
            let (mut once, now, mut plain) = (Once::default(), Instant::now(), HashMap::new());
            for (seq, text) in (1..).zip(texts.iter().filter(|text| !text.is_empty())) {
                let first = *plain.entry(text).or_insert(seq);
                prop_assert_eq!(publish(&mut once, text, seq, now), (first, first == seq));
            }
        }
    }

    #[test]
    fn one_scope_cannot_evict_the_keys_of_another() {
        let (mut once, now) = (Once::default(), Instant::now());
        let keys = |key: String| [Keys::split(key.into(), 0)];
        once.note("ops", &keys("bob\tjob".into()), &taken(1), now);
        once.answered("bob\tjob", Ok("paid"), now);
        for n in 0..=MAX_ONCE_ENTRIES {
            once.note("ops", &keys(format!("eve\t{n}x")), &taken(2), now);
            once.answered(&format!("eve\t{n}x"), Ok(""), now);
        }

        assert!(once.parts("ops", &keys("bob\tjob".into()), 1, now)[0].taken.is_some());
        assert!(once.parts("ops", &keys("eve\t0x".into()), 1, now)[0].taken.is_none());
        assert!(once.answer("bob\tjob", now).is_some() && once.answer("eve\t0x", now).is_none());
    }
}
