//! Turns the hub's description of something into its canonical [`Entry`].
//!
//! Lists and the replies to dry runs have the same form, so only the hub decides whether two
//! spellings mean the same.

use super::entry::{Entry, Kind, Secret};
use super::variables::name_for;
use crate::commands::alerting::priority_name;
use hubbub_client::delivery::{Conditions, MonitorInfo, RouteInfo, SilenceInfo};
use hubbub_client::oncall::{PolicyInfo, RotationInfo};
use hubbub_client::reply::TokenInfo;
use hubbub_shared::duration::whole_months;
use hubbub_shared::encoding::escape::hex;
use hubbub_shared::encoding::text::delivery::format_seconds;
use hubbub_shared::encoding::text::oncall::format_shift_length;
use hubbub_shared::names::{fold_case, literal};
use hubbub_shared::protocol::access::Rule;
use hubbub_shared::protocol::oncall::DEFAULT_SHIFT_S;
use serde_json::json;
use sha2::{Digest, Sha256};

/// What is shown of a secret that has no public part.
const MASK: &str = "…";

/// The hand-over of a weekly rotation without hours, unless it has another.
const HAND_OVER: &str = "Mon 09:00";

/// Returns `value` unless it is the `default`.
fn unless<T: PartialEq>(default: T, value: T) -> Option<T> {
    (value != default).then_some(value)
}

impl Entry {
    /// Adds a secret, and returns the text that stands for it.
    fn add_secret(&mut self, secret: Secret) -> String {
        let placeholder = format!("${{{}}}", secret.id);
        if self.secrets.iter().all(|other| other.id != secret.id) {
            self.secrets.push(secret);
        }
        placeholder
    }

    /// Adds the secret of a monitor that the words in `name` describe.
    fn add_named_secret(&mut self, name: &[&str], reference: &str) -> String {
        self.add_secret(Secret {
            id: hex(&Sha256::digest(name.join(" "))[..4]),
            variable: name_for(name),
            masked: MASK.to_owned(),
            reference: reference.to_owned(),
        })
    }

    /// Returns the text that stands for an outside target. It is secret if it has an `id`.
    fn add_target(&mut self, masked: &str, id: Option<&str>, reference: String) -> String {
        let Some(id) = id else {
            return masked.to_owned();
        };
        let kind = match masked.split(':').next().unwrap_or_default() {
            "http" | "https" => "webhook",
            scheme => scheme,
        };
        self.add_secret(Secret {
            id: id.to_owned(),
            variable: name_for(&[&self.kind.to_string(), self.name(), kind]),
            masked: masked.to_owned(),
            reference,
        })
    }

    fn set_conditions(&mut self, conditions: &Conditions) {
        self.set("priority", conditions.priority.map(priority_name));
        self.set("hours", conditions.hours.clone());
        self.set("tz", conditions.tz.clone());
    }
}

pub(super) fn rule(who: &str, rule: &Rule) -> Entry {
    let mut entry = Entry::new(Kind::Access, who);
    entry.id = format!("{} {}", fold_case(who), rule.subject);
    entry.set("can", vec![rule.to_string()]);
    entry
}

pub(super) fn token(token: &TokenInfo) -> Entry {
    let mut entry = Entry::new(Kind::Token, &token.account);
    entry.id.clone_from(&token.id);
    entry.set("label", &*token.label);
    let rules = token.restrictions.iter().flatten();
    entry.set("can", Vec::from_iter(rules.map(Rule::to_string)));
    entry.set("expires", token.expires_at.clone());
    let secret = entry.add_secret(Secret {
        id: token.id.clone(),
        variable: name_for(&["token", &token.account, &token.label]),
        masked: MASK.to_owned(),
        reference: token.id.clone(),
    });
    entry.set("secret", secret);
    entry
}

/// Returns a public channel.
pub(super) fn channel(name: &str, topic: &str, keep: Option<String>) -> Entry {
    let mut entry = Entry::new(Kind::Channel, &literal(name));
    entry.set("topic", topic);
    entry.set("keep", keep);
    entry
}

