//! Names of clients, channels, patterns and services. They are parsed once and valid from then on.
//!
//! `docs/protocol.md` defines the grammars. All allowed characters are printable ASCII that neither JSON nor the
//! text encoding escapes, so a valid name is copied to the wire unchanged.

use crate::limits::{MAX_CHANNEL_BYTES, MAX_CHANNEL_TOKENS, MAX_NAME_BYTES};
use crate::refusal::{Code, Refusal};
use std::fmt;
use std::sync::Arc;

macro_rules! name_type {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(Arc<str>);

        impl $name {
            /// The name as it is written.
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// The shared string behind the name.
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
    /// A client's name: 1–32 of `A-Z a-z 0-9 _ - . [ ] { } ^ |`, starting with a letter, digit or `_`.
    ClientName
}
name_type! {
    /// A literal channel: tokens of `A-Z a-z 0-9 _ - + = @ : / ~ %` separated by `.`; the first token
    /// may start with `$`, which marks the hub's own channels.
    ChannelName
}
name_type! {
    /// What a client subscribes to: a channel name in which whole tokens may be `*` (any one token) or, at the end,
    /// `>` (one or more tokens).
    Pattern
}

impl ClientName {
    /// Checks a name against the grammar.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        check_client_name(text)?;
        Ok(ClientName(text.into()))
    }

    /// The case-folded name, which is the key in tables. Most names are lower case already and are not copied.
    pub fn folded(&self) -> Arc<str> {
        if self.0.bytes().any(|b| b.is_ascii_uppercase()) {
            fold(&self.0).into()
        } else {
            self.0.clone()
        }
    }
}

/// A case-folded client name. The grammar is ASCII, so ASCII folding is exact.
pub fn fold(name: &str) -> Box<str> {
    name.to_ascii_lowercase().into_boxed_str()
}

/// Checks the name of a client or group without allocating, for names that are only passed on.
pub fn client_str(text: &str) -> Result<&str, Refusal> {
    check_client_name(text).map(|()| text)
}

fn check_client_name(text: &str) -> Result<(), Refusal> {
    const RULE: &str =
        "a name is 1 to 32 of A-Z a-z 0-9 _ - . [ ] { } ^ | and starts with a letter, a digit or _";
    let bytes = text.as_bytes();
    let body = |b: &u8| b.is_ascii_alphanumeric() || b"_-.[]{}^|".contains(b);
    let good = bytes.len() <= MAX_NAME_BYTES
        && bytes.first().is_some_and(|b| b.is_ascii_alphanumeric() || *b == b'_')
        && bytes.iter().all(body);
    if good {
        Ok(())
    } else {
        Err(Refusal::new(Code::BadName, format!("{}: {RULE}", quote(text))))
    }
}

/// The word that was probably meant, if one is close enough. Ignores case, and treats `_` as `-`.
pub fn nearest<'a>(wrong: &str, words: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    /// A longer word is no typo, and comparing it would cost too much.
    const LONGEST: usize = 40;
    if wrong.len() > LONGEST {
        return None;
    }
    // A guess: one typo per three letters.
    let near = 1.max(wrong.chars().count().min(12) / 3);
    let folded = |word: &str| word.to_ascii_lowercase().replace('_', "-");
    let wrong = folded(wrong);
    let distances = words.into_iter().map(|word| (strsim::osa_distance(&wrong, &folded(word)), word));
    let nearest = distances.filter(|(distance, _)| *distance <= near).min_by_key(|(distance, _)| *distance);
    nearest.map(|(_, word)| word)
}

