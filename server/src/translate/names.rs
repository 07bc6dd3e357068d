//! MQTT's topics and NATS's subjects as channels, and back. A character that one side lacks is percent-encoded there, and
//! an empty level is `%`. Pure.

use super::is_printable;
use hubbub_shared::names::{channel_str, client_str, is_in_token, Pattern};
use hubbub_shared::refusal::Refusal;
use percent_encoding::{percent_decode, percent_encode_byte};
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::sync::Arc;

/// How a protocol writes names.
pub struct Naming {
    separator: u8,
    /// The wildcards for one level and for all that follow.
    wildcards: [&'static str; 2],
    /// What a level cannot contain, beside control characters.
    lacks: &'static [u8],
    /// An empty level.
    empty: &'static str,
}

/// MQTT's.
pub const TOPICS: Naming = Naming { separator: b'/', wildcards: ["+", "#"], lacks: b"/+#", empty: "" };
/// NATS's.
pub const SUBJECTS: Naming = Naming { separator: b'.', wildcards: ["*", ">"], lacks: b". ", empty: "%" };

/// First levels that keep their `$`: the hub's own channels.
const OWN: [&str; 3] = ["$sys", "$inbox", "$dead"];

impl Naming {
    /// The channel of a name. It may be too long, or invalid if the name is.
    #[inline]
    pub fn channel<'a>(&self, name: &'a str) -> Cow<'a, str> {
        let stays = |byte| is_in_token(byte) && byte != b'%' || byte == b'.';
        match self.separator == b'.' && name.bytes().all(stays) {
            true => Cow::Borrowed(name),
            false => Cow::Owned(self.encode(name, false)),
        }
    }

    /// The same, checked.
    pub fn valid_channel<'a>(&self, name: &'a str) -> Result<Cow<'a, str>, Refusal> {
        let channel = self.channel(name);
        channel_str(&channel)?;
        Ok(channel)
    }

    /// The pattern of a name with wildcards.
    pub fn pattern(&self, name: &str) -> Result<Pattern, Refusal> {
        Pattern::parse(&self.encode(name, true))
    }

    fn lacks(&self, byte: u8) -> bool {
        byte.is_ascii_control() || self.lacks.contains(&byte)
    }

    fn encode(&self, name: &str, is_wild: bool) -> String {
        let mut out = String::with_capacity(name.len() + 1);
        for mut level in name.as_bytes().split(|byte| *byte == self.separator) {
            let is = |text: &str| level == text.as_bytes();
            let whole = match OWN.iter().find(|own| out.is_empty() && is(own)) {
                Some(own) => own,
                None if is(self.empty) => "%",
                None if is_wild && is(self.wildcards[0]) => "*",
                None if is_wild && is(self.wildcards[1]) => ">",
                None => "",
            };
            out.push_str(whole);
            while let (Some(first), "") = (level.first(), whole) {
                let (byte, length) = self.escaped(level).map_or((*first, 1), |byte| (byte, 3));
                match is_in_token(byte) && byte != b'%' {
                    true => out.push(byte as char),
                    false => out.push_str(percent_encode_byte(byte)),
                }
                level = &level[length..];
            }
            out.push('.');
        }
        out.pop();
        out
    }

    /// The character at the start, if it is percent-encoded because this protocol lacks it.
    #[inline]
    fn escaped(&self, level: &[u8]) -> Option<u8> {
        let start = level.get(..3).filter(|start| start[0] == b'%')?;
        percent_decode(start)
            .next()
            .filter(|byte| self.lacks(*byte) && percent_encode_byte(*byte).as_bytes() == start)
    }

    /// Appends the name of a channel.
    #[inline]
    pub fn push(&self, channel: &str, out: &mut Vec<u8>) {
        if self.separator == b'.' && !channel.as_bytes().contains(&b'%') {
            return out.extend_from_slice(channel.as_bytes());
        }
        if channel.bytes().any(|byte| matches!(byte, b'%' | b'/' | b'+')) {
            return out.extend_from_slice(self.name(channel).as_bytes());
        }
        out.extend(channel.bytes().map(|byte| if byte == b'.' { self.separator } else { byte }));
    }

    /// The name of a channel. If no name leads to the channel, nothing is decoded: `%41` must not pass for `A`.
    pub fn name(&self, channel: &str) -> String {
        let write = |decodes: bool| {
            let mut out = Vec::new();
            for token in channel.split('.') {
                let bytes: Cow<'_, [u8]> = match token {
                    _ if !decodes => token.as_bytes().into(),
                    "%" => self.empty.as_bytes().into(),
                    _ => percent_decode(token.as_bytes()).into(),
                };
                for byte in bytes.iter() {
                    match self.lacks(*byte) {
                        true => out.extend_from_slice(percent_encode_byte(*byte).as_bytes()),
                        false => out.push(*byte),
                    }
                }
                out.push(self.separator);
            }
            out.pop();
            String::from_utf8(out).unwrap_or_default()
        };
        let is_right = |name: &String| {
            !name.is_empty() && name.chars().all(is_printable) && self.channel(name) == channel
        };
        Some(write(true)).filter(is_right).unwrap_or_else(|| write(false))
    }
}

