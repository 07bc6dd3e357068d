//! The `rotation` and `rotations` commands.

use super::specs::{self, DEFAULT_SHIFT_S, default_hand_over};
use super::{Viewer, view};
use crate::context::{OwnedCall, Result, SqlResult};
use crate::paging::change::{Draft, change, summarize_changes};
use crate::paging::delivery::DeliveryTable;
use crate::paging::delivery::commands::contacts::require_account;
use crate::paging::oncall::forecast::HORIZON;
use crate::paging::oncall::policy::{DEFAULT_POLICY, Recipient};
use crate::paging::oncall::rotation::{Override, Rotation, RotationSchedule, Shift};
use crate::paging::oncall::validate_name;
use crate::paging::time::{Hours, LocalTime, TimeSpec, Zone};
use crate::paging::{arguments, lists};
use hubbub_broker::AccountId;
use hubbub_shared::Timestamp;
use hubbub_shared::datetime::When;
use hubbub_shared::duration::format_seconds;
use hubbub_shared::encoding::text::oncall::{unused_rotation, unused_warnings};
use hubbub_shared::names::quote;
use hubbub_shared::protocol::command::Command;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::feedback::{Feedback, Warning, WarningCode};
use hubbub_shared::protocol::limits::{MAX_ALERT_TIME, MAX_POLICIES, MAX_ROTATION_ITEMS};
use hubbub_shared::protocol::oncall::{RotationReply, RotationsReply};
use hubbub_shared::protocol::reply::{Done, Reply};
use hubbub_shared::protocol::spec::{OFF, RotationSpec, Seconds, Spec};
use hubbub_shared::zone::ClientZone;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const MIN_SHIFT: Duration = Duration::from_secs(3_600);
/// How long a rotation is paged alone if it is put first in the default policy, in seconds.
const HEAD_START_S: u64 = 15 * 60;
/// The maximum number of shifts that a reply lists for one rotation.
const MAX_LISTED_SHIFTS: usize = 400;

pub(crate) async fn rotation(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let action = command.choice("action", &["set", "override", "cancel", "delete"])?;
    let is_dry_run = arguments::dry_run(command, true)?;
    require_account(&call)?;
    if matches!(action, Some("set" | "delete")) {
        call.require_admin("changing a rotation")?;
    }
    let work: fn(&mut Draft<'_>) -> _ = match action {
        Some("set") => |draft| set(draft, &draft.call.command()),
        Some("override") => add_override,
        Some("cancel") => cancel_override,
        _ => {
            let deleted = change(&call, is_dry_run, |it| delete(it, &it.call.command()));
            return Ok(deleted.await?.into_reply());
        }
    };

    let old_table = call.server.delivery.table();
    let changed = change(&call, is_dry_run, work).await?;
    let name = command.required("name")?;
    let rotation = find_rotation(&changed.table, &name)?;
    let shifts = preview(rotation, changed.now).into_iter();
    let viewer = Viewer::new(&call, &changed.table, &changed.observations, changed.now)?;
    let mut warnings = changed.warnings;
    if action == Some("cancel") && changed.value.is_empty() {
        warnings
            .push(WarningCode::NoEffect.saying(format!("rotation {name} has no such override")));
    } else if changed.table.policies.user_of(&name).is_none() {
        let mut warning = WarningCode::NoEffect.saying(unused_rotation(&rotation.name));
        if action == Some("set") {
            warning = warning.with_hint(offer_default_policy(&changed.table, &rotation.name));
        }
        warnings.push(warning);
    } else if action == Some("set") {
        warnings.extend(describe_leaver(rotation, &call.caller.zone, changed.now));
    }
    let old = old_table.rotation(&name).filter(|_| action == Some("set"));
    let kept = old.and_then(|old| {
        // The start is no option that lasts: it follows from the order of the shifts.
        let spec = RotationSpec {
            start: None,
            ..specs::of_rotation(rotation)
        };
        spec.kept_from(&specs::of_rotation(old), command)
    });
    Ok(Reply::Rotation(Box::new(RotationReply {
        rotation: viewer.rotation(rotation, shifts),
        feedback: summarize_changes(&changed.value, kept, is_dry_run).with(warnings),
        changes: changed.value,
        dry_run: is_dry_run,
    })))
}

