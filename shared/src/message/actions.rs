//! Parses ntfy action buttons, given as a JSON array or in ntfy's short form:
//!
//! `view, Open door, https://door/; http, Close, https://door/close, method=PUT`

use super::notification::{Action, MAX_ACTIONS, is_truthy};
use crate::encoding::lenient;
use serde_json::{Map, Value};
use uuid::Uuid;

/// The keys of the short form, besides `headers.NAME` and `extras.NAME`.
const KEYS: [&str; 9] = [
    "action", "label", "clear", "url", "method", "body", "intent", "value", "id",
];

/// What programs and templates write in place of a URL that they do not have.
const MISSING_URLS: [&str; 8] = [
    "",
    "<nil>",
    "<no value>",
    "None",
    "null",
    "undefined",
    "http://",
    "https://",
];

/// The fields of one action, with keys in lower case.
type Fields = Map<String, Value>;

/// The valid actions of a message.
#[derive(Debug)]
pub struct Parsed {
    /// The buttons, each with an ID.
    pub actions: Vec<Action>,
    /// Whether a button was left out, because it has nothing to open, request or copy.
    pub has_omission: bool,
}

/// Returns `true` if `text` is blank, or a placeholder such as `null`.
pub fn is_missing(text: &str) -> bool {
    MISSING_URLS.contains(&text.trim())
}

/// Parses and normalizes a list of actions. The error is a message for the client.
pub fn parse(text: &str) -> Result<Parsed, String> {
    let mut list = if text.trim_start().starts_with('[') {
        from_json(text)?
    } else {
        from_short_form(text)?
    };
    let count = list.len();
    list.retain(has_target);
    if list.len() > MAX_ACTIONS {
        return Err(format!("a message may have at most {MAX_ACTIONS} actions"));
    }
    Ok(Parsed {
        has_omission: list.len() < count,
        actions: list.into_iter().map(normalize).collect::<Result<_, _>>()?,
    })
}

/// Returns `false` for an action without fields, or without the URL or value that its kind needs.
fn has_target(fields: &Fields) -> bool {
    let kind = fields.get("action").and_then(Value::as_str);
    match kind.map(str::to_ascii_lowercase).as_deref() {
        Some("view" | "http") => fields
            .get("url")
            .is_some_and(|url| !url.as_str().is_some_and(is_missing)),
        Some("copy") => fields.get("value").is_some_and(|value| value != ""),
        _ => !fields.is_empty(),
    }
}

fn normalize(mut fields: Fields) -> Result<Action, String> {
    // Client libraries send an empty string or object for a field that is not set.
    fields.retain(|_, value| *value != "" && !value.as_object().is_some_and(Map::is_empty));
    if let Some(Value::String(kind)) = fields.get_mut("action") {
        kind.make_ascii_lowercase();
    }
    if let Some(Value::String(method)) = fields.get_mut("method") {
        method.make_ascii_uppercase();
    }
    fields.entry("id").or_insert_with(|| random_id().into());

    let action: Action = serde_json::from_value(fields.into())
        .map_err(|error| format!("invalid action: {error}"))?;
    if action.body.is_some() && matches!(action.method.as_deref(), Some("GET" | "HEAD")) {
        return Err("an action with method GET or HEAD cannot have a body".to_owned());
    }
    Ok(action)
}

/// Returns an ID of ten characters, like ntfy's. They are the end of a UUID, which is random.
fn random_id() -> String {
    let mut digits = Uuid::now_v7().simple().to_string();
    digits.split_off(digits.len() - 10)
}

fn from_json(text: &str) -> Result<Vec<Fields>, String> {
    let list: Vec<Value> = lenient::parse(text.as_bytes())
        .and_then(serde_json::from_value)
        .map_err(|error| format!("actions must be a JSON array: {error}"))?;
    let present = list.into_iter().filter(|action| !action.is_null());
    present
        .map(|action| {
            lenient::members(action).ok_or_else(|| "an action must be an object".to_owned())
        })
        .collect()
}

/// Parses the short form, in which `;` separates actions and `,` separates their parts.
fn from_short_form(mut rest: &str) -> Result<Vec<Fields>, String> {
    let mut actions = Vec::new();
    let mut fields = Fields::new();
    let mut position = 0;
    while !rest.is_empty() {
        let key = take_key(&mut rest);
        let value = take_value(&mut rest)?;
        let is_copy = fields
            .get("action")
            .and_then(Value::as_str)
            .is_some_and(|kind| kind.eq_ignore_ascii_case("copy"));
        match (key, position) {
            (Some((key, name)), _) => insert(&mut fields, key, name, value)?,
            _ if value.is_empty() => {}
            (None, 0) => insert(&mut fields, "action", None, value)?,
            (None, 1) => insert(&mut fields, "label", None, value)?,
            (None, 2) if is_copy => insert(&mut fields, "value", None, value)?,
            (None, 2) => insert(&mut fields, "url", None, value)?,
            (None, _) => {
                return Err(format!(
                    "invalid action field {value:?}: expected KEY=VALUE with a known key"
                ));
            }
        }

        position += 1;
        let ends_action = rest.starts_with(';');
        rest = rest.get(1..).unwrap_or_default();
        if ends_action {
            actions.push(std::mem::take(&mut fields));
            position = 0;
        }
    }
    actions.push(fields);
    actions.retain(|fields| !fields.is_empty());
    Ok(actions)
}

