//! Parsers for the arguments that the commands of this module share.

use crate::context::Result;
use hubbub_shared::duration;
use hubbub_shared::message::notification::parse_priority;
use hubbub_shared::names::{Pattern, is_system_channel, quote, validate_channel_name};
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_ALERT_TIME;
use std::time::Duration;

/// Parses an optional duration of at least `min` and at most a year, into whole seconds.
pub(super) fn seconds(command: &Command<'_>, name: &str, min: Duration) -> Result<Option<u64>> {
    let Some(text) = command.text(name)? else {
        return Ok(None);
    };
    match duration::parse(&text) {
        Ok(time) if (min..=MAX_ALERT_TIME).contains(&time) && time.subsec_nanos() == 0 => {
            Ok(Some(time.as_secs()))
        }
        _ => Err(ProtocolError::bad_argument(format!(
            "{name} must be a duration in whole seconds from {}s to a year, such as 90s, 15m or 2h, \
             not {}",
            min.as_secs(),
            quote(&text)
        ))),
    }
}

/// Parses the optional `priority` argument.
pub(super) fn priority(command: &Command<'_>) -> Result<Option<u8>> {
    let text = match command.number("priority") {
        Ok(number) => number.map(|number| number.to_string().into()),
        Err(_) => command.text("priority")?,
    };
    let parse = |text: &str| {
        parse_priority(text).ok_or_else(|| {
            ProtocolError::bad_argument(format!(
                "priority must be 1 to 5, or one of min, low, default, high and max, not {}",
                quote(text)
            ))
        })
    };
    text.as_deref().map(parse).transpose()
}

/// Parses the `channel` argument, which must name one ordinary channel.
pub(super) fn channel(command: &Command<'_>) -> Result<String> {
    ordinary_channel(&command.required("channel")?)
}

/// Validates the name of a channel that is not a system channel.
pub(super) fn ordinary_channel(name: &str) -> Result<String> {
    let name = validate_channel_name(name)?;
    if is_system_channel(name) {
        let message = "channels that start with $ are reserved, and have no alerts or monitors";
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }
    Ok(name.to_owned())
}

/// Parses the optional `match` argument of a list.
pub(super) fn pattern(command: &Command<'_>) -> Result<Option<Pattern>> {
    command
        .text("match")?
        .as_deref()
        .map(Pattern::parse)
        .transpose()
}
