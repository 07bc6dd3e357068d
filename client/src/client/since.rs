//! The point in a channel's history from which a subscription replays messages.

use hubbub_shared::datetime::{Tense, When};
use hubbub_shared::message::cursor::Cursor;
use hubbub_shared::message::id::MessageId;
use hubbub_shared::zone::ClientZone;
use hubbub_shared::{ProtocolError, Timestamp, clock};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant, SystemTime};

/// The starting point of a history replay. It is a point in time, an age, or a [`Cursor`], which
/// points just past a given message. A local time is parsed in this machine's zone.
///
/// ```
/// use hubbub_client::Since;
/// use std::time::Duration;
///
/// let ten_minutes_ago = Since::from(Duration::from_secs(600));
/// for text in ["10m", "yesterday 9:30", "2026-05-01T09:30:00Z", "Ve5QRQ800H39"] {
///     let since: Since = text.parse()?;
/// }
/// assert!("3600".parse::<Since>().is_err());
/// # let _ = ten_minutes_ago;
/// # Ok::<(), hubbub_client::ProtocolError>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Since(Point);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Point {
    After(Cursor),
    Time(SystemTime),
    /// An age, and the instant at which it was specified. The hub receives the age plus the time
    /// elapsed since that instant. Sending a duration instead of a time avoids depending on the
    /// client's clock.
    Ago(Duration, Instant),
}

impl Since {
    /// Returns the point just after the delivered message `id`. Store it to resume from there
    /// later.
    #[must_use]
    pub fn advance(self, id: MessageId) -> Since {
        Cursor::advance(self.cursor(), id).into()
    }

    /// Returns the cursor, or `None` if this is a time or an age.
    pub fn cursor(self) -> Option<Cursor> {
        match self.0 {
            Point::After(cursor) => Some(cursor),
            Point::Time(_) | Point::Ago(..) => None,
        }
    }

    /// Converts an age into a point in time using the local clock, so that it can be stored. Other
    /// values are returned unchanged.
    pub fn to_absolute(self) -> Since {
        match self.0 {
            Point::Ago(age, created) => {
                let time = clock::wall().checked_sub(age.saturating_add(clock::since(created)));
                time.unwrap_or(SystemTime::UNIX_EPOCH).into()
            }
            _ => self,
        }
    }

    /// Returns `true` if the message `id` comes after this point. An age is measured on the local
    /// clock.
    pub(crate) fn precedes(self, id: MessageId) -> bool {
        match self.0 {
            Point::After(cursor) => cursor.id < id,
            Point::Time(time) => {
                let time = chrono::DateTime::<chrono::Utc>::from(time);
                time.timestamp_millis() < id.timestamp().unix_ms()
            }
            Point::Ago(..) => self.to_absolute().precedes(id),
        }
    }

    /// Formats the value as a boundary for `history` or `search`, which take a message ID in place
    /// of a cursor.
    pub(crate) fn to_boundary(self) -> String {
        match self.cursor() {
            Some(cursor) => cursor.id.to_string(),
            None => self.to_string(),
        }
    }
}

impl From<MessageId> for Since {
    fn from(id: MessageId) -> Self {
        Cursor::from(id).into()
    }
}

impl From<Cursor> for Since {
    fn from(cursor: Cursor) -> Self {
        Since(Point::After(cursor))
    }
}

impl From<SystemTime> for Since {
    fn from(time: SystemTime) -> Self {
        Since(Point::Time(time))
    }
}

/// Interprets the duration as an age, measured back from now.
impl From<Duration> for Since {
    fn from(age: Duration) -> Self {
        Since(Point::Ago(age, clock::now()))
    }
}

impl FromStr for Since {
    type Err = ProtocolError;

    fn from_str(text: &str) -> Result<Self, ProtocolError> {
        // Times come first, because an age such as `2592000000ms` also has the form of an ID.
        let when = match text.parse::<When>() {
            Ok(When::Distance(age, None | Some(Tense::Past))) => return Ok(age.into()),
            Ok(when) => when,
            Err(error) => return text.parse::<Cursor>().map(Since::from).map_err(|_| error),
        };
        let zone = || ClientZone::system().rules();
        let at = when.resolve(clock::timestamp(), Tense::Past, zone)?;
        Ok((SystemTime::UNIX_EPOCH + at.since(Timestamp::EPOCH)).into())
    }
}

/// Formats the value as the `since` argument of `subscribe`.
impl fmt::Display for Since {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Point::After(cursor) => cursor.fmt(f),
            Point::Time(time) => {
                let time = chrono::DateTime::<chrono::Utc>::from(time);
                f.write_str(&time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true))
            }
            Point::Ago(age, created) => {
                write!(
                    f,
                    "{}ms",
                    age.saturating_add(clock::since(created)).as_millis()
                )
            }
        }
    }
}

/// Serializes the value as text. An age becomes a point in time.
impl Serialize for Since {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.to_absolute())
    }
}

impl<'de> Deserialize<'de> for Since {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parses_and_formats_in_wire_syntax() {
        for text in ["Ve5QRQ800H39", "2026-05-01T09:30:00.000Z"] {
            assert_eq!(text.parse::<Since>().unwrap().to_string(), text);
        }
        let hour = "1h".parse::<Since>().unwrap().to_string();
        let ms: u64 = hour.strip_suffix("ms").unwrap().parse().unwrap();
        assert!((3_600_000..3_660_000).contains(&ms), "{hour}");
        for invalid in ["", "17", "someday", "Ve5QRQ800H3-"] {
            assert!(invalid.parse::<Since>().is_err(), "{invalid}");
        }
    }
}