/// Consumes a known key, ignoring case, and the following `=`. For `headers.NAME` and
/// `extras.NAME`, also returns `NAME` in its original case.
fn take_key<'a>(rest: &mut &'a str) -> Option<(&'static str, Option<&'a str>)> {
    let (key, after) = rest.split_at(rest.find(['=', ',', ';'])?);
    let after = after.strip_prefix('=')?;
    let find = |candidates: &[&'static str], key: &str| {
        candidates
            .iter()
            .copied()
            .find(|candidate| candidate.eq_ignore_ascii_case(key))
    };
    let found = match key.trim().split_once('.') {
        Some((group, name)) => (find(&["headers", "extras"], group)?, Some(name)),
        None => (find(&KEYS, key.trim())?, None),
    };
    *rest = after;
    Some(found)
}

/// Consumes a value, up to but excluding the next separator.
fn take_value(rest: &mut &str) -> Result<String, String> {
    let text = rest.trim_start();
    let mut chars = text.chars();
    let Some(quote @ ('"' | '\'')) = chars.next() else {
        let (value, after) = text.split_at(text.find([',', ';']).unwrap_or(text.len()));
        *rest = after;
        return Ok(value.trim_end().to_owned());
    };

    let mut value = String::new();
    loop {
        match chars.next().ok_or("unterminated quote in actions")? {
            // As in ntfy, only the enclosing quote can be escaped. Any other backslash is literal.
            '\\' if chars.as_str().starts_with(quote) => value.extend(chars.next()),
            end if end == quote => break,
            other => value.push(other),
        }
    }
    *rest = chars.as_str().trim_start();
    if !rest.is_empty() && !rest.starts_with([',', ';']) {
        return Err(format!(
            "a comma or semicolon must follow the quoted value {value:?}"
        ));
    }
    Ok(value)
}

/// Sets the field `key`. If `name` is given, sets that entry of the `headers` or `extras` map
/// instead.
fn insert(fields: &mut Fields, key: &str, name: Option<&str>, value: String) -> Result<(), String> {
    let slot = fields.entry(key).or_insert(Value::Null);
    let is_falsy = matches!(value.to_ascii_lowercase().as_str(), "0" | "no" | "false");
    match (key, name) {
        (_, Some(name)) => slot[name] = value.into(),
        ("clear", _) if is_truthy(&value) || is_falsy => *slot = is_truthy(&value).into(),
        ("clear", _) => return Err(format!("clear must be true or false, not {value:?}")),
        _ => *slot = value.into(),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extras_names_keep_their_case() {
        // Lowercasing the Kelvin sign would change its UTF-8 length.
        let actions = parse("broadcast, Look, EXTRAS.cameraId=3=4, extras.\u{212a}=5, Intent=a")
            .expect("an action")
            .actions;
        let extras = actions[0].extras.as_ref().expect("extras");
        assert_eq!(
            extras
                .iter()
                .map(|(name, value)| format!("{name} {value}"))
                .collect::<Vec<_>>(),
            ["cameraId 3=4", "\u{212a} 5"]
        );
        assert_eq!(actions[0].intent.as_deref(), Some("a"));
    }

    #[test]
    fn short_form_supports_quotes_and_named_fields() {
        let text = "action='view', label='Open, it', url='https://a/?b=c', clear=0; http, Close, \
             https://d, method=PUT, headers.X-A=b, body='{\"a\":\\'1\\'}', clear=true; copy, \
             Code, 42";
        let actions = parse(text).expect("three actions").actions;
        let [view, http, copy] = &actions[..] else {
            panic!("{actions:?}")
        };
        assert_eq!(
            (view.label.as_str(), view.url.as_deref(), view.clear),
            ("Open, it", Some("https://a/?b=c"), false)
        );
        assert_eq!(
            (http.method.as_deref(), http.body.as_deref(), http.clear),
            (Some("PUT"), Some("{\"a\":'1'}"), true)
        );
        assert_eq!(
            http.headers
                .as_ref()
                .and_then(|headers| headers.get("X-A"))
                .map(String::as_str),
            Some("b")
        );
        assert_eq!((copy.value.as_deref(), copy.id.len()), (Some("42"), 10));
    }

    #[test]
    fn null_fields_are_ignored_and_invalid_actions_rejected() {
        let actions = parse(r#"[{"action":"view","label":"a","url":"https://b","method":null}]"#)
            .expect("an action")
            .actions;
        assert_eq!(actions.len(), 1);
        for invalid in [
            "[1]",
            "jump, a, b",
            "view, 'a",
            "http, a, b, method=GET, body=c",
        ] {
            parse(invalid).expect_err(invalid);
        }
        assert!(parse("view,a,b;view,a,b;view,a,b;view,a,b").is_err());
    }

    #[test]
    fn button_without_a_target_is_left_out() {
        for text in [
            "view, a; broadcast, b",
            "HTTP, a, , method=PUT; copy, a; view, a, <no value>; broadcast, b",
            r#"[{"action":"view","url":null}, null, {}, {"action":"broadcast","label":"b"}]"#,
            r#"[{"action":"view","label":"a","url":" "}, {"action":"broadcast","label":"b"}]"#,
        ] {
            let parsed = parse(text).expect(text);
            assert!(parsed.has_omission && parsed.actions.len() == 1, "{text}");
        }
    }
}
