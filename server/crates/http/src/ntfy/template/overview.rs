//! What a group of Alertmanager's or Grafana's alerts has in common: a name, labels and links.

use super::webhooks::{is_resolved, members, text};
use crate::ntfy::buttons::{Buttons, is_link};
use hubbub_shared::message::notification::shorten;
use serde_json::Value;
use std::collections::BTreeSet;

/// The maximum length of a group's name in bytes. A text message has 140, also for the alert's state
/// and channel.
const MAX_NAME_BYTES: usize = 90;
/// The part of [`MAX_NAME_BYTES`] that the names of rules may take if something follows them.
const MAX_RULES_BYTES: usize = 50;
/// The maximum length of a group's tags in bytes. It leaves a fifth of ntfy's limit to the sender.
const MAX_TAGS_BYTES: usize = 400;
/// The labels that conventionally say what is affected, most telling first.
const SUBJECT_LABELS: [&str; 11] = [
    "service",
    "app",
    "deployment",
    "pod",
    "host",
    "hostname",
    "node",
    "instance",
    "job",
    "namespace",
    "cluster",
];
/// The number of links that an overview shows. Further ones remain annotations.
const MAX_LINKS: usize = 8;
/// The number of labels that are considered for a name, which bounds the time.
const MAX_LABELS: usize = 32;
/// The number of affected things that a name lists.
const MAX_SUBJECTS: usize = 3;
/// The labels that describe a rule, and not what is affected.
const RULE_LABELS: [&str; 3] = ["alertname", "grafana_folder", "severity"];

/// The labels and links of a group, in the fields in which a message shows them.
#[derive(Default)]
pub(super) struct Overview<'a> {
    /// The labels that all alerts share, as `name=value`, separated by commas.
    pub tags: String,
    pub click: &'a str,
    pub buttons: Buttons,
    /// The lines for the shared labels and the links that fit nowhere else.
    pub notes: String,
    shared_labels: BTreeSet<&'a str>,
    links: Vec<&'a str>,
}

impl<'a> Overview<'a> {
    /// Describes the `alerts` of the notification `group`. The links are those of the first alert.
    pub(super) fn new(group: &'a Value, alerts: &[&'a Value]) -> Self {
        let mut overview = Overview::default();
        let first = alerts.first().copied().unwrap_or(&Value::Null);
        for (name, value) in members(&first["labels"]) {
            if alerts.iter().all(|alert| alert["labels"][name] == *value) {
                overview.add_label(name, value);
            }
        }

        let annotations = &first["annotations"];
        let pages = [
            &annotations["dashboard_url"],
            &annotations["dashboard"],
            &first["panelURL"],
            &first["dashboardURL"],
            &first["generatorURL"],
            &group["ruleUrl"],
            &annotations["runbook_url"],
            &annotations["runbook"],
            &group["externalURL"],
        ];
        let click = pages.into_iter().map(text).find(|url| is_link(url));
        overview.click = click.unwrap_or_default();

        overview.add_link("Runbook", text(&annotations["runbook_url"]));
        overview.add_link("Runbook", text(&annotations["runbook"]));
        // The runbook keeps its button, because a bare link does not say what it is.
        overview.links.push(overview.click);
        for (name, url) in members(annotations) {
            overview.add_link(&to_caption(name), text(url));
        }
        overview.add_link("Silence", text(&first["silenceURL"]));
        overview.add_link("Panel", text(&first["panelURL"]));
        overview.add_link("Dashboard", text(&first["dashboardURL"]));
        overview.add_link("Source", text(&first["generatorURL"]));
        // A tap on a page cannot open it, and a button says what it is.
        if overview.click.contains("/graph?") {
            overview.buttons.add("Graph", overview.click);
        }
        overview
    }

    /// Returns `true` if all alerts have the same value for this label.
    pub(super) fn has_label(&self, name: &str) -> bool {
        self.shared_labels.contains(name)
    }

    /// Returns `true` if the overview shows this URL.
    pub(super) fn has_link(&self, url: &str) -> bool {
        self.links.contains(&url)
    }

    fn add_label(&mut self, name: &'a str, value: &Value) {
        self.shared_labels.insert(name);
        let value = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        let tag = format!("{name}={value}");
        if tag.contains([',', '\n']) || self.tags.len() + tag.len() >= MAX_TAGS_BYTES {
            self.notes += &format!("{name}: {value}\n");
        } else {
            self.tags
                .extend([if self.tags.is_empty() { "" } else { "," }, &tag]);
        }
    }

    fn add_link(&mut self, label: &str, url: &'a str) {
        if !is_link(url) || self.has_link(url) || self.links.len() >= MAX_LINKS {
            return;
        }
        self.links.push(url);
        if !self.buttons.add(label, url) {
            self.notes += &format!("{label}: {url}\n");
        }
    }
}

