//! Built-in message formats for Alertmanager, Grafana and GitHub webhooks. A long text loses its
//! middle, and a large group of alerts is listed compactly.

use super::FieldValues;
use super::alert_group::{OMITTED_RESOLVED, parse_time, priority};
use super::overview::{Overview, group_name};
use crate::ntfy::buttons::is_link;
use hubbub_shared::encoding::text::pluralize;
use hubbub_shared::message::notification::{MAX_TITLE_BYTES, shorten};
use serde_json::Value;
use std::cmp::Reverse;

/// The maximum length of a message in bytes. Push services accept up to 4 KiB.
const MAX_MESSAGE: usize = 4000;
/// The maximum length in bytes of one alert's annotations. The same limit applies to its labels. It
/// keeps one alert from crowding the others out of the message.
const MAX_ALERT: usize = 1500;
/// The length in bytes up to which a group's description needs no summary. All targets show this much.
const MAX_UNSUMMARIZED: usize = 1500;
/// The maximum length in bytes of the summary that names a group's members.
const MAX_SUMMARY: usize = 3000;
/// The maximum length in bytes of one member in that summary.
const MAX_MEMBER: usize = 200;
/// The maximum number of commits listed for a push.
const MAX_COMMITS: usize = 10;

/// The JSON keys and display names of the objects that GitHub events refer to, most specific first.
const SUBJECTS: [(&str, &str); 9] = [
    ("pull_request", "pull request"),
    ("issue", "issue"),
    ("discussion", "discussion"),
    ("release", "release"),
    ("workflow_job", "job"),
    ("workflow_run", "workflow"),
    ("check_run", "check"),
    ("milestone", "milestone"),
    ("alert", "security alert"),
];

/// Formats a Prometheus Alertmanager notification.
pub(crate) fn alertmanager(json: &Value) -> FieldValues {
    let alerts = sorted_alerts(json);
    let resolved = alerts.iter().filter(|alert| is_resolved(alert)).count();
    let resolved = resolved.saturating_add(omitted_resolved(json));
    let total = alerts
        .len()
        .saturating_add(truncated_alerts(json))
        .saturating_add(omitted_resolved(json));
    let state = match (is_resolved(json), total) {
        (true, 0 | 1) => "✅ Resolved".to_owned(),
        (true, _) => format!("✅ {total} resolved"),
        (false, 0 | 1) => "🚨 Alert".to_owned(),
        (false, _) if resolved == 0 => format!("🚨 {total} alerts"),
        (false, _) => format!("🚨 {} firing, {resolved} resolved", total - resolved),
    };
    let name = group_name(json, &alerts);
    format_group(json, &alerts, &format!("{state}: {name}"), None)
}

/// Formats a Grafana notification from unified or legacy alerting.
pub(crate) fn grafana(json: &Value) -> FieldValues {
    let emoji = if is_resolved(json) || json["state"] == "ok" {
        "✅"
    } else {
        "🚨"
    };
    // Grafana's own message describes every alert in full. If that message is empty, too long or
    // incomplete, use the compact list instead, which fits more alerts.
    let original = text(&json["message"]);
    let alerts = sorted_alerts(json);
    let is_complete = (1..=MAX_MESSAGE).contains(&original.len()) && truncated_alerts(json) == 0;
    let message = (is_complete || alerts.is_empty()).then(|| {
        // Legacy alerting has the measured values here.
        let matches = list(&json["evalMatches"]).iter();
        let values =
            matches.map(|series| format!("\n{}: {}", text(&series["metric"]), series["value"]));
        original.to_owned() + &values.collect::<String>()
    });

    let mut title = text(&json["title"]).to_owned();
    if alerts
        .first()
        .is_some_and(|alert| is_default_title(&title, alert))
    {
        title = group_name(json, &alerts);
    }
    format_group(json, &alerts, &format!("{emoji} {title}"), message)
}

