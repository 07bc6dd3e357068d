//! Predicts whom an alert must page, from the commands alone. It shares no code with the hub.
//!
//! Times are in seconds since the Unix epoch, unless they are local.

use std::collections::BTreeMap;
use std::iter::successors;
use std::ops::Range;

pub(super) const HOUR_S: i64 = 3_600;
pub(super) const DAY_S: i64 = 24 * HOUR_S;
/// 2035-01-01, when every simulation starts.
pub(super) const NEW_YEAR_S: i64 = 2_051_222_400;
/// Berlin's summer time, from March 25 to October 28.
pub(super) const SUMMER_S: Range<i64> =
    NEW_YEAR_S + 83 * DAY_S + HOUR_S..NEW_YEAR_S + 300 * DAY_S + HOUR_S;
/// The first hand-over, in Berlin. Its time of day is skipped in March, and repeated in October.
pub(super) const ROTATION_START: &str = "2034-12-01T02:30";
const ROTATION_START_LOCAL_S: i64 = NEW_YEAR_S - 31 * DAY_S + 5 * HOUR_S / 2;
/// The hours in UTC of the policies and contact methods that have any.
pub(super) const HOURS: Range<i64> = 1..8;

/// The policies that may exist, by precedence, with their channels, their lowest priority and
/// whether they have hours.
pub(super) const POLICIES: [(&str, &str, u8, bool); 4] = [
    ("urgent", "ops.db", 5, false),
    ("early", "ops.web", 1, true),
    ("ops", "ops.*", 4, false),
    ("default", "", 4, false),
];

/// The second team's channel, and its policy.
pub(super) const SHOP: &str = "shop";