/// Returns the name of a group, such as `DiskFull: checkout`: its rules, and the values by which it
/// is grouped. If those do not say what is affected, the alerts' [own labels](find_subjects) do.
pub(super) fn group_name(group: &Value, alerts: &[&Value]) -> String {
    let mut grouping: Vec<_> = members(&group["groupLabels"])
        .filter(|(name, value)| *name != "alertname" && !text(value).is_empty())
        .map(|(name, value)| (name.as_str(), text(value)))
        .collect();
    grouping.sort_by_key(|(name, _)| {
        let rank = SUBJECT_LABELS.iter().position(|it| it == name);
        (RULE_LABELS.contains(name), rank.unwrap_or(usize::MAX))
    });

    let mut subjects = Vec::new();
    if grouping.iter().all(|(name, _)| RULE_LABELS.contains(name)) {
        subjects = find_subjects(group, alerts);
    }
    for (_, value) in grouping.into_iter().take(MAX_LABELS) {
        if !subjects.contains(&value) {
            subjects.push(value);
        }
    }

    let rules = values(alerts, "alertname");
    if rules.is_empty() || subjects.is_empty() {
        return join(&[rules, subjects].concat(), MAX_NAME_BYTES);
    }
    let rules = join(&rules, MAX_RULES_BYTES);
    format!("{rules}: {}", join(&subjects, MAX_NAME_BYTES - rules.len()))
}

/// Returns the values of the most telling label that has few of them. In a firing group, resolved
/// alerts do not count.
fn find_subjects<'a>(group: &Value, alerts: &[&'a Value]) -> Vec<&'a str> {
    let mut current = alerts.to_vec();
    current.retain(|alert| is_resolved(group) || !is_resolved(alert));

    let first = current.first().copied().unwrap_or(&Value::Null);
    let others = members(&first["labels"]).map(|(name, _)| name.as_str());
    SUBJECT_LABELS
        .into_iter()
        .chain(others.filter(|name| !RULE_LABELS.contains(name)))
        .take(MAX_LABELS)
        .map(|name| values(&current, name))
        .find(|values| (1..=MAX_SUBJECTS).contains(&values.len()))
        .unwrap_or_default()
}

/// Returns the distinct values of a label, in order.
fn values<'a>(alerts: &[&'a Value], label: &str) -> Vec<&'a str> {
    let mut values: Vec<_> = alerts.iter().map(|it| text(&it["labels"][label])).collect();
    values.retain(|value| !value.is_empty());
    values.sort_unstable();
    values.dedup();
    values
}

/// Lists as many of `values` as fit into about `max_bytes`, and at least a part of the first.
fn join(values: &[&str], max_bytes: usize) -> String {
    let mut out = shorten(values.first().unwrap_or(&""), max_bytes).into_owned();
    for value in values.iter().skip(1) {
        if out.len() + value.len() > max_bytes {
            return out + ", …";
        }
        out.extend([", ", value]);
    }
    out
}

/// Converts the name of an annotation to a caption, such as `logs_url` to `Logs`.
fn to_caption(name: &str) -> String {
    let mut caption = name.trim_end_matches("_url").replace('_', " ");
    if let Some(initial) = caption.get_mut(..1) {
        initial.make_ascii_uppercase();
    }
    caption
}
