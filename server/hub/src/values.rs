//! Texts by key, which all servers share and keep on disk. Protocols store here what outlives a connection, such as retained
//! messages and sessions. Of two values with one key the later one counts, and a deletion is a value too. So the servers
//! agree, in whatever order they hear of changes. This file only notes what changed: others send it and save it.

use crate::quota::Tenant;
use event_listener::Event;
use hubbub_shared::limits::{Limits, MAX_DELETED_VALUES, MAX_VALUE_BYTES};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;

/// Memory of a value beside its key and its text. A guess at its share of the tables.
const OVERHEAD: usize = 128;
/// The start of a text that is charged to a tenant. As part of the text, it is saved and replicated with it.
const TAG: &str = "{\"quota\":\"";

/// The state of a key. The greater one wins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Value {
    /// When it was set, in milliseconds since 1970.
    pub at_ms: i64,
    /// `None` if it was deleted.
    pub text: Option<Arc<str>>,
}

/// All values.
pub struct Values {
    state: Mutex<State>,
    max_bytes: usize,
    has_untold: AtomicBool,
    changes: AtomicU64,
    /// Notified when there is something to save.
    pub to_save: Event,
    /// Notified when another server has changed something.
    pub heard: Event,
}

#[derive(Default)]
struct State {
    all: BTreeMap<Arc<str>, Value>,
    /// The last deletions of each kind, in the order in which they came. Keys are `PROTOCOL/KIND/…`: a kind that comes and goes
    /// all the time must not push out the deletions of the others.
    deleted: BTreeMap<String, VecDeque<(Arc<str>, Value)>>,
    /// The size of all that are not deleted.
    bytes: usize,
    /// The part of `bytes` that is charged to each tenant.
    charged: HashMap<Tenant, usize>,
    untold: BTreeSet<Arc<str>>,
    unsaved: BTreeSet<Arc<str>>,
    heard: BTreeSet<Arc<str>>,
}

impl Values {
    /// No values.
    pub fn new(limits: &Limits) -> Values {
        Values {
            state: Mutex::default(),
            max_bytes: MAX_VALUE_BYTES.min(limits.max_memory / 8),
            has_untold: AtomicBool::new(false),
            changes: AtomicU64::new(0),
            to_save: Event::new(),
            heard: Event::new(),
        }
    }

    /// The text of a key.
    pub fn get(&self, key: &str) -> Option<Arc<str>> {
        self.state.lock().all.get(key)?.text.clone()
    }

    /// Whether a text of so many bytes fits under a key, if all values together may fill so many percent of the room.
    pub fn has_room(&self, key: &str, bytes: usize, percent: usize) -> bool {
        let state = self.state.lock();
        let replaced = || state.all.get(key).and_then(|old| old.text.as_ref()).map_or(0, |text| text.len());
        state.bytes + bytes <= self.max_bytes / 100 * percent || bytes <= replaced()
    }

    /// Adds a member to a non-empty JSON object that charges it to `tenant` while it is stored.
    pub fn tag(object: String, tenant: Tenant) -> String {
        match object.strip_prefix('{').filter(|_| tenant.is_limited()) {
            Some(members) => format!("{TAG}{tenant}\",{members}"),
            None => object,
        }
    }

    /// The tenant that [`Values::tag`] has recorded in a text.
    pub fn tenant_of(text: &str) -> Option<Tenant> {
        Tenant::parse(text.strip_prefix(TAG)?.split_once('"')?.0)
    }

    /// Whether `tenant` may store `bytes` under `key`, within its fair share of `percent` of the capacity.
    pub fn is_within_quota(&self, tenant: Tenant, key: &str, bytes: usize, percent: usize) -> bool {
        let state = self.state.lock();
        let old = state.all.get(key).and_then(|old| old.text.as_deref());
        let replaced = old.filter(|old| Values::tenant_of(old) == Some(tenant)).map_or(0, str::len);
        let held = state.charged.get(&tenant).copied().unwrap_or_default();
        bytes <= replaced
            || tenant.may_hold(held + bytes - replaced, state.bytes, self.max_bytes / 100 * percent)
    }

