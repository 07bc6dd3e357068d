//! Validated names of clients, channels, patterns and services.
//!
//! `docs/reference/protocol.md` defines the grammars. Valid names contain no characters that need
//! escaping in JSON or text, so they are copied to the wire verbatim.

pub mod direct;
pub mod token;

use crate::protocol::error::{Code, ProtocolError};
use crate::protocol::limits::{
    MAX_CHANNEL_BYTES, MAX_CHANNEL_TOKENS, MAX_ENCODED_CHANNEL_BYTES, MAX_NAME_BYTES,
};
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use unicode_normalization::UnicodeNormalization;

/// The prefixes (first tokens) of system channels, which are reserved for the hub.
pub const SYSTEM_PREFIXES: [&str; 3] = ["$sys", "$inbox", "$dead"];

/// The durable system channel of the alerts that the hub opens about itself.
pub const HUB_ALERTS: &str = "$sys.alerts";

/// The prefix of generated client names.
pub const ANONYMOUS_PREFIX: &str = "anon-";

/// The sender of the hub's own messages. It is not a valid name for a client or an account.
pub const HUB_SENDER: &str = "$hub";

/// The sender of a message in which the hub repeats a client's text, if it cannot use that client's
/// name. It is not a valid name for a client or an account.
pub const RELAY_SENDER: &str = "$relay";

/// The display name of [`HUB_SENDER`].
pub const HUB_DISPLAY_NAME: &str = "Hubbub";

/// Returns the display name of a sender or a channel. That is the name itself, except for the hub's
/// own senders and [`HUB_ALERTS`].
pub fn display_name(name: &str) -> &str {
    match name {
        HUB_SENDER => HUB_DISPLAY_NAME,
        // The holder of a ping URL chooses the message's text, so it must not appear to come from
        // the hub.
        RELAY_SENDER => "a monitored job",
        HUB_ALERTS => "Hub health",
        _ if direct::is_questions_channel(name) => "Questions for you",
        _ => name,
    }
}

macro_rules! name_type {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Returns the name as a string slice.
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// Returns a clone of the underlying `Arc`.
            pub fn shared(&self) -> Arc<str> {
                self.0.clone()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }
    };
}

name_type! {
    /// A client's name: 1 to 32 characters from `A-Z a-z 0-9 _ - . [ ] { } ^ |`, starting with a
    /// letter, digit or `_`.
    ClientName
}
name_type! {
    /// A literal channel name: [tokens](token) separated by `.`. A leading `$` marks a system
    /// channel.
    ChannelName
}
name_type! {
    /// A subscription pattern: a channel name in which a whole token may be `*` (any one token) or,
    /// at the end, `>` (one or more tokens).
    Pattern
}

impl ClientName {
    /// Parses a client name. Fails with `bad-name` if it is invalid.
    pub fn parse(text: &str) -> Result<Self, ProtocolError> {
        Ok(ClientName(validate_client_name(text)?.into()))
    }

    /// Returns [`HUB_SENDER`], which [`ClientName::parse`] rejects.
    pub fn hub() -> Self {
        ClientName(HUB_SENDER.into())
    }

    /// Returns [`RELAY_SENDER`], which [`ClientName::parse`] rejects.
    pub fn relay() -> Self {
        ClientName(RELAY_SENDER.into())
    }

    /// Returns the case-folded name, for use as a lookup key. Does not allocate if the name is
    /// already in lower case.
    pub fn folded(&self) -> Arc<str> {
        if self.0.bytes().any(|b| b.is_ascii_uppercase()) {
            fold_case(&self.0).into()
        } else {
            self.0.clone()
        }
    }
}

/// Case-folds a client name. Client names are ASCII, so ASCII folding suffices.
pub fn fold_case(name: &str) -> Box<str> {
    name.to_ascii_lowercase().into_boxed_str()
}

/// Validates the sender of a published message: a client's name, [`HUB_SENDER`] or
/// [`RELAY_SENDER`]. Fails with `bad-name`.
pub fn validate_sender(text: &str) -> Result<&str, ProtocolError> {
    if text == HUB_SENDER || text == RELAY_SENDER {
        return Ok(text);
    }
    validate_client_name(text)
}

