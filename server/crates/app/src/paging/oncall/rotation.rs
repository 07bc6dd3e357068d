//! Rotations: who is on call at a given time.
//!
//! Hand-overs divide the time into numbered shifts. Each shift is the next person's *turn*, unless it
//! lies wholly outside the schedule's hours.

use crate::paging::time::{DAY_MS, Hours, LocalTime, TimeSpec, WEEK_MS, Zone};
use hubbub_broker::AccountId;
use hubbub_shared::Timestamp;
use hubbub_shared::duration::whole_months;
use serde::{Deserialize, Serialize};
use std::iter::successors;
use std::ops::Range;
use std::time::Duration;

/// How long a rotation remembers overrides that have ended and schedules that were replaced.
const HISTORY: Duration = Duration::from_secs(31 * 86_400);
/// The maximum number of each that it remembers.
const MAX_HISTORY: usize = 10;
/// The number of shifts that are searched for the next person. Daily hours divide a year into fewer.
const MAX_LOOKAHEAD: usize = 400;

/// The order in which people take turns, and when.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RotationSchedule {
    /// At least one. Somebody may appear several times.
    pub people: Vec<AccountId>,
    /// The length of a shift, in seconds of local time, or in [`whole_months`]. At least an hour, so
    /// that hand-overs stay in order when clocks go forward.
    pub every_s: u64,
    /// The time of a hand-over.
    pub from: TimeSpec,
    pub zone: Zone,
    /// Outside these hours, nobody is on call.
    pub hours: Option<Hours>,
}

/// A schedule with the time from which it applies. It lasts until the next version applies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Version {
    schedule: RotationSchedule,
    #[serde(rename = "applies_ms")]
    applies_at: Timestamp,
    /// Shift *n* starts at this time plus *n* lengths. Shift 0 reaches back to `applies_at`.
    start: LocalTime,
    /// The index of the person who has the first turn.
    first: usize,
    /// `false` if Hubbub 0.3.0 has stored it. All months are then equally long, and all shifts are
    /// turns.
    #[serde(default)]
    follows_calendar: bool,
    /// Whether an admin has chosen `start`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_pinned: bool,
}

/// A period during which somebody is on call regardless of the schedule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Override {
    pub id: u64,
    pub person: AccountId,
    pub period: Range<Timestamp>,
    /// Whether it leaves out the times that are outside the schedule's hours.
    #[serde(default)]
    pub keeps_hours: bool,
}

/// A schedule with its earlier and pending versions, and its overrides.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rotation {
    pub name: String,
    /// At least one, oldest first.
    versions: Vec<Version>,
    /// Oldest first. Where they overlap, the newest wins.
    overrides: Vec<Override>,
    last_override_id: u64,
    /// When the database was migrated from Hubbub 0.3.0, until [`Rotation::upgrade`] has run.
    #[serde(rename = "upgraded_ms", default, skip_serializing)]
    upgraded_at: Option<Timestamp>,
}

/// A period during which the same person, or nobody, is on call.
#[derive(Debug, Clone, PartialEq)]
pub struct Shift<'a> {
    pub period: Range<Timestamp>,
    pub person: Option<&'a AccountId>,
    pub override_id: Option<u64>,
    /// Whether nobody is on call because of the schedule's hours.
    pub is_off_hours: bool,
}

impl RotationSchedule {
    /// Returns `true` if a shift of full length may lie wholly outside the hours.
    fn may_skip(&self) -> bool {
        self.hours.is_some() && self.every_s as i64 * 1000 < WEEK_MS
    }
}

impl Version {
    /// Returns a version in which the first person's turn begins with the hand-over that is closest
    /// to `start`. It applies from then, but not before `earliest`.
    fn pinned(schedule: RotationSchedule, start: LocalTime, earliest: Timestamp) -> Version {
        let start = match whole_months(schedule.every_s) {
            Some(_) => start,
            None => schedule.from.align(start, schedule.every_s as i64 * 1000),
        };
        let mut version = Version {
            schedule,
            applies_at: earliest,
            start,
            first: 0,
            follows_calendar: true,
            is_pinned: true,
        };
        version.start = version.hand_over(0);
        version.applies_at = earliest.max(version.schedule.zone.to_timestamp(version.start));
        // A turn that is over before the version applies counts all the same.
        if version.has_hours_in(0) && !version.is_turn(0) {
            version.first = 1 % version.schedule.people.len();
        }
        version
    }

