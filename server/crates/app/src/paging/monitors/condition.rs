//! Conditions on readings, such as `battery > 15`.

use crate::paging::alerts::key::normalize_key;
use hubbub_shared::encoding::escape::needs_escape;
use hubbub_shared::encoding::tree;
use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::{
    MAX_CONDITION_BYTES, MAX_CONDITIONS, MAX_READING_JSON_BYTES,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Cow;
use std::cell::OnceCell;
use std::sync::Arc;

/// The longest number, and the longest part of a value that is kept, in bytes.
const MAX_VALUE_BYTES: usize = 64;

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
    pub operator: Operator,
    pub limit: String,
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
}

impl Operator {
    /// `<=` precedes `<`, so that the first match is the longest.
    const ALL: [Operator; 7] = [
        Operator::Equal,
        Operator::NotEqual,
        Operator::AtMost,
        Operator::AtLeast,
        Operator::Below,
        Operator::Above,
        Operator::Contains,
    ];

    pub(crate) fn symbol(self) -> &'static str {
        match self {
            Operator::Equal => "==",
            Operator::NotEqual => "!=",
            Operator::AtMost => "<=",
            Operator::AtLeast => ">=",
            Operator::Below => "<",
            Operator::Above => ">",
            Operator::Contains => "contains",
        }
    }

    /// Returns the words that follow "should".
    fn words(self) -> &'static str {
        match self {
            Operator::Equal => "be",
            Operator::NotEqual => "not be",
            Operator::AtMost => "be at most",
            Operator::AtLeast => "be at least",
            Operator::Below => "be below",
            Operator::Above => "be above",
            Operator::Contains => "contain",
        }
    }

    /// Splits the operator off the start of `text`.
    fn split(text: &str) -> Option<(Operator, &str)> {
        Operator::ALL.into_iter().find_map(|operator| {
            let rest = text.strip_prefix(operator.symbol())?;
            let is_whole = operator != Operator::Contains || rest.starts_with(' ');
            is_whole.then_some((operator, rest.trim_start()))
        })
    }
}

/// The result of judging one reading by one condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Observation {
    pub holds: bool,
    /// The start of the value that was compared. It is empty for `contains`.
    pub value: String,
}

/// A payload. It is parsed as JSON at most once, when a condition first names a field.
pub(crate) struct Reading<'a> {
    text: &'a str,
    json: OnceCell<Option<Value>>,
}

impl<'a> Reading<'a> {
    pub(crate) fn new(text: &'a str) -> Reading<'a> {
        Reading {
            text: text.trim(),
            json: OnceCell::new(),
        }
    }

    /// Returns the string, number or Boolean at a dotted path.
    fn field(&self, path: &str) -> Option<Cow<'_, str>> {
        let json = self.json.get_or_init(|| {
            let fits = self.text.len() <= MAX_READING_JSON_BYTES;
            fits.then(|| tree::parse(self.text.as_bytes()).ok())?
        });
        match look_up(json.as_ref()?, path)? {
            Value::String(text) => Some(text.into()),
            scalar @ (Value::Number(_) | Value::Bool(_)) => Some(scalar.to_string().into()),
            Value::Null | Value::Array(_) | Value::Object(_) => None,
        }
    }
}

/// Follows a dotted path. A key may itself contain dots, as Tasmota's `PM2.5` does.
fn look_up<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    let child = |key: &str| match value {
        Value::Array(items) => items.get(key.parse::<usize>().ok()?),
        _ => value.get(key),
    };
    child(path).or_else(|| {
        let mut splits = path.match_indices('.');
        let (parent, dot) = splits.find_map(|(dot, _)| Some((child(&path[..dot])?, dot)))?;
        look_up(parent, &path[dot + 1..])
    })
}

/// Parses a finite number. Sensors report a failure as `nan`.
fn number(text: &str) -> Option<f64> {
    if text.len() > MAX_VALUE_BYTES {
        return None;
    }
    text.trim().parse().ok().filter(|it: &f64| it.is_finite())
}

/// Formats a value for people: numbers and Booleans as they are, and other text in quotes.
fn display(value: &str) -> String {
    if number(value).is_some() || matches!(value, "true" | "false") {
        value.trim().to_owned()
    } else {
        quote(value)
    }
}

