//! Conditions on readings, such as `battery > 15`. [`super::syntax`] parses them.

use super::fields::{RawValue, WrongShape};
use super::reading::{self, MAX_VALUE_BYTES, Reading, boolean, is_placeholder, number, quantity};
use hubbub_shared::encoding::escape::escape_text;
use hubbub_shared::message::notification::shorten;
use hubbub_shared::names::quote;
use hubbub_shared::{Timestamp, duration};
use memchr::memmem;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// How much of a reading without a usable value is quoted, in bytes.
const MAX_QUOTED_BYTES: usize = 160;
/// How far in the future a time may be, as with a wrong time zone. A later one would never age.
const MAX_TIME_AHEAD: Duration = Duration::from_secs(86_400);

/// A statement about a reading that should hold: `[FIELD] OPERATOR LIMIT`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Condition {
    /// The condition as it was written, with single spaces between its parts.
    pub text: String,
    /// The key of the condition's alert, such as `battery-should-be-above-15`.
    pub key: Arc<str>,
    /// A dotted path into JSON, or `None` for the whole reading.
    pub field: Option<String>,
    /// What is compared in place of the field's value.
    pub function: Option<Function>,
    pub operator: Operator,
    pub limit: String,
    /// The statuses that the limit stands for, if it is a set such as `2xx,401`.
    pub statuses: Vec<RangeInclusive<u16>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Function {
    /// The number of entries in a list or an object, or of characters in a text.
    Length,
    /// The time that has passed since a time.
    Age,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operator {
    Equal,
    NotEqual,
    AtMost,
    AtLeast,
    Below,
    Above,
    Contains,
    NotContains,
}

impl Function {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Function::Length => "length",
            Function::Age => "age",
        }
    }
}

impl Operator {
    pub(crate) fn symbol(self) -> &'static str {
        match self {
            Operator::Equal => "==",
            Operator::NotEqual => "!=",
            Operator::AtMost => "<=",
            Operator::AtLeast => ">=",
            Operator::Below => "<",
            Operator::Above => ">",
            Operator::Contains => "contains",
            Operator::NotContains => "not contains",
        }
    }

    /// Returns the words that follow "should".
    pub(super) fn words(self) -> &'static str {
        match self {
            Operator::Equal => "be",
            Operator::NotEqual => "not be",
            Operator::AtMost => "be at most",
            Operator::AtLeast => "be at least",
            Operator::Below => "be below",
            Operator::Above => "be above",
            Operator::Contains => "contain",
            Operator::NotContains => "not contain",
        }
    }

    pub(super) fn is_equality(self) -> bool {
        matches!(self, Operator::Equal | Operator::NotEqual)
    }

    pub(super) fn is_search(self) -> bool {
        matches!(self, Operator::Contains | Operator::NotContains)
    }

    fn compare(self, value: f64, limit: f64) -> bool {
        match self {
            Operator::AtMost => value <= limit,
            Operator::AtLeast => value >= limit,
            Operator::Below => value < limit,
            Operator::Above => value > limit,
            _ => self.holds_for(value == limit),
        }
    }

    /// Returns the verdict of an equality or a search, given whether the value matches the limit.
    fn holds_for(self, is_match: bool) -> bool {
        is_match != matches!(self, Operator::NotEqual | Operator::NotContains)
    }
}

/// The result of judging a usable value by a condition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Observation {
    pub holds: bool,
    /// The start of the value that was compared. It is empty for a search.
    pub value: String,
    /// When the value's age passes the limit, which reverses the verdict.
    #[serde(default, rename = "until_ms", skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// Whether the value is the will of an MQTT client, which has lost its connection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_will: bool,
}

/// Why a reading gives a condition no verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NoValue {
    /// The reading lacks the field, as a partial update does.
    Missing,
    /// The value is a placeholder such as `null`, or it or the reading has the wrong shape.
    Unusable,
}

impl Condition {
    /// Judges a reading at the time `now`.
    pub(crate) fn judge(
        &self,
        reading: &Reading<'_>,
        now: Timestamp,
    ) -> Result<Observation, NoValue> {
        self.judge_field(reading, self.field.as_deref(), now)
    }