    /// Returns `true` if a shift would be a turn if the version applied to all of it.
    fn has_hours_in(&self, number: i64) -> bool {
        let shift = self.hand_over(number)..self.hand_over(number + 1);
        self.schedule
            .hours
            .is_none_or(|hours| hours.overlaps(shift))
    }

    /// Returns `true` if the shifts would be different if they followed the calendar.
    fn is_outdated(&self) -> bool {
        let schedule = &self.schedule;
        !self.follows_calendar && (schedule.may_skip() || whole_months(schedule.every_s).is_some())
    }

    /// Returns the local time at which a shift is scheduled to start.
    fn hand_over(&self, number: i64) -> LocalTime {
        let RotationSchedule { every_s, from, .. } = self.schedule;
        match whole_months(every_s) {
            Some(months) if self.follows_calendar => {
                // After an edit, `start` need not be on the right day. Use the nearest monthly
                // hand-over instead.
                let earliest = LocalTime(self.start.0 - 15 * DAY_MS);
                let first =
                    earliest.month() + i64::from(from.in_month(earliest.month()) < earliest);
                from.in_month(first + number * months as i64)
            }
            _ => LocalTime(self.start.0 + number * every_s as i64 * 1000),
        }
    }

    fn shift_start(&self, number: i64) -> Timestamp {
        if number == 0 {
            return self.applies_at;
        }
        let local = self.hand_over(number);
        self.schedule.zone.to_timestamp(local).max(self.applies_at)
    }

    /// Returns the number of the shift at `at`, which must not be before the version applies.
    fn shift_number(&self, at: Timestamp) -> i64 {
        let elapsed_ms = self.schedule.zone.to_local(at).0 - self.start.0;
        let mut number = (elapsed_ms / (self.schedule.every_s as i64 * 1000)).max(0);
        // The estimate is off while clocks change, and because months differ in length.
        while self.shift_start(number) > at {
            number -= 1;
        }
        while self.shift_start(number + 1) <= at {
            number += 1;
        }
        number
    }

    fn is_turn(&self, number: i64) -> bool {
        let Some(hours) = self.schedule.hours else {
            return true;
        };
        let mut shift = self.hand_over(number)..self.hand_over(number + 1);
        let applies = self.schedule.zone.to_local(self.applies_at);
        if number == 0 && applies < shift.end {
            shift.start = applies;
        }
        !self.follows_calendar || hours.overlaps(shift)
    }

    /// Counts the turns among the shifts before the one with this number.
    fn turns_before(&self, number: i64) -> usize {
        if number == 0 {
            return 0;
        }
        if !self.schedule.may_skip() {
            return number as usize - usize::from(!self.is_turn(0));
        }
        // After shift 0, the pattern repeats when a shift starts at the same time of the week again.
        let every_ms = self.schedule.every_s as i64 * 1000;
        let cycle = (1..number)
            .find(|count| count * every_ms % WEEK_MS == 0)
            .unwrap_or(number);
        let count = |shifts: Range<i64>| shifts.filter(|it| self.is_turn(*it)).count();
        let cycles = ((number - 1) / cycle) as usize;
        cycles * count(1..1 + cycle) + count(0..1 + (number - 1) % cycle)
    }

    /// Iterates once over the people, from the one who has the first turn in or after this shift.
    fn people_from(&self, number: i64) -> impl Iterator<Item = &AccountId> {
        let people = &self.schedule.people;
        let index = (self.first + self.turns_before(number)) % people.len();
        let (earlier, later) = people.split_at(index);
        later.iter().chain(earlier)
    }
}

impl Rotation {
    /// Creates a rotation. If its hand-over time recurs, the first person is on call now, or else
    /// when its hours next begin.
    pub fn new(name: String, schedule: RotationSchedule, now: Timestamp) -> Rotation {
        let mut rotation = Rotation {
            name,
            versions: Vec::new(),
            overrides: Vec::new(),
            last_override_id: 0,
            upgraded_at: None,
        };
        rotation.restart(schedule, now);
        rotation
    }