pub(super) fn rotation(rotation: &RotationInfo) -> Entry {
    let mut entry = Entry::new(Kind::Rotation, &rotation.name);
    entry.set("people", rotation.people.clone());
    let every_s = rotation.every_s;
    entry.set(
        "every",
        unless(DEFAULT_SHIFT_S, every_s).map(format_shift_length),
    );
    if rotation.from != HAND_OVER || rotation.hours.is_some() || whole_months(every_s).is_some() {
        entry.set("from", &*rotation.from);
    }
    entry.set("hours", rotation.hours.clone());
    entry.set("tz", &*rotation.tz);
    entry.set("start", &*rotation.start);
    entry
}

pub(super) fn policy(policy: &PolicyInfo) -> Entry {
    let mut entry = Entry::new(Kind::Policy, &policy.name);
    let channels = policy.channels.iter().map(|it| literal(it));
    entry.set("channels", Vec::from_iter(channels));
    entry.set_conditions(&policy.conditions);
    entry.set("repeat", policy.repeat_s.map(format_seconds));
    entry.set("ack-timeout", policy.ack_timeout_s.map(format_seconds));

    let mut steps = Vec::new();
    for step in &policy.steps {
        let mut recipients = Vec::new();
        for it in &step.recipients {
            recipients.push(match &it.target {
                Some(masked) => {
                    entry.add_target(masked, it.secret_id.as_deref(), it.recipient.clone())
                }
                None => it.recipient.clone(),
            });
        }
        // `admins` is listed once for each admin.
        recipients.dedup();
        let recipients = recipients.join(",");
        match step.after_s {
            0 if steps.is_empty() => steps.push(recipients),
            // The hub adds this step for its own alerts.
            0 => {}
            after_s => steps.push(format!("{}={recipients}", format_seconds(after_s))),
        }
    }
    entry.set("step", steps);
    entry
}

/// Returns `true` for an entry that says nothing which a hub does not assume: a channel without
/// settings, or the default policy of a new hub.
pub(super) fn is_implicit(entry: &Entry) -> bool {
    match entry.kind {
        Kind::Channel => entry.options.len() == 1,
        Kind::Policy => json!(entry.options) == json!({ "name": "default", "step": ["admins"] }),
        _ => false,
    }
}

pub(super) fn silence(silence: &SilenceInfo) -> Entry {
    let mut entry = Entry::new(Kind::Silence, &literal(&silence.channel));
    entry.id += &format!(" {}", silence.hours.as_deref().unwrap_or_default());
    entry.set("hours", silence.hours.clone());
    entry.set("tz", silence.tz.clone());
    entry.set("reason", &*silence.reason);
    entry
}

pub(super) fn route(route: &RouteInfo) -> Entry {
    let mut entry = Entry::new(Kind::Route, &literal(&route.source));
    entry.id = route.id.to_string();
    let target = entry.add_target(&route.target, route.secret_id.as_deref(), entry.id.clone());
    entry.set("target", target);
    entry.set_conditions(&route.conditions);
    entry
}

pub(super) fn monitor(monitor: &MonitorInfo) -> Entry {
    let channel = &*monitor.channel;
    let spec = monitor.spec.clone().unwrap_or_default();
    let mut entry = Entry::with_spec(Kind::Monitor, &literal(channel), &spec);
    if let Some((public, query)) = spec.probe.as_ref().and_then(|probe| probe.split_once('?')) {
        let query = entry.add_named_secret(&["probe", channel, "query"], query);
        entry.set("probe", format!("{public}?{query}"));
    }
    let mut headers = Vec::new();
    for name in &spec.header {
        let value = entry.add_named_secret(&["probe", channel, name], "");
        headers.push(format!("{name}: {value}"));
    }
    entry.set("header", headers);

    let is_pattern = monitor.device_count.is_some();
    if spec.probe.is_none() && !is_pattern {
        let key = entry.add_named_secret(&["ping", channel], "");
        entry.set("ping-key", key);
    }
    entry
}

/// Returns the variable that an export gives the ping key of a channel's monitor.
pub(super) fn ping_variable(channel: &str) -> String {
    name_for(&["ping", channel])
}