    /// Like [`Condition::judge`], with `field` in place of the condition's own.
    pub(crate) fn judge_field(
        &self,
        reading: &Reading<'_>,
        field: Option<&str>,
        now: Timestamp,
    ) -> Result<Observation, NoValue> {
        let value = reading
            .value(field)
            .map_err(|WrongShape| NoValue::Unusable)?;
        let value = value.ok_or(NoValue::Missing)?;
        let is_cut = reading.is_cut && field.is_none();

        let observation = if self.operator.is_search() {
            // What is not in the start of a reading may be in its rest.
            let is_found = self.search(value, field.is_none());
            let is_found = is_found.filter(|is_found| *is_found || !is_cut);
            is_found.map(|is_found| Observation {
                holds: self.operator.holds_for(is_found),
                ..Observation::default()
            })
        } else if is_cut {
            None
        } else {
            let operand = self.operand(value, field.is_none());
            operand.and_then(|operand| self.judge_operand(&operand, now))
        };
        observation.ok_or(NoValue::Unusable)
    }

    /// Returns whether `value` contains the limit, or `None` if it is unusable. The whole reading
    /// is searched as text, even if it is JSON.
    fn search(&self, value: RawValue<'_>, is_whole: bool) -> Option<bool> {
        if value.is_list() && !is_whole {
            return self.search_list(value);
        }
        let text = if is_whole {
            value.0.into()
        } else {
            value.scalar()?
        };
        let mut starts = memmem::find_iter(text.as_bytes(), &self.limit);
        let follows_digit = |start| text[..start].ends_with(|char: char| char.is_ascii_digit());
        let is_found = starts.any(|start| !(self.is_count() && follows_digit(start)));
        (is_found || !is_placeholder(&text)).then_some(is_found)
    }

    /// Returns `true` if the limit starts with a number and a word, so that `0 errors` must not be
    /// found in `10 errors`.
    pub(super) fn is_count(&self) -> bool {
        let rest = (self.limit).trim_start_matches(|char: char| char.is_ascii_digit());
        rest.len() < self.limit.len() && rest.starts_with(' ')
    }

    /// Returns whether an entry of `list` is the limit, or has it as whole words.
    fn search_list(&self, list: RawValue<'_>) -> Option<bool> {
        // A final dot does not count, because names in DNS are written with and without it.
        let as_words =
            |text: &str| format!(" {} ", text.trim_end_matches('.').to_ascii_lowercase());
        let wanted = as_words(&self.limit);
        let (mut is_found, mut is_flat) = (false, true);
        let result = list.for_each_entry(|_, entry| match entry.scalar() {
            Some(text) => is_found |= as_words(&text).contains(&wanted),
            None => is_flat = false,
        });
        (is_found || is_flat && result.is_ok()).then_some(is_found)
    }

