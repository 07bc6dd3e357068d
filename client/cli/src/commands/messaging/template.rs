//! Expansion of placeholders such as `{{Count}}` for `hubbub pub --template`. Unknown placeholders
//! are left unchanged.

use chrono::{DateTime, Local, SecondsFormat, Utc};

/// The placeholder section of `hubbub pub --help`.
pub(crate) const HELP: &str = "\
Placeholders in TEXT and in header values, with --template:
  {{Count}}          1 for the first message, 2 for the second, …
  {{Time}}           the local time of day, such as 09:30:00
  {{TimeStamp}}      the UTC time, such as 2026-05-01T09:30:00.123Z
  {{Unix}}           seconds since 1970; {{UnixNano}} nanoseconds
  {{ID}}             a new UUID
  {{Random MIN MAX}} MIN to MAX random letters and digits";

/// The maximum length for `{{Random}}`, so that a typo cannot exhaust memory.
const MAX_RANDOM_LENGTH: usize = 1 << 20;

/// The values from which placeholders are expanded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TemplateContext {
    /// The number of the message, starting at 1.
    pub count: u64,
    pub now: DateTime<Utc>,
}

/// Expands the placeholders in `text`.
pub(crate) fn expand(text: &str, context: &TemplateContext) -> String {
    let mut out = String::with_capacity(text.len() + 16);
    let mut rest = text;
    while let Some(start) = rest.find("{{") {
        let (before, candidate) = rest.split_at(start);
        out.push_str(before);
        let Some(length) = candidate.find("}}") else {
            rest = candidate;
            break;
        };
        match evaluate(&candidate[2..length], context) {
            Some(value) => {
                out.push_str(&value);
                rest = &candidate[length + 2..];
            }
            None => {
                // Not a placeholder. Skip only one brace, because `{{{Count}}` still contains one.
                out.push('{');
                rest = &candidate[1..];
            }
        }
    }
    out.push_str(rest);
    out
}

fn evaluate(placeholder: &str, context: &TemplateContext) -> Option<String> {
    let mut words = placeholder.split_ascii_whitespace();
    let name = words.next()?;
    let args: Vec<&str> = words.collect();
    let value = match (name, args.as_slice()) {
        ("Count", []) => context.count.to_string(),
        ("Time", []) => context
            .now
            .with_timezone(&Local)
            .format("%H:%M:%S")
            .to_string(),
        ("TimeStamp", []) => context.now.to_rfc3339_opts(SecondsFormat::Millis, true),
        ("Unix", []) => context.now.timestamp().to_string(),
        ("UnixNano", []) => context.now.timestamp_nanos_opt()?.to_string(),
        ("ID", []) => uuid::Uuid::now_v7().to_string(),
        ("Random", [min, max]) => {
            let min: usize = min.parse().ok()?;
            let max: usize = max.parse().ok()?;
            if min > max || max > MAX_RANDOM_LENGTH {
                return None;
            }
            let length = fastrand::usize(min..=max);
            std::iter::repeat_with(fastrand::alphanumeric)
                .take(length)
                .collect()
        }
        _ => return None,
    };
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> String {
        let now = DateTime::parse_from_rfc3339("2026-05-01T09:30:00.123456789Z").expect("a time");
        expand(
            text,
            &TemplateContext {
                count: 7,
                now: now.to_utc(),
            },
        )
    }

    #[test]
    fn known_placeholders_are_expanded() {
        assert_eq!(expanded("{{Count}} of {{ Count }}!"), "7 of 7!");
        assert_eq!(expanded("{{TimeStamp}}"), "2026-05-01T09:30:00.123Z");
        assert_eq!(
            expanded("{{Unix}} {{UnixNano}}"),
            "1777627800 1777627800123456789"
        );
        assert_eq!(expanded("{{Time}}").len(), "09:30:00".len());
        assert_eq!(expanded("{{ID}}").len(), 36);
        assert_eq!(expanded("{{Random 5 5}}").len(), 5);
    }

    #[test]
    fn invalid_placeholders_are_left_unchanged() {
        for text in [
            "",
            "{{",
            "}}{{",
            "{{Counter}}",
            "{{Count 1}}",
            "{{Random 5 1}}",
            "{{Random 1 99999999}}",
            "{{}}",
        ] {
            assert_eq!(expanded(text), text);
        }
        assert_eq!(expanded("{{{Count}}}"), "{7}");
        assert_eq!(expanded("{{grüße {{Count}}"), "{{grüße 7");
    }
}
