//! The query language, and the check that decides whether a text matches.

use super::terms::Term;
use super::words::{self, FIELD_END, Word, ZERO_WIDTH_SPACE};
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_SEARCH_WORDS;
use unicode_normalization::char::is_combining_mark;

/// The maximum number of terms of whole words that are looked up. More would hardly reduce the
/// candidates.
const MAX_REQUIRED_TERMS: usize = 64;
/// The maximum number of prefixes that are looked up. Each has a whole block of terms.
const MAX_REQUIRED_PREFIXES: usize = 4;

/// A parsed query. A text matches if it contains every phrase, which is a sequence of adjacent
/// words. There is at least one.
#[derive(Debug, Clone)]
pub struct Phrases(Vec<Vec<QueryWord>>);

impl Phrases {
    /// Splits `text` into phrases at whitespace, except between a pair of double quotes. A word
    /// that is followed by a single `*` is a prefix, also if a closing quote stands between them.
    /// So is a [plain word](QueryWord::is_plain) outside quotes.
    ///
    /// # Errors
    ///
    /// `bad-argument` if there is no word or a `*` precedes one, and `too-many` above
    /// [`MAX_SEARCH_WORDS`].
    pub fn parse(text: &str) -> Result<Phrases, ProtocolError> {
        let mut folded = String::new();
        words::fold(text, &mut folded);
        if words::split(&folded).count() > MAX_SEARCH_WORDS {
            let message = format!("a search can have at most {MAX_SEARCH_WORDS} words");
            return Err(ProtocolError::new(Code::TooMany, message));
        }

        let quotes = folded.matches('"').count();
        let mut phrases = Vec::new();
        let mut parts = folded.split('"').enumerate().peekable();
        while let Some((index, part)) = parts.next() {
            let is_quoted = index % 2 == 1 && index < quotes;
            let mut part = part.to_owned();
            if is_quoted && parts.peek().is_some_and(|(_, next)| next.starts_with('*')) {
                part.push('*');
            } else if !is_quoted && words::split(&part).any(follows_wildcard) {
                return Err(ProtocolError::bad_argument(
                    "* works only at the end of a word, as in conn*; put other uses in quotes",
                ));
            }
            let texts = part.split(|c: char| c.is_whitespace() && !is_quoted);
            for mut phrase in texts.map(parse_phrase).filter(|words| !words.is_empty()) {
                if !is_quoted && let [word] = &mut phrase[..] {
                    word.is_prefix |= word.is_plain();
                }
                phrases.push(phrase);
            }
        }

        if phrases.is_empty() {
            return Err(ProtocolError::bad_argument(
                "a search needs a word of letters or digits, as in: search cert expired",
            ));
        }
        Ok(Phrases(phrases))
    }

    /// Returns `true` if a [folded](words::fold) text contains all phrases. Adds the number of
    /// bytes that were compared to `work`: at most the text's length for each word of the query.
    pub(super) fn are_in(&self, folded: &str, work: &mut usize) -> bool {
        let words: Vec<Word<'_>> = words::split(folded).collect();
        self.0.iter().all(|phrase| {
            words.windows(phrase.len()).any(|window| {
                let mut pairs = phrase.iter().zip(window);
                pairs.all(|(wanted, word)| {
                    *work += word.separator.len() + word.text.len() + word.suffix.len();
                    wanted.matches(word)
                })
            })
        })
    }

    /// Returns the longest [folded](words::fold) word, which every matching text contains.
    pub(super) fn longest_word(&self) -> &str {
        let words = self.0.iter().flatten().map(|word| word.text.as_str());
        words.max_by_key(|text| text.len()).unwrap_or_default()
    }

    /// Returns groups of terms, such that every matching text has a term of each group. There are
    /// none if all words are short prefixes.
    pub(super) fn required_terms(&self) -> Vec<Vec<Term>> {
        let mut terms = Vec::new();
        let mut prefixes = Vec::new();
        for word in self.0.iter().flatten() {
            if word.is_prefix && !words::is_unspaced(&word.text) {
                prefixes.extend(Term::with_prefix(&word.text));
            } else {
                Term::push_word(&word.text, &mut terms);
            }
        }

        terms.sort_unstable();
        terms.dedup();
        terms.truncate(MAX_REQUIRED_TERMS);
        prefixes.truncate(MAX_REQUIRED_PREFIXES);
        let groups = terms.into_iter().map(|term| vec![term]);
        groups.chain(prefixes).collect()
    }
}

