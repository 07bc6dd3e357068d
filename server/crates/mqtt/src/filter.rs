//! MQTT topic filters, their subscription options, and their translation to hub patterns.

use super::codec::message::{MessageAttributes, PublishFields};
use hubbub_app::interop::translate::{self, TOPICS};
use hubbub_shared::names::{Pattern, quote};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use std::sync::Arc;

/// The No Local option: the client does not receive its own messages.
pub(super) const NO_LOCAL: u8 = 0x04;
/// The Retain As Published option: live messages keep their retain flag.
pub(super) const RETAIN_AS_PUBLISHED: u8 = 0x08;

/// The prefix of a shared subscription's filter.
pub(super) const SHARE_PREFIX: &str = "$share/";

/// A topic filter with its subscription options.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicFilter {
    /// The filter as sent by the client, including any `$share/` prefix.
    pub text: Box<str>,
    /// The subscription options byte (MQTT 5.0, section 3.8.3.1).
    pub options: u8,
    /// The subscription identifier, or 0 for none.
    pub subscription_id: u32,
    /// The number that identifies this subscription in the hub and in the database.
    pub number: u64,
    /// Whether matching retained messages have yet to be sent.
    pub retained_pending: bool,
}

/// A topic filter translated to hub patterns.
pub struct ParsedFilter {
    /// The group of a shared subscription.
    pub group: Option<Arc<str>>,
    pub pattern: Pattern,
    /// For `a/#`, the extra pattern `a`. MQTT's `#` matches the parent level, but the hub's `>`
    /// does not.
    pub parent: Option<Pattern>,
}

impl ParsedFilter {
    /// Iterates over the pattern and its parent.
    pub fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        [&self.pattern].into_iter().chain(&self.parent)
    }
}

impl TopicFilter {
    /// Creates a filter that has no subscription number yet.
    pub fn new(text: &str, options: u8, subscription_id: u32) -> TopicFilter {
        TopicFilter {
            text: text.into(),
            options,
            subscription_id,
            number: 0,
            retained_pending: false,
        }
    }

    /// Validates the filter and translates it to hub patterns. Fails with `bad-channel`.
    pub fn parse(&self) -> Result<ParsedFilter, ProtocolError> {
        let (group, levels) = split_share(&self.text);
        if !is_well_formed(&self.text)
            || group.is_some_and(|group| group.len() > 255 || self.has_option(NO_LOCAL))
        {
            let message = format!(
                "invalid filter {}: expected a form such as a/+/c, a/# or $share/GROUP/a",
                quote(&self.text)
            );
            return Err(ProtocolError::new(Code::BadChannel, message));
        }

        let pattern = TOPICS.pattern(levels)?;
        // The parent of `/#` would be the empty topic, which does not exist.
        let parent = match levels.strip_suffix("/#") {
            Some("") | None => None,
            Some(parent) => Some(TOPICS.pattern(parent)?),
        };

        // In MQTT, shared subscriptions form one group only if both the share name and the filter
        // are equal (MQTT 5.0, section 4.8.2). The hub instead merges groups that have the same
        // name and overlapping patterns. To prevent that, a filter with wildcards uses its whole
        // text as the group name. Filters without wildcards cannot overlap, so they use the plain
        // share name. This lets clients of other protocols join the same group.
        let group = match group {
            Some(_) if pattern.has_wildcards() => Some(translate::group_name(&self.text)),
            name => name.map(translate::group_name),
        };
        Ok(ParsedFilter {
            group,
            pattern,
            parent,
        })
    }

    /// Returns `true` if `channel` must be skipped even though the patterns match it.
    ///
    /// A leading wildcard does not match topics that start with `$` (MQTT 5.0, section 4.7.2).
    #[inline]
    pub fn excludes(&self, channel: &str) -> bool {
        // `%24` is the encoding of a leading `$` in a channel name.
        channel.starts_with("%24") && split_share(&self.text).1.starts_with(['+', '#'])
    }

    pub fn has_option(&self, option: u8) -> bool {
        self.options & option != 0
    }

    /// Returns the maximum QoS of the subscription.
    pub fn qos(&self) -> u8 {
        self.options & 3
    }

    /// Returns `true` if the subscription should be sent the matching retained messages.
    ///
    /// The Retain Handling option decides: 0 means always, 1 only if the subscription `is_new`, and
    /// 2 never. Shared subscriptions never receive retained messages.
    pub fn wants_retained(&self, is_new: bool) -> bool {
        self.options >> 4 <= u8::from(is_new) && !self.text.starts_with(SHARE_PREFIX)
    }

    /// Returns the `PUBLISH` fields for a live message that matches this filter.
    pub fn delivery(&self, attrs: &MessageAttributes) -> PublishFields {
        let retain = attrs.retain && self.has_option(RETAIN_AS_PUBLISHED);
        PublishFields {
            qos: self.qos().min(attrs.qos),
            retain,
            subscription_id: self.subscription_id,
            ..PublishFields::default()
        }
    }
}

/// Returns whether a filter has the syntax of MQTT 5.0, sections 4.7.1 and 4.8.2.
pub(super) fn is_well_formed(text: &str) -> bool {
    let (group, levels) = split_share(text);
    let has_wildcard = |level: &str| level.contains(['+', '#']);
    !levels.is_empty()
        && levels.find('#').is_none_or(|at| at + 1 == levels.len())
        && levels
            .split('/')
            .all(|level| level.len() == 1 || !has_wildcard(level))
        && group.is_none_or(|group| !group.is_empty() && !has_wildcard(group))
}

/// Splits a filter into its share name, if any, and its topic levels.
fn split_share(text: &str) -> (Option<&str>, &str) {
    let Some(shared) = text.strip_prefix(SHARE_PREFIX) else {
        return (None, text);
    };
    let (group, levels) = shared.split_once('/').unwrap_or_default();
    (Some(group), levels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multi_level_wildcard_matches_its_parent_topic() {
        let matches = |filter: String, topic: &str| {
            let parsed = TopicFilter::new(&filter, 0, 0).parse().expect("valid");
            let mut patterns = parsed.parent.iter().chain([&parsed.pattern]);
            patterns.any(|pattern| pattern.matches(&TOPICS.channel(topic)))
        };
        for topic in ["a", "a/b", "a/", "/", "%", "%25", "$SYS"] {
            assert!(matches(format!("{topic}/#"), topic), "{topic}");
        }
        assert!(!matches("/#".to_owned(), "%"));
        assert!(!matches("%/#".to_owned(), "%25"));
    }
}