pub(crate) async fn rotations(call: Arc<OwnedCall>) -> Result<Reply> {
    let max_bytes = lists::max_bytes(&call.caller)?;
    let list = view(&call, move |viewer| {
        let command = &viewer.call.command();
        let table = viewer.coverage.table;
        let listed = match command.text("name")? {
            Some(name) => vec![find_rotation(table, &name)?],
            None => table.rotations.values().collect(),
        };

        let mut rotations = Vec::new();
        let mut is_cut = false;
        for rotation in listed {
            let zone = or_zone_of(rotation, viewer.call.caller.zone.clone());
            let from = arguments::time(command, "from", &zone, viewer.now)?;
            let end = arguments::end(command, &rotation.schedule().0.zone, from)?;
            let end = end.unwrap_or(from + HORIZON);
            let mut shifts = rotation.shifts(from..end);
            rotations.push(viewer.rotation(rotation, shifts.by_ref().take(MAX_LISTED_SHIFTS)));
            is_cut |= shifts.next().is_some();
        }
        let truncated = lists::truncate(&mut rotations, max_bytes) || is_cut;
        let unused = unused_warnings(&rotations, &[]).into_iter();
        Ok(Reply::Rotations(RotationsReply {
            feedback: Feedback::default()
                .with(unused.map(|text| WarningCode::NoEffect.saying(text))),
            rotations,
            truncated,
        }))
    });
    list.await
}

pub(crate) fn find_rotation<'a>(table: &'a DeliveryTable, name: &str) -> Result<&'a Rotation> {
    table.rotation(name).ok_or_else(|| {
        ProtocolError::bad_argument(format!("there is no rotation named {}", quote(name)))
    })
}

/// Returns a warning if the person on call has been removed from the rotation, and only finishes
/// their shift.
fn describe_leaver(rotation: &Rotation, zone: &ClientZone, now: Timestamp) -> Option<Warning> {
    let (schedule, applies_at) = rotation.schedule();
    let person = rotation.scheduled_at(now).person?;
    if schedule.people.contains(person) || rotation.shift_at(now).person != Some(person) {
        return None;
    }
    let (name, until) = (&person.name, zone.readable(applies_at));
    let message = format!("{name} leaves the rotation, but stays on call until {until}");
    let hint = format!(
        "to end that now, run: hubbub rotation override {} PERSON",
        rotation.name
    );
    Some(WarningCode::Remains.saying(message).with_hint(hint))
}

/// Returns a hint with the command that puts a rotation before the steps of the default policy.
fn offer_default_policy(table: &DeliveryTable, name: &str) -> String {
    let mut command = format!("hubbub policy set {DEFAULT_POLICY} --step rotation:{name}");
    let default = table.policies.get(DEFAULT_POLICY);
    for step in default.into_iter().flat_map(|policy| &policy.steps) {
        let delay = format_seconds(step.after_s + HEAD_START_S);
        let recipients = Vec::from_iter(step.recipients.iter().map(ToString::to_string));
        command += &format!(" --step {delay}={}", recipients.join(","));
    }
    format!("to use it in the default policy, run: {command}")
}

/// Returns enough shifts from `now` to show everybody's turn in the latest schedule.
fn preview(rotation: &Rotation, now: Timestamp) -> Vec<Shift<'_>> {
    let (schedule, applies_at) = rotation.schedule();
    let mut missing = schedule.people.clone();
    let mut shifts = Vec::new();
    for shift in rotation
        .shifts(now..Timestamp::MAX)
        .take(MAX_ROTATION_ITEMS)
    {
        if missing.is_empty() && shifts.len() >= schedule.people.len() + 2 {
            break;
        }
        missing.retain(|person| shift.period.end <= applies_at || shift.person != Some(person));
        shifts.push(shift);
    }
    shifts
}

/// Returns `zone`, or the rotation's for a client that has declared none.
fn or_zone_of(rotation: &Rotation, zone: ClientZone) -> ClientZone {
    match zone.name() {
        Some(_) => zone,
        None => ClientZone::new(Some(rotation.schedule().0.zone.name())),
    }
}

