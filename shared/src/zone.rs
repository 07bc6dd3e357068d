//! Time zones: the one in which a client's user lives, and the IANA database.

use crate::clock;
use crate::names::quote;
use crate::protocol::error::ProtocolError;
use crate::timestamp::Timestamp;
use jiff::ZonedDateTime;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use std::sync::Arc;
use std::{env, fs};

/// How many bytes of a client's zone are kept. No valid one is half as long.
const MAX_NAME_BYTES: usize = 128;
/// How far a time may be from the present before its year is shown, in milliseconds.
const OBVIOUS_YEAR_MS: u64 = 180 * 86_400_000;

/// The time zone that a client has declared: an IANA name, or a POSIX rule such as
/// `EST5EDT,M3.2.0,M11.1.0`. The default declares none, and stands for this machine's zone.
///
/// It is looked up only when it is needed, so an unknown zone fails only what depends on it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientZone(Option<Arc<str>>);

impl ClientZone {
    /// Creates the zone that a client has sent. An empty name declares none.
    pub fn new(name: Option<&str>) -> ClientZone {
        let name = name.filter(|name| !name.is_empty());
        ClientZone(name.map(|name| name[..name.floor_char_boundary(MAX_NAME_BYTES)].into()))
    }

    /// Returns the zone that a client on this machine declares. This reads files.
    pub fn system() -> ClientZone {
        if let Some(name) = TimeZone::system().iana_name() {
            return ClientZone::new(Some(name));
        }
        if let Ok(rule) = env::var("TZ")
            && rule != ":/etc/localtime"
        {
            return ClientZone::new(Some(&rule));
        }
        // A copy of a zone's file has no name, but its last line is a POSIX rule (RFC 9636 §3.3).
        let file = fs::read("/etc/localtime").unwrap_or_default();
        let text = String::from_utf8_lossy(&file);
        ClientZone::new(Some(text.lines().last().unwrap_or("UTC")))
    }

    /// Returns what the client has declared, if anything.
    pub fn name(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// Looks up the zone's rules. This may read files.
    ///
    /// # Errors
    /// `bad-argument` if the zone is unknown.
    pub fn rules(&self) -> Result<TimeZone, ProtocolError> {
        let Some(name) = self.name() else {
            return Ok(TimeZone::system());
        };
        if let Some(rules) = find(name) {
            return Ok(rules);
        }
        // People mean east of Greenwich by `UTC+2`, and POSIX means west.
        let prefix = name.get(..4).unwrap_or_default().to_ascii_uppercase();
        let is_ambiguous = ["UTC+", "UTC-", "GMT+", "GMT-"].contains(&&*prefix);
        match TimeZone::posix(name) {
            Ok(rules) if !is_ambiguous => Ok(rules),
            _ => Err(ProtocolError::bad_argument(format!(
                "your time zone {} is unknown; set your device, or the variable TZ, to one such as \
                 Europe/Berlin",
                quote(name)
            ))),
        }
    }

    /// Formats a time like [`readable`]. If the zone is unknown, the text names this machine's.
    pub fn readable(&self, at: Timestamp) -> String {
        readable(at, self.rules().unwrap_or_else(|_| TimeZone::system()))
    }
}

/// Looks up an IANA zone, ignoring case. This may read files.
pub fn find(name: &str) -> Option<TimeZone> {
    // A system may lack a new name, or an old one that browsers still send, such as Asia/Calcutta.
    let rules = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name));
    rules.ok().filter(|rules| !rules.is_unknown())
}

/// Returns `at` as a date and time in `zone`, limited to the years from -9999 to 9999.
pub fn to_zoned(at: Timestamp, zone: TimeZone) -> ZonedDateTime {
    let (min, max) = (jiff::Timestamp::MIN, jiff::Timestamp::MAX);
    let limit = if at < Timestamp::EPOCH { min } else { max };
    let at = jiff::Timestamp::from_millisecond(at.unix_ms()).unwrap_or(limit);
    at.to_zoned_datetime(zone)
}

/// Formats a time for a sentence, as in `Tue 2 Jan at 09:00 CET`. The year is included unless it is
/// obvious.
pub fn readable(at: Timestamp, zone: TimeZone) -> String {
    let format = if at.ms_since(clock::timestamp()).unsigned_abs() > OBVIOUS_YEAR_MS {
        "%a %-d %b %Y at %H:%M %Z"
    } else {
        "%a %-d %b at %H:%M %Z"
    };
    to_zoned(at, zone).strftime(format).to_string()
}

impl From<jiff::Timestamp> for Timestamp {
    fn from(at: jiff::Timestamp) -> Timestamp {
        Timestamp::from_unix_ms(at.as_millisecond())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_posix_rules_are_known() {
        // 2100-07-01T12:00:00Z
        let at = Timestamp::from_unix_ms(4_118_126_400_000);
        for (name, expected) in [
            ("america/new_york", "Thu 1 Jul 2100 at 08:00 EDT"),
            ("Asia/Calcutta", "Thu 1 Jul 2100 at 17:30 IST"),
            ("Europe/Kiev", "Thu 1 Jul 2100 at 15:00 EEST"),
            ("CET-1CEST,M3.5.0,M10.5.0/3", "Thu 1 Jul 2100 at 14:00 CEST"),
        ] {
            assert_eq!(ClientZone::new(Some(name)).readable(at), expected);
        }
    }

    #[test]
    fn unknown_and_ambiguous_zones_have_no_rules() {
        let long = "é".repeat(1000);
        for name in [
            "Mars/Olympus",
            "Etc/Unknown",
            "../passwd",
            "UTC+2",
            "gmt-5",
            &long,
        ] {
            assert!(ClientZone::new(Some(name)).rules().is_err(), "{name}");
        }
    }
}
