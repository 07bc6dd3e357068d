//! Rotations: who is on call at a given time. Unless they are local, times are in milliseconds since
//! the Unix epoch.

use crate::time::{DAY_MS, Hours, LocalTime, TimeSpec, Zone};
use hubbub_hub::AccountId;
use serde::{Deserialize, Serialize};
use std::iter::successors;
use std::ops::Range;

/// How long a rotation remembers overrides that have ended and schedules that were replaced.
const HISTORY_MS: i64 = 31 * DAY_MS;
/// The maximum number of each that it remembers.
const MAX_HISTORY: usize = 10;

/// The order in which people take turns, and when.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RotationSchedule {
    /// At least one. Somebody may appear several times.
    pub people: Vec<AccountId>,
    /// The length of a shift, in seconds of local time. At least an hour, so that hand-overs stay in
    /// order when clocks go forward.
    pub every_s: u64,
    /// The time of a hand-over.
    pub from: TimeSpec,
    pub zone: Zone,
    /// Outside these hours, nobody is on call.
    pub hours: Option<Hours>,
}

/// A schedule with its place in time. It lasts until the next version applies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Version {
    schedule: RotationSchedule,
    applies_ms: i64,
    /// Shift *n* starts at this time plus *n* lengths. Shift 0 reaches back to `applies_ms`.
    start: LocalTime,
    /// The index of the person who has shift 0.
    first: usize,
}

/// A period during which somebody is on call regardless of the schedule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Override {
    pub id: u64,
    pub person: AccountId,
    pub period: Range<i64>,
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
}

/// A period during which the same person, or nobody, is on call.
#[derive(Debug, Clone, PartialEq)]
pub struct Shift<'a> {
    pub period: Range<i64>,
    pub person: Option<&'a AccountId>,
    pub override_id: Option<u64>,
    /// Whether nobody is on call because of the schedule's hours.
    pub is_off_hours: bool,
}

impl Version {
    fn shift_start_ms(&self, number: i64) -> i64 {
        if number == 0 {
            return self.applies_ms;
        }
        let local = LocalTime(self.start.0 + number * self.schedule.every_s as i64 * 1000);
        self.schedule.zone.to_unix_ms(local).max(self.applies_ms)
    }

    /// Returns the number of the shift at `at_ms`, which must not be before the version applies.
    fn shift_number(&self, at_ms: i64) -> i64 {
        let elapsed_ms = self.schedule.zone.to_local(at_ms).0 - self.start.0;
        let mut number = (elapsed_ms / (self.schedule.every_s as i64 * 1000)).max(0);
        // The estimate is off while clocks change.
        while self.shift_start_ms(number) > at_ms {
            number -= 1;
        }
        while self.shift_start_ms(number + 1) <= at_ms {
            number += 1;
        }
        number
    }

    /// Iterates once over the people, from the one who has the shift with this number.
    fn people_from(&self, number: i64) -> impl Iterator<Item = &AccountId> {
        let people = &self.schedule.people;
        let (earlier, later) = people.split_at((self.first + number as usize) % people.len());
        later.iter().chain(earlier)
    }
}

impl Rotation {
    /// Creates a rotation. If its hand-over time recurs, the first person is on call now.
    pub fn new(name: String, schedule: RotationSchedule, now_ms: i64) -> Rotation {
        let mut rotation = Rotation {
            name,
            versions: Vec::new(),
            overrides: Vec::new(),
            last_override_id: 0,
        };
        rotation.restart(schedule, now_ms);
        rotation
    }

    /// Replaces the schedule at once, as if the rotation were new. Overrides stay.
    pub fn restart(&mut self, schedule: RotationSchedule, now_ms: i64) {
        let now = schedule.zone.to_local(now_ms);
        let mut start = schedule.from.previous(now);
        if !matches!(schedule.from, TimeSpec::Once(_)) {
            start.0 = now.0 - (now.0 - start.0) % (schedule.every_s as i64 * 1000);
        }
        self.versions = vec![Version {
            applies_ms: schedule.zone.to_unix_ms(start),
            schedule,
            start,
            first: 0,
        }];
    }

