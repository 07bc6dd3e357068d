//! Template functions: Go's built-ins, and the commonly used functions that ntfy provides from the
//! Sprig library.
//!
//! A function whose result can be larger than its arguments charges the sandbox's memory budget
//! before allocating.

use super::sandbox::{charge, estimated_size};
use base64::prelude::{BASE64_STANDARD, Engine};
use gtmpl_ng::{Func, FuncError, Number, NumberKind, Value, funcs};
use hubbub_shared::encoding::escape::hex;
use serde_json::Value as Json;
use sha1::Sha1;
use sha2::{Digest, Sha256, Sha512};
use std::collections::{HashMap, HashSet};

pub(super) type Result<T = Value> = std::result::Result<T, FuncError>;

/// The maximum factor by which escaping enlarges a string, as when `<` becomes `\u003C`.
const MAX_EXPANSION: usize = 6;
/// The largest width or precision in `printf`.
const MAX_WIDTH: usize = 999;

/// Functions that extend or override those built into the gtmpl template engine.
pub(super) const FUNCTIONS: &[(&str, Func)] = &[
    ("print", |args| call_expanding(args, funcs::print)),
    ("println", |args| call_expanding(args, funcs::println)),
    ("printf", |args| call_expanding(args, printf)),
    ("html", |args| call_expanding(args, funcs::html)),
    ("js", |args| call_expanding(args, funcs::js)),
    ("urlquery", |args| call_expanding(args, funcs::urlquery)),
    // Strings.
    ("toString", |args| call_with_strings(args, |[text]| text)),
    ("upper", |args| {
        call_with_strings(args, |[text]| text.to_uppercase())
    }),
    ("lower", |args| {
        call_with_strings(args, |[text]| text.to_lowercase())
    }),
    ("title", |args| {
        call_with_strings(args, |[text]| title(&text))
    }),
    ("quote", |args| {
        call_with_strings(args, |[text]| Json::from(text).to_string())
    }),
    ("trim", |args| {
        call_with_strings(args, |[text]| text.trim().to_owned())
    }),
    ("trimPrefix", |args| {
        call_with_strings(args, |[prefix, text]| {
            text.strip_prefix(&prefix).unwrap_or(&text).to_owned()
        })
    }),
    ("trimSuffix", |args| {
        call_with_strings(args, |[suffix, text]| {
            text.strip_suffix(&suffix).unwrap_or(&text).to_owned()
        })
    }),
    ("contains", |args| {
        call_with_strings(args, |[part, text]| text.contains(&part))
    }),
    ("hasPrefix", |args| {
        call_with_strings(args, |[part, text]| text.starts_with(&part))
    }),
    ("hasSuffix", |args| {
        call_with_strings(args, |[part, text]| text.ends_with(&part))
    }),
    ("squote", |args| {
        call_with_strings(args, |[text]| format!("'{text}'"))
    }),
    ("trimAll", |args| {
        call_with_strings(args, |[cutset, text]| trim_all(&cutset, &text))
    }),
    ("cat", |args| {
        call_expanding(args, |args| {
            Ok(args.iter().map(text).collect::<Vec<_>>().join(" ").into())
        })
    }),
    ("plural", plural),
    ("indent", |args| indent(args, "")),
    ("nindent", |args| indent(args, "\n")),
    ("substr", substring),
    ("trunc", trunc),
    ("repeat", repeat),
    ("replace", replace),
    ("splitList", split_list),
    ("join", join),
    ("toJSON", |args| {
        call_expanding(args, |args| {
            Ok(format!("{}", to_json(&exact_args::<1>(args)?[0])).into())
        })
    }),
    ("toPrettyJSON", pretty_json),
    // Hashes and encodings.
    ("sha1sum", |args| {
        call_with_strings(args, |[text]| hex(&Sha1::digest(text)))
    }),
    ("sha256sum", |args| {
        call_with_strings(args, |[text]| hex(&Sha256::digest(text)))
    }),
    ("sha512sum", |args| {
        call_with_strings(args, |[text]| hex(&Sha512::digest(text)))
    }),
    ("adler32sum", |args| {
        call_with_strings(args, |[text]| {
            adler2::adler32_slice(text.as_bytes()).to_string()
        })
    }),
    ("b64enc", |args| {
        call_with_strings(args, |[text]| BASE64_STANDARD.encode(text))
    }),
    ("b64dec", |args| {
        call_with_strings(args, |[text]| decode_base64(&text))
    }),
    // Conditions.
    ("default", |args| {
        funcs::or(&args.iter().rev().cloned().collect::<Vec<_>>())
    }),
    ("coalesce", funcs::or),
    ("empty", funcs::not),
    ("ternary", ternary),
    // Lists and maps.
    ("list", |args| Ok(Value::Array(args.to_vec()))),
    ("first", |args| pick_item(args, <[Value]>::first)),
    ("last", |args| pick_item(args, <[Value]>::last)),
    ("has", |args| {
        exact_args(args).and_then(|[item, list]| Ok(items(list)?.contains(item).into()))
    }),
    ("rest", |args| {
        transform_list(args, |items| drop(items.drain(..items.len().min(1))))
    }),
    ("initial", |args| {
        transform_list(args, |items| drop(items.pop()))
    }),
    ("reverse", |args| {
        transform_list(args, |items| items.reverse())
    }),
    ("sortAlpha", |args| {
        transform_list(args, |items| items.sort_by_cached_key(text))
    }),
    ("uniq", |args| transform_list(args, deduplicate)),
    ("until", until),
    ("dict", dictionary),
    ("get", get),
    ("keys", |args| {
        exact_args(args).and_then(|[map]| Ok(sorted_keys(entries(map)?).into()))
    }),
    ("hasKey", has_key),
    // Numbers. As in Sprig, arithmetic drops fractions.
    ("int", |args| {
        exact_args(args).map(|[value]| integer(value).into())
    }),
    ("float64", |args| {
        exact_args(args).map(|[value]| float(value).into())
    }),
    ("atoi", |args| {
        call_with_strings(args, |[text]| text.parse::<i64>().unwrap_or(0))
    }),
    ("add1", |args| {
        exact_args(args).map(|[value]| integer(value).saturating_add(1).into())
    }),
    ("add", |args| fold_integers(args, i64::checked_add)),
    ("sub", |args| fold_integers(args, i64::checked_sub)),
    ("mul", |args| fold_integers(args, i64::checked_mul)),
    ("div", |args| fold_integers(args, i64::checked_div)),
    ("mod", |args| fold_integers(args, i64::checked_rem)),
    ("max", |args| fold_integers(args, |a, b| Some(a.max(b)))),
    ("min", |args| fold_integers(args, |a, b| Some(a.min(b)))),
    ("floor", |args| {
        exact_args(args).map(|[value]| float(value).floor().into())
    }),
    ("ceil", |args| {
        exact_args(args).map(|[value]| float(value).ceil().into())
    }),
    ("round", round),
];

