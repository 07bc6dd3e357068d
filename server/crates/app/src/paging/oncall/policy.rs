//! Escalation policies, and the choice of one for an alert.

use crate::paging::delivery::db::destinations::DestinationId;
use crate::paging::time::Filter;
use hubbub_auth::digest;
use hubbub_broker::AccountId;
use hubbub_shared::Timestamp;
use hubbub_shared::message::alert::DEFAULT_ALERT_PRIORITY;
use hubbub_shared::names::direct::is_questions_channel;
use hubbub_shared::names::{HUB_ALERTS, Pattern};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::fmt;
use std::sync::LazyLock;

/// The name of the policy that applies where no other does.
pub(crate) const DEFAULT_POLICY: &str = "default";

/// Says who is paged for the alerts of some channels, and who is next.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Policy {
    pub name: String,
    /// Empty for the default policy. Unlike elsewhere, wildcards also match private channels.
    pub channels: Vec<Pattern>,
    /// The alerts that the policy applies to, and when.
    pub filter: Filter,
    /// The interval at which pages repeat, in seconds. If `None`, it grows with the alert's age.
    pub repeat_s: Option<u64>,
    /// How long an acknowledgment lasts, in seconds. If `None`, it lasts until the resolution.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_timeout_s: Option<u64>,
    /// At least one, with increasing delays. Once a step has started, its pages repeat until an
    /// acknowledgment.
    pub steps: Vec<PolicyStep>,
}

/// The recipients that a policy pages at the same time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PolicyStep {
    /// The reading of the escalation clock at which the step starts, in seconds.
    pub after_s: u64,
    pub recipients: Vec<Recipient>,
}

/// A recipient of a step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Recipient {
    /// All accounts that are admins at the time of the page.
    Admins,
    /// One account. A later account of the same name does not take its place.
    Person(AccountId),
    /// The person on call in the rotation with this name.
    OnCall(String),
    /// The [backup](super::rotation::Rotation::backup_at) in the rotation with this name.
    NextOnCall(String),
    /// An outside target.
    Target(DestinationId),
    /// The person to whom the alert's channel of questions belongs.
    Addressee,
}

/// The policy of the questions to one person.
static PERSONAL_POLICY: LazyLock<Policy> = LazyLock::new(|| Policy {
    name: "(personal)".to_owned(),
    steps: vec![PolicyStep {
        after_s: 0,
        recipients: vec![Recipient::Addressee],
    }],
    ..Policy::default()
});

impl Default for Policy {
    /// Returns the default policy until an admin replaces it. It pages the admins.
    fn default() -> Policy {
        Policy {
            name: DEFAULT_POLICY.to_owned(),
            channels: Vec::new(),
            filter: Filter::default(),
            repeat_s: None,
            ack_timeout_s: None,
            steps: vec![PolicyStep {
                after_s: 0,
                recipients: vec![Recipient::Admins],
            }],
        }
    }
}

impl Policy {
    /// Returns the policy's patterns. That of the default policy is `>`.
    pub fn patterns(&self) -> Vec<&str> {
        match &self.channels[..] {
            [] => vec![">"],
            channels => channels.iter().map(Pattern::as_str).collect(),
        }
    }

    /// Iterates over the recipients of all steps.
    pub fn recipients(&self) -> impl Iterator<Item = &Recipient> {
        self.steps.iter().flat_map(|step| &step.recipients)
    }

    /// Iterates over the ids of the outside targets in all steps.
    pub fn targets(&self) -> impl Iterator<Item = DestinationId> {
        self.recipients().filter_map(Recipient::target)
    }

    /// Returns the policy's name and a hash of its steps, separated by a space.
    pub(crate) fn digest(&self) -> String {
        let steps = serde_json::to_string(&self.steps).expect("steps serialize to JSON");
        format!("{} {}", self.name, &digest(&[&steps])[..12])
    }

    /// Returns the priority that alerts have by default, or else the lowest that the policy takes.
    pub fn typical_priority(&self) -> u8 {
        DEFAULT_ALERT_PRIORITY.max(self.filter.min_priority())
    }

    /// Returns `true` if a step names the outside target with this id.
    pub fn uses_target(&self, id: DestinationId) -> bool {
        self.targets().any(|other| other == id)
    }

    /// Returns `true` if a step names the rotation with this name.
    pub fn uses_rotation(&self, name: &str) -> bool {
        let mut names = self.recipients().filter_map(Recipient::rotation);
        names.any(|other| other.eq_ignore_ascii_case(name))
    }

    /// Returns the policy's most specific pattern that matches `channel`.
    pub fn matching_pattern(&self, channel: &str) -> Option<&Pattern> {
        let matching = self.channels.iter().filter(|it| it.matches(channel));
        matching.max_by_key(|pattern| specificity(pattern))
    }
}

impl Recipient {
    /// Returns the id of an outside target.
    pub fn target(&self) -> Option<DestinationId> {
        match self {
            Recipient::Target(id) => Some(*id),
            _ => None,
        }
    }

