//! Orders the monitors of a file by their needs.

use super::entry::{Entry, Kind};
use super::file::Mistake;
use std::collections::BTreeMap;

/// The needs of each monitor, by its channel.
pub(super) struct Needs(BTreeMap<String, Vec<String>>);

/// Returns a text that is equal for a channel and its MQTT topic.
fn channel_of(name: &str) -> String {
    name.trim().trim_start_matches('#').replace('/', ".")
}

fn needs_of(entry: &Entry) -> Vec<String> {
    let names = entry.list("needs").into_iter();
    Vec::from_iter(names.flat_map(|text| text.split(',')).map(channel_of))
}

impl Needs {
    /// Of two entries for one monitor, the later counts.
    pub(super) fn new<'a>(entries: impl Iterator<Item = &'a Entry>) -> Needs {
        let monitors = entries.filter(|entry| entry.kind == Kind::Monitor);
        let needs = monitors.map(|entry| (channel_of(entry.name()), needs_of(entry)));
        Needs(needs.collect())
    }

    /// Returns the length of the longest chain of needs from an entry. If monitors are added in that
    /// order, the hub sees no cycle on the way.
    pub(super) fn depth(&self, entry: &Entry) -> Result<usize, Mistake> {
        let own = channel_of(entry.name());
        let mut level = needs_of(entry);
        for depth in 0..=self.0.len() {
            if level.is_empty() {
                return Ok(depth);
            }
            if level.contains(&own) {
                let message = format!("{} would need itself; that is a cycle", entry.name());
                return Err(Mistake::at(entry, "needs", message));
            }
            let next = level.iter().filter_map(|cause| self.0.get(cause));
            level = next.flatten().cloned().collect();
            level.sort();
            level.dedup();
        }
        // It leads to a cycle, whose own entries report that.
        Ok(0)
    }

    /// Returns the needs of an entry that have no monitor, unless a pattern may cover them.
    pub(super) fn missing(&self, entry: &Entry) -> Vec<String> {
        let is_covered = |cause: &String| {
            let mut patterns =
                (self.0.keys()).filter_map(|name| name.split_once(['*', '>', '+', '#']));
            self.0.contains_key(cause) || patterns.any(|(start, _)| cause.starts_with(start))
        };
        let mut needs = needs_of(entry);
        needs.retain(|cause| !is_covered(cause));
        needs
    }
}