impl Condition {
    /// Parses one condition, or several that `and` joins, and stops at one more than
    /// [`MAX_CONDITIONS`]. Fails with `bad-argument`.
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Condition>, ProtocolError> {
        let mut conditions = Vec::new();
        let mut rest = Some(text.trim());
        while let Some(next) = rest
            && conditions.len() <= MAX_CONDITIONS
        {
            let split = Condition::split(next).and_then(|(condition, after)| {
                // The stored text must parse to the same condition, or the row would not load.
                match Condition::try_from(condition.text.clone()) {
                    Ok(loaded) if loaded == condition => Ok((condition, after)),
                    _ => Err("its field needs quotes"),
                }
            });
            let (condition, after) = split.map_err(|reason| {
                ProtocolError::bad_argument(format!(
                    "{} is not a condition, because {reason}; write what should hold, such as \
                     '< -15', 'battery >= 20' or 'state == online'",
                    quote(text)
                ))
            })?;
            conditions.push(condition);
            rest = after;
        }
        Ok(conditions)
    }

    /// Parses the first condition of `text`. Also returns the text after its `and`, if it has one.
    fn split(text: &str) -> Result<(Condition, Option<&str>), &'static str> {
        if text.contains(needs_escape) {
            return Err("it has control characters");
        }
        let field_len = match Operator::split(text) {
            Some(_) => 0,
            None => quoted_len(text)
                .or(text.find([' ', '=', '!', '<', '>']))
                .unwrap_or(0),
        };
        let (written_field, rest) = text.split_at(field_len);
        let (operator, rest) = Operator::split(rest.trim_start())
            .ok_or("it needs one of ==, !=, <, <=, >, >= and contains after the field")?;
        if written_field.starts_with(['.', '$']) || written_field.ends_with(['.', ']']) {
            return Err("a field is a path such as sensors.0.temperature");
        }

        let limit_len = quoted_len(rest).or(rest.find(" and "));
        let (written_limit, rest) = rest.split_at(limit_len.unwrap_or(rest.len()));
        let written_limit = written_limit.trim_end();
        let next = rest.trim_start().strip_prefix("and ").map(str::trim_start);
        if written_limit.is_empty() {
            return Err("it has no value");
        }
        let limit = unquote(written_limit);
        let is_ambiguous = limit == written_limit
            && (limit.contains(['=', '<', '>', '&', '|'])
                || limit.starts_with(['"', '\''])
                || limit.to_ascii_lowercase().contains(" or "));
        if is_ambiguous || next.is_none() && !rest.is_empty() {
            return Err("there is no `or`, and a value with operators or quotes needs quotes");
        }
        let needs_number = !matches!(
            operator,
            Operator::Equal | Operator::NotEqual | Operator::Contains
        );
        if needs_number && number(limit).is_none() {
            return Err("this comparison needs a number without a unit");
        }

        if written_field.len() + written_limit.len() > MAX_CONDITION_BYTES {
            return Err("it is too long");
        }