/// Returns `true` if a title is empty or Grafana's default, such as `[FIRING:1] Disk Infra (db1)`,
/// which lists the values of all shared labels.
fn is_default_title(title: &str, alert: &Value) -> bool {
    let Some(("[FIRING" | "[RESOLVED", _)) = title.split_once([':', ']']) else {
        return title.is_empty();
    };
    let labels: String = members(&alert["labels"]).map(|(_, it)| text(it)).collect();
    let (_, values) = title.split_once(']').unwrap_or_default();
    title.len() > MAX_TITLE_BYTES || values.split([' ', '(', ')']).all(|it| labels.contains(it))
}

/// Returns a notification's alerts, starting with the most urgent and the newest of those that are
/// firing.
fn sorted_alerts(json: &Value) -> Vec<&Value> {
    let mut alerts: Vec<&Value> = list(&json["alerts"]).iter().collect();
    alerts.sort_by_cached_key(|alert| {
        (
            is_resolved(alert),
            Reverse((priority(alert), parse_time(&alert["startsAt"]))),
        )
    });
    alerts
}

/// Formats a group of `alerts`, which are listed unless the sender has its own `message`.
fn format_group(
    json: &Value,
    alerts: &[&Value],
    title: &str,
    message: Option<String>,
) -> FieldValues {
    let overview = Overview::new(json, alerts);
    let notes = shorten(&overview.notes, MAX_ALERT);
    let message =
        message.unwrap_or_else(|| format_alerts(json, alerts, &overview, notes.len() + 1));
    let mut message = format!("{}\n{notes}", message.trim_end());
    if message.trim().is_empty() {
        message = group_name(json, alerts);
    }

    // Grafana's screenshots of panels.
    let images = alerts.iter().map(|alert| &alert["imageURL"]);
    let image = images
        .chain([&json["imageUrl"]])
        .map(text)
        .find(|url| is_link(url));
    let mut fields = build_fields(title, &message, overview.click);
    fields.extend([
        ("actions", overview.buttons.to_header()),
        ("attach", image.unwrap_or_default().to_owned()),
        ("tags", overview.tags),
    ]);
    fields
}

/// Formats a GitHub event. `event` is the value of the `X-GitHub-Event` header.
pub(super) fn github(json: &Value, event: Option<&str>) -> FieldValues {
    let repository = &json["repository"];
    let comment = &json["comment"];
    let review = &json["review"];
    let action = text(&json["action"]);
    let reference = text(&json["ref"]);
    let reference = reference
        .trim_start_matches("refs/heads/")
        .trim_start_matches("refs/tags/");
    let (key, noun) = SUBJECTS
        .into_iter()
        .find(|(key, _)| json[key].is_object())
        .unwrap_or_default();
    let subject = &json[key];

    let mut details = first_non_empty([&comment["body"], &review["body"]]).to_owned();
    let summary = match event.unwrap_or_default() {
        _ if subject.is_object() => {
            if details.is_empty() && ["opened", "published", "created"].contains(&action) {
                details = text(&subject["body"]).to_owned();
            }
            describe_github_action(json, subject, noun)
        }
        _ if json["commits"].is_array() && json["deleted"] == true => {
            format!("deleted {reference}")
        }
        _ if json["commits"].is_array() => {
            let commits = list(&json["commits"]);
            details = format_commits(commits);
            let verb = if json["forced"] == true {
                "force-pushed"
            } else {
                "pushed"
            };
            format!(
                "{verb} {} to {reference}",
                pluralize(commits.len(), "commit")
            )
        }
        _ if json.get("starred_at").is_some() && action == "deleted" => {
            "removed their star".to_owned()
        }
        _ if json.get("starred_at").is_some() => "starred the repository".to_owned(),
        // Despite its name, GitHub sends this event for a star.
        "watch" => "starred the repository".to_owned(),
        "fork" => format!(
            "forked the repository to {}",
            text(&json["forkee"]["full_name"])
        ),
        "ping" => "set up this webhook".to_owned(),
        event @ ("create" | "delete") => {
            format!("{event}d the {} {reference}", text(&json["ref_type"]))
        }
        event => {
            let event = if event.is_empty() { "unknown" } else { event };
            let state = first_non_empty([
                &json["deployment_status"]["state"],
                &json["state"],
                &json["action"],
            ]);
            format!("caused the event {} {state}", event.replace('_', " "))
        }
    };

    let message = format!(
        "{} {}\n{details}",
        text(&json["sender"]["login"]),
        summary.trim_end()
    );
    let pages = [comment, review, subject].map(|object| &object["html_url"]);
    let click = first_non_empty(
        pages
            .into_iter()
            .chain([&json["compare"], &repository["html_url"]]),
    );
    build_fields(
        first_non_empty([&repository["full_name"], &json["organization"]["login"]]),
        &message,
        click,
    )
}

