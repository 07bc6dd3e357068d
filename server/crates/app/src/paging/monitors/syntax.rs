//! Parses conditions, and refuses those that would not mean what they say.

use super::condition::{Condition, Function, Operator};
use super::reading::number;
use crate::paging::alerts::key::normalize_key;
use hubbub_shared::duration;
use hubbub_shared::encoding::escape::needs_escape;
use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::ProtocolError;
use hubbub_shared::protocol::limits::{MAX_CONDITION_BYTES, MAX_CONDITIONS};
use std::ops::RangeInclusive;

/// The statuses of HTTP (RFC 9110, section 15).
pub(super) const STATUSES: RangeInclusive<u16> = 100..=599;

/// `<=` precedes `<`, so that the first match is the longest.
const OPERATORS: [Operator; 8] = [
    Operator::Equal,
    Operator::NotEqual,
    Operator::AtMost,
    Operator::AtLeast,
    Operator::Below,
    Operator::Above,
    Operator::Contains,
    Operator::NotContains,
];

impl Condition {
    /// Parses one condition, or several that `and` joins, and stops at one more than
    /// [`MAX_CONDITIONS`]. Fails with `bad-argument`.
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Condition>, ProtocolError> {
        let invalid = |reason| {
            ProtocolError::bad_argument(format!(
                "{} is not a condition, because {reason}; write what should hold, such as \
                 '< -15', 'battery >= 20' or 'state == online'",
                quote(text)
            ))
        };
        let mut conditions = Vec::new();
        let mut rest = Some(text.trim());
        while let Some(next) = rest
            && conditions.len() <= MAX_CONDITIONS
        {
            let (condition, after) = Condition::split(next).map_err(invalid)?;
            // The stored text must parse to the same condition, or the row would not load.
            if Condition::try_from(condition.text.clone()).as_ref() != Ok(&condition) {
                return Err(invalid("its field needs quotes"));
            }
            if let Some(advice) = condition.misunderstanding() {
                return Err(condition.refusal(advice));
            }
            conditions.push(condition);
            rest = after;
        }
        Ok(conditions)
    }

    /// Parses the first condition of `text`. Also returns the text after its `and`, if it has one.
    ///
    /// This also loads stored conditions, so further reasons to refuse one belong in
    /// [`Condition::misunderstanding`].
    fn split(text: &str) -> Result<(Condition, Option<&str>), &'static str> {
        if text.contains(needs_escape) {
            return Err("it has control characters");
        }
        let (written_field, rest) = text.split_at(field_len(text));
        let (operator, rest) = split_operator(rest.trim_start()).ok_or(
            "it needs one of ==, !=, <, <=, >, >=, contains and not contains after the field",
        )?;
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
            return Err(
                "only `and` joins conditions, and a value with operators or quotes needs quotes",
            );
        }
        if written_field.len() + written_limit.len() > MAX_CONDITION_BYTES {
            return Err("it is too long");
        }

        let (function, field) = split_function(written_field);
        let is_order = !operator.is_equality() && !operator.is_search();
        if is_order && function.is_none() && number(limit).is_none() {
            return Err(
                "this comparison needs a number without a unit, or a time's age as in \
                 'age(last_seen) < 1h'",
            );
        }

        let subject = unquote(written_field);
        let words = operator.words().replace(' ', "-");
        let key = format!("{subject}-should-{words}-{limit}");
        let text = format!("{written_field} {} {written_limit}", operator.symbol());
        let is_set = operator.is_equality() && number(limit).is_none();
        let statuses = parse_statuses(limit).filter(|_| is_set);
        let condition = Condition {
            text: text.trim_start().to_owned(),
            key: normalize_key(&key[usize::from(subject.is_empty())..]).into(),
            field: (!field.is_empty()).then(|| field.to_owned()),
            function,
            operator,
            limit: limit.to_owned(),
            statuses: statuses.unwrap_or_default(),
        };
        Ok((condition, next))
    }

    /// Returns advice if the condition could never be judged, or never fail, as its author expects.
    fn misunderstanding(&self) -> Option<&'static str> {
        let (operator, limit) = (self.operator, self.limit.as_str());
        let field = self.field.as_deref().unwrap_or_default();
        let (written_field, _) = self.text.split_at(field_len(&self.text));
        let is_literal_field = written_field.ends_with(['"', '\'']);

        let is_age = duration::parse(limit).is_ok_and(|age| !age.is_zero());
        Some(match self.function {
            Some(Function::Length) if operator.is_search() || number(limit).is_none() => {
                "compare a length with a number, as in 'length(errors) == 0'"
            }
            Some(Function::Age) if operator.is_search() || operator.is_equality() || !is_age => {
                "compare an age with a duration, by < or >, as in 'age(last_seen) < 1h'"
            }
            _ if !is_literal_field && field.contains('(') => {
                "the functions are length and age, as in 'length(errors) == 0'"
            }
            _ if !is_literal_field && field.contains(['[', '*']) => {
                "a field is one path, such as sensors.0.temperature"
            }
            _ => return self.misunderstood_limit(),
        })
    }

    /// Returns advice if the limit looks like more than the one text that it is.
    pub(super) fn misunderstood_limit(&self) -> Option<&'static str> {
        let (operator, limit) = (self.operator, self.limit.as_str());
        let is_literal_limit = self.text.ends_with(['"', '\'']);
        let is_pattern = operator.is_equality() && !is_literal_limit;
        let advice = if is_pattern && limit.starts_with(['[', '{']) {
            "check a list or an object by its length or its entries, as in \
             'length(errors) == 0' or 'tags contains ready'"
        } else if is_pattern && (limit.starts_with('*') || limit.ends_with(['*', ')'])) {
            "a value has no wildcards or functions; write 'state contains run' or \
             'status == 200,401', or put a literal value in quotes"
        } else if is_pattern && self.statuses.is_empty() && is_list(limit) {
            "only statuses of HTTP have lists and ranges; write 'state != error and state != \
             fault' or 'code >= 1 and code <= 9', or put a literal value in quotes"
        } else if !is_literal_limit && limit.contains(" AND ") {
            "join whole conditions, as in 'state != error and state != fault'"
        } else if operator.is_search() && limit.is_empty() {
            "every text contains the empty one; write 'length(name) > 0'"
        } else {
            return None;
        };
        Some(advice)
    }

    /// Returns the `bad-argument` error for a condition that is well-formed, but of no use.
    pub(super) fn refusal(&self, advice: &str) -> ProtocolError {
        ProtocolError::bad_argument(format!("cannot check {}: {advice}", quote(&self.text)))
    }
}

