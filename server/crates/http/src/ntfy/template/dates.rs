//! Implements Go's time layouts, and the date and duration functions of Sprig (a library of Go
//! template functions).
//!
//! A layout describes a format by showing how Go's reference time, `Mon Jan 2 15:04:05 MST 2006`,
//! would be written in it. The gtmpl template engine has no time type, so a time is represented as
//! a string in Go's default format.

use super::functions::{Result, error, exact_args, integer, text};
use super::sandbox::{charge, check_deadline};
use chrono::format::{Parsed, StrftimeItems, parse_and_remainder};
use chrono::{
    DateTime, Datelike, FixedOffset, Local, NaiveDate, TimeDelta, TimeZone, Timelike, Utc,
};
use gtmpl_ng::{Func, Value};
use hubbub_shared::{clock, duration};

type Time = DateTime<FixedOffset>;

/// The layout of Go's `Time.String`.
const DEFAULT_LAYOUT: &str = "2006-01-02 15:04:05.999999999 -0700 MST";
/// The result of `toDate` for input that does not match the layout.
const ZERO_TIME: &str = "0001-01-01 00:00:00 +0000 UTC";
const ISO_DATE: &str = "2006-01-02";
/// The maximum factor by which a formatted time can be longer than its layout. For example, the
/// month `1` may become `12`.
const MAX_GROWTH: usize = 2;

pub(super) const FUNCTIONS: &[(&str, Func)] = &[
    ("now", |args| {
        exact_args::<0>(args).and_then(|_| time_to_value(now()))
    }),
    ("date", |args| {
        exact_args(args).and_then(|[layout, time]| format_in(&text(layout), time, "Local"))
    }),
    ("dateInZone", date_in_zone),
    ("htmlDate", |args| {
        exact_args(args).and_then(|[time]| format_in(ISO_DATE, time, "Local"))
    }),
    ("htmlDateInZone", |args| {
        exact_args(args).and_then(|[time, zone]| format_in(ISO_DATE, time, &text(zone)))
    }),
    ("unixEpoch", |args| {
        exact_args(args).and_then(|[time]| Ok(require_time(time)?.timestamp().to_string().into()))
    }),
    ("dateModify", modify_or_keep),
    // An alias, because an example in ntfy's documentation uses this spelling.
    ("date_modify", modify_or_keep),
    ("mustDateModify", must_modify),
    ("toDate", |args| {
        to_date(args)?.map_or_else(|| Ok(ZERO_TIME.into()), time_to_value)
    }),
    ("mustToDate", |args| {
        time_to_value(to_date(args)?.ok_or_else(|| error("the date does not match the layout"))?)
    }),
    ("ago", |args| {
        exact_args(args).and_then(|[time]| Ok(ago(time_or_now(time)?).into()))
    }),
    ("duration", |args| {
        exact_args(args).map(|[seconds]| format_seconds(text(seconds).parse().unwrap_or(0)).into())
    }),
    ("durationRound", |args| {
        exact_args(args).map(|[value]| round_duration(value).into())
    }),
];

