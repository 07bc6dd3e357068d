//! The form of a time in the protocol, such as `2026-05-01T09:30:00.123Z`.

use crate::timestamp::Timestamp;
use arrayvec::ArrayString;
use schemars::JsonSchema;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::cell::Cell;

/// A preformatted RFC 3339 timestamp, such as `2026-05-01T09:30:00.123Z`.
///
/// A [`Timestamp`] in a reply has this form by `#[serde(with = "Rfc3339")]`.
#[derive(Debug, Clone, Copy, JsonSchema)]
#[schemars(inline, with = "String", description = "")]
pub struct Rfc3339 {
    text: ArrayString<24>,
    at: Timestamp,
}

thread_local! {
    /// The most recently formatted second, and its text up to the decimal point. Caching it avoids
    /// most calls to chrono.
    static CACHED_SECOND: Cell<(i64, ArrayString<24>)> =
        const { Cell::new((i64::MIN, ArrayString::new_const())) };
}

impl Rfc3339 {
    /// Formats a time in UTC, with milliseconds.
    pub fn new(at: Timestamp) -> Rfc3339 {
        let unix_ms = at.unix_ms();
        let second = unix_ms.div_euclid(1000);
        let ms = unix_ms.rem_euclid(1000);
        let (cached_second, mut text) = CACHED_SECOND.get();
        if cached_second != second {
            let datetime = chrono::DateTime::from_timestamp(second, 0).unwrap_or_default();
            let formatted = datetime.format("%Y-%m-%dT%H:%M:%S.").to_string();
            // The text overflows only for years beyond 9999.
            text = ArrayString::from(&formatted).unwrap_or_default();
            CACHED_SECOND.set((second, text));
        }

        for digit in [ms / 100, ms / 10 % 10, ms % 10] {
            let _ = text.try_push(char::from(b'0' + digit as u8));
        }
        let _ = text.try_push('Z');
        Rfc3339 { text, at }
    }

    /// Returns the text.
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the time.
    pub fn at(&self) -> Timestamp {
        self.at
    }

    /// Parses a time with any offset.
    pub fn parse(text: &str) -> Option<Timestamp> {
        let time = chrono::DateTime::parse_from_rfc3339(text).ok()?;
        Some(Timestamp::from_unix_ms(time.timestamp_millis()))
    }

    pub(crate) fn serialize<S: Serializer>(
        at: &Timestamp,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(Rfc3339::new(*at).as_str())
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Timestamp, D::Error> {
        let text = Cow::<str>::deserialize(deserializer)?;
        Rfc3339::parse(&text).ok_or_else(|| D::Error::custom("expected a time in RFC 3339"))
    }
}

/// Like [`Rfc3339`], for a field of type `Option<Timestamp>`.
#[derive(JsonSchema)]
#[schemars(inline, with = "Option<String>", description = "")]
pub(crate) struct OptionalRfc3339;

/// A time that is present.
#[derive(Serialize, Deserialize)]
struct Present(#[serde(with = "Rfc3339")] Timestamp);

impl OptionalRfc3339 {
    pub(crate) fn serialize<S: Serializer>(
        at: &Option<Timestamp>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        at.map(Present).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Timestamp>, D::Error> {
        Ok(Option::deserialize(deserializer)?.map(|Present(at)| at))
    }
}

impl std::fmt::Display for Rfc3339 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_utc_with_milliseconds() {
        assert_eq!(
            Rfc3339::new(Timestamp::from_unix_ms(0)).as_str(),
            "1970-01-01T00:00:00.000Z"
        );
        assert_eq!(
            Rfc3339::new(Timestamp::from_unix_ms(1_777_627_800_123)).as_str(),
            "2026-05-01T09:30:00.123Z"
        );
        assert_eq!(
            Rfc3339::new(Timestamp::from_unix_ms(1_777_627_800_007)).as_str(),
            "2026-05-01T09:30:00.007Z"
        );
        assert_eq!(
            Rfc3339::new(Timestamp::from_unix_ms(-1)).as_str(),
            "1969-12-31T23:59:59.999Z"
        );
    }
}
