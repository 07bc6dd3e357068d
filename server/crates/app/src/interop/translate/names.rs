//! Maps MQTT topics and NATS subjects to channel names and back.
//!
//! The mapping is a bijection, so subscribers receive a name exactly as it was published, and two
//! channels never share a topic or subject.
//!
//! Each level of a topic or subject corresponds to one dot-separated [`token`] of the channel name.
//! Characters that the protocol forbids in a level are percent-encoded. Text that merely looks like
//! such an escape has its `%` escaped: `%2F` becomes `%252F`.

use super::is_printable;
use hubbub_shared::encoding::escape::hex;
use hubbub_shared::names::{
    Pattern, SYSTEM_PREFIXES, token, validate_channel_name, validate_client_name,
};
use hubbub_shared::protocol::error::ProtocolError;
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::sync::Arc;

/// The syntax of names in a protocol.
pub struct NameSyntax {
    separator: char,
    /// The single-level and the multi-level wildcard.
    wildcards: [&'static str; 2],
    /// The printable characters that a level cannot contain.
    reserved: &'static [char],
    /// Whether a level may be empty, provided that the name has more than one level.
    allows_empty_levels: bool,
}

/// MQTT topics.
pub const TOPICS: NameSyntax = NameSyntax {
    separator: '/',
    wildcards: ["+", "#"],
    reserved: &['/', '+', '#'],
    allows_empty_levels: true,
};
/// NATS subjects.
pub const SUBJECTS: NameSyntax = NameSyntax {
    separator: '.',
    wildcards: ["*", ">"],
    reserved: &['.', ' '],
    allows_empty_levels: false,
};

impl NameSyntax {
    /// Converts a topic or subject to a channel name, without validating the result.
    #[inline]
    pub fn channel<'a>(&self, name: &'a str) -> Cow<'a, str> {
        if self.separator == '.'
            && name
                .bytes()
                .all(|byte| token::is_plain(byte) || byte == b'.')
        {
            return Cow::Borrowed(name);
        }
        let is_plain_level =
            |level: &[u8]| !level.is_empty() && level.iter().all(|b| token::is_plain(*b));
        if self.separator == '/' && name.as_bytes().split(|b| *b == b'/').all(is_plain_level) {
            return Cow::Owned(name.replace('/', "."));
        }
        Cow::Owned(self.encode(name, false))
    }

    /// Converts a topic or subject to a channel name. Fails with `bad-channel` if it is invalid or
    /// too long.
    pub fn valid_channel<'a>(&self, name: &'a str) -> Result<Cow<'a, str>, ProtocolError> {
        let channel = self.channel(name);
        validate_channel_name(&channel)?;
        Ok(channel)
    }

    /// Converts a name that may contain wildcards to a pattern. Fails with `bad-channel` if it is
    /// invalid or too long.
    pub fn pattern(&self, name: &str) -> Result<Pattern, ProtocolError> {
        Pattern::parse(&self.encode(name, true))
    }

    fn encode(&self, name: &str, allow_wildcards: bool) -> String {
        let allows_empty = self.allows_empty_levels && name.contains(self.separator);
        let mut out = String::with_capacity(name.len() + 1);
        for (index, level) in name.split(self.separator).enumerate() {
            match level {
                // Leave the token empty, so that validation rejects the name.
                "" if !allows_empty => {}
                _ if index == 0 && SYSTEM_PREFIXES.contains(&level) => out.push_str(level),
                _ if allow_wildcards && level == self.wildcards[0] => out.push('*'),
                _ if allow_wildcards && level == self.wildcards[1] => out.push('>'),
                _ => token::encode(&self.unescape(level, allows_empty), index == 0, &mut out),
            }
            out.push('.');
        }
        out.pop();
        out
    }

    /// Appends the topic or subject for `channel` to `out`.
    #[inline]
    pub fn push(&self, channel: &str, out: &mut Vec<u8>) {
        let separator = self.separator as u8;
        // Use the slow path if the channel has an escape or a character that the protocol reserves.
        let [reserved_a, reserved_b] = if separator == b'.' { [b' '; 2] } else { *b"/+" };
        if memchr::memchr3(b'%', reserved_a, reserved_b, channel.as_bytes()).is_some() {
            return out.extend_from_slice(self.name(channel).as_bytes());
        }
        out.extend(
            channel
                .bytes()
                .map(|byte| if byte == b'.' { separator } else { byte }),
        );
    }

    /// Converts a channel name to a topic or subject.
    pub fn name(&self, channel: &str) -> String {
        let allows_empty = self.allows_empty_levels && channel.contains('.');
        let mut out = String::with_capacity(channel.len() + 1);
        for token in channel.split('.') {
            self.escape(
                token::decode(token).as_deref().unwrap_or(token),
                allows_empty,
                &mut out,
            );
            out.push(self.separator);
        }
        out.pop();
        out
    }

    /// Escapes `text` as one level and appends it to `out`.
    fn escape(&self, text: &str, allows_empty: bool, out: &mut String) {
        if !allows_empty && (text.is_empty() || is_escaped_empty(text)) {
            // Empty text becomes `%`. To stay distinct, `%` becomes `%25`, `%25` becomes `%2525`,
            // and so on.
            return out.extend([text, if text.is_empty() { token::EMPTY } else { "25" }]);
        }
        for (at, ch) in text.char_indices() {
            if self.is_reserved(ch) || self.escape_at(&text[at..]).is_some() {
                token::push_escaped(ch, out);
            } else {
                out.push(ch);
            }
        }
    }

    /// Reverses [`NameSyntax::escape`].
    fn unescape<'a>(&self, level: &'a str, allows_empty: bool) -> Cow<'a, str> {
        if !level.contains('%') {
            return Cow::Borrowed(level);
        }
        if !allows_empty && is_escaped_empty(level) {
            return Cow::Borrowed(level.strip_suffix("25").unwrap_or_default());
        }

        let mut text = String::with_capacity(level.len());
        let mut rest = level;
        while let Some(first) = rest.chars().next() {
            let (ch, length) = self.escape_at(rest).unwrap_or((first, first.len_utf8()));
            text.push(ch);
            rest = &rest[length..];
        }
        Cow::Owned(text)
    }

    /// Decodes the escape sequence at the start of `text`, returning its character and its length
    /// in bytes.
    ///
    /// `%25` counts as an escape only if it precedes the digits of another escape, as in `%252F`.
    fn escape_at(&self, text: &str) -> Option<(char, usize)> {
        let after_percent = text.strip_prefix('%')?;
        let digits = after_percent.trim_start_matches("25");
        // An escaped character is one to four `%XX` groups. The lengths exclude the first `%`,
        // which was stripped above.
        let decoded = [2, 5, 8, 11].into_iter().find_map(|length| {
            let escaped = format!("%{}", digits.get(..length)?);
            let ch = token::decode(&escaped)?
                .chars()
                .next()
                .filter(|ch| self.is_reserved(*ch))?;
            let mut canonical = String::new();
            token::push_escaped(ch, &mut canonical);
            (canonical == escaped).then_some((ch, escaped.len()))
        })?;
        Some(if digits.len() < after_percent.len() {
            ('%', 3)
        } else {
            decoded
        })
    }

    fn is_reserved(&self, ch: char) -> bool {
        self.reserved.contains(&ch) || !is_printable(ch)
    }
}