/// Converts JSON to a template value. Unlike in ntfy, integers stay integers, so that an id is not
/// printed as `1.234567e+06`.
pub(super) fn from_json(json: Json) -> Value {
    match json {
        Json::Null => Value::Nil,
        Json::Bool(value) => value.into(),
        Json::Number(number) => number
            .as_i64()
            .map_or_else(|| number.as_f64().unwrap_or(0.0).into(), Into::into),
        Json::String(text) => text.into(),
        Json::Array(items) => Value::Array(items.into_iter().map(from_json).collect()),
        Json::Object(map) => Value::Map(
            map.into_iter()
                .map(|(key, item)| (key, from_json(item)))
                .collect(),
        ),
    }
}

fn to_json(value: &Value) -> Json {
    match value {
        Value::Bool(value) => (*value).into(),
        Value::Number(number) => number
            .as_i64()
            .map_or_else(|| float(value).into(), Into::into),
        Value::String(text) => text.as_str().into(),
        Value::Array(items) => items.iter().map(to_json).collect(),
        Value::Map(map) => map
            .iter()
            .map(|(key, item)| (key.clone(), to_json(item)))
            .collect(),
        _ => Json::Null,
    }
}

pub(super) fn error(message: &str) -> FuncError {
    FuncError::Generic(message.to_owned())
}

pub(super) fn exact_args<const N: usize>(args: &[Value]) -> Result<&[Value; N]> {
    args.try_into()
        .map_err(|_| FuncError::ExactlyXArgs("the function".to_owned(), N))
}

/// Calls a function whose result is at most [`MAX_EXPANSION`] times the size of its arguments,
/// after charging that maximum to the memory budget.
fn call_expanding(args: &[Value], function: impl FnOnce(&[Value]) -> Result) -> Result {
    charge(MAX_EXPANSION * args.iter().map(estimated_size).sum::<usize>())?;
    function(args)
}

/// Calls `function` with exactly `N` arguments converted to strings.
pub(super) fn call_with_strings<const N: usize, T: Into<Value>>(
    args: &[Value],
    function: fn([String; N]) -> T,
) -> Result {
    call_expanding(args, |args| {
        Ok(function(exact_args(args)?.each_ref().map(text)).into())
    })
}

fn fold_integers(args: &[Value], operation: fn(i64, i64) -> Option<i64>) -> Result {
    let (first, rest) = args
        .split_first()
        .ok_or_else(|| error("expected at least one number"))?;
    let result = rest.iter().map(integer).try_fold(integer(first), operation);
    result
        .map(Into::into)
        .ok_or_else(|| error("integer overflow or division by zero"))
}

pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Nil | Value::NoValue => String::new(),
        other => other.to_string(),
    }
}

fn float(value: &Value) -> f64 {
    match value {
        Value::Number(number) => match number.kind() {
            NumberKind::Unsigned(number) => number as f64,
            NumberKind::Signed(number) => number as f64,
            NumberKind::Float(number) => number,
        },
        Value::String(text) => text.parse().unwrap_or(0.0),
        _ => 0.0,
    }
}

pub(super) fn integer(value: &Value) -> i64 {
    match value {
        Value::Number(number) => number.as_i64().unwrap_or(float(value) as i64),
        _ => float(value) as i64,
    }
}

/// Converts a value to an integer, and a negative one to 0.
fn non_negative(value: &Value) -> usize {
    usize::try_from(integer(value).max(0)).unwrap_or(usize::MAX)
}

fn items(value: &Value) -> Result<&[Value]> {
    match value {
        Value::Array(items) => Ok(items),
        Value::Nil | Value::NoValue => Ok(&[]),
        _ => Err(error("expected a list")),
    }
}

/// Implements Go's `printf` with bounded padding. `%f` also accepts integers, because JSON does not
/// distinguish `20` from `20.0`.
fn printf(args: &[Value]) -> Result {
    let Some(Value::String(format)) = args.first() else {
        return funcs::printf(args);
    };
    let mut args = args.to_vec();
    let mut rest = format.as_str();
    let mut operands = args.iter_mut().skip(1);
    while let Some((_, after)) = rest.split_once('%') {
        let mut after_flags = after
            .trim_start_matches(|c: char| "#+- .".contains(c) || c.is_ascii_digit())
            .chars();
        let flags = &after[..after.len() - after_flags.as_str().len()];
        let verb = after_flags.next();
        rest = after_flags.as_str();

        let mut numbers = flags
            .split(|c: char| !c.is_ascii_digit())
            .filter(|digits| !digits.is_empty());
        if matches!(verb, Some('*' | '['))
            || numbers.any(|digits| !digits.parse().is_ok_and(|n: usize| n <= MAX_WIDTH))
        {
            return Err(error(
                "printf supports widths up to 999, and does not support * or [n]",
            ));
        }
        charge(2 * MAX_WIDTH)?;
        let is_literal = verb == Some('%');
        let operand = if is_literal { None } else { operands.next() };
        let Some(operand) = operand else {
            continue;
        };
        match operand {
            // Convert a collection to a string. Otherwise each element would be padded separately,
            // using more memory than was charged.
            Value::Array(_) | Value::Map(_) => *operand = operand.to_string().into(),
            Value::Number(_) if verb.is_some_and(|verb| "eEfFgG".contains(verb)) => {
                *operand = Value::Number(Number::float(float(operand)));
            }
            _ => {}
        }
    }
    // After a malformed verb, gtmpl may pair verbs and operands differently from the loop above.
    // Convert the leftover operands to strings too, in case gtmpl pads them.
    for operand in operands {
        *operand = operand.to_string().into();
    }
    funcs::printf(&args)
}

/// Decodes Base64. As in Sprig, invalid input returns the error message as an ordinary result.
fn decode_base64(text: &str) -> String {
    BASE64_STANDARD
        .decode(text)
        .map_or_else(|cause| cause.to_string(), String::from_utf8_lossy_owned)
}

fn title(text: &str) -> String {
    let mut out = String::new();
    for word in text.split_inclusive(|c: char| c.is_whitespace() || c == '-') {
        let mut chars = word.chars();
        out.extend(chars.next().into_iter().flat_map(char::to_uppercase));
        out.extend(chars);
    }
    out
}

/// Keeps the first `count` characters, or the last ones if `count` is negative.
fn trunc(args: &[Value]) -> Result {
    let [count, value] = exact_args(args)?;
    let count = integer(count);
    let text = text(value);
    let length = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let skipped = if count < 0 {
        text.chars().count().saturating_sub(length)
    } else {
        0
    };
    Ok(text
        .chars()
        .skip(skipped)
        .take(length)
        .collect::<String>()
        .into())
}

/// Returns the characters from `start` up to `end`. A negative `end` means the end of the string.
fn substring(args: &[Value]) -> Result {
    let [start, end, value] = exact_args(args)?;
    let start = non_negative(start);
    let end = usize::try_from(integer(end)).unwrap_or(usize::MAX);
    Ok(text(value)
        .chars()
        .take(end)
        .skip(start)
        .collect::<String>()
        .into())
}

fn trim_all(cutset: &str, text: &str) -> String {
    let cutset: HashSet<char> = cutset.chars().collect();
    text.trim_matches(|c| cutset.contains(&c)).to_owned()
}