        let field = unquote(written_field);
        let key = format!(
            "{field}-should-{}-{limit}",
            operator.words().replace(' ', "-")
        );
        let text = format!("{written_field} {} {written_limit}", operator.symbol());
        let condition = Condition {
            text: text.trim_start().to_owned(),
            key: normalize_key(&key[usize::from(field.is_empty())..]).into(),
            field: (!field.is_empty()).then(|| field.to_owned()),
            operator,
            limit: limit.to_owned(),
        };
        Ok((condition, next))
    }

    /// Judges a reading. Returns `None` if it has no usable value: the field is missing, or is not a
    /// number although the limit is one.
    pub(crate) fn judge(&self, reading: &Reading<'_>) -> Option<Observation> {
        // An empty message only clears an MQTT topic.
        if reading.text.is_empty() {
            return None;
        }
        self.judge_field(reading, self.field.as_deref())
    }

    /// Like [`Condition::judge`], with `field` in place of the condition's own.
    pub(crate) fn judge_field(
        &self,
        reading: &Reading<'_>,
        field: Option<&str>,
    ) -> Option<Observation> {
        let value = match field {
            Some(path) => reading.field(path)?,
            None => reading.text.into(),
        };
        if self.operator == Operator::Contains {
            return Some(Observation {
                holds: memchr::memmem::find(value.as_bytes(), self.limit.as_bytes()).is_some(),
                value: String::new(),
            });
        }
        // A JSON document is compared by its fields.
        if field.is_none() && value.starts_with(['{', '[']) {
            return None;
        }

        let value = if field.is_none() {
            unquote(&value)
        } else {
            &value
        };
        let holds = match number(&self.limit) {
            Some(limit) => self.compare(number(value)?, limit),
            None => value.eq_ignore_ascii_case(&self.limit) == (self.operator == Operator::Equal),
        };
        Some(Observation {
            holds,
            value: value[..value.floor_char_boundary(MAX_VALUE_BYTES)].to_owned(),
        })
    }

    fn compare(&self, value: f64, limit: f64) -> bool {
        match self.operator {
            Operator::Equal | Operator::Contains => value == limit,
            Operator::NotEqual => value != limit,
            Operator::AtMost => value <= limit,
            Operator::AtLeast => value >= limit,
            Operator::Below => value < limit,
            Operator::Above => value > limit,
        }
    }

    /// Returns the field's name for people.
    pub(crate) fn subject(&self) -> &str {
        self.field.as_deref().unwrap_or("the reading")
    }

    /// Describes an observation, as in `battery is 9`.
    pub(crate) fn describe(&self, observation: &Observation) -> String {
        let subject = self.subject();
        match (self.operator, observation.holds) {
            (Operator::Contains, true) => format!("{subject} contains {}", quote(&self.limit)),
            (Operator::Contains, false) => {
                format!("{subject} does not contain {}", quote(&self.limit))
            }
            _ => format!("{subject} is {}", display(&observation.value)),
        }
    }

    /// Describes an observation that fails, as in `battery is 9, but should be above 15`.
    pub(crate) fn describe_fault(&self, observation: &Observation) -> String {
        let fact = self.describe(observation);
        match self.operator {
            Operator::Contains => fact,
            Operator::NotEqual => format!("{fact}, but should not be"),
            _ => {
                let words = self.operator.words();
                format!("{fact}, but should {words} {}", display(&self.limit))
            }
        }
    }
}

/// Returns the length of the quoted text at the start of `text`, including its quotes.
fn quoted_len(text: &str) -> Option<usize> {
    let mark = text.chars().next().filter(|it| matches!(it, '"' | '\''))?;
    text[1..].find(mark).map(|len| len + 2)
}

fn unquote(text: &str) -> &str {
    match quoted_len(text) {
        Some(len) if len == text.len() => &text[1..len - 1],
        _ => text,
    }
}

impl TryFrom<String> for Condition {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Condition, &'static str> {
        Condition::split(&text).map(|(condition, _)| condition)
    }
}

impl From<Condition> for String {
    fn from(condition: Condition) -> String {
        condition.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Condition {
        let mut conditions = Condition::parse_all(text).expect(text);
        assert_eq!(conditions.len(), 1);
        conditions.remove(0)
    }

    /// Checks each condition's verdict on `payload`.
    #[track_caller]
    fn check(payload: &str, cases: &[(&str, Option<bool>)]) {
        for (text, expected) in cases {
            let observation = parse(text).judge(&Reading::new(payload));
            assert_eq!(observation.map(|it| it.holds), *expected, "{text}");
        }
    }

    /// <https://www.zigbee2mqtt.io/devices/SJCGQ11LM.html>, and the page "Device Availability".
    #[test]
    fn zigbee2mqtt() {
        let leak_sensor = r#"{"battery":100,"battery_low":false,"device_temperature":24,
            "linkquality":87,"power_outage_count":null,"update":{"state":"idle"},
            "voltage":3025,"water_leak":false}"#;
        check(
            leak_sensor,
            &[
                ("water_leak == false", Some(true)),
                ("battery_low != false", Some(false)),
                ("battery>15", Some(true)),
                ("voltage >= 3025.5", Some(false)),
                ("update.state == idle", Some(true)),
                ("power_outage_count < 3", None),
                ("update == idle", None),
                ("batery > 15", None),
            ],
        );
        check(
            r#"{"state":"offline"}"#,
            &[("state == online", Some(false)), ("== online", None)],
        );
    }