/// Creates a rotation, or changes the people and the options that the command gives.
pub(super) fn set(draft: &mut Draft<'_>, command: &Command<'_>) -> SqlResult<Vec<String>> {
    let call = draft.call;
    call.require_admin("changing a rotation")?;
    let name = command.required("name")?;
    let old = draft.table.rotation(validate_name(&name)?);
    let kept = match command.flag("replace")? {
        Some(true) => None,
        _ => old.map(|old| old.schedule().0),
    };
    let now = draft.now;
    let given = RotationSpec::default().patched(command)?;
    let schedule = parse_schedule(call, command, &given, kept, now)?;
    let start = parse_start(command, &given, &schedule.zone, now)?;

    let (rotation, changes) = match old {
        None if draft.table.rotations.len() >= MAX_POLICIES => {
            let message = format!("the hub has reached its limit of {MAX_POLICIES} rotations");
            return Err(ProtocolError::new(Code::TooMany, message).into());
        }
        None => {
            let mut rotation = Rotation::new(name.to_string(), schedule.clone(), now);
            if let Some(start) = start {
                rotation.pin(schedule, start, true, now);
            }
            (rotation, vec![format!("created rotation {name}")])
        }
        Some(old) => {
            let (latest, applies_at) = old.schedule();
            let mut changes = describe_changes(summarize(latest), summarize(&schedule));
            if changes.is_empty() && *latest != schedule {
                changes
                    .push("replaced deleted accounts with new ones of the same names".to_owned());
            }
            for Override { id, person, .. } in old.overrides(now) {
                let name = &person.name;
                if latest.people.contains(person) && !schedule.people.contains(person) {
                    changes.push(format!("{name} keeps override {id} until you cancel it"));
                }
            }

            let is_immediate = command.flag("immediately")? == Some(true);
            let mut rotation = old.clone();
            match start {
                Some(start) => rotation.pin(schedule, start, is_immediate, now),
                None if *latest == schedule && !(is_immediate && applies_at > now) => {}
                None if is_immediate => rotation.restart(schedule, now),
                None => rotation.edit(schedule, now),
            }
            if start.is_some() {
                let describe = |it: &Rotation| [("start", TimeSpec::Once(it.start()).to_string())];
                changes.extend(describe_changes(describe(old), describe(&rotation)));
            }
            let applies_at = rotation.schedule().1;
            if rotation != *old && is_immediate {
                changes.push("this applies at once, as if the rotation were new".to_owned());
            } else if rotation != *old && applies_at > now {
                changes.push(format!(
                    "this applies from {}",
                    call.caller.zone.readable(applies_at)
                ));
            }
            (rotation, changes)
        }
    };
    if !changes.is_empty() {
        draft.put_rotation(&name, Some(rotation), &changes.join("; "))?;
    }
    Ok(changes)
}

/// Parses the arguments of `rotation set`. Those that are missing keep their `old` values.
fn parse_schedule(
    call: &OwnedCall,
    command: &Command<'_>,
    given: &RotationSpec,
    old: Option<&RotationSchedule>,
    now: Timestamp,
) -> Result<RotationSchedule> {
    let kept = |argument| old.filter(|_| !command.has(argument));
    let names = given.people.iter().flat_map(|text| text.split(','));
    let names = Vec::from_iter(names.map(str::trim));
    let people = match old {
        Some(old) if names.is_empty() => old.people.clone(),
        _ if (1..=MAX_ROTATION_ITEMS).contains(&names.len()) => names
            .iter()
            .map(|name| arguments::person(call, name))
            .collect::<Result<_>>()?,
        _ => {
            return Err(ProtocolError::bad_argument(format!(
                "a rotation needs 1 to {MAX_ROTATION_ITEMS} people"
            )));
        }
    };
    let zone = match (&given.tz, kept("tz")) {
        (Some(name), _) => Zone::get(Some(name))?,
        (None, Some(old)) => old.zone.clone(),
        (None, None) => Zone::for_hours(&call.caller.zone)?,
    };
    let every_s = arguments::seconds_within("every", given.every, MIN_SHIFT..=MAX_ALERT_TIME)?;
    let every_s = every_s
        .or(kept("every").map(|old| old.every_s))
        .unwrap_or(DEFAULT_SHIFT_S);
    let hours = given.hours.as_deref().map(Hours::parse).transpose()?;
    let hours = hours.or(kept("hours").and_then(|old| old.hours));
    let from = match (&given.from, kept("from")) {
        (Some(text), _) => TimeSpec::new(text.parse()?, &zone, now)?,
        (None, Some(old)) => old.from,
        (None, None) => default_hand_over(every_s, hours),
    };
    if let TimeSpec::Once(_) = from {
        check_repeatable(command, "from")?;
    }
    Ok(RotationSchedule {
        people,
        every_s,
        from,
        zone,
        hours,
    })
}

