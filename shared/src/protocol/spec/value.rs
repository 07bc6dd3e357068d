//! The types of the values of options.

use super::key::Shape;
use crate::datetime;
use crate::duration::format_seconds;
use crate::duration::{self, YEAR_S, whole_months};
use crate::message::notification::{PRIORITIES, parse_priority};
use crate::names::quote;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt::{self, Display};
use std::str::FromStr;
use std::time::Duration;

/// The value that removes an option.
pub const OFF: &str = "off";

/// The type of a field of a spec. Its default stands for an absent option.
pub(super) trait OptionValue: Default + PartialEq {
    const SHAPE: Shape;

    /// The error says what was expected, as in `must be on or off`.
    fn from_texts(texts: &[Cow<'_, str>]) -> Result<Self, String>;

    fn to_texts(&self) -> Vec<String>;
}

pub(super) fn is_absent<T: OptionValue>(value: &T) -> bool {
    *value == T::default()
}

impl<T: FromStr<Err: Display> + Display + PartialEq> OptionValue for Option<T> {
    const SHAPE: Shape = Shape::Text;

    fn from_texts(texts: &[Cow<'_, str>]) -> Result<Self, String> {
        let [text] = texts else {
            return Err("must have one value".to_owned());
        };
        text.parse().map(Some).map_err(|error| format!("{error}"))
    }

    fn to_texts(&self) -> Vec<String> {
        self.iter().map(T::to_string).collect()
    }
}

impl OptionValue for Vec<String> {
    const SHAPE: Shape = Shape::List;

    fn from_texts(texts: &[Cow<'_, str>]) -> Result<Self, String> {
        Ok(texts.iter().map(Cow::to_string).collect())
    }

    fn to_texts(&self) -> Vec<String> {
        self.clone()
    }
}

impl OptionValue for bool {
    const SHAPE: Shape = Shape::Switch;

    fn from_texts(texts: &[Cow<'_, str>]) -> Result<Self, String> {
        match texts {
            [text] if text == "on" || text == "true" => Ok(true),
            [text] if text == "false" => Ok(false),
            _ => Err("must be on or off".to_owned()),
        }
    }

    fn to_texts(&self) -> Vec<String> {
        Vec::from_iter(self.then(|| "on".to_owned()))
    }
}

/// A duration in whole seconds, written as `90s`, `1d12h` or `1month`.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[schemars(inline)]
#[serde(into = "String", try_from = "String")]
pub struct Seconds(pub u64);

impl Seconds {
    /// The smallest number that needs no unit, because `24` is unlikely to mean seconds.
    const MIN_BARE: u64 = 120;
}

impl FromStr for Seconds {
    type Err = String;

    fn from_str(text: &str) -> Result<Seconds, String> {
        let spelled_out = match text {
            "hour" | "hourly" => "1h",
            "day" | "daily" => "1d",
            "week" | "weekly" => "1w",
            "month" | "monthly" => "1month",
            _ => text,
        };
        let duration = match text.parse() {
            Ok(seconds @ (0 | Seconds::MIN_BARE..)) => Some(Duration::from_secs(seconds)),
            Ok(_) => None,
            Err(_) => duration::parse(spelled_out)
                .ok()
                .or_else(|| datetime::parse_delay(text)),
        };
        match duration {
            Some(duration) if duration.subsec_nanos() == 0 => Ok(Seconds(duration.as_secs())),
            _ => Err(format!(
                "must be a duration in whole seconds, with its unit, such as 90s, 15m, 24h or 1w, \
                 not {}",
                quote(text)
            )),
        }
    }
}

impl Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match whole_months(self.0) {
            _ if self.0 == YEAR_S => f.write_str("1year"),
            Some(1) => f.write_str("1month"),
            Some(months @ 2..) => write!(f, "{months}months"),
            _ => f.write_str(&format_seconds(self.0)),
        }
    }
}

/// A priority from 1 to 5, written as `min`, `low`, `default`, `high` or `max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
#[serde(into = "String", try_from = "String")]
pub struct Priority(pub u8);

impl FromStr for Priority {
    type Err = String;

    fn from_str(text: &str) -> Result<Priority, String> {
        parse_priority(text).map(Priority).ok_or_else(|| {
            let names = PRIORITIES.join(", ");
            format!("must be one of {names}, or 1 to 5, not {}", quote(text))
        })
    }
}

impl Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match PRIORITIES.get(usize::from(self.0).wrapping_sub(1)) {
            Some(name) => f.write_str(name),
            None => self.0.fmt(f),
        }
    }
}

/// Implements the conversions through which Serde reads and writes a type as its text.
macro_rules! convert_as_text {
    ($($type:ty),+) => {$(
        impl From<$type> for String {
            fn from(value: $type) -> String {
                value.to_string()
            }
        }

        impl TryFrom<String> for $type {
            type Error = String;

            fn try_from(text: String) -> Result<$type, String> {
                text.parse()
            }
        }
    )+};
}

convert_as_text!(Seconds, Priority);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_read_as_people_write_them() {
        for (text, canonical) in [
            ("0", Some("0s")),
            ("24", None),
            ("3600", Some("1h")),
            ("daily", Some("1d")),
            ("two hours", Some("2h")),
            ("3months", Some("3months")),
            ("1500ms", None),
        ] {
            let parsed = text.parse::<Seconds>().ok();
            assert_eq!(parsed.map(String::from).as_deref(), canonical, "{text}");
        }
    }
}
