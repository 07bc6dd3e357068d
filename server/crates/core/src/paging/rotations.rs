//! The `rotation` and `rotations` commands.

use super::change::{ChangeResult, Draft, change, describe_changes};
use super::contacts::require_account;
use super::oncall::Viewer;
use super::{arguments, lists};
use crate::context::{OwnedCall, Result};
use hubbub_paging::delivery::DeliveryTable;
use hubbub_paging::delivery::forecast::{HORIZON_MS, Observations};
use hubbub_paging::oncall::rotation::{Override, Rotation, RotationSchedule};
use hubbub_paging::oncall::validate_name;
use hubbub_paging::time::{Hours, TimeSpec, Zone, parse_next_time};
use hubbub_shared::clock;
use hubbub_shared::encoding::text::delivery::format_seconds;
use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use hubbub_shared::protocol::limits::{MAX_POLICIES, MAX_ROTATION_ITEMS};
use hubbub_shared::protocol::oncall::{RotationReply, RotationsReply};
use hubbub_shared::protocol::reply::{Done, Reply};
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_EVERY_S: u64 = 7 * 86_400;
const DEFAULT_FROM: &str = "Mon 09:00";
const MIN_SHIFT: Duration = Duration::from_secs(3_600);
/// The maximum number of shifts that a reply lists for one rotation.
const MAX_LISTED_SHIFTS: usize = 400;

pub(crate) async fn rotation(call: Arc<OwnedCall>) -> Result<Reply> {
    let command = &call.command();
    let action = command.choice("action", &["set", "override", "cancel", "delete"])?;
    let is_dry_run = arguments::dry_run(command, true)?;
    require_account(&call)?;
    if matches!(action, Some("set" | "delete")) {
        let access = &call.server.access;
        access.require_admin(call.login(), "changing a rotation")?;
    }
    let work = match action {
        Some("set") => set,
        Some("override") => add_override,
        Some("cancel") => cancel_override,
        _ => return Ok(change(&call, is_dry_run, delete).await?.into_reply()),
    };

    let changed = change(&call, is_dry_run, work).await?;
    let name = command.required("name")?;
    let rotation = find_rotation(&changed.table, &name)?;
    // The preview shows everybody's turn.
    let (schedule, applies_ms) = rotation.schedule();
    let cycle_ms = schedule.people.len() as i64 * schedule.every_s as i64 * 1000;
    let end_ms = applies_ms.max(changed.now_ms) + cycle_ms + 1;
    let count = rotation
        .shifts(changed.now_ms..end_ms)
        .take(MAX_ROTATION_ITEMS)
        .count()
        .max(schedule.people.len() + 2);
    let shifts = rotation
        .shifts(changed.now_ms..i64::MAX)
        .take(count.min(MAX_ROTATION_ITEMS));
    let viewer = Viewer::new(&call, &changed.table, &changed.observations, changed.now_ms)?;
    let mut warning = changed.warning;
    if action == Some("cancel") && changed.value.is_empty() {
        warning = Some(format!("rotation {name} has no such override"));
    }
    Ok(Reply::Rotation(Box::new(RotationReply {
        rotation: viewer.rotation(rotation, shifts),
        changes: changed.value,
        dry_run: is_dry_run,
        warning,
    })))
}

pub(crate) async fn rotations(call: Arc<OwnedCall>) -> Result<Reply> {
    let max_bytes = lists::max_bytes(&call.caller)?;
    let list = move |call: &OwnedCall, observations: Observations| {
        let command = &call.command();
        let table = call.server.delivery.table();
        let now_ms = clock::unix_ms();
        let viewer = Viewer::new(call, &table, &observations, now_ms)?;
        let listed = match command.text("name")? {
            Some(name) => vec![find_rotation(&table, &name)?],
            None => table.rotations.values().collect(),
        };
        let length_s = arguments::seconds(command, "for", Duration::from_secs(1))?;

        let mut rotations = Vec::new();
        let mut is_cut = false;
        for rotation in listed {
            let from_ms = arguments::time(command, "from", &rotation.schedule().0.zone, now_ms)?;
            let end_ms = from_ms + length_s.map_or(HORIZON_MS, |seconds| seconds as i64 * 1000);
            let mut shifts = rotation.shifts(from_ms..end_ms);
            rotations.push(viewer.rotation(rotation, shifts.by_ref().take(MAX_LISTED_SHIFTS)));
            is_cut |= shifts.next().is_some();
        }
        let truncated = lists::truncate(&mut rotations, max_bytes) || is_cut;
        Ok(Reply::Rotations(RotationsReply {
            rotations,
            truncated,
        }))
    };
    // The reader thread keeps a long list from delaying other clients.
    call.query(move |sql, call| Ok(list(call, Observations::load(sql, &call.server.access)?)))
        .await?
}

