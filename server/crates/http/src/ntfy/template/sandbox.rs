//! Runs untrusted Go templates within limits on time, output, memory and stack.
//!
//! The gtmpl template engine bounds output, iterations, time and the nesting of blocks. But it
//! copies a value on each use, and recurses without limit on parentheses and `else if`.
//! `{{print . . .}}` could thus exhaust memory, and `{{(((…` could overflow the stack.
//!
//! [`check_size`] therefore bounds the recursion, and [`instrument`] wraps every data reference in a
//! function that charges the copy to a memory budget.

use super::functions::{self, error};
use super::{dates, regex};
use crate::body::MAX_TEXT;
use crate::error::HttpError;
use gtmpl_ng::{Context, FuncError, Limits, Template, Value};
use hubbub_shared::clock;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The total bytes that the templates of one message may copy or allocate. This is twice the memory
/// limit of a parsed JSON body.
const MAX_COPIED: usize = 16 << 20;
/// The maximum number of loop iterations per template. This is enough to visit every value of the
/// largest JSON body that is accepted.
const MAX_ITERATIONS: usize = 100_000;
/// The time limit for all templates of one message. Typical templates take a millisecond.
const MAX_TIME: Duration = Duration::from_secs(2);
/// The maximum length of a template, in bytes. Parsing can take a thousand times as much memory.
const MAX_SOURCE: usize = 16 << 10;
/// The maximum number of `(` and `else` in a template. If they are all nested, inside as many blocks
/// as gtmpl allows, they must still fit the 8 MiB stack of a worker thread.
const MAX_BRANCHES: usize = 100;
/// The maximum length in bytes of a gtmpl error message, which may quote the data.
const MAX_ERROR: usize = 300;
/// The name under which templates call [`meter`]. [`instrument`] inserts these calls.
const METER: &str = "_meter";

thread_local! {
    /// The remaining bytes of [`MAX_COPIED`]. Thread-local because gtmpl takes function pointers,
    /// which cannot capture state.
    static BUDGET: Cell<usize> = const { Cell::new(0) };
    /// The instant at which [`MAX_TIME`] expires.
    static DEADLINE: Cell<Instant> = Cell::new(clock::now());
}

/// The data and limits shared by the templates of one message. Each thread may use only one sandbox
/// at a time.
pub(super) struct Sandbox {
    data: Context,
}

impl Sandbox {
    /// Creates a sandbox, resetting this thread's deadline and memory budget.
    pub(super) fn new(data: serde_json::Value) -> Sandbox {
        BUDGET.set(MAX_COPIED);
        DEADLINE.set(clock::now() + MAX_TIME);
        Sandbox {
            data: Context::from(functions::from_json(data)),
        }
    }

    /// Renders a template. Errors carry ntfy's error codes.
    pub(super) fn render(&self, source: &str) -> Result<String, HttpError> {
        if !source.contains("{{") {
            return Ok(source.to_owned());
        }
        check_size(source)?;

        // gtmpl's size limit on function results is not needed, because the memory budget covers
        // them.
        let limits = Limits::unlimited()
            .with_total_iterations(MAX_ITERATIONS)
            .with_deadline(DEADLINE.get().saturating_duration_since(clock::now()));
        let mut template = Template::with_limits(limits);
        for functions in [functions::FUNCTIONS, dates::FUNCTIONS, regex::FUNCTIONS] {
            template.add_funcs(functions);
        }
        template.add_func(METER, meter);
        template
            .parse(instrument(source)?)
            .map_err(|error| template_error(40043, &error))?;

        let mut buffer = vec![0; MAX_TEXT + 1];
        let mut free = &mut buffer[..];
        let result = template.execute(&mut free, &self.data);
        if free.is_empty() {
            return Err(HttpError::new(
                40041,
                format!("output exceeds the limit of {MAX_TEXT} bytes"),
            ));
        }
        let length = MAX_TEXT + 1 - free.len();
        result.map_err(|error| template_error(40045, &error))?;
        Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
    }
}

/// Deducts `bytes` from the memory budget, or fails if the budget is insufficient.
pub(super) fn charge(bytes: usize) -> Result<(), FuncError> {
    let remaining = BUDGET.get().checked_sub(bytes);
    BUDGET.set(remaining.ok_or_else(|| error("the template uses too much memory"))?);
    Ok(())
}