    /// <https://tasmota.github.io/docs/JSON-Status-Responses/>, and the page "MQTT".
    #[test]
    fn tasmota() {
        let sensor = r#"{"Time":"2020-01-02T10:40:13","DS18B20-1":{"Id":"0316A279C254",
            "Temperature":-18.4},"PMS5003":{"PM1":2,"PM2.5":31},"ENERGY":{"Power":[0,1250]},
            "AM2301":{"Temperature":null},"Switch1":"ON","TempUnit":"C"}"#;
        check(
            sensor,
            &[
                ("DS18B20-1.Temperature < -15", Some(true)),
                ("PMS5003.PM2.5 <= 25", Some(false)),
                ("ENERGY.Power.1 > 1000", Some(true)),
                ("ENERGY.Power.2 > 1000", None),
                ("AM2301.Temperature < 30", None),
                ("Switch1 == off", Some(false)),
            ],
        );
        check("Online", &[("== online", Some(true))]);
        check("Offline", &[("== Online", Some(false))]);
    }

    /// <https://shelly-api-docs.shelly.cloud/gen1/#shelly-flood-mqtt>, and Gen2's "Notifications".
    #[test]
    fn shelly() {
        check("true", &[("== false", Some(false))]);
        check("21.62", &[("== 21.620", Some(true))]);
        let event = r#"{"src":"shellyplus1pm-a8032ab12345","dst":"events","method":"NotifyStatus",
            "params":{"ts":1631186545.04,"switch:0":{"id":0,"apower":8.9,"output":true}}}"#;
        check(
            event,
            &[
                ("params.switch:0.apower > 5", Some(true)),
                ("params.switch:0.output == true", Some(true)),
                ("params.temperature:0.tC < 30", None),
            ],
        );
    }

    /// <https://esphome.io/components/mqtt/>: states are plain text.
    #[test]
    fn esphome() {
        check("-17.5\n", &[("< -15", Some(true)), ("!= 0", Some(true))]);
        check("", &[("contains ON", None)]);
        check("ON", &[("== OFF", Some(false))]);
        check("offline", &[("== online", Some(false))]);
        for payload in ["nan", "NaN", "-inf", "unavailable", "None", ""] {
            check(payload, &[("< -15", None), ("!= 0", None)]);
        }
    }

    #[test]
    fn numbers_in_strings_are_numbers() {
        check(r#"{"t":"9"}"#, &[("t < 10", Some(true))]);
        check(r#""9""#, &[("< 10", Some(true))]);
    }

    #[test]
    fn quotes_protect_spaces_and_operators() {
        check(
            r#"{"air quality":"good and clean"}"#,
            &[
                ("'air quality' == 'good and clean'", Some(true)),
                (r#""air quality" contains d c"#, Some(true)),
                (r#"contains '":"good'"#, Some(true)),
            ],
        );
        let range = Condition::parse_all("t>2 and t < 8").expect("it is valid");
        assert_eq!([&range[0].text, &range[1].text], ["t > 2", "t < 8"]);
    }

    #[test]
    fn mistakes_are_refused_with_an_example() {
        for text in [
            "",
            "battery",
            "battery >",
            "battery = 5",
            "battery => 5",
            "battery === 5",
            "< warm",
            "< 5 °C",
            "< nan",
            "a - b > 5",
            "state == on or state == off",
            "state == on OR off",
            "a == 1 && b == 2",
            "a == 'x",
            "a == 'x' y",
            "$.a > 1",
            "a[0] > 1",
            "contains Terms and Conditions",
            "a == \u{1b}",
            "contains!=a",
        ] {
            let error = Condition::parse_all(text).expect_err(text);
            assert!(error.message.contains("'< -15'"), "{error}");
        }
    }

    #[test]
    fn hostile_payloads_have_no_fields() {
        let deep = "[".repeat(100_000);
        let large = format!(r#"{{"a":1,"b":"{}"}}"#, "x".repeat(MAX_READING_JSON_BYTES));
        for payload in [deep, large] {
            check(&payload, &[("a > 0", None), ("> 0", None)]);
        }
    }
}
