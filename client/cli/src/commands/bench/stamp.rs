//! The benchmark payload: a timestamp and a message number in base 64, followed by padding.

use std::time::Duration;

/// The encoded size of a stamp in bytes, and thus the minimum payload size.
pub(super) const SIZE: usize = 16;

/// The number of leading digits that hold the timestamp. The rest hold the message number.
const TIME_DIGITS: usize = 9;
const ALPHABET: &[u8; 64] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_";

/// The send time and number of a benchmark message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    /// The scheduled or actual send time, relative to the start of the benchmark. Must be less than
    /// 2^54 ns (208 days).
    pub at: Duration,
    /// The publisher's zero-based message number. Must be less than 2^42.
    pub number: u64,
}

/// Returns a payload that consists of `size` bytes of padding, or [`SIZE`] bytes if that is larger.
pub(super) fn blank_payload(size: usize) -> String {
    ".".repeat(size.max(SIZE))
}

impl Stamp {
    /// Overwrites the start of a payload from [`blank_payload`] with this stamp.
    pub(super) fn write(&self, text: &mut String) {
        let nanos = u64::try_from(self.at.as_nanos()).unwrap_or(u64::MAX);
        let mut bytes = std::mem::take(text).into_bytes();
        encode(nanos, &mut bytes[..TIME_DIGITS]);
        encode(self.number, &mut bytes[TIME_DIGITS..SIZE]);
        *text = String::from_utf8(bytes).expect("digits and padding are ASCII");
    }

    /// Reads the stamp from a JSON string payload, or returns `None` if it has none.
    pub(super) fn read(payload: &str) -> Option<Stamp> {
        let text = payload.strip_prefix('"')?.strip_suffix('"')?.as_bytes();
        let at = Duration::from_nanos(decode(text.get(..TIME_DIGITS)?)?);
        Some(Stamp {
            at,
            number: decode(text.get(TIME_DIGITS..SIZE)?)?,
        })
    }
}

fn encode(mut value: u64, out: &mut [u8]) {
    for digit in out.iter_mut().rev() {
        *digit = ALPHABET[(value % 64) as usize];
        value /= 64;
    }
}

fn decode(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0u64, |value, digit| {
        let digit = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'z' => digit - b'a' + 10,
            b'A'..=b'Z' => digit - b'A' + 36,
            b'-' => 62,
            b'_' => 63,
            _ => return None,
        };
        Some(value * 64 + u64::from(digit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamp_round_trips() {
        let mut text = blank_payload(20);
        for (nanos, number) in [
            (0, 0),
            (1, 63),
            (3_600_000_000_000, 99_999_999),
            ((1 << 54) - 1, (1 << 42) - 1),
        ] {
            let stamp = Stamp {
                at: Duration::from_nanos(nanos),
                number,
            };
            stamp.write(&mut text);
            assert_eq!(text.len(), 20);
            let payload = serde_json::json!(text).to_string();
            assert_eq!(payload.len(), 22, "a stamp needs no JSON escaping");
            assert_eq!(Stamp::read(&payload), Some(stamp));
        }
    }

    #[test]
    fn unrelated_payloads_have_no_stamp() {
        for payload in [
            "",
            "\"",
            "\"\"",
            "{}",
            "\"012345678901234\"",
            "\"hello, is this on?\"",
            "\"grüße grüße grüße\"",
        ] {
            assert_eq!(Stamp::read(payload), None, "{payload}");
        }
    }
}
