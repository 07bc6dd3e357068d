//! Parses and formats retention settings.
//!
//! A retention is a duration or `forever`, optionally followed by a size limit: `30d`, `30d/1GiB`.
//! A rule assigns a retention to the channels that match a pattern: `alerts.>=30d`.

use bytesize::{ByteSize, GB, GIB, KIB, MB, MIB};
use hubbub_shared::names::{Pattern, quote};
use hubbub_shared::protocol::limits::Limits;
use hubbub_shared::protocol::spec::Seconds;
use hubbub_shared::{Retention, duration};
use std::time::Duration;

/// Parses a retention such as `30d`, `forever` or `30d/1GiB`.
pub fn parse(text: &str) -> Result<Retention, String> {
    let invalid = || {
        format!(
            "{}: expected a duration such as 30d or forever, with an optional size limit as in \
             30d/1GiB",
            quote(text)
        )
    };
    let (time, size) = match text.split_once('/') {
        Some((time, size)) => (time, Some(size.parse::<ByteSize>().map_err(|_| invalid())?)),
        None => (text, None),
    };
    let duration = match time {
        "forever" => None,
        _ => Some(duration::parse(time).map_err(|_| invalid())?),
    };
    Ok(Retention {
        seconds: duration.map(|duration| duration.as_secs().max(1)),
        bytes: size.map(|size| size.as_u64()),
    })
}

/// Parses comma-separated rules such as `alerts.>=30d,audit=forever/1GiB`.
pub fn parse_rules(text: &str) -> Result<Vec<(Pattern, Retention)>, String> {
    text.split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty() && *part != "none")
        .map(parse_rule)
        .collect()
}

fn parse_rule(rule: &str) -> Result<(Pattern, Retention), String> {
    // Split at the last `=`, because channel names may contain one.
    let Some((pattern, time)) = rule.rsplit_once('=') else {
        let rule = quote(rule);
        return Err(format!(
            "{rule}: expected CHANNEL=TIME, such as alerts.>=30d"
        ));
    };
    let pattern = Pattern::parse(pattern).map_err(|error| error.message)?;
    Ok((pattern, parse(time)?))
}

/// Formats a retention in the syntax that [`parse`] accepts.
pub fn format(Retention { seconds, bytes }: Retention) -> String {
    let time = seconds.map_or("forever".into(), |s| {
        humantime::format_duration(Duration::from_secs(s)).to_string()
    });
    let bytes = bytes
        .map(|bytes| format!("/{}", ByteSize(bytes).display().iec()))
        .unwrap_or_default();
    format!("{time}{bytes}").replace(' ', "")
}

/// Like [`format()`], but [`parse`] returns exactly the same retention.
pub fn format_exact(Retention { seconds, bytes }: Retention) -> String {
    let time = seconds.map_or("forever".into(), |seconds| Seconds(seconds).to_string());
    let Some(bytes) = bytes else {
        return time;
    };
    let units = [
        ("GiB", GIB),
        ("GB", GB),
        ("MiB", MIB),
        ("MB", MB),
        ("KiB", KIB),
    ];
    let unit = units.into_iter().find(|(_, it)| bytes.is_multiple_of(*it));
    let (symbol, size) = unit.unwrap_or(("B", 1));
    format!("{time}/{}{symbol}", bytes / size)
}

/// Returns the limits on the age and the size of non-durable channels.
pub fn default_limits(limits: &Limits) -> Retention {
    Retention {
        seconds: Some(limits.history_age_s),
        bytes: Some(limits.history_bytes),
    }
}

/// Formats the retention of non-durable channels. Unlike other retentions, it includes a limit on
/// the number of messages.
pub fn format_default(limits: &Limits) -> String {
    let retention = format(default_limits(limits));
    format!("{retention}/{}msgs", limits.history_messages)
}

/// Formats rules in the syntax that [`parse_rules`] accepts.
pub fn format_rules(rules: &[(Pattern, Retention)]) -> String {
    if rules.is_empty() {
        return "none".into();
    }
    rules
        .iter()
        .map(|(pattern, retention)| format!("{pattern}={}", format(*retention)))
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_round_trip() {
        let text = "alerts.>=30days,audit=forever/1.0GiB,a=b=1h";
        let parsed = parse_rules(text).expect("rules");
        assert_eq!(
            parsed[0].1,
            Retention {
                seconds: Some(30 * 86_400),
                bytes: None
            }
        );
        assert_eq!(
            parsed[1].1,
            Retention {
                seconds: None,
                bytes: Some(1 << 30)
            }
        );
        assert_eq!(
            (parsed[2].0.as_str(), format_rules(&parsed).as_str()),
            ("a=b", text)
        );
        assert_eq!(parse_rules(&format_rules(&[])), Ok(vec![]));
        for invalid in ["alerts", "alerts=soon", "a=30d/lots", "a..b=30d"] {
            assert!(parse_rules(invalid).is_err(), "{invalid}");
        }
    }
}