    /// Returns the name of the recipient's rotation, if it has one.
    pub fn rotation(&self) -> Option<&str> {
        match self {
            Recipient::OnCall(name) | Recipient::NextOnCall(name) => Some(name),
            _ => None,
        }
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Recipient::Admins => f.write_str("admins"),
            Recipient::Person(account) => write!(f, "person:{}", account.name),
            Recipient::OnCall(name) => write!(f, "rotation:{name}"),
            Recipient::NextOnCall(name) => write!(f, "rotation:{name}+1"),
            Recipient::Target(id) => write!(f, "target:{id}"),
            Recipient::Addressee => f.write_str("addressee"),
        }
    }
}

/// A hub's escalation policies. The default one always exists.
#[derive(Debug, Clone, Default)]
pub struct Policies {
    /// Sorted by case-folded name.
    named: Vec<Policy>,
    default: Policy,
}

impl Policies {
    /// Iterates over the policies by name, and then over the default one.
    pub fn iter(&self) -> impl Iterator<Item = &Policy> {
        self.named.iter().chain([&self.default])
    }

    /// Returns the policy with this name, ignoring case.
    pub fn get(&self, name: &str) -> Option<&Policy> {
        self.iter()
            .find(|policy| policy.name.eq_ignore_ascii_case(name))
    }

    /// Returns the first policy that names the rotation with this name.
    pub fn user_of(&self, rotation: &str) -> Option<&Policy> {
        self.iter().find(|policy| policy.uses_rotation(rotation))
    }

    /// Adds a policy, or replaces the one with the same name.
    pub fn insert(&mut self, policy: Policy) {
        if policy.name == DEFAULT_POLICY {
            self.default = policy;
            return;
        }
        self.remove(&policy.name);
        self.named.push(policy);
        self.named
            .sort_by_cached_key(|policy| policy.name.to_ascii_lowercase());
    }

    /// Removes the policy with this name. The default policy is reset to paging the admins instead.
    pub fn remove(&mut self, name: &str) {
        if name.eq_ignore_ascii_case(DEFAULT_POLICY) {
            self.default = Policy::default();
        }
        self.named
            .retain(|policy| !policy.name.eq_ignore_ascii_case(name));
    }

    /// Returns the policy of an alert at the time `at`: the one with the most specific pattern
    /// among those whose conditions match. Narrower conditions, and then names, break a tie.
    ///
    /// Returns `None` if the priority is below that of the default policy. The hub's own alerts
    /// always have a policy.
    pub fn select(&self, channel: &str, priority: u8, at: Timestamp) -> Option<&Policy> {
        if is_questions_channel(channel) {
            return Some(&PERSONAL_POLICY);
        }
        let candidates = self.named.iter().filter_map(|policy| {
            let Policy { filter, name, .. } = policy;
            let pattern = policy.matching_pattern(channel)?;
            let lowest = filter.min_priority();
            let rank = (
                specificity(pattern),
                lowest,
                filter.has_hours(),
                Reverse(name),
            );
            (priority >= lowest && filter.is_open(at).0).then_some((rank, policy))
        });
        let best = candidates.max_by(|(rank, _), (other, _)| rank.cmp(other));
        let has_default = priority >= self.default.filter.min_priority() || channel == HUB_ALERTS;
        best.map(|(_, policy)| policy)
            .or(has_default.then_some(&self.default))
    }
}

/// Ranks patterns by their tokens from the left: a literal one, then `*`, then `>`.
fn specificity(pattern: &Pattern) -> Vec<u8> {
    let rank = |token| match token {
        ">" => 0,
        "*" => 1,
        _ => 2,
    };
    pattern.as_str().split('.').map(rank).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hubbub_shared::protocol::delivery::Conditions;

    fn policy(name: &str, channel: &str, priority: u8, hours: Option<&str>) -> Policy {
        let conditions = Conditions {
            priority: Some(priority),
            hours: hours.map(Into::into),
            tz: hours.and(Some("UTC".into())),
        };
        Policy {
            name: name.to_owned(),
            channels: Vec::from_iter(Pattern::parse(channel)),
            filter: conditions.try_into().expect("valid conditions"),
            ..Policy::default()
        }
    }

    #[test]
    fn most_specific_policy_whose_conditions_match_is_selected() {
        let mut policies = Policies::default();
        for policy in [
            policy("all-ops", "ops.>", 1, None),
            policy("hosts", "ops.*", 1, None),
            policy("disks", "*.*.disk", 1, None),
            policy("database", "ops.db", 4, None),
            policy("database-by-day", "ops.db", 4, Some("8-20")),
            policy(DEFAULT_POLICY, "", 3, None),
        ] {
            policies.insert(policy);
        }

        for (channel, priority, hour, expected) in [
            ("ops.db", 4, 3, Some("database")),
            ("ops.db", 4, 8, Some("database-by-day")),
            ("ops.db", 3, 8, Some("hosts")),
            ("ops.db.disk", 1, 3, Some("all-ops")),
            ("web.a.disk", 1, 3, Some("disks")),
            ("web", 3, 3, Some(DEFAULT_POLICY)),
            ("web", 2, 3, None),
            (HUB_ALERTS, 2, 3, Some(DEFAULT_POLICY)),
        ] {
            let selected =
                policies.select(channel, priority, Timestamp::from_unix_ms(hour * 3_600_000));
            assert_eq!(selected.map(|policy| &*policy.name), expected, "{channel}");
        }
    }
}
