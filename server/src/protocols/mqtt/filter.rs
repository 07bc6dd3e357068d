//! The topic filter of a subscription, with its options, and the patterns of the hub that stand for it. Pure.

use super::message::{Delivery, Terms};
use crate::translate::{self, TOPICS};
use hubbub_shared::names::{quote, Pattern};
use hubbub_shared::refusal::{Code, Refusal};
use std::sync::Arc;

/// The option by which a client does not get its own messages.
pub const NO_LOCAL: u8 = 0x04;
/// The option by which live messages keep their retain flag.
pub const KEEPS_RETAIN: u8 = 0x08;

/// What the filter of a shared subscription begins with.
pub const SHARE: &str = "$share/";

/// One subscription.
#[derive(Debug, Clone, PartialEq)]
pub struct Filter {
    /// As the client wrote it.
    pub text: Box<str>,
    /// The byte of options.
    pub options: u8,
    /// The subscription identifier, or 0.
    pub id: u32,
    /// What the hub knows it by.
    pub number: u64,
    /// Whether it has not had all its retained messages yet.
    pub lacks_retained: bool,
}

/// A filter in the hub's terms.
pub struct Parsed {
    /// The group of a shared subscription.
    pub group: Option<Arc<str>>,
    /// The pattern.
    pub pattern: Pattern,
    /// `a/#` also covers `a`, and `a.>` does not.
    pub parent: Option<Pattern>,
}

impl Filter {
    /// Creates a filter that belongs to no session yet.
    pub fn new(text: &str, options: u8, id: u32) -> Filter {
        Filter { text: text.into(), options, id, number: 0, lacks_retained: false }
    }

    /// Checks and translates it.
    pub fn parse(&self) -> Result<Parsed, Refusal> {
        let (group, levels) = split(&self.text);
        if !is_well_formed(&self.text) || group.is_some_and(|group| group.len() > 255 || self.has(NO_LOCAL)) {
            let message = format!("{}: filters are like a/+/c, a/# and $share/GROUP/a", quote(&self.text));
            return Err(Refusal::new(Code::BadChannel, message));
        }
        let pattern = TOPICS.pattern(levels)?;
        let parent = pattern.as_str().strip_suffix(".>").map(Pattern::parse).transpose()?;
        // A shared subscription is a name and a filter (MQTT 5.0, section 4.8.2), but the hub merges groups of one name whose
        // patterns overlap. Filters without wildcards cannot overlap, so they keep the name that other protocols use.
        let group = group.map(|name| translate::group(if pattern.is_wild() { &self.text } else { name }));
        Ok(Parsed { group, pattern, parent })
    }

    /// Returns whether a channel is left out although the patterns match it: a leading wildcard does not cover topics that
    /// begin with `$` (MQTT 5.0, section 4.7.2).
    #[inline]
    pub fn excludes(&self, channel: &str) -> bool {
        channel.starts_with("%24") && split(&self.text).1.starts_with(['+', '#'])
    }

    /// Whether an option is set.
    pub fn has(&self, option: u8) -> bool {
        self.options & option != 0
    }

    /// The highest QoS that the client wants.
    pub fn qos(&self) -> u8 {
        self.options & 3
    }

    /// Whether the client wants the retained messages: always, only for a new subscription, or never.
    pub fn wants_retained(&self, is_new: bool) -> bool {
        self.options >> 4 <= u8::from(is_new) && !self.text.starts_with(SHARE)
    }

    /// How a live message is delivered.
    pub fn delivery(&self, terms: &Terms) -> Delivery {
        let retain = terms.retain && self.has(KEEPS_RETAIN);
        Delivery { qos: self.qos().min(terms.qos), retain, id: self.id, ..Delivery::default() }
    }
}

/// Returns whether a filter has the syntax of MQTT 5.0, sections 4.7.1 and 4.8.2.
pub fn is_well_formed(text: &str) -> bool {
    let (group, levels) = split(text);
    let is_wild = |level: &str| level.contains(['+', '#']);
    !levels.is_empty()
        && levels.find('#').is_none_or(|at| at + 1 == levels.len())
        && levels.split('/').all(|level| level.len() == 1 || !is_wild(level))
        && group.is_none_or(|group| !group.is_empty() && !is_wild(group))
}

/// Returns the share name of a filter, if it has one, and its levels.
pub fn split(text: &str) -> (Option<&str>, &str) {
    let Some(shared) = text.strip_prefix(SHARE) else { return (None, text) };
    let (group, levels) = shared.split_once('/').unwrap_or_default();
    (Some(group), levels)
}