/// Quotes a text for an error message: escaped, and cut if it is long.
pub fn quote(text: &str) -> String {
    const SHOWN: usize = 40;
    let mut out = String::with_capacity(text.len().min(SHOWN) + 3);
    out.push('"');
    for (shown, ch) in text.chars().enumerate() {
        if shown == SHOWN {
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
    /// Checks a literal channel name, without IRC's leading `#`.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        channel_str(text).map(|s| ChannelName(s.into()))
    }
}

/// Whether a channel belongs to the hub: `$sys…`, `$inbox…`, `$dead…`.
pub fn is_hubs_own(channel: &str) -> bool {
    channel.starts_with('$')
}

/// Whether a channel is where the libraries of NATS expect replies. Each reply has another one, so they are not counted.
fn is_for_replies(channel: &str) -> bool {
    channel.starts_with("_INBOX.")
}

/// Whether a channel is in some client's inbox.
pub fn is_inbox(channel: &str) -> bool {
    channel.starts_with("$inbox.") || is_for_replies(channel)
}

/// Whether a channel has the messages that a group could not do.
pub fn is_dead(channel: &str) -> bool {
    channel.starts_with("$dead.")
}

/// Checks a literal channel name without allocating, for the hot path.
pub fn channel_str(text: &str) -> Result<&str, Refusal> {
    let name = text.strip_prefix('#').unwrap_or(text);
    check_tokens(name, false).map_err(|why| bad_channel(text, why))?;
    Ok(name)
}

impl Pattern {
    /// Checks a pattern, without IRC's leading `#`.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        let name = text.strip_prefix('#').unwrap_or(text);
        check_tokens(name, true).map_err(|why| bad_channel(text, why))?;
        Ok(Pattern(name.into()))
    }

    /// Whether any token is a wildcard.
    pub fn is_wild(&self) -> bool {
        self.0.split('.').any(|t| t == "*" || t == ">")
    }

    /// The pattern as a channel name; `None` if it has wildcards.
    pub fn to_channel(&self) -> Option<ChannelName> {
        (!self.is_wild()).then(|| ChannelName(self.0.clone()))
    }

    /// Whether the pattern covers a channel. A leading wildcard does not cover the hub's own channels (`$…`): they
    /// must be named.
    pub fn matches(&self, channel: &str) -> bool {
        if is_hubs_own(channel) && !is_hubs_own(&self.0) {
            return false;
        }
        let mut tokens = channel.split('.');
        for want in self.0.split('.') {
            match (want, tokens.next()) {
                (">", Some(_)) => return true,
                (_, None) => return false,
                ("*", Some(_)) => {}
                (want, Some(token)) if want == token => {}
                _ => return false,
            }
        }
        tokens.next().is_none()
    }
}

/// How much two patterns have in common: `Some(true)` if the first covers everything that the second does,
/// `Some(false)` if some channel is covered by both, and `None` if there is none.
pub fn overlap(first: &str, second: &str) -> Option<bool> {
    let is_wild = |token: &str| token == "*" || token == ">";
    // A leading wildcard does not cover the hub's own channels.
    if is_hubs_own(first) != is_hubs_own(second) {
        return None;
    }
    let (mut a, mut b) = (first.split('.'), second.split('.'));
    let mut covers = true;
    loop {
        match (a.next(), b.next()) {
            (None, None) => return Some(covers),
            (Some(">"), Some(_)) => return Some(covers),
            (Some(_), Some(">")) => return Some(false),
            (Some("*"), Some(_)) => {}
            (Some(_), Some("*")) => covers = false,
            (Some(x), Some(y)) if x == y && !is_wild(x) => {}
            _ => return None,
        }
    }
}

fn bad_channel(text: &str, why: &str) -> Refusal {
    Refusal::new(Code::BadChannel, format!("{}: {why}", quote(text)))
}

/// Classes of bytes in a channel name, so that checking costs one table look-up per byte.
const BODY: u8 = 1;
const DOT: u8 = 2;
const WILD: u8 = 3;
const DOLLAR: u8 = 4;
const CLASS: [u8; 256] = {
    let mut table = [0u8; 256];
    let mut b = 0;
    while b < 128 {
        let c = b as u8;
        if c.is_ascii_alphanumeric()
            || matches!(c, b'_' | b'-' | b'+' | b'=' | b'@' | b':' | b'/' | b'~' | b'%')
        {
            table[b] = BODY;
        }
        b += 1;
    }
    table[b'.' as usize] = DOT;
    table[b'*' as usize] = WILD;
    table[b'>' as usize] = WILD;
    table[b'$' as usize] = DOLLAR;
    table
};

/// Whether a token of a channel name may have this byte.
#[inline]
pub fn is_in_token(byte: u8) -> bool {
    CLASS[byte as usize] == BODY
}