    /// Replaces the schedule from the next hand-over on, in place of any edit that is waiting for it.
    ///
    /// The order continues after whoever has the current shift, so that adding or removing somebody
    /// moves nobody else's turn. Only a new start date begins again with the first person.
    pub fn edit(&mut self, schedule: RotationSchedule, now_ms: i64) {
        self.versions.retain(|version| version.applies_ms <= now_ms);
        let Some(current) = self.versions.last() else {
            return self.restart(schedule, now_ms);
        };
        if current.schedule == schedule {
            return;
        }

        let number = current.shift_number(now_ms);
        let applies_ms = current.shift_start_ms(number + 1);
        let old = &current.schedule;
        let hand_over = LocalTime(current.start.0 + (number + 1) * old.every_s as i64 * 1000);
        let position = |person: &AccountId| schedule.people.iter().position(|new| new == person);
        let order: Vec<_> = current.people_from(number).map(position).collect();
        let next = match order[0] {
            _ if schedule.people == old.people => current.first + number as usize + 1,
            Some(on_call) => on_call + 1,
            None => order.into_iter().flatten().next().unwrap_or(0),
        };
        let (start, first) = match schedule.from {
            TimeSpec::Once(start) if schedule.from != old.from => (start, 0),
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
        let applies_ms = match schedule.from {
            TimeSpec::Once(_) if schedule.from != old.from => {
                applies_ms.max(schedule.zone.to_unix_ms(start))
            }
            _ => applies_ms,
        };

        self.versions.push(Version {
            first: first % schedule.people.len(),
            schedule,
            applies_ms,
            start,
        });
        while self.versions.len() > MAX_HISTORY || self.versions[1].applies_ms < now_ms - HISTORY_MS
        {
            self.versions.remove(0);
        }
    }

    /// Returns the latest schedule, and when it applies.
    pub fn schedule(&self) -> (&RotationSchedule, i64) {
        let latest = &self.versions[self.versions.len() - 1];
        (&latest.schedule, latest.applies_ms)
    }

    /// Formats a Unix time as the rotation's local time, with its zone.
    pub fn local_text(&self, unix_ms: i64) -> String {
        let zone = &self.schedule().0.zone;
        format!("{} {}", TimeSpec::Once(zone.to_local(unix_ms)), zone.name())
    }

    /// Iterates over the people of the schedule at `now_ms` and of a pending edit.
    pub fn participants(&self, now_ms: i64) -> impl Iterator<Item = &AccountId> {
        let current = self
            .versions
            .partition_point(|version| version.applies_ms <= now_ms);
        let versions = &self.versions[current.saturating_sub(1)..];
        versions.iter().flat_map(|version| &version.schedule.people)
    }

    /// Iterates over the overrides that have not ended at `now_ms`, oldest first.
    pub fn overrides(&self, now_ms: i64) -> impl Iterator<Item = &Override> {
        self.overrides
            .iter()
            .filter(move |it| it.period.end > now_ms)
    }

    /// Puts `person` on call during `period`, and returns the override's id. Returns `None` if one
    /// override already does that.
    pub fn add_override(
        &mut self,
        person: AccountId,
        period: Range<i64>,
        now_ms: i64,
    ) -> Option<u64> {
        let shift = self.shift_at(period.start.max(now_ms));
        // An override that begins now ends a little later each time that its command is repeated.
        let slack_ms = if period.start == now_ms {
            ((period.end - now_ms) / 100).min(60_000)
        } else {
            0
        };
        if shift.override_id.is_some()
            && shift.person == Some(&person)
            && shift.period.end + slack_ms >= period.end
        {
            return None;
        }

        let mut ended = self.overrides.len() - self.overrides(now_ms).count();
        self.overrides.retain(|old| {
            let limit_ms = if ended > MAX_HISTORY {
                now_ms
            } else {
                now_ms - HISTORY_MS
            };
            ended -= usize::from(old.period.end <= limit_ms);
            old.period.end > limit_ms
        });
        self.last_override_id += 1;
        let id = self.last_override_id;
        self.overrides.push(Override { id, person, period });
        Some(id)
    }

    /// Removes an override. Returns `false` if there is none with this id.
    pub fn cancel_override(&mut self, id: u64) -> bool {
        self.overrides.extract_if(.., |it| it.id == id).count() > 0
    }

    /// Returns the shift at `at_ms`, with overrides.
    pub fn shift_at(&self, at_ms: i64) -> Shift<'_> {
        let mut shift = self.scheduled_at(at_ms);
        for Override { id, person, period } in &self.overrides {
            if period.contains(&at_ms) {
                shift = Shift {
                    period: period.clone(),
                    person: Some(person),
                    override_id: Some(*id),
                    is_off_hours: false,
                };
            } else if period.end <= at_ms {
                shift.period.start = shift.period.start.max(period.end);
            } else {
                shift.period.end = shift.period.end.min(period.start);
            }
        }
        shift
    }

