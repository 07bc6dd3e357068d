//! Turns the JSON that other programs send into a message for people: Grafana, Alertmanager and GitHub by name, all others
//! with a template such as `{{.alert.name}} is {{.status}}`.

use super::super::problem::Problem;
use super::super::request::check_json_size;
use super::publication::MAX_TITLE;
use hubbub_shared::encoding::lossy;
use serde_json::Value;
use std::io::{Cursor, Write};

/// The longest message. A guess: what a phone shows.
const MAX_MESSAGE: usize = 2000;

/// What a template makes of a body.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Filled {
    /// The title, if there is one.
    pub title: Option<String>,
    /// The text.
    pub text: String,
    /// What a click opens, if the body says it.
    pub click: Option<String>,
}

/// Fills a template. `name` is the value of the parameter: a known program, or `yes` if the title and the text are templates
/// themselves.
pub fn fill(name: &str, title: Option<&str>, text: Option<&str>, body: &[u8]) -> Result<Filled, Problem> {
    check_json_size(body)?;
    let json: Value = serde_json::from_str(&lossy::decode(body))
        .map_err(|error| Problem::new(40042, format!("a template needs a JSON body: {error}")))?;
    let mut filled = match name {
        "grafana" => grafana(&json),
        "alertmanager" => alertmanager(&json),
        "github" => github(&json),
        name if super::super::request::is_yes(name) => Filled {
            title: title.map(|title| insert(title, &json)).transpose()?,
            text: insert(text.unwrap_or("{{.}}"), &json)?,
            click: None,
        },
        name => {
            let message =
                format!("there is no template {name:?}: grafana, alertmanager and github are known");
            return Err(Problem::new(40047, message));
        }
    };
    let cut = filled.text.char_indices().nth(MAX_MESSAGE).map_or(filled.text.len(), |(at, _)| at);
    filled.text.truncate(cut);
    if let Some(title) = &mut filled.title {
        title.truncate(title.floor_char_boundary(MAX_TITLE));
    }
    Ok(filled)
}

