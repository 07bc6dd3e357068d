//! Message ids: 12 base-62 characters that are unique across servers and sort approximately by
//! time.
//!
//! An id combines a hybrid logical clock (HLC) value, made of milliseconds and a counter, with the
//! number of the server that accepted the message. The HLC never goes backward, and it follows
//! whichever server's clock is furthest ahead. It may therefore run ahead of real time, so compute
//! a message's age from its timestamp and not from its id.

use super::counter::counter;
use crate::protocol::error::ProtocolError;
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt;
use std::str::FromStr;

/// Base-62 digits in ASCII order, so that ids sort lexicographically.
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// The length of an id in characters.
pub const LENGTH: usize = 12;
/// The number of digits that encode the Unix time in milliseconds. Seven last until the year 2081.
const TIME_LENGTH: usize = 7;
const MAX_MS: u64 = 62u64.pow(TIME_LENGTH as u32);
/// The width of the counter that orders ids within a millisecond. On overflow, the counter carries
/// into the next millisecond.
const COUNTER_BITS: u32 = 13;

counter! {
    /// A message's sequence number. Each origin numbers each channel's messages consecutively,
    /// starting at 1.
    Seq
}

counter! {
    /// A hybrid logical clock (HLC) value: a Unix time in milliseconds, then a 13-bit counter.
    Hlc
}

impl Hlc {
    /// Returns the first clock value of the given time, clamped to the representable range.
    #[inline]
    pub const fn at(at: Timestamp) -> Hlc {
        let unix_ms = at.unix_ms();
        let ms = if unix_ms < 0 { 0 } else { unix_ms as u64 };
        Hlc((if ms < MAX_MS { ms } else { MAX_MS - 1 }) << COUNTER_BITS)
    }

    /// Returns the value's time.
    #[inline]
    pub const fn timestamp(self) -> Timestamp {
        Timestamp::from_unix_ms((self.0 >> COUNTER_BITS) as i64)
    }
}

counter! {
    /// A durable message's place in the commit order across all channels. It is stored as the
    /// [`Hlc`] value in the message's id.
    Position
}

impl Position {
    /// Returns the position that a durable message with this clock value has.
    #[inline]
    pub const fn from_hlc(hlc: Hlc) -> Position {
        Position(hlc.0)
    }

    /// Returns the clock value that a durable message at this position has.
    #[inline]
    pub const fn hlc(self) -> Hlc {
        Hlc(self.0)
    }
}

/// A message id: 12 letters and digits. Ids sort by time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, JsonSchema)]
#[schemars(with = "String")]
pub struct MessageId {
    /// The hybrid logical clock value: milliseconds and a counter. Strictly increasing on each
    /// server.
    pub hlc: Hlc,
    /// The number of the server that accepted the message.
    pub server: u16,
}

impl MessageId {
    /// The server number reserved for durable messages, whose ids are assigned by the database.
    pub const DURABLE: u16 = 0;

    /// Returns the id of the durable message at `position` in the database's commit order.
    pub const fn durable(position: Position) -> MessageId {
        MessageId {
            hlc: position.hlc(),
            server: MessageId::DURABLE,
        }
    }

    /// Returns the position of a durable message, or `None` if the message is not durable.
    /// Positions increase in commit order across all channels.
    #[inline]
    pub fn position(self) -> Option<Position> {
        (self.server == MessageId::DURABLE).then_some(Position::from_hlc(self.hlc))
    }

    /// Returns the least id of the given time.
    pub const fn first_at(at: Timestamp) -> MessageId {
        MessageId {
            hlc: Hlc::at(at),
            server: 0,
        }
    }

    /// Returns the greatest id with this HLC value.
    pub const fn last_with(hlc: Hlc) -> MessageId {
        MessageId {
            hlc,
            server: u16::MAX,
        }
    }

    /// Returns the greatest id before the given time.
    pub const fn last_before(at: Timestamp) -> MessageId {
        MessageId::last_with(Hlc::at(at).saturating_sub(1))
    }

    /// Returns the id's time. Under heavy load, it may be slightly later than the message's
    /// timestamp.
    #[inline]
    pub const fn timestamp(self) -> Timestamp {
        self.hlc.timestamp()
    }

