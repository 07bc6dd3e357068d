//! Parsers for the arguments that the commands of this module share.

use super::time::{Filter, Zone, check_plausible};
use crate::context::{OwnedCall, Result, parse_time};
use hubbub_auth::records::Account;
use hubbub_broker::AccountId;
use hubbub_shared::datetime::Tense;
use hubbub_shared::duration::format_seconds;
use hubbub_shared::names::{is_system_channel, quote, validate_channel_name};
use hubbub_shared::protocol::access::SubjectKind;
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::delivery::Conditions;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::MAX_ALERT_TIME;
use hubbub_shared::protocol::spec::{Priority, Seconds};
use hubbub_shared::zone::ClientZone;
use hubbub_shared::{Timestamp, duration};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Parses an optional duration of at least `min` and at most a year, into whole seconds.
pub(super) fn seconds(command: &Command<'_>, name: &str, min: Duration) -> Result<Option<u64>> {
    let text = command.text(name)?;
    text.map(|text| parse_seconds(name, &text, min..=MAX_ALERT_TIME))
        .transpose()
}

/// Returns the seconds of an optional duration, which must be within `range`. The error calls it
/// `name`.
pub(super) fn seconds_within(
    name: &str,
    value: Option<Seconds>,
    range: RangeInclusive<Duration>,
) -> Result<Option<u64>> {
    let parse = |Seconds(seconds)| parse_seconds(name, &format_seconds(seconds), range);
    value.map(parse).transpose()
}

/// Parses a duration within `range` into whole seconds. The error calls it `name`.
pub(super) fn parse_seconds(
    name: &str,
    text: &str,
    range: RangeInclusive<Duration>,
) -> Result<u64> {
    if let Ok(time) = duration::parse(text)
        && range.contains(&time)
        && time.subsec_nanos() == 0
    {
        return Ok(time.as_secs());
    }
    let [min, max] = [range.start(), range.end()].map(|it| format_seconds(it.as_secs()));
    if duration::parse(text).is_ok_and(|time| time > *range.end()) {
        return Err(ProtocolError::bad_argument(format!(
            "{name} must be at most {max}"
        )));
    }
    let example = match range.start().as_secs() {
        ..=90 => "90s or 15m",
        _ => "12h or 1w",
    };
    Err(ProtocolError::bad_argument(format!(
        "{name} must be a duration in whole seconds from {min} to {max}, such as {example}, not {}",
        quote(text)
    )))
}

/// Parses an optional time in `zone`, which may be in the current minute. The default is `now`.
pub(super) fn time(
    command: &Command<'_>,
    name: &str,
    zone: &ClientZone,
    now: Timestamp,
) -> Result<Timestamp> {
    let time = parse_time(command, name, Tense::Present, zone, now)?;
    time.map_or(Ok(now), check_plausible)
}

/// Returns the zone of a command's times: the argument `tz`, or else the caller's. Fails with
/// `bad-argument` if the argument is unknown. This may read files.
pub(super) fn zone(call: &OwnedCall) -> Result<ClientZone> {
    match call.command().text("tz")? {
        Some(name) => Ok(ClientZone::new(Some(Zone::get(Some(&name))?.name()))),
        None => Ok(call.caller.zone.clone()),
    }
}

/// Parses the optional length `for`, and returns the time at which a period from `start` ends.
pub(super) fn end(
    command: &Command<'_>,
    zone: &Zone,
    start: Timestamp,
) -> Result<Option<Timestamp>> {
    let Some(length) = command.text("for")? else {
        return Ok(None);
    };
    let seconds = parse_seconds(
        "the length",
        &length,
        Duration::from_secs(1)..=MAX_ALERT_TIME,
    )?;
    Ok(Some(zone.add(start, &length, seconds)))
}

/// Returns the filter for the options of a spec that `command` has patched. Hours without a zone
/// get `zone`. This may read files.
pub(super) fn filter(
    command: &Command<'_>,
    priority: Option<Priority>,
    hours: Option<String>,
    mut tz: Option<String>,
    zone: &ClientZone,
) -> Result<Filter> {
    match (&hours, &tz) {
        (Some(_), None) => tz = Some(Zone::for_hours(zone)?.into()),
        // The zone goes with its hours.
        (None, _) if command.has("hours") => tz = None,
        _ => {}
    }
    let priority = priority.map(|Priority(level)| level);
    Filter::try_from(Conditions {
        priority,
        hours,
        tz,
    })
}

/// Parses the `dry_run` argument. Fails with `bad-argument` if it is set, unless the action
/// `is_supported`.
pub(crate) fn dry_run(command: &Command<'_>, is_supported: bool) -> Result<bool> {
    let is_dry_run = command.flag("dry_run")? == Some(true);
    if is_dry_run && !is_supported {
        return Err(ProtocolError::bad_argument("this action has no dry_run"));
    }
    Ok(is_dry_run)
}

/// Returns an argument that is an id, as a number or as text. A phone number is not an id.
pub(super) fn id(command: &Command<'_>, name: &str) -> Option<u64> {
    let number = command.number(name).ok().flatten();
    let text = command.text(name).ok().flatten().unwrap_or_default();
    if is_phone_number(&text) {
        return None;
    }
    number.or(text.parse().ok())
}

/// Returns `true` if `text` starts like a phone number.
pub(super) fn is_phone_number(text: &str) -> bool {
    text.starts_with(['+', '0'])
}

/// Parses a list whose items may also be separated by commas.
pub(super) fn list(command: &Command<'_>, name: &str) -> Result<Vec<String>> {
    let words = command.words(name)?;
    let items = words.iter().flat_map(|word| word.split(','));
    Ok(items.map(|item| item.trim().to_owned()).collect())
}

/// Looks up an account that the caller may see. Fails with `no-such-client`.
pub(super) fn account(call: &OwnedCall, name: &str) -> Result<AccountId> {
    let access = &call.server.access;
    if !call.is_admin() && !access.can_see(call.login(), SubjectKind::Person, name) {
        return Err(no_such_account(name));
    }
    let account = access.cache().account(name).map(Account::id);
    account.ok_or_else(|| no_such_account(name))
}

/// Like [`account`], for somebody who is to be on call. Fails with `bad-argument` for a program.
pub(super) fn person(call: &OwnedCall, name: &str) -> Result<AccountId> {
    let account = account(call, name)?;
    if call.server.is_program(name) {
        return Err(ProtocolError::bad_argument(format!(
            "{name} is a program, and cannot be on call; if this is a person, first give the account \
             a password, the role member or a contact method"
        )));
    }
    Ok(account)
}

pub(super) fn no_such_account(name: &str) -> ProtocolError {
    let message = format!(
        "there is no account named {}; expected a user name such as ann",
        quote(name)
    );
    ProtocolError::new(Code::NoSuchClient, message)
}

/// Parses the optional `priority` argument.
pub(super) fn priority(command: &Command<'_>) -> Result<Option<u8>> {
    let invalid = |expected| ProtocolError::bad_argument(format!("priority {expected}"));
    let priority = command
        .word("priority")?
        .map(|text| text.parse().map_err(invalid));
    Ok(priority.transpose()?.map(|Priority(level)| level))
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