/// Replaces each `{{.a.b}}` by that value. Other things that Go's templates can do are refused.
fn insert(template: &str, json: &Value) -> Result<String, Problem> {
    // Room for the longest message in UTF-8. Writes beyond it fail at once, which truncates the output.
    let mut buffer = [0; 4 * MAX_MESSAGE];
    let (mut out, mut rest) = (Cursor::new(&mut buffer[..]), template);
    while let Some(start) = rest.find("{{") {
        let wrong = || Problem::new(40043, "a template has only values, such as {{.alert.name}}");
        let (inner, after) = rest[start + 2..].split_once("}}").ok_or_else(wrong)?;
        let path = inner.trim().strip_prefix('.').ok_or_else(wrong)?;
        if path.contains(|letter: char| letter.is_whitespace() || letter == '|') {
            return Err(wrong());
        }
        let value = path.split('.').filter(|key| !key.is_empty()).fold(json, step);
        let _ = out.write_all(&rest.as_bytes()[..start]);
        match value {
            Value::Null => {}
            Value::String(text) => drop(out.write_all(text.as_bytes())),
            other => drop(serde_json::to_writer(&mut out, other)),
        }
        rest = after;
    }
    let _ = out.write_all(rest.as_bytes());
    let length = out.position() as usize;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

/// A member of an object, or by its number one of an array.
fn step<'a>(value: &'a Value, key: &str) -> &'a Value {
    match value {
        Value::Array(list) => key.parse::<usize>().ok().and_then(|at| list.get(at)).unwrap_or(&Value::Null),
        other => &other[key],
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

fn is_resolved(json: &Value) -> bool {
    json["status"] == "resolved"
}

fn grafana(json: &Value) -> Filled {
    let sign = if is_resolved(json) { "✅" } else { "🚨" };
    let click = json["externalURL"].as_str().map(str::to_owned);
    Filled { title: Some(format!("{sign} {}", text(&json["title"]))), text: text(&json["message"]), click }
}

fn alertmanager(json: &Value) -> Filled {
    let alerts = json["alerts"].as_array().map(Vec::as_slice).unwrap_or_default();
    let name = alerts.first().map(|alert| text(&alert["labels"]["alertname"])).unwrap_or_default();
    let sign = if is_resolved(json) { "✅ Resolved" } else { "🚨 Alert" };
    let lines = alerts.iter().map(|alert| {
        let fields = |group: &str| -> Vec<String> {
            let all = alert[group].as_object();
            all.into_iter().flatten().map(|(key, value)| format!("{key}: {}", text(value))).collect()
        };
        let summary = alert["annotations"]["summary"].as_str().map(str::to_owned);
        // While some of a group still fire, others may be over.
        let is_over = is_resolved(alert) && !is_resolved(json);
        format!(
            "{}{}\n{}",
            if is_over { "✅ Resolved: " } else { "" },
            summary.unwrap_or_else(|| fields("annotations").join(", ")),
            fields("labels").join(", ")
        )
    });
    Filled {
        title: Some(format!("{sign}: {name}")),
        text: lines.collect::<Vec<_>>().join("\n\n"),
        click: json["externalURL"].as_str().map(str::to_owned),
    }
}

fn github(json: &Value) -> Filled {
    let (who, action) = (text(&json["sender"]["login"]), text(&json["action"]));
    let subject = [
        ("pull_request", "pull request"),
        ("issue", "issue"),
        ("release", "release"),
        ("workflow_run", "workflow"),
        ("discussion", "discussion"),
    ];
    let found = subject.iter().find(|(key, _)| json[key].is_object());
    let (what, about) = match found {
        Some((key, word)) => {
            let subject = &json[key];
            let name = ["title", "name", "tag_name"]
                .iter()
                .find_map(|key| subject[key].as_str())
                .unwrap_or_default();
            let end = text(&subject["conclusion"]);
            let verb = if json["comment"].is_object() { "commented on" } else { action.as_str() };
            (format!("{who} {verb} the {word} {name} {end}"), &json[key])
        }
        None if json["commits"].is_array() => {
            let commits = json["commits"].as_array().map_or(0, Vec::len);
            let branch = text(&json["ref"]);
            (
                format!("{who} pushed {commits} commits to {}", branch.trim_start_matches("refs/heads/")),
                &json["head_commit"],
            )
        }
        None => (format!("{who} {action}"), &json["repository"]),
    };
    let link =
        json["comment"]["html_url"].as_str().or(about["html_url"].as_str()).or(json["compare"].as_str());
    let more = json["comment"]["body"].as_str().or(about["message"].as_str()).unwrap_or_default();
    Filled {
        title: Some(text(&json["repository"]["full_name"])),
        text: format!("{}\n{more}", what.trim()).trim().to_owned(),
        click: link.map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn filled(name: &str, body: &Value) -> Filled {
        fill(name, None, None, body.to_string().as_bytes()).expect("it fits")
    }

    #[test]
    fn known_programs_have_their_form() {
        let grafana =
            filled("grafana", &json!({"status": "resolved", "title": "CPU", "message": "fine again"}));
        assert_eq!((grafana.title.as_deref(), grafana.text.as_str()), (Some("✅ CPU"), "fine again"));
        let alert = json!({"labels": {"alertname": "Down", "job": "hubbub"}, "annotations": {"summary": "alpha is down"}});
        let alerts = filled("alertmanager", &json!({"status": "firing", "alerts": [&alert]}));
        assert_eq!(alerts.title.as_deref(), Some("🚨 Alert: Down"));
        assert_eq!(alerts.text, "alpha is down\nalertname: Down, job: hubbub");
        let mut over = alert.clone();
        over["status"] = "resolved".into();
        let alerts = filled("alertmanager", &json!({"status": "firing", "alerts": [alert, over]}));
        assert!(alerts.text.contains("\n\n✅ Resolved: alpha is down\n"), "{}", alerts.text);
        let pull = json!({"title": "Faster", "html_url": "https://github.com/a/b/pull/1"});
        let event = json!({"action": "opened", "pull_request": pull, "sender": {"login": "ann"}, "repository": {"full_name": "a/b"}});
        let pull = filled("github", &event);
        assert_eq!((pull.text.as_str(), pull.click.is_some()), ("ann opened the pull request Faster", true));
    }

    #[test]
    fn a_template_takes_values_and_nothing_else() {
        let body = json!({"alert": {"name": "disk"}, "list": [{"n": 1}], "cpu": 0.5}).to_string();
        let fill = |text| fill("1", Some("{{ .alert.name }}"), Some(text), body.as_bytes());
        let filled = fill("{{.cpu}} of {{.list.0.n}}{{.absent}}").expect("values");
        assert_eq!((filled.title.as_deref(), filled.text.as_str()), (Some("disk"), "0.5 of 1"));
        for wrong in ["{{if .cpu}}", "{{.cpu | printf}}", "{{.cpu"] {
            assert_eq!(fill(wrong).expect_err(wrong).code, 40043);
        }
    }
}