    /// Sets the text of a key, or deletes it. The caller has asked for room.
    pub fn set(&self, key: &str, text: Option<&str>, now_ms: i64) {
        let mut state = self.state.lock();
        let old = state.all.get(key);
        if old.is_some() || text.is_some() {
            // Later than what it replaces, even if the clock of the server that set that is ahead.
            let at_ms = now_ms.max(old.map_or(0, |old| old.at_ms.saturating_add(1)));
            self.change(&mut state, key, Value { at_ms, text: text.map(Arc::from) });
        }
    }

    /// Sets a key that was never set. Several servers may add the same: whatever anybody does with it later wins.
    pub fn add(&self, key: &str, text: &str) {
        self.change(&mut self.state.lock(), key, Value { at_ms: 0, text: Some(text.into()) });
    }

    fn change(&self, state: &mut State, key: &str, value: Value) {
        let Some(key) = state.take(key, value) else { return };
        state.untold.insert(key.clone());
        state.unsaved.insert(key);
        self.has_untold.store(true, Ordering::Release);
        self.changes.fetch_add(1, Ordering::Relaxed);
        self.to_save.notify(1);
    }

    /// Counts the changes that were made on this server.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Takes a value of this server's database.
    pub fn restore(&self, key: &str, value: Value) {
        self.state.lock().take(key, value);
    }

    /// Takes a value of another server. There is more room for these: servers may fill theirs at the same time.
    pub fn hear(&self, key: &str, value: Value) {
        if !self.has_room(key, value.text.as_deref().map_or(0, str::len), 200) {
            return;
        }
        let mut state = self.state.lock();
        let Some(key) = state.take(key, value) else { return };
        state.heard.insert(key.clone());
        state.unsaved.insert(key);
        self.to_save.notify(1);
        self.heard.notify(usize::MAX);
    }

    /// The next key after `after` that begins with `prefix`. It may be a deleted one.
    pub fn next(&self, prefix: &str, after: &str) -> Option<(Arc<str>, Value)> {
        let from = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let state = self.state.lock();
        let (key, value) = state.all.range::<str, _>((from, Bound::Unbounded)).next()?;
        key.starts_with(prefix).then(|| (key.clone(), value.clone()))
    }

    /// All keys that begin with `prefix`, in order, with their texts.
    pub fn all(&self, prefix: &str) -> Vec<(Arc<str>, Arc<str>)> {
        let state = self.state.lock();
        let rest = state.all.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let inside = rest.take_while(|(key, _)| key.starts_with(prefix));
        inside.filter_map(|(key, value)| Some((key.clone(), value.text.clone()?))).collect()
    }

    /// Whether something was changed here that the other servers do not know.
    #[inline]
    pub fn has_untold(&self) -> bool {
        self.has_untold.load(Ordering::Acquire)
    }

    /// Takes the next of that.
    pub fn take_untold(&self) -> Option<(Arc<str>, Value)> {
        let State { all, untold, .. } = &mut *self.state.lock();
        let next = std::iter::from_fn(|| untold.pop_first())
            .find_map(|key| Some((key.clone(), all.get(&key)?.clone())));
        self.has_untold.store(!untold.is_empty(), Ordering::Release);
        next
    }

