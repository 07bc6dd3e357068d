//! Finds a field in JSON as devices write it.
//!
//! Firmware formats its JSON by hand, so a broken sensor yields `"t":nan`, `"t":` or `"t":21,5`. A
//! parser would reject the whole document. This only looks for where each value ends, and so a bad
//! value costs only its field. It does not recurse into values, and allocates nothing for them.

use hubbub_shared::encoding::json::parse_string;
use std::borrow::Cow;

/// A value as it is written in a document.
#[derive(Clone, Copy)]
pub(super) struct RawValue<'a>(pub &'a str);

/// The document is cut off, or a path leads into something that is neither an object nor a list.
pub(super) struct WrongShape;

impl<'a> RawValue<'a> {
    pub(super) fn is_list(self) -> bool {
        self.0.starts_with('[')
    }

    /// Returns the content of a string, or a bare word such as a number. Returns `None` for an
    /// object or a list.
    pub(super) fn scalar(self) -> Option<Cow<'a, str>> {
        if self.0.starts_with(['{', '[']) {
            return None;
        }
        Some(parse_string(self.0).unwrap_or(self.0.into()))
    }

    /// Calls `visit` for each entry of an object or a list, with its key if it has one.
    pub(super) fn for_each_entry(
        self,
        mut visit: impl FnMut(Option<&str>, RawValue<'a>),
    ) -> Result<(), WrongShape> {
        let is_list = self.is_list();
        let mut rest = self.0.strip_prefix(['{', '[']).ok_or(WrongShape)?;
        loop {
            let (entry, after) = rest.split_at(entry_len(rest, is_list).ok_or(WrongShape)?);
            match entry.trim() {
                "" => {}
                entry if is_list => visit(None, RawValue(entry)),
                entry => {
                    let (key, value) = split_key(entry).ok_or(WrongShape)?;
                    visit(Some(&key), value);
                }
            }
            match after.strip_prefix(',') {
                Some(after) => rest = after,
                None => return Ok(()),
            }
        }
    }

    /// Follows a dotted path. A key may itself contain dots, as Tasmota's `PM2.5` does.
    pub(super) fn look_up(self, path: &str) -> Result<Option<RawValue<'a>>, WrongShape> {
        let first = path.split('.').next().unwrap_or_default();
        let wanted_index = first.parse::<usize>().ok();
        let mut index = 0;
        // The entry whose key is the longest start of the path, and the length of that key.
        let mut best: Option<(usize, RawValue<'a>)> = None;
        let result = self.for_each_entry(|key, value| {
            let key = key.or((Some(index) == wanted_index).then_some(first));
            index += 1;
            if let Some(key) = key
                && let Some(rest) = path.strip_prefix(key)
                && (rest.is_empty() || rest.starts_with('.'))
                && best.is_none_or(|(len, _)| key.len() >= len)
            {
                best = Some((key.len(), value));
            }
        });
        match best {
            None => result.map(|()| None),
            Some((len, value)) if len == path.len() => Ok(Some(value)),
            Some((len, parent)) => parent.look_up(&path[len + 1..]),
        }
    }
}

/// Returns the length of the entry at the start of `text`, up to the comma or bracket that ends it.
fn entry_len(text: &str, is_list: bool) -> Option<usize> {
    let mut depth = 0_usize;
    let mut index = 0;
    loop {
        match text.as_bytes().get(index)? {
            b'"' => index += string_len(&text[index..])? - 1,
            b'{' | b'[' => depth += 1,
            b'}' | b']' if depth == 0 => return Some(index),
            b'}' | b']' => depth -= 1,
            b',' if depth == 0 => {
                // No key starts with a digit, so that would be a decimal comma.
                let precedes_digit = text.as_bytes().get(index + 1)?.is_ascii_digit();
                if is_list || !precedes_digit {
                    return Some(index);
                }
            }
            _ => {}
        }
        index += 1;
    }
}

/// Returns the length of the string at the start of `text`, including its quotes.
fn string_len(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let mut len = 1;
    loop {
        len += memchr::memchr2(b'"', b'\\', bytes.get(len..)?)? + 1;
        if bytes[len - 1] == b'"' {
            return Some(len);
        }
        len += 1;
    }
}

fn split_key(entry: &str) -> Option<(Cow<'_, str>, RawValue<'_>)> {
    if !entry.starts_with('"') {
        return None;
    }
    let (key, rest) = entry.split_at(string_len(entry)?);
    let value = rest.trim_start().strip_prefix(':')?.trim_start();
    Some((RawValue(key).scalar()?, RawValue(value)))
}