/// Validates a client or group name without allocating. Fails with `bad-name`.
pub fn validate_client_name(text: &str) -> Result<&str, ProtocolError> {
    const RULE: &str = "a name must be 1 to 32 characters from A-Z a-z 0-9 _ - . [ ] { } ^ | and \
                        start with a letter, a digit or _";
    let bytes = text.as_bytes();
    let is_allowed = |b: &u8| b.is_ascii_alphanumeric() || b"_-.[]{}^|".contains(b);
    let is_valid = bytes.len() <= MAX_NAME_BYTES
        && bytes
            .first()
            .is_some_and(|b| b.is_ascii_alphanumeric() || *b == b'_')
        && bytes.iter().all(is_allowed);
    if !is_valid {
        let message = format!("{}: {RULE}", quote(text));
        return Err(ProtocolError::new(Code::BadName, message));
    }
    Ok(text)
}

/// Returns the candidate closest to `input` by edit distance, if it is close enough to be a typo.
/// Ignores case and treats `_` as `-`.
pub fn closest_match<'a>(
    input: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    /// Bounds the cost of computing edit distances.
    const MAX_INPUT_LEN: usize = 40;
    if input.len() > MAX_INPUT_LEN {
        return None;
    }

    // Allow one edit per three characters.
    let max_distance = 1.max(input.chars().count().min(12) / 3);
    let normalize = |word: &str| word.to_ascii_lowercase().replace('_', "-");
    let input = normalize(input);
    let distances = candidates
        .into_iter()
        .map(|word| (strsim::osa_distance(&input, &normalize(word)), word));
    let closest = distances
        .filter(|(distance, _)| *distance <= max_distance)
        .min_by_key(|(distance, _)| *distance);
    closest.map(|(_, word)| word)
}