    /// Returns the id of the message that comes `n` messages after this one in the same batch.
    #[inline]
    pub const fn offset_by(self, n: usize) -> MessageId {
        MessageId {
            hlc: Hlc(self.hlc.0 + n as u64),
            server: self.server,
        }
    }

    /// Encodes the id as ASCII.
    #[inline]
    pub fn to_text(self) -> [u8; LENGTH] {
        let counter = self.hlc.0 & ((1 << COUNTER_BITS) - 1);
        // Split the 12 digits into two halves of six. The time has seven digits, so its last digit
        // is the first of the low half.
        let ms = self.hlc.0 >> COUNTER_BITS;
        let rest = counter << 16 | u64::from(self.server);
        let high = ms / 62;
        let low = ms % 62 * 62u64.pow(5) + rest;
        let pairs = [
            high / PAIR_COUNT.pow(2),
            high / PAIR_COUNT,
            high,
            low / PAIR_COUNT.pow(2),
            low / PAIR_COUNT,
            low,
        ];
        let mut text = [0; LENGTH];
        for (chunk, pair) in text.as_chunks_mut().0.iter_mut().zip(pairs) {
            *chunk = DIGIT_PAIRS[(pair % PAIR_COUNT) as usize];
        }
        text
    }
}

/// The number of two-digit combinations. Ids are encoded for every message, so digits are looked up
/// in pairs.
const PAIR_COUNT: u64 = 62 * 62;
static DIGIT_PAIRS: [[u8; 2]; PAIR_COUNT as usize] = {
    let mut pairs = [[0; 2]; PAIR_COUNT as usize];
    let mut n = 0;
    while n < pairs.len() {
        pairs[n] = [DIGITS[n / 62], DIGITS[n % 62]];
        n += 1;
    }
    pairs
};

fn decode_base62(digits: &[u8]) -> Option<u64> {
    digits.iter().try_fold(0u64, |number, digit| {
        let value = DIGITS.iter().position(|candidate| candidate == digit)?;
        Some(number * 62 + value as u64)
    })
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(str::from_utf8(&self.to_text()).expect("base-62 digits are ASCII"))
    }
}

impl FromStr for MessageId {
    type Err = ProtocolError;

    fn from_str(text: &str) -> Result<Self, ProtocolError> {
        let parse = || {
            let (time, rest) = text.as_bytes().split_at_checked(TIME_LENGTH)?;
            let ms = decode_base62(time)?;
            let rest = (rest.len() == LENGTH - TIME_LENGTH).then(|| decode_base62(rest))??;
            let counter = rest >> 16;
            (counter < 1 << COUNTER_BITS).then_some(MessageId {
                hlc: Hlc(ms << COUNTER_BITS | counter),
                server: rest as u16,
            })
        };
        parse().ok_or_else(|| {
            ProtocolError::bad_argument(format!("invalid message id {}", crate::names::quote(text)))
        })
    }
}

impl Serialize for MessageId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for MessageId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(|error: ProtocolError| de::Error::custom(error.message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn id_encodes_timestamp() {
        let at = Timestamp::from_unix_ms(1_797_532_800_000);
        let id = MessageId {
            hlc: Hlc::at(at) + 1,
            server: 7,
        };
        assert_eq!(
            (id.to_string().as_str(), id.timestamp()),
            ("Ve5QRQ800H39", at)
        );
        assert_eq!(Hlc::at(Timestamp::from_unix_ms(-1)), Hlc::ZERO);
    }

    #[test]
    fn malformed_ids_are_rejected() {
        for text in [
            "",
            "Ve5QRQ8017l",
            "Ve5QRQ800H39x",
            "Ve5QRQ8017l-",
            "Ve5QRQ8zzzzz",
            "Ve5QRQ80ü7l",
        ] {
            assert!(text.parse::<MessageId>().is_err(), "{text}");
        }
    }

    fn any_id() -> impl Strategy<Value = MessageId> {
        (0..MAX_MS << COUNTER_BITS, any::<u16>()).prop_map(|(hlc, server)| MessageId {
            hlc: Hlc(hlc),
            server,
        })
    }

    proptest! {
        #[test]
        fn text_form_round_trips_and_preserves_order(a in any_id(), b in any_id()) {
            prop_assert_eq!(a.to_string().parse::<MessageId>().ok(), Some(a));
            prop_assert_eq!(a.cmp(&b), a.to_string().cmp(&b.to_string()));
        }
    }
}