fn parse_start(
    command: &Command<'_>,
    given: &RotationSpec,
    zone: &Zone,
    now: Timestamp,
) -> Result<Option<LocalTime>> {
    let Some(text) = &given.start else {
        return Ok(None);
    };
    check_repeatable(command, "start")?;
    LocalTime::resolve(text.parse()?, zone, now).map(Some)
}

/// Fails with `bad-argument` if a command states a whole rotation, as a configuration file does, and
/// its time `name` would mean another on each day.
fn check_repeatable(command: &Command<'_>, name: &str) -> Result<()> {
    if command.flag("replace")? == Some(true)
        && let Some(text) = command.word(name)?
        && !text.parse::<When>()?.is_fixed()
    {
        let message = format!("{name} must be a date here, such as \"2027-01-04 09:00\"");
        return Err(ProtocolError::bad_argument(message));
    }
    Ok(())
}

/// Describes how the named values of something have changed, as in `changed repeat from 5m to 10m`.
fn describe_changes<const N: usize>(
    old: [(&str, String); N],
    new: [(&str, String); N],
) -> Vec<String> {
    let changed = std::iter::zip(old, new).filter(|(old, new)| old != new);
    changed
        .map(|((name, old), (_, new))| format!("changed {name} from {old} to {new}"))
        .collect()
}