/// The hub's name for a group. A name that it does not allow becomes a hash.
pub fn group(name: &str) -> Arc<str> {
    let hash =
        |_| Sha256::digest(name)[..16].iter().map(|byte| format!("{byte:02x}")).collect::<String>().into();
    client_str(name).map_or_else(hash, Arc::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn one_channel_has_a_name_in_each_protocol() {
        for (topic, channel, subject) in [
            ("home/kitchen/temp", "home.kitchen.temp", "home.kitchen.temp"),
            ("v1.2/living room", "v1%2E2.living%20room", "v1%2E2.living%20room"),
            ("/a//", "%.a.%.%", "%.a.%.%"),
            ("küche/50%", "k%C3%BCche.50%25", "küche.50%"),
            ("a%2Fb/c%2B", "a/b.c+", "a/b.c+"),
            ("$SRV/PING", "%24SRV.PING", "$SRV.PING"),
            ("$sys/client/opened", "$sys.client.opened", "$sys.client.opened"),
        ] {
            assert_eq!([TOPICS.channel(topic), SUBJECTS.channel(subject)], [channel; 2]);
            assert_eq!([TOPICS.name(channel), SUBJECTS.name(channel)], [topic, subject]);
        }
        assert_eq!(
            ["%41", "%24sys.x", "%", "%FF"].map(|channel| TOPICS.name(channel)),
            ["%41", "%24sys/x", "%", "%FF"]
        );
    }

    fn pushed(naming: &Naming, channel: &str) -> String {
        let mut out = Vec::new();
        naming.push(channel, &mut out);
        String::from_utf8(out).expect("names are UTF-8")
    }

    proptest! {
        #[test]
        fn a_topic_comes_back_as_it_was(topic in "([a/.%$*> ü😀]|%2F|%2E|%2f|%25|%00|\\$sys){1,12}") {
            prop_assert_eq!(&pushed(&TOPICS, &TOPICS.valid_channel(&topic).expect("a channel")), &topic);
        }

        #[test]
        fn a_subject_comes_back_as_it_was(tokens in prop::collection::vec("([a/+#%$*>ü]|%2F|%2E|%20|%25){1,4}", 1..4)) {
            let subject = tokens.join(".");
            prop_assert_eq!(&pushed(&SUBJECTS, &SUBJECTS.valid_channel(&subject).expect("a channel")), &subject);
        }

        #[test]
        fn no_channel_has_a_name_that_breaks_a_protocol(channel in "([a/+%]|%[0-2C][0-9A-F]|%85){1,6}") {
            for naming in [TOPICS, SUBJECTS] {
                let name = pushed(&naming, &channel);
                prop_assert!(!name.is_empty() && name.chars().all(is_printable) && !name.bytes().any(|byte| naming.lacks(byte)));
            }
        }
    }
}
