//! The terms of the inverted index, which are short hashes.
//!
//! Storing hashes instead of words has three benefits. The words of a deleted message do not linger
//! in the index until it is compacted. User input never reaches the query syntax of a backend. And
//! the number of distinct terms is bounded, which matters because PostgreSQL never removes a term
//! from a GIN index. A collision only adds a candidate, which is then rejected.
//!
//! Prefixes need no terms of their own. The words with the same *stem*, or first four letters, are
//! hashed into one block of terms, and a search for a prefix looks up the whole block.

use super::words;
use hubbub_shared::names::fold_case;

/// The width of a hash. If 2,000 words are common, one in 2,000 other words collides with them.
const HASH_BITS: u32 = 22;
/// The number of characters in a stem.
const STEM_CHARS: usize = 4;
/// The number of terms in a stem's block. A power of two.
const BLOCK_TERMS: u32 = 64;
/// Up to this length, at most a thousand numbers share a stem.
const MAX_SHORT_ID_BYTES: usize = STEM_CHARS + 3;
const DIGITS: &[u8; 32] = b"0123456789abcdefghijklmnopqrstuv";

/// A hash, prefixed with the kind of value that was hashed. Stored indexes depend on this format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Term(u32);

impl Term {
    /// Appends the terms of a word. In scripts without spaces, those are its characters and each
    /// pair of adjacent characters (bigrams).
    pub(super) fn push_word(word: &str, terms: &mut Vec<Term>) {
        if words::is_unspaced(word) {
            let mut previous = None;
            for (at, c) in word.char_indices() {
                let end = at + c.len_utf8();
                terms.push(Term::text(&word[at..end]));
                terms.extend(previous.map(|start| Term::text(&word[start..end])));
                previous = Some(at);
            }
            return;
        }

        let whole = Term::text(word);
        match stem(word) {
            Some(stem) if stem.len() < word.len() => {
                // Long numbers and ids with the same stem are too many to tell apart within a block.
                if word.len() > MAX_SHORT_ID_BYTES && word.bytes().any(|byte| byte.is_ascii_digit())
                {
                    terms.extend([whole, Term::text(stem).in_block(1)]);
                } else {
                    terms.push(Term::text(stem).in_block(whole.0));
                }
            }
            _ => terms.push(whole),
        }
    }

    /// Returns terms of which every word that starts with `prefix` has one, or `None` if `prefix`
    /// is shorter than a stem.
    pub(super) fn with_prefix(prefix: &str) -> Option<Vec<Term>> {
        let stem = Term::text(stem(prefix)?);
        Some((0..BLOCK_TERMS).map(|n| stem.in_block(n)).collect())
    }

    pub(super) fn sender(name: &str) -> Term {
        Term::new(1, fold_case(name).as_bytes())
    }

    pub(super) fn channel(id: i64) -> Term {
        Term::new(2, &id.to_le_bytes())
    }

    /// Returns the term of the period in which `hlc >> shift` equals `number`.
    pub(super) fn period(shift: u32, number: u64) -> Term {
        Term::new(3, &(number << 6 | u64::from(shift)).to_le_bytes())
    }

    fn text(text: &str) -> Term {
        Term::new(0, text.as_bytes())
    }

    /// Returns one of the terms in the same block as this one.
    fn in_block(self, number: u32) -> Term {
        Term(self.0 ^ (number % BLOCK_TERMS))
    }

    fn new(kind: u32, bytes: &[u8]) -> Term {
        // FNV-1a, followed by Fibonacci hashing to mix the last byte into the high bits.
        let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
        });
        let hash = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - HASH_BITS);
        Term(kind << HASH_BITS | hash as u32)
    }
}

/// Writes each term as five letters and digits, with `separator` between the terms.
pub(super) fn join(terms: impl IntoIterator<Item = Term>, separator: &str) -> String {
    let mut text = String::new();
    for Term(number) in terms {
        if !text.is_empty() {
            text.push_str(separator);
        }
        let digit = |shift: u32| char::from(DIGITS[(number >> shift) as usize % DIGITS.len()]);
        text.extend([20, 15, 10, 5, 0].map(digit));
    }
    text
}

fn stem(word: &str) -> Option<&str> {
    let (at, last) = word.char_indices().nth(STEM_CHARS - 1)?;
    Some(&word[..at + last.len_utf8()])
}