    /// Takes the next key that another server has changed and that begins with `prefix`.
    pub fn take_heard(&self, prefix: &str) -> Option<Arc<str>> {
        let heard = &mut self.state.lock().heard;
        let next = heard.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).next();
        let key = next.filter(|key| key.starts_with(prefix))?.clone();
        heard.take(&key)
    }

    /// Whether the disk lacks something.
    pub fn has_unsaved(&self) -> bool {
        !self.state.lock().unsaved.is_empty()
    }

    /// Takes what the disk lacks. A key without a value is forgotten, with its deletion.
    pub fn take_unsaved(&self) -> Vec<(Arc<str>, Option<Value>)> {
        let mut state = self.state.lock();
        let keys = std::mem::take(&mut state.unsaved).into_iter();
        keys.map(|key| (key.clone(), state.all.get(&key).cloned())).collect()
    }

    /// The disk has refused these. Forgotten keys are not tried again, or they would pile up while the disk fails.
    pub fn not_saved(&self, keys: impl Iterator<Item = Arc<str>>) {
        let State { all, unsaved, .. } = &mut *self.state.lock();
        unsaved.extend(keys.filter(|key| all.contains_key(key)));
        self.to_save.notify(1);
    }
}

impl State {
    /// Takes a value, unless a later one is there. Returns the key if that changed anything.
    fn take(&mut self, key: &str, value: Value) -> Option<Arc<str>> {
        let key = match self.all.get_key_value(key) {
            Some((_, known)) if *known >= value => return None,
            Some((key, _)) => key.clone(),
            None => Arc::from(key),
        };
        let size = |text: &str| OVERHEAD + key.len() + text.len();
        if let Some(new) = &value.text {
            self.bytes += size(new);
            if let Some(tenant) = Values::tenant_of(new) {
                *self.charged.entry(tenant).or_default() += size(new);
            }
        }
        if let Some(old) = self.all.insert(key.clone(), value.clone()).and_then(|old| old.text) {
            self.bytes -= size(&old);
            if let Some((tenant, held)) =
                Values::tenant_of(&old).and_then(|it| self.charged.remove_entry(&it))
            {
                self.charged.extend((held > size(&old)).then(|| (tenant, held - size(&old))));
            }
        }
        if value.text.is_some() {
            return Some(key);
        }
        let deleted = self.deleted.entry(key.split('/').nth(1).unwrap_or_default().to_owned()).or_default();
        deleted.push_back((key.clone(), value));
        if deleted.len() > MAX_DELETED_VALUES {
            let (oldest, deletion) = deleted.pop_front()?;
            if self.all.get(&oldest) == Some(&deletion) {
                self.all.remove(&oldest);
                self.heard.remove(&oldest);
                self.untold.remove(&oldest);
                self.unsaved.insert(oldest);
            }
        }
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn deletions_take_no_room_and_the_oldest_are_forgotten() {
        let values = Values::new(&Limits::default());
        [Some("x"), None].into_iter().for_each(|text| values.set("another/kind", text, 0));
        for n in 0..MAX_DELETED_VALUES as i64 + 1 {
            values.set(&n.to_string(), Some("x"), n);
            values.set(&n.to_string(), None, n);
        }
        assert_eq!(values.take_unsaved()[0], ("0".into(), None));
        let state = values.state.lock();
        assert_eq!((state.bytes, state.all.len()), (0, MAX_DELETED_VALUES + 1));
    }

    proptest! {
        #[test]
        fn servers_agree_in_whatever_order_they_hear_of_changes(
            changes in prop::collection::vec((0..2_usize, "[ab]", prop::option::of("[xy]"), 0..4_i64), 0..12)
        ) {
            let servers = [(); 2].map(|()| Values::new(&Limits::default()));
            let mut told = Vec::new();
            for (at, key, text, now_ms) in changes {
                servers[at].set(&key, text.as_deref(), now_ms);
                prop_assert_eq!(servers[at].get(&key), text.map(Arc::from));
                told.extend(servers[at].take_untold());
            }
            told.iter().for_each(|(key, value)| servers[0].hear(key, value.clone()));
            told.iter().rev().for_each(|(key, value)| servers[1].hear(key, value.clone()));
            prop_assert_eq!(servers[0].all(""), servers[1].all(""));
        }
    }
}