    /// Replaces the schedule at once, as if the rotation were new. Overrides stay.
    pub fn restart(&mut self, schedule: RotationSchedule, now: Timestamp) {
        let local = schedule.zone.to_local(now);
        let start = match schedule.from {
            TimeSpec::Once(start) => start,
            from if whole_months(schedule.every_s).is_some() => {
                from.in_month(local.month() - i64::from(from.in_month(local.month()) > local))
            }
            from => {
                let elapsed_ms = local.0 - from.previous(local).0;
                LocalTime(local.0 - elapsed_ms % (schedule.every_s as i64 * 1000))
            }
        };
        let mut applies_at = schedule.zone.to_timestamp(start);
        // Hours that are already over must not use up the first turn.
        if !matches!(schedule.from, TimeSpec::Once(_))
            && let Some(hours) = schedule.hours
            && let (false, pause) = hours.period_at(&schedule.zone, now)
        {
            applies_at = applies_at.max(pause.start);
        }
        self.versions = vec![Version {
            applies_at,
            schedule,
            start,
            first: 0,
            follows_calendar: true,
            is_pinned: false,
        }];
    }

    /// Makes a rotation that Hubbub 0.3.0 has stored follow the calendar. The person who was on
    /// call during the upgrade, or else the next one, keeps that shift, and the order continues
    /// from there.
    pub(crate) fn upgrade(&mut self) {
        let Some(mut at) = self.upgraded_at.take() else {
            return;
        };
        let begun = self.versions.partition_point(|it| it.applies_at <= at);
        let pending = self.versions.split_off(begun);
        if let Some(current) = self.versions.last().cloned() {
            while self.scheduled_at(at).is_off_hours {
                at = self.scheduled_at(at).period.end;
            }
            self.edit(current.schedule, at);
        }
        for mut version in pending {
            version.follows_calendar |= version.is_outdated();
            self.versions
                .retain(|it| it.applies_at < version.applies_at);
            self.versions.push(version);
        }
    }

    /// Replaces the schedule from the next hand-over on, in place of any edit that is waiting for it.
    ///
    /// The order continues after the person who has the current shift, so that adding or removing
    /// somebody moves nobody else's turn. Only a new start date begins again with the first person.
    pub fn edit(&mut self, schedule: RotationSchedule, now: Timestamp) {
        self.versions.retain(|version| version.applies_at <= now);
        let Some(current) = self.versions.last() else {
            return self.restart(schedule, now);
        };
        if current.schedule == schedule && !current.is_outdated() {
            return;
        }

        let number = current.shift_number(now);
        let applies_at = current.shift_start(number + 1);
        let old = &current.schedule;
        let hand_over = current.hand_over(number + 1);
        let position = |person: &AccountId| schedule.people.iter().position(|new| new == person);
        let order: Vec<_> = current.people_from(number).map(position).collect();
        let next = match order[0] {
            _ if schedule.people == old.people => current.first + current.turns_before(number + 1),
            Some(on_call) if current.is_turn(number) => on_call + 1,
            _ => order.into_iter().flatten().next().unwrap_or(0),
        };
        let (start, first) = match schedule.from {
            TimeSpec::Once(start) if schedule.from != old.from => (start, 0),
            _ if whole_months(schedule.every_s).is_some() => (hand_over, next),
            from if from == old.from && schedule.every_s == old.every_s => (hand_over, next),
            from => {
                // Of the hand-overs that `from` implies, the one closest to the next takes its place.
                let every_ms = schedule.every_s as i64 * 1000;
                let latest = hand_over.0 + every_ms / 2;
                let excess_ms = (latest - from.nearest(hand_over).0).rem_euclid(every_ms);
                (LocalTime(latest - excess_ms), next)
            }
        };
        // The old schedule continues until a start date that is further away.
        let applies_at = match schedule.from {
            TimeSpec::Once(_) if schedule.from != old.from => {
                applies_at.max(schedule.zone.to_timestamp(start))
            }
            _ => applies_at,
        };

        let version = Version {
            first: first % schedule.people.len(),
            schedule,
            applies_at,
            start,
            follows_calendar: true,
            is_pinned: false,
        };
        self.push(version, now);
    }