/// Quotes and escapes `text` for an error message, truncating it after 40 characters.
pub fn quote(text: &str) -> String {
    const MAX_CHARS: usize = 40;
    let mut out = String::with_capacity(text.len().min(MAX_CHARS) + 3);
    out.push('"');
    for (index, ch) in text.chars().enumerate() {
        if index == MAX_CHARS {
            out.push('…');
            break;
        }
        match ch {
            '"' => out.push_str("\\\""),
            c if crate::encoding::escape::needs_escape(c) => out.extend(c.escape_unicode()),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

impl ChannelName {
    /// Parses a literal channel name, stripping an IRC-style leading `#`. Fails with `bad-channel`
    /// if it is invalid.
    pub fn parse(text: &str) -> Result<Self, ProtocolError> {
        validate_channel_name(text).map(|s| ChannelName(s.into()))
    }
}

/// Returns `true` if `text` starts with `prefix`.
///
/// Unlike [`str::starts_with`], this is inlined across codegen units, so comparing with a constant
/// takes a few instructions instead of two calls.
#[inline]
pub fn has_prefix(text: &str, prefix: &[u8]) -> bool {
    text.len() >= prefix.len() && text.as_bytes()[..prefix.len()] == *prefix
}

/// Removes the optional `#` that may precede a channel name or pattern.
#[inline]
pub fn strip_hash(name: &str) -> &str {
    if has_prefix(name, b"#") {
        &name[1..]
    } else {
        name
    }
}

/// Returns `true` if `name` looks like an MQTT topic or topic filter, such as `home/+/temperature`.
///
/// A leading `#` or one of the hub's own wildcards marks a name as a channel or pattern instead.
pub fn is_topic(name: &str) -> bool {
    name == "#" || name.contains('/') && !name.starts_with('#') && !name.contains(['*', '>'])
}

/// Spells a channel or a pattern so that it is not taken for an MQTT topic.
pub fn literal(channel: &str) -> String {
    if channel.contains('/') || channel.starts_with('#') {
        format!("#{channel}")
    } else {
        channel.to_owned()
    }
}

/// Returns `true` if `channel` is reserved for the hub, such as `$sys…`, `$inbox…` or `$dead…`.
#[inline]
pub fn is_system_channel(channel: &str) -> bool {
    has_prefix(channel, b"$")
}

/// Returns `true` for a system channel that has alerts. Nobody may publish there, and its readers
/// respond to them.
pub fn is_system_alert_channel(channel: &str) -> bool {
    channel == HUB_ALERTS || direct::is_questions_channel(channel)
}

/// Returns `true` if `channel` is a reply subject generated by a NATS client library.
#[inline]
pub fn is_nats_inbox(channel: &str) -> bool {
    has_prefix(channel, b"_INBOX.")
}

/// Returns `true` if `channel` is an inbox (a channel on which one client receives replies), in
/// either the native or the NATS form.
#[inline]
pub fn is_inbox(channel: &str) -> bool {
    has_prefix(channel, b"$inbox.") || is_nats_inbox(channel)
}

/// Returns `true` if `channel` holds a consumer group's dead letters (jobs that are no longer
/// retried).
pub fn is_dead_letter_channel(channel: &str) -> bool {
    channel.starts_with("$dead.")
}

/// Returns `true` if `name` is a system channel whose messages are not forwarded to other servers.
pub fn is_server_local(name: &str) -> bool {
    is_system_channel(name)
        && name != HUB_ALERTS
        && !is_inbox(name)
        && !is_dead_letter_channel(name)
        && !direct::is_personal_channel(name)
}

/// Validates a literal channel name like [`ChannelName::parse`], but borrows the result.
pub fn validate_channel_name(text: &str) -> Result<&str, ProtocolError> {
    let name = strip_hash(text);
    check_tokens(name, false).map_err(|reason| bad_channel(text, reason))?;
    Ok(name)
}

impl AsRef<Pattern> for Pattern {
    fn as_ref(&self) -> &Pattern {
        self
    }
}

impl serde::Serialize for Pattern {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> serde::Deserialize<'de> for Pattern {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Pattern, D::Error> {
        Pattern::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

impl Pattern {
    /// Parses a pattern, stripping an IRC-style leading `#`. Fails with `bad-channel` if it is
    /// invalid.
    pub fn parse(text: &str) -> Result<Self, ProtocolError> {
        let name = strip_hash(text);
        check_tokens(name, true).map_err(|reason| bad_channel(text, reason))?;
        Ok(Pattern(name.into()))
    }

    /// Returns `true` if any token is a wildcard.
    pub fn has_wildcards(&self) -> bool {
        self.0.split('.').any(is_wildcard)
    }

    /// Returns the text before the first wildcard. All matching channels share this prefix, so they
    /// sort adjacently.
    pub fn literal_prefix(&self) -> &str {
        self.0.split(['*', '>']).next().unwrap_or_default()
    }

    /// Converts the pattern to a channel name, or returns `None` if it has wildcards.
    pub fn to_channel(&self) -> Option<ChannelName> {
        (!self.has_wildcards()).then(|| ChannelName(self.0.clone()))
    }

    /// Returns `true` if the pattern matches `channel`. A leading wildcard does not match system
    /// channels (`$…`) or NATS inboxes (`_INBOX.…`).
    pub fn matches(&self, channel: &str) -> bool {
        if is_system_channel(channel) && !is_system_channel(&self.0)
            || is_nats_inbox(channel) && !is_nats_inbox(&self.0)
        {
            return false;
        }
        let mut tokens = channel.split('.');
        for expected in self.0.split('.') {
            match (expected, tokens.next()) {
                (">", Some(_)) => return true,
                (_, None) => return false,
                ("*", Some(_)) => {}
                (expected, Some(token)) if expected == token => {}
                _ => return false,
            }
        }
        tokens.next().is_none()
    }
}

/// Compares the sets of channels that two patterns match.
///
/// Returns `Some(true)` if `first` matches every channel that `second` matches, `Some(false)` if it
/// matches only some of them, and `None` if it matches none. Unlike in [`Pattern::matches`], a
/// leading wildcard includes NATS inboxes, so that an access rule for `>` permits request-reply.
pub fn overlap(first: &str, second: &str) -> Option<bool> {
    // A leading wildcard does not match system channels.
    if is_system_channel(first) != is_system_channel(second) {
        return None;
    }

    let mut a = first.split('.');
    let mut b = second.split('.');
    let mut covers = true;
    loop {
        match (a.next(), b.next()) {
            (None, None) => return Some(covers),
            (Some(">"), Some(_)) => return Some(covers),
            (Some(_), Some(">")) => return Some(false),
            (Some("*"), Some(_)) => {}
            (Some(_), Some("*")) => covers = false,
            (Some(x), Some(y)) if x == y && !is_wildcard(x) => {}
            _ => return None,
        }
    }
}

fn bad_channel(text: &str, reason: Cow<'static, str>) -> ProtocolError {
    // Errors are logged, so this one must not quote the secret.
    if direct::is_private_topic(strip_hash(text)) {
        return ProtocolError::new(Code::BadChannel, reason);
    }
    let reason = if text == "#" {
        "# is an MQTT wildcard; use > instead".into()
    } else {
        reason
    };
    ProtocolError::new(Code::BadChannel, format!("{}: {reason}", quote(text)))
}

// Byte classes, so that validating an ASCII channel name costs one table lookup per byte.
const PLAIN: u8 = 1;
const DOT: u8 = 2;
const WILDCARD: u8 = 3;
/// A byte that is valid only in some contexts. [`check_canonical`] checks the context.
const CONTEXTUAL: u8 = 4;
const BYTE_CLASSES: [u8; 256] = {
    let mut table = [0u8; 256];
    let mut byte = 0;
    while byte < 256 {
        table[byte] = match byte as u8 {
            b'.' => DOT,
            b'*' | b'>' => WILDCARD,
            b' ' | b'%' | 0x80.. => CONTEXTUAL,
            b'$' => PLAIN,
            other if token::is_plain(other) => PLAIN,
            _ => 0,
        };
        byte += 1;
    }
    table
};

const BAD_LENGTH: &str = "a channel name must not be empty, or longer than 1 KiB";

fn check_tokens(name: &str, allow_wildcards: bool) -> Result<(), Cow<'static, str>> {
    let bytes = name.as_bytes();
    if bytes.is_empty() || bytes.len() > MAX_ENCODED_CHANNEL_BYTES {
        return Err(BAD_LENGTH.into());
    }
    if direct::is_private_topic(name) {
        return Err(
            "this is a private topic, which only the ntfy app can read; name a channel".into(),
        );
    }

    let mut token_count = 1;
    let mut token_len = 0;
    let mut is_wildcard_token = false;
    let mut is_plain = true;
    for (at, &byte) in bytes.iter().enumerate() {
        match BYTE_CLASSES[byte as usize] {
            PLAIN if !is_wildcard_token => token_len += 1,
            CONTEXTUAL if !is_wildcard_token => (token_len, is_plain) = (token_len + 1, false),
            DOT => {
                if token_len == 0 {
                    return Err("a token between dots must not be empty".into());
                }
                (token_count, token_len, is_wildcard_token) = (token_count + 1, 0, false);
            }
            WILDCARD if !allow_wildcards => {
                return Err(
                    "wildcards are allowed only in subscriptions; specify a single channel".into(),
                );
            }
            WILDCARD if token_len == 0 => {
                if byte == b'>' && at + 1 != bytes.len() {
                    return Err("> is allowed only at the end".into());
                }
                (token_len, is_wildcard_token) = (1, true);
            }
            PLAIN | CONTEXTUAL | WILDCARD => {
                return Err("a wildcard (* or >) must be a whole token".into());
            }
            _ if name.ends_with("/#") => {
                return Err("MQTT wildcards are not valid here; write a/+/# as a.*.>".into());
            }
            _ => {
                return Err(format!(
                    "write {:?} as %{byte:02X} in a channel name",
                    char::from(byte)
                )
                .into());
            }
        }
    }

    if token_len == 0 {
        return Err("a token between dots must not be empty".into());
    }
    if token_count > MAX_CHANNEL_TOKENS {
        return Err("a channel name may have at most 32 tokens".into());
    }
    if name == "$" {
        return Err("a leading $ is reserved for system channels, such as $sys".into());
    }

    let decoded_len = if is_plain {
        bytes.len()
    } else {
        check_canonical(name)?
    };
    if decoded_len > MAX_CHANNEL_BYTES {
        return Err(BAD_LENGTH.into());
    }
    Ok(())
}

/// Checks that every token is canonically encoded. Returns the decoded length of the name in bytes.
fn check_canonical(name: &str) -> Result<usize, Cow<'static, str>> {
    let mut decoded_len = 0;
    let mut canonical = String::new();
    for (index, raw) in name.split('.').enumerate() {
        let text = token::decode(raw)
            .ok_or("the percent-encoded bytes in a channel name must be UTF-8")?;
        decoded_len += text.len() + usize::from(index > 0);
        if is_wildcard(raw) {
            continue;
        }

        let must_escape_dollar = index == 0 && !is_system_channel(name);
        if must_escape_dollar && SYSTEM_PREFIXES.contains(&&*text) {
            return Err(format!("write {text} without an escape").into());
        }
        canonical.clear();
        token::encode(&text, must_escape_dollar, &mut canonical);
        if canonical != raw {
            let composed: String = raw.nfc().collect();
            if composed != raw {
                return Err("a channel name must be in Unicode Normalization Form C (NFC)".into());
            }
            return Err(
                format!("non-canonical channel name; write this token as \"{canonical}\"").into(),
            );
        }
    }
    Ok(decoded_len)
}

fn is_wildcard(token: &str) -> bool {
    token == "*" || token == ">"
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn closest_match_tolerates_typos() {
        let suggest = |input: &str| closest_match(input, ["max-queue", "max-line", "name"]);
        assert_eq!(suggest("max_queue"), Some("max-queue"));
        assert_eq!(suggest("Max-qeue"), Some("max-queue"));
        assert_eq!(suggest("nmae"), Some("name"));
        assert_eq!(
            (suggest("cluster"), suggest(&"name".repeat(100))),
            (None, None)
        );
    }

    #[test]
    fn client_name_grammar() {
        for valid in ["a", "bob", "_x", "9", "a.b-c[d]{e}^f|g", &"n".repeat(32)] {
            assert_eq!(
                ClientName::parse(valid).map(|n| n.to_string()),
                Ok(valid.to_string())
            );
        }
        for invalid in [
            "",
            "-a",
            ".a",
            "a b",
            "bob\u{7}",
            "bøb",
            &"n".repeat(33),
            "a@b",
            "a*",
        ] {
            let error = ClientName::parse(invalid).expect_err(invalid);
            assert_eq!(error.code, Code::BadName);
            assert!(error.message.contains("1 to 32"), "{error}");
        }
    }

    #[test]
    fn channel_name_grammar() {
        let long = "ü".repeat(512);
        let deep = vec!["t"; 32].join(".");
        let dotted = "a%2E".repeat(512);
        for valid in [
            "ops",
            "#ops",
            "A_-+=@:/~.9",
            "$sys.client.opened",
            "运维.告警",
            "a b.$state",
            "%.a",
            &long,
            &deep,
            &dotted,
        ] {
            assert!(validate_channel_name(valid).is_ok(), "{valid}");
        }
        assert_eq!(validate_channel_name("#ops"), Ok("ops"));
        let long = long + "a";
        let deep = deep + ".t";
        for invalid in [
            "", "#", ".", "a.", ".a", "a..b", "a,b", "a\"b", "a*", "*", ">", "a.>", "$", "##a",
            &long, &deep,
        ] {
            assert_eq!(
                validate_channel_name(invalid).expect_err(invalid).code,
                Code::BadChannel
            );
        }
    }

    #[test]
    fn non_canonical_name_is_rejected_with_hint() {
        for (name, hint) in [
            ("b%C3%BCro", "\"büro\""),
            ("%6Fps", "\"ops\""),
            ("a%20b", "\"a b\""),
            ("v1%2e2", "\"v1%2E2\""),
            ("50%25", "\"50%\""),
            ("ops ", "\"ops%20\""),
            ("o\u{200b}ps", "\"o%E2%80%8Bps\""),
            ("a\u{202e}", "\"a%E2%80%AE\""),
            ("%24sys.x", "$sys"),
            ("bu\u{308}ro", "NFC"),
            ("%FF", "UTF-8"),
        ] {
            let error = validate_channel_name(name).expect_err(name);
            assert!(error.message.contains(hint), "{error}");
        }
    }

    #[test]
    fn pattern_grammar() {
        for valid in ["*", ">", "a.*", "a.>", "*.b.>", "$sys.>", "#a.*"] {
            assert!(
                Pattern::parse(valid).is_ok_and(|p| p.has_wildcards()),
                "{valid}"
            );
        }
        for invalid in ["a*", "*a", ">.a", "a.>b", "**", "a.>.b", "*>"] {
            assert_eq!(
                Pattern::parse(invalid).expect_err(invalid).code,
                Code::BadChannel
            );
        }
    }

    #[test]
    fn wildcards_match_whole_tokens() {
        let matches = |p: &str, c: &str| Pattern::parse(p).expect(p).matches(c);
        assert!(matches("a.*", "a.b") && !matches("a.*", "a") && !matches("a.*", "a.b.c"));
        assert!(matches("a.>", "a.b") && matches("a.>", "a.b.c") && !matches("a.>", "a"));
        assert!(matches("*.b", "a.b") && matches(">", "a") && matches("a", "a"));
        assert!(!matches(">", "$sys.client.opened") && matches("$sys.>", "$sys.client.opened"));
    }

    proptest! {
        /// Checks `overlap` by matching both patterns against every channel of up to five tokens.
        #[test]
        fn overlap_agrees_with_brute_force(
            a in "[ab*](\\.[ab*]){0,2}(\\.>)?|>", b in "[ab*](\\.[ab*]){0,2}(\\.>)?|>"
        ) {
            // Each base-4 digit of `n` selects a token. `-` pads the end of a shorter name.
            let channels: Vec<String> = (0..4_usize.pow(5))
                .map(|n| {
                    (0..5).map(|at| b"abc-"[n >> (2 * at) & 3] as char).collect::<String>()
                })
                .map(|padded| padded.trim_end_matches('-').to_owned())
                .filter(|letters| !letters.is_empty() && !letters.contains('-'))
                .map(|letters| letters.chars().map(String::from).collect::<Vec<_>>().join("."))
                .collect();
            let covered = |pattern: &str| -> std::collections::HashSet<&String> {
                let pattern = Pattern::parse(pattern).expect("a pattern");
                channels.iter().filter(|channel| pattern.matches(channel)).collect()
            };
            let in_a = covered(&a);
            let in_b = covered(&b);
            let expected = if in_b.is_subset(&in_a) {
                Some(true)
            } else {
                (!in_a.is_disjoint(&in_b)).then_some(false)
            };
            prop_assert_eq!(overlap(&a, &b), expected);
        }

        #[test]
        fn accepted_names_need_no_escaping(text in "\\PC{0,40}|[a-c$.*>#]{0,12}") {
            if let Ok(name) = ClientName::parse(&text) {
                let is_safe = |b: u8| b.is_ascii_graphic() && b != b'"' && b != b'\\';
                prop_assert!(name.as_str().bytes().all(is_safe));
            }
            if let Ok(name) = ChannelName::parse(&text) {
                prop_assert!(!name.as_str().contains(['"', '\\']));
                let escaped = crate::encoding::escape::escape_text(name.as_str());
                prop_assert_eq!(escaped, name.as_str());
                // A literal name is a pattern that matches only itself.
                let pattern = Pattern::parse(&text).expect("a channel is a pattern");
                prop_assert!(!pattern.has_wildcards() && pattern.matches(name.as_str()));
            }
        }
    }
}