/// An element of a layout.
#[derive(Clone, Copy)]
enum Element {
    /// A field, with its `strftime` specifier.
    Field(&'static str),
    /// The offset from UTC. Holds the `strftime` specifier, and whether a zero offset is written as
    /// `Z`.
    Offset(&'static str, bool),
    /// The abbreviation of the time zone.
    Zone,
    /// Fractional seconds: the separator, the number of digits, and whether trailing zeros are
    /// trimmed.
    Fraction(char, usize, bool),
    Literal(char),
}

/// The fields of Go's reference time with their `strftime` specifiers. The first match wins, so
/// `January` must be listed before `Jan`.
const FIELDS: [(&str, &str); 21] = [
    ("January", "%B"),
    ("Jan", "%b"),
    ("Monday", "%A"),
    ("Mon", "%a"),
    ("2006", "%Y"),
    ("002", "%j"),
    ("01", "%m"),
    ("02", "%d"),
    ("03", "%I"),
    ("04", "%M"),
    ("05", "%S"),
    ("06", "%y"),
    ("15", "%H"),
    ("_2", "%e"),
    ("1", "%-m"),
    ("2", "%-d"),
    ("3", "%-I"),
    ("4", "%-M"),
    ("5", "%-S"),
    ("PM", "%p"),
    ("pm", "%P"),
];
const OFFSETS: [(&str, &str); 4] = [
    ("07:00:00", "%::z"),
    ("07:00", "%:z"),
    ("0700", "%z"),
    ("07", "%:::z"),
];

/// Splits a layout into its elements.
fn elements(mut layout: &str) -> impl Iterator<Item = Element> + '_ {
    std::iter::from_fn(move || {
        let (element, length) = first_element(layout)?;
        layout = &layout[length..];
        Some(element)
    })
}

/// Returns the first element of a layout, and its length in bytes.
fn first_element(layout: &str) -> Option<(Element, usize)> {
    let first = layout.chars().next()?;
    let rest = &layout[first.len_utf8()..];
    let special = match first {
        '-' | 'Z' => OFFSETS
            .iter()
            .find(|(name, _)| rest.starts_with(name))
            .map(|(name, specifier)| (Element::Offset(specifier, first == 'Z'), 1 + name.len())),
        '.' | ',' => ['0', '9'].into_iter().find_map(|digit| {
            let after = rest.trim_start_matches(digit);
            let digits = rest.len() - after.len();
            let is_fraction = digits > 0 && !after.starts_with(|c: char| c.is_ascii_digit());
            is_fraction.then_some((
                Element::Fraction(first, digits.min(9), digit == '9'),
                1 + digits,
            ))
        }),
        'M' if rest.starts_with("ST") => Some((Element::Zone, 3)),
        '_' if rest.starts_with("2006") => Some((Element::Literal('_'), 1)),
        _ => None,
    };
    // As in Go, `Mon` and `Jan` are literal text when they start a longer word, such as `Month` or
    // `Janet`.
    let starts_longer_word = |name: &str| {
        ["Jan", "Mon"].contains(&name) && layout[3..].starts_with(|c: char| c.is_ascii_lowercase())
    };
    let field = || {
        let (name, specifier) = FIELDS
            .iter()
            .find(|(name, _)| layout.starts_with(name) && !starts_longer_word(name))?;
        Some((Element::Field(specifier), name.len()))
    };
    special
        .or_else(field)
        .or(Some((Element::Literal(first), first.len_utf8())))
}

fn format(layout: &str, time: Time) -> Result {
    if !(0..=9999).contains(&time.year()) {
        return Err(out_of_range());
    }
    charge(MAX_GROWTH * layout.len())?;

    let mut out = String::new();
    let is_utc = time.offset().local_minus_utc() == 0;
    for element in elements(layout) {
        check_deadline()?;
        match element {
            Element::Offset(_, true) if is_utc => out.push('Z'),
            Element::Field(specifier) | Element::Offset(specifier, _) => {
                out += &time.format(specifier).to_string()
            }
            Element::Zone if is_utc => out += "UTC",
            Element::Zone => out += &time.format("%z").to_string(),
            Element::Fraction(separator, digits, is_trimmed) => {
                let fraction = &format!("{separator}{:09}", time.nanosecond())[..=digits];
                out += if is_trimmed {
                    fraction.trim_end_matches('0').trim_end_matches(separator)
                } else {
                    fraction
                };
            }
            Element::Literal(c) => out.push(c),
        }
    }
    Ok(out.into())
}

/// Parses a time, in the local zone unless `text` has an offset. Missing fields default to January
/// 1 of year 0.
fn parse(layout: &str, mut text: &str) -> Option<Time> {
    let mut parsed = Parsed::new();
    for element in elements(layout) {
        let specifier = match element {
            // As in Go, a fraction may follow the seconds even if the layout has none.
            Element::Field("%S" | "%-S") => "%S%.f",
            Element::Field(specifier) => specifier,
            Element::Offset(..) => "%#z",
            Element::Fraction(separator, ..) => {
                let digits = text
                    .strip_prefix(separator)
                    .filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
                text = digits.map_or(text, |digits| {
                    digits.trim_start_matches(|c: char| c.is_ascii_digit())
                });
                continue;
            }
            Element::Zone if text.starts_with(['+', '-']) => "%#z",
            Element::Zone => {
                // As in Go, a zone abbreviation does not determine the offset.
                text = text.trim_start_matches(|c: char| c.is_ascii_uppercase());
                let _ = parsed.set_offset(0);
                continue;
            }
            Element::Literal(c) => {
                text = text.strip_prefix(c)?;
                continue;
            }
        };
        text = parse_and_remainder(&mut parsed, text, StrftimeItems::new(specifier)).ok()?;
    }

    let short_year = parsed
        .year_mod_100()
        .map(|year| year + if year < 69 { 2000 } else { 1900 });
    let year = parsed.year().or(short_year).unwrap_or(0);
    let date = match parsed.ordinal() {
        Some(day) => NaiveDate::from_yo_opt(year, day),
        None => {
            NaiveDate::from_ymd_opt(year, parsed.month().unwrap_or(1), parsed.day().unwrap_or(1))
        }
    };
    let hour = 12 * parsed.hour_div_12().unwrap_or(0) + parsed.hour_mod_12().unwrap_or(0);
    let [minute, second, nanosecond] =
        [parsed.minute(), parsed.second(), parsed.nanosecond()].map(Option::unwrap_or_default);
    if !text.is_empty() || !(0..=9999).contains(&year) {
        return None;
    }
    let naive = date?.and_hms_nano_opt(hour, minute, second, nanosecond)?;
    match parsed.offset() {
        Some(seconds) => FixedOffset::east_opt(seconds)?
            .from_local_datetime(&naive)
            .single(),
        None => Local
            .from_local_datetime(&naive)
            .earliest()
            .map(|time| time.fixed_offset()),
    }
}

fn now() -> Time {
    clock::local().fixed_offset()
}

fn time_to_value(time: Time) -> Result {
    format(DEFAULT_LAYOUT, time)
}

fn out_of_range() -> gtmpl_ng::FuncError {
    error("the year must be 0 to 9999")
}

/// Parses a time produced by `now` or `toDate`.
fn require_time(value: &Value) -> Result<Time> {
    parse(DEFAULT_LAYOUT, &text(value))
        .ok_or_else(|| error("expected a time, such as the result of now or toDate"))
}

/// Converts a time string or a number of Unix seconds to a time. As in Sprig, any other value
/// yields the current time.
fn time_or_now(value: &Value) -> Result<Time> {
    let Value::Number(_) = value else {
        return Ok(require_time(value).unwrap_or_else(|_| now()));
    };
    let time = DateTime::from_timestamp(integer(value), 0);
    time.filter(|time| (0..=9999).contains(&time.year()))
        .map(|time| time.fixed_offset())
        .ok_or_else(out_of_range)
}

fn format_in(layout: &str, time: &Value, zone: &str) -> Result {
    let time = time_or_now(time)?;
    match zone {
        "Local" => format(layout, time.with_timezone(&Local).fixed_offset()),
        "UTC" | "" => format(layout, time.with_timezone(&Utc).fixed_offset()),
        _ => Err(error(
            "unsupported time zone: expected UTC or Local (the server's TZ)",
        )),
    }
}

fn date_in_zone(args: &[Value]) -> Result {
    let [layout, time, zone] = exact_args(args)?;
    format_in(&text(layout), time, &text(zone))
}

fn to_date(args: &[Value]) -> Result<Option<Time>> {
    let [layout, date] = exact_args(args)?.each_ref().map(text);
    Ok(parse(&layout, &date))
}

/// Parses a duration such as `-1.5h`.
fn parse_signed_duration(text: &str) -> Option<TimeDelta> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let magnitude = duration::parse(text.strip_prefix(['-', '+']).unwrap_or(text)).ok()?;
    TimeDelta::from_std(magnitude).ok()?.checked_mul(sign)
}