/// Describes what the sender did to `subject`, such as `merged the pull request #7 Fix typo`.
fn describe_github_action(json: &Value, subject: &Value, noun: &str) -> String {
    let action = text(&json["action"]);
    let verb = match (action, text(&json["review"]["state"])) {
        ("created" | "", _) if json["comment"].is_object() => "commented on".to_owned(),
        _ if json["comment"].is_object() => format!("{action} a comment on"),
        ("submitted", "approved") => "approved".to_owned(),
        ("submitted", "changes_requested") => "requested changes to".to_owned(),
        ("submitted", _) => "reviewed".to_owned(),
        ("closed", _) if subject["merged"] == true => "merged".to_owned(),
        ("synchronize", _) => "pushed to".to_owned(),
        ("review_requested", _) => "requested a review of".to_owned(),
        ("in_progress", _) => "started".to_owned(),
        _ => action.replace('_', " "),
    };
    let number = subject["number"]
        .as_u64()
        .map(|number| format!("#{number} "))
        .unwrap_or_default();
    let advisory = &subject["security_advisory"]["summary"];
    let name = first_non_empty([
        &subject["title"],
        &subject["name"],
        &subject["tag_name"],
        advisory,
    ]);
    let result = subject["conclusion"]
        .as_str()
        .map(|result| format!(": {result}"))
        .unwrap_or_default();
    format!("{verb} the {noun} {number}{name}{result}")
}

fn format_commits(commits: &[Value]) -> String {
    let line = |commit: &Value| {
        format!(
            "- {}\n",
            text(&commit["message"]).lines().next().unwrap_or_default()
        )
    };
    let mut out: String = commits.iter().take(MAX_COMMITS).map(line).collect();
    if commits.len() > MAX_COMMITS {
        out += &format!(
            "… and {}",
            pluralize(commits.len() - MAX_COMMITS, "more commit")
        );
    }
    out
}

/// Describes `alerts` without what `overview` shows, and leaves `reserved` bytes of the message free.
/// If that is long, a summary at the end names them all, as far as they fit.
fn format_alerts(
    json: &Value,
    alerts: &[&Value],
    overview: &Overview<'_>,
    reserved: usize,
) -> String {
    let mut entries = Vec::new();
    let mut previous = None;
    for &alert in alerts {
        let heading = (is_resolved(alert), &alert["annotations"]);
        let mut entry = String::new();
        // Consecutive alerts with identical annotations share one heading.
        if previous.replace(heading) != Some(heading) {
            entry.push('\n');
            if is_resolved(alert) && !is_resolved(json) {
                entry += "✅ Resolved:\n";
            }
            let leading_keys = ["summary", "description"];
            let leading = leading_keys
                .iter()
                .filter_map(|key| heading.1[key].as_str());
            let others = pairs(heading.1).filter(|(key, _)| {
                !leading_keys.contains(key) && !overview.has_link(text(&heading.1[key]))
            });
            for line in leading
                .map(str::to_owned)
                .chain(others.map(|(_, line)| line))
            {
                entry.extend([&line, "\n"]);
            }
        }
        // Shorten annotations and labels separately, so that long annotations cannot crowd out the
        // labels that identify the alert.
        let own = pairs(&alert["labels"]).filter(|(name, _)| !overview.has_label(name));
        let labels: Vec<_> = own.map(|(_, pair)| pair).collect();
        let mut entry = shorten(&entry, MAX_ALERT).into_owned();
        entry.extend(measured_value(alert).map(|value| format!("Value: {value}\n")));
        if !labels.is_empty() {
            entry.extend([&shorten(&labels.join(", "), MAX_ALERT), "\n"]);
        }
        entries.push(entry);
    }

    let is_short =
        entries.len() == 1 || entries.iter().map(String::len).sum::<usize>() <= MAX_UNSUMMARIZED;
    if is_short && truncated_alerts(json) == 0 {
        return entries.concat();
    }
    let mut alerts = alerts.to_vec();
    alerts.retain(|alert| is_resolved(json) || !is_resolved(alert));
    let mut omitted = truncated_alerts(json);
    if is_resolved(json) {
        omitted = omitted.saturating_add(omitted_resolved(json));
    }
    let summary = summarize(&alerts, omitted, MAX_SUMMARY - reserved);
    let room = MAX_MESSAGE.saturating_sub(summary.len() + reserved);
    let mut out = String::new();
    for entry in &entries {
        if !out.is_empty() && out.len() + entry.len() > room {
            break;
        }
        out += &shorten(entry, room);
    }
    out + &summary
}