fn indent(args: &[Value], prefix: &str) -> Result {
    let [count, value] = exact_args(args)?;
    let count = non_negative(count);
    let text = text(value);
    charge(count.saturating_mul(text.split('\n').count()))?;
    let padding = " ".repeat(count);
    let indented = text.replace('\n', &format!("\n{padding}"));
    Ok(format!("{prefix}{padding}{indented}").into())
}

/// Pretty-prints JSON. Indentation grows with nesting depth, so the output is charged as it is
/// written.
fn pretty_json(args: &[Value]) -> Result {
    struct ChargingWriter(Vec<u8>);

    impl std::io::Write for ChargingWriter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            charge(bytes.len()).map_err(|cause| std::io::Error::other(cause.to_string()))?;
            self.0.write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    let [value] = exact_args(args)?;
    let mut out = ChargingWriter(Vec::new());
    serde_json::to_writer_pretty(&mut out, &to_json(value))
        .map_err(|cause| error(&cause.to_string()))?;
    Ok(String::from_utf8_lossy_owned(out.0).into())
}

fn plural(args: &[Value]) -> Result {
    let [one, many, count] = exact_args(args)?;
    Ok(if integer(count) == 1 { one } else { many }.clone())
}

fn ternary(args: &[Value]) -> Result {
    let [if_true, if_false, condition] = exact_args(args)?;
    let is_true = *condition == Value::Bool(true);
    Ok(if is_true { if_true } else { if_false }.clone())
}

fn get(args: &[Value]) -> Result {
    let [map, key] = exact_args(args)?;
    Ok(entries(map)?.get(&text(key)).cloned().unwrap_or("".into()))
}

/// Returns the item of the list argument that `pick` selects, or nil.
fn pick_item(args: &[Value], pick: fn(&[Value]) -> Option<&Value>) -> Result {
    let [list] = exact_args(args)?;
    Ok(pick(items(list)?).cloned().unwrap_or(Value::Nil))
}

/// Applies `transform` to a copy of the list argument.
fn transform_list(args: &[Value], transform: fn(&mut Vec<Value>)) -> Result {
    let [list] = exact_args(args)?;
    let mut items = items(list)?.to_vec();
    transform(&mut items);
    Ok(Value::Array(items))
}

fn deduplicate(items: &mut Vec<Value>) {
    let mut seen = HashSet::new();
    items.retain(|item| seen.insert(to_json(item)));
}

fn until(args: &[Value]) -> Result {
    let [count] = exact_args(args)?;
    charge(non_negative(count).saturating_mul(size_of::<Value>()))?;
    Ok(Value::Array((0..integer(count)).map(Into::into).collect()))
}

fn dictionary(args: &[Value]) -> Result {
    let entry = |pair: &[Value]| {
        (
            text(&pair[0]),
            pair.get(1).cloned().unwrap_or_else(|| "".into()),
        )
    };
    call_expanding(args, |args| {
        Ok(Value::Map(args.chunks(2).map(entry).collect()))
    })
}

fn entries(value: &Value) -> Result<&HashMap<String, Value>> {
    match value {
        Value::Map(map) => Ok(map),
        _ => Err(error("expected a map")),
    }
}

fn sorted_keys(map: &HashMap<String, Value>) -> Vec<String> {
    let mut keys: Vec<_> = map.keys().cloned().collect();
    keys.sort();
    keys
}

fn repeat(args: &[Value]) -> Result {
    let [count, value] = exact_args(args)?;
    let count = non_negative(count);
    let text = text(value);
    charge(count.saturating_mul(text.len()))?;
    Ok(text.repeat(count).into())
}

fn replace(args: &[Value]) -> Result {
    let [old, new, text] = exact_args(args)?.each_ref().map(text);
    charge(text.matches(&old).count().saturating_mul(new.len()))?;
    Ok(text.replace(&old, &new).into())
}

fn split_list(args: &[Value]) -> Result {
    let [separator, text] = exact_args(args)?.each_ref().map(text);
    charge(text.split(&separator).count() * size_of::<Value>())?;
    Ok(Value::Array(
        text.split(&separator).map(Into::into).collect(),
    ))
}

fn join(args: &[Value]) -> Result {
    let [separator, list] = exact_args(args)?;
    let separator = text(separator);
    let items = items(list)?;
    charge(items.len().saturating_mul(separator.len()))?;
    Ok(items
        .iter()
        .map(text)
        .collect::<Vec<_>>()
        .join(&separator)
        .into())
}

fn has_key(args: &[Value]) -> Result {
    let [map, key] = exact_args(args)?;
    Ok(matches!(map, Value::Map(map) if map.contains_key(&text(key))).into())
}

fn round(args: &[Value]) -> Result {
    let [value, places] = exact_args(args)?;
    let scale = 10_f64.powf(float(places).trunc());
    Ok(((float(value) * scale).round() / scale).into())
}
