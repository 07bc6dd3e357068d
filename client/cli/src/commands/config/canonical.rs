//! Turns the hub's description of something into its canonical [`Entry`].
//!
//! Lists and the replies to dry runs have the same spec, so only the hub decides whether two
//! spellings mean the same. This module only puts variables in place of the secrets.

use super::entry::{Entry, Kind, Secret};
use super::variables::name_for;
use hubbub_client::delivery::{MonitorInfo, RouteInfo, SilenceInfo};
use hubbub_client::oncall::{PolicyInfo, RecipientInfo, RotationInfo};
use hubbub_client::reply::TokenInfo;
use hubbub_shared::Rfc3339;
use hubbub_shared::encoding::escape::hex;
use hubbub_shared::names::{fold_case, literal};
use hubbub_shared::protocol::access::Rule;
use hubbub_shared::protocol::spec::split_step;
use serde_json::json;
use sha2::{Digest, Sha256};

/// What is shown of a secret that has no public part.
const MASK: &str = "…";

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
    entry.set(
        "expires",
        token.expires_at.map(|at| Rfc3339::new(at).to_string()),
    );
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
    let spec = rotation.spec.clone().unwrap_or_default();
    Entry::with_spec(Kind::Rotation, &rotation.name, &spec)
}

pub(super) fn policy(policy: &PolicyInfo) -> Entry {
    let spec = policy.spec.clone().unwrap_or_default();
    let mut entry = Entry::with_spec(Kind::Policy, &policy.name, &spec);
    let described = policy.steps.iter().flat_map(|step| &step.recipients);
    let mut steps = Vec::new();
    for step in &spec.steps {
        let (delay, recipients) = split_step(step);
        let recipients = recipients.map(|recipient| {
            match described.clone().find(|info| info.recipient == recipient) {
                Some(RecipientInfo {
                    target: Some(masked),
                    secret_id,
                    ..
                }) => entry.add_target(masked, secret_id.as_deref(), recipient.to_owned()),
                _ => recipient.to_owned(),
            }
        });
        steps.push(delay.to_owned() + &Vec::from_iter(recipients).join(","));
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

/// Returns `None` for a silence that ends.
pub(super) fn silence(silence: &SilenceInfo) -> Option<Entry> {
    let spec = silence.spec.as_ref()?;
    let mut entry = Entry::with_spec(Kind::Silence, &literal(&silence.channel), spec);
    entry.id += &format!(" {}", spec.hours.as_ref()?);
    Some(entry)
}

pub(super) fn route(route: &RouteInfo) -> Entry {
    let mut entry = Entry::with_spec(Kind::Route, &literal(&route.source), &route.spec);
    entry.id = route.id.to_string();
    let target = entry.add_target(&route.target, route.secret_id.as_deref(), entry.id.clone());
    entry.set("target", target);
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