fn check_tokens(name: &str, wild_allowed: bool) -> Result<(), &'static str> {
    let bytes = name.as_bytes();
    if bytes.is_empty() || bytes.len() > MAX_CHANNEL_BYTES {
        return Err("a channel name has 1 to 200 bytes");
    }
    let (mut tokens, mut length, mut wild_token) = (1, 0, false);
    for (at, &byte) in bytes.iter().enumerate() {
        match CLASS[byte as usize] {
            BODY if !wild_token => length += 1,
            DOLLAR if at == 0 && bytes.len() > 1 => length += 1,
            DOT => {
                if length == 0 {
                    return Err("a token between dots must not be empty");
                }
                (tokens, length, wild_token) = (tokens + 1, 0, false);
            }
            WILD if !wild_allowed => {
                return Err("only a subscription may have wildcards; name one channel here");
            }
            WILD if length == 0 => {
                if byte == b'>' && at + 1 != bytes.len() {
                    return Err("> is allowed only at the end");
                }
                (length, wild_token) = (1, true);
            }
            BODY | WILD => return Err("* and > are wildcards only as whole tokens"),
            DOLLAR => return Err("$ is allowed only at the start of the hub's own channels"),
            _ if name.ends_with("/#") => return Err("that is how MQTT writes it; a/+/# is a.*.> here"),
            _ => return Err("a channel name is tokens of A-Z a-z 0-9 _ - + = @ : / ~ % separated by dots"),
        }
    }
    if length == 0 {
        return Err("a token between dots must not be empty");
    }
    if tokens > MAX_CHANNEL_TOKENS {
        return Err("a channel name has at most 16 tokens");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_word() {
        let meant = |wrong: &str| nearest(wrong, ["max-queue", "max-line", "name"]);
        assert_eq!(meant("max_queue"), Some("max-queue"));
        assert_eq!(meant("Max-qeue"), Some("max-queue"));
        assert_eq!(meant("nmae"), Some("name"));
        assert_eq!((meant("cluster"), meant(&"name".repeat(100))), (None, None));
    }
    use proptest::prelude::*;

    #[test]
    fn client_names_follow_the_grammar() {
        for good in ["a", "bob", "_x", "9", "a.b-c[d]{e}^f|g", &"n".repeat(32)] {
            assert_eq!(ClientName::parse(good).map(|n| n.to_string()), Ok(good.to_string()));
        }
        for bad in ["", "-a", ".a", "a b", "bob\u{7}", "bøb", &"n".repeat(33), "a@b", "a*"] {
            let refusal = ClientName::parse(bad).expect_err(bad);
            assert_eq!(refusal.code, Code::BadName);
            assert!(refusal.message.contains("1 to 32"), "{refusal}");
        }
    }

    #[test]
    fn channels_follow_the_grammar() {
        for good in ["ops", "#ops", "a.b.c", "A_-+=@:/~.9", "$sys.client.opened", &"c".repeat(200)] {
            assert!(channel_str(good).is_ok(), "{good}");
        }
        assert_eq!(channel_str("#ops"), Ok("ops"));
        let deep = vec!["t"; 17].join(".");
        for bad in
            ["", "#", ".", "a.", ".a", "a..b", "a b", "a*", "*", ">", "a.>", "a$b", "$", "ø", "##a", &deep]
        {
            assert_eq!(channel_str(bad).expect_err(bad).code, Code::BadChannel);
        }
    }

    #[test]
    fn patterns_follow_the_grammar() {
        for good in ["*", ">", "a.*", "a.>", "*.b.>", "$sys.>", "#a.*"] {
            assert!(Pattern::parse(good).is_ok_and(|p| p.is_wild()), "{good}");
        }
        for bad in ["a*", "*a", ">.a", "a.>b", "**", "a.>.b", "*>"] {
            assert_eq!(Pattern::parse(bad).expect_err(bad).code, Code::BadChannel);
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
        /// Against all channels of up to three tokens.
        #[test]
        fn patterns_overlap_where_a_channel_is_in_both(
            a in "[ab*](\\.[ab*]){0,2}(\\.>)?|>", b in "[ab*](\\.[ab*]){0,2}(\\.>)?|>"
        ) {
            let channels: Vec<String> = (0..4_usize.pow(5))
                .map(|n| (0..5).map(|at| "abc-".as_bytes()[n >> (2 * at) & 3] as char).collect::<String>())
                .filter(|tokens| !tokens.trim_end_matches('-').is_empty() && !tokens.trim_end_matches('-').contains('-'))
                .map(|tokens| tokens.trim_end_matches('-').split("").filter(|t| !t.is_empty()).collect::<Vec<_>>().join("."))
                .collect();
            let covered = |pattern: &str| -> std::collections::HashSet<&String> {
                let pattern = Pattern::parse(pattern).expect("a pattern");
                channels.iter().filter(|channel| pattern.matches(channel)).collect()
            };
            let (in_a, in_b) = (covered(&a), covered(&b));
            let wanted = if in_b.is_subset(&in_a) { Some(true) } else { (!in_a.is_disjoint(&in_b)).then_some(false) };
            prop_assert_eq!(overlap(&a, &b), wanted);
        }

        #[test]
        fn no_text_panics_and_what_is_accepted_is_plain(text in "\\PC{0,40}|[a-c$.*>#]{0,12}") {
            if let Ok(name) = ClientName::parse(&text) {
                prop_assert!(name.as_str().bytes().all(|b| b.is_ascii_graphic() && b != b'"' && b != b'\\'));
            }
            if let Ok(name) = ChannelName::parse(&text) {
                prop_assert!(name.as_str().bytes().all(|b| b.is_ascii_graphic() && b != b'"' && b != b'\\'));
                // A literal name is a pattern that matches only itself.
                let pattern = Pattern::parse(&text).expect("a channel is a pattern");
                prop_assert!(!pattern.is_wild() && pattern.matches(name.as_str()));
            }
        }
    }
}