/// Names each alert by the values of the labels in which the alerts differ, such as its host. Counts
/// those that do not fit into `max_bytes`, along with `omitted` others.
fn summarize(alerts: &[&Value], omitted: usize, max_bytes: usize) -> String {
    let mut out = String::new();
    let mut shown = 0;
    // Labels that all alerts share are in the tags, or in the description of the first.
    let first = alerts.first().and_then(|alert| alert["labels"].as_object());
    let mut shared = first.cloned().unwrap_or_default();
    shared.retain(|key, value| alerts.iter().all(|alert| alert["labels"][key] == *value));
    for alert in alerts {
        let own = members(&alert["labels"]).filter(|(key, _)| !shared.contains_key(*key));
        let value = measured_value(alert).map(|value| format!("({value})"));
        let words: Vec<_> = own
            .map(|(_, label)| text(label))
            .chain(value.as_deref())
            .collect();
        let name = words.join(" ");
        let name = shorten(&name, MAX_MEMBER);
        if out.len() + name.len() > max_bytes {
            break;
        }
        if !name.is_empty() {
            out.extend([if shown == 0 { "\nAffected: " } else { "; " }, &name]);
        }
        shown += 1;
    }

    let omitted = omitted.saturating_add(alerts.len() - shown);
    if omitted > 0 {
        out += &format!("\n… and {}", pluralize(omitted, "more alert"));
    }
    out
}

/// Returns the values that Grafana has measured for an alert, such as `B=97.5, C=1`.
fn measured_value(alert: &Value) -> Option<String> {
    let values: Vec<_> = members(&alert["values"])
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let value = if values.is_empty() {
        text(&alert["valueString"]).to_owned()
    } else {
        values.join(", ")
    };
    (!value.is_empty()).then(|| shorten(&value, MAX_MEMBER).into_owned())
}

fn build_fields(title: &str, message: &str, click: &str) -> FieldValues {
    FieldValues::from([
        ("title", shorten(title.trim(), MAX_TITLE_BYTES).into_owned()),
        ("message", shorten(message.trim(), MAX_MESSAGE).into_owned()),
        ("click", click.to_owned()),
    ])
}

/// Returns each key of an object together with its `key: value` line.
fn pairs(object: &Value) -> impl Iterator<Item = (&str, String)> {
    members(object).map(|(key, value)| match value {
        Value::String(text) => (key.as_str(), format!("{key}: {text}")),
        _ => (key.as_str(), format!("{key}: {value}")),
    })
}

/// Returns the members of a JSON object, or none for any other value.
pub(super) fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Returns the number of alerts that the sender omitted because of its `max_alerts` setting.
pub(crate) fn truncated_alerts(json: &Value) -> usize {
    count(&json["truncatedAlerts"])
}