/// Fails if the deadline has passed. gtmpl does not check it while a function is running.
pub(super) fn check_deadline() -> Result<(), FuncError> {
    if clock::now() > DEADLINE.get() {
        return Err(error("the template takes too long"));
    }
    Ok(())
}

/// Estimates the memory needed to copy `value`, in bytes.
pub(super) fn estimated_size(value: &Value) -> usize {
    let heap = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(estimated_size).sum(),
        // A hash table is up to half empty, and has at least four slots.
        Value::Map(map) => map
            .iter()
            .map(|(key, item)| 2 * size_of::<Value>() + key.len() + estimated_size(item))
            .sum(),
        _ => 0,
    };
    size_of::<Value>() + heap
}

/// Charges the size of its argument to the memory budget and returns the argument.
fn meter(args: &[Value]) -> Result<Value, FuncError> {
    let [value] = args else {
        return Err(FuncError::ExactlyXArgs(METER.to_owned(), 1));
    };
    charge(estimated_size(value))?;
    Ok(value.clone())
}

/// Converts a gtmpl error to a message for the client.
///
/// gtmpl formats errors as `template: NAME:LINE:COLUMN:LENGTH:MESSAGE`, followed by the enclosing
/// nodes. Only the message is kept, because the positions refer to the instrumented source.
fn template_error(code: u32, error: &impl ToString) -> HttpError {
    let text = error.to_string();
    let mut detail = text.split("\n  caused by: ").next().unwrap_or_default();
    while let Some(rest) = detail
        .strip_prefix("template: ")
        .and_then(|rest| rest.splitn(5, ':').nth(4))
    {
        detail = rest.trim_start();
    }

    let mut message = detail.replace(&format!("{METER} "), "");
    if message.len() > MAX_ERROR {
        message.replace_range(message.floor_char_boundary(MAX_ERROR).., "…");
    }
    HttpError::new(code, message)
}

/// Rejects a template that could exhaust the memory or the stack of gtmpl's parser. This counts text
/// instead of levels, so that it does not depend on how gtmpl reads malformed templates.
fn check_size(source: &str) -> Result<(), HttpError> {
    let branches = source.matches('(').count() + source.matches("else").count();
    if source.len() > MAX_SOURCE || branches > MAX_BRANCHES {
        let message = format!(
            "a template may have up to {MAX_SOURCE} bytes, and contain ( and else up to \
             {MAX_BRANCHES} times in total"
        );
        return Err(HttpError::new(40043, message));
    }
    Ok(())
}

/// Wraps each use of `.`, a field or a variable in a call to [`meter`]. Like ntfy, it rejects the
/// keywords that allow recursion.
fn instrument(mut rest: &str) -> Result<String, HttpError> {
    let mut out = String::new();
    while let Some(start) = rest.find("{{") {
        out.push_str(&rest[..start + 2]);
        rest = &rest[start + 2..];
        let mut has_parenthesis = false;
        while !rest.is_empty() && !rest.starts_with("}}") {
            let (token, after) = rest.split_at(token_length(rest));
            rest = after;
            has_parenthesis |= token == "(";
            match token {
                // An assignment in parentheses would copy its value without charging the budget.
                "=" if has_parenthesis => {
                    return Err(HttpError::new(
                        40043,
                        "assign a variable at the start of an action, not in parentheses",
                    ));
                }
                // gtmpl would skip any other word, and could then read the rest differently.
                "," if !after.trim_start().starts_with('$') => {
                    return Err(HttpError::new(40043, "expected a variable after the comma"));
                }
                "define" | "template" | "block" | "call" => {
                    return Err(HttpError::new(40044, format!("{token} is not allowed")));
                }
                _ => {}
            }

            let is_assigned = || {
                [":=", "=", ","]
                    .iter()
                    .any(|operator| after.trim_start().starts_with(operator))
            };
            let is_reference = match token.as_bytes() {
                [b'$', ..] => !is_assigned(),
                [b'.', b'0'..=b'9', ..] => false,
                // A field of a parenthesized result was already charged as part of that result.
                [b'.', ..] => !out.ends_with(')'),
                _ => false,
            };
            if is_reference {
                out.extend(["(", METER, " ", token, ")"]);
            } else if token.starts_with(['"', '\'', '`']) {
                let literal = requote(token)
                    .ok_or_else(|| HttpError::new(40043, "malformed quoted literal"))?;
                out.push_str(&literal);
            } else if token.starts_with("/*") {
                out.push_str("/**/");
            } else {
                out.push_str(token);
            }
        }
    }
    Ok(out + rest)
}