pub(super) fn find_rotation<'a>(table: &'a DeliveryTable, name: &str) -> Result<&'a Rotation> {
    table.rotation(name).ok_or_else(|| {
        ProtocolError::bad_argument(format!(
            "there is no rotation named {}; the rotations command lists them, and rotation set ops ann bob creates one",
            quote(name)
        ))
    })
}

/// Creates a rotation, or changes the people and the options that the command gives.
fn set(draft: &mut Draft<'_>) -> ChangeResult<Vec<String>> {
    let call = draft.call;
    call.server
        .access
        .require_admin(call.login(), "changing a rotation")?;
    let command = &call.command();
    let name = command.required("name")?;
    let old = draft.table.rotation(validate_name(&name)?);
    let schedule = parse_schedule(call, old.map(|old| old.schedule().0))?;
    let now_ms = draft.now_ms;

    let (rotation, changes) = match old {
        None if draft.table.rotations.len() >= MAX_POLICIES => {
            let message = format!("the hub has reached its limit of {MAX_POLICIES} rotations");
            return Err(ProtocolError::new(Code::TooMany, message).into());
        }
        None => (
            Rotation::new(name.to_string(), schedule, now_ms),
            vec![format!("created rotation {name}")],
        ),
        Some(old) => {
            let (latest, applies_ms) = old.schedule();
            let mut changes = describe_changes(summarize(latest), summarize(&schedule));
            if changes.is_empty() && *latest != schedule {
                changes
                    .push("replaced deleted accounts with new ones of the same names".to_owned());
            }
            let mut rotation = old.clone();
            for Override { id, person, .. } in old.overrides(now_ms) {
                let name = &person.name;
                if latest.people.contains(person) && !schedule.people.contains(person) {
                    changes.push(format!("{name} keeps override {id} until you cancel it"));
                }
            }
            if command.flag("immediately")? == Some(true)
                && (*latest != schedule || applies_ms > now_ms)
            {
                rotation.restart(schedule, now_ms);
                changes.push("this applies at once, as if the rotation were new".to_owned());
            } else if *latest != schedule {
                rotation.edit(schedule, now_ms);
                let applies_ms = rotation.schedule().1;
                if applies_ms > now_ms {
                    changes.push(format!(
                        "this applies from {}",
                        rotation.local_text(applies_ms)
                    ));
                }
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
fn parse_schedule(call: &OwnedCall, old: Option<&RotationSchedule>) -> Result<RotationSchedule> {
    let command = &call.command();
    let names = arguments::list(command, "people")?;
    let people = match old {
        Some(old) if names.is_empty() => old.people.clone(),
        _ if (1..=MAX_ROTATION_ITEMS).contains(&names.len()) => names
            .iter()
            .map(|name| arguments::person(call, name))
            .collect::<Result<_>>()?,
        _ => {
            return Err(ProtocolError::bad_argument(format!(
                "a rotation needs 1 to {MAX_ROTATION_ITEMS} people, as in rotation set ops ann bob"
            )));
        }
    };
    let zone = match (command.text("tz")?, old) {
        (None, Some(old)) => old.zone.clone(),
        (name, _) => Zone::get(name.as_deref())?,
    };
    let from = match (command.text("from")?, old) {
        (None, Some(old)) => old.from,
        (text, _) => TimeSpec::parse(text.as_deref().unwrap_or(DEFAULT_FROM), &zone)?,
    };
    let hours = match command.text("hours")?.as_deref() {
        None => old.and_then(|old| old.hours),
        Some(arguments::OFF) => None,
        Some(text) => Some(Hours::parse(text)?),
    };
    let every_s = arguments::seconds(command, "every", MIN_SHIFT)?.or(old.map(|old| old.every_s));
    Ok(RotationSchedule {
        people,
        every_s: every_s.unwrap_or(DEFAULT_EVERY_S),
        from,
        zone,
        hours,
    })
}

fn summarize(schedule: &RotationSchedule) -> [(&'static str, String); 5] {
    let names: Vec<_> = schedule.people.iter().map(|person| &*person.name).collect();
    [
        ("people", names.join(" ")),
        ("every", format_seconds(schedule.every_s)),
        ("the hand-over", schedule.from.to_string()),
        ("tz", schedule.zone.name().to_owned()),
        (
            "hours",
            schedule
                .hours
                .map_or(arguments::OFF.to_owned(), |hours| hours.to_string()),
        ),
    ]
}

/// Returns the command's rotation, if the caller may override it.
fn find_for_override(draft: &Draft<'_>) -> Result<Rotation> {
    let call = draft.call;
    let name = call.command().required("name")?;
    let rotation = find_rotation(&draft.table, &name)?;
    let own = call.caller.principal().account();
    if !call.is_admin()
        && !rotation
            .participants(draft.now_ms)
            .any(|person| Some(person) == own)
    {
        let message = format!("only the people of rotation {name} and admins can override it");
        return Err(ProtocolError::new(Code::NotAllowed, message));
    }
    Ok(rotation.clone())
}

fn add_override(draft: &mut Draft<'_>) -> ChangeResult<Vec<String>> {
    let call = draft.call;
    let command = &call.command();
    let now_ms = draft.now_ms;
    let mut rotation = find_for_override(draft)?;
    let person = match (
        &arguments::list(command, "people")?[..],
        call.caller.principal().account(),
    ) {
        ([name], _) => arguments::person(call, name)?,
        ([], Some(own)) => own.clone(),
        _ => {
            return Err(ProtocolError::bad_argument(
                "name one person, as in rotation override ops dan for=2d",
            )
            .into());
        }
    };
    let zone = match command.text("tz")? {
        Some(name) => Zone::get(Some(&name))?,
        None => rotation.schedule().0.zone.clone(),
    };
    let start_ms = match command.text("from")? {
        Some(text) => parse_next_time(&text, &zone, now_ms)?,
        None => now_ms,
    };
    let end_ms = match arguments::seconds(command, "for", Duration::from_secs(1))? {
        Some(seconds) => start_ms + seconds as i64 * 1000,
        None => rotation.scheduled_at(start_ms).period.end,
    };
    if end_ms <= now_ms {
        let message = "the override would already be over; give a later time, as in from=\"Fri 18:00\" for=2d";
        return Err(ProtocolError::bad_argument(message).into());
    }
    // The last tenth is reserved for admins.
    let limit = MAX_ROTATION_ITEMS / 10 * if call.is_admin() { 10 } else { 9 };
    if rotation.overrides(now_ms).count() >= limit {
        let message =
            format!("a rotation may have {limit} overrides; remove some with rotation cancel");
        return Err(ProtocolError::new(Code::TooMany, message).into());
    }

    // The past stays as it was.
    let start_ms = start_ms.max(now_ms);
    let name = person.name.clone();
    let Some(id) = rotation.add_override(person, start_ms..end_ms, now_ms) else {
        return Ok(Vec::new());
    };
    let change = format!(
        "added override {id}: {name} is on call from {} until {}",
        rotation.local_text(start_ms),
        rotation.local_text(end_ms)
    );
    draft.put_rotation(&rotation.name.clone(), Some(rotation), &change)?;
    Ok(vec![change])
}

fn cancel_override(draft: &mut Draft<'_>) -> ChangeResult<Vec<String>> {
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

fn delete(draft: &mut Draft<'_>) -> ChangeResult<Done> {
    let call = draft.call;
    call.server
        .access
        .require_admin(call.login(), "deleting a rotation")?;
    let name = call.command().required("name")?;
    if let Err(missing) = find_rotation(&draft.table, &name) {
        return Ok(lists::nothing_deleted(missing));
    }
    if let Some(policy) = draft
        .table
        .policies
        .iter()
        .find(|policy| policy.uses_rotation(&name))
    {
        let message = format!(
            "policy {} pages this rotation; change that policy first",
            policy.name
        );
        return Err(ProtocolError::new(Code::NotAllowed, message).into());
    }
    draft.put_rotation(&name, None, "deleted")?;
    Ok(lists::deleted(
        &format!("rotation {name}"),
        draft.is_dry_run,
    ))
}