/// A name, and how many accounts have had it before.
pub(super) type Account = (&'static str, u32);

/// Identifies a contact method by its person and its delay in seconds.
pub(super) type MethodKey = (&'static str, i64);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Recipient {
    Admins,
    Person(Account),
    OnCall,
    NextOnCall,
}

/// The delay of a step in seconds, and its recipients.
pub(super) type Step = (i64, Vec<Recipient>);

#[derive(Debug, Default)]
pub(super) struct Person {
    pub generation: u32,
    pub is_admin: bool,
    pub is_denied: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Method {
    pub id: u64,
    pub has_hours: bool,
    pub min_priority: u8,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    pub people: BTreeMap<&'static str, Person>,
    pub methods: BTreeMap<MethodKey, Method>,
    pub policies: BTreeMap<&'static str, Vec<Step>>,
    pub order: Vec<Account>,
    pub shift_s: i64,
    /// By id, of which the highest wins.
    pub overrides: BTreeMap<u64, (Account, Range<i64>)>,
}

/// What the hub must do about one open alert that is not silenced.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub policy: Option<&'static str>,
    /// The methods to page, each with the reading of the escalation clock at its first page.
    pub delays_s: BTreeMap<MethodKey, i64>,
    /// The policy's steps.
    pub steps: Vec<Step>,
    /// Whether any of the methods works.
    pub reaches_anybody: bool,
    pub is_quiet: bool,
    pub is_below_priority: bool,
}

impl Model {
    pub(super) fn account(&self, name: &'static str) -> Account {
        (name, self.people[name].generation)
    }

    /// Plans the pages of an alert, given the methods that the hub knows to be failing.
    pub(super) fn plan(
        &self,
        channel: &str,
        priority: u8,
        now_s: i64,
        is_failing: impl Fn(MethodKey) -> bool,
    ) -> Plan {
        let is_in_hours = HOURS.contains(&(now_s / HOUR_S % 24));
        let stored = POLICIES.iter().find(|(name, pattern, lowest, has_hours)| {
            self.policies.contains_key(name)
                && ([channel, ""].contains(pattern) || *pattern == "ops.*" && channel != "other")
                && priority >= *lowest
                && (is_in_hours || !has_hours)
        });
        let built_in = [(0, vec![Recipient::Admins])];
        let (policy, steps) = match stored {
            _ if channel == SHOP => (Some(SHOP), &self.policies[SHOP][..]),
            Some((name, ..)) => (Some(*name), &self.policies[name][..]),
            None if self.policies.contains_key("default") => (None, &[][..]),
            None => (Some("default"), &built_in[..]),
        };

        let mut plan = Plan {
            policy,
            steps: steps.to_vec(),
            is_below_priority: policy.is_none(),
            ..Plan::default()
        };
        let mut skipped_at_s = None;
        for (after_s, recipients) in steps {
            let start_s = skipped_at_s.unwrap_or(*after_s);
            skipped_at_s = Some(start_s);
            for name in recipients.iter().flat_map(|it| self.readers(*it, now_s)) {
                let mut works = false;
                for (key, method) in self.methods.range((name, 0)..(name, i64::MAX)) {
                    if priority < method.min_priority {
                        plan.is_below_priority = true;
                    } else if method.has_hours && !is_in_hours && priority < 5 {
                        plan.is_quiet = true;
                    } else {
                        let delay_s = start_s + if works { key.1 } else { 0 };
                        let earliest_s = plan.delays_s.entry(*key).or_insert(delay_s);
                        *earliest_s = delay_s.min(*earliest_s);
                        works |= !is_failing(*key);
                    }
                }
                if works {
                    skipped_at_s = None;
                    plan.reaches_anybody = true;
                }
            }
        }
        plan
    }

    /// Returns `true` if a method is in its quiet hours at a time.
    pub(super) fn is_quiet(&self, method: MethodKey, at_s: i64) -> bool {
        let has_hours = self.methods.get(&method).is_some_and(|it| it.has_hours);
        has_hours && !HOURS.contains(&(at_s / HOUR_S % 24))
    }

    /// Returns `true` if two overrides start at the same second in `period`. If both began "now", the
    /// older one applies for a moment, which a clock that is set back passes again.
    pub(super) fn has_brief_override(&self, period: Range<i64>) -> bool {
        let starts = Vec::from_iter(self.overrides.values().map(|(_, it)| it.start));
        let mut pairs = starts.windows(2);
        pairs.any(|pair| pair[0] == pair[1] && period.contains(&pair[0]))
    }

    /// Returns `true` if an urgent alert would reach nobody at some time in `period`.
    pub(super) fn has_gap(
        &self,
        period: Range<i64>,
        is_failing: impl Fn(MethodKey) -> bool,
    ) -> bool {
        let mut at_s = period.start;
        while at_s < period.end {
            for channel in ["ops.db", "ops.web", "ops.other", "other"] {
                let mut plans = (4..=5).map(|it| self.plan(channel, it, at_s, &is_failing));
                if plans.any(|plan| !plan.reaches_anybody) {
                    return true;
                }
            }
            at_s = self.next_change_s(at_s);
        }
        false
    }

    /// Returns the next time at which a plan may change without a command.
    pub(super) fn next_change_s(&self, now_s: i64) -> i64 {
        let midnight_s = now_s - now_s % DAY_S;
        let hours =
            [HOURS.start, HOURS.end, HOURS.start + 24].map(|hour| midnight_s + hour * HOUR_S);
        let overrides = self
            .overrides
            .values()
            .flat_map(|(_, it)| [it.start, it.end]);
        let hand_over_s = self.shift_start_s(self.shift_number(now_s) + 1);
        let changes = overrides.chain(hours).filter(|at_s| *at_s > now_s);
        changes.fold(hand_over_s, i64::min)
    }

    pub(super) fn on_call(&self, now_s: i64) -> Account {
        let mut overrides = self.overrides.values();
        match overrides.rfind(|(_, period)| period.contains(&now_s)) {
            Some((account, _)) => *account,
            None => self.scheduled(now_s),
        }
    }

    fn scheduled(&self, now_s: i64) -> Account {
        self.order[self.shift_number(now_s) as usize % self.order.len()]
    }

    /// Returns the next person of the rotation on call who neither has the current shift, nor has given it away.
    fn backup(&self, now_s: i64) -> Option<Account> {
        let overrides = self.overrides.values();
        let current = overrides.filter(|(_, period)| period.contains(&now_s));
        let mut excluded = Vec::from_iter(current.map(|(account, _)| *account));
        excluded.push(self.scheduled(now_s));

        let changes = successors(Some(now_s), |at_s| Some(self.next_change_s(*at_s)));
        let changes = changes.take_while(|at_s| *at_s < now_s + 7 * DAY_S);
        let mut later = changes.map(|at_s| self.on_call(at_s));
        later.find(|account| self.order.contains(account) && !excluded.contains(account))
    }

    /// Returns the people whom a recipient stands for, if they exist and may read.
    fn readers(&self, recipient: Recipient, now_s: i64) -> Vec<&'static str> {
        let accounts = match recipient {
            Recipient::Admins => {
                let admins = self.people.iter().filter(|(_, person)| person.is_admin);
                admins.map(|(name, _)| self.account(name)).collect()
            }
            Recipient::Person(account) => vec![account],
            Recipient::OnCall => vec![self.on_call(now_s)],
            Recipient::NextOnCall => Vec::from_iter(self.backup(now_s)),
        };
        let may_read = |it: &Account| *it == self.account(it.0) && !self.people[it.0].is_denied;
        accounts
            .into_iter()
            .filter(may_read)
            .map(|(name, _)| name)
            .collect()
    }

    fn shift_number(&self, now_s: i64) -> i64 {
        let latest = (now_s + 2 * HOUR_S - ROTATION_START_LOCAL_S) / self.shift_s;
        (0..=latest)
            .rfind(|number| self.shift_start_s(*number) <= now_s)
            .unwrap()
    }

    /// A skipped local time counts as winter time, and a repeated one as its first occurrence.
    fn shift_start_s(&self, number: i64) -> i64 {
        let local_s = ROTATION_START_LOCAL_S + number * self.shift_s;
        let in_summer_s = local_s - 2 * HOUR_S;
        if SUMMER_S.contains(&in_summer_s) {
            in_summer_s
        } else {
            local_s - HOUR_S
        }
    }
}