fn omitted_resolved(json: &Value) -> usize {
    count(&json[OMITTED_RESOLVED])
}

fn count(value: &Value) -> usize {
    let count = value.as_u64().and_then(|count| count.try_into().ok());
    count.unwrap_or(0)
}

/// Returns `true` if an alert, or a whole alert group, is resolved.
pub(crate) fn is_resolved(json: &Value) -> bool {
    json["status"] == "resolved"
}

/// Returns a JSON string, or `""` for any other value.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the elements of a JSON array, or none for any other value.
pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Returns the first value that is a non-empty string, or `""` if there is none.
pub(crate) fn first_non_empty<'a>(values: impl IntoIterator<Item = &'a Value>) -> &'a str {
    values
        .into_iter()
        .map(text)
        .find(|text| !text.is_empty())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn alert(n: usize, status: &str) -> Value {
        let annotations =
            json!({"summary": "Too hot", "description": "312 °C", "runbook_url": "https://r"});
        json!({
            "status": status,
            "labels": {"alertname": "Hot", "oven": n.to_string()},
            "annotations": annotations,
        })
    }

    #[test]
    fn firing_alerts_are_listed_first_with_shared_annotations() {
        let alerts = [alert(1, "resolved"), alert(2, "firing"), alert(3, "firing")];
        let fields = alertmanager(&json!({"status": "firing", "alerts": alerts}));
        let heading = "Too hot\n312 °C\noven:";
        assert_eq!(fields["title"], "🚨 2 firing, 1 resolved: Hot: 2, 3");
        assert_eq!(
            fields["message"],
            format!("{heading} 2\noven: 3\n\n✅ Resolved:\n{heading} 1")
        );
    }

    #[test]
    fn every_alert_is_listed_or_counted() {
        let alerts: Vec<_> = (0..900).map(|n| alert(n, "firing")).collect();
        let group = json!({
            "status": "firing",
            "alerts": alerts,
            "truncatedAlerts": 7,
            "message": "x".repeat(9000),
        });
        for fields in [alertmanager(&group), grafana(&group)] {
            let message = &fields["message"];
            let omitted = 907 - (message.matches("; ").count() + 1);
            assert!(
                message.ends_with(&format!("… and {omitted} more alerts")),
                "{message}"
            );
            assert!(message.len() <= MAX_MESSAGE && omitted < 400);
        }
    }

    #[test]
    fn verbose_group_names_every_host_and_starts_with_the_newest() {
        let mut alerts: Vec<_> = (0..40).map(|n| alert(n, "firing")).collect();
        for (n, alert) in alerts.iter_mut().enumerate() {
            alert["annotations"]["description"] = format!("{n} {}", "x".repeat(600)).into();
            alert["values"] = json!({"B": 300 + n});
        }
        alerts[17]["startsAt"] = "2026-12-01T03:00:00Z".into();
        let message = &alertmanager(&json!({"status": "firing", "alerts": alerts}))["message"];
        assert!(message.starts_with("Too hot\n17 x"), "{message}");
        assert!((0..40).all(|n| message.contains(&format!(" {n} (B={})", 300 + n))));
    }

    #[test]
    fn long_description_keeps_its_end_and_the_labels() {
        let mut long = alert(1, "firing");
        long["annotations"]["description"] = format!("{} error", "x".repeat(9000)).into();
        let message = &alertmanager(&json!({"alerts": [long, alert(2, "firing")]}))["message"];
        assert!(message.contains("error\noven: 1\n"), "{message}");
    }

    #[test]
    fn title_says_what_is_affected() {
        let long = "x".repeat(200);
        for (grouping, labels, name) in [
            (
                json!({"env": "prod", "service": "shop"}),
                json!([{"host": "a"}]),
                "Hot: shop, prod",
            ),
            (
                json!({"alertname": "Hot"}),
                json!([{"instance": "a", "job": "j"}]),
                "Hot: a",
            ),
            (
                json!({"severity": "page"}),
                json!([{"host": "b"}, {"host": "a"}]),
                "Hot: a, b, page",
            ),
            (
                json!({}),
                json!([{"pod": "a", "job": "j"}, {"pod": "b"}, {"pod": "c"}, {"pod": "d"}]),
                "Hot: j",
            ),
            (json!({"a": "1", "b": long}), json!([{}]), "Hot: 1, …"),
            (
                json!({}),
                json!([{"queue": "mail", "severity": "page"}]),
                "Hot: mail",
            ),
            (json!({}), json!([{}]), "Hot"),
        ] {
            let mut alerts: Vec<_> = list(&labels)
                .iter()
                .map(|it| json!({"labels": it}))
                .collect();
            alerts[0]["labels"]["alertname"] = "Hot".into();
            for status in ["firing", "resolved"] {
                let group = json!({"status": status, "groupLabels": grouping, "alerts": alerts});
                let title = &alertmanager(&group)["title"];
                assert_eq!(title.split_once(": ").map(|it| it.1), Some(name));
            }
        }
    }

    #[test]
    fn only_the_default_title_of_grafana_is_replaced() {
        let alerts = [json!({"labels": {"alertname": "Hot", "host": "db1", "team": "a b"}})];
        for (title, expected) in [
            ("[FIRING:1] Hot (db1 a b)", "🚨 Hot: db1"),
            ("[FIRING:1] Call Ann", "🚨 [FIRING:1] Call Ann"),
        ] {
            assert_eq!(
                grafana(&json!({"title": title, "alerts": alerts}))["title"],
                expected
            );
        }
    }

    #[test]
    fn label_or_link_that_does_not_fit_stays_in_the_text() {
        let mut alert = alert(1, "firing");
        alert["labels"]["zones"] = "a,b".into();
        for name in ["panel", "dashboard", "silence", "generator"] {
            alert[format!("{name}URL")] = format!("https://{name}").into();
        }
        let fields = grafana(&json!({"alerts": [alert]}));
        assert_eq!(fields["tags"], "alertname=Hot,oven=1");
        assert_eq!(fields["click"], "https://panel");
        let buttons: Vec<Value> = serde_json::from_str(&fields["actions"]).expect("a list");
        let labels: Vec<_> = buttons.iter().map(|button| &button["label"]).collect();
        assert_eq!(labels, ["Runbook", "Silence", "Dashboard"]);
        assert_eq!(
            fields["message"],
            "Too hot\n312 °C\nzones: a,b\nSource: https://generator"
        );
    }

    #[test]
    fn github_messages_describe_event() {
        let pull = json!({"number": 7, "title": "Faster", "merged": true});
        for (event, mut body, expected) in [
            (
                "star",
                json!({"action": "created", "starred_at": "2026"}),
                "starred the repository",
            ),
            (
                "star",
                json!({"action": "deleted", "starred_at": null}),
                "removed their star",
            ),
            (
                "pull_request",
                json!({"action": "closed", "pull_request": pull}),
                "merged the pull request #7 Faster",
            ),
            (
                "issue_comment",
                json!({"action": "created", "issue": pull, "comment": {"body": "Yes"}}),
                "commented on the issue #7 Faster\nYes",
            ),
            (
                "workflow_run",
                json!({
                    "action": "completed",
                    "workflow_run": {"name": "CI", "conclusion": "failure"},
                }),
                "completed the workflow CI: failure",
            ),
            (
                "push",
                json!({"ref": "refs/heads/main", "commits": [{"message": "Fix\n\nWhy"}]}),
                "pushed 1 commit to main\n- Fix",
            ),
            (
                "create",
                json!({"ref": "v1", "ref_type": "tag"}),
                "created the tag v1",
            ),
            (
                "deploy_key",
                json!({"action": "created"}),
                "caused the event deploy key created",
            ),
        ] {
            body["sender"] = json!({"login": "ann"});
            assert_eq!(
                github(&body, Some(event))["message"],
                format!("ann {expected}")
            );
        }
    }
}
