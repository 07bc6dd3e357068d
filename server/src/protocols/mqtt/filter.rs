//! The topic filter of a subscription, with its options, and the patterns of the hub that stand for it. Pure.

use super::message::{Delivery, MessageAttributes};
use crate::translate::{self, TOPICS};
use hubbub_shared::names::{quote, Pattern};
use hubbub_shared::refusal::{Code, ProtocolError};
use std::sync::Arc;

/// The option by which a client does not get its own messages.
pub const NO_LOCAL: u8 = 0x04;
/// The option by which live messages keep their retain flag.
pub const RETAIN_AS_PUBLISHED: u8 = 0x08;

/// What the filter of a shared subscription begins with.
pub const SHARE_PREFIX: &str = "$share/";

/// One subscription.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicFilter {
    /// As the client wrote it.
    pub text: Box<str>,
    /// The byte of options.
    pub options: u8,
    /// The subscription identifier, or 0.
    pub subscription_id: u32,
    /// What the hub knows it by.
    pub number: u64,
    /// Whether it has not had all its retained messages yet.
    pub retained_pending: bool,
}

/// A filter in the hub's terms.
pub struct ParsedFilter {
    /// The group of a shared subscription.
    pub group: Option<Arc<str>>,
    /// The pattern.
    pub pattern: Pattern,
    /// `a/#` also covers `a`, and `a.>` does not.
    pub parent: Option<Pattern>,
}

impl TopicFilter {
    /// Creates a filter that belongs to no session yet.
    pub fn new(text: &str, options: u8, subscription_id: u32) -> TopicFilter {
        TopicFilter { text: text.into(), options, subscription_id, number: 0, retained_pending: false }
    }

    /// Checks and translates it.
    pub fn parse(&self) -> Result<ParsedFilter, ProtocolError> {
        let (group, levels) = split_share(&self.text);
        if !is_well_formed(&self.text) || group.is_some_and(|group| group.len() > 255 || self.has_option(NO_LOCAL)) {
            let message = format!("{}: filters are like a/+/c, a/# and $share/GROUP/a", quote(&self.text));
            return Err(ProtocolError::new(Code::BadChannel, message));
        }
        let pattern = TOPICS.pattern(levels)?;
        let parent = pattern.as_str().strip_suffix(".>").map(Pattern::parse).transpose()?;
        // A shared subscription is a name and a filter (MQTT 5.0, section 4.8.2), but the hub merges groups of one name whose
        // patterns overlap. Filters without wildcards cannot overlap, so they keep the name that other protocols use.
        let group = group.map(|name| translate::group_name(if pattern.has_wildcards() { &self.text } else { name }));
        Ok(ParsedFilter { group, pattern, parent })
    }

    /// Returns whether a channel is left out although the patterns match it: a leading wildcard does not cover topics that
    /// begin with `$` (MQTT 5.0, section 4.7.2).
    #[inline]
    pub fn excludes(&self, channel: &str) -> bool {
        channel.starts_with("%24") && split_share(&self.text).1.starts_with(['+', '#'])
    }

    /// Whether an option is set.
    pub fn has_option(&self, option: u8) -> bool {
        self.options & option != 0
    }

    /// The highest QoS that the client wants.
    pub fn qos(&self) -> u8 {
        self.options & 3
    }

    /// Whether the client wants the retained messages: always, only for a new subscription, or never.
    pub fn wants_retained(&self, is_new: bool) -> bool {
        self.options >> 4 <= u8::from(is_new) && !self.text.starts_with(SHARE_PREFIX)
    }

    /// How a live message is delivered.
    pub fn delivery(&self, attrs: &MessageAttributes) -> Delivery {
        let retain = attrs.retain && self.has_option(RETAIN_AS_PUBLISHED);
        Delivery { qos: self.qos().min(attrs.qos), retain, subscription_id: self.subscription_id, ..Delivery::default() }
    }
}

/// Returns whether a filter has the syntax of MQTT 5.0, sections 4.7.1 and 4.8.2.
pub fn is_well_formed(text: &str) -> bool {
    let (group, levels) = split_share(text);
    let has_wildcard = |level: &str| level.contains(['+', '#']);
    !levels.is_empty()
        && levels.find('#').is_none_or(|at| at + 1 == levels.len())
        && levels.split('/').all(|level| level.len() == 1 || !has_wildcard(level))
        && group.is_none_or(|group| !group.is_empty() && !has_wildcard(group))
}

/// Returns the share name of a filter, if it has one, and its levels.
pub fn split_share(text: &str) -> (Option<&str>, &str) {
    let Some(shared) = text.strip_prefix(SHARE_PREFIX) else { return (None, text) };
    let (group, levels) = shared.split_once('/').unwrap_or_default();
    (Some(group), levels)
}