/// Rewrites a quoted literal in the subset of Go's syntax that gtmpl reads correctly. Returns
/// `None` if it is malformed.
///
/// gtmpl 1.0 misreads `\\"` as an escaped quote, which would hide code from [`instrument`], and
/// loops forever on `"\x"`.
fn requote(literal: &str) -> Option<String> {
    let (quote, rest) = literal.split_at(1);
    let body = rest.strip_suffix(quote)?;
    let text = if quote == "`" {
        body.to_owned()
    } else {
        unescape(body)?
    };
    if quote == "'" {
        // The spaces keep the number from joining an adjacent word.
        return Some(format!(" {} ", u32::from(text.parse::<char>().ok()?)));
    }

    let escaped = text
        .replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace('\n', r"\n");
    // Write a final backslash as `\x5c`, so that the literal does not end in `\\"`.
    Some(match escaped.strip_suffix(r"\\") {
        Some(start) => format!(r#""{start}\x5c""#),
        None => format!(r#""{escaped}""#),
    })
}

/// Decodes the escapes of a Go string. Returns `None` for an invalid or unsupported escape. Octal
/// escapes, `\a`, `\b`, `\f` and `\v` are unsupported.
fn unescape(mut rest: &str) -> Option<String> {
    let mut bytes = Vec::new();
    while let Some((plain, escape)) = rest.split_once('\\') {
        bytes.extend(plain.bytes());
        let hex = |digits: usize| u32::from_str_radix(escape.get(1..=digits)?, 16).ok();
        let (code, length) = match escape.chars().next()? {
            'n' => ('\n'.into(), 1),
            'r' => ('\r'.into(), 1),
            't' => ('\t'.into(), 1),
            literal @ ('\\' | '"' | '\'') => (literal.into(), 1),
            'x' => (hex(2)?, 3),
            'u' => (hex(4)?, 5),
            'U' => (hex(8)?, 9),
            _ => return None,
        };
        if escape.starts_with('x') {
            bytes.push(u8::try_from(code).ok()?);
        } else {
            bytes.extend(char::from_u32(code)?.to_string().bytes());
        }
        rest = &escape[length..];
    }
    bytes.extend(rest.bytes());
    String::from_utf8(bytes).ok()
}

/// Returns the length in bytes of the first token in a `{{ }}` action. A token is a literal, a
/// comment, a name (including field accesses, as in `$a.b`), or a single character.
fn token_length(text: &str) -> usize {
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    let mut chars = text.char_indices();
    let Some((_, first)) = chars.next() else {
        return 0;
    };
    let end = match first {
        '"' | '\'' | '`' => {
            let mut is_escaped = false;
            let closing = chars.find(|&(_, c)| {
                let closes = c == first && !is_escaped;
                is_escaped = c == '\\' && !is_escaped && first != '`';
                closes
            });
            closing.map(|(at, _)| at + 1)
        }
        '/' if text.starts_with("/*") => text[2..].find("*/").map(|at| at + 4),
        '.' | '$' | '0'..='9' => chars
            .find(|&(_, c)| !is_name(c) && c != '.')
            .map(|(at, _)| at),
        _ if is_name(first) => chars.find(|&(_, c)| !is_name(c)).map(|(at, _)| at),
        _ => Some(first.len_utf8()),
    };
    end.unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn render(source: &str) -> Result<String, HttpError> {
        Sandbox::new(json!({"a": {"b": "x"}, "list": [1, 2], "big": "y".repeat(1 << 20)}))
            .render(source)
    }

    #[test]
    fn instrumentation_preserves_output() {
        for (source, expected) in [
            ("{{.a.b}} . $ {{$.a.b}}{{(.a).b}}", "x . $ xx"),
            (
                r#"{{"}} .a \" $"}}{{`\`}}{{'"'}}{{.a.b}}"#,
                r#"}} .a " $\34x"#,
            ),
            (r#"{{"\\"}}{{"\\\"\u00fc!\xc3\xa9\n"}}"#, "\\\\\"ü!é\n"),
            ("{{/* \" }} */}}{{- .a.b -}} {{.5}}", "x0.5"),
            (
                "{{$n := 0}}{{range $i, $v := .list}}{{$n = add $n $v $i}}{{end}}{{$n}}",
                "4",
            ),
            (
                "{{if .none}}1{{else if .a}}{{with .a}}{{.b | upper}}{{end}}{{end}}",
                "X",
            ),
        ] {
            assert_eq!(render(source).as_deref(), Ok(expected), "{source}");
        }
    }

    #[test]
    fn errors_omit_gtmpl_positions() {
        let message = |source| render(source).expect_err(source).message;
        assert_eq!(message("{{missing .a}}"), "function missing not defined");
        assert_eq!(
            message("{{print (div 1 0)}}"),
            "integer overflow or division by zero"
        );
    }

    #[test]
    fn copies_are_charged_to_budget() {
        for source in [
            format!("{{{{eq {}}}}}", ". ".repeat(100)),
            "{{$copy := $.big}}".repeat(100),
            "{{range 100}}{{if $}}{{end}}{{end}}".to_owned(),
            r#"{{$s := "\\"}}{{range 64}}{{$s = js $s}}{{end}}"#.to_owned(),
            r#"{{replace "y" .big .big}}"#.to_owned(),
            r#"{{splitList "y" .big | len}}"#.to_owned(),
            r#"{{repeat 1000000000 "x"}}"#.to_owned(),
            r#"{{indent 1000000000 "x"}}"#.to_owned(),
            "{{until 1000000000}}".to_owned(),
            r#"{{regexReplaceAllLiteral "y" (trunc 100 .big) .big}}"#.to_owned(),
            r#"{{regexReplaceAll "y+" (trunc 99999 .big) (repeat 999 "$0")}}"#.to_owned(),
        ] {
            let error = render(&source).expect_err(&source);
            assert!(
                error.message.contains("too much memory"),
                "{source:.40}: {error:?}"
            );
        }
    }

    #[test]
    fn loops_output_and_nesting_are_bounded() {
        let nested = |open: &str, close: &str, n| format!("{}1{}", open.repeat(n), close.repeat(n));
        for (source, code) in [
            (
                "{{range 9999}}{{range 9999}}{{end}}{{end}}".to_owned(),
                40045,
            ),
            (r#"{{printf "%999999d" .list}}"#.to_owned(), 40045),
            ("{{.big}}".to_owned(), 40041),
            (r#"{{regexFind "(y{999}){999}" "y"}}"#.to_owned(), 40045),
            (r#"{{regexFind "y{500}z" .big}}"#.to_owned(), 40045),
            (
                r#"{{regexReplaceAll "^" "" (repeat 9999 "${") | len}}"#.to_owned(),
                40045,
            ),
            ("{{$a := ($b := 1)}}".to_owned(), 40043),
            (r#"{{date "2006" 9000000000000000000}}"#.to_owned(), 40045),
            (r#"{{dateInZone "15" 0 "Europe/Berlin"}}"#.to_owned(), 40045),
            (r#"{{"\x"}}"#.to_owned(), 40043),
            ("{{print (1).(1).}}".to_owned(), 40043),
            ("{{print 1..}}".to_owned(), 40043),
            ("{{range $a,1..|list}}{{end}}".to_owned(), 40043),
            (format!("{{{{{}}}}}", nested("(", ")", 8000)), 40043),
            (
                format!("{{{{if 0}}}}{}{{{{end}}}}", "{{else if 0}}".repeat(4000)),
                40043,
            ),
            (r#"{{define "a"}}{{template "a"}}{{end}}"#.to_owned(), 40044),
        ] {
            assert_eq!(
                render(&source).expect_err(&source).code,
                code,
                "{source:.40}"
            );
        }
        assert_eq!(
            render(&nested("{{range 1}}", "{{end}}", 32)).as_deref(),
            Ok("1")
        );
        assert_eq!(
            render(&format!("{{{{{}}}}}", nested("(add ", ")", 32))).as_deref(),
            Ok("1")
        );
        assert_eq!(
            render(&"{{if 0}}{{else if 0}}{{end}}".repeat(100)).as_deref(),
            Ok("")
        );
    }

    proptest! {
        #[test]
        fn rendering_never_panics(
            source in r#"(\{\{|\}\}|if |end|else |range |/\*|\*/|[-.$a1xué"'`\\()|:=, ]){0,20}"#,
        ) {
            let _ = Sandbox::new(json!({"a": [1]})).render(&format!("{{{{{source}"));
        }
    }
}
