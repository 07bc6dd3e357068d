//! The model's own counts for the report, from the commands and from what has arrived.

use super::model::{DAY_S, HOUR_S, SHOP};
use super::monitors::PREFIX;
use super::teams::SHOP_PEOPLE;
use super::{Week, now_s, seconds};
use crate::fixture::text;
use hubbub_broker::Rfc3339;
use hubbub_shared::{Timestamp, clock};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// An alert from its opening to its resolution.
#[derive(Debug)]
pub(super) struct Occurrence {
    pub key: String,
    pub opened_at: Timestamp,
    /// The time of the first acknowledgment.
    pub acked_at: Option<Timestamp>,
    pub resolved_at: Option<Timestamp>,
    /// The policies that it has followed.
    pub policies: BTreeSet<&'static str>,
}

/// What the report counts once.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Page {
    pub person: &'static str,
    pub alert: u64,
    pub round: u64,
}

#[derive(Debug, Default)]
pub(super) struct Figures {
    pub occurrences: Vec<Occurrence>,
    /// When each page was first accepted, in Unix seconds.
    pub pages: BTreeMap<Page, i64>,
    /// The latest reading of the wall clock, which may have been set back since.
    pub latest_s: i64,
}

impl Figures {
    /// Returns the latest occurrence with this key.
    pub(super) fn occurrence(&mut self, key: &str) -> &mut Occurrence {
        let mut occurrences = self.occurrences.iter_mut();
        occurrences.rfind(|it| it.key == key).unwrap()
    }

    /// Counts a page that a webhook has accepted. Its ID is `msg_MESSAGE[_ROUND_STEP]`.
    pub(super) fn add_page(&mut self, person: &'static str, event: &Value, at_s: i64) {
        let id = text(&event["id"]);
        let page = Page {
            person,
            alert: event["alert"]["id"].as_u64().unwrap(),
            round: id.split('_').nth(2).map_or(0, |it| it.parse().unwrap()),
        };
        self.pages.entry(page).or_insert(at_s);
    }
}

impl Week<'_> {
    /// Checks the report about the whole week.
    pub(super) fn check_report(&mut self) {
        self.pass(seconds(self.figures.latest_s + 1 - now_s()));
        let from = day(clock::timestamp().sub_ms(20 * DAY_S * 1000));
        let report = self.run(&format!("report from={from} tz=UTC"));
        let mut policies = report["policies"].as_array().unwrap().clone();
        policies.retain(|it| it["policy"] != "hub");
        policies.retain(|policy| !text(&policy["policy"]).starts_with(PREFIX));

        let mut alerts = BTreeMap::new();
        for policy in self.figures.occurrences.iter().flat_map(|it| &it.policies) {
            *alerts.entry(policy.to_string()).or_insert(0) += 1;
        }
        let reported = policies
            .iter()
            .map(|it| (text(&it["policy"]), number(&it["alerts"])));
        assert_eq!(BTreeMap::from_iter(reported), alerts, "{:?}", self.figures);

        for name in self.model.people.keys() {
            let people = policies
                .iter()
                .flat_map(|it| it["people"].as_array().unwrap());
            let rows = Vec::from_iter(people.filter(|it| it["person"] == *name));
            let sum = |figure| rows.iter().map(|it| number(&it[figure])).sum::<i64>();
            let pages = self.figures.pages.iter();
            let pages = Vec::from_iter(pages.filter(|(page, _)| page.person == *name));
            assert_eq!(sum("pages"), pages.len() as i64, "{name}: {pages:?}");

            // The time zones of the others change.
            if SHOP_PEOPLE.contains(name) {
                let hours = pages.iter().map(|(_, at_s)| *at_s / HOUR_S % 24);
                let at_night = hours.filter(|hour| !(8..22).contains(hour)).count();
                assert_eq!(sum("night_pages"), at_night as i64, "{name}: {pages:?}");
            }
        }

        if let Some(shop) = policies.iter().find(|it| it["policy"] == SHOP) {
            let occurrences = self.figures.occurrences.iter();
            let occurrences = Vec::from_iter(occurrences.filter(|it| it.policies.contains(SHOP)));
            check_policy(shop, &occurrences);
        }
    }
}

/// Checks the figures of a policy whose `occurrences` have followed no other.
fn check_policy(report: &Value, occurrences: &[&Occurrence]) {
    for (date, count) in report["alerts_per_day"].as_object().unwrap() {
        let opened = occurrences.iter().filter(|it| day(it.opened_at) == *date);
        assert_eq!(*count, opened.count(), "{date}: {report}");
    }
    let keys = BTreeSet::from_iter(occurrences.iter().map(|it| &it.key));
    let noisiest = report["noisiest"].as_array().unwrap();
    assert_eq!(noisiest.len(), keys.len(), "{report}");
    for alert in noisiest {
        let same = occurrences.iter().filter(|it| alert["key"] == it.key);
        assert_eq!(alert["alerts"], same.count(), "{report}");
    }

    let (mut acks_ms, mut resolutions_ms) = (Vec::new(), Vec::new());
    for it in occurrences {
        acks_ms.extend(it.acked_at.map(|at| at.ms_since(it.opened_at).max(0)));
        resolutions_ms.extend(it.resolved_at.map(|at| at.ms_since(it.opened_at).max(0)));
    }
    check_times(&report["time_to_ack"], acks_ms);
    check_times(&report["time_to_resolve"], resolutions_ms);
}

fn check_times(report: &Value, mut times_ms: Vec<i64>) {
    let count = times_ms.len();
    if count == 0 {
        return assert!(report.is_null(), "{report}");
    }
    assert_eq!(report["count"], count, "{times_ms:?}");

    times_ms.sort_unstable();
    let median_ms = (times_ms[count / 2] + times_ms[(count - 1) / 2]) / 2;
    let mean_ms = times_ms.iter().sum::<i64>() / count as i64;
    // The model reads the clock after the hub's reply.
    for (figure, expected_ms) in [("median_s", median_ms), ("mean_s", mean_ms)] {
        let difference_s = number(&report[figure]) - expected_ms / 1000;
        assert!(difference_s.abs() <= 1, "{report}: {times_ms:?}");
    }
}

fn number(value: &Value) -> i64 {
    value.as_i64().unwrap()
}

fn day(at: Timestamp) -> String {
    Rfc3339::new(at).to_string()[..10].to_owned()
}