    /// Returns the text that is compared with the limit, or `None` if `value` has the wrong shape.
    fn operand<'a>(&self, value: RawValue<'a>, is_whole: bool) -> Option<Cow<'a, str>> {
        let is_text = is_whole || value.0.starts_with('"');
        let length = match (self.function, value.scalar()) {
            (Some(Function::Length), None) => {
                let mut count = 0;
                value.for_each_entry(|_, _| count += 1).ok()?;
                count
            }
            (Some(Function::Length), Some(text))
                if is_text && (text.is_empty() || !is_placeholder(&text)) =>
            {
                text.chars().count()
            }
            (Some(Function::Length), Some(_)) => return None,
            // Whatever its shape, a value is not `null`.
            (None, None) if self.limit == "null" => return Some(value.0.into()),
            (_, scalar) => return scalar,
        };
        Some(length.to_string().into())
    }

    /// Judges what is compared with the limit, such as an earlier [`Observation::value`]. Returns
    /// `None` if it is unusable. The condition must not be a search.
    pub(super) fn judge_operand(&self, operand: &str, now: Timestamp) -> Option<Observation> {
        let operand = operand.trim();
        let mut until = None;
        let holds = if self.function == Some(Function::Age) {
            let time = reading::time(operand).filter(|time| *time <= now + MAX_TIME_AHEAD)?;
            let passes_at = time + duration::parse(&self.limit).ok()?;
            until = (now < passes_at).then_some(passes_at);
            until.is_some() == self.wants_young()
        } else {
            self.compare(operand)?
        };
        Some(Observation {
            holds,
            value: operand[..operand.floor_char_boundary(MAX_VALUE_BYTES)].to_owned(),
            until,
            is_will: false,
        })
    }

    fn wants_young(&self) -> bool {
        matches!(self.operator, Operator::Below | Operator::AtMost)
    }

    /// Returns the verdict on `value`, or `None` if it is unusable.
    fn compare(&self, value: &str) -> Option<bool> {
        let (operator, limit) = (self.operator, self.limit.as_str());
        if operator.is_equality() {
            if value.eq_ignore_ascii_case(limit) {
                return Some(operator.holds_for(true));
            }
            if let Some((value, limit)) = boolean(value).zip(boolean(limit)) {
                return Some(operator.holds_for(value == limit));
            }
        }
        if let Some(limit) = number(limit) {
            return Some(operator.compare(quantity(value)?, limit));
        }
        if !self.statuses.is_empty() {
            let status = value.parse().ok()?;
            let is_member = self.statuses.iter().any(|range| range.contains(&status));
            return Some(operator.holds_for(is_member));
        }
        let needs_boolean = matches!(limit, "true" | "false");
        (!needs_boolean && !is_placeholder(value)).then(|| operator.holds_for(false))
    }

    /// Returns the field's name for people.
    pub(crate) fn subject(&self) -> &str {
        self.field.as_deref().unwrap_or("the reading")
    }

    /// Describes an observation, as in `battery is 9`.
    pub(crate) fn describe(&self, observation: &Observation) -> String {
        let (subject, limit) = (self.subject(), &self.limit);
        match self.function {
            Some(Function::Length) => format!("the length of {subject} is {}", observation.value),
            Some(Function::Age) if observation.holds == self.wants_young() => {
                format!("{subject} is less than {limit} old")
            }
            Some(Function::Age) => format!("{subject} is more than {limit} old"),
            None if !self.operator.is_search() => {
                format!("{subject} is {}", display(&observation.value))
            }
            None if observation.holds == self.operator.holds_for(true) => {
                format!("{subject} contains {}", quote(limit))
            }
            None => format!("{subject} does not contain {}", quote(limit)),
        }
    }

    /// Describes an observation that fails, as in `battery is 9, but should be above 15`.
    pub(crate) fn describe_fault(&self, observation: &Observation) -> String {
        let fact = self.describe(observation);
        let words = self.operator.words();
        if self.operator.is_search() {
            fact
        } else if self.function == Some(Function::Age) {
            format!("{fact}: {}", escape_text(&observation.value))
        } else if !self.statuses.is_empty() {
            format!("{fact}, but should {words} {}", self.limit)
        } else if self.operator == Operator::NotEqual {
            format!("{fact}, but should not be")
        } else {
            format!("{fact}, but should {words} {}", display(&self.limit))
        }
    }

    /// Returns a sentence that quotes a reading which gives the condition no verdict.
    pub(super) fn describe_no_value(&self, reading: &Reading<'_>) -> String {
        let (subject, value) = match reading.value(self.field.as_deref()) {
            Ok(Some(value)) => (self.subject(), value.0),
            _ => ("the reading", reading.text()),
        };
        let value = match value {
            _ if reading.is_cut => "too long".to_owned(),
            "" => "empty".to_owned(),
            _ => escape_text(&shorten(value, MAX_QUOTED_BYTES)),
        };
        format!("No usable value for '{}': {subject} is {value}", self.text)
    }
}

/// Formats a value for people: numbers and Booleans as they are, and other text in quotes.
fn display(value: &str) -> String {
    if quantity(value).is_some() || matches!(value, "true" | "false") {
        escape_text(value.trim())
    } else {
        quote(value)
    }
}