/// A word of a phrase.
#[derive(Debug, Clone)]
struct QueryWord {
    separator: Separator,
    text: String,
    suffix: String,
    is_prefix: bool,
    is_first: bool,
    is_last: bool,
}

/// The condition on the text before a [`QueryWord`].
#[derive(Debug, Clone)]
enum Separator {
    /// The [`punctuation`] within an address or a path.
    Exactly(String),
    /// Anything that ends with this text, which is usually empty.
    EndingWith(String),
    /// Anything but a number and a dot, so that `1.2.3` does not find `10.1.2.3`.
    StartOfNumber,
}

impl QueryWord {
    /// Returns `true` for a word without digits that is long enough for the index to find it as a
    /// prefix. The start of a number or an ID would find other numbers and IDs.
    fn is_plain(&self) -> bool {
        !self.text.contains(char::is_numeric)
            && !words::is_unspaced(&self.text)
            && Term::with_prefix(&self.text).is_some()
    }

    fn matches(&self, word: &Word<'_>) -> bool {
        word.text.len() >= self.text.len()
            && self.matches_text(word.text)
            && self.matches_suffix(word)
            && (self.is_first || !word.separator.contains(FIELD_END))
            && match &self.separator {
                Separator::Exactly(text) => punctuation(word.separator).eq(text.chars()),
                Separator::EndingWith(text) => word.separator.ends_with(text),
                Separator::StartOfNumber => !word.continues_number,
            }
    }

    /// A suffix is part of a longer word, such as `4tb` for the prefix `4t*`.
    fn matches_suffix(&self, word: &Word<'_>) -> bool {
        match word.text.strip_prefix(&self.text) {
            Some("") => word.suffix.starts_with(&self.suffix),
            rest => rest.unwrap_or_default().starts_with(&self.suffix),
        }
    }

    fn matches_text(&self, text: &str) -> bool {
        // Where words are not spaced, a phrase can start anywhere, and end after any letter that
        // has no further marks.
        let is_unspaced = words::is_unspaced(&self.text);
        let may_end_before = |rest: &str| {
            rest.is_empty()
                || self.is_prefix
                || is_unspaced && self.is_last && !rest.starts_with(is_combining_mark)
        };
        if is_unspaced && self.is_first {
            let mut occurrences = text.match_indices(&self.text);
            return text.ends_with(&self.text)
                || occurrences.any(|(at, found)| may_end_before(&text[at + found.len()..]));
        }
        text.strip_prefix(&self.text).is_some_and(may_end_before)
    }
}

/// Returns the characters of a separator, without spaces, quotes and emphasis.
fn punctuation(separator: &str) -> impl Iterator<Item = char> {
    let is_ignored = |c: char| c.is_whitespace() || "`'\"*".contains(c) || c == ZERO_WIDTH_SPACE;
    separator.chars().filter(move |c| !is_ignored(*c))
}

/// Returns `true` for the `nect` of `*nect`, but not for the words of `**bold**` or `2*3`.
fn follows_wildcard(word: Word<'_>) -> bool {
    word.separator.ends_with('*')
        && !word.separator.ends_with("**")
        && word.text.starts_with(char::is_alphabetic)
}

fn parse_phrase(folded: &str) -> Vec<QueryWord> {
    let mut phrase = Vec::new();
    for word in words::split(folded) {
        let is_first = phrase.is_empty();
        let before = word.separator;
        let joint: String = punctuation(before).collect();
        let is_dotted_number = word.text.bytes().all(|byte| byte.is_ascii_digit())
            && word.rest.starts_with('.')
            && word.rest[1..].starts_with(|c: char| c.is_ascii_digit());
        let separator = if !is_first && !joint.is_empty() && !before.contains(char::is_whitespace) {
            Separator::Exactly(joint)
        } else if is_dotted_number && !before.ends_with(['/', ':', 'v', '.']) {
            Separator::StartOfNumber
        } else {
            // Punctuation around a word is ignored, but `/tmp`, `::1` and `v2` need their start.
            let ignored = before.trim_end_matches(['/', ':', 'v']);
            Separator::EndingWith(before[ignored.len()..].to_owned())
        };
        phrase.push(QueryWord {
            separator,
            text: word.text.to_owned(),
            suffix: word.suffix.to_owned(),
            is_prefix: word.rest.starts_with('*') && !word.rest.starts_with("**"),
            is_first,
            is_last: words::split(word.rest).next().is_none(),
        });
    }
    phrase
}