/// Returns `true` for `%`, `%25`, `%2525` and so on.
///
/// If a protocol forbids empty levels, `%` stands for the empty text. A literal `%` then becomes
/// `%25`, a literal `%25` becomes `%2525`, and so on.
fn is_escaped_empty(text: &str) -> bool {
    text.trim_end_matches("25") == token::EMPTY
}

/// Converts the name of a NATS queue group or an MQTT shared subscription to a valid hub group
/// name, hashing it if necessary.
pub fn group_name(name: &str) -> Arc<str> {
    match validate_client_name(name) {
        Ok(name) => name.into(),
        Err(_) => hex(&Sha256::digest(name)[..16]).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn topics_and_subjects_map_to_same_channel() {
        for (topic, channel, subject) in [
            (
                "home/kitchen/temp",
                "home.kitchen.temp",
                "home.kitchen.temp",
            ),
            (
                "v1.2/living room",
                "v1%2E2.living room",
                "v1%2E2.living%20room",
            ),
            ("/a//", "%.a.%.%", "%.a.%.%"),
            ("küche/50%", "küche.50%", "küche.50%"),
            ("k%C3%BCche", "k%25C3%25BCche", "k%C3%BCche"),
            ("ku\u{308}che", "ku%CC%88che", "ku\u{308}che"),
            ("a%2Fb/c%2B", "a/b.c+", "a/b.c+"),
            ("a%252Fb", "a%252Fb", "a%2Fb"),
            ("$SRV/$state", "%24SRV.$state", "$SRV.$state"),
            (
                "$sys/client/opened",
                "$sys.client.opened",
                "$sys.client.opened",
            ),
        ] {
            assert_eq!(
                [TOPICS.channel(topic), SUBJECTS.channel(subject)],
                [channel; 2]
            );
            assert_eq!(
                [name_of(&TOPICS, channel), name_of(&SUBJECTS, channel)],
                [topic, subject]
            );
        }
    }

    fn name_of(syntax: &NameSyntax, channel: &str) -> String {
        let mut out = Vec::new();
        syntax.push(channel, &mut out);
        String::from_utf8(out).expect("names are UTF-8")
    }

    proptest! {
        #[test]
        fn topic_round_trips(
            topic in "([a/.%$*> ü😀\u{308}\u{200b}]|%2F|%2E|%2f|25|%00|%C2|%85|\\$sys){1,12}",
        ) {
            let channel = TOPICS.valid_channel(&topic).expect("valid channel");
            prop_assert_eq!(&name_of(&TOPICS, &channel), &topic);
        }

        #[test]
        fn subject_round_trips(
            tokens in prop::collection::vec("([a/+#%$*>ü]|%2F|%2E|%20|25){1,4}", 1..4),
        ) {
            let subject = tokens.join(".");
            let channel = SUBJECTS.valid_channel(&subject).expect("valid channel");
            prop_assert_eq!(&name_of(&SUBJECTS, &channel), &subject);
        }

        #[test]
        fn every_channel_has_unique_valid_name(
            texts in prop::collection::vec("([a/+#%. \0\u{85}]|25|2F|20|C2%85){0,4}", 1..3),
        ) {
            let encode = |text: &String| {
                let mut token = String::new();
                token::encode(text, false, &mut token);
                token
            };
            let channel = texts.iter().map(encode).collect::<Vec<_>>().join(".");
            for syntax in [TOPICS, SUBJECTS] {
                let name = name_of(&syntax, &channel);
                let is_allowed = |ch: char| ch == syntax.separator || !syntax.is_reserved(ch);
                prop_assert!(!name.is_empty() && name.chars().all(is_allowed));
                prop_assert_eq!(syntax.channel(&name), &*channel);
            }
        }
    }
}