/// Returns the length of the field at the start of a condition, with its quotes or its function.
fn field_len(text: &str) -> usize {
    if split_operator(text).is_some() {
        return 0;
    }
    let quoted_argument_len = || {
        let (name, argument) = text.split_once('(')?;
        let len = name.len() + quoted_len(argument)? + "()".len();
        split_function(text.get(..len)?).0.and(Some(len))
    };
    let bare_len = || text.find([' ', '=', '!', '<', '>']);
    let len = quoted_len(text).or_else(quoted_argument_len);
    len.or_else(bare_len).unwrap_or(0)
}

/// Splits the operator off the start of `text`.
fn split_operator(text: &str) -> Option<(Operator, &str)> {
    OPERATORS.into_iter().find_map(|operator| {
        let rest = text.strip_prefix(operator.symbol())?;
        let is_whole = !operator.is_search() || rest.starts_with(' ');
        is_whole.then_some((operator, rest.trim_start()))
    })
}

/// Returns the function around a field, if it has one, and the field without its quotes.
fn split_function(written: &str) -> (Option<Function>, &str) {
    for function in [Function::Length, Function::Age] {
        let call = written.strip_prefix(function.name());
        if let Some(field) = call.and_then(|call| call.strip_prefix('(')?.strip_suffix(')')) {
            return (Some(function), unquote(field));
        }
    }
    (None, unquote(written))
}

/// Returns `true` if a value looks like several: `a,b` or `1-9`.
fn is_list(text: &str) -> bool {
    let is_range = |(first, last)| number(first).and(number(last)).is_some();
    text.contains(',') || text.split_once('-').is_some_and(is_range)
}

/// Parses a set of statuses, such as `2xx`, `200-299` or `200,401`.
fn parse_statuses(text: &str) -> Option<Vec<RangeInclusive<u16>>> {
    let parse = |text: &str| text.trim().parse().ok().filter(|it| STATUSES.contains(it));
    let ranges = text.split(',').map(|item| {
        let item = item.to_ascii_lowercase();
        let (first, last) = item.split_once('-').unwrap_or((&item, &item));
        let range = parse(&first.replace('x', "0"))?..=parse(&last.replace('x', "9"))?;
        (!range.is_empty()).then_some(range)
    });
    ranges.collect()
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