/// Adds a duration to a time. Returns `None` if the duration is invalid.
fn modify(args: &[Value]) -> Result<Option<Time>> {
    let [change, time] = exact_args(args)?;
    let time = require_time(time)?;
    Ok(parse_signed_duration(&text(change)).and_then(|change| time.checked_add_signed(change)))
}

/// Like [`must_modify`], but returns the time unchanged if the duration is invalid.
fn modify_or_keep(args: &[Value]) -> Result {
    modify(args)?.map_or_else(|| Ok(args[1].clone()), time_to_value)
}

fn must_modify(args: &[Value]) -> Result {
    time_to_value(modify(args)?.ok_or_else(|| error("expected a duration such as -1.5h"))?)
}

fn ago(time: Time) -> String {
    format_seconds(((now() - time).num_milliseconds() + 500).div_euclid(1000))
}

/// Formats a duration as Go does, such as `1h0m5s`.
fn format_seconds(seconds: i64) -> String {
    let sign = if seconds < 0 { "-" } else { "" };
    let total = seconds.unsigned_abs();
    match (total / 3600, total / 60 % 60, total % 60) {
        (0, 0, seconds) => format!("{sign}{seconds}s"),
        (0, minutes, seconds) => format!("{sign}{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{sign}{hours}h{minutes}m{seconds}s"),
    }
}

/// Formats a duration using only its largest unit, such as `3d`. `value` is a duration string, a
/// number of nanoseconds, or a time. For a time, the duration is its distance from now.
fn round_duration(value: &Value) -> String {
    const DAY: i64 = 86_400;
    const UNITS: [(i64, &str); 6] = [
        (365 * DAY, "y"),
        (30 * DAY, "mo"),
        (DAY, "d"),
        (3600, "h"),
        (60, "m"),
        (1, "s"),
    ];
    let elapsed = match (value, require_time(value)) {
        (Value::Number(_), _) => TimeDelta::nanoseconds(integer(value)),
        (_, Ok(time)) => now() - time,
        _ => parse_signed_duration(&text(value)).unwrap_or_default(),
    }
    .abs();
    let unit = UNITS
        .iter()
        .find(|(seconds, _)| elapsed > TimeDelta::seconds(*seconds));
    unit.map_or_else(
        || "0s".to_owned(),
        |(seconds, name)| format!("{}{name}", elapsed.num_seconds() / seconds),
    )
}