    /// Like [`Rotation::edit`], but the turns are counted from the hand-over closest to `start`,
    /// whoever is on call now. If `is_immediate`, this applies at once.
    pub fn pin(
        &mut self,
        schedule: RotationSchedule,
        start: LocalTime,
        is_immediate: bool,
        now: Timestamp,
    ) {
        let version = Version::pinned(schedule.clone(), start, Timestamp::MIN);
        if !is_immediate && self.schedule().0 == &schedule && self.start() == version.start {
            return;
        }
        self.versions.retain(|version| version.applies_at <= now);
        match self.versions.last() {
            Some(current) if !is_immediate => {
                let next = current.shift_start(current.shift_number(now) + 1);
                self.push(Version::pinned(schedule, start, next), now);
            }
            _ => self.versions = vec![version],
        }
    }

    /// Returns a hand-over to the first person, from which [`Rotation::pin`] reproduces the latest
    /// schedule. It changes only with an edit, and precedes that unless the schedule's date is later.
    pub fn start(&self) -> LocalTime {
        let mut versions = self.versions.iter().rev();
        let latest = versions.next().expect("a rotation has a version");
        if latest.is_pinned {
            return latest.start;
        }
        let limit = match versions.next() {
            Some(old) if latest.schedule.from != TimeSpec::Once(latest.start) => {
                let number = old.shift_number(latest.applies_at.sub_ms(1));
                latest.schedule.zone.to_local(old.shift_start(number))
            }
            _ => latest.hand_over(0),
        };

        let count = latest.schedule.people.len();
        let turns_backward = (i64::MIN..=0).rev().filter(|it| latest.has_hours_in(*it));
        // Shift 1 is the turn of the person at this index, and each earlier turn that of the one before.
        let next_index = latest.first + latest.turns_before(1);
        let turns_since_first = (next_index + count - 1) % count;
        let own_turns = turns_backward.skip(turns_since_first).step_by(count);
        let mut starts = own_turns.map(|number| latest.hand_over(number));
        starts.find(|start| *start <= limit).unwrap_or(latest.start)
    }

    /// Adds a version after the current one, and forgets those that are too old.
    fn push(&mut self, version: Version, now: Timestamp) {
        self.versions.push(version);
        while self.versions.len() > MAX_HISTORY || self.versions[1].applies_at < now - HISTORY {
            self.versions.remove(0);
        }
    }

    /// Returns the latest schedule, and when it applies.
    pub fn schedule(&self) -> (&RotationSchedule, Timestamp) {
        let latest = &self.versions[self.versions.len() - 1];
        (&latest.schedule, latest.applies_at)
    }

    /// Iterates over the people of the schedule at `now` and of a pending edit.
    pub fn participants(&self, now: Timestamp) -> impl Iterator<Item = &AccountId> {
        let current = self.versions.partition_point(|it| it.applies_at <= now);
        let versions = &self.versions[current.saturating_sub(1)..];
        versions.iter().flat_map(|version| &version.schedule.people)
    }

    /// Iterates over the overrides that have not ended at `now`, oldest first.
    pub fn overrides(&self, now: Timestamp) -> impl Iterator<Item = &Override> {
        self.overrides.iter().filter(move |it| it.period.end > now)
    }

    /// Puts `person` on call during `period`, and returns the override. Returns `None` if one
    /// override already does that.
    ///
    /// `keeps_hours` is ignored if all of the period is outside the hours, because the override
    /// would otherwise have no effect.
    pub fn add_override(
        &mut self,
        person: AccountId,
        period: Range<Timestamp>,
        keeps_hours: bool,
        now: Timestamp,
    ) -> Option<&Override> {
        let (is_inside, mut same) = self.hours_at(period.start);
        while same.end < period.end && self.hours_at(same.end).0 == is_inside {
            same = self.hours_at(same.end).1;
        }
        let keeps_hours = keeps_hours && same.end < period.end;

        // An override that begins now ends a little later each time that its command is repeated.
        let slack_ms = if period.start == now {
            (period.end.ms_since(now) / 100).min(60_000)
        } else {
            0
        };
        let overlaps = |it: &&Override| !intersect(&it.period, &period).is_empty();
        if let Some(newest) = self.overrides.iter().rfind(overlaps)
            && newest.person == person
            && newest.period.start <= period.start
            && newest.period.end.add_ms(slack_ms) >= period.end
            && (keeps_hours || !newest.keeps_hours)
        {
            return None;
        }

        self.forget_overrides(now);
        self.last_override_id += 1;
        self.overrides.push(Override {
            id: self.last_override_id,
            person,
            period,
            keeps_hours,
        });
        self.overrides.last()
    }