    /// Returns the shift at `at_ms` as it would be without overrides.
    pub fn scheduled_at(&self, at_ms: i64) -> Shift<'_> {
        let count = self
            .versions
            .partition_point(|version| version.applies_ms <= at_ms);
        let end_ms = self
            .versions
            .get(count)
            .map_or(i64::MAX, |next| next.applies_ms);
        let mut shift = Shift {
            period: i64::MIN..end_ms,
            person: None,
            override_id: None,
            is_off_hours: false,
        };
        let Some(version) = self.versions[..count].last() else {
            return shift;
        };

        let number = version.shift_number(at_ms);
        shift.period =
            version.shift_start_ms(number)..version.shift_start_ms(number + 1).min(end_ms);
        if let Some(hours) = version.schedule.hours {
            let (is_inside, period) = hours.period_at(&version.schedule.zone, at_ms);
            shift.period = shift.period.start.max(period.start)..shift.period.end.min(period.end);
            shift.is_off_hours = !is_inside;
        }
        if !shift.is_off_hours {
            shift.person = version.people_from(number).next();
        }
        shift
    }

    /// Returns who is next in the order at `at_ms`, other than whoever is on call. Returns `None` if
    /// nobody is on call.
    pub fn next_person(&self, at_ms: i64) -> Option<&AccountId> {
        let on_call = self.shift_at(at_ms).person?;
        let version_at = |at_ms| self.versions.iter().rfind(|it| it.applies_ms <= at_ms);
        let current = version_at(at_ms)?;
        let hand_over_ms = current.shift_start_ms(current.shift_number(at_ms) + 1);
        let next = version_at(hand_over_ms)?;
        let mut people = next.people_from(next.shift_number(hand_over_ms));
        people.find(|person| *person != on_call)
    }

    /// Returns when the person on call, or the next one, may change after `at_ms`.
    pub fn next_change_ms(&self, at_ms: i64) -> i64 {
        self.shift_at(at_ms)
            .period
            .end
            .min(self.scheduled_at(at_ms).period.end)
    }

    /// Iterates over the shifts that overlap `period` and have somebody on call.
    pub fn shifts(&self, period: Range<i64>) -> impl Iterator<Item = Shift<'_>> {
        let next = move |shift: &Shift<'_>| {
            (shift.period.end < period.end).then(|| self.shift_at(shift.period.end))
        };
        successors(Some(self.shift_at(period.start)), next).filter(|shift| shift.person.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const WEEK_S: u64 = 7 * 86_400;

    fn at(text: &str) -> i64 {
        let time: jiff::Timestamp = format!("{text}Z").parse().expect("a time");
        time.as_millisecond()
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
            from: TimeSpec::parse(from, &zone).expect("a time"),
            zone,
            hours: None,
        }
    }

    /// Returns the people of the next `count` shifts.
    fn order(rotation: &Rotation, from_ms: i64, count: usize) -> String {
        let shifts = rotation.shifts(from_ms..i64::MAX).take(count);
        let names: Vec<_> = shifts
            .filter_map(|shift| Some(&*shift.person?.name))
            .collect();
        names.join(" ")
    }

    #[test]
    fn hand_over_in_a_skipped_hour_moves_only_once() {
        let now_ms = at("2027-03-27T12:00");
        let rotation = Rotation::new("ops".into(), schedule("a b", 86_400, "02:30"), now_ms);
        let shifts = rotation.shifts(now_ms..at("2027-03-29T12:00"));
        let starts: Vec<_> = shifts.map(|shift| shift.period.start).collect();
        assert_eq!(
            starts,
            ["2027-03-27T01:30", "2027-03-28T01:30", "2027-03-29T00:30"].map(at)
        );
    }

    #[test]
    fn edit_applies_from_the_next_hand_over_and_keeps_the_order() {
        let created_ms = at("2027-01-05T12:00");
        let now_ms = created_ms + 7 * DAY_MS;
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
            let mut rotation = Rotation::new("ops".into(), original, created_ms);
            rotation.edit(schedule("z", WEEK_S, "Mon 09:00"), now_ms);
            rotation.edit(schedule(people, WEEK_S, from), now_ms);
            assert_eq!(order(&rotation, now_ms, 4), expected, "{people} {from}");
            assert_eq!(rotation.shift_at(now_ms).period.end, at("2027-01-18T08:00"));
            assert!(rotation.shift_at(at("2027-01-18T08:00")).period.end >= at("2027-01-25T08:00"));
        }
    }

    #[test]
    fn edited_hand_over_falls_on_the_given_time() {
        // A Wednesday.
        let now_ms = at("2027-01-06T12:00");
        for (every_s, from, end) in [
            (WEEK_S, "Mon 09:00", "2027-01-11T08:00"),
            (86_400, "Mon 10:00", "2027-01-08T09:00"),
        ] {
            let daily = schedule("a b c", 86_400, "Mon 09:00");
            let mut rotation = Rotation::new("ops".into(), daily, now_ms);
            rotation.edit(schedule("a c", every_s, from), now_ms);
            assert_eq!(order(&rotation, now_ms, 3), "a c a");
            assert_eq!(rotation.next_person(now_ms), Some(&person("c")));
            assert_eq!(
                rotation.shift_at(at("2027-01-07T08:00")).period.end,
                at(end)
            );
        }
    }

    #[test]
    fn newest_override_wins() {
        let now_ms = at("2027-01-05T12:00");
        let day = |number: i64| now_ms + number * DAY_MS;
        let mut rotation =
            Rotation::new("ops".into(), schedule("a b", WEEK_S, "Mon 09:00"), now_ms);
        assert_eq!(
            rotation.add_override(person("b"), day(1)..day(4), now_ms),
            Some(1)
        );
        assert_eq!(
            rotation.add_override(person("b"), day(1)..day(4), now_ms),
            None
        );
        assert_eq!(
            rotation.add_override(person("c"), day(2)..day(3), now_ms),
            Some(2)
        );
        assert_eq!(order(&rotation, now_ms, 6), "a b c b a b");
        assert_eq!(rotation.next_person(day(1)), Some(&person("a")));
        assert_eq!(rotation.next_person(day(2)), Some(&person("b")));

        assert!(rotation.cancel_override(1));
        assert_eq!(order(&rotation, now_ms, 4), "a c a b");
    }

    proptest! {
        #[test]
        fn shifts_tile_the_time_while_clocks_change(
            every_h in 1..30_u64,
            from in "0[0-3]:[03]0",
            hours in proptest::option::of("(Sat-Sun )?0?[0-3](:30)?-(2:15|24)"),
            now in prop_oneof![Just("2027-03-27T12:00"), Just("2027-10-30T12:00")],
        ) {
            let schedule = RotationSchedule {
                hours: hours.map(|hours| Hours::parse(&hours)).transpose()?,
                ..schedule("a b c", every_h * 3_600, &from)
            };
            let rotation = Rotation::new("ops".into(), schedule, at(now));
            let mut shift = rotation.shift_at(at(now));
            while shift.period.end < at(now) + 2 * DAY_MS {
                let next = rotation.shift_at(shift.period.end);
                prop_assert_eq!(&rotation.shift_at(shift.period.end - 1), &shift);
                prop_assert_eq!(next.period.start, shift.period.end);
                prop_assert!(!next.period.is_empty());
                shift = next;
            }
        }
    }
}