fn summarize(schedule: &RotationSchedule) -> [(&'static str, String); 5] {
    let hours = schedule.hours.map(|hours| hours.to_string());
    let names: Vec<_> = schedule.people.iter().map(|person| &*person.name).collect();
    [
        ("people", names.join(" ")),
        ("every", Seconds(schedule.every_s).to_string()),
        ("the hand-over", schedule.from.to_string()),
        ("tz", schedule.zone.name().to_owned()),
        ("hours", hours.unwrap_or(OFF.to_owned())),
    ]
}

/// Returns the command's rotation, if the caller may override it.
fn find_for_override(draft: &Draft<'_>) -> Result<Rotation> {
    let call = draft.call;
    let name = call.command().required("name")?;
    let rotation = find_rotation(&draft.table, &name)?;
    let own = call.caller.principal().account();
    let mut participants = rotation.participants(draft.now);
    if !call.is_admin() && !participants.any(|person| Some(person) == own) {
        let message = format!("only the people of rotation {name} and admins can override it");
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }
    Ok(rotation.clone())
}

fn add_override(draft: &mut Draft<'_>) -> SqlResult<Vec<String>> {
    let call = draft.call;
    let command = &call.command();
    let now = draft.now;
    let mut rotation = find_for_override(draft)?;
    let own = call.caller.principal().account();
    let person = match (&arguments::list(command, "people")?[..], own) {
        ([name], _) => arguments::person(call, name)?,
        ([], Some(own)) => own.clone(),
        _ => {
            let message = "an override needs one person";
            return Err(ProtocolError::bad_argument(message).into());
        }
    };
    let zone = or_zone_of(&rotation, arguments::zone(call)?);
    let keeps_hours = match command.text("hours")?.as_deref() {
        None => true,
        Some(OFF) => false,
        Some(_) => {
            let message =
                "an override keeps the rotation's hours, or covers all hours if they are off";
            return Err(ProtocolError::bad_argument(message).into());
        }
    };
    let start = arguments::time(command, "from", &zone, now)?;
    let calendar = match command.text("tz")? {
        Some(name) => Zone::get(Some(&name))?,
        None => rotation.schedule().0.zone.clone(),
    };
    let end = arguments::end(command, &calendar, start)?;
    let end = end.unwrap_or_else(|| rotation.next_hand_over(start));
    if end <= now {
        let message =
            "the override would already be over; give a later start, such as \"Fri 18:00\"";
        return Err(ProtocolError::bad_argument(message).into());
    }
    let limit = draft.share_of(MAX_ROTATION_ITEMS);
    if rotation.overrides(now).count() >= limit {
        let message = format!("a rotation may have {limit} overrides; cancel some first");
        return Err(ProtocolError::new(Code::TooMany, message).into());
    }

    // An override cannot change who was on call in the past.
    let start = start.max(now);
    let displaced = describe_displaced(call, &rotation, &person, start..end);
    let Some(added) = rotation.add_override(person, start..end, keeps_hours, now) else {
        return Ok(Vec::new());
    };
    let mut change = format!(
        "added override {}: {} is on call from {} until {}",
        added.id,
        added.person.name,
        zone.readable(start),
        zone.readable(end)
    );
    if added.keeps_hours {
        change += ", only during the rotation's hours (set hours to off to cover the rest)";
    } else if rotation.scheduled_at(start).is_off_hours {
        change += ", also outside the rotation's hours";
    }

    let mut changes = vec![change];
    changes.extend(describe_missing_backup(&draft.table, &rotation, start..end));
    changes.extend(displaced);
    draft.put_rotation(&rotation.name.clone(), Some(rotation), &changes[0])?;
    Ok(changes)
}

/// Names the overrides of others that one for `person` would take the place of during `period`.
fn describe_displaced(
    call: &OwnedCall,
    rotation: &Rotation,
    person: &AccountId,
    period: Range<Timestamp>,
) -> Vec<String> {
    let mut displaced = BTreeMap::new();
    for shift in rotation.shifts(period).take(MAX_LISTED_SHIFTS) {
        if let (Some(id), Some(other)) = (shift.override_id, shift.person)
            && other != person
        {
            displaced.insert(id, other.name.to_string());
        }
    }
    call.visibility().redact_names(displaced.values_mut());
    let describe = |(id, name)| format!("this takes over from {name} during override {id}");
    displaced.into_iter().map(describe).collect()
}

/// Says so if a policy pages the backup of a rotation, and somebody has none during `period`.
fn describe_missing_backup(
    table: &DeliveryTable,
    rotation: &Rotation,
    period: Range<Timestamp>,
) -> Option<String> {
    let backup = Recipient::NextOnCall(rotation.name.clone());
    let mut policies = table.policies.iter();
    let policy = policies.find(|policy| policy.recipients().any(|it| *it == backup))?;

    let mut shifts = rotation.shifts(period).take(MAX_ROTATION_ITEMS);
    let alone = shifts.find(|shift| rotation.backup_at(shift.period.start).is_none())?;
    Some(format!(
        "nobody is left to back up {}, so policy {} skips {backup} during this override",
        alone.person?.name, policy.name
    ))
}

fn cancel_override(draft: &mut Draft<'_>) -> SqlResult<Vec<String>> {
    let mut rotation = find_for_override(draft)?;
    let id = match &arguments::list(&draft.call.command(), "people")?[..] {
        [id] => id.parse().ok(),
        _ => None,
    };
    let id = id.ok_or_else(|| {
        ProtocolError::bad_argument("name an override by its id, as in rotation cancel ops 3")
    })?;
    if !rotation.cancel_override(id) {
        return Ok(Vec::new());
    }
    let change = format!("canceled override {id}");
    draft.put_rotation(&rotation.name.clone(), Some(rotation), &change)?;
    Ok(vec![change])
}

pub(super) fn delete(draft: &mut Draft<'_>, command: &Command<'_>) -> SqlResult<Done> {
    draft.call.require_admin("deleting a rotation")?;
    let name = command.required("name")?;
    if let Err(missing) = find_rotation(&draft.table, &name) {
        return Ok(lists::nothing_deleted(missing));
    }
    if let Some(policy) = draft.table.policies.user_of(&name) {
        let message = format!(
            "policy {} pages this rotation; change that policy first",
            policy.name
        );
        return Err(ProtocolError::new(Code::NotAllowed, message).into());
    }
    draft.put_rotation(&name, None, "deleted")?;
    Ok(draft.deleted(&format!("rotation {name}")))
}