    /// Removes the ended overrides that exceed [`HISTORY`] or [`MAX_HISTORY`].
    fn forget_overrides(&mut self, now: Timestamp) {
        let mut ended = self.overrides.len() - self.overrides(now).count();
        self.overrides.retain(|old| {
            let retention = if ended > MAX_HISTORY {
                Duration::ZERO
            } else {
                HISTORY
            };
            let is_kept = old.period.end > now - retention;
            ended -= usize::from(!is_kept);
            is_kept
        });
    }

    /// Removes an override. Returns `false` if there is none with this id.
    pub fn cancel_override(&mut self, id: u64) -> bool {
        self.overrides.extract_if(.., |it| it.id == id).count() > 0
    }

    /// Returns the shift at `at`, with overrides.
    pub fn shift_at(&self, at: Timestamp) -> Shift<'_> {
        let mut shift = self.scheduled_at(at);
        let (is_inside, hours) = self.hours_at(at);
        for it in &self.overrides {
            if it.period.end <= at {
                shift.period.start = shift.period.start.max(it.period.end);
            } else if at < it.period.start {
                shift.period.end = shift.period.end.min(it.period.start);
            } else if it.keeps_hours && !is_inside {
                shift.period = intersect(&shift.period, &intersect(&it.period, &hours));
            } else {
                let limits = if it.keeps_hours { &hours } else { &it.period };
                shift = Shift {
                    period: intersect(&it.period, limits),
                    person: Some(&it.person),
                    override_id: Some(it.id),
                    is_off_hours: false,
                };
            }
        }
        shift
    }

    /// Returns the shift at `at` as it would be without overrides.
    pub fn scheduled_at(&self, at: Timestamp) -> Shift<'_> {
        let (is_inside, period) = self.hours_at(at);
        let mut shift = Shift {
            period,
            person: None,
            override_id: None,
            is_off_hours: !is_inside,
        };
        if let (Some(version), _) = self.version_at(at) {
            let number = version.shift_number(at);
            let whole = version.shift_start(number)..version.shift_start(number + 1);
            shift.period = intersect(&shift.period, &whole);
            if is_inside {
                shift.person = version.people_from(number).next();
            }
        }
        shift
    }

    /// Returns when the first turn after `at` begins, or a pending edit applies.
    pub fn next_hand_over(&self, at: Timestamp) -> Timestamp {
        let (Some(version), period) = self.version_at(at) else {
            return self.versions[0].applies_at;
        };
        let mut number = version.shift_number(at) + 1;
        while !version.is_turn(number) {
            number += 1;
        }
        version.shift_start(number).min(period.end)
    }

    /// Returns the first shift after `at` that belongs to another person than the one on call at
    /// `at`.
    pub fn next_shift(&self, at: Timestamp) -> Option<Shift<'_>> {
        self.next_shift_without(at, self.shift_at(at).person.as_slice())
    }

    /// Returns who backs up the person on call at `at`: the next one on call among the rotation's own
    /// people, except for those whom an override relieves at that time.
    pub fn backup_at(&self, at: Timestamp) -> Option<&AccountId> {
        self.shift_at(at).person?;
        let overrides = self.overrides.iter().filter(|it| it.period.contains(&at));
        let mut excluded = Vec::from_iter(overrides.map(|it| &it.person));
        excluded.extend(self.scheduled_at(at).person);
        let substitutes = self.overrides(at).map(|it| &it.person);
        excluded.extend(substitutes.filter(|it| !self.participants(at).any(|own| own == *it)));
        self.next_shift_without(at, &excluded)?.person
    }

    /// Returns the first time after `at` at which the person on call or their backup may change.
    pub fn next_change(&self, at: Timestamp) -> Timestamp {
        let bounds = self
            .overrides(at)
            .flat_map(|it| [it.period.start, it.period.end]);
        let scheduled = self.scheduled_at(at).period.end;
        bounds.filter(|bound| *bound > at).fold(scheduled, Ord::min)
    }

    /// Iterates over the shifts that overlap `period` and have somebody on call.
    pub fn shifts(&self, period: Range<Timestamp>) -> impl Iterator<Item = Shift<'_>> {
        let next = move |shift: &Shift<'_>| {
            (shift.period.end < period.end).then(|| self.shift_at(shift.period.end))
        };
        successors(Some(self.shift_at(period.start)), next).filter(|shift| shift.person.is_some())
    }

    /// Returns the first shift after the one at `at` that belongs to none of the `excluded`.
    fn next_shift_without(&self, at: Timestamp, excluded: &[&AccountId]) -> Option<Shift<'_>> {
        let substitutes = self.overrides(at).map(|it| &it.person);
        let mut everybody = self.participants(at).chain(substitutes);
        if everybody.all(|person| excluded.contains(&person)) {
            return None;
        }
        self.shifts(self.shift_at(at).period.end..Timestamp::MAX)
            .take(MAX_LOOKAHEAD)
            .find(|shift| shift.person.is_some_and(|it| !excluded.contains(&it)))
    }

    /// Returns the version at `at`, or `None` if the rotation has not begun, and the period in
    /// which that holds.
    fn version_at(&self, at: Timestamp) -> (Option<&Version>, Range<Timestamp>) {
        let count = self.versions.partition_point(|it| it.applies_at <= at);
        let (begun, pending) = self.versions.split_at(count);
        let start = begun.last().map_or(Timestamp::MIN, |it| it.applies_at);
        let end = pending.first().map_or(Timestamp::MAX, |it| it.applies_at);
        (begun.last(), start..end)
    }

    /// Returns whether `at` is inside the hours, if there are any, and a period in which that stays
    /// so.
    fn hours_at(&self, at: Timestamp) -> (bool, Range<Timestamp>) {
        let (version, period) = self.version_at(at);
        if let Some(Version { schedule, .. }) = version
            && let Some(hours) = schedule.hours
        {
            let (is_inside, same) = hours.period_at(&schedule.zone, at);
            return (is_inside, intersect(&period, &same));
        }
        (true, period)
    }
}

fn intersect(first: &Range<Timestamp>, second: &Range<Timestamp>) -> Range<Timestamp> {
    first.start.max(second.start)..first.end.min(second.end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const WEEK_S: u64 = 7 * 86_400;

    fn at(text: &str) -> Timestamp {
        let time: jiff::Timestamp = format!("{text}Z").parse().expect("a time");
        Timestamp::from_unix_ms(time.as_millisecond())
    }

    fn person(name: &str) -> AccountId {
        AccountId {
            name: name.into(),
            serial: 1,
        }
    }

    fn schedule(people: &str, every_s: u64, from: &str) -> RotationSchedule {
        let zone = Zone::get(Some("Europe/Berlin")).expect("a known zone");
        RotationSchedule {
            people: people.split(' ').map(person).collect(),
            every_s,
            from: TimeSpec::new(from.parse().expect("a time"), &zone, Timestamp::EPOCH)
                .expect("a time"),
            zone,
            hours: None,
        }
    }

    /// Returns the people of the next `count` shifts.
    fn order(rotation: &Rotation, from: Timestamp, count: usize) -> String {
        let shifts = rotation.shifts(from..Timestamp::MAX).take(count);
        let names: Vec<_> = shifts
            .filter_map(|shift| Some(&*shift.person?.name))
            .collect();
        names.join(" ")
    }

    fn next(rotation: &Rotation, at: Timestamp) -> &str {
        let person = rotation.next_shift(at).and_then(|shift| shift.person);
        person.map_or("nobody", |person| &person.name)
    }

    #[test]
    fn hand_over_in_a_skipped_hour_moves_only_once() {
        let now = at("2027-03-27T12:00");
        let rotation = Rotation::new("ops".into(), schedule("a b", 86_400, "02:30"), now);
        let shifts = rotation.shifts(now..at("2027-03-29T12:00"));
        let starts: Vec<_> = shifts.map(|shift| shift.period.start).collect();
        assert_eq!(
            starts,
            ["2027-03-27T01:30", "2027-03-28T01:30", "2027-03-29T00:30"].map(at)
        );
    }

    #[test]
    fn edit_applies_from_the_next_hand_over_and_keeps_the_order() {
        let created_at = at("2027-01-05T12:00");
        let now = created_at.add_ms(7 * DAY_MS);
        for (people, from, expected) in [
            ("a b c d", "Mon 09:00", "b c d a"),
            ("b c d", "Mon 09:00", "b c d b"),
            ("a c d", "Mon 09:00", "b c d a"),
            ("a b d", "Mon 09:00", "b d a b"),
            ("a b e c d", "Mon 09:00", "b e c d"),
            ("x y", "Mon 09:00", "b x y x"),
            ("a b c d", "Mon 10:00", "b c d a"),
            ("a b c d", "2027-01-18T09:00", "b a b c"),
        ] {
            let original = schedule("a b c d", WEEK_S, "Mon 09:00");
            let mut rotation = Rotation::new("ops".into(), original, created_at);
            rotation.edit(schedule("z", WEEK_S, "Mon 09:00"), now);
            rotation.edit(schedule(people, WEEK_S, from), now);
            assert_eq!(order(&rotation, now, 4), expected, "{people} {from}");
            assert_eq!(rotation.shift_at(now).period.end, at("2027-01-18T08:00"));
            assert!(rotation.shift_at(at("2027-01-18T08:00")).period.end >= at("2027-01-25T08:00"));
        }
    }

    #[test]
    fn edited_hand_over_falls_on_the_given_time() {
        // A Wednesday.
        let now = at("2027-01-06T12:00");
        for (every_s, from, end) in [
            (WEEK_S, "Mon 09:00", "2027-01-11T08:00"),
            (86_400, "Mon 10:00", "2027-01-08T09:00"),
        ] {
            let daily = schedule("a b c", 86_400, "Mon 09:00");
            let mut rotation = Rotation::new("ops".into(), daily, now);
            rotation.edit(schedule("a c", every_s, from), now);
            assert_eq!(order(&rotation, now, 3), "a c a");
            assert_eq!(next(&rotation, now), "c");
            assert_eq!(
                rotation.shift_at(at("2027-01-07T08:00")).period.end,
                at(end)
            );
        }
    }

    #[test]
    fn newest_override_wins() {
        let now = at("2027-01-05T12:00");
        let day = |number: i64| now.add_ms(number * DAY_MS);
        let mut rotation = Rotation::new("ops".into(), schedule("a b", WEEK_S, "Mon 09:00"), now);
        for (name, period, id) in [
            ("b", day(1)..day(4), Some(1)),
            ("b", day(1)..day(4), None),
            ("c", day(2)..day(3), Some(2)),
        ] {
            let added = rotation.add_override(person(name), period, true, now);
            assert_eq!(added.map(|it| it.id), id);
        }
        assert_eq!(order(&rotation, now, 6), "a b c b a b");
        assert_eq!(next(&rotation, day(1)), "c");
        assert_eq!(next(&rotation, day(2)), "b");

        // The backup is neither relieved at that time, nor a later substitute from outside.
        let backup = |at| rotation.backup_at(at).map(|person| &*person.name);
        assert_eq!(
            [0, 1, 2, 3, 4].map(day).map(backup),
            [Some("b"), None, None, None, Some("b")]
        );

        assert!(rotation.cancel_override(1));
        assert_eq!(order(&rotation, now, 4), "a c a b");
    }

    #[test]
    fn start_moves_to_the_closest_hand_over() {
        let now = at("2027-04-07T12:00");
        let schedule = schedule("a b c", WEEK_S, "Tue 10:00");
        let mut rotation = Rotation::new("ops".into(), schedule.clone(), now);
        rotation.pin(
            schedule,
            LocalTime(at("2027-03-29T00:00").unix_ms()),
            true,
            now,
        );
        assert_eq!(
            rotation.start(),
            LocalTime(at("2027-03-30T10:00").unix_ms())
        );
        assert_eq!(order(&rotation, now, 3), "b c a");
    }

    fn any_schedule() -> impl Strategy<Value = RotationSchedule> {
        let every_s = prop_oneof![
            (1..400_u64).prop_map(|it| it * 3_600),
            Just(WEEK_S),
            Just(2_630_016)
        ];
        let from = "(Mon |Sat |2027-01-31T|)(09|17):00";
        let hours = proptest::option::of("(Mon-Fri|Sun) (9-17|22-6)");
        ("a( b)?( c)?( d)?", every_s, from, hours).prop_map(|(people, every_s, from, hours)| {
            RotationSchedule {
                hours: hours.and_then(|hours| Hours::parse(&hours).ok()),
                ..schedule(&people, every_s, &from)
            }
        })
    }

    proptest! {
        #[test]
        fn start_gives_any_rotation_the_same_shifts(
            schedules in proptest::collection::vec((any_schedule(), 0..900_u64), 1..4),
            other in any_schedule(),
            is_new: bool,
        ) {
            let mut now = at("2027-04-07T12:00");
            let mut original = Rotation::new("ops".into(), schedules[0].0.clone(), now);
            for (schedule, hours_later) in schedules {
                now += Duration::from_secs(hours_later * 3_600);
                original.edit(schedule, now);
            }
            let mut copy = Rotation::new("ops".into(), other, now);
            copy.pin(original.schedule().0.clone(), original.start(), is_new, now);
            prop_assert_eq!(copy.start(), original.start());
            prop_assert!(!is_new || copy.schedule().1 <= now, "a new rotation has not begun");

            // The first shift after an edit may begin early.
            let from = original.next_hand_over(original.schedule().1).max(copy.schedule().1);
            let [expected, actual] = [&original, &copy].map(|it| {
                let shifts = it.shifts(from..Timestamp::MAX).take(12);
                Vec::from_iter(shifts.map(|shift| (shift.period.end, shift.person)))
            });
            prop_assert_eq!(actual, expected);
        }

        #[test]
        fn each_shift_inside_the_hours_is_the_next_turn(
            every_h in 1..200_u64,
            from in "(Mon|Sat) (00|09|17):00",
            hours in "(Mon-Fri|Sun|Tue,Thu) (9-17|22-6|0-24)",
        ) {
            let schedule = RotationSchedule {
                hours: Some(Hours::parse(&hours)?),
                ..schedule("a b c d e f g", every_h * 3_600, &from)
            };
            let rotation = Rotation::new("ops".into(), schedule, at("2027-04-07T12:00"));
            let version = &rotation.versions[0];
            let mut shifts = Vec::from_iter(rotation.shifts(version.applies_at..at("2027-06-01T00:00")));
            shifts.dedup_by_key(|shift| version.shift_number(shift.period.start));
            for (shift, person) in shifts.iter().zip(version.schedule.people.iter().cycle()) {
                prop_assert_eq!(shift.person, Some(person));
            }
        }

        #[test]
        fn shifts_tile_the_time_while_clocks_change(
            every_h in 1..30_u64,
            from in "0[0-3]:[03]0",
            hours in proptest::option::of("(Sat-Sun )?0?[0-3](:30)?-(2:15|24)"),
            now in prop_oneof![Just("2027-03-27T12:00"), Just("2027-10-30T12:00")],
            overrides in proptest::collection::vec((0..40_i64, 1..30_i64, any::<bool>()), 0..3),
        ) {
            let schedule = RotationSchedule {
                hours: hours.map(|hours| Hours::parse(&hours)).transpose()?,
                ..schedule("a b c", every_h * 3_600, &from)
            };
            let mut rotation = Rotation::new("ops".into(), schedule, at(now));
            for (start_h, length_h, keeps_hours) in overrides {
                let start = at(now).add_ms(start_h * 3_600_000);
                let period = start..start.add_ms(length_h * 3_600_000);
                rotation.add_override(person("d"), period, keeps_hours, at(now));
            }
            let mut shift = rotation.shift_at(at(now));
            while shift.period.end < at(now).add_ms(2 * DAY_MS) {
                let next = rotation.shift_at(shift.period.end);
                prop_assert_eq!(&rotation.shift_at(shift.period.end.sub_ms(1)), &shift);
                prop_assert_eq!(next.period.start, shift.period.end);
                prop_assert!(!next.period.is_empty());
                shift = next;
            }
        }
    }
}
